"""The transaction coordinator, as a keyed state machine with one key per transaction.

    Move ──► holds ──► replies, or the deadline ──► decision ──► commits or aborts ──► replies ──► ended

Its commands are the transaction commands that the service defines. Each step is a log record, so after a crash the
next leader continues from there. Messages always arrive and take effect once, so nothing is resent here.

Pure:       no I/O, clock or randomness.
Promise:    all parts of a transaction are committed or none is; each held part receives the decision once.
Not given:  isolation between reads of two keys: use `read_settled` for that.
Checked by: tests/coordination/transactions/test_machine.py, test_machine_exhaustive.py,
            ropewalk.testing.workloads.transactions
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from heapq import nsmallest
from typing import Final

import msgspec

from ropewalk.coordination.transactions.limits import (
    PARTS_MAX,
    TRANSACTION_ID_CHARS_MAX,
    TRANSACTION_WHY_CHARS_MAX,
    TRANSACTIONS_KEPT_S,
    TRANSACTIONS_MAX,
    TRANSACTIONS_PAGE_MAX,
)
from ropewalk.coordination.transactions.messages import (
    ENDED,
    HELD,
    Ask,
    C,
    Ended,
    Expire,
    Forget,
    GetTransaction,
    HeldPart,
    Identified,
    ListTransactions,
    Part,
    PartsOf,
    Planned,
    PlannedPart,
    Progress,
    Query,
    Refused,
    Transaction,
)
from ropewalk.coordination.two_phase_commit import (
    Commit,
    Decision,
    begin,
    confirm,
    decision_of,
    expire,
    to_tell,
    vote,
)
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.companions import Call, Neighbours, place_of, refusal, words_of
from ropewalk.core.effects import At, Effect, Publish, Replied, Send, Tombstone
from ropewalk.core.keyed import Applied, Entry
from ropewalk.core.keyed_state.tombstones import is_purged, tombstone_of
from ropewalk.core.transaction_parts import HOLD
from ropewalk.errors import invariant

VERSION: Final = 3
"""The machine's version. From 2, the id of an ended transaction stays used after a purge.

