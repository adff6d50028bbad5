"""The state of a keyed machine: a mapping that is read-only for the service's functions.

A function returns its changes in `Applied.writes`. Changing the state directly raises `StateIsReadOnly`, since such a
change would be neither checked nor the same after a restart.

    for key in keys_after(state, "p/", limit=100):            a page of keys, in order
    keys_in(state, "open", of=status, after="", limit=100)    a page of the keys whose values have one status

Checked by: tests/core/test_keyed.py, test_state.py
"""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from itertools import islice
from typing import Any, Final, NoReturn, Protocol, TypeVar, runtime_checkable

import msgspec

from ropewalk.core.keyed_state.key_scan import Ordered
from ropewalk.core.keyed_state.tombstones import TombstoneStore
from ropewalk.core.keyed_state.undo_log import UndoLog
from ropewalk.core.lsm.ordered_store import OrderedStore

V = TypeVar("V")


class StateIsReadOnly(TypeError):
    """A service's function has tried to change the state directly."""


def _refuse(*_: object, **__: object) -> NoReturn:
    raise StateIsReadOnly("The state can't be changed directly. Return the changes in `Applied.writes`.")


_REFUSED: Any = _refuse


_ABSENT: Final[Any] = object()

_RECENT_KEYS_MAX: Final = 4_096
_RECENT_BYTES_MAX: Final = 4 * 1_048_576

_CACHED_BYTES_MAX: Final = 2_048
"""The encoded size up to which a value on disk is also cached, so that the cache holds a few megabytes."""

_FEW: Final = 32
"""Up to this many changed keys are merged one by one. Beyond it, a pass over all keys is as fast."""


def keys_after(state: Mapping[str, object], after: str, *, limit: int) -> Sequence[str]:
    """Return the first `limit` keys after `after`, in order."""
    # To ask whether it is an instance of a protocol takes twenty times as long.
    in_order: Callable[..., Sequence[str]] | None = getattr(state, "keys_behind", None)
    if in_order is not None:
        return in_order(after, limit=limit)
    return sorted([key for key in state if key > after])[:limit]


def items_with_prefix[V](state: Mapping[str, V], prefix: str, *, after: str = "") -> Iterator[tuple[str, V]]:
    """Yield the keys with a prefix that sort after `after`, with their values. On disk it is a range scan."""
    if isinstance(state, InTable) and isinstance(state._table, StoredTable):
        start = max(_encoded(prefix), _encoded(after) + b"\0")
        # UTF-8 never has the byte 0xff.
        rows = state._table.store.items(start, _encoded(prefix) + b"\xff")
        return ((key.decode(), state._values.decode(value)) for key, value in rows)
    return ((key, state[key]) for key in sorted([key for key in state if key.startswith(prefix) and key > after]))


def pinned[V](state: Mapping[str, V], prefix: str) -> Mapping[str, V]:
    """Return a mapping with at least the keys that have a prefix, in no particular order.

    A `cached` state keeps those values in memory from then on, so looking up even an absent key reads no file.
    """
    return state.pinned(prefix) if isinstance(state, CachedTable) else state


def keys_in[V](
    state: Mapping[str, V], group: str, *, of: Callable[[V], str | None], after: str, limit: int
) -> Sequence[str]:
    """Return the first `limit` keys after `after`, in order, whose value is in `group` according to `of`.

    This looks at all values, unless the service was created with `group=of`.
    """
    if isinstance(state, InGroups):
        return state.keys_in(group, after, limit=limit)
    return sorted([key for key, value in state.items() if key > after and of(value) == group])[:limit]


