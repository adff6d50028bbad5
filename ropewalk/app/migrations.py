"""Changing an app that has data: comparing its code with the stored schema, and migrating in steps.

    start       `problems` refuses code that would lose or misread stored data
    any node    `reconciled` is the schema that the code needs. Rows are migrated as they are read
    leader      writes that schema, and then with each record does a step of `advance`: rows are rewritten, new
                indexes are filled, and dropped ones removed

Promise:    no stored field, table or waiting command is lost unless the code says so; each row is upgraded once.
Not given:  uniqueness before a new unique index is ready: a duplicate keeps it from becoming ready, and is named.
Checked by: tests/app/test_migrations.py
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from ropewalk.app.codecs import reason_of
from ropewalk.app.definitions import StoredTable, TableDefinition
from ropewalk.app.errors import Refuse
from ropewalk.app.keys import END
from ropewalk.app.limits import BACKFILL_RETRY_S, BACKFILL_ROWS, CONFLICTS_MAX, RECORD_RESULT_BYTES
from ropewalk.app.overlay import Overlay, Readable, scan
from ropewalk.app.queue import ENQUEUED
from ropewalk.app.registry import Registry
from ropewalk.app.schema import (
    COUNTS,
    QUEUE,
    QUEUE_END,
    Backfill,
    IndexSchema,
    Obstacle,
    Schema,
    TableSchema,
    prefix_of,
)
from ropewalk.errors import Damaged, NotAccepted, described

_STOPPING: Final = (Damaged, NotAccepted)


def reconciled(stored: Schema, code: Registry, store: Readable) -> Schema:
    """Return the schema that the code needs, with the work that leads there from the stored one."""
    numbers = iter(range(stored.last_number + 1, 2**24))
    tables = {}
    for name, definition in code.tables.items():
        before = stored.tables.get(name)
        if before is None:
            before = TableSchema(
                next(numbers), list(definition.key), definition.fields, upgrades=upgrade_of(definition)
            )
        has_rows = int(store.get(COUNTS + prefix_of(before.number)) or 0) > 0
        tables[name] = _reconciled_table(before, definition, numbers, has_rows=has_rows)
    dropped = [prefix_of(number) for number in sorted(_numbers(stored.tables) - _numbers(tables))]
    garbage = [(start, start + END) for prefix in dropped for start in (prefix, COUNTS + prefix)]
    return Schema(tables, code.signatures, [*stored.garbage, *garbage], next(numbers) - 1)


def _reconciled_table(
    before: TableSchema, definition: TableDefinition, numbers: Iterator[int], *, has_rows: bool
) -> TableSchema:
    upgrade = [name for name in upgrade_of(definition) if name not in before.upgrades]
    migrates = bool(upgrade) or before.fields != definition.fields
    indexes = {}
    for index in definition.indexes:
        there = before.indexes.get(index.name)
        # Changed types and an upgrade may change what is indexed.
        is_stale = bool(upgrade) or any(
            before.fields.get(path, text) != text for path, text in definition.fields.items()
        )
        if there is None or there.definition != index.fingerprint or is_stale:
            there = IndexSchema(next(numbers), index.fingerprint, not has_rows)
        indexes[index.name] = there
    backfill = before.backfill
    if migrates:
        backfill = Backfill(b"", True, dict(definition.renamed), list(definition.dropped), "".join(upgrade))
    elif any(each != before.indexes.get(name) for name, each in indexes.items()):
        backfill = replace(backfill or Backfill(), start=b"", obstacles=[], retry_ns=None)
    if not has_rows:
        backfill, indexes = None, {name: replace(each, is_ready=True) for name, each in indexes.items()}
    generation = (before.generation + migrates) % 2**16
    upgrades = [*before.upgrades, *upgrade]
    return TableSchema(
        before.number, list(definition.key), definition.fields, generation, upgrades, indexes, backfill
    )


def upgrade_of(definition: TableDefinition) -> list[str]:
    """Return the name of the upgrade function of a table in a list, which is empty if it has none."""
    return [] if definition.upgrade is None else [definition.upgrade.__name__]


def _numbers(tables: Mapping[str, TableSchema]) -> set[int]:
    indexes = {index.number for table in tables.values() for index in table.indexes.values()}
    return indexes | {table.number for table in tables.values()}


# Whether the code may start.


def problems(stored: Schema, code: Registry, store: Readable) -> list[str]:
    """Return why this code must not start on the stored data, each reason with what to do.

    It reads all rows of a table whose fields have changed in a way that a row may not fit, and all waiting commands
    if the parameters of a command have changed.
    """
    found = []
    needed = reconciled(stored, code, store)
    for name, table in stored.tables.items():
        if not int(store.get(COUNTS + prefix_of(table.number)) or 0):
            continue
        definition = code.tables.get(name)
        if definition is not None:
            reason = _table_problem(table, StoredTable(definition, needed.tables[name]), store)
            found += [f"{definition.line}: {reason}"] if reason else []
        elif name not in code.dropped:
            found.append(
                f"The stored table {name} has rows, but the app doesn't define it. If its class was renamed, use "
                f"app.table(…, name={name!r}). To delete the rows, use App(…, dropped=[{name!r}])."
            )
    if any(code.signatures.get(name) != text for name, text in stored.commands.items() if name.isidentifier()):
        found += queue_problems(code, store)
    return found


def _table_problem(before: TableSchema, table: StoredTable, store: Readable) -> str:
    definition = table.definition
    name, is_changed = definition.name, before.generation != table.schema.generation
    if [definition.renamed.get(field, field) for field in before.key] != list(definition.key):
        return (
            f"The key of {name} is stored as ({', '.join(before.key)}), and can't be changed. Define a table with "
            "another name, and copy the rows with a command."
        )
    if before.backfill is not None and before.backfill.migrates:
        if is_changed or before.backfill.upgrade not in ("", *upgrade_of(definition)):
            return (
                f"The last migration of {name} is unfinished. Run the previous code until /health no longer says so."
            )
        return ""
    if not is_changed:
        return ""
    upgrades = table.schema.upgrades != before.upgrades
    moved = {_renamed(path, definition.renamed): text for path, text in before.fields.items()}
    gone = [path for path in moved if path not in definition.fields and not _is_within(path, definition.dropped)]
    if gone and not upgrades:
        return (
            f"The stored field `{gone[0]}` of {name} is gone. Say what became of it: renamed={{{gone[0]!r}: …}}, "
            f"dropped=[{gone[0]!r}] or upgrade=function, in app.table(…)."
        )
    may_not_fit = any(
        moved.get(path, "required" not in text.split() and text) != text for path, text in definition.fields.items()
    )
    return first_misfit(table, store) if upgrades or may_not_fit else ""


def first_misfit(table: StoredTable, store: Readable) -> str:
    """Return why the code can't read a stored row of a table, or an empty text if it can read all."""
    definition = table.definition
    for stored_key, stored in scan(store, table.prefix, table.prefix + END):
        try:
            _migrated(table, stored_key[len(table.prefix) :], stored)
        except _STOPPING:
            raise
        except Exception as error:  # noqa: BLE001 - whatever the app's `upgrade` and validators raise
            return (
                f"A stored row of {definition.name} doesn't fit the new code: {_why(error)}. Give new fields a "
                "default, or convert rows with app.table(…, upgrade=function)."
            )
    return ""


