"""The validators of an object's fields, which each new value goes through once.

    a value that is                       has its field's validators run
    stored, or made by a constructor      no
    assigned                              yes, and their result is stored
    of unknown origin                     yes. Their result is stored if a second run leaves it as it is

Checked by: tests/app/database/rows/test_row_types.py, tests/app/database/rows/test_row_rules.py
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NoReturn

import msgspec

from ropewalk.app.database.rows.models.classes import has_fields, is_pydantic
from ropewalk.app.database.rows.models.forms import WrongType, contents, same, without_tags
from ropewalk.app.database.rows.models.mixed_rules import MixedRules
from ropewalk.app.database.rows.models.origins import (
    Origin,
    Origins,
    Values,
    all_rows,
    copied,
    items_in,
    marks_of,
    nested_rows,
)
from ropewalk.app.database.rows.models.rules import PydanticRules, Selection, Unchanged, located
from ropewalk.app.database.rows.serialization.records import Forms, RecordForm


def with_deferred(
    forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins
) -> tuple[Values, set[str]]:
    """Return an object's fields after the validators of `mixed_rules`, and the fields whose validators have run."""
    origin, rules = origins.get(id(row)), form.rules
    if not isinstance(rules, MixedRules) or (forms.key and origin and origin.is_valid):
        return values, set()
    checked = rules.run_deferred(row, values, origins)
    return checked if forms.key else values | rules.normalized(values), rules.custom


class FieldChange:
    """The validation of one object, whose nested rows are valid. The validators of the `done` fields have run."""

    def __init__(
        self, form: RecordForm, row: Any, values: Values, origin: Origin | None, changed: set[str], done: set[str]
    ) -> None:
        self._form, self._values, self._changed = form, values, changed
        rules, row_class, marks = form.rules, form.row_class, marks_of(row)
        self._before = origin.values if origin and changed else None
        self._is_stored = bool(origin and origin.is_valid)
        self._is_raw = marks.is_raw and not row_class.has_post_init
        raw = dict.fromkeys(origin.raw if origin and not done else ())
        self._new = changed.union(raw, marks.bypassed if marks.is_raw else differing(dict(marks.bypassed), values))
        if row_class.config.get("validate_assignment"):
            scalars = {name: each for name, each in values.items() if contents(each) is None}
            self._new &= differing(values, marks.assigned if row_class.is_model else scalars)
        self._unknown = set() if self._is_stored else rules.custom & values.keys() - self._new - done
        self._validated = self._unknown.intersection(origin.validated if origin else ())
        self._unknown -= self._validated
        if self._unknown and row_class.is_model:
            mutable = {name for name in self._unknown if contents(values[name]) is not None}
            self._unknown = {name for name in mutable if values[name] or name in row.model_fields_set}
        if self._is_raw:
            self._new |= rules.derived
        is_outdated = self._new or changed or (self._validated and not is_pydantic(row_class.cls))
        self._rechecked = rules.dependent - self._new - self._unknown - done if is_outdated else set()
        bounded = (changed if self._is_stored else form.fields.keys()) - rules.custom
        self._names = values.keys() & (bounded | self._new | self._unknown | self._rechecked) - done
        self._unchanged = {name: Unchanged(values[name]) for name in self._rechecked & self._names}
        earlier = (marks.bypassed, self._before or {}) if self._is_stored else (self._before or {}, marks.bypassed)
        self._known = {**earlier[0], **earlier[1], **marks.assigned, **raw}
        self._valid_items = {name: items_in(self._known.get(name)) for name in self._new & rules.custom}

    def result(self) -> Values:
        """Return the fields to store."""
        values = self._values
        try:
            after = self._run(values, self._names)
        except ValueError, TypeError, AttributeError:
            if not (excused := set(filter(self._refuses_own_output, self._rechecked | self._unknown))):
                raise
            self._names -= excused
            after = self._run(values, self._names)
        self._check_discarded()
        if self._form.has_user_code and not self._is_raw:
            self._settle(after)
        return after

    def _settle(self, after: Values) -> None:
        """Take back the changes to values that may have been transformed before."""
        values = self._values
        if not (altered := differing(values, after) - self._new):
            return
        names = self._names - (self._new & self._form.rules.custom)
        before, again = self._before, self._attempt(after, names)
        anyway = {} if before is None else self._attempt(before, names)
        for name in sorted(altered):
            if before and same(anyway.get(name, ...), before.get(name)):
                continue
            is_repeat = same(anyway.get(name, ...), after.get(name))
            if same(again.get(name, ...), after.get(name)) and not (is_repeat and self._is_stored):
                continue
            if before and anyway and not is_repeat and same(self._attempt(before, names).get(name), anyway.get(name)):
                raise _underivable(name)
            after[name] = values[name]

    def _check_discarded(self) -> None:
        """Raise ValueError if a validator transforms an unchanged value by a field that has changed."""
        for name, now in self._unchanged.items():
            if now.discarded is not ... and self._before is not None:
                first, second = Unchanged(now.value, now.value), Unchanged(now.value, now.value)
                with suppress(Exception):
                    for each in (first, second):
                        self._form.rules.run_fields(copied(self._before), {name: each})
                if same(first.discarded, second.discarded) and not same(first.discarded, now.discarded):
                    raise _underivable(name)

    def _run(self, values: Values, names: set[str]) -> Values:
        selected: Selection = {
            name: self._unchanged.get(name) or list(self._valid_items.get(name, ()))
            for name in names
            if name in values
        }
        rules = self._form.rules
        valid = rules.run_fields(copied(values) if self._form.has_user_code else values, selected)
        for name in selected if isinstance(rules, PydanticRules) else ():
            rules.check_foreign(name, valid[name])
        return valid

    def _attempt(self, values: Values, names: set[str]) -> Values:
        with suppress(Exception):
            return self._run(values, names)
        return {}

    def _refuses_own_output(self, name: str) -> bool:
        """Return True if a field's validators fail for a reason other than the change."""
        if name in self._unknown or name in self._validated:
            try:
                self._run(self._before or self._values, {name})
            except TypeError, AttributeError:
                # A parser, such as `text.split(",")`, was given its own result.
                return _fits(self._form, name, self._values[name])
            except ValueError:
                pass
            return False
        if self._before is None or (error := self._error_of(name, self._before)) is None:
            return False
        if not isinstance(error, ValueError):
            return _fits(self._form, name, self._values[name])
        # The stored row fails too. That is no excuse if the rule reads a changed field.
        hidden = {each: Unreadable(type(self._values[each])) for each in self._changed}
        return isinstance(self._error_of(name, self._values | hidden), ValueError)

    def _error_of(self, name: str, values: Values) -> Exception | None:
        try:
            self._form.rules.run_fields(copied(values), {name: Unchanged(values.get(name))})
        except (ValueError, TypeError, AttributeError) as error:
            return error
        return None


