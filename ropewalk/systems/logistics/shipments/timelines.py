"""The timeline of an item: its own steps, and those of each container for the time that the item was in it.

    pallet            packing ── shipping ── receiving ── unpacking ── shipping
    case     created  └───────────── on the pallet ──────────────┘                   the case is delivered

A `void_shipping` cancels the `in_transit` steps directly before it. If it names an item whose container did leave,
the item stayed behind: it loses the delivery that it inherited, and no longer follows that container.

An item's own exception, such as a theft, lasts until its own next step, whatever happens to its container. So does
its end, which counts only if it is not delivered or returned. A container's end is none of its contents.

Timelines are computed from the stored steps and links, so they don't depend on the order in which events arrive.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/shipments/test_timelines.py
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from typing import Final

from ropewalk.systems.logistics.shipments.exceptions import without_cleared
from ropewalk.systems.logistics.shipments.limits import NESTING_MAX
from ropewalk.systems.logistics.shipments.messages import Status
from ropewalk.systems.logistics.shipments.notations import Get, merged_item, merged_nesting, notations_of
from ropewalk.systems.logistics.shipments.state import (
    CLEARING,
    ELSEWHERE,
    ENDED,
    EXCEPTION,
    RANKS,
    RETURNED,
    VOID,
    Change,
    Item,
    Nesting,
    Step,
)

Timeline = Sequence[tuple[Step, bool]]
"""Steps in order, each with whether a `void_shipping` has cancelled it."""

_CREATED: Final = RANKS.index(Status.CREATED)
_IN_TRANSIT: Final = RANKS.index(Status.IN_TRANSIT)
_RECEIVED: Final = (RANKS.index(Status.DELIVERED), RETURNED, ELSEWHERE)

_FINAL: Final = (RANKS.index(Status.DELIVERED), RETURNED)

_FOREVER_US: Final = 2**63


class Timelines:
    """The timelines of items in the state that `get` reads. They are cached, so the state must not change."""

    def __init__(self, get: Get, *, merges_notations: bool = True) -> None:
        self._merges_notations = merges_notations
        self._notations: dict[str, Sequence[str]] = {}
        self._get = get
        self._nestings: dict[str, Nesting] = {}
        self._emptied_us: dict[str, Sequence[int]] = {}
        self._timelines: dict[tuple[str, int], Timeline] = {}

    def notations(self, epc: str) -> Sequence[str]:
        """Return the notations that count as the same item."""
        if epc not in self._notations:
            self._notations[epc] = notations_of(self._get, epc) if self._merges_notations else (epc,)
        return self._notations[epc]

    def effective(self, epc: str) -> Item:
        """Return an item's history reduced to the one event that decides its status, or to none."""
        item = self._item(epc)
        if item.steps and item.steps[-1].rank == EXCEPTION:
            return Item(item.events, item.steps[-1:])
        if not self.nesting(epc).parents and (not item.steps or item.steps[-1].rank not in (VOID, CLEARING, ENDED)):
            return Item(item.events, item.steps[-1:])
        own = without_cleared(item.steps, self._get)[-1:]
        if own and own[0].rank == EXCEPTION:
            return Item(item.events, tuple(own))
        timeline = [step for step, is_cancelled in self.timeline(epc) if step.rank != VOID and not is_cancelled]
        steps = without_cleared(timeline, self._get)
        if own and own[0].rank == ENDED:
            steps = [each for each in steps if each <= own[0]]
        before_end = next((each for each in reversed(steps) if each.rank != ENDED), None)
        if before_end is not None and before_end.rank in _FINAL:
            return Item(item.events, (before_end,))
        return Item(item.events, tuple(steps[-1:]))

    def nesting(self, epc: str) -> Nesting:
        """Return the EPCIS aggregation events in which an item is packed, or is the container."""
        if epc not in self._nestings:
            self._nestings[epc] = merged_nesting(self._get, self.notations(epc))
        return self._nestings[epc]

    def timeline(self, epc: str, levels: int = NESTING_MAX) -> Timeline:
        """Return an item's timeline, following up to `levels` containers outwards."""
        if (epc, levels) not in self._timelines:
            own = self._item(epc).steps
            voids = [step for step in own if step.rank == VOID]
            steps = dict.fromkeys(own, False)
            for parent, first_us, last_us in self._stays(epc) if levels else ():
                outer = self.timeline(parent, levels - 1)
                first, end = bisect_left(outer, first_us, key=_time_us), bisect_right(outer, last_us, key=_time_us)
                for step, is_cancelled in _until_left_behind(outer[first:end], voids, last_us):
                    # A container is often commissioned after it is filled, which does not create its contents.
                    if step.rank not in (_CREATED, ENDED):
                        steps[step] = is_cancelled or steps.get(step, False)
            self._timelines[epc, levels] = _with_voids_applied(steps, frozenset(own))
        return self._timelines[epc, levels]

    def _item(self, epc: str) -> Item:
        return merged_item(self._get, self.notations(epc))

    def _stays(self, epc: str) -> Iterator[tuple[str, int, int]]:
        """Yield each container that an item was in, with the first and the last time."""
        links = self.nesting(epc).parents
        for index, link in enumerate(links):
            if link.change is not Change.ADDED:
                continue
            later = (links[each] for each in range(index + 1, len(links)))
            parent = self.notations(link.parent)
            moved = (each.time_us for each in later if each.change is Change.ADDED or each.parent in parent)
            emptyings = self._emptyings(link.parent)
            emptied_us = emptyings[bisect_right(emptyings, link.time_us)]
            yield link.parent, link.time_us, min(next(moved, _FOREVER_US), emptied_us)

    def _emptyings(self, parent: str) -> Sequence[int]:
        """Return the times at which a container was emptied, in order, and one in the far future."""
        if parent not in self._emptied_us:
            links = self.nesting(parent).contents
            self._emptied_us[parent] = [
                *[each.time_us for each in links if each.change is Change.EMPTIED],
                _FOREVER_US,
            ]
        return self._emptied_us[parent]


def _time_us(entry: tuple[Step, bool]) -> int:
    return entry[0].time_us


def _until_left_behind(outer: Timeline, voids: Sequence[Step], last_us: int) -> Timeline:
    """Cut a container's timeline where a `void_shipping` shows that an item stayed behind when it left."""
    for void in voids:
        count = bisect_right(outer, (void, True))
        while count and outer[count - 1][0].rank == CLEARING:
            count -= 1
        if count and void.time_us <= last_us:
            step, is_cancelled = outer[count - 1]
            if step.rank in (_IN_TRANSIT, *_RECEIVED) and not is_cancelled:
                return outer[:count]
    return outer


def _with_voids_applied(cancelled: dict[Step, bool], own: AbstractSet[Step]) -> Timeline:
    steps = sorted(each for each in cancelled if each.rank != CLEARING)
    for index, void in enumerate(steps):
        if void.rank != VOID:
            continue
        before = index - 1
        while void in own and before >= 0 and steps[before].rank in _RECEIVED and steps[before] not in own:
            cancelled[steps[before]] = True
            before -= 1
        while before >= 0 and steps[before].rank == _IN_TRANSIT:
            cancelled[steps[before]] = True
            before -= 1
    return [(step, cancelled[step]) for step in sorted(cancelled)]
