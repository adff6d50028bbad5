"""`ropewalk repair`: changes or deletes many rows of a table, with a preview and an undo.

Its plan is a file in the user's cache folder, named by the app and the request, until the repair has ended.

Checked by: tests/app/state_machine/repairs/test_command.py
"""

import os
import re
import sqlite3
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from datetime import tzinfo
from functools import partial
from hashlib import file_digest
from itertools import islice
from pathlib import Path
from typing import Any, Final, NamedTuple, cast
from urllib.parse import urlsplit

import click
import msgspec
from click.core import ParameterSource
from msgspec.structs import replace
from rich.progress import Progress

from ropewalk.app.data_tools.cli.row_input import file_options, read_file, retried, warn
from ropewalk.app.data_tools.cli.sql_session import SqlSession
from ropewalk.app.data_tools.exports.etags import etags_file, read_etags
from ropewalk.app.data_tools.imports.row_files import Row, RowReader
from ropewalk.app.database.limits import REPAIR_UNDO_DAYS
from ropewalk.app.database.rows.arguments.cells import Dialect, Notation
from ropewalk.app.errors import Refuse
from ropewalk.app.state_machine.repairs.messages import (
    DescribeTable,
    FindCopies,
    ListRepairs,
    RepairStep,
    RowCopies,
    SkippedRow,
    StepReply,
    TableDescription,
    ValueRules,
)
from ropewalk.app.state_machine.repairs.plan import PlanState, RepairPlan, RepairPreview, SendStep
from ropewalk.app.state_machine.repairs.undo import find_repair, list_repairs, rows_in_words, undo_steps
from ropewalk.cli_toolkit.app_option import target_options
from ropewalk.cli_toolkit.client import (
    CommandClient,
    Denied,
    NotDone,
    Refusal,
    WrongService,
    client_options,
    foreign_response_error,
    print_json,
    print_result,
)
from ropewalk.cli_toolkit.input_files import INPUT_FILE
from ropewalk.cli_toolkit.options import signed
from ropewalk.cli_toolkit.progress import showing_progress
from ropewalk.cli_toolkit.tables import moment, print_rows
from ropewalk.cli_toolkit.terminal import error_console, reporting, say
from ropewalk.console.cli import open_admin_client
from ropewalk.core.codec import checksum

_PATH: Final = "/console/repair"
_WHOLE_SHARE: Final = 2 / 3
"""A file with this share of a table's other fields counts as an export from which columns were removed."""

_PREVIEW_LINES: Final = 10
_VALUE_CHARS: Final = 80
_VOLATILE: Final = re.compile(r"(?i)random|(uuid\w*|now|today|transaction_timestamp)\s*\(|current_(date|time|local)")
_FLOAT_DIGITS: Final = 12
"""A float that needs more digits is rounded or noisy, as a third is."""

_OF_ALL: Final = {"app", "who", "url", "as_json"}
_OF_CHANGES: Final = {"table", "reason", "deletes", "dry_run", "yes", "again", "renamed", "ignored", "zone"}
_OPTIONS: Final = {
    "statement": _OF_CHANGES | {"with_private"},
    "file": _OF_CHANGES
    | {"decimal_mark", "date_order", "years_from", "dialect", "encoding", "revalidate", "export", "overwrite"},
    "undone": {"reason", "dry_run", "yes"},
    "lists": set(),
}
"""The parameters that go with each way to call the command."""


class _Request(NamedTuple):
    """The options that say which rows change, and how."""

    statement: str | None
    file: Path | None
    deletes: bool
    with_private: bool
    renamed: Mapping[str, str]
    ignored: Sequence[str]
    decimal_mark: str | None
    date_order: str | None
    years_from: int | None
    dialect: Dialect | None
    encoding: str | None
    revalidate: bool
    zone: tzinfo | None
    export: Path | None
    overwrite: bool

    def etags(self, table: str) -> Path | None:
        """Return the etags of the export that the file comes from, if that is known."""
        if self.file is None or (str(self.file) == "-" and not self.export):
            return None
        if (file := etags_file(self.export or self.file.parent, table)).is_file():
            return file
        if self.export:
            raise click.ClickException(
                f"{self.export} lacks the hidden file {file.name}, so later changes can't be found. Export the table "
                "again and repeat your edits in the new file, or use --overwrite."
            )
        return None

    def checksum(self, table: TableDescription) -> str:
        """Return a text by which a second run finds the first. A pipe can't be compared, so it is always new."""
        content = b"" if self.file is None else os.urandom(16)
        if self.file is not None and str(self.file) != "-" and self.file.is_file():
            with self.file.open("rb") as stream:
                content = file_digest(stream, "sha256").digest()
        # Stored plans are named by this, so later options only count if they are given.
        *options, export, overwrite = self._replace(file=None)
        return checksum(
            repr((table.app, table.name, content, *options, *filter(None, [export, overwrite]))).encode()
        ).hex()


