"""The receiving end of a live query: a slot for the latest result, and the loop that subscribes again after a loss.

Promise:    a slow watcher gets the latest result, and none twice in a row. Each subscription begins with a Strong
            read, so results never go back in time.
Checked by: tests/app/node/live/test_live.py
"""

import asyncio
import logging
import random
from collections import deque
from collections.abc import AsyncGenerator, Callable
from concurrent.futures import Future
from contextlib import aclosing, suppress
from typing import Final

from ropewalk.errors import NotAccepted

LOG = logging.getLogger("ropewalk")

Update = tuple[bytes, str]
"""An encoded reply (`messages`), and the token of its state."""

Updates = AsyncGenerator[Update]

_PAUSE_MIN_S: Final = 0.05
_PAUSE_MAX_S: Final = 2.0


class Watcher:
    """A slot that any thread fills, and the event loop that made it reads."""

    def __init__(self) -> None:
        self._loop, self._changed = asyncio.get_running_loop(), asyncio.Event()
        self._latest: deque[Update] = deque(maxlen=1)
        self._error: BaseException | None = None
        self._has_ended = self._is_woken = False

    def put(self, update: Update) -> None:
        """Replace the update that waits."""
        self._latest.append(update)
        self._wake()

    def end(self, error: BaseException | None = None) -> None:
        """End `updates` after the update that waits."""
        if not self._has_ended:
            self._error, self._has_ended = error, True
            self._wake()

    def abandon(self) -> None:
        """Keep no update any more, since the reader has left."""
        self._latest = deque(maxlen=0)

    async def updates(self) -> Updates:
        """Yield the latest update whenever there is one."""
        while not self._has_ended or self._latest:
            if self._latest:
                yield self._latest.pop()
            else:
                await self._changed.wait()
                self._changed.clear()
                self._is_woken = False
        if self._error is not None:
            raise self._error

    def _wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            # The reader's loop may be closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._changed.set)


class Subscriptions:
    """The open subscriptions of one backend."""

    def __init__(self) -> None:
        self._producers: set[Future[None]] = set()
        self.is_closed = False

    async def updates(self, start: Callable[[Watcher], Future[None]]) -> Updates:
        """Start a producer, yield its updates until it ends, and cancel it if the reader leaves first."""
        if self.is_closed:
            return
        watcher = Watcher()
        self._producers.add(producer := start(watcher))
        producer.add_done_callback(lambda _: watcher.end(None if producer.cancelled() else producer.exception()))
        try:
            async with aclosing(watcher.updates()) as updates:
                async for update in updates:
                    yield update
        finally:
            self._producers.discard(producer)
            watcher.abandon()
            producer.cancel()

    def close(self) -> None:
        """End all subscriptions, and later ones at once."""
        self.is_closed = True
        for producer in self._producers.copy():
            producer.cancel()


async def resubscribing(name: str, subscribe: Callable[[], Updates], *, deadline_s: float) -> Updates:
    """Yield the changes of a result across lost subscriptions. Raises NotAccepted if the first is not in time."""
    now_s = asyncio.get_running_loop().time
    ends_s, pause_s, last = now_s() + deadline_s, _PAUSE_MIN_S, None
    while True:
        try:
            async with aclosing(subscribe()) as updates:
                async for update in updates:
                    pause_s = _PAUSE_MIN_S
                    if update[0] != last:
                        last = update[0]
                        yield update
        except NotAccepted as error:
            if last is None and now_s() + pause_s >= ends_s:
                raise
            if pause_s < _PAUSE_MAX_S <= 2 * pause_s:
                LOG.warning("The live query %s gets no results, and keeps trying. %s", name, error)
            await asyncio.sleep(pause_s * random.uniform(0.5, 1))
            pause_s = min(2 * pause_s, _PAUSE_MAX_S)
        else:
            return
