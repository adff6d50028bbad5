"""Operator actions in the console. Each shows its effect, asks for a reason, and is logged.

    form ──► Begin (who, what, why) ──► the action, with a request id of the same key ──► End (result)

Promise:    a form that is sent twice acts once, also if the node died in between.
Checked by: tests/console/test_actions.py, test_browser.py
"""

import secrets
from collections import ChainMap
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple, cast

import msgspec

from ropewalk.console.cluster import in_the_way, listed
from ropewalk.console.formatting import pluralize, since
from ropewalk.console.layout import Section, Shown
from ropewalk.console.limits import WHY_CHARS_MAX
from ropewalk.console.machine import MAY_NOT, NOT_SIGNED_IN
from ropewalk.console.markup import ROOT, Child, el, link
from ropewalk.console.masking import masked_text
from ropewalk.console.messages import (
    MAY_HAVE_BEEN_DONE,
    Action,
    Begin,
    BeginAs,
    Begun,
    End,
    ListActions,
    Refused,
    Visitor,
)
from ropewalk.console.pages.request import Asked, Desk, refusal_notice
from ropewalk.coordination.jobs import routes as jobs
from ropewalk.coordination.jobs.messages import GetJob, JobView
from ropewalk.coordination.jobs.owners import WORKFLOW_QUEUES
from ropewalk.coordination.locks.messages import Claims, GetClaims, Kind, Release
from ropewalk.coordination.locks.routes import RELEASE
from ropewalk.coordination.sagas.client import compensate, resolve, retry
from ropewalk.coordination.sagas.messages import Summary
from ropewalk.coordination.workflows.client import cancel as cancel_run
from ropewalk.coordination.workflows.client import discard_incidents, workflow
from ropewalk.coordination.workflows.client import retry as retry_run
from ropewalk.coordination.workflows.reruns import ADVICE_TO_ACCEPT
from ropewalk.coordination.workflows.selections import RunSelection, change_runs, describe_rerun
from ropewalk.coordination.workflows.state import State, What
from ropewalk.core.callers import Caller
from ropewalk.core.codec import checksum
from ropewalk.core.machine import NO_ID
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, sentence
from ropewalk.host.system import now_ns
from ropewalk.http.companions import ask_as
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem, bad_request, not_found
from ropewalk.runtime.cluster import Cluster
from ropewalk.runtime.node.node import Node
from ropewalk.storage.ports.read_levels import ANY_STALENESS, AtLeast

_LATEST: Final = 200
_KEY_CHARS: Final = 64
_TIME_DIGITS_MAX: Final = 19
_ENDS_PAUSE: Final = "This ends the pause before the next attempt. The tries that were used stay counted."
_RERUNS: Final = "This step and all later ones run again, with new keys. Earlier steps don't, and nothing is undone."
_ACCEPTS_EFFECTS: Final = "Also repeat commands, children and steps with an undo, whose effects stay"

_TICK_THE_BOX: Final = "If they may run again, tick the box."
_HELD: Final = "The data is held, so no job or workflow runs until `ropewalk resume`."

Fields = Mapping[str, str]


class _NeedsAcceptance(Rejected):
    """A refusal that the form's checkbox can lift."""


class Doing(msgspec.Struct, frozen=True):
    """The context of a running action: its form fields, user, reason and call options.

    `is_repeat` means that the same action was started before, and may already have taken effect.
    """

    desk: Desk
    fields: Fields
    who: str
    why: str
    terms: CallOptions
    is_repeat: bool


class _Done(NamedTuple):
    """An entry in a saga's or workflow's history. `who` is empty unless a person acted."""

    time_ns: int
    who: str
    what: str
    why: str


class Act(msgspec.Struct, frozen=True):
    """An action's definition: its confirmation question, explanation, button label and handler.

    `names` are the form fields that identify its target, and `page` gives the page that shows its result. `do`
    performs it, and returns the result as a sentence.
    """

    question: str
    told: str
    button: str
    names: Sequence[str]
    page: Callable[[Fields], str]
    do: Callable[[Doing], Awaitable[str]]
    subject: str
    names_rivals: bool = True
    """Whether a refusal mentions an earlier action on the same subject as its likely cause."""
    precise_question: Callable[[Desk, Fields], Awaitable[str]] | None = None
    """Looks the target up, and returns the question with its name or number. It is empty if the target is gone."""
    acceptance: str = ""
    """The label of a checkbox that sets the field `accept`, if the form has one."""