class InMemory(dict[str, V]):
    """State stored in a dict, with a dict's read and write costs.

    The keys are sorted on the first ordered listing, and updated incrementally afterwards. A dict has its newest keys
    at the end, so only dropped keys need tracking.
    """

    tombstones: TombstoneStore | None = None

    def __init__(self) -> None:
        super().__init__()
        self._in_order: list[str] | None = None
        self._dropped: list[str] = []

    put = dict.__setitem__

    def forget_all(self) -> None:
        """Remove all values."""
        dict.clear(self)
        self._in_order, self._dropped = None, []

    def drop(self, key: str) -> None:
        """Remove a value, if there is one."""
        if dict.pop(self, key, None) is not None and self._in_order is not None:
            self._dropped.append(key)
            if len(self._dropped) > len(self._in_order):
                self._in_order, self._dropped = None, []

    def keys_behind(self, after: str, *, limit: int) -> Sequence[str]:
        """Return the first `limit` keys after `after`, in order."""
        in_order = self._brought_up_to_date()
        first = bisect_right(in_order, after)
        return in_order[first : first + limit]

    def _brought_up_to_date(self) -> list[str]:
        in_order, dropped = self._in_order, self._dropped
        if in_order is None:
            in_order = sorted(self)
        elif len(dropped) > _FEW:
            gone = set(dropped)
            in_order = [key for key in in_order if key not in gone]
        else:
            for key in dropped:
                index = bisect_left(in_order, key)
                if index < len(in_order) and in_order[index] == key:
                    del in_order[index]
        # What was there at that time is there still, and before all that came later.
        fresh = list(islice(reversed(self), len(self) - len(in_order)))
        if len(fresh) > _FEW:
            in_order += fresh
            in_order.sort()
        else:
            for key in fresh:
                insort(in_order, key)
        self._in_order, self._dropped = in_order, []
        return in_order

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _REFUSED


class InGroups(InMemory[V]):
    """In-memory state with an index of keys by group. `of` returns a value's group, or None."""

    def __init__(self, of: Callable[[V], str | None]) -> None:
        super().__init__()
        self._of = of
        self._groups: dict[str, InMemory[bool]] = {}

    def put(self, key: str, value: V) -> None:
        """Write a value."""
        old, new = self.get(key), self._of(value)
        before = None if old is None else self._of(old)
        dict.__setitem__(self, key, value)
        if before != new:
            self._leave(before, key)
            if new is not None:
                self._groups.setdefault(new, InMemory()).put(key, True)

    def drop(self, key: str) -> None:
        """Remove a value, if there is one."""
        old = self.get(key)
        if old is not None:
            self._leave(self._of(old), key)
            super().drop(key)

    def forget_all(self) -> None:
        """Remove all values."""
        super().forget_all()
        self._groups.clear()

    def keys_in(self, group: str, after: str, *, limit: int) -> Sequence[str]:
        """Return the first `limit` keys of a group after `after`, in order."""
        there = self._groups.get(group)
        return () if there is None else there.keys_behind(after, limit=limit)

    def _leave(self, group: str | None, key: str) -> None:
        if group is not None:
            self._groups[group].drop(key)


class _ReadTracking(dict[str, Any]):
    """A state mixin that notes which mutable values were handed out, since they may have been changed in place."""

    __slots__ = ()
    keys_read: set[str] | None = None
    is_all_read = False
    undo_log: UndoLog | None = None

    def __getitem__(self, key: str) -> Any:
        value = super().__getitem__(key)
        if self.keys_read is not None:
            self.keys_read.add(key)
            if self.undo_log is not None:
                self.undo_log.note_read(key, value)
        return value

    def get(self, key: str, default: Any = None, /) -> Any:
        return self[key] if key in self else default

    def values(self) -> Any:
        self._note_scan()
        return super().values()

    def items(self) -> Any:
        self._note_scan()
        return super().items()

    def _note_scan(self) -> None:
        if self.keys_read is not None:
            self.is_all_read = True
            if self.undo_log is not None:
                self.undo_log.note_scan()


class TrackedInMemory(InMemory[V], _ReadTracking):
    """In-memory state that adds the keys of the values it hands out to `keys_read`, while that is set."""


class TrackedInGroups(InGroups[V], TrackedInMemory[V]):
    """`TrackedInMemory` state with an index of keys by group."""


