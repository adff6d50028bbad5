"""One attempt of a job or step that yields: runs its generator, and writes the items to the run's stream.

The generator never waits for a write. The attempt's first write withdraws the items of an earlier attempt, and a
failure withdraws its own.

Promise:    an attempt returns only when all its items are stored. It fails once a write does.
Checked by: tests/app/callables/jobs/test_streams.py
"""

import asyncio
import inspect
import itertools
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, closing, suppress
from functools import partial
from typing import Any, Final, cast

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.calls.results import ResultCodec
from ropewalk.app.callables.jobs import QueuedFunction
from ropewalk.app.callables.registry import Registry
from ropewalk.app.callables.streams import WRITE_PAUSE_S, AppendCall
from ropewalk.app.database.messages import value_in
from ropewalk.app.database.rows.arguments.codecs import INVALID, reason_of
from ropewalk.app.database.rows.models.origins import copy_of
from ropewalk.app.database.rows.serialization.encodings import encoding_classes
from ropewalk.app.database.store.keys import IMMUTABLE
from ropewalk.app.errors import Refuse
from ropewalk.coordination.jobs.limits import STREAM_ITEM_BYTES_MAX, STREAM_ITEMS_AT_ONCE_MAX, VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import AppendItems, FinalFailure
from ropewalk.coordination.workflows.step_executor import is_cancelling
from ropewalk.errors import RopewalkError
from ropewalk.host.tasks import open_tasks

_SERIALS: Final = itertools.count(1)
"""Orders the tries of a step that share one lease."""

_LISTS: Final = msgspec.json.Decoder(tuple[msgspec.Raw])


class StreamWriter:
    """The writer for a function with this `name` and these `results`. `first` is its first write, without items.

    Without that, it only collects the values.
    """

    def __init__(
        self, sender: QueuedFunction[Any, Any], name: str, results: ResultCodec, first: AppendItems | None
    ) -> None:
        self._sender, self._name, self._results = sender, name, results
        self._first = first and replace(first, serial=next(_SERIALS))
        self._loop = asyncio.get_running_loop()
        self._values: list[object] = []
        self._size = 0
        self._unwritten: deque[bytes] = deque()
        self._has_items, self._has_returned = asyncio.Event(), asyncio.Event()
        self._has_stopped = False

    async def run(
        self,
        function: Callable[..., Any],
        kwargs: Mapping[str, Any],
        in_thread: Callable[[Callable[[], object]], Awaitable[object]],
        args: Sequence[Any] = (),
    ) -> list[object]:
        """Run a generator function, and return its values. `in_thread` runs one that is not async."""
        work = partial(function, *args, **kwargs)
        is_async = any(map(inspect.isasyncgenfunction, (function, inspect.unwrap(function))))
        is_stored = False
        try:
            async with open_tasks() as tasks:
                tasks.create_task(self._write_all())
                if is_async:
                    await cast(Registry, self._sender.code).job_hooks.run_in_task(lambda: self._take_async(work))
                else:
                    await in_thread(lambda: self._take(work))
                self._has_returned.set()
                self._has_items.set()
            is_stored = True
        finally:
            self._has_stopped = True
            if not (is_stored or is_cancelling()):
                # If this write fails too, the next attempt withdraws the items.
                with suppress(RuntimeError):
                    await self._write(serial=next(_SERIALS))
        return self._values

    async def _take_async(self, work: Callable[[], Any]) -> None:
        made = work()
        async with aclosing(await made if inspect.isawaitable(made) else made) as values:
            async for value in values:
                self._add(value)
                self._has_items.set()
                if not len(self._values) % STREAM_ITEMS_AT_ONCE_MAX:
                    # A generator that never waits would block the event loop.
                    await asyncio.sleep(0)

    def _take(self, work: Callable[[], Any]) -> None:
        with closing(work()) as values:
            for value in values:
                if self._has_stopped:
                    return
                self._add(value)
                self._loop.call_soon_threadsafe(self._has_items.set)

    def _add(self, value: object) -> None:
        """Keep a value as it is now. Raises FinalFailure if it can't be stored, as in any other attempt."""
        try:
            json = bytes(_LISTS.decode(self._results.encode([value]))[0])
        except INVALID as error:
            mistake = f"{self._name} has yielded a value that doesn't fit its return annotation: {reason_of(error)}."
            raise FinalFailure(mistake) from error
        if type(value) not in IMMUTABLE:
            if classes := encoding_classes(value):
                raise FinalFailure(
                    f"A stream is plain text, so {self._name} can't yield a {classes[0].__name__}'s `Encoded` field."
                )
            value = copy_of(value)
        self._size += len(json) + 1
        if len(json) > STREAM_ITEM_BYTES_MAX or self._size >= VALUE_BYTES_MAX:
            raise FinalFailure(
                f"{self._name} has yielded {len(json)} bytes, and {self._size} in all. The limits are "
                f"{STREAM_ITEM_BYTES_MAX} and {VALUE_BYTES_MAX}. Store the data elsewhere, and yield its name."
            )
        self._values.append(value)
        self._unwritten.append(json)

    async def _write_all(self) -> None:
        await self._write()
        offset = 0
        while self._unwritten or not self._has_returned.is_set():
            if items := self._next_items():
                await self._write(offset=offset, items=items)
                offset += len(items)
                with suppress(TimeoutError):
                    async with asyncio.timeout(WRITE_PAUSE_S):
                        await self._has_returned.wait()
            else:
                await self._has_items.wait()
                self._has_items.clear()

    def _next_items(self) -> list[bytes]:
        items: list[bytes] = []
        size = 0
        while self._unwritten and size < STREAM_ITEM_BYTES_MAX and len(items) < STREAM_ITEMS_AT_ONCE_MAX:
            items.append(self._unwritten.popleft())
            size += len(items[-1])
        return items

    async def _write(self, **fields: object) -> None:
        if self._first is None:
            return
        call = AppendCall(self._sender.name, msgspec.json.encode(replace(self._first, **fields)))
        try:
            value_in(await self._sender._backend().call(self._sender, call, Options()))
        except RopewalkError as error:
            # Only the function's own refusal says that it has had no effect.
            kind = FinalFailure if isinstance(error, Refuse) and error.code == "too_large" else RuntimeError
            raise kind(f"The items of {self._name} can't be stored. {error}") from error
