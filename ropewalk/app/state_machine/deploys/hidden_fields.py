"""Fields that a new release lacks, although no `Migration` says what became of them.

    start       is refused if a row has another value than such a field's default: see `deploy_checks`
    leader      hides the field, as a rollback does, since an old node may write a value after that check
    backfill    removes the defaults from the rows. If it meets no other value, the field is forgotten

A field that a rollback has hidden stays so with all its values, unless the release adds a field to its class. Even
its defaults stay, since the fix may have another default.

Promise:    a value other than the default is never deleted.
Checked by: tests/app/state_machine/deploys/test_table_edits.py
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Final, TypeVar, cast

from msgspec.structs import replace

from ropewalk.app.database.evolution.rows import RowMigration
from ropewalk.app.database.evolution.stamps import Stamp, decoded, encoded
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable, scan
from ropewalk.app.database.store.schema import Backfill, TableSchema
from ropewalk.app.database.store.version_store import decode_version
from ropewalk.app.state_machine.deploys.additions import additions, other_changes, with_bounds_of

_T = TypeVar("_T")

_WHOLE_PASS: Final = Backfill(start=END, versions_start=END)


def fields_to_hide(stored: TableSchema, own: TableSchema, migration: RowMigration) -> list[str]:
    """Return the paths of the stored fields that a release's `own` table lacks, or none unless it can hide all."""
    newest, definition = stored.newest, migration.definition
    if newest.fields.keys() <= own.fields.keys() or stored.follows or own.follows:
        return []
    # A conversion would miss the hidden values.
    passes = [*stored.backfill.earlier, stored.backfill] if stored.backfill else []
    if migration.stamp or any(each.stamp or each.upgrade or each.renamed or each.dropped for each in passes):
        return []
    if definition.upgrade_name not in ("", *stored.upgrades):
        return []
    if newest.fields.keys() & {*definition.renamed, *definition.dropped}:
        return []
    if any(key not in own.fields and name in own.stored_names for name, key in newest.stored_names.items()):
        # The field has only got another name in JSON.
        return []
    paths = [*additions(own, newest).fields]
    if not all(_class_of(_stamp_of(each), path) for each in (own, newest) for path in paths):
        return []
    return [] if any(other_changes(without_fields(newest, paths), newest, definition.codec)) else paths


def removable(stored: TableSchema, own: TableSchema, paths: Collection[str]) -> list[str]:
    """Return the fields among `paths` whose defaults a release's backfill removes."""
    candidates = {*stored.unused, *_possibly_renamed(stored, own, paths)}
    return [path for path in paths if path in candidates]


def defaults_of(table: TableSchema, paths: Collection[str]) -> dict[str, str]:
    """Return `TableSchema.unused` for some of a table's fields."""
    stamp = _stamp_of(table)
    return {path: stamp.shapes[_class_of(stamp, path)].defaults.get(_last_name(path), "") for path in paths}


def hiding(table: TableSchema, newest: TableSchema, paths: Collection[str], unused: Mapping[str, str]) -> TableSchema:
    """Return a table that hides some fields of the `newest` one. If no pass is left, it forgets the `unused` ones."""
    if table.backfill is None:
        paths = [each for each in paths if each not in unused]
        table, unused = replace(table, forgotten=sorted({*table.forgotten, *unused})), {}
    table = replace(table, unused=dict(unused), later=None, unknown=None)
    if not paths:
        return table
    later = as_later(table, with_fields_of(table, newest, paths))
    return replace(table, later=later, unknown=later.unknown)


def as_seen_by(earlier: TableSchema, later: TableSchema) -> TableSchema:
    """Return a later table after a rollback, which brings back the earlier bounds and forgotten fields."""
    optional = [path for path, text in earlier.fields.items() if "required" not in text.split()]
    if returning := [path for path in optional if path in later.forgotten]:
        later = with_fields_of(later, earlier, returning)
    return with_bounds_of(earlier, later)


def as_later(own: TableSchema, newest: TableSchema) -> TableSchema:
    """Return `TableSchema.later` for a table that lacks parts of the `newest` one."""
    return replace(TableSchema(0, [], {}, later=newest).newest, later=None, unknown=additions(own, newest))


def after_step(table: StoredTable, after: TableSchema, store: Readable) -> TableSchema:
    """Return a table's schema after a step of its backfill, whose rows may have values in `unused` fields."""
    used = set[str]()
    for row in rows_and_versions(table, store, cast(Backfill, table.schema.backfill), after.backfill or _WHOLE_PASS):
        used.update(table.unknown_fields(row))
    unused = {path: each for path, each in after.unused.items() if path not in used}
    if after.backfill is not None:
        return replace(after, unused=unused)
    return hiding(after, after.newest, hidden_paths(after), unused)


