"""The commands `ropewalk payments ach submit`, `release`, `settle`, `deliveries` and `returns`.

Checked by: tests/systems/payments/cli/test_payments.py
"""

import re
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Final
from uuid import uuid4

import click
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeElapsedColumn, TransferSpeedColumn

from ropewalk.cli import (
    NO_SERVICE,
    READ_ERRORS,
    TRY_AGAIN,
    CommandClient,
    Denied,
    Json,
    NotDone,
    Refusal,
    actor_options,
    atomic_write_to,
    client_options,
    describe_read_error,
    error_console,
    json_with,
    open_command_client,
    open_console,
    print_json,
    print_result,
    print_rows,
    print_table,
    read_chunks,
    say,
    spinner,
    with_client,
)
from ropewalk.core import Checksum

_POLL_S: Final = 0.05
_EARLY_NS: Final = 5 * 86_400 * 10**9
"""A window that is further ahead is not just the next one after a long weekend."""

_CODES: Final = {
    "accepted": 0, "refused": 1, "unreadable": 2, "no_service": NO_SERVICE, "not_accepted": TRY_AGAIN,
    "unknown": TRY_AGAIN,
}  # fmt: skip

_FILE_TITLES: Final = {
    "name": "file", "verdict": "verdict", "file": "number", "batches": "batches", "entries": "entries",
    "debit_cents": "debits", "credit_cents": "credits", "detail": "",
}  # fmt: skip
_POSITION_TITLES: Final = {
    "routing": "routing", "name": "institution", "owed_cents": "owed", "due_cents": "due", "net_cents": "net",
}  # fmt: skip
_RETURN_TITLES: Final = {
    "window": "window", "routing": "for", "part": "part", "entries": "entries", "saved": "saved as",
}  # fmt: skip
_DELIVERY_TITLES: Final = {
    "window": "window", "routing": "for", "part": "part", "entries": "entries", "debit_cents": "debits",
    "credit_cents": "credits", "saved": "saved as",
}  # fmt: skip

_OUTGOING: Final = json_with(window=int, routing=str, part=int)
_WINDOW: Final = json_with(window=int, closed_ns=int)
_SETTLED: Final = json_with(
    window=int, closed_ns=int, through_ns=int, settled=str, posted=int, returned=int, rejected=int, positions=[dict]
)


@click.command()
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=click.Path(path_type=Path))
@click.option(
    "--hold-repeats/--allow-repeats",
    default=True,
    help="Hold a file that repeats a batch of the last days, which is the default, or pay it again.",
)
@client_options
def submit(files: tuple[Path, ...], *, hold_repeats: bool, url: str, as_json: bool) -> None:
    """Submit files to a running service.

    Each file is accepted whole, or refused with a list of its errors. A FILE may be gzipped; - is standard input. It
    is safe to submit a file again. A payroll that was exported twice has another file header, and is held:
    `ropewalk payments ach release` accepts or discards it. A warning, or `rejected` with --json, counts the entries
    of an accepted file that were rejected at once, as beyond a debit cap.

    Exits with 0 if all are accepted. Otherwise the exit code is the highest of these: 1 if any is refused, is held or
    has rejected entries, 2 if any can't be read, 69 if no service answers, and 75 if any was not accepted this time,
    or if that is unknown. After 75 submit the same files again.
    """
    rows = []
    code = before = 0
    with open_command_client(url) as client, _progress(sum(_size(file) for file in files)) as show:
        for file in files:
            row = _submitted(client, file, partial(show, before), hold_repeats=hold_repeats)
            before += _size(file)
            rows.append(row)
            code = max(code, _CODES[row["verdict"]], int("rejected" in row))
            if as_json:
                print_json(row)
    if not as_json:
        print_table(_FILE_TITLES, rows)
        for row in rows:
            for warning in row.get("warnings", []):
                say(f"{row['name']}, line {warning['line']}: {warning['message']}", err=True)
            if "rejected" in row:
                numbers = (row["file"], *row.get("parts", ()))
                lists = " and ".join(f"`ropewalk payments ach entries {each} --state rejected`" for each in numbers)
                say(
                    f"{row['name']}: rejected entries, which will not be paid: {row['rejected']:,}. See {lists}.",
                    err=True,
                )
        if any(row.get("problem") == "file_invalid" for row in rows):
            say("`ropewalk payments ach validate FILE` shows where each error is in the file.", err=True)
    sys.exit(code)


