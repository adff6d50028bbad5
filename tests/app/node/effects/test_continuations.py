"""`flow.continue_as_new`: what the next run gets, what callers and parents see, and what is an error."""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.app.node.once_in.identities import row_id
from ropewalk.coordination.workflows import client, machine
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.messages import GetRun
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed, Rejected
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import operate, state_of, view, virtual_node
from tests.effects.machines import pause

HOUR_S = 3_600


def chats(**options):
    """Return an app whose conversation continues after each message. It ends with "bye", and is undone by "no"."""
    app, calls, undone, hooks = App("chats"), [], [], []

    async def reply(text: str) -> None:
        calls.append((text, this_step().key))
        for hook in hooks:
            await hook(text)

    async def retract(text: str) -> None:
        undone.append(text)

    @app.workflow(**{"queued": ["said"], "reuse": "same"} | options)
    async def chat(flow: Flow, history: list[str]) -> tuple[list[str], int]:
        text = await flow.wait("said", timeout_s=HOUR_S, type=str)
        if text in (None, "bye"):
            return history, flow.version
        await flow.do(reply, text, undo=retract)
        if text == "no":
            raise Refuse("rude")
        return flow.continue_as_new([*history, text])

    @app.workflow
    async def parent(flow: Flow) -> int:
        return await flow.do(countdown, 3)

    @app.workflow
    async def countdown(flow: Flow, left: int, total: int = 0) -> int:
        await flow.sleep(60)
        if not left:
            return total
        return await flow.continue_as_new(left - 1, total=total + left)

    @app.command
    def say(texts: list[str]) -> None:
        for text in texts:
            chat.answer("k", "said", text)

    @app.command
    def restart() -> None:
        chat.cancel("k")
        chat.using(key="k").enqueue(["again"])

    def start():
        return chat.using(key="k").start_sync([])

    return SimpleNamespace(**locals())


def single(function, **options):
    return (app := App("single")), app.workflow(reuse="same", **options)(function)


def test_each_run_gets_the_unread_signals_in_order_and_new_keys_and_the_caller_the_last_result():
    code = chats()
    with code.app.test() as test:
        run = code.start()
        code.say.call_sync(["a", "b", "a", "bye"])
        assert run.result_sync() == (["a", "b", "a"], 1)
        assert (view(test, run.id).number, view(test, run.id).incidents) == (4, [])
    assert code.calls == [("a", "chat:k/reply"), ("b", "chat:k/#2/reply"), ("a", "chat:k/#3/reply")]


def test_a_parent_gets_the_last_result_and_its_cancellation_reaches_the_current_run():
    code = chats()
    with code.app.test() as test:
        assert code.parent.call_sync() == 6
        run = code.parent.start_sync()
        test.advance(seconds=130)
        child = view(test, run.id).journal[-1].who
        assert (view(test, child).number, view(test, child).parent) == (3, run.id)
        operate(test, run.id, What.CANCELLED)
        assert {view(test, id_).summary.state for id_ in (run.id, child)} == {State.COMPENSATED}


def test_only_the_steps_of_the_last_run_are_undone_and_only_they_get_new_keys_later():
    code = chats()
    with code.app.test() as test:
        for _ in range(2):
            run = code.start()
            code.say.call_sync(["a", "b", "no"])
            with pytest.raises(Refuse, match="rude"):
                run.result_sync()
            test.advance(days=2)
    assert code.undone == ["no", "no"]
    assert code.calls[3:] == [*code.calls[:2], ("no", "chat:k/1/#3/reply")]


def test_a_repeated_start_is_compared_with_the_first_input():
    code = chats()
    with code.app.test() as test:
        run = code.start()
        run.answer_sync("said", "a")
        assert (code.start().id, view(test, run.id).input) == (run.id, {"history": ["a"]})
        with pytest.raises(Refuse, match="key_reused"):
            code.chat.using(key="k").start_sync(["a"])


def test_a_key_that_is_cancelled_and_started_again_begins_with_new_keys():
    code = chats()
    with code.app.test() as test:
        run = code.start()
        for _ in range(2):
            code.say.call_sync(["a", "b"])
            code.restart.call_sync()
        assert (view(test, run.id).number, view(test, run.id).has_previous) == (1, False)
    assert len({key for _, key in code.calls}) == 4


def test_retention_removes_each_run_a_day_after_its_end_and_leaves_nothing():
    code = chats()
    with code.app.test() as test:
        run = code.countdown.start_sync(2)
        test.advance(seconds=200)
        first = machine.answer(state_of(test), GetRun(run.id, 1))
        assert (first.input, first.last_number) == ({"left": 2}, 3)
        assert [each.what for each in first.journal] == ["started", "sleeping", "slept", "continued"]
        test.advance(seconds=86_400 - 110)
        assert [bool(machine.answer(state_of(test), GetRun(run.id, n))) for n in (1, 2, 3, 4)] == [0, 1, 1, 0]
        test.advance(seconds=200)
        assert [key for key in state_of(test) if run.id in key] == []


