"""What OpenTelemetry's variables ask for, how log lines name their trace, and metrics as OpenTelemetry has them."""

import logging
import sys
from types import ModuleType
from typing import Any

import pytest
from opentelemetry.sdk.metrics.export import AggregationTemporality, Gauge, Histogram, Sum
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from prometheus_client import CollectorRegistry, Counter
from prometheus_client import Gauge as PrometheusGauge
from prometheus_client import Histogram as PrometheusHistogram

from ropewalk.observability.exporters import _warn, exporters_of
from ropewalk.observability.logs import TextFormatter, exported_logs
from ropewalk.observability.metrics_export import Deltas, translated

ENDPOINT = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:1"}


@pytest.mark.parametrize(
    ("variables", "signals"),
    [
        ({}, set()),
        (ENDPOINT, {"traces", "logs", "metrics"}),
        ({"OTEL_EXPORTER_OTLP_LOGS_ENDPOINT": "http://127.0.0.1:1/v1/logs"}, {"logs"}),
        ({**ENDPOINT, "OTEL_SDK_DISABLED": "True"}, set()),
        ({**ENDPOINT, "OTEL_TRACES_EXPORTER": "none", "OTEL_METRICS_EXPORTER": "prometheus"}, {"logs"}),
        ({"OTEL_TRACES_EXPORTER": "otlp"}, {"traces"}),
        ({"OTEL_TRACES_EXPORTER": "", "OTEL_EXPORTER_OTLP_ENDPOINT": ""}, set()),
    ],
)
def test_what_is_sent_is_what_the_variables_say(
    variables: dict[str, str], signals: set[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    found = {signal: exporters_of(signal) for signal in ("traces", "logs", "metrics")}
    assert {signal for signal, exporters in found.items() if exporters} == signals
    for exporters in found.values():
        for exporter in exporters:
            exporter.shutdown()


def test_several_exporters_may_be_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OTEL_TRACES_EXPORTER", "otlp, console,console")
    assert [type(each).__name__ for each in exporters_of("traces")] == ["OTLPSpanExporter", "ConsoleSpanExporter"]


@pytest.mark.parametrize(
    ("variables", "told", "sends"),
    [
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "grpc"}, "pip install opentelemetry-exporter-otlp-proto-grpc", False),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "http/json"}, "pip install opentelemetry-exporter-otlp-json-http", False),
        ({"OTEL_EXPORTER_OTLP_PROTOCOL": "smoke"}, "Use one of http/protobuf, grpc, http/json", True),
        ({"OTEL_TRACES_EXPORTER": "pigeon", "OTEL_LOGS_EXPORTER": "none"}, "an exporter named 'pigeon'", False),
    ],
)
def test_what_can_not_be_done_is_told_in_one_line(
    variables: dict[str, str],
    told: str,
    sends: bool,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    _warn.cache_clear()
    for name, value in {**ENDPOINT, **variables}.items():
        monkeypatch.setenv(name, value)
    exporters = [*exporters_of("traces"), *exporters_of("logs")]
    assert bool(exporters) == sends
    [record] = caplog.records
    assert told in record.getMessage()


def test_a_line_that_is_logged_within_a_span_names_it() -> None:
    record = logging.LogRecord("ropewalk", logging.WARNING, "", 0, "the disk is %s", ("slow",), None)
    assert TextFormatter().format(record) == "WARNING the disk is slow"
    with TracerProvider().get_tracer("tests").start_as_current_span("request") as span:
        context = span.get_span_context()
        ids = f"trace_id={context.trace_id:032x} span_id={context.span_id:016x}"
        assert TextFormatter().format(record) == f"WARNING the disk is slow {ids}"


def test_a_node_runs_on_if_opentelemetry_changes_its_api_for_logs(monkeypatch, caplog) -> None:
    monkeypatch.setenv("OTEL_LOGS_EXPORTER", "console")
    monkeypatch.setitem(sys.modules, "opentelemetry.sdk.logs", ModuleType("changed"))
    with exported_logs("bank"):
        assert "Logs are not exported" in caplog.text


def test_metrics_keep_their_names_labels_and_values() -> None:
    registry = CollectorRegistry()
    Counter("sold", "Tickets.", ("show",), registry=registry).labels("evening").inc(3)
    PrometheusGauge("waiting", "People.", registry=registry).set(7)
    took = PrometheusHistogram("took_seconds", "Time.", buckets=(1.0, 2.0), registry=registry)
    for seconds in (0.5, 1.5, 1.6, 9.0):
        took.observe(seconds)
    [resource] = translated(registry, Resource.get_empty()).resource_metrics
    found = {metric.name: metric.data for metric in resource.scope_metrics[0].metrics}
    sold, waiting, seconds_taken = found["sold"], found["waiting"], found["took_seconds"]
    assert isinstance(sold, Sum)
    assert sold.is_monotonic
    assert [(point.attributes, point.value) for point in sold.data_points] == [({"show": "evening"}, 3)]
    assert isinstance(waiting, Gauge)
    assert waiting.data_points[0].value == 7
    assert isinstance(seconds_taken, Histogram)
    [point] = seconds_taken.data_points
    assert (point.explicit_bounds, point.bucket_counts, point.count, point.sum) == ([1.0, 2.0], [1, 2, 1], 4, 12.6)


def test_deltas_are_what_was_gained_since_the_export_before() -> None:
    registry, deltas = CollectorRegistry(), Deltas()
    sold = Counter("sold", "Tickets.", registry=registry)
    took = PrometheusHistogram("took_seconds", "Time.", buckets=(1.0,), registry=registry)

    def export(*, tickets: int, seconds: float) -> list[Any]:
        sold.inc(tickets)
        took.observe(seconds)
        metrics: Any = translated(registry, Resource.get_empty(), deltas).resource_metrics[0].scope_metrics[0].metrics
        assert {each.data.aggregation_temporality for each in metrics} == {AggregationTemporality.DELTA}
        return [each.data.data_points[0] for each in metrics]

    first, _ = export(tickets=3, seconds=0.5)
    second, times = export(tickets=2, seconds=4.0)
    assert (first.value, second.value, second.start_time_unix_nano) == (3, 2, first.time_unix_nano)
    assert (times.bucket_counts, times.count, times.sum) == ([0, 1], 1, 4.0)
