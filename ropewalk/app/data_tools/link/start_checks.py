"""The link's checks of a start: a table moves only if it is current and frozen. A linked app needs its link.

Not given:  that no migration alters the source after the check. `ropewalk link` reports that.
Checked by: tests/app/data_tools/link/test_starts.py
"""

import asyncio
import logging
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Final, cast

from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.rows.definitions import TableDefinition
from ropewalk.app.database.store.keys import field_names
from ropewalk.app.database.transactions.link_gate import OUTDATED
from ropewalk.app.state_machine.followed_tables.messages import (
    FollowedTable,
    LinkState,
    StoredLink,
    is_restored,
    stored_link,
)
from ropewalk.app.state_machine.followed_tables.rows import needs_copy
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.attention import Finding
from ropewalk.errors import NotAccepted, Rejected, sentence

if TYPE_CHECKING:
    from ropewalk.runtime.node.node import Node

LOG = logging.getLogger("ropewalk")

_ANSWER_S: Final = 3
"""How long a start that moves nothing waits for PostgreSQL."""


async def check_moves(machines: Sequence[AppMachine], url: str, *, has_link_option: bool) -> None:
    """Freeze the sources of the tables that the code takes over.

    Raises Rejected if one may differ from its copy, or if the app's link is neither given nor turned off.
    """
    machine = min(machines, key=lambda each: each.place.partition)
    stored, code = machine.schema, machine.code
    # The last copy had the stored fields, which this deploy may change too.
    tables = [
        FollowedTable(name, each.follows, [*each.stored_names], each.key)
        for name, each in stored.tables.items()
        if each.follows and name in code.tables and not code.tables[name].follows
    ]
    if machine.deployment.only_shows:
        return
    # A cluster's replica may merely lag. There the relay stops the commands instead.
    if url and machine.is_only_replica and machine.place.partition == 0 and not await _check_current(machine, url):
        LOG.warning("%s has a moved table, and takes no commands until PostgreSQL answers.", machine.name)
        for lease in filter(None, (each.link_lease for each in machines)):
            lease.is_unchecked = True
    if url:
        await _check_not_taken_back(machine, url)
    checked = [each for each in tables if not code.tables[each.name].accepts_stale]
    if checked and (reason := await _obstacle(machine, checked, url)):
        names = ", ".join(each.name for each in checked)
        raise Rejected(
            f"{machine.name} can't take over {names}, whose rows may be stale. Nothing was changed. {reason} "
            "To move the rows as they are, use app.table(…, accept_stale=True)."
        )
    # A copy and an offline split begin no work, and must not have the link.
    if not (has_link_option or machine.is_draining) and _is_running(stored_link(machine.store)):
        raise Rejected(
            f"{machine.name} is linked to PostgreSQL. Without the link, commands would use stale rows, and calls "
            "would wait in the outbox. Start with --link URL, or with --link off if the link has ended, or with "
            '--copy if this is not production. In Python, pass `link=URL`, `link="off"` or `copy=True`.'
        )
    if checked and url and machine.is_draining:
        raise Rejected(
            f"This data of {machine.name} is held, so it takes no table over from PostgreSQL. Nothing was changed. "
            "If it replaces the original, run `ropewalk resume --engine URL` first."
        )
    if checked and url:
        await _freeze(machine.name, checked, url, code)
    if names := ", ".join(each.name for each in tables if each not in checked):
        LOG.warning("%s takes over %s with accept_stale, so the rows may be stale.", machine.name, names)


def _is_running(link: StoredLink) -> bool:
    return bool(link.cursor.token) and not link.has_ended


async def _check_current(machine: AppMachine, url: str) -> bool:
    """Raise Rejected if a table has moved to newer data, or if this data is new to a link that other data has used.

    Return False if a table may have moved, and PostgreSQL can't tell.
    """
    from ropewalk.app.data_tools.link.administration import has_served_data, read_moved_to_newer
    from ropewalk.app.data_tools.link.outbox import NotLinked

    link, tables = stored_link(machine.store), machine.code.tables
    if is_restored(machine.store, link):
        return True  # An operator has chosen this data. The gate stops its commands, and allows queries.
    try:
        async with asyncio.timeout(_ANSWER_S):
            moved = await read_moved_to_newer(url, machine.name, LinkState(link), machine.code)
            is_stranger = not link.cursor.token and await has_served_data(url, machine.name)
    except NotLinked:
        return True
    except NotAccepted, Rejected, TimeoutError:
        return link.has_ended or all(name not in tables or tables[name].follows for name in link.tables)
    if moved:
        raise Rejected(
            f"{machine.name} can't start: PostgreSQL has given {', '.join(moved)} to newer data than this, "
            f"which {'is an older copy' if link.cursor.token else 'is empty or was never linked'}. {OUTDATED}"
        )
    if is_stranger:
        raise Rejected(
            f"{machine.name} can't start: this data is empty or was never linked, but the database in --link is "
            f"linked to other data of {machine.name}. {OUTDATED}"
        )
    return True


