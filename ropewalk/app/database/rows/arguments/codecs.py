"""JSON encoding and validation of arguments and results, by Pydantic for its types and by msgspec for others.

Pydantic is optional, and is never imported here unless the app has done so. Fields are written under their Python
names, and read under their aliases too.

Checked by: tests/app/state_machine/test_calls.py
"""

import dataclasses
import math
import re
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from copy import deepcopy
from datetime import date, datetime, time
from decimal import Decimal
from enum import Enum
from functools import cached_property, partial
from types import MethodDescriptorType, UnionType
from typing import Any, Final, Literal, Never, Union, cast, get_args, get_origin, is_typeddict
from zoneinfo import ZoneInfo

import msgspec

from ropewalk.app.database.rows.arguments.short_times import with_seconds
from ropewalk.app.database.rows.arguments.stored import is_stored_row, load_stored_row
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.rows.functions.behaviors import validators_checksum
from ropewalk.app.database.rows.models.classes import (
    RowClass,
    adapter_of,
    declared_fields,
    is_pydantic,
    needs_pydantic,
    own_constructors,
    type_hints,
)
from ropewalk.app.database.rows.models.forms import (
    EXACT,
    MISSING,
    NATIVE,
    SCALARS,
    AdaptedForm,
    ChoiceForm,
    Form,
    MappingForm,
    contents,
    plain_scalar,
    zone_name,
    zone_named,
)
from ropewalk.app.database.rows.models.mixed_rules import MixedRules
from ropewalk.app.database.rows.models.origins import all_rows
from ropewalk.app.database.rows.models.rules import Rules, is_decoder
from ropewalk.app.database.rows.serialization.encodings import encodings_of, holders_of, secret_fields
from ropewalk.app.database.rows.serialization.records import AnyForm, RecordForm, UnionForm, tag_of_class
from ropewalk.app.database.store.keys import field_names
from ropewalk.core.json_layouts import decode_exactly

INVALID: Final = (ValueError, TypeError, OverflowError, RecursionError, ArithmeticError, msgspec.MsgspecError)
"""Errors of encoding and validation, in both libraries."""

CONSTANT_FACTORIES: Final = (list, dict, set, tuple, frozenset, frozendict)

_VALIDATORS: Final = frozenset(("function", "now_op", "post_init"))
_SERIALIZERS: Final = frozenset(
    ("serialization", "serialization_exclude", "serialization_exclude_if", "computed_fields")
)
"""Keys of Pydantic's core schemas under which a value and its JSON may differ."""

_CASE_OPTIONS: Final = ("to_lower", "to_upper")
_TEXT_OPTIONS: Final = ("strip_whitespace", *_CASE_OPTIONS)

_MISFIT_OBJECT: Final = re.compile(rb'"\$ropewalk":"any",(?!"\$value":-?\d)')
"""A field whose value has another type than its annotation, unless that is a number."""

_FORMATS: Final = ("ser_json_temporal", "ser_json_timedelta")
"""Settings with which Pydantic writes numbers that it may read as other times."""

_NEEDED_TAGS: Final = frozenset((b"base64", EXACT.encode(), MISSING.encode()))
_TAGS: Final = re.compile(rb'"\$ropewalk":"([^"]*)"')
_REASONS_MAX: Final = 3
_REFERENCE: Final = "#/components/schemas/{}"


class NotFinite(ValueError):
    """A number is NaN or infinity, which JSON can't hold."""


