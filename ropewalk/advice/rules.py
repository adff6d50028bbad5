"""The advisor's rules, each with a condition, a recommendation, a reason and a source.

Within a group, the first matching rule decides. In `PLACEMENT` and `PARTITIONS`, every match is a separate reason.
`PLACEMENT` decides whether to distribute at all, by what one relational server can do, whatever Ropewalk needs.

Reasons are templates: `{value}` is the workload's number, and `{limit}` the threshold.
`{pause}`, `{loss}`, `{restore}` and `{archive}` are durations with their units.

Checked by: tests/advice/test_rules.py
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from ropewalk.advice.capacity_model import predicted
from ropewalk.advice.profile import Profile
from ropewalk.advice.sizing import DATA_GB_MAX as DATA_GB_MAX
from ropewalk.advice.sizing import (
    Load,
    Size,
    app_code_ms,
    fits,
    partition_demand,
    partition_writes_per_s,
    queued_writes_per_s,
    request_ms,
    smallest_size,
)
from ropewalk.advice.workload import Operation, Workload

MEASURED: Final = ""
"""Placeholder source for a rule whose threshold was measured. The profile supplies the citation."""

_RULE_OF_THUMB = "assumed: a rule of thumb for PostgreSQL or MySQL with small transactions"
_FAULT_TESTS = "Ropewalk's fault tests: see its guide to clusters"
_RESERVATIONS = "https://shopify.engineering/scaling-inventory-reservations"
_MODELS = "https://jepsen.io/consistency"
_OWN_WRITES = "https://jepsen.io/consistency/models/read-your-writes"
_VIEWS = "https://www.redditinc.com/blog/view-counting-at-reddit/"
_ONE_WRITER = "https://qloudblog.com/posts/scaling-postgresql-to-power-800-million-chatgpt-users"
_TWO_CENTRES = (
    "https://techblog.wikimedia.org/2023/05/08/around-the-world-how-wikipedia-became-a-multi-datacenter-deployment/"
)
_WHY_DISTRIBUTED = "https://brooker.co.za/blog/2020/01/02/why-distributed.html"
_STANDBY = "https://docs.amazonaws.cn/en_us/AmazonRDS/latest/UserGuide/Concepts.MultiAZ.Failover.md"
_ONE_POSTGRESQL = "https://www.dbos.dev/blog/benchmarking-workflow-execution-scalability-on-postgres"
_SHARDING = "https://www.notion.so/blog/sharding-postgres-at-notion"
_50_TB = "https://www.adyen.com/blog/updating-a-50-terabyte-postgresql-database"
_RENT = "https://world.hey.com/dhh/why-we-re-leaving-the-cloud-654b47e0"
_LARGE_SERVER = "https://blog.expensify.com/2018/01/08/scaling-sqlite-to-4m-qps-on-a-single-server/"
_AGREEMENT = "https://aws.amazon.com/compute/sla/historical/"
_SYNCHRONOUS = "https://postgrespro.com/list/thread-id/2505010"
_CUT_LINK = "https://byu-se.github.io/idb/incidents/13.html"
_REPLICAS = "https://docs.nats.io/nats-concepts/jetstream"
_TASK_QUEUE = "https://hatchet.run/blog/durable-execution"
_AVAILABLE = "https://amplab.cs.berkeley.edu/publication/highly-available-transactions-virtues-and-limitations/"
_STRONG_COSTS = "https://docs.microsoft.com/bs-latn-ba/azure/cosmos-db/consistency-levels-tradeoffs"

RELATIONAL_WRITES_PER_S: Final = 10_000
"""The writes a second to plan for one relational server. Its reads scale with replicas and caches."""

CACHED_READS_PER_S: Final = 2_000
"""The read rate from which a cache is considered: up to half of one process."""

COPIED_GB_PER_S: Final = 0.1
"""The assumed speed of a backup or a restore."""

BACKUP_S_MIN: Final = 300
"""The shortest practical time between full backups."""

ARCHIVE_LOSS_S: Final = 2
"""The writes to plan on losing with an archive. It uploads twice a second, and S3 may take a second more."""

LARGER_MAX: Final = 2
"""How many times today's server a larger one is assumed to carry, if the workload states no write rate."""

