"""A process keeps its latest traces, and for longer those that were slow or failed, in bounded memory."""

import asyncio
from typing import Any, cast

import pytest
from opentelemetry.context import Context
from opentelemetry.trace import StatusCode, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.core.trace_context import Traced, contexts_in
from ropewalk.http import application
from ropewalk.http.application import Application
from ropewalk.observability import span_recorder, traces
from ropewalk.observability.span_recorder import Recorder, Sampler, note_request, of_a_caller, samples_of_callers
from ropewalk.observability.trace_buffer import (
    NOTABLE_KEPT,
    SLOW_NS,
    SPANS_KEPT,
    SPANS_OF_TRACE,
    TRACES_KEPT,
    KeptSpan,
    TraceBuffer,
)
from ropewalk.runtime.service.operations import Operation
from tests.support import patient_httpx as httpx


def span(trace: int, number: int = 0, *, took_ns: int = 1, failed: str = "") -> KeptSpan:
    return KeptSpan(f"{trace:032x}", str(number), "", "request", 0, took_ns, failed)


def test_the_oldest_are_forgotten_but_for_slow_and_failed_ones() -> None:
    kept = TraceBuffer()
    kept.add(span(0))
    kept.add(span(1, took_ns=SLOW_NS))
    kept.add(span(2, failed="500"))
    for trace in range(3, TRACES_KEPT + 3):
        kept.add(span(trace))
    assert [len(kept.get(f"{trace:032x}")) for trace in range(4)] == [0, 1, 1, 1]
    assert [each.failed for each in kept.listed(10, notable=True)] == ["500", ""]


def test_neither_one_trace_nor_all_together_fill_the_memory() -> None:
    kept = TraceBuffer()
    for trace in range(TRACES_KEPT + NOTABLE_KEPT + 50):
        for number in range(SPANS_OF_TRACE + 10 if trace % 2 else 1):
            kept.add(span(trace, number, failed="500"))
    sizes = [each.spans for each in kept.listed(10**6)]
    assert max(sizes) == SPANS_OF_TRACE
    assert sum(sizes) <= SPANS_KEPT


@pytest.mark.parametrize(("nodes", "load", "expected"), [(1, 0, 100), (3, 0, 100), (9, 0, 33), (1, 1, 50)])
def test_the_first_requests_are_traced_and_then_ten_a_second_on_a_node_and_thirty_in_a_cluster(
    monkeypatch: pytest.MonkeyPatch, nodes: int, load: float, expected: int
) -> None:
    now_s = 1_000.0
    monkeypatch.setattr(span_recorder, "monotonic", lambda: now_s)
    samples = Sampler(nodes=lambda: nodes, load=lambda: load)
    assert sum(samples.takes() for _ in range(1_000)) in (20, 21)
    taken = 0
    for _ in range(1_000):
        now_s += 0.01
        taken += samples.takes()
    assert abs(taken - expected) <= 1


def test_a_span_is_kept_below_its_parent_with_its_error() -> None:
    kept = TraceBuffer()
    tracer = Recorder(kept).get_tracer("tests")
    with tracer.start_as_current_span("request", attributes={"http.route": "/pay"}) as parent:
        child = tracer.start_span("append", set_span_in_context(parent), start_time=5)
        child.set_status(StatusCode.ERROR, "the disk is full")
        child.end(7)
    trace = f"{parent.get_span_context().trace_id:032x}"
    append, request = kept.get(trace)
    assert (append.parent, append.start_ns, append.end_ns, append.failed) == (request.id, 5, 7, "the disk is full")
    assert (request.parent, request.attributes) == ("", {"http.route": "/pay"})


@pytest.mark.parametrize(
    ("variable", "value", "spans"),
    [
        ("OTEL_SDK_DISABLED", "true", 1),
        ("OTEL_TRACES_SAMPLER", "always_off", 1),
        ("OTEL_SPAN_LINK_COUNT_LIMIT", "x", 0),
    ],
)
def test_settings_for_exports_stop_no_recording_and_an_invalid_one_fails_no_request(
    variable: str, value: str, spans: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(variable, value)
    kept = TraceBuffer()
    Recorder(kept).get_tracer("tests").start_span("request", Context()).end()
    assert (len(list(kept.listed(10))), variable in caplog.text) == (spans, not spans)


def test_many_messages_of_one_request_get_few_spans_and_stay_in_its_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traces, "traces_all", lambda: False)
    monkeypatch.setattr(traces, "TRACER", Recorder(TraceBuffer()).get_tracer("tests"))
    large, small = bytes([1]) * 24, bytes([2]) * 24
    sent = Delivery("a", "b", 1, [Envelope(b"")] * 1_001, traces=[Traced(1, 1_000, large), Traced(1_001, 1, small)])
    delivery, spans = traces.begin_messages(sent, after=0)
    assert len(spans) == SPANS_OF_TRACE + 1
    trace_ids = [traces.trace_of(context) for context in contexts_in(delivery.traces).values()]
    assert trace_ids == [traces.trace_of(large)] * 1_000 + [traces.trace_of(small)]


def test_a_request_that_was_not_traced_is_one_step() -> None:
    kept = TraceBuffer()
    note_request("GET /slow", start_ns=1, failed="", kept=kept)
    [view] = kept.listed(10)
    assert (view.name, view.spans) == ("GET /slow", 1)


def test_others_are_told_of_a_trace_that_a_caller_began_and_of_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(traces, "traces_all", lambda: False)
    tracer = Recorder(TraceBuffer()).get_tracer("tests")
    caller = {"traceparent": f"00-{7:032x}-{1:016x}-01"}
    called = tracer.start_span("POST", of_a_caller(TraceContextTextMapPropagator().extract(caller, Context())))
    caused = tracer.start_span("message", traces.below(traces.headers_of(*traces.contexts_of([called]))))
    own = tracer.start_span("POST", Context())
    told = [traces.told_headers(context) for context in traces.contexts_of([caused, own])]
    assert told[0]["traceparent"].startswith(f"00-{7:032x}-")
    assert told[1] == {}


def test_requests_that_their_callers_trace_are_traced_up_to_a_rate(monkeypatch: pytest.MonkeyPatch) -> None:
    now_s = 1_000.0
    monkeypatch.setattr(span_recorder, "monotonic", lambda: now_s)
    samples = samples_of_callers()
    assert sum(samples.takes() for _ in range(5_000)) in (1_000, 1_001)
    now_s += 1.0
    assert sum(samples.takes() for _ in range(5_000)) in (99, 100, 101)


@pytest.mark.parametrize(("flags", "is_noted"), [("00", True), ("01", False)])
def test_a_failure_is_noted_although_its_caller_traces_nothing(
    flags: str, is_noted: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: object, __: Request) -> Response:
        return Response(status_code=500)

    async def main() -> None:
        edge = Application(None, [Operation(method="GET", path="/", summary="", handler=fail)])
        transport = httpx.ASGITransport(cast(Any, edge))
        async with httpx.AsyncClient(transport=transport, base_url="http://node") as http:
            await http.get("/", headers={"traceparent": f"00-{7:032x}-{1:016x}-{flags}"})

    noted: list[str] = []
    monkeypatch.setattr(application, "is_tracing", lambda: True)
    monkeypatch.setattr(application, "traces_all", lambda: False)
    monkeypatch.setattr(application, "note_request", lambda name, **_: noted.append(name))
    asyncio.run(main())
    assert noted == (["GET /"] if is_noted else [])
