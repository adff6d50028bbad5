"""Input files of commands. They may be gzipped, and `-` means standard input.

Checked by: tests/cli/test_input_files.py, tests/systems/payments/cli/test_ach_validate.py,
            tests/systems/media/cli/test_media_validate.py
"""

import atexit
import gzip
import io
import shutil
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from datetime import UTC, tzinfo
from functools import cache
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import IO, Any, Final, TypeVar
from zoneinfo import ZoneInfo

import click

from ropewalk.text.decoding import UnreadableText, decode, decode_blocks

F = TypeVar("F", bound=Callable[..., Any])

_GZIP_MAGIC: Final = b"\x1f\x8b"
_PIECE_BYTES: Final = 262_144

INPUT_FILE: Final = click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path)
"""The click type of an input file argument."""

READ_ERRORS: Final = (OSError, EOFError, zlib.error)
"""The exceptions raised by a missing or unreadable file, or by corrupt gzip data."""

ALL_VALID: Final = 0
ANY_INVALID: Final = 1
ANY_UNREADABLE: Final = 2


class _Unreadable(click.ClickException):
    exit_code = ANY_UNREADABLE


def content_of(name: str, *, bytes_max: int) -> bytes:
    """Return a file's decompressed content. Raises ValueError above `bytes_max`, or any of `READ_ERRORS`."""
    if name == "-":
        packed = io.BytesIO(sys.stdin.buffer.read(bytes_max + 1))
        return _bounded(unpacked(io.BufferedReader(packed)), bytes_max)
    with Path(name).open("rb") as stream:
        return _bounded(unpacked(stream), bytes_max)


def source_of(file: Path) -> Path:
    """Return a path that can be opened repeatedly. Standard input or another pipe is copied first."""
    if str(file) == "-":
        return Path(_copied(sys.stdin.buffer).name)
    return Path(_copied(file).name) if file.is_fifo() or file.is_char_device() else file


def unpacked(stream: io.BufferedReader) -> io.BufferedReader | gzip.GzipFile:
    """Wrap a stream in a decompressor if it is gzipped, else return it unchanged."""
    return gzip.GzipFile(fileobj=stream) if stream.peek(2).startswith(_GZIP_MAGIC) else stream


def read_chunks(file: Path, show: Callable[[int], None] = lambda _: None) -> Iterator[bytes]:
    """Yield a file's decompressed content in chunks, calling `show` with the offset in the raw file."""
    with source_of(file).open("rb") as stream:
        content = unpacked(stream)
        while piece := content.read(_PIECE_BYTES):
            yield piece
            show(stream.tell())


def read_text(file: Path, encoding: str | None, show: Callable[[int], None] = lambda _: None) -> Iterator[str]:
    """Yield a file's text in pieces, like `read_chunks`. Raises ClickException if it can't be read or decoded."""
    try:
        yield from decode_blocks(read_chunks(file, show), encoding, option="--encoding ")
    except (*READ_ERRORS, UnreadableText) as error:
        raise read_error(file, error) from error


def encoding_option(subject: str = "The file's encoding") -> Callable[[F], F]:
    """Return the option `--encoding`."""

    def checked(_: click.Context, __: click.Parameter, name: str | None) -> str | None:
        try:
            decode(b"", name)
        except UnreadableText as error:
            raise click.BadParameter(str(error)) from None
        return name

    return click.option("--encoding", callback=checked, help=f"{subject}, such as cp1252.  [default: UTF-8]")


def zone_named(_: click.Context, __: click.Parameter, name: str | None) -> tzinfo | None:
    """Parse the option that gives the zone of a file's local times."""
    try:
        return None if name is None or name == "none" else UTC if name.upper() == "UTC" else ZoneInfo(name)
    except LookupError, ValueError, OSError:
        raise click.BadParameter(f"{name!r} is unknown. Use a name such as UTC or Europe/Berlin.") from None


def describe_read_error(error: Exception) -> str:
    """Return the reason text of an exception in `READ_ERRORS`."""
    return (error.strerror if isinstance(error, OSError) else None) or str(error)


def read_error(file: Path, error: Exception) -> click.ClickException:
    """Convert an exception in `READ_ERRORS` to a command error that names the file."""
    return _Unreadable(f"{file} can't be read: {describe_read_error(error)}")


@cache
def _copied(source: IO[bytes] | Path) -> IO[bytes]:
    """Copy the rest of a stream to a temporary file, which is removed at exit."""
    copied = NamedTemporaryFile()  # noqa: SIM115 - it stays open until the program ends
    atexit.register(copied.close)
    with source.open("rb") if isinstance(source, Path) else nullcontext(source) as stream:
        shutil.copyfileobj(stream, copied)
    copied.flush()
    return copied


def _bounded(stream: io.BufferedReader | gzip.GzipFile, bytes_max: int) -> bytes:
    content = stream.read(bytes_max + 1)
    if len(content) > bytes_max:
        raise ValueError(f"it is larger than {bytes_max:,} bytes; split it")
    return content