class Codec:
    """The JSON form of one type. Raises TypeError, with the reason, if values of the type can't be stored.

    `dump` encodes without validating, and `load` validates. Both raise one of `INVALID`: see `reason_of`. They are
    each other's inverse if the type `is_plain`: it has no validators, serializers or unions of classes. A type that
    `may_age` has dates and validators, so a valid value may be invalid later. If it `is_ambiguous`, different
    values may have the same JSON, or one that its library can't read.
    """

    dump: Callable[[Any], bytes]
    dump_public: Callable[[Any], bytes]
    """As `dump`, with computed fields."""
    load: Callable[[bytes], Any]
    load_argument: Callable[[bytes], Any]
    """As `load`, and Pydantic's validators also normalize the fields of structs."""

    def __init__(self, type_: Any, name: str = "value") -> None:
        self.type, self.is_pydantic = type_, needs_pydantic(type_)
        self.holders = holders_of(type_, name)
        """The classes that stand for each `Encoded` outside a class's fields."""
        self.secrets = tuple(each for each in self.holders if secret_fields(each))
        """Those of them that encode. If there is one, a value is stored only sealed as a whole."""
        for each in self.holders:
            # This process can then find the class by a tag that another one has stored.
            tag_of_class(each)
        self._adapter = adapter_of(type_) if self.is_pydantic else None
        parts, all_parts = (list(_parts(type_, set(), into_models=each)) for each in (False, True))
        forms = self._inspect(all_parts)
        if self._adapter is not None:
            self.dump_public = partial(self._adapter.serializer.to_json, by_alias=False, warnings=False)
            self.dump = partial(self.dump_public, round_trip=True)
            self.load = partial(self._adapter.validator.validate_json, by_name=True, by_alias=True)
        else:
            self.dump, self.dump_public = _ENCODER.encode, _PUBLIC_ENCODER.encode
            _refuse_misread(parts, forms)
            self._use_msgspec(parts)
        if tables := [each for each in self.classes if getattr(each, "model_config", {}).get("table")]:
            # SQLModel's tables skip Pydantic's validator.
            self.is_plain = False
            self.load = partial(_load_table, RowClass(type_)) if tables == [type_] else self._load_as_row
        if self._adapter is None and forms and self._stored.has_closed_dicts:
            self.load = partial(_load_closed, self.load, self._stored)
        if self._mixed:
            self.load = partial(self._load_mixed, self.load)
        self.load_argument = self._load_normalized if self._deferred else self.load
        if is_stored_row(type_):
            stored = RowCodec(get_args(type_)[0])
            self.dump, self.load = stored.dump, partial(load_stored_row, stored)
            self.is_plain, self.has_code, self.has_models, self.may_age = True, False, False, False
            self.is_ambiguous, self.load_argument = False, self.load
        elif any(map(is_stored_row, parts)):
            raise TypeError(
                "validators would run on a `Stored` row inside it. Use `Stored` as a parameter's whole type"
            )
        if self._has_number_keys and (self.is_pydantic or self.has_models):
            self.dump = partial(self._dump_with_plain_keys, self.dump)
            self.dump_public = partial(self._dump_with_plain_keys, self.dump_public)
        if float in all_parts and type(None) in all_parts:
            self.dump, self.dump_public = partial(_dump_finite, self.dump), partial(_dump_finite, self.dump_public)

    def _inspect(self, parts: list[Any]) -> list[Form]:
        """Set the attributes that describe the type, and return its stored forms, if it has any."""
        self.classes = [each for each in parts if _has_fields(each) and isinstance(each, type)]
        nodes = self._core_nodes()
        used, kinds = (
            {key for node in nodes for key in node if key != "default" and node[key]},
            {node["type"] for node in nodes},
        )
        self._validates = bool(used & _VALIDATORS) or any(
            hasattr(each, "__post_init__") or own_constructors(each) for each in self.classes
        )
        configs = [node["config"] for node in nodes if "config" in node]
        has_formats = any(each.get(name, "iso8601") != "iso8601" for each in configs for name in _FORMATS)
        self._decodes_text = any(node["type"] == "json" or is_decoder(node) for node in nodes) or (
            "bytes" in kinds and any(each.get("val_json_bytes", "utf8") != "utf8" for each in configs)
        )
        self.has_code = self._validates or has_formats or bool(used & _SERIALIZERS or kinds & {"bytes", "json"})
        self.may_reshape = bool(kinds & {"function-before", "function-wrap", "function-plain"})
        self.may_encrypt = self._validates and "serialization" in used
        self.may_age = self._validates and bool(
            kinds & {"date", "datetime"} or any(_is_subclass(each, date) for each in parts)
        )
        self.has_models = any(hasattr(each, "model_fields") for each in self.classes)
        self.has_decimals = Decimal in parts
        self.has_unions = any(
            get_origin(each) in (Union, UnionType) and sum(map(_has_fields, get_args(each))) > 1 for each in parts
        )
        self.has_factories = any(map(varying_defaults, self.classes))
        self.is_plain = not (self.has_code or self.has_unions)
        self.derives_defaults = any(
            node.get("validate_default") or node.get("config", {}).get("validate_default") for node in nodes
        )
        forms: list[Form] = []
        with suppress(TypeError):
            forms = self._stored.forms
        self._mixed: dict[type, Rules] = {
            each.cls: each.rules for each in forms if isinstance(each, RecordForm) and each.rules.foreign
        }
        self._deferred: dict[type, MixedRules] = {
            each.cls: each.rules
            for each in forms
            if isinstance(each, RecordForm) and isinstance(each.rules, MixedRules)
        }
        if self._deferred:
            self.has_code, self.is_plain = True, False
        self._has_number_keys = any(
            isinstance(each, MappingForm) and each.inner[0].cls in (int, float) for each in forms
        )
        self._has_times = any(each.cls is time for each in forms)
        self.has_any = any(isinstance(each, AnyForm) for each in forms)
        self._has_clocks = any(each.cls in (time, datetime) for each in forms)
        self.is_ambiguous = any(map(_is_ambiguous, forms)) or any(map(_misreads_itself, nodes))
        self.encoding_classes = [
            each.cls for each in forms if isinstance(each, RecordForm) and encodings_of([each.cls])
        ]
        self.encodings = encodings_of([*self.encoding_classes, *self.holders])
        """The encodings that it declares, also in the fields of its classes."""
        return forms

    def _core_nodes(self) -> list[dict[str, Any]]:
        schemas = [getattr(each, "__pydantic_core_schema__", {}) for each in self.classes]
        return list(_schema_nodes([schemas, getattr(self._adapter, "core_schema", {})], set()))

    @cached_property
    def validators_checksum(self) -> str:
        """A checksum of the code and the options by which `load` may change a value. It misses some edits."""
        return validators_checksum(self._validators, self.classes[0] if self.classes else object)

    @cached_property
    def has_editable_validators(self) -> bool:
        """True if `load` runs other code than built-in methods such as `str.lower`."""
        return any(callable(each) and not isinstance(each, MethodDescriptorType) for each in self._validators)

    @cached_property
    def _validators(self) -> list[object]:
        validators: list[object] = []
        for node in self._core_nodes():
            validators += [each for each in _TEXT_OPTIONS if node.get(each)]
            if node["type"].startswith("function") and isinstance(node["function"], dict):
                validators += [node["type"], node["function"]["function"]]
        # Pydantic's schemas lack the hooks of classes, and the validators in msgspec's.
        with suppress(TypeError):
            for rules in (each.rules for each in self._stored.forms if isinstance(each, RecordForm)):
                validators += [*rules.row_functions, *rules.constructors]
                validators += [one for each in rules.validators.values() for one in each]
        return validators

    @cached_property
    def exact(self) -> RowCodec:
        """The codec that keeps a value as it is, without validators and serializers."""
        return RowCodec(self.type, keeps_unset=True)

    @cached_property
    def _stored(self) -> RowCodec:
        return RowCodec(self.type)

    def load_python(self, values: dict[str, Any]) -> Any:
        """Do as `load` does for the fields of a class that `is_pydantic`, given as Python values."""
        if getattr(self.type, "model_config", {}).get("table"):
            return _load_table(RowClass(self.type), values)
        return cast(Any, self._adapter).validator.validate_python(values, strict=False, by_name=True)

    def dump_plain(self, value: Any) -> bytes:
        """Encode a value without its serializers."""
        return RowCodec.plain(self._stored.dump(value))

    def fits(self, value: Any) -> bool:
        """Return True if a value has this type, and so have the objects in it."""
        json = self._stored.dump(value)
        return b"other" not in _TAGS.findall(json) and not _MISFIT_OBJECT.search(json)

    def fits_exactly(self, value: Any) -> bool:
        """Return True if a value needs no conversion, and has no subclass in place of a declared class."""
        with suppress(*INVALID):
            declared = tuple(filter(field_names, self.classes))
            return {b"other", b"any"}.isdisjoint(_TAGS.findall(self._stored.dump(value))) and not any(
                isinstance(each, declared) and type(each) not in declared for each in all_rows(value)
            )
        return False

    def has_zoned_time(self, value: Any) -> bool:
        """Return True if a value has a time whose zone has no fixed offset. Both libraries drop such a zone."""
        if isinstance(value, time):
            return value.tzinfo is not None and value.utcoffset() is None
        return self._has_times and any(map(self.has_zoned_time, contents(value) or ()))

    def misreads_plain(self, value: Any) -> bool:
        """Return True if Pydantic would read `dump_plain` as another value, as with Base64 or a pattern's flags."""
        has_tags = not _NEEDED_TAGS.isdisjoint(_TAGS.findall(self._stored.dump(value)))
        return has_tags or (self._decodes_text and self.fits(value))

    def with_seconds(self, json: bytes) -> bytes | None:
        """Return JSON with seconds in the times that lack them, or None if there are no such times."""
        with suppress(*INVALID):
            if self._has_clocks and not self.is_pydantic:
                completed = with_seconds(self._stored.forms[0], data := decode_exactly(json))
                return None if completed == data else msgspec.json.encode(completed)
        return None

    def load_as_if_stored(self, json: bytes) -> Any:
        """Do as `load` does, and also run the validators that wait until a struct is stored."""
        for row in all_rows(value := self.load(json)):
            if (rules := self._deferred.get(type(row))) is not None:
                rules.row_class.assign(row, rules.run_deferred(row, rules.row_class.values(row), {}))
        return value

    def load_tagged(self, json: bytes) -> Any:
        """Do as `load` does for JSON in which tags may name the members of unions."""
        return self._load_as_row(json) if self.has_unions and _TAGS.search(json) else self.load(json)

    def _dump_with_plain_keys(self, dump: Callable[[Any], bytes], value: Any) -> bytes:
        """Encode a value for Pydantic, which writes a number's `str` as a key."""
        replacements = {id(key): plain_scalar(key) for key in _subclass_keys(value)}
        return dump(deepcopy(value, replacements) if replacements else value)

    def _load_normalized(self, json: bytes) -> Any:
        for row in all_rows(value := self.load(json)):
            if (rules := self._deferred.get(type(row))) is not None:
                rules.normalize_argument(row)
        return value

    def _load_mixed(self, load: Callable[[bytes], Any], json: bytes) -> Any:
        """Validate JSON of classes that have bounds of both libraries."""
        for row in all_rows(value := load(json)):
            if (rules := self._mixed.get(type(row))) is not None:
                for name in rules.foreign:
                    rules.check_foreign(name, getattr(row, name))
        return value

    def _load_as_row(self, json: bytes) -> Any:
        """Validate JSON of a type that its own library can't read."""
        names = {each.__name__.encode() for each in self.classes}
        if not names.issuperset(_TAGS.findall(json := msgspec.json.encode(msgspec.json.decode(json)))):
            raise ValueError("It names an unknown class")
        if b'"$unset":' in json:
            raise ValueError("The member `$unset` is reserved")
        return self.exact.validated_copy(self.exact.load_exact(json), is_raw=True)

    def _use_msgspec(self, parts: list[Any]) -> None:
        try:
            self.load = decode = msgspec.json.Decoder(self.type, dec_hook=_load_model).decode
        except (TypeError, RecursionError, NameError) as error:
            # msgspec never ends its analysis of an alias that refers to itself, and evaluates each `ClassVar`.
            if not (self.has_unions or self.is_ambiguous or isinstance(error, NameError)):
                raise
            self.is_plain = False
            _ = self.exact
            self.load = self._load_as_row
            return
        for part in parts:
            is_class = (
                isinstance(part, type)
                and part not in (object, Any, msgspec.UnsetType, ZoneInfo)
                and not is_pydantic(part)
            )
            if is_class and isinstance(msgspec.inspect.type_info(part), msgspec.inspect.CustomType):
                raise TypeError(f"{part.__name__} is neither plain data, a dataclass, a struct nor a Pydantic model")
        if Decimal in parts:

            def load(encoded: bytes) -> Any:
                value = decode(encoded)
                if _NOT_FINITE.search(encoded) and not _is_finite(value):
                    raise ValueError("A Decimal must be finite, not NaN or infinity")
                return value

            self.load = load
        if any(
            each.default is not dataclasses.MISSING
            for part in self.classes
            if dataclasses.is_dataclass(part)
            for each in dataclasses.fields(part)
        ):
            self.load = partial(_load_with_defaults, self.load)

    @cached_property
    def result_schema(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """As `json_schema`, for `dump_public`."""
        if self._adapter is None or not (self.has_code or self.has_decimals):
            return self.json_schema
        return self.serialization_schema(by_alias=False)

    def serialization_schema(self, *, by_alias: bool) -> tuple[dict[str, Any], dict[str, Any]]:
        """Return the schema of what the type's library writes."""
        if self._adapter is None:
            return self.json_schema
        template = _REFERENCE.format("{model}")
        schema = self._adapter.json_schema(by_alias=by_alias, ref_template=template, mode="serialization")
        return schema, schema.pop("$defs", {})

    @cached_property
    def json_schema(self) -> tuple[dict[str, Any], dict[str, Any]]:
        """The type's JSON Schema, and the schemas that it refers to as OpenAPI components, by name."""
        return self._stored.json_schema


def _refuse_misread(parts: list[Any], forms: list[Form]) -> None:
    """Raise TypeError for a type whose values msgspec would change or drop without an error."""
    for each in parts:
        if isinstance(each, sentinel):
            raise TypeError(f"the sentinel {each} has no JSON. Only a parameter's default may be one")
    for form in forms:
        if isinstance(form, MappingForm) and form.extra_items not in (None, Never):
            # Pydantic reads those in its models.
            if any(is_typeddict(each) and each.__name__ == form.name for each in parts):
                raise TypeError(
                    f"the `extra_items` of {form.name} would be lost. Use a dict, or put it into a Pydantic model"
                )
        elif isinstance(form, RecordForm) and form.row_class.hint is form.cls and not is_pydantic(form.cls):
            variables = [each for each in form.cls.__type_params__ if each.has_default()]
            if any(each.__default__ not in (Any, object) for each in variables) and form.cls in parts:
                raise TypeError(f"the defaults of its type parameters would be ignored. Write {form.name}[…] in full")


def _load_closed(load: Callable[[bytes], Any], stored: RowCodec, json: bytes) -> Any:
    value = load(json)
    stored.refuse_unknown_keys(json)
    return value


def _subclass_keys(value: Any) -> Iterator[int | float]:
    """Yield the keys of a value's dicts whose classes derive from a number's, except enums."""
    for key in value if isinstance(value, dict | frozendict) else ():
        if type(key) not in (int, float, bool) and isinstance(key, int | float) and not isinstance(key, Enum):
            yield key
    for each in contents(value) or ():
        if type(each) not in NATIVE:
            yield from _subclass_keys(each)


def _is_ambiguous(form: Form) -> bool:
    if isinstance(form, ChoiceForm) and form.cls is Literal:
        return not all(isinstance(each, str | int | None) for each in form.choices)
    if isinstance(form, UnionForm):
        return not all(each.cls in NATIVE for each in form.inner)
    return (
        isinstance(form, AnyForm | AdaptedForm)
        or form.cls in (datetime, time, deque)
        or (isinstance(form, MappingForm) and not form.is_simple)
    )


def _misreads_itself(node: dict[str, Any]) -> bool:
    """Return True for Pydantic's schema of `SkipValidation`, or of a text whose case changes after its checks."""
    is_skipped = node["type"] == "any" and "serialization" in node
    return is_skipped or any(node.get(each) or node.get("config", {}).get(f"str_{each}") for each in _CASE_OPTIONS)


def varying_defaults(kind: Any) -> set[str]:
    """Return the fields of a class whose default comes from a function, and so may differ at each call."""
    if issubclass(kind, msgspec.Struct):
        fields = {each.encode_name: each for each in msgspec.structs.fields(kind)}
    else:
        fields = getattr(kind, "model_fields", getattr(kind, "__dataclass_fields__", {}))
    # In a dataclass, Pydantic's `Field` stands in the place of the default.
    factories = {
        name: (each.default if type(each.default).__name__ == "FieldInfo" else each).default_factory
        for name, each in fields.items()
    }
    return {name for name, each in factories.items() if callable(each) and each not in CONSTANT_FACTORIES}


def is_invalid_model(error: Exception) -> bool:
    """Return True for Pydantic's ValidationError."""
    return is_pydantic(type(error)) and hasattr(error, "errors")


def reason_of(error: Exception) -> str:
    """Return why a value is invalid, with the path of each field, and without the value."""
    if not is_invalid_model(error):
        return re.sub(r" - at `\$\.?(.*)`", r" at `\1`", str(error))
    reasons = [
        f"{each['msg']} at `{'.'.join(map(str, each['loc']))}`" if each["loc"] else each["msg"]
        for each in cast(Any, error).errors()[:_REASONS_MAX]
    ]
    return "; ".join(reasons)


def to_json(value: object) -> bytes:
    """Encode a value of any supported type, without a declared one."""
    return _ENCODER.encode(value)


def to_finite_json(value: object, dump: Callable[[Any], bytes] = to_json) -> bytes:
    """Encode a value, or raise NotFinite for a number that would become null."""
    return _dump_finite(dump, value)


def _dump_finite(dump: Callable[[Any], bytes], value: Any) -> bytes:
    """Encode a value, unless a float in it would become None: both libraries write NaN and infinity as null."""
    encoded = dump(value)
    if b"null" in encoded and not _is_finite(value):
        raise NotFinite("A number must be finite, not NaN or infinity")
    return encoded


def _dump_model(value: Any, *, round_trip: bool = True) -> Any:
    if hasattr(value, "__pydantic_serializer__"):
        return msgspec.Raw(
            value.__pydantic_serializer__.to_json(value, by_alias=False, round_trip=round_trip, warnings=False)
        )
    if isinstance(value, ZoneInfo):
        return zone_name(value)
    if (plain := plain_scalar(value)) is not value:
        return plain
    raise TypeError(f"A value of type {type(value).__name__} can't be encoded")


def _load_model(model: Any, data: Any) -> Any:
    if model is object:
        return data
    if model is ZoneInfo:
        return zone_named(data)
    try:
        return model.__pydantic_validator__.validate_json(msgspec.json.encode(data), by_name=True, by_alias=True)
    except ValueError as error:
        raise ValueError(reason_of(error)) from error


_ENCODER: Final = msgspec.json.Encoder(enc_hook=_dump_model)
_PUBLIC_ENCODER: Final = msgspec.json.Encoder(enc_hook=partial(_dump_model, round_trip=False))
_NOT_FINITE: Final = re.compile(rb"(?i)nan|inf|\\u")


def _is_finite(value: Any) -> bool:
    if isinstance(value, Decimal):
        return value.is_finite()
    if isinstance(value, float):
        return math.isfinite(value)
    if isinstance(value, dict | frozendict):
        return all(map(_is_finite, [*value, *value.values()]))
    if isinstance(value, list | tuple | set | frozenset):
        return all(map(_is_finite, value))
    return all(_is_finite(getattr(value, name)) for name in field_names(type(value)) or ())


def _parts(type_: Any, seen: set[object], *, into_models: bool) -> Iterator[Any]:
    """Yield a type and all that it is made of: arguments, `Annotated` metadata, and the types of fields."""
    yield type_
    inner = list(get_args(type_))
    # A union has an origin, which is a class.
    if (origin := getattr(type_, "__origin__", None)) is not None and origin is not Union:
        inner.append(origin)
    for alias in ("__value__", "__supertype__"):
        if type(type_).__module__.startswith("typing") and hasattr(type_, alias) and id(type_) not in seen:
            seen.add(id(type_))
            inner.append(getattr(type_, alias))
    if isinstance(type_, type) and type_ not in seen:
        seen.add(type_)
        if hasattr(type_, "model_fields"):
            inner += [field.annotation for field in type_.model_fields.values() if into_models]
        elif dataclasses.is_dataclass(type_) or is_typeddict(type_) or issubclass(type_, msgspec.Struct):
            inner += type_hints(type_).values()
    for each in inner:
        yield from _parts(each, seen, into_models=into_models)


def _load_table(table: RowClass, given: bytes | dict[str, Any]) -> Any:
    """Validate one of SQLModel's tables, whose `model_validate` would ignore the Python names of aliased fields."""
    state = dict(vars(row := table.build({})))
    validator = table.cls.__pydantic_validator__
    validate = validator.validate_python if isinstance(given, dict) else validator.validate_json
    validate(given, self_instance=row, by_name=True, by_alias=True)
    vars(row).update(state)
    return row


def _load_with_defaults(load: Callable[[bytes], Any], json: bytes) -> Any:
    """Decode a value, and assign its dataclasses' defaults, which msgspec leaves to the class and omits later."""
    values = [load(json)]
    for value in values:
        if type(value) in SCALARS:
            continue
        if hasattr(value, "__dataclass_fields__") and hasattr(value, "__dict__"):
            for name in declared_fields(type(value)) or ():
                if name not in vars(value) and hasattr(value, name):
                    vars(value)[name] = getattr(value, name)
        values += contents(value) or ()
    return values[0]


def _schema_nodes(schema: Any, seen: set[int]) -> Iterator[dict[str, Any]]:
    """Yield the nodes of Pydantic's core schemas."""
    if type(schema) in (dict, list, tuple) and id(schema) not in seen:
        seen.add(id(schema))
        if type(schema) is dict and isinstance(schema.get("type"), str):
            yield schema
        for each in schema.values() if type(schema) is dict else schema:
            yield from _schema_nodes(each, seen)


def _has_fields(part: Any) -> bool:
    kind = getattr(part, "__origin__", part)
    return isinstance(kind, type) and (field_names(kind) is not None or hasattr(kind, "__required_keys__"))


def _is_subclass(part: Any, base: type) -> bool:
    return isinstance(part, type) and issubclass(part, base)
