"""Sampling and recording of traces for viewing on the node itself, when traces are not exported.

    keep_traces()                    the spans of this process go to `ropewalk.observability.trace_buffer`
    Sampler().takes()                is the next request one of the few that are traced?
    samples_of_callers().takes()     the same for requests whose callers trace them

OpenTelemetry's SDK makes the spans, at 40 µs of processor time each. It takes 30 ms to import, which the first span
pays instead of start-up. An untraced request costs one clock read.

Checked by: tests/observability/test_kept_traces.py
"""

import logging
import random
from collections.abc import Callable
from contextlib import suppress
from itertools import islice
from time import monotonic, time_ns
from typing import TYPE_CHECKING, Any, Final

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.trace import NonRecordingSpan, SpanContext, StatusCode, Tracer, TracerProvider, TraceState

from ropewalk.observability.trace_buffer import KEPT, KeptSpan, TraceBuffer

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import SpanProcessor

LOG: Final = logging.getLogger("ropewalk")

_EVERY_S: Final = 0.1
"""Average interval between sampled requests. It doubles on a full core: each costs as much as ten other commands."""

_FULL_RATE_NODES: Final = 3
"""A larger cluster samples as many requests in all as one of this size."""

_CALLERS_EVERY_S: Final = 0.01
_CALLERS_BURST: Final = 1_000
"""Burst size for requests that callers trace.

They are rate-limited too, since a proxy may trace everything.
"""

_CALLED: Final = TraceState([("ropewalk", "called")])
"""The trace state given to a caller's trace that has none, to distinguish it from this process's own traces."""

_BURST: Final = 20
"""Burst size of sampling: the number of consecutive requests traced after an idle period."""

_TEXT_CHARS: Final = 200
_ATTRIBUTES: Final = 16


class Sampler:
    """A rate limiter for tracing: up to `burst` requests at once, and then one every `every_s` seconds.

    `nodes` returns the cluster's size. More than three nodes share the rate of three. `load` returns the
    process's load (`ropewalk.host.linger`), which lowers the rate.
    """

    def __init__(
        self,
        every_s: float = _EVERY_S,
        burst: int = _BURST,
        *,
        nodes: Callable[[], int] = lambda: 1,
        load: Callable[[], float] = lambda: 0.0,
    ) -> None:
        self._every_s = every_s
        self._burst = burst
        self._nodes = nodes
        self._load = load
        self._next_s = 0.0

    def takes(self) -> bool:
        """Return True if the next request is to be traced."""
        now_s = monotonic()
        if now_s < self._next_s:
            return False
        every_s = self._every_s * max(1.0, self._nodes() / _FULL_RATE_NODES)
        self._next_s = max(self._next_s, now_s - self._burst * every_s) + every_s
        if self._next_s > now_s:
            self._next_s += every_s * self._load()
        return True


def samples_of_callers() -> Sampler:
    """Return a sampler for requests that their callers trace."""
    return Sampler(_CALLERS_EVERY_S, _CALLERS_BURST)


def of_a_caller(context: Context) -> Context:
    """Mark a request's context as belonging to a trace that the caller started."""
    span = trace.get_current_span(context)
    told = span.get_span_context()
    if not told.is_valid or told.trace_state:
        return context
    marked = SpanContext(told.trace_id, told.span_id, told.is_remote, told.trace_flags, _CALLED)
    return trace.set_span_in_context(NonRecordingSpan(marked), context)


def keep_traces(kept: TraceBuffer = KEPT) -> None:
    """Install the in-process tracer provider. Only for a process that has no other."""
    trace.set_tracer_provider(Recorder(kept))


def note_request(name: str, *, start_ns: int, failed: str, kept: TraceBuffer = KEPT) -> None:
    """Store an untraced request that was slow or failed, as a trace with one span."""
    ids = f"{random.getrandbits(128):032x}", f"{random.getrandbits(64):016x}"
    kept.add(KeptSpan(*ids, "", name, start_ns, time_ns(), failed))


def keeping(kept: TraceBuffer = KEPT, *, scope: str = "") -> SpanProcessor:
    """Return a span processor that stores sampled spans in the local buffer, optionally only one tracer's."""
    from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor

    class Keeping(SpanProcessor):
        def on_end(self, span: ReadableSpan) -> None:
            own, parent = span.get_span_context(), span.parent
            if own is None or not own.trace_flags.sampled:
                return
            if scope and getattr(span.instrumentation_scope, "name", "") != scope:
                return
            attributes = span.attributes or {}
            error = span.status.description or str(attributes.get("error.type", "failed"))
            if "ropewalk.job" in attributes or "ropewalk.run" in attributes:
                # Viewers see traces, and the message of a job's error is for operators.
                error = error.partition(":")[0]
            kept.add(
                KeptSpan(
                    f"{own.trace_id:032x}",
                    f"{own.span_id:016x}",
                    f"{parent.span_id:016x}" if parent else "",
                    span.name[:_TEXT_CHARS],
                    span.start_time or 0,
                    span.end_time or 0,
                    error[:_TEXT_CHARS] if span.status.status_code is StatusCode.ERROR else "",
                    {name: str(value)[:_TEXT_CHARS] for name, value in islice(attributes.items(), _ATTRIBUTES)},
                )
            )

    return Keeping()


class Recorder(TracerProvider):
    """A tracer provider whose spans go to a `TraceBuffer`. It loads the SDK when a tracer is first needed."""

    def __init__(self, kept: TraceBuffer) -> None:
        self._kept = kept
        self._tracer: Tracer | None = None

    def get_tracer(self, *_: Any, **__: Any) -> Tracer:
        """Return the only tracer."""
        if self._tracer is None:
            try:
                self._tracer = _sdk_tracer(self._kept)
            except ValueError as error:
                # An invalid OTEL_…_LIMIT must not fail the request that happens to be sampled.
                LOG.warning("No traces are kept: %s", error)
                self._tracer = trace.NoOpTracer()
        return self._tracer


def _sdk_tracer(kept: TraceBuffer) -> Tracer:
    from opentelemetry.sdk import trace as sdk
    from opentelemetry.sdk.resources import Resource
    from opentelemetry.sdk.trace.sampling import DEFAULT_ON

    provider = sdk.TracerProvider(DEFAULT_ON, Resource.get_empty(), shutdown_on_exit=False)
    # OTEL_SDK_DISABLED stops exports, and these spans never leave the process. No argument overrides it.
    with suppress(AttributeError):
        provider._disabled = False
    provider.add_span_processor(keeping(kept))
    return provider.get_tracer("ropewalk")
