"""Commits, lists and forgets the readers of a service's events, from any node: see `ropewalk.core.event_readers`.

Checked by: tests/events/test_readers.py
"""

import asyncio
import shlex
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final, NoReturn

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.event_readers import ReaderCursor, ReaderMode
from ropewalk.core.limits import DEADLINE_DEFAULT_S, READER_ABSENT_S, READERS_MAX
from ropewalk.core.mailbox import EVENTS, READERS, Delivery
from ropewalk.errors import OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.retry_loops import retry
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.indexes.event_history import History

WEBHOOK: Final = "webhook:"
"""The prefix of a webhook endpoint's name as a reader."""

COMMIT_EVERY_S: Final = 1.0
"""The pause between two commits of a reader. Each may cost its source a record."""

_OWNERS: Final = f"{EVENTS}owner:"
"""Name prefix of the mailbox senders whose number is 2 plus 60 bits of the identity that owns a reader's name."""

_DAY_NS: Final = 86_400 * 10**9


class ReaderView(msgspec.Struct, frozen=True):
    """A reader of one partition, which has passed the events up to `through` at the time `moved_ns`.

    Of the events that it is `behind`, `missed` are no longer retained, and `backlog_bytes` are only on disk.
    """

    reader: str
    service: str
    partition: int
    through: int
    behind: int
    missed: int
    backlog_bytes: int
    moved_ns: int
    may_slow: bool


def readers_in(replica: LocalPartition) -> list[ReaderView]:
    """Return a replica's readers, by name."""
    feed, identity = replica.partition.feed, replica.identity
    return [
        ReaderView(
            name,
            identity.service,
            identity.partition,
            through := each.cursor.through,
            behind=max(0, feed.last - through),
            missed=max(0, feed.oldest - 1 - through),
            backlog_bytes=feed.backlog_bytes(through),
            moved_ns=each.moved_ns,
            may_slow=each.cursor.mode is ReaderMode.SLOWS,
        )
        for name, each in sorted(feed.readers.known.items())
    ]


def reader_findings(replicas: Iterable[LocalPartition], now_ns: int) -> Iterator[Finding]:
    """Yield the readers that have lost events or whose backlog is large, and the feeds that outgrow their limit."""
    for replica in replicas:
        feed, log = replica.partition.feed, replica.log_name
        table = feed.readers
        if isinstance(older := feed.older, History) and older.outgrows_limit(now_ns):
            yield Finding(
                "event_retention",
                log,
                f"{log} can't keep its events for {older.period_ns / _DAY_NS:.3g} days.",
                f"They take {older.size >> 20:,} of at most {older.bytes_max >> 20:,} MiB on disk. Beyond that, the "
                "oldest are deleted.",
                "Give `events_kept` a larger `bytes_max`, or a shorter `for_s`.",
                is_notice=True,
            )
        for each in readers_in(replica):
            name, subject = each.reader, f"{each.reader} of {log}"
            forget = (
                f"If it is gone for good, run `ropewalk readers forget {shlex.quote(name)} --service {each.service}`."
            )
            # A working reader may be a little ahead of its cursor.
            if each.missed and now_ns - each.moved_ns > READER_ABSENT_S * 10**9:
                resume = "Repair its state, and start it once with accept_missed=True (logistics: --accept-missed)."
                if name.startswith(WEBHOOK):
                    resume = f"Fix its receiver, and run `ropewalk webhooks enable {name.removeprefix(WEBHOOK)}`."
                problem = f"{name} has missed up to {each.missed:,} events of {log}."
                reason = "They were purged, or are beyond the limit of retention."
                yield Finding("reader", subject, problem, reason, f"{resume} {forget}", each.moved_ns)
            elif (counted := feed.counted_bytes(each.through)) > table.warning_bytes:
                problem = f"{name} is {each.behind:,} events behind {log}."
                reason = f"They take {counted >> 20:,} of at most {table.bytes_max >> 20:,} MiB on disk."
                if table.slowed_by == name and now_ns < table.slowed_until_ns:
                    reason += " This slows the source."
                yield Finding("reader", subject, problem, reason, f"Start it, or make it faster. {forget}")


async def list_readers(partition: PartitionHandle) -> list[ReaderView]:
    """Return a partition's readers as some replica knows them. Raises NotAccepted."""
    return await _READERS.of(partition, None)


async def commit_cursor(
    partition: PartitionHandle, reader: str, through: int, *, mode: ReaderMode, rewinds: bool
) -> None:
    """Register or move a reader. Raises Rejected if the partition has too many."""
    await _check_room(partition, reader)
    await _update(partition, reader, lambda cursor: cursor.moved(mode, through, rewinds=rewinds))


