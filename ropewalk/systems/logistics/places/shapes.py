"""Geofence shapes, and vectorized tests of which points they contain.

Only operations whose results IEEE 754 prescribes are used, so every process gets the same result.

Not given:  which side a point on the border itself is on; polygons across the antimeridian: GeoJSON cuts them in two,
            as a MultiPolygon.
Checked by: tests/systems/logistics/places/test_shapes.py
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Annotated, ClassVar, Final

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.systems.logistics.distance import DEGREE_M, cosine, metres_between
from ropewalk.systems.logistics.places.limits import COMPARED_MAX, POSITIONS_MAX

Numbers = NDArray[np.float64]
Ring = Annotated[tuple[Annotated[tuple[float, ...], msgspec.Meta(min_length=2)], ...], msgspec.Meta(min_length=4)]

_POLAR: Final = 89.0


class Polygon(msgspec.Struct, frozen=True, tag="Polygon"):
    """A GeoJSON polygon: its border, and then its holes. Positions are longitude and latitude in degrees."""

    allows_other_fields: ClassVar[bool] = True
    """Unknown fields are allowed, since map programs add `bbox` and `crs`."""

    coordinates: Annotated[tuple[Ring, ...], msgspec.Meta(min_length=1)]


class MultiPolygon(msgspec.Struct, frozen=True, tag="MultiPolygon"):
    """Several GeoJSON polygons that form one geofence. They may overlap."""

    allows_other_fields: ClassVar[bool] = True
    coordinates: Annotated[
        tuple[Annotated[tuple[Ring, ...], msgspec.Meta(min_length=1)], ...], msgspec.Meta(min_length=1)
    ]


class Circle(msgspec.Struct, frozen=True, tag="Point"):
    """A circular geofence: a GeoJSON point, and a radius in `metres`."""

    allows_other_fields: ClassVar[bool] = True
    coordinates: Annotated[tuple[float, ...], msgspec.Meta(min_length=2)]
    metres: Annotated[float, msgspec.Meta(gt=0, le=20_000_000)]


Shape = Polygon | MultiPolygon | Circle


def fault_of(shape: Shape) -> str:
    """Return why a shape is invalid, or an empty string if it is valid."""
    rings = [ring for polygon in _polygons(shape) for ring in polygon]
    positions = [shape.coordinates] if isinstance(shape, Circle) else [each for ring in rings for each in ring]
    if len(positions) > POSITIONS_MAX:
        return f"The polygon has {len(positions)} positions. Use at most {POSITIONS_MAX}."
    for lon, lat, *_ in positions:
        if not (abs(lon) <= 180 and abs(lat) <= 90):
            return f"The position {lon}, {lat} is not on the earth. The longitude comes first."
    if any(ring[0] != ring[-1] for ring in rings):
        return "A ring of the polygon is not closed. Its last position must be its first."
    return ""


def ambiguous_edge(shape: Shape) -> tuple[float, float] | None:
    """Return the longitudes of an edge that would be shorter across the antimeridian, or None.

    Edges along a pole, or from -180 to 180, are how GeoJSON draws a cap or a band around the earth.
    """
    for ring in (ring for polygon in _polygons(shape) for ring in polygon):
        for (from_lon, from_lat, *_), (to_lon, to_lat, *_) in pairwise(ring):
            if 180 < abs(to_lon - from_lon) < 360 and abs(from_lat + to_lat) != 180:
                return from_lon, to_lon
    return None


class Shapes:
    """A set of shapes, with bounding boxes that quickly rule out most points."""

    def __init__(self, shapes: Sequence[Shape]) -> None:
        self._shapes = shapes
        self._edges = [[_edges(polygon) for polygon in _polygons(each)] for each in shapes]
        self._boxes = np.array([_box(each) for each in shapes]).reshape(-1, 4).T

    def changed(self, place: int, shape: Shape) -> Shapes:
        """Return a copy with the shape at index `place` replaced, or appended if that is past the end."""
        only, changed = Shapes([shape]), Shapes([])
        changed._shapes = [*self._shapes[:place], shape, *self._shapes[place + 1 :]]
        changed._edges = [*self._edges[:place], *only._edges, *self._edges[place + 1 :]]
        changed._boxes = np.hstack((self._boxes[:, :place], only._boxes, self._boxes[:, place + 1 :]))
        return changed

    def containing(self, lats: Numbers, lons: Numbers) -> Iterator[tuple[int, int]]:
        """Yield the index pair (point, shape) for each shape that contains a point."""
        south, west, north, east = self._boxes
        step = max(1, COMPARED_MAX // max(1, len(self._shapes)))
        for start in range(0, lats.size, step):
            lat, lon = lats[start : start + step], lons[start : start + step]
            across, up = lon[:, None], lat[:, None]
            points, shapes = np.nonzero((up >= south) & (up <= north) & (across >= west) & (across <= east))
            for shape in np.unique(shapes).tolist():
                near = points[shapes == shape]
                some = max(1, COMPARED_MAX // max([1, *[edges.shape[1] for edges in self._edges[shape]]]))
                for first in range(0, near.size, some):
                    part = near[first : first + some]
                    within = part[self._contains(shape, lat[part], lon[part])]
                    yield from ((start + point, shape) for point in within.tolist())

    def is_near(self, place: int, lat: float, lon: float, metres: float) -> bool:
        """Return whether a point outside the shape at index `place` is within `metres` of its border."""
        shape = self._shapes[place]
        if isinstance(shape, Circle):
            return bool(metres_between(lat, lon, shape.coordinates[1], shape.coordinates[0]) <= shape.metres + metres)
        # Over such distances the earth is flat. The point is the origin, and the unit is a degree of latitude.
        from_lon, from_lat, to_lon, to_lat = np.hstack(self._edges[place])
        half, scale = (to_lon - from_lon) / 2, cosine(lat)
        x, y = ((from_lon + half - lon + 180) % 360 - 180 - half) * scale, from_lat - lat
        dx, dy = 2 * half * scale, to_lat - from_lat
        share = np.clip(-(x * dx + y * dy) / np.maximum(dx * dx + dy * dy, 1e-30), 0, 1)
        x, y = x + share * dx, y + share * dy
        return bool(np.sqrt((x * x + y * y).min()) * DEGREE_M <= metres)

    def _contains(self, place: int, lat: Numbers, lon: Numbers) -> NDArray[np.bool_]:
        """Return a mask of the points inside a shape."""
        shape = self._shapes[place]
        if isinstance(shape, Circle):
            return np.asarray(metres_between(lat, lon, shape.coordinates[1], shape.coordinates[0]) <= shape.metres)
        return np.asarray(np.any([_encloses(edges, lat, lon) for edges in self._edges[place]], axis=0))


def _encloses(edges: Numbers, lat: Numbers, lon: Numbers) -> NDArray[np.bool_]:
    """Return a mask of the points inside a polygon, by casting a ray to the east."""
    up = lat[:, None]
    # Few edges are as far north as a point, and only they need more than a comparison. None of them is horizontal.
    points, spans = np.nonzero((edges[1] > up) != (edges[3] > up))
    from_lon, from_lat, to_lon, to_lat = edges[:, spans]
    crossing = from_lon + (lat[points] - from_lat) * ((to_lon - from_lon) / (to_lat - from_lat))
    return np.asarray(np.bincount(points[lon[points] < crossing], minlength=lat.size) % 2 == 1)


def _polygons(shape: Shape) -> Sequence[Sequence[Ring]]:
    """Return the rings of each polygon in a shape. A circle has none."""
    if isinstance(shape, Circle):
        return ()
    return (shape.coordinates,) if isinstance(shape, Polygon) else shape.coordinates


def _edges(rings: Sequence[Ring]) -> Numbers:
    """Return the endpoints of a polygon's edges."""
    return np.array([(*one[:2], *other[:2]) for ring in rings for one, other in pairwise(ring)], float).T


def _box(shape: Shape) -> tuple[float, float, float, float]:
    """Return a shape's bounding box as south, west, north and east."""
    if not isinstance(shape, Circle):
        border = [each[:2] for polygon in _polygons(shape) for each in polygon[0]]
        lons, lats = zip(*border, strict=True)
        return min(lats), min(lons), max(lats), max(lons)
    lon, lat = shape.coordinates[:2]
    # A little more than needed, which costs nothing but a comparison.
    up = 1.01 * shape.metres / DEGREE_M
    farthest = abs(lat) + up
    if farthest >= _POLAR:
        return lat - up, -180.0, lat + up, 180.0
    along = 1.01 * metres_between(0.0, 0.0, up, 0.0) / metres_between(farthest, 0.0, farthest, 1.0)
    west, east = lon - along, lon + along
    return (lat - up, -180.0, lat + up, 180.0) if west < -180 or east > 180 else (lat - up, west, lat + up, east)
