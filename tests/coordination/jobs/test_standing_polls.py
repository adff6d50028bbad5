"""An idle worker's poll waits at the leader, and is written with the next job."""

import asyncio
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from ropewalk import App, open_node
from ropewalk.coordination.jobs import JobState, running_jobs, with_jobs
from ropewalk.coordination.jobs.client import await_end, queue_of, read, router_of, submit, submit_all
from ropewalk.coordination.jobs.messages import AttemptOutcome, Enqueue, GetJob, JobView, Poll
from ropewalk.coordination.jobs.service import RUNS_JOBS
from ropewalk.coordination.jobs.standing_polls import STANDING_POLL, StandingPoll
from ropewalk.errors import Rejected
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.http import serving
from ropewalk.http.clients.client import connect
from ropewalk.http.endpoints import CallOptions
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.service.extensions import extend
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.callables.jobs.test_queue_splits import split
from tests.coordination.jobs.test_machine import Queue, S
from tests.coordination.jobs.test_worker import kind, node_with, run
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.served import counters
from tests.support.waiting import until

POLL = Poll("ada", ["mail"], 10, 15_000, number=1)


async def echo(_, job) -> bytes:
    return job.arguments


def mail(id_: str, **fields) -> Enqueue:
    return Enqueue(id_, "mail", b"{}", **fields)


def has_standing_poll(node) -> bool:
    return replica_of(queue_of(node)).record_hook is not None


def began_with_its_enqueue(job: JobView) -> bool:
    return job.attempts[0].began_ns == job.enqueued_ns


@asynccontextmanager
async def without_workers(**rules):
    """Yield a node, and a function that leaves a poll there and returns the task for the ids of its jobs."""

    async def leased(poll: Poll, terms: CallOptions) -> list[str]:
        return [job.id for job in (await STANDING_POLL.give(node, StandingPoll(poll, 5), terms)).jobs]

    async def stand(poll: Poll = POLL, **terms):
        task = tasks.create_task(leased(poll, CallOptions(**terms)))
        await passed(0.1)
        return task

    async with node_with(kind(echo, **rules), works=False) as node, open_tasks() as tasks:
        await passed(1)
        yield node, stand


@pytest.mark.parametrize("is_split", [False, True])
def test_an_idle_job_takes_one_record_to_start_and_one_to_end(is_split) -> None:
    async def main() -> None:
        async with node_with(kind(echo)) as node:
            await run(node, "first")
            if is_split:
                await split(node, "mail")
            partition = replica_of(await router_of(node).partition(int(is_split))).partition
            for idle_s in 7, 0.5, 21:
                await passed(idle_s)
                before = partition.applied.position
                await submit(node, mail(str(idle_s)))
                await passed(0.1)
                assert partition.applied.position - before == 2
                assert (await read(node, GetJob(str(idle_s), "mail"), JobView)).state is JobState.DONE

    run_virtual(main())


def test_a_job_that_a_command_enqueues_is_leased_with_its_message() -> None:
    app = App("post")

    @app.job(reuse="same")
    async def send() -> None:
        pass

    @app.command
    def order() -> None:
        send.using(key="a").enqueue()

    async def main() -> None:
        async with app.open("memory:") as node:
            await passed(1)
            await order.call()
            await passed(1)
            assert began_with_its_enqueue(await read(node, GetJob("send:a"), JobView))

    run_virtual(main())


@pytest.mark.parametrize(
    ("rules", "leased"),
    [
        ({}, ["urgent", "a", "b"]),
        ({"at_once": 2}, ["urgent", "a"]),
        ({"rate": 1, "rate_period_ns": S}, ["urgent"]),
        ({"after_archive": True}, []),
        ({"tries": 1}, []),
    ],
)
def test_a_standing_poll_obeys_its_queues_rules(rules, leased) -> None:
    jobs = mail("a"), mail("later", due_ns=2**62), mail("b"), mail("urgent", priority=1)
    assert [job.id for job in Queue(**rules).do(*jobs, replace(POLL, is_standing=True)).jobs] == leased


def test_a_standing_poll_neither_takes_nor_passes_a_last_try() -> None:
    queue, standing = Queue(tries=2), replace(POLL, is_standing=True)
    jobs = mail("a"), mail("once").with_options(tries=1), mail("b")
    assert [job.id for job in queue.do(*jobs, standing).jobs] == ["a"]
    assert queue.take(lease_s=600) == ["once", "b"]
    queue.wait(30)
    assert queue.job("a").failures == 1
    assert not queue.do(mail("c"), replace(standing, number=2)).jobs
    assert queue.take() == ["a", "c"]


def test_a_record_of_version_6_has_no_standing_polls() -> None:
    assert Queue(6, tries=1).do(mail("a"), replace(POLL, is_standing=True)).jobs


