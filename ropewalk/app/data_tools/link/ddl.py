"""The SQL that creates and removes an app's outbox and triggers. It can be repeated, and needs no superuser.

No object depends on a column, so migrations can rename, retype and drop any. Triggers send no NOTIFY, which would
serialize the team's commits, and fail PREPARE TRANSACTION.

Checked by: tests/app/data_tools/link/test_relay.py, tests/app/data_tools/link/test_command.py,
            tests/app/data_tools/link/test_operations.py
"""

import json
from collections.abc import Collection, Iterable
from typing import Final

from ropewalk.app.data_tools.exports.export import quoted_name
from ropewalk.app.data_tools.link.scripts import (
    ONE_OWNER_SQL,
    OWN_TRIGGERS,
    REPLICA_RULES_SQL,
    STRICT_FREEZES,
    one_statement,
)
from ropewalk.app.node.once_in.table import TABLE_SQL
from ropewalk.app.state_machine.followed_tables.messages import FollowedTable
from ropewalk.core.codec import checksum

OUTPUT_SETTINGS: Final = {
    "TimeZone": "UTC",
    "DateStyle": "ISO",
    "IntervalStyle": "postgres",
    "bytea_output": "hex",
    "extra_float_digits": "1",
    "row_security": "off",
}
"""With these, all sessions give a row the same JSON, and a policy that would hide rows raises an error."""

_ARGUMENTS_MAX: Final = 100
"""PostgreSQL's limit for a function call."""

_TABLES: Final = """
DO $ropewalk$ BEGIN
    IF to_regnamespace('{schema}') IS NULL THEN
        CREATE SCHEMA {schema};
    END IF;
END $ropewalk$;

CREATE TABLE IF NOT EXISTS {schema}.outbox (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    created_at timestamptz NOT NULL DEFAULT clock_timestamp(),
    transaction xid8 NOT NULL DEFAULT pg_current_xact_id(),
    kind text NOT NULL DEFAULT 'call',
    source text,
    data text,
    old_key text,
    UNIQUE (transaction, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000, vacuum_truncate = false);

CREATE TABLE IF NOT EXISTS {schema}.state (
    outbox oid NOT NULL,
    batch bigint NOT NULL DEFAULT 0,
    token text PRIMARY KEY DEFAULT '',
    previous_token text NOT NULL DEFAULT '',
    claimed bigint[],
    delivered_at timestamptz,
    resumes boolean NOT NULL DEFAULT false,
    fingerprints jsonb NOT NULL DEFAULT '{{}}',
    unfit_rows jsonb NOT NULL DEFAULT '{{}}'
);
INSERT INTO {schema}.state (outbox)
SELECT '{schema}.outbox'::regclass WHERE NOT EXISTS (SELECT FROM {schema}.state);
DO $ropewalk$ BEGIN
    PERFORM used_functions, moved_sources, unfinished_work, stop_report FROM {schema}.state;
EXCEPTION WHEN undefined_column THEN
    ALTER TABLE {schema}.state ADD IF NOT EXISTS used_functions text[], ADD IF NOT EXISTS moved_sources text[],
        ADD IF NOT EXISTS unfinished_work text, ADD IF NOT EXISTS work_counted_at timestamptz,
        ADD IF NOT EXISTS stop_report text[];
END $ropewalk$;

-- A test suite may truncate all tables of a database to which no app has ever connected.
CREATE OR REPLACE FUNCTION {schema}.keep_calls() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $ropewalk$ BEGIN
    IF current_setting('session_replication_role') = 'replica' AND {schema}.is_replica() THEN
        RETURN NULL;
    ELSIF EXISTS (SELECT FROM {schema}.state WHERE token <> '')
        AND EXISTS (SELECT FROM {schema}.outbox WHERE kind = 'call') THEN
        RAISE 'The outbox has calls that the Ropewalk app has not received.' USING HINT =
            'Run the app with --link, or discard them with: DELETE FROM {schema}.outbox WHERE kind = ''call''';
    END IF;
    -- Changes may be lost, so all tables need a copy.
    UPDATE {schema}.state SET fingerprints = (
        SELECT coalesce(jsonb_object_agg(source, gen_random_uuid()), '{{}}')
        FROM jsonb_object_keys(fingerprints) AS source);
    RETURN NULL;
END $ropewalk$;
REVOKE ALL ON FUNCTION {schema}.keep_calls FROM PUBLIC;
DO $ropewalk$ BEGIN
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = '{schema}.keep_calls'::regproc AND tgenabled = 'A') THEN
        DROP TRIGGER IF EXISTS keep_calls ON {schema}.outbox;
        CREATE TRIGGER keep_calls BEFORE TRUNCATE ON {schema}.outbox EXECUTE FUNCTION {schema}.keep_calls();
        ALTER TABLE {schema}.outbox ENABLE ALWAYS TRIGGER keep_calls;
    END IF;
END $ropewalk$;

-- The triggers' slow path: send the row that has this key now, with the columns that still exist.
CREATE OR REPLACE FUNCTION {schema}.resend(
    source text, relation regclass, changed anyelement, key text[], columns text[]
) RETURNS void LANGUAGE plpgsql AS $ropewalk$
DECLARE
    kind text := 'upsert';
    data text;
    wanted text := (SELECT string_agg('($1).' || quote_ident(name), ', ') FROM unnest(key) AS name);
BEGIN
    BEGIN
        EXECUTE concat(
            'SELECT to_json(r.*) FROM (SELECT ',
            (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
             WHERE attrelid = relation AND attname = ANY (columns)),
            CASE WHEN pg_partition_root(relation) IS NOT NULL THEN ', tableoid' END,
            ' FROM ', coalesce(pg_partition_root(relation), relation), ' WHERE (',
            (SELECT string_agg(quote_ident(name), ', ') FROM unnest(key) AS name), ') = (', wanted, ')) r'
        ) INTO data USING changed;
        IF data IS NULL THEN
            kind := 'delete';
            EXECUTE 'SELECT to_json(r.*) FROM (SELECT ' || wanted || ') r' INTO data USING changed;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        kind := 'copy';
    END;
    INSERT INTO {schema}.outbox (kind, source, data) VALUES (kind, source, data);
END $ropewalk$;
"""

