"""The runner of a live demonstration: it owns the nodes, the page and the background tasks.

    async with open_live_demo("A flash sale", run) as demo:
        shop = demo.add("shop", lambda: ["up", "commerce"])
        demo.show(view)
        await demo.start(shop)
        ...                            the scenario, with demo.kill(shop) and demo.start(shop)
        await demo.stay(check)         the visitor's turn, until Ctrl-C

Checked by: tests/cli/test_live_demo.py
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from functools import partial
from http import HTTPStatus
from itertools import cycle
from pathlib import Path
from time import monotonic
from typing import Final, TypeVar

import httpx
from prometheus_client.parser import text_string_to_metric_families

from ropewalk.cli.demos.demo_output import DemoRun
from ropewalk.cli.demos.live_demo.buttons import Buttons
from ropewalk.cli.demos.live_demo.nodes import DemoNode, NodeProgram
from ropewalk.cli.demos.live_demo.page import DemoView, EventKind, LivePage
from ropewalk.cli.launch.processes import demo_folder, stop_signal
from ropewalk.cli.launch.supervisor import ROPEWALK
from ropewalk.console.demo_pages import serving_demo
from ropewalk.console.markup import Markup
from ropewalk.errors import Bug, NotAccepted, Rejected
from ropewalk.host.ports import claim_ports
from ropewalk.host.tasks import Tasks, open_tasks
from ropewalk.http.clients.httpx_clients import async_http_client
from ropewalk.http.server import serving_application
from ropewalk.net.httpx_factory import new_httpx_client
from ropewalk.runtime.service.operations import Operation

T = TypeVar("T")

_ANSWER_S: Final = 30.0
_RETRY_S: Final = 0.1
_CHECK_S: Final = 1.0
_GIVE_UP_S: Final = 180.0
_UNAVAILABLE: Final = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
_COLOURS: Final = {"step": None, "fault": "red", "recovery": "green"}


class LiveDemo:
    """A running demonstration, whose page is at `url`. `links` are the URLs in the page's header, by label."""

    def __init__(self, run: DemoRun, folder: Path, page: LivePage, tasks: Tasks, http: httpx.AsyncClient) -> None:
        self.console = run.console
        self.folder = folder
        self.http = http
        self.url = ""
        self.links: dict[str, str] = {}
        self._page = page
        self._tasks = tasks
        self._nodes: dict[str, DemoNode] = {}
        self._actions: dict[str, Callable[[DemoNode], Awaitable[None]]] = {}
        self._runs: dict[DemoNode, asyncio.Task[None]] = {}
        self._loops: list[asyncio.Task[None]] = []
        self._is_over = False

    def add(self, name: str, words: Callable[[], Sequence[str]], *, environment: Mapping[str, str] = {}) -> DemoNode:
        """Add a node that runs `ropewalk WORDS`. `words` is called at each start."""

        def command(port: int) -> list[str]:
            return [*ROPEWALK, *words(), "--port", str(port), "--json"]

        return self.add_server(name, command, ready_text=b'"started"', environment=environment)

    def add_server(
        self,
        name: str,
        command: Callable[[int], Sequence[str]],
        *,
        ready_text: bytes,
        environment: Mapping[str, str] = {},
    ) -> DemoNode:
        """Add a node that runs `command(port)`, and is up when it has printed `ready_text`."""
        [port] = claim_ports(1)
        node = DemoNode(name, port, self.folder / f"{name}.log")
        node.programs.append(NodeProgram(partial(command, port), ready_text, environment))
        return node

    def show(self, view: Callable[[], DemoView]) -> None:
        """Set the function that returns the page's content."""
        self._page.view = view

    def on_click(self, action: str, handler: Callable[[DemoNode], Awaitable[None]]) -> None:
        """Let visitors run `handler` on a node, with a `button`. It may fail with an HTTP error."""
        self._actions[action] = handler

    def button(self, action: str, node: DemoNode, label: str) -> Markup | None:
        """Return a button for a view's `details`, or None if the demonstration doesn't stay up."""
        return self._page.button(action, node.name, label)

    def record(self, event: str, kind: EventKind = "step") -> None:
        """Print an event, and add it to the page's timeline."""
        self._page.add_event(event, kind)
        self.console.print(event, style=_COLOURS[kind], markup=False, highlight=False)

    async def start(self, *nodes: DemoNode) -> None:
        """Start nodes, or restart killed ones, and wait until they are up."""
        for node in nodes:
            self._launch(node)

        async def are_up() -> bool:
            return all(node.is_up for node in nodes)

        await self.until(f"the start of {', '.join(node.name for node in nodes)}", are_up)

    async def kill(self, node: DemoNode, remark: str = "") -> None:
        """Kill a node with `kill -9`, and wait until its processes are gone."""
        self._kill(node, remark)
        await asyncio.wait([self._runs[node]])

    def every(self, pause_s: float, step: Callable[[], Awaitable[object]]) -> None:
        """Repeat a step in the background. It may fail with an HTTP error, as when its node is down."""
        self._loops.append(self._tasks.create_task(self._repeat(pause_s, step)))

    async def until(self, what: str, attempt: Callable[[], Awaitable[T | None]]) -> T:
        """Retry until `attempt` returns a true value without an HTTP error, and return that value.

        Raises NotAccepted after three minutes, except in the visitor's turn, when nodes may stay down for long.
        """
        deadline_s = monotonic() + _GIVE_UP_S
        while not self._is_over:
            failure = ""
            try:
                if result := await attempt():
                    return result
            except httpx.HTTPError as error:
                failure = f" The last attempt failed: {str(error) or type(error).__name__}"
            if monotonic() > deadline_s and not self._page.is_interactive:
                waited = f"The demonstration has waited {_GIVE_UP_S:.0f} s for {what}, and gives up."
                raise NotAccepted(waited + failure)
            await asyncio.sleep(_RETRY_S)
        raise asyncio.CancelledError

    def client(self, *nodes: DemoNode) -> httpx.AsyncClient:
        """Return a client that tries these nodes in turn until one answers. Its requests must be idempotent."""
        failover = _Failover(self, nodes)
        return new_httpx_client(httpx.AsyncClient, base_url=nodes[0].url, transport=failover, timeout=_ANSWER_S)

    async def metric(self, node: DemoNode, name: str, *, by: str) -> dict[str, int]:
        """Fetch a node's Prometheus metric, and return its values by one label."""
        response = (await self.http.get(f"{node.url}/metrics")).raise_for_status()
        lines = [line for line in response.text.splitlines() if line.startswith(f"{name}{{")]
        families = text_string_to_metric_families("\n".join(lines))
        return {sample.labels[by]: int(sample.value) for family in families for sample in family.samples}

    async def stay(self, check: Callable[[], Awaitable[str | None]]) -> None:
        """Enable the buttons, and repeat `check` until Ctrl-C.

        `check` returns what it has verified, or None if it can't tell now. A broken invariant stays on the page, and
        is raised at the end.
        """
        failures: list[Bug] = []

        async def check_once() -> None:
            try:
                if not failures and (finding := await check()):
                    self._page.pass_check(finding)
            except Bug as error:
                failures.append(error)
                self._page.failure = str(error)
                self.record(f"The check has failed: {error}", "fault")

        self._page.is_interactive = True
        self.console.print(f"Kill and restart nodes on the page, until Ctrl-C: [cyan]{self.url}[/]", soft_wrap=True)
        self.every(_CHECK_S, check_once)
        await stop_signal().wait()
        self.console.print("Stopping, and deleting the data.")
        if failures:
            raise failures[0]

    def _press(self, action: str, name: str) -> None:
        """Carry out a click. A repeated one does nothing."""
        node = self._nodes.get(name)
        if node is None or action not in ("kill", "restart", *self._actions):
            raise Rejected("The demonstration has no such button.")
        if not self._page.is_interactive:
            raise Rejected("The scenario is still playing. The buttons work when it has ended.")
        if action == "kill" and node.state != "down":
            self._kill(node, "by a click")
        elif action == "restart" and node.state == "down":
            self._launch(node)
        elif action in self._actions:
            self._tasks.create_task(self._act(action, node))

    async def _act(self, action: str, node: DemoNode) -> None:
        try:
            await self._actions[action](node)
        except httpx.HTTPError:
            self.record(f"{node.name} does not answer. Click again when it is up.", "fault")

    def _launch(self, node: DemoNode) -> None:
        node.state = "starting"
        self._runs[node] = self._tasks.create_task(self._run(node, is_restart=node in self._runs))
        self._nodes[node.name] = node

    def _kill(self, node: DemoNode, remark: str) -> None:
        command = " ".join(["kill -9", *map(str, node.pids)])
        node.state = "down"
        self._runs[node].cancel()
        self.record(f"{command}: {node.name}{remark and ', '}{remark}", "fault")

    async def _run(self, node: DemoNode, *, is_restart: bool) -> None:
        def on_ready() -> None:
            node.state = "up"
            if is_restart:
                self.record(f"{node.name} is up again.", "recovery")

        try:
            await node.run(on_ready)
        except NotAccepted as error:
            if not self._page.is_interactive:
                raise
            node.state = "down"
            self.record(str(error), "fault")

    async def _repeat(self, pause_s: float, step: Callable[[], Awaitable[object]]) -> None:
        while not self._is_over:
            with suppress(httpx.HTTPError):
                await step()
            await asyncio.sleep(pause_s)

    def _stop(self) -> None:
        # The flag also ends a loop whose cancellation coincides with a failed connection, and is lost.
        self._is_over = True
        for task in (*self._loops, *self._runs.values()):
            if not task.cancelling():
                task.cancel()


