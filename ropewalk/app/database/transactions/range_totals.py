"""The count, the sums and the groups of a range of an index, as the running function sees them.

    whole groups                        their stored totals: see `store.total_pages`
    an end inside a group, by `order`   the entries of that part
    rows that expired but are stored    their entries are subtracted

Promise:    each answer is that of a loop over the range's rows.
Checked by: tests/app/database/totals/test_model.py, tests/app/database/totals/test_totals.py
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from decimal import MAX_EMAX, MIN_EMIN, Context, Decimal, Inexact
from functools import reduce
from itertools import groupby
from math import fsum
from typing import Any, Final, cast

from msgspec import UNSET

from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.rows.indexes.amounts import amount_type, declared_value
from ropewalk.app.database.rows.indexes.ranges import declared_classes
from ropewalk.app.database.store.key_values import split_values
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import pages
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.store.total_pages import after_group, end_of_page, read_totals
from ropewalk.app.database.store.totals import (
    ROWS,
    Changes,
    Total,
    add_entry,
    add_total,
    decode_total,
    group_of,
    sum_in,
)
from ropewalk.app.database.transactions.deletions import may_hide
from ropewalk.app.database.transactions.expired_rows import expired_keys
from ropewalk.app.database.transactions.row_reader import Keys, open_rows
from ropewalk.app.database.transactions.transaction import UnreadableRow, ready_index
from ropewalk.app.errors import AppUsageError

_FIRST_PAGE_GROUPS: Final = 64
_PAGE_GROUPS_MAX: Final = 1_024

_EXACT: Final = Context(prec=100_000, Emin=MIN_EMIN, Emax=MAX_EMAX, traps=[Inexact])
"""A context that raises instead of rounding. The app's own would round to 28 digits."""


@dataclass(frozen=True)
class GroupTotal:
    """The rows of a range that have the same indexed values: those values as `key`, their `count`, and their `sums`.

    `sums` has each field of the index's `totals`.
    """

    key: tuple[Any, ...]
    count: int
    sums: dict[str, int | Decimal]


