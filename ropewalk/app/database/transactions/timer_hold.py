"""The hold that a restore writes into an app's logs: no enqueued command runs, and no row or version expires.

Each partition stores the restored time until an operator resumes it, so the hold survives restarts and splits.

Checked by: tests/app/callables/jobs/test_restored_work.py
"""

from typing import Final

from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import TIMER_HOLD
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.errors import Refuse

RESUME_TIMERS: Final = "ropewalk.resume_timers"


def held_since_ns(store: Readable) -> int | None:
    """Return the time at which a partition's timers are held, or None if they run."""
    return int.from_bytes(stored) if (stored := store.get(TIMER_HOLD)) else None


def expiry_time_ns(transaction: Transaction) -> int:
    """Return the time by which a function judges whether rows have expired."""
    held_ns = held_since_ns(transaction.store if transaction.view is None else transaction.view.local)
    return transaction.now_ns() if held_ns is None else min(held_ns, transaction.now_ns())


def resume_timers(transaction: Transaction, _: bytes, __: bool) -> bytes:
    """Run the command `RESUME_TIMERS`, and return whether the partition was held."""
    if (caller := transaction.caller) is not None and (not caller.may("operate") or caller.only):
        raise Refuse("may_not", "Only an operator may resume timers.", 403)
    if held_since_ns(transaction.store) is None:
        return b"false"
    transaction.store.writes[TIMER_HOLD] = b""
    return b"true"
