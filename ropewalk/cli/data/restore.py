"""`ropewalk restore FILE --engine ENGINE`: restores a backup or an archive, optionally into more partitions.

Checked by: tests/cli/test_backup.py, test_archive.py
"""

import asyncio
import os
import shutil
from collections.abc import AsyncGenerator, Callable
from contextlib import AsyncExitStack, ExitStack, aclosing
from functools import partial
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Final, NamedTuple

import click
import msgspec

from ropewalk.access.key_backups import may_have_grants, restore_keys, with_later_restrictions
from ropewalk.cli.data.archives import key_option, reading_archive
from ropewalk.cli.data.backup import read_whole, services_in, told
from ropewalk.cli.data.repartition import Program, next_step, to_divide
from ropewalk.cli.data.restored_work import (
    PendingWork,
    hold_app_timers,
    mark_restored_apps,
    pending_work,
)
from ropewalk.cli.launch.nodes import FOLDER, NODES_MAX, engine_in
from ropewalk.cli_toolkit.options import as_time_ns
from ropewalk.cli_toolkit.progress import showing_progress
from ropewalk.cli_toolkit.tables import moment
from ropewalk.cli_toolkit.terminal import say
from ropewalk.console.backup import restore_console
from ropewalk.core.codec import checksum
from ropewalk.core.limits import PARTITIONS_MAX
from ropewalk.errors import RopewalkError, reason_of, sentence
from ropewalk.host.folders import exists
from ropewalk.host.system import now_ns
from ropewalk.net.urls import without_password
from ropewalk.runtime.archive.layout import format_time
from ropewalk.runtime.archive.recovery import later_keys, plan_recovery
from ropewalk.runtime.archive.replacement import Replacement, new_replacement, read_replacement, write_replacement
from ropewalk.runtime.backups.restore import read_backup, restore_divided
from ropewalk.runtime.backups.restore import restore as restore_whole
from ropewalk.runtime.replicas.restore_records import write_restore
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.identity import Hold, new_id, register_of, update_record
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.postgresql.instances import held_instance
from ropewalk.storage.transfer.backup_format import Frame, Head, Records
from ropewalk.storage.transfer.buckets import Bucket, FolderBucket, open_bucket
from ropewalk.storage.urls import folder_of, open_engine

_READ_BYTES: Final = 1_048_576
_SQLITE: Final = "sqlite:"


class Restored(msgspec.Struct, frozen=True, omit_defaults=True):
    """The output of `--json`: the engine, the backup's time, and each restored service's partition count.

    Data that is `held` does no background work until `ropewalk resume`.
    """

    engine: str
    time_ns: int
    services: dict[str, int]
    blobs: int
    omitted: tuple[str, ...]
    pending: PendingWork | None = None
    timeline: int | None = None
    replaces: bool = False
    held: bool = False


class _Source(NamedTuple):
    """A verified backup, or one moment of an archive's `timeline`."""

    head: Head
    frames: Callable[[], AsyncGenerator[Frame]]
    timeline: int | None = None
    complete_ns: int | None = None
    """The `Recovery.complete_ns` of an archive's moment."""
    replacement: Replacement | None = None
    """The archive's mark, whose claim the restored data gets."""

    @property
    def size(self) -> int:
        """The number of records, snapshots and blobs."""
        return sum(at.reached.position - at.base + 1 for at in self.head.partitions.values()) + self.head.blobs

    async def counted_frames(self, on_records: Callable[[int], None]) -> AsyncGenerator[Frame]:
        async with aclosing(self.frames()) as frames:
            async for frame in frames:
                yield frame
                if isinstance(frame, Records):
                    on_records(len(frame.payloads))


def _as_source(context: click.Context, parameter: click.Parameter, text: str) -> str:
    return text if "://" in text else str(click.Path(exists=True).convert(text, parameter, context))


