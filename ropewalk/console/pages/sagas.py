"""The sagas pages: a list with each saga's state and what it waits for, and one saga's timeline.

Checked by: tests/console/test_pages.py, test_browser.py
"""

from collections.abc import Collection, Sequence
from typing import Final

from ropewalk.console.discovery import SagaFound, SagaOf
from ropewalk.console.formatting import DASH, clock, pluralize, since
from ropewalk.console.layout import Section, Shown, heading, table
from ropewalk.console.limits import ROWS_PAGE
from ropewalk.console.markup import Child, Markup, el, joined, link
from ropewalk.console.masking import masked_data, masked_text
from ropewalk.console.pages.events import find_events
from ropewalk.console.pages.request import Asked, Desk, absent, asks, data_of, filters, line_of, more
from ropewalk.coordination.sagas.messages import StepView, Summary, Tried
from ropewalk.coordination.sagas.state import State, StepState
from ropewalk.http.problems import bad_request, not_found

_TRACES: Final = 5
_OPEN: Final = (StepState.FAILED, StepState.UNDO_PAUSED, StepState.UNDOING, StepState.LATE)


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the sagas page: a list of sagas, or one saga's details."""
    return await _one(desk, asked) if asked.path else await _list(desk, asked)


async def _list(desk: Desk, asked: Asked) -> Shown:
    given = asked.get("state")
    if given and given not in [*State]:
        raise bad_request(f"Invalid state {given!r}. Use {', '.join(State)}.")
    state, name, after = State(given) if given else None, asked.get("name"), asked.get("after")
    missing: list[str] = []
    sagas = await desk.sources.list_sagas(state=state, saga=name, after=after, missing=missing)
    picture = await desk.watch.look()
    rows = [_row(each, picture.time_ns) for each in sagas]
    titles = ("Saga", "Kind", "State", "Waits for", "Last change")
    if rows:
        found: Markup = table(titles, rows, caption="Sagas")
    elif not desk.sources.sagas:
        found = el("p", "No service here has sagas.", class_="lead")
    else:
        found = el("p", "No saga matches.", class_="lead")
    following = link("sagas", state=given, name=name, after=sagas[-1].summary.id if sagas else "")
    pages = more(sagas, first=link("sagas", state=given, name=name) if after else "", following=following)
    head = joined([heading("Sagas"), _filters(given, name)])
    sections = [Section("head", head, "whole"), Section("sagas", joined([absent(missing), found, pages]), "whole")]
    next_ = sagas[-1].summary.id if len(sagas) == ROWS_PAGE else None
    return Shown("Sagas", {"sagas": sagas, "next": next_}, sections, "sagas")


def _filters(state: str, name: str) -> Markup:
    options = [el("option", "all", value="")]
    options += [el("option", each.value, value=each.value, selected=each == state) for each in State]
    kind = el("label", "Kind", el("input", name="name", value=name, maxlength=200))
    return filters("sagas", el("label", "State", el("select", options, name="state")), kind)


def _row(found: SagaOf, now_ns: int) -> Sequence[Child]:
    saga = found.summary
    how_long = el("small", f"for {since(saga.since_ns, now_ns)}") if saga.state is State.STUCK else None
    return (
        el("a", saga.id, href=link("sagas", saga.id, service=found.service)),
        saga.saga,
        joined([state_of(saga), how_long]),
        masked_text(saga.stuck) or ", ".join(saga.waits_for) or DASH,
        f"{since(saga.changed_ns, now_ns)} ago",
    )


def state_of(saga: Summary) -> Markup:
    """Render a saga's state as a coloured label."""
    kind = "state bad" if saga.state is State.STUCK else "state"
    return el("span", saga.state.value, class_=kind)