async def _retry(doing: Doing) -> str:
    saga = doing.fields["saga"]
    done = await retry(_service(doing), saga, who=doing.who, why=doing.why, caller=doing.terms)
    return f"Saga {saga} was retried and is {done.state}."


async def _compensate(doing: Doing) -> str:
    saga = doing.fields["saga"]
    done = await compensate(_service(doing), saga, who=doing.who, why=doing.why, caller=doing.terms)
    return f"Saga {saga} is being undone{f', and is stuck: {done.stuck}' if done.stuck else ''}."


async def _resolve(doing: Doing) -> str:
    saga, step = doing.fields["saga"], doing.fields["step"]
    done: Summary = await resolve(_service(doing), saga, step, who=doing.who, why=doing.why, caller=doing.terms)
    return f"Step {step} of saga {saga} counts as undone. The saga is {done.state}."


async def _retry_workflow(doing: Doing) -> str:
    run = doing.fields["run"]
    done = await retry_run(_service(doing), run, who=doing.who, why=doing.why, caller=doing.terms)
    return f"Workflow {run} was retried and is {done.state}."


async def _rerun_workflow(doing: Doing) -> str:
    run, step, accept = doing.fields["run"], doing.fields["from_step"], "accept" in doing.fields
    node = _service(doing)
    try:
        await retry_run(
            node, run, who=doing.who, why=doing.why, caller=doing.terms, accept=accept, from_step=step,
            if_changed_ns=_time_in(doing.fields, "changed_ns"),
        )  # fmt: skip
    except Problem as problem:
        detail = f"Workflow {run} was not retried from {step}. {problem}".replace(ADVICE_TO_ACCEPT, _TICK_THE_BOX)
        raise (_NeedsAcceptance if problem.name == "has_effects" else Rejected)(detail) from problem
    return f"Workflow {run} was retried{describe_rerun(step, accept=accept)}."


def _time_in(fields: Fields, name: str) -> int:
    """Return the time in a field, or 0 if the form has no such field."""
    if not (text := fields.get(name, "0")).isascii() or not text.isdigit() or len(text) > _TIME_DIGITS_MAX:
        raise Rejected("This form is damaged. Open it again.")
    return int(text)


async def _cancel_workflow(doing: Doing) -> str:
    run = doing.fields["run"]
    await cancel_run(_service(doing), run, who=doing.who, why=doing.why, caller=doing.terms)
    return f"Workflow {run} was cancelled."


async def _discard_incident(doing: Doing) -> str:
    id_ = doing.fields["id"]
    if not await discard_incidents(_service(doing), id_, [doing.fields["cursor"]], caller=doing.terms):
        raise Rejected(f"This incident of {id_} was discarded already.")
    return f"An incident of {id_} was discarded."


async def _change_runs(what: What, state: State, doing: Doing, *, retrying: bool = False) -> str:
    if doing.is_repeat:
        # A second pass would also change the runs that have failed since.
        raise OutcomeUnknown("This form was sent before.")
    name, step = doing.fields["workflow"], doing.fields.get("step", "")
    count, unchanged = 0, dict[str, str]()
    after: str | None = ""
    while after is not None:
        selection = RunSelection(
            workflow=name, step=step, state=state, who=doing.who, why=doing.why, after=after, retrying=retrying,
            from_step=doing.fields.get("from_step"), accept="accept" in doing.fields,
        )  # fmt: skip
        try:
            page = await change_runs(
                _service(doing), what, selection, doing.terms, seen_ns=_time_in(doing.fields, "seen_ns")
            )
        except NotAccepted as error:
            if count:
                raise OutcomeUnknown(f"Only {count} were {what}. {sentence(error)}") from error
            raise
        count, after = count + page.count, page.next
        unchanged |= page.unchanged
    unaccepted = {id_: reason for id_, reason in unchanged.items() if reason.endswith(ADVICE_TO_ACCEPT)}
    example = next((f" {id_}: {reason}" for id_, reason in (unaccepted or unchanged).items()), "")
    example = example.replace(ADVICE_TO_ACCEPT, _TICK_THE_BOX)
    if not count:
        kind, refusal = "retrying" if retrying else state, _NeedsAcceptance if unaccepted else Rejected
        raise refusal(f"No {kind} run of {name} can be {what}{f' at the step {step}' if step else ''}.{example}")
    start = describe_rerun(doing.fields.get("from_step"), accept="accept" in doing.fields)
    rest = f" {pluralize(len(unchanged), 'other')} could not be {what}.{example}" if unchanged else ""
    return f"{what.capitalize()} {pluralize(count, 'run')} of {name}{start}.{rest}"


