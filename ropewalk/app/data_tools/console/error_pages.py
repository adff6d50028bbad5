"""The pages of an app's errors: the list of their groups, and one group with its traceback and its work.

Checked by: tests/console/test_app_pages.py, test_bad_deploy.py
"""

from collections.abc import Sequence
from typing import Final

from ropewalk.app.data_tools.console.activity import ERRORS_KEPT_DAYS, AppActivity, recorders_of
from ropewalk.app.data_tools.console.deploys import deploy_before
from ropewalk.app.data_tools.console.timer_summaries import command_results, timer_result
from ropewalk.app.node.admin.failed_timers import TimerFilter, failed_timers
from ropewalk.console.alerts import Need, retry_runs_link
from ropewalk.console.cluster import Picture
from ropewalk.console.formatting import clock, number, pluralize, since
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined, link
from ropewalk.console.masking import masked_text
from ropewalk.console.pages.request import Asked, Desk, ask_link
from ropewalk.console.pages.search_results import Found, results_table, work_with_id
from ropewalk.coordination.jobs.messages import JobState, ListJobs
from ropewalk.coordination.workflows.messages import ListNewest
from ropewalk.coordination.workflows.state import State
from ropewalk.errors import NotAccepted
from ropewalk.http.problems import not_found
from ropewalk.observability.error_groups import AFFECTED_MAX, ErrorGroup
from ropewalk.observability.tracebacks import CapturedException, StackFrame

