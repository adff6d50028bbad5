"""Online scrubbing of a partition's log: checks that its records, and the engine's checkpoints, are intact.

Each server of a shared log has a copy, and any of them may answer a read, so the log is read several times. With
three copies and three nodes reading, a damaged copy escapes notice once in 50,000 times.

Promise:    every finding is real damage, reported with the position of the record or checkpoint.
Not given:  a check of records that a local snapshot includes: they may already be deleted.
Checked by: tests/runtime/cluster/test_cluster.py, tests/storage/nats/test_damage.py,
            tests/storage/test_checkpoint_archive.py
"""

import asyncio
from collections.abc import Callable, Sequence
from typing import Final

from ropewalk.core.chain import START, Head, Link, Position, follow
from ropewalk.core.codec import VERSION_MAX, Stored
from ropewalk.errors import Damaged, RopewalkError
from ropewalk.host.tasks import fail_future
from ropewalk.runtime.partition.recovery import read_records
from ropewalk.runtime.partition.replica import Replica
from ropewalk.storage.ports.log import ReplicatedLog, SharedLog, Trimmed

_READINGS: Final = 9

_KEPT_S: Final = 900.0
"""How long a scrub result is retained for callers that were told to retry later."""


class LogScrubber:
    """Checks logs for damage, one at a time, sharing results among callers. A check can take minutes."""

    def __init__(self, replica_of: Callable[[str], Replica]) -> None:
        self._replica_of = replica_of
        self._results: dict[str, asyncio.Future[str]] = {}
        self._wanted: asyncio.Queue[tuple[str, asyncio.Future[str]]] = asyncio.Queue()
        self._asked_early: set[asyncio.Future[str]] = set()

    async def run(self) -> None:
        """Run the requested log checks one at a time, until cancelled."""
        try:
            while True:
                log, result = await self._wanted.get()
                try:
                    damage = await find_damage(self._replica_of(log))
                    # This raises if the replica was dropped meanwhile. Its log was closed, and no longer held.
                    self._replica_of(log)
                    result.set_result(damage)
                except (RopewalkError, OSError, KeyError) as error:
                    fail_future(result, error)
                asyncio.get_running_loop().call_later(_KEPT_S, self._forget, log, result)
        finally:
            for result in self._results.values():
                result.cancel()

    async def result_of(self, log: str, *, within_s: float) -> str | None:
        """Return the result of `find_damage` for a log, or None if it takes longer than `within_s`.

        The check then continues in the background: call again for its result.
        """
        result = self._results.get(log)
        if result is None:
            result = self._results[log] = asyncio.get_running_loop().create_future()
            self._wanted.put_nowait((log, result))
        await asyncio.wait([result], timeout=within_s)
        if not result.done() or result.cancelled():
            self._asked_early.add(result)
            return None
        # Others may still be searching when the caller asks all again. What is wrong may have been repaired by then.
        if result not in self._asked_early or result.exception() or result.result():
            self._forget(log, result)
        return result.result()

    def _forget(self, log: str, result: asyncio.Future[str]) -> None:
        self._asked_early.discard(result)
        if self._results.get(log) is result:
            del self._results[log]


async def find_damage(replica: Replica) -> str:
    """Describe the first damage in a replica's log and in the engine's checkpoints, or return an empty string."""
    in_log, archive = await _find_damaged_record(replica), replica.storage.archive
    if archive is None or not (in_checkpoint := await archive.find_damage()):
        return in_log
    replica.checkpoints.changed.set()
    return f"{in_checkpoint} A node will upload it again: verify later to confirm that. {in_log}".rstrip()


async def _find_damaged_record(replica: Replica) -> str:
    storage, through = replica.storage, replica.partition.applied.position
    if isinstance(storage.log, ReplicatedLog):
        # What was repaired since is no longer wrong.
        storage.log.lacking.clear()
    for _ in range(_READINGS if isinstance(storage.log, SharedLog) else 1):
        after = max(await storage.snapshots.positions(), default=START)
        head: Head | None = None
        unchecked: list[Link] = []
        try:
            async for stored, _ in read_records(
                storage.log, after=after, through=through, machine_version_max=VERSION_MAX
            ):
                unchecked.append(stored.link)
                if head := head or _first_head(stored, unchecked, after):
                    for link in unchecked:
                        head = (link.position > head.position and follow(head, link)) or head
                    unchecked.clear()
        except Trimmed:
            continue
        except Damaged as error:
            return str(error)
        if isinstance(storage.log, ReplicatedLog) and storage.log.lacking:
            return f"the record at position {min(storage.log.lacking)} is missing in the copy of one server"
    return ""


def _first_head(stored: Stored, links: Sequence[Link], after: Position) -> Head | None:
    """Return a head from the snapshot at `after` on, if this record proves one. `links` are those read so far."""
    follows, confirmed = stored.link.follows, stored.record.confirmed
    # It may have come late, and followed what is in the snapshot. If it was sent ahead, it may be an orphan.
    if confirmed <= after if confirmed else follows.position < after:
        return None
    heads = (Head(each.position, each.checksum) for each in links if each.position == (confirmed or follows.position))
    return next(heads, Head(after, follows.checksum))
