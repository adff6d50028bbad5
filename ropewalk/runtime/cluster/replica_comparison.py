"""Comparison of a partition's replicas while they keep running, as `ropewalk verify` does it.

The asking node picks a position a little ahead. Each node replies with a digest of its state at that position, and
then reads its log, and the checkpoints that the engine holds, for damage.

Checked by: tests/runtime/cluster/test_cluster.py, tests/runtime/replicas/test_replicas.py
"""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

import msgspec

from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.cluster.membership import BUSY_S, Membership
from ropewalk.runtime.cluster.rpc import ClusterRpc, NodeReply, NodeRequest
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.log_scrubber import LogScrubber
from ropewalk.runtime.partition.replica import Replica
from ropewalk.runtime.service.handles import PartitionHandle

_READ_S: Final = 5.0
"""How long to wait for a log check before telling the caller to retry. Less than its deadline."""

_DIGEST_S: Final = 2.0
"""How long a node computes a digest before it tells the caller to ask again."""

_ABANDONED_S: Final = 60.0
"""How long a partly computed digest waits for its caller's next request."""

_AHEAD: Final = (5, 50, 500, 5_000)
"""How many records ahead to compare replicas, in successive attempts.

No replica may be past that record when it is asked, so a busier partition needs a larger distance.
"""


class Verified(msgspec.Struct, frozen=True):
    """A comparison of a partition's replicas: a digest of each node's state after the same record.

    `missing` names the nodes that gave no digest, and says why. `damaged` names those that found a wrong or missing
    record in a copy of the log, or a damaged checkpoint in the engine, and says which. `unread` names those that have
    not read all of these, and says why.
    """

    log: str
    position: int
    digests: Mapping[str, str]
    missing: Mapping[str, str] = {}
    damaged: Mapping[str, str] = {}
    unread: Mapping[str, str] = {}

    @property
    def is_equal(self) -> bool:
        """True if all responding nodes have the same state, and found no damage in the whole log."""
        return len({*self.digests.values()}) <= 1 and not self.damaged and not self.unread


class _Digesting(NamedTuple):
    """A state digest in progress. Its files stay pinned until the caller polls again or it expires."""

    reached: Position
    steps: Iterator[bytes]
    unpin: Callable[[], None]
    expiry: asyncio.TimerHandle


