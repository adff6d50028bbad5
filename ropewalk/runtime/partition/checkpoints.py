"""A partition's checkpoints: when to write snapshots, how many to retain, and what to trim.

    log      1 ─────────── 400 ─────────── 900 ──── 1000
    retained               S               S
    trimmed  1 ─────────► 400              newest

Nothing is removed while a backup reads it (`keeping`).

If the engine holds checkpoints itself (`ropewalk.runtime.partition.checkpoint_uploader`), the log is trimmed only
behind those too.

While the log's storage is full, no new record and so no further snapshot can be written. The newest snapshot is then
verified, and is the only one retained.

Promise:    each retained snapshot alone is enough to recover: the log holds every record after it, and the segment
            store every blob that it needs.
Checked by: tests/runtime/partition/test_checkpoints.py, ropewalk.testing.simulation.single_partition
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from itertools import chain
from typing import Final, Protocol

from ropewalk.core.chain import START, Position
from ropewalk.core.limits import (
    SNAPSHOT_BYTES_A_RECORD,
    SNAPSHOT_INTERVAL_RECORDS,
    SNAPSHOT_INTERVAL_S,
    SNAPSHOT_LOG_RECORDS,
    SNAPSHOTS_KEPT,
)
from ropewalk.core.machine import Saved
from ropewalk.core.partition import Partition
from ropewalk.errors import Damaged, Failed, NotAccepted, RopewalkError
from ropewalk.runtime.partition.blob_scrubber import check_slowly
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import SharedLog
from ropewalk.storage.ports.segment_store import CheckedSegmentStore
from ropewalk.storage.ports.snapshots import check_blobs, read_blob_names, read_snapshot, read_stored, write_snapshot

LOG = logging.getLogger("ropewalk")

_HOLD_S: Final = 3_600.0

_INTERVAL_BYTES_A_SECOND: Final = 500_000
"""The most that periodic snapshots write on average, so that those of a large state take little of the time."""

_INTERVAL_BYTES_A_RECORD: Final = 10_000
"""The most that a periodic snapshot writes for each record. More would take longer than the replay that it saves."""

SCRUB_AFTER_S: Final = 0.5
"""The delay of scrubbing at a start. It loads NumPy, which would slow the first requests."""

_MAKE_ROOM_S: Final = (0.25, 30.0)
"""The first and the longest pause between early snapshots. It doubles while they free too little."""

_MAKE_ROOM_BYTES: Final = 1_048_576
"""Bytes appended after which the pause between early snapshots ends.

