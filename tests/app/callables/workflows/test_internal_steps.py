"""An internal command's first attempt as a step is direct, and it takes effect once however the step continues."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.callables.jobs import COMMAND_STEPS
from ropewalk.app.node.background.steps import definitions_of
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs import client as jobs
from ropewalk.coordination.jobs.messages import JobPage, JobState, ListJobs, PauseQueue
from ropewalk.coordination.workflows import activation, client, service
from ropewalk.coordination.workflows.replay import Replay, Workflow, replayed
from ropewalk.coordination.workflows.state import BEGUN_DIRECTLY, HAS_UNDO, Entry, What
from ropewalk.core.codec import encode_value
from ropewalk.errors import Failed, OutcomeUnknown
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.effects.machines import pause
from tests.support.waiting import until

STORED = Path(__file__).parents[2] / "stored/direct-steps.msgpack"


@dataclass
class Account:
    id: int
    cents: int = 0


def billing(*, has_undo=True, offset=0, internal=True, gives_up=False, continues=False, waits=False, **options):
    """Return an app. Code with another `offset` gives its step other arguments, which select another partition."""
    app = App("billing")
    accounts = app.table(Account)

    @app.command(internal=internal)
    def charge(id: int) -> int:
        if id < 0:
            raise Refuse("closed", "The account is closed.", 410)
        account = accounts.get(id) or accounts.add(Account(id))
        account.cents += 5
        return account.cents

    @app.command(internal=True)
    def refund(id: int) -> None:
        if account := accounts.get(id):
            account.cents -= 5

    @app.workflow(reuse="same", **options)
    async def collect(flow: Flow, id: int) -> int:
        step = flow.do(charge, id + offset, undo=refund if has_undo else None)
        if gives_up:
            async with asyncio.TaskGroup() as tasks:
                task = tasks.create_task(step)
                await flow.sleep(10)
                task.cancel()
            await flow.sleep(100)
            return 0
        cents = await step
        if waits:
            await flow.sleep(86_400)
        if cents < 15 and continues:
            flow.continue_as_new(id)
        return cents

    @app.query
    def total() -> int:
        return sum(each.cents for each in accounts.all())

    return SimpleNamespace(app=app, collect=collect, total=total)


def opened(code, engine, **options):
    return code.app.open(engine, clock_ns=virtual_loop().now_ns, **options)


async def command_jobs(node):
    return (await jobs.read(node, ListJobs(COMMAND_STEPS.name), JobPage)).items


async def outcome(code, id_):
    try:
        return await code.collect.run_with_id(id_).result()
    except Refuse as refusal:
        return refusal.code


@asynccontextmanager
async def losing_replies(*, has_committed=True, error=None, is_killed=False):
    """Let calls of `charge` hang or raise, and yield them. A killed worker writes nothing when it stops."""
    calls, send = [], EmbeddedBackend.call

    async def lose_reply(backend, function, call, options):
        if function.name != "charge":
            return await send(backend, function, call, options)
        calls.append(has_committed and await send(backend, function, call, options))
        if error:
            raise error
        return await asyncio.Future()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(EmbeddedBackend, "call", lose_reply)
        if is_killed:
            patch.setattr(activation._Run, "_hand_over", lambda _: pause(0))
        yield calls


async def interrupted(code, engine, ids=(1,), partitions=1, **fault):
    """Start runs, and stop the node during their direct attempts. Return their ids."""
    async with losing_replies(**fault) as calls, opened(code, engine, partitions=partitions):
        runs = [await code.collect.using(key=str(id)).start(id) for id in ids]
        await until(lambda: len(calls) >= len(ids))
    return [each.id for each in runs]


@pytest.mark.parametrize("has_undo", [False, True])
def test_a_result_and_a_refusal_need_no_job(has_undo):
    code = billing(has_undo=has_undo)

    async def main():
        async with opened(code, MemoryEngine()) as node:
            with pytest.raises(Refuse) as refusal:
                await code.collect.call(-1)
            assert (refusal.value.code, refusal.value.status) == ("closed", 410)
            assert (await code.collect.call(1), await command_jobs(node)) == (5, [])

    run_virtual(main())


@pytest.mark.parametrize("has_replica", [True, False])
def test_a_paused_queue_holds_first_attempts_too(has_replica, monkeypatch):
    code = billing()

    async def main():
        async with opened(code, MemoryEngine()) as node:
            if not has_replica:
                monkeypatch.setattr(Node, "local_replicas", [])
            await jobs.submit(node, PauseQueue(COMMAND_STEPS.name))
            run = await code.collect.start(1)
            await pause(60)
            assert await code.total.call() == 0
            await jobs.submit(node, PauseQueue(COMMAND_STEPS.name, is_paused=False))
            assert (await run.result(), await code.collect.call(1)) == (5, 10)
            assert len(await command_jobs(node)) == 1

    run_virtual(main())


@pytest.mark.parametrize("has_undo", [False, True])
@pytest.mark.parametrize("has_committed", [False, True])
@pytest.mark.parametrize("fault", [{}, {"is_killed": True}, {"error": OutcomeUnknown("Lost.")}], ids=str)
def test_a_job_finishes_an_interrupted_attempt_with_one_effect(has_undo, has_committed, fault):
    code, engine = billing(has_undo=has_undo), MemoryEngine()

    async def main():
        [id_] = await interrupted(code, engine, has_committed=has_committed, **fault)
        async with opened(code, engine) as node:
            return await outcome(code, id_), await code.total.call(), len(await command_jobs(node))

    assert run_virtual(main()) == (5, 5, 1)


@pytest.mark.parametrize("is_paused", [False, True])
def test_code_with_other_arguments_does_not_repeat_a_killed_attempt_in_another_partition(is_paused):
    old, new, engine = billing(has_undo=False), billing(has_undo=False, offset=100), MemoryEngine()

    async def main():
        ids = await interrupted(old, engine, range(4), partitions=4, is_killed=True)
        async with opened(new, engine, work=False) as node:
            for id_ in ids * is_paused:
                await client.pause(node, id_, who="ada")
        async with opened(new, engine) as node:
            await pause(60)
            for id_ in ids * is_paused:
                await client.resume(node, id_, who="ada")
            return [await outcome(new, each) for each in ids], await new.total.call()

    assert run_virtual(main()) == ([5] * 4, 20)


@pytest.mark.parametrize("has_committed", [False, True])
def test_a_run_that_is_cancelled_after_a_killed_attempt_undoes_it(has_committed):
    code, engine = billing(), MemoryEngine()

    async def main():
        [id_] = await interrupted(code, engine, has_committed=has_committed, is_killed=True)
        async with opened(code, engine, work=False) as node:
            await client.cancel(node, id_, who="ada")
        async with opened(code, engine):
            return await outcome(code, id_), await code.total.call()

    assert run_virtual(main()) == ("cancelled", 0)


@pytest.mark.parametrize("form", ["direct", "job", "job after a direct attempt"])
def test_a_removed_undo_is_noticed(form, caplog):
    old, new = (billing(has_undo=each, waits=True) for each in (True, False))
    engine = MemoryEngine()

    async def main():
        if form == "job after a direct attempt":
            await interrupted(old, engine)
        async with opened(old, engine) as node:
            await jobs.submit(node, PauseQueue(COMMAND_STEPS.name, is_paused=form == "job"))
            run = await old.collect.using(key="1").start(1)
            await pause(60)
            await jobs.submit(node, PauseQueue(COMMAND_STEPS.name, is_paused=False))
            await pause(60)
            assert (await old.total.call(), len(await command_jobs(node))) == (5, form != "direct")
        async with opened(new, engine) as node:
            await client.cancel(node, run.id, who="ada")
            with pytest.raises(Failed):
                await new.collect.run_with_id(run.id).result()

    run_virtual(main())
    assert "charge began with an undo" in caplog.text


def test_a_step_that_has_become_an_ordinary_job_needs_its_undo():
    async def charge(): ...

    async def collect(flow, _):
        await flow.do(charge)

    replay = Replay("r", Workflow("collect", collect, int))
    replay.take(Entry(1, What.STARTED, "", 0, encode_value(1)))
    step = replay.asked["charge"]
    replay.take(Entry(2, What.BEGUN, "charge", 0, b"", step.digest, BEGUN_DIRECTLY))
    replay.take(Entry(3, What.ENQUEUED, "charge", 0, HAS_UNDO, step.digest))
    replay.close()
    assert "began with an undo" in step.lost_undo


def test_a_step_that_has_begun_is_not_repeated_under_a_public_commands_key():
    old, new, engine = billing(), billing(internal=False), MemoryEngine()

    async def main():
        [id_] = await interrupted(old, engine, is_killed=True)
        async with opened(new, engine):
            with pytest.raises(Failed, match="stuck"):
                await outcome(new, id_)
            return await new.total.call()

    assert run_virtual(main()) == 5


@pytest.mark.parametrize("has_undo", [False, True])
def test_cancelling_the_task_cancels_the_job_that_follows_a_failure(has_undo):
    code = billing(has_undo=has_undo, gives_up=True)

    async def main():
        async with losing_replies(has_committed=False, error=OSError()), opened(code, MemoryEngine()) as node:
            await code.collect.call(1)
            return [each.state for each in await command_jobs(node)]

    assert run_virtual(main()) == [JobState.CANCELLED]


def test_an_operators_retry_follows_a_job_that_has_used_its_tries():
    code = billing()

    async def main():
        async with opened(code, MemoryEngine()) as node:
            async with losing_replies(error=OSError()):
                run = await code.collect.start(1)
                with suppress(Failed):
                    await run.result()
            await client.retry(node, run.id, who="ada")
            return await run.result(), await code.total.call()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.coordination.jobs.transitions.pause_ns", lambda *_: 1)
        assert run_virtual(main()) == (5, 5)


def test_each_continuation_has_its_own_key_for_both_forms(monkeypatch):
    code, keys, send = billing(continues=True), [], EmbeddedBackend.call

    async def lose_first_reply(backend, function, call, options):
        reply = await send(backend, function, call, options)
        if function.name == "charge":
            keys.append(options.key)
            if len(keys) % 2:
                raise OutcomeUnknown("Lost.")
        return reply

    async def main():
        async with opened(code, MemoryEngine()):
            return await code.collect.using(key="order").call(1), await code.total.call()

    monkeypatch.setattr(EmbeddedBackend, "call", lose_first_reply)
    assert run_virtual(main()) == (15, 15)
    assert (len(keys), len(set(keys))) == (6, 3)


def test_a_separate_worker_leaves_the_command_to_a_node(monkeypatch):
    code = billing()
    monkeypatch.setattr(service, "activate", lambda *given, **_: activation.activate(*given, node=None))

    async def main():
        async with opened(code, MemoryEngine()) as node:
            return await code.collect.call(1), len(await command_jobs(node))

    assert run_virtual(main()) == (5, 1)


def test_stored_journals_of_direct_and_enqueued_attempts_replay():
    code = billing()
    with code.app.test():
        for journal in msgspec.msgpack.decode(STORED.read_bytes(), type=list[list[Entry]]):
            replay = replayed("run", definitions_of(code.app.code)["collect"], journal)
            assert (replay.misfit, replay.is_over, replay.refusal) == ("", True, None)
