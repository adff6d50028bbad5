"""Fetches blobs from one source after another, with one fetch shared by all concurrent readers.

    sources     the node that fetches for this zone, nodes with copies, publishers
    a fetch     source 1 ────► gives 300 KB and stalls
                               source 2 ────► continues after the last verified chunk

Readers follow the file as it grows. Each chunk is verified before any reader gets it, so it doesn't matter which
source it comes from.

Promise:    simultaneous readers cause one fetch, and a reader that goes away does not stop it.
Checked by: tests/replication/blobs/test_fetcher.py
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Coroutine, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager
from math import inf
from typing import Final, NamedTuple, Protocol

from ropewalk.errors import Damaged, Failed, NotAccepted, RopewalkError
from ropewalk.host.tasks import Tasks
from ropewalk.net.rendezvous import Node, in_order
from ropewalk.replication.blobs.limits import (
    AGAIN_S,
    ANSWER_S,
    FETCH_S,
    FETCHES_MAX,
    FROM_ORIGIN_MAX,
    OTHERS_ASKED,
    TURN_S,
)
from ropewalk.storage.blobs.port import (
    BLOB_BYTES_MAX,
    PIECE_BYTES,
    BlobReader,
    BlobRef,
    BlobSource,
    BlobStore,
    BlobWriter,
    DiskFull,
)

LOG = logging.getLogger("ropewalk")

_CLOSED: Final = "This node is shutting down. Use another one."


class Peers(Protocol):
    """One node's current view of the other nodes, which are named by their URLs."""

    own: Node

    def edges(self) -> Sequence[Node]:
        """Return the edge nodes, which store blob copies. This node is included if it is one."""
        ...

    def publishers(self) -> Sequence[Node]:
        """Return the publisher nodes, which have every blob. This node is included if it is one."""
        ...

    def complete(self) -> Sequence[Node]:
        """Return the edge nodes that report having all blobs assigned to them. New nodes don't yet."""
        ...

    def say_complete(self, is_true: bool) -> None:
        """Announce whether this node has all blobs assigned to it."""
        ...

    async def give(self, name: str, address: str, start: int, *, may_fetch: bool) -> bytes:
        """Fetch a blob's next chunks from another node. With `may_fetch`, that node may fetch it first.

        Raises RopewalkError if it does not have them, or can't be reached.
        """
        ...

    async def keep(self, name: str, ref: BlobRef) -> None:
        """Ask another node to store a copy, and wait until it is durable.

        Raises DiskFull if that node's disk is full, and another RopewalkError for other failures.
        """
        ...


Outside = Callable[[int], AsyncGenerator[bytes]]
"""A function that streams external content from a byte offset. It raises RopewalkError if cut off."""


class _Asked(NamedTuple):
    """A node to fetch from."""

    name: str
    source: BlobSource
    may_fetch: bool = False


class Fetch:
    """A fetch in progress. Once `ended` is set, the blob is stored locally unless there is an `error`."""

    def __init__(self, writer: BlobWriter) -> None:
        self.writer = writer
        self.ended = asyncio.Event()
        self.error: RopewalkError | None = NotAccepted(_CLOSED)


