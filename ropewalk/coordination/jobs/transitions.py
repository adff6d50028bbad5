"""The rules of the job queue: how one record's commands and timers move jobs.

    Enqueue ──► delayed ──► waiting ──Poll──► running ──► done, rejected or cancelled ──► forgotten
                   ▲                             │
                   └── failed or lost, with tries left ──┴── without ──► failed: a dead letter, until it is retried

Leases are in the log, so limits and tries hold across a failover, and a result counts only with its lease.

A job that kills its worker takes the leases of other jobs with it. So a lost lease uses a try only if it was the
worker's only one, or its newest *suspect*: a job whose last attempts were lost too. A worker gets one suspect at a
time, until that has run twice as long as its lost attempts did.

Pure:       no I/O, clock or randomness.
Promise:    a job stays until it has ended; one result is recorded; a lane never has more than `at_once` leases, nor
            more than `rate` new ones in any period, and a queue keeps its total limits likewise; each lane with a job
            gets one lease before any gets a second.
Not given:  that a worker has stopped when its lease ends. A frozen one goes on when it wakes, until its next poll.
Checked by: tests/coordination/jobs/test_machine.py, test_total_limits.py, test_lane_limits.py
"""

from collections.abc import Callable, Sequence
from itertools import takewhile
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs import limits, messages, streams
from ropewalk.coordination.jobs.fifo import Fifo
from ropewalk.coordination.jobs.messages import (
    RELEASE_BYTES,
    Attempt,
    AttemptOutcome,
    AttemptResult,
    Changed,
    Enqueue,
    Enqueued,
    Issued,
    JobEnded,
    JobState,
    LeasedJob,
    Poll,
    Polled,
    QueueSettings,
    Reply,
    ScheduleView,
)
from ropewalk.coordination.jobs.named_pauses import named_pause_min_ms
from ropewalk.coordination.jobs.releases import NO_STAMPS, UNREADABLE, Releases, can_read, may_misread
from ropewalk.coordination.jobs.rivals import AMBIGUOUS, ambiguity_of
from ropewalk.coordination.jobs.state import (
    CANCELLATIONS,
    FAILED,
    HOLDS,
    IDS,
    JOB_ROWS,
    JOBS,
    LANE_ROWS,
    LANES,
    LANES_END,
    RETRYING,
    SLOTS,
    TIMERS,
    Catalog,
    Job,
    Lane,
    Lease,
    Queue,
    Worker,
    job_numbered,
    job_with_id,
    lane_key,
    run_counts_of,
)
from ropewalk.core.codec import checksum
from ropewalk.core.json_layouts import are_equal
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Event, Message
from ropewalk.core.refusals import Refused

_ENCODE: Final = msgspec.msgpack.Encoder().encode
_CANCELLATION_ROWS: Final = msgspec.msgpack.Decoder(tuple[Issued, int])
_FIELDS_BEFORE_5: Final = Job.__struct_fields__.index("nonce")
_FIELDS_BEFORE_6: Final = Job.__struct_fields__.index("run_number")
_FIELDS_BEFORE_7: Final = Job.__struct_fields__.index("tries")
_FIELDS_BEFORE_9: Final = Job.__struct_fields__.index("receipts")
_LANE_FIELDS_BEFORE_11: Final = Lane.__struct_fields__.index("limits")

# The kinds of timers.
_CANCELLATION: Final = b"c"
_DUE: Final = b"d"
_FORGET: Final = b"f"
_HOLDS: Final = b"h"
_LANE: Final = b"l"
_NEW_LIMITS: Final = b"n"
_TOTAL_RATE: Final = b"q"

_FORGETS: Final = b"f"
"""The suffix of a second row beside a kept cancellation, which says that it also deletes its job."""

_MS: Final = 10**6
_S: Final = 10**9
_TIME_MAX_NS: Final = 2**63 - 1
_JITTER_PERCENT: Final = 25
_DEFERRAL_MAX_NS: Final = 60 * _S

_END_EVENTS: Final = {state: f"job_{state}" for state in JobState}
_UNKNOWN: Final = Refused("unknown_job", "No job with this id is remembered.")
_FORGOTTEN: Final = "Forgotten by a command"
_LOST: Final = "The worker did not renew its lease. It may have been killed, frozen or cut off."
_REPLACED: Final = "The worker's process has ended, and another has taken its place."

Held = dict[str, dict[str, None]]
"""The ids of each worker's leases, in the order in which they were given."""


def timer_ns(key: bytes) -> int:
    """Return when the timer with this key is due."""
    return int.from_bytes(key[1:9])


def is_retention_timer(key: bytes) -> bool:
    """Return True if the timer with this key deletes an ended job."""
    return key[9:10] == _FORGET


def delayed_job_number(key: bytes) -> int:
    """Return the number of the job whose delay the timer with this key ends, or 0 for another kind of timer."""
    return int.from_bytes(key[10:18]) if key[9:10] == _DUE else 0


def timer_subject(key: bytes) -> bytes:
    """Return the key of a timer's job or lane, or empty bytes if it has neither."""
    if (kind := key[9:10]) in (_NEW_LIMITS, _CANCELLATION, _HOLDS, _TOTAL_RATE):
        return b""
    return key[10:] if kind == _LANE else JOBS + key[10:18]


def pause_ns(settings: QueueSettings, job: Job) -> int:
    """Return the pause after a job's latest failure. It doubles each time, and has jitter that a replay repeats."""
    doubled: int = min(settings.pause_ns << min(max(job.failures - 1, 0), 62), settings.pause_max_ns)
    draw = int.from_bytes(checksum(f"{job.id}/{job.last_attempt}".encode())[:2])
    return doubled + doubled * _JITTER_PERCENT * draw // (100 * 2**16)


