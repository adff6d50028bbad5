"""A step that uses up its tries, or whose task is cancelled."""

import asyncio
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.coordination.workflows import client, run_entries
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed, Rejected
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import discard_incidents, operate, settle, view, virtual_node
from tests.support.waiting import Wait

both_forms = pytest.mark.parametrize("as_job", [False, True])


def shop(body, *, as_job=False, on_failure="compensate"):
    app, bugs, tries, effects = App("shop"), {"label"}, [], []

    async def charge() -> None:
        effects.append("charge")

    async def refund() -> None:
        effects.append("refund")

    async def label() -> None:
        tries.append((this_step().key, this_step()._identity))
        if bugs:
            raise OSError("no carrier")
        effects.append("label")

    step = app.job(label, tries=2) if as_job else label

    @app.workflow(reuse="same", on_failure=on_failure)
    async def order(flow: Flow) -> None:
        await flow.sleep(0.001, key="first")
        await body(flow, s)

    @app.workflow(on_failure=on_failure)
    async def parent(flow: Flow) -> None:
        await flow.do(order)

    s = SimpleNamespace(**locals())
    return s


@contextmanager
def failed(body, **options):
    s = shop(body, **options)
    with s.app.test() as test:
        run = s.order.using(key="a").start_sync()
        settle(test)
        yield s, test, run.id


async def paid(flow, s):
    await flow.do(s.charge, undo=s.refund)
    await flow.do(s.step, tries=2)


async def without_undo(flow, s):
    await flow.do(s.charge)
    await flow.do(s.step, tries=2)


async def parallel(flow, s):
    await asyncio.gather(*(flow.do(s.step, key=key, tries=2) for key in "xyz"))


@both_forms
@pytest.mark.parametrize("state", ["stuck", "compensated", "compensated with a long journal"])
def test_each_retry_gives_the_step_fresh_tries_under_the_same_key(as_job, state, monkeypatch):
    body, options = (paid, {"on_failure": "stuck"}) if state == "stuck" else (without_undo, {})
    if "long" in state:
        monkeypatch.setattr(run_entries, "JOURNAL_PAGE_MAX", 4)
    with failed(body, as_job=as_job, **options) as (s, test, id_):
        for tries in 2, 4, 6:
            shown = view(test, id_)
            assert (shown.summary.state, shown.failed_step, len(s.tries)) == (state.split()[0], "label", tries)
            if tries == 6:
                s.bugs.clear()
            test.restart()
            operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, s.effects) == (State.COMPLETED, ["charge", "label"])
        assert len(set(s.tries)) == 1
        test.advance(days=8)
        discard_incidents(test, id_)
        assert not [key for key in test._partitions[test._journal_at].machine._state if id_ in key]


@pytest.mark.parametrize("has_undo", [False, True])
def test_a_cancellation_between_tries_is_an_incident_only_without_an_undo(has_undo):
    s = shop(lambda flow, s: flow.do(s.step, undo=s.refund if has_undo else None, pause_s=50), on_failure="stuck")
    with s.app.test() as test:
        id_ = s.order.start_sync().id
        test.advance(seconds=1)
        operate(test, id_, What.CANCELLED)
        assert (len(s.tries), s.effects) == (1, ["refund"] * has_undo)
        assert ["after a failed attempt" in each.why for each in view(test, id_).incidents] == [True] * (not has_undo)


@both_forms
def test_cancelling_a_stuck_run_compensates_it(as_job):
    with failed(paid, as_job=as_job, on_failure="stuck") as (s, test, id_):
        operate(test, id_, What.CANCELLED)
        assert (s.effects, len(s.tries)) == (["charge", "refund"], 2)
        assert [each.kind for each in view(test, id_).incidents] == ["failed_step"]
        assert operate(test, id_, What.RETRIED).reason == "ended"


@pytest.mark.parametrize(("as_job", "on_failure"), [(False, "stuck"), (True, "stuck"), (False, "compensate")])
def test_one_retry_continues_parallel_steps_with_the_same_bug(as_job, on_failure):
    with failed(parallel, as_job=as_job, on_failure=on_failure) as (s, test, id_):
        s.bugs.clear()
        operate(test, id_, What.RETRIED)
        assert (view(test, id_).summary.state, s.effects) == (State.COMPLETED, ["label"] * 3)


@pytest.mark.parametrize("internal", [False, True])
def test_a_command_with_a_bug_is_retried_too(internal):
    app, carriers = App("shop"), {}

    @app.command(internal=internal)
    def label() -> str:
        return carriers["NO"]

    @app.workflow(on_failure="stuck")
    async def order(flow: Flow) -> str:
        return await flow.do(label)

    async def story():
        async with virtual_node(app) as node:
            run = await order.start()
            with pytest.raises(Failed, match="stuck"):
                await run.result()
            carriers["NO"] = "post"
            await client.retry(node, run.id, who="ada")
            return await run.result()

    assert run_virtual(story()) == "post"


async def goes_on(flow, s):
    try:
        await flow.do(s.step, tries=2)
    finally:
        await flow.do(s.charge)


async def refuses(flow, s):
    with suppress(Rejected):
        await flow.do(s.step, tries=2)
    raise Refuse("no")


async def also_sleeps(flow, s):
    await asyncio.gather(flow.sleep(60), flow.do(s.step, tries=2))


@pytest.mark.parametrize(
    ("body", "as_job"), [(paid, False), (goes_on, False), (refuses, False), (also_sleeps, False), (parallel, True)]
)
def test_an_end_is_final_once_something_has_followed_from_the_failure(body, as_job):
    with failed(body, as_job=as_job) as (_, test, id_):
        assert operate(test, id_, What.RETRIED).reason == "ended"


def test_the_end_of_a_child_is_final():
    s = shop(without_undo)
    with s.app.test() as test:
        id_ = s.parent.start_sync().id
        settle(test)
        child = view(test, id_).journal[1].who
        assert [operate(test, each, What.RETRIED).reason for each in (child, id_)] == ["ended"] * 2


async def with_deadline(flow, step, seconds):
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(flow.do(step))
        await flow.sleep(seconds)
        task.cancel()


@both_forms
def test_a_cancelled_step_starts_no_attempt_and_an_earlier_one_is_an_incident(as_job):
    async def impatient(flow, s):
        await with_deadline(flow, s.step, 0.5)
        await flow.sleep(60, key="more")

    with failed(impatient, as_job=as_job) as (s, test, id_):
        shown = view(test, id_)
    assert (len(s.tries), shown.summary.state) == (1, State.COMPLETED)
    assert [each.kind for each in shown.incidents] == ["cancelled_step"]


@pytest.mark.parametrize("as_child", [False, True])
def test_an_attempt_that_finishes_after_its_cancellation_is_an_incident(as_child):
    app, may_end = App("shop"), asyncio.Event()

    async def charge() -> None:
        await may_end.wait()

    @app.workflow
    async def child(flow: Flow) -> None:
        await flow.do(charge)

    @app.workflow
    async def order(flow: Flow) -> None:
        await with_deadline(flow, child if as_child else charge, 0.5)

    async def story():
        async with virtual_node(app) as node:
            await client.start(node, "order", {}, id_="a")
            wait = Wait()
            while What.STEP_CANCELLED not in [each.what for each in (await client.workflow(node, "a")).journal]:
                await wait.pause()
            assert not await client.list_incidents(node)
            may_end.set()
            while not (incidents := await client.list_incidents(node)):
                await wait.pause()
            return [(each.id, each.kind) for each in incidents]

    assert run_virtual(story()) == [("a", "cancelled_step")]
