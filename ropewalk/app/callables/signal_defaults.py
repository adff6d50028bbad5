"""The defaults that a signal has left out as unset. Its stamp has them for a wait that wants a dict or other class.

    the value        {"lines": [{"item": "tea"}, {"item": "jam", "count": 2}]}
    its defaults     ['[["count", 1]]', " 0 "]

Each distinct default is listed once, and is sealed if the value has a secret. Then each object has a word, with a
character for each of its defaults. The objects are in the order of a walk by sorted names, so the stamp has no key of
a dict, which may be a secret.

Promise:    this form is stored.
Checked by: tests/app/callables/workflows/test_unset_fields.py, tests/app/test_stored_fields_of_0_13.py
"""

import zlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import Encoded
from ropewalk.app.database.rows.serialization.sealed_values import sealed_json

type Defaults = tuple[str, str]

_ZERO: Final = ord("0")

_PACKED_BYTES_MAX: Final = 2_048
"""Half of the room in the HTTP header that carries a stamp."""

_CHARS_MAX: Final = 200_000
"""Most of the room in a stamp before it is compressed."""

_FILLED_BYTES_MAX: Final = 64 * 2**20


def defaults_of(whole: Any, given: Any, secret_classes: Sequence[type]) -> Defaults:
    """Describe the members that only the `whole` JSON data has. Raises ValueError if they don't fit into a stamp."""
    numbers: dict[bytes, int] = {}
    words = []
    for full, partial in _objects(whole, given):
        members = [msgspec.json.encode(each) for each in full.items() if each[0] not in partial]
        words.append("".join([chr(_ZERO + numbers.setdefault(each, len(numbers))) for each in members]))
    listed, text = sealed_json(b"[%b]" % b",".join(numbers), secret_classes), " ".join(words)
    if len(text) > _CHARS_MAX or len(zlib.compress(listed + text.encode())) > _PACKED_BYTES_MAX:
        raise ValueError("its models have too many unset fields. Send its `model_dump()`, or several answers")
    return listed.decode(), text


def with_defaults(json: bytes, defaults: Defaults, encodings: Sequence[Encoded]) -> bytes:
    """Return a signal's JSON with all fields. Raises ValueError if the defaults don't belong to it."""
    listed = msgspec.json.decode(opened_json(defaults[0].encode(), encodings), type=list[tuple[str, msgspec.Raw]])
    by_char, chars = {chr(_ZERO + at): each for at, each in enumerate(listed)}, defaults[1].replace(" ", "")
    if (
        not by_char.keys() >= {*chars}
        or sum(len(by_char[each][1]) + len(by_char[each][0]) for each in chars) > _FILLED_BYTES_MAX
    ):
        raise ValueError("Its defaults are invalid")
    data = msgspec.json.decode(json)
    for (members, _), word in zip([*_objects(data, data)], defaults[1].split(" "), strict=True):
        if word:
            filled = dict(map(by_char.__getitem__, word)) | members
            members.clear()
            members.update({name: filled[name] for name in sorted(filled)})
    return msgspec.json.encode(data)


def _objects(whole: Any, given: Any) -> Iterator[tuple[dict[str, Any], dict[str, Any]]]:
    """Yield each object of the `given` data, after its counterpart in the `whole`."""
    if type(given) is dict:
        yield whole, given
        for name in sorted(given):
            yield from _objects(whole[name], given[name])
    elif type(given) is list:
        for pair in zip(whole, given, strict=True):
            yield from _objects(*pair)
