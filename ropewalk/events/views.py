"""A read model that pulls the events of every partition of a node, and reports how stale it is.

    async with open_view(totals, node, SqliteTables(Path("totals.db"))) as model:
        seen = await model.get("account-7", max_age_s=1.0)
        seen.value, seen.age_s
        await model.rebuild()                                   the old one serves until the new one has caught up

Promise:    `age_s` is an upper bound: every event published longer ago is included. A rebuilt generation never
            replaces one that has events it can't get, unless the caller allows that. Nor does a view that
            lacks events answer otherwise.
Not given:  a consistent cut across partitions: each is folded independently.
Checked by: tests/events/test_views.py, test_views_rebuilt.py
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final, cast

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.partitioning import count_of
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.host.retry_loops import RetryLoop, retry
from ropewalk.host.system import now_ns
from ropewalk.host.tasks import background_tasks, open_tasks
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.clocks.guarded_clock import guarded
from ropewalk.runtime.clocks.monotonic_clock import SteadyClock
from ropewalk.runtime.service.event_feeds import discover_partitions, for_each_partition, predecessors_of, read_feeds
from ropewalk.runtime.service.handles import FeedPage, PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import Stale
from ropewalk.storage.views.port import Generation, Present, Tables, View
from ropewalk.storage.views.tables import MemoryTables

LOG = logging.getLogger("ropewalk")

_NANOSECONDS: Final = 1_000_000_000
_FOLLOW_AGAIN_S: Final = 1.0
_LOOK_AGAIN_S: Final = 0.1
_LEADER_S: Final = 1.0
"""How long a read waits to learn the view's age from the leader of a partition that has no replica here."""

_KEYS_MAX: Final = 1_000
_FOLDED_AT_ONCE: Final = 256
"""Events folded at a time, so that the event loop is blocked for only a few milliseconds."""

_REMEDY: Final = "Give it `begin=`, which starts from the state, or accept the loss with may_lack=True."


class Seen[V](msgspec.Struct, frozen=True):
    """A view's value, and the age of the oldest event not yet in the view (0 if it is up to date)."""

    value: V | None
    age_s: float


class Staleness(msgspec.Struct, frozen=True):
    """A view's lag: its age as in `Seen`, and the numbers of unprocessed and permanently missed events."""

    age_s: float
    behind: int
    missed: int


@asynccontextmanager
async def open_view[V](
    view: View[V],
    node: ServiceHandle,
    tables: Tables | None = None,
    *,
    may_lack: bool = False,
    clock_ns: Callable[[], int] = now_ns,
) -> AsyncIterator[ReadModel[V]]:
    """Maintain a view of `node`'s events until the block ends, in `tables` or else in memory.

    If the tables hold another version of the view, that one serves unchanged while the new one is built. It keeps
    serving if the new one would lack events that it has, and a view that lacks expired events refuses its reads.
    `may_lack` allows both. An exception in `fold` or `begin` ends the block.
    """
    if tables is None and view.begin is None and not may_lack:
        LOG.warning("View %s is rebuilt at each start, and fails once an event has expired. %s", view.name, _REMEDY)
    model = ReadModel(view, node, tables or MemoryTables(), may_lack=may_lack, clock_ns=clock_ns)
    try:
        async with background_tasks(model.run()):
            yield model
    finally:
        model.close()


