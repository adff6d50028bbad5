"""A sender's end of the RPC: it gathers the calls of all entry points into batches, and runs them before it sends.

    `send_each`, `submit` ──► gather ──► wait for room ──► reserve a time, if a function reads it ──► run ──► send

With few calls in progress, or without a state to run them on, it forwards calls as any other process does.

Promise:    a call that has waited for room is not sent if it was withdrawn, or its caller has disconnected.
Checked by: tests/app/node/optimistic/test_followers.py, test_simulation.py, test_overload.py
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Sequence
from contextvars import copy_context
from functools import partial
from itertools import compress, groupby
from math import inf
from time import monotonic
from typing import Any, Final

import msgspec
from opentelemetry import trace

from ropewalk.app.database import messages
from ropewalk.app.database.transactions.step_replies import run_in
from ropewalk.app.node.dispatcher import start_task as start_own_task
from ropewalk.app.node.optimistic.attempts import Attempter
from ropewalk.app.node.optimistic.history import AttemptHistory
from ropewalk.app.node.optimistic.messages import (
    MARK,
    Attempt,
    Attempts,
    ReserveTime,
    SubmitAttempts,
    Ticket,
    Validated,
    Verdict,
)
from ropewalk.app.node.optimistic.send_window import SendWindow
from ropewalk.app.state_machine.execution.evaluation import Tables
from ropewalk.core.chain import Head, Position
from ropewalk.core.limits import DEADLINE_DEFAULT_S, IN_FLIGHT_RECORDS_MAX
from ropewalk.core.machine import Request
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.linger import Linger
from ropewalk.net.disconnects import CALLER, has_left
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.net.resilience.limits import BACKLOG_WAIT_S
from ropewalk.net.rpc import RpcTransport
from ropewalk.net.rpc_connection import resolve
from ropewalk.observability.traces import Step, contexts_of, record_steps
from ropewalk.runtime.calls import leader_protocol as wire
from ropewalk.runtime.calls.remote_partition import BatchCodec, IsAbandoned, OnOutcomes, RemotePartition, StartTask
from ropewalk.runtime.service.handles import Answers

_GATHERED_MAX: Final = 128
"""Gathering ends at this many requests, or at half of the callers, so that the others keep the leader busy."""

_GATHERED_BYTES_MAX: Final = 64 * 1_024
"""Larger requests gain nothing from a batch. With its attempts, a message stays below the transport's limit."""

_SPAN_BYTES_MAX: Final = 128
"""A call with a larger trace context is forwarded alone, so that a record's contexts stay small."""

_LINGERS: Final = 2
"""The longest wait for further requests, in multiples of a record's."""

_LATE_TICKET_S: Final = 0.1
_PAUSE_PER_DELAY: Final = 10
_PAUSE_MAX_S: Final = 10.0
"""A sender whose loop was blocked has held all other calls. It then reserves no time for a multiple of that delay.

Both ends must have seen the delay. If only one has, it was the leader that stalled.
"""

_NO_ROOM: Final = "The partition is overloaded: the call has waited, and its leader has had no room for it."
_ABANDONED: Final = "The call was withdrawn while it waited, or its caller has disconnected. Nothing was changed."

_RESULTS: Final = msgspec.msgpack.Decoder(Validated | list[Answers | bytes])
_RESERVE_TIME: Final = MARK + wire.encode(ReserveTime())

_Terms = tuple[float, Priority, bytes]
"""The deadline, the priority and the leader that the requests of a batch share."""


class _Receiver(msgspec.Struct, frozen=True, eq=False):
    """The source of some requests of a batch."""

    on_outcomes: OnOutcomes
    is_abandoned: IsAbandoned


class _Batch(msgspec.Struct):
    """Requests with the same terms. Each has a receiver of its outcome, its number there, and its trace context."""

    terms: _Terms
    began_s: float
    requests: list[Request] = []
    receivers: list[_Receiver] = []
    numbers: list[int] = []
    spans: list[bytes] = []
    size: int = 0
    is_timed: bool = False
    """True if it has a function that reads the clock, and may reserve a time."""
    ticket_delay_s: float = 0.0

    def split_off(self, count: int) -> _Batch:
        """Keep the first requests, and return the rest."""
        rest = _Batch(self.terms, self.began_s)
        rest.requests, self.requests = self.requests[count:], self.requests[:count]
        rest.receivers, self.receivers = self.receivers[count:], self.receivers[:count]
        rest.numbers, self.numbers = self.numbers[count:], self.numbers[:count]
        rest.spans, self.spans = self.spans[count:], self.spans[:count]
        return rest

    def only(self, chosen: Sequence[bool]) -> _Batch:
        """Return a batch of the chosen requests."""
        part = _Batch(self.terms, self.began_s)
        part.requests, part.receivers = [*compress(self.requests, chosen)], [*compress(self.receivers, chosen)]
        part.numbers, part.spans = [*compress(self.numbers, chosen)], [*compress(self.spans, chosen)]
        return part

    def deliver(self, numbers: Sequence[int], outcomes: Sequence[Any]) -> None:
        """Pass each receiver its outcomes."""
        start = 0
        for receiver, same in groupby(self.receivers):
            end = start + len([*same])
            receiver.on_outcomes(numbers[start:end], outcomes[start:end])
            start = end


