"""The values of a keyed machine: validation of writes, storage, snapshots and digests.

`open_values` chooses one kind of store for the life of a machine:

    MemoryValues    decoded in a dict, and copied to an ordered store for incremental snapshots
    TableValues     encoded in a mapping that the service provides
    DiskValues      encoded in an ordered store
    CachedValues    on disk, with the recently used ones also decoded

A write has two steps, so that a command that fails changes nothing: `prepare` validates, and `put_all` stores.

Checked by: tests/core/test_keyed.py, test_keyed_stores.py
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from typing import Final, TypeVar

import msgspec

from ropewalk.core.chunked_encoder import STEP, array_head, elements, list_in_pieces
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed_state.state import (
    CachedTable,
    HandedOverTable,
    InGroups,
    InMemory,
    InTable,
    SelfPersistingTable,
    StoredTable,
    TrackedInGroups,
    TrackedInMemory,
    keys_after,
)
from ropewalk.core.keyed_state.undo_log import UndoLog
from ropewalk.core.keyed_state.unknown_fields import has_unknown, keep_unknown
from ropewalk.core.limits import VALUE_NESTING_MAX
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.lsm.sstable import Rows
from ropewalk.core.machine import (
    ALL_MUTATIONS_UNDONE,
    MUTATIONS_UNDONE,
    VALUES_CHECKED,
    Saved,
)
from ropewalk.core.round_trip import UNREADABLE, UNWRITABLE, check_value_nesting
from ropewalk.core.schema_fingerprint import is_immutable
from ropewalk.errors import (
    Damaged,
    Failed,
    InvalidResult,
    invariant,
)

V = TypeVar("V")

Write = tuple[str, bytes, V | None]
"""A key, its encoded value, and the value as it is read back. A deletion has empty bytes and None."""

_DIRTY_MAX: Final = 2_048
"""In-memory values that may wait to be encoded into the store: a few milliseconds of work."""


class _RowsHeader(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot's metadata about the stored values.

    `checked_as` is the fingerprint of a type that is known to decode them all.
    """

    count: int
    checked_as: bytes
    has_unread: bool


class ValueType[V](msgspec.Struct, frozen=True):
    """The type of a machine's values. `is_exact` is the machine's `exact`."""

    decoder: msgspec.msgpack.Decoder[V]
    name: str
    fingerprint: bytes
    is_exact: bool
    is_own_service: bool


def open_values[V](
    kind: ValueType[V],
    log_name: str,
    *,
    table: MutableMapping[str, bytes] | None,
    stores: Callable[[str], OrderedStore] | None,
    group: Callable[[V], str | None] | None,
    on_disk: bool,
    cached: bool,
) -> ValueStore[V]:
    """Return the store for these arguments of a `KeyedMachine`."""
    if on_disk and stores is not None:
        table = StoredTable(stores("values"))
    if table is None:
        return MemoryValues(kind, log_name, None if stores is None else stores("values"), group)
    if not isinstance(table, StoredTable):
        return TableValues(kind, log_name, table)
    return CachedValues(kind, log_name, table) if cached and kind.is_exact else DiskValues(kind, log_name, table)


