"""Runs that wake together hold few journals at once, and none keeps the values that its function has received."""

import asyncio
import tracemalloc
from types import SimpleNamespace

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import virtual_node
from tests.effects.machines import pause

PAGES, PAGE_BYTES = 6, 400_000


def documents():
    """Return an app whose runs pass pages from step to step, wait, and then all meet in one step."""
    app, stored, meeting = App("documents"), asyncio.Semaphore(0), SimpleNamespace(barrier=None)

    async def fetch(number: int) -> str:
        return str(number) * PAGE_BYTES

    async def store(page: str) -> None:
        stored.release()

    async def publish() -> None:
        await meeting.barrier.wait()

    @app.workflow(reuse="never")
    async def document(flow: Flow) -> None:
        for number in range(PAGES):
            await flow.do(store, await flow.do(fetch, number))
        await flow.wait("approved", timeout_s=86_400)
        await flow.do(publish)

    @app.command
    def approve(count: int) -> None:
        for number in range(count):
            document.answer(str(number), "approved", True)

    return SimpleNamespace(**locals())


def peak_bytes(count):
    code = documents()

    async def main():
        code.meeting.barrier = asyncio.Barrier(count + 1)
        async with virtual_node(code.app):
            for number in range(count):
                await code.document.using(key=str(number)).start()
                for _ in range(PAGES):
                    await code.stored.acquire()
            await pause(60)
            tracemalloc.start()
            try:
                await code.approve.call(count)
                # A limit on running activations would never let them all get here.
                await code.meeting.barrier.wait()
                return tracemalloc.get_traced_memory()[1]
            finally:
                tracemalloc.stop()

    return run_virtual(main())


def test_runs_that_wake_together_take_the_memory_of_a_few_journals():
    assert peak_bytes(16) < 8 * PAGES * PAGE_BYTES


def test_each_undo_gets_the_large_result_that_the_replay_has_dropped():
    app, results = App("scans"), []

    async def scan(letter: str) -> str:
        return letter * 5_000

    async def shred(letter: str) -> None:
        results.append(this_step().result)

    scan_later, shred_later = app.job(name="scan_later")(scan), app.job(name="shred_later")(shred)

    @app.workflow
    async def archive(flow: Flow) -> None:
        await flow.do(scan, "a", undo=shred)
        await flow.do(scan, "b", undo=shred)
        await flow.do(scan_later, "c", undo=shred_later)
        await flow.sleep(60)
        raise Refuse("illegible")

    with app.test() as test:
        archive.start_sync()
        test.advance(minutes=2)
    assert results == [letter * 5_000 for letter in "cba"]