def queue_problems(code: Registry, store: Readable) -> list[str]:
    """Return why the code can't run commands that are enqueued, once for each name."""
    found: dict[str, str] = {}
    for _, value in scan(store, QUEUE, QUEUE_END):
        call = ENQUEUED.decode(value).call
        if call.name in found or call.name in code.dropped:
            continue
        discard = f"To discard them, use App(…, dropped=[{call.name!r}])."
        if call.name not in code.commands:
            found[call.name] = f"Enqueued runs of {call.name} wait, but the app has no such command. {discard}"
            continue
        try:
            code.commands[call.name].arguments_in(call.arguments)
        except Refuse as refusal:
            where = code.commands[call.name].line
            found[call.name] = (
                f"{where}: Enqueued runs no longer fit. {refusal.detail} Keep the old parameters until they have run."
            )
    return list(found.values())


def _renamed(path: str, renamed: Mapping[str, str]) -> str:
    first, dot, rest = path.partition(".")
    return renamed.get(first, first) + dot + rest


def _is_within(path: str, fields: Any) -> bool:
    return any(path == field or path.startswith(f"{field}.") for field in fields)


def _migrated(table: StoredTable, key: bytes, stored: bytes) -> tuple[Any, bytes]:
    """Return a stored row as the code reads it, and its JSON."""
    json = table.json_of(stored)
    row = table.definition.codec.load(json)
    if table.definition.key_of(row) != key:
        raise ValueError("its key would change")
    return row, json


