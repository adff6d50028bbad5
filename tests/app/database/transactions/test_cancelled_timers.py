"""A timer that is cancelled or replaced never runs, even if it had failed and an operator retries it."""

import asyncio
import zlib
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from types import SimpleNamespace

import msgspec
import pytest
import sqlalchemy

from ropewalk import App, Flow, Refuse, open_engine
from ropewalk.app import AppUsageError
from ropewalk.app.state_machine.failed_calls import enqueued_in
from ropewalk.core.mailbox import Discard, Retry
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from tests.app.state_machine.spanning_commands.test_split import stored, succeed
from tests.support.dead_letters import listed_aside
from tests.support.waiting import until

START = datetime(2027, 1, 1, tzinfo=UTC)
DAY_S = 86_400


@dataclass
class Invoice:
    number: int
    count: int = 0


def billing(*, partition_by=None, history=None, **options):
    app = App("billing", **options)
    invoices = app.table(Invoice, key="number", history=history)
    broken = set()

    @app.command(partition_by=partition_by)
    def renew(number: int) -> None:
        if number in broken:
            raise Refuse("broken")
        (invoices.get(number) or invoices.add(Invoice(number))).count += 1

    @app.command(partition_by=partition_by)
    def plan(number: int, key: str | None, replace: bool | None = False, after_s: int = DAY_S) -> str:
        if key is None and replace is False:
            replace = None
        return renew.using(after=timedelta(seconds=after_s), key=key, replace=replace).enqueue(number)

    @app.command
    def cancel(key: str) -> None:
        renew.cancel(key)

    @app.command
    def cancel_all(key: str) -> None:
        app.cancel(key=key)

    @app.command(partition_by=partition_by)
    def cancel_id(number: int, id: str) -> None:
        app.cancel(id)

    @app.query
    def billed() -> dict[int, int]:
        return {each.number: each.count for each in invoices.all()}

    return SimpleNamespace(**locals())


BILLING = billing()
app = BILLING.app


def run_due(test, **units):
    """Move time on, past the refusals that a test raises."""
    end = test.now + timedelta(**units)
    while True:
        with suppress(Refuse):
            return test.advance(end - test.now)


def letters(test):
    """Return the partition and number of each dead letter, by its invoice."""
    return {
        int(enqueued_in(each.message.command).call.arguments[10:-1]): (at, each.number)
        for at, partition in enumerate(test._partitions)
        for each in partition.aside.listed(limit=10_000)
    }


def order(test, kind, number):
    """Write an operator's order, but don't run what it enqueues."""
    partition, letter = letters(test)[number]
    test._write(partition, note=kind([letter]))


def markers_and_permits(test):
    return [key for each in test._machines for key, _ in each.store.items(b"k", b"l")]


@pytest.mark.parametrize("seed", range(6))
def test_timers_follow_a_model_through_failures_retries_discards_splits_and_restarts(seed):
    b = billing()
    random = Random(seed)
    ids, waiting, failed, billed = {}, {}, {}, Counter()

    def remove(is_chosen):
        for calls in waiting, failed:
            for number in [each for each in calls if is_chosen(each, calls[each])]:
                del calls[number]

    def run(number, key):
        if number in b.broken:
            failed[number] = key
        else:
            billed[number] += 1

    with b.app.test(now=START, partitions=1 + seed % 3) as test:
        for step in range(150):
            key = random.choice("abcd")
            action = random.choice(
                ["keep"] * 5 + ["wait"] * 3 + ["replace", "key", "id", "retry", "retry", "discard"]
            )
            if action in ("replace", "key"):
                remove(lambda _, each, key=key: each == key)
            if action in ("keep", "replace"):
                key = None if action == "keep" and step % 4 == 0 else key
                id_ = b.plan.call_sync(step, key, key and action == "replace")
                if key is None or key not in waiting.values():
                    ids[step], waiting[step] = id_, key
                if random.random() < 0.8:
                    b.broken.add(step)
            elif action == "wait":
                run_due(test, days=1)
                while waiting:
                    run(*waiting.popitem())
            elif action == "key":
                random.choice([b.cancel, b.cancel_all]).call_sync(key)
            elif action == "id" and ids:
                number = random.choice([*ids][-6:])
                b.cancel_id.call_sync(step, ids[number])
                remove(lambda each, _, number=number: each == number)
            elif failed:
                number = random.choice([*failed])
                if random.random() < 0.5:
                    b.broken.discard(number)
                order(test, Retry if action == "retry" else Discard, number)
                run_due(test)
                key = failed.pop(number)
                if action == "retry":
                    run(number, key)
            if step in (50, 100):
                test.split(partitions=len(test._machines) + 2)
            if step == 120:
                test.restart()
            assert (letters(test).keys(), b.billed.call_sync()) == (failed.keys(), billed), step
        run_due(test, days=1)
        for number in letters(test):
            order(test, Discard, number)
            run_due(test)
        assert not markers_and_permits(test)


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("way", ["key", "id", "replace"])
def test_a_retry_that_overtakes_the_removal_of_its_dead_letter_runs_nothing(partitions, way, monkeypatch, caplog):
    b = billing()
    monkeypatch.setattr("ropewalk.app.database.transactions.queue._broadcast", lambda *_: None)
    with b.app.test(now=START, partitions=partitions) as test:
        b.broken.update([1, 2])
        id_ = b.plan.call_sync(1, "ada", False)
        run_due(test, days=1)
        match way:
            case "key":
                b.cancel.call_sync("ada")
            case "id":
                b.cancel_id.call_sync(7, id_)
        b.plan.call_sync(2, "ada", way == "replace")
        run_due(test, days=1)
        b.broken.clear()
        for number in 1, 2:
            order(test, Retry, number)
            test.advance()
        assert (b.billed.call_sync(), letters(test), markers_and_permits(test)) == ({2: 1}, {}, [])
    assert caplog.text.count("the failed call of renew with the key 'ada', which is discarded") == 1


