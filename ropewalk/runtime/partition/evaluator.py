"""A leader's runs of an `Evaluating` machine's commands, including those that overlap an append.

    record 7    run ──► append ───────────► apply
    record 8              run, on 7's results ──► run the rest ──► append

Record 8 names 7 as its predecessor. On a slow link it is sent at once, and 9 runs on the results of both. If 7
doesn't count, neither do they, and their calls go back to the queue.

Promise:    results count only directly after the record whose results they have read.
Checked by: tests/app/state_machine/test_pipelining.py, tests/testing/canaries/test_apps.py
"""

import asyncio
from bisect import bisect_left
from collections.abc import Callable, Sequence
from contextvars import copy_context
from itertools import accumulate
from typing import Final

from ropewalk.core.partition import Partition
from ropewalk.core.proposal import Proposal
from ropewalk.errors import NotAccepted
from ropewalk.runtime.partition.calls import Bounds, Call, CallQueue
from ropewalk.runtime.partition.inbox import Arrival
from ropewalk.runtime.partition.suspended_calls import SuspendedCalls

_AHEAD_AFTER_S: Final = 0.001
"""How long calls gather before they run ahead. Meanwhile the append is sent, and a fast one ends."""


Sequencer = Callable[[Partition, Bounds, asyncio.Event, Callable[[], int]], "tuple[CallQueue, Evaluator]"]
"""A function that returns a leader's queue and evaluator, given the event that wakes the leader, and its clock."""


class Evaluator:
    """The builder of one leader's next record. `ahead` are the calls that have already run for it."""

    def __init__(self, partition: Partition, queue: CallQueue, *, time_ns: Callable[[], int]) -> None:
        self._partition, self._queue, self._time_ns = partition, queue, time_ns
        self._loop = asyncio.get_running_loop()
        # Commands must not see the context variables of the caller whose arrival set the timer.
        self._context = copy_context()
        self._appending: Proposal | None = None
        self._unapplied = 1
        self._next: Proposal | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._error: Exception | None = None
        self.ahead: list[Call] = []
        self.suspended = SuspendedCalls(queue)
        self.has_begun = False
        """True if calls have run for the next record, even if they all wait."""
        self.should_gather = False
        """True if the last record of one of several partitions had several calls, or left some waiting."""
        self.took_s = 0.0
        """The running time of the calls since `finish`."""

    def finish(
        self,
        calls: Sequence[Call],
        arrivals: Sequence[Arrival] = (),
        congested: Sequence[str] = (),
        *,
        is_ahead: bool = False,
    ) -> tuple[Proposal, Sequence[Call], float]:
        """Run as many more calls as fit the next record. Return its results, all its calls, and their running time.

        All earlier records must be applied, unless it `is_ahead`, which `can_follow` must have allowed. The calls
        that don't fit go back to the queue, and the arrivals lose the messages that don't fit. Their senders deliver
        those again.
        """
        if self._error is not None:
            raise self._error
        began_s, proposal, time_ns = self._loop.time(), self._next, self._time_ns()
        if is_ahead:
            self.end_overlap()
        if proposal is None or not (self.has_begun or is_ahead):
            proposal, has_room = self._partition.propose(time_ns=time_ns), True
        else:
            has_room = proposal.evaluation.advance(time_ns)
        proposal.evaluation.has_messages = bool(arrivals)
        if proposal.evaluation.waiting is not None:
            proposal.waiting.congested = congested
            if arrivals:
                messages = self._partition.mailbox.preview([each.delivery for each in arrivals])
                if deferred := proposal.waiting.receive(messages):
                    for arrival in arrivals:
                        arrival.delivery = arrival.delivery.before(deferred)
            self.suspended.resume(proposal, self.ahead)
        if has_room:
            self._run(proposal, calls)
        else:
            self._queue.put_back(calls)
        calls, took_s = self.ahead, self.took_s + self._loop.time() - began_s
        self._next, self.ahead, self.took_s, self.has_begun = None, [], 0.0, False
        self.should_gather = proposal.evaluation.waiting is not None and (
            len(calls) > 1 or bool(self.suspended.calls)
        )
        return proposal, calls, took_s

    def delay_s(self, wakes_at_ns: int) -> float:
        """Return how long a timer must wait because the next record's time lags behind the clock."""
        del wakes_at_ns
        return 0.0

    def can_follow(self) -> bool:
        """Return True if the next record can be finished while earlier ones are in flight."""
        return self.has_begun or self._successor() is not None

    def begin_overlap(self, appending: Proposal, in_flight: int = 1) -> None:
        """Run arriving calls on the results of a record, while it is the last of those `in_flight`."""
        self._appending, self._unapplied = appending, in_flight
        if self._queue.waiting:
            self.note_arrival()

    def note_arrival(self) -> None:
        """Run the waiting calls soon, if an append is in progress."""
        if self._appending is not None and self._timer is None:
            self._timer = self._loop.call_later(_AHEAD_AFTER_S, self._run_ahead, context=self._context)

    def end_overlap(self) -> None:
        """Run no further call ahead."""
        if self._timer is not None:
            self._timer.cancel()
        self._appending = self._timer = None

    def discard(self, orphaned: Sequence[Call] = ()) -> None:
        """Drop the results of the calls that ran ahead, wait or are `orphaned`, and put them back in the queue."""
        self.end_overlap()
        if self._partition.evaluating is not None:
            self._partition.evaluating.discard_waiters()
        calls = [*orphaned, *self.suspended.take_all(), *self.ahead]
        for call in calls:
            # In the queue, the parts of a call would lose their order.
            if call.is_part:
                call.fail(NotAccepted("The partition can't write its log now. Nothing was changed."))
        self._queue.put_back(calls)
        self._next, self.ahead, self.took_s, self.has_begun = None, [], 0.0, False

    def _run_ahead(self) -> None:
        began_s, self._timer = self._loop.time(), None
        try:
            if (proposal := self._successor()) is not None:
                self._run(proposal, self._queue.take(after=self.ahead))
        except Exception as error:  # noqa: BLE001 - `finish` raises it in the leader's task
            self._error = error
            self.end_overlap()
        self.took_s += self._loop.time() - began_s

    def _successor(self) -> Proposal | None:
        """Return the next record if calls can run for it now. Otherwise end the overlap."""
        if self._appending is not None:
            self._next = self._next or self._appending.successor(self._unapplied)
            if self._next is not None and self._next.evaluation.advance(self._time_ns()):
                return self._next
        self.end_overlap()
        return None

    def _run(self, proposal: Proposal, calls: Sequence[Call]) -> None:
        if proposal.evaluation.is_exclusive:
            self._queue.put_back(calls)
            return
        requests = [request for call in calls for request in call.requests]
        starts = list(accumulate([len(call.requests) for call in calls], initial=0))
        before = len(self.ahead)
        self.ahead += calls
        self.has_begun |= bool(calls)
        if (count := proposal.add(requests, set(starts))) < len(requests):
            left = calls[bisect_left(starts, count) :]
            del self.ahead[-len(left) :]
            self._queue.put_back(left)
        if proposal.waiters:
            self.ahead[before:] = self.suspended.suspend(self.ahead[before:], proposal.waiters)
