"""An app's load across the cluster, from each process's report, and whether a split would help.

A process runs all its partitions on one core. So a split helps only if one process is busy, another has time, and
the calls can be divided between them.

Checked by: tests/console/test_load.py
"""

import shlex
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Literal

import msgspec

from ropewalk.app.callables.calls.load import KEYS_REPORTED, SIGNIFICANT_RUNS, KeyRuns, ReplicaLoad, busiest
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.runtime.cluster.scale_out import measured_costs

_BUSY: Final = 0.7
"""The share of a core from which calls begin to queue."""

_SPARE: Final = 0.4
"""The share of a core up to which a process has room for half of a busy one's load."""

_GAIN_MIN: Final = 1.1
"""The least estimated gain in capacity that is worth a split."""

_WORKERS_PER_ROUTER: Final = 4
"""About so many workers with small commands fill one router: see the benchmark row `scale-out-steps`."""

_HOT: Final = 0.3
_ALONE: Final = 0.8
"""The shares of a partition's runs from which a key is worth a partition, and from which it as good as has one."""

_LISTED: Final = 0.02
"""A key with a smaller share of its partition may just have been sampled by chance."""

Verdict = Literal[
    "not_busy", "spread", "hot_key", "no_key", "spanning", "no_spare_process", "move", "split_key", "split"
]


class ProcessLoad(msgspec.Struct, frozen=True):
    """A process's report on an app. `cpu` is the share of a core that its event loop has used lately."""

    name: str
    node: str
    cpu: float
    is_drained: bool = False
    leads: Sequence[int] = ()
    replicas: Sequence[ReplicaLoad] = ()


class PartitionLoad(msgspec.Struct, frozen=True):
    """A partition's runs on all replicas. `share` is of the app's runs, and the other shares are of its own."""

    partition: int
    leader: str
    leader_cpu: float
    runs_per_s: float
    share: float
    spanning_share: float
    busiest_key_share: float
    query_share: float = 0


class KeyLoad(msgspec.Struct, frozen=True):
    """A key's runs, and their share of its partition's. `key` is None if it is hidden, or the calls have none."""

    key: str | None
    has_key: bool
    partition: int
    runs_per_s: float
    share: float


class SplitAdvice(msgspec.Struct, frozen=True):
    """Whether a split would help, why, and the command to run, if any."""

    verdict: Verdict
    reason: str
    command: str = ""


class AppLoad(msgspec.Struct, frozen=True):
    """An app's partitions and its busiest keys, each with the highest load first."""

    partitions: Sequence[PartitionLoad]
    keys: Sequence[KeyLoad]
    advice: SplitAdvice


def load_of(
    processes: Sequence[ProcessLoad], *, app: str, count: int, url: str, text_of: Callable[[KeyRuns], str | None]
) -> AppLoad:
    """Combine the reports on an app with `count` partitions. `text_of` returns a key as the viewer may see it."""
    leaders = {number: each for each in processes for number in each.leads}
    replicas: dict[int, list[ReplicaLoad]] = {number: [] for number in range(count)}
    for replica in (replica for each in processes for replica in each.replicas):
        replicas.setdefault(replica.partition, []).append(replica)
    rates = {number: sum(each.runs / each.seconds for each in own) for number, own in replicas.items()}
    partitions, keys, total = [], list[KeyLoad](), sum(rates.values()) or 1
    for number in sorted(rates, key=lambda number: -rates[number]):
        own, rate, leader = replicas[number], rates[number], leaders.get(number, ProcessLoad("", "", 0.0))
        runs = max(1, sum(each.runs for each in own))
        top = busiest((key for each in own for key in each.keys), KEYS_REPORTED)
        top = [each for each in top if each.runs >= _LISTED * runs]
        keys += [KeyLoad(text_of(k), bool(k.key), number, rate * k.runs / runs, k.runs / runs) for k in top]
        spanning, top_share = sum(each.spanning for each in own) / runs, top[0].runs / runs if top else 0.0
        shares = rate / total, spanning, top_share, sum(each.queries for each in own) / runs
        partitions.append(PartitionLoad(number, leader.name, leader.cpu, rate, *shares))
    keys.sort(key=lambda each: -each.runs_per_s)
    loaded = [
        each for each in partitions if sum(replica.runs for replica in replicas[each.partition]) >= SIGNIFICANT_RUNS
    ]
    advice = _advice(loaded, keys, processes, app=app, count=len(partitions), url=shlex.quote(url))
    return AppLoad(partitions, keys[:KEYS_REPORTED], advice)