async def name_of_deployment(partition: PartitionHandle, reader: str, identity: str) -> str:
    """Return the name of a reader's cursor for data with an identity of 16 hexadecimal digits.

    The first identity keeps the reader's name. Raises Rejected if the partition has too many readers.
    """
    name, at, caller = reader.partition("@")
    distinct = f"{name}~{identity[:8]}{at}{caller}"
    if (await cursor_of(partition, distinct)).generation:
        return distinct
    own, sender = 2 + int(identity[:15], 16), _OWNERS + reader
    if (owner := await partition.last_accepted(sender)) < 2:
        await _check_room(partition, reader)
    # A delivery of 1 returns the leader's number, without replacing an owner.
    for number in (1, own):
        if owner < 2:
            owner = await partition.deliver(Delivery(sender, partition.log_name, 1, (), through=number))
    return reader if owner == own else distinct


async def _check_room(partition: PartitionHandle, reader: str) -> None:
    if not reader.startswith(WEBHOOK) and not (await cursor_of(partition, reader)).mode:
        names = [each.reader for each in await list_readers(partition) if not each.reader.startswith(WEBHOOK)]
        caller = reader.partition("@")[2]
        if caller and sum(each.partition("@")[2] == caller for each in names) >= READERS_MAX // 2:
            raise Rejected(
                f"{caller} has {READERS_MAX // 2} subscribers of {partition.log_name}, the limit for one caller. "
                "Remove one with `ropewalk readers forget`."
            )
        if len(names) >= READERS_MAX:
            raise Rejected(
                f"{partition.log_name} has {READERS_MAX} subscribers, which is the limit. "
                "Remove one with `ropewalk readers forget`."
            )


async def commit_unless_forgotten(partition: PartitionHandle, reader: str, through: int, *, mode: ReaderMode) -> None:
    """Register or move a reader, unless an operator has forgotten it, even during this call."""

    def change(cursor: ReaderCursor) -> ReaderCursor:
        is_forgotten = cursor.generation and cursor.mode is ReaderMode.FORGOTTEN
        return cursor if is_forgotten else cursor.moved(mode, through, rewinds=True)

    await _update(partition, reader, change)


async def introduce_reader(partition: PartitionHandle, reader: str, through: int, *, mode: ReaderMode) -> None:
    """Register a reader, unless the partition knows it or has forgotten it."""
    await _update(partition, reader, lambda cursor: cursor if cursor.generation else ReaderCursor(1, mode, through))


async def forget_reader(partition: PartitionHandle, reader: str) -> bool:
    """Retain no more events for a reader. Return False if it is unknown."""
    return await _update(partition, reader, lambda cursor: cursor.moved(ReaderMode.FORGOTTEN, 0, rewinds=False))


async def pass_on_readers(service: ServiceHandle) -> NoReturn:
    """Give the readers of partition 0 to each partition that a split adds, since they may be down meanwhile."""

    async def pass_on(start: int, stop: int) -> None:
        for each in await list_readers(service.partitions[0]):
            mode = ReaderMode.SLOWS if each.may_slow else ReaderMode.RETAINS
            for number in range(start, stop):
                await introduce_reader(service.partitions[number], each.reader, 0, mode=mode)

    done = 1
    while True:
        if (count := len(service.partitions)) > done:
            await retry(partial(pass_on, done, count), pause_s=(0.05, 0.25, COMMIT_EVERY_S), on=RopewalkError)
        await service.wait_for_partitions(done := count)


async def cursor_of(partition: PartitionHandle, reader: str) -> ReaderCursor:
    """Return a reader's cursor as some replica knows it."""
    return ReaderCursor.unpacked(await partition.last_accepted(READERS + reader))


async def _update(partition: PartitionHandle, reader: str, change: Callable[[ReaderCursor], ReaderCursor]) -> bool:
    """Change a cursor, again if the leader has a newer one. Return False if it needs no change."""
    cursor = before = await cursor_of(partition, reader)
    try:
        async with asyncio.timeout(DEADLINE_DEFAULT_S):
            while (wanted := change(cursor)) != cursor:
                delivery = Delivery(READERS + reader, partition.log_name, 1, (), through=wanted.packed)
                cursor = ReaderCursor.unpacked(await partition.deliver(delivery))
    except TimeoutError:
        raise OutcomeUnknown(f"{partition.log_name} has not stored the cursor of {reader} in time.") from None
    return cursor != before


async def _list(replica: LocalPartition, _: None) -> list[ReaderView]:
    return readers_in(replica)


_READERS: Final = Inspection("events.readers", _list, question=None, result=list[ReaderView])
