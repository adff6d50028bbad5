"""On a slow link a write takes one round trip, and a record counts only if those before it do."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from random import Random
from statistics import median

import pytest

from ropewalk import App, Applied
from ropewalk.core.chain import Head, follow
from ropewalk.core.codec import Kind, Record, decode_record, encode_record
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.limits import IN_FLIGHT_RECORDS_MAX
from ropewalk.core.partition import Partition
from ropewalk.errors import Damaged, Failed, NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.cluster import backup_sources
from ropewalk.runtime.partition.leader import NotLeading
from ropewalk.runtime.partition.local import lead
from ropewalk.runtime.partition.log_scrubber import find_damage
from ropewalk.runtime.partition.recovery import catch_up
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.local import shared_memory
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemory, SharedMemoryLog
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.counter import Add, Break, Command, apply, counter, request
from tests.runtime.partition.test_leader import IDENTITY, memory, seconds_pass, totals, value

TRIP_S = 0.03


class DistantLog(SharedMemoryLog):
    """A log with a round trip. The next append calls `fault` with its payload before it lands."""

    trip_s, fault, pending, most_pending = TRIP_S, None, 0, 0

    def __init__(self, common, owner):
        super().__init__(common, owner)
        self.common = common
        del self.append

    async def append(self, payload):
        fault, self.fault = self.fault, None
        self.pending += 1
        self.most_pending = max(self.most_pending, self.pending)
        try:
            await seconds_pass(self.trip_s / 2)
            if fault:
                await fault(payload)
            position = await self.common.append(payload)
            await seconds_pass(self.trip_s / 2)
            return position
        finally:
            self.pending -= 1

    def can_append_ahead(self, _):
        return True

    async def append_ahead(self, payload, **_):
        return await self.append(payload)


@asynccontextmanager
async def distant_leader(trip_s=TRIP_S):
    log = DistantLog(CommonLog(), "leader")
    log.trip_s = trip_s
    async with lead(counter(), await memory(log), IDENTITY, now_ns=virtual_loop().now_ns) as leader:
        for _ in range(40):
            await leader.submit([request(Add("warm", 1))])
        yield leader, log


async def median_trips(call):
    random, now_s, took_s = Random(1), virtual_loop().time, []

    async def caller():
        for _ in range(20):
            await seconds_pass(random.random() * 0.01)
            began_s = now_s()
            await call()
            took_s.append(now_s() - began_s)

    await asyncio.gather(*[caller() for _ in range(16)])
    return median(took_s[200:]) / TRIP_S


async def staggered(leader, commands, apart_s=0.003):
    async def submit(number, command):
        await seconds_pass(number * apart_s)
        try:
            return totals(await leader.submit([request(command)]))[0]
        except (NotAccepted, Failed) as error:
            return NotLeading if isinstance(error, NotLeading) else type(error)

    return await asyncio.gather(*[submit(*each) for each in enumerate(commands)])


async def replayed(log, machine=None):
    await catch_up(partition := Partition(machine or counter()), log)
    return partition


ADDS = [Add("a", 10**power) for power in range(4)]


def test_a_write_and_a_strong_read_take_one_trip():
    async def main():
        async with distant_leader() as (leader, _):
            assert await median_trips(lambda: leader.submit([request(ADDS[0])])) < 1.15
            assert await median_trips(lambda: value(leader, "a")) < 1.15
            assert await value(leader, "a") == 320
            assert not leader.partition.results._told

    run_virtual(main())


@dataclass
class Total:
    id: str
    amount: int


@pytest.mark.parametrize("partitions", [1, 2])
def test_commands_of_an_app_on_one_row_take_one_trip(partitions, monkeypatch):
    monkeypatch.setattr(shared_memory, "SharedMemoryLog", DistantLog)
    app, runs = App("totals"), []
    rows = app.table(Total)

    @app.command(partition_by="id")
    def add(id: str) -> None:
        (rows.get(id) or rows.add(Total(id, 0))).amount += 1
        runs.append(rows[id].amount)

    async def main():
        async with app.open(SharedMemory().engine(), partitions=partitions):
            assert await median_trips(lambda: add.call("a")) < 1.15
        assert runs == list(range(1, 321))

    run_virtual(main())


def test_a_fast_link_has_one_record_in_flight_even_after_a_stall():
    async def main():
        async with distant_leader(0.004) as (leader, log):
            log.fault = lambda _: seconds_pass(1)
            await median_trips(lambda: leader.submit([request(ADDS[0])]))
            assert log.most_pending == 1

    run_virtual(main())


def test_a_busy_process_does_not_take_a_fast_link_for_a_slow_one():
    async def keep_busy():
        while True:
            virtual_loop().leap(0.005)
            await asyncio.sleep(0)

    async def main():
        async with distant_leader(0.004) as (leader, log), background_tasks(keep_busy()):
            assert await staggered(leader, ADDS[:1] * 500, apart_s=0.01) == list(range(1, 501))
            assert log.most_pending == 1

    run_virtual(main())


def test_the_records_in_flight_are_bounded():
    async def main():
        async with distant_leader() as (leader, log):
            log.trip_s = 1.0
            assert await staggered(leader, ADDS[:1] * 100) == list(range(1, 101))
            assert log.most_pending == IN_FLIGHT_RECORDS_MAX

    run_virtual(main())


@pytest.mark.parametrize("fate", ["lost", "untold", "repeated", "overtaken", "refused"])
def test_calls_without_ids_take_effect_once_and_in_order_whatever_happens_to_the_first_record(fate):
    async def main():
        async with distant_leader() as (leader, log):

            async def fault(payload):
                if fate in ("untold", "repeated"):
                    await log.common.append(payload)
                if fate == "overtaken":
                    await seconds_pass(0.005)
                elif fate != "repeated":
                    raise (NotAccepted if fate == "refused" else OutcomeUnknown)(fate)

            before, log.fault = leader.partition.head, fault
            await leader.replica.checkpoints.save(leader.partition)
            expected = [NotAccepted, 10, 110, 1110] if fate == "refused" else [1, 11, 111, 1111]
            assert await staggered(leader, ADDS) == expected
            assert log.most_pending >= len(ADDS)
            assert await find_damage(leader.replica) == ""
            source = backup_sources.StoredPart("counter/0", leader.replica.storage)
            assert await source.continuity(before, leader.partition.head.position) == "continues"
            assert await value(leader, "a") == expected[-1]

    run_virtual(main())


def test_a_deposed_leader_refuses_all_its_records_in_flight():
    async def main():
        async with distant_leader() as (leader, log):
            storage, rival = await memory(SharedMemoryLog(log.common, "rival")), Identity("counter", 0, b"r" * 16)
            async with lead(counter(), storage, rival, now_ns=virtual_loop().now_ns) as successor:
                assert await staggered(leader, ADDS) == [NotLeading] * 4
                assert log.most_pending == 4
                assert await staggered(successor, [Add("a", 5)]) == [5]

    run_virtual(main())


def test_a_failure_that_is_noted_many_records_later_binds_a_mended_program():
    def mended(state, entry):
        return Applied(0, {"a": -1}) if isinstance(entry.command, Break) else apply(state, entry)

    async def main():
        async with distant_leader() as (leader, log):
            assert await staggered(leader, [Break(), *ADDS[:1] * 30]) == [Failed, *range(1, 31)]
            assert log.most_pending > 5
            for rules in (apply, mended):
                machine = KeyedMachine("counter", commands=Command, value=int, apply=rules)
                assert (await replayed(log, machine)).digest() == leader.partition.digest()

    run_virtual(main())


def test_a_steady_load_does_not_keep_a_reader_from_holding_the_leader():
    async def main():
        async with distant_leader() as (leader, log), asyncio.TaskGroup() as tasks:
            tasks.create_task(staggered(leader, ADDS[:1] * 100))
            await seconds_pass(0.1)
            hold = await leader._leader.barrier.hold(1.1 * TRIP_S)
            assert (log.pending, leader.partition.applied.position) == (0, await log.last())
            await leader._leader.barrier.release(hold)

    run_virtual(main())


SENT_AHEAD = bytes.fromhex(
    "5250574b01020100100000000f000000010000000000000000000000000000000700000000000000636363636363636363636363636363"
    "6377777777777777777777777777777777dad65df637670a94f758038cf16760f9909195a864656c6976657279a0a00590"
)


def test_an_orphan_is_skipped_but_a_lost_confirmed_record_is_damage():
    record = Record(Kind.BATCH, 1, 1, 0, Head(7, b"c" * 16), b"w" * 16, [], confirmed=5)
    assert encode_record(record)[0] == SENT_AHEAD
    link = decode_record(8, SENT_AHEAD, machine_version_max=1).link
    assert follow(record.follows, link) == (8, link.checksum)
    assert [follow(Head(position, b"x" * 16), link) for position in (5, 6, 7)] == [None] * 3
    with pytest.raises(Damaged, match="lost or changed"):
        follow(Head(4), link)
