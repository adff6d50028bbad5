"""Splitting a service into more partitions: its state is copied, divided by key, and verified.

    bank/0  ──keys of 0 mod 4──► bank/0        A key's partition is its hash modulo their number. With twice as many,
            ──keys of 2 mod 4──► bank/2        each partition's keys go to two new ones, and no other is involved.
    bank/1  ──keys of 1 mod 4──► bank/1        So the new number is a multiple of the old one.
            ──keys of 3 mod 4──► bank/3

The service is stopped meanwhile, with no message in transit. Each copy is a snapshot at its source partition's
position, so positions, and the fencing tokens made from them, continue. Message numbers restart, also in the services
that exchange messages with it (`renumber`).

A machine with its own ids divides itself (`core.machine.Growing`), and its keyed data stays where it is.

Promise:    every value and timer is in exactly one partition, the one that owns its key; the source is unchanged;
            everything written is read back and compared before this returns.
Not given:  earlier replies' tokens for the new partitions, or events there: they start without any.
Checked by: tests/runtime/replicas/test_repartition.py, test_splitting_beside.py
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.core.lsm.sstable import file_number
from ropewalk.core.machine import Divisible, Growing, Interlocked, Machine
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Damaged, Rejected, invariant
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.recovery import kept_partitions, load_snapshot, open_own_stores, recover
from ropewalk.runtime.service.service import Companion, Service
from ropewalk.storage.indexes.event_history import copy_history, feed_with
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.local.sqlite import SqliteEngine
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.storage.ports.snapshots import write_snapshot

_FIRST: Final = Position(1)
_POLL_S: Final = 0.02


class Part(msgspec.Struct, frozen=True):
    """One partition after a split: its source partition, and its count of values and timers (`things`)."""

    partition: int
    divided_from: int
    position: Position
    things: int


async def count_partitions(service: Service, engine: Engine) -> int:
    """Return the number of partitions that a service was created with, or 0 if it has no data.

    Raises Rejected if an online split has added others.
    """
    storage = await engine.open(service.name, 0)
    partition = Partition(service.machine(storage.shelf, service.places[0]))
    await load_snapshot(partition, storage)
    created = await kept_partitions(partition, storage.log)
    if created and isinstance(engine, SqliteEngine) and (service.name, created) in engine.partitions():
        raise was_split_online(service.name)
    return created


def was_split_online(service: str) -> Rejected:
    """Return the refusal to divide data whose keys are placed by a partition map."""
    return Rejected(
        f"{service} was split while it was serving, so it can't be divided offline. Start or restore it as it is, "
        "and run `ropewalk split --url URL --partitions N`."
    )


def companion_to_divide(service: Service, name: str) -> Service:
    """Return the companion `name` as the main service, with all others as companions without tasks or routes."""
    alone = {each.name: msgspec.structs.replace(each, followers=(), operations=()) for each in service.together()}
    divided = alone.pop(name)
    return msgspec.structs.replace(divided, followers=[Companion(each) for each in alone.values()])


def check_divides(services: Sequence[Service], *, partitions: int) -> None:
    """Raise Rejected if the first service can't be split into `partitions`. The others are only copied."""
    divided = services[0]
    _check_numbers(divided, partitions)
    _check_divisible(divided.machine(MemorySegmentStore(), divided.places[0]), divided.name)


def draining(service: Service) -> Service:
    """Return a service as it runs before a split: an `Interlocked` machine begins no work."""

    def machine(shelf: SegmentStore, place: PartitionId) -> Machine:
        if isinstance(made := service.machine(shelf, place), Interlocked):
            made.is_draining = True
        return made

    is_interlocked = isinstance(service.machine(MemorySegmentStore(), service.places[0]), Interlocked)
    return msgspec.structs.replace(service, machine=machine) if is_interlocked else service


async def release_locks(leaders: Sequence[LocalPartition]) -> None:
    """Write records in the partitions of a `draining` service until all its locks have ended."""

    def is_locked(leader: LocalPartition) -> bool:
        return isinstance(machine := leader.partition.machine, Interlocked) and not machine.is_drained

    while locked := [each for each in leaders if is_locked(each)]:
        for leader in locked:
            await leader.forget_before(0)
        await asyncio.sleep(_POLL_S)


