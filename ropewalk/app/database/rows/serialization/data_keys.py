"""Envelope encryption: a random key seals values with AES-GCM, and an app's encodings seal only that key.

    {"$sealed": "…", "id": "9f2c…", "key": {"$sealed": "Z0FB…", "by": ["clinic:Patient"]}}

So the user's cipher runs once for each key and process. A value carries its key, and any process with the app's code
can open it. A value may outlive the user's key, so partitions also store the key: see `transactions.key_ring`.

Promise:    this form is stored. A value is opened as it was sealed, or not at all.
Checked by: tests/app/test_secret_copies.py
"""

import hmac
import logging
import os
import zlib
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import TYPE_CHECKING, Final

import msgspec

from ropewalk.app.database.rows.serialization.encodings import Encoded, EncodingError, note_secret
from ropewalk.app.database.rows.serialization.records import tag_of_class
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed, opened_by_classes, sealed_json
from ropewalk.core.codec import checksum
from ropewalk.core.sealed_values import SEALED_MEMBER

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

LOG = logging.getLogger("ropewalk")

_KEY_BYTES: Final = 32
_NONCE_BYTES: Final = 12
_ID_BYTES: Final = 8

_COMPRESSED_FROM_BYTES: Final = 32_768
"""Only larger values are compressed, so that Base64 doesn't take them past a limit. A length can betray content."""

_COMPRESSED: Final = b"\0"


class Envelope(msgspec.Struct, frozen=True, omit_defaults=True):
    """A sealed value with the `id` of its key, and that `key` after the app's encodings."""

    stored: str = msgspec.field(name=SEALED_MEMBER)
    id: str
    key: msgspec.Raw
    digest: str = ""


class DataKey:
    """A key, `wrapped` by the encodings of some classes, whose `tags` it has. Raises EncodingError."""

    def __init__(self, secret: bytes, classes: Sequence[type]) -> None:
        self.id, self.tags = remember(secret), [*map(tag_of_class, classes)]
        self.wrapped = sealed_json(msgspec.json.encode(secret), classes)

    def sealed(self, json: bytes, digest: str = "") -> bytes:
        """Return JSON in the stored form. Repeats that have a `digest` can be compared without the key."""
        nonce = os.urandom(_NONCE_BYTES)
        plain = json if len(json) < _COMPRESSED_FROM_BYTES else _COMPRESSED + zlib.compress(json, 1)
        stored = b64encode(nonce + _CIPHERS[self.id].encrypt(nonce, plain, None)).decode()
        return msgspec.json.encode(Envelope(stored, self.id, msgspec.Raw(self.wrapped), digest))


_CIPHERS: Final[dict[str, AESGCM]] = {}
"""The keys that this process has made or opened, by id."""

_CHECKSUM_KEYS: Final[dict[str, bytes]] = {}
"""For each of them, the key that derives from it for `transactions.request_checksums`."""

_ADOPTED: Final[dict[tuple[type, ...], bytes]] = {}


def remember(secret: bytes) -> str:
    """Let this process open the values that a key has sealed, and return its id."""
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    id_ = checksum(secret)[:_ID_BYTES].hex()
    _CIPHERS.setdefault(id_, AESGCM(secret))
    _CHECKSUM_KEYS[id_] = hmac.digest(secret, b"request checksums", "sha256")
    return id_


def checksum_key(id_: str, wrapped: bytes, known: Sequence[Encoded]) -> bytes:
    """Return the key for checksums that derives from a `DataKey`. Raises EncodingError."""
    return _CHECKSUM_KEYS.get(id_) or _CHECKSUM_KEYS[remember(unwrapped(wrapped, known))]


def adopt(secret: bytes, classes: tuple[type, ...]) -> None:
    """Seal with a stored key, unless this process has made one. Otherwise each start would add a key."""
    _ADOPTED.setdefault(classes, secret)


@lru_cache(64)
def current_key(classes: tuple[type, ...]) -> DataKey | None:
    """Return the key with which this process seals an app's values, or None if no encoding can take one."""
    secret, usable = _ADOPTED.setdefault(classes, os.urandom(_KEY_BYTES)), classes_for_keys(classes)
    with suppress(EncodingError):
        if usable:
            return DataKey(secret, usable)
    LOG.warning("Copies of `Encoded` fields are stored in plain text, since their functions don't take any JSON.")
    return None


@lru_cache(64)
def classes_for_keys(classes: tuple[type, ...]) -> list[type]:
    """Return the classes whose encodings can wrap a key."""
    usable, sample = [], msgspec.json.encode(bytes(_KEY_BYTES))
    for cls in classes:
        with suppress(EncodingError):
            sealed_json(sample, [cls])
            usable.append(cls)
    return usable


def unwrapped(wrapped: bytes, known: Sequence[Encoded]) -> bytes:
    """Return the secret of a `DataKey`. Raises EncodingError."""
    return msgspec.json.decode(opened_by_classes(wrapped, known), type=bytes)


def opened_json(json: bytes, known: Sequence[Encoded]) -> bytes:
    """Return any JSON in the clear, in whichever form it is sealed. Raises EncodingError."""
    if not is_sealed(json):
        return json
    note_secret()
    try:
        envelope = msgspec.json.decode(json, type=Envelope)
    except ValueError:
        return opened_by_classes(json, known)
    return _opened_envelope(envelope, known)


def _opened_envelope(envelope: Envelope, known: Sequence[Encoded]) -> bytes:
    from cryptography.exceptions import InvalidTag

    try:
        if envelope.id not in _CIPHERS:
            remember(unwrapped(bytes(envelope.key), known))
        stored = b64decode(envelope.stored)
        plain = _CIPHERS[envelope.id].decrypt(stored[:_NONCE_BYTES], stored[_NONCE_BYTES:], None)
    except EncodingError:
        raise
    except (InvalidTag, KeyError, ValueError) as error:
        raise EncodingError("Its encrypted form is damaged") from error
    return zlib.decompress(plain[1:]) if plain.startswith(_COMPRESSED) else plain