def test_jobs_go_to_the_oldest_polls_of_their_queue_and_the_others_keep_waiting() -> None:
    async def main() -> None:
        async with without_workers() as (node, stand):
            polls = [await stand(replace(POLL, queues=["sms"]))]
            polls += [await stand(replace(POLL, worker=name, limit=2)) for name in ("ben", "cy", "di")]
            await submit_all(node, [mail("a"), mail("b"), mail("c")])
            await submit(node, mail("later", due_ns=2**62))
            await submit(node, mail("d"))
            assert await asyncio.gather(*polls) == [[], ["a", "b"], ["c"], ["d"]]
            assert not has_standing_poll(node)

    run_virtual(main())


@pytest.mark.parametrize(("tries", "outcomes"), [(1, ["done"]), (2, ["lost", "done"])])
def test_a_frozen_worker_does_not_use_up_a_job(tries, outcomes) -> None:
    async def main() -> None:
        async with without_workers(tries=tries) as (node, stand):
            await stand()
            async with running_jobs(node, [kind(echo)]):
                await passed(0.1)
                job = await run(node, "a")
        assert [each.outcome for each in job.attempts] == outcomes

    run_virtual(main())


def test_a_later_poll_withdraws_a_standing_one_or_gets_its_jobs() -> None:
    async def main() -> None:
        async with without_workers() as (node, stand):
            await stand()
            await submit(node, replace(POLL, number=2))
            await passed(0.1)
            assert not has_standing_poll(node)
            await stand(replace(POLL, number=3))
            await submit(node, mail("a"))
            [job] = (await submit(node, replace(POLL, number=4, limit=0))).jobs
            assert (job.id, job.attempt) == ("a", 1)

    run_virtual(main())


def test_a_job_gets_a_whole_lease_and_heartbeats_however_long_the_poll_has_stood() -> None:
    async def block(*_) -> bytes:
        virtual_loop().leap(14)
        await passed(30)
        return b"1"

    async def main() -> None:
        async with node_with(kind(block)) as node:
            await passed(4.5)
            job = await run(node, "a")
        assert [each.outcome for each in job.attempts] == [AttemptOutcome.DONE]

    run_virtual(main())


def test_a_job_is_handed_back_if_its_worker_turns_out_to_have_disconnected() -> None:
    async def is_gone() -> bool:
        return True

    async def main() -> None:
        async with without_workers() as (node, stand):
            poll = await stand(is_gone=is_gone)
            await submit(node, mail("a"))
            assert await poll == []
            job = await read(node, GetJob("a"), JobView)
        assert (job.state, job.failures) == (JobState.WAITING, 0)

    run_virtual(main())


def test_a_closed_connection_withdraws_its_poll() -> None:
    async def main() -> None:
        async with (
            node_with(kind(echo), works=False) as node,
            serving(node, port=0) as url,
            connect(url) as client,
        ):
            async with background_tasks(client.ask(STANDING_POLL, StandingPoll(POLL, 5))):
                await until(lambda: has_standing_poll(node))
            # The node sees the closed connection before it answers on another.
            with pytest.raises(Rejected, match="can only lease"):
                await client.ask(STANDING_POLL, StandingPoll(replace(POLL, holding=[("a", 1)]), 5))
            assert not has_standing_poll(node)

    asyncio.run(main())


def test_a_worker_finds_the_leader_among_followers_and_nodes_without_the_route() -> None:
    service = extend(with_jobs(counters(), kind(echo)), RUNS_JOBS.to(False))
    older = replace(service, operations=[each for each in service.operations if each.path != STANDING_POLL.path])

    async def main() -> None:
        shared = SharedMemory()
        async with (
            open_node(service, shared.engine(), check=False) as leader,
            open_node(service, shared.engine(), check=False) as follower,
            open_node(older, shared.engine(), check=False) as old,
            serving(old, port=0) as old_url,
            serving(follower, port=0) as follower_url,
            serving(leader, port=0) as leader_url,
            running_jobs([old_url, follower_url, leader_url], [kind(echo)]),
        ):
            ids = map(str, range(10_000))

            async def starts_at_once() -> bool:
                await leader.cluster.move(queue_of(leader).log_name, leader.cluster.name)
                await submit(follower, mail(id_ := next(ids)))
                job = await await_end(leader, id_, wait_s=60)
                assert job.state is JobState.DONE
                return began_with_its_enqueue(job)

            await until(starts_at_once, every_s=0.3)

    asyncio.run(main())


@pytest.mark.anyio
@pytest.mark.parametrize(
    ("patched", "value", "remedy"),
    [
        ("ropewalk.http.clients.client.RELEASE", "0.2", "Upgrade the worker to"),
        ("ropewalk.http.clients.client.RELEASE", "0.99", "Upgrade the node to 0.99"),
        ("ropewalk.coordination.jobs.worker.ACTIVATION_FORM", 12, "the worker runs 0.9 or earlier"),
    ],
)
async def test_a_worker_of_a_distant_release_is_refused_and_leases_nothing(monkeypatch, patched, value, remedy):
    monkeypatch.setattr(patched, value)
    async with node_with(kind(echo), works=False) as node, serving(node, port=0) as url:
        await submit(node, mail("a"))
        with pytest.raises(Rejected, match=remedy):
            async with running_jobs(url, [kind(echo)]):
                await asyncio.Event().wait()
        assert not (await read(node, GetJob("a"), JobView)).attempts
