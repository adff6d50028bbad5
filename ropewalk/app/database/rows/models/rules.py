"""A row class's validators, taken apart so that each field's can run or be left out.

Checked by: tests/app/database/rows/test_row_types.py, tests/app/database/rows/test_row_rules.py
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from functools import cached_property, partial, reduce
from operator import or_
from types import UnionType
from typing import Annotated, Any, Final, Literal, Union, get_args, get_origin, is_typeddict
from zoneinfo import ZoneInfo

import msgspec

from ropewalk.app.database.rows.models.aliases import Aliases
from ropewalk.app.database.rows.models.classes import (
    RowClass,
    adapter_of,
    has_fields,
    is_pydantic,
    own_constructors,
    parts,
    without_aliases,
)
from ropewalk.app.database.rows.models.forms import same, zone_named
from ropewalk.app.database.rows.models.origins import Values, copied, copy_of
from ropewalk.app.database.rows.models.pydantic_forms import check_form, reads_other_fields


class Unchanged(msgspec.Struct):
    """A valid value, which only the validators that read other fields get again.

    If each of their runs changes it further, it stays as it is, and their result is kept in `discarded`.
    """

    value: Any
    discarded: Any = ...


Selection = Mapping[str, list[Any] | Unchanged]
"""The fields to validate, each with those items of its list, set or dict that are known to be valid."""

Stage = Callable[[Values], Any]
TwinStage = Callable[[RowClass, Values], Any]
"""Builds the model on which the model validators of a struct or dataclass run: see `mixed_rules`."""

_STAGES: Final[ContextVar[tuple[Stage, Stage]]] = ContextVar("ropewalk_validation_stages")
_SELECTED: Final[ContextVar[Selection]] = ContextVar("ropewalk_validated_fields")
_NOT_SCHEMAS: Final = ("metadata", "default", "expected", "members", "json_schema_input_schema", "computed_fields")
_NOT_VALIDATION: Final = ("serialization", "custom_error_context")
_TRANSFORMS: Final = ("now_op", "strip_whitespace", "to_lower", "to_upper")
_SCALAR_SCHEMAS: Final = ("str", "int", "bool", "float", "decimal", "date", "datetime", "uuid", "literal", "enum")
_NOT_BOUNDS: Final = (*_NOT_SCHEMAS, "type", "ref", "cls", "sub_type", "serialization", "microseconds_precision")
_ITEMS: Final = ("items_schema", "keys_schema", "values_schema")


class Rules:
    """The validation of a dataclass or struct by msgspec.

    Validating a `custom` field again may change or refuse its value. `dependent` fields have validators that can read
    other fields, and `derived` ones validate their default. A class `has_hooks` if code of the user's
    sees the whole row.
    """

    def __init__(self, row_class: RowClass) -> None:
        self.row_class, self.has_hooks = row_class, row_class.has_post_init
        self.custom: set[str] = set()
        self.dependent: set[str] = set()
        self.derived: set[str] = set()
        self.serialized: set[str] = set()
        self.reformatted: set[str] = set()
        """The `serialized` fields, except for collections that Pydantic merely writes as arrays or objects."""
        self.zones: dict[str, set[str]] = {}
        """Whether a field's datetimes must be aware or naive, which Pydantic's JSON Schema doesn't say."""
        self.validators: dict[str, list[object]] = {}
        """The functions and the names of the text options of each `custom` field."""
        self.has_model_validators = False
        self.constructors: list[object] = []
        """The `__init__` methods that the user has written for a model."""
        self.row_functions: list[object] = []
        """The functions that `check_stored` runs."""
        if row_class.has_post_init:
            self.row_functions.append(
                row_class.cls.model_post_init if row_class.is_model else row_class.cls.__post_init__
            )

    def run(self, values: dict[str, Any], selected: Selection) -> Any:
        """Return a new row, after validating the selected fields and running the hooks."""
        return self.row_class.initialized(self.run_fields(values, selected))

    def run_stages(self, values: Values, fields: Stage, build: Stage, build_twin: TwinStage = RowClass.build) -> Any:
        """Do as `run`, with `fields` in place of the field validators, and `build` in place of the post-init."""
        del build_twin
        return build(copied(fields(values)))

    def run_fields(self, values: dict[str, Any], selected: Selection) -> dict[str, Any]:
        """Return the fields after validating the selected ones, without the hooks."""
        for name in selected:
            self.check(name, values[name])
        return values

    def check_stored(self, values: dict[str, Any]) -> None:
        """Raise an error if a stored row breaks a rule that sees several of its fields."""
        if self.has_hooks:
            self.run(copied(values), {})
        for name in self.dependent:
            # A parser fails on its own result.
            with suppress(TypeError, AttributeError):
                self.run_fields(copied(values), {name: Unchanged(values[name])})

    def check(self, name: str, value: Any) -> Any:
        """Return a value after its field's bounds and validators. Raises ValueError."""
        value = self.check_own(name, value)
        self.check_foreign(name, value)
        return value

    def check_own(self, name: str, value: Any) -> Any:
        """Do as `check` does, with only the class's own library."""
        try:
            return self._check(name, value)
        except ValueError as error:
            raise located(error, name) from error

    def bounds_of(self, name: str) -> dict[str, Any] | None:
        """Return all own constraints of a field by Pydantic's names, or None if they are not known."""
        return None if name in self._bounded else {}

    def has_unlisted_bounds(self) -> bool:
        """Return True if a field has a bound that its JSON Schema may lack."""
        bounds = (each for hint in self._bounded.values() for each in parts(hint, []))
        return any(isinstance(each, msgspec.Meta) and each.tz is False for each in bounds)

    def check_foreign(self, name: str, value: Any) -> None:
        """Raise ValueError if a value breaks a bound of the other library, such as `Field(ge=0)` in a struct."""
        if name in self.foreign and value is not msgspec.UNSET:
            try:
                self.foreign[name](copy_of(value) if name in self.custom else value)
            except ValueError as error:
                raise located(error, name) from error

    @cached_property
    def foreign(self) -> dict[str, Callable[[Any], object]]:
        """The checks of the fields with annotations that the class's own library ignores."""
        checks = {}
        for name, hint in self.row_class.hints.items():
            if any(map(is_pydantic, _metadata(hint))):
                checks[name] = adapter_of(shallow_type(hint)).validate_python
        return checks

    def _check(self, name: str, value: Any) -> Any:
        if name in self._bounded and value is not msgspec.UNSET:
            msgspec.convert(value, self._bounded[name])
        return value

    @cached_property
    def _bounded(self) -> dict[str, Any]:
        """The types of the fields that say more than their forms check."""
        shallow = {name: shallow_type(hint) for name, hint in self.row_class.hints.items()}
        return {
            name: hint
            for name, hint in shallow.items()
            if any(isinstance(each, msgspec.Meta) or is_typeddict(each) for each in parts(hint, []))
        }

    def parse(self, name: str, data: Any) -> Any:
        """Return a field's value from decoded JSON, as the library reads it."""
        try:
            return msgspec.json.decode(
                msgspec.json.encode(data), type=self.row_class.hints[name], dec_hook=parse_model
            )
        except RecursionError, NameError:
            # msgspec never ends its analysis of an alias that refers to itself, and evaluates each `ClassVar`.
            raise ValueError(f"Expected `{self.row_class.hints[name]}`") from None


