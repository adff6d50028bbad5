"""A partition's note of the apps whose job queues take limits: see `background.limit_gate`.

A starting node runs the overdue commands before it has opened the queues. Without the note, it would defer those that
call `job.limit`. Later commands would then pass them, and `execution.crash_loops` would miss them.

Not given:  a note in a partition that has had no record since the upgrade, or since the app's first job with `per`.
Checked by: tests/app/callables/jobs/test_limits_by_value.py, tests/app/state_machine/execution/test_crash_loops.py
"""

from collections.abc import Iterable

import msgspec

from ropewalk.app.database.evolution.stamps import AppCode
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import TAKES_LIMITS
from ropewalk.app.database.transactions.transaction import Transaction


def write_note(store: Overlay, apps: Iterable[AppCode]) -> bool:
    """Add those of the `apps` whose queues take limits to the note. Return True if that has changed it."""
    noted = _noted(store)
    if added := [each.name for each in apps if each.name not in noted and each.queue_takes_limits()]:
        store.writes[TAKES_LIMITS] = msgspec.msgpack.encode(noted + added)
    return bool(added)


def may_set_limits(transaction: Transaction, app: AppCode) -> bool:
    """Return True if an app's queue takes limits, as this node or the command's partition knows."""
    store = transaction.store if transaction.view is None else transaction.view.local
    return app.queue_takes_limits() or app.name in _noted(store)


def _noted(store: Readable) -> list[str]:
    return msgspec.msgpack.decode(stored, type=list[str]) if (stored := store.get(TAKES_LIMITS)) else []