class Transitions:
    """The changes of one record. Call `fire_timers`, then `apply` for each command, then `finish`.

    `added` and `ended` list the jobs' numbers, for tracing; `cause` is the command in progress, as in `Causes`.
    `record` has the partition's number and the record's position.
    """

    def __init__(self, store: OrderedStore, catalog: Catalog, held: Held, *, time_ns: int, version: int = 1) -> None:
        self._is_version_2, self._is_version_5 = version >= 2, version >= 5
        self._is_version_6 = version >= 6
        self._is_version_7 = version >= 7
        self._is_version_8 = version >= 8
        self._is_version_9 = version >= 9
        self._is_version_10 = version >= 10
        self._is_version_11 = version >= 11
        self._is_version_12 = version >= 12
        self.record = 0, 0
        self._sees_all_leases = True
        self._leases_in_bulk = True
        self._suspects: dict[str, Job | None] = {}
        self._blamed: dict[str, str] = {}
        self._store, self._catalog, self._held = store, catalog, held
        self._log_ns, self._now_ns = time_ns, time_ns + catalog.offset_ns
        self._lanes: dict[bytes, Lane] = {}
        self._were_ready: dict[str, bool] = {}
        self._lanes_passed = 0
        self._newer: tuple[bytes, ...] = ()
        self._last_stamp = self._polling_release = b""
        self.cause = 0
        self.sent: list[tuple[Message, int]] = []
        self.events: list[Event] = []
        self.added: list[tuple[int, int, int]] = []
        self.ended: list[int] = []

    def fire_timers(self) -> None:
        """End the delays, retentions and throttles that are due."""
        if self._catalog.is_rewound:
            self._rewind_schedules()
        start = self._catalog.next_timer
        if not start or timer_ns(start) > self._now_ns:
            return
        self._catalog.next_timer = b""
        rows = self._store.page(start, TIMERS + b"\xff", limit=limits.JOB_TIMERS_FIRED_MAX + 1)
        for index, (key, _) in enumerate(rows):
            if index == limits.JOB_TIMERS_FIRED_MAX or timer_ns(key) > self._now_ns:
                self._note_timer(key)
                return
            self._store.delete(key)
            self._fire(key[9:10], key[10:], timer_ns(key))

    def apply(self, command: messages.Command) -> Reply:
        """Apply one command, and return its reply."""
        match command:
            case Enqueue():
                return self._enqueue(command)
            case Poll():
                return self._poll(command)
            case messages.AppendItems():
                return self._append_items(command)
            case messages.DropStream(name, id_, steps):
                if steps is None:
                    streams.drop(self._store, name, id_)
                else:
                    streams.withdraw(self._store, name, id_, steps)
                    self.events.append(Event("stream_changed", f"{messages.ITEMS}{id_}"))
                return Changed(1)
            case messages.NoteArchived(position):
                return Changed(self._review_holds(position))
            case messages.Extend(ids, lease_ms):
                return self._each(ids, lambda job: self._extend(job, lease_ms))
            case messages.CancelJobs([id_], rivals=[_, *_] as rivals) if rival := self._known_rival(id_, rivals):
                return Changed(0, {id_: Refused(AMBIGUOUS, ambiguity_of(id_, rival))})
            case messages.CancelJobs(ids, forgets=True):
                return self._each(ids, self._erase)
            case messages.CancelJobs(ids, who, why):
                return self._each(ids, lambda job: self._cancel(job, who, why))
            case messages.RemoveJobs(ids):
                return self._each(ids, self._remove)
            case messages.RetryJobs(ids, who, why):
                return self._each(ids, lambda job: self._retry(job, _note("Retried", who, why)))
            case messages.PauseQueue(name, is_paused):
                if name not in self._catalog.queues:
                    return Refused("unknown_queue", f"There is no queue {name!r}.")
                self._queue(name).is_paused = is_paused
                return Changed(1)
            case messages.LimitLane(name, per, own):
                lane = self._lane_at(lane_key(name, per), name)
                lane.limits = None if own == messages.LaneLimits() else own
                self._offer(self._queue(name), lane)
                return Changed(1)
            case messages.Define():
                return self._define(command)
            case messages.Fire():
                return self._fire_schedule(command)
            case messages.FireNow(name, job):
                return self._fire_now(name, job)
            case messages.PauseSchedule(name, is_paused):
                return self._pause_schedule(name, is_paused)
            case messages.SplitQueue() | messages.AddShards():
                return Refused("invalid", "Only an operator's request can split off a queue.")

    def receive(self, command: messages.Command) -> Reply:
        """Apply a command that has come as a message."""
        return self.apply(command)

    def receive_in_order(self, command: Enqueue | messages.CancelJobs, issued: Issued) -> Reply:
        """Apply an app's message. A cancellation that changes nothing is kept for a start that it has overtaken."""
        reply = self.receive(command)
        if isinstance(command, messages.CancelJobs):
            for id_ in cast(Changed, reply).unchanged:
                self._keep_cancellation(key := CANCELLATIONS + checksum(id_.encode()), issued)
                if command.forgets and self._is_version_10:
                    self._keep_cancellation(key + _FORGETS, issued)
        elif row := self._store.get(key := CANCELLATIONS + checksum(command.id.encode())):
            forgets = bool(self._store.get(key + _FORGETS))
            if not issued.was_overtaken_by(_CANCELLATION_ROWS.decode(row)[0]):
                for each in (key, key + _FORGETS) if forgets else (key,):
                    self._store.delete(each)
            elif isinstance(reply, Changed) or (isinstance(reply, Enqueued) and reply.is_new):
                self.receive(messages.CancelJobs([command.id], messages.A_COMMAND, forgets=forgets))
        return reply

    def _keep_cancellation(self, key: bytes, issued: Issued) -> None:
        until_ns = self._now_ns + limits.CANCELLATION_KEPT_S * _S
        self._store.put(key, _ENCODE((issued, until_ns)))
        self._set_timer(until_ns, _CANCELLATION, key)

    def finish(self) -> None:
        """End the expired leases, store the lanes, and announce the queues that have become ready."""
        # After the commands, so that a result or a renewal that arrives with the end of an outage still counts.
        self._expire_leases()
        for key, lane in self._lanes.items():
            if lane.starts and not lane.wakes_ns:
                self._wake(lane, lane.starts[-1][0] + lane.rate(self._settings(lane.queue))[1])
            if lane.limits is not None:
                self._store.put(key, _ENCODE(lane))
            elif lane.waiting or lane.running or lane.starts or lane.has_turn:
                self._store.put(key, _ENCODE(msgspec.structs.astuple(lane)[:_LANE_FIELDS_BEFORE_11]))
            else:
                self._store.put(key, b"")
        for name, was_ready in self._were_ready.items():
            queue = self._catalog.queues[name]
            if queue.is_ready and not was_ready:
                self.events.append(Event("jobs_ready", f"{messages.READY}{name}"))
            elif queue.is_unused:
                del self._catalog.queues[name]

    # Jobs arrive.

    def _enqueue(self, command: Enqueue) -> Enqueued | Refused:
        known = job_with_id(self._store, command.id)
        is_resumed = command.options.is_resumed and self._is_version_10
        if known is not None and is_resumed:
            return Enqueued(command.id, is_new=False)
        reuse = command.options.reuse if self._is_version_6 else "same"
        own = self._catalog.queues.get(command.queue)
        if own and own.forgotten_until_ns and reuse == "same" and self._is_forgotten(own, command.id):
            return messages.KEY_IS_FORGOTTEN
        if known is not None and self._is_replaced(known, command, reuse):
            self._remove(known)
            known = None
        if known is not None:
            layout = command.layout if self._is_version_2 else ()
            if known.queue != command.queue or not are_equal(known.arguments, command.arguments, layout):
                return Refused("id_used", "This key was used before with other arguments. Use a new one.")
            if reuse == "new" and command.replaces_cancelled and self._is_version_9 and self._has_begun(known):
                # It may have read its rows before the enqueuing command changed them.
                known.successor = known.successor or replace(command, arguments=b"", layout=(), stamp=b"")
                self._save(known)
            return Enqueued(command.id, is_new=False)
        if command.queue not in self._catalog.queues and len(self._catalog.queues) >= limits.QUEUES_MAX:
            return Refused("full", f"There are {limits.QUEUES_MAX} queues already.")
        runs = 0
        if reuse != "same":
            key = run_counts_of(command.queue) + checksum(command.id.encode())
            if (runs := int.from_bytes(self._store.get(key) or b"") + 1) > 1 and reuse == "never":
                return messages.KEY_IS_SPENT
            self._store.put(key, runs.to_bytes(8))
        queue = self._queue(command.queue)
        queue.settings = queue.settings or command.settings
        number = self._catalog.jobs_added = self._catalog.jobs_added + 1
        job = Job(
            number, command.id, command.queue, command.arguments, command.per, command.priority, command.reply_to,
            self._now_ns, nonce=command.nonce or runs, stamp=command.stamp, run_number=runs if reuse == "new" else 0,
            start_id=command.options.start_id, context=command.options.context,
            after_archive=command.options.after_archive, tries=command.options.tries,
            receipts=command.options.receipts, last_attempt=int(is_resumed),
        )  # fmt: skip
        if command.stamp != self._last_stamp and command.stamp and self._is_version_5:
            self._last_stamp = command.stamp
            self._releases().add(command.stamp[:RELEASE_BYTES])
        self._store.put(IDS + job.id.encode(), number.to_bytes(8))
        self.added.append((number, max(command.due_ns, self._log_ns), self.cause))
        self._schedule(job, command.due_ns and command.due_ns + self._catalog.offset_ns, command.settings)
        return Enqueued(command.id, is_new=True)

    def _is_forgotten(self, queue: Queue, id_: str) -> bool:
        row = (queue.forgotten_until_ns or 0) > self._now_ns and self._store.get(_forgotten_key(queue.name, id_))
        return bool(row and _CANCELLATION_ROWS.decode(row)[1] > self._now_ns)

    def _known_rival(self, id_: str, rivals: Sequence[str]) -> str:
        """Return one of the `rivals` of a stored job that its queue has or remembers, or an empty text."""
        if (job := job_with_id(self._store, id_)) is not None:
            for each in rivals:
                has_run = self._store.get(run_counts_of(job.queue) + checksum(each.encode()))
                if has_run or self._store.get(_forgotten_key(job.queue, each)) or job_with_id(self._store, each):
                    return each
        return ""

    def _has_begun(self, job: Job) -> bool:
        return job.last_attempt > 0 or job.id in self._catalog.leases

    def _is_replaced(self, known: Job, command: Enqueue, reuse: messages.Reuse) -> bool:
        """Return True if a new job takes a known one's id. A dead letter keeps it, since it awaits a decision."""
        if reuse == "new" and known.state.has_ended and not _is_dead_letter(known):
            return not command.options.start_id or command.options.start_id != known.start_id
        if reuse == "never" or not (command.replaces_cancelled and self._is_version_2):
            return False
        lease = self._catalog.leases.get(known.id)
        return known.state is JobState.CANCELLED or bool(lease and lease.cancelled_by)

    def _schedule(self, job: Job, due_ns: int, senders: QueueSettings | None = None) -> None:
        """Store a job as delayed until `due_ns`. If that time has come, it is held, or waits in its lane."""
        queue = self._queue(job.queue)
        if due_ns > self._now_ns:
            job.due_ns = min(due_ns, _TIME_MAX_NS)
            queue.delayed += 1
            self._set_timer(job.due_ns, _DUE, job.number.to_bytes(8))
        elif self._needs_archive(job, queue, senders):
            job.due_ns, job.held_at = self._now_ns, self.record
            queue.delayed, queue.held = queue.delayed + 1, (queue.held or 0) + 1
            self._store.put(HOLDS + job.number.to_bytes(8), job.number.to_bytes(8))
        else:
            lane = self._lane(job)
            if job.priority not in lane.waiting:
                lane.waiting[job.priority] = Fifo(SLOTS + lane.key + job.priority.to_bytes(4, signed=True))
            job.due_ns = None
            job.slot = lane.waiting[job.priority].push(self._store, job.number.to_bytes(8))
            job.arrival = queue.arrivals.push(self._store, self._now_ns.to_bytes(8))
            self._offer(queue, lane)
        self._save(job)

    def _needs_archive(self, job: Job, queue: Queue, senders: QueueSettings | None = None) -> bool:
        """Return True if a job must be held. Its sender's settings count, since a deploy's `Define` may follow."""
        own = queue.settings
        if job.after_archive or (own and own.after_archive) or (senders and senders.after_archive):
            return not (job.is_archived or self._catalog.ignores_archive)
        return False

    def _review_holds(self, archived: int, start: bytes = HOLDS) -> int:
        """Release and count the jobs held up to a position, or for 0 those that have lost their `after_archive`."""
        count, rows = 0, self._store.page(start, HOLDS + b"\xff", limit=limits.JOB_TIMERS_FIRED_MAX)
        for job in filter(None, (job_numbered(self._store, int.from_bytes(number)) for _, number in rows)):
            partition, position = cast("tuple[int, int]", job.held_at)
            if partition != self.record[0]:
                position = cast(int, self._catalog.handover_position)
            job.is_archived = position <= archived
            if job.is_archived or not (archived or self._needs_archive(job, self._queue(job.queue))):
                self._dequeue(job)
                self._schedule(job, 0)
                count += 1
        if len(rows) == limits.JOB_TIMERS_FIRED_MAX:
            self._set_timer(self._now_ns, _HOLDS, archived.to_bytes(8) + rows[-1][0] + b"\0")
        return count

    def _offer(self, queue: Queue, lane: Lane) -> None:
        """Give a lane a turn if it has jobs and is within its limits. Otherwise a later change offers it again."""
        if lane.waiting and not lane.has_turn and not self._is_blocked(queue, lane):
            lane.has_turn = True
            queue.turns.push(self._store, lane.key)

    def _is_blocked(self, queue: Queue, lane: Lane) -> bool:
        """Return True if a limit allows the lane no start now. For a rate, set the timer that ends the wait."""
        settings = queue.settings
        if settings is None:
            return False
        if lane.room(settings) <= 0:
            return True
        until_ns = lane.throttled_until(settings, self._now_ns) if lane.starts else 0
        if until_ns and not 0 < lane.wakes_ns <= until_ns:
            self._wake(lane, until_ns)
        return until_ns > 0

    def _review_total_rate(self, queue: Queue) -> None:
        """Throttle a queue while its total rate is used up, and set the timer that ends the wait."""
        queue.review_total_rate(self._now_ns)
        if queue.throttled_until_ns:
            self._set_timer(queue.throttled_until_ns, _TOTAL_RATE, queue.name.encode())

    def _dequeue(self, job: Job) -> None:
        """Take a job that has no lease out of the place where it waits."""
        queue = self._queue(job.queue)
        if job.state is JobState.FAILED:
            queue.failed -= 1
            self._store.delete(FAILED + job.number.to_bytes(8))
        elif job.state is JobState.WAITING and job.due_ns is not None:
            queue.delayed -= 1
            if job.held_at is not None:
                queue.held = cast(int, queue.held) - 1
                self._store.delete(HOLDS + job.number.to_bytes(8))
            job.due_ns = job.held_at = None
        elif job.state is JobState.WAITING:
            lane = self._lane(job)
            lane.waiting[job.priority].remove(self._store, job.slot)
            if not lane.waiting[job.priority].count:
                del lane.waiting[job.priority]
            queue.arrivals.remove(self._store, job.arrival)

    # Workers.

    def _poll(self, poll: Poll) -> Polled:
        leases, until_ns = self._catalog.leases, self._now_ns + poll.lease_ms * _MS
        known = self._catalog.workers.get(poll.worker) if poll.worker and poll.number else None
        if known is not None and poll.number < known.last_poll:
            return Polled()
        is_repeat = known is not None and poll.number == known.last_poll
        if poll.lock and self._is_version_6:
            self._take_lock(poll)
        self._polling_release = poll.release
        self._newer = self._releases().newer_than(poll.release) if poll.release and self._is_version_5 else ()
        for claim in poll.claims if self._is_version_10 else ():
            # The parts of a divided poll all have its claims.
            if claim.queue in poll.queues:
                self._claim(claim, poll.worker, until_ns)
        refused = [(each.id, each.attempt) for each in poll.results if not self._record(poll.worker, each)]
        holding, jobs = set(poll.holding), []
        if ids := list(self._held.get(poll.worker, ())) if poll.worker else []:
            self._renew(leases[ids[0]], until_ns)
        for id_ in ids:
            lease = leases[id_]
            lease.until_ns = until_ns
            if (id_, lease.attempt) not in holding:
                job = self._job(lease.number)
                # The reply to the first copy of a repeated poll may have arrived, and its jobs may run.
                if poll.is_leaving or (lease.cancelled_by and not is_repeat):
                    self._end_attempt(job, AttemptOutcome.RELEASED)
                else:
                    jobs.append(self._leased(job, lease.attempt))
        stop = [
            (id_, attempt)
            for id_, attempt in poll.holding
            if (held := self._lease_of(poll.worker, id_, attempt)) is None or held.cancelled_by
        ]
        self._register(poll)
        if not is_repeat and not poll.is_leaving:
            self._lease_jobs(poll, jobs, until_ns)
        if not poll.release and (releases := self._catalog.releases):
            for each in [each for each in jobs if releases.types.get(each.queue) == b""]:
                jobs.remove(each)
                self._end_attempt(self._job(each.number), AttemptOutcome.RELEASED, error=NO_STAMPS, is_declined=True)
        if self._is_version_7 and self._catalog.releases:
            for each in [each for each in jobs if not self._can_read(poll, each)]:
                jobs.remove(each)
                self._end_attempt(self._job(each.number), AttemptOutcome.RELEASED, error=UNREADABLE, is_declined=True)
        return Polled(jobs, stop, refused)

    def _can_read(self, poll: Poll, job: LeasedJob) -> bool:
        return can_read(poll, job) and not (self._is_version_11 and may_misread(poll, job))

    def _claim(self, command: Enqueue, worker: str, until_ns: int) -> None:
        """Add a job whose first attempt has begun, and lease it. Its queue has no limits."""
        if job_with_id(self._store, command.id) is not None or isinstance(self._enqueue(command), Refused):
            return
        job = cast(Job, job_with_id(self._store, command.id))
        self._dequeue(job)
        self._save(job)
        self._lane(job).running += 1
        self._queue(job.queue).running += 1
        lease = self._catalog.leases[job.id] = Lease(job.number, 1, worker, self._now_ns, until_ns)
        self._held.setdefault(worker, {})[job.id] = None
        self._renew(lease, until_ns)

    def _take_lock(self, poll: Poll) -> None:
        """End the leases of a worker's predecessor. A late poll of that one doesn't take the lock back."""
        holders, workers = self._catalog.lock_holders or {}, self._catalog.workers
        if (last := holders.get(poll.lock)) is not None:
            if last == poll.worker or poll.worker in workers:
                return
            for id_ in list(self._held.get(last, ())):
                self._end_attempt(self._job(self._catalog.leases[id_].number), AttemptOutcome.LOST, error=_REPLACED)
            if last in workers:
                workers[last].queues = []
        present = {lock: each for lock, each in holders.items() if each in workers or each in self._held}
        self._catalog.lock_holders = present | {poll.lock: poll.worker}

    def _releases(self) -> Releases:
        releases = self._catalog.releases = self._catalog.releases or Releases()
        return releases

    def _queues_for(self, poll: Poll) -> Sequence[str]:
        releases, workers = self._catalog.releases, self._catalog.workers
        names: Sequence[str] = poll.queues
        if releases and releases.takers:
            names = releases.queues_for(poll, lambda name: name in workers and bool(workers[name].queues))
        if withheld := self._withheld_from(poll):
            names = [each for each in names if each not in withheld]
        return names

    def _withheld_from(self, poll: Poll) -> list[str]:
        # In a rolling deploy, the queue has the earlier code's limits until a new node leads it.
        withheld = []
        for declared in poll.limited if self._is_version_11 else ():
            queue = self._catalog.queues.get(declared.name)
            if queue and queue.settings and not queue.settings.keeps_limits_of(declared):
                withheld.append(declared.name)
        return withheld

    def _register(self, poll: Poll) -> None:
        """Note which queues a worker can run, and forget the workers that are silent."""
        workers = self._catalog.workers
        workers.pop(poll.worker, None)
        while workers and next(iter(workers.values())).seen_ns + limits.WORKER_LISTED_S * _S < self._now_ns:
            del workers[next(iter(workers))]
        if len(workers) < limits.WORKERS_MAX:
            workers[poll.worker] = Worker([] if poll.is_leaving else poll.queues, self._now_ns, poll.number)
        own, releases = self._withheld_from(poll), self._catalog.releases
        if own or (releases and releases.withheld):
            releases = self._releases()
            withheld = (releases.withheld or {}) | {poll.worker: own}
            releases.withheld = {name: each for name, each in withheld.items() if each and name in workers}

    def _lease_jobs(self, poll: Poll, jobs: list[LeasedJob], until_ns: int) -> None:
        """Add new leases to `jobs`: the highest priority first, and among equals the queue served longest ago."""
        known = self._catalog.queues
        queues = [self._queue(name) for name in self._queues_for(poll) if name in known and known[name].is_ready]
        size = sum(len(job.arguments) + len(job.stamp) + len(job.context) + len(job.receipts) for job in jobs)
        taken = {*poll.holding, *((each.id, each.attempt) for each in poll.results)}
        while len(jobs) < poll.limit and size < limits.POLL_BYTES and len(self._catalog.leases) < limits.RUNNING_MAX:
            turns = [(queue, lane) for queue in queues if (lane := self._next_lane(queue)) is not None]
            if not turns:
                return
            queues = [queue for queue, _ in turns]
            queue, lane = max(turns, key=lambda turn: (max(turn[1].waiting), -turn[0].served))
            if len(turns) == queue.turns.count == 1 and self._leases_in_bulk and not poll.is_standing:
                size = self._lease_in_bulk(queue, lane, poll, jobs, size, until_ns, taken)
                if size >= limits.POLL_BYTES:
                    return
            job = self._job(int.from_bytes(lane.waiting[max(lane.waiting)].first(self._store)))
            if jobs and len(job.arguments) + len(job.context) + len(job.receipts) > limits.POLL_BYTES:
                return
            if poll.is_standing and (job.last_attempt or (job.tries or self._settings(job.queue).tries) == 1):
                return
            if self._is_version_2 and job.attempts and poll.worker and _is_suspect(job):
                if self._lanes_passed == limits.LANES_VISITED_MAX:
                    return
                if self._defer(job, poll.worker):
                    self._lanes_passed += 1
                    continue
                self._suspects[poll.worker] = job
            jobs.append(self._lease(job, queue, lane, poll.worker, until_ns, taken))
            size += len(job.arguments) + len(job.stamp) + len(job.context) + len(job.receipts)

    def _lease_in_bulk(
        self,
        queue: Queue,
        lane: Lane,
        poll: Poll,
        jobs: list[LeasedJob],
        size: int,
        until_ns: int,
        taken: set[tuple[str, int]],
    ) -> int:
        """Lease first attempts from the only lane with a turn, and return the new size of all arguments.

        The result is that of `_lease` for each. The job that reaches a limit or empties a list is left to that.
        """
        store, catalog, leases = self._store, self._catalog, self._catalog.leases
        waiting, settings = lane.waiting[max(lane.waiting)], cast(QueueSettings, queue.settings)
        room = min(waiting.count, poll.limit - len(jobs), limits.RUNNING_MAX - len(leases), lane.room(settings))
        if settings.total_at_once:
            room = min(room, settings.total_at_once - queue.running)
        ids, worker, now_ns = dict[str, None](), poll.worker, self._now_ns
        for _ in range(0 if lane.rate(settings)[0] or settings.total_rate else room - 1):
            job = JOB_ROWS.decode(store.get(JOBS + waiting.first(store)) or b"")
            if job.last_attempt or size >= limits.POLL_BYTES or (job.id, 1) in taken:
                break
            job_bytes = len(job.arguments) + len(job.context) + len(job.receipts)
            if job_bytes > limits.POLL_BYTES:
                break
            waiting.remove(store, job.slot)
            queue.arrivals.remove(store, job.arrival)
            lease = leases[job.id] = Lease(job.number, 1, worker, now_ns, until_ns)
            ids[job.id] = None
            jobs.append(self._leased(job, 1))
            size += job_bytes + len(job.stamp)
        if count := len(ids):
            self._held.setdefault(worker, {}).update(ids)
            self._renew(lease, until_ns)
            lane.running += count
            queue.running += count
            queue.served = catalog.leases_given = catalog.leases_given + count
            queue.turns.requeue_only_entry(store, times=count)
        return size

    def _defer(self, job: Job, worker: str) -> bool:
        """Delay a suspect and return True, if the worker has another one that is not cleared yet."""
        if (other := self._suspect_of(worker)) is None:
            return False
        ran_ns = self._now_ns - self._catalog.leases[other.id].began_ns
        if ran_ns > 2 * max(cast(int, each.ended_ns) - each.began_ns for each in _losses(other)):
            return False
        # Spread out, so that short suspects follow each other closely, and a long one causes few records.
        span_ns = min(max(ran_ns, _S), _DEFERRAL_MAX_NS)
        self._dequeue(job)
        self._schedule(
            job, self._now_ns + 1 + int.from_bytes(checksum(b"%d/%d" % (job.number, self._now_ns))) % span_ns
        )
        return True

    def _suspect_of(self, worker: str) -> Job | None:
        """Return the newest suspect that a worker holds."""
        if worker not in self._suspects:
            leases = (self._catalog.leases[id_] for id_ in reversed(self._held.get(worker, {})))
            jobs = (self._job(each.number) for each in leases if each.attempt > limits.LOSSES_SUSPECT)
            self._suspects[worker] = next(filter(_is_suspect, jobs), None)
        return self._suspects[worker]

    def _is_blamed(self, job: Job) -> bool:
        """Return True if the loss of this job's lease uses a try."""
        worker = self._catalog.leases[job.id].worker
        if not (self._is_version_2 and worker):
            return True
        # Decided before the first of the worker's leases is released.
        if worker not in self._blamed:
            is_alone = self._sees_all_leases and len(self._held[worker]) == 1
            blamed = job if is_alone else self._suspect_of(worker)
            self._blamed[worker] = "" if blamed is None else blamed.id
        return self._blamed[worker] == job.id

    def _next_lane(self, queue: Queue) -> Lane | None:
        """Return the lane whose turn it is, after passing over those that are empty or at a limit."""
        while queue.turns.count and not queue.is_at_total_limit:
            lane = self._lane_at(queue.turns.first(self._store), queue.name)
            if lane.waiting and not self._is_blocked(queue, lane):
                return lane
            if self._lanes_passed == limits.LANES_VISITED_MAX:
                break
            self._lanes_passed += 1
            self._end_turn(queue, lane)
        return None

    def _end_turn(self, queue: Queue, lane: Lane) -> None:
        queue.turns.remove(self._store, queue.turns.head)
        lane.has_turn = False

    def _lease(
        self, job: Job, queue: Queue, lane: Lane, worker: str, until_ns: int, taken: set[tuple[str, int]]
    ) -> LeasedJob:
        self._dequeue(job)
        lane.running += 1
        queue.running += 1
        queue.served = self._catalog.leases_given = self._catalog.leases_given + 1
        if queue.settings is not None:
            lane.count_start(queue.settings, self._now_ns)
        if queue.settings is not None and queue.settings.total_rate:
            queue.count_start(queue.settings, self._now_ns)
            self._review_total_rate(queue)
        self._end_turn(queue, lane)
        self._offer(queue, lane)
        # The worker may still run a deleted job with this id, whose result must not count for this one.
        attempt = job.last_attempt + 1
        while (job.id, attempt) in taken:
            attempt += 1
        lease = self._catalog.leases[job.id] = Lease(job.number, attempt, worker, self._now_ns, until_ns)
        self._held.setdefault(worker, {})[job.id] = None
        self._renew(lease, until_ns)
        return self._leased(job, lease.attempt)

    def _leased(self, job: Job, attempt: int) -> LeasedJob:
        incarnation = job.incarnation if self._is_version_5 else None
        return LeasedJob(
            job.id,
            job.queue,
            job.arguments,
            attempt,
            job.number,
            incarnation=incarnation,
            stamp=job.stamp,
            newer=self._newer,
            run_number=job.run_number,
            context=job.context,
            receipts=job.receipts,
        )

    def _renew(self, lease: Lease, until_ns: int) -> None:
        lease.until_ns = until_ns
        self._catalog.next_expiry_ns = min(self._catalog.next_expiry_ns or until_ns, until_ns)

    def _extend(self, job: Job, lease_ms: int) -> Refused | None:
        lease = self._catalog.leases.get(job.id)
        if lease is None or lease.worker:
            return Refused("not_leased", "The lease of this job has ended.")
        self._renew(lease, self._now_ns + lease_ms * _MS)
        return None

    def _append_items(self, command: messages.AppendItems) -> Changed | Refused:
        lease = self._catalog.leases.get(command.job)
        if lease is not None and lease.attempt == command.attempt and command.job_number in (0, lease.number):
            number = lease.number
        elif lease is None and command.step and command.job_number and not self._sees_all_leases:
            # Only the order of attempts fences a job in another partition.
            number = command.job_number
        else:
            return streams.SUPERSEDED
        if command.reply_to and not streams.exists(self._store, command.queue, command.id):
            begun = messages.StreamBegun(command.queue, command.id)
            self.sent.append((Message(command.reply_to, _ENCODE(begun)), self.cause))
        self.events.append(Event("stream_changed", f"{messages.ITEMS}{command.id}"))
        return streams.append(self._store, command, job_number=number, now_ns=self._now_ns) or Changed(1)

    def _lease_of(self, worker: str, id_: str, attempt: int) -> Lease | None:
        lease = self._catalog.leases.get(id_)
        return lease if lease is not None and lease.attempt == attempt and lease.worker == worker else None

    def _record(self, worker: str, report: AttemptResult) -> bool:
        """Record an attempt's result. Return False if it is refused: a repeat of a recorded one is not."""
        if (lease := self._lease_of(worker, report.id, report.attempt)) is not None:
            leased = self._job(lease.number)
            leased.result_stamp = report.stamp if self._is_version_5 else b""
            if report.receipts and self._is_version_9:
                leased.receipts = report.receipts
            self._end_attempt(
                leased, report.outcome, result=report.result, error=report.error, is_declined=report.is_declined,
                is_final=report.is_final and self._is_version_7,
                pause_ms=report.pause_ms if self._is_version_8 else None,
            )  # fmt: skip
            return True
        job = job_with_id(self._store, report.id)
        return job is None or any(
            (each.number, each.worker, each.outcome) == (report.attempt, worker, report.outcome)
            for each in job.attempts
        )

    def _expire_leases(self) -> None:
        catalog = self._catalog
        if catalog.next_expiry_ns is not None and (catalog.next_expiry_ns <= self._now_ns or not catalog.leases):
            expired = [each for each in catalog.leases.values() if each.until_ns <= self._now_ns]
            for lease in expired[: limits.JOB_TIMERS_FIRED_MAX]:
                self._end_attempt(self._job(lease.number), AttemptOutcome.LOST, error=_LOST)
            catalog.next_expiry_ns = min((each.until_ns for each in catalog.leases.values()), default=None)

    def _release(self, job: Job) -> Lease:
        """End a job's lease, and return it."""
        lease, queue, lane = self._catalog.leases.pop(job.id), self._queue(job.queue), self._lane(job)
        del self._held[lease.worker][job.id]
        self._suspects.pop(lease.worker, None)
        if not self._held[lease.worker]:
            del self._held[lease.worker]
        lane.running -= 1
        queue.running -= 1
        self._offer(queue, lane)
        return lease

    def _end_attempt(
        self,
        job: Job,
        outcome: AttemptOutcome,
        *,
        result: bytes = b"",
        error: str = "",
        is_declined: bool = False,
        is_final: bool = False,
        pause_ms: int | None = None,
    ) -> None:
        uses_try = outcome is not AttemptOutcome.LOST or self._is_blamed(job)
        lease = self._release(job)
        job.last_attempt = lease.attempt
        job.attempts = job.attempts and _with_room(job.attempts)
        if self._is_version_7 and len(job.attempts) >= limits.TRIES_DEFAULT:
            job.attempts = _without_repeated_frames(job.attempts, error)
        job.attempts += (Attempt(lease.attempt, lease.worker, lease.began_ns, self._now_ns, outcome, error),)
        job.result = result
        if lease.cancelled_by == _FORGOTTEN:
            job.note = _FORGOTTEN
        if outcome is AttemptOutcome.DONE:
            self._queue(job.queue).done += 1
            self._end(job, JobState.DONE)
        elif outcome is AttemptOutcome.REJECTED:
            self._end(job, JobState.REJECTED)
        elif lease.cancelled_by:
            job.note = lease.cancelled_by
            self._end(job, JobState.CANCELLED)
        elif is_declined and self._is_version_5:
            self._releases().decline(job.queue, job.id, error, self._polling_release)
            self._schedule(job, self._now_ns + min(lease.attempt, limits.DECLINED_PAUSE_MAX_S) * _S)
        elif outcome is AttemptOutcome.RELEASED:
            self._schedule(job, 0)
        elif self._is_version_12 and not (uses_try or job.failures) and len(_losses(job)) == 1:
            # Nothing speaks against this job, and it has already waited for its lease to end.
            self._schedule(job, 0)
        else:
            settings = self._settings(job.queue)
            job.failures += uses_try
            is_fatal = self._is_version_2 and len(_losses(job)) >= limits.LOSSES_MAX
            tries = job.tries or settings.tries
            if is_final or (uses_try and tries and (job.failures >= tries or is_fatal)):
                self._end(job, JobState.FAILED)
            else:
                if job.failures and self._is_version_7:
                    self._set_retrying(job, is_retrying=True)
                if pause_ms is not None:
                    if self._is_version_11 and settings.outlasts_outages and not job.tries:
                        pause_ms = max(pause_ms, named_pause_min_ms(tries - job.failures, job.id))
                    self._schedule(job, self._now_ns + pause_ms * _MS)
                else:
                    # A lease without a name is given back by shortening it, so its holder has chosen the pause.
                    self._schedule(job, self._now_ns + pause_ns(settings, job) if lease.worker else 0)

    def _set_retrying(self, job: Job, *, is_retrying: bool) -> None:
        """Add a job to the index of retrying ones, or remove it. Failures before version 7 have added none."""
        number = job.number.to_bytes(8)
        if is_retrying != bool(self._store.get(RETRYING + number)):
            self._store.put(RETRYING + number, number if is_retrying else b"")
            queue = self._queue(job.queue)
            queue.retrying = (queue.retrying or 0) + (1 if is_retrying else -1)

    # Jobs end.

    def _end(self, job: Job, state: JobState) -> None:
        job.state, job.ended_ns = state, self._now_ns
        if job.failures:
            self._set_retrying(job, is_retrying=False)
        if (
            (releases := self._catalog.releases)
            and releases.declined
            and job.id in releases.declined.get(job.queue, ())
        ):
            del releases.declined[job.queue]
        self.events.append(Event(_END_EVENTS[state], f"{messages.ENDED}{job.id}"))
        self.ended.append(job.number)
        if job.reply_to:
            error = job.note if state is JobState.CANCELLED else job.attempts[-1].error
            ended = JobEnded(job.id, state, job.result, error, job.failures, job.result_stamp or msgspec.UNSET)
            if job.receipts and state is JobState.FAILED:
                ended = replace(ended, receipts=job.receipts)
            self.sent.append((Message(job.reply_to, _ENCODE(ended)), -job.number))
        # Once its run is deleted, nothing could forget a step's job.
        kept_ns = self._brief_retention_ns(job) if job.reply_to else self._settings(job.queue).kept_ns
        # The sender of a job with `reply_to` deals with its failure.
        if state is JobState.FAILED and not job.reply_to:
            self._queue(job.queue).failed += 1
            self._store.put(FAILED + job.number.to_bytes(8), job.queue.encode())
        elif job.successor is not None:
            self._forget(job)
            self._enqueue(replace(job.successor, arguments=job.arguments, stamp=job.stamp))
            return
        elif kept_ns and job.note != _FORGOTTEN:
            self._set_timer(self._now_ns + kept_ns, _FORGET, job.number.to_bytes(8) + self._now_ns.to_bytes(8))
        else:
            self._forget(job)
            return
        self._save(job)

    def _brief_retention_ns(self, job: Job) -> int:
        kept_ns = self._settings(job.queue).kept_ns
        return min(kept_ns, limits.JOBS_KEPT_S * _S) if self._is_version_10 else kept_ns

    def _cancel(self, job: Job, who: str, why: str) -> Refused | None:
        note = _note("Cancelled", who, why)
        # An operator who discards a dead letter doesn't mean the work that waits behind it.
        if job.successor is not None and (who == messages.A_COMMAND or not _is_dead_letter(job)):
            job.successor = None
            self._save(job)
        if (lease := self._catalog.leases.get(job.id)) is not None:
            # The lease stays until the worker has stopped, so that `at_once` holds.
            lease.cancelled_by = _FORGOTTEN if lease.cancelled_by == _FORGOTTEN else note
        elif job.state is JobState.WAITING or _is_dead_letter(job):
            self._dequeue(job)
            job.note = note
            self._end(job, JobState.CANCELLED)
        else:
            return Refused("ended", f"The job is {job.state}.")
        return None

    def _erase(self, job: Job) -> None:
        """Cancel a job, and delete it now, or once its worker has stopped."""
        if not job.reply_to:
            until_ns = self._queue(job.queue).forgotten_until_ns = self._now_ns + self._brief_retention_ns(job)
            self._store.put(key := _forgotten_key(job.queue, job.id), _ENCODE((Issued(), until_ns)))
            self._set_timer(until_ns, _CANCELLATION, key)
        self._cancel(job, messages.A_COMMAND, "")
        if (lease := self._catalog.leases.get(job.id)) is None:
            self._forget(job)
        else:
            lease.cancelled_by = _FORGOTTEN

    def _retry(self, job: Job, note: str) -> Refused | None:
        if self._is_version_7 and job.failures and not job.state.has_ended:
            self._end_pause(job, note)
            return None
        if job.reply_to:
            return Refused("is_step", "This job is a step of a workflow, which has dealt with its end.")
        if not job.state.has_ended or job.state is JobState.DONE:
            state = JobState.RUNNING if job.id in self._catalog.leases else job.state
            return Refused("not_failed", f"The job is {state}. Only a failed, rejected or cancelled one is retried.")
        self._dequeue(job)
        job.state, job.ended_ns, job.failures, job.note = JobState.WAITING, None, 0, note
        job.is_archived = False
        self._schedule(job, 0)
        return None

    def _end_pause(self, job: Job, note: str) -> None:
        """Make a retrying job due now, unless it is already. It keeps the tries that it has used."""
        if job.due_ns is not None and job.held_at is None:
            self._dequeue(job)
            job.note = note
            self._schedule(job, 0)

    def _remove(self, job: Job) -> None:
        if job.failures:
            self._set_retrying(job, is_retrying=False)
        if job.id in self._catalog.leases:
            self._release(job)
        elif job.state is JobState.WAITING or _is_dead_letter(job):
            self._dequeue(job)
        self.ended.append(job.number)
        self._forget(job)

    def _forget(self, job: Job) -> None:
        self._store.delete(JOBS + job.number.to_bytes(8))
        self._store.delete(IDS + job.id.encode())
        if self._is_version_9 and not job.reply_to:
            streams.drop(self._store, job.queue, job.id)

    def _each(self, ids: Sequence[str], change: Callable[[Job], Refused | None]) -> Changed:
        """Change each job that exists, and count the changes."""
        unchanged = {}
        for id_ in dict.fromkeys(ids):
            job = job_with_id(self._store, id_)
            if refusal := _UNKNOWN if job is None else change(job):
                unchanged[id_] = refusal
        return Changed(len(set(ids)) - len(unchanged), unchanged)

    # Definitions and schedules.

    def _define(self, command: messages.Define) -> Changed:
        defined = {settings.name: settings for settings in command.queues}
        if command.release and self._is_version_12:
            self._releases().descend(command.release, command.newer, command.deployed)
        if command.release and self._is_version_5:
            self._releases().define(command.release, command.types)
        for name in [*self._catalog.queues, *defined]:
            queue = self._queue(name)
            if queue.arrivals.count and _limits_of(queue.settings) != _limits_of(defined.get(name, queue.settings)):
                self._set_timer(self._now_ns, _NEW_LIMITS, LANES)
            # Jobs that wait keep their rules: a worker may have a function that the nodes lack.
            queue.settings = defined.get(name) or (
                None if replace(queue, settings=None).is_unused else queue.settings
            )
            self._review_total_rate(queue)
        self._catalog.ignores_archive = command.ignores_archive or msgspec.UNSET
        if any(each.held for each in self._catalog.queues.values()):
            self._review_holds(0)
        known, self._catalog.schedules = self._catalog.schedules, {}
        for settings in command.schedules:
            before = known.get(settings.name) or ScheduleView(settings, self._log_ns)
            has_same_times = (before.settings.cron, before.settings.tz) == (settings.cron, settings.tz)
            through_ns = before.through_ns if has_same_times else max(before.through_ns, self._log_ns)
            self._catalog.schedules[settings.name] = replace(before, settings=settings, through_ns=through_ns)
        return Changed(len(defined) + len(command.schedules))

    def _offer_lanes(self, start: bytes) -> None:
        """Give a turn to the lanes from `start` on that only earlier limits have blocked."""
        rows = self._store.page(start, LANES_END, limit=limits.LANES_VISITED_MAX)
        for key, _ in rows:
            lane = self._lane_at(key, "")
            self._offer(self._queue(lane.queue), lane)
        if len(rows) == limits.LANES_VISITED_MAX:
            self._set_timer(self._now_ns, _NEW_LIMITS, rows[-1][0] + b"\0")

    def _rewind_schedules(self) -> None:
        """Move the cursors that are now in the future back to the present. Times that are past don't run again."""
        self._catalog.is_rewound = False
        for name, schedule in self._catalog.schedules.items():
            self._catalog.schedules[name] = replace(schedule, through_ns=min(schedule.through_ns, self._log_ns))

    def _fire_schedule(self, fire: messages.Fire) -> Changed | Refused:
        name = fire.settings.name
        schedule = self._catalog.schedules.get(name)
        if (
            schedule is None
            or schedule.is_paused
            or (schedule.settings, schedule.through_ns) != (fire.settings, fire.after_ns)
        ):
            return Refused("outdated", f"The schedule {name} has changed, or has fired already.")
        if not fire.after_ns < fire.through_ns <= self._log_ns:
            return Refused("early", f"The schedule {name} is not due yet by the log's clock.")
        fired = [job for job in fire.jobs if isinstance(self._enqueue(job), Enqueued)]
        if fired:
            schedule = replace(schedule, last_due_ns=fire.due_ns, last_job=fired[-1].id)
        skipped = schedule.skipped + fire.skipped + len(fire.jobs) - len(fired)
        self._catalog.schedules[name] = replace(schedule, through_ns=fire.through_ns, skipped=skipped)
        return Changed(len(fired))

    def _fire_now(self, name: str, job: Enqueue) -> Enqueued | Refused:
        if (schedule := self._catalog.schedules.get(name)) is None:
            return _no_schedule(name)
        reply = self._enqueue(job)
        if isinstance(reply, Enqueued) and reply.is_new:
            self._catalog.schedules[name] = replace(schedule, last_due_ns=self._log_ns, last_job=job.id)
        return reply

    def _pause_schedule(self, name: str, is_paused: bool) -> Changed | Refused:
        if (schedule := self._catalog.schedules.get(name)) is None:
            return _no_schedule(name)
        through_ns = max(schedule.through_ns, self._log_ns) if schedule.is_paused else schedule.through_ns
        self._catalog.schedules[name] = replace(schedule, is_paused=is_paused, through_ns=through_ns)
        return Changed(1)

    # Timers are never deleted: one that no longer matches its job or lane does nothing.

    def _set_timer(self, time_ns: int, kind: bytes, subject: bytes) -> None:
        key = TIMERS + min(time_ns, _TIME_MAX_NS).to_bytes(8) + kind + subject
        self._store.put(key, b"1")
        self._note_timer(key)

    def _note_timer(self, key: bytes) -> None:
        if not b"" < self._catalog.next_timer <= key:
            self._catalog.next_timer = key

    def _wake(self, lane: Lane, time_ns: int) -> None:
        lane.wakes_ns = time_ns
        self._set_timer(time_ns, _LANE, lane.key)

    def _fire(self, kind: bytes, subject: bytes, time_ns: int) -> None:
        if kind == _NEW_LIMITS:
            self._offer_lanes(subject)
        elif kind == _TOTAL_RATE:
            if (name := subject.decode()) in self._catalog.queues:
                self._review_total_rate(self._queue(name))
        elif kind == _HOLDS:
            self._review_holds(int.from_bytes(subject[:8]), subject[8:])
        elif kind == _CANCELLATION:
            if (row := self._store.get(subject)) and _CANCELLATION_ROWS.decode(row)[1] == time_ns:
                self._store.delete(subject)
        elif kind == _LANE:
            lane = self._lane_at(subject, "")
            if lane.wakes_ns == time_ns:
                lane.wakes_ns = 0
                lane.throttled_until(self._settings(lane.queue), self._now_ns)
                self._offer(self._queue(lane.queue), lane)
            elif not lane.queue:
                del self._lanes[subject]
        elif (job := job_numbered(self._store, int.from_bytes(subject[:8]))) is not None:
            if kind == _DUE and job.due_ns == time_ns:
                self._dequeue(job)
                self._schedule(job, 0)
            elif kind == _FORGET and job.ended_ns == int.from_bytes(subject[8:]) and not _is_dead_letter(job):
                self._forget(job)

    # Rows.

    def _job(self, number: int) -> Job:
        return JOB_ROWS.decode(self._store.get(JOBS + number.to_bytes(8)) or b"")

    def _save(self, job: Job) -> None:
        row: object
        if self._is_version_9:
            row = job
        elif self._is_version_7:
            row = msgspec.structs.astuple(job)[:_FIELDS_BEFORE_9]
        elif self._is_version_6:
            row = msgspec.structs.astuple(job)[:_FIELDS_BEFORE_7]
        else:
            row = msgspec.structs.astuple(job)[: _FIELDS_BEFORE_6 if self._is_version_5 else _FIELDS_BEFORE_5]
        self._store.put(JOBS + job.number.to_bytes(8), _ENCODE(row))

    def _queue(self, name: str) -> Queue:
        """Return a queue that is about to change, and create it if it is new."""
        queue = self._catalog.queues.get(name) or self._catalog.queues.setdefault(name, Queue.named(name))
        if name not in self._were_ready:
            self._were_ready[name] = queue.is_ready
        return queue

    def _settings(self, name: str) -> QueueSettings:
        return self._queue(name).settings or QueueSettings(name)

    def _lane(self, job: Job) -> Lane:
        return self._lanes.get(key := lane_key(job.queue, job.per)) or self._lane_at(key, job.queue)

    def _lane_at(self, key: bytes, queue: str) -> Lane:
        """Return a lane, which `finish` stores."""
        if key not in self._lanes:
            row = self._store.get(key)
            self._lanes[key] = Lane(key, queue) if row is None else LANE_ROWS.decode(row)
        return self._lanes[key]


