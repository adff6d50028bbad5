"""Which values of an object have been validated. Nothing in a value tells a password from its hash.

A command notes an object's fields when it reads, receives or constructs it, and later compares. A model also carries
the names of the fields that bypassed its validators. For both, `watch` wraps methods of classes with validators.

Checked by: tests/app/database/rows/test_row_types.py
"""

import dataclasses
import inspect
import sys
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from contextvars import ContextVar
from copy import copy, deepcopy
from enum import Enum, auto
from functools import wraps
from typing import Any, Final, NamedTuple
from weakref import WeakKeyDictionary, WeakSet

import msgspec

from ropewalk.app.database.rows.models.classes import (
    RowClass,
    declared_fields,
    has_fields,
    is_pydantic,
    own_constructors,
)
from ropewalk.app.database.rows.models.forms import SCALARS, contents, same

Values = dict[str, Any]


class Seen(Enum):
    """The moment at which an object's fields were noted."""

    LATE = auto()
    """At some time after it was made."""
    CONSTRUCTED = auto()
    UNVALIDATED = auto()
    """After a plain dataclass's constructor, which runs none of Pydantic's validators."""
    IN_HOOK = auto()
    """At the last assignment of a struct's hook."""
    DECODED = auto()
    """When a repair made it, without any hook."""
    UPGRADED = auto()


class Origin(NamedTuple):
    """The fields of an object when a command read it (`is_valid`) or first saw it. `owner` keeps its id in use.

    The validators of the `raw` fields have not run, and those of the `validated` ones have. `constructed` has the
    fields as its constructor left them, if `values` differ.
    """

    owner: Any
    values: Values
    is_valid: bool
    raw: Collection[str] = ()
    validated: Collection[str] = ()
    seen: Seen = Seen.LATE
    constructed: Values | None = None


Origins = dict[int | tuple[object, ...], Origin]
"""Origins by the id of their object. `was_read` and `predecessor_of` use tuples as keys."""

TRACKED: Final[ContextVar[Origins | None]] = ContextVar("ropewalk_origins", default=None)
"""The origins of the running command."""

_WATCHED: Final[WeakSet[type]] = WeakSet()
_DEFERRING: Final[WeakSet[type]] = WeakSet()
_CUSTOM_FIELDS: Final[WeakKeyDictionary[type, set[str]]] = WeakKeyDictionary()
"""The classes with validators or hooks, each with the fields that have their own."""


class Marks(set[str]):
    """A model's `model_fields_set`, with notes that copies keep too.

    `bypassed` has the fields that were set without validation, with their values before. `assigned` has the results
    of `validate_assignment`, and `side_effects` the other fields that it changed, before and after. If the model
    `is_raw`, no validator has seen it, and `constructed` has the result of its `model_post_init`.
    """

    bypassed: Mapping[str, Any] = {}
    assigned: Mapping[str, Any] = {}
    side_effects: Mapping[str, tuple[Any, Any]] = {}
    constructed: Mapping[str, Any] = {}
    is_raw = False


_NO_MARKS: Final = Marks()


def marks_of(row: Any) -> Marks:
    """Return the notes on a model, or empty ones."""
    fields = getattr(row, "__pydantic_fields_set__", None)
    return fields if type(fields) is Marks else _NO_MARKS


def mark(model: Any, **notes: Any) -> None:
    """Set attributes of a model's `Marks`."""
    marks = Marks(model.__pydantic_fields_set__)
    vars(marks).update(vars(marks_of(model)), **notes)
    object.__setattr__(model, "__pydantic_fields_set__", marks)


def note_validated(row: Any) -> None:
    """Note that all fields of a model are valid."""
    vars(marks_of(row)).clear()


