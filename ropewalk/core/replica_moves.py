"""The steps by which one node brings its replicas into line with the placement.

    placed here, and missing         add it, a few at a time
    here, but placed elsewhere       announce it as surplus; drop it when all its successors have caught up
    on no node that responds         the best-ranked node that responds adds it for the time being
    a node is silent for long        remove it from the roster, so that its replicas are placed anew

Each node plans for itself, from the roster and from what the others report. There is no coordinator.

Pure:       no I/O, clock or randomness.
Promise:    a replica is dropped only if other nodes, which don't call theirs surplus, reported one that had caught up
            after this node had announced its own as surplus. So nodes with different rosters can't drop them all.
Checked by: tests/core/test_replica_moves.py, tests/runtime/cluster/test_placement.py,
            ropewalk.testing.simulation.placement
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from ropewalk.core.placement import Roster, RosterEntry, nodes_of, place, score, with_replica_in

ADDED_AT_ONCE: Final = 2
"""How many replicas a node loads at once. Loading competes with the calls that it answers."""

ORPHANED_NS: Final = 10 * 10**9
"""How long a partition is on no responding node before another adds it: longer than a usual restart."""

_OVERLOAD_MAX: Final = 2
"""A node adopts partitions until it has this many times its share. More could exhaust its memory too."""


class ReplicaReport(msgspec.Struct, frozen=True):
    """A node's report of a working replica: its applied position, and whether the node means to drop it."""

    position: int
    is_surplus: bool = False


Reports = Mapping[str, Mapping[str, ReplicaReport]]
"""The working replicas of each node that responds, by node and log name."""

PlaceFunction = Callable[[Roster, str, int], Mapping[str, Sequence[str]]]


class Moves(msgspec.Struct, frozen=True):
    """A node's next moves: replicas to `add` and to `drop`, and nodes to `remove` from the roster.

    The node reports the `surplus` replicas to the others from now on. `missing` lists every replica left to add.
    """

    add: Sequence[str] = ()
    drop: Sequence[str] = ()
    remove: Sequence[str] = ()
    surplus: Sequence[str] = ()
    missing: Sequence[str] = ()


class MovePlanner:
    """The planner of the node `name`. It remembers what it saw the last time.

    `place` computes the placement. The planners of a simulation share its results.
    """

    def __init__(self, name: str, *, replace_after_ns: int, place: PlaceFunction = place) -> None:
        self._place_service = place
        self._name = name
        self._replace_after_ns = replace_after_ns
        self._roster: Roster = {}
        self._homes: Mapping[str, str] = {}
        self.placement: Mapping[str, Sequence[str]] = {}
        """The nodes that should have each partition of this node's services, by the last roster."""
        self._candidates: dict[str, Roster] = {}
        self._surplus: Mapping[str, int] = {}
        """The position that each surplus replica had at the last plan."""
        self._orphaned_ns: Mapping[str, int] = {}
        self._silent: Mapping[str, tuple[int, int]] = {}
        """Each silent node's heartbeat, and since when it is unchanged."""

    def plan(
        self, roster: Roster, own: Mapping[str, int], others: Reports, now_ns: int, homes: Mapping[str, str] = {}
    ) -> Moves:
        """Return the next moves. `own` has the positions of all replicas here, and `roster` must list this node.

        `others` must have been collected after the previous plan's `surplus` was announced. A partition in `homes`
        gets a replica in that region.
        """
        self._place(roster, homes)
        orphans = {*self.placement}.difference(*others.values())
        self._orphaned_ns = {log: self._orphaned_ns.get(log, now_ns) for log in sorted(orphans) if log not in own}
        share = [log for log, nodes in self.placement.items() if self._name in nodes]
        room = max(0, _OVERLOAD_MAX * max(1, len(share)) - len({*own, *share}))
        adopted = [log for log in self._orphaned_ns if log not in share and self._adopts(log, others, now_ns)]
        # First those that nobody serves.
        missing = sorted(
            [*(log for log in share if log not in own), *adopted[:room]], key=lambda log: log not in orphans
        )
        announced, self._surplus = self._surplus, {log: own[log] for log in own if self._is_surplus(log)}
        drop = [log for log in self._surplus if log in announced and self._is_succeeded(log, announced[log], others)]
        return Moves(missing[:ADDED_AT_ONCE], drop, self._gone(roster, others, now_ns), [*self._surplus], missing)

    def restart_timers(self) -> None:
        """Forget since when nodes are silent. Call it after an outage of the engine, which silences them all."""
        self._silent, self._orphaned_ns = {}, {}

    def _place(self, roster: Roster, homes: Mapping[str, str]) -> None:
        settings = {name: msgspec.structs.replace(entry, heartbeat=0) for name, entry in roster.items()}
        if settings == self._roster and homes == self._homes:
            return
        self._roster, self._homes = settings, homes
        placement: dict[str, Sequence[str]] = {}
        for service, size in roster[self._name].services.items():
            placed = self._place_service(roster, service, size.partitions)
            placement.update(placed)
            self._candidates.update(dict.fromkeys(placed, nodes_of(roster, service, size.partitions)))
        for log, region in homes.items():
            if log in placement:
                placement[log] = with_replica_in(region, log, placement[log], self._candidates[log])
        self.placement = placement

    def _is_surplus(self, log: str) -> bool:
        return self._name not in self.placement.get(log, [self._name])

    def _is_succeeded(self, log: str, position: int, others: Reports) -> bool:
        reports = [others.get(name, {}).get(log) for name in self.placement[log]]
        return bool(reports) and all(each and not each.is_surplus and each.position >= position for each in reports)

    def _adopts(self, log: str, others: Reports, now_ns: int) -> bool:
        """Return True if it is this node's turn to add an orphan. Each node waits for those ranked before it."""
        responding = [name for name in self._candidates[log] if name == self._name or name in others]
        if self._name not in responding:
            return False
        ranked = sorted(responding, key=lambda name: (name not in self.placement[log], score(log, name)))
        return now_ns - self._orphaned_ns[log] >= ORPHANED_NS * (1 + ranked.index(self._name))

    def _gone(self, roster: Roster, others: Reports, now_ns: int) -> list[str]:
        """Return the nodes that have neither responded nor written a heartbeat for `replace_after_ns`."""

        def since(name: str, entry: RosterEntry) -> tuple[int, int]:
            known = self._silent.get(name)
            return known if known is not None and known[0] == entry.heartbeat else (entry.heartbeat, now_ns)

        self._silent = {
            name: since(name, entry)
            for name, entry in roster.items()
            if name != self._name and name not in others and not entry.is_emptied
        }
        return [name for name, (_, since_ns) in self._silent.items() if now_ns - since_ns >= self._replace_after_ns]
