"""`ropewalk export` and `ropewalk schema check`, which work on a copy of a running app's data, or of a backup.

Checked by: tests/app/data_tools/test_export.py, test_release_gate.py
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack
from functools import partial
from importlib.util import find_spec
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import click
import msgspec
from click.core import ParameterSource
from rich.progress import Progress

from ropewalk.app.application import App
from ropewalk.app.data_tools.exports.copies import AppCopy, NoData, on_copy, open_database_copy, run_on
from ropewalk.app.data_tools.exports.export import tables_of, write_csv, write_json_lines, write_sqlite
from ropewalk.app.data_tools.exports.rehearsal import Rehearsal, rehearse
from ropewalk.app.database.messages import unfit_row_problem
from ropewalk.app.database.store.schema import UNFIT_TABLES
from ropewalk.app.state_machine.deploys.progress import PROGRESS_BAR
from ropewalk.cli.launch.serve import found_app
from ropewalk.cli_toolkit.client import client_options, open_command_client, print_result
from ropewalk.cli_toolkit.groups import Group
from ropewalk.cli_toolkit.options import samples_option, stacked
from ropewalk.cli_toolkit.tables import moment
from ropewalk.cli_toolkit.terminal import error_console, reporting, say
from ropewalk.errors import reason_of, sentence
from ropewalk.extras import POSTGRESQL, install_command
from ropewalk.net.urls import without_password
from ropewalk.runtime.service.operations import BYTES
from ropewalk.storage.transfer.backup_format import PIECE_BYTES, read_frames

_WRITERS: Final = {"csv": write_csv, "jsonl": write_json_lines, "sqlite": write_sqlite}
_PROGRESS_ROWS: Final = 1_000

_source_options: Final = stacked(
    client_options,
    click.option(
        "--backup",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="Read this file of `ropewalk backup` instead of a running app.",
    ),
)


class Exported(msgspec.Struct, frozen=True):
    """The output of `--json`: where the export is, its moment, and each table's number of rows."""

    output: str
    time_ns: int
    tables: dict[str, int]


@click.command()
@click.option("--format", "kind", type=click.Choice(list(_WRITERS)), required=True, help="What to write.")
@click.option(
    "--output",
    type=click.Path(path_type=Path),
    required=True,
    help="A new folder for one file a table, or the new SQLite file.",
)
@click.option("--raw", is_flag=True, help="CSV for a program, such as PostgreSQL's COPY: text gets no apostrophe.")
@click.option("--app", "name", metavar="NAME", help="Which app, if several run together.")
@click.option("--code", metavar="MODULE:APP", help="The app's code, for rows that wait for a migration.")
@_source_options
def export(
    *,
    kind: str,
    output: Path,
    raw: bool,
    name: str | None,
    code: str | None,
    backup: Path | None,
    url: str,
    as_json: bool,
) -> None:
    """Write all tables of an app, as of one moment.

    The app continues meanwhile. Its data is first copied to the system's temporary folder. The output appears only
    when it is complete. It has private fields too.
    """
    if raw and kind != "csv":
        raise click.UsageError("Use --raw with --format csv.")
    if output.exists():
        raise click.ClickException(f"{output} exists. Remove it, or use another --output.")
    if not output.parent.is_dir():
        raise click.ClickException(f"The folder {output.parent} doesn't exist. Create it, or use another --output.")
    app = None if code is None else found_app(code)

    def write(copy: AppCopy, progress: Progress) -> Exported:
        tables, rows = tables_of(copy, app.code if app else None), count(1)
        passes = 1 if kind == "jsonl" else 2
        bar = progress.add_task(str(output), total=passes * sum(table.count for table in tables))

        def advance() -> None:
            if next(rows) % _PROGRESS_ROWS == 0:
                progress.advance(bar, _PROGRESS_ROWS)

        for table in tables:
            table.on_row = advance
            if copy.machines[0].store.get(UNFIT_TABLES + table.name.encode()):
                problem = unfit_row_problem(table.name, table.schema.follows or "its source")
                say(f"The export lacks a row, or has an earlier version of it. {problem}", err=True)
        with TemporaryDirectory(dir=output.parent, prefix=f"{output.name}.", suffix=".part") as folder:
            (partial(write_csv, is_raw=True) if raw else _WRITERS[kind])(tables, Path(folder, "export"))
            Path(folder, "export").rename(output)
        return Exported(str(output), copy.time_ns, {table.name: table.count for table in tables})

    done = _on_copy(write, name or (app.name if app else None), backup=backup, url=url, quiet=as_json)
    listed = ", ".join(f"{table} ({rows:,} row{'s' * (rows != 1)})" for table, rows in done.tables.items())
    print_result(done, f"{output} has {listed or 'no tables'} as of {moment(done.time_ns)}.", as_json=as_json)


@click.group(cls=Group)
def schema() -> None:
    """Compare an app's code with its stored data."""


