"""The records of tables that users took back from a mirror, and the check that the app has not changed them since.

A take-back holds an advisory lock for its table, and commits a record. Either closes the table to commands.

Not given:  changes that never reached the mirror.
Checked by: tests/app/data_tools/sql/test_write_guard.py, tests/app/data_tools/link/test_take_back.py
"""

from collections.abc import Mapping
from typing import Final

from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.data_tools.link.database import LinkedDatabase
from ropewalk.app.data_tools.link.freeze import writable_tables
from ropewalk.app.data_tools.sql.target import MARK
from ropewalk.app.data_tools.sql.write_guard import ROW_VERSIONS, TAKEN
from ropewalk.errors import Rejected

_IS_READABLE: Final = (
    "relkind = 'r' AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')"
)
_NAME: Final = "concat(relnamespace::regnamespace, '.', quote_ident(relname))"
_RECORDS: Final = f"SELECT {_NAME} FROM pg_class WHERE relname = '{TAKEN}' AND {_IS_READABLE}"

_LOCKED: Final = """
SELECT name FROM unnest(%(names)s::text[]) AS name
WHERE CASE WHEN NOT pg_try_advisory_xact_lock_shared(hashtext(%(link)s), hashtext(name)) THEN EXISTS (
    SELECT FROM pg_locks advisory JOIN pg_locks reader USING (virtualtransaction, database)
    WHERE advisory.locktype = 'advisory' AND advisory.mode = 'ExclusiveLock' AND advisory.granted
        AND advisory.classid = hashtext(%(link)s)::oid AND advisory.objid = hashtext(name)::oid
        AND reader.relation = to_regclass(%(link)s || '.state')
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())) END"""
"""Any role can take an advisory lock, so its holder must also have read the link's state. CASE spares `pg_locks`."""

_UNREADABLE_RECORDS: Final = f"SELECT {_NAME} FROM pg_class WHERE relname = '{TAKEN}' AND NOT ({_IS_READABLE})"

_PERHAPS_TAKEN: Final = f"""
SELECT relname FROM pg_class t JOIN pg_constraint ON conrelid = t.oid AND conname = '{MARK}'
WHERE relnamespace IN (SELECT relnamespace FROM pg_class WHERE relname = '{TAKEN}' AND NOT ({_IS_READABLE}))"""
"""The tables of the mirrors whose records this role can't read."""


async def closed_tables(database: LinkedDatabase, app: str, moved: Mapping[str, str]) -> dict[str, bool]:
    """Return `LinkGate.closed_tables`, given the source of each moved table."""
    # PostgreSQL folds only ASCII letters.
    names = {name.encode().lower().decode(): name for name in moved}
    # In this order: a commit is visible before its locks are released.
    locked = await database.run(_LOCKED, names=[*names], link=link_schema(app)) if moved else []
    closed = {names[name]: False for [name] in locked}
    # A check that left the freeze in place was only a rehearsal.
    if writable := await writable_tables(database, moved.values()):
        taken = {name for [name] in await database.run(_PERHAPS_TAKEN)}
        for [records] in await database.run(_RECORDS):
            rows = await database.run(f"SELECT app, relname FROM {records} JOIN pg_class ON oid = relation")
            taken.update(name for owner, name in rows if owner == app)
        closed |= {name: True for folded, name in names.items() if folded in taken and moved[name] in writable}
    return closed


async def has_taken_tables(database: LinkedDatabase, app: str) -> bool:
    """Return True if `_ropewalk_assert_complete` has accepted a table of the app."""
    for [records] in await database.run(_RECORDS):
        if (app,) in await database.run(f"SELECT app FROM {records}"):
            return True
    return False


async def check_taken_tables(database: LinkedDatabase, app: str) -> None:
    """Raise Rejected if a mirrored table has changed since `_ropewalk_assert_complete` accepted it.

    Also raises it if this role can't tell.
    """
    for [records] in await database.run(_UNREADABLE_RECORDS):
        raise _unreadable(records, app)
    for [records] in await database.run(_RECORDS):
        taken = await database.run(
            f"SELECT app, oid, {_NAME}, row_versions, transaction_id, {_IS_READABLE} "
            f"FROM {records} JOIN pg_class ON oid = relation"
        )
        for owner, oid, table, versions, transaction_id, is_readable in taken:
            if owner == app and not is_readable:
                raise _unreadable(table, app)
            if owner == app and await database.run(f"SELECT {ROW_VERSIONS} FROM {table}") != [(versions,)]:
                raise Rejected(
                    f"The mirror {table} has changed since you took its table back, so your table may lack "
                    f"acknowledged commands of {app}. Nothing was removed. Stop the app, look for deleted rows, and "
                    f"apply those of `SELECT * FROM {table} WHERE age(xmin) < age('{transaction_id}'::xid)`. "
                    f"Then run `DELETE FROM {records} WHERE relation = {oid}`, and try again."
                )


def _unreadable(table: str, app: str) -> Rejected:
    return Rejected(
        f"This role can't read {table}, so it can't check that a table which you took back has all commands of "
        f"{app}. Nothing was removed. Grant it SELECT on that table and USAGE on its schema, or add --force."
    )
