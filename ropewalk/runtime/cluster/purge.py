"""A purge: removes deleted data from the files of every replica, as `ropewalk purge` does it.

The node that is asked leads these steps, and each ends on all nodes before the next begins:

    prepare    hooks run, and all readers receive the events that are about to go
               ── a `Purge` record in each log forgets events, replies and tombstones from before a time ──
    rewrite    hooks run; each replica lists the finished work that it keeps, and rewrites its ordered stores
               ── a barrier record: every snapshot from here on is clean, whichever node writes it ──
    replace    each replica writes snapshots, deletes older files, and trims the log; hooks run

No replica is added or dropped meanwhile: a new one could copy a snapshot that is not clean, and miss its rewrite.
Each step fails during a split, whose copied and hidden rows no rewrite removes.

Promise:    a purge succeeds only if every known node has finished every step. Repeating it is harmless.
Not given:  anything about a node that was replaced, or away for more than a day; the engine's servers' own files.
Checked by: tests/access/test_purge.py
"""

import asyncio
import logging
import os
import shlex
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, nullcontext
from typing import Final, Literal, cast

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.partitioning import log_name
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError, described, sentence
from ropewalk.host.tasks import open_tasks
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.net.rpc import Blocked
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.cluster.membership import BUSY_S, Membership
from ropewalk.runtime.cluster.pins import Pins, RemotePin
from ropewalk.runtime.cluster.replica_calls import ReplicaCalls
from ropewalk.runtime.cluster.replica_requests import FixPurgeTime
from ropewalk.runtime.cluster.rpc import MOVE_S, ClusterRpc
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.purge import POLL_S, list_retained, replace_files, rewrite_stores
from ropewalk.runtime.service.handles import EventReader, PartitionHandle
from ropewalk.runtime.service.retained_data import Inventory, RetainedData

LOG = logging.getLogger("ropewalk")

PATIENCE_S: Final = 60.0
"""How long a purge waits for a subscriber, a backup or another node. Its own work may take longer."""

_ANSWER_S: Final = 2.0
"""How long a node works on a step before it tells the leading node to ask again."""

_NO_MOVES: Final = "no moves"

_StepName = Literal["prepare", "rewrite", "replace"]


class PurgedLog(msgspec.Struct, frozen=True):
    """A purged partition. No file of its `nodes` has a record up to the position `trimmed`.

    `blobs_kept` counts the files in the service's own format, such as a ledger's, which a purge doesn't rewrite.
    `kept` lists the finished work and dead letters that stay.
    """

    partition: str
    trimmed: int
    nodes: Sequence[str]
    blobs_kept: int = 0
    kept: Sequence[RetainedData] | None = None


class _Step(msgspec.Struct, frozen=True):
    """A request to do a step. `numbers` has an event number (prepare) or a position for each log."""

    id: bytes
    name: _StepName
    numbers: Mapping[str, int]
    within_s: float


class _Done(msgspec.Struct, frozen=True):
    """The state of a step on one node. If it is done, `logs` has each log that the node has, with its kept blobs."""

    is_pending: bool = False
    failure: str = ""
    logs: Mapping[str, int] = {}
    retained: Mapping[str, Sequence[RetainedData]] = {}