FULL_YEARS: Final = 2
"""How many years the advice looks ahead. Sharding a server takes about one."""

PEAK_RENTED: Final = 5
"""The peak-to-mean load ratio from which to rent: self-hosted capacity would be 80 % idle."""

STEADY_PEOPLE: Final = 2
"""Minimum database staff for self-hosting: one person can't always be on call."""

BACKUP_S: Final = 3_600
"""The least time in which a person notices a lost machine, replaces it and restores a backup."""

STANDBY_S: Final = 120
"""Failover time of a managed standby, which takes 60 to 120 seconds."""

ELECTION_S: Final = 5
"""Time for three replicas to elect a new leader, even if several processes die together."""

HOME_FAILOVER_S: Final = 10
"""The longest pause when a home region is lost, which led both the partitions and their logs."""

FAST_FAILOVER_S: Final = 2
"""The usual bound of that pause with `--fast-failover`, if the home's processes end. A frozen home takes longer."""

SPANNING_COMMITS: Final = 3
"""The consecutive commits of a write across partitions: it asks for locks, gets them, and commits."""

NEAR: Final = 1.3
"""A value within 30 % of a threshold is too close to call, since the threshold is uncertain too."""


class Case(NamedTuple):
    """The input to a rule. Only the consistency rules use `operation`."""

    workload: Workload
    profile: Profile
    operation: Operation = Operation("")

    @property
    def strong(self) -> list[str]:
        """Return the sorted names of the operations that need strong consistency."""
        return sorted(each.name for each in self.workload.operations if is_strong(self._replace(operation=each)))

    @property
    def hottest_per_s(self) -> float:
        """Return the busiest key's writes per second."""
        return self.workload.hottest_key * self.workload.writes_per_s

    @property
    def used_soon(self) -> float:
        """Return today's server's projected utilisation in two years, where 1 is full."""
        return self.workload.server_used * self.workload.growth**FULL_YEARS

    @property
    def unmergeable(self) -> list[str]:
        """Return the sorted names of the operations that two sites can't both accept and merge later."""
        return sorted(each.name for each in self.workload.operations if each.checks or not each.merges)

    @property
    def has_sites(self) -> bool:
        """Return whether several places must accept writes, and every operation allows merging later."""
        return (self.workload.write_pause_s == 0 or self.workload.write_regions > 1) and not self.unmergeable

    @property
    def is_stretched(self) -> bool:
        """Return whether one cluster must span three regions, to survive the loss of one."""
        return bool(self.workload.survive_region_loss) and not (self.has_sites or self.is_restorable)

    @property
    def deployments(self) -> int:
        """Return the number of separate machines or clusters that share the load."""
        return 1 if self.is_stretched else self.workload.write_regions

    @property
    def region_ms(self) -> float:
        """Return the round trip between regions."""
        return self.workload.region_ms or self.profile.region_ms

    @property
    def code_ms(self) -> float:
        """Return the processor time of a write's own code: by default a small app's. Sites can't run an app."""
        return self.workload.code_ms or (0 if self.has_sites else app_code_ms(self.profile))

    @property
    def call_ms(self) -> float:
        """Return the processor time of a write's HTTP request and own code."""
        return request_ms(self.profile) + self.code_ms

    @property
    def commits(self) -> int:
        """Return the number of consecutive commits of a write at the 99th percentile."""
        return SPANNING_COMMITS if self.load().spanning_share * (1 - 1 / self.size.partitions) >= 0.01 else 1

    @property
    def region_trips(self) -> int:
        """Return such a write's round trips between regions: one for each commit, and one to reach the home."""
        return self.commits + (self.workload.write_regions > 1) if self.is_stretched else 0

    @property
    def write_ms(self) -> float:
        """Return the 99th percentile of a write that doesn't queue."""
        local_ms = predicted(self.profile, copies=self.size.copies, request_ms=self.call_ms)[0].p99_ms
        return local_ms + (self.commits - 1) * max(0, local_ms - self.call_ms) + self.region_trips * self.region_ms

    @property
    def fast_failover_write_ms(self) -> float:
        """Return `write_ms` for a home with fast failover, where each commit takes a second round trip."""
        return self.write_ms + self.commits * self.region_ms

    @property
    def backup_s(self) -> float:
        """Return the shortest time between backups, which then run at most half of the time."""
        return max(BACKUP_S_MIN, 2 * self.workload.data_gb / COPIED_GB_PER_S)

    @property
    def restore_s(self) -> float:
        """Return how long writes stop if a single machine is lost."""
        return max(BACKUP_S, self.backup_s)

    @property
    def outgrows_server(self) -> bool:
        """Return whether today's server is the only evidence of the load, and a larger one would not be enough."""
        return "writes_per_s" in self.workload.assumed and self.used_soon > LARGER_MAX

    @property
    def is_restorable(self) -> bool:
        """Return whether a restore from an archive meets the allowed pause and loss."""
        return self.workload.write_pause_s >= self.restore_s and self.workload.loss_s >= ARCHIVE_LOSS_S

    @property
    def needs_archive(self) -> bool:
        """Return whether the design relies on a restore, after the loss of its only machine or of its region."""
        if self.has_sites or self.is_stretched:
            return False
        return self.size.nodes == 1 or bool(self.workload.survive_region_loss)

    @property
    def is_replicated(self) -> bool:
        """Return whether the workload needs three copies for another reason than its load."""
        workload = self.workload
        if self.has_sites:
            # The other sites are its copies. Only a stated bound on loss calls for more.
            loses_too_much = "loss_s" not in workload.assumed and workload.loss_s < self.backup_s
            return workload.write_pause_s < self.restore_s or loses_too_much
        return not self.is_restorable or workload.write_regions > 1 or self.outgrows_server

    @property
    def is_cacheable(self) -> bool:
        """Return whether some reads may be stale: those of an eventual operation, or any if nothing is at stake."""
        operations = self.workload.operations
        levels = {first(CONSISTENCY, self._replace(operation=each)).advice for each in operations}
        return "eventual" in levels or not any(each.is_critical for each in operations)

    def load(self, *, is_cached: bool = True) -> Load:
        """Return one region's share of the load. A site also stores and applies what the other sites write."""
        workload = self.workload
        writes, reads = workload.writes_per_s / self.deployments, workload.reads_per_s / self.deployments
        is_all_strong = len(self.strong) == len(workload.operations)
        if is_cached and self.is_cacheable:
            # A cache is worth its trouble only for many reads, and more reads than writes.
            reads = max(min(reads, max(CACHED_READS_PER_S, writes)), reads * (1 - workload.cache_hit))
        if self.has_sites:
            return Load(
                writes,
                reads,
                workload.data_gb,
                merged_per_s=workload.writes_per_s - writes,
                is_site=True,
                code_ms=self.code_ms,
                job_share=workload.job_share,
                workflow_share=workload.workflow_share,
            )
        return Load(
            writes,
            reads,
            workload.data_gb / self.deployments,
            reads_need_leader=is_all_strong,
            code_ms=self.code_ms,
            spanning_share=workload.spanning_share,
            job_share=workload.job_share,
            workflow_share=workload.workflow_share,
            has_home=self.is_stretched,
            is_outgrown=self.outgrows_server,
        )

    @property
    def size(self) -> Size:
        """Return the simplest size of each region's machine or cluster."""
        least = 2 if self.outgrows_server else 1
        return smallest_size(self.load(), self.profile, is_replicated=self.is_replicated, partitions_min=least)

    @property
    def needs_cache(self) -> bool:
        """Return whether the design relies on a cache to answer reads."""
        return self.load() != self.load(is_cached=False) and not fits(
            self.load(is_cached=False), self.size, self.profile
        )

    @property
    def partitioned_for(self) -> str:
        """Return "writes" or "reads" if their rate needs several partitions in a cluster, else ""."""
        size = self.size
        writes, reads = partition_demand(self.load(), self.profile, size.copies)
        if size.nodes == 1 or writes + reads <= 1:
            return ""
        return "writes" if writes >= reads else "reads"

    @property
    def partition_per_s(self) -> float:
        """Return the writes a second to plan for one partition."""
        return partition_writes_per_s(self.profile, self.size.copies, self.code_ms)


