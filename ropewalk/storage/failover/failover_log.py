"""A log built from two logs, which fails over by the rules of `ropewalk.storage.failover.stream_failover`.

    FailoverLog((log, other))        the first may have records that were written without stream failover

Both logs are read from a cursor (`Course`). Some cursors are cached, so that a reader continues where its last read
ended.

Promise:    that of `ropewalk.storage.ports.log`, if both logs keep it.
Checked by: tests/storage/test_failover_log.py, tests/storage/test_conformance.py over two logs of each engine
"""

import asyncio
import os
from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from typing import Final, cast

from ropewalk.core.chain import START, Position
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.io_timeouts import IoTimeout
from ropewalk.host.tasks import open_tasks
from ropewalk.storage.failover import stream_failover
from ropewalk.storage.failover.stream_failover import (
    ID_BYTES,
    Acknowledge,
    Append,
    Claim,
    Course,
    Head,
    Item,
    Read,
    Refuse,
    Step,
)
from ropewalk.storage.ports.log import Log, LogRecord, Overtaken, ReplicatedLog, SharedLog, Trimmed

SUSPECT_S: Final = 0.5
"""How long a segment's owner waits for a response before it also tries the other log."""

_SUSPECT_S_A_BYTE: Final = 1e-7
"""Extra waiting time per byte, for large records."""

_PATIENCE_S: Final = 2.0
"""How long one append keeps trying. If the caller retries, it resumes where it stopped."""

_AGAIN_S: Final = 0.01
"""The delay before resending an item that neither log accepted."""

_SCANNED_AT_ONCE: Final = 512
_MARKED_EVERY: Final = 256
"""A cursor is cached at this interval, so a read may scan this many records to find its start."""

_ENDS_KEPT: Final = 16
"""How many end-of-read cursors are cached: one for each sequential reader."""

_WAIT_BOTH_S: Final = 1.0
"""A wait of this length watches both logs. A shorter one, as between a busy log's records, watches the active one."""


