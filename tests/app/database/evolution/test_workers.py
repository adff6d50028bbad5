"""Older code leaves the work that it would misread to newer code, and uses no try."""

import asyncio

import pytest

from ropewalk import App, Flow
from ropewalk.app import Migration
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import Poll, SplitQueue
from ropewalk.coordination.jobs.worker import running_jobs
from ropewalk.coordination.workflows.flow import STEP, Step
from ropewalk.coordination.workflows.limits import ACTIVATION_TRIES
from ropewalk.errors import NotAccepted
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_matrix import CENTS, STATE, IntEnum, data, model, release
from tests.runtime.partition.test_leader import seconds_pass

GROWN = IntEnum("State", "NEW PAID LOST")
OLD = data(x=STATE)(STATE.NEW)


@pytest.mark.parametrize("place", ["timer", "job", "run", "plain_step", "job_step", "answer"])
@pytest.mark.parametrize(
    ("value", "waits"),
    [
        (data(x=STATE, note=(str, ""))(STATE.NEW, "gift"), True),
        (data(x=GROWN)(GROWN.LOST), True),
        (data(x=GROWN, note=(str, ""))(GROWN.NEW), False),
    ],
)
def test_after_a_rollback_only_the_work_that_would_lose_a_part_waits(place, value, waits):
    old, new = (release(place, each, is_first=True) for each in (OLD, value))
    # A release differs in more than the types that only its workflow's body names.
    new.app.query(name="added")(new.read.function)
    with old.app.test() as test:
        test.restart(new.app)
        run = new.workflow.start_sync() if new.workflow else new.write.call_sync(7)
        if place == "answer":
            run.answer_sync("fee", value)
        test.restart(old.app)
        test.advance(seconds=3_610)
        assert old.seen == [OLD] * (not waits)
        test.restart(new.app)
        test.advance(minutes=5)
        assert new.seen == [value] * waits


def findings_of(node):
    machines = [each.partition.machine for each in node.companions["shop-jobs"].local_replicas]
    return [each.reason for machine in machines for each in machine.findings(0) if each.kind == "declined_jobs"]


@pytest.mark.parametrize(
    ("place", "value", "migrations", "reason"),
    [
        ("job", model(x=int, y=(int, 0))(x=5, y=1), (), "lacks the field `y`"),
        ("job", model(x=int)(x=500), CENTS, "migration 1"),
        ("run", model(x=int)(x=500), CENTS, "migration 1"),
        ("job", model(x=int)(x=5), [Migration(1, "read")], ""),
    ],
)
def test_an_old_worker_leaves_a_current_job_to_others(place, value, migrations, reason, monkeypatch):
    old, new = release(place, model(x=int)(x=5), is_first=True), release(place, value, migrations, is_first=False)

    async def main():
        monkeypatch.setattr("time.time_ns", virtual_loop().now_ns)
        async with new.app.open(MemoryEngine(), work=False) as node:
            await seconds_pass(1)
            if not migrations:
                await submit(node, SplitQueue("take"))
            run = await new.function.start(value)
            async with running_jobs(node, kinds_of(old.app.code)):
                await seconds_pass(5)
            assert [reason in each for each in findings_of(node)] == [True] * bool(reason)
            async with running_jobs(node, kinds_of(new.app.code)):
                await run.result()
                await seconds_pass(1)
            assert findings_of(node) == []

    run_virtual(main())
    assert (old.seen, new.seen) == (([], [value]) if reason else ([old.value], []))


@pytest.mark.parametrize(
    ("value", "migrations", "count"), [(OLD, (), 1), (OLD, CENTS, 0), (data(x=GROWN)(GROWN.NEW), (), 0)]
)
def test_a_worker_without_stamps_gets_jobs_only_while_their_types_are_unchanged(value, migrations, count):
    with release("job", OLD, is_first=True).app.test(work=False) as test:
        test.restart((new := release("job", value, migrations, is_first=False)).app)
        new.function.start_sync(value)
        assert len(test._worker.submit(Poll("0.5.0", ["take"], 9, 1_000)).jobs) == count


def test_an_old_worker_that_always_asks_first_does_not_keep_a_job_from_a_new_one():
    with (new := release("job", OLD, CENTS, is_first=False)).app.test(work=False) as test:
        new.function.start_sync(OLD)
        polls = Poll("old", ["take"], 9, 9_000), Poll("new", ["take"], 9, 9_000, release=new.app.code.release)
        for counts in [0, 0], [0, 1]:
            assert [len(test._worker.submit(each).jobs) for each in polls] == counts
            test.advance(seconds=2)


def test_an_old_worker_pauses_while_its_queue_is_kept_for_a_busy_new_one(monkeypatch):
    old, new = release("job", OLD, is_first=True), release("job", OLD, CENTS, is_first=False)

    async def main():
        monkeypatch.setattr("time.time_ns", virtual_loop().now_ns)
        async with new.app.open(MemoryEngine(), work=False) as node:
            await seconds_pass(1)
            await new.function.start(OLD)
            async with running_jobs(node, kinds_of(old.app.code)) as worker:
                await seconds_pass(2)
                await submit(node, Poll("busy", ["take"], 0, 9_000, release=new.app.code.release))
                await seconds_pass(10)
                assert 20 < worker._polls < 100

    run_virtual(main())


@pytest.mark.parametrize("kind", ["command", "query"])
def test_a_job_waits_for_a_leader_that_has_the_function_that_it_calls(kind):
    old, new = (release("timer", OLD, is_first=True) for _ in range(2))

    @getattr(new.app, kind)
    def added() -> int:
        return 7

    async def main():
        new.app.code.has_peers = True
        async with old.app.open(MemoryEngine()) as node, asyncio.TaskGroup() as tasks:
            backend, call = EmbeddedBackend(node), added.call_from(b"{}")
            with pytest.raises(NotAccepted, match="Finish the deploy"):
                await backend.call(added, call, Options())
            STEP.set(Step("job:1", node, "job:1"))
            in_job = tasks.create_task(backend.call(added, call, Options()))
            await seconds_pass(120)
            async with new.app.open(MemoryEngine()) as backend.node:
                assert await in_job == b"=7"

    run_virtual(main())


@pytest.mark.parametrize(
    ("options", "is_of_06"), [({"reuse": "new"}, False), ({"queued": ["paid"], "reuse": "same"}, True)]
)
def test_a_run_that_an_earlier_release_of_ropewalk_can_t_read_waits_and_uses_no_try(options, is_of_06):
    app = App("shop")

    @app.workflow(**options)
    async def fulfil(flow: Flow) -> None:
        pass

    with app.test(work=False) as test:
        fulfil.using(key="a").start_sync()
        queues = ["workflow/fulfil"]
        old = Poll("old", queues, 9, 9_000, release=app.code.release if is_of_06 else b"")
        for _ in range(2 * ACTIVATION_TRIES):
            test.advance(minutes=2)
            assert not test._worker.submit(old).jobs
        assert "can't read the run" in str([*test._partitions[1].machine.findings(0)])
        test.advance(minutes=2)
        newer = Poll("new", queues, 9, 9_000, release=app.code.release, reads=10 if is_of_06 else 0)
        assert len(test._worker.submit(newer).jobs) == 1
