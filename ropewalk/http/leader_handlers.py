"""Handlers that run where a partition is led, so that a request with several steps crosses the network once.

    PAY = LeaderHandler("bank.pay", pay, body=Payment, answer=Receipt)

    reply = await PAY.call(service, payment, terms, partition=2)

The receiving node runs the handler itself if the leader doesn't have it, rejects the request, or changes meanwhile.
So it must be idempotent, and write only to that partition.

Promise:    the handler gets the call's request id, deadline, priority and caller; NotAccepted means that no run of it
            had an effect.
Not given:  the other call options.
Checked by: tests/http/test_leader_handlers.py, tests/runtime/cluster/test_round_trips.py
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import msgspec

from ropewalk.core.earlier_ids import RekeyedRequest
from ropewalk.core.machine import Request
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.endpoints import CallOptions
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.calls.pipeline import EARLIER_ID, request_for
from ropewalk.runtime.calls.placed_partition import remote_leader_of
from ropewalk.runtime.calls.rpc_server import LEADER_HANDLERS
from ropewalk.runtime.service.handles import Reply, ServiceHandle


class LeaderHandler[B]:
    """An idempotent handler that other nodes can run by its name. Create it when its module is imported.

    `body` and `answer` are the types of its argument and of its reply's value. If you change them, change the name.
    """

    def __init__(
        self,
        name: str,
        handler: Callable[[ServiceHandle, B, CallOptions], Awaitable[Reply]],
        *,
        body: type[B],
        answer: Any,
    ) -> None:
        self._name, self._handler, self._body = name, handler, body
        self._replies = msgspec.msgpack.Decoder(tuple[answer, str])
        LEADER_HANDLERS[name] = self._answer

    async def call(self, service: ServiceHandle, body: B, terms: CallOptions, *, partition: int) -> Reply:
        """Run the handler on the leader of a partition, and return or raise what it does."""
        if (leader := remote_leader_of(service.partitions[partition])) is None:
            return await self._handler(service, body, terms)
        request = request_for(terms.request_id, msgspec.msgpack.encode(body), terms.caller, EARLIER_ID.get())
        try:
            response = await leader.run_handler(self._name, request, deadline_s=terms.left_s, priority=terms.priority)
        except Rejected:
            # If the handler has raised it, it does so here too, with the class and details that RPC drops.
            return await self._handler(service, body, terms)
        except OutcomeUnknown:
            if terms.left_s:
                with suppress(NotAccepted):
                    return await self._handler(service, body, terms)
            raise
        value, token = self._replies.decode(response)
        return Reply(value, VectorClock.parse(token))

    async def _answer(self, service: ServiceHandle, request: Request, deadline_s: float, priority: Priority) -> bytes:
        try:
            body = msgspec.msgpack.decode(request.command, type=self._body)
        except msgspec.DecodeError as error:
            raise Rejected(f"This node can't read the request for {self._name} ({error}).") from error
        EARLIER_ID.set(request.earlier if isinstance(request, RekeyedRequest) else None)
        terms = CallOptions.within(deadline_s, request_id=request.id, priority=priority, caller=request.caller)
        reply = await self._handler(service, body, terms)
        return msgspec.msgpack.encode((reply.value, str(reply.token)))
