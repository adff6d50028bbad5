"""A subscriber's stored positions in its sources' feeds, and the marks that it keeps with them.

    events:order/0@0                              the position in a log, under the source's *stored name*
    events:mark:["renamed","orders","order"]      a mark: the source "orders" has the stored name "order"

A mark is a number under a key. It is stored as a mailbox sender without messages, so every release replicates and
saves it, and it only grows. A renamed source keeps its stored name, so code with either name has the same position.

Promise:    these keys are stored. A position is never copied, so two names can't both deliver an event.
Checked by: tests/app/node/background/test_renamed_sources.py
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

import msgspec

from ropewalk.core.mailbox import ANCHORS, EVENTS, MARKS, Delivery
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.calls.ordered_delivery import deliver_in_order
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.read_levels import STRONG

MarkKey = tuple[str, ...]
Marks = Mapping[MarkKey, int]

_LOG: Final = re.compile(r"(?P<name>.+)/(?P<partition>[0-9]+)@(?P<after>[0-9]+)", re.DOTALL)

_RENAMED: Final = "renamed"
"""With a source's name and a stored name. The mark with the highest number counts."""
_FOREIGN: Final = "foreign"
"""With a stored name, and the name of the other feed in which that position began."""
_HANDLED: Final = "handled"
"""With the stored name of a position in another feed, of which an event has had a handler."""
_AFTER: Final = "after"
"""With a log's stored name, and a number that `after` has given for it. The mark with the highest number counts."""


class Positions:
    """A view of a subscriber's mailbox, given the last accepted number of each sender."""

    def __init__(self, accepted: Mapping[str, int]) -> None:
        self._accepted = accepted
        self.marks: dict[MarkKey, int] = {
            msgspec.json.decode(sender.removeprefix(MARKS), type=MarkKey): number
            for sender, number in accepted.items()
            if sender.startswith(MARKS)
        }

    def stored_name(self, name: str, renamed_from: str | None = None) -> str:
        """Return the name under which a source's position is, or will be, stored."""
        renames = [(number, key[2]) for key, number in self.marks.items() if key[:2] == (_RENAMED, name)]
        own = max(renames, default=(0, name))[1]
        if renamed_from is None:
            return own
        former = self.stored_name(renamed_from)
        if not self.events_read(own):
            # Also if the former name has read nothing: after a rollback, it must not begin at the first event.
            return former
        # The option may have come too late, when the new name had read further already.
        is_further = self.events_read(former) > self.events_read(own) and not self.is_unused(former)
        return former if is_further else own

    def stored_name_in(self, feed: str, name: str, stored: str) -> str:
        """Return a source's stored name for the feed at its URL. It leaves an unused position in another feed."""
        if not self.is_unused(stored) or (_FOREIGN, stored, feed) in self.marks:
            return stored
        return name if (_FOREIGN, name, feed) in self.marks else f"{name}~{feed}"

    def marks_to_begin(self, name: str, stored: str, feed: str) -> Marks:
        """Return the marks that a subscription needs before it reads a feed under a stored name."""
        marks: dict[MarkKey, int] = {}
        if stored != self.stored_name(name):
            marks[_RENAMED, name, stored] = 1 + sum(each for key, each in self.marks.items() if key[0] == _RENAMED)
        if feed != name and not self.events_read(stored):
            marks[_FOREIGN, stored, feed] = 1
        return marks

    def marks_to_handle(self, stored: str) -> Marks:
        """Return the marks that a subscription needs before it delivers an event to a handler."""
        return {(_HANDLED, stored): 1} if self.is_unused(stored) else {}

    def start_in(self, log: str, after: int | None) -> int | None:
        """Return the number in `after` that has begun a log's position. Only a new number begins another position."""
        starts = {int(key[2]): number for key, number in self.marks.items() if key[:2] == (_AFTER, log)}
        if after is not None and after not in starts:
            return after
        return max(starts, key=starts.__getitem__, default=None)

    def starts(self, stored: str) -> dict[str, int]:
        """Return `start_in` for each log of a source that has had `after`."""
        marks = sorted((number, key[1], key[2]) for key, number in self.marks.items() if key[0] == _AFTER)
        return {log: int(after) for _, log, after in marks if log.rpartition("/")[0] == stored}

    def marks_to_start(self, after: Mapping[str, int]) -> Marks:
        """Return the marks that keep the positions which `after` begins, even when the option is removed."""
        serial = 1 + max((number for key, number in self.marks.items() if key[0] == _AFTER), default=0)
        return {key: serial for log, number in after.items() if (key := (_AFTER, log, str(number))) not in self.marks}

    def is_unused(self, stored: str) -> bool:
        """Return True if a position is in a feed of another name, and has not led to any handler's call."""
        return (_HANDLED, stored) not in self.marks and any(key[:2] == (_FOREIGN, stored) for key in self.marks)

    def events_read(self, stored: str) -> int:
        """Return the number of events that a position has passed, in all logs."""
        return sum(number for name, _, number in self._logs(EVENTS) if name == stored)

    def abandoned(self, in_use: Collection[str]) -> dict[str, dict[int, int]]:
        """Return the anchors, by partition, of each former source whose stored name is not `in_use`."""
        renames = sorted((number, key[1], key[2]) for key, number in self.marks.items() if key[0] == _RENAMED)
        last_names = {stored: name for _, name, stored in renames if self.stored_name(name) == stored}
        anchors: dict[str, dict[int, int]] = {}
        for stored, partition, anchor in sorted(self._logs(ANCHORS)):
            if stored not in in_use and not self.is_unused(stored):
                anchors.setdefault(last_names.get(stored, stored), {})[partition] = anchor
        return anchors

    def _logs(self, prefix: str) -> Iterator[tuple[str, int, int]]:
        """Yield the stored name, the partition and the number of each sender with a prefix."""
        for sender, number in self._accepted.items():
            if sender.startswith(prefix) and (log := _LOG.fullmatch(sender, len(prefix))):
                yield log["name"], int(log["partition"]), number


async def read_positions(partition: PartitionHandle) -> Positions:
    """Return the current positions of a subscriber's partition. Raises NotAccepted."""
    return Positions(await _ACCEPTED.of(partition, None))


async def begin_position(
    partition: PartitionHandle, positions: Positions, name: str, stored: str, feed: str, after: Mapping[str, int]
) -> dict[str, int]:
    """Store the marks for reading a source under a stored name. Return `after`, with the numbers of earlier code."""
    starts = {stored + log.removeprefix(name): number for log, number in after.items()}
    marks = {**positions.marks_to_begin(name, stored, feed), **positions.marks_to_start(starts)}
    await store_marks(partition, positions, marks)
    return {name + log.removeprefix(stored): number for log, number in positions.starts(stored).items()}


async def store_marks(partition: PartitionHandle, positions: Positions, marks: Marks) -> None:
    """Raise marks to these numbers, in a partition and in the view of it."""
    raised = {key: number for key, number in marks.items() if number > positions.marks.get(key, 0)}
    deliveries = [
        Delivery(MARKS + msgspec.json.encode(key).decode(), partition.log_name, 1, (), through=number)
        for key, number in raised.items()
    ]
    if deliveries:
        await deliver_in_order(partition, deliveries)
        positions.marks |= raised


async def _accepted(replica: LocalPartition, _: None) -> Mapping[str, int]:
    await replica.read_snapshot(lambda *_: None, level=STRONG)
    return replica.partition.mailbox.counts().accepted


_ACCEPTED: Final = Inspection("events.positions", _accepted, question=None, result=dict[str, int])
