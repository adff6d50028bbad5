"""A function's result as JSON, as FastAPI sends it: its declared fields, with serializers and computed fields.

Python callers get the value that this JSON stands for. No validator runs on it again.

Checked by: tests/app/test_arguments.py
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from types import UnionType
from typing import Any, Final, Literal
from uuid import UUID

import msgspec

from ropewalk.app.calls.renamed_fields import rename_problem, renames_in
from ropewalk.app.calls.type_stamps import TypeStamp, renames_since
from ropewalk.app.rows.codec import MARK, TAG_BYTES, RowCodec
from ropewalk.app.rows.codecs import INVALID, Codec, to_json
from ropewalk.app.rows.forms import NATIVE, TAG, VALUE, same
from ropewalk.app.rows.ignored import deque_bounds, warn_once
from ropewalk.app.rows.layouts import layout_of, rewritten
from ropewalk.app.rows.origins import all_rows
from ropewalk.app.rows.records import IS_RESULT
from ropewalk.app.transactions.row_copies import AppTables, RowCopies
from ropewalk.core.json_layouts import Layout, LayoutNode, decode_exactly

_ALIKE: Final = (*NATIVE, Decimal, date, datetime, UUID, Literal, UnionType)
"""The types that Pydantic and msgspec encode alike."""


class ResultCodec:
    """The results of one return type. Both directions raise one of `INVALID`."""

    def __init__(self, codec: Codec, code: AppTables) -> None:
        self.codec, self._code = codec, code

    def encode(self, result: Any, *, is_valid: bool = False, warns: bool = True) -> bytes:
        """Encode a result. One that `is_valid` has exactly the declared class, and is validated elsewhere."""
        codec = self.codec
        if is_valid and (dump := self._row_encoder) is not None and TAG_BYTES not in (json := dump(result)):
            return json[:-1]
        if codec.has_zoned_time(result):
            raise ValueError("JSON can't hold the zone of a time. Return a datetime, or give the time a fixed offset")
        if codec.has_deques and warns and (bounds := deque_bounds(result)):
            json = self.encode(result, is_valid=is_valid, warns=False)
            with suppress(*INVALID):
                if deque_bounds(self.decode(json)) != bounds:
                    warn_once(
                        f"A deque in a result of type {codec.type} is sent as a JSON array, without its `maxlen`. "
                        "Set `maxlen` in a validator, or return a list."
                    )
            return json
        if codec.is_plain:
            json = codec.dump(result)
            if is_valid and len(codec.classes) == 1:
                return json
            declared = codec.load(json)
            # A subclass, another class or a dict may have more fields than the declared type.
            return json if not codec.classes else codec.dump(declared)
        if not codec.fits(result):
            result = codec.load(codec.dump_plain(result))
        json = codec.dump_public(result)
        if any(node.is_closed for node in self._layout) and not codec.is_pydantic:
            json = rewritten(json, self._layout, _declared_members)
        with suppress(*INVALID):
            if codec.has_unions and not same(self.decode(json), result):
                _copy_tags(decode_exactly(codec.exact.dump(result)), data := decode_exactly(json))
                return msgspec.json.encode(data)
        return json

    def decode(self, json: bytes) -> Any:
        """Return the value of an encoded result."""
        codec = self.codec
        json = self._rows.renamed(json) if codec.classes else json
        if codec.is_plain:
            return codec.load(json)
        # Validators count only if they undo the serializers, or change nothing.
        with suppress(*INVALID):
            if (again := codec.dump_public(value := codec.load(json))) == json:
                return value
            # A serializer that encrypts gives other JSON at each call.
            if not codec.classes and again != codec.dump_public(value) and same(codec.load(again), value):
                return value
        for load in codec.exact.load, codec.load:
            with suppress(*INVALID):
                return load(json)
        token = IS_RESULT.set(True)
        try:
            return codec.exact.load(json)
        finally:
            IS_RESULT.reset(token)

    def encode_whole(self, result: Any) -> bytes:
        """Encode a step's result that only its workflow sees. Where `encode` is lossy, it is kept as a row."""
        codec = self.codec
        with suppress(*INVALID):
            json = self.encode(result, warns=False)
            if codec.is_plain and not (codec.is_ambiguous or codec.has_models):
                return json
            if same(decoded := self.decode(json), result) and _set_fields(decoded) == _set_fields(result):
                return json
        if not codec.is_plain and codec.fits(result):
            return codec.exact.dump_stored(result)
        if (codec.is_ambiguous or codec.has_models) and codec.fits_exactly(result):
            return codec.exact.dump_stored(codec.exact.validated_copy(result))
        return self.encode(result)

    def decode_whole(self, json: bytes) -> Any:
        """Return the value of `encode_whole`."""
        return self.codec.exact.load(self._rows.renamed(json)) if json.endswith(MARK) else self.decode(json)

    def lost_field(
        self, json: bytes, value: Any, stamp: bytes = b"", decode: Callable[[bytes], Any] | None = None
    ) -> str:
        """Return why the `value` of a stored result lacks a field that was renamed since, or an empty text."""
        if not self.other_classes:
            return ""
        mark, read = MARK * json.endswith(MARK), decode or self.decode_whole
        # The app's serializers may raise anything.
        with suppress(Exception):
            if (current := (self.codec.exact.dump_stored if mark else self.codec.dump_public)(value)) == json:
                return ""
            data, names = decode_exactly(json), {name for node in self._layout for name in node.fields}
            if renames := renames_in(data, decode_exactly(current), names) | renames_since(stamp, self.codec):
                skipped = {each.row_type for each in self._code.tables.values()}
                skipped.update(() if mark else filter(_chooses_keys, self.other_classes))
                return rename_problem(data, lambda each: read(to_json(each) + mark), self._layout, renames, skipped)
        return ""

    def decode_validated(self, json: bytes) -> Any:
        """Do as `decode_whole` does, with the validators and aliases, which may accept a field's former name."""
        return self.codec.load(RowCodec.plain(self._rows.renamed(json)))

    @cached_property
    def other_classes(self) -> set[type]:
        """The classes in a result that are not rows of the app's tables."""
        return {*self.codec.classes} - {each.row_type for each in self._code.tables.values()}

    @cached_property
    def has_rows(self) -> bool:
        """True if a result may hold rows of the app's tables."""
        with suppress(NameError):
            return bool(self.codec.classes and self._rows.tables)
        return False

    @cached_property
    def types(self) -> TypeStamp:
        """The stamp of the return type."""
        return TypeStamp({"result": self.codec}, [*filter(_omits_fields, self.other_classes)])

    @cached_property
    def _row_encoder(self) -> Callable[[Any], bytes] | None:
        """The encoder of a table of this model, if it writes what Pydantic does. It takes half the time."""
        if not self.codec.is_plain or getattr(self.codec.type, "model_config", None) != {}:
            return None
        for table in self._code.tables.values():
            if table.row_type is self.codec.type and all(each.cls in _ALIKE for each in table.codec.forms[1:]):
                return table.codec.dump if table.codec.dump_valid else None
        return None

    @cached_property
    def _rows(self) -> RowCopies:
        return RowCopies(self.codec.type, self._code)

    @cached_property
    def _layout(self) -> Layout:
        return layout_of(self.codec.type)