class ValueStore[V](ABC):
    """A machine's values. `state` is their read-only view, and `listed` is the fastest mapping with their keys."""

    state: InMemory[V] | InTable[V]
    listed: Mapping[str, object]
    undo_log: UndoLog | None = None
    """Set if a user's `apply` gets the stored objects, and they are mutable."""

    def __init__(self, kind: ValueType[V], log_name: str, store: OrderedStore | None) -> None:
        self.decoder = kind.decoder
        self.store = store
        self.rules = 0
        self.written: list[bytes] = []
        """The encoded keys and values of this batch, in turn."""
        self.is_plain = False
        """True if all values are in memory, and none has fields that this program doesn't know."""
        self._kind = kind
        self._log_name = log_name
        self._has_unread = False

    def begin(self, rules: int) -> None:
        """Begin a batch that follows a version of `KERNEL_RULES`."""
        self.rules, self.written = rules, []
        if self.store is not None:
            self.store.read_error = None

    def end(self) -> None:  # noqa: B027
        """End a batch."""

    def undo(self, again: Callable[[], object]) -> None:  # noqa: B027
        """Undo the in-place changes of the current command, which has raised, and which `again` repeats."""

    def prepare(self, writes: Mapping[str, V | None]) -> list[Write[V]]:
        """Validate and encode a command's writes."""
        if not hasattr(writes, "items") and self.rules >= VALUES_CHECKED:
            raise InvalidResult(
                f"`writes` has type {type(writes).__name__}. Use Applied(reply, {{key: value}}, effects)."
            )
        prepared = []
        for key, value in writes.items():
            encoded, read = self.checked(key, value)
            # A snapshot can't encode a subclass of str.
            prepared.append((key if type(key) is str else key.encode().decode(), encoded, read))
        return prepared

    def checked(self, key: str, value: V | None) -> tuple[bytes, V | None]:
        """Encode a value and decode it again, so that only values that survive a snapshot are acknowledged."""
        try:
            key.encode()
            if value is None:
                return b"", None
            encoded = encode_value(value)
            if self._has_unread and (stored := self._stored(key)) is not None:
                encoded = self._with_unread(stored, encoded)
            check_value_nesting(encoded, self.decoder)
            return encoded, self.decoder.decode(encoded)
        except UNWRITABLE as error:
            details = f"{self._log_name} can't store its new value of {key!r} as {self._kind.name} ({error})."
            if self.rules < VALUES_CHECKED:
                raise ValueError(details) from error
            raise InvalidResult(
                "A value in `writes` is not of the type in `value=`, or its key can't be encoded."
                if isinstance(key, str)
                else f"A key in `writes` has type {type(key).__name__}. Use a text.",
                details,
            ) from error

    @abstractmethod
    def put_all(self, writes: Sequence[Write[V]]) -> None:
        """Store prepared writes, and add them to `written`."""

    def put_alone(self, key: str, encoded: bytes, value: V | None) -> None:
        """Store one write outside any batch."""
        self.written = []
        self.put_all([(key, encoded, value)])
        self.end()

    def omit_written(self, start: int) -> None:
        """Shorten `written` to a length. The values stay stored."""
        del self.written[start:]

    def sorted_keys(self) -> Iterable[str]:
        """Return all keys in order, so that the state may be changed while they are read."""
        return sorted(self.state)

    @abstractmethod
    def sample(self, limit: int, *, has_other_types: bool) -> list[bytes]:
        """Return encoded values that may have fields which this program doesn't know."""

    def save(self) -> Saved:
        """Return the values' part of a snapshot."""
        return self._saved_store() or self._saved_items()

    def save_in_pieces(self) -> Saved | None:
        """Return a snapshot that is encoded or flushed later, or None if `save` is as fast and as safe."""
        return self._saved_store()

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.state.forget_all()
        if self.store is not None:
            self.store.clear()
        if "rows" not in parts:
            self._load_items(parts)
            return
        header = msgspec.msgpack.decode(parts["rows_header"], type=_RowsHeader)
        if self.store is None:
            raise Damaged("Its values are in an ordered store, but this machine was created without `stores`.")
        self.store.load(parts["rows"])
        self._load_rows(self.store, header)

    def restore_all(self, items: Iterable[tuple[str, bytes]]) -> None:
        """Validate encoded values, and add them to the state."""
        for key, value in items:
            self._restore(key, value, is_stored=False)

    def canonical(self) -> Iterable[bytes | memoryview]:
        """Return an encoding of the values for a digest, in chunks, that doesn't depend on how they are stored."""
        if self.store is None:
            return self._saved_items().parts.values()
        self._update_store()
        # Values in memory are what is served, so they are compared if a copy of the dict can hold them still.
        served = dict(self.state) if self.is_plain and is_immutable(self.decoder.type) else {}

        def encoded(rows: Rows) -> bytes:
            pairs = zip(map(bytes.decode, rows[0]), rows[1], strict=True)
            if served:
                return elements([(key, encode_value(served.get(key))) for key, _ in pairs])
            return elements([(key, self._normalized(key, value)[1]) for key, value in pairs])

        return chain([array_head(len(self.state))], map(encoded, self.store.frozen_rows()))

    def rewrite(self) -> Iterator[object]:
        """Rewrite the ordered store without deleted values."""
        if self.store is not None:
            self._update_store()
            yield from self.store.rewrite()

    def check_exact(self) -> None:
        """Raise Bug unless the last writes decode to the values that are served."""
        for key, encoded in dict(zip(self.written[::2], self.written[1::2], strict=True)).items():
            value = self.state.get(key.decode())
            if value is not None:
                read = self.decoder.decode(encoded)
                invariant(repr(read) == repr(value), "an exact value is as it is read back", read=read, value=value)

    @abstractmethod
    def _stored(self, key: str) -> bytes | None:
        """Return a value's stored bytes, if they may have fields that this program doesn't know."""

    @abstractmethod
    def _restore(self, key: str, value: bytes, *, is_stored: bool) -> None:
        """Validate a snapshot's value, and add it to the state. `is_stored` says that the ordered store has it."""

    def _update_store(self) -> None:  # noqa: B027
        """Write the changes that the ordered store still lacks."""

    def _saved_store(self) -> Saved | None:
        """Return a snapshot of the ordered store, or None if there is none or it is small."""
        self._update_store()
        if self.store is None or self.store.is_small():
            return None
        header = _RowsHeader(len(self.state), self._kind.fingerprint, self._has_unread)
        return Saved({"rows_header": encode_value(header)}).joined(self.store.save("rows"))

    def _saved_items(self) -> Saved:
        items = [(key, self._stored(key) or encode_value(self.state[key])) for key in sorted(self.state)]
        return Saved({"items": encode_value(items)})

    def _load_items(self, parts: Mapping[str, bytes | memoryview]) -> None:
        self.restore_all(msgspec.msgpack.decode(parts["items"], type=list[tuple[str, bytes]]))

    def _load_rows(self, store: OrderedStore, _: _RowsHeader, /) -> None:
        for key, value in store.items():
            self._restore(key.decode(), value, is_stored=True)

    def _normalized(self, key: str, value: bytes) -> tuple[V, bytes, bool]:
        """Return a stored value decoded, encoded as this program stores it, and whether it has unknown fields."""
        try:
            read = self.decoder.decode(value)
            seen = encode_value(read)
            is_unread = seen != value and has_unknown(*map(msgspec.msgpack.decode, (value, seen)))
        except UNREADABLE as error:
            raise Damaged(f"The value of {key!r} can't be read as {self._kind.name} ({error}).") from error
        return read, value if is_unread else seen, is_unread

    def _with_unread(self, stored: bytes, encoded: bytes) -> bytes:
        """Return the new encoded value with the old value's unknown fields carried over."""
        read = encode_value(self.decoder.decode(stored))
        if read == stored:
            return encoded
        before, seen, after = map(msgspec.msgpack.decode, (stored, read, encoded))
        return encode_value(keep_unknown(before, seen, after)) if has_unknown(before, seen) else encoded


