"""Validation of a changed row, in which each new value goes through its validators once.

    a value that is                       has its field's validators run
    stored, or made by a constructor      no
    assigned                              yes, and their result is stored
    of unknown origin                     yes. Their result is stored if a second run leaves it as it is

Hooks (`__post_init__`, validators of a model) run on a copy at each change, so they can refuse it. Their change to
a field that was not assigned counts if it follows from the command's change, and not if they would make it anyway.
A field that they overwrite unread, as in `updated = now()`, is renewed at each change, except a key or collection.
A change is refused if they undo any of it, or if they count in a field, as in `version += 1`.

Checked by: tests/app/test_row_types.py, tests/app/test_row_rules.py
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from ropewalk.app.errors import AppUsageError
from ropewalk.app.rows.classes import has_fields, is_pydantic
from ropewalk.app.rows.forms import SCALARS, WrongType, contents, same, without_tags
from ropewalk.app.rows.ignored import warn_once
from ropewalk.app.rows.mixed_rules import MixedRules
from ropewalk.app.rows.origins import (
    Origin,
    Origins,
    Values,
    all_rows,
    copied,
    items_in,
    marks_of,
    nested_rows,
    note_validated,
)
from ropewalk.app.rows.probes import NUMBERS, Attempt, Unreadable, counters, overwrites
from ropewalk.app.rows.records import Forms, RecordForm
from ropewalk.app.rows.rules import PydanticRules, Unchanged, located


def validate(forms: Forms, row: Any, origins: Origins, form: RecordForm | None = None) -> bool:
    """Validate a row in place, from the inside out, and return True if that has altered it.

    Raises ValueError, or what a hook raises.
    """
    form = form or forms.record(type(row))
    values, is_altered = form.row_class.values(row), False
    for name, value in values.items():
        try:
            for each in () if type(value) in SCALARS else nested_rows(value):
                is_altered |= validate(forms, each, origins, form.nested.get((name, type(each))))
        except ValueError as error:
            raise located(error, name) from error
    origin, rules = origins.get(id(row)), form.rules
    changed = _differing(values, origin.values) if origin else set()
    is_known = bool(origin and origin.is_valid and values.keys() == origin.values.keys())
    if is_known and not changed:
        return is_altered
    valid = dict(values)
    for name in (changed if is_known else values.keys()) - rules.custom:
        if name in form.fields:
            valid[name] = converted(forms, form, name, values[name])
    if is_known and not (rules.has_hooks or rules.dependent or form.row_class.has_extras or changed & rules.custom):
        valid |= {name: rules.check(name, valid[name]) for name in sorted(changed)}
    else:
        valid = _with_user_code(forms, form, row, valid, origins, changed)
    if altered := _differing(valid, values):
        form.row_class.assign(row, {name: valid[name] for name in altered})
        if isinstance(rules, MixedRules) and forms.key and not is_known:
            rules.note_transformed(row, valid)
    note_validated(row)
    if form.has_user_code:
        origins[id(row)] = Origin(row, copied(valid), True)
    return is_altered or bool(altered)


def _with_user_code(
    forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins, changed: set[str]
) -> Values:
    """Return the fields of an object after its validators, hooks and constructor."""
    origin, rules, is_row = origins.get(id(row)), form.rules, bool(forms.key)
    is_deferred = isinstance(rules, MixedRules) and not (is_row and origin and origin.is_valid)
    if isinstance(rules, MixedRules) and is_deferred:
        checked = rules.run_deferred(row, values, origins)
        values = checked if is_row else values | rules.normalized(values)
    before, assigned, marks = origin.values if origin and changed else None, changed, marks_of(row)
    is_constructed = not (changed or marks.bypassed) or (marks.is_raw and form.row_class.is_mapped and not changed)
    constructor = None if is_constructed else rules.constructor
    if constructor is not None and before is not None:
        for name, value in constructor.consequences(values, before, changed).items():
            values[name] = value if name in rules.custom else converted(forms, form, name, value)
            changed = changed | {name}
    change = _Change(form, row, values, origin, changed, done=rules.custom if is_deferred else set())
    result = change.result()
    if isinstance(rules, MixedRules):
        result |= {name: converted(forms, form, name, result[name]) for name in rules.custom}
    if constructor is not None:
        constructor.check(result, before)
    if is_row and rules.has_hooks and before is not None and origin and origin.is_update:
        if change.discarded:
            _refuse_counters(form, change.run_hooks, result, assigned)
        if constructor is not None:
            _refuse_counters(form, constructor.attempt, result, assigned)
        for name in change.discarded:
            if type(result[name]) in NUMBERS and name not in form.key:
                warn_once(
                    f"A hook of {form.name} changes `{name}` at each run, so it applies only to a new value of that "
                    "field. If it is a version, set it in the command."
                )
        for name in assigned:
            if type(result.get(name)) in NUMBERS and result[name] != values[name] and name not in rules.custom:
                _warn_of_fee(form, change.run_hooks, result, name)
        _refuse_undoing(form, change.run_hooks, result, before, assigned)
    return result


def _refuse_counters(form: RecordForm, attempt: Attempt, values: Values, assigned: set[str]) -> None:
    for name in counters(attempt, values):
        if name not in assigned and name not in form.key:
            raise AppUsageError(
                f"A hook of {form.name} adds to `{name}` at each run, so this change would miss a count or add an "
                "amount twice. Count in the command. To add to each new value once, use a field validator."
            )


def _warn_of_fee(form: RecordForm, attempt: Attempt, values: Values, name: str) -> None:
    """Warn if hooks change a number again. Its value doesn't show whether it is new, or made from the stored one."""
    if attempt(values).get(name, values[name]) != values[name] and not overwrites(attempt, values, name):
        warn_once(
            f"A hook of {form.name} changes each value that is assigned to `{name}`, so after `row.{name} += …` it "
            "has applied twice. If it should apply once to a row, move it to the command that adds the row."
        )


