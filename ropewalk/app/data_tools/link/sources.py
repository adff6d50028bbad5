"""The followed tables as PostgreSQL has them: their problems, their fingerprints, and their rows for a copy.

Checked by: tests/app/data_tools/link/test_relay.py, tests/app/data_tools/link/test_command.py,
            tests/app/data_tools/link/test_migrations.py
"""

import re
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.app.data_tools.exports.export import quoted_name
from ropewalk.app.data_tools.link.commit_order import FETCH_BYTES, FETCH_ROWS
from ropewalk.app.data_tools.link.database import LinkedDatabase
from ropewalk.app.data_tools.link.ddl import IS_FROZEN, capture_function, column_list, literal
from ropewalk.app.data_tools.link.fingerprints import TableTraces, compare_fingerprint, encode_fingerprint
from ropewalk.app.data_tools.link.outbox import FETCH_ENCODING, LinkOutbox
from ropewalk.app.database.rows.arguments.codecs import INVALID
from ropewalk.app.state_machine.followed_tables.messages import FollowedTable, LinkEntry, RowDeletion, RowUpsert
from ropewalk.app.state_machine.followed_tables.values import COLUMNS, scalars_in

_INSPECT: Final = f"""
WITH RECURSIVE triggers AS (
    SELECT t.xmin, tgrelid, tgenabled, tgparentid FROM pg_depend JOIN pg_trigger t ON t.oid = objid
    WHERE (classid, refclassid, refobjid) = ('pg_trigger'::regclass, 'pg_proc'::regclass, to_regproc(%(function)s))
), root AS (
    SELECT * FROM pg_class WHERE oid = coalesce(
        to_regclass(quote_ident(%(source)s)), to_regclass(%(source)s),
        (SELECT min(tgrelid) FROM triggers WHERE tgparentid = 0))
), children AS (
    SELECT inhrelid FROM pg_inherits, root WHERE inhparent = root.oid
    UNION SELECT i.inhrelid FROM pg_inherits i, children WHERE inhparent = children.inhrelid
), columns AS (
    SELECT a.xmin, a.* FROM pg_attribute a, root
    WHERE attrelid = root.oid AND attnum > 0 AND attname = ANY (%(columns)s)
), types AS (
    SELECT atttypid AS oid FROM columns
    UNION SELECT unnest((
        SELECT ARRAY[typelem, typbasetype] || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid)
        FROM pg_type WHERE oid = types.oid)) FROM types
), bases AS (
    SELECT attname, t.oid, typname, typbasetype, typelem FROM columns JOIN pg_type t ON t.oid = atttypid
    UNION SELECT attname, t.oid, t.typname, t.typbasetype, t.typelem FROM bases b, pg_type t
    WHERE t.oid = b.typbasetype
), composites AS (
    SELECT typrelid FROM pg_type WHERE oid = ANY (ARRAY(TABLE types))
)
SELECT to_json(facts) FROM root, LATERAL (SELECT
    concat(relnamespace::regnamespace, '.', quote_ident(relname)) AS relation,
    relpersistence = 'p' AND (relkind = 'p' OR relkind = 'r' AND NOT EXISTS (SELECT FROM children)) AS is_ordinary,
    relkind = 'p' AS is_partitioned,
    ARRAY(SELECT attname FROM columns) AS columns,
    ARRAY(SELECT attname FROM columns WHERE attgenerated = 'v') AS virtual_columns,
    root.oid || ARRAY(TABLE children UNION TABLE types UNION TABLE composites) AS oids,
    NOT row_security_active(root.oid)
        AND true = ALL (SELECT has_column_privilege(root.oid, attnum, 'SELECT') FROM columns) AS is_readable,
    (SELECT names FROM pg_index, LATERAL (
        SELECT array_agg(attname ORDER BY n) AS names
        FROM unnest(indkey) WITH ORDINALITY AS k (attnum, n) JOIN columns USING (attnum)
        WHERE n <= indnkeyatts AND attnotnull AND attname = ANY (%(key)s)) k
     WHERE indrelid = root.oid AND indisunique AND indimmediate AND indisvalid AND indpred IS NULL
        AND cardinality(names) = indnkeyatts LIMIT 1) AS unique_index,
    (SELECT count(*) FILTER (WHERE tgrelid = root.oid) = 2 AND bool_and(tgenabled IN ('A', 'O')) FROM triggers)
        AS has_triggers,
    obj_description(to_regproc(%(function)s), 'pg_proc')::jsonb @> %(captured)s AS captures_all_columns,
    obj_description(to_regproc(%(function)s), 'pg_proc')::jsonb -> 'columns' AS captured_columns,
    {IS_FROZEN.format(relation="root.oid")} AS is_frozen,
    EXISTS (SELECT FROM triggers WHERE tgenabled = 'O') AS misses_replica_writes,
    (SELECT json_object_agg(attname, typname) FROM bases WHERE typbasetype = 0) AS column_types,
    (SELECT json_object_agg(attname, ARRAY(
        SELECT enumlabel FROM pg_enum WHERE enumtypid IN (bases.oid, typelem) ORDER BY oid))
     FROM bases WHERE typbasetype = 0) AS enum_labels,
    ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = ANY (ARRAY(TABLE types)) ORDER BY oid) AS label_names,
    EXISTS (SELECT FROM pg_type WHERE oid = ANY (ARRAY(TABLE types))
        AND (typtype = 'c' OR typtype = 'd' AND typarray = ANY (ARRAY(TABLE types)))) AS has_nested_types,
    md5(concat(
        root.oid, ' ', pg_relation_filenode(to_regclass(%(outbox)s)),
        ARRAY(SELECT xmin::text FROM triggers ORDER BY 1),
        ARRAY(SELECT xmin FROM columns ORDER BY attnum),
        ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = ANY (ARRAY(TABLE types)) ORDER BY oid),
        ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = ANY (ARRAY(TABLE composites))
              ORDER BY attrelid, attnum),
        ARRAY(SELECT pg_relation_filenode(inhrelid) FROM children ORDER BY 1))) AS checksum,
    json_build_object(
        'identity', md5(concat(
            root.oid, ' ', to_regclass(%(outbox)s)::oid,
            ARRAY(SELECT xmin::text FROM triggers WHERE tgrelid = root.oid ORDER BY 1),
            ARRAY(SELECT (attname, xmin) FROM pg_attribute WHERE attrelid = ANY (ARRAY(TABLE composites))
                  ORDER BY attrelid, attnum))),
        'file', relfilenode::text,
        'columns', (SELECT coalesce(json_object_agg(attname, ARRAY[
            concat(attnum, ' ', nullif(nullif(atttypid, 'text'::regtype), 'varchar'::regtype)),
            xmin::text,
            left(md5(ROW(atttypid, atttypmod, attnotnull, attstattarget, attstorage, attidentity, attgenerated,
                attcollation, attacl, attoptions,
                (SELECT oid FROM pg_attrdef WHERE (adrelid, adnum) = (attrelid, attnum)),
                (SELECT description FROM pg_description
                 WHERE (objoid, classoid, objsubid) = (attrelid, 'pg_class'::regclass, attnum)))::text), 8)
            ]), '{{}}') FROM columns),
        'labels', ARRAY(SELECT left(md5(concat(oid, ' ', xmin, ' ', enumlabel)), 16) FROM pg_enum
                        WHERE enumtypid = ANY (ARRAY(TABLE types)) ORDER BY oid),
        'partitions', (SELECT coalesce(json_object_agg(inhrelid, left(md5(concat(
            (SELECT relfilenode FROM pg_class WHERE oid = inhrelid),
            ARRAY(SELECT xmin::text FROM pg_trigger WHERE tgrelid = inhrelid AND tgfoid = to_regproc(%(function)s)
                  ORDER BY 1))), 16)), '{{}}') FROM children),
        'outbox_file', concat((SELECT relfilenode FROM pg_class WHERE oid = to_regclass(%(outbox)s))),
        'outbox_guard', concat((
            SELECT concat(t.xmin, ' ', p.xmin) FROM pg_trigger t JOIN pg_proc p ON p.oid = tgfoid
            WHERE tgrelid = to_regclass(%(outbox)s) AND tgname = 'keep_calls' AND tgenabled = 'A'
                AND strpos(prosrc, 'fingerprints') > 0))) AS traces
) facts
"""
"""The traces have `relfilenode`, since `pg_relation_filenode` may be newer than the snapshot of the columns."""