class Fetcher:
    """A node's blob fetcher, which tracks the fetches in progress by address."""

    def __init__(self, local: BlobStore, peers: Peers, tasks: Tasks) -> None:
        self._local = local
        self._peers = peers
        self._tasks = tasks
        self._from_origin = asyncio.Semaphore(FROM_ORIGIN_MAX)
        self._waiting = 0
        """The number of fetches waiting for a slot to request from an origin."""
        self.running: dict[str, Fetch] = {}
        self.outside: dict[str, BlobRef] = {}
        """The blobs fetched from external sources, such as an origin web server, by key."""
        self.is_closed = False

    def follow(self, ref: BlobRef) -> BlobReader:
        """Return a reader of a blob, starting a fetch unless one is running."""
        return self.begin(ref).writer.reader()

    async def whole(self, ref: BlobRef, *, patience_s: float) -> None:
        """Fetch a blob and wait until it is durable here. Raises NotAccepted if no source has it."""
        fetch = self.begin(ref, patience_s=patience_s)
        await fetch.ended.wait()
        if fetch.error is not None:
            raise fetch.error

    def begin(self, ref: BlobRef, *, patience_s: float = FETCH_S) -> Fetch:
        """Return a blob's running fetch, or start one that fails after `patience_s` without progress."""
        fetch = self.running.get(ref.address)
        if fetch is None:
            self._check_room()
            writer = self._local.begin(ref)
            fetch = self._start(ref.address, writer, self._fetch(writer, ref, patience_s))
        return fetch

    def follow_outside(self, key: str, sources: Sequence[Outside], *, size: int | None = None) -> BlobReader:
        """Return a reader of external content whose hash is not known yet. `key` identifies the content.

        If `size` is given, a slow source yields to other fetches and is resumed later.
        """
        fetch = self.running.get(key)
        if fetch is None:
            self._check_room()
            writer = self._local.begin()
            fetch = self._start(key, writer, self._fetch_outside(key, writer, sources, size or 0))
        return fetch.writer.reader()

    def forget_outside(self, here: Container[str]) -> set[str]:
        """Forget the externally fetched blobs whose address is not in `here`, and return the remaining addresses."""
        self.outside = {key: ref for key, ref in self.outside.items() if ref.address in here}
        return {ref.address for ref in self.outside.values()}

    def _check_room(self) -> None:
        if self.is_closed:
            raise NotAccepted(_CLOSED)
        if len(self.running) >= FETCHES_MAX:
            raise NotAccepted(f"This node already fetches {FETCHES_MAX} blobs. Use another one.")

    def _start(self, key: str, writer: BlobWriter, fetching: Coroutine[object, object, None]) -> Fetch:
        fetch = self.running[key] = Fetch(writer)
        self._tasks.create_task(self._run(key, fetch, fetching))
        return fetch

    async def _run(self, key: str, fetch: Fetch, fetching: Coroutine[object, object, None]) -> None:
        try:
            await fetching
            ref = await fetch.writer.finish()
            fetch.error = None
            if key != ref.address:
                self.outside[key] = ref
        except RopewalkError as error:
            fetch.error = error
        except Exception as error:
            # The supervisor: what goes wrong with one fetch is told to those who wait for it, and stops nobody else.
            LOG.exception("Fetching %s", key)
            fetch.error = Failed(f"Internal error ({type(error).__name__}). The blob was not fetched.")
        finally:
            del self.running[key]
            if fetch.error is not None:
                fetch.writer.abandon(fetch.error)
            fetch.ended.set()

    async def _fetch(self, writer: BlobWriter, ref: BlobRef, patience_s: float) -> None:
        now_s = asyncio.get_running_loop().time
        gave_s, why = now_s(), "no other node is known"
        while writer.end < ref.size:
            for asked in self._asked(ref.address):
                before = writer.end
                try:
                    await self._read(writer, ref, asked)
                    return
                except DiskFull:
                    raise
                except (RopewalkError, TimeoutError) as error:
                    why = f"{asked.name}: {str(error) or 'no answer'}"
                if writer.end > before:
                    gave_s = now_s()
            if now_s() - gave_s >= patience_s:
                raise NotAccepted(f"Blob {ref.address} can't be had from any node now ({why}).", retry_after_s=1.0)
            await asyncio.sleep(AGAIN_S)

    async def _fetch_outside(self, key: str, writer: BlobWriter, sources: Sequence[Outside], size: int) -> None:
        why = "no source is known"
        for source in sources:
            try:
                while not await self._read_outside(key, writer, source, size):
                    pass
                return
            except DiskFull:
                raise
            except (RopewalkError, TimeoutError) as error:
                why = str(error) or "no answer"
        raise NotAccepted(f"{key} can't be had now ({why}).", retry_after_s=1.0)

    async def _read_outside(self, key: str, writer: BlobWriter, source: Outside, size: int) -> bool:
        """Read from an external source. Return False if its turn ran out while other fetches were waiting."""
        now_s, until_s = asyncio.get_running_loop().time, inf
        async with self._turn(), aclosing(_in_time(source(writer.end))) as parts:
            async for content in parts:
                # Counted from the first bytes: a server that is slow to answer would else give little more each time.
                until_s = min(until_s, now_s() + TURN_S)
                writer.source = BlobSource.ORIGIN
                await writer.write(content)
                if writer.end > BLOB_BYTES_MAX:
                    raise NotAccepted(f"{key} has more than {BLOB_BYTES_MAX} bytes.")
                if self._waiting and writer.end < size and now_s() >= until_s:
                    return False
        return True

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Hold one of the limited slots for requests to an origin."""
        self._waiting += 1
        try:
            await self._from_origin.acquire()
        finally:
            self._waiting -= 1
        try:
            yield
        finally:
            self._from_origin.release()

    def _asked(self, address: str) -> Iterator[_Asked]:
        """Yield the nodes to fetch from, in order.

        One node per zone fetches from outside it; the others use that one.
        """
        own = self._peers.own
        order = in_order(address, self._peers.edges())
        first = next((node for node in order if node.zone == own.zone), own)
        if own in order and first != own:
            yield _Asked(first.name, BlobSource.PEER, may_fetch=True)
        complete = set(self._peers.complete())
        others = sorted([node for node in order if node != own], key=lambda node: node not in complete)
        for node in others[:OTHERS_ASKED]:
            yield _Asked(node.name, BlobSource.PEER)
        for node in self._peers.publishers():
            if node != own:
                yield _Asked(node.name, BlobSource.ORIGIN)

    async def _read(self, writer: BlobWriter, ref: BlobRef, asked: _Asked) -> None:
        """Fetch the rest of a blob from one node."""
        while writer.end < ref.size:
            if asked.source is BlobSource.ORIGIN:
                async with self._turn():
                    content = await self._ask(writer, ref, asked)
            else:
                content = await self._ask(writer, ref, asked)
            if not content or (len(content) % PIECE_BYTES and writer.end + len(content) != ref.size):
                raise Damaged("The answer has no whole pieces.")
            writer.source = asked.source
            await writer.write(content)

    async def _ask(self, writer: BlobWriter, ref: BlobRef, asked: _Asked) -> bytes:
        async with asyncio.timeout(ANSWER_S):
            return await self._peers.give(asked.name, ref.address, writer.end, may_fetch=asked.may_fetch)


async def _in_time(content: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
    """Yield a source's chunks. Raises TimeoutError if it stalls; the consumer's time does not count."""
    async with aclosing(content):
        while True:
            async with asyncio.timeout(ANSWER_S):
                part = await anext(content, None)
            if part is None:
                return
            yield part
