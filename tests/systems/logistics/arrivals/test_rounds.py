"""Delivery rounds: which fix reaches which stop, the order of those that remain, and what is announced."""

from datetime import UTC, datetime
from itertools import pairwise
from random import Random
from typing import Any

import pytest
from msgspec import UNSET
from msgspec.msgpack import encode
from msgspec.structs import replace

from benchmarks.logistics.city_rounds import MORNING_MS, ArrivalsState, degrees, event_of, fixes_event
from ropewalk.systems.logistics.arrivals.machine import answer
from ropewalk.systems.logistics.arrivals.messages import ARRIVAL, ETA, GetArrival, GetRound, ListOpen, WithdrawArrival
from ropewalk.systems.logistics.arrivals.oracle import Oracle
from ropewalk.systems.logistics.distance import cartesian, chord_metres, metres_apart
from ropewalk.systems.logistics.shipments.limits import FOLLOWED_MAX
from ropewalk.systems.logistics.shipments.messages import DELETED, PLANNED, Place, Shipment
from ropewalk.systems.logistics.tracks.messages import DEVICE_DELETED, FIXES, LATE_FIXES, Fix


def fix(minute: float, km: float) -> Fix:
    return Fix("van", MORNING_MS + int(minute * 60_000), *degrees(km * 1_000, 0))


def parcel(km: float, stop: Any, **others: Any) -> Shipment:
    return Shipment((), "van", Place(*degrees(km * 1_000, 0), 100.0), stop=stop, **others)


class Street(ArrivalsState):
    """A van on a straight street, with a parcel for each kilometre. Times are minutes, and places kilometres."""

    def __init__(self, ids: str) -> None:
        super().__init__()
        self.announced: list[tuple[float, str]] = []
        for stop, id_ in enumerate(ids, start=1):
            self.plan(id_, stop, stop)

    def plan(self, id_: str, km: float, stop: Any, **others: Any) -> None:
        self.apply(event_of(PLANNED, id_, parcel(km, stop, **others)))

    def drive(self, *fixes: tuple[float, float], kind: str = FIXES) -> str:
        """Upload fixes, and return the ids that have arrived."""
        events = self.apply(fixes_event([fix(*each) for each in fixes], kind))
        self.announced += [(fixes[-1][0], each.subject) for each in events if each.kind == ETA]
        return "".join(each.subject for each in events if each.kind == ARRIVAL)

    def ask(self, query: Any) -> Any:
        return answer(self.values, query)

    def order(self) -> str:
        """Return the open ids in order, with the skipped ones in capitals."""
        return "".join(id_.upper() if each.is_skipped else id_ for id_, _, _, each in self.ask(GetRound("van")))

    def minute(self, id_: str) -> float:
        arrival = self.ask(GetArrival(id_))
        return float(round(((arrival.arrived_ms or arrival.estimate.at_ms) - MORNING_MS) / 60_000, 1))


def test_estimates_add_the_legs_and_one_stay_for_each_stop() -> None:
    street = Street("abcd")
    street.plan("x", 3, 3)
    assert street.ask(GetArrival("d")).is_waiting
    assert street.drive((0, 0), (2, 1), (7, 1), (9, 2)) == "ab"
    assert [street.minute(each) for each in "cxd"] == [16, 16, 23]
    assert [street.ask(GetArrival(each)).stops_before for each in "cxd"] == [0, 0, 1]
    assert street.drive((16, 3)) == "cx"


def test_loading_at_the_depot_does_not_slow_the_pace() -> None:
    street = Street("ab")
    street.drive((0, 0), (30, 0.01), (60, 0), (61, 0.5))
    assert street.minute("a") == 62


def test_a_van_that_returns_near_its_start_gets_the_default_pace() -> None:
    street = Street("ab")
    street.drive((0, 0), (60, -30), (120, 0.2))
    assert [street.minute(each) for each in "ab"] == [122.4, 127.4]


def test_a_loop_between_two_stops_does_not_slow_the_pace() -> None:
    street = Street("a")
    street.plan("b", 1.3, 2)
    street.plan("c", 1.7, 3)
    assert street.drive((0, 0), (2, 1), (60, -30), (120, 1.3)) == "ab"
    assert street.minute("c") == 122.8


def test_a_long_wait_on_a_short_leg_does_not_slow_long_legs() -> None:
    street = Street("")
    street.plan("a", 0.3, 1)
    street.plan("b", 30.3, 2)
    assert street.drive((0, 0), (5, -1), (12, 0.3)) == "a"
    assert street.minute("b") == 104


