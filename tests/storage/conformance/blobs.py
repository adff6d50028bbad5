"""Conformance checks for blob stores.

    for check in BLOB_CHECKS:
        asyncio.run(check(open_store))           # a function that opens a new, empty store

Promise:    a store that passes can back any service that uses `ropewalk.storage.blobs.port`.
Not given:  durability against the loss of power.
Checked by: tests/storage/blobs/test_files.py
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from hashlib import sha256
from typing import Final

from ropewalk.errors import Damaged, NotAccepted, Rejected
from ropewalk.storage.blobs.port import PIECE_BYTES, BlobReader, BlobRef, BlobSource, BlobStore
from tests.storage.conformance.ports import fails

BlobCheck = Callable[[BlobStore], Awaitable[None]]

BLOB_CHECKS: Final[list[BlobCheck]] = []
"""All blob store conformance checks. Each takes an empty store."""

_CONTENT: Final = b"".join([bytes([number]) * 100_003 for number in range(7)])
"""Test content of almost three chunks, all different."""


def blob_check(check: BlobCheck) -> BlobCheck:
    """Register a blob store conformance check."""
    BLOB_CHECKS.append(check)
    return check


async def stream(content: bytes, *, part_bytes: int = 65_537) -> AsyncIterator[bytes]:
    """Yield content in parts of `part_bytes`, like a network stream."""
    for start in range(0, len(content), part_bytes):
        yield content[start : start + part_bytes]
        await asyncio.sleep(0)


async def read_all(reader: BlobReader) -> bytes:
    """Read a blob to its end, and close the reader."""
    found = bytearray()
    with reader:
        while (end := await reader.ready(len(found))) > len(found):
            found += await reader.read(len(found), end)
    return bytes(found)


@blob_check
async def content_of_any_size_is_read_back_under_its_hash(blobs: BlobStore) -> None:
    for content in (b"", b"x", bytes(PIECE_BYTES), bytes(PIECE_BYTES) + b"x", _CONTENT):
        ref = await blobs.put(stream(content))
        assert (ref.address, ref.size) == (sha256(content).hexdigest(), len(content))
        pieces = [content[start : start + PIECE_BYTES] for start in range(0, len(content) or 1, PIECE_BYTES)]
        assert ref.pieces == b"".join([sha256(piece).digest() for piece in pieces])
        assert await read_all(await blobs.open(ref)) == content
        assert blobs.has(ref.address)


@blob_check
async def the_kernel_can_send_what_a_reader_has(blobs: BlobStore) -> None:
    ref = await blobs.put(stream(_CONTENT))
    with await blobs.open(ref) as one, await blobs.open(ref) as other:
        assert (one.size, one.source) == (ref.size, BlobSource.DISK)
        assert await one.ready(0) == ref.size
        assert os.pread(one.fileno(), 100, 300_000) == _CONTENT[300_000:300_100]
        one.close()
        assert os.pread(other.fileno(), 100, 0) == _CONTENT[:100]


@blob_check
async def the_same_content_is_one_blob(blobs: BlobStore) -> None:
    refs = await asyncio.gather(*[blobs.put(stream(_CONTENT)) for _ in range(3)])
    assert refs[0] == refs[1] == refs[2]
    assert await blobs.sizes() == {refs[0].address: len(_CONTENT)}


@blob_check
async def what_was_not_put_in_whole_is_not_there(blobs: BlobStore) -> None:
    async def cut_off() -> AsyncIterator[bytes]:
        yield b"begins"
        raise ConnectionError

    try:
        await blobs.put(cut_off())
    except ConnectionError:
        pass
    else:
        raise AssertionError("the error of a stream is told")
    await fails(blobs.put(stream(b"12345"), bytes_max=4), Rejected, "content that is too large is refused")
    assert await blobs.sizes() == {}


@blob_check
async def a_removed_blob_is_gone_but_for_open_readers(blobs: BlobStore) -> None:
    ref = await blobs.put(stream(_CONTENT))
    reader = await blobs.open(ref)
    await blobs.remove(ref.address)
    await blobs.remove(ref.address)
    assert not blobs.has(ref.address)
    assert await blobs.sizes() == {}
    assert await read_all(reader) == _CONTENT
    await fails(_read(blobs, ref), NotAccepted, "a blob that is not there is not read")
    await blobs.put(stream(_CONTENT))
    assert await read_all(await blobs.open(ref)) == _CONTENT


@blob_check
async def readers_follow_a_blob_that_arrives_and_get_only_verified_pieces(blobs: BlobStore) -> None:
    ref = await blobs.put(stream(_CONTENT))
    await blobs.remove(ref.address)
    writer = blobs.begin(ref)
    writer.source = BlobSource.PEER
    async with asyncio.TaskGroup() as tasks:
        readers = [tasks.create_task(read_all(writer.reader())) for _ in range(3)]
        await writer.write(_CONTENT[:PIECE_BYTES] + b"wrong")
        with writer.reader() as reader:
            assert (writer.end, await reader.ready(0)) == (PIECE_BYTES, PIECE_BYTES)
            assert reader.source is BlobSource.PEER
        await fails(writer.write(bytes(PIECE_BYTES)), Damaged, "a wrong piece is refused")
        assert writer.end == PIECE_BYTES, "a wrong piece does not count"
        await writer.write(_CONTENT[writer.end :])
        assert not blobs.has(ref.address), "it is not there before it is finished"
        assert await writer.finish() == ref
    assert [reader.result() for reader in readers] == [_CONTENT] * 3
    assert await read_all(await blobs.open(ref)) == _CONTENT


@blob_check
async def readers_of_a_blob_that_does_not_arrive_are_told(blobs: BlobStore) -> None:
    ref = await blobs.put(stream(_CONTENT))
    await blobs.remove(ref.address)
    writer = blobs.begin(ref)
    reader = writer.reader()
    await writer.write(_CONTENT[:PIECE_BYTES])
    await fails(writer.finish(), Damaged, "half a blob is not finished")
    writer.abandon(NotAccepted("The source is gone."))
    assert await reader.ready(0) == PIECE_BYTES, "what was verified can still be read"
    await fails(reader.ready(PIECE_BYTES), NotAccepted, "the rest can't be had")
    reader.close()
    assert await blobs.sizes() == {}


@blob_check
async def a_check_reads_all_of_a_copy(blobs: BlobStore) -> None:
    ref = await blobs.put(stream(_CONTENT))
    assert await blobs.check(ref.address) == ref.size
    assert await blobs.ref(ref.address) == ref
    await blobs.remove(ref.address)
    try:
        await blobs.check(ref.address)
    except KeyError:
        return
    raise AssertionError("a blob that is not there was checked")


async def _read(blobs: BlobStore, ref: BlobRef) -> bytes:
    return await read_all(await blobs.open(ref))
