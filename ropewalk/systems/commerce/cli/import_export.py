"""`ropewalk commerce import`, `export` and `stocktake`, and `ropewalk up commerce --catalogue FILE`.

Checked by: tests/systems/commerce/cli/test_commerce_files.py
"""

import codecs
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from operator import itemgetter
from pathlib import Path
from typing import IO, Final, NotRequired, cast
from urllib.parse import urlencode
from uuid import uuid4

import click
import msgspec

from ropewalk.cli import (
    INPUT_FILE,
    CommandClient,
    Json,
    atomic_write_to,
    encoding_option,
    json_with,
    print_json,
    print_result,
    read_text,
    say,
    say_document,
    unpacked,
    with_client,
)
from ropewalk.errors import reason_of, sentence
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.commerce.catalogue.limits import CHANGES_MAX

_CSV: Final = "text/csv"

_SHOWN_MAX: Final = 20
"""How many errors and changes are printed. `--json` prints all."""


_ERROR: Final = json_with(line=int, column=str, message=str)
_IMPORTED: Final = json_with(variants=int, errors=[_ERROR], unlisted=NotRequired[int])
_CORRECTION: Final = json_with(sku=str, before=int, after=int)
_STOCKTAKE: Final = json_with(
    counted=int, changed=int, untracked=int, locations=[str], changes=[_CORRECTION], errors=[_ERROR], unlisted=int
)

_DRY_RUN: Final = click.option("--dry-run", is_flag=True, help="Show what FILE would change, and change nothing.")


@click.command("import")
@click.argument("file", type=INPUT_FILE)
@encoding_option()
@_DRY_RUN
@with_client
def import_(client: CommandClient, file: Path, *, encoding: str | None, dry_run: bool, as_json: bool) -> None:
    """Import the products of FILE, a product CSV of Shopify.

    It is read as spreadsheets save it. Rows with errors are listed, and the others imported. A quantity counts only
    for a new SKU. FILE may be gzipped; - is standard input. Exits with 1 if any row was not imported.
    """
    path = "/catalogue?dry_run=true" if dry_run else "/catalogue"
    imported = client.upload(path, lambda: map(str.encode, read_text(file, encoding)), _IMPORTED, key=uuid4().hex)
    if as_json:
        print_json(imported)
    else:
        _tell(file, imported, dry_run=dry_run)
    if imported["errors"]:
        raise SystemExit(1)


@click.command()
@click.argument("file", type=INPUT_FILE)
@click.option("--location", default="", help="Use only this location's counts. By default all are added up.")
@click.option(
    "--counted-at",
    metavar="TIME",
    type=datetime.fromisoformat,
    help="When the shelf was counted, like 2026-03-02T18:00; local time without a zone.  [default: now]",
)
@encoding_option()
@_DRY_RUN
@with_client
def stocktake(
    client: CommandClient,
    file: Path,
    *,
    location: str,
    counted_at: datetime | None,
    encoding: str | None,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Set the units on hand to the counts in FILE, an inventory file of Shopify.

    Reservations and unsent orders keep their units. Variants that FILE lacks stay as they are.
    Exits with 1 if a row was not applied.
    """
    timed = {} if counted_at is None else {"counted_at": counted_at.astimezone().isoformat()}
    path = f"/stocktake?{urlencode({'location': location, 'dry_run': str(dry_run).lower(), **timed})}"
    result = client.upload(path, lambda: map(str.encode, read_text(file, encoding)), _STOCKTAKE, key=uuid4().hex)
    if as_json:
        print_json(result)
    else:
        counted, untracked = result["counted"], result["untracked"]
        where = f" at {', '.join(result['locations'])}" if result["locations"] else ""
        changed = f"{result['changed']:,} {'would change' if dry_run else 'changed'}"
        skipped = f", {untracked:,} skipped as untracked" if untracked else ""
        say(f"{file}: {counted:,} variant{'s' * (counted != 1)} counted{where}: {changed}{skipped}.")
        changes = [
            f"{each['sku']}: {each['before']:,} to {each['after']:,} on hand"
            + (f", besides {each['unsent']:,} sold and unsent" if each.get("unsent") else "")
            for each in result["changes"]
        ]
        _list(changes, shows_all=dry_run)
        _list_errors(result)
    if result["errors"]:
        raise SystemExit(1)


@click.command()
@click.argument("file", required=False, type=click.Path(dir_okay=False, path_type=Path))
@with_client
def export(client: CommandClient, file: Path | None, *, as_json: bool) -> None:
    """Write all products to FILE, a product CSV of Shopify.

    Spreadsheets leave its texts unchanged. An earlier FILE is replaced when the new one is complete. Without
    FILE the products are printed.
    """
    if file is None:
        with client.download("/catalogue", media=_CSV, method="GET") as pieces:
            say_document(b"".join(pieces))
        return
    try:
        with client.download("/catalogue", media=_CSV, method="GET") as pieces, atomic_write_to(file) as written:
            # Without the mark Excel takes UTF-8 for something else.
            written.write(codecs.BOM_UTF8)
            written.writelines(pieces)
            size = written.tell()
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} {file} was not written.") from error
    print_result(
        {"file": str(file), "size_bytes": size}, f"{file} has all products: {size:,} bytes.", as_json=as_json
    )


def importer_of(file: Path, encoding: str | None) -> Callable[[ServiceHandle], Awaitable[None]]:
    """Return a startup hook that imports a file into the shop, unless an earlier start already did."""

    async def import_once(node: ServiceHandle) -> None:
        from ropewalk.systems.commerce.catalogue.importer import import_once

        with file.open("rb") as stream:
            imported = await import_once(node, cast(IO[bytes], unpacked(stream)), encoding)
        if imported is None:
            say(f"{file} was imported at an earlier start, so it is not imported again.", err=True)
            return
        _tell(file, msgspec.to_builtins(imported), err=True)

    return import_once


def _tell(file: Path, imported: Json, *, err: bool = False, dry_run: bool = False) -> None:
    """Print how many variants were imported, the first changes, the warnings, and the first errors."""
    variants = imported["variants"]
    added, changed, removed = [imported.get(name, 0) for name in ("added", "changed", "removed")]
    totals = f"{added:,} new, {changed:,} changed" + (f"; {removed:,} values or pictures removed" if removed else "")
    verb = "would be imported" if dry_run else "imported"
    say(f"{file}: {variants:,} variant{'s' * (variants != 1)} {verb}: {totals}.", err=err)
    changes = [
        f"{each['action']} {each['handle']}{f' ({sku})' if (sku := each['sku']) else ''}: {each['detail']}"
        for each in imported.get("changes", ())
    ]
    _list(changes, shows_all=dry_run, err=err)
    for warning in imported.get("warnings", ()):
        say(f"  {warning}", err=True)
    _list_errors(imported)


def _list(changes: Sequence[str], *, shows_all: bool, err: bool = False) -> None:
    for change in changes if shows_all else changes[:_SHOWN_MAX]:
        say(f"  {change}", err=err)
    if len(changes) > _SHOWN_MAX and not shows_all:
        say("  and more changes", err=err)
    elif len(changes) == CHANGES_MAX:
        say(f"  These are the first {CHANGES_MAX:,} changes.", err=err)


def _list_errors(result: Json) -> None:
    errors = result["errors"]
    for line, column, message in map(itemgetter("line", "column", "message"), errors[:_SHOWN_MAX]):
        say(f"  line {line:,}{f', {column}' if column else ''}: {message}", err=True)
    if (more := len(errors) + result.get("unlisted", 0) - _SHOWN_MAX) > 0:
        say(f"  and {more:,} more", err=True)