@click.command()
@click.argument("held", metavar="HELD_NUMBER", type=int)
@click.option("--discard", is_flag=True, help="Discard the file instead.")
@actor_options()
@with_client
def release(client: CommandClient, held: int, *, discard: bool, who: str, why: str, as_json: bool) -> None:
    """Release a held file, so that it is taken as if it had just come.

    `ropewalk payments ach held` lists the files that wait.
    """
    body = {"release": not discard, "who": who, "why": why}
    done = client.post(f"/held-files/{held}/decision", body, json_with(repeated=bool), key=str(uuid4()))
    print_result(done, "discarded" if discard else f"accepted as file {done.get('file')}", as_json=as_json)


@click.command()
@click.argument("held", metavar="HELD_NUMBER", type=int)
@click.argument("original", metavar="[FILE/ROW]", default="")
@click.option("--reject", is_flag=True, help="Reject the entry instead, as one that fits no original.")
@actor_options()
@with_client
def match(
    client: CommandClient, held: int, original: str, *, reject: bool, who: str, why: str, as_json: bool
) -> None:
    """Choose the original of a held return, correction or reversal. The next window settles it.

    `ropewalk payments ach held-entries` lists the entries that wait, with their candidates. An entry that is marked
    for OFAC is its own candidate: name it to pay it, or return it as R16 with --reject.
    """
    place = re.fullmatch(r"([0-9]{1,18})/([0-9]{1,18})", original)
    if original if reject else place is None:
        raise click.UsageError("Give either the original as FILE/ROW, such as 12/0, or --reject.")
    body = {"original": place and {"file": int(place[1]), "row": int(place[2])}, "who": who, "why": why}
    done = client.post(f"/held-entries/{held}/decision", body, json_with(repeated=bool), key=str(uuid4()))
    print_result(done, f"The next window {'rejects it' if reject else f'applies it to {original}'}.", as_json=as_json)


@click.command()
@click.option("--through-ns", default=0, help="Settle all that is due by this time, in nanoseconds since 1970.")
@with_client
def settle(client: CommandClient, *, through_ns: int, as_json: bool) -> None:
    """Settle now what is due next, even if that is days ahead.

    Prints what each institution owes and is owed.
    """
    try:
        started = client.post("/windows", {"through_ns": through_ns}, json_with(window=int), key=str(uuid4()))
    except Refusal as refusal:
        if refusal.name == "nothing_due" and not through_ns:
            raise click.ClickException("Nothing to settle: no entry waits for a window.") from refusal
        raise
    window = _closed(client, started["window"])
    if not through_ns and window["through_ns"] - window["closed_ns"] > _EARLY_NS:
        say(f"These entries were not due until {window['settled']}. --through-ns limits what is settled.", err=True)
    if as_json:
        print_json(window)
        return
    counts = f"{window['posted']:,} posted, {window['returned']:,} returned, {window['rejected']:,} rejected"
    open_console().print(f"window {window['window']} settled: {counts}")
    print_table(_POSITION_TITLES, window["positions"])


@click.command()
@click.option("--window", type=int, help="Show only the files of this window.")
@click.option("--output", type=click.Path(file_okay=False, path_type=Path), help="Save the files in this folder.")
@with_client
def returns(client: CommandClient, *, window: int | None, output: Path | None, as_json: bool) -> None:
    """List the return files of settlement, or save them with --output."""
    rows = [
        _saved(client, row, output, route="returns", stem="returns")
        for number in (_closed_windows(client) if window is None else [window])
        for row in client.rows(f"/windows/{number}/returns", _OUTGOING)
    ]
    print_rows(_RETURN_TITLES, rows, as_json=as_json)


