"""The signals that an endless workflow leaves unread: their order, their limits, their notice, and their removal."""

import asyncio
from dataclasses import dataclass
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration
from ropewalk.app.errors import AppUsageError
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.limits import CARRIED_REPORTED, EARLY_MAX
from ropewalk.coordination.workflows.state import What
from ropewalk.errors import Rejected
from ropewalk.testing.virtual_time import run_virtual
from tests.app.node.effects.journals import discard_incidents, operate, state_of, view, virtual_node
from tests.effects.machines import pause

HOUR_S = 3_600


def reviews(migrations=(), **options):
    """Return an app whose run sleeps for ten minutes of each hour, and then waits for that turn's approval."""
    app, approvals = App("reviews", migrations=migrations), []

    async def note(approval: str | None) -> None:
        approvals.append(approval)

    @app.workflow(reuse="new", queued=["comment"], **options)
    async def review(flow: Flow, turn: int) -> None:
        await flow.sleep(600)
        await flow.do(note, await flow.wait(f"approve-{turn}", timeout_s=HOUR_S - 600))
        flow.continue_as_new(turn + 1)

    @app.command
    def send(names: list[str]) -> None:
        for name in names:
            review.answer("k", name, name)

    return SimpleNamespace(**locals())


def leave_unread(code, test, count):
    """Let the run carry so many signals that no wait will read. Return its id."""
    run = code.review.using(key="k").start_sync(0)
    for first in range(0, count, 40):
        code.send.call_sync([f"stale-{number}" for number in range(first, min(count, first + 40))])
        test.advance(hours=1)
    return run


def notices(test):
    findings = test._partitions[test._journal_at].machine.findings(test._now_ns)
    return [each for each in findings if each.kind == "unread_signals" and each.is_notice]


def test_carried_signals_leave_room_for_timely_ones_and_raise_a_notice():
    code = reviews()
    with code.app.test() as test:
        run = leave_unread(code, test, CARRIED_REPORTED - 1)
        assert notices(test) == []
        code.send.call_sync(["one more", "and another"])
        test.advance(hours=1)
        run.answer_sync("approve-4", "yes")
        test.advance(minutes=11)
        assert code.approvals == [None] * 4 + ["yes"]
        [notice] = notices(test)
        assert ("Runs of review " in notice.problem, "One has 101." in notice.reason) == (True, True)
        operate(test, run.id, What.CANCELLED)
        assert (notices(test), len(view(test, run.id).incidents)) == ([], 32)
        discard_incidents(test, run.id)
        test.advance(days=8)
        assert [key for key in state_of(test) if run.id in key] == []


def test_at_the_limit_only_an_open_wait_takes_a_signal(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.signals.CARRIED_MAX", 3)
    code = reviews()
    with code.app.test() as test:
        run = leave_unread(code, test, 3)
        with pytest.raises(Refuse, match="drop_unread=True"):
            run.answer_sync("approve-1", "early")
        test.advance(minutes=11)
        run.answer_sync("approve-1", "yes")
        assert code.approvals == [None, "yes"]


def test_the_queue_has_one_limit_for_the_journal_and_the_backlog(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.signals.SIGNALS_MAX", 3)
    code = reviews()
    with code.app.test() as test:
        run = code.review.using(key="k").start_sync(0)
        code.send.call_sync(["comment"] * 2)
        test.advance(hours=1)
        run.answer_sync("comment", "third")
        with pytest.raises(Refuse, match="has 3 unread signals"):
            run.answer_sync("comment", "fourth")


def test_a_carried_signal_is_its_names_first_in_each_later_run():
    code = reviews()
    with code.app.test() as test:
        run = code.review.using(key="k").start_sync(0)
        run.answer_sync("approve-2", "yes")
        test.advance(hours=1)
        run.answer_sync("approve-2", "yes")
        with pytest.raises(Refuse, match="already answered"):
            run.answer_sync("approve-2", "no")
        test.advance(minutes=71)
        assert (code.approvals, view(test, run.id).unread_signals) == ([None, None, "yes"], 0)


def test_a_deploy_with_drop_unread_makes_incidents_of_all_but_queued_signals():
    old, new = reviews(), reviews(drop_unread=True)
    with old.app.test() as test:
        run = leave_unread(old, test, 2)
        test.restart(new.app)
        new.send.call_sync(["comment", "late"])
        test.advance(hours=1)
        shown = view(test, run.id)
    assert [(each.kind, each.value) for each in shown.incidents] == [
        ("dropped_answer", name) for name in ("stale-0", "stale-1", "late")
    ]
    assert (shown.unread_signals, shown.journal[1].value) == (1, "comment")


def test_a_deploy_is_refused_if_its_migration_fails_on_a_carried_signal():
    @dataclass
    class Comment:
        stars: str

    def as_number(stars: str) -> dict:
        return {"stars": int(stars)}

    old, new = reviews(), reviews([Migration(1, "Comment", convert=as_number)])
    with old.app.test() as test:
        old.review.using(key="k").start_sync(0).answer_sync("comment", Comment("many"))
        test.advance(hours=1)
        with pytest.raises(Rejected, match="a value for comment that no longer fits"):
            test.restart(new.app)


def test_drop_unread_is_true_or_false():
    with pytest.raises(AppUsageError, match="drop_unread='yes'"):
        reviews(drop_unread="yes")


def test_an_operator_finds_the_run_of_a_notice():
    code = reviews()

    async def main():
        async with virtual_node(code.app) as node:
            await code.review.using(key="other").start(0)
            run = await code.review.using(key="k").start(0)
            for number in range(EARLY_MAX // 2):
                await run.answer(f"stale-{number}", True)
            for order in "id", "newest":
                rows = await client.workflows(node, unread=True, order=order)
                assert [(each.id, each.unread_signals) for each in rows] == [(run.id, EARLY_MAX // 2)]

    run_virtual(main())


def races():
    """Return an app whose every run takes the oldest signal of three names, of which `once` is not queued."""
    app = App("races")

    @app.workflow(queued=["a", "b"])
    async def race(flow: Flow, heard: list[int], count: int) -> list[int]:
        tasks = []

        async def listen(name):
            heard.append(await flow.wait(name, timeout_s=HOUR_S))
            for task in tasks:
                if task is not asyncio.current_task():
                    task.cancel()

        await flow.sleep(1)
        async with asyncio.TaskGroup() as group:
            tasks += [group.create_task(listen(name)) for name in ("a", "once", "b")]
        if len(heard) < count:
            flow.continue_as_new(heard, count)
        return heard

    return app, race


@pytest.mark.parametrize("seed", range(3))
def test_racing_waits_get_the_signals_in_order_of_arrival_through_continuations(seed):
    (app, race), random = races(), Random(seed)
    names = random.choices("ab", k=12)
    names[random.randrange(2, 12)] = "once"

    async def main():
        async with virtual_node(app):
            run = await race.start([], len(names))
            for number, name in enumerate(names):
                await run.answer(name, number)
                await pause(random.choice([0, 0, 0.7]))
            return await run.result()

    assert run_virtual(main()) == list(range(len(names)))