class ReadModel[V]:
    """A running view, returned by `open_view`."""

    def __init__(
        self,
        view: View[V],
        node: ServiceHandle,
        tables: Tables,
        *,
        may_lack: bool = False,
        clock_ns: Callable[[], int],
    ) -> None:
        self.view = view
        self._retries = RetryLoop(f"View {view.name}: ", pause_s=_FOLLOW_AGAIN_S)
        self._service = node
        self._tables = tables
        self._may_lack = self._answers_incomplete = may_lack
        self._clock = SteadyClock(guarded(clock_ns), now_s=asyncio.get_running_loop().time)
        self._folded = asyncio.Event()
        self._is_rebuilding = False
        self._seen: dict[str, FeedPage] = {}
        self._predecessors: dict[int, Mapping[int, int]] = {}
        serving = tables.serving()
        if serving is None:
            serving = tables.begin(version=view.version)
            tables.switch()
        self._serving = Generation(view, serving)

    async def get(
        self, key: str, *, max_age_s: float | None = None, deadline_s: float = DEADLINE_DEFAULT_S
    ) -> Seen[V]:
        """Return a key's value (None if absent) with the view's staleness.

        With `max_age_s`, wait until the view is at least that fresh. Raises NotAccepted after `deadline_s`, and
        Rejected if the view lacks events.
        """
        if max_age_s is None:
            await self._look()
        else:
            await self._wait_for(max_age_s, deadline_s)
        self._check_complete()
        return Seen(self._serving.get(key), self._age_s())

    def keys(self, *, after: str = "", limit: int = _KEYS_MAX) -> Sequence[str]:
        """Return up to `limit` keys after `after`, in order. Raises Rejected if the view lacks events."""
        self._check_complete()
        return self._serving.keys(after=after, limit=min(limit, _KEYS_MAX))

    def _check_complete(self) -> None:
        if not self._answers_incomplete and (missed := self._serving.missed):
            raise Rejected(f"The view {self.view.name} lacks {missed} events that are no longer kept. {_REMEDY}")

    @property
    def failure(self) -> RopewalkError | None:
        """The error that currently blocks folding, if any."""
        return cast(RopewalkError | None, self._retries.failure)

    @property
    def staleness(self) -> Staleness:
        """The view's lag as of the last read or fold."""
        behind = sum([max(0, page.last - self._serving.after(log)) for log, page in self._seen.items()])
        return Staleness(self._age_s(), behind, self._serving.missed)

    async def measure(self) -> Staleness:
        """Query the partitions, and return the view's current lag."""
        await self._look()
        return self.staleness

    async def rebuild(self, *, may_lack: bool = False) -> None:
        """Rebuild the view from the partitions' state or oldest retained events, and switch once it has caught up.

        Raises NotAccepted if a rebuild is already running. Raises Rejected if the new view would lack events that the
        serving one has, unless `may_lack` is set. It only finishes if events are folded faster than they are
        published.
        """
        if self._is_rebuilding:
            raise NotAccepted(f"{self.view.name} is already being rebuilt. Wait for it.")
        self._is_rebuilding = True
        try:
            built = Generation(self.view, self._tables.begin(version=self.view.version))
            while await self._fold_all(built, may_lack=may_lack):
                await asyncio.sleep(0)
            self._tables.switch()
            self._serving = built
            self._answers_incomplete |= may_lack
            self._wake()
        finally:
            self._is_rebuilding = False

    async def run(self) -> None:
        """Fold published events forever. Errors are reported and retried."""
        await self._retries.run(self._follow_all)

    def close(self) -> None:
        """Close the tables."""
        self._tables.close()

    async def _follow_all(self) -> None:
        if not self._serving.is_of_this_version or await _must_begin_again(self._serving, self._service):
            await self.rebuild(may_lack=self._may_lack)
        await _reach_all(self._serving, self._service)
        self._wake()
        async with open_tasks() as tasks:
            await for_each_partition(self._service, lambda number: tasks.create_task(self._follow(number)))

    async def _fold_all(self, built: Generation[V], *, may_lack: bool) -> int:
        """Fold the next events of all partitions; return how many there were."""
        lasts = await _reach_all(built, self._service)
        lacking = built.lacks(self._serving, lasts=lasts)
        if lacking and not may_lack:
            raise Rejected(
                f"The rebuilt view {self.view.name} would lack {lacking} events that are no longer kept. Add a "
                "`begin`, which starts from the state, or accept the loss with may_lack=True. Until then the old "
                "view serves."
            )
        folded = 0
        for number, log_name in enumerate(lasts):
            page = await self._service.partitions[number].read_events(built.after(log_name), limit=_FOLDED_AT_ONCE)
            if await self._may_fold(built, number, page):
                built.fold(log_name, page.events)
            folded += len(page.events)
        return folded

    async def _may_fold(self, generation: Generation[V], number: int, page: FeedPage) -> bool:
        """Return True unless a generation lacks events from before a split moved keys to this partition."""
        if page.events and number not in self._predecessors:
            self._predecessors[number] = await predecessors_of(self._service, page)
        partitions, predecessors = self._service.partitions, self._predecessors.get(number, {})
        return all(generation.after(partitions[each].log_name) >= last for each, last in predecessors.items())

    async def _follow(self, number: int) -> None:
        """Fold the events of one partition into the serving generation."""
        while True:
            partition, generation = self._service.partitions[number], self._serving
            if not generation.has_begun(log_name := partition.log_name):
                await _reach_all(generation, self._service)
                self._wake()
            after = generation.after(log_name)
            try:
                page = await partition.read_events(after, limit=_FOLDED_AT_ONCE, wait_s=DEADLINE_DEFAULT_S)
            except Rejected:
                await _reach(generation, partition)
                continue
            if not await self._may_fold(generation, number, page):
                await asyncio.sleep(_LOOK_AGAIN_S)
                continue
            if generation is not self._serving:
                # It was rebuilt meanwhile, and is perhaps somewhere else in this log.
                continue
            _check_is_same(log_name, after, last=page.last)
            generation.fold(log_name, page.events)
            self._see(log_name, page)
            self._wake()
            await asyncio.sleep(0)

    def _wake(self) -> None:
        """Clear the failure, and wake the readers that wait for progress."""
        self._retries.failure = None
        self._folded.set()
        self._folded = asyncio.Event()

    async def _wait_for(self, max_age_s: float, deadline_s: float) -> None:
        await self._look()
        if self._age_s() <= max_age_s:
            return
        try:
            async with asyncio.timeout(deadline_s):
                lasts: dict[str, int] = {}
                while partitions := self._service.partitions[len(lasts) :]:
                    lasts |= {each.log_name: await _newest(each, max_age_s) for each in partitions}
                    while not self._has(lasts):
                        await self._folded.wait()
                    await self._look()
        except TimeoutError:
            why = f": {self.failure}" if self.failure else ""
            raise NotAccepted(
                f"The view {self.view.name} is {self._age_s():.3g} s old, but at most {max_age_s:g} s was "
                f"requested{why}"
            ) from None

    def _has(self, lasts: Mapping[str, int]) -> bool:
        """Return True if the view is healthy and includes each partition's events up to its number in `lasts`."""
        serving, logs = self._serving, lasts.items()
        return self.failure is None and all(
            serving.has_begun(log) and serving.after(log) >= last for log, last in logs
        )

    async def _look(self) -> None:
        """Refresh the last known event of each partition."""
        remote = []
        for partition in self._service.partitions:
            if isinstance(partition, PlacedPartition) and partition.local is None:
                remote.append(partition)
            else:
                await self._look_at(partition)
        if remote:
            await asyncio.gather(*map(self._look_at_leader, remote))

    async def _look_at_leader(self, partition: PartitionHandle) -> None:
        try:
            async with asyncio.timeout(_LEADER_S):
                await self._look_at(partition)
        except TimeoutError:
            self._seen.pop(partition.log_name, None)

    async def _look_at(self, partition: PartitionHandle) -> None:
        log_name = partition.log_name
        try:
            self._see(log_name, page := await partition.read_events(self._serving.after(log_name), limit=1))
            await discover_partitions(self._service, page)
        except RopewalkError:
            # It does not serve, or does not keep what comes next: nobody knows how old the view is.
            self._seen.pop(log_name, None)

    def _see(self, log_name: str, page: FeedPage) -> None:
        """Record a partition's progress and its time, which may be ahead of the local clock."""
        before, self._seen[log_name] = self._seen.get(log_name), page
        if before is not None and page.time_ns < before.time_ns:
            # An operator has set the service's time back.
            self._clock.restart(from_ns=page.time_ns)
        self._clock.now_ns(least_ns=page.time_ns)

    def _age_s(self) -> float:
        """Return the age of the oldest event known to be unfolded, or infinity if that is unknown."""
        if self._retries.failure is not None or len(self._seen) < len(self._service.partitions):
            return math.inf
        serving, age_s = self._serving, 0.0
        for log_name, page in self._seen.items():
            after = serving.after(log_name)
            if not serving.has_begun(log_name):
                return math.inf
            if page.age_s > age_s:
                age_s = page.age_s
            if after != page.last:
                age_s = max(age_s, self._age_of(page, after))
        return age_s

    def _age_of(self, page: FeedPage, after: int) -> float:
        if after > page.last or not page.events:
            return math.inf
        # If the next one is not in the page, it came after those that are.
        first = next((each for each in page.events if each.number > after), page.events[-1])
        return max(0.0, (self._clock.now_ns() - first.time_ns) / _NANOSECONDS)


