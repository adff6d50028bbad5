"""The commands, queries and replies of the job queue. Times are nanoseconds since 1970, UTC.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/jobs/test_machine.py
"""

from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Annotated, Any, Final, Literal

import msgspec

from ropewalk.coordination.jobs import limits
from ropewalk.core.json_layouts import LayoutNode
from ropewalk.core.refusals import Refused
from ropewalk.errors import Rejected

READY: Final = "ready/"
"""The subject prefix of the event that a queue has jobs to lease, after it had none. Its name follows."""

ENDED: Final = "job/"
"""The subject prefix of the event that a job has ended, or has moved to another partition. Its id follows."""

ITEMS: Final = "stream/"
"""The subject prefix of the event that a run's stream has changed. The run's id follows."""

ELSEWHERE: Final = "elsewhere"
"""The reason why partition 0 has not changed a job that another partition may have."""

RELEASE_BYTES: Final = 8
"""The length of the id of an app's code, with which a stamp begins: see `releases`."""

LANE_LIMITS_VERSION: Final = 11
"""The first version of the queue that reads a `LimitLane`."""

Reuse = Literal["same", "new", "never"]
"""The policy for reusing the key of an ended run: return that run, start a new one, or never run again."""

KEY_IS_SPENT: Final = Refused("id_used", 'This key has had its run, and `reuse="never"` allows no other.')

KEY_IS_FORGOTTEN: Final = Refused("id_used", "The run with this key was forgotten. The key stays used for a day.")

_OUTAGE_TRIES: Final = 62
_OUTAGE_PAUSE_NS: Final = limits.OUTAGE_PAUSE_MAX_S * 10**9 * 4 // 5
"""Jitter adds up to a quarter, so that the pauses between these tries take about `OUTAGE_S` together."""

_Stamp = Annotated[bytes, msgspec.Meta(max_length=limits.STAMP_BYTES_MAX)]
_Release = Annotated[bytes, msgspec.Meta(max_length=RELEASE_BYTES)]
_Name = Annotated[str, msgspec.Meta(min_length=1, max_length=limits.QUEUE_NAME_CHARS_MAX)]
_Id = Annotated[str, msgspec.Meta(min_length=1, max_length=limits.JOB_ID_CHARS_MAX)]
_Ids = Annotated[list[_Id], msgspec.Meta(max_length=limits.JOBS_AT_ONCE_MAX)]
_Data = Annotated[bytes, msgspec.Meta(max_length=limits.WRAPPED_VALUE_BYTES)]
_Words = Annotated[str, msgspec.Meta(max_length=limits.ERROR_CHARS_MAX)]
_Count = Annotated[int, msgspec.Meta(ge=0, le=2**31)]
_Time = Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]
_Period = Annotated[int, msgspec.Meta(ge=0, le=2**60)]
_Log = Annotated[str, msgspec.Meta(pattern=r"\A(?:[A-Za-z0-9][A-Za-z0-9._-]*/(?:0|[1-9][0-9]{0,8}))?\Z")]
_LeaseMs = Annotated[int, msgspec.Meta(ge=1, le=limits.JOB_LEASE_MAX_S * 1_000)]


class JobState(StrEnum):
    """The state of a job. A failed job has used its tries, and stays as a dead letter."""

    WAITING = "waiting"
    RUNNING = "running"
    DONE = "done"
    REJECTED = "rejected"
    FAILED = "failed"
    CANCELLED = "cancelled"

    @property
    def has_ended(self) -> bool:
        """True if the job runs again only if an operator retries it."""
        return self not in (JobState.WAITING, JobState.RUNNING)


class AttemptOutcome(StrEnum):
    """How an attempt ended. `released` and `lost` ones were handed back or lost with their lease.

    A `failed` one uses up a try. So does a `lost` one, unless another job may have ended its worker.
    """

    DONE = "done"
    REJECTED = "rejected"
    FAILED = "failed"
    RELEASED = "released"
    LOST = "lost"


