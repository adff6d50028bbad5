"""Deliveries of several senders that take effect in one order, and still share log records.

Checked by: tests/events/test_merge.py
"""

from collections.abc import Iterator, Sequence
from typing import Final

from ropewalk.core.limits import DELIVERY_BYTES_MAX, EVENTS_READ_MAX
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import NotAccepted
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle

_TOGETHER: Final = Inspection(
    "mail.deliver_together", LocalPartition.deliver_together, question=list[Delivery], result=list[int]
)


async def deliver_in_order(partition: PartitionHandle, deliveries: Sequence[Delivery]) -> None:
    """Have a partition accept deliveries in order. After an error it has some first ones, and a repeat is safe."""
    for group in _groups(deliveries):
        try:
            cursors = await _TOGETHER.of(partition, group, on_leader=True)
        except NotAccepted:
            # The leader lacks the inspection if its code has no subscription yet.
            cursors = [await partition.deliver(each) for each in group]
        for each, cursor in zip(group, cursors, strict=True):
            if cursor < each.last:
                raise NotAccepted(f"{each.receiver} got message {each.last} of {each.sender}, but is at {cursor}.")


def _groups(deliveries: Sequence[Delivery]) -> Iterator[Sequence[Delivery]]:
    first = size = count = 0
    for index, delivery in enumerate(deliveries):
        added = sum([each.size for each in delivery.letters])
        if index > first and (size + added > DELIVERY_BYTES_MAX or count >= EVENTS_READ_MAX):
            yield deliveries[first:index]
            first, size, count = index, 0, 0
        size, count = size + added, count + len(delivery.letters)
    yield deliveries[first:]
