"""The log, settings and messages of machine version 3 of places are read as they were stored."""

from pathlib import Path

from ropewalk.core import PartitionId, decode_value, encode_value
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.places.expiry import ExpireVisits
from ropewalk.systems.logistics.places.machine import Fences, ForgetVisits, Message, Settings, Value
from ropewalk.systems.logistics.places.service import places_with
from tests.support.stored import replay

STORED = bytes.fromhex(
    "9383a8626f726465725f6d32ae726574656e74696f6e5f646179731eaa706172746974696f6e730283a474797065ac4578706972655669"
    "73697473a66475655f6e7309a56166746572a56e6476616e82a474797065ac466f72676574566973697473a6646576696365a376616e"
)


def test_a_stored_log_keeps_its_geofences_and_its_retention_period() -> None:
    machine = places_with(1).service.machine(MemorySegmentStore(), PartitionId("places"))
    replay(Path(__file__).parent / "stored" / "version-3.txt", machine)
    assert decode_value(machine.read(encode_value("*")), Fences).ids == ("depot", "yard")
    assert isinstance(decode_value(machine.read(encode_value("x")), Value), ExpireVisits)


def test_stored_settings_timers_and_messages_are_read_whole() -> None:
    expected = (Settings(50, 30, 2), ExpireVisits(9, "ndvan"), ForgetVisits("van"))
    assert decode_value(STORED, tuple[Settings, Value, Message]) == expected
