"""The console panel of a clinical site: the other sites and their lag, open conflicts, and requests to review.

It shows no record content.

Checked by: tests/console/test_systems.py
"""

from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.console import pluralize
from ropewalk.core import decode_value
from ropewalk.replication.sites import SitePeers, read_versions
from ropewalk.runtime import Fact, Operation, Panel, Rows, ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.clinical.machine.reviews import NEWEST, Review, asking_reviews
from ropewalk.systems.clinical.machine.versions import instant
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.events import lines_of

_LISTED: Final = 20


def panel_of(finder: Finder, peers: SitePeers | None = None) -> Callable[[ServiceHandle], Awaitable[Panel]]:
    """Return the function that builds a site's panel, on the node that has the search index."""

    async def encode(service: ServiceHandle, _: Request) -> Response:
        return Response(msgspec.json.encode(await show(finder, service, peers)))

    operation = Operation(method="GET", path="/panel", summary="Build the panel for another node", handler=encode)
    finder.relay.register(operation)

    async def build(service: ServiceHandle) -> Panel:
        request = Request({"type": "http", "method": "GET", "path": operation.path, "headers": []})
        response = await finder.relay.forward(service, operation, request)
        if response is None or response.status_code != HTTPStatus.OK:
            return await show(finder, service, peers)
        return msgspec.json.decode(response.body, type=Panel)

    return build


async def show(finder: Finder, service: ServiceHandle, peers: SitePeers | None = None) -> Panel:
    """Return the panel of a site."""
    keys, after = await finder.conflicts(service, after="", limit=_LISTED)
    trail = await lines_of(service, 0, 0)
    read = await service.partitions[0].read(
        asking_reviews(refused=False, after=NEWEST, limit=_LISTED), level=ANY_STALENESS
    )
    emergencies = decode_value(read.answer, list[Review])
    count = f"{len(keys)}{' or more' if after else ''}"
    facts = [
        Fact("Patients", f"{await finder.count(service, 'Patient'):,}"),
        Fact(
            "Conflicts",
            count,
            "Sites have changed these records independently." if keys else "",
            needs_look=keys != [],
        ),
        Fact("Events in the audit trail", f"{trail.count:,}"),
    ]
    rows = [(instant(each.time_ms), each.who, each.patient) for each in reversed(emergencies)]
    tables = [
        Rows("Open conflicts", ("Record", "Versions from", "Since"), [await _conflict(service, key) for key in keys]),
        Rows("Emergencies to review", ("Time", "Who", "Patient"), rows),
    ]
    advice = ["To compare a record's versions and decide, run: ropewalk clinical resolve RECORD"] if keys else []
    behind = await peers.behind(service) if peers else ()
    no_conflicts = "No known conflicts" if behind else "No conflicts"
    headline = f"{count} open {'conflict' if count == '1' else 'conflicts'}" if keys else no_conflicts
    if peers and (sites := await _sites(service, peers, behind)).rows:
        tables.insert(0, sites)
        facts.append(Fact("Sites out of sync", str(len(behind)), needs_look=bool(behind)))
        headline += f", {'out of' if behind else 'in'} sync with {pluralize(len(behind or sites.rows), 'other site')}"
        advice.insert(
            0, f"This is {peers.site}.{' It keeps working, but may lack recent changes.' if behind else ''}"
        )
    return Panel(headline, " ".join(advice), facts, tables, needs_look=bool(keys or behind))


async def _conflict(service: ServiceHandle, key: str) -> tuple[str, str, str]:
    current, _ = await read_versions(service, key, level=ANY_STALENESS)
    newest_ns = max((each.time_ns for each in current.versions), default=0)
    return key, ", ".join(sorted(each.site for each in current.versions)), instant(newest_ns // 10**6)


async def _sites(service: ServiceHandle, peers: SitePeers, behind: Sequence[str]) -> Rows:
    rows: list[Sequence[str | int]] = []
    for peer in (await peers.state(service)).peers:
        is_current = peer.site != "" and peer.site not in behind
        link = "cut" if not peer.open else "in sync" if is_current else "failing" if peer.error else "behind"
        # Without contact, a lag of 0 only means that nothing newer was announced.
        lag = peer.lag or (0 if is_current else "unknown")
        waiting = "unknown" if peer.waiting is None else peer.waiting
        contact = "now" if is_current else "none yet" if peer.heard_s is None else f"{peer.heard_s:,.0f} s ago"
        rows.append((peer.site or peer.url, link, peer.position, lag, waiting, contact))
    columns = ("Site", "Link", "Changes received", "Lag: to receive", "Lag: to send", "Last contact")
    return Rows("Other sites", columns, rows, numbers=(2, 3, 4, 5))
