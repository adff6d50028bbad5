"""Partition recovery: load the newest intact snapshot, then replay the tail of the log.

Promise:    the recovered state is the same whichever snapshot is loaded; a damaged snapshot is reported, and the
            previous one is used. Data that this program can't read or apply changes nothing, and is reported with its
            position and advice.
Checked by: tests/runtime/partition/test_recovery.py, ropewalk.testing.simulation.single_partition
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import suppress

import msgspec

from ropewalk.core.chain import START, Position
from ropewalk.core.codec import VERSION_MAX, Kind, Stored, bytes_of, decode_record
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.limits import READ_RECORDS_MAX
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.core.lsm.sstable import DamagedFile, file_number
from ropewalk.core.machine import Divisible, Fingerprinted, Growing, Machine, Resharding, Shape
from ropewalk.core.mailbox import Opening
from ropewalk.core.partition import Partition, saved_partitions
from ropewalk.core.partitioning import PartitionId, log_name
from ropewalk.core.result_digests import NOTED_WITHIN
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError, described, sentence
from ropewalk.host.system import program_digest, release_digest
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import Log, SharedLog, Trimmed
from ropewalk.storage.ports.segment_store import CheckedSegmentStore, SegmentStore, open_store
from ropewalk.storage.ports.snapshots import Snapshot, SnapshotSource, copy_snapshot, read_blob_names, read_snapshot

LOG = logging.getLogger("ropewalk")

_STARTING_S = 2.0
"""How long another node may take to start a new service's log, before an empty one causes a warning."""

_BEHIND_S = 10.0
"""How long a start waits for a lagging server of a shared log."""

_BEHIND_POLL_S = 0.1

_COPIES_MAX = 20
"""The most snapshots of one source that are tried. Each attempt keeps the blobs that it has copied."""

_NEW_FILES_BYTES_MAX = 512 * 1_048_576
"""The most that a start verifies of its snapshot's files. A checkpoint writes less, unless it follows a migration."""

_LETTER_SIZES = StoreSizes(memtable_bytes=8 * 1_048_576)
"""An outage may fill the memtables of all partitions at once, and few dead letters are ever read."""


class CannotApply(Rejected):
    """The machine raised an exception for a record of the log."""


class SnapshotReplaced(NotAccepted):
    """The replay met a damaged file, and an intact snapshot was copied. Recover again, with a new machine."""


class DamagedSnapshot(msgspec.Struct, frozen=True):
    """A snapshot that could not be used, and why."""

    position: Position
    reason: str
    file: str = ""
    """The name of the damaged blob, if that is the reason. No other snapshot needs it."""


class Recovered(msgspec.Struct, frozen=True):
    """The snapshot that a partition recovered from (START if none), and the newer, damaged ones.

    `log_bytes` is the size of the records that were applied after it.
    """

    position: Position
    damaged: list[DamagedSnapshot]
    log_bytes: int = 0


def shape_of(machine: Machine) -> Shape:
    """Return the encoding fingerprints of a machine's program.

    Ropewalk's own services may reword their replies in any release, so their fingerprints include the release. Their
    events are not compared, since they are untyped and may come from another program's functions. For an unknown type
    in other services, any change of the program counts, and for writes any release too.
    """
    shape, module = Shape(), type(machine).__module__
    if isinstance(machine, Fingerprinted):
        shape, module = machine.shape, machine.defined_in
    if not module.startswith("ropewalk."):
        program = program_digest(module)
        return Shape(shape.replies or program, shape.writes or program + release_digest(), shape.state, program)
    release = release_digest()
    return Shape(shape.replies + release, shape.writes + release, shape.state)