async def _newest(partition: PartitionHandle, max_age_s: float) -> int:
    """Return a partition's last event number, from a read that is at most `max_age_s` stale."""
    read = partial(partition.read_snapshot, lambda _, last: last, level=Stale(max_age_s))
    return await retry(read, pause_s=_LOOK_AGAIN_S)


async def _must_begin_again[V](generation: Generation[V], service: ServiceHandle) -> bool:
    """Return True if a view must be rebuilt, after a split or because it has fallen behind retention."""
    feeds = await read_feeds(service)
    begun = [generation.has_begun(log_name) for log_name in feeds]
    # Since a split other partitions have what was in those that it has begun with.
    was_split = any(begun) and not all(begun)
    return was_split or any(_is_outrun(generation, log_name, page.oldest) for log_name, page in feeds.items())


def _is_outrun[V](generation: Generation[V], log_name: str, oldest: int) -> bool:
    """Return True if a view's next events have expired, but it can be rebuilt from the partition's state."""
    is_behind = generation.after(log_name) + 1 < oldest
    return is_behind and generation.view.begin is not None and generation.has_begun(log_name)


async def _reach_all[V](generation: Generation[V], service: ServiceHandle) -> dict[str, int]:
    """Begin a generation if it is new, `_reach` all partitions, and return each log's last event number."""
    if not generation.has_begun(service.partitions[0].log_name):
        await _begin(generation, service)
    lasts = {}
    for number, log_name in enumerate(await read_feeds(service)):
        if not generation.has_begun(log_name):
            # When the generation began, this partition's keys were still in another.
            generation.begin(log_name, {}, after=0)
        lasts[log_name] = await _reach(generation, service.partitions[number])
    return lasts