async def _retry_job(doing: Doing) -> str:
    id_ = doing.fields["job"]
    await jobs.retry_jobs(_service(doing), _selection(doing, ids=[id_]), doing.terms)
    return f"Job {id_} was retried."


async def _retry_job_now(doing: Doing) -> str:
    id_ = doing.fields["job"]
    service = _service(doing).name
    sources = doing.desk.sources
    sources.reads.forget()
    # A retry would also revive a job that was cancelled while the form was open.
    job = await sources.ask_jobs(service, GetJob(id_), JobView | None) if service in sources.jobs else None
    if not doing.is_repeat and (job is None or not job.is_retrying):
        raise Rejected(f"Job {id_} no longer waits for another attempt.")
    return await _retry_job(doing)


async def _cancel_job(doing: Doing) -> str:
    id_ = doing.fields["job"]
    await jobs.cancel_jobs(_service(doing), _selection(doing, ids=[id_]), doing.terms)
    return f"Job {id_} was cancelled. If it is running, its worker stops it."


def _selection(doing: Doing, **fields: object) -> jobs.JobSelection:
    try:
        return msgspec.convert({**fields, "who": doing.who, "why": doing.why}, jobs.JobSelection)
    except msgspec.ValidationError as error:
        raise Rejected(f"This names no job or queue: {error}") from error


async def _retry_queue(doing: Doing, *, retrying: bool = False) -> str:
    name = doing.fields["name"]
    if doing.is_repeat:
        # A second pass would also retry the jobs that have failed again.
        raise OutcomeUnknown("This form was sent before.")
    count, terms = 0, msgspec.structs.replace(doing.terms, request_id=NO_ID)
    after: str | None = ""
    while after is not None:
        try:
            selection = _selection(doing, queue=name, after=after, retrying=retrying)
            page = await jobs.retry_jobs(_service(doing), selection, terms)
        except NotAccepted as error:
            if count:
                raise OutcomeUnknown(f"Only {count} were retried. {sentence(error)}") from error
            raise
        count, after = count + page.count, page.next
    if not count and retrying:
        raise Rejected(f"No job of the queue {name} waits for another attempt.")
    if not count:
        raise Rejected(f"The queue {name} has no failed jobs, except any that belong to workflow runs.")
    return f"Retried {pluralize(count, 'job')} of the queue {name}."


async def _pause(kind: str, doing: Doing, *, is_paused: bool) -> str:
    name, pause = doing.fields["name"], jobs.pause_queue if kind == "queue" else jobs.pause_schedule
    try:
        await pause(_service(doing), jobs.QueueOrSchedule(name), doing.terms, is_paused=is_paused)
    except Problem as problem:
        if not (doing.is_repeat and problem.name == "unchanged"):
            raise
    return f"The {kind} {name} is {'paused' if is_paused else 'resumed'}."


async def _run_schedule(doing: Doing) -> str:
    job = await jobs.run_schedule(_service(doing), jobs.QueueOrSchedule(doing.fields["name"]), doing.terms)
    return f"Job {job.id} was enqueued."


async def _release(doing: Doing) -> str:
    node, fields = _service(doing), doing.fields
    name, kind, session = fields["name"], cast(Kind, fields["kind"]), fields["session"]
    query = GetClaims(name, kind)
    claims: Claims = await ask_as(node, query, Claims)
    is_held = any((each.session, str(each.token)) == (session, fields["token"]) for each in claims.held)
    if not (is_held or doing.is_repeat):
        raise Rejected(f"{session} does not hold {kind} {name} with this token any more.")
    await RELEASE.give(node, Release(name, session, kind), doing.terms)
    return f"{kind.capitalize()} {name} was taken from {session}."


