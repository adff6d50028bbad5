"""The stored state of a run: a small head, and a journal linked from the newest entry to the oldest.

Each entry is a value of its own, so that a run with thousands of steps writes as little for each step as a short one.
When a run ends, its journal becomes one value, unless that would be large. Two indexes list the runs of each state.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py
"""

from collections.abc import Iterator, Mapping
from enum import StrEnum
from functools import cache
from typing import Final, Literal

import msgspec

from ropewalk.coordination.jobs.messages import RELEASE_BYTES, Reuse


class State(StrEnum):
    """The state of a run. A stuck run waits for an operator; the last three states are final."""

    RUNNING = "running"
    PAUSED = "paused"
    COMPENSATING = "compensating"
    STUCK = "stuck"
    COMPLETED = "completed"
    COMPENSATED = "compensated"
    ABANDONED = "abandoned"


class What(StrEnum):
    """The kind of a journal entry, about a run or one of its steps."""

    STARTED = "started"
    BEGUN = "begun"
    DONE = "done"
    REFUSED = "refused"
    GAVE_UP = "gave_up"
    UNDONE = "undone"
    SLEEPING = "sleeping"
    SLEPT = "slept"
    WAITING = "waiting"
    ANSWERED = "answered"
    TIMED_OUT = "timed_out"
    PAUSED = "paused"
    RESUMED = "resumed"
    CANCELLED = "cancelled"
    STUCK = "stuck"
    RETRIED = "retried"
    COMPENSATING = "compensating"
    COMPLETED = "completed"
    COMPENSATED = "compensated"
    ABANDONED = "abandoned"
    ATTEMPT_FAILED = "attempt_failed"
    ENQUEUED = "enqueued"
    CHILD_STARTED = "child_started"
    UNDO_ENQUEUED = "undo_enqueued"
    UNDO_FAILED = "undo_failed"
    STEP_CANCELLED = "step_cancelled"
    SIGNALLED = "signalled"
    RECEIVED = "received"
    CONTINUED = "continued"
    DISCARDED = "discarded"


SLOTS: Final = {
    What.STARTED: "start",
    What.BEGUN: "begin",
    What.SLEEPING: "begin",
    What.WAITING: "begin",
    What.ENQUEUED: "begin",
    What.CHILD_STARTED: "begin",
    What.DONE: "end",
    What.REFUSED: "end",
    What.GAVE_UP: "end",
    What.SLEPT: "end",
    What.RECEIVED: "end",
    What.ANSWERED: "answer",
    What.TIMED_OUT: "answer",
    What.STEP_CANCELLED: "cancel",
    What.UNDONE: "undo",
    What.COMPENSATING: "turn",
    What.COMPLETED: "finish",
    What.COMPENSATED: "finish",
    What.ABANDONED: "finish",
}
"""Deduplication slots of entries that occur at most once per step or run. Others are keyed by number."""


Arrival = tuple[int, int, int]
"""A signal's place among those of its id: its run's number, its entry's or the last entry's number, and a serial."""


