"""A causally closed cut of all partitions, taken while their leaders keep writing.

    this process    ──begin──►  all leaders     each starts to trace its progress, record by record
                    ──end────►                  each returns its trace

The moment between the two rounds lies within every trace. The traces are cut there by the clock, and then shortened
until no message or event is received that was not sent. Each clock is corrected to within one round trip.

Promise:    the cut is causally closed, and includes all that the leaders had acknowledged before the call.
Not given:  the order of two writes on different machines that no message links, within one round trip.
Checked by: tests/runtime/backups/test_steps.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import ExitStack
from typing import Final

import msgspec

from ropewalk.core.consistent_cut import Reached, missing_logs, newest_closed_cut, reached
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.system import now_ns, random_bytes
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.cluster.consistent_cut import Partitions
from ropewalk.runtime.cluster.replica_calls import call, respond
from ropewalk.runtime.partition.replica import Replica

_ROUND_S: Final = 2.0
_ATTEMPTS: Final = 3

_Trace = list[tuple[int, Reached]]
"""A partition's progress after each record, with the time at which it was applied."""


class _TraceRequest(msgspec.Struct, frozen=True):
    id: bytes
    ends: bool


class _Traces(msgspec.Struct, frozen=True):
    time_ns: int
    by_log: Mapping[str, _Trace] = {}


class RunningCuts:
    """One process's client and server for cuts without a pause."""

    def __init__(self, partitions: Callable[[], Partitions], members: Callable[[], Awaitable[Sequence[str]]]) -> None:
        self._partitions, self._members = partitions, members
        self._leaders: Sequence[str] = ()
        self._tracing: dict[bytes, tuple[ExitStack, dict[str, _Trace]]] = {}

    async def take(self, logs: Collection[str], transport: RpcTransport) -> Mapping[str, Reached]:
        """Return a cut of `logs`. Raises NotAccepted if one has no leader now."""
        for _ in range(_ATTEMPTS):
            moment_ns, traces = await self._collect(self._leaders or await self._members(), transport)
            cut = _cut_at(traces, moment_ns)
            if cut is not None and cut.keys() <= set(logs) and not missing_logs(cut, logs):
                return cut
            self._leaders = ()
        reason = "Their leaders are changing."
        if missing := ", ".join(sorted(set(logs) - traces.keys())):
            reason = f"No node leads {missing}."
        elif unknown := ", ".join(sorted(traces.keys() - set(logs))):
            reason = f"This node lacks {unknown}. Ask a node that runs the newer program."
        raise NotAccepted(f"The partitions can't be read at one moment now. {reason}", retry_after_s=1.0)

    async def _collect(self, names: Sequence[str], transport: RpcTransport) -> tuple[int, dict[str, _Trace]]:
        """Return the moment between the rounds and the leaders' traces, both by this machine's clock."""
        id_ = random_bytes(16)

        async def ask(name: str, *, ends: bool) -> dict[str, _Trace] | None:
            sent_ns = now_ns()
            try:
                reply = await call(transport, cuts_at(name), _TraceRequest(id_, ends), _Traces, deadline_s=_ROUND_S)
            except RopewalkError:
                return None
            skew_ns = reply.time_ns - min(max(reply.time_ns, sent_ns), now_ns())
            return {log: [(at_ns - skew_ns, each) for at_ns, each in trace] for log, trace in reply.by_log.items()}

        begun = await asyncio.gather(*[ask(name, ends=False) for name in names])
        moment_ns = now_ns()
        names = [name for name, reply in zip(names, begun, strict=True) if reply is not None]
        replies = await asyncio.gather(*[ask(name, ends=True) for name in names])
        self._leaders = [name for name, reply in zip(names, replies, strict=True) if reply]
        traces = [each for reply in replies if reply for each in reply.items()]
        # A deposed leader may still answer. Its successor is further, and so replaces it here.
        return moment_ns, dict(sorted(traces, key=lambda each: each[1][-1][1].position))

    async def answer(self, encoded: bytes) -> bytes:
        """Handle another process's encoded request, and return the encoded response."""
        return await respond(self._handle(encoded))

    async def _handle(self, encoded: bytes) -> _Traces:
        request = msgspec.msgpack.decode(encoded, type=_TraceRequest)
        if request.ends:
            return _Traces(now_ns(), self._end(request.id))
        if request.id not in self._tracing:
            stack = ExitStack()
            stack.callback(asyncio.get_running_loop().call_later(2 * _ROUND_S, self._end, request.id).cancel)
            traces = {log: _trace(each.replica, stack) for log, each in self._partitions().items() if each.leads}
            self._tracing[request.id] = stack, traces
        return _Traces(now_ns())

    def _end(self, id_: bytes) -> dict[str, _Trace]:
        stack, traces = self._tracing.pop(id_, (ExitStack(), {}))
        stack.close()
        return traces


def cuts_at(member: str) -> str:
    """Return the RPC address at which a member traces its partitions."""
    return f"member/{member}/cuts"


def _trace(replica: Replica, stack: ExitStack) -> _Trace:
    """Return a trace that grows until `stack` is closed."""
    trace: _Trace = []

    def note() -> None:
        trace.append((now_ns(), reached(replica.partition)))

    note()
    replica.after_apply.append(note)
    stack.callback(replica.after_apply.remove, note)
    return trace


def _cut_at(traces: Mapping[str, _Trace], moment_ns: int) -> Mapping[str, Reached] | None:
    """Return the newest closed cut up to a moment, or else the newest of all."""
    whole = {log: [each for _, each in trace] for log, trace in traces.items()}
    until = {log: whole[log][: sum(at_ns <= moment_ns for at_ns, _ in trace) or 1] for log, trace in traces.items()}
    return newest_closed_cut(until) or newest_closed_cut(whole)
