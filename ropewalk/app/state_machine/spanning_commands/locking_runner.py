"""Runs the commands of an app with several partitions, where a command may have to wait for locks.

    run ──► only local, unlocked keys? ──► commit
     ▲          │ no
     │          ▼
     └─ stale ─ lock and validate ──► commit the kept result, refusal or exception
                    ▲   │ locks are missing
                    └───┘ wait for a later record

While no key of the partition is locked, a command that stays in it takes a shorter, *quiet* path to its commit.

Keeping the result lets a command end even if each run draws another `uuid4()`. `commit_clock` decides whether its
time can be kept too.

Promise:    commands are strictly serializable, in the order of their commits at their homes.
Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.key_placement.placement import Placement
from ropewalk.app.database.limits import (
    HISTORY_BYTES_MAX,
    RECORD_RESULT_BYTES,
    REMOTE_READS_MAX,
    REMOTE_WRITE_BYTES_MAX,
    RUNS_MAX,
    STAMPS_BYTES_MAX,
    WAITING_COMMANDS_MAX,
)
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.changes.row_tracking import TrackedRow
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.overlay import CommandOverlay
from ropewalk.app.database.store.schema import QUEUE, SCHEMA, Schema, SchemaReport, decode_schema
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.deletions import CASCADE
from ropewalk.app.database.transactions.event_gate import MOVE_EVENT_GATE
from ropewalk.app.database.transactions.expiry import EXPIRE
from ropewalk.app.database.transactions.history import change_of, history_too_large
from ropewalk.app.database.transactions.link_gate import SET_GATE
from ropewalk.app.database.transactions.run_shards import USE_RUN_SHARD
from ropewalk.app.database.transactions.step_replies import SWEEP_REPLIES
from ropewalk.app.database.transactions.timer_hold import RESUME_TIMERS
from ropewalk.app.database.transactions.transaction import Deferred, Transaction
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.deploys.index_comparison import IndexComparison
from ropewalk.app.state_machine.execution.evaluation import (
    STOPPING,
    AnsweredElsewhere,
    AppEvaluation,
    Execute,
    MustWait,
    Tables,
    note_failure,
)
from ropewalk.app.state_machine.execution.local_runner import LocalRunner
from ropewalk.app.state_machine.execution.repairs import ERASE_DELETED
from ropewalk.app.state_machine.execution.scheduler import QueueScheduler, QueueTask
from ropewalk.app.state_machine.execution.subject_holds import SubjectHolds, Turn
from ropewalk.app.state_machine.spanning_commands.agreement import report_of
from ropewalk.app.state_machine.spanning_commands.backfill import PAUSE_MAX_NS, LockedBackfill
from ropewalk.app.state_machine.spanning_commands.commit_clock import CommitClock
from ropewalk.app.state_machine.spanning_commands.coordinator import LockCoordinator, RoutedWrites
from ropewalk.app.state_machine.spanning_commands.participant import write_commit
from ropewalk.app.state_machine.spanning_commands.prefetch import Prefetcher
from ropewalk.app.state_machine.spanning_commands.speculation import SpeculativeView
from ropewalk.app.state_machine.spanning_locks.convoys import Convoy
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand
from ropewalk.app.state_machine.spanning_locks.lock_messages import (
    POOL,
    Ask,
    Commit,
    Grant,
    Release,
    decode_mail,
    encode_mail,
    sender_of_mail,
)
from ropewalk.app.state_machine.splits.requests import BEGIN_SPLIT, CANCEL_SPLIT
from ropewalk.core.callers import Caller
from ropewalk.core.limits import REQUEST_IDS_KEPT_S
from ropewalk.core.machine import NO_ID, Message, Received
from ropewalk.core.mailbox import Mailbox
from ropewalk.core.partitioning import log_name
from ropewalk.core.proposal import Waiter

_CONFLICTS_SHARED: Final = 2
"""How often its home's other commands may invalidate a command before it takes locks of its own."""

_BLIND_RUNS: Final = 3
"""Runs after which wrong guesses no longer explain a restart: other commands or the time may be the cause."""

_PREFETCH_RUNS: Final = 2
"""Runs after which a loop over remote rows may be the cause."""

_RANDOM_RUNS: Final = 8
"""Runs after which `random` may be the cause, so that further runs draw the same numbers."""

