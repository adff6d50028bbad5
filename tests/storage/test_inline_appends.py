"""Small records are written on the event loop only if that is Ropewalk's own, and only while the disk is fast."""

import asyncio
import threading
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from ropewalk import App
from ropewalk.host.own_loops import claim_loop, is_own_loop
from ropewalk.storage.local.inline_appends import SMALL_BYTES_MAX, InlineAppends
from ropewalk.storage.local.sqlite import SqliteLog
from tests.storage.conformance.ports import payloads
from tests.support.waiting import until


class Disk:
    """A simulated clock, which each append moves by `sync_s`. `places` has where each one has run."""

    def __init__(self, folder):
        self.folder, self.sync_s, self.elapsed_s, self.places = folder, 0.0002, 0.0, []
        self.inline = InlineAppends(now_s=lambda: self.elapsed_s)

    @asynccontextmanager
    async def log(self, name="log.db"):
        """Yield a log that has shown the disk's speed."""

        def trace(statement):
            if statement.startswith("INSERT INTO log"):
                self.elapsed_s += self.sync_s
                self.places.append("thread" if threading.current_thread() is log._thread._thread else "loop")

        log = SqliteLog(self.folder / name, self.inline)
        log._database.set_trace_callback(trace)
        try:
            await self.append(log, 20)
            yield log
        finally:
            await log.close()

    async def append(self, log, count, payload=b"small"):
        """Append records as a lone caller does, and return where each was written."""
        self.places.clear()
        for _ in range(count):
            await log.append(payload)
            await asyncio.sleep(0)
        return [*self.places]


def on_own_loop(main):
    with asyncio.Runner() as runner:
        claim_loop(runner.get_loop())
        runner.run(main)


def test_only_small_records_are_written_on_the_loop(tmp_path):
    async def main(disk):
        async with disk.log() as log:
            assert disk.places[0] == "thread"
            assert await disk.append(log, 3, bytes(SMALL_BYTES_MAX)) == ["loop"] * 3
            assert await disk.append(log, 3, bytes(SMALL_BYTES_MAX + 1)) == ["thread"] * 3
            assert [*map(len, await payloads(log))][20:] == [SMALL_BYTES_MAX] * 3 + [SMALL_BYTES_MAX + 1] * 3

    on_own_loop(main(Disk(tmp_path)))


def test_nothing_is_written_on_a_users_loop(tmp_path):
    async def main(disk):
        async with disk.log() as log:
            assert await disk.append(log, 30) == ["thread"] * 30

    asyncio.run(main(Disk(tmp_path)))


@pytest.mark.parametrize(("sync_s", "blocked"), [(60, 1), (0.02, 1), (0.005, 4), (0.002, 14)])
def test_a_disk_that_stalls_blocks_the_loop_briefly_for_all_its_logs_and_may_recover(tmp_path, sync_s, blocked):
    async def main(disk):
        async with disk.log("first.db") as first, disk.log("second.db") as second:
            disk.sync_s = sync_s
            places = await disk.append(first, 20) + await disk.append(second, 5)
            assert 1 <= places.count("loop") <= blocked
            assert places == sorted(places)
            disk.sync_s = 0.0002
            assert (await disk.append(second, 200))[-1] == "loop"

    on_own_loop(main(Disk(tmp_path)))


def test_one_append_blocks_a_turn_of_the_loop(tmp_path):
    async def main(disk):
        async with disk.log("first.db") as first, disk.log("second.db") as second:
            disk.places.clear()
            await asyncio.gather(first.append(b"a"), second.append(b"b"))
            await first.append(b"c")
            await first.append(b"d")
            assert disk.places == ["loop", "thread", "loop", "thread"]

    on_own_loop(main(Disk(tmp_path)))


def test_an_append_waits_for_the_work_of_a_cancelled_caller(tmp_path):
    async def main(disk):
        async with disk.log() as log, asyncio.TaskGroup() as tasks:
            begun, may_end = threading.Event(), threading.Event()
            work = log._thread.do(lambda: begun.set() or may_end.wait())
            await until(begun.is_set)
            work.cancel()
            appending = tasks.create_task(disk.append(log, 1))
            await asyncio.sleep(0)
            may_end.set()
            assert await appending == ["thread"]

    on_own_loop(main(Disk(tmp_path)))


@pytest.mark.parametrize("large_every", [0, pytest.param(7, marks=pytest.mark.second_tier)])
def test_no_append_on_the_loop_makes_a_checkpoint(tmp_path, large_every):
    """Only a checkpoint writes to the database's own file."""

    async def main(disk):
        async with disk.log() as log:
            await log._run(lambda: log._database.execute("PRAGMA synchronous = OFF"))
            on_loop = 0
            for number in range(1, 1_500):
                await until(lambda: log._thread.is_idle, every_s=0)
                changed, may_end = file.stat().st_mtime_ns, threading.Event()
                # The thread's own checkpoint waits for the comparison.
                log._checkpoint = lambda may_end=may_end: may_end.wait() and SqliteLog._checkpoint(log)
                try:
                    if await disk.append(log, 1, bytes(SMALL_BYTES_MAX)) == ["loop"]:
                        on_loop += 1
                        assert file.stat().st_mtime_ns == changed
                finally:
                    may_end.set()
                if large_every and number % large_every == 0:
                    await log.append(bytes(300_000))
                    if number % (30 * large_every) == 0:
                        await log.trim(through=number)
            assert on_loop > 1_000

    file = Path(tmp_path, "log.db")
    on_own_loop(main(Disk(tmp_path)))


def test_a_blocking_open_has_a_loop_of_its_own_and_an_asynchronous_one_has_not(tmp_path):
    app = App("loops")

    @app.query
    def is_own() -> bool:
        return is_own_loop(asyncio.get_running_loop())

    async def main():
        async with app.open(f"sqlite:{tmp_path}"):
            return await is_own.call()

    assert not asyncio.run(main())
    with app.open(f"sqlite:{tmp_path}"):
        assert is_own.call_sync()
