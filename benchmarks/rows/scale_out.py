"""Upper bounds on the capacity of several processes, against that of one, by the method of `benchmarks.capacity`."""

from collections.abc import Mapping, Sequence
from statistics import median

from msgspec.structs import replace

from benchmarks.capacity.loads import (
    HOT_ROW,
    JOB,
    ONE_ROW,
    QUERY,
    QUERY_BY_GET,
    TENANTS,
    TIMED,
    TWO_ROWS,
    WORKFLOW,
    ZIPF,
    Load,
)
from benchmarks.capacity.rounds import Capacity, measure
from benchmarks.capacity.shapes import Shape
from benchmarks.harness.commits import baseline_tree
from benchmarks.measures import Measure, Result, Setting
from benchmarks.scale_out.deployments import deploying
from benchmarks.scale_out.timed_calls import Deployment
from benchmarks.servers.serving import CONNECTIONS
from ropewalk.runtime.cluster.scale_out import one_partition_capacity

_RELEASE = "d38e3ce4"
_WORKERS, _NODES = Shape("workers", 8), Shape("nodes", 6)
_ROUTED, _TWO_ROUTERS = _WORKERS._replace(routers=1), _WORKERS._replace(routers=2)
_EIGHT_CORES = _TWO_ROUTERS._replace(processes=6)
"""Workers and routers on as many cores as `_WORKERS`."""

_COMMANDS = (ONE_ROW, TWO_ROWS, JOB, WORKFLOW)

_AIMS = {"8 workers": 0.8 * 8, "6 nodes": 0.6 * 6}
"""The aims of the loads that stay in one partition."""

_GAINS: Mapping[Load, tuple[float, float]] = {
    ONE_ROW: (1.1, 1.0),
    QUERY: (1.15, 1.15),
    JOB: (1.6, 1.2),
    WORKFLOW: (1.6, 1.15),
}
"""The required multiples of release 0.10.0's capacity, on workers and on nodes."""

_ONE_PARTITION = Shape("nodes", 3, partitions=1, callers=256, rows=100_000, adds_rows_in_bulk=True)

_FOLLOWER_LIMITS: Mapping[Load, Mapping[int, tuple[float | None, float]]] = {
    TWO_ROWS: {3: (1.6, 2.2), 6: (2.5, 4)},
    TIMED: {3: (1.5, 2), 6: (1.8, 3.5)},
    ZIPF: {3: (0.9, 1.4), 6: (1, 1.6)},
    HOT_ROW: {3: (0.9, 1.4), 6: (1, 1.6)},
    QUERY: {3: (None, 2.5), 6: (None, 5)},
}
"""The required bound and the aim of nodes with one partition, by their number."""


def run(setting: Setting) -> Result:
    """Measure eight workers, eight independent servers as a check of the method, and the real rate of two workers."""
    measures = [
        *bounds(setting, "8 workers", _WORKERS, _COMMANDS),
        *bounds(setting, "8 workers with a router", _ROUTED, _COMMANDS),
        *bounds(setting, "8 workers with two routers", _TWO_ROUTERS, [ONE_ROW]),
        *bounds(setting, "6 workers with two routers", _EIGHT_CORES, [ONE_ROW, QUERY]),
        *bounds(setting, "8 independent servers", Shape("independent servers", 8), [ONE_ROW]),
    ]
    with deploying(setting) as start:
        ratio, rates = _real_rate(setting, start.workers(2), start.workers(1), "one_row", 24_000)
    name = "an app's real rate with two workers, against one"
    return Result([*measures, Measure(name, "times", ratio, must=1.2, aim=1.5, details=rates)])


def run_queries(setting: Setting) -> Result:
    """Measure strong queries: against commands on one worker, and on eight workers."""
    command, post, get = measure(setting, _WORKERS, [ONE_ROW, QUERY, QUERY_BY_GET])
    return Result(
        [
            query_cost("POST", post, command),
            query_cost("GET", get, command),
            bound("8 workers", QUERY, post),
            *bounds(setting, "8 workers with a router", _ROUTED, [QUERY]),
            *bounds(setting, "8 workers with two routers", _TWO_ROUTERS, [QUERY]),
        ]
    )


