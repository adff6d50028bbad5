"""The health and the metrics of a node with several workers, which any of them collects from all.

Checked by: tests/cli/test_workers.py
"""

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import Final

import msgspec
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from ropewalk.core.attention import Finding, distinct_entries
from ropewalk.http.builtin_routes.health import Health, WholeHealth, health_of, whole_health_of, with_attention
from ropewalk.observability.attention import entry_of
from ropewalk.observability.metrics import REGISTRY
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.replicas.worker import Worker

_METRICS: Final = "metrics"

_Family = tuple[str, str, str, list[tuple[str, dict[str, str], float]]]
"""A metric's name, help, type and samples."""


@asynccontextmanager
async def reporting_to_workers(nodes: Mapping[str, Node]) -> AsyncIterator[None]:
    """Report this process's health and metrics to the node's other workers, if any, until the block ends."""

    async def health(node: Node, _: bytes) -> bytes:
        return msgspec.msgpack.encode(health_of(node))

    async def metrics(_: bytes) -> bytes:
        families: list[_Family] = [
            (each.name, each.documentation, each.type, [(s.name, s.labels, float(s.value)) for s in each.samples])
            for each in REGISTRY.collect()
        ]
        return msgspec.msgpack.encode(families)

    async with AsyncExitStack() as stack:
        if (worker := next(iter(nodes.values())).cluster.worker) is not None:
            await stack.enter_async_context(worker.reporting(_METRICS, metrics))
            for node in nodes.values():
                await stack.enter_async_context(worker.reporting(f"health/{node.name}", partial(health, node)))
        yield


async def node_health(node: Node) -> Health:
    """Return the health of a service on all workers. It doesn't serve while one of them is down."""
    if (worker := node.cluster.worker) is None:
        return health_of(node)
    reports = await worker.reports(f"health/{node.name}")
    health = _merged([msgspec.msgpack.decode(each, type=Health) for each in reports if each] or [health_of(node)])
    action = "If it has ended, it is restarted: see the node's log."
    down = [
        Finding("node", node.cluster.node_name, f"Worker {number} does not answer.", action=action)
        for number, each in enumerate(reports)
        if each is None
    ]
    entries = [*health.attention, *(entry_of(each, node.cluster.attention.now_ns()) for each in down)]
    reasons = [*health.reasons, *(each.text for each in down)]
    health = msgspec.structs.replace(health, serves=health.serves and not down, reasons=reasons)
    return with_attention(health, entries)


async def whole_node_health(nodes: Mapping[str, Node]) -> WholeHealth:
    """Return the health of every service on all workers."""
    if next(iter(nodes.values())).cluster.worker is None:
        return whole_health_of(nodes)
    services = await asyncio.gather(*map(node_health, nodes.values()))
    return WholeHealth(all(each.serves for each in services), services)


async def node_metrics(node: object) -> bytes:
    """Return the metrics in Prometheus's format. With several workers, each sample has the label `worker`."""
    # Edge nodes serve this route too, and have no workers.
    worker = node.cluster.worker if isinstance(node, Node) else None
    return generate_latest(REGISTRY if worker is None else await _collected(worker))


def _merged(parts: Sequence[Health]) -> Health:
    partitions = {each.partition: each for part in parts for each in part.partitions}
    return msgspec.structs.replace(
        parts[0],
        serves=all(part.serves for part in parts),
        partitions=[partitions[number] for number in sorted(partitions)],
        beside=[_merged(companion) for companion in zip(*[part.beside for part in parts], strict=True)],
        attention=distinct_entries(entry for part in parts for entry in part.attention),
        notices=distinct_entries(entry for part in parts for entry in part.notices),
        reasons=list(dict.fromkeys(reason for part in parts for reason in part.reasons)),
        elsewhere=[number for number in parts[0].elsewhere if number not in partitions],
    )


class _Collected(Collector):
    def __init__(self, metrics: Sequence[Metric]) -> None:
        self._metrics = metrics

    def collect(self) -> Sequence[Metric]:
        return self._metrics


async def _collected(worker: Worker) -> Collector:
    up = GaugeMetricFamily("ropewalk_worker_up", "1 if a worker process has reported, else 0.", labels=["worker"])
    metrics: dict[str, Metric] = {up.name: up}
    for number, report in enumerate(await worker.reports(_METRICS)):
        up.add_metric([str(number)], report is not None)
        for name, text, kind, samples in msgspec.msgpack.decode(report, type=list[_Family]) if report else ():
            metric = metrics.setdefault(name, Metric(name, text, kind))
            for sample, labels, value in samples:
                metric.add_sample(sample, {**labels, "worker": str(number)}, value)
    return _Collected(list(metrics.values()))
