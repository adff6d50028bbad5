"""Leadership balancing: a node hands partitions over if it leads too many, or is drained.

Only a partition's leader starts a handover, by requesting that another node take over.

Checked by: tests/runtime/test_cluster.py
"""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from typing import Final

from ropewalk.errors import RopewalkError
from ropewalk.runtime.cluster.membership import BUSY_S, Member, Membership
from ropewalk.runtime.cluster.rpc import MOVE_S, ClusterRpc, NodeRequest
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.storage.log import PlacedLog

LOG = logging.getLogger("ropewalk")

BALANCE_S: Final = 5.0
"""How often a node checks whether it leads more than its share, and hands the excess over."""

_MOVE_EACH_S: Final = 0.1
"""Extra shutdown time allowed for each partition that the node leads."""
MOVED_AT_ONCE: Final = 16
"""How many partitions or logs are moved concurrently."""
_HAND_OVERS_MAX: Final = 3
"""Maximum number of handover rounds.

Other nodes may be busy, or hand this node a partition before they learn that it is drained.
"""


class Balancer:
    """Hands a node's partitions over to other nodes. While `is_drained`, it takes no leadership."""

    def __init__(
        self, partitions: Callable[[], Mapping[str, LocalPartition]], membership: Membership, rpc: ClusterRpc
    ) -> None:
        self._partitions = partitions
        self._membership = membership
        self._rpc = rpc
        self.is_drained = False

    async def balance(self) -> None:
        """Hand partitions to nodes that have their replicas, and lead at least two fewer than this one.

        Other nodes may choose the same ones now. So it hands over only what it leads above the average, or else one.
        """
        others = await self._others()
        own = self._membership.describe().leading
        leads = {member.name: len(member.leading) for member in others}
        average = math.ceil((len(own) + sum(leads.values())) / (1 + len(others)))
        able = {each.name: [log for log in own if self._can_give(log, each, to_newer=False)] for each in others}
        given: list[str] = []
        for _ in range(max(1, len(own) - average)):
            fewest, to = min([(leads[name], name) for name in able if able[name]], default=(len(own), ""))
            if fewest > len(own) - len(given) - 2:
                break
            given.append(able[to][-1])
            leads[to] += 1
            able = {name: [log for log in logs if log != given[-1]] for name, logs in able.items()}
        await self.give(given, others)

    def set_drained(self, drained: bool) -> None:
        """Forbid or allow this node to take leadership. It keeps its partitions until `hand_over`."""
        self.is_drained = drained
        for partition in self._partitions().values():
            partition.may_lead = not drained

    async def hand_over(self) -> None:
        """Hand each locally led partition to the node that leads the fewest, if there is another node."""
        for _ in range(_HAND_OVERS_MAX):
            leading = self._membership.describe().leading
            if not leading:
                return
            others = await self._others()
            if not others and self._membership.candidates(self._membership.known.values()):
                others = await self._others(wait_s=BUSY_S)
            await self.give(leading, others)

    async def leave(self) -> None:
        """Drain this node before it stops, and hand its partitions over within a timeout."""
        self.set_drained(True)
        # An error that ends this process is more important than who leads next.
        with suppress(RopewalkError, TimeoutError):
            async with asyncio.timeout(MOVE_S + _MOVE_EACH_S * len(self._membership.describe().leading)):
                await self.hand_over()

    async def _others(self, *, wait_s: float | None = None) -> list[Member]:
        """Return the other nodes that respond and are not drained."""
        return self._membership.candidates(await self._membership.members(wait_s=wait_s))

    async def give(self, logs: Sequence[str], others: Sequence[Member]) -> None:
        """Hand each partition to the node that leads the fewest, among those that can lead it."""
        leads = {member.name: len(member.leading) for member in others}
        room = asyncio.Semaphore(MOVED_AT_ONCE)

        async def give(log: str, able: Sequence[str]) -> None:
            async with room:
                # The first may refuse it for a reason of its own.
                for to in able:
                    try:
                        await self._rpc.request(to, NodeRequest(lead=[log]))
                        if (partition := self._partitions().get(log)) is not None:
                            await partition.wait_deposed()
                    except RopewalkError as error:
                        LOG.warning("Can't hand %s over to %s: %s", log, to, error)
                    else:
                        break

        async with asyncio.TaskGroup() as tasks:
            for log in logs:
                able = [member.name for member in others if self._can_give(log, member, to_newer=False)]
                able = able or [member.name for member in others if self._can_give(log, member, to_newer=True)]
                able.sort(key=lambda name: (leads[name], name))
                if able:
                    leads[able[0]] += 1
                    tasks.create_task(give(log, able))

    def _can_give(self, log: str, member: Member, *, to_newer: bool) -> bool:
        """Return True if `member` can lead a partition.

        One that runs newer code, or means to drop the partition, qualifies only with `to_newer`.
        """
        own = self._partitions().get(log)
        there = [each for each in member.partitions if each.log == log and not each.only_shows and not each.has_ended]
        return own is not None and any(
            to_newer or not (each.program.is_newer_than(own.program) or each.is_surplus) for each in there
        )


# Log placement, which keeps a log's leading server and its partition's leader on separate machines.

_PLACE_S: Final = 0.5
"""How soon a log's leader is moved to another machine after this node takes over its partition.

Until then, losing this machine may cost seconds.
"""


class LogPlacer:
    """Moves the engine's log leaders off this node's machine. It is idle while the node is drained."""

    def __init__(
        self, partitions: Callable[[], Mapping[str, LocalPartition]], is_drained: Callable[[], bool]
    ) -> None:
        self._partitions = partitions
        self._is_drained = is_drained

    async def run(self) -> None:
        """Call `place_logs` soon after gaining leadership, and periodically, since servers fail and return."""
        placed: set[tuple[str, int]] = set()
        for looks in count(1):
            await asyncio.sleep(_PLACE_S)
            terms = {(log, each.partition.term) for log, each in self._partitions().items() if each.leads}
            if not self._is_drained() and (terms - placed or looks % round(BALANCE_S / _PLACE_S) == 0):
                placed = terms
                await self.place_logs()

    async def place_logs(self) -> None:
        """Move the engine's log leaders off this machine for the partitions that this node leads.

        One machine failure then can't take down both leaders.
        """
        room = asyncio.Semaphore(MOVED_AT_ONCE)

        async def place(log: PlacedLog) -> None:
            async with room:
                # One whose servers have no leader now has its turn next time.
                with suppress(RopewalkError):
                    await log.place_apart()

        async with asyncio.TaskGroup() as tasks:
            for partition in self._partitions().values():
                log = partition.replica.storage.log
                if partition.leads and isinstance(log, PlacedLog):
                    tasks.create_task(place(log))
