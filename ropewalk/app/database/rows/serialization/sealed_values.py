"""The stored form of public JSON that has `Encoded` fields: an event, a signal, or the arguments in an outbox.

    {"$sealed": "Z0FB…", "by": ["clinic:Patient"]}      the JSON after each encoding of these classes, in Base64

Serializers may have reshaped the JSON, so it is encoded as a whole, with a checksum. A class may be renamed while its
value waits, so a reader also tries its other encodings. A signal has a `digest`, by which its repeat is recognized.
A value that may only be a copy of a secret has the form of `data_keys`.

Promise:    this form is stored. A value is opened as it was sealed, or not at all.
Checked by: tests/app/database/rows/test_stored_values.py
"""

from base64 import b64decode, b64encode
from collections.abc import Iterable, Sequence
from contextlib import suppress

import msgspec

from ropewalk.app.database.rows.serialization.encodings import Encoded, EncodingError, encodings_of
from ropewalk.app.database.rows.serialization.records import class_of_tag, tag_of_class
from ropewalk.core.codec import checksum
from ropewalk.core.sealed_values import SEALED_MEMBER, SEALED_START


class _Sealed(msgspec.Struct, frozen=True, omit_defaults=True):
    stored: str = msgspec.field(name=SEALED_MEMBER)
    by: list[str]
    digest: str = ""


class _Content(msgspec.Struct, frozen=True, array_like=True):
    checksum: str
    json: msgspec.Raw


def sealed_json(json: bytes, classes: Iterable[type], *, with_digest: bool = False) -> bytes:
    """Return JSON in the stored form, if one of the classes encodes a field. Raises EncodingError."""
    classes = [cls for cls in dict.fromkeys(classes) if any(each.encode for each in encodings_of([cls]))]
    if not classes:
        return json
    json, encodings = json.strip(), encodings_of(classes)
    digest = checksum(json).hex()
    stored = msgspec.json.encode(_Content(digest, msgspec.Raw(json)))
    try:
        for each in encodings:
            stored = each.encode(stored) if each.encode else stored
        if _decoded(stored, encodings) != json:
            raise ValueError
        text = b64encode(stored).decode()
    except Exception as error:
        raise EncodingError(
            f"Its {classes[0].__name__} can't be encoded ({type(error).__name__}). Both functions of `Encoded` must "
            "take any JSON"
        ) from error
    tags = [*map(tag_of_class, classes)]
    return msgspec.json.encode(_Sealed(text, tags, digest if with_digest else ""))


def is_sealed(json: bytes) -> bool:
    """Return True for the stored form."""
    return json.startswith(SEALED_START)


def opened_by_classes(json: bytes, known: Sequence[Encoded]) -> bytes:
    """Undo `sealed_json`, by the encodings of its classes or the `known` ones. Raises EncodingError."""
    try:
        sealed = msgspec.json.decode(json, type=_Sealed)
    except ValueError:
        return json
    own = encodings_of(classes_of(sealed.by))
    with suppress(ValueError):
        others = [each for each in known if vars(each) not in map(vars, own)]
        if clear := _decoded(b64decode(sealed.stored), [*others, *own]):
            return clear
    names = ", ".join(each.rpartition(":")[2] for each in sealed.by)
    raise EncodingError(f"Its `Encoded` fields of {names:.200} can't be decoded. Use the key and code that stored it")


def classes_of(tags: Iterable[str]) -> list[type]:
    """Return the tagged classes that this process has."""
    return [cls for cls in map(class_of_tag, tags) if cls is not None]


def _decoded(stored: bytes, encodings: Sequence[Encoded]) -> bytes:
    """Return the JSON under some of these encodings, or no bytes if none fit. The last is tried first."""
    with suppress(ValueError):
        content = msgspec.json.decode(stored, type=_Content)
        if checksum(json := bytes(content.json)).hex() == content.checksum:
            return json
    for at in reversed(range(len(encodings))):
        # The app's functions may raise anything for another's ciphertext.
        with suppress(Exception):
            if json := _decoded(encodings[at].decode(stored), [*encodings[:at], *encodings[at + 1 :]]):
                return json
    return b""