def _advice(
    partitions: Sequence[PartitionLoad],
    keys: Sequence[KeyLoad],
    processes: Sequence[ProcessLoad],
    *,
    app: str,
    count: int,
    url: str,
) -> SplitAdvice:
    hot = next((each for each in partitions if each.leader_cpu >= _BUSY), None)
    if hot is None:
        return SplitAdvice("not_busy", f"No split is needed: no leader uses {_BUSY:.0%} of a core for this app.")
    busy = f"{hot.leader} leads partition {hot.partition}, and uses {hot.leader_cpu:.0%} of a core."
    no, yes = f"A split would not help. {busy}", f"A split would help. {busy}"
    spare = sorted((each for each in processes if each.cpu <= _SPARE and not each.is_drained), key=lambda p: p.cpu)
    node = next(each.node for each in processes if each.name == hot.leader)
    followers = [each for each in spare if any(replica.partition == hot.partition for replica in each.replicas)]
    target = next((each.node for each in followers if each.node != node), None)
    if target and hot.share < _ALONE * sum(each.share for each in partitions if each.leader == hot.leader):
        reason = f"No split is needed yet. {busy} It leads other busy partitions too, so move one."
        return SplitAdvice("move", reason, f"ropewalk move --url {url} {app}/{hot.partition} {shlex.quote(target)}")
    top = next((each for each in keys if each.partition == hot.partition and each.share >= _HOT), None)
    if top is not None and top.share >= _ALONE:
        if not top.has_key:
            return SplitAdvice("no_key", f"{no} {top.share:.0%} of its calls have no argument to route by.")
        reason = f"One key has {top.share:.0%} of its calls, and a key can't be divided. Use a finer first key field."
        return SplitAdvice("hot_key", f"{no} {reason}")
    leaders = sum(bool(each.leads) for each in processes)
    nodes = len({each.node for each in processes if not each.is_drained})
    capacity = partial(
        measured_costs().capacity, spanning_share=hot.spanning_share, nodes=nodes, query_share=hot.query_share
    )
    smallest = partial(_smallest_split, count, leaders, max(1, len(spare)))
    wanted, gain = smallest(capacity)
    local_gain = smallest(partial(capacity, spanning_share=0))[1]
    if count == 1 and target and top is None and gain < _GAIN_MIN:
        reason = f"Its followers have time, and run the calls that they receive. Send calls to all {nodes} nodes:"
        reason += f" small calls would get at most {capacity(partitions=1, processes=1):.1f} times the capacity."
        return SplitAdvice("spread", f"{no} {reason} If they arrive there already, add nodes.")
    routers = -(-(leaders + len(spare)) // _WORKERS_PER_ROUTER)
    routed, option = partial(capacity, routers=routers), "ropewalk route" if nodes > 1 else f"--routers {routers}"
    router = f"{routers} router{'s' * (routers > 1)} (`{option}`)"
    routed_count, routed_gain = smallest(routed)
    routing = ""
    if spare and routed_gain >= _GAIN_MIN * max(1, gain):
        routing = (
            f" Behind {router}, {routed_count} partitions would have at most {routed_gain:.1f} times the capacity."
        )
    if hot.spanning_share and (gain < 1 or gain < _GAIN_MIN <= local_gain):
        if gain < 1:
            no = f"A split would lower capacity, to about {gain:.0%} for small commands. {busy}"
        reason = f"{hot.spanning_share:.0%} of its calls use rows of other keys, which costs more across partitions."
        reason += " Begin the keys of related rows with the same value."
        return SplitAdvice("spanning", f"{no} {reason}{routing}")
    if not spare or count >= PARTITIONS_MAX:
        reason = "No other process can take a new partition. First add a node, or serve with more `--workers`."
        with_router, without = (each(partitions=count, processes=leaders) for each in (routed, capacity))
        if with_router >= _GAIN_MIN * without:
            reason += f" If calls come by plain HTTP, and are not routed yet, {router} on further cores would give"
            reason += f" at most {with_router / without:.1f} times the capacity."
        return SplitAdvice("no_spare_process", f"{no} {reason}")
    split = f"ropewalk split --app {app} --url {url}"
    if top is not None and top.has_key:
        key = top.key if top.key is not None and top.key.isprintable() else "KEY"
        reason = f"One key has {top.share:.0%} of its calls. Give it a partition of its own."
        option = "--key=" if key.startswith("-") else "--key "
        return SplitAdvice("split_key", f"{yes} {reason}", f"{split} {option}{shlex.quote(key)}")
    if gain < _GAIN_MIN:
        yes = f"A split would help only if the commands' own code is slow. {busy}"
    reason = f"Its calls are spread over many keys, and {spare[0].name} has time."
    reason += f" Small calls would get at most {gain:.1f} times the capacity.{routing}"
    return SplitAdvice("split", f"{yes} {reason}", f"{split} --partitions {wanted}")


def _smallest_split(count: int, leaders: int, spare: int, capacity: Callable[..., float]) -> tuple[int, float]:
    """Double the partitions until that pays or uses all spare processes. Return their number, and the gain."""
    before = capacity(partitions=count, processes=leaders)
    while True:
        count = min(2 * count, PARTITIONS_MAX)
        gain = capacity(partitions=count, processes=leaders + spare) / before
        if gain >= _GAIN_MIN or count >= min(leaders + spare, PARTITIONS_MAX):
            return count, gain
