"""The calls whose commands wait for other partitions, from one record to a later one.

A call with several requests is divided if one of them waits, and is answered when all have ended.

Promise:    a suspended call that has failed or was cancelled never takes effect.
Checked by: tests/app/state_machine/spanning_commands/test_commands.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from ropewalk.core.proposal import Proposal, Waiter
from ropewalk.errors import NotAccepted, OutcomeUnknown, RopewalkError
from ropewalk.runtime.partition.calls import Call, CallQueue
from ropewalk.runtime.service.handles import Answers

_STALLED_S: Final = 1.0
"""How long a call may wait when there is little room. Calls for a partition that is down must not take all of it."""


class SuspendedCalls:
    """One leader's suspended `calls`, each with one request."""

    def __init__(self, queue: CallQueue) -> None:
        self._queue = queue
        self.calls: dict[Waiter, Call] = {}
        self._expired: list[Waiter] = []
        self._crowded_at = 0

    def suspend(self, calls: Sequence[Call], waiters: Mapping[int, Waiter]) -> list[Call]:
        """Suspend the requests with these indexes, and return the calls of the others."""
        recorded, end = [], 0
        for call in calls:
            start, end = end, end + len(call.requests)
            if waiters.keys().isdisjoint(range(start, end)):
                recorded.append(call)
                continue
            self._queue.suspend(call)
            for index, part in enumerate([call] if end - start == 1 else _divided(call), start):
                if index in waiters:
                    self.calls[waiters[index]] = part
                else:
                    self._queue.resume(part)
                    recorded.append(part)
        return recorded

    def resume(self, proposal: Proposal, recorded: list[Call]) -> None:
        """Continue the commands that are ready, and add the calls of those that end to `recorded`."""
        evaluation = proposal.waiting
        self._crowded_at = evaluation.waiters_max * 3 // 4
        while self._expired:
            evaluation.end(self._expired.pop())
        with proposal.evaluation.running():
            for waiter in evaluation.ready():
                if (call := self.calls[waiter]).answers.done():
                    evaluation.end(waiter)
                elif proposal.resume(call.requests[0], waiter):
                    self._queue.resume(call)
                    recorded.append(call)
                else:
                    continue
                del self.calls[waiter]

    def expire(self, now_s: float) -> None:
        """Fail the calls past their deadline, or stalled in a crowd. The next record releases their locks."""
        for waiter, call in list(self.calls.items()):
            if call.deadline_s <= now_s and not call.answers.done():
                self._queue.deadlines_passed += 1
                call.fail(NotAccepted(f"The deadline passed while {waiter.reason}. Nothing was changed."))
            elif len(self.calls) > self._crowded_at and now_s - call.offered_s > _STALLED_S and not call.is_part:
                call.fail(NotAccepted(f"Too many commands wait, and {waiter.reason}. Nothing was changed."))
            if call.answers.done():
                self._expired.append(waiter)
                del self.calls[waiter]

    def take_all(self) -> list[Call]:
        """Return all calls, which are then in flight again."""
        calls, self.calls, self._expired = list(self.calls.values()), {}, []
        for call in calls:
            self._queue.resume(call)
        return calls


def _divided(call: Call) -> list[Call]:
    """Return a call for each request. Together they answer the original."""
    loop, size = call.answers.get_loop(), call.bytes // len(call.requests)
    parts = [
        Call((each,), call.deadline_s, loop.create_future(), None, call.span, size, is_part=True)
        for each in call.requests
    ]

    def answer(gathered: asyncio.Future[list[Answers | BaseException]]) -> None:
        answers = [each for each in gathered.result() if isinstance(each, Answers)]
        errors = [each for each in gathered.result() if isinstance(each, RopewalkError)]
        if len(answers) == len(parts):
            call.answer(Answers([each.replies[0] for each in answers], max(each.position for each in answers)))
        elif errors and not answers and all(isinstance(each, NotAccepted) for each in errors):
            call.fail(errors[0])
        elif errors:
            error = OutcomeUnknown(f"{len(answers)} of {len(parts)} commands have ended. Of another: {errors[0]}")
            error.__cause__ = errors[0].__cause__
            call.fail(error)

    asyncio.gather(*[each.answers for each in parts], return_exceptions=True).add_done_callback(answer)
    call.answers.add_done_callback(lambda _: [each.answers.cancel() for each in parts])
    return parts
