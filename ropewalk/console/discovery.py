"""Lookup of sagas, workflows and locks among a node's services, for the console's pages.

Checked by: tests/console/test_pages.py, tests/console/test_lock_statistics.py
"""

import asyncio
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from statistics import median
from typing import Any, Final

import msgspec

from ropewalk.console.cached_reads import WAIT_S, Reads
from ropewalk.console.limits import JOB_PAGES_LOOKED_MAX, ROWS_PAGE
from ropewalk.console.run_scans import RunGroup, RunPage, run_groups, runs_of_workflow
from ropewalk.coordination.jobs.client import SUFFIX as JOBS
from ropewalk.coordination.jobs.limits import JOBS_AT_ONCE_MAX
from ropewalk.coordination.jobs.messages import JobPage, JobState, JobSummary, ListJobs, ListQueues, QueueView
from ropewalk.coordination.jobs.messages import Query as JobQuery
from ropewalk.coordination.jobs.owners import TASK_QUEUES, WORKFLOW_QUEUES
from ropewalk.coordination.jobs.routing import QueueRouter
from ropewalk.coordination.jobs.service import JOB_KINDS
from ropewalk.coordination.locks.machine import NAME as COORDINATION
from ropewalk.coordination.locks.messages import Claims, GetClaims, Holdings, Kind, ListHoldings, Released
from ropewalk.coordination.sagas.client import SUFFIX
from ropewalk.coordination.sagas.messages import GetInputs, Listed, ListSagas, ViewWithInputs
from ropewalk.coordination.sagas.messages import Refused as SagaRefused
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.workflows.client import SUFFIX as WORKFLOWS
from ropewalk.coordination.workflows.messages import GetRun, ListNewest
from ropewalk.coordination.workflows.messages import Listed as ListedRun
from ropewalk.coordination.workflows.messages import View as RunView
from ropewalk.coordination.workflows.state import State as RunState
from ropewalk.core.machine import Event
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.http.companions import locate
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.scatter_gather import ask_each
from ropewalk.storage.ports.read_levels import ANY_STALENESS

LONG_TIMES: Final = 10
LONG_LEAST_S: Final = 60
LONG_UNKNOWN_S: Final = 600
"""The hold time after which a lock is flagged if its usual hold time is unknown: ten minutes.

Otherwise a lock is flagged after ten times its usual hold time, but not before a minute.
"""

_S: Final = 10**9
_ROUND_NS: Final = 10 * _S

KINDS: Final[Sequence[Kind]] = ("lock", "semaphore", "election")


# Typical lock hold times, computed from recent releases, used to flag locks held for too long.
#
# Names that differ only in their last segment, such as `orders/41` and `orders/42`, are one kind.

_LOOKED: Final = 1_000
"""The number of recent events examined in each partition."""

_LEAST: Final = 5
"""The minimum number of releases needed to compute a kind's typical hold time."""

_FRESH_S: Final = 10.0


class UsualTimes:
    """The typical hold times of one service's locks, recomputed every few seconds."""

    def __init__(self) -> None:
        self._usual: Mapping[str, int] = {}
        self._until_s = 0.0

    async def look_up(self, node: Node, name: str) -> int | None:
        """Return the typical hold time, in milliseconds, of locks of the same kind as `name`, or None."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._until_s:
            self._until_s = now_s + _FRESH_S
            # The former times will do while a partition can't be read.
            with suppress(NotAccepted):
                parts = await ask_each(node.partitions, lambda number: _RELEASES.of(node.partitions[number], None))
                self._usual = usual_ms(event for part in parts for event in part)
        return self._usual.get(kind_of(name))


def usual_ms(events: Iterable[Event]) -> Mapping[str, int]:
    """Return the median hold time in milliseconds for each kind of lock, from release events."""
    times: dict[str, list[int]] = {}
    for event in events:
        if event.kind == "released":
            try:
                released = msgspec.msgpack.decode(event.data, type=Released)
            except msgspec.ValidationError:
                # Of a claim that an older release granted.
                continue
            times.setdefault(kind_of(event.subject.partition(":")[2]), []).append(released.held_ms)
    return {kind: int(median(each)) for kind, each in times.items() if len(each) >= _LEAST}


def kind_of(name: str) -> str:
    """Return a lock's kind: its name without the last path segment."""
    return name.rpartition("/")[0] or name


