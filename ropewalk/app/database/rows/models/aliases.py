"""A row's fields as the input of a `before` or `wrap` model validator, in a class with aliases.

The input has the keys that the class's constructor takes: aliases, unless it accepts the fields' names too. A lookup
finds a field by either. A field whose alias is a path keeps its name, since the rest of that structure is not stored.

Checked by: tests/app/database/rows/test_derived.py
"""

from collections.abc import Mapping
from typing import Any, Self


class Aliases:
    """The spellings of the `fields` of a core schema. A class `takes_names` if it accepts them beside the aliases."""

    def __init__(self, fields: Mapping[str, Any], *, takes_names: bool) -> None:
        self.keys: dict[str, str] = {}
        """The key in the input of each field that has two spellings."""
        self._others: dict[str, str] = {}
        for name, field in fields.items():
            choices = _choices(field.get("validation_alias"))
            # A later choice may be an earlier format, which a validator converts.
            if choices and choices[0] not in (*fields, *self.keys.values(), *self._others):
                key, other = (name, choices[0]) if takes_names or name in choices else (choices[0], name)
                self.keys[name], self._others[other] = key, key
        self._names = {key: name for name, key in self.keys.items()}

    def as_input(self, values: Mapping[str, Any]) -> dict[str, Any]:
        """Return the input for fields that are given by name."""
        data = Input({self.keys.get(name, name): each for name, each in values.items()})
        data.others = self._others
        if isinstance(values, Input):
            data.pinned = self.as_input(values.pinned)
        return data

    def by_name(self, data: Any) -> Any:
        """Return a validator's result with the fields' names. A spelling that it has added wins."""
        if not isinstance(data, dict):
            return data
        fields = {key: each for key, each in data.items() if key not in self._others}
        fields |= {self._others[key]: each for key, each in data.items() if key in self._others}
        return {self._names.get(key, key): each for key, each in fields.items()}


def _choices(alias: str | list[Any] | None) -> list[str]:
    """Return a field's validation aliases, except paths."""
    if not isinstance(alias, list):
        return [alias] if alias else []
    return [path[0] for path in (alias if isinstance(alias[0], list) else [alias]) if len(path) == 1]


class Input(dict[str, Any]):
    """A dict in which `others` are further spellings of keys, and an assignment to a `pinned` key has no effect."""

    others: Mapping[str, str] = {}
    pinned: Mapping[str, Any] = {}

    def __contains__(self, key: Any) -> bool:
        return super().__contains__(self.others.get(key, key))

    def __getitem__(self, key: str) -> Any:
        return super().__getitem__(self.others.get(key, key))

    def __setitem__(self, key: str, value: Any) -> None:
        key = self.others.get(key, key)
        super().__setitem__(key, self.pinned.get(key, value))

    def __delitem__(self, key: str) -> None:
        super().__delitem__(self.others.get(key, key))

    def __ior__(self, other: Any) -> Self:  # type: ignore[override, misc]
        self.update(other)
        return self

    def update(self, other: Any = (), /, **fields: Any) -> None:
        for key, value in dict(other, **fields).items():
            self[key] = value

    def get(self, key: str, default: Any = None) -> Any:
        return super().get(self.others.get(key, key), default)

    def pop(self, key: str, *default: Any) -> Any:
        return super().pop(self.others.get(key, key), *default)

    def setdefault(self, key: str, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def copy(self) -> Self:
        data = type(self)(self)
        data.others, data.pinned = self.others, self.pinned
        return data
