"""Conformance checks for any implementation of the storage ports.

    for check in ENGINE_CHECKS:
        asyncio.run(check(make_engine))          # each gets a function that opens the engine, again after a crash

A check is an async function named as a claim. It raises AssertionError if the claim is false, and any other error if
it could not finish. `crashes` also kills processes that write through an engine.

Promise:    an engine that passes can back any service, as far as one process can tell.
Not given:  durability against the loss of power: that takes another machine.
Checked by: tests/storage/test_conformance.py; tests/testing/canaries/test_conformance.py plants bugs
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import checksum
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.core.machine import Saved
from ropewalk.errors import Damaged, Rejected, RopewalkError
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.high_water_mark import Mark
from ropewalk.storage.ports.log import Log, SharedLog, Trimmed
from ropewalk.storage.ports.segment_store import open_store
from ropewalk.storage.ports.snapshots import copy_snapshot, read_snapshot, write_snapshot
from tests.support.waiting import Wait

_SEEN_S: Final = 30.0
"""How long a record or a snapshot may take to be seen by another process."""

OpenEngine = Callable[[], Engine]
"""A function that reopens the same engine, as a restarted process would, with its durable data."""

EngineCheck = Callable[[OpenEngine], Awaitable[None]]
StorageCheck = Callable[[Storage], Awaitable[None]]

ENGINE_CHECKS: Final[list[EngineCheck]] = []
"""All conformance checks of an engine and its storage ports."""


SHARED_CHECKS: Final[list[EngineCheck]] = []
"""The checks for engines whose logs several processes share. Each `OpenEngine` call acts as one process."""


def shared_check(
    check: Callable[[Storage, Storage], Awaitable[None]],
) -> Callable[[Storage, Storage], Awaitable[None]]:
    """Register a check that gets one partition's storage as opened by two processes."""

    async def on_engines(open_engine: OpenEngine) -> None:
        engines = open_engine(), open_engine()
        await check(*[await engine.open("conformance", 0) for engine in engines])
        for engine in engines:
            await engine.close()

    on_engines.__name__ = check.__name__
    SHARED_CHECKS.append(on_engines)
    return check


def engine_check(check: EngineCheck) -> EngineCheck:
    """Register a check that opens the engine itself, to test restarts."""
    ENGINE_CHECKS.append(check)
    return check


def storage_check(check: StorageCheck) -> StorageCheck:
    """Register a check that gets the fresh storage of one partition."""

    async def on_engine(open_engine: OpenEngine) -> None:
        engine = open_engine()
        await check(await engine.open("conformance", 0))
        await engine.close()

    on_engine.__name__ = check.__name__
    ENGINE_CHECKS.append(on_engine)
    return check


async def payloads(log: Log, *, after: Position = START) -> list[bytes]:
    """Read all payloads after position `after`, a few at a time."""
    found: list[bytes] = []
    while True:
        records = await log.read(after=after, limit=3)
        if not records:
            return found
        for record in records:
            assert record.position == after + 1, "positions are dense"
            after = record.position
            found.append(record.payload)


# The log.


@storage_check
async def a_new_log_is_empty(storage: Storage) -> None:
    assert await storage.log.last() == START
    assert await payloads(storage.log) == []


@storage_check
async def records_are_read_back_in_append_order_at_dense_positions(storage: Storage) -> None:
    positions = [await storage.log.append(bytes([number])) for number in range(10)]
    assert positions == list(range(1, 11))
    assert await storage.log.last() == 10
    assert await payloads(storage.log) == [bytes([number]) for number in range(10)]
    assert await payloads(storage.log, after=Position(7)) == [bytes([7]), bytes([8]), bytes([9])]


@storage_check
async def a_read_returns_no_more_than_asked_for(storage: Storage) -> None:
    for _ in range(5):
        await storage.log.append(b"x")
    assert len(await storage.log.read(after=START, limit=2)) in (1, 2)
    assert await storage.log.read(after=Position(5), limit=2) == []


@storage_check
async def payloads_of_any_size_are_what_was_appended(storage: Storage) -> None:
    given = [b"", b"\x00", bytes(range(256)) * 16, b"\xff" * 2_200_000]
    for payload in given:
        await storage.log.append(payload)
    assert await payloads(storage.log) == given


@storage_check
async def equal_payloads_are_separate_records(storage: Storage) -> None:
    assert await storage.log.append(b"same") != await storage.log.append(b"same")
    assert await payloads(storage.log) == [b"same", b"same"]


