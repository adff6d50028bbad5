"""Versions of the workflow machine's rules. Each record is applied under the rules that it was written with.

When a rule changes, the old one stays for older records, and a constant here names the version from which the new one
holds. A field that an earlier leader has ignored is removed from the commands of its records.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from typing import Final

import msgspec

from ropewalk.coordination.jobs.messages import JobEnded
from ropewalk.coordination.workflows.messages import (
    Answer,
    ChildEnded,
    Command,
    Message,
    Note,
    Operate,
    Rerun,
    Start,
    StartChild,
    StartWithOptions,
    Timer,
)
from ropewalk.coordination.workflows.state import NO_OUTLINE, What

VERSION: Final = 17
"""The newest version of the rules."""

FUNCTIONS_RUN_AS_JOBS: Final = 2
"""From this version, functions run on the job queue, and the number of runs has no limit."""

CANCELLED_RUNS_ARE_REPLACED: Final = 3
"""From this version, a start may replace a cancelled run."""

MESSAGES_WAIT_FOR_RUNS: Final = 4
"""From this version, answers and cancellations wait for their run, and runs have a `nonce`."""

TIMEOUTS_WAIT_FOR_ANSWERS: Final = 5
"""From this version, a timeout can wait for answers in transit."""

ANSWERS_KEEP_TYPES: Final = 5
"""From this version, an answer keeps its `types`."""

UNSTORABLE_RESULTS_ARE_UNDONE: Final = 5
"""From this version, a step whose job has run is undone even if its result was rejected."""

INCIDENTS_ARE_KEPT: Final = 6
"""From this version, dropped answers and doubtful refusals are kept as `incidents`."""

FAILED_STEPS_ARE_INCIDENTS: Final = 7
"""From this version, a step that has used up its tries is an incident too."""

VALUES_HAVE_STAMPS: Final = 8
"""From this version, the journal keeps the stamps of values."""

RUNS_HAVE_TERMS: Final = 9
"""From this version, runs have `RunTerms` and a `key_history`, and a step can be cancelled."""

FAILED_STEPS_ARE_RETRIED: Final = 9
"""From this version, an operator can retry a step that has used up its tries."""

RETRYING_RUNS_ARE_INDEXED: Final = 10
"""From this version, `retrying` runs have an index, and a retry ends their pause."""

ESCAPED_REFUSALS_ARE_INCIDENTS: Final = 10
"""From this version, a job's escaped refusal is an incident."""

SIGNALS_MAY_BE_QUEUED: Final = 10
"""From this version, a run can have `signal_queues`."""

DROPPED_RUNS_ARE_MARKED: Final = 11
"""From this version, `dropped_runs` are marked as stuck."""

VALUES_MAY_BE_LARGE: Final = 11
"""From this version, a run takes `large_values`. It can also have a `continuation`."""

JOBS_AFTER_DIRECT_ATTEMPTS_ARE_CANCELLED: Final = 11
"""From this version, a step's cancellation also reaches a job that has followed a direct attempt."""

UNREAD_SIGNALS_HAVE_A_BACKLOG: Final = 12
"""From this version, a continuation moves unread signals to the `backlog`, or drops them, and doesn't copy them."""

UNREAD_SIGNALS_ARE_INDEXED: Final = 12
"""From this version, runs with many unread signals have an index."""

REPEATED_STARTS_ARE_COMPARED: Final = 12
"""From this version, an enqueued start with other bytes from other code is one of the `repeated_starts`."""

EARLIER_WORKERS_GET_NO_BACKLOG: Final = 13
"""From this version, a continuation begins a `backlog` only if its worker could run the next run with one."""

INCIDENTS_ARE_DISCARDED: Final = 14
"""From this version, an incident stays until an operator discards it."""

EQUAL_SIGNALS_ARE_INCIDENTS: Final = 14
"""From this version, a command's signal that equals an earlier one is an incident, and no repeat."""

REUSED_KEYS_CLAIM_NO_SIGNALS: Final = 14
"""From this version, a later run of a key gets only the signals that were sent after its start."""

ONLY_COMMANDS_DROP_SUCCESSORS: Final = 14
"""From this version, an operator's second cancellation of a run spares the run that is to replace it."""

LATE_REFUSALS_ARE_MARKED: Final = 14
"""From this version, a refusal after an attempt of unknown outcome has the `who` `state.LATER_ATTEMPT`."""

JOBS_KEEP_RECEIPTS: Final = 14
"""From this version, the receipts of a step's failed job pass to the job that retries it."""

RUNS_ARE_RERUN: Final = 14
"""From this version, a run can be retried from a step, and an entry says whether its step is `repeatable`."""

RUNS_MAY_BE_FORGOTTEN: Final = 14
"""From this version, a cancellation that `forgets` its run deletes it: see `erasure`."""

WORKFLOWS_HAVE_A_RETENTION: Final = 15
"""From this version, the settings can have a retention for each workflow. Earlier leaders have written none."""

ENTRIES_HAVE_OUTLINES: Final = 15
"""From this version, an entry keeps its step's `Outline`."""

INCIDENTS_HAVE_NO_LIMIT: Final = 15
"""From this version, a run's id can have more than 100 incidents."""

CALLERS_RUNS_ARE_ANSWERED: Final = 15
"""From this version, a command's answer by key also finds the run that its caller has started."""

RUNS_MAY_BE_DIRECT: Final = 15
"""From this version, a start's `holder` is granted the first activation: see `direct_runs`."""

JOURNALS_HAVE_SHARDS: Final = 15
"""From this version, an app's journal can have `shards`. Earlier leaders have refused the command that opens them."""

