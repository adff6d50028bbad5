"""Recovery over both engines: every kept snapshot leads to the same state, and what can't be trusted stops it."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from pathlib import Path

import pytest

from ropewalk import Applied, Entry, Service, open_node
from ropewalk.core.chain import START, Position
from ropewalk.core.codec import Kind, Record, encode_record
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.core.partition import Partition
from ropewalk.errors import Damaged, NotAccepted, NotDeterministic, OutcomeUnknown
from ropewalk.runtime.partition.calls import Bounds
from ropewalk.runtime.partition.local import lead
from ropewalk.runtime.partition.recovery import catch_up, load_snapshot
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.local.memory import MemorySegmentStore, MemorySnapshots
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.snapshots import StoredSnapshots, copy_snapshot
from ropewalk.storage.urls import open_engine
from tests.runtime.counter import Add, Break, Command, apply, counter, request

COMMANDS = 40


@pytest.fixture(params=["memory:", "sqlite:"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    return request.param if request.param == "memory:" else f"sqlite:{tmp_path}"


def run(url: str, body: Callable[[Storage], Awaitable[None]], *, snapshot_log_bytes: int = 1_500) -> None:
    """Lead a counter for some commands, then hand its storage to `body`."""

    async def main() -> None:
        engine = open_engine(url)
        storage = await engine.open("counter", 0)
        identity, bounds = Identity("counter", 0, b"w" * 16), Bounds(snapshot_log_bytes=snapshot_log_bytes)
        async with lead(counter(), storage, identity, now_ns=time.time_ns, bounds=bounds) as leader:
            for _ in range(COMMANDS):
                await leader.submit([request(Add("a", 1))])
        await body(storage)
        await engine.close()

    asyncio.run(main())


async def recovered(storage: Storage) -> tuple[Position, bytes]:
    """The position of the snapshot that was used, and the digest of the state after the tail."""
    partition = Partition(counter())
    came_from = await load_snapshot(partition, storage)
    await catch_up(partition, storage.log)
    return came_from.position, partition.digest()


async def damage(storage: Storage, position: Position) -> None:
    whole = await storage.snapshots.read(position)
    await storage.snapshots.write(position, [whole[:-1], bytes([whole[-1] ^ 1])])


def test_every_kept_snapshot_and_the_tail_behind_it_give_the_same_state(url: str) -> None:
    async def body(storage: Storage) -> None:
        positions = await storage.snapshots.positions()
        states = [await recovered(storage)]
        await storage.snapshots.remove(positions[-1])
        states.append(await recovered(storage))
        assert [position for position, _ in states] == list(reversed(positions))
        assert states[0][1] == states[1][1]

    run(url, body)


def test_without_a_snapshot_the_whole_log_is_applied(url: str) -> None:
    async def body(storage: Storage) -> None:
        (position,) = await storage.snapshots.positions()
        _, expected = await recovered(storage)
        await storage.snapshots.remove(position)
        assert await recovered(storage) == (START, expected)

    run(url, body, snapshot_log_bytes=1_000_000)


def test_a_damaged_snapshot_falls_back_to_the_one_before_and_is_named(url: str) -> None:
    async def body(storage: Storage) -> None:
        older, newest = await storage.snapshots.positions()
        _, expected = await recovered(storage)
        await damage(storage, newest)
        came_from = await load_snapshot(Partition(counter()), storage)
        assert came_from.position == older
        assert [each.position for each in came_from.damaged] == [newest]
        assert f"The snapshot at position {newest} has a damaged part" in came_from.damaged[0].reason
        assert await recovered(storage) == (older, expected)

    run(url, body)


def test_with_every_snapshot_damaged_and_the_log_trimmed_it_stops_and_never_begins_anew(url: str) -> None:
    async def body(storage: Storage) -> None:
        positions = await storage.snapshots.positions()
        assert len(positions) == SNAPSHOTS_KEPT
        for position in positions:
            await damage(storage, position)
        with pytest.raises(Damaged, match="were deleted"):
            await recovered(storage)

    run(url, body)


class Silent:
    """Another replica, which has a snapshot and does not send it."""

    async def positions(self) -> list[Position]:
        return [Position(1_000_000)]

    async def read(self, position: Position) -> bytes:
        raise OutcomeUnknown(f"no answer for {position}")

    async def blob(self, name: str) -> bytes:
        raise OutcomeUnknown(f"no answer for {name}")


def test_a_missing_snapshot_is_copied_from_a_replica_that_answers(url: str) -> None:
    async def body(storage: Storage) -> None:
        positions, expected = await storage.snapshots.positions(), await recovered(storage)
        other = StoredSnapshots(MemorySnapshots(), shelf := MemorySegmentStore())
        await copy_snapshot(StoredSnapshots(storage.snapshots, storage.shelf), positions[-1], other._snapshots, shelf)
        for position in positions:
            await storage.snapshots.remove(position)
        storage.others = [Silent()]
        with pytest.raises(NotAccepted, match="Other nodes may have a snapshot"):
            await recovered(storage)
        storage.others = [Silent(), other]
        assert await recovered(storage) == expected

    run(url, body)


def test_a_start_that_can_t_store_a_copied_snapshot_names_the_cause(url: str) -> None:
    class FullDisk(MemorySnapshots):
        async def write(self, *_: object) -> None:
            raise NotAccepted("No space left on device")

    async def body(storage: Storage) -> None:
        others = [StoredSnapshots(storage.snapshots, storage.shelf)]
        storage = storage._replace(snapshots=FullDisk(), others=others)
        with pytest.raises(NotAccepted, match="The last copy failed: No space left on device"):
            await recovered(storage)

    run(url, body)


def test_bytes_in_the_log_that_are_no_record_stop_it_with_their_place(url: str) -> None:
    async def body(storage: Storage) -> None:
        position = await storage.log.append(b"not a record")
        with pytest.raises(Damaged, match=f"The record at position {position} is not a Ropewalk record"):
            await recovered(storage)

    run(url, body)


def test_a_record_of_a_newer_program_stops_it_and_names_what_to_do(url: str) -> None:
    async def body(storage: Storage) -> None:
        partition = Partition(counter())
        await load_snapshot(partition, storage)
        await catch_up(partition, storage.log)
        newer = Record(Kind.BATCH, 2, partition.term, 1, partition.head, b"w" * 16)
        payload, _ = encode_record(newer)
        await storage.log.append(payload)
        with pytest.raises(Damaged, match=r"versions up to 1\. No record was skipped\. Start the newer program"):
            await recovered(storage)

    run(url, body)


def counters(value: object, changed: Callable[[Mapping[str, int], Entry[Command]], Applied[int]]) -> Service:
    return Service.keyed(
        "counters",
        commands=Command,
        value=value,
        apply=changed,
        key=lambda each: getattr(each, "key", "a"),
        partitions=2,
    )


def halved(state: Mapping[str, int], entry: Entry[Command]) -> Applied[int]:
    match entry.command:
        case Add(key, amount):
            return Applied("halved", {key: amount / 2})  # type: ignore[dict-item]
        case Break():
            return Applied("mended")
    return apply(state, entry)


async def start(service: Service, engine: Engine) -> None:
    async with open_node(service, engine):
        """It is started, and that is all."""


def test_a_command_that_raises_now_and_did_not_then_stops_the_start_with_its_place(tmp_path: Path) -> None:
    async def main() -> None:
        with suppress(ZeroDivisionError):
            async with open_node(counters(int, apply), open_engine(f"sqlite:{tmp_path}")) as node:
                for amount in (5, 6, 7, 8):
                    await node.call(Add("a", amount))
                raise ZeroDivisionError
        partition = counters(int, apply).partition_of("a")
        told = rf"^counters/{partition}: .* position 2 .*'amount': 5.* InvalidResult: .*store its new value of 'a'"
        with pytest.raises(NotDeterministic, match=told):
            await start(counters(int, halved), open_engine(f"sqlite:{tmp_path}"))
        async with open_node(counters(int, apply), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.get("a")).value == 26

    asyncio.run(main())


def test_a_snapshot_of_another_type_names_partition_position_key_and_type(tmp_path: Path) -> None:
    async def main() -> None:
        async with open_node(counters(int, apply), open_engine(f"sqlite:{tmp_path}")) as node:
            await node.call(Add("a", 5))
        partition = counters(int, apply).partition_of("a")
        with pytest.raises(Damaged) as told:
            await start(counters(str, apply), open_engine(f"sqlite:{tmp_path}"))
        assert str(told.value).startswith(
            f"counters/{partition}: The snapshot at position 2 is intact, but this program can't read it: The value "
            "of 'a' can't be read as str (Expected `str`, got `int`). Nothing was changed. Start the program that"
        )
        async with open_node(counters(int, apply), open_engine(f"sqlite:{tmp_path}")) as node:
            assert (await node.get("a")).value == 5

    asyncio.run(main())
