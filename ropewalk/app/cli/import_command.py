"""`ropewalk import COMMAND FILE`: sends one command of an app for each row of a file.

A row's key is made of the import's name, its values, and how many equal rows precede it. Its line is not part of it,
so rows may be corrected, added and removed between two runs.

Promise:    rows are applied in the file's order, as `serving.batches` keeps it; a second run doubles none, for as
            long as the app remembers request ids.
Checked by: tests/app/test_import.py
"""

import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import tzinfo
from pathlib import Path
from typing import Any, Final

import click
import msgspec
from rich.progress import Progress

from ropewalk.app.cli.row_input import file_options, read_file, warn
from ropewalk.app.imports.cells import Dialect, Notation
from ropewalk.app.imports.row_files import Row, RowReader
from ropewalk.cli_toolkit.client import (
    CommandClient,
    Denied,
    NoService,
    NotDone,
    Refusal,
    client_options,
    json_with,
    open_command_client,
    print_json,
    print_result,
)
from ropewalk.cli_toolkit.input_files import INPUT_FILE
from ropewalk.cli_toolkit.terminal import error_console, reporting, say
from ropewalk.core.codec import checksum
from ropewalk.runtime.operations import PRIORITY

_BATCH_ROWS: Final = 250
"""Rows in one request. Other callers wait for a few tens of milliseconds while they run."""

_BATCH_BYTES: Final = 512 * 1_024
_PATIENCE_S: Final = 60.0
"""How long one batch is retried, through overload or a failover."""

_DESCRIBED: Final = json_with(commands={str: json_with(properties=dict, required=[str])}, components={str: dict})
_RESULTS: Final = json_with(results=[dict])


class Imported(msgspec.Struct):
    """The last line of `--json`: how many rows took effect now, had done so in an earlier run, and were refused."""

    imported: int = 0
    already_imported: int = 0
    refused: int = 0


@click.command("import")
@click.argument("command")
@click.argument("file", type=INPUT_FILE)
@file_options
@click.option("--name", help="Runs with the same name send each row once. Default: the file's name.")
@click.option("--dry-run", is_flag=True, help="Print each row's arguments as JSON, and send nothing.")
@client_options
def import_rows(
    *, command: str, file: Path, renamed: Mapping[str, str], ignored: Sequence[str], decimal_mark: str | None,
    date_order: str | None, dialect: Dialect | None, encoding: str | None, revalidate: bool, zone: tzinfo | None,
    name: str | None, dry_run: bool, url: str, as_json: bool,
) -> None:  # fmt: skip
    """Send an app's COMMAND once for each row of FILE, which is CSV or JSON Lines.

    Columns are the command's parameters, or the fields of the row that it takes. Rows run in the file's order.
    Refused rows are listed with their line, and the exit code is then 1.

    After Ctrl-C, or after correcting rows, run it again: no row takes effect twice while the app remembers request
    ids, which is a day by default.
    """
    if name is None and str(file) == "-" and not dry_run:
        raise click.UsageError("Use --name with standard input, so that a second run can be told from a new import.")
    with open_command_client(url, headers={PRIORITY: "bulk"}) as client, reporting():
        described = _description(client, command, url)
        validated = () if revalidate else described["commands"][command].get("x-validated-tables", ())
        reader = RowReader(
            described["commands"][command],
            described["components"].get("schemas", {}),
            renamed=renamed,
            ignored=ignored,
            notation=Notation(decimal_mark, date_order, dialect=dialect, zone=zone),
            exported_fields=described.get("tables", {}).get(file.name.partition(".")[0], ()),
            validated_tables={table: described["tables"][table] for table in validated},
            warn=warn,
        )
        # Release 0.3.0 lists no tables, and refuses `is_exported`.
        guards_exports = "tables" in described and not revalidate
        run = _Import(client, command, name or file.name, as_json=as_json, guards_exports=guards_exports)
        try:
            with (
                Progress(console=error_console(), transient=True, disable=as_json or dry_run) as progress,
            ):
                for batch in _batches(read_file(file, reader, encoding, progress)):
                    (run.show if dry_run else run.send)(batch)
        except (KeyboardInterrupt, NotDone):
            say(f"Stopped after line {run.line}. Run the same command again to go on.", err=True)
            raise
    if not dry_run:
        print_result(run.counts, _summary(run.counts), as_json=as_json)
    if run.counts.refused:
        raise click.exceptions.Exit(1)


