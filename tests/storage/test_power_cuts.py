"""A power cut and a full disk lose no acknowledged write. Both happen to a real file system of the test's own.

Lost in a cut is all that the kernel had not written. Not modelled: torn sectors, and a drive that ignores a flush.
Run as a module, this file is the process whose power is cut.
"""

import asyncio
import errno
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from itertools import count
from pathlib import Path

import pytest

from ropewalk import open_node
from ropewalk.core.lsm.sstable import file_number
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown
from ropewalk.host.own_loops import claim_loop
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local import files, sqlite
from ropewalk.storage.local.inline_appends import InlineAppends
from ropewalk.storage.local.sqlite import SqliteEngine
from tests.storage.journals import BOUNDS, Note, journals, noted
from tests.storage.loop_disk import LoopDisk, loop_disk
from tests.support.waiting import pause

REPOSITORY = Path(__file__).parents[2]
WRITERS = 8
WRITES_BEFORE_A_CUT = 300

MOMENTS = {
    "under load": (sqlite.SqliteLog, "_append"),
    "after a file of the store is written": (files.FileSegmentStore, "put"),
    "after a file of the store is synced": (files.FileSegmentStore, "_sync"),
    "before a snapshot's folder is synced": (Path, "replace"),
    "after a snapshot is written": (files, "write_durably"),
    "after the log is trimmed": (sqlite.SqliteLog, "_trim_slice"),
    "after an obsolete file is deleted": (files.FileSegmentStore, "remove"),
}
"""The function after whose return the process freezes for the cut."""


def opened(folder: Path, *, on_disk: bool) -> AbstractAsyncContextManager[Node]:
    """Open a node. With `on_disk`, it writes on the event loop, however slow the disk is."""
    if on_disk:
        claim_loop(asyncio.get_running_loop())
    engine = SqliteEngine(folder / "data", InlineAppends(now_s=float))
    return open_node(journals(on_disk=on_disk), engine, bounds=BOUNDS, check=False)


async def read_all(folder: Path, *, on_disk: bool) -> list[int]:
    async with opened(folder, on_disk=on_disk) as node:
        assert node.replicas[0].snapshot_failure is None
        return await noted(node)


async def write_until_frozen(folder: Path, moment: str, first: int, *, on_disk: bool) -> None:
    """Print each acknowledged number, and stop this process with SIGSTOP at the moment."""
    numbers, acknowledged = count(first), 0
    owner, name = MOMENTS[moment]
    usual = getattr(owner, name)

    def freeze_after(*args: object) -> object:
        result = usual(*args)
        if acknowledged >= WRITES_BEFORE_A_CUT and (owner is not Path or str(args[1]).endswith(".snapshot")):
            os.kill(os.getpid(), signal.SIGSTOP)
        return result

    async def write(node: Node) -> None:
        nonlocal acknowledged
        for number in numbers:
            await node.call(Note(number))
            os.write(sys.stdout.fileno(), b"%d\n" % number)
            acknowledged += 1

    setattr(owner, name, freeze_after)
    async with opened(folder, on_disk=on_disk) as node, asyncio.timeout(100):
        await asyncio.gather(*(write(node) for _ in range(WRITERS)))


def cut_at(disk: LoopDisk, moment: str, first: int, *, on_disk: bool, unsynced: str = "") -> list[int]:
    """Run a writer, cut the power at the moment, and return the numbers that were acknowledged."""
    arguments = [str(disk.folder), moment, str(first), "on_disk" if on_disk else "", unsynced]
    printed = disk.image.with_name("acknowledged.txt")
    with (
        printed.open("w") as output,
        subprocess.Popen([sys.executable, "-m", __name__, *arguments], cwd=REPOSITORY, stdout=output) as writer,
    ):
        try:
            ended = os.waitid(os.P_PID, writer.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT)
            assert ended is not None
            assert ended.si_code == os.CLD_STOPPED, f"the writer never came to the moment {moment!r}"
            disk.cut_power()
        finally:
            writer.kill()
    disk.restore_power()
    return [int(line) for line in printed.read_text().split()]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[LoopDisk]:
    with loop_disk(tmp_path, size_mib=32) as mounted:
        yield mounted