class FailoverLog:
    """One log stored in two, so that appends continue if either is unavailable.

    `release` is called before trimming, to learn which records other processes still need.
    """

    def __init__(
        self,
        logs: tuple[Log, Log],
        *,
        release: Callable[[Position], Awaitable[Position]] | None = None,
        suspect_s: float = SUSPECT_S,
    ) -> None:
        self._logs = logs
        self._copied = [log if isinstance(log, ReplicatedLog) else None for log in logs]
        self._release = release
        self._suspect_s = suspect_s
        self._claim = Claim()
        self._stored_ahead: dict[int, bytes] = {}
        """The records that were acknowledged together with an earlier one, by position."""
        self._segment_to_end: int | None = None
        """The segment in which `switch_logs` was called, until the next append."""
        self._courses = _Courses()
        self._writing = asyncio.Lock()
        self._waits_there = False
        self._has_unread = False
        """True if the last read stopped at an item that depends on the other log. A wait for it would end at once."""
        self.lacking: set[Position] = set()

    @property
    def in_use(self) -> int:
        """The index (0 or 1) of the log that holds the last record known to this process."""
        return self._courses.last.here if self._courses.last else 0

    # Writing.

    async def append(self, payload: bytes) -> Position:
        """Append a record, failing over to the other log if the active one does not respond."""
        return await self._append(payload)

    def can_append_ahead(self, after: Position) -> bool:
        """Return True if this process owns the active log, and has sent it all records up to `after`."""
        return stream_failover.sent_through(self._claim) == after

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Send a record now, and act on the response in its turn: see `ropewalk.storage.ports.pipelining`."""
        if not self.can_append_ahead(after):
            await turn.wait()
            return await self._append(payload)
        self._claim, entry = stream_failover.write_ahead(self._claim, payload, after)
        place = await self._answer(self._claim.course.here, entry, is_urgent=True)
        await turn.wait()
        if self._stored_ahead.pop(after + 1, None) == payload:
            return Position(after + 1)
        try:
            return await self._append(payload, (entry, place))
        except Overtaken:
            raise
        except NotAccepted as error:
            raise OutcomeUnknown(f"The record may be in the log. {error}") from error

    async def _append(self, payload: bytes, sent: tuple[Item, int] | None = None) -> Position:
        """Run the protocol for one record. `sent` is its entry and the `_answer` to that, if it was sent ahead."""
        async with self._writing:
            known = self._courses.last or await self._begin()
            step = stream_failover.write(self._claim, payload, os.urandom(ID_BYTES), known)
            if step[0].course.segment == self._segment_to_end and step[0].phase is stream_failover.Phase.WRITING:
                step = stream_failover.switch(step[0])
            self._segment_to_end = None
            ends_s = asyncio.get_running_loop().time() + _PATIENCE_S
            while True:
                # Kept before anything is sent: a caller that goes away leaves what was under way.
                self._claim, effect = step
                match effect:
                    case Acknowledge(position, more):
                        if more:
                            self._stored_ahead = dict(enumerate(more, position + 1))
                        if self._claim.phase is stream_failover.Phase.OWNER:
                            self._courses.note(self._claim.course)
                        return Position(position)
                    case Refuse.NOT_ACCEPTED:
                        raise NotAccepted("To take the lead of this log, both of its streams must answer.")
                    case Refuse.OVERTAKEN:
                        self._courses.note(self._claim.course)
                        raise Overtaken("Another process writes to this log now.")
                    case Refuse.UNKNOWN:
                        raise OutcomeUnknown("The log can't be read behind the record now. The record may be in it.")
                    case Append():
                        step, sent = await self._sent(effect, sent), None
                    case Read():
                        step = await self._read_through(effect)
                if asyncio.get_running_loop().time() > ends_s and not isinstance(step[1], Acknowledge | Refuse):
                    raise OutcomeUnknown("No stream of this log answers now. The record may be in it.")

    async def rotate(self) -> None:
        """Write the next record to the other log, as a new writer does."""
        async with self._writing:
            self._claim = Claim()

    def switch_logs(self) -> None:
        """Fail over with the next record, if the other log responds. Other records may be in flight."""
        self._segment_to_end = self._claim.course.segment

    async def _sent(self, append: Append, sent: tuple[Item, int] | None) -> Step:
        """Append to one or both logs, and return the protocol's next step after the first response."""
        side, item = append.items[0]
        if len(append.items) > 1:
            side, place = await self._first_answer(append)
        elif sent is not None and sent[0] == item:
            place = sent[1]
        else:
            place = await self._answer(side, item, is_urgent=self._claim.phase is stream_failover.Phase.WRITING)
        # The claim is read after each wait, during which further records may be sent ahead.
        if place:
            return stream_failover.answered(self._claim, side, place)
        await asyncio.sleep(_AGAIN_S)
        return stream_failover.unanswered(self._claim)

    async def _answer(self, side: int, item: Item, *, is_urgent: bool = False) -> int:
        """Append an item, and return its position in that log, or 0 if the outcome is unknown."""
        payload = stream_failover.encode(item)
        try:
            async with IoTimeout(self._suspect_s + len(payload) * _SUSPECT_S_A_BYTE if is_urgent else None):
                return await self._logs[side].append(payload)
        except NotAccepted, OutcomeUnknown, TimeoutError:
            return 0

    async def _first_answer(self, append: Append) -> tuple[int, int]:
        """Append to both logs. Return the first to respond and the position there, or (0, 0) if neither does."""
        first: list[tuple[int, int]] = []
        tasks: list[asyncio.Task[None]] = []

        async def ask(side: int, item: Item) -> None:
            if (place := await self._answer(side, item)) and not first:
                first.append((side, place))
                for task in tasks:
                    if task is not asyncio.current_task():
                        task.cancel()

        async with asyncio.TaskGroup() as group:
            tasks += [group.create_task(ask(side, item)) for side, item in append.items]
        return first[0] if first else (0, 0)

    async def _read_through(self, effect: Read) -> Step:
        """Read both streams up to this writer's acknowledged items, and return the protocol's next step."""
        course = self._claim.course
        try:
            for side, place, item in effect.through:
                course = await self._read_to(course, side, place, item)
        except Trimmed:
            # The next attempt must begin with what is left, or it would fail here again for ever.
            with suppress(NotAccepted, OutcomeUnknown):
                await self._begin(instead_of=course)
            return stream_failover.unread(self._claim)
        except NotAccepted, OutcomeUnknown:
            return stream_failover.unread(self._claim)
        return stream_failover.read(self._claim, course)

    async def _read_to(self, course: Course, side: int, place: int, item: Item) -> Course:
        """Advance the cursor through an item that this process wrote, or to the end of the segment."""
        while course.places[side] < place - 1:
            further = await self._look_on(course, side, through=place - 1)
            if further == course:
                if side == course.here:
                    return course
                # The next segment begins behind records of this one that were not read yet.
                further = await self._look_on(course, course.here)
                if further == course:
                    raise NotAccepted(f"The log can't be read up to place {place} yet.")
            course = further
        return stream_failover.look_through(course, side, [(place, item)]) if course.places[side] < place else course

    async def _look_on(self, course: Course, side: int, *, through: int | None = None) -> Course:
        """Advance the cursor over the next batch of one log's items."""
        after = course.places[side]
        limit = _SCANNED_AT_ONCE if through is None else min(through - after, _SCANNED_AT_ONCE)
        found = await self._items(side, after=after, limit=limit)
        if not found and through is not None:
            raise NotAccepted(f"The log can't be read up to place {through} yet.")
        return stream_failover.look_through(course, side, found)

    # Reading.

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        """Return up to `limit` records after `after`."""
        while True:
            course = self._courses.nearest(after) or await self._begin()
            if course.position > after:
                begins = Position(course.position + 1)
                raise Trimmed(f"The records after {after} were deleted; the log begins at {begins}.", begins=begins)
            try:
                records, course = await self._read_on(course, after=after, limit=limit)
            except Trimmed:
                await self._begin(instead_of=course)
                continue
            self._courses.note_end(course)
            return records[:limit]

    async def last(self) -> Position:
        """Return the position of the last record that this process can read."""
        course = self._courses.last or await self._begin()
        while True:
            after = Position(course.position)
            try:
                records, course = await self._read_on(course, after=after, limit=_SCANNED_AT_ONCE)
            except Trimmed:
                course = await self._begin(instead_of=course)
                continue
            self._courses.note_end(course)
            if not records:
                return Position(course.position)

    async def wait(self, *, after: Position, deadline_s: float) -> None:
        """Wait until there may be a record after `after`, or until the timeout."""
        course = self._courses.last
        if course is None or course.position > after:
            return

        async def wait_on(side: int) -> None:
            # The next read reports it.
            with suppress(NotAccepted):
                await cast(SharedLog, self._logs[side]).wait(
                    after=Position(course.places[side]), deadline_s=deadline_s
                )

        if deadline_s < _WAIT_BOTH_S or self._has_unread:
            deadline_s = min(deadline_s, _WAIT_BOTH_S)
            await wait_on(course.there if self._waits_there else course.here)
            return
        async with open_tasks() as tasks:
            waits = [tasks.create_task(wait_on(side)) for side in (course.here, course.there)]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for each in waits:
                each.cancel()

    async def _read_on(self, course: Course, *, after: Position, limit: int) -> tuple[list[LogRecord], Course]:
        """Return the next batch of records after `after`, empty at the end, and the advanced cursor."""
        records: list[LogRecord] = []
        while not records:
            before, self._has_unread = course, False
            for side in (course.here, course.there):
                wanted = limit if course.position >= after else _SCANNED_AT_ONCE
                found = await self._items(side, after=course.places[side], limit=wanted)
                for place, item in found:
                    further = stream_failover.look(course, side, place, item)
                    if further is None:
                        self._has_unread = True
                        break
                    if further.position > course.position:
                        self._note(further, side)
                        for position, record in enumerate(
                            (item.record, *item.more), further.position - len(item.more)
                        ):
                            if position > after and position > course.position:
                                records.append(LogRecord(Position(position), record))
                    course = further
                    if len(records) >= limit:
                        return records, course
                if side == before.here:
                    self._waits_there = bool(found) and course.places[side] < found[-1][0]
                if records or course.segment != before.segment:
                    break
            if course == before:
                break
        return records, course

    async def _items(self, side: int, *, after: int, limit: int) -> list[tuple[int, Item]]:
        found = await self._logs[side].read(after=Position(after), limit=limit)
        return [(record.position, stream_failover.decode(record.payload)) for record in found]

    def _note(self, course: Course, side: int) -> None:
        """Cache a read cursor periodically, and note the record at it if one replica lacked it."""
        self._courses.note(course)
        log = self._copied[side]
        if log is not None and course.places[side] in log.lacking:
            self.lacking.add(Position(course.position))

    async def _begin(self, *, instead_of: Course | None = None) -> Course:
        """Return a cursor at the log's current start. `instead_of` is a cursor that trimming invalidated."""
        course = stream_failover.begin([await self._head(log) for log in self._logs])
        if instead_of is not None and instead_of.position >= course.position:
            self._courses.forget()
        self._courses.begin(course)
        return course

    async def _head(self, log: Log) -> Head:
        """Return the first item of a log."""
        after = START
        while True:
            try:
                found = await log.read(after=after, limit=1)
            except Trimmed as error:
                if error.begins <= after + 1:
                    raise
                after = Position(error.begins - 1)
                continue
            return Head(after + 1, stream_failover.decode(found[0].payload) if found else None)

    # What is not needed.

    async def trim(self, *, through: Position) -> None:
        """Delete the records before `through`, keeping that one: a log must begin with a valid record."""
        if self._release is not None:
            through = await self._release(through)
        course = self._courses.nearest(through) or await self._begin()
        while course.position < through:
            after, wanted = Position(course.position), min(through - course.position, _SCANNED_AT_ONCE)
            try:
                records, course = await self._read_on(course, after=after, limit=wanted)
            except Trimmed:
                course = await self._begin(instead_of=course)
                continue
            if not records:
                break
        if course.position > through:
            return
        for log, place in zip(self._logs, course.counted, strict=True):
            if place > 1:
                await log.trim(through=Position(place - 1))
        self._courses.begin(course)

    async def skip(self, *, through: Position) -> None:
        """Make an empty log start after `through`."""
        if await self.last() != START:
            raise Rejected("The log has records. Only an empty log can start at another position.")
        await self._logs[0].skip(through=through)
        self._courses.forget()

    async def close(self) -> None:
        """Close both logs."""
        for log in self._logs:
            await log.close()