class ReplicaComparer:
    """Compares replicas: `verify` queries the nodes, which respond with `digest_at` and `check_log`."""

    def __init__(
        self,
        partitions: Callable[[], Mapping[str, LocalPartition]],
        membership: Membership,
        rpc: ClusterRpc,
        handles: Callable[[], Mapping[str, PartitionHandle]] | None = None,
    ) -> None:
        self._handles = handles or partitions
        self._partitions = partitions
        self._membership = membership
        self._rpc = rpc
        self._digesting: dict[tuple[str, int], _Digesting] = {}
        self.scrubber = LogScrubber(self._replica)

    async def verify(self) -> list[Verified]:
        """Compare the replicas of each partition at the same record, and have the nodes check their logs."""
        found = []
        members = await self._membership.members()
        if len(members) < len(self._membership.known):
            # One that only is busy is compared too.
            members = await self._membership.members(wait_s=BUSY_S)
        silent = {*self._membership.unresponsive}
        settled = {(log, member.name) for member in members for log in member.only_showing}
        settled |= {(log, name) for log in self._handles() for name in silent}
        for log in sorted(self._handles()):
            attempts: list[Verified] = []
            for ahead in _AHEAD:
                attempts.insert(0, await self._verify(log, ahead, silent))
                if attempts[0].digests and all((log, name) in settled for name in attempts[0].missing):
                    break
            # A node that never answers leads to distances that the others may not reach in time.
            found.append(max(attempts, key=lambda each: len(each.digests)))
        return list(await asyncio.gather(*map(self._with_damage, found)))

    async def _with_damage(self, verified: Verified) -> Verified:
        """Have every node that gave a digest check the log too, and add the results."""
        damaged: dict[str, str] = {}
        unread: dict[str, str] = {}

        async def ask(name: str) -> None:
            try:
                reply = await self._rpc.request(name, NodeRequest(read=verified.log))
            except RopewalkError as error:
                unread[name] = str(error)
            else:
                damaged.update({name: reply.damaged} if reply.damaged else {})

        async with asyncio.TaskGroup() as tasks:
            for name in verified.digests:
                tasks.create_task(ask(name))
        unread = await self._without_dropped(verified.log, unread)
        if not verified.digests and verified.log not in self._partitions():
            unread[self._rpc.name] = f"No replica of {verified.log} answers."
        return msgspec.structs.replace(verified, damaged=damaged, unread=unread)

    async def _without_dropped(self, log: str, failures: Mapping[str, str]) -> dict[str, str]:
        """Return the failures by node, except those of nodes that have dropped their replica since."""
        members = await self._membership.members() if failures else ()
        dropped = {member.name for member in members if all(each.log != log for each in member.partitions)}
        return {name: reason for name, reason in failures.items() if name not in dropped}

    def _replica(self, log: str) -> Replica:
        if (local := self._partitions().get(log)) is None:
            raise NotAccepted(f"It has no replica of {log} now.")
        return local.replica

    async def _verify(self, log: str, ahead: int, silent: Collection[str]) -> Verified:
        """Compare a partition's replicas at the position `ahead` records from now, skipping `silent` nodes."""
        members = {member.name: member for member in await self._membership.members()}
        having = {
            member.name: each
            for member in (self._membership.unresponsive | self._membership.known | members).values()
            for each in member.partitions
            if each.log == log
        }
        there = {name: each for name, each in having.items() if name not in silent}
        position = max([each.position for each in there.values()], default=0) + ahead
        digests: dict[str, str] = {}
        missing = {name: f"{name} does not answer." for name in having if name in silent}
        reached: dict[str, int] = {}
        arrived: set[str] = set()

        async def ask(name: str) -> None:
            try:
                request = NodeRequest(digest=(log, position), polls=True)
                while (reply := await self._rpc.request(name, request)).is_pending:
                    arrived.add(name)
            except RopewalkError as error:
                missing[name] = str(error)
            else:
                digests[name], reached[name] = reply.digest, reply.position

        async def write() -> None:
            # A partition that nobody writes to doesn't get there by itself.
            while not {*arrived, *digests, *missing}.issuperset(there):
                with suppress(RopewalkError):
                    await self._handles()[log].position()
                await asyncio.sleep(0)

        async with background_tasks(write()), asyncio.TaskGroup() as tasks:
            for name in there:
                tasks.create_task(ask(name))
        # One that opened its term with the record that was meant gives the state after the next one.
        last = max(reached.values(), default=0)
        early = {name: f"it was at position {each}" for name, each in reached.items() if each != last}
        missing = await self._without_dropped(log, missing)
        return Verified(log, last, {k: v for k, v in digests.items() if k not in early}, missing | early)

    async def digest_at(self, log: str, position: int) -> NodeReply:
        """Wait until this node's replica reaches a position, and return the digest of its state there.

        A large state takes minutes to read. So each request reads a part, and the caller repeats it.
        """
        loop = asyncio.get_running_loop()
        ends_s = loop.time() + _DIGEST_S
        digesting = self._digesting.pop((log, position), None)
        if digesting is None:
            replica = self._replica(log)
            await replica.checkpoints.pin()
            unpin = replica.checkpoints.unpin
        else:
            digesting.expiry.cancel()
            unpin = digesting.unpin
        with ExitStack() as pinned:
            pinned.callback(unpin)
            reached, steps = digesting[:2] if digesting else await replica.begin_digest(Position(position))
            while not (digest := next(steps)):
                if loop.time() >= ends_s:
                    if (other := self._digesting.get((log, position))) is not None:
                        # Two callers ask for the same digest, and only one can be continued.
                        other.expiry.cancel()
                        other.unpin()
                    expiry = loop.call_later(_ABANDONED_S, lambda: self._digesting.pop((log, position)).unpin())
                    self._digesting[log, position] = _Digesting(reached, steps, unpin, expiry)
                    pinned.pop_all()
                    return NodeReply(is_pending=True)
                await asyncio.sleep(0)
        return NodeReply(position=reached, digest=digest.hex())

    async def check_log(self, log: str) -> NodeReply:
        """Return the damage that this node finds in a log. Raises NotAccepted while it is still reading."""
        damaged = await self.scrubber.result_of(log, within_s=_READ_S)
        if damaged is None:
            raise NotAccepted(f"It is still reading the log or checkpoints of {log}. Ask again later.")
        return NodeReply(damaged=damaged)