_EMPTY_PARTITIONS: Final = """
SELECT born.xmin::text FROM pg_class part JOIN pg_attribute born ON born.attrelid = part.oid AND born.attnum = -1
WHERE part.oid = ANY (%(partitions)s) AND relkind IN ('r', 'p') AND relfilenode IN (0, part.oid) AND EXISTS (
    SELECT FROM pg_trigger t JOIN pg_depend d ON (classid, objid, refobjid) = ('pg_trigger'::regclass, t.oid, tgfoid)
    WHERE tgrelid = part.oid AND tgfoid = to_regproc(%(function)s)
        AND t.xmin = d.xmin AND t.cmin::text::bigint <= d.cmin::text::bigint
) AND CASE WHEN EXISTS (
    SELECT FROM pg_attribute a WHERE attrelid = part.oid AND attinhcount > 0
        AND a.xmin = born.xmin AND a.cmin = born.cmin
) THEN true ELSE pg_relation_size(part.oid) = 0 END
"""
"""The creating transactions of the partitions all of whose rows have fired our trigger.

Such a partition has its first file, and a trigger that was never altered. Either it has no page, or it was created
as a partition: ATTACH alters all its columns in a later command.
"""

_DOUBTFUL_CHANGE: Final = """
SELECT id FROM {schema}.outbox WHERE source = %(source)s
    AND (%(is_any)s OR xmin = ANY (%(creators)s::xid[]) OR transaction::xid = ANY (%(creators)s::xid[])
        OR EXISTS (SELECT FROM unnest(%(labels)s::text[]) label WHERE strpos(data, to_json(label)::text) > 0))
ORDER BY id LIMIT 1
"""
"""The transaction that creates a partition can truncate it without a trace."""

