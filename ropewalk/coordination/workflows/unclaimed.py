"""The answers and cancellations of an app's commands that arrive before their run.

    message                     is claimed by                    if it is not
    answer by key               the key's first run              a dead letter after `ANSWER_KEPT_S`
    any other answer            a start that it has overtaken    a dead letter then, or at a later start
    answer to a cancelled run   a start that it has overtaken    dropped after `ANSWER_KEPT_S`
    cancellation                a start that it has overtaken    dropped after `CANCELLATION_KEPT_S`

A dead letter that is retried, and still has no run, becomes an incident.
A cancellation spares a later start, since commands often cancel a key and then enqueue it again.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/callables/workflows/test_answers.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.coordination.jobs.limits import CANCELLATION_KEPT_S
from ropewalk.coordination.jobs.messages import Issued
from ropewalk.coordination.jobs.rivals import ambiguity_of
from ropewalk.coordination.jobs.shard_marks import shard_of
from ropewalk.coordination.workflows.key_history import has_had_run
from ropewalk.coordination.workflows.limits import ANSWER_KEPT_S, EARLY_MAX, WAITING_ANSWERS_BYTES_MAX
from ropewalk.coordination.workflows.messages import Answer, ExpireUnclaimed, Operate
from ropewalk.coordination.workflows.state import QueuedRun, Run, Unclaimed, Value, entry_key
from ropewalk.core.codec import encode_value
from ropewalk.core.effects import At
from ropewalk.core.keyed import Applied
from ropewalk.errors import Rejected

OUTDATED: Final = ""
"""The `keyed_id` of an answer that is to become a dead letter, since it named a run's id before that run's start."""

_MESSAGES: Final[msgspec.msgpack.Decoder[Answer | Operate]] = msgspec.msgpack.Decoder(Answer | Operate)

_Waiting = tuple[str, int, bytes]


def addressee(state: Mapping[str, Value], id_: str, keyed_id: str) -> str | None:
    """Return the id of the run that an answer names, or None. A key comes before the id of another workflow's run."""
    by_id, by_key = state.get(id_), state.get(keyed_id)
    if isinstance(by_key, Run) and not (isinstance(by_id, Run) and by_id.workflow == by_key.workflow):
        return keyed_id
    return id_ if isinstance(by_id, Run) else None


def only_addressee(state: Mapping[str, Value], answer: Answer, keyed_id: str) -> str | None:
    """Do as `addressee` does. Raises Rejected if the answer names two runs of its workflow."""
    if answer.id == answer.keyed_id:
        return addressee(state, keyed_id, keyed_id)
    workflow = keyed_id.partition(":")[0].partition("~")[0]
    by_id = state.get(answer.id)
    is_own = (
        by_id.workflow == workflow
        if isinstance(by_id, Run)
        else answer.id.startswith((f"{workflow}:", f"{workflow}~"))
    )
    if is_own:
        check_rivals(state, answer.id, [keyed_id])
        check_rivals(state, keyed_id, [answer.id])
    elif not shard_of(answer.id):
        # Only the random id of a shard's run proves that its sender means that run.
        return addressee(state, keyed_id, keyed_id)
    return addressee(state, answer.id, keyed_id)


def check_rivals(state: Mapping[str, Value], id_: str, rivals: Sequence[str]) -> None:
    """Raise Rejected if a run exists, and the text that has named it may mean another run, even a deleted one."""
    if rivals and isinstance(state.get(id_), Run):
        for each in rivals:
            if isinstance(state.get(each), Run) or has_had_run(state, each):
                raise Rejected(ambiguity_of(id_, each))


def preferred(state: Mapping[str, Value], callers_id: str, keyed_id: str) -> str:
    """Return the id of a caller's own run with a key, unless it has none, or only a command's run is unended."""
    own, shared = state.get(callers_id), state.get(keyed_id)
    if not isinstance(own, Run) or (own.ended_ns is not None and isinstance(shared, Run) and shared.ended_ns is None):
        return keyed_id
    return callers_id