@storage_check
async def concurrent_appends_take_different_positions_and_none_is_lost(storage: Storage) -> None:
    given = [number.to_bytes(2, "big") for number in range(100)]
    async with asyncio.TaskGroup() as tasks:
        appends = [tasks.create_task(storage.log.append(payload)) for payload in given]
    positions = [append.result() for append in appends]
    assert sorted(positions) == list(range(1, 101))
    found = await payloads(storage.log)
    assert [found[position - 1] for position in positions] == given


@storage_check
async def last_includes_every_append_that_has_returned(storage: Storage) -> None:
    async def append_and_look() -> None:
        for _ in range(20):
            position = await storage.log.append(b"x")
            assert await storage.log.last() >= position

    async with asyncio.TaskGroup() as tasks:
        for _ in range(4):
            tasks.create_task(append_and_look())


@storage_check
async def a_reader_beside_a_writer_sees_a_prefix_that_only_grows(storage: Storage) -> None:
    async def write() -> None:
        for number in range(60):
            await storage.log.append(number.to_bytes(2, "big"))

    seen: list[bytes] = []
    async with asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write())
        while not writer.done():
            now = await payloads(storage.log)
            assert now[: len(seen)] == seen, "what was read is never different later"
            seen = now
            await asyncio.sleep(0)
    assert len(await payloads(storage.log)) == 60


@storage_check
async def an_append_whose_caller_goes_away_is_there_whole_or_not_at_all(storage: Storage) -> None:
    async with asyncio.TaskGroup() as tasks:
        for number in range(20):
            append = tasks.create_task(storage.log.append(bytes([number]) * 1_000))
            await asyncio.sleep(0)
            append.cancel()
    position = await storage.log.append(b"end")
    found = await payloads(storage.log)
    assert found[-1] == b"end"
    assert len(found) == position
    assert all(payload == payload[:1] * 1_000 for payload in found[:-1])


@storage_check
async def a_trimmed_log_keeps_its_end_and_its_positions(storage: Storage) -> None:
    for number in range(10):
        await storage.log.append(bytes([number]))
    await storage.log.trim(through=Position(4))
    assert await storage.log.last() == 10
    assert await payloads(storage.log, after=Position(4)) == [bytes([number]) for number in range(4, 10)]
    await storage.log.trim(through=Position(2))
    await storage.log.trim(through=Position(10))
    assert await storage.log.last() == 10
    assert await storage.log.append(b"next") == 11


@storage_check
async def reading_what_was_trimmed_is_an_error_and_not_an_empty_answer(storage: Storage) -> None:
    for number in range(5):
        await storage.log.append(bytes([number]))
    await storage.log.trim(through=Position(3))
    await fails(storage.log.read(after=Position(1), limit=10), Trimmed, "a gap is not read over in silence")


@storage_check
async def an_empty_log_begins_where_it_is_told_and_no_other_does(storage: Storage) -> None:
    log = storage.log
    await log.skip(through=Position(7))
    assert await log.last() == 7
    assert await log.append(b"first") == 8
    assert await payloads(log, after=Position(7)) == [b"first"]
    await fails(log.skip(through=Position(9)), Rejected, "a log that has records does not begin elsewhere")


# Snapshots.


@storage_check
async def a_snapshot_is_read_back_and_replaced_whole(storage: Storage) -> None:
    await storage.snapshots.write(Position(5), [b"first", b"-", memoryview(b"part")])
    assert await storage.snapshots.read(Position(5)) == b"first-part"
    await storage.snapshots.write(Position(5), [b"second"])
    await storage.snapshots.write(Position(3), [b"older"])
    assert list(await storage.snapshots.positions()) == [3, 5]
    assert await storage.snapshots.read(Position(5)) == b"second"
    assert await storage.snapshots.read(Position(3), bytes_max=2) == b"ol"


@storage_check
async def a_removed_snapshot_is_gone(storage: Storage) -> None:
    await storage.snapshots.write(Position(1), [b"x"])
    await storage.snapshots.remove(Position(1))
    await storage.snapshots.remove(Position(1))
    assert list(await storage.snapshots.positions()) == []
    await fails(storage.snapshots.read(Position(1)), Damaged, "a snapshot that is not there is not read")


@storage_check
async def every_changed_byte_of_a_snapshot_is_found(storage: Storage) -> None:
    snapshots, shelf = storage.snapshots, storage.shelf
    shelf.put("blob", b"settled")
    await write_snapshot(snapshots, shelf, position=Position(1), saved=Saved({"a": b"12", "b": b"3"}, ["blob"]))
    whole = await snapshots.read(Position(1))
    for place in range(len(whole)):
        damaged = whole[:place] + bytes([whole[place] ^ 4]) + whole[place + 1 :]
        await snapshots.write(Position(2), [damaged])
        read = read_snapshot(snapshots, shelf, Position(2))
        await fails(read, Damaged, f"a changed byte {place} does not go unnoticed")


