"""Whether an earlier release can run on the data of a later one.

A release that has led a partition before starts unchanged, if later ones have only added to it:

    they have added       the earlier release
    a field               hides it, and keeps it in each row that it writes: see `rows.tables.unknown_fields`
    an enum member        fails to read the rows that have it
    another bound         has its own again. If that is tighter, its start checks the rows
    an index              removes it, or maintains it if it is unique
    a table               leaves it alone. Its backfill and its expiry pause
    a function            leaves its work waiting: see `Parked`

Going forward is an ordinary migration, which gives the new rows their defaults and builds the indexes again.

Promise:    a rollback deletes no value, and admits no duplicate into a unique index of the later release.
Checked by: tests/app/state_machine/deploys/test_rollbacks.py, tests/deploys/
"""

from collections.abc import Collection, Iterator

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution.rows import subclass_additions
from ropewalk.app.database.rows.codec import RowCodec
from ropewalk.app.database.store.schema import Schema, TableSchema
from ropewalk.app.state_machine.deploys.additions import additions, loosened_fields, other_changes
from ropewalk.app.state_machine.deploys.hidden_fields import as_seen_by, hidden_paths
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.app.state_machine.deploys.new_fields import only_adds
from ropewalk.app.state_machine.deploys.schema_history import earlier_version, has_run, way_back
from ropewalk.core.lsm.ordered_store import OrderedStore


def order_problems(stored: Schema, code: Registry) -> Iterator[str]:
    """Yield why code of an earlier version can't keep the newer fields and constraints."""
    if (earlier := earlier_version(stored, code)) is None:
        return
    is_recorded = any(each.id == earlier.id for each in stored.history)
    own = reconciled(Schema(), code, OrderedStore()).tables
    # Such code may bring back what a hotfix has never had.
    is_left_behind = code.release in stored.newer_than(stored.last_leader)
    for name, definition in code.tables.items():
        table, advice = stored.tables.get(name), f"deploy this code with {way_back(stored)}"
        if table is None:
            if not is_recorded and earlier.number == stored.history[-1].number:
                continue
            change = f"dropped the table {name}"
        elif len(table.upgrades) > earlier.upgrades.get(name, 0):
            change = f"upgraded the rows of {name} with {table.upgrades[-1]}"
            keep = "keep its `upgrade=`, or " if table.upgrades[-1].isidentifier() else ""
            advice = (
                "write a Migration with the inverse. If this code does read the upgraded rows, "
                f"{keep}use {way_back(stored)}"
            )
        elif (
            not definition.has_fields_of(table.newest)
            and not (is_left_behind and only_adds(table, own[name], definition))
            and (
                change := _field_change(name, own[name], table.newest, definition.codec)
                or ("" if has_run(stored, code) else f"changed the fields of {name}")
            )
        ):
            advice += ", and with a Migration that drops or renames the newer fields"
        elif not (change := _constraint_change(name, own[name], table)):
            continue
        yield f"{definition.line}: Newer code has {change}. Deploy that code here too. To roll back, {advice}."


def table_obstacle(name: str, stored: Schema, known: Collection[str]) -> str:
    """Describe the change for which a release with the `known` tables can't keep another table's rows, if any."""
    table = stored.tables[name]
    if table.follows:
        return f"added the table {name}, which follows {table.follows}"
    if table.is_moving:
        return f"begun to move the rows of {name}"
    referrer = next((each for each in table.referrers if each.partition("(")[0] in known), "")
    return referrer and f"added the reference from {referrer} to {name}"


def rollback_obstacles(stored: Schema, needed: Schema, code: Registry, *, partitions: int) -> Iterator[str]:
    """Describe the changes of a deploy after which the release that runs now can't start again unchanged."""
    if needed.migration > stored.migration:
        yield f"The code has added migration {needed.migration}. To undo that, append its inverse."
        return
    running = {name: each for name, each in stored.tables.items() if not each.is_unknown}
    for name in sorted({*running, *needed.tables}):
        before, after = running.get(name), needed.tables.get(name)
        if before is None:
            change = table_obstacle(name, needed, running)
        elif after is None:
            change = f"dropped the table {name}"
        elif after.is_unknown or earlier_version(stored, code):
            continue
        elif after.upgrades != before.upgrades:
            change = f"upgraded the rows of {name} with {after.upgrades[-1]}"
        elif partitions > 1 and after.is_replicated != before.is_replicated:
            change = f"changed `replicated` of {name}"
        else:
            change = _field_change(name, before, after.newest, code.tables[name].codec)
            change = change or _constraint_change(name, before, after)
            if not change and (field := next(subclass_additions(before.stamp, after.stamp), "")):
                change = f"added `{field}`, which the rows of {name} may come to hold in a subclass"
            if not change and (field := next(loosened_fields(before, after), "")):
                change = f"loosened a bound of `{field}`, which the rows of {name} may come to exceed"
        if change:
            yield f"The code has {change}."


def rollback_warnings(schema: Schema, log_name: str) -> Iterator[str]:
    """Yield a warning if a partition keeps fields or tables that the code of its leader lacks."""
    kept = []
    for name, table in schema.tables.items():
        if table.is_unknown:
            kept.append(f"the table {name}{', whose migration is paused' if table.backfill else ''}")
        elif table.unknown is not None:
            kept += [f"the field `{path}` of {name}" for path in hidden_paths(table) if path not in table.unused]
            kept += [f"new members in `{field}` of {name}" for field in table.unknown.members]
    if kept:
        yield (
            f"{log_name} keeps {'; '.join(kept)}, which the running release lacks. Define them again, or "
            "delete them: a field with a Migration's `dropped=`, and a table with the App's."
        )


def _field_change(name: str, earlier: TableSchema, later: TableSchema, codec: RowCodec) -> str:
    """Describe a change of a table's fields that the earlier release can't keep, if there is one."""
    later = as_seen_by(earlier, later)
    if change := next(other_changes(earlier, later, codec), ""):
        return f"changed the fields of {name}: {change}"
    added = additions(earlier, later)
    if later.follows and (added.fields or added.members):
        return f"changed the fields of {name}, which follows {later.follows}"
    grown = {path.partition(".")[0] for path in added.fields}
    for index, each in later.indexes.items():
        fields = [field for field, _ in each.fields if later.stored_names.get(field) in grown]
        if fields and (each.is_unique or each.target or each.expires):
            constraint = (
                "a reference" if each.target else "`expires`" if each.expires else f"the unique index {index}"
            )
            return f"added `{fields[0]}` to {name}, with {constraint}"
    return ""


def _constraint_change(name: str, earlier: TableSchema, later: TableSchema) -> str:
    """Describe a change of a table's options or indexes that the earlier release can't maintain, if there is one."""
    if later.move_epoch and later.is_replicated != earlier.is_replicated:
        return f"changed `replicated` of {name}"
    if later.follows != earlier.follows:
        return f"changed `follows` of {name}"
    if unknown := sorted({*later.referrers} - {*earlier.referrers}):
        return f"added the reference from {unknown[0]} to {name}"
    if any(each.expires and index not in later.indexes for index, each in earlier.indexes.items()):
        return f"removed `expires` from {name}"
    for index, each in later.indexes.items():
        if (own := earlier.indexes.get(index)) is None:
            is_maintained = bool(each.fields)
        else:
            # An edited helper counts only once it has given other entries.
            has_other_entries = bool(each.rebuilt_under) and each.behavior != own.behavior
            is_maintained = each.is_defined_as(own.definition, own.statements) and not has_other_entries
        if each.is_unique and not is_maintained:
            return f"added or changed the unique index {index} of {name}"
    return ""
