"""The background task that copies a replica's snapshots to the shared engine, and then lets the log be trimmed.

Every replica runs it, but only the node that the catalog names uploads. Another takes over if the engine's
checkpoints lag behind its own snapshots and the catalog has stopped changing. A checkpoint in which `ropewalk verify`
has found damage is replaced by the same rule, without waiting for a new snapshot.

Ephemeral instances may not live that long. One that has led the partition takes over as soon as the uploader has
left; one that has only followed may be a canary, whose release is withdrawn. The uploader also uploads at its exit.

When an upload finds no room, the engine's older checkpoint is deleted. If the log's own records are refused too and
uploads keep failing, the log is trimmed behind this node's verified snapshot, since nothing else would ever free
room. Until the next upload succeeds, the engine alone is then not enough, and `Checkpoints.failure` says so.

Checked by: tests/storage/test_checkpoint_archive.py, tests/storage/nats/test_capacity.py
"""

import asyncio
import logging
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from ropewalk.core.chain import START, Position
from ropewalk.core.limits import SNAPSHOTS_KEPT
from ropewalk.errors import NotAccepted, RopewalkError, sentence
from ropewalk.host.tasks import is_set_within, open_tasks
from ropewalk.runtime.partition.checkpoints import Checkpoints
from ropewalk.runtime.partition.recovery import has_records_after
from ropewalk.storage.ports.checkpoint_archive import Catalog, CheckpointArchive, StorageFull, Superseded
from ropewalk.storage.ports.engine import Storage

LOG = logging.getLogger("ropewalk")

TAKE_OVER_S: Final = 15.0
"""How long a lagging catalog must be unchanged before another node uploads: longer than an election of NATS."""

_PAUSE_S: Final = (0.25, 60.0)
"""The first and the longest pause after a failure, or while waiting for another node's upload."""

_PAUSE_FULL_S: Final = 2.0
"""The longest pause while the log's records are refused."""

_FAILURES_REPORTED: Final = 3
"""Consecutive failures from which they are reported, and a full log is trimmed without a checkpoint."""

_INHERITED_RECORDS_MIN: Final = 10
"""The records from which a takeover is worth a snapshot. A takeover itself writes a few."""

_EXIT_S: Final = 3.0
"""How long an instance uploads at its exit. A platform may kill it ten seconds after asking it to stop."""


