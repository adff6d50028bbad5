"""A subscriber's commits, which tell a partition of its source which events it still needs.

They only control retention. The cursor that makes each event take effect once is in the subscriber's own state.

Checked by: tests/events/test_readers.py
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Final, NoReturn

from msgspec import UNSET, UnsetType

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.core.event_fields import Reads
from ropewalk.errors import Rejected, RopewalkError, sentence
from ropewalk.http.builtin_routes.event_routes import COMMIT, CommitCursor
from ropewalk.http.clients.client import ServiceClient
from ropewalk.net.resilience.outcomes import ForeignAnswer
from ropewalk.observability.attention import FindingReporter
from ropewalk.runtime.calls.event_readers import COMMIT_EVERY_S

LOG = logging.getLogger("ropewalk")

_REFUSED_PAUSE_S: Final = 30.0


class CursorCommitter:
    """The commits for one source log. They follow the slowest of the subscriber's `receivers` partitions.

    `identity` returns that of the subscriber's data, or an empty text.
    """

    def __init__(
        self, client: ServiceClient, reader: str, log: str, identity: Callable[[], str], *, receivers: int
    ) -> None:
        self._client, self._reader, self._log, self._identity = client, reader, log, identity
        self._stored = [-1] * receivers
        self._through = -1
        self._rewinds = True
        self._moved = asyncio.Event()
        self._has_position = asyncio.Event()
        self._partition = int(log.rpartition("/")[2])

    def note(self, receiver: int, stored: int, *, is_processed: bool = True) -> None:
        """Take note of the last event that a partition has stored."""
        self._stored[receiver] = stored
        if is_processed:
            self._move(min(self._stored))

    def step(self) -> None:
        """Pass one stored event, so that a page of slow handlers doesn't look like an absent subscriber."""
        self._move(min(self._through + 1, *self._stored))

    def _move(self, through: int) -> None:
        if through != self._through:
            self._rewinds |= through < self._through
            self._through = through
            self._moved.set()
            self._has_position.set()

    async def register(self, reads: Reads) -> None:
        """Tell the source which kinds and fields the subscriber reads."""
        await self._has_position.wait()
        await self._client.ask(COMMIT, self._commit(rewinds=False, reads=reads))

    def _commit(self, *, rewinds: bool, reads: Reads | UnsetType = UNSET) -> CommitCursor:
        return CommitCursor(self._partition, self._reader, self._through, rewinds, reads, self._identity() or UNSET)

    async def run(self, reporter: FindingReporter) -> NoReturn:
        """Commit the cursor when it has moved, until cancelled."""
        has_warned = False
        while True:
            await self._moved.wait()
            commit = self._commit(rewinds=self._rewinds)
            pause_s = COMMIT_EVERY_S
            self._moved.clear()
            self._rewinds = False
            try:
                await self._client.ask(COMMIT, commit)
                reporter.clear()
            except RopewalkError as error:
                self._rewinds |= commit.rewinds
                self._moved.set()
                # The delivery reports a source that is down.
                if isinstance(error, Rejected | ForeignAnswer):
                    reporter.report(finding := self._refused(error))
                    if not has_warned:
                        LOG.warning("%s", finding.text)
                    pause_s, has_warned = _REFUSED_PAUSE_S, True
            await asyncio.sleep(pause_s)

    def _refused(self, error: RopewalkError) -> Finding:
        problem = f"{self._log} has refused to keep its events for {self._reader}."
        action = "If it runs release 0.4.0 or older, upgrade it. A proxy must pass on POST /events/N/cursor."
        return Finding(
            "subscriber", f"{self._reader} of {self._log}", problem, sentence(error), action, patience_s=STALLED_S
        )
