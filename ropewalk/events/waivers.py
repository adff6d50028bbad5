"""The reach of `accept_missed`: it skips lost events only until its reader has caught up once.

So an option that is left in the code hides no later loss. The reader's mailbox has two kinds of `positions` marks:

    events:mark:["waiver","sales"]      grows at each start that adds or removes the option, so it is odd while given
    events:mark:["waived","sales/0"]    the waiver's number when the reader caught up with this log

Checked by: tests/events/test_waivers.py
"""

from typing import Final

import msgspec

from ropewalk.core.mailbox import MARKS, Delivery
from ropewalk.runtime.service.handles import PartitionHandle

_ADD_IT: Final = "To go on without them, start it once with accept_missed=True"
_RENEW_IT: Final = (
    "The option accept_missed was given for an earlier loss. To go on without these too, start it once without the "
    "option, and then with accept_missed=True"
)


class Waiver:
    """A reader's permission to skip the lost events of a source. Its methods raise NotAccepted."""

    def __init__(self, partition: PartitionHandle, source: str, *, is_given: bool) -> None:
        self._partition, self._source, self._is_given = partition, source, is_given
        self._number = 0
        self._spent: set[str] = set()

    @property
    def advice(self) -> str:
        """What an operator can do about a loss that isn't covered, without a final period."""
        return _RENEW_IT if self._is_given else _ADD_IT

    async def begin(self) -> None:
        """Record whether this start has the option. Call this before the other methods."""
        number = await self._partition.last_accepted(_sender("waiver", self._source))
        if bool(number % 2) != self._is_given:
            number += 1
            await self._store(_sender("waiver", self._source), number)
        self._number = number

    async def covers(self, log: str) -> bool:
        """Return True if a log's lost events may be skipped."""
        return self._is_given and await self._partition.last_accepted(_sender("waived", log)) < self._number

    async def note_caught_up(self, log: str) -> None:
        """End the waiver for a log."""
        if self._is_given and log not in self._spent:
            if await self.covers(log):
                await self._store(_sender("waived", log), self._number)
            self._spent.add(log)

    async def _store(self, sender: str, number: int) -> None:
        await self._partition.deliver(Delivery(sender, self._partition.log_name, 1, (), through=number))


def _sender(kind: str, name: str) -> str:
    return MARKS + msgspec.json.encode((kind, name)).decode()