def remember(row: Any, origins: Origins, *, is_valid: bool = False, seen: Seen = Seen.LATE) -> None:
    """Note the present fields of an object and of those nested in it, unless earlier ones are known."""
    values = _values(row)
    if type(row) in _CUSTOM_FIELDS and (is_valid or id(row) not in origins):
        origins[id(row)] = Origin(row, copied(values), is_valid, seen=seen)
        if is_valid and type(row) in _DEFERRING:
            _note_read(row, origins)
    elif (origin := origins.get(id(row))) and origin.seen is Seen.IN_HOOK and same(origin.values, values):
        origins[id(row)] = origin._replace(seen=Seen.CONSTRUCTED)
    for value in values.values():
        if type(value) not in SCALARS:
            for each in nested_rows(value):
                is_made_here = seen is not Seen.LATE and not isinstance(each, msgspec.Struct)
                remember(each, origins, is_valid=is_valid, seen=Seen.CONSTRUCTED if is_made_here else Seen.LATE)


def remember_argument(row: Any, origins: Origins) -> None:
    """Do as `remember` does for an object that its library has validated."""
    remember(row, origins)
    for each in all_rows(row):
        if id(each) in origins:
            origins[id(each)] = origins[id(each)]._replace(seen=Seen.CONSTRUCTED)
        _note_given(each, origins)


def _note_given(row: Any, origins: Origins) -> None:
    """Note that a dataclass's fields are validated, except those that may have their default."""
    if id(row) in origins and dataclasses.is_dataclass(row):
        given = {
            each.name
            for each in dataclasses.fields(row)
            if each.init
            and each.default_factory is dataclasses.MISSING
            and getattr(row, each.name) is not each.default
        }
        origins[id(row)] = origins[id(row)]._replace(validated=given)


def _note_read(row: Any, origins: Origins) -> None:
    for name in _CUSTOM_FIELDS[type(row)]:
        for each in items_in([getattr(row, name)]):
            origins[type(row), name, id(each)] = Origin(None, {name: copy_of(each)}, True)


def was_read(row: Any, name: str, value: Any, origins: Origins) -> bool:
    """Return True if the command has read this very object in the same field of any row of a deferring class."""
    origin = origins.get((type(row), name, id(value)))
    return origin is not None and same(origin.values[name], value)


def note_replacement(row: Any, before: Any, origins: Origins) -> None:
    """Note that a row takes the place of another, so that it shares that one's valid values."""
    for new, old in _pairs(row, before) if _DEFERRING else ():
        origin = origins.get(id(old))
        valid = origin.values if origin and origin.is_valid else predecessor_of(old, origins)
        origins["predecessor", id(new)] = Origin(new, valid, True)


def note_restored(value: Any, origins: Origins) -> None:
    """Note that the validators have seen all of a `Stored[…]` argument."""
    for row in all_rows(value) if _DEFERRING else ():
        if type(row) in _DEFERRING:
            origins["predecessor", id(row)] = Origin(row, copied(_values(row)), True)
            _note_read(row, origins)


def predecessor_of(row: Any, origins: Origins) -> Values:
    """Return the valid fields of the row that one of a deferring class replaces, if any."""
    origin = origins.get(("predecessor", id(row)))
    return origin.values if origin else {}