_RELATION: Final = "coalesce(to_regclass(quote_ident({source})), {source}::text::regclass)"

_HAS_TRIGGERS: Final = """(SELECT count(*) FILTER (WHERE tgrelid = relation) = 2 AND bool_and(tgenabled = 'A')
        FROM pg_trigger JOIN pg_proc ON pg_proc.oid = tgfoid
        WHERE tgfoid = to_regproc('{function}') AND pg_has_role(proowner, 'USAGE'))"""

_TRIGGERS: Final = """
-- The schema's owner can't replace another login's function, but can drop it.
IF (SELECT NOT pg_has_role(proowner, 'USAGE') FROM pg_proc WHERE oid = to_regproc('{function}')) THEN
    DROP FUNCTION {function} CASCADE;
END IF;
-- The function names its table, because only such queries keep their plans.
EXECUTE (SELECT concat($ropewalk$
CREATE OR REPLACE FUNCTION {function}() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp
{settings}
AS $ropewalk$, quote_literal(replace(replace($ropewalk$
DECLARE
    rereads boolean := false;
    call_stack text;
    callers text;
    last_stack text := coalesce(current_setting('{function}_stack', true), '');
    new_row text;
    old_row text;
    old_key text;
BEGIN
    IF to_regclass('{schema}.outbox') IS NULL THEN
        RETURN NULL;
    ELSIF current_setting('session_replication_role') = 'replica' AND {schema}.is_replica() THEN
        RETURN NULL;
    ELSIF TG_OP = 'TRUNCATE' THEN
        INSERT INTO {schema}.outbox (kind, source) VALUES ('truncate', {source});
        RETURN NULL;
    END IF;
    -- Triggers fire when their statement ends. So one that a function or trigger ran inside this statement may have
    -- changed the row again, and sent that first. Its call stack then ends with ours, whose first line is this one.
    IF last_stack = '' OR last_stack <> statement_timestamp()::text THEN
        GET DIAGNOSTICS call_stack = PG_CONTEXT;
    END IF;
    IF call_stack IS NULL OR octet_length(call_stack) > 8000 THEN
        -- A stack quotes its statements, which may list all their rows. Checking each row is then cheaper.
        rereads := true;
        last_stack := set_config('{function}_stack', statement_timestamp()::text, true);
    ELSIF last_stack <> '' OR strpos(call_stack, chr(10)) > 0 THEN
        call_stack := concat(call_stack, chr(10), statement_timestamp());
        IF call_stack <> last_stack THEN
            callers := substr(call_stack, strpos(call_stack, chr(10)));
            rereads := right(last_stack, length(callers)) = callers;
            IF NOT rereads THEN
                last_stack := set_config('{function}_stack', call_stack, true);
            END IF;
        END IF;
    END IF;
    -- This block writes nothing, so it uses no subtransaction id.
    BEGIN
        IF TG_OP <> 'DELETE' THEN
            new_row := {new_row};
        END IF;
        IF TG_OP <> 'INSERT' THEN
            old_row := {old_row};
            old_key := {old_key};
        END IF;
        -- The change is current if its old key is still free, and its new row unchanged. Any change sets xmax.
        IF rereads AND to_regclass($_name) = coalesce(pg_partition_root(TG_RELID), TG_RELID) THEN
            rereads := false;
            IF TG_OP = 'DELETE' OR old_key <> {new_key}::text THEN
                rereads := EXISTS (SELECT FROM $_table t WHERE ({stored_key}) = ({old_values}));
            END IF;
            IF TG_OP <> 'DELETE' AND NOT rereads AND NEW.xmax <> 0 THEN
                rereads := NOT EXISTS (SELECT FROM $_table t
                    WHERE ({stored_key}) = ({new_values}) AND t.ctid = NEW.ctid);
            END IF;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        rereads := true;
    END;
    IF rereads THEN
        PERFORM {schema}.resend({source}, TG_RELID, OLD, {key}, {columns}) WHERE TG_OP <> 'INSERT';
        PERFORM {schema}.resend({source}, TG_RELID, NEW, {key}, {columns}) WHERE TG_OP <> 'DELETE';
    ELSIF TG_OP = 'DELETE' THEN
        INSERT INTO {schema}.outbox (kind, source, data) VALUES ('delete', {source}, old_key);
    ELSIF new_row IS DISTINCT FROM old_row THEN
        -- The partition may be gone before the link has seen it. No column of a table can have this name.
        IF pg_partition_root(TG_RELID) IS NOT NULL THEN
            new_row := concat(left(new_row, -1), ',"tableoid":"', TG_RELID, '"}}');
        END IF;
        INSERT INTO {schema}.outbox (kind, source, data, old_key) VALUES ('upsert', {source}, new_row, old_key);
    END IF;
    RETURN NULL;
END $ropewalk$, '$_table', identity), '$_name', quote_literal(identity))))
FROM pg_identify_object('pg_class'::regclass, {relation}, 0));
COMMENT ON FUNCTION {function} IS {comment};
REVOKE ALL ON FUNCTION {function} FROM PUBLIC;

DO $ropewalk$
DECLARE
    relation regclass := {relation};
    outdated record;
BEGIN
    -- The table's owner needs this to add partitions.
    EXECUTE concat('GRANT EXECUTE ON FUNCTION {function} TO ',
        (SELECT relowner::regrole FROM pg_class WHERE oid = relation));
    IF {has_triggers} THEN
        RETURN;
    END IF;
    FOR outdated IN SELECT * FROM pg_trigger WHERE tgfoid = '{function}'::regproc AND tgparentid = 0 LOOP
        EXECUTE concat('DROP TRIGGER ', quote_ident(outdated.tgname), ' ON ', outdated.tgrelid::regclass);
    END LOOP;
    EXECUTE concat('CREATE TRIGGER {trigger}_rows AFTER INSERT OR UPDATE OR DELETE ON ', relation,
        ' FOR EACH ROW EXECUTE FUNCTION {function}()');
    EXECUTE concat('CREATE TRIGGER {trigger}_truncate AFTER TRUNCATE ON ', relation,
        ' EXECUTE FUNCTION {function}()');
    -- Also for a link on a subscriber, and loaders that set session_replication_role.
    EXECUTE concat('ALTER TABLE ', relation,
        ' ENABLE ALWAYS TRIGGER {trigger}_rows, ENABLE ALWAYS TRIGGER {trigger}_truncate');
END $ropewalk$;
"""

