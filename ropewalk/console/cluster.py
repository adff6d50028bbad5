"""The console's view of the cluster, built from each node's status report, including silent nodes.

    PartitionNote ─┐
    PartitionNote ─┴─ NodeNote ──► Picture ──► services, partitions, copies

Pure:       no I/O, clock or randomness. `ropewalk.console.monitor` queries the nodes.

Checked by: tests/console/test_cluster.py
"""

from collections.abc import Mapping, Sequence
from functools import cached_property
from itertools import zip_longest
from typing import Final

import msgspec

from ropewalk.console.messages import Seen, SeenNode
from ropewalk.core.attention import AttentionEntry, distinct_entries
from ropewalk.core.release_skew import UNREPORTED_RELEASE

SLOT_S: Final = 5
"""The number of seconds that one chart point covers."""

SLOTS: Final = 180
"""The number of chart points that a node retains: 15 minutes' worth."""

BEHIND_RECORDS: Final = 1_000
"""The replica lag, in records, that still counts as up to date: a few seconds' worth under load.

Some lag always shows, because nodes are not all polled at the same instant.
"""


class PartitionNote(msgspec.Struct, frozen=True, array_like=True):
    """A node's status report for its replica of a partition. The error strings are empty if it is healthy.

    `waiting` counts pending requests, `outbox` undelivered messages, and `aside` dead letters. On the leader, `per_s`
    is replies per second and `slow_ms` is the 99th percentile of write latency.
    """

    service: str
    partition: int
    leads: bool
    term: int
    position: int
    waiting: int = 0
    outbox: int = 0
    aside: int = 0
    per_s: int = 0
    slow_ms: int = 0
    stopped: str = ""
    cant_write: str = ""
    cant_save: str = ""
    only_shows: bool = False

    @property
    def log(self) -> str:
        """The name of the partition's log: `service/partition`."""
        return f"{self.service}/{self.partition}"


class NodeNote(msgspec.Struct, frozen=True):
    """A node's status report. `writes` and `slow_ms` have one point per `SLOT_S` seconds, up to `slot`.

    The polling node sets `silent_s` to how long this node has not responded. If it is set, the other fields are from
    the node's last report. `adding` are the logs that it has yet to load, and `surplus` those that it will drop.
    """

    name: str
    url: str = ""
    is_drained: bool = False
    began_ns: int = 0
    disk_bytes: int = 0
    disk_free: int = 0
    partitions: Sequence[PartitionNote] = ()
    dead_letters: Mapping[str, int] = {}
    slot: int = 0
    writes: Sequence[int] = ()
    slow_ms: Sequence[int] = ()
    silent_s: int = 0
    region: str = ""
    warnings: Sequence[str] = ()
    adding: Sequence[str] = ()
    surplus: Sequence[str] = ()
    is_emptied: bool = False
    has_events: bool = False
    node: str = ""
    """The name of its node, if this is the report of one of a node's `workers`."""
    workers: int = 1
    contention: Sequence[tuple[str, str, str, str, int]] = ()
    """The result of `observability.metrics.contention_samples`."""
    attention: Sequence[AttentionEntry] = ()
    """The entries behind `warnings`."""
    notices: Sequence[AttentionEntry] = ()
    """The entries that are shown, but need no attention."""
    release: str = UNREPORTED_RELEASE
    """Its release of Ropewalk. It is empty if the node has been silent since this one started."""


def merge_worker_notes(notes: Sequence[NodeNote]) -> list[NodeNote]:
    """Return one report for each node, with those of its workers combined."""
    nodes: dict[str, list[NodeNote]] = {}
    for note in notes:
        nodes.setdefault(note.node or note.name, []).append(note)
    return [_merged(name, workers) if workers[0].node else workers[-1] for name, workers in nodes.items()]


