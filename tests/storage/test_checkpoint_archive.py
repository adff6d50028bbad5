"""NATS and PostgreSQL hold checkpoints, so that all nodes may come back with empty folders."""

import asyncio
import json
import os
import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path

import pytest

from ropewalk import open_node
from ropewalk.core.chain import START, Position
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.checkpoint_uploader import CheckpointUploader
from ropewalk.runtime.partition.checkpoints import Checkpoints
from ropewalk.runtime.partition.recovery import borrow_snapshot, has_records_after
from ropewalk.storage.local.memory import MemorySegmentStore, MemorySnapshots
from ropewalk.storage.ports.checkpoint_archive import (
    CHUNK_BYTES,
    CheckpointArchive,
    ChunkStore,
    StorageFull,
    Superseded,
)
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.snapshots import copy_snapshot, read_blob_names, read_stored, write_snapshot
from ropewalk.storage.urls import open_engine
from tests.runtime.backups.test_backup import back_up, restored
from tests.storage.journals import BOUNDS, Note, journals, noted
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.support.waiting import Wait, pause

NUMBERS = count()


class Cluster:
    """A namespace of its own on a shared server."""

    def __init__(self, url: str, folder: Path) -> None:
        self._url = f"{url}&namespace=archive-{next(NUMBERS)}"
        self.folder = folder

    def engine(self, name: str, options: str = "") -> Engine:
        return open_engine(f"{self._url}&name={name}&folder={self.folder / name}{options}")

    @asynccontextmanager
    async def storages(self, *names: str) -> AsyncIterator[list[Storage]]:
        async with AsyncExitStack() as stack, asyncio.timeout(60):
            engines = [self.engine(name) for name in names]
            for engine in engines:
                stack.push_async_callback(engine.close)
            yield [await engine.open("books", 0) for engine in engines]

    @asynccontextmanager
    async def node(self, name: str, options: str = "", *, on_disk: bool = True) -> AsyncIterator[Node]:
        service, engine = journals(on_disk=on_disk), self.engine(name, options)
        async with asyncio.timeout(90), open_node(service, engine, bounds=BOUNDS, check=False) as node:
            yield node