def keep(state: Mapping[str, Value], command: Answer | Operate, now_ns: int) -> Applied[Value]:
    """Store a message under each id that its run may get. Raises Rejected if too many answers wait."""
    name, kept_s = (command.name, ANSWER_KEPT_S) if isinstance(command, Answer) else ("", CANCELLATION_KEPT_S)
    ids, writes = _ids_of(command), dict[str, Value | None]()
    for id_ in ids:
        # Only the last cancellation matters.
        earlier = [each for each in _waiting(state, id_) if name or each[0]]
        if name and _is_full(earlier):
            raise Rejected(f"{len(earlier)} answers already wait for the run {command.id!r}, which has not started.")
        writes[_key(id_)] = Unclaimed((*earlier, (name, now_ns, encode_value(command))))
    return Applied(None, writes, [At(now_ns + kept_s * 10**9, ExpireUnclaimed(ids[-1], name, now_ns))])


def keep_for_successor(
    state: Mapping[str, Value], id_: str, answer: Answer, applied: Applied[Value], now_ns: int
) -> Applied[Value]:
    """Return an answer's change. If its run is cancelled, also keep it, since a new start may be on its way."""
    run = state.get(id_)
    may_restart = isinstance(run, QueuedRun) and run.is_cancelled and not run.successor
    if not may_restart or not isinstance(answer.issued, Issued) or _is_full(_waiting(state, id_)):
        return applied
    kept = keep(state, msgspec.structs.replace(answer, id=id_, keyed_id=msgspec.UNSET), now_ns)
    return Applied(applied.reply, {**applied.writes, **kept.writes}, [*applied.effects, *kept.effects])


def claim(
    state: Mapping[str, Value], id_: str, start: Issued | None, *, is_reused: bool
) -> tuple[list[Answer | Operate], list[Answer], dict[str, Value | None]]:
    """Return the messages for a new run, the `OUTDATED` answers, and the writes that remove all that waited.

    If its key `is_reused`, an answer from before its start may have been meant for an earlier run.
    """
    commands, writes = _take(state, _waiting(state, id_))
    claimed, outdated = list[Answer | Operate](), list[Answer]()
    for each in commands:
        overtook = start and isinstance(each.issued, Issued) and start.was_overtaken_by(each.issued)
        if isinstance(each, Operate):
            if overtook:
                claimed.append(Operate(id_, each.what, each.who, forgets=each.forgets))
        elif overtook or (each.keyed_id == id_ and not is_reused) or (each.keyed_id and not (start and each.issued)):
            claimed.append(each.addressed_to(id_))
        elif each.keyed_id:
            outdated.append(msgspec.structs.replace(each, keyed_id=OUTDATED))
    return claimed, outdated, writes


def has_waiting(state: Mapping[str, Value], id_: str) -> bool:
    """Return True if messages wait for a run."""
    return _key(id_) in state


def discard(state: Mapping[str, Value], id_: str) -> Applied[Value]:
    """Remove the messages that wait for a run."""
    return Applied(None, _take(state, _waiting(state, id_))[1])


def expire(state: Mapping[str, Value], timer: ExpireUnclaimed, now_ns: int) -> Applied[Value]:
    """Remove messages whose time is over. An answer gets a last try as a timer, whose failure is its dead letter."""
    due = tuple(each for each in _waiting(state, timer.id) if each[:2] == (timer.name, timer.arrived_ns))
    commands, writes = _take(state, due)
    return Applied(
        None, writes, [At(now_ns, each) for each in commands if isinstance(each, Answer) and each.keyed_id]
    )


def _take(
    state: Mapping[str, Value], taken: tuple[_Waiting, ...]
) -> tuple[list[Answer | Operate], dict[str, Value | None]]:
    commands, writes = [_MESSAGES.decode(each[2]) for each in taken], dict[str, Value | None]()
    for id_ in dict.fromkeys(id_ for each in commands for id_ in _ids_of(each)):
        rest = tuple(each for each in _waiting(state, id_) if each not in taken)
        writes[_key(id_)] = Unclaimed(rest) if rest else None
    return commands, writes


def _is_full(waiting: Sequence[_Waiting]) -> bool:
    return len(waiting) >= EARLY_MAX or sum([len(each[2]) for each in waiting]) >= WAITING_ANSWERS_BYTES_MAX


def _ids_of(command: Answer | Operate) -> list[str]:
    return [command.id, str(command.keyed_id)] if isinstance(command, Answer) and command.keyed_id else [command.id]


def _waiting(state: Mapping[str, Value], id_: str) -> tuple[_Waiting, ...]:
    return stored.messages if isinstance(stored := state.get(_key(id_)), Unclaimed) else ()


def _key(id_: str) -> str:
    return entry_key(id_, "unclaimed", "")