def test_the_next_run_has_the_current_version_and_keeps_the_queue_of_its_unread_signals():
    old, new = chats(), chats(version=2, queued=[])
    with old.app.test() as test:
        run = old.start()
        operate(test, run.id, What.PAUSED)
        old.say.call_sync(["a", "b", "bye"])
        test.restart(new.app)
        operate(test, run.id, What.RESUMED)
        assert new.chat.run_with_id(run.id).result_sync() == (["a", "b"], 2)


def test_large_arguments_and_signals_carry_over_and_count_only_for_the_run_that_has_them():
    async def grow(flow: Flow, text: str) -> None:
        flow.continue_as_new(text + await flow.wait("more", timeout_s=HOUR_S))

    app, workflow = single(grow, queued=["more"])
    with app.test() as test:
        run = workflow.start_sync("")
        operate(test, run.id, What.PAUSED)
        for letter in "ab":
            run.answer_sync("more", letter * 400_000)
        operate(test, run.id, What.RESUMED)
        assert view(test, run.id).input == {"text": "a" * 400_000 + "b" * 400_000}
        assert 800_000 < state_of(test)[run.id].large_bytes < 800_100
        with pytest.raises(WorkflowUsageError, match=r"can't take its arguments.* 1200011 bytes"):
            run.answer_sync("more", "c" * 400_000)


def to_cents(amount: Decimal):
    return {"amount": amount * 100}


def test_migrated_arguments_are_passed_on_and_not_migrated_again():
    def release(is_new):
        @dataclass
        class Budget:
            amount: Decimal

        app = App("budgets", migrations=[Migration(1, "Budget", convert=to_cents)] * is_new)

        @app.workflow
        async def spend(flow: Flow, budget: Budget, left: int) -> Decimal:
            await flow.sleep(60)
            if left:
                flow.continue_as_new(budget, left - 1)
            return budget.amount

        return app, spend, Budget

    (old, spend, budget), (new, new_spend, _) = release(False), release(True)
    with old.test() as test:
        run = spend.start_sync(budget(Decimal("1.50")), 4)
        test.advance(seconds=90)
        test.restart(new)
        assert new_spend.run_with_id(run.id).result_sync() == 150


def test_an_unread_answer_reaches_the_next_run_and_a_name_can_be_answered_once_in_each():
    async def poll(flow: Flow, votes: list[int]) -> list[int]:
        if not votes:
            async with asyncio.TaskGroup() as tasks:
                dropped = tasks.create_task(flow.wait("left open", timeout_s=HOUR_S))
                await flow.sleep(1)
                dropped.cancel()
        votes = [*votes, await flow.wait("vote", timeout_s=HOUR_S)]
        if len(votes) < 3:
            flow.continue_as_new(votes)
        return [*votes, *[await flow.wait(name, timeout_s=1) for name in ("early", "left open")]]

    app, workflow = single(poll)
    with app.test() as test:
        run = workflow.start_sync([])
        test.advance(seconds=2)
        for name, value in ("early", 8), ("left open", 9), ("vote", 1), ("vote", 1), ("vote", 2):
            run.answer_sync(name, value)
        assert (run.result_sync(), view(test, run.id).incidents) == ([1, 1, 2, 8, 9], [])


def test_a_finally_block_runs_its_steps_and_no_task_takes_a_signal_meanwhile():
    released = []

    async def release() -> None:
        released.append(this_step().key)

    async def listen(flow: Flow, heard: list[int]) -> list[int]:
        async def listener():
            while True:
                heard.append(await flow.wait("n", timeout_s=HOUR_S))

        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(listener())
            await flow.sleep(10)
            if len(heard) == 2:
                task.cancel()
                return heard
            try:
                flow.continue_as_new(heard)
            finally:
                await flow.sleep(10)
                await flow.do(release)

    app, workflow = single(listen, queued=["n"])
    with app.test() as test:
        run = workflow.start_sync([])
        run.answer_sync("n", 1)
        test.advance(seconds=15)
        run.answer_sync("n", 2)
        assert (run.result_sync(), len(released)) == ([1, 2], 1)


async def step() -> None:
    pass


async def with_unfinished_step(flow: Flow, count: int) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(flow.do(step))
        await asyncio.sleep(0)
        flow.continue_as_new(count)


async def with_step_about_to_begin(flow: Flow, count: int) -> None:
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(flow.do(step))
        flow.continue_as_new(count)


async def in_a_task(flow: Flow, count: int) -> None:
    async def branch():
        flow.continue_as_new(count)

    await asyncio.gather(branch(), return_exceptions=True)


async def swallowing(flow: Flow, count: int) -> None:
    with suppress(BaseException):
        flow.continue_as_new(count)
    if count:
        await flow.wait("go", timeout_s=1)


async def with_wrong_argument(flow: Flow, count: int) -> None:
    await flow.do(step, undo=step)
    flow.continue_as_new(10.5)


async def without_end(flow: Flow, count: int) -> None:
    while True:
        await flow.do(step)


