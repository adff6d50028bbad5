"""The leader's order of calls, which lets attempts read the clock.

An attempt that has read the clock is valid only at that very time, and the log's time never goes back. So a sender
first reserves a place in the queue, and gets the leader's time. The log's time stands there until the batch has
arrived and run. Meanwhile later calls are held, since none may see a time before it began.

    time        10         11              12             13
    sender 1    reserve ────────────────── send
    sender 2               reserve, send
    leader                 hold 11         run 10, 11

Only the leader's clock counts. Nothing is held while no function reads the clock.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from itertools import count, groupby
from operator import attrgetter
from typing import Any, Final, cast

import msgspec
from opentelemetry import trace

from ropewalk.app.node.optimistic.messages import Ticket, Verdict
from ropewalk.app.node.optimistic.validation import AttemptedRequests, add_batch
from ropewalk.app.state_machine.execution.evaluation import AppEvaluation
from ropewalk.app.state_machine.state import AppState
from ropewalk.core.chain import Position
from ropewalk.core.deduplication import Reply
from ropewalk.core.machine import Failure, Request
from ropewalk.core.partition import Partition
from ropewalk.core.proposal import Proposal
from ropewalk.core.trace_context import Traced, runs_of
from ropewalk.errors import RopewalkError
from ropewalk.host.linger import Linger
from ropewalk.net.request_batcher import BATCH_REQUESTS_MAX
from ropewalk.net.resilience.admission import Priority
from ropewalk.net.resilience.limits import ADMISSION_FLOOR
from ropewalk.observability.traces import CONTEXTS_ONLY, Step, is_tracing
from ropewalk.runtime.partition.calls import Bounds, Call, CallQueue, error_of
from ropewalk.runtime.partition.evaluator import Evaluator
from ropewalk.runtime.partition.group_commit import PEAK_MAX
from ropewalk.runtime.partition.inbox import Arrival
from ropewalk.runtime.service.handles import Answers

HOLD_MAX_S: Final = 0.15
"""How long a reservation counts. A sender that is killed or stopped delays the other calls once, by this much."""

_TIMER_RETRY_S: Final = 0.01
"""How often a timer that is due by the clock checks whether the log's time has reached it."""

_SENDER_S: Final = 2.0
"""How long after its last batch a sender counts for the leader's limits."""

_DEMAND_S: Final = 0.5
"""How long a sender's report of a backlog holds."""

_OWN_SHARE: Final = 0.7
"""The leader's own calls for each call of one waiting sender. Two senders and their leader are then equally busy."""

_SATURATED: Final = 0.9
"""The load from which the leader keeps to that share. The load is a moving average, and only approaches 1."""

_EXCESS_S: Final = 0.1
"""How long after a record the leader's own calls still wait for the senders' calls, which may never come."""

_TICKET_RUNS: Final = 2**31
"""The first run number for tickets. A record's own runs have lower ones."""


class BatchCall(Call, eq=False):
    """A call of `AttemptedRequests`. Each that fails has its own error in place of a reply."""

    def settle(
        self,
        replies: Sequence[Reply | Failure],
        position: Position,
        errors: Mapping[Failure, BaseException] | None = None,
    ) -> None:
        outcomes: Any = replies
        if Failure in map(type, replies):
            outcomes = [error_of([each], errors) if isinstance(each, Failure) else each for each in replies]
        self.answer(Answers(outcomes, position))


class _Reservation(msgspec.Struct, eq=False):
    """A ticket's place in the queue. It gets its batch's `call`, and has the calls that arrive `behind` it."""

    time_ns: int
    expiry: asyncio.TimerHandle
    call: Call | None = None
    behind: list[Call] = []


def last_run_id(applied: Position, ticket_number: int) -> int:
    """Return the id before a ticket's runs. Theirs are unique, and below those of the leader's later runs."""
    return max(applied - 1, 0) << 32 | _TICKET_RUNS + ticket_number * BATCH_REQUESTS_MAX % _TICKET_RUNS


