"""The page of `ropewalk demo media`: the video, and the nodes with the traffic between them.

Checked by: tests/systems/media/test_demo.py
"""

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.console import Markup, el, pluralize

SOURCES: Final = {"disk": "its own disk", "peer": "another edge", "origin": "the publisher"}
"""Where an edge node gets a segment from, by its name in the Cache-Status header."""

_PLACES: Final = ((220, 45), (70, 185), (220, 185), (370, 185))
_VIEWERS: Final = (220, 325)
_RADIUS: Final = 36
_BYTES_PER_PX: Final = 400_000


class DemoNode(msgspec.Struct):
    """A node, with the bytes that it has sent to viewers by source: in all, and in the last interval."""

    name: str
    url: str
    is_up: bool = True
    sent: Counter[str] = msgspec.field(default_factory=Counter)
    recent: Counter[str] = msgspec.field(default_factory=Counter)


def sections(nodes: Sequence[DemoNode], figures: Mapping[str, int]) -> dict[str, list[Markup]]:
    """Return the page's sections. The first node is the publisher."""
    killed = sum(not node.is_up for node in nodes)
    title = (
        f"One video, with {killed} of its {len(nodes)} nodes killed"
        if killed
        else f"One video from {pluralize(len(nodes), 'node')}"
    )
    lead = (
        "An edge node and the publisher are killed midway. Viewers switch nodes, and verify each segment's SHA-256."
    )
    facts = [el("div", el("dt", name), el("dd", f"{figure:,}")) for name, figure in figures.items()]
    circles = [_circle(node.name, place, is_up=node.is_up) for node, place in zip(nodes, _PLACES, strict=True)]
    states = ", ".join(f"{node.name} is {'up' if node.is_up else 'killed'}" for node in nodes)
    links = [el("line", x1=_PLACES[0][0], y1=_PLACES[0][1], x2=x, y2=y) for x, y in _PLACES[1:]]
    drawing = [*links, *_traffic(nodes), *circles, _circle("viewers", _VIEWERS, is_up=True)]
    return {
        "head": [el("h1", title), el("p", lead, class_="lead"), el("dl", facts, class_="facts")],
        # This section never changes, so live updates don't restart the player.
        "video": [el("iframe", src="/video", title="The video", allow="autoplay *; fullscreen *")],
        "nodes": [
            el("h2", "Where each edge gets its segments now"),
            el("div", [el("span", el("i", class_=kind), text) for kind, text in SOURCES.items()], class_="key"),
            el("svg", drawing, viewBox="0 0 440 370", role="img", aria_label=states),
        ],
    }


def _circle(name: str, place: tuple[int, int], *, is_up: bool) -> Markup:
    x, y = place
    texts = (
        [el("text", name, x=x, y=y + 4)]
        if is_up
        else [el("text", name, x=x, y=y - 2), el("text", "killed", x=x, y=y + 13)]
    )
    return el("g", el("circle", cx=x, cy=y, r=_RADIUS), texts, class_=None if is_up else "killed")


def _traffic(nodes: Sequence[DemoNode]) -> Iterator[Markup]:
    for node, place in zip(nodes, _PLACES, strict=True):
        for source, aside in zip(SOURCES, (0, 18, -18), strict=True):
            if node.is_up and (size := node.recent[source]):
                yield _arrow(place, _VIEWERS, source, size, aside=aside)
                if source == "origin":
                    yield _arrow(_PLACES[0], place, source, size, aside=0)


def _arrow(start: tuple[int, int], end: tuple[int, int], source: str, size: int, *, aside: int) -> Markup:
    """Draw an arrow between two circles, as wide as its traffic."""
    half, tail = min(8, 1 + size // _BYTES_PER_PX // 2), _RADIUS + 4
    head, tip = half + 5, round(math.dist(start, end)) - tail
    angle = math.degrees(math.atan2(end[1] - start[1], end[0] - start[0]))
    return el(
        "path",
        d=f"M{tail} {-half}H{tip - head}V{-head}L{tip} 0L{tip - head} {head}V{half}H{tail}Z",
        transform=f"translate({start[0]} {start[1]}) rotate({angle:.0f}) translate(0 {aside})",
        class_=source,
    )
