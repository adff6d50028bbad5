"""The rules that connect runs with the job queue: what follows, in the same write, from a change of a run.

    parked ──an entry arrives──► active: its activation is a job ──JobEnded──► parked, or active again

An activation's result says how many entries it has seen. If the journal has more, the next activation is enqueued at
once, so no entry is missed in the race with parking. The same write updates the indexes of runs, sends a step's job
or child, and tells a parent of its child's end.

Pure:       no I/O, clock or randomness.
Promise:    a run that can make progress has exactly one current activation; each job or child of a step is sent once.
Checked by: tests/coordination/workflows/test_dispatch.py
"""

import re
from collections.abc import Iterator, Mapping
from functools import lru_cache
from typing import Final

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs.messages import CancelJobs, Enqueue, JobEnded, JobState, QueueSettings, RemoveJobs
from ropewalk.coordination.jobs.shard_marks import marked, shard_of, unmarked
from ropewalk.coordination.workflows.limits import ACTIVATION_TRIES, WORDS_CHARS_MAX
from ropewalk.coordination.workflows.messages import (
    Activation,
    ChildEnded,
    Note,
    Operate,
    Parked,
    StartChild,
    Wake,
    job_id,
    queue_name,
)
from ropewalk.coordination.workflows.rule_versions import RETRYING_RUNS_ARE_INDEXED
from ropewalk.coordination.workflows.state import (
    PARTITION,
    Adoption,
    Entry,
    Listing,
    Partition,
    QueuedRun,
    Run,
    State,
    Value,
    What,
    entry_key,
    index_keys,
    journal_from,
)
from ropewalk.core.codec import checksum
from ropewalk.core.effects import At, Effect, Send
from ropewalk.core.keyed import Applied
from ropewalk.core.partitioning import PartitionId

_CHILD_ENDS: Final = {
    State.COMPLETED: What.DONE,
    State.COMPENSATED: What.REFUSED,
    State.ABANDONED: What.GAVE_UP,
}
_LISTING: Final = Listing()
_PARKED: Final = msgspec.json.Decoder(Parked)


class WorkflowSettings(msgspec.Struct, frozen=True, omit_defaults=True):
    """The machine's settings since version 2: the retention, and the places of the runs and of the job queue.

    Since version 5, an app's journal `defers_timeouts`: see `overdue`. Since version 15, `kept_s_by_workflow` has the
    retentions that differ from `kept_s`.

    Since version 16, the leader `checks_follows` of notes, and its activations say so.
    """

    kept_s: int
    own: PartitionId
    queue: PartitionId
    defers_timeouts: bool = False
    kept_s_by_workflow: dict[str, int] = {}
    checks_follows: bool = False

    def log_of(self, id_: str) -> str:
        """Return the log of a run. The settings of one of the `shards` name that partition as their `own`."""
        return self.own.log_name if self.own.partition else self.own.log_of(id_)

    def kept_s_of(self, id_: str, run: Run) -> int:
        """Return a run's retention. A child has that of the run at the top, through which it can be forgotten."""
        if not self.kept_s_by_workflow:
            return self.kept_s
        # A child's id begins with its parent's, and that of an app's run with its workflow's name.
        workflow = re.split("[:~@]", id_, maxsplit=1)[0] if queued(run).parent else run.workflow
        return self.kept_s_by_workflow.get(workflow, self.kept_s)


@lru_cache(64)
def settings_in(encoded: bytes) -> WorkflowSettings:
    """Decode a record's settings."""
    return msgspec.msgpack.decode(encoded, type=WorkflowSettings)


@lru_cache(1_024)
def queue_settings(workflow: str) -> QueueSettings:
    """Return the settings of the queue with a workflow's activations."""
    return QueueSettings(queue_name(workflow), tries=ACTIVATION_TRIES, kept_ns=0)


def dispatched(
    state: Mapping[str, Value], id_: str, applied: Applied[Value], settings: WorkflowSettings, now_ns: int
) -> Applied[Value]:
    """Return a command's result with all that follows from its change of a run. A run of version 1 is converted."""
    if id_ not in applied.writes:
        return applied
    writes, effects = dict(applied.writes), list(applied.effects)
    # The counts of version 1 are no longer kept.
    if writes.pop(PARTITION, None) is not None and isinstance(state.get(PARTITION), Partition):
        writes[PARTITION] = Adoption()
    stored, after = state.get(id_), writes[id_]
    before = stored if isinstance(stored, QueuedRun) else None
    run = queued(after) if isinstance(after, Run) else None
    if run is not None and run.retrying_step and (run.stuck or run.ended_ns is not None):
        run = replace(run, retrying_step="")
    if run is not None and run.is_dropped and run.state is not State.STUCK:
        run = replace(run, is_dropped=False)
    if run is not None and run.holder is not None and not (run.is_active and run.ended_ns is None):
        run = replace(run, holder=None)
    if (
        before is None
        or run is None
        or before.state is not run.state
        or before.retrying_step != run.retrying_step
        or before.began_ns != run.began_ns
        or before.holder != run.holder
        or before.key != run.key
    ):
        writes |= dict.fromkeys(index_keys(id_, before) if before else ())
        writes |= dict.fromkeys(index_keys(id_, run) if run else (), _LISTING)
    if run is not None:
        if before is not None and _phase(before) != _phase(run):
            effects += _on_stopping(state, id_, before, run, settings)
        if not run.is_active and run.entries > run.seen and run.can_progress:
            run, enqueue = _activated(id_, run, settings, now_ns)
            effects.append(enqueue)
        writes[id_] = run
    return Applied(applied.reply, writes, effects)


def queued(run: Run) -> QueuedRun:
    """Return a run in the form of version 2."""
    return run if isinstance(run, QueuedRun) else QueuedRun(*msgspec.structs.astuple(run))


