"""The gate through which a link's relay holds a partition's queue, or stops its commands.

A new leader with a link holds the queue at the time of the last record, since calls from after it may wait in
PostgreSQL. `link.catch_up` moves that time forward, and ends the hold. Without a relay, the hold lapses.

A row that has expired after the held time may yet be renewed by such a call. So enqueued commands still see it, and
all other calls that meet it are deferred.

Promise:    the held time never goes back. Commands get the real time all the same.
Checked by: tests/app/link/test_catch_up.py, tests/app/link/test_starts.py
"""

from typing import Final

import msgspec

from ropewalk.app.errors import Refuse
from ropewalk.app.store.overlay import Overlay, Readable
from ropewalk.app.store.schema import LINK_GATE, TIMER_HOLD
from ropewalk.app.transactions.seeds import time_of
from ropewalk.app.transactions.transaction import Deferred, Transaction

SET_GATE: Final = "ropewalk.link_gate"
HOLD_LEASE_S: Final = 30

OUTDATED: Final = (
    "Check the folder or URL in --engine, or restore the latest backup. To go on with this data and lose the later "
    "changes, stop every other copy of the app, and run `ropewalk link MODULE:APP URL --resume`."
)


class LinkGate(msgspec.Struct, array_like=True):
    """The time up to which the queue may have run. It stands still until `held_until_ns`."""

    time_ns: int = 0
    held_until_ns: int = 0
    is_agreed: bool = False
    """True once the relay has found all partitions held, and none at a later time."""
    is_outdated: bool = False
    """True if a table has moved from PostgreSQL to newer data than this."""


class GateChange(msgspec.Struct, frozen=True):
    """A request that ends a hold, or renews it and may move it to `time_ns`. It never begins one."""

    holds: bool
    time_ns: int = 0
    is_outdated: bool | None = None


_GATES: Final = msgspec.msgpack.Decoder(LinkGate)


def stored_gate(store: Readable) -> LinkGate:
    """Return a partition's gate, which is open without a link."""
    return _GATES.decode(stored) if (stored := store.get(LINK_GATE)) else LinkGate()


def begin_term(store: Overlay, time_ns: int, *, has_link: bool) -> None:
    """Hold the queue if the last leader had a link too. A leader without one removes the gate."""
    if (gate := stored_gate(store)).time_ns:
        # An agreed hold stays so: a crash loop is noticed only if its command runs in a term's first record.
        gate.held_until_ns = 0 if store.get(TIMER_HOLD) else time_ns + HOLD_LEASE_S * 10**9
        store.writes[LINK_GATE] = msgspec.msgpack.encode(gate) if has_link else b""


def pass_time(store: Overlay, time_ns: int) -> int | None:
    """Return the time at which the queue is held. If it isn't, store the record's time, and return None."""
    if time_ns < (gate := stored_gate(store)).held_until_ns:
        return gate.time_ns
    store.writes[LINK_GATE] = msgspec.msgpack.encode(LinkGate(time_ns, is_outdated=gate.is_outdated))
    return None


def set_gate(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run the command `SET_GATE`, and return the held time, or 0."""
    if transaction.caller is not None:
        raise Refuse("may_not", "Only the link holds the queue.", 403)
    change, gate = msgspec.json.decode(json, type=GateChange), stored_gate(transaction.store)
    is_held = change.holds and transaction.time_ns < gate.held_until_ns
    gate.held_until_ns = transaction.time_ns + HOLD_LEASE_S * 10**9 if is_held else 0
    if is_held and change.time_ns:
        gate.time_ns, gate.is_agreed = max(gate.time_ns, change.time_ns), True
    if change.is_outdated is not None:
        gate.is_outdated = change.is_outdated
    transaction.store.writes[LINK_GATE] = msgspec.msgpack.encode(gate)
    return b"%d" % (gate.time_ns if is_held else 0)


def queue_time_ns(transaction: Transaction) -> int:
    """Return the due time for a linked command, which runs during a hold too."""
    gate = _holding_gate(transaction)
    return transaction.time_ns if gate is None else gate.time_ns


def outlives(transaction: Transaction, until_ns: int) -> bool:
    """Return True if a function still sees a row whose time has passed. Raises Deferred if that is undecided."""
    if (gate := _holding_gate(transaction)) is None or until_ns <= gate.time_ns:
        return False
    if gate.is_agreed and time_of(transaction.seed):
        return True
    raise Deferred("A row has expired during an outage, and earlier calls may still wait in PostgreSQL.")


def _holding_gate(transaction: Transaction) -> LinkGate | None:
    gate = stored_gate(transaction.store if transaction.view is None else transaction.view.local)
    return gate if transaction.time_ns < gate.held_until_ns else None