class _Failover(httpx.AsyncBaseTransport):
    """A transport that repeats a request at the next node. It borrows the demonstration's connections."""

    def __init__(self, demo: LiveDemo, nodes: Sequence[DemoNode]) -> None:
        self._demo = demo
        self._nodes = cycle(nodes)

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        content = await request.aread()
        headers = {
            name: value for name, value in request.headers.items() if name not in ("host", "transfer-encoding")
        }

        async def attempt() -> httpx.Response:
            url = request.url.copy_with(port=next(self._nodes).port)
            response = await self._demo.http.request(request.method, url, content=content, headers=headers)
            if response.status_code in _UNAVAILABLE:
                raise httpx.HTTPError(f"{url} answered {response.status_code}: {response.text}")
            return response

        return await self._demo.until(f"an answer to {request.method} {request.url.path}", attempt)


@asynccontextmanager
async def open_live_demo(
    title: str, run: DemoRun, *, style: str = "", more: Sequence[Operation] = ()
) -> AsyncIterator[LiveDemo]:
    """Serve a demonstration's page on `run.port`. When the block ends, kill its nodes and delete their data.

    `style` and `more` are as for `serving_demo`.
    """
    page = LivePage(title)
    style = Path(__file__).with_name("page.css").read_text(encoding="utf-8") + style
    async with (
        demo_folder() as folder,
        async_http_client(timeout=_ANSWER_S) as http,
        open_tasks() as tasks,
        AsyncExitStack() as stack,
    ):
        demo = LiveDemo(run, folder, page, tasks, http)
        stack.callback(demo._stop)
        buttons = Buttons(demo._press)
        if run.stays:
            page.buttons_url = await stack.enter_async_context(serving_application(buttons, port=0))
        demo.url = await stack.enter_async_context(
            serving_demo(title, page.render, port=run.port, style=style, links=demo.links.copy, more=more)
        )
        stack.callback(setattr, page, "has_ended", True)
        buttons.allow(demo.url)
        yield demo
