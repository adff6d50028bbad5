"""A retry from a step runs that step and all later ones again, with new keys, and no earlier one."""

import asyncio
import re
from collections import Counter, defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from html import unescape
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.coordination.workflows import client, selections
from ropewalk.coordination.workflows.messages import Rerun
from ropewalk.coordination.workflows.state import State, What
from ropewalk.errors import Failed, NotAccepted
from ropewalk.http.endpoints import CallOptions
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual
from tests.app.callables.jobs.test_streams import items_of
from tests.app.node.effects.journals import operate, settle, view, virtual_node
from tests.console.test_actions import form_of
from tests.console.test_pages import with_console
from tests.coordination.jobs.test_operating import command

UNACCEPTED = "These steps may have had an effect, which nothing will undo or deduplicate: public."


def desk(between=None, *, on_failure="stuck"):
    """Return an app whose `classify` is wrong until `answer` is mended. `between` adds steps after that one."""
    app, answer, keys, counted = App("desk"), ["biling"], defaultdict(list), []

    def note(name):
        keys[name].append((this_step().key, this_step()._identity))

    async def fetch() -> None:
        note("fetch")

    async def classify() -> str:
        note("classify")
        return answer[0]

    async def assign(category: str) -> str:
        note("assign")
        return {"billing": "ada", "general": "ben"}[category]

    async def plain() -> None:
        note("plain")

    async def undo() -> None:
        note("undo")

    @app.job
    async def job() -> None:
        note("job")

    @app.command
    def public() -> None:
        counted.append("public")

    @app.command(internal=True)
    def internal() -> None:
        counted.append("internal")

    @app.workflow
    async def child(flow: Flow) -> None:
        await flow.do(plain)

    @app.workflow(reuse="never", on_failure=on_failure, queued=["note"])
    async def triage(flow: Flow) -> list:
        await flow.do(fetch)
        category = await flow.do(classify)
        read = await between(flow, s) if between else None
        return [await flow.do(assign, category, tries=1), read]

    s = SimpleNamespace(**locals())
    return s


def started(s, test):
    run = s.triage.run_with_id("triage:a")
    with suppress(Failed):
        s.triage.using(key="a").start_sync()
    settle(test)
    return run


def rerun(test, step, **options):
    reply = test._worker._write_journal(Rerun("triage:a", step, "ada", "typo", **options))
    settle(test)
    return reply


@pytest.mark.parametrize("on_failure", ["stuck", "compensate"])
def test_a_wrong_result_is_replaced_as_often_as_needed(on_failure):
    s = desk(on_failure=on_failure)
    with s.app.test() as test:
        run = started(s, test)
        rerun(test, "classify")
        operate(test, run.id, What.RETRIED)
        for s.answer[0], agent in ("billing", "ada"), ("general", "ben"):
            rerun(test, "classify")
            assert run.result_sync() == [agent, None]
        journal = view(test, run.id).journal
    assert {name: (len(each), len(set(each))) for name, each in s.keys.items()} == {
        "fetch": (1, 1), "classify": (4, 4), "assign": (5, 4),
    }  # fmt: skip
    assert [(each.what, each.value, each.who) for each in journal if each.step == "classify"] == [
        *[(What.DISCARDED, each, "ada") for each in ("biling", "biling", "billing")],
        (What.DONE, "general", ""),
    ]


@pytest.mark.parametrize(
    ("kind", "has_undo", "needs_accept"),
    [
        ("plain", False, False),
        ("job", False, False),
        ("plain", True, True),
        ("job", True, True),
        ("public", False, True),
        ("internal", False, True),
        ("child", False, True),
    ],
)
def test_each_kind_of_step_runs_again_and_one_with_an_effect_needs_acceptance(kind, has_undo, needs_accept):
    s = desk(lambda flow, s: flow.do(getattr(s, kind), undo=s.undo if has_undo else None))
    with s.app.test() as test:
        run = started(s, test)
        s.answer[0] = "billing"
        reply = rerun(test, "classify")
        if needs_accept:
            assert f"deduplicate: {kind}. " in reply.detail
            rerun(test, "classify", accepts=True)
        assert run.result_sync() == ["ada", None]
    keys = s.keys["plain" if kind == "child" else kind]
    assert s.counted == [kind] * 2 or len({key for key, _ in keys}) == len({each for _, each in keys}) == 2
    assert not s.keys["undo"]


@pytest.mark.parametrize("kind", ["plain", "job"])
def test_a_later_undo_is_that_of_the_step_which_has_run_again(kind):
    undone = []

    async def undo() -> None:
        undone.append(this_step().undoes)

    async def between(flow, s):
        await flow.do(getattr(s, kind), undo=undo)
        if await flow.do(s.classify) == "spam":
            raise Refuse("spam", "Nobody needs to read it.")

    s = desk(between)
    with s.app.test() as test:
        run = started(s, test)
        s.answer[0] = "spam"
        rerun(test, kind, accepts=True)
        assert view(test, run.id).summary.state is State.COMPENSATED
        assert rerun(test, kind, accepts=True).reason == "ended"
    assert undone == [s.keys[kind][1][0]]


def test_signals_that_were_read_are_read_again_in_their_order():
    async def between(flow, _):
        return [await flow.wait(name, timeout_s=3_600) for name in ("note", "approve", "note")]

    s = desk(between)
    with s.app.test() as test:
        run = started(s, test)
        for name, value in ("note", 1), ("note", 2), ("approve", True):
            with suppress(Failed):
                run.answer_sync(name, value)
        settle(test)
        s.answer[0] = "billing"
        for step in "classify", "approve":
            rerun(test, step)
            assert run.result_sync() == ["ada", [1, True, 2]]
        assert not view(test, run.id).incidents


