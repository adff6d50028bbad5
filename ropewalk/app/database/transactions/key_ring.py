"""The keys that have sealed a partition's timers, each under the encodings of the code that has led it last.

    v  id      the key after those encodings, and the number of the migration under which it was stored

A timer carries its key too, but under the user's key of its time. Each new leader encodes the stored keys anew, so
the user can retire an old key, or the encoding itself, while timers wait. A migration begins a new key.

Checked by: tests/app/test_secret_copies.py
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.app.database.rows import data_keys
from ropewalk.app.database.rows.encodings import Encoded, EncodingError
from ropewalk.app.database.rows.sealed_values import is_sealed, sealed_json
from ropewalk.app.database.store.overlay import Readable, scan
from ropewalk.app.database.store.schema import KEY_RING, KEY_RING_END, QUEUE
from ropewalk.app.database.transactions import queue
from ropewalk.core.sealed_values import SEALED_MEMBER

_SEALED: Final = SEALED_MEMBER.encode()


class _StoredKey(msgspec.Struct, frozen=True, array_like=True):
    wrapped: bytes
    migration: int


def new_keys(store: Readable, writes: Mapping[bytes, bytes], migration: int) -> dict[bytes, bytes]:
    """Return the writes that store the keys of the sealed timers among a record's `writes`."""
    keys = {}
    for row in [row for key, row in writes.items() if key.startswith(QUEUE) and _SEALED in row]:
        if is_sealed(arguments := queue.ENQUEUED.decode(row).call.arguments):
            envelope = msgspec.json.decode(arguments, type=data_keys.Envelope)
            if store.get(key := KEY_RING + envelope.id.encode()) is None:
                keys[key] = msgspec.msgpack.encode(_StoredKey(bytes(envelope.key), migration))
    return keys


def load_keys(store: Readable, known: Sequence[Encoded]) -> None:
    """Let this process open all that the stored keys have sealed."""
    for _, secret, _ in _secrets(store, known):
        data_keys.remember(secret)


def renewed_keys(
    store: Readable, known: Sequence[Encoded], classes: tuple[type, ...], migration: int
) -> dict[bytes, bytes]:
    """Load the stored keys, and return the writes that store them under the encodings of these classes."""
    writes = {}
    for key, secret, stored in _secrets(store, known):
        data_keys.remember(secret)
        if stored.migration == migration:
            data_keys.adopt(secret, classes)
        with suppress(EncodingError):
            wrapped = sealed_json(msgspec.json.encode(secret), data_keys.classes_for_keys(classes))
            writes[key] = msgspec.msgpack.encode(_StoredKey(wrapped, stored.migration))
    return writes


def _secrets(store: Readable, known: Sequence[Encoded]) -> Iterator[tuple[bytes, bytes, _StoredKey]]:
    for key, value in scan(store, KEY_RING, KEY_RING_END):
        stored = msgspec.msgpack.decode(value, type=_StoredKey)
        # Code from before a rotation can't decode it, and leaves it as it is.
        with suppress(EncodingError):
            yield key, data_keys.unwrapped(stored.wrapped, known), stored
