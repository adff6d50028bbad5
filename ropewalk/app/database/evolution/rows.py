"""Numbered migrations of a table's rows. A row's stamp is in the schema, and its generation refers to it.

To the backfill, the indexes and the history, they look like a table's own `renamed`, `dropped` and `upgrade`.

Checked by: tests/app/database/evolution/test_migrations.py
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Migration, inverse_renames, name_after
from ropewalk.app.database.evolution.conversion import ROW, Loader, convert
from ropewalk.app.database.evolution.plans import ChangePlan, TypeTree
from ropewalk.app.database.evolution.row_plans import RowPlan
from ropewalk.app.database.evolution.shapes import (
    ANY,
    Catalog,
    Kind,
    Shape,
    class_names,
    names_in,
    names_within,
    parts_of,
)
from ropewalk.app.database.evolution.stamps import (
    AppCode,
    AppStamp,
    Declared,
    Stamp,
    TableStamp,
    decoded,
    encoded,
    upgrades_of,
)
from ropewalk.app.database.rows.arguments.codecs import to_json
from ropewalk.app.database.rows.codec import MARK, TAG_BYTES
from ropewalk.app.database.rows.definitions import PageConversion, TableDefinition
from ropewalk.app.database.store.schema import TableSchema


class RowMigration(NamedTuple):
    """The migrations that rows with a `stamp` lack, which is empty if there are none.

    `definition` has their effect on the fields as its `renamed` and `dropped`. If they do more, they count as the
    `upgrades`. Otherwise only the `reindexed` fields may get other values. Rows with recorded types have a `plan`.
    """

    definition: TableDefinition
    stamp: bytes = b""
    upgrades: Sequence[str] = ()
    reindexed: frozenset[str] = frozenset()
    plan: RowPlan | None = None


@lru_cache(1_024)
def row_type(code: AppCode, name: str) -> Declared:
    """Return the type of a table's rows."""

    def describe(catalog: Catalog) -> Kind:
        root = catalog.of_form(code.tables[name].codec.forms[0])
        catalog.add_subclasses(but=code.tables[name].row_type)
        return root

    return Declared(code, describe)


def table_stamp(code: AppCode, name: str) -> bytes:
    """Return `TableSchema.stamp` for this code."""
    return encoded(Stamp((own := row_type(code, name)).root, own.shapes))


def row_migration(code: AppCode, name: str, stored: TableSchema, number: int) -> RowMigration:
    """Return the migrations of a stored table that follow a number."""
    migration = _missed_by_rows(code, name, stored, number)
    if not stored.stamp or code.tables[name].upgrade_name not in ("", *stored.upgrades):
        return migration
    if migration.stamp:
        return migration._replace(plan=plan_of(code, name, migration.stamp))
    return migration._replace(plan=code.derived[_planned, code, name, stored.stamp, code.chain.number])


def plan_of(code: AppCode, name: str, stamp: bytes) -> RowPlan | None:
    """Return the plan for the rows that have a `Backfill.stamp`, unless that lacks their types."""
    plan: RowPlan | None = code.derived[_planned, code, name, stamp, None]
    return plan


def _planned(code: AppCode, name: str, stamp: bytes, number: int | None) -> RowPlan | None:
    written, own = decoded(stamp, start=0), row_type(code, name)
    number = written.app.number if number is None else number
    if written.root is None or not code.chain.oldest <= number <= code.chain.number:
        return None
    change = ChangePlan(
        TypeTree(written.root, written.shapes), TypeTree(own.root, own.shapes), code.chain.after(number)
    )
    has_options = any(each.renamed or each.dropped or each.upgrade for each in own.tables.values())
    # An upgrade that is due, but no longer declared, is refused by the general conversion.
    return RowPlan(change, code.tables[name], has_table_options=has_options or _lacks_upgrade(code, name, written))


def _lacks_upgrade(code: AppCode, name: str, written: Stamp) -> bool:
    applied = written.app.tables.get(name, TableStamp()).applied
    return not {*upgrades_of(code.tables[name], code.accepted_schema)} <= {*applied}


