"""The leader's run of one record: a step of migration, the enqueued commands that are due, and callers' commands.

Each command has its own transaction on top of the record's writes so far, which it joins only if it returns.

Promise:    nothing here changes the partition's state; a command that raises or refuses leaves no write, timer or
            event.
Checked by: tests/app/state_machine/test_calls.py, tests/app/database/transactions/test_queue.py
"""

import logging
import sys
from bisect import bisect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from http import HTTPStatus
from itertools import chain
from time import monotonic
from typing import Final, Protocol, Self

import msgspec

from ropewalk.app.callables.calls.contracts import OutdatedCaller, is_migrated_step
from ropewalk.app.callables.calls.event_handlers import AwaitedHandler, is_event, run_handler
from ropewalk.app.callables.calls.load import LoadMeter
from ropewalk.app.callables.calls.sealed_replies import opened, sealed, sealed_whole
from ropewalk.app.callables.calls.secret_copies import pass_secret, seal_effects, sealing_key, watching
from ropewalk.app.callables.calls.topic_handlers import run_topic_handler
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database import messages
from ropewalk.app.database.key_placement.routing import BATCH_KEY
from ropewalk.app.database.limits import (
    CRASHES_MAX,
    HISTORY_REMOVAL_BYTES,
    RECORD_RESULT_BYTES,
    RECORD_RUN_S,
    RESULT_BYTES_MAX,
    SLOW_COMMAND_S,
    STAMPS_BYTES_MAX,
)
from ropewalk.app.database.messages import Call, Results, SeededCall
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.database.rows.definitions import StoredTable, TableDefinition
from ropewalk.app.database.rows.serialization.encodings import SecretUse
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed
from ropewalk.app.database.rows.tables.unknown_fields import UnknownMember
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import KEY_EPOCH, ORIGIN, QUEUE, SCHEMA, SPLIT_PLAN, Schema, prefix_of
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.database.transactions import key_epochs, key_ring, queue, retry_permits, step_replies
from ropewalk.app.database.transactions.deletions import CASCADE
from ropewalk.app.database.transactions.expiry import EXPIRE, table_of_timer
from ropewalk.app.database.transactions.history import record_versions
from ropewalk.app.database.transactions.inbox import INBOX, ORDERED
from ropewalk.app.database.transactions.link_gate import LinkLease
from ropewalk.app.database.transactions.queue import due_ns_of
from ropewalk.app.database.transactions.request_checksums import (
    checksum_under,
    key_for_new_requests,
    keys_for_retries,
)
from ropewalk.app.database.transactions.seeds import with_time
from ropewalk.app.database.transactions.transaction import CURRENT, Deferred, Parked, Transaction, too_large
from ropewalk.app.database.transactions.unique_keys import KeyClaimed
from ropewalk.app.errors import AppUsageError, Refuse, line_that_raised
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.app.state_machine.deploys.index_comparison import IndexComparison
from ropewalk.app.state_machine.execution.repairs import BuiltInCommand, built_in
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler, QueueTask
from ropewalk.app.state_machine.execution.subject_holds import SubjectHolds
from ropewalk.app.state_machine.followed_tables.messages import LINK_LETTER, LINK_STEP
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand
from ropewalk.app.state_machine.state import AppState, OwnResults
from ropewalk.core import json_layouts
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.codec import checksum
from ropewalk.core.earlier_ids import AMBIGUOUS
from ropewalk.core.lsm.sstable import DamagedFile
from ropewalk.core.machine import NO_ID, Event, Failure, Message, Step
from ropewalk.core.proposal import REUSED, SEALED, Waiter, WaitingEvaluation
from ropewalk.core.reply_store import any_reply_in, entry_for, reply_in
from ropewalk.errors import Bug, described
from ropewalk.host.watchdog import Interrupted, Watch, WatchSeries
from ropewalk.observability.function_meters import BOUNDS_S, FunctionMeter
from ropewalk.observability.sentry_scopes import SDK, report_scope, run_with_own_user

LOG = logging.getLogger("ropewalk")


Tables = Mapping[TableDefinition, StoredTable]

STOPPING: Final = (Bug, DamagedFile, KeyboardInterrupt)
"""Errors that are not a command's own, and stop the partition."""

_STAMPED: Final = msgspec.msgpack.encode(messages.StampedCall("", b""))[0]
"""The first byte of a request with a stamp, which doesn't count when retries are compared."""

_ERROR_CHARS_MAX: Final = 1_000

_SHARED_STATE: Final = (
    "ropewalk.core.",
    "ropewalk.storage.",
    "ropewalk.app.database.store.overlay",
    "ropewalk.app.database.store.read_snapshots",
    # A compiled overlay has no frame, so the stores below it are named too.
    "ropewalk.app.database.store.read_sets",
    "ropewalk.app.database.key_placement.view",
    "ropewalk.app.state_machine.spanning_commands.speculation",
    "ropewalk.app.state_machine.spanning_commands.query_view.QueryView",
    "ropewalk.app.state_machine.reports",
)
"""The modules and classes whose state outlives a transaction, so that a timeout must not interrupt them."""


