"""Leader balancing: the fewest handovers that spread each service's leaders evenly over a cluster's processes.

    partition ──> its service in a process ──> the process ──> its node ──> the cluster

Each partition sends one unit of flow through its leader. An edge costs the square of its flow, which is least when
loads are even. So the plan is a minimum-cost flow, found by cancelling negative cycles. That also finds a chain
of handovers, where the busiest process shares no replica with the idlest.

Every process computes the plan, and makes its own handovers. Each leaves one fewer to make, so their order is free.

Pure:       no I/O, clock or randomness.
Promise:    no choice of leaders is better by the given goals. The plan doesn't depend on the order of the input.
Not given:  equal load, if a service's partitions differ in theirs.
Checked by: tests/core/test_leader_plan.py
"""

from collections import Counter, defaultdict, deque
from collections.abc import Collection, Mapping, Sequence
from enum import Enum, auto
from itertools import pairwise


class BalanceGoal(Enum):
    """A property of a plan. In a sequence of goals, each only breaks the ties of those before it."""

    SERVICES = auto()
    """The processes lead equally many partitions of each service."""
    PROCESSES = auto()
    """The processes lead equally many partitions in total."""
    NODES = auto()
    """The nodes lead equally many partitions in total."""
    FEW_HANDOVERS = auto()
    SINGLES_APART = auto()
    """Services with one partition, such as a job queue and a journal, have different leaders."""


type _Vertex = tuple[str, ...]


def plan_handovers(
    leaders: Mapping[str, str],
    successors: Mapping[str, Collection[str]],
    nodes: Mapping[str, str],
) -> dict[str, str]:
    """Return the new leader of each partition that should move.

    `leaders` has each partition's process, `successors` the processes that may take it over, if any, and `nodes`
    each process's node.
    """
    # No sum of squares reaches this, so a goal outweighs all later ones together.
    base = len(leaders) ** 2 + 1
    weights = {goal: base**rank for rank, goal in enumerate(reversed(BalanceGoal))}
    sizes = Counter(log.partition("/")[0] for log in leaders)
    network = _FlowNetwork()
    choices: dict[tuple[str, str], tuple[_Vertex, _Vertex]] = {}
    for log, leader in sorted(leaders.items()):
        service = log.partition("/")[0]
        group, spread = (service, BalanceGoal.SERVICES) if sizes[service] > 1 else ("", BalanceGoal.SINGLES_APART)
        for process in sorted({leader, *successors.get(log, ())}):
            path: list[_Vertex] = [
                ("partition", log),
                ("service", group, process),
                ("process", process),
                ("node", nodes[process]),
                ("cluster",),
            ]
            handover = 0 if process == leader else weights[BalanceGoal.FEW_HANDOVERS]
            network.connect(
                path, [handover, weights[spread], weights[BalanceGoal.PROCESSES], weights[BalanceGoal.NODES]]
            )
            if process == leader:
                network.send(path)
            else:
                choices[log, process] = path[0], path[1]
    network.minimize()
    return {log: process for (log, process), edge in choices.items() if network.flows[edge]}


class _FlowNetwork:
    """A directed graph in which an edge costs its weight times the square of its flow."""

    def __init__(self) -> None:
        self.flows: Counter[tuple[_Vertex, _Vertex]] = Counter()
        self._weights: dict[tuple[_Vertex, _Vertex], int] = {}
        self._residual: defaultdict[_Vertex, dict[_Vertex, int]] = defaultdict(dict)
        """The cost of sending one more unit to each neighbour. Sending it against an edge takes flow back."""

    def connect(self, path: Sequence[_Vertex], weights: Sequence[int]) -> None:
        """Add the edges of a path, unless they exist."""
        for (tail, head), weight in zip(pairwise(path), weights, strict=True):
            self._weights[tail, head] = weight
            self._residual[tail].setdefault(head, weight)

    def send(self, path: Sequence[_Vertex]) -> None:
        """Send one unit along a path."""
        for step in pairwise(path):
            tail, head = edge = step if step in self._weights else (step[1], step[0])
            self.flows[edge] += 1 if edge == step else -1
            flow, weight = self.flows[edge], self._weights[edge]
            self._residual[tail][head] = weight * (2 * flow + 1)
            if flow:
                self._residual[head][tail] = -weight * (2 * flow - 1)
            else:
                del self._residual[head][tail]

    def minimize(self) -> None:
        """Cancel all negative cycles, in one run of the queue-based Bellman-Ford algorithm."""
        distances = dict.fromkeys(self._residual, 0)
        parents: dict[_Vertex, _Vertex] = {}
        queue, queued = deque(distances), set(distances)

        def enqueue(vertex: _Vertex) -> None:
            if vertex not in queued:
                queued.add(vertex)
                queue.append(vertex)

        while queue:
            queued.remove(tail := queue.popleft())
            for head, cost in self._residual[tail].items():
                if distances[tail] + cost >= distances[head]:
                    continue
                ancestors = [tail]
                while ancestors[-1] != head and ancestors[-1] in parents:
                    ancestors.append(parents[ancestors[-1]])
                if ancestors[-1] == head:
                    self.send([tail, *reversed(ancestors)])
                    for vertex in ancestors:
                        parents.pop(vertex, None)
                        enqueue(vertex)
                    break
                distances[head], parents[head] = distances[tail] + cost, tail
                enqueue(head)
