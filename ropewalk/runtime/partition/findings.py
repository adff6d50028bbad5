"""Health findings for a node's replicas: stopped machines, writes, outboxes, timers and dead letters.

Checked by: tests/app/node/background/test_attention.py
"""

from collections.abc import Collection, Iterator
from typing import Final

from ropewalk.core.attention import STALLED_S, Finding, ReportingMachine
from ropewalk.errors import sentence
from ropewalk.runtime.partition.local import LocalPartition

_DEAD_LETTERS_LISTED_NS: Final = 86_400 * 10**9
"""How long dead letters are listed after the last failure. One that no retry can mend must not alert for ever."""


def replica_findings(replicas: Collection[LocalPartition]) -> Iterator[Finding]:
    """Yield the findings of these replicas and their machines."""
    # First, since the machine of a damaged replica may raise.
    yield from (_stop_finding(each) for each in replicas if each.has_failed)
    for what, failures in (
        ("the log", [(each.log_name, each.write_failure) for each in replicas if each.write_failure]),
        ("snapshots", [(each.log_name, each.snapshot_failure) for each in replicas if each.snapshot_failure]),
    ):
        for log, error in failures[:1]:
            more = f" and {len(failures) - 1} more" if len(failures) > 1 else ""
            problem, action = f"Can't write {what} of {log}{more}.", "Remove the cause. The node keeps trying."
            yield Finding("writes", log, problem, sentence(error), action, patience_s=STALLED_S)
    for replica in replicas:
        now_ns, machine = replica.clock_ns(), replica.partition.machine
        if isinstance(machine, ReportingMachine):
            yield from machine.findings(now_ns)
        yield from _dead_letters(replica, now_ns)
        if replica.leads:
            yield from replica.outbox_findings()
            yield from _stalled_timers(replica, now_ns)


def _stop_finding(replica: LocalPartition) -> Finding:
    log, may_come_back = replica.log_name, replica.may_come_back
    return Finding(
        "partition",
        log,
        f"The replica of {log} has stopped.",
        sentence(replica.stopped_because) if replica.stopped_because else "",
        "The node keeps trying to start it." if may_come_back else "See the node's log.",
        patience_s=STALLED_S if may_come_back else 0,
    )


def _dead_letters(replica: LocalPartition, now_ns: int) -> Iterator[Finding]:
    letters, log = replica.partition.aside, replica.log_name
    if (span := letters.span_ns) and now_ns < span[1] + _DEAD_LETTERS_LISTED_NS:
        yield Finding(
            "dead_letters",
            log,
            f"{log} has {len(letters):,} dead letter{'s' * (len(letters) > 1)}.",
            "Timers, events or messages have failed.",
            "See `ropewalk dead-letters list`, fix the cause, and run `ropewalk dead-letters retry`.",
            since_ns=span[0],
        )


def _stalled_timers(replica: LocalPartition, now_ns: int) -> Iterator[Finding]:
    partition, log = replica.partition, replica.log_name
    if partition.wakes_at_ns is not None and partition.wakes_at_ns <= now_ns:
        yield Finding(
            "timers",
            log,
            f"The timers of {log} are overdue.",
            "Its leader writes no records.",
            "See the other entries of `ropewalk status`, and the node's log.",
            patience_s=STALLED_S,
            progress=partition.applied.position,
        )