_CATALOG_VERSION: Final = """
SELECT json_object_agg(owner, version) FROM (SELECT owner, sum(hashtextextended(xmin::text, 0)) AS version FROM (
    SELECT oid AS owner, xmin FROM pg_class WHERE oid = ANY (%(oids)s)
    UNION ALL SELECT attrelid, xmin FROM pg_attribute WHERE attrelid = ANY (%(oids)s)
    UNION ALL SELECT tgrelid, xmin FROM pg_trigger WHERE tgrelid = ANY (%(oids)s)
    UNION ALL SELECT inhparent, xmin FROM pg_inherits WHERE inhparent = ANY (%(oids)s)
    UNION ALL SELECT enumtypid, xmin FROM pg_enum WHERE enumtypid = ANY (%(oids)s)
    UNION ALL SELECT 0, xmin FROM pg_proc WHERE proname = ANY (%(functions)s)
    UNION ALL SELECT 0, xmin FROM pg_class WHERE oid = to_regclass(%(outbox)s)
) traces GROUP BY owner) versions
"""

_PAGE: Final = """
SELECT convert_to(data, {encoding}), key FROM (
    SELECT *, sum(octet_length(data)) OVER (ROWS UNBOUNDED PRECEDING) - octet_length(data) AS bytes_before FROM (
        SELECT (SELECT to_json(r.*)::text FROM (SELECT {columns}) r) AS data, ARRAY[{key_texts}] AS key
        FROM {relation} t WHERE {condition} ORDER BY {key} LIMIT {rows}
    ) page
) sized WHERE bytes_before < {bytes} ORDER BY bytes_before
"""

_PARTITION: Final = re.compile(rb',"tableoid":"([0-9]+)"\}$')
_PARTITION_BYTES: Final = 32
"""The end of a changed row of a partitioned table, as the triggers write it."""