def test_functions_that_see_one_partition_replace_and_cancel_failed_timers_too():
    b = billing(partitions=4, partition_by="number")
    with b.app.test(now=START) as test:
        b.broken.update(range(8))
        ids = [b.plan.call_sync(number, f"key-{number}") for number in range(8)]
        run_due(test, days=1)
        for id_ in ids:
            b.cancel_id.call_sync(0, id_)
        for number in range(8, 16):
            b.plan.call_sync(number, f"key-{number}")
            b.plan.call_sync(number, f"key-{number}", True, 2 * DAY_S)
        test.advance(days=1)
        for number in range(9, 16):
            b.cancel.call_sync(f"key-{number}")
        test.advance(days=1)
        assert (b.billed.call_sync(), letters(test), markers_and_permits(test)) == ({8: 1}, {}, [])


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_node_records_cancelled_dead_letters_after_a_restart_or_an_offline_split(tmp_path, partitions):
    b, folder, actions = BILLING, tmp_path / "data", []

    async def record(*action):
        actions.append(action)

    async def fail():
        b.broken.update(range(8))
        async with app.open(f"sqlite:{folder}") as node:
            for number in range(8):
                await b.plan.call(number, f"key-{number}", False, 0)
            await until(lambda: len([*listed_aside(node)]) == 8)

    async def mend():
        b.broken.clear()
        engine = open_engine(f"sqlite:{folder}")
        async with app.open(engine) as node:
            node.record_action = record
            for number in range(4):
                await b.cancel.call(f"key-{number}")
            await until(lambda: str(actions).count("renew") == 4)
            assert "key-" not in str(actions)
            assert (await retry_aside(node, RetryAside())).tried == 4
            await until(lambda: not stored(node, b"k", b"l") and not stored(node, b"q", b"r"))
            assert await b.billed.call() == dict.fromkeys(range(4, 8), 1)

    asyncio.run(fail())
    if partitions > 1:
        succeed(
            "split",
            "tests.app.database.transactions.test_cancelled_timers:app",
            "--folder",
            folder,
            "--partitions",
            partitions,
        )
    asyncio.run(mend())
    assert {each[:2] for each in actions} == {("A command", "discard")}


@pytest.mark.parametrize("cancelled", ["renew", "remind", "collect"])
def test_a_function_cancels_only_its_own_work(cancelled):
    app, ran = App("billing"), set()

    @app.command
    def renew() -> None:
        ran.add("renew")

    @app.job(reuse="same")
    async def remind() -> None:
        ran.add("remind")

    async def charge() -> None:
        ran.add("collect")

    @app.workflow(reuse="same")
    async def collect(flow: Flow) -> None:
        await flow.do(charge)

    functions = {each.name: each for each in (renew, remind, collect)}

    @app.command
    def start() -> None:
        for each in functions.values():
            options = {"replace": False} if each is renew else {}
            each.using(key="café/7", after=timedelta(days=1), **options).enqueue()

    @app.command
    def stop() -> None:
        functions[cancelled].cancel("café/7")

    with app.test(partitions=2) as test:
        start.call_sync()
        stop.call_sync()
        test.advance(days=2)
    assert ran == functions.keys() - {cancelled}


