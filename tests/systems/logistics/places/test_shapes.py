"""Shapes contain what is in them."""

import tracemalloc
from math import cos, pi, sin

import numpy as np
import pytest

from ropewalk.systems.logistics.places.shapes import Circle, Polygon, Shape, Shapes, fault_of


def ring(west: float, south: float, east: float, north: float) -> tuple[tuple[float, float], ...]:
    return ((west, south), (east, south), (east, north), (west, north), (west, south))


def within(shape: Shape, *points: tuple[float, float]) -> list[bool]:
    """Whether each point, given as latitude and longitude, is in a shape."""
    lats, lons = np.array(points, "f8").T
    found = {point for point, _ in Shapes([shape]).containing(lats, lons)}
    return [place in found for place in range(len(points))]


def test_a_polygon_contains_its_inside_but_not_its_holes() -> None:
    shape = Polygon((ring(10, 50, 14, 54), ring(11, 51, 12, 52)))
    assert within(shape, (53, 13), (51.5, 11.5), (51.5, 13), (55, 13), (53, 9)) == [True, False, True, False, False]


def test_a_polygon_may_have_any_form() -> None:
    shape = Polygon((((0, 0), (4, 0), (4, 4), (2, 1), (0, 4), (0, 0)),))
    assert within(shape, (2, 2), (0.5, 2), (3, 0.2), (3, 3.9), (2, 3)) == [False, True, True, True, True]


@pytest.mark.parametrize("lon", [13.4, 179.999, -180])
@pytest.mark.parametrize("lat", [0, 52.5, -70, 89.99])
def test_a_circle_contains_what_is_within_its_metres(lat: float, lon: float) -> None:
    north = lat + 0.0008 if lat < 89 else lat - 0.0008
    points = [(lat, lon), (north, lon), (lat - 0.0010, lon), (lat, (lon + 0.0001 + 180) % 360 - 180)]
    assert within(Circle((lon, lat), 100), *points) == [True, True, False, True]


@pytest.mark.parametrize(
    ("shape", "fault"),
    [
        (Polygon((((0, 0), (1, 0), (1, 1), (0, 1)),)), "not closed"),
        (Polygon((ring(0, 50, 10, 95),)), "not on the earth"),
        (Circle((13, 95), 5), "not on the earth"),
        (Circle((13, 52, 100), 5), ""),
    ],
)
def test_a_shape_that_makes_no_sense_has_a_fault(shape: Shape, fault: str) -> None:
    assert fault in fault_of(shape)
    assert bool(fault) == bool(fault_of(shape))


def test_many_fixes_in_a_long_border_need_little_memory() -> None:
    border = [(13 + cos(2 * pi * n / 9_999), 52 + sin(2 * pi * n / 9_999)) for n in range(9_999)]
    shapes = Shapes([Polygon(((*border, border[0]),))])
    lats, lons = np.linspace(51.1, 52.9, 4_000), np.full(4_000, 13.0)
    tracemalloc.start()
    try:
        assert len(list(shapes.containing(lats, lons))) == 4_000
        assert tracemalloc.get_traced_memory()[1] < 16 * 1_048_576
    finally:
        tracemalloc.stop()
