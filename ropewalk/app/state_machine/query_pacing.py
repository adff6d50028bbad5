"""The pace of a query. Its transaction calls a pacer's `checkpoint` after every few rows.

    Probe     the first run, on the event loop and the applied state. It ends after `SHORT_QUERY_S`
    Slicer    the second run, on snapshots and in time slices
    Sprint    the run after a lost snapshot, on the event loop and to its end

After a long run, the next call of that query skips its probe, which would only be thrown away: see `LongRuns`.

Checked by: tests/app/state_machine/test_long_queries.py
"""

from asyncio import CancelledError
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import thread_time
from typing import NoReturn

import msgspec

from ropewalk.app.database.limits import LONG_QUERIES_MAX, SHORT_QUERY_S
from ropewalk.app.database.transactions.transaction import Deferred
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.host.time_slices import TimeSlices


class LongQuery(NotAccepted):
    """A query's first run has taken too long. It must start again in time slices."""


class LongRuns:
    """The queries of one replica whose last run in time slices was long."""

    def __init__(self) -> None:
        self.names: set[str] = set()
        self._running = 0

    @contextmanager
    def measuring(self, name: str, slices: TimeSlices) -> Iterator[None]:
        """Note whether a run is long. It has a thread of its own, whose processor time leaves out its pauses."""
        began_s = thread_time()
        self._running += 1
        try:
            yield
        finally:
            self._running -= 1
        # A simulation must not depend on the machine's speed.
        if thread_time() - began_s > SHORT_QUERY_S and not slices.is_virtual:
            self.names.add(name)

    def skip_probe(self, name: str) -> None:
        """Raise LongQuery for one call of a query in `names`, unless it would then wait for other long queries.

        Its arguments may make this call short, so further ones have their probes until it has proved long again.
        """
        self.names.remove(name)
        if self._running < LONG_QUERIES_MAX // 2:
            raise LongQuery("This query was long, and so starts on a snapshot.")


class Pacer(msgspec.Struct, kw_only=True):
    """The pace of one run. `failure` has ended the run, even if the app's code has caught it."""

    failure: RopewalkError | None = None
    ends_s: float = 0.0
    page_rows: int = 0
    """The most rows in a page of its scans, or 0 for the usual size."""
    is_considerate: bool = False
    """True once it has searched. Searches run all day, so they keep commands' waits short, and take longer."""

    def checkpoint(self) -> None:
        """Continue, suspend or end the run."""
        raise NotImplementedError

    def fail(self, error: RopewalkError) -> NoReturn:
        """End the run with an exception that passes `except Exception`."""
        self.failure = error
        raise Deferred(str(error))


class Probe(Pacer):
    """A pacer that fails with LongQuery. Its time begins at the first checkpoint, which most queries never reach."""

    clock: Callable[[], float]

    def checkpoint(self) -> None:
        """End the run if its time is over."""
        if not self.ends_s:
            self.ends_s = self.clock() + SHORT_QUERY_S
        elif self.clock() > self.ends_s:
            self.fail(LongQuery("This query is long, and starts again on a snapshot."))


class Sprint(Pacer):
    """A pacer that never gives way. SQL, which must not block the loop, fails it with LongQuery."""

    def checkpoint(self) -> None:
        """Continue."""


class Slicer(Pacer):
    """A pacer that gives way while it `may_pause`. After a pause, `check` raises if the run can't continue."""

    slices: TimeSlices
    may_pause: Callable[[], bool]
    check: Callable[[], None] = lambda: None
    become_report: Callable[[], None] = lambda: None
    """Call it on the loop before waiting for SQL. It raises NotAccepted if too many do."""

    def checkpoint(self) -> None:
        """Give way if the slice is over."""
        if self.failure is not None:
            self.fail(self.failure)
        if self.slices.clock() < self.ends_s or not self.may_pause():
            return
        try:
            self.ends_s = self.slices.give_way(is_considerate=self.is_considerate)
            self.check()
        except RopewalkError as error:
            self.fail(error)
        except CancelledError:
            # `run_suspendable` raises it again. It must not count as an exception of the app's code.
            self.fail(NotAccepted("The query was cancelled."))