class SourceTable(msgspec.Struct, frozen=True):
    """The catalog's facts about a followed table. `relation` is its quoted name, or empty if it doesn't exist."""

    table: FollowedTable
    relation: str = ""
    is_ordinary: bool = False
    is_partitioned: bool = False
    columns: list[str] = []
    virtual_columns: list[str] = []
    oids: list[str] = []
    """The ids of the table, its partitions and its columns' types."""
    is_readable: bool = False
    unique_index: list[str] | None = None
    has_triggers: bool | None = None
    captures_all_columns: bool | None = None
    captured_columns: list[str] | None = None
    is_frozen: bool = False
    misses_replica_writes: bool = False
    column_types: dict[str, str] | None = None
    enum_labels: dict[str, list[str]] | None = None
    label_names: list[str] = []
    """The names of `traces.labels`."""
    has_nested_types: bool = False
    """True for a composite type or an array of a domain, whose enums are not in `enum_labels`."""
    checksum: str = ""
    traces: TableTraces = TableTraces()

    @property
    def fingerprint(self) -> str:
        """The text to store once the app's table and its waiting changes are complete."""
        return encode_fingerprint(self.checksum, self.traces)

    @property
    def defect(self) -> str:
        """The reason why the table can't be followed, if any."""
        name = f"The table {self.table.source}"
        if not self.relation:
            return f"{name} doesn't exist. Create it, or add its schema to `follows=`."
        if not self.is_ordinary:
            return f"{name} is a view, or is foreign, unlogged or inherited from. Follow an ordinary table."
        if missing := [column for column in self.table.columns if column not in self.columns]:
            return f"{name} has no column {', '.join(missing)}. Add it, or change the fields of {self.table.name}."
        if virtual := ", ".join(self.virtual_columns):
            return f"{name} has the virtual column {virtual}, which triggers can't read. Make it STORED, or omit it."
        if not self.unique_index:
            key = ", ".join(self.table.key)
            return f"{name} has no key on ({key}). Add one that is unique, NOT NULL and not deferrable."
        if not self.is_readable:
            return f"{name} is not fully readable. Give the link's role SELECT, and exempt it from row security."
        return ""

    @property
    def problem(self) -> str:
        """The reason why the table's changes may not arrive, if any."""
        if self.defect or (self.has_triggers and self.captures_all_columns):
            return self.defect
        return f"The triggers on {self.table.source} are missing, disabled or outdated. Run `ropewalk link`."

    @property
    def is_broken(self) -> bool:
        """True if the app's rows go stale: the triggers are gone, or a followed column that they have sent.

        A field that is deployed before its column only keeps its default.
        """
        sent = {*self.table.columns} & {*(self.captured_columns or ())}
        return not self.has_triggers or not sent <= {*self.columns} - {*self.virtual_columns}

    @property
    def risk(self) -> str:
        """The `problem`, or else why some changes may not arrive. The link goes on, but the table can't move."""
        if self.problem or not self.misses_replica_writes:
            return self.problem
        return (
            f"The triggers on {self.table.source} were enabled again without ALWAYS, so they miss writes under "
            "session_replication_role = replica. Run `ropewalk link`, which also has the table copied again."
        )

    async def has_gap(self, outbox: LinkOutbox) -> bool:
        """Return True if rows may have changed without a trigger since the fingerprint in an outbox's head."""
        source, creators = self.table.source, []
        questions = compare_fingerprint(outbox.head.fingerprints.get(source, ""), self.checksum, self.traces)
        if questions is None:
            return True
        added = [
            name
            for name, each in zip(self.label_names, self.traces.labels, strict=True)
            if each in questions.new_labels
        ]
        # `has_other_names` finds a label's earlier name, unless it is nested, or another new label has taken it.
        is_any = questions.needs_no_changes or (self.has_nested_types and bool(added))
        labels = added if len(added) > 1 else []
        if partitions := questions.new_partitions:
            function = capture_function(outbox.schema, self.table)
            rows = await outbox.database.run(_EMPTY_PARTITIONS, partitions=partitions, function=function)
            if len(creators := [each for [each] in rows]) < len(partitions):
                return True
        elif not is_any and not labels:
            return False
        query = _DOUBTFUL_CHANGE.format(schema=outbox.schema)
        return bool(await outbox.database.run(query, source=source, is_any=is_any, creators=creators, labels=labels))

    def has_other_names(self, entries: Iterable[LinkEntry]) -> bool:
        """Return True if the table was written while one of its columns or enum labels had another name."""
        enums = {name: {None, *labels} for name, labels in (self.enum_labels or {}).items() if labels}
        source, columns = self.table.source, {*self.table.columns}
        for entry in entries:
            if not isinstance(entry, (RowUpsert, RowDeletion)) or entry.source != source:
                continue
            # Only the triggers' slow path leaves out a column, and it sends no old key.
            may_lack = type(entry) is RowUpsert and bytes(entry.old) == b"null"
            if may_lack or enums:
                with suppress(*INVALID):
                    row = COLUMNS.decode(entry.row)
                    if may_lack and not row.keys() >= columns:
                        return True
                    for name, labels in enums.items():
                        if name in row and not labels.issuperset(scalars_in(msgspec.json.decode(row[name]))):
                            return True
        return False

    def has_lost_partition(self, entries: Iterable[LinkEntry]) -> bool:
        """Return True if a row was written to a partition that the table no longer has."""
        source, partitions = self.table.source, self.traces.partitions
        rows = (bytes(each.row) for each in entries if type(each) is RowUpsert and each.source == source)
        return self.is_partitioned and any(
            (named := _PARTITION.search(row[-_PARTITION_BYTES:])) and named[1].decode() not in partitions
            for row in rows
        )

    async def pages(self, database: LinkedDatabase) -> AsyncIterator[list[bytes]]:
        """Yield all rows as JSON. Each page is a transaction of its own, so a copy holds up no vacuum or DDL."""
        index = self.unique_index or []
        key, condition, count = column_list(index, "t."), "true", 16
        while rows := await database.run(
            _PAGE.format(
                columns=column_list(self.table.columns, "t."),
                key_texts=", ".join(f"t.{quoted_name(column)}::text" for column in index),
                relation=self.relation,
                condition=condition,
                key=key,
                rows=count,
                bytes=FETCH_BYTES,
                encoding=FETCH_ENCODING,
            )
        ):
            yield [data for data, _ in rows]
            condition = f"({key}) > ({', '.join(map(literal, rows[-1][1]))})"
            count = min(2 * len(rows), FETCH_ROWS)