IS_FROZEN: Final = """(
            SELECT coalesce(bit_or(tgtype) & 60 = 60, false)
            FROM pg_trigger JOIN pg_proc body ON body.oid = tgfoid JOIN pg_class target ON target.oid = tgrelid
            WHERE tgrelid = {relation} AND tgenabled IN ('A', 'O') AND tgqual IS NULL AND tgattr::text = ''
            AND (target.relkind = 'r' OR tgtype & 1 = 1 OR tgtype & 28 = 0)
            AND body.prosrc ~* '^[[:space:]]*BEGIN[[:space:]]+RAISE[[:space:]]+(EXCEPTION|USING|SQLSTATE|'')'
            AND body.prosrc !~* 'EXCEPTION[[:space:]]+WHEN')"""
"""True if each write to a table fires a trigger that begins by raising an error.

The bits of `tgtype` are 1 for each row, 4 to 16 for INSERT, DELETE and UPDATE, and 32 for TRUNCATE.
"""

_DROP_TRIGGERS: Final = """
-- Drop the triggers that are no longer needed.
DO $ropewalk$
DECLARE
    unused regproc;
BEGIN
    FOR unused IN SELECT oid FROM pg_proc WHERE pronamespace = to_regnamespace('{schema}')
        AND {condition}
    LOOP
        EXECUTE concat('DROP FUNCTION ', unused, ' CASCADE');
    END LOOP;
END $ropewalk$;
"""

