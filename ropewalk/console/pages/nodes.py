"""The nodes page: each node's leaderships and lag, whether it can safely be stopped, and where replicas are.

Checked by: tests/console/test_cluster_pages.py
"""

from collections.abc import Mapping, Sequence

import msgspec

from ropewalk.console.cluster import BEHIND_RECORDS, NodeNote, Picture, in_the_way, listed
from ropewalk.console.formatting import DASH, lasting, number, pluralize, size
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.markup import Child, Markup, el, joined, with_code
from ropewalk.console.masking import masked_text
from ropewalk.console.pages.request import Asked, Desk, asks
from ropewalk.console.replica_map import replica_map


class NodeView(msgspec.Struct, frozen=True):
    """A row of the nodes table. `in_the_way` lists partitions that would refuse writes if the node stopped."""

    name: str
    url: str
    silent_s: int
    is_drained: bool
    leads: int
    copies: int
    behind: int
    disk_bytes: int
    disk_free: int
    in_the_way: Sequence[str]
    region: str = ""
    warnings: Sequence[str] = ()
    adding: Sequence[str] = ()
    surplus: Sequence[str] = ()
    is_emptied: bool = False
    release: str = ""


async def show(desk: Desk, _: Asked) -> Shown:
    """Return the page that lists all nodes."""
    picture = await desk.watch.look()
    leads, behind = _counts(picture)
    releases = {each.node or each.name: each.release for each in desk.cluster.known_members}
    views = [
        NodeView(
            node.name, node.url, node.silent_s, node.is_drained, leads.get(node.name, 0), len(node.partitions),
            behind.get(node.name, 0), node.disk_bytes, node.disk_free, in_the_way(picture, node.name),
            node.region, () if node.silent_s else node.warnings, node.adding, node.surplus, node.is_emptied,
            releases.get(node.node or node.name, node.release),
        )
        for node in picture.nodes
    ]  # fmt: skip
    rows = [_row(view, node, picture) for view, node in zip(views, picture.nodes, strict=True)]
    titles = ("Node", "State", "Leads", "Behind", "Free disk", "May it stop now?", "")
    lead = (
        f"This page comes from {picture.asked}." if len(views) > 1 else "This node is alone. `--nodes 3` runs three."
    )
    body = joined([heading("Nodes", lead=with_code(lead)), table(titles, rows, caption="Nodes", numbers=(2, 3, 4))])
    sections = [Section("nodes", body, "whole")]
    if picture.is_spread:
        sections.append(Section("replicas", replica_map(picture), "whole"))
    return Shown("Nodes", views, sections, "nodes")


def _counts(picture: Picture) -> tuple[Mapping[str, int], Mapping[str, int]]:
    """Return each node's number of leaderships, and its total replica lag in records."""
    leads: dict[str, int] = {}
    behind: dict[str, int] = {}
    for each in (each for service in picture.services for each in service.partitions):
        leads[each.leader] = leads.get(each.leader, 0) + 1
        for copy in each.copies:
            behind[copy.node] = behind.get(copy.node, 0) + (copy.behind if copy.behind > BEHIND_RECORDS else 0)
    return leads, behind


def _row(view: NodeView, node: NodeNote, picture: Picture) -> Sequence[Child]:
    disk = f"{size(view.disk_free)} of {size(view.disk_bytes)}" if view.disk_bytes else DASH
    region = [el("small", view.region)] if view.region else []
    url = [el("small", el("a", view.url, href=f"{view.url}/console"))] if view.url else []
    release = [el("small", f"Ropewalk {view.release}")] if view.release else []
    name = joined([view.name, *region, *release, *url])
    can_drain = len(picture.nodes) > 1 and not view.silent_s
    act = None
    if can_drain and view.is_drained:
        act = asks("Take it back…", "back", {"node": view.name})
    elif can_drain:
        act = asks("Drain…", "drain", {"node": view.name})
    if can_drain and picture.is_spread and not view.is_emptied:
        act = el("div", act, asks("Empty…", "empty", {"node": view.name}), class_="act")
    return (
        name,
        _state(view),
        view.leads,
        number(view.behind) if view.behind else DASH,
        disk,
        _may_stop(view, node),
        act,
    )


def _state(view: NodeView) -> Markup:
    if view.silent_s:
        return el("span", f"no answer for {lasting(view.silent_s)}", class_="state bad")
    text = "drained: leads nothing" if view.is_drained else "up"
    if view.is_emptied:
        text = f"emptying: {pluralize(view.copies, 'replica')} left" if view.copies else "empty"
    state = el("span", text, class_="state")
    return joined([state, *(el("small", with_code(masked_text(warning))) for warning in view.warnings)])


def _may_stop(view: NodeView, node: NodeNote) -> str:
    if view.silent_s:
        return "It gives no answer."
    if view.is_emptied:
        return "Wait until it is empty." if view.copies else "Yes, it has no replica."
    if not view.in_the_way:
        return "Yes, its leads are drained." if view.is_drained or not view.leads else "Yes, after you drain it."
    if len(view.in_the_way) == len(node.partitions):
        return "No: all its partitions would stop."
    more = len(view.in_the_way) - 3
    rest = f" and {pluralize(more, 'other')}" if more > 0 else ""
    return f"No: {listed(view.in_the_way[:3])}{rest} would stop."
