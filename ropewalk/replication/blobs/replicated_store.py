"""A blob store replicated across nodes: a node fetches what it lacks from the others.

    async with open_copies(FileBlobs(folder), peers, named) as blobs:
        ref = await blobs.put(stream)        durable here, and on two other nodes
        with await blobs.open(ref) as …      from this node's disk, or while it is fetched

`named` returns the blobs that the service's logs reference. All nodes follow the logs, and learn by gossip which
nodes are alive and which have all their blobs. So each computes by itself where a blob is and should be:

    belongs here?        is here?
    yes                  no             fetch it: a repair
    no                   yes            cache it for viewers, while there is room
    no log names it      yes            remove it after an hour

Promise:    `put` returns when enough copies are durable. When nodes are lost, the others restore the copies, even
            without the publisher. A damaged copy is replaced from an intact one.
Not given:  a copy on an unreachable node. With fewer other nodes than copies, each gets one. A node with a full disk
            does not count.
Checked by: tests/replication/blobs/test_replicated_store.py, ropewalk.testing.simulation.blobs
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager
from inspect import iscoroutinefunction
from typing import NamedTuple

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.errors import Damaged, NotAccepted, Rejected, RopewalkError, sentence
from ropewalk.host.tasks import Tasks, background_tasks, open_tasks
from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs import limits
from ropewalk.replication.blobs.fetcher import Fetcher, Outside, Peers
from ropewalk.runtime.partition.blob_scrubber import check_slowly
from ropewalk.storage.blobs.port import (
    BLOB_BYTES_MAX,
    PIECE_BYTES,
    BlobReader,
    BlobRef,
    BlobStore,
    BlobWriter,
    DiskFull,
    LocalBlob,
)

LOG = logging.getLogger("ropewalk")

ReferencedBlobs = Callable[[], Mapping[str, BlobRef] | Awaitable[Mapping[str, BlobRef]] | None]
"""A function that returns the blobs that the logs reference, by address, or None while they are being read.