def _description(client: CommandClient, command: str, url: str) -> Mapping[str, Any]:
    try:
        described = client.get("/commands", _DESCRIBED)
    except Denied:
        raise
    except Refusal as error:
        raise NoService(
            f"{url} is not an App: it doesn't list its commands and says: {error.message} Check --url."
        ) from error
    if command not in described["commands"]:
        raise click.ClickException(f"The app has no command {command!r}. It has {', '.join(described['commands'])}.")
    return dict(described)


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    batch: list[Row] = []
    size = 0
    for row in rows:
        batch.append(row)
        size += len(row.arguments)
        if len(batch) == _BATCH_ROWS or size >= _BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch


class _Import:
    """One run. All rows up to `line` have been answered."""

    def __init__(
        self, client: CommandClient, command: str, name: str, *, as_json: bool, guards_exports: bool
    ) -> None:
        self._guards_exports = guards_exports
        self._client, self._command, self._as_json = client, command, as_json
        self._scope = checksum(command.encode(), b"\0", name.encode(errors="surrogateescape"))
        self._seen = Counter[bytes]()
        self.counts = Imported()
        self.line = 0

    def show(self, batch: Sequence[Row]) -> None:
        for row in batch:
            if row.problem:
                self._refuse(row, "unreadable", row.problem)
            else:
                say(row.arguments)

    def send(self, batch: Sequence[Row]) -> None:
        commands = [
            {"name": self._command, "arguments": msgspec.Raw(row.arguments), "key": self._key(row)}
            | ({"is_exported": True} if row.is_exported and self._guards_exports else {})
            for row in batch
            if not row.problem
        ]
        results = iter(self._results(commands) if commands else ())
        for row in batch:
            result = {"refused": {"code": "unreadable", "detail": row.problem}} if row.problem else next(results)
            # A repeat whose numbers are spelled in another way is also refused, as `key_reused`.
            if result.get("is_repeat"):
                self.counts.already_imported += 1
            elif refused := result.get("refused"):
                self._refuse(row, refused["code"], refused["detail"])
            else:
                self.counts.imported += 1
            self.line = row.line

    def _key(self, row: Row) -> str:
        digest = checksum(self._scope, row.identity)
        self._seen[digest] += 1
        return f"{digest.hex()}.{self._seen[digest]}"

    def _results(self, commands: Sequence[object]) -> list[dict[str, Any]]:
        ends_s, reason = time.monotonic() + _PATIENCE_S, ""
        while True:
            try:
                return list(self._client.post("/commands", commands, _RESULTS)["results"])
            except NotDone as error:
                if isinstance(error, NoService) or time.monotonic() > ends_s:
                    raise
                if reason != (reason := error.message):
                    warn(f"Retrying after line {self.line}: {reason}")
            time.sleep(0.5)

    def _refuse(self, row: Row, code: str, detail: str) -> None:
        self.counts.refused += 1
        if self._as_json:
            print_json({"line": row.line, "code": code, "detail": detail})
        else:
            say(f"line {row.line}: {detail}" if row.problem else f"line {row.line}: {code}: {detail}".rstrip(": "))


def _summary(counts: Imported) -> str:
    words = f"Imported {counts.imported:,} row{'s' * (counts.imported != 1)}."
    if counts.already_imported:
        words += f" Skipped {counts.already_imported:,} that an earlier run with this name has imported."
        if not counts.imported:
            words += " To send them again, use another --name."
    if counts.refused:
        words += f" Refused {counts.refused:,}: correct them in this file, and run the command again."
    return words
