"""Notices another deployment that writes to the same archive, such as a trial copy of restored data.

A writer that notices one stores a step, even if it is idle. The timelines then overlap, so `recovery` can tell a
copy that ran beside its original from one that replaced it. It also answers with a step when `ropewalk resume`
asks whether the original still runs.

Checked by: tests/runtime/archive/test_archive.py
"""

import asyncio
from contextlib import suppress
from typing import Final

from ropewalk.errors import RopewalkError
from ropewalk.host.system import random_bytes
from ropewalk.runtime.archive.layout import QUESTION
from ropewalk.runtime.archive.limits import ARCHIVE_ANSWER_S, ARCHIVE_IDLE_STEP_S
from ropewalk.runtime.archive.store import ArchiveStore, Timeline
from ropewalk.runtime.archive.timeline_writer import TimelineWriter

_LOOK_S: Final = 0.5


async def has_writer(store: ArchiveStore) -> bool:
    """Leave a question in an archive, and return True if a step follows within a few seconds."""
    before = await _ends_of(store)
    await store.bucket.put(QUESTION, random_bytes(16), replaces=True)
    now_s = asyncio.get_running_loop().time
    ends_s, is_answered = now_s() + ARCHIVE_ANSWER_S, False
    while not is_answered and now_s() < ends_s:
        await asyncio.sleep(_LOOK_S)
        is_answered = await _ends_of(store) != before
    with suppress(RopewalkError):
        await store.bucket.delete([QUESTION])
    return is_answered


async def _ends_of(store: ArchiveStore) -> dict[int, int | None]:
    return {each.number: await each.last_step() for each in await store.timelines()}


async def replacement_warning(writer: TimelineWriter, *, was_archived: bool) -> str:
    """Return a warning if other data took over the archive while that of a just-opened writer was stopped.

    Data that `was_archived` is in a folder that has written to this archive before, unlike freshly restored data.
    """
    own, evidence = writer.timeline, ""
    if was_archived and writer.number == 0 and writer.last.cause == "diverged":
        evidence = "other data has continued its timeline"
    for other in await own.store.timelines():
        if (
            other.number > own.number
            and (bases := await other.bases())
            and bases[0].time_ns > writer.last.head.time_ns
        ):
            evidence = f"timeline {other.number} of the archive has begun"
    return evidence and (
        f"A restore may have replaced this data: since it last ran, {evidence}. Its jobs and workflows run, and may "
        "repeat payments. If this is the old data, stop it, and start the restored data. If it is the right data, "
        "stop all its nodes and start them again to end this warning."
    )


class OtherWriters:
    """A watch on the ends of an archive's timelines. `active` has the other timelines that have grown lately."""

    def __init__(self, writer: TimelineWriter) -> None:
        self._writer, self._store = writer, writer.timeline.store
        self._ends: dict[int, int | None] = {}
        self._listed_s: float | None = None
        self._question: bytes | None = None
        self.active: dict[int, float] = {}

    async def is_asked(self) -> bool:
        """Return True if `has_writer` has left a question since the last call."""
        answered, self._question = self._question, await self._store.bucket.get(QUESTION)
        return self._question not in (None, answered)

    async def poll(self, now_s: float) -> bool:
        """Return True if somebody else may have stored a step since the last call."""
        own, before, is_first = self._writer.timeline.number, self._ends, self._listed_s is None
        # S3 charges a tenth of a listing for reading one name.
        if self._listed_s is not None and now_s - self._listed_s < ARCHIVE_IDLE_STEP_S and not await self._has_news():
            return False
        self._ends = await _ends_of(self._store)
        self._listed_s = now_s
        is_overtaken = (self._ends.pop(own, None) or 0) > self._writer.number
        grown = [each for each, end in self._ends.items() if not is_first and end not in (None, before.get(each))]
        self.active = {each: seen_s for each, seen_s in self.active.items() if now_s - seen_s < ARCHIVE_IDLE_STEP_S}
        self.active.update(dict.fromkeys(grown, now_s))
        return is_overtaken or bool(grown)

    async def _has_news(self) -> bool:
        ends = {**self._ends, self._writer.timeline.number: self._writer.number}
        ends[max(ends) + 1] = None
        for number, end in ends.items():
            if await self._store.bucket.get(Timeline(self._store, number).step_name(0 if end is None else end + 1)):
                return True
        return False
