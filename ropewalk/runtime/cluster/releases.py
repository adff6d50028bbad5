"""The rules by which releases of one app share its partitions, while their schemas differ.

    situation                                     rule
    one schema leads all partitions               it keeps them, and its nodes take over first
    leaders have different schemas                all partitions go to the schema whose nodes started last
    that schema has no replica of a partition     one of its nodes adds one
    only outdated nodes are left                  they resume, unless their code is refused

With `lead_on_traffic`, a "schema" covers the code too, and these rules are added:

    a release claims the lead from older ones     all partitions go to it
    a release is newer than the leaders'          its nodes add all replicas, and resume outdated ones
    the leading release is gone                   the newest that has led takes over first
    only a superseded release gets commands       it counts as the newest, and claims the lead
    that release leads all partitions             the one that it has displaced counts as the newest again

Each node applies them to its own view of the members. `ropewalk.runtime.cluster.rollout` does the I/O.

Promise:    nodes with the same view choose the same schema, and a handover to it doesn't change that choice.
Pure:       no I/O, clock or randomness.
Checked by: tests/app/state_machine/deploys/test_overlapping_deploys.py
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

import msgspec

from ropewalk.core.machine import Program
from ropewalk.core.placement import score


class AppRelease(msgspec.Struct, frozen=True):
    """The code of an app in a process that started at `started_ns`.

    - `schema`: a checksum of its tables, indexes and migrations.
    - `is_stored`: the data of one of its replicas has that schema.
    - `is_outdated`: other code has changed a partition, and this process only forwards that partition's calls.
    - `refusal`: why this code can't start on a partition's data.

    The rest is for a process that `leads_on_traffic`, whose `started_ns` is that of its whole release.

    - `promoted_ns`: the release counts as started then, since the lead was moved to it.
    - `is_pinned`: an operator has moved the lead, so traffic doesn't move it back.
    - `displaces`: the schema from which traffic has moved the lead back.
    - `busy_periods`: a count that grows while commands arrive here during an overlap. None in other processes.
    - `is_claiming`: a call waits here until the release leads.
    - `has_led`: this process has seen its release lead.
    - `queues`: the queues whose jobs it runs.
    """

    schema: str
    started_ns: int
    is_stored: bool = False
    is_outdated: bool = False
    refusal: str = ""
    leads_on_traffic: bool = False
    promoted_ns: int = 0
    is_claiming: bool = False
    has_led: bool = False
    queues: Sequence[str] = ()
    is_pinned: bool = False
    displaces: str = ""
    busy_periods: int | None = None

    @property
    def precedence(self) -> int:
        """The order in which releases succeed one that is gone, highest first."""
        return self.started_ns if self.has_led else 0

    @property
    def is_ruled_out(self) -> bool:
        """True if it can't lead a partition while other code does."""
        return bool(self.refusal) if self.leads_on_traffic else self.is_outdated


class AppProcess(NamedTuple):
    """A process that runs an app, with the logs of its working `replicas`, and the `terms` of those that it leads."""

    name: str
    node: str
    release: AppRelease | None
    is_drained: bool
    replicas: frozenset[str]
    outdated_replicas: frozenset[str]
    terms: Mapping[str, int]
    programs: Mapping[str, Program] = {}
    """The versions of the records that each replica would write."""


