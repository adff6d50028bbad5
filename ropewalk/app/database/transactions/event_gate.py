"""The gate that keeps a partition's timers and expiry behind the events that a subscription has yet to handle.

    open ──a new term, or a backlog──► closed ──the events up to a time are handled──► closed at that time
                                          └─────that time is the present, or the gate lapses──► open

A closed gate defers the timers that are due after its time. Handlers, and commands without a delay, pass them. A row
that has expired after that time may yet be renewed. So a handler judges it by its event's time, and other calls that
meet it are deferred. The gate is stored, so it also binds queries, and commands that run on other replicas.

Promise:    the gate's time never goes back. A timer runs only in a record after the one that has let it pass, so one
            that ends the process runs first in the next term, where a crash loop is noticed.
Checked by: tests/app/node/background/test_timers_behind_events.py
"""

from typing import Final

import msgspec

from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import EVENT_GATE
from ropewalk.app.database.transactions.seeds import time_of
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse

MOVE_EVENT_GATE: Final = "ropewalk.event_gate"

CURRENT_NS: Final = 10**9
"""A subscription is current if it has handled the events up to this long ago."""

_LAPSE_NS: Final = 150 * 10**9
"""Longer than a leader waits for events, so only one that can't reach the first partition lets the gate lapse."""


class EventGate(msgspec.Struct, array_like=True):
    """The time up to which timers may run, while the gate is closed."""

    time_ns: int = 0
    closed_until_ns: int = 0
    handlers: list[str] = []
    closes_when_resumed: bool = False
    """True in held data, whose subscriptions don't run."""


_GATES: Final = msgspec.msgpack.Decoder(EventGate)


def stored_event_gate(store: Readable) -> EventGate:
    """Return a partition's gate, which is open in an app without subscriptions."""
    return _GATES.decode(stored) if (stored := store.get(EVENT_GATE)) else EventGate()


def begin_record(store: Overlay, time_ns: int, handlers: list[str] | None, *, is_held: bool) -> int | None:
    """Return the time after which a record runs no timer, if there is one. A new term gives its `handlers`."""
    gate = stored_event_gate(store)
    if handlers is not None or (gate.closes_when_resumed and not is_held):
        until_ns = 0 if is_held else time_ns + _LAPSE_NS
        gate = EventGate(gate.time_ns, until_ns, gate.handlers if handlers is None else handlers, is_held)
        store.writes[EVENT_GATE] = msgspec.msgpack.encode(gate)
    elif 0 < gate.closed_until_ns <= time_ns:
        store.writes[EVENT_GATE] = msgspec.msgpack.encode(EventGate(time_ns, 0, gate.handlers))
    return gate.time_ns if gate.closed_until_ns else None


def move_event_gate(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run the command `MOVE_EVENT_GATE`. It gets the time up to which events are handled, or null for a backlog."""
    if transaction.caller is not None:
        raise Refuse("may_not", "Only a subscription holds timers.", 403)
    handled_ns: int | None = msgspec.json.decode(json, type=int | None)
    gate, time_ns = stored_event_gate(transaction.store), transaction.time_ns
    if handled_ns is None:
        if not gate.closed_until_ns:
            gate.time_ns, gate.closed_until_ns = max(gate.time_ns, time_ns), time_ns + _LAPSE_NS
    elif time_ns - handled_ns < CURRENT_NS:
        gate = EventGate(max(gate.time_ns, time_ns), 0, gate.handlers)
    elif gate.closed_until_ns:
        gate.time_ns, gate.closed_until_ns = max(gate.time_ns, handled_ns), time_ns + _LAPSE_NS
    transaction.store.writes[EVENT_GATE] = msgspec.msgpack.encode(gate)
    return b"0"


def outlives_for_events(transaction: Transaction, until_ns: int) -> bool:
    """Return True if a handler still sees a row whose time has passed. Raises Deferred if that is undecided."""
    gate = stored_event_gate(transaction.store if transaction.view is None else transaction.view.local)
    if transaction.time_ns >= gate.closed_until_ns or until_ns <= gate.time_ns:
        return False
    # A deferred handler would keep its subscription from catching up.
    if transaction.call is not None and transaction.call.name in gate.handlers:
        return time_of(transaction.seed) < until_ns
    raise Deferred("A row has expired while a subscription is behind, and an earlier event may still renew it.")
