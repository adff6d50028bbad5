"""The leader's run of one record in an app with several partitions, where a command may have to wait for locks.

    run ──► only local, unlocked keys? ──► commit
     ▲          │ no
     │          ▼
     └─ stale ─ lock and validate ──► commit the kept result, refusal or exception
                    ▲   │ locks are missing
                    └───┘ wait for a later record

Keeping the result lets a command end even if each run draws another `uuid4()`.

Promise:    commands are strictly serializable, in the order of their commits at their homes.
Checked by: tests/app/partitions/test_commands.py
"""

import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final, Self, cast

import msgspec
from msgspec.structs import replace

from ropewalk.app.errors import Refuse
from ropewalk.app.execution.evaluation import STOPPING, AnsweredElsewhere, AppEvaluation, MustWait
from ropewalk.app.execution.repairs import ERASE_DELETED
from ropewalk.app.limits import (
    HISTORY_BYTES_MAX,
    RECORD_RESULT_BYTES,
    REMOTE_READS_MAX,
    REMOTE_WRITE_BYTES_MAX,
    RUNS_MAX,
    WAITING_COMMANDS_MAX,
)
from ropewalk.app.locking.leases import WaitingCommand
from ropewalk.app.locking.lock_messages import MAIL_TAG, POOL, Commit, decode_mail, encode_mail
from ropewalk.app.messages import Call
from ropewalk.app.partitions.agreement import report_of
from ropewalk.app.partitions.backfill import PAUSE_MAX_NS, LockedBackfill
from ropewalk.app.partitions.coordinator import LockCoordinator, RoutedWrites
from ropewalk.app.partitions.participant import write_commit
from ropewalk.app.partitions.speculation import SpeculativeView
from ropewalk.app.partitions.timer_reruns import TimerReruns
from ropewalk.app.resharding.requests import BEGIN_SPLIT
from ropewalk.app.rows.definitions import StoredTable
from ropewalk.app.rows.row_tracking import TrackedRow
from ropewalk.app.sharding.placement import Placement
from ropewalk.app.store.overlay import CommandOverlay
from ropewalk.app.store.schema import QUEUE, SCHEMA, WAITING, Schema, SchemaReport, decode_schema
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.history import change_of, history_too_large
from ropewalk.app.transactions.inbox import ORDERED
from ropewalk.app.transactions.transaction import IndexNotReady, Transaction
from ropewalk.core.callers import Caller
from ropewalk.core.machine import NO_ID, Message, Received
from ropewalk.core.partitioning import PartitionId, log_name, parse_log_name
from ropewalk.core.proposal import Waiter

_CONFLICTS_SHARED: Final = 2
"""How often its home's other commands may invalidate a command before it takes locks of its own."""

_BLIND_RUNS: Final = 3
"""Runs after which wrong guesses no longer explain a restart: other commands or the time may be the cause."""

_RANDOM_RUNS: Final = 8
"""Runs after which `random` may be the cause, so that further runs draw the same numbers."""

_STAND_INS: Final = 1_024
_LOOKUPS_PER_STAND_IN: Final = 256
_LOCK_BYTES: Final = 64
_RETRY_NS: Final = 500_000_000


class _Attempt(msgspec.Struct):
    """A finished run with its result or exception. Nothing of it is visible before it is validated."""

    view: SpeculativeView
    transaction: Transaction
    timer: bytes
    outcome: bytes | BaseException = b""
    writes: RoutedWrites = []
    size: int = 0


class _StandInTransaction(Transaction):
    """A run that only looks for locks. A stand-in for a chain's next row names itself, so lookups are bounded."""

    lookups: int = 0

    def track(self, table: StoredTable, key: bytes, stored: bytes | None = None) -> TrackedRow:
        if used := _STAND_INS - cast(SpeculativeView, self.view).stand_ins:
            self.lookups += 1
            if self.lookups > used * _LOOKUPS_PER_STAND_IN:
                raise IndexNotReady("This command still needs rows of other partitions.")
        return super().track(table, key, stored)


