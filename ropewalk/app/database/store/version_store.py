"""The stored history of one table. All its keys begin with the history's own number, as an index's do.

    c  key                    who wrote the current row, and when. The row itself is only in the table
    g  key                    the same for a row that is deleted
    v  key, number            an earlier version, with its row
    e  time, key, number      the earlier versions by the time at which they were replaced, for expiry
    d  time, key, number      the subset that a deletion replaced, for a purge
    u  key, number            the earlier versions that have values from before an upgrade, for a purge
    o                         no time under `e` is older than this

A version is kept for the table's period after it was replaced, so every state within that period can be read.
An upgrade of a current row leaves a *shadow*: an earlier version with the values that it has replaced. So they expire
and move as any version does. Readers get them as a part of the version after it.

Checked by: tests/app/database/transactions/test_history.py
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Final, cast

import msgspec

from ropewalk.app.database.store.keys import END, first_value
from ropewalk.app.database.store.overlay import Readable, pages, scan
from ropewalk.app.database.store.schema import PREFIX_BYTES, HistorySchema, prefix_of

_NUMBER_BYTES: Final = 6
_TIME_BYTES: Final = 8
PRESENT: Final = b"1"
_EXPIRY_INTERVAL_NS: Final = 10**9
"""Expiry is rounded up to this, so that it adds at most one record a second to an idle log."""

ReplacedValues = dict[str, bytes]
"""By the name of each upgrade, oldest first: the JSON object of the fields that it has changed, as they were."""


class StoredVersion(msgspec.Struct, frozen=True, array_like=True):
    """A version of a row, numbered from 0. `row` is as its table stores it, or empty for a deletion.

    If it `is_unreadable`, a migration has failed on it, and only `renamed` and `dropped` are applied from then on.
    """

    number: int
    time_ns: int
    command: str = ""
    caller: str | None = None
    reason: str = ""
    row: bytes = b""
    is_unreadable: bool = False
    replaced_ns: int = 0
    before_upgrade: ReplacedValues = {}
    is_shadow: bool = False
    has_shadow: bool = False


decode_version: Final = msgspec.msgpack.Decoder(StoredVersion).decode
encode_version: Final = msgspec.msgpack.Encoder().encode


def from_row_key(key: bytes) -> bytes | None:
    """Return the rest of a history's key from its row's key on, or None if it belongs to no row."""
    kind, rest = key[PREFIX_BYTES : PREFIX_BYTES + 1], key[PREFIX_BYTES + 1 :]
    return None if kind == b"o" else rest[_TIME_BYTES:] if kind in b"ed" else rest


class VersionStore:
    """The keys of one table's history. Its methods read a store, and return writes."""

    def __init__(self, schema: HistorySchema) -> None:
        self.schema, prefix = schema, prefix_of(schema.number)
        self.current, self.deleted, self.earlier = prefix + b"c", prefix + b"g", prefix + b"v"
        self._by_time, self._deletions, self.oldest = prefix + b"e", prefix + b"d", prefix + b"o"
        self._upgraded = prefix + b"u"

    def latest(self, store: Readable, key: bytes, row: bytes) -> StoredVersion | None:
        """Return the newest version of a key, whose value in the table is `row`."""
        if (stored := store.get((self.current if row else self.deleted) + key)) is not None:
            return msgspec.structs.replace(decode_version(stored), row=row)
        return StoredVersion(0, self.schema.since_ns, row=row) if row else None

    def versions(
        self, store: Readable, key: bytes, row: bytes, *, below: int = 0
    ) -> Iterator[tuple[StoredVersion, list[StoredVersion]]]:
        """Yield a key's versions with their shadows, newest first: all, or those `below` a number."""
        stored = self._stored_versions(store, key, row, below)
        for version in stored:
            group = [version]
            while group[0].has_shadow and (shadow := next(stored, None)):
                group.insert(0, shadow)
            if not version.is_shadow:
                yield version, group[:-1]

    def _stored_versions(self, store: Readable, key: bytes, row: bytes, below: int) -> Iterator[StoredVersion]:
        if (latest := self.latest(store, key, row)) is None:
            return
        if not below or latest.number < below:
            below = latest.number
            yield latest
        start = self.earlier + key
        earlier = pages(store, start, start + below.to_bytes(_NUMBER_BYTES), first=2, reverse=True)
        for _, stored in chain.from_iterable(earlier):
            yield decode_version(stored)

    def record(
        self,
        store: Readable,
        key: bytes,
        change: StoredVersion,
        *,
        before: bytes,
        is_unreadable: bool,
        deletes: bool,
        before_upgrade: ReplacedValues | None = None,
    ) -> dict[bytes, bytes]:
        """Return the writes for a `change` of the row that was stored as `before`."""
        writes = {}
        if (last := self.latest(store, key, before)) is not None:
            time_ns = max(change.time_ns, last.time_ns)
            place, time = key + last.number.to_bytes(_NUMBER_BYTES), time_ns.to_bytes(_TIME_BYTES)
            last = msgspec.structs.replace(
                last, is_unreadable=is_unreadable, replaced_ns=time_ns, before_upgrade=before_upgrade or {}
            )
            writes = self.writes_of(self.earlier + place, last)
            writes[self._by_time + time + place] = PRESENT
            writes[(self.current if before else self.deleted) + key] = b""
            if deletes:
                writes[self._deletions + time + place] = PRESENT
            if time < (store.get(self.oldest) or END):
                writes[self.oldest] = time
            change = msgspec.structs.replace(change, number=last.number + 1, time_ns=time_ns)
        writes[(self.deleted if deletes else self.current) + key] = encode_version(change)
        return writes

    def record_upgrade(
        self, store: Readable, key: bytes, row: bytes, values: ReplacedValues, time_ns: int
    ) -> dict[bytes, bytes]:
        """Return the writes of a shadow for the current version, whose `values` an upgrade has replaced."""
        last = cast(StoredVersion, self.latest(store, key, row))
        time_ns = max(time_ns, last.time_ns)
        place, time = key + last.number.to_bytes(_NUMBER_BYTES), time_ns.to_bytes(_TIME_BYTES)
        shadow = msgspec.structs.replace(last, replaced_ns=time_ns, before_upgrade=values, is_shadow=True)
        current = msgspec.structs.replace(last, number=last.number + 1, row=b"", has_shadow=True)
        writes = self.writes_of(self.earlier + place, shadow)
        writes |= {self._by_time + time + place: PRESENT, self.current + key: encode_version(current)}
        # Each partition has its own, and only the pages of a migration's step are local.
        if all(time < oldest for _, oldest in store.page(self.oldest, self.oldest + END, limit=1)):
            writes[self.oldest] = time
        return writes

    def writes_of(self, stored_key: bytes, version: StoredVersion) -> dict[bytes, bytes]:
        """Return the writes that store an earlier version."""
        writes = {stored_key: encode_version(version)}
        if version.before_upgrade:
            writes[self._upgraded + stored_key[len(self.earlier) :]] = PRESENT
        return writes

    def of_migration(self, store: Readable, writes: Mapping[bytes, bytes]) -> dict[bytes, bytes]:
        """Return another partition's migration of a replicated table, without versions that have expired here."""
        added = {self._parts(key)[1] for key in writes if key.startswith(self._by_time)}
        return self.expiry_of_copies(store, writes) | {
            key: value
            for key, value in writes.items()
            if not key.startswith((self.earlier, self._upgraded))
            or (place := key[len(self.earlier) :]) in added
            or store.get(self.earlier + place)
        }

    def expiry_ns(self, store: Readable) -> int | None:
        """Return when `expire` has work, or None if there are no earlier versions."""
        if (oldest := store.get(self.oldest)) is None:
            return None
        due_ns = int.from_bytes(oldest) + self.schema.keep_ns
        return due_ns + -due_ns % _EXPIRY_INTERVAL_NS

    def expire(self, store: Readable, *, time_ns: int, bytes_max: int) -> dict[bytes, bytes]:
        """Return about `bytes_max` of writes that remove the versions whose period has ended."""
        if (due_ns := self.expiry_ns(store)) is None or due_ns > time_ns:
            return {}
        writes = {self.oldest: b""}
        for entry, _ in scan(store, self._by_time + (store.get(self.oldest) or b""), self._by_time + END):
            time, place = self._parts(entry)
            if bytes_max <= 0 or int.from_bytes(time) + self.schema.keep_ns > time_ns:
                writes[self.oldest] = time
                break
            bytes_max -= self._remove(store, time, place, writes)
        return writes

    def erase_deleted(self, store: Readable, *, until_ns: int, bytes_max: int) -> dict[bytes, bytes]:
        """Return writes that remove some versions from before a deletion, or none if all up to a time are gone."""
        writes: dict[bytes, bytes] = {}
        for entry, _ in scan(store, self._deletions, self._deletions + (until_ns + 1).to_bytes(_TIME_BYTES)):
            last = self.earlier + self._parts(entry)[1]
            for key, stored in scan(store, last[:-_NUMBER_BYTES], last + b"\0"):
                if bytes_max <= 0:
                    return writes
                time = decode_version(stored).replaced_ns.to_bytes(_TIME_BYTES)
                bytes_max -= self._remove(store, time, key[len(self.earlier) :], writes)
        return writes

    def erase_replaced(self, store: Readable, *, bytes_max: int) -> dict[bytes, bytes]:
        """Return writes that remove some values from before upgrades, or none if all are gone."""
        writes: dict[bytes, bytes] = {}
        for entry, _ in scan(store, self._upgraded, self._upgraded + END):
            if bytes_max <= 0:
                break
            writes[entry] = b""
            if stored := store.get(key := self.earlier + entry[len(self._upgraded) :]):
                writes[key] = encode_version(msgspec.structs.replace(decode_version(stored), before_upgrade={}))
            bytes_max -= len(entry) + len(stored or b"")
        return writes

    def keys_of_others(self, store: Readable, belongs: Callable[[str], bool]) -> Iterator[bytes]:
        """Yield the store's keys for the rows that a split gives to other partitions."""
        for key, _ in scan(store, prefix := prefix_of(self.schema.number), prefix + END):
            if (row_key := from_row_key(key)) is not None and not belongs(first_value(row_key).hex()):
                yield key

    def keys_of_version(self, store: Readable, key: bytes, stored: bytes) -> list[bytes]:
        """Return all keys that expire with an earlier version. The key by which expiry finds them is the last."""
        keys: dict[bytes, bytes] = {}
        self._remove(store, decode_version(stored).replaced_ns.to_bytes(_TIME_BYTES), key[len(self.earlier) :], keys)
        return sorted(keys, key=lambda each: each.startswith(self._by_time))

    def expiry_of_copies(self, store: Readable, keys: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the writes that make versions from another partition expire."""
        times = [self._parts(key)[0] for key in keys if key.startswith(self._by_time)]
        return {self.oldest: min(*times, store.get(self.oldest) or END)} if times else {}

    def row_key_of(self, stored_key: bytes) -> bytes:
        """Return the row's key in the store's key of an earlier version."""
        return stored_key[len(self.earlier) : -_NUMBER_BYTES]

    def _parts(self, entry: bytes) -> tuple[bytes, bytes]:
        rest = entry[len(self._by_time) :]
        return rest[:_TIME_BYTES], rest[_TIME_BYTES:]

    def _remove(self, store: Readable, time: bytes, place: bytes, writes: dict[bytes, bytes]) -> int:
        """Add the writes that remove a version, and return their size. A deleted row ends with its last version."""
        keys = [self.earlier + place, self._by_time + time + place]
        if store.get(upgraded := self._upgraded + place):
            keys.append(upgraded)
        if store.get(deletion := self._deletions + time + place):
            keys.append(deletion)
            stored = store.get(latest := self.deleted + place[:-_NUMBER_BYTES])
            if stored and decode_version(stored).number == int.from_bytes(place[-_NUMBER_BYTES:]) + 1:
                keys.append(latest)
        writes.update(dict.fromkeys(keys, b""))
        return sum(map(len, keys))