async def recover(partition: Partition, storage: Storage, place: PartitionId, *, cleans: bool = False) -> Recovered:
    """Recover a new partition from its newest intact snapshot and the tail of its log.

    Raises Damaged if the stored data can't be trusted, and Rejected if the service was created with another number of
    partitions. `cleans` is as in `load_snapshot`.
    """
    recovered = await load_snapshot(partition, storage, cleans=cleans)
    # Before the replay, which may write the new field.
    _check_renamed_fields(partition, place)
    if (mark := storage.mark.read()) is not None:
        partition.expect_marked(mark.results)
    await check_partitions(partition, storage.log, place)
    try:
        return msgspec.structs.replace(recovered, log_bytes=await catch_up(partition, storage.log))
    except DamagedFile as damage:
        if not has_other_copies(storage):
            raise
        await replace_snapshots(storage, damage)
        # A record may have taken half its effect on this state.
        raise SnapshotReplaced("A damaged file was replaced by an intact copy.") from damage


def _check_renamed_fields(partition: Partition, place: PartitionId) -> None:
    """Raise Rejected if the program would read a renamed field as its default."""
    if not isinstance(partition.machine, KeyedMachine):
        return
    of_values, of_timers = partition.machine.renamed_fields(has_other_types=partition.has_other_types)
    for each in (*of_values, *of_timers):
        unknown, defaulted = (" and ".join(f"`{name}`" for name in names) for names in (each.unknown, each.defaulted))
        problem = (
            f"{place.log_name}: stored values of {each.type_name} have {unknown}, which the type no longer has, and "
            f"lack {defaulted}, which would read as its default. If a field was renamed, keep its stored name: "
            f"msgspec.field(name={each.unknown[0]!r}, default=…). If it was removed, add this line to the class: "
            f"removed_fields = {each.unknown!r}"
        )
        if partition.has_new_types or each in of_timers:
            raise Rejected(problem)
        # These types have run here before, so this is a restart or a rollback, which must not become an outage.
        LOG.warning("%s", problem)


def open_own_stores(partition: Partition, shelf: SegmentStore) -> None:
    """Give a new partition the stores on disk for its replies and its dead letters."""
    partition.replies.store = open_store(shelf, "replies")
    partition.aside.store = open_store(shelf, "dead-letters", _LETTER_SIZES)


async def load_snapshot(partition: Partition, storage: Storage, *, cleans: bool = False) -> Recovered:
    """Load the newest good snapshot into a new partition, or leave it empty if there is none.

    With `cleans`, the files of ordered stores that no snapshot needs are removed first, so nothing else may be using
    this storage. Raises Damaged if the log ends before its high-water mark or the snapshot.
    """
    open_own_stores(partition, storage.shelf)
    await check_mark(storage)
    await borrow_snapshot(storage)
    if cleans:
        # Not earlier: an interrupted copy goes on from the files that it has.
        await _remove_unneeded_files(storage)
    try:
        recovered = await _load_newest(partition, storage)
    except DamagedFile as damage:
        await replace_snapshots(storage, damage)
        recovered = await _load_newest(partition, storage)
    if recovered.position == START:
        if recovered.damaged and await borrow_snapshot(storage, behind=START):
            return await _load_newest(partition, storage)
        await _check_log_reaches_archive(storage)
    return recovered


async def _remove_unneeded_files(storage: Storage) -> None:
    """Remove the files that earlier processes wrote after their last snapshot.

    A migration or a replay writes them again, so starts that keep failing would otherwise fill the disk.
    """
    unneeded = {name for name in storage.shelf.names() if file_number(name) is not None}
    if not unneeded:
        return
    for position in await storage.snapshots.positions():
        try:
            unneeded.difference_update(await read_blob_names(storage.snapshots, position))
        except Damaged:
            return
    for name in sorted(unneeded):
        storage.shelf.remove(name)


async def _check_log_reaches_archive(storage: Storage) -> None:
    """Raise an error if the log ends before the engine's newest checkpoint, as after the log was deleted.

    Such a checkpoint would later be mistaken for one of the new log.
    """
    if storage.archive is not None and (positions := await storage.archive.positions()):
        try:
            await _check_log_reaches(storage.log, positions[-1])
        except RopewalkError as error:
            advice = "If the log was deleted, restore a backup, or start without data in a new namespace."
            error.args = (f"The engine holds a checkpoint at position {positions[-1]}. {error} {advice}",)
            raise


