"""Fast failover for a home region: the home leads a partition, and two other regions lead its log's two streams.

    lost region              what follows
    the home                 a replica elsewhere takes over, since both streams still have their leaders
    that of either stream    the home writes to the other stream

So no region's loss waits for a NATS election. A commit takes two round trips: to the stream's leader, and from there
to a second copy. This module says whether a log can be placed so, and whether it is. `LogPlacer` places it.

Checked by: tests/runtime/cluster/test_fast_failover.py, tests/storage/nats/test_regions.py
"""

from collections.abc import Collection, Mapping
from typing import Final

from ropewalk.core.placement import Roster
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.cluster.membership import Member, PartitionAt, servers_in

_REGIONS_MIN: Final = 3
"""The home, and a region for each stream."""


def check_fast_failover(home: str, logs: Collection[str], members: Collection[Member], roster: Roster) -> None:
    """Raise Rejected if partitions can't have fast failover, and NotAccepted if that can't be checked now."""
    led = {each.log: each for member in members for each in member.partitions if each.leads and each.log in logs}
    if any(not each.copies for each in led.values()):
        raise Rejected(
            "Fast failover needs NATS. On PostgreSQL every write goes to the primary, so the database's own failover "
            "decides the pause. Set the home without it."
        )
    regions = ({each.region for each in members} | {each.region for each in roster.values()}) - {""}
    if len(regions) < _REGIONS_MIN:
        raise Rejected(
            "Fast failover needs three regions: the home, and one for each of a log's two streams. The nodes are "
            f"only in {' and '.join(sorted(regions))}."
        )
    absent = sorted(regions - {each.region for each in members if each.server})
    servers = server_regions(home, members)
    for log in logs:
        if log not in led:
            raise NotAccepted(f"{log} has no leader now, so its log can't be checked for fast failover. Retry.")
        if reason := obstacle(led[log], servers):
            if absent and len(led[log].copies) > 1:
                raise NotAccepted(f"Fast failover needs a node and its NATS server in {absent[0]}. Start them first.")
            if _may_have_more_copies(led[log]):
                raise NotAccepted(f"The NATS servers that have the log of {log} are not all known yet. Retry.")
            raise Rejected(f"{log} can't have fast failover. {reason}")


def _may_have_more_copies(led: PartitionAt) -> bool:
    """Return True if a stream may have been opened during its election, when NATS doesn't list all its servers."""
    is_placed = bool(led.log_leader and led.standby_leader)
    return not is_placed and len(led.copies) > 1 and any(len(servers) < _REGIONS_MIN for servers in led.copies)


def obstacle(led: PartitionAt, regions: Mapping[str, str]) -> str | None:
    """Return why a partition's log can't be placed for fast failover, if so. `regions` is by server."""
    if len(led.copies) == 1:
        return (
            "Its log has one stream, and needs two. Restart the nodes without streams=1 or replicas=1 in the "
            "engine's URL, while all NATS servers run."
        )
    for servers in led.copies:
        if len({regions[name] for name in servers if name in regions}) < _REGIONS_MIN:
            return (
                "Its log needs copies in three regions, each on a running NATS server that a node there lists first "
                "in its engine's URL. See `copies in` in `ropewalk status`."
            )
    return None


def readiness(homes: Mapping[str, str], members: Collection[Member]) -> dict[str, bool]:
    """Return whether each partition in `homes` is led at home, and its streams in two other regions."""
    ready = dict.fromkeys(homes, False)
    for member in members:
        regions = server_regions(member.region, members)
        for each in member.partitions:
            if each.leads and homes.get(each.log) == member.region:
                leading = {member.region, regions.get(each.log_leader), regions.get(each.standby_leader)}
                ready[each.log] = len(leading - {None}) == _REGIONS_MIN
    return ready


def server_regions(home: str, members: Collection[Member]) -> dict[str, str]:
    """Return each server's region. One that nodes in several regions name as their own counts for `home` first."""
    regions = dict(sorted((each.server, each.region) for each in members if each.server and each.region))
    return regions | dict.fromkeys(servers_in(home, members), home)
