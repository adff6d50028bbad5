"""The constraints that a SQLModel table class declares for SQL. They become unique indexes and references.

Checked by: tests/app/database/rows/test_row_rules.py, tests/app/database/constraints/test_foreign_keys.py
"""

from collections.abc import Collection, Iterator
from typing import Any, cast

from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.rows.validators.sql_checks import constraints_of, parse_check
from ropewalk.app.errors import AppUsageError


def update_implied_indexes(table: TableDefinition) -> None:
    """Give a table a unique index for each of its `unique_constraints`, after those of its options."""
    indexes = [each for each in table.indexes if not (each.is_implied and each.is_unique)]
    at = sum(1 for each in indexes if (each.expires or each.target) and not each.is_implied)
    indexes[at:at] = [
        IndexDefinition(name, [(each, False) for each in fields], None, None, True, 0, table.line, is_implied=True)
        for name, fields in unique_constraints(table).items()
    ]
    table.indexes[:] = indexes


def unique_constraints(table: TableDefinition) -> dict[str, list[str]]:
    """Return the fields of each unique constraint that neither the key nor an index of the app enforces, by name."""
    own = [each for each in table.indexes if each.is_unique and each.fields and not (each.where or each.is_implied)]
    return {
        name: fields
        for name, fields in _implied_indexes(table).items()
        if not any({*dict(each.fields)} <= {*fields} for each in own)
    }


def foreign_keys(
    tables: Collection[TableDefinition],
) -> Iterator[tuple[TableDefinition, list[str], TableDefinition, str]]:
    """Yield the table, fields, target and `ondelete` of each foreign key that names the key of one of these tables.

    A class with several tables, such as an archive, doesn't say which of them a foreign key means.
    """
    by_name: dict[str, list[TableDefinition]] = {}
    for table in tables:
        if (mapper := getattr(table.row_type, "__mapper__", None)) is not None:
            by_name.setdefault(mapper.local_table.fullname, []).append(table)
    mapped = {name: each[0] for name, each in by_name.items() if len(each) == 1}
    for table in mapped.values():
        for kind, constraint, fields in _constraints(table.row_type):
            if kind != "ForeignKeyConstraint" or {*fields} in table.unenforced:
                continue
            name = constraint.elements[0].target_fullname.rpartition(".")[0]
            if target := mapped.get(f"{constraint.table.metadata.schema}.{name}") or mapped.get(name):
                field_of = {
                    column.key: field for field, column in cast(Any, target.row_type).__mapper__.columns.items()
                }
                referenced = [field_of.get(each.target_fullname.rpartition(".")[2]) for each in constraint.elements]
                if {*referenced} == {*target.key}:
                    ordered = [fields[referenced.index(each)] for each in target.key]
                    yield table, ordered, target, (constraint.ondelete or "").upper()


def primary_key(row_type: type) -> list[str]:
    """Return the fields of a class's SQL primary key, if it has one."""
    return next((fields for kind, _, fields in _constraints(row_type) if kind == "PrimaryKeyConstraint"), [])


def has_foreign_key(row_type: type, fields: Collection[str]) -> bool:
    """Return True if a class declares a foreign key on exactly these fields."""
    return any(kind == "ForeignKeyConstraint" and {*own} == {*fields} for kind, _, own in _constraints(row_type))


def check_sql_constraints(table: TableDefinition) -> None:
    """Raise AppUsageError for a constraint that would not be enforced, unless the app has declared or waived it."""
    if table.follows:
        return
    references = [{*dict(each.fields)} for each in table.indexes if each.target is not None] + table.unenforced
    declared = [each for each in table.indexes if each.is_unique and (each.key or each.where)]
    problems, indexes = [], []
    for kind, constraint, fields in _constraints(table.row_type):
        if kind == "ForeignKeyConstraint" and set(fields) not in references:
            given = fields[0] if len(fields) == 1 else tuple(fields)
            problems.append(
                f"Its foreign key on `{fields[0]}` can't be enforced. Declare it in `references=`, or check it in "
                f"commands and add references={{{given!r}: None}}."
            )
        elif constraint.name in table.waived:
            continue
        elif kind == "CheckConstraint" and not parse_check(constraint, table.row_type):
            if (text := str(constraint.sqltext)) not in table.waived:
                problems.append(
                    f"Its CHECK constraint `{text}` can't be enforced. Repeat it in a validator, and add "
                    f"unenforced=[{str(constraint.name or text)!r}]."
                )
        elif kind == "Index" and not _has_only_columns(constraint):
            indexes.append(str(constraint.name))
    if len(declared) < len(indexes):
        problems.append(
            f"Its unique index {' or '.join(sorted(indexes))} has an SQL expression, and can't be enforced. "
            f"Declare it with `.unique(…)` and `where=` or `key=`, or add unenforced={sorted(indexes)}."
        )
    if problems:
        raise AppUsageError(
            f"The table {table.name} would admit invalid rows. {' '.join(sorted(problems))}", where=table.line
        )


def _implied_indexes(table: TableDefinition) -> dict[str, list[str]]:
    """Return the fields of each by its name. SQLAlchemy keeps them in sets, but all nodes need one order."""
    stored = getattr(table.row_type, "model_fields", {}).keys()
    unique = [
        fields
        for kind, constraint, fields in _constraints(table.row_type)
        if kind in ("PrimaryKeyConstraint", "UniqueConstraint", "Index") and _has_only_columns(constraint)
    ]
    return {
        "__".join(["unique", *fields]): fields
        for fields in sorted(unique)
        if fields and {*fields} <= stored and not {*table.key} <= {*fields}
    }


def _constraints(row_type: Any) -> Iterator[tuple[str, Any, list[str]]]:
    """Yield each constraint and unique index, after the name of its class and before its fields."""
    for each in constraints_of(row_type):
        field_of = {column: field for field, column in row_type.__mapper__.columns.items()}
        yield type(each).__name__, each, [field_of.get(column, column.name) for column in each.columns]


def _has_only_columns(constraint: Any) -> bool:
    """Return False for a partial index, and for one on an expression."""
    if any(key.endswith("_where") and each is not None for key, each in constraint.dialect_kwargs.items()):
        return False
    # `column.desc()` wraps its column.
    parts = [each.element if _is_ordering(each) else each for each in getattr(constraint, "expressions", ())]
    return all(getattr(each, "table", None) is not None for each in parts)


def _is_ordering(expression: Any) -> bool:
    return getattr(getattr(expression, "modifier", None), "__name__", "") in ("asc_op", "desc_op")
