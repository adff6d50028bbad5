"""The task that keeps a node's replicas where the placement wants them, and its entry in the roster.

    roster ──► placement ──► moves ──► add a replica, or hand over its leadership and drop it

`ropewalk.core.placement` and `ropewalk.core.replica_moves` decide. This module does their I/O.

Promise:    while the roster has no more nodes than a partition has replicas, every node has every partition.
Checked by: tests/runtime/cluster/test_placement.py
"""

import asyncio
import logging
import math
import socket
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.core.partitioning import log_name
from ropewalk.core.placement import REPLICAS, Roster, RosterEntry, ServiceSize, logs_of, nodes_of, place
from ropewalk.core.replica_moves import ADDED_AT_ONCE, MovePlanner, Moves, ReplicaReport
from ropewalk.errors import NotAccepted, Rejected, RopewalkError, invalid
from ropewalk.host.tasks import is_set_within
from ropewalk.runtime.calls.offloading import TO_FOLLOWERS
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.cluster.balancer import BALANCE_S, Balancer
from ropewalk.runtime.cluster.membership import BUSY_S, Member, Membership, merge_workers
from ropewalk.runtime.cluster.rpc import ClusterRpc
from ropewalk.runtime.replicas.replica_set import ReplicaSet
from ropewalk.runtime.replicas.topology import can_grow, has_received_keys
from ropewalk.runtime.service.extensions import SHARDED_WITH
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.roster import PlacingEngine
from ropewalk.storage.ports.engine import InspectableEngine

LOG = logging.getLogger("ropewalk")

REPLACE_AFTER_S: Final = 300.0
"""How long a node may be silent before others take its replicas. A reboot or an update takes less."""

_ROSTER_CHANGED: Final = "roster"
_MOVING_S: Final = 0.25
"""The first pause between two rounds while replicas move. It doubles while nothing can be done."""

_SMALL_S: Final = 30.0
"""The pause between two rounds while every node has every partition. A node that joins ends it."""

_FIRST_LEADER_S: Final = 2.0
"""How long each node in turn has to begin the log of a new partition, before the next tries too."""

_PING_S: Final = 0.02

_HEARTBEATS: Final = 5
"""Heartbeats in the time after which a node is replaced."""


class Placement(msgspec.Struct, frozen=True):
    """The settings by which the nodes of a cluster share out partitions.

    Each partition is on `replicas` nodes, in different regions and on different machines as far as possible.
    By default that is three nodes, or all for an app with one partition. `machine` is by default the host's name.
    A node that is silent for `replace_after_s` seconds is replaced.
    """

    replicas: int | None = None
    region: str = ""
    machine: str = ""
    replace_after_s: float = REPLACE_AFTER_S

    def __post_init__(self) -> None:
        if self.replicas is not None and (type(self.replicas) is not int or self.replicas < 1):
            raise invalid("replicas", self.replicas, "a whole number from 1")
        if not isinstance(self.replace_after_s, int | float) or not 1 <= self.replace_after_s <= 10**9:
            raise invalid("replace_after_s", self.replace_after_s, "at least 1 second")


