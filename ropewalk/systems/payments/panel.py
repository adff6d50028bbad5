"""The console's payments panel: the banks with their positions and caps, settlement windows, and held files.

Checked by: tests/console/test_systems.py
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final

from ropewalk.console import pluralize
from ropewalk.core import ROWS_MAX, Page, Paged
from ropewalk.host import now_ns
from ropewalk.http import Endpoint, ServiceClient
from ropewalk.runtime import Fact, Panel, Rows, ServiceHandle
from ropewalk.storage import ANY_STALENESS
from ropewalk.systems.payments.ach.entries import dollars
from ropewalk.systems.payments.processing.calendar import eastern
from ropewalk.systems.payments.processing.messages import GetProgress
from ropewalk.systems.payments.processing.schedule import return_due
from ropewalk.systems.payments.processing.views import InstitutionView, WindowView
from ropewalk.systems.payments.routes.ach import GET_PROGRESS, LIST_HELD_FILES, LIST_INSTITUTIONS, LIST_WINDOWS

PRIVATE: Final = frozenset({"account", "individual_id", "individual_name", "card", "pan", "iban"})
"""The event fields that hold personal or account data."""

_WINDOWS: Final = 20
_BANKS: Final = 100
_PAGES_MAX: Final = 20
_WAIT_S: Final = 2.0


async def show(service: ServiceHandle) -> Panel:
    """Build the payments console panel."""
    progress = await ServiceClient(service).ask(GET_PROGRESS, GetProgress(), level=ANY_STALENESS, deadline_s=_WAIT_S)
    older = progress.windows - _WINDOWS
    windows = await _rows(service, LIST_WINDOWS, after=str(older - 1) if older > 0 else None)
    held = [each for each in await _rows(service, LIST_HELD_FILES) if not each.decided_ns]
    banks = await ServiceClient(service).ask(
        LIST_INSTITUTIONS, Paged(limit=_BANKS), level=ANY_STALENESS, deadline_s=_WAIT_S
    )
    ambiguous, waiting = progress.entries_held, progress.entries_pending + progress.entries_to_reserve
    facts = [
        Fact("Open windows", str(progress.windows_open)),
        Fact("Files held for a decision", str(len(held)), "They repeat a recent batch." if held else "", bool(held)),
        Fact(
            "Entries held for a decision",
            str(ambiguous),
            "They fit several original entries, or are marked for OFAC." if ambiguous else "",
            bool(ambiguous),
        ),
        Fact("Entries waiting to settle", f"{waiting:,}"),
    ]
    tables = [_banks(banks), _windows(windows[-_WINDOWS:])]
    headline = f"More than {_BANKS} banks" if banks.next else pluralize(len(banks.items), "bank")
    if closed := [each for each in windows[-_WINDOWS:] if each.closed_ns]:
        period = "the last window" if len(closed) == 1 else f"the last {len(closed)} windows"
        tables.insert(1, _positions(closed, period))
        headline += f", {_amount(sum(map(_gross_cents, closed)))} settled in {period}"
    elif waiting:
        headline += f", {pluralize(waiting, 'entry', 'entries')} to settle"
    day, minutes = eastern(return_due(now_ns()))
    told = f"ACH settles next at {minutes // 60:02}:{minutes % 60:02} on {day:%A}, {day.day} {day:%B}, New York time."
    return Panel(headline, told, facts, tables, bool(held or ambiguous))


def _banks(banks: Page[InstitutionView]) -> Rows:
    rows = [
        (each.name, each.routing, *map(_amount, (each.settlement_cents, each.debit_cap_cents, each.available_cents)))
        for each in banks.items
    ]
    columns = ("Bank", "Routing number", "Settlement balance", "Net debit cap", "May still pay")
    return Rows(f"The first {_BANKS} banks" if banks.next else "Banks", columns, rows, "None yet.", (2, 3, 4))


def _windows(windows: Sequence[WindowView]) -> Rows:
    rows = [
        (
            each.window, each.settled, each.posted, each.returned, each.rejected,
            *(("closed", _amount(_gross_cents(each))) if each.closed_ns else ("open", "")),
        )
        for each in reversed(windows)
    ]  # fmt: skip
    columns = ("Window", "Settled", "Posted", "Returned", "Rejected", "State", "Amount")
    return Rows("Settlement windows", columns, rows, "None yet.", (2, 3, 4, 5, 6))


def _positions(windows: Sequence[WindowView], period: str) -> Rows:
    paid, received = Counter[tuple[str, str]](), Counter[tuple[str, str]]()
    for window in windows:
        for each in window.positions:
            paid[each.name, each.routing] += each.owed_cents
            received[each.name, each.routing] += each.due_cents
    rows = [
        (bank[0], _amount(cents), _amount(received[bank]), _amount(received[bank] - cents))
        for bank, cents in paid.most_common()
    ]
    return Rows(f"Positions in {period}", ("Bank", "Paid", "Received", "Net received"), rows, numbers=(1, 2, 3))


def _gross_cents(window: WindowView) -> int:
    return sum(each.owed_cents for each in window.positions)


def _amount(cents: int | None) -> str:
    return "no limit" if cents is None else f"{'-' if cents < 0 else ''}{dollars(abs(cents))}"


async def _rows[R](service: ServiceHandle, offer: Endpoint[Paged, Page[R]], *, after: str | None = None) -> list[R]:
    """Fetch all pages of a list endpoint, up to `_PAGES_MAX`."""
    rows: list[R] = []
    client, asked = ServiceClient(service), Paged(after=after, limit=ROWS_MAX)
    for _ in range(_PAGES_MAX):
        page = await client.ask(offer, asked, level=ANY_STALENESS, deadline_s=_WAIT_S)
        rows += page.items
        if page.next is None:
            break
        asked = Paged(after=page.next, limit=ROWS_MAX)
    return rows