@pytest.mark.parametrize("on_disk", [False, True], ids=["in memory", "on disk"])
@pytest.mark.second_tier
def test_a_power_cut_loses_and_repeats_no_acknowledged_write(on_disk: bool, disk: LoopDisk) -> None:
    acknowledged: set[int] = set()
    for number, moment in enumerate(MOMENTS):
        # Each writer starts from what the last cut left.
        acknowledged.update(cut_at(disk, moment, number * 1_000_000, on_disk=on_disk))
    found = asyncio.run(read_all(disk.folder, on_disk=on_disk))
    assert len(found) == len(set(found))
    assert acknowledged <= set(found)
    assert len(found) <= len(acknowledged) + WRITERS * len(MOMENTS)
    numbers = [file_number(file.stem) or 0 for file in disk.folder.rglob("*.sst.blob")]
    assert max(numbers) > 2 * len(numbers), "most files were compacted away"


@pytest.mark.parametrize(
    ("unsynced", "moment"), [("log", "under load"), ("files", "after the log is trimmed")], ids=["log", "files"]
)
def test_without_syncs_a_power_cut_loses_acknowledged_writes(unsynced: str, moment: str, disk: LoopDisk) -> None:
    """The control: if this lost nothing, the cuts would prove nothing."""
    acknowledged = cut_at(disk, moment, 0, on_disk=True, unsynced=unsynced)
    try:
        found = asyncio.run(read_all(disk.folder, on_disk=True))
    except Damaged:
        found = []
    assert set(acknowledged) - set(found)


def fill(file: Path, *, leaving_bytes: int) -> None:
    with file.open("wb", buffering=0) as ballast, pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):  # noqa: PT012
        for _ in count():
            os.posix_fallocate(ballast.fileno(), ballast.seek(0, os.SEEK_END), 4_096)
    os.truncate(file, file.stat().st_size - leaving_bytes)


def test_a_full_disk_refuses_writes_with_the_reason_and_loses_nothing(disk: LoopDisk) -> None:
    acknowledged: list[int] = []
    numbers, ballast = count(), disk.folder / "ballast"

    async def write(node: Node, number: int) -> None:
        await node.call(Note(number), request_id=f"note-{number}")
        acknowledged.append(number)

    async def write_patiently(node: Node, number: int) -> None:
        while number not in acknowledged:
            try:
                await write(node, number)
            except NotAccepted, OutcomeUnknown:
                await pause()

    async def main() -> None:
        async with asyncio.timeout(120), opened(disk.folder, on_disk=True) as node:
            while len(acknowledged) < WRITES_BEFORE_A_CUT:
                await write(node, next(numbers))
            fill(ballast, leaving_bytes=65_536)
            # The log reuses its space, so the store's files may fail first, while a call is in flight.
            reason = r"(?i)disk is full|no space left"
            with pytest.raises((NotAccepted, OutcomeUnknown), match=reason) as refusal:  # noqa: PT012
                while True:
                    await write(node, refused := next(numbers))
            assert str(disk.folder) in str(refusal.value)
            ballast.unlink()
            await write_patiently(node, refused)
            for _ in range(WRITES_BEFORE_A_CUT):
                await write_patiently(node, next(numbers))
            assert await noted(node) == acknowledged
            # It stops while the disk is full, so its last snapshot fails.
            fill(ballast, leaving_bytes=0)
        ballast.unlink()
        assert await read_all(disk.folder, on_disk=True) == acknowledged

    asyncio.run(main())


def run_writer(folder: str, moment: str, first: str, on_disk: str, unsynced: str) -> None:
    if unsynced == "log":
        sqlite._SETUP = sqlite._SETUP.replace("synchronous = FULL", "synchronous = OFF")
    if unsynced:
        os.fsync = lambda _: None  # type: ignore[assignment]
    asyncio.run(write_until_frozen(Path(folder), moment, int(first), on_disk=bool(on_disk)))


if __name__ == "__main__":
    run_writer(*sys.argv[1:])
