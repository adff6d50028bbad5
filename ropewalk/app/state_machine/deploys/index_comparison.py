"""The comparison of an index that has `key` or `where` with its rows, which each new leader makes.

No checksum shows all that a function depends on: helpers, libraries, settings. So the leader computes the entries
again. One scan looks for each row's entries, and another for each entry's row. They only read, so their progress is
in the leader's memory, and the next leader begins again.

    the scans find                                      the leader
    a difference                                        rebuilds the index
    one more, under the installation that rebuilt it    corrects the entries, since a `where` may read the clock
    a page that exceeds its time limit                  tries it again, and after three times rebuilds the index
    none                                                admits the writes that a changed `behavior` has held

The validators of a unique field decide its entries too. So another scan looks for the rows whose values they would
change. The schema names the first, and reserves the changed values until a later scan no longer finds them.

Promise:    a row and its entries are compared at one moment, and an index without a difference stays as it is.
Not given:  right lookups before the scans have reached a difference.
Checked by: tests/app/state_machine/deploys/test_index_comparison.py
"""

from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from math import inf
from time import monotonic
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.key_placement.placement import is_spread
from ropewalk.app.database.key_placement.view import Pairs, Scan
from ropewalk.app.database.limits import RECORD_RESULT_BYTES
from ropewalk.app.database.rows.codec import MARK
from ropewalk.app.database.rows.definitions import IndexDefinition, StoredIndex, StoredTable, TableDefinition
from ropewalk.app.database.store.keys import END, encode_key
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import (
    PREFIX_BYTES,
    IndexSchema,
    Schema,
    Unnormalized,
    prefix_of,
    value_checksum,
)
from ropewalk.app.database.transactions.expired_rows import is_hidden
from ropewalk.app.database.transactions.transaction import Transaction, ready_index
from ropewalk.app.state_machine.deploys.release_name import installation_checksum
from ropewalk.core.partitioning import PartitionId

COMPARE_INDEX: Final = "ropewalk.compare_index"
"""The built-in query that compares a page. Its arguments are an `IndexScan`."""

_PAGE_ROWS: Final = 128

_TIMEOUTS_MAX: Final = 3
"""So many timeouts of one page in a row are no stall of the process. The build then names the row that hangs."""

_RESERVED_MAX: Final = 2 * 50
"""Checksums of one table's `Unnormalized` in a partition, two for each value. All partitions store them."""

_UNREADABLE: Final = object()


class IndexScan(msgspec.Struct, frozen=True):
    """The rest of a scan from `start` on, over one partition's rows, or else its entries in the index `number`.

    Without an `index`, it tries the validators of the table `number`. A page begins no further row after `step_s`,
    unless that is None.
    """

    table: str
    index: str
    number: int
    is_over_rows: bool
    start: bytes = b""
    step_s: float | None = None


class ComparedPage(msgspec.Struct, frozen=True):
    """The entries that are missing or superfluous, each with its row's key, and the `start` of the next page, if any.

    If it `has_failed`, one of the index's functions has raised on a row.
    """

    differences: Pairs = []
    next: bytes | None = None
    has_failed: bool = False
    has_timed_out: bool = False
    unnormalized: Unnormalized | None = None


class Correction:
    """The differences of one page. It `needs_build` if its last run has met a duplicate or an exception."""

    def __init__(self, scan: IndexScan, differences: Pairs) -> None:
        self.scan, self.differences, self.needs_build = scan, differences, False

    def write(self, table: StoredTable, store: Overlay) -> None:
        """Add and delete entries. Their rows may have changed, so it computes the entries once more."""
        self.needs_build = False
        if (
            index := next((each for each in table.indexes if each.prefix == prefix_of(self.scan.number)), None)
        ) is None:
            return

        def claims(key: bytes, entry: bytes) -> bool | None:
            """Return whether a row has an entry now, or None if that is unknown."""
            if (row := _row_of(table, key, store.get(table.prefix + key))) is _UNREADABLE:
                return None
            entries = _entries_of(index, row, key)
            self.needs_build |= entries is None
            return None if entries is None else entry in entries

        for entry, key in self.differences:
            holder, is_claimed = store.get(entry), claims(key, entry)
            if is_claimed is False and holder == key:
                store.writes[entry] = b""
            elif is_claimed and holder != key:
                # A unique value passes on only from a row that has lost it. The build names any duplicates.
                if holder and claims(holder, entry) is not False:
                    self.needs_build = True
                else:
                    store.writes[entry] = key


