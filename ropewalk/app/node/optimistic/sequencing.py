"""The leader's order of calls, which lets attempts read the clock.

An attempt that has read the clock is valid only at that very time, and the log's time never goes back. So a worker
announces the time at which it begins a batch, and the leader's clock stands there until the batch has arrived and
run. Meanwhile later calls are held, since none may see a time before it began.

    time        10         11              12             13
    worker 1    announce ───────────────── send
    worker 2               announce, send
    leader                 hold 11         run 10, 11

Nothing is held while no function reads the clock. The record's time is always that of its last command.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from heapq import heappop, heappush
from itertools import count, groupby
from typing import Any, Final, cast

from ropewalk.app.node.optimistic.messages import Verdict
from ropewalk.app.node.optimistic.shared_memory import Announcements
from ropewalk.app.node.optimistic.validation import AttemptedRequests, ValidatingEvaluation
from ropewalk.core.chain import Position
from ropewalk.core.deduplication import Reply
from ropewalk.core.machine import Failure, Request
from ropewalk.core.partition import Partition
from ropewalk.core.proposal import Proposal
from ropewalk.errors import RopewalkError
from ropewalk.net.resilience.admission import Priority
from ropewalk.net.resilience.limits import ADMISSION_FLOOR
from ropewalk.runtime.partition.calls import Bounds, Call, CallQueue, error_of
from ropewalk.runtime.partition.evaluator import Evaluator
from ropewalk.runtime.partition.inbox import Arrival
from ropewalk.runtime.service.handles import Answers

HOLD_MAX_NS: Final = 200_000_000
"""How long an announcement counts. A worker that is killed or stopped delays the other calls once, by this much."""

_RECHECK_S: Final = 0.01
"""How often held calls are checked, if nothing arrives."""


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


class TimeOrderedQueue(CallQueue):
    """A queue whose calls are in the order of their times: that of a batch's attempts, or else of the arrival.

    `take` releases no held call, so the `next_time_ns` from just before it suits the first calls that it returns.
    """

    def __init__(
        self, bounds: Bounds, announcements: Announcements, *, arrived: asyncio.Event, time_ns: Callable[[], int]
    ) -> None:
        self._event_loop = asyncio.get_running_loop()
        super().__init__(bounds, now_s=self._event_loop.time, arrived=arrived)
        self._announcements, self._time_ns = announcements, time_ns
        self._requests_floor = ADMISSION_FLOOR * announcements.workers
        """The requests in progress that are always admitted: for each worker, as many as for a process alone."""
        self._held: list[tuple[int, int, list[Call], bool]] = []
        """A heap of the calls that wait for an earlier batch: their time, a number, and whether they need it."""
        self._numbers = count()
        self._released_ns = 0
        """The time of the last call that has joined the queue. It is too late for any earlier batch."""
        self._timed: deque[tuple[int, Call]] = deque()
        """The batches in the queue that need their time, and have not run yet."""
        self._recheck: asyncio.TimerHandle | None = None
        # An attempt costs a fraction of a run, so a record pays off only with that many more of them.
        self.peak_max *= announcements.workers

    def count_callers(self, calls: Collection[Call]) -> int:
        return sum([len(call.requests) if isinstance(call, BatchCall) else 1 for call in calls])

    @property
    def waiting_callers(self) -> int:
        return self.count_callers(self._waiting)

    @property
    def fills_record(self) -> bool:
        requests_max = min(self._requests_floor, self._bounds.batch_requests_max)
        return super().fills_record and 2 * self._requests >= requests_max

    def next_time_ns(self) -> int:
        """Return the time for the next call: the clock's, but no later than that of a batch that has yet to run."""
        while self._timed and self._timed[0][1].answers.done():
            self._timed.popleft()
        now_ns = self._time_ns()
        if self._timed:
            return min(now_ns, self._timed[0][0])
        announced_ns = self._announced_ns(now_ns)
        return min(announced_ns, self._held[0][0]) if self._held else announced_ns

    def note_run(self, call: Call) -> bool:
        """Let the time pass a call that has run. Return True if it has stood for that call."""
        has_stood = bool(self._timed) and self._timed[0][1] is call
        if has_stood:
            self._timed.popleft()
        return has_stood

    def stop_holding(self) -> None:
        """Let the time pass all batches that have begun."""
        self._release_until(None)
        self._timed.clear()
        self._released_ns = self._time_ns()

    def put_back_behind(self, others: int, calls: Sequence[Call]) -> None:
        """Return calls that were just taken to the queue, behind so many others."""
        self._waiting.rotate(-others)
        self.put_back(calls)
        self._waiting.rotate(others)

    def admit(
        self, requests: Sequence[Request], vet: Callable[[bytes], None], *, deadline_s: float, priority: Priority
    ) -> Call:
        if not isinstance(requests, AttemptedRequests):
            return super().admit(requests, vet, deadline_s=deadline_s, priority=priority)
        self._check_room(len(requests), priority)
        # A worker has the leader's code, and attempts only what callers may send.
        if requests.merged is None:
            for request, attempt in zip(requests, requests.attempts, strict=True):
                if attempt is None:
                    vet(request.command)
        self.offer(call := BatchCall(requests, self._now_s() + deadline_s, self._event_loop.create_future()))
        return call

    def admit_each(self, *arguments: Any, **terms: Any) -> "list[asyncio.Future[Answers]] | None":
        before = len(self._waiting)
        futures = super().admit_each(*arguments, **terms)
        self._hold_last(len(self._waiting) - before, 0)
        return futures

    def offer(self, call: Call) -> None:
        super().offer(call)
        self._hold_last(1, call.requests.time_ns if isinstance(call.requests, AttemptedRequests) else 0)

    def fail_all(self, *, waiting: RopewalkError, in_flight: RopewalkError) -> None:
        self._release_until(None)
        super().fail_all(waiting=waiting, in_flight=in_flight)

    def _check_room(self, count: int, priority: Priority) -> None:
        # A refusal would waste the workers' runs.
        if self._requests + count > self._requests_floor:
            super()._check_room(count, priority)

    def _drop_gone(self) -> None:
        if self._can_drop:
            self._release_until(None)
        super()._drop_gone()

    def _hold_last(self, number: int, time_ns: int) -> None:
        """Move the calls that have just arrived to their place in time."""
        now_ns = self._time_ns()
        # An operator may have set the time back.
        self._released_ns = min(self._released_ns, now_ns)
        is_timed = time_ns > 0 and self._released_ns <= time_ns <= now_ns
        calls = [self._waiting.pop() for _ in range(number)][::-1]
        heappush(self._held, (time_ns if is_timed else now_ns, next(self._numbers), calls, is_timed))
        self._release_due(now_ns)

    def _announced_ns(self, now_ns: int) -> int:
        return self._announcements.earliest_ns(max(self._released_ns, now_ns - HOLD_MAX_NS), now_ns)

    def _release_due(self, now_ns: int) -> None:
        announced_ns = self._announced_ns(now_ns)
        self._release_until(None if announced_ns == now_ns else announced_ns)
        if self._held and self._recheck is None:
            self._recheck = self._event_loop.call_later(_RECHECK_S, self._check_again)

    def _check_again(self) -> None:
        self._recheck = None
        self._release_due(self._time_ns())

    def _release_until(self, until_ns: int | None) -> None:
        while self._held and (until_ns is None or self._held[0][0] <= until_ns):
            time_ns, _, calls, is_timed = heappop(self._held)
            self._released_ns = max(self._released_ns, time_ns)
            for call in calls:
                # A wait for another worker is no sign that this one is overloaded.
                call.offered_s = self._now_s()
            self._waiting += calls
            if is_timed:
                self._timed.append((time_ns, calls[0]))
            self.arrived.set()