class Rule(NamedTuple):
    """A row of a rule table: a condition, a recommendation, a reason and a source."""

    name: str
    holds: Callable[[Case], bool]
    advice: str
    reason: str
    source: str
    value: Callable[[Case], float] | None = None
    limit: Callable[[Case], float] | None = None


def is_strong(case: Case) -> bool:
    """Return whether the case's operation needs strong consistency."""
    return first(CONSISTENCY, case).advice == "strong"


def first(rules: Sequence[Rule], case: Case) -> Rule:
    """Return the first rule whose condition the case meets."""
    return next(rule for rule in rules if rule.holds(case))


CONSISTENCY: Final = (
    Rule(
        "C1",
        lambda case: case.operation.checks,
        "strong",
        "It checks a value. Two places that check at the same time would both say yes.",
        _RESERVATIONS,
    ),
    Rule(
        "C2",
        lambda case: case.operation.harm in ("money", "safety", "law") and not case.operation.merges,
        "strong",
        "A wrong value does serious harm, and no program can merge two changes. A person would find it too late.",
        _AVAILABLE,
    ),
    Rule(
        "C3",
        lambda case: case.operation.follows,
        "causal",
        "Others must not see it before what it follows. That order needs no majority.",
        _MODELS,
    ),
    Rule(
        "C4",
        lambda case: case.operation.own,
        "session",
        "Its author must see it at once. Others may see it later.",
        _OWN_WRITES,
    ),
    Rule(
        "C5",
        lambda _: True,
        "eventual",
        "Nothing asks for more. The nearest copy can answer, even when a link is cut.",
        _VIEWS,
    ),
)

