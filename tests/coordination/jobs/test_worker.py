"""Workers on nodes and in other processes: results, failures, cancellation and shutdown."""

import asyncio
import time
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from ropewalk import open_node
from ropewalk.coordination.jobs import JobKind, JobState, QueueSettings, running_jobs, with_jobs
from ropewalk.coordination.jobs.client import await_end, read, submit
from ropewalk.coordination.jobs.limits import POLL_BYTES, STAMP_BYTES_MAX
from ropewalk.coordination.jobs.messages import AttemptOutcome, CancelJobs, Enqueue, GetJob, JobView, Stamped
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.errors import Rejected
from ropewalk.http import serving
from ropewalk.runtime.service.extensions import extend
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import VirtualLoop, run_virtual, virtual_loop
from tests.runtime.served import counters
from tests.support.waiting import pause, until


def kind(handler, *, timeout_s: float | None = None, **rules: int) -> JobKind:
    return JobKind(QueueSettings("mail", **{"pause_ns": 1_000, **rules}), handler, timeout_s)


@asynccontextmanager
async def node_with(mail: JobKind, engine=None, *, works: bool = True):
    service = extend(with_jobs(counters(), mail), RUNS_JOBS.to(works))
    loop = asyncio.get_running_loop()
    clock_ns = loop.now_ns if isinstance(loop, VirtualLoop) else time.time_ns
    opened = open_node(service, engine or SharedMemory().engine(), check=False, clock_ns=clock_ns)
    async with asyncio.timeout(90), opened as node:
        yield node


async def run(node, id_: str, arguments: bytes = b"{}") -> JobView:
    await submit(node, Enqueue(id_, "mail", arguments))
    return await await_end(node, id_, wait_s=60)


class Endless:
    """A handler that runs until it is cancelled."""

    def __init__(self) -> None:
        self.began, self.stopped = asyncio.Event(), asyncio.Event()

    async def __call__(self, *_) -> bytes:
        self.began.set()
        try:
            return await asyncio.Future()
        finally:
            self.stopped.set()


def test_whatever_a_job_raises_costs_only_its_own_attempt() -> None:
    async def mail(_, job) -> bytes:
        if job.attempt == 2:
            return b"1"
        errors = {
            "exit": SystemExit(3),
            "cancel": asyncio.CancelledError(),
            "no": Rejected("No."),
            "x": OSError("\udc80"),
        }
        raise errors[job.id]

    async def main() -> None:
        async with node_with(kind(mail)) as node:
            jobs = [await run(node, id_) for id_ in ("exit", "cancel", "x", "no")]
        assert [(job.state, job.failures) for job in jobs] == [*3 * [(JobState.DONE, 1)], (JobState.REJECTED, 0)]
        assert jobs[2].attempts[0].error.startswith("OSError: ")
        assert "in mail" in jobs[2].attempts[0].error

    run_virtual(main())


def test_an_attempt_that_takes_too_long_fails() -> None:
    async def main() -> None:
        async with node_with(kind(Endless(), timeout_s=0.01, tries=2)) as node:
            job = await run(node, "a")
        assert (job.state, job.error) == (JobState.FAILED, "TimeoutError: The attempt took more than 0.01 s.")

    run_virtual(main())


def test_at_once_holds_over_two_nodes_and_a_remote_worker() -> None:
    running, most, calls = set(), [0], []

    async def mail(_, job) -> bytes:
        running.add(job.id)
        calls.append(job.id)
        most[0] = max(most[0], len(running))
        await until(lambda: most[0] >= 3)
        await pause()
        running.remove(job.id)
        return job.arguments

    async def main() -> None:
        shared, limited = SharedMemory(), kind(mail, at_once=3)
        async with (
            node_with(limited, shared.engine()),
            node_with(limited, shared.engine()) as node,
            serving(node, port=0) as url,
            running_jobs(url, [limited]),
        ):
            jobs = await asyncio.gather(*(run(node, str(number), b"%d" % number) for number in range(60)))
        assert [job.result for job in jobs] == [b"%d" % number for number in range(60)]
        assert (most[0], len(calls)) == (3, 60)

    asyncio.run(main())


def test_a_cancelled_job_is_stopped() -> None:
    async def main() -> None:
        endless = Endless()
        async with node_with(kind(endless), works=False) as node, running_jobs(node, [kind(endless)], lease_s=5):
            await submit(node, Enqueue("a", "mail", b"{}"))
            await endless.began.wait()
            await submit(node, CancelJobs(["a"]))
            assert (await await_end(node, "a", wait_s=60)).state is JobState.CANCELLED
            assert endless.stopped.is_set()

    run_virtual(main())


