"""Estimates on generated city rounds, against the distance through the stops times the pace of earlier rounds."""

import pytest

from benchmarks.logistics.city_rounds import accuracy


@pytest.mark.parametrize(("rounds", "stops"), [(60, 10), (15, 60)])
def test_estimates_beat_the_pace_of_earlier_rounds_and_their_ranges_hold(rounds: int, stops: int) -> None:
    measured = accuracy(rounds=rounds, stops=stops, seed=7)
    assert measured.error < min(measured.simple_error, 0.2)
    assert 0.65 < measured.share_in_range < 0.9
    assert 1 < measured.announcements_per_parcel < 8
