"""How partitions, which each store their own schema, agree on a deploy.

From its second schema on, a partition sends the others a `SchemaReport` whenever that changes.

    the reports say                                     this partition
    another has a different definition of a table       holds back the backfill steps that need that partition
    all have passed their rows for a unique index       stops holding writes
    all have compared a unique index with their rows    stops holding writes
    another's rows have a unique value twice            keeps that value taken
    all have filled a unique index                      makes it ready
    another has dropped a unique index                  stops lookups, which would miss that partition's new rows
    another has a later `epoch` of an index or a move   has missed a deploy, and does that work again
    another with this code lacks an inherited index     drops it: its deploy never reached all partitions
    another with this code keeps unknown fields         keeps them too, when it writes that partition's rows

Promise:    a unique index is ready only when it has the rows of all partitions.
Checked by: tests/app/state_machine/spanning_commands/test_deploys.py
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.key_placement.placement import definition_checksum, is_spread
from ropewalk.app.database.rows.definitions import StoredTable, TableDefinition
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import (
    MOVE,
    Additions,
    Backfill,
    BuildStage,
    IndexSchema,
    Schema,
    SchemaReport,
    TableReport,
    TableSchema,
    prefix_of,
)
from ropewalk.app.database.store.totals import range_of_totals
from ropewalk.app.state_machine.deploys import migrations
from ropewalk.core.partitioning import PartitionId


def needed_schema(stored: Schema, code: Registry, store: Readable, place: PartitionId) -> Schema:
    """Return the schema that the code needs in a partition, given the others' reports."""
    schema = migrations.reconciled(stored, code, store)
    if place.partitions == 1 or not (stored.tables or stored.history):
        for name in code.tables:
            schema = _with_table(schema, name, _with_holds_ended(schema.tables[name], []))
        return _with_duplicates(schema, [])
    # A split copies reports.
    reports = {number: each for number, each in stored.reports.items() if each.partitions == place.partitions}
    schema = replace(schema, reports=reports)
    others = {number: reports.get(number) for number in range(place.partitions) if number != place.partition}
    for name, definition in code.tables.items():
        if definition.is_replicated != (name in stored.tables and stored.tables[name].is_replicated):
            schema = _with_move(schema, name, schema.last_number + 1)
        schema = _with_table(schema, name, _with_unknown(schema.tables[name], name, code, others.values()))
        schema = _with_table(schema, name, _with_builds_begun(stored, name, schema.tables[name]))
        for report in filter(None, others.values()):
            if name in report.tables:
                has_same_code = report.version == code.schema_version.id
                schema = _caught_up(schema, definition, report.tables[name], has_same_code=has_same_code)
        tables = {number: each.tables.get(name) if each else None for number, each in others.items()}
        schema = _with_table(schema, name, _with_progress(definition, schema.tables[name], tables))
    return _with_duplicates(schema, [each for each in others.values() if each])


def report_of(schema: Schema, code: Registry, place: PartitionId) -> SchemaReport | None:
    """Return a partition's report, or None if the others need none."""
    tables = {
        name: TableReport(
            definition_checksum(name, table),
            table.epochs,
            {index: each.stage for index, each in table.indexes.items() if each.epoch} | {MOVE: table.move_stage},
            "".join(table.upgrades[-1:]),
            has_backfill=table.backfill is not None and not table.backfill.is_elsewhere,
            is_in_pass=table.backfill is not None and table.backfill.retry_ns is None,
            unknown=table.later.unknown if table.later else None,
            duplicates=_own_duplicates(table),
            unverified=[index for index, each in table.indexes.items() if each.is_unverified],
            rebuilt_under={
                index: each.rebuilt_under
                for index, each in table.indexes.items()
                if each.epoch and each.rebuilt_under
            },
        )
        for name, table in schema.tables.items()
        if name in code.tables
    }
    has_work = any(each.has_backfill or each.duplicates or any(each.epochs.values()) for each in tables.values())
    if schema.reports or has_work or (tables and len(schema.history) > 1):
        return SchemaReport(place.partitions, code.schema_version.id, tables)
    return None


