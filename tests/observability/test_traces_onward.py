"""One trace from a request to its last effect: through messages, replies, timers and events, and past a crash."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

import msgspec
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import ReadableSpan

from ropewalk import Applied, At, Entry, Publish, Replied, Send, Service
from ropewalk.observability.traces import TRACER, below, headers_of
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.local.sqlite import SqliteEngine
from tests.support.spans import collected
from tests.support.waiting import Wait, until


class Pass(msgspec.Struct, frozen=True, tag=True):
    """Pass a parcel on to the next house on its way; the last one announces it a little later."""

    way: list[str]


class Announce(msgspec.Struct, frozen=True, tag=True):
    house: str


def apply(_: Mapping[str, str], entry: Entry[Pass | Announce | Replied]) -> Applied[str]:
    match entry.command:
        case Pass([house]):
            return Applied("kept", effects=[At(entry.time_ns + 1, Announce(house))])
        case Pass([_, *way]):
            return Applied("passed on", effects=[Send(way[0], Pass(way), tag="t")])
        case Announce(house):
            return Applied(None, effects=[Publish("arrived", house)])
    return Applied(None)


STREET = Service.keyed(
    "street",
    commands=Pass,
    messages=Announce,
    value=str,
    apply=apply,
    key=lambda each: each.house if isinstance(each, Announce) else each.way[0],
    partitions=4,
)


async def arrived(node: Node) -> bytes:
    """Wait for the parcel, and return the context of the event that announces it."""
    wait = Wait()
    while True:
        for partition in node.partitions:
            if (page := await partition.read_events(0)).events:
                return page.traces[1]
        await wait.pause(0)


def trace_id_of(context: bytes) -> int:
    return trace.get_current_span(below(headers_of(context))).get_span_context().trace_id


def spans() -> tuple[ReadableSpan, ...]:
    """Those that have ended, all of one trace."""
    found = collected().get_finished_spans()
    assert len({span.context.trace_id for span in found}) == 1
    return found


def test_each_effect_is_a_child_of_its_cause() -> None:
    async def main() -> int:
        async with open_node(STREET, MemoryEngine(), check=False) as node:
            with TRACER.start_as_current_span("caller"):
                await node.call(Pass(["a", "b", "d"]))
            context = await arrived(node)
            await until(lambda: not any(leader.partition.mailbox.waiting for leader in node.replicas), every_s=0)
            return trace_id_of(context)

    collected().clear()
    trace_id = asyncio.run(main())
    names = {span.context.span_id: span.name for span in spans()}
    assert {span.context.trace_id for span in spans()} == {trace_id}
    assert Counter((span.name, names[span.parent.span_id]) for span in spans() if span.parent) == {
        ("append", "caller"): 1,
        ("apply", "caller"): 1,
        ("message Pass", "caller"): 1,
        ("message Pass", "message Pass"): 1,
        ("reply", "message Pass"): 2,
        ("timer Announce", "message Pass"): 1,
    }


class _Killed(Exception):
    pass


def test_a_trace_goes_on_after_a_crash(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def deliver_nothing(*_: object) -> None:
        await asyncio.Event().wait()

    async def begin() -> None:
        async with open_node(STREET, SqliteEngine(tmp_path), check=False) as node:
            with TRACER.start_as_current_span("caller"):
                await node.call(Pass(["a", "b", "d"]))
            raise _Killed

    async def go_on() -> int:
        async with open_node(STREET, SqliteEngine(tmp_path), check=False) as node:
            return trace_id_of(await arrived(node))

    collected().clear()
    with monkeypatch.context() as patch:
        # The parcel is still on its way at the crash. What is replayed afterwards leaves no span.
        patch.setattr("ropewalk.runtime.replicas.replica_set.ReplicaSet.deliver", deliver_nothing)
        with pytest.raises(_Killed):
            asyncio.run(begin())
    assert {span.name for span in spans()} >= {"caller", "apply"}
    assert asyncio.run(go_on()) == spans()[0].context.trace_id
    assert "timer Announce" in {span.name for span in spans()}


UNSAMPLED = trace.NonRecordingSpan(trace.SpanContext(1, 1, is_remote=True, trace_flags=trace.TraceFlags(0)))


@pytest.mark.parametrize("caller", [trace.INVALID_SPAN, UNSAMPLED], ids=["absent", "unsampled"])
def test_a_caller_that_is_not_sampled_adds_nothing_to_the_state(caller: trace.Span) -> None:
    async def main() -> Mapping[str, object]:
        async with open_node(STREET, MemoryEngine(), check=False) as node:
            with trace.use_span(caller):
                await node.call(Pass(["a", "b"]))
            return node.replicas[node.partition_of("a")].partition.save().parts

    collected().clear()
    assert "traces" not in asyncio.run(main())
    assert not collected().get_finished_spans()
