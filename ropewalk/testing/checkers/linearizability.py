"""A linearizability checker for the history of one object.

Each operation takes effect at one moment between its request and its response. One without a response takes effect at
some moment after its request, or never. `check_linearizable` searches for an order that the object's model allows,
with backtracking, and never visits a place twice. A place is the set of operations already ordered, and the resulting
state. J. Wing and C. Gong (1993) describe the search, G. Lowe (2017) the memoization.

Promise:    Holds comes with an order that the model allows; Broken only if there is none.
Not given:  a verdict for every history: past `places_max` it is Unknown, which is not Holds.
Checked by: tests/testing/checkers/test_linearizability.py, tests/testing/canaries/test_coordination.py
"""

from collections.abc import Callable, Hashable, Iterator, Sequence
from math import inf
from typing import Any, Final, NamedTuple

import msgspec

PLACES_MAX: Final = 1_000_000


class Operation[C, A](msgspec.Struct, frozen=True):
    """A client's command and response, with their times. If `answered_s` is None, the outcome is unknown."""

    command: C
    answer: A | None
    asked_s: float
    answered_s: float | None


class Holds(msgspec.Struct, frozen=True):
    """The verdict for a linearizable history, with a valid order.

    Unanswered operations that are missing from the order never took effect.
    """

    order: Sequence[object]


class Broken(msgspec.Struct, frozen=True):
    """The verdict for a non-linearizable history.

    `longest` is the longest valid order. None of the operations in `stuck` can follow it.
    """

    longest: Sequence[object]
    stuck: Sequence[object]


class Unknown(msgspec.Struct, frozen=True):
    """The verdict when the search gave up, with the reason."""

    why: str


Verdict = Holds | Broken | Unknown


class _Place(NamedTuple):
    """A search state: the operations already ordered, and the model's resulting state.

    Answered operations are ordered up to index `first`, and beyond it where the bitmask `ahead` has a bit. Unanswered
    ones are ordered where `lost` has a bit. So it stays small, however long the history is.
    """

    first: int
    ahead: int
    lost: int
    state: Any


def check_linearizable[C, A, S: Hashable](
    history: Sequence[Operation[C, A]],
    start: S,
    follow: Callable[[S, C, A | None], S | None],
    *,
    places_max: int = PLACES_MAX,
) -> Verdict:
    """Search for a linearization of a history.

    `follow` is the model: it returns the state after a command, or None if the answer is impossible in the given
    state. An answer of None is one that was lost. The search gives up after `places_max` more places than there are
    operations.
    """
    search = _Search(history, follow)
    place = _Place(0, 0, 0, start)
    seen = {place}
    path: list[Operation[C, A]] = []
    tries = [(place, search.next_places(place))]
    longest: list[Operation[C, A]] = []
    stuck_at, has_advanced = place, False
    while place.first < len(search.answered):
        found = next(tries[-1][1], None)
        if found is None:
            if has_advanced and len(path) > len(longest):
                longest, stuck_at = list(path), place
            has_advanced = False
            tries.pop()
            if not tries:
                return Broken(longest, [each for each, _ in search.may_be_next(stuck_at)])
            path.pop()
            place = tries[-1][0]
        elif found[1] not in seen:
            operation, place = found
            seen.add(place)
            if len(seen) > places_max + len(history):
                return Unknown(f"gave up after {len(seen)} states")
            path.append(operation)
            tries.append((place, search.next_places(place)))
            has_advanced = True
    return Holds(path)


class _Search[C, A, S: Hashable]:
    """The operations of a history, and which of them may come next."""

    def __init__(self, history: Sequence[Operation[C, A]], follow: Callable[[S, C, A | None], S | None]) -> None:
        by_question = sorted(history, key=lambda each: each.asked_s)
        self.answered = [each for each in by_question if each.answered_s is not None]
        self._lost = [each for each in by_question if each.answered_s is None]
        self._follow = follow

    def next_places(self, place: _Place) -> Iterator[tuple[Operation[C, A], _Place]]:
        """Yield each operation that the model allows next, with the resulting search state."""
        for each, (first, ahead, lost, _) in self.may_be_next(place):
            after = self._follow(place.state, each.command, each.answer)
            # What was never answered and changes nothing may as well not have happened.
            if after is not None and (each.answered_s is not None or after != place.state):
                yield each, _Place(first, ahead, lost, after)

    def may_be_next(self, place: _Place) -> Iterator[tuple[Operation[C, A], _Place]]:
        """Yield each operation that real-time order allows next, with the search state before applying it.

        An operation qualifies if it began before any other unordered one was answered.
        """
        first, ahead, lost, state = place
        earliest_s = inf
        waiting = []
        for number in range(first, len(self.answered)):
            each = self.answered[number]
            if each.asked_s > earliest_s:
                break
            if not ahead >> (number - first) & 1:
                waiting.append(number)
                earliest_s = min(earliest_s, each.answered_s or 0.0)
        for number in waiting:
            if self.answered[number].asked_s <= earliest_s:
                done = ahead | 1 << (number - first)
                # As many as are behind without a gap.
                whole = (~done & (done + 1)).bit_length() - 1
                yield self.answered[number], _Place(first + whole, done >> whole, lost, state)
        for number, each in enumerate(self._lost):
            if each.asked_s > earliest_s:
                break
            if not lost >> number & 1:
                yield each, _Place(first, ahead, lost | 1 << number, state)