def _merged(name: str, workers: Sequence[NodeNote]) -> NodeNote:
    warnings = list(dict.fromkeys(warning for each in workers for warning in each.warnings))
    if len(workers) < workers[0].workers:
        warnings.append(f"Only {len(workers)} of the {workers[0].workers} workers of {name} answer. See its log.")
    # The charts end now, and may begin at different times.
    writes = zip_longest(*[reversed(each.writes) for each in workers], fillvalue=0)
    slow_ms = zip_longest(*[reversed(each.slow_ms) for each in workers], fillvalue=0)
    return msgspec.structs.replace(
        workers[0],
        name=name,
        node="",
        is_drained=all(each.is_drained for each in workers),
        partitions=[partition for each in workers for partition in each.partitions],
        dead_letters={endpoint: count for each in workers for endpoint, count in each.dead_letters.items()},
        writes=[*map(sum, writes)][::-1],
        slow_ms=[*map(max, slow_ms)][::-1],
        warnings=warnings,
        attention=distinct_entries(entry for each in workers for entry in each.attention),
        notices=distinct_entries(entry for each in workers for entry in each.notices),
        contention=[sample for each in workers for sample in each.contention],
        adding=[log for each in workers for log in each.adding],
        surplus=[log for each in workers for log in each.surplus],
        is_emptied=all(each.is_emptied for each in workers),
        has_events=any(each.has_events for each in workers),
    )


class Copy(msgspec.Struct, frozen=True):
    """One node's replica of a partition. `silent` means that the node is not responding."""

    node: str
    leads: bool
    behind: int
    silent: bool
    trouble: str
    is_surplus: bool = False

    @property
    def is_up_to_date(self) -> bool:
        """True if it could lead the partition now."""
        return not (self.silent or self.trouble or self.behind > BEHIND_RECORDS)


class PartitionView(msgspec.Struct, frozen=True):
    """A partition and its replicas, sorted by node name. `leader` is empty if it has no leader.

    `wanted` is the number of replicas that it should have, or 0 if every node has it. `adding` are the nodes that
    have yet to load one.
    """

    service: str
    partition: int
    leader: str
    position: int
    waiting: int
    outbox: int
    aside: int
    per_s: int
    slow_ms: int
    trouble: str
    copies: Sequence[Copy]
    wanted: int = 0
    adding: Sequence[str] = ()

    @property
    def working(self) -> int:
        """The number of replicas that run, even if they lag."""
        return sum(not (each.silent or each.trouble) for each in self.copies)

    @property
    def is_short(self) -> bool:
        """True if it has fewer working replicas than it should."""
        return self.working < self.wanted

    @property
    def log(self) -> str:
        """The name of the partition's log: `service/partition`."""
        return f"{self.service}/{self.partition}"

    @property
    def up_to_date(self) -> int:
        """The number of healthy, caught-up replicas, any of which could become the leader now."""
        return sum(each.is_up_to_date for each in self.copies)


class ServiceView(msgspec.Struct, frozen=True):
    """A service and its partitions."""

    name: str
    partitions: Sequence[PartitionView]

    @property
    def per_s(self) -> int:
        """Replies per second, summed over all partitions."""
        return sum(each.per_s for each in self.partitions)

    @property
    def slow_ms(self) -> int:
        """The 99th percentile of write latency in the slowest partition."""
        return max([each.slow_ms for each in self.partitions], default=0)

    @property
    def waiting(self) -> int:
        """The number of pending requests."""
        return sum(each.waiting for each in self.partitions)


class Picture(msgspec.Struct, frozen=True, dict=True):
    """A snapshot of the cluster: all nodes, sorted by name. `asked` is the node that collected it.

    `placement` has all logs, each with the nodes that should have it, if replicas are placed at all.
    """

    asked: str
    time_ns: int
    nodes: Sequence[NodeNote]
    placement: Mapping[str, Sequence[str]] = {}

    @cached_property
    def is_spread(self) -> bool:
        """True if nodes are meant to lack partitions. By default that begins with the fourth node."""
        placed = [names for names in self.placement.values() if names]
        everybody = {name for names in placed for name in names}
        if placed:
            everybody |= {node.name for node in self.nodes if not node.silent_s and not node.partitions}
        return any(len(names) < len(everybody) for names in placed) or any(
            node.is_emptied or node.surplus for node in self.nodes
        )

    @cached_property
    def services(self) -> list[ServiceView]:
        """All services with their partitions, sorted by name. That includes partitions that no node reports."""
        notes: dict[str, dict[int, list[tuple[NodeNote, PartitionNote]]]] = {}
        for log in self.placement:
            service, _, number = log.rpartition("/")
            notes.setdefault(service, {})[int(number)] = []
        adding: dict[str, list[str]] = {}
        for node in self.nodes:
            for each in node.partitions:
                notes.setdefault(each.service, {}).setdefault(each.partition, []).append((node, each))
            for log in () if node.silent_s else node.adding:
                adding.setdefault(log, []).append(node.name)

        def view(service: str, number: int) -> PartitionView:
            found = _partition(service, number, notes[service][number])
            wanted = len(self.placement.get(found.log, ())) if self.is_spread else 0
            return msgspec.structs.replace(found, wanted=wanted, adding=adding.get(found.log, ()))

        return [ServiceView(name, [view(name, number) for number in sorted(notes[name])]) for name in sorted(notes)]


