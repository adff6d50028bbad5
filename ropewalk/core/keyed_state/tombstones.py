"""A keyed machine's tombstones: small values on disk that outlive their keys for as long as request ids are kept.

    Applied(None, {key: None}, [Tombstone(key, outcome)])      delete a value, and leave its outcome
    tombstone_of(state, key, Outcome)                          the outcome, or None
    is_purged(state, key)                                      whether a purge has left only the key's checksum

They are not in the state's mapping, so no loop or count sees them. Each begins with its time, so they expire without
a timer or a write. Terms that have no `Retention`, which are those of 0.2.0 and before, leave none.

Promise:    a tombstone is readable for the period of the `Retention`; all replicas forget it at the same record.
Not given:  a size limit: that of `Retention` counts only replies.
Checked by: tests/core/test_tombstones.py, tests/coordination/test_id_retention.py
"""

from collections.abc import Callable, Iterator, Mapping
from itertools import chain
from typing import Final

import msgspec

from ropewalk.core.chunked_encoder import elements
from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.machine import Saved

_TIME_BYTES: Final = 9

OUTLASTS_PURGES: Final = b"\xc1"
"""The beginning of a value whose key stays used after a purge. No MessagePack value begins with it."""

_PURGED: Final = b"\xff"
"""The beginning of a key's checksum, which UTF-8 never has. Its value is the time of the purged tombstone."""


class _Clock(msgspec.Struct, array_like=True):
    """Stored times are the log's time plus `rewound_ns`. Those before `oldest_ns` have expired."""

    oldest_ns: int = 0
    rewound_ns: int = 0


class TombstoneStore:
    """Encoded tombstones by key. Until the first is written, it adds nothing to snapshots and digests."""

    def __init__(self, store: OrderedStore) -> None:
        self.store = store
        self._clock: _Clock | None = None
        self._time_ns = self._period_ns = 0
        self._purged: list[tuple[bytes, bytes]] = []
        """The checksums and times that a purge has left. `advance` stores them, since it knows their period."""

    def advance(self, time_ns: int, period_ns: int) -> None:
        """Begin a record, and expire what is older than its period. With a period of 0, nothing is kept."""
        self._time_ns, self._period_ns = time_ns, period_ns
        if (clock := self._clock) is not None:
            # A longer period brings nothing back, since some replicas have compacted it away.
            clock.oldest_ns = max(clock.oldest_ns, time_ns + clock.rewound_ns - period_ns)
            self.store.expired = clock.oldest_ns.to_bytes(_TIME_BYTES)
            while self._purged:
                key, since = self._purged.pop()
                if int.from_bytes(since) >= time_ns + clock.rewound_ns - period_ns:
                    # Under the time of the purge, before which all values count as deleted.
                    self.store.put(key, self.store.expired + since)

    def get(self, key: str) -> bytes | None:
        """Return the encoded tombstone of a key, or None."""
        stored = self.store.get(key.encode(errors="surrogatepass"))
        return None if stored is None else stored[_TIME_BYTES:].removeprefix(OUTLASTS_PURGES)

    def is_purged(self, key: str) -> bool:
        """Return True if a key would still have a tombstone that `outlasts_purges`, but for a purge."""
        stored = self.store.get(_PURGED + checksum(key.encode(errors="surrogatepass")))
        if stored is None or self._clock is None:
            return False
        return int.from_bytes(stored[_TIME_BYTES:]) >= self._time_ns + self._clock.rewound_ns - self._period_ns

    def put(self, key: bytes, value: bytes, *, age_ns: int) -> None:
        """Write a tombstone of whose period `age_ns` has passed already."""
        if age_ns < self._period_ns:
            clock = self._clock = self._clock or _Clock()
            since_ns = max(clock.oldest_ns, self._time_ns + clock.rewound_ns - age_ns)
            self.store.put(key, since_ns.to_bytes(_TIME_BYTES) + value)

    def rewind(self, by_ns: int) -> None:
        """Note that the log's time was set back, so that each tombstone keeps its age."""
        if self._clock is not None:
            self._clock.rewound_ns += by_ns

    def purge(self, before_ns: int) -> None:
        """Expire the tombstones from before a time, and keep the checksums of the keys that outlast that."""
        if (clock := self._clock) is None:
            return
        clock.oldest_ns = max(clock.oldest_ns, before_ns + clock.rewound_ns)
        oldest = clock.oldest_ns.to_bytes(_TIME_BYTES)
        for key, stored in self.store.items():
            if stored < oldest and key.startswith(_PURGED):
                self._purged.append((key, stored[_TIME_BYTES:]))
            elif stored < oldest and stored.startswith(OUTLASTS_PURGES, _TIME_BYTES):
                self._purged.append((_PURGED + checksum(key), stored[:_TIME_BYTES]))
        self.store.expired = oldest

    def keep(self, belongs: Callable[[str], bool]) -> None:
        """Drop the tombstones whose key fails `belongs`. Every partition keeps the checksums."""
        for key, _ in self.store.items():
            if not key.startswith(_PURGED) and not belongs(key.decode()):
                self.store.delete(key)

    def save(self) -> Saved:
        """Return a snapshot."""
        if self._clock is None:
            return Saved({})
        return Saved({"tombstone_clock": encode_value(self._clock)}).joined(self.store.save("tombstone_rows"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.store.clear()
        self._clock, self.store.expired = None, b""
        if "tombstone_clock" in parts:
            self._clock = msgspec.msgpack.decode(parts["tombstone_clock"], type=_Clock)
            self.store.load(parts["tombstone_rows"])
            self.store.expired = self._clock.oldest_ns.to_bytes(_TIME_BYTES)

    def canonical(self) -> Iterator[bytes]:
        """Return an encoding of the present tombstones, in chunks, that is the same on all replicas."""
        if self._clock is None:
            return iter(())
        rows = (elements(list(zip(*each, strict=True))) for each in self.store.frozen_rows())
        return chain([encode_value(self._clock)], rows)


def tombstone_of[T](state: Mapping[str, object], key: str, kind: type[T]) -> T | None:
    """Return the value of a key's unexpired tombstone, or None."""
    tombstones: TombstoneStore | None = getattr(state, "tombstones", None)
    encoded = None if tombstones is None else tombstones.get(key)
    return None if encoded is None else msgspec.msgpack.decode(encoded, type=kind)


def is_purged(state: Mapping[str, object], key: str) -> bool:
    """Return True in `apply` if a key is used, although a purge has removed its tombstone."""
    tombstones: TombstoneStore | None = getattr(state, "tombstones", None)
    return tombstones is not None and tombstones.is_purged(key)
