"""A simulation of replica placement in large clusters, for `ropewalk prove placement`.

    a calm join ──► a calm loss ──► joins, losses, restarts, cuts and emptied nodes at once ──► quiet

Each node runs the real `MovePlanner` once a second, on a roster that may be out of date. The rest is a model: each
log grows by a record a second, and a replica takes time to load and to catch up. Seeds that end in 499 or 999 have 50
nodes and 1,000 partitions, and the others are small.

Promise:    a replica is dropped only if enough others have caught up, and never as the last one. When the faults end,
            the replicas reach their placement. The load is even, and a join or a loss moves little.
Not given:  the runtime's part in a move: `ropewalk.testing.cluster.simulated_nodes` runs that.
Checked by: tests/testing/simulation/test_placement.py
"""

from collections import Counter, deque
from collections.abc import Mapping, Sequence
from itertools import count
from random import Random
from typing import Final

from msgspec.structs import replace

from ropewalk.core.placement import Roster, RosterEntry, ServiceSize, nodes_of, place
from ropewalk.core.replica_moves import MovePlanner, ReplicaReport, Reports
from ropewalk.testing.checkers.history import Broken
from ropewalk.testing.verdict import TRACE_LINES, Passed, Violation

_SERVICE: Final = "bank"
_LARGE_EVERY: Final = 500
_REPLACE_AFTER_S: Final = 30
_HEARTBEAT_S: Final = 6
_STALE_S: Final = 10
"""The greatest age of a stale roster. A later read may return an older one."""

_FAULTS: Final = 16
_LASTS_S: Final = (2, 15, 45)
"""The durations of faults: shorter than a partition's adoption, longer, and longer than a node's replacement."""

_SETTLE_S: Final = 1_000
_LOAD_MAX: Final = 1.08
_MOVED_SHARES_MAX: Final = 3
"""How many times one node's share may move when it joins or is lost. Large clusters stay below two."""

_ROUNDING: Final = 3
"""The replicas by which a small cluster may exceed these ratios."""


def run_placement(seed: int) -> Passed | Violation:
    """Run and check the simulation for a seed."""
    random = Random(seed)
    if (seed + 1) % _LARGE_EVERY == 0:
        cluster = _Cluster(random, nodes=50, partitions=1_000, replicas=3)
    else:
        cluster = _Cluster(random, nodes=random.randint(5, 9), partitions=36, replicas=random.randint(1, 3))
    try:
        cluster.run()
    except Broken as error:
        return Violation(seed, str(error), cluster.trace[-TRACE_LINES:])
    counts = cluster.counts
    return Passed(
        seed,
        cluster.trace[-TRACE_LINES:],
        crashes=counts["crashes"],
        cut_off=counts["cut_off"],
        moved=counts["moved"],
    )


class _Node:
    """A node's disk and process. Its faults last until the times in the attributes that end with `until_s`."""

    def __init__(self, name: str, planner: MovePlanner) -> None:
        self.name, self.planner = name, planner
        self.positions: dict[str, int] = {}
        self.behind_until_s: dict[str, int] = {}
        self.loading_until_s: dict[str, int] = {}
        self.surplus: dict[str, int] = {}
        """The position of each surplus replica when it was announced."""
        self.roster: Roster = {}
        self.down_until_s = self.stale_until_s = self.emptied_until_s = self.no_engine_until_s = 0