class PydanticRules(Rules):
    """The validation of a model or dataclass by a rewritten copy of its core schema."""

    def __init__(self, row_class: RowClass) -> None:
        super().__init__(row_class)
        self.adapter = adapter_of(row_class.hint)
        schema = self.adapter.core_schema
        self._definitions = {each["ref"]: each for each in schema.get("definitions", ())}
        self._fields: dict[str, Any] = {}
        self._config: dict[str, Any] = {}
        self._parsers: dict[str, Any] = {}
        self._outer: list[Any] = []
        self._gates: dict[str, Any] = {}
        self.has_serializer = self._has_input_hooks = False
        self._aliases: Aliases | None = None
        self._schema, self._staged = self._rewritten(schema["schema"] if schema["type"] == "definitions" else schema)
        self.constructors = own_constructors(row_class.cls)
        self.has_hooks |= bool(self.constructors)

    def run(self, values: dict[str, Any], selected: Selection) -> Any:
        """Return a new row, after validating the selected fields and running the hooks."""
        token = _SELECTED.set(selected)
        try:
            row = self._validator.validate_python(self._input(values))
        finally:
            _SELECTED.reset(token)
        for name in self.foreign:
            if name in selected or not same(getattr(row, name), values.get(name)):
                self.check_foreign(name, getattr(row, name))
        return row

    def run_stages(self, values: Values, fields: Stage, build: Stage, build_twin: TwinStage = RowClass.build) -> Any:
        """Do as `run`, with `fields` in place of the field validators, and `build` in place of the post-init."""
        del build_twin
        selected, stages = _SELECTED.set({}), _STAGES.set((fields, build))
        try:
            return self._staged_validator.validate_python(self._input(values))
        finally:
            _SELECTED.reset(selected)
            _STAGES.reset(stages)

    def _input(self, values: Values) -> Any:
        """Return the fields as the model validators expect them."""
        if getattr(self.row_class.cls, "__pydantic_root_model__", False):
            return values["root"]
        return values if self._aliases is None else self._aliases.as_input(values)

    def run_fields(self, values: dict[str, Any], selected: Selection) -> dict[str, Any]:
        """Return the fields after validating the selected ones, without the hooks."""
        token = _SELECTED.set(selected)
        try:
            return {**values, **self._fields_validator.validate_python(values)[0]}
        finally:
            _SELECTED.reset(token)

    @cached_property
    def foreign(self) -> dict[str, Callable[[Any], object]]:
        """The checks of the fields with msgspec's bounds."""
        fields = getattr(self.row_class.cls, "model_fields", {})
        hints = {name: each.rebuild_annotation() for name, each in fields.items()} or self.row_class.hints
        return {
            name: partial(msgspec.convert, type=shallow_type(hint))
            for name, hint in hints.items()
            if any(isinstance(each, msgspec.Meta) for each in _metadata(hint))
        }

    def bounds_of(self, name: str) -> dict[str, Any] | None:
        """Return all own constraints of a field by Pydantic's names, or None if they are not known."""
        has_config = any(key.startswith("str_") for key in self._config)
        return None if has_config or name not in self._fields else self._bounds_in(self._fields[name])

    def has_unlisted_bounds(self) -> bool:
        """Return True if a field has a bound that its JSON Schema may lack."""
        return _has_unlisted_bound([*self._fields.values(), *self._definitions.values()])

    def _bounds_in(self, schema: Any) -> dict[str, Any] | None:
        while schema["type"] in ("default", "nullable", "definition-ref"):
            schema = schema["schema"] if "schema" in schema else self._definitions[schema["schema_ref"]]
        if schema["type"] in ("model", "dataclass"):
            return {}
        bounds = {key: each for key, each in schema.items() if key not in _NOT_BOUNDS}
        if schema["type"] == "list" and "items_schema" in schema:
            return bounds | {"items_schema": self._bounds_in(schema["items_schema"])}
        return bounds if schema["type"] in (*_SCALAR_SCHEMAS, "time") else None

    def run_after_hooks(self, row: Any) -> None:
        """Run the model's `after` validators, which may set private attributes."""
        for function in self._outer:
            self._compiled({**function, "schema": {"type": "any"}}).validate_python(row)

    def parse(self, name: str, data: Any) -> Any:
        """Return a field's value from decoded JSON, as the library reads it."""
        if name not in self._parsers:
            self._parsers[name] = self._compiled(
                self._fields[name], val_json_bytes=self._config.get("ser_json_bytes", "utf8")
            )
        return self._parsers[name].validate_json(msgspec.json.encode(data), by_name=True)

    def _check(self, name: str, value: Any) -> Any:
        token = _SELECTED.set({name: []})
        try:
            return self._checkers[name].validate_python(value)
        finally:
            _SELECTED.reset(token)

    @cached_property
    def _checkers(self) -> dict[str, Any]:
        return {name: self._compiled(_for_values(schema, name)) for name, schema in self._fields.items()}

    @cached_property
    def _validator(self) -> Any:
        return self._compiled(self._schema)

    @cached_property
    def _staged_validator(self) -> Any:
        return self._compiled(self._staged)

    @cached_property
    def _fields_validator(self) -> Any:
        return self._compiled({"type": "model-fields", "fields": self._gates, "extra_behavior": "ignore"})

    def _compiled(self, schema: Any, **config: str) -> Any:
        whole = {"type": "definitions", "schema": schema, "definitions": list(self._definitions.values())}
        return sys.modules["pydantic_core"].SchemaValidator(whole, self._config | config)

    def _rewritten(self, schema: Any) -> tuple[Any, Any]:
        """Return a class's schema for `run`, and for `run_stages`."""
        check_form(schema, self.row_class.cls)
        kind = schema["type"]
        if kind == "definition-ref":
            return self._rewritten(self._definitions[schema["schema_ref"]])
        self.has_serializer |= "serialization" in schema
        if kind in ("model", "dataclass"):
            self._config = schema.get("config", {})
            build = self.row_class.initialized
            if schema.get("root_model"):
                gate = self._gated("root", schema["schema"])
                return _function("after", lambda root: build({"root": root}), gate), _function(
                    "after", _root_stages, gate
                )
            inner, staged = self._rewritten(schema["schema"])
            return (
                _function("after", lambda made: build(made[0] | (made[1] or {})), inner),
                _function("after", lambda made: _STAGES.get()[1](made[0] | (made[1] or {})), staged),
            )
        if kind in ("model-fields", "dataclass-args"):
            fields = schema["fields"] if kind == "model-fields" else {each["name"]: each for each in schema["fields"]}
            for field in fields.values():
                check_form(field, self.row_class.cls)
            gated = {
                name: {"type": "model-field", "schema": self._gated(name, field["schema"])}
                for name, field in fields.items()
                if name in self.row_class.hints
            }
            extras = {key: value for key, value in schema.items() if key.startswith("extra")}
            inner = {"type": "model-fields", "fields": gated, **extras}
            staged = _function("wrap", _field_stage, inner)
            if aliases := self._aliases_in(fields):
                self._aliases = aliases
                return _function("before", aliases.by_name, inner), _function("before", aliases.by_name, staged)
            return inner, staged
        if "function" not in schema or "schema" not in schema:
            raise TypeError(f"{self.row_class.cls.__name__} replaces Pydantic's schema of its fields")
        self.has_hooks = self.has_model_validators = True
        self._has_input_hooks |= kind != "function-after"
        self.row_functions.append(schema["function"]["function"])
        inner, staged = self._rewritten(schema["schema"])
        hook = {"type": kind, "function": schema["function"], "schema": inner}
        if kind == "function-after":
            self._outer.append(hook)
        return hook, {**hook, "schema": staged}

    def _aliases_in(self, fields: Mapping[str, Any]) -> Aliases | None:
        """Return the aliases of the fields, if they have any that a model validator may look for."""
        if not (self._has_input_hooks and self._config.get("validate_by_alias", True)):
            return None
        has_plain_constructor = self.row_class.is_mapped or not is_pydantic(self.row_class.cls)
        aliases = Aliases(fields, takes_names=has_plain_constructor or bool(self._config.get("validate_by_name")))
        return aliases if aliases.keys else None

    def _gated(self, name: str, schema: Any) -> Any:
        self._fields[name] = schema
        if schema.get("validate_default", self._config.get("validate_default")):
            self.derived.add(name)
        has_text_rules = any(self._config.get(f"str_{each}") for each in _TRANSFORMS)
        has_formats = any(key.startswith("ser_json") for key in self._config)
        for node in self._nodes(schema, set()):
            check_form(node, self.row_class.cls)
            if has_formats or "serialization" in node or node["type"] == "json":
                self.serialized.add(name)
                if has_formats or not _is_plain_collection(node):
                    self.reformatted.add(name)
            if has_text_rules or node["type"].startswith(("function", "json")) or any(map(node.get, _TRANSFORMS)):
                self.custom.add(name)
                own = self.validators.setdefault(name, [])
                own += [each for each in _TRANSFORMS if node.get(each) or self._config.get(f"str_{each}")]
                own += [node["function"]["function"]] if node["type"].startswith("function") else []
            if "tz_constraint" in node:
                self.zones.setdefault(name, set()).add(str(node["tz_constraint"]))
            if reads_other_fields(node):
                self.dependent.add(name)
                self.row_functions.append(node["function"])
        inner = _for_values(schema, name)
        inner = self._for_unchanged(inner, name) if name in self.dependent else inner
        gate = _function("wrap", partial(_validate_field, name, name in self.dependent), inner)
        self._gates[name] = {"type": "model-field", "schema": gate}
        return gate

    def _for_unchanged(self, schema: Any, name: str) -> Any:
        """Return a field's schema in which an `Unchanged` value skips the steps that read no other field."""
        if not any(map(reads_other_fields, self._nodes(schema, set()))):
            return _function(
                "wrap", lambda value, check: value if _is_unchanged(name, value) else check(value), schema
            )
        if "schema" not in schema:
            return schema
        schema = {**schema, "schema": self._for_unchanged(schema["schema"], name)}
        if "function" in schema and not reads_other_fields(step := schema["function"]):
            skipping = partial(_skip_unchanged, name, step["function"], schema["type"] == "function-wrap")
            schema["function"] = {**step, "function": skipping}
        return schema

    def _nodes(self, schema: Any, seen: set[str]) -> Iterator[dict[str, Any]]:
        """Yield the parts of a field's schema, except nested classes, which have their own rules."""
        if isinstance(schema, list | tuple):
            for each in schema:
                yield from self._nodes(each, seen)
        elif isinstance(schema, dict) and not isinstance(schema.get("type"), str):
            yield from self._nodes(list(schema.values()), seen)
        elif isinstance(schema, dict) and _class_of(schema) is None:
            yield schema
            if (reference := schema.get("schema_ref")) and reference not in seen:
                yield from self._nodes(self._definitions[reference], seen | {reference})
            inner = [value for key, value in schema.items() if key not in (*_NOT_SCHEMAS, *_NOT_VALIDATION)]
            yield from self._nodes(inner, seen)


