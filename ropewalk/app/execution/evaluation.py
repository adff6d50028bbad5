"""The leader's run of one record: a step of migration, the enqueued commands that are due, and callers' commands.

Each command has its own transaction on top of the record's writes so far, which it joins only if it returns.

Promise:    nothing here changes the partition's state; a command that raises or refuses leaves no write, timer or
            event.
Checked by: tests/app/test_calls.py, tests/app/test_queue.py
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from math import inf
from time import monotonic
from typing import Final, Self, TypeVar

import msgspec

from ropewalk.app import messages
from ropewalk.app.calls.load import LoadMeter
from ropewalk.app.deploys import migrations
from ropewalk.app.errors import AppUsageError, Refuse, line_that_raised
from ropewalk.app.execution.crash_loops import Isolation, IsolationStep, next_step
from ropewalk.app.execution.inbox_order import PostponedEntries
from ropewalk.app.execution.repairs import built_in
from ropewalk.app.limits import (
    CRASHES_MAX,
    ENQUEUED_AT_ONCE,
    HISTORY_REMOVAL_BYTES,
    RECORD_RESULT_BYTES,
    RECORD_RUN_S,
    RESULT_BYTES_MAX,
    SLOW_COMMAND_S,
)
from ropewalk.app.messages import Call, Results
from ropewalk.app.registry import Registry
from ropewalk.app.resharding.resharder import Resharder
from ropewalk.app.rows.codecs import INVALID
from ropewalk.app.rows.definitions import StoredTable, TableDefinition
from ropewalk.app.store.overlay import CommandOverlay, Overlay
from ropewalk.app.store.schema import ISOLATION, ORIGIN, QUEUE, QUEUE_END, SCHEMA, SPLIT_PLAN, Schema
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.history import record_versions
from ropewalk.app.transactions.inbox import ORDERED
from ropewalk.app.transactions.transaction import CURRENT, IndexNotReady, Transaction
from ropewalk.core import json_layouts
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.earlier_ids import AMBIGUOUS
from ropewalk.core.machine import NO_ID, Failure, Message, Step
from ropewalk.core.ordered_store import OrderedStore
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.proposal import Waiter, reply_to_retry
from ropewalk.core.sstable import DamagedFile
from ropewalk.errors import Bug, described
from ropewalk.host.watchdog import Interrupted, Watch, WatchSeries

LOG = logging.getLogger("ropewalk")

T = TypeVar("T")

Tables = Mapping[TableDefinition, StoredTable]

STOPPING: Final = (Bug, DamagedFile, KeyboardInterrupt)
"""Errors that are not a command's own, and stop the partition."""

_ERROR_CHARS_MAX: Final = 1_000

_SKIPPED_MAX: Final = 16 * ENQUEUED_AT_ONCE
"""How many waiting commands a record reads to keep the inbox's order. Entries behind more of them wait too."""

_SHARED_STATE: Final = (
    "ropewalk.core.",
    "ropewalk.storage.",
    "ropewalk.app.store.overlay",
    "ropewalk.app.partitions.read_snapshots",
)
"""The modules whose state outlives a transaction, so that a timeout must not interrupt them."""


def tables_under(schema: Schema, code: Registry) -> Tables:
    """Return the code's tables under a schema that was reconciled with it."""
    return {table: StoredTable(table, schema.tables[name]) for name, table in code.tables.items()}


