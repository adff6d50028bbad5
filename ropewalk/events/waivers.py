"""The reach of `accept_missed`: it skips lost events only until its reader has caught up once.

So an option that is left in the code hides no later loss. The reader's mailbox has two kinds of `positions` marks:

    events:mark:["waiver","sales"]      the present `_Period`
    events:mark:["waived","sales/0"]    the period in which the reader caught up with this log

Checked by: tests/events/test_waivers.py
"""

from typing import Final, NamedTuple

import msgspec

from ropewalk.core.mailbox import MARKS, Delivery
from ropewalk.runtime.service.handles import PartitionHandle

_ADD_IT: Final = "To go on without them, start it once with accept_missed=True"
_RENEW_IT: Final = (
    "The option accept_missed was given for an earlier loss. To go on without these too, start it once without the "
    "option, and then with accept_missed=True"
)


class _Period(NamedTuple):
    """The consecutive starts that all have the option, or all lack it.

    A mark is one number that can only grow. So periods alternate, beginning with 0 for one without the option.
    """

    number: int

    @property
    def has_option(self) -> bool:
        return self.number % 2 == 1

    def next(self) -> _Period:
        return _Period(self.number + 1)


class Waiver:
    """A reader's permission to skip the lost events of a source. Its methods raise NotAccepted."""

    def __init__(self, partition: PartitionHandle, source: str, *, is_given: bool) -> None:
        self._partition, self._source, self._is_given = partition, source, is_given
        self._period = _Period(0)
        self._spent: set[str] = set()

    @property
    def advice(self) -> str:
        """What an operator can do about a loss that isn't covered, without a final period."""
        return _RENEW_IT if self._is_given else _ADD_IT

    async def begin(self) -> None:
        """Record whether this start has the option. Call this before the other methods."""
        period = await self._stored(_sender("waiver", self._source))
        if period.has_option != self._is_given:
            period = period.next()
            await self._store(_sender("waiver", self._source), period)
        self._period = period

    async def covers(self, log: str) -> bool:
        """Return True if a log's lost events may be skipped."""
        return self._is_given and await self._stored(_sender("waived", log)) < self._period

    async def note_caught_up(self, log: str) -> None:
        """End the waiver for a log."""
        if self._is_given and log not in self._spent:
            if await self.covers(log):
                await self._store(_sender("waived", log), self._period)
            self._spent.add(log)

    async def _stored(self, sender: str) -> _Period:
        return _Period(await self._partition.last_accepted(sender))

    async def _store(self, sender: str, period: _Period) -> None:
        await self._partition.deliver(Delivery(sender, self._partition.log_name, 1, (), through=period.number))


def _sender(kind: str, name: str) -> str:
    return MARKS + msgspec.json.encode((kind, name)).decode()
