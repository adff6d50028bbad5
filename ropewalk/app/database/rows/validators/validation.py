"""Validation of a changed row, from the inside out: types and bounds, `field_validators`, and hooks by their rule.

Checked by: tests/app/database/rows/test_row_types.py, tests/app/database/rows/test_row_rules.py
"""

from collections.abc import Callable
from decimal import Decimal
from typing import Any, NamedTuple

from ropewalk.app.database.rows.models.forms import SCALARS
from ropewalk.app.database.rows.models.mixed_rules import MixedRules
from ropewalk.app.database.rows.models.origins import (
    Origin,
    Origins,
    Values,
    copied,
    items_in,
    marks_of,
    nested_rows,
    note_validated,
)
from ropewalk.app.database.rows.models.rules import located
from ropewalk.app.database.rows.serialization.records import Forms, RecordForm
from ropewalk.app.database.rows.validators.field_validators import converted, differing


class Changes(NamedTuple):
    """An object's fields that differ from its origin, and those that `HookRule.begin` has found."""

    all: set[str]
    by_command: set[str]


class HookRule:
    """A rule for when hooks run, and which of their assignments are stored: see `rows.validators.hooks`."""

    def inside(self, name: str) -> HookRule:
        """Return the rule for the objects in a field."""
        raise NotImplementedError

    def begin(self, form: RecordForm, row: Any, origin: Origin | None) -> set[str]:
        """Return the fields that the command has changed. No validator has run yet."""
        raise NotImplementedError

    def apply(
        self, forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins, changes: Changes
    ) -> Values:
        """Return the fields of an object, whose nested ones are valid, after its validators and hooks."""
        raise NotImplementedError


def validate(
    forms: Forms,
    row: Any,
    origins: Origins,
    rule: HookRule,
    form: RecordForm | None = None,
    rule_of: Callable[[type], HookRule | None] | None = None,
) -> bool:
    """Validate a row in place, and return True if that may have altered it.

    `rule_of` may return another rule for a class, which then holds for all that is nested in it.
    Raises ValueError, or what a hook raises.
    """
    form = form or forms.record(type(row))
    if rule_of is not None and (own := rule_of(type(row))) is not None:
        rule, rule_of = own, None
    origin, rules = origins.get(id(row)), form.rules
    by_command = rule.begin(form, row, origin) if rules.has_hooks else set()
    values, is_altered = form.row_class.values(row), rules.has_hooks and bool(marks_of(row).side_effects)
    for name, value in values.items():
        try:
            for each in () if type(value) in SCALARS else nested_rows(value):
                inner = form.nested.get((name, type(each))) or forms.record(type(each))
                is_altered |= validate(forms, each, origins, rule.inside(name), inner, rule_of)
                # The outer hooks must not read what was cached before the change.
                for cached in inner.row_class.cached_properties:
                    vars(each).pop(cached, None)
        except ValueError as error:
            raise located(error, name) from error
    changed = differing(values, origin.values) if origin else set()
    is_known = bool(origin and origin.is_valid and values.keys() == origin.values.keys())
    if is_known and not (changed or by_command):
        return is_altered
    valid = dict(values)
    for name in (changed if is_known else values.keys()) - rules.custom:
        if name in form.fields:
            valid[name] = converted(forms, form, name, values[name])
    if is_known and not (rules.has_hooks or rules.dependent or form.row_class.has_extras or changed & rules.custom):
        valid |= {name: rules.check(name, valid[name]) for name in sorted(changed)}
    else:
        valid = rule.apply(forms, form, row, valid, origins, Changes(changed, by_command))
    if altered := differing(valid, values):
        for name in altered if forms.key else ():
            _check_digits(name, values.get(name), valid[name])
        form.row_class.assign(row, {name: valid[name] for name in altered})
        if isinstance(rules, MixedRules) and forms.key and not is_known:
            rules.note_transformed(row, valid)
    note_validated(row)
    if form.has_user_code:
        origins[id(row)] = Origin(row, copied(valid), True)
    return is_altered or bool(altered)


def _check_digits(name: str, given: Any, valid: Any) -> None:
    """Raise ValueError if a float has become a Decimal with its rounding error. It keeps only 15 digits for sure."""
    inexact = {
        Decimal(repr(each)) for each in items_in([given]) if type(each) is float and float(f"{each:.15g}") != each
    }
    if inexact and any(type(each) is Decimal and each in inexact for each in items_in([valid])):
        raise located(ValueError("A float of over 15 digits has a rounding error. Calculate with Decimal"), name)
