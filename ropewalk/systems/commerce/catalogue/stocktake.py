"""A stocktake from Shopify's inventory file: the file's counts replace the units on hand.

    the file has                        a variant's count is
    On hand, or On hand (current)       that, less Committed and Unavailable: those units are not for sale
    On hand (new)                       the same; if any is filled in, only those variants are counted
    Available, Inventory quantity       that
    a column for each location          that of the one location, or of the chosen one

The rows of a variant are added up, since the shop has one stock for all locations. Reserved units are still on the
shelf, so they are a part of the count. So are the shop's sold but unsent units, which are subtracted from `On hand`
unless `Committed` covers them. Shipments, refunds and movements after the time of the count are applied to it.

Beside `On hand (new)`, `On hand (current)` is what the file's author took the stock to be. If the stock differs,
units have moved since, and the count would undo that. Such a variant is reported and not counted.

Promise:    a variant with a bad row is not counted; no reservation loses its units.
Checked by: tests/systems/commerce/catalogue/test_stocktake.py
"""

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from typing import IO, Final

import msgspec

from ropewalk.core import checksum
from ropewalk.host import now_ns
from ropewalk.http import CallOptions, ask_as, bad_request
from ropewalk.runtime import Reply, ServiceHandle
from ropewalk.systems.commerce.catalogue import service as catalogue
from ropewalk.systems.commerce.catalogue.bulk_requests import BulkWriter, by_partition, preview_counts
from ropewalk.systems.commerce.catalogue.cells import BadCell, quoted, sku_of, units_of, unmarked
from ropewalk.systems.commerce.catalogue.columns import INVENTORY_ONLY, column_of, is_known, plain_heading
from ropewalk.systems.commerce.catalogue.csv_files import lines_of, table_of, thousands_of
from ropewalk.systems.commerce.catalogue.csv_reader import Error
from ropewalk.systems.commerce.catalogue.limits import (
    BATCH_ROWS,
    CHANGES_MAX,
    COUNTS_MAX,
    ERRORS_MAX,
    ROW_LINES_MAX,
    SKU_CHARS_MAX,
)
from ropewalk.systems.commerce.catalogue.messages import Identify, Reference
from ropewalk.systems.commerce.catalogue.state import OPTION_VALUES
from ropewalk.systems.commerce.catalogue.unsent import UnsentTally
from ropewalk.systems.commerce.stock import service as stock
from ropewalk.systems.commerce.stock.messages import CountAll, Counted, NoteOwed, Owed, Preview
from ropewalk.text import CsvTable

_NEW: Final = "on hand (new)"
_EXPECTED: Final = "on hand (current)"
_CURRENT: Final = ("on hand", _EXPECTED, "available", "quantity")
"""The columns that can have the count, best first."""

_NOT_FOR_SALE: Final = ("committed", "unavailable")
_NO_LOCATIONS: Final = frozenset({*INVENTORY_ONLY, *_NOT_FOR_SALE, "incoming", "bin name"})
_NOT_STOCKED: Final = "not stocked"

_REFERENCES: Final = 100
"""How many variants one query identifies. Each may need a scan of its product's variants."""


class Correction(msgspec.Struct, frozen=True, gc=False):
    """A SKU's units on hand before and after a stocktake, and the `unsent` units that the shop subtracted."""

    sku: str
    before: int
    after: int
    unsent: int = 0


class Stocktake(msgspec.Struct, frozen=True):
    """The result of a stocktake: how many variants were counted, and how many of those had other units on hand.

    `changes` and `errors` list the first 1,000, and `unlisted` counts further errors. `untracked` counts the variants
    that were skipped because their stock is not counted. `locations` are those whose counts were added up.
    """

    counted: int
    changed: int
    untracked: int
    locations: list[str]
    changes: list[Correction]
    errors: list[Error]
    unlisted: int


class _Row(msgspec.Struct, frozen=True, gc=False):
    """A variant's count at one location. `units` is None if the row is bad."""

    line: int
    reference: Reference
    location: str
    units: int | None
    is_new: bool = False
    committed: int | None = None
    """The sold units that `units` leaves out. None if the file gives available units, which leave out all."""
    expected: int | None = None
    """The units according to `On hand (current)`, if the file also has `On hand (new)`."""


