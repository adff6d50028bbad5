"""The picture of replica placement: a row for each node, a column for each partition.

                 bank
                 0 1 2 3
    node-1       ● ○   ○        ● leader    ○ follower    + being added    x surplus    △ not up to date
    node-2       ○ ● + x

Checked by: tests/console/test_without_replicas.py
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Final

from ropewalk.console.cluster import NodeNote, PartitionView, Picture
from ropewalk.console.formatting import number, pluralize
from ropewalk.console.layout import table
from ropewalk.console.markup import Child, Markup, el, joined, link

_STEP: Final = 20
"""The width and height of a cell, in pixels."""

_COLUMNS: Final = 40
"""Cells in one table, which then fits a window of 1,280 pixels."""

_NAME_COLUMNS: Final = 6
"""The room that a service's name takes."""

_PARTITIONS_MAX: Final = 200
"""Partitions drawn of one service. Its own page lists all."""

_MARKS: Final = {
    "leader": ("M3.500 10a6.500 6.500 0 1 0 13 0a6.500 6.500 0 1 0-13 0", "var(--sea)", "none"),
    "follower": ("M5.500 10a4.500 4.500 0 1 0 9 0a4.500 4.500 0 1 0-9 0", "none", "var(--sea)"),
    "being added": ("M10 4v12M4 10h12", "none", "var(--good)"),
    "surplus": ("M5 5l10 10M15 5L5 15", "none", "var(--quiet)"),
    "not up to date": ("M10 4l6 11H4z", "none", "var(--bad)"),
}
"""The outline, fill and stroke for each role. The shapes differ, so no meaning depends on colour."""


def replica_map(picture: Picture) -> Markup:
    """Draw where the replicas of all partitions are, and which of them are moving."""
    key = [el("span", _svg(1, _mark(role, 0), aria_hidden="true"), role) for role in _MARKS]
    adding, surplus = (sum(len(getattr(node, each)) for node in picture.nodes) for each in ("adding", "surplus"))
    moving = "No replica is moving."
    if adding or surplus:
        moving = (
            f"{pluralize(adding, 'replica')} to add, {number(surplus)} to drop. "
            "A surplus replica is dropped when its successors have caught up."
        )
    cut = [
        el("p", f"Only the first {_PARTITIONS_MAX} partitions of {each.name} are drawn.", class_="quiet")
        for each in picture.services
        if len(each.partitions) > _PARTITIONS_MAX
    ]
    head = el("div", el("h2", "Replicas"), el("div", key, class_="key"), class_="head")
    tables = [_table(picture, groups) for groups in _blocks(picture)]
    return joined([head, el("p", moving, class_="quiet"), tables, cut])


def roles_of(partition: PartitionView) -> Mapping[str, str]:
    """Return the role of each node that has a replica of a partition, or is about to."""
    roles = dict.fromkeys(partition.adding, "being added")
    for copy in partition.copies:
        if not copy.is_up_to_date:
            roles[copy.node] = "not up to date"
        else:
            roles[copy.node] = "leader" if copy.leads else "surplus" if copy.is_surplus else "follower"
    return roles


def _blocks(picture: Picture) -> Iterator[list[Sequence[PartitionView]]]:
    """Yield the groups of columns for each table. A group belongs to one service."""
    groups: list[Sequence[PartitionView]] = []
    used = 0
    for service in picture.services:
        for start in range(0, min(len(service.partitions), _PARTITIONS_MAX), _COLUMNS):
            group = service.partitions[start : start + _COLUMNS]
            width = max(len(group), _NAME_COLUMNS)
            if used + width > _COLUMNS:
                yield groups
                groups, used = [], 0
            groups.append(group)
            used += width
    if groups:
        yield groups


def _table(picture: Picture, groups: Sequence[Sequence[PartitionView]]) -> Markup:
    roles = [[roles_of(each) for each in group] for group in groups]
    rows: list[Sequence[Child]] = [
        [
            _name(node),
            *(
                _strip(group[0].service, group[0].partition, tuple(each.get(node.name, "") for each in by_node))
                for group, by_node in zip(groups, roles, strict=True)
            ),
        ]
        for node in picture.nodes
    ]
    caption = f"Replicas of {', '.join(f'{group[0].log} to {group[-1].partition}' for group in groups)}"
    return table(["Node", *map(_title, groups)], rows, caption=caption)


def _name(node: NodeNote) -> Markup:
    state = (
        "no answer" if node.silent_s else "" if not node.is_emptied else "emptying" if node.partitions else "empty"
    )
    return el("span", node.name, el("span", f" {state}", class_="quiet") if state else None, class_="state")


def _title(group: Sequence[PartitionView]) -> Markup:
    numbers = [
        el(
            "text",
            each.partition,
            x=place * _STEP + _STEP // 2,
            y=15,
            text_anchor="middle",
            font_size=10,
            fill="var(--bad)" if each.is_short else "currentColor",
            text_decoration="underline" if each.is_short else None,
        )
        for place, each in enumerate(group)
    ]
    name = group[0].service
    return joined(
        [el("div", el("a", name, href=link("services", name))), _svg(len(group), numbers, aria_hidden="true")]
    )


@lru_cache(1_024)
def _strip(service: str, first: int, roles: tuple[str, ...]) -> Markup:
    """Draw one node's roles in consecutive partitions."""
    labels = {place: f"{service}/{first + place}: {role}" for place, role in enumerate(roles) if role}
    stripes = "".join(f"M{place * _STEP} 0h{_STEP}v{_STEP}h-{_STEP}z" for place in range(0, len(roles), 2))
    marks = [_mark(roles[place], place, el("title", label)) for place, label in labels.items()]
    drawn = [el("path", d=stripes, fill="var(--faint)"), *marks]
    return _svg(len(roles), drawn, role="img", display="block", aria_label="; ".join(labels.values()) or "No replica")


def _mark(role: str, place: int, title: Child = None) -> Markup:
    outline, fill, stroke = _MARKS[role]
    at = f"translate({place * _STEP})"
    return el("path", title, d=outline, fill=fill, stroke=stroke, stroke_width=2, transform=at, pointer_events="all")


def _svg(columns: int, drawn: Child, **attributes: str) -> Markup:
    return el("svg", drawn, width=columns * _STEP, height=_STEP, **attributes)
