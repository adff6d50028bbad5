"""The actions of `ropewalk link`, and the check and freeze of a move. They need no running node.

Checked by: tests/app/data_tools/link/test_command.py, tests/app/data_tools/link/test_starts.py
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from datetime import datetime
from typing import Final

import msgspec

from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.callables.registry import Registry
from ropewalk.app.data_tools.link.database import LinkedDatabase, TableBusy, open_database
from ropewalk.app.data_tools.link.ddl import capture_function, installation_sql, removal_sql
from ropewalk.app.data_tools.link.freeze import freeze_sql, writable_tables
from ropewalk.app.data_tools.link.installation_checks import check_installation
from ropewalk.app.data_tools.link.left_behind import LeftPart, left_behind
from ropewalk.app.data_tools.link.outbox import LinkOutbox, NotLinked, divergence_of
from ropewalk.app.data_tools.link.sources import SourceTable, captured_table, inspect_source, unfit_problem
from ropewalk.app.data_tools.link.take_back import check_taken_tables, has_taken_tables
from ropewalk.app.node.once_in.table import grants_sql
from ropewalk.app.state_machine.followed_tables.messages import FollowedTable, LinkState, followed_tables
from ropewalk.core.attention import STALLED_S
from ropewalk.errors import Rejected

_DDL_PATIENCE_S: Final = 30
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
    other_tables: list[str] = []
    """The tables that have the link's triggers, although the code doesn't follow them."""
    left_behind: dict[str, list[str]] = {}
    """The parts of each followed table that a move would not take to the app."""
    warnings: list[str] = []
    """Advice about a link that works."""
    grants: list[str] = []
    """The statements that let another role use `once_in`, if the app has jobs or workflows."""


class LinkRemoval(msgspec.Struct, frozen=True):
    """The outcome of `remove`. `kept` names the table of `once_in`, if it has been used."""

    removed: bool
    kept: str | None


async def install(url: str, app: str, code: Registry, *, force: bool = False) -> None:
    """Create or update the outbox and the triggers. Raises Rejected, and changes nothing, if a table doesn't fit."""
    schema = link_schema(app)
    async with open_database(url) as database:
        sources = await _sources(database, schema, code)
        if defects := [source.defect for source in sources if source.defect]:
            raise Rejected("\n".join(defects))
        if not force:
            await _check_not_moved(LinkOutbox(database, schema), sources)
            await _check_unfollowed(LinkOutbox(database, schema), code, with_changes=False)
        tables = [source.table for source in sources]
        await _run_ddl(database, installation_sql(schema, tables, code.tables, force=force))
        # Without a first fingerprint, the relay would discard changes that waiting calls may need.
        first = {source.table.source: source.fingerprint for source in await _sources(database, schema, code)}
        await database.run(
            f"UPDATE {schema}.state SET fingerprints = %(first)s || fingerprints",
            first=msgspec.json.encode(first).decode(),
        )


async def resume(url: str, app: str, code: Registry, *, force: bool = False) -> None:
    """Let the next app that connects take over the outbox, whatever its history."""
    await install(url, app, code, force=force)
    schema = link_schema(app)
    async with open_database(url) as database:
        # Logical replication copies no sequence.
        await database.run(
            f"SELECT setval('{schema}.outbox_id_seq', max(id)) FROM {schema}.outbox "
            f"HAVING max(id) > (SELECT last_value - (NOT is_called)::integer FROM {schema}.outbox_id_seq)"
        )
        await database.run(f"UPDATE {schema}.state SET resumes = true, outbox = '{schema}.outbox'::regclass")


async def remove(url: str, app: str, code: Registry, *, force: bool) -> LinkRemoval:
    """Drop all that `install` has created, except the records of `once_in`."""
    schema = link_schema(app)
    async with open_database(url) as database:
        [[existed]] = await database.run(
            f"SELECT EXISTS (SELECT FROM pg_proc WHERE pronamespace = to_regnamespace('{schema}'))"
        )
        if not force:
            await _check_unfollowed(LinkOutbox(database, schema), code, with_changes=True)
            await check_taken_tables(database, app)
        await _run_ddl(database, removal_sql(schema, discards_calls=force))
        [[kept]] = await database.run(f"SELECT to_regclass('{schema}.commits')::text")
    return LinkRemoval(existed, kept)


