"""The scheduler of a partition's enqueued commands: timers, events, expiry, and the commands of other apps.

    state       event                                  next state
    PENDING     it is due, and a record has room       RUNNING
    RUNNING     it commits or fails                    it leaves the queue
    RUNNING     it lacks locks                         LOCKING
    RUNNING     it needs something that isn't ready    DEFERRED
    RUNNING     it needs other code                    PARKED
    LOCKING     its locks are granted or denied        RUNNING
    DEFERRED    its retry is due                       RUNNING

The queue is a range of the store, ordered by due time, and a command stays in it until it ends. One cursor sweeps the
pending commands, and another the deferred ones, so neither kind holds up the other. The first command that was
deferred for each reason is a probe: every record tries it, and when it gets on, those behind it follow in order.
An entry of the inbox never passes a deferred one with its partition key. Timers that await events need no probe:
they are pending again when their gate moves, and no other timer passes them. Both cursors leave parked commands
behind, so these cost nothing.

A new leader starts with all commands pending. The two crash detectors store their state.

Pure:       no I/O, clock or randomness.
Promise:    a due command that can run does, however many wait before it; a queue in which all wait sleeps.
Checked by: tests/app/state_machine/execution/test_scheduler.py,
            tests/app/state_machine/execution/test_queue_progress.py,
            tests/app/state_machine/execution/test_crash_loops.py
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from enum import Enum, auto
from itertools import pairwise
from typing import Final, NamedTuple, Protocol

import msgspec

from ropewalk.app.database.limits import ENQUEUED_AT_ONCE, WAITING_COMMANDS_MAX
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.overlay import Overlay, Readable
from ropewalk.app.database.store.schema import ISOLATION, LOCKING_END, PARKED, QUEUE, QUEUE_END, WAITING
from ropewalk.app.database.transactions.expiry import EXPIRE
from ropewalk.app.database.transactions.inbox import ORDERED
from ropewalk.app.database.transactions.queue import ENQUEUED, RETRY_NS, ParkedCommands, due_ns_of, first_key
from ropewalk.app.database.transactions.retry_permits import FailedCall
from ropewalk.app.state_machine.execution.crash_loops import Isolation, IsolationStep, next_step
from ropewalk.app.state_machine.execution.timer_reruns import TimerReruns
from ropewalk.app.state_machine.followed_tables.messages import is_linked_command
from ropewalk.app.state_machine.spanning_locks.leases import WaitingCommand

_PAGES_MAX: Final = 16
"""The pages of keys that the scheduler reads or remembers in order to pass waiting commands."""

_RETRY_PAUSE_FACTOR: Final = 4
"""The pause after a long sweep of deferred commands, as a multiple of its duration."""


class TaskState(Enum):
    """The state of an enqueued command."""

    PENDING = auto()
    RUNNING = auto()
    LOCKING = auto()
    DEFERRED = auto()
    PARKED = auto()
    ENDED = auto()


class QueueTask(msgspec.Struct, eq=False):
    """An enqueued command by its `key` in the queue. One that `is_fatal` must fail without running.

    Its `waiter` holds its locks. It must commit `after` the last locking command with its partition key.
    """

    key: bytes
    call: Call
    marker: bytes
    state: TaskState = TaskState.PENDING
    is_fatal: bool = False
    waiter: WaitingCommand | None = None
    after: WaitingCommand | None = None
    idempotency_key: str = ""
    is_undelayed: bool = False
    """True if it is known to have been enqueued with no delay: with a key, or in an app with subscriptions."""
    failed: FailedCall | None = None
    """Its earlier failure, if it was a dead letter."""
    failure: FailedCall | None = None
    """The error of its last run that has raised, for its new dead letter."""


class BlockedCommand(NamedTuple):
    """A command that has been due since `due_ns`, and why it has not run."""

    name: str
    due_ns: int
    reason: str


class ScheduledRecord(Protocol):
    """The record for which commands are scheduled: see `execution.evaluation`."""

    store: Overlay
    time_ns: int
    pause_ns: int
    is_full: bool
    is_exclusive: bool
    is_routine: bool
    owes_record: bool


class QueueScheduler:
    """One leader's schedule. It is valid only while each record that it has seen counts.

    The caller runs each task that it is given, and reports the outcome with `end`, `wait_for_locks`, `defer` or
    `park`.
    """

    page_size = ENQUEUED_AT_ONCE
    held_ns: int | None = None
    """While this is set, no later command is due: see `transactions.link_gate`."""
    events_ns: int | None = None
    """While this is set, later timers are deferred: see `transactions.event_gate`."""

    def __init__(self, applied: Readable, queue_start: bytes, *, is_new_term: bool, time_ns: int) -> None:
        self._cursor = queue_start or QUEUE_END
        """Pending commands are at or after this key, or in `_late`."""
        self._late: dict[bytes, None] = {}
        """Pending commands that were enqueued before `_waiting_end`, the highest key that has had to wait."""
        self._waiting_end = b""
        self._locking: dict[bytes, QueueTask] = {}
        self._by_waiter: dict[WaitingCommand, QueueTask] = {}
        self._last_in_lane: dict[str, WaitingCommand] = {}
        self._deferred_start = self._retry_cursor = QUEUE_END
        self._retry_ns = self._retry_moved_ns = self._retry_took_ns = 0
        self._probes: dict[str, bytes] = {}
        self._misleading: set[bytes] = set()
        """The probes that have rewound the cursor without ending. Doing so again could starve later commands."""
        self._gated_start = QUEUE_END
        """The first timer that was deferred for events."""
        self._held: dict[str, list[bytes]] = {}
        """The deferred entries of the inbox, sorted, for each partition key."""
        self._first_deferred: tuple[bytes, BlockedCommand] | None = None
        self._has_progressed = self._is_paused = self._has_retry_filled = False
        self._locking_end = applied.get(LOCKING_END) or b""
        self.crashed = ""
        """The name of the command that was running alone when the last leader ended."""
        self._reruns: TimerReruns | None = None
        if applied.get(WAITING) is not None:
            # The commands that were locking may be before the queue's start.
            suspects_end = min(max(self._cursor, self._locking_end), QUEUE + time_ns.to_bytes(8))
            suspects_end = suspects_end if is_new_term else b""
            self._reruns = TimerReruns(applied, suspects_end, is_new_term=is_new_term, time_ns=time_ns)
        self._parked: dict[str, str] = {}
        self._stored_parked = applied.get(PARKED) or b""
        if self._reruns is not None or self._stored_parked:
            self._cursor = first_key(applied) or QUEUE_END

    @property
    def locking(self) -> int:
        """The number of commands that wait for locks."""
        return len(self._locking)

    @property
    def locking_tasks(self) -> Mapping[bytes, QueueTask]:
        """The commands that wait for locks, by key."""
        return self._locking

    def blocked(self) -> list[BlockedCommand]:
        """Return the first deferred command and the first that waits for locks, if there are any."""
        blocked = [self._first_deferred[1]] if self._first_deferred else []
        if (task := next(iter(self._locking.values()), None)) and task.waiter:
            blocked.append(BlockedCommand(task.call.name, due_ns_of(task.key), task.waiter.reason))
        return blocked

    # Which commands run.

    def due(self, record: ScheduledRecord, *, new_terms: int = 0, is_paused: bool = False) -> Iterator[QueueTask]:
        """Yield the commands that begin a record. While the queue `is_paused`, no new one begins."""
        self._is_paused, self._has_progressed, self.crashed = is_paused, False, ""
        if (reruns := self._reruns) is not None and (suspect := reruns.announced) is not None:
            del reruns.ready[suspect]
            reruns.announced, record.is_exclusive = None, True
            yield self._by_waiter[suspect]
        elif is_paused or not self._is_due(self._start, record.time_ns):
            return
        elif (stored := record.store.get(ISOLATION)) is not None or new_terms > 1:
            state = Isolation() if stored is None else msgspec.msgpack.decode(stored, type=Isolation)
            yield from self._isolate(record, state, is_new_term=new_terms > 0)
        else:
            if self._gated_start != QUEUE_END and not self._is_after_gate(self._gated_start):
                self._rewind(max(self._gated_start, self._start))
                self._gated_start = QUEUE_END
            yield from self._probe(record)
            yield from self._sweep(record)
            # A crash loop is noticed only in a term's first record, so that must reach a command that can run.
            for _ in range(_PAGES_MAX if new_terms else 0):
                if self._has_progressed or record.is_full or not self._is_due(self._cursor, record.time_ns):
                    break
                yield from self._sweep(record)

    def owns(self, waiter: WaitingCommand) -> bool:
        """Return True for the waiter of an enqueued command."""
        return waiter in self._by_waiter

    def resume(self, waiter: WaitingCommand) -> QueueTask | None:
        """Return the command whose locks are decided, or None if it must continue alone in a later record."""
        task = self._by_waiter[waiter]
        if self._reruns is not None and task.key < self._reruns.suspects_end:
            self._reruns.ready[waiter] = task.key
            return None
        task.state = TaskState.RUNNING
        return task

    def _probe(self, record: ScheduledRecord) -> Iterator[QueueTask]:
        for key in sorted({*self._probes.values()}):
            if key >= self._cursor or not self._is_due(key, record.time_ns) or not self._has_room(record):
                return
            self._probes = {reason: each for reason, each in self._probes.items() if each != key}
            if (task := self._begin(record, key, record.store.get(key))) is not None:
                yield task
            if record.store.get(key) is None:
                self._rewind(key)
            elif (task is None or task.state is TaskState.LOCKING) and key not in self._misleading:
                self._misleading.add(key)
                self._rewind(key)

    def _sweep(self, record: ScheduledRecord) -> Iterator[QueueTask]:
        """Yield a page each of late, deferred and pending commands, in the order of their keys."""
        store, size = record.store, self.page_size
        if self._retry_cursor == QUEUE_END != self._deferred_start and self._retry_ns <= record.time_ns:
            self._retry_cursor, self._deferred_start = self._deferred_start, QUEUE_END
            self._retry_moved_ns, self._retry_took_ns = record.time_ns, 0
        rows = {key: store.get(key) for key in sorted(self._late)[:size]}
        next_deferred, next_pending = dict[bytes, bytes](), dict[bytes, bytes]()
        if len(self._late) <= size:
            # After a retry has filled a record, it is the pending commands' turn.
            must_yield, self._has_retry_filled = self._has_retry_filled, False
            if self._retry_cursor != QUEUE_END and not must_yield:
                first, next_deferred = self._read(store, self._retry_cursor, self._cursor, rows)
                self._move_retry(first, record.time_ns)
            if self._is_due(self._cursor, record.time_ns):
                self._cursor, next_pending = self._read(store, self._cursor, QUEUE_END, rows)
        for key in sorted(rows):
            if not self._is_due(key, record.time_ns) or not self._has_room(record):
                return
            self._late.pop(key, None)
            self._cursor = next_pending.get(key, self._cursor)
            # An earlier command may have cancelled it.
            if (task := self._begin(record, key, store.writes.get(key, rows[key]))) is not None:
                yield task
            if key in next_deferred:
                self._move_retry(next_deferred[key], record.time_ns)
                self._has_retry_filled = record.is_full
            if record.is_full:
                return

    def _read(
        self, store: Readable, start: bytes, stop: bytes, rows: dict[bytes, bytes | None]
    ) -> tuple[bytes, dict[bytes, bytes]]:
        """Add a range's first page to `rows`. Return its first key, and the key that follows each of its keys."""
        page = store.page(start, stop, limit=self.page_size + 1) if start < stop else []
        rows.update(page[: self.page_size])
        keys = [*(key for key, _ in page), QUEUE_END]
        return keys[0], dict(pairwise(keys[: self.page_size + 1]))

    def _isolate(self, record: ScheduledRecord, state: Isolation, *, is_new_term: bool) -> Iterator[QueueTask]:
        """Take a step of `execution.crash_loops` with the first due command that has not been isolated yet."""
        self._rewind(self._start)
        record.is_routine, after = False, None
        page = record.store.page(max(self._cursor, state.key), QUEUE_END, limit=1)
        if page and self._is_due(page[0][0], record.time_ns):
            [(key, value)] = page
            after, step = next_step(state, key, is_new_term=is_new_term, time_ns=record.time_ns)
            if step is not IsolationStep.WAIT:
                record.is_exclusive = True
                may_begin = self._has_room(record) and self._hold_earlier_entries(record.store, key)
                if (task := self._begin(record, key, value) if may_begin else None) is not None:
                    task.is_fatal |= step is IsolationStep.GIVE_UP
                    yield task
                if task is None or task.state is not TaskState.ENDED:
                    # It stays in the queue, so it doesn't bring the culprit nearer to the front.
                    after = Isolation(state.left, key + b"\0")
            elif after is not None and after.is_announced:
                record.owes_record = True
            elif after is not None:
                record.pause_ns = after.paused_until_ns - record.time_ns
                if after.crashes > state.crashes:
                    self.crashed = ENQUEUED.decode(value).call.name
        record.store.writes[ISOLATION] = b"" if after is None else msgspec.msgpack.encode(after)

    def _begin(self, record: ScheduledRecord, key: bytes, value: bytes | None) -> QueueTask | None:
        """Return a row's task, or None if it is gone, is locking, or is deferred behind an entry or events."""
        if not value or key in self._locking:
            return None
        enqueued = ENQUEUED.decode(value)
        task = QueueTask(key, enqueued.call, enqueued.marker, idempotency_key=enqueued.key, failed=enqueued.failed)
        task.is_undelayed = enqueued.is_undelayed if enqueued.failed is None else enqueued.failed.serial > 0
        if self._held and key.endswith(ORDERED) and not self._is_first_held(record.store, task):
            self._note_deferred(task, record.time_ns)
            return None
        if self._awaits_events(task):
            self._gated_start = min(self._gated_start, key)
            self._note_reason(task, "A subscription has yet to handle the events from before its time.")
            self._note_deferred(task, record.time_ns)
            return None
        task.state, task.after = TaskState.RUNNING, self._last_in_lane.get(task.call.partition_key)
        task.is_fatal = self._reruns is not None and key in self._reruns.fatal
        return task

    def _awaits_events(self, task: QueueTask) -> bool:
        # An isolation goes on from where it is, so the gate may have moved past a timer that still waits.
        if not (task.key >= self._gated_start or self._is_after_gate(task.key)) or task.is_undelayed or task.failed:
            return False
        is_timer = task.call.name == EXPIRE or task.call.name.isidentifier()
        return is_timer and not task.key.endswith(ORDERED) and not is_linked_command(task.key)

    def _is_after_gate(self, key: bytes) -> bool:
        return self.events_ns is not None and due_ns_of(key) > self.events_ns

    def _is_due(self, key: bytes, time_ns: int) -> bool:
        return key != QUEUE_END and due_ns_of(key) <= (min(time_ns, self.held_ns) if self.held_ns else time_ns)

    def _has_room(self, record: ScheduledRecord) -> bool:
        # Slow probes alone must not fill every record.
        return not (record.is_full and self._has_progressed) and len(self._locking) < WAITING_COMMANDS_MAX

    # The outcomes of runs.

    def end(self, task: QueueTask) -> None:
        """Take note that a command has committed or failed."""
        task.state, self._has_progressed = TaskState.ENDED, True
        self._misleading.discard(task.key)
        self._stop_locking(task)

    def wait_for_locks(self, task: QueueTask, waiter: WaitingCommand) -> None:
        """Take note that a command lacks locks. Later ones with its partition key commit after it."""
        task.state, task.waiter, self._has_progressed = TaskState.LOCKING, waiter, True
        if task.key not in self._locking:
            self._locking[task.key] = self._by_waiter[waiter] = task
            self._last_in_lane[task.call.partition_key] = waiter
            self._waiting_end = max(self._waiting_end, task.key)

    def defer(self, task: QueueTask, reason: str, time_ns: int) -> None:
        """Take note that a command must be tried again later."""
        if task.waiter is None:
            # A command that needs locks to learn that it must wait would be too costly a probe.
            if reason in self._probes or len(self._probes) < _PAGES_MAX:
                self._probes[reason] = min(task.key, self._probes.get(reason, task.key))
        elif task.key.endswith(ORDERED) and not self._is_held(task):
            for follower in task.waiter.lane:
                if (later := self._by_waiter.get(follower)) and later.key > task.key and later.key.endswith(ORDERED):
                    follower.denial = f"{task.call.name} must run first."
                    self._hold(later.call.partition_key, later.key)
        self._note_reason(task, reason)
        self._stop_locking(task)
        self._note_deferred(task, time_ns)

    def park(self, task: QueueTask, reason: str) -> None:
        """Take note that this leader's code can't run a command."""
        task.state = TaskState.PARKED
        self._parked.setdefault(task.call.name, reason)
        if self._first_deferred is not None and self._first_deferred[0] == task.key:
            self._first_deferred = None
        self._stop_locking(task)

    def _stop_locking(self, task: QueueTask) -> None:
        if task.waiter is not None:
            del self._locking[task.key], self._by_waiter[task.waiter]
            if not task.waiter.lane:
                self._last_in_lane.pop(task.call.partition_key, None)

    def _note_reason(self, task: QueueTask, reason: str) -> None:
        if self._first_deferred is None or task.key <= self._first_deferred[0]:
            self._first_deferred = task.key, BlockedCommand(task.call.name, due_ns_of(task.key), reason)

    def _note_deferred(self, task: QueueTask, time_ns: int) -> None:
        task.state = TaskState.DEFERRED
        if self._deferred_start == QUEUE_END:
            self._retry_ns = max(self._retry_ns, time_ns + RETRY_NS)
        self._deferred_start = min(self._deferred_start, task.key)
        self._waiting_end = max(self._waiting_end, task.key)
        if task.key.endswith(ORDERED):
            self._hold(task.call.partition_key, task.key)

    # The cursors.

    def add(self, keys: Iterable[bytes]) -> None:
        """Take note of newly enqueued commands."""
        for key in keys:
            if key < self._cursor:
                if key > self._waiting_end or len(self._late) >= _PAGES_MAX * self.page_size:
                    self._rewind(key)
                else:
                    self._late[key] = None

    def end_record(self, record: ScheduledRecord, first_enqueued: bytes) -> tuple[bytes, bool]:
        """Return a record's `Results.queue_start`, and whether the queue sleeps until its next retry."""
        store, time_ns = record.store, record.time_ns
        if first_enqueued > self._waiting_end:
            self._cursor = min(self._cursor, first_enqueued)
        elif first_enqueued:
            self.add(key for key, value in store.writes.items() if value and QUEUE <= key < QUEUE_END)
        if (reruns := self._reruns) is not None:
            reruns.end_record(store, time_ns, may_announce=not (record.is_exclusive or record.owes_record))
            if reruns.ready:
                due = max(time_ns, reruns.paused_until_ns).to_bytes(8)
                store.writes[WAITING] = min(due, store.get(WAITING) or due)
                record.is_routine = False
                record.owes_record |= reruns.announced is not None
        if self._locking or self._locking_end:
            self._store_locking_end(store)
        if self._parked or self._stored_parked:
            self._store_parked(store)
        if self.held_ns and not self._is_due(self._start, time_ns):
            return b"" if self._start == QUEUE_END else self._start, True
        if not self._waiting_end:
            return b"" if self._cursor == QUEUE_END else self._cursor, self._is_paused
        if self._first_deferred is not None and store.get(self._first_deferred[0]) is None:
            self._first_deferred = None
        start, has_work = self._start, self._is_due(min(self._cursor, self._retry_cursor, *self._late), time_ns)
        if not self._locking and not self._is_due(start, time_ns):
            self._rewind(start)
            self._waiting_end, self._retry_ns, self._held, self._misleading = b"", 0, {}, set()
        is_blocked = len(self._locking) >= WAITING_COMMANDS_MAX or (self._is_due(start, time_ns) and not has_work)
        return b"" if start == QUEUE_END else start, self._is_paused or is_blocked

    def _store_locking_end(self, store: Overlay) -> None:
        """Tell the next leader of the suspects behind deferred commands: see `execution.timer_reruns`."""
        start = self._start
        last = max(self._locking, default=b"") if self._waiting_end >= start else b""
        end = last + b"\0" if last >= start else b""
        if end != self._locking_end:
            self._locking_end = store.writes[LOCKING_END] = end

    def _store_parked(self, store: Overlay) -> None:
        """Tell the next leader that commands are before the queue's start."""
        note = ParkedCommands(self._parked, min(self._locking, default=b""))
        if (encoded := msgspec.msgpack.encode(note) if self._parked else b"") != self._stored_parked:
            self._stored_parked = store.writes[PARKED] = encoded

    @property
    def _start(self) -> bytes:
        return min(self._cursor, self._deferred_start, self._retry_cursor, *self._late)

    def _rewind(self, key: bytes) -> None:
        """Make the deferred commands from a key on pending again."""
        key = self._cursor = min(self._cursor, key)
        self._late = {each: None for each in self._late if each < key}
        self._probes = {reason: each for reason, each in self._probes.items() if each < key}
        if key <= self._deferred_start:
            self._deferred_start = QUEUE_END
        if key <= self._retry_cursor:
            self._retry_cursor = QUEUE_END

    def _move_retry(self, key: bytes, time_ns: int) -> None:
        if key == self._retry_cursor:
            return
        # A longer gap is no work of the sweep: the queue was paused or blocked, or the clock has jumped.
        self._retry_took_ns += min(time_ns - self._retry_moved_ns, RETRY_NS)
        self._retry_cursor, self._retry_moved_ns = key, time_ns
        if key == QUEUE_END:
            self._retry_ns = time_ns + max(RETRY_NS, _RETRY_PAUSE_FACTOR * self._retry_took_ns)

    # The order of the inbox.

    def _hold(self, partition_key: str, key: bytes) -> None:
        keys = self._held.setdefault(partition_key, [])
        if keys[(at := bisect_left(keys, key)) : at + 1] != [key]:
            keys.insert(at, key)

    def _is_held(self, task: QueueTask) -> bool:
        keys = self._held.get(task.call.partition_key, [])
        return keys[(at := bisect_left(keys, task.key)) : at + 1] == [task.key]

    def _is_first_held(self, store: Readable, task: QueueTask) -> bool:
        """Return True, and stop holding an entry, if no earlier one with its partition key is deferred."""
        keys = self._held.get(task.call.partition_key, [])
        # An entry may have been cancelled.
        while keys and (keys[0] == task.key or store.get(keys[0]) is None):
            del keys[0]
        if not keys:
            self._held.pop(task.call.partition_key, None)
        return not keys or task.key < keys[0]

    def _hold_earlier_entries(self, store: Readable, key: bytes) -> bool:
        """Hold the entries that an isolation has passed on its way to a key. Return False if they are too many."""
        limit = _PAGES_MAX * self.page_size
        passed = store.page(self._cursor, key, limit=limit) if key.endswith(ORDERED) and self._cursor < key else []
        for each, value in passed:
            if each.endswith(ORDERED) and each not in self._locking:
                self._hold(ENQUEUED.decode(value).call.partition_key, each)
        return len(passed) < limit