def tables_under(schema: Schema, code: Registry, known: Tables | None = None) -> Tables:
    """Return the code's tables under a schema that was reconciled with it. It reuses the unchanged `known` ones."""
    tables = {}
    for name, definition in code.tables.items():
        table = known.get(definition) if known else None
        if table is None or table.schema != schema.tables[name]:
            table = StoredTable(definition, schema.tables[name])
        tables[definition] = table
    return tables


class _TimedOut(Refuse):
    """A refusal of Ropewalk's, although its traceback ends in the app's code."""


def run_in[T](
    transaction: Transaction,
    name: str,
    timeout_s: float,
    work: Callable[..., T],
    *arguments: object,
    advice: str = "",
    may_suspend: bool = False,
) -> T:
    """Run `work` in a transaction, which it commits itself. Raises Refuse after `timeout_s`.

    `advice` ends the warning about a slow run. Other calls may run during one that `may_suspend`.
    """
    watch, token = Watch(name, timeout_s, _SHARED_STATE, transaction.end), CURRENT.set(transaction)
    # The next call may be another caller's, so it must not see the context variables that this one sets.
    context = copy_context()
    try:
        if SDK in sys.modules:
            result: T = context.run(run_with_own_user, may_suspend, watch.run, work, *arguments)
            return result
        return context.run(watch.run, work, *arguments)
    except Interrupted as error:
        detail = (
            f"{name} exceeded its time limit of {watch.limit_s:.3g} s ({line_that_raised(error, transaction.line)}). "
            "Nothing was changed. Do the work in parts, or raise its `timeout_s`."
        )
        with report_scope(None, error):
            LOG.error("%s: %s", transaction.place.log_name, detail, exc_info=error)
        # A refusal is stored under its request id, so no retry runs the function again. Clients would retry a 408.
        raise _TimedOut("timeout", detail, 422).with_traceback(error.__traceback__) from None
    finally:
        CURRENT.reset(token)
        transaction.has_ended = True
        if SLOW_COMMAND_S < watch.took_s < watch.limit_s and watch.blocked_s > SLOW_COMMAND_S and name != LINK_STEP:
            LOG.warning(
                "%s (%s) ran for %.2f s, and all other calls waited. Use an index or pages, and do no I/O in it.%s",
                name,
                transaction.line,
                watch.blocked_s,
                advice,
            )


def count_refusal(meter: FunctionMeter | None, refusal: Refuse) -> None:
    """Count a function's refusal. A timeout, which `run_in` has logged, counts as an error."""
    if meter is not None and isinstance(refusal.__context__, Interrupted):
        meter.report(TimeoutError(refusal.detail).with_traceback(refusal.__traceback__), "")
    elif meter is not None:
        meter.refused += 1


def note_failure(transaction: Transaction, task: QueueTask, holds: SubjectHolds) -> None:
    """Write the permits and the hold of an enqueued command that has failed. A built-in one needs neither."""
    if task.call.name.isidentifier():
        holds.begin(transaction, task)
        marker = task.marker if task.failed is None else task.failed.marker
        task.failure = retry_permits.grant(transaction, task.key, task.call, marker, is_undelayed=task.is_undelayed)


class MustWait(Exception):
    """A command lacks locks, and is continued in a later record."""

    def __init__(self, waiter: WaitingCommand) -> None:
        self.waiter = waiter


class AnsweredElsewhere(Exception):
    """Another partition's reply store has this `entry` for a command's request id, under one of its keys."""

    def __init__(self, entry: bytes, stored_keys: Mapping[bytes, bytes]) -> None:
        self.entry, self.stored_keys = entry, stored_keys


Execute = Callable[["AppEvaluation", Transaction, Call, bool], tuple[bytes, int]]
"""`AppEvaluation.execute`, or a wrapper of it."""


class CommandRunner(Protocol):
    """A leader's way to run one command, locally or with locks. A run has one of four outcomes:

    committed   it returns the result as JSON
    waiting     it raises MustWait, and is continued when it has its locks
    deferred    it raises Deferred, and may be tried again
    failed      it raises anything else, including a refusal
    """

    def begin_record(self, record: AppEvaluation) -> None:
        """Work on this record, under its present tables."""
        ...

    def end_record(self) -> None:
        """Add the last writes and messages to the record."""
        ...

    def advance(self, schema: Schema) -> Schema:
        """Take one step of the work that a schema lists."""
        ...

    def run(self, call: Call, cause: int, caller: Caller | None, waiter: Waiter | None, request_id: bytes) -> bytes:
        """Run or continue the command of the record's request number `cause`."""
        ...

    def run_enqueued(self, task: QueueTask) -> bytes:
        """Run or continue an enqueued command. One that was cancelled or dropped has an empty result."""
        ...


