"""Client functions to start, await, answer and operate workflow runs.

    await start(node, "order", Order(…), id_="o1")
    await answer(node, "o1", "approve", True, who="ada")
    summary = await wait_workflow(node, "o1")

Promise:    the same id starts one run; a run that was started goes on whatever is killed.
Checked by: tests/coordination/workflows/test_client.py
"""

import asyncio
from collections.abc import Callable, Mapping
from operator import attrgetter
from typing import Final, Literal, NamedTuple, cast

import msgspec

from ropewalk.coordination.jobs.messages import Stamped
from ropewalk.coordination.jobs.shard_marks import shard_of, unmarked
from ropewalk.coordination.run_client import RunClient
from ropewalk.coordination.workflows.incidents import PAGE_MAX, first_page
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.machine import UNKNOWN
from ropewalk.coordination.workflows.messages import (
    Answer,
    DiscardIncidents,
    GetJournal,
    GetRun,
    GetSummary,
    JournalPage,
    Listed,
    ListedIncident,
    ListIncidents,
    ListNewest,
    ListRuns,
    Operate,
    Refused,
    Rerun,
    Start,
    Summary,
    View,
    prefix_problem,
)
from ropewalk.coordination.workflows.state import RunTerms, State, What
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID
from ropewalk.core.old_marks import without_type_stamp
from ropewalk.core.sealed_values import are_same_values, is_sealed_value
from ropewalk.errors import Rejected, invalid
from ropewalk.http.companions import ANYBODY, ask_as, call_companion, list_all, list_by_id, locate, not_refused
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.problems import Problem
from ropewalk.runtime.service.arguments import as_request_id, check_deadline
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import ServiceHandle

SUFFIX: Final = "-workflows"

_RUNS_SEARCHED: Final = 32
"""How many runs of one id are read to find a resent answer, which may have made its run continue as new."""


class AnswerForm(NamedTuple):
    """An app's functions that give an answer its `stored` form, and return a stored one in the clear."""

    stored: Callable[[object], Stamped]
    opened: Callable[[object], object]


_PLAIN_FORM: Final = AnswerForm(lambda value: Stamped(value, b""), lambda value: value)
ANSWER_FORM: Final = ExtensionKey[AnswerForm]("ropewalk.answer_form", default=_PLAIN_FORM)

RUN_TERMS: Final = ExtensionKey[Mapping[str, RunTerms]]("ropewalk.run_terms", default={})
"""For each of an app's workflows, the terms of a run whose key a user has chosen."""

_NO_PAGE: Final = Refused(
    "bad_input", "Invalid `before`. Use the `next` of the last page, or nothing for the newest."
)
_RUNS: Final = RunClient(
    noun="Run",
    suffix=SUFFIX,
    made_by="with_workflows",
    summary=Summary,
    ended=(State.COMPLETED, State.COMPENSATED, State.STUCK, State.ABANDONED),
    conflicts=("ended", "answered", "not_stuck", "not_paused", "not_running", "active", "unfinished", "has_effects"),
)

_PARKING_PAUSES_S: Final = (0.02, 0.1, 0.4, 1.0, 2.0)
"""The pauses of a retry from a step, while the worker of a run that has just got stuck is still leaving it."""


async def start(
    node: ServiceHandle, workflow: str, input_: object, *, id_: str, caller: CallOptions = ANYBODY
) -> Summary:
    """Start a workflow run unless it exists, and return its summary. Raises Rejected on a refusal."""
    return await submit_start(node, Start(id_, workflow, input_), caller, is_keyed=True)


async def submit_start(
    node: ServiceHandle, command: Start, caller: CallOptions = ANYBODY, *, is_keyed: bool
) -> Summary:
    """Start a run on the terms that the node's code declares."""
    service, name = getattr(node, "service", None), command.workflow
    if service and isinstance(name, str) and (terms := RUN_TERMS.of(service).get(name)):
        if isinstance(command.id, str) and shard_of(command.id) and not await locate(_RUNS.companion(node), command):
            # In partition 0, the run would be lost once that shard opens.
            raise Rejected(f"The id {command.id!r} names a shard that doesn't exist. Use {unmarked(command.id)!r}.")
        command = msgspec.structs.replace(
            command, terms=terms if is_keyed else RunTerms(terms.version, queued=terms.queued)
        )
    return await _RUNS.call(node, command, caller)


async def wait_workflow(node: ServiceHandle, id_: str, *, deadline_s: float = DEADLINE_DEFAULT_S) -> Summary:
    """Wait until a run has ended or is stuck. Raises NotAccepted after `deadline_s`."""
    check_deadline(deadline_s)
    journal = _RUNS.companion(node)
    # Before the summary is read, so that the run's end can't be missed.
    async with journal.partitions[await locate(journal, GetSummary(id_))].subscribe(id_) as watch:
        return await _RUNS.wait(watch, id_, await _summary(node, id_), deadline_s=deadline_s)