def run_steps(setting: Setting) -> Result:
    """Measure two and four workers."""
    measures = []
    for count in 2, 4:
        measures += bounds(setting, f"{count} workers", Shape("workers", count), [QUERY, *_COMMANDS])
        routed = Shape("workers", count, routers=1)
        measures += bounds(setting, f"{count} workers with a router", routed, [ONE_ROW, QUERY])
    return Result(measures)


def run_small(setting: Setting) -> Result:
    """Measure two workers, as a quick check of a change."""
    return Result(bounds(setting, "2 workers", Shape("workers", 2), [ONE_ROW, JOB, WORKFLOW]))


def run_connected(setting: Setting) -> Result:
    """Measure `app.connect` in four processes."""
    name = "8 workers through app.connect in 4 processes"
    return Result(bounds(setting, name, _WORKERS._replace(clients=4), [ONE_ROW, QUERY]))


def run_callers(setting: Setting) -> Result:
    """Measure eight workers with four times the connections."""
    [few], [many] = (measure(setting, _WORKERS._replace(callers=each), [ONE_ROW]) for each in (64, 256))
    name = "8 workers, 2,048 connections against 512: a command's processor time"
    return Result([Measure(name, "times", many.total_us / few.total_us, False, aim=1, details=many.details)])


def run_router(setting: Setting) -> Result:
    """Measure a router of eight workers."""
    measures = []
    for way, has_access in {"plain HTTP": False, "TLS": True}.items():
        [cost] = measure(setting, _ROUTED._replace(has_access=has_access), [ONE_ROW])
        name, workers = f"a router with {way}", cost.total_us / cost.router_us - 1
        measures += [
            Measure(f"{name}: its processor time for a command", "µs", cost.router_us, False, details=cost.details),
            Measure(f"{name}: the workers that it keeps busy with commands on one row", "workers", workers),
        ]
    return Result(measures)


def run_nodes(setting: Setting) -> Result:
    """Measure three and six nodes on three NATS servers, against one worker on SQLite."""
    measures = []
    for count in 3, 6:
        measures += bounds(setting, f"{count} nodes", Shape("nodes", count), [QUERY, *_COMMANDS])
        measures += bounds(setting, f"{count} nodes with a router", Shape("nodes", count, routers=1), [ONE_ROW])
    return Result(measures)


def run_postgresql(setting: Setting) -> Result:
    """Measure three nodes on one PostgreSQL server."""
    shape = Shape("nodes", 3, engine="PostgreSQL")
    return Result(bounds(setting, "3 nodes on PostgreSQL", shape, [ONE_ROW, QUERY, JOB, WORKFLOW]))


def run_worker_gains(setting: Setting) -> Result:
    """Measure eight workers against those of release 0.10.0."""
    return _gains(setting, _WORKERS, {load: must for load, (must, _) in _GAINS.items()})


def run_node_gains(setting: Setting) -> Result:
    """Measure six nodes against those of release 0.10.0."""
    return _gains(setting, _NODES, {load: must for load, (_, must) in _GAINS.items()})


def _gains(setting: Setting, shape: Shape, musts: Mapping[Load, float]) -> Result:
    measures, loads = [], [*musts]
    before = measure(setting, shape._replace(tree=baseline_tree(_RELEASE)), loads)
    for load, old, new in zip(loads, before, measure(setting, shape, loads), strict=True):
        name = f"share of {shape.processes} {shape.kind} against that of release 0.10.0: {load.words}"
        details = {"release's share": old.share, **new.details}
        measures.append(Measure(name, "times", new.share / old.share, must=musts[load], details=details))
    return Result(measures)


def run_followers(setting: Setting, *, nodes: int) -> Result:
    """Measure one partition on so many nodes."""
    return Result(_follower_bounds(setting, _ONE_PARTITION._replace(processes=nodes)))


def run_tenants(setting: Setting) -> Result:
    """Measure one partition on three and six nodes, with TLS and tenants' keys."""
    return Result([_tenants_bound(setting, nodes) for nodes in _FOLLOWER_LIMITS[TWO_ROWS]])


def run_followers_on_postgresql(setting: Setting) -> Result:
    """Measure one partition on three nodes and one PostgreSQL server."""
    return Result(_follower_bounds(setting, _ONE_PARTITION._replace(engine="PostgreSQL"), [TWO_ROWS, TIMED, QUERY]))


