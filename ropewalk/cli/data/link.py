"""`ropewalk link`: the outbox and triggers that connect an app to a team's PostgreSQL.

Checked by: tests/app/data_tools/link/test_command.py
"""

import asyncio
from typing import TYPE_CHECKING

import click

from ropewalk.app.callables.calls.outbox_writers import link_schema
from ropewalk.app.data_tools.link.ddl import installation_sql, removal_sql
from ropewalk.app.data_tools.sql.addresses import checked_link
from ropewalk.app.state_machine.followed_tables.messages import followed_tables
from ropewalk.cli.launch.serve import found_app
from ropewalk.cli_toolkit.client import print_result
from ropewalk.cli_toolkit.terminal import reporting, spinner

if TYPE_CHECKING:
    from ropewalk.app.data_tools.link.administration import LinkStatus


@click.command()
@click.argument("name", metavar="MODULE:APP")
@click.argument("database", required=False, envvar="ROPEWALK_LINK")
@click.option("--print", "prints", is_flag=True, help="Print the SQL for a migration, without connecting.")
@click.option("--status", is_flag=True, help="Only show the backlog and problems. Exit with 1 if there is a problem.")
@click.option("--resume", is_flag=True, help="Continue after a restore, and copy the followed tables again.")
@click.option("--remove", is_flag=True, help="Drop the outbox and the triggers.")
@click.option(
    "--force",
    is_flag=True,
    help="Drop the triggers of all tables that the code doesn't follow, and follow tables that have moved. "
    "With --remove: discard waiting calls.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def link(
    *,
    name: str,
    database: str | None,
    prints: bool,
    status: bool,
    resume: bool,
    remove: bool,
    force: bool,
    as_json: bool,
) -> None:
    """Create an app's outbox and triggers in your PostgreSQL.

    DATABASE is postgresql://USER@HOST/DATABASE, or set ROPEWALK_LINK. Run this again whenever the followed tables or
    their fields change. `ropewalk serve --link` then delivers their rows, and the calls of `enqueue_in`.
    """
    if status + resume + (remove or prints) > 1:
        raise click.UsageError("Use only one of --status, --resume, --remove and --print, or --remove with --print.")
    if force and (status or (prints and not remove)):
        raise click.UsageError("--force has no effect here. Leave it out.")
    app = found_app(name)
    if prints:
        schema, tables = link_schema(app.name), followed_tables(app.code.tables).values()
        if remove:
            script = removal_sql(schema, discards_calls=force)
        else:
            script = installation_sql(schema, tables, app.code.tables)
        print_result({"sql": script}, script, as_json=as_json)
        return
    if not database:
        raise click.UsageError("Give the database as postgresql://USER@HOST/DATABASE, or set ROPEWALK_LINK.")
    with reporting():
        url = checked_link(database.removeprefix(f"{app.name}="))
        # It needs psycopg, whose absence the check has explained.
        from ropewalk.app.data_tools.link import administration

        if remove:
            with spinner("Dropping the outbox and triggers"):
                removal = asyncio.run(administration.remove(url, app.name, app.code, force=force))
            removed = (
                f"Removed the link of {app.name}. Any unfinished jobs, timers and workflow runs stay in the app. "
                "To run them, serve it with --link off."
            )
            text = removed if removal.removed else f"This database has no link of {app.name}."
            if removal.kept:
                text += (
                    f"\nKept {removal.kept}, so that retries don't repeat the writes of `once_in`. When the app no "
                    f"longer needs it, run: DROP SCHEMA {link_schema(app.name)} CASCADE;"
                )
            print_result(removal, text, as_json=as_json)
            return
        if not status:
            with spinner("Creating the outbox and triggers"):
                action = administration.resume if resume else administration.install
                asyncio.run(action(url, app.name, app.code, force=force))
        result = asyncio.run(administration.read_status(url, app.name, app.code, expects_node=status))
    text = _described(result, name, lists_parts=status)
    if result.grants and not status:
        text += "\n  ".join(["\nFor jobs that use `once_in` as another role:", *result.grants])
    print_result(result, text, as_json=as_json)
    if result.problems:
        raise SystemExit(1)


def _described(status: LinkStatus, name: str, *, lists_parts: bool) -> str:
    oldest = "" if status.oldest_age_s is None else f", the oldest for {status.oldest_age_s:,.1f} s"
    delivered = f"{status.delivered_at:%F %T} UTC" if status.delivered_at else ""
    lines = [
        f"Outbox:         {status.outbox}",
        f"Followed:       {', '.join(status.tables) or 'no tables'}",
        f"Waiting:        {status.calls:,} calls and {status.changes:,} changes{oldest}",
        f"Last delivery:  {delivered or f'none. Run `ropewalk serve {name} --link DATABASE`.'}",
    ]
    for table, parts in status.left_behind.items() if lists_parts else ():
        lines.append(f"If you move {table}, the app doesn't get these. Declare or check there those that you need:")
        lines += [f"  {each}" for each in parts]
    if status.other_tables:
        lines.append(
            f"This code doesn't follow {', '.join(status.other_tables)}. Those triggers stay while the deployed app "
            "follows the table, or has taken it over unfrozen. Check MODULE:APP, or run `ropewalk link` after the "
            "deploy. --force drops them."
        )
    if status.is_resuming:
        lines.append("The app will copy the followed tables again. After a restore, calls may be lost or repeated.")
    return "\n".join(lines + status.warnings + status.problems)