def run_in(transaction: Transaction, name: str, timeout_s: float, work: Callable[..., T], *arguments: object) -> T:
    """Run `work` in a transaction, which it commits itself. Raises Refuse after `timeout_s`."""
    watch, token = Watch(name, timeout_s, _SHARED_STATE, transaction.end), CURRENT.set(transaction)
    try:
        return watch.run(work, *arguments)
    except Interrupted as error:
        detail = (
            f"{name} exceeded its time limit of {watch.limit_s:.3g} s ({line_that_raised(error, transaction.line)}). "
            "Nothing was changed. Do the work in parts, or raise its `timeout_s`."
        )
        LOG.error("%s: %s", transaction.place.log_name, detail, exc_info=error)
        # A refusal is stored under its request id, so no retry runs the function again. Clients would retry a 408.
        raise Refuse("timeout", detail, 422).with_traceback(error.__traceback__) from None
    finally:
        CURRENT.reset(token)
        transaction.has_ended = True
        if SLOW_COMMAND_S < watch.took_s < watch.limit_s:
            LOG.warning(
                "%s (%s) ran for %.2f s, and all other calls waited. Use an index or pages, and do no I/O in it.",
                name,
                transaction.line,
                watch.took_s,
            )


class MustWait(Exception):
    """A command lacks locks, and is continued in a later record."""

    def __init__(self, waiter: Waiter) -> None:
        self.waiter = waiter


class AnsweredElsewhere(Exception):
    """Another partition's reply store has this `entry` for a command's request id."""

    def __init__(self, entry: bytes) -> None:
        self.entry = entry


class OwnResults(msgspec.Struct, frozen=True):
    """A record's results on the leader that made them, which need not decode them."""

    encoded: bytes
    results: Results
    errors: Mapping[Failure, BaseException]


