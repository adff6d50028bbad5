"""A log of the webhook machine's version 3 is read as it was stored."""

from pathlib import Path

from ropewalk.core import PartitionId, encode_value
from ropewalk.events.webhooks.machine import message_key
from ropewalk.events.webhooks.messages import Message
from ropewalk.events.webhooks.service import endpoint_service
from ropewalk.storage.local.memory import MemorySegmentStore
from tests.support.stored import replay


def test_a_body_that_was_stored_in_parts_is_whole() -> None:
    service = endpoint_service("orders")
    machine = service.machine(MemorySegmentStore(), PartitionId(service.name))
    replay(Path(__file__).parent / "stored" / "version-3.txt", machine)
    assert machine.read(encode_value(message_key("a", "event-1"))) == encode_value(Message(b"two parts"))
