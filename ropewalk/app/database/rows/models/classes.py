"""One view of Pydantic models, dataclasses and structs: their fields, and instances made without validation.

Pydantic is optional, and is used only if the app has imported it.

Checked by: tests/app/database/rows/test_row_types.py
"""

import dataclasses
import inspect
import sys
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from copy import copy
from functools import cached_property, lru_cache
from operator import is_
from typing import (
    Annotated,
    Any,
    Final,
    ForwardRef,
    Literal,
    TypeVar,
    Union,
    get_args,
    get_origin,
    get_type_hints,
    is_typeddict,
)

import msgspec

from ropewalk.app.database.store.keys import field_names

_PYDANTIC: Final = ("pydantic", "pydantic_core", "pydantic_extra_types", "annotated_types")
_MODEL_LIBRARIES: Final = (*_PYDANTIC, "pydantic_settings", "sqlmodel", "sqlalchemy")
_PYDANTIC_MIN: Final = (2, 14)
_set: Final = object.__setattr__

declared_fields: Final[Callable[[type], tuple[str, ...] | None]] = lru_cache(4096)(field_names)


class RowClass:
    """The class of a row, or of a value with fields inside one. `hint` may have type arguments."""

    def __init__(self, hint: Any) -> None:
        self.hint = hint
        self.cls: Any = get_origin(hint) or hint
        self.is_struct, self.is_model = issubclass(self.cls, msgspec.Struct), hasattr(self.cls, "model_fields")
        self.is_mapped = hasattr(self.cls, "__mapper__")
        self.config = getattr(self.cls, "model_config", None) or getattr(self.cls, "__pydantic_config__", {})
        self.has_extras = self.is_model and self.config.get("extra") == "allow"
        self.hints = hints_of(hint)
        stored = self.cls.__struct_encode_fields__ if self.is_struct else self.hints
        self.stored_names: dict[str, str] = dict(zip(self.hints, stored, strict=True))
        self.has_post_init = bool(
            getattr(self.cls, "__pydantic_post_init__" if self.is_model else "__post_init__", 0)
        )
        self.defers_validators = False
        """True if only storing a row runs its validators: see `mixed_rules`."""

    def values(self, row: Any) -> dict[str, Any]:
        """Return the fields that a row has, by name."""
        values = {name: value for name in self.hints if (value := getattr(row, name, ...)) is not ...}
        return values | (row.__pydantic_extra__ or {}) if self.has_extras else values

    def default(self, name: str, values: dict[str, Any]) -> Any:
        """Return a field's default. Raises ValueError if it has none."""
        if (field := getattr(self.cls, "__pydantic_fields__", {}).get(name)) is not None:
            if not field.is_required():
                return field.get_default(call_default_factory=True, validated_data=values)
        else:
            fields: Any = msgspec.structs.fields(self.cls) if self.is_struct else dataclasses.fields(self.cls)
            field = next(each for each in fields if each.name == name)
            missing = msgspec.NODEFAULT if self.is_struct else dataclasses.MISSING
            if field.default_factory is not missing:
                return field.default_factory()
            if field.default is not missing:
                return field.default
            if not getattr(field, "init", True):
                return ...
        raise ValueError(f"Object missing required field `{name}`")

    def build(self, values: dict[str, Any]) -> Any:
        """Return an instance with these fields, and run none of the user's code."""
        row = self._blank()
        if self.is_model:
            _set(row, "__pydantic_fields_set__", set(values))
            if not self.cls.__pydantic_root_model__:
                _set(row, "__pydantic_extra__", {} if self.has_extras else None)
                _set(row, "__pydantic_private__", None)
        self.assign(row, values)
        return row

    def model_reader(self, decode: Callable[[bytes], msgspec.Struct]) -> Callable[[bytes], Any]:
        """Return a function that does as `build` for an ordinary model, with all fields of a decoded struct."""
        cls, names, new, as_dict = self.cls, set(self.hints), object.__new__, msgspec.structs.asdict
        slots = vars(sys.modules["pydantic"].BaseModel)
        set_fields_set, set_extra, set_private = (
            slots[f"__pydantic_{name}__"].__set__ for name in ("fields_set", "extra", "private")
        )

        def read(json: bytes) -> Any:
            _set(row := new(cls), "__dict__", as_dict(decode(json)))
            set_fields_set(row, names.copy())
            set_extra(row, None)
            set_private(row, None)
            return row

        return read

    def assign(self, row: Any, values: dict[str, Any]) -> None:
        """Set fields without validation, even in a frozen row."""
        if self.has_extras:
            for name, value in values.items():
                (vars(row) if name in self.hints else row.__pydantic_extra__)[name] = value
        elif self.is_model:
            vars(row).update(values)
        else:
            assign: Any = msgspec.structs.force_setattr if self.is_struct else _set
            for name, value in values.items():
                assign(row, name, value)

    def copy_attributes(self, source: Any, row: Any) -> None:
        """Give a row the attributes of another that are not fields."""
        if private := getattr(source, "__pydantic_private__", None):
            _set(row, "__pydantic_private__", dict(private))
        for name, value in getattr(source, "__dict__", {}).items():
            if name not in self.hints and name != "_sa_instance_state":
                vars(row)[name] = value

    @cached_property
    def cached_properties(self) -> list[str]:
        """The names under which an instance caches the results of its methods."""
        members = {name: each for cls in reversed(self.cls.__mro__) for name, each in vars(cls).items()}
        names = [name for name, each in members.items() if isinstance(each, cached_property)]
        return [name for name in names if name not in self.hints] if self.cls.__dictoffset__ else []

    def initialized(self, values: dict[str, Any]) -> Any:
        """Return an instance on which `__post_init__` or `model_post_init` has run."""
        row = self.build(values)
        self.post_init(row)
        return row

    def post_init(self, row: Any) -> None:
        """Run `__post_init__` or `model_post_init`, if the class has one."""
        if self.has_post_init and self.is_model:
            row.model_post_init(None)
        elif self.has_post_init:
            row.__post_init__(*self.init_variables)

    @cached_property
    def is_assignable(self) -> bool:
        """True for a dataclass or struct that is not frozen."""
        options = getattr(self.cls, "__struct_config__" if self.is_struct else "__dataclass_params__", None)
        return not (self.is_model or options is None or options.frozen)

    @cached_property
    def post_init_fields(self) -> set[str]:
        """The fields of a dataclass with `init=False` and no default. Only the post-init gives them a first value."""
        fields = dataclasses.fields(self.cls) if dataclasses.is_dataclass(self.cls) else ()
        missing = dataclasses.MISSING
        return {each.name for each in fields if not each.init and each.default is each.default_factory is missing}

    @cached_property
    def init_variables(self) -> list[Any]:
        """The defaults of a dataclass's `InitVar`s."""
        fields = getattr(self.cls, "__dataclass_fields__", {})
        return [
            each.default for name, each in fields.items() if name not in self.hints and "InitVar" in str(each.type)
        ]

    @cached_property
    def _blank(self) -> Callable[[], Any]:
        cls = self.cls
        if self.is_mapped:
            cls.__mapper__.registry.configure()
            return lambda: cls.__mapper__.class_manager.new_instance()
        if not self.is_struct:
            return lambda: object.__new__(cls)
        # Every constructor of a struct runs `__post_init__`. Copying one doesn't.
        quiet = type(cls)("_Blank", (cls,), {"__post_init__": lambda _: None}) if self.has_post_init else cls
        blank = quiet(**dict.fromkeys(self.hints))
        vars(object)["__class__"].__set__(blank, cls)
        return lambda: copy(blank)


