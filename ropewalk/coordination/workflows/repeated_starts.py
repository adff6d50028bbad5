"""The enqueued starts whose id has a run with other bytes as its input, which other code has written.

    start ──► `RepeatedStart` ──the leader's code compares both──► `SettleStart` ──► nothing, or a dead letter

Only an app's migrations and keys tell whether both inputs mean the same, and replicas may run different code. So the
verdict is a command of its own. Neither verdict starts anything, so later messages need not wait for it. The run
remembers the last accepted repeat, and equal ones need no comparison.

A command that fails can't write. So a conflict is sent again, and fails while its row is marked.

Pure:       no I/O, clock or randomness.
Promise:    a start with another meaning becomes a dead letter, after `COMPARISON_KEPT_S` at the latest.
Checked by: tests/app/node/effects/test_repeated_starts.py, tests/coordination/workflows/test_backlog.py
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs.messages import Stamped
from ropewalk.coordination.workflows.limits import COMPARISON_KEPT_S, JOURNAL_PAGE_BYTES
from ropewalk.coordination.workflows.messages import SettleStart, Start, StartWithOptions
from ropewalk.coordination.workflows.run_entries import first_start, run_in
from ropewalk.coordination.workflows.starts import id_used
from ropewalk.coordination.workflows.state import REPEATED_START_KEYS, QueuedRun, RepeatedStart, Value
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.effects import At, Publish, Send
from ropewalk.core.keyed import Applied
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.core.sealed_values import lacks_digest
from ropewalk.errors import Rejected

SUBJECT: Final = "/repeated-starts"
"""The subject of the events that announce such starts. No run has this id."""

Comparison = Callable[[Stamped, Stamped], bool | None]
"""Tells whether a first and a later input mean the same. It returns None if only newer code can read one."""

_STARTS: Final[msgspec.msgpack.Decoder[Start]] = msgspec.msgpack.Decoder(Start | StartWithOptions)
_LISTED_MAX: Final = 256


def defer(state: Mapping[str, Value], start: Start, now_ns: int) -> Applied[Value] | None:
    """Keep a refused start for a comparison, or return None if it is certainly a conflict."""
    run = run_in(state, start.id)
    if not isinstance(run, QueuedRun) or not start.stamp or (first := _first_input(state, run, start)) is None:
        return None
    value = encode_value(start.input)
    if (first.stamp == start.stamp and not lacks_digest(first.value)) or first.value == value:
        return None
    digest = checksum(encode_value((first.value, first.stamp, value, start.stamp)))
    if digest == run.accepted_repeat:
        return Applied(None)
    command = encode_value(start)
    key = _key(start.id, command)
    expiry = At(now_ns + COMPARISON_KEPT_S * 10**9, SettleStart(start.id, key, is_repeat=False))
    row = RepeatedStart(key, first.value, first.stamp, command, digest)
    return Applied(None, {key: row}, [Publish("workflow_repeated_start", SUBJECT, None), expiry])


def listed(state: Mapping[str, Value]) -> list[RepeatedStart]:
    """Return some of the starts that wait for their comparison."""
    rows: list[RepeatedStart] = []
    size = 0
    for key in keys_after(state, REPEATED_START_KEYS, limit=_LISTED_MAX):
        if not key.startswith(REPEATED_START_KEYS) or size >= JOURNAL_PAGE_BYTES:
            break
        row = cast(RepeatedStart, state[key])
        if not row.is_conflict:
            rows.append(row)
            size += len(row.first_input) + len(row.command)
    return rows


def verdicts(rows: Sequence[RepeatedStart], comparisons: Mapping[str, Comparison]) -> list[SettleStart]:
    """Compare starts by the code of their workflows, and return the commands for those that it can read."""
    commands = []
    for row in rows:
        start = _STARTS.decode(row.command)
        is_repeat: bool | None = False
        if compare := comparisons.get(start.workflow):
            later = Stamped(encode_value(start.input), start.stamp or b"")
            is_repeat = compare(Stamped(row.first_input, row.first_stamp), later)
        if is_repeat is not None:
            commands.append(SettleStart(start.id, row.key, is_repeat))
    return commands


def settle(state: Mapping[str, Value], verdict: SettleStart) -> Applied[Value]:
    """Drop a repeat, or send a conflict on its way to the dead letters. The same verdict then deletes its row."""
    row = state.get(verdict.key)
    if not isinstance(row, RepeatedStart):
        return Applied(0)
    if not (verdict.is_repeat or row.is_conflict):
        marked = replace(row, is_conflict=True)
        return Applied(1, {verdict.key: marked}, [Send(verdict.id, row.command), Send(verdict.id, verdict)])
    writes: dict[str, Value | None] = {verdict.key: None}
    if verdict.is_repeat and isinstance(run := state.get(verdict.id), QueuedRun):
        writes[verdict.id] = replace(run, accepted_repeat=row.digest)
    return Applied(1, writes)


def check_conflict(state: Mapping[str, Value], start: Start) -> None:
    """Raise Rejected for a start that `settle` has sent again, even if its id has become free meanwhile."""
    row = state.get(_key(start.id, encode_value(start)))
    if isinstance(row, RepeatedStart) and row.is_conflict:
        raise Rejected(id_used(start.id).detail)


def _first_input(state: Mapping[str, Value], run: QueuedRun, start: Start) -> Stamped | None:
    """Return the input that a start must repeat, or None if that is another workflow's."""
    if run.successor and isinstance(start, StartWithOptions) and start.replaces_cancelled:
        first = _STARTS.decode(run.successor[0])
        return Stamped(encode_value(first.input), first.stamp or b"") if first.workflow == start.workflow else None
    started = first_start(state, start.id, run)
    return Stamped(started.value, started.stamp or b"") if started and run.workflow == start.workflow else None


def _key(id_: str, command: bytes) -> str:
    return f"{REPEATED_START_KEYS}{checksum(command).hex()}/{id_}"
