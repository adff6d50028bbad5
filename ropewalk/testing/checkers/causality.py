"""A checker of causal consistency between sites, independent of their vector clocks.

Each write's value is a unique number. The checker records the numbers that its client had seen (its causes), and
those that it replaced.

Checked by: tests/testing/simulation/test_sites.py, tests/testing/canaries/test_sites.py
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from ropewalk.core.keyed import Applied, Entry
from ropewalk.errors import invariant
from ropewalk.replication.sites.service import with_sites
from ropewalk.runtime.service.service import Service

KEYS: Final = ("a", "b", "c", "d")

Numbers = tuple[int, ...]
State = Mapping[str, Sequence[Numbers | None]]
"""The values of each key at one site, one for each version."""


class Write(msgspec.Struct, frozen=True, tag=True):
    """Write a number under a key."""

    key: str
    number: int


def _write(_: Mapping[str, Numbers], entry: Entry[Write]) -> Applied[Numbers]:
    return Applied(None, writes={entry.command.key: (entry.command.number,)})


def _add(state: Mapping[str, Numbers], entry: Entry[Write]) -> Applied[Numbers]:
    key, number = entry.command.key, entry.command.number
    return Applied(None, writes={key: tuple(sorted({*state.get(key, ()), number}))})


def union(one: Numbers, other: Numbers) -> Numbers:
    """Merge two values into the sorted union of their numbers."""
    return tuple(sorted({*one, *other}))


DECIDED: Final = Service.keyed("numbers", commands=Write, value=Numbers, reply=None, apply=_write)
"""A test service whose clients resolve conflicts: each write replaces the value with its number."""

MERGED: Final = Service.keyed("numbers", commands=Write, value=Numbers, reply=None, apply=_add)
"""A test service whose conflicts are merged: a value is the set of all numbers written."""

SITES: Final = with_sites(DECIDED)


class Causality:
    """The writes of one run, with checks of what readers may see."""

    def __init__(self) -> None:
        self.acknowledged: dict[int, str] = {}
        self._keys: dict[int, str] = {}
        self._causes: dict[int, frozenset[int]] = {}
        self._over: dict[int, frozenset[int]] = {}

    def begin(self, key: str, *, seen: Iterable[int], over: Iterable[int]) -> Write:
        """Return a new write by a client that has `seen` these numbers, replacing those in `over`."""
        number = len(self._keys) + 1
        self._keys[number], self._causes[number], self._over[number] = key, frozenset(seen), frozenset(over)
        return Write(key, number)

    def acknowledge(self, write: Write) -> None:
        """Record that a write was acknowledged."""
        self.acknowledged[write.number] = write.key

    def check_read(self, site: str, key: str, shown: Iterable[int], *, seen: Iterable[int]) -> None:
        """Raise Bug if a read lacks a number that the client has already `seen`."""
        lost = sorted(number for number in seen if self._keys[number] == key and not self._has(shown, number))
        invariant(not lost, "what was read stays read", site=site, key=key, lost=lost, shown=sorted(shown))

    def causes_of(self, numbers: Iterable[int]) -> list[tuple[str, int]]:
        """Return the key and number of every write that the authors of these writes had seen."""
        causes = sorted({cause for number in numbers for cause in self._causes[number]})
        return [(self._keys[cause], cause) for cause in causes]

    def check_cause(self, site: str, key: str, shown: Iterable[int], cause: int) -> None:
        """Raise Bug if a site that has shown a write does not show `cause`, which precedes it."""
        is_there = self._has(shown, cause)
        invariant(
            is_there, "no effect is seen before its cause", site=site, key=key, cause=cause, shown=sorted(shown)
        )

    def check_state(self, site: str, state: State) -> None:
        """Raise Bug if a site's state has a write without the writes that causally precede it."""
        shown = {key: numbers_in(values) for key, values in state.items()}
        for key, cause in self.causes_of(number for numbers in shown.values() for number in numbers):
            self.check_cause(site, key, shown[key], cause)

    def judge(self, states: Mapping[str, State]) -> None:
        """Raise Bug if the sites differ after all faults have ended, or an acknowledged write is lost."""
        first = next(iter(states.values()))
        invariant(all(state == first for state in states.values()), "all sites have the same versions", states=states)
        for number, key in self.acknowledged.items():
            is_there = self._has(numbers_in(first[key]), number)
            invariant(is_there, "no acknowledged write is lost", number=number, key=key, state=first)
        self.check_state("every site", first)

    def _has(self, shown: Iterable[int], number: int) -> bool:
        """Return True if the write `number` is among `shown`, or was directly or transitively replaced by one."""
        found, left = set[int](), [*shown]
        while left:
            each = left.pop()
            if each == number:
                return True
            if each not in found:
                found.add(each)
                left += self._over[each]
        return False


def numbers_in(values: Iterable[Any]) -> set[int]:
    """Return the numbers in the versions of a key."""
    return {number for value in values for number in value or ()}