class TimeOrderedQueue(CallQueue):
    """A queue in which a batch has the place of its ticket. `time_ns` is the leader's clock."""

    def __init__(self, bounds: Bounds, *, arrived: asyncio.Event, time_ns: Callable[[], int]) -> None:
        self._event_loop = asyncio.get_running_loop()
        super().__init__(bounds, now_s=self._event_loop.time, arrived=arrived)
        self._time_ns, self._numbers = time_ns, count()
        self._held: dict[int, _Reservation] = {}
        """The reservations by number, from the oldest on whose batch has yet to arrive."""
        self._timed: deque[tuple[int, Call]] = deque()
        """The batches in the queue that need their time, and have not run yet."""
        self._senders: dict[bytes, float] = {}
        """When each recent sender's last batch arrived."""
        self._waits_until_s: dict[bytes, float] = {}
        """Until when each sender counts as having interactive calls that wait for room."""
        self._own_excess, self._excess_until_s = 0.0, 0.0
        """The leader's own answered calls beyond their share, which still take room, and until when."""
        self._linger = Linger()
        self._batch_requests = 0
        """The part of the queue's requests that came in batches."""

    def reserve(self, applied: Position) -> Ticket:
        """Hold the calls that arrive from now on, until a batch comes with the ticket that this returns."""
        # The calls ahead of it see an earlier time, so that their timers don't tie with its own.
        number, time_ns = next(self._numbers), self._time_ns() + 1
        self._held[number] = _Reservation(time_ns, self._event_loop.call_later(HOLD_MAX_S, self.give_up, number))
        return Ticket(number, time_ns, last_run_id(applied, number))

    def give_up(self, number: int) -> None:
        """Stop waiting for a ticket's batch, unless it is in the queue."""
        if (reservation := self._held.get(number)) is not None and reservation.call is None:
            reservation.time_ns = 0
            self._release_due()

    def next_time_ns(self, call: Call | None) -> int:
        """Return the time for the next call: the clock's, but none after that of a batch that has yet to run."""
        while self._timed and self._timed[0][1].answers.done():
            self._timed.popleft()
        now_ns = self._time_ns()
        if self._timed:
            time_ns, batch = self._timed[0]
            # An operator may have set the time back.
            return min(now_ns + 1, time_ns) if call is batch else min(now_ns, time_ns - 1)
        return min(now_ns, next(iter(self._held.values())).time_ns - 1) if self._held else now_ns

    @property
    def first(self) -> Call | None:
        """The call that `take` returns first."""
        return self._waiting[0] if self._waiting else None

    def is_timed(self, call: Call) -> bool:
        """Return True if the time stands for this call."""
        return bool(self._timed) and self._timed[0][1] is call

    def note_run(self, call: Call) -> None:
        """Let the time pass a call that has run."""
        if self.is_timed(call):
            self._timed.popleft()

    def stop_holding(self) -> None:
        """Let the time pass all batches that have a ticket."""
        self._release_due(is_forced=True)
        self._timed.clear()

    def put_back_behind(self, others: int, calls: Sequence[Call]) -> None:
        """Return calls that were just taken to the queue, behind so many others."""
        self._waiting.rotate(-others)
        self.put_back(calls)
        self._waiting.rotate(others)

    def count_callers(self, calls: Collection[Call]) -> int:
        if not self._senders:
            return len(calls)
        return sum([len(call.requests) if type(call) is BatchCall else 1 for call in calls])

    @property
    def waiting_callers(self) -> int:
        return self.count_callers(self._waiting)

    @property
    def fills_record(self) -> bool:
        # An attempt costs a fraction of a run, so a record pays off only with that many more of them.
        requests_min = min(ADMISSION_FLOOR * len(self._senders), self._bounds.batch_requests_max) / 2
        return super().fills_record and self._requests >= requests_min

    def window(self, priority: Priority) -> int:
        """Return the share of the admission limit that each sender has, and that all other calls have together."""
        return self.admission.part_of(priority) // (1 + len(self._senders))

    def note_demand(self, callers: int, priority: Priority) -> None:
        """Note a sender's calls in progress. Those beyond its window wait there."""
        if callers > self.window(priority) and priority is not Priority.CRITICAL:
            self.admission.press(priority, now_s=self._now_s())

    def note_backlog(self, sender: bytes) -> None:
        """Note that a sender's interactive calls wait for room."""
        self._waits_until_s[sender] = self._now_s() + _DEMAND_S

    def admit(
        self, requests: Sequence[Request], vet: Callable[[bytes], None], *, deadline_s: float, priority: Priority
    ) -> Call:
        if not isinstance(requests, AttemptedRequests):
            return super().admit(requests, vet, deadline_s=deadline_s, priority=priority)
        is_new, self._senders[requests.sender] = requests.sender not in self._senders, self._now_s()
        if is_new:
            self._count_senders()
        if (ticket := requests.sent.ticket) is not None:
            requests.held_s = (self._time_ns() - ticket.time_ns) / 1e9
        # A sender has the leader's code, and attempts only what callers may send.
        unvetted = (each for each, attempt in zip(requests, requests.sent.attempts, strict=True) if attempt is None)
        answers = self._event_loop.create_future()
        call = BatchCall(requests, self._now_s() + deadline_s, answers, span=trace.INVALID_SPAN, priority=priority)
        self._admit(call, priority, vet, unvetted)
        return call

    def admit_each(self, *arguments: Any, **terms: Any) -> list[asyncio.Future[Answers]]:
        before = len(self._waiting)
        futures = super().admit_each(*arguments, **terms)
        if self._held:
            self._hold_last(len(self._waiting) - before)
        return futures

    def offer(self, call: Call) -> None:
        super().offer(call)
        ticket = None
        if type(call) is BatchCall:
            self._batch_requests += len(call.requests)
            ticket = cast(AttemptedRequests, call.requests).sent.ticket
        if ticket is not None and (reservation := self._held.get(ticket.number)) and reservation.time_ns:
            reservation.call = self._waiting.pop()
            self._release_due()
        elif self._held:
            self._hold_last(1)

    def finish(self, calls: Sequence[Call], *, took_s: float, append_s: float = 0.0) -> None:
        if self._senders and min(self._senders.values()) < self._now_s() - _SENDER_S:
            self._count_senders()
        if self._waits_until_s:
            self._count_shares(calls)
        super().finish(calls, took_s=took_s, append_s=append_s)

    def fail_all(self, *, waiting: RopewalkError, in_flight: RopewalkError) -> None:
        self.stop_holding()
        super().fail_all(waiting=waiting, in_flight=in_flight)

    def traces_of(self, calls: Sequence[Call]) -> Sequence[Traced]:
        runs, first = [*super().traces_of(calls)], 1
        for call in calls if self._senders else ():
            batch = call.requests
            if isinstance(batch, AttemptedRequests) and batch.spans and (CONTEXTS_ONLY.get() or is_tracing()):
                runs += runs_of(enumerate(map(batch.spans.__getitem__, batch.order), first))
            first += len(batch)
        return sorted(runs, key=attrgetter("first"))

    def note_steps(self, calls: Sequence[Call], steps: Sequence[Step]) -> None:
        for call in calls if self._senders else ():
            if isinstance(batch := call.requests, AttemptedRequests) and batch.spans:
                batch.steps = steps

    def _count_senders(self) -> None:
        since_s = self._now_s() - _SENDER_S
        self._senders = {sender: at_s for sender, at_s in self._senders.items() if at_s >= since_s}
        self.peak_max = PEAK_MAX * (1 + len(self._senders))
        self.admission.share_among(1 + len(self._senders))

    def _count_shares(self, answered: Sequence[Call]) -> None:
        """Keep a saturated leader's own calls to their share, while those of several senders wait for room.

        Own calls cost the leader four times as much. Equal windows don't limit them, since without a hop they use
        their room several times as often. How much more often depends on the machines, so the calls are counted.
        """
        now_s = self._now_s()
        waiting = self._waits_until_s = {sender: at_s for sender, at_s in self._waits_until_s.items() if at_s > now_s}
        if len(waiting) < 2 or self._linger.load() < _SATURATED:
            self._own_excess = 0.0
            return
        excess = self._own_excess
        for call in answered:
            if call.priority is not Priority.INTERACTIVE:
                continue
            if not isinstance(call.requests, AttemptedRequests):
                excess += len(call.requests)
            elif call.requests.sender in waiting:
                excess -= len(call.requests) * _OWN_SHARE / len(waiting)
        self._own_excess = min(max(excess, 0.0), self.window(Priority.INTERACTIVE))
        self._excess_until_s = now_s + _EXCESS_S

    def _is_next(self, call: Call, priority: Priority) -> bool:
        if type(call) is not BatchCall or priority is Priority.CRITICAL:
            return super()._is_next(call, priority)
        # It has had its wait at its sender.
        room = self.window(priority) * len(self._senders) - self._batch_requests
        return len(call.requests) <= room or super()._is_next(call, priority)

    def _has_room(self, priority: Priority, requests: int, calls: int) -> bool:
        if priority is not Priority.CRITICAL and self._senders:
            if self._own_excess and self._now_s() < self._excess_until_s:
                # Admission control always takes a few calls. Only those with several requests depend on that.
                if requests == calls:
                    calls += int(self._own_excess)
                requests += int(self._own_excess)
            # The senders' windows stay free for them.
            requests += max(0, self.window(priority) * len(self._senders) - self._batch_requests)
        return super()._has_room(priority, requests, calls)

    def _release(self, calls: Collection[Call]) -> None:
        if self._batch_requests:
            self._batch_requests -= sum([len(call.requests) for call in calls if type(call) is BatchCall])
        super()._release(calls)

    def _drop_gone(self) -> None:
        if self._can_drop:
            self.stop_holding()
        super()._drop_gone()

    def _hold_last(self, number: int) -> None:
        """Move the calls that have just arrived behind the newest reservation."""
        next(reversed(self._held.values())).behind += [self._waiting.pop() for _ in range(number)][::-1]

    def _release_due(self, *, is_forced: bool = False) -> None:
        for number, reservation in [*self._held.items()]:
            calls = reservation.behind
            if reservation.call is not None:
                calls.insert(0, reservation.call)
                self._timed.append((reservation.time_ns, reservation.call))
            elif reservation.time_ns and not is_forced:
                return
            del self._held[number]
            reservation.expiry.cancel()
            for call in calls:
                # A wait for another process is no sign that this one is overloaded.
                call.offered_s = self._now_s()
            self._waiting += calls
            self.arrived.set()