async def _drain(doing: Doing) -> str:
    name = doing.fields["node"]
    picture = await doing.desk.watch.look()
    if stopped := in_the_way(picture, name):
        rest = f" and {len(stopped) - 5} others" if len(stopped) > 5 else ""
        raise Rejected(f"Without {name}, nobody could take writes of {listed(stopped[:5])}{rest}.")
    await _cluster(doing).drain(name)
    return f"Node {name} is drained: it leads nothing."


async def _empty(doing: Doing) -> str:
    name = doing.fields["node"]
    await _cluster(doing).drain(name, empty=True)
    return f"Node {name} is being emptied: other nodes take its replicas."


async def _back(doing: Doing) -> str:
    name = doing.fields["node"]
    await _cluster(doing).drain(name, drained=False)
    return f"Node {name} takes its part again."


def _saga_page(fields: Fields) -> str:
    return link("sagas", fields["saga"], service=fields["service"])


def _job_page(fields: Fields) -> str:
    return link("jobs", service=fields["service"], id=fields.get("job"), run=fields.get("run"))


def _workflow_page(fields: Fields) -> str:
    return link("jobs", service=fields["service"], queue=WORKFLOW_QUEUES + fields["workflow"])


def _for_runs(question: str, what: What, *names: str, state: State = State.STUCK) -> Act:
    """Return the action that retries or cancels a workflow's runs. `names` are its further fields."""
    button, effect = "Retry all", "Each goes on with the code that runs now. A failed step keeps its key."
    if what is What.CANCELLED:
        button, effect = "Cancel all", "The steps of each are undone. This can't be taken back."
    change = partial(_change_runs, what, state)
    counted = partial(_stuck_runs_question, what) if state is State.STUCK else None
    names = ("service", "workflow", *names)
    return Act(
        question, effect, button, names, _workflow_page, change, "runs of {workflow}", precise_question=counted
    )


async def _stuck_runs_question(what: What, desk: Desk, fields: Fields) -> str:
    desk.sources.reads.forget()
    workflow, step = fields["workflow"], fields.get("step")
    for group in await desk.sources.group_runs():
        if (group.service, group.oldest.workflow) != (fields["service"], workflow):
            continue
        if count := group.by_step.get(step, 0) if step else group.count:
            runs = f"{'at least ' * group.has_more}{pluralize(count, 'stuck run')} of {workflow}"
            place = f" at {step}" if step else describe_rerun(fields.get("from_step"), accept=False)
            return f"{'Cancel' if what is What.CANCELLED else 'Retry'} {runs}{place}?"
    return ""


async def _failed_jobs_question(desk: Desk, fields: Fields) -> str:
    desk.sources.reads.forget()
    queues = (
        await desk.sources.list_queues(fields["service"], now_ns()) if fields["service"] in desk.sources.jobs else []
    )
    count = sum(each.failed for each in queues if each.name == fields["name"])
    return f"Retry {pluralize(count, 'failed job')} of {fields['name']}?" if count else ""


