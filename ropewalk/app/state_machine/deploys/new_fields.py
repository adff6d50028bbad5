"""Whether stored rows can stay as they are when their class gains fields or enum members: see `missing_values`.

Promise:    a change needs no pass only if it can't fail on any row, and a pass would give each row the same values.
Checked by: tests/app/database/rows/test_missing_values.py
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, cast

import msgspec

from ropewalk.app.database.rows.arguments.codecs import varying_defaults
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.rows.serialization.records import RecordForm
from ropewalk.app.database.store.schema import TableSchema
from ropewalk.app.state_machine.deploys.additions import additions, other_changes


def missing_after(before: TableSchema, after: TableSchema, definition: TableDefinition) -> dict[str, str] | None:
    """Return `TableSchema.missing` for a table whose fields become those `after`, or None if that needs a pass."""
    if not only_adds(before, after, definition) or why_pass(before, after, definition):
        return None
    root = _root_of(definition)
    added = additions(before, after).fields
    defaults = {key: _stored_default(definition, root, key) for key in added}
    return {key: each for key, each in defaults.items() if each} | before.missing


def only_adds(before: TableSchema, after: TableSchema, definition: TableDefinition) -> bool:
    """Return True if a table only gains fields with defaults, or enum members."""
    # Earlier releases have not described their tables fully.
    if not before.types or before.private is None:
        return False
    if before.newest.fields.keys() & {*definition.renamed, *definition.dropped}:
        return False
    for earlier in before, before.newest:
        # A row may lack a field that was unset.
        if _required(after) & earlier.fields.keys() - _required(earlier):
            return False
        if any(other_changes(earlier, after, definition.codec)):
            return False
    return True


def why_pass(before: TableSchema, after: TableSchema, definition: TableDefinition) -> str:
    """Return why a change that `only_adds` needs a pass all the same, or an empty text."""
    if before.backfill is not None and before.backfill.migrates:
        return "its last migration is unfinished"
    if before.follows or definition.follows:
        return "it follows PostgreSQL"
    reasons = (_why_field_is_stored(before, after, definition, path) for path in additions(before, after).fields)
    return next(filter(None, reasons), "")


def new_rows_lack_fields(before: TableSchema, definition: TableDefinition) -> bool:
    """Return True if new rows would lack a field with a missing value too, and so get a value that is not theirs.

    Such a field is now unset by default, or unknown after a rollback.
    """
    if before.missing.keys() - definition.fields.keys():
        return True
    return any(_stored_default(definition, _root_of(definition), key) == "" for key in before.missing)


def unfit_defaults(before: TableSchema, definition: TableDefinition) -> Iterator[str]:
    """Yield the paths of the new fields whose constant default breaks their own type or bounds."""
    for path, form in definition.codec.paths:
        if isinstance(form, RecordForm):
            for key in {*form.row_class.stored_names.values()} - varying_defaults(form.cls):
                inner = f"{path}.{key}".removeprefix(".")
                is_new = inner not in before.fields and inner not in _required(definition)
                if is_new and _stored_default(definition, form, key) is None:
                    yield inner


def _why_field_is_stored(before: TableSchema, after: TableSchema, definition: TableDefinition, path: str) -> str:
    root = _root_of(definition)
    if "." in path:
        return f"`{path}` is in a nested class"
    if path in varying_defaults(root.cls):
        return f"the default of `{path}` comes from a function"
    if root.rules.has_hooks or root.rules.dependent or _name_of(root, path) in root.rules.derived:
        return f"a hook or validator may set `{path}`"
    if "" in {*(before.extras or ()), *(after.extras or ())}:
        return f"a row may have `{path}` as an extra field"
    if definition.codec.encoding:
        return "it has encoded fields"
    if before.is_replicated or definition.is_replicated or before.is_moving:
        # Only a pass gives all copies the same value, whichever releases their partitions have run.
        return "it is replicated"
    if before.undecided:
        return "it has rows of release 0.3.0"
    if _stored_default(definition, root, path) is None:
        return f"the default of `{path}` doesn't fit its type or bounds"
    return ""


def _stored_default(definition: TableDefinition, form: RecordForm, key: str) -> str | None:
    """Return the JSON of a field's default, which is empty if it is unset. Return None if it doesn't fit."""
    # The library's checks may raise anything.
    with suppress(Exception):
        name = _name_of(form, key)
        default: Any = form.row_class.default(name, {})
        if default is msgspec.UNSET:
            return ""
        if default is not ...:
            return msgspec.json.encode(
                form.fields[name].encode(definition.codec.fitted(form, name, default))
            ).decode()
    return None


def _required(table: TableSchema | TableDefinition) -> set[str]:
    return {path for path, text in table.fields.items() if "required" in text.split()}


def _root_of(definition: TableDefinition) -> RecordForm:
    return cast(RecordForm, definition.codec.forms[0])


def _name_of(form: RecordForm, key: str) -> str:
    """Return the name in Python of the field that has this name in JSON."""
    return next((name for name, stored in form.row_class.stored_names.items() if stored == key), key)