def _chooses_keys(cls: Any) -> bool:
    """Return True if a model's own serializer writes its JSON, whose keys then say nothing about its fields."""
    serializers = getattr(getattr(cls, "__pydantic_decorators__", None), "model_serializers", {})
    return any(each.info.mode == "plain" for each in serializers.values())


def _omits_fields(cls: Any) -> bool:
    if issubclass(cls, msgspec.Struct):
        return cls.__struct_config__.omit_defaults or any(each is msgspec.UNSET for each in cls.__struct_defaults__)
    # `__optional_keys__` misses a `NotRequired` in a postponed annotation.
    return issubclass(cls, dict) and (
        bool(getattr(cls, "__optional_keys__", ())) or "NotRequired" in str(cls.__annotations__)
    )


def _set_fields(value: Any) -> list[set[str] | None]:
    return [getattr(each, "model_fields_set", None) for each in all_rows(value)]


def _declared_members(data: Any, node: LayoutNode) -> Any:
    if type(data) is dict and node.is_closed:
        return {name: each for name, each in data.items() if name in node.fields}
    return data


def _copy_tags(stored: Any, public: Any) -> None:
    """Name the class of each object that another member of its union could be taken for."""
    if type(stored) is type(public) is list:
        for pair in zip(stored, public, strict=False):
            _copy_tags(*pair)
    elif type(stored) is type(public) is dict and VALUE not in stored:
        for name in stored.keys() & public.keys():
            _copy_tags(stored[name], public[name])
        if stored.get(TAG, "").isidentifier() and all(name in public or name.startswith("$") for name in stored):
            public[TAG] = stored[TAG]