def test_a_later_stop_is_reached_only_by_a_halt_and_the_skipped_one_comes_last() -> None:
    street = Street("abcd")
    assert street.drive((0, 0), (4, 3), (5, 3), (7, 2), (8, 2.02)) == ""
    assert street.drive((8.5, 2)) == "b"
    assert (street.minute("b"), street.order()) == (7, "cdA")
    assert street.drive((10, 1), (14, 3), (16, 4), (22, 1)) == "cda"
    assert not [key for key in street.values if key.endswith("van")]


def test_a_halt_counts_as_a_stay_and_not_for_the_pace() -> None:
    street = Street("abc")
    street.drive((0, 0), (4, 2), (14, 2), (15, 2.5))
    assert street.minute("c") == 16


def test_one_halt_far_ahead_is_a_detour_and_a_second_continues_the_round_there() -> None:
    street = Street("abcdefg")
    assert (street.drive((0, 0), (9, 5), (11, 5)), street.order()) == ("e", "abcdfg")
    assert (street.drive((13, 6), (15, 6)), street.order()) == ("f", "gABCD")


def test_a_neighbour_of_the_current_stop_skips_nothing() -> None:
    street = Street("ab")
    street.plan("n", 1.05, 3)
    assert (street.drive((0, 0), (2, 1), (4, 1)), street.order()) == ("an", "b")


def test_stops_are_reordered_added_and_removed_on_the_way() -> None:
    street = Street("abcd")
    street.drive((0, 0), (2, 1))
    street.plan("d", 4, 0)
    street.plan("a", 1, 9)
    assert street.minute("a") == 2 < street.minute("d") < street.minute("b")
    street.plan("x", 5, 1)
    street.apply(event_of(DELETED, "c"))
    assert (street.drive((4, 2)), street.order()) == ("", "dxb")


def test_a_withdrawn_arrival_returns_to_its_place_in_the_round() -> None:
    street = Street("abc")
    street.drive((0, 0), (2, 1), (4, 2))
    street.apply(WithdrawArrival("b"))
    assert (street.drive((6, 3)), street.order()) == ("", "bc")


def test_a_parcel_is_no_part_of_the_round_before_it_departs() -> None:
    street = Street("ab")
    street.plan("x", 0, 0, departs=datetime.fromtimestamp(MORNING_MS / 1_000 + 3_600, UTC))
    assert street.drive((0, 0), (5, 0), (7, 1)) == "a"
    assert street.drive((60, 0)) == "x"


def test_fixes_from_before_the_plan_reach_no_stop() -> None:
    street = Street("ab")
    assert not street.apply(replace(fixes_event([fix(-20, 1)]), time_ns=1))
    assert street.drive((-10, 1), (-8, 2), (-5, 2), (1, 0)) == ""


def test_late_fixes_reveal_a_halt_but_no_pass_out_of_turn() -> None:
    street = Street("abc")
    assert street.drive((0, 0), (20, 2), (22, 2)) == "b"
    assert [street.drive(each, kind=LATE_FIXES) for each in ((2, 1), (4, 1), (9, 3))] == ["", "a", ""]
    assert street.minute("a") == 2


def test_a_punctual_van_announces_once_and_a_parked_one_ever_more_rarely() -> None:
    street = Street("")
    street.plan("a", 11, 1)
    for minute in range(31):
        street.drive((minute, minute / 3))
    assert street.announced == [(0, "a")]
    for minute in range(31, 1_440):
        street.drive((minute, 10))
    minutes = [minute for minute, _ in street.announced]
    assert minutes[1] <= 40
    assert 4 < len(minutes) < 12
    assert min(later - earlier for earlier, later in pairwise(minutes)) >= 5


def test_reordering_at_each_fix_announces_every_five_minutes() -> None:
    street = Street("a")
    for minute in range(16):
        street.plan("z", 30, 2 * (minute % 2))
        street.drive((minute, -minute / 3))
    assert [minute for minute, id_ in street.announced if id_ == "a"] == [0, 5, 10, 15]


def test_a_fix_between_stops_needs_only_the_vehicle_even_on_a_full_round() -> None:
    street = Street("")
    for stop in range(FOLLOWED_MAX + 1):
        street.plan(str(stop), 5 + stop, stop)
    street.drive((0, 0))
    assert len(street.announced) == FOLLOWED_MAX + 1
    # Any use of this round would raise.
    street.values["rvan"] = street.values["t0"]
    before = dict(street.values)
    street.drive((3, 1), (6, 2))
    assert [key for key, value in street.values.items() if value is not before.get(key)] == ["vvan"]
    assert len(encode(street.values["vvan"])) < 256


