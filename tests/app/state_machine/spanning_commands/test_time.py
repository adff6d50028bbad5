"""The times of commands agree with the order of their commits, under stalls and skewed clocks."""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from random import Random
from uuid import uuid4

import pytest

from ropewalk import App, Refuse
from ropewalk.app.state_machine.spanning_locks import timestamp_cache
from ropewalk.app.state_machine.spanning_locks.lock_messages import CLOCK, Grant, Mode, Release, decode_mail
from ropewalk.app.state_machine.spanning_locks.lock_table import are_compatible
from ropewalk.app.state_machine.spanning_locks.timestamp_cache import TimestampCache
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.testing.virtual_time import run_virtual, seeded, virtual_loop
from tests.app.state_machine.spanning_commands.test_faults import A, B, C
from tests.http.test_direct_queries import Server
from tests.runtime.partition.test_leader import seconds_pass

app = App("times")
command = app.command(partition_by="home")


@dataclass
class Hold:
    id: str
    until: datetime | None = None


@dataclass
class Note:
    id: str
    hold: str | None = None


holds = app.table(Hold, expires="until")
notes = app.table(Note, references={"hold": holds}, on_delete={"hold": "cascade"})
by_id = notes.index("id")


@command
def write(home: str, keys: list[str], random_keys: int = 0) -> float:
    for key in [*keys, *(str(uuid4()) for _ in range(random_keys))]:
        notes.add(Note(key))
    return app.now().timestamp()


RUNS = []


@command
def write_counted(home: str, key: str) -> float:
    RUNS.append(key)
    notes.add(Note(key))
    return app.now().timestamp()


@command
def read(home: str, key: str, way: str) -> tuple[float, int]:
    ways = {"key": lambda: int(key in notes), "range": by_id.find(key).count, "len": notes.__len__}
    return app.now().timestamp(), ways[way]()


@command
def slot(home: str, takes: bool) -> tuple[float, str, bool]:
    key = B[int(10 * app.now().timestamp()) % len(B)]
    if takes:
        notes.add(Note(key))
    return app.now().timestamp(), key, key in notes


@command
def scan(home: str) -> tuple[float, int]:
    return app.now().timestamp(), len(list(notes))


@command
def take_number(home: str) -> tuple[int, float]:
    last = by_id.between("", None).reversed().first()
    holds.add(Hold(str(uuid4()), app.now() + timedelta(days=1)))
    return int(notes.add(Note(f"{int(last.id) + 1 if last else 0:03}")).id), app.now().timestamp()


@command
def hold(home: str, key: str, seconds: float) -> None:
    holds.add(Hold(key, app.now() + timedelta(seconds=seconds)))
    notes.add(Note(key, key))


@command
def keep(home: str, key: str, table: str, receipt: str) -> None:
    if table == "holds":
        holds[key].until = None
    else:
        notes[key].hold = None
    notes.add(Note(receipt))


@command
def plan(home: str, at: datetime) -> None:
    step.using(at=at).enqueue(A[0], len(notes))
    notes.add(Note(str(len(notes))))


@command
def step(home: str, number: int) -> None:
    holds.add(Hold(f"{number} as {len(holds)}"))


@app.query(partition_by="home")
def is_held(home: str, key: str) -> bool:
    return key in holds if key else len(holds) > 0


@app.query
def now(home: str) -> float:
    return app.now().timestamp()


@pytest.fixture
def tell(monkeypatch):
    """Run a story on three partitions. It gets the delays of their incoming mail, and the leads of their clocks."""
    delays_s, leads_s, deliver, create = [0.001] * 3, [0.0] * 3, LocalPartition.deliver, LocalPartition.__init__

    async def deliver_late(self, delivery):
        await seconds_pass(delays_s[self.identity.partition])
        return await deliver(self, delivery)

    def create_skewed(self, machine, storage, identity, *, now_ns, **options):
        options["now_ns"] = lambda: now_ns() + int(leads_s[identity.partition] * 1e9)
        create(self, machine, storage, identity, **options)

    async def main(story, partitions):
        async with app.open("memory:", partitions=partitions, clock_ns=virtual_loop().now_ns) as run.node:
            await scan.call(A[0])
            await seconds_pass(1)
            await story(delays_s, leads_s)

    def run(story, partitions=3):
        run_virtual(main(story, partitions))

    monkeypatch.setattr(LocalPartition, "deliver", deliver_late)
    monkeypatch.setattr(LocalPartition, "__init__", create_skewed)
    monkeypatch.setattr("ropewalk.app.application.now_ns", lambda: virtual_loop().now_ns())
    with seeded(0):
        yield run


