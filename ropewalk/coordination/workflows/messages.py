"""Workflow commands, queries and replies, for callers, operators and the workers that run the functions.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py
"""

import re
from collections.abc import Sequence
from typing import Annotated, Final, Literal

import msgspec

from ropewalk.coordination.jobs.limits import QUEUE_NAME_CHARS_MAX
from ropewalk.coordination.jobs.messages import Enqueue, Issued, JobEnded, StreamBegun
from ropewalk.coordination.workflows.limits import LISTED_KEY_CHARS_MAX, RUN_ID_CHARS_MAX, WAIT_MAX_S
from ropewalk.coordination.workflows.state import (
    NO_OUTLINE,
    TIME_MAX_NS,
    Arrival,
    Entry,
    Holder,
    IncidentKind,
    Outline,
    RunTerms,
    State,
    What,
    newest_cursor,
)
from ropewalk.core.codec import checksum
from ropewalk.core.refusals import Refused as Refused

ENTRY: Final = "workflow_entry"
"""The event kind for a journal `Entry` that the run's activation did not add itself.

The entry is its data. A run's other events are named after its states, and carry a `Summary`.
"""

JOB_PREFIX: Final = "workflow/"
"""The prefix of the queues of activations, and of the ids of all jobs that runs enqueue."""

_NOT_IN_KEYS: Final = re.compile(r"[\0\ud800-\udfff]")


def queue_name(workflow: str) -> str:
    """Return the name of the queue with a workflow's activations."""
    return f"{JOB_PREFIX}{workflow}"[:QUEUE_NAME_CHARS_MAX]


def stored_id(id_: str) -> str:
    """Return the id of an app's run for `NAME:KEY`. One that is too long, or has a slash, is replaced by a hash."""
    if len(id_) <= RUN_ID_CHARS_MAX and "/" not in id_:
        return id_
    return f"{id_.partition(':')[0].partition('~')[0]}:{checksum(id_.encode()).hex()}"


def listed_key(key: str) -> str:
    """Return a key as lists have it. One that is too long, or has a NUL, is cut there, and ends with its checksum."""
    start = _NOT_IN_KEYS.split(key[:LISTED_KEY_CHARS_MAX])[0]
    return key if start == key else f"{start}…{checksum(key.encode(errors='surrogatepass')).hex()}"


def prefix_problem(prefix: object) -> str:
    """Return why no run can be found by a prefix of its key, or an empty text."""
    if isinstance(prefix, str) and len(prefix) <= LISTED_KEY_CHARS_MAX and is_key_text(prefix):
        return ""
    return f"A prefix is a text of at most {LISTED_KEY_CHARS_MAX} characters, without NUL."


def is_key_text(text: str) -> bool:
    """Return True if a text has no NUL and no surrogate."""
    return _NOT_IN_KEYS.search(text) is None


def job_id(id_: str, began_ns: int, role: str) -> str:
    """Return the id of a run's job. `role` is an activation's number, or `step/NAME` or `undoN/NAME`."""
    return f"{JOB_PREFIX}{id_}/{began_ns}/{role}"


def run_of_job(job: str) -> str | None:
    """Return the id of the run that has enqueued a job, or None."""
    return job.split("/", 2)[1] if job.startswith(JOB_PREFIX) else None


def marked_step(step: str, reruns: int) -> str:
    """Return a step's name in its keys and ids, once it was discarded so often. No function's name begins with #."""
    return f"#r{reruns}/{step}" if reruns else step


def unmarked_step(name: str) -> str:
    """Return the step that has this `marked_step`."""
    return name.partition("/")[2] if name.startswith("#r") else name


def failed_times(count: int, error: str) -> str:
    """Return the reason of a step or an undo that has used up its tries."""
    return f"Failed {'once' if count == 1 else f'{count} times'}: {error}"


def function_of(step: str) -> str:
    """Return a step's name without its key or number."""
    return step.partition("/")[0].partition("#")[0]


