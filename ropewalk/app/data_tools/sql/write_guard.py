"""The functions and triggers that keep other programs' writes out of a PostgreSQL mirror.

The triggers fire for rows. A statement's trigger would fail a cascade that changes nothing, and an ORM that saves a
whole row to change an added column. They name no column, so they are never in the way of a migration.

Promise:    a change of mirrored values is refused, or recorded in `EDITS`, which causes a copy.
Not given:  writes that fire no triggers, such as those of logical replication.
Checked by: tests/app/data_tools/sql/test_write_guard.py, tests/app/data_tools/link/test_take_back.py
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Final

import msgspec
from psycopg.sql import quote

from ropewalk.app.data_tools.exports.export import quoted_name
from ropewalk.app.data_tools.sql.layout import STATUS, VALUES, ColumnType, SqlLayout
from ropewalk.app.data_tools.sql.target import MARK

GUARD: Final = "_ropewalk_guard"
WRITER_SETTING: Final = "ropewalk.is_mirror"

EDITS: Final = "_ropewalk_edits"
EDITS_LAYOUT: Final = SqlLayout({"transaction_id": ColumnType.INTEGER}, ["transaction_id"], [], {})

ASSERT_COMPLETE: Final = "_ropewalk_assert_complete"
TAKEN: Final = "_ropewalk_taken"
"""One row for each table that `ASSERT_COMPLETE` has accepted, with its `ROW_VERSIONS` at that time."""
ROW_VERSIONS: Final = "(count(*), sum(xmin::text::bigint))::text"
WORK_LOCK: Final = "hashtext('ropewalk.unfinished_work')"
"""With the hash of a link's schema, the advisory lock that `link.unfinished_work` answers."""

GUARD_TRIGGERS: Final = {
    # AFTER, since an upsert may only update an added column.
    f"{GUARD}_insert": ("AFTER INSERT", "ROW"),
    # BEFORE, since only then does a cascade show in pg_trigger_depth().
    f"{GUARD}_change": ("BEFORE UPDATE OR DELETE", "ROW"),
    f"{GUARD}_truncate": ("BEFORE TRUNCATE", "STATEMENT"),
}

_GUARD: Final = """
DECLARE
    mirrored jsonb := {columns}::jsonb -> TG_TABLE_NAME::text;
    edits regclass := (SELECT e.oid FROM pg_class e JOIN pg_class t USING (relnamespace)
        WHERE e.relname = '{edits}' AND t.oid = TG_RELID);
    -- A table that was renamed, or moved to another schema, has left the mirror.
    is_edit boolean := mirrored IS NOT NULL AND edits IS NOT NULL;
BEGIN
    IF is_edit AND TG_OP = 'UPDATE' THEN
        -- Added columns are not read: to_jsonb(NEW) fails for some of their values.
        EXECUTE (
            SELECT concat('SELECT false', string_agg(format(' OR $1.%1$I IS DISTINCT FROM $2.%1$I', attname), ''))
            FROM pg_attribute WHERE attrelid = TG_RELID AND mirrored ? attname::text
        ) INTO is_edit USING OLD, NEW;
    END IF;
    IF is_edit THEN
        -- A table from a dump has another oid, so its rows can be loaded.
        IF (TG_RELID = ANY ({read_only}::oid[]) AND pg_trigger_depth() = 1)
            OR NOT has_table_privilege(edits, 'INSERT') THEN
            RAISE 'The table % is a read-only mirror of the Ropewalk app %.', TG_TABLE_NAME, {app}
            USING HINT = format('Call a command of the app. To keep the tables as your own, stop the mirror for '
                'good, and run: DROP FUNCTION %I.{guard} CASCADE', TG_TABLE_SCHEMA);
        END IF;
        EXECUTE format('INSERT INTO %s VALUES (txid_current()) ON CONFLICT DO NOTHING', edits);
    END IF;
    RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END;
END
"""

