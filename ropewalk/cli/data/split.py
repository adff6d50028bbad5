"""`ropewalk split`, and its offline form, which divides a stopped service. `online_split` has the other.

    FOLDER ──copy, divide, compare──► FOLDER.split        then, when all of it is right:
    FOLDER ◄──exchange──► FOLDER.split ──► FOLDER.before-split

Promise:    FOLDER always holds the complete old data or the complete new data, whichever process is killed and when.
Checked by: tests/cli/test_split.py
"""

import asyncio
import os
import shutil
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import click
import msgspec
from click.core import ParameterSource
from rich.progress import Progress
from rich.table import Table

from ropewalk.cli.data.online_split import cancel_online, split_online
from ropewalk.cli.data.repartition import next_step, to_divide
from ropewalk.cli_toolkit.client import client_options
from ropewalk.cli_toolkit.terminal import error_console, open_console, say
from ropewalk.core.mailbox import EVENTS
from ropewalk.core.partitioning import log_name
from ropewalk.errors import RopewalkError, reason_of, sentence
from ropewalk.host.folders import exists, sync_path
from ropewalk.http.builtin_routes.health import Health, health_of
from ropewalk.runtime.node.node import Node, open_node
from ropewalk.runtime.node.shared_node import sockets_in
from ropewalk.runtime.replicas.partition_count import is_app
from ropewalk.runtime.replicas.repartition import Part, count_partitions, draining, release_locks, split_together
from ropewalk.runtime.replicas.stored_companions import with_stored_companions
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.online_split import SplitRequest
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.files import exchange
from ropewalk.storage.local.identity import FolderRegister, update_record
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder, partitions_in

_SETTLE_S = 60.0
_LOOK_S = 0.02


class Split(msgspec.Struct, frozen=True):
    """The output of `--json`: the service, and its partition counts before and after the split."""

    service: str
    before: int
    partitions: int
    folder: str
    kept: str
    parts: list[Part]


@click.command()
@click.argument("service", required=False)
@click.option("--partitions", type=click.IntRange(1),
              help="New number of partitions. With --folder, a multiple of the current one.")  # fmt: skip
@click.option("--key", help="Give the rows whose key begins with this value, such as a tenant, their own partition.")
@click.option("--table", help="Read --key as the type of this table's first key field.")
@click.option("--dry-run", is_flag=True, help="Check the nodes and show the disk space needed. Change nothing.")
@click.option("--cancel", is_flag=True, help="Cancel a running app's split, unless it has switched.")
@click.option("--folder", type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
              help="Split a stopped service, in the folder that `--engine sqlite:FOLDER` names.")  # fmt: skip
@click.option("--app", metavar="NAME", help="Which running app, if several run together.")
@client_options
def split(
    *,
    service: str | None,
    partitions: int | None,
    key: str | None,
    table: str | None,
    dry_run: bool,
    cancel: bool,
    folder: Path | None,
    app: str | None,
    url: str,
    as_json: bool,
) -> None:
    """Add partitions to a running app or a stopped service.

    With --url, an app is split while it serves. That goes on if this command or a node ends, and can't be undone
    after its switch. Repeat the command to follow it again. SERVICE is the app's name, if the node runs several.

    With --folder, SERVICE is MODULE:SERVICE, or one of `commerce`, `coordination`, `logistics` and `payments`. The
    divided data is written to a new folder and compared with the old, and then takes its place. The old data is kept
    in FOLDER.before-split.
    """
    url_source = click.get_current_context().get_parameter_source("url")
    if app is not None and (service is not None or folder is not None):
        raise click.UsageError("--app names a running app. Leave out SERVICE and --folder.")
    if cancel:
        if dry_run or any(each is not None for each in (partitions, key, table, folder)):
            raise click.UsageError("--cancel takes only --url, and the app's name if the node runs several.")
        cancel_online(url, app or service, as_json=as_json)
        return
    if (partitions is None) == (key is None):
        raise click.UsageError("Give either --partitions or --key.")
    if table is not None and key is None:
        raise click.UsageError("--table needs --key.")
    if folder is None:
        # A forgotten --folder must not split whatever runs on the default port.
        if service is not None and (":" in service or url_source is ParameterSource.DEFAULT):
            raise click.UsageError(
                "Give --folder for a stopped service. For a running app, give --url and no module."
            )
        split_online(url, SplitRequest(partitions, key, table, app or service, dry_run), as_json=as_json)
    elif partitions is None or dry_run or url_source is ParameterSource.COMMANDLINE:
        raise click.UsageError(
            "--url, --key and --dry-run are for a running app, and --folder for a stopped service."
        )
    elif service is None or partitions == 1:
        raise click.UsageError("With --folder, give MODULE:SERVICE, and --partitions of at least 2.")
    else:
        _split_offline(service, folder, partitions, as_json=as_json)