class MemoryValues(ValueStore[V]):
    """Decoded values in a dict. An ordered store, if there is one, gets each batch's changes."""

    state: InMemory[V]

    def __init__(
        self, kind: ValueType[V], log_name: str, store: OrderedStore | None, group: Callable[[V], str | None] | None
    ) -> None:
        super().__init__(kind, log_name, store)
        # A user's `apply` may change a mutable value in place, and the snapshots of earlier releases kept that.
        self._is_unchecked = not kind.is_own_service and (kind.is_exact or not is_immutable(kind.decoder.type))
        if self._is_unchecked and store is not None:
            self.state = TrackedInMemory() if group is None else TrackedInGroups(group)
            self.undo_log = None if is_immutable(kind.decoder.type) else UndoLog(kind.decoder)
        else:
            self.state = InMemory() if group is None else InGroups(group)
        self.listed = self.state
        self.is_plain = True
        self._group = group
        self._put = self.state.put
        self._dirty: set[str] = set()
        """Keys whose value may differ from the store's."""
        self._is_all_dirty = False
        self._unread: dict[str, bytes] = {}
        """Values with fields that this program doesn't know, as they are stored."""

    def begin(self, rules: int) -> None:
        """Begin a batch, in which each mutable value that is read becomes dirty."""
        super().begin(rules)
        if isinstance(self.state, TrackedInMemory):
            self.state.keys_read = self._dirty
            self.state.undo_log = self.undo_log if rules >= MUTATIONS_UNDONE else None

    def end(self) -> None:
        """Copy the batch's changes into the ordered store."""
        if isinstance(self.state, TrackedInMemory):
            self._is_all_dirty |= self.state.is_all_read
            self.state.keys_read, self.state.is_all_read = None, False
        if self.store is None:
            self._dirty.clear()
            return
        self.store.put_all(self.written)
        if len(self._dirty) > _DIRTY_MAX:
            # The next snapshot reports it.
            with suppress(Failed):
                self._store_dirty(self.store)

    def undo(self, again: Callable[[], object]) -> None:
        """Restore the values that the command has changed, since a replay will skip it."""
        if self.undo_log is None or (store := self.store) is None:
            return
        self.undo_log.undo(self.state)
        if self.rules >= ALL_MUTATIONS_UNDONE and None in self.undo_log.images.values():
            # The store gets a batch's writes only at its end.
            recent = dict(zip(self.written[::2], self.written[1::2], strict=True))
            self.undo_log.undo_without_images(
                self.state, lambda key: recent.get(name := key.encode()) or store.get(name), again
            )

    def prepare(self, writes: Mapping[str, V | None]) -> list[Write[V]]:
        """Prepare ordinary writes in half the time of the general method, which takes all others."""
        if self.is_plain:
            prepared: list[Write[V]] = []
            is_exact = self._kind.is_exact
            try:
                for key, value in writes.items():
                    # Logged commands that delete a key had their exact values read back, and may have failed for it.
                    if type(key) is not str or (value is None and is_exact):
                        break
                    if not key.isascii():
                        key.encode()
                    if value is None:
                        prepared.append((key, b"", None))
                        continue
                    encoded = encode_value(value)
                    if len(encoded) > VALUE_NESTING_MAX:
                        check_value_nesting(encoded, self.decoder)
                    prepared.append((key, encoded, value if is_exact else self.decoder.decode(encoded)))
                else:
                    return prepared
            except UNWRITABLE:
                pass
        return super().prepare(writes)

    def put_all(self, writes: Sequence[Write[V]]) -> None:
        """Store prepared writes, or none if the service's `group` raises."""
        if self._group is not None:
            for _, _, value in writes:
                if value is not None:
                    hash(self._group(value))
        written, put, unread = self.written, self._put, self._unread
        for key, encoded, value in writes:
            written.append(key.encode())
            written.append(encoded)
            if value is None:
                self.state.drop(key)
                unread.pop(key, None)
            else:
                put(key, value)
                if unread and key in unread:
                    unread[key] = encoded
        if self.undo_log is not None and self.undo_log.large:
            for key, encoded, _ in writes:
                self.undo_log.note_write(key, encoded)

    def put_unencoded(self, key: str, value: V) -> None:
        """Store a valid value without adding it to `written`. It is encoded later."""
        self._put(key, value)
        self._dirty.add(key)

    def omit_written(self, start: int) -> None:
        """Shorten `written` to a length. The ordered store gets those values later."""
        self._dirty.update(map(bytes.decode, self.written[start::2]))
        super().omit_written(start)

    def sample(self, limit: int, *, has_other_types: bool) -> list[bytes]:  # noqa: ARG002 - loading has read all
        """Return values that have unknown fields."""
        return list(islice(self._unread.values(), limit))

    def save_in_pieces(self) -> Saved | None:
        """Return a snapshot of the ordered store, or else of a copy of the dict."""
        return self._saved_store() or self._saved_items_in_pieces()

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot, and decode all values."""
        if self.undo_log is not None:
            self.undo_log.large.clear()
        self._unread.clear()
        self._dirty.clear()
        super().load(parts)

    def canonical(self) -> Iterable[bytes | memoryview]:
        """Encode a small state from the dict, and a large one in the order of the store."""
        if self.store is not None and self.store.is_small():
            return self._saved_items().parts.values()
        return super().canonical()

    def _stored(self, key: str) -> bytes | None:
        return self._unread.get(key)

    def _restore(self, key: str, value: bytes, *, is_stored: bool) -> None:
        read, normal, is_unread = self._normalized(key, value)
        self._put(key, read)
        if is_unread:
            self._has_unread, self.is_plain, self._unread[key] = True, False, value
        if self.store is not None and (not is_stored or normal != value):
            self.store.put(key.encode(), normal)

    def _update_store(self) -> None:
        if self.store is not None:
            if self._is_all_dirty:
                self._dirty.update(self.state)
                self._is_all_dirty = False
            self._store_dirty(self.store)

    def _store_dirty(self, store: OrderedStore) -> None:
        """Encode the dirty values into the store. Raises Failed for one that a restart could not load."""
        for key in sorted(self._dirty):
            value = self.state.get(key)
            try:
                encoded = b"" if value is None else self._unread.get(key) or encode_value(value)
                if encoded and self._is_unchecked:
                    self.decoder.decode(encoded)
            except UNWRITABLE as error:
                raise self._unloadable(key, error) from error
            store.put(key.encode(), encoded)
        self._dirty.clear()

    def _saved_items_in_pieces(self) -> Saved | None:
        """Copy the state now, and encode it later. Return None if that is neither faster nor safer than `save`."""
        is_small = len(self.state) <= STEP
        encoded: Callable[[str], bytes]
        if not is_small and self.is_plain and is_immutable(self.decoder.type):
            state = dict(self.state)
            keys, encoded = list(state), lambda key: encode_value(state[key])
        elif self._is_unchecked:
            # Encoded now, since they may change in place.
            values = self._encoded_values()
            keys, encoded = list(values), values.__getitem__
        else:
            return None

        def item(key: str) -> bytes:
            try:
                value = encoded(key)
                if self._is_unchecked:
                    self.decoder.decode(value)
            except UNWRITABLE as error:
                raise self._unloadable(key, error) from error
            return encode_value((key, value))

        saved = Saved({}, later={"items": list_in_pieces(keys, item)})
        return saved.finished() if is_small else saved

    def _encoded_values(self) -> dict[str, bytes]:
        """Encode all values in memory for a snapshot. Raises Failed if one can't be encoded."""
        values: dict[str, bytes] = {}
        for key, value in self.state.items():
            try:
                values[key] = self._unread.get(key) or encode_value(value)
            except UNWRITABLE as error:
                raise self._unloadable(key, error) from error
        return values

    def _unloadable(self, key: str, error: Exception) -> Failed:
        return Failed(
            f"The value of {key!r} is not a valid {self._kind.name} ({error}). The service's code changed it in "
            "place, or wrote it with `exact`. Fix the code and start again: the log has every command."
        )