_AWAIT_WORK: Final = f"""
DECLARE
    app_name text := (SELECT app FROM {STATUS});
    plain text := left(regexp_replace(lower(app_name), '[^a-z0-9_]', '_', 'g'), 40);
    link text := (SELECT nspname FROM pg_namespace n JOIN pg_class ON relnamespace = n.oid AND relname = 'state'
        WHERE nspname ~ concat('^ropewalk_link_', plain, CASE WHEN plain <> app_name THEN '_[0-9a-f]{{8}}' END, '$'));
    deadline timestamptz := clock_timestamp() + timeout;
    asked timestamptz := clock_timestamp();
    override text := 'To abandon the work, or to keep the app running for it, begin the transaction with: '
        'SET LOCAL ropewalk.unfinished_work = ''ignore''';
    ignores_work boolean := current_setting('ropewalk.unfinished_work', true) IS NOT DISTINCT FROM 'ignore';
    is_locked boolean := false;
    unfinished text;
    calls bigint;
    has_moves boolean := false;
BEGIN
    IF link IS NOT NULL THEN
        EXECUTE format('SELECT coalesce(cardinality(moved_sources), 0) > 0 FROM %I.state', link) INTO has_moves;
    END IF;
    IF NOT (has_moves AND moved ? own_name)
        AND current_setting('ropewalk.changes', true) IS DISTINCT FROM 'stopped' THEN
        RAISE '% can''t close %, since %. Your copy would lack its later changes.', app_name, mirrored,
            CASE WHEN link IS NULL THEN 'this database has no link to the app'
            ELSE 'the table never moved through this link' END
        USING HINT = 'Stop the callers of the app, and let its jobs, workflows and timers finish. Then begin the '
            'transaction with: SET LOCAL ropewalk.changes = ''stopped''';
    END IF;
    WHILE link IS NOT NULL LOOP
        IF NOT is_locked AND (ignores_work OR unfinished = '') THEN
            PERFORM pg_advisory_xact_lock(hashtext(link), hashtext(own_name));
            is_locked := true;
            asked := clock_timestamp();
            deadline := asked + timeout;
        END IF;
        EXECUTE format('SELECT CASE WHEN coalesce(cardinality(moved_sources), 0) = 0 THEN '''' '
            'WHEN work_counted_at > $1 THEN unfinished_work END, '
            '(SELECT count(*) FROM %1$I.outbox WHERE kind = ''call'') FROM %1$I.state', link)
        INTO unfinished, calls USING asked;
        EXIT WHEN ignores_work AND unfinished IS NOT NULL;
        IF calls > 0 AND NOT ignores_work THEN
            unfinished := 'calls in the outbox: ' || calls;
            asked := clock_timestamp();
        END IF;
        EXIT WHEN unfinished = '' AND is_locked;
        CONTINUE WHEN unfinished = '';
        IF clock_timestamp() > deadline THEN
            IF ignores_work THEN
                RAISE 'The link of % is stopped or behind, so commands may still change %.', app_name, mirrored
                USING HINT = 'Run the app with its link and mirror, check its /health, and try again.';
            ELSIF unfinished IS NULL THEN
                RAISE 'The link of % is stopped or behind, so the app may have unfinished work.', app_name
                USING HINT = 'Run the app with its link and mirror, check its /health, and try again.';
            END IF;
            RAISE '% has unfinished work (%).', app_name, unfinished
            USING HINT = 'Keep the app running until it is done, and try again. `ropewalk job` and '
                '`ropewalk workflow` list, retry and cancel jobs and runs. ' || override;
        END IF;
        PERFORM pg_advisory_xact_lock_shared({WORK_LOCK}, hashtext(link)), pg_sleep(0.1);
    END LOOP;
END;
"""
"""The block that waits until the app has no unfinished work, locks the table for `link.take_back`, and waits again.

The app closes only the tables that have moved through this database's link.
The block finds the schema that `link_schema` names.
"""

