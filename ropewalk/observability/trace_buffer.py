"""A bounded in-memory buffer of a process's latest traces. Slow and failed ones are retained longer.

Checked by: tests/observability/test_kept_traces.py
"""

from collections import OrderedDict
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import msgspec

TRACES_KEPT: Final = 1_000
NOTABLE_KEPT: Final = 200
"""Number of older slow or failed traces that are retained on top of `TRACES_KEPT`."""

SPANS_KEPT: Final = 20_000
"""Maximum number of stored spans across all traces: a few megabytes."""

SPANS_OF_TRACE: Final = 200
SLOW_NS: Final = 10**9


class KeptSpan(msgspec.Struct, frozen=True, gc=False):
    """A stored span. `parent` is its parent span's id, and `failed` its error, if any."""

    trace: str
    id: str
    parent: str
    name: str
    start_ns: int
    end_ns: int
    failed: str = ""
    attributes: Mapping[str, str] = {}


class TraceView(msgspec.Struct, frozen=True):
    """The summary of a trace."""

    trace: str
    name: str
    start_ns: int
    took_ns: int
    spans: int
    failed: str


class TraceBuffer:
    """A bounded in-memory store of traces by id, oldest first."""

    def __init__(self) -> None:
        self._latest: OrderedDict[str, list[KeptSpan]] = OrderedDict()
        self._notable: OrderedDict[str, list[KeptSpan]] = OrderedDict()
        self._spans = 0

    def add(self, span: KeptSpan) -> None:
        """Store a span, and evict the oldest traces if there are too many."""
        spans = self._notable.get(span.trace)
        if spans is None:
            spans = self._latest.setdefault(span.trace, [])
        if len(spans) >= SPANS_OF_TRACE:
            return
        spans.append(span)
        self._spans += 1
        while len(self._latest) > TRACES_KEPT or (self._spans > SPANS_KEPT and self._latest):
            trace, oldest = self._latest.popitem(last=False)
            if is_notable(oldest) and self._spans <= SPANS_KEPT:
                self._notable[trace] = oldest
            else:
                self._spans -= len(oldest)
            if len(self._notable) > NOTABLE_KEPT:
                self._spans -= len(self._notable.popitem(last=False)[1])

    def get(self, trace: str) -> Sequence[KeptSpan]:
        """Return the stored spans of a trace."""
        return self._latest.get(trace) or self._notable.get(trace) or ()

    def listed(self, limit: int, *, notable: bool = False) -> Iterator[TraceView]:
        """Yield up to `limit` traces, newest first. With `notable`, only slow or failed ones."""
        for kept in (self._latest, self._notable):
            for trace in reversed(kept):
                spans = kept[trace]
                if limit and (not notable or is_notable(spans)):
                    limit -= 1
                    yield view_of(trace, spans)


def is_notable(spans: Sequence[KeptSpan]) -> bool:
    """Return True if a trace was slow, or a step of it failed."""
    return any(each.failed or each.end_ns - each.start_ns >= SLOW_NS for each in spans)


def view_of(trace: str, spans: Sequence[KeptSpan]) -> TraceView:
    """Summarize a trace, naming it after its first span."""
    first = min(spans, key=lambda each: each.start_ns)
    took_ns = max(each.end_ns for each in spans) - first.start_ns
    failed = next((each.failed for each in spans if each.failed), "")
    return TraceView(trace, first.name, first.start_ns, took_ns, len(spans), failed)


KEPT: Final = TraceBuffer()
"""The trace buffer of this process."""
