"""The inputs of a console page (data sources and parsed request), and shared rendering helpers.

Checked by: tests/console/test_pages.py
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from typing import Any, Final

import msgspec

from ropewalk.console.access import Entered
from ropewalk.console.alerts import Facts, Need, TimerAlert
from ropewalk.console.cluster import Picture, listed
from ropewalk.console.discovery import Sources
from ropewalk.console.layout import Shown
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined, link
from ropewalk.console.masking import masked_data
from ropewalk.console.monitor import Monitor
from ropewalk.console.pages.failures import ErrorSites, Failures
from ropewalk.console.permissions import Permissions
from ropewalk.console.tracing import Traces
from ropewalk.coordination.sagas.state import State
from ropewalk.core.callers import Caller
from ropewalk.http.companions import ask_as
from ropewalk.http.problems import Problem, bad_request, not_found
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.read_levels import ANY_STALENESS

_CURSORS: Final = "console-cursors"
_HIDDEN_CURSORS_MAX: Final = 5_000
_HIDDEN_MARK: Final = "h"
_LATEST_MAX: Final = 16
_LINE_CHARS: Final = 1_000


class Desk:
    """The pages' data sources: this node's services, the cluster monitor, traces and the console's service."""

    def __init__(self, sources: Sources, watch: Monitor, traces: Traces, own: Node | None) -> None:
        self.sources = sources
        self.watch = watch
        self.traces = traces
        self.own = own
        self.permissions = Permissions(sources.nodes)
        self.cache_checks: list[Callable[[], None]] = []
        self._facts: Facts | None = None
        self.failing_sources: list[Callable[[Desk, Picture], Awaitable[Sequence[Need]]]] = []
        """The extensions' sources of alerts for functions that keep raising."""
        self.timer_sources: list[Callable[[Desk, Picture], Awaitable[Sequence[TimerAlert]]]] = []
        self.site_finders: dict[str, Callable[[Desk, str, Failures], Awaitable[ErrorSites]]] = {}
        """The extensions' sources of `error_sites`, by service."""
        self.extension_state: dict[type, object] = {}
        self.cursors: dict[str, bytes] = {}
        """The latest cursors of tables with private fields, by the random names that links have instead."""
        self.cluster = next(iter(sources.nodes.values())).cluster
        self.cluster.note(_CURSORS, lambda name: self.cursors.get(name.decode(), b""))
        self.latest: dict[tuple[str, str], tuple[tuple[int, ...], Shown]] = {}
        """Cached pages of the newest events by service and key, with the day and last event numbers of each."""

    def hidden_name(self, cursor: bytes) -> str:
        """Return a random name for a cursor or a row's key, which may contain private values."""
        name = _HIDDEN_MARK + os.urandom(12).hex()
        self.cursors[name] = cursor
        if len(self.cursors) > _HIDDEN_CURSORS_MAX:
            del self.cursors[next(iter(self.cursors))]
        return name

    async def cursor_in(self, text: str) -> bytes | None:
        """Return the cursor or key that a link has in hexadecimal or by a hidden name, or None if it is invalid."""
        try:
            return await self.cursor_named(text) if text.startswith(_HIDDEN_MARK) else bytes.fromhex(text)
        except ValueError:
            return None

    async def cursor_named(self, name: str) -> bytes | None:
        """Return one of the `cursors`. Another worker or node may have served the page that links to it."""
        if name in self.cursors:
            return self.cursors[name]
        return next(filter(None, await self.cluster.notes(_CURSORS, name.encode())), None)

    def keep_latest(self, about: tuple[str, str], through: tuple[int, ...], page: Shown) -> None:
        """Cache a page of the newest events for all its viewers, until newer events arrive."""
        self.latest.pop(about, None)
        self.latest[about] = through, page
        if len(self.latest) > _LATEST_MAX:
            del self.latest[next(iter(self.latest))]

    async def read_own(self, query: msgspec.Struct, kind: object) -> Any:
        """Query this node's replica of the console's own service. Return None if that could not be opened."""
        return None if self.own is None else await ask_as(self.own, query, kind, level=ANY_STALENESS)

    async def error_sites(self, service: str, failures: Failures) -> ErrorSites:
        """Return the lines at which a run or job has failed, if its service records them."""
        if service not in self.site_finders or not failures.errors:
            return ErrorSites([], joined([]))
        return await self.site_finders[service](self, service, failures)

    async def facts(self, caller: Caller | None = None) -> Facts:
        """Return the input of the alert rules, without the lists that `caller` may not see.

        It is shared by all pages rendered from the same cluster snapshot.
        """
        for check in self.cache_checks:
            check()
        picture = await self.watch.look()
        if self._facts is None or self._facts.picture is not picture:
            self._facts = await self._gather_facts(picture)
        facts = self._facts
        sagas, locks, runs = (self.permissions.may_open(caller, each) for each in ("sagas", "locks", "workflows"))
        jobs = self.permissions.may_open(caller, "jobs")
        if sagas and locks and runs and jobs:
            return facts
        return Facts(
            facts.picture,
            facts.stuck if sagas else (),
            facts.long_locks if locks else (),
            facts.stuck_runs if runs else (),
            facts.failing,
            facts.failed_timers if jobs else (),
            facts.failed_jobs if jobs else (),
            facts.retrying_jobs if jobs else (),
            facts.retrying_runs if runs else (),
        )

    async def _gather_facts(self, picture: Picture) -> Facts:
        async def timers() -> list[TimerAlert]:
            return [alert for find in self.timer_sources for alert in await find(self, picture)]

        sources = self.sources
        stuck = await sources.list_sagas(state=State.STUCK)
        long_locks = await sources.list_long_locks(picture.time_ns)
        failing = [need for find in self.failing_sources for need in await find(self, picture)]
        # At once, so that a hanging node delays the page only once.
        stuck_runs, failed_timers, jobs, retrying_runs = await asyncio.gather(
            sources.group_runs(),
            timers(),
            sources.list_failing_jobs(picture.time_ns),
            sources.group_runs(retrying=True),
        )
        return Facts(picture, stuck, long_locks, stuck_runs, failing, failed_timers, *jobs, retrying_runs)