async def _load_newest(partition: Partition, storage: Storage) -> Recovered:
    damaged: list[DamagedSnapshot] = []
    for position in reversed(await storage.snapshots.positions()):
        try:
            snapshot = await read_snapshot(storage.snapshots, storage.shelf, position)
        except Damaged as error:
            damaged.append(DamagedSnapshot(position, str(error)))
            continue
        if (damage := await _damage_in_new_files(storage, snapshot)) is not None:
            damaged.append(damage)
            continue
        await _check_log_reaches(storage.log, position)
        _load(partition, snapshot)
        return Recovered(position, damaged)
    return Recovered(START, damaged)


async def _damage_in_new_files(storage: Storage, snapshot: Snapshot) -> DamagedSnapshot | None:
    """Verify the SSTables that are new in this snapshot, while the previous snapshot is still a fallback."""
    files = [(name, size) for name, size, _ in snapshot.blobs if file_number(name) is not None]
    if not files or not isinstance(storage.shelf, CheckedSegmentStore):
        return None
    shared: set[str] = set()
    if earlier := [each for each in await storage.snapshots.positions() if each < snapshot.position]:
        try:
            shared = set(await read_blob_names(storage.snapshots, earlier[-1]))
        except Damaged:
            return None
    new = [(name, size) for name, size in files if name not in shared]
    if sum(size for _, size in new) > _NEW_FILES_BYTES_MAX:
        return None
    for name, _ in new:
        try:
            await storage.shelf.check(name)
        except Damaged as error:
            return DamagedSnapshot(snapshot.position, f"The snapshot at position {snapshot.position}: {error}", name)
    return None


async def borrow_snapshot(storage: Storage, *, behind: Position | None = None) -> bool:
    """Copy the engine's or another replica's snapshot if the log no longer has all records after `behind`.

    By default that is the position of the newest local snapshot. Returns whether a snapshot was copied. Raises
    NotAccepted if other replicas may have one but don't respond, and Damaged if there is none.

    A new ephemeral replica copies the engine's checkpoint even if the log is complete, since that is faster.
    """
    if not has_other_copies(storage):
        return False
    own = max(await storage.snapshots.positions(), default=START) if behind is None else behind
    try:
        await storage.log.read(after=own, limit=1)
    except Trimmed as error:
        position, advice = await _copy_newest(storage)
        if position is not None:
            if storage.ephemeral:
                # A purge doesn't wait for a frozen instance, so its files may have purged data.
                await _remove_other_snapshots(storage, position)
            return True
        if advice:
            raise NotAccepted(f"{error} Other nodes may have a snapshot that includes them. {advice}") from error
        raise Damaged(f"{error} No other replica has a snapshot that includes them. Restore a backup.") from error
    if storage.ephemeral and own == START and behind is None:
        position, _ = await _copy_newest(storage._replace(others=()))
        return position is not None
    return False


def has_other_copies(storage: Storage) -> bool:
    """Return True if the engine or another replica may have snapshots of this partition."""
    return storage.archive is not None or bool(storage.others)


async def replace_snapshots(storage: Storage, damage: DamagedFile) -> None:
    """Replace the local snapshots, which need a damaged file, by a copy of the engine's or another replica's.

    Raises NotAccepted if a replica that may have one doesn't respond, and `damage` if there is none.
    """
    position, advice = await _copy_newest(storage)
    if position is None:
        if advice:
            raise NotAccepted(f"{damage} Other nodes may have an intact snapshot. {advice}") from damage
        raise damage
    LOG.warning("%s Copied an intact snapshot at position %d, so nothing needs to be restored.", damage, position)
    await _remove_other_snapshots(storage, position)


async def _remove_other_snapshots(storage: Storage, position: Position) -> None:
    obsolete: set[str] = set()
    for other in await storage.snapshots.positions():
        if other != position:
            with suppress(Damaged):
                obsolete.update(await read_blob_names(storage.snapshots, other))
            await storage.snapshots.remove(other)
    for name in sorted(obsolete.difference(await read_blob_names(storage.snapshots, position))):
        storage.shelf.remove(name)


