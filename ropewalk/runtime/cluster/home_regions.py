"""Home regions: the operator's choice of the region that leads a partition. The engine stores it.

    {"regions": {"shop": "eu-west", "shop/3": "us-east", "shop/4": ""}, "fast_failover": ["shop"]}

The nearest entry counts: the partition's, its service's, then that of the service whose companion it is. An empty one
means no home. So a new partition or companion inherits its service's home, with or without fast failover.

`ReplicaMover` keeps a replica in the home region, `Balancer` hands it the leadership, and `LogPlacer` moves the log's
leading server there. With fast failover it moves it away: see `ropewalk.runtime.cluster.fast_failover`.

Promise:    a home outlasts the restart of all nodes, and concurrent changes don't overwrite each other.
Not given:  data residency: other regions keep their replicas, and lead while the home can't.
Checked by: tests/runtime/cluster/test_home_regions.py, tests/storage/nats/test_regions.py
"""

import asyncio
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core.placement import Roster
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.cluster.fast_failover import obstacle, server_regions
from ropewalk.runtime.cluster.membership import Member, PartitionAt, servers_in
from ropewalk.storage.local.roster import HomeRegionStore

_ATTEMPTS_MAX: Final = 10
"""How often a change is tried while other changes get in before it."""


class _StoredHomes(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored document: regions by service or log name."""

    regions: Mapping[str, str]
    fast_failover: list[str] = []
    """The entries of `regions` that have fast failover."""


class HomeRegions:
    """One process's copy of the home regions. `changed` is set whenever it reads a newer `version`."""

    def __init__(self) -> None:
        self.store: HomeRegionStore | None = None
        self.parents: dict[str, str] = {}
        """The service that each companion belongs to."""
        self.version = 0
        self.changed = asyncio.Event()
        self._stored = _StoredHomes({})

    def of(self, name: str) -> str:
        """Return the home region of a partition or service, or "" if it has none."""
        return self._resolve(name, self._stored.regions) if self._stored.regions else ""

    def has_fast_failover(self, name: str) -> bool:
        """Return True if the home of a partition or service has fast failover."""
        entry = next((each for each in self._lineage(name) if each in self._stored.regions), None)
        return entry in self._stored.fast_failover

    def of_all(self, logs: Iterable[str]) -> dict[str, str]:
        """Return the home region of each of the partitions that has one."""
        return {log: region for log in logs if (region := self.of(log))}

    def within(self, target: str | None, logs: Iterable[str]) -> list[str]:
        """Filter `logs` to the partitions that belong to a target, including those of its companions."""
        return [log for log in logs if target is None or target in self._lineage(log)]

    async def refresh(self) -> None:
        """Read the stored homes. An outdated answer, from a server that is cut off, is ignored."""
        if self.store is not None:
            version, stored = await self.store.read_home_regions()
            if version > self.version:
                self.version, self._stored = version, msgspec.json.decode(stored, type=_StoredHomes)
                self.changed.set()

    def targets(self, name: str | None, logs: Collection[str]) -> list[str]:
        """Return the named service or partition, or all services for None. Raises Rejected if it is unknown."""
        services = dict.fromkeys(map(_service_of, logs))
        if name is None:
            return [each for each in services if each not in self.parents]
        if name in logs or name in services:
            return [name]
        if (service := _service_of(name)) in services:
            last = sum(_service_of(log) == service for log in logs) - 1
            raise Rejected(f"There is no partition {name!r}. The last of {service} is {service}/{last}.")
        raise Rejected(f"There is no service {service!r}. The services are {', '.join(services)}.")

    async def change(self, targets: Sequence[str], region: str, *, fast_failover: bool = False) -> None:
        """Store the home of services or partitions. Their parts keep homes of their own, unless `region` is ""."""
        if self.store is None:
            raise Rejected("This node is alone. Home regions need a cluster, on NATS or PostgreSQL.")
        for _ in range(_ATTEMPTS_MAX):
            await self.refresh()
            regions = {
                name: own
                for name, own in self._stored.regions.items()
                if (own and region) or {*targets}.isdisjoint(self._lineage(name))
            }
            regions |= {name: region for name in targets if region or self._resolve(name, regions)}
            fast = [name for name in self._stored.fast_failover if name in regions and name not in targets]
            stored = _StoredHomes(regions, [*fast, *targets] if fast_failover else fast)
            if version := await self.store.write_home_regions(msgspec.json.encode(stored), self.version):
                if version > self.version:
                    self.version, self._stored = version, stored
                    self.changed.set()
                return
        raise NotAccepted("Others are changing the home regions too. Retry.")

    def warnings(self, region: str, led: Iterable[PartitionAt], members: Collection[Member]) -> Iterator[str]:
        """Yield a warning for each reason why partitions that are led in `region` are not entirely in their homes."""
        problems: dict[tuple[str, str], list[str]] = {}
        servers = servers_in(region, members)
        regions = server_regions(region, members)
        for each in led:
            if not (home := self.of(each.log)):
                continue
            if home != region and not any(other.region == home and not other.drained for other in members):
                problem = f"No node in {home} can lead", "Another region leads until one is up and not drained."
            elif home == region and self.has_fast_failover(each.log):
                if not (reason := obstacle(each, regions)):
                    continue
                problem = f"There is no fast failover from {home} for", reason
            elif home == region and servers and any(servers.isdisjoint(names) for names in each.copies if names):
                problem = (
                    f"No NATS server in {home} has the log of",
                    "Its writes take a longer way. Choose a home that `ropewalk status` lists under `copies in`.",
                )
            else:
                continue
            problems.setdefault(problem, []).append(each.log)
        for (cause, advice), logs in problems.items():
            more = f" and {len(logs) - 1} more" if len(logs) > 1 else ""
            yield f"{cause} {logs[0]}{more}, whose home region it is. {advice}"

    def _resolve(self, name: str, regions: Mapping[str, str]) -> str:
        return next((regions[each] for each in self._lineage(name) if each in regions), "")

    def _lineage(self, name: str) -> Iterator[str]:
        """Yield a partition or service, and then all that it inherits from."""
        while name:
            yield name
            name = _service_of(name) if "/" in name else self.parents.get(name, "")


def check_home(region: str, targets: Sequence[str], members: Collection[Member], roster: Roster) -> None:
    """Raise Rejected if a region can't be the home of services or partitions, and NotAccepted if it can't now."""
    regions = ({each.region for each in members} | {each.region for each in roster.values()}) - {""}
    if region not in regions:
        advice = f"The regions are {', '.join(sorted(regions))}." if regions else "Start each node with --region."
        raise Rejected(f"No node is in the region {region!r}. {advice}")
    able = [each for each in members if each.region == region and not each.drained]
    services = {_service_of(partition.log) for each in able for partition in each.partitions}
    services.update(*(roster[each.name].services for each in able if each.name in roster))
    if lacking := [name for name in targets if _service_of(name) not in services]:
        raise NotAccepted(f"No node in {region} can lead {lacking[0]} now: each is down, drained, or doesn't run it.")


def _service_of(name: str) -> str:
    return name.partition("/")[0]
