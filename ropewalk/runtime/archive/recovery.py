"""Point-in-time recovery: an archive's state at one moment, as the frames of a backup.

    the newest base before the time ──► the steps after it, sorted by log in a temporary file ──► the cut at the time

Promise:    all needed objects are verified before the first frame. The state has no record from after the time.
Checked by: tests/runtime/archive/test_archive.py, tests/cli/test_archive.py
"""

import os
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import IO, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from ropewalk.core.chain import START
from ropewalk.errors import Damaged, Rejected
from ropewalk.host.system import now_ns
from ropewalk.runtime.archive.cut_at_time import confirmed_ns, cut_at
from ropewalk.runtime.archive.layout import Base, BaseId, File, Moment, Run, files_of, format_time, moment_of
from ropewalk.runtime.archive.limits import ARCHIVE_IDLE_STEP_S
from ropewalk.runtime.archive.store import ArchiveStore, Timeline
from ropewalk.runtime.archive.timeline_writer import CLOCK_JUMP_NS
from ropewalk.storage.local.identity import DataIdentity
from ropewalk.storage.transfer.backup_format import Content, End, Frame, Part, Piece, Records
from ropewalk.storage.transfer.buckets import Bucket

_ALIVE_NS: Final = 2 * ARCHIVE_IDLE_STEP_S * 10**9
"""How long after its last step a timeline's writer may still have run."""

_CONFIRM_NS: Final = 10 * 10**9
"""How far beyond the restored moment the steps are searched for a failover. A deposed leader notices sooner."""


class _Extent(NamedTuple):
    """The bases of a timeline, the number of its last step, and the time of its last intact one."""

    timeline: Timeline
    bases: Sequence[BaseId]
    last: int
    until_ns: int
    cause: str

    def ran_beside(self, original: _Extent) -> bool:
        """Return True if this may be a trial copy: `original` was there first, and went on after this began."""
        if original.timeline.number > self.timeline.number:
            return original.cause == "displaced"
        is_copy = original is not self and self.cause not in ("displaced", "clock")
        return is_copy and original.until_ns > self.bases[0].time_ns

    def __str__(self) -> str:
        if not self.bases:
            return f"timeline {self.timeline.number} has no complete checkpoint"
        times = f"{format_time(self.bases[0].time_ns)} to {format_time(self.until_ns)}"
        return f"timeline {self.timeline.number} has {times}"


async def plan_recovery(
    store: ArchiveStore,
    spool: IO[bytes],
    *,
    at_ns: int | None = None,
    timeline: int | None = None,
    cache: Bucket | None = None,
) -> Recovery:
    """Read and verify the state at a time, by default the latest. `spool` is an empty temporary file.

    Raises Rejected unless exactly one timeline has that time, and Damaged if a needed object is missing or damaged.
    """
    extents = [extent for each in await store.timelines() if (extent := await _extent_of(each))]
    extent = _choose(store.where, extents, at_ns, timeline)
    base = [each for each in extent.bases if at_ns is None or each.time_ns <= at_ns][-1]
    store.cache = cache
    try:
        recovery = Recovery(extent.timeline, await extent.timeline.base(base), spool)
        await recovery.load(base.step, extent.last, at_ns)
    except Damaged as error:
        raise Damaged(f"{error} Nothing was changed. `ropewalk audit` lists the times that are intact.") from error
    return recovery


async def later_keys(store: ArchiveStore, time_ns: int) -> list[bytes]:
    """Return the last `Head.keys` of each timeline that goes on after a time, oldest first."""
    extents = [extent for each in await store.timelines() if (extent := await _extent_of(each))]
    later = sorted((each for each in extents if each.until_ns > time_ns), key=lambda each: each.until_ns)
    return [keys for each in later if (keys := await _last_keys(each, time_ns))]


