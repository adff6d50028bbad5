"""The constraints, triggers and columns of a table in PostgreSQL that a move doesn't take to the app.

A column, a unique index or a foreign key prevents the move, until the app's table has it or names it in
`left_behind`. A command or a validator may keep any other rule without declaring it, so those are only reported.

Checked by: tests/app/data_tools/link/test_starts.py
"""

from typing import Final, NamedTuple

from ropewalk.app.data_tools.link.database import LinkedDatabase
from ropewalk.app.data_tools.link.sources import SourceTable
from ropewalk.app.database.rows.definitions import TableDefinition

_PARTS: Final = """
WITH own AS (SELECT to_regclass(%(relation)s) AS oid), columns AS (
    SELECT a.* FROM pg_attribute a, own WHERE attrelid = own.oid AND attnum > 0 AND NOT attisdropped
)
SELECT 'u', ARRAY(SELECT attname::text FROM columns WHERE attnum = ANY (indkey[0:indnkeyatts - 1])),
    concat('the unique index ', indexrelid::regclass), (SELECT relname::text FROM pg_class WHERE oid = indexrelid)
FROM pg_index, own WHERE indrelid = own.oid AND indisunique
UNION ALL SELECT '', '{}', concat('the uniqueness of ', attname, ' whatever its ',
        CASE typname WHEN 'bpchar' THEN 'trailing spaces' ELSE 'case' END, ' (normalize it in a validator)'), NULL
FROM columns JOIN pg_type t ON t.oid = atttypid WHERE typname IN ('bpchar', 'citext') AND EXISTS (
    SELECT FROM pg_index WHERE indrelid = attrelid AND indisunique AND attnum = ANY (indkey[0:indnkeyatts - 1]))
UNION ALL SELECT contype::text, ARRAY(SELECT attname::text FROM columns WHERE attnum = ANY (conkey)),
    concat('the ', CASE contype WHEN 'c' THEN 'CHECK' WHEN 'f' THEN 'foreign key' ELSE 'exclusion' END, ' ', conname),
    CASE contype WHEN 'f' THEN conname::text END
FROM pg_constraint, own WHERE conrelid = own.oid AND contype IN ('c', 'f', 'x') AND conparentid = 0
UNION ALL SELECT '', '{}', concat('the foreign key ', conname, ' of ', conrelid::regclass), conname::text
FROM pg_constraint, own WHERE confrelid = own.oid AND conrelid <> own.oid AND conparentid = 0
UNION ALL SELECT '', '{}', concat('the trigger ', tgname), NULL
FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid, own WHERE tgrelid = own.oid AND NOT tgisinternal
    AND NOT starts_with(tgname, '_ropewalk_') AND proname <> 'frozen'
UNION ALL SELECT '', '{}', part, CASE WHEN attname <> ALL (%(columns)s) THEN attname::text END
FROM columns JOIN pg_type t ON t.oid = atttypid, unnest(
    CASE WHEN attname <> ALL (%(columns)s) THEN ARRAY[concat('the column ', attname)] ELSE ARRAY[
        CASE WHEN atttypmod >= 0 OR typtype = 'd' OR typname = 'citext'
            THEN concat('the type ', format_type(atttypid, atttypmod), ' of ', attname) END,
        CASE WHEN attcollation <> typcollation THEN concat('the collation of ', attname) END,
        CASE WHEN attgenerated <> '' THEN concat('the expression that generates ', attname) END
    ] END) AS part WHERE part IS NOT NULL
"""
"""Each part's kind, columns and description, and its name if it prevents a move.

It reads only the catalog: `pg_get_constraintdef` would lock the table.
"""


class LeftPart(NamedTuple):
    """A part of a source. Unless the app's table allows its loss, it has the name that `left_behind` lacks."""

    description: str
    unlisted_name: str


async def left_behind(database: LinkedDatabase, source: SourceTable, table: TableDefinition) -> list[LeftPart]:
    """Return the parts of a source, except the unique indexes and foreign keys that the app's table declares too."""
    if not source.relation:
        return []
    plain = [each for each in table.indexes if not (each.key or each.where or each.each)]
    keys = [{*table.key}, *({*dict(each.fields)} for each in plain if each.is_unique)]
    references = [{*dict(each.fields)} for each in table.indexes if each.target is not None]
    parts = await database.run(_PARTS, relation=source.relation, columns=[*source.table.columns])
    return sorted(
        # A constraint goes with its column.
        LeftPart(text, name if name and {name, *columns}.isdisjoint(table.left_behind) else "")
        for kind, columns, text, name in parts
        if not (kind == "u" and any(key <= {*columns} for key in keys))
        if not (kind == "f" and {*columns} in references)
    )
