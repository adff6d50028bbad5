"""The overview page: current alerts, each app, the partitions, and what changed in the last 15 minutes.

Checked by: tests/console/test_pages.py, test_browser.py
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from ropewalk.console.alerts import SHOWN, Facts, Need, Rule, in_order
from ropewalk.console.charts import URGENT, WARNING, chart, strand_key, strands
from ropewalk.console.cluster import SLOT_S, SLOTS, NodeNote, Picture, ServiceView, listed
from ropewalk.console.formatting import clock, first_word, number, pluralize
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined, link, with_code
from ropewalk.console.masking import masked_text
from ropewalk.console.messages import Action, Change, ListActions, ListChanges
from ropewalk.console.pages.extension import extensions_of
from ropewalk.console.pages.request import Asked, Desk, ask_link
from ropewalk.console.pages.systems import panels_of
from ropewalk.coordination.jobs.messages import JobPage, JobState, ListJobs
from ropewalk.coordination.jobs.owners import WORKFLOW_QUEUES, owner_of
from ropewalk.errors import RopewalkError
from ropewalk.runtime.service.panels import Panel

_WINDOW_NS: Final = SLOT_S * SLOTS * 10**9
_HAPPENED: Final = 12
_ROPES: Final = 128


class Overview(msgspec.Struct, frozen=True):
    """The overview page's data. `more` counts the alerts that are not listed."""

    needs: Sequence[Need]
    more: int
    services: Sequence[ServiceView]
    changes: Sequence[Change]
    actions: Sequence[Action]
    writes_per_s: Sequence[int]
    slow_ms: Sequence[int]
    systems: dict[str, Panel]
    apps: dict[str, object] = {}


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the overview page."""
    facts = await desk.facts(asked.entered.caller)
    picture = facts.picture
    found = facts.needs
    needs = in_order([each[:SHOWN] for each in found.values()])
    hidden = sum(max(0, len(each) - SHOWN) for each in found.values())
    changes: list[Change] = []
    actions: list[Action] = []
    since_ns = picture.time_ns - _WINDOW_NS
    if desk.own is not None:
        changes = await desk.read_own(ListChanges(since_ns, _HAPPENED), list[Change])
        changes += [each for each in _got_stuck(facts) if each.time_ns >= since_ns]
        latest = await desk.read_own(ListActions(limit=_HAPPENED), list[Action])
        actions = [each for each in latest if each.time_ns >= since_ns]
    parts = [part for each in extensions_of(desk) for part in await each.overview(desk, asked)]
    changes += [each for part in parts for each in part.changes if each.time_ns >= since_ns]
    apps = {part.service: part.data for part in parts}
    writes, slow_ms = _together(picture)
    panels = await panels_of(desk, asked.entered.caller)
    data = Overview(needs, hidden, picture.services, changes, actions, writes, slow_ms, panels, apps)
    total = len(needs) + hidden
    title = f"{first_word(total)} thing{'' if total == 1 else 's'} need{'s' if total == 1 else ''} you"
    title = title if total else "Nothing needs you"
    side = [Section("rates", _rates(data, picture), "side"), Section("happened", _happened(data, picture), "side")]
    may_follow = partial(desk.permissions.may_follow, asked.entered.caller)
    sections = [
        Section("now", _needs(title, data, picture, found, may_follow)),
        Section("refused", await _refused_jobs(desk, asked)),
        *(each for part in parts for each in part.sections),
        Section("services", _services(picture)),
        *(side[::-1] if parts else side),
    ]
    if panels:
        sections.append(Section("systems", _systems(panels), "whole"))
    return Shown(f"{total} need{'s' if total == 1 else ''} you" if total else "All well", data, sections)


async def _refused_jobs(desk: Desk, asked: Asked) -> Markup:
    """Return a count of each service's refused jobs. A refusal is a result, so it is no alert."""
    lines = []
    for service in desk.sources.jobs if desk.permissions.may_open(asked.entered.caller, "jobs") else ():
        with suppress(RopewalkError):
            query = ListJobs(state=JobState.REJECTED, limit=ROWS_PAGE)
            page: JobPage = await desk.sources.ask_jobs(service, query, JobPage)
            # A workflow or a saga handles the refusal of its step.
            own = [
                each
                for each in page.items
                if not (each.id.startswith(WORKFLOW_QUEUES) or owner_of(each.id, each.queue))
            ]
            if own:
                count = f"{'At least ' * (page.next is not None)}{pluralize(len(own), 'job')}"
                listed = link("jobs", service=service, state="rejected")
                lines.append(
                    el("p", el("a", f"{count} of {service} ended with a refusal", href=listed), class_="lead")
                )
    return joined(lines)