_STAND_INS: Final = 1_024
_LOOKUPS_PER_STAND_IN: Final = 256
_LOCK_BYTES: Final = 64

_LOCAL_COMMANDS: Final = frozenset(
    {ERASE_DELETED, BEGIN_SPLIT, CANCEL_SPLIT, RESUME_TIMERS, SET_GATE, MOVE_EVENT_GATE, SWEEP_REPLIES, USE_RUN_SHARD}
)
"""The built-in commands that use only the partition which gets them."""


class _Attempt(msgspec.Struct):
    """A finished run with its result or exception. Nothing of it is visible before it is validated."""

    view: SpeculativeView
    transaction: Transaction
    task: QueueTask | None
    outcome: bytes | BaseException = b""
    writes: RoutedWrites = []
    size: int = 0
    knows_holds: bool = False
    """False if the partition had no holds, so that an event has not read its subject's."""


class _StandInTransaction(Transaction):
    """A run that only looks for locks. A stand-in for a chain's next row names itself, so lookups are bounded."""

    lookups: int = 0

    def track(self, table: StoredTable, key: bytes, stored: bytes | None = None) -> TrackedRow:
        if used := _STAND_INS - cast(SpeculativeView, self.view).stand_ins:
            self.lookups += 1
            if self.lookups > used * _LOOKUPS_PER_STAND_IN:
                raise Deferred("This command still needs rows of other partitions.")
        return super().track(table, key, stored)