def _is_plain_collection(node: dict[str, Any]) -> bool:
    """Return True for the schema of a `Sequence`, a deque or the like, with Pydantic's own serializer."""
    serializer = node.get("serialization", {})
    is_own = getattr(serializer.get("function"), "__module__", "").startswith("pydantic._internal.")
    return is_own and serializer["type"] == "function-wrap" and node["type"] in ("json-or-python", "lax-or-strict")


def located(error: Exception, name: str) -> ValueError:
    """Return an error with a field's name before its path, in msgspec's notation."""
    if hasattr(error, "errors"):
        first = error.errors()[0]
        return ValueError(f"{first['msg']} - at `{'.'.join(map(str, ('$', name, *first['loc'])))}`")
    reason, _, path = str(error).partition(" - at `$")
    return ValueError(f"{reason} - at `$.{name}{path or '`'}")


def parse_model(model: Any, data: Any) -> Any:
    """Validate a Pydantic model or a time zone inside one of msgspec's types."""
    if model is ZoneInfo:
        return zone_named(data)
    if not hasattr(model, "__pydantic_validator__"):
        raise TypeError(f"Expected `{model.__name__}`")
    return model.__pydantic_validator__.validate_json(msgspec.json.encode(data), by_name=True)


def _function(mode: str, function: Callable[..., Any], schema: Any) -> dict[str, Any]:
    return {"type": f"function-{mode}", "function": {"type": "no-info", "function": function}, "schema": schema}