async def read_status(url: str, app: str, code: Registry, *, expects_node: bool = True) -> LinkStatus:
    """Return the link's status. If it `expects_node`, that node's undone work is a problem. Raises NotLinked."""
    schema = link_schema(app)
    async with open_database(url) as database:
        outbox = LinkOutbox(database, schema)
        head, age_s = await outbox.read(), await outbox.oldest_age_s()
        sources = await _sources(database, schema, code)
        [[calls, changes, delivered, unfit]] = await database.run(
            "SELECT count(*) FILTER (WHERE kind = 'call'), count(*) FILTER (WHERE kind <> 'call'), "
            f"(SELECT to_json(delivered_at) FROM {schema}.state), (SELECT unfit_rows FROM {schema}.state) "
            f"FROM {schema}.outbox"
        )
        problems, warnings = await check_installation(database, schema)
        problems += await _unfollowed_problems(outbox, code, with_changes=False)
        due = [each.table.source for each in sources if not each.problem and await _is_copy_due(outbox, each)]
        stop_report = await outbox.stop_report()
        parts = await _left_behind(database, sources, code)
        [[others]] = await database.run(
            "SELECT ARRAY(SELECT DISTINCT tgrelid::regclass::text FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid "
            f"WHERE pronamespace = '{schema}'::regnamespace AND starts_with(proname, 'capture_') AND tgparentid = 0 "
            f"AND concat('{schema}.', proname) <> ALL (%(followed)s) ORDER BY 1)",
            followed=[capture_function(schema, source.table) for source in sources],
        )
    problems += [source.risk for source in sources if source.risk]
    if head.is_recreated:
        problems.append("The database was restored, so calls may be lost or repeated. Run `ropewalk link --resume`.")
    elif expects_node:
        if stop_report:
            problems.append(stop_report)
        if due:
            problems.append(f"A copy of {', '.join(due)} is due. Run the app with --link until it has ended.")
        if age_s is not None and age_s >= STALLED_S:
            problems.append(f"The oldest entry has waited for {age_s:,.0f} s. Check that the app runs with --link.")
        problems += [unfit_problem(*each) for each in unfit.items()]
    tables, delivered_at = [source.table.source for source in sources], msgspec.convert(delivered, datetime | None)
    return LinkStatus(
        f"{schema}.outbox",
        tables,
        calls,
        changes,
        age_s,
        delivered_at,
        head.resumes,
        problems,
        others,
        {source: [part.description for part in each] for source, each in parts.items()},
        warnings,
        grants_sql(schema) if code.queued else [],
    )


async def read_moved_to_newer(url: str, app: str, state: LinkState, code: Registry) -> list[str]:
    """Return the tables that have moved to other data than this, or would with this code. Raises NotLinked."""
    async with open_database(url) as database:
        outbox = LinkOutbox(database, link_schema(app))
        head = await outbox.read()
        moved = set(await outbox.moved_to_newer(state))
    if head.token and not head.resumes and not state.token:
        moved |= head.fingerprints.keys() - followed_tables(code.tables).keys()
    return sorted(moved)


async def has_served_data(url: str, app: str) -> bool:
    """Return True if some data has used an app's link, and no operator has released it. Raises NotLinked."""
    async with open_database(url) as database:
        head = await LinkOutbox(database, link_schema(app)).read()
    return bool(head.token) and not head.resumes


async def read_taken_back(url: str, app: str, moved: Sequence[str]) -> list[str]:
    """Return the moved tables that PostgreSQL has again, if the link was removed after a take-back."""
    async with open_database(url) as database:
        [[is_removed]] = await database.run(f"SELECT to_regclass('{link_schema(app)}.state') IS NULL")
        return await writable_tables(database, moved) if is_removed and await has_taken_tables(database, app) else []


async def move_problems(
    url: str, app: str, tables: Sequence[FollowedTable], state: LinkState | None, *, may_lag: bool
) -> list[str]:
    """Return why the app's tables may differ from their sources. Its `state` `may_lag` behind another node's."""
    async with open_database(url) as database:
        outbox = LinkOutbox(database, link_schema(app))
        await outbox.read()
        # In this order: a running relay marks a copy as due before it discards changes.
        changed, head = await outbox.changed_sources(), await outbox.read()
        sources = [await inspect_source(database, outbox.schema, each) for each in tables]
        due = [each.table.source for each in sources if await _is_copy_due(outbox, each)]
    problems = []
    if state is not None:
        is_lagging = may_lag and not state.is_restored and (state.batch < head.batch or state.token == head.token)
        if (divergence := divergence_of(head, state)) and not is_lagging:
            problems.append(divergence)
            if frozen := ", ".join(each.table.source for each in sources if each.is_frozen):
                problems.append(
                    f"Since {frozen} is frozen, it may have moved already, to newer data than this. Then check "
                    "--engine, or restore a later backup: moving it again would lose all changes since. Otherwise:"
                )
    for source in sources:
        name = source.table.source
        if source.risk:
            problems.append(source.risk)
        elif name in due or (state is not None and name in state.uncopied):
            problems.append(f"A copy of {name} is due.")
        elif name in changed:
            problems.append(f"Changes of {name} wait in the outbox.")
    return problems


