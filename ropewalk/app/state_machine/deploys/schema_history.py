"""The order of an app's schemas, so that code which starts later doesn't count as newer.

The schema lists the versions that have led the partition. `deploys.rollbacks` says when code of an earlier one may
run. It undoes nothing. To go back for good, code must differ from what was recorded: by an edited function, a
`Migration`, or a higher `schema_version`.

Checked by: tests/app/state_machine/deploys/test_deploys.py
"""

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.store.schema import Schema, SchemaVersion, TableSchema

_VERSIONS_KEPT: Final = 200
_RULES_KEPT: Final = 8


def earlier_version(stored: Schema, code: Registry) -> SchemaVersion | None:
    """Return the recorded version of this code, if newer code has led the partition since."""
    if not stored.history or code.chain.number > stored.migration:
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
    if recorded is None or recorded is newest:
        return None
    # Such as a revert together with a fix. Its tables alone don't make it old, unless rows were upgraded since.
    is_new = own.number == newest.number and own.rules[0] not in recorded.rules and not has_run(stored, code)
    is_upgraded = any(recorded.upgrades.get(name) != newest.upgrades.get(name) for name in code.tables)
    return None if is_new and not is_upgraded else recorded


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


def has_run(stored: Schema, code: Registry) -> bool:
    """Return True if this release has led the partition before, and no rename or upgrade has come since."""
    own = code.schema_version
    return not {code.source_checksum, own.id + own.rules[0]}.isdisjoint(_deployed(stored))


def follows_newer_code(stored: Schema, code: Registry) -> bool:
    """Return True if this release has led before, and the last leader is not in its lineage.

    The history misses that for a hotfix, which stays its last entry when the rolled-back release leads again.
    """
    return has_run(stored, code) and stored.last_leader in stored.newer_than(code.release)


def deployed_with(stored: Schema, code: Registry) -> list[str]:
    """Return `Schema.deployed` after this code has led."""
    for name, own in code.tables.items():
        table = None if has_run(stored, code) else stored.tables.get(name)
        # A later field may take a former name, with another meaning.
        if table and (own.renamed.keys() & table.newest.fields or own.upgrade_name not in ("", *table.upgrades)):
            return [code.source_checksum]
    return list(dict.fromkeys([*_deployed(stored), code.source_checksum]))[-_VERSIONS_KEPT:]


def _deployed(stored: Schema) -> list[str]:
    # Up to release 0.5.0, only the history told which code had led.
    return stored.deployed or [each.id + rules for each in stored.history[-1:] for rules in each.rules]