def has_fields(cls: Any) -> bool:
    """Return True for the class of a model, dataclass or struct."""
    return isinstance(cls, type) and declared_fields(cls) is not None


def own_constructors(cls: Any) -> list[Any]:
    """Return the `__init__` methods that the user has written for a model, from the subclass upwards."""
    found = []
    for each in cls.__mro__ if hasattr(cls, "model_fields") else ():
        if (init := vars(each).get("__init__")) is not None:
            # SQLAlchemy gives every mapped class a generated one.
            init = inspect.unwrap(getattr(init, "_sa_original_init", init))
            if not inspect.isfunction(init) or init.__module__.partition(".")[0] in _MODEL_LIBRARIES:
                break
            found.append(init)
    return found


def hints_of(hint: Any) -> dict[str, Any]:
    """Return the types of a class's fields, with its type arguments filled in. Raises TypeError."""
    cls = get_origin(hint) or hint
    if hasattr(cls, "model_fields"):
        if not cls.__pydantic_complete__:
            cls.model_rebuild(raise_errors=False)
        return {name: field.annotation for name, field in cls.model_fields.items()}
    hints = type_hints(cls)
    arguments = dict(zip(getattr(cls, "__parameters__", ()), get_args(hint), strict=False))
    names = field_names(cls) if has_fields(cls) else getattr(cls, "_fields", hints)
    return {name: substituted(hints.get(name, Any), arguments) for name in names or ()}