def _own_duplicates(table: TableSchema) -> list[bytes]:
    values = [value for each in (table.backfill.obstacles if table.backfill else ()) for value in each.duplicates]
    return values + table.unnormalized.duplicates if table.unnormalized else values


def _with_duplicates(schema: Schema, others: Sequence[SchemaReport]) -> Schema:
    for name, table in schema.tables.items():
        reported = [each.tables[name].duplicates for each in others if name in each.tables]
        duplicates = sorted({*_own_duplicates(table)}.union(*reported))
        if duplicates != table.duplicates:
            schema = _with_table(schema, name, replace(table, duplicates=duplicates))
    return schema


def _with_holds_ended(table: TableSchema, others: Collection[TableReport]) -> TableSchema:
    """Admit writes to the ready indexes that this partition and all others have verified."""
    verified = {
        name: replace(index, holds_writes=False)
        for name, index in table.indexes.items()
        if index.is_ready and not index.is_unverified and all(name not in each.unverified for each in others)
    }
    return replace(table, indexes=table.indexes | verified)


def _spans(definition: TableDefinition, table: TableSchema) -> bool:
    """Return True if a table's backfill writes to other partitions."""
    indexes = StoredTable(definition, table).definition.indexes
    return table.is_replicated or any(is_spread(definition, each) for each in indexes)


def _with_table(schema: Schema, name: str, table: TableSchema) -> Schema:
    return replace(schema, tables=schema.tables | {name: table})


def _with_unknown(
    table: TableSchema, name: str, code: Registry, reports: Iterable[SchemaReport | None]
) -> TableSchema:
    """Add the fields of a deploy that was rolled back before it had reached this partition."""
    others = [each.tables.get(name) for each in reports if each and each.version == code.schema_version.id]
    if not (kept := [each.unknown for each in (table, *others) if each and each.unknown]):
        return table
    fields = dict(sorted(pair for each in kept for pair in each.fields.items()))
    return replace(table, unknown=Additions(fields, sorted({field for each in kept for field in each.members})))


def _with_builds_begun(stored: Schema, name: str, table: TableSchema) -> TableSchema:
    """Make a table's new unique indexes wait for the other partitions, even if this one has no rows."""
    begun = {
        index: replace(
            each,
            epoch=each.number,
            stage=BuildStage.FILLED if each.is_ready else BuildStage.BEGUN,
            is_ready=False,
            holds_writes=name in stored.tables,
        )
        for index, each in table.indexes.items()
        if each.is_unique and each.number > stored.last_number
    }
    return replace(table, indexes=table.indexes | begun)


def _with_move(schema: Schema, name: str, epoch: int) -> Schema:
    """Begin to move a table's rows. All its indexes are built again."""
    table = replace(
        schema.tables[name], is_moving=True, move_epoch=epoch, move_stage=BuildStage.BEGUN, move_start=b""
    )
    table = replace(table, backfill=(table.backfill or Backfill()).restarted())
    schema = _with_table(replace(schema, last_number=max(schema.last_number, epoch)), name, table)
    for index, each in table.indexes.items():
        schema = _with_index(schema, name, index, _rebuilt(schema, each, (schema.last_number + 1) * each.is_unique))
    return schema


def _caught_up(schema: Schema, definition: TableDefinition, other: TableReport, *, has_same_code: bool) -> Schema:
    """Return a schema whose table has the same unique indexes as a partition that has run other deploys."""
    name = definition.name
    for index, each in schema.tables[name].indexes.items():
        if has_same_code and definition.can_inherit(index, each) and index not in other.epochs:
            schema = _with_index(schema, name, index, None)
    if other.definition == definition_checksum(name, schema.tables[name]):
        if other.epochs[MOVE] > schema.tables[name].move_epoch:
            schema = _with_move(schema, name, other.epochs[MOVE])
        for index, each in schema.tables[name].indexes.items():
            if other.epochs.get(index, 0) > each.epoch:
                # Or else each partition would ask for a rebuild of its own before it corrects entries.
                noted = replace(each, rebuilt_under=other.rebuilt_under.get(index, each.rebuilt_under))
                schema = _with_index(schema, name, index, _rebuilt(schema, noted, other.epochs[index]))
    return schema


