"""`ropewalk mirror`, and the catching up that `ropewalk sql` shares with it.

Checked by: tests/app/data_tools/sql/test_commands.py
"""

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path

import click
import msgspec
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn

from ropewalk.app.data_tools.cli.mirror_reporter import MirrorReporter
from ropewalk.app.data_tools.sql.addresses import id_and_name, target_opener
from ropewalk.app.data_tools.sql.cache import blobs_folder
from ropewalk.app.data_tools.sql.changes import ChangeReader
from ropewalk.app.data_tools.sql.mirror_run import REFRESH_S, Mirror, MirrorRun, NoteCondition
from ropewalk.app.data_tools.sql.status import OtherApp
from ropewalk.app.data_tools.sql.system_mirror import SystemMirror
from ropewalk.app.data_tools.sql.target import OtherMirror
from ropewalk.app.state_machine.execution.mirror_reports import MirrorCondition
from ropewalk.cli_toolkit.client import NotDone, client_options, open_command_client, print_result
from ropewalk.cli_toolkit.progress import ProgressLines
from ropewalk.cli_toolkit.registry import INSTALLED, load_part
from ropewalk.cli_toolkit.tables import moment
from ropewalk.cli_toolkit.terminal import command_error, error_console, say
from ropewalk.errors import NotAccepted, Rejected, RopewalkError, sentence
from ropewalk.net.urls import without_password
from ropewalk.runtime.service.operations import BYTES
from ropewalk.runtime.service.system_tables import SystemTables
from ropewalk.storage.transfer.backup_format import Head, SnapshotsRequest, StepRequest


class Mirrored(msgspec.Struct, frozen=True):
    """The output of `--json`: where the mirror is, the moment that it shows, and its tables."""

    to: str
    app: str
    time_ns: int
    tables: list[str]


@click.command()
@click.option(
    "--to",
    metavar="DATABASE",
    required=True,
    envvar="ROPEWALK_MIRROR_TO",
    help="sqlite:FILE or postgresql://USER@HOST/DATABASE, or set ROPEWALK_MIRROR_TO.",
)
@click.option("--once", is_flag=True, help="Catch up, and end.")
@click.option(
    "--every",
    "refresh_s",
    metavar="SECONDS",
    type=click.IntRange(1, 86_400),
    default=round(REFRESH_S),
    show_default=True,
    help="The pause between two refreshes of a system. An app is followed without a pause.",
)
@click.option("--replace", is_flag=True, help="With --once: overwrite a mirror that has other data of this name.")
@click.option("--forget", is_flag=True, help="Tell the app that this mirror has stopped for good. Its tables stay.")
@click.option("--app", metavar="NAME", help="Which app, if several run together.")
@click.option("--private", "with_private", is_flag=True, help="Include private fields and secrets.")
@client_options
def mirror(
    *,
    to: str,
    once: bool,
    refresh_s: int,
    replace: bool,
    forget: bool,
    app: str | None,
    with_private: bool,
    url: str,
    as_json: bool,
) -> None:
    """Keep an app's or a system's tables up to date in SQLite or PostgreSQL.

    Readers see each command whole. It follows migrations and restores, waits out failures of the app and the
    database, and resumes where it was stopped. It needs the permission `backup`, but none of the app's code.

    Payments, commerce and logistics are refreshed from snapshots, each time in one transaction.
    """
    if replace and not once:
        raise click.UsageError("Use --replace with --once, and then follow the app without both.")
    try:
        open_target = target_opener(to)
    except Rejected as error:
        raise click.BadParameter(str(error), param_hint="--to") from None
    reporter = MirrorReporter(url, app, to, follows=not once)
    if forget:
        if once or with_private:
            raise click.UsageError("--forget copies nothing. Leave out --once and --private.")
        if not reporter.send(MirrorCondition.DONE):
            raise click.ClickException("The app knows no such mirror. Give --to and --url as they were when it ran.")
        print_result({"forgotten": without_password(to)}, "The app has forgotten this mirror.", as_json=as_json)
        return

    def announce(current: Mirror) -> None:
        reporter.app = current.app
        result = Mirrored(without_password(to), current.app, current.time_ns, current.tables)
        words = f"{result.to} has {', '.join(result.tables) or 'no tables'} as of {moment(result.time_ns)}."
        print_result(result, words if once else f"{words} Following {result.app}.", as_json=as_json)

    with reporter.running(), open_run(url, app, to, with_private=with_private, note=reporter.note) as run:
        if once:
            current = run.catch_up(open_target, replaces=replace)
            if rounded := current.rounded_values():
                say(rounded, err=True)
            announce(current)
        else:
            previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
            try:
                run.follow(open_target, announce, refresh_s=refresh_s)
            finally:
                signal.signal(signal.SIGTERM, previous)