class AppEvaluation:
    """The results of one record so far: see `core.proposal.Evaluation`. `errors` has the failures' exceptions.

    `default_timeout_s` returns the limit of commands that have none of their own. `on_encoded` gets the complete
    results. Only a record that `is_routine` has a `successor`.
    """

    may_wait = is_exclusive = owes_record = is_full = is_routine = False
    pause_ns = 0
    _first_backfilled_timer = b""
    reroutes: Callable[[Call, int], bool] | None = None
    """Whether a split keeps a call from beginning here at a time."""
    resharder: Resharder | None = None
    postponed: PostponedEntries
    """Set by the machine before `run_due`."""
    _holds_entries = False

    def __init__(
        self,
        code: Registry,
        store: OrderedStore,
        place: PartitionId,
        tables: Tables,
        *,
        time_ns: int,
        follows: Position,
        meter: LoadMeter,
        default_timeout_s: Callable[[], float] = lambda: inf,
        on_encoded: Callable[[OwnResults], None] = lambda _: None,
    ) -> None:
        self._default_timeout_s, self._timeout_s = default_timeout_s, default_timeout_s()
        self._on_encoded, self._meter, self._ran_s = on_encoded, meter, 0.0
        self._code, self._place, self._tables = code, place, tables
        self.time_ns, self._follows = time_ns, follows
        self._applied, self._store = store, Overlay(store)
        store.read_error = None
        self._results = Results([], [], [], [], [], [], [], b"")
        self._queue_start = b""
        self._runs = self._size = self._history_bytes = 0
        self._with_history: dict[bytes, StoredTable] = {}
        for table in tables.values():
            if table.history is not None:
                self._with_history[table.prefix] = table
        self._waits_for_index = False
        self.errors: dict[Failure, BaseException] = {}

    def successor(self, unapplied: int = 1) -> Self | None:
        """Begin the next record on these results, unless a migration or the search for a fatal command goes on."""
        if not self.is_routine or self._waits_for_index or (self.resharder and self.resharder.is_active):
            return None
        if SPLIT_PLAN in self._store.writes:
            return None
        oldest = self._store
        while unapplied > 1 and isinstance(oldest.below, Overlay):
            oldest, unapplied = oldest.below, unapplied - 1
        oldest.below = self._applied
        following = type(self)(
            self._code,
            self._applied,
            self._place,
            self._tables,
            time_ns=self.time_ns,
            # Duplicates in the log can only make the real position higher, so ids stay unique and ascending.
            follows=Position(self._follows + 1),
            meter=self._meter,
            default_timeout_s=self._default_timeout_s,
            on_encoded=self._on_encoded,
        )
        following._store.below, following._queue_start, following.is_routine = self._store, self._queue_start, True
        following.reroutes, following.resharder = self.reroutes, self.resharder
        following.postponed = self.postponed
        return following

    def advance(self, time_ns: int) -> bool:
        """Set a successor's time, and return True. Return False if it is full, or if timers must run first."""
        self._applied.read_error = None
        # An enqueued command that ends the process can be found only if it runs after it was logged.
        if self.is_full or (self._queue_start and queue.due_ns_of(self._queue_start) <= time_ns):
            return False
        self.time_ns = max(self.time_ns, time_ns)
        return True

    def running(self) -> WatchSeries:
        """Return the context for consecutive calls of `run`."""
        return WatchSeries()

    def migrate(self, stored: Schema, needed: Schema) -> None:
        """Write the schema that the code needs, after one step of the work that it lists."""
        given, needed = needed, self._advanced(migrations.with_histories_begun(needed, self.time_ns))
        if needed is not given:
            timers = (key for key, value in self._store.writes.items() if value and key.startswith(QUEUE))
            self._first_backfilled_timer = min(timers, default=b"")
            self._tables = tables_under(needed, self._code)
            self._with_history = {each.prefix: each for each in self._tables.values() if each.history is not None}
        if needed != stored:
            self._store.writes[SCHEMA] = msgspec.msgpack.encode(needed)
        if self._store.get(ORIGIN) is None:
            self._store.writes[ORIGIN] = self.time_ns.to_bytes(8)

    def _advanced(self, schema: Schema) -> Schema:
        return migrations.advance(schema, self._code, self._store, time_ns=self.time_ns, timeout_s=self._timeout_s)

    def take_split_step(self, step: messages.SplitStep, outgoing: Sequence[Message]) -> None:
        """Add a split's step and messages to the record, before anything else."""
        self._results = msgspec.structs.replace(
            self._results, split_step=step, sent=list(outgoing), sent_by=[0] * len(outgoing)
        )

    def postpone_due(self, queue_start: bytes) -> None:
        """Run no enqueued command in this record, in place of `run_due`."""
        self._queue_start, self._waits_for_index = queue_start, True

    def run_due(self, queue_start: bytes, *, resume_at: bytes = b"", new_terms: int = 0) -> bytes:
        """Run the enqueued commands that are due. `queue_start` is as in `Results`.

        Return the next record's `resume_at`: the commands before that key wait for an index, and are passed over.
        """
        self._queue_start = queue_start
        if not queue_start or queue.due_ns_of(queue_start) > self.time_ns:
            return b""
        if resume_at <= queue_start:
            self._queue_start = b""
        stored = self._store.get(ISOLATION)
        if stored is not None or new_terms > 1:
            state = Isolation() if stored is None else msgspec.msgpack.decode(stored, type=Isolation)
            self._isolate(state, queue_start, is_new_term=new_terms > 0)
            return b""
        page = self._store.page(max(queue_start, resume_at), QUEUE_END, limit=ENQUEUED_AT_ONCE + 1)
        if resume_at > queue_start:
            self._note_skipped(queue_start, page)
        for index, (key, value) in enumerate(page):
            is_due = queue.due_ns_of(key) <= self.time_ns
            if index == ENQUEUED_AT_ONCE or self.is_full or not is_due:
                self._note_enqueued(key)
                if is_due and (self._waits_for_index or resume_at):
                    self._waits_for_index = False
                    return key
                break
            # An earlier one may have cancelled it.
            if self._store.writes.get(key) != b"":
                self._run_enqueued(index, key, value)
        self._waits_for_index |= bool(resume_at)
        return b""

    def _isolate(self, state: Isolation, queue_start: bytes, *, is_new_term: bool) -> None:
        """Take a step of `execution.crash_loops` with the first due command that has not been isolated yet."""
        self._queue_start, self.is_routine = queue_start, False
        page = self._store.page(max(queue_start, state.key), QUEUE_END, limit=1)
        after = None
        if page and queue.due_ns_of(page[0][0]) <= self.time_ns:
            [(key, value)] = page
            after, step = next_step(state, key, is_new_term=is_new_term, time_ns=self.time_ns)
            if step is not IsolationStep.WAIT:
                self.is_exclusive = True
                self._note_skipped(queue_start, page)
                self._run_enqueued(0, key, value, is_fatal=step is IsolationStep.GIVE_UP)
                if self._waits_for_index:
                    # It stays in the queue, so it doesn't bring the culprit nearer to the front.
                    after, self._waits_for_index = Isolation(state.left, key + b"\0"), False
            elif after is not None and after.is_announced:
                self.owes_record = True
            elif after is not None:
                self.pause_ns = after.paused_until_ns - self.time_ns
                if after.crashes > state.crashes:
                    name = queue.ENQUEUED.decode(value).call.name
                    LOG.warning("%s: the last leader ended while it ran the command %s.", self._place.log_name, name)
        self._store.writes[ISOLATION] = b"" if after is None else msgspec.msgpack.encode(after)

    def _note_skipped(self, queue_start: bytes, page: Sequence[tuple[bytes, bytes]]) -> None:
        """Find the inbox entries before a page that begins in the middle of the queue."""
        if page and queue_start < page[0][0] and any(key.endswith(ORDERED) for key, _ in page):
            skipped = self._store.page(queue_start, page[0][0], limit=_SKIPPED_MAX)
            self._holds_entries = len(skipped) == _SKIPPED_MAX
            for key, value in skipped:
                if key.endswith(ORDERED) and not self._is_under_way(key):
                    self.postponed.add(queue.ENQUEUED.decode(value).call.partition_key, key)

    def _is_under_way(self, key: bytes) -> bool:
        del key
        return False

    def _check_turn(self, key: bytes, call: Call) -> None:
        """Raise IndexNotReady if an inbox entry would overtake another."""
        if self._holds_entries or not self.postponed.admit(call.partition_key, key, self._store):
            raise IndexNotReady("An earlier event or command of another app is waiting.")

    def _run_enqueued(self, index: int, key: bytes, value: bytes, *, is_fatal: bool = False) -> None:
        enqueued, writes = queue.ENQUEUED.decode(value), self._store.writes
        before = {each: self._store.get(each) or b"" for each in (key, enqueued.marker) if each}
        writes.update(dict.fromkeys(before, b""))
        try:
            if key.endswith(ORDERED):
                self._check_turn(key, enqueued.call)
            if self._may_run(enqueued.call, is_fatal):
                self._run(enqueued.call, cause=0)
            self.is_full |= self._size >= RECORD_RESULT_BYTES
        except IndexNotReady:
            # It stays in the queue, and is tried again with the next step of the backfill.
            writes.update(before)
            if key.endswith(ORDERED):
                self.postponed.add(enqueued.call.partition_key, key)
            self._note_enqueued(key)
            self._waits_for_index = True
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - nobody waits for it, so a refusal is a dead letter too
            self._fail_enqueued(index, key, enqueued.call, error)

    def _may_run(self, call: Call, is_fatal: bool) -> bool:
        """Return False for an enqueued command whose function is dropped. Raises AppUsageError if it `is_fatal`."""
        if (name := call.name) not in self._code.commands and name in self._code.dropped:
            return False
        if is_fatal:
            mistake = f"{name} has ended or hung its process {CRASHES_MAX} times. Check its memory and its loops."
            raise AppUsageError(mistake, where=self._line_of(name))
        return True

    def _fail_enqueued(self, index: int, key: bytes, call: Call, error: BaseException) -> None:
        letter = queue.Transfer(key, msgspec.msgpack.encode(queue.Enqueued(call)))
        self._fail(Step.TIMER, index, call.name, error, msgspec.msgpack.encode(letter))

    def run(
        self, command: bytes, caller: Caller | None = None, waiter: Waiter | None = None, request_id: bytes = NO_ID
    ) -> bytes | Waiter | None:
        """Run the next request's command: see `core.proposal.Evaluation`."""
        call, replies = messages.CALLS.decode(command), self._results.replies
        if self.reroutes is not None and not self._has_begun(waiter) and self.reroutes(call, self.time_ns):
            replies.append(messages.REROUTE)
            return None
        if self._size >= 4 * RECORD_RESULT_BYTES or (self._ran_s >= self._timeout_s and replies):
            replies.append(messages.later("The earlier commands of this request have filled its record."))
            return None
        try:
            reply = messages.RESULT + self._run(call, len(replies) + 1, caller, waiter, request_id)
        except MustWait as waiting:
            return waiting.waiter
        except AnsweredElsewhere as answered:
            self.reply(reply_to_retry(self, command, answered.entry))
            return None
        except Refuse as refusal:
            reply = messages.refusal(refusal)
        except IndexNotReady as error:
            replies.append(messages.later(str(error)))
            return None
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - whatever the app's function raises
            self._fail(Step.REQUEST, len(replies), call.name, error)
            replies.append(b"")
            return None
        self.reply(reply)
        return reply

    def _has_begun(self, waiter: Waiter | None) -> bool:
        return waiter is not None

    def canonical(self, command: bytes) -> bytes:
        """Return the form of a command that all equal commands have."""
        if command.find(b"[") < 0 and command.count(b"{") == 1:
            return command
        call = messages.CALLS.decode(command)
        function = self._code.commands.get(call.name)
        if function is not None and not function.arguments.is_canonical(call.arguments):
            # Running the command refuses invalid arguments.
            with suppress(AttributeError, *INVALID):
                arguments = json_layouts.canonical(call.arguments, function.arguments.layout)
                return msgspec.msgpack.encode(Call(call.name, arguments, call.partition_key))
        return command

    def spellings(self, command: bytes) -> Iterator[bytes]:
        """Yield equal forms of a command. Release 0.3.0 stored the checksum of the form that was sent.

        A checksum includes the partition key, which earlier code may have taken from another argument.
        """
        yield command
        call = messages.CALLS.decode(command)
        if (function := self._code.commands.get(call.name)) is None:
            return
        forms = dict.fromkeys([messages.CALLS.decode(self.canonical(command)).arguments, call.arguments])
        keys = function.possible_keys(call)
        with suppress(KeyError, AttributeError, *INVALID):
            forms[function.arguments.with_all_fields(call.arguments)] = None
            for arguments in chain(forms, json_layouts.spellings(call.arguments, function.arguments.layout)):
                yield from (msgspec.msgpack.encode(Call(call.name, arguments, key)) for key in keys)

    def withheld(self, reply: bytes | None) -> bytes | None:
        """Return the refusal in place of a reply that may be another tenant's, or None if that changed nothing."""
        if reply is None or reply.startswith(messages.RESULT):
            return messages.refusal(Refuse("key_ambiguous", AMBIGUOUS, 422))
        return None

    def reply(self, reply: bytes) -> None:
        """Answer the next request without running anything."""
        self._results.replies.append(reply)
        self._size += len(reply)
        if self._size >= RECORD_RESULT_BYTES:
            self.is_full = True

    def check_reads(self) -> None:
        """Raise a failed read of the store, even if the app's code has caught it."""
        if self._applied.read_error is not None:
            raise self._applied.read_error

    def encoded(self) -> bytes:
        """Return the record's results. Raises as `check_reads` does."""
        if self._with_history:
            self._expire_versions()
        if self._first_backfilled_timer:
            self._note_enqueued(self._first_backfilled_timer)
        self.check_reads()
        writes = list(chain.from_iterable(self._store.writes.items()))
        results = msgspec.structs.replace(
            self._results, writes=writes, queue_start=self._queue_start, waits_for_index=self._waits_for_index
        )
        self._on_encoded(OwnResults(encoded := msgspec.msgpack.encode(results), results, self.errors))
        return encoded

    def _expire_versions(self) -> None:
        # A record may remove as much as it adds, so expiry keeps up with the writes.
        bytes_max = HISTORY_REMOVAL_BYTES + min(self._history_bytes, RECORD_RESULT_BYTES // 2)
        for table in self._with_history.values():
            if table.history is not None and bytes_max > 0:
                writes = table.history.expire(self._store, time_ns=self.time_ns, bytes_max=bytes_max)
                self._store.writes.update(writes)
                bytes_max -= sum(map(len, writes))

    def _run(
        self,
        call: Call,
        cause: int,
        caller: Caller | None = None,
        waiter: Waiter | None = None,
        request_id: bytes = NO_ID,
    ) -> bytes:
        """Run a command, add its writes and effects to the record, and return its result as JSON."""
        del waiter, request_id
        transaction = Transaction(
            CommandOverlay(self._store), self._tables, self._place, self.time_ns, "", b"", caller
        )
        result, size = self._execute(transaction, call, cause == 0)
        self._keep(transaction, call.name, cause, size)
        return result

    def _execute(self, transaction: Transaction, call: Call, is_enqueued: bool) -> tuple[bytes, int]:
        """Run a command in a new transaction. Return its result, and the size of its changes."""
        command = self._code.commands.get(call.name) or built_in(call.name, self._code)
        if command is None:
            raise AppUsageError(f"This program has no command {call.name}. Deploy one that has it.", where="the app")
        self._runs += 1
        transaction.id, transaction.line = (self._follows << 32 | self._runs).to_bytes(12), command.line
        timeout_s, began_s = command.timeout_s or self._timeout_s, monotonic()
        try:
            result = run_in(transaction, call.name, timeout_s, command.run, transaction, call.arguments, is_enqueued)
        finally:
            self._ran_s += monotonic() - began_s
            if self._ran_s >= RECORD_RUN_S:
                self.is_full = True
            self._meter.countdown -= 1
            if self._meter.countdown <= 0:
                self._meter.sample(command, call, transaction)
        writes = transaction.store.writes
        size = len(b"".join(writes)) + len(b"".join(writes.values()))
        if transaction.events or transaction.sent:
            size += sum(each.size for each in transaction.events) + sum(
                len(each.command) for each in transaction.sent
            )
        if size + len(result) > RESULT_BYTES_MAX:
            raise Refuse(
                "too_large",
                f"The changes and the result of {call.name} ({command.line}) have {size + len(result)} bytes, over "
                f"the limit of {RESULT_BYTES_MAX}. Do the work in parts: a command can enqueue itself for the next.",
                413,
            )
        return result, size

    def _keep(self, transaction: Transaction, name: str, cause: int, size: int) -> None:
        """Add a command's writes and effects to the record. Raises Refuse if its history is too large."""
        writes, results = transaction.store.writes, self._results
        if self._with_history:
            size += (added := record_versions(transaction, name, self._with_history))
            self._history_bytes += added
        self._size += size
        self._store.writes.update(writes)
        if transaction.first_enqueued:
            self._note_enqueued(transaction.first_enqueued)
        if transaction.events or transaction.sent:
            results.events.extend(transaction.events)
            results.published_by.extend([cause] * len(transaction.events))
            results.sent.extend(transaction.sent)
            results.sent_by.extend([cause] * len(transaction.sent))

    def _line_of(self, name: str) -> str:
        return self._code.commands[name].line if name in self._code.commands else "the app"

    def _note_enqueued(self, key: bytes) -> None:
        self._queue_start = min(self._queue_start or key, key)

    def _fail(self, step: Step, index: int, name: str, error: BaseException, letter: bytes = b"") -> None:
        failure = Failure(
            step, index, described(error)[:_ERROR_CHARS_MAX], line_that_raised(error, self._line_of(name)), letter
        )
        self._results.failures.append(failure)
        self._size += len(failure.error) + len(letter)
        self.is_full |= self._size >= RECORD_RESULT_BYTES
        self.errors[failure] = error
        LOG.error("%s: the command %s raised an exception", self._place.log_name, name, exc_info=error)
