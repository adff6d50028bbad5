"""The rules for hooks, above all those of a table with `derived=`. Hooks are model validators and the post-init.

They run once on a copy of each object that a command has changed, and may refuse the change. What they assign to the
listed fields is stored, and all else is discarded. `__init__` runs only when the user calls it.

    an object that is                       gets its hooks, and keeps their assignments to
    as it was read or constructed           no hooks
    changed                                 the listed fields
    made without its hooks                  all fields, as if its constructor had run them
    changed by an upgrade                   no field

Promise:    a hook never replaces a value that the command has given to an unlisted field: the change is refused,
            unless the field has `init=False` and no default, so that the hook has only given it its first value.
            It is refused too if a listed field comes from a value that a hook has given to an unlisted one,
            or if the trial that would tell fails.
Not given:  a relation between two fields that the hooks each compute from a third, unless both are listed.
            A check of a listed field that also has a time or a random value.
Checked by: tests/app/database/rows/test_derived.py, tests/app/database/rows/test_undeclared_hooks.py
"""

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ropewalk.app.database.rows.models.constructors import constructed
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.models.mixed_rules import MixedRules
from ropewalk.app.database.rows.models.origins import (
    Origin,
    Origins,
    Seen,
    Values,
    all_rows,
    copied,
    is_immutable,
    marks_of,
    nested_rows,
    predecessor_of,
    remember,
)
from ropewalk.app.database.rows.models.rules import located
from ropewalk.app.database.rows.serialization.records import Forms, RecordForm
from ropewalk.app.database.rows.validators.field_validators import FieldChange, converted, differing, with_deferred
from ropewalk.app.database.rows.validators.pinned_fields import pinned_run
from ropewalk.app.database.rows.validators.validation import Changes, HookRule

USE_FIELD_VALIDATORS: Final = "Hashing and escaping belong in field validators, which run once for each new value"

type _Trial = Callable[[frozenset[str]], Values | None]


class DeclaredHooks(HookRule):
    """The hooks of a row with these `derived` fields, or of an object that is nested in its field `outer`."""

    refuses_drift = True
    """False if the rule keeps the value of a listed field that only a discarded assignment would change."""

    sees_assignments = True
    """False if a dataclass or struct may have been assigned to outside a command, which leaves no trace."""

    def __init__(self, derived: Collection[str], outer: str = "") -> None:
        self._derived, self._outer, self.is_nested = derived, outer, bool(outer)

    def inside(self, name: str) -> HookRule:
        return self if self._outer else type(self)(self._derived, name)

    def may_assign(self, name: str) -> bool:
        """Return True if the hooks' assignments to a field are stored."""
        return (self._outer or name) in self._derived

    def begin(self, form: RecordForm, row: Any, origin: Origin | None) -> set[str]:
        marks = marks_of(row)
        # With `validate_assignment`, Pydantic has run model validators on the row itself.
        for name, (before, after) in marks.side_effects.items():
            if same(getattr(row, name), after):
                form.row_class.assign(row, {name: before})
        values = form.row_class.values(row)
        if marks.is_raw:
            return differing(values, marks.constructed or values)
        if origin is None:
            return differing(dict(marks.bypassed), values)
        earlier = origin.constructed or origin.values
        others = origin.validated if origin.is_valid else differing(dict(marks.bypassed), values)
        return differing(values, earlier).union(earlier.keys() - values.keys(), others)

    def apply(
        self, forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins, changes: Changes
    ) -> Values:
        result = _HookRun(self, forms, form, row, values, origins, changes).result()
        for name in differing(result, values):
            # A command may validate a row twice.
            for each in nested_rows(result[name]):
                remember(each, origins, is_valid=True)
        return result

    def refusal(self, form: RecordForm, name: str) -> ValueError:
        """Return the error for a hook's change to an unlisted field that the command has changed."""
        return ValueError(
            f"A hook of {form.name} changes `{name}`, which the command has changed too. To give it only a first "
            "value, declare it with `field(init=False)` and no default, or set it only while it is empty. If hooks "
            f"should set it at every change, add {self._outer or name!r} to `derived=`, which discards a command's "
            f"value. {USE_FIELD_VALIDATORS}"
        )


class ArgumentHooks(DeclaredHooks):
    """The hooks of a table's row in an argument.

    Outside commands, a change in place is not noticed, and a retry must send the same values. So a listed field is
    derived only if a second run leaves it as it is.
    """

    refuses_drift = sees_assignments = False

    def apply(
        self, forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins, changes: Changes
    ) -> Values:
        origin = origins.get(id(row))
        once = super().apply(forms, form, row, values, origins, changes)
        if _is_input(row, origin):
            return once
        derived = {name: once[name] for name in differing(once, values) if self.may_assign(name)}
        return once | {name: values[name] for name in _unstable(form, once, derived) & values.keys()}


