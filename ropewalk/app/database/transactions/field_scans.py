"""A query's scans for some fields, behind `Rows.values`.

A loop over rows spends most of its time on proving that the query has changed none. Values belong to no row, so
they need no proof, and a group of rows is decoded at once. A group with an unusual row is read as a loop reads it.

Checked by: tests/app/database/transactions/test_values.py
"""

from collections.abc import Iterator
from typing import Any, Final

from ropewalk.app.database.rows.definitions import StoredTable, fields_getter
from ropewalk.app.database.rows.tables.projections import Projection, whole_rows
from ropewalk.app.database.store.overlay import pages
from ropewalk.app.database.transactions.deletions import may_hide
from ropewalk.app.database.transactions.row_reader import Keys
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import AppUsageError

_GROUP_ROWS: Final = 64
"""Rows that are decoded together, between two checkpoints."""

_SLICED_PAGE_ROWS: Final = 512
"""Rows that a query in time slices reads without a pause, from all partitions together."""


def decoder_for(transaction: Transaction, table: StoredTable, fields: tuple[str, ...]) -> Projection | None:
    """Return the decoder for `value_groups`, or None if the function must read whole rows.

    A command may have changed its rows in place, and an expired row is known only by the rows that it refers to.
    """
    if transaction.id is not None or may_hide(transaction, table.definition):
        return None
    if transaction.unfit_marks and table in transaction.unfit_marks:
        return None
    if table.schema.backfill is not None or table.schema.unknown is not None or table.codec.encoding:
        return None
    if (projection := table.definition.projection(fields)) is not None:
        may_lack = any(table.schema.stored_names[name] in table.schema.missing for name in fields)
        return _completing(table, projection) if may_lack else projection
    return None if table.plan.read is None else _completing(table, whole_rows(table.plan.read, fields_getter(fields)))


def _completing(table: StoredTable, decode: Projection) -> Projection:
    """Return a decoder that first gives rows their missing values."""
    if (complete := table.complete) is None:
        return decode
    return lambda stored: decode([*map(complete, stored)])


def value_groups(
    transaction: Transaction,
    table: StoredTable,
    prefix: bytes,
    keys: Keys,
    fields: tuple[str, ...],
    decode: Projection,
    *,
    reverse: bool,
) -> Iterator[Iterator[tuple[Any, ...]]]:
    """Yield the tuples of a range of the table, or of its index with this prefix, in groups."""
    store, view = transaction.store, transaction.view
    is_index = prefix != table.prefix
    for group in _groups(transaction, prefix, keys, reverse):
        if is_index:
            stored = [store.get(table.prefix + key) or b"" for _, key in group]
        else:
            stored = [value for _, value in group]
        try:
            if view is not None and view.meets_migration:
                raise ValueError("Another partition has rows that only its own schema can read")
            values = decode(stored)
        except ValueError:
            row_keys = [value if is_index else key[len(prefix) :] for key, value in group]
            rows = (transaction.track(table, *each).row for each in zip(row_keys, stored, strict=True))
            values = map(fields_getter(fields), (row for row in rows if row is not None))
        yield values


def _groups(
    transaction: Transaction, prefix: bytes, keys: Keys, reverse: bool
) -> Iterator[list[tuple[bytes, bytes]]]:
    start, stop, gaps = keys
    rows_max = 0 if transaction.pacer is None else transaction.pacer.page_rows
    if rows_max:
        rows_max = max(rows_max, _SLICED_PAGE_ROWS // transaction.place.partitions)
    _continue(transaction)
    for page in pages(transaction.store, prefix + start, prefix + stop, reverse=reverse, rows_max=rows_max):
        for at in range(0, len(page), _GROUP_ROWS):
            group = page[at : at + _GROUP_ROWS]
            if gaps:
                group = [each for each in group if not each[0].startswith(gaps, len(prefix))]
            if group:
                yield group
            _continue(transaction)


def _continue(transaction: Transaction) -> None:
    if transaction.has_ended:
        raise AppUsageError("These rows belong to an earlier command or query. Look them up again.")
    transaction.checkpoint()
