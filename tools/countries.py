"""The generator of `countries.json`, the map's outlines, from Natural Earth's countries.

    npm pack world-atlas@2.0.2 && tar xzf world-atlas-2.0.2.tgz
    python -m tools.countries < package/countries-110m.json > countries.json

The atlas is TopoJSON. The result has two paths as SVG writes them: `land` to fill, and `borders` to draw. Their unit
is a hundredth of a degree of the Mercator projection, y downwards.

Checked by: tests/systems/logistics/map/test_page.py
"""

import sys
from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, pairwise
from math import asinh, degrees, radians, tan
from typing import Final

import msgspec

_LAT_MAX: Final = 85.0
"""The latitude at which to clip, since the Mercator projection can't show the poles."""

_Point = tuple[int, int]


class _Transform(msgspec.Struct):
    scale: tuple[float, float]
    translate: tuple[float, float]


class _Shape(msgspec.Struct):
    type: str
    arcs: list[object] = []
    geometries: list[_Shape] = []


class Atlas(msgspec.Struct):
    """A TopoJSON atlas: shared arcs, and shapes that refer to them by index. ~N is arc N reversed."""

    arcs: list[list[_Point]]
    transform: _Transform
    objects: dict[str, _Shape]


def outlines(atlas: Atlas) -> dict[str, str]:
    """Return the coasts as closed paths, and the borders on land as open ones."""
    lines = [list(_projected(atlas.transform, arc)) for arc in atlas.arcs]
    rings = list(_rings(atlas.objects["land"]))
    coasts = {number if number >= 0 else ~number for ring in rings for number in ring}
    land = [[*chain(*[lines[each] if each >= 0 else lines[~each][::-1] for each in ring])] for ring in rings]
    borders = [line for number, line in enumerate(lines) if number not in coasts]
    return {"land": "".join(f"{path}z" for path in map(_path, land) if path), "borders": "".join(map(_path, borders))}


def _projected(transform: _Transform, arc: Sequence[_Point]) -> Iterator[_Point]:
    (across, up), (west, south) = transform.scale, transform.translate
    for x, y in accumulate(arc, lambda one, other: (one[0] + other[0], one[1] + other[1])):
        lat = max(-_LAT_MAX, min(_LAT_MAX, y * up + south))
        yield round(100 * (x * across + west)), round(-100 * degrees(asinh(tan(radians(lat)))))


def _rings(shape: _Shape) -> Iterator[list[int]]:
    """Yield the rings of a shape, each as a list of arc indexes."""
    for each in shape.geometries:
        yield from _rings(each)
    polygons = shape.arcs if shape.type == "MultiPolygon" else [shape.arcs]
    yield from msgspec.convert([ring for polygon in polygons for ring in polygon], list[list[int]])  # type: ignore[attr-defined]


def _path(points: Sequence[_Point]) -> str:
    (x, y), *_ = points
    # A ring that crosses the antimeridian goes on beyond it, and doesn't come back from the other side of the map.
    steps = [((new[0] - old[0] + 18_000) % 36_000 - 18_000, new[1] - old[1]) for old, new in pairwise(points)]
    moves = " ".join(f"{across} {down}" for across, down in steps if across or down)
    # A path without a line would be invalid, and browsers ignore all that follows it.
    return f"M{x} {y}l{moves}" if moves else ""


if __name__ == "__main__":
    found = outlines(msgspec.json.decode(sys.stdin.buffer.read(), type=Atlas))
    sys.stdout.buffer.write(msgspec.json.encode(found) + b"\n")