@click.command()
@click.argument("table", required=False)
@click.option("--select", "statement", metavar="SQL", help="A query for the key and the fields to change.")
@click.option("--file", type=INPUT_FILE, help="Take them from CSV or JSON Lines instead.")
@click.option(
    "--export",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The export that --file was edited from.  [default: the file's folder]",
)
@click.option("--overwrite", is_flag=True, help="Apply --file also to rows that have changed since its export.")
@click.option("--delete", "deletes", is_flag=True, help="Delete the rows with these keys, and their cascades.")
@click.option("--reason", default="", help="Why, for the history and the list of actions.")
@click.option("--dry-run", is_flag=True, help="Show the preview, and change nothing.")
@click.option("--yes", is_flag=True, help="Don't ask after the preview.")
@click.option("--again", is_flag=True, help="Start anew, though the same repair was interrupted.")
@click.option("--undo", "undone", metavar="ID", help=f"Undo a repair of the last {REPAIR_UNDO_DAYS} days.")
@click.option("--list", "lists", is_flag=True, help="List those repairs.")
@click.option("--app", metavar="NAME", help="Which app, if several run together.")
@click.option("--private", "with_private", is_flag=True, help="Let the query read private fields and secrets.")
@file_options
@signed("the history")
@client_options
def repair(
    *, table: str | None, reason: str, dry_run: bool, yes: bool, again: bool, undone: str | None, lists: bool,
    app: str | None, who: str, url: str, as_json: bool, **options: Any,
) -> None:  # fmt: skip
    """Change or delete many rows of an app's TABLE, without a deploy.

    It shows what would change, and asks. Rows are validated as in a command. Those that are invalid, or have changed
    since, are skipped and listed, and the exit code is then 1. After an interruption, run the same command again.

    It needs the permission `admin`. Without access control, run it on the node's machine, as the node's user.
    """
    _check_usage(click.get_current_context())
    with open_admin_client(url, who) as client, reporting(), _plain_refusals():
        path, app = _locate(client, url, app)
        send = partial(_send, client, path, app or "", reason or (f"Undo of repair {undone}" if undone else ""))
        if lists:
            _list(send, as_json=as_json)
            return
        if undone is not None:
            _warn_of_copies(send, find_repair(send, undone).table, None)
            raise click.exceptions.Exit(not _undo(send, undone, dry_run=dry_run, as_json=as_json))
        request, described = _Request(**options), cast(TableDescription, send(DescribeTable(table or "")).table)
        source = request.checksum(described)
        earlier = [each.id for each in list_repairs(send) if each.source == source and each.state == "interrupted"]
        report = _Report("line" if request.file else "row", as_json)
        with _plan_file(url, source, is_kept=not dry_run) as (database, remove):
            state = None if again else _resumable(database, send)
            if state is not None:
                warn(f"Resuming repair {state.id} after {state.position:,} rows.")
                plan = RepairPlan(database, send, state)
            else:
                if earlier and request.statement and not request.deletes and not again:
                    _refuse_second_run(earlier[0], dry_run=dry_run)
                plan = RepairPlan(database, send, PlanState(described, request.deletes, source=source))
                with SqlSession(url, [app] if app else [], with_private=request.with_private) as session:
                    _fill(plan, request, session)
                preview = plan.preview()
                report.preview(plan, preview, is_final=dry_run or not preview.rows, asks=not yes)
                if preview.rows:
                    _warn_of_copies(send, described.name, plan)
                if dry_run or not preview.rows:
                    raise click.exceptions.Exit(bool(preview.skipped or preview.conflicts))
                if not yes:
                    _confirm()
                plan.begin()
            is_whole = _apply(plan, report)
            remove()
    raise click.exceptions.Exit(not is_whole)


def _check_usage(context: click.Context) -> None:
    names = {each.name: each.opts[0] for each in context.command.params} | {"table": "TABLE"}
    given = [name for name in context.params if context.get_parameter_source(name) is ParameterSource.COMMANDLINE]
    if len(ways := [name for name in given if name in _OPTIONS]) != 1:
        raise click.UsageError("Use one of --select, --file, --undo and --list.")
    if others := [name for name in given if name not in {*ways, *_OF_ALL, *_OPTIONS[ways[0]]}]:
        raise click.UsageError(f"{names[others[0]]} doesn't go with {names[ways[0]]}.")
    if "table" in _OPTIONS[ways[0]]:
        if "table" not in given:
            raise click.UsageError("Name the TABLE to repair.")
        if not (context.params["reason"].strip() or "dry_run" in given):
            raise click.UsageError("Give a --reason, or use --dry-run.")


@contextmanager
def _plain_refusals() -> Iterator[None]:
    try:
        yield
    except Refuse as refusal:
        raise click.ClickException(refusal.detail) from None


def _locate(client: CommandClient, url: str, app: str | None) -> tuple[str, str | None]:
    """Return the path for steps, and the app. A URL may end with one of several apps, whose console is above them."""
    if name := urlsplit(url).path.rstrip("/").rpartition("/")[2]:
        try:
            _send(client, _PATH, app or "", "", ListRepairs(""))
        except WrongService:
            return f"/..{_PATH}", app or name
    return _PATH, app


def _send(client: CommandClient, path: str, app: str, reason: str, step: RepairStep | FindCopies) -> StepReply:
    body = msgspec.json.encode({"app": app, "reason": reason, "step": msgspec.json.encode(step).decode()})
    try:
        response = retried(partial(client.exchange, path, body, media="application/json"))
    except Denied:
        raise
    except Refusal as refusal:
        raise Refuse(refusal.name, refusal.message) from None
    except WrongService as error:
        raise WrongService(f"{error.message} Repairs need an app's node, with its console turned on.") from None
    try:
        return msgspec.json.decode(response.content, type=StepReply)
    except ValueError as error:
        raise foreign_response_error(response) from error


@contextmanager
def _plan_file(url: str, source: str, *, is_kept: bool) -> Iterator[tuple[sqlite3.Connection, Callable[[], None]]]:
    """Yield the locked database of a request's plan, and a function that removes it. Only a saved plan stays."""
    folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "ropewalk", "repairs")
    file = folder / f"{checksum(url.rstrip('/').encode(), source.encode()).hex()}.db"
    try:
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        for other in folder.iterdir():
            with suppress(FileNotFoundError):
                if other.stat().st_mtime < time.time() - REPAIR_UNDO_DAYS * 86_400:
                    other.unlink()
        with closing(sqlite3.connect(file if is_kept else "", timeout=0)) as database:
            database.executescript("PRAGMA locking_mode = EXCLUSIVE; BEGIN EXCLUSIVE; COMMIT")
            try:
                yield database, file.unlink
            finally:
                database.rollback()
                if is_kept and RepairPlan.saved_state(database) is None:
                    file.unlink()
    except (sqlite3.Error, PermissionError) as error:
        if getattr(error, "sqlite_errorcode", None) == sqlite3.SQLITE_BUSY:
            raise click.ClickException("The same repair is running in another process.") from None
        raise click.ClickException(f"Can't keep the plan in {file}: {error}. See XDG_CACHE_HOME.") from error