def _rebuilt(schema: Schema, index: IndexSchema, epoch: int) -> IndexSchema:
    # The number is at least the epoch, so that this partition's next build has a later one.
    number, holds = max(schema.last_number + 1, epoch), index.is_unique and (index.is_ready or index.holds_writes)
    index = replace(index, is_unverified=False)
    return replace(index, number=number, epoch=epoch, stage=BuildStage.BEGUN, is_ready=False, holds_writes=holds)


def _with_index(schema: Schema, name: str, index_name: str, index: IndexSchema | None) -> Schema:
    """Replace or drop an index, and restart its table's backfill."""
    table = schema.tables[name]
    indexes = dict(table.indexes)
    before = indexes.pop(index_name)
    dropped = prefix_of(before.number)
    garbage = [(dropped, dropped + END), *([range_of_totals(dropped)] if before.has_totals else [])]
    if index is not None:
        indexes, schema = table.indexes | {index_name: index}, replace(schema, last_number=index.number)
    table = replace(table, indexes=indexes, backfill=(table.backfill or Backfill()).restarted())
    return _with_table(replace(schema, garbage=[*schema.garbage, *garbage]), name, table)


def _with_progress(
    definition: TableDefinition, table: TableSchema, others: Mapping[int, TableReport | None]
) -> TableSchema:
    abandoned = {
        index.name: replace(table.indexes[index.name], is_ready=False)
        for index in definition.indexes
        if is_spread(definition, index) and any(each and index.name not in each.epochs for each in others.values())
    }
    table = replace(table, indexes=table.indexes | abandoned)
    own = definition_checksum(definition.name, table), table.epochs
    agreeing = {number: each for number, each in others.items() if each and (each.definition, each.epochs) == own}
    differing = [number for number in others if number not in agreeing]
    if not differing:
        table = replace(table, indexes=table.indexes | dict(_advanced(table, agreeing)))
        table = _with_holds_ended(table, agreeing.values())
    if table.is_moving and table.backfill is not None:
        behind = differing + [number for number, each in agreeing.items() if each.stages[MOVE] < table.move_stage]
        is_moving = bool(behind) or table.move_stage is not BuildStage.FILLED
        return replace(table, is_moving=is_moving, backfill=replace(table.backfill, awaited=sorted(behind)))
    if table.backfill is not None:
        awaited = differing if _spans(definition, table) else []
        # The first pass writes all copies. Others at the same time would only compete for its locks.
        if table.is_replicated and 0 in agreeing and agreeing[0].is_in_pass:
            awaited = [0, *awaited]
        return replace(table, backfill=replace(table.backfill, awaited=awaited))
    awaited = [number for number, each in agreeing.items() if each.has_backfill]
    if not all(each.is_ready for each in table.indexes.values()):
        awaited = sorted(awaited + differing)
    elsewhere = Backfill(retry_ns=0, has_passed=True, awaited=awaited, is_elsewhere=True)
    return replace(table, backfill=elsewhere) if awaited else table


def _advanced(table: TableSchema, others: Mapping[int, TableReport]) -> Iterator[tuple[str, IndexSchema]]:
    for name, index in table.indexes.items():
        if index.epoch and not index.is_ready:
            stage = min(index.stage, *(each.stages[name] for each in others.values()))
            holds = index.holds_writes and stage is BuildStage.BEGUN
            yield name, replace(index, is_ready=stage is BuildStage.FILLED, holds_writes=holds)