On a publisher it may be async, to read them from disk.
"""


class CheckedBlobs(NamedTuple):
    """The result of checking a page of blobs. More follow after the address `next`, unless it is None."""

    files: int
    bytes: int
    damaged: Sequence[str]
    bytes_left: int
    next: str | None


class StoredBlob(NamedTuple):
    """A durable blob. If it has too few copies, `full` lists the nodes whose full disks caused that."""

    ref: BlobRef
    full: Sequence[str] = ()


class ReplicatedBlobStore(BlobStore):
    """A replicated blob store, from `open_copies`.

    Blobs written with `begin` stay local until a log names them.
    """

    def __init__(
        self,
        local: BlobStore,
        peers: Peers,
        named: ReferencedBlobs,
        tasks: Tasks,
        *,
        copies: int,
        disk_bytes_max: int | None,
    ) -> None:
        self._local = local
        self._peers = peers
        self._named = named
        self._copies = copies
        self._disk_bytes_max = disk_bytes_max
        self._fetches = Fetcher(local, peers, tasks)
        self._now_s = asyncio.get_running_loop().time
        self._used_s: dict[str, float] = {}
        self._unnamed_since_s: dict[str, float] = {}
        self._repair_at_s = 0.0
        self._lacks_room = False
        self._missing = 0
        self._has_been_complete = False
        self._lacked_at_start = 0
        self._pins = 0

    def findings(self) -> Iterator[Finding]:
        """Yield findings while this node can't restore its copies, or new blobs get too few."""
        name = self._peers.own.name
        if self._missing:
            problem = f"Files that {name} lacks and can't copy: {self._missing:,}."
            reason = "No node that answers has them intact, or the disk is full."
            action = "See the node's log. Start the other nodes, or upload the files again."
            yield Finding("blobs", name, problem, reason, action, patience_s=STALLED_S)
        if self._lacked_at_start:
            problem = f"{name} has started without some of its files, and is copying them."
            reason = f"Files that had a copy too few when this pass began: {self._lacked_at_start:,}."
            yield Finding("blobs", name, problem, reason, "Replace no other machine until this entry is gone.")
        if self._lacks_room:
            problem, reason = f"The last file that {name} stored has too few copies.", "Other nodes' disks are full."
            yield Finding("blobs", name, problem, reason, "The node's log names them. Free space, or add a node.")

    # The store.

    async def put(self, stream: AsyncIterable[bytes], *, bytes_max: int = BLOB_BYTES_MAX) -> BlobRef:
        return (await self.put_copies(stream, bytes_max=bytes_max)).ref

    async def put_copies(self, stream: AsyncIterable[bytes], *, bytes_max: int = BLOB_BYTES_MAX) -> StoredBlob:
        """Store content as `put` does, and also report the full nodes if there are too few copies."""
        ref = await self._local.put(stream, bytes_max=bytes_max)
        self._unnamed_since_s.pop(ref.address, None)
        return StoredBlob(ref, await self._copy(ref))

    def begin(self, expected: BlobRef | None = None) -> BlobWriter:
        return self._local.begin(expected)

    async def open(self, ref: BlobRef) -> BlobReader:
        self._used_s[ref.address] = self._now_s()
        try:
            if ref.address not in self._fetches.running:
                return await self._local.open(ref)
        except Damaged as error:
            LOG.warning("%s Another copy is fetched", sentence(error))
        except NotAccepted as error:
            LOG.debug("%s Another copy is fetched", sentence(error))
        return self._fetches.follow(ref)

    def at_hand(self, ref: BlobRef) -> LocalBlob | None:
        found = None if ref.address in self._fetches.running else self._local.at_hand(ref)
        if found is not None:
            self._used_s[ref.address] = self._now_s()
        return found

    async def open_outside(self, key: str, *sources: Outside, size: int | None = None) -> BlobReader:
        """Return a reader of external content that no log references, for example from another web server.

        The same `key` gives the same content. It is fetched from the first of the `sources` that has it, once for all
        concurrent callers, and cached while there is room, for at most an hour. If the sources can start at any
        offset, pass `size`: slow fetches then take turns with others.
        """
        ref = self._fetches.outside.get(key)
        if ref is not None:
            self._used_s[ref.address] = self._now_s()
            try:
                return await self._local.open(ref)
            except Damaged, NotAccepted:
                del self._fetches.outside[key]
        return self._fetches.follow_outside(key, sources, size=size)

    def has(self, address: str) -> bool:
        return self._local.has(address)

    async def remove(self, address: str) -> None:
        self._used_s.pop(address, None)
        self._unnamed_since_s.pop(address, None)
        await self._local.remove(address)

    async def sizes(self) -> Mapping[str, int]:
        return await self._local.sizes()

    async def ref(self, address: str) -> BlobRef:
        return await self._local.ref(address)

    async def check(self, address: str) -> int:
        try:
            return await self._local.check(address)
        except Damaged:
            self._repair_at_s = 0.0
            raise

    @contextmanager
    def pinned(self) -> Iterator[None]:
        """Remove no unreferenced blob until the block ends, for a backup."""
        self._pins += 1
        try:
            yield
        finally:
            self._pins -= 1

    # What other nodes ask for.

    async def give(self, address: str, start: int, *, may_fetch: bool = False) -> bytes:
        """Return a blob's next chunks from byte `start`, for a peer.

        With `may_fetch`, fetch it first if necessary. Raises NotAccepted if this node does not have them, and
        Rejected if `start` is not a chunk boundary.
        """
        if start < 0 or start % PIECE_BYTES:
            raise Rejected(f"Invalid start {start}. Use a multiple of {PIECE_BYTES}.")
        with await self._reader(address, start, may_fetch=may_fetch) as reader:
            end = await reader.ready(start)
            size = limits.ANSWER_BYTES if start else limits.FIRST_ANSWER_BYTES
            return await reader.read(start, min(end, start + size)) if end > start else b""

    async def _reader(self, address: str, start: int, *, may_fetch: bool) -> BlobReader:
        fetch = self._fetches.running.get(address)
        # Two nodes that fetch the same blob must not wait for each other.
        if fetch is not None and (may_fetch or fetch.writer.end > start):
            return fetch.writer.reader()
        if fetch is None:
            try:
                return await self._local.open(await self._local.ref(address))
            except KeyError:
                pass
            except Damaged:
                self._repair_at_s = 0.0
        named = self._named() if may_fetch and not iscoroutinefunction(self._named) else None
        if not isinstance(named, Mapping) or address not in named:
            raise NotAccepted(f"Blob {address} is not here.", retry_after_s=1.0)
        self._used_s[address] = self._now_s()
        return self._fetches.follow(named[address])

    async def keep(self, ref: BlobRef) -> None:
        """Fetch a blob if necessary, and wait until it is durable here.

        Raises NotAccepted if it is unavailable.
        """
        self._unnamed_since_s.pop(ref.address, None)
        await self._ensure(ref, patience_s=limits.FETCH_S)

    async def _ensure(self, ref: BlobRef, *, patience_s: float) -> None:
        if ref.address not in self._fetches.running:
            try:
                await self._local.ref(ref.address)
                return
            except KeyError, Damaged:
                pass
        await self._fetches.whole(ref, patience_s=patience_s)

    def close(self) -> None:
        """Stop accepting new fetches."""
        self._fetches.is_closed = True

    # Copies.

    async def _copy(self, ref: BlobRef) -> Sequence[str]:
        """Replicate a blob until there are enough copies, or every node with room has one.

        Returns the full nodes if there are too few copies. Raises NotAccepted if it takes too long.
        """
        having, failed, full = set[str](), set[str](), set[str]()
        why = ""
        try:
            async with asyncio.timeout(limits.PUT_S):
                while True:
                    others = [node.name for node in self._others(ref.address) if node.name not in full]
                    missing = min(self._copies, len(others)) - len(having & set(others))
                    if missing <= 0:
                        return self._lacking(full, copies=len(having))
                    asked = [name for name in others if name not in having | failed][:missing]
                    if not asked:
                        failed.clear()
                        await asyncio.sleep(limits.AGAIN_S)
                    errors = await asyncio.gather(*[self._error_of(name, ref) for name in asked])
                    for name, error in zip(asked, errors, strict=True):
                        match error:
                            case None:
                                having.add(name)
                            case DiskFull():
                                full.add(name)
                            case _:
                                failed.add(name)
                                why = f"{name}: {error}"
        except TimeoutError:
            raise NotAccepted(
                f"Only {len(having)} of {self._copies} copies of blob {ref.address} are durable ({why}). Put it in "
                "again.",
                retry_after_s=1.0,
            ) from None

    def _lacking(self, full: Collection[str], *, copies: int) -> Sequence[str]:
        """Return the nodes with full disks if a blob has too few copies, else an empty list. Warn the first time."""
        lacking = sorted(full) if copies < self._copies else []
        if lacking and not self._lacks_room:
            names = ", ".join(lacking)
            LOG.warning("New blobs have %d of %d copies: the disk is full at %s", copies, self._copies, names)
        self._lacks_room = bool(lacking)
        return lacking

    async def _error_of(self, name: str, ref: BlobRef) -> RopewalkError | None:
        """Ask another node to store a copy. Return the error, or None on success."""
        try:
            await self._peers.keep(name, ref)
        except RopewalkError as error:
            return error
        return None

    def _others(self, address: str) -> list[Node]:
        """Return the nodes to copy a blob to: edge nodes first, and if there are too few, other publishers."""
        order = [*in_order(address, self._peers.edges()), *in_order(address, self._peers.publishers())]
        return [node for node in order if node != self._peers.own]

    def _belonging(self, edges: Sequence[Node]) -> Callable[[str], bool]:
        """Return a function that tells from a blob's address whether this node must store a copy."""
        own = self._peers.own
        if own in self._peers.publishers():
            return lambda _: True
        return lambda address: own in in_order(address, edges)[: self._copies]

    # What nobody asks for.

    async def tend(self) -> None:
        """Repair missing blob copies and remove unneeded ones, until cancelled."""
        edges: Sequence[Node] | None = None
        while True:
            now_edges = sorted(self._peers.edges())
            is_due = now_edges != edges or self._now_s() >= self._repair_at_s
            named = self._named() if is_due else None
            if named is not None:
                edges = now_edges
                self._repair_at_s = self._now_s() + limits.REPAIR_EVERY_S
                try:
                    if isinstance(named, Awaitable):
                        named = await named
                    # Unless damage was found meanwhile.
                    if self._repair_at_s:
                        self._repair_at_s += max(0.0, len(named) * limits.REPAIR_PER_BLOB_S - limits.REPAIR_EVERY_S)
                    await self._restore(named, edges)
                    await self._clear(named, edges)
                except RopewalkError as error:
                    LOG.warning("Blobs can't be put in order now: %s", error)
            await asyncio.sleep(limits.LOOK_S)

    async def _restore(self, named: Mapping[str, BlobRef], edges: Sequence[Node]) -> None:
        missing, belongs = deque[BlobRef](), self._belonging(edges)
        for number, ref in enumerate(list(named.values())):
            if number % _AT_ONCE == 0:
                await asyncio.sleep(0)
            if not self._local.has(ref.address) and belongs(ref.address):
                missing.append(ref)
        count, failed = len(missing), list[str]()
        if not self._has_been_complete:
            self._lacked_at_start = count
        # A node that has just started may know its titles before it knows the other nodes.
        was_alone = {node.name for node in (*edges, *self._peers.publishers())} <= {self._peers.own.name}

        async def restore() -> None:
            while missing:
                try:
                    await self._ensure(missing.popleft(), patience_s=0.0)
                except DiskFull as error:
                    # The others would be read for nothing.
                    failed.extend([str(error)] * (1 + len(missing)))
                    missing.clear()
                except RopewalkError as error:
                    failed.append(str(error))

        async with open_tasks() as tasks:
            for _ in range(min(limits.REPAIRS_MAX, count)):
                tasks.create_task(restore())
        if count:
            LOG.info("%s: copied %d blobs that belong here", self._peers.own.name, count - len(failed))
        self._missing = len(failed)
        self._peers.say_complete(not failed)
        if failed:
            self._repair_at_s = self._now_s() + limits.REPAIR_AGAIN_S
            level = logging.INFO if was_alone else logging.WARNING
            LOG.log(level, "%s: %d blobs can't be copied now. %s", self._peers.own.name, len(failed), failed[0])
        else:
            self._has_been_complete = True
            self._lacked_at_start = 0

    async def _clear(self, named: Mapping[str, BlobRef], edges: Sequence[Node]) -> None:
        """Remove blobs that have been unreferenced for a while, and evict cached copies if over the disk limit."""
        now_s, sizes = self._now_s(), dict(await self._local.sizes())
        outside = self._fetches.forget_outside(sizes)
        for number, address in enumerate(list(sizes), 1):
            if number % _AT_ONCE == 0:
                await asyncio.sleep(0)
            if address in named:
                self._unnamed_since_s.pop(address, None)
            elif now_s - self._unnamed_since_s.setdefault(address, now_s) >= limits.GRACE_S and not self._pins:
                await self.remove(address)
                del sizes[address]
        if self._disk_bytes_max is None:
            self._used_s.clear()
            return
        self._used_s = {address: used_s for address, used_s in self._used_s.items() if address in sizes}
        over = sum(sizes.values()) - self._disk_bytes_max
        if over <= 0:
            return
        # While a new node still copies what belongs there, the copies stay where they were.
        belongs, belonged = self._belonging(edges), self._belonging(self._peers.complete())
        spare = [
            each for each in sizes if each in outside or (each in named and not belongs(each) and not belonged(each))
        ]
        for address in sorted(spare, key=lambda address: self._used_s.get(address, 0.0)):
            await self.remove(address)
            over -= sizes[address]
            if over <= 0:
                return

    async def check_some(self, after: str = "", *, bytes_max: int = limits.CHECKED_BYTES) -> CheckedBlobs:
        """Verify the next blobs after address `after`, at a throttled rate. Damaged ones are replaced."""
        left = {address: size for address, size in sorted((await self.sizes()).items()) if address > after}
        names, size = list[str](), 0
        while left and (not names or size + next(iter(left.values())) <= bytes_max):
            names.append(next(iter(left)))
            size += left.pop(names[-1])
        damaged = await check_slowly(names, self.check, log_name=self._peers.own.name)
        return CheckedBlobs(len(names), size, damaged, sum(left.values()), names[-1] if left else None)

    async def check_daily(self) -> None:
        """Verify every blob soon and once a day, until cancelled."""

        async def check(address: str) -> int:
            return max(await self.check(address), limits.CHECK_BYTES_MIN)

        await asyncio.sleep(limits.CHECK_AFTER_S)
        while True:
            try:
                await check_slowly(list(await self.sizes()), check, log_name=self._peers.own.name)
            except NotAccepted as error:
                LOG.warning("Blobs can't be checked now: %s", error)
            await asyncio.sleep(limits.CHECK_EVERY_S)


_AT_ONCE = 256
"""Blobs examined before yielding to the event loop."""


@asynccontextmanager
async def open_copies(
    local: BlobStore,
    peers: Peers,
    named: ReferencedBlobs,
    *,
    copies: int = limits.COPIES,
    disk_bytes_max: int | None = None,
) -> AsyncIterator[ReplicatedBlobStore]:
    """Run this node's part of a replicated blob store until the block ends.

    `local` stores this node's copies. Above `disk_bytes_max`, copies that are only cached for viewers are evicted.
    """
    async with open_tasks() as tasks:
        blobs = ReplicatedBlobStore(local, peers, named, tasks, copies=copies, disk_bytes_max=disk_bytes_max)
        try:
            async with background_tasks(blobs.tend(), blobs.check_daily()):
                yield blobs
        finally:
            blobs.close()
            for task in list(tasks.running):
                task.cancel()