class BatchEvaluator(Evaluator):
    """An evaluator that runs each batch of attempts at its own time."""

    _queue: TimeOrderedQueue

    def __init__(self, partition: Partition, queue: TimeOrderedQueue) -> None:
        super().__init__(partition, queue, time_ns=lambda: max(queue.next_time_ns(), partition.time_ns))

    def delay_s(self, wakes_at_ns: int) -> float:
        return _RECHECK_S if self._time_ns() < wakes_at_ns else 0.0

    def finish(
        self,
        calls: Sequence[Call],
        arrivals: Sequence[Arrival] = (),
        congested: Sequence[str] = (),
        *,
        is_ahead: bool = False,
    ) -> tuple[Proposal, Sequence[Call], float]:
        if arrivals:
            # A message must not be received before it was sent.
            self._queue.stop_holding()
        return super().finish(calls, arrivals, congested, is_ahead=is_ahead)

    def _run(self, proposal: Proposal, calls: Sequence[Call]) -> None:
        evaluation, queue, done = cast(ValidatingEvaluation, proposal.evaluation), self._queue, 0
        if evaluation.waiting is not None or evaluation.is_exclusive:
            queue.stop_holding()
            super()._run(proposal, [call for call in calls if not self._divide(call)])
            return
        has_stood = False
        for batch_call, group in groupby(calls, lambda call: call if isinstance(call, BatchCall) else None):
            if has_stood and not evaluation.move_to(self._time_ns()):
                break
            part, before = [*group], len(self.ahead)
            if batch_call is None:
                super()._run(proposal, part)
            else:
                self._run_batch(proposal, batch_call)
            done += len(part)
            if left := len(part) - (len(self.ahead) - before):
                queue.put_back_behind(left, calls[done:])
                return
            has_stood = queue.note_run(part[0])
        queue.put_back(calls[done:])

    def _run_batch(self, proposal: Proposal, call: Call) -> None:
        evaluation, batch = cast(ValidatingEvaluation, proposal.evaluation), cast(AttemptedRequests, call.requests)
        merged = batch.merged
        if merged is not None and proposal.are_new(batch) and evaluation.take_merged(batch, merged):
            proposal.add_answered(batch, merged.summaries, merged.replies)
            self.ahead.append(call)
            self.has_begun = True
            return
        evaluation.use_attempts(batch)
        try:
            super()._run(proposal, [call])
        finally:
            evaluation.use_attempts(None)

    def _divide(self, call: Call) -> bool:
        """Have a batch's requests queued one by one, and return True. After a split, each may wait for locks."""
        if not isinstance(call.requests, AttemptedRequests):
            return False
        call.requests.verdicts[:] = [Verdict.RECORD_FULL] * len(call.requests)
        self._queue.suspend(call)
        call.answer(Answers([None] * len(call.requests), self._partition.applied.position))
        return True
