"""The epoch of a partition's idempotency keys: a stored counter that joins a request's id in its seed.

A request that is resent after a restore must get its first seed again, and a key that comes again after its reply has
expired must get another. So the counter advances once in each period for which replies are kept, and rests for one
period after a restore. It begins at the time of its first record, so other data gives the same key other seeds.

Promise:    two requests with one id, more than a period apart, have different epochs, unless the second arrives while
            the counter rests.
Not given:  the first epoch for a resent request, if the restore has lost the step before it.
Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/jobs/test_restored_work.py
"""

from typing import Final

NUMBER_BYTES: Final = 8
"""The stored value is the number, and then the time at which it began. A restore removes that time."""


def current(stored: bytes | None, *, time_ns: int, period_ns: int) -> bytes:
    """Return the value to store before a request runs at this time."""
    if stored and _is_running(stored, time_ns, period_ns):
        return stored
    return (rested(stored, time_ns=time_ns, period_ns=period_ns) if stored else _encoded(time_ns)) + _encoded(time_ns)


def rested(stored: bytes, *, time_ns: int, period_ns: int) -> bytes:
    """Return the value for data that is restored to this time: the number that its next request would have had."""
    number = stored[:NUMBER_BYTES]
    if number == stored or _is_running(stored, time_ns, period_ns):
        return number
    return _encoded(int.from_bytes(number) + 1)


def _is_running(stored: bytes, time_ns: int, period_ns: int) -> bool:
    # A beginning in the future is from a clock that was wrong.
    return len(stored) > NUMBER_BYTES and 0 <= time_ns - int.from_bytes(stored[NUMBER_BYTES:]) < period_ns


def _encoded(number: int) -> bytes:
    return number.to_bytes(NUMBER_BYTES)
