"""The operators' routes for jobs, queues and schedules.

Ids and names may contain any character, so they are in the query or the body, not in the path.

Promise:    a request that changes nothing is refused, or its response counts no change.
Checked by: tests/coordination/jobs/test_operating.py
"""

import secrets
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from http import HTTPStatus
from typing import Annotated, Any, Final, Literal, cast
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import asdict, replace

from ropewalk.coordination.jobs import limits, messages
from ropewalk.coordination.jobs.client import SUFFIX, read, router_of, submit, with_moved_job
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import Changed, Enqueued, JobState, JobSummary, QueueView, ScheduleView
from ropewalk.coordination.jobs.owners import OWNED_IDS, TASK_QUEUES, WORKFLOW_QUEUES, Owner, hidden_queues, owner_of
from ropewalk.coordination.jobs.schedules import SCHEDULES, next_due_ns
from ropewalk.coordination.private_fields import HIDDEN, PRIVATE_MEANING, private_names, without_private
from ropewalk.core.machine import NO_ID
from ropewalk.core.old_marks import without_type_stamp
from ropewalk.core.partitioning import log_name
from ropewalk.core.refusals import Refused
from ropewalk.http.endpoints import CallOptions
from ropewalk.http.operator_actions import record_action
from ropewalk.http.problems import Problem, bad_request, not_found, refusal
from ropewalk.http.router import NoFields, Router
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.node.split_preflight import check_headroom
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER, KEY_PARAMETER

CHANGED_MAX: Final = 200
"""Maximum number of jobs that one request retries or cancels. So many of the longest ids fit one command."""

_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=limits.QUEUE_NAME_CHARS_MAX)]
_Id = Annotated[str, msgspec.Meta(min_length=1, max_length=limits.JOB_ID_CHARS_MAX)]
_Cursor = Annotated[str, msgspec.Meta(pattern=r"^[0-9]{0,18}$")]
_Words = Annotated[str, msgspec.Meta(max_length=1_000)]


