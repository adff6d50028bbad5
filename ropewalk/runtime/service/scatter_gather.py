"""Scatter-gather reads over all partitions: queries without a key, and paged key listings.

    service = Service.keyed(…, answer=answer, join=join, key=lambda about: about.receipt, partitions=4)

    answer(state, query)     one partition's response
    join(query, answers)     the combined response, from all responses in partition order

A query that has the key's field goes only to that key's partition. Any other goes to all partitions, if there is a
`join`.

Promise:    each partition answers from a state that satisfies the read level; the token covers all of them.
Not given:  one moment for all partitions: what moves from one to another meanwhile may be seen twice, or not at all.
Checked by: tests/runtime/service/test_scatter_gather.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import reduce
from typing import Final

from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.limits import KEYS_PAGE_MAX
from ropewalk.core.partitioning import count_of
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Rejected
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.service.handles import Keys, PartitionHandle, ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS, ReadLevel

_GLANCE_S: Final = 2.0
"""Deadline of `ask_all_stale` for each partition. It is short, because a person is waiting."""


async def active_partitions(service: ServiceHandle) -> Sequence[PartitionHandle]:
    """Return the partitions that have keys as of this call."""
    await service.refresh_topology()
    return service.partitions[: count_of(service.partitioning)]


async def ask_each[T](partitions: Sequence[PartitionHandle], ask: Callable[[int], Awaitable[T]]) -> list[T]:
    """Call `ask` for all partitions concurrently, and return the results in partition order."""
    async with open_tasks() as tasks:
        asked = [tasks.create_task(_awaited(ask(number))) for number in range(len(partitions))]
    return [task.result() for task in asked]


async def ask_all[T](
    partitions: Sequence[PartitionHandle], ask: Callable[[int], Awaitable[tuple[T, VectorClock]]]
) -> tuple[list[T], VectorClock]:
    """Call `ask` for all partitions concurrently, and return the results with their merged consistency token."""
    told = await ask_each(partitions, ask)
    return [answer for answer, _ in told], merge_tokens(token for _, token in told)


async def ask_all_stale[T](partitions: Sequence[PartitionHandle], query: object, answer: type[T]) -> list[T]:
    """Run a query on all partitions, allowing any staleness. Meant for figures shown to people."""
    encoded = encode_message(query)
    told = await ask_each(
        partitions, lambda number: partitions[number].read(encoded, level=ANY_STALENESS, deadline_s=_GLANCE_S)
    )
    return [decode_value(each.answer, answer) for each in told]


async def list_keys(
    partitions: Sequence[PartitionHandle], *, after: str | None, limit: int, level: ReadLevel, deadline_s: float
) -> Keys:
    """Return the first `limit` keys after `after`, across all partitions."""
    if not 1 <= limit <= KEYS_PAGE_MAX:
        raise Rejected(f"Invalid limit {limit}. Use 1 to {KEYS_PAGE_MAX}.")
    now_s = asyncio.get_running_loop().time
    ends_s = now_s() + deadline_s
    keys: set[str] = set()
    tokens = []
    for partition in partitions:
        # One more than asked for, which tells whether there is another page.
        page, position = await partition.keys(after=after, limit=limit + 1, level=level, deadline_s=ends_s - now_s())
        tokens.append(partition.token(position))
        keys.update(page)
    listed = sorted(keys)
    return Keys(listed[:limit], listed[limit - 1] if len(listed) > limit else None, merge_tokens(tokens))


def merge_tokens(tokens: Iterable[VectorClock]) -> VectorClock:
    """Merge tokens into one that includes all of them."""
    return reduce(VectorClock.merged, tokens, VectorClock())


async def _awaited[T](asked: Awaitable[T]) -> T:
    return await asked
