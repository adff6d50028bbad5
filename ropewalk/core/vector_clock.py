"""Vector clocks with one position per log, to tell what a state includes and which writes were concurrent.

A reply's token is such a clock. A client that passes it from call to call reads its own writes and everything they
were based on. C. Fidge (1988) and F. Mattern (1989) describe the order.

Promise:    `merged` is the least clock that covers both; `covers` is a partial order.
Checked by: tests/core/test_vector_clock.py
"""

from collections.abc import Iterator, Mapping

from ropewalk.core.chain import START, Position
from ropewalk.errors import Rejected


class VectorClock(Mapping[str, Position]):
    """An immutable map from log names to the last position seen in each. A missing log counts as `START`."""

    __slots__ = ("_positions", "_text")

    def __init__(self, positions: Mapping[str, Position] | None = None) -> None:
        given = positions or {}
        # Every answer has a token, nearly always of one log.
        names = sorted(given) if len(given) > 1 else given
        self._positions = {name: given[name] for name in names if given[name] > START}
        self._text: str | None = None

    def __getitem__(self, name: str) -> Position:
        return self._positions[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._positions)

    def __len__(self) -> int:
        return len(self._positions)

    def __hash__(self) -> int:
        return hash(tuple(self._positions.items()))

    def __repr__(self) -> str:
        return f"VectorClock({str(self)!r})"

    def __str__(self) -> str:
        """Return the clock as a token: `name:position` pairs, joined by commas."""
        # A response has this text twice, and all responses to the commands of one record have the same text.
        if self._text is None:
            self._text = ",".join(f"{name}:{position}" for name, position in self._positions.items())
        return self._text

    @classmethod
    def parse(cls, text: str) -> VectorClock:
        """Parse the text form of a clock. Raises Rejected if it is invalid."""
        positions: dict[str, Position] = {}
        for part in filter(None, text.split(",")):
            name, colon, number = part.rpartition(":")
            if not colon or not name or not (number.isascii() and number.isdigit()):
                raise Rejected(f"Invalid token {text!r}. Send the token of an earlier reply unchanged.")
            positions[name] = Position(int(number))
        return cls(positions)

    def at(self, name: str) -> Position:
        """Return the clock's position for the log `name`, or `START` if it has none."""
        return self._positions.get(name, START)

    def merged(self, other: Mapping[str, Position]) -> VectorClock:
        """Return the element-wise maximum of this clock and `other`."""
        names = {**self._positions, **other}
        return VectorClock({name: max(self.at(name), other.get(name, START)) for name in names})

    def covers(self, other: Mapping[str, Position]) -> bool:
        """Return True if this clock is at or after `other` in every log."""
        return all(self.at(name) >= position for name, position in other.items())
