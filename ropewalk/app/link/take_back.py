"""The records of tables that users took back from a mirror, and the check that the app has not changed them since.

Not given:  changes that never reached the mirror, and mirrors that the link's role can't read.
Checked by: tests/app/sql/test_write_guard.py, tests/app/link/test_take_back.py
"""

from typing import Final

from ropewalk.app.link.database import LinkedDatabase
from ropewalk.app.sql.write_guard import ROW_VERSIONS, TAKEN
from ropewalk.errors import Rejected

_IS_READABLE: Final = (
    "relkind = 'r' AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')"
)
_NAME: Final = "concat(relnamespace::regnamespace, '.', quote_ident(relname))"
_RECORDS: Final = f"SELECT {_NAME} FROM pg_class WHERE relname = '{TAKEN}' AND {_IS_READABLE}"


async def has_taken_tables(database: LinkedDatabase, app: str) -> bool:
    """Return True if `_ropewalk_assert_complete` has accepted a table of the app."""
    for [records] in await database.run(_RECORDS):
        if (app,) in await database.run(f"SELECT app FROM {records}"):
            return True
    return False


async def check_taken_tables(database: LinkedDatabase, app: str) -> None:
    """Raise Rejected if a mirrored table has changed since `_ropewalk_assert_complete` accepted it."""
    for [records] in await database.run(_RECORDS):
        taken = await database.run(
            f"SELECT app, oid, {_NAME}, row_versions, transaction_id "
            f"FROM {records} JOIN pg_class ON oid = relation WHERE {_IS_READABLE}"
        )
        for owner, oid, table, versions, transaction_id in taken:
            if owner == app and await database.run(f"SELECT {ROW_VERSIONS} FROM {table}") != [(versions,)]:
                raise Rejected(
                    f"The mirror {table} has changed since you took its table back, so your table may lack "
                    f"acknowledged commands of {app}. Nothing was removed. Stop the app, look for deleted rows, and "
                    f"apply those of `SELECT * FROM {table} WHERE age(xmin) < age('{transaction_id}'::xid)`. "
                    f"Then run `DELETE FROM {records} WHERE relation = {oid}`, and try again."
                )
