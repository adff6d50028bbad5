"""Rewinding: an operator sets back the time of partitions that are ahead of the clock.

Each partition gets a record with its new time, so every replica and every replay does the same. The machine moves its
timers and deadlines back by the same amount (`core.machine.Rewindable`).

Promise:    timers and leases keep their remaining time. If a partition that is ahead can't be rewound, or a node
            couldn't read the record, nothing is changed. A retry finishes an interrupted rewind.
Not given:  that times in a service's own values, in its events or in remembered replies change.
Checked by: tests/runtime/cluster/test_rewind.py
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final, cast

import msgspec

from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.clocks.clock_watch import clock_leads_ns, duration_text
from ropewalk.runtime.clocks.guarded_clock import GuardedClock
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.cluster.replica_requests import CheckTime, RewindTime, TimeLead

AHEAD_MIN_S: Final = 60
"""Partitions less far ahead than this are not rewound: the clock catches up within 16 minutes."""

_ANSWER_S: Final = 1.0
_NANOSECONDS: Final = 1_000_000_000


class Ahead(msgspec.Struct, frozen=True):
    """A partition, and how many seconds its time is, or was, ahead of the clock."""

    partition: str
    ahead_s: int


async def rewind(cluster: Cluster, *, dry_run: bool = False) -> Sequence[Ahead]:
    """Set each partition that is ahead back to this node's clock, and return those partitions.

    This node takes over the leadership of those that it has a replica of. Raises Rejected if a service or node does
    not support rewinding, or the nodes' clocks differ. Raises NotAccepted if a partition can't be reached or written.
    """
    calls = cluster.replica_calls
    checked = {log: await calls.ask_any(log, CheckTime(AHEAD_MIN_S), TimeLead) for log in cluster.handles}
    ahead = {log: (name, time) for log, (name, time) in checked.items() if time.ahead_s > AHEAD_MIN_S}
    if not ahead:
        return []
    if unable := sorted({log.rpartition("/")[0] for log, (_, time) in ahead.items() if not time.can_rewind}):
        raise Rejected(
            f"The time of {', '.join(unable)} can't be set back: the data relies on times that only rise. Nothing "
            "was changed. Restore a backup from before the clock was wrong, or let the clock catch up."
        )
    await _check_nodes(cluster, cast(PlacedPartition, cluster.handles[next(iter(ahead))]).clock_ns)
    for log, (name, time) in () if dry_run else ahead.items():
        if not time.leads:
            await cluster.move(log, name)
        await calls.ask(name, log, RewindTime(), int)
    return [Ahead(log, round(time.ahead_s)) for log, (_, time) in ahead.items()]


def ahead_warnings(cluster: Cluster) -> Iterator[str]:
    """Yield a warning if partitions that this node leads are ahead of its clock."""
    leading = [each for each in cluster.partitions.values() if each.leads]
    if ahead := [each for each in leading if each.clock_behind_s > AHEAD_MIN_S]:
        services = ", ".join(sorted({each.identity.service for each in ahead}))
        duration = duration_text(int(max(each.clock_behind_s for each in ahead) * _NANOSECONDS))
        yield (
            f"The time of {services} is {duration} ahead of the clock of {cluster.name}. If that clock is wrong, "
            "correct it. If it is right, a clock was ahead before: see `ropewalk rewind --help`."
        )


async def _check_nodes(cluster: Cluster, clock: Callable[[], int]) -> None:
    """Raise unless every responding node supports rewinding and agrees with this node's clock."""
    if cluster.switchboard is None:
        return
    if not isinstance(clock, GuardedClock):
        raise Rejected("This node does not use the system clock, so its time can't be compared with the others.")
    others = {member.name for member in await cluster.nodes()} - {cluster.node_name}
    leads_ns = await clock_leads_ns(cluster.node_name, clock, cluster.switchboard, wait_s=_ANSWER_S)
    if silent := sorted(others - leads_ns.keys()):
        raise NotAccepted(f"No clock reading came from {', '.join(silent)}. Nothing was changed. Try again.")
    for name, lead_ns in sorted(leads_ns.items()):
        if abs(lead_ns) > AHEAD_MIN_S * _NANOSECONDS:
            raise Rejected(
                f"The clocks of {cluster.node_name} and {name} differ by {duration_text(abs(lead_ns))}. Nothing was "
                "changed. Correct the wrong clock first."
            )
