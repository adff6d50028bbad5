"""A trial run of an object's hooks in which some fields keep their values, whatever the hooks assign to them.

If another field then gets another value, the hooks compute it from one of those assignments.

Not given:  following a value that a hook passes on in a variable, or in a copy of its input.
Checked by: tests/app/database/rows/test_derived.py
"""

from contextlib import suppress
from types import FunctionType
from typing import Any, Final

from ropewalk.app.database.rows.models.classes import RowClass
from ropewalk.app.database.rows.models.origins import Values, copied
from ropewalk.app.database.rows.models.rules import Rules

_STATE: Final = "(state)"

_LIBRARIES: Final = ("pydantic", "sqlmodel")
"""Their methods need a real row."""


def pinned_run(rules: Rules, values: Values, names: frozenset[str]) -> Values:
    """Return the fields after a run of the hooks in which these are pinned, or none if that fails."""
    row_class, given = rules.row_class, _PinnedInput(copied(values))
    given.pinned = pinned = {name: given[name] for name in names if name in given}

    def initialized(fields: Values) -> Any:
        row_class.post_init(row := _PinnedRow(row_class, fields, pinned))
        return row

    with suppress(Exception):
        row = rules.run_stages(given, dict, initialized, lambda twin, fields: _PinnedRow(twin, fields, pinned))
        return row_class.values(row)
    return {}


class _PinnedInput(dict[str, Any]):
    """The input of a `before` or `wrap` validator."""

    pinned: Values

    def __setitem__(self, name: str, value: Any) -> None:
        super().__setitem__(name, self.pinned.get(name, value))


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
