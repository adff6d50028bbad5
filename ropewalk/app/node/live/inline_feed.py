"""The live queries of one partition in `App.test`, which run again as part of the call that affects them.

Checked by: tests/app/node/live/test_live.py
"""

from collections.abc import Mapping, Sequence

from ropewalk.app.database.store.read_sets import CLOCK
from ropewalk.app.database.store.write_log import WatchedMachine, WriteLog
from ropewalk.app.database.transactions.io_guard import forbidding_io
from ropewalk.app.node.live.shared_runs import SharedRuns
from ropewalk.errors import Failed, RopewalkError


class InlineFeed:
    """The counterpart of `live.feed` without an event loop."""

    def __init__(self) -> None:
        self.runs = SharedRuns()
        self._now_ns = 0

    def refresh(self, machine: WatchedMachine, now_ns: int) -> None:
        """Run the queries that are new or stale, or that time has affected since the last call."""
        if now_ns != self._now_ns:
            self._now_ns = now_ns
            self.runs.invalidate([CLOCK])
        for query in sorted(self.runs.stale):
            try:
                with forbidding_io():
                    answer = machine.read(query)
            except RopewalkError as error:
                self.runs.end(query, (error.__cause__ or error) if isinstance(error, Failed) else error)
            else:
                self.runs.publish(query, answer, "")
        self.runs.admit()


def refresh_feeds(feeds: Mapping[int, InlineFeed], machines: Sequence[WatchedMachine], now_ns: int) -> None:
    """Show the feeds, by partition, all writes and restarts since the last call, and run their stale queries."""
    for writer, machine in enumerate(machines):
        log, machine.write_log = machine.write_log, WriteLog(0)
        written = None if log is None else log.keys_after(0)
        for number, feed in feeds.items():
            feed.runs.invalidate(written, None if writer == number else writer)
    for number, feed in feeds.items():
        feed.refresh(machines[number], now_ns)