def _forgotten_key(queue: str, id_: str) -> bytes:
    """Return the key of the row that keeps an id used. It has the form and the timer of a cancellation."""
    return run_counts_of(queue) + checksum(id_.encode()) + b"f"


def _is_dead_letter(job: Job) -> bool:
    return job.state is JobState.FAILED and not job.reply_to


def _losses(job: Job) -> list[Attempt]:
    """Return the attempts that named workers have lost since a job last ran to its end."""
    ended = (each for each in reversed(job.attempts) if each.outcome is not AttemptOutcome.RELEASED)
    return list(takewhile(lambda each: each.outcome is AttemptOutcome.LOST and each.worker, ended))


def _is_suspect(job: Job) -> bool:
    return len(_losses(job)) >= limits.LOSSES_SUSPECT


def _limits_of(settings: QueueSettings | None) -> tuple[int, int, int]:
    return (0, 0, 0) if settings is None else (settings.at_once, settings.rate, settings.rate_period_ns)


def _with_room(attempts: tuple[Attempt, ...]) -> tuple[Attempt, ...]:
    """Return attempts with room for one more. Those that were handed back are dropped first, then the oldest."""
    if len(attempts) < limits.TRIES_MAX:
        return attempts
    dropped = next((each for each in attempts if each.outcome is AttemptOutcome.RELEASED), attempts[0])
    return tuple(each for each in attempts if each is not dropped)


def _without_repeated_frames(attempts: tuple[Attempt, ...], error: str) -> tuple[Attempt, ...]:
    """Return attempts without the last one's traceback, if the next error has it too. Each failure rewrites all."""
    summary, _, frames = attempts[-1].error.partition("\n")
    if frames != error.partition("\n")[2]:
        return attempts
    return (*attempts[:-1], replace(attempts[-1], error=summary))


def _note(action: str, who: str, why: str) -> str:
    return f"{action}{f' by {who}' if who else ''}{f': {why}' if why else ''}"


def _no_schedule(name: str) -> Refused:
    return Refused("unknown_schedule", f"There is no schedule {name!r}.")