def _resumable(database: sqlite3.Connection, send: SendStep) -> PlanState | None:
    """Return a saved plan's state, unless the app has undone its repair or doesn't know it."""
    if (state := RepairPlan.saved_state(database)) is None:
        return None
    record = next((each for each in list_repairs(send) if each.id == state.id), None)
    # The first step may still be on its way.
    return None if (record.is_undone if record else state.step) else state


def _refuse_second_run(id_: str, *, dry_run: bool) -> None:
    if dry_run:
        warn(f"The same repair was interrupted as {id_}. This is the preview of a new one.")
        return
    raise click.ClickException(
        f"The same repair is running or was interrupted as {id_}, and a new one could change its rows twice. Resume "
        f"it on the same machine with the same --url, or use --undo {id_} or --again."
    )


def _fill(plan: RepairPlan, request: _Request, session: SqlSession) -> None:
    """Read the request's rows into a plan, and complete it."""
    state, table = plan.state, plan.state.table
    state.rules = ValueRules(table.aware_fields, is_utc=request.file is None)
    etags = request.etags(table.name)
    reader = RowReader(
        {**table.schema, "required": table.key},
        table.components,
        renamed=request.renamed,
        ignored=request.ignored,
        notation=Notation(
            request.decimal_mark,
            request.date_order,
            dialect=request.dialect,
            years_from=request.years_from,
            zone=request.zone,
            marks="remove" if etags else "refuse",
        ),
        warn=warn,
        table=table.name,
    )

    def noted(rows: Iterable[Row]) -> Iterator[tuple[int, bytes, str]]:
        is_checked = request.deletes
        for row in rows:
            if not (is_checked or row.problem):
                _check_columns(row, table, may_be_stale=request.file is not None and not (etags or request.overwrite))
                is_checked = True
            if row.is_exported and not (state.rules.is_exported or request.revalidate):
                state.rules = replace(state.rules, is_exported=True)
            yield row.line, row.arguments, row.problem

    if request.file is None:
        count = plan.add(noted(_selected(request, reader, session)))
    else:
        with Progress(console=error_console(), transient=True, disable=not error_console().is_terminal) as progress:
            count = plan.add(noted(read_file(request.file, reader, request.encoding, progress)))
    _run(plan.check(), "Checking", count)
    if etags and not request.overwrite:
        plan.skip_changed(read_etags(etags))
    if request.statement and count:
        again = (row.arguments for row in _selected(request, reader, session))
        plan.confirm(again, may_differ=bool(_VOLATILE.search(request.statement)))
    _run(plan.complete(), "Finding cascades", None)