@click.command()
@click.option("--window", type=int, help="Show only the files of this window.")
@click.option("--after", type=int, help="Show only the files of windows after this number.")
@click.option("--output", type=click.Path(file_okay=False, path_type=Path), help="Save the files in this folder.")
@with_client
def deliveries(
    client: CommandClient, *, window: int | None, after: int | None, output: Path | None, as_json: bool
) -> None:
    """List the files of the entries that banks have received, or save them with --output.

    A key that is limited to a bank sees only that bank's files. A file appears in the folder when it is complete.
    """
    if window is not None and after is not None:
        raise click.UsageError("Give either --window or --after.")
    rows = []
    for number in _closed_windows(client, after) if window is None else [window]:
        try:
            listed = client.rows(f"/windows/{number}/deliveries", _OUTGOING)
        except Refusal as refusal:
            if window is not None or refusal.name != "not_found":
                raise
            say(refusal.message, err=True)
        else:
            rows += [_saved(client, row, output, route="deliveries", stem="delivery") for row in listed]
    print_rows(_DELIVERY_TITLES, rows, as_json=as_json)


def _submitted(client: CommandClient, file: Path, show: Callable[[int], None], *, hold_repeats: bool) -> Json:
    path, wish = ("/files?repeats=hold", "hold") if hold_repeats else ("/files?repeats=warn", "submit")
    named = {"name": str(file)}
    try:
        state = Checksum()
        for piece in read_chunks(file):
            state.update(piece)
        accepted = client.upload(
            path, lambda: read_chunks(file, show), json_with(file=int), key=f"{wish} {state.digest().hex()}"
        )
    except Denied:
        raise
    except Refusal as refusal:
        errors = {name: refusal.problem[name] for name in ("errors", "held") if name in refusal.problem}
        return {**named, "verdict": "refused", "problem": refusal.name, "detail": refusal.message, **errors}
    except NotDone as failure:
        return {**named, "verdict": failure.verdict, "detail": failure.message}
    except READ_ERRORS as error:
        return {**named, "verdict": "unreadable", "detail": describe_read_error(error)}
    rejected = sum(_count_rejected(client, number) for number in (accepted["file"], *accepted.get("parts", ())))
    return {**named, "verdict": "accepted", **accepted, **({"rejected": rejected} if rejected else {})}


def _count_rejected(client: CommandClient, number: int) -> int:
    """Wait for a file's funds to be reserved, and count its rejected entries."""
    count = 0
    # The file is accepted, even if this caller may not read it or the service has stopped.
    with suppress(click.ClickException):
        while True:
            states = client.get(f"/files/{number}", json_with(states=dict))["states"]
            count = states["rejected"]["entries"]
            if not states["accepted"]["entries"]:
                break
            time.sleep(_POLL_S)
    return count


def _size(file: Path) -> int:
    return file.stat().st_size if file.is_file() else 0


@contextmanager
def _progress(total: int) -> Iterator[Callable[[int, int], None]]:
    """Show a progress bar if standard error is a terminal, and yield a function that updates it."""
    columns = (TextColumn("submitting"), BarColumn(), DownloadColumn(), TransferSpeedColumn(), TimeElapsedColumn())
    with Progress(*columns, transient=True, console=error_console(), disable=not sys.stderr.isatty()) as progress:
        task = progress.add_task("submitting", total=total)
        yield lambda before, position: progress.update(task, completed=before + position)


def _closed(client: CommandClient, number: int) -> Json:
    """Wait for a settlement window to close, and return it."""
    with spinner(f"waiting for window {number} to close"):
        while True:
            window = client.get(f"/windows/{number}", _SETTLED)
            if window["closed_ns"]:
                return window
            time.sleep(_POLL_S)


def _closed_windows(client: CommandClient, after: int | None = None) -> list[int]:
    return [each["window"] for each in client.items("/windows", _WINDOW, after=after) if each["closed_ns"]]


def _saved(client: CommandClient, row: Json, folder: Path | None, *, route: str, stem: str) -> Json:
    if folder is None:
        return row
    path = folder / f"{stem}-{row['window']}-{row['routing']}-{row['part']}.ach"
    url = f"/windows/{row['window']}/{route}/{row['routing']}/{row['part']}"
    try:
        folder.mkdir(parents=True, exist_ok=True)
        with (
            spinner(f"saving {path}"),
            client.download(url, media="text/plain", method="GET") as chunks,
            atomic_write_to(path) as file,
        ):
            file.writelines(chunks)
    except OSError as error:
        raise click.ClickException(f"Can't save {path}: {error.strerror}. Check --output.") from error
    return {**row, "saved": str(path)}