class IndexComparison:
    """One partition's scans in the present term, and the results that no record has stored yet."""

    def __init__(self, code: Registry) -> None:
        self._code = code
        self.scans = deque[IndexScan]()
        self.has_begun = self.must_repeat = self.has_results = False
        self._stale: set[int] = set()
        self._verified: set[int] = set()
        self._local, self._spread = deque[Correction](), deque[Correction]()
        self._timeouts = Counter[IndexScan]()
        self._found: dict[str, Unnormalized | None] = {}
        """By table: the rows that the scan of its validators has found so far."""
        self._unnormalized: dict[str, Unnormalized | None] = {}
        """By table: the next value of `TableSchema.unnormalized`."""

    def begin(self, schema: Schema) -> None:
        """Begin the scans of all stored indexes that this code computes, and of its unique fields' validators."""
        self.has_begun, self.must_repeat = True, False
        self._verified.clear()
        self._timeouts.clear()
        self._found.clear()
        self.scans = deque(
            IndexScan(name, index.name, stored.number, is_over_rows)
            for name, table in self._code.tables.items()
            for index in table.indexes
            if index.is_computed and name in schema.tables and (stored := schema.tables[name].indexes.get(index.name))
            for is_over_rows in (True, False)
        )
        self.scans += [
            IndexScan(name, "", schema.tables[name].number, is_over_rows=True)
            for name, table in self._code.tables.items()
            if name in schema.tables and table.compared_fields
        ]

    def forget_results(self) -> None:
        """Drop the results of an earlier term. Another leader's code may have changed the entries since."""
        self._stale, self._local, self._spread, self.has_results = set(), deque(), deque(), False
        self._unnormalized.clear()

    def repeat(self) -> None:
        """Ask for new scans, since another partition's last leader may have written entries with other code."""
        self.must_repeat = True
        self.announce()

    def announce(self) -> None:
        """Wake the tasks that go on with the scans."""
        for wake in self._code.comparison_tasks:
            wake()

    def next_scan(self, schema: Schema) -> IndexScan | None:
        """Return the scan whose turn it is, if any index is ready. They alternate, so that each begins at once."""
        for _ in range(len(self.scans)):
            scan = self.scans.popleft()
            if not scan.index:
                self.scans.append(scan)
                return scan
            index = _stored_index(schema, scan)
            # A new build has only entries of this code.
            if index is not None and scan.number not in self._stale:
                self.scans.append(scan)
                if index.is_ready:
                    return scan
        return None

    def take(self, scan: IndexScan, page: ComparedPage, schema: Schema, place: PartitionId) -> None:
        """Note the result of a scan's page, unless the scans have begun again meanwhile."""
        if scan not in self.scans:
            return
        if page.has_timed_out:
            self._timeouts[scan] += 1
            if self._timeouts[scan] < _TIMEOUTS_MAX:
                return
        self.scans.remove(scan)
        if not scan.index:
            self._take_unnormalized(scan, page, schema)
        if (index := _stored_index(schema, scan)) is None:
            return
        table = self._code.tables[scan.table]
        [definition] = [each for each in table.indexes if each.name == scan.index]
        if page.has_failed or page.has_timed_out or (page.differences and not self._may_correct(definition, index)):
            self._stale.add(scan.number)
        else:
            if page.differences:
                needs_locks = place.partitions > 1 and is_spread(table, definition)
                (self._spread if needs_locks else self._local).append(Correction(scan, page.differences))
            if page.next is not None:
                self.scans.append(replace(scan, start=page.next))
            elif index.is_unverified and all(each.number != scan.number for each in self.scans):
                self._verified.add(scan.number)
        self.has_results = bool(self._stale or self._verified or self._local or self._spread or self._unnormalized)

    def _take_unnormalized(self, scan: IndexScan, page: ComparedPage, schema: Schema) -> None:
        stored = schema.tables[scan.table].unnormalized if scan.table in schema.tables else None
        if page.has_timed_out:
            reason = f"The validators of the unique fields of {scan.table} exceed the time limit on a stored row."
            page = ComparedPage(unnormalized=Unnormalized(reason))
        found = self._found[scan.table] = _joined(self._found.get(scan.table), page.unnormalized)
        if page.next is not None:
            self.scans.append(replace(scan, start=page.next))
            # The values of the last scan stay reserved until this one has ended.
            found = _joined(stored, found) if page.unnormalized else stored
        if found != stored or (page.next is None and scan.table in self._unnormalized):
            self._unnormalized[scan.table], self.has_results = found, True

    def _may_correct(self, index: IndexDefinition, stored: IndexSchema) -> bool:
        return index.where is not None and stored.rebuilt_under == installation_checksum(self._code)

    def correct_entries(self, tables: Mapping[TableDefinition, StoredTable], store: Overlay) -> None:
        """Add to a record some of the corrections whose rows and entries are both in this partition."""
        size = 0
        while self._local and size < RECORD_RESULT_BYTES // 2:
            correction = self._local.popleft()
            size += sum(len(entry) + len(key) for entry, key in correction.differences)
            correction.write(tables[self._code.tables[correction.scan.table]], store)
            self._note_end(correction)

    def next_spread(self, schema: Schema) -> Correction | None:
        """Return the next correction that needs locks. It stays the next until `end_spread`."""
        while self._spread and _stored_index(schema, self._spread[0].scan) is None:
            self._spread.popleft()
        return self._spread[0] if self._spread else None

    def end_spread(self) -> None:
        """Note that the last run of that correction has committed."""
        self._note_end(self._spread.popleft())

    def _note_end(self, correction: Correction) -> None:
        if correction.needs_build:
            self._stale.add(correction.scan.number)

    def with_results(self, schema: Schema) -> Schema:
        """Return a schema whose stale indexes have no definition, and whose other compared ones are verified."""
        tables, pending = dict(schema.tables), set()
        for name, table in schema.tables.items():
            indexes = dict(table.indexes)
            for index, each in table.indexes.items():
                if each.number in self._stale:
                    indexes[index] = replace(each, definition="", rebuilt_under=installation_checksum(self._code))
                    pending.add(each.number)
                elif each.number in self._verified and each.is_unverified:
                    indexes[index] = replace(each, is_unverified=False)
                    pending.add(each.number)
            unnormalized = self._unnormalized.get(name, table.unnormalized)
            if unnormalized != table.unnormalized:
                pending.add(table.number)
            tables[name] = replace(table, indexes=indexes, unnormalized=unnormalized)
        # A result stays until the schema shows it, since its record may be discarded.
        self._stale &= pending
        self._verified &= pending
        waiting = {name for name, table in tables.items() if table.number in pending}
        self._unnormalized = {name: each for name, each in self._unnormalized.items() if name in waiting}
        self.has_results = bool(pending or self._local or self._spread)
        return replace(schema, tables=tables) if pending else schema


