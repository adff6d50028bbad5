"""The stored forms of classes with fields, of unions and of `Any`, and the choice of a form for each type.

Checked by: tests/app/database/rows/test_row_types.py
"""

import dataclasses
import sys
from collections import Counter, OrderedDict, abc, defaultdict, deque
from contextlib import suppress
from contextvars import ContextVar
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, EnumType
from functools import cached_property, partial, reduce
from itertools import cycle
from operator import attrgetter
from types import UnionType
from typing import (
    Annotated,
    Any,
    Final,
    Literal,
    Never,
    NoExtraItems,
    NotRequired,
    ReadOnly,
    Required,
    TypeVar,
    Union,
    get_args,
    get_origin,
)
from uuid import UUID
from weakref import WeakValueDictionary
from zoneinfo import ZoneInfo

import msgspec

from ropewalk.app.database.rows.models import forms
from ropewalk.app.database.rows.models.classes import (
    RowClass,
    adapter_of,
    has_fields,
    has_undefined_names,
    hints_of,
    is_pydantic,
    substituted,
)
from ropewalk.app.database.rows.models.forms import (
    NATIVE,
    TAG,
    VALUE,
    Form,
    WrongType,
    tag_of,
    tagged,
    untagged,
    without_tags,
)
from ropewalk.app.database.rows.models.mixed_rules import rules_of
from ropewalk.app.database.rows.models.origins import copied, note_validated, watch
from ropewalk.app.database.rows.models.pydantic_forms import UnknownForm
from ropewalk.app.database.rows.models.rules import PydanticRules, Rules, located
from ropewalk.app.database.rows.serialization.encodings import (
    ENCODED,
    IS_STORING,
    SERIALIZED,
    EncodingError,
    FieldEncodings,
    is_encoded,
)
from ropewalk.app.database.rows.serialization.legacy import legacy_values
from ropewalk.moves import present_path, stored_path

IS_LEGACY: Final = ContextVar("ropewalk_reads_legacy_row", default=False)
"""True while JSON is read that release 0.3.0 stored, with the user's serializers."""

NEW_MEMBERS: Final[ContextVar[abc.Mapping[tuple[Form, Form], int] | None]] = ContextVar(
    "ropewalk_new_members", default=None
)
"""During a migration, how many types in each member of a union are new. Stored values are not of those."""

IS_RESULT: Final = ContextVar("ropewalk_reads_result", default=False)
"""True while a result is read whose excluded fields stay missing, and whose serialized ones may have another type."""

