"""The coordination service as a keyed machine: dispatch of commands and queries, and invariants.

    sessions     liveness, and release of claims on expiry     claims    locks, semaphores, elections
    config       counters, configuration                       draft     one command's pending changes

Since version 2, a claim waits if others use the semaphore with a different permit count; version 1 refused it. Since
version 3, a removed limit ends once all permits are free; in version 2 it lasted while anybody was waiting. Since
version 4, a claim records when it was granted. Since version 5, numbers rise past a restore's time in microseconds.

Pure:       no I/O, clock or randomness.
Promise:    no more permits are held than exist, and none by a session that has ended; no number is issued twice; no
            claim waits that could be granted.
Checked by: tests/coordination/locks/test_machine.py, test_properties.py,
            ropewalk.testing.workloads.locks
"""

from collections.abc import Iterator, Mapping
from functools import partial
from heapq import nsmallest
from typing import cast

from msgspec.structs import replace

from ropewalk.coordination.locks import claims, config, messages, sessions
from ropewalk.coordination.locks.draft import Draft
from ropewalk.coordination.locks.limits import PAGE_MAX, PERMITS_MAX, Bounds
from ropewalk.coordination.locks.state import (
    NUMBERS,
    Claim,
    Counter,
    Expired,
    Gate,
    Numbers,
    Session,
    Setting,
    Value,
    claim_key,
    home_of,
    limit_key,
    session_key,
    space_of,
)
from ropewalk.core.keyed import Applied, Entry, KeyedMachine
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import invariant

NAME = "coordination"
VERSION = 5

_CONFIG = "config:"
_NUMBER_MAX = 2**63
_NEXT_SHOWN = 10
"""The number of waiting sessions that a list of claims shows for each queue."""


def machine(
    place: PartitionId, *, bounds: Bounds | None = None
) -> KeyedMachine[Value, messages.Command | messages.Timer, messages.Query]:
    """Return the coordination state machine for one partition."""
    return KeyedMachine(
        NAME,
        commands=messages.Command,
        messages=messages.Timer,
        value=Value,
        apply=partial(apply, bounds=bounds or Bounds()),
        queries=messages.Query,
        answer=answer,
        check=check,
        place=place,
        version=VERSION,
        home=home_of,
        key=space,
        rewound=_rewound,
    )


def space(message: messages.Command | messages.Timer | messages.Query) -> str:
    """Return a message's namespace, which determines its partition."""
    match message:
        # The most frequent come first.
        case messages.Acquire() | messages.Release():
            return space_of(message.name)
        case (
            messages.OpenSession()
            | messages.KeepAlive()
            | messages.EndSession()
            | messages.GetSession()
            | messages.Expire()
            | messages.Forget()
        ):
            return message.space
        case messages.ListKeys() | messages.ListClaims() | messages.ListCounters() | messages.ListHoldings():
            return space_of(message.prefix)
        case _:
            return space_of(message.name)


def apply(
    state: Mapping[str, Value], entry: Entry[messages.Command | messages.Timer], *, bounds: Bounds
) -> Applied[Value]:
    """Apply one command or timer. A refusal changes nothing."""
    draft = Draft(state, now_ns=entry.time_ns, position=entry.position, bounds=bounds, version=entry.version)
    if entry.restores and entry.version >= 5:
        restore = entry.restores[-1]
        draft.number_floor = max(restore.restored_ns, restore.resumed_ns) // 1_000
    reply = _reply(draft, entry.command)
    # Whatever was drafted for it: a refusal changes nothing.
    return Applied(reply) if isinstance(reply, messages.Refused | messages.Busy) else draft.applied(reply)


def answer(state: Mapping[str, Value], query: messages.Query) -> object:
    """Answer a query about claims, sessions, counters or configuration keys."""
    match query:
        case messages.GetClaims():
            limit = state.get(limit_key(query.name)) if query.kind == "semaphore" else None
            return _claims(state.get(claim_key(query.kind, query.name)), limit)
        case messages.GetSession():
            return _session_state(state.get(session_key(query.space, query.session)))
        case messages.GetCounter():
            return messages.Counted(_count(state.get(f"counter:{query.name}")))
        case messages.GetKey():
            return _key(query.name, state.get(_CONFIG + query.name))
        case messages.ListKeys():
            return [_key(name, value) for name, value in _listed(state, "config", query)]
        case messages.ListClaims():
            return [messages.NamedClaims(name, _claims(value)) for name, value in _listed(state, query.kind, query)]
        case messages.ListCounters():
            return [messages.NamedCounter(name, _count(value)) for name, value in _listed(state, "counter", query)]
        case messages.ListHoldings():
            chosen = (key for key, value in state.items() if key > query.after and _is_chosen(key, value, query))
            return [_holdings(state, key) for key in nsmallest(max(0, min(query.limit, PAGE_MAX)), chosen)]


def check(state: Mapping[str, Value]) -> None:
    """Check the invariants of the whole state."""
    numbers = state.get(NUMBERS)
    # A partition that was divided from another has none before it gives out its first.
    last = numbers.last if isinstance(numbers, Numbers) else _NUMBER_MAX
    for key, value in state.items():
        match value:
            case Gate():
                _check_gate(state, key, gate=value, last=last)
            case Session():
                invariant(value.lasts or bool(value.claims), "a session lasts or has a claim", key=key)
                for claim in value.claims:
                    _check_claim(state.get(claim), claim, key)
            case Setting():
                invariant(0 < value.version <= last, "a version is a number that was given out", key=key)
                if value.session:
                    _check_session(state, key, value.session)
            case messages.Limit():
                invariant(1 <= value.permits <= PERMITS_MAX, "a semaphore has permits", key=key, limit=value)
            case Counter():
                invariant(value.value != 0, "a counter of 0 takes no room", key=key)