class UndeclaredHooks(DeclaredHooks):
    """The hooks of a class that no `derived=` covers: in an argument, a result or an untyped field.

    For JSON they run once, and all their assignments count. In a changed object, an assignment to an unchanged field
    counts only if a second run leaves it as it is. Any other is refused if the field has changed, unless it was
    empty. A model's own `__init__` may refuse the change.
    """

    def __init__(self, derived: Collection[str] = (), outer: str = "") -> None:
        super().__init__(derived, outer)

    def may_assign(self, name: str) -> bool:
        del name
        return True

    def apply(
        self, forms: Forms, form: RecordForm, row: Any, values: Values, origins: Origins, changes: Changes
    ) -> Values:
        origin, bypassed = origins.get(id(row)), marks_of(row).bypassed
        once = super().apply(forms, form, row, values, origins, changes)
        if form.rules.has_hooks and not _is_input(row, origin):
            earlier = origin.values if origin else bypassed
            derived = {name: once[name] for name in differing(once, values)}
            twice = _second_run(form, once) if derived else {}
            for name in sorted(differing(derived, twice) & values.keys()):
                if name not in changes.all | changes.by_command:
                    once[name] = values[name]
                elif earlier.get(name) and (twice or name not in form.rules.custom):
                    # As after `+=` or `append`, the new value may contain one that the hook has changed before.
                    raise ValueError(
                        f"A hook of {form.name} changes `{name}` at each run, and might change its earlier value "
                        f"again. Construct a new {form.name} instead. {USE_FIELD_VALIDATORS}"
                    )
        if changes.all or bypassed:
            constructed(form.rules, once, origin.values if origin else None)
        return once


def _is_input(row: Any, origin: Origin | None) -> bool:
    """Return True if no hook has seen an object yet."""
    return marks_of(row).is_raw or bool(origin and origin.seen is Seen.DECODED and not origin.is_valid)


def _unstable(form: RecordForm, values: Values, derived: Values) -> set[str]:
    """Return the `derived` fields that another run of the hooks would change."""
    return differing(derived, _second_run(form, values) if derived else {})


def _dependents(trial: _Trial, derived: Values, sources: frozenset[str]) -> Values | None:
    """Return the other values that `derived` fields would get if the hooks could not assign the `sources`.

    Return None if the hooks fail in that trial.
    """
    pinned = trial(sources) if derived else {}
    if pinned is None:
        return None
    if not (suspects := differing(derived, pinned) & pinned.keys()):
        return {}
    # Only the pinning may explain a difference, and not the proxy or a clock.
    free, again = trial(frozenset()), trial(sources)
    if free is None or again is None:
        return None
    return {name: pinned[name] for name in (suspects & differing(free, pinned)) - differing(pinned, again)}


def _second_run(form: RecordForm, values: Values) -> Values:
    """Return the fields after another run of the hooks, without field validators, or none if that fails."""
    with suppress(Exception):
        return form.row_class.values(form.rules.run(copied(values), {}))
    return {}


