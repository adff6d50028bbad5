"""Records as they were stored when results, failures and retries were first noted: each later release reads them.

The log is that of `tests.coordination.rooms`: two rooms are booked, a command raises, two messages raise and are set
aside, and one of them is tried again in vain.
"""

from collections import deque
from pathlib import Path

from ropewalk.core.codec import encode_value
from ropewalk.core.machine import Machine
from ropewalk.core.mailbox import Delivery, Envelope, Opening, Result, Retry
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.result_digests import NOTED_WITHIN
from ropewalk.storage.local.memory import MemorySegmentStore
from tests.coordination.rooms import rooms
from tests.support.stored import records_in

STORED = Path(__file__).parent / "stored" / "notes.txt"
RECORDS = records_in(STORED, machine_version_max=1)


def machine(*, is_mended: bool) -> Machine:
    return rooms(is_mended=is_mended).machine(MemorySegmentStore(), PartitionId("rooms"))


def test_every_kind_of_note_is_read() -> None:
    notes = {type(note) for stored in RECORDS for note in stored.record.notes}
    assert notes >= {Opening, Result, Retry}


def test_the_version_of_a_newer_sender_is_read() -> None:
    (stored,) = records_in(STORED.with_name("newer_sender.txt"), machine_version_max=1)
    (delivery,) = stored.record.notes
    assert encode_value(delivery) == encode_value(Delivery("tally/1", "tally/0", 1, [Envelope(b"\xc0")], version=2))


def test_a_mended_program_comes_to_what_was_told_then() -> None:
    partition, admitted = Partition(machine(is_mended=True)), deque(RECORDS)
    for stored in RECORDS:
        assert partition.admit(stored)
        if stored.link.position > NOTED_WITHIN:
            partition.apply(admitted.popleft())
    for stored in admitted:
        partition.apply(stored)
    answers = [partition.machine.read(encode_value(room)) for room in "ab"]
    assert answers == [encode_value(5), encode_value(2)]
    assert [(each.number, each.attempts) for each in partition.aside.listed(limit=9)] == [(1, 2), (2, 1)]
