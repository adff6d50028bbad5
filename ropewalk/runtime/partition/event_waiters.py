"""Waiting for a partition's events: any event, or the next one for a subject or subject prefix.

    with leader.waiting_for("lock/7") as heard:       register first,
        reply = await leader.submit(…)                then cause the event,
        event = await heard.event(deadline_s=5)       then receive it

A subject that ends with `/` is a prefix. A waiter is woken only by matching events.

Not given:  that a lagging replica delivers all events of a subject: those no longer in memory when it catches up are
            skipped, even if the service retains them on disk.
Checked by: tests/runtime/partition/test_events.py
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ropewalk.core.chain import START, Position
from ropewalk.core.event_feed import Feed, NumberedEvent
from ropewalk.errors import NotAccepted, RopewalkError


class LocalEventWatch:
    """A subscription to one subject's events on a local partition, from the moment it was opened."""

    def __init__(self, listeners: EventWaiters) -> None:
        self._listeners = listeners
        self._events: asyncio.Queue[tuple[NumberedEvent, Position] | RopewalkError] = asyncio.Queue()
        self.position = START

    def tell(self, event: NumberedEvent, position: Position) -> None:
        """Queue an event for the subscriber, with the position of a state that includes it."""
        self._events.put_nowait((event, position))

    def fail(self, error: RopewalkError) -> None:
        """End the watch with an error."""
        self._events.put_nowait(error)

    @property
    def has_news(self) -> bool:
        """True if the next event has already arrived."""
        return not self._events.empty()

    @property
    def through(self) -> int:
        """The number of the partition's newest event that has been dispatched to waiters."""
        return self._listeners.told

    async def event(self, *, deadline_s: float) -> NumberedEvent:
        """Return the next event. Raises NotAccepted on timeout, or if the partition has stopped."""
        try:
            async with asyncio.timeout(deadline_s):
                told = await self._events.get()
        except TimeoutError:
            raise NotAccepted(f"Nothing happened within {deadline_s:.3g} s. Wait again.") from None
        if isinstance(told, RopewalkError):
            raise told
        event, self.position = told
        return event


class EventWaiters:
    """All waiters for one partition's events."""

    def __init__(self, feed: Feed) -> None:
        self._feed = feed
        self._told = feed.last
        self._by_subject: dict[str, list[LocalEventWatch]] = {}
        self._news = asyncio.Event()
        self._failure: RopewalkError | None = None

    @contextmanager
    def subject(self, subject: str) -> Iterator[LocalEventWatch]:
        """Subscribe to a subject's events until the block ends. A subject that ends with `/` is a prefix."""
        heard = LocalEventWatch(self)
        if self._failure is not None:
            heard.fail(self._failure)
        self._by_subject.setdefault(subject, []).append(heard)
        try:
            yield heard
        finally:
            waiting = self._by_subject[subject]
            waiting.remove(heard)
            if not waiting:
                del self._by_subject[subject]

    async def wait_behind(self, after: int, *, deadline_s: float) -> None:
        """Wait until there is an event after number `after`, for at most `deadline_s`."""
        with suppress(TimeoutError):
            async with asyncio.timeout(deadline_s):
                while self._told <= after:
                    await self._wait_for_news()

    @property
    def told(self) -> int:
        """The number of the newest event that may be shown to clients."""
        return self._told

    def tell(self, position: Position) -> None:
        """Dispatch the new events to their waiters. The state at `position` includes all of them."""
        feed, told = self._feed, self._told
        if feed.last == told:
            return
        self._told = feed.last
        # Older ones would have to be read from disk, while everybody waits.
        after = max(told, feed.oldest_in_memory - 1)
        for event in feed.behind(after, limit=feed.last - after) if self._by_subject else ():
            for subject in _about(event.event.subject):
                for heard in self._by_subject.get(subject, ()):
                    heard.tell(event, position)
        self._wake()

    def fail(self, error: RopewalkError) -> None:
        """Fail all current and future waiters with `error`."""
        self._failure = error
        for waiting in self._by_subject.values():
            for heard in waiting:
                heard.fail(error)
        self._wake()

    async def _wait_for_news(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        await self._news.wait()

    def _wake(self) -> None:
        """Wake all current waiters, and reset the event for later ones."""
        self._news.set()
        self._news = asyncio.Event()


def _about(subject: str) -> Iterator[str]:
    """Yield a subject and its prefixes: `a/b/c`, `a/b/` and `a/`."""
    yield subject
    end = len(subject) - 1
    while (end := subject.rfind("/", 0, end)) >= 0:
        yield subject[: end + 1]
