"""An archive in a bucket: its identity, and the steps, bases and files of its timelines.

Promise:    a read returns exactly the object that was written under that name, or raises Damaged with the name.
Checked by: tests/runtime/archive/test_archive.py
"""

import asyncio
import re
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial
from itertools import islice
from typing import Any, Final, Self

import msgspec

from ropewalk.core.codec import Checksum
from ropewalk.errors import Damaged, Rejected
from ropewalk.host.system import random_bytes
from ropewalk.runtime.archive.layout import (
    CHUNK_BYTES,
    FORMAT,
    IDENTITY,
    PROBE,
    SHARD_STEPS,
    Base,
    BaseId,
    File,
    Identity,
    ObjectCodec,
    Run,
    Step,
)
from ropewalk.runtime.archive.probes import ignores_conditions
from ropewalk.storage.transfer.buckets import Bucket

_THREAD_FROM_BYTES: Final = 32_768
_STEPS_AHEAD: Final = 16
_CHUNKS_AHEAD: Final = 2


class ArchiveStore:
    """The objects of one archive. Downloads are kept in `cache`, if it is set, and `on_read` gets their sizes."""

    def __init__(self, bucket: Bucket, identity: Identity, data_key: bytes | None) -> None:
        self.bucket, self.identity, self.where = bucket, identity, bucket.where
        self.codec = ObjectCodec(identity.id, data_key)
        self.cache: Bucket | None = None
        self.on_read: Callable[[int], None] = lambda _: None
        if data_key and not identity.key:
            raise Rejected(f"{self.where} is not encrypted. Read it without --access, and archive to a new place.")
        if identity.key != self.codec.fingerprint:
            problem = "is encrypted with another data.key" if data_key else "is encrypted"
            raise Rejected(f"{self.where} {problem}. Use --access with the folder of the node that wrote it.")

    @classmethod
    async def open(cls, bucket: Bucket, data_key: bytes | None) -> Self | None:
        """Return the archive in a bucket, or None if that is empty. Raises Rejected if it has something else."""
        if (stored := await bucket.get(IDENTITY)) is None:
            if all(each == "lost+found" or each.startswith(PROBE) for each in await bucket.names("")):
                return None
            # Another node may have created it just now.
            if (stored := await bucket.get(IDENTITY)) is None:
                raise Rejected(
                    f"{bucket.where} is neither empty nor an archive: it has no {IDENTITY}. To begin an archive, "
                    "use an empty folder or prefix."
                )
        try:
            fields = msgspec.json.decode(stored, type=dict)
            if fields["format"] != FORMAT:
                raise Rejected(f"{bucket.where} has format {fields['format']!r}, not {FORMAT}. Use a newer release.")
            identity = msgspec.convert(fields, Identity)
        except (ValueError, KeyError) as error:
            raise Damaged(f"{bucket.where}/{IDENTITY} is damaged, or was saved by an editor: {error}") from error
        return cls(bucket, identity, data_key)

    @classmethod
    async def create(cls, bucket: Bucket, data_key: bytes | None, origins: Mapping[str, str]) -> Self:
        """Return the archive in a bucket, which is created if that is empty."""
        while (store := await cls.open(bucket, data_key)) is None:
            id_ = random_bytes(16).hex()
            identity = Identity(FORMAT, id_, ObjectCodec(id_, data_key).fingerprint, origins)
            await bucket.put(IDENTITY, msgspec.json.encode(identity))
        if await bucket.put(IDENTITY, msgspec.json.encode(store.identity)):
            raise ignores_conditions(bucket)
        return store

    async def timelines(self) -> list[Timeline]:
        """Return all timelines, oldest first."""
        return [Timeline(self, number) for number in await self.numbers("timelines")]

    async def numbers(self, prefix: str) -> list[int]:
        """Return the numbered entries of a folder, in order."""
        return sorted(int(name) for name in await self.bucket.names(prefix) if name.isdecimal())

    async def read(self, name: str) -> bytes:
        """Return an object's content. Raises Damaged if it is missing or damaged."""
        for source in filter(None, (self.cache, self.bucket)):
            stored = await source.get(name)
            if (
                stored is not None
                and (content := await compute(partial(self.codec.decode, name), stored)) is not None
            ):
                if self.cache is not None and source is self.bucket:
                    await self.cache.put(name, stored, replaces=True)
                self.on_read(len(stored))
                return content
        raise Damaged(f"{self.where}/{name} is {'missing' if stored is None else 'damaged'}.")

    async def write(self, name: str, content: bytes, *, replaces: bool = False) -> bool:
        """Store an object. Without `replaces`, return False if it exists."""
        return await self.bucket.put(
            name, await compute(partial(self.codec.encode, name), content), replaces=replaces
        )


