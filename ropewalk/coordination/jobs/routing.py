"""Routes the commands and queries of a service's job queues to their partitions, and merges the answers.

A call goes to partition 0 until that redirects it. A queue moves only once, so a known route is never wrong.

A worker's poll is divided among the partitions of its queues, so workers know nothing of partitions. Its free places
go to those whose next jobs have the highest priority.

Checked by: tests/coordination/jobs/test_splits.py
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from random import Random
from typing import Any, Final, NamedTuple, cast
from weakref import WeakKeyDictionary

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.limits import WORKER_LISTED_S, WORKERS_MAX
from ropewalk.coordination.jobs.messages import Changed, JobPage, Moved, Poll, Polled, Reply, SplitState
from ropewalk.core.codec import checksum, encode_message
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.refusals import Refused
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.tasks import open_tasks
from ropewalk.net.resilience.admission import DEFAULT_PRIORITY, Priority
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, ReadLevel

Ask = Callable[[int, messages.Query], Awaitable[bytes]]
"""A function that runs a query on the partition with a number."""

_REPLIES: Final[msgspec.msgpack.Decoder[Reply]] = msgspec.msgpack.Decoder(Reply)
_MOVED: Final = msgspec.msgpack.encode(Moved({}))[:-1]
_COUNTS: Final = ("waiting", "delayed", "running", "failed", "done", "retrying")
_PAUSE_S: Final = 0.005
_PAUSE_MAX_S: Final = 0.2


class _LastPoll(NamedTuple):
    """The queue of each attempt that a worker has after a poll, and when all its partitions were last polled."""

    number: int
    queues: Mapping[tuple[str, int], str]
    everywhere_s: float


class _Routes(msgspec.Struct):
    moved: dict[str, int] = {}
    serving: set[int] = set()
    polls: dict[str, _LastPoll] = {}


_ROUTES: Final = WeakKeyDictionary[ServiceHandle, _Routes]()


class QueueRouter:
    """One call to the job queues in the service `own`. All its steps share the deadline."""

    def __init__(self, own: ServiceHandle, deadline_s: float, priority: Priority = DEFAULT_PRIORITY) -> None:
        self._own, self._priority = own, priority
        self._routes = _ROUTES.get(own) or _ROUTES.setdefault(own, _Routes())
        self._now_s = asyncio.get_running_loop().time
        self._ends_s = self._now_s() + deadline_s

    def number_of(self, queue: str | None) -> int:
        """Return the number of a queue's partition, as far as this process knows."""
        return self._routes.moved.get(queue, 0) if queue else 0

    @property
    def shards(self) -> list[int]:
        """The partitions of the shards, as far as this process knows."""
        return messages.shards_in(self._routes.moved)

    async def partition(self, number: int) -> PartitionHandle:
        """Return a partition, once its queue has arrived there. Raises NotAccepted at the deadline."""
        pause_s = _PAUSE_S
        while number and (number not in self._routes.serving or number >= len(self._own.partitions)):
            if number >= len(self._own.partitions):
                await cast(Node, self._own).refresh_topology(deadline_s=self._left_s)
            if number < len(self._own.partitions) and (await self.split_state(number, ANY_STALENESS)).is_serving:
                self._routes.serving.add(number)
            elif self._now_s() + pause_s >= self._ends_s:
                raise NotAccepted(f"A queue is still on its way to {self._own.name}/{number}. See /health.")
            else:
                await asyncio.sleep(pause_s := min(1.5 * pause_s, _PAUSE_MAX_S))
        return self._own.partitions[number]

    async def split_state(self, number: int = 0, level: ReadLevel = STRONG) -> SplitState:
        """Return a partition's state of splits, and learn its routes."""
        query = encode_message(messages.GetSplit())
        answer = await self._own.partitions[number].read(query, level=level, deadline_s=self._left_s)
        split = msgspec.msgpack.decode(answer.answer, type=SplitState)
        self._routes.moved |= split.moved
        return split

    @property
    def _left_s(self) -> float:
        return max(_PAUSE_S, self._ends_s - self._now_s())

    # Commands.

    async def submit(self, command: messages.Command, request_id: bytes = NO_ID) -> Reply:
        """Apply a command in the partitions that it concerns."""
        while True:
            if isinstance(command, Poll) and command.shard:
                [reply] = await self._submit(command.shard, [command])
            elif isinstance(command, Poll) and self._routes.moved:
                reply = await self._poll(command)
            else:
                [reply] = await self._submit(self.number_of(_queue_of(command)), [command], request_id)
            if isinstance(command, messages.ByIds) and (ids := messages.ids_elsewhere(reply)):
                return await self._change_elsewhere(replace(command, ids=ids), cast(Changed, reply), request_id)
            if isinstance(command, messages.PauseQueue) and reply == Changed(1) and command.is_paused:
                await self._reach_shards()
            if not isinstance(reply, Moved):
                return reply

    async def _reach_shards(self) -> None:
        """Wait until the shards have all that partition 0 has told them. Raises OutcomeUnknown at the deadline."""
        if len(self._own.partitions) == 1:
            return
        try:
            await self.split_state()
            for number in self.shards:
                shard = await self.partition(number)
                if not await has_received(shard, self._own.partitions[:1], until_s=self._ends_s):
                    raise NotAccepted(f"{shard.log_name} doesn't have it yet. See /health.")
        except NotAccepted as error:
            raise OutcomeUnknown(f"The change is stored, but may not be in force everywhere. {error}") from error

    async def enqueue_all(self, jobs: Sequence[messages.Enqueue]) -> list[Reply]:
        """Add jobs of one queue in one record."""
        while isinstance((replies := await self._submit(self.number_of(jobs[0].queue), jobs))[0], Moved):
            pass
        return replies

    async def _submit(self, number: int, commands: Sequence[messages.Command], id_: bytes = NO_ID) -> list[Reply]:
        requests, partition = [Request(id_, encode_message(each)) for each in commands], await self.partition(number)
        answers = await partition.submit(requests, deadline_s=self._left_s, priority=self._priority)
        replies = [_REPLIES.decode(each or b"") for each in answers.replies]
        if isinstance(replies[0], Moved):
            self._routes.moved |= replies[0].queues
        return replies

    async def _change_elsewhere(self, command: messages.ByIds, first: Changed, request_id: bytes) -> Changed:
        """Apply a command about jobs that partition 0 doesn't have, and add the outcome to its reply."""
        try:
            numbers = [*(await self.split_state()).moved.values()]
            changed = await self._change_in(numbers, command, first, request_id)
            unknown = [id_ for id_ in command.ids if id_ in changed.unchanged and _is_unknown(changed.unchanged[id_])]
            if not (unknown and self.shards):
                return changed
            homes = [0, *(number for number in numbers if number not in self.shards)]
            await self._await_returns(homes)
            # Under the first id, each would repeat its reply.
            again = NO_ID if request_id == NO_ID else checksum(request_id, b"again")
            return await self._change_in(homes, replace(command, ids=unknown), changed, again)
        except NotAccepted as error:
            raise OutcomeUnknown(f"Only some of the jobs may have been changed. {error}") from error

    async def _change_in(
        self, numbers: Sequence[int], command: messages.ByIds, earlier: Changed, request_id: bytes
    ) -> Changed:
        replies = await _each(numbers, lambda number: self._submit(number, [command], request_id))
        count, unchanged = earlier.count, dict(earlier.unchanged)
        for id_ in command.ids:
            refusals = [why for [reply] in replies.values() if (why := cast(Changed, reply).unchanged.get(id_))]
            if len(refusals) < len(replies):
                count += 1
                del unchanged[id_]
            elif known := [each for each in refusals if not _is_unknown(each)]:
                unchanged[id_] = known[0]
            else:
                unchanged[id_] = replace(refusals[0], reason="unknown_job")
        return Changed(count, unchanged)

    async def _await_returns(self, homes: Sequence[int]) -> None:
        """Wait until these partitions have the jobs that the shards have returned so far, through partition 0."""
        first, shards = self._own.partitions[0], [await self.partition(number) for number in self.shards]
        for receiver in first, *[await self.partition(number) for number in homes if number]:
            if not await has_received(receiver, shards if receiver is first else [first], until_s=self._ends_s):
                raise NotAccepted(f"Jobs are still on their way to {receiver.log_name}. See /health.")

    # Polls.

    async def _poll(self, poll: Poll) -> Reply:
        queues, last = self.by_partition(poll.queues), self._routes.polls.pop(poll.worker, None)
        if len(queues) <= 1:
            return (await self._submit(next(iter(queues), 0), [poll]))[0]
        # Otherwise a poll has failed, or went through another node, and any partition may have leased jobs in it.
        if last is None or last.number + 1 != poll.number or poll.is_leaving:
            last = _LastPoll(0, {}, -WORKER_LISTED_S)
        homes = {held: number for held, queue in last.queues.items() for number in queues if queue in queues[number]}
        reporting = {homes.get((each.id, each.attempt)) for each in poll.results}
        # While one partition is down, the others must not go on leasing jobs, which would later start all at once.
        limits = await self._limits(poll, queues, reporting, ANY_STALENESS if last.number else STRONG)
        is_everywhere = self._now_s() >= last.everywhere_s + WORKER_LISTED_S / 6
        parts = {}
        for number, names in queues.items():
            holding = [each for each in poll.holding if homes.get(each, number) == number]
            results = [each for each in poll.results if homes.get((each.id, each.attempt), number) == number]
            if is_everywhere or holding or results or limits.get(number) or number in homes.values():
                limit = limits.get(number, 0)
                parts[number] = replace(poll, queues=names, limit=limit, holding=holding, results=results)
        answers = await _each(parts, lambda number: self._submit(number, [parts[number]]))
        if 0 in answers and isinstance(answers[0][0], Moved):
            return answers[0][0]
        replies = {number: cast(Polled, reply) for number, [reply] in answers.items()}
        # A partition also answers `stop` for a job that it doesn't have.
        renewed = {held for number in parts for held in {*parts[number].holding} - {*replies[number].stop}}
        jobs = [job for each in replies.values() for job in each.jobs]
        held_queues = {each: last.queues[each] for each in poll.holding if each in last.queues}
        held_queues |= {(job.id, job.attempt): job.queue for job in jobs}
        if poll.worker and not poll.is_leaving:
            everywhere_s = self._now_s() if is_everywhere else last.everywhere_s
            self._remember(poll.worker, _LastPoll(poll.number, held_queues, everywhere_s))
        # Jobs that are sent again may exceed the limit. The rest stay leased, and follow with a later poll.
        return Polled(
            jobs[: poll.limit],
            [each for each in poll.holding if each not in renewed],
            [held for each in replies.values() for held in each.refused],
        )

    async def _limits(
        self, poll: Poll, queues: Mapping[int, list[str]], reporting: set[int | None], level: ReadLevel
    ) -> dict[int, int]:
        """Divide a poll's limit. The results for a `reporting` partition may let it start jobs that wait now."""

        async def priority(number: int) -> int | None:
            answer = await self._asker(level)(number, messages.NextPriority(queues[number]))
            return cast("int | None", msgspec.msgpack.decode(answer))

        priorities = await _each(queues if poll.limit else (), priority)
        highest = max((each for each in priorities.values() if each is not None), default=None)
        takers = [n for n, each in priorities.items() if (n in reporting if each is None else each == highest)]
        # If none seems ready, a replica may lag, or a queue may have moved.
        takers = takers or [*priorities]
        Random(poll.number).shuffle(takers)
        return {number: (poll.limit + at) // len(takers) for at, number in enumerate(takers)}

    def _remember(self, worker: str, last: _LastPoll) -> None:
        polls = self._routes.polls
        while polls and (
            len(polls) >= WORKERS_MAX or next(iter(polls.values())).everywhere_s + WORKER_LISTED_S < self._now_s()
        ):
            del polls[next(iter(polls))]
        polls[worker] = last

    def by_partition(self, queues: Iterable[str]) -> dict[int, list[str]]:
        """Group queues by their partitions, as far as this process knows."""
        groups = defaultdict[int, list[str]](list)
        for name in queues:
            groups[self.number_of(name)].append(name)
        return groups

    # Queries.

    async def read(self, query: messages.Query, kind: Any, level: ReadLevel, ask: Ask | None = None) -> Any:
        """Answer a query from the partitions that it concerns. `ask` replaces a plain read, as for a cache."""
        ask, moved = ask or self._asker(level), self._routes.moved
        if not isinstance(query, messages.RoutedQuery):
            return msgspec.msgpack.decode(await ask(0, query), type=kind)
        while True:
            if isinstance(query, messages.HasReadyJobs):
                numbers = sorted(self.by_partition(query.queues)) or [0]
            else:
                numbers = [self.number_of(queue)] if (queue := _queue_of(query)) else [0, *moved.values()]
                if queue and not isinstance(query, messages.GetItems):
                    numbers += self.shards
            first = await ask(0, replace(query, routes_known=len(moved))) if numbers[0] == 0 else None
            if first is None or not first.startswith(_MOVED):
                break
            moved |= cast(Moved, _REPLIES.decode(first)).queues
        answers = [] if first is None else [msgspec.msgpack.decode(first, type=kind)]
        if numbers == [0] or (isinstance(query, messages.GetJob | messages.HasReadyJobs) and any(answers)):
            return answers[0]

        async def other(number: int) -> Any:
            partition = await self.partition(number)
            answer = msgspec.msgpack.decode(await ask(number, query), type=kind)
            if answer is not None or level != STRONG:
                return answer
            if not await has_received(partition, self._own.partitions[:1], until_s=self._ends_s):
                raise NotAccepted(f"Jobs are still on their way to {partition.log_name}. See /health.")
            return msgspec.msgpack.decode(await ask(number, query), type=kind)

        answers += (await _each(filter(None, numbers), other)).values()
        merged = _merged(query, answers, self.shards)
        may_miss = merged is None or isinstance(query, messages.ListJobs | messages.ListQueues)
        if not (may_miss and level == STRONG and self.shards):
            return merged
        # A shard may have returned a job meanwhile. Jobs go only that way, so their homes are read last.
        homes = [number for number in numbers if number not in self.shards]
        await self._await_returns(homes)
        from_shards = [answer for number, answer in zip(numbers, answers, strict=True) if number not in homes]
        return _merged(query, [*from_shards, *(await _each(homes, other)).values()], self.shards)

    def _asker(self, level: ReadLevel) -> Ask:
        async def ask(number: int, query: messages.Query) -> bytes:
            partition = await self.partition(number)
            return (await partition.read(encode_message(query), level=level, deadline_s=self._left_s)).answer

        return ask


async def has_received(receiver: PartitionHandle, senders: Sequence[PartitionHandle], *, until_s: float) -> bool:
    """Wait until a partition has all messages sent to it so far. Return False at the loop's time `until_s`."""
    now_s, pause_s = asyncio.get_running_loop().time, _PAUSE_S
    for sender in senders:
        sent = await sender.last_sent(receiver.log_name)
        while await receiver.last_accepted(sender.log_name) < sent:
            if now_s() >= until_s:
                return False
            await asyncio.sleep(min(pause_s, until_s - now_s()))
            pause_s *= 1.5
    return True


def _is_unknown(refusal: Refused) -> bool:
    return refusal.reason in ("unknown_job", messages.ELSEWHERE)


def _queue_of(message: object) -> str | None:
    return message.name if isinstance(message, messages.PauseQueue) else getattr(message, "queue", None)


def _merged(query: messages.RoutedQuery, answers: Sequence[Any], shards: Sequence[int]) -> Any:
    """Combine the answers of partitions. Later ones win, since a lagging partition 0 may still show a moved queue."""
    if isinstance(query, messages.ListQueues):
        return merged_queues([view for each in answers for view in each], shards)
    if not isinstance(query, messages.ListJobs):
        return next(filter(None, answers), answers[0])
    # Below this number, some partition has jobs that it has not examined.
    floor = max(each.next or 0 for each in answers)
    jobs = {job.number: job for each in answers for job in each.items if job.number >= floor}
    items = [jobs[number] for number in sorted(jobs, reverse=True)[: query.limit]]
    return JobPage(items, items[-1].number if len(items) == query.limit else floor or None)


def merged_queues(views: Sequence[messages.QueueView], shards: Sequence[int]) -> list[messages.QueueView]:
    """Return one view of each queue: that of its last partition, with the counts of the shards added."""
    queues = {view.name: view for view in views if view.partition not in shards}
    for part in (view for view in views if view.partition in shards):
        if (whole := queues.get(part.name)) is None:
            # A shard keeps the counts of a queue that the program no longer has.
            if part.waiting or part.running or part.failed:
                queues[part.name] = replace(part, partition=0, settings=None)
        else:
            counts = {name: getattr(whole, name) + getattr(part, name) for name in _COUNTS}
            oldest_ns = min((each for each in (whole.oldest_ns, part.oldest_ns) if each is not None), default=None)
            queues[part.name] = replace(whole, oldest_ns=oldest_ns, **counts)
    return [view for _, view in sorted(queues.items())]


async def _each[T](numbers: Iterable[int], call: Callable[[int], Coroutine[Any, Any, T]]) -> dict[int, T]:
    async with open_tasks() as tasks:
        calls = {number: tasks.create_task(call(number)) for number in numbers}
    return {number: task.result() for number, task in calls.items()}