class Asked(msgspec.Struct, frozen=True):
    """A parsed page request: the path segments after the page's name, the query, and the caller."""

    path: Sequence[str]
    query: Mapping[str, str]
    entered: Entered

    def get(self, name: str) -> str:
        """Return a query parameter, or an empty string if it is absent."""
        return self.query.get(name, "")

    def number(self, name: str) -> int:
        """Return an integer query parameter, or 0 if it is absent. Raises Problem (400) if it is invalid."""
        given = self.get(name)
        if given and not is_number(given):
            raise self.invalid(name)
        return int(given or 0)

    def invalid(self, name: str) -> Problem:
        """Return the 400 error for an invalid value of the query parameter `name`."""
        return bad_request(f"Invalid {name} {self.get(name)!r}. Follow the links of the page instead.")

    def one(self, what: str) -> str:
        """Return the path's only segment. Raises Problem (404) unless there is exactly one."""
        if len(self.path) != 1:
            raise not_found(f"There is no such {what}.")
        return self.path[0]


Page = Callable[[Desk, Asked], Awaitable[Shown]]


def is_number(text: str) -> bool:
    """Return True for 1 to 18 ASCII digits."""
    return text.isascii() and text.isdigit() and len(text) <= 18


def filters(page: str, *labels: Child) -> Markup:
    """Return the form whose labelled fields filter the list on a page."""
    return el("form", labels, el("button", "Show"), class_="filters", action=link(page))


def more(rows: Sequence[object], *, first: str, following: str) -> Markup | None:
    """Return a list's pagination links: to the first page, and to the next if this page is full."""
    links = [
        el("a", "First page", href=first, class_="button") if first else None,
        el("a", f"Next {ROWS_PAGE}", href=following, class_="button") if len(rows) >= ROWS_PAGE else None,
    ]
    return el("p", links, class_="pages") if any(links) else None


def absent(missing: Sequence[str]) -> Markup | None:
    """Return a notice that a list omits the `missing` partitions, or None if there are none."""
    return el("p", f"Without {listed(missing)}, which can't be read now.", class_="flag") if missing else None


def refusal_notice(cause: str) -> Markup:
    """Return the notice in a form that was refused."""
    return el("p", cause, class_="told failed", role="alert")


def asks(label: str, what: str, about: Mapping[str, str | int], *, is_first: bool = False) -> Markup:
    """Return a link that opens the confirmation form of the operator action `what`."""
    return ask_link(label, link("act", what, **about), is_first=is_first)


def ask_link(label: str, address: str, *, is_first: bool = False) -> Markup:
    """Return a link to a form, which opens in a dialog if JavaScript is enabled."""
    return el("a", label, href=address, class_=f"button{' first' if is_first else ''}", data_ask=True)


def data_of(value: object, private: Collection[str]) -> Markup:
    """Render data as indented JSON, with secrets masked."""
    shown = masked_data(value, private)
    return el("pre", msgspec.json.format(msgspec.json.encode(shown), indent=2).decode())


def line_of(value: object, private: Collection[str]) -> Markup:
    """Render data as one truncated line, with secrets masked. The page's JSON form has all of it."""
    shown = msgspec.json.encode(masked_data(value, private)).decode()
    return el("code", shown if len(shown) <= _LINE_CHARS else f"{shown[:_LINE_CHARS]}…")