# The segment store.


@storage_check
async def a_blob_is_read_back_and_replaced(storage: Storage) -> None:
    shelf = storage.shelf
    shelf.put("one", b"first")
    earlier = shelf.get("one")
    shelf.put("one", b"second")
    shelf.put("none", b"")
    assert bytes(shelf.get("one")) == b"second"
    assert bytes(shelf.get("none")) == b""
    assert bytes(earlier) == b"first", "a view that was handed out does not change"
    assert shelf.names() == ["none", "one"]
    assert await shelf.sync("one") == checksum(b"second")


@storage_check
async def a_removed_blob_is_gone_but_for_views_of_it(storage: Storage) -> None:
    shelf = storage.shelf
    shelf.put("one", b"content")
    view = shelf.get("one")
    shelf.remove("one")
    shelf.remove("one")
    assert bytes(view) == b"content"
    assert shelf.names() == []
    try:
        shelf.get("one")
    except KeyError:
        return
    raise AssertionError("a blob that is not there was read")


@storage_check
async def an_ordered_store_is_read_back_from_its_snapshot_in_both_directions(storage: Storage) -> None:
    sizes = StoreSizes(memtable_bytes=4_000, inline_bytes=0, file_bytes=500, step_bytes=1)
    store, rows = open_store(storage.shelf, "rows", sizes), {}
    for number in range(600):
        key = b"%03d" % (number * 7 % 200)
        rows[key] = b"" if number % 5 == 0 else b"value %d" % number
        store.put(key, rows[key])
    await write_snapshot(storage.snapshots, storage.shelf, position=Position(1), saved=store.save("rows"))
    again = open_store(storage.shelf, "rows", sizes)
    again.load((await read_snapshot(storage.snapshots, storage.shelf, Position(1))).parts["rows"])
    expected = sorted((key, value) for key, value in rows.items() if value)
    assert list(again.items()) == expected
    assert list(again.items(reverse=True)) == expected[::-1]
    assert all(again.get(key) == (value or None) for key, value in rows.items())


# The mark. An engine without one returns None.


@storage_check
async def a_mark_is_replaced_and_keeps_up_to_32_bytes(storage: Storage) -> None:
    assert storage.mark.read() is None, "a new partition has no mark"
    for number in range(1, 40):
        written = Mark(Position(number), bytes([number]) * (number % 33))
        storage.mark.write(written.position, written.results)
        assert storage.mark.read() in (written, None)


# The engine, over several lives of its process.


@engine_check
async def what_was_durable_is_there_after_every_restart(open_engine: OpenEngine) -> None:
    for life in range(4):
        engine = open_engine()
        storage = await engine.open("conformance", 0)
        earlier, found = [bytes([each]) for each in range(life)], await payloads(storage.log)
        # A lagging replica of a shared log may answer a process that has not appended yet.
        assert found == (earlier[: len(found)] if isinstance(storage.log, SharedLog) else earlier), found
        assert [bytes(storage.shelf.get(name)) for name in storage.shelf.names()] == [b"blob"] * life
        assert list(await storage.snapshots.positions()) == list(range(1, life + 1))
        assert await storage.log.append(bytes([life])) == life + 1
        assert await payloads(storage.log) == [*earlier, bytes([life])]
        storage.shelf.put(f"blob-{life}", b"blob")
        await storage.shelf.sync(f"blob-{life}")
        await storage.snapshots.write(Position(life + 1), [b"state"])
        await engine.close()


@engine_check
async def a_mark_outlives_its_process(open_engine: OpenEngine) -> None:
    newest = None
    for life in range(4):
        engine = open_engine()
        marker = (await engine.open("conformance", 0)).mark
        assert marker.read() in (newest, None)
        # One, two, three, four times: an engine may write to several places in turn.
        for number in range(life + 1):
            newest = Mark(Position(10 * life + number), b"results")
            marker.write(newest.position, newest.results)
        await engine.close()


@engine_check
async def a_trim_is_remembered_after_a_restart(open_engine: OpenEngine) -> None:
    engine = open_engine()
    storage = await engine.open("conformance", 0)
    for number in range(6):
        await storage.log.append(bytes([number]))
    await storage.log.trim(through=Position(6))
    await engine.close()
    engine = open_engine()
    storage = await engine.open("conformance", 0)
    assert await storage.log.last() in (range(7) if isinstance(storage.log, SharedLog) else [6])
    assert await storage.log.append(b"next") == await storage.log.last() == 7
    await engine.close()