@click.command()
@click.argument("file", callback=_as_source)
@click.argument("service", metavar="[MODULE:SERVICE]", required=False)
@click.option(
    "--engine", help="Where to put the data: sqlite:FOLDER, nats://HOST,HOST,HOST or postgresql://HOST/DATABASE."
)
@click.option(
    "--nodes",
    type=click.Choice([str(count) for count in range(2, NODES_MAX + 1)]),
    callback=lambda _, __, value: None if value is None else int(value),
    help="In place of --engine: so many nodes of this machine, for a start with the same --nodes and --folder.",
)
@click.option(
    "--folder",
    type=click.Path(file_okay=False, path_type=Path),
    default=Path(FOLDER),
    show_default=True,
    help="With --nodes: a new folder for their data.",
)
@click.option(
    "--partitions",
    type=click.IntRange(1, PARTITIONS_MAX),
    help="New number of partitions of MODULE:SERVICE: a multiple of the current one.",
)
@click.option(
    "--at",
    "at_ns",
    metavar="TIME",
    callback=as_time_ns,
    help="From an archive: the moment to restore, as in 2027-01-05T14:04:00Z. Default: the latest.",
)
@click.option(
    "--timeline", type=click.IntRange(1), help="From an archive: the timeline, if several have that moment."
)
@click.option(
    "--paused",
    is_flag=True,
    help="Also pause each job queue and disable each webhook, to resume them one by one.",
)
@click.option("--hold-timers", is_flag=True, help="As --paused, and hold the data even with --replaces.")
@click.option(
    "--replaces",
    is_flag=True,
    help="From an archive: resume at once. The original's nodes exit, and no longer start with this archive.",
)
@key_option
@click.option("--json", "as_json", is_flag=True, help="Print JSON, one object.")
def restore(
    *, file: str, service: str | None, engine: str | None, nodes: int | None, folder: Path,
    partitions: int | None, at_ns: int | None, timeline: int | None, paused: bool, access: str | None, as_json: bool,
    hold_timers: bool = False, replaces: bool = False,
) -> None:  # fmt: skip
    """Put the data of a backup or an archive into an empty engine.

    FILE is a backup, or an archive's folder or s3://BUCKET/PREFIX. All that is needed is checked first, so damage
    changes nothing. An interrupted download resumes. The service can then start on the engine. It takes calls, but
    does no background work until `ropewalk resume`.

    With --partitions the service gets more partitions. That needs its program: MODULE:SERVICE, `commerce`,
    `coordination`, `logistics` or `payments`.
    """
    if (service is None) != (partitions is None):
        raise click.UsageError("Use MODULE:SERVICE and --partitions together.")
    if (engine is None) == (nodes is None):
        raise click.UsageError("Use --engine, or --nodes for nodes of this machine.")
    if engine is not None and engine.startswith("memory:"):
        raise click.UsageError(
            "memory: would lose the data when this command ends. Use sqlite:FOLDER, nats:// or postgresql://."
        )
    where = without_password(engine) if engine else str(folder)
    is_file = "://" not in file and not Path(file).is_dir()
    if is_file and (at_ns is not None or timeline is not None):
        raise click.UsageError("A backup file has one moment. --at and --timeline need an archive.")
    if is_file and replaces:
        raise click.UsageError("--replaces tells the original through its archive. Restore from that archive.")
    paused = paused or hold_timers
    hold = Hold("restored", now_ns(), takes_writes=paused) if hold_timers or not replaces else None
    try:
        with asyncio.Runner() as runner, ExitStack() as cleanup:
            if is_file:
                source = _verified_file(Path(file), quiet=as_json)
            else:
                spool = cleanup.enter_context(TemporaryFile(prefix="ropewalk-restore-"))
                source = runner.run(_verified_archive(file, access, at_ns, timeline, spool, quiet=as_json))
            if replaces:
                source = source._replace(replacement=new_replacement(new_id()))
            found = None
            if service is not None and partitions is not None:
                found = to_divide(service, held=services_in(source.head), partitions=partitions)
            total = source.size
            if found is not None and partitions is not None:
                total += partitions - services_in(source.head).get(found.service.name, 0)
            with showing_progress("Restoring", total, "records and files", quiet=as_json) as advance:
                done, work = runner.run(
                    _restore(
                        source,
                        engine,
                        folder,
                        nodes,
                        found,
                        partitions,
                        advance,
                        paused=paused,
                        hold=hold,
                        replaced_archive=open_bucket(file) if replaces else None,
                    )
                )
        if "://" in file:
            shutil.rmtree(_download_folder(file), ignore_errors=True)
    except RopewalkError as error:
        raise click.ClickException(str(error)) from error
    except OSError as error:
        raise click.ClickException(f"{sentence(reason_of(error))} Nothing can start from {where} yet.") from error
    restored = Restored(
        where,
        source.complete_ns or done.time_ns,
        services_in(done),
        done.blobs,
        done.omitted,
        work if any(work.lines()) else None,
        source.timeline,
        replaces,
        hold is not None,
    )
    if as_json:
        say(msgspec.json.encode(restored))
    else:
        _show(restored, None if found is None else found.service, name=service or "", nodes=nodes)
        if done.keys:
            end = "the backup" if is_file else "the archive's end"
            say(f"The API keys and grants are restored too. Revoke or narrow again what you did after {end}.")
        elif may_have_grants(done):
            say("With --access, only the admin key works until you run `ropewalk access import`.")


def _verified_file(file: Path, *, quiet: bool) -> _Source:
    with file.open("rb") as opened:
        head = read_whole(iter(partial(opened.read, _READ_BYTES), b""), where=str(file), quiet=quiet)
    return _Source(head, partial(read_backup, file))


async def _verified_archive(
    where: str, access: str | None, at_ns: int | None, timeline: int | None, spool: IO[bytes], *, quiet: bool
) -> _Source:
    async with reading_archive(where, access, quiet=quiet) as store:
        downloads = FolderBucket(_download_folder(where)) if "://" in where else None
        recovery = await plan_recovery(store, spool, at_ns=at_ns, timeline=timeline, cache=downloads)
        if recovery.head.keys and (at_ns is not None or timeline is not None):
            keys = with_later_restrictions(recovery.head.keys, await later_keys(store, recovery.head.time_ns))
            recovery.head = msgspec.structs.replace(recovery.head, keys=keys)
        replacement = await read_replacement(store.bucket)
    return _Source(recovery.head, recovery.frames, recovery.timeline.number, recovery.complete_ns, replacement)