class LockingRunner:
    """A `CommandRunner` whose commands may use all partitions. It is also their `core.proposal.WaitingEvaluation`."""

    congested: Sequence[str] = ()

    _ids_kept_s = REQUEST_IDS_KEPT_S
    _spare_view: SpeculativeView | None = None
    """A view of the present record that is as good as new."""

    def __init__(
        self,
        execute: Execute,
        coordinator: LockCoordinator,
        clock: CommitClock,
        scheduler: QueueScheduler,
        placement_of: Callable[[Tables], Placement],
        mailbox: Mailbox,
        holds: SubjectHolds,
        comparison: IndexComparison,
    ) -> None:
        self._mailbox, self._holds, self._comparison = mailbox, holds, comparison
        self._execute, self._coordinator, self._clock, self._scheduler = execute, coordinator, clock, scheduler
        self._placement_of, self._local, self._backfill = placement_of, LocalRunner(execute, holds), LockedBackfill()

    @property
    def waiters_max(self) -> int:
        """The number of requests that may wait."""
        return WAITING_COMMANDS_MAX

    def begin_record(self, record: AppEvaluation) -> None:
        """Work on this record, under its present tables."""
        self._record, self._placement = record, self._placement_of(record.tables)
        self._spare_view = None
        self._local.begin_record(record)
        self._coordinator.begin_record(
            record.store, self._placement, position=record.follows + 1, time_ns=record.time_ns
        )

    def use_replies(self, entry_of: Callable[[bytes], bytes | None], period_ns: int) -> None:
        """Take the partition's stored replies, and how long they are kept."""
        rules = self._rules = self._coordinator.participant.rules
        rules.entry_of, self._ids_kept_s = entry_of, -(-period_ns // 10**9)
        rules.begin_record(self._record.store, time_ns=self._record.time_ns, period_ns=period_ns)

    def advance(self, schema: Schema) -> Schema:
        """Take one step of a schema's work. It waits for the commits under the earlier schema."""
        record = self._record
        coordinator, backfill, own = self._coordinator, self._backfill, record.place.partition
        name, correction = schema.due_backfill(record.time_ns), None
        if name is None and (correction := self._comparison.next_spread(schema)):
            name = correction.scan.table
        backfill.abandon_unless_for(coordinator, schema.tables[name] if name else None)
        if coordinator.participant.has_outdated_locks:
            backfill.abandon_unless_for(coordinator, None)
            record.pause_ns = PAUSE_MAX_NS
        elif name is None:
            schema = self._local.advance(schema)
        else:
            table = StoredTable(record.code.tables[name], schema.tables[name])
            after = backfill.step(coordinator, table, record.time_ns, record.timeout_s, correction)
            if after is not None and correction is not None:
                self._comparison.end_spread()
            elif after is not None:
                schema = replace(schema, tables=schema.tables | {name: after})
            record.pause_ns = backfill.pause_ns
        report = report_of(schema, record.code, record.place)
        if report is None or report == schema.reports.get(own):
            return schema
        for other in range(record.place.partitions):
            if other != own:
                coordinator.send(other, report)
        return replace(schema, reports=schema.reports | {own: report}, has_new_reports=True)

    def _take_report(self, sender: int, report: SchemaReport) -> None:
        """Store another partition's report. The next record acts on it."""
        schema, self._record.is_routine = decode_schema(self._record.store.get(SCHEMA)), False
        # A leader of an earlier release may have discarded ours.
        if sender not in schema.reports and (own := schema.reports.get(self._record.place.partition)) is not None:
            self._coordinator.send(sender, own)
        schema = replace(schema, reports=schema.reports | {sender: report}, has_new_reports=True)
        self._record.store.writes[SCHEMA] = msgspec.msgpack.encode(schema)

    def receive(self, messages: Sequence[Received]) -> dict[str, int]:
        """Take the lock messages that this record delivers: see `core.proposal.WaitingEvaluation`."""
        record = self._record
        senders, deferred = set[int](), dict[str, int]()
        histories = record.histories
        for received in messages:
            if (sender := sender_of_mail(received, record.place)) is None:
                # Its effect is not among these results, so no record can be built on them.
                record.is_routine = False
                continue
            if sender in senders and record.size >= 2 * RECORD_RESULT_BYTES:
                deferred.setdefault(received.sender, received.number)
                continue
            senders.add(sender)
            for message in decode_mail(received.command):
                if type(message) is Ask or type(message) is Grant:
                    self._coordinator.take(sender, message)
                    continue
                record.time_ns = self._clock.receive(sender, message, record.time_ns)
                if type(message) is Release:
                    self._coordinator.participant.take(sender, message)
                elif type(message) is Commit:
                    record.size += write_commit(record.store, message, histories, record.with_history)
                    for key, value in message.writes.items():
                        record.size += (size := len(key) + len(value))
                        record.history_bytes += size + _LOCK_BYTES
                        if value and key.startswith(QUEUE):
                            record.note_enqueued(key)
                elif isinstance(message, SchemaReport):
                    self._take_report(sender, message)
                else:
                    # After a wound, a command waits for our release.
                    self._mailbox.deferrable.pop(received.sender, None)
                    self._coordinator.take(sender, message)
        return deferred

    def ready(self) -> Iterator[Waiter]:
        """Continue the enqueued commands that have their locks, and yield the requests' commands that have theirs."""
        record = self._record
        self._coordinator.leases.wake_due(record.time_ns)
        self._coordinator.predictor.wake_overdue()
        self._coordinator.grant_own()
        while not (record.is_full or record.is_exclusive) and (command := self._coordinator.leases.next_ready()):
            if command is self._backfill.command:
                record.pause_ns = 0
            elif not self._scheduler.owns(command):
                yield command
            elif (task := self._scheduler.resume(command)) is not None:
                record.run_enqueued(task)

    def postpone_grants(self) -> None:
        """Grant no lock in this record."""
        self._coordinator.participant.postpone_grants()

    def follower_of(self, waiter: Waiter) -> Waiter:
        """Return a waiter for a command that must commit after another."""
        return self._coordinator.leases.begin(cast(WaitingCommand, waiter))

    def end(self, waiter: Waiter) -> None:
        """Release a waiter's locks, unless it has ended."""
        self._coordinator.end(cast(WaitingCommand, waiter))

    def end_record(self) -> None:
        """Release and grant locks, and add the messages to the record."""
        record = self._record
        outgoing = self._coordinator.end_record(record.time_ns, has_timers=self._scheduler.locking > 0)
        self._clock.end_record(outgoing, record.time_ns, has_events=bool(record.results.events))
        for receiver, messages in outgoing.items():
            name = log_name(record.place.service, receiver)
            for mail in encode_mail(messages):
                record.results.sent.append(Message(name, mail))
                record.results.sent_by.append(0)
            if self._coordinator.may_defer(receiver, messages):
                self._mailbox.deferrable[name] = record.results.sent[-1].command

    # One command.

    def run_enqueued(self, task: QueueTask) -> bytes:
        """Run or resume an enqueued command, and commit it. Raises MustWait if it lacks locks."""
        waiter = task.waiter or (task.after and self._coordinator.leases.begin(task.after))
        return self.run(task.call, 0, None, waiter, NO_ID, task)

    def run(
        self,
        call: Call,
        cause: int,
        caller: Caller | None = None,
        waiter: Waiter | None = None,
        request_id: bytes = NO_ID,
        task: QueueTask | None = None,
    ) -> bytes:
        """Run or resume a command, and commit it. Raises MustWait if it lacks locks."""
        coordinator, command = self._coordinator, cast("WaitingCommand | None", waiter)
        held = 0 if command is None else len(command.leases)
        if command is None and call.name in coordinator.predictor.patterns and not task and self._may_predict():
            command = coordinator.predictor.begin(call)
            if command is not None and command.missing:
                command.name = call.name
                raise self._must_wait(command, held)
        if command is None:
            if call.name in _LOCAL_COMMANDS:
                return self._local.run(call, cause, caller)
            if task or not coordinator.is_quiet or call.name not in self._record.code.commands:
                attempt = self._attempt(call, caller, None, task)
            elif isinstance(outcome := self._run_quietly(call, cause, caller, request_id), bytes):
                return outcome
            else:
                attempt = outcome
            if coordinator.is_unhindered(attempt.view, attempt.transaction.store.writes) and (
                request_id == NO_ID or not self._rules.other_homes(call)
            ):
                coordinator.contention[call.name, "", "calls"] += 1
                if (result := self._commit_here(attempt, call, cause)) is not None:
                    return result
            if not task and coordinator.leases.commands - self._scheduler.locking >= WAITING_COMMANDS_MAX:
                raise Deferred(f"{WAITING_COMMANDS_MAX} commands already wait for other partitions: see /health.")
            if self.congested and not task:
                self._check_owners(attempt, call)
            command = coordinator.leases.begin()
            command.attempt = self._routed(attempt, call)
        command.name, command.request_id = call.name, request_id
        try:
            while (validated := self._validated(command, call, caller, task)) is not None:
                if (result := self._commit_everywhere(command, validated, call, cause)) is not None:
                    return result
        except BaseException:
            coordinator.end(command)
            raise
        raise self._must_wait(command, held)

    def _run_quietly(self, call: Call, cause: int, caller: Caller | None, request_id: bytes) -> bytes | _Attempt:
        """Run a request's command while no key is locked. Commit it if it has used only single local keys.

        Otherwise return its attempt, as `_attempt` does.
        """
        record, view = self._record, self._spare_view or self._new_view()
        self._spare_view, view.call = None, call
        store, time_ns = CommandOverlay(view), record.time_ns
        run_id = self._clock.run_id(time_ns)
        transaction = Transaction(store, record.tables, record.place, time_ns, "", run_id, caller, view)
        try:
            result, size = self._execute(record, transaction, call, False)
            if view.failure is not None:
                raise view.failure
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - it counts only if the run's reads are valid
            self._roll_back(failed := _Attempt(view, transaction, None), error)
            return failed
        if view.uses_time:
            record.time_ns = self._clock.after(view, transaction, record.time_ns)
        replicated = self._placement.replicated
        if (
            view.spans
            or view.scans
            or view.added
            or record.with_history
            or (replicated and any(key.startswith(replicated) for key in store.writes))
            or (request_id != NO_ID and self._rules.other_homes(call))
        ):
            return _Attempt(view, transaction, None, result, size=size)
        self._coordinator.contention[call.name, "", "calls"] += 1
        self._clock.note_quiet_commit(view.local_reads, store.writes, time_ns)
        record.keep(transaction, call.name, cause, size)
        if not (view.uses_time or view.owners or view.alive_until or view.remote_reads):
            view.local_reads.clear()
            self._spare_view = view
        return result

    def _new_view(self) -> SpeculativeView:
        coordinator = self._coordinator
        return SpeculativeView(
            self._placement,
            self._record.store,
            leases=coordinator.leases,
            replicas=coordinator.replicas,
            ids_kept_s=self._ids_kept_s,
            guessed_pages=coordinator.guessed_pages,
        )

    def _may_predict(self) -> bool:
        """Return False if only a run can tell whether a call is to be refused, or is to queue."""
        coordinator = self._coordinator
        is_crowded = coordinator.leases.commands >= WAITING_COMMANDS_MAX // 2
        return not (is_crowded or self.congested or coordinator.convoys.by_key)

    def _must_wait(self, command: WaitingCommand, held: int) -> MustWait:
        """Count a command's locks, beyond the number that it `held`, toward the record's size."""
        self._record.size += _LOCK_BYTES * max(0, len(command.leases) - held)
        self._record.is_full |= self._record.size >= RECORD_RESULT_BYTES
        return MustWait(command)

    def _check_owners(self, attempt: _Attempt, call: Call) -> None:
        """Refuse a call that needs a congested partition, before its messages fill the outbox for all calls."""
        view = attempt.view
        writes = self._coordinator.route(view, attempt.transaction.store.writes)
        for owner in [each for each, _ in (*view.remote_reads, *view.scans)] + [each[0] for each in writes]:
            if log_name(self._record.place.service, owner) in self.congested:
                raise Deferred(f"{call.name} needs partition {owner}, which is down or overloaded: see /health.")

    def _validated(
        self, command: WaitingCommand, call: Call, caller: Caller | None, task: QueueTask | None
    ) -> _Attempt | None:
        """Return a run whose reads are current and locked, or None if the command must wait."""
        coordinator, leases, convoys = self._coordinator, self._coordinator.leases, self._coordinator.convoys
        if command.denial:
            raise Deferred(command.denial)
        if command.attempt is not None and not self._placement.has_keyspaces_of(command.attempt.view.placement):
            command.attempt = None
            leases.leave_all(command)
        if task and command.attempt is not None and not command.attempt.knows_holds and self._holds.concern(task):
            command.attempt = None
        time_ns, now_ns, kept = 0, self._record.time_ns, command.attempt
        if is_outdated := kept is not None and self._clock.is_outdated(command, kept.view, kept.transaction, now_ns):
            command.attempt = None
        while True:
            if command.is_held and command.holder == POOL:
                return None
            if is_new := command.attempt is None:
                if len(command.leases) > (3 + self._placement.partitions) * REMOTE_READS_MAX:
                    leases.leave_all(command)
                command.attempt = self._routed(self._attempt(call, caller, command, task, time_ns), call)
                now_ns = self._record.time_ns
                if command in coordinator.predictor.pending:
                    coordinator.predictor.check(command, command.attempt.view)
            attempt: _Attempt = command.attempt
            convoy = convoys.by_command.get(command)
            if convoys.by_key and convoys.join(command, convoys.key_for(command, attempt.view.keys_read())):
                return None
            if command.request_id != NO_ID and (entry := coordinator.stored_elsewhere(command, call)) is not None:
                raise AnsweredElsewhere(entry, coordinator.participant.rules.keys_elsewhere)
            stale = coordinator.validate(command, attempt.view, attempt.writes)
            if convoy and convoy.commits and (command.missing or command.is_held):
                self._wait_in_turn(convoy, command, attempt, is_new=is_new)
                return None
            if command.missing and convoys.join(command, coordinator.hot_key(command, attempt.view, attempt.writes)):
                return None
            # Or each command of a batch would need round trips of its own.
            looks_ahead = attempt.view.is_blind and command.runs < _BLIND_RUNS
            command.looks_ahead = looks_ahead and command.missing > 0
            if command.missing and command.holder == POOL and command.conflicts >= _CONFLICTS_SHARED:
                leases.isolate(command)
            elif command.missing or not (command.lane[0] is command or (looks_ahead and stale is not None)):
                self._prefetch(command, attempt.view)
                if is_outdated and command.lane[0] is command:
                    leases.look_ahead(command)
                return None
            elif stale is None and attempt.transaction.time_ns > now_ns:
                leases.sleeping[command] = attempt.transaction.time_ns
                return None
            elif stale is None:
                if (retry_ns := self._clock.retry_at(command, attempt.view, attempt.transaction, now_ns)) is None:
                    return attempt
                command.attempt, time_ns = None, retry_ns
                command.runs += 1
                command.conflicts += 1
            else:
                command.attempt = command.contention[stale.name, "restarts"] = None
                # An exception's traceback refers to the attempt, and only the garbage collector would free both.
                attempt.outcome = b""
                command.runs += 1
                command.has_stalled = False
                command.conflicts += not attempt.view.is_blind or command.runs > _BLIND_RUNS
                command.changed = set(attempt.view.stale if command.conflicts else ())
                # A later time may mean another range, as in `between(None, app.now())`, and so another guess.
                keeps_time = attempt.view.is_blind and command.runs >= _BLIND_RUNS
                time_ns = attempt.transaction.time_ns if keeps_time else max(attempt.transaction.time_ns, now_ns)

    def _prefetch(self, command: WaitingCommand, view: SpeculativeView) -> None:
        if view.misses and command.runs >= _PREFETCH_RUNS and not self.congested:
            prefetchers = self._coordinator.prefetchers
            if command not in prefetchers:
                prefetchers[command] = Prefetcher(self._coordinator.leases)
            prefetchers[command].fetch(command, view)

    def _wait_in_turn(self, convoy: Convoy, command: WaitingCommand, attempt: _Attempt, *, is_new: bool) -> None:
        """Let the later commands of a turn run ahead on a run that can't commit yet."""
        coordinator = self._coordinator
        if not command.is_held:
            if is_new and not convoy.has_indexed_rows and coordinator.lock_indexed_rows(convoy, attempt.view):
                command.attempt, convoy.has_indexed_rows = None, True
                return
            coordinator.convoys.wait(convoy, replans=is_new)
        if is_new and command.attempt is attempt:
            coordinator.plan(convoy, attempt.view, attempt.writes)

    def _attempt(
        self,
        call: Call,
        caller: Caller | None,
        command: WaitingCommand | None,
        task: QueueTask | None,
        time_ns: int = 0,
    ) -> _Attempt:
        """Run a command without changing the record, by default at the record's time."""
        record, coordinator = self._record, self._coordinator
        view = self._new_view()
        if command is not None:
            view.holder, view.stand_ins = command.holder, _STAND_INS * (command.runs % 3 == 2)
            if (convoy := coordinator.convoys.by_command.get(command)) is not None:
                view.extra_rows, view.plan = convoy.size, convoy.plan if command.is_held else None
                view.stand_ins *= not convoy.commits
                if command.is_held and (first := convoy.turn[0]).attempt is not None:
                    # It commits after the first, so it must not be earlier, or become too old sooner.
                    time_ns = max(record.time_ns, first.attempt.transaction.time_ns)
                    command.outdated = max(command.outdated, first.outdated)
            if (prefetcher := coordinator.prefetchers.get(command)) is not None:
                prefetcher.collect()
                view.guesses = prefetcher.guesses
        # A step of an expiry or a cascade bounds its own work, and nobody could divide it further.
        view.has_limits = call.name not in (EXPIRE, CASCADE)
        transaction = (_StandInTransaction if view.stand_ins else Transaction)(
            CommandOverlay(view), record.tables, record.place, time_ns or record.time_ns, "", b"", caller, view
        )
        transaction.id = self._clock.run_id(transaction.time_ns)
        attempt, view.call = _Attempt(view, transaction, task, knows_holds=self._holds.exist), call
        try:
            turn = None
            if task:
                is_permitted = queue.dequeue(transaction, task.key)
                if self._holds.concern(task) and (turn := self._holds.enter(transaction, task)) is Turn.HELD:
                    attempt.size = sum(map(len, transaction.store.writes.values()))
                    return attempt
                if not (is_permitted and record.may_run(task)):
                    attempt.size = self._holds.leave(transaction, task) if turn is Turn.FIRST else 0
                    return attempt
            if command is not None and command.runs >= RUNS_MAX and view.has_limits:
                detail = f"{call.name} still needs other rows after the limit of {RUNS_MAX} runs across partitions."
                raise Refuse("too_large", f"{detail} Do the work in parts, or keep its rows in one partition.", 413)
            if command is None or command.runs < _RANDOM_RUNS:
                attempt.outcome, attempt.size = self._execute(record, transaction, call, bool(task))
            else:
                with _same_random_numbers(command):
                    attempt.outcome, attempt.size = self._execute(record, transaction, call, bool(task))
            if view.failure is not None:
                raise view.failure
            if task and turn is Turn.FIRST:
                attempt.size += self._holds.leave(transaction, task)
            record.time_ns = self._clock.after(view, transaction, record.time_ns)
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - it counts only if the run's reads are valid
            self._roll_back(attempt, error)
        return attempt

    def _roll_back(self, attempt: _Attempt, error: BaseException) -> None:
        """Make an exception a run's outcome. An enqueued command still leaves the queue, unless it can be retried."""
        record = self._record
        view, task = attempt.view, attempt.task
        view.local, view.added, attempt.outcome, attempt.size = record.store, {}, error, 0
        attempt.transaction = Transaction(
            CommandOverlay(view), record.tables, record.place, attempt.transaction.time_ns, "", view=view
        )
        if task and not isinstance(error, Deferred):
            queue.dequeue(attempt.transaction, task.key)
            note_failure(attempt.transaction, task, self._holds)
            attempt.knows_holds = self._holds.exist

    def _routed(self, attempt: _Attempt, call: Call) -> _Attempt:
        attempt.writes = self._coordinator.route(attempt.view, attempt.transaction.store.writes)
        size = 0
        for owner, _, key, value in attempt.writes:
            if owner != self._record.place.partition:
                size += _LOCK_BYTES + len(key) + (len(value) if isinstance(value, bytes) else 0)
        attempt.size = max(attempt.size, size)
        if size <= REMOTE_WRITE_BYTES_MAX + min(attempt.transaction.inherited_bytes, STAMPS_BYTES_MAX):
            return attempt
        detail = (
            f"{call.name} would send {size} bytes to other partitions, over the limit of {REMOTE_WRITE_BYTES_MAX}. "
            "A replicated row counts once for each. Do the work in parts."
        )
        self._roll_back(attempt, Refuse("too_large", detail, 413))
        return self._routed(attempt, call)

    def _commit_everywhere(self, command: WaitingCommand, attempt: _Attempt, call: Call, cause: int) -> bytes | None:
        """Commit a validated run. Return None if an enqueued command fails only now, and so needs more locks."""
        coordinator, own, transaction = self._coordinator, self._record.place.partition, attempt.transaction
        if not attempt.view.uses_time:
            transaction.time_ns = self._record.time_ns
        self._clock.note_commit(attempt.view, transaction, command)
        transaction.store.writes = {
            key: value for owner, _, key, value in attempt.writes if owner == own and isinstance(value, bytes)
        }
        try:
            if self._record.with_history:
                if (replaced := coordinator.replaced_bytes(command, attempt.writes)) > HISTORY_BYTES_MAX:
                    raise history_too_large(transaction, call.name)
                # An owner writes this record's commits, with their histories, in one record.
                attempt.size += replaced
            self._keep_local(attempt, call, cause)
        except Refuse as error:
            self._roll_back(attempt, error)
            self._routed(attempt, call)
            return None if attempt.task else self._commit_everywhere(command, attempt, call, cause)
        if (command.predicted or command.runs) and attempt.view.remote_reads and not attempt.task:
            self._learn_locks(command, call, attempt.view)
        coordinator.commit(command, attempt.writes, change_of(transaction, call.name))
        coordinator.end(command)
        if isinstance(attempt.outcome, BaseException):
            raise attempt.outcome
        return attempt.outcome

    def _learn_locks(self, command: WaitingCommand, call: Call, view: SpeculativeView) -> None:
        if (function := self._record.code.commands.get(call.name)) is not None:
            self._coordinator.predictor.learn(command, call, view, function.routing_rule.parameter)

    def _commit_here(self, attempt: _Attempt, call: Call, cause: int) -> bytes | None:
        """Do as `_commit_everywhere` does for a run that needs no lock."""
        self._clock.note_commit(attempt.view, attempt.transaction)
        try:
            self._keep_local(attempt, call, cause)
        except Refuse as error:
            self._roll_back(attempt, error)
            if attempt.task:
                return None
            self._keep_local(attempt, call, cause)
        if isinstance(attempt.outcome, BaseException):
            raise attempt.outcome
        return attempt.outcome

    def _keep_local(self, attempt: _Attempt, call: Call, cause: int) -> None:
        """Add a run's local writes and its effects to the record. Raises Refuse if its history is too large."""
        record = self._record
        store = attempt.transaction.store
        store.below = record.store
        for (owner, key), added in attempt.view.added.items():
            if added and owner == record.place.partition:
                store.writes[key] = b"%d" % (int(record.store.get(key) or 0) + added)
        record.keep(attempt.transaction, call.name, cause, attempt.size)


@contextmanager
def _same_random_numbers(command: WaitingCommand) -> Iterator[None]:
    command.seed = command.seed or random.getrandbits(128)
    state = random.getstate()
    random.seed(command.seed)
    try:
        yield
    finally:
        random.setstate(state)