@engine_check
async def partitions_and_services_do_not_see_each_other(open_engine: OpenEngine) -> None:
    engine = open_engine()
    places = [("one", 0), ("one", 1), ("other", 0)]
    for service, partition in places:
        storage = await engine.open(service, partition)
        await storage.log.append(f"{service}{partition}".encode())
        storage.shelf.put("blob", f"{service}{partition}".encode())
    await engine.close()
    engine = open_engine()
    for service, partition in places:
        storage = await engine.open(service, partition)
        await storage.log.append(b"next")
        assert await payloads(storage.log) == [f"{service}{partition}".encode(), b"next"]
        assert bytes(storage.shelf.get("blob")) == f"{service}{partition}".encode()
    await engine.close()


# A log that two processes have open.


def _shared(log: Log) -> SharedLog:
    assert isinstance(log, SharedLog), "a log that several processes open can wait for their records"
    return log


async def _payloads_through(log: Log, last: Position) -> list[bytes]:
    """Wait until the record at `last`, appended by another process, is readable; then read all payloads."""
    async with asyncio.timeout(_SEEN_S):
        while not await log.read(after=Position(last - 1), limit=1):
            await _shared(log).wait(after=Position(last - 1), deadline_s=_SEEN_S)
    return await payloads(log)


@shared_check
async def two_processes_see_one_order(one: Storage, other: Storage) -> None:
    async def append(log: Log, name: int) -> None:
        for number in range(20):
            await log.append(bytes([name, number]))

    await asyncio.gather(append(one.log, 1), append(other.log, 2))
    last = await one.log.append(b"end")
    found = await payloads(one.log)
    assert len(found) == last == 41
    assert await _payloads_through(other.log, last) == found
    for name in (1, 2):
        assert [payload[1] for payload in found if payload[0] == name] == list(range(20))


@shared_check
async def a_process_reads_all_up_to_what_it_was_told(one: Storage, other: Storage) -> None:
    for number in range(20):
        await one.log.append(bytes([number]))
        told = await other.log.append(b"mine")
        assert len(await payloads(other.log)) == told == 2 * number + 2
        assert await other.log.last() >= told


@shared_check
async def a_process_that_waits_is_woken_by_the_append_of_another(one: Storage, other: Storage) -> None:
    async with asyncio.timeout(30), asyncio.TaskGroup() as tasks:
        tasks.create_task(_shared(other.log).wait(after=START, deadline_s=60))
        await asyncio.sleep(0)
        await one.log.append(b"news")
    assert await _payloads_through(other.log, Position(1)) == [b"news"]


@shared_check
async def a_log_keeps_what_one_process_needs_and_each_notices_the_trim(one: Storage, other: Storage) -> None:
    for number in range(6):
        await one.log.append(bytes([number]))
    await one.log.trim(through=Position(5))
    assert len(await payloads(other.log)) == 6, "the other one has trimmed nothing yet"
    await other.log.trim(through=Position(3))
    for log in (one.log, other.log):
        assert (await payloads(log, after=Position(3)))[:3] == [bytes([3]), bytes([4]), bytes([5])]
        await fails(log.read(after=Position(1), limit=10), Trimmed, "both notice what is gone")
        assert await log.append(b"next") > 6


@shared_check
async def a_process_can_load_the_snapshot_of_another(one: Storage, other: Storage) -> None:
    one.shelf.put("blob", b"settled")
    await write_snapshot(one.snapshots, one.shelf, position=Position(1), saved=Saved({"a": b"12"}, ["blob"]))
    # A process that can't be reached now has no positions.
    wait = Wait(limit_s=_SEEN_S)
    while not (sources := [each for each in other.others if await each.positions()]):
        await wait.pause()
    [source] = sources
    await copy_snapshot(source, Position(1), other.snapshots, other.shelf)
    copied = await read_snapshot(other.snapshots, other.shelf, Position(1))
    assert (bytes(copied.parts["a"]), bytes(other.shelf.get("blob"))) == (b"12", b"settled")


async def fails(attempt: Awaitable[object], error: type[RopewalkError], claim: str) -> None:
    """Raise AssertionError with `claim` unless awaiting `attempt` raises `error`."""
    try:
        await attempt
    except error:
        return
    raise AssertionError(claim)