class LeaderState(msgspec.Struct, frozen=True):
    """The state that a leader's records share. It lives until a record is discarded, or another leader's is applied.

    `default_timeout_s` returns the limit of commands that have none of their own. `reroutes` tells whether a split
    keeps a call from beginning here at a time.
    """

    applied: AppState
    code: Registry
    scheduler: QueueScheduler
    runner: CommandRunner
    waiting: WaitingEvaluation | None
    meter: LoadMeter
    default_timeout_s: Callable[[], float]
    reroutes: Callable[[Call, int], bool]
    function_meters: Mapping[str, FunctionMeter]
    link_lease: LinkLease | None = None
    comparison: IndexComparison | None = None


class AppEvaluation:
    """The writes, replies and size of one record so far: see `core.proposal.Evaluation`.

    `errors` has the failures' exceptions. Only a record that `is_routine` has a `successor`.
    """

    is_exclusive = owes_record = is_full = is_routine = has_messages = _holds_batches = False
    pause_ns = 0
    key_epoch = b""
    """The number in the seeds of this record's requests, once `read_key_epoch` has found it."""
    checksum_key: bytes | None = None
    """The key of this record's `request_checksums`, once `summary` has found it."""
    _keys_elsewhere: Mapping[bytes, bytes] = {}
    """The stored keys of the partition that has answered a retry last."""
    _given_secret: bytes | None = None
    """The arguments of the last request whose job or run has used a secret."""
    _arrived_ns = 0
    """When the running enqueued command entered the inbox, if it may be an event."""

    def __init__(self, leader: LeaderState, tables: Tables, *, time_ns: int, follows: Position) -> None:
        self._leader, self._runner, self.waiting = leader, leader.runner, leader.waiting
        self.timeout_s, self._meter, self._ran_s = leader.default_timeout_s(), leader.meter, 0.0
        self.code, self.place, self.tables = leader.code, leader.applied.place, tables
        self.time_ns, self.follows = time_ns, follows
        self._applied, self.store = leader.applied.store, Overlay(leader.applied.store)
        self._applied.read_error = None
        resharder = leader.applied.resharder
        self._may_reroute = resharder.is_active or resharder.state.map is not None
        self.results = Results([], [], [], [], [], [], [], b"")
        self._queue_start = self._first_enqueued = b""
        self._runs = self.size = self.history_bytes = 0
        self.with_history: dict[bytes, StoredTable] = {}
        self._reply_marks, self._own_stamps = self.code.derived[_marks_and_stamps, self.code]
        self._sealing = self.code.derived[_sealing_commands, self.code]
        self._has_secrets = bool(self.code.encoding_classes)
        self.function_meters = leader.function_meters
        for table in tables.values():
            if table.history is not None:
                self.with_history[table.prefix] = table
        self.errors: dict[Failure, BaseException] = {}
        self._runner.begin_record(self)

    def successor(self, unapplied: int = 1) -> Self | None:
        """Begin the next record on these results, unless a migration or the search for a fatal command goes on."""
        if not self.is_routine or self._leader.applied.resharder.is_active or SPLIT_PLAN in self.store.writes:
            return None
        if self._leader.comparison is not None and self._leader.comparison.has_results:
            return None
        oldest = self.store
        while unapplied > 1 and isinstance(oldest.below, Overlay):
            oldest, unapplied = oldest.below, unapplied - 1
        oldest.below = self._applied
        # Duplicates in the log can only make the real position higher, so ids stay unique and ascending.
        following = type(self)(self._leader, self.tables, time_ns=self.time_ns, follows=Position(self.follows + 1))
        following.store.below, following._queue_start, following.is_routine = self.store, self._queue_start, True
        following.checksum_key = self.checksum_key or None
        return following

    def advance(self, time_ns: int) -> bool:
        """Set a successor's time, and return True. Return False if it is full, or if timers must run first."""
        self._applied.read_error = None
        # An enqueued command that ends the process can be found only if it runs after it was logged.
        if self.is_full or (self._queue_start and queue.due_ns_of(self._queue_start) <= time_ns):
            return False
        if (lease := self._leader.link_lease) and time_ns > lease.until_ns:
            return False
        self.time_ns = max(self.time_ns, time_ns)
        return True

    def move_to(self, time_ns: int) -> bool:
        """Set a later time for the next commands, and return True. Return False if they need a later record."""
        # Only a successor knows of the timers from earlier records.
        first_timer = self._leader.applied.queue_start
        if not self.is_routine or (first_timer and due_ns_of(first_timer) <= time_ns):
            return False
        return self.advance(time_ns)

    @property
    def takes_attempts(self) -> bool:
        """False if a command's outcome may depend on more than its request, its time and the store."""
        is_special = self._may_reroute or self.waiting is not None or self._leader.link_lease is not None
        return self.is_routine and not is_special and self._leader.applied.held_ns is None

    @property
    def histories(self) -> dict[bytes, VersionStore]:
        """The histories by their table's prefix. A later release's commit may arrive for a table that is unknown."""
        unknown = (each for name, each in self._leader.applied.schema.tables.items() if name not in self.code.tables)
        histories = {prefix_of(each.number): VersionStore(each.history) for each in unknown if each.history}
        return histories | {prefix: each.history for prefix, each in self.with_history.items() if each.history}

    def running(self) -> WatchSeries:
        """Return the context for consecutive calls of `run`."""
        return WatchSeries()

    def migrate(self, stored: Schema, needed: Schema) -> None:
        """Write the schema that the code needs, after one step of the work that it lists."""
        given, needed = needed, self._runner.advance(migrations.with_start_times(needed, self.time_ns))
        if needed is not given:
            timers = (key for key, value in self.store.writes.items() if value and key.startswith(QUEUE))
            self._leader.scheduler.add(timers)
            self.tables = tables_under(needed, self.code, self.tables)
            self.with_history = {each.prefix: each for each in self.tables.values() if each.history is not None}
            self._runner.begin_record(self)
        if needed != stored:
            self.store.writes[SCHEMA] = msgspec.msgpack.encode(needed)
        if self.store.get(ORIGIN) is None:
            self.store.writes[ORIGIN] = self.time_ns.to_bytes(8)
        if self.store.get(KEY_EPOCH) is None:
            # A backup from before the first request needs it too.
            self.read_key_epoch()

    def read_key_epoch(self) -> bytes:
        """Set and return `key_epoch`, after advancing it if that is due."""
        stored = self.store.get(KEY_EPOCH)
        epoch = key_epochs.current(stored, time_ns=self.time_ns, period_ns=self._leader.applied.replies_kept_ns)
        if epoch is not stored:
            self.store.writes[KEY_EPOCH] = epoch
        self.key_epoch = epoch[: key_epochs.NUMBER_BYTES]
        return self.key_epoch

    def take_split_step(self, step: messages.SplitStep, outgoing: Sequence[Message]) -> None:
        """Add a split's step and messages to the record, before anything else."""
        self.results = msgspec.structs.replace(
            self.results, split_step=step, sent=list(outgoing), sent_by=[0] * len(outgoing)
        )

    def run_due(self, *, new_terms: int, is_paused: bool) -> None:
        """Run the enqueued commands that the scheduler selects."""
        scheduler = self._leader.scheduler
        if (lease := self._leader.link_lease) and not self._leader.applied.topology.is_dormant:
            scheduler.held_ns = lease.pass_time(self.store, self.time_ns, ends_record=False)
        for task in scheduler.due(self, new_terms=new_terms, is_paused=is_paused):
            self.run_enqueued(task)
        if name := scheduler.crashed:
            LOG.warning("%s: the last leader ended while it ran the command %s.", self.place.log_name, name)

    def run_enqueued(self, task: QueueTask) -> None:
        """Run or continue an enqueued command, and report its outcome to the scheduler."""
        scheduler = self._leader.scheduler
        # A row of the inbox only passes on its entry's seed.
        if task.call.name != INBOX:
            due_ns = due_ns_of(task.key)
            if isinstance(call := task.call, SeededCall):
                seed = call.seed or task.key
                if self.code.workflows or len(self.code.colocated) > 1 or scheduler.held_ns:
                    seed = with_time(seed, due_ns)
                if seed is not call.seed:
                    task.call = msgspec.structs.replace(call, seed=seed)
            if self.code.handlers:
                self._arrived_ns = due_ns if task.key.endswith(ORDERED) else 0
        try:
            if not self._runner.run_enqueued(task):
                self._report_if_revoked(task)
            elif task.call.name in self.function_meters:
                self.function_meters[task.call.name].returned += 1
        except MustWait as waiting:
            scheduler.wait_for_locks(task, waiting.waiter)
        except Deferred as reason:
            # Later events must not pass one whose handler exists.
            is_handled = task.call.name in self.code.commands and not isinstance(reason, AwaitedHandler)
            if isinstance(reason, Parked) and not (task.key.endswith(ORDERED) and is_handled):
                scheduler.park(task, str(reason))
            else:
                scheduler.defer(task, str(reason), self.time_ns)
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - nobody waits for it, so a refusal is a dead letter too
            enqueued = queue.DetailedEnqueued(task.call, b"", task.idempotency_key, task.failure)
            letter = queue.Transfer(task.key, msgspec.msgpack.encode(enqueued))
            self._fail(Step.TIMER, len(self.results.failures), task.call.name, error, msgspec.msgpack.encode(letter))
            scheduler.end(task)
        else:
            scheduler.end(task)
        self.is_full |= self.size >= RECORD_RESULT_BYTES

    def _report_if_revoked(self, task: QueueTask) -> None:
        failed = task.failed
        if failed is None or failed.is_discarded or task.call.name in self.code.dropped:
            return
        name = failed.command
        if task.idempotency_key:
            name += f" with the key {task.idempotency_key!r}"
        log = self.place.log_name
        LOG.warning("%s: a command has cancelled or replaced the failed call of %s, which is discarded.", log, name)
        if self.code.discard_recorders:
            # Viewers read the audit log, and may not see keys.
            self.code.discard_recorders[-1](log, failed.command)

    def may_run(self, task: QueueTask) -> bool:
        """Return False for a dropped command. Raises Parked if it is unknown, and AppUsageError if it is fatal."""
        if (name := task.call.name) not in self.code.commands:
            if name in self.code.dropped:
                return False
            if built_in(name, self.code) is None:
                raise Parked("The deployed code doesn't define it.")
            unknown = (
                self._leader.applied.schema.tables.keys() - self.code.tables if name in (EXPIRE, CASCADE) else ()
            )
            if unknown and (table := table_of_timer(task.call)) in unknown:
                raise Parked(f"The deployed code doesn't define the table {table}.")
        if task.is_fatal:
            mistake = f"{name} has ended or hung its process {CRASHES_MAX} times. Check its memory and its loops."
            raise AppUsageError(mistake, where=self._line_of(name))
        return True

    def run(
        self, command: bytes, caller: Caller | None = None, waiter: Waiter | None = None, request_id: bytes = NO_ID
    ) -> bytes | Waiter | None:
        """Run the next request's command: see `core.proposal.Evaluation`."""
        call, replies = messages.STAMPED_CALLS.decode(command), self.results.replies
        commands, name = self.code.commands, call.name
        if call.stamp and name not in commands:
            replies.append(messages.NOT_DEPLOYED)
            return None
        if self._may_reroute and not _has_begun(waiter) and self._reroutes(call):
            replies.append(messages.REROUTE)
            return None
        if self.size >= 4 * RECORD_RESULT_BYTES or (self._ran_s >= self.timeout_s and replies):
            replies.append(messages.later("The earlier commands of this request have filled its record."))
            return None
        run = None
        if call.seed and request_id != NO_ID and name in commands:
            run, call = self._without_run(call)
            if run is not None and run.has_secret:
                run, self._given_secret = msgspec.structs.replace(run, has_secret=False), call.arguments
            if run is not None and (entry := step_replies.stored_entry(self.store, request_id, run)):
                self.reply(self.repeated(command, self.reply_to_retry(command, caller, entry)))
                return None
        if name in commands and request_id != NO_ID and (commands[name].is_internal or not call.seed):
            seed, kind = request_id, messages.StampedCall
            # Only a schedule or a step sends an internal command, and neither uses an id twice.
            if not (commands[name].is_internal or commands[name].has_unique_key):
                # Another partition may run the same id with other arguments.
                seed = (self.key_epoch or self.read_key_epoch()) + call.partition_key.encode() + request_id
                kind = messages.NewCall
            call = kind(name, call.arguments, call.partition_key, seed, call.stamp)
        try:
            reply = messages.RESULT + self._runner.run(call, len(replies) + 1, caller, waiter, request_id)
            # A result that was converted for its caller has its own mark.
            if call.name in self._reply_marks and not reply.endswith(b"\n"):
                reply += self._reply_marks[call.name]
            if call.name in self.function_meters:
                self.function_meters[call.name].returned += 1
        except MustWait as waiting:
            return waiting.waiter
        except AnsweredElsewhere as answered:
            self._keys_elsewhere = answered.stored_keys
            self.reply(self.repeated(command, self.reply_to_retry(command, caller, answered.entry)))
            return None
        except (OutdatedCaller, KeyClaimed) as refusal:
            replies.append(messages.refusal(refusal))
            return None
        except Refuse as refusal:
            count_refusal(self.function_meters.get(call.name), refusal)
            reply = getattr(refusal, "_sealed_reply", None) or messages.refusal(refusal)
            # Clients repeat a 429 with its key. A job or step may act on the refusal, so no duplicate may commit.
            if refusal.status == HTTPStatus.TOO_MANY_REQUESTS and run is None:
                self.reply(reply)
                return None
        except Deferred as error:
            replies.append(messages.later(str(error)))
            if replies[-1] == messages.REROUTE and call.partition_key == BATCH_KEY:
                self._hold_batches(waiter)
            return None
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - whatever the app's function raises
            self._fail(Step.REQUEST, len(replies), call.name, error)
            replies.append(b"")
            return None
        if run is not None:
            key, row = step_replies.row_of(request_id, run, entry_for(self.summary(command), reply))
            self.store.writes[key] = row
            self.size += len(row)
        self.reply(reply)
        return reply

    def _without_run(self, call: messages.StampedCall) -> tuple[step_replies.Run | None, messages.StampedCall]:
        """Return the job or run that has sent a call with a seed, if any, and the call as it is to run."""
        if (run := step_replies.run_in(call.seed)) is not None:
            return run, msgspec.structs.replace(call, seed=b"")
        if self.code.commands[call.name].is_scheduled:
            return step_replies.Run(self.place.service, call.seed.decode()), call
        return None, call

    def _reroutes(self, call: Call) -> bool:
        return (self._holds_batches and call.partition_key == BATCH_KEY) or self._leader.reroutes(call, self.time_ns)

    def _hold_batches(self, waiter: Waiter | None) -> None:
        """Keep the later commands of an ordered batch from overtaking one that waits for the link."""
        self._may_reroute = self._holds_batches = True
        for follower in waiter.lane if isinstance(waiter, WaitingCommand) else ():
            follower.denial = messages.MID_TRANSACTION

    def summary(self, command: bytes) -> bytes:
        """Return the checksum that the record has in place of a command."""
        if not self._has_secrets:
            return checksum(self._canonical(command))
        if self.checksum_key is None:
            self.checksum_key = key_for_new_requests(self.store, self.code)
        return checksum_under(self.checksum_key, self._canonical(command))

    def reply_to_retry(self, command: bytes, caller: Caller | None, entry: bytes) -> bytes:
        """Return the reply in a reply store's entry, or REUSED if that is another command's."""
        # A step's arguments may have been migrated since its first attempt. But another caller may share its keys
        # with other tenants, so its stamp doesn't count.
        if (caller is None or caller.is_worker) and is_migrated_step(messages.STAMPED_CALLS.decode(command).stamp):
            return any_reply_in(entry) or REUSED
        stored_keys = {**self._keys_elsewhere, **key_ring.stored_keys(self.store)}
        keys, lacks_key = keys_for_retries(stored_keys, self.code.encodings)
        for form in chain([self._canonical(command)], self._spellings(command)):
            for key in keys:
                if (reply := reply_in(entry, checksum_under(key, form))) is not None:
                    return reply
        return messages.KEY_UNVERIFIABLE if lacks_key else REUSED

    def _canonical(self, command: bytes) -> bytes:
        """Return the form of a command that all equal commands have."""
        if command[0] == _STAMPED:
            command = msgspec.msgpack.encode(messages.CALLS.decode(command))
        if command.find(b"[") < 0 and command.count(b"{") == 1:
            return command
        call = messages.CALLS.decode(command)
        function = self.code.commands.get(call.name)
        if function is not None and not function.arguments.is_canonical(call.arguments):
            # Running the command refuses invalid arguments.
            with suppress(AttributeError, *INVALID):
                arguments = json_layouts.canonical(call.arguments, function.arguments.layout)
                return msgspec.msgpack.encode(Call(call.name, arguments, call.partition_key))
        return command

    def _spellings(self, command: bytes) -> Iterator[bytes]:
        """Yield equal forms of a command. Release 0.3.0 stored the checksum of the form that was sent.

        A checksum includes the partition key, which earlier code may have taken from another argument.
        """
        yield command
        call = messages.CALLS.decode(command)
        if (function := self.code.commands.get(call.name)) is None:
            return
        forms = dict.fromkeys([messages.CALLS.decode(self._canonical(command)).arguments, call.arguments])
        keys = function.possible_keys(call)
        with suppress(KeyError, AttributeError, *INVALID):
            forms[function.arguments.with_all_fields(call.arguments)] = None
            for arguments in chain(forms, json_layouts.spellings(call.arguments, function.arguments.layout)):
                yield from (msgspec.msgpack.encode(Call(call.name, arguments, key)) for key in keys)

    def kept_entry(self, request_id: bytes) -> bytes | None:
        """Return the entry of a request that an unfinished job or run has sent."""
        return step_replies.kept_entry(self.store, request_id)

    def withheld(self, reply: bytes | None) -> bytes | None:
        """Return the refusal in place of a reply that may be another tenant's, or None if that changed nothing."""
        if reply is None or reply.startswith(messages.RESULT):
            return messages.refusal(Refuse("key_ambiguous", AMBIGUOUS, 422))
        return None

    def repeated(self, command: bytes, reply: bytes) -> bytes:
        """Return a stored reply after the migrations that it has missed."""
        call = messages.STAMPED_CALLS.decode(command)
        if (function := self.code.commands.get(call.name)) is None:
            return reply
        with suppress(Interrupted, AppUsageError):
            watch = Watch(function.name, function.timeout_s or self.timeout_s)
            stored, reply = reply, opened(self.code.commands, reply, self.code.encodings)
            reply = watch.run(function.contracts.repeated, reply, call.stamp, self._leader.applied.schema)
            # The answer to a retry is in the log too.
            if is_sealed(stored[1:]) and stored.endswith(SEALED) and (key := sealing_key(self.code, SecretUse(True))):
                return reply[:1] + sealed_whole(key, reply[1:]) if reply.startswith(stored[:1]) else reply
            is_secret = call.name in self._sealing and reply.startswith(messages.RESULT)
            return messages.RESULT + sealed(function, reply[1:]) if is_secret else reply
        return messages.RESULT_OUTDATED

    def reply(self, reply: bytes) -> None:
        """Answer the next request without running anything."""
        self.results.replies.append(reply)
        self.size += len(reply)
        if self.size >= RECORD_RESULT_BYTES:
            self.is_full = True

    def check_reads(self) -> None:
        """Raise a failed read of the store, even if the app's code has caught it."""
        if self._applied.read_error is not None:
            raise self._applied.read_error

    def encoded(self) -> bytes:
        """Return the record's results. Raises as `check_reads` does."""
        self._runner.end_record()
        if (lease := self._leader.link_lease) and not self._leader.applied.topology.is_dormant:
            self._leader.scheduler.held_ns = lease.pass_time(self.store, self.time_ns, ends_record=True)
        self._queue_start, sleeps = self._leader.scheduler.end_record(self, self._first_enqueued)
        self.is_routine &= not sleeps
        if self.with_history and self._leader.applied.expires_versions and self._leader.applied.held_ns is None:
            self._expire_versions()
        if self._has_secrets:
            self.store.writes.update(key_ring.new_keys(self.store, self.store.writes, self.code.chain.number))
        self.check_reads()
        writes = list(chain.from_iterable(self.store.writes.items()))
        results = msgspec.structs.replace(
            self.results,
            writes=writes,
            queue_start=self._queue_start,
            waits_for_index=sleeps and not self.has_messages,
        )
        self._leader.applied.expect(OwnResults(encoded := msgspec.msgpack.encode(results), results, self.errors))
        return encoded

    def _expire_versions(self) -> None:
        # A record may remove as much as it adds, so expiry keeps up with the writes.
        bytes_max = HISTORY_REMOVAL_BYTES + min(self.history_bytes, RECORD_RESULT_BYTES // 2)
        for table in self.with_history.values():
            if table.history is not None and bytes_max > 0:
                writes = table.history.expire(self.store, time_ns=self.time_ns, bytes_max=bytes_max)
                self.store.writes.update(writes)
                bytes_max -= sum(map(len, writes))

    def execute(
        self, transaction: Transaction, call: Call, is_enqueued: bool, given: BuiltInCommand | None = None
    ) -> tuple[bytes, int]:
        """Run a call's command, or the `given` one, in a new transaction. Return its result and its changes' size."""
        command = self.code.commands.get(call.name) or given or built_in(call.name, self.code)
        if command is None:
            raise AppUsageError(f"This program has no command {call.name}. Deploy one that has it.", where="the app")
        self._runs += 1
        transaction.call, transaction.seed = call, call.seed if isinstance(call, SeededCall) else b""
        transaction.id = transaction.id or (self.follows << 32 | self._runs).to_bytes(12)
        transaction.line = command.line
        timeout_s, began_s = command.timeout_s or self.timeout_s, monotonic()
        run: Callable[..., bytes] = command.run
        if (is_enqueued or call.stamp) and call.stamp not in self._own_stamps.get(call.name, (call.stamp,)):
            function = self.code.commands[call.name]
            if not call.stamp and call.name in self.code.topic_handlers:
                source, accepted = self.code.topic_handlers[call.name], self.code.accepted_drops[call.name]
                run = partial(run_topic_handler, self.code, source, function, accepted, call)
            elif is_enqueued and self._arrived_ns and is_event(self.code, call):
                run = partial(run_handler, self.code, function, call, self._arrived_ns)
            else:
                run = partial(function.run_for, call.stamp)
        use = None
        if self._has_secrets and call.name not in (INBOX, LINK_STEP, LINK_LETTER):
            use = SecretUse(
                call.arguments is self._given_secret or call.name in self.code.derived[_taking_secrets, self.code]
            )
            run = partial(watching, use, run)
        try:
            result = run_in(transaction, call.name, timeout_s, run, transaction, call.arguments, is_enqueued)
        except Refuse as refusal:
            if use is not None and (key := sealing_key(self.code, use)):
                reply = messages.refusal(refusal)
                vars(refusal)["_sealed_reply"] = reply[:1] + sealed_whole(key, reply[1:])
            raise
        except UnknownMember as error:
            if is_enqueued:
                raise Parked("It reads a row with a value that only a later release knows.") from error
            raise
        finally:
            self._ran_s += (took_s := monotonic() - began_s)
            if call.name in self.function_meters:
                self.function_meters[call.name].buckets[bisect(BOUNDS_S, took_s)] += 1
            if self._ran_s >= RECORD_RUN_S:
                self.is_full = True
            self._meter.countdown -= 1
            if self._meter.countdown <= 0:
                self._meter.sample(command, call, transaction)
        if use is not None and (secrets := self.code.derived[_returned_secrets, self.code].get(call.name)):
            watching(use, pass_secret, self.code, secrets)
        if call.name in self._sealing and not is_enqueued:
            mark = b"" if result.endswith(b"\n") else self._reply_marks.get(call.name, b"")
            result = sealed(self.code.commands[call.name], result + mark)
        writes = transaction.store.writes
        size = len(b"".join(writes)) + len(b"".join(writes.values()))
        if transaction.events or transaction.sent:
            size += sum(each.size for each in transaction.events) + sum(
                len(each.command) for each in transaction.sent
            )
        excess = size + len(result) - RESULT_BYTES_MAX
        if excess > 0 and excess > min(transaction.inherited_bytes, STAMPS_BYTES_MAX):
            detail = f"The changes and the result of {call.name} ({command.line}) have {size + len(result)} bytes"
            raise too_large(detail, transaction)
        if use is not None and (key := sealing_key(self.code, use)):
            # The limit has counted the plain values.
            size += seal_effects(key, self.code, transaction)
            if not is_enqueued and (mark := self._reply_marks.get(call.name, b"")) and not result.endswith(b"\n"):
                result += mark
            result = result if is_enqueued else sealed_whole(key, result)
        return result, size

    def keep(self, transaction: Transaction, name: str, cause: int, size: int) -> None:
        """Add a command's writes and effects to the record. Raises Refuse if its history is too large."""
        writes = transaction.store.writes
        if self.with_history:
            size += (added := record_versions(transaction, name, self.with_history))
            self.history_bytes += added
        self.size += size
        self.store.writes.update(writes)
        if transaction.first_enqueued:
            self.note_enqueued(transaction.first_enqueued)
        if transaction.events or transaction.sent:
            self.keep_effects(transaction.events, transaction.sent, cause)

    def keep_effects(self, events: Sequence[Event], sent: Sequence[Message], cause: int) -> None:
        """Add the events and messages of the request with the number `cause` to the record."""
        results = self.results
        results.events.extend(events)
        results.published_by.extend([cause] * len(events))
        if (route_jobs := self._leader.applied.route_jobs) is not None:
            sent = route_jobs(sent)
        results.sent.extend(sent)
        results.sent_by.extend([cause] * len(sent))

    def _line_of(self, name: str) -> str:
        return self.code.commands[name].line if name in self.code.commands else "the app"

    def note_enqueued(self, key: bytes) -> None:
        """Take note that this record adds a row to the queue."""
        if not b"" < self._first_enqueued < key:
            self._first_enqueued = key
        if not b"" < self._queue_start < key:
            self._queue_start = key

    def _fail(self, step: Step, index: int, name: str, error: BaseException, letter: bytes = b"") -> None:
        text = described(error)
        if isinstance(error, Refuse) and hasattr(error, "_sealed_reply"):
            text = described(Refuse(error.code, "Its text is not stored, since the command has used a secret."))
        failure = Failure(step, index, text[:_ERROR_CHARS_MAX], line_that_raised(error, self._line_of(name)), letter)
        self.results.failures.append(failure)
        self.size += len(failure.error) + len(letter)
        self.is_full |= self.size >= RECORD_RESULT_BYTES
        self.errors[failure] = error
        meter, log = self.function_meters.get(name) or self.code.meters.of("command", name), self.place.log_name
        if isinstance(error, Refuse):
            count_refusal(meter, error)
        else:
            meter.report(error, "%s: the command %s raised an exception", log, name)


def _marks_and_stamps(code: Registry) -> tuple[dict[str, bytes], dict[str, tuple[bytes, bytes]]]:
    """Return the commands' reply marks, and their stamps in the calls that this code has enqueued or forwarded."""
    commands = code.commands.items()
    marks = {name: mark for name, each in commands if (mark := each.contracts.reply_mark())}
    return marks, {
        name: (each.arguments.declared.encode(), each.contracts.for_leader() if code.has_peers else b"-")
        for name, each in commands
    }


def _sealing_commands(code: Registry) -> set[str]:
    return {name for name, each in code.commands.items() if each.results.encodings}


def _returned_secrets(code: Registry) -> dict[str, tuple[type, ...]]:
    return {name: each.results.codec.secrets for name, each in code.commands.items()}


def _taking_secrets(code: Registry) -> set[str]:
    """Return the commands whose arguments may have an `Encoded` value."""
    return {
        name
        for name, each in code.commands.items()
        if any(each.codecs[parameter].encodings for parameter in each.signature.parameters)
    }


def _has_begun(waiter: Waiter | None) -> bool:
    return isinstance(waiter, WaitingCommand) and bool(waiter.name)
