"""Savepoints within one command, so that a refused row doesn't refuse the others of its step.

Checked by: tests/app/state_machine/repairs/test_repairs.py
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from ropewalk.app.database.rows.arguments.codecs import reason_of
from ropewalk.app.database.store.overlay import CommandOverlay
from ropewalk.app.database.transactions.transaction import CURRENT, Transaction
from ropewalk.app.errors import Refuse
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.errors import Bug


@contextmanager
def savepoint(outer: Transaction, *, keeps: bool = True) -> Iterator[Transaction]:
    """Yield a nested transaction. If it `keeps` its writes, they are committed to the outer one, unless it raises."""
    view = outer.view
    inner = Transaction(
        CommandOverlay(outer.store),
        outer.tables,
        outer.place,
        outer.time_ns,
        outer.line,
        outer.id,
        outer.caller,
        view,
    )
    added, token = dict(view.added) if view else {}, CURRENT.set(inner)
    try:
        yield inner
        if keeps:
            inner.commit()
            outer.store.update(inner.store.writes)
            outer.migrated = (inner.migrated or {}) | (outer.migrated or {})
            outer.first_enqueued = min(filter(None, (outer.first_enqueued, inner.first_enqueued)), default=b"")
            added = view.added if view else {}
    finally:
        CURRENT.reset(token)
        if view is not None:
            view.added = added


def write_each[T](
    outer: Transaction, items: Sequence[T], write: Callable[[Transaction, T], Refuse | None]
) -> list[Refuse | None]:
    """Write all items that can be written, and return each one's refusal or None.

    `write` returns a refusal if it has written nothing. Items are tried together, so rows can swap unique values.
    """
    try:
        with savepoint(outer) as inner:
            return [write(inner, each) for each in items]
    except Exception as error:  # noqa: BLE001 - whatever the app's validators and index functions raise
        refusal = refusal_for(error)
    if len(items) == 1:
        return [refusal]
    middle = len(items) // 2
    return write_each(outer, items[:middle], write) + write_each(outer, items[middle:], write)


def refusal_for(error: Exception) -> Refuse:
    """Return the refusal of a row that has caused an exception. Raises one that must stop the partition."""
    if isinstance(error, Bug | DamagedFile):
        raise error
    if isinstance(error, Refuse):
        return error
    return Refuse("invalid_row", f"The row would be invalid: {reason_of(error)}.", 422)