async def _begin[V](generation: Generation[V], service: ServiceHandle) -> None:
    """Start a generation from the partitions' state. Raises NotAccepted if a split moves keys meanwhile."""

    def beginning(log_name: str, read: Callable[[bytes], bytes], last: int) -> tuple[Mapping[str, V | None], int]:
        # Events are published by the step that changes the state, so this state is that after the last of them.
        return generation.beginning(Present(log_name, last, partial(_asked, read))), last

    async def check_map(partition: PartitionHandle) -> None:
        now = (await partition.read_events(None)).topology
        if first is not None and now is not None and (now.is_dormant or now.partitioning != first.partitioning):
            raise NotAccepted(f"A split is moving the keys of {service.name}. The view starts again.")

    first = next(iter((await read_feeds(service)).values())).topology
    # One after the other: what `begin` writes may rest on what it wrote for the partition before.
    for partition in service.partitions[: None if first is None else count_of(first.partitioning)]:
        await check_map(partition)
        values, last = await partition.read_snapshot(partial(beginning, partition.log_name))
        await check_map(partition)
        generation.begin(partition.log_name, values, after=last)


async def _reach[V](generation: Generation[V], partition: PartitionHandle) -> int:
    """Advance a generation to a partition's retained events, and return the last event's number.

    It skips lost events, or raises NotAccepted if the view can be rebuilt from the partition's state instead. Raises
    Rejected if the view has events that the partition lacks.
    """
    log_name, kept = partition.log_name, await partition.read_events(None)
    after = generation.after(log_name)
    _check_is_same(log_name, after, last=kept.last)
    if _is_outrun(generation, log_name, kept.oldest):
        raise NotAccepted(
            f"Events {after + 1} to {kept.oldest - 1} of {log_name} are no longer kept. The view starts again."
        )
    if after + 1 < kept.oldest:
        missed = kept.oldest - 1 - after
        LOG.warning("View %s: %d events of %s are no longer kept", generation.view.name, missed, log_name)
        generation.miss(log_name, through=kept.oldest - 1)
    return kept.last


def _check_is_same(log_name: str, after: int, *, last: int) -> None:
    """Raise Rejected if the view is ahead of the log."""
    if after > last:
        raise Rejected(
            f"Event {after} of {log_name} is in the view, but the last event is {last}. It is another "
            "log, or was restored from an older backup. Rebuild the view with may_lack=True."
        )


def _asked(read: Callable[[bytes], bytes], query: object) -> Any:
    return msgspec.msgpack.decode(read(encode_value(query)))
