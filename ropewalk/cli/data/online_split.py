"""`ropewalk split --url`: starts or cancels the split of a running app, and shows its progress.

Checked by: tests/cli/test_online_split.py
"""

import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final
from urllib.parse import urlsplit

import click
import msgspec
from rich.console import Console
from rich.progress import Progress

from ropewalk.cli_toolkit.client import (
    CommandClient,
    Json,
    NotDone,
    WrongService,
    json_of,
    json_with,
    open_command_client,
    print_result,
)
from ropewalk.cli_toolkit.terminal import error_console, say
from ropewalk.net.urls import is_local_host
from ropewalk.runtime.service.online_split import SplitPlan, SplitRequest, SplitStatus

_PATH: Final = "/cluster/split"
_CLUSTER: Final = json_with(members=[json_with(url=str | None)])
_POLL_S: Final = 0.25
_PATIENCE_S: Final = 300.0
"""How long the command waits while no node answers."""
_BRIEF_S: Final = 1.0
"""A shorter wait is not reported."""
_REMIND_S: Final = 10.0
"""The least time between two lines about what the split waits for, which may contain a changing count."""
_GOES_ON: Final = "A split that has started goes on. Run the same command to follow it, or use --cancel."


def split_online(url: str, request: SplitRequest, *, as_json: bool) -> None:
    """Start a split or attach to it, and print the result when it has ended."""
    try:
        with ExitStack() as stack:
            nodes = _Nodes(url, stack)
            plan = nodes.ask(lambda client: client.post(_PATH, request, json_of(SplitPlan)))
            for warning in plan["warnings"]:
                say(f"Warning: {warning}", err=True)
            if not request.dry_run and plan["state"] != "done":
                _follow(nodes, plan, is_quiet=as_json)
    except KeyboardInterrupt:
        say(_GOES_ON, err=True)
        raise
    result = plan if request.dry_run else {**plan, "state": "done"}
    print_result(result, _summary(msgspec.convert(plan, SplitPlan), request), as_json=as_json)


def cancel_online(url: str, service: str | None, *, as_json: bool) -> None:
    """Cancel a split, and print the result when all partitions have dropped their copies."""
    with ExitStack() as stack:
        nodes, waits = _Nodes(url, stack), _WaitReporter(error_console())
        status = nodes.ask(lambda client: client.post(f"{_PATH}/cancel", {"service": service}, json_of(SplitStatus)))
        name, count = status["service"], status["partitions"]
        if not as_json:
            say("The split is cancelled. Deleting its copies, which goes on without this command.", err=True)
        while status["phase"] == "cancelling":
            waits.show(status["waits_for"])
            time.sleep(_POLL_S)
            status = nodes.ask(lambda client: client.get(_PATH, json_of(SplitStatus), service=name))
    print_result(status, f"{name} keeps its {count} partition{'s' * (count > 1)}.", as_json=as_json)


class _WaitReporter:
    """Prints what a split waits for, unless the wait is brief or was just reported."""

    def __init__(self, console: Console) -> None:
        self._console, self._shown, self._remind_s = console, list[str](), time.monotonic() + _BRIEF_S

    def show(self, reasons: list[str]) -> None:
        """Take the reasons of the newest status."""
        if not reasons:
            self._remind_s = time.monotonic() + _BRIEF_S
        elif reasons != self._shown and time.monotonic() > self._remind_s:
            self._shown, self._remind_s = reasons, time.monotonic() + _REMIND_S
            for reason in reasons:
                self._console.print(f"Waiting: {reason}", soft_wrap=True, highlight=False)


class _Nodes:
    """Clients of the node at a URL, and of the other nodes of its cluster."""

    def __init__(self, url: str, stack: ExitStack) -> None:
        first = stack.enter_context(open_command_client(url))
        try:
            urls = [each["url"] for each in first.get("/cluster", _CLUSTER)["members"]]
        except WrongService as error:
            raise click.ClickException(error.message) from error
        others = _alternatives(url, [each for each in urls if each])
        self._clients = [first, *(stack.enter_context(open_command_client(each)) for each in others)]

    def ask(self, request: Callable[[CommandClient], Json]) -> Json:
        """Send a request that is safe to repeat to one node after another, until one answers."""
        ends_s, is_reported = time.monotonic() + _PATIENCE_S, False
        while True:
            try:
                return request(self._clients[0])
            except WrongService:
                raise
            except NotDone as error:
                reason = "The node does not answer." if error.verdict == "no_service" else error.message
                if time.monotonic() > ends_s:
                    raise NotDone(f"{reason} {_GOES_ON}", "unknown") from error
                if not is_reported:
                    say(f"Waiting: {reason}", err=True)
            is_reported = True
            self._clients.append(self._clients.pop(0))
            time.sleep(_POLL_S)


def _alternatives(url: str, members: list[str]) -> list[str]:
    """Return the other nodes' URLs. Beyond a proxy or tunnel, they may be strangers', who must not get the key."""

    def address(each: str) -> tuple[str, str, int | None]:
        parts = urlsplit(each)
        return parts.scheme, "" if is_local_host(host := parts.hostname or "") else host, parts.port

    scheme, host, _ = own = address(url)
    urls = {address(each): each for each in members}
    if urls.pop(own, None) is None:
        return []
    return [each for other, each in urls.items() if other[0] == scheme and bool(other[1]) == bool(host)]


def _follow(nodes: _Nodes, plan: Json, *, is_quiet: bool) -> None:
    """Wait for the split's end. A terminal gets a bar, and a log gets a line for each tenth of a phase."""
    console, shown = error_console(), ("", 0)
    waits = _WaitReporter(console)
    if not is_quiet:
        verb = "Splitting" if plan["state"] == "started" else "Following the split of"
        say(f"{verb} {plan['service']} into {plan['partitions']} partitions.", err=True)
    with Progress(console=console, transient=True, disable=is_quiet or not console.is_terminal) as progress:
        bar = progress.add_task("")
        while True:
            status = nodes.ask(lambda client: client.get(_PATH, json_of(SplitStatus), service=plan["service"]))
            phase, percent = status["phase"], status["percent"]
            if status["partitions"] < plan["partitions"]:
                if status.get("is_cancelled"):
                    raise click.ClickException("The split was cancelled.")
                raise click.ClickException("The app has no such split any more. Was it restored from a backup?")
            if phase == "done" or status["partitions"] > plan["partitions"]:
                return
            if phase != shown[0]:
                progress.reset(bar, description=phase)
            progress.update(bar, completed=percent or 0)
            if (step := (phase, (percent or 0) // 10)) != shown and not (is_quiet or console.is_terminal):
                say(f"{phase}: {percent} %" if percent else phase, err=True)
            shown = step
            waits.show(status["waits_for"])
            time.sleep(_POLL_S)


def _summary(plan: SplitPlan, request: SplitRequest) -> str:
    verb = "already has" if plan.state == "done" else "now has"
    if request.dry_run and plan.state != "done":
        verb = "would have" if plan.state == "possible" else "is getting"
    words = f"{plan.service} {verb} {plan.partitions} partition{'s' * (plan.partitions > 1)}."
    if plan.partition is not None:
        words = f"{request.key} {verb} its own partition, {plan.service}/{plan.partition}."
    if plan.state == "possible":
        words += f" The split needs about {plan.disk_bytes // 10**6:,} MB on each node. Nothing was changed."
    return words