From 3, the timers of restored data wait for its resumption.
"""

WAITS_FOR_RESUME: Final = 3

UNKNOWN: Final = Refused("unknown", "no transaction of this id is remembered")

_S: Final = 10**9
_PLAN: Final = ""
"""The state key of the latest plan. It is empty, which no transaction id can be."""
_NO_COMMIT: Final = Commit((), 0, (), decision=Decision.ABORTED)
_DECISION = "decision"


class Rules[C: Identified](msgspec.Struct, frozen=True):
    """A service's transaction settings: how commands split into parts, their services, and the vote timeout.

    A part that names no service belongs to `home`.
    """

    home: str
    parts: PartsOf[C]
    neighbours: Neighbours
    timeout_ns: int
    transactions_max: int = TRANSACTIONS_MAX


def apply(
    state: Mapping[str, Transaction], entry: Entry[C | Planned | Ask | Expire | Forget | Replied], *, rules: Rules[C]
) -> Applied[Transaction]:
    """Apply one command, reply or timer to its transaction."""
    now_ns = entry.time_ns
    match entry.command:
        case Replied(tag, reply):
            kind, part, id_ = tag.split("/", 2)
            before = state[id_]
            after = confirm(before.commit, part) if kind == _DECISION else _voted(before.commit, part, reply)
            return _moved(id_, before, after=after, now_ns=now_ns, rules=rules)
        case Expire(id_) if id_ in state:
            after = expire(state[id_].commit, now_ns=now_ns)
            return _moved(id_, state[id_], after=after, now_ns=now_ns, rules=rules)
        case Expire():
            return Applied(None)
        case Forget(id_):
            return Applied(None, {id_: None}, [_tombstone(id_, state[id_], entry.version)] if id_ in state else ())
        case Ask(id_):
            found = _known(state, id_)
            return Applied(decision_of(found.commit if found else None))
        case Planned(_, request) as plan:
            # It takes effect with the command that comes next. That may be refused, or be a repeat.
            return Applied(None, {_PLAN: Transaction(request, (), _NO_COMMIT, now_ns, plan)})
        case command:
            return _begun(state, command, now_ns=now_ns, rules=rules)


def answer(state: Mapping[str, Transaction], query: Query) -> object:
    """Answer a query for one transaction or a list of them."""
    match query:
        case GetTransaction(id_):
            found = _known(state, id_) if id_ else None
            return UNKNOWN if found is None else _progress(id_, found)
        case ListTransactions(is_open, after, limit):
            chosen = (i for i, t in state.items() if i > after and not (is_open and t.commit.has_ended))
            first = nsmallest(max(0, min(limit, TRANSACTIONS_PAGE_MAX)), chosen)
            return [_progress(id_, state[id_]) for id_ in first]


def check(state: Mapping[str, Transaction]) -> None:
    """Check the invariants of all transactions."""
    for id_, transaction in state.items():
        commit = transaction.commit
        invariant(len(commit.participants) == len(transaction.parts), "each part takes part", id=id_)
        is_decided = commit.decision is not Decision.UNDECIDED
        invariant(is_decided or bool(commit.silent), "when all have voted it is decided", id=id_)
        invariant(is_decided or not commit.unconfirmed, "only a decision waits for confirmation", id=id_)


def planned(command: C, rules: Rules[C]) -> Planned:
    """Split a transaction command into one `Part` per key, or record why it is invalid."""
    parts = rules.parts(command)
    request, why = checksum(encode_value(command)), _unfit(parts, rules)
    return Planned(command.id, request, () if why else tuple(_kept(part, rules) for part in parts), why)


def _tombstone(id_: str, transaction: Transaction, version: int) -> Tombstone:
    ended = Ended(transaction.request, transaction.commit.decision, transaction.commit.why, transaction.began_ns)
    return Tombstone(id_, ended, age_ns=TRANSACTIONS_KEPT_S * _S, outlasts_purges=version >= 2)


def _known(state: Mapping[str, Transaction], id_: str) -> Transaction | None:
    """Return a transaction from the state or from its tombstone, or None."""
    found = state.get(id_)
    if found is not None or (ended := tombstone_of(state, id_, Ended)) is None:
        return found
    return Transaction(ended.request, (), Commit((), 0, (), decision=ended.decision, why=ended.why), ended.began_ns)


def _begun(state: Mapping[str, Transaction], command: C, *, now_ns: int, rules: Rules[C]) -> Applied[Transaction]:
    """Begin a transaction for a caller's command, unless the command is a duplicate or is refused."""
    id_, request = command.id, checksum(encode_value(command))
    known = _known(state, id_) if id_ else None
    if known is not None and known.request == request:
        return Applied(_progress(id_, known))
    if known is not None or is_purged(state, id_):
        return Applied(Refused("id_used", f"The id {id_!r} was already used for another transaction. Use a new one."))
    refused = _refused(state, id_, rules=rules)
    if refused:
        return Applied(refused)
    before = state.get(_PLAN)
    plan = before.plan if before is not None else None
    if plan is None or plan.request != request:
        plan = planned(command, rules)
    return Applied(Refused("bad_parts", plan.why_not)) if plan.why_not else _held(plan, now_ns=now_ns, rules=rules)


def _held(plan: Planned, *, now_ns: int, rules: Rules[C]) -> Applied[Transaction]:
    """Begin a transaction: ask each participant to prepare, and set the vote timer."""
    deadline_ns = now_ns + rules.timeout_ns
    commit = begin([str(index) for index in range(len(plan.parts))], deadline_ns=deadline_ns)
    parts = tuple(HeldPart(part.service, part.key, part.commit, part.abort) for part in plan.parts)
    transaction = Transaction(plan.request, parts, commit, now_ns)
    holds = [
        Send(part.key, part.hold, f"{HOLD}/{index}/{plan.id}", at=place_of(rules.neighbours, part.service))
        for index, part in enumerate(plan.parts)
    ]
    return Applied(
        _progress(plan.id, transaction), {plan.id: transaction}, [*holds, At(deadline_ns, Expire(plan.id))]
    )


