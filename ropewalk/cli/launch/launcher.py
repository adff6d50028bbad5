"""The launcher of local clusters: it starts the nodes or sites of a service, and restarts any that exits.

`--nodes` and `--sites` use it. `prove --nodes` uses it with skewed clocks.

Checked by: tests/cli/test_nodes.py, tests/replication/sites/test_cli.py, tests/cli/chaos/
"""

import asyncio
import signal
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ropewalk.cli.launch.supervisor import ROPEWALK, Running, keep_running
from ropewalk.host.tasks import Tasks, open_tasks
from ropewalk.net.security.local_key import share_key
from ropewalk.testing.cluster import clock_skew

if TYPE_CHECKING:
    from ropewalk.net.security.access_folder import AccessFolder
    from ropewalk.storage.nats.local_servers import LocalServers

_SQLITE: Final = "sqlite:"


class Launcher:
    """The processes of one local cluster. Each writes its log to `folder`, as NAME.log.

    `scheme` is that of their URLs.
    """

    def __init__(
        self, folder: Path, tasks: Tasks, stopped: asyncio.Event, *, as_json: bool, skew_s: Callable[[], float] | None
    ) -> None:
        self.scheme = "http"
        self.processes: list[Running] = []
        self.clocks: list[clock_skew.ClockFile] = []
        self._folder = folder
        self._tasks = tasks
        self._stopped = stopped
        self._as_json = as_json
        self._skew_s = skew_s

    async def start_node(
        self, words: Sequence[str], port: int, *, host: str = "127.0.0.1", enter: Callable[[], None] | None = None
    ) -> None:
        """Start the next node with `ropewalk WORDS`, and wait until it is ready."""
        await self._start(node_name(len(self.processes)), words, host, port, enter).wait()

    async def start_sites(
        self, words: Sequence[str], ports: Sequence[int], engine: str, *, links: Mapping[tuple[int, int], int] = {}
    ) -> None:
        """Start a site on each port, all at once, and wait until they are ready.

        With SQLite, each site gets its own subfolder. `links` maps the ports of a site and its peer to the port of a
        proxy between them.
        """
        ready = []
        for number, port in enumerate(ports, 1):
            name = f"site{number}"
            own = f"{_SQLITE}{Path(engine.removeprefix(_SQLITE)) / name}" if engine.startswith(_SQLITE) else engine
            options = ["--site", name, "--engine", own]
            for other in ports:
                if other != port:
                    options += ["--peer", f"{self.scheme}://127.0.0.1:{links.get((port, other), other)}"]
            ready.append(self._start(name, [*words, *options], "127.0.0.1", port))
        for each in ready:
            await each.wait()

    def _start(
        self, name: str, words: Sequence[str], host: str, port: int, enter: Callable[[], None] | None = None
    ) -> asyncio.Event:
        """Start a supervised process, and return an event that is set when it is ready."""
        program = ROPEWALK
        if self._skew_s is not None:
            clock = clock_skew.ClockFile(self._folder / f"{name}.clock")
            clock.set(self._skew_s())
            self.clocks.append(clock)
            program = (sys.executable, "-m", clock_skew.__name__, str(clock.path))
        command, log = [*program, *words, "--port", str(port), "--json"], self._folder / f"{name}.log"
        process, ready = Running(name, f"{self.scheme}://{host}:{port}"), asyncio.Event()
        self.processes.append(process)
        self._tasks.create_task(
            keep_running(process, command, log, ready, self._stopped, as_json=self._as_json, enter=enter)
        )
        return ready


@asynccontextmanager
async def launch(
    folder: Path, stopped: asyncio.Event, *, as_json: bool, access: AccessFolder | None = None
) -> AsyncIterator[Launcher]:
    """Yield a launcher whose processes run until `stopped` is set, and then shut down gracefully.

    With `as_json`, each restart is reported on standard output. `access` is the processes' access folder.
    """
    share_key()
    async with open_tasks() as tasks:
        launcher = Launcher(folder, tasks, stopped, as_json=as_json, skew_s=None)
        if access is not None and access.settings.tls:
            launcher.scheme = "https"
        yield launcher


@asynccontextmanager
async def launch_for_faults(folder: Path, skew_s: Callable[[], float] = lambda: 0.0) -> AsyncIterator[Launcher]:
    """Yield a launcher whose processes have their own clocks, and are killed when the block ends.

    `skew_s` returns the initial offset of each clock.
    """
    stopped = asyncio.Event()
    async with open_tasks() as tasks:
        launcher = Launcher(folder, tasks, stopped, as_json=False, skew_s=skew_s)
        try:
            yield launcher
        finally:
            stopped.set()
            # Their data is not needed any more, so none hands its partitions over.
            for process in launcher.processes:
                process.send(signal.SIGKILL)


def node_name(number: int) -> str:
    """Return the name of a local node."""
    return f"node-{number}"


def node_engine(servers: LocalServers, number: int, folder: Path) -> str:
    """Return the engine URL of a node that keeps its snapshots in `folder`. It lists the node's own server first.

    If there are more nodes than servers, they use the servers in turn.
    """
    addresses = servers.addresses
    own = number % len(addresses)
    hosts = ",".join([*addresses[own:], *addresses[:own]])
    options = f"replicas={min(len(addresses), 3)}&name={node_name(number)}&monitor={servers.monitors[own]}"
    return servers.with_login(f"nats://{hosts}?folder={folder}&{options}")