class StoredTable(MutableMapping[str, bytes]):
    """An ordered store as a mapping with text keys, which counts its rows. Values must not be empty."""

    def __init__(self, store: OrderedStore) -> None:
        self.store = store
        self.count = 0
        self._exists: dict[str, bool] = {}
        """Whether recently used keys exist: most writes follow a read of the same key, and need no second lookup."""

    def __getitem__(self, key: str) -> bytes:
        if not isinstance(key, str):
            raise KeyError(key)
        value = self.store.get(_encoded(key))
        self._note(key, exists=value is not None)
        if value is None:
            raise KeyError(key)
        return value

    def __setitem__(self, key: str, value: bytes) -> None:
        exists = self._exists.get(key)
        if exists is None:
            exists = self.store.get(key.encode()) is not None
        self.count += bool(value) - exists
        self._note(key, exists=bool(value))
        self.store.put(key.encode(), value)

    def __delitem__(self, key: str) -> None:
        if key not in self:
            raise KeyError(key)
        self[key] = b""

    def __iter__(self) -> Iterator[str]:
        return (key.decode() for key, _ in self.store.items())

    def __len__(self) -> int:
        return self.count

    def clear(self) -> None:
        """Remove all values."""
        self.store.clear()
        self._exists.clear()
        self.count = 0

    def keys_after(self, after: str | None, *, limit: int) -> list[str]:
        """Return the first `limit` keys after `after`, or from the start if it is None."""
        start = b"" if after is None else _encoded(after) + b"\0"
        return [key.decode() for key, _ in self.store.page(start, limit=limit)]

    def _note(self, key: str, *, exists: bool) -> None:
        if len(self._exists) >= _RECENT_KEYS_MAX:
            self._exists.clear()
        self._exists[key] = exists


def _encoded(key: str) -> bytes:
    """Encode a key for a lookup. One with surrogates is valid here, though it can't be stored."""
    return key.encode(errors="surrogatepass")


@runtime_checkable
class SelfPersistingTable(Protocol):
    """A table that stores most of its data as immutable blobs, so a snapshot needs only the remainder."""

    def save(self) -> tuple[bytes, Sequence[str]]:
        """Return the table's part of a snapshot, and the names of the blobs that it needs."""
        ...

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        ...


class InTable(Mapping[str, V]):
    """Encoded values in a table on disk. The machine writes to the table itself."""

    tombstones: TombstoneStore | None = None

    def __init__(self, table: MutableMapping[str, bytes], values: msgspec.msgpack.Decoder[V]) -> None:
        self._table = table
        self._values = values
        self._keys_after = table.keys_after if isinstance(table, Ordered) else None

    def __getitem__(self, key: str) -> V:
        return self._values.decode(self._table[key])

    def __iter__(self) -> Iterator[str]:
        return iter(self._table)

    def __len__(self) -> int:
        return len(self._table)

    def drop(self, key: str) -> None:
        """Remove a value, if there is one."""
        self._table.pop(key, None)

    def keys_behind(self, after: str, *, limit: int) -> Sequence[str]:
        """Return the first `limit` keys after `after`, in order."""
        if self._keys_after is not None:
            return self._keys_after(after, limit=limit)
        return sorted([key for key in self._table if key > after])[:limit]

    def forget_all(self) -> None:
        """Remove all values."""
        self._table.clear()

    __setitem__ = __delitem__ = __ior__ = clear = pop = popitem = setdefault = update = _REFUSED


