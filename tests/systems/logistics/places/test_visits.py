"""Visits by device, by geofence and of all: the newest of each, found without a look at the others."""

from collections import UserDict
from random import Random
from typing import Any

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.keyed import Entry
from ropewalk.systems.logistics.places.limits import VISITS_KEPT
from ropewalk.systems.logistics.places.machine import ListVisits, PutGeofence, answer, apply
from ropewalk.systems.logistics.places.shapes import Circle
from ropewalk.systems.logistics.places.visits import Visit, changed, listed
from tests.systems.logistics.places.test_machine import heard

DEVICES, FENCES = ("van", "lorry", "tram"), ("depot", "city")
LISTS: list[dict[str, str]] = [{}, {"device": "van"}, {"geofence": "depot"}]


class Unlistable(UserDict[str, Any]):
    """A state in which a value can only be found by its key."""

    def __iter__(self) -> Any:
        raise AssertionError("the whole state is looked at")


def some_visits(count: int) -> list[Visit]:
    """Visits that begin and end, as they change: the open one first, and later the same with its end."""
    draw, changes, still = Random(count), list[Visit](), dict[tuple[str, str], int]()
    for time in range(count):
        pair = (draw.choice(DEVICES), draw.choice(FENCES))
        since = still.pop(pair, None)
        if since is None:
            still[pair] = time
        changes.append(Visit(*pair, time, None) if since is None else Visit(*pair, since, time))
    return changes


@pytest.mark.parametrize("at_once", [1, 7, 5_000])
def test_a_list_has_the_newest_visits_as_they_are_now(at_once: int) -> None:
    changes, state = some_visits(5_000), Unlistable()
    for start in range(0, len(changes), at_once):
        state.data |= dict(changed(state, changes[start : start + at_once]))
    latest = {(each.entered_ms, each.device, each.geofence): each for each in changes}
    for some in LISTS:
        wanted = [
            visit for _, visit in sorted(latest.items()) if all(getattr(visit, key) == some[key] for key in some)
        ]
        found = sorted(listed(state, **some), key=lambda each: (each.entered_ms, each.device, each.geofence))
        assert len(wanted) < VISITS_KEPT or len(found) >= VISITS_KEPT
        assert found[-VISITS_KEPT:] == wanted[-VISITS_KEPT:], some


def test_visits_are_found_without_a_look_at_all_others() -> None:
    state = Unlistable()

    def enter(command: Any) -> None:
        state.data |= apply(state, Entry(command, 0, Position(1))).writes

    enter(PutGeofence("depot", Circle((3, 2), 1_000)))
    enter(PutGeofence("city", Circle((3, 2), 100_000)))
    enter(heard(1, [("van", 1, 2, 3), ("lorry", 2, 2, 3.5), ("van", 3, 2, 3.5)]))
    van, lorry, depot = Visit("van", "city", 1, None), Visit("lorry", "city", 2, None), Visit("van", "depot", 1, 3)
    assert answer(state, ListVisits(geofence="city")) == [van, lorry]
    assert answer(state, ListVisits(geofence="depot")) == [depot]
    assert answer(state, ListVisits()) == [van, depot, lorry]
    assert answer(state, ListVisits("van", "depot")) == [depot]


def test_where_a_device_still_is_is_listed_however_many_visits_it_has_made_since() -> None:
    state = Unlistable()
    for id_, metres in (("country", 1e6), ("depot", 1_000)):
        state.data |= apply(state, Entry(PutGeofence(id_, Circle((3, 2), metres)), 0, Position(1))).writes
    turns = [("van", time, 2.0, 3.0 + time % 2) for time in range(1, 2 * VISITS_KEPT + 10)]
    state.data |= apply(state, Entry(heard(1, turns), 0, Position(1))).writes
    assert answer(state, ListVisits("van", "country")) == [Visit("van", "country", 1, None)]
