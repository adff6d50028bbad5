"""A failed event holds the later events of its subject until it is retried or discarded."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.state_machine.execution import subject_holds
from ropewalk.app.state_machine.execution.subject_holds import SubjectHolds, held_behind, held_events
from ropewalk.app.state_machine.failed_calls import enqueued_in
from ropewalk.app.testing import AppTest, PublishedEvent
from ropewalk.core.mailbox import Discard, Retry
from ropewalk.events.kafka import KafkaTopic
from tests.app.teams import orders_app, served
from tests.support.waiting import until


@dataclass
class Trail:
    id: str
    numbers: list[int] = field(default_factory=list)


@pytest.fixture(autouse=True)
def holding(monkeypatch):
    monkeypatch.setattr(AppTest, "_holds_events", True)


def subscriber(source="shop", **options):
    """Return an app whose handlers also write one shared row, for which they need locks."""
    app, broken, topic = App("billing"), set(), KafkaTopic("plans", "127.0.0.1:1")
    trails = app.table(Trail)

    def note(subject, number):
        if number in broken:
            raise Refuse("broken")
        for id_ in str(subject), "all":
            (trails.get(id_) or trails.add(Trail(id_))).numbers.append(number)

    @app.subscribe(source, "chosen", **{"at": "http://127.0.0.1:1"} | options)
    def choose(subject: str, number: int) -> None:
        note(subject, number)

    @app.subscribe(source, "cancelled", **{"at": "http://127.0.0.1:1"} | options)
    def cancel(customer: str, number: int) -> None:
        note(customer, number)

    @app.subscribe(topic)
    def take(key: str | None, number: int) -> None:
        note(key, number)

    return SimpleNamespace(**locals())


def settle(test):
    """Run all that is due, past the refusals that a test raises."""
    while True:
        with suppress(Refuse):
            return test.advance()


def send(test, *events, source="shop"):
    for subject, number in events:
        test._offer(source, PublishedEvent("chosen" if number % 2 else "cancelled", subject, number), b"")
    settle(test)


def letters(test):
    """Return the partition and number of each dead letter, by its event's number."""
    return {
        msgspec.json.decode(enqueued_in(each.message.command).call.arguments).get("number"): (at, each.number)
        for at, partition in enumerate(test._partitions)
        for each in partition.aside.listed(limit=10_000)
    }


def order(test, kind, number):
    partition, letter = letters(test)[number]
    test._write(partition, note=kind([letter]))


def trails_in(test, b):
    return {each.id: each.numbers for each in test.rows(b.trails) if each.id != "all"}


def entries_in(test):
    return [pair for each in test._machines for pair in each.store.items(b"k", b"l")]


@pytest.mark.parametrize("seed", range(6))
def test_events_follow_a_model_through_failures_retries_discards_splits_and_restarts(seed, monkeypatch):
    monkeypatch.setattr(subject_holds, "_RELEASED_MAX", 3)
    b, random, sent = subscriber(), Random(seed), 0
    waiting, done = {each: [] for each in "abcde"}, {}

    def run(subject):
        while waiting[subject] and waiting[subject][0] not in b.broken:
            done.setdefault(subject, []).append(waiting[subject].pop(0))

    with b.app.test(partitions=1 + seed % 3) as test:
        for step in range(40):
            if failed := [each for each in waiting if waiting[each]]:
                subject, action = random.choice(failed), random.choice(["fix", "fix", "retry", "discard", "wait"])
                if action == "fix":
                    b.broken.remove(waiting[subject][0])
                if action != "wait":
                    order(test, Discard if action == "discard" else Retry, waiting[subject][0])
                if action == "discard":
                    del waiting[subject][0]
            events = [(random.choice("abcde"), sent := sent + 1) for _ in range(random.randrange(8))]
            for subject, number in events:
                waiting[subject].append(number)
                if random.random() < 0.2:
                    b.broken.add(number)
            send(test, *events)
            if step == 20:
                test.split(partitions=4)
            if step % 13 == 12:
                test.restart()
            for subject in waiting:
                run(subject)
            assert trails_in(test, b) == done
            assert letters(test).keys() == {each[0] for each in waiting.values() if each}
            summaries = filter(None, (held_events(each.store) for each in test._machines))
            assert sum(each.events for each in summaries) == sum(len(each[1:]) for each in waiting.values())
        b.broken.clear()
        for number in letters(test):
            order(test, Retry, number)
        settle(test)
        for subject in waiting:
            run(subject)
        assert trails_in(test, b) == done
        assert entries_in(test) == []


@pytest.mark.parametrize("partitions", [2, 3])
def test_an_event_that_ran_before_the_first_hold_began_is_held_too(partitions):
    for subject in "abcd":
        b = subscriber()
        b.broken.add(2)
        with b.app.test(partitions=partitions) as test:
            send(test, *[(subject, each) for each in range(1, 6)])
            assert trails_in(test, b) == {subject: [1]}