_IS_UNUSED: Final = """
        -- The deployed app may follow other tables than this code.
        AND NOT EXISTS (SELECT FROM {schema}.state WHERE concat('{schema}.', proname) = ANY (used_functions))
        -- Those of a moved table report a second writer, unless it is frozen.
        AND NOT EXISTS (
            SELECT FROM pg_trigger own WHERE tgfoid = pg_proc.oid AND tgparentid = 0
            AND CASE WHEN starts_with(tgname, '_ropewalk_')
                THEN obj_description(tgfoid, 'pg_proc')::jsonb ->> 'name' = ANY ({owned}::text[]) END
            AND NOT {is_frozen})"""

_REFUSE_CALLS: Final = """
DO $ropewalk$ BEGIN
    IF to_regclass('{schema}.outbox') IS NOT NULL THEN
        LOCK {schema}.outbox;
        IF EXISTS (SELECT FROM {schema}.outbox WHERE kind = 'call') THEN
            RAISE 'The outbox still has calls. Run the app with --link to deliver them, or discard them with --force';
        END IF;
    END IF;
END $ropewalk$;
"""

_DROP_TABLES: Final = """
DROP TABLE IF EXISTS {schema}.outbox, {schema}.state;
DROP FUNCTION IF EXISTS {schema}.resend, {schema}.keep_calls, {schema}.is_replica;
-- The app may go on without its link, and only it knows which records of once_in a retry still needs.
IF to_regclass('{schema}.commits') IS NOT NULL THEN
    LOCK {schema}.commits;
    -- Unlike a query, this sees the rows that are newer than a migration's snapshot.
    IF pg_relation_size('{schema}.commits') = 0 THEN
        DROP TABLE {schema}.commits;
    END IF;
END IF;
IF to_regclass('{schema}.commits') IS NULL THEN
    DROP SCHEMA IF EXISTS {schema};
END IF;
"""