def _check_columns(row: Row, table: TableDescription, *, may_be_stale: bool) -> None:
    given, fields = (
        each.keys() - table.key for each in (msgspec.json.decode(row.arguments), table.schema["properties"])
    )
    if not given:
        raise click.ClickException("The rows have only their key. Add the fields to change, or use --delete.")
    if may_be_stale and (row.is_exported or len(given & fields) >= max(2, _WHOLE_SHARE * len(fields))):
        raise click.ClickException(
            "The file has rows as an export has them, so it would undo all changes since it was written. Name the "
            "original folder of its export with --export, or keep only the key and the columns to change, or use "
            "--overwrite."
        )


def _selected(request: _Request, reader: RowReader, session: SqlSession) -> Iterator[Row]:
    with session.answer(request.statement or "", with_zones=True) as answer:
        yield from reader.selected(answer.columns, answer.rows, _check_float)


def _check_float(name: str, value: float) -> None:
    """End the command if a float, such as a quotient, may not be the decimal or integer that is meant."""
    shown = float(f"{value:.15g}")
    if abs(value) >= 10**_FLOAT_DIGITS or shown not in (float(f"{value:.{_FLOAT_DIGITS}g}"), round(value, 2)):
        raise click.ClickException(
            f"Floating point gives {value!r} for `{name}`, which may be wrong. Sums and products of decimals are "
            "exact. Use round(x, 2) on a small quotient, or give the values with --file. Nothing was changed."
        )


def _warn_of_copies(send: Callable[[FindCopies], StepReply], table: str, plan: RepairPlan | None) -> None:
    """Warn of unfinished work, and name that which holds a plan's rows, or without a plan any row of the table."""
    copies = send(FindCopies(table)).copies or RowCopies()
    if copies.is_complete and not copies.has_work:
        return
    warn("Warning: unfinished runs and jobs keep the values that they have already read or were given.")
    if ids := [id_ for id_, keys in copies.keys.items() if not plan or b"" in keys or any(map(plan.writes, keys))]:
        warn(f"These hold a copy of {'an affected' if plan else 'a'} row of {table} ({len(ids):,}):")
        warn("\n".join(f"  {each}" for each in ids))
    if not copies.is_complete:
        warn("Not all runs and jobs could be searched for copies.")
    warn(
        "Single values from a row can't be traced. If a run or job would use a wrong value, end it with "
        "`ropewalk workflow cancel ID` or `ropewalk job cancel ID`, and start it again afterwards."
    )


def _confirm() -> None:
    with suppress(click.Abort):
        if click.confirm("Apply this repair?", err=True):
            return
    raise click.ClickException("Nothing was changed. To apply it without a question, use --yes.")


