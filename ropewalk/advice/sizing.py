"""Sizing: the fewest nodes, workers and partitions that carry a load.

The model adds up processor time. Any worker may receive a call, and forwards it unless it has the partition. A write
is applied on each of its partition's replicas, and costs at least what the benchmarks measured on clusters.
A size fits if the average process and the busiest one have room, with one node of a cluster down. A home region
leads all partitions, so only its nodes count.

The cost of a counter's command comes from the profile, and that of the user's code from the workload. The other costs
are twice the benchmarks' results, since a virtual machine's speed varies that much. `ASSUMPTIONS` lists them. The
costs of reads, several processes, routers, spanning writes, jobs and workflows are the ratios of
`runtime.cluster.scale_out`.

Checked by: tests/advice/test_sizing.py
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Final, NamedTuple

from ropewalk.advice.profile import TYPICAL, Profile
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.core.placement import REPLICAS
from ropewalk.runtime.cluster.scale_out import CommandScaling, ScaleOutCosts, measured_costs, one_partition_capacity

REQUEST_MS: Final = 0.06
"""Processor time for one HTTP request: that of the benchmark row `counters`, less its command."""

FORWARD_MS: Final = 0.125
"""Processor time to forward a call alone, half of it in each process. From a profile, and not doubled."""

LOG_MS: Final = 0.07
"""Processor time of three NATS servers for one write. From the row `app-costs`."""

APP_CODE_MS: Final = 0.24
"""Processor time of an app's command that changes two Pydantic rows, beyond a counter's. From the row `app-costs`."""

STORE_MS: Final = 0.04
"""The part of that which followers repeat: they store the rows, and run none of the app's code."""

PLANNED_USE: Final = 0.7
"""The share of all cores to plan for. Above it, callers queue."""

BUSIEST_USE: Final = 0.9
"""The share of its core that a process may use if it leads a partition and also serves HTTP."""

LEADER_USE: Final = 0.5
"""The share of a core that one partition may use. Its process needs the rest for HTTP."""

USUAL_CORES: Final = 8
"""The cores of a machine, unless a measured one has more."""

LARGE_CORES: Final = 32
"""The cores of the largest machine that the advice plans with."""

NODES_MAX: Final = 50
"""The most nodes that placement has been simulated with."""

DATA_GB_MAX: Final = 60_000
"""The most data for one server. 50 TB is known to work in PostgreSQL; beyond it, restores and upgrades take days."""

ASSUMPTIONS: Final = (
    f"An HTTP request takes {REQUEST_MS} ms of processor time, a forwarded call {FORWARD_MS} ms more, and NATS "
    f"{LOG_MS} ms for a write. A slower measured machine raises these in proportion.",
    "On several processes a write costs as much more as the benchmarks measured on eight workers. So do the stated "
    "shares of writes that span partitions, enqueue an empty job, or start a workflow of two steps.",
    "A read costs the measured fraction of an app's small command. The design has no router, so calls are forwarded.",
    "On a cluster a write costs more again, as measured on three and six nodes. Larger ones count as six.",
    "Each call is one request. A write's own code takes code_ms, and a read fetches one row. Batches cost far less.",
    f"Capacity grows with workers up to {LARGE_CORES} cores, and with nodes up to {NODES_MAX}. This is extrapolated "
    "from two cores.",
    f"Cores are at most {PLANNED_USE:.0%} busy at the peak, with one node of a cluster down.",
    "A home region leads all partitions, so each of three regions is sized for the whole load.",
    "Keys spread evenly over partitions, and load and data over regions.",
)


class Load(NamedTuple):
    """The load on one machine or cluster.

    `merged_per_s` counts the writes that arrive from other sites. A site can't grow beyond three processes: it has no
    workers, and each of its nodes has every partition. `code_ms` is the processor time of a write's own code.
    With `has_home`, a third of the nodes lead. With `is_outgrown`, the writes are unknown, but fill a partition.
    With `is_routed`, calls arrive at their leaders.
    """

    writes_per_s: float
    reads_per_s: float = 0
    data_gb: float = 0
    merged_per_s: float = 0
    reads_need_leader: bool = False
    is_site: bool = False
    code_ms: float = 0
    spanning_share: float = 0
    job_share: float = 0
    workflow_share: float = 0
    has_home: bool = False
    is_outgrown: bool = False
    is_routed: bool = False