def _rewound(value: Value, by_ns: int) -> Value:
    """Shift a stored value's times back by `by_ns`, preserving session time left and claim ages."""
    match value:
        case Session():
            return replace(value, expires_ns=value.expires_ns - by_ns)
        case Gate():
            held = [replace(claim, since_ns=max(0, claim.since_ns - by_ns)) for claim in value.held]
            return replace(value, held=tuple(held))
        case _:
            return value


def _reply(draft: Draft, command: messages.Command | messages.Timer) -> messages.Reply:
    match command:
        case messages.Acquire():
            return claims.acquire(draft, command)
        case messages.Release():
            return claims.release(draft, command)
        case messages.SetLimit():
            return claims.set_limit(draft, command)
        case messages.KeepAlive():
            return sessions.keep_alive(draft, command.space, command.session)
        case messages.OpenSession():
            return sessions.open_session(draft, command)
        case messages.EndSession():
            return sessions.end_session(draft, command.space, session=command.session, leave=_leave)
        case messages.Add():
            return config.add(draft, command)
        case messages.SetCounter():
            return config.set_counter(draft, command)
        case messages.SetKey():
            return config.set_key(draft, command)
        case messages.DeleteKey():
            return config.delete_key(draft, command)
        case messages.Expire():
            return sessions.expire(draft, command, _leave)
        case messages.Forget():
            return sessions.forget(draft, command)


def _leave(draft: Draft, key: str, session: str) -> None:
    """Release a claim, or delete a configuration key, whose session has ended."""
    if key.startswith(_CONFIG):
        config.remove_key(draft, key)
    else:
        claims.leave_gate(draft, key, session=session, why="session_expired")


def _claims(value: Value | None, limit: Value | None = None) -> messages.Claims:
    set_by = limit if isinstance(limit, messages.Limit) else None
    if not isinstance(value, Gate):
        return messages.Claims(0 if set_by is None else set_by.permits, (), (), set_by)
    return messages.Claims(value.permits, list(_shown(value.held)), list(_shown(value.queue)), set_by)


def _shown(held: tuple[Claim, ...]) -> Iterator[messages.Claimant]:
    return (messages.Claimant(claim.session, claim.token, claim.takes, claim.value, claim.permits) for claim in held)


def _is_chosen(key: str, value: Value, query: messages.ListHoldings) -> bool:
    if not isinstance(value, Gate) or (query.prefix and not key.partition(":")[2].startswith(query.prefix)):
        return False
    return not query.since_ns or (bool(value.queue) and 0 < value.held[0].since_ns < query.since_ns)


def _holdings(state: Mapping[str, Value], key: str) -> messages.Holdings:
    gate = cast(Gate, state[key])
    kind, _, name = key.partition(":")
    held = []
    for claim in gate.held:
        session = state.get(session_key(space_of(name), claim.session))
        until_ns = session.expires_ns if isinstance(session, Session) else 0
        held.append(messages.Holding(claim.session, claim.token, claim.since_ns, until_ns))
    waiting = [claim.session for claim in gate.queue[:_NEXT_SHOWN]]
    return messages.Holdings(cast(messages.Kind, kind), name, held, len(gate.queue), waiting)


def _session_state(value: Value | None) -> messages.SessionState:
    match value:
        case Session():
            return messages.SessionState("open", value.ttl_ms, value.claims)
        case Expired():
            return messages.SessionState("expired")
        case _:
            return messages.SessionState("unknown")


def _key(name: str, value: Value | None) -> messages.Key:
    if not isinstance(value, Setting):
        return messages.Key(name, None, 0)
    return messages.Key(name, value.value, value.version, value.session)


def _count(value: Value | None) -> int:
    return value.value if isinstance(value, Counter) else 0


def _listed(state: Mapping[str, Value], kind: messages.Watched, query: messages.List) -> Iterator[tuple[str, Value]]:
    """Yield one page of the names and values of a kind under a prefix, in name order."""
    prefix, after = f"{kind}:{query.prefix}", f"{kind}:{query.after}"
    chosen = (key for key in state if key.startswith(prefix) and key > after)
    for key in nsmallest(max(0, min(query.limit, PAGE_MAX)), chosen):
        yield key.partition(":")[2], state[key]


def _check_gate(state: Mapping[str, Value], key: str, *, gate: Gate, last: int) -> None:
    # An operator may set fewer permits than are held. Then no more are granted until enough are given back.
    invariant(gate.free >= 0 or gate.is_set, "no more is held than there is", key=key, gate=gate)
    invariant(bool(gate.held), "what nobody has is not kept", key=key)
    invariant(not gate.queue or not gate.admits(gate.queue[0]), "nobody waits who could be let in", key=key)
    tokens = [claim.token for claim in gate.held]
    invariant(sorted({*tokens}) == tokens, "tokens are given in order, each once", key=key, tokens=tokens)
    invariant(tokens[0] > 0 and tokens[-1] <= last, "a token is a number that was given out", key=key, tokens=tokens)
    for claim in (*gate.held, *gate.queue):
        _check_session(state, key, claim.session)


def _check_session(state: Mapping[str, Value], key: str, session: str) -> None:
    holder = state.get(session_key(space_of(key.partition(":")[2]), session))
    knows = isinstance(holder, Session) and holder.claims.count(key) == 1
    invariant(knows, "who has a claim is a session that knows of it, once", key=key, session=session)


def _check_claim(value: Value | None, claim: str, session_at: str) -> None:
    session = session_at.partition("#")[2]
    match value:
        case Gate():
            has = any(each.session == session for each in (*value.held, *value.queue))
        case Setting():
            has = value.session == session
        case _:
            has = False
    invariant(has, "what a session knows of is its own", key=claim, session=session_at)