async def workflow(node: ServiceHandle, id_: str, *, number: int = 0) -> View:
    """Return a run with its journal. Raises Rejected if none with this id is remembered.

    `number` selects an earlier run, which has continued as new.
    """
    found: View | None = await ask_as(_RUNS.companion(node), GetRun(id_, number), View | None)
    if number and (found is None or found.number != number):
        return not_refused(Refused("unknown", f"No run with this id and the number {number} is remembered."))
    return not_refused(found or UNKNOWN)


async def journal_page(node: ServiceHandle, id_: str, *, before: str = "", with_backlog: bool = False) -> JournalPage:
    """Return a page of a run's raw journal, newest entry first.

    `before` is the previous page's `next`. Raises Rejected if that cursor doesn't belong to this run.
    `with_backlog`, the last pages have the signals that earlier runs have left unread.
    """
    query = GetJournal(id_, before, with_backlog=with_backlog)
    page: JournalPage | None = await ask_as(_RUNS.companion(node), query, JournalPage | None)
    if page is None:
        await _summary(node, id_)
    return not_refused(page or _NO_PAGE)


async def workflows(
    node: ServiceHandle,
    *,
    state: State | None = None,
    after: str = "",
    limit: int = 100,
    order: Literal["id", "newest"] = "id",
    retrying: bool = False,
    unread: bool = False,
    workflow: str = "",
    prefix: str | None = None,
) -> list[Listed]:
    """List runs without their results, optionally only those in one state, or those with a `retrying` step.

    With `unread`, it lists the runs whose unread signals approach a limit. With a `prefix`, it lists the runs of an
    app's `workflow` whose keys begin with that.
    `after` is the `position` of the previous page's last run, or its `cursor` if the order is newest first.
    """
    if retrying and state is not None:
        raise invalid("state", state, "either `state` or `retrying`")
    if unread and (retrying or state is not None):
        raise invalid("unread", unread, "only one of `state`, `retrying` and `unread`")
    selection = state, after, min(limit, RUNS_PAGE_MAX), retrying, unread
    if prefix is not None:
        if not workflow or order != "id":
            raise Rejected("A `prefix` needs a `workflow`, and lists its runs in the order of their ids.")
        if problem := prefix_problem(prefix):
            raise Rejected(problem)
        rows = await runs_with_keys(node, ListRuns(*selection, f"{workflow}:{prefix}"))
    elif order == "newest":
        rows = await list_all(_RUNS.companion(node), ListNewest(*selection), Listed)
        rows = sorted(rows, key=attrgetter("cursor"))[:limit]
    elif order == "id":
        rows = await list_by_id(_RUNS.companion(node), ListRuns(*selection), Listed, limit=limit)
    else:
        raise invalid("order", order, '"id" or "newest"')
    return rows


async def runs_with_keys(node: ServiceHandle, query: ListRuns) -> list[Listed]:
    """List the runs with a query's `id_prefix` that were started with a key. Children have such ids too."""
    runs, limit = list[Listed](), query.limit
    while True:
        page = sorted(await list_all(_RUNS.companion(node), query, Listed), key=attrgetter("position"))[: query.limit]
        runs += [each for each in page if each.key is not None]
        if len(runs) >= limit or len(page) < query.limit:
            return runs[:limit]
        query = msgspec.structs.replace(query, after=page[-1].position, limit=RUNS_PAGE_MAX)
        # A read of this node's replica doesn't suspend.
        await asyncio.sleep(0)


async def list_incidents(node: ServiceHandle, *, after: str = "", limit: int = PAGE_MAX) -> list[ListedIncident]:
    """List up to `PAGE_MAX` dropped answers and doubtful refusals, or fewer large ones.

    `after` is the last one's `cursor`.
    """
    rows = await list_all(_RUNS.companion(node), ListIncidents(after, limit), ListedIncident)
    return first_page(sorted(rows, key=attrgetter("cursor")), limit)[0][:limit]


async def discard_incidents(
    node: ServiceHandle, id_: str, cursors: list[str] | None = None, *, caller: CallOptions = ANYBODY
) -> int:
    """Delete the incidents of a run that have these cursors, or all of them. Return how many there were."""
    reply: object = await call_companion(_RUNS.companion(node), DiscardIncidents(id_, cursors), caller)
    return cast(int, not_refused(reply, caller.request_id))


async def answer(
    node: ServiceHandle, id_: str, name: str, value: object, *, who: str = "", caller: CallOptions = ANYBODY
) -> Summary:
    """Send the value for a run's `flow.wait(name)`, even before the run reaches it.

    Raises Rejected if the wait is already answered, or the run has ended.
    """
    service = getattr(node, "service", None)
    form = ANSWER_FORM.of(service) if service else _PLAIN_FORM
    stored = form.stored(value)
    command = Answer(id_, name, stored.value, who, stamp=stored.stamp or msgspec.UNSET)
    reply = await submit_answer(_RUNS.companion(node), command, caller, form.opened)
    return cast(Summary, not_refused(reply, caller.request_id, conflicts=_RUNS.conflicts))