def _apply(plan: RepairPlan, report: _Report) -> bool:
    """Run a plan to its end, and return True if no row was skipped."""
    state = plan.state
    try:
        _run(plan.apply(), f"Repair {state.id}", plan.size, state.position)
        record = plan.finish()
    except KeyboardInterrupt, NotDone:
        warn(f"Stopped after at least {state.position:,} rows. Run the same command again, or use --undo {state.id}.")
        raise
    skipped = report.skipped(plan.skipped())
    words = f"{'Deleted' if state.deletes else 'Changed'} {rows_in_words(record.deleted or record.changed)}."
    words += f" Skipped {skipped:,}." * bool(skipped)
    if record.rows_in_effect:
        words += (
            f"\nTo undo it until {moment(record.expires_ns)}: ropewalk repair{target_options()} --undo {record.id}"
        )
    print_result(record.summary | {"skipped": skipped}, words, as_json=report.as_json)
    return not skipped


def _undo(send: SendStep, id_: str, *, dry_run: bool, as_json: bool) -> bool:
    """Undo a repair, and return True if nothing of it is left."""
    first = last = find_repair(send, id_)
    restorable = Counter[str]()

    def steps() -> Iterator[int]:
        nonlocal last
        for reply in undo_steps(send, first, is_dry_run=dry_run):
            [last] = reply.records
            restorable.update(reply.restorable)
            _Report("", as_json).skipped(reply.skipped)
            yield sum(reply.restorable.values())

    _run(steps(), f"Undo of {id_}", first.rows_in_effect)
    rows = restorable if dry_run else Counter(last.restored) - Counter(first.restored)
    left = last.rows_in_effect - (restorable.total() if dry_run else 0)
    words = f"{'This restores' if dry_run else 'Restored'} {rows_in_words(rows)}."
    if left:
        words += f" Skipped {left:,}, which a later undo tries again."
    elif not rows:
        words = f"Nothing of repair {id_} is left to undo."
    print_result({"id": id_, "restored": dict(rows), "skipped": left}, words, as_json=as_json)
    return not left


def _list(send: SendStep, *, as_json: bool) -> None:
    def shown(each: Mapping[str, Any]) -> dict[str, Any]:
        verb = "deleted" if each["deleted"] else "changed"
        return {**each, "effect": f"{verb} {rows_in_words(each[verb])}"}

    titles = {name: name for name in ("id", "state", "who", "effect", "reason")}
    print_rows(titles, (each.summary for each in list_repairs(send)), as_json=as_json, shown=shown)


def _run(steps: Iterable[int], activity: str, total: int | None, done: int = 0) -> None:
    """Take steps, and show their progress."""
    with showing_progress(activity, total, "rows", done=done) as advance:
        for rows in steps:
            advance(rows)


class _Report(NamedTuple):
    """The output of a repair whose rows are numbered by `unit`."""

    unit: str
    as_json: bool

    def preview(self, plan: RepairPlan, preview: RepairPreview, *, is_final: bool, asks: bool) -> None:
        """Print a preview. If it `is_final` it lists all skipped rows, which the result does otherwise."""
        if is_final or (asks and not self.as_json):
            self.skipped(islice(plan.skipped(), None if is_final else _PREVIEW_LINES))
        if self.as_json:
            print_json({"preview": preview})
            return
        say(f"This {'deletes' if plan.state.deletes else 'changes'} {rows_in_words(preview.rows)}.")
        for each in preview.samples:
            changes = [
                f"{name} {_text(each.before.get(name))} -> {_text(new)}" for name, new in (each.after or {}).items()
            ]
            say(f"  {each.row}: {', '.join(changes) or _text(each.before)}")
        for count, words in (
            (preview.unchanged, "Already as given"),
            (preview.skipped, "To be skipped"),
            (preview.conflicts, "To be skipped unless an earlier row frees a unique value"),
            (preview.unreadable, "Not migrated, so no undo brings them back"),
        ):
            if count:
                say(f"{words}: {count:,}.")

    def skipped(self, rows: Iterable[SkippedRow]) -> int:
        """Print skipped rows, and return their number."""
        count = 0
        for count, row in enumerate(rows, 1):  # noqa: B007
            place = {self.unit: row.position} if self.unit else {}
            words = f"{self.unit} {row.position}: " * bool(place) + f"{row.code}: {row.detail}"
            print_result({**place, "code": row.code, "detail": row.detail}, words, as_json=self.as_json)
        return count


def _text(value: object) -> str:
    text = msgspec.json.encode(value).decode()
    return text if len(text) <= _VALUE_CHARS else f"{text[:_VALUE_CHARS]}…"