class ReplicaMover:
    """One node's part in placement. `moves` is its latest plan, and `failures` why replicas can't be added."""

    def __init__(
        self,
        engine: PlacingEngine,
        replicas: ReplicaSet,
        settings: Placement,
        membership: Membership,
        rpc: ClusterRpc,
        balancer: Balancer,
    ) -> None:
        self._engine, self._replicas, self._settings = engine, replicas, settings
        self._copies = settings.replicas or REPLICAS
        self._membership, self._rpc, self._balancer = membership, rpc, balancer
        self._planner = MovePlanner(rpc.node_name, replace_after_ns=round(settings.replace_after_s * 1e9))
        self._now_s = asyncio.get_running_loop().time
        self.roster: Roster = {}
        self.services: dict[str, ServiceSize] = {}
        """The services that this node runs, and whose replicas may move."""
        self.moves = Moves()
        self.failures: dict[str, str] = {}
        self.is_emptied = False
        self._written_s = -math.inf
        """When this process last wrote its entry. A restart is a sign of life too."""
        self._woken = asyncio.Event()
        self._turn = asyncio.Lock()
        self._moving, self._pauses = asyncio.Lock(), 0
        self._undeleted: set[str] = set()
        """The dropped replicas whose files could not be deleted."""
        self._borrowed: dict[str, Sequence[str]] = {}
        self._running: Sequence[Member] | None = None
        rpc.note_handlers[_ROSTER_CHANGED] = self._wake

    @property
    def placement(self) -> Mapping[str, Sequence[str]]:
        """The nodes that should have each partition, by log name."""
        return self._planner.placement

    @property
    def dropping(self) -> list[str]:
        """The replicas that this node has yet to drop, including those whose files it is deleting."""
        own = self._replicas.local.items() if self.is_emptied else ()
        return sorted({*self.moves.surplus, *(log for log, each in own if each.identity.service in self.services)})

    async def load(self) -> None:
        """Read the roster before the node's services start."""
        await self._read()
        own = self.roster.get(self._rpc.node_name)
        self.is_emptied = own is not None and own.is_emptied

    async def first_replicas(self, service: Service) -> Collection[int]:
        """Return the partitions that this node recovers at its start. It takes the rest of its share later.

        The first nodes of a service take them all. So every partition has opened its first term before any takes a
        request, which is how a lost log is told from a new one.
        """
        name, numbers = self._rpc.node_name, range(logs_of(self.roster, service.name, service.partitions))
        others = {*nodes_of(self.roster, service.name, service.partitions)} - {name}
        if len(others) >= self._copies and name not in self.roster:
            # It may replace a node that is lost, but still in the roster.
            if self._running is None:
                self._running = await self._membership.members(wait_s=BUSY_S)
            others &= {member.node or member.name for member in self._running}
        if len(others) < self._copies and not self.is_emptied:
            return range(await self._count_written(service, at_least=len(numbers)))
        placed = place(self.roster, service.name, service.partitions)
        return [
            number
            for number in numbers
            if name in placed[log_name(service.name, number)] or self._engine.has_replica(service.name, number)
        ]

    async def _count_written(self, service: Service, *, at_least: int) -> int:
        """Return a service's number of logs. The roster forgets a split when all ephemeral instances have left."""
        logs = at_least
        if can_grow(service) and isinstance(self._engine, InspectableEngine):
            while await self._engine.has_records(service.name, logs):
                logs += 1
        return logs

    def add_service(self, service: Service, homes: int) -> None:
        """Put a service that has started into this node's next roster entry."""
        wants_single = self._settings.replicas is None and TO_FOLLOWERS.of(service) is not None
        app = self._balancer.sharded_with[service.name] = SHARDED_WITH.of(service)
        self.services[service.name] = ServiceSize(service.partitions, homes, 0, wants_single, app)

    def share_of(self, service: Service) -> int:
        """Return about how many replicas of a service this node gets."""
        nodes = {*nodes_of(self.roster, service.name, service.partitions), self._rpc.node_name}
        logs = logs_of(self.roster, service.name, service.partitions)
        return math.ceil(logs * self._copies / len(nodes))

    def borrow(self, service: str, logs: Sequence[str]) -> None:
        """Set the replicas that this node adds for a deploy, beyond its share. They become surplus ones."""
        if logs != self._borrowed.get(service, []):
            self._borrowed[service] = logs
            self._woken.set()

    def homes_of(self, service: Service) -> int:
        """Return a service's `homes`, as other nodes have read it from their replicas."""
        nodes = nodes_of(self.roster, service.name, service.partitions)
        return max([entry.services[service.name].homes for entry in nodes.values()], default=0)

    async def set_emptied(self, is_emptied: bool) -> None:
        """Give up all replicas, also after a restart, or take a share again.

        Raises Rejected if no other node could take them.
        """
        async with self._turn:
            await self._read()
            for service, size in self.services.items() if is_emptied else ():
                if not {*nodes_of(self.roster, service, size.partitions)} - {self._rpc.node_name}:
                    raise Rejected(f"No other node can take the partitions of {service}. Start one first.")
            before, self.is_emptied = self.is_emptied, is_emptied
            try:
                await self._register()
            except RopewalkError:
                # The caller gets an error. If the entry was written all the same, the next round corrects it.
                self.is_emptied = before
                raise
        self._woken.set()

    async def plan_again(self) -> None:
        """Have all nodes read the roster and the home regions, and plan again now."""
        self._woken.set()
        await self._announce()

    def wake(self) -> None:
        """Have this node plan again now."""
        self._woken.set()

    @asynccontextmanager
    async def paused(self) -> AsyncIterator[None]:
        """Finish the moves in progress, and begin no other until the block ends.

        Raises NotAccepted if this node has files of a replica that it doesn't run.
        """
        self._pauses += 1
        try:
            async with self._moving:
                if left := ", ".join(sorted(self._undeleted - self._replicas.local.keys())):
                    raise NotAccepted(f"{self._rpc.name} could not delete its files of {left}. Restart it.")
            yield
        finally:
            self._pauses -= 1

    async def run(self) -> None:
        """Move replicas until cancelled."""
        pause_s = _MOVING_S
        while True:
            self._woken.clear()
            try:
                has_moved = await self.step()
            except (RopewalkError, OSError) as error:
                LOG.debug("The placement of replicas can't be checked now: %s", error)
                self._planner.restart_timers()
                has_moved, longest_s = False, BALANCE_S
            else:
                longest_s = _SMALL_S if self._is_small else min(BALANCE_S, self._heartbeat_s)
                if not (self.moves.missing or self.moves.surplus):
                    pause_s = longest_s
            is_woken = has_moved or await is_set_within(self._woken, pause_s)
            pause_s = _MOVING_S if is_woken else min(2 * pause_s, longest_s)

    async def step(self) -> bool:
        """Read the roster, and make the next moves. Return True if a replica was added or dropped."""
        async with self._turn:
            await self._read()
            await self._register()
            roster = self.roster
        is_small = self._is_small
        members = [] if is_small else await self._membership.members()
        own = {log: each.partition.applied.position for log, each in self._replicas.local.items()}
        others = {name: {} for name in roster} if is_small else _reports(merge_workers(members))
        others.pop(self._rpc.node_name, None)
        homes = self._balancer.homes.of_all(self._replicas.handles)
        moves = self._planner.plan(roster, own, others, round(self._now_s() * 1e9), homes)
        borrowed = [
            log for logs in self._borrowed.values() for log in logs if log in self.placement and log not in own
        ]
        missing = [log for log in dict.fromkeys([*borrowed, *moves.missing]) if self._replicas.is_mine(log)]
        drop = self._droppable(moves.drop, members)
        self.moves = moves = replace(moves, add=missing[:ADDED_AT_ONCE], drop=drop, missing=missing)
        self.failures = {log: why for log, why in self.failures.items() if log in moves.missing}
        for name in moves.remove:
            LOG.warning(
                "%s was silent for %g s. Other nodes take its replicas.", name, self._settings.replace_after_s
            )
            await self._engine.remove_member(name)
            await self._announce()
        # One that keeps failing must not hold up the others.
        add = sorted(moves.missing, key=lambda log: log in self.failures)[: len(moves.add)]
        if self._pauses:
            return False
        async with self._moving:
            moved = await asyncio.gather(*map(self._add, add), self._drop_all(moves.drop, members))
        if any(moved[: len(add)]) and not is_small:
            await self._announce()
        return any(moved)

    def _droppable(self, logs: Sequence[str], members: Sequence[Member]) -> Sequence[str]:
        """Leave out the working replicas that a node with another schema succeeds. Its deploy may be withdrawn."""
        if self.is_emptied or not logs:
            return logs
        here = self._membership.describe()

        def is_replaced(log: str) -> bool:
            successors = [each for each in members if (each.node or each.name) in self.placement[log]]
            return all(self._balancer.have_same_schema(log, here, each) for each in successors)

        return [log for log in logs if log in here.only_showing or is_replaced(log)]

    @property
    def _is_small(self) -> bool:
        """True if every node has every partition, so that there is no need to look at the others."""
        nodes = [entry for entry in self.roster.values() if not entry.is_emptied]
        return len(nodes) <= self._copies and not self.is_emptied and not self.moves.surplus

    @property
    def _heartbeat_s(self) -> float:
        return self._settings.replace_after_s / _HEARTBEATS

    async def _read(self) -> None:
        stored = await self._engine.read_roster()
        self.roster = {name: msgspec.json.decode(entry, type=RosterEntry) for name, entry in stored.items()}
        await self._balancer.homes.refresh()

    async def _register(self) -> None:
        """Write this node's roster entry if it is missing, has changed, or needs a new heartbeat."""
        self._note_splits()
        settings, stored = self._settings, self.roster.get(self._rpc.node_name)
        entry = RosterEntry(
            dict(self.services),
            self._membership.describe().region,
            settings.machine or socket.gethostname(),
            self._copies,
            self.is_emptied,
            0 if stored is None else stored.heartbeat,
        )
        if self._rpc.name != self._rpc.node_name:
            # Only a node's first worker writes its entry, so that two that disagree don't overwrite each other.
            self.roster = {**self.roster, self._rpc.node_name: replace(stored or entry, services=entry.services)}
            return
        is_beat_due = not self._is_small and self._now_s() - self._written_s >= self._heartbeat_s
        if entry == stored and not is_beat_due:
            return
        written = replace(entry, heartbeat=entry.heartbeat + 1)
        await self._engine.write_roster_entry(msgspec.json.encode(written))
        self.roster, self._written_s = {**self.roster, self._rpc.node_name: written}, self._now_s()
        if entry != stored and len(self.roster) > 1:
            await self._announce()

    def _note_splits(self) -> None:
        """Learn of new logs from the roster, and put the known ones into this node's next entry."""
        for name, size in self.services.items():
            if (view := self._replicas.views[name]).can_grow:
                view.learn(logs_of(self.roster, name, size.partitions))
                self.services[name] = replace(size, logs=view.logs)

    async def _announce(self) -> None:
        """Have the other nodes plan again now."""
        with suppress(RopewalkError):
            await self._rpc.notes(_ROSTER_CHANGED, self._rpc.name.encode())

    def _wake(self, sender: bytes) -> bytes:
        if sender != self._rpc.name.encode():
            self._woken.set()
        return b""

    async def _add(self, log: str) -> bool:
        await self._wait_for_turn(cast(PlacedPartition, self._replicas.handles[log]))
        if (why := await self._replicas.try_add(log)) is not None:
            if self.failures.get(log) != why:
                LOG.warning("Can't add a replica of %s: %s", log, why)
            self.failures[log] = why
            return False
        self.failures.pop(log, None)
        LOG.info("Added a replica of %s.", log)
        return True

    async def _wait_for_turn(self, partition: PlacedPartition) -> None:
        """Give the nodes before this one time to lead a split's new partition. So they share the new ones evenly."""
        identity, nodes = partition.identity, self.placement[partition.log_name]
        partitioning = self._replicas.views[identity.service].partitioning
        is_old = identity.partition < identity.partitions or has_received_keys(identity.partition, partitioning)
        if is_old or self._rpc.node_name not in nodes:
            return
        turn = (nodes.index(self._rpc.node_name) - identity.partition) % len(nodes)
        ends_s = self._now_s() + turn * _FIRST_LEADER_S
        while self._now_s() < ends_s:
            with suppress(RopewalkError):
                await partition.remote.ping()
                return
            await asyncio.sleep(_PING_S)

    async def _drop_all(self, logs: Sequence[str], members: Sequence[Member]) -> bool:
        """Hand over the leadership of replicas, evenly, and drop them. Return True if any was dropped."""
        led = [log for log in logs if self._replicas.local[log].leads]
        await self._balancer.give(led, self._membership.candidates(members))
        return any(await asyncio.gather(*map(self._drop, logs)))

    async def _drop(self, log: str) -> bool:
        partition = self._replicas.local[log]
        # A backup or a comparison may be reading its files.
        if partition.leads or partition.replica.checkpoints.is_read:
            return False
        try:
            await self._replicas.drop(log)
        except RopewalkError as error:
            self._undeleted.add(log)
            LOG.warning("The files of %s stay until this node's next start: %s", log, error)
        else:
            LOG.info("Dropped the replica of %s.", log)
        return True


def _reports(members: Sequence[Member]) -> dict[str, dict[str, ReplicaReport]]:
    return {
        member.name: {
            each.log: ReplicaReport(each.position, each.is_surplus)
            for each in member.partitions
            if not each.has_ended and not each.only_shows
        }
        for member in members
    }
