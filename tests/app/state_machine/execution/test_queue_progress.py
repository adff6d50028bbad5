"""Generated queues that mix the reasons for waiting: every command that can run does, once and in order.

Pages have three commands, so that each run meets their boundaries.
"""

from collections import Counter
from contextlib import nullcontext
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random
from types import SimpleNamespace

import pytest

from ropewalk import App
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler

PAGE = 3
SUBJECTS = "abc"
NEEDS = ("nothing", "locks", "index", "locks and index", "room")


@dataclass
class Seat:
    id: int
    number: int


@dataclass
class Room:
    id: str
    until: datetime | None = None


@dataclass
class Post:
    room: str
    id: int


@dataclass
class Journal:
    subject: str
    numbers: list[int]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr(QueueScheduler, "page_size", PAGE)
    monkeypatch.setattr("ropewalk.app.database.transactions.expired_rows.EXPIRY_STEP_ROWS", 2)
    # The guard against I/O takes most of the time.
    monkeypatch.setattr("ropewalk.app.testing.forbidding_io", nullcontext)


def program(source, *, is_indexed):
    app, attempts = App("hotel"), Counter()
    seats, journals, rooms = app.table(Seat), app.table(Journal, key="subject"), app.table(Room, expires="until")
    posts = app.table(Post, key=("room", "id"), references={"room": rooms}, on_delete={"room": "cascade"})
    index = seats.unique("number") if is_indexed else None

    @app.command
    def seat(id: int, number: int) -> None:
        seats.put(Seat(id, number))

    @app.command
    def fill_room(seconds: int) -> None:
        rooms.put(Room("lobby", app.now() + timedelta(seconds=seconds)))
        for number in range(5):
            posts.put(Post("lobby", number))

    @app.command(partition_by="subject")
    def work(subject: str, number: int, needs: str) -> None:
        attempts[number] += 1
        if "locks" in needs:
            list(seats)
        if "index" in needs:
            index.get(0)
        if needs == "room" and "lobby" not in rooms:
            rooms.add(Room("lobby"))
        (journals.get(subject) or journals.add(Journal(subject, []))).numbers.append(number)

    @app.subscribe(source, "ordered")
    def handle(subject: str, data: tuple[int, str]) -> None:
        work(subject.upper(), *data)

    @app.command
    def plan(seconds: int, tasks: list[tuple[str, int, str]]) -> list[str]:
        return [work.using(after=timedelta(seconds=seconds)).enqueue(*each) for each in tasks]

    @app.command
    def cancel(id: str) -> None:
        app.cancel(id)

    return SimpleNamespace(**locals())


def records(test):
    return sum(map(len, test._logs))


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("seed", range(6))
def test_every_command_that_can_run_does_once_and_in_order(seed, partitions):
    random, source = Random(seed), App("source")
    code, is_blocked = program(source, is_indexed=False), seed % 3 > 0
    needs = NEEDS if is_blocked else ("nothing", "locks", "room", "room", "room")
    timers, events, ids, numbers = {}, {each: [] for each in SUBJECTS}, {}, iter(range(10**6))

    def journals():
        return {each.subject: each.numbers for each in test.rows(code.journals)}

    def check(*, has_index):
        ran = journals()
        for subject in SUBJECTS:
            own = {number: each for number, each in timers.items() if each[1] == subject}
            runnable = [number for number in own if has_index or "index" not in own[number][2]]
            assert sorted(ran.get(subject, [])) == runnable
            for kinds in [("nothing", "locks"), *[("index",)] * (partitions == 1)]:
                alike = [number for number in ran.get(subject, []) if own[number][2] in kinds]
                assert alike == sorted(alike, key=lambda number: (own[number][0], number))
            stops = [at for at, (_, need) in enumerate(events[subject]) if "index" in need and not has_index]
            assert ran.get(subject.upper(), []) == [each for each, _ in events[subject][: min(stops, default=None)]]

    with code.app.test(now=datetime(2027, 1, 1, tzinfo=UTC), together=[source], partitions=partitions) as test:
        code.seat.call_sync(1, 0), code.seat.call_sync(2, 0)
        if is_blocked:
            test.restart((code := program(source, is_indexed=True)).app)
        for _ in range(5):
            code.fill_room.call_sync(2)
            for _ in range(3):
                seconds, count = random.randrange(3), random.randrange(3 * PAGE)
                tasks = [(random.choice(SUBJECTS), next(numbers), random.choice(needs)) for _ in range(count)]
                for (subject, number, need), id_ in zip(tasks, code.plan.call_sync(seconds, tasks), strict=True):
                    timers[number], ids[number] = (test.now + timedelta(seconds=seconds), subject, need), id_
                events[subject := random.choice(SUBJECTS)].append((next(numbers), random.choice(needs)))
                test.receive(source, "ordered", subject, events[subject][-1])
            waiting = sorted(timers.keys() - {number for each in journals().values() for number in each})
            for number in random.sample(waiting, min(2, len(waiting))):
                code.cancel.call_sync(ids[number])
                del timers[number]
            before = records(test)
            if random.random() < 0.5:
                test.restart()
            test.advance(seconds=3)
            check(has_index=False)
            # Each of six retries passes all commands that wait, and the clock moves only while the queue sleeps.
            assert records(test) - before < (len(waiting) + 20) * (4 if partitions == 1 else 80)
        code.seat.call_sync(2, 2)
        test.advance(seconds=12)
        check(has_index=True)
        assert test.next_due_in is None


def test_new_commands_cost_one_probe_each_however_many_are_deferred():
    source = App("source")
    old, code = program(source, is_indexed=False), program(source, is_indexed=True)
    with old.app.test(together=[source]) as test:
        old.seat.call_sync(1, 0), old.seat.call_sync(2, 0)
        test.restart(code.app)
        code.plan.call_sync(0, [("a", number, "index") for number in range(30)])
        code.attempts.clear()
        code.plan.call_sync(0, [("b", 100, "nothing")])
        assert code.attempts.keys() == {0, 100}
        [blocked] = test._machines[0].leader.scheduler.blocked()
        assert (blocked.name, "is still being built" in blocked.reason) == ("work", True)