class Timeline:
    """One unbroken history in an archive."""

    def __init__(self, store: ArchiveStore, number: int) -> None:
        self.store, self.number = store, number
        self.prefix = f"timelines/{number}"

    def step_name(self, number: int) -> str:
        """Return the name of a step's object."""
        return f"{self.prefix}/steps/{number // SHARD_STEPS}/{number}"

    def base_name(self, base: BaseId) -> str:
        """Return the name of a base's object."""
        return f"{self.prefix}/bases/{base.time_ns}-{base.step}"

    def chunk_names(self, file: File) -> list[str]:
        """Return the names of a file's objects."""
        stem = f"{self.prefix}/files/{file.step}-{self.store.codec.file_name(file.checksum)}"
        return [f"{stem}-{index}" for index in range(max(1, -(-file.size // CHUNK_BYTES)))]

    async def chunks(self) -> dict[str, tuple[int, str]]:
        """Return the step and the file's name for each stored chunk, by the name of its object."""
        names = await self.store.bucket.names(f"{self.prefix}/files")
        matches = filter(None, (re.fullmatch(r"(\d+)-(\w+)-\d+", name) for name in names))
        return {f"{self.prefix}/files/{each[0]}": (int(each[1]), each[2]) for each in matches}

    async def bases(self) -> list[BaseId]:
        """Return the complete bases, oldest first."""
        names = await self.store.bucket.names(f"{self.prefix}/bases")
        return sorted(BaseId(*map(int, name.split("-"))) for name in names if re.fullmatch(r"\d+-\d+", name))

    async def last_step(self) -> int | None:
        """Return the number of the newest step, or None if there is none."""
        for shard in reversed(await self.store.numbers(f"{self.prefix}/steps")):
            if numbers := await self.store.numbers(f"{self.prefix}/steps/{shard}"):
                return numbers[-1]
        return None

    async def base(self, base: BaseId) -> Base:
        """Read a base."""
        return msgspec.msgpack.decode(await self.store.read(self.base_name(base)), type=Base)

    async def step(self, number: int) -> Step:
        """Read a step."""
        return msgspec.msgpack.decode(await self.store.read(self.step_name(number)), type=Step)

    def steps(self, first: int, last: int) -> aclosing[AsyncGenerator[Step]]:
        """Return a context manager that reads the steps from `first` to `last` in order."""
        return aclosing(_read_ahead(self.step, range(first, last + 1), _STEPS_AHEAD))

    def intact_steps(self, numbers: Iterable[int]) -> aclosing[AsyncGenerator[Step | None]]:
        """Return a context manager that reads some steps, with None for each that is missing or damaged."""

        async def read(number: int) -> Step | None:
            with suppress(Damaged):
                return await self.step(number)
            return None

        return aclosing(_read_ahead(read, numbers, _STEPS_AHEAD))

    async def payloads(self, run: Run) -> Sequence[bytes]:
        """Return the records of a run."""
        if run.file is None:
            return run.payloads
        return msgspec.msgpack.decode(b"".join([each async for each in self.content(run.file)]), type=list[bytes])

    async def content(self, file: File) -> AsyncIterator[bytes]:
        """Yield a file's chunks, and then verify its checksum."""
        state, names = Checksum(), self.chunk_names(file)
        async with aclosing(_read_ahead(self.store.read, names, _CHUNKS_AHEAD)) as chunks:
            async for chunk in chunks:
                state.update(chunk)
                if chunk:
                    yield chunk
        if state.digest() != file.checksum:
            raise Damaged(f"The file that begins with {self.store.where}/{names[0]} is damaged.")

    async def verify(self, file: File) -> None:
        """Read a whole file. Raises Damaged if it is not intact."""
        async for _ in self.content(file):
            pass

    async def upload(self, file: File, pieces: AsyncIterator[bytes]) -> None:
        """Store a file. Its last chunk is written only if the checksum is right."""
        state, buffer, names = Checksum(), bytearray(), iter(self.chunk_names(file))
        async for piece in pieces:
            state.update(piece)
            buffer += piece
            while len(buffer) > CHUNK_BYTES:
                await self.store.write(next(names), bytes(buffer[:CHUNK_BYTES]), replaces=True)
                del buffer[:CHUNK_BYTES]
        if state.digest() != file.checksum:
            raise Damaged("A file of this node is damaged. Check its data with `ropewalk audit`.")
        await self.store.write(next(names), bytes(buffer), replaces=True)


async def compute[R](function: Callable[[bytes], R], content: bytes) -> R:
    """Call a function that releases the interpreter's lock, in a thread if the content is large."""
    return function(content) if len(content) < _THREAD_FROM_BYTES else await asyncio.to_thread(function, content)


async def _read_ahead[T, R](
    read: Callable[[T], Coroutine[Any, Any, R]], items: Iterable[T], count: int
) -> AsyncGenerator[R]:
    """Yield the results in order, with up to `count` reads under way."""
    tasks = (asyncio.create_task(read(item)) for item in items)
    running = deque(islice(tasks, count))
    try:
        while running:
            yield await running.popleft()
            running.extend(islice(tasks, 1))
    finally:
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)