async def _check_not_taken_back(machine: AppMachine, url: str) -> None:
    from ropewalk.app.data_tools.link.administration import read_taken_back

    owned = {name for name, each in machine.code.tables.items() if not each.follows}
    moved = [each.source for name, each in stored_link(machine.store).tables.items() if name in owned]
    taken = list[str]()
    with suppress(NotAccepted, Rejected, TimeoutError):
        async with asyncio.timeout(_ANSWER_S):
            taken = await read_taken_back(url, machine.name, moved) if moved else []
    if taken:
        raise Rejected(
            f"{machine.name} can't start: {', '.join(taken)} was taken back to PostgreSQL, and the link was removed. "
            "Commands would change only the app's stale copy. To run the app all the same, start with --link off."
        )


async def _obstacle(machine: AppMachine, tables: Sequence[FollowedTable], url: str) -> str:
    state = None
    if machine.place.partition == 0:
        link, schemas = stored_link(machine.store), machine.schema.tables
        uncopied = [each.source for each in tables if needs_copy(schemas[each.name], link.tables.get(each.name))]
        state = LinkState(link, is_restored(machine.store, link), uncopied)
    if not url:
        was_linked = state is None or state.token
        return "Start with --link or `link=`, so that PostgreSQL can be asked." if was_linked else ""
    # It needs psycopg.
    from ropewalk.app.data_tools.link.administration import move_problems

    try:
        problems = await move_problems(url, machine.name, tables, state, may_lag=not machine.is_only_replica)
    except (NotAccepted, Rejected) as error:
        return f"PostgreSQL can't confirm them. {sentence(error)} Check --link, and start again."
    action = (
        "Stop the writes in PostgreSQL. Put `follows=` back, run `ropewalk link`, and serve with --link until "
        "`ropewalk link --status` shows no changes and no problem."
    )
    return " ".join([*problems, action]) if problems else ""


async def _freeze(app: str, tables: Sequence[FollowedTable], url: str, code: Registry) -> None:
    from ropewalk.app.data_tools.link.administration import freeze, read_left_behind

    parts = await read_left_behind(url, app, tables, code)
    for each in tables:
        left = parts.get(each.source, [])
        _check_new_fields(app, code.tables[each.name], [part.description for part in left])
        if unlisted := [part for part in left if part.unlisted_name]:
            raise Rejected(
                f"{app} can't take over {each.name}: it would lose {'; '.join(part.description for part in unlisted)}"
                ". Nothing was changed. Declare a column as a field while the table has `follows=`, a unique index "
                "with `unique`, and a foreign key with `references=`. A partial index or one on an expression can't "
                "be compared, so list it even if you have declared it. To move without them, use app.table(…, "
                f"left_behind={[*code.tables[each.name].left_behind, *(part.unlisted_name for part in unlisted)]!r})."
            )
    try:
        frozen = await freeze(url, app, tables)
    except (NotAccepted, Rejected) as error:
        raise Rejected(
            f"{app} can't freeze {', '.join(each.source for each in tables)} in PostgreSQL, and so has not taken "
            f"over. {sentence(error)} Stop the writes, and start once with the role that ran `ropewalk link`. Or "
            "freeze each table yourself: CREATE OR REPLACE FUNCTION frozen() RETURNS trigger LANGUAGE plpgsql AS "
            "$$BEGIN RAISE 'This table has moved.'; END$$; CREATE TRIGGER frozen BEFORE INSERT OR UPDATE OR DELETE "
            "ON … FOR EACH ROW EXECUTE FUNCTION frozen(); CREATE TRIGGER frozen_truncate BEFORE TRUNCATE ON … "
            "EXECUTE FUNCTION frozen();"
        ) from error
    if frozen:
        LOG.warning(
            "%s takes over %s. From now on, PostgreSQL refuses writes there, and reads there get outdated rows. "
            "Let reports read a mirror (--mirror).",
            app,
            ", ".join(frozen),
        )
    for name, left in parts.items():
        LOG.warning(
            "The move of %s leaves behind %s. In %s, only its own indexes, validators and commands enforce rules.",
            name,
            "; ".join(part.description for part in left),
            app,
        )


def _check_new_fields(app: str, table: TableDefinition, left_behind: Sequence[str]) -> None:
    """Raise Rejected if a moving table gains a field whose column's values it has never copied."""
    if names := ", ".join(each for each in field_names(table.row_type) or () if f"the column {each}" in left_behind):
        raise Rejected(
            f"{app} can't take over {table.name}: it has not followed the column {names}, so that field would not "
            "get its values. Nothing was changed. Deploy the field with `follows=` first, or add it after the move."
        )


def local_links(node: Node) -> Iterator[StoredLink]:
    """Yield the link's state if this node has the app's first partition, unless it only prepares an offline split."""
    for replica in node.local_replicas:
        machine = cast(AppMachine, replica.partition.machine)
        if replica.identity.partition == 0 and not machine.is_draining:
            yield stored_link(machine.store)


@contextmanager
def reporting_missing_link(node: Node) -> Iterator[None]:
    """Report a link that this node was not given, and that began after its start or on another node's replica."""

    def findings() -> Iterator[Finding]:
        for link in local_links(node):
            if _is_running(link):
                yield Finding(
                    "link",
                    node.name,
                    f"{node.name} is linked to PostgreSQL, but {node.cluster.node_name} runs without the link.",
                    "While it leads, followed tables go stale, and calls wait in the outbox.",
                    "Restart it with --link URL or `link=`. If the link has ended, start once with --link off.",
                )

    for each in findings():
        LOG.warning("%s", each.text)
    with node.cluster.attention.watching(findings):
        yield
