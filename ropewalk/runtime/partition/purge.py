"""One replica's part in a purge: it rewrites its stores, and then replaces every file that is older than that.

    log    … delete … Purge … barrier ─ S ─ S        rewrite_stores runs before the barrier, on every replica
                                        └───┴─ replace_files: only these snapshots stay, and the log after them

Promise:    each function returns only if its work is done and verified, and otherwise raises with the reason.
Checked by: tests/access/test_purge.py
"""

import asyncio
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.core.lsm.sstable import file_number
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.partition.recovery import has_records_after
from ropewalk.runtime.partition.replica import Replica
from ropewalk.runtime.service.retained_data import Inventory, RetainedData
from ropewalk.storage.indexes import event_history
from ropewalk.storage.ports.checkpoint_archive import CheckpointArchive
from ropewalk.storage.ports.log import ErasableLog
from ropewalk.storage.ports.read_levels import AtLeast

POLL_S: Final = 0.05


async def mark(local: LocalPartition) -> Position:
    """Write a record that forgets nothing, and return its position once this replica has applied it."""
    position = await local.forget_before(0)
    await _wait_applied(local, position)
    return position


async def list_retained(local: LocalPartition, inventory: Inventory | None, *, after: Position) -> list[RetainedData]:
    """Return the finished work and dead letters that a replica has, once the record at `after` is applied."""
    await _wait_applied(local, after)
    replica = local.replica
    retained = [RetainedData("dead letters", len(replica.partition.aside), removed_by="ropewalk dead-letters retry")]
    if inventory is not None:
        async with replica.checkpoints.keeping():
            retained += await inventory(replica.partition.machine)
    return [each for each in retained if each.count]


async def rewrite_stores(local: LocalPartition, *, after: Position) -> None:
    """Rewrite the ordered stores without deleted and overwritten values, once the record at `after` is applied.

    Raises Rejected if the machine keeps files of a store that it can't rewrite.
    """
    replica = local.replica
    await _wait_applied(local, after)
    before = {name for name in replica.storage.shelf.names() if file_number(name) is not None}
    for _ in replica.partition.rewrite():
        await asyncio.sleep(0)
        _check_running(local, replica)
    if before and before.intersection(await _save(local, replica)):
        raise Rejected("Its machine has an ordered store, but no `rewrite`: see `ropewalk.core.Purgeable`.")


async def replace_files(local: LocalPartition, *, barrier: Position, within_s: float) -> int:
    """Delete all snapshots, checkpoints and records from before `barrier`, and the blobs that only they needed.

    Returns the number of blobs that the machine keeps in a format of its own, which are not rewritten. Raises
    NotAccepted if something can't be deleted after waiting `within_s` for it.
    """
    replica = local.replica
    (log, _, shelf), archive, checkpoints = replica.storage, replica.storage.archive, replica.checkpoints
    present, blobs = shelf.names(), set[str]()
    for _ in range(SNAPSHOTS_KEPT):
        await mark(local)
        blobs = await _save(local, replica)
    now_s = asyncio.get_running_loop().time
    ends_s, progress = now_s() + within_s, b""
    while True:
        _check_running(local, replica)
        catalog = None if archive is None else await archive.catalog()
        if catalog is not None and catalog.trim_limit < barrier:
            if catalog.nonce != progress and checkpoints.upload_failure is None:
                # An upload renews the catalog every few seconds, however long it takes.
                ends_s, progress = now_s() + within_s, catalog.nonce
            reason = f"The engine still has an older checkpoint. {checkpoints.upload_failure or ''}".strip()
            if catalog.newest >= checkpoints.newest:
                await mark(local)
                await _save(local, replica)
        elif not await checkpoints.delete_obsolete(present, before=barrier):
            reason = "A backup, an upload or a comparison of replicas still reads the older files."
        elif await has_records_after(log, Position(barrier - 1)):
            reason = "Another node still needs the log. Start it; a node that is gone holds the log for a day."
            if checkpoints.hold is not None and checkpoints.hold.trim_limit(local.log_name, barrier) < barrier:
                reason = "The archive is behind, and still needs the log. See `/health`."
        else:
            break
        if now_s() > ends_s:
            raise NotAccepted(reason)
        await asyncio.sleep(POLL_S)
    if archive is not None:
        # Not the uploader's own handle, which serves one call at a time.
        await CheckpointArchive(archive.store, archive.member).remove_garbage()
    if isinstance(log, ErasableLog):
        await log.erase_trimmed()
    _overwrite_mark(replica)
    return sum(file_number(name) is None and not name.startswith(event_history.PREFIX) for name in blobs)


async def _wait_applied(local: LocalPartition, position: Position) -> None:
    await local.read_snapshot(lambda _, last: last, level=AtLeast(local.token(position)))


async def _save(local: LocalPartition, replica: Replica) -> set[str]:
    """Write a snapshot of the present state, and return the names of its blobs."""
    checkpoints = replica.checkpoints
    while checkpoints.is_saving or replica.partition.results.has_unnoted_failures:
        _check_running(local, replica)
        await asyncio.sleep(POLL_S)
    _check_running(local, replica)
    position = replica.partition.applied.position
    await local.save_snapshot()
    if checkpoints.newest < position or checkpoints.write_failure is not None:
        raise NotAccepted(f"No snapshot was written: {checkpoints.failure}")
    return set(checkpoints.newest_blobs)


def _overwrite_mark(replica: Replica) -> None:
    """Overwrite both copies of the high-water mark, which may quote the error of an old command."""
    marker, position = replica.storage.mark, replica.partition.applied.position
    if (last := marker.read()) is not None and last.position > START:
        for _ in range(2):
            marker.write(max(position, last.position), replica.partition.marked(position))


def _check_running(local: LocalPartition, replica: Replica) -> None:
    if local.replica is not replica or local.has_ended:
        raise NotAccepted(f"It has stopped or restarted meanwhile. {local.stopped_because or ''}".strip())