class BatchEvaluator(Evaluator):
    """An evaluator that runs each batch of attempts at its own time."""

    _queue: TimeOrderedQueue

    def __init__(self, partition: Partition, queue: TimeOrderedQueue) -> None:
        super().__init__(partition, queue, time_ns=lambda: self._time_of(self._taken or queue.first))
        self._taken: Call | None = None
        """The first of the calls that `finish` is running."""

    def delay_s(self, wakes_at_ns: int) -> float:
        return _TIMER_RETRY_S if self._time_ns() < wakes_at_ns else 0.0

    def finish(
        self,
        calls: Sequence[Call],
        arrivals: Sequence[Arrival] = (),
        congested: Sequence[str] = (),
        *,
        is_ahead: bool = False,
    ) -> tuple[Proposal, Sequence[Call], float]:
        # From the first record on, or the first attempts would be stale, and their senders would pause.
        self._partition.recent_writes(cast(AppState, self._partition.machine).store)
        if arrivals:
            # A message must not be received before it was sent.
            self._queue.stop_holding()
        self._taken = calls[0] if calls else None
        try:
            return super().finish(calls, arrivals, congested, is_ahead=is_ahead)
        finally:
            self._taken = None

    def _time_of(self, call: Call | None) -> int:
        return max(self._queue.next_time_ns(call), self._partition.time_ns)

    def _run(self, proposal: Proposal, calls: Sequence[Call]) -> None:
        if BatchCall not in map(type, calls):
            super()._run(proposal, calls)
            return
        evaluation, queue, done = cast(AppEvaluation, proposal.evaluation), self._queue, 0
        if evaluation.waiting is not None or evaluation.is_exclusive:
            queue.stop_holding()
            super()._run(proposal, [call for call in calls if not self._divide(call)])
            return
        has_stood = False
        for batch_call, group in groupby(calls, lambda call: call if type(call) is BatchCall else None):
            part, before = [*group], len(self.ahead)
            is_timed = queue.is_timed(part[0])
            # The first call runs in any case, or a record might take none.
            if (has_stood or is_timed) and not self._move(proposal, part[0]) and done:
                break
            if batch_call is None:
                super()._run(proposal, part)
            else:
                self._run_batch(proposal, batch_call)
            done += len(part)
            if left := len(part) - (len(self.ahead) - before):
                queue.put_back_behind(left, calls[done:])
                return
            queue.note_run(part[0])
            has_stood = is_timed
        queue.put_back(calls[done:])

    def _move(self, proposal: Proposal, call: Call) -> bool:
        """Advance a record's time for a call, and return True. Return False if the call needs a later record."""
        evaluation, time_ns = cast(AppEvaluation, proposal.evaluation), self._time_of(call)
        return time_ns <= evaluation.time_ns or evaluation.move_to(time_ns)

    def _run_batch(self, proposal: Proposal, call: Call) -> None:
        batch = cast(AttemptedRequests, call.requests)
        # A follower may have applied the record that is still in flight here.
        is_early = self._appending is not None and batch.sent.head.position > self._partition.applied.position
        if is_early or (proposal.evaluation.is_full and proposal.requests):
            self._queue.put_back([call])
            return
        self.ahead.append(call)
        self.has_begun = True
        add_batch(self._partition, proposal, batch)

    def _divide(self, call: Call) -> bool:
        """Have a batch's requests queued one by one, and return True. After a split, each may wait for locks."""
        if not isinstance(batch := call.requests, AttemptedRequests):
            return False
        batch.verdicts[:] = [Verdict.RECORD_FULL] * len(batch)
        self._queue.suspend(call)
        call.answer(Answers([None] * len(batch), self._partition.applied.position))
        return True


def sequencer(
    partition: Partition, bounds: Bounds, arrived: asyncio.Event, time_ns: Callable[[], int]
) -> tuple[CallQueue, Evaluator]:
    """Return a new leader's queue and evaluator: see `runtime.partition.evaluator.Sequencer`."""
    queue = TimeOrderedQueue(bounds, arrived=arrived, time_ns=time_ns)
    return queue, BatchEvaluator(partition, queue)
