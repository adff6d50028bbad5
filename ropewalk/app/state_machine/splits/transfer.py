"""A parent's two passes over its store in a split: one copies keys to its children, the other deletes them.

Each takes a step in a record, and keeps a cursor. A write behind the copy's cursor is copied at once. The keys ahead
of the sweep's cursor that have moved are hidden from reads.

Stored replies name no key, so every child gets them all. Totals are not copied: a child adds up the entries that it
gets, and the parent sets their share aside (see `store.totals`).

Promise:    a child that has a complete copy's messages has exactly its share of the parent's present state.
Checked by: tests/app/state_machine/splits/test_crashes.py
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

import msgspec

from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.schema import (
    BROKEN_TABLES,
    COMPAT,
    COUNTS,
    DELETIONS,
    EVENT_GATE,
    ID_KEY,
    KEY_EPOCH,
    LINK_GATE,
    NO_ROUTES,
    OPEN_TRANSACTION,
    ORIGIN,
    PREFIX_BYTES,
    REWRITTEN,
    ROUTES,
    SCHEMA,
    TAKES_LIMITS,
    TIMER_HOLD,
    UNFIT_END,
    UNFIT_TABLES,
)
from ropewalk.app.database.store.totals import Changes, add_entry, is_leaving, set_aside, take_back
from ropewalk.app.state_machine.spanning_locks.lock_messages import PART_BYTES
from ropewalk.app.state_machine.splits.shares import ShareRule, Shares
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.reply_store import ReplyStore

_STEP_BYTES: Final = 1_048_576
_AFTER_IDS: Final = END * 17


class Restart(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The beginning of a copy. The child discards any earlier one."""