def test_a_message_holds_only_its_key_and_an_event_without_a_subject_holds_nothing():
    b = subscriber()
    b.broken |= {1, 4, 7}
    with b.app.test() as test:
        for key, value in ("a", 1), ("a", 2), ("b", 3), (None, 4), (None, 5), ("c", b"{"), ("c", 6):
            with suppress(Refuse):
                test.receive_message(b.topic, key, value)
        send(test, ("", 7), ("", 8), ("a", 9))
        assert trails_in(test, b) == {"b": [3], "None": [5], "c": [6], "": [8], "a": [9]}
        order(test, Discard, 1)
        settle(test)
        assert trails_in(test, b)["a"] == [9, 2]


def test_a_hold_outlasts_a_rename_of_its_source():
    old, new = subscriber(), subscriber("store", renamed_from="shop")
    old.broken.add(1)
    with old.app.test() as test:
        send(test, ("a", 1), ("a", 2))
        test.restart(new.app)
        send(test, ("a", 3), source="store")
        order(test, Retry, 1)
        settle(test)
        assert trails_in(test, new) == {"a": [1, 2, 3]}


def test_a_hold_whose_dead_letter_an_old_leader_has_run_ends_with_the_next_event(monkeypatch):
    b = subscriber()
    b.broken.add(1)
    with b.app.test() as test:
        send(test, ("a", 1), ("a", 2))
        b.broken.clear()
        with monkeypatch.context() as patch:
            patch.setattr(SubjectHolds, "concern", lambda *_: False)
            order(test, Retry, 1)
            settle(test)
        send(test, ("a", 3))
        assert trails_in(test, b) == {"a": [1, 2, 3]}
        assert entries_in(test) == []


def test_a_test_raises_a_handler_s_error_and_holds_nothing(monkeypatch):
    monkeypatch.undo()
    b = subscriber()
    b.broken.add(1)
    with b.app.test() as test:
        with pytest.raises(Refuse):
            test.receive("shop", "chosen", "a", 1)
        test.receive("shop", "chosen", "a", 2)
        assert trails_in(test, b) == {"a": [2]}


@pytest.mark.anyio
async def test_an_operator_sees_the_held_events_and_frees_them(tmp_path):
    source, b = orders_app(1, name="shop", kind="chosen", is_declared=False), subscriber(at=())
    b.app.code.topic_handlers.clear()
    b.broken.add(1)

    @b.app.query
    def numbers() -> list[int]:
        return b.trails["a"].numbers if "a" in b.trails else []

    async def has_both():
        return await numbers.call() == [1, 1]

    async with served(b.app, tmp_path, together=[source]) as billing:
        for _ in range(3):
            await source.code.commands["place"].call("a")
        await until(lambda: any("billing/0 holds 2 events of 1 subject." in x for x in billing.listed("held_events")))
        assert [each["holds"] for each in (await billing.client.get("/aside")).json()["items"]] == [2]
        assert "(holds 2 later events)" in (await billing.command("dead-letters", "list")).output
        b.broken.clear()
        assert (await billing.command("dead-letters", "discard", "1")).exit_code == 0
        await until(has_both)
        assert billing.listed("held_events") == []


def test_a_stored_hold_keeps_its_meaning():
    arrival = bytes.fromhex("7118f67c251b9d00000000000000000003000000")
    first, second = (arrival + bytes([each]) + b"\0\0\0\1\xff\xff" for each in range(2))
    sample = {
        b"e" + second: "xFOSlaZjYW5jZWzEG3siY3VzdG9tZXIiOiJhIiwibnVtYmVyIjoyfagyMDYxMDAwMMQe"
        "/3RpbWX/GPZ8JRudAADkY2wAerbYjfaxi7EEj2l9xADEAA==",
        b"l" + first: "ksQQcxIjc82o3G3wles4ytkLSsQbcRj2fCUbnQAAAAAAAAAAAAMAAAABAAAAAf//",
        b"l" + second: "ksQQcxIjc82o3G3wles4ytkLSsQA",
        b"ss\x12#s\xcd\xa8\xdcm\xf0\x95\xeb8\xca\xd9\x0bJ": "lMQbcRj2fCUbnQAAAAAAAAAAAAMAAAAAAAAAAf//"
        "xBtxGPZ8JRudAAAAAAAAAAAAAwAAAAEAAAAB//8BqDIwNjEwMDAw",
    }
    b = subscriber()
    with b.app.test(now=datetime(2027, 1, 2, tzinfo=UTC)) as test:
        [machine] = test._machines
        for key, value in sample.items():
            machine.store.put(b"k\0held events\0" + key + b"!", value.encode() + b"-915f81b600c8b24b")
        machine.discard_waiters()
        assert held_behind(machine.store, first) == 1
        send(test, ("a", 3))
        assert trails_in(test, b) == {"a": [2, 3]}