@schema.command()
@click.argument("code", metavar="MODULE:APP")
@click.option(
    "--together", metavar="MODULE:APP", multiple=True, help="The new code of another app on the same nodes."
)
@samples_option
@_source_options
@click.option("--engine", metavar="URL", help="Read the app's postgresql:// engine, whether or not the app runs.")
def check(
    *,
    code: str,
    together: tuple[str, ...],
    with_samples: bool,
    backup: Path | None,
    engine: str | None,
    url: str,
    as_json: bool,
) -> None:
    """Tell whether new code would start, and what it would change.

    It tries the code on a copy of all rows and waiting work, in the system's temporary folder. The app is not
    changed. The exit code is 1 if the code would not start, could not read a row, or could not finish an index.
    Runs of workflows that would get stuck, and readers of events that it would hurt, don't change the exit code.
    It also tells whether the deploy can be rolled back, and what callers would notice during it.
    """
    if engine is not None and (backup or _is_url_given()):
        raise click.UsageError("Use only one of --url, --backup and --engine.")
    app: App = found_app(code)
    codes = {each.name: each.code for each in (*map(found_app, together), app)}
    for each in codes.values():
        each.colocated = codes

    def try_code(copy: AppCopy, progress: Progress) -> Rehearsal:
        bar = progress.add_task(f"Checking {code}", total=None)

        def show(title: str, done: int, total: int | None) -> None:
            if title != progress.tasks[-1].description or done < progress.tasks[-1].completed:
                progress.reset(bar, description=title)
                progress.tasks[-1].total = total
            progress.update(bar, completed=done)

        # Without a terminal, as in a deploy script, the progress is logged.
        token = PROGRESS_BAR.set(show if as_json or progress.console.is_terminal else None)
        try:
            return rehearse(copy, app.code, partitions=app.partitions, with_samples=with_samples)
        finally:
            PROGRESS_BAR.reset(token)

    if engine is None:
        tried = _on_copy(try_code, app.name, backup=backup, url=url, quiet=as_json, with_others=True)
    else:
        tried = _on_database(try_code, app.name, engine, together=codes, quiet=as_json)
    if not tried.would_start:
        lines = [f"{code} would not start:", *tried.problems]
    elif tried.problems:
        lines = [f"{code} would start, but the data doesn't fit it:", *tried.problems]
    else:
        lines = [f"{code} would start.", *(tried.changes or ["No table changes."])]
    lines += tried.samples
    if tried.can_roll_back:
        lines.append("It can be rolled back: the running release would start again unchanged.")
    elif tried.can_roll_back is not None:
        lines.append(f"It can't be rolled back without a migration. {' '.join(tried.rollback_obstacles)}")
    lines += tried.impact
    lines += tried.overlap.lines() if tried.overlap else ()
    lines += (f"Warning: {each}" for each in tried.events)
    lines += [*tried.workflows, *(f"Not checked: {each}" for each in tried.unchecked)]
    print_result(tried, "\n  ".join(lines), as_json=as_json)
    if tried.problems:
        raise click.exceptions.Exit(1)


def _is_url_given() -> bool:
    return click.get_current_context().get_parameter_source("url") is ParameterSource.COMMANDLINE


def _on_database(
    try_code: Callable[[AppCopy, Progress], Rehearsal], name: str, url: str, *, together: Collection[str], quiet: bool
) -> Rehearsal:
    """Try code on a copy from its engine. Any code fits a database without the app, as at the first deploy."""
    if not url.startswith(("postgresql://", "postgres://")):
        raise click.UsageError("--engine needs a postgresql:// URL. For other engines, use --url or --backup.")
    if find_spec("psycopg") is None:
        raise click.ClickException(f"--engine needs psycopg. Install it with: {install_command(*POSTGRESQL)}")

    def run(copy: AppCopy) -> Rehearsal:
        progress.update(bar, total=1, completed=1)
        return try_code(copy, progress)

    with reporting(), Progress(console=error_console(), transient=True, disable=quiet) as progress:
        bar = progress.add_task("Copying from the database", total=None)
        try:
            return run_on(open_database_copy(url, name, together=together), run)
        except NoData as error:
            return Rehearsal(would_start=True, problems=[], changes=[str(error)])
        except OSError as error:
            raise click.ClickException(sentence(reason_of(error))) from error


def _on_copy[T](
    work: Callable[[AppCopy, Progress], T],
    name: str | None,
    *,
    backup: Path | None,
    url: str,
    quiet: bool,
    with_others: bool = False,
) -> T:
    """Run `work` on a copy of the app in a backup file, or else of the one at `url`."""
    if backup and _is_url_given():
        raise click.UsageError("Use either --url or --backup.")

    def run(copy: AppCopy) -> T:
        progress.update(bar, total=1, completed=1)
        return work(copy, progress)

    try:
        with reporting(), ExitStack() as stack:
            pieces: Iterator[bytes]
            if backup is None:
                client = stack.enter_context(open_command_client(url))
                pieces = stack.enter_context(client.download("/backup", media=BYTES))
            else:
                pieces = iter(partial(stack.enter_context(backup.open("rb")).read, PIECE_BYTES), b"")
            progress = stack.enter_context(Progress(console=error_console(), transient=True, disable=quiet))
            bar = progress.add_task(f"Copying from {backup or without_password(url)}", total=None)
            frames = read_frames(pieces, where=str(backup or f"The backup from {without_password(url)}"))
            return on_copy(frames, name, run, with_others=with_others)
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} Nothing was written.") from error