class CachedTable(InTable[V]):
    """Values on disk, with the recently used ones also decoded in memory. No value may be changed in place.

    The cache has two generations of up to `generation_keys` each, so the newest values survive an eviction.
    """

    generation_keys = _RECENT_KEYS_MAX

    def __init__(self, table: StoredTable, values: msgspec.msgpack.Decoder[V]) -> None:
        super().__init__(table, values)
        self._stored = table
        self._recent: dict[str, V | None] = {}
        self._older: dict[str, V | None] = {}
        self._recent_bytes = 0
        self._pinned: dict[str, InMemory[V]] = {}

    def pinned(self, prefix: str) -> Mapping[str, V]:
        """Return all values whose keys have a prefix. They are read once, and then kept up to date."""
        if prefix not in self._pinned:
            values = InMemory[V]()
            dict.update(values, items_with_prefix(self, prefix))
            self._pinned[prefix] = values
        return self._pinned[prefix]

    def __getitem__(self, key: str) -> V:
        value: V | None = self.get(key)
        if value is None:
            raise KeyError(key)
        return value

    def get(self, key: str, default: Any = None, /) -> Any:
        """Return the value of a key, or `default`."""
        if key in self._recent:
            value = self._recent[key]
        elif key in self._older:
            value = self._older[key]
        else:
            encoded = self._stored.store.get(_encoded(key)) or b""
            value = self._values.decode(encoded) if encoded else None
            if len(encoded) <= _CACHED_BYTES_MAX:
                self._recent[key] = value
                self._count_cached(len(encoded))
        return default if value is None else value

    def put_all(self, writes: Iterable[tuple[str, bytes, V | None]]) -> list[bytes]:
        """Write distinct keys' encodings and values, or None to remove. Return encoded keys and values in turn."""
        written: list[bytes] = []
        recent, older, stored, size = self._recent, self._older, self._stored, 0
        for key, encoded, value in writes:
            name = key.encode()
            old = recent[key] if key in recent else older.pop(key) if key in older else stored.store.get(name)
            stored.count += (value is not None) - (old is not None)
            written += (name, encoded)
            if len(encoded) > _CACHED_BYTES_MAX:
                recent.pop(key, None)
            else:
                recent[key] = value
                size += len(encoded)
            if self._pinned:
                self._update_pinned(key, value)
            stored.store.put(name, encoded)
        self._count_cached(size)
        return written

    def _count_cached(self, added_bytes: int) -> None:
        self._recent_bytes += added_bytes
        if len(self._recent) > self.generation_keys or self._recent_bytes > _RECENT_BYTES_MAX:
            self._older, self._recent, self._recent_bytes = self._recent, {}, 0

    def _update_pinned(self, key: str, value: V | None) -> None:
        for prefix, values in self._pinned.items():
            if value is None:
                values.drop(key)
            elif key.startswith(prefix):
                values.put(key, value)

    def drop(self, key: str) -> None:
        """Remove a value, if there is one."""
        self.put_all([(key, b"", None)])

    def forget_all(self) -> None:
        """Remove all values."""
        self._recent.clear()
        self._older.clear()
        self._pinned.clear()
        super().forget_all()


class HandedOverTable(CachedTable[V]):
    """A `CachedTable` of a user's mutable values. A reader takes a value out of the cache, and a write puts it back.

    So a change in place is a change to a copy, as without a cache.
    """

    def pinned(self, prefix: str) -> Mapping[str, V]:  # noqa: ARG002 - a pinned value would be shared
        """Return the whole table."""
        return self

    def __contains__(self, key: object) -> bool:
        return key in self._stored

    def get(self, key: str, default: Any = None, /) -> Any:
        """Return the value of a key, or `default`."""
        older, value = self._older.pop(key, None), self._recent.pop(key, _ABSENT)
        if value is _ABSENT and (value := older) is None and (encoded := self._stored.store.get(_encoded(key))):
            value = self._values.decode(encoded)
        return default if value is None else value


class LockTrackingState(Mapping[str, V]):
    """A view of the state that collects in `held` the transactions holding any value that is read."""

    def __init__(self, state: Mapping[str, V], held_by: Callable[[V], Iterable[str]]) -> None:
        self._state = state
        self._held_by = held_by
        self.tombstones: TombstoneStore | None = getattr(state, "tombstones", None)
        self.held: set[str] = set()

    def __getitem__(self, key: str) -> V:
        value = self._state[key]
        self.held.update(self._held_by(value))
        return value

    def __iter__(self) -> Iterator[str]:
        return iter(self._state)

    def __len__(self) -> int:
        return len(self._state)
