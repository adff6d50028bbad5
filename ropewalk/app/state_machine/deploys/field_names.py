"""The names in `renamed` and `dropped`. Migrations use a field's stored name, which a msgspec struct may choose.

Checked by: tests/app/database/evolution/test_stored_names.py
"""

from collections.abc import Collection, Iterator, Mapping

from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.schema import TableSchema
from ropewalk.app.errors import AppUsageError
from ropewalk.app.state_machine.deploys.migrations import stored_names


def stored_renames(row_type: type, renamed: Mapping[str, str], dropped: Collection[str]) -> dict[str, str]:
    """Return `renamed` with the stored names of its targets. Raises AppUsageError if a name doesn't fit the class."""
    names = stored_names(row_type)
    targets = {each: each for each in names.values()} | names
    if unknown := [new for new in renamed.values() if new not in targets]:
        raise AppUsageError(f'{row_type.__name__} has no field {unknown[0]!r}. Write renamed={{"OLD": "NEW"}}.')
    renames = {old: targets[new] for old, new in renamed.items() if old in names or old != targets[new]}
    # A field may keep its name in Python, and get another stored one.
    gone = [old for old, new in renames.items() if old in names.values() or names.get(old) != new]
    if kept := [each for each in [*gone, *dropped] if each in targets]:
        raise AppUsageError(f"{row_type.__name__} still has the field `{kept[0]}`, which is renamed or dropped.")
    return renames


def misnamed_fields(before: TableSchema, definition: TableDefinition) -> Iterator[str]:
    """Yield a reason for each old name that would have no effect, since its field is stored under another."""
    explained = {*definition.fields, *definition.renamed, *definition.dropped}
    # Without a history, a dropped field matters only in rows, which have their own check.
    for name in [*definition.renamed, *(definition.dropped if before.history else ())]:
        removed = (each for each in before.removed if _letters(each) == _letters(name))
        stored = before.stored_names.get(name) or next(removed, name)
        if stored not in explained and name not in (*before.fields, *before.removed):
            yield (
                f"{definition.line}: The field `{name}` of {definition.name} is stored as `{stored}`. "
                f"Use that name in `{'renamed' if name in definition.renamed else 'dropped'}`."
            )


def keeps_key(before: TableSchema, definition: TableDefinition) -> bool:
    """Return True if a table's key has the same fields after its renames."""
    names, renamed = stored_names(definition.row_type), definition.renamed
    return len(before.key) == len(definition.key) and all(
        renamed.get(old, old) == new or renamed.get(stored := before.stored_names.get(old, old), stored) == names[new]
        for old, new in zip(before.key, definition.key, strict=True)
    )


def _letters(name: str) -> str:
    return name.replace("_", "").replace("-", "").lower()