class _Stamped(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    """How an app has written the input. It doesn't count when starts are compared."""
    terms: RunTerms | msgspec.UnsetType = msgspec.UNSET
    holder: Holder | msgspec.UnsetType = msgspec.UNSET
    """Since version 15: the caller's worker, which is `Granted` the activation of a new run."""


class Start(_Stamped, frozen=True, tag="workflow_start", gc=False):
    """Start a run. Repeating an id with the same input returns the state of the existing run."""

    id: str
    workflow: str
    input: object = None


class StartWithOptions(Start, frozen=True, tag="workflow_start_with_options", omit_defaults=True, gc=False):
    """Start a run whose function begins after `after_ns`, and not before the time `at_ns`.

    Activations of a higher `priority` run first. A repeat with other options changes nothing. With
    `replaces_cancelled`, it takes the id of a cancelled run as soon as that has ended. For `nonce`, see `QueuedRun`.
    """

    after_ns: Annotated[int, msgspec.Meta(ge=0, le=TIME_MAX_NS)] = 0
    at_ns: Annotated[int, msgspec.Meta(ge=0, le=TIME_MAX_NS)] = 0
    priority: Annotated[int, msgspec.Meta(gt=-(2**31), lt=2**31)] = 0
    replaces_cancelled: bool = False
    issued: Issued | None = None
    nonce: int = 0


class Answer(msgspec.Struct, frozen=True, tag="workflow_answer", gc=False):
    """Send the value for a run's wait, even before the run reaches it. Only the first answer counts.

    An app's command sets `keyed_id`, the run's id if `id` is its key. Such an answer also waits for its run's start.
    A run with the `callers_id`, which the command's caller has started under that key, comes first.
    Release 0.5.0 sent `types` in place of a `stamp`. `caused_ns` is when an enqueued command should have run.

    Every answer counts if the run queues its name. The machine then sets `missed_waits`, which were overdue by then.
    """

    id: str
    name: str
    value: object = None
    who: str = ""
    keyed_id: str | msgspec.UnsetType = msgspec.UNSET
    issued: Issued | msgspec.UnsetType = msgspec.UNSET
    types: bytes | msgspec.UnsetType = msgspec.UNSET
    caused_ns: int | msgspec.UnsetType = msgspec.UNSET
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    missed_waits: list[str] | msgspec.UnsetType = msgspec.UNSET
    callers_id: str | msgspec.UnsetType = msgspec.UNSET

    def addressed_to(self, id_: str) -> Answer:
        """Return the answer for the run that its id or key has named."""
        return Answer(id_, self.name, self.value, self.who, types=self.types, stamp=self.stamp)


class Operate(msgspec.Struct, frozen=True, tag="workflow_operate", gc=False):
    """Pause, resume, cancel, retry or abandon a run. `what` is the journal entry to add.

    For a retry that `accepts`, see `state.ACCEPTED`. With `if_state`, a run in another state is left alone.
    Only a deploy says that a run is stuck: see `dropped_runs`.
    """

    id: str
    what: What
    who: str
    why: str = ""
    issued: Issued | msgspec.UnsetType = msgspec.UNSET
    accepts: bool | msgspec.UnsetType = msgspec.UNSET
    if_state: State | msgspec.UnsetType = msgspec.UNSET
    forgets: bool | msgspec.UnsetType = msgspec.UNSET
    """For a cancellation: see `erasure`."""
    rivals: list[str] | msgspec.UnsetType = msgspec.UNSET
    """The other ids that a command's text may name. If one of them has had a run, the cancellation fails."""


class Rerun(msgspec.Struct, frozen=True, tag="workflow_rerun", omit_defaults=True, gc=False):
    """Retry a run from a `step`, or from the first step of the function with that name: see `reruns`.

    Unless it `accepts` that, no step that may have had an effect is discarded. For `if_state`, see `Operate`.
    With `if_changed_ns`, a run whose last entry has another time is left alone.
    """

    id: str
    step: str
    who: str
    why: str = ""
    accepts: bool = False
    if_state: State | None = None
    if_changed_ns: int = 0


class DiscardIncidents(msgspec.Struct, frozen=True, tag="workflow_discard_incidents", gc=False):
    """Delete the incidents of a run's id that have these `cursors`, or all. The reply is their number."""

    id: str
    cursors: list[str] | None = None


class HoldTimeouts(msgspec.Struct, frozen=True, tag="workflow_hold_timeouts", gc=False):
    """Keep a partition's waits from timing out, or let them again. The reply is 1 if they were held, else 0."""

    is_held: bool


class Lead(msgspec.Struct, frozen=True, tag="workflow_lead", gc=False):
    """Take over running a partition's workflows, in release 0.2.0. The reply is the new term."""


class Adopt(msgspec.Struct, frozen=True, tag="workflow_adopt", gc=False):
    """Move some of a partition's runs of release 0.2.0 onto the job queue. The reply is 1 if more remain, else 0."""


class Reclaim(msgspec.Struct, frozen=True, tag="workflow_reclaim", omit_defaults=True, gc=False):
    """Enqueue a direct run's activation if it still has this `holder`. The reply is then 1, else 0.

    If the activation `may_have_begun`, the job is its second attempt.
    """

    id: str
    holder: Holder
    may_have_begun: bool = True


class Granted(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The reply to the start of a direct run: the `job` of its activation, which the queue doesn't have."""

    job: Enqueue


class Grant(msgspec.Struct, frozen=True, tag="workflow_grant", gc=False):
    """Give a `holder` up to `limit` of a shard's offered runs, if they are of these `queues`. Enqueue the others."""

    ids: list[str]
    holder: Holder
    queues: list[str]
    limit: int


class GrantedJobs(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The reply to a `Grant`: the `jobs` of the activations, which the queue doesn't have."""

    jobs: list[Enqueue]


class OpenShards(msgspec.Struct, frozen=True, tag="workflow_open_shards", gc=False):
    """Open `shards` of an app's journal until it has so many. The reply is their number."""

    count: int


class AnswersClaimed(msgspec.Struct, frozen=True, tag="workflow_answers_claimed", gc=False):
    """A shard's message that a new run has taken the answers which waited for it: see `shards`."""

    id: str


class ListDirect(msgspec.Struct, frozen=True, tag="workflow_list_direct", gc=False):
    """Get the `Reclaim` for each of some of a partition's direct runs."""


class Note(msgspec.Struct, frozen=True, tag="workflow_note", omit_defaults=True, gc=False):
    """Add a journal entry from a run's activation. A duplicate returns the number of the original entry.

    `began_ns`, `term` (the activation's number) and `attempt` are the fencing token. A note of `STARTED` adds
    nothing, but fences earlier attempts. `wait_ns` is the length of a sleep or wait. `serial` tells apart the entries
    that a step can have several of. `job` is a step's job, and `child` the workflow of its child run, whose input is
    `value`. In release 0.2.0, `kept_s` was how long an ended run is retained.

    A step's end `is_doubtful` if its tries are used up, or if it is refused after an attempt that may need its undo.
    A run's end names its `open_waits`, whose results the function has not received.

    Since version 9, a child has `terms`. A note `sticks` if its job, or its being stuck, follows
    `on_failure="stuck"`. `QueuedRun` explains the next two fields. Only workers up to release 0.9.0 have run an undo
    that `is_changed`, with other arguments than its step.

    Since version 11, a note of `CONTINUED` has the next run's input as its `value`, and that run's `terms`.
    """

    id: str
    term: int
    what: What
    step: str = ""
    value: bytes = b""
    digest: bytes = b""
    why: str = ""
    wait_ns: int = 0
    kept_s: int = 0
    began_ns: int = 0
    attempt: int = 0
    serial: int = 0
    job: Enqueue | None = None
    child: str = ""
    is_doubtful: bool = False
    open_waits: tuple[str, ...] = ()
    stamp: bytes = b""
    terms: RunTerms | None = None
    is_changed: bool = False
    sticks: bool = False
    failed_step: str = ""
    has_shared_number: bool = False
    will_retry: bool = False
    """Since version 10: this failed attempt makes its step the run's `retrying_step`."""
    signal: str = ""
    """Since version 10: the queued name that this wait is for."""
    drops_unread: bool = False
    """Since version 12: this continuation makes incidents of the unread signals whose names are not queued."""
    reads_backlog: bool = False
    """Since version 13: this continuation's worker knows the `backlog`. One of release 0.8.0 doesn't."""
    is_repeatable: bool = False
    """Since version 14: see `Entry.repeatable`."""
    outline: Outline = NO_OUTLINE
    """Since version 15: see `Entry.outline`."""
    follows: tuple[int, str] | None = None
    """Since version 16: the number and the step of the `DONE` entry that must be the journal's last."""


class Activation(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The arguments of the job that runs a workflow function until it only waits. `time_ns` is the log's time."""

    run: str
    began_ns: int
    number: int
    time_ns: int
    trace: dict[str, str] | None = None
    is_successor: bool = False
    version: int = 0
    """The run's version if it `needs_version_9`, else 0."""
    has_queued_signals: bool = False
    has_large_values: bool = False
    run_number: int = 1
    has_backlog: bool = False
    is_rerun: bool = False
    may_run_ahead: bool = False
    """True if the journal checks what a note `follows`."""
    has_sealed_digests: bool = False

    def encoded(self) -> bytes:
        """Return the JSON. It is wrapped, so that workers that would misread the run don't get it, or fail."""
        if self.has_sealed_digests:
            return msgspec.json.encode([16, self])
        if self.is_rerun:
            return msgspec.json.encode([14, self])
        if self.has_backlog:
            return msgspec.json.encode([12, self])
        if self.has_large_values or self.run_number > 1:
            return msgspec.json.encode([11, self])
        if self.has_queued_signals:
            return msgspec.json.encode([10, self])
        return msgspec.json.encode([9, self] if self.version else [self] if self.is_successor else self)


def decode_activation(json: bytes) -> Activation:
    """Return the activation in a job's arguments."""
    return msgspec.json.decode(json.strip(b"[]0123456789,"), type=Activation)


class Parked(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """An activation's result: how many entries its function has seen, and when a failed step is due again."""

    seen: int = 0
    wake_in_ns: Annotated[int, msgspec.Meta(ge=0, le=WAIT_MAX_S * 10**9)] = 0
    trace: dict[str, str] | None = None
    retrying_step: str = ""


class StartChild(msgspec.Struct, frozen=True, tag="workflow_start_child", gc=False):
    """The message that starts a child run with an encoded input."""

    id: str
    workflow: str
    input: bytes
    parent: str
    parent_began_ns: int
    step: str
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    terms: RunTerms | msgspec.UnsetType = msgspec.UNSET


class ChildEnded(msgspec.Struct, frozen=True, tag="workflow_child_ended", gc=False):
    """The message from a child run to its parent `id`, with the entry that ends the parent's step."""

    id: str
    began_ns: int
    step: str
    what: What
    value: bytes
    why: str
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET


class Wake(msgspec.Struct, frozen=True, tag="workflow_wake", gc=False):
    """Timer that ends a run's delay, or a failed attempt's pause, unless it was activated since `activation`."""

    id: str
    began_ns: int
    activation: int


class TimeOver(msgspec.Struct, frozen=True, tag="workflow_time_over", omit_defaults=True, gc=False):
    """Timer that ends a sleep or times out a wait. `began_ns` distinguishes runs with the same id."""

    id: str
    began_ns: int
    step: str
    what: What
    due_ns: int = 0
    reruns: int = 0
    """How often its step had been discarded when it was set."""


class ConfirmTimer(msgspec.Struct, frozen=True, tag="workflow_confirm_timer", gc=False):
    """Let an overdue timer take effect, since no earlier answer is in transit. The reply is 1, or 0 for a repeat."""

    id: str
    began_ns: int
    step: str
    due_ns: int = 0
    """The deadline for a timeout's entry, which tells overtaken answers from late ones."""


class ReportOvertaken(msgspec.Struct, frozen=True, tag="workflow_report_overtaken", gc=False):
    """Timer that fails, to make a dead letter of an answer that a timeout has overtaken: see `overdue.overtaken`."""

    id: str
    answer: Answer
    is_reported: bool = False


class ListOverdue(msgspec.Struct, frozen=True, tag="workflow_list_overdue", gc=False):
    """List some of a partition's overdue timers."""


class SettleStart(msgspec.Struct, frozen=True, tag="workflow_settle_start", gc=False):
    """Say whether the `RepeatedStart` with a state key means the same as its run's. The reply is 0 if it is gone."""

    id: str
    key: str
    is_repeat: bool


class ListRepeatedStarts(msgspec.Struct, frozen=True, tag="workflow_list_repeated_starts", gc=False):
    """List some of a partition's starts that wait for a comparison."""


class Forget(msgspec.Struct, frozen=True, tag="workflow_forget", gc=False):
    """Timer that deletes an ended run after the retention period. `id` may be the key of a `ContinuedRun`."""

    id: str
    ended_ns: int


class ForgetIncident(msgspec.Struct, frozen=True, tag="workflow_forget_incident", gc=False):
    """Timer that deletes the incident whose state key is `id`. Only versions up to 13 set or follow it."""

    id: str


class ForgetHistory(msgspec.Struct, frozen=True, tag="workflow_forget_history", gc=False):
    """Timer that deletes the `KeyHistory` whose state key is `id`, if it still counts so many `runs`."""

    id: str
    runs: int


class ListIncidents(msgspec.Struct, frozen=True, tag="workflow_list_incidents", gc=False):
    """List one partition's incidents. `after` is the `cursor` of the previous page's last one."""

    after: str
    limit: int


class ExpireUnclaimed(msgspec.Struct, frozen=True, tag="workflow_expire_unclaimed", gc=False):
    """Timer that ends the wait of the answer or cancellation which arrived at `arrived_ns`, before its run."""

    id: str
    name: str
    arrived_ns: int


class GetRun(msgspec.Struct, frozen=True, tag="workflow_get", omit_defaults=True, gc=False):
    """Get a workflow run with its newest journal entries.

    `number` selects one of the runs that have continued as new. `with_first_input` asks for the input of the start.
    """

    id: str
    number: int = 0
    with_first_input: bool = False


class GetSummary(msgspec.Struct, frozen=True, tag="workflow_summary", gc=False):
    """Get a run's summary, including its result."""

    id: str


class GetJournal(msgspec.Struct, frozen=True, tag="workflow_journal", gc=False):
    """Get a page of a run's journal, newest first. `before` is the previous page's `next`, or empty.

    The journal is taken to end with the entry after number `after`. `with_backlog`, its pages are followed by those
    of the `backlog`. `racing` asks for the arrival of the first signal that these names have there.
    """

    id: str
    before: str = ""
    after: int = 0
    with_backlog: bool | msgspec.UnsetType = msgspec.UNSET
    racing: list[str] | msgspec.UnsetType = msgspec.UNSET


class GetJournals(msgspec.Struct, frozen=True, tag="workflow_journals", gc=False):
    """Get a `JournalPage`, or None, for as many of the first `pages` as fit one response."""

    pages: Sequence[GetJournal]


class ListNewest(msgspec.Struct, frozen=True, tag="workflow_newest", gc=False):
    """List one partition's runs, newest first. `after` is the `cursor` of the previous page's last run."""

    state: State | None = None
    after: str = ""
    limit: int = 100
    retrying: bool = False
    unread: bool = False


class ListRuns(msgspec.Struct, frozen=True, tag="workflow_list", gc=False):
    """List one partition's runs in id order after `after`, optionally only those in one `state`, or in some `states`.

    With an `id_prefix`, only the ids that begin with it are listed, and each run has its `Keyed` details. A run that
    stores its key is also listed at the `position` `NAME:KEY`, and has a key only there.
    """

    state: State | None = None
    after: str = ""
    limit: int = 100
    retrying: bool = False
    unread: bool = False
    id_prefix: str = ""
    states: Sequence[State] = ()


class FindUnfinishedRuns(msgspec.Struct, frozen=True, tag="workflow_unfinished", gc=False):
    """Get the ids and incarnations of those of these runs that a partition has, and that have not completed.

    A run that was undone or abandoned can be retried, so only `without_ended` leaves it out.
    """

    ids: list[str]
    without_ended: bool = False


class Summary(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The summary of a run. `why` is the reason it is being undone, `stuck` the reason it can't continue.

    `result` is the function's return value. Lists omit it.
    """

    id: str
    workflow: str
    state: State
    why: str
    stuck: str
    began_ns: int
    changed_ns: int
    result: object = None


class Keyed(msgspec.Struct, frozen=True, gc=False):
    """The `key` that a run was started with, or None, its `position` in the list, and what it `waits_for`."""

    key: str | None
    position: str
    waits_for: Sequence[str]


class Listed(Summary, frozen=True, tag="Summary", gc=False):
    """A workflow run's summary in a list.

    `stuck_ns` is when it got stuck, if it is stuck. An answer updates `changed_ns`, but not `stuck_ns`.
    A retry continues a stuck or compensated run at its `failed_step`. A compensated run without one is final.
    A `retrying_step` has failed, and will try again. A retry ends its pause.
    A run `is_dropped` while it is stuck because its workflow is dropped. No wait has received its `unread_signals`.
    """

    stuck_ns: int | None = None
    version: int = 1
    failed_step: str = ""
    retrying_step: str = ""
    is_dropped: bool = False
    unread_signals: int = 0
    keyed: Keyed | msgspec.UnsetType = msgspec.UNSET

    @property
    def key(self) -> str | None:
        """The run's key, if it has one, and was listed by a prefix."""
        return self.keyed.key if self.keyed else None

    @property
    def position(self) -> str:
        """The `after` that continues a list by id or by prefix behind this run."""
        return self.keyed.position if self.keyed else self.id

    @property
    def failed_function(self) -> str:
        """The function of the `failed_step`."""
        return function_of(self.failed_step)

    def has_failed_at(self, step: str) -> bool:
        """Return True if `step` is empty, or names the failed or retrying step or its function."""
        return step in (
            "",
            self.failed_step,
            self.failed_function,
            self.retrying_step,
            function_of(self.retrying_step),
        )

    @property
    def since_ns(self) -> int:
        """Return when the run got stuck or, if it is not stuck, when it last changed."""
        return self.changed_ns if self.stuck_ns is None else self.stuck_ns

    @property
    def cursor(self) -> str:
        """Return the run's place in a list of the newest first."""
        return newest_cursor(self.id, self.began_ns)


class Happened(msgspec.Struct, frozen=True, gc=False):
    """A journal entry, decoded for display."""

    time_ns: int
    step: str
    what: What
    value: object = None
    why: str = ""
    who: str = ""


class ListedIncident(msgspec.Struct, frozen=True, gc=False):
    """An answer that the run `id` has not read, or a step of it that was refused after a failed attempt."""

    id: str
    kind: IncidentKind
    step: str
    value: object
    why: str
    who: str
    time_ns: int
    cursor: str


class View(msgspec.Struct, frozen=True, gc=False):
    """A run with its input and its journal, oldest entry first.

    `earlier` counts the older entries that are omitted. `waits_for` names the unanswered waits. `parent` is the id of
    the run that this one is a child of. `incidents` has the first ones of its id.

    Runs that continue as new have one id. `number` is this one's, and `last_number` the current one's.
    It `has_previous` until the retention of the run before it ends. The current one's journal also shows its
    `backlog`, which is part of its `unread_signals`.
    """

    summary: Summary
    input: object
    waits_for: Sequence[str]
    journal: Sequence[Happened]
    earlier: int = 0
    parent: str = ""
    incidents: Sequence[ListedIncident] = []
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    version: int = 1
    failed_step: str = ""
    retrying_step: str = ""
    number: int = 1
    last_number: int = 1
    has_previous: bool = False
    unread_signals: int = 0


class JournalPage(msgspec.Struct, frozen=True, gc=False):
    """A page of a journal, newest first.

    Pass `next` as `before` for the next page; it is empty on the last.
    """

    workflow: str
    state: State
    began_ns: int
    entries: Sequence[Entry]
    next: str
    incarnation: int | None = None
    arrivals: dict[str, Arrival] | msgspec.UnsetType = msgspec.UNSET


Reason = Literal[
    "unknown", "bad_id", "bad_input", "bad_words", "id_used", "full", "ended", "answered", "too_large", "too_many",
    "not_stuck", "not_paused", "not_running", "superseded", "active", "unfinished", "has_effects", "changed",
]  # fmt: skip

Command = (
    Start | StartWithOptions | Answer | Operate | Lead | Note | Adopt | HoldTimeouts | ConfirmTimer | SettleStart
    | DiscardIncidents | Rerun | Reclaim | Grant | OpenShards
)  # fmt: skip
Timer = TimeOver | Forget | Wake | ExpireUnclaimed | ReportOvertaken | ForgetIncident | ForgetHistory
Message = JobEnded | StartChild | ChildEnded | StreamBegun | AnswersClaimed
Query = (
    GetRun | GetSummary | GetJournal | GetJournals | ListRuns | ListNewest | ListOverdue | ListIncidents | ListDirect
    | ListRepeatedStarts | FindUnfinishedRuns
)  # fmt: skip
Reply = Summary | Refused | Granted | GrantedJobs | int
"""The reply to a workflow command. `Note` gets an entry number, and `Lead` a term number."""
