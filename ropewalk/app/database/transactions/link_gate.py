"""The gate through which a link's relay holds a partition's queue, or stops its commands.

A leader with a link runs its queue only up to the watermark of `link.catch_up`, since later calls may wait in
PostgreSQL. It keeps that lease in memory, so a renewal writes nothing. Once the clock has passed the lease, records
store a hold. A new leader holds at the time of the last record. Without a relay, the hold lapses.

A row that has expired after the held time may yet be renewed by such a call. So enqueued commands still see it, and
all other calls that meet it are deferred.

Promise:    the held time never goes back. Commands get the real time all the same.
Checked by: tests/app/data_tools/link/test_catch_up.py, tests/app/data_tools/link/test_starts.py,
            tests/app/data_tools/link/test_take_back.py
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import BROKEN_TABLES, COUNTS, LINK_GATE, TIMER_HOLD, Schema, prefix_of
from ropewalk.app.database.transactions.event_gate import outlives_for_events
from ropewalk.app.database.transactions.seeds import time_of
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse

SET_GATE: Final = "ropewalk.link_gate"
HOLD_NS: Final = 30 * 10**9

_GAP_NS_MAX: Final = 2 * 10**9
"""A held queue writes more often than this. A longer gap is the leader's own outage, and no wait for the relay."""

OUTDATED: Final = (
    "Check the folder or URL in --engine, or restore the latest backup. To go on with this data and lose the later "
    "changes, stop every other copy of the app, and run `ropewalk link MODULE:APP URL --resume`."
)


class LinkGate(msgspec.Struct, array_like=True):
    """The time up to which the queue may have run. It stands still until `held_until_ns`."""

    time_ns: int = 0
    held_until_ns: int = 0
    is_agreed: bool = False
    """True once the relay has set the time, so no partition is far ahead of it."""
    is_outdated: bool = False
    """True if a table has moved from PostgreSQL to newer data than this. A restore sets it, too."""
    overtaken_ns: int = 0
    """The last time at which timers ran without waiting for the link."""
    closed_tables: dict[str, bool] = {}
    """The tables that PostgreSQL takes back, each with True once that has committed."""
    broken_tables: list[str] = []
    """The followed tables whose changes don't arrive, or that await the end of a copy. Readers find them in
    `BROKEN_TABLES`, which rarely changes."""


class GateChange(msgspec.Struct, frozen=True):
    """A request for a record, which stores the leader's lease. It may also stop or allow commands."""

    is_outdated: bool | None = None
    closed_tables: dict[str, bool] | None = None
    broken_tables: list[str] | None = None


_GATES: Final = msgspec.msgpack.Decoder(LinkGate)


def stored_gate(store: Readable) -> LinkGate:
    """Return a partition's gate, which is open without a link."""
    return _GATES.decode(stored) if (stored := store.get(LINK_GATE)) else LinkGate()


def outdated_gate(store: Readable) -> bytes:
    """Return a partition's encoded gate with `is_outdated` set."""
    return msgspec.msgpack.encode(msgspec.structs.replace(stored_gate(store), is_outdated=True))


class LinkLease:
    """A leader's permission to run its queue up to `until_ns`."""

    def __init__(self) -> None:
        self.until_ns = self._overtaken_ns = self._waited_ns = self._passed_ns = 0
        self.written_ns = 0
        """The time of the last command that changed the app's data."""
        self.is_unchecked = False
        """True if a start couldn't ask whether the data is outdated. No command runs until a `SET_GATE`."""

    def renew(self, until_ns: int, overtaken_ns: int) -> None:
        """Take the relay's watermark, and its `LinkGate.overtaken_ns`."""
        self.until_ns, self._overtaken_ns = max(self.until_ns, until_ns), max(self._overtaken_ns, overtaken_ns)
        self._waited_ns = 0

    def begin_term(self) -> None:
        """Hold the queue until the next renewal."""
        self.until_ns = self._waited_ns = 0

    def pass_time(self, store: Overlay, time_ns: int, *, ends_record: bool) -> int | None:
        """Store the gate as of a record's time. Return the time at which the queue is held, if it is."""
        gate = stored_gate(store)
        # A crash loop is noticed only if its command runs in a term's first record. So a hold moves only at the end
        # of a record, and stays agreed in the next term.
        may_move = ends_record or not gate.held_until_ns
        is_open = time_ns <= self.until_ns or not gate.time_ns or bool(store.get(TIMER_HOLD))
        if not is_open:
            self._waited_ns += min(max(time_ns - self._passed_ns, 0), _GAP_NS_MAX)
            if is_open := self._waited_ns >= HOLD_NS:
                self._overtaken_ns = time_ns
        self._passed_ns = time_ns
        if is_open and may_move:
            gate.time_ns, gate.held_until_ns, gate.is_agreed = max(gate.time_ns, time_ns), 0, False
        else:
            gate.held_until_ns = time_ns + HOLD_NS
            if self.until_ns and may_move:
                gate.time_ns, gate.is_agreed = max(gate.time_ns, self.until_ns), True
        gate.overtaken_ns = max(gate.overtaken_ns, self._overtaken_ns)
        store.writes[LINK_GATE] = msgspec.msgpack.encode(gate)
        return gate.time_ns if gate.held_until_ns else None