class Size(NamedTuple):
    """The size of one machine or cluster. Each node has one core for each of its `workers`."""

    nodes: int
    workers: int
    partitions: int

    @property
    def copies(self) -> int:
        """Return the number of nodes that have each partition."""
        return min(self.nodes, REPLICAS)


_SPLIT_MAX: Final = 256
"""The most partitions at which to look for a split that gains capacity."""

_ONE_PARTITION_NODES_MAX: Final = 9
"""The largest cluster with one partition that the benchmarks measure."""

_ONE_PROCESS: Final = Size(1, 1, 1)

_STEPS: Final = (
    *((nodes, workers) for nodes in (1, REPLICAS) for workers in range(1, LARGE_CORES + 1)),
    *((nodes, LARGE_CORES) for nodes in range(REPLICAS + 1, NODES_MAX + 1)),
)
"""Pairs of nodes and workers, simplest first: more workers, then three nodes, and only then more nodes."""


def smallest_size(load: Load, profile: Profile, *, is_replicated: bool, partitions_min: int = 1) -> Size:
    """Return the simplest size that fits a load, or the largest size if none does."""

    def size_at(step: tuple[int, int]) -> Size:
        nodes, workers = step
        needed = max(sum(partition_demand(load, profile, min(nodes, REPLICAS))), load.data_gb / DATA_GB_MAX)
        # Beyond three nodes, a node without a partition to lead would only forward.
        least = nodes if nodes > REPLICAS else partitions_min
        if (partitions := max(math.ceil(needed), least)) > 1:
            partitions = max(partitions, _leaders_min(load, profile, nodes))
        return Size(nodes, workers, min(partitions, PARTITIONS_MAX))

    if not is_replicated and fits(load, _ONE_PROCESS, profile):
        return _ONE_PROCESS._replace(partitions=partitions_min)
    if load.is_site:
        return Size(REPLICAS, 1, min(size_at((REPLICAS, 1)).partitions, REPLICAS))
    is_alone = not is_replicated and fits(load, size_at((1, LARGE_CORES)), profile)
    steps = _STEPS[:LARGE_CORES] if is_alone else _STEPS[LARGE_CORES:]
    if load.has_home:
        steps = tuple([step for step in steps if step[0] % REPLICAS == 0])
    index = bisect_left(steps, True, key=lambda step: fits(load, size_at(step), profile))
    return size_at(steps[min(index, len(steps) - 1)])


