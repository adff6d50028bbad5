"""A private copy of an app's state, made from a backup or a database without the app's code.

    backup ──► restored into a temporary folder ──► each partition's snapshot is loaded, and its log applied

An app's log keeps results, so applying it needs no code. A running app pays only for streaming its backup.

Promise:    all partitions are as of the backup's moment, and have each command whole. During a split, all
            have the old map or all the new one.
Checked by: tests/app/data_tools/test_export.py, test_release_gate.py, tests/app/state_machine/splits/test_copies.py
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final, NamedTuple, cast

from ropewalk.app.callables.workflows import journal_log
from ropewalk.app.database.store.overlay import Overlay
from ropewalk.app.database.store.schema import TableSchema, prefix_of
from ropewalk.app.database.store.version_store import VersionStore
from ropewalk.app.node.preflight.jobs import recovered_journal, recovered_queue
from ropewalk.app.state_machine.spanning_commands.participant import write_commit
from ropewalk.app.state_machine.spanning_commands.undelivered import MailInTransit, UndeliveredCommit
from ropewalk.app.state_machine.splits.protocol import COORDINATOR
from ropewalk.app.state_machine.state import AppState
from ropewalk.coordination.jobs.client import queue_log
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.core.chain import START
from ropewalk.core.machine import Batch, Machine, Received
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId, log_name, map_of
from ropewalk.errors import Rejected, invariant
from ropewalk.host.system import now_ns
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.partition.recovery import created_with, recover
from ropewalk.storage.local.sqlite import SqliteEngine, open_folder
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.ports.segment_store import open_store
from ropewalk.storage.ports.snapshots import read_snapshot
from ropewalk.storage.transfer.backup_format import Frame, Head

_ROWS: Final = "machine.app_rows"
"""The part of a snapshot that only an app has."""


class NoData(Rejected):
    """The app has never run on this engine."""


class AppCopy(NamedTuple):
    """An app's partitions, jobs and workflow runs as of `time_ns`. They have no code, and may be changed freely."""

    name: str
    time_ns: int
    machines: Sequence[AppState]
    partitions: Sequence[Partition] = ()
    """The replicas that hold the machines, with their undelivered messages. `queue` and `journal` need them."""
    queue: Sequence[JobMachine] | None = None
    journal: Sequence[Machine] | None = None
    undelivered: Sequence[UndeliveredCommit] = ()
    """The commits that were in transit. The machines have their writes."""
    others: Sequence[Partition] = ()
    """The partitions of the backup's other apps, if they were asked for."""

    def parts_of(self, table: str) -> list[tuple[AppState, TableSchema]]:
        """Return the partitions that together have each row of a table once, with their schemas of it."""
        parts = [(each, each.schema.tables[table]) for each in self.machines if table in each.schema.tables]
        if any(schema.is_moving or schema.is_replicated != parts[0][1].is_replicated for _, schema in parts):
            raise Rejected(f"A deploy is changing `replicated` of {table}. Try again when /health has no warning.")
        return parts[:1] if parts[0][1].is_replicated else parts


@asynccontextmanager
async def open_copy(
    frames: Iterator[Frame], name: str | None = None, *, with_others: bool = False
) -> AsyncIterator[AppCopy]:
    """Load an app from a backup. The name is optional if the backup holds one app.

    Raises Rejected if the app is not found, and Damaged if the backup is corrupt.
    """

    async def each() -> AsyncIterator[Frame]:
        for frame in frames:
            yield frame

    with TemporaryDirectory(prefix="ropewalk-copy-") as folder:
        async with open_folder(Path(folder)) as engine:
            head = await restore(each(), engine, on_part=lambda _: None)
        async with open_folder(Path(folder)) as engine:
            name = await _chosen(head, engine, name)
            partitions = await _partitions_of(head, engine, name)
            apps = [each for each in await apps_in(head, engine) if each != name] if with_others else []
            others = [each for app in apps for each in await _partitions_of(head, engine, app)]
            yield await _assembled(engine, name, head.time_ns, partitions, others)


@asynccontextmanager
async def open_database_copy(url: str, name: str, *, together: Collection[str] = ()) -> AsyncIterator[AppCopy]:
    """Load an app from the PostgreSQL engine at `url`, whether or not a node runs. Raises NoData if it is new.

    The copy's `others` are the apps in `together`, and all that have a checkpoint.
    """
    from ropewalk.storage.postgresql.dump import dump_logs

    time_ns = now_ns()
    with TemporaryDirectory(prefix="ropewalk-copy-") as folder:
        async with open_folder(Path(folder)) as engine:
            await dump_logs(url, engine)
        async with open_folder(Path(folder)) as engine:
            services = [service for service, partition in engine.partitions() if partition == 0]
            if name not in services:
                listed = f" It has data of {', '.join(services)}." if services else ""
                raise NoData(f"The database has no data of {name}, so the app begins with empty tables.{listed}")
            others: list[Partition] = []
            for service in services:
                if service != name and (service in together or await _has_app_snapshot(engine, service)):
                    others += await _stored_partitions(engine, service)
            yield await _assembled(engine, name, time_ns, await _stored_partitions(engine, name), others)