_ASSERT_COMPLETE: Final = f"""
    began timestamptz;
    needed timestamptz;
    versions text := format('SELECT {ROW_VERSIONS} FROM %s', mirrored);
    own_name text := (SELECT relname FROM pg_class t JOIN pg_constraint ON conrelid = t.oid
        WHERE t.oid = mirrored AND conname = '{MARK}' AND pg_table_is_visible(t.oid));
    earlier text;
    later text;
    last_step text;
BEGIN
    IF own_name IS NULL THEN
        RAISE '% is not a table of the mirror in the schema %.', mirrored, current_schema();
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE 'This transaction can''t see the mirror advance. Use READ COMMITTED.';
    END IF;
    {_AWAIT_WORK}
    began := clock_timestamp();
    -- The mirror must advance, even if the app's clock is ahead.
    needed := greatest(began, (SELECT as_of FROM {STATUS})) + interval '2 s';
    EXECUTE versions INTO earlier;
    WHILE NOT EXISTS (SELECT FROM {STATUS} WHERE as_of > needed) OR EXISTS (SELECT FROM {EDITS}) LOOP
        IF clock_timestamp() > began + timeout THEN
            RAISE 'The mirror is stopped or behind, so % may lack changes since %.',
                mirrored, (SELECT as_of FROM {STATUS})
            USING HINT = 'Run the app with its mirror, check its /health, and try again.';
        END IF;
        PERFORM pg_sleep(0.1);
    END LOOP;
    last_step := (SELECT xmin FROM {STATUS});
    EXECUTE versions INTO later;
    IF earlier <> later THEN
        RAISE '% is still changing. Stop the callers of the app, and try again.', mirrored;
    ELSIF EXISTS (SELECT FROM {VALUES} WHERE lower(table_name) = lower(own_name)) THEN
        RAISE '% lacks values that don''t fit its columns. See {VALUES}, and correct them in the app.', mirrored;
    END IF;
    IF to_regclass('{TAKEN}') IS NULL THEN
        CREATE TABLE {TAKEN} (relation regclass PRIMARY KEY, app text, row_versions text, transaction_id text);
    END IF;
    DELETE FROM {TAKEN} WHERE relation = mirrored;
    INSERT INTO {TAKEN} SELECT mirrored, app, later, last_step FROM {STATUS};
END
"""


def guard_body(app: str, columns: Mapping[str, Sequence[str]], read_only_oids: Sequence[int]) -> str:
    """Return the source of the triggers' function. Replacing it, unlike a trigger's arguments, locks no table."""
    listed, oids = msgspec.json.encode(columns, order="sorted").decode(), ",".join(map(str, sorted(read_only_oids)))
    return _GUARD.format(columns=quote(listed), read_only=f"'{{{oids}}}'", app=quote(app), edits=EDITS, guard=GUARD)


def assert_complete_body(moved: Collection[str]) -> str:
    """Return the source of `ASSERT_COMPLETE`, given the tables that have moved from PostgreSQL."""
    return f"DECLARE moved jsonb := {quote(msgspec.json.encode(sorted(moved)).decode())};{_ASSERT_COMPLETE}"


def functions_sql(schema: str, body: str, check_body: str) -> str:
    """Return the script that defines the triggers' function, and the check for users who take a table back."""
    return (
        f"CREATE OR REPLACE FUNCTION {GUARD}() RETURNS trigger LANGUAGE plpgsql "
        f"SET search_path = pg_catalog, pg_temp AS {quote(body)};"
        f"CREATE OR REPLACE FUNCTION {ASSERT_COMPLETE}(mirrored regclass, timeout interval = '15 s') "
        f"RETURNS void LANGUAGE plpgsql SET search_path = {quoted_name(schema)}, pg_temp "
        f"AS {quote(check_body)}"
    )


def triggers_sql(table: str) -> str:
    """Return the script that guards a quoted table. The mirror's own writes never call the function."""
    return "".join(
        f"DROP TRIGGER IF EXISTS {name} ON {table}; CREATE TRIGGER {name} {events} ON {table} FOR EACH {level} "
        f"WHEN (current_setting('{WRITER_SETTING}', true) IS DISTINCT FROM 'on') EXECUTE FUNCTION {GUARD}();"
        for name, (events, level) in GUARD_TRIGGERS.items()
    )