class _HookRun:
    """One pass over an object in its library's order: `before` hooks, field validators, post-init, `after` hooks."""

    def __init__(
        self,
        rule: DeclaredHooks,
        forms: Forms,
        form: RecordForm,
        row: Any,
        values: Values,
        origins: Origins,
        changes: Changes,
    ) -> None:
        self._rule, self._forms, self._form, self._row = rule, forms, form, row
        self._values, self._origins, self._changed = values, origins, changes.all
        origin = self._origin = origins.get(id(row))
        is_read, seen = bool(origin and origin.is_valid), origin.seen if origin else Seen.LATE
        self._is_upgraded = seen is Seen.UPGRADED
        self._lacks_post_init = not is_read and seen is Seen.DECODED
        self._lacks_validators = self._lacks_post_init or (not is_read and self._has_skipped_validators(seen))
        # Before it was first seen, a collection may have been changed in place.
        is_unwatched = seen is Seen.LATE and not (is_read or marks_of(row).is_raw)
        may_be_assigned = not rule.sees_assignments and form.row_class.is_assignable
        self._is_changed = bool(changes.by_command) or (
            is_unwatched and (may_be_assigned or not all(map(is_immutable, values.values())))
        )
        self._protected = set() if self._is_upgraded else changes.by_command
        self._valid: Values | None = None
        self._unvalidated: Values = {}
        self._discarded: Values = {}

    def _has_skipped_validators(self, seen: Seen) -> bool:
        rules = self._form.rules
        if not rules.has_model_validators:
            return False
        if isinstance(rules, MixedRules):
            return bool(self._forms.key) and not same(predecessor_of(self._row, self._origins), self._values)
        return marks_of(self._row).is_raw or seen is Seen.UNVALIDATED

    def result(self) -> Values:
        """Return the fields to store. Raises ValueError, or what a hook raises."""
        form = self._form
        if not (self._is_changed or self._lacks_validators or not form.rules.has_hooks):
            return self._after_field_validators(self._values)
        row = form.rules.run_stages(copied(self._values), self._after_field_validators, self._after_post_init)
        if self._rule.is_nested and self._changed and form.rules.has_hooks:
            # The outer hooks may read them.
            form.row_class.copy_attributes(row, self._row)
        # A `wrap` validator may skip the inner stages.
        valid = self._after_field_validators(self._values) if self._valid is None else self._valid
        result = self._merged(valid, form.row_class.values(row), keeps_all=self._lacks_validators)
        if self._discarded and not self._is_upgraded:
            result |= self._without_drift(valid, result)
        for name in sorted(differing(result, valid) & form.fields.keys() - form.rules.custom):
            result[name] = form.rules.check(name, converted(self._forms, form, name, result[name]))
        for name in sorted(differing(result, valid)):
            self._check_nested(name, valid.get(name), result[name])
        return result

    def _without_drift(self, valid: Values, result: Values) -> Values:
        """Return the derived fields that come from a discarded value, and keep theirs. Else raise ValueError."""
        form, may_assign = self._form, self._rule.may_assign
        derived = {name: result[name] for name in differing(result, self._values) if may_assign(name)}
        given = self._values | {name: each for name, each in valid.items() if not may_assign(name)}
        trial = partial(pinned_run, form.rules, given, validate=partial(self._as_validated, valid))
        dependents = _dependents(trial, derived, frozenset(self._discarded))
        if drifting := self._drifting(given, derived, dependents):
            verb = "may derive" if dependents is None else "derives"
            sources, names = (" or ".join(map(each.format, sorted(self._discarded))) for each in ("`{}`", "'{}'"))
            raise ValueError(
                f"A hook of {form.name} {verb} `{min(drifting)}` from {sources}, whose new value is discarded. If "
                f"hooks should set it at every change, add {names} to `derived=`. Otherwise set it only while it is "
                "empty, or in a field validator, which runs once for each new value"
            )
        return dependents or {}

    def _drifting(self, given: Values, derived: Values, dependents: Values | None) -> set[str]:
        """Return the `derived` fields for which the change is refused. `dependents` is None if their trial failed."""
        if dependents is not None and not self._rule.refuses_drift:
            return differing(dependents, given)
        again = _second_run(self._form, given | self._discarded) if derived else {}
        growing = differing(derived, again)
        drifting = derived.keys() - (growing & again.keys()) if dependents is None else {*dependents}
        if self._rule.refuses_drift and growing:
            # A timestamp or a random value differs in any case.
            drifting |= growing - _unstable(self._form, given, derived)
        return drifting

    def _as_validated(self, valid: Values, fields: Values) -> Values:
        """Return a trial's fields, in the `valid` form if the real run has had their values, or else converted."""
        form, others = self._form, differing(fields, self._unvalidated)
        fields = fields | copied({name: valid[name] for name in (fields.keys() & valid.keys()) - others})
        for name in others & form.fields.keys() - form.rules.custom:
            with suppress(TypeError, ValueError):
                fields[name] = converted(self._forms, form, name, fields[name])
        return fields

    def _check_nested(self, name: str, before: Any, after: Any) -> None:
        """Raise ValueError if the hooks have broken a bound of an object inside a field."""
        earlier_rows = all_rows(before)
        for row in all_rows(after):
            form, earlier = self._forms.record(type(row)), next(earlier_rows, None)
            values = form.row_class.values(row)
            changed = differing(values, form.row_class.values(earlier)) if type(earlier) is type(row) else {*values}
            try:
                for field in sorted(changed & form.fields.keys() - form.rules.custom):
                    form.rules.check(field, values[field])
            except ValueError as error:
                raise located(error, name) from error

    def _after_field_validators(self, given: Values) -> Values:
        form, row, self._unvalidated = self._form, self._row, given
        if not form.row_class.has_extras:
            given = {name: each for name, each in given.items() if name in form.fields}
        values = self._merged(self._values, given, keeps_all=self._lacks_validators)
        changed = self._changed | differing(values, self._values)
        values, done = with_deferred(self._forms, form, row, values, self._origins)
        valid = self._valid = dict(FieldChange(form, row, values, self._origin, changed, done).result())
        if isinstance(form.rules, MixedRules):
            valid |= {name: converted(self._forms, form, name, valid[name]) for name in form.rules.custom}
        return valid

    def _after_post_init(self, values: Values) -> Any:
        row_class = self._form.row_class
        if self._lacks_post_init or not self._lacks_validators:
            row = row_class.initialized(values)
            if self._origin and self._origin.seen is Seen.IN_HOOK:
                # In the constructor, the same change in place may have looked like the command's.
                self._protected = {name for name in self._protected if getattr(row, name) is not values[name]}
            return row
        # Every constructor runs the post-init, even if it skips model validators.
        if self._is_changed:
            row = row_class.initialized(copied(values))
            row_class.assign(row, self._merged(values, row_class.values(row), keeps_all=False))
        else:
            row = row_class.build(values)
            if (private := getattr(self._row, "__pydantic_private__", None)) is not None:
                object.__setattr__(row, "__pydantic_private__", dict(private))
        return row

    def _merged(self, before: Values, after: Values, *, keeps_all: bool) -> Values:
        """Return the fields `before` some hooks, with those of their assignments that count."""
        merged = dict(before)
        for name in sorted(differing(after, before)):
            if keeps_all or (self._rule.may_assign(name) and not self._is_upgraded):
                merged[name] = after[name]
            elif name in self._protected and name not in self._form.row_class.post_init_fields:
                raise self._rule.refusal(self._form, name)
            else:
                self._discarded[name] = after[name]
        return merged
