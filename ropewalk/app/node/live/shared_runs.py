"""The live queries of one partition: who watches each, what it has read, and which must run again.

A query is known by its encoding, which has its arguments and its caller. Its watchers share its runs.

Checked by: tests/app/node/live/test_live.py
"""

from collections.abc import Collection

import msgspec

from ropewalk.app.callables.calls.watchers import Update, Watcher
from ropewalk.app.database import messages
from ropewalk.app.database.limits import LIVE_QUERIES_MAX
from ropewalk.app.database.store.read_sets import ReadIndex, ReadSet, partition_tag, split_reads
from ropewalk.errors import NotAccepted


class _SharedRun(msgspec.Struct):
    """A query's last run. Each watcher that is `joining` waits for the result as of a position."""

    reads: ReadSet
    update: Update | None = None
    watchers: set[Watcher] = set()
    joining: dict[Watcher, int] = {}


class SharedRuns:
    """The live queries of a partition. Its owner calls `invalidate`, runs those that are `stale`, and `admit`s."""

    def __init__(self) -> None:
        self.queries: dict[bytes, _SharedRun] = {}
        self.stale: set[bytes] = set()
        self._joined: set[bytes] = set()
        self._index = ReadIndex()

    def join(self, query: bytes, watcher: Watcher, position: int = 0) -> None:
        """Add a watcher whose first result must include a position."""
        if query not in self.queries:
            if len(self.queries) >= LIVE_QUERIES_MAX:
                detail = f"This process has {LIVE_QUERIES_MAX} live queries on one partition. Use another node."
                raise NotAccepted(detail, retry_after_s=1.0)
            self.queries[query] = _SharedRun(ReadSet())
            self.stale.add(query)
        self.queries[query].joining[watcher] = position
        self._joined.add(query)

    def leave(self, query: bytes, watcher: Watcher) -> None:
        """Remove a watcher, and the query with its last one."""
        if (run := self.queries.get(query)) is not None:
            run.watchers.discard(watcher)
            run.joining.pop(watcher, None)
            if not (run.watchers or run.joining):
                self.end(query)

    def invalidate(self, written: Collection[bytes] | None, other: int | None = None) -> None:
        """Mark the queries that have read any of these keys as stale, or with None all.

        With `other`, the keys are that partition's.
        """
        if other is not None:
            tag = partition_tag(other)
            written = [tag] if written is None else [tag + key for key in written]
        self.stale.update(self.queries if written is None else self._index.affected_by(written))

    def have_read(self, other: int) -> bool:
        """Return True if a query's last run has read another partition."""
        return self._index.has_key(partition_tag(other))

    def has_taker(self, query: bytes, through: int) -> bool:
        """Return True if a query has a watcher, or one that `admit` would accept at this position."""
        run = self.queries[query]
        return bool(run.watchers) or any(position <= through for position in run.joining.values())

    def publish(self, query: bytes, answer: bytes, token: str) -> None:
        """Keep the machine's answer to a run, and pass its reply on if that has changed."""
        if (run := self.queries.get(query)) is None:
            return
        reply, reads = split_reads(answer)
        try:
            messages.check_accepted(reply)
        except NotAccepted as error:
            self.end(query, error)
            return
        self.stale.discard(query)
        self._index.replace(query, run.reads, reads)
        before, run.update, run.reads = run.update, (reply, token), reads
        if before is None or before[0] != reply:
            for watcher in run.watchers:
                watcher.put(run.update)

    def admit(self, through: int = 0, *, only: bytes | None = None) -> None:
        """Give new watchers their first result, now that all writes `through` a position have been examined."""
        for query in (self._joined if only is None else self._joined & {only}) - self.stale:
            run = self.queries[query]
            for watcher, position in list(run.joining.items()):
                if position <= through and run.update is not None:
                    del run.joining[watcher]
                    run.watchers.add(watcher)
                    watcher.put(run.update)
            if not run.joining:
                self._joined.remove(query)

    def end(self, query: bytes, error: BaseException | None = None) -> None:
        """Remove a query, and end its watchers."""
        if (run := self.queries.pop(query, None)) is not None:
            self._index.replace(query, run.reads, ReadSet())
            self.stale.discard(query)
            self._joined.discard(query)
            for watcher in (*run.watchers, *run.joining):
                watcher.end(error)