def _pairs(row: Any, before: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the objects of deferring classes in a row, each with its counterpart in an earlier version."""
    if type(row) is type(before):
        if type(row) in _DEFERRING:
            yield row, before
        for name, value in _values(row).items():
            for pair in _matched(value, getattr(before, name, None)):
                yield from _pairs(*pair)


def _matched(value: Any, before: Any) -> Iterator[tuple[Any, Any]]:
    """Yield each nested row with an equal earlier one, else with the next that is left, else with None."""
    old, edited = list(nested_rows(before)), []
    for each in nested_rows(value):
        if (at := next((at for at, one in enumerate(old) if same(one, each)), None)) is None:
            edited.append(each)
        else:
            yield each, old.pop(at)
    for each in edited:
        yield each, old.pop(0) if old else None


def remember_edit(row: Any, before: Any, origins: Origins) -> None:
    """Note an object as an edited copy of a valid one, or as all new if `before` has another type."""
    is_update = type(before) is type(row)
    known = _values(before) if is_update else {}
    origins[id(row)] = Origin(row, copied(known), is_update, seen=Seen.DECODED)
    for name, value in _values(row).items():
        for each, old in _matched(value, known.get(name)):
            remember_edit(each, old, origins)


def items_in(value: Any) -> list[Any]:
    """Return all values inside a collection or row, at any depth."""
    return [part for each in contents(value) or () for part in (each, *items_in(each))]


def is_immutable(value: Any) -> bool:
    """Return True for a scalar, and for a tuple, frozenset or frozendict of such values."""
    inner = contents(value)
    return inner is None or (isinstance(value, tuple | frozenset | frozendict) and all(map(is_immutable, inner)))


def nested_rows(value: Any) -> Iterator[Any]:
    """Yield the outermost objects with fields in a value."""
    if has_fields(type(value)):
        yield value
    else:
        for each in contents(value) or ():
            if type(each) not in SCALARS:
                yield from nested_rows(each)


def all_rows(value: Any) -> Iterator[Any]:
    """Yield all objects with fields in a value, from the outermost inwards."""
    for row in nested_rows(value):
        yield row
        if not SCALARS.issuperset(map(type, inner := contents(row) or ())):
            yield from all_rows(inner)


def copied(values: Values) -> Values:
    """Return fields that share no collection or object with these."""
    return {name: value if type(value) in SCALARS else copy_of(value) for name, value in values.items()}


def copy_of(value: Any) -> Any:
    """Copy as `deepcopy` does, but without running a struct's `__post_init__` again."""
    # A proxy only claims to be a collection.
    if value.__class__ is not type(value) or (inner := contents(value)) is None:
        return value.copy() if type(value) is bytearray else value
    cls = type(value)
    if has_fields(cls) and not hasattr(cls, "__mapper__"):
        row = untracked(copy, value)
        extras = getattr(row, "__pydantic_extra__", None) or {}
        assign: Any = msgspec.structs.force_setattr if isinstance(row, msgspec.Struct) else object.__setattr__
        for name, each in copied(_values(value)).items():
            if name in extras:
                extras[name] = each
            else:
                assign(row, name, each)
        return row
    if isinstance(value, dict):
        mapping = copy(value)
        dict.update(mapping, copied(value))
        return mapping
    if cls is frozendict:
        return frozendict(copied(value))
    if cls is deque:
        return deque(map(copy_of, inner), value.maxlen)
    if cls in (list, tuple, set, frozenset) or hasattr(cls, "_make"):
        return getattr(cls, "_make", cls)(map(copy_of, inner))
    return untracked(deepcopy, value)


def watch(row_class: RowClass, custom: set[str] | None) -> None:
    """Wrap the methods that construct a class or bypass its validators. `custom` is None if it has none itself."""
    cls = row_class.cls
    if custom is not None:
        _CUSTOM_FIELDS.setdefault(cls, set()).update(custom)
    if row_class.defers_validators:
        _DEFERRING.add(cls)
    if cls in _WATCHED:
        return
    _WATCHED.add(cls)
    if row_class.is_model:
        _wrap(cls, "__init__", _init_table if row_class.is_mapped else _init)
        _wrap(cls, "__setattr__", _assign_to_table if row_class.is_mapped else _assign_to_model)
        _wrap(cls, "model_copy", _copy_model)
        _wrap(cls, "__copy__", _duplicate_model)
        _wrap(cls, "__deepcopy__", _duplicate_model)
        _wrap(cls, "model_construct", _construct_model)
        _wrap(cls, "model_validate", _validate_model)
        _wrap(cls, "model_validate_json", _validate_model)
        return
    if not row_class.is_struct:
        _wrap(cls, "__init__", _init_validating if is_pydantic(cls) else _init_dataclass)
    if row_class.is_assignable:
        _wrap(cls, "__setattr__", _assign)


def _wrap(cls: type, name: str, around: Callable[..., Any]) -> None:
    method = getattr(cls, name)
    if getattr(method, "ropewalk_wrapper", None) is around:
        return
    original = getattr(method, "__func__", method)

    @wraps(original)
    def wrapper(*arguments: Any, **keywords: Any) -> Any:
        return around(original, *arguments, **keywords)

    vars(wrapper)["ropewalk_wrapper"] = around
    setattr(cls, name, wrapper if original is method else classmethod(wrapper))


def untracked(function: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    """Call a function without noting the origins of the objects that it makes."""
    token = TRACKED.set(None)
    try:
        return function(*arguments, **keywords)
    finally:
        TRACKED.reset(token)


def _tracked(row: Any, seen: Seen = Seen.LATE) -> Any:
    if (origins := TRACKED.get()) is not None:
        # An object with a cycle can be used, but not stored.
        with suppress(RecursionError):
            remember(row, origins, seen=seen)
    return row


def _init(init: Callable[..., None], row: Any, /, *arguments: Any, **keywords: Any) -> None:
    untracked(init, row, *arguments, **keywords)
    _tracked(row, Seen.CONSTRUCTED)


def _init_validating(init: Callable[..., None], row: Any, /, *arguments: Any, **keywords: Any) -> None:
    """Construct one of Pydantic's dataclasses."""
    _init(init, row, *arguments, **keywords)
    _note_given(row, TRACKED.get() or {})


def _init_dataclass(init: Callable[..., None], row: Any, /, *arguments: Any, **keywords: Any) -> None:
    """Construct a plain dataclass, which runs no validator in its fields' annotations."""
    untracked(init, row, *arguments, **keywords)
    _tracked(row, Seen.UNVALIDATED)
    if id(row) not in (origins := TRACKED.get() or {}) or not (custom := _CUSTOM_FIELDS.get(type(row))):
        return
    positional = [each.name for each in dataclasses.fields(row) if each.init and not each.kw_only]
    origin = origins[id(row)]._replace(raw=custom & {*positional[: len(arguments)], *keywords})
    caller: Any = inspect.currentframe()
    if (caller := caller.f_back.f_back).f_globals is vars(dataclasses):
        # `dataclasses.replace` also passes the fields that it keeps.
        source = caller.f_locals[caller.f_code.co_varnames[0]]
        known = origins[id(_tracked(source))]
        kept = {name: each for name, each in known.values.items() if name in custom}
        validated = custom if known.is_valid else known.validated
        origin = origin._replace(
            values=origin.values | kept, raw=known.raw, validated=validated, constructed=origin.values
        )
    origins[id(row)] = origin


def _init_table(init: Callable[..., None], model: Any, /, *arguments: Any, **keywords: Any) -> None:
    """Construct one of SQLModel's tables, which runs no validator."""
    untracked(init, model, *arguments, **keywords)
    _mark_raw(model)


def _construct_model(construct: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    model = construct(*arguments, **keywords)
    _mark_raw(model)
    return model


def _mark_raw(model: Any) -> None:
    if not (hasattr(model, "__mapper__") and model.model_config.get("validate_assignment")):
        mark(model, bypassed=dict.fromkeys(model.__pydantic_fields_set__), is_raw=True)
        if model.__pydantic_post_init__:
            with suppress(RecursionError):
                mark(model, constructed=copied(_values(model)))


def _validate_model(validate: Callable[..., Any], /, *arguments: Any, **keywords: Any) -> Any:
    model = untracked(validate, *arguments, **keywords)
    if hasattr(model, "__mapper__") and validate.__name__ == "model_validate":
        note_validated(model)
    return _tracked(model, Seen.CONSTRUCTED)


def _copy_model(model_copy: Callable[..., Any], model: Any, /, **options: Any) -> Any:
    new, old = model_copy(model, **options), vars(model)
    changed = {key: old.get(key) for key, each in (options.get("update") or {}).items() if each != old.get(key)}
    mark(new, bypassed={**changed, **marks_of(model).bypassed})
    return new


def _duplicate_model(duplicate: Callable[..., Any], model: Any, /, *arguments: Any, **keywords: Any) -> Any:
    new = duplicate(model, *arguments, **keywords)
    if (origins := TRACKED.get()) is not None and id(model) in origins:
        origins[id(new)] = origins[id(model)]._replace(owner=new)
    return _tracked(new)


def _assign_to_table(assign: Callable[..., None], model: Any, name: str, value: Any) -> None:
    # Pydantic replaces `__dict__` before it runs the hooks, and SQLModel's method fails without its state.
    if "_sa_instance_state" not in vars(model) and name in (declared_fields(type(model)) or ()):
        assign = sys.modules["pydantic"].BaseModel.__setattr__
    _assign_to_model(assign, model, name, value)


def _assign_to_model(assign: Callable[..., None], model: Any, name: str, value: Any) -> None:
    before, origins = vars(model).get(name, value), TRACKED.get()
    is_stored = origins is not None and id(model) in origins and origins[id(model)].is_valid
    validates = model.model_config.get("validate_assignment")
    if validates and model.__pydantic_decorators__.model_validators and not _is_in_hook(type(model)):
        _assign_with_hooks(assign, model, name, value)
    else:
        assign(model, name, value)
    if validates:
        if name in vars(model) and name in (declared_fields(type(model)) or ()):
            mark(model, assigned={**marks_of(model).assigned, **copied({name: vars(model)[name]})})
    elif not is_stored and not same(before, value) and not _is_in_hook(type(model)):
        mark(model, bypassed={name: before, **marks_of(model).bypassed})


def _assign_with_hooks(assign: Callable[..., None], model: Any, name: str, value: Any) -> None:
    """Assign to a model whose validators run at once, and note what they assign to its other fields."""
    before, effects = dict(vars(model)), dict(marks_of(model).side_effects)
    assign(model, name, value)
    for other in before.keys() & {*(declared_fields(type(model)) or ())}:
        if not same(after := vars(model).get(other), before[other]):
            first, last = effects.get(other, (None, ...))
            effects[other] = first if same(last, before[other]) else before[other], copy_of(after)
    if effects:
        mark(model, side_effects={other: each for other, each in effects.items() if other != name})


def _assign(assign: Callable[..., None], row: Any, name: str, value: Any) -> None:
    origins = TRACKED.get()
    # `copy` fills the slots of a blank object by assignment.
    if origins is None or (id(row) in origins and origins[id(row)].is_valid) or not hasattr(row, name):
        assign(row, name, value)
    elif _is_in_hook(type(row)):
        # A struct's constructor can't be wrapped.
        assign(row, name, value)
        origins.pop(id(row), None)
        _tracked(row, Seen.IN_HOOK)
    else:
        if id(row) not in origins:
            _tracked(row)
        assign(row, name, value)


def _is_in_hook(cls: Any) -> bool:
    """Return True if a hook of the class is running. Its assignments are results of validation."""
    if not hasattr(cls, "__pydantic_post_init__"):
        hooks = [cls.__post_init__] if hasattr(cls, "__post_init__") else []
    else:
        hooks = [each.func for each in cls.__pydantic_decorators__.model_validators.values()]
        hooks += [cls.model_post_init] if cls.__pydantic_post_init__ else []
        hooks += [] if hasattr(cls, "__mapper__") else own_constructors(cls)
    codes = {id(getattr(inspect.unwrap(each), "__code__", None)) for each in hooks}
    frame = inspect.currentframe() if codes else None
    while frame is not None and id(frame.f_code) not in codes:
        frame = frame.f_back
    return frame is not None


def _values(row: Any) -> Values:
    names = declared_fields(type(row)) or ()
    values = {name: value for name in names if (value := getattr(row, name, ...)) is not ...}
    return values | extras if (extras := getattr(row, "__pydantic_extra__", None)) else values
