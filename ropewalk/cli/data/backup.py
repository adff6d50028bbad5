"""`ropewalk backup FILE`: writes all data of a running service to one file.

Promise:    the file under the target name is always a complete backup, whichever process is killed and when.
Checked by: tests/cli/test_backup.py
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO

import click
import msgspec
from rich.progress import Progress

from ropewalk.cli_toolkit.atomic_write import atomic_write_to
from ropewalk.cli_toolkit.client import NotDone, client_options, open_command_client, print_result
from ropewalk.cli_toolkit.tables import moment
from ropewalk.cli_toolkit.terminal import error_console
from ropewalk.errors import Damaged, Rejected, reason_of, sentence
from ropewalk.net.urls import without_password
from ropewalk.runtime.operations import BYTES
from ropewalk.storage.backup_format import MAGIC, Content, Head, Part, read_frames


class BackedUp(msgspec.Struct, frozen=True):
    """The output of `--json`: the file, its size, the backup's time, and each service's partition count."""

    file: str
    size_bytes: int
    time_ns: int
    services: dict[str, int]
    blobs: int
    omitted: tuple[str, ...]


@click.command()
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@client_options
def backup(*, file: Path, url: str, as_json: bool) -> None:
    """Write all data of a running service to FILE.

    The service continues meanwhile. FILE shows one moment, for the service and all others on its port. An earlier
    backup in FILE is replaced only when the new one is complete, and another kind of file never. Anyone who can read
    FILE can read all data.
    """
    if _is_other_file(file):
        raise click.ClickException(f"{file} exists, and is not a Ropewalk backup. Choose another name, or delete it.")
    try:
        with open_command_client(url) as client, client.download("/backup", media=BYTES) as pieces:
            done = _write(file, pieces, url=url, quiet=as_json)
    except (Damaged, Rejected) as error:
        raise NotDone(f"{sentence(error)} {file} was not written. Try again.", "not_accepted") from error
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} {file} was not written.") from error
    words = (
        f"{done.file} has {told(done.services, done.blobs)} as of {moment(done.time_ns)}: {done.size_bytes:,} bytes."
    )
    words += "".join(f"\nIt does not have {each}. Save that separately." for each in done.omitted)
    print_result(done, words, as_json=as_json)


def told(services: dict[str, int], blobs: int = 0) -> str:
    """Format services with their partition counts: bank (4 partitions), chains (1 partition)."""
    text = ", ".join(f"{name} ({count} partition{'s' * (count != 1)})" for name, count in services.items())
    return f"{text} and {blobs:,} file{'s' * (blobs != 1)}" if blobs else text


def services_in(head: Head) -> dict[str, int]:
    """Return the partition count of each service in a backup, starting with the service that made it."""
    held = Counter(at.service for at in head.partitions.values())
    return {head.service: held[head.service], **held}


def read_whole(pieces: Iterator[bytes], *, where: str, quiet: bool) -> Head:
    """Read a whole backup with a progress bar, and return its header. Raises like `read_frames`."""
    frames = read_frames(pieces, where=where)
    with Progress(console=error_console(), transient=True, disable=quiet) as progress:
        bar = progress.add_task(where, total=None)
        head = next(frames)
        if not isinstance(head, Head):
            raise Damaged(f"{where} has no header.")
        progress.update(bar, total=len(head.partitions) + head.blobs)
        in_parts = False
        for frame in frames:
            in_parts |= isinstance(frame, Part)
            progress.advance(bar, isinstance(frame, Part if in_parts else Content))
    return head


def _is_other_file(file: Path) -> bool:
    """Return True if a file has content that doesn't begin as a backup does."""
    with suppress(OSError):
        if file.is_file():
            with file.open("rb") as stream:
                return not MAGIC.startswith(stream.read(len(MAGIC)))
    return False


def _write(file: Path, pieces: Iterator[bytes], *, url: str, quiet: bool) -> BackedUp:
    """Write a backup to a file, validating it as it streams in."""
    with atomic_write_to(file) as beside:
        head = read_whole(_kept(pieces, beside), where=f"the backup from {without_password(url)}", quiet=quiet)
        size = beside.tell()
    return BackedUp(str(file), size, head.time_ns, services_in(head), head.blobs, head.omitted)


def _kept(pieces: Iterator[bytes], file: IO[bytes]) -> Iterator[bytes]:
    """Yield each chunk after writing it to `file`."""
    for piece in pieces:
        file.write(piece)
        yield piece
