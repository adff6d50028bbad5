"""Jobs and steps with `after_archive` start only when a restore would have them."""

from contextlib import AsyncExitStack
from types import SimpleNamespace

import pytest
from msgspec.msgpack import encode

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import AppUsageError
from ropewalk.coordination.jobs.client import read, submit
from ropewalk.coordination.jobs.messages import (
    CancelJobs,
    Enqueue,
    JobOptions,
    ListQueues,
    NoteArchived,
    QueueView,
    RetryJobs,
    SplitQueue,
)
from ropewalk.coordination.workflows.client import cancel
from ropewalk.core.machine import NO_ID, Batch, Request
from ropewalk.errors import Rejected
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual
from tests.coordination.jobs.test_machine import Queue
from tests.effects.machines import Machine, pause

STEPS = ["function", "held", "plain", "child"]


def shop(*, after_archive=True, on_effect=lambda: None):
    app, keys = App("shop"), []

    async def function(id: int) -> None:
        keys.append(this_step().key)
        on_effect()

    held, plain = app.job(name="held", after_archive=after_archive)(function), app.job(name="plain")(function)

    @app.workflow
    async def child(flow: Flow, id: int) -> None:
        await flow.do(function, id)

    @app.workflow(reuse="same")
    async def order(flow: Flow, step: str) -> None:
        target = {"function": function, "held": held, "plain": plain, "child": child}[step]
        await flow.do(target, 1, undo=plain if step == "plain" else function, after_archive=step != "held")
        await flow.wait("approve", timeout_s=3_600)

    return SimpleNamespace(app=app, keys=keys, held=held, plain=plain, order=order)


def reasons(node):
    return [each.reason.partition(", and ")[2] for each in health_of(node).attention if each.kind == "after_archive"]


@pytest.mark.parametrize("step", ["", *STEPS[:3]])
def test_a_restore_repeats_an_effect_with_its_key(step, tmp_path):
    async def story():
        machine = Machine(tmp_path)
        first, second = shop(on_effect=machine.kill), shop()
        async with machine.running(first.app):
            await pause(2)
            await (first.order.start(step) if step else first.held.start(1))
            await pause(2)
        await machine.replace_disk()
        async with machine.running(second.app):
            await pause(4)
        assert len(first.keys) == 1
        assert second.keys == first.keys

    run_virtual(story())


@pytest.mark.parametrize("step", STEPS)
def test_an_outage_holds_a_step_and_its_undo_without_a_slot_and_no_other_job(step, tmp_path):
    async def story():
        machine, code = Machine(tmp_path), shop()
        async with machine.running(code.app) as node:
            for action in lambda: code.order.using(key="a").start(step), lambda: cancel(node, "order:a", who="ada"):
                machine.bucket.is_down = True
                await action()
                await code.plain.call(1)
                await pause(9)
                assert (len(code.keys), reasons(node)) == (1, ["the archive is behind."])
                assert not any(each.running for each in await read(node, ListQueues(), list[QueueView]))
                machine.bucket.is_down = False
                await pause(8)
                assert (len(code.keys), reasons(node)) == (2, [])
                code.keys.clear()

    run_virtual(story())


def test_without_an_archive_work_waits_visibly_until_it_is_cancelled_or_loses_the_option(tmp_path, caplog):
    async def story():
        machine, code, changed = Machine(tmp_path), shop(), shop(after_archive=False)
        async with machine.running(code.app, archive=None) as node:
            job, run = await code.held.start(1), await code.order.start("function")
            await pause(1)
            assert reasons(node) == ["this node has no archive."] * 2
            await cancel(node, run.id, who="ada")
            with pytest.raises(Refuse, match="ancelled"):
                await run.result()
        without_job = App("shop")
        without_job.job(name="plain")(code.plain.function)
        with pytest.raises(Rejected, match="held"):
            await AsyncExitStack().enter_async_context(machine.running(without_job, archive=None))
        async with machine.running(changed.app, archive=None):
            await pause(1)
        assert (code.keys, changed.keys) == ([], [job.id])

    run_virtual(story())
    assert caplog.text.count("Start all nodes with --archive") == 2


def test_held_jobs_move_with_their_queue(tmp_path, monkeypatch):
    async def story():
        machine, code = Machine(tmp_path), shop()
        async with machine.running(code.app) as node:
            await pause(2)
            machine.bucket.is_down = True
            ids = [(await code.held.start(each)).id for each in range(7)]
            await submit(node, SplitQueue("held"))
            await pause(3)
            ids.append((await code.held.start(7)).id)
            await pause(1)
            assert (code.keys, len(node.companions["shop-jobs"].partitions)) == ([], 2)
            machine.bucket.is_down = False
            await pause(5)
            assert code.keys == ids
            for replica in node.companions["shop-jobs"].replicas:
                replica.partition.machine.check()

    monkeypatch.setattr("ropewalk.coordination.jobs.limits.JOB_TIMERS_FIRED_MAX", 3)
    run_virtual(story())


def test_a_node_learns_the_progress_of_another_that_writes_the_archive(tmp_path):
    async def story():
        machine, shared, writer, worker = Machine(tmp_path), SharedMemory(), shop(), shop()
        async with AsyncExitStack() as stack:
            for code in writer, worker:
                machine.disk = shared.engine()
                node = await stack.enter_async_context(machine.running(code.app, work=code is worker))
            await node.cluster.move("shop-jobs/0", node.cluster.name)
            machine.bucket.is_down = True
            await writer.held.start(1)
            await writer.order.start("function")
            await pause(5)
            assert (worker.keys, reasons(node)) == ([], ["the archive is behind."] * 2)
            machine.bucket.is_down = False
            await pause(8)
            assert len(worker.keys) == 2

    run_virtual(story())


def test_a_job_waits_for_its_own_position_and_again_after_a_retry():
    queue = Queue(after_archive=True)
    enqueue = Request(NO_ID, encode(Enqueue("a", "mail", b"{}")))
    queue.machine.apply(Batch(7, queue.now_ns, [enqueue], version=queue.version))
    assert [queue.do(NoteArchived(each)).count for each in (6, 7, 8)] == [0, 1, 0]
    queue.do(CancelJobs(["a"]), RetryJobs(["a"]))
    assert (queue.take(), queue.job("a").note) == ([], "It waits for the archive.")


def test_a_follower_ignores_the_option_as_its_older_leader_has():
    queues = [Queue(5, after_archive=each) for each in (True, False)]
    queues[0].add("a", options=JobOptions(after_archive=True))
    queues[1].add("a")
    assert queues[0].machine.digest() == queues[1].machine.digest()


def test_a_test_needs_no_archive():
    code = shop()
    with code.app.test():
        code.held.call_sync(1)
        for step in STEPS:
            code.order.start_sync(step)
    assert len(code.keys) == 5


def test_the_option_is_a_boolean():
    with pytest.raises(AppUsageError, match="Use True or False"):
        shop(after_archive="s3://bucket")