def _stored_index(schema: Schema, scan: IndexScan) -> IndexSchema | None:
    table = schema.tables.get(scan.table)
    index = table.indexes.get(scan.index) if table else None
    return index if index and index.number == scan.number else None


def _joined(first: Unnormalized | None, second: Unnormalized | None) -> Unnormalized | None:
    if first is None or second is None:
        return first or second
    return replace(first, duplicates=[*dict.fromkeys(first.duplicates + second.duplicates)][:_RESERVED_MAX])


class ComparisonQuery:
    """The members of `Query` that a `QueryRunner` uses, for `COMPARE_INDEX`."""

    line = "the comparison of an index"
    timeout_s = None

    def run(self, transaction: Transaction, json: bytes) -> bytes:
        """Compare a page, and return the result as JSON."""
        return msgspec.json.encode(compare_page(transaction, msgspec.json.decode(json, type=IndexScan)))


def compare_page(transaction: Transaction, scan: IndexScan) -> ComparedPage:
    """Compare a scan's next page in a query's transaction. Raises Deferred if it needs what is not ready."""
    table = next(each for each in transaction.tables.values() if each.definition.name == scan.table)
    if not scan.index:
        page = _page_of(transaction, table.prefix, scan)
        count, unnormalized = _unnormalized_rows(transaction, table, page, scan.step_s or inf)
        return ComparedPage(next=_start_after(page, count), unnormalized=unnormalized)
    index = ready_index(table, next(each for each in table.definition.indexes if each.name == scan.index))
    if index.prefix != prefix_of(scan.number):
        return ComparedPage()
    page = _page_of(transaction, table.prefix if scan.is_over_rows else index.prefix, scan)
    compare = _missing_entries if scan.is_over_rows else _superfluous_entries
    count, differences = compare(transaction, table, index, page, scan.step_s or inf)
    # A unique value of an expired row may have passed to another row.
    differences = [(entry, key) for entry, key in differences if not is_hidden(transaction, table, key)]
    return ComparedPage(differences, _start_after(page, count), has_failed=any(not entry for entry, _ in differences))


def _page_of(transaction: Transaction, prefix: bytes, scan: IndexScan) -> Pairs:
    keys, view = Scan(prefix + scan.start, prefix + END, _PAGE_ROWS, reverse=False), transaction.view
    return keys.read(transaction.store) if view is None else view.page_in(view.placement.own, keys)


def _start_after(page: Pairs, count: int) -> bytes | None:
    """Return where a scan goes on after the first rows of a page, or None at its end."""
    return None if count == len(page) < _PAGE_ROWS else page[count - 1][0][PREFIX_BYTES:] + b"\0"


