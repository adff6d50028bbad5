"""What each read level waits for, and what it does not."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import NoReturn

import msgspec
import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Damaged, NotAccepted
from ropewalk.runtime.partition.local import LocalPartition, lead
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.read_levels import STRONG, AtLeast, ReadLevel, Stale
from tests.runtime.counter import Add, counter, request
from tests.runtime.gated import GatedLog


class WatchedLog(GatedLog):
    """A log that counts the questions for its end, too."""

    def __init__(self) -> None:
        super().__init__()
        self.asked = 0

    async def last(self) -> Position:
        self.asked += 1
        return await super().last()


def run(body: Callable[[LocalPartition, WatchedLog], Awaitable[None]]) -> None:
    async def main() -> None:
        log = WatchedLog()
        storage = (await MemoryEngine().open("counter", 0))._replace(log=log)
        async with lead(counter(), storage, Identity("counter", 0, b"w" * 16), now_ns=time.time_ns) as leader:
            await body(leader, log)

    asyncio.run(main())


async def value(leader: LocalPartition, level: ReadLevel) -> object:
    return msgspec.msgpack.decode((await leader.read(encode_value("a"), level=level)).answer)


async def refusal(leader: LocalPartition, level: ReadLevel) -> str:
    with pytest.raises(NotAccepted) as refused:
        await value(leader, level)
    return str(refused.value)


def at_least(position: int, *, log: str = "counter/0") -> AtLeast:
    return AtLeast(VectorClock({log: Position(position)}))


async def turns() -> None:
    """Let every task run as far as it gets."""
    for _ in range(10):
        await asyncio.sleep(0)


def test_a_strong_read_asks_the_log_how_far_it_goes() -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        await leader.submit([request(Add("a", 1))])
        asked = log.asked
        assert await value(leader, STRONG) == 1
        assert log.asked > asked

    run(body)


def test_a_read_whose_wait_outlasts_its_replica_is_refused():
    async def main():
        log, may_answer = WatchedLog(), asyncio.Event()

        async def last_slowly():
            position = await GatedLog.last(log)
            await may_answer.wait()
            return position

        storage = (await MemoryEngine().open("counter", 0))._replace(log=log)
        async with asyncio.TaskGroup() as tasks:
            async with lead(counter(), storage, Identity("counter", 0, b"w" * 16), now_ns=time.time_ns) as leader:
                log.last = last_slowly
                reading = tasks.create_task(refusal(leader, STRONG))
                await turns()
                del log.last
            may_answer.set()
        assert "counter/0" in reading.result()

    asyncio.run(main())


def test_so_is_a_list_of_keys():
    async def main():
        storage, machine, steps = await MemoryEngine().open("counter", 0), counter(), []

        def keys(after, limit):
            while len(steps) < 10_000:
                steps.append(after)
                yield ["a"]

        async def list_in_vain(leader):
            with pytest.raises(NotAccepted):
                await leader.keys(after=None, limit=10)

        machine.keys, identity = keys, Identity("counter", 0, b"w" * 16)
        async with asyncio.TaskGroup() as tasks, lead(machine, storage, identity, now_ns=time.time_ns) as leader:
            tasks.create_task(list_in_vain(leader))
            await turns()
        assert steps

    asyncio.run(main())


def test_a_strong_read_goes_past_a_late_repeat_in_the_log() -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        await leader.submit([request(Add("a", 1))])
        (record,) = await log.read(after=Position(1), limit=1)
        await log.append(record.payload)
        assert await value(leader, STRONG) == 1
        answers = await leader.submit([request(Add("a", 1))])
        assert answers.position == 4

    run(body)


@pytest.mark.parametrize("level", [at_least(2), at_least(99, log="other/0"), Stale(60.0)], ids=repr)
def test_a_state_that_satisfies_the_level_already_answers_without_asking_the_log(level: ReadLevel) -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        await leader.submit([request(Add("a", 1))])
        asked = log.asked
        assert await value(leader, level) == 1
        assert log.asked == asked

    run(body)


def test_a_state_older_than_the_bound_is_brought_up_to_date() -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        asked = log.asked
        await value(leader, Stale(0.0))
        assert log.asked > asked

    run(body)


def test_at_least_waits_for_a_write_that_is_under_way() -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        log.gate.clear()
        async with asyncio.TaskGroup() as tasks:
            write = tasks.create_task(leader.submit([request(Add("a", 5))]))
            read = tasks.create_task(value(leader, at_least(2)))
            await turns()
            assert not read.done()
            log.gate.set()
        assert write.result().position == 2
        assert read.result() == 5

    run(body)


def test_a_reader_who_has_gone_does_not_hold_up_the_others() -> None:
    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        log.gate.clear()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(leader.submit([request(Add("a", 5))]))
            gone = tasks.create_task(value(leader, at_least(2)))
            stays = tasks.create_task(value(leader, at_least(2)))
            await turns()
            gone.cancel()
            log.gate.set()
        assert stays.result() == 5

    run(body)


def test_a_reader_who_waits_for_what_never_comes_does_not_hold_up_a_stop() -> None:
    async def body(leader: LocalPartition, _: WatchedLog) -> None:
        async with asyncio.TaskGroup() as tasks:
            read = tasks.create_task(refusal(leader, at_least(99)))
            await turns()
            async with asyncio.timeout(60):
                await leader.stop()
        assert "counter/0 has stopped" in read.result()

    run(body)


def test_a_reader_of_a_partition_that_ends_is_told_so() -> None:
    async def torn(**_: object) -> NoReturn:
        raise Damaged("the log is torn")

    async def body(leader: LocalPartition, log: WatchedLog) -> None:
        log.read = torn  # type: ignore[method-assign]
        assert "the log is torn" in await refusal(leader, at_least(99))

    run(body)