def _activated(id_: str, run: QueuedRun, settings: WorkflowSettings, now_ns: int) -> tuple[QueuedRun, Send]:
    """Return the run with its next activation, and the message that enqueues it."""
    run = replace(run, activation=run.activation + 1, attempt=1, is_active=True, seen=run.entries)
    return run, Send("", activation_job(id_, run, settings, now_ns), at=settings.queue)


def activation_job(id_: str, run: QueuedRun, settings: WorkflowSettings, now_ns: int) -> Enqueue:
    """Return the job of a run's current activation."""
    version = (run.version or 1) if run.needs_version_9 else 0
    arguments = Activation(
        id_, run.began_ns, run.activation, now_ns, run.trace, run.is_successor, version, bool(run.queued),
        has_large_values=run.has_large_values, run_number=run.number, has_backlog=run.backlog is not None,
        is_rerun=run.is_rerun, may_run_ahead=settings.checks_follows, has_sealed_digests=run.has_sealed_digests,
    ).encoded()  # fmt: skip
    queue = queue_settings(run.workflow)
    return Enqueue(
        job_id(id_, run.began_ns, str(run.activation)), queue.name, arguments, priority=run.priority, settings=queue,
        reply_to=settings.log_of(id_),
    )  # fmt: skip


def parked(id_: str, run: QueuedRun, ended: JobEnded, now_ns: int, version: int) -> tuple[QueuedRun, list[Effect]]:
    """Return a run after the end of its activation. Unless that has said what it saw, another one follows."""
    try:
        report = _PARKED.decode(ended.result) if ended.state is JobState.DONE else Parked()
    except msgspec.DecodeError:
        report = Parked()
    run = replace(run, is_active=False, seen=min(report.seen, run.entries), trace=run.trace or report.trace)
    if version >= RETRYING_RUNS_ARE_INDEXED and report.seen and report.retrying_step != run.retrying_step:
        run = replace(run, retrying_step=report.retrying_step)
    return run, [At(now_ns + report.wake_in_ns, Wake(id_, run.began_ns, run.activation))] if report.wake_in_ns else []


def delegated(
    id_: str, run: QueuedRun, note: Note, step: str, settings: WorkflowSettings
) -> tuple[str, list[Effect]]:
    """Return the id of the job or child of a note's step, by its `marked_step`, and the messages that start it."""
    effects: list[Effect]
    if note.job is not None:
        role = "step" if note.what is not What.UNDO_ENQUEUED else "undo" if run.version else f"undo{note.serial}"
        other = job_id(id_, run.incarnation, f"{role}/{step}")
        effects = [Send("", replace(note.job, id=other, reply_to=settings.log_of(id_)), at=settings.queue)]
        if note.serial and role in ("step", "undo"):
            # A retry has the id of the failed job, since that is its idempotency key.
            effects.insert(0, Send("", RemoveJobs([other]), at=settings.queue))
    else:
        other = child_id(id_, run.incarnation, step)
        stamp, terms = note.stamp or msgspec.UNSET, note.terms or msgspec.UNSET
        effects = [Send(other, StartChild(other, note.child, note.value, id_, run.began_ns, note.step, stamp, terms))]
    # The activation had not heard of the cancellation yet.
    if note.what is not What.UNDO_ENQUEUED and any(_phase(run)):
        effects.append(cancellation(id_, note.what, other, settings))
    return other, effects


def child_id(parent: str, incarnation: int, step: str) -> str:
    """Return the id of the run that does a step. It is in its parent's shard."""
    shard, parent = shard_of(parent), unmarked(parent)
    return marked(f"{parent[:96]}~{checksum(job_id(parent, incarnation, step).encode())[:12].hex()}", shard)


def is_child_id(id_: str) -> bool:
    """Return True if an id has the form of a `child_id`."""
    return re.fullmatch("~[0-9a-f]{24}", id_[-25:]) is not None


def _phase(run: Run) -> tuple[bool, bool]:
    """Return whether a run has stopped taking new steps, and whether it has ended."""
    return run.is_cancelled or run.is_turned_back, run.ended_ns is not None


def _on_stopping(
    state: Mapping[str, Value], id_: str, before: QueuedRun, run: QueuedRun, settings: WorkflowSettings
) -> Iterator[Effect]:
    """Yield the messages for a run that takes no more steps, or has ended."""
    if before.delegated and not any(_phase(before)):
        for _, entry in journal_from(state, before.last):
            if entry.what in (What.ENQUEUED, What.CHILD_STARTED) and not _has_ended(state, id_, entry):
                yield cancellation(id_, entry.what, entry.who, settings)
    if run.state is State.ABANDONED and run.is_active:
        yield Send("", RemoveJobs([job_id(id_, run.began_ns, str(run.activation))]), at=settings.queue)
    if run.ended_ns is not None and run.parent is not None:
        parent, why = run.parent, (run.why if run.state is State.COMPENSATED else run.stuck)[:WORDS_CHARS_MAX]
        ended = ChildEnded(
            parent.id,
            parent.began_ns,
            parent.step,
            _CHILD_ENDS[run.state],
            run.result,
            why,
            run.result_stamp or msgspec.UNSET,
        )
        yield Send(parent.id, ended)


def _has_ended(state: Mapping[str, Value], id_: str, begun: Entry) -> bool:
    return entry_key(id_, "end", begun.step) in state


def cancellation(id_: str, what: What, other: str, settings: WorkflowSettings) -> Send:
    """Return the message that cancels the job or child which an entry of the kind `what` has started."""
    who = f"the run {id_}"
    if what is What.CHILD_STARTED:
        return Send(other, Operate(other, What.CANCELLED, who))
    return Send("", CancelJobs([other], who), at=settings.queue)