PLACEMENT: Final = (
    Rule(
        "P1",
        lambda case: case.workload.write_regions >= 2,
        "distributed",
        "{value} regions must accept writes without waiting for another, so each needs a server that takes writes.",
        _TWO_CENTRES,
        lambda case: case.workload.write_regions,
        lambda _: 2,
    ),
    Rule(
        "P2",
        lambda case: case.has_sites and case.workload.write_pause_s == 0,
        "distributed",
        "Writes may never stop. Every takeover takes time, so at least two servers must take writes at any moment.",
        _WHY_DISTRIBUTED,
        lambda case: case.workload.write_pause_s,
        lambda _: 0,
    ),
    Rule(
        "P9",
        lambda case: case.is_stretched,
        "distributed",
        "The loss of a region may stop writes for {pause} and lose {loss} of them. No restore is that quick, so "
        "servers in other regions must be ready to take over.",
        _WHY_DISTRIBUTED,
    ),
    Rule(
        "P3",
        lambda case: case.workload.writes_per_s > RELATIONAL_WRITES_PER_S,
        "distributed",
        "One relational server takes about {limit} writes a second, and this workload has {value}.",
        _RULE_OF_THUMB,
        lambda case: case.workload.writes_per_s,
        lambda _: RELATIONAL_WRITES_PER_S,
    ),
    Rule(
        "P4",
        lambda case: case.outgrows_server,
        "distributed",
        "The load reaches {value} times the capacity of today's server within two years, and a larger server is "
        "assumed to carry {limit} times. State writes_per_s for a real sizing.",
        _SHARDING,
        lambda case: case.used_soon,
        lambda _: LARGER_MAX,
    ),
    Rule(
        "P5",
        lambda case: case.load().data_gb > DATA_GB_MAX,
        "distributed",
        "{value} GB in {each} are more than the {limit} GB that one server should hold.",
        _50_TB,
        lambda case: case.load().data_gb,
        lambda _: DATA_GB_MAX,
    ),
)