_UNSET: Final = "$unset"
_TIME_UNITS: Final[dict[object, timedelta]] = {
    "seconds": timedelta(seconds=1),
    "milliseconds": timedelta(milliseconds=1),
}
_SCALARS: Final[tuple[type, ...]] = (*NATIVE, float, Decimal, date, timedelta, UUID, bytes, bytearray)
_ARRAYS: Final[tuple[type, ...]] = (list, tuple, set, frozenset, deque)
_MAPPINGS: Final[tuple[type, ...]] = (dict, frozendict, OrderedDict, Counter, defaultdict)
_BUILT_IN: Final = {each.__name__: each for each in (*_SCALARS, *_ARRAYS, *_MAPPINGS, datetime, time)}
_CONCRETE: Final[dict[Any, type]] = {
    **dict.fromkeys((abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
    **dict.fromkeys((abc.Mapping, abc.MutableMapping), dict),
}
_WRITTEN: Final[WeakValueDictionary[str, type]] = WeakValueDictionary()
"""Classes by their tag in `Any`. One that a function defines can't be found in its module."""


class Forms:
    """The forms of one codec's types, each prepared once. Those of a table have its class and `key` fields."""

    def __init__(self, *, keeps_unset: bool, table: Any = None, key: abc.Collection[str] = ()) -> None:
        self.keeps_unset, self.table, self.key = keeps_unset, table, key
        self.any = AnyForm(self)
        self.named: dict[tuple[Any, bool], Any] = {}
        self.records: dict[type, RecordForm] = {}
        self.encoding: list[RecordForm] = []
        """The classes that may encode a field. A subclass, or one in `Any`, is added when it is first met."""
        self.construct: abc.Callable[[Rules, dict[str, Any]], Any] = lambda *_: None
        """Returns an instance with these fields that its own `__init__` has made, or None if that is not to run."""

    def record(self, cls: type) -> RecordForm:
        """Return the form of a class with fields."""
        if cls not in self.records:
            self.of(cls, False)
        return self.records[cls]

    def of(self, hint: Any, in_pydantic: bool) -> Form:
        """Return a type's form. Raises TypeError if its values can't be stored."""
        cls, arguments = get_origin(hint) or hint, get_args(hint)
        of = partial(self.of, in_pydantic=in_pydantic)
        if cls in (Any, object) or isinstance(cls, TypeVar) or getattr(cls, "__name__", "") == "JsonValue":
            return self.any
        if cls in (Annotated, Final, Required, NotRequired):
            try:
                return of(arguments[0])
            except TypeError as error:
                if not in_pydantic or isinstance(error, UnknownForm):
                    raise
                return forms.AdaptedForm(object, hint)
        if not in_pydantic and isinstance(cls, sentinel):
            raise TypeError(f"the sentinel {cls} has no JSON. Use None, an enum or `msgspec.UNSET`")
        if not in_pydantic and cls is ReadOnly:
            raise TypeError(
                "only Pydantic validates a TypedDict with `ReadOnly`. Remove that, or use a frozen dataclass"
            )
        if cls is Literal:
            return forms.ChoiceForm(Literal, arguments)
        if cls in (Union, UnionType):
            members = [of(each) for each in arguments if each not in (type(None), msgspec.UnsetType)] or [of(None)]
            form = members[0] if len(members) == 1 else UnionForm(UnionType, *members)
            return forms.OptionalForm(UnionType, form) if type(None) in arguments else form
        if hasattr(cls, "__supertype__") or cls is None:
            return of(getattr(cls, "__supertype__", type(None)))
        if isinstance(cls, type):
            return self._of_class(hint, _CONCRETE.get(cls, cls), in_pydantic)
        if not hasattr(cls, "__value__"):
            return self.any
        if (hint, in_pydantic) not in self.named:
            # An alias may refer to itself.
            alias = self.named[hint, in_pydantic] = UnionForm(cls)
            alias.inner = (of(substituted(cls.__value__, dict(zip(cls.__type_params__, arguments, strict=False)))),)
        known: Form = self.named[hint, in_pydantic]
        return known

    def _of_class(self, hint: Any, cls: Any, in_pydantic: bool) -> Form:
        of, arguments = partial(self.of, in_pydantic=in_pydantic), get_args(hint)
        if cls in _SCALARS:
            return forms.TextBytesForm(cls) if cls is bytes and in_pydantic else Form(cls)
        if cls in (datetime, time):
            return forms.ClockForm(cls)
        if cls is ZoneInfo and not in_pydantic:
            return forms.ZoneForm(cls)
        if issubclass(cls, Enum):
            return forms.ChoiceForm(cls, cls)
        if cls is tuple and arguments and arguments[-1] is not ...:
            return forms.TupleForm(cls, *map(of, arguments))
        if cls in _ARRAYS:
            return forms.ArrayForm(cls, of(arguments[0] if arguments else Any))
        if cls in _MAPPINGS:
            mapping = forms.MappingForm(cls, *map(of, (*arguments, Any, Any)[:2]))
            if cls is defaultdict:
                factory = mapping.inner[1].cls
                mapping.build = partial(defaultdict, factory if factory in _BUILT_IN.values() else None)
            return mapping
        if (known := self.named.get((hint, in_pydantic))) is not None:
            return known  # type: ignore[no-any-return]
        if has_fields(cls):
            return RecordForm(hint, self, in_pydantic)
        if hasattr(cls, "__required_keys__"):
            mapping = self.named[hint, in_pydantic] = forms.MappingForm(dict, Form(str), self.any)
            mapping.name, mapping.members = cls.__name__, {name: of(each) for name, each in hints_of(hint).items()}
            mapping.extra_items = _extra_items(cls)
            mapping.inner += tuple(mapping.members.values())
            return mapping
        if issubclass(cls, tuple) and hasattr(cls, "_make"):
            return forms.ConvertedForm(
                cls, forms.TupleForm(tuple, *map(of, hints_of(hint).values())), tuple, cls._make
            )
        if cls is msgspec.Raw:
            return forms.ConvertedForm(
                cls, self.any, msgspec.json.decode, lambda data: cls(msgspec.json.encode(data))
            )
        if hasattr(cls, "get_secret_value"):
            return forms.ConvertedForm(cls, self.any, cls.get_secret_value, cls)
        if not in_pydantic:
            raise TypeError(f"{cls.__name__} is neither plain data, a dataclass, a struct nor a Pydantic model")
        if is_pydantic(cls):
            # Classes such as FutureDatetime only name a check. Their values have a built-in type.
            kind = "str" if cls.__name__ == "EmailStr" else adapter_of(hint).core_schema["type"]
            if kind in ("str", "date", "datetime", "json"):
                return of(_BUILT_IN.get(kind, Any))
        return forms.AdaptedForm(cls, hint)


class RecordForm(Form):
    """A model, dataclass or struct, with all its fields. A subclass is tagged with its name."""

    def __init__(self, hint: Any, known: Forms, in_pydantic: bool) -> None:
        row_class = self.row_class = RowClass(hint)
        super().__init__(row_class.cls)
        if any(each is dataclasses.MISSING for each in row_class.init_variables):
            raise TypeError(f"an InitVar of {self.name} is not stored, so it needs a default")
        self._known = known
        self._in_pydantic = is_pydantic(self.cls) or (in_pydantic and not row_class.is_struct)
        known.named[hint, in_pydantic] = self
        try:
            self.fields = {name: known.of(self._hint(name), self._in_pydantic) for name in row_class.hints}
        except TypeError:
            del known.named[hint, in_pydantic]
            raise
        known.records.setdefault(self.cls, self)
        self.inner = tuple(self.fields.values())
        self._plan = [
            (name, row_class.stored_names[name], form.cls if form.cls in NATIVE else None, form)
            for name, form in self.fields.items()
        ]
        declared = getattr(self.cls, "__pydantic_fields__", getattr(self.cls, "__dataclass_fields__", {}))
        self.omitted = {name for name, each in declared.items() if forms.is_missing(each.default)}
        """The fields that are stored as absent while they have their default, which is Pydantic's `MISSING`."""
        config = getattr(self.cls, "__struct_config__", None)
        self.head = {config.tag_field: config.tag} if config and config.tag is not None else {}
        self._time_unit = _TIME_UNITS.get(row_class.config.get("ser_json_temporal"))
        self._is_array = bool(config and config.array_like)
        self.is_root = getattr(self.cls, "__pydantic_root_model__", False)
        self._keeps_unset = known.keeps_unset and row_class.is_model and not self.is_root
        # Arguments are decoded here if their library can't do it.
        aliased = self.cls.model_fields if self._keeps_unset else {}
        self._aliases: dict[str, str] = {
            name: alias
            for name, each in aliased.items()
            if isinstance(alias := each.validation_alias, str) and alias not in aliased
        }
        rules = self.rules = rules_of(row_class, self._in_pydantic)
        hints = {name: self._hint(name) for name in self.fields}
        self.encodings = FieldEncodings(rules, hints, in_table=bool(known.key))
        if self.encodings.may_encode:
            known.encoding.append(self)
        has_attributes = self.cls.__private_attributes__ if row_class.is_model else self.cls.__dictoffset__
        self._derives = bool(rules.has_hooks and (has_attributes or (row_class.is_model and row_class.has_post_init)))
        self.has_user_code = bool(rules.has_hooks or rules.custom)
        self.key = known.key if hint is known.table else ()
        self._relationships = getattr(self.cls, "__sqlmodel_relationships__", ()) if known.key else ()
        if row_class.is_mapped or any(getattr(each, "has_user_code", False) for each in self.reachable(set())):
            watch(row_class, rules.custom if self.has_user_code else None)
        self.is_simple = not (
            self.has_user_code
            or rules.foreign
            or self._keeps_unset
            or row_class.has_extras
            or row_class.is_mapped
            or row_class.init_variables
            or has_undefined_names(self.cls)
            or self._in_pydantic != in_pydantic
            or row_class.config.get("use_enum_values")
            or getattr(self.cls, "__pydantic_custom_init__", False)
            or not all(each.init for each in getattr(self.cls, "__dataclass_fields__", {}).values())
        )

    def _hint(self, name: str) -> Any:
        if not self.row_class.is_model:
            return self.row_class.hints[name]
        hint = self.cls.model_fields[name].rebuild_annotation()
        return _with_enum_values(hint) if self.row_class.config.get("use_enum_values") else hint

    def encode(self, value: Any) -> Any:
        if type(value) is not self.cls:
            name = type(value).__name__
            if not isinstance(value, self.cls) or self.subclass(name) is not type(value):
                raise self.mismatch(value)
            return tagged(name, self._known.of(type(value), self._in_pydantic).encode(value))
        for name in self._relationships:
            if vars(value).get(name):
                raise TypeError(f"The relationship `{name}` is not stored. Add its rows to their own table")
        data = self.head.copy()
        for name, stored, native, form in self._plan:
            field = getattr(value, name, msgspec.UNSET)
            if type(field) is native:
                data[stored] = field
            elif field is not msgspec.UNSET and not (name in self.omitted and forms.is_missing(field)):
                try:
                    data[stored] = form.encode(field)
                except WrongType:
                    data[stored] = tagged("any", self._known.any.encode(field))
        if self.encodings.may_encode and IS_STORING.get():
            self.encodings.encode(value, data)
        if self.row_class.has_extras and (extras := value.__pydantic_extra__):
            if not extras.keys().isdisjoint((TAG, _UNSET, *data)):
                raise ValueError(f"An extra field of {self.name} has a reserved name")
            data |= {name: self._known.any.encode(each) for name, each in extras.items()}
        if self._keeps_unset and (unset := self.fields.keys() - value.__pydantic_fields_set__):
            data[_UNSET] = sorted(unset)
        if self._is_array:
            keys = [*self.head, *self.row_class.stored_names.values()]
            if list(data) != keys[: len(data)]:
                raise ValueError(f"{self.name} is array_like, so only its last fields can be UNSET")
            return list(data.values())
        if self.is_root and is_encoded(data["root"]):
            # Otherwise it would look like an encoding of the field that holds this model.
            return {TAG: self.cls.__name__, VALUE: data["root"]}
        return data["root"] if self.is_root else data

    def decode(self, data: Any) -> Any:
        if (tag := tag_of(data)) is not None:
            if (cls := self.subclass(tag)) is not None:
                return self._known.of(cls, self._in_pydantic).decode(untagged(data))
            if not self.is_root:
                raise WrongType(f"Expected `{self.name}`, got `{tag}`")
        values = self._legacy_fields(data) if IS_LEGACY.get() else self._decoded_fields(data)
        row = self._derived(values) if self._derives else self.row_class.build(values)
        if self._keeps_unset and type(data) is dict:
            given = data.keys() | {name for name, alias in self._aliases.items() if alias in data}
            row.__pydantic_fields_set__.intersection_update(given - set(data.get(_UNSET, ())))
        return row

    @cached_property
    def nested(self) -> dict[tuple[str, type], RecordForm]:
        """The forms of the classes in each field, with the type arguments that they have there."""
        inner = [(name, each) for name, form in self.fields.items() for each in form.reachable(set())]
        return {(name, each.cls): each for name, each in reversed(inner) if isinstance(each, RecordForm)}

    @property
    def is_plain_object(self) -> bool:
        """True if the JSON is an object with the declared fields and nothing else."""
        return not (self.is_root or self.head or self._is_array or self._keeps_unset or self.row_class.has_extras)

    @cached_property
    def values_of(self) -> abc.Callable[[Any], tuple[Any, ...]]:
        """A function that returns an object's fields, then all else that `encode` reads. Raises AttributeError."""
        if self.row_class.is_struct:
            return msgspec.structs.astuple
        names = [*self.fields, *["__pydantic_extra__"] * self.row_class.has_extras]
        if len(names) > 1 and not self._relationships:
            return attrgetter(*names)
        return lambda row: (
            *[getattr(row, name) for name in names],
            *[bool(vars(row).get(name)) for name in self._relationships],
        )

    def compiled_reader(self) -> abc.Callable[[bytes], Any] | None:
        """Return a faster `decode` for untagged JSON with all fields, if those are scalars or lists of them."""
        if not self.is_plain_object:
            return None
        with suppress(TypeError):
            fields = [(name, bare_type(form)) for name, form in self.fields.items()]
            decode = msgspec.json.Decoder(
                msgspec.defstruct("Fields", fields, rename=self.row_class.stored_names)
            ).decode
            if self.row_class.is_model and not (self._derives or self.row_class.is_mapped):
                return self.row_class.model_reader(decode)
            build = self._derived if self._derives else self.row_class.build
            return lambda json: build(msgspec.structs.asdict(decode(json)))
        return None

    def subclass(self, name: str) -> Any:
        """Return this class or its latest subclass with a name, or None."""
        classes = [self.cls]
        for each in classes:
            if each.__name__ == name:
                return each
            classes += reversed(each.__subclasses__())
        return None

    def clear_field(self, name: str, data: dict[str, Any]) -> Any:
        """Return the JSON data of an encoded field in an object. Raises EncodingError."""
        if tag_of(field := data[self.row_class.stored_names[name]]) == ENCODED:
            return self.encodings.decode(name, field)
        others = without_tags(data)
        with suppress(ValueError):
            others = self._decoded_fields(data) | {key: others[key] for key in data if is_encoded(data[key])}
        value = self.encodings.deserialize(others, {name: field[VALUE]})[name]
        try:
            return self.fields[name].encode(value)
        except WrongType:
            return tagged("any", self._known.any.encode(value))

    def _legacy_fields(self, data: Any) -> dict[str, Any]:
        """Return the fields of JSON that the class's library has written: a row of release 0.3.0, or a result."""
        library, in_table = self.encodings.serializers, bool(self._known.key)
        if isinstance(self.rules, PydanticRules) and self.rules.has_serializer:
            with suppress(ValueError, TypeError):
                if library.dump(values := library.load(data)) == data:
                    return values
        has_code = bool(library.has_hooks or self.rules.custom) if in_table else bool(library.paired)
        if not has_code or self.row_class.is_mapped:
            return self._decoded_fields(data)
        try:
            values = self._decoded_fields(data)
        except ValueError:
            # A hook may read another shape.
            with suppress(Exception):
                return library.load(data)
            raise
        return legacy_values(self.rules, self.encodings, data, values, kept=self.key if in_table else values)

    def _decoded_fields(self, data: Any) -> dict[str, Any]:
        if self.is_root:
            data = {"root": data}
        elif self._is_array and type(data) is list:
            data = dict(zip([*self.head, *self.row_class.stored_names.values()], data, strict=False))
        if type(data) is not dict or any(data.get(name, own) != own for name, own in self.head.items()):
            raise self.mismatch(data)
        values: dict[str, Any] = {}
        serialized: dict[str, Any] = {}
        for name, stored, native, form in self._plan:
            if stored in data:
                field = data[stored]
                if type(field) is native:
                    values[name] = field
                elif type(field) is not dict or not is_encoded(field):
                    values[name] = self._decoded(name, form, field)
                elif field[TAG] == SERIALIZED:
                    values[name] = serialized[name] = field[VALUE]
                else:
                    values[name] = self._decoded(name, form, self.encodings.decode(name, field))
            elif (alias := self._aliases.get(name)) is not None and alias in data:
                values[name] = self._decoded(name, form, data[alias])
            elif IS_RESULT.get() and self.row_class.is_model and self.cls.model_fields[name].exclude:
                continue
            elif (default := self.row_class.default(name, values)) is not ...:
                values[name] = default
        if self.row_class.has_extras:
            values |= {
                key: self._known.any.decode(each) for key, each in data.items() if key not in (*values, _UNSET)
            }
        if serialized:
            values |= self.encodings.deserialize(values, serialized)
        for name in self.rules.serialized & data.keys() if IS_LEGACY.get() else ():
            # A validator runs only if it undoes the serializer.
            with suppress(Exception):
                parsed = values | {name: self.rules.parse(name, data[name])}
                if self.encodings.serializers.fields(parsed)[name] == data[name]:
                    values = parsed
        return values

    def _decoded(self, name: str, form: Form, data: Any) -> Any:
        if tag_of(data) == "any" and not getattr(form, "is_root", False):
            return self._known.any.decode(untagged(data))
        if (unit := self._time_unit) is not None and IS_LEGACY.get():
            data = _without_timestamps(form, data, unit)
        try:
            return form.decode(data)
        except EncodingError:
            raise
        except ValueError as error:
            if IS_RESULT.get() and name in self.rules.serialized:
                return data
            if isinstance(form, forms.ChoiceForm) and name not in self.rules.custom:
                raise located(error, name) from error
            # A serializer or an earlier type wrote it. Dropping a tag could turn one class into another.
            if TAG.encode() not in msgspec.json.encode(data):
                with suppress(ValueError, TypeError):
                    return self.rules.parse(name, data)
            raise located(error, name) from error

    def _derived(self, values: dict[str, Any]) -> Any:
        """Return a row with the attributes that its hooks derive, and with its fields as they are stored."""
        row_class = self.row_class
        row = row_class.build(copied(values))
        with suppress(Exception):
            row_class.post_init(row)
            if isinstance(self.rules, PydanticRules):
                if self.rules.constructors and self.cls.__private_attributes__:
                    with suppress(Exception):
                        if (made := self._known.construct(self.rules, row_class.values(row))) is not None:
                            row.__pydantic_private__.update(made.__pydantic_private__)
                self.rules.run_after_hooks(row)
        after = row_class.values(row)
        # An attribute may refer to a field's list, which stays if the hook has not changed it.
        shared = [
            name for name, each in after.items() if forms.contents(each) is not None and each == values.get(name)
        ]
        row_class.assign(row, {name: each for name, each in values.items() if name not in shared})
        note_validated(row)
        return row


class UnionForm(Form):
    """One of several types. A value is tagged if another member could read it."""

    is_simple = False

    def encode(self, value: Any) -> Any:
        for form in sorted(self.inner, key=lambda each: each.cls is not type(value)):
            try:
                data = form.encode(value)
            except WrongType:
                continue
            if len(self.inner) == 1 or (type(data) is form.cls and type(data) not in (list, dict)):
                return data
            is_clear = not tag_of(data) and not any(reads(each, data) for each in self.inner if each is not form)
            return data if is_clear else tagged(self._names[form], data)
        raise self.mismatch(value)

    def decode(self, data: Any) -> Any:
        if tag := tag_of(data):
            for form, name in self._names.items():
                if name == tag:
                    return form.decode(untagged(data))
        new, failure = NEW_MEMBERS.get() or {}, None
        for form in sorted(self.inner, key=lambda each: _distance(data, each, new.get((self, each), 0))):
            try:
                return form.decode(data)
            except ValueError as error:
                failure = failure or (error if isinstance(error, EncodingError) else None)
        raise failure or self.mismatch(data)

    def mismatch(self, value: Any) -> WrongType:
        return WrongType(f"Expected `{' | '.join(self._names.values())}`, got `{type(value).__name__}`")

    @cached_property
    def _names(self) -> dict[Form, str]:
        names: dict[Form, str] = {}
        for form in self.inner:
            names[form] = f"{form.name}#{len(names)}" if form.name in names.values() else form.name
        return names


class AnyForm(Form):
    """A value of no declared type. If its class is gone, it is read as plain data. No module is imported for it."""

    is_simple = False

    def __init__(self, known: Forms) -> None:
        super().__init__(object)
        self._known = known
        self._forms: dict[type, Form] = {}

    def encode(self, value: Any) -> Any:
        cls = type(value)
        if cls in NATIVE:
            return value
        if forms.is_missing(value):
            return tagged(forms.MISSING, None)
        data = self._form(cls).encode(value)
        if cls in (list, dict) or type(data) is cls:
            return data
        return tagged(tag_of_class(cls), data)

    def decode(self, data: Any) -> Any:
        if type(data) not in (list, dict) or IS_LEGACY.get():
            return data
        if (tag := tag_of(data)) in (None, "pairs"):
            return self._form(type(data)).decode(data)
        if tag == forms.MISSING and "pydantic_core" in sys.modules:
            return sys.modules["pydantic_core"].MISSING
        if (cls := class_of_tag(tag)) is not None:
            try:
                return self._form(cls).decode(untagged(data))
            except (ValueError, TypeError) as error:
                if isinstance(error, EncodingError):
                    raise
        return without_tags(data)

    def _form(self, cls: Any) -> Form:
        if cls not in self._forms:
            base = next((each for each in (str, int, float) if issubclass(cls, each)), cls)
            if cls in (object, sentinel):
                raise TypeError(f"A value of type {cls.__name__} can't be encoded")
            if base is not cls and not issubclass(cls, Enum):
                self._forms[cls] = forms.ConvertedForm(cls, Form(base), forms.plain_scalar, cls)
            else:
                is_foreign = not has_fields(cls) and cls not in _SCALARS and "pydantic" in sys.modules
                self._forms[cls] = self._known.of(cls, is_foreign)
        return self._forms[cls]


def tag_of_class(cls: type) -> str:
    """Return the tag of a class's values in `Any`."""
    if _BUILT_IN.get(name := cls.__name__) is not cls:
        _WRITTEN[name := f"{stored_path(cls.__module__)}:{cls.__qualname__}"] = cls
    return name


def class_of_tag(tag: str) -> type | None:
    """Return the class of a tagged value in `Any`, unless it is gone."""
    module, _, path = tag.partition(":")
    loaded = sys.modules.get(present_path(module))
    found = reduce(lambda owner, name: getattr(owner, name, None), path.split("."), loaded)
    return cls if isinstance(cls := _BUILT_IN.get(tag) or found or _WRITTEN.get(tag), type) else None


def by_path(form: Form, path: str = "", inside: tuple[Form, ...] = ()) -> abc.Iterator[tuple[str, Form]]:
    """Yield a form and those inside it, each with the dotted path of its field."""
    yield path, form
    paths = [path] * len(form.inner)
    if isinstance(form, RecordForm):
        paths = [f"{path}.{name}".removeprefix(".") for name in form.row_class.stored_names.values()]
    for inner_path, each in () if form in inside else zip(paths, form.inner, strict=True):
        yield from by_path(each, inner_path, (*inside, form))


def reads(form: Form, data: Any) -> bool:
    """Return True if a form can decode JSON data."""
    # Another member's validators may raise anything on this data.
    with suppress(Exception):
        form.decode(data)
        return True
    return False


def bare_type(form: Form) -> Any:
    """Return a type that msgspec decodes as this form does. Raises TypeError if there is none."""
    if type(form) in (Form, forms.ClockForm) or (isinstance(form.cls, EnumType) and form.is_simple):
        return form.cls
    if isinstance(form, forms.ChoiceForm) and all(type(each) is str for each in form.choices):
        return Literal[form.choices]
    if isinstance(form, forms.OptionalForm):
        return bare_type(form.inner[0]) | None
    if form.cls in (list, set, frozenset):
        return form.cls[bare_type(form.inner[0])]
    raise TypeError(f"{form.name} has no compiled decoder")


def _without_timestamps(form: Form, data: Any, unit: timedelta) -> Any:
    """Return a field's JSON data with text for the numbers of `ser_json_temporal`, whose unit Pydantic guesses."""
    match form, data:
        case _, int() | float() if form.cls is timedelta:
            return form.encode(data * unit)
        case _, int() | float() if form.cls in (datetime, date, time):
            moment = datetime.fromtimestamp(0, UTC) + data * unit
            return form.encode({datetime: moment, date: moment.date(), time: moment.timetz()}[form.cls])
        case forms.OptionalForm(), _:
            return _without_timestamps(form.inner[0], data, unit)
        case forms.ArrayForm() | forms.TupleForm(), list():
            return [_without_timestamps(inner, each, unit) for inner, each in zip(cycle(form.inner), data)]
        case forms.MappingForm(), dict():
            return {
                key: _without_timestamps(form.members.get(key, form.inner[1]), each, unit)
                for key, each in data.items()
            }
    return data


def _distance(data: Any, form: Form, new_types: int) -> tuple[int, int, int]:
    """Rank a union's member for untagged data: by the fields that it would lose, its new types, and differences."""
    if isinstance(form, RecordForm) and type(data) is dict:
        fields = {form.row_class.stored_names[name]: each for name, each in form.fields.items()}
        differing = sum(type(data.get(name)) is not each.cls for name, each in fields.items())
        return len(data.keys() - fields.keys() - form.head.keys()), new_types, differing
    return 0, new_types, form.cls is not type(data)


def _extra_items(cls: Any) -> Any:
    """Return the type that a TypedDict or its bases declare for other keys: `Never` if it is closed, or None."""
    if getattr(cls, "__closed__", None):
        return Never
    # `typing_extensions` may have a marker of its own.
    if not str(extra := getattr(cls, "__extra_items__", NoExtraItems)).endswith("NoExtraItems"):
        return type(None) if extra is None else extra
    bases = [get_origin(each) or each for each in getattr(cls, "__orig_bases__", ())]
    return next(filter(None, map(_extra_items, bases)), None)


def _with_enum_values(hint: Any) -> Any:
    """Return a type as a model with `use_enum_values` holds it."""
    origin, arguments = get_origin(hint), get_args(hint)
    if isinstance(hint, type) and issubclass(hint, Enum):
        return Literal[tuple(each.value for each in hint)]
    if origin in (None, Literal) or not arguments:
        return hint
    return (Union if origin is UnionType else origin)[tuple(map(_with_enum_values, arguments))]