async def _last_keys(extent: _Extent, time_ns: int) -> bytes:
    """Return a timeline's last keys if they may have changed after a time. Damaged objects are passed over."""
    timeline, last = extent.timeline, extent.last
    for base in [*reversed(extent.bases), None]:
        numbers = range(last, -1 if base is None else base.step - 1, -1)
        async with timeline.intact_steps(numbers) as steps:
            async for step in steps:
                if step is not None and step.head.time_ns <= time_ns:
                    return b""
                if step is not None and step.head.keys:
                    return step.head.keys
        if base is not None:
            last = base.step - 1
            with suppress(Damaged):
                if keys := (await timeline.base(base)).head.keys:
                    return keys
    return b""


async def _extent_of(timeline: Timeline) -> _Extent | None:
    bases, last = await timeline.bases(), await timeline.last_step()
    if last is None and not bases:
        return None
    until_ns, first = bases[-1] if bases else (0, 0)
    last, cause = max(last or 0, first), ""
    for number in range(last, first - 1, -1):
        with suppress(Damaged):
            step = await timeline.step(number)
            until_ns, cause = max(until_ns, step.head.time_ns), step.cause
            break
    return _Extent(timeline, bases, last, until_ns, cause)


def _choose(where: str, extents: Sequence[_Extent], at_ns: int | None, number: int | None) -> _Extent:
    listed = "; ".join(map(str, extents)) or "it has no timeline yet"
    named = [each for each in extents if number in (None, each.timeline.number)]
    found = [each for each in named if each.bases]
    if at_ns is not None:
        found = [each for each in found if each.bases[0].time_ns <= at_ns <= each.until_ns]
    elif found:
        newest = max(named, key=lambda each: each.until_ns)
        if not newest.bases:
            raise Rejected(f"{where} can't restore its latest state: {listed}. Use --at or --timeline.")
        if newest.until_ns < now_ns() + CLOCK_JUMP_NS:
            found = [
                each for each in found if each.until_ns >= max(newest.bases[0].time_ns, newest.until_ns - _ALIVE_NS)
            ]
    if len(found) > 1:
        raise Rejected(f"Several timelines of {where} include that time: {listed}. Choose one with --timeline.")
    if not found:
        wanted = "any state" if at_ns is None else format_time(at_ns)
        wanted += "" if number is None else f" of timeline {number}"
        advice = "" if at_ns is None else " Use one of those times, or leave out --at for the latest."
        raise Rejected(f"{where} can't restore {wanted}: {listed}.{advice}")
    for original in named:
        if original.until_ns < (at_ns or found[0].until_ns) and found[0].ran_beside(original):
            raise Rejected(
                f"Timeline {found[0].timeline.number} of {where} may be a trial copy, since it was written while the "
                f"deployment of timeline {original.timeline.number} ran: {listed}. Choose one with --timeline."
            )
    return found[0]