class TableValues(ValueStore[V]):
    """Encoded values in a mapping."""

    def __init__(self, kind: ValueType[V], log_name: str, table: MutableMapping[str, bytes]) -> None:
        super().__init__(kind, log_name, table.store if isinstance(table, StoredTable) else None)
        self.table = table
        self.listed = table
        self.state = InTable(table, kind.decoder)

    def put_all(self, writes: Sequence[Write[V]]) -> None:
        """Write to the table."""
        for key, encoded, value in writes:
            self.written += (key.encode(), encoded)
            if value is None:
                self.state.drop(key)
            else:
                self.table[key] = encoded

    def sample(self, limit: int, *, has_other_types: bool) -> list[bytes]:
        """Return the first values, if a program with another schema may have written them."""
        if has_other_types:
            # Damage is reported when the blobs are checked, or a command meets it.
            with suppress(Damaged):
                return [self.table[key] for key in keys_after(self.state, "", limit=limit)]
        return []

    def _stored(self, key: str) -> bytes | None:
        return self.table.get(key)

    def _restore(self, key: str, value: bytes, *, is_stored: bool) -> None:
        _, normal, is_unread = self._normalized(key, value)
        self._has_unread |= is_unread
        if not is_stored or normal != value:
            self.table[key] = normal

    def _saved_items(self) -> Saved:
        if isinstance(self.table, SelfPersistingTable):
            table, blobs = self.table.save()
            return Saved({"table": table}, blobs)
        return super()._saved_items()

    def _load_items(self, parts: Mapping[str, bytes | memoryview]) -> None:
        if isinstance(self.table, SelfPersistingTable) and "table" in parts:
            self.table.load(parts["table"])
        else:
            super()._load_items(parts)