ACTS: Final[Mapping[str, Act]] = {
    "retry": Act(
        "Retry saga {saga}?",
        "The step that failed is asked again. What was done before is not repeated.",
        "Retry", ("service", "saga"), _saga_page, _retry, "{saga}",
    ),
    "retry-workflow": Act(
        "Retry workflow {run}?",
        "Its function goes on with the code that runs now. Steps that are done are not repeated.",
        "Retry", ("service", "run"), _job_page, _retry_workflow, "{run}",
    ),
    "rerun-workflow": Act(
        "Retry workflow {run} from {from_step}?", _RERUNS, "Retry", ("service", "run", "from_step", "changed_ns"),
        _job_page, _rerun_workflow, "{run}", names_rivals=False, acceptance=_ACCEPTS_EFFECTS,
    ),
    "rerun-runs": Act(
        "Retry all stuck runs of {workflow} from {from_step}?", _RERUNS, "Retry all",
        ("service", "workflow", "from_step", "seen_ns"), _workflow_page,
        partial(_change_runs, What.RETRIED, State.STUCK), "runs of {workflow}", names_rivals=False,
        precise_question=partial(_stuck_runs_question, What.RETRIED), acceptance=_ACCEPTS_EFFECTS,
    ),
    "cancel-workflow": Act(
        "Cancel workflow {run}?",
        "It begins no new steps, its children are cancelled, and its steps are undone. This can't be taken back.",
        "Cancel run", ("service", "run"), _job_page, _cancel_workflow, "{run}",
    ),
    "discard-incident": Act(
        "Discard this incident of {id}?", "It is deleted, and nothing is undone. This can't be taken back.",
        "Discard", ("service", "id", "cursor"), _job_page, _discard_incident, "incident of {id}", names_rivals=False,
    ),
    "retry-runs": _for_runs("Retry all stuck runs of {workflow}?", What.RETRIED),
    "cancel-runs": _for_runs("Cancel all stuck runs of {workflow}?", What.CANCELLED),
    "retry-step": _for_runs("Retry all runs of {workflow} that are stuck at {step}?", What.RETRIED, "step"),
    "cancel-step": _for_runs("Cancel all runs of {workflow} that are stuck at {step}?", What.CANCELLED, "step"),
    "retry-ended": _for_runs(
        "Retry all runs of {workflow} that {step} has ended?", What.RETRIED, "step", state=State.COMPENSATED
    ),
    "compensate": Act(
        "Undo all steps of saga {saga}?",
        "Each step that was done is undone, the last one first. This can't be taken back: start a new saga instead.",
        "Undo all steps", ("service", "saga"), _saga_page, _compensate, "{saga}",
    ),
    "resolve": Act(
        "Mark step {step} of saga {saga} as undone?",
        "Nothing is sent to anybody. Do this only if you have undone it by hand. This can't be taken back.",
        "Mark as undone", ("service", "saga", "step"), _saga_page, _resolve, "{saga}/{step}",
    ),
    "retry-job": Act(
        "Retry job {job}?", "It gets all its tries again, with the same key.",
        "Retry", ("service", "job"), _job_page, _retry_job, "{job}",
    ),
    "cancel-job": Act(
        "Cancel job {job}?", "It won't run again unless you retry it. What it has done already is not undone.",
        "Cancel job", ("service", "job"), _job_page, _cancel_job, "{job}",
    ),
    "retry-queue": Act(
        "Retry all failed jobs of {name}?", "Each gets all its tries again, with the same key.",
        "Retry all", ("service", "name"), _job_page, _retry_queue, "queue {name}",
        precise_question=_failed_jobs_question,
    ),
    "retry-job-now": Act(
        "Retry job {job} now?", _ENDS_PAUSE, "Retry now", ("service", "job"), _job_page, _retry_job_now, "{job}",
    ),
    "retry-workflow-now": Act(
        "Retry workflow {run} now?", _ENDS_PAUSE,
        "Retry now", ("service", "run"), _job_page, _retry_workflow, "{run}",
    ),
    "retry-queue-now": Act(
        "Retry all retrying jobs of {name} now?", _ENDS_PAUSE,
        "Retry all now", ("service", "name"), _job_page, partial(_retry_queue, retrying=True), "queue {name}",
    ),
    "retry-runs-now": Act(
        "Retry all retrying runs of {workflow} now?", _ENDS_PAUSE,
        "Retry all now", ("service", "workflow"), _workflow_page,
        partial(_change_runs, What.RETRIED, State.RUNNING, retrying=True), "runs of {workflow}",
    ),
    "pause-queue": Act(
        "Pause queue {name}?", "No more of its jobs start. Running ones go on, and new ones wait.",
        "Pause", ("service", "name"), _job_page, partial(_pause, "queue", is_paused=True), "queue {name}",
    ),
    "resume-queue": Act(
        "Resume queue {name}?", "Its waiting jobs start, within the queue's limits.",
        "Resume", ("service", "name"), _job_page, partial(_pause, "queue", is_paused=False), "queue {name}",
    ),
    "pause-schedule": Act(
        "Pause schedule {name}?", "Times that pass while it is paused don't run, not even later.",
        "Pause", ("service", "name"), _job_page, partial(_pause, "schedule", is_paused=True), "schedule {name}",
    ),
    "resume-schedule": Act(
        "Resume schedule {name}?", "It runs again at its next time.",
        "Resume", ("service", "name"), _job_page, partial(_pause, "schedule", is_paused=False), "schedule {name}",
    ),
    "run-schedule": Act(
        "Run schedule {name} now?", "It runs once more, even if it is paused or still running.",
        "Run", ("service", "name"), _job_page, _run_schedule, "schedule {name}",
    ),
    "release": Act(
        "Take {kind} {name} from {session}?",
        "The next one who waits gets it at once. {session} is not stopped: it may go on until the resource that the "
        "{kind} protects has seen a newer token than {token}.",
        "Release", ("service", "kind", "name", "session", "token"), lambda fields: link("locks", name=fields["name"]),
        _release, "{kind} {name}",
    ),
    "drain": Act(
        "Drain node {node}?",
        "Other nodes lead its partitions from now on, and writes pause for less than a second. The node keeps its "
        "copies up to date, and you can take it back at any time.",
        "Drain", ("node",), lambda _: link("nodes"), _drain, "{node}",
    ),
    "empty": Act(
        "Empty node {node}?",
        "It is drained, and drops each replica once other nodes have caught up. It stays empty after a restart, and "
        "passes calls on. Partitions have fewer replicas if too few nodes are left. You can take it back.",
        "Empty", ("node",), lambda _: link("nodes"), _empty, "{node}",
    ),
    "back": Act(
        "Take node {node} back?",
        "It leads its part of the partitions again within some seconds.",
        "Take it back", ("node",), lambda _: link("nodes"), _back, "{node}",
    ),
}  # fmt: skip