class RangeTotals:
    """One read of a range of an index that keeps totals."""

    def __init__(self, table: TableDefinition, index: IndexDefinition, keys: Keys) -> None:
        self._transaction, self._table, prefix = open_rows(table, index)
        self._index, self._fields = index, cast(Sequence[str], index.totals)
        self._ranges = [(prefix + start, prefix + stop) for start, stop in _without_gaps(*keys)]

    def count(self) -> int:
        """Return the number of rows."""
        return sum(total[ROWS] for _, total in self._groups())

    def sum(self, field: str) -> int | Decimal:
        """Return the sum of a field in the index's `totals`."""
        return self._sum_in(_added(total for _, total in self._groups()), field)

    def groups(self, fields: Sequence[str]) -> Iterator[GroupTotal]:
        """Yield the groups by the index's first `fields`, or by all its values before `order`."""
        index, row_type = self._index, self._table.definition.row_type
        grouped = [name for name, _ in index.fields[: len(index.fields) - index.sorted_by]]
        if list(fields) != grouped[: len(fields)]:
            known = f"its first fields, in order: {', '.join(grouped)}" if grouped else "no fields"
            raise AppUsageError(f"`groups` of the index {index.name} takes {known}.")
        classes = [declared_classes(row_type, name, of_elements=name == index.each) for name in grouped]
        depth = len(fields) or None
        for values, same in groupby(self._groups(), lambda each: split_values(each[0][PREFIX_BYTES:])[:depth]):
            total = _added(each for _, each in same)
            key = tuple(declared_value(each, classes[at] if classes else ()) for at, each in enumerate(values))
            yield GroupTotal(key, total[ROWS], {name: self._sum_in(total, name) for name in self._fields})
            if self._transaction.has_ended:
                raise AppUsageError("These groups belong to an earlier command or query. Look them up again.")

    def _sum_in(self, total: Total, field: str) -> int | Decimal:
        digits, places = sum_in(total, self._fields.index(field))
        if not places and amount_type(self._table.definition.row_type, field) is int:
            return digits
        return _EXACT.scaleb(Decimal(digits), -places)

    def _groups(self) -> Iterator[tuple[bytes, Total]]:
        """Yield each group that has visible rows in the range. A gap may divide a group in two."""
        expired = self._expired() if may_hide(self._transaction, self._table.definition) else {}
        parts = (each for start, stop in self._ranges for each in self._stored(start, stop))
        for group, same in groupby(parts, lambda each: each[0]):
            total = _added(each for _, each in same)
            if group in expired:
                add_total(total, expired[group], -1)
            if total[ROWS] > 0:
                yield group, total

    def _stored(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, Total]]:
        if not self._index.sorted_by:
            yield from self._whole_groups(start, stop)
            return
        store = self._transaction.store
        if not (first := store.page(start, stop, limit=1)):
            return
        if start > (group := group_of(first[0][0])):
            yield from self._part_of_group(start, min(stop, after_group(group)))
            start = after_group(group)
        if start >= stop or not (last := store.page(start, stop, limit=1, reverse=True)):
            return
        if stop < after_group(group := group_of(last[0][0])):
            yield from self._whole_groups(start, group)
            yield from self._part_of_group(group, stop)
        else:
            yield from self._whole_groups(start, stop)

    def _whole_groups(self, start: bytes, stop: bytes) -> Iterator[tuple[bytes, Total]]:
        transaction, limit = self._transaction, _FIRST_PAGE_GROUPS
        limit_max = (transaction.pacer and transaction.pacer.page_rows) or _PAGE_GROUPS_MAX
        while start < stop:
            page = read_totals(transaction.store, start, stop, limit)
            yield from ((group, decode_total(total)) for group, total in page)
            start, limit = end_of_page(page, stop, limit), min(4 * limit, limit_max)
            transaction.checkpoint()

    def _part_of_group(self, start: bytes, stop: bytes) -> Iterable[tuple[bytes, Total]]:
        transaction = self._transaction
        part: Changes = defaultdict(dict)
        rows_max = 0 if transaction.pacer is None else transaction.pacer.page_rows
        for page in pages(transaction.store, start, stop, rows_max=rows_max):
            transaction.checkpoint()
            for entry, _ in page:
                add_entry(part, entry, 1)
        return part.items()

    def _expired(self) -> Changes:
        """Return the totals of the range's rows that have expired but are still stored."""
        table, index = self._table, ready_index(self._table, self._index)
        expired: Changes = defaultdict(dict)
        for key in expired_keys(self._transaction, table):
            with suppress(UnreadableRow):
                # A run that guesses other partitions' keys may find an entry without its row.
                if (row := self._transaction.track(table, key).row) is not None:
                    for entry in index.entries_of(row, key):
                        if any(start <= entry < stop for start, stop in self._ranges):
                            add_entry(expired, entry, 1)
        return expired


def exact_sum(row_type: type, field: str, amounts: Iterable[Any]) -> Any:
    """Add the values of a field as its total would. None adds nothing, and floats are rounded only once."""
    kind = amount_type(row_type, field)
    present = (each for each in amounts if each is not None and each is not UNSET)
    if kind is Decimal:
        return reduce(lambda total, each: _EXACT.add(total, Decimal(str(each))), present, Decimal(0))
    return fsum(present) if kind is float else sum(present)


def _added(totals: Iterable[Total]) -> Total:
    remaining = iter(totals)
    return reduce(add_total, remaining, next(remaining, {}))


def _without_gaps(start: bytes, stop: bytes, gaps: Sequence[bytes]) -> Iterator[tuple[bytes, bytes]]:
    for gap in sorted(gaps):
        if start < gap:
            yield start, min(gap, stop)
        start = max(start, gap + END)
    if start < stop:
        yield start, stop
