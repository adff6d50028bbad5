"""A row's fields and enum members that only a later release knows: see `deploys.rollbacks`.

Promise:    an unknown field keeps its bytes, so an encoded one stays encoded.
Checked by: tests/app/state_machine/deploys/test_rollbacks.py
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

import msgspec
from msgspec import Raw

from ropewalk.app.database.rows.codec import MARK, RowCodec
from ropewalk.app.database.rows.models.forms import without_tags
from ropewalk.app.database.rows.serialization.encodings import is_encoded
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.errors import AppUsageError

_MEMBERS: Final = msgspec.json.Decoder(dict[str, Raw])


class UnknownMember(AppUsageError):
    """A stored row has an enum member that only a later release knows."""


def split_fields(json: bytes, paths: Iterable[str]) -> tuple[bytes, dict[str, Raw]]:
    """Return a JSON object without the fields at some dotted paths, and their values."""
    if not json.startswith(b"{"):
        return json, {}
    members, values = _MEMBERS.decode(json), dict[str, Raw]()
    for path in paths:
        name, _, rest = path.partition(".")
        if name in members and rest:
            known, inner = split_fields(bytes(members[name]), [rest])
            members[name] = Raw(known)
            values |= {path: inner[rest]} if inner else {}
        elif name in members:
            values[path] = members.pop(name)
    return _encoded(members, json) if values else json, values


def with_fields(json: bytes, values: Mapping[str, Raw]) -> bytes:
    """Undo `split_fields`. A nested field ends with its object, if that has become null."""
    if not values or not json.startswith(b"{"):
        return json
    members = _MEMBERS.decode(json)
    for path, value in values.items():
        name, _, rest = path.partition(".")
        if not rest:
            members.setdefault(name, value)
        elif name in members:
            members[name] = Raw(with_fields(bytes(members[name]), {rest: value}))
    return _encoded(members, json)


def has_unknown_member(codec: RowCodec, data: dict[str, Any], field: str) -> bool:
    """Return True if a row's field can't be read as it is stored. An enum's `_missing_` would replace the value."""
    root = cast(RecordForm, codec.forms[0])
    form = next(root.fields[name] for name, stored in root.row_class.stored_names.items() if stored == field)
    if field not in data or is_encoded(value := codec.clear_data(data)[field]):
        return False
    try:
        read = msgspec.json.decode(msgspec.json.encode(form.encode(form.decode(value))))
    except ValueError:
        return True
    return not _is_kept(without_tags(value), without_tags(read))


def _is_kept(before: Any, after: Any) -> bool:
    """Return True if JSON data has at most gained members."""
    if type(before) is type(after) is dict:
        return all(name in after and _is_kept(each, after[name]) for name, each in before.items())
    if type(before) is type(after) is list:
        return len(before) == len(after) and all(map(_is_kept, before, after))
    return bool(before == after)


def _encoded(members: Mapping[str, Raw], original: bytes) -> bytes:
    return msgspec.json.encode(members) + MARK * original.endswith(MARK)