def _unnormalized_rows(
    transaction: Transaction, table: StoredTable, rows: Pairs, step_s: float
) -> tuple[int, Unnormalized | None]:
    """Return how many rows were tried, and those whose unique fields the validators would change."""
    names, unique = table.definition.compared_fields, [each for each in table.indexes if each.definition.is_unique]
    count, found = 0, None
    for stored_key, stored in _for_a_time(rows, step_s):
        key, count = stored_key[PREFIX_BYTES:], count + 1
        if (row := _row_of(table, key, stored)) is _UNREADABLE:
            continue
        normal, changed = row, []
        for name in names:
            if (after := table.codec.renormalized(normal, name, skips_default=True)) is not None:
                normal = after
                changed.append(name)
        if changed and not is_hidden(transaction, table, key):
            old, new = (
                {one for index in unique for one in _entries_of(index, each, key) or ()} for each in (row, normal)
            )
            reserved = [value_checksum(each) for entry in sorted(new - old) for each in (entry, entry + key)]
            found = _joined(found, Unnormalized(table.describe_unnormalized(stored, changed[0]), reserved))
    return count, found


def _missing_entries(
    transaction: Transaction, table: StoredTable, index: StoredIndex, rows: Pairs, step_s: float
) -> tuple[int, Pairs]:
    """Return how many rows were compared, and the entries that they lack. A row that fails has an empty one."""
    expected: Pairs = []
    count = 0
    for stored_key, stored in _for_a_time(rows, step_s):
        key, count = stored_key[PREFIX_BYTES:], count + 1
        if (row := _row_of(table, key, stored)) is not _UNREADABLE:
            entries = _entries_of(index, row, key)
            expected += [(b"", key)] if entries is None else [(each, key) for each in entries]
    get = _reader_of(transaction, [entry for entry, _ in expected if entry])
    return count, [(entry, key) for entry, key in expected if not entry or get(entry) != key]


def _superfluous_entries(
    transaction: Transaction, table: StoredTable, index: StoredIndex, entries: Pairs, step_s: float
) -> tuple[int, Pairs]:
    """Return how many entries were compared, and those that their rows don't have."""
    get = _reader_of(transaction, [table.prefix + key for _, key in entries])
    superfluous: Pairs = []
    count = 0
    for entry, key in _for_a_time(entries, step_s):
        count += 1
        row = _row_of(transaction.table_of_row(table, key), key, get(table.prefix + key))
        if row is not _UNREADABLE and not _has_entry(index, row, key, entry):
            superfluous.append((entry, key))
    return count, superfluous


def _for_a_time(pairs: Pairs, step_s: float) -> Iterator[tuple[bytes, bytes]]:
    ends_s = monotonic() + step_s
    for each in pairs:
        yield each
        if monotonic() >= ends_s:
            return


def _reader_of(transaction: Transaction, keys: Sequence[bytes]) -> Callable[[bytes], bytes | None]:
    """Return a function that reads keys of one table or index, after one round trip to each other process."""
    view: Any = transaction.view  # A query's is a `QueryView`.
    if view is None:
        return transaction.store.get
    by_owner = defaultdict[int, list[bytes]](list)
    for key in keys:
        by_owner[view.owner(key)].append(key)
    for owner, own_keys in by_owner.items():
        there, _ = view.locate(owner, view.placement.space_of(own_keys[0]))
        if preload := getattr(view.moment.state_of(owner).store, "preload", None):
            preload([there.prefix + each[PREFIX_BYTES:] for each in own_keys])
    return transaction.store.get


def _row_of(table: StoredTable, key: bytes, stored: bytes | None) -> Any:
    """Return a stored row or None, or `_UNREADABLE` if it can't be read, or a pass has yet to index it."""
    if stored is None:
        return None
    if (backfill := table.schema.backfill) is not None and (
        not stored.endswith(MARK) or any(each.key == key for each in backfill.obstacles)
    ):
        return _UNREADABLE
    try:
        return table.codec.load(table.json_of(stored))
    except Exception:  # noqa: BLE001 - whatever the app's migrations and validators raise
        return _UNREADABLE


def _entries_of(index: StoredIndex, row: Any, key: bytes) -> list[bytes] | None:
    """Return a row's entries, or None if the index can't hold it."""
    try:
        return [] if row is None else index.entries_of(row, key)
    except Exception:  # noqa: BLE001 - the build names the row and the error
        return None


def _has_entry(index: StoredIndex, row: Any, key: bytes, entry: bytes) -> bool:
    definition = index.definition
    if row is None or not definition.has_elements:
        return entry in (_entries_of(index, row, key) or ())
    # The functions decide only the beginning of an entry. All entries for each one would take quadratic time.
    try:
        if (values := definition.values_of(row)) is None:
            return False
        computed = values[: len(values) - len(definition.fields)]
        return entry.startswith(b"".join(map(encode_key, computed)), PREFIX_BYTES)
    except Exception:  # noqa: BLE001 - as in `_entries_of`
        return False