def test_a_shipment_without_a_stop_arrives_by_passing_and_is_listed_with_the_others() -> None:
    street = Street("ac")
    street.plan("b", 9, UNSET)
    street.drive((0, 0), (1, 0.5))
    rows = street.ask(ListOpen(("van", "a"), 9))
    assert [(id_, each.estimate is None) for id_, _, _, each in rows] == [("b", True), ("c", False)]
    assert street.drive((20, 9)) == "b"


def test_a_deleted_device_leaves_no_position() -> None:
    street = Street("ab")
    street.drive((0, 0.5), (2, 0.5))
    street.drive((1, 0.5), kind=LATE_FIXES)
    position = encode(cartesian(*degrees(500, 0)))
    assert position in encode(street.values)
    street.apply(event_of(DEVICE_DELETED, "van"))
    assert position not in encode(street.values)
    assert street.drive((3, 1)) == "a"


def test_a_record_of_version_3_ignores_the_stop() -> None:
    street = Street("")
    street.apply(event_of(PLANNED, "a", parcel(1, 1)), version=3)
    assert list(street.values) == ["ta", "dvan"]
    assert b"stop" not in encode(street.values)


@pytest.mark.parametrize("pair", [(52.5, 13.4, 52.6, 13.5), (-17, 179.999, -17, -179.999), (90, 0, -33, -70)])
def test_cartesian_points_keep_their_distance(pair: tuple[float, float, float, float]) -> None:
    assert metres_apart(cartesian(*pair[:2]), cartesian(*pair[2:])) == pytest.approx(
        chord_metres(*pair) + 0.5, abs=0.52
    )


@pytest.mark.parametrize("seed", range(3))
def test_a_disorderly_day_agrees_with_the_oracle(seed: int) -> None:
    random = Random(seed)
    street = Street("")
    oracle = Oracle()
    km = 0.0
    for minute in range(1_500):
        if random.random() < 0.4:
            id_ = random.choice("abcdefghijkl")
            shipment = parcel(random.randrange(8), random.choice([UNSET, *range(9)]))
            if id_ in oracle.shipments and random.random() < 0.4:
                shipment = replace(shipment, to=oracle.shipments[id_].to)
            street.apply(event_of(PLANNED, id_, shipment))
            oracle.plan(id_, shipment, planned_ns=MORNING_MS * 10**6)
        km = random.choice((km, km + 0.021, random.randrange(8) + random.choice((0, -0.13, 0.5))))
        is_late = minute % 50 > 40
        street.drive((minute - 5.5 * is_late, km), kind=LATE_FIXES if is_late else FIXES)
        oracle.move([fix(minute - 5.5 * is_late, km)], received_ns=MORNING_MS * 10**6, are_late=is_late)
        arrivals = {id_: street.ask(GetArrival(id_)) for id_ in oracle.shipments}
        assert {id_: each.arrived_ms for id_, each in arrivals.items() if each.arrived_ms} == oracle.arrived
        assert {id_ for id_, each in arrivals.items() if each.is_skipped} == oracle.skipped - {*oracle.arrived}


@pytest.mark.parametrize("stop", [UNSET, 1])
@pytest.mark.parametrize("minutes", [(-1_000, -990, -980), (-1_000, -980, -990)], ids=["in order", "late"])
def test_a_visit_that_was_buffered_and_comes_alone_is_no_arrival(stop: Any, minutes: tuple[int, ...]) -> None:
    street = Street("")
    street.plan("a", 1, stop)
    for index, minute in enumerate(minutes):
        kind = LATE_FIXES if minute < max(minutes[: index + 1]) else FIXES
        assert street.drive((minute, 1 if minute == -990 else 0), kind=kind) == ""
    assert street.drive((5, 0)) + street.drive((10, 1)) == "a"
    assert street.minute("a") == 10


@pytest.mark.parametrize("stop", [UNSET, 1])
@pytest.mark.parametrize(
    ("fixes", "plan"),
    [
        pytest.param([(-1_000, 0), (-990, 1)], {}, id="one upload"),
        pytest.param([(-20_000, 1)], {}, id="two weeks old"),
        pytest.param([(-5, 1)], {}, id="just ended"),
        pytest.param([(-990, 1)], {"departs": datetime(2025, 1, 1, tzinfo=UTC)}, id="with a departure"),
    ],
)
def test_a_recorded_trip_arrives(stop: Any, fixes: list[tuple[float, float]], plan: dict[str, Any]) -> None:
    street = Street("")
    street.plan("a", 1, stop, **plan)
    assert street.drive(*fixes) == "a"


@pytest.mark.parametrize("stop", [UNSET, 1])
def test_a_buffered_visit_in_an_old_record_is_still_an_arrival(stop: Any) -> None:
    street = Street("")
    street.plan("a", 1, stop)
    assert ARRIVAL in [each.kind for each in street.apply(fixes_event([fix(-990, 1)]), version=6)]