def _refused(state: Mapping[str, Transaction], id_: str, *, rules: Rules[C]) -> Refused | None:
    """Return a refusal if the id is invalid or the partition is full."""
    if not 1 <= len(id_) <= TRANSACTION_ID_CHARS_MAX:
        return Refused(
            "bad_id", f"A transaction's id has 1 to {TRANSACTION_ID_CHARS_MAX} characters, not {len(id_)}."
        )
    if len(state) >= rules.transactions_max:
        return Refused("full", f"Too many transactions are remembered ({len(state)}). Try again later.")
    return None


def _unfit(parts: Sequence[Part], rules: Rules[C]) -> str:
    """Return why a transaction's list of `Part`s is invalid, or an empty string if it is valid."""
    if not 1 <= len(parts) <= PARTS_MAX:
        return f"A transaction has 1 to {PARTS_MAX} parts, not {len(parts)}."
    places = Counter((part.service or rules.home, part.key) for part in parts)
    (service, key), count = places.most_common(1)[0]
    if count > 1:
        # They would hold under one id: who keeps what is held by its id forgets all but the last of them.
        return f"The transaction has {count} parts for {key!r} of {service}. Combine them into one."
    calls = (_call(part, each, rules=rules) for part in parts for each in (part.hold, part.commit, part.abort))
    return next((why for call in calls if (why := refusal(rules.neighbours, call))), "")


def _call(part: Part, command: msgspec.Struct, *, rules: Rules[C]) -> Call:
    return Call(part.service or rules.home, part.key, command)


def _kept(part: Part, rules: Rules[C]) -> PlannedPart:
    hold, commit, abort = (encode_value(each) for each in (part.hold, part.commit, part.abort))
    return PlannedPart(part.service or rules.home, part.key, hold, commit, abort)


def _voted(commit: Commit, part: str, reply: object) -> Commit:
    if reply == HELD:
        return vote(commit, part)
    return vote(commit, part, refusal=words_of(reply, chars_max=TRANSACTION_WHY_CHARS_MAX) or "no reason was given")


def _moved(id_: str, before: Transaction, *, after: Commit, now_ns: int, rules: Rules[C]) -> Applied[Transaction]:
    """Store a transaction's new state, send a new decision to its parts, and publish its progress."""
    transaction = msgspec.structs.replace(before, commit=after)
    progress = _progress(id_, transaction)
    if after.has_ended:
        # What is left is its answer: there are many more of those than of transactions that are under way.
        transaction = msgspec.structs.replace(transaction, parts=(), commit=_closed(after))
    effects: list[Effect] = [
        _decision(before.parts[int(index)], after.decision, tag=f"{_DECISION}/{index}/{id_}", rules=rules)
        for index in to_tell(before.commit, after)
    ]
    if after.decision is not before.commit.decision:
        effects.append(Publish(after.decision, id_, progress))
    if after.has_ended and not before.commit.has_ended:
        effects += [Publish(ENDED, id_, progress), At(now_ns + TRANSACTIONS_KEPT_S * _S, Forget(id_))]
    return Applied(None, {id_: transaction}, effects)


def _closed(ended: Commit) -> Commit:
    return Commit((), ended.deadline_ns, (), decision=ended.decision, why=ended.why)


def _decision(part: HeldPart, decision: Decision, *, tag: str, rules: Rules[C]) -> Send:
    command = part.commit if decision is Decision.COMMITTED else part.abort
    return Send(part.key, command, tag, at=place_of(rules.neighbours, part.service))


def _progress(id_: str, transaction: Transaction) -> Progress:
    commit, parts = transaction.commit, transaction.parts
    return Progress(
        id_,
        commit.decision,
        commit.why,
        has_ended=commit.has_ended,
        waits_for=[parts[int(index)].key for index in commit.waits_for],
        began_ns=transaction.began_ns,
    )