class Recovery:
    """The backup of one moment, from `plan_recovery`."""

    def __init__(self, timeline: Timeline, base: Base, spool: IO[bytes]) -> None:
        self.timeline, self.head = timeline, base.head
        self.complete_ns = 0
        """The time before which it has all acknowledged writes. It has none from after the head's time."""
        self._base, self._spool = base, spool
        self._blobs = dict(base.blobs)
        self._next_step = 0
        self._ends = {log: int(at.base) for log, at in base.head.partitions.items()}
        self._spooled: dict[str, list[tuple[int, int, int, int]]] = {}
        """For each run of a log: the positions before it and at its end, and its offset and size in the spool."""

    async def load(self, first: int, last: int, at_ns: int | None) -> None:
        """Read the steps up to a time, and verify the files."""
        await self._add(self._base.runs)
        moment = await self._read_steps(first, last, at_ns)
        self.complete_ns = await self._confirm(moment, last)
        bases = {log: at.base for log, at in self._base.head.partitions.items()}
        # Logs without a checkpoint come first: if a restore is cut off, only a missing one prevents a start.
        parts = {
            log: replace(self.head.partitions[log], base=bases.get(log, START), reached=reached)
            for log, reached in sorted(moment.cut.items(), key=lambda each: each[0] in bases)
        }
        # The steps that 0.9.0 has written have no identities.
        owners = {name: DataIdentity(id_) for name, id_ in self.timeline.store.identity.owners.items()}
        self.head = replace(
            self.head,
            time_ns=moment.time_ns,
            partitions=parts,
            blobs=len(self._blobs),
            is_step=False,
            console=self._base.head.console,
            identities={**self.head.identities, **owners},
        )
        for file in dict.fromkeys([*files_of(self._base), *self._blobs.values()]):
            await self.timeline.verify(file)

    async def _read_steps(self, first: int, last: int, at_ns: int | None) -> Moment:
        moment, self._next_step = moment_of(self.head, self._base.uncertain_ns), first
        async with self.timeline.steps(first, last) as steps:
            while moment.time_ns != at_ns and (step := await anext(steps, None)):
                await self._add(step.runs)
                self._next_step += 1
                # A blob that came and went within a step is not in the archive, so only the step's end is complete.
                has_blobs = step.has_blob_store or bool(self._blobs or step.blobs)
                self.head = replace(step.head, keys=step.head.keys or self.head.keys)
                for later in (*(() if has_blobs else step.earlier), moment_of(step.head, step.uncertain_ns)):
                    if not later.includes(moment):
                        continue
                    if at_ns is not None and later.time_ns > at_ns:
                        return moment if has_blobs else self._between(moment, later, at_ns)
                    time_ns = max(moment.time_ns, later.time_ns)
                    moment = Moment(time_ns, later.cut, time_ns - max(moment.complete_ns, later.complete_ns))
                self._blobs.update(step.blobs)
        return moment

    async def _confirm(self, moment: Moment, last: int) -> int:
        """Return a moment's `complete_ns`, as far as the next steps confirm it. They need not be intact."""
        with suppress(Damaged):
            async with self.timeline.steps(self._next_step, last) as steps:
                time_ns = self.head.time_ns
                while time_ns <= moment.time_ns + _CONFIRM_NS and (step := await anext(steps, None)):
                    await self._add(step.runs)
                    time_ns = step.head.time_ns
        later = {
            log: chain.from_iterable(self._records(log, at.position, self._ends.get(log, START)))
            for log, at in moment.cut.items()
        }
        return confirmed_ns(moment, later)

    def _between(self, before: Moment, after: Moment, at_ns: int) -> Moment:
        starts = {log: at.position for log, at in before.cut.items()}
        payloads = {
            log: chain.from_iterable(self._records(log, starts.get(log, START), at.position))
            for log, at in after.cut.items()
        }
        return cut_at(at_ns, before, after, payloads)

    async def _add(self, runs: Sequence[Run]) -> None:
        for run in runs:
            end = self._ends.get(run.log, START)
            if run.after > end:
                raise Damaged(f"The archive lacks the records of {run.log} from {end + 1} to {run.after}.")
            if payloads := (await self.timeline.payloads(run))[end - run.after :]:
                offset = self._spool.seek(0, os.SEEK_END)
                size = self._spool.write(msgspec.msgpack.encode(payloads))
                self._ends[run.log] = end + len(payloads)
                self._spooled.setdefault(run.log, []).append((end, self._ends[run.log], offset, size))

    def _records(self, log: str, after: int, through: int) -> Iterator[list[bytes]]:
        for start, end, offset, size in self._spooled.get(log, ()):
            if max(start, after) < min(end, through):
                self._spool.seek(offset)
                yield msgspec.msgpack.decode(self._spool.read(size))[max(0, after - start) : through - start]

    async def frames(self) -> AsyncGenerator[Frame]:
        """Yield the frames for `ropewalk.runtime.backups.restore`."""
        yield self.head
        async for frame in self._contents([*self._blobs.items()]):
            yield frame
        for log, at in self.head.partitions.items():
            yield Part(log)
            for payloads in self._records(log, at.base, at.reached.position):
                yield Records(payloads)
            async for frame in self._contents(self._base.checkpoints.get(log, ())):
                yield frame
        yield End()

    async def _contents(self, files: Sequence[tuple[str, File]]) -> AsyncIterator[Frame]:
        for name, file in files:
            yield Content(name, file.size)
            async for chunk in self.timeline.content(file):
                yield Piece(chunk)