def type_hints(cls: type, *, include_extras: bool = True) -> dict[str, Any]:
    """Do as `get_type_hints` does, and raise TypeError for an undefined name. In a dataclass, only fields count."""
    try:
        return get_type_hints(cls, include_extras=include_extras)
    except NameError as error:
        undefined = error.name
        if dataclasses.is_dataclass(cls):
            # A `ClassVar` may name a type that is imported under `TYPE_CHECKING`.
            hints = get_type_hints(cls, include_extras=include_extras, format=Format.FORWARDREF)
            hints = {each.name: hints[each.name] for each in dataclasses.fields(cls)}
            if (undefined := next(_undefined_in(hints.values()), None)) is None:
                return hints
        raise TypeError(f"in the fields of {cls.__name__}, name {undefined!r} is not defined") from error


def has_undefined_names(cls: type) -> bool:
    """Return True for a dataclass that msgspec can't decode, since it evaluates the `ClassVar`s too."""
    try:
        if dataclasses.is_dataclass(cls):
            get_type_hints(cls)
    except NameError:
        return True
    return False


def _undefined_in(hints: Iterable[Any]) -> Iterator[str]:
    for each in hints:
        yield from [each.__forward_arg__] if isinstance(each, ForwardRef) else _undefined_in(get_args(each))


def substituted(hint: Any, arguments: dict[Any, Any]) -> Any:
    """Return a type with its variables replaced."""
    if isinstance(hint, TypeVar):
        return arguments.get(hint, hint)
    if arguments and get_origin(hint) and (variables := getattr(hint, "__parameters__", ())):
        return hint[tuple(arguments.get(each, each) for each in variables)]
    return hint


def without_aliases(hint: Any, inside: tuple[Any, ...] = ()) -> Any:
    """Return a type with the value of each `type` statement's alias. Inside itself, an alias becomes `Any`.

    So does a quoted name in an alias, as in Pydantic's `JsonValue`, since only the alias's module can resolve it.
    """
    origin, arguments = get_origin(hint), get_args(hint)
    if inside and isinstance(hint, str | ForwardRef):
        return Any
    if type(alias := origin or hint).__name__ == "TypeAliasType":
        if alias in inside:
            return Any
        given = dict(zip(alias.__type_params__, (without_aliases(each, inside) for each in arguments), strict=False))
        return without_aliases(substituted(alias.__value__, given), (*inside, alias))
    # The other arguments are values.
    types = {Literal: 0, Annotated: 1}.get(origin, len(arguments))
    inner = (*(without_aliases(each, inside) for each in arguments[:types]), *arguments[types:])
    return (
        hint if origin is None or all(map(is_, inner, arguments)) else origin[inner[0] if len(inner) == 1 else inner]
    )


def needs_pydantic(hint: Any) -> bool:
    """Return True if Pydantic validates a type, and False if msgspec does."""
    found = list(parts(hint, []))
    has_struct = any(isinstance(each, type) and issubclass(each, msgspec.Struct) for each in found)
    return not has_struct and any(map(is_pydantic, found))


def parts(hint: Any, seen: list[Any]) -> Iterator[Any]:
    """Yield a type and all that it is made of, except the fields of Pydantic models."""
    if hint is Union or any(hint is each for each in seen):
        return
    seen.append(hint)
    yield hint
    inner = list(get_args(hint))
    if not isinstance(hint, type):
        inner += [getattr(hint, name) for name in ("__origin__", "__value__", "__supertype__") if hasattr(hint, name)]
    elif (has_fields(hint) or is_typeddict(hint)) and not hasattr(hint, "model_fields"):
        inner += hints_of(hint).values()
    for each in inner:
        yield from parts(each, seen)


def is_pydantic(part: Any) -> bool:
    """Return True for a model, and for one of Pydantic's types or annotations."""
    kind = part if isinstance(part, type) else type(part)
    is_own = hasattr(kind, "__pydantic_validator__") or kind.__module__.partition(".")[0] in _PYDANTIC
    return is_own and "pydantic" in sys.modules


def adapter_of(hint: Any) -> Any:
    """Return Pydantic's TypeAdapter. Raises TypeError if it has none for this type."""
    pydantic = sys.modules["pydantic"]
    with suppress(ValueError):
        if tuple(map(int, pydantic.VERSION.split(".")[:2])) < _PYDANTIC_MIN:
            raise TypeError(f"Pydantic {pydantic.VERSION} is too old. Install 2.14 or newer")
    try:
        adapter = pydantic.TypeAdapter(hint)
        adapter.rebuild()
    except pydantic.PydanticSchemaGenerationError as error:
        # Pydantic would advise `arbitrary_types_allowed`, which gives a class no JSON.
        reason = str(error).partition(". Set `arbitrary_types_allowed")[0]
        raise TypeError(f"{reason}, so it has no JSON. Use plain data, a dataclass or a model") from error
    except (pydantic.PydanticUserError, pydantic.PydanticUndefinedAnnotation) as error:
        raise TypeError(str(error).partition("\n")[0]) from error
    return adapter