def rows_and_versions(
    table: StoredTable, store: Readable, start: Backfill | None = None, stop: Backfill = _WHOLE_PASS
) -> Iterator[bytes]:
    """Yield a table's stored rows and their earlier versions, or those between two positions of a pass."""
    start = start or Backfill()
    if start.start < stop.start:
        yield from (row for _, row in scan(store, table.prefix + start.start, table.prefix + stop.start))
    if table.history is not None and start.versions_start < stop.versions_start:
        prefix = table.history.earlier
        for _, version in scan(store, prefix + start.versions_start, prefix + stop.versions_start):
            if row := decode_version(version).row:
                yield row


def hidden_paths(table: TableSchema) -> list[str]:
    """Return the fields that this partition's rows may have, and that the table's class lacks."""
    return [*table.later.unknown.fields] if table.later and table.later.unknown else []


def must_be_unused(stored: TableSchema, needed: TableSchema) -> list[str]:
    """Return the fields that a new release may hide only if they have no values, since it may have renamed them."""
    return _possibly_renamed(stored, needed, hidden_paths(needed))


def _possibly_renamed(stored: TableSchema, own: TableSchema, paths: Collection[str]) -> list[str]:
    grown = {path.rpartition(".")[0] for path in own.fields.keys() - stored.newest.fields.keys()}
    return [path for path in paths if path in stored.fields or path.rpartition(".")[0] in grown]


def without_fields(table: TableSchema, paths: Collection[str]) -> TableSchema:
    """Return a table that doesn't describe some fields. Its stamp and its names stay."""

    def rest(by_path: Mapping[str, _T]) -> dict[str, _T]:
        return {path: each for path, each in by_path.items() if not is_within(path, paths)}

    return replace(
        table,
        fields=rest(table.fields),
        types=rest(table.types),
        enums=rest(table.enums),
        positions=rest(table.positions),
    )


def with_fields_of(table: TableSchema, other: TableSchema, paths: Collection[str]) -> TableSchema:
    """Return a table that also describes some fields of another."""

    def joined(own: Mapping[str, _T], others: Mapping[str, _T]) -> dict[str, _T]:
        return {**own, **{path: each for path, each in others.items() if is_within(path, paths)}}

    top_level = {path.partition(".")[0] for path in paths}
    names = {name: key for name, key in other.stored_names.items() if key in top_level}
    return replace(
        table,
        fields=joined(table.fields, other.fields),
        types=joined(table.types, other.types),
        enums=joined(table.enums, other.enums),
        classes=joined(table.classes, other.classes),
        positions=joined(table.positions, other.positions),
        stored_names=table.stored_names | names,
        private=sorted({*(table.private or ()), *names.keys() & (other.private or ())}),
        stamp=_joined_stamp(table, other, paths),
    )


def is_within(path: str, fields: Collection[str]) -> bool:
    """Return True if a dotted path names one of some fields, or a part of one."""
    return any(path == field or path.startswith(f"{field}.") for field in fields)


def _joined_stamp(table: TableSchema, other: TableSchema, paths: Collection[str]) -> bytes:
    own, source = _stamp_of(table), _stamp_of(other)
    shapes = dict(own.shapes)
    shapes |= {key: each for key, each in source.shapes.items() if key not in shapes and key != source.root}
    for path in paths:
        key, source_key, name = _class_of(own, path), _class_of(source, path), _last_name(path)
        if not (key and source_key):
            continue
        shape, source_shape = shapes[key], source.shapes[source_key]
        shape = replace(shape, fields=shape.fields | {name: source_shape.fields.get(name)})
        if name in source_shape.defaults:
            shapes[key] = replace(shape, defaults=shape.defaults | {name: source_shape.defaults[name]})
        else:
            shapes[key] = replace(shape, optional=[*dict.fromkeys([*shape.optional, name])])
    return table.stamp and encoded(replace(own, shapes=shapes))


def _stamp_of(table: TableSchema) -> Stamp:
    return decoded(table.stamp, start=0) if table.stamp else Stamp()


def _class_of(stamp: Stamp, path: str) -> str:
    """Return the key of the shape that a field belongs to, or an empty text unless that is a single object."""
    kind = stamp.root
    for name in path.split("."):
        if not (isinstance(kind, str) and kind in stamp.shapes):
            return ""
        key, kind = kind, stamp.shapes[kind].fields.get(name)
    return key


def _last_name(path: str) -> str:
    return path.rpartition(".")[2]