NOT_DISTRIBUTED: Final = Rule(
    "P6",
    lambda _: True,
    "centralised",
    "One relational server takes about {limit} writes a second, and this workload has {value}. Replicas and caches "
    "can share its reads.",
    _RULE_OF_THUMB,
    lambda case: case.workload.writes_per_s,
    lambda _: RELATIONAL_WRITES_PER_S,
)

PARTITIONS: Final = (
    Rule(
        "P8",
        lambda case: case.partitioned_for == "writes",
        "partitions",
        "One Ropewalk partition sustains {limit} writes a second, less what its reads take, and {each} gets {value}.",
        MEASURED,
        lambda case: case.load().writes_per_s + case.load().merged_per_s,
        lambda case: case.partition_per_s,
    ),
    Rule(
        "P7",
        lambda case: case.partitioned_for == "reads",
        "partitions",
        "{value} reads a second reach {each}. With the writes, that is more than one Ropewalk partition answers.",
        MEASURED,
        lambda case: case.load().reads_per_s,
    ),
)
"""Ropewalk's own limits that call for several partitions. They are no reason to distribute."""

LARGER_SERVER: Final = Rule(
    "S1",
    lambda case: not case.outgrows_server and (case.used_soon > 1 or case.workload.server_used >= 1),
    "a larger server",
    "The load reaches {value} times the capacity of today's server within two years. That calls for a larger "
    "server, and is no reason to divide the data.",
    _LARGE_SERVER,
    lambda case: max(case.used_soon, case.workload.server_used),
    lambda _: 1,
)

COPIES: Final = (
    Rule(
        "F5",
        lambda case: case.has_sites,
        "sites",
        "Each site takes writes on its own, also while the link to the others is cut. Changes are merged later.",
        _MODELS,
        lambda case: case.workload.write_pause_s,
    ),
    Rule(
        "F6",
        lambda case: case.is_stretched,
        "stretched",
        "To survive the loss of a region, a second region must have each write, and a third must break the tie.",
        _REPLICAS,
    ),
    Rule(
        "F4",
        lambda case: case.workload.write_pause_s < ELECTION_S,
        "majority",
        "You allow a pause of {pause}. Three nodes usually fail over within a second, but take 4 to 9 s if several "
        "processes die together.",
        _CUT_LINK,
        lambda case: case.workload.write_pause_s,
        lambda _: ELECTION_S,
    ),
    Rule(
        "F3",
        lambda case: case.workload.write_pause_s < case.restore_s,
        "majority",
        "Writes may stop for {pause}, but replacing a machine and restoring its backup takes about {restore}. Three "
        "nodes fail over within seconds.",
        _CUT_LINK,
        lambda case: case.workload.write_pause_s,
        lambda case: case.restore_s,
    ),
    Rule(
        "F2",
        lambda case: case.workload.loss_s < ARCHIVE_LOSS_S,
        "majority",
        "At most {loss} of writes may be lost with a machine, but an archive may be {archive} behind. On three "
        "nodes, a write is on two disks before it is acknowledged.",
        _REPLICAS,
        lambda case: case.workload.loss_s,
        lambda _: ARCHIVE_LOSS_S,
    ),
    Rule(
        "E5",
        lambda case: case.size.nodes > 1,
        "majority",
        "Several servers take writes, and any of them may fail. So each partition has three copies, of which two "
        "must have a write before it is acknowledged.",
        _REPLICAS,
    ),
    Rule(
        "F1",
        lambda _: True,
        "backups",
        "Writes may stop for {pause}, and {loss} of them may be lost. So a lost machine can be restored from an "
        "archive, which is up to {archive} behind. Try a restore before you rely on it.",
        _AGREEMENT,
        lambda case: case.workload.write_pause_s,
        lambda case: case.restore_s,
    ),
)