def _field_stage(given: Any, validate: Callable[[Any], Any]) -> Any:
    if not isinstance(given, dict):
        return validate(given)
    made = validate(copied(valid := _STAGES.get()[0](given)))
    # The validators of extra fields belong to this stage too.
    valid.update(copied(made[1] or {}))
    return made


def _root_stages(root: Any) -> Any:
    fields, build = _STAGES.get()
    return build(copied(fields({"root": root})))


def _is_unchanged(name: str, value: Any) -> bool:
    return isinstance(known := _SELECTED.get()[name], Unchanged) and same(known.value, value)


def _skip_unchanged(name: str, function: Callable[..., Any], wraps: bool, value: Any, *others: Any) -> Any:
    if not _is_unchanged(name, value):
        return function(value, *others)
    return others[0](value) if wraps else value


def _validate_field(name: str, is_dependent: bool, value: Any, validate: Callable[[Any], Any]) -> Any:
    if not isinstance(known := _SELECTED.get().get(name), Unchanged):
        return value if known is None else validate(value)
    if not is_dependent or same(once := validate(copy_of(value)), value):
        return value
    with suppress(Exception):
        if same(validate(copy_of(once)), once):
            return once
    known.discarded = once
    return value


def _validate_item(name: str, item: Any, validate: Callable[[Any], Any]) -> Any:
    valid = _SELECTED.get()[name]
    with suppress(ValueError):
        if isinstance(valid, list) and type(valid.pop(valid.index(item))) is type(item):
            return item
    return validate(item)