class QueueSettings(msgspec.Struct, frozen=True, omit_defaults=True):
    """The rules of one queue, which holds the jobs of one function. A limit of 0 means none.

    At most `at_once` jobs run, and at most `rate` start within any `rate_period_ns`, for each value of a job's `per`.
    Since version 8, the `total_` limits do the same for all its values together.
    The pause after a failure begins at `pause_ns`, and doubles up to `pause_max_ns`. Ended jobs stay for `kept_ns`.
    With `after_archive`, a due job is held until the archive can restore it.
    """

    name: _Name
    tries: Annotated[int, msgspec.Meta(ge=0, le=limits.TRIES_MAX)] = limits.TRIES_DEFAULT
    at_once: _Count = 0
    rate: _Count = 0
    rate_period_ns: _Period = 0
    pause_ns: _Period = 10**9
    pause_max_ns: _Period = limits.RETRY_PAUSE_MAX_S * 10**9
    kept_ns: _Period = limits.JOBS_KEPT_S * 10**9
    after_archive: bool = False
    total_at_once: _Count = 0
    total_rate: _Count = 0
    total_rate_period_ns: _Period = 0

    def for_outages(self) -> QueueSettings:
        """Return the settings with an app's default retries, which last for hours."""
        return msgspec.structs.replace(self, tries=_OUTAGE_TRIES, pause_max_ns=_OUTAGE_PAUSE_NS)

    @property
    def outlasts_outages(self) -> bool:
        """True if these are settings `for_outages`."""
        return (self.tries, self.pause_max_ns) == (_OUTAGE_TRIES, _OUTAGE_PAUSE_NS)

    @property
    def has_rate(self) -> bool:
        """True if the queue has a limit on its starts in a period."""
        return bool(self.rate or self.total_rate)

    @property
    def has_limits(self) -> bool:
        """True if one log must order the starts of the queue's jobs."""
        return bool(self.at_once or self.rate or self.total_at_once or self.total_rate)

    def keeps_limits_of(self, other: QueueSettings) -> bool:
        """Return True if these settings allow no start that the other ones forbid."""
        return (
            _is_as_strict((self.at_once, 0), (other.at_once, 0))
            and _is_as_strict((self.total_at_once, 0), (other.total_at_once, 0))
            and _is_as_strict((self.rate, self.rate_period_ns), (other.rate, other.rate_period_ns))
            and _is_as_strict(
                (self.total_rate, self.total_rate_period_ns), (other.total_rate, other.total_rate_period_ns)
            )
        )

    def as_of_version_7(self) -> QueueSettings:
        """Return the settings without the fields that machines before version 8 don't read."""
        return msgspec.structs.replace(self, total_at_once=0, total_rate=0, total_rate_period_ns=0)

    def as_of_version_5(self) -> QueueSettings:
        """Return the settings without the fields that machines before version 6 don't read."""
        return msgspec.structs.replace(self, after_archive=False)


def _is_as_strict(limit: tuple[int, int], other: tuple[int, int]) -> bool:
    """Compare two limits, each a count and its period. A count of 0 is no limit."""
    return not other[0] or (0 < limit[0] <= other[0] and limit[1] >= other[1])


class ScheduleSettings(msgspec.Struct, frozen=True):
    """A schedule as the queue stores it. The scheduler interprets it: see `ropewalk.coordination.jobs.schedules`."""

    name: _Name
    cron: str
    tz: str
    missed: str = "latest"
    overlap: str = "skip"


class Attempt(msgspec.Struct, frozen=True, gc=False):
    """One attempt of a job, numbered from 1. It has no `outcome` while it runs."""

    number: int
    worker: str
    began_ns: int
    ended_ns: int | None = None
    outcome: AttemptOutcome | None = None
    error: str = ""