HOSTING: Final = (
    Rule(
        "H1",
        lambda case: bool(case.workload.needs),
        "self-hosted",
        "You need what no provider offers: your own choice of {needs}.",
        _LARGE_SERVER,
    ),
    Rule(
        "H2",
        lambda case: case.workload.database_people == 0,
        "managed",
        "Nobody runs databases as part of their job, and somebody must be called at night.",
        _RENT,
        lambda case: case.workload.database_people,
    ),
    Rule(
        "H3",
        lambda case: case.workload.peak_over_mean >= PEAK_RENTED,
        "managed",
        "The peak is {value} times the mean. Machines that are idle most of the time are better rented.",
        _RENT,
        lambda case: case.workload.peak_over_mean,
        lambda _: PEAK_RENTED,
    ),
    Rule(
        "H4",
        lambda case: case.workload.database_people >= STEADY_PEOPLE,
        "self-hosted",
        "The load is steady and {value} people run databases. Rent for a steady load costs more than machines.",
        _RENT,
        lambda case: case.workload.database_people,
        lambda _: STEADY_PEOPLE,
    ),
    Rule(
        "H5",
        lambda _: True,
        "managed",
        "One person can't always be there when a database fails.",
        _RENT,
        lambda case: case.workload.database_people,
        lambda _: STEADY_PEOPLE,
    ),
)

CONTRADICTIONS: Final = (
    Rule(
        "X1",
        lambda case: case.workload.write_pause_s == 0 and bool(case.unmergeable),
        "This design accepts a pause of some seconds. To avoid it, give each site its own share in advance, or make "
        "every operation merge.",
        "Writes may never stop, but {unmergeable} can't be merged later, so it must wait during a failover.",
        _AVAILABLE,
    ),
    Rule(
        "X2",
        lambda case: case.hottest_per_s > case.partition_per_s,
        "Divide the key, for example into a row for each unit.",
        "The busiest key gets {value} writes a second, but its partition sustains only {limit}. More machines "
        "don't help a single key.",
        _RESERVATIONS,
        lambda case: case.hottest_per_s,
        lambda case: case.partition_per_s,
    ),
    Rule(
        "X3",
        lambda case: case.deployments >= 2 and bool(case.strong),
        "This design keeps each key in one region, so only calls from other regions wait.",
        "Several regions take writes, but {strong} must be decided in one place, about {value} ms from the others.",
        _STRONG_COSTS,
        lambda case: case.region_ms,
    ),
    Rule(
        "X4",
        lambda case: (
            case.workload.write_pause_s >= case.restore_s
            and case.workload.loss_s == 0
            # An assumption contradicts nothing.
            and "loss_s" not in case.workload.assumed
        ),
        "Accept the loss of the last seconds, which an archive may lack, or run three nodes.",
        "The pause would allow a single server, but no acknowledged write may be lost, and one disk is one copy.",
        _SYNCHRONOUS,
    ),
    Rule(
        "X5",
        lambda case: not fits(case.load(), case.size, case.profile),
        "Send commands in batches, divide the keys among separate deployments, or use another system.",
        "The load is too much even for the design below, the largest of its kind: {largest}.",
        MEASURED,
    ),
    Rule(
        "X6",
        lambda case: case.is_stretched and case.workload.write_regions > 1,
        "This design waits. With survive_region_loss = false, each region keeps its own keys.",
        "Regions should write without waiting, but a write survives a region's loss only if another has it.",
        _STRONG_COSTS,
    ),
    Rule(
        "X7",
        lambda case: (
            case.has_sites
            and case.workload.survive_region_loss
            and case.workload.loss_s == 0
            and "survive_region_loss" not in case.workload.assumed
        ),
        "Allow some loss, or allow a pause and write in one region.",
        "No write may be lost with a region, but a site acknowledges writes before it sends them.",
        _AVAILABLE,
    ),
    Rule(
        "X8",
        lambda case: 0 < case.workload.latency_ms < case.write_ms,
        "Raise latency_ms, or shorten that wait.",
        "A write may take {limit} ms, but needs about {value} ms, mostly for {slowest}.",
        MEASURED,
        lambda case: case.write_ms,
        lambda case: case.workload.latency_ms,
    ),
    Rule(
        "X9",
        lambda case: case.load().writes_per_s > queued_writes_per_s(case.load(), case.profile),
        "Enqueue commands instead, let one job handle many writes, or give several queues a partition each.",
        "Jobs and workflows pass through one partition, which sustains {limit} of these writes a second, not "
        "{value}. More machines don't help one queue.",
        MEASURED,
        lambda case: case.load().writes_per_s,
        lambda case: queued_writes_per_s(case.load(), case.profile),
    ),
    Rule(
        "X10",
        lambda case: case.is_stretched and 0 < case.workload.write_pause_s < HOME_FAILOVER_S,
        f"Allow that pause, or set the home with --fast-failover: it is then usually under {FAST_FAILOVER_S} s, and "
        "commits take twice as long.",
        "Writes may stop for {pause}, but the loss of the home region stops them for up to {limit} s.",
        _FAULT_TESTS,
        lambda case: case.workload.write_pause_s,
        lambda _: HOME_FAILOVER_S,
    ),
)
"""Rules that detect conflicting requirements. Each rule's `advice` lists the ways to resolve it."""