def _class_of(schema: Any) -> Any:
    """Return the class that a schema stands for, together with that class's own validators, or None."""
    if "ref" in schema:
        while schema["type"].startswith("function") and "schema" in schema:
            schema = schema["schema"]
    return schema["cls"] if schema["type"] in ("model", "dataclass") else None


def _for_values(schema: Any, name: str) -> Any:
    """Return a field's schema for values in a row: nested rows and known items pass, and nothing is decoded again."""
    if isinstance(schema, list | tuple):
        return type(schema)(_for_values(each, name) for each in schema)
    if not isinstance(schema, dict):
        return schema
    if not isinstance(schema.get("type"), str):
        return {key: _for_values(value, name) for key, value in schema.items()}
    if schema["type"] == "json" or is_decoder(schema):
        return _for_values(schema.get("schema") or {"type": "any"}, name)
    if schema["type"] == "definition-ref" or _class_of(schema):
        return _function("wrap", lambda value, check: value if has_fields(type(value)) else check(value), schema)
    rewritten = {key: value if key in _NOT_SCHEMAS else _for_values(value, name) for key, value in schema.items()}
    gate = partial(_function, "wrap", partial(_validate_item, name))
    for key in rewritten.keys() & _ITEMS:
        rewritten[key] = list(map(gate, rewritten[key])) if schema["type"] == "tuple" else gate(rewritten[key])
    return rewritten