def acts_of(desk: Desk) -> ChainMap[str, Act]:
    """Return a console's actions by name. An extension adds its own when it starts."""
    added = cast("dict[str, Act]", desk.extension_state.setdefault(Act, {}))
    return ChainMap(added, dict(ACTS))


async def show(desk: Desk, asked: Asked) -> Shown:
    """Return the confirmation form of an operator action."""
    what = asked.one("action")
    if what == "remove":
        return _remove_form(asked)
    # The form counts the runs that are stuck now, and changes no others.
    act, fields = _act(desk, what, {**asked.query, "seen_ns": str(now_ns())})
    visitor = asked.entered.visitor
    if visitor is None:
        return _told(act.question.format(**fields), NOT_SIGNED_IN.detail, link("sign-in"), "Sign in")
    if not visitor.role.may_act:
        return _told(act.question.format(**fields), MAY_NOT.detail, act.page(fields), "Back")
    return await _form(desk, asked, what, act, fields)


async def _form(
    desk: Desk, asked: Asked, what: str, act: Act, fields: Fields, notice: Child = None, why: str = ""
) -> Shown:
    if act.precise_question is not None and (question := await act.precise_question(desk, fields)):
        act, fields = (
            msgspec.structs.replace(act, question="{question}"),
            {**fields, "question": masked_text(question)},
        )
    who = asked.entered.by or cast(Visitor, asked.entered.visitor).name
    if act.acceptance:
        checkbox = el("input", type="checkbox", name="accept", value="yes")
        notice = [notice, el("label", checkbox, f" {act.acceptance}")]
    return confirmation(act, fields, to=link("act", what), who=who, inputs=notice, why=why)


def confirmation(act: Act, fields: Fields, *, to: str, who: str, inputs: Child = None, why: str = "") -> Shown:
    """Return an action's form, which is posted `to` an address. Its own `inputs` come before the reason."""
    hidden = [el("input", type="hidden", name=name, value=fields[name]) for name in act.names]
    form = el(
        "form",
        el("h1", act.question.format(**fields), id="ask-title"),
        el("p", act.told.format(**fields)),
        hidden,
        inputs,
        el("input", type="hidden", name="key", value=secrets.token_hex(16)),
        el("label", "Why", for_="why"),
        el(
            "input",
            id="why",
            name="why",
            value=why or None,
            required=True,
            pattern=r".*\S.*",
            maxlength=WHY_CHARS_MAX,
            autocomplete="off",
        ),
        el("p", f"Recorded for everyone to see, as {who}.", class_="quiet"),
        el(
            "div",
            el("a", "Cancel", href=act.page(fields), class_="button", data_cancel=True),
            el("button", act.button, class_="first"),
            class_="act",
        ),
        class_="ask",
        method="post",
        action=to,
    )
    return Shown(act.button, {"question": act.question.format(**fields)}, [Section("form", form)], is_live=False)


