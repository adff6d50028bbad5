"""The garbage collector's tuning in a serving process: short pauses, and memory that is given back.

Long-lived objects are frozen, so that collections skip them. But a replica has reference cycles, so it would never be
freed once it has moved to another node. After such moves, one collection visits the frozen objects too.
Inside a user's web server nothing is frozen, and collections only become rarer.

Checked by: tests/cli/test_garbage_collector.py, tests/app/embedding/test_web.py
"""

import asyncio
import ctypes
import gc
import logging
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from time import thread_time
from typing import Final

from ropewalk.host.tasks import background_tasks

LOG = logging.getLogger("ropewalk")

_SLOW_COLLECTION_S: Final = 0.02

_PAUSE_MAX_S: Final = 0.4
"""The longest pause for freeing replicas. After a longer one, other nodes would take over this one's partitions."""

_CHECK_S: Final = 2.0

_COLLECTS_AT: Final = (1, 10)
"""The checks after the last drop at which to collect. A request or a timer may still hold a replica at first."""

_DEFAULT_THRESHOLD: Final = 2_000
"""Python's own threshold for a collection, in new objects."""

_THRESHOLD: Final = 50_000
"""More objects than a few hundred waiting requests have."""


@contextmanager
def fewer_collections() -> Iterator[None]:
    """Raise the garbage collector's threshold until the block ends, unless the program has set its own.

    Requests wait together for their record. By default their objects survive two collections meanwhile, and so cause
    full ones, which take a seventh of a busy server's time.
    """
    before = gc.get_threshold()[0]
    if before != _DEFAULT_THRESHOLD:
        yield
        return
    gc.set_threshold(_THRESHOLD)
    try:
        yield
    finally:
        if gc.get_threshold()[0] == _THRESHOLD:
            gc.set_threshold(before)


@asynccontextmanager
async def short_collections(replicas: Callable[[], Iterable[str]]) -> AsyncIterator[None]:
    """Freeze long-lived objects until the block ends, in a process that runs only a node with these replicas."""
    collector = GarbageCollector()
    # Visiting the imported modules and the loaded state would add 20 ms to each full collection.
    collector.freeze()
    gc.callbacks.append(collector)
    try:
        async with background_tasks(collector.free_dropped(replicas)):
            yield
    finally:
        gc.callbacks.remove(collector)


class GarbageCollector:
    """A `gc` callback that freezes the survivors of a slow full collection.

    They are mostly values of a large state in memory, which have no cycles and are still freed when they are
    replaced. Otherwise each full collection would visit them all: a second for a million values with lists.
    """

    def __init__(self) -> None:
        self._began_s = 0.0
        self._frozen_s = 0.0
        """How long it took to visit the objects that are frozen now."""

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] < 2:
            return
        if phase == "start":
            self._began_s = thread_time()
        elif (took_s := thread_time() - self._began_s) > _SLOW_COLLECTION_S:
            self._frozen_s += took_s
            gc.freeze()

    def freeze(self) -> None:
        """Collect, and freeze all survivors."""
        began_s, before_s = thread_time(), self._frozen_s
        gc.collect()
        gc.freeze()
        self._frozen_s = before_s + thread_time() - began_s

    async def free_dropped(self, replicas: Callable[[], Iterable[str]]) -> None:
        """Free the memory of dropped replicas whenever a series of drops has ended, until cancelled."""
        running, checks = {*replicas()}, max(_COLLECTS_AT)
        while True:
            await asyncio.sleep(_CHECK_S)
            before, running = running, {*replicas()}
            checks = checks + 1 if before <= running else 0
            if checks in _COLLECTS_AT:
                self._collect_frozen()

    def _collect_frozen(self) -> None:
        if self._frozen_s > _PAUSE_MAX_S:
            LOG.warning(
                "Freeing the replicas that have moved away would pause this node for %.1f s. Restart it to get their "
                "memory back.",
                self._frozen_s,
            )
            return
        gc.unfreeze()
        self._frozen_s = 0.0
        self.freeze()
        # glibc keeps freed memory in the middle of its heap otherwise.
        if sys.platform == "linux" and (trim := getattr(ctypes.CDLL(None), "malloc_trim", None)) is not None:
            trim(0)
