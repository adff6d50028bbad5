"""What fails for a while is told by its type, loses nothing, and can be tried again in the same process."""

import asyncio
import errno
import os
import resource
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path

import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.chain import Position
from ropewalk.core.machine import Saved
from ropewalk.core.partition import Partition
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.partition.checkpoints import Checkpoints
from ropewalk.storage.local import sqlite
from ropewalk.storage.local.files import FileSegmentStore, FileSnapshots
from ropewalk.storage.local.sqlite import SqliteEngine, SqliteLog
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.snapshots import write_snapshot
from tests.runtime.counter import Add, counter
from tests.runtime.node.test_node import counters
from tests.storage.conformance.ports import payloads


@asynccontextmanager
async def open_log(folder):
    log = SqliteLog(folder / "log.db")
    try:
        yield log
    finally:
        await log.close()


@contextmanager
def no_more_open_files() -> Iterator[None]:
    """The process may open no file in the block."""
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)


class FailingSyncs:
    """Fails as many times as it is told, and counts what is written and synced."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.failures = 0
        self._fsync = os.fsync
        monkeypatch.setattr(os, "fsync", self)

    def __call__(self, descriptor: int) -> None:
        if self.failures:
            self.failures -= 1
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        self._fsync(descriptor)


def test_with_too_many_open_files_nothing_is_damaged_and_all_goes_on_later(tmp_path: Path) -> None:
    async def main() -> None:
        engine = SqliteEngine(tmp_path)
        storage = await engine.open("counter", 0)
        await storage.log.append(b"first")
        storage.shelf.put("rows", b"settled")
        await write_snapshot(storage.snapshots, storage.shelf, position=Position(1), saved=Saved({}, ["rows"]))
        asyncio.get_running_loop().run_in_executor(None, int)
        with no_more_open_files():
            with pytest.raises(NotAccepted):
                await storage.snapshots.read(Position(1))
            with pytest.raises(NotAccepted):
                await storage.snapshots.positions()
            with pytest.raises(NotAccepted):
                FileSegmentStore(tmp_path / "counter/0000/shelf").get("rows")
            with pytest.raises(NotAccepted):
                storage.shelf.put("more", b"rows")
            with pytest.raises(NotAccepted):
                await engine.open("counter", 0)
        storage = await engine.open("counter", 0)
        assert await payloads(storage.log) == [b"first"]
        assert await storage.snapshots.positions() == [1]
        assert bytes(storage.shelf.get("rows")) == b"settled"
        await engine.close()

    asyncio.run(main())


def test_a_partition_is_opened_again_in_the_same_process(tmp_path: Path) -> None:
    async def main() -> None:
        engine = SqliteEngine(tmp_path)
        for life in range(3):
            storage = await engine.open("counter", 0)
            assert await payloads(storage.log) == [b"x"] * life
            await storage.log.append(b"x")
            storage.mark.write(await storage.log.last(), b"")
        await engine.close()

    asyncio.run(main())


def test_a_log_is_closed_though_whoever_opens_it_again_is_cancelled(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    last, may_go_on = SqliteLog._last, threading.Event()

    def slow(self: SqliteLog) -> Position:
        may_go_on.wait()
        return last(self)

    monkeypatch.setattr(SqliteLog, "_last", slow)

    async def main() -> None:
        engine = SqliteEngine(tmp_path)
        storage = await engine.open("counter", 0)
        # The log's thread is busy, so closing has not begun when it is cancelled.
        busy = asyncio.gather(storage.log.last())
        threading.Timer(0.2, may_go_on.set).start()
        async with asyncio.TaskGroup() as tasks:
            opening = tasks.create_task(engine.open("counter", 0))
            await asyncio.sleep(0)
            opening.cancel()
        await busy
        await engine.close()
        again = SqliteEngine(tmp_path)
        await again.open("counter", 0)
        await again.close()

    asyncio.run(main())


def test_a_blob_whose_sync_failed_is_written_again_before_it_is_called_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        shelf, path = FileSegmentStore(tmp_path), tmp_path / "rows.blob"
        shelf.put("rows", b"settled")
        view = shelf.get("rows")
        syncs.failures = 1
        with pytest.raises(NotAccepted, match="is not safely on disk yet"):
            await shelf.sync("rows")
        written_at = path.stat().st_mtime_ns
        os.utime(path, ns=(0, 0))
        await shelf.sync("rows")
        assert path.stat().st_mtime_ns >= written_at, "a second sync alone writes nothing"
        assert bytes(view) == bytes(shelf.get("rows")) == b"settled"

    syncs = FailingSyncs(monkeypatch)
    asyncio.run(main())


def test_a_blob_that_the_system_lost_after_a_failed_sync_is_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        shelf = FileSegmentStore(tmp_path)
        shelf.put("rows", b"settled")
        syncs.failures = 1
        with pytest.raises(NotAccepted):
            await shelf.sync("rows")
        with (tmp_path / "rows.blob").open("r+b") as file:
            file.write(b"\0" * 7)
        for _ in range(2):
            with pytest.raises(Damaged, match="Start again to rebuild it from the log"):
                await shelf.sync("rows")
        with pytest.raises(Damaged):
            shelf.get("rows")

    syncs = FailingSyncs(monkeypatch)
    asyncio.run(main())


def test_a_snapshot_whose_sync_failed_is_tried_again_and_stops_nobody(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        engine = SqliteEngine(tmp_path)
        storage = await engine.open("counter", 0)
        checkpoints = Checkpoints(storage)
        syncs.failures = 1
        await checkpoints.save(Partition(counter()))
        assert isinstance(checkpoints.failure, NotAccepted)
        await checkpoints.save(Partition(counter()))
        assert checkpoints.failure is None
        await engine.close()

    syncs = FailingSyncs(monkeypatch)
    asyncio.run(main())


def test_an_engine_that_lets_an_error_of_the_system_pass_ends_no_process(tmp_path: Path) -> None:
    class Full(FileSnapshots):
        async def positions(self) -> list[Position]:
            raise OSError(errno.ENOSPC, "no room")

    async def main() -> None:
        storage = await SqliteEngine(tmp_path / "data").open("counter", 0)
        checkpoints = Checkpoints(Storage(storage.log, Full(tmp_path / "full"), storage.shelf))
        await checkpoints.save(Partition(counter()))
        assert isinstance(checkpoints.failure, NotAccepted)
        assert not checkpoints.is_saving
        await storage.log.close()

    asyncio.run(main())


def test_new_folders_are_durable_with_those_that_hold_them(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []
    fsync = os.fsync

    def note(descriptor: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    FileSnapshots(tmp_path / "a/b/c")
    assert {str(tmp_path), f"{tmp_path}/a", f"{tmp_path}/a/b"} <= set(synced)


@pytest.mark.parametrize("is_moved", [True, False])
def test_a_folder_that_is_deleted_or_moved_under_a_running_service_takes_nothing_more(
    tmp_path: Path, *, is_moved: bool
) -> None:
    async def main() -> None:
        folder, away = tmp_path / "data", tmp_path / "away"
        async with open_node(counters(1), open_engine(f"sqlite:{folder}")) as node:
            await node.call(Add("a", 1))
            if is_moved:
                folder.rename(away)
            else:
                shutil.rmtree(folder)
            with pytest.raises(NotAccepted, match="was deleted or moved while it was in use"):
                await node.call(Add("a", 1))
            ill = health_of(node)
            assert not ill.serves
            assert "was deleted or moved" in str(ill.partitions[0].write_failure)
            if is_moved:
                away.rename(folder)
                assert (await node.call(Add("a", 1))).value == 2

    asyncio.run(main())


def test_a_closed_log_is_refused_and_not_a_mistake_of_the_program(tmp_path: Path) -> None:
    async def main() -> None:
        log = SqliteLog(tmp_path / "log.db")
        await log._run(log._database.close)
        with pytest.raises(NotAccepted):
            await log.append(b"x")

    asyncio.run(main())


# SQLite that is too old for what an earlier program made.


def test_new_files_need_no_new_sqlite(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(counters(1), open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Add("a", 1))

    asyncio.run(main())
    for path in tmp_path.rglob("*.db"):
        with sqlite3.connect(path) as database:
            made = [sql for (sql,) in database.execute("SELECT sql FROM sqlite_master WHERE sql IS NOT NULL")]
        database.close()
        assert made
        assert not [sql for sql in made if "STRICT" in sql]


def test_a_sound_log_that_this_sqlite_is_too_old_for_is_not_called_damaged(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # As SQLite 3.35 does: what follows the closing bracket of a table is a syntax error in a malformed schema.
    with sqlite3.connect(tmp_path / "log.db") as database:
        database.execute("CREATE TABLE log (position INTEGER PRIMARY KEY, payload BLOB NOT NULL) STRICT")
        database.execute("PRAGMA writable_schema = ON")
        database.execute("UPDATE sqlite_master SET sql = replace(sql, ') STRICT', ') STRICT?')")
    database.close()
    monkeypatch.setattr(sqlite3, "sqlite_version_info", (3, 35, 5))
    monkeypatch.setattr(sqlite3, "sqlite_version", "3.35.5")
    with pytest.raises(Rejected, match=r"SQLite 3\.37 or newer, but this Python has SQLite 3\.35\.5"):
        SqliteLog(tmp_path / "log.db")
    monkeypatch.undo()
    with pytest.raises(Damaged):
        SqliteLog(tmp_path / "log.db")


def test_the_last_position_is_read_again_after_an_append_that_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario() -> None:
        engine = SqliteEngine(tmp_path)
        log = (await engine.open("bank", 0)).log
        assert isinstance(log, SqliteLog)
        await log.append(b"one")
        append = log._append

        def stored_and_failed(payload: bytes) -> Position:
            append(payload)
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR
            raise error

        monkeypatch.setattr(log, "_append", stored_and_failed)
        with pytest.raises(OutcomeUnknown):
            await log.append(b"two")
        assert await log.last() == 2
        await engine.close()

    asyncio.run(scenario())


def test_a_batch_that_does_not_fit_the_disk_leaves_no_record_and_no_gap(tmp_path):
    async def main():
        log = SqliteLog(tmp_path / "log.db")
        await log.append(b"1")
        log._database.execute("PRAGMA max_page_count = 10")
        with pytest.raises(NotAccepted, match="Free some space"):
            await log.extend([b"lost", bytes(2**20)])
        assert (await log.extend([b"2", b"3"]), await log.last(), await log.append(b"4")) == (3, 3, 4)
        assert await payloads(log) == [b"1", b"2", b"3", b"4"]
        await log.close()

    asyncio.run(main())


@pytest.mark.parametrize("age_s", [0, 60])
@pytest.mark.parametrize("name", ["log.db", "log.db-wal"])
@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_log_takes_nothing_while_one_of_its_files_is_away(tmp_path, monkeypatch, age_s, name, is_replaced):
    file, away = tmp_path / name, tmp_path / "away"
    monkeypatch.setattr(sqlite, "time_ns", lambda: tmp_path.stat().st_ctime_ns + age_s * 10**9)

    async def main():
        async with open_log(tmp_path) as log:
            await log.append(b"a")
            checked_ns = tmp_path.stat().st_ctime_ns
            file.rename(away)
            if is_replaced:
                file.touch()
            # As the clock would have, in a folder of that age.
            while age_s and tmp_path.stat().st_ctime_ns == checked_ns:
                os.utime(tmp_path)
            for _ in range(2):
                with pytest.raises(NotAccepted, match=f"{name} was deleted or moved"):
                    await log.append(b"b")
            away.replace(file)
            await log.append(b"c")
            assert await payloads(log) == [b"a", b"c"]

    asyncio.run(main())


def test_a_linked_log_takes_nothing_once_its_file_in_another_folder_is_deleted(tmp_path, monkeypatch):
    (other := tmp_path / "other").mkdir()
    (tmp_path / "log.db").symlink_to(other / "log.db")
    monkeypatch.setattr(sqlite, "time_ns", lambda: tmp_path.stat().st_ctime_ns + 60 * 10**9)

    async def main():
        async with open_log(other) as log:
            await log.append(b"a")
        async with open_log(tmp_path) as log:
            await log.append(b"b")
            (other / "log.db").unlink()
            with pytest.raises(NotAccepted, match="was deleted or moved"):
                await log.append(b"c")

    asyncio.run(main())


@pytest.mark.parametrize(("age_s", "looks"), [(2, 5), (60, 1)])
def test_appends_look_at_the_wal_only_while_its_folder_could_change_unnoticed(tmp_path, monkeypatch, age_s, looks):
    paths, stat = [], os.stat
    monkeypatch.setattr(sqlite, "time_ns", lambda: stat(tmp_path).st_ctime_ns + age_s * 10**9)

    async def main():
        async with open_log(tmp_path) as log:
            monkeypatch.setattr(os, "stat", lambda path, **options: paths.append(path) or stat(path, **options))
            for _ in range(5):
                await log.append(b"a")
            assert paths.count(str(tmp_path / "log.db-wal")) == looks

    asyncio.run(main())
