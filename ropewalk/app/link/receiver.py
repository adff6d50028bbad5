"""The interface through which a link's relay hands batches and copies to an app. It cuts them into bounded steps.

A command is only enqueued by its step. So a step that removes rows first waits until the earlier commands have run.
An update doesn't wait, or a hot row would allow only one call for each record.

Promise:    each entry of a batch takes effect once, also with two relays; no deletion overtakes a command.
Not given:  that the entries of one transaction take effect together.
Checked by: tests/app/following/
"""

import os
import re
from collections.abc import AsyncIterable, Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final, cast

import msgspec
from msgspec import Raw

from ropewalk.app.admin.repair_calls import send_built_in
from ropewalk.app.background.event_delivery import wait_for_inbox
from ropewalk.app.calls.rerouting import under_one_map
from ropewalk.app.errors import Refuse
from ropewalk.app.following.messages import (
    LINK_STEP,
    BeginCopy,
    EndLink,
    InvalidEntry,
    LinkAction,
    LinkCursor,
    LinkedCall,
    LinkEntry,
    LinkState,
    LinkStep,
    ResetLink,
    RowDeletion,
    RowUpsert,
    StoredLink,
    SweepRows,
    TakeEntries,
    Truncation,
)
from ropewalk.app.following.values import COLUMNS, decoder_of
from ropewalk.app.limits import (
    LINK_ENTRY_BYTES_MAX,
    LINK_PENDING_COMMANDS,
    LINK_STEP_BYTES,
    LINK_STEP_ENTRIES,
    NESTING_MAX,
)
from ropewalk.app.link.catch_up import LinkCatchUp
from ropewalk.app.messages import Call
from ropewalk.app.registry import APP_CODE, Registry
from ropewalk.app.rows.codecs import INVALID
from ropewalk.core.machine import NO_ID
from ropewalk.errors import Rejected
from ropewalk.runtime.node import Node

_FIRST_VERSION: Final = 4
"""The first version of an app's machine whose nodes know links."""

_DIVISIBLE: Final = ("too_large", "timeout")
"""The refusals that a smaller step may avoid."""

_POLL_S: Final = 0.001
_ADDED_BYTES: Final = 80
"""Room for the tag and the origin of a call that `enqueue_in` has accepted."""