def _split_offline(service: str, folder: Path, partitions: int, *, as_json: bool) -> None:
    try:
        with Progress(console=error_console(), transient=True, disable=as_json) as progress:
            bar = progress.add_task(service, total=partitions)
            done = asyncio.run(_split(service, folder, partitions, on_part=lambda _: progress.advance(bar)))
    except RopewalkError as error:
        raise click.ClickException(str(error)) from error
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} {folder} is unchanged.") from error
    if as_json:
        say(msgspec.json.encode(done))
    else:
        _show(done, name=service)


async def _split(name: str, folder: Path, partitions: int, *, on_part: Callable[[Part], None]) -> Split:
    copy, kept = folder.with_name(f"{folder.name}.split"), folder.with_name(f"{folder.name}.before-split")
    for taken in (copy, kept):
        if exists(taken):
            raise click.ClickException(f"{taken} exists from an earlier split. Look at it, and move it away.")
    async with open_folder(folder) as source:
        held = Counter(service for service, _ in source.partitions())
        service, after, settle = to_divide(name, held=held, partitions=partitions)
        before = await count_partitions(service, source) if service.name in held else 0
    if not before:
        raise click.ClickException(f"{folder} has no data of {service.name}.")
    stored = [name for name, _ in partitions_in(folder)]
    [service] = with_stored_companions([msgspec.structs.replace(service, partitions=before)], stored)
    await _deliver_all(service, folder, settle)
    with ExitStack() as undo:
        undo.callback(shutil.rmtree, copy, ignore_errors=True)
        async with open_folder(folder) as source, open_folder(copy) as target:
            together = [*{each.name: each for each in service.together()}.values()]
            parts = await split_together(
                together, source, target, partitions=partitions, on_part=on_part, after=after
            )
        _copy_others(folder, copy)
        register = FolderRegister(copy)
        await update_record(register, partial(msgspec.structs.replace, origin=register.origin()))
        shutil.copymode(folder, copy)
        os.sync()
        # On macOS, only this flushes the drive's cache.
        sync_path(copy)
        exchange(folder, copy)
        undo.pop_all()
    copy.rename(kept)
    sync_path(folder.parent)
    return Split(service.name, before, partitions, str(folder), str(kept), parts)


async def _deliver_all(
    service: Service, folder: Path, settle: Callable[[Mapping[str, ServiceHandle]], Awaitable[None]]
) -> None:
    """Run the service with its current partitions until all pending messages are delivered."""
    async with open_node(draining(service), SqliteEngine(folder)) as node:
        if is_app(service):
            _check_alone(node)
        await settle({service.name: node, **node.companions})
        if waiting := await _settle(node):
            raise click.ClickException(
                f"Messages still wait for delivery after {_SETTLE_S:g} s ({', '.join(waiting)}). Start the service "
                f"as it is, and check that the partitions they are for run. {folder} is unchanged."
            )


def _check_alone(node: Node) -> None:
    """Refuse an app that has exchanged messages with another, whose message numbers would no longer match."""
    for replica in [replica for each in node.colocated.values() for replica in each.local_replicas]:
        counts = replica.partition.mailbox.counts()
        for log in (*counts.accepted, *counts.sent):
            other = log.rpartition("/")[0]
            is_own = other in (*node.colocated, f"{node.name}-jobs", f"{node.name}-workflows")
            if not (is_own or log.startswith(EVENTS)):
                raise click.ClickException(
                    f"{node.name} exchanges messages with {other}, so it can't be split offline. Serve both, and "
                    "run `ropewalk split --url URL --partitions N`."
                )


async def _settle(node: Node) -> list[str]:
    """Wait until all outboxes are empty or time runs out, and describe those that still have messages."""
    with suppress(TimeoutError):
        async with asyncio.timeout(_SETTLE_S):
            await release_locks(node.replicas)
            while _waiting(health_of(node)):
                await asyncio.sleep(_LOOK_S)
    return _waiting(health_of(node))


def _waiting(health: Health) -> list[str]:
    """Describe each non-empty outbox of a service and its companions, by message count and partition."""
    own = [
        f"{partition.outbox} of {log_name(health.service, partition.partition)}"
        for partition in health.partitions
        if partition.outbox
    ]
    return [*own, *(waiting for each in health.beside for waiting in _waiting(each))]


def _copy_others(folder: Path, copy: Path) -> None:
    """Copy the rest of the folder: loose files, and services unrelated to the one being split."""
    for path in folder.iterdir():
        if (copy / path.name).exists() or path == sockets_in(folder):
            continue
        if path.is_dir():
            shutil.copytree(path, copy / path.name)
        else:
            shutil.copy2(path, copy / path.name)


def _show(done: Split, *, name: str) -> None:
    table = Table("partition", "divided from", "values and timers", title=f"{done.service}", title_justify="left")
    for part in done.parts:
        table.add_row(str(part.partition), str(part.divided_from), f"{part.things:,}")
    console = open_console()
    console.print(table)
    console.print(f"{done.folder} now has {done.partitions} partitions. The old data is in {done.kept}.")
    console.print(next_step(name, done.service, done.partitions))
