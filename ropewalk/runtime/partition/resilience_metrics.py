"""Prometheus metrics of admission control and clients, computed on scrape so that they cost calls nothing.

Watched objects are held by weak reference, so their metrics disappear with them.

Checked by: tests/runtime/partition/test_resilience_metrics.py
"""

from collections.abc import Iterator
from typing import Any, Final, Protocol
from weakref import WeakValueDictionary

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from ropewalk.net.resilience.admission import Admission, Priority
from ropewalk.net.resilience.admission import State as Pressure
from ropewalk.net.resilience.circuit_breaker import State
from ropewalk.net.resilience.client import Client
from ropewalk.net.resilience.load_balancer import TargetHealth
from ropewalk.observability.metrics import REGISTRY

_PARTITION: Final = ("service", "partition")
_CLASS: Final = (*_PARTITION, "priority")
_CLIENT: Final = ("client",)
_TARGET: Final = ("client", "target")


class AdmissionSource(Protocol):
    """A partition's call queue, as the admission metrics read it."""

    admission: Admission
    deadlines_passed: int

    @property
    def state(self) -> Pressure:
        """Return the state of the admission limit."""
        ...


class ResilienceMetrics(Collector):
    """A Prometheus collector for the registered call queues and clients."""

    def __init__(self) -> None:
        self._calls: WeakValueDictionary[tuple[str, str], AdmissionSource] = WeakValueDictionary()
        self._clients: WeakValueDictionary[str, Client[Any, Any]] = WeakValueDictionary()

    def watch_calls(self, service: str, partition: int, calls: AdmissionSource) -> None:
        """Register a partition's call queue for admission metrics."""
        self._calls[service, str(partition)] = calls

    def watch_client(self, name: str, client: Client[Any, Any]) -> None:
        """Register a client for metrics of its retries and targets."""
        self._clients[name] = client

    def collect(self) -> Iterator[Metric]:
        """Yield the current metrics."""
        yield from self._collect_calls()
        yield from self._collect_clients()
        yield from self._collect_targets()

    def _collect_calls(self) -> Iterator[Metric]:
        admitted = GaugeMetricFamily(
            "ropewalk_admitted_requests_max",
            "Largest number of requests that calls of a priority may use.",
            labels=_CLASS,
        )
        refused = CounterMetricFamily(
            "ropewalk_admission_refused_calls", "Calls of a priority that were refused for overload.", labels=_CLASS
        )
        pressure = GaugeMetricFamily(
            "ropewalk_admission_state", "1 for the state of the limit.", labels=(*_PARTITION, "state")
        )
        late = CounterMetricFamily("ropewalk_deadlines_passed", "Calls whose deadline passed.", labels=_PARTITION)
        for partition, calls in self._calls.items():
            for priority in Priority:
                labels = (*partition, priority.name.lower())
                admitted.add_metric(labels, calls.admission.part_of(priority))
                refused.add_metric(labels, calls.admission.refused[priority])
            for state in Pressure:
                pressure.add_metric((*partition, state.value), calls.state is state)
            late.add_metric(partition, calls.deadlines_passed)
        yield from (admitted, refused, pressure, late)

    def _collect_clients(self) -> Iterator[Metric]:
        retries = CounterMetricFamily("ropewalk_client_retries", "Requests that were retried.", labels=_CLIENT)
        hedges = CounterMetricFamily(
            "ropewalk_client_hedges", "Stale reads that were also sent to a second target.", labels=_CLIENT
        )
        late = CounterMetricFamily(
            "ropewalk_client_deadlines_passed", "Answers that did not come before the deadline.", labels=_CLIENT
        )
        retry_tokens = GaugeMetricFamily(
            "ropewalk_client_retry_tokens", "Retries that the budget still allows.", labels=_CLIENT
        )
        hedge_tokens = GaugeMetricFamily(
            "ropewalk_client_hedge_tokens", "Second reads that the budget still allows.", labels=_CLIENT
        )
        for name, client in self._clients.items():
            state = client.state()
            retries.add_metric((name,), state.retries)
            hedges.add_metric((name,), state.hedges)
            late.add_metric((name,), state.deadlines_passed)
            retry_tokens.add_metric((name,), state.retry_tokens)
            hedge_tokens.add_metric((name,), state.hedge_tokens)
        yield from (retries, hedges, late, retry_tokens, hedge_tokens)

    def _collect_targets(self) -> Iterator[Metric]:
        breaker = GaugeMetricFamily(
            "ropewalk_target_breaker",
            "1 for the present state of a target's circuit breaker.",
            labels=(*_TARGET, "state"),
        )
        standing = GaugeMetricFamily(
            "ropewalk_target_standing", "1 for how the balancer rates a target.", labels=(*_TARGET, "standing")
        )
        running = GaugeMetricFamily(
            "ropewalk_target_running_calls", "Calls to a target that are under way.", labels=_TARGET
        )
        waiting = GaugeMetricFamily(
            "ropewalk_target_waiting_calls", "Calls that wait for a free place.", labels=_TARGET
        )
        latency = GaugeMetricFamily(
            "ropewalk_target_latency_seconds", "Recent high latency of a target.", labels=_TARGET
        )
        for name, client in self._clients.items():
            for target in client.state().targets:
                labels = (name, target.name)
                for state in State:
                    breaker.add_metric((*labels, state.value), target.breaker is state)
                for each in TargetHealth:
                    standing.add_metric((*labels, each.value), target.standing is each)
                running.add_metric(labels, target.running)
                waiting.add_metric(labels, target.waiting)
                latency.add_metric(labels, target.latency_s)
        yield from (breaker, standing, running, waiting, latency)


RESILIENCE: Final = ResilienceMetrics()
"""The resilience collector of this process."""

REGISTRY.register(RESILIENCE)
