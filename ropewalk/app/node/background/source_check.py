"""The checks of a subscription against its source: the feed's name, the position in it, and the kinds and fields.

A subscription waits at its position if going on would repeat a feed under a new name, or pass over the events of a
misspelt kind.

Checked by: tests/app/node/background/test_source_check.py, test_renamed_sources.py, test_event_contracts.py
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NoReturn

from msgspec import UNSET

from ropewalk.app.callables.calls.event_handlers import EventSource, handlers_by_event
from ropewalk.app.callables.registry import Registry
from ropewalk.app.node.background.field_check import FieldCheck
from ropewalk.core.attention import Finding
from ropewalk.core.event_fields import Reads
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.events.anchors import check_replay
from ropewalk.events.commits import CursorCommitter
from ropewalk.events.positions import Positions, begin_position, read_positions, store_marks
from ropewalk.http.builtin_routes.event_routes import EventView, Feeds
from ropewalk.http.clients.client import ServiceClient
from ropewalk.runtime.service.handles import PartitionHandle

LOG: Final = logging.getLogger("ropewalk")

_REGISTER_EVERY_S: Final = 86_400.0
"""A registration expires at the source unless it is repeated."""
_REGISTER_PAUSE_S: Final = 1.0
_REFUSED_PAUSE_S: Final = 30.0

_KIND: Final = "kind"
"""The mark, with a stored name and a kind, that the source has declared a kind which has a handler."""


class SourceCheck:
    """The checks of an app's handlers for one source. They keep their marks in the app's partition `inbox`."""

    def __init__(self, code: Registry, source: EventSource, inbox: PartitionHandle) -> None:
        self._code, self._source, self._inbox = code, source, inbox
        self._fields = FieldCheck(code, source.name)
        self.stored_name = source.name
        """The name under which the position is stored. It is known after the first `compare`."""
        self.after = source.after
        """The numbers at which the positions have begun. From then on, they include those of earlier code."""
        self._positions = Positions({})
        self._feeds = Feeds([])
        """The source's latest description."""
        self._is_unused = False
        """True while the position is in another app's feed, and no event has had a handler."""
        self._notices: list[Finding] = []
        self._logged: set[str] = set()
        self._reads: Reads | None = None
        """The kinds and fields to register, or None if the source takes no registrations."""
        self._reads_changed = asyncio.Event()

    def findings(self) -> Sequence[Finding]:
        """Return the present notices."""
        return self._notices

    async def compare(self, client: ServiceClient, feeds: Feeds) -> None:
        """Take the source's description, and find the position. Raises Rejected if the feed must not be read."""
        if not self._feeds.partitions or feeds.name != self._feeds.name:
            await self._find_position(client, feeds)
        await self._check_kinds(feeds)
        self._fields.note_schemas(feeds.schemas or {})
        await self._store_field_marks()
        self._feeds = feeds
        self._refresh()

    async def checked(self, partition: int, events: Sequence[EventView]) -> Sequence[EventView]:
        """Check a page before its delivery. Return it with the doubts that may make events dead letters."""
        if self._is_unused:
            handled = self._code.derived[handlers_by_event, self._code]
            if any((self._source.name, each.kind) in handled for each in events):
                await store_marks(self._inbox, self._positions, self._positions.marks_to_handle(self.stored_name))
                self._is_unused = False
        page = [self._fields.checked(partition, each) for each in events]
        if self._fields.marks.new or self._fields.has_news:
            await self._store_field_marks()
            self._refresh()
        return page

    async def _store_field_marks(self) -> None:
        new = self._fields.marks.new
        await store_marks(self._inbox, self._positions, stored := {**new})
        for key in [key for key, number in stored.items() if new.get(key) == number]:
            del new[key]
        self._fields.has_news = False

    async def keep_registered(self, committer: CursorCommitter) -> NoReturn:
        """Tell the source what the handlers read, whenever that changes, until cancelled."""
        has_warned = False
        while True:
            self._reads_changed.clear()
            try:
                if self._reads is not None:
                    await committer.register(self._reads)
            except RopewalkError as error:
                # The delivery reports a source that is down.
                if isinstance(error, Rejected) and not has_warned:
                    has_warned = True
                    LOG.warning("%s can't tell %s what it reads: %s", self._code.name, self._source.name, error)
                await asyncio.sleep(_REFUSED_PAUSE_S)
                continue
            await asyncio.sleep(_REGISTER_PAUSE_S)
            with suppress(TimeoutError):
                async with asyncio.timeout(_REGISTER_EVERY_S):
                    await self._reads_changed.wait()

    async def _find_position(self, client: ServiceClient, feeds: Feeds) -> None:
        source, feed = self._source, feeds.name or self._source.name
        positions = await read_positions(self._inbox)
        in_use = stored_names(self._code, positions)
        stored = positions.stored_name_in(feed, source.name, in_use[source.name])
        for other in [name for name, each in in_use.items() if each == stored and name != source.name]:
            raise Rejected(f"{source.name} and {other} have one position, because of a rename. Use another name.")
        if source.at and not source.after and not positions.events_read(stored):
            await check_replay(client, feeds, positions.abandoned({*in_use.values()}), self._code.name, source.name)
        self.after = await begin_position(self._inbox, positions, source.name, stored, feed, source.after)
        self._positions, self.stored_name, self._is_unused = positions, stored, positions.is_unused(stored)
        self._fields.begin(stored, positions.marks)
        if self._fields.optional and positions.events_read(stored):
            self._fields.marks.note_earlier_reads(stored)

    async def _check_kinds(self, feeds: Feeds) -> None:
        """Raise Rejected for a kind that the source has never declared. A former one may still be in the backlog."""
        if feeds.kinds is UNSET:
            return
        source = self._source.name
        handled = {kind: (_KIND, self.stored_name, kind) for name, kind in self._code.handlers if name == source}
        await store_marks(self._inbox, self._positions, {handled[each]: 1 for each in feeds.kinds if each in handled})
        if unknown := sorted(kind for kind, mark in handled.items() if mark not in self._positions.marks):
            raise Rejected(
                f"{self._code.name} subscribes to {', '.join(map(repr, unknown))}, but {source} publishes no such "
                f"events. Check the feed's URL, use one of {', '.join(map(repr, feeds.kinds))}, or deploy the "
                "source's declaration."
            )

    def _refresh(self) -> None:
        """Derive the notices and the registration, and log each new notice."""
        marks = self._positions.marks
        self._notices = [*self._feed_notices(), *self._fields.notices(self.stored_name, marks)]
        for notice in self._notices:
            if notice.text not in self._logged:
                self._logged.add(notice.text)
                LOG.warning("%s", notice.text)
        # A source on the same nodes is deployed with its subscribers, whose code its `schema check` can see.
        reads = self._fields.reads(self.stored_name, marks) if self._source.at and self._feeds.stores_reads else None
        if reads != self._reads:
            self._reads = reads
            self._reads_changed.set()

    def _feed_notices(self) -> Iterator[Finding]:
        app, source, feeds = self._code.name, self._source.name, self._feeds
        if feeds.name not in (UNSET, source):
            problem = f"{app} subscribes to {source!r}, but the feed at its URL is named {feeds.name!r}."
            action = f"Check the URL. If it is right, subscribe to {feeds.name!r} with renamed_from={source!r}."
            yield self._notice("subscriber_feed", problem, action)
        if feeds.kinds is UNSET:
            return
        if unknown := sorted(
            kind for name, kind in self._code.handlers if name == source and kind not in feeds.kinds
        ):
            problem = f"{app} subscribes to {', '.join(map(repr, unknown))}, which {source} no longer publishes."
            yield self._notice("subscriber_kinds", problem, "Remove the handler once it has had the last such event.")

    def _notice(self, kind: str, problem: str, action: str) -> Finding:
        return Finding(kind, f"{self._code.name} of {self._source.name}", problem, action=action, is_notice=True)


def stored_names(code: Registry, positions: Positions) -> dict[str, str]:
    """Return the stored name of each of an app's sources."""
    return {name: positions.stored_name(name, each.renamed_from) for name, each in code.sources.items()}
