"""A partition's note that its app's job queue takes limits: see `background.limit_gate`.

A starting node runs the overdue commands before it has opened the queue. Without the note, it would defer those that
call `job.limit`. Later commands would then pass them, and `execution.crash_loops` would miss them.

Checked by: tests/app/callables/jobs/test_limits_by_value.py, tests/app/state_machine/execution/test_crash_loops.py
"""

from ropewalk.app.database.evolution.stamps import AppCode
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import TAKES_LIMITS
from ropewalk.app.database.transactions.transaction import Transaction


def write_note(store: Overlay, code: AppCode) -> bool:
    """Write the note and return True, if the queue takes limits and the partition lacks it."""
    if store.get(TAKES_LIMITS) or not code.queue_takes_limits():
        return False
    store.writes[TAKES_LIMITS] = b"1"
    return True


def may_set_limits(transaction: Transaction, code: AppCode) -> bool:
    """Return True if the queue takes limits, as this node or the command's partition knows."""
    store = transaction.store if transaction.view is None else transaction.view.local
    return code.queue_takes_limits() or bool(store.get(TAKES_LIMITS))