class Issued(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The origin of an app's start or cancellation. The messages of one `stream` arrive in order.

    A start with a generated id has the defaults, since nothing can have named that id before it.
    """

    stream: str = ""
    time_ns: int = 0

    def was_overtaken_by(self, arrived: Issued) -> bool:
        """Return True if this message was issued before one that has arrived first."""
        return self.stream != arrived.stream and self.time_ns < arrived.time_ns


# Commands.


class JobOptions(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The fields of `Enqueue` since version 6. One more there would lengthen its map's header, also in a replay."""

    reuse: Reuse = "same"
    start_id: _Time = 0
    """With `reuse="new"`, it tells the retries of one start from another start."""
    context: _Data = b""
    """Data for the worker that is not an argument, such as the step which the job undoes."""
    after_archive: bool = False
    """Hold this job for the archive, whatever its queue's settings say."""
    tries: Annotated[int, msgspec.Meta(ge=0, le=limits.TRIES_MAX)] = 0
    """Since version 7: this job's own tries, or 0 for its queue's."""
    receipts: _Data = b""
    """Since version 9: the `receipts` of the failed job that this one repeats."""
    is_resumed: bool = False
    """Since version 10: a worker may have begun the first attempt, and so may have claimed the job: see `Poll`."""


NO_OPTIONS: Final = JobOptions()


class Enqueue(msgspec.Struct, frozen=True, tag="job_enqueue", omit_defaults=True, gc=False):
    """Add a job, unless its id is known. Other partitions send this as a message. `arguments` are JSON.

    It waits until `due_ns`. `settings` define its queue if nothing else has. When the job ends, the partition with
    the log `reply_to` gets a `JobEnded`. `layout` says which arguments are equal to those of a known job. With
    `replaces_cancelled`, the id of a cancelled job counts as free. A message has a `nonce` if its sender can repeat
    it after a restore: see `Job.incarnation`.
    """

    id: _Id
    queue: _Name
    arguments: _Data
    per: _Words = ""
    priority: Annotated[int, msgspec.Meta(ge=-(2**31), lt=2**31)] = 0
    due_ns: _Time = 0
    settings: QueueSettings | None = None
    reply_to: _Log = ""
    layout: tuple[LayoutNode, ...] = ()
    replaces_cancelled: bool = False
    issued: Issued | None = None
    nonce: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    stamp: _Stamp = b""
    """How an app has written the arguments. It doesn't count when they are compared."""
    options: JobOptions = NO_OPTIONS

    def with_options(self, **changes: object) -> Enqueue:
        """Return the command with other `options`."""
        return msgspec.structs.replace(self, options=msgspec.structs.replace(self.options, **changes))

    def with_brief_retries(self) -> Enqueue:
        """Return the command for a job that a schedule waits for, and which must not try for hours by default."""
        if self.settings and self.settings.outlasts_outages:
            return self.with_options(tries=limits.TRIES_DEFAULT)
        return self

    def as_of_version_8(self) -> Enqueue:
        """Return the command without the field that machines before version 9 don't read."""
        return self.with_options(receipts=b"") if self.options.receipts else self

    def as_of_version_7(self) -> Enqueue:
        """Return the command without the fields that machines before version 8 don't read."""
        return msgspec.structs.replace(self, settings=self.settings.as_of_version_7()) if self.settings else self

    @property
    def is_large(self) -> bool:
        """True if machines before version 8 can't read this command."""
        return max(len(self.arguments), len(self.options.context)) > limits.JOB_DATA_BYTES_MAX

    def as_of_version_6(self) -> Enqueue:
        """Return the command without the field that machines before version 7 don't read."""
        return self.with_options(tries=0) if self.options.tries else self

    def as_of_version_5(self) -> Enqueue:
        """Return the command without the fields that machines before version 6 don't read."""
        settings = self.settings and self.settings.as_of_version_5()
        return msgspec.structs.replace(self, settings=settings, options=NO_OPTIONS)


class AttemptResult(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A worker's report of an attempt: its result as JSON, or its error."""

    id: _Id
    attempt: int
    outcome: AttemptOutcome
    result: _Data = b""
    error: _Words = ""
    stamp: _Stamp = b""
    is_declined: bool = False
    is_final: bool = False
    """Since version 7: this failure uses up all tries."""
    pause_ms: Annotated[int, msgspec.Meta(ge=0, le=limits.RETRY_AFTER_MAX_S * 1_000)] | None = None
    """Since version 8: the pause after this failure, in place of the queue's."""
    receipts: _Data = b""
    """Since version 9: the job's `receipts`, if this attempt has added one."""


class Poll(msgspec.Struct, frozen=True, tag="job_poll", omit_defaults=True):
    """A worker's exchange with the queue: record `results`, renew its leases, and lease up to `limit` jobs.

    `holding` has the id and attempt of each job that the worker still has. Its other leases were lost on the way to
    it, and are sent again. So a poll can be repeated. With `is_leaving`, those are released instead.

    `number` rises with each new poll of a worker, or is always 0. A poll that a later one has overtaken does nothing,
    and a repeated one leases no further jobs: its sender may no longer wait for the reply.

    A poll without a `worker` only leases: `Extend` keeps those jobs.

    A `lock` names one that the worker's process holds. So the last worker with it is dead, and its leases are lost.

    `reads` is the newest form of workflow activations that the worker knows: see `releases.can_read`.

    A poll that `is_standing` has waited at the node, so its worker may be gone. It stops at the first job that has
    had an attempt, or has only one try.

    Since version 10, it `claims` the jobs whose first attempts the worker has begun by itself. Each is added with
    that lease, unless its id is known. Their sender must enqueue them as `is_resumed` if the worker dies first.
    """

    worker: Annotated[str, msgspec.Meta(max_length=limits.QUEUE_NAME_CHARS_MAX)]
    queues: Annotated[list[_Name], msgspec.Meta(max_length=limits.QUEUES_MAX)]
    limit: Annotated[int, msgspec.Meta(ge=0, le=limits.JOBS_AT_ONCE_MAX)]
    lease_ms: _LeaseMs
    holding: Sequence[tuple[str, int]] = ()
    results: Sequence[AttemptResult] = ()
    is_leaving: bool = False
    number: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 0
    release: _Release = b""
    lock: Annotated[str, msgspec.Meta(max_length=limits.QUEUE_NAME_CHARS_MAX)] = ""
    reads: Annotated[int, msgspec.Meta(ge=0, le=2**31 - 1)] = 0
    is_standing: bool = False
    claims: Annotated[Sequence[Enqueue], msgspec.Meta(max_length=limits.JOBS_AT_ONCE_MAX)] = ()
    shard: Annotated[int, msgspec.Meta(ge=0, lt=limits.QUEUE_PARTITIONS_MAX)] = 0
    """The partition of the shard that it is for, or 0 for those of its queues."""
    limited: Annotated[Sequence[QueueSettings], msgspec.Meta(max_length=limits.QUEUES_MAX)] = ()
    """Since version 11: queues with limits in a node's code. It gets their jobs only while those are in force."""


class NoteArchived(msgspec.Struct, frozen=True, tag="job_archived"):
    """Release the jobs that were held up to this position of the partition's log, which the archive can restore."""

    position: Annotated[int, msgspec.Meta(ge=1, le=2**63 - 1)]


class Extend(msgspec.Struct, frozen=True, tag="job_extend"):
    """Let the leases of these jobs end `lease_ms` from now, if they were taken without a worker's name."""

    ids: _Ids
    lease_ms: _LeaseMs


class AppendItems(msgspec.Struct, frozen=True, tag="stream_append", omit_defaults=True, gc=False):
    """Since version 9: add `items`, as JSON, to the stream of the run `id` in a `queue`: see `streams`.

    The writer holds this `attempt` of the `job`, and has written `offset` items. `serial` rises with each try under
    that lease. A job that is a `step` may be in another partition, so it has its `job_number`. A higher `run_number`
    withdraws all items. The log `reply_to` is sent a `StreamBegun`.
    """

    queue: _Name
    id: _Id
    job: _Id
    attempt: _Count
    step: _Words = ""
    run_number: _Time = 0
    job_number: _Time = 0
    serial: _Time = 0
    offset: _Count = 0
    items: Annotated[list[_Data], msgspec.Meta(max_length=limits.STREAM_ITEMS_AT_ONCE_MAX)] = []
    reply_to: _Log = ""


class DropStream(msgspec.Struct, frozen=True, tag="stream_drop", omit_defaults=True, gc=False):
    """Since version 9: delete the stream of a workflow's run. That of a job is deleted with it.

    With `steps`, only their items are withdrawn.
    """

    queue: _Name
    id: _Id
    steps: list[str] | None = None


A_COMMAND: Final = "a command"
"""The `who` of a cancellation by an app's command, and not by an operator."""


class CancelJobs(msgspec.Struct, frozen=True, tag="job_cancel", omit_defaults=True):
    """Cancel jobs, or discard dead letters. A running job ends once its worker has stopped it."""

    ids: _Ids
    who: _Words = ""
    why: _Words = ""
    issued: Issued | None = None
    forgets: bool = False
    """Since version 9: delete each job as soon as it has ended. Its id stays used for as long as it would be kept."""
    rivals: tuple[str, ...] = ()
    """Since version 12: the other ids that a command's text may name. If one has had a job, nothing is cancelled."""


class RemoveJobs(msgspec.Struct, frozen=True, tag="job_remove"):
    """Delete jobs in any state at once, because their work was settled elsewhere."""

    ids: _Ids


class RetryJobs(msgspec.Struct, frozen=True, tag="job_retry", omit_defaults=True):
    """Give failed, rejected or cancelled jobs all their tries again. Since version 7, also end a retry's pause."""

    ids: _Ids
    who: _Words = ""
    why: _Words = ""


class PauseQueue(msgspec.Struct, frozen=True, tag="queue_pause"):
    """Stop or resume leasing a queue's jobs. Running ones go on."""

    name: _Name
    is_paused: bool = True


class LaneLimits(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The own limits of one value of `per`. Each None stands for the queue's, and an `at_once` of 0 allows no start.

    `rate` has a number of starts, and their period.
    """

    at_once: _Count | None = None
    rate: tuple[_Count, _Period] | None = None


class LimitLane(msgspec.Struct, frozen=True, tag="lane_limit", gc=False):
    """Since version 11: replace the own limits of one value of `per` in a `queue`."""

    queue: _Name
    per: _Words
    limits: LaneLimits


class Define(msgspec.Struct, frozen=True, tag="job_define", omit_defaults=True):
    """Replace the settings of all queues and schedules by those of the deployed program."""

    queues: Annotated[list[QueueSettings], msgspec.Meta(max_length=limits.QUEUES_MAX)]
    schedules: Annotated[list[ScheduleSettings], msgspec.Meta(max_length=limits.QUEUES_MAX)]
    release: _Release = b""
    types: dict[str, bytes] = {}
    ignores_archive: bool = False
    """For tests: hold no job."""
    newer: tuple[_Release, ...] = ()
    """The releases that the app's schema counts as newer. The queue misses a rollback to code without jobs."""
    deployed: tuple[_Release, ...] = ()
    """All releases in the app's schema. Up to version 11, the queue doesn't store which ones the nodes have run."""


class Fire(msgspec.Struct, frozen=True, tag="schedule_fire"):
    """Enqueue a schedule's `jobs`, and move its cursor from `after_ns` to `through_ns`.

    It is refused if the cursor has moved or the settings differ, so each due time fires once. `due_ns` is the due
    time of the last job.
    """

    settings: ScheduleSettings
    after_ns: _Time
    through_ns: _Time
    jobs: Sequence[Enqueue] = ()
    due_ns: _Time = 0
    skipped: _Count = 0


class FireNow(msgspec.Struct, frozen=True, tag="schedule_fire_now"):
    """Run a schedule once, apart from its due times."""

    name: _Name
    job: Enqueue


class PauseSchedule(msgspec.Struct, frozen=True, tag="schedule_pause"):
    """Stop or resume a schedule. Times that were due while it was paused don't run."""

    name: _Name
    is_paused: bool = True


class SplitQueue(msgspec.Struct, frozen=True, tag="queue_split"):
    """Give a queue a partition of its own: see `ropewalk.coordination.jobs.splits`."""

    name: _Name


class AddShards(msgspec.Struct, frozen=True, tag="queue_shards"):
    """Since version 10: have at least so many shards: see `ropewalk.coordination.jobs.shards`."""

    count: Annotated[int, msgspec.Meta(ge=1)]


def shard_name(partition: int) -> str:
    """Return a shard's name among the moved queues. No function has such a name."""
    return f"\tshard {partition}"


def shards_in(moved: Mapping[str, int]) -> list[int]:
    """Return the partitions of the shards among the moved queues."""
    return [number for name, number in moved.items() if name == shard_name(number)]


# Replies, and the message to a job's sender.


class Enqueued(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The reply to `Enqueue`."""

    id: str
    is_new: bool


class LeasedJob(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A job that a worker is to run now. `trace` has the headers that continue the trace of its cause.

    Its `number` is 0 if the worker has begun it without a lease.
    """

    id: str
    queue: str
    arguments: bytes
    attempt: int
    number: int
    trace: dict[str, str] = {}
    incarnation: int | None = None
    stamp: bytes = b""
    newer: tuple[bytes, ...] = ()
    """The releases that are newer than the worker's."""
    run_number: int = 0
    context: bytes = b""
    receipts: bytes = b""


class Polled(msgspec.Struct, frozen=True, tag=True):
    """The reply to `Poll`. `stop` lists held attempts that are cancelled or lost, and `refused` the late results."""

    jobs: Sequence[LeasedJob] = ()
    stop: Sequence[tuple[str, int]] = ()
    refused: Sequence[tuple[str, int]] = ()


class Changed(msgspec.Struct, frozen=True, tag=True):
    """The reply to a command about several jobs: how many it changed, and why it left each of the others."""

    count: int
    unchanged: dict[str, Refused] = {}


class Moved(msgspec.Struct, frozen=True, tag=True):
    """A redirect from partition 0, which has done nothing: the partitions of all queues that have left it."""

    queues: dict[str, int]


class Stamped(msgspec.Struct, frozen=True):
    """A result of a job, step or run, with the stamp that says how an app has written it."""

    value: Any
    stamp: bytes


class Declined(Exception):
    """A worker's code can't read a job of newer code, and leaves it to others. That uses no try."""


class FinalFailure(RuntimeError):
    """An attempt may have taken effect, and another would only repeat that. It uses up all tries."""


class UnstorableResult(Rejected):
    """A job has run, but its result can't be stored. The class's name begins the job's error, and so is stored."""


AFTER_EARLIER_ATTEMPT: Final = "\nAn earlier attempt may have taken effect."
"""The stored end of the error of a step that is rejected after its first attempt. `failures` omits some lost ones."""

ESCAPED_REFUSAL: Final = "\nA call was refused, perhaps after the attempt had taken effect."
"""The stored end of a step's error, up to release 0.9.0, if a call's refusal has ended its job."""


class JobEnded(msgspec.Struct, frozen=True, tag="job_ended", gc=False):
    """The message to a job's `reply_to`, with its result as JSON, or its last error and how many attempts failed."""

    id: str
    state: JobState
    result: bytes = b""
    error: str = ""
    failures: int = 0
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    receipts: bytes | msgspec.UnsetType = msgspec.UNSET


class StreamBegun(msgspec.Struct, frozen=True, tag="stream_begun", gc=False):
    """The message that a workflow's run has a stream, which its journal must drop with it."""

    queue: str
    id: str


# Queries.


class RoutedQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A query that is answered with `Moved` if more queues than `routes_known` have left partition 0."""

    routes_known: int = limits.QUEUE_PARTITIONS_MAX


class GetJob(RoutedQuery, frozen=True, tag="job_get"):
    """Get a `JobView`, or None. With a `queue`, only its partition is asked."""

    id: str
    queue: str | None = None


class GetItems(RoutedQuery, frozen=True, tag="stream_get"):
    """Get the `ItemPage` of a run's stream after an item's number, which is of the stream with this `origin`."""

    queue: str
    id: str
    after: _Time = 0
    origin: _Time = 0


class ItemPage(msgspec.Struct, frozen=True, gc=False):
    """The `items` that follow the number `after`, as JSON. If it `is_reset`, that number is a reset's."""

    origin: int = 0
    after: int = 0
    items: list[bytes] = []
    is_reset: bool = False
    has_more: bool = False

    @property
    def has_news(self) -> bool:
        """True if it has items or a reset."""
        return self.is_reset or bool(self.items)


class ListJobs(RoutedQuery, frozen=True, tag="job_list"):
    """Get a `JobPage`, newest first. `before` is the `next` of the previous page, or a job's `number`.

    It leaves out the queues whose names begin with one of `hidden`. For `retrying`, see `JobSummary`.
    """

    queue: str | None = None
    state: JobState | None = None
    before: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)] = 2**63 - 1
    limit: Annotated[int, msgspec.Meta(ge=1, le=limits.JOBS_AT_ONCE_MAX)] = 100
    hidden: tuple[str, ...] = ()
    retrying: bool = False


class ListQueues(RoutedQuery, frozen=True, tag="queue_list"):
    """Get a `QueueView` of each queue, by name. Workers are counted as of `now_ns`."""

    now_ns: int = 0


class ListSchedules(msgspec.Struct, frozen=True, tag="schedule_list"):
    """Get a `ScheduleView` of each schedule, by name."""


class HasReadyJobs(RoutedQuery, frozen=True, tag="job_ready"):
    """Ask whether a poll of these queues may find a job."""

    queues: Sequence[str]


class NextPriority(msgspec.Struct, frozen=True, tag="job_priority"):
    """Get the priority of the first job that a poll of these queues may find, or None."""

    queues: Sequence[str]


class FindUnfinishedJobs(msgspec.Struct, frozen=True, tag="job_unfinished"):
    """Get the ids and incarnations of those of these jobs that a partition has, and that are not done.

    A cancelled or rejected job can be retried, so only `without_ended` leaves it out.
    """

    ids: list[str]
    without_ended: bool = False


class GetSplit(msgspec.Struct, frozen=True, tag="split_get"):
    """Get the `SplitState`."""


class SplitState(msgspec.Struct):
    """A partition's stored state of splits. A new partition has only `is_serving`, which its handover sets.

    Partition 0 has the partition of each queue that has `moved`, the queue that it is `copying` or `sweeping`, and
    the `cursor` of that scan.
    """

    moved: dict[str, int] = {}
    copying: str = ""
    sweeping: str = ""
    cursor: bytes = b""
    jobs_copied: int = 0
    is_serving: bool = False


class JobSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A job in a list. `due_ns` is when a delayed one may run. `error` is the first line of its last error."""

    id: str
    queue: str
    state: JobState
    per: str
    priority: int
    enqueued_ns: int
    due_ns: int | None
    ended_ns: int | None
    failures: int
    error: str
    number: int = 0

    @property
    def is_retrying(self) -> bool:
        """True if an attempt has failed, and the job has not ended."""
        return self.failures > 0 and not self.state.has_ended


class JobView(JobSummary, frozen=True, kw_only=True):
    """A job with its arguments and result as JSON, and its attempts. `note` says who cancelled or retried it."""

    arguments: bytes
    result: bytes
    attempts: Sequence[Attempt]
    note: str
    reply_to: str
    incarnation: int | None = None
    stamp: bytes = b""
    result_stamp: bytes = b""
    shard: int = 0
    """The partition of the shard that has it, if any."""


class JobPage(msgspec.Struct, frozen=True):
    """A page of jobs. A filtered page may be short or empty though more follow: only `next` of None is the end."""

    items: Sequence[JobSummary]
    next: int | None


class QueueView(msgspec.Struct, frozen=True):
    """A queue's depth. `delayed` jobs are not due yet. `oldest_ns` is since when the oldest `waiting` one is.

    `workers` counts those that can run its jobs. `settings` is None if the deployed program doesn't define it.
    `retrying` counts the jobs that have had a failed attempt, and have not ended.
    """

    name: str
    waiting: int
    delayed: int
    running: int
    failed: int
    done: int
    oldest_ns: int | None
    is_paused: bool
    workers: int
    settings: QueueSettings | None
    partition: int = 0
    retrying: int = 0


class ScheduleView(msgspec.Struct, frozen=True):
    """A schedule's state. All due times up to `through_ns` are dealt with; `skipped` counts those that didn't run."""

    settings: ScheduleSettings
    through_ns: int
    is_paused: bool = False
    last_due_ns: int | None = None
    last_job: str = ""
    is_running: bool = False
    skipped: int = 0


Command = (
    Enqueue
    | Poll
    | NoteArchived
    | Extend
    | CancelJobs
    | RemoveJobs
    | RetryJobs
    | PauseQueue
    | LimitLane
    | Define
    | Fire
    | FireNow
    | PauseSchedule
    | SplitQueue
    | AddShards
    | AppendItems
    | DropStream
)
ByIds = Extend | CancelJobs | RemoveJobs | RetryJobs
Query = (
    GetJob | GetItems | ListJobs | ListQueues | ListSchedules | HasReadyJobs | NextPriority | GetSplit
    | FindUnfinishedJobs
)  # fmt: skip
Reply = Enqueued | Polled | Changed | Refused | Moved


def ids_elsewhere(reply: Reply) -> list[str]:
    """Return the ids that partition 0 has left to the other partitions."""
    return [id_ for id_, why in reply.unchanged.items() if why.reason == ELSEWHERE] if type(reply) is Changed else []
