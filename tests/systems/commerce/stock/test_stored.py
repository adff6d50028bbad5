"""The log and the values of the stock's machine versions 3 and 4 are read as they were stored."""

from pathlib import Path

import pytest

from ropewalk.core import PartitionId, decode_value, encode_value
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.commerce.stock.messages import Claim, GetReservation, Line, Reserve, Supply
from ropewalk.systems.commerce.stock.service import stock_of
from ropewalk.systems.commerce.stock.state import Item, OwedNote, Value
from tests.support.stored import replay
from tests.systems.commerce.stock.stockroom import Stockroom


def test_a_stored_stocktake_subtracts_the_owed_units_and_the_later_sale() -> None:
    machine = stock_of().machine(MemorySegmentStore(), PartitionId("stock"))
    replay(Path(__file__).parent / "stored" / "version-3.txt", machine)
    roses = decode_value(machine.read(encode_value("irose")), Item)
    assert (roses.on_hand, roses.claimed) == (8 - 1 - 2, 2)


def test_a_stored_sale_of_version_4_is_kept_after_200_days() -> None:
    machine = stock_of().machine(MemorySegmentStore(), PartitionId("stock"))
    replay(Path(__file__).parent / "stored" / "version-4.txt", machine)
    assert machine.read(encode_value(GetReservation("a"))) != encode_value(None)


def test_a_stored_note_is_read_whole() -> None:
    assert decode_value(bytes.fromhex("93a16f0781a4726f7365920102"), Value) == OwedNote(7, {"rose": (1, 2)})


@pytest.mark.parametrize("version", [3, 4])
def test_a_sale_of_version_3_is_forgotten_after_100_days_only_by_that_version(version: int) -> None:
    room = Stockroom()
    room.version = 3
    room.tell(Supply("rose", 1), Reserve("a", (Line("rose", 1),)), Claim("a"))
    room.wait(86_400)
    room.version = version
    room.wait(100 * 86_400)
    assert (room.ask(GetReservation("a")) is None) == (version == 3)