class Purger:
    """One node's part in purges. `start` runs a coroutine for as long as the node is in its cluster."""

    def __init__(
        self,
        partitions: Callable[[], Mapping[str, LocalPartition]],
        handles: Callable[[], Mapping[str, PartitionHandle]],
        membership: Membership,
        rpc: ClusterRpc,
        calls: ReplicaCalls,
        pins: Pins,
        start: Callable[[Coroutine[object, object, object]], None],
    ) -> None:
        self._partitions, self._membership, self._rpc, self._start = partitions, membership, rpc, start
        self._handles, self._calls, self._pins = handles, calls, pins
        self.pausing_moves: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
        pins.kinds[_NO_MOVES] = lambda _: self.pausing_moves()
        self.hooks_before: list[Callable[[], Awaitable[None]]] = []
        self.hooks_during: list[Callable[[], Awaitable[None]]] = []
        self.hooks_after: list[Callable[[], Awaitable[None]]] = []
        self.inventories: dict[str, Inventory | None] = {}
        self.event_readers: list[EventReader] = []
        self._running: dict[bytes, asyncio.Future[_Done]] = {}
        self._purging, self._rewriting = asyncio.Lock(), asyncio.Lock()

    async def purge(self, *, before_ns: int | None, within_s: float = PATIENCE_S) -> list[PurgedLog]:
        """Purge all partitions, on every node that has them.

        Raises NotAccepted if nothing was forgotten yet, and OutcomeUnknown if the purge is unfinished.
        """
        async with self._purging, AsyncExitStack() as stack:
            partitions = {log: cast(PlacedPartition, each) for log, each in sorted(self._handles().items())}
            try:
                names = await self._names()
                pins = await self._pause_moves(stack, names, within_s)
                times, events = {}, {}
                for log in partitions:
                    # Fixed now, so that no event is forgotten that subscribers have had no time to receive.
                    _, (times[log], events[log]) = await self._calls.ask_any(
                        log, FixPurgeTime(before_ns), tuple[int, int]
                    )
                await self._on_all(names, "prepare", events, within_s)
            except RopewalkError as error:
                raise NotAccepted(f"Nothing was purged. {sentence(error)}") from error
            try:
                positions = {log: await each.forget_before(times[log]) for log, each in partitions.items()}
                rewritten = await self._on_all(names, "rewrite", positions, within_s)
                barriers = {log: await each.forget_before(0) for log, each in partitions.items()}
                done = await self._on_all(names, "replace", barriers, within_s)
                for pin in pins:
                    await pin.renew()
                if moved := [name for name in names if done[name].logs.keys() != rewritten[name].logs.keys()]:
                    raise NotAccepted(f"The replicas of {', '.join(moved)} have changed meanwhile.")
                if joined := sorted({*await self._names()} - {*names}):
                    raise NotAccepted(f"{', '.join(joined)} has joined meanwhile.")
            except RopewalkError as error:
                raise OutcomeUnknown(f"The purge is unfinished. {sentence(error)} Then purge again.") from error
        LOG.warning("An operator has purged %d partitions on %s.", len(partitions), ", ".join(names))
        return [
            PurgedLog(
                log,
                barrier,
                [name for name in names if log in done[name].logs],
                max(each.logs.get(log, 0) for each in done.values()),
                _merged([each.retained[log] for each in rewritten.values() if log in each.retained]),
            )
            for log, barrier in barriers.items()
        ]

    async def _names(self) -> list[str]:
        """Return the names of all nodes. Raises NotAccepted if a known one doesn't answer."""
        members = await self._membership.members(wait_s=BUSY_S)
        if silent := ", ".join(sorted(self._membership.unresponsive)):
            raise NotAccepted(f"{silent} does not answer, and has files too. Start it.")
        return [member.name for member in members]

    async def _pause_moves(self, stack: AsyncExitStack, names: Sequence[str], within_s: float) -> list[RemotePin]:
        """Keep all nodes from adding and dropping replicas until `stack` is closed."""
        pins = []
        for name in names if self._rpc.transport is not None else ():
            try:
                pins.append(await stack.enter_async_context(self._pins.pinning(name, _NO_MOVES, within_s=within_s)))
            except TimeoutError:
                raise NotAccepted(f"{name} is still adding a replica. Purge when it has finished.") from None
            except Unreachable as error:
                # A node that has ended fails the first step.
                if isinstance(error, Blocked):
                    raise
        return pins

    async def _on_all(
        self,
        names: Sequence[str],
        name: _StepName,
        numbers: Mapping[str, int],
        within_s: float,
    ) -> dict[str, _Done]:
        step = _Step(os.urandom(16), name, numbers, within_s)
        async with open_tasks() as tasks:
            running = {node: tasks.create_task(self._on(node, step)) for node in names}
            done = {node: await task for node, task in running.items()}
        if failures := [f"On {node}: {sentence(each.failure)}" for node, each in done.items() if each.failure]:
            raise NotAccepted(" ".join(failures))
        if unreached := ", ".join(log for log in numbers if not any(log in each.logs for each in done.values())):
            raise NotAccepted(f"No node has a replica of {unreached} now.")
        return done

    async def _on(self, node: str, step: _Step) -> _Done:
        if self._rpc.transport is None or node == self._rpc.name:
            return await self._do(step)
        done = _Done(is_pending=True)
        while done.is_pending:
            try:
                reply = await self._rpc.transport.ask(
                    purges_at(node), msgspec.msgpack.encode(step), deadline_s=MOVE_S
                )
            except RopewalkError as error:
                return _Done(failure=sentence(error))
            done = msgspec.msgpack.decode(reply, type=_Done)
        return done

    async def answer(self, encoded: bytes) -> bytes:
        """Begin or go on with another node's step, and return its encoded state after a short while."""
        step = msgspec.msgpack.decode(encoded, type=_Step)
        if (result := self._running.get(step.id)) is None:
            result = self._running[step.id] = asyncio.get_running_loop().create_future()
            self._start(self._do_for_another(step, result))
        await asyncio.wait([result], timeout=_ANSWER_S)
        return msgspec.msgpack.encode(result.result() if result.done() else _Done(is_pending=True))

    async def _do_for_another(self, step: _Step, result: asyncio.Future[_Done]) -> None:
        result.set_result(await self._do(step))
        asyncio.get_running_loop().call_later(PATIENCE_S, self._running.pop, step.id)

    async def _do(self, step: _Step) -> _Done:
        partitions = {log: local for log, local in self._partitions().items() if log in step.numbers}
        kept, retained = dict.fromkeys(partitions, 0), {}
        log = ""
        try:
            _check_no_split(partitions.values(), step)
            for hook in {"prepare": self.hooks_before, "rewrite": self.hooks_during}.get(step.name, ()):
                await hook()
            # All nodes take the logs in one order: a log is trimmed only when each of them has got to it.
            for log, local in sorted(partitions.items()):
                number = step.numbers[log]
                if local.has_ended or local.only_shows:
                    raise NotAccepted(f"It doesn't run there. {local.stopped_because}")
                if step.name == "rewrite":
                    # This comes first: what is deleted during the rewrite may stay in its files.
                    inventory = self.inventories.get(local.identity.service)
                    retained[log] = await list_retained(local, inventory, after=Position(number))
                    async with self._rewriting:
                        await rewrite_stores(local, after=Position(number))
                elif step.name == "replace":
                    kept[log] = await replace_files(local, barrier=Position(number), within_s=step.within_s)
            # A subscriber may run on a node that has no replica of the log that it reads.
            for log, number in step.numbers.items() if step.name == "prepare" else ():
                await self._wait_for_readers(log, number, partitions.get(log), step.within_s)
            log = ""
            _check_no_split(partitions.values(), step)
            for hook in self.hooks_after if step.name == "replace" else ():
                await hook()
        except RopewalkError as error:
            return _Done(failure=f"{log}: {error}" if log else str(error))
        except Exception as error:
            # The supervisor: a service's hook may raise anything, and the purge must report it.
            LOG.exception("A purge failed.")
            return _Done(failure=described(error))
        return _Done(logs=kept, retained=retained)

    async def _wait_for_readers(self, log: str, number: int, local: LocalPartition | None, within_s: float) -> None:
        """Wait for this node's subscribers, and for the readers that its replica knows, wherever those run."""
        now_s = asyncio.get_running_loop().time
        ends_s = now_s() + within_s
        for reader in list(self.event_readers):
            while not await reader.has_received(log, number):
                if now_s() > ends_s:
                    raise NotAccepted(
                        f"{reader.subscriber} has not received the events up to {number}, and would miss them. Let "
                        "it catch up, or use an earlier time."
                    )
                await asyncio.sleep(POLL_S)
        while local is not None and (behind := _readers_before(number, local)):
            if now_s() > ends_s:
                forget = f"ropewalk readers forget {shlex.quote(behind[0])} --service {local.identity.service}"
                raise NotAccepted(
                    f"The events up to {number} have not been read by {', '.join(behind)}. Let each catch up, or use "
                    f"an earlier time. If a reader may miss them, run `{forget}`."
                )
            await asyncio.sleep(POLL_S)


