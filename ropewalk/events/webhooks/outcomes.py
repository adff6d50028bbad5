"""Delivery outcomes of one endpoint that are not recorded yet.

Pure:       no I/O, clock or randomness.
Promise:    `through` is the largest number up to which every event that was taken is finished, and never falls.
Checked by: tests/events/webhooks/test_outcomes.py, tests/events/webhooks/test_ack_window.py
"""

from collections import deque
from collections.abc import Iterable, Mapping

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.errors import invariant
from ropewalk.events.webhooks.limits import MESSAGE_BYTES_MAX, RECORD_BYTES_MAX, WAITING_MAX, WINDOW_MAX
from ropewalk.events.webhooks.messages import Attempt, Record, UploadPart


class Outcomes:
    """Collects outcomes until `take` turns them into commands.

    Failures count as pending until `recorded`.
    """

    def __init__(self, endpoint: str, after: Mapping[str, int], *, replays: int = 0) -> None:
        self.delivered = 0
        self.missed = 0
        self._endpoint = endpoint
        self._replays = replays
        self._after = dict(after)
        self._failed: list[Attempt] = []
        self._parts: list[UploadPart] = []
        self._settled: list[str] = []
        self._is_gone = False
        self._taken_ids: set[str] = set()
        self._being_recorded = 0

    @property
    def failed(self) -> int:
        """The number of failures that are not recorded yet."""
        return len(self._failed) + self._being_recorded

    def settle(self, event_id: str) -> None:
        """Register that a waiting message was accepted."""
        self._settled.append(event_id)

    def fail(self, attempt: Attempt, *, is_gone: bool) -> None:
        """Register a failed attempt. A large body is recorded before it, in parts that each fit one record."""
        if len(body := attempt.body) > MESSAGE_BYTES_MAX:
            upload = f"{self._endpoint}/{attempt.event_id}/{checksum(body).hex()}"
            starts = range(0, len(body), RECORD_BYTES_MAX)
            self._parts += [UploadPart(upload, start, body[start : start + RECORD_BYTES_MAX]) for start in starts]
            attempt = msgspec.structs.replace(attempt, body=b"", upload=upload)
        self._failed.append(attempt)
        self._is_gone = self._is_gone or is_gone

    def take(self, through: Mapping[str, int]) -> list[msgspec.Struct]:
        """Return the commands that record the new outcomes and the cursors in `through`, one per log record."""
        after = {log: number for log, number in through.items() if number > self._after.get(log, 0)}
        *early, last = _chunks(self._failed)
        record = Record(
            self._endpoint,
            after=after,
            delivered=self.delivered,
            failed=last,
            settled=tuple(self._settled),
            missed=self.missed,
            is_gone=self._is_gone,
            replays=self._replays,
        )
        # The cursors come last: an event behind them must not be one whose failure is still to be recorded.
        commands: list[msgspec.Struct] = [*self._parts, *(Record(self._endpoint, failed=chunk) for chunk in early)]
        commands += [record] if record != Record(self._endpoint, replays=self._replays) else []
        self._after.update(after)
        self._taken_ids = {*self._settled, *(each.event_id for each in self._failed)}
        self._being_recorded = len(self._failed)
        self._failed, self._settled, self._parts = [], [], []
        self.delivered = self.missed = 0
        self._is_gone = False
        return commands

    def recorded(self) -> set[str]:
        """Mark the commands from `take` as recorded, and return the ids of their settled and failed messages."""
        self._being_recorded = 0
        return self._taken_ids


def _chunks(failed: Iterable[Attempt]) -> list[tuple[Attempt, ...]]:
    """Split failed attempts into chunks that each fit one record. The last chunk may be empty."""
    chunks: list[tuple[Attempt, ...]] = [()]
    size = 0
    for attempt in failed:
        size += len(attempt.body)
        if size > RECORD_BYTES_MAX or len(chunks[-1]) >= WAITING_MAX:
            chunks.append(())
            size = len(attempt.body)
        chunks[-1] = (*chunks[-1], attempt)
    return chunks


# A sliding window that turns out-of-order acknowledgements into a cursor.
#
#     taken     1 2 3 4 5 6        the cursor is 2: up to there all are done with, and 3 is not
#     finished  1 2   4 5


class AckWindow:
    """The in-flight events of one log for one endpoint. Numbers increase, and may have gaps."""

    def __init__(self, *, after: int) -> None:
        self.through = after
        self.taken = after
        self._open: deque[int] = deque()
        self._finished: set[int] = set()

    @property
    def room(self) -> int:
        """Return the number of free slots in the window."""
        return WINDOW_MAX - len(self._open)

    def take(self, number: int) -> None:
        """Add an event to the window as in flight."""
        invariant(number > self.taken, "events are taken in order", number=number, taken=self.taken)
        self.taken = number
        self._open.append(number)

    def pass_over(self, number: int) -> None:
        """Skip an event that is not for this endpoint. The cursor passes it once earlier events finish."""
        self.take(number)
        self.finish(number)

    def finish(self, number: int) -> None:
        """Mark an event as finished: it was acknowledged, or its failure is about to be recorded."""
        self._finished.add(number)
        while self._open and self._open[0] in self._finished:
            self.through = self._open.popleft()
            self._finished.remove(self.through)
