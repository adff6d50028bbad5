"""A function's result as JSON, as FastAPI sends it: its declared fields, with serializers and computed fields.

Python callers get the value that this JSON stands for. No validator runs on it again.

Checked by: tests/app/callables/test_arguments.py
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime
from decimal import Decimal
from functools import cached_property
from types import UnionType
from typing import Any, Final, Literal, get_origin
from uuid import UUID

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.secret_copies import key_for, sealed_value, sealing_key
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import RESULT, STEP, Converted, Loader, convert
from ropewalk.app.database.evolution.missed_changes import Deploy
from ropewalk.app.database.evolution.renames import Renames
from ropewalk.app.database.evolution.resolver import Reading
from ropewalk.app.database.evolution.stamps import AppCode, Declared, Stamp, decoded, encoded
from ropewalk.app.database.evolution.untyped_replies import ReplyPrefixes, check_prefix
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.arguments.layouts import layout_of, rewritten
from ropewalk.app.database.rows.arguments.unset_fields import has_unset, mark_unset, without_unset
from ropewalk.app.database.rows.codec import MARK, TAG_BYTES, RowCodec
from ropewalk.app.database.rows.models.forms import NATIVE, TAG, VALUE, differences, has_named_zone, same
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import (
    Encoded,
    EncodingError,
    SecretUse,
    encoding_classes,
    encodings_of,
)
from ropewalk.app.database.rows.serialization.records import IS_RESULT, RecordForm
from ropewalk.app.database.rows.serialization.sealed_values import is_sealed
from ropewalk.coordination.jobs.limits import VALUE_BYTES_MAX
from ropewalk.coordination.jobs.messages import RELEASE_BYTES, Stamped
from ropewalk.core.json_layouts import Layout, LayoutNode, decode_exactly
from ropewalk.core.old_marks import has_row_marks

_ALIKE: Final = (*NATIVE, Decimal, date, datetime, UUID, Literal, UnionType)
"""The types that Pydantic and msgspec encode alike."""

_PART_ITEMS: Final = 8
"""Items of a list that are encoded between two checkpoints. A row with the longest vector takes a millisecond."""

_ZONED: Final = f'"{TAG}":"zoned"'.encode()


class ResultCodec:
    """The results of one return type. Both directions raise one of `INVALID`."""

    def __init__(self, codec: Codec, code: AppCode, function: str = "") -> None:
        self.codec, self._code, self._function = codec, code, function

    def encode(self, result: Any, *, is_valid: bool = False) -> bytes:
        """Encode a result. One that `is_valid` has exactly the declared class, and is validated elsewhere."""
        codec = self.codec
        if is_valid and (dump := self._row_encoder) is not None and TAG_BYTES not in (json := dump(result)):
            return json[:-1]
        if codec.has_zoned_time(result):
            raise ValueError("JSON can't hold the zone of a time. Return a datetime, or give the time a fixed offset")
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
            json = rewritten(json, self._layout, declared_members)
        with suppress(*INVALID):
            if codec.has_unions and not same(self.decode(json), result):
                _copy_tags(decode_exactly(codec.exact.dump(result)), data := decode_exactly(json))
                return msgspec.json.encode(data)
        return json

    def encode_in_parts(self, result: list[Any], checkpoint: Callable[[], None]) -> bytes:
        """Do as `encode` does, and let a query give way between the parts of a declared `list`."""
        # The tags of unions depend on the whole result.
        if len(result) > _PART_ITEMS and get_origin(self.codec.type) is list and not self.codec.has_unions:
            parts = []
            # An error must name its item's place in the whole list.
            with suppress(*INVALID):
                for at in range(0, len(result), _PART_ITEMS):
                    checkpoint()
                    parts.append(self.encode(result[at : at + _PART_ITEMS])[1:-1])
                return b"[%b]" % b",".join(parts)
        return self.encode(result)

    def decode(self, json: bytes) -> Any:
        """Return the value of an encoded result."""
        codec = self.codec
        json = self._renames.applied(json) if codec.classes else json
        if codec.is_plain:
            return codec.load(json)
        # Validators count only if they undo the serializers, or change nothing.
        with suppress(*INVALID):
            if (again := codec.dump_public(value := codec.load(json))) == json or without_unset(again, value) == json:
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
            json = self.encode(result)
            if codec.is_plain and not (codec.is_ambiguous or codec.has_models):
                return json
            is_whole = same(decoded := self.decode(json), result) and _set_fields(decoded) == _set_fields(result)
            if is_whole and not has_named_zone(result):
                return json
        if not codec.is_plain and codec.fits(result):
            return codec.exact.dump_stored(result)
        if (codec.is_ambiguous or codec.has_models) and codec.fits_exactly(result):
            return codec.exact.dump_stored(codec.exact.validated_copy(result))
        return self.encode(result)

    def without_unset(self, json: bytes, result: object) -> bytes:
        """Return a result's JSON for a step, whose workflow gets the unset fields of its models as unset."""
        if not (self.codec.has_models and has_unset(result)):
            return json
        with suppress(*INVALID):
            # The workflow gets this value, whose classes may have other defaults than the result's, or be dicts.
            value = self.decode(json)
            mark_unset(value, decode_exactly(json), decode_exactly(without_unset(json, result)))
            if same(self.decode(given := without_unset(json, value)), value):
                return given
            # The fields that are gone have told two classes of a union apart.
            if same(self.decode(given := self.codec.exact.dump(value)), value):
                return given
        return json

    def with_zones(self, json: bytes, result: object) -> bytes:
        """Return a result's JSON for a step: as a row, if it has time zones. It gains nothing but their names."""
        if has_named_zone(result):
            exact = self.codec.exact
            with suppress(*INVALID):
                public, whole = (decode_exactly(exact.dump(each)) for each in (self.decode(json), result))
                return exact.dump_stored(exact.load(msgspec.json.encode(_zoned(public, whole))))
        return json

    def decode_whole(self, json: bytes) -> Any:
        """Return the value of `encode_whole`."""
        return self.codec.exact.load(json) if json.endswith(MARK) else self.decode(json)

    def stamped(
        self, json: bytes, result: object = None, *, is_step: bool = False, use: SecretUse | None = None
    ) -> Stamped:
        """Return an encoded result with its stamp. A step's rows get their stored form, which an upgrade needs."""
        if json == b"null":
            return Stamped(json, b"")
        declared = self.declared
        if is_step and result is not None and not json.endswith(MARK):
            json = self.without_unset(json, result)
        if is_step and self.codec.has_code and declared.tables:
            with suppress(AttributeError, *INVALID):
                stored = self.codec.exact.dump_stored(self.decode_whole(json))
                json = stored if len(stored) <= VALUE_BYTES_MAX else json
        if self.codec.encoding_classes or self.codec.has_any:
            json = self._sealed(json, result)
        is_open = declared.shapes and (declared.has_open_union or declared.has_any)
        if is_open and not (declared.has_any and result is not None and self.codec.fits_exactly(result)):
            # A function may return other classes than it declares.
            result = None
            with suppress(*INVALID):
                result = self.decode_whole(json)
        key = key_for(self._code, self.codec.secrets) if self.codec.secrets else sealing_key(self._code, use)
        if key is not None:
            json = sealed_value(key, json)
        return Stamped(json, declared.stamp_of(result))

    def _sealed(self, json: bytes, result: object) -> bytes:
        """Return a result in the form of a stored row, if it has an `Encoded` field."""
        # Only the function's own result still has the classes inside `Any`.
        value = result if self.codec.has_any and encoding_classes(result) else None
        if value is None and self.codec.encoding_classes:
            value = self.decode_whole(json)
        return self.codec.exact.dump_stored(value) if encoding_classes(value) else json

    def of_reply(self, json: bytes, prefix: bytes) -> Stamped:
        """Return the result of a command or query as that of a step, given its reply's prefix."""
        if has_row_marks(json):
            return Stamped(json, b"")
        if self.may_have_zones and _ZONED in json:
            # HTTP has dropped the mark of `with_zones`.
            json = json.rstrip() + MARK
        # A reply doesn't say whether its function has used a secret.
        result = self.stamped(json, is_step=True, use=SecretUse(True))
        if not (prefix and result.stamp):
            return result
        stamp = encoded(replace(decoded(result.stamp), prefix=prefix.decode()))
        return Stamped(result.value, result.stamp[:RELEASE_BYTES] + stamp)

    def read_recorded(self, json: bytes, stamp: bytes, deploy: Deploy | None = None) -> tuple[Any, bool]:
        """Return the value of a step's result, and whether it was migrated."""
        if stamp and self.declared.has_any and (written := decoded(stamp)).prefix:
            check_prefix(written.prefix.encode(), self._code.chain.after(written.app.number))
        converted = self._converted(json, stamp, STEP, deploy)
        if not converted.needs_validators:
            return self.decode_whole(converted.json), converted.is_migrated
        value = self._validated(converted.json)
        if not _agree(*map(msgspec.json.decode, (RowCodec.plain(converted.json), self.codec.dump_plain(value)))):
            raise Unconvertible(
                "Only validators read its former fields, and they would change others. Add a migration."
            )
        return value, converted.is_migrated

    def current(self, json: bytes, stamp: bytes | Stamp, ended_ns: int | None = None) -> bytes:
        """Return a stored reply, or the result of a run that has `ended_ns`, as this code would encode it."""
        if (
            isinstance(stamp, bytes)
            and stamp
            and ended_ns is not None
            and self.declared.tables
            and not decoded(stamp).app.is_complete
        ):
            # A worker has no replica, and knows only the upgrades that it declares.
            written, by_time = decoded(stamp), old_stamps.of_result(b"", self.declared, ended_ns)[1].app.tables
            stamp = replace(written, app=replace(written.app, tables=by_time | written.app.tables))
        converted = self._converted(json, stamp, RESULT, ended_ns=ended_ns)
        if converted.needs_validators:
            raise Unconvertible("Only validators read its former fields.")
        if not (converted.is_migrated or converted.json.endswith(MARK)):
            return converted.json
        # Encoding renews the computed fields, but must not apply a serializer twice.
        renewed = self.encode(value := self.decode_whole(converted.json))
        if same(value, self.decode(renewed)) or (converted.json.endswith(MARK) and not converted.is_migrated):
            return renewed
        if any(getattr(each, "model_computed_fields", None) for each in self.codec.classes):
            raise Unconvertible("Its computed fields can't be renewed, since it has a serializer.")
        return RowCodec.plain(converted.json)

    def varying_fields(self, json: bytes, stamp: bytes, value: object) -> set[str]:
        """Return the fields that vary between readings of a step's result, unless today's code omits them too."""
        if fields := differences(value, self.read_recorded(json, stamp)[0]):
            # The app's serializers may raise anything.
            with suppress(Exception):
                today = self.encode(value)
                fields -= differences(self.decode(today), self.decode(today))
        return fields

    def _converted(
        self,
        json: bytes,
        stamp: bytes | Stamp,
        reading: Reading,
        deploy: Deploy | None = None,
        ended_ns: int | None = None,
    ) -> Converted:
        if json == b"null":
            return Converted(json)
        if is_sealed(json):
            try:
                json = opened_json(json, [*self._code.encodings, *encodings_of(self.codec.holders)])
            except EncodingError as error:
                raise Unconvertible(f"{error}.") from error
        if not stamp:
            json, stamp = old_stamps.of_result(json, self.declared, ended_ns)
        return convert(json, stamp, self.declared, reading, self._loader, deploy=deploy)

    def _validated(self, json: bytes) -> Any:
        """Do as `decode_whole` does, with the validators and aliases, which may accept a field's former name."""
        return self.codec.load(RowCodec.plain(json))

    @cached_property
    def declared(self) -> Declared:
        """The return type."""
        return Declared.of_codec(self._code, self.codec, self._function)

    @cached_property
    def may_have_zones(self) -> bool:
        """True if the return type declares a datetime."""
        return any(each.cls is datetime for each in self.codec.exact.forms)

    @cached_property
    def differs_for_steps(self) -> bool:
        """True if a step may get more of a result than its JSON has: time zones, and which fields are unset."""
        return self.may_have_zones or self.codec.has_models

    @cached_property
    def encodings(self) -> list[Encoded]:
        """The encodings that a result may need. Inside `Any`, it may have the row of any table."""
        tables = self._code.tables.values() if self.codec.has_any else ()
        forms = [*self.codec.exact.forms] if self.codec.encoding_classes else []
        forms += [form for table in tables for form in table.codec.forms]
        return encodings_of(each.cls for each in forms if isinstance(each, RecordForm))

    @cached_property
    def prefixes(self) -> ReplyPrefixes | None:
        """The prefixes of a command's or query's replies, if their type has `Any`."""
        return ReplyPrefixes(self.codec) if self.declared.has_any else None

    @cached_property
    def _loader(self) -> Loader:
        return Loader(self.decode_whole, self._validated, lambda: [self.codec.exact])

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
    def _renames(self) -> Renames:
        return Renames(self.codec.type, self._code)

    @cached_property
    def _layout(self) -> Layout:
        return layout_of(self.codec.type)


def _agree(one: Any, other: Any) -> bool:
    """Return True if JSON values are equal in the members that both have."""
    if type(one) is type(other) is dict:
        return all(_agree(one[key], other[key]) for key in one.keys() & other.keys())
    if type(one) is type(other) is list:
        return len(one) == len(other) and all(map(_agree, one, other))
    return bool(one == other)


def _zoned(public: Any, whole: Any) -> Any:
    """Return JSON data with the zone of each time that is the same in the `whole` result."""
    if type(whole) is dict and whole.get(TAG) == "zoned" and type(public) is str:
        return whole if datetime.fromisoformat(public) == datetime.fromisoformat(whole[VALUE]) else public
    if type(public) is type(whole) is dict:
        return {name: _zoned(each, whole.get(name)) for name, each in public.items()}
    if type(public) is type(whole) is list and len(public) == len(whole):
        return list(map(_zoned, public, whole))
    return public


def _set_fields(value: Any) -> list[set[str] | None]:
    return [getattr(each, "model_fields_set", None) for each in all_rows(value)]


def declared_members(data: Any, node: LayoutNode) -> Any:
    """Return a JSON object without the members that its class doesn't declare."""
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
