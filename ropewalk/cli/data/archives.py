"""The parts of `restore` and `audit` that concern an archive: options, progress, and the audit's report.

Checked by: tests/cli/test_archive.py
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import click
import msgspec
from rich.progress import FileSizeColumn, Progress, SpinnerColumn, TimeElapsedColumn

from ropewalk.cli_toolkit.terminal import error_console, say
from ropewalk.errors import Rejected
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.runtime.archive.audit import AuditedTimeline, audit_timeline
from ropewalk.runtime.archive.layout import IDENTITY, format_time
from ropewalk.runtime.archive.store import ArchiveStore
from ropewalk.runtime.archive.timeline_writer import CAUSES
from ropewalk.storage.transfer.buckets import open_bucket

key_option: Final = click.option(
    "--access",
    metavar="FOLDER",
    envvar="ROPEWALK_ACCESS",
    help="For an encrypted archive: the node's access folder or secret. Or set ROPEWALK_ACCESS.",
)


def is_archive(where: str) -> bool:
    """Return True for a URL, and for a folder that has an archive or the remains of one."""
    return "://" in where or any(Path(where).glob(IDENTITY)) or any(Path(where).glob("timelines/*/steps"))


@asynccontextmanager
async def reading_archive(where: str, access: str | None, *, quiet: bool) -> AsyncIterator[ArchiveStore]:
    """Open an existing archive, and show the bytes that are read during the block."""
    store = await ArchiveStore.open(open_bucket(where), AccessFolder(access).data_key if access else None)
    if store is None:
        raise Rejected(f"There is no archive at {where}.")
    columns = SpinnerColumn(), "Verifying the archive", FileSizeColumn(), TimeElapsedColumn()
    with Progress(*columns, console=error_console(), transient=True, disable=quiet) as progress:
        bar = progress.add_task("", total=None)
        store.on_read = lambda size: progress.advance(bar, size)
        yield store


def audit_archive(where: str, access: str | None, *, as_json: bool) -> bool:
    """Print the times that an archive can restore, and return True if there are some and nothing is damaged."""

    async def audit() -> list[AuditedTimeline]:
        async with reading_archive(where, access, quiet=as_json) as store:
            audited = [await audit_timeline(each) for each in await store.timelines()]
            return [each for each in audited if each.restorable_ns or each.damages]

    timelines = asyncio.run(audit())
    for each in timelines:
        periods = [{"from": format_time(first), "to": format_time(last)} for first, last in each.restorable_ns]
        if as_json:
            say(msgspec.json.encode({**msgspec.structs.asdict(each), "restorable": periods}))
            continue
        say(f"Timeline {each.timeline} ({CAUSES.get(each.cause, 'its beginning is unknown')})")
        for period in periods:
            say(f"  can restore {period['from']} to {period['to']}")
        for damage in each.damages:
            say(f"  {damage}")
    if not timelines:
        say(f"{where} has no complete checkpoint, so it can't restore any time.", err=True)
    return bool(timelines) and not any(each.damages for each in timelines)