async def submit_answer(
    journal: ServiceHandle, command: Answer, caller: CallOptions, opened: Callable[[object], object]
) -> object:
    """Return the journal's reply to an answer. A retry succeeds even with another stamp or ciphertext."""

    async def earlier_reply(runs_max: int = 1) -> Summary | None:
        current: View | None = await ask_as(journal, GetRun(command.id), View | None)
        view = current
        while view and current:
            if reply_to_repeat(view, command, opened):
                return current.summary
            if not view.has_previous or current.number - view.number + 1 >= runs_max:
                break
            view = await ask_as(journal, GetRun(command.id, view.number - 1), View | None)
        return None

    try:
        reply = await call_companion(journal, command, caller)
    except Problem as problem:
        if problem.name == "key_reused" and (summary := await earlier_reply(_RUNS_SEARCHED)):
            return summary
        raise
    if isinstance(reply, Refused) and may_be_repeat(command, reply):
        return await earlier_reply() or reply
    return reply


def may_be_repeat(command: Answer, refusal: Refused) -> bool:
    """Return True if the journal may have refused an answer only because it can't compare it with the first."""
    return refusal.reason == "answered" and is_sealed_value(encode_value(command.value))


def reply_to_repeat(view: View | None, command: Answer, opened: Callable[[object], object]) -> Summary | None:
    """Return a run's summary if it has an equal answer. Only the sender can compare sealed ones."""
    given, value = (command.name, command.who), encode_value(opened(command.value))
    for each in view.journal if view else ():
        is_rival = each.what in (What.ANSWERED, What.SIGNALLED) and (each.step, each.who) == given
        if view and is_rival and are_same_values(encode_value(opened(each.value)), value):
            return view.summary
    return None


async def pause(node: ServiceHandle, id_: str, *, who: str, why: str = "", caller: CallOptions = ANYBODY) -> Summary:
    """Pause a run: it starts no new steps. Steps in progress finish, and timers keep running."""
    return await _RUNS.call(node, Operate(id_, What.PAUSED, who, why), caller)


async def resume(node: ServiceHandle, id_: str, *, who: str, why: str = "", caller: CallOptions = ANYBODY) -> Summary:
    """Resume a paused run."""
    return await _RUNS.call(node, Operate(id_, What.RESUMED, who, why), caller)


async def cancel(node: ServiceHandle, id_: str, *, who: str, why: str = "", caller: CallOptions = ANYBODY) -> Summary:
    """Cancel a run: its waits and new steps are refused, so it ends and is undone."""
    return await _RUNS.call(node, Operate(id_, What.CANCELLED, who, why), caller)


async def retry(
    node: ServiceHandle,
    id_: str,
    *,
    who: str,
    why: str = "",
    caller: CallOptions = ANYBODY,
    accept: bool = False,
    from_step: str | None = None,
    if_changed_ns: int = 0,
) -> Summary:
    """Continue a run with the current code: a stuck one, or one that a failed step has ended with nothing undone.

    With `accept`, the code may drop a step whose outcome is unknown, or change a recorded one.
    For a run with a retrying step, this ends the pause.

    With `from_step`, a stuck or completed run discards that step and all later ones, and runs them with new keys. If
    one of them may have had an effect, that needs `accept`. With `if_changed_ns`, it is refused unless the run's
    `changed_ns` is still that.
    """
    if from_step is not None:
        command = Rerun(id_, from_step, who, why, accept, if_changed_ns=if_changed_ns)
        reply = await submit_rerun(_RUNS.companion(node), command, caller)
        return cast(Summary, not_refused(reply, caller.request_id, conflicts=_RUNS.conflicts))
    return await _RUNS.call(node, Operate(id_, What.RETRIED, who, why, accepts=accept or msgspec.UNSET), caller)


async def submit_rerun(journal: ServiceHandle, command: Rerun, caller: CallOptions) -> object:
    """Submit a retry from a step, and return the reply. It waits a few seconds for the run's worker to leave it."""
    reply = await call_companion(journal, command, caller)
    for pause_s in _PARKING_PAUSES_S:
        if not (isinstance(reply, Refused) and reply.reason == "active"):
            break
        await asyncio.sleep(pause_s)
        if (request_id := as_request_id(caller.request_id)) != NO_ID:
            # The refusal is stored under the last id. A repeated request derives the same ids.
            caller = msgspec.structs.replace(caller, request_id=checksum(request_id))
        reply = await call_companion(journal, command, caller)
    return reply


async def abandon(
    node: ServiceHandle, id_: str, *, who: str, why: str = "", caller: CallOptions = ANYBODY
) -> Summary:
    """End a stuck or paused run as it is. Nothing more is called, and nothing is undone."""
    return await _RUNS.call(node, Operate(id_, What.ABANDONED, who, why), caller)


async def _summary(node: ServiceHandle, id_: str) -> Summary:
    found: Summary | None = await ask_as(_RUNS.companion(node), GetSummary(id_), Summary | None)
    return not_refused(found or UNKNOWN)


def displayed(view: View) -> View:
    """Return a run without the type stamps of its input and its children's."""
    journal = [msgspec.structs.replace(each, value=without_type_stamp(each.value)) for each in view.journal]
    return msgspec.structs.replace(view, input=without_type_stamp(view.input), journal=journal, stamp=msgspec.UNSET)