async def do(desk: Desk, asked: Asked, form: Fields) -> str | Shown:
    """Perform an action, and return the URL of the page that shows its result.

    Return its form again if that lacks the reason, or an acceptance that the action needs.
    Raises Problem if it is refused before anything is recorded, as when the user lacks permission.
    """
    what = asked.one("action")
    act, fields = _act(desk, what, form)
    refusal, status = "", HTTPStatus.CONFLICT

    async def noting(doing: Doing) -> str:
        nonlocal refusal
        try:
            return await act.do(doing)
        except _NeedsAcceptance as error:
            refusal = masked_text(str(error))
            raise

    try:
        address = await perform(desk, asked, form, what, msgspec.structs.replace(act, do=noting), fields)
        if not refusal:
            return address
    except Problem as problem:
        if problem.name != "bad_why":
            raise
        refusal, status = str(problem), HTTPStatus(problem.status)
    page = await _form(desk, asked, what, act, fields, refusal_notice(refusal), form.get("why", ""))
    return msgspec.structs.replace(page, status=status)


async def perform(desk: Desk, asked: Asked, form: Fields, what: str, act: Act, fields: Fields) -> str:
    """Record and run the action of a submitted form, as `do` describes."""
    key = form.get("key", "")
    if not (16 <= len(key) <= _KEY_CHARS and key.isascii() and key.isalnum()):
        raise bad_request("This form has no valid key. Open it again.")
    own = own_of(desk)
    # Everybody will see it, and it is kept.
    subject, why = masked_text(act.subject.format(**fields)), masked_text(form.get("why", ""))
    begin = Begin(key, asked.entered.session, what, subject, why, act.page(fields))
    if asked.entered.caller is not None:
        begin = BeginAs(*msgspec.structs.astuple(begin), by=asked.entered.by)
    begun = (await own.call(begin)).value
    if isinstance(begun, Refused):
        raise refused(begun)
    begun = cast(Begun, begun)
    action = begun.action
    if not action.result:
        doing = Doing(
            desk, fields, action.who, action.why, _terms(key, asked.entered.caller), is_repeat=not begun.is_new
        )
        result, has_failed = await _done(act, doing, action)
        reply = await own.call(End(key, masked_text(result), has_failed))
        # So that the page that follows has it, on whichever node.
        await own.partitions[0].read_snapshot(lambda _, __: None, level=AtLeast(reply.token))
    desk.sources.reads.forget()
    desk.watch.forget()
    address = act.page(fields)
    return f"{address}{'&' if '?' in address else '?'}done={key}"


async def _done(act: Act, doing: Doing, action: Action) -> tuple[str, bool]:
    """Run an action. Return its result as a sentence, and True if it failed or its outcome is unknown."""
    try:
        result = await act.do(doing)
        is_held = doing.desk.cluster.hold.is_held and act.page in (_job_page, _workflow_page)
        return f"{result} {_HELD}" if is_held else result, False
    except OutcomeUnknown as error:
        return f"{MAY_HAVE_BEEN_DONE} {sentence(error)} Look before you repeat it.", True
    except NotAccepted as error:
        return f"Nothing was changed. {sentence(error)}", True
    except Rejected as error:
        faster = await _faster(doing.desk, action, doing.fields) if act.names_rivals else ""
        return f"Nothing was changed. {sentence(error)} {faster}".strip(), True


async def _faster(desk: Desk, action: Action, fields: Fields) -> str:
    """Describe another operator's earlier action on the same target, or return an empty string."""
    try:
        history = await _history(desk, fields)
    except Rejected, NotAccepted:
        # It may be gone, or its partition does not answer. The result of the action is noted all the same.
        history = []
    for entry in reversed(history):
        if entry.who:
            why = f" (“{entry.why}”)" if entry.why else ""
            what = entry.what.replace("_", " ")
            return f"{entry.who} was faster, {since(entry.time_ns, now_ns())} ago: {what}{why}."
    latest = await ask_as(own_of(desk), ListActions(limit=_LATEST), list[Action], level=ANY_STALENESS)
    for each in latest:
        if each.number != action.number and each.subject == action.subject and each.result and not each.has_failed:
            return f"{each.who} was faster, {since(each.time_ns, now_ns())} ago: {each.result}"
    return ""