class DiskValues(TableValues[V]):
    """Encoded values in an ordered store. A start reads them only if their type has changed."""

    table: StoredTable

    def sorted_keys(self) -> Iterable[str]:
        """Return a scan of the store."""
        return self.state

    def _saved_items(self) -> Saved:
        # UTF-8 sorts as code points do.
        return Saved({"items": encode_value([(key.decode(), value) for key, value in self.table.store.items()])})

    def _load_rows(self, store: OrderedStore, header: _RowsHeader, /) -> None:
        self.table.count = header.count
        # A type without a schema has no fingerprint, so a change of it can't be ruled out.
        if header.checked_as == self._kind.fingerprint and (header.checked_as or self._kind.is_own_service):
            self._has_unread = header.has_unread
        else:
            super()._load_rows(store, header)


class CachedValues(DiskValues[V]):
    """Exact values on disk, with a cache of decoded ones."""

    state: CachedTable[V]

    def __init__(self, kind: ValueType[V], log_name: str, table: StoredTable) -> None:
        super().__init__(kind, log_name, table)
        may_be_mutated = not kind.is_own_service and not is_immutable(kind.decoder.type)
        self.state = (HandedOverTable if may_be_mutated else CachedTable)(table, kind.decoder)

    def prepare(self, writes: Mapping[str, V | None]) -> list[Write[V]]:
        """Encode a command's writes without reading them back, unless unknown fields must be carried over."""
        if self._has_unread:
            return super().prepare(writes)
        return [(key, b"" if value is None else encode_value(value), value) for key, value in writes.items()]

    def put_all(self, writes: Sequence[Write[V]]) -> None:
        """Write to the store and the cache."""
        self.written += self.state.put_all(writes)