def unfit_problem(source: str, count: int) -> str:
    """Describe a table's unfit rows, without any value."""
    return f"The app lacks rows of {source} that don't fit its fields: {count:,}. `ropewalk status` has the reasons."


async def captured_table(database: LinkedDatabase, schema: str, source: str) -> FollowedTable | None:
    """Return a table with the columns that its triggers send, or None if they were removed."""
    table = FollowedTable(source, source, (), ())
    [[captured]] = await database.run(
        "SELECT obj_description(to_regproc(%(function)s), 'pg_proc')::jsonb", function=capture_function(schema, table)
    )
    return msgspec.structs.replace(table, **captured) if captured else None


async def catalog_versions(database: LinkedDatabase, schema: str, sources: Collection[SourceTable]) -> dict[str, int]:
    """Return a number for each table that changes with its fingerprint. This is cheap enough for each batch."""
    if not sources:
        return {}
    [[versions]] = await database.run(
        _CATALOG_VERSION,
        outbox=f"{schema}.outbox",
        oids=[oid for source in sources for oid in source.oids],
        functions=[capture_function(schema, source.table).partition(".")[2] for source in sources],
    )
    return {each.table.source: sum((versions or {}).get(oid, 0) for oid in ("0", *each.oids)) for each in sources}


async def inspect_source(database: LinkedDatabase, schema: str, table: FollowedTable) -> SourceTable:
    """Read a table's facts, without locking it."""
    captured = {"key": [*table.key], "columns": [*table.columns]}
    rows = await database.run(
        _INSPECT,
        source=table.source,
        function=capture_function(schema, table),
        outbox=f"{schema}.outbox",
        captured=msgspec.json.encode(captured).decode(),
        **captured,
    )
    facts = rows[0][0] if rows else {}
    return SourceTable(table, traces=msgspec.convert(facts.pop("traces", {}), TableTraces), **facts)