class JobFilter(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A page of jobs, newest first. A filtered page may be empty though more follow.

    The activations of workflows are listed only if `queue` names theirs.
    """

    queue: _Name | None = None
    state: JobState | None = None
    after: _Cursor = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=limits.JOBS_AT_ONCE_MAX)] = 100
    retrying: bool = False
    private: bool = False


class JobList(msgspec.Struct, frozen=True):
    """A page of jobs. Pass `next` as `after` for the following page, until it is null."""

    items: Sequence[JobSummary]
    next: str | None


class JobId(msgspec.Struct, frozen=True):
    """The id of a job."""

    id: _Id


class JobChoice(JobId, frozen=True):
    """Selects a job."""

    private: bool = False


class JobDetails(JobSummary, frozen=True, kw_only=True):
    """A job with its arguments, result and attempts. `note` says who cancelled or retried it.

    `run` or `saga` is the id of the workflow run or saga that it belongs to.
    """

    arguments: Any
    result: Any
    attempts: Sequence[messages.Attempt]
    note: str
    run: str | None = None
    saga: str | None = None


class JobSelection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Either `ids`, or one page of a `queue`'s jobs in a `state`: by default failed to retry, waiting to cancel.

    `retrying` selects the jobs that have failed and will try again.
    """

    ids: Annotated[list[_Id], msgspec.Meta(max_length=CHANGED_MAX)] = []
    queue: _Name | None = None
    state: JobState | None = None
    after: _Cursor = ""
    who: _Words = ""
    why: _Words = ""
    retrying: bool = False


class JobsChanged(msgspec.Struct, frozen=True):
    """How many jobs were changed, and why each other was not. Repeat with `next` as `after`, until it is null."""

    count: int
    unchanged: dict[str, str]
    next: str | None


class QueueOrSchedule(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The name of a queue or a schedule."""

    name: _Name


class JobQueues(msgspec.Struct, frozen=True):
    """All queues, by name."""

    items: Sequence[QueueView]


class QueueSplit(msgspec.Struct, frozen=True):
    """How far a queue is split off. From the phase `sweeping` on, its jobs run from the partition with this `log`."""

    name: str
    log: str
    phase: Literal["copying", "sweeping", "done"]
    jobs_copied: int | None = None


class ScheduleDetails(ScheduleView, frozen=True):
    """A schedule with its last and next due time. A paused one has no next."""

    next_due_ns: int | None = None


class Schedules(msgspec.Struct, frozen=True):
    """All schedules, by name."""

    items: Sequence[ScheduleDetails]


def job_details(job: messages.JobView) -> JobDetails:
    """Return a job with its arguments and result decoded."""
    fields = asdict(job)
    fields.update(arguments=without_type_stamp(_decoded(job.arguments)), result=_decoded(job.result))
    del fields["stamp"], fields["result_stamp"], fields["incarnation"], fields["shard"]
    if owner := owner_of(job.id, job.queue, fields.pop("reply_to")):
        fields[owner.kind] = owner.id
    return JobDetails(**fields)


def schedule_details(view: ScheduleView) -> ScheduleDetails:
    """Return a schedule with its next due time."""
    due_ns = None if view.is_paused else next_due_ns(view.settings, after_ns=view.through_ns)
    return ScheduleDetails(**asdict(view), next_due_ns=due_ns)


def _decoded(data: bytes) -> object:
    try:
        return msgspec.json.decode(data) if data else None
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return data.decode(errors="backslashreplace")


async def _list(node: Node, asked: JobFilter, terms: CallOptions) -> JobList:
    query = messages.ListJobs(
        asked.queue,
        asked.state,
        limit=asked.limit,
        hidden=hidden_queues(asked.queue, asked.state),
        retrying=asked.retrying,
    )
    query = replace(query, before=int(asked.after)) if asked.after else query
    page: messages.JobPage = await read(node, query, messages.JobPage, deadline_s=terms.left_s)
    items = page.items if asked.private or not private_names(node) else [*map(_without_per, page.items)]
    return JobList(items, None if page.next is None else str(page.next))


async def _show(node: Node, asked: JobChoice, terms: CallOptions) -> JobDetails:
    job = await read(node, messages.GetJob(asked.id), messages.JobView | None, deadline_s=terms.left_s)
    if job is None:
        raise not_found(f"There is no job {asked.id!r}. It may have ended long ago.")
    details, private = job_details(job), private_names(node)
    if asked.private or not private:
        return details
    arguments, result = (without_private(each, private) for each in (details.arguments, details.result))
    return replace(_without_per(details), arguments=arguments, result=result)


def _without_per[Job: JobSummary](job: Job) -> Job:
    """Mask a job's `per`, which is the value of an argument that may be private."""
    return replace(job, per=HIDDEN) if job.per else job


async def retry_jobs(node: Node, asked: JobSelection, terms: CallOptions) -> JobsChanged:
    """Give ended jobs all their tries again, or end a retry's pause. Raises Problem if none of `ids` allows that."""
    return await _change(node, asked, terms, messages.RetryJobs, JobState.FAILED)


async def cancel_jobs(node: Node, asked: JobSelection, terms: CallOptions) -> JobsChanged:
    """Cancel jobs, or discard failed ones. Raises Problem if none of `ids` can be cancelled."""
    return await _change(node, asked, terms, messages.CancelJobs, JobState.WAITING)


async def _change(
    node: Node,
    asked: JobSelection,
    terms: CallOptions,
    command: type[messages.RetryJobs | messages.CancelJobs],
    default_state: JobState,
) -> JobsChanged:
    if bool(asked.ids) == bool(asked.queue) or (asked.ids and (asked.state or asked.after or asked.retrying)):
        raise bad_request("Give either `ids`, or `queue` with an optional `state` and `after`.")
    ids, following = asked.ids, None
    if asked.queue:
        await _queue(node, asked.queue, terms)
        if asked.queue.startswith((WORKFLOW_QUEUES, TASK_QUEUES)):
            raise _problem(Refused("owned", f"The jobs of {asked.queue} belong to runs or sagas. Act on those."))
        state = asked.state if asked.retrying else asked.state or default_state
        page = await _list(node, JobFilter(asked.queue, state, asked.after, CHANGED_MAX, asked.retrying), terms)
        ids, following = [each.id for each in page.items], page.next
    owners = {id_: await _owner(node, id_, terms, is_retry=command is messages.RetryJobs) for id_ in ids}
    ids = [id_ for id_ in ids if owners[id_] is None]
    changed = cast(Changed, await _apply(node, command(ids, asked.who, asked.why), terms)) if ids else Changed(0)
    unchanged = changed.unchanged | {id_: Refused("owned", owner.advice) for id_, owner in owners.items() if owner}
    if asked.ids and not changed.count:
        id_, why = next(iter(unchanged.items()))
        raise _problem(Refused(why.reason, f"{id_!r}: {why.detail}"))
    return JobsChanged(changed.count, {id_: why.detail for id_, why in unchanged.items()}, following)


async def _owner(node: Node, id_: str, terms: CallOptions, *, is_retry: bool) -> Owner | None:
    """Return the run or saga that an operator must act on instead of this job.

    A step's job may be cancelled, which its run sees as a refusal. Its pause may be ended too. Once the job has
    ended, a retry would run it without its run knowing.
    """
    if not id_.startswith(OWNED_IDS):
        return None
    job = await read(node, messages.GetJob(id_), messages.JobView | None, deadline_s=terms.left_s)
    if job is None:
        return None
    return owner_of(id_, job.queue, job.reply_to if is_retry and not job.is_retrying else "")


async def _queues(node: Node, _: NoFields, terms: CallOptions) -> JobQueues:
    query = messages.ListQueues(node.replicas[0].clock_ns())
    return JobQueues(await read(node, query, list[QueueView], deadline_s=terms.left_s))


async def _queue(node: Node, name: str, terms: CallOptions) -> QueueView:
    for queue in (await _queues(node, NoFields(), terms)).items:
        if queue.name == name:
            return queue
    raise _problem(Refused("unknown_queue", f"There is no queue {name!r}."))


async def pause_queue(node: Node, asked: QueueOrSchedule, terms: CallOptions, *, is_paused: bool) -> QueueView:
    """Pause or resume a queue. Raises Problem if it is unknown, or is so already."""
    queue = await _queue(node, asked.name, terms)
    _check_differs(f"The queue {asked.name}", was_paused=queue.is_paused, is_paused=is_paused)
    await _apply(node, messages.PauseQueue(asked.name, is_paused), terms)
    return replace(queue, is_paused=is_paused)


async def split_queue(node: Node, asked: QueueOrSchedule, terms: CallOptions) -> QueueSplit:
    """Begin to give a queue its own partition, unless that has begun, and return the progress."""
    router, name = router_of(node, terms.left_s), asked.name
    own = node.companions[node.name + SUFFIX]
    split = await router.split_state()
    if name != split.copying and name not in split.moved:
        members = await node.cluster.members()
        await check_headroom(own, members, [await _STORE_BYTES.of(own.partitions[0], None)])
        if await _apply(node, messages.SplitQueue(name), terms) == Changed(1) and node.record_action is not None:
            who = terms.caller.name if terms.caller else "An operator"
            await node.record_action(who, "split", own.name, f"Started to split off the queue {name}.")
        split = await router.split_state()
    if name == split.copying:
        return QueueSplit(name, log_name(own.name, len(split.moved) + 1), "copying", split.jobs_copied)
    partition = await router.partition(split.moved[name])
    return QueueSplit(name, partition.log_name, "sweeping" if name == split.sweeping else "done")


async def _store_bytes(replica: LocalPartition, _: None) -> int:
    return cast(JobMachine, replica.partition.machine).store.estimate_bytes(b"", b"\xff")


_STORE_BYTES: Final = Inspection("jobs.store_bytes", _store_bytes, question=None, result=int)


async def _schedules(node: Node, _: NoFields, terms: CallOptions) -> Schedules:
    views = await read(node, messages.ListSchedules(), list[ScheduleView], deadline_s=terms.left_s)
    if len(node.companions[node.name + SUFFIX].partitions) > 1:
        views = [await with_moved_job(node, each) for each in views]
    return Schedules([schedule_details(each) for each in views])


async def _schedule(node: Node, name: str, terms: CallOptions) -> ScheduleDetails:
    for schedule in (await _schedules(node, NoFields(), terms)).items:
        if schedule.settings.name == name:
            return schedule
    raise _problem(Refused("unknown_schedule", f"There is no schedule {name!r}."))


async def pause_schedule(
    node: Node, asked: QueueOrSchedule, terms: CallOptions, *, is_paused: bool
) -> ScheduleDetails:
    """Pause or resume a schedule. Raises Problem if it is unknown, or is so already."""
    schedule = await _schedule(node, asked.name, terms)
    _check_differs(f"The schedule {asked.name}", was_paused=schedule.is_paused, is_paused=is_paused)
    await _apply(node, messages.PauseSchedule(asked.name, is_paused), terms)
    return await _schedule(node, asked.name, terms)


async def run_schedule(node: Node, asked: QueueOrSchedule, terms: CallOptions) -> JobId:
    """Enqueue a schedule's job now, once for each request id. Raises Problem if the schedule is unknown."""
    schedule = next((each for each in SCHEDULES.of(node.service) if each.settings.name == asked.name), None)
    if schedule is None:
        raise _problem(Refused("unknown_schedule", f"There is no schedule {asked.name!r}."))
    key = secrets.token_bytes(16) if terms.request_id == NO_ID else terms.request_id
    due = datetime.fromtimestamp(node.replicas[0].clock_ns() // 10**9, ZoneInfo(schedule.settings.tz))
    job = schedule.job(f"{asked.name}@manual-{key.hex()}", due)
    reply = await submit(node, messages.FireNow(asked.name, job), deadline_s=terms.left_s)
    # A repeated request has the same job id, but a later time in its arguments.
    if not isinstance(reply, Enqueued) and cast(Refused, reply).reason != "id_used":
        raise _problem(cast(Refused, reply))
    return JobId(job.id)


def _check_differs(subject: str, *, was_paused: bool, is_paused: bool) -> None:
    if was_paused == is_paused:
        raise _problem(Refused("unchanged", f"{subject} is {'paused already' if is_paused else 'not paused'}."))


async def _apply(node: Node, command: messages.Command, terms: CallOptions) -> messages.Reply:
    reply = await submit(node, command, deadline_s=terms.left_s, request_id=terms.request_id)
    if isinstance(reply, Refused):
        raise _problem(reply)
    return reply


def _problem(why: Refused) -> Problem:
    is_unknown = why.reason.startswith("unknown_")
    return refusal(why, {why.reason: HTTPStatus.NOT_FOUND if is_unknown else HTTPStatus.CONFLICT})


# The console records its own calls of these actions. Their routes record those of other callers.


async def _retry(node: Node, asked: JobSelection, terms: CallOptions) -> JobsChanged:
    return await _recorded(node, asked, terms, await retry_jobs(node, asked, terms), "retry", "retried")


async def _cancel(node: Node, asked: JobSelection, terms: CallOptions) -> JobsChanged:
    return await _recorded(node, asked, terms, await cancel_jobs(node, asked, terms), "cancel", "cancelled")


async def _recorded(
    node: Node, asked: JobSelection, terms: CallOptions, changed: JobsChanged, verb: str, participle: str
) -> JobsChanged:
    if asked.queue:
        what, subject = f"{verb}-queue", f"queue {asked.queue}"
        result = f"{participle.capitalize()} {changed.count:,} of the jobs of the {subject}."
    else:
        what, subject = f"{verb}-job", ", ".join(each for each in asked.ids if each not in changed.unchanged)
        result = f"Job {subject} was {participle}."
        if changed.count > 1:
            result = f"{participle.capitalize()} {changed.count} jobs: {subject}."
    if changed.count:
        await record_action(node, terms, what, subject, result, who=asked.who, why=asked.why)
    return changed


async def _pause(node: Node, asked: QueueOrSchedule, terms: CallOptions, *, kind: str, verb: str) -> Any:
    pause = pause_queue if kind == "queue" else pause_schedule
    view = await pause(node, asked, terms, is_paused=verb == "pause")
    await record_action(node, terms, f"{verb}-{kind}", f"{kind} {asked.name}", f"The {kind} {asked.name} is {verb}d.")
    return view


async def _run(node: Node, asked: QueueOrSchedule, terms: CallOptions) -> JobId:
    job = await run_schedule(node, asked, terms)
    await record_action(node, terms, "run-schedule", f"schedule {asked.name}", f"Job {job.id} was enqueued.")
    return job


ROUTER: Final = Router(
    group="jobs",
    meanings={
        "id": "The job's id.",
        "private": PRIVATE_MEANING,
        "queue": "Only the jobs of this queue.",
        "state": "Only the jobs in this state.",
        "retrying": "Only the jobs that have failed, and will try again.",
        "limit": f"At most so many jobs, up to {limits.JOBS_AT_ONCE_MAX}.",
    },
    read_terms=(DEADLINE_PARAMETER,),
    write_terms=(DEADLINE_PARAMETER,),
    read_needs="operate",
    write_needs="operate",
)
ROUTER.endpoint("/jobs", "List jobs, newest first", handler=_list)
ROUTER.endpoint("/job-details", "Show a job with its arguments, result and attempts", handler=_show)
ROUTER.endpoint("/job-retries", "Retry ended jobs, or end a retry's pause", handler=_retry, method="POST")
ROUTER.endpoint("/job-cancellations", "Cancel jobs, or discard failed ones", handler=_cancel, method="POST")
ROUTER.endpoint("/job-queues", "List the queues with their depths", handler=_queues, needs="monitor")
ROUTER.endpoint(
    "/job-queues/split",
    "Give a queue a partition of its own; repeat the request to see the progress",
    handler=split_queue,
    method="POST",
    needs="admin",
)
ROUTER.endpoint("/schedules", "List the schedules with their last and next times", handler=_schedules)
for _verb in ("pause", "resume"):
    ROUTER.endpoint(
        f"/job-queues/{_verb}", f"{_verb.capitalize()} a queue", QueueOrSchedule,
        handler=partial(_pause, kind="queue", verb=_verb), answer=QueueView, method="POST",
    )  # fmt: skip
    ROUTER.endpoint(
        f"/schedules/{_verb}", f"{_verb.capitalize()} a schedule", QueueOrSchedule,
        handler=partial(_pause, kind="schedule", verb=_verb), answer=ScheduleDetails, method="POST",
    )  # fmt: skip
ROUTER.endpoint(
    "/schedules/run",
    "Run a schedule once, now",
    handler=_run,
    method="POST",
    terms=(KEY_PARAMETER, DEADLINE_PARAMETER),
)
