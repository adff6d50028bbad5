"""The rules for starting a run: a new one, a child, or the repeat of an earlier start.

Pure:       no I/O, clock or randomness.
Checked by: tests/coordination/workflows/test_machine.py, test_dispatch.py
"""

from collections.abc import Mapping
from typing import Any, Final, cast

import msgspec

from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import KEY_IS_FORGOTTEN, KEY_IS_SPENT
from ropewalk.coordination.jobs.value_sizes import size_problem
from ropewalk.coordination.workflows import dispatch, key_history
from ropewalk.coordination.workflows import rule_versions as rules
from ropewalk.coordination.workflows.limits import DATA_BYTES_MAX, REMEMBERED_MAX, RUN_ID_CHARS_MAX, UNENDED_MAX
from ropewalk.coordination.workflows.messages import (
    Answer,
    ChildEnded,
    Refused,
    Start,
    StartChild,
    StartWithOptions,
    Wake,
)
from ropewalk.coordination.workflows.run_entries import (
    Writes,
    find_entry,
    first_start,
    partition_in,
    refusal,
    run_in,
    summary_of,
    with_entry,
)
from ropewalk.coordination.workflows.state import (
    PARTITION,
    TIME_MAX_NS,
    Entry,
    Parent,
    QueuedRun,
    Run,
    RunTerms,
    Value,
    What,
    plain,
    terms_in,
)
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import At, Send
from ropewalk.core.keyed import Applied
from ropewalk.core.old_marks import differ_only_by_marks
from ropewalk.core.sealed_values import are_same_values

SUCCESSOR: Final[msgspec.msgpack.Decoder[Any]] = msgspec.msgpack.Decoder(StartWithOptions | Answer)


def start_run(
    state: Mapping[str, Value],
    id_: str,
    new: Run,
    value: bytes,
    stamp: bytes,
    terms: RunTerms | None,
    *,
    version: int,
) -> Applied[Value]:
    """Store a new run, or compare a repeated start with the first."""
    if not 1 <= len(id_) <= RUN_ID_CHARS_MAX or "/" in id_ or not id_.isprintable():
        return refusal("bad_id", f"Invalid id. Use 1 to {RUN_ID_CHARS_MAX} printable characters without /.")
    run = run_in(state, id_)
    if run is not None:
        started = first_start(state, id_, run)
        if run.workflow == new.workflow and started is not None and are_same_values(started.value, value):
            return Applied(summary_of(id_, run, with_result=True))
        return Applied(id_used(id_))
    if len(value) > VALUE_BYTES_MAX and version >= rules.VALUES_MAY_BE_LARGE:
        return refusal("too_large", size_problem(f"The input of {new.workflow}", len(value)))
    if len(value) > DATA_BYTES_MAX and version < rules.VALUES_MAY_BE_LARGE:
        detail = (
            f"The input has {len(value)} bytes. The limit is {DATA_BYTES_MAX}: keep it elsewhere, and pass its name."
        )
        return refusal("too_large", detail)
    partition, has_limits = partition_in(state), version < rules.FUNCTIONS_RUN_AS_JOBS
    if has_limits and partition.unended >= UNENDED_MAX:
        return refusal("full", f"{partition.unended} runs have not ended. Start this one when some have.")
    if has_limits and partition.remembered >= REMEMBERED_MAX:
        detail = (
            f"{partition.remembered} runs are remembered. Try again later, or remember them for less than `kept_s`."
        )
        return refusal("full", detail)
    counted = msgspec.structs.replace(partition, unended=partition.unended + 1, remembered=partition.remembered + 1)
    digest, taken = b"", cast("Writes", {})
    if terms is not None:
        new, terms, taken = key_history.continued(state, id_, dispatch.queued(new), terms)
        if terms.history and terms.reuse == "never":
            return Applied(KEY_IS_SPENT)
        if terms.history and terms.reuse == "same" and new.began_ns < terms.history.used_until_ns:
            return Applied(Refused("id_used", KEY_IS_FORGOTTEN.detail))
        if version >= rules.VALUES_MAY_BE_LARGE:
            terms = msgspec.structs.replace(terms, takes_large_values=True)
        digest = encode_value(terms)
    added = with_entry(
        id_, new, What.STARTED, new.began_ns, value=value, digest=digest, why=new.workflow, stamp=stamp
    )
    return Applied(added.reply, {**added.writes, PARTITION: counted, **taken}, added.effects)


def id_used(id_: str) -> Refused:
    """Return the refusal of a start that differs from its run's."""
    return Refused("id_used", f"The id {id_!r} was already used with another workflow or input. Use a new one.")


def start_with_options(
    state: Mapping[str, Value], command: StartWithOptions, now_ns: int, version: int
) -> Applied[Value]:
    """Start a run with a priority, a delay or a nonce."""
    due_ns = min(max(now_ns + command.after_ns, command.at_ns), TIME_MAX_NS)
    run = QueuedRun(
        command.workflow, now_ns, now_ns, priority=command.priority, is_delayed=due_ns > now_ns, nonce=command.nonce
    )
    started = start_run(
        state,
        command.id,
        run,
        encode_value(command.input),
        command.stamp or b"",
        command.terms or None,
        version=version,
    )
    if not (started.writes and run.is_delayed):
        return started
    return Applied(started.reply, started.writes, [*started.effects, At(due_ns, Wake(command.id, now_ns, 0))])


def start_child(state: Mapping[str, Value], command: StartChild, now_ns: int, version: int) -> Applied[Value]:
    """Start a child run, or tell its parent why that is refused."""
    parent = Parent(command.parent, command.parent_began_ns, command.step)
    if run_in(state, command.id) is not None:
        why = f"Another run has the id {command.id!r}."
    else:
        nonce = above.nonce if isinstance(above := run_in(state, parent.id), QueuedRun) else 0
        run = QueuedRun(command.workflow, now_ns, now_ns, parent=parent, nonce=nonce)
        started = start_run(
            state, command.id, run, command.input, command.stamp or b"", command.terms or None, version=version
        )
        if not isinstance(started.reply, Refused):
            return started
        why = started.reply.detail
    refused = ChildEnded(parent.id, parent.began_ns, parent.step, What.REFUSED, b"", why)
    return Applied(None, {}, [Send(parent.id, refused)])


def as_first_stamped(state: Mapping[str, Value], run: Run, start: Start) -> Start:
    """Return a repeated start with the first one's input, if they differ only by the marks of release 0.5.0."""
    first: Any = None
    if isinstance(run, QueuedRun) and run.successor:
        first = SUCCESSOR.decode(run.successor[0]).input
    elif not run.is_cancelled and (started := first_start(state, start.id, run)):
        first = plain(started.value)
    if differ_only_by_marks(first, start.input, is_stamped=bool(start.stamp)):
        return msgspec.structs.replace(start, input=first)
    return start


def end_of_earlier_run(state: Mapping[str, Value], id_: str, terms: RunTerms) -> int | None:
    """Return when the run with an id has ended, unless an earlier attempt of the same start has begun it."""
    if (run := run_in(state, id_)) is None or run.ended_ns is None:
        return None
    earlier = terms_in(cast(Entry, find_entry(state, id_, run, What.STARTED)))
    return None if earlier and terms.start_id and terms.start_id == earlier.start_id else run.ended_ns