OTHERS: Final = (
    Rule(
        "E1",
        lambda case: case.size.nodes > 1 and case.size.partitions > 1,
        "PostgreSQL or MySQL with read replicas",
        "Ropewalk needs partitions for this load. One PostgreSQL or MySQL server with read replicas doesn't, and is "
        "the simpler choice.",
        _ONE_WRITER,
    ),
    Rule(
        "E2",
        lambda case: case.workload.write_regions == 1 and case.workload.write_pause_s > 0,
        "PostgreSQL with durable steps as a library",
        "If your data is in PostgreSQL and the steps of your work change its rows, keep it there. One server runs up "
        "to 43,000 such workflows a second.",
        _ONE_POSTGRESQL,
    ),
    Rule(
        "E3",
        lambda case: all(
            not (is_strong(case._replace(operation=each)) or each.follows or each.own)
            for each in case.workload.operations
        ),
        "a task queue",
        "If each operation is short, a single transaction and safe to repeat, a queue of tasks is enough: there is "
        "nothing to resume.",
        _TASK_QUEUE,
    ),
    Rule(
        "E4",
        lambda case: case.size.nodes > 1 and case.workload.write_pause_s >= STANDBY_S,
        "PostgreSQL with a standby",
        "If you have PostgreSQL with a synchronous standby, its failover of two minutes is soon enough. Ropewalk can "
        "keep its logs there, with --engine postgresql://, and needs no NATS.",
        _STANDBY,
    ),
)
"""Tools that may fit better than Ropewalk, and when."""

REPLICAS: Final = Rule(
    "E7",
    lambda case: case.needs_cache,
    "a cache",
    "A cache or CDN is cheaper than more servers. It must answer {hit} of the {value} reads a second (cache_hit), "
    "and never a strong read.",
    _TWO_CENTRES,
    lambda case: case.workload.reads_per_s,
    lambda _: CACHED_READS_PER_S,
)
"""The rule for read-heavy workloads: a cache comes before more replicas."""
