"""The ACH list commands: `ropewalk payments ach files`, `held`, `held-entries`, `entries` and `windows`.

Checked by: tests/systems/payments/cli/test_payments.py
"""

from typing import Final

import click

from ropewalk.cli import (
    Json,
    client_options,
    default_limit_option,
    json_with,
    moment,
    open_command_client,
    print_rows,
    stacked,
)

_STATES: Final = ("accepted", "pending", "posted", "returned", "rejected")

_FILE_TITLES: Final = {
    "file": "number", "time": "accepted", "origin": "origin", "batches": "batches", "entries": "entries",
    "debit_cents": "debits", "credit_cents": "credits", "state": "state of entries",
}  # fmt: skip
_HELD_TITLES: Final = {
    "number": "held as", "time": "came", "origin": "origin", "batches": "batches", "entries": "entries",
    "debit_cents": "debits", "credit_cents": "credits", "state": "state", "who": "by", "file": "file",
    "detail": "",
}  # fmt: skip
_HELD_ENTRY_TITLES: Final = {
    "number": "held as", "held": "since", "kind": "kind", "account": "account", "amount_cents": "amount",
    "state": "state", "who": "by", "detail": "candidates (file/row)",
}  # fmt: skip
_ENTRY_TITLES: Final = {
    "row": "row", "trace": "trace", "rdfi": "bank", "account": "account", "name": "name", "side": "side",
    "amount_cents": "amount", "state": "state", "reason": "reason", "settled": "settled",
}  # fmt: skip
_WINDOW_TITLES: Final = {
    "window": "window", "closed": "closed", "settled": "settled", "posted": "posted", "returned": "returned",
    "rejected": "rejected",
}  # fmt: skip


_FILE: Final = json_with(time_ns=int, states={str: json_with(entries=int)})
_ENTRY: Final = json_with(row=int, amount_cents=int)
_HELD: Final = json_with(number=int, time_ns=int, file=int | None, repeats=[json_with(message=str)])

listing: Final = stacked(
    client_options, default_limit_option, click.option("--after", type=int, help="Show only those after this number.")
)
"""Add the options shared by all list commands: paging and the service's address."""


@click.command()
@listing
def files(*, after: int | None, limit: int, url: str, as_json: bool) -> None:
    """List accepted files, with the states of their entries."""
    with open_command_client(url) as client:
        rows = client.items("/files", _FILE, count_max=limit, after=after)
        print_rows(_FILE_TITLES, rows, as_json=as_json, shown=_file)


@click.command()
@listing
def held(*, after: int | None, limit: int, url: str, as_json: bool) -> None:
    """List files that are or were held because they repeat a batch of the last days."""
    with open_command_client(url) as client:
        rows = client.items("/held-files", _HELD, count_max=limit, after=after)
        print_rows(_HELD_TITLES, rows, as_json=as_json, shown=_held)


@click.command()
@listing
def held_entries(*, after: int | None, limit: int, url: str, as_json: bool) -> None:
    """List returns, corrections and reversals that are or were held because they fit several entries."""
    with open_command_client(url) as client:
        shape = json_with(number=int, entry=_ENTRY, candidates=[json_with(file=int, row=int)])
        rows = client.items("/held-entries", shape, count_max=limit, after=after)
        print_rows(_HELD_ENTRY_TITLES, rows, as_json=as_json, shown=_held_entry)


@click.command()
@click.argument("file", metavar="FILE_NUMBER", type=int)
@click.option("--state", type=click.Choice(_STATES), help="Show only entries in this state.")
@listing
def entries(file: int, *, state: str | None, after: int | None, limit: int, url: str, as_json: bool) -> None:
    """List the entries of an accepted file, with their states."""
    with open_command_client(url) as client:
        rows = client.items(f"/files/{file}/entries", _ENTRY, count_max=limit, after=after, state=state)
        print_rows(_ENTRY_TITLES, rows, as_json=as_json)


@click.command()
@listing
def windows(*, after: int | None, limit: int, url: str, as_json: bool) -> None:
    """List settlement windows.

    --json also shows what each institution owed and was owed.
    """
    with open_command_client(url) as client:
        rows = client.items("/windows", json_with(window=int, closed_ns=int), count_max=limit, after=after)
        print_rows(_WINDOW_TITLES, rows, as_json=as_json, shown=_window)


def _file(row: Json) -> Json:
    counts = (f"{count['entries']:,} {state}" for state, count in row["states"].items() if count["entries"])
    return {**row, "time": moment(row["time_ns"]), "state": ", ".join(counts)}


def _held(row: Json) -> Json:
    file = "" if row["file"] is None else row["file"]
    return {**row, "time": moment(row["time_ns"]), "file": file, "detail": row["repeats"][0]["message"]}


def _held_entry(row: Json) -> Json:
    candidates = [
        "{file}/{row} {company_id} {settled} {individual_id}".format_map(each) for each in row["candidates"]
    ]
    kind = row["entry"]["kind"].replace("forward", "OFAC suspect" if row.get("is_suspect") else "reversal")
    return {**row["entry"], **row, "kind": kind, "detail": "; ".join(map(str.strip, candidates))}


def _window(row: Json) -> Json:
    return {**row, "closed": moment(row["closed_ns"]) if row["closed_ns"] else "not yet"}
