"""A trial run of an object's hooks in which some fields keep their values, whatever the hooks assign to them.

If another field then gets another value, the hooks compute it from one of those assignments.

Not given:  following a value that a hook passes on in a variable or in a new dict, or mixes with a time.
Checked by: tests/app/database/rows/test_derived.py
"""

from contextlib import suppress
from functools import lru_cache, partialmethod
from types import FunctionType
from typing import Any, Final

from ropewalk.app.database.rows.models.aliases import Input
from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.rows.models.origins import Values, copied
from ropewalk.app.database.rows.models.rules import Rules, Stage

_STATE: Final = "(state)"
_CLASS: Final = "(class)"

_LIBRARIES: Final = ("pydantic", "sqlmodel")
"""Their methods need a real row."""

_SPECIAL_METHODS: Final = "iter len bool contains getitem str repr format eq lt hash"


def pinned_run(rules: Rules, values: Values, names: frozenset[str], validate: Stage) -> Values | None:
    """Return the fields after a run of the hooks in which these are pinned, or None if that fails.

    `validate` stands for the field validators.
    """
    row_class, given = rules.row_class, Input(copied(values))
    given.pinned = pinned = {name: given[name] for name in names if name in given}

    def proxy(of: RowClass, fields: Values) -> Any:
        return _proxy_class(of.cls)(of, fields, pinned)

    def initialized(fields: Values) -> Any:
        row_class.post_init(row := proxy(row_class, fields))
        return row

    with suppress(Exception):
        return row_class.values(rules.run_stages(given, validate, initialized, proxy))
    return None


@lru_cache(maxsize=256)
def _proxy_class(cls: type) -> type:
    names = [f"__{each}__" for each in _SPECIAL_METHODS.split()]
    methods = {name: partialmethod(_forward, name) for name in names if getattr(cls, name, None)}
    return _ProxyType(cls.__name__, (_PinnedRow,), {_CLASS: cls, **methods})


def _forward(proxy: object, name: str, *arguments: Any) -> Any:
    return getattr(proxy, name)(*arguments)


class _ProxyType(type):
    """Gives `type(self)` the attributes of the row's class, as `dataclasses.asdict` needs."""

    def __getattr__(cls, name: str) -> Any:
        return getattr(vars(cls)[_CLASS], name)


class _PinnedRow:
    """A proxy for a new row, which restores the pinned fields before each read."""

    def __init__(self, row_class: RowClass, fields: Values, pinned: Values) -> None:
        object.__setattr__(self, _STATE, (row_class, row_class.build(fields), pinned))

    def __setattr__(self, name: str, value: Any) -> None:
        setattr(object.__getattribute__(self, _STATE)[1], name, value)

    def __getattribute__(self, name: str) -> Any:
        own = object.__getattribute__(self, "__dict__")
        row_class, row, pinned = own[_STATE]
        # The hooks of a frozen class assign with `object.__setattr__`.
        for each in own.keys() - {_STATE}:
            object.__setattr__(row, each, own.pop(each))
        row_class.assign(row, pinned)
        owner = next((each for each in type(row).__mro__ if name in vars(each)), None)
        is_users = owner is not None and owner.__module__.partition(".")[0] not in _LIBRARIES
        if is_users and isinstance(member := vars(owner)[name], FunctionType | property):
            return member.__get__(self)
        return getattr(row, name)