async def _history(desk: Desk, fields: Fields) -> Sequence[_Done]:
    """Return the history of the saga or workflow that an action targets, oldest first."""
    if "saga" in fields:
        found = await desk.sources.find_saga(fields["saga"], service=fields["service"])
        return [
            _Done(each.time_ns, each.who, each.what, each.detail) for each in (found.view.history if found else ())
        ]
    node = desk.sources.services.get(fields.get("service", ""))
    if "run" in fields and node is not None:
        view = await workflow(node, fields["run"])
        # An answer is no action on the run.
        acts = [each for each in view.journal if each.what not in (What.ANSWERED, What.SIGNALLED)]
        return [_Done(each.time_ns, each.who, each.what, each.why) for each in acts]
    return []


def refused(why: Refused) -> Problem:
    """Convert a refusal by the console's own service to an HTTP problem."""
    statuses = {
        "not_signed_in": HTTPStatus.UNAUTHORIZED,
        "may_not": HTTPStatus.FORBIDDEN,
        "unknown_user": HTTPStatus.NOT_FOUND,
        "key_used": HTTPStatus.CONFLICT,
        "last_admin": HTTPStatus.CONFLICT,
        "unknown_invitation": HTTPStatus.GONE,
        "expired": HTTPStatus.GONE,
    }
    return Problem(statuses.get(why.reason, HTTPStatus.BAD_REQUEST), why.reason, why.detail)


def _remove_form(asked: Asked) -> Shown:
    name = asked.get("name")
    form = el(
        "form",
        el("h1", f"Remove {name}?", id="ask-title"),
        el("p", "All browsers of this user are signed out at once. An admin can invite the user again."),
        el("input", type="hidden", name="name", value=name),
        el(
            "div",
            el("a", "Cancel", href=link("users"), class_="button", data_cancel=True),
            el("button", "Remove", class_="first"),
            class_="act",
        ),
        class_="ask",
        method="post",
        action=link("users", "remove"),
    )
    return Shown(f"Remove {name}?", {"question": f"Remove {name}?"}, [Section("form", form)], "users", is_live=False)


def _act(desk: Desk, what: str, given: Fields) -> tuple[Act, Fields]:
    act = acts_of(desk).get(what)
    if act is None:
        raise not_found(f"There is no action {what!r}.")
    if missing := [name for name in act.names if not given.get(name)]:
        raise bad_request(f"The address lacks {listed(missing)}. Follow a link of the console.")
    optional = ["accept"] if act.acceptance and given.get("accept") else []
    return act, {name: given[name] for name in (*act.names, *optional)}


def _told(title: str, told: str, address: str, label: str) -> Shown:
    body = el(
        "div",
        el("h1", title, id="ask-title"),
        el("p", told),
        el(
            "div",
            el("a", "Cancel", href=ROOT, class_="button", data_cancel=True),
            el("a", label, href=address, class_="button first"),
            class_="act",
        ),
        class_="ask",
    )
    return Shown(title, {"detail": told}, [Section("form", body)], status=HTTPStatus.FORBIDDEN, is_live=False)


def _terms(key: str, caller: Caller | None) -> CallOptions:
    return msgspec.structs.replace(CallOptions.within(30.0, request_id=checksum(key.encode())), caller=caller)


def own_of(desk: Desk) -> Node:
    """Return the service that stores the console's users and actions. Raises NotAccepted if it is not open."""
    if desk.own is None:
        raise NotAccepted("The console can't write its own log now, so nothing can be done here. See the node's log.")
    return desk.own


def _service(doing: Doing) -> Node:
    node = doing.desk.sources.services.get(doing.fields["service"])
    if node is None:
        raise Rejected(f"No service {doing.fields['service']!r} runs here.")
    return node


def _cluster(doing: Doing) -> Cluster:
    return next(iter(doing.desk.sources.nodes.values())).cluster