async def freeze(url: str, app: str, tables: Sequence[FollowedTable]) -> list[str]:
    """Freeze the tables that can still be written, and return their names. If it raises Rejected, it froze none."""
    schema = link_schema(app)
    async with open_database(url) as database:
        sources = [await inspect_source(database, schema, each) for each in tables]
        if writable := [source for source in sources if not source.is_frozen]:
            await _run_ddl(database, freeze_sql(schema, app, writable))
    return [source.table.source for source in writable]


async def read_left_behind(
    url: str, app: str, tables: Sequence[FollowedTable], code: Registry
) -> dict[str, list[LeftPart]]:
    """Return the parts of moving tables that the code doesn't take over, by source."""
    async with open_database(url) as database:
        sources = [await inspect_source(database, link_schema(app), each) for each in tables]
        return await _left_behind(database, sources, code)


async def _left_behind(
    database: LinkedDatabase, sources: Sequence[SourceTable], code: Registry
) -> dict[str, list[LeftPart]]:
    parts = {each.table.source: await left_behind(database, each, code.tables[each.table.name]) for each in sources}
    return {name: each for name, each in parts.items() if each}


async def _is_copy_due(outbox: LinkOutbox, source: SourceTable) -> bool:
    return not outbox.head.token or outbox.head.resumes or await source.has_gap(outbox)


async def _check_not_moved(outbox: LinkOutbox, sources: Sequence[SourceTable]) -> None:
    """Refuse to follow a table that has moved. One that was taken back is no longer frozen."""
    try:
        await outbox.read()
    except NotLinked:
        return
    moved = await outbox.moved_sources()
    if names := ", ".join(each.table.source for each in sources if each.is_frozen and each.table.source in moved):
        raise Rejected(
            f"Nothing was changed. {names} has moved to the app, but this code still has `follows=` for it. Use the "
            "deployed code. To go back to the rows in PostgreSQL, and lose all changes since the move, add --force."
        )


async def _check_unfollowed(outbox: LinkOutbox, code: Registry, *, with_changes: bool) -> None:
    """Keep the last sign that a moved table is stale. A followed one needs none: it can't move without triggers."""
    with suppress(NotLinked):
        await outbox.read()
    if problems := await _unfollowed_problems(outbox, code, with_changes=with_changes):
        raise Rejected(" ".join(["Nothing was changed.", *problems]))


async def _unfollowed_problems(outbox: LinkOutbox, code: Registry, *, with_changes: bool) -> list[str]:
    """Describe the tables that the code has stopped following, and that have changes which the app never got."""
    head, problems = outbox.head, []
    for name in sorted(head.fingerprints.keys() - followed_tables(code.tables).keys()) if head.token else ():
        if (table := await captured_table(outbox.database, outbox.schema, name)) is None:
            continue
        source = await inspect_source(outbox.database, outbox.schema, table)
        has_gap = bool(source.relation) and await source.has_gap(outbox)
        if has_gap or (with_changes and name in await outbox.changed_sources()):
            problems.append(
                f"The app may lack changes of {name}, which this code doesn't follow. If it has not moved yet, "
                "serve with `follows=` until it is current. Otherwise compare the rows, and add --force."
            )
    return problems


async def _sources(database: LinkedDatabase, schema: str, code: Registry) -> list[SourceTable]:
    return [await inspect_source(database, schema, table) for table in followed_tables(code.tables).values()]


async def _run_ddl(database: LinkedDatabase, script: str) -> None:
    now_s = asyncio.get_running_loop().time
    ends_s = now_s() + _DDL_PATIENCE_S
    while now_s() < ends_s:
        with suppress(TableBusy):
            await database.run(script)
            return
        await asyncio.sleep(_DDL_PAUSE_S)
    raise TableBusy(
        "A long transaction, VACUUM or index build is using a followed table or the outbox. Nothing was changed. "
        "Retry later."
    )
