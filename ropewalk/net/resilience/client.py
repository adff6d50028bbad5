"""A client over several targets, with deadlines, retries, breakers, bulkheads, hedging and load balancing.

    call ──► choose a target ──► slot in its queue ──► permit of its breaker ──► send ──► response
                ▲                                                                 │
                └── pause ◄── retry? ◄──────────────────────────────────── error ─┘
                                            (a stale read that is late goes to a second target as well)

Pure state machines make each decision; this module does the waiting and reports outcomes to them. The targets may
change at any time: calls in flight at a removed target finish there, and queued ones go to another.

Promise:    a call ends by its deadline; a request without an id is resent only if it certainly had no effect; running
            and queued calls are bounded for each target; a cancelled caller frees what it held; short deadlines don't
            open a breaker.
Not given:  any order between calls; that a request with OutcomeUnknown had no effect.
Checked by: tests/net/resilience/test_client.py
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final, Protocol, TypeVar

import msgspec

from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.net.resilience.bulkhead import Bulkhead
from ropewalk.net.resilience.circuit_breaker import CircuitBreaker, State
from ropewalk.net.resilience.deadlines import Deadline, deadline_in
from ropewalk.net.resilience.hedging import Hedging
from ropewalk.net.resilience.limits import BREAKER_OPEN_S, LAST_MOMENT_S, TARGETS_MAX
from ropewalk.net.resilience.load_balancer import LoadBalancer, Member, TargetHealth
from ropewalk.net.resilience.outcomes import HealthSignal, sign_of
from ropewalk.net.resilience.retries import Failure, Idempotency, RetryPolicy
from ropewalk.net.resilience.wait_queue import WaitQueue

A = TypeVar("A")
Asked = TypeVar("Asked", contravariant=True)
Answered = TypeVar("Answered", covariant=True)

_REPORTS_MAX: Final = 64
"""Answers that other threads have reported, and that wait to be counted. So many outweigh a failure."""


class Target(Protocol[Asked, Answered]):
    """A destination of requests: a node over HTTP, a local partition, or any object with `send`."""

    @property
    def name(self) -> str:
        """The target's name in messages and metrics."""
        ...

    async def send(self, request: Asked, *, deadline: Deadline) -> Answered:
        """Send a request, and wait for the response until the deadline.

        Rejected        nothing happened, and the request is invalid
        NotAccepted     nothing happened this time; `Unreachable` if there was no connection
        OutcomeUnknown  no readable response came
        """
        ...


class TargetState(msgspec.Struct, frozen=True):
    """A client's view of one target."""

    name: str
    breaker: State
    standing: TargetHealth
    running: int
    waiting: int
    latency_s: float


class ClientState(msgspec.Struct, frozen=True):
    """A snapshot of a client's state. `retries`, `hedges` and `deadlines_passed` are running totals."""

    targets: Sequence[TargetState]
    retry_tokens: float
    hedge_tokens: float
    retries: int
    hedges: int
    deadlines_passed: int


class _Request[Q](msgspec.Struct, frozen=True):
    """A request being retried, with the targets that have failed it so far.

    A target that has not responded after `silent_s` may be hanging.
    """

    asked: Q
    nature: Idempotency
    deadline: Deadline
    failed: set[int]
    silent_s: float
    is_persistent: bool
    prefer: str
    head_start_s: float = 0.0


