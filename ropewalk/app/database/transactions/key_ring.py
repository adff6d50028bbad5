"""The keys of a partition's leaders and of its timers, each under the encodings of the code that has led it last.

    v  id      the key after those encodings, and the number of the migration under which it was stored

A sealed value carries its key too, but under the user's key of its time. Each new leader encodes the stored keys
anew, so the user can retire an old key, or the encoding itself, while timers wait. A migration begins a new key.

Not given:  these keys for a process without a replica, such as a separate worker.
Checked by: tests/app/test_secret_copies.py
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.app.database.evolution.stamps import AppCode
from ropewalk.app.database.rows.serialization import data_keys
from ropewalk.app.database.rows.serialization.encodings import Encoded, EncodingError
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed, sealed_json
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


def stored_keys(store: Readable) -> dict[bytes, bytes]:
    """Return the rows of the stored keys without decoding them."""
    return dict(scan(store, KEY_RING, KEY_RING_END))


def may_seal(row: bytes | None) -> bool:
    """Return True for the row of a stored key that has never been in the clear."""
    return row is not None and msgspec.msgpack.decode(row, type=_StoredKey).migration >= 0


def checksum_keys(rows: Mapping[bytes, bytes], known: Sequence[Encoded]) -> Iterator[tuple[int, bytes]]:
    """Yield the migration and the key for checksums of each of the `stored_keys` that this process can open."""
    for key, value in rows.items():
        id_, stored = key.removeprefix(KEY_RING).decode(), msgspec.msgpack.decode(value, type=_StoredKey)
        with suppress(EncodingError):
            yield stored.migration, data_keys.checksum_key(id_, stored.wrapped, known)


def load_keys(store: Readable, code: AppCode) -> None:
    """Let this process open all that the stored keys have sealed, and seal with one that is current."""
    for _, secret, stored in _secrets(store, code.encodings):
        data_keys.remember(secret)
        if stored.migration == code.chain.number:
            data_keys.adopt(secret, code.encoding_classes)


def renewed_keys(store: Readable, code: AppCode) -> dict[bytes, bytes]:
    """Load the stored keys, and return the writes that store them and this process's under the code's encodings."""
    load_keys(store, code)
    writes, classes = {}, code.encoding_classes
    if classes and (own := data_keys.current_key(classes)) is not None:
        writes[KEY_RING + own.id.encode()] = msgspec.msgpack.encode(_StoredKey(own.wrapped, code.chain.number))
    for key, secret, stored in _secrets(store, code.encodings):
        with suppress(EncodingError):
            wrapped = sealed_json(msgspec.json.encode(secret), data_keys.classes_for_keys(classes))
            # A key that was once stored in the clear must never seal again.
            writes[key] = msgspec.msgpack.encode(_StoredKey(wrapped, stored.migration if is_sealed(wrapped) else -1))
    return writes


def _secrets(store: Readable, known: Sequence[Encoded]) -> Iterator[tuple[bytes, bytes, _StoredKey]]:
    for key, value in scan(store, KEY_RING, KEY_RING_END):
        stored = msgspec.msgpack.decode(value, type=_StoredKey)
        # Code from before a rotation can't decode it, and leaves it as it is.
        with suppress(EncodingError):
            yield key, data_keys.unwrapped(stored.wrapped, known), stored
