"""A command looks up what it is about, and never looks through all reservations: a million more cost it nothing."""

from collections.abc import Iterator

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.keyed import Entry
from ropewalk.core.keyed_state.state import InMemory
from ropewalk.core.partitioning import PartitionId
from ropewalk.systems.commerce.stock.machine import answer, apply
from ropewalk.systems.commerce.stock.messages import (
    Claim,
    Command,
    GetReservation,
    GetStock,
    Kind,
    Line,
    Message,
    Move,
    Release,
    Reserve,
    Restock,
    Supply,
    Wake,
)
from ropewalk.systems.commerce.stock.state import Value

S = 10**9
HELD = (Line("ROSES", 2),)


class Untold(InMemory[Value]):
    """A state that counts look-ups, and can't be listed."""

    looked = 0

    def __iter__(self) -> Iterator[str]:
        raise AssertionError("nobody looks through the state")

    keys = values = items = __iter__  # type: ignore[assignment]

    def get(self, key: str, default: Value | None = None) -> Value | None:  # type: ignore[override]
        self.looked += 1
        return super().get(key, default)

    def __getitem__(self, key: str) -> Value:
        self.looked += 1
        return super().__getitem__(key)


def with_open(count: int) -> Untold:
    state = Untold()
    done(state, Supply("ROSES", 1_000_000))
    done(state, *[Reserve(f"other-{number}", HELD) for number in range(count)])
    done(state, Reserve("mine", HELD))
    state.looked = 0
    return state


def done(state: Untold, *commands: Command | Message, now_s: int = 0) -> None:
    for command in commands:
        applied = apply(state, Entry(command, now_s * S, Position(1)), place=PartitionId("stock"))
        for key, value in applied.writes.items():
            assert value is not None
            state.put(key, value)


@pytest.mark.parametrize(
    "command",
    [
        Reserve("new", HELD),
        Claim("mine"),
        Release("mine"),
        Restock("mine"),
        Wake("mine"),
        Move("ROSES", Kind.RECEIVE, 1),
    ],
    ids=lambda command: type(command).__name__,
)
def test_a_command_looks_at_as_much_whether_ten_or_thousands_are_open(command: Command | Message) -> None:
    looked = set()
    for count in (10, 5_000):
        state = with_open(count)
        done(state, command, now_s=600 if isinstance(command, Wake) else 0)
        answer(state, GetStock("ROSES"))
        answer(state, GetReservation("mine"))
        looked.add(state.looked)
    assert len(looked) == 1
