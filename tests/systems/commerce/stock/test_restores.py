"""A claim that is resent to restored data finds its reservation."""

import pytest

from ropewalk.core import Restore
from ropewalk.systems.commerce.stock.messages import WAITS_FOR_RESUME, Claim, GetStock, Line, Reserve, Supply
from tests.systems.commerce.stock.stockroom import S, Stockroom


@pytest.mark.parametrize("waits", [False, True])
def test_reservations_expire_by_the_restored_moment_until_the_resumption(waits):
    room = Stockroom()
    room.version = WAITS_FOR_RESUME - (not waits)
    room.tell(
        Supply("hat", 10),
        *(Reserve(id_, (Line("hat", 1),), ttl_s) for id_, ttl_s in zip("abc", (10, 600, 600), strict=True)),
    )
    room.restores = [Restore(60 * S, 3_600 * S)]
    room.wait(3_600)
    room.tell(Claim("a"), Claim("b"))
    stock = room.ask(GetStock("hat"))
    assert (stock.on_hand, stock.reserved) == ((9, 1) if waits else (10, 0))
    room.restores = [Restore(60 * S, 3_600 * S, 3_600 * S)]
    room.wait(0)
    assert room.ask(GetStock("hat")).reserved == 0
