"""Visits are those of the rules in plain Python, in any partition of the fixes into records."""

import asyncio
import random

import pytest

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_message
from ropewalk.core.keyed import Entry
from ropewalk.core.machine import NO_ID, Received, Request
from ropewalk.core.partitioning import PartitionId
from ropewalk.events.messages import ReceivedEvent
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.places import shapes
from ropewalk.systems.logistics.places.machine import ListVisits, PutGeofence, Value, answer, apply
from ropewalk.systems.logistics.places.service import places_with
from ropewalk.systems.logistics.places.shapes import Circle, Polygon, Shape
from ropewalk.systems.logistics.places.visits import Visit
from ropewalk.systems.logistics.tracks.messages import FIXES, Told
from ropewalk.testing.machine_checks import check_machine
from tests.systems.logistics.places.test_shapes import ring

SQUARES = {"west": (0, 0, 4, 4), "east": (3, 0, 8, 4)}


def told_of(fixes: list[tuple[str, int, float, float]]) -> object:
    """The data of an event with these fixes: device, time, latitude and longitude."""
    devices = sorted({each[0] for each in fixes})
    nothing = [None] * len(fixes)
    columns = [devices.index(each[0]) for each in fixes], *([each[n] for each in fixes] for n in (1, 2, 3))
    return Told(devices, *columns, nothing, nothing, nothing, nothing)  # type: ignore[arg-type]


def heard(number: int, fixes: list[tuple[str, int, float, float]]) -> ReceivedEvent:
    return ReceivedEvent("tracks/0", number, 0, FIXES, fixes[0][0], told_of(fixes))


def walk(seed: int) -> list[tuple[str, int, float, float]]:
    draw = random.Random(seed)
    return [(draw.choice(["van", "lorry"]), time, draw.uniform(-1, 5), draw.uniform(-1, 9)) for time in range(300)]


def by_the_rules(fixes: list[tuple[str, int, float, float]]) -> list[Visit]:
    visits: list[Visit] = []
    inside: dict[tuple[str, str], int] = {}
    for device, time, lat, lon in fixes:
        for name, (west, south, east, north) in SQUARES.items():
            is_in, place = west < lon < east and south < lat < north, (device, name)
            if is_in:
                inside.setdefault(place, time)
            elif place in inside:
                visits.append(Visit(device, name, inside.pop(place), time))
    return visits + [Visit(*place, since, None) for place, since in inside.items()]


def test_visits_are_those_of_the_rules() -> None:
    for seed in range(5):
        fixes, state, draw = walk(seed), {}, random.Random(seed)
        commands = [PutGeofence(name, Polygon((ring(*square),))) for name, square in SQUARES.items()]
        start = 0
        while start < len(fixes):
            stop = start + draw.choice([1, 7, 40])
            commands.append(heard(start + 1, fixes[start:stop]))
            start = stop
        for command in commands:
            state |= apply(state, Entry(command, 0, Position(1))).writes
        for device in ("van", "lorry"):
            expected = [each for each in by_the_rules(fixes) if each.device == device]
            assert answer(state, ListVisits(device)) == sorted(
                expected, key=lambda each: (each.entered_ms, each.geofence)
            )


@pytest.mark.parametrize("name", ["eofences", "", "*", "depot"])
def test_a_geofence_may_have_any_name(name: str) -> None:
    state = dict(apply({}, Entry(PutGeofence(name, Circle((3, 2), 200_000)), 0, Position(1))).writes)
    state |= apply(state, Entry(heard(1, [("van", 1, 2, 3)]), 0, Position(1))).writes
    assert answer(state, ListVisits("van")) == [Visit("van", name, 1, None)]


def test_a_changed_geofence_prepares_no_other_again(monkeypatch: pytest.MonkeyPatch) -> None:
    prepared: list[Shape] = []
    box = shapes._box
    monkeypatch.setattr(shapes, "_box", lambda shape: prepared.append(shape) or box(shape))
    state: dict[str, Value] = {}

    def enter(command: PutGeofence | ReceivedEvent) -> None:
        state.update(apply(state, Entry(command, 0, Position(1))).writes)  # type: ignore[arg-type]

    for number in range(5):
        enter(PutGeofence(f"far-{number}", Circle((100 + number, 2), 1_000)))
    enter(heard(1, [("van", 1, 2, 3)]))
    prepared.clear()
    for changed in ("far-2", "new"):
        enter(PutGeofence(changed, Circle((3, 2), 1_000)))
    enter(heard(2, [("van", 2, 2, 3), ("lorry", 2, 2, 102), ("tram", 2, 2, 104)]))
    assert prepared == [Circle((3, 2), 1_000)] * 2
    assert [each.geofence for each in answer(state, ListVisits())] == ["far-4", "far-2", "new"]  # type: ignore[attr-defined]


def test_it_keeps_the_promises_of_machines() -> None:
    service, fixes = places_with(1).service, walk(1)
    fence = Request(NO_ID, encode_message(PutGeofence("depot", Circle((3, 2), 200_000))))

    def messages(number: int) -> list[Received]:
        some = fixes[20 * number : 20 * number + 20]
        return [Received("#events tracks/0@0", encode_message(heard(number, some)), number=number)]

    asyncio.run(
        check_machine(
            lambda: service.machine(MemorySegmentStore(), PartitionId("places")), [[fence], [], []], messages=messages
        )
    )
