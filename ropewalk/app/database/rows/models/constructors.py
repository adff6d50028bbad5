"""A model's own `__init__` as a check of changed objects that no `derived=` covers.

It runs on a copy, where `super().__init__` only sets the fields, so no validator sees a value twice. It can refuse a
change, and it restores the private attributes of a decoded object. Its assignments to fields are discarded.

Checked by: tests/app/database/rows/test_undeclared_hooks.py
"""

from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, Final

from ropewalk.app.database.rows.models.classes import RowClass, own_constructors
from ropewalk.app.database.rows.models.ignored import warn_once
from ropewalk.app.database.rows.models.origins import Values, copied, untracked
from ropewalk.app.database.rows.models.rules import PydanticRules, Rules
from ropewalk.core.signatures import signature_of

_WRONG_INPUT: Final = (TypeError, AttributeError, LookupError)
"""The errors of a constructor that expects other arguments than a row's fields."""

_Keywords = dict[str, str]
"""The keyword under which each field is passed."""


def constructed(rules: Rules, values: Values, before: Values | None = None) -> Any:
    """Return the result of a model's own `__init__`, or None if it has none that takes the fields.

    Raises what `__init__` raises. `before` has the fields before a change.
    """
    if rules.constructors and isinstance(rules, PydanticRules):
        return _Constructor(rules.row_class, rules.run_after_hooks).check(values, before)
    return None


class _Constructor:
    """The `__init__` of a model. `derive` runs the class's other hooks on an instance."""

    def __init__(self, row_class: RowClass, derive: Callable[[Any], None]) -> None:
        self._row_class, self._derive = row_class, derive

    def check(self, values: Values, before: Values | None) -> Any:
        for keywords in _conventions(self._row_class.cls):
            try:
                return self._call(values, keywords)
            except AssertionError as error:
                raise ValueError(f"Assertion failed, {error}") from error
            except _WRONG_INPUT:
                if before is not None and self._takes(before, keywords):
                    raise
        warn_once(
            f"`__init__` of {self._row_class.cls.__name__} can't be called with a row's fields, so it runs only "
            "where you call it. Put the rules for changed rows in a model validator."
        )
        return None

    def _takes(self, values: Values, keywords: _Keywords) -> bool:
        with suppress(Exception):
            try:
                self._call(values, keywords)
            except _WRONG_INPUT:
                return False
        return True

    def _call(self, values: Values, keywords: _Keywords) -> Any:
        row_class = self._row_class
        if row_class.has_extras and len(keywords) == len(row_class.hints):
            keywords = {name: name for name in values} | keywords
        arguments = {keywords[name]: each for name, each in copied(values).items() if name in keywords}
        if row_class.is_mapped:
            # SQLModel's tables run no validators anyway.
            return untracked(row_class.cls, **arguments)

        def set_fields(_: Any, *, self_instance: Any) -> Any:
            vars(row).pop("__pydantic_validator__", None)
            row_class.assign(row, copied(values))
            with suppress(Exception):
                row_class.post_init(row)
                self._derive(row)
            row_class.assign(row, copied(values))
            return self_instance

        row = row_class.build({})
        # `BaseModel.__init__` looks up its validator on the instance.
        vars(row)["__pydantic_validator__"] = SimpleNamespace(validate_python=set_fields)
        untracked(row.__init__, **arguments)
        return row


@lru_cache(1_024)
def _conventions(cls: Any) -> list[_Keywords]:
    """Return the ways to pass a row: by name or alias, and then without the fields that `__init__` may supply."""
    functions = own_constructors(cls)
    parameters = signature_of(functions[0]).parameters
    takes_all = any(each.kind is each.VAR_KEYWORD for each in parameters.values())
    # As in `super().__init__(created=now(), **fields)`.
    constants = [each for function in functions for each in function.__code__.co_consts]
    named = {one for each in constants for one in (each if type(each) is tuple else [each])} - parameters.keys()
    by_name = {name: name for name in cls.model_fields}
    by_alias = {name: field.alias or name for name, field in cls.model_fields.items()}
    return [
        {name: key for name, key in keywords.items() if key not in omitted and (takes_all or key in parameters)}
        for omitted in (set(), named)
        for keywords in (by_name, by_alias)
    ]