async def split_together(
    services: Sequence[Service],
    source: Engine,
    target: Engine,
    *,
    partitions: int,
    on_part: Callable[[Part], None],
    after: Service | None = None,
) -> list[Part]:
    """Split the first service as `split` does, and copy the others, which exchange messages with it.

    `after` is the service that will run afterwards. Its companions that have more partitions are split too, and new
    ones are initialized.
    """
    divided, *others = services
    companions = {each.name: each for each in after.together()} if after is not None else {}
    parts = await split(divided, source, target, partitions=partitions, on_part=on_part)
    for other in others:
        count = companions.get(other.name, other).partitions
        if count == other.partitions:
            await renumber(other, source, target)
        else:
            await split(other, source, target, partitions=count, on_part=lambda _: None)
    for name in sorted(set(companions).difference(each.name for each in services)):
        await begin(companions[name], target)
    return parts


async def begin(service: Service, target: Engine) -> None:
    """Initialize a new service's partitions.

    Otherwise their empty logs would look lost next to the others.
    """
    for number, place in enumerate(service.places):
        storage = await target.open(service.name, number)
        partition = Partition(service.machine(storage.shelf, place))
        partition.begin_at(_FIRST, partitions=place.partitions)
        await _write(partition, storage)


async def split(
    service: Service, source: Engine, target: Engine, *, partitions: int, on_part: Callable[[Part], None]
) -> list[Part]:
    """Copy a service into an empty engine, splitting it into `partitions` partitions.

    Raises Rejected if it can't be split that way, and Damaged if the stored data can't be trusted.
    """
    _check_numbers(service, partitions)
    parts: list[Part] = []
    sources = [(await source.open(service.name, place.partition), place) for place in service.places]
    # Other machines keep their state in memory, so they are loaded one at a time.
    is_interlocked = isinstance(service.machine(MemorySegmentStore(), service.places[0]), Interlocked)
    parents = [await _recovered(service, *each) for each in sources if is_interlocked]
    for number, (kept, place) in enumerate(sources):
        parent = parents[number] if parents else await _recovered(service, kept, place)
        _check_divisible(parent.machine, place.log_name)
        if parent.topology is not None and parent.topology.logs > parent.partitions:
            raise was_split_online(service.name)
        _check_parent(service, parent, number)
        if len(parent.aside) and not is_interlocked:
            raise Rejected(
                f"{place.log_name} has {len(parent.aside)} messages or timers that failed. It is unknown to "
                "which new partition they belong. Fix the service's code, run `ropewalk dead-letters retry`, then "
                "split."
            )
        homes = (parent.machine.homes or service.partitions) if isinstance(parent.machine, Growing) else 0
        files = {name: kept.shelf for name in parent.save().blobs if file_number(name) is not None}
        children = [
            await _divide(
                service,
                parent,
                await target.open(service.name, child),
                place=PartitionId(service.name, child, partitions, homes),
                files=files,
                parents=parents,
            )
            for child in range(number, partitions, service.partitions)
        ]
        if isinstance(parent.machine, Growing):
            whole = parent.machine.count_things()
        else:
            whole = parent.divide(lambda _: True, partitions=partitions, keeps_events=True)
        invariant(sum(child.things for child in children) == whole, "everything is in one partition", number=number)
        for child in children:
            on_part(child)
        parts += children
    return sorted(parts, key=lambda part: part.partition)


async def renumber(service: Service, source: Engine, target: Engine) -> None:
    """Copy a service and reset its message numbers, because it exchanges messages with a split one."""
    places = [*service.places]
    for number, place in enumerate(places):
        kept, storage = await source.open(service.name, number), await target.open(service.name, number)
        parent = await _recovered(service, kept, place)
        # Job queues that were split off keep their partitions.
        grown = range(len(places), parent.topology.logs if parent.topology else 0)
        places.extend(msgspec.structs.replace(place, partition=each) for each in grown)
        _check_parent(service, parent, number)
        saved, copy = parent.save(), _new_partition(service, storage, place)
        for blob in saved.blobs:
            storage.shelf.put(blob, kept.shelf.get(blob))
        copy.load(saved.parts)
        copy.begin_anew(partitions=place.partitions, keeps_events=True)
        await _write_checked(service, copy, storage, place)


