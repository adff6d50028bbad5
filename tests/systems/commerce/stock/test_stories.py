"""Stories of a stockroom: each line is a command, and below it stands what it is answered."""

from pathlib import Path

import pytest

from ropewalk.core import PartitionId
from ropewalk.core.chain import Position
from ropewalk.core.keyed import Entry
from ropewalk.core.refusals import Refused
from ropewalk.systems.commerce.stock.machine import apply, key_of_hold
from ropewalk.systems.commerce.stock.messages import (
    Claim,
    GetReservation,
    GetStock,
    Kind,
    Line,
    Move,
    Release,
    Reservation,
    Reserve,
    Restock,
    State,
    Stock,
    Supply,
    Wake,
)
from ropewalk.systems.commerce.stock.state import Hold
from tests.support.stories import check_story, done, stories_beside
from tests.systems.commerce.stock.stockroom import Stockroom


def told(answer: Stock | Reservation | Refused | None) -> str:
    match answer:
        case Stock(sku, on_hand, reserved, available):
            return f"{sku}: {on_hand} on hand, {reserved} reserved, {available} available"
        case Reservation(id_, state, lines, expires_ns):
            held = ", ".join(f"{line.quantity} {line.sku}" for line in lines)
            return f"{id_}: {state} {held} until {expires_ns // 10**9}"
        case Refused(reason, detail):
            return f"{reason}: {detail}"
        case None:
            return "nothing"


def lines_of(words: tuple[str, ...]) -> tuple[Line, ...]:
    return tuple(Line(sku, int(quantity)) for sku, quantity in zip(words[::2], words[1::2], strict=True))


@pytest.mark.parametrize("path", stories_beside(__file__), ids=lambda path: path.stem)
def test_a_story_goes_as_it_is_written(path: Path) -> None:
    room = Stockroom()

    def wait(seconds: str) -> str:
        room.wait(int(seconds))
        return ""

    verbs = {
        "supply": lambda sku, quantity: told(room.tell(Supply(sku, int(quantity)))),
        "reserve": lambda id_, *words, ttl="600": told(room.tell(Reserve(id_, lines_of(words), int(ttl)))),
        "claim": lambda id_: told(room.tell(Claim(id_))),
        "release": lambda id_: told(room.tell(Release(id_))),
        "restock": lambda id_: told(room.tell(Restock(id_))),
        "move": lambda sku, kind, quantity: told(room.tell(Move(sku, Kind(kind), int(quantity)))),
        "stock": lambda sku: told(room.ask(GetStock(sku))),
        "reservation": lambda id_: told(room.ask(GetReservation(id_))),
        "wait": wait,
    }
    check_story(path, lambda block: done(block, verbs))


def test_a_timer_from_an_earlier_use_of_an_id_does_not_expire_its_reservation() -> None:
    state = {key_of_hold("a"): Hold(State.RESERVED, (), expires_ns=60)}
    assert not apply(state, Entry(Wake("a"), 59, Position(1)), place=PartitionId("stock", 0, 1)).writes
