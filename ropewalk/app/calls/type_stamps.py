"""The enum numbers and field positions under which a waiting call, a step's result or an answer was written.

No deploy check sees the work that other nodes hold or add later. So the work carries a stamp, and code that would
misread it fails instead. Types without numbered enums and arrays have none, except where `renamed_fields` needs
the names of fields: in an answer, in a result whose JSON may omit some, and in a new call with a former field.

Release 0.4.0 must ignore a stamp. In arguments it is therefore the entry `$types` of `$upgrades`. A result may be a
bare number, so its stamp follows it as whitespace, two bits a character.

The sender of an answer declares no type. So its stamp describes the classes in its value, with their names as paths.
It also has the upgrades of the tables whose rows are in the value.

Checked by: tests/app/test_type_stamps.py
"""

from collections import Counter
from collections.abc import Collection, Mapping
from contextlib import suppress
from enum import Enum, Flag
from functools import lru_cache
from itertools import product
from typing import Any, Final

import msgspec

from ropewalk.app.calls.guessed_rows import guessed_rows
from ropewalk.app.calls.misreadings import Misreadings
from ropewalk.app.calls.renamed_fields import Renames, renames_between
from ropewalk.app.rows.codec import MARK
from ropewalk.app.rows.codecs import INVALID, Codec, to_json
from ropewalk.app.rows.fingerprints import field_order, fields_by_class, parameter_types
from ropewalk.app.rows.forms import contents
from ropewalk.app.store.schema import ParameterTypes
from ropewalk.app.transactions.row_copies import UPGRADES, AppTables, RowCopies, SentStamp, sent_stamps

_TYPES: Final = "$types"

_MEMBERS_MAX: Final = 32
"""A larger enum would add about a kilobyte to each call."""

_BLANKS: Final = [bytes(each) for each in product(b" \t\n\r", repeat=4)]
_BYTES: Final = {blanks: byte for byte, blanks in enumerate(_BLANKS)}
_END: Final = b"\r"
_OBJECT: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class _StoredTypes(msgspec.Struct, frozen=True, omit_defaults=True):
    """A stamp. It has pairs, since a deploy check may take an object with the names of fields for a row."""

    enums: list[tuple[str, list[tuple[str, str]]]] = []
    positions: list[tuple[str, list[tuple[str, list[str]]]]] = []
    tables: dict[str, SentStamp] = {}
    """Only for answers and the results of runs."""
    is_guess: bool = False
    """True for an answer in plain JSON. Its paths then stand only for the classes in tables."""
    fields: list[tuple[str, list[str]]] = []
    ignored: list[str] = []
    """The former fields in a call that were already unknown keys to the code that accepted it."""


class TypeStamp:
    """This code's stamp for some named values. Its `json` is empty if they need none."""

    def __init__(self, codecs: Mapping[str, Codec], sparse_classes: Collection[type] = ()) -> None:
        self._types = types = parameter_types(codecs)
        stored = msgspec.structs.replace(_stored(types), fields=[*fields_by_class(sparse_classes).items()])
        self.json = msgspec.json.encode(stored) if stored.enums or stored.positions or stored.fields else b""
        self.last_member = b"," + msgspec.json.encode({UPGRADES: {_TYPES: stored}})[1:]
        """The end of an object of arguments that has no other stamp."""
        self._trailer = _trailer_of(self.json)

    def add_to_arguments(self, json: bytes, ignored: Collection[str] = ()) -> bytes:
        """Return an object of arguments with the stamp."""
        stamp = self.json
        if ignored:
            stamp = msgspec.json.encode(msgspec.structs.replace(_stored(self._types), ignored=sorted(ignored)))
        elif UPGRADES.encode() not in json:
            return json if json == b"{}" else json[:-1] + self.last_member
        members = _OBJECT.decode(json)
        stamps = {_TYPES: msgspec.Raw(stamp), **_OBJECT.decode(members.get(UPGRADES, b"{}"))}
        return msgspec.json.encode({**members, UPGRADES: stamps})

    def add_to_result(self, json: bytes) -> bytes:
        """Return a result with the stamp."""
        return json.rstrip() + self._trailer + MARK * json.endswith(MARK)

    def check(self, stamp: bytes, values: Mapping[str, Any], upgraded: Collection[type]) -> None:
        """Raise Refuse if values meant something else under their stamp, except inside `upgraded` rows."""
        if stamp and stamp != self.json:
            Misreadings(_decoded(stamp), self._types, upgraded).check(values)


def stamp_in(arguments: bytes) -> bytes:
    """Return the stamp in an object of arguments, or no bytes."""
    if _TYPES.encode() not in arguments:
        return b""
    return bytes(_OBJECT.decode(_OBJECT.decode(arguments).get(UPGRADES, b"{}")).get(_TYPES, b""))


def stamped_paths(arguments: bytes) -> set[str]:
    """Return the paths whose former types an object of arguments names itself."""
    types = _decoded(stamp_in(arguments) or b"{}")
    return {*types.enums, *types.positions}


def ignored_fields(arguments: bytes) -> list[str]:
    """Return the former fields that an object of arguments got after their removal."""
    return msgspec.json.decode(stamp_in(arguments) or b"{}", type=_StoredTypes).ignored


def split_result(json: bytes) -> tuple[bytes, bytes]:
    """Return a result without its stamp, and the stamp or no bytes."""
    if not json.endswith((_END, _END + MARK)):
        return json, b""
    value = json.rstrip()
    stamp = bytes(_BYTES[json[at : at + 4]] for at in range(len(value), len(json) - 4, 4))
    return value + MARK * json.endswith(MARK), stamp