class AttemptingPartition(RemotePartition):
    """The handle of a sender. A subclass supplies the state."""

    calls_min = 1
    """With fewer calls in progress, they are forwarded without attempts."""

    def __init__(self, log_name: str, switchboard: RpcTransport) -> None:
        super().__init__(log_name, switchboard)
        self._history = AttemptHistory(log_name.rpartition("/")[0])
        self._loop, self._linger = asyncio.get_running_loop(), Linger()
        self._context = copy_context()
        """Commands must not see the context variables of the caller whose arrival has ended a batch."""
        self._gathering: dict[_Terms, _Batch] = {}
        self._windows = {priority: SendWindow[_Batch]() for priority in Priority}
        self._unanswered = self._callers = 0
        """The calls in progress, and their recent peak."""
        self._reserves_from_s = -inf
        self._steps: dict[Position, Sequence[Step]] = {}
        """The leader's steps for the last records with traced calls. Spans would cost it more than those calls."""

    def _attempter(self) -> Attempter | Verdict:
        """Return the attempter of this process's state, or why it only forwards calls now."""
        raise NotImplementedError

    def _state(self, attempter: Attempter) -> tuple[Head, Tables] | None:
        """Return the head and the tables of an attempter's state, or None if only the leader may run commands."""
        raise NotImplementedError

    def _is_distant(self) -> bool:
        """Return True if a round trip to the leader takes long."""
        return False

    def _may_reserve(self, requests: int) -> bool:
        """Return True if a batch is worth holding the leader's other calls for."""
        return not self._is_distant() and requests >= self.calls_min and self._loop.time() >= self._reserves_from_s

    def _note_validated(self, attempter: Attempter, validated: Validated) -> None:
        """Take note of the leader's response to a batch."""

    # Gathering.

    async def submit(
        self,
        requests: Sequence[Request],
        *,
        deadline_s: float = DEADLINE_DEFAULT_S,
        priority: Priority = DEFAULT_PRIORITY,
        is_gated: bool = True,
    ) -> Answers:
        """Write requests into one record. Under load, a single command joins a batch."""
        is_busy = self._unanswered + self._submitting + 1 >= self.calls_min
        if is_busy and len(requests) == 1 and self._can_send_each(deadline_s) and self._may_attempt(requests[0]):
            [span] = contexts_of([trace.get_current_span()])
            if len(span) <= _SPAN_BYTES_MAX:
                return await self._submit_gathered(requests, deadline_s, priority, span)
        return await super().submit(requests, deadline_s=deadline_s, priority=priority, is_gated=is_gated)

    def _may_attempt(self, request: Request) -> bool:
        if len(request.command) > _GATHERED_BYTES_MAX or isinstance(attempter := self._attempter(), Verdict):
            return False
        name = _name_in(request, attempter)
        return bool(name) and not attempter.needs_leader(name)

    async def _submit_gathered(
        self, requests: Sequence[Request], deadline_s: float, priority: Priority, span: bytes
    ) -> Answers:
        future: asyncio.Future[Any] = self._loop.create_future()
        ends_s = self._loop.time() + deadline_s
        client, sent_s = CALLER.get(), monotonic()
        self._forward(
            requests,
            [0],
            deadline_s,
            priority,
            lambda _, only: resolve(future, only[0]),
            start_own_task,
            lambda _: future.cancelled() or has_left(client, since_s=sent_s),
            span,
        )
        if isinstance(outcome := await future, Exception):
            raise outcome.with_traceback(None)
        answers: Answers = await outcome(max(0.0, ends_s - self._loop.time())) if callable(outcome) else outcome
        if span and (steps := self._steps.get(answers.position)):
            record_steps([trace.get_current_span()], steps, position=answers.position)
        return answers

    def _forward(
        self,
        requests: Sequence[Request],
        numbers: Sequence[int],
        deadline_s: float,
        priority: Priority,
        on_outcomes: OnOutcomes,
        start_task: StartTask,
        is_abandoned: IsAbandoned,
        span: bytes = b"",
    ) -> None:
        def receive(answered: Sequence[int], outcomes: Sequence[Any]) -> None:
            self._unanswered -= len(answered)
            on_outcomes(answered, outcomes)

        self._unanswered += len(requests)
        callers, size = self._unanswered + self._submitting, sum([len(each.command) for each in requests])
        if not span and (callers < self.calls_min or size > _GATHERED_BYTES_MAX or self._only_forwards(requests)):
            super()._forward(requests, numbers, deadline_s, priority, receive, start_task, is_abandoned)
            return
        # Calls with the same deadline have used up different parts of it on their way here.
        self._callers, terms = max(self._callers, callers), (round(deadline_s, 1), priority, self._leader)
        if (batch := self._gathering.get(terms)) is None:
            batch = self._gathering[terms] = _Batch(terms, self._loop.time())
            self._loop.call_soon(self._linger_for, batch, context=self._context)
        batch.requests += requests
        batch.numbers += numbers
        batch.receivers += [_Receiver(receive, is_abandoned)] * len(requests)
        batch.spans += [span] * len(requests)
        batch.size += size
        if len(batch.requests) >= _GATHERED_MAX or batch.size >= _GATHERED_BYTES_MAX:
            del self._gathering[terms]
            self._loop.call_soon(self._admit, batch, context=self._context)
        elif 2 * len(batch.requests) >= self._callers > 2 * (len(batch.requests) - len(requests)):
            self._loop.call_soon(self._end_gathering, batch, context=self._context)

    def _only_forwards(self, requests: Sequence[Request]) -> bool:
        if isinstance(reason := self._attempter(), Verdict):
            self._history.count("", reason, len(requests))
        return isinstance(reason, Verdict)

    def _linger_for(self, batch: _Batch) -> None:
        if 2 * len(batch.requests) < self._callers and (wait_s := self._linger.seconds(self._callers)):
            self._loop.call_later(wait_s * _LINGERS, self._end_gathering, batch)
        else:
            self._end_gathering(batch)

    def _end_gathering(self, batch: _Batch) -> None:
        if self._gathering.get(batch.terms) is batch:
            del self._gathering[batch.terms]
            self._admit(batch)

    # Waiting for room.

    def is_backlogged(self, priority: Priority) -> bool:
        """Return True while calls of this priority wait here for room at the leader."""
        return self._windows[priority].has_waiting

    def _admit(self, batch: _Batch) -> None:
        if len(batch.requests) > 2 * _GATHERED_MAX:
            self._loop.call_soon(self._admit, batch.split_off(2 * _GATHERED_MAX), context=self._context)
        window = self._windows[batch.terms[1]]
        window.add(batch, len(batch.requests), now_s=self._loop.time(), deadline_s=batch.terms[0])
        for admitted in window.take_admitted():
            self._begin(admitted)

    def _deliver(self, batch: _Batch, numbers: Sequence[int], outcomes: Sequence[Any]) -> None:
        """Pass on an admitted batch's outcomes, and give its room to the waiting ones."""
        window = self._windows[batch.terms[1]]
        window.note_answers(len(numbers))
        for overdue in window.take_overdue(self._loop.time()):
            refusal = NotAccepted(_NO_ROOM, retry_after_s=BACKLOG_WAIT_S)
            overdue.deliver(overdue.numbers, [refusal] * len(overdue.numbers))
        for admitted in window.take_admitted():
            self._loop.call_soon(self._end_wait, admitted, context=self._context)
        batch.deliver(numbers, outcomes)

    def _end_wait(self, batch: _Batch) -> None:
        """Begin a batch that has waited, without its abandoned calls."""
        abandoned = [each.is_abandoned(number) for each, number in zip(batch.receivers, batch.numbers, strict=True)]
        if any(abandoned):
            dropped, batch = batch.only(abandoned), batch.only([not each for each in abandoned])
            self._deliver(dropped, dropped.numbers, [NotAccepted(_ABANDONED)] * len(dropped.numbers))
        if batch.requests:
            self._begin(batch)

    # A batch.

    def _begin(self, batch: _Batch) -> None:
        """Choose the requests that are to run, and reserve a time for them if necessary."""
        self._callers = max(self._unanswered, self._callers * 7 // 8)
        if (
            batch.terms[2] != self._leader
            or self.gate is not None
            or isinstance(attempter := self._attempter(), Verdict)
        ):
            self._send_singly(batch)
            return
        names = [_name_in(each, attempter) for each in batch.requests]
        unsupported = {name for name in {*names} if not name or attempter.needs_leader(name)}
        clock_readers = attempter.clock_readers.intersection(names) - unsupported
        batch.is_timed = is_timed = bool(clock_readers) and self._may_reserve(len(names))
        is_paused = self._history.is_paused
        skipped = [
            Verdict.UNSUPPORTED if name in unsupported else Verdict.PAUSED if is_paused(name, is_timed) else None
            for name in names
        ]
        run = partial(self._run, batch, attempter, names, skipped)
        if not is_timed or all(skip for name, skip in zip(names, skipped, strict=True) if name in clock_readers):
            run(None)
            return
        asked_s = self._loop.time()

        def receive(response: bytes | RopewalkError) -> None:
            batch.ticket_delay_s = self._loop.time() - asked_s
            if isinstance(response, bytes) and (answer := wire.RESPONSES.decode(response)).raised is None:
                self._context.copy().run(run, msgspec.msgpack.decode(answer.value, type=Ticket))
            else:
                self._send_singly(batch)

        self._request(_RESERVE_TIME, batch.terms[2], receive, start_own_task)

    def _run(
        self,
        batch: _Batch,
        attempter: Attempter,
        names: list[str],
        skipped: list[Verdict | None],
        ticket: Ticket | None,
    ) -> None:
        """Run the first requests of a batch, and send them. The others begin again in the next turn."""
        outcomes: list[Attempt | Verdict] = [Verdict.SCHEMA] * len(names)
        head = Head()
        try:
            if (state := self._state(attempter)) is not None:
                head, outcomes = state[0], attempter.run(batch.requests, skipped, state[1], ticket)
        except Exception:  # noqa: BLE001 - the callers must get outcomes, and the leader reports what it meets too
            self._note_damage(attempter)
            outcomes = [Verdict.NO_COPY] * len(names)
        if len(outcomes) < len(names):
            self._loop.call_soon(self._begin, batch.split_off(len(outcomes)), context=self._context)
        attempts = [each if type(each) is Attempt else None for each in outcomes]
        sent, spans = Attempts(attempts, head, ticket, attempter.replies is not None), batch.spans * any(batch.spans)
        has_backlog = self.is_backlogged(Priority.INTERACTIVE) and not self._is_distant()
        codec = BatchCodec(
            lambda plain: MARK + wire.encode(SubmitAttempts(plain, sent, spans, self._callers, has_backlog)),
            partial(self._outcomes_of, batch, attempter, names[: len(outcomes)], outcomes),
            spans,
        )
        deadline_s, priority, leader = batch.terms
        left_s = max(0.0, deadline_s - (self._loop.time() - batch.began_s))
        deliver = partial(self._deliver, batch)
        self._send_together(batch.requests, batch.numbers, left_s, priority, leader, deliver, start_own_task, codec)

    def _note_damage(self, attempter: Attempter) -> None:
        """Take note that a state could not be read."""

    def _send_singly(self, batch: _Batch) -> None:
        """Have each request of a batch that was not sent submitted alone, which also finds a new leader."""

        def submit(request: Request, left_s: float) -> Awaitable[Answers]:
            return RemotePartition.submit(self, [request], deadline_s=left_s, priority=batch.terms[1])

        self._deliver(batch, batch.numbers, [partial(submit, each) for each in batch.requests])

    def _outcomes_of(
        self, batch: _Batch, attempter: Attempter, names: list[str], own: list[Attempt | Verdict], result: msgspec.Raw
    ) -> list[Answers | bytes]:
        validated: Validated | list[Answers | bytes] = _RESULTS.decode(result)
        checked = validated.verdicts if isinstance(validated, Validated) else bytes(len(names))
        verdicts = [verdict if type(each) is Attempt else each for each, verdict in zip(own, checked, strict=True)]
        self._history.add(names, verdicts, batch.is_timed)  # type: ignore[arg-type]
        if not isinstance(validated, Validated):
            return validated
        self._note_validated(attempter, validated)
        if batch.terms[1] is not Priority.CRITICAL:
            self._windows[batch.terms[1]].limit = validated.window
        if (delay_s := min(batch.ticket_delay_s, validated.held_s)) >= _LATE_TICKET_S:
            self._reserves_from_s = self._loop.time() + min(_PAUSE_PER_DELAY * delay_s, _PAUSE_MAX_S)
        if validated.steps:
            self._steps = dict([*self._steps.items(), (validated.position, validated.steps)][-IN_FLIGHT_RECORDS_MAX:])
        taken = Counter(
            [
                (name, each.reply.startswith(messages.RESULT))
                for name, each, verdict in zip(names, own, checked, strict=True)
                if verdict == Verdict.VALID and type(each) is Attempt
            ]
        )
        for (name, has_returned), calls in taken.items():
            meter = attempter.meters[name]
            meter.returned += calls * has_returned
            meter.refused += calls * (not has_returned)
        outcomes: list[Answers | bytes] = [Answers([each], validated.position) for each in validated.replies]
        for index, outcome in validated.others.items():
            outcomes[index] = outcome
        return outcomes


def _name_in(request: Request, attempter: Attempter) -> str:
    """Return the name of a request's function, or an empty text unless it is a caller's command of the app."""
    try:
        call = messages.STAMPED_CALLS.decode(request.command)
    except msgspec.DecodeError, UnicodeError:
        return ""
    return call.name if call.name in attempter.meters and (not call.seed or run_in(call.seed)) else ""
