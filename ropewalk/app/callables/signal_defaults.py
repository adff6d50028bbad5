"""The defaults that a signal has left out as unset. Its stamp has them for a wait that wants a dict or other class.

    the value        {"lines": [{"item": "tea"}, {"item": "jam", "count": 2}]}
    its defaults     ['[{}, {"count": 1}]', "010"]

Each distinct group of defaults is listed once. Then comes the number of each object's group, as one character, for
the objects in the order of a walk by sorted names. So the stamp has no key of a dict, which may be a secret.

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

_OBJECTS_MAX: Final = 200_000
_FILLED_BYTES_MAX: Final = 64 * 2**20


def defaults_of(whole: Any, given: Any, secret_classes: Sequence[type]) -> Defaults:
    """Describe the members that only the `whole` JSON data has. Raises ValueError if they don't fit into a stamp."""
    groups: dict[bytes, int] = {}
    numbers = ""
    for full, partial in _objects(whole, given):
        group = msgspec.json.encode({name: each for name, each in full.items() if name not in partial})
        numbers += chr(_ZERO + groups.setdefault(group, len(groups)))
    listed = sealed_json(b"[%b]" % b",".join(groups), secret_classes)
    if len(numbers) > _OBJECTS_MAX or len(zlib.compress(listed + numbers.encode())) > _PACKED_BYTES_MAX:
        raise ValueError(
            "its models have too many different unset fields. Send its `model_dump()`, or several answers"
        )
    return listed.decode(), numbers


def with_defaults(json: bytes, defaults: Defaults, encodings: Sequence[Encoded]) -> bytes:
    """Return a signal's JSON with all fields. Raises ValueError if the defaults don't belong to it."""
    groups = msgspec.json.decode(opened_json(defaults[0].encode(), encodings), type=list[msgspec.Raw])
    by_number = {chr(_ZERO + at): each for at, each in enumerate(groups)}
    if (
        not by_number.keys() >= {*defaults[1]}
        or sum(len(by_number[each]) for each in defaults[1]) > _FILLED_BYTES_MAX
    ):
        raise ValueError("Its defaults are invalid")
    data = msgspec.json.decode(json)
    for (members, _), number in zip([*_objects(data, data)], defaults[1], strict=True):
        if group := msgspec.json.decode(by_number[number], type=dict[str, Any]):
            filled = sorted((group | members).items())
            members.clear()
            members.update(filled)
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
