"""An audit: reads every byte that a partition stores, and verifies it against its checksum.

A restart reads only the newest snapshot and the log's tail, and checks sealed blobs by their length, because reading
gigabytes would keep callers waiting. An audit reads everything and follows the record chain, on an engine that
nothing else is using. So it also shows whether a backup is complete.

Promise:    `audit` reports all damage in one partition, and changes nothing. Partitions that are missing entirely are
            reported by `recovery.missing_partitions` and `missing_after_splits`.
Not given:  anything before the oldest retained record.
Checked by: tests/runtime/replicas/test_audit.py
"""

import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import suppress

import msgspec

from ropewalk.core.chain import START, Head, follow
from ropewalk.core.codec import VERSION_MAX
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.core.mailbox import Delivery, Mailbox, MailCounts, Receipt
from ropewalk.core.partition import saved_head
from ropewalk.core.partitioning import log_name
from ropewalk.errors import Damaged
from ropewalk.runtime.partition.recovery import check_mark, read_records
from ropewalk.runtime.replicas.older_partitions import forgotten_messages
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import Log, Trimmed
from ropewalk.storage.ports.snapshots import check_blobs, read_snapshot


class Audited(msgspec.Struct, frozen=True):
    """The audit result of one partition: counts of the items read, and a message for each problem."""

    records: int
    skipped: int
    snapshots: int
    blobs: int
    damages: list[str]


async def audit(storage: Storage) -> Audited:
    """Read and verify all stored data of a partition."""
    damages: list[str] = []
    heads: list[Head] = []
    blobs = 0
    positions = await storage.snapshots.positions()
    for position in positions:
        try:
            snapshot = await read_snapshot(storage.snapshots, storage.shelf, position)
            heads.append(saved_head(snapshot.parts))
            await check_blobs(storage.shelf, snapshot)
            blobs += len(snapshot.blobs)
        except Damaged as error:
            damages.append(str(error))
    records = counted = 0
    try:
        async for counts in _records(storage.log, await _begin(storage.log, heads)):
            records += 1
            counted += counts
        await check_mark(storage)
        last = await storage.log.last()
        if positions and last < positions[-1]:
            damages.append(f"The log ends at position {last}, before the snapshot at {positions[-1]}.")
    except Damaged as error:
        damages.append(str(error))
    return Audited(records, records - counted, len(positions), blobs, damages)


def audited_missing() -> Audited:
    """Return the audit result for a partition that has run before but whose data is all missing."""
    return Audited(0, 0, 0, 0, ["All its data is missing, but other partitions have data from the same time."])


async def missing_after_splits(service: str, storages: Mapping[int, Storage]) -> list[int]:
    """Return the absent or empty partitions that have sent messages to partition 0, as each does in a split."""
    if (first := storages.get(0)) is None:
        return []
    mailbox, missing = Mailbox(), []
    # `audit` reports damage.
    with suppress(Damaged):
        if newest := max(await first.snapshots.positions(), default=START):
            mailbox.load((await read_snapshot(first.snapshots, first.shelf, newest)).parts["mailbox"])
        senders: set[str] = set()
        async for stored, _ in read_records(first.log, after=newest, machine_version_max=VERSION_MAX):
            senders.update(note.sender for note in stored.record.notes if isinstance(note, Delivery))
        for number in range(1, PARTITIONS_MAX):
            has_sent = (log := log_name(service, number)) in senders or mailbox.taken_in(log)
            if has_sent and (number not in storages or await storages[number].log.last() == START):
                missing.append(number)
    return missing


async def older_partitions(storages: Mapping[str, Storage]) -> dict[str, str]:
    """Return the evidence against each of these intact logs that has forgotten messages which another remembers."""
    counts = {}
    for log, storage in storages.items():
        mailbox = Mailbox()
        if newest := max(await storage.snapshots.positions(), default=START):
            mailbox.load((await read_snapshot(storage.snapshots, storage.shelf, newest)).parts["mailbox"])
        settled, has_tail = dict(mailbox.counts().settled), False
        async for stored, _ in read_records(storage.log, after=newest, machine_version_max=VERSION_MAX):
            has_tail = True
            for note in stored.record.notes:
                if isinstance(note, Delivery):
                    mailbox.take_in(note)
                elif isinstance(note, Receipt):
                    settled[note.receiver] = note.through
        # Only the service's code can tell what the records after the snapshot have sent.
        sent = dict.fromkeys(storages, sys.maxsize) if has_tail else mailbox.counts().sent
        counts[log] = MailCounts(mailbox.counts().accepted, sent, settled)
    return dict(forgotten_messages(counts))


async def _begin(log: Log, heads: list[Head]) -> Head:
    """Return where to start verifying a log: at the oldest snapshot if it is trimmed, else at its beginning."""
    try:
        await log.read(after=START, limit=1)
    except Trimmed:
        return heads[0] if heads else Head()
    return Head()


async def _records(log: Log, head: Head) -> AsyncIterator[bool]:
    """Yield whether each record after `head` is part of the chain. Raises Damaged on corruption."""
    async for stored, _ in read_records(log, after=head.position, machine_version_max=VERSION_MAX):
        following = follow(head, stored.link)
        head = following or head
        yield following is not None