class Unreadable:
    """A stand-in for a field's value, which fails any hook that uses it."""

    def __init__(self, cls: type) -> None:
        self._cls = cls

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        # A hook may check the type before it uses the value.
        return self._cls

    def _fail(self, *_: object) -> NoReturn:
        raise TypeError("The field is being derived")

    __bool__ = __eq__ = __hash__ = __repr__ = _fail


def _underivable(name: str) -> ValueError:
    """Return the error for a field that depends on a value which must not be transformed again."""
    return ValueError(
        f"`{name}` can't be derived again, since each run of the validators changes it further. "
        "Derive it only from fields that they leave as they are, or `put` a new row"
    )


def differing(values: Values, others: Mapping[str, Any]) -> set[str]:
    """Return the names of the values that the others lack, or have otherwise."""
    return {
        name
        for name, each in values.items()
        if each is not (other := others.get(name, ...)) and not same(each, other)
    }


def _fits(form: RecordForm, name: str, value: Any) -> bool:
    try:
        form.fields[name].encode(value)
    except WrongType:
        return value is msgspec.UNSET
    return True


def converted(forms: Forms, form: RecordForm, name: str, value: Any) -> Any:
    """Return a value in its field's type, as JSON would convert it: 1 to 1.0, or a dict to a nested row."""
    if _fits(form, name, value):
        return value
    try:
        if any(True for _ in nested_rows(value)):
            for collection in (list, tuple, dict, frozendict) if not has_fields(type(value)) else ():
                if isinstance(value, Mapping) == issubclass(collection, Mapping) and _fits(
                    form, name, collection(value)
                ):
                    return collection(value)
        elif isinstance(form.rules, PydanticRules) and isinstance(value, bytes):
            return value
        parsed = form.rules.parse(name, without_tags(forms.any.encode(value)))
        for row in all_rows(parsed) if forms.key else ():
            rules = forms.record(type(row)).rules
            if isinstance(rules, MixedRules) and not any(same(row, each) for each in all_rows(value)):
                rules.row_class.assign(row, rules.run_deferred(row, rules.row_class.values(row), {}))
        return parsed
    except ValueError as error:
        raise located(error, name) from error