class CheckpointUploader:
    """The uploads of one replica."""

    def __init__(
        self,
        checkpoints: Checkpoints,
        storage: Storage,
        archive: CheckpointArchive,
        *,
        log_name: str,
        take_over_s: float = TAKE_OVER_S,
    ) -> None:
        self._checkpoints, self._storage, self._archive = checkpoints, storage, archive
        self._log_name = log_name
        self._take_over_s = take_over_s
        self._full = storage.full or asyncio.Event()
        self._nearly_full = storage.nearly_full or asyncio.Event()
        self._now_s = asyncio.get_running_loop().time
        self._lagging: tuple[Catalog, float] | None = None
        """A catalog that lags behind this replica, and when that was first seen."""
        self._released = START
        """The checkpoint catalog's `trim_limit` when this uploader last trimmed the log."""
        self._is_engine_incomplete = False
        self._has_led = False

    def note_leading(self) -> None:
        """Note that this replica leads. The first time, an ephemeral one saves what its predecessor has not."""
        if self._storage.ephemeral and not self._has_led and self._checkpoints.log_records >= _INHERITED_RECORDS_MIN:
            # The predecessor wrote no last snapshot if it was killed, or if this release has outdated its code.
            self._checkpoints.make_due()
        self._has_led = True

    async def run(self) -> None:
        """Upload each new snapshot, or watch that another node does, until cancelled."""
        changed, (first_s, longest_s) = self._checkpoints.changed, _PAUSE_S
        failures, pause_s = 0, first_s
        while True:
            changed.clear()
            try:
                is_settled = await self._advance()
            except Superseded:
                is_settled = False
            except (RopewalkError, OSError) as error:
                failures += 1
                pause_s = first_s if failures == 1 else min(2 * pause_s, longest_s)
                with suppress(RopewalkError, OSError):
                    await self._make_room(error, failures)
                self._report(error, failures)
                # New snapshots don't end this pause: each attempt may fill the engine's storage for a moment.
                await asyncio.sleep(min(pause_s, _PAUSE_FULL_S))
                await is_set_within(self._full, max(0.0, pause_s - _PAUSE_FULL_S))
                continue
            failures, self._checkpoints.upload_failure, self._is_engine_incomplete = 0, None, False
            is_changed = await is_set_within(changed, None if is_settled else pause_s)
            pause_s = first_s if is_changed else min(2 * pause_s, longest_s)

    async def finish(self) -> None:
        """Upload the last snapshot of a replica that has stopped, if it is this node's turn."""
        try:
            await self._advance()
        except (RopewalkError, OSError) as error:
            LOG.info("%s: the last snapshot was not uploaded: %s", self._log_name, error)

    async def _advance(self) -> bool:
        """Upload the newest snapshot if it is this node's turn, and trim the log.

        Returns True if there is nothing more to do until the next snapshot.
        """
        kept = await self._storage.snapshots.positions()
        if not kept:
            return True
        catalog = await self._archive.catalog()
        is_repair = self._archive.has_damage(catalog)
        if (is_repair or catalog.newest < kept[-1]) and await self._is_own_turn(catalog, kept[0], kept[-1]):
            catalog = await self._upload(is_repair=is_repair)
            if is_repair and len(catalog.entries) < min(len(kept), SNAPSHOTS_KEPT):
                catalog = await self._upload(is_repair=True, oldest=True)
        if catalog.trim_limit > self._released or self._full.is_set() or self._storage.ephemeral:
            await self._checkpoints.release_log()
            self._released = catalog.trim_limit
        return catalog.newest >= kept[-1] and not self._archive.has_damage(catalog)

    async def _upload(self, *, is_repair: bool, oldest: bool = False) -> Catalog:
        async with self._checkpoints.pinning_snapshot(oldest=oldest) as (position, stored, blobs):
            if self._storage.ephemeral and await self._storage.log.last() < position:
                # No instance could start on a checkpoint that is newer than its log.
                raise NotAccepted(f"The log has lost records that the snapshot at position {position} includes.")
            await self._archive.upload(position, stored, blobs, self._storage.shelf, is_repair=is_repair)
        return await self._archive.catalog()

    async def _is_own_turn(self, catalog: Catalog, oldest: Position, newest: Position) -> bool:
        if catalog.uploader == self._archive.member or await self._may_fill_vacancy(catalog):
            return True
        # Replicas write their snapshots at other positions, so a lag of less than one is normal.
        lags = not catalog.entries or self._nearly_full.is_set() or catalog.newest < oldest < newest
        if not lags and not self._archive.has_damage(catalog):
            self._lagging = None
        elif self._lagging is None or self._lagging[0] != catalog:
            self._lagging = catalog, self._now_s()
        return self._lagging is not None and self._now_s() - self._lagging[1] >= self._take_over_s

    async def _may_fill_vacancy(self, catalog: Catalog) -> bool:
        if self._storage.ephemeral is None:
            return not catalog.uploader
        return self._has_led and catalog.uploader not in await self._storage.ephemeral.peers()

    async def _make_room(self, error: Exception, failures: int) -> None:
        """Free storage after a failed upload: trim the log, or else delete the engine's oldest checkpoint.

        As a last resort, trim the log past the engine's checkpoints.
        """
        if self._full.is_set():
            await self._checkpoints.release_log()
        positions = (await self._archive.catalog()).positions
        is_reachable = await has_records_after(self._storage.log, max(positions, default=START))
        if isinstance(error, StorageFull) and len(positions) > (1 if is_reachable else 0):
            # The catalog needs a little room too.
            with suppress(StorageFull):
                await self._archive.drop(through=positions[0])
                return
        if self._full.is_set() and failures >= _FAILURES_REPORTED:
            await self._checkpoints.release_log(ignores_archive=True)
            is_reachable = await has_records_after(self._storage.log, max(positions, default=START))
        self._is_engine_incomplete = not is_reachable

    def _report(self, error: Exception, failures: int) -> None:
        if failures < _FAILURES_REPORTED:
            return
        effect = (
            "The log is trimmed past the last one, so keep the nodes' folders until this passes."
            if self._is_engine_incomplete
            else "The log grows until it holds one."
        )
        failure = NotAccepted(f"No new checkpoint is stored in the engine: {sentence(error)} {effect}")
        reported = self._checkpoints.upload_failure
        if str(failure) != str(reported):
            LOG.warning("%s: %s", self._log_name, failure)
        self._checkpoints.upload_failure = failure


async def finish_uploads(uploaders: Iterable[CheckpointUploader]) -> None:
    """Give stopped replicas a moment to `finish`. That only shortens the next start: the log has all records."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_EXIT_S), open_tasks() as tasks:
            for uploader in uploaders:
                tasks.create_task(uploader.finish())
