"""Real engines take several records at once, and keep a log's promises."""

import asyncio

import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.codec import confirmed_in
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.storage.failover.stream_failover import Course, Item, Kind, decode, encode, look
from tests.runtime.partition.test_pipeline import SENT_AHEAD
from tests.runtime.service.test_handles import COUNTERS, Add
from tests.storage.conformance.ports import payloads
from tests.storage.nats.conftest import one_server  # noqa: F401
from tests.storage.postgresql.conftest import database  # noqa: F401
from tests.storage.postgresql.test_engine import opened
from tests.support.waiting import until

LONG_OPENING = bytes.fromhex(
    "525752454c415905040000000000000007000000000000000c0000000000000001dee4396969696969696969696969696969696992c401"
    "6192c40162c40163"
)


def test_a_stored_opening_with_several_records():
    item = Item(Kind.OPENING, 4, 7, 12, b"i" * 16, b"a", (b"b", b"c"))
    assert (decode(LONG_OPENING), encode(item)) == (item, LONG_OPENING)
    with pytest.raises(Damaged, match="Restore this log"):
        decode(LONG_OPENING[:-1])


def test_an_early_entry_is_skipped_only_if_no_confirmed_record_is_missing():
    entry = Item(Kind.ENTRY, 3, 1, 7, record=SENT_AHEAD)
    assert look(Course(3, 1, position=5), 1, 9, entry).position == 5
    with pytest.raises(Damaged, match="behind position 4 is missing"):
        look(Course(3, 1, position=4), 1, 9, entry)


@pytest.mark.parametrize("streams", [1, 2, "postgresql"])
def test_a_follower_reads_what_was_sent_ahead(streams, request, tmp_path):
    server = request.getfixturevalue("database" if streams == "postgresql" else "one_server")

    def node(name):
        if streams == "postgresql":
            url = server.url(tmp_path / name)
        else:
            url = f"nats://{server.addresses[0]}?monitor=off&folder={tmp_path / name}&replicas=1&streams={streams}"
        return open_node(COUNTERS, open_engine(f"{url}&namespace=ahead{streams}"), bounds=bounds)

    bounds = Bounds(slow_append_s=0.0, batch_requests_max=1)

    async def main():
        async with node("first") as first, node("second") as second:
            count, stored = 0, []
            while not any(map(confirmed_in, stored)):
                assert count < 500
                answers = await asyncio.gather(*[first.call(Add("a", 1)) for _ in range(25)])
                assert sorted(each.value for each in answers) == list(range(count + 1, count + 26))
                assert (await second.get("a")).value == (count := count + 25)
                stored = [
                    payload for each in second.local_replicas for payload in await payloads(each.replica.storage.log)
                ]

    asyncio.run(main())


def test_postgresql_shows_a_record_that_was_sent_ahead_only_once_the_gap_is_filled(database, tmp_path):  # noqa: F811
    async def main():
        async with opened(database.url(tmp_path)) as storage, asyncio.TaskGroup() as tasks:
            log, turn = storage.log, asyncio.Event()
            await log.append(b"1")
            orphan = tasks.create_task(log.append_ahead(b"orphan", after=2, turn=turn))
            await until(
                lambda: database.run(f"SELECT 1 FROM ropewalk.records WHERE log = {log._number} AND position = 3")
            )
            orphan.cancel()
            assert (await log.last(), await payloads(log)) == (1, [b"1"])
            assert (await log.append(b"2"), await log.last(), await log.append(b"4")) == (2, 3, 4)
            assert await payloads(log) == [b"1", b"2", b"orphan", b"4"]
            await log.trim(through=3)
            turn.set()
            assert await log.append_ahead(b"of a deposed leader", after=1, turn=turn) == 5

    asyncio.run(main())