async def take_stock(
    node: ServiceHandle,
    file: IO[bytes],
    terms: CallOptions,
    *,
    location: str = "",
    dry_run: bool = False,
    counted_at: datetime | None = None,
    encoding: str | None = None,
) -> Reply:
    """Set the stock of the shop that `node` runs to a file's counts. With `location`, use only its counts.

    Raises Problem (400) if it is not an inventory file, and OutcomeUnknown if only a part was written.
    """
    counted_ns = now_ns() if counted_at is None else round(counted_at.timestamp() * 10**6) * 1_000
    if counted_at is not None and (counted_at.tzinfo is None or not 0 < counted_ns <= now_ns()):
        raise bad_request(f"Invalid counted_at {counted_at}. Use a past time with a zone, like 2026-03-02T18:00:00Z.")
    inventory = _Inventory(table_of(lines_of(file, encoding), kind="inventory file", needs="On hand"), location)
    rows = await inventory.read()
    if counted_at is not None and any(row.units is not None and row.committed is None for row in rows):
        raise bad_request("counted_at needs a count of the shelf. Name its column On hand.")
    by_sku: dict[str, list[_Row]] = {}
    for at in range(0, len(rows), _REFERENCES):
        some = rows[at : at + _REFERENCES]
        query = Identify([row.reference for row in some])
        answers: list[tuple[str, str]] = await ask_as(
            node.companions[catalogue.NAME], query, list[tuple[str, str]], deadline_s=terms.left_s
        )
        for row, (sku, why) in zip(some, answers, strict=True):
            if sku:
                by_sku.setdefault(sku, []).append(row)
            elif row.units is not None:
                inventory.note(row.line, "", why)
        await asyncio.sleep(0)
    counts = list(inventory.totals(by_sku))
    writer, service = BulkWriter(terms, dry_run=dry_run), node.companions[stock.NAME]
    changes: list[Correction] = []
    untracked, skipped, tally = 0, 0, UnsentTally(node, terms, counted_ns)
    for at in range(0, len(counts), BATCH_ROWS):
        for partition, part in by_partition(service, dict(counts[at : at + BATCH_ROWS])).items():
            committed = {sku: [row.committed for row in by_sku[sku] if row.committed is not None] for sku in part}
            owed = await tally.owed(partition, {sku: sum(units) for sku, units in committed.items() if units})
            for sku in sorted(tally.outdated & part.keys()):
                inventory.note(by_sku[sku][0].line, "", f"{sku!r} has had too many movements since. Count it again.")
                del part[sku]
            expected = {sku: units for sku in part if (units := _expected(by_sku[sku])) is not None}
            outdated = await _outdated(service, partition, part, expected, owed)
            for sku, excess in outdated.items():
                problem = (
                    f"The shop has {abs(excess)} {'fewer' if excess > 0 else 'more'} of {sku!r} than this. "
                    "Count it again, or clear this cell to apply the count anyway."
                )
                inventory.note(by_sku[sku][0].line, inventory.heading(_EXPECTED), problem)
            skipped += len(outdated)
            plain = {sku: units for sku, units in part.items() if sku not in expected}
            checked = {sku: part[sku] for sku in expected if sku not in outdated}
            counted = Counted([], [])
            for step, command in ((at, CountAll(plain)), (_step_of(checked), CountAll(checked))):
                if command.units:
                    reply: Counted = await writer.send(
                        service, partition, command, Counted, step=step, preview=Preview(command, owed),
                        note=NoteOwed(owed),
                    )  # fmt: skip
                    counted = Counted([*counted.recounts, *reply.recounts], [*counted.untracked, *reply.untracked])
            untracked += len(counted.untracked)
            for each in counted.recounts:
                if each.problem:
                    inventory.note(by_sku[each.sku][0].line, "", each.problem)
                if each.before != each.after:
                    unsent = max(0, part[each.sku] + (owed[each.sku].moved if each.sku in owed else 0) - each.after)
                    changes.append(Correction(each.sku, each.before, each.after, unsent))
    for sku, units in tally.uncertain.items():
        problem = f"{sku!r} sold too fast for an exact count. Its stock may be up to {units} too low. Count it again."
        inventory.note(by_sku[sku][0].line, "", problem)
    result = Stocktake(
        len(counts) - untracked - skipped - len(tally.outdated), len(changes), untracked,
        sorted({row.location for row in rows} - {""}), changes[:CHANGES_MAX],
        sorted(inventory.errors, key=lambda error: error.line), inventory.unlisted,
    )  # fmt: skip
    return Reply(result, writer.token)


def _expected(rows: Sequence[_Row]) -> int | None:
    """Return the units that a variant's rows expect before their new count, or None if they don't all say."""
    if not any(row.is_new for row in rows) or any(row.expected is None for row in rows):
        return None
    return sum(row.expected or 0 for row in rows)


async def _outdated(
    service: ServiceHandle, partition: int, counts: dict[str, int], expected: dict[str, int], owed: dict[str, Owed]
) -> dict[str, int]:
    """Return the SKUs whose stock is neither as expected nor as counted, with the units expected too many."""
    differing = await preview_counts(service, partition, expected, owed) if expected else {}
    changing = await preview_counts(service, partition, counts, owed) if differing else {}
    return {sku: excess for sku, excess in differing.items() if sku in changing}


def _step_of(checked: Mapping[str, int]) -> int:
    """Derive a step's number from its SKUs, since other SKUs may pass the check when the request is retried."""
    return -1 - int.from_bytes(checksum(msgspec.msgpack.encode(list(checked)))[:7], "little")