def test_another_app_replaces_and_cancels_a_timer():
    b, shop = billing(), App("shop")

    @shop.command
    def extend(number: int, key: str) -> None:
        b.renew.using(after=timedelta(days=1), key=key, replace=True).enqueue(number)

    @shop.command
    def leave(key: str) -> None:
        b.renew.cancel(key)

    with b.app.test(together=[shop]) as test:
        b.broken.add(3)
        for number, key in enumerate(["ada", "ada", "ben", "cy"]):
            extend.call_sync(number, key)
        leave.call_sync("ben")
        run_due(test, days=1)
        assert [*letters(test)] == [3]
        leave.call_sync("cy")
        assert (b.billed.call_sync(), letters(test)) == ({1: 1}, {})


def test_a_linked_call_replaces_a_timer_and_need_not_say_so():
    b = billing()
    with b.app.test(now=START) as test:
        test.deliver_json(b'{"name":"renew","arguments":{"number":1},"key":"ada","at":"2027-01-02T00:00:00Z"}')
        with sqlalchemy.create_engine("sqlite://", poolclass=sqlalchemy.NullPool).begin() as connection:
            for number, key in (2, "ada"), (3, "zoë"):
                b.renew.using(after=timedelta(days=2), key=key, replace=True).enqueue_in(connection, number)
        b.cancel.call_sync("zoë")
        test.advance(days=2)
        assert b.billed.call_sync() == {2: 1}


def test_only_a_timer_with_a_key_needs_replace():
    b = billing()

    @b.app.command
    def renew_now() -> None:
        b.renew.using(key="now").enqueue(4)

    with b.app.test() as test:
        with pytest.raises(
            AppUsageError, match=r"test_cancelled_timers.py, line \d+: .* `replace=True` .* `replace=False`"
        ):
            b.plan.call_sync(0, "ada", None)
        assert b.plan.call_sync(1, "ada", False) == b.plan.call_sync(2, "ada", False)
        b.plan.call_sync(3, None)
        renew_now.call_sync()
        test.advance(days=1)
        assert b.billed.call_sync() == {1: 1, 3: 1, 4: 1}


def test_misuses_of_replace_and_cancel_are_explained():
    b = billing()
    with b.app.test():
        for message, misuse in {
            "needs the `key`": lambda: b.plan.call_sync(1, None, True),
            "True or False": lambda: b.renew.using(replace="yes"),
            "no effect on a command's call": lambda: b.renew.using(key="a", replace=True).call_sync(1),
            "without a delay": lambda: b.renew.using(key="a", replace=True).enqueue_in(None, 1),
            "outside": lambda: b.renew.cancel("ada"),
            "the text that `using": lambda: b.cancel.call_sync(""),
        }.items():
            with pytest.raises(AppUsageError, match=message):
                misuse()


def load_sample(test, name):
    test._logs = msgspec.msgpack.decode(zlib.decompress((Path(__file__).parents[2] / "stored" / name).read_bytes()))
    test.restart()


def test_stored_permits_and_revocations_keep_their_meaning():
    """Timers 0 to 7 have failed under keys of their own. 0 was cancelled by id, 1 by key, and 2 discarded."""
    b = billing()
    with b.app.test(now=START + timedelta(days=2), partitions=2) as test:
        load_sample(test, "version-6.zlib")
        assert sorted(letters(test)) == [3, 4, 5, 6, 7]
        b.cancel.call_sync("key-3")
        b.plan.call_sync(8, "key-4", True)
        for number in letters(test):
            order(test, Retry, number)
            test.advance(days=1)
        assert (sorted(b.billed.call_sync()), markers_and_permits(test)) == ([5, 6, 7, 8], [])


def test_a_timer_of_release_0_6_can_be_cancelled_unless_it_had_failed_by_then():
    """Timer 0 has failed, and timer 1 waits."""
    b = billing()
    with b.app.test(now=START + timedelta(days=1), partitions=2) as test:
        load_sample(test, "timers-0.6.zlib")
        b.broken.add(1)
        run_due(test, days=1)
        assert sorted(letters(test)) == [0, 1]
        b.cancel.call_sync("key-0")
        b.cancel.call_sync("key-1")
        order(test, Retry, 0)
        test.advance()
        assert (b.billed.call_sync(), letters(test)) == ({0: 1}, {})


@pytest.mark.parametrize("partitions", [1, 4])
def test_a_timer_that_fails_only_at_its_commit_can_be_cancelled(partitions, monkeypatch):
    b = billing(history=timedelta(days=9))
    with b.app.test(now=START, partitions=partitions) as test:
        test.put(b.invoices, *map(Invoice, range(8)))
        monkeypatch.setattr("ropewalk.app.database.transactions.history.HISTORY_BYTES_MAX", 0)
        for number in range(8):
            b.plan.call_sync(number, f"key-{number}")
        run_due(test, days=1)
        assert len(letters(test)) == 8
        for number in range(8):
            b.cancel.call_sync(f"key-{number}")
        assert (letters(test), markers_and_permits(test)) == ({}, [])
