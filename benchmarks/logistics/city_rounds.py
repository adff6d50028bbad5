"""Generated delivery rounds in a city with a grid of streets, and the error of their arrival estimates.

Each van loads at the depot, drives to its district, and serves the nearest open address next. Drivers, legs and stays
vary in speed and length. There are red lights, waits of several minutes, and a lunch break.
"""

from collections.abc import Iterator
from itertools import pairwise
from math import dist
from random import Random
from statistics import median
from typing import Final, NamedTuple

import msgspec

from ropewalk import Entry, Publish
from ropewalk.core.chain import Position
from ropewalk.events import ReceivedEvent
from ropewalk.systems.logistics.arrivals.fleet import FleetRounds
from ropewalk.systems.logistics.arrivals.machine import VERSION, apply
from ropewalk.systems.logistics.arrivals.messages import ARRIVAL, ETA, WithdrawArrival
from ropewalk.systems.logistics.arrivals.state import Value
from ropewalk.systems.logistics.distance import DEGREE_M, chord_metres, cosine
from ropewalk.systems.logistics.shipments.messages import PLANNED, Place, Shipment
from ropewalk.systems.logistics.tracks.messages import FIXES, Fix, Told

REPORT_S: Final = 30
MORNING_MS: Final = 1_767_254_400_000
_EAST_M: Final = DEGREE_M * cosine(52.5)

Metres = tuple[float, float]


class CityRound(NamedTuple):
    """A van's shipments by id, in the order of their stops, and its fixes."""

    shipments: dict[str, Shipment]
    fixes: list[Fix]


class Accuracy(NamedTuple):
    """Median errors as a share of the time ahead: ours, and that of the distance times earlier rounds' pace."""

    error: float
    simple_error: float
    share_in_range: float
    announcements_per_parcel: float


class ArrivalsState:
    """The arrivals machine on a dictionary."""

    def __init__(self) -> None:
        self.values: dict[str, Value] = {}

    def apply(self, command: ReceivedEvent | WithdrawArrival, version: int = VERSION) -> list[Publish]:
        """Apply a command, and return its events."""
        applied = apply(self.values, Entry(command, MORNING_MS * 10**6, Position(1), version=version))
        for key, value in applied.writes.items():
            if value is None:
                self.values.pop(key, None)
            else:
                self.values[key] = value
        return [each for each in applied.effects if isinstance(each, Publish)]


def degrees(north_m: float, east_m: float) -> tuple[float, float]:
    """Return the latitude and longitude of a place, given its offset from the depot."""
    return 52.5 + north_m / DEGREE_M, 13.4 + east_m / _EAST_M


def event_of(kind: str, subject: str, data: object = None) -> ReceivedEvent:
    """Return an event as the arrivals stage receives it."""
    return ReceivedEvent("stage/0", 1, MORNING_MS * 10**6, kind, subject, msgspec.to_builtins(data))


def fixes_event(fixes: list[Fix], kind: str = FIXES) -> ReceivedEvent:
    """Return the event in which tracks publishes these fixes."""
    devices: dict[str, int] = {}
    indexes = [devices.setdefault(each.device, len(devices)) for each in fixes]
    _, *columns = zip(*map(msgspec.structs.astuple, fixes), strict=True)
    return event_of(kind, fixes[0].device, Told(list(devices), indexes, *columns))


def city_round(device: str, stops: int, random: Random) -> CityRound:
    """Generate a van's day."""
    north, east = random.uniform(3_000, 8_000), random.uniform(-6_000, 6_000)
    half_m = random.uniform(150, 400) * stops**0.5
    addresses = [
        (north + random.uniform(0, 2 * half_m), east + random.uniform(-half_m, half_m)) for _ in range(stops)
    ]
    route: list[Metres] = [(0, 0)]
    while addresses:
        route.append(min(addresses, key=lambda each: dist(each, route[-1])))
        addresses.remove(route[-1])
    shipments = {
        f"{device}-{stop}": Shipment((), device, Place(*degrees(*place), 50.0), stop=stop)
        for stop, place in enumerate(route[1:], start=1)
    }
    fixes = [
        Fix(device, MORNING_MS + number * REPORT_S * 1_000, *degrees(random.gauss(y, 8), random.gauss(x, 8)))
        for number, (y, x) in enumerate(list(_each_second(route, random))[::REPORT_S])
    ]
    return CityRound(shipments, fixes)


