"""Signals whose name is in `queued=` wait in order, and each `flow.wait` takes the next."""

import asyncio
from decimal import Decimal
from enum import Enum
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app import AppUsageError
from ropewalk.app.callables.calls.functions import Options
from ropewalk.coordination.workflows.flow import WorkflowUsageError
from ropewalk.coordination.workflows.limits import SIGNALS_MAX
from ropewalk.coordination.workflows.messages import GetRun, ListOverdue, Operate, View
from ropewalk.coordination.workflows.state import What
from ropewalk.coordination.workflows.timeline import steps_of
from ropewalk.http.companions import ask_as
from ropewalk.testing.virtual_time import run_virtual
from tests.app.callables.workflows.test_deadlines import world  # noqa: F401 - a fixture
from tests.app.database.evolution.test_callers import connected
from tests.runtime.partition.test_leader import seconds_pass
from tests.support import patient_httpx as httpx

HOUR_S = 3_600


def loans(queued=("paid", "called")):
    app = App("loans")

    @app.workflow(queued=queued, reuse="same")
    async def collect(flow: Flow, count: int, pause_s: int = 0) -> list[Decimal | None]:
        amounts = []
        for _ in range(count):
            if pause_s:
                await flow.sleep(pause_s)
            amounts.append(await flow.wait("paid", timeout_s=HOUR_S, type=Decimal))
        return amounts

    @app.workflow(queued=queued, reuse="same")
    async def either(flow: Flow, count: int) -> list[int]:
        values = []
        await flow.sleep(60)
        while len(values) < count:
            async with asyncio.TaskGroup() as tasks:
                waits = [tasks.create_task(flow.wait(name, timeout_s=HOUR_S)) for name in ("paid", "called")]
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
                values += [each.result() for each in waits if not each.cancel()]
        return values

    @app.command
    def pay(amounts: list[Decimal]) -> None:
        for each in amounts:
            collect.answer("k", "paid", each)

    @app.command
    def lend(count: int) -> str:
        collect.cancel("k")
        return collect.using(key="k").enqueue(count)

    return SimpleNamespace(**locals())


def view_of(test, id_="collect:k"):
    journal = test._partitions[-1].machine
    journal.check()
    return msgspec.msgpack.decode(journal.read(msgspec.msgpack.encode(GetRun(id_))), type=View)


@pytest.mark.parametrize("seed", range(3))
def test_waits_take_signals_in_order_through_timeouts_and_restarts(seed):
    s, random = loans(), Random(seed)
    arrivals = sorted((random.randrange(72) * 600 + 1 + at, Decimal(random.choice("12"))) for at in range(14))
    queue, expected, now_s = list(arrivals), [], 0
    for _ in range(24):
        now_s += 1_200
        is_in_time = queue and queue[0][0] < now_s + HOUR_S
        arrived_s, amount = queue.pop(0) if is_in_time else (now_s + HOUR_S, None)
        now_s = max(now_s, arrived_s)
        expected.append(amount)
    with s.app.test(partitions=2) as test:
        run, now_s = s.collect.using(key="k").start_sync(24, 1_200), 0
        for arrived_s, amount in arrivals:
            test.advance(seconds=arrived_s - now_s)
            now_s = arrived_s
            s.pay.call_sync([amount])
            view_of(test)
            if random.random() < 0.2:
                test.restart()
        assert run.result_sync() == expected


def test_a_cancelled_wait_takes_no_signal():
    s = loans()
    with s.app.test() as test:
        run = s.either.start_sync(8)
        for value, name in enumerate(["called", "paid", "paid", "called"] * 2):
            if value == 4:
                test.advance(minutes=1)
                assert sorted(view_of(test, run.id).waits_for) == ["called", "paid"]
            run.answer_sync(name, value)
        assert run.result_sync() == list(range(8))
        assert not view_of(test, run.id).incidents


def test_signals_before_the_start_are_queued_and_each_unread_one_is_an_incident():
    s = loans()
    with s.app.test() as test:
        s.pay.call_sync([5, 5, 7, 7])
        assert s.collect.run_with_id(s.lend.call_sync(2)).result_sync() == [5, 5]
        s.pay.call_sync([7])
        view = view_of(test)
        assert [(each.step, each.value) for each in view.incidents] == [("paid", "7")] * 3
        assert sorted(each.state for each in steps_of(view.journal)) == ["received"] * 2 + ["signalled"] * 4
        assert test.next_due_in is None