@pytest.fixture(params=["nats", "postgresql"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Cluster:
    if request.param == "nats":
        return Cluster(
            f"nats://{request.getfixturevalue('one_server').addresses[0]}?monitor=off&replicas=1", tmp_path
        )
    return Cluster(
        request.getfixturevalue("database").url(tmp_path).partition("?")[0] + "?listen=127.0.0.1", tmp_path
    )


def archive_of(storage: Storage) -> CheckpointArchive:
    assert storage.archive is not None
    return storage.archive


async def save(storage: Storage, position: int, **blobs: bytes) -> None:
    for name, content in blobs.items():
        storage.shelf.put(name, content)
    saved = Saved({"state": b"%d" % position}, list(blobs))
    await write_snapshot(storage.snapshots, storage.shelf, position=Position(position), saved=saved)


async def upload(storage: Storage, position: int, via: CheckpointArchive | None = None, **blobs: bytes) -> None:
    await save(storage, position, **blobs)
    stored = await read_stored(storage.snapshots, Position(position))
    await (via or archive_of(storage)).upload(Position(position), *stored, storage.shelf)


async def blobs_at(storage: Storage, position: int) -> dict[str, bytes]:
    shelf = MemorySegmentStore()
    await copy_snapshot(archive_of(storage), Position(position), MemorySnapshots(), shelf)
    return {name: bytes(shelf.get(name)) for name in shelf.names()}


class Observed:
    """A chunk store that notes the chunks sent, and lets a test act before each."""

    def __init__(self, store: ChunkStore, before: Callable[[bytes], object] = lambda _: None) -> None:
        self.chunk_bytes, self.read_catalog, self.swap_catalog = (
            store.chunk_bytes,
            store.read_catalog,
            store.swap_catalog,
        )
        self.get, self.chunk_counts, self.remove = store.get, store.chunk_counts, store.remove
        self.sent: list[bytes] = []
        self._store, self._before = store, before

    async def put(self, name: str, number: int, content: bytes) -> None:
        if asyncio.iscoroutine(acting := self._before(content)):
            await acting
        await self._store.put(name, number, content)
        self.sent.append(content)


async def append_and_trim(cluster: Cluster, records: int, *, through: int) -> None:
    async with cluster.storages("a") as (a,):
        for _ in range(records):
            await a.log.append(b"record")
        await a.log.trim(through=Position(through))


async def damage(store: ChunkStore, content: bytes) -> None:
    [name] = [name for name in await store.chunk_counts() if await store.get(name, 0) == content]
    await store.put(name, 0, content[::-1])


def test_only_new_content_is_sent_and_what_no_checkpoint_needs_is_deleted(cluster: Cluster) -> None:
    large = os.urandom(2 * CHUNK_BYTES + 1)

    async def main() -> None:
        async with cluster.storages("a", "b") as (a, b):
            await upload(a, 1, large=large, small=b"of a", empty=b"")
            store = Observed(archive_of(b).store)
            await upload(b, 2, CheckpointArchive(store, "b"), renamed=large, small=b"of b")
            assert sum(map(len, store.sent)) < 1_000
            assert await blobs_at(b, 1) == {"large": large, "small": b"of a", "empty": b""}
            assert await blobs_at(a, 2) == {"renamed": large, "small": b"of b"}
            await upload(a, 3)
            await upload(a, 4)
            assert await archive_of(b).positions() == [3, 4]
            assert sum((await store.chunk_counts()).values()) == 4, "an index and a snapshot each"

    asyncio.run(main())


@pytest.mark.parametrize("error", [OutcomeUnknown, StorageFull])
def test_an_interrupted_upload_does_not_count_and_resumes_unless_it_lacked_room(
    error: type[Exception], cluster: Cluster
) -> None:
    failures = [error("interrupted")]

    def fail_once(content: bytes) -> None:
        if content == b"second" and failures:
            raise failures.pop()

    async def main() -> None:
        async with cluster.storages("a") as (a,):
            archive = CheckpointArchive(store := Observed(archive_of(a).store, fail_once), "a")
            with pytest.raises(error):
                await upload(a, 1, archive, first=b"first", second=b"second")
            assert await archive.positions() == []
            assert len(await store.chunk_counts()) == (error is OutcomeUnknown)
            await upload(a, 1, archive, first=b"first", second=b"second")
            assert store.sent.count(b"first") == (1 if error is OutcomeUnknown else 2)
            assert await blobs_at(a, 1) == {"first": b"first", "second": b"second"}

    asyncio.run(main())


def test_an_uploader_that_was_overtaken_commits_nothing(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("a", "b") as (a, b):

            async def overtake(content: bytes) -> None:
                if content == b"late":
                    await upload(b, 2)
                    await upload(b, 3)

            await upload(a, 1, reused=b"reused")
            slow = CheckpointArchive(Observed(archive_of(a).store, overtake), "a")
            with pytest.raises(Superseded):
                await upload(a, 9, slow, reused=b"reused", late=b"late")
            assert await slow.positions() == [2, 3]
            await upload(a, 9, slow, reused=b"reused")
            assert await blobs_at(b, 9) == {"reused": b"reused"}
            assert len(await slow.store.chunk_counts()) == 5

    asyncio.run(main())


def test_a_late_garbage_collection_spares_what_another_node_has_uploaded_since(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("a", "b") as (a, b):
            for position, blobs in enumerate([{"back": b"back"}, {}], 1):
                await upload(a, position, **blobs)
            store = Observed(archive_of(a).store)

            async def remove_late(name: str) -> None:
                await upload(b, 4, back=b"back")
                await archive_of(a).store.remove(name)

            store.remove = remove_late
            await upload(a, 3, CheckpointArchive(store, "a"))
            assert await blobs_at(a, 4) == {"back": b"back"}

    asyncio.run(main())


def test_a_stored_sample_of_the_first_format_is_read(cluster: Cluster) -> None:
    sample = json.loads(Path(__file__).with_name("checkpoint-format-1.json").read_text())

    async def main() -> None:
        async with cluster.storages("a") as (a,):
            store = archive_of(a).store
            for name, chunks in sample["objects"].items():
                for number, chunk in enumerate(chunks):
                    await store.put(name, number, bytes.fromhex(chunk))
            await store.swap_catalog(0, bytes.fromhex(sample["catalog"]))
            assert await blobs_at(a, 7) == {"blob": b"content"}

    asyncio.run(main())


def test_a_damaged_local_blob_is_not_uploaded(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("a") as (a,):
            await save(a, 1, blob=b"intact")
            a.shelf.put("blob", b"broken")
            with pytest.raises(Damaged, match="in this node's folder"):
                await archive_of(a).upload(Position(1), *await read_stored(a.snapshots, Position(1)), a.shelf)
            assert await archive_of(a).positions() == []

    asyncio.run(main())


def test_a_damaged_checkpoint_is_survived_and_replaced(cluster: Cluster) -> None:
    async def main() -> None:
        await append_and_trim(cluster, 5, through=3)
        async with cluster.storages("a", "b") as (a, b):
            await upload(a, 3, old=b"old")
            await upload(a, 4, new=b"new")
            await damage(archive_of(a).store, b"new")
            assert await borrow_snapshot(b._replace(others=()))
            assert (await b.snapshots.positions(), b.shelf.names()) == ([3], ["old"])
            await upload(a, 5, new=b"new")
            assert await archive_of(b).positions() == [3, 5]
            assert await blobs_at(b, 5) == {"new": b"new"}

    asyncio.run(main())


def test_a_reader_that_is_overtaken_goes_on_with_the_newest_checkpoint(cluster: Cluster) -> None:
    async def main() -> None:
        await append_and_trim(cluster, 5, through=3)
        async with cluster.storages("a", "b") as (a, b):
            await upload(a, 3, kept=b"kept", replaced=b"replaced")
            store, read = Observed(archive_of(b).store), []

            async def get_slowly(name: str, number: int) -> bytes | None:
                read.append(content := await archive_of(b).store.get(name, number))
                if content == b"kept":
                    await upload(a, 4, kept=b"kept")
                    await upload(a, 5, kept=b"kept")
                return content

            store.get = get_slowly
            assert await borrow_snapshot(b._replace(others=(), archive=CheckpointArchive(store, "b")))
            assert (await b.snapshots.positions(), read.count(b"kept")) == ([5], 1)

    asyncio.run(main())


def test_the_log_is_trimmed_only_when_another_node_has_taken_over_the_uploads(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("gone", "b") as (gone, b), asyncio.TaskGroup() as tasks:
            for _ in range(6):
                await b.log.append(b"record")
            await upload(gone, 2)
            await gone.log.trim(through=Position(6))
            checkpoints = Checkpoints(b)
            for position in (4, 5):
                await checkpoints.write(Saved({"state": b""}), Position(position), present=[])
            assert await has_records_after(b.log, START)
            uploader = CheckpointUploader(checkpoints, b, archive_of(b), log_name="books/0", take_over_s=0.01)
            running = tasks.create_task(uploader.run())
            wait = Wait()
            while await has_records_after(b.log, START):
                await wait.pause()
            running.cancel()
            assert await archive_of(b).positions() == [2, 5]
            assert await has_records_after(b.log, Position(2))

    asyncio.run(main())


async def write_until_trimmed(node: Node) -> list[int]:
    numbers: list[int] = []
    while await has_records_after(node.replicas[0].replica.storage.log, START):
        await asyncio.gather(*(node.call(Note(len(numbers) + each)) for each in range(10)))
        numbers += range(len(numbers), len(numbers) + 10)
    return numbers


def test_all_nodes_come_back_with_empty_folders(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.node("a") as a, cluster.node("b"):
            numbers = await write_until_trimmed(a)
        for name in "ab":
            shutil.rmtree(cluster.folder / name)
        async with cluster.node("c") as c:
            assert await noted(c) == numbers

    asyncio.run(main())


def test_a_node_without_checkpoints_does_not_trim_past_those_of_the_others(cluster: Cluster) -> None:
    """This is how release 0.2.0 trims."""

    async def main() -> None:
        async with cluster.node("old", "&checkpoints=off") as old, cluster.node("new"):
            assert old.replicas[0].leads
            numbers = await write_until_trimmed(old)
        shutil.rmtree(cluster.folder / "new")
        async with cluster.node("new") as new:
            assert await noted(new) == numbers

    asyncio.run(main())


def test_data_that_was_trimmed_without_checkpoints_gets_one_at_the_next_start(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.node("a", "&checkpoints=off") as a:
            numbers = await write_until_trimmed(a)
        with pytest.raises(NotAccepted, match="Other nodes may have a snapshot"):
            async with cluster.node("b"):
                pass
        async with cluster.node("a") as a:
            wait = Wait()
            while not await archive_of(a.replicas[0].replica.storage).positions():
                await wait.pause()
        async with cluster.node("b") as b:
            assert await noted(b) == numbers

    asyncio.run(main())


@pytest.mark.parametrize("found", ["while loading", "by a read", "by the replay"])
def test_a_damaged_file_is_replaced_by_the_engine_s_copy(found: str, cluster: Cluster) -> None:
    on_disk = found != "while loading"

    async def main() -> None:
        async with cluster.node("a", on_disk=on_disk) as a:
            numbers = await write_until_trimmed(a)
            storage = a.replicas[0].replica.storage
        if found == "by the replay":
            async with cluster.node("b") as b:
                numbers.append(numbers[-1] + 1)
                await b.call(Note(numbers[-1]))
        # A start verifies only the files that the older snapshot lacks.
        older, newest = await storage.snapshots.positions()
        await storage.snapshots.write(older, [await storage.snapshots.read(newest)])
        for name in await read_blob_names(storage.snapshots, newest):
            storage.shelf.put(name, bytes(len(storage.shelf.get(name))))
        async with cluster.node("a", on_disk=on_disk) as a:
            while True:
                try:
                    assert await noted(a) == numbers
                    break
                except Damaged, NotAccepted:
                    assert on_disk
                    await pause()
            assert a.replicas[0].snapshot_failure is None

    asyncio.run(main())


def test_a_restored_engine_is_enough_alone(cluster: Cluster, tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(
            journals(), open_engine(f"sqlite:{tmp_path}/source"), bounds=BOUNDS, check=False
        ) as node:
            numbers = await write_until_trimmed(node)
            backup = await back_up(node)
        engine = cluster.engine("restorer")
        # A checkpoint of a deleted log is in the way.
        await upload((await engine.open("journals", 0))._replace(snapshots=MemorySnapshots()), 1_000_000)
        await (await restored(backup, engine)).close()
        async with cluster.node("a") as a:
            assert await noted(a) == numbers

    asyncio.run(main())


def test_checkpoints_of_a_longer_log_are_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.runtime.partition.recovery._BEHIND_S", 0.01)

    async def main() -> None:
        engine = cluster.engine("gone")
        try:
            await upload(await engine.open("journals", 0), 7)
        finally:
            await engine.close()
        with pytest.raises((NotAccepted, Damaged), match="holds a checkpoint at position 7"):
            async with cluster.node("a"):
                pass

    asyncio.run(main())


@pytest.mark.parametrize(
    "url",
    [
        "nats://a?checkpoints=no",
        "nats://a?checkpoint_bytes=12",
        "nats://a?checkpoints=off&checkpoint_bytes=1GB",
        "postgresql://a/b?checkpoints=",
    ],
)
def test_an_invalid_option_is_rejected(url: str) -> None:
    with pytest.raises(Rejected, match="checkpoint"):
        open_engine(url)


@pytest.mark.parametrize("fault", ["changed", "missing", "catalog"])
def test_verify_finds_damaged_checkpoints_and_they_are_uploaded_again(cluster: Cluster, fault: str) -> None:
    async def main() -> None:
        async with cluster.node("a") as a:
            numbers, replica = await write_until_trimmed(a), a.replicas[0].replica
            archive = archive_of(replica.storage)
            # No later snapshot replaces the damage by chance.
            await replica.checkpoints.wait_saved()
            replica.checkpoints.save = lambda _: asyncio.sleep(0)
            wait = Wait()
            while replica.checkpoints.is_saving or (await archive.catalog()).newest < replica.checkpoints.newest:
                await wait.pause()
            for name in await archive.store.chunk_counts() if fault != "catalog" else ():
                await (archive.store.remove(name) if fault == "missing" else archive.store.put(name, 0, b"rot"))
            if fault == "catalog":
                await archive.store.swap_catalog((await archive.store.read_catalog())[0], b"rot")
            wait = Wait()
            while (verified := (await a.cluster.verify())[0]).unread:
                await wait.pause()
            # The uploader's own last look at the catalog may have come after the fault.
            assert "checkpoint" in verified.damaged.get("a", "") or (await archive.store.read_catalog())[1] != b"rot"
            assert fault == "catalog" or not verified.is_equal
            wait = Wait()
            while not (await a.cluster.verify())[0].is_equal or not await archive.positions():
                await wait.pause()
        shutil.rmtree(cluster.folder / "a")
        async with cluster.node("b") as b:
            assert await noted(b) == numbers

    asyncio.run(main())


@pytest.mark.parametrize("content", [b"old", b"new", b"shared"])
@pytest.mark.parametrize("name", ["a", "other"])
def test_a_repair_restores_both_checkpoints_also_by_another_node(cluster: Cluster, name: str, content: bytes) -> None:
    async def main() -> None:
        async with cluster.storages("a") as (a,), asyncio.TaskGroup() as tasks:
            for _ in range(5):
                await a.log.append(b"record")
            await upload(a, 3, old=b"old", shared=b"shared")
            await upload(a, 4, new=b"new", shared=b"shared")
            archive = CheckpointArchive(archive_of(a).store, name)
            assert await archive.find_damage() == ""
            await damage(archive.store, content)
            assert f"the blob {content.decode()!r}" in await archive.find_damage()
            uploader = CheckpointUploader(Checkpoints(a), a, archive, log_name="books/0", take_over_s=0.01)
            damaged = (await archive.catalog()).entries
            running = tasks.create_task(uploader.run())
            wait = Wait()
            # A slow read can return the old catalog after the archive has forgotten its indexes, and so its damage.
            while (catalog := await archive.catalog()).entries == damaged or catalog.positions != [3, 4]:
                await wait.pause()
            assert not archive.has_damage(catalog)
            running.cancel()
            assert await blobs_at(a, 3) == {"old": b"old", "shared": b"shared"}
            assert await blobs_at(a, 4) == {"new": b"new", "shared": b"shared"}

    asyncio.run(main())


def test_a_checkpoint_that_is_deleted_while_it_is_verified_is_not_damaged(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("a") as (a,):
            await upload(a, 1, first=b"first", second=b"second")
            store = Observed(archive_of(a).store)

            async def get_slowly(name: str, number: int) -> bytes | None:
                if (content := await archive_of(a).store.get(name, number)) == b"first":
                    await upload(a, 2)
                    await upload(a, 3)
                return content

            store.get = get_slowly
            assert await CheckpointArchive(store, "b").find_damage() == ""
            assert await archive_of(a).positions() == [2, 3]

    asyncio.run(main())


async def damage_everything(store: ChunkStore) -> None:
    for name in await store.chunk_counts():
        await store.put(name, 0, b"rot")


@pytest.mark.parametrize("first_damage", ["index", "blob"])
def test_a_replacement_does_not_reuse_damage_that_other_damage_has_hidden(
    cluster: Cluster, first_damage: str
) -> None:
    blobs = {"first": b"first", "second": b"second", "third": b"third"}

    async def main() -> None:
        async with cluster.storages("a", "b") as (a, b):
            archive = CheckpointArchive(store := Observed(archive_of(a).store), "a")
            await upload(a, 1, archive, **blobs)
            if first_damage == "index":
                await damage_everything(store)
                assert "the index" in await archive.find_damage()
            else:
                await damage(store, b"first")
                await damage(store, b"second")
                with pytest.raises(Damaged):
                    await blobs_at(b, 1)
            await upload(a, 2, archive, **blobs)
            assert await blobs_at(b, 2) == blobs
            assert store.sent.count(b"third") == (2 if first_damage == "index" else 1)

    asyncio.run(main())


def test_verify_reads_the_checkpoints_that_replace_an_unreadable_one_meanwhile(cluster: Cluster) -> None:
    async def main() -> None:
        async with cluster.storages("a") as (a,):
            await upload(a, 1, reused=b"reused")
            await damage(store := Observed(archive_of(a).store), b"reused")

            async def get_late(name: str, number: int) -> bytes | None:
                store.get = archive_of(a).store.get
                await upload(a, 2, reused=b"reused")
                await upload(a, 3, reused=b"reused")
                return await store.get(name, number)

            store.get = get_late
            assert "the blob 'reused'" in await CheckpointArchive(store, "b").find_damage()

    asyncio.run(main())
