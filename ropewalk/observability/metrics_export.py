"""The metrics of `/metrics`, sent to a collector under the same names.

OpenTelemetry has instruments of its own; a second count of everything could differ from the first. So what Prometheus
would read is translated: counters become sums, and histograms stay histograms. Both are cumulative, unless
OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE asks for deltas.

Checked by: tests/observability/test_telemetry.py
"""

import asyncio
import logging
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final, cast

from prometheus_client import CollectorRegistry, Metric
from prometheus_client.samples import Sample

from ropewalk.observability.exporters import exporters_of, resource_of
from ropewalk.observability.metrics import REGISTRY

if TYPE_CHECKING:
    from opentelemetry.sdk import metrics as sdk

LOG: Final = logging.getLogger("ropewalk")

_BEGAN_NS: Final = time.time_ns()
_INTERVAL: Final = "OTEL_METRIC_EXPORT_INTERVAL"
_INTERVAL_S: Final = 60.0
_TEMPORALITY: Final = "OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE"


async def send_metrics(service: str) -> None:
    """Export metrics periodically, and once more on cancellation, if OpenTelemetry's variables ask for it."""
    exporters = exporters_of("metrics")
    if not exporters:
        return
    resource, interval_s = resource_of(service), _interval_s()
    # The exporter warns of other values.
    deltas = _DELTAS if os.environ.get(_TEMPORALITY, "").strip().lower() in ("delta", "lowmemory") else None
    try:
        while True:
            await asyncio.sleep(interval_s)
            # Read here, where nothing changes meanwhile, and sent elsewhere.
            found = translated(REGISTRY, resource, deltas)
            for exporter in exporters:
                await asyncio.to_thread(exporter.export, found)
    finally:
        found = translated(REGISTRY, resource, deltas)
        for exporter in exporters:
            exporter.export(found)
            exporter.shutdown()


class Deltas:
    """Converts cumulative metrics to deltas, by remembering the points of the last export."""

    def __init__(self) -> None:
        self._previous: dict[tuple[str, frozenset[object]], Any] = {}

    def since_previous(self, metrics: Iterable[sdk.export.Metric]) -> Iterator[sdk.export.Metric]:
        """Yield the metrics with their sums and histograms converted to deltas since the last call."""
        from opentelemetry.sdk.metrics.export import AggregationTemporality, Histogram, Sum

        previous, self._previous = self._previous, {}
        for metric in metrics:
            if not isinstance(metric.data, Sum | Histogram):
                yield metric
                continue
            data: Any = metric.data
            points = []
            for point in data.data_points:
                series = metric.name, frozenset[object]((point.attributes or {}).items())
                self._previous[series] = point
                points.append(_gained(point, previous[series]) if series in previous else point)
            data = replace(data, data_points=points, aggregation_temporality=AggregationTemporality.DELTA)
            yield replace(metric, data=data)


_DELTAS: Final = Deltas()
"""Counters outlive a node, so a process that opens another must not send their totals again."""


def _gained(point: Any, before: Any) -> Any:
    """Return the difference between a point and an earlier one. A series that shrank counts as reset."""
    point = replace(point, start_time_unix_nano=before.time_unix_nano)
    if hasattr(point, "value"):
        return point if point.value < before.value else replace(point, value=point.value - before.value)
    counts = [now - then for now, then in zip(point.bucket_counts, before.bucket_counts, strict=True)]
    if min(counts) < 0:
        return point
    return replace(point, count=sum(counts), sum=point.sum - before.sum, bucket_counts=counts)


def translated(registry: CollectorRegistry, resource: Any, deltas: Deltas | None = None) -> sdk.export.MetricsData:
    """Convert all metrics of a Prometheus registry to OpenTelemetry's format."""
    from opentelemetry.sdk.metrics.export import MetricsData, ResourceMetrics, ScopeMetrics
    from opentelemetry.sdk.util.instrumentation import InstrumentationScope

    metrics = [_metric(family) for family in registry.collect() if family.samples]
    if deltas is not None:
        metrics = list(deltas.since_previous(metrics))
    scope = ScopeMetrics(InstrumentationScope("ropewalk"), metrics, "")
    return MetricsData([ResourceMetrics(resource, [scope], "")])


def _metric(family: Metric) -> sdk.export.Metric:
    from opentelemetry.sdk.metrics import export

    now_ns = time.time_ns()
    data: export.Sum | export.Gauge | export.Histogram
    if family.type == "histogram":
        points = list(_histograms(family.samples, now_ns))
        data = export.Histogram(points, export.AggregationTemporality.CUMULATIVE)
    else:
        numbers = [
            export.NumberDataPoint(dict(sample.labels), _BEGAN_NS, now_ns, float(sample.value))
            for sample in family.samples
            if not sample.name.endswith("_created")
        ]
        is_counter = family.type == "counter"
        cumulative = export.AggregationTemporality.CUMULATIVE
        data = export.Sum(numbers, cumulative, is_monotonic=True) if is_counter else export.Gauge(numbers)
    return export.Metric(family.name, family.documentation, "", data)


def _histograms(samples: Iterable[Sample], now_ns: int) -> Iterator[sdk.export.HistogramDataPoint]:
    """Convert Prometheus's cumulative histogram buckets to OpenTelemetry's per-bucket counts."""
    from opentelemetry.sdk.metrics.export import HistogramDataPoint

    found: dict[tuple[tuple[str, str], ...], dict[str, Any]] = {}
    for sample in samples:
        labels = tuple((name, value) for name, value in sample.labels.items() if name != "le")
        held = found.setdefault(labels, {"bounds": [], "counts": [], "sum": 0.0})
        if sample.name.endswith("_bucket"):
            held["bounds"].append(float(sample.labels["le"]))
            held["counts"].append(int(sample.value))
        elif sample.name.endswith("_sum"):
            held["sum"] = sample.value
    # Neither is known, and both may be left out.
    least = most = cast(float, None)
    for labels, held in found.items():
        counts = held["counts"]
        each = [count - before for count, before in zip(counts, [0, *counts], strict=False)]
        yield HistogramDataPoint(
            attributes=cast("Mapping[str, str]", dict(labels)),
            start_time_unix_nano=_BEGAN_NS,
            time_unix_nano=now_ns,
            count=counts[-1],
            sum=held["sum"],
            bucket_counts=each,
            explicit_bounds=held["bounds"][:-1],
            min=least,
            max=most,
        )


def _interval_s() -> float:
    given = os.environ.get(_INTERVAL, "").strip()
    if not given:
        return _INTERVAL_S
    if given.isascii() and given.isdigit() and int(given):
        return int(given) / 1_000
    LOG.warning("Ignoring %s %r. Use milliseconds.", _INTERVAL, given)
    return _INTERVAL_S