def test_a_wait_that_had_timed_out_waits_again():
    s = desk(lambda flow, _: flow.wait("approve", timeout_s=900))
    s.answer[0] = "billing"
    with s.app.test() as test:
        run = started(s, test)
        settle(test)
        assert run.result_sync() == ["ada", None]
        rerun(test, "approve")
        run.answer_sync("approve", True)
        assert run.result_sync() == ["ada", True]


@pytest.mark.parametrize("as_job", [False, True])
def test_a_stream_loses_the_items_of_the_discarded_steps(as_job):
    async def say(text: str) -> AsyncIterator[str]:
        yield text

    async def between(flow, s):
        await flow.do(step, "hello")
        if (category := await flow.do(s.classify)) == "billing":
            await flow.do(step, "about your bill", key="bill")
        await flow.do(step, category, key="category")

    s = desk(between)
    step = s.app.job(say) if as_job else say
    with s.app.test() as test:
        run = started(s, test)
        for s.answer[0] in "billing", "general":
            rerun(test, "classify")
        assert [value for _, value, is_reset in items_of(run) if not is_reset] == ["hello", "general"]


def test_many_runs_repeat_no_earlier_step_although_their_node_is_overloaded_and_restarts(monkeypatch):
    monkeypatch.setattr(selections, "_PAGE_RUNS", 8)
    s, engine, ids = desk(lambda flow, s: flow.do(s.internal)), MemoryEngine(), [f"t{each}" for each in range(20)]

    def overloaded_at_first(journal, command, terms):
        if command.id not in refused:
            refused.add(command.id)
            raise NotAccepted("The partition is overloaded.")
        return client.submit_rerun(journal, command, terms)

    refused = set()
    monkeypatch.setattr(selections, "submit_rerun", overloaded_at_first)

    def retry_page(node, after):
        selection = selections.RunSelection(
            workflow="triage", who="ada", from_step="classify", accept=True, after=after
        )
        return selections.change_runs(node, What.RETRIED, selection, CallOptions.within(60))

    async def states(node):
        return Counter([(await client.wait_workflow(node, id_, deadline_s=600)).state for id_ in ids])

    async def main():
        async with virtual_node(s.app, engine) as node:
            await asyncio.gather(*[client.start(node, "triage", {}, id_=id_) for id_ in ids])
            assert await states(node) == {State.STUCK: 20}
            s.answer[0] = "billing"
            assert (await retry_page(node, "")).count == 8
        async with virtual_node(s.app, engine) as node:
            page = await retry_page(node, "")
            assert page.count + (await retry_page(node, page.next)).count == 12
            assert await states(node) == {State.COMPLETED: 20}

    run_virtual(main())
    assert (len(s.keys["fetch"]), len(set(s.keys["classify"])), len(s.counted)) == (20, 40, 40)


def test_an_operator_retries_from_a_step_on_the_command_line_and_in_the_console():
    s, ids = desk(lambda flow, s: flow.do(s.public)), ["a", "b", "c", "d"]

    @with_console(s.app.service())
    async def _(console):
        async def cli(words, code=0):
            return await command(*words.split(), "--url", console.url, code=code)

        async def results():
            return [(await client.wait_workflow(node, id_, deadline_s=60)).result for id_ in ids]

        node = console.nodes["desk"]
        for id_ in ids:
            await client.start(node, "triage", {}, id_=id_)
        assert await results() == [None] * 4
        s.answer[0] = "billing"
        assert "deduplicate: public" in await cli("workflow retry a --from classify", 1)
        await cli("workflow retry a --from classify --accept --who eve --why typo")
        assert "classify discarded" in " ".join((await cli("workflow show a")).split())
        async with console.signed_in("ada") as ada:
            page = unescape((await ada.get("/console/jobs?service=desk&run=b")).text)
            for action in "rerun-workflow", "rerun-runs":
                [address] = re.findall(rf'/console/act/{action}\?[^"]*from_step=classify[^"]*', page)
                form = form_of((await ada.get(address)).text) | {"why": "typo"}
                form.pop("accept", None)
                again = await ada.post(address.partition("?")[0], data=form)
                assert (again.status_code, "--accept" in again.text) == (409, False)
                assert "deduplicate: public. If they may run again, tick the box." in again.text
                await ada.post(address.partition("?")[0], data=form_of(again.text) | {"why": "typo", "accept": "yes"})
            assert await results() == [["ada", None]] * 4
            assert "discarded</span> by ada" in (await ada.get("/console/jobs?service=desk&run=b")).text
        s.answer[0] = "general"
        assert "4 retried" in await cli("workflow retry --workflow triage --state completed --from classify --accept")
        assert await results() == [["ben", None]] * 4
        effects = "from classify, also repeating steps that have had an effect."
        recorded = [each["result"].partition(" If they")[0] for each in (await console.data("/actions"))["actions"]]
        assert [each for each in recorded[::-1] if "invited" not in each] == [
            f"Workflow a was retried {effects}",
            "Nothing was changed. Workflow b was not retried from classify. " + UNACCEPTED,
            f"Workflow b was retried {effects}",
            "Nothing was changed. No stuck run of triage can be retried. c: " + UNACCEPTED,
            f"Retried 2 runs of triage {effects}",
            f"Retried 4 of the runs of triage {effects}",
        ]

    assert len(s.keys["fetch"]) == 4