def _partition(service: str, number: int, there: Sequence[tuple[NodeNote, PartitionNote]]) -> PartitionView:
    """Combine the nodes' reports on one partition into a view of it."""
    answering = [each for node, each in there if not node.silent_s]
    # One whose lead was taken over notices with its next record.
    term = max([each.term for each in answering if each.leads], default=-1)
    leads = {node.name: each for node, each in there if each.leads and each.term == term and not node.silent_s}
    newest = max([each.position for _, each in there], default=0)
    [*_, (leader, led)] = [("", PartitionNote(service, number, leads=False, term=0, position=newest)), *leads.items()]
    copies = [
        Copy(
            node.name,
            leads=node.name == leader,
            behind=newest - each.position,
            silent=bool(node.silent_s),
            trouble=each.stopped or each.cant_write,
            is_surplus=each.log in node.surplus,
        )
        for node, each in there
    ]
    if leader:
        trouble = led.cant_write
    else:
        trouble = (
            next((each.stopped for each in answering if each.stopped), "")
            or "No node leads it. Start the nodes that are down."
        )
    return PartitionView(
        service, number, leader, newest, led.waiting, led.outbox, led.aside, led.per_s, led.slow_ms, trouble, copies
    )


def in_the_way(picture: Picture, name: str) -> list[str]:
    """Return the partitions that would have no quorum or no eligible leader if the named node stopped."""
    partitions = [each for service in picture.services for each in service.partitions]
    held = [each for each in partitions if any(copy.node == name for copy in each.copies)]
    drained = {node.name for node in picture.nodes if node.is_drained}
    return [each.log for each in held if not _goes_on_without(each, name, drained=drained)]


def _goes_on_without(partition: PartitionView, name: str, *, drained: set[str]) -> bool:
    well = [each for each in partition.copies if each.node != name and each.is_up_to_date]
    majority = len(partition.copies) // 2 + 1
    return len(well) >= majority and any(each.node not in drained for each in well)


def changes_of(seen: Seen, picture: Picture) -> tuple[Seen, list[str]]:
    """Compare the cluster with its last seen state. Return the new state, and a sentence for each change."""
    changes: list[str] = []
    nodes: dict[str, SeenNode] = {}
    for node in picture.nodes:
        before = seen.nodes.get(node.name)
        silent_ns = picture.time_ns - node.silent_s * 10**9 if node.silent_s else 0
        if before is None:
            changes += [f"{node.name} has started"] if seen.nodes else []
        elif silent_ns and not before.silent_ns:
            changes.append(f"{node.name} has stopped" if before.is_drained else f"{node.name} stopped answering")
        elif before.silent_ns and not silent_ns:
            changes.append(f"{node.name} is back")
        if before is not None and before.silent_ns and silent_ns:
            silent_ns = before.silent_ns
        nodes[node.name] = SeenNode(node.url, node.is_drained, silent_ns)
    # Who left in order is not listed any more.
    changes += [
        f"{name} has stopped" for name, before in seen.nodes.items() if name not in nodes and not before.silent_ns
    ]
    leads = {each.log: each.leader for service in picture.services for each in service.partitions if each.leader}
    moved: dict[str, list[str]] = {}
    for log, leader in leads.items():
        if seen.leads.get(log, leader) != leader:
            moved.setdefault(seen.leads[log], []).append(log)
    for old, logs in moved.items():
        new = sorted({leads[log] for log in logs})
        what = f"{len(logs)} partitions" if len(logs) > 1 else logs[0]
        changes.append(f"{listed(new)} now {'lead' if len(new) > 1 else 'leads'} {what} instead of {old}")
    # A partition without a leader had the last one.
    return Seen(nodes, {**{log: old for log, old in seen.leads.items() if log not in leads}, **leads}), changes


def listed(names: Sequence[str]) -> str:
    """Join names in English style: `a, b and c`."""
    return " and ".join([*filter(None, [", ".join(names[:-1])]), *names[-1:]])