def test_a_worker_that_is_cut_off_stops_its_jobs() -> None:
    async def main() -> None:
        endless = Endless()
        async with node_with(kind(endless), works=False) as node:
            server = serving(node, port=0)
            async with running_jobs(await server.__aenter__(), [kind(endless)], lease_s=2):
                await submit(node, Enqueue("a", "mail", b"{}"))
                await endless.began.wait()
                await server.__aexit__(None, None, None)
                await endless.stopped.wait()

    asyncio.run(main())


def test_a_stopping_worker_hands_back_what_it_cannot_finish() -> None:
    async def main() -> None:
        endless = Endless()
        async with node_with(kind(endless), works=False) as node:
            async with running_jobs(node, [kind(endless)], grace_s=0.01):
                await submit(node, Enqueue("a", "mail", b"{}"))
                await endless.began.wait()
            job = await read(node, GetJob("a"), JobView)
        assert (job.state, job.failures, job.attempts[0].outcome) == (JobState.WAITING, 0, AttemptOutcome.RELEASED)

    run_virtual(main())


def test_a_stopping_node_finishes_its_jobs_and_records_their_results() -> None:
    async def main() -> None:
        began, may_end, shared = asyncio.Event(), asyncio.Event(), SharedMemory()

        async def mail(*_) -> bytes:
            began.set()
            await may_end.wait()
            return b"1"

        async with node_with(kind(mail), shared.engine()) as node:
            await submit(node, Enqueue("a", "mail", b"{}"))
            await began.wait()
            asyncio.get_running_loop().call_later(5, may_end.set)
        async with node_with(kind(mail), shared.engine(), works=False) as node:
            assert (await read(node, GetJob("a"), JobView)).result == b"1"

    run_virtual(main())


def test_a_job_that_blocks_its_worker_for_longer_than_a_lease_uses_up_its_tries() -> None:
    async def mail(*_) -> bytes:
        virtual_loop().leap(16)
        return await asyncio.Future()

    async def main() -> None:
        async with node_with(kind(mail, tries=2)) as node:
            job = await run(node, "a")
        assert [each.outcome for each in job.attempts] == 2 * [AttemptOutcome.LOST]

    run_virtual(main())


def test_large_results_do_not_pile_up_in_a_worker() -> None:
    async def main() -> None:
        unreported = []

        async def mail(*_) -> bytes:
            unreported.append(len(worker._results))
            return bytes(130_000)

        async with (
            node_with(kind(mail), works=False) as node,
            running_jobs(node, [kind(mail)], concurrency=10) as worker,
        ):
            await asyncio.gather(*(run(node, str(number)) for number in range(40)))
        assert max(unreported) < 10

    run_virtual(main())


def test_a_worker_takes_no_more_jobs_than_its_heartbeat_can_list() -> None:
    began_s = []

    async def mail(*_) -> bytes:
        began_s.append(virtual_loop().time())
        return await asyncio.sleep(4, b"1")

    async def main() -> None:
        ids = [f"{number:01000}" for number in range(300)]
        async with node_with(kind(mail), works=False) as node:
            await asyncio.gather(*(submit(node, Enqueue(id_, "mail", b"{}")) for id_ in ids))
            async with running_jobs(node, [kind(mail)], concurrency=2_000):
                job = await await_end(node, ids[-1], wait_s=60)
        assert job.state is JobState.DONE
        assert sum(each < began_s[0] + 4 for each in began_s) * 1_000 <= POLL_BYTES // 2

    run_virtual(main())


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_report_that_the_queue_rejects_fails_only_its_own_job(is_remote) -> None:
    calls, all_began = [], asyncio.Barrier(9)

    async def mail(_, job):
        calls.append(job.id)
        await all_began.wait()
        return {"2": ["no bytes"], "7": Stamped(b"1", bytes(STAMP_BYTES_MAX + 1))}.get(job.id, b"1")

    async def main() -> list[JobView]:
        async with node_with(kind(mail), works=False) as node, AsyncExitStack() as stack:
            at = await stack.enter_async_context(serving(node)) if is_remote else node
            async with running_jobs(at, [kind(mail)], lease_s=600):
                return await asyncio.gather(*(run(node, str(number)) for number in range(9)))

    jobs = asyncio.run(main())
    failed = {job.id: job.error for job in jobs if job.state is not JobState.DONE}
    assert [*failed] == ["2", "7"]
    assert len(calls) == 9
    assert failed["7"].startswith("UnstorableResult: The job ran, but the queue can't take its result: ")