class WaitingTimers(msgspec.Struct):
    """The due enqueued commands that wait in a leader. Their rows stay in the queue, before its start."""

    keys: dict[WaitingCommand, bytes] = {}
    fatal: set[bytes] = set()
    last_by_partition_key: dict[str, WaitingCommand] = {}
    calls: dict[bytes, bytes] = {}
    retry_ns: dict[bytes, int] = {}
    """When those that were denied a lock run again."""
    reruns: TimerReruns | None = None
    backfill: LockedBackfill = msgspec.field(default_factory=LockedBackfill)


def sender_of_mail(message: Received, place: PartitionId) -> int | None:
    """Return the partition that has sent lock messages, or None if this is another kind of message."""
    sender = parse_log_name(message.sender) if message.command.startswith(MAIL_TAG) else None
    return sender[1] if sender is not None and sender[0] == place.service else None


class PartitionedEvaluation(AppEvaluation):
    """An evaluation whose commands may use all partitions. `join` must be called first."""

    may_wait = True
    congested: Sequence[str] = ()

    @property
    def waiters_max(self) -> int:
        """The number of requests that may wait."""
        return WAITING_COMMANDS_MAX

    def join(self, coordinator: LockCoordinator, placement: Placement, timers: WaitingTimers) -> None:
        """Make this the record that a leader's coordinator works on."""
        self._coordinator, self._placement, self._timers = coordinator, placement, timers
        coordinator.begin_record(self._store, placement, position=self._follows + 1, time_ns=self.time_ns)

    def use_replies(self, entry_of: Callable[[bytes], bytes | None], period_ns: int) -> None:
        """Take the partition's stored replies, and how long they are kept."""
        rules = self._rules = self._coordinator.participant.rules
        rules.entry_of = entry_of
        rules.begin_record(self._store, time_ns=self.time_ns, period_ns=period_ns)

    def successor(self, unapplied: int = 1) -> Self | None:
        """Begin the next record on these results, if that is possible."""
        if (following := super().successor(unapplied)) is not None:
            following.join(self._coordinator, self._placement, self._timers)
            following.congested = self.congested
        return following

    def migrate(self, stored: Schema, needed: Schema) -> None:
        """Write the schema that the code needs. Its work waits for the commits under the earlier one."""
        tables = self._tables
        super().migrate(stored, needed)
        if self._tables is not tables:
            self.join(self._coordinator, Placement(self._tables.values(), self._place), self._timers)

    def _advanced(self, schema: Schema) -> Schema:
        coordinator, backfill, own = self._coordinator, self._timers.backfill, self._place.partition
        name = schema.due_backfill(self.time_ns)
        backfill.abandon_unless_for(coordinator, schema.tables[name] if name else None)
        if coordinator.participant.has_outdated_locks:
            backfill.abandon_unless_for(coordinator, None)
            self.pause_ns = PAUSE_MAX_NS
        elif name is None:
            schema = super()._advanced(schema)
        else:
            table = StoredTable(self._code.tables[name], schema.tables[name])
            if (after := backfill.step(coordinator, table, self.time_ns, self._timeout_s)) is not table.schema:
                schema = replace(schema, tables=schema.tables | {name: after})
            self.pause_ns = backfill.pause_ns
        report = report_of(schema, self._code, self._place)
        if report is None or report == schema.reports.get(own):
            return schema
        for other in range(self._place.partitions):
            if other != own:
                coordinator.send(other, report)
        return replace(schema, reports=schema.reports | {own: report}, has_new_reports=True)

    def _take_report(self, sender: int, report: SchemaReport) -> None:
        """Store another partition's report. The next record acts on it."""
        schema, self.is_routine = decode_schema(self._store.get(SCHEMA)), False
        # A leader of an earlier release may have discarded ours.
        if sender not in schema.reports and (own := schema.reports.get(self._place.partition)) is not None:
            self._coordinator.send(sender, own)
        schema = replace(schema, reports=schema.reports | {sender: report}, has_new_reports=True)
        self._store.writes[SCHEMA] = msgspec.msgpack.encode(schema)

    def receive(self, messages: Sequence[Received]) -> dict[str, int]:
        """Take the lock messages that this record delivers: see `core.proposal.WaitingEvaluation`."""
        senders, deferred = set[int](), dict[str, int]()
        histories = {prefix: each.history for prefix, each in self._with_history.items() if each.history is not None}
        for received in messages:
            if (sender := sender_of_mail(received, self._place)) is None:
                # Its effect is not among these results, so no record can be built on them.
                self.is_routine = False
                continue
            if sender in senders and self._size >= 2 * RECORD_RESULT_BYTES:
                deferred.setdefault(received.sender, received.number)
                continue
            senders.add(sender)
            for message in decode_mail(received.command):
                if isinstance(message, SchemaReport):
                    self._take_report(sender, message)
                    continue
                if not isinstance(message, Commit):
                    self._coordinator.take(sender, message)
                    continue
                self._size += write_commit(self._store, message, histories, self._with_history)
                for key, value in message.writes.items():
                    self._size += len(key) + len(value)
                    self._history_bytes += len(key) + len(value) + _LOCK_BYTES
                    if value and key.startswith(QUEUE):
                        self._note_enqueued(key)
        return deferred

    def ready(self) -> Iterator[Waiter]:
        """Continue the enqueued commands that have their locks, and yield the requests' commands that have theirs."""
        timers = self._timers
        for key in [key for key, retry_ns in timers.retry_ns.items() if retry_ns <= self.time_ns]:
            del timers.retry_ns[key], timers.calls[key]
            self._note_enqueued(key)
        self._coordinator.grant_own()
        while not (self.is_full or self.is_exclusive) and (command := self._coordinator.leases.next_ready()):
            if command is timers.backfill.command:
                self.pause_ns = 0
            elif (timer := timers.keys.get(command)) is None:
                yield command
            elif timers.reruns is not None and timer < timers.reruns.suspects_end:
                timers.reruns.ready[command] = timer
            else:
                self._continue_timer(timer, timers.calls[timer], command)

    def _has_begun(self, waiter: Waiter | None) -> bool:
        return waiter is not None and bool(cast(WaitingCommand, waiter).name)

    def follower_of(self, waiter: Waiter) -> Waiter:
        """Return a waiter for a command that must commit after another."""
        return self._coordinator.leases.begin(cast(WaitingCommand, waiter))

    def end(self, waiter: Waiter) -> None:
        """Release a waiter's locks, unless it has ended."""
        self._coordinator.end(cast(WaitingCommand, waiter))

    def encoded(self) -> bytes:
        """Return the record's results, with its lock messages."""
        outgoing = self._coordinator.end_record(self.time_ns, has_timers=bool(self._timers.calls))
        if (reruns := self._timers.reruns) is not None:
            reruns.end_record(self._store, self.time_ns, may_announce=not (self.is_exclusive or self.owes_record))
            if reruns.ready:
                due = max(self.time_ns, reruns.paused_until_ns).to_bytes(8)
                self._store.writes[WAITING] = min(due, self._store.get(WAITING) or due)
                self.is_routine = False
                self.owes_record |= reruns.announced is not None
        for receiver, messages in outgoing.items():
            for mail in encode_mail(messages):
                self._results.sent.append(Message(log_name(self._place.service, receiver), mail))
                self._results.sent_by.append(0)
        return super().encoded()

    # Enqueued commands.

    def postpone_due(self, queue_start: bytes) -> None:
        """Begin no enqueued command. A suspect that the last record has announced has begun already."""
        if self._timers.reruns is not None and self._timers.reruns.announced is not None:
            self.run_due(queue_start)
        else:
            super().postpone_due(queue_start)

    def run_due(self, queue_start: bytes, *, resume_at: bytes = b"", new_terms: int = 0) -> bytes:
        """Run the enqueued commands that are due, or only the suspect that the last record has announced."""
        if (reruns := self._timers.reruns) is None or (command := reruns.announced) is None:
            return super().run_due(queue_start, resume_at=resume_at, new_terms=new_terms)
        key, reruns.announced = reruns.ready.pop(command), None
        self._queue_start, self.is_exclusive = queue_start, True
        self._continue_timer(key, self._timers.calls[key], command)
        return resume_at

    def _run_enqueued(self, index: int, key: bytes, value: bytes, *, is_fatal: bool = False) -> None:
        del index
        if key in self._timers.calls:
            pass
        elif len(self._timers.calls) >= WAITING_COMMANDS_MAX:
            self._note_enqueued(key)
            self._waits_for_index = True
        else:
            self._continue_timer(key, value, None, is_fatal=is_fatal)
        self._waits_for_index |= self.is_exclusive and key in self._timers.calls

    def _continue_timer(
        self, key: bytes, value: bytes, command: WaitingCommand | None, *, is_fatal: bool = False
    ) -> None:
        """Run or resume an enqueued command. Those with the same partition key commit in order."""
        timers, call = self._timers, queue.ENQUEUED.decode(value).call
        if is_fatal:
            timers.fatal.add(key)
        try:
            if command is None and key.endswith(ORDERED):
                self._check_turn(key, call)
            if command is None and (last := timers.last_by_partition_key.get(call.partition_key)) is not None:
                command = self._coordinator.leases.begin(last)
            self._run(call, 0, None, command, NO_ID, key)
        except MustWait as waiting:
            if (command := cast(WaitingCommand, waiting.waiter)) not in timers.keys:
                timers.keys[command], timers.calls[key] = key, value
                timers.last_by_partition_key[call.partition_key] = command
            return
        except IndexNotReady:
            retry_ns = self._postpone_entry(key, call, command) if key.endswith(ORDERED) else None
            if command is None and retry_ns is None:
                self._note_enqueued(key)
                self._waits_for_index = True
            else:
                timers.retry_ns[key], timers.calls[key] = retry_ns or self.time_ns + _RETRY_NS, value
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - nobody waits for it, so a refusal is a dead letter too
            self._fail_enqueued(len(self._results.failures), key, call, error)
        self.is_full |= self._size >= RECORD_RESULT_BYTES
        timers.fatal.discard(key)
        if command is not None:
            timers.keys.pop(command, None)
            if key not in timers.retry_ns:
                timers.calls.pop(key, None)
            if not command.lane:
                timers.last_by_partition_key.pop(call.partition_key, None)

    def _postpone_entry(self, key: bytes, call: Call, command: WaitingCommand | None) -> int | None:
        """Make an inbox entry wait, with those that have begun behind it. Return the first one's retry time."""
        timers, postponed = self._timers, self.postponed
        if postponed.add(call.partition_key, key) and command is not None:
            for follower in command.lane:
                if (later := timers.keys.get(follower, b"")) > key and later.endswith(ORDERED):
                    follower.denial = f"{call.name} must run first."
                    postponed.add(call.partition_key, later)
        return timers.retry_ns.get(postponed.keys[call.partition_key][0])

    def _is_under_way(self, key: bytes) -> bool:
        return key in self._timers.calls

    # One command.

    def _run(
        self,
        call: Call,
        cause: int,
        caller: Caller | None = None,
        waiter: Waiter | None = None,
        request_id: bytes = NO_ID,
        timer: bytes = b"",
    ) -> bytes:
        """Run or resume a command, and commit it. Raises MustWait if it lacks locks. `timer` is its queue's key."""
        coordinator, command = self._coordinator, cast("WaitingCommand | None", waiter)
        if command is None:
            if call.name in (ERASE_DELETED, BEGIN_SPLIT):
                return super()._run(call, cause, caller)
            attempt = self._attempt(call, caller, None, timer)
            if coordinator.is_unhindered(attempt.view, attempt.transaction.store.writes) and (
                request_id == NO_ID or not self._rules.other_homes(call)
            ):
                coordinator.contention[call.name, "", "calls"] += 1
                return self._commit_here(attempt, call, cause)
            if not timer and coordinator.leases.commands - len(self._timers.keys) >= WAITING_COMMANDS_MAX:
                raise IndexNotReady(
                    f"{WAITING_COMMANDS_MAX} commands already wait for other partitions: see /health."
                )
            if self.congested and not timer:
                self._check_owners(attempt, call)
            command = coordinator.leases.begin()
            command.attempt = self._routed(attempt, call)
        command.name, command.request_id, held = call.name, request_id, len(command.leases)
        try:
            if (validated := self._validated(command, call, caller, timer)) is not None:
                return self._commit_everywhere(command, validated, call, cause)
            self._size += _LOCK_BYTES * max(0, len(command.leases) - held)
            self.is_full |= self._size >= RECORD_RESULT_BYTES
        except BaseException:
            coordinator.end(command)
            raise
        raise MustWait(command)

    def _check_owners(self, attempt: _Attempt, call: Call) -> None:
        """Refuse a call that needs a congested partition, before its messages fill the outbox for all calls."""
        view = attempt.view
        writes = self._coordinator.route(view, attempt.transaction.store.writes)
        for owner in [each for each, _ in (*view.remote_reads, *view.scans)] + [each[0] for each in writes]:
            if log_name(self._place.service, owner) in self.congested:
                raise IndexNotReady(f"{call.name} needs partition {owner}, which is down or overloaded: see /health.")

    def _validated(self, command: WaitingCommand, call: Call, caller: Caller | None, timer: bytes) -> _Attempt | None:
        """Return a run whose reads are current and locked, or None if the command must wait."""
        coordinator, leases = self._coordinator, self._coordinator.leases
        if command.denial:
            raise IndexNotReady(command.denial)
        if command.attempt is not None and not self._placement.has_keyspaces_of(command.attempt.view.placement):
            command.attempt = None
            leases.leave_all(command)
        time_ns = 0
        while True:
            if command.attempt is None:
                if len(command.leases) > 4 * REMOTE_READS_MAX:
                    leases.leave_all(command)
                command.attempt = self._routed(self._attempt(call, caller, command, timer, time_ns), call)
            attempt: _Attempt = command.attempt
            if command.request_id != NO_ID and (entry := coordinator.stored_elsewhere(command, call)) is not None:
                raise AnsweredElsewhere(entry)
            stale = coordinator.validate(command, attempt.view, attempt.writes)
            # Or each command of a batch would need round trips of its own.
            looks_ahead = attempt.view.is_blind and command.runs < _BLIND_RUNS
            command.looks_ahead = looks_ahead and command.missing > 0
            if command.missing and command.holder == POOL and command.conflicts >= _CONFLICTS_SHARED:
                leases.isolate(command)
            elif command.missing or not (command.lane[0] is command or (looks_ahead and stale is not None)):
                return None
            elif stale is None:
                return attempt
            else:
                command.attempt = command.contention[stale.name, "restarts"] = None
                command.runs += 1
                command.conflicts += not attempt.view.is_blind or command.runs > _BLIND_RUNS
                # A later time may mean another range, as in `between(None, app.now())`, and so another guess.
                keeps_time = attempt.view.is_blind and command.runs >= _BLIND_RUNS
                time_ns = attempt.transaction.time_ns if keeps_time else 0

    def _attempt(
        self, call: Call, caller: Caller | None, command: WaitingCommand | None, timer: bytes, time_ns: int = 0
    ) -> _Attempt:
        """Run a command without changing the record, by default at the record's time."""
        coordinator, function = self._coordinator, self._code.commands.get(call.name)
        is_local = function is not None and function.is_partition_local
        view = SpeculativeView(
            self._placement, self._store, is_local, leases=coordinator.leases, replicas=coordinator.replicas
        )
        if command is not None:
            view.holder, view.stand_ins = command.holder, _STAND_INS * (command.runs % 3 == 2)
        transaction = (_StandInTransaction if view.stand_ins else Transaction)(
            CommandOverlay(view), self._tables, self._place, time_ns or self.time_ns, "", b"", caller, view
        )
        attempt, view.call = _Attempt(view, transaction, timer), call
        try:
            if timer and not (queue.dequeue(transaction, timer) and self._may_run(call, timer in self._timers.fatal)):
                return attempt
            if command is not None and command.runs >= RUNS_MAX:
                detail = f"{call.name} still needs other rows after the limit of {RUNS_MAX} runs across partitions."
                raise Refuse("too_large", f"{detail} Do the work in parts, or keep its rows in one partition.", 413)
            if command is None or command.runs < _RANDOM_RUNS:
                attempt.outcome, attempt.size = self._execute(transaction, call, bool(timer))
            else:
                with _same_random_numbers(command):
                    attempt.outcome, attempt.size = self._execute(transaction, call, bool(timer))
            if view.failure is not None:
                raise view.failure
        except STOPPING:
            raise
        except BaseException as error:  # noqa: BLE001 - it counts only if the run's reads are valid
            self._roll_back(attempt, error)
        return attempt

    def _roll_back(self, attempt: _Attempt, error: BaseException) -> None:
        """Make an exception a run's outcome. An enqueued command still leaves the queue, unless it can be retried."""
        view, timer = attempt.view, attempt.timer
        view.local, view.added, attempt.outcome, attempt.size = self._store, {}, error, 0
        attempt.transaction = Transaction(
            CommandOverlay(view), self._tables, self._place, attempt.transaction.time_ns, "", view=view
        )
        if timer and not isinstance(error, IndexNotReady):
            queue.dequeue(attempt.transaction, timer)

    def _routed(self, attempt: _Attempt, call: Call) -> _Attempt:
        attempt.writes = self._coordinator.route(attempt.view, attempt.transaction.store.writes)
        size = 0
        for owner, _, key, value in attempt.writes:
            if owner != self._place.partition:
                size += _LOCK_BYTES + len(key) + (len(value) if isinstance(value, bytes) else 0)
        attempt.size = max(attempt.size, size)
        if size <= REMOTE_WRITE_BYTES_MAX:
            return attempt
        detail = (
            f"{call.name} would send {size} bytes to other partitions, over the limit of {REMOTE_WRITE_BYTES_MAX}. "
            "A replicated row counts once for each. Do the work in parts."
        )
        self._roll_back(attempt, Refuse("too_large", detail, 413))
        return self._routed(attempt, call)

    def _commit_everywhere(self, command: WaitingCommand, attempt: _Attempt, call: Call, cause: int) -> bytes:
        coordinator, own, transaction = self._coordinator, self._place.partition, attempt.transaction
        transaction.store.writes = {
            key: value for owner, _, key, value in attempt.writes if owner == own and isinstance(value, bytes)
        }
        try:
            if self._with_history:
                if (replaced := coordinator.replaced_bytes(command, attempt.writes)) > HISTORY_BYTES_MAX:
                    raise history_too_large(transaction, call.name)
                # An owner writes this record's commits, with their histories, in one record.
                attempt.size += replaced
            self._keep_local(attempt, call, cause)
        except Refuse as error:
            self._roll_back(attempt, error)
            return self._commit_everywhere(command, self._routed(attempt, call), call, cause)
        coordinator.commit(command, attempt.writes, change_of(transaction, call.name))
        coordinator.end(command)
        if isinstance(attempt.outcome, BaseException):
            raise attempt.outcome
        return attempt.outcome

    def _commit_here(self, attempt: _Attempt, call: Call, cause: int) -> bytes:
        try:
            self._keep_local(attempt, call, cause)
        except Refuse as error:
            self._roll_back(attempt, error)
            self._keep_local(attempt, call, cause)
        if isinstance(attempt.outcome, BaseException):
            raise attempt.outcome
        return attempt.outcome

    def _keep_local(self, attempt: _Attempt, call: Call, cause: int) -> None:
        """Add a run's local writes and its effects to the record. Raises Refuse if its history is too large."""
        store = attempt.transaction.store
        store.below = self._store
        for (owner, key), added in attempt.view.added.items():
            if added and owner == self._place.partition:
                store.writes[key] = b"%d" % (int(self._store.get(key) or 0) + added)
        self._keep(attempt.transaction, call.name, cause, attempt.size)


@contextmanager
def _same_random_numbers(command: WaitingCommand) -> Iterator[None]:
    command.seed = command.seed or random.getrandbits(128)
    state = random.getstate()
    random.seed(command.seed)
    try:
        yield
    finally:
        random.setstate(state)