def _missed_by_rows(code: AppCode, name: str, stored: TableSchema, number: int) -> RowMigration:
    definition, missed = code.tables[name], [each for each in code.chain.entries if each.number > number]
    if not missed:
        return RowMigration(definition)
    own, inverse = row_type(code, name), inverse_renames(missed)
    written = decoded(stored.stamp, start=0) if stored.stamp else Stamp()
    former = names_in(written.shapes).union(*stored.classes.values())
    due = [
        each
        for each in missed
        if each in code.chain.concerning(own.names | {name_after(one, missed) for one in former})
    ]
    fields = own.shapes[own.root].fields
    # An untyped field may hold an instance of any class.
    untyped = {field for field, kind in fields.items() if ANY in parts_of(kind, own.shapes)}
    if not due and not (untyped and any(not code.has_function(each.target) for each in missed)):
        return RowMigration(definition)
    names = {
        each: definition.renamed.get(each, each) for each in [*stored.fields, *stored.removed] if "." not in each
    }
    dropped, top = [*definition.dropped], code.chain.concerning(class_names(definition.row_type))
    for each in due:
        if each in top:
            dropped += [old for old, new in names.items() if new in each.dropped]
            names = {old: each.renamed.get(new, new) for old, new in names.items() if old not in dropped}
        paths = [path for path, classes in stored.classes.items() if name_after(each.target, inverse) in classes]
        dropped += [f"{path}.{field}" for path in paths for field in each.dropped]
    renamed = {old: new for old, new in names.items() if old != new}
    upgrades = [each for each in stored.upgrades if each.isidentifier()]
    cls = written.root or name_after(definition.row_type.__name__, inverse)
    app = AppStamp(number, rows={cls: name}, tables={name: TableStamp(upgrades)})
    stamp = replace(written if stored.stamp else old_stamps.of_table(stored, own, renamed), app=app)
    return RowMigration(
        replace(definition, renamed=renamed, dropped=dropped),
        encoded(stamp),
        as_upgrades(code, name, due),
        frozenset({*untyped, *renamed, *renamed.values(), *dropped}),
    )


def as_upgrades(code: AppCode, name: str, migrations: Sequence[Migration] | None = None) -> list[str]:
    """Name the last migration that does more to a table than rename or drop its fields, if there is one."""
    if not code.chain.entries:
        return []
    own = row_type(code, name)
    inner = names_within(["tuple", *own.shapes[own.root].fields.values()], own.shapes)
    top = code.chain.concerning({*class_names(code.tables[name].row_type)} - inner)
    return [
        f"migration {each.number}"
        for each in (code.chain.concerning(own.names) if migrations is None else migrations)
        if each not in top or each.convert or each.renamed.keys() & each.renamed.values()
    ][-1:]


def current_names(code: AppCode, name: str) -> dict[str, str]:
    """Return today's name for each former field of a table that was only renamed."""
    table = code.tables[name]
    return {**table.renamed, **code.chain.accepted_names(class_names(table.row_type))}


def planned_conversion(code: AppCode, name: str, stamp: bytes) -> PageConversion | None:
    """Return `RowPlan.convert_page` for the rows that have a `Backfill.stamp`."""
    plan = plan_of(code, name, stamp)
    return None if plan is None else plan.convert_page


def converted_row(code: AppCode, name: str, fields: dict[str, Any], stamp: bytes, stored: bytes) -> bytes:
    """Return the JSON of a `stored` row, whose fields have a `Backfill.stamp`. Raises ValueError."""
    plan = plan_of(code, name, stamp)
    direct = None if plan is None else plan.convert
    if direct is not None and stored.endswith(MARK) and TAG_BYTES not in stored:
        # The general conversion takes an unusual row, and explains a failure.
        with suppress(Exception):
            return direct(fields)[1]
    return converted_in_general(code, name, fields, stamp, stored)


def converted_in_general(code: AppCode, name: str, fields: dict[str, Any], stamp: bytes, stored: bytes) -> bytes:
    """Do as `converted_row` does, without a plan."""
    codec = code.tables[name].codec
    loader = Loader(codec.load, codec.load, lambda: [codec])
    converted = convert(to_json(fields) + MARK, decoded(stamp, start=0), row_type(code, name), ROW, loader)
    data = msgspec.json.decode(converted.json)
    return codec.adopt(data, stored, {key: each for key, each in data.items() if key not in converted.changed})


def subclass_additions(earlier: bytes, later: bytes) -> Iterator[str]:
    """Yield the fields that subclasses have gained between two `TableSchema.stamp`, as `Class.field`."""
    if earlier and later and earlier != later:
        old, new = decoded(earlier, start=0), decoded(later, start=0)
        declared = names_within(new.root, new.shapes)
        for key in sorted(old.shapes.keys() & new.shapes.keys() - declared):
            inherited = [new.shapes.get(each, Shape()).fields for each in new.shapes[key].bases]
            gained = {*new.shapes[key].fields}.difference(old.shapes[key].fields, *inherited)
            yield from (f"{key}.{name}" for name in sorted(gained))


def number_in(stamp: bytes) -> int:
    """Return the number of the rows that have a `Backfill.stamp`."""
    return decoded(stamp, start=0).app.number
