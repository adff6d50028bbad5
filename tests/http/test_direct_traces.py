"""A request on the direct path has the trace that it would have through the application."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ropewalk import open_node
from ropewalk.http.protocol.direct_batches import DirectBatch
from ropewalk.http.server import serving_application
from ropewalk.observability import traces
from ropewalk.observability.span_recorder import Recorder, Sampler
from ropewalk.observability.trace_buffer import TraceBuffer
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.app.node.router.routed import client_of, request
from tests.http.test_direct_commands import Counted
from tests.http.test_direct_queries import club
from tests.support.spans import collected
from tests.support.waiting import until

pytestmark = pytest.mark.anyio


def traceparent(trace, flags):
    return f"traceparent: 00-{trace:032x}-{1:016x}-{flags}\r\n"


async def served(stack, nodes, *, is_direct=True, traces_all=False):
    """Return the application of the last of some nodes, and three connections to it."""
    shared = SharedMemory()
    for _ in range(nodes):
        edge = Counted(await stack.enter_async_context(open_node(club(), shared.engine())))
    edge._is_tracing, edge._samples = traces_all, None if traces_all else Sampler(every_s=0)
    routes = edge.direct_routes if is_direct else ()
    url = await stack.enter_async_context(serving_application(edge, port=0, direct_routes=routes))
    return edge, [await stack.enter_async_context(client_of(url)) for _ in range(3)]


@pytest.mark.parametrize("nodes", [1, 2], ids=["leader", "follower"])
async def test_the_console_gets_the_same_traces_from_both_paths(nodes, monkeypatch):
    def steps_of(trace):
        spans = kept.get(trace)
        names = {each.id: each.name for each in spans}
        return sorted(
            (each.name, names.get(each.parent, each.parent), each.failed, {**each.attributes, "ropewalk.position": 0})
            for each in spans
        )

    found = {}
    for is_direct in True, False:
        kept = TraceBuffer()
        monkeypatch.setattr(traces, "TRACER", Recorder(kept).get_tracer("ropewalk"))
        async with AsyncExitStack() as stack:
            edge, (sampled, unsampled, _) = await served(stack, nodes, is_direct=is_direct)
            for number, (line, body, headers) in enumerate(
                [
                    ("POST /commands/join", '{"id": "ada"}', ""),
                    ("POST /commands/earn", '{"id": "ada"}', traceparent(7, "01")),
                    ("POST /commands/earn", '{"id": "nobody"}', ""),
                    ("POST /queries/points", '{"id": "ada"}', ""),
                    ("POST /queries/text", '{"size": 0}', ""),
                ]
            ):
                beside = request("POST /commands/join", f'{{"id": "{number}"}}', traceparent(8, "00"))
                await asyncio.gather(unsampled.ask(beside), sampled.ask(request(line, body, headers)))
            assert edge.calls == (0 if is_direct else 10)
        found[is_direct] = [steps_of(each.trace) for each in kept.listed(100)]
    assert found[True] == found[False]
    assert len(found[True]) == 5
    assert {name for name, *_ in found[True][-1]} >= {"POST /commands/join", "append", "apply"}


async def test_with_a_collector_only_recorded_requests_leave_their_batch(monkeypatch):
    sizes, submit, spans = [], DirectBatch.submit, collected()
    monkeypatch.setattr(DirectBatch, "submit", lambda batch: sizes.append(len(batch.requests)) or submit(batch))
    async with AsyncExitStack() as stack:
        edge, clients = await served(stack, 1, traces_all=True)
        await asyncio.gather(*(each.ask() for each in clients))
        spans.clear()
        sent = [
            request("POST /commands/join", f'{{"id": "{trace}"}}', traceparent(trace, flags))
            for trace, flags in [(1, "00"), (2, "01"), (3, "00")]
        ]
        await asyncio.gather(*(client.ask(each) for client, each in zip(clients, sent, strict=True)))
        await until(lambda: len(spans.get_finished_spans()) >= 3)
    assert (sorted(sizes), edge.calls) == ([1, 2], len(clients))
    recorded = sorted((each.context.trace_id, each.name) for each in spans.get_finished_spans())
    assert recorded == [(2, "POST /commands/join"), (2, "append"), (2, "apply")]
