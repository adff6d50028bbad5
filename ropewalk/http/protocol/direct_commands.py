"""The direct path of single commands and queries: from the HTTP parser to the partitions and back, without ASGI.

    the requests of one loop turn ──► each is checked: `direct_requests` ──► batches: `direct_batches` ──► responses
                                      └─ anything unusual, invalid or refused: the application handles the request

An ASGI request costs a task, a dozen coroutines and several objects, which together take longer than a simple command
itself. Here the requests of all callers share their admission to a queue, their wait and their callback. Only a call
that must be sent again, after a change of leader or in a split, gets a task. A process that is under load and
forwards commands gathers them for longer than a turn, so that each RPC carries more.

Promise:    the response is the one that the application would send; a declined request has had no effect; one
            request's error is not another's.
Checked by: tests/http/test_direct_commands.py, tests/http/test_mixed_callers.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextvars import copy_context
from time import monotonic
from typing import Any, Final

from opentelemetry import trace

from ropewalk.host.linger import Linger
from ropewalk.http.budgets import admit_together
from ropewalk.http.protocol.direct_batches import DirectBatch, answer_alone
from ropewalk.http.protocol.direct_requests import DirectRequest, Responder
from ropewalk.observability.traces import TRACEPARENT
from ropewalk.runtime.service.guard import CachedCaller

_RPC_REQUESTS: Final = 16
"""Gathering ends at this many requests for each remote leader. An RPC then costs a small part of its commands."""

_GATHERED_SHARE: Final = 0.75
"""Gathering also ends at this share of the callers, so that the others keep the leaders busy."""

_CROWD_DECAY: Final = 0.95
"""The factor by which the peak of the callers falls with each submission. Some are always between two requests."""

_LINGERS: Final = 3
"""The longest wait, in multiples of a record's. The requests are divided among several leaders."""

_LONE_READS: Final = 8

_CROWD: Final = 16
_UNTRACED_REQUESTS: Final = 1_000
"""With a crowd of callers, so many requests pass between samples. A traced one leaves its batch, and costs ten."""


class DirectCommands:
    """The direct requests of one server. `start_task` runs work in a task that the server's shutdown waits for."""

    def __init__(self, start_task: Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]) -> None:
        self.start_task, self._loop, self._context = start_task, asyncio.get_running_loop(), copy_context()
        self._arrived: list[DirectRequest] = []
        self._linger = Linger()
        self._timer: asyncio.TimerHandle | None = None
        self._next_turn: asyncio.Handle | None = None
        self._last_reader = self._lone_reads = 0
        """The id of the last connection that has received data, and how often it has done so in a row."""
        self.unanswered = self._last_size = 0
        self.callers = self._remote_leaders = 0
        """The recent peaks of the requests in progress, and of the remote leaders that one submission reached."""
        self._enough = self._crowd = 0.0
        self._untraced = _UNTRACED_REQUESTS

    def add(self, request: DirectRequest) -> None:
        """Submit a complete request together with the others of this turn, or under load of the next few."""
        if not self._arrived:
            # After a large submission to many leaders, all may have answered before the first caller is back.
            expects_more = self.unanswered or (self._remote_leaders > 1 and self._last_size > 1)
            if self._remote_leaders and expects_more and (wait_s := self._linger.seconds(int(self._crowd))):
                self._timer = self._loop.call_later(wait_s * _LINGERS, self._submit, context=self._context)
            else:
                self._next_turn = self._loop.call_soon(self._submit, context=self._context)
        self._arrived.append(request)
        if self._timer is not None and len(self._arrived) >= self._enough:
            self._timer.cancel()
            self._timer = None
            self._loop.call_soon(self._submit, context=self._context)

    def end_read(self, responder: Responder) -> None:
        """Submit a connection's request at once if it has been the only caller, so that no other will join it."""
        self._lone_reads = self._lone_reads + 1 if id(responder) == self._last_reader else 0
        self._last_reader = id(responder)
        if self._lone_reads >= _LONE_READS and self._next_turn is not None:
            self._next_turn.cancel()
            self._context.run(self._submit)

    def _submit(self) -> None:
        arrived, self._arrived, self._timer, self._next_turn = self._arrived, [], None, None
        self._last_size, start_s = len(arrived), monotonic()
        accepted = self._accept(arrived)
        remote_leaders = 0
        is_lone_query = len(arrived) == len(accepted) == 1 and not accepted[0].call.procedure.changes
        if accepted and not (is_lone_query and answer_alone(accepted[0])):
            for batch in self._batches(_within_budgets(accepted), start_s):
                if (span := batch.requests[0].span) is None or not span.is_recording():
                    remote_leaders += batch.submit()
                    continue
                # The partition adds the timings of its record to the current span.
                with trace.use_span(span):
                    remote_leaders += batch.submit()
        self.callers = max(self.unanswered, self.callers * 3 // 4)
        self._remote_leaders = max(remote_leaders, self._remote_leaders * 7 // 8)
        self._crowd = max(self.unanswered, self._crowd * _CROWD_DECAY)
        self._enough = min(self._crowd * _GATHERED_SHARE, self._remote_leaders * _RPC_REQUESTS)

    def _accept(self, arrived: Sequence[DirectRequest]) -> list[DirectRequest]:
        """Return the requests that pass their checks, and decline the others. The last may be sampled."""
        self._untraced += len(arrived)
        # If one record has answered all callers, the first to return are still a part of the crowd.
        callers = max(self.callers, self.unanswered + len(arrived))
        candidate = arrived[-1] if callers < _CROWD or self._untraced >= _UNTRACED_REQUESTS else None
        accepted: list[DirectRequest] = []
        known_callers: dict[object, CachedCaller | None] = {}
        for request in arrived:
            if not request.accept(known_callers):
                request.decline()
                continue
            accepted.append(request)
            if request is candidate or request.route.traces_all or TRACEPARENT in request.headers:
                request.start_trace()
        if candidate is not None and candidate.span is not None:
            self._untraced = 0
        return accepted

    def _batches(self, requests: Sequence[DirectRequest], start_s: float) -> Iterable[DirectBatch]:
        """Group requests by their service, kind and terms. One whose trace is recorded gets its own batch."""
        batches: dict[object, DirectBatch] = {}
        batch = route = terms = None
        for request in requests:
            if request.span is not None and request.span.is_recording():
                batches[request] = DirectBatch(self, start_s, [request])
                continue
            if batch is None or request.route is not route or request.terms is not terms:
                route, terms = request.route, request.terms
                if (batch := batches.get(key := (route.node, route.handler.procedure.changes, terms))) is None:
                    batch = batches[key] = DirectBatch(self, start_s)
            batch.requests.append(request)
        return batches.values()


def _within_budgets(requests: Sequence[DirectRequest]) -> list[DirectRequest]:
    """Count each caller's requests in its budget. If they don't all fit, the application decides on each."""
    by_caller: dict[int, list[DirectRequest]] = defaultdict(list)
    for request in requests:
        by_caller[id(request.caller)].append(request)
    # All connections of a server have the same budgets.
    scope = requests[0].responder.scope_for([])
    admitted = []
    for own in by_caller.values():
        if (claim := admit_together(scope, own[0].caller, len(own))) is None:
            for request in own:
                request.decline()
            continue
        for request in own:
            request.claim = claim
        admitted += own
    return admitted