def test_a_full_queue_refuses_until_the_run_has_read():
    s = loans()
    with s.app.test() as test:
        run = s.collect.using(key="k").start_sync(2, 60)
        s.pay.call_sync([1] * SIGNALS_MAX)
        with pytest.raises(Refuse, match="too_many"):
            run.answer_sync("paid", 2)
        test.advance(minutes=1)
        run.answer_sync("paid", 2)
        with pytest.raises(Refuse, match="Answer 'paid'"):
            run.answer_sync("paid#wait1", 2)


def test_a_resent_request_counts_once(tmp_path):
    s = loans()
    with s.app.test() as test:
        run = s.collect.start_sync(3)
        for key in "aab":
            test.call_sync(s.collect, s.collect.answer_call(run.id, "paid", 5), Options(key=key))
        assert run.result_sync() == [5, 5, None]
    with connected(s, loans(), tmp_path) as url:
        run = s.collect.using(key="k").start_sync(7)
        for key in "aab":
            body = {"name": "paid", "value": 5}
            for path, json in ("workflow-runs/collect", body | {"id": run.id}), (f"workflows/{run.id}", body):
                headers = {"Idempotency-Key": f'"{path} {key}"'}
                httpx.post(f"{url}/{path}/answer", json=json, headers=headers).raise_for_status()
        for key, amount in ("a", 5), ("a", 5), ("b", 5), ("c", 9):
            s.pay.using(key=key).call_sync([amount])
        assert run.result_sync() == [5] * 6 + [9]


def test_the_error_of_a_repeated_wait_names_the_option_which_mends_its_run():
    old, new = loans(queued=()), loans()
    with old.app.test() as test:
        old.lend.call_sync(3)
        with pytest.raises(WorkflowUsageError, match=r"@app.workflow\(queued=\['paid'\]\)"):
            old.pay.call_sync([1])
        test.restart(new.app)
        test._worker._write_journal(Operate("collect:k", What.RETRIED, "ada"))
        test.advance()
        new.pay.call_sync([1, 2])
        assert new.collect.run_with_id("collect:k").result_sync() == [1, 1, 2]
        assert not view_of(test).incidents


def test_a_run_keeps_its_queue_after_a_rollback():
    new, old = loans(), loans(queued=())
    with new.app.test() as test:
        new.lend.call_sync(2)
        test.restart(old.app)
        old.pay.call_sync([1, 1])
        assert old.collect.run_with_id("collect:k").result_sync() == [1, 1]


@pytest.mark.parametrize("is_late", [False, True])
def test_a_signal_in_transit_goes_to_the_wait_whose_deadline_it_has_met(world, is_late):  # noqa: F811
    s = loans()

    async def main():
        async with s.app.open(world.engine, clock_ns=lambda: world.now_ns) as node:
            run = await s.collect.using(key="k").start(2)
            journal = node.companions["loans-workflows"]
            await seconds_pass(5)
            world.is_cut = True
            await (fill_outbox.call() if is_late else s.pay.call([5]))
            world.pass_deadline()
            while not await ask_as(journal, ListOverdue(), list[object]):
                await seconds_pass(10)
            await s.pay.call([7])
            world.is_cut = False
            return await run.result()

    @s.app.command
    def fill_outbox() -> None:
        s.collect.cancel("another")

    assert run_virtual(main()) == ([None, 7] if is_late else [5, 7])


@pytest.mark.parametrize("queued", ["paid", [""], [1], ["a#b"], None, ["x" * 65]])
def test_invalid_names_are_refused(queued):
    with pytest.raises(AppUsageError, match=r'as in queued=\["paid"\]'):
        loans(queued)


def test_a_wait_for_an_enums_member_is_listed_by_its_value():
    app = App("loans")
    signal = Enum("Signal", {"PAID": "paid"}, type=str)

    @app.workflow(queued=[signal.PAID], reuse="same")
    async def collect(flow: Flow) -> int | None:
        return await flow.wait(signal.PAID, timeout_s=HOUR_S)

    with app.test() as test:
        run = collect.using(key="k").start_sync()
        test.advance(seconds=1)
        assert view_of(test).waits_for == ["paid"]
        run.answer_sync("paid", 5)
        assert run.result_sync() == 5
