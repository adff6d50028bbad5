"""OpenTelemetry tracing: a span for each step of a request, and for everything that it causes.

    POST /sagas ──► message Book ──► reply ──► message Charge ──► …    each span is a child of its cause

A record serves many requests, so its append and apply are timed once, and each recorded request span gets both as
children. Without tracing, this costs one flag check.

A request's span is propagated as a context (`ropewalk.core.trace_context`): its trace id (16 bytes), span id (8
bytes) and trace state. Unsampled spans have no context. Externally it is a `traceparent` (W3C Trace Context).

A trace is propagated to other systems only if this process exports traces, or a caller started the trace.

Checked by: tests/observability/test_traces.py, test_traces_onward.py
"""

import re
from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from functools import cache
from itertools import groupby, islice
from typing import Final

import msgspec
from opentelemetry import propagate, trace
from opentelemetry.context import Context
from opentelemetry.trace import ProxyTracerProvider, Span, SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from ropewalk.core.mailbox import EVENTS, Delivery, Envelope
from ropewalk.core.trace_context import UNTRACED, Fired, contexts_in, runs_of
from ropewalk.observability.containment import CONTAINED
from ropewalk.observability.exporters import exporters_of, resource_of
from ropewalk.observability.span_recorder import Recorder, Sampler, keep_traces, keeping, of_a_caller
from ropewalk.observability.trace_buffer import SPANS_OF_TRACE

TRACER: Final = trace.get_tracer("ropewalk")

CONTEXTS_ONLY: Final = ContextVar("ropewalk_contexts_only", default=False)
"""True in a simulation: records carry trace contexts without a provider, and get no span's random id."""

LOCAL_ONLY: Final = "ropewalk-local"
"""The header that marks `local_headers`, which must be neither stored nor sent on."""

TRACEPARENT: Final = b"traceparent"

_UNSAMPLED: Final = re.compile(rb"00-(?!0{32})[0-9a-f]{32}-(?!0{16})[0-9a-f]{16}-[0-9a-f][02468ace]")
"""The usual `traceparent` of a trace that nobody records. OpenTelemetry takes twenty times as long to parse it."""

_LOCAL_SAMPLES: Final = Sampler()

_SERVER: Final = re.compile(r"\w+://(?:[^/?#]*@)?(\[[^]]*\]|[^/?#:]*)(?::(\d+))?")
"""Matches a URL's host and port. The rest is not recorded, since a third party's URL may be secret."""

_PARAMETER: Final = re.compile(r"{[^}]*}")

_PORTS: Final = {"http": 80, "https": 443}

_TRACE_ID_BYTES: Final = 16
_IDS_BYTES: Final = 24
_W3C: Final = TraceContextTextMapPropagator()

_STATES_BYTES_MAX: Final = 65_536
"""Maximum total size of the trace states in one record or delivery.

Beyond it, only the span ids are propagated.
"""


class Step(msgspec.Struct, frozen=True, gc=False):
    """A named time interval, in nanoseconds since 1970."""

    name: str
    start_ns: int
    end_ns: int

    @property
    def took_s(self) -> float:
        """Return the step's duration in seconds."""
        return (self.end_ns - self.start_ns) / 1e9


def is_tracing() -> bool:
    """Return True if a tracer provider is installed.

    Check it once, so that requests cost nothing without one.
    """
    return not isinstance(trace.get_tracer_provider(), ProxyTracerProvider)


def traces_all() -> bool:
    """Return True if every request gets a span. The in-process recorder only samples some."""
    return is_tracing() and not isinstance(trace.get_tracer_provider(), Recorder)


def has_span() -> bool:
    """Return True if the caller has an active span, which its requests must be children of."""
    return trace.get_current_span().get_span_context().is_valid


def is_sampled(traceparent: bytes | None, samples: Sampler, caller_samples: Sampler) -> bool:
    """Return True if the console gets a request's trace. It gets none that the request's caller doesn't record."""
    if not traceparent:
        return samples.takes()
    if _UNSAMPLED.fullmatch(traceparent):
        return False
    parent = trace.get_current_span(below({"traceparent": traceparent.decode("latin-1")})).get_span_context()
    if not parent.is_valid:
        return samples.takes()
    return parent.trace_flags.sampled and (samples.takes() or caller_samples.takes())


def request_span(
    method: str, route: str, headers: Mapping[str, str], *, scheme: str = "http"
) -> AbstractContextManager[Span]:
    """Open the span of `start_request_span` for a block."""
    return trace.use_span(start_request_span(method, route, headers, scheme=scheme), end_on_exit=True)


def start_request_span(method: str, route: str, headers: Mapping[str, str], *, scheme: str) -> Span:
    """Start the server span of a request, as a child of the caller's span if there is a W3C `traceparent`.

    `url.path` has REDACTED for each parameter of the route: these may be patients' ids, accounts or invitations.
    """
    context = propagate.extract(headers)
    if not traces_all():
        context = of_a_caller(context)
    path = _PARAMETER.sub("REDACTED", route)
    attributes = {"http.request.method": method, "http.route": route, "url.path": path, "url.scheme": scheme}
    return TRACER.start_span(f"{method} {route}", context, kind=SpanKind.SERVER, attributes=attributes)