async def _assembled(
    engine: SqliteEngine, name: str, time_ns: int, partitions: list[Partition], others: Sequence[Partition]
) -> AppCopy:
    """Add an app's jobs and runs to its partitions, and complete the commands and the split that were in transit."""
    logs = {log_name(*each) for each in engine.partitions()}
    queue = await recovered_queue(engine, name) if queue_log(name) in logs else None
    journal = await recovered_journal(engine, name) if journal_log(name) in logs else None
    machines = [cast(AppState, each.machine) for each in partitions]
    _complete_switch(machines, time_ns)
    del machines[machines[0].place.partitions :], partitions[len(machines) :]
    return AppCopy(name, time_ns, machines, partitions, queue, journal, _complete_commands(machines), others)


def on_copy[T](
    frames: Iterator[Frame], name: str | None, work: Callable[[AppCopy], T], *, with_others: bool = False
) -> T:
    """Run a function on `open_copy`, in a thread that has no event loop."""
    return run_on(open_copy(frames, name, with_others=with_others), work)


def run_on[T](opening: AbstractAsyncContextManager[AppCopy], work: Callable[[AppCopy], T]) -> T:
    """Open a copy and run a function on it, in a thread that has no event loop."""

    async def run() -> T:
        async with opening as copy:
            return work(copy)

    # Not `asyncio.run`, which would hold back Ctrl-C until the work awaits something.
    with closing(asyncio.new_event_loop()) as loop:
        task = loop.create_task(run())
        try:
            return loop.run_until_complete(task)
        finally:
            # After Ctrl-C, this removes the temporary folder.
            if task.cancel():
                loop.run_until_complete(asyncio.wait([task]))


async def _partitions_of(head: Head, engine: Engine, name: str) -> list[Partition]:
    places = sorted((at.partition, at.partitions) for at in head.partitions.values() if at.service == name)
    return [await recovered_partition(engine, PartitionId(name, *place)) for place in places]


async def _stored_partitions(engine: SqliteEngine, name: str) -> list[Partition]:
    created = await created_with(await engine.open(name, 0))
    written = 1 + max(partition for service, partition in engine.partitions() if service == name)
    places = [PartitionId(name, number, created) for number in range(max(created, written))]
    return [await recovered_partition(engine, place) for place in places]


async def _has_app_snapshot(engine: Engine, service: str) -> bool:
    storage = await engine.open(service, 0)
    positions = await storage.snapshots.positions()
    return bool(positions) and _ROWS in (await read_snapshot(storage.snapshots, storage.shelf, positions[-1])).parts


def _complete_switch(machines: Sequence[AppState], time_ns: int) -> None:
    """Deliver a split's messages to the partitions that don't have the coordinator's map yet."""
    coordinator = machines[COORDINATOR]
    unsent = list(coordinator.resharder.state.outgoing)
    for machine in machines[: coordinator.place.partitions]:
        if machine.topology.partitioning == coordinator.topology.partitioning:
            continue
        parent = map_of(coordinator.topology.partitioning).parent_of(machine.place.partition)
        sender = machines[parent] if machine.topology.is_dormant and parent is not None else coordinator
        log, source = machine.place.log_name, sender.place.log_name
        commands = _outbox(sender, log, after=machine.mailbox.taken_in(source))
        commands += [each.command for each in unsent if each.to == log]
        messages = [Received(source, each) for each in commands]
        unsent += machine.apply(Batch(position=START, time_ns=time_ns, requests=[], messages=messages)).sent
        invariant(machine.topology.partitioning == coordinator.topology.partitioning, "a copy has one map", log=log)


def _outbox(sender: AppState, receiver: str, *, after: int = 0) -> list[bytes]:
    _, letters = sender.mailbox.letters(receiver, after=after, count_max=2**31, bytes_max=2**62)
    return [each.command for each in letters]


def _complete_commands(machines: Sequence[AppState]) -> list[UndeliveredCommit]:
    """Write the commits in the outboxes to their owners' stores, and return them."""
    by_log = {each.place.log_name: each for each in machines}
    mail = MailInTransit({log: each.mailbox.counts() for log, each in by_log.items()})
    for home, machine in by_log.items():
        for receiver in machine.mailbox.receivers():
            mail.add(home, receiver, _outbox(machine, receiver))
    commits = list(mail.commits())
    for each in commits:
        store, tables = by_log[each.owner].store, by_log[each.owner].schema.tables.values()
        histories = {prefix_of(table.number): VersionStore(table.history) for table in tables if table.history}
        write_commit(overlay := Overlay(store), each.commit, histories)
        by_log[each.owner].put_outside_log(overlay.writes)
    return commits


async def apps_in(head: Head, engine: Engine, name: str | None = None) -> list[str]:
    """Return the names of the apps in a just-restored engine, or only `name` if that is one."""
    apps = []
    for at in head.partitions.values():
        if at.partition == 0 and name in (None, at.service):
            storage = await engine.open(at.service, 0)
            if _ROWS in (await read_snapshot(storage.snapshots, storage.shelf, at.base)).parts:
                apps.append(at.service)
    return apps


async def _chosen(head: Head, engine: Engine, name: str | None) -> str:
    apps = await apps_in(head, engine, name)
    if len(apps) > 1:
        raise Rejected(f"The data has several apps: {', '.join(apps)}. Choose one with --app.")
    if not apps:
        services = ", ".join(sorted({at.service for at in head.partitions.values()}))
        raise Rejected(f"The data has no App{f' named {name}' if name else ''}. Its services are {services}.")
    return apps[0]


async def recovered_partition(engine: Engine, place: PartitionId) -> Partition:
    """Load one partition of an app without its code."""
    storage = await engine.open(place.service, place.partition)
    machine = AppState(open_store(storage.shelf, "app"), place)
    await recover(partition := Partition(machine), storage, place)
    return partition