async def _copy_newest(storage: Storage) -> tuple[Position | None, str]:
    """Copy an intact snapshot that the log continues. Return its position, and advice if a later try may succeed.

    The engine is asked first: with its files, this node's later uploads send only what changes.
    """
    is_silent, failure = False, ""
    sources: list[SnapshotSource] = [*([storage.archive] if storage.archive else []), *storage.others]
    for source in sources:
        tried: set[Position] = set()
        try:
            # Listed again each time: the source deletes old snapshots while they are copied.
            while untried := set(await source.positions()) - tried:
                if len(tried) == _COPIES_MAX:
                    raise NotAccepted("Its snapshots are replaced faster than they are copied.")
                tried.add(position := max(untried))
                if await has_records_after(storage.log, position) and await _is_copied(source, position, storage):
                    return position, ""
        except (NotAccepted, OutcomeUnknown) as error:
            LOG.warning("Can't copy a snapshot now: %s", error)
            is_silent, failure = True, str(error)
        # Every other replica has some by now.
        is_silent |= not tried and source is not storage.archive
    if failure:
        return None, f"Start any that are down. The last copy failed: {failure}"
    return None, "Start them." if is_silent else ""


async def _is_copied(source: SnapshotSource, position: Position, storage: Storage) -> bool:
    try:
        await copy_snapshot(source, position, storage.snapshots, storage.shelf)
    except Damaged as damage:
        LOG.warning("%s Trying another snapshot.", damage)
        return False
    return True


async def has_records_after(log: Log, position: Position) -> bool:
    """Return True unless a record after `position` was trimmed."""
    try:
        await log.read(after=position, limit=1)
    except Trimmed:
        return False
    return True


def _load(partition: Partition, snapshot: Snapshot) -> None:
    """Load a snapshot. Raises Damaged if it is intact but this program can't read it."""
    try:
        partition.load(snapshot.parts)
    except DamagedFile:
        raise
    except (Damaged, ValueError, LookupError, RecursionError) as error:
        raise Damaged(
            f"The snapshot at position {snapshot.position} is intact, but this program can't read it: "
            f"{error} Nothing was changed. Start the program that wrote it, or one whose types can read "
            "the old values."
        ) from error


async def check_mark(storage: Storage) -> None:
    """Raise Damaged if the log ends before its high-water mark, so that acknowledged records are missing."""
    mark = storage.mark.read()
    if mark is None:
        return
    last = await storage.log.last()
    if last < mark.position:
        raise Damaged(
            f"{mark.position - last} acknowledged records are missing at the end of the log: it ends at "
            f"position {last}, and callers had answers up to position {mark.position}. A damaged or "
            "missing log.db-wal can cause this. No record was written. Restore the folder of this "
            "partition from a backup that has these records. To continue without them, remove "
            f"{storage.mark.where}."
        )


async def _check_log_reaches(log: Log, position: Position) -> None:
    """Raise Damaged if the log ends before a snapshot, since it would then reuse positions."""
    last = await log.last()
    if last < position and isinstance(log, SharedLog):
        # This process was told little yet, by a server that may be behind.
        await log.wait(after=Position(position - 1), deadline_s=_BEHIND_S)
        try:
            found = await log.read(after=Position(position - 1), limit=1)
        except Trimmed:
            return
        if not found:
            raise NotAccepted(
                f"The snapshot at position {position} is newer than the log, which ends at {last}. Either the "
                "log server is behind, or the log was restored from an older backup."
            )
        return
    if last < position:
        raise Damaged(
            f"The log ends at position {last}, before the snapshot at {position}. Acknowledged records "
            "are missing. Nothing was written. Restore this log from a replica or a backup."
        )


async def kept_partitions(partition: Partition, log: Log) -> int:
    """Return a service's partition count, from a just-loaded snapshot or the log's first record, or else 0.

    No record is applied, because the placement of keys depends on this number.
    """
    if partition.applied.position > START:
        return partition.partitions
    return await _opened_with(log, machine_version_max=partition.machine.version)