class Outline(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The facts by which a replay judges a changed step or sleep: see `call_sites` and `lean_digests`."""

    call_site: bytes = b""
    length_ns: int = 0
    lean_digest: bytes = b""


NO_OUTLINE: Final = Outline()


# With 15 fields or more, msgspec writes a longer header, and the digests of earlier logs would differ.
class Entry(msgspec.Struct, frozen=True, tag="entry", gc=False):
    """An entry in a workflow run's journal. `number` is its position, starting at 1.

    `value` is an encoded input, result or answer. `digest` is a hash of a step's arguments, an answer's `types`,
    a timeout's deadline, or a start's `RunTerms`. `why` is the reason for a step's refusal or an operator's action.
    `who` is an operator, or the id of a step's job or child. `before` is the key of the previous entry.

    The `digest` of a queued signal has its `missed_waits`, and that of its receipt the signal's `number`. For that of
    a discarded entry, see `DiscardMark`, and for that of a STUCK entry, `step_changes`.
    """

    number: int
    what: What
    step: str
    time_ns: int
    value: bytes = b""
    digest: bytes = b""
    why: str = ""
    who: str = ""
    before: str = ""
    stamp: bytes | msgspec.UnsetType = msgspec.UNSET
    """How an app has written the `value`. A step without one names only its release, if another began the run."""
    arrival: Arrival | msgspec.UnsetType = msgspec.UNSET
    """Set in a signal that is or was in the `backlog`, or was copied to a run together with such a one."""
    repeatable: bool | msgspec.UnsetType = msgspec.UNSET
    """Set since version 14 if the step is known to be no command, to be no child, and to have no undo."""
    outline: Outline | msgspec.UnsetType = msgspec.UNSET
    """Set since version 15 in the first entries of a step."""

    def arrival_in(self, run_number: int) -> Arrival:
        """Return the arrival of a signal in the journal of the run with this number."""
        return self.arrival or (run_number, self.number, 0)

    @property
    def value_stamp(self) -> bytes:
        """The stamp, unless it names only a release."""
        return self.stamp if self.stamp and len(self.stamp) > RELEASE_BYTES else b""


class DiscardMark(msgspec.Struct, frozen=True):
    """How many `times` a step had been discarded by then. Only the first of its discarded entries has a count.

    It is stored as that entry's `digest`, for which a discarded entry has no other use.
    """

    times: int

    @classmethod
    def from_digest(cls, digest: bytes) -> DiscardMark:
        """Decode the `digest` of a discarded entry."""
        return cls(int.from_bytes(digest))

    def as_digest(self) -> bytes:
        """Return the stored form."""
        return self.times.to_bytes(4) if self.times else b""


class Past(msgspec.Struct, frozen=True, tag="past", gc=False):
    """The encoded journal of an ended run, newest entry first. This form needs a fifth of the memory."""

    entries: bytes


class Run(msgspec.Struct, frozen=True, tag="run", gc=False):
    """The stored state of a workflow run, apart from its journal.

    `entries` counts its journal entries, and `last` is the newest one's key. `why` is the reason it is being undone,
    and `stuck` the reason it can't continue. `result` is encoded. `waits` counts unanswered waits, and `early` the
    answers that arrived before their wait.
    """

    workflow: str
    began_ns: int
    changed_ns: int
    entries: int = 0
    last: str = ""
    is_paused: bool = False
    is_cancelled: bool = False
    is_turned_back: bool = False
    why: str = ""
    stuck: str = ""
    ended_ns: int | None = None
    result: bytes = b""
    waits: int = 0
    early: int = 0

    @property
    def state(self) -> State:
        """Return the run's `State`."""
        if self.ended_ns is not None:
            if self.stuck:
                return State.ABANDONED
            return State.COMPENSATED if self.is_turned_back else State.COMPLETED
        if self.stuck:
            return State.STUCK
        if self.is_paused:
            return State.PAUSED
        return State.COMPENSATING if self.is_turned_back else State.RUNNING


class KeyHistory(msgspec.Struct, frozen=True, tag="history", omit_defaults=True, gc=False):
    """A key's earlier `runs`, how many were cancelled and `replaced`, and how often each step was `undone`."""

    runs: int = 0
    replaced: int = 0
    undone: dict[str, int] = {}
    is_permanent: bool = False
    used_until_ns: int = 0
    """The time until which the last run would have been kept, if it was forgotten."""


class RunTerms(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """The terms on which an app starts a run. It `is_keyed` if a user chose its key. The machine adds the `history`.

    With `reuse="new"`, `start_id` tells the retries of one start from another start. For `queued`, see
    `signal_queues`.
    """

    version: int = 1
    reuse: Reuse = "same"
    is_keyed: bool = False
    start_id: int = 0
    history: KeyHistory | None = None
    queued: tuple[str, ...] = ()
    takes_large_values: bool = False
    """Set by the machine since version 11. Earlier runs keep the lower limits for their steps' arguments."""
    key: str = ""
    """Since version 16: the key of a start whose id has only its checksum. The machine moves it to the run."""


class Parent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The run and the step that wait for a child run."""

    id: str
    began_ns: int
    step: str


class Holder(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The `worker` that runs a direct activation, with its `Poll.lock`. `serial` tells apart its starts."""

    lock: str
    worker: str
    serial: int


class BacklogSize(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The number of `queued` and of `single` signals in a `backlog`, and the total size of its large values."""

    queued: int = 0
    single: int = 0
    large_bytes: int = 0

    @property
    def count(self) -> int:
        """The number of all its signals."""
        return self.queued + self.single


class QueuedRun(Run, frozen=True, tag="queued_run", omit_defaults=True, gc=False):
    """A run since machine version 2: it is in the indexes, and its function runs in activations, which are jobs.

    `activation` numbers the newest, and only its `attempt` may add entries. While the run is active, `seen` is the
    number of entries when that was enqueued; while it is parked, the number that its function has received.
    `delegated` counts the steps whose job or child has not ended. `trace` continues the trace of its start.
    While it `is_delayed`, only a cancellation activates it. `successor` has the encoded start and answers of the
    run that takes this cancelled one's id when it ends. That run `is_successor`, and its steps have their own keys.
    A `nonce` replaces `began_ns` in the ids of its steps' jobs and children, so that they are the same if a restore
    repeats its start. It is seeded, or else the run's number among those of its key.
    """

    activation: int = 0
    attempt: int = 0
    is_active: bool = False
    seen: int = 0
    delegated: int = 0
    parent: Parent | None = None
    trace: dict[str, str] | None = None
    priority: int = 0
    is_delayed: bool = False
    successor: tuple[bytes, ...] = ()
    is_successor: bool = False
    nonce: int = 0
    result_stamp: bytes = b""
    version: int = 0
    """The version of its workflow, or 0 if it has no `RunTerms`."""
    failed_step: str = ""
    """The step at which a retry continues this stuck or compensated run."""
    sticks: bool = False
    """True if a step's job that uses up its tries leaves the step open."""
    has_shared_number: bool = False
    """True if another database may have stored the `incarnation`."""
    needs_version_9: bool = False
    """True if an earlier worker would misread its keys or its journal."""
    retrying_step: str = ""
    """One of the steps whose function or undo has failed, and will try again: see `retrying`."""
    queued: tuple[str, ...] = ()
    """The names of its queued signals: those of its terms, and those that later code has waited for again."""
    unread: int = 0
    """The number of queued signals in its journal that no wait has received."""
    is_dropped: bool = False
    """True while it is stuck because a deploy has dropped its workflow: see `dropped_runs`."""
    has_large_values: bool = False
    """True if its journal or one of its jobs has had one of the `large_values`."""
    large_bytes: int = 0
    """The total size of those in its journal."""
    number: int = 1
    """One more than the number of runs that have continued as new before it: see `continuation`."""
    backlog: BacklogSize | None = None
    """The size of its id's `backlog`, unless that is empty."""
    has_many_unread: bool = False
    """True if its unread signals approach a limit. It is then in the index `UNREAD`, until it ends."""
    accepted_repeat: bytes = b""
    """The `digest` of the last `RepeatedStart` that was no conflict."""
    has_stream: bool = False
    """True if the job queue has items that its steps have yielded."""
    is_rerun: bool = False
    """True if its journal has discarded entries: see `reruns`."""
    has_sealed_digests: bool = False
    """True if its journal has a digest that workers of release 0.11 can't open: see `Replay.seal_digest`."""
    is_forgotten: bool = False
    """True if it is deleted as soon as it has ended: see `erasure`."""
    holder: Holder | None = None
    """Set while the queue may lack the job of its first activation: see `direct_runs`."""
    key: str = ""
    """Its key, if its id has only a checksum of that. It is then also in the indexes by key."""

    @property
    def incarnation(self) -> int:
        """A number that differs between the runs that have had this id. Other databases store it."""
        return self.nonce or self.began_ns

    @property
    def can_progress(self) -> bool:
        """True if new entries activate the run."""
        return self.state in (State.RUNNING, State.COMPENSATING) and (self.is_cancelled or not self.is_delayed)


class ContinuedRun(msgspec.Struct, frozen=True, tag="continued_run", gc=False):
    """A run that has continued as new at `ended_ns`. Its `journal` has only the first and the newest entries."""

    ended_ns: int
    run: QueuedRun
    journal: Past


class Listing(msgspec.Struct, frozen=True, tag="listing", gc=False):
    """The value of an index key."""


class Partition(msgspec.Struct, frozen=True, tag="partition", gc=False):
    """A partition in machine version 1: the term of the node that ran the functions, and the counts of runs."""

    term: int = 0
    unended: int = 0
    remembered: int = 0


class Adoption(msgspec.Struct, frozen=True, tag="adoption", gc=False):
    """The successor of `Partition` while runs of version 1 remain. Those up to the key `after` are converted."""

    after: str = ""


class Unclaimed(msgspec.Struct, frozen=True, tag="unclaimed", gc=False):
    """The messages that wait for a run's start: each one's name, time of arrival and encoded command."""

    messages: tuple[tuple[str, int, bytes], ...]


class TimeoutHold(msgspec.Struct, frozen=True, tag="timeout_hold", gc=False):
    """The value of `TIMEOUT_HOLD` while no wait may time out."""


class Overdue(msgspec.Struct, frozen=True, tag="overdue", gc=False):
    """A timer that has fired, and waits for answers in transit. `number` is that of the entry which has set it."""

    id: str
    began_ns: int
    step: str
    what: What
    due_ns: int
    number: int


class RepeatedStart(msgspec.Struct, frozen=True, tag="repeated_start", gc=False):
    """An encoded start `command` that waits to be compared with its run's first input: see `repeated_starts`.

    `key` is its state key, and `digest` a checksum of both inputs with their stamps. It `is_conflict` from such a
    verdict until it is a dead letter.
    """

    key: str
    first_input: bytes
    first_stamp: bytes
    command: bytes
    digest: bytes
    is_conflict: bool = False


IncidentKind = Literal["dropped_answer", "refused_step", "failed_step", "cancelled_step", "changed_undo"]


class Incident(msgspec.Struct, frozen=True, tag="incident", gc=False):
    """A dropped answer with its encoded `value`, or a step in doubt. `id` and `began_ns` are its run's."""

    id: str
    kind: IncidentKind
    step: str
    why: str
    time_ns: int
    value: bytes = b""
    who: str = ""
    began_ns: int = 0


class IncidentCount(msgspec.Struct, frozen=True, tag="incident_count", gc=False):
    """The number of a partition's incidents since it last had no recent one, and the last one's time and kind."""

    count: int
    last_ns: int
    kind: IncidentKind


class ShardCount(msgspec.Struct, frozen=True, tag="shard_count", gc=False):
    """The value of `SHARD_COUNT` in partition 0 of a journal that has `shards`."""

    count: int


Value = (
    Run | QueuedRun | Entry | Past | Listing | Partition | Adoption | Unclaimed | TimeoutHold | Overdue | Incident
    | IncidentCount | KeyHistory | ContinuedRun | RepeatedStart | ShardCount
)  # fmt: skip

INCIDENT_COUNT: Final = "\nincidents"
SHARD_COUNT: Final = "\nshards"
TIMEOUT_HOLD: Final = "\nhold"

PARTITION: Final = ""
"""The state key of the `Partition` or `Adoption` value. It is empty, which no run id can be."""

JSON: Final = b"\xc1"
"""The prefix of an entry's value that is JSON, as a job's result is. No MessagePack value begins with it."""

HAS_UNDO: Final = JSON + b'{"has_undo":true}'
"""The value of an ENQUEUED entry whose step has an undo, and may take effect in an attempt that fails."""

WITH_UNDO: Final = "has_undo"
"""The `why` of a CHILD_STARTED entry, or a deduplicated job's ENQUEUED entry, whose step has an undo."""

LATER_ATTEMPT: Final = "a later attempt"
"""The `who` of a REFUSED entry whose step is undone all the same, since an earlier attempt may have taken effect."""

BEGUN_DIRECTLY: Final = "direct"
"""The `why` of a BEGUN entry for the direct attempt of a job's step: see `flow.DirectForm`."""

TRIES_USED: Final = JSON + b'{"tries_used":true}'
"""The value of a GAVE_UP entry whose job has used up its tries, and was not cancelled."""

ACCEPTED: Final = JSON + b'{"accepted":true}'
"""The value of a RETRIED entry whose operator accepts a dropped or changed step, or a changed undo."""

PAUSE_ENDED: Final = JSON + b'{"pause_ended":true}'
"""The value of a RETRIED entry that makes a run's retrying steps due. They keep the tries that they have used."""

RETRYING: Final = "retrying"
"""The name of the indexes of runs with a `retrying_step`, which are also in those of their state."""

UNREAD: Final = "unread"
"""The name of the indexes of runs that have many unread signals, which are also in those of their state."""

DROPPED: Final = "dropped"
"""The name of the indexes of runs that are stuck because their workflow is dropped. They are in no other."""

INTERRUPTED: Final = JSON + b'{"interrupted":true}'
"""The value of an ATTEMPT_FAILED entry from a stopping worker. It uses no try."""

_SEPARATOR: Final = "\n"
_INDEX: Final = "\t"
KEY_END: Final = "\0/"
DIRECT: Final = f"{_INDEX}d/"
HISTORY_KEYS: Final = f"{_INDEX}h/"
INCIDENT_KEYS: Final = f"{_INDEX}n"
OVERDUE_KEYS: Final = f"{_INDEX}o"
REPEATED_START_KEYS: Final = f"{_INDEX}r"
TIME_MAX_NS: Final = 2**63 - 1
_ENTRIES: Final = msgspec.msgpack.Decoder(list[Entry])
_TERMS: Final = msgspec.msgpack.Decoder(RunTerms)


def terms_in(started: Entry) -> RunTerms | None:
    """Return the terms in a run's first entry. Only an app's runs since version 9 have some."""
    return _TERMS.decode(started.digest) if started.digest else None


class AttemptDetails(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of a failed attempt's entry: the pause that it has named, and its step's `jobs.receipts`."""

    pause_ms: int | None = None
    receipts: bytes = b""

    def encoded(self) -> bytes:
        """Return the entry's value. Release 0.9.0 reads one that has only a pause, and ignores one with receipts."""
        if self.receipts:
            return JSON + msgspec.json.encode({"receipts": self.receipts, "pause_ms": self.pause_ms})
        return b"" if self.pause_ms is None else JSON + msgspec.json.encode(self)

    @classmethod
    def of(cls, failure: Entry) -> AttemptDetails:
        """Return the details in a failed attempt's entry, which may have another value."""
        has_details = failure.value.startswith((JSON + b'{"pause_ms":', JSON + b'{"receipts":'))
        return msgspec.json.decode(as_json(failure.value), type=cls) if has_details else cls()


def queued_names(run: Value | None) -> tuple[str, ...]:
    """Return the names of the signals that a run queues."""
    return run.queued if isinstance(run, QueuedRun) else ()


def state_of(value: Value) -> State | None:
    """Return the state of a `Run`, or None for any other value."""
    return value.state if isinstance(value, Run) else None


def entry_key(id_: str, slot: str, step: str) -> str:
    """Return the key of a journal entry. `slot` distinguishes the once-only entries of a step."""
    return f"{id_}{_SEPARATOR}{slot}{_SEPARATOR}{step}"


def times_discarded(entry: Entry) -> int:
    """Return how often a step had been discarded by then, if this is the first of its discarded entries. Else 0."""
    return DiscardMark.from_digest(entry.digest).times if entry.what is What.DISCARDED else 0


def slot_of(entry: Entry) -> str:
    """Return the slot of an entry that has no serial number."""
    if times := times_discarded(entry):
        return f"{What.DISCARDED}{times}"
    return SLOTS.get(entry.what, str(entry.number))


def reruns_of(state: Mapping[str, Value], id_: str, run: Run, step: str) -> int:
    """Return how often a step of a run that has not ended was discarded."""
    times = 0
    if isinstance(run, QueuedRun) and run.is_rerun:
        while entry_key(id_, f"{What.DISCARDED}{times + 1}", step) in state:
            times += 1
    return times


def home_of(key: str) -> str | None:
    """Return the run id that a state key belongs to, or None for the `Partition` key, which all partitions have."""
    if key.startswith(_INDEX):
        return key.rpartition("/")[2]
    return key.split(_SEPARATOR, 1)[0] or None


@cache
def index_prefix(state: str, *, is_by_time: bool) -> str:
    """Return the prefix of an index's keys. A run's id follows, or its `newest_cursor`."""
    return f"{_INDEX}{'t' if is_by_time else 'i'}{state}/"


def key_index_prefix(state: str) -> str:
    """Return the prefix of the keys of an index by key. `NAME:KEY` follows, then `KEY_END`, and the run's id."""
    return f"{_INDEX}k{state}/"


def newest_cursor(id_: str, began_ns: int) -> str:
    """Return a text by which runs sort newest first."""
    return f"{TIME_MAX_NS - began_ns:016x}/{id_}"


def index_keys(id_: str, run: Run) -> tuple[str, ...]:
    """Return all of a run's index keys."""
    if type(run) is not QueuedRun:
        return keys_in_index(run.state, id_, run)
    keys = keys_in_index(DROPPED if run.is_dropped else run.state, id_, run)
    if run.retrying_step:
        keys += keys_in_index(RETRYING, id_, run)
    if run.has_many_unread and run.ended_ns is None:
        keys += keys_in_index(UNREAD, id_, run)
    if run.holder is not None:
        keys += (direct_key(id_),)
    return keys


def direct_key(id_: str) -> str:
    """Return a run's key in the index of those with a `holder`."""
    return DIRECT + id_


def keys_in_index(name: str, id_: str, run: Run) -> tuple[str, ...]:
    """Return a run's keys in the indexes with one name: by id, by time, and by key if it stores one."""
    cursor = newest_cursor(id_, run.began_ns)
    keys = index_prefix(name, is_by_time=False) + id_, index_prefix(name, is_by_time=True) + cursor
    if type(run) is QueuedRun and run.key:
        return *keys, f"{key_index_prefix(name)}{run.workflow}:{run.key}{KEY_END}{id_}"
    return keys


def journal_from(state: Mapping[str, Value], key: str) -> Iterator[tuple[str, Entry]]:
    """Yield a journal's keys and entries, from the entry at `key` back to the oldest."""
    while key:
        value = state[key]
        if isinstance(value, Past):
            yield from [(key, entry) for entry in _ENTRIES.decode(value.entries)]
        if not isinstance(value, Entry):
            return
        yield key, value
        key = value.before


def plain(value: bytes) -> object:
    """Decode an entry's value for display. JSON that MessagePack can't hold, such as a huge number, stays text."""
    if not value.startswith(JSON):
        return msgspec.msgpack.decode(value) if value else None
    try:
        decoded = msgspec.json.decode(value[1:])
        msgspec.msgpack.encode(decoded)
    except ValueError, OverflowError, RecursionError:
        return value[1:].decode(errors="backslashreplace")
    return decoded


def as_json(value: bytes) -> bytes:
    """Return an entry's value as JSON."""
    return value[1:] if value.startswith(JSON) else msgspec.json.encode(plain(value))
