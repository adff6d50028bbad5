"""The values that an `upgrade` replaces in a table with a history, which are kept with their versions.

Promise:    `renamed` and `dropped` reach them, and none stays in the clear once its field is encoded.
Checked by: tests/app/database/rows/test_history_upgrades.py
"""

from collections.abc import Sequence
from typing import Any

import msgspec

from ropewalk.app.database.limits import ROW_BYTES_MAX
from ropewalk.app.database.rows.definitions import StoredTable
from ropewalk.app.database.rows.models.forms import same
from ropewalk.app.database.rows.serialization.encodings import ENCODED, is_encoded
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.version_store import ReplacedValues, StoredVersion


def replaced_values(table: StoredTable, version: StoredVersion, json: bytes | None) -> ReplacedValues:
    """Return a version's `before_upgrade` once its row is migrated to `json`, or has failed to if that is None."""
    if not version.row or not (migrations := table.missed_migrations(version.row)):
        return version.before_upgrade
    upgrades = [each.upgrade for each in migrations if each.upgrade and json]
    if not upgrades and not version.before_upgrade:
        return {}
    kept, old = decoded(version.before_upgrade), table.renamed_fields(version.row)
    new = msgspec.json.decode(json) if json else old
    for migration in migrations:
        for upgrade, fields in kept.items():
            kept[upgrade] = {
                migration.renamed.get(name, name): each
                for name, each in fields.items()
                if name not in migration.dropped
            }
    if upgrades:
        was, now = map(table.codec.clear_data, (old, new)) if table.codec.encoding else (old, new)
        kept[upgrades[-1]] = {name: old[name] for name in old if not same(was[name], now.get(name, ...))}
    nested = [path.split(".") for each in migrations for path in each.dropped if "." in path]
    gained = {name for name in new if _encoded_count(new[name]) > _encoded_count(old.get(name))}
    declared = {path.partition(".")[0] for path, types in table.schema.types.items() if ENCODED in types}
    for fields in kept.values():
        for name, *path in nested:
            _drop(fields.get(name), path)
        for name, value in list(fields.items()):
            # An upgrade may have moved a field that is gone into an encoded one.
            if name in gained or (gained and name not in new) or (name in declared and not _encoded_count(value)):
                del fields[name]
    values = {upgrade: msgspec.json.encode(fields) for upgrade, fields in kept.items() if fields}
    while len(values) > 1 and sum(map(len, values.values())) > ROW_BYTES_MAX:
        del values[next(iter(values))]
    return values


def all_replaced(
    table: StoredTable, version: StoredVersion, shadows: Sequence[StoredVersion], json: bytes | None
) -> ReplacedValues:
    """Return the `replaced_values` of a version together with those of its shadows."""
    values: ReplacedValues = {}
    for each in *shadows, version:
        values |= replaced_values(table, each, json)
    return values


def keep_replaced(table: StoredTable, store: Overlay, key: bytes, stored: bytes, json: bytes, time_ns: int) -> int:
    """Write what the migration of a current row to `json` replaces into its history, and return the size of that."""
    if table.history is None or not (values := replaced_values(table, StoredVersion(0, 0, row=stored), json)):
        return 0
    writes = table.history.record_upgrade(store, key, table.generation + json, values, time_ns)
    store.writes.update(writes)
    return sum(map(len, writes)) + sum(map(len, writes.values()))


def decoded(values: ReplacedValues) -> dict[str, dict[str, Any]]:
    """Return replaced values as JSON data."""
    return {upgrade: msgspec.json.decode(json) for upgrade, json in values.items()}


def fields_before(upgrade: str, values: ReplacedValues) -> dict[str, Any]:
    """Return the values from before an upgrade of the fields that it or a later one has changed, or none."""
    fields: dict[str, Any] = {}
    for name, replaced in reversed(decoded(values).items()):
        fields |= replaced
        if name == upgrade:
            return fields
    return {}


def _drop(data: Any, path: Sequence[str]) -> None:
    """Remove a nested field. Its path doesn't name the lists, dicts and tags on the way."""
    if type(data) is dict and path[0] in data:
        if len(path) == 1:
            del data[path[0]]
        else:
            _drop(data[path[0]], path[1:])
    else:
        for each in _children(data):
            _drop(each, path)


def _encoded_count(data: Any) -> int:
    return 1 if is_encoded(data) else sum(map(_encoded_count, _children(data)))


def _children(data: Any) -> list[Any]:
    return list(data.values()) if type(data) is dict else data if type(data) is list else []