async def _releases(replica: LocalPartition, _: None) -> list[Event]:
    feed = replica.partition.feed
    after = max(feed.oldest_in_memory - 1, feed.last - _LOOKED)
    return [each.event for each in feed.behind(after, limit=_LOOKED) if each.event.kind == "released"]


_RELEASES: Final = Inspection("console.lock_releases", _releases, question=None, result=list[Event])


# Lookup of sagas, workflows and locks among a node's services, for the console's pages.


class SagaOf(msgspec.Struct, frozen=True):
    """A saga's summary, and the name of the service that it belongs to."""

    service: str
    summary: Listed


class JobsOf(msgspec.Struct, frozen=True):
    """The newest jobs of one queue that have failed, or that are retrying. There may be others if it `has_more`."""

    service: str
    jobs: Sequence[JobSummary]
    has_more: bool = False


class SagaFound(msgspec.Struct, frozen=True):
    """A saga's full details, and the name of the service that it belongs to."""

    service: str
    view: ViewWithInputs


class HoldingsOf(msgspec.Struct, frozen=True):
    """A claim with its holders, and the name of the service that stores it.

    `usual_ms` is the claim's usual hold time, if it was requested and is known.
    """

    service: str
    claim: Holdings
    usual_ms: int | None = None


def together(nodes: Mapping[str, Node]) -> dict[str, Node]:
    """Return all services of this process by name: those that it was started with, and their companions."""
    found: dict[str, Node] = {}

    def add(each: Node) -> None:
        if found.setdefault(each.name, each) is each:
            for companion in each.companions.values():
                add(companion)

    for node in nodes.values():
        add(node)
    return found


