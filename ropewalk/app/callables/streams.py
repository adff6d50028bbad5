"""A run's stream as callers see it: its items, and the calls that write and read them on a node.

    async for item in run.watch():
        text = "" if item.is_reset else text + item.value

The job queue stores streams: see `ropewalk.coordination.jobs.streams`. A reader makes one long poll after another.

Checked by: tests/app/callables/jobs/test_streams.py
"""

import asyncio
import inspect
from collections import abc
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import GenericAlias
from typing import Any, Final, get_args, get_origin

from ropewalk.app.database import messages
from ropewalk.app.database.messages import Call
from ropewalk.app.database.rows.serialization.encodings import holders_of, secret_fields
from ropewalk.app.errors import AppUsageError, Refuse, line_of
from ropewalk.coordination.jobs.messages import ITEMS, AppendItems, GetItems, ItemPage, Reply
from ropewalk.core.refusals import Refused
from ropewalk.core.signatures import return_annotation
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import open_tasks
from ropewalk.runtime.service.handles import ServiceHandle
lazy from ropewalk.coordination.jobs import client
lazy from ropewalk.coordination.jobs.own_worker import claim_if_direct

APPEND_PATH: Final = "/job-leases/items"

WRITE_PAUSE_S: Final = 0.1
"""The least time between an attempt's writes. Items that arrive meanwhile share the next one."""

_ITERATORS: Final = (
    *(abc.Iterator, abc.Iterable, abc.Generator),
    *(abc.AsyncIterator, abc.AsyncIterable, abc.AsyncGenerator),
)


@dataclass(frozen=True, slots=True)
class StreamItem:
    """A `value` that a run has yielded. One that `is_reset` has none, and withdraws all items before it."""

    number: int
    value: Any
    is_reset: bool = False


class AppendCall(Call, frozen=True, gc=False):
    """A worker's write to a stream. Its arguments are an `AppendItems`."""


def is_generator(function: Callable[..., Any]) -> bool:
    """Return True if a function yields. One that a decorator has wrapped counts only if it declares an iterator."""
    if _yields(function):
        return True
    declared = str(return_annotation(function)).partition("[")[0]
    return _yields(inspect.unwrap(function)) and declared.endswith(tuple(each.__name__ for each in _ITERATORS))


def result_type(function: Callable[..., Any], hint: Any) -> Any:
    """Return the type of a job's or step's result, given its return annotation. A generator's is a list."""
    if not is_generator(function):
        return hint
    if hint is not Any and (get_origin(hint) or hint) not in _ITERATORS:
        kind = "AsyncIterator" if inspect.isasyncgenfunction(inspect.unwrap(function)) else "Iterator"
        mistake = f"{function.__name__} yields, so annotate its result as in `-> {kind}[str]`."
        raise AppUsageError(mistake, where=line_of(function))
    items = GenericAlias(list, (*get_args(hint), Any)[:1])
    if any(map(secret_fields, holders_of(items, "item"))):
        mistake = f"A stream is plain text, so {function.__name__} can't yield an `Encoded` value. Return a list."
        raise AppUsageError(mistake, where=line_of(function))
    return items


def append_reply(reply: Reply) -> bytes:
    """Encode the queue's answer to a write as an app's reply."""
    if isinstance(reply, Refused):
        return messages.refusal(Refuse(reply.reason, reply.detail, 409))
    return messages.RESULT + b"null"


async def append(node: ServiceHandle, command: AppendItems, *, deadline_s: float) -> bytes:
    """Make one attempt of a write, and return the encoded reply."""
    await claim_if_direct(node, command.job, command.attempt, deadline_s=deadline_s)
    return append_reply(await client.submit(node, command, deadline_s=deadline_s))


async def read(node: ServiceHandle, query: GetItems) -> ItemPage:
    """Return a reader's next items, if there are any."""
    page: ItemPage = await client.read(node, query, ItemPage)
    return page


async def await_items(
    node: ServiceHandle, query: GetItems, await_end: Callable[[], abc.Awaitable[object]], *, wait_s: float
) -> None:
    """Return when a reader may have new items, or when `await_end` does, which must be within `wait_s`."""
    router = client.router_of(node)
    async with (await router.partition(router.number_of(query.queue))).subscribe(ITEMS + query.id) as watch:

        async def has_event(within_s: float) -> bool:
            with suppress(NotAccepted):
                return bool(await watch.event(deadline_s=within_s))
            return False

        # While items flow, nothing needs to wait for the run's end.
        if (await read(node, query)).has_news or await has_event(min(wait_s, 1.5 * WRITE_PAUSE_S)):
            return

        async def until_end() -> None:
            await await_end()

        async with open_tasks() as tasks:
            waits = [tasks.create_task(has_event(wait_s)), tasks.create_task(until_end())]
            await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            for each in waits:
                each.cancel()


def _yields(function: Callable[..., Any]) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)