class _Inventory:
    """The reader of one inventory file. Raises Problem (400) if its headings don't name variants and counts."""

    def __init__(self, table: CsvTable, location: str) -> None:
        self.errors: list[Error] = []
        self.unlisted = 0
        self._table = table
        self._wanted = location
        self._has_new = False
        self._at: dict[str, int] = {}
        for index, heading in enumerate(table.header):
            name = column_of(heading).name if is_known(heading) else _plain(heading)
            if name and self._at.setdefault(name, index) != index:
                raise bad_request(f"The file has the column {heading!r} twice. Remove one.")
        if "handle" not in self._at and "sku" not in self._at:
            raise bad_request("This is no inventory file: it needs the column Handle or SKU.")
        self._count = next((name for name in _CURRENT if name in self._at), "")
        self._location = ""
        if not self._count and _NEW not in self._at:
            self._location = self._location_column()
            self._count = _plain(self._location)

    def _location_column(self) -> str:
        """Return the heading with the counts, in a file that has a column for each location."""
        headings = [each for each in self._table.header if each and not is_known(each)]
        places = [] if "price" in self._at else [each for each in headings if _plain(each) not in _NO_LOCATIONS]
        if not places:
            raise bad_request("This is no inventory file: it needs the column On hand, or one for each location.")
        chosen = [each for each in places if not self._wanted or _plain(each) == _plain(self._wanted)]
        if len(chosen) != 1:
            listed = ", ".join(map(quoted, places))
            raise bad_request(f"The counts may be in the columns {listed}. Choose one as the location.")
        return chosen[0]

    async def read(self) -> Sequence[_Row]:
        """Return the rows of the chosen location. Raises Problem (400) if it has none, or there are too many."""
        rows: list[_Row] = []
        others: set[str] = set()
        for number, given in enumerate(self._table.rows(lines_max=ROW_LINES_MAX), 1):
            if number % BATCH_ROWS == 0:
                await asyncio.sleep(0)
            line, cells = given.line, list(map(unmarked, given.cells)) if "'" in given.text else given.cells
            named = {name: cells[index] for name, index in self._at.items() if index < len(cells)}
            location = self._location or named.get("location", "")
            if given.problem:
                self.note(line, "", given.problem)
                rows.append(_Row(line, self._reference(named), "", None))
            elif not cells:
                continue
            elif self._wanted and _plain(location) != _plain(self._wanted):
                others.add(location)
            elif row := self._row(line, named, location):
                rows.append(row)
            if len(rows) + len(others) > COUNTS_MAX:
                raise bad_request(f"The file has more than {COUNTS_MAX} rows. Split it by product.")
        if others and not rows:
            listed = ", ".join(map(quoted, sorted(others - {""})[:_REFERENCES])) or "none"
            raise bad_request(f"The file has no counts for the location {self._wanted!r}. Its locations: {listed}.")
        return rows

    def _reference(self, cells: Mapping[str, str]) -> Reference:
        options = tuple([cells.get(name, "") if name in self._at else None for name in OPTION_VALUES])
        sku = cells.get("sku", "").lstrip("'")
        return Reference(cells.get("handle", "")[: SKU_CHARS_MAX + 1], options, sku[: SKU_CHARS_MAX + 1])

    def _row(self, line: int, cells: Mapping[str, str], location: str) -> _Row | None:
        """Parse a row. Return None if it has no count."""
        counted = _NEW if cells.get(_NEW) else self._count
        if not cells.get(counted):
            return None
        self._has_new |= counted == _NEW
        name = "sku"
        try:
            sku_of(cells.get("sku", ""))
            name = counted
            units = self._units(cells[name])
            for name in _NOT_FOR_SALE if counted.startswith("on hand") else ():
                units -= self._units(cells.get(name, ""))
            name, expected = _EXPECTED, None
            if _NEW in self._at and cells.get(name):
                expected = units + self._units(cells[name]) - self._units(cells[counted])
        except BadCell as error:
            self.note(line, self.heading(name), str(error))
            return _Row(line, self._reference(cells), location, None, counted == _NEW)
        committed = self._units(cells.get("committed", "")) if counted.startswith("on hand") else None
        return _Row(line, self._reference(cells), location, units, counted == _NEW, committed, expected)

    def heading(self, name: str) -> str:
        """Return a column's heading as the file has it."""
        return self._table.header[self._at[name]]

    def _units(self, text: str) -> int:
        return 0 if text.casefold() in ("", _NOT_STOCKED) else units_of(text, thousands_of(self._table))

    def totals(self, by_sku: Mapping[str, Sequence[_Row]]) -> Iterator[tuple[str, int]]:
        """Yield the count of each variant whose rows are all valid."""
        for sku, rows in by_sku.items():
            if self._has_new and not any(row.is_new for row in rows):
                continue
            lines: dict[str, int] = {}
            for row in rows:
                if row.units is None:
                    break
                if (first := lines.setdefault(row.location, row.line)) != row.line:
                    self.note(row.line, "", f"Line {first} counts {sku!r} at the same location. Remove one of them.")
                    break
            else:
                yield sku, sum(row.units or 0 for row in rows)

    def note(self, line: int, heading: str, message: str) -> None:
        """Record an error."""
        if len(self.errors) < ERRORS_MAX:
            self.errors.append(Error(line, heading, message))
        else:
            self.unlisted += 1


def _plain(heading: str) -> str:
    return plain_heading(heading).removesuffix(" (not editable)")
