"""Writes and ends the records of `ropewalk.core.restores`.

Checked by: tests/cli/test_restore_records.py
"""

from collections.abc import Callable, Collection
from functools import partial
from typing import Final

from ropewalk.core.chain import START, Head, Position
from ropewalk.core.codec import VERSION_MAX, Kind, Record, decode_record, encode_record
from ropewalk.core.partition import saved_end
from ropewalk.core.restores import MOMENT, RESUMED, cursor_of
from ropewalk.errors import RopewalkError
from ropewalk.host.retry_loops import retry
from ropewalk.host.system import new_writer
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.ports.log import Log
from ropewalk.storage.ports.snapshots import read_snapshot
from ropewalk.storage.transfer.backup_format import PartitionAt

_APPEND_S: Final = 15.0
"""How long a failed append is retried. The engine's servers may have to elect a leader."""

_AGAIN_S: Final = 0.2


async def write_restore(engine: Engine, partitions: Collection[PartitionAt], *, moment_ns: int, now_ns: int) -> None:
    """Append the record of a restore to each log that has just been restored."""
    for at in partitions:
        # A split's new partition may have no records yet.
        if at.reached.position != START:
            storage = await engine.open(at.service, at.partition)
            head, term, version, time_ns = await _end_of(storage, at)
            notes = [cursor_of(max(now_ns, moment_ns), MOMENT, max(moment_ns, 1))]
            await append_alone(storage.log, Record(Kind.BATCH, version, term, time_ns, head, new_writer(), [], notes))


async def _end_of(storage: Storage, at: PartitionAt) -> tuple[Head, int, int, int]:
    """Return the head, term, machine version and time of a restored log's last record."""
    position = at.reached.position
    if position == at.base:
        return saved_end((await read_snapshot(storage.snapshots, storage.shelf, position)).parts)
    [(_, payload)] = await storage.log.read(after=Position(position - 1), limit=1)
    stored = decode_record(position, payload, machine_version_max=VERSION_MAX)
    record = stored.record
    return Head(position, stored.link.checksum), record.term, record.machine_version, record.time_ns


async def append_alone(log: Log, record: Record) -> None:
    """Append a record to a log that no node runs."""

    async def append() -> None:
        # A replicated log takes no record from a handle that has not read to its end. The chain skips a duplicate.
        await log.read(after=record.follows.position, limit=1)
        await log.append(encode_record(record)[0])

    await retry(append, pause_s=_AGAIN_S, within_s=_APPEND_S)


async def note_resumption(partitions: Collection[PartitionHandle], clock_ns: Callable[[], int]) -> None:
    """Record in these logs that their restored data is no longer held. Wait for leaders if necessary."""

    async def note(partition: PartitionHandle) -> None:
        for each in (await partition.read_events(None)).restores:
            if not each.resumed_ns:
                resumed_ns = max(clock_ns(), each.restored_ns)
                await partition.deliver(cursor_of(each.restored_ns, RESUMED, resumed_ns, partition.log_name))

    async with open_tasks() as tasks:
        for partition in partitions:
            tasks.create_task(retry(partial(note, partition), pause_s=_AGAIN_S, on=RopewalkError))