RERUNS_MAY_BE_CONDITIONAL: Final = 15
"""From this version, a retry from a step can require that its run is unchanged."""

ONE_FAILURE_IS_SINGULAR: Final = 15
"""From this version, the reason for a job's only try begins with "Failed once"."""

ENDS_MAY_BE_CONDITIONAL: Final = 16
"""From this version, a run's end can require that the entry which it `follows` is the last."""

KEYS_ARE_INDEXED: Final = 16
"""From this version, a run whose id is a checksum keeps its key, and is in the indexes by key."""

DIGESTS_MAY_BE_SEALED: Final = 16
"""From this version, a run with a sealed digest has activations that only workers since release 0.12 take."""

TEXTS_NAME_ONE_RUN: Final = 17
"""From this version, a command's message fails if its text is the id of one run and the key of another."""


def as_of(command: Command | Timer | Message, version: int) -> Command | Timer | Message:
    """Return a command with the fields of versions 8 and later as a leader of `version` has treated them."""
    if version < TEXTS_NAME_ONE_RUN and isinstance(command, Operate):
        command = msgspec.structs.replace(command, rivals=msgspec.UNSET)
    if version < ENDS_MAY_BE_CONDITIONAL and isinstance(command, Note) and command.follows:
        command = msgspec.structs.replace(command, follows=None)
    if version < KEYS_ARE_INDEXED and isinstance(command, Start) and command.terms and command.terms.key:
        command = msgspec.structs.replace(command, terms=msgspec.structs.replace(command.terms, key=""))
    if version < ENTRIES_HAVE_OUTLINES and isinstance(command, Note):
        command = msgspec.structs.replace(command, outline=NO_OUTLINE)
    if version < RUNS_MAY_BE_DIRECT and isinstance(command, Start) and command.holder:
        command = msgspec.structs.replace(command, holder=msgspec.UNSET)
    if version < RERUNS_MAY_BE_CONDITIONAL and isinstance(command, Rerun):
        command = msgspec.structs.replace(command, if_changed_ns=0)
    if version < RUNS_ARE_RERUN and isinstance(command, Note) and command.is_repeatable:
        command = msgspec.structs.replace(command, is_repeatable=False)
    if version < RUNS_MAY_BE_FORGOTTEN and isinstance(command, Operate):
        command = msgspec.structs.replace(command, forgets=msgspec.UNSET)
    if version < JOBS_KEEP_RECEIPTS:
        if isinstance(command, Note) and command.job:
            command = msgspec.structs.replace(command, job=command.job.as_of_version_8())
        elif isinstance(command, JobEnded):
            command = msgspec.structs.replace(command, receipts=msgspec.UNSET)
    if version < EARLIER_WORKERS_GET_NO_BACKLOG and isinstance(command, Note) and command.what is What.CONTINUED:
        command = msgspec.structs.replace(command, reads_backlog=version >= UNREAD_SIGNALS_HAVE_A_BACKLOG)
    if version < VALUES_MAY_BE_LARGE:
        command = _as_in_version_10(command)
    if version < SIGNALS_MAY_BE_QUEUED:
        command = _as_in_version_9(command)
    if version < RUNS_HAVE_TERMS:
        command = _as_in_version_8(command)
    if version < VALUES_HAVE_STAMPS:
        command = _without_stamps(command)
    return command


def _as_in_version_10(command: Command | Timer | Message) -> Command | Timer | Message:
    """Return a command without the fields that a leader of that version has ignored."""
    if isinstance(command, Note) and command.job:
        return msgspec.structs.replace(command, job=command.job.as_of_version_7())
    return command


def _as_in_version_9(command: Command | Timer | Message) -> Command | Timer | Message:
    """Return a command without the fields that a leader of that version has ignored."""
    if isinstance(command, Note | Start | StartChild) and command.terms and command.terms.queued:
        command = msgspec.structs.replace(command, terms=msgspec.structs.replace(command.terms, queued=()))
    if isinstance(command, Note):
        return msgspec.structs.replace(
            command, signal="", will_retry=False, job=command.job and command.job.as_of_version_6()
        )
    return command


def _as_in_version_8(command: Command | Timer | Message) -> Command | Timer | Message:
    """Return a command without the fields that a leader of that version has ignored."""
    match command:
        case Note(job=job):
            return msgspec.structs.replace(
                command, terms=None, is_changed=False, sticks=False, failed_step="", has_shared_number=False,
                job=job and job.as_of_version_5(),
            )  # fmt: skip
        case Start() | StartChild():
            return msgspec.structs.replace(command, terms=msgspec.UNSET)
        case Operate():
            return msgspec.structs.replace(command, accepts=msgspec.UNSET, if_state=msgspec.UNSET)
    return command


def _without_stamps(command: Command | Timer | Message) -> Command | Timer | Message:
    """Return a command as a leader before version 8 has read it."""
    if isinstance(command, Note):
        return msgspec.structs.replace(
            command, stamp=b"", job=command.job and msgspec.structs.replace(command.job, stamp=b"")
        )
    is_stamped = isinstance(command, Start | Answer | StartChild | ChildEnded | JobEnded)
    return msgspec.structs.replace(command, stamp=msgspec.UNSET) if is_stamped else command


def as_in_version_3(command: Command | Timer | Message) -> Command | Timer | Message:
    """Return a command without the fields that a leader of that version has ignored."""
    if isinstance(command, StartWithOptions):
        return msgspec.structs.replace(command, issued=None, nonce=0)
    return Answer(command.id, command.name, command.value, command.who) if isinstance(command, Answer) else command