def _why(error: Exception) -> str:
    return reason_of(error) if isinstance(error, ValueError) else described(error)


# The steps.


def advance(schema: Schema, code: Registry, store: Overlay, *, time_ns: int) -> Schema:
    """Do one step of the work that a reconciled schema lists, and return the schema after it."""
    for name, table in schema.tables.items():
        if table.backfill is not None and (table.backfill.retry_ns or 0) <= time_ns:
            after = _backfilled(StoredTable(code.tables[name], table), table.backfill, store, time_ns=time_ns)
            return replace(schema, tables={**schema.tables, name: after})
    if not schema.garbage:
        return schema
    (start, stop), *others = schema.garbage
    rows = store.page(start, stop, limit=BACKFILL_ROWS)
    store.writes.update((key, b"") for key, _ in rows)
    return replace(schema, garbage=others if len(rows) < BACKFILL_ROWS else [(rows[-1][0], stop), *others])


def _backfilled(table: StoredTable, backfill: Backfill, store: Overlay, *, time_ns: int) -> TableSchema:
    retry_ns = time_ns + BACKFILL_RETRY_S * 10**9
    if backfill.retry_ns is not None:
        rows = [(each.key, store.get(table.prefix + each.key)) for each in backfill.obstacles]
        left = [found for key, stored in rows if stored and (found := _fill(table, key, stored, store))]
        # The pass is repeated, since it may have met more obstacles than it lists.
        return replace(
            table.schema, backfill=replace(backfill, start=b"", obstacles=left, retry_ns=retry_ns if left else None)
        )
    obstacles, size = list(backfill.obstacles), 0
    page = store.page(table.prefix + backfill.start, table.prefix + END, limit=BACKFILL_ROWS + 1)
    for count, (stored_key, stored) in enumerate(page):
        key = stored_key[len(table.prefix) :]
        if count == BACKFILL_ROWS or size >= RECORD_RESULT_BYTES:
            return replace(table.schema, backfill=replace(backfill, start=key, obstacles=obstacles))
        size += len(stored)
        if (found := _fill(table, key, stored, store)) and len(obstacles) < CONFLICTS_MAX:
            obstacles.append(found)
    if obstacles:
        return replace(table.schema, backfill=replace(backfill, obstacles=obstacles, retry_ns=retry_ns))
    indexes = {name: replace(index, is_ready=True) for name, index in table.schema.indexes.items()}
    return replace(table.schema, indexes=indexes, backfill=None)


def _fill(table: StoredTable, key: bytes, stored: bytes, store: Overlay) -> Obstacle | None:
    """Migrate one row and add it to the indexes that are being built. Return what prevents that, if anything."""
    definition, obstacle = table.definition, None
    try:
        row, json = _migrated(table, key, stored)
        if not stored.startswith(table.generation):
            store.writes[table.prefix + key] = table.generation + json
        for index in table.indexes:
            entry = None if index.is_ready else index.entry_of(row, key)
            holder = store.get(entry) if entry and index.definition.is_unique else None
            if holder is not None and holder != key:
                other, _ = _migrated(table, holder, store.get(table.prefix + holder) or b"")
                both = f"{definition.shown_key(other)} and {definition.shown_key(row)}"
                obstacle = Obstacle(key, f"the rows {both} break the unique index {index.definition.name}")
            elif entry is not None:
                store.writes[entry] = key
    except _STOPPING:
        raise
    except Exception as error:  # noqa: BLE001 - whatever the app's functions and validators raise
        return Obstacle(key, f"a row can't be migrated or indexed ({_why(error)[:300]})")
    return obstacle


def progress_warnings(schema: Schema, log_name: str) -> list[str]:
    """Return a warning for each table that is being migrated or indexed, with the rows that prevent it."""
    warnings = []
    for name, table in schema.tables.items():
        if (backfill := table.backfill) is None:
            continue
        work = [f"the index {index}" for index, stored in table.indexes.items() if not stored.is_ready]
        what = " and ".join(["a migration"] * backfill.migrates + work) or "a migration"
        if backfill.obstacles:
            reasons = "; ".join(each.reason for each in backfill.obstacles)
            warnings.append(f"{log_name} can't finish {what} of {name}: {reasons}. Change or delete these rows.")
        else:
            warnings.append(f"{log_name} is working on {what} of {name}. Lookups in a new index wait for it.")
    return warnings
