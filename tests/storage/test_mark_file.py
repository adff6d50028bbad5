"""A log that lost its end is refused; a mark that is old, torn or missing raises no alarm."""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from ropewalk.core.chain import Head, Position
from ropewalk.core.codec import Kind, Record, encode_record
from ropewalk.core.partition import Partition
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.recovery import load_snapshot
from ropewalk.runtime.replicas.audit import audit
from ropewalk.storage.local.sqlite import FileMarker, SqliteEngine
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.high_water_mark import Mark
from tests.runtime.counter import counter
from tests.storage.conformance.ports import payloads

RECORDS = 30


async def answer_records(folder: Path) -> None:
    """Append records that follow each other, and mark each as a leader does before it answers."""
    storage = await SqliteEngine(folder).open("counter", 0)
    head = Head()
    for _ in range(RECORDS):
        payload, checksum = encode_record(Record(Kind.TERM, 1, 1, 1, head, b"w" * 16))
        head = Head(await storage.log.append(payload), checksum)
        storage.mark.write(head.position, b"results")


def killed_while_answering(folder: Path) -> Path:
    """Return the folder of a partition whose process was killed: its newest records are in log.db-wal."""
    program = f"import asyncio, os, signal; from pathlib import Path; from {__name__} import answer_records\n"
    program += f"asyncio.run(answer_records(Path({str(folder)!r}))); os.kill(os.getpid(), signal.SIGKILL)"
    ended = subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[2], check=False, timeout=60)
    assert ended.returncode == -signal.SIGKILL
    return folder / "counter/0000"


def damage_end(log: Path) -> None:
    """Change one bit in the last third of the newest records."""
    with log.open("r+b") as file:
        place = os.fstat(file.fileno()).st_size * 2 // 3
        file.seek(place)
        changed = file.read(1)[0] ^ 1
        file.seek(place)
        file.write(bytes([changed]))


async def opened(folder: Path) -> tuple[Storage, SqliteEngine]:
    engine = SqliteEngine(folder)
    return await engine.open("counter", 0), engine


def recover(folder: Path) -> Position:
    async def main() -> Position:
        storage, engine = await opened(folder)
        try:
            await load_snapshot(Partition(counter()), storage)
            return await storage.log.last()
        finally:
            await engine.close()

    return asyncio.run(main())


def damages(folder: Path) -> list[str]:
    async def main() -> list[str]:
        storage, engine = await opened(folder)
        audited = await audit(storage)
        await engine.close()
        return audited.damages

    return asyncio.run(main())


def test_a_log_whose_newest_records_are_damaged_is_refused_until_the_mark_is_removed(tmp_path: Path) -> None:
    partition = killed_while_answering(tmp_path)
    damage_end(partition / "log.db-wal")
    damaged = (partition / "log.db-wal").read_bytes()
    for _ in range(2):
        with pytest.raises(
            Damaged, match=rf"\d+ acknowledged records are missing .* had answers up to position {RECORDS}\."
        ):
            recover(tmp_path)
    assert [f"remove the file {partition}/mark" in damage for damage in damages(tmp_path)] == [True]
    assert (partition / "log.db-wal.kept").read_bytes() == damaged, "what is left can still be looked at"
    (partition / "mark").unlink()
    assert 0 < recover(tmp_path) < RECORDS
    assert damages(tmp_path) == []


def test_a_log_that_goes_on_after_it_was_only_read_loses_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        for life in range(4):
            storage, engine = await opened(tmp_path)
            assert len(await payloads(storage.log)) == RECORDS + life // 2
            if life % 2:
                await storage.log.append(b"next")
            await engine.close()

    killed_while_answering(tmp_path)
    asyncio.run(main())


def test_a_log_that_is_deleted_is_refused_though_nothing_else_is_kept(tmp_path: Path) -> None:
    partition = killed_while_answering(tmp_path)
    for path in partition.glob("log.db*"):
        path.unlink()
    with pytest.raises(Damaged, match=f"{RECORDS} acknowledged records are missing .* it ends at position 0,"):
        recover(tmp_path)


def test_a_sound_log_opens_with_any_older_mark_and_with_none(tmp_path: Path) -> None:
    partition = killed_while_answering(tmp_path)
    assert recover(tmp_path) == RECORDS
    mark = FileMarker(partition / "mark")
    mark.write(Position(3), b"an older one")
    mark.close()
    assert recover(tmp_path) == RECORDS
    (partition / "mark").unlink()
    assert recover(tmp_path) == RECORDS
    assert damages(tmp_path) == []


def test_a_torn_write_leaves_the_mark_before(tmp_path: Path) -> None:
    path = tmp_path / "mark"
    marker = FileMarker(path)
    marker.write(Position(1), b"first")
    before = path.read_bytes()
    marker.write(Position(2), b"second")
    whole = path.read_bytes()
    marker.close()
    changed = [place for place in range(len(whole)) if whole[place : place + 1] != before[place : place + 1]]
    for place in changed:
        path.write_bytes(whole[:place] + bytes([whole[place] ^ 1]) + whole[place + 1 :])
        assert FileMarker(path).read() in (Mark(Position(1), b"first"), Mark(Position(2), b"second"))
    path.write_bytes(b"?" * len(whole))
    assert FileMarker(path).read() is None


def test_a_mark_that_can_not_be_written_disturbs_nobody(tmp_path: Path) -> None:
    shutil.rmtree(tmp_path)
    marker = FileMarker(tmp_path / "mark")
    marker.write(Position(1), b"")
    assert marker.read() is None
    tmp_path.mkdir()
    marker.write(Position(2), b"")
    assert marker.read() == Mark(Position(2), b"")