async def _recovered(service: Service, storage: Storage, place: PartitionId) -> Partition:
    partition = _new_partition(service, storage, place)
    recovered = await recover(partition, storage, place)
    if recovered.damaged:
        raise Damaged(f"{place.log_name}: {recovered.damaged[0].reason} Fix that first. See `ropewalk audit`.")
    return partition


def _new_partition(service: Service, storage: Storage, place: PartitionId) -> Partition:
    partition = Partition(service.machine(storage.shelf, place), feed=feed_with(service.events_kept, storage.shelf))
    open_own_stores(partition, storage.shelf)
    return partition


async def _divide(
    service: Service,
    parent: Partition,
    storage: Storage,
    *,
    place: PartitionId,
    files: Mapping[str, SegmentStore],
    parents: Sequence[Partition],
) -> Part:
    """Write a new partition's share of its parent, whose ordered stores have `files`, and read it back."""
    for name, source in files.items():
        storage.shelf.put(name, source.get(name))
    child = _new_partition(service, storage, place)
    divided_from = place.partition % service.partitions
    keeps_events = place.partition == divided_from
    if isinstance(parent.machine, Growing):
        things = child.take_share(parent, partitions=place.partitions, keeps_events=keeps_events)
    else:
        child.load(parent.save().parts)
        things = child.divide(
            lambda key: place.partition_of(key) == place.partition,
            partitions=place.partitions,
            keeps_events=keeps_events,
        )
    if isinstance(child.machine, Interlocked):
        child.machine.gather([cast(Any, each.machine) for each in parents])
        others = []
        for letter in filter(None, map(child.aside.get, child.aside.numbers())):
            key = child.machine.key_of_dead_letter(letter.message.command)
            if place.partition != (divided_from if key is None else place.partition_of(key)):
                others.append(letter.number)
        child.aside.remove(others)
    if keeps_events:
        copy_history(parent.feed, child.feed)
    await _write_checked(service, child, storage, place)
    return Part(place.partition, divided_from, child.applied.position, things)


async def _write_checked(service: Service, partition: Partition, storage: Storage, place: PartitionId) -> None:
    """Check a partition, write it, and read it back."""
    partition.machine.check()
    await _write(partition, storage)
    again = await _recovered(service, storage, place)
    invariant(again.digest() == partition.digest(), "what was written is read back", partition=place.log_name)


async def _write(partition: Partition, storage: Storage) -> None:
    position = partition.applied.position
    await storage.log.skip(through=position)
    await write_snapshot(storage.snapshots, storage.shelf, position=position, saved=partition.save())


def _check_numbers(service: Service, partitions: int) -> None:
    if partitions <= service.partitions or partitions % service.partitions or partitions > PARTITIONS_MAX:
        raise Rejected(
            f"{service.name} has {service.partitions} partitions and can't be divided into {partitions}. "
            f"Use a multiple of {service.partitions}, up to {PARTITIONS_MAX}."
        )


def _check_divisible(machine: Machine, name: str) -> None:
    if not isinstance(machine, Divisible | Growing):
        raise Rejected(
            f"The state of {name} can't be divided by key. Start a new service with more partitions, and "
            "move the data into it."
        )


def _check_parent(service: Service, parent: Partition, number: int) -> None:
    name = PartitionId(service.name, number).log_name
    if parent.partitions != service.partitions:
        raise Rejected(f"{name} has {parent.partitions} partitions, not {service.partitions}.")
    if parent.mailbox.waiting:
        raise Rejected(
            f"{name} has {parent.mailbox.waiting} messages that wait for other partitions. Start the "
            "service as it is, and let them be delivered."
        )