class Releases:
    """The living processes of an app that has the partitions `logs`, as the process `own` sees them."""

    def __init__(self, logs: Iterable[str], own: AppProcess, others: Iterable[AppProcess]) -> None:
        self._logs = [*logs]
        self._own = own
        self._processes = [own, *others]
        self._releases = {each.name: each.release for each in self._processes if each.release}
        self.schema = self._releases[own.name].schema
        self._leaders = {log: leader for log in self._logs if (leader := self._leader_of(log))}

    @property
    def overlap(self) -> bool:
        """True if processes have different schemas, or one is outdated."""
        return any(each.schema != self.schema or each.is_outdated for each in self._releases.values())

    @property
    def leaderless(self) -> list[str]:
        """The partitions that no process leads."""
        return [log for log in self._logs if log not in self._leaders]

    @property
    def incoming(self) -> str | None:
        """The schema that all partitions must go to, or None unless their leaders differ, or one claims them."""
        leading = self._leading
        if len(self._claiming) == 1:
            leading |= {each for each in self._claiming if self._since_ns(each) > self.leading_since_ns}
        if len(leading) < 2:
            return None
        return max(leading & self._schemas_of(self._undrained), key=self._rank, default=None)

    @property
    def newer(self) -> list[str]:
        """The processes with another schema that lead, or could."""
        leaders = {each.name for each in self._leaders.values()}
        others = {name: each for name, each in self._releases.items() if each.schema != self.schema}
        own = self._precedence(self.schema)
        return [
            name
            for name, each in others.items()
            if name in leaders or not each.is_outdated or (each.precedence > own and not each.refusal)
        ]

    @property
    def refusal(self) -> str:
        """Why no process can lead one of the partitions, or an empty text."""
        refusals = self._refusals
        if self._schemas_of(self._processes) - refusals.keys() or not any(map(self._is_orphan, self.leaderless)):
            return ""
        return refusals[self.schema]

    @property
    def replicas_to_add(self) -> list[str]:
        """The partitions that this process's node must be able to lead, wherever they are placed."""
        schemas = self._schemas_of(self._undrained) - self._refusals.keys()
        incoming = self.incoming
        if incoming is not None:
            logs = self._logs
        else:
            logs = [*filter(self._is_orphan, self.leaderless)]
            preferred = schemas & self._leading
            incoming = max(preferred or schemas, key=self._rank, default=None)
        return self.share_of_missing(logs) if incoming == self.schema else []

    def share_of_missing(self, logs: Iterable[str]) -> list[str]:
        """Return this node's share of the partitions of which no process with its schema has a replica."""
        peers = self._peers
        if not peers:
            return []
        held = {log for each in peers for log in each.replicas | each.outdated_replicas}
        missing = [log for log in logs if log not in held]
        return [
            log for log in missing if min((score(log, each.node), each.node) for each in peers)[1] == self._own.node
        ]

    def is_led_by_own_schema(self, log: str, term: int) -> bool:
        """Return True if a process with this one's schema leads a partition, in `term` or later."""
        leader = self._leaders.get(log)
        return leader is not None and leader.terms[log] >= term and self._schemas_of([leader]) == {self.schema}

    def has_better_successor(self, log: str, *, is_new: bool) -> bool:
        """Return True if a process with another schema should take over first. Any can begin a log that `is_new`."""
        # The leader counts too, so that a short stall starts no deploy.
        successors = [each for each in self._undrained if is_new or log in each.replicas]
        return any(self._fit(each) > self._fit(self.schema) for each in self._schemas_of(successors))

    # With `lead_on_traffic`.

    @property
    def since_ns(self) -> int:
        """The time by which this process's release is ordered."""
        return self._since_ns(self.schema)

    @property
    def leading_since_ns(self) -> int:
        """The `since_ns` of the newest release that leads a partition, or 0."""
        return max(map(self._since_ns, self._leading), default=0)

    @property
    def last_promoted(self) -> AppRelease:
        """The report with the latest `promoted_ns` in this process's release."""
        return self._last_promoted(self.schema)

    @property
    def newest_leading(self) -> str:
        """The schema of the newest release that leads a partition, or an empty text."""
        return max(self._leading, key=self._since_ns, default="")

    @property
    def newer_traffic(self) -> Mapping[str, int] | None:
        """The `busy_periods` of the newer releases' processes, or None if traffic can't take the lead from them."""
        newer = {name: each for name, each in self._releases.items() if self._is_newer(each.schema)}
        periods = {name: each.busy_periods for name, each in newer.items() if each.busy_periods is not None}
        if not self.is_superseded or len(periods) < len(newer) or self._last_promoted(self.newest_leading).is_pinned:
            return None
        return periods

    @property
    def is_displaced(self) -> bool:
        """True if traffic has moved the lead of all partitions from this process's release back to an earlier one."""
        if len(self._leading) != 1 or self.leaderless or self._claiming - {self.schema}:
            return False
        return self._last_promoted(self.newest_leading).displaces == self.schema

    @property
    def is_leading(self) -> bool:
        """True if this process's release leads partitions, and no other does."""
        return bool(self._leaders) and self._leading <= {self.schema}

    @property
    def is_superseded(self) -> bool:
        """True if a newer release leads a partition."""
        return any(map(self._is_newer, self._leading))

    @property
    def is_next(self) -> bool:
        """True if older releases lead partitions, and no newer one does."""
        return bool(self._leading - {self.schema}) and not self.is_superseded

    @property
    def has_other_claim(self) -> bool:
        """True if another release claims the lead."""
        return bool(self._claiming - {self.schema})

    @property
    def has_newer_claim(self) -> bool:
        """True if a newer release claims the lead."""
        return any(map(self._is_newer, self._claiming))

    @property
    def obstacle(self) -> str:
        """Why this process's release can't take the lead, or an empty text."""
        if not self._peers:
            return "All of its nodes are drained."
        if any(map(self._needs_older_program, self._logs)):
            return "The leaders run an earlier release of Ropewalk, which couldn't read its records."
        return self._refusals.get(self.schema, "")

    @property
    def queues_of_newer_leaders(self) -> frozenset[str]:
        """The queues whose jobs a newer release runs, if that leads."""
        releases = [each.release for each in self._undrained if each.release]
        newer = [*filter(self._is_newer, self._leading)]
        return frozenset(queue for each in releases if each.schema in newer for queue in each.queues)

    def successors(self, logs: Iterable[str]) -> dict[str, str]:
        """Return a process of this release for each partition that another leads, or "" if none can lead it."""
        successors = {}
        for log in logs:
            leader = self._leader_of(log)
            if leader is not None and self._schemas_of([leader]) - {self.schema}:
                able = [(score(log, each.node), each.name) for each in self._peers if log in each.replicas]
                successors[log] = min(able)[1] if able and not self._needs_older_program(log) else ""
        return successors

    def _needs_older_program(self, log: str) -> bool:
        leader = self._leader_of(log)
        programs = [each.programs[log] for each in self._peers if log in each.programs]
        return leader is not None and any(each.is_newer_than(leader.programs[log]) for each in programs)

    def _last_promoted(self, schema: str) -> AppRelease:
        return max(self._releases_with(schema), key=lambda each: each.promoted_ns)

    def _is_newer(self, schema: str) -> bool:
        return (self._since_ns(schema), schema) > (self.since_ns, self.schema)

    @property
    def _claiming(self) -> set[str]:
        return {each.schema for each in self._releases.values() if each.is_claiming}

    # For all rules.

    def _leader_of(self, log: str) -> AppProcess | None:
        # A deposed leader may not know yet, so the highest term counts.
        by_term = {each.terms[log]: each for each in self._processes if log in each.terms}
        return by_term[max(by_term)] if by_term else None

    @property
    def _leading(self) -> set[str]:
        return self._schemas_of(self._leaders.values())

    @property
    def _peers(self) -> list[AppProcess]:
        return [each for each in self._undrained if each.release and each.release.schema == self.schema]

    @property
    def _undrained(self) -> list[AppProcess]:
        return [each for each in self._processes if not each.is_drained]

    @property
    def _refusals(self) -> dict[str, str]:
        return {each.schema: each.refusal for each in self._releases.values() if each.refusal}

    def _is_orphan(self, log: str) -> bool:
        return not any(log in each.replicas for each in self._processes)

    def _schemas_of(self, processes: Iterable[AppProcess]) -> set[str]:
        return {each.release.schema for each in processes if each.release}

    def _releases_with(self, schema: str) -> list[AppRelease]:
        return [each for each in self._releases.values() if each.schema == schema]

    def _since_ns(self, schema: str) -> int:
        releases = self._releases_with(schema)
        return max(min(each.started_ns for each in releases), *(each.promoted_ns for each in releases))

    def _precedence(self, schema: str) -> int:
        return max(each.precedence for each in self._releases_with(schema))

    def _fit(self, schema: str) -> tuple[bool, bool, int]:
        releases = self._releases_with(schema)
        is_stored = any(each.is_stored for each in releases)
        return is_stored, not any(each.is_outdated for each in releases), self._precedence(schema)

    def _rank(self, schema: str) -> tuple[bool, int, str]:
        """Order schemas by their first start, which gives the direction of a rollback too. Outdated ones are last."""
        return not any(each.is_ruled_out for each in self._releases_with(schema)), self._since_ns(schema), schema