@pytest.mark.parametrize("way", ["key", "range", "len"])
@pytest.mark.parametrize("reader", range(3))
@pytest.mark.parametrize("writer", range(2))
@pytest.mark.parametrize("reads_first", [False, True])
def test_a_command_is_not_earlier_than_one_that_it_follows_by_a_conflict(tell, way, reader, writer, reads_first):
    async def story(_, leads_s):
        homes = A[0], B[0], C[0]
        leads_s[reader if reads_first else writer] = 0.1
        if reads_first:
            assert (await read.call(homes[reader], B[1], way))[0] <= await write.call(homes[writer], [B[1]])
        else:
            assert await write.call(homes[writer], [B[1]]) <= (await read.call(homes[reader], B[1], way))[0]

    tell(story)


def test_a_command_that_waits_is_not_earlier_than_a_reader_that_passes_it_in_its_home(tell):
    async def story(delays_s, _):
        delays_s[2] = 0.1
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(write.call(A[0], [A[1], C[1]]))
            await seconds_pass(0.05)
            read_s, found = await read.call(A[0], A[1], "key")
            assert not found
            assert read_s <= await waiting

    tell(story)


@pytest.mark.parametrize(("key", "runs"), [(B[2], 1), (B[1], 2)], ids=["other key", "same key"])
def test_a_quiet_commit_makes_a_waiting_command_run_again_only_if_they_conflict(tell, key, runs):
    async def story(delays_s, _):
        delays_s[1], RUNS[:] = 0.1, []
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(write_counted.call(A[0], B[1]))
            await seconds_pass(0.05)
            read_s, _ = await read.call(B[0], key, "key")
            assert (len(RUNS), read_s <= await waiting, len(RUNS)) == (1, runs == 2, runs)

    tell(story)


def test_a_command_that_has_waited_gets_a_new_time(tell):
    async def story(delays_s, _):
        delays_s[2] = 2
        assert await write.call(A[0], [C[1]]) == pytest.approx(virtual_loop().now_ns() / 1e9, abs=0.01)

    tell(story)


@pytest.mark.parametrize("table", ["holds", "notes"])
def test_a_row_that_expires_while_a_command_waits_is_not_renewed(tell, table):
    async def story(delays_s, _):
        await hold.call(B[0], B[0], 0.05)
        delays_s[2] = 0.1
        with pytest.raises(Refuse, match="not_found"):
            await keep.call(A[0], B[0], table, C[1])

    tell(story)


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("key", [B[0], ""], ids=["key", "len"])
@pytest.mark.parametrize("is_renewed", [False, True])
def test_a_query_waits_until_no_leader_with_a_slow_clock_can_renew_a_row(tell, partitions, key, is_renewed):
    async def story(_, leads_s):
        leads_s[:] = [-0.5] * 3
        await seconds_pass(20)
        await hold.call(B[0], B[0], 0.3)
        async with asyncio.TaskGroup() as tasks:
            asking = tasks.create_task(is_held.call(C[0], key))
            server = Server(tell.node)
            batch = asyncio.gather(*(server("is_held", home=C[0], key=key) for _ in range(2)))
            await seconds_pass(0.1)
            if is_renewed:
                await keep.call(A[0], B[0], "holds", C[1])
            assert await asyncio.wait_for(asking, 1) == is_renewed
            assert await batch == [is_renewed] * 2

    tell(story, partitions)


def test_timers_for_one_time_run_in_the_order_of_their_conflicting_enqueuers(tell):
    homes = [A[0], C[0], B[0], C[0], C[0], B[0], A[0]]

    async def story(_, leads_s):
        leads_s[0], at = 1, datetime.fromtimestamp(await now.call(A[0]) + 5, UTC)
        await asyncio.gather(*[plan.call(home, at) for home in homes])
        await seconds_pass(6)
        assert all([await is_held.call(A[0], f"{each} as {each}") for each in range(len(homes))])

    tell(story)
    with app.test(partitions=3, now=datetime(2030, 1, 1, tzinfo=UTC)) as test:
        for home in homes:
            plan.call_sync(home, datetime(2030, 1, 2, tzinfo=UTC))
        test.advance(days=1)
        assert test.rows(holds) == [Hold(f"{each} as {each}") for each in range(len(homes))]


