"""The story's timeline: a row for each process and each order, with outages shaded across all rows.

Horizontal positions are percentages, so the drawing fits any width and its text keeps its size.

Checked by: tests/systems/test_story.py
"""

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple

from ropewalk.console import Markup, el
from ropewalk.host import now_ns
from ropewalk.systems.story_page.journal import Journal, OrderHistory, Step

SYSTEMS: Final = ("shop", "bank", "warehouse", "carrier")

_STAGES: Final = (
    ("paying", Step.CLICKED, Step.PAID),
    ("paid", Step.PAID, Step.PACKED),
    ("packed", Step.PACKED, Step.SHIPPED),
    ("shipped", Step.SHIPPED, Step.DELIVERED),
)
_SECOND_NS: Final = 10**9
_EXPECTED_NS: Final = 20 * _SECOND_NS
"""The axis grows by this much at a time while the story runs, so that rows don't move constantly."""

_LABEL_X: Final = -92
_AXIS_PX: Final = 22
_SYSTEM_PX: Final = 20
_ORDER_PX: Final = 15
_ORDERS_Y: Final = _AXIS_PX + len(SYSTEMS) * _SYSTEM_PX + 10


class _Axis(NamedTuple):
    began_ns: int
    latest_ns: int
    length_ns: int

    def x(self, time_ns: int) -> str:
        return f"{max(0, time_ns - self.began_ns) / self.length_ns:.2%}"

    def bar(self, start_ns: int, end_ns: int | None, *, y: int, height: int, kind: str) -> Markup:
        width = self.x(self.began_ns + (end_ns or self.latest_ns) - start_ns)
        return el("rect", x=self.x(start_ns), width=width, y=y, height=height, class_=kind)


def timeline(journal: Journal, orders: Mapping[int, OrderHistory], *, rows: int) -> list[Markup]:
    """Draw the legend, the processes and some orders, by their numbers. There is room for `rows` orders."""
    latest_ns = journal.ended_ns or now_ns()
    began_ns = journal.began_ns or latest_ns
    elapsed_ns = max(1, latest_ns - began_ns)
    axis = _Axis(
        began_ns, latest_ns, elapsed_ns if journal.ended_ns else -(-elapsed_ns // _EXPECTED_NS) * _EXPECTED_NS
    )
    height = _ORDERS_Y + max(rows, len(orders)) * _ORDER_PX + 4
    drawing = el(
        "svg",
        [
            axis.bar(each.down_ns, each.back_ns, y=_AXIS_PX, height=height - _AXIS_PX, kind="outage")
            for each in journal.outages
        ],
        _grid(axis, height),
        _processes(journal, axis),
        [_order(axis, *each, y=_ORDERS_Y + row * _ORDER_PX) for row, each in enumerate(orders.items())],
        height=height,
        role="group",
        aria_label="Timeline",
    )
    kinds = [*(name for name, _, _ in _STAGES), "delivered", "down"]
    key = el("div", [el("span", el("i", class_=kind), kind) for kind in kinds], class_="key")
    return [el("div", el("h2", "Timeline"), key, class_="head"), el("div", drawing, class_="timeline")]


def stage_of(order: OrderHistory) -> str:
    """Return an order's stage, from `paid` to `delivered`."""
    if Step.DELIVERED in order.times_ns:
        return "delivered"
    return next(name for name, start, _ in reversed(_STAGES) if start in order.times_ns)


def _grid(axis: _Axis, height: int) -> Iterator[Markup]:
    length_s = axis.length_ns // _SECOND_NS
    for second in range(0, length_s + 1, 5 * (length_s // 35 + 1)):
        x = axis.x(axis.began_ns + second * _SECOND_NS)
        yield el("line", x1=x, x2=x, y1=_AXIS_PX - 4, y2=height)
        yield el("text", f"{second} s", x=x, y=12, text_anchor="middle")


def _processes(journal: Journal, axis: _Axis) -> Iterator[Markup]:
    for row, name in enumerate(SYSTEMS):
        y = _AXIS_PX + row * _SYSTEM_PX
        yield el("text", name.capitalize(), x=_LABEL_X, y=y + 14, class_="system")
        yield axis.bar(axis.began_ns, None, y=y + 9, height=2, kind="up")
        for outage in journal.outages:
            if outage.system == name:
                yield axis.bar(outage.down_ns, outage.back_ns, y=y + 4, height=12, kind="down")
                yield el("text", "kill -9", x=axis.x(outage.down_ns), dx=-4, y=y + 14, class_="kill")


def _order(axis: _Axis, number: int, order: OrderHistory, *, y: int) -> Markup:
    times_ns = order.times_ns
    delivered_ns = times_ns.get(Step.DELIVERED)
    return el(
        "a",
        el("title", f"Order {number}: {stage_of(order)}"),
        el("rect", width="100%", y=y, height=_ORDER_PX, class_="row"),
        el("text", f"Order {number}", x=_LABEL_X, y=y + 11),
        [
            axis.bar(times_ns[start], times_ns.get(end), y=y + 3, height=9, kind=name)
            for name, start, end in _STAGES
            if start in times_ns
        ],
        el("circle", cx=axis.x(delivered_ns), cy=y + 7.5, r=6, class_="delivered") if delivered_ns else None,
        href=f"/demo/order-{number}",
    )