def _got_stuck(facts: Facts) -> Iterator[Change]:
    """Yield a change for each currently stuck saga and workflow, dated when it got stuck."""
    for saga in facts.stuck:
        id_ = saga.summary.id
        yield Change(saga.summary.since_ns, f"Saga {id_} got stuck", link("sagas", id_, service=saga.service))
    for group in facts.stuck_runs:
        subject = f"Workflow {group.oldest.id}" if group.count == 1 else group.counted
        yield Change(group.latest_ns, f"{subject} got stuck")


def _need(need: Need, may_follow: Callable[[str], bool]) -> Markup:
    title, means = with_code(need.title), with_code(need.means)
    if may_follow(need.link):
        title = el("a", title, href=need.link)
    else:
        means = joined([means, " Your role may not see the details."])
    acts = [(label, address) for label, address in need.acts if may_follow(address)]
    return el(
        "li",
        URGENT if need.is_urgent else WARNING,
        el("strong", title),
        el("small", means),
        el("span", [ask_link(*act, is_first=not place) for place, act in enumerate(acts)], class_="act"),
    )


def _needs(
    title: str, data: Overview, picture: Picture, found: dict[Rule, list[Need]], may_follow: Callable[[str], bool]
) -> Markup:
    items = [_need(each, may_follow) for each in data.needs]
    if data.more:
        rule = max(found, key=lambda each: len(found[each]))
        where = link("sagas", state="stuck") if rule.place == "sagas" else link(rule.place)
        told = f"And {number(data.more)}{' or more' if len(found[rule]) == ROWS_PAGE else ''} more"
        shown = el("a", told, href=where) if rule.place and may_follow(where) else told
        items.append(el("li", WARNING, el("strong", shown), el("small", rule.name)))
    return joined([heading(title, lead=_state(picture)), el("ul", items, class_="needs") if items else None])


def _state(picture: Picture) -> str:
    """Summarise write availability and replica health in a sentence or two."""
    partitions = [each for service in picture.services for each in service.partitions]
    refusing = [each.log for each in partitions if each.trouble]
    if refusing:
        accepting = len(partitions) - len(refusing)
        writes = (
            f"{pluralize(accepting, 'partition')} of {len(partitions)} accept{'s' if accepting == 1 else ''} writes."
        )
    elif len(partitions) == 1:
        writes = "The only partition accepts writes."
    else:
        writes = f"All {number(len(partitions))} partitions accept writes."
    if len(picture.nodes) == 1:
        return f"{writes} This node is alone: while it is stopped, nobody is served."
    least = min([each.up_to_date for each in partitions], default=0)
    most = max([len(each.copies) for each in partitions], default=0)
    if picture.is_spread:
        return f"{writes} Each has at least {pluralize(least, 'copy', 'copies')} up to date."
    copies = pluralize(most, "copy", "copies")
    return f"{writes} Each has {'all' if least == most else f'at least {least}'} of its {copies} up to date."


def _together(picture: Picture) -> tuple[list[int], list[int]]:
    """Merge all nodes' chart points, by summing the write rates and taking the highest latency."""
    last = max([node.slot for node in picture.nodes], default=0)
    writes, slow_ms = [0] * SLOTS, [0] * SLOTS
    longest = max([_add(node, last, writes, slow_ms) for node in picture.nodes], default=0)
    return writes[SLOTS - longest :], slow_ms[SLOTS - longest :]


def _add(node: NodeNote, last: int, writes: list[int], slow_ms: list[int]) -> int:
    end = SLOTS - (last - node.slot)
    for place, (count, slow) in enumerate(zip(node.writes, node.slow_ms, strict=True), start=end - len(node.writes)):
        if 0 <= place < SLOTS:
            writes[place] += count
            slow_ms[place] = max(slow_ms[place], slow)
    return min(SLOTS, SLOTS - end + len(node.writes))