def test_a_query_is_not_earlier_than_the_commands_that_it_sees(tell):
    async def story(_, leads_s):
        leads_s[0] = 1
        assert await write.call(A[0], [B[1]]) <= await now.call(B[0])

    tell(story)


@pytest.mark.parametrize("delay_s", [0.02, 0.2])
def test_an_insert_under_random_keys_commits_in_order_although_others_keep_scanning(tell, delay_s):
    scans = []

    async def keep_scanning(home):
        while True:
            scans.append(await scan.call(home))
            await seconds_pass(delay_s / 2)

    async def story(delays_s, _):
        delays_s[:] = [delay_s] * 3
        async with background_tasks(*map(keep_scanning, [A[0], A[0], B[0], C[0]])):
            written_s = await write.using(deadline_s=30).call(A[0], [], 20)
            assert written_s <= virtual_loop().now_ns() / 10**9
            await seconds_pass(10 * delay_s)
        assert max(at for at, count in scans if not count) <= written_s <= min(at for at, count in scans if count)

    tell(story)


@pytest.mark.parametrize("delay_s", [0.005, 0.15])
@pytest.mark.parametrize("has_replicas", [True, False])
def test_the_times_of_a_rush_ascend_with_its_numbers(tell, monkeypatch, has_replicas, delay_s):
    async def story(delays_s, leads_s):
        delays_s[:], leads_s[:] = [delay_s] * 3, [0, 0.3, 0.1]
        calls = map(take_number.using(deadline_s=60).call, [*A[:10], *B[:10], *C[:10]])
        numbers, times = zip(*sorted(await asyncio.gather(*calls)), strict=True)
        assert (list(numbers), list(times)) == (list(range(30)), sorted(times))

    if not has_replicas:
        monkeypatch.setattr("ropewalk.app.state_machine.machine.AppMachine._replica", lambda *_: None)
    tell(story)


def test_a_command_whose_key_is_the_time_commits_although_a_reader_always_gets_there_first(tell):
    reads = []

    async def keep_reading():
        while True:
            reads.append(await slot.call(B[0], takes=False))
            await seconds_pass(0.02)

    async def story(delays_s, _):
        delays_s[:] = [0.1] * 3
        async with background_tasks(keep_reading()):
            taken_s, taken, _ = await slot.using(deadline_s=3).call(A[0], takes=True)
        assert taken_s <= virtual_loop().now_ns() / 10**9
        assert all(is_taken or at <= taken_s for at, key, is_taken in reads if key == taken)

    tell(story)


@pytest.mark.parametrize("forgets", [False, True])
def test_the_cache_is_exact_until_it_forgets_and_is_never_early(monkeypatch, forgets):
    if forgets:
        monkeypatch.setattr(timestamp_cache, "_GENERATION_KEYS", 8)
        monkeypatch.setattr(timestamp_cache, "_COMPARED_MAX", 1)
    draw, cache, accesses = Random(0), TimestampCache(0), []
    for step in range(600):
        mode, at, (start, stop) = draw.choice([*Mode]), step + draw.randrange(30), sorted(draw.sample(range(12), 2))
        if draw.random() < 0.3:
            found = cache.latest_write(bytes([start]), bytes([stop]))
            right = [time for key, how, time, _ in accesses if start <= key < stop and how is Mode.EXCLUSIVE]
            cache.note_scan(bytes([start]), bytes([stop]), at)
            accesses += [(key, Mode.SHARED, at, True) for key in range(start, stop)]
        else:
            found = cache.latest(mode, [bytes([start])])
            right = [
                time
                for key, how, time, is_scan in accesses
                if key == start and (mode is Mode.EXCLUSIVE if is_scan else not are_compatible(mode, how))
            ]
            cache.note(mode, [bytes([start])], at)
            accesses.append((start, mode, at, False))
        assert found >= max(right, default=0) if forgets else found == max(right, default=0)
        cache.evict(step)
    assert bool(cache.floor_ns) == forgets


def test_a_stored_sample_of_mail_with_times_keeps_its_meaning():
    mail = bytes.fromhex("c14c 93 93030009 93030107 980502c40170c4016790c2c208")
    assert decode_mail(mail) == [Release(CLOCK, 9), Release(1, time_ns=7), Grant(2, b"p", b"g", [], after_ns=8)]
