"""The table `commits` in a link's schema, with two rows for each committed use of `once_in`.

Checked by: tests/app/node/once_in/test_drivers.py, tests/app/node/once_in/test_nodes.py
"""

from typing import Final

_COLUMNS: Final = """id bytea PRIMARY KEY,
            run text NOT NULL,
            incarnation bigint NOT NULL,
            is_workflow boolean NOT NULL,
            result bytea"""

TABLE_SQL: Final = f"""
DO $ropewalk$ BEGIN
    IF to_regclass('{{schema}}.commits') IS NULL THEN
        IF to_regnamespace('{{schema}}') IS NULL THEN
            CREATE SCHEMA {{schema}};
        END IF;
        CREATE TABLE {{schema}}.commits (
            {_COLUMNS},
            created_at timestamptz NOT NULL DEFAULT now(),
            has_ended boolean NOT NULL DEFAULT false,
            check_at timestamptz NOT NULL DEFAULT now() + interval '1 day'
        );
        CREATE INDEX ON {{schema}}.commits (check_at);
    END IF;
EXCEPTION WHEN unique_violation OR duplicate_schema OR duplicate_table THEN
    -- A concurrent transaction has created it.
END $ropewalk$;
"""

SQLITE_TABLE_SQL: Final = f"CREATE TABLE IF NOT EXISTS {{table}} ({_COLUMNS})"
"""For test suites that replace PostgreSQL with SQLite."""


def grants_sql(schema: str) -> list[str]:
    """Return the statements that let another role than the table's owner use `once_in`."""
    return [
        f"GRANT USAGE ON SCHEMA {schema} TO your_role;",
        f"GRANT SELECT, INSERT, UPDATE (result) ON {schema}.commits TO your_role;",
    ]
