"""The order of an app's schemas, so that code which starts later doesn't count as newer.

The schema lists the versions that have led the partition. Code of an earlier one may run if it has the stored fields
and has missed no upgrade. It then keeps the newer tables and unique indexes. To go back on purpose, code must differ
from what was recorded: by `renamed`, `dropped`, an `upgrade`, or a higher `schema_version`.

Checked by: tests/app/test_deploys.py
"""

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.app.registry import Registry
from ropewalk.app.store.schema import Schema, SchemaVersion, TableSchema

_VERSIONS_KEPT: Final = 200
_RULES_KEPT: Final = 8


def earlier_version(stored: Schema, code: Registry) -> SchemaVersion | None:
    """Return the recorded version of this code, if newer code has led the partition since."""
    if not stored.history:
        return None
    own, newest = code.schema_version, stored.history[-1]
    same = [each for each in reversed(stored.history) if each.id == own.id]
    if own.number < newest.number:
        return same[0] if same else replace(own, upgrades=newest.upgrades)
    if own.number == newest.number and (before := _before_upgrade(stored, code)):
        return before
    # Such as the newest code without a finished `upgrade=`, which may have the schema from before that.
    if own.structure == newest.structure and own.rules[0] in newest.rules:
        return None
    recorded = next((each for each in same if own.rules[0] in each.rules), same[0] if same else None)
    if recorded is None and own.number == newest.number and own.rules[0] not in newest.rules:
        # Such as a hotfix of the code from before an upgrade.
        expecting = {name for name, each in stored.tables.items() if each.expects_upgrade}
        if missed := {name for name, each in code.tables.items() if name in expecting and each.upgrade is None}:
            return replace(
                own, upgrades={name: count for name, count in newest.upgrades.items() if name not in missed}
            )
    return None if recorded is newest else recorded


def _before_upgrade(stored: Schema, code: Registry) -> SchemaVersion | None:
    """Return the version that had this code's functions just before an upgrade which this code doesn't declare.

    If the upgrade's deploy changed nothing else, removing it gives the old code. Only `schema_version` can differ.
    """
    own = code.schema_version
    for name, table in stored.tables.items():
        definition = code.tables.get(name)
        if table.expects_upgrade and definition and definition.upgrade is None and definition.has_fields_of(table):
            for each in reversed(stored.history):
                is_same = each.number == own.number and own.rules[0] in each.rules
                if is_same and each.upgrades.get(name, 0) == len(table.upgrades) - 1:
                    return each
    return None


def history_with(stored: Schema, code: Registry, tables: Mapping[str, TableSchema]) -> list[SchemaVersion]:
    """Return the history after code that is not earlier has led, with these tables."""
    own = replace(
        code.schema_version, upgrades={name: len(each.upgrades) for name, each in tables.items() if each.upgrades}
    )
    history = stored.history
    if history and history[-1].id == own.id:
        rules = history[-1].rules
        return (
            history
            if own.rules[0] in rules
            else [*history[:-1], replace(own, rules=[*rules, *own.rules][-_RULES_KEPT:])]
        )
    return [*history, own][-_VERSIONS_KEPT:]


def way_back(stored: Schema) -> str:
    """Return how to make earlier code the newest."""
    return f"App(…, schema_version={stored.history[-1].number + 1})"


def order_problems(stored: Schema, code: Registry) -> Iterator[str]:
    """Yield why code of an earlier version can't keep the newer fields and constraints."""
    if (earlier := earlier_version(stored, code)) is None:
        return
    is_recorded = any(each.id == earlier.id for each in stored.history)
    for name, definition in code.tables.items():
        table, advice = stored.tables.get(name), f"deploy this code with {way_back(stored)}"
        if table is None:
            if not is_recorded and earlier.number == stored.history[-1].number:
                continue
            change = f"dropped the table {name}"
        elif len(table.upgrades) > earlier.upgrades.get(name, 0):
            change = f"upgraded the rows of {name} with {table.upgrades[-1]}"
            advice = (
                "write the inverse upgrade under a new name. If this code does read the upgraded rows, keep its "
                f"`upgrade=`, or use {way_back(stored)}"
            )
        elif not definition.has_fields_of(table):
            change = f"changed the fields of {name}"
            advice += ", and with `dropped=` or `renamed=` for the newer fields"
        elif table.move_epoch and table.is_replicated != definition.is_replicated:
            change = f"changed `replicated` of {name}"
        elif table.follows != definition.follows:
            change = f"changed `follows` of {name}"
        elif unknown := sorted({*table.referrers} - {*definition.referrer_names}):
            change = f"added the reference from {unknown[0]} to {name}"
        elif any(each.expires and each.name not in table.indexes for each in definition.indexes):
            change = f"removed `expires` from {name}"
        elif lost := [
            index
            for index, each in table.indexes.items()
            if each.is_unique and not definition.has_index(index, each) and not definition.can_inherit(index, each)
        ]:
            change = f"added or changed the unique index {lost[0]} of {name}"
        else:
            continue
        yield f"{definition.line}: Newer code has {change}. Deploy that code here too. To roll back, {advice}."