class Sources:
    """The data sources of the console's pages. `nodes` maps names to this process's top-level services."""

    def __init__(self, nodes: Mapping[str, Node]) -> None:
        self.nodes = nodes
        self.services = together(nodes)
        self.reads = Reads()
        self.sagas = self._beside(SUFFIX)
        """Maps the name of each service that has sagas to the companion that runs them."""
        self.workflows = self._beside(WORKFLOWS)
        """Maps the name of each service that has workflows to the companion that runs them."""
        beside = self._beside(JOBS).items()
        self.jobs = {name: own for name, own in beside if JOB_KINDS.of(self.services[name].service) is not None}
        """Maps the name of each service that has jobs to the companion with its queue."""
        self._usual = UsualTimes()
        self.private: dict[str, frozenset[str]] = {}
        """The fields that pages hide for each service.

        A service and its companions share their private fields, because they send messages to each other.
        """
        for node in self.services.values():
            family = together({node.name: node})
            private = frozenset().union(*(each.service.private for each in family.values()))
            for name in family:
                self.private[name] = self.private.get(name, frozenset()) | private
        for companion in (*self._beside(JOBS).values(), *self._beside(WORKFLOWS).values()):
            # A job's `per` is the value of an argument, which may be private.
            self.private[companion.name] |= {"per"}
        self.locks = {name: node for name, node in self.services.items() if name == COORDINATION}

    async def ask_jobs(self, service: str, query: JobQuery, kind: object) -> Any:
        """Query a service's job queues in all their partitions, or use the cached results."""
        own = self.jobs[service]

        async def ask(partition: int, query: JobQuery) -> bytes:
            return bytes(await self.reads.ask(own, partition, query, msgspec.Raw))

        return await QueueRouter(own, WAIT_S).read(query, kind, ANY_STALENESS, ask)

    def unused_places(self, *, has_events: bool | None = None) -> frozenset[str]:
        """Return the pages of the features that no service here uses. The menu leaves them out.

        Without `has_events`, this node's replicas decide whether there are events.
        """
        if has_events is None:
            replicas = [each for node in self.services.values() for each in node.local_replicas]
            has_events = any(each.partition.feed.last for each in replicas)
        uses = {
            "jobs": self.jobs,
            "sagas": self.sagas,
            "locks": self.locks,
            "events": has_events,
        }
        return frozenset(place for place, is_used in uses.items() if not is_used)

    def _beside(self, suffix: str) -> dict[str, Node]:
        """Map each service's name to its companion with this suffix, if it has one."""
        named = {name: f"{name}{suffix}" for name in self.services}
        return {name: self.services[companion] for name, companion in named.items() if companion in self.services}

    async def group_runs(self, *, retrying: bool = False) -> list[RunGroup]:
        """Return the stuck runs of each workflow, or those with a step that has failed and will try again."""
        query = ListNewest(retrying=True) if retrying else ListNewest(RunState.STUCK)
        groups: list[RunGroup] = []
        for service, journal in self.workflows.items():
            groups += await run_groups(self.reads, service, journal, query)
        return groups

    async def list_runs_of(
        self, service: str, workflow: str, query: ListNewest, *, step: str = "", missing: list[str]
    ) -> RunPage:
        """Return a page of one workflow's runs, newest first."""
        if service not in self.workflows:
            return RunPage([])
        return await runs_of_workflow(
            self.reads, self.workflows[service], query, workflow, step=step, missing=missing
        )

    async def list_jobs(self, service: str, query: ListJobs, *, without_steps: bool = False) -> JobPage:
        """Return a page of jobs. Unlike one query, this looks on past a long series of jobs that don't match."""
        jobs: list[JobSummary] = []
        for _ in range(JOB_PAGES_LOOKED_MAX):
            page: JobPage = await self.ask_jobs(service, query, JobPage)
            jobs += [each for each in page.items if not (without_steps and each.id.startswith(WORKFLOW_QUEUES))]
            if jobs or page.next is None:
                break
            query = msgspec.structs.replace(query, before=page.next)
        return JobPage(jobs, page.next)

    async def list_queues(self, service: str, now_ns: int) -> list[QueueView]:
        """Return a service's queues. The time is rounded, so that the answer can be cached."""
        queues: list[QueueView] = await self.ask_jobs(
            service, ListQueues(now_ns // _ROUND_NS * _ROUND_NS), list[QueueView]
        )
        return queues

    async def list_failing_jobs(self, now_ns: int) -> tuple[list[JobsOf], list[JobsOf]]:
        """Return the failed jobs that belong to no run or saga, and the jobs that may keep retrying for hours."""
        failed: list[JobsOf] = []
        retrying: list[JobsOf] = []
        for service in self.jobs:
            with suppress(RopewalkError):
                for queue in await self.list_queues(service, now_ns):
                    if queue.name.startswith((WORKFLOW_QUEUES, TASK_QUEUES)):
                        continue
                    if queue.failed:
                        query = ListJobs(queue.name, JobState.FAILED, limit=JOBS_AT_ONCE_MAX)
                        failed += await self._jobs_of(service, query, queue.failed)
                    if queue.retrying and queue.settings and queue.settings.outlasts_outages:
                        query = ListJobs(queue.name, limit=JOBS_AT_ONCE_MAX, retrying=True)
                        retrying += await self._jobs_of(service, query, queue.retrying)
        return failed, retrying

    async def _jobs_of(self, service: str, query: ListJobs, count: int) -> list[JobsOf]:
        page = await self.list_jobs(service, query, without_steps=not query.retrying)
        has_more = page.next is not None and count > len(page.items)
        return [JobsOf(service, page.items, has_more)] if page.items else []

    async def list_runs(
        self, service: str, *, state: RunState | None, after: str, missing: list[str], retrying: bool = False
    ) -> list[ListedRun]:
        """Return a page of a service's workflow runs, newest first. `after` is the `cursor` of a run."""
        if service not in self.workflows:
            return []
        query = ListNewest(state, after, ROWS_PAGE, retrying)
        rows = await self.reads.rows(self.workflows[service], query, ListedRun, missing)
        return sorted(rows, key=lambda each: each.cursor)[:ROWS_PAGE]

    async def find_run(self, service: str, id_: str, number: int = 0) -> RunView | None:
        """Return a workflow run with its journal, or None if the service has no such run."""
        own, query = self.workflows.get(service), GetRun(id_, number)
        return None if own is None else await self.reads.ask(own, await locate(own, query), query, RunView | None)

    async def list_sagas(
        self,
        *,
        state: State | None = None,
        saga: str = "",
        after: str = "",
        limit: int = ROWS_PAGE,
        missing: list[str] | None = None,
    ) -> list[SagaOf]:
        """Return a page of sagas with ids after `after`, sorted by id.

        Partitions that don't reply are appended to `missing`.
        """
        found = []
        missing = [] if missing is None else missing
        for service, own in self.sagas.items():
            rows = await self.reads.rows(own, ListSagas(state, after, limit, saga), Listed, missing)
            found += [SagaOf(service, each) for each in rows]
        return sorted(found, key=lambda each: (each.summary.id, each.service))[:limit]

    async def find_saga(self, id_: str, *, service: str = "") -> SagaFound | None:
        """Return a saga with its history, or None if no service has it."""
        for name, own in self.sagas.items():
            if service in ("", name):
                query = GetInputs(id_)
                told = await self.reads.ask(own, own.partition_about(query), query, object)
                if not (isinstance(told, dict) and told.get("type") == SagaRefused.__name__):
                    return SagaFound(name, msgspec.convert(told, ViewWithInputs))
        return None

    async def list_locks(
        self,
        *,
        name: str = "",
        after: str = "",
        since_ns: int = 0,
        limit: int = ROWS_PAGE,
        missing: list[str] | None = None,
    ) -> list[HoldingsOf]:
        """Return a page of claims after `after` whose names begin with `name`, sorted by kind and name.

        Partitions that don't reply are appended to `missing`.
        """
        found = []
        missing = [] if missing is None else missing
        for service, node in self.locks.items():
            rows = await self.reads.rows(node, ListHoldings(name, after, limit, since_ns), Holdings, missing)
            found += [HoldingsOf(service, each) for each in rows]
        return sorted(found, key=lambda each: (each.claim.kind, each.claim.name))[:limit]

    async def list_long_locks(self, now_ns: int) -> list[HoldingsOf]:
        """Return the first contended claims that have been held far longer than usual."""
        # Rounded, so that the same question is asked for some seconds.
        since_ns = (now_ns - LONG_LEAST_S * _S) // _ROUND_NS * _ROUND_NS
        found = []
        for each in await self.list_locks(since_ns=since_ns):
            usual_ms = await self._usual.look_up(self.locks[each.service], each.claim.name)
            held_ms = (now_ns - each.claim.held[0].since_ns) // 10**6
            if held_ms > (LONG_UNKNOWN_S * 1_000 if usual_ms is None else LONG_TIMES * usual_ms):
                found.append(msgspec.structs.replace(each, usual_ms=usual_ms))
        return found

    async def find_locks(self, name: str) -> Iterator[Kind]:
        """Return the kinds of claim (lock, semaphore, election) that are currently held under a name."""
        kinds: list[Kind] = []
        for node in self.locks.values():
            for kind in KINDS:
                query = GetClaims(name, kind)
                claims: Claims = await self.reads.ask(node, node.partition_about(query), query, Claims)
                kinds += [kind] if claims.held else []
        return iter(kinds)