def _refuse_undoing(form: RecordForm, attempt: Attempt, values: Values, before: Values, assigned: set[str]) -> None:
    restored = assigned.intersection(values) - _differing({name: values.get(name) for name in assigned}, before)
    if undone := sorted(name for name in restored if overwrites(attempt, values, name)):
        raise ValueError(
            f"A hook of {form.name} overwrites `{undone[0]}`, which undoes its change. Give the field its first "
            "value as a default, or change only the fields from which it is derived"
        )


class _Change:
    """The validation of one object, whose nested rows are valid. The validators of the `done` fields have run."""

    def __init__(
        self, form: RecordForm, row: Any, values: Values, origin: Origin | None, changed: set[str], done: set[str]
    ) -> None:
        self._form, self._values, self._changed = form, values, changed
        self.discarded: Values = {}
        """The hooks' changes that `result` has left out."""
        rules, row_class, marks = form.rules, form.row_class, marks_of(row)
        self._before = origin.values if origin and changed else None
        self._is_stored, self._is_update = bool(origin and origin.is_valid), bool(origin and origin.is_update)
        self._is_raw = marks.is_raw and not row_class.has_post_init
        raw = dict.fromkeys(origin.raw if origin and not done else ())
        self._new = changed.union(raw, marks.bypassed if marks.is_raw else _differing(dict(marks.bypassed), values))
        if row_class.config.get("validate_assignment"):
            scalars = {name: each for name, each in values.items() if contents(each) is None}
            self._new &= _differing(values, marks.assigned if row_class.is_model else scalars)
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
        except (ValueError, TypeError, AttributeError):
            if not (excused := set(filter(self._refuses_own_output, self._rechecked | self._unknown))):
                raise
            self._names -= excused
            after = self._run(values, self._names)
        self._check_discarded()
        if self._is_raw or not self._form.has_user_code:
            return after
        altered = _differing(values, after)
        for name in altered & self._new if self._form.rules.has_hooks else ():
            after[name] = self._with_old_items(name, after[name])
        if not (altered := altered - self._new):
            return after
        names = self._names - (self._new & self._form.rules.custom)
        before, again = self._before, self._attempt(after, names)
        anyway = {} if before is None else self._attempt(before, names)
        discarded = self.discarded
        for name in sorted(altered):
            is_collection = contents(values[name]) is not None and not has_fields(type(values[name]))
            if self._is_update and not is_collection and name not in self._form.key and self._is_overwritten(name):
                continue
            if before and same(anyway.get(name, ...), before.get(name)):
                continue
            is_repeat = same(anyway.get(name, ...), after.get(name))
            if same(again.get(name, ...), after.get(name)) and not (is_repeat and self._is_stored):
                continue
            if before and anyway and not is_repeat and same(self._attempt(before, names).get(name), anyway.get(name)):
                raise _underivable(name)
            discarded[name], after[name] = after.get(name), values[name]
        if discarded and (derived := altered - discarded.keys()):
            # A field may have been derived from a discarded value. The order of these runs rules out a clock.
            first, shifted, last = map(self.run_hooks, (after, after | discarded, after))
            for name in sorted(derived & _differing(shifted, first) - _differing(last, first)):
                if before and not same(anyway.get(name, ...), after.get(name)):
                    raise _underivable(name)
                after[name] = values[name]
        return after

    def run_hooks(self, values: Values) -> Values:
        """Return the fields after only the hooks, or none if those fail."""
        return self._attempt(values, set())

    def _is_overwritten(self, name: str) -> bool:
        return overwrites(self.run_hooks, self._values, name)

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

    def _with_old_items(self, name: str, result: Any) -> Any:
        """Return the hooks' result for a changed collection, without a second transformation of its earlier items."""
        old: Any = self._known.get(name)
        given = self._values[name]
        if type(old) not in (list, tuple, set, frozenset, dict) or len({*map(type, (old, given, result))}) > 1:
            return result
        if not old or same(old, self._attempt(self._values | {name: old}, set()).get(name, old)):
            return result
        if self._is_overwritten(name) or same(result, self._attempt(self._values | {name: result}, set()).get(name)):
            return result
        if type(old) is dict and result.keys() == given.keys():
            return result | {key: each for key, each in given.items() if same(each, old.get(key, ...))}
        if type(old) in (list, tuple) and len(result) == len(given):
            return type(old)(each if each in old else new for each, new in zip(given, result, strict=True))
        if any(each in old for each in given):
            raise ValueError(f"A hook would change the earlier items of `{name}` again. Make it idempotent")
        return result

    def _run(self, values: Values, names: set[str]) -> Values:
        selected = {
            name: self._unchanged.get(name) or list(self._valid_items.get(name, ()))
            for name in names
            if name in values
        }
        row = self._form.rules.run(copied(values) if self._form.has_user_code else values, selected)
        return self._form.row_class.values(row)

    def _attempt(self, values: Values, names: set[str]) -> Values:
        with suppress(Exception):
            return self._run(values, names)
        return {}

    def _refuses_own_output(self, name: str) -> bool:
        """Return True if a field's validators fail for a reason other than the change."""
        if name in self._unknown or name in self._validated:
            try:
                self._run(self._before or self._values, {name})
            except (TypeError, AttributeError):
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


def _underivable(name: str) -> ValueError:
    return ValueError(
        f"`{name}` can't be derived again, since each run of the validators changes it further. "
        "Derive it only from fields that they leave as they are, or `put` a new row"
    )


def _differing(values: Values, others: Mapping[str, Any]) -> set[str]:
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
            for collection in (list, tuple, dict) if not has_fields(type(value)) else ():
                if isinstance(value, dict) == (collection is dict) and _fits(form, name, collection(value)):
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