def routed_size(load: Load, size: Size, profile: Profile) -> tuple[Size, int] | None:
    """Return a size with fewer workers, and its number of routers, if together they need fewer cores than `size`."""
    costs, load = measured_costs(), load._replace(is_routed=True)
    work = load.writes_per_s * costs.kinds["one_row"].router_cost + load.reads_per_s * costs.query.router_cost
    if size.partitions == 1 or load.is_site or not work:
        return None
    routers = math.ceil(work * _small_ms(profile) / 1e3 / PLANNED_USE)
    if size.nodes > 1:
        # A router may be down too, and any of three regions may become the home.
        routers = routers * REPLICAS if load.has_home else routers + 1
    for workers in range(1 if size.nodes > 1 else 2, size.workers - routers // size.nodes):
        # A process gets calls only for the partitions that it leads.
        leading = workers * (size.nodes // REPLICAS if load.has_home else size.nodes)
        smaller = Size(size.nodes, workers, leading)
        if 1 < leading <= PARTITIONS_MAX and fits(load, smaller, profile):
            return smaller, routers
    return None


def one_partition_nodes(load: Load, profile: Profile) -> int | None:
    """Return the fewest nodes, with one worker each, on which an app's followers carry a load without a split."""
    if load.is_outgrown or load.has_home or load.job_share or load.workflow_share or load.data_gb > DATA_GB_MAX:
        return None
    slow_code_ms = max(0, load.code_ms - app_code_ms(profile))
    shared_ms = load.writes_per_s * slow_code_ms + load.reads_per_s * _query_ms(profile)
    for working in range(REPLICAS - 1, _ONE_PARTITION_NODES_MAX):
        small_ms = load.writes_per_s * _small_ms(profile) / one_partition_capacity(working)
        if small_ms + shared_ms / working <= PLANNED_USE * 1e3:
            return working + 1
    return None


def fits(load: Load, size: Size, profile: Profile) -> bool:
    """Return whether a size carries a load."""
    demand = sum(partition_demand(load, profile, size.copies))
    if size == _ONE_PROCESS:
        # It gets no forwarded calls, and a second partition would run on the same core.
        demand = (load.writes_per_s + load.merged_per_s) / profile.writes_per_s_max
    elif load.is_routed:
        # Each process does the work of its own partition, so `utilisation` covers it.
        demand = 0
    if demand > size.partitions or load.data_gb * size.copies > DATA_GB_MAX * size.nodes:
        return False
    if size.partitions > 1 and leaders(load, size) < _leaders_min(load, profile, size.nodes):
        return False
    use = utilisation(load, size, profile)
    # The average process, less its share of the partitions' work, plus all the work of one partition.
    busiest = use + LEADER_USE * (min(demand, 1) - demand / _processes(load, size))
    return use <= PLANNED_USE and busiest <= BUSIEST_USE


def utilisation(load: Load, size: Size, profile: Profile) -> float:
    """Return the busy share of the home region's cores, or else of all, with one node of a cluster down."""
    processes, slowdown = _processes(load, size), _slowdown(profile)
    apply_ms, costs = profile.command_ms[1], _costs(load)
    forward_ms = 0 if load.is_routed else FORWARD_MS * slowdown
    replicated_ms = _command_ms(profile, size.copies) + load.code_ms
    if size.copies > 1:
        repeated_ms = load.code_ms if load.is_site else min(load.code_ms, STORE_MS * slowdown)
        replicated_ms += (size.copies - 1) * (apply_ms + repeated_ms) + LOG_MS * slowdown
    readers = 1 if load.reads_need_leader or load.has_home else min(size.copies, max(size.nodes - 1, 1))
    background_ms = _small_ms(profile) * sum(share * max(0, kind.cost - 1) for share, kind in _background(load))
    # Forwarding and smaller batches raise the cost of the platform's work, but not that of slow code.
    platform_ms = _small_ms(profile) - max(0, app_code_ms(profile) - load.code_ms) + background_ms
    overhead_ms = 0 if load.is_site else platform_ms * costs.kinds["one_row"].overhead
    write_ms = REQUEST_MS * slowdown + replicated_ms + background_ms
    write_ms += max(forward_ms, overhead_ms) * (1 - 1 / processes)
    write_ms += _spanning_ms(load, profile) * (1 - 1 / size.partitions)
    if size.copies > 1 and not load.is_site:
        # The nodes' measured cost includes the followers, but not NATS. It does not apply to slow code either.
        slow_code_ms = max(0, load.code_ms - app_code_ms(profile))
        on_workers_ms = write_ms - replicated_ms + apply_ms + load.code_ms - slow_code_ms
        on_nodes_ms = on_workers_ms / costs.kinds["one_row"].node_efficiency(size.nodes)
        write_ms = max(write_ms, on_nodes_ms + slow_code_ms + LOG_MS * slowdown)
    read_ms = _query_ms(profile) * (1 + costs.query.overhead * (1 - readers / processes))
    busy_ms = load.writes_per_s * write_ms + load.reads_per_s * read_ms + load.merged_per_s * replicated_ms
    return busy_ms / 1e3 / processes


def partition_demand(load: Load, profile: Profile, copies: int) -> tuple[float, float]:
    """Return how many partitions the writes would fill, and how many the reads."""
    readers = 1 if load.reads_need_leader or load.has_home else max(copies - 1, 1)
    # The other half is HTTP, which any worker can take.
    read_ms = _query_ms(profile) / 2
    writes = (load.writes_per_s + load.merged_per_s) / partition_writes_per_s(profile, copies, load.code_ms)
    reads = load.reads_per_s / readers * read_ms / 1e3 / LEADER_USE
    if writes + reads > 1:
        writes += load.writes_per_s * _spanning_ms(load, profile) / 1e3 / LEADER_USE
    return writes, reads


def leaders(load: Load, size: Size) -> int:
    """Return the number of processes that lead a partition."""
    return min(size.partitions, _processes(load, size))


def smallest_split(load: Load, nodes: int, *, capacity: float = 1) -> int:
    """Return the number of partitions, each with a core, from which a split has `capacity` times that of one."""
    capacities = _split_capacities(measured_costs, load.spanning_share, nodes) if load.spanning_share else {}
    return max([count + 1 for count, each in capacities.items() if each < capacity], default=1)


def queued_writes_per_s(load: Load, profile: Profile) -> float:
    """Return the writes a second at which their jobs and workflows fill the leader of the queue or the journal."""
    cost = sum(share * kind.cost / max(1, *kind.bounds.values()) for share, kind in _background(load))
    return BUSIEST_USE * 1e3 / _small_ms(profile) / cost if cost else math.inf


def partition_writes_per_s(profile: Profile, copies: int, code_ms: float = 0) -> float:
    """Return the writes a second to plan for one partition, if other workers share the HTTP requests."""
    leader_ms = _command_ms(profile, copies) + code_ms + FORWARD_MS / 2 * _slowdown(profile)
    return min(profile.writes_per_s_max, round(LEADER_USE * 1e3 / leader_ms, 3))


def request_ms(profile: Profile) -> float:
    """Return the processor time of an HTTP request on the profile's machine."""
    return REQUEST_MS * _slowdown(profile)


def app_code_ms(profile: Profile) -> float:
    """Return the processor time of a small command of an app, beyond a counter's, on the profile's machine."""
    return APP_CODE_MS * _slowdown(profile)


def usual_cores(profile: Profile) -> int:
    """Return the number of cores above which a machine counts as a larger one."""
    return max(profile.machine.cores if profile.machine else 0, USUAL_CORES)


def _leaders_min(load: Load, profile: Profile, nodes: int) -> int:
    """Return the fewest leading processes with which a split doesn't lose capacity that the writes need."""
    filled = load.writes_per_s / partition_writes_per_s(profile, min(nodes, REPLICAS), load.code_ms)
    return smallest_split(load, nodes, capacity=1 if load.is_outgrown else min(filled, 1))


@lru_cache
def _split_capacities(costs: Callable[[], ScaleOutCosts], share: float, nodes: int) -> Mapping[int, float]:
    capacities = {}
    for count in range(2, _SPLIT_MAX):
        capacities[count] = costs().capacity(partitions=count, processes=count, spanning_share=share, nodes=nodes)
        if count >= LARGE_CORES and capacities[count] >= 1:
            break
    return capacities


def _small_ms(profile: Profile) -> float:
    """Return the processor time of an app's small command on one worker: the unit of the measured ratios."""
    return request_ms(profile) + profile.command_ms[1] + app_code_ms(profile)


def _query_ms(profile: Profile) -> float:
    """Return the processor time of a query of one row on one worker."""
    return _small_ms(profile) * measured_costs().query.cost


def _costs(load: Load) -> ScaleOutCosts:
    return measured_costs().routed() if load.is_routed else measured_costs()


def _spanning_ms(load: Load, profile: Profile) -> float:
    """Return the time that spanning partitions adds to the average write."""
    kinds = _costs(load).kinds
    one, two = kinds["one_row"], kinds["two_rows"]
    return load.spanning_share * _small_ms(profile) * max(0, two.cost * two.overhead - one.overhead)


def _background(load: Load) -> list[tuple[float, CommandScaling]]:
    kinds = measured_costs().kinds
    return [(load.job_share, kinds["job"]), (load.workflow_share, kinds["workflow"])]


def _processes(load: Load, size: Size) -> int:
    return max(size.nodes // REPLICAS if load.has_home else size.nodes - 1, 1) * size.workers


def _command_ms(profile: Profile, copies: int) -> float:
    # A disturbed measurement must not make three copies cheaper than one.
    return max(profile.command_ms.get(copies, 0), profile.command_ms[1])


def _slowdown(profile: Profile) -> float:
    return max(profile.command_ms[1] / TYPICAL.command_ms[1], 1)
