"""The division of a batch into steps, each of which is one write of the app.

A step has whole transactions where they fit. Otherwise it leaves one open: see `store.open_transaction`.

A command is only enqueued by its step. So a step ends before an entry that must not overtake a command, and the next
waits until the commands have run. Such an entry is a removal, a change of the command's own transaction, or part of
an open one. Whole transactions that only update may overtake, or a hot row would allow one call for each record.

Checked by: tests/app/state_machine/followed_tables/test_transactions.py
"""

import re
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from itertools import accumulate
from typing import Final

import msgspec
from msgspec import Raw

from ropewalk.app.callables.registry import Registry
from ropewalk.app.data_tools.link.catch_up import TOLERANCE_NS, LinkCatchUp, created_ns
from ropewalk.app.database.limits import LINK_ENTRY_BYTES_MAX, LINK_STEP_BYTES, NESTING_MAX
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.state_machine.followed_tables.messages import (
    InvalidEntry,
    LinkedCall,
    LinkEntry,
    RowDeletion,
    RowUpsert,
    TransactionBounds,
    Truncation,
)
from ropewalk.app.state_machine.followed_tables.values import COLUMNS, decoder_of

_ADDED_BYTES: Final = 80
"""Room for the tag and the origin of a call that `enqueue_in` has accepted."""

_DEPTH_MAX: Final = NESTING_MAX + 2
_NOT_BRACKETS: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"|[^][{}"]++')
_ENTRY: Final[msgspec.json.Decoder[LinkEntry]] = msgspec.json.Decoder(LinkEntry)


class PlannedStep(msgspec.Struct, frozen=True):
    """The entries from `start` to `stop`, of `size` bytes. It `waits` for the earlier commands to run.

    It `leaves_open` a transaction. If it `ends_for_commands`, nothing else has kept the next entries out of it.
    """

    start: int
    stop: int
    size: int
    waits: bool
    leaves_open: bool = False
    ends_for_commands: bool = False


class StepPlanner:
    """The steps of one batch or page. It replaces those of its `entries` that no step can hold."""

    def __init__(
        self, code: Registry, entries: Sequence[LinkEntry], bounds: TransactionBounds, catch_up: LinkCatchUp | None
    ) -> None:
        self.entries, self._commands, self._catch_up = list(entries), code.commands, catch_up
        self._decoders = {each.follows: decoder_of(each) for each in code.tables.values() if each.follows}
        self._exact = {each.follows for each in code.tables.values() if each.is_atomic or not bounds.is_bulk}
        self._edges, self._is_edge = bounds.edges, {*bounds.edges}.__contains__
        self._first_calls: dict[int, LinkEntry | None] = {}
        self._holds_timers = False
        self._sizes = [0] * len(entries)

    def call_after_timer(self, at: int, *, is_open: bool) -> LinkEntry | None:
        """Return a call whose earlier timers must run before this position, if any.

        Timers can't read the tables of an open transaction. So they run before it, unless it has lasted long.
        """
        if not self._catch_up or not self._catch_up.holds_timers or at == len(self.entries):
            return None
        entry, first = self.entries[at], self._first_call(at)
        if first is None or (is_open and created_ns(entry) < created_ns(first) + TOLERANCE_NS):
            return None
        call = entry if isinstance(entry, LinkedCall) else first
        return call if self._catch_up.is_after_timer(call) else None

    def next_steps(self, start: int, limit: int, *, is_open: bool, in_turns: bool) -> list[PlannedStep]:
        """Return the next step, and `in_turns` also those that only its commands keep from the same write."""
        stop, room = min(start + limit, len(self.entries)), LINK_STEP_BYTES
        self._holds_timers = self._catch_up is not None and self._catch_up.holds_timers
        steps = [last := self._next_step(start, stop, room, is_open=is_open)]
        while in_turns and last.ends_for_commands:
            room -= last.size
            last = self._next_step(last.stop, stop, room, is_open=last.leaves_open)
            if last.size > room or type(self.entries[last.start]) is Truncation:
                break
            steps.append(last)
        whole = [count for count, each in enumerate(steps, 1) if not each.leaves_open]
        return steps[: whole[-1]] if whole else steps

    def _next_step(self, start: int, stop: int, room: int, *, is_open: bool) -> PlannedStep:
        entries, size, waits, is_continued = self.entries, 0, is_open, True
        has_commands = has_own_commands = ends_for_commands = False
        last_whole, holds_timers = None, self._holds_timers
        for at in range(start, stop):
            if self._is_edge(at):
                is_open = is_continued = has_own_commands = False
            if at > start and not is_open:
                last_whole = at, size, waits
            if holds_timers and at > start and self.call_after_timer(at, is_open=is_open):
                stop = at
                break
            own_size, entry = self._sizes[at] or self._checked_size(at), entries[at]
            if at > start and (size + own_size > room or type(entry) is Truncation):
                stop = at
                break
            if isinstance(entry, LinkedCall):
                if entry.name in self._commands and not entry.at:
                    has_commands = has_own_commands = True
            elif not isinstance(entry, InvalidEntry) and entry.source in self._decoders:
                removes = self._is_removal(entry)
                if (removes and has_commands) or (has_own_commands and entry.source in self._exact):
                    stop, ends_for_commands = at, True
                    break
                is_open, waits = True, waits or removes or is_continued
            size += own_size
            if type(entry) is Truncation:
                stop = at + 1
                break
        if not is_open or self._is_edge(stop):
            return PlannedStep(start, stop, size, waits, False, ends_for_commands)
        if last_whole:
            return PlannedStep(start, *last_whole, False, ends_for_commands)
        return PlannedStep(start, stop, size, True, True, ends_for_commands)

    def _checked_size(self, at: int) -> int:
        json = msgspec.json.encode(self.entries[at])
        if problem := _problem_of(json):
            self.entries[at] = self.reduced(self.entries[at], problem)
            json = msgspec.json.encode(self.entries[at])
        self._sizes[at] = len(json)
        return len(json)

    def _first_call(self, at: int) -> LinkEntry | None:
        """Return the first call of an entry's transaction in this batch."""
        if (number := bisect_right(edges := self._edges, at)) not in self._first_calls:
            own = self.entries[edges[number - 1] if number else 0 : edges[number] if number < len(edges) else None]
            self._first_calls[number] = next((each for each in own if isinstance(each, LinkedCall)), None)
        return self._first_calls[number]

    def _is_removal(self, entry: RowUpsert | RowDeletion | Truncation) -> bool:
        if not isinstance(entry, RowUpsert):
            return True
        if not entry.keeps_key:
            key_in = self._decoders[entry.source].key_columns
            with suppress(*INVALID):
                return key_in(COLUMNS.decode(entry.old)) != key_in(COLUMNS.decode(entry.row))
        return False

    def reduced(self, entry: LinkEntry, problem: str) -> LinkEntry:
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
