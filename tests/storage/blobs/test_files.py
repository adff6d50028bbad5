"""The blob store on files: it passes every check, and notices what others do to its files."""

import asyncio
import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from ropewalk.errors import Damaged, NotAccepted, Rejected
from ropewalk.storage.blobs.files import FileBlobs
from ropewalk.storage.blobs.port import BlobRef
from tests.storage.conformance.blobs import BLOB_CHECKS, BlobCheck, read_all, stream

CONTENT = b"content" * 100_000


@pytest.mark.parametrize("check", BLOB_CHECKS, ids=lambda check: check.__name__)
def test_files(check: BlobCheck, tmp_path: Path) -> None:
    asyncio.run(check(FileBlobs(tmp_path)))


def change(path: Path) -> None:
    with path.open("r+b") as file:
        file.seek(300_000)
        file.write(b"X")


def shorten(path: Path) -> None:
    os.truncate(path, 300_000)


def reopened(folder: Path, blobs: FileBlobs, *, is_restarted: bool) -> FileBlobs:
    return FileBlobs(folder) if is_restarted else blobs


@pytest.mark.parametrize("harm", [change, shorten])
@pytest.mark.parametrize("is_restarted", [True, False])
def test_a_changed_file_is_put_aside_and_not_read(
    harm: Callable[[Path], None], is_restarted: bool, tmp_path: Path
) -> None:
    async def run() -> None:
        blobs = FileBlobs(tmp_path)
        ref = await blobs.put(stream(CONTENT))
        harm(tmp_path / ref.address)
        blobs = reopened(tmp_path, blobs, is_restarted=is_restarted)
        with pytest.raises(Damaged, match=f"{ref.address} is not what it was"):
            await blobs.open(ref)
        assert not blobs.has(ref.address)
        with pytest.raises(NotAccepted):
            await blobs.open(ref)
        await blobs.put(stream(CONTENT))
        assert await read_all(await blobs.open(ref)) == CONTENT

    asyncio.run(run())


@pytest.mark.parametrize("harm", [change, shorten])
def test_a_reader_notices_a_change_while_it_reads(harm: Callable[[Path], None], tmp_path: Path) -> None:
    async def run() -> None:
        blobs = FileBlobs(tmp_path)
        ref = await blobs.put(stream(CONTENT))
        with await blobs.open(ref) as reader:
            assert await reader.ready(0) == len(CONTENT)
            harm(tmp_path / ref.address)
            with pytest.raises(Damaged):
                await reader.ready(100_000)

    asyncio.run(run())


def test_a_check_finds_what_no_time_tells_and_stops_readers(tmp_path: Path) -> None:
    async def run() -> None:
        blobs = FileBlobs(tmp_path)
        ref = await blobs.put(stream(CONTENT))
        path = tmp_path / ref.address
        before = path.stat()
        with await blobs.open(ref) as reader:
            change(path)
            os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
            assert await reader.ready(0) == len(CONTENT), "a disk that changes a bit changes no time"
            with pytest.raises(Damaged):
                await blobs.check(ref.address)
            with pytest.raises(Damaged):
                await reader.ready(0)
        assert (tmp_path / f"{ref.address}.damaged").exists()

    asyncio.run(run())


def test_a_start_deletes_what_had_not_arrived(tmp_path: Path) -> None:
    async def run() -> None:
        writer = FileBlobs(tmp_path).begin()
        await writer.write(b"begins")
        assert [path.suffix for path in tmp_path.iterdir()] == [".new"]
        FileBlobs(tmp_path)
        assert list(tmp_path.iterdir()) == []

    asyncio.run(run())


@pytest.mark.parametrize("is_expected", [True, False])
def test_what_a_full_disk_took_in_part_counts_once(
    is_expected: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = os.pwrite

    def write_a_part(descriptor: int, content: memoryview, at: int) -> int:
        monkeypatch.setattr(os, "pwrite", fail)
        return write(descriptor, content[:1_000], at)

    def fail(*_: object) -> int:
        monkeypatch.setattr(os, "pwrite", write)
        raise OSError(errno.ENOSPC, "No space left on device")

    async def run() -> None:
        ref = await FileBlobs(tmp_path / "other").put(stream(CONTENT))
        blobs = FileBlobs(tmp_path / "full")
        writer = blobs.begin(ref if is_expected else None)
        monkeypatch.setattr(os, "pwrite", write_a_part)
        with pytest.raises(NotAccepted):
            await writer.write(CONTENT)
        await writer.write(CONTENT[writer.end :])
        assert await writer.finish() == ref
        assert await read_all(await blobs.open(ref)) == CONTENT

    asyncio.run(run())


def test_a_blob_has_nothing_of_a_longer_one_that_failed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write = os.pwrite

    def write_and_fail(descriptor: int, content: memoryview, at: int) -> int:
        monkeypatch.setattr(os, "pwrite", write)
        write(descriptor, content, at)
        raise OSError(errno.EIO, "Input/output error")

    async def run() -> None:
        blobs = FileBlobs(tmp_path)
        writer = blobs.begin()
        monkeypatch.setattr(os, "pwrite", write_and_fail)
        with pytest.raises(NotAccepted):
            await writer.write(CONTENT)
        await writer.write(b"short")
        ref = await writer.finish()
        assert (tmp_path / ref.address).read_bytes() == b"short"

    asyncio.run(run())


@pytest.mark.parametrize("address", ["", "../secret", "A" * 64, "0" * 63])
def test_only_addresses_are_looked_for(address: str, tmp_path: Path) -> None:
    with pytest.raises(Rejected, match="Use 64 hexadecimal digits"):
        asyncio.run(FileBlobs(tmp_path).open(BlobRef(address, 0, bytes(32))))


def test_a_listing_deletes_the_unfinished_files_that_a_start_did_not_reach(tmp_path: Path) -> None:
    for number in range(1_030):
        (tmp_path / f"{number}.new").touch()

    async def run() -> None:
        blobs = FileBlobs(tmp_path)
        assert len(list(tmp_path.iterdir())) == 6
        writer = blobs.begin()
        await writer.write(b"under way")
        assert await blobs.sizes() == {}
        ref = await writer.finish()
        assert [each.name for each in tmp_path.iterdir()] == [ref.address]

    asyncio.run(run())