async def _opened_with(log: Log, *, machine_version_max: int) -> int:
    first = read_records(log, after=START, through=Position(1), machine_version_max=machine_version_max)
    async for stored, _ in first:
        for note in stored.record.notes:
            if isinstance(note, Opening):
                return note.partitions
    return 0


async def check_none_lost(
    service: str, storages: Sequence[Storage], *, beside: Sequence[Partition] = (), has_older_data: bool = False
) -> None:
    """Raise Damaged if a partition is empty but once had data: it would start over, without its keys.

    The evidence is the service's other partitions, and the partitions in `beside` that exchanged messages with it.
    Without evidence, an empty service on a node with older data only causes a warning: it may be new, or lost.
    """
    empty = [log_name(service, number) for number, each in enumerate(storages) if await _is_empty(each)]
    if not empty:
        return
    missing = await missing_partitions(dict(enumerate(storages)))
    met = [
        name for name in empty if any(each.mailbox.taken_in(name) or each.mailbox.settled(name) for each in beside)
    ]
    suspects = {
        name: storage
        for number, storage in enumerate(storages)
        if (name := log_name(service, number)) in met or number in missing
    }
    if lost := await _still_empty(suspects):
        raise Damaged(
            f"All data of {', '.join(lost)} is missing, but other partitions have data from the same "
            "time. No record was written there. Remove their new, empty folders, and restore them from a "
            "backup."
        )
    # In a new cluster, the node that has written the other services is about to start this one.
    if len(empty) == len(storages) and has_older_data and await _still_empty({empty[0]: storages[0]}, _STARTING_S):
        LOG.warning(
            "%s has no data, but services on the same node do. That is normal if it is new. If it ran before, its "
            "log is missing: stop, and restore it from a backup.",
            service,
        )


async def check_none_empty(
    storages: Mapping[str, Storage], *, evidence: str = "other nodes have run it before"
) -> None:
    """Raise Damaged if one of these logs is empty, although there is `evidence` that it had records."""
    if lost := await _still_empty({name: each for name, each in storages.items() if await _is_empty(each)}):
        raise Damaged(
            f"The log of {', '.join(lost)} is empty, but {evidence}. No record was written "
            "there. Restore the service from a backup."
        )


async def _still_empty(storages: Mapping[str, Storage], within_s: float | None = None) -> list[str]:
    """Return the sorted names of the partitions that have no first record.

    A shared log may only have seemed empty: its server was behind, or another node has started it since.
    """
    now_s = asyncio.get_running_loop().time
    ends_s = now_s() + (_BEHIND_S if within_s is None else within_s)
    empty = []
    for name, storage in sorted(storages.items()):
        with suppress(Trimmed):
            while not await storage.log.read(after=START, limit=1):
                if not isinstance(storage.log, SharedLog) or now_s() >= ends_s:
                    empty.append(name)
                    break
                await asyncio.sleep(_BEHIND_POLL_S)
    return empty


async def missing_partitions(storages: Mapping[int, Storage]) -> list[int]:
    """Return the partitions of a service that are absent or empty, but must once have had data.

    A node runs no partition until each has opened its first term. So if one holds more than that, all of them
    existed.
    """
    there = [number for number, storage in storages.items() if not await _is_empty(storage)]
    created = max([await created_with(storages[number]) for number in there], default=0)
    # One that was created with fewer is refused elsewhere: its keys are not where they would be looked for.
    missing = sorted(set(range(created or max(storages, default=-1) + 1)).difference(there))
    served = missing and any([await _is_served(storages[number]) for number in there])
    return missing if served else []


async def _is_empty(storage: Storage) -> bool:
    try:
        return await storage.log.last() == START and not await storage.snapshots.positions()
    except Damaged:
        # There is something to be damaged: what it is, is told by who reads it.
        return False


async def _is_served(storage: Storage) -> bool:
    """Return True if the partition holds any data besides term records.

    Trimmed or damaged data counts as content.
    """
    if await storage.snapshots.positions():
        return True
    try:
        async for stored, _ in read_records(storage.log, after=START, machine_version_max=VERSION_MAX):
            if stored.record.kind is not Kind.TERM:
                return True
    except Damaged:
        return True
    return False


