"""Batched writes of new journal entries (`Note` commands) for one partition's workflow runs.

Notes that arrive together share a record.

    notes of many runs ──► one call ──► their numbers

Promise:    notes are written in order of arrival; one that the partition has no room for is retried; an invalid one
            fails alone.
Not given:  that a note is sent only once. The journal deduplicates it.
Checked by: tests/coordination/workflows/test_runner.py, test_worlds.py, tests/app/node/effects/test_isolation.py
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from typing import Final, NoReturn

import msgspec
from opentelemetry import trace

from ropewalk.coordination.workflows.messages import Note
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.problems import blames_content

AGAIN_S: Final = (0.01, 1.0)
"""First and longest pause before a failed call is retried."""

TOGETHER_MAX: Final = 256
"""Maximum number of journal notes, or reads, in one batch. Applying them blocks the partition for a few ms."""

_TOGETHER_BYTES: Final = 524_288
"""The size in bytes at which a batch of journal notes is full."""


class _Waiting(msgspec.Struct, frozen=True):
    """A queued note, the callbacks for its outcome, and the span that its job or child continues."""

    note: Note
    then: Callable[[int], None]
    on_invalid: Callable[[Rejected], None] | None
    span: trace.Span | None


class JournalWriter:
    """A queue that batches one partition's new journal entries. `send` writes some, and returns their numbers."""

    def __init__(self, send: Callable[[list[Note]], Awaitable[Sequence[int]]]) -> None:
        self._send = send
        self._waiting: deque[_Waiting] = deque()
        self._arrived = asyncio.Event()

    def add(
        self,
        note: Note,
        then: Callable[[int], None] = lambda _: None,
        on_invalid: Callable[[Rejected], None] | None = None,
    ) -> None:
        """Queue a journal note. `then` gets its entry number once written, or 0 if it is refused.

        If the service rejects the note's content, `on_invalid` gets the error instead.
        """
        span = trace.get_current_span() if note.job is not None or note.child else None
        self._waiting.append(
            _Waiting(note, then, on_invalid, span if span and span.get_span_context().is_valid else None)
        )
        self._arrived.set()

    async def write(self) -> NoReturn:
        """Write queued notes until cancelled. Raises Rejected if the service refuses this worker."""
        while True:
            await self._write_all()
            self._arrived.clear()
            await self._arrived.wait()

    async def _write_all(self) -> None:
        """Write all queued notes. After a refusal, halve the batch, since a smaller one may fit."""
        count_max = TOGETHER_MAX
        pause_s, longest_s = AGAIN_S
        while self._waiting:
            notes, span = self._first(count_max), self._waiting[0].span
            try:
                if span is None:
                    numbers = await self._send(notes)
                else:
                    with trace.use_span(span, record_exception=False, set_status_on_exception=False):
                        numbers = await self._send(notes)
            except Rejected as error:
                if len(notes) == 1:
                    self._reject_first(error)
                count_max = max(1, len(notes) // 2)
                continue
            except NotAccepted, OutcomeUnknown:
                # A repeat changes nothing.
                count_max = max(1, len(notes) // 2)
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, longest_s)
                continue
            count_max, pause_s = min(2 * count_max, TOGETHER_MAX), AGAIN_S[0]
            for number in numbers:
                self._waiting.popleft().then(number)

    def _reject_first(self, error: Rejected) -> None:
        """Give the first note's error to its sender. Raise it if the next note would get it too."""
        on_invalid = self._waiting[0].on_invalid
        if on_invalid is None or not blames_content(error):
            raise error
        self._waiting.popleft()
        on_invalid(error)

    def _first(self, count_max: int) -> list[Note]:
        """Return the next batch. A call has one trace, so notes of different traces are in different batches."""
        notes: list[Note] = []
        size, first_span = 0, self._waiting[0].span
        for waiting in islice(self._waiting, count_max):
            note = waiting.note
            size += len(note.value) + len(note.step) + len(note.why) + len(note.stamp)
            size += len(note.job.arguments) + len(note.job.stamp) + len(note.job.options.context) if note.job else 0
            if note.open_waits:
                size += sum(map(len, note.open_waits))
            if notes and (size > _TOGETHER_BYTES or waiting.span is not first_span):
                break
            notes.append(note)
        return notes