def _download_folder(url: str) -> Path:
    """Return the folder that keeps an archive's downloaded objects until a restore from it has succeeded."""
    cache = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    return Path(cache, "ropewalk", "restore", checksum(url.rstrip("/").encode()).hex())


async def _restore(
    source: _Source,
    url: str | None,
    folder: Path,
    nodes: int | None,
    program: Program | None,
    partitions: int | None,
    advance: Callable[[int], None],
    *,
    paused: bool,
    hold: Hold | None,
    replaced_archive: Bucket | None,
) -> tuple[Head, PendingWork]:
    """Restore into the engine at `url`, or without one into the first node of a local cluster.

    The `replaced_archive` is marked last, so a failed restore leaves the original running.
    On failure, anything newly created in the data folder is removed.
    """
    prepare = partial(_prepare, hold, source.replacement)
    async with AsyncExitStack() as running:
        undo = running.enter_context(ExitStack())
        if url is None or url.startswith(_SQLITE):
            folder = folder if url is None else Path(url.removeprefix(_SQLITE))
            undo.callback(_take_back, folder, set(folder.iterdir()) if exists(folder) else None)
        if url is None:
            url = await running.enter_async_context(engine_in(folder, nodes or 0))
        # The second engine reads the snapshots that the first has written.
        url = running.enter_context(held_instance(url))
        engine = open_engine(url)
        try:
            async with aclosing(source.counted_frames(advance)) as frames:
                if program is None or partitions is None:
                    done = await restore_whole(
                        frames,
                        engine,
                        on_part=lambda _: advance(1),
                        prepare=prepare,
                        folder=folder_of(url),
                        on_blob=partial(advance, 1),
                    )
                else:
                    done = await restore_divided(
                        frames,
                        engine,
                        program.service,
                        partitions=partitions,
                        on_part=lambda _: advance(1),
                        after=program.after,
                        settle=program.settle,
                        folder=folder_of(url),
                        on_blob=partial(advance, 1),
                        prepare=prepare,
                    )
        finally:
            await engine.close()
        engine, moment_ns = open_engine(url), source.complete_ns or done.time_ns
        try:
            await write_restore(engine, done.partitions.values(), moment_ns=moment_ns, now_ns=now_ns())
            # An engine that can't store the hold still has its queues paused.
            work = await pending_work(engine, done, pauses=paused or (bool(hold) and register_of(engine) is None))
            await mark_restored_apps(engine, done, work)
            if hold is not None:
                await hold_app_timers(engine, done)
        finally:
            await engine.close()
        undo.pop_all()
    if replaced_archive is not None and source.replacement is not None:
        await _mark_archive(replaced_archive, source.replacement)
    return done, work


async def _mark_archive(bucket: Bucket, replacement: Replacement) -> None:
    try:
        await write_replacement(bucket, replacement)
    except RopewalkError as error:
        raise click.ClickException(
            f"The data is restored, but the archive may not have the mark of --replaces. {sentence(error)} "
            "Discard this data, and restore again."
        ) from error


async def _prepare(hold: Hold | None, replacement: Replacement | None, engine: Engine, head: Head) -> None:
    if (register := register_of(engine)) is not None:
        change = partial(msgspec.structs.replace, hold=hold, claims=(replacement.id,) if replacement else ())
        await update_record(register, lambda record: record.changing(services_in(head), change))
    await restore_keys(engine, head)
    await restore_console(engine, head)


def _take_back(folder: Path, had: set[Path] | None) -> None:
    """Remove a folder's entries that are not in `had`, and the folder itself if `had` is None."""
    for path in set(folder.iterdir()).difference(had or ()) if exists(folder) else ():
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()
    if had is None and exists(folder):
        folder.rmdir()


def _show(restored: Restored, service: Service | None, *, name: str, nodes: int | None) -> None:
    time = (
        moment(restored.time_ns)
        if restored.timeline is None
        else f"{format_time(restored.time_ns)}, from timeline {restored.timeline}"
    )
    say(f"{restored.engine} has {told(restored.services, restored.blobs)} as of {time}.")
    if restored.replaces:
        say("It replaces the original, whose nodes exit once they reach the archive.")
    if restored.held:
        say("It is held: it takes calls, but runs no jobs, timers or webhooks, and has no archive, link or mirror.")
        say("If it replaces the original, start it, resend any lost calls, and run `ropewalk resume`.")
        if not (restored.pending and restored.pending.paused):
            say("A node with an archive takes no writes until then. To resend calls first, restore with --paused.")
    for line in restored.pending.lines() if restored.pending else ():
        say(line)
    for each in restored.omitted:
        say(f"The backup does not have {each}. Put it back before the start.")
    if service is not None:
        say(next_step(name, service.name, restored.services[service.name]))
    if nodes is not None:
        say(f"Start it with --nodes {nodes} --folder {restored.engine}.")
    elif not restored.engine.startswith(_SQLITE):
        say("Start it on this machine first. Nodes on other machines copy the data from here.")