def _has_unlisted_bound(schema: Any) -> bool:
    if isinstance(schema, list | tuple):
        return any(map(_has_unlisted_bound, schema))
    if not isinstance(schema, dict):
        return False
    if "max_digits" in schema or "decimal_places" in schema:
        return True
    is_temporal = schema.get("type") in ("date", "time", "datetime", "timedelta")
    if is_temporal and schema.keys() & {"gt", "ge", "lt", "le"}:
        return True
    return any(_has_unlisted_bound(each) for key, each in schema.items() if key not in _NOT_SCHEMAS)


def is_decoder(schema: Any) -> bool:
    """Return True for the validator of Base64Bytes and its relatives, whose fields hold the decoded value."""
    pydantic = sys.modules["pydantic"]
    return schema["type"] == "function-after" and isinstance(
        getattr(schema["function"]["function"], "__self__", None), pydantic.EncodedBytes | pydantic.EncodedStr
    )


def _metadata(hint: Any) -> Iterator[object]:
    yield from getattr(hint := without_aliases(hint), "__metadata__", ())
    for each in get_args(hint):
        yield from _metadata(each)


def shallow_type(hint: Any) -> Any:
    """Return a type with its bounds, in which any value passes as a nested row."""
    hint = without_aliases(hint)
    origin, arguments = get_origin(hint), get_args(hint)
    if has_fields(origin or hint):
        return Any
    if origin is Annotated:
        inner, metadata = shallow_type(arguments[0]), arguments[1:]
        if Any in (inner, *get_args(inner)):
            # Pydantic can't discriminate a union that has `Any` in place of its rows.
            metadata = tuple(each for each in metadata if getattr(each, "discriminator", None) is None)
        return Annotated[(inner, *metadata)] if metadata else inner
    if origin in (Union, UnionType):
        return reduce(or_, (shallow_type(each) for each in arguments if each is not msgspec.UnsetType))
    return origin[tuple(map(shallow_type, arguments))] if arguments and origin not in (Literal, Final) else hint