class _Display:
    """News and progress on standard error: a bar in a terminal, and else a line now and then."""

    def __init__(self) -> None:
        self.last_news = ""
        self._activity, self._lines = "", ProgressLines()
        columns = TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn()
        self._bar = Progress(*columns, console=error_console(), transient=True, redirect_stdout=False)

    def news(self, words: str) -> None:
        if words != self.last_news:
            self.close()
            say(words, err=True)
        self.last_news = words

    def progress(self, activity: str, done: int, total: int | None) -> None:
        if sys.stderr.isatty():
            if activity != self._activity:
                self.close()
                self._bar.add_task(activity, total=total)
                self._bar.start()
            self._bar.update(self._bar.task_ids[0], completed=done, total=total)
        elif not self._activity:
            self._lines = ProgressLines()
        else:
            self._lines.show(activity, done, total)
        self._activity = activity

    def counted(self, pieces: Iterator[bytes]) -> Iterator[bytes]:
        size = 0
        for piece in pieces:
            size += len(piece)
            self.progress("Downloading (MB)", size // 10**6, None)
            yield piece

    def close(self) -> None:
        self._activity = ""
        for task in self._bar.task_ids:
            self._bar.stop()
            self._bar.remove_task(task)


@contextmanager
def open_run(
    url: str,
    app: str | None,
    to: str,
    *,
    with_private: bool,
    with_followed: bool = False,
    blobs: Path | None = None,
    note: NoteCondition = lambda _: None,
) -> Iterator[MirrorRun]:
    """Connect to a node for the mirror at `to`. An error in the block ends the command with its exit code.

    A system's downloaded files are kept in `blobs`, or else in the user's cache.
    """

    @contextmanager
    def download(step: StepRequest | SnapshotsRequest | None) -> Iterator[Iterator[bytes]]:
        try:
            with client.download("/backup", media=BYTES, body=step) as pieces:
                yield pieces if isinstance(step, StepRequest) else display.counted(pieces)
        except click.ClickException as error:
            raise (NotAccepted if isinstance(error, NotDone) else Rejected)(error.message) from error

    def find_system() -> Callable[..., SystemMirror] | None:
        name = _system_name(reader.identify(), app)
        if name is None:
            return None
        return partial(
            SystemMirror,
            reader,
            name=name,
            system=_tables_of(name),
            cache=blobs or blobs_folder(id_and_name(to)[0]),
            with_private=with_private,
            on_news=display.news,
            on_progress=display.progress,
        )

    try:
        with ExitStack() as stack:
            client = stack.enter_context(open_command_client(url))
            display = stack.enter_context(closing(_Display()))
            reader = stack.enter_context(closing(ChangeReader(download, without_password(url))))
            try:
                yield MirrorRun(
                    reader,
                    display,
                    note,
                    app,
                    with_private=with_private,
                    with_followed=with_followed,
                    find_system=find_system,
                )
            except Exception as error:
                # A mistyped address is no mirror of this app.
                if reader.has_answered and not isinstance(error, OtherApp | OtherMirror):
                    note(MirrorCondition.FAILED)
                raise
    except RopewalkError as error:
        cause = error.__cause__
        raise cause if isinstance(cause, click.ClickException) else command_error(error) from None
    except OSError as error:
        raise click.ClickException(sentence(error)) from error


def _system_name(head: Head, app: str | None) -> str | None:
    """Return the installed system that is meant, or None. An app comes first, since it may have a system's name."""
    if head.apps is None or app in head.apps or (head.apps and app is None):
        return None
    # A site's service is named SERVICE.SITE.
    name = app or head.service.partition(".")[0]
    return name if name in INSTALLED else None


def _tables_of(name: str) -> SystemTables:
    system = INSTALLED[name]
    if system.tables is None:
        raise Rejected(f"The system {name} has no SQL tables. {system.no_tables_note}".rstrip())
    tables: SystemTables = load_part(name, system.tables, SystemTables)
    return tables