def installation_sql(
    schema: str, tables: Collection[FollowedTable], app_tables: Iterable[str] = (), *, force: bool = False
) -> str:
    """Return the script that creates the outbox, and gives triggers to these tables.

    It drops those of others. That needs `force` if the deployed app follows them, or if they have moved to one of
    `app_tables` and can still be written.
    """
    kept = _array(capture_function(schema, table) for table in tables)
    triggers = "".join(_triggers_sql(schema, table) for table in tables)
    condition = f"starts_with(proname, 'capture_') AND concat('{schema}.', proname) <> ALL ({kept}::text[])"
    altered = [
        f"SELECT tgrelid FROM {OWN_TRIGGERS.format(schema=schema)}\n        AND {condition}",
        f"SELECT tgrelid FROM {STRICT_FREEZES.format(schema=schema)}",
        *(
            f"SELECT relation FROM {_RELATION.format(source=literal(table.source))} AS relation\n"
            f"        WHERE NOT {_HAS_TRIGGERS.format(function=capture_function(schema, table))}"
            for table in tables
        ),
    ]
    if not force:
        owned = _array(sorted({*app_tables} - {table.name for table in tables}))
        condition += _IS_UNUSED.format(schema=schema, owned=owned, is_frozen=IS_FROZEN.format(relation="own.tgrelid"))
    removal = _DROP_TRIGGERS.format(schema=schema, condition=condition)
    body = (_TABLES + TABLE_SQL + REPLICA_RULES_SQL).format(schema=schema) + triggers + removal
    body += ONE_OWNER_SQL.format(schema=schema)
    return one_statement(schema, body, altered_tables="\n    UNION ".join(altered))


def removal_sql(schema: str, *, discards_calls: bool) -> str:
    """Return the script that undoes `installation_sql` and any freeze. It keeps the records of `once_in`."""
    script = _DROP_TRIGGERS + ("" if discards_calls else _REFUSE_CALLS) + _DROP_TABLES
    body = script.format(schema=schema, condition="proname ~ '^(capture|frozen)_'")
    altered = f"""SELECT tgrelid FROM {OWN_TRIGGERS.format(schema=schema)}
    UNION SELECT oid FROM pg_class WHERE relnamespace = to_regnamespace('{schema}') AND relkind = 'r'"""
    return one_statement(schema, body, altered_tables=altered)


def capture_function(schema: str, table: FollowedTable) -> str:
    """Return the qualified name of a table's trigger function."""
    return f"{schema}.capture_{digest(table.source)}"


def column_list(columns: Iterable[str], prefix: str) -> str:
    """Return quoted names, separated by commas."""
    return ", ".join(prefix + quoted_name(column) for column in columns)


def literal(text: str) -> str:
    """Quote a text for any `standard_conforming_strings`, also inside dollar quotes."""
    escaped = text.replace("\\", "\\\\").replace("'", "''").replace("$", r"\x24")
    return f"E'{escaped}'" if "\\" in escaped else f"'{escaped}'"


def _triggers_sql(schema: str, table: FollowedTable) -> str:
    function = capture_function(schema, table)
    return _TRIGGERS.format(
        schema=schema,
        function=function,
        # Triggers fire in the order of their names.
        trigger=f"_ropewalk_{digest(function)}",
        settings=" ".join(f"SET {name} = '{value}'" for name, value in OUTPUT_SETTINGS.items()),
        source=literal(table.source),
        relation=_RELATION.format(source=literal(table.source)),
        has_triggers=_HAS_TRIGGERS.format(function=function),
        key=_array(table.key),
        columns=_array(table.columns),
        new_row=_json_of("NEW", table.columns),
        new_key=_json_of("NEW", table.key),
        old_row=_json_of("OLD", table.columns),
        old_key=_json_of("OLD", table.key),
        stored_key=column_list(table.key, "t."),
        old_values=column_list(table.key, "OLD."),
        new_values=column_list(table.key, "NEW."),
        comment=literal(json.dumps({"name": table.name, "key": table.key, "columns": table.columns})),
    )


def _json_of(record: str, columns: Collection[str]) -> str:
    if 2 * len(columns) > _ARGUMENTS_MAX:
        return f"(SELECT to_json(r.*) FROM (SELECT {column_list(columns, f'{record}.')}) r)"
    # PL/pgSQL evaluates this without starting a query.
    return f"json_build_object({', '.join(f'{literal(name)}, {record}.{quoted_name(name)}' for name in columns)})"


def _array(texts: Iterable[str]) -> str:
    return f"ARRAY[{', '.join(map(literal, texts))}]"


def digest(name: str) -> str:
    """Return a short part of an identifier for any name."""
    return checksum(name.encode()).hex()[:12]
