"""Pydantic's validators in a class that msgspec reads. Pydantic runs them on a dataclass with the same members.

Neither the constructor of such a class nor msgspec runs them. So they are deferred until a row is stored, and a value
is new unless the command has it from a stored row.

Checked by: tests/app/database/rows/test_row_rules.py
"""

import sys
from contextlib import suppress
from dataclasses import make_dataclass
from functools import partial
from typing import Any, Final

import msgspec

from ropewalk.app.database.rows.models.classes import RowClass, is_pydantic
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.models.origins import Origins, Values, copied, items_in, predecessor_of, was_read
from ropewalk.app.database.rows.models.rules import (
    PydanticRules,
    Rules,
    Selection,
    Stage,
    TwinStage,
    Unchanged,
    shallow_type,
)

_SWEEP_MIN: Final = 16

_OWN_REFERENCES: Final = 2
"""References to an object that the app has let go of, while they are counted: its entry's, and the argument."""


def rules_of(row_class: RowClass, in_pydantic: bool) -> Rules:
    """Return the rules of a class that Pydantic or else msgspec reads."""
    if in_pydantic:
        return PydanticRules(row_class)
    plain = Rules(row_class)
    members = {
        name: each
        for cls in reversed(row_class.cls.__mro__)
        for name, each in vars(cls).items()
        if not name.startswith("__") and name not in row_class.hints
    }
    has_decorators = any(is_pydantic(each) and hasattr(each, "decorator_info") for each in members.values())
    if not (plain.foreign or has_decorators):
        return plain
    fields = [(name, shallow_type(hint) if name in plain.foreign else Any) for name, hint in row_class.hints.items()]
    twin = PydanticRules(RowClass(make_dataclass(row_class.cls.__name__, fields, namespace=members)))
    return MixedRules(row_class, twin) if twin.custom or twin.has_hooks else plain


class MixedRules(Rules):
    """The validation of types and bounds by msgspec, and of the rest by the `twin` class."""

    def __init__(self, row_class: RowClass, twin: PydanticRules) -> None:
        super().__init__(row_class)
        self._twin, twin.foreign = twin, {}
        self.custom, self.dependent, self.has_hooks = twin.custom, twin.dependent, self.has_hooks or twin.has_hooks
        self.row_functions += [*twin.row_functions, *(one for each in twin.validators.values() for one in each)]
        # Checked alone, a field would lack the others.
        self.foreign = {name: each for name, each in self.foreign.items() if name not in self.dependent}
        self.has_model_validators = twin.has_model_validators
        row_class.defers_validators = True
        self._transformed: dict[int, tuple[Any, Values]] = {}
        self._sweep_at = _SWEEP_MIN

    def run(self, values: Values, selected: Selection) -> Any:
        """Return a new row, after validating the selected fields and running the hooks."""
        twin = self._twin.run(values, self._for_twin(values, selected))
        return self.row_class.initialized(self._twin.row_class.values(twin))

    def run_stages(self, values: Values, fields: Stage, build: Stage, build_twin: TwinStage = RowClass.build) -> Any:
        """Do as `run`, with `fields` in place of the field validators, and `build` in place of the post-init."""
        twin = self._twin.row_class
        return build(twin.values(self._twin.run_stages(values, fields, partial(build_twin, twin))))

    def run_fields(self, values: Values, selected: Selection) -> Values:
        """Return the fields after validating the selected ones, without the hooks."""
        return self._twin.run_fields(values, self._for_twin(values, selected))

    def run_deferred(self, row: Any, values: Values, origins: Origins) -> Values:
        """Return the fields of a row that was not read from a table, after the validators of its new values."""
        replaced, selected = predecessor_of(row, origins), dict[str, list[Any] | Unchanged]()
        _, earlier = self._transformed.get(id(row), (row, {}))
        replaced = replaced | {name: each for name, each in earlier.items() if same(each, values[name])}
        for name in self.custom:
            value, old = values[name], replaced.get(name, ...)
            read = [each for each in items_in([value]) if was_read(row, name, each, origins)]
            copies = [each for each in read if not _is_shared(each)]
            if same(value, old) or any(each is value for each in copies):
                selected[name] = Unchanged(value)
                continue
            selected[name] = known = items_in(old) + copies
            if len(copies) < len(read):
                as_new, as_copy = (self._result(values, name, each) for each in (known, known + read))
                as_copy = value if read[0] is value else as_copy
                if not same(as_new, as_copy) and not same(as_new, self._result(values | {name: as_new}, name, [])):
                    raise ValueError(
                        f"`{name}` may be new or copied from another row, and its validators must run only on a new "
                        "value. Make them idempotent, or use a Pydantic model"
                    )
        return self.run_fields(copied(values), selected)

    def note_transformed(self, row: Any, values: Values) -> None:
        """Remember an object's valid fields while the app holds it: a constant or default may be stored again."""
        if len(self._transformed) >= self._sweep_at:
            # A struct has no weak references.
            for key, entry in list(self._transformed.items()):
                if sys.getrefcount(entry[0]) <= _OWN_REFERENCES:
                    self._transformed.pop(key, None)
            self._sweep_at = 2 * len(self._transformed) + _SWEEP_MIN
        self._transformed[id(row)] = row, copied(values)

    def normalized(self, values: Values) -> Values:
        """Return the fields that their validators change once, and then leave as they are."""
        results = {}
        for name in self.custom:
            with suppress(Exception):
                once = self._result(values, name, [])
                if not same(once, values[name]) and same(once, self._result(values | {name: once}, name, [])):
                    results[name] = once
        return results

    def normalize_argument(self, row: Any) -> None:
        """Check and normalize an argument in place. It may be passed on, so other transformations must wait."""
        values = self.row_class.values(row)
        self._twin.run(copied(values), self._for_twin(values, {name: [] for name in self.custom}))
        self.row_class.assign(row, self.normalized(values))

    def check_stored(self, values: Values) -> None:
        """Raise an error if a stored row breaks a rule, or has a value that was never normalized."""
        super().check_stored(values)
        for name in self.normalized(values):
            raise ValueError(f"`{name}` is not normalized")

    def _result(self, values: Values, name: str, valid_items: list[Any]) -> Any:
        return self.run_fields(copied(values), {name: list(valid_items)})[name]

    def _for_twin(self, values: Values, selected: Selection) -> Selection:
        """Check msgspec's bounds of the selected fields, and return the selection of those with values."""
        for name, each in selected.items():
            if not isinstance(each, Unchanged):
                self.check_own(name, values[name])
        return {name: each for name, each in selected.items() if values[name] is not msgspec.UNSET}


def _is_shared(value: Any) -> bool:
    """Return True if Python has one object for all such values, so that its identity says nothing."""
    if isinstance(value, int):
        return -5 <= value <= 256
    return len(value) <= 1 if isinstance(value, str | bytes) else value is None or value == ()