def with_table_stamps(json: bytes, rows: RowCopies) -> bytes:
    """Return a run's result with the upgrades that its rows have had, as far as that is known."""
    tables = {name: SentStamp(each.applied) for name, each in rows.stamps(None).items()}
    return json + _trailer_of(msgspec.json.encode(_StoredTypes(tables=tables))) if tables else json


def stamp_of_plain_answer(value: object, code: AppTables) -> bytes:
    """Return the stamp of an answer that came as JSON: that of the tables' rows and enums that it may stand for."""
    parts = _parts(value)
    tables, candidates = guessed_rows([each for each in parts if type(each) is dict], code)
    numbers = {each for each in parts if type(each) is int}
    for cls in _classes_in_tables(code) if numbers else ():
        if issubclass(cls, Enum):
            candidates += [
                each for each in cls if isinstance(each, Flag) or (type(each.value) is int and each.value in numbers)
            ]
    stored = msgspec.structs.replace(_stored(_types_of(_parts(candidates))), tables=tables, is_guess=True)
    return msgspec.json.encode(stored) if stored.enums or stored.positions or stored.tables else b""


def stamp_of_answer(value: object, code: AppTables) -> bytes:
    """Return the stamp of an answer, or no bytes if it needs none."""
    parts = _parts(value)
    classes = {*map(type, _parts(value, {each.row_type for each in code.tables.values()}))}
    fields = [*fields_by_class(classes).items()]
    stored = msgspec.structs.replace(_stored(_types_of(parts)), tables=sent_stamps(parts, code), fields=fields)
    return msgspec.json.encode(stored) if stored.enums or stored.positions or stored.tables or fields else b""


@lru_cache(256)
def renames_since(stamp: bytes, codec: Codec) -> Renames:
    """Return the fields that a type's classes may have renamed since a stamp, which may be empty."""
    return renames_between(_decoded(stamp or b"{}"), ParameterTypes(fields=fields_by_class(codec.classes)))


def table_stamps(stamp: bytes) -> dict[str, SentStamp]:
    """Return the tables in an answer's stamp, which may be empty."""
    return msgspec.json.decode(stamp, type=_StoredTypes).tables if stamp else {}


def migrated_answer(stamp: bytes, json: bytes, rows: RowCopies) -> tuple[bytes, list[type]]:
    """Return an answer after its rows' renames and upgrades, and the upgraded classes. Raises ValueError."""
    stamps = table_stamps(stamp)
    missed = sorted(rows.missed_upgrades(to_json({UPGRADES: stamps}))) if stamps else []
    for name in missed:
        if not stamps[name].is_stored_form:
            raise ValueError(f"No upgrade reaches its rows of {name}, whose JSON differs from their stored form")
    json = rows.resent(rows.without_aliases(json, stamps, missed), missed)
    return json, [rows.tables[name].row_type for name in missed]


def check_answer(stamp: bytes, value: object, upgraded: Collection[type] = (), code: AppTables | None = None) -> None:
    """Raise Refuse if an answer, as its workflow has read it, meant something else under its stamp."""
    if stamp and (misreadings := Misreadings(_decoded(stamp), _types_of(parts := _parts(value, upgraded)), upgraded)):
        if code is not None and msgspec.json.decode(stamp, type=_StoredTypes).is_guess:
            classes = _classes_in_tables(code)
            parts = [each for each in parts if type(each) in classes]
        for each in filter(_is_numbered, parts):
            misreadings.check({type(each).__qualname__: each})


def _classes_in_tables(code: AppTables) -> set[type]:
    """Return the classes in an app's rows, except those that share a name."""
    classes = {form.cls for table in code.tables.values() for form in table.codec.forms if isinstance(form.cls, type)}
    names = Counter(each.__qualname__ for each in classes)
    return {each for each in classes if names[each.__qualname__] == 1}


def _trailer_of(stamp: bytes) -> bytes:
    return b"".join(map(_BLANKS.__getitem__, stamp)) + _END


def _parts(value: object, skipped: Collection[type] = ()) -> list[object]:
    """Return a value and all values in it. It may have cycles, through fields that are not encoded."""
    parts, pending = dict[int, object](), [value]
    while pending:
        if id(each := pending.pop()) not in parts and type(each) not in skipped:
            parts[id(each)] = each
            pending += contents(each) or ()
    return [*parts.values()]


def _is_numbered(value: object) -> bool:
    return isinstance(value, Enum) or bool(field_order(type(value)))


def _types_of(values: Collection[object]) -> ParameterTypes:
    """Describe the classes of enum members and arrays, except those that share a name."""
    types, classes = ParameterTypes(), {type(each) for each in values if _is_numbered(each)}
    names = Counter(each.__qualname__ for each in classes)
    for cls in (each for each in classes if names[each.__qualname__] == 1):
        if issubclass(cls, Enum):
            with suppress(*INVALID):
                types.enums[cls.__qualname__] = {
                    name: to_json(each).decode() for name, each in cls.__members__.items()
                }
        elif order := field_order(cls):
            types.positions[cls.__qualname__] = {cls.__name__: order}
    return types


def _stored(types: ParameterTypes) -> _StoredTypes:
    return _StoredTypes(
        [(path, sorted(each.items())) for path, each in sorted(types.enums.items()) if _is_stamped(each)],
        [(path, sorted(each.items())) for path, each in sorted(types.positions.items())],
    )


def _is_stamped(members: Mapping[str, str]) -> bool:
    return len(members) <= _MEMBERS_MAX and not all(value.startswith('"') for value in members.values())


def _decoded(stamp: bytes) -> ParameterTypes:
    stored = msgspec.json.decode(stamp, type=_StoredTypes)
    return ParameterTypes(
        enums={path: dict(each) for path, each in stored.enums},
        positions={path: dict(each) for path, each in stored.positions},
        fields=dict(stored.fields),
    )
