"""Arrival estimates, from this trip's progress and from earlier trips.

A pace is the remaining travel time per metre of distance. Each trip has two: its own so far, and that of earlier
trips from about the same distance. The further the trip has come, the more weight its own pace gets.

    metres away   40,000 ─────────────── 25,000 ─────────── here? ───── 0
                  start                  now                destination
    own pace      (now - start) / 15,000 m       weight 15,000 of 40,000
    earlier pace  of trips, from 25,000 m on     weight 25,000 of 40,000

The range comes from the errors of earlier estimates with a similar horizon: one trip in ten arrived before its start,
and one in ten after its end. Times are in milliseconds, and all arithmetic is in integers.

Checked by: tests/systems/logistics/arrivals/test_estimates.py
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from ropewalk.systems.logistics.arrivals.limits import (
    AHEAD_MS_MAX,
    AHEAD_S,
    ERRORS_KEPT,
    PACES_KEPT,
    PROGRESS_M_MIN,
)

_MS: Final = 1_000
_DISTANCES: Final = 26
"""The number of distance classes: bit lengths from 0 up to that of half the earth's circumference in metres."""


class Point(msgspec.Struct, frozen=True, array_like=True):
    """How far a device was from its destination, at a time."""

    time_ms: int
    metres: int


class Estimate(msgspec.Struct, frozen=True, array_like=True):
    """An estimated arrival time, with a range that holds for 8 trips in 10 if there are past trips."""

    at_ms: int
    early_ms: int | None = None
    late_ms: int | None = None


class Made(msgspec.Struct, frozen=True, array_like=True):
    """An estimate stored for comparison with the actual arrival, with its `point` and horizon class (`ahead`)."""

    point: Point
    ahead: int
    estimate: Estimate


class Record(msgspec.Struct, frozen=True):
    """The accuracy of past estimates in one horizon class.

    `errors_ms` says how much later each arrival was. `ranges` counts estimates with a range, and `held` those that
    contained the arrival.
    """

    errors_ms: tuple[int, ...] = ()
    ranges: int = 0
    held: int = 0


class Past(msgspec.Struct, frozen=True, tag="p"):
    """Statistics of earlier trips.

    `records` has the accuracy of estimates, by horizon class (`ahead_of`). `paces` has remaining times and distances,
    by the bit length of the distance.
    """

    records: tuple[Record, ...] = (Record(),) * (len(AHEAD_S) + 1)
    paces: tuple[tuple[Point, ...], ...] = ((),) * _DISTANCES


def estimate(past: Past, start: Point, now: Point) -> Estimate | None:
    """Estimate a moving device's arrival. Return None without enough data, or beyond `AHEAD_MS_MAX`."""
    done, left = start.metres - now.metres, now.metres
    own_ms = left * (now.time_ms - start.time_ms) // done if done >= PROGRESS_M_MIN else None
    earlier_ms = _earlier_ms(past, left)
    if own_ms is not None and earlier_ms is not None:
        left_ms = (own_ms * done + earlier_ms * left) // start.metres
    elif (known_ms := earlier_ms if own_ms is None else own_ms) is not None:
        left_ms = known_ms
    else:
        return None
    if left_ms > AHEAD_MS_MAX:
        return None
    return ranged(round(now.time_ms + left_ms, -3), error_range(past, ahead_of(left_ms)))


def error_range(past: Past, ahead: int) -> tuple[int, int] | None:
    """Return the first and last decile of the errors in a horizon class, or None if no trip has ended."""
    errors = sorted(_nearest([each.errors_ms for each in past.records], ahead))
    if not errors:
        return None
    return errors[(len(errors) - 1) // 10], errors[(len(errors) - 1) * 9 // 10]


def ranged(at_ms: int, errors_ms: tuple[int, int] | None) -> Estimate:
    """Return an estimate with the range that `error_range` gave."""
    if errors_ms is None:
        return Estimate(at_ms)
    return Estimate(at_ms, at_ms + min(errors_ms[0], 0), at_ms + max(errors_ms[1], 0))


def merged(records: Sequence[Record]) -> Record:
    """Combine the records of one horizon class."""
    errors_ms = tuple([error for each in records for error in each.errors_ms])
    return Record(errors_ms, sum(each.ranges for each in records), sum(each.held for each in records))


def learnt(past: Past, made: Sequence[Made], arrived_ms: int) -> Past:
    """Return the statistics updated with a finished trip and the errors of its estimates."""
    records, paces = list(past.records), list(past.paces)
    for each in made:
        record = records[each.ahead]
        errors = (*record.errors_ms, arrived_ms - each.estimate.at_ms)[-ERRORS_KEPT:]
        match each.estimate:
            case Estimate(early_ms=int(early), late_ms=int(late)):
                is_held = early <= arrived_ms <= late
                records[each.ahead] = Record(errors, record.ranges + 1, record.held + is_held)
            case _:
                records[each.ahead] = Record(errors, record.ranges, record.held)
        size = each.point.metres.bit_length()
        left = Point(arrived_ms - each.point.time_ms, each.point.metres)
        paces[size] = (*paces[size], left)[-PACES_KEPT:]
    return Past(tuple(records), tuple(paces))


def unlearnt(past: Past, made: Sequence[Made], arrived_ms: int) -> Past:
    """Remove a trip from the arrival statistics, undoing `learnt`."""
    records, paces = list(past.records), list(past.paces)
    for each in made:
        record, guess = records[each.ahead], each.estimate
        ranges, held = record.ranges, record.held
        if guess.early_ms is not None and guess.late_ms is not None:
            ranges, held = ranges - 1, held - (guess.early_ms <= arrived_ms <= guess.late_ms)
        records[each.ahead] = Record(_without(record.errors_ms, arrived_ms - guess.at_ms), ranges, held)
        size = each.point.metres.bit_length()
        paces[size] = _without(paces[size], Point(arrived_ms - each.point.time_ms, each.point.metres))
    return Past(tuple(records), tuple(paces))


def ahead_of(left_ms: int) -> int:
    """Return an estimate's horizon class: an index into `AHEAD_S`, or its length if beyond the last."""
    return sum(left_ms > limit_s * _MS for limit_s in AHEAD_S)


def _without[T](values: tuple[T, ...], value: T) -> tuple[T, ...]:
    """Return the values without one occurrence of `value`."""
    place = values.index(value) if value in values else len(values)
    return values[:place] + values[place + 1 :]


def _earlier_ms(past: Past, metres: int) -> int | None:
    """Estimate the time for `metres` from the pace of earlier trips at about that distance."""
    trips = _nearest(past.paces, metres.bit_length())
    total = sum(each.metres for each in trips)
    return metres * sum(each.time_ms for each in trips) // total if total else None


def _nearest[T](known: Sequence[Sequence[T]], wanted: int) -> Sequence[T]:
    """Return `known[wanted]`, or the nearest non-empty element if that one is empty."""
    return min(enumerate(known), key=lambda each: (not each[1], abs(each[0] - wanted)))[1]