_DEPLOYS_SHOWN: Final = 20


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the error groups of all apps, of one app or function, or one group."""
    recorders = recorders_of(desk)
    if asked.path and (asked.path[0] not in recorders or len(asked.path) > 2):
        raise not_found("There is no such app here.")
    if len(asked.path) == 2:
        return await _show_group(desk, *asked.path)
    name, data = asked.get("function"), {}
    lead = f"Exceptions by function, type and line. A group is kept for {ERRORS_KEPT_DAYS} days after its last one."
    sections = [Section("head", heading(f"Errors of {name}" if name else "Errors", lead=lead), "whole")]
    for place, app in enumerate(asked.path or recorders):
        activity = await recorders[app].of_cluster()
        groups = data[app] = [
            each for each in activity.errors if not name or f"{each.function}.".startswith(f"{name}.")
        ]
        listed = errors_table(app, groups, activity) if groups else el("p", "None is recorded.", class_="lead")
        history = [
            el("li", clock(each.time_ns, activity.time_ns), el("span", each.describe(app)))
            for each in activity.events[::-1][:_DEPLOYS_SHOWN]
        ]
        deploys = joined([el("h2", "Deploys and restarts"), el("ol", history, class_="feed")])
        # A timer may also fail by a refusal, which has no group, or outlast its group.
        timers = command_results(app, await failed_timers(desk.sources.services[app], TimerFilter(name)))
        failed = [el("h2", "Failed timers"), results_table(timers, f"Failed timers of {app}")] if timers else []
        sections += [
            Section(f"errors-{place}", joined([el("h2", app), listed])),
            Section(f"timers-{place}", joined(failed)),
            Section(f"deploys-{place}", deploys, "side"),
        ]
    return Shown("Errors", data, sections, "errors")


def errors_table(app: str, groups: Sequence[ErrorGroup], activity: AppActivity) -> Markup:
    """Render error groups, each with a link to its page."""
    rows: list[Sequence[Child]] = [
        (
            [
                el("a", f"{each.type} in {each.function}", href=link("errors", app, each.id)),
                el("small", " · ".join(filter(None, [masked_text(each.message), each.location]))),
            ],
            [clock(each.first_ns, activity.time_ns), el("small", f"in {each.first_release[:12]}")],
            [clock(each.last_ns, activity.time_ns), el("small", f"in {each.last_release[:12]}")],
            number(each.count),
        )
        for each in groups
    ]
    listed = table(("Error", "First seen", "Last seen", "Count"), rows, caption=f"Errors of {app}", numbers=(3,))
    return el("div", listed, class_="errors")


async def failing_functions(desk: Desk, picture: Picture) -> list[Need]:
    """Return an alert for each function that keeps raising. Viewers see these, so they have no message or line."""
    entries = (each for node in picture.nodes if not node.silent_s for each in node.attention)
    subjects, needs = {each.subject for each in entries if each.kind == "errors"}, dict[str, Need]()
    for app, recorder in recorders_of(desk).items() if subjects else ():
        activity = await recorder.of_cluster()
        for group in activity.errors:
            if (subject := f"{app}/{group.kind}/{group.function}") in subjects and subject not in needs:
                title = f"The {group.kind} {group.function} keeps raising {group.type}"
                means = f"{pluralize(group.count, 'time')}. It began {_beginning(group, activity)}."
                needs[subject] = Need(title, means, link("errors", app, group.id), is_urgent=True)
    return [need for _, need in sorted(needs.items())]


def _beginning(group: ErrorGroup, activity: AppActivity) -> str:
    deploy = deploy_before(group, activity.events)
    if deploy is None or deploy.kind == "start":
        return f"in release {group.first_release}"
    what = "deploy of" if deploy.kind == "deploy" else "rollback to"
    return f"after the {what} {deploy.release}, {since(deploy.time_ns, activity.time_ns)} ago"


async def _show_group(desk: Desk, app: str, id_: str) -> Shown:
    recorder = recorders_of(desk)[app]
    activity, group = await recorder.of_cluster(), await recorder.error(id_)
    if group is None:
        raise not_found(f"No such error is recorded. A group is kept for {ERRORS_KEPT_DAYS} days after its last one.")
    try:
        work, retry = await _affected(desk, app, group)
    except NotAccepted:
        work, retry = [], None
    facts: dict[str, Child] = {
        "Count": number(group.count),
        "First seen": [clock(group.first_ns, activity.time_ns), el("small", _beginning(group, activity))],
        "Last seen": [clock(group.last_ns, activity.time_ns), el("small", f"in release {group.last_release}")],
        "Release on this node": recorder.code.meters.release,
    }
    title = f"{group.type} in {group.function}"
    head = [
        heading(title, " ", el("span", group.kind, class_="kind"), lead=masked_text(group.message) or group.location),
        el("dl", [el("div", el("dt", name), el("dd", value)) for name, value in facts.items()], class_="facts"),
    ]
    frames = [_exception(each, is_cause=bool(place)) for place, each in enumerate(group.traceback)]
    listed = [el("div", el("h2", "Affected work"), retry, class_="head"), results_table(work, "Affected work")]
    sections = [
        Section("head", joined(head), "whole"),
        Section("traceback", joined(frames), "whole"),
        Section("work", joined(listed if work else ()), "whole"),
    ]
    data = {"error": group, "deploy": deploy_before(group, activity.events), "work": work}
    return Shown(title, data, sections, "errors")


async def _affected(desk: Desk, app: str, group: ErrorGroup) -> tuple[list[Found], Markup | None]:
    """Return a group's latest jobs, runs or timers, and the button that retries those that have stopped.

    A restart forgets the group's own ids, so the function's failed jobs and stuck runs are added.
    """
    if group.kind in ("command", "handler"):
        failed = await failed_timers(desk.sources.services[app], TimerFilter(group.function, limit=ROWS_PAGE))
        timers = [timer_result(app, each) for each in failed.items if each.error.startswith(group.type)]
        address = link("act", "retry-timers", service=app, command=group.function)
        return timers[:AFFECTED_MAX], ask_link("Retry failed…", address)
    stopped, retry = [], None
    if group.kind == "job" and app in desk.sources.jobs:
        query = ListJobs(group.function, JobState.FAILED, limit=AFFECTED_MAX)
        page = await desk.sources.list_jobs(app, query)
        stopped = [each.id for each in page.items if each.error.startswith(f"{group.type}:")]
        retry = ask_link("Retry failed…", link("act", "retry-queue", service=app, name=group.function))
    elif group.kind in ("workflow", "step", "undo"):
        workflow, _, step = group.function.partition(".")
        address = retry_runs_link(app, workflow)
        if group.kind == "step":
            address = link("act", "retry-step", service=app, workflow=workflow, step=step)
        stuck = await desk.sources.list_runs_of(
            app, workflow, ListNewest(State.STUCK), step=step if group.kind == "step" else "", missing=[]
        )
        stopped = [each.id for each in stuck.runs if f"{group.type}:" in each.stuck]
        retry = ask_link("Retry stuck runs…", address)
    ids = [*dict.fromkeys([*group.affected, *stopped])][:AFFECTED_MAX]
    return [each for id_ in ids for each in await work_with_id(desk, app, id_)], retry if stopped else None


def _exception(error: CapturedException, *, is_cause: bool) -> Child:
    """Render the user's frames, the innermost first, and fold the whole traceback below them."""
    own = [each for each in error.frames if each.is_users]
    whole = "\n".join(f"{e.file}, line {e.line}, in {e.function}\n    {e.source.strip()}" for e in error.frames)
    summary = el("summary", "With the frames of Ropewalk and libraries")
    return [
        el("h2", f"Caused by {error.type}" if is_cause else "Traceback, innermost call first"),
        el("p", masked_text(error.message), class_="lead") if is_cause and error.message else None,
        map(source_frame, own),
        el("details", summary, el("pre", masked_text(whole)), open=not own) if whole else None,
    ]


def source_frame(frame: StackFrame) -> Markup:
    """Render a frame's line among its neighbours, with the failing expression marked."""
    source, (start, end) = masked_text(frame.source), frame.columns
    has_mark = source == frame.source and start < end
    failing: Child = [source[:start], el("mark", source[start:end]), source[end:]] if has_mark else source
    texts = [*map(masked_text, frame.before), failing, *map(masked_text, frame.after)]
    lines = [
        el("div", el("span", line), el("code", text), class_="failing" if line == frame.line else None)
        for line, text in enumerate(texts, frame.line - len(frame.before))
    ]
    return el("figure", el("figcaption", frame.location, title=frame.file), lines, class_="source")