def answered(span: Span, status: int, *, is_error: bool) -> None:
    """Set a span's HTTP status, which is 0 if there was no response, and mark an error."""
    if status:
        span.set_attribute("http.response.status_code", status)
    if is_error:
        span.set_attribute("error.type", str(status or "no_answer"))
        span.set_status(StatusCode.ERROR)


@contextmanager
def exported_traces(service: str, *, are_kept: bool = True) -> Iterator[None]:
    """Export spans during the block, if OpenTelemetry's variables ask for it: see `observability.exporters`.

    With `are_kept`, the latest traces are also stored in this process. A program that has a tracer provider of its
    own exports Ropewalk's spans with that.
    """
    provider = trace.get_tracer_provider()
    exporters = exporters_of("traces")
    if not is_tracing() and not exporters:
        if are_kept:
            keep_traces()
        yield
        return
    from ropewalk.observability.exporting_provider import ExportingProvider

    if not is_tracing():
        provider = ExportingProvider(resource_of(service))
        if are_kept:
            provider.add_span_processor(keeping())
        trace.set_tracer_provider(provider)
    if isinstance(provider, ExportingProvider):
        with provider.exporting(exporters):
            yield
        return
    for exporter in exporters:
        exporter.shutdown()
    if are_kept:
        _keep_spans_of(provider)
    yield


@cache
def _keep_spans_of(provider: object) -> None:
    """Add the console to a program's own provider, once. Its other spans may hold private data."""
    if hasattr(provider, "add_span_processor"):
        provider.add_span_processor(keeping(scope="ropewalk"))


def record_steps(parents: Iterable[Span], steps: Iterable[Step], *, position: int) -> None:
    """Add the steps as children to every parent that is being recorded."""
    recorded = [parent for parent in parents if parent is not trace.INVALID_SPAN and parent.is_recording()]
    if not recorded:
        return
    steps = list(steps)
    for parent in recorded:
        context = trace.set_span_in_context(parent)
        for step in steps:
            attributes = {"ropewalk.position": position}
            span = TRACER.start_span(step.name, context, start_time=step.start_ns, attributes=attributes)
            span.end(step.end_ns)


# What a span causes.


def contexts_of(spans: Iterable[Span]) -> list[bytes]:
    """Return the encoded context of each span, for its effects to carry. It is empty for unsampled spans."""
    contexts, left = [], _STATES_BYTES_MAX
    for span in spans:
        own = span.get_span_context()
        if not (own.is_valid and own.trace_flags.sampled):
            contexts.append(UNTRACED)
            continue
        state = own.trace_state.to_header().encode() if own.trace_state else b""
        left -= len(state)
        ids = own.trace_id.to_bytes(_TRACE_ID_BYTES) + own.span_id.to_bytes(_IDS_BYTES - _TRACE_ID_BYTES)
        contexts.append(ids + state if left >= 0 else ids)
    return contexts


@contextmanager
def calling(
    method: str, url: str, headers: MutableMapping[str, str], parent: Context | None = None
) -> Iterator[Span]:
    """Open a client span for an outgoing request, and add `traceparent` to `headers` as `told_headers` would.

    Its parent is `parent`, or else the current span. Without one there is no span and no header. A process that
    records nothing passes on the context it received.
    """
    span = start_call(method, url, headers, parent)
    if span is None:
        yield trace.INVALID_SPAN
        return
    with trace.use_span(span, end_on_exit=True):
        yield span


def start_call(
    method: str, url: str, headers: MutableMapping[str, str], parent: Context | None = None
) -> Span | None:
    """Start the span of `calling`, if it has one, without making it current. Any thread may end it."""
    above = trace.get_current_span(parent).get_span_context()
    if not above.is_valid:
        return None
    attributes: dict[str, str | int] = {"http.request.method": method}
    if server := _SERVER.match(url):
        attributes["server.address"] = server[1]
        attributes["server.port"] = int(server[2] or _PORTS.get(url.partition(":")[0], 0))
    span = TRACER.start_span(method, parent, kind=SpanKind.CLIENT, attributes=attributes)
    # Without an SDK, older releases of OpenTelemetry return a span that has no context.
    is_valid = span.get_span_context().is_valid
    if traces_all() or above.trace_state or not is_tracing():
        propagate.inject(headers, trace.set_span_in_context(span) if is_valid else None)
    return span if is_valid else None


def headers_of(context: bytes) -> dict[str, str]:
    """Return the W3C Trace Context headers for a context, or none if it is empty."""
    if not context:
        return {}
    trace_id, span_id = context[:_TRACE_ID_BYTES].hex(), context[_TRACE_ID_BYTES:_IDS_BYTES].hex()
    headers = {"traceparent": f"00-{trace_id}-{span_id}-01"}
    return headers | {"tracestate": context[_IDS_BYTES:].decode()} if len(context) > _IDS_BYTES else headers