def run_overload(setting: Setting) -> Result:
    """Measure one partition on three nodes with more callers than its leader admits, against the usual number."""
    [usual], [crowded] = (
        measure(setting, _ONE_PARTITION._replace(callers=each), [TWO_ROWS]) for each in (256, 1_024)
    )
    name = (
        "3 nodes with one partition, 1,024 callers on each against 256: the busiest one's commands a second of work"
    )
    ratio = usual.worker_us / crowded.worker_us
    return Result([Measure(name, "times", ratio, must=0.92, aim=1, details=crowded.details)])


def _tenants_bound(setting: Setting, nodes: int) -> Measure:
    shape, (must, aim) = _ONE_PARTITION._replace(processes=nodes, has_access=True), _FOLLOWER_LIMITS[TWO_ROWS][nodes]
    [result] = bounds(setting, f"{nodes} nodes with one partition", shape, [TENANTS])
    return replace(result, must=must, aim=aim)


def _follower_bounds(setting: Setting, shape: Shape, loads: Sequence[Load] = (*_FOLLOWER_LIMITS,)) -> list[Measure]:
    """Measure nodes with one partition. The first load also gives the engine's cost, and the advisor's error."""
    nodes, capacities, measures = shape.processes, measure(setting, shape, loads), []
    name = f"{nodes} nodes with one partition" + " on PostgreSQL" * (shape.engine == "PostgreSQL")
    for load, capacity in zip(loads, capacities, strict=True):
        must, aim = _FOLLOWER_LIMITS[load].get(nodes, (None, None))
        measures.append(replace(bound(name, load, capacity), must=must, aim=aim))
    error = abs(one_partition_capacity(nodes) / measures[0].value - 1)
    return [
        *measures,
        Measure(f"{name}: the processor time of {shape.engine} for a command", "µs", capacities[0].engine_us, False),
        Measure(f"the advisor's error for {name}", "of the bound", error, False, must=1 / 3),
    ]


def run_one_partition(setting: Setting) -> Result:
    """Measure three nodes with one partition. For the real rate of transfers, they share one worker's callers."""
    name = "3 nodes with one partition"
    measures = _follower_bounds(setting, _ONE_PARTITION)
    with deploying(setting) as start:
        callers = CONNECTIONS - CONNECTIONS % 3
        both = (each._replace(connections=callers) for each in (start.cluster(3, partitions=1), start.workers(1)))
        ratio, rates = _real_rate(setting, next(both), next(both), "two_rows", 8_000)
    title = f"real rate of {name} against one worker: {TWO_ROWS.words}"
    return Result([*measures, Measure(title, "times", ratio, details=rates)])


def bounds(setting: Setting, name: str, shape: Shape, loads: Sequence[Load]) -> list[Measure]:
    """Measure a shape under each load."""
    return [bound(name, load, each) for load, each in zip(loads, measure(setting, shape, loads), strict=True)]


def bound(name: str, load: Load, capacity: Capacity) -> Measure:
    """Return a shape's bound under a load as a measure."""
    title = f"upper bound of {name} against one worker: {load.words}"
    return Measure(
        title, "times", capacity.bound, aim=_AIMS.get(name) if load in _GAINS else None, details=capacity.details
    )


def query_cost(method: str, query: Capacity, command: Capacity) -> Measure:
    """Return a query's processor time against a command's, on the controls."""
    name = f"a query of one row by {method}, against a command: processor time"
    details = {"query_us": query.control_us, "command_us": command.control_us}
    return Measure(name, "times", query.control_us / command.control_us, False, 0.8, 0.4, details=details)


def _real_rate(
    setting: Setting, several: Deployment, one: Deployment, call: str, count: int
) -> tuple[float, dict[str, float]]:
    """Load two deployments in turn on the real clock, and return the ratio of their rates, and both rates."""
    count = setting.scale.count(count)
    rounds = [
        [1 / each.seconds_a_call(call, count) for each in (several, one)] for _ in range(setting.scale.rounds + 1)
    ]
    several.check()
    one.check()
    rates, single_rates = zip(*rounds[1:], strict=True)
    ratio = median(rate / single for rate, single in rounds[1:])
    return ratio, {"commands/s": median(rates), "commands/s with one": median(single_rates)}