@pytest.mark.parametrize(
    ("function", "count", "why"),
    [
        (with_unfinished_step, 0, "unfinished steps or children. Await them first: step"),
        (with_step_about_to_begin, 0, "a task that has not begun"),
        (in_a_task, 0, "is called in a task"),
        (swallowing, 0, "Don't catch BaseException"),
        (swallowing, 1, "Don't catch BaseException"),
        (with_wrong_argument, 0, "can't take its arguments"),
        (without_end, 0, "Call `flow.continue_as_new"),
    ],
)
def test_a_mistake_makes_the_run_stuck_and_undoes_nothing(function, count, why, monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.replay.STEPS_MAX", 5)
    app, workflow = single(function)
    with app.test() as test:
        with pytest.raises((Failed, WorkflowUsageError, ExceptionGroup)):
            workflow.using(key="k").start_sync(count)
        run = view(test, f"{workflow.name}:k")
        assert (run.summary.state, run.number) == (State.STUCK, 1)
        assert why in run.summary.stuck


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_child_must_be_awaited_or_cancelled_and_ends_before_the_next_run(is_cancelled):
    app, events = App("races"), []

    async def note(text: str) -> None:
        events.append(text)

    async def undo(text: str) -> None:
        events.append(f"undo {text}")

    @app.workflow
    async def child(flow: Flow) -> None:
        await flow.do(note, "child", undo=undo)
        await flow.sleep(HOUR_S)

    @app.workflow
    async def race(flow: Flow, is_first: bool) -> None:
        if not is_first:
            return await flow.do(note, "next run")
        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(flow.do(child))
            await flow.sleep(60)
            if is_cancelled:
                task.cancel()
            return flow.continue_as_new(False)

    with app.test() as test:
        run = race.start_sync(True)
        if is_cancelled:
            run.result_sync()
            assert events == ["child", "undo child", "next run"]
        else:
            with pytest.raises(ExceptionGroup):
                test.advance(minutes=2)
            assert "Await them first: child" in view(test, run.id).summary.stuck


@pytest.mark.parametrize("is_child", [False, True])
def test_commands_jobs_children_and_once_in_take_effect_in_each_run(is_child):
    app, keys, rows = App("kinds"), [], []

    @dataclass
    class Count:
        id: int

    counts = app.table(Count)

    async def plain() -> None:
        keys.append(this_step().key)
        rows.append(row_id(this_step()._identity, ""))

    job = app.job(name="job")(plain)

    def add() -> int:
        counts.add(Count(count := len(list(counts))))
        return count

    public, internal = app.command(name="public")(add), app.command(name="internal", internal=True)(add)

    @app.workflow
    async def child(flow: Flow) -> None:
        await flow.do(plain)

    @app.workflow
    async def loop(flow: Flow, seen: list[int]) -> list[int]:
        for each in plain, job, child:
            await flow.do(each)
        seen += [await flow.do(public), await flow.do(internal)]
        if len(seen) < 6:
            flow.continue_as_new(seen)
        return seen

    @app.workflow
    async def parent(flow: Flow, seen: list[int]) -> list[int]:
        return await flow.do(loop, seen)

    with app.test():
        assert (parent if is_child else loop).call_sync([]) == list(range(6))
    assert (len(set(keys)), len(set(rows))) == (9, 9)


@pytest.mark.parametrize("seed", [0, *(pytest.param(each, marks=pytest.mark.third_tier) for each in range(1, 5))])
def test_no_signal_or_cancellation_is_lost_at_any_moment_on_a_node(seed):
    code, random = chats(), Random(seed)
    code.hooks.append(lambda _: pause(random.choice([0, 0.001, 0.01])))

    async def outcome_of(run):
        try:
            return await run.result()
        except Refuse as refusal:
            return refusal.code

    async def main():
        async with virtual_node(code.app) as node, asyncio.TaskGroup() as tasks:
            for number in range(8):
                run, texts = await code.chat.start([]), [f"{number}.{each}" for each in range(6)]
                result = tasks.create_task(outcome_of(run))
                for text in texts:
                    await run.answer("said", text)
                    await pause(random.choice([0, 0, 0.001, 0.01]))
                if number % 2:
                    await run.answer("said", "bye")
                    assert await result == (texts, 1)
                    continue
                await client.cancel(node, run.id, who="ada")
                assert await result == "cancelled"
                last = await client.workflow(node, run.id)
                taken = [each.value for each in last.journal if each.what is What.SIGNALLED]
                assert [*last.input["history"], *taken] == texts

    run_virtual(main())


def test_a_run_that_continues_without_any_step_can_be_cancelled():
    async def spin(flow: Flow, count: int) -> None:
        flow.continue_as_new(count + 1)

    app, workflow = single(spin)

    async def main():
        async with virtual_node(app) as node:
            run = await workflow.start(0)
            await client.cancel(node, run.id, who="ada")
            with pytest.raises(Rejected):
                await run.result()

    run_virtual(main())