def told_headers(context: bytes) -> dict[str, str]:
    """Return the headers that propagate a trace context to other systems.

    There are none for a trace that was sampled only for this node's console. A trace that a caller started has a
    trace state: see `of_a_caller`.
    """
    return headers_of(context) if len(context) > _IDS_BYTES or (context and traces_all()) else {}


def local_headers(context: bytes) -> dict[str, str]:
    """Return the headers with which a node's own worker continues a trace that was sampled for the console.

    They are sampled again, since one request may enqueue thousands of jobs.
    """
    is_taken = is_tracing() and not CONTEXTS_ONLY.get() and _LOCAL_SAMPLES.takes()
    return headers_of(context) | {LOCAL_ONLY: "1"} if is_taken else {}


def child_span(name: str, run: str) -> AbstractContextManager[object]:
    """Return a span for a part of a workflow run, if the current span is being recorded."""
    if not trace.get_current_span().is_recording():
        return nullcontext()
    return TRACER.start_as_current_span(name, attributes={"ropewalk.run": run})


def trace_of(context: bytes) -> str:
    """Return a context's trace id, or an empty string if the context is empty."""
    return context[:_TRACE_ID_BYTES].hex()


def context_in(headers: Mapping[str, str]) -> bytes:
    """Return the encoded context in the headers, or an empty one if it is not sampled."""
    return contexts_of([trace.get_current_span(below(headers))])[0]


def below(headers: Mapping[str, str]) -> Context:
    """Extract the parent context for a new span from W3C headers."""
    return _W3C.extract(headers, Context())


@contextmanager
def continued(name: str, headers: Mapping[str, str], **attributes: str) -> Iterator[None]:
    """Run the block in a span that continues the trace in `headers`. Without headers there is no span."""
    if not headers:
        yield
        return
    given = {f"ropewalk.{attribute}": value for attribute, value in attributes.items()}
    with TRACER.start_as_current_span(name, below(headers), kind=SpanKind.CONSUMER, attributes=given):
        yield


class _Command(msgspec.Struct):
    """The tag of a keyed machine's command."""

    type: str | int = ""


class _Heard(msgspec.Struct):
    """The kind of an event that a subscriber receives."""

    kind: str = ""


def begin_messages(delivery: Delivery, *, after: int) -> tuple[Delivery, Sequence[Span]]:
    """Start a span for each traced message after number `after`, as the parent of the message's effects.

    Unless traces are exported, one cause gets no more spans than the buffer keeps. Its other messages pass on its
    context unchanged.
    """
    if CONTEXTS_ONLY.get():
        return delivery, ()
    contexts = {number: context for number, context in contexts_in(delivery.traces).items() if number > after}
    numbers = list(contexts)
    if not traces_all():
        numbers = [number for _, run in groupby(numbers, contexts.get) for number in islice(run, SPANS_OF_TRACE)]
    letters = dict(delivery.numbered)
    spans = [
        TRACER.start_span(
            _name_of(letters[number], is_event=delivery.sender.startswith(EVENTS)),
            below(headers_of(contexts[number])),
            kind=SpanKind.CONSUMER,
            attributes={
                "ropewalk.log": delivery.receiver,
                "ropewalk.sender": delivery.sender,
                "ropewalk.tag": _text(letters[number].tag),
            },
        )
        for number in numbers
    ]
    contexts.update(zip(numbers, contexts_of(spans), strict=True))
    return msgspec.structs.replace(delivery, traces=runs_of(contexts.items())), spans


def end_messages(spans: Iterable[Span], error: Exception | None = None) -> None:
    """End the spans of messages, marking them as failed if there is an `error`."""
    for span in spans:
        with CONTAINED:
            if error is not None:
                span.set_status(StatusCode.ERROR, str(error))
            span.end()


def record_timers(fired: Iterable[Fired], step: Step, *, log_name: str, position: int) -> None:
    """Add a span for each traced timer that was applied in this step."""
    for timer in fired:
        attributes: dict[str, str | int] = {"ropewalk.log": log_name, "ropewalk.position": position}
        name = f"timer {_read(timer.command, _Command).type}".rstrip()
        TRACER.start_span(
            name, below(headers_of(timer.context)), start_time=step.start_ns, attributes=attributes
        ).end(step.end_ns)


def _name_of(letter: Envelope, *, is_event: bool) -> str:
    if letter.is_reply:
        return "reply"
    if is_event:
        return f"event {_read(letter.command, _Heard).kind}".rstrip()
    return f"message {_read(letter.command, _Command).type}".rstrip()


def _text(tag: bytes) -> str:
    """Return a tag as text, or an empty string if it is binary. Keyed machines' tags are text."""
    text = tag.decode(errors="replace")
    return text if text.isprintable() and "\N{REPLACEMENT CHARACTER}" not in text else ""


def _read[T](command: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(command, type=kind)
    except ValueError, RecursionError:
        # Of a machine that reads its own bytes.
        return kind()