def _rates(data: Overview, picture: Picture) -> Markup:
    marks = [(each.time_ns, each.told) for each in data.changes if each.told.endswith("stopped answering")]

    def figure(name: str, points: Sequence[int], *, is_log: bool) -> Markup:
        now, most = (points[-1], max(points)) if points else (0, 0)
        told = f"{name}: {number(now)} now, at most {number(most)} in the last 15 minutes"
        head = el("div", el("span", name, class_="quiet"), el("b", number(now)), class_="figure")
        return joined([head, chart(points, told=told, time_ns=picture.time_ns, marks=marks, is_log=is_log)])

    return joined(
        [
            el("h2", "Partitions, last 15 minutes" if data.apps else "Last 15 minutes"),
            figure("Writes a second", data.writes_per_s, is_log=False),
            figure("Slowest 1 in 100, ms", data.slow_ms, is_log=True),
        ]
    )


def _services(picture: Picture) -> Markup:
    names = [node.name for node in picture.nodes]
    order: Child = f"top to bottom: {', '.join(names[:7])}" if len(names) > 1 else None
    if picture.is_spread:
        order = el("a", "on which nodes?", href=f"{link('nodes')}#replicas")
    key = el(
        "div",
        strand_key("leads", "leads"),
        strand_key("copy", "copy"),
        strand_key("behind", "behind"),
        el("span", order) if order else None,
        class_="key",
    )
    return joined([el("div", el("h2", "Services"), key, class_="head"), services_table(picture.services)])


def services_table(services: Sequence[ServiceView]) -> Markup:
    """Return a table of services, with a replica diagram for each partition."""
    rows: list[Sequence[Child]] = [
        (
            el("a", service.name, href=link("services", service.name)),
            el(
                "div",
                [_rope(service, place) for place in range(min(_ROPES, len(service.partitions)))],
                class_="ropes",
            ),
            number(service.per_s),
            number(service.slow_ms),
            number(service.waiting),
        )
        for service in services
    ]
    titles = ("Service", "Partitions, a strand for each copy", "Writes/s", "p99, ms", "Waiting")
    return table(titles, rows, caption="Services", numbers=(2, 3, 4))


def _rope(service: ServiceView, place: int) -> Markup:
    partition = service.partitions[place]
    behind = [copy.node for copy in partition.copies if not copy.is_up_to_date]
    told = f"{partition.log}: {f'led by {partition.leader}' if partition.leader else 'led by nobody'}"
    told += f"; {listed(behind)} {'is' if len(behind) == 1 else 'are'} behind" if behind else ""
    address = f"{link('services', service.name)}#p{partition.partition}"
    return el("a", strands(partition), href=address, title=told, aria_label=told)


def _happened(data: Overview, picture: Picture) -> Markup:
    entries: list[tuple[int, Markup]] = [(each.time_ns, _told_change(each)) for each in data.changes]
    entries += [(each.time_ns, told_action(each)) for each in data.actions]
    entries.sort(key=lambda entry: -entry[0])
    items = [el("li", clock(at, picture.time_ns), el("span", told)) for at, told in entries[:_HAPPENED]]
    nothing = el("p", "No failover or operator action in the last 15 minutes.", class_="quiet")
    return joined([el("h2", "What happened"), el("ol", items, class_="feed") if items else nothing])


def _told_change(change: Change) -> Markup:
    told = masked_text(change.told)
    return el("a", told, href=change.link) if change.link else joined([told])


def told_action(action: Action) -> Markup:
    """Render an operator action as a sentence: who did what, and why."""
    result = action.result or f"{action.what} {action.subject}: no result is known"
    subject = el("a", result, href=action.link) if action.link else result
    return joined(
        [f"{action.who}: ", subject, " " if action.why else None, el("q", action.why) if action.why else None]
    )


def _systems(panels: dict[str, Panel]) -> Markup:
    shown = [
        el(
            "a",
            el("small", name.capitalize()),
            el("b", panel.headline, class_="flag" if panel.needs_look else None),
            el("small", panel.told),
            href=link("systems", name),
        )
        for name, panel in panels.items()
    ]
    return joined([el("h2", "Systems"), el("div", shown, class_="systems")])
