"""The meaning of a row that release 0.3.0 stored. That release ran all validators and hooks at each read.

    they give, for a stored value                      it is read as       the row may be rewritten
    that value, or another one at each read            it is stored        yes
    a value that they then keep, as in a conversion    their result        yes
    a value that they change again, as in a hash       it is stored        no
    a value that may come from the clock               it is stored        no
    an error                                           it is stored        no

A ciphertext is never read as a value.

Checked by: tests/app/database/rows/test_earlier_rows.py
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import lru_cache
from inspect import isfunction
from typing import Any, Final, NamedTuple

from ropewalk.app.database.rows.functions.behaviors import behavior_of
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.models.origins import Values
from ropewalk.app.database.rows.models.rules import Rules
from ropewalk.app.database.rows.serialization.encodings import FieldEncodings


class Difference(NamedTuple):
    """A field that the validators don't leave as it is stored. Without a `name`, a hook refuses the row."""

    rules: Rules
    name: str
    is_conversion: bool
    code: list[Any]
    """The validators or hooks that make the difference."""


DIFFERENCES: Final[ContextVar[list[Difference] | None]] = ContextVar("ropewalk_legacy_differences", default=None)
"""A list that collects the differences of the rows that are read."""

CONVERTS: Final = ContextVar("ropewalk_converts_legacy_row", default=True)
"""False while a row is read with the values that it was indexed by."""

_CLOCKS: Final = frozenset(("now", "utcnow", "today", "time", "time_ns", "gmtime", "localtime"))


@contextmanager
def collected_differences() -> Iterator[list[Difference]]:
    """Collect what validators do to the rows of release 0.3.0 that are read meanwhile."""
    differences: list[Difference] = []
    token = DIFFERENCES.set(differences)
    try:
        yield differences
    finally:
        DIFFERENCES.reset(token)


def legacy_values(
    rules: Rules, encodings: FieldEncodings, data: Any, stored: Values, *, kept: Collection[str]
) -> Values:
    """Return the fields of JSON data, whose reading without validators is `stored`. Raises EncodingError.

    The `kept` fields are decrypted, but not converted.
    """
    library, values = encodings.serializers, dict(stored)
    differences = found if (found := DIFFERENCES.get()) is not None else []

    def by_field(data: Any) -> Values:
        read = {name: each for name, each in stored.items() if name not in rules.custom}
        data = {"root": data} if getattr(rules.row_class.cls, "__pydantic_root_model__", False) else data
        for name in rules.custom:
            with suppress(Exception):
                read[name] = rules.parse(name, data[name]) if name in data else stored[name]
        return read

    load: Callable[[Any], Values] = library.load
    if not (read := _attempt(load, data)):
        load, read = by_field, by_field(data)
        refused = sorted(stored.keys() - read.keys())
        differences += [
            Difference(rules, name, False, _validators(rules, name) or _hooks(rules)) for name in refused or [""]
        ]
        for name, serialized in library.hidden(stored, {}).items() if library.paired else ():
            # A mask is its own serialized form.
            is_unread = same(read.get(name, stored[name]), stored[name])
            if is_unread and name not in kept and serialized not in (..., stored[name]):
                raise encodings.undecodable(name, "the validators refuse the row")
    names = [name for name, each in read.items() if not same(each, stored.get(name, each))]
    hidden = library.hidden(stored | read, {}) if library.paired else {}
    for name in sorted(hidden.keys() - names) if type(data) is dict else ():
        # It is from before the serializer, or a validator lets a ciphertext of another key pass.
        if hidden[name] != stored[name] == data.get(name) and encodings.is_reversible(name, stored, hidden[name]):
            differences.append(Difference(rules, name, False, _validators(rules, name) or _hooks(rules)))
    if not names:
        return values
    again, twice = _attempt(load, data), _attempt(lambda each: load(library.dump(each)), stored | read)
    for name in names:
        if same(again.get(name, ...), read[name]):
            is_stable = same(twice.get(name, ...), read[name])
            is_decrypted = hidden.get(name, ...) is not ... and (
                is_stable or encodings.is_reversible(name, stored | read, hidden[name])
            )
            is_by_hook = same(by_field(data).get(name, ...), stored[name])
            code = _hooks(rules) if is_by_hook else _validators(rules, name)
            may_be_time = any(map(str.isdigit, str(read[name]))) and _reads_clock(*filter(isfunction, code))
            is_conversion = is_stable and name not in kept and not may_be_time
            if is_decrypted or (is_conversion and CONVERTS.get()):
                values[name] = read[name]
            # A nested class reports its own fields.
            if not (is_decrypted and is_stable) and code:
                differences.append(Difference(rules, name, is_conversion, code))
    return values


def _validators(rules: Rules, name: str) -> list[Any]:
    return [getattr(each, "__func__", each) for each in rules.validators.get(name, ())]


def _hooks(rules: Rules) -> list[Any]:
    cls = rules.row_class.cls
    decorators = getattr(cls, "__pydantic_decorators__", None)
    kinds = ("model_validators", "root_validators")
    hooks = [each.func for kind in kinds for each in getattr(decorators, kind, {}).values()]
    if rules.row_class.has_post_init:
        hooks.append(cls.model_post_init if rules.row_class.is_model else cls.__post_init__)
    if getattr(cls, "__pydantic_custom_init__", False):
        hooks.append(cls.__init__)
    return [getattr(each, "__func__", each) for each in hooks]


@lru_cache(maxsize=1_024)
def _reads_clock(*functions: Any) -> bool:
    return not _CLOCKS.isdisjoint(behavior_of(functions).words)


def _attempt(function: Callable[[Any], Values], argument: Any) -> Values:
    with suppress(Exception):
        return function(argument)
    return {}