def _readers_before(number: int, replica: LocalPartition) -> list[str]:
    """Return the readers that still need a retained event up to a number."""
    feed = replica.partition.feed
    if number < feed.oldest:
        return []
    return sorted(name for name, each in feed.readers.known.items() if each.cursor.through < number)


def _check_no_split(replicas: Iterable[LocalPartition], step: _Step) -> None:
    """Raise NotAccepted if a split is running, or has added logs that the purge leaves out."""
    for replica in replicas:
        service, topology = replica.identity.service, replica.partition.topology
        if topology is not None and topology.is_splitting:
            raise NotAccepted(f"{service} is being split, which copies its rows. Wait until the split has ended.")
        if topology is not None and log_name(service, topology.logs - 1) not in step.numbers:
            raise NotAccepted(f"{service} has just been split into {topology.logs} partitions.")


def _merged(reports: Sequence[Sequence[RetainedData]]) -> list[RetainedData] | None:
    """Return each kind as the replica that keeps it longest reports it, or None without a report."""
    ordered = sorted((each for report in reports for each in report), key=lambda each: (each.until or "", each.count))
    return [*{each.kind: each for each in ordered}.values()] if reports else None


def purges_at(member: str) -> str:
    """Return the RPC address at which a member does the steps of a purge."""
    return f"member/{member}/purges"