The last snapshot's size applies instead if it is larger.
"""


class LogHold(Protocol):
    """A reader outside the engine, such as the archive, for which logs are trimmed later."""

    def note_growth(self, log: str, through: Position, size: int) -> None:
        """Count `size` more bytes of a log, which end at `through`."""
        ...

    def trim_limit(self, log: str, wanted: Position) -> Position:
        """Return how far a log may be trimmed, up to `wanted`."""
        ...


class Checkpoints:
    """The snapshots of one partition, and the trimming of its log and segment store.

    `log_bytes` and `log_records` count what was appended since the last snapshot. `changed` is set when there may be
    something to upload, and `upload_failure` by the uploader.
    """

    def __init__(
        self,
        storage: Storage,
        *,
        log_name: str = "",
        every_bytes: int = 0,
        is_wanted: Callable[[], bool] = lambda: False,
    ) -> None:
        self._is_wanted = is_wanted
        self._storage = storage
        self._log_name = log_name
        self._every_bytes = every_bytes
        self.hold: LogHold | None = None
        """It is ignored while the log's storage is nearly full."""
        self.newest = START
        self.newest_bytes = 0
        self.log_bytes = self.log_records = 0
        self._interval_records = (
            SNAPSHOT_INTERVAL_RECORDS if isinstance(storage.log, SharedLog) else SNAPSHOT_LOG_RECORDS
        )
        self._now_s = asyncio.get_running_loop().time
        self._captured_s = self._now_s()
        self.is_saving = False
        self.changed = asyncio.Event()
        self.upload_failure: RopewalkError | None = None
        self._pinned_blobs: Sequence[str] = ()
        self._is_due_early = False
        self._saved = asyncio.Event()
        self._forgetting = asyncio.Lock()
        self._readers = 0
        self._blobs: dict[Position, Sequence[str]] = {}
        """The names of the blobs that each retained snapshot needs, where known."""
        self._verified = START
        """The position of the last snapshot that was read back and verified, with its blobs."""
        self.write_failure: RopewalkError | None = None
        self._damage: Damaged | None = None

    @property
    def failure(self) -> RopewalkError | None:
        """The error of the last snapshot write or upload, or damage in a blob that all snapshots need, or None."""
        return self._damage or self.write_failure or self.upload_failure

    @property
    def newest_blobs(self) -> Sequence[str]:
        """The names of the newest snapshot's blobs, if this process wrote it."""
        return self._blobs.get(self.newest, ())

    @property
    def is_due(self) -> bool:
        """True if enough was appended for a new snapshot, and none is being written."""
        return not self.is_saving and (
            self.log_bytes >= max(self._every_bytes, self.newest_bytes)
            or self.log_records >= max(SNAPSHOT_LOG_RECORDS, self.newest_bytes // SNAPSHOT_BYTES_A_RECORD)
            or (self.log_records > 0 and (self._is_due_early or self._is_wanted()))
            or (self.log_records >= self._interval_records and self._is_interval_over())
            or (self.write_failure is not None and self.log_records > 0 and self._is_interval_over())
        )

    def _is_interval_over(self) -> bool:
        # Not the measured cost of the records: replicas must keep one pace, or they take over each other's uploads.
        interval_s = max(SNAPSHOT_INTERVAL_S, self.newest_bytes / _INTERVAL_BYTES_A_SECOND)
        is_worthwhile = self.log_records * _INTERVAL_BYTES_A_RECORD >= self.newest_bytes
        return is_worthwhile and self._now_s() - self._captured_s >= interval_s

    def make_due(self) -> None:
        """Have the next snapshot written now, however few records it saves a start."""
        self._is_due_early = True

    def note_replay(self, *, records: int, size: int) -> None:
        """Count the records that a start has replayed. If they are many, the next start need not repeat them."""
        self.log_records, self.log_bytes = records, size
        if records >= self._interval_records:
            self._captured_s = -math.inf

    def save(self, partition: Partition) -> Coroutine[object, object, None]:
        """Capture the state now, and return a coroutine that writes it, to be awaited or run as a task."""
        if self.hold is not None:
            self.hold.note_growth(self._log_name, partition.applied.position, self.log_bytes)
        self.log_bytes = self.log_records = 0
        self._captured_s = self._now_s()
        self._is_due_early = False
        # A blob that comes later belongs to a later state.
        present = self._blob_names()
        try:
            saved = partition.save(in_pieces=True)
        except Failed as error:
            # A start could not load this state. The log stays, and has all of it.
            LOG.warning("%s: can't write a snapshot: %s", self._log_name, error)
            self.write_failure = error
            return asyncio.sleep(0)
        # Not before: a machine that raised when it was asked for its state may be asked again.
        self.is_saving = True
        self._saved.clear()
        return self._keep(saved, partition.applied.position, present=present)

    async def _keep(self, saved: Saved, position: Position, *, present: Sequence[str]) -> None:
        """Write a snapshot. On failure, log it and retry once the log has grown and the interval is over."""
        try:
            await self.write(saved, position, present=present)
            self.write_failure = None
        except (RopewalkError, OSError) as error:
            # An engine of a user's own may let the system's errors pass.
            LOG.warning("%s: can't write a snapshot: %s", self._log_name, error)
            self.write_failure = error if isinstance(error, RopewalkError) else NotAccepted(str(error))
        finally:
            self.is_saving = False
            self._saved.set()

    async def wait_saved(self) -> None:
        """Wait until no snapshot is being written."""
        if self.is_saving:
            await self._saved.wait()

    @property
    def is_read(self) -> bool:
        """True while a `keeping` block pins the stored data."""
        return self._readers > 0

    @asynccontextmanager
    async def keeping(self) -> AsyncIterator[None]:
        """Pin the stored data until the block ends: delete no snapshot, blob, or record after the oldest snapshot."""
        await self.pin()
        try:
            yield
        finally:
            self.unpin()

    async def pin(self) -> None:
        """Pin the stored data as `keeping` does, until `unpin`."""
        async with self._forgetting:
            self._readers += 1

    def unpin(self) -> None:
        """Undo one `pin`."""
        self._readers -= 1

    @asynccontextmanager
    async def pinning_snapshot(
        self, *, oldest: bool = False
    ) -> AsyncIterator[tuple[Position, bytes, Sequence[tuple[str, int, bytes]]]]:
        """Yield the newest or oldest snapshot's position, bytes and blobs, and pin those blobs for one caller."""
        async with self._forgetting:
            position = (min if oldest else max)(await self._storage.snapshots.positions(), default=START)
            stored, blobs = await read_stored(self._storage.snapshots, position)
            self._pinned_blobs = [name for name, _, _ in blobs]
        try:
            yield position, stored, blobs
        finally:
            self._pinned_blobs = ()

    async def hold_log(self) -> None:
        """Periodically renew this replica's log retention position, even if it writes no snapshot.

        Other processes trim past a replica that has been silent for a day. If they then die, those records are lost.
        """
        while True:
            await asyncio.sleep(_HOLD_S)
            await self.release_log()

    async def make_room(self, nearly_full: asyncio.Event, *, wake: Callable[[], None] = lambda: None) -> None:
        """Make snapshots due early and trim the log, whenever its storage is nearly full."""
        now_s = asyncio.get_running_loop().time
        first_s, longest_s = _MAKE_ROOM_S
        while True:
            await nearly_full.wait()
            pause_s = first_s
            while nearly_full.is_set():
                self._is_due_early = True
                wake()
                await asyncio.sleep(first_s)
                await self.wait_saved()
                if self._is_due_early:
                    # Nothing is new here, but other replicas may need less by now.
                    await self.release_log()
                    self.changed.set()
                ends_s, worth_bytes = now_s() + pause_s, max(_MAKE_ROOM_BYTES, self.newest_bytes)
                while nearly_full.is_set() and now_s() < ends_s and self.log_bytes < worth_bytes:
                    await asyncio.sleep(first_s)
                pause_s = min(2 * pause_s, longest_s)
            self._is_due_early = False

    async def release_log(self, *, ignores_archive: bool = False) -> None:
        """Trim the log as far as the snapshots allow.

        With `ignores_archive` and full storage, also trim records that the engine's checkpoints don't cover yet.
        """
        log, snapshots, _ = self._storage
        try:
            async with self._forgetting:
                kept = await snapshots.positions()
                if kept and await self._is_enough_alone(kept[-1]):
                    for position in kept[:-1]:
                        await snapshots.remove(position)
                    await (log.trim(through=kept[-1]) if ignores_archive else self._trim(kept[-1], is_full=True))
                elif len(kept) == 1 and self._storage.ephemeral and not self.is_read:
                    # It may never live to write a second one. Its fallback is the engine's checkpoint.
                    await self._trim(kept[0])
                else:
                    await self._trim(kept[0] if len(kept) >= SNAPSHOTS_KEPT else START)
        except (RopewalkError, OSError) as error:
            LOG.warning("%s: can't say which records are still needed: %s", self._log_name, error)

    async def _trim(self, through: Position, *, is_full: bool = False) -> None:
        if self._storage.archive is not None:
            catalog = await self._storage.archive.catalog()
            through = min(through, catalog.newest if is_full else catalog.trim_limit)
        nearly_full = self._storage.nearly_full
        if self.hold is not None and not is_full and not (nearly_full and nearly_full.is_set()):
            through = self.hold.trim_limit(self._log_name, through)
        await self._storage.log.trim(through=through)

    async def _is_enough_alone(self, position: Position) -> bool:
        """Return True if storage is full and this snapshot is intact, so older ones may be deleted."""
        _, snapshots, shelf = self._storage
        if self._storage.full is None or not self._storage.full.is_set() or self.is_read or self.is_saving:
            return False
        if position != self._verified:
            try:
                await check_blobs(shelf, await read_snapshot(snapshots, shelf, position))
            except Damaged as error:
                LOG.warning("%s: the full log can't be trimmed further: %s", self._log_name, error)
                return False
            self._verified = position
        return True

    async def check_blobs(self, *, after_s: float = 0.0) -> None:
        """Scrub the blobs that an earlier process left, at a throttled rate, and log any damage.

        Run it in the background after a start. Blobs that are needed meanwhile are checked when they are read.
        """
        shelf = self._storage.shelf
        if isinstance(shelf, CheckedSegmentStore) and (names := self._blob_names()):
            await asyncio.sleep(after_s)
            await check_slowly(names, shelf.check, log_name=self._log_name, damaged=self._note_damage)

    def _note_damage(self, error: Damaged) -> None:
        self._damage = self._damage or error

    def _blob_names(self) -> list[str]:
        """Return the names of all blobs, or an empty list if listing fails, so that none is removed."""
        try:
            return self._storage.shelf.names()
        except NotAccepted as error:
            LOG.warning("%s: %s", self._log_name, error)
            return []

    async def write(self, saved: Saved, position: Position, *, present: Sequence[str]) -> None:
        """Write a snapshot, then delete what it makes obsolete. Only blobs in `present` may be deleted."""
        _, snapshots, shelf = self._storage
        self.newest_bytes = await write_snapshot(snapshots, shelf, position=position, saved=saved)
        self.newest = position
        self._blobs[position] = saved.all_blobs
        self.changed.set()
        async with self._forgetting:
            # What is left now, the next snapshot makes superfluous too.
            if not self.is_read:
                await self._forget(present)

    async def delete_obsolete(self, present: Sequence[str], *, before: Position) -> bool:
        """Trim the log, and delete what the newest snapshots make obsolete, as a new snapshot does.

        Returns True if no snapshot from before a position remains, and no blob in `present` that none needs.
        """
        async with self._forgetting:
            if self.is_read or self.is_saving:
                return False
            await self._forget(present)
            kept = list(await self._storage.snapshots.positions())
            needed = await self._blobs_of(kept)
            if needed is None or min(kept, default=START) < before:
                return False
            return needed.issuperset(set(present).intersection(self._storage.shelf.names()))

    async def _forget(self, present: Sequence[str]) -> None:
        kept = await self._keep_newest()
        if len(kept) < SNAPSHOTS_KEPT:
            return
        await self._trim(kept[0])
        needed = await self._blobs_of(kept)
        if needed is not None:
            needed.update(self._pinned_blobs)
            for name in present:
                if name not in needed:
                    self._storage.shelf.remove(name)

    async def _keep_newest(self) -> list[Position]:
        positions = list(await self._storage.snapshots.positions())
        for position in positions[:-SNAPSHOTS_KEPT]:
            await self._storage.snapshots.remove(position)
        return positions[-SNAPSHOTS_KEPT:]

    async def _blobs_of(self, positions: list[Position]) -> set[str] | None:
        """Return the blobs that these snapshots need, or None if one is unreadable, so that none is removed."""
        self._blobs = {position: self._blobs[position] for position in positions if position in self._blobs}
        for position in positions:
            if position not in self._blobs:
                try:
                    self._blobs[position] = await read_blob_names(self._storage.snapshots, position)
                except Damaged:
                    return None
        return set(chain.from_iterable(self._blobs.values()))