class CopiedKeys(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Keys and values in turn, for the child's store or its replies. An empty value deletes."""

    pairs: list[bytes]
    are_replies: bool = False


class Inheritance(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The end of a copy: the parent's last event, position and time, and the ages of its replies."""

    events: int = 0
    position: int = 0
    time_ns: int = 0
    reply_ages: bytes = b""


class CopiedEntries(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """`CopiedKeys` that are entries of indexes with totals. A child has no schema yet to tell it so."""

    pairs: list[bytes]


Copies = Iterator[tuple[int, CopiedKeys | CopiedEntries]]


class ShareCopy(msgspec.Struct, array_like=True):
    """A copy that has sent the keys before `start`, and then the replies before `replies_start`.

    `moved` counts rows by table and child. `unsent_ids` have replies from the last record, which are stored after
    the machine has applied it.
    """

    shares: Shares
    start: bytes = b""
    replies_start: bytes = b""
    moved: dict[bytes, dict[int, int]] = {}
    unsent_ids: list[bytes] = []
    passed: int = 0

    @property
    def is_complete(self) -> bool:
        """True if only new writes remain to be sent."""
        return self.replies_start == _AFTER_IDS

    def step(self, store: OrderedStore, replies: ReplyStore, keys_max: int, totalled: tuple[bytes, ...]) -> Copies:
        """Copy the next keys or replies. The indexes with the prefixes in `totalled` keep totals."""
        bytes_max = _STEP_BYTES // len(self.shares.children)
        if self.start < END:
            page = store.raw_page(self.start, limit=keys_max, bytes_max=bytes_max)
            self.start, self.passed = page[-1][0] + b"\0" if page else END, self.passed + len(page)
            # An earlier copy has left these. They sort before all entries, so this one has set nothing aside yet.
            for key in filter(is_leaving, dict(page)) if totalled else ():
                take_back(store, key)
            return self._changes(store, [(key, None, value) for key, value in page], totalled)
        page = replies.entries_from(self.replies_start, limit=keys_max, bytes_max=bytes_max)
        self.replies_start = page[-1][0] + b"\0" if page else _AFTER_IDS
        return self._replies(page)

    def before_write(self, store: OrderedStore, writes: Sequence[bytes], totalled: tuple[bytes, ...]) -> Copies:
        """Copy the writes of keys that were passed. Keys and values alternate."""
        pairs = zip(writes[::2], writes[1::2], strict=True)
        passed = [(key, store.get(key), value) for key, value in pairs if key < self.start]
        return self._changes(store, passed, totalled)

    def new_replies(self, replies: ReplyStore, ids: Iterable[bytes]) -> Copies:
        """Copy the last record's replies, and note the `ids` of this one's."""
        unsent, self.unsent_ids = self.unsent_ids, list(ids)
        return self._replies(replies.entries_of([each for each in unsent if each < self.replies_start]))

    def finish(self, store: OrderedStore) -> Copies:
        """Divide the tables' counts, and copy them with the schema and the routing rules."""
        shares = self.shares
        if shares.before.partitions == 1:
            store.put(ROUTES, NO_ROUTES)
        counts = [COUNTS + prefix for prefix, rule in shares.rules.items() if rule is ShareRule.REPLICATED]
        gates = EVENT_GATE, LINK_GATE, BROKEN_TABLES, OPEN_TRANSACTION, TAKES_LIMITS
        common_keys = SCHEMA, ORIGIN, COMPAT, KEY_EPOCH, ID_KEY, ROUTES, TIMER_HOLD, DELETIONS, *gates, *counts
        common = [(key, value) for key in common_keys if (value := store.get(key))]
        common += store.items(UNFIT_TABLES, UNFIT_END)
        for prefix, moved in self.moved.items():
            store.put(COUNTS + prefix, b"%d" % (int(store.get(COUNTS + prefix) or 0) - sum(moved.values())))
        for child in shares.children:
            own = [(COUNTS + prefix, b"%d" % moved.get(child, 0)) for prefix, moved in self.moved.items()]
            yield from ((child, CopiedKeys(part)) for part in _parts([*common, *own]))

    def _changes(
        self, store: OrderedStore, changes: Iterable[tuple[bytes, bytes | None, bytes]], totalled: tuple[bytes, ...]
    ) -> Copies:
        shares, writes = self.shares, defaultdict[int, dict[bytes, bytes]](dict)
        entries = defaultdict[int, dict[bytes, bytes]](dict)
        leaving: Changes = defaultdict(dict)
        for key, before, after in changes:
            rule, has_amounts = shares.rules.get(key[:PREFIX_BYTES]), key.startswith(totalled)
            for value, written, added in (before, b"", -1), (after, after, 1):
                for partition, copy in shares.places_of(key, value) if value else ():
                    if partition != shares.own:
                        (entries if has_amounts else writes)[partition][copy] = written
                        if has_amounts and rule is ShareRule.INDEX:
                            add_entry(leaving, key, added)
                        elif rule is ShareRule.ROWS:
                            moved = self.moved.setdefault(key[:PREFIX_BYTES], {})
                            moved[partition] = moved.get(partition, 0) + added
                    elif copy != key:
                        store.put(copy, written)
        set_aside(store, leaving)
        return chain(
            ((child, CopiedKeys(part)) for child, own in writes.items() for part in _parts(own.items())),
            ((child, CopiedEntries(part)) for child, own in entries.items() for part in _parts(own.items())),
        )

    def _replies(self, entries: Iterable[tuple[bytes, bytes]]) -> Copies:
        parts = [CopiedKeys(part, are_replies=True) for part in _parts(entries)]
        return ((child, part) for part in parts for child in self.shares.children)


class ShareSweep(msgspec.Struct, array_like=True):
    """A sweep that has deleted the moved keys before `start`, having `passed` that many of about `total`.

    The parent may write a moved key again, as when a table becomes replicated. A `REWRITTEN` key then protects it.
    """

    shares: Shares
    total: int
    start: bytes = b""
    passed: int = 0
    has_rewritten: bool = False

    def hides(self, store: OrderedStore, key: bytes, value: bytes) -> bool:
        """Return True if a key has moved."""
        if key < self.start or self.shares.stays(key, value):
            return False
        return not (self.has_rewritten and store.get(REWRITTEN + key))

    def before_write(self, store: OrderedStore, writes: Sequence[bytes]) -> None:
        """Protect the writes that would be hidden. Keys and values alternate."""
        for key, value in zip(writes[::2], writes[1::2], strict=True):
            if value and self.hides(store, key, value):
                store.put(REWRITTEN + key, b"1")
                self.has_rewritten = True

    def step(self, store: OrderedStore, keys_max: int) -> bool:
        """Delete the next keys. Return False if there were none left."""
        if page := store.raw_page(self.start, limit=keys_max, bytes_max=_STEP_BYTES):
            store.sweep([key for key, value in page if key.startswith(REWRITTEN) or self.hides(store, key, value)])
            self.start, self.passed = page[-1][0] + b"\0", self.passed + len(page)
        return bool(page)


def _parts(pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[list[bytes]]:
    """Yield keys and values in turn, in lists that fit a message."""
    part, size = list[bytes](), 0
    for pair in pairs:
        size += (own := len(pair[0]) + len(pair[1]))
        if part and size > PART_BYTES:
            yield part
            part, size = [], own
        part += pair
    if part:
        yield part