_DEPTH_MAX: Final = NESTING_MAX + 2
_NOT_BRACKETS: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[^][{}"]++')
_ENTRY: Final[msgspec.json.Decoder[LinkEntry]] = msgspec.json.Decoder(LinkEntry)


class LinkReceiver:
    """One relay's access to an app. `state` is current after each method. After any error, `read` it again."""

    def __init__(self, node: Node, catch_up: LinkCatchUp | None = None) -> None:
        self._node, self._code = node, cast(Registry, APP_CODE.of(node.service))
        self._decoders = {each.follows: decoder_of(each) for each in self._code.tables.values() if each.follows}
        self._limit, self._catch_up = LINK_STEP_ENTRIES, catch_up
        self.state = LinkState(StoredLink())

    @property
    def moved_sources(self) -> list[str]:
        """The sources of the tables that the app has taken over, unless another table follows them."""
        return sorted({*self.moved_tables.values()} - self._decoders.keys())

    @property
    def moved_tables(self) -> dict[str, str]:
        """The source of each table that the app has taken over."""
        owned = {name for name, each in self._code.tables.items() if not each.follows}
        return {name: each.source for name, each in self.state.stored.tables.items() if name in owned}

    async def read(self) -> LinkState:
        """Return the stored state. Raises Rejected while a node runs a release without links."""
        logs = {each.log_name for each in self._node.partitions}
        for member in await self._node.cluster.living_members():
            if any(each.log in logs and each.program.version < _FIRST_VERSION for each in member.partitions):
                raise Rejected(f"{member.name} runs a release of Ropewalk without links. Update all nodes first.")
        await self._submit(LinkStep())
        await self._remove_garbage()
        return self.state

    async def reset(self, batch: int, token: str) -> None:
        """Go on after a batch, whatever came before. All followed tables then need a copy."""
        await self._send(ResetLink(LinkCursor(batch, token)))

    async def end(self) -> None:
        """Stop the warnings about a missing link. The cursor stays, so the link can go on later."""
        await self._send(EndLink())

    async def deliver(self, batch: int, token: str, entries: Sequence[LinkEntry]) -> None:
        """Apply the next batch, or the rest of the last. Raises Refuse for any other."""
        cursor = self.state.stored.cursor
        if (batch, token) == (cursor.batch, cursor.token):
            if cursor.taken is not None:
                await self._take(entries, cursor)
        elif batch == cursor.batch + 1 and cursor.taken is None:
            await self._take(entries, LinkCursor(batch, token))
        else:
            raise Refuse("link_position", f"Batch {batch} doesn't continue the app's batch {cursor.batch}.")

    async def copy(
        self,
        source: str,
        pages: AsyncIterable[Sequence[bytes]],
        column_types: dict[str, str] | None = None,
        enum_labels: dict[str, list[str]] | None = None,
    ) -> None:
        """Make a table equal to the rows in `pages`. It keeps its earlier rows until they are replaced or swept."""
        await self._send(BeginCopy(source, column_types or {}, enum_labels or {}))
        async for page in pages:
            await self._take([RowUpsert(source, Raw(row)) for row in page], None)
        if self.state.stored.pending:
            await self._wait_for_commands()
        await self._sweep(source)

    async def _take(self, given: Sequence[LinkEntry], cursor: LinkCursor | None) -> None:
        entries, start = list(given), (cursor and cursor.taken) or 0
        while True:
            if self._catch_up and start < len(entries) and self._catch_up.is_after_timer(entries[start]):
                await self._catch_up.run_timers_before(entries[start])
            stop, removes = self._next_step(entries, start)
            part, pending = entries[start:stop], self.state.stored.pending
            if waits := pending >= (1 if removes else LINK_PENDING_COMMANDS):
                await self._wait_for_commands()
            if removes and isinstance(first := part[0], Truncation):
                await self._send(BeginCopy(first.source))
                await self._sweep(first.source)
            after = cursor and LinkCursor(cursor.batch, cursor.token, stop if stop < len(entries) else None)
            if refusal := await self._try(TakeEntries(part, after, waits), len(part)):
                if len(part) == 1:
                    entries[start] = self._given_up(part[0], refusal)
            elif (start := stop) >= len(entries):
                return

    def _next_step(self, entries: list[LinkEntry], start: int) -> tuple[int, bool]:
        """Return where a step ends, and whether it removes rows. Entries that no step can hold are replaced."""
        stop, size, removes, has_commands = min(start + self._limit, len(entries)), 0, False, False
        for at in range(start, stop):
            if at > start and self._catch_up and self._catch_up.is_after_timer(entries[at]):
                return at, removes
            json = msgspec.json.encode(entries[at])
            if problem := _problem_of(json):
                entries[at] = self._reduced(entries[at], problem)
                json = msgspec.json.encode(entries[at])
            entry, size = entries[at], size + len(json)
            is_removal = self._is_removal(entry)
            if at > start and (size > LINK_STEP_BYTES or type(entry) is Truncation or (is_removal and has_commands)):
                return at, removes
            removes |= is_removal
            if type(entry) is Truncation:
                return at + 1, removes
            has_commands |= type(entry) is LinkedCall and entry.name in self._code.commands and not entry.at
        return stop, removes

    def _is_removal(self, entry: LinkEntry) -> bool:
        if isinstance(entry, LinkedCall | InvalidEntry) or (decoder := self._decoders.get(entry.source)) is None:
            return False
        if not isinstance(entry, RowUpsert):
            return True
        with suppress(*INVALID):
            return decoder.key_columns(COLUMNS.decode(entry.old)) != decoder.key_columns(COLUMNS.decode(entry.row))
        return False

    def _given_up(self, entry: LinkEntry, refusal: Refuse) -> LinkEntry:
        if (reduced := self._reduced(entry, "It exceeds the size or the time that a command may take.")) == entry:
            raise refusal
        return reduced

    def _reduced(self, entry: LinkEntry, problem: str) -> LinkEntry:
        """Return a short entry for one that can't be applied: a row's key, or a dead letter."""
        if isinstance(entry, RowUpsert | RowDeletion) and (decoder := self._decoders.get(entry.source)):

            def key_in(row: Raw) -> Raw:
                is_null = bytes(row) == b"null"
                return row if is_null else Raw(msgspec.json.encode(decoder.key_columns(COLUMNS.decode(row))))

            with suppress(*INVALID):
                reduced: LinkEntry = RowDeletion(entry.source, key_in(entry.row))
                if isinstance(entry, RowUpsert):
                    reduced = RowUpsert(entry.source, key_in(entry.row), key_in(entry.old), problem)
                if not _problem_of(msgspec.json.encode(reduced)):
                    return reduced
        name = getattr(entry, "name", getattr(entry, "source", ""))
        return InvalidEntry(f"An entry of the outbox for {name[:64]!r} was dropped. {problem}")

    async def _wait_for_commands(self) -> None:
        if self._catch_up:
            await self._catch_up.wait_for_commands()
            return
        names = [name for name, each in self._code.commands.items() if not each.is_internal]
        node, since_ns = self._node, self.state.stored.pending_ns
        await under_one_map(node, lambda *_: wait_for_inbox(node, names, since_ns, poll_s=_POLL_S))

    async def _sweep(self, source: str) -> None:
        while any(
            each.source == source and each.sweep_start is not None and not each.has_moved
            for each in self.state.stored.tables.values()
        ):
            limit = self._limit
            if (refusal := await self._try(SweepRows(source, limit), limit)) and limit == 1:
                raise refusal
        await self._remove_garbage()

    async def _remove_garbage(self) -> None:
        while self.state.stored.garbage:
            await self._submit(LinkStep())

    async def _try(self, action: LinkAction, count: int) -> Refuse | None:
        """Send a step of `count` entries or rows, and adapt the size of the next. Return why it was too large."""
        try:
            await self._send(action)
        except Refuse as refusal:
            if refusal.code not in _DIVISIBLE:
                raise
            self._limit = max(1, count // 2)
            return refusal
        self._limit = min(LINK_STEP_ENTRIES, self._limit + 1 + self._limit // 8)
        return None

    async def _send(self, action: LinkAction) -> None:
        await self._submit(LinkStep(action, os.urandom(16), self.state.stored.last_step))

    async def _submit(self, step: LinkStep) -> None:
        call = Call(LINK_STEP, msgspec.json.encode(step))
        reply, _ = await send_built_in(self._node, call, NO_ID, None, self._node.partitions[0])
        self.state = msgspec.json.decode(reply, type=LinkState)
        if self._catch_up:
            self._catch_up.note_link(self.state.stored)


async def end_link(node: Node) -> None:
    """Record that an app's link has ended, if it had one."""
    receiver = LinkReceiver(node)
    if (await receiver.read()).token:
        await receiver.end()


def _problem_of(json: bytes) -> str:
    """Return why an encoded entry would fail its whole step, or an empty text."""
    if len(json) > LINK_ENTRY_BYTES_MAX + _ADDED_BYTES:
        return f"It has {len(json)} bytes, over the limit of {LINK_ENTRY_BYTES_MAX}."
    if json.count(b"[") + json.count(b"{") > _DEPTH_MAX:
        steps = (1 if each in b"[{" else -1 for each in _NOT_BRACKETS.sub(b"", json))
        if max(accumulate(steps), default=0) > _DEPTH_MAX:
            return f"It is nested deeper than {NESTING_MAX} levels."
    try:
        _ENTRY.decode(json.decode())
    except INVALID as error:
        return f"It can't be read: {error}."
    return ""
