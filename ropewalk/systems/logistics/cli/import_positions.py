"""`ropewalk logistics import`: positions from files.

Checked by: tests/systems/logistics/cli/test_logistics.py
"""

import sys
from collections import Counter
from collections.abc import Sequence
from datetime import tzinfo
from pathlib import Path
from tempfile import TemporaryFile
from typing import Final
from uuid import uuid4

import click

from ropewalk.cli import (
    INPUT_FILE,
    READ_ERRORS,
    CommandClient,
    Denied,
    Json,
    Refusal,
    encoding_option,
    json_with,
    print_result,
    read_chunks,
    read_error,
    read_text,
    say,
    with_client,
    zone_named,
)
from ropewalk.errors import Rejected
from ropewalk.systems.logistics.cli.position_files import WITHOUT_TIME, Defaults, lines_in
from ropewalk.systems.logistics.devices.names import SPEED_UNITS
from ropewalk.text import split_lines, xml_encoding

_UPLOAD_BYTES: Final = 8 * 1_048_576
"""The size of one upload: half the service's limit, since the last line may exceed it."""


_COUNTS: Final = ("new", "repeated", "set_aside")
_ADDED: Final = json_with(**dict.fromkeys(_COUNTS, int))


@click.command("import")
@click.argument("files", metavar="FILE...", nargs=-1, required=True, type=INPUT_FILE)
@click.option("--device", metavar="NAME", help="The device of all positions.  [default: as the file says]")
@click.option(
    "--speed-unit",
    type=click.Choice(list(SPEED_UNITS)),
    help="Unit of speeds whose name states none.  [default: mps; kn in Traccar's exports]",
)
@click.option(
    "--date-order",
    type=click.Choice(["dmy", "mdy"]),
    help="How to read 01/02/2026.  [default: as the file's other dates show]",
)
@click.option(
    "--time-zone",
    metavar="NAME",
    callback=zone_named,
    help="Zone of times that have none, like America/Chicago or UTC. GPX has UTC by default.",
)
@encoding_option()
@with_client
def import_(
    client: CommandClient,
    files: Sequence[Path],
    *,
    device: str | None,
    speed_unit: str | None,
    date_order: str | None,
    time_zone: tzinfo | None,
    encoding: str | None,
    as_json: bool,
) -> None:
    """Add the positions in files: GPX, CSV, GeoJSON, or one JSON object a line.

    Each has a `device`, `time`, `lat` and `lon`, and may have a `speed`, `heading`, `altitude` and `accuracy`. Common
    other names are read too. In GPX, the device is the name of the track. A FILE may be
    gzipped; - is standard input. It is safe to import a file with times again.

    Exits with 1 if a line is invalid, and with 2 if a file can't be read. Of a large file with one JSON object a
    line, the parts before an invalid line may have been added.
    """
    defaults = Defaults(device, SPEED_UNITS.get(speed_unit or ""), date_order, time_zone)
    for file in files:
        try:
            added = _import(client, file, encoding, defaults)
        except READ_ERRORS as error:
            raise read_error(file, error) from error
        except Rejected as error:
            raise click.ClickException(f"{file}: {error}") from error
        print_result({"file": str(file), **added}, f"{file}: {_summary(client, added)}", as_json=as_json)


def _import(client: CommandClient, file: Path, encoding: str | None, defaults: Defaults) -> Json:
    total = Counter(dict.fromkeys(_COUNTS, 0))
    with TemporaryFile() as spool:
        encoding = encoding or xml_encoding(next(read_chunks(file), b""))
        lines, are_own = lines_in(lambda: split_lines(read_text(file, encoding)), defaults)
        # The whole file is read before its first part is sent.
        spool.writelines(lines)
        spool.seek(0)
        before = 0
        while some := spool.readlines(_UPLOAD_BYTES):
            try:
                added = _upload(client, b"".join(some))
            except Denied:
                raise
            except Refusal as refusal:
                where = f"{file}, after {'line' if are_own else 'position'} {before:,}" if before else f"{file}"
                raise click.ClickException(f"{where}: {refusal.message}") from refusal
            total.update(added)
            total["without_time"] += some.count(WITHOUT_TIME)
            total["without_position"] += sum(1 for line in some if line.strip() and line != WITHOUT_TIME) - sum(
                added[each] for each in _COUNTS
            )
            if before and sys.stderr.isatty():
                say(f"{file}: {before + len(some):,} lines sent", err=True)
            before += len(some)
    return {name: count for name, count in total.items() if count or name in _COUNTS}


def _summary(client: CommandClient, added: Json) -> str:
    """Describe an import, with the cause of the newest GPS fix that was left out."""
    words = f"{added['new']:,} new, {added['repeated']:,} repeated, {added['set_aside']:,} set aside"
    if "without_position" in added:
        words += f", {added['without_position']:,} without a position"
    if "without_time" in added:
        words += f", {added['without_time']:,} skipped without a time"
    for name, what in (("set_aside", "set aside"), ("suspect", "of the new ones cause no visit or arrival")):
        if added.get(name):
            listing = name.replace("_", "-")
            newest = client.rows(f"/{listing}", json_with(reason=str), member="items", limit=min(added[name], 100))
            causes = "; ".join(list(dict.fromkeys(each["reason"] for each in newest))[:3])
            words += (
                f"\n  {added[name]:,} {what}. Newest causes: {causes}. `ropewalk logistics {listing}` lists them."
            )
    return words


def _upload(client: CommandClient, content: bytes) -> Json:
    return client.upload("/fixes", lambda: iter([content]), _ADDED, key=uuid4().hex)