class _Cluster:
    def __init__(self, random: Random, *, nodes: int, partitions: int, replicas: int) -> None:
        self.trace = [f"{nodes} nodes, {partitions} partitions, {replicas} replicas of each"]
        self.counts: Counter[str] = Counter()
        self._random, self._partitions, self._replicas = random, partitions, replicas
        self._now_s = self._faults_end_s = 0
        self._numbers = count(random.randrange(1_000))
        self._nodes: dict[str, _Node] = {}
        self._roster: dict[str, RosterEntry] = {}
        self._past_rosters: deque[Roster] = deque(maxlen=_STALE_S)
        self._placements: dict[frozenset[str], Mapping[str, Sequence[str]]] = {}
        self._cuts: list[tuple[set[str], set[str], int]] = []
        """Nodes that don't hear certain others, and until when."""
        for _ in range(nodes):
            self._register(self._join())
        for log, names in self._place(self._roster, _SERVICE, partitions).items():
            for name in names:
                self._nodes[name].positions[log] = 0

    def run(self) -> None:
        share = self._partitions * self._replicas / len(self._nodes)
        for what, change in (("join", self._join), ("loss", self._lose)):
            before = self.counts["moved"]
            change()
            self._settle()
            moved = self.counts["moved"] - before
            self._note(f"the {what} moved {moved} replicas, {moved / share:.2f} times a node's share")
            if moved > _MOVED_SHARES_MAX * share + _ROUNDING:
                raise Broken(f"a {what} moves about one node's share [{moved} replicas, for a share of {share:.0f}]")
        for _ in range(_FAULTS):
            self._harm()
            for _ in range(self._random.randrange(8)):
                self._tick()
        while self._now_s <= self._faults_end_s:
            self._tick()
        self._settle()

    def _settle(self) -> None:
        """Run until the roster lists the running nodes and each has its share, then check their loads."""
        for _ in range(_SETTLE_S):
            self._tick()
            if self._roster.keys() == self._nodes.keys() and self._is_placed():
                break
        else:
            raise Broken(f"the replicas reach their placement within {_SETTLE_S} s")
        loads = [len(node.positions) for node in self._nodes.values()]
        self._note(f"settled: {len(loads)} nodes have {min(loads)} to {max(loads)} replicas")
        if sum(loads) != self._partitions * min(self._replicas, len(loads)):
            raise Broken(f"each partition has {self._replicas} replicas [{sum(loads)} in all]")
        if max(loads) > _LOAD_MAX * sum(loads) / len(loads) + _ROUNDING:
            raise Broken(f"the load is even [{sorted(loads)}]")

    def _is_placed(self) -> bool:
        placed = self._place(self._roster, _SERVICE, self._partitions)
        held = {(log, node.name) for node in self._nodes.values() for log in [*node.positions, *node.loading_until_s]}
        is_loading = any(node.loading_until_s for node in self._nodes.values())
        return not is_loading and held == {(log, name) for log, names in placed.items() for name in names}

    def _tick(self) -> None:
        """Let a second pass. All nodes plan at once, so none sees what another announces or drops in that second."""
        self._now_s += 1
        self._past_rosters.append(dict(self._roster))
        running = [node for node in self._nodes.values() if node.down_until_s <= self._now_s]
        connected = [node for node in running if node.no_engine_until_s <= self._now_s]
        for node in connected:
            self._follow_logs(node)
        reports = {
            node.name: {log: ReplicaReport(at, log in node.surplus) for log, at in node.positions.items()}
            for node in running
        }
        dropped = [log for node in connected for log in self._step(node, reports)]
        for log in dropped:
            if not any(log in node.positions for node in self._nodes.values()):
                raise Broken(f"no partition loses its last replica by a drop [{log}]")

    def _follow_logs(self, node: _Node) -> None:
        for log in [log for log, until_s in node.loading_until_s.items() if until_s <= self._now_s]:
            del node.loading_until_s[log]
            node.positions[log], node.behind_until_s[log] = 0, self._now_s + self._random.randrange(6)
            self.counts["moved"] += 1
        for log in node.positions:
            if node.behind_until_s.get(log, 0) <= self._now_s:
                node.positions[log] = self._now_s

    def _step(self, node: _Node, reports: Reports) -> Sequence[str]:
        """Do a round of `ReplicaMover` on a node, and return the replicas that it dropped."""
        if node.loading_until_s:
            return ()
        self._register(node)
        seen = self._random.choice(self._past_rosters) if node.stale_until_s > self._now_s else self._roster
        node.roster = {**seen, node.name: self._roster[node.name]}
        cuts = [unheard for deaf, unheard, until_s in self._cuts if node.name in deaf and until_s > self._now_s]
        silent = {node.name}.union(*cuts)
        others = {name: each for name, each in reports.items() if name not in silent}
        moves = node.planner.plan(node.roster, node.positions, others, self._now_s * 10**9)
        for name in moves.remove:
            if self._roster.pop(name, None):
                self._note(f"{node.name} removes {name} from the roster")
        node.loading_until_s = {log: self._now_s + self._random.randint(1, 2) for log in moves.add}
        for log in moves.drop:
            self._check_drop(node, log, reports)
            del node.positions[log]
        node.surplus = {log: node.surplus.get(log, node.positions.get(log, 0)) for log in moves.surplus}
        return moves.drop

    def _check_drop(self, node: _Node, log: str, reports: Reports) -> None:
        needed = max(1, min(self._replicas, len(nodes_of(node.roster, _SERVICE, self._partitions))))
        position = node.surplus.get(log, node.positions[log])
        there = [each[log].position for name, each in reports.items() if name != node.name and log in each]
        if sum(each >= position for each in there) < needed:
            raise Broken(
                "a replica is dropped only when its successors have caught up "
                f"[{node.name} drops {log} at {position}, and the others are at {there}]"
            )

    def _register(self, node: _Node) -> None:
        entry = self._roster.get(node.name) or RosterEntry(
            {_SERVICE: ServiceSize(self._partitions)}, machine=node.name, replicas=self._replicas
        )
        is_emptied = node.emptied_until_s > self._now_s
        self._roster[node.name] = replace(entry, is_emptied=is_emptied, heartbeat=self._now_s // _HEARTBEAT_S)

    def _harm(self) -> None:
        kind = self._random.choice(("join", "loss", "restart", "cut", "split", "no engine", "stale roster", "empty"))
        names = [*self._nodes]
        node = self._nodes[self._random.choice(names)]
        until_s = self._now_s + self._random.choice(_LASTS_S)
        self._faults_end_s = max(self._faults_end_s, until_s)
        match kind:
            case "loss" if len(names) > self._replicas + 1:
                self._lose()
                return
            case "join" | "loss":
                self._join()
                return
            case "restart":
                node.down_until_s, node.planner = until_s, self._planner(node.name)
                node.surplus, node.loading_until_s = {}, {}
                self.counts["crashes"] += 1
            case "cut" | "split":
                side = {node.name, *self._random.sample(names, len(names) // 3 if kind == "split" else 0)}
                directions = [(side, {*names} - side, until_s), ({*names} - side, side, until_s)]
                self._cuts += self._random.sample(directions, self._random.randint(1, 2))
                self.counts["cut_off"] += 1
            case "no engine":
                node.no_engine_until_s = until_s
                node.planner.restart_timers()
            case "stale roster":
                for name in [node.name, *self._random.sample(names, len(names) // 2)]:
                    self._nodes[name].stale_until_s = until_s
            case _:
                node.emptied_until_s = until_s
        self._note(f"{kind}: {node.name} until {until_s} s")

    def _join(self) -> _Node:
        name = f"node-{next(self._numbers)}"
        self._nodes[name] = _Node(name, self._planner(name))
        if self._placements:
            self._note(f"{name} joins")
        return self._nodes[name]

    def _lose(self) -> None:
        """Lose a node for good. If it was emptied, it is put back first: emptied nodes stay in the roster."""
        node = self._nodes.pop(self._random.choice([*self._nodes]))
        if node.name in self._roster:
            self._roster[node.name] = replace(self._roster[node.name], is_emptied=False)
        self.counts["crashes"] += 1
        self._note(f"{node.name} is lost")

    def _planner(self, name: str) -> MovePlanner:
        return MovePlanner(name, replace_after_ns=_REPLACE_AFTER_S * 10**9, place=self._place)

    def _place(self, roster: Roster, service: str, partitions: int) -> Mapping[str, Sequence[str]]:
        """Compute each placement once. Here, a node's name determines its settings."""
        names = frozenset(nodes_of(roster, service, partitions))
        if names not in self._placements:
            self._placements[names] = place(roster, service, partitions)
        return self._placements[names]

    def _note(self, what: str) -> None:
        self.trace.append(f"{self._now_s:5} s  {what}")
