"""The actions of `ropewalk link`. They need the app's code and the database, but no running node.

Checked by: tests/app/link/test_command.py
"""

import asyncio
from contextlib import suppress
from datetime import datetime
from typing import Final

import msgspec

from ropewalk.app.calls.outbox_writers import link_schema
from ropewalk.app.following.messages import followed_tables
from ropewalk.app.link.database import LinkedDatabase, TableBusy, open_database
from ropewalk.app.link.ddl import installation_sql, removal_sql
from ropewalk.app.link.outbox import LinkOutbox
from ropewalk.app.link.sources import SourceTable, inspect_source
from ropewalk.app.registry import Registry
from ropewalk.errors import Rejected

_DDL_TRIES: Final = 30
_DDL_PAUSE_S: Final = 0.8


class LinkStatus(msgspec.Struct, frozen=True):
    """A link as its database sees it. `calls` and `changes` count the waiting entries."""

    outbox: str
    tables: list[str]
    calls: int
    changes: int
    oldest_age_s: float | None
    delivered_at: datetime | None
    is_resuming: bool
    problems: list[str]


async def install(url: str, app: str, code: Registry) -> None:
    """Create or update the outbox and the triggers. Raises Rejected, and changes nothing, if a table doesn't fit."""
    schema = link_schema(app)
    async with open_database(url) as database:
        sources = await _sources(database, schema, code)
        if defects := [source.defect for source in sources if source.defect]:
            raise Rejected("\n".join(defects))
        await _run_ddl(database, installation_sql(schema, [source.table for source in sources]))
        # Without a first fingerprint, the relay would discard changes that waiting calls may need.
        first = {source.table.source: source.fingerprint for source in await _sources(database, schema, code)}
        await database.run(
            f"UPDATE {schema}.state SET fingerprints = %(first)s || fingerprints",
            first=msgspec.json.encode(first).decode(),
        )


async def resume(url: str, app: str, code: Registry) -> None:
    """Let the next app that connects take over the outbox, whatever its history."""
    await install(url, app, code)
    schema = link_schema(app)
    async with open_database(url) as database:
        await database.run(f"UPDATE {schema}.state SET resumes = true, outbox = '{schema}.outbox'::regclass")


async def remove(url: str, app: str, *, discards_calls: bool) -> bool:
    """Drop all that `install` has created. Return False if there was nothing."""
    schema = link_schema(app)
    async with open_database(url) as database:
        [[existed]] = await database.run(f"SELECT to_regnamespace('{schema}') IS NOT NULL")
        await _run_ddl(database, removal_sql(schema, discards_calls=discards_calls))
    return bool(existed)


async def read_status(url: str, app: str, code: Registry) -> LinkStatus:
    """Return the link's status. Raises NotLinked."""
    schema = link_schema(app)
    async with open_database(url) as database:
        outbox = LinkOutbox(database, schema)
        head, age_s = await outbox.read(), await outbox.oldest_age_s()
        sources = await _sources(database, schema, code)
        [[calls, changes, delivered]] = await database.run(
            "SELECT count(*) FILTER (WHERE kind = 'call'), count(*) FILTER (WHERE kind <> 'call'), "
            f"(SELECT to_json(delivered_at) FROM {schema}.state) FROM {schema}.outbox"
        )
    problems = [source.problem for source in sources if source.problem]
    if head.is_recreated:
        problems.append("The database was restored, so calls may be lost or repeated. Run `ropewalk link --resume`.")
    tables, delivered_at = [source.table.source for source in sources], msgspec.convert(delivered, datetime | None)
    return LinkStatus(f"{schema}.outbox", tables, calls, changes, age_s, delivered_at, head.resumes, problems)


async def _sources(database: LinkedDatabase, schema: str, code: Registry) -> list[SourceTable]:
    return [await inspect_source(database, schema, table) for table in followed_tables(code.tables).values()]


async def _run_ddl(database: LinkedDatabase, script: str) -> None:
    for _ in range(_DDL_TRIES):
        with suppress(TableBusy):
            await database.run(script)
            return
        await asyncio.sleep(_DDL_PAUSE_S)
    raise TableBusy("A long transaction is using a followed table or the outbox. Nothing was changed. Retry later.")
