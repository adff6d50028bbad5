"""Commands that span partitions, under faults, contention and their limits, in virtual time."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.database.key_placement.placement import owner_of
from ropewalk.app.database.messages import value_in
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_commands import locking_runner, speculation
from ropewalk.app.state_machine.spanning_locks.lock_table import stored_locks
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.testing.simulation import partition
from ropewalk.testing.simulation.app_partitions import AppSimulation
from ropewalk.testing.verdict import Passed
from ropewalk.testing.virtual_time import run_virtual, seeded
from tests.runtime.partition.test_leader import seconds_pass

KEYS = [[key for key in map(str, range(300)) if owner_of(encode_key(key), 3) == number] for number in range(3)]
A, B, C = KEYS
app = App("rows")


@dataclass
class Row:
    id: str
    value: int = 0
    next: str = ""
    at: datetime = datetime(2020, 1, 1, tzinfo=UTC)


rows = app.table(Row, history=timedelta(days=1))
by_time = rows.index("at")
command = app.command(partition_by="home")


@command
def put(home: str, key: str, next: str = "") -> None:
    rows.put(Row(key, next=next))


@command
def add(home: str, keys: list[str]) -> list[int]:
    for key in keys:
        (rows.get(key) or rows.add(Row(key))).value += 1
    return [rows[key].value for key in keys]


@command
def delete(home: str, keys: list[str]) -> None:
    for key in keys:
        del rows[key]


@command
def later(home: str, name: str, keys: list[str]) -> str:
    return app.code.commands[name].using(after=timedelta(seconds=1)).enqueue(home, keys)


@command
def cancel(home: str, id: str) -> None:
    app.cancel(id)


@command
def total(home: str) -> int:
    return sum(each.value for each in rows)


@command
def insert(home: str, hot: str) -> None:
    for _ in range(20):
        rows.add(Row(str(uuid4()), rows[hot].value))


@command
def overdue(home: str) -> int:
    return by_time.between(None, app.now()).count()


@command
def sample(home: str) -> int:
    return by_time.between(None, datetime.fromtimestamp(2e9 + random.randrange(10**9), UTC)).count()


@command
def last_of(home: str, key: str) -> str:
    while rows[key].next:
        key = rows[key].next
    return key


@command
def spin_until(home: str, key: str) -> str:
    while key not in rows:
        pass
    return key


class Story(AppSimulation):
    """Three partitions without random faults. At its end, all is as in a serial run, and no lock remains."""

    def __init__(self, story, *, has_replicas=False, crash_at=0, partitions=3):
        super().__init__(app, partitions, 0, is_calm=True)
        self.has_replicas, self.crash_at, self.clients = has_replicas, crash_at, lambda: [story(self)]
        with seeded(0):
            verdict = self.run()
        assert isinstance(verdict, Passed), verdict.claim

    async def call(self, function, *arguments, deadline_s=20, id_=None):
        call = function.call_from(msgspec.json.encode(function.signature.bind(*arguments).arguments))
        [reply] = await self.submit([(id_ or uuid4().bytes, call)], deadline_s=deadline_s)
        return msgspec.json.decode(value_in(reply))

    async def fill(self):
        """Give each partition a row, since its first indexed datetime is compared with those of all partitions."""
        for keys in KEYS:
            await self.call(put, keys[-1], keys[-1])
        await self.settle()

    async def retried(self, *call):
        id_ = uuid4().bytes
        for _ in range(100):
            with suppress(NotAccepted, OutcomeUnknown):
                return await self.call(*call, id_=id_)
            await seconds_pass(0.1)
        raise AssertionError(f"No reply to {call}")

    def begin(self, *call, **options):
        return asyncio.gather(self.call(*call, **options), return_exceptions=True)

    def take_down(self, number):
        self.down.add(number)
        self.crash(number)

    async def recover(self):
        self.down.clear()
        self.links.cut.clear()
        await self.settle()

    def locks(self, number):
        return list(stored_locks(self.leader(number).partition.machine.store))


@pytest.fixture
def usual_bounds(monkeypatch):
    monkeypatch.setattr(partition, "_BOUNDS", Bounds())


def test_a_crash_at_any_record_loses_and_repeats_nothing():
    keys = [A[0], B[0], C[0]]

    async def story(s):
        await asyncio.gather(*[s.retried(add, home, keys) for home in keys], s.retried(later, A[0], "add", keys))
        await seconds_pass(5)
        assert await s.retried(total, A[0]) == 12

    for record in range(1, Story(story).counts["records"] - 2):
        assert Story(story, crash_at=record).counts["crashes"] == 1


def test_a_partition_that_is_down_delays_only_the_commands_that_need_it_or_its_locked_rows():
    async def story(s):
        await s.fill()
        s.links.cut.add(("rows/1", "rows/2"))
        s.begin(add, C[0], [B[0]])
        await seconds_pass(0.1)
        s.take_down(2)
        for home, key, owner in [(A[0], C[1], 2), (A[0], B[0], 1), (B[0], B[0], 1)]:
            began_s, delayed = s.now_s(), s.begin(add, home, [home, key], deadline_s=3)
            await seconds_pass(0.1)
            await s.call(add, A[0], [A[0], B[1]], deadline_s=0.2)
            [error] = await delayed
            assert isinstance(error, NotAccepted)
            assert f"add was waiting for a lock on Row in partition {owner}" in str(error)
            assert 3 <= s.now_s() - began_s < 3.2
        await s.recover()
        assert await s.call(total, A[0]) == 6

    Story(story)


def test_a_command_that_waits_for_a_partition_that_is_down_yields_its_other_locks():
    async def story(s):
        await s.fill()
        s.take_down(2)
        delayed = s.begin(add, A[0], [B[0], C[0]])
        await seconds_pass(0.1)
        assert await s.call(add, B[0], [B[0]], deadline_s=2) == [1]
        await s.recover()
        assert await delayed == [[2, 1]]

    Story(story)


def test_calls_for_a_partition_that_is_down_do_not_fill_the_outbox():
    async def story(s):
        await s.fill()
        s.take_down(2)
        for key in C[:30]:
            with pytest.raises(NotAccepted, match="partition 2"):
                await s.call(add, A[0], [key], deadline_s=0.1)
        assert await s.call(add, A[0], [A[0], B[0]]) == [1, 1]
        await s.recover()
        assert await s.call(add, A[0], [C[0]]) == [1]

    Story(story)


def test_calls_for_a_partition_that_is_down_make_room_for_others_that_must_wait(monkeypatch):
    monkeypatch.setattr(locking_runner, "WAITING_COMMANDS_MAX", 8)

    async def story(s):
        await s.fill()
        s.take_down(2)
        delayed = [s.begin(add, A[0], [C[0]]) for _ in range(8)]
        await seconds_pass(0.1)
        with pytest.raises(NotAccepted, match="8 commands already wait"):
            await s.call(add, A[0], [B[0]])
        await seconds_pass(2)
        assert await s.call(add, A[0], [B[0]]) == [1]
        await s.recover()
        assert sum("partition 2" in str(each) for each in await asyncio.gather(*delayed)) == 2

    Story(story)


def test_a_full_outbox_does_not_block_a_release(monkeypatch):
    monkeypatch.setattr(partition, "_BOUNDS", Bounds(outbox_messages_max=1))

    async def story(s):
        s.take_down(2)
        s.begin(add, A[0], [B[0], C[0]], deadline_s=1)
        await seconds_pass(0.5)
        assert s.locks(1)
        await seconds_pass(1.5)
        assert not s.locks(1)
        with pytest.raises(NotAccepted, match="Too many messages"):
            await s.call(add, A[0], [A[0]])
        await s.recover()

    Story(story)


@pytest.mark.parametrize(
    ("module", "limit", "value", "call"),
    [
        (speculation, "REMOTE_READS_MAX", 7, (last_of, A[0], B[0])),
        (speculation, "REMOTE_BYTES_MAX", 333, (total, A[0])),
        (locking_runner, "REMOTE_WRITE_BYTES_MAX", 777, (add, A[0], B[:10])),
        (locking_runner, "RUNS_MAX", 4, (last_of, A[0], B[0])),
    ],
)
def test_a_refusal_names_its_limit(monkeypatch, module, limit, value, call):
    monkeypatch.setattr(module, limit, value)

    async def story(s):
        for key, following in zip(B, [*B[1:10], ""], strict=False):
            await s.call(put, key, key, following)
        with pytest.raises(Refuse, match=rf"limit of .*\b{value}\b") as refusal:
            await s.call(*call)
        assert refusal.value.code == "too_large"

    Story(story)


def test_a_chain_of_remote_rows_is_followed_without_an_endless_loop(caplog, monkeypatch):
    monkeypatch.setattr(AppMachine, "_replica", lambda *_: None)
    with app.test(partitions=3):
        for key, following in zip(B, [*B[1:10], ""], strict=False):
            put.call_sync(key, key, following)
        assert last_of.call_sync(A[0], B[0]) == B[9]
    assert "time limit" not in caplog.text


def test_an_endless_loop_on_a_guess_ends(monkeypatch):
    monkeypatch.setattr(speculation, "COMMAND_TIMEOUT_S", 1)

    async def story(s):
        await s.call(put, B[0], B[0])
        assert await s.call(spin_until, A[0], B[0]) == B[0]

    Story(story)


@pytest.mark.usefixtures("usual_bounds")
def test_the_histories_of_many_commits_are_spread_over_the_owners_records():
    async def story(s):
        for key in B[:30]:
            await s.call(put, key, key, "x" * 400_000)
        with pytest.raises(Refuse, match=r"earlier versions .* limit of 1048576"):
            await s.call(delete, A[0], B[:3])
        s.links.cut.add(("rows/1", "rows/0"))
        calls = [s.begin(delete, A[0], [key]) for key in B[:30]]
        await seconds_pass(1)
        s.links.cut = {("rows/0", "rows/1")}
        assert await asyncio.gather(*calls) == [[None]] * 30
        await s.recover()

    assert max(map(len, Story(story, has_replicas=True).partitions[1].payloads)) < 5_000_000


@pytest.mark.parametrize("has_replicas", [False, True])
@pytest.mark.parametrize("hot", [A[0], B[0]], ids=["local", "remote"])
@pytest.mark.parametrize("function", [total, insert], ids=["scan", "insert"])
@pytest.mark.usefixtures("usual_bounds")
def test_writers_of_a_hot_row_starve_no_command(function, hot, has_replicas):
    async def story(s):
        async def write(home):
            while not call.done():
                await s.call(add, home, [hot])

        await s.call(add, hot, [hot, C[0]])
        call = s.tasks.create_task(s.call(function, A[0], *[hot][: function is insert], deadline_s=0.3))
        await asyncio.gather(*map(write, [A[0], A[0], A[0], hot]))
        await call

    Story(story, has_replicas=has_replicas)


def test_a_scan_up_to_the_present_ends_though_each_run_is_later():
    async def story(s):
        await s.call(add, A[0], [A[0], B[0], C[0]])
        assert await s.call(overdue, A[0], deadline_s=0.3) == 3

    Story(story)


def test_a_random_scan_ends_though_each_run_draws_another_range(monkeypatch):
    monkeypatch.setattr(AppMachine, "_replica", lambda *_: None)
    monkeypatch.setattr(locking_runner, "RUNS_MAX", 30)
    with app.test(partitions=3):
        add.call_sync(A[0], [A[0], B[0], C[0]])
        assert sample.call_sync(A[0]) == 3


@pytest.mark.parametrize("failovers", [0, 5])
def test_waiting_timers_run_once_in_order_unless_they_are_cancelled(failovers):
    async def story(s):
        await s.fill()
        s.take_down(2)
        await s.call(later, A[0], "add", [A[0], C[0]])
        cancelled = await s.call(later, A[0], "add", [B[0], C[0]])
        await s.call(later, A[0], "delete", [A[0]])
        await s.call(later, A[1], "add", [A[1]])
        await seconds_pass(2)
        for _ in range(failovers):
            s.crash(0)
            await seconds_pass(1)
        assert await s.call(add, A[1], [A[1]]) == [2]
        await s.call(cancel, B[0], cancelled)
        await s.recover()
        assert await s.call(add, A[0], [A[0], B[0], C[0]]) == [1, 1, 2]

    assert not Story(story).failures


def test_only_a_timer_that_fails_on_the_real_rows_is_a_dead_letter():
    async def story(s):
        await s.call(put, C[0], C[0])
        s.take_down(2)
        for key in C[:2]:
            await s.call(later, A[0], "delete", [key])
        await seconds_pass(2)
        s.crash(0)
        await s.recover()
        [letter] = s.leader(0).dead_letters()
        assert C[1] in letter.error
        assert await s.call(overdue, A[0]) == 0

    Story(story)


def test_a_leader_that_stops_lets_its_waiting_calls_be_retried():
    async def story(s):
        await s.fill()
        s.take_down(2)
        delayed = s.begin(add, A[0], [B[0], C[0]])
        await seconds_pass(0.1)
        await s.leader(0).stop()
        assert isinstance((await delayed)[0], NotAccepted)
        assert await s.call(add, B[0], [B[0]], deadline_s=0.5) == [1]
        await s.recover()

    Story(story)


def test_a_node_that_stops_finishes_its_calls_and_keeps_no_lock():
    async def main():
        async with app.open("memory:", partitions=3) as node:
            machines = [each.partition.machine for each in node.replicas]
            calls = asyncio.gather(*[add.call(keys[0], [A[0], B[0], C[0]]) for keys in KEYS])
            await asyncio.sleep(0)
        assert sorted(await calls) == [[1] * 3, [2] * 3, [3] * 3]
        assert not [lock for each in machines for lock in stored_locks(each.store)]

    run_virtual(main())