def remove_gate(store: Overlay) -> None:
    """Begin the term of a leader without a link. It ignores `is_outdated`, but keeps that for the next with one."""
    if stored := store.get(LINK_GATE):
        is_outdated = _GATES.decode(stored).is_outdated
        if store.get(BROKEN_TABLES):
            store.writes[BROKEN_TABLES] = b""
        store.writes[LINK_GATE] = msgspec.msgpack.encode(LinkGate(is_outdated=True)) if is_outdated else b""


def close_uncopied_tables(store: Overlay, stored: Schema, tables: Iterable[TableDefinition]) -> None:
    """Begin the term of a leader with a link: let the readers of tables that are new to the link wait for a copy."""
    gate = stored_gate(store)
    is_new_link = not gate.time_ns
    uncopied = {
        each.name
        for each in tables
        if each.follows and each.is_atomic
        if (before := stored.tables.get(each.name)) is None
        or ((is_new_link or not before.follows) and not int(store.get(COUNTS + prefix_of(before.number)) or 0))
    }
    if uncopied:
        _store_gate(store, gate, sorted(uncopied.union(gate.broken_tables)))


def _store_gate(store: Overlay, gate: LinkGate, broken_tables: list[str] | None) -> None:
    if broken_tables not in (None, gate.broken_tables):
        gate.broken_tables = broken_tables or []
        store.writes[BROKEN_TABLES] = " ".join(gate.broken_tables).encode()
    store.writes[LINK_GATE] = msgspec.msgpack.encode(gate)


def set_gate(transaction: Transaction, json: bytes, _: bool) -> bytes:
    """Run the command `SET_GATE`."""
    if transaction.caller is not None:
        raise Refuse("may_not", "Only the link holds the queue.", 403)
    change, gate = msgspec.json.decode(json, type=GateChange), stored_gate(transaction.store)
    if change.is_outdated is not None:
        gate.is_outdated = change.is_outdated
    if change.closed_tables is not None:
        gate.closed_tables = change.closed_tables
    _store_gate(transaction.store, gate, change.broken_tables)
    return b"0"


def check_closed_tables(gate: LinkGate, transaction: Transaction, *, is_enqueued: bool) -> None:
    """Raise Deferred or Refuse if a command has changed a table that PostgreSQL takes back.

    An enqueued command is never deferred, since the relay that reopens the table may wait for it. It runs until the
    take-back commits, which counts it as unfinished work.
    """
    for definition, table in transaction.tables.items():
        is_taken = gate.closed_tables.get(definition.name)
        if is_taken is None or not any(key.startswith(table.prefix) for key in transaction.store.writes):
            continue
        reason = (
            f"{definition.name} {'was' if is_taken else 'is being'} taken back to PostgreSQL, so no command changes "
            "it. To keep the app's own copy after `ropewalk link --remove`, start with --link off."
        )
        if not is_enqueued:
            raise Deferred(reason)
        if is_taken:
            raise Refuse("taken_back", reason)


def queue_time_ns(transaction: Transaction) -> int:
    """Return the due time for a linked command, which runs during a hold too. It never goes back."""
    # Not the record's time: mail from a faster clock can take that past the lease, at which a hold then begins.
    return _local_gate(transaction).time_ns or transaction.time_ns


def outlives(transaction: Transaction, until_ns: int) -> bool:
    """Return True if a function still sees a row whose time has passed. Raises Deferred if that is undecided."""
    if (gate := _holding_gate(transaction)) is None or until_ns <= gate.time_ns:
        return outlives_for_events(transaction, until_ns)
    if gate.is_agreed and time_of(transaction.seed):
        return True
    raise Deferred("A row has expired while the link is behind, and earlier calls may still wait in PostgreSQL.")


def _holding_gate(transaction: Transaction) -> LinkGate | None:
    gate = _local_gate(transaction)
    return gate if transaction.time_ns < gate.held_until_ns else None


def _local_gate(transaction: Transaction) -> LinkGate:
    return stored_gate(transaction.store if transaction.view is None else transaction.view.local)