def _each_second(route: list[Metres], random: Random) -> Iterator[Metres]:
    usual_speed = 7 * random.lognormvariate(0, 0.2)
    usual_stay_s = 110 * random.lognormvariate(0, 0.3)
    yield from [route[0]] * random.randrange(600)
    for number, (start, end) in enumerate(pairwise(route)):
        speed = usual_speed * random.lognormvariate(0, 0.25)
        corner = end[0], start[1]
        yield from _straight(start, corner, speed)
        yield from [corner] * (random.randrange(180, 600) if random.random() < 0.08 else random.randrange(60))
        yield from _straight(corner, end, speed)
        yield from [end] * (REPORT_S + int(usual_stay_s * random.lognormvariate(0, 0.6)))
        if number == 40:
            yield from [end] * 1_800


def _straight(start: Metres, end: Metres, speed: float) -> Iterator[Metres]:
    seconds = int(dist(start, end) / speed)
    for second in range(seconds):
        done = second / seconds
        yield start[0] + (end[0] - start[0]) * done, start[1] + (end[1] - start[1]) * done


def accuracy(*, rounds: int, stops: int, seed: int) -> Accuracy:
    """Drive rounds in turn. From the second on, compare the estimates of every tenth fix with the arrivals."""
    random = Random(seed)
    state = ArrivalsState()
    errors, simple_errors, in_range = [], [], []
    earlier_ms = earlier_m = announcements = 0.0
    for number in range(rounds):
        shipments, fixes = city_round(f"van-{number}", stops, random)
        for id_, shipment in shipments.items():
            state.apply(event_of(PLANNED, id_, shipment))
        arrived_ms, guesses = {}, []
        for index, fix in enumerate(fixes):
            events = state.apply(fixes_event([fix]))
            arrived_ms |= {each.subject: fix.time_ms for each in events if each.kind == ARRIVAL}
            announcements += sum(each.kind == ETA for each in events)
            if number and index % 10 == 0:
                progress = dict(FleetRounds(state.values, {}).progress(fix.device))
                remaining = {id_: each for id_, each in shipments.items() if id_ in progress}
                guesses += [
                    (id_, fix.time_ms, metres, progress[id_].estimate) for id_, metres in _along(fix, remaining)
                ]
        assert arrived_ms.keys() == shipments.keys(), "each parcel arrives"
        for id_, time_ms, metres, estimate in guesses:
            assert estimate is not None, "each parcel has an estimate"
            ahead_ms = arrived_ms[id_] - time_ms
            errors.append(abs(estimate.at_ms - arrived_ms[id_]) / ahead_ms)
            simple_errors.append(abs(metres * earlier_ms / earlier_m - ahead_ms) / ahead_ms)
            in_range.append((estimate.early_ms or 0) <= arrived_ms[id_] <= (estimate.late_ms or 0))
        earlier_ms += max(arrived_ms.values()) - MORNING_MS
        earlier_m += max(metres for _, metres in _along(fixes[0], shipments))
    return Accuracy(
        median(errors), median(simple_errors), sum(in_range) / len(in_range), announcements / rounds / stops
    )


def _along(fix: Fix, shipments: dict[str, Shipment]) -> Iterator[tuple[str, float]]:
    """Yield each shipment's distance from a fix, through the stops before it."""
    place = fix.lat, fix.lon
    metres = 0.0
    for id_, shipment in shipments.items():
        metres += chord_metres(*place, shipment.to.lat, shipment.to.lon)
        place = shipment.to.lat, shipment.to.lon
        yield id_, metres