class Client[Q, A]:
    """A client that sends each call to one of its targets. `draw` returns random numbers in [0, 1)."""

    def __init__(
        self,
        targets: Sequence[Target[Q, A]],
        *,
        draw: Callable[[], float],
        bulkhead: Callable[[], Bulkhead] = Bulkhead,
    ) -> None:
        _check_count(targets)
        # What a number stands for changes only when it is free: its target has left, and has no calls.
        self._targets = [*targets]
        self._draw = draw
        self._bulkhead = bulkhead
        self._lines = [WaitQueue(target.name, bulkhead()) for target in targets]
        self._breakers = [CircuitBreaker() for _ in targets]
        self._balancer = LoadBalancer(len(targets))
        self._retries = RetryPolicy()
        self._hedging = Hedging()
        self._retried = self._hedged = self._late = 0
        self._loop = asyncio.get_running_loop()
        self._now_s = self._loop.time
        self._reports: deque[tuple[str, float]] = deque(maxlen=_REPORTS_MAX)

    def change_targets(self, targets: Sequence[Target[Q, A]]) -> None:
        """Replace the targets.

        Those that stay must be the same objects. Raises Rejected for an invalid count.
        """
        _check_count(targets)
        for number, target in enumerate(self._targets):
            member = self._balancer.members[number]
            stays = any(target is each for each in targets)
            if not stays and not member.has_left:
                self._lines[number].send_away()
            member.has_left = not stays
        for target in targets:
            if not any(target is each for each in self._targets):
                self._add(target)

    def _add(self, target: Target[Q, A]) -> None:
        """Add a target in the first free slot, or at the end."""
        members, lines = self._balancer.members, self._lines
        free = (n for n, line in enumerate(lines) if members[n].has_left and not line.bulkhead.running)
        number = next(free, len(lines))
        self._targets[number : number + 1] = [target]
        lines[number : number + 1] = [WaitQueue(target.name, self._bulkhead())]
        self._breakers[number : number + 1] = [CircuitBreaker()]
        members[number : number + 1] = [Member()]

    async def call(
        self,
        request: Q,
        *,
        nature: Idempotency,
        deadline_s: float = DEADLINE_DEFAULT_S,
        silent_s: float = math.inf,
        is_persistent: bool = False,
        prefer: str = "",
        head_start_s: float = 0.0,
        is_final: Callable[[RopewalkError], bool] | None = None,
    ) -> A:
        """Send a request, with retries, until there is a response or a final error.

        A target that is silent for longer than `silent_s` may be hanging, so another is tried too if that is safe.
        A call that `is_persistent` is retried until its deadline. The target named `prefer` is first, if healthy.
        If it has had the request for `head_start_s` already, that counts in its latency. An error that `is_final`
        is not retried.

        Rejected        nothing happened, and a retry won't help
        NotAccepted     nothing happened in any attempt: no target had room, or was healthy, in time
        OutcomeUnknown  it may have happened
        """
        deadline = deadline_in(deadline_s, now_s=self._now_s())
        sent = _Request(request, nature, deadline, set(), silent_s, is_persistent, prefer, head_start_s)
        self._retries.budget.earn(self._now_s())
        attempts, lost = 0, None
        while True:
            attempts += 1
            try:
                return await self._attempt(sent)
            except RopewalkError as error:
                if is_final is not None and lost is None and is_final(error):
                    raise
                failure = Failure(error, nature, attempts, deadline, self._has_other(sent.failed), is_persistent)
                pause_s = self._retries.pause_s(failure, now_s=self._now_s(), draw=self._draw())
                if nature is Idempotency.REPEATABLE_WRITE and isinstance(error, OutcomeUnknown):
                    lost = error
                if pause_s is None and lost is not None and isinstance(error, NotAccepted):
                    # The last attempt surely did nothing; an earlier one perhaps did.
                    raise lost from error
                if pause_s is None:
                    raise
            self._retried += 1
            await asyncio.sleep(pause_s)

    async def attempt(self, request: Q, *, nature: Idempotency, deadline_s: float, silent_s: float, prefer: str) -> A:
        """Make the first attempt of a persistent `call`, and leave retries to the caller."""
        deadline = deadline_in(deadline_s, now_s=self._now_s())
        self._retries.budget.earn(self._now_s())
        return await self._attempt(_Request(request, nature, deadline, set(), silent_s, True, prefer))

    def healthy_target(self, *, prefer: str) -> str | None:
        """Return the target for an attempt outside this client, or None if its health is in doubt.

        Any thread may call this and `report_answer`, provided that the targets never change.
        """
        number: int | None = 0
        if len(self._targets) > 1:
            number = self._number_of(prefer) if prefer else self._permitted(())
        if number is None or self._breakers[number].state is not State.CLOSED:
            return None
        if self._balancer.members[number].standing(self._now_s()) is not TargetHealth.SOUND:
            return None
        return self._targets[number].name

    def report_answer(self, target: str, took_s: float) -> None:
        """Note an answer to such an attempt. Without these, breakers would see only the calls that fail."""
        self._reports.append((target, took_s))
        # Only a choice of targets needs their latencies before the next request.
        if len(self._targets) > 1 and len(self._reports) == _REPORTS_MAX:
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._count_reports)

    def _count_reports(self) -> None:
        for _ in range(len(self._reports)):
            target, took_s = self._reports.popleft()
            number, now_s = self._number_of(target), self._now_s()
            self._retries.budget.earn(now_s)
            self._weigh(number, None, took_s=took_s)
            breaker = self._breakers[number]
            if breaker.state is State.CLOSED and (permit := breaker.ask(now_s)) is not None:
                breaker.tell(permit, HealthSignal.WELL, now_s=now_s)

    def _number_of(self, name: str) -> int:
        return [each.name for each in self._targets].index(name)

    def state(self) -> ClientState:
        """Return the client's current state, for metrics."""
        now_s = self._now_s()
        each = zip(self._lines, self._breakers, self._balancer.members, strict=True)
        return ClientState(
            targets=[
                TargetState(
                    name=line.name,
                    breaker=breaker.state,
                    standing=member.standing(now_s),
                    running=line.bulkhead.running,
                    waiting=line.bulkhead.waiting,
                    latency_s=member.latency_s,
                )
                for line, breaker, member in each
                if not member.has_left
            ],
            retry_tokens=self._retries.budget.tokens,
            hedge_tokens=self._hedging.budget.tokens,
            retries=self._retried,
            hedges=self._hedged,
            deadlines_passed=self._late,
        )

    async def _attempt(self, request: _Request[Q]) -> A:
        """Make one attempt, hedged to a second target if a stale read is late or the first target is silent."""
        self._count_reports()
        began_s = self._now_s()
        late_after_s = self._hedging.begin(request.nature, now_s=began_s)
        if late_after_s is None and request.nature is not Idempotency.WRITE and request.silent_s < math.inf:
            late_after_s = request.silent_s
        first = self._choose(request)
        if late_after_s is None or self._count == 1:
            answer = await self._ask(first, request)
        else:
            answer = await self._ask_twice(first, request, late_after_s=late_after_s)
        if request.nature is Idempotency.STALE_READ:
            self._hedging.answered(self._now_s() - began_s)
        return answer

    async def _ask_twice(self, first: int, request: _Request[Q], *, late_after_s: float) -> A:
        """Send to one target, and to another after `late_after_s`.

        The first response wins; the other is cancelled.
        """
        outcome: A | Exception
        began_s = self._now_s()
        try:
            async with asyncio.TaskGroup() as tasks:
                asked = [tasks.create_task(self._outcome(first, request))]
                await asyncio.wait(asked, timeout=late_after_s)
                second = None if asked[0].done() else self._permitted({*request.failed, first})
                if second is not None and self._may_send_second(request, self._now_s() - began_s):
                    self._hedged += 1
                    asked.append(tasks.create_task(self._outcome(second, request)))
                outcome = await _first_answer(asked)
                for task in asked:
                    task.cancel()
        except ExceptionGroup as group:
            # A bug in an attempt comes out as itself, as it does where there is one attempt.
            outcome = group.exceptions[0]
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def _may_send_second(self, request: _Request[Q], waited_s: float) -> bool:
        """Spend a token for a second request: from the retry budget if the first is silent, else the hedge budget."""
        if waited_s >= request.silent_s:
            return self._retries.budget.spend(self._now_s())
        return self._hedging.may_send_second(self._now_s())

    async def _outcome(self, number: int, request: _Request[Q]) -> A | RopewalkError:
        try:
            return await self._ask(number, request)
        except RopewalkError as error:
            return error

    def _choose(self, request: _Request[Q]) -> int:
        """Choose a target, using one that has failed this request only if there is no other."""
        if request.prefer and not request.failed:
            number = self._permitted([n for n, each in enumerate(self._targets) if each.name != request.prefer])
            if number is not None and self._balancer.members[number].standing(self._now_s()) is TargetHealth.SOUND:
                return number
        number = self._permitted(request.failed)
        if number is None:
            number = self._permitted(())
        if number is None:
            detail = f"All {self._count} targets have failed recently. Nothing was sent."
            # A breaker may allow a probe sooner, and asking it again sends nothing.
            raise NotAccepted(detail) if request.is_persistent else NotAccepted(detail, retry_after_s=BREAKER_OPEN_S)
        return number

    def _permitted(self, avoided: Collection[int]) -> int | None:
        """Choose a target that is not in `avoided` and whose breaker allows calls, or return None."""
        now_s = self._now_s()
        shut = {number for number, breaker in enumerate(self._breakers) if not breaker.would_permit(now_s)}
        draws = (self._draw(), self._draw())
        return self._balancer.choose(now_s=now_s, draws=draws, excluded=shut.union(avoided))

    @property
    def _count(self) -> int:
        return sum([not member.has_left for member in self._balancer.members])

    def _has_other(self, avoided: Collection[int]) -> bool:
        """Return True if a healthy target outside `avoided` is available."""
        number, now_s = self._permitted(avoided), self._now_s()
        return number is not None and self._balancer.members[number].standing(now_s) is TargetHealth.SOUND

    async def _ask(self, number: int, request: _Request[Q]) -> A:
        """Wait for a slot at a target, and send the request."""
        try:
            async with self._lines[number].place(wait_s=request.deadline.left_s(self._now_s())):
                return await self._send(number, request)
        except RopewalkError:
            request.failed.add(number)
            raise

    async def _send(self, number: int, request: _Request[Q]) -> A:
        """Send a request to a target, and report the outcome to its breaker and the balancer."""
        target, breaker, began_s = self._targets[number], self._breakers[number], self._now_s()
        onward = request.deadline.for_next_hop(began_s)
        if onward.has_passed(began_s):
            raise NotAccepted(f"The deadline is too close to ask {target.name}. Nothing was sent.")
        permit = breaker.ask(began_s)
        if permit is None:
            raise NotAccepted(f"{target.name} has failed recently. Nothing was sent.")
        self._balancer.begin(number)
        error: RopewalkError | None = None
        has_ended = False
        try:
            async with asyncio.timeout(request.deadline.left_s(began_s)):
                answer = await target.send(request.asked, deadline=onward)
            has_ended = True
        except RopewalkError as failed:
            error = failed
            raise
        except TimeoutError:
            error = OutcomeUnknown(
                f"{target.name} did not answer before the deadline. The request may have taken effect."
            )
            raise error from None
        except asyncio.CancelledError:
            if self._now_s() - began_s >= request.silent_s:
                # Another target has answered meanwhile: this one is to be left alone.
                error = OutcomeUnknown(f"{target.name} sent nothing for {request.silent_s:g} s.")
            raise
        finally:
            self._balancer.end(number)
            self._late += error is not None and onward.has_passed(self._now_s())
            if has_ended or error is not None:
                is_first = target.name == request.prefer and not request.failed
                head_start_s = request.head_start_s if is_first else 0.0
                self._weigh(number, error, took_s=self._now_s() - began_s + head_start_s)
            if has_ended or (error is not None and not self._is_cut_short(error, request, began_s)):
                breaker.tell(permit, sign_of(error), now_s=self._now_s())
            else:
                breaker.give_up(permit)
        return answer

    def _is_cut_short(self, error: RopewalkError, request: _Request[Q], began_s: float) -> bool:
        """Return True if a call was ended by the caller's short deadline, not by the target's silence.

        The circuit breaker ignores such a call. The balancer counts it, since it compares targets and never ejects
        them all.
        """
        now_s = self._now_s()
        is_late = isinstance(error, OutcomeUnknown) and request.deadline.left_s(now_s) <= LAST_MOMENT_S
        return is_late and now_s - began_s < request.silent_s < math.inf

    def _weigh(self, number: int, error: RopewalkError | None, *, took_s: float) -> None:
        retry_after_s = error.retry_after_s if isinstance(error, NotAccepted) else 0.0
        sign = sign_of(error)
        self._balancer.tell(number, sign, now_s=self._now_s(), latency_s=took_s, retry_after_s=retry_after_s)


def _check_count(targets: Sequence[object]) -> None:
    if not 1 <= len(targets) <= TARGETS_MAX:
        raise Rejected(f"A client needs 1 to {TARGETS_MAX} targets, not {len(targets)}.")


async def _first_answer[A](asked: Sequence[asyncio.Task[A | RopewalkError]]) -> A | RopewalkError:
    """Return the first successful result, or else the first task's error, unless that hides an unknown outcome."""
    waiting = list(asked)
    while waiting:
        await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
        outcomes = [task.result() for task in asked if task.done()]
        good = [outcome for outcome in outcomes if not isinstance(outcome, RopewalkError)]
        if good:
            return good[0]
        waiting = [task for task in waiting if not task.done()]
    first, last = asked[0].result(), asked[-1].result()
    return last if isinstance(first, NotAccepted) and isinstance(last, OutcomeUnknown) else first
