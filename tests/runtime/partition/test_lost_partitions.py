"""A starting node tells a shared log that is lost from one whose server is behind."""

import asyncio
from collections.abc import Sequence

import pytest

from ropewalk import Service, open_node
from ropewalk.core.chain import START, Position
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.recovery import check_none_lost
from ropewalk.storage.local.shared_memory import CommonLog, SharedMemory
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import LogRecord
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.counter import Add, Command, apply

COUNTERS = Service.keyed("counters", commands=Command, value=int, apply=apply, key=lambda add: add.key, partitions=2)


class LaggingLog(CommonLog):
    """A replica that seems empty for `lag_s` seconds."""

    def __init__(self, log: CommonLog, lag_s: float) -> None:
        super().__init__()
        self._log = log
        self._current_at_s = asyncio.get_running_loop().time() + lag_s

    async def last(self) -> Position:
        return START

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        is_current = asyncio.get_running_loop().time() >= self._current_at_s
        return await self._log.read(after=after, limit=limit) if is_current else []


async def storages_of_a_new_node(*, lag_s: float) -> list[Storage]:
    shared = SharedMemory()
    async with open_node(COUNTERS, shared.engine()) as node:
        for number in range(8):
            await node.call(Add(f"k{number}", 1))
    engine = shared.engine()
    first, second = [await engine.open("counters", number) for number in range(2)]
    return [first, second._replace(log=LaggingLog(shared.logs["counters", 1], lag_s))]


@pytest.mark.parametrize("lag_s", [0, 3])
def test_a_log_whose_server_is_behind_is_not_reported_as_lost(lag_s: float) -> None:
    async def main() -> None:
        await check_none_lost("counters", await storages_of_a_new_node(lag_s=lag_s))

    run_virtual(main())


def test_a_shared_log_that_stays_empty_is_reported_as_lost() -> None:
    async def main() -> None:
        await check_none_lost("counters", await storages_of_a_new_node(lag_s=float("inf")))

    with pytest.raises(Damaged, match="All data of counters/1 is missing"):
        run_virtual(main())