async def _one(desk: Desk, asked: Asked) -> Shown:
    id_ = asked.one("saga")
    found = await desk.sources.find_saga(id_, service=asked.get("service"))
    if found is None:
        raise not_found(f"No saga {id_!r} is remembered. It may have ended long ago.")
    private = desk.sources.private[found.service]
    view, summary = found.view, found.view.summary
    picture = await desk.watch.look()
    waits = f"It waits for {', '.join(summary.waits_for)}. " if summary.waits_for else ""
    lead = joined(
        [
            el(
                "p",
                state_of(summary),
                f" · {summary.saga}, version {summary.version} · began ",
                clock(summary.began_ns, picture.time_ns),
            ),
            el("p", masked_text(summary.stuck), class_="flag") if summary.stuck else None,
            el("p", f"Turned back: {masked_text(summary.why)}") if summary.why else None,
            el("p", f"{waits}Last change {since(summary.changed_ns, picture.time_ns)} ago.", class_="quiet"),
        ]
    )
    sections = [
        Section("head", joined([heading(summary.id), lead, _acts(found)]), "whole"),
        Section("line", joined([el("h2", "What happened"), _timeline(found, picture.time_ns, private)])),
        Section("input", joined([el("h2", "Input"), data_of(view.input, private)]), "side"),
        Section("steps", joined([el("h2", "Steps"), _steps(view.steps, private)]), "whole"),
        Section("links", await _links(desk, found), "whole"),
    ]
    data = masked_data(found, private)
    return Shown(f"Saga {summary.id}", data, sections, "sagas")


def _acts(found: SagaFound) -> Markup | None:
    summary = found.view.summary
    about = {"service": found.service, "saga": summary.id}
    acts = []
    if summary.state is State.STUCK:
        acts.append(asks("Retry…", "retry", about, is_first=True))
    if summary.state in (State.RUNNING, State.COMPLETED) or (summary.state is State.STUCK and not summary.why):
        acts.append(asks("Undo all steps…", "compensate", about))
    if summary.state is State.STUCK:
        failed = [each.name for each in found.view.steps if each.state in _OPEN]
        acts += [asks(f"Mark {each} as undone…", "resolve", {**about, "step": each}) for each in failed]
    return el("p", acts, class_="act") if acts else None


def _timeline(found: SagaFound, now_ns: int, private: Collection[str]) -> Markup:
    view = found.view
    items = [_entry(each, now_ns, private) for each in view.history]
    gone = el("p", f"{pluralize(view.forgotten, 'older entry', 'older entries')} are no longer kept.", class_="quiet")
    return joined([gone if view.forgotten else None, el("ol", items, class_="line")])


def _entry(entry: Tried, now_ns: int, private: Collection[str]) -> Markup:
    is_bad = entry.what in ("stuck", "late", "turned_back")
    what = entry.what.replace("_", " ")
    who = joined([" by ", entry.who]) if entry.who else None
    told = el("strong", f"{entry.step}: {what}" if entry.step else what, who)
    detail = el("small", masked_text(entry.detail)) if entry.detail else None
    input_ = None if entry.input is None else joined([" ", line_of(entry.input, private)])
    kind = "bad" if is_bad else "person" if entry.who else None
    return el("li", clock(entry.time_ns, now_ns), " ", told, " ", detail, input_, class_=kind)


def _steps(steps: Sequence[StepView], private: Collection[str]) -> Markup:
    rows = [
        (
            step.name,
            el(
                "span",
                step.state.value.replace("_", " "),
                class_="state bad" if step.state is StepState.FAILED else "state",
            ),
            step.tries,
            data_of(step.reply, private) if step.reply is not None else DASH,
            masked_text(step.why) or DASH,
        )
        for step in steps
    ]
    return table(("Step", "State", "Tries", "Answer", "Error"), rows, caption="Steps", numbers=(2,))


async def _links(desk: Desk, found: SagaFound) -> Markup:
    """Return links to a saga's events, and to the traces of the requests that advanced it."""
    id_, own = found.view.summary.id, desk.sources.sagas[found.service]
    traces = dict.fromkeys([each.trace for each in await find_events(own, id_) if each.trace])
    links = [el("a", "Events of this saga", href=link("events", service=own.name, key=id_))]
    links += [el("a", f"Trace {each[:8]}", href=link("traces", each)) for each in [*traces][-_TRACES:]]
    return el("p", [joined([each, " "]) for each in links])
