"""The record that a restore leaves in each log, so that machines and readers know that time is missing.

    ──── records ────┤ moment          lost           restored ├──── held ────┤ resumed ────

A restore has no code of the service. So it appends a record with only cursors, which the mailbox stores, and which
all releases read. Each has its own sender, `RESTORES` + the restore's time + its name.

    moment      the restored moment, from the restore
    events      one more than the number of the partition's last event, from the replica that applies the record
    resumed     the time at which the data's hold has ended, from a node

Pure:       no I/O, clock or randomness.
Checked by: tests/cli/test_restore_records.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

from ropewalk.core.machine import Restore
from ropewalk.core.mailbox import RESTORES, Delivery

MOMENT: Final = "moment"
EVENTS: Final = "events"
RESUMED: Final = "resumed"


def restores_in(accepted: Mapping[str, int]) -> tuple[Restore, ...]:
    """Return the restores among a mailbox's cursors, oldest first."""
    cursors: dict[int, dict[str, int]] = {}
    for sender, number in accepted.items():
        if sender.startswith(RESTORES):
            restored_ns, _, name = sender.removeprefix(RESTORES).partition(":")
            cursors.setdefault(int(restored_ns), {})[name] = number
    return tuple(
        Restore(each.get(MOMENT, 0), restored_ns, each.get(RESUMED, 0), each.get(EVENTS, 0) - 1)
        for restored_ns, each in sorted(cursors.items())
    )


def cursor_of(restored_ns: int, name: str, number: int, log: str = "") -> Delivery:
    """Return the delivery that sets one of a restore's cursors in a log."""
    return Delivery(f"{RESTORES}{restored_ns}:{name}", log, 1, (), through=number)


def deadline_time_ns(restores: Sequence[Restore], time_ns: int) -> int:
    """Return the time by which to judge a deadline that a resent call may still meet.

    That is the restored moment until the data is resumed. A permission must end by the real time instead.
    """
    for each in restores:
        if not each.resumed_ns:
            return min(each.moment_ns, time_ns)
    return time_ns