class _Courses:
    """Cached read cursors: the furthest, the ends of recent reads, and one every few records."""

    def __init__(self) -> None:
        self.last: Course | None = None
        self._ends: OrderedDict[int, Course] = OrderedDict()
        self._marks: list[Course] = []

    def begin(self, course: Course) -> None:
        """Make `course` the oldest cached cursor, and drop earlier ones."""
        self._marks = [course, *(each for each in self._marks if each.position > course.position)]
        self._ends = OrderedDict((at, each) for at, each in self._ends.items() if at > course.position)
        if self.last is None or self.last.position < course.position:
            self.last = course

    def note(self, course: Course) -> None:
        """Cache a cursor if it is the furthest so far, or a periodic one is due."""
        if self.last is None or course.position >= self.last.position:
            self.last = course
        if not self._marks or course.position >= self._marks[-1].position + _MARKED_EVERY:
            self._marks.append(course)

    def note_end(self, course: Course) -> None:
        """Cache the cursor at the end of a read, where its reader will continue."""
        self.note(course)
        self._ends[course.position] = course
        self._ends.move_to_end(course.position)
        if len(self._ends) > _ENDS_KEPT:
            self._ends.popitem(last=False)

    def nearest(self, position: int) -> Course | None:
        """Return the furthest cached cursor at or before a position."""
        if self.last is not None and self.last.position == position:
            return self.last
        if (end := self._ends.get(position)) is not None:
            return end
        index = bisect_right(self._marks, position, key=lambda course: course.position)
        return self._marks[index - 1] if index else None

    def forget(self) -> None:
        """Drop all cursors, because the log's start has moved."""
        self.last = None
        self._ends.clear()
        self._marks.clear()