async def created_with(storage: Storage) -> int:
    """Return the partition count stored in a partition's data, or 0 if no intact data has it."""
    for position in reversed(await storage.snapshots.positions()):
        with suppress(Damaged, ValueError):
            return saved_partitions((await read_snapshot(storage.snapshots, storage.shelf, position)).parts)
    with suppress(Damaged):
        return await _opened_with(storage.log, machine_version_max=VERSION_MAX)
    return 0


async def check_partitions(partition: Partition, log: Log, place: PartitionId) -> None:
    """Raise Rejected if a just-loaded partition's stored partition count differs from `place`."""
    check_count(await kept_partitions(partition, log), partition.machine, place)


def check_count(kept: int, machine: Machine, place: PartitionId) -> None:
    """Raise Rejected if a service was created with another number of partitions than it is started with."""
    if kept not in (0, place.partitions):
        raise Rejected(
            f"{place.service} has {kept} partitions, but was started with {place.partitions}. Start it "
            f"with {kept}. {_for_more(machine, place.service, kept)}"
        )


def _for_more(machine: Machine, service: str, kept: int) -> str:
    """Return advice on how to increase a service's partition count, for an error message."""
    if isinstance(machine, Resharding):
        return "For more, then run `ropewalk split --url URL --partitions N`."
    is_fixed = isinstance(machine, KeyedMachine) and machine.has_fixed_partitions
    if isinstance(machine, Divisible | Growing) and not is_fixed:
        name = service if isinstance(machine, Growing) else "MODULE:SERVICE"
        return (
            f"To divide it into a multiple of {kept}, run `ropewalk split {name} --folder FOLDER --partitions N`. "
            "In a cluster, restore a backup with `ropewalk restore --partitions N`."
        )
    return "Its state can't be divided. For another number of partitions, start a new service in another folder."


async def read_records(
    log: Log, *, after: Position, machine_version_max: int, through: Position | None = None
) -> AsyncIterator[tuple[Stored, int]]:
    """Yield the records after `after`, up to `through` or the end, each with its size (`bytes_of`).

    Raises Damaged at the first damaged record.
    """
    while through is None or after < through:
        limit = READ_RECORDS_MAX if through is None else min(READ_RECORDS_MAX, through - after)
        records = await log.read(after=after, limit=limit)
        if not records:
            return
        for position, payload in records:
            stored = decode_record(position, payload, machine_version_max=machine_version_max)
            yield stored, bytes_of(stored, payload)
        after = records[-1].position


async def catch_up(partition: Partition, log: Log, *, on_applied: Callable[[Position], None] | None = None) -> int:
    """Apply the log records that the partition has not yet read, and return their size in bytes.

    `on_applied` is called with the position of each record. Raises Damaged if the log can't be trusted or a replay
    gives different results, and Rejected if the machine raises.
    """
    size = 0
    version = partition.machine.version
    # What a record came to is noted in those behind it.
    admitted: deque[Stored] = deque()
    async for stored, record_bytes in read_records(log, after=partition.read_through, machine_version_max=version):
        size += record_bytes
        if partition.admit(stored):
            admitted.append(stored)
        while admitted and partition.followed_by(admitted[0].link.position) >= NOTED_WITHIN:
            _apply(partition, admitted.popleft(), on_applied)
    for stored in admitted:
        _apply(partition, stored, on_applied)
    return size


def _apply(partition: Partition, stored: Stored, on_applied: Callable[[Position], None] | None) -> None:
    try:
        partition.apply(stored)
    except RopewalkError:
        raise
    except Exception as error:
        # Whatever a machine raises: developers get the traceback, and the operator one sentence.
        where = f"{partition.machine.name} can't apply the record at position {stored.link.position}"
        LOG.exception(where)
        raise CannotApply(
            f"{where}: {sentence(described(error))} Nothing was lost. Fix the service's code and start it again."
        ) from error
    if on_applied is not None:
        on_applied(stored.link.position)
