"""The jobs, workflows, webhooks and sinks that restored data will run, perhaps again, and how a restore stops them.

All have logs of their own with Ropewalk's machines, and an app's log keeps results. So this needs no code.

Checked by: tests/cli/test_archive.py, tests/app/state_machine/splits/test_copies.py
"""

import os
import shlex
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import cast

import msgspec

from ropewalk.app.callables.workflows import journal_log
from ropewalk.app.data_tools.exports.copies import apps_in, recovered_partition
from ropewalk.app.database.store.schema import LINK_GATE, RESTORE_ID
from ropewalk.app.database.transactions.link_gate import outdated_gate
from ropewalk.app.node.preflight.jobs import recovered_queue
from ropewalk.app.state_machine.execution.mirror_reports import has_mirrors
from ropewalk.app.state_machine.followed_tables.messages import is_linked, stored_link
from ropewalk.app.state_machine.state import AppState
from ropewalk.cli_toolkit.app_option import app_option
from ropewalk.coordination.jobs.messages import ListQueues, ListSchedules, PauseQueue, QueueView, ScheduleView
from ropewalk.coordination.jobs.routing import merged_queues
from ropewalk.coordination.jobs.service import queue_service
from ropewalk.coordination.workflows.messages import HoldTimeouts, Listed, ListRuns
from ropewalk.coordination.workflows.service import journal_service
from ropewalk.coordination.workflows.state import State as RunState
from ropewalk.core.chain import START
from ropewalk.core.codec import Kind, Record, decode_value, encode_message
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.mailbox import Delivery, Evaluated
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId, log_name
from ropewalk.errors import RopewalkError
from ropewalk.events.kafka.topic import LABEL_PREFIX
from ropewalk.events.webhooks.messages import ListEndpoints, State, SwitchEndpoint
from ropewalk.events.webhooks.service import endpoint_service
from ropewalk.host.system import new_writer
from ropewalk.runtime.partition.local import lead
from ropewalk.runtime.partition.recovery import recover, shape_of
from ropewalk.runtime.partition.writer import Identity
from ropewalk.runtime.replicas.restore_records import append_alone
from ropewalk.runtime.service.service import Service
from ropewalk.storage.ports.engine import Engine, Storage
from ropewalk.storage.transfer.backup_format import Head


class PendingJobs(msgspec.Struct, frozen=True):
    """A queue that was active at the restored moment, with its unfinished jobs."""

    service: str
    queue: str
    running: int
    waiting: int
    delayed: int


class PendingRuns(msgspec.Struct, frozen=True):
    """A workflow with the number of its unfinished runs in each state. One that waits has no job."""

    service: str
    workflow: str
    states: dict[str, int]


class ActiveSchedule(msgspec.Struct, frozen=True):
    """A schedule, whose work may fall to other due times than it did after the backup."""

    service: str
    schedule: str


class PendingWebhooks(msgspec.Struct, frozen=True):
    """An endpoint that was enabled, with the events that it has yet to go through and its waiting retries."""

    service: str
    endpoint: str
    events: int
    retries: int


class ActiveSink(msgspec.Struct, frozen=True):
    """An app's Kafka sink, by the alias of its topic."""

    service: str
    topic: str


class PendingWork(msgspec.Struct):
    """The work of all restored services. `unknown` says why some of it can't be listed."""

    paused: bool
    jobs: list[PendingJobs] = []
    webhooks: list[PendingWebhooks] = []
    unknown: list[str] = []
    workflows: list[PendingRuns] = []
    schedules: list[ActiveSchedule] = []
    stopped_commands: list[str] = []
    mirrored: list[str] = []
    kafka_sinks: list[ActiveSink] = []

    def lines(self) -> Iterator[str]:
        """Yield the report for people."""
        yield from self.unknown
        for app in self.stopped_commands:
            yield f"{app} has a table that moved from PostgreSQL. With --link, it takes no commands if it lacks later"
            yield "changes. Stop every other copy, and check what was lost. To accept that loss, run:"
            yield "    ropewalk link MODULE:APP URL --resume"
        for app in self.mirrored:
            yield f"A node leaves an existing mirror of {app} unchanged. If this data replaces the original, run:"
            yield f"    ropewalk mirror --once --replace --to DATABASE{app_option(app)}"
        if self.workflows:
            yield "These runs were unfinished. When they continue, they repeat any steps taken after that time:"
        for runs in self.workflows:
            counts = ", ".join(f"{count:,} {state}" for state, count in runs.states.items())
            yield f"  {runs.service}, runs of {runs.workflow}: {counts}"
        if self.schedules:
            yield "These schedules may repeat work at another due time. A key made of that time won't deduplicate it:"
        for schedule in self.schedules:
            yield f"  {schedule.service}, schedule {schedule.schedule}"
        if self.kafka_sinks:
            yield "These Kafka sinks send the events of repeated work again, also with --paused."
            yield "An event keeps its id only if its data is the same:"
        for sink in self.kafka_sinks:
            yield f"  {sink.service}, events to {sink.topic}"
        # An empty queue that is paused must be resumed too.
        jobs = [each for each in self.jobs if self.paused or each.running or each.waiting or each.delayed]
        if not jobs and not self.webhooks:
            return
        yield (
            "These are paused. Their work may have been done after that time. Check it, then resume them:"
            if self.paused
            else "These run once the data is resumed, even if they ran after that time. --paused prevents that."
        )
        for each in jobs:
            counts = f"{each.running:,} running, {each.waiting:,} waiting, {each.delayed:,} delayed"
            yield f"  {each.service}, jobs of {each.queue}: {counts}"
            if self.paused:
                yield f"    ropewalk job resume {shlex.quote(each.queue)}{app_option(each.service)}"
        for hook in self.webhooks:
            counts = f"about {hook.events:,} events, {hook.retries:,} retries"
            yield f"  {hook.service}, webhooks to {hook.endpoint}: {counts}"
            if self.paused:
                yield f"    ropewalk webhooks enable {shlex.quote(hook.endpoint)}{app_option(hook.service)}"


async def pending_work(engine: Engine, head: Head, *, pauses: bool) -> PendingWork:
    """List the work in a just-restored engine. With `pauses`, pause its queues and disable its endpoints."""
    work, names = PendingWork(pauses), sorted({at.service for at in head.partitions.values()})
    for name in names:
        try:
            if queue_service(name).name in names:
                work.jobs += await _jobs(name, engine, head.time_ns, pauses=pauses)
                work.schedules += await _schedules(name, engine)
                if pauses and log_name(queue_service(name).name, 1) in head.partitions:
                    # The record that opened the term may have handed a queue over, just before its pause.
                    await _jobs(name, engine, head.time_ns, pauses=True)
            if (service := endpoint_service(name)).name in names:
                storage = await engine.open(service.name, 0)
                machine = (await _recovered(service, storage)).machine
                states = decode_value(machine.read(encode_message(ListEndpoints())), list[State])
                hooks = [_webhooks(name, each, head) for each in states if not each.endpoint.disabled_because]
                work.webhooks += hooks
                await _write(
                    service,
                    storage,
                    [SwitchEndpoint(each.endpoint, "restored with --paused") for each in hooks if pauses],
                )
        except RopewalkError as error:
            if pauses:
                raise
            work.unknown.append(f"The jobs and webhooks of {name} can't be listed: {error}")
        try:
            work.workflows += await _runs(name, engine, head)
        except RopewalkError as error:
            work.unknown.append(f"The workflow runs of {name} can't be listed: {error}")
        try:
            work.kafka_sinks += await _kafka_sinks(name, engine, head)
        except RopewalkError as error:
            work.unknown.append(f"The Kafka sinks of {name} can't be listed: {error}")
    return work


async def hold_app_timers(engine: Engine, head: Head) -> None:
    """Stop the expiry and the timeouts of the apps in a just-restored engine, which the logs decide by themselves."""
    apps = await apps_in(head, engine)
    for app in apps:
        journal = journal_service(app, {}, defers_timeouts=True)
        for number in [at.partition for at in head.partitions.values() if at.service == journal.name]:
            await _write(
                journal, await engine.open(journal.name, number), [HoldTimeouts(is_held=True)], number=number
            )
    for at in head.partitions.values():
        # A new partition without records gets the hold from its parent.
        if at.service in apps and at.reached.position != START:
            await _hold(engine, PartitionId(at.service, at.partition, at.partitions), head.time_ns)


async def mark_restored_apps(engine: Engine, head: Head, work: PendingWork) -> None:
    """Give restored apps that are mirrored, linked or paused a new id, to protect the original's databases.

    An app with a moved table could sell its rows again, so its commands stop until the link has checked it.
    """
    for at in head.partitions.values():
        if at.partition == 0 and at.base != START and await apps_in(head, engine, at.service):
            partition = await recovered_partition(engine, place := PartitionId(at.service, 0, at.partitions))
            machine = cast(AppState, partition.machine)
            if work.paused or has_mirrors(machine.store) or is_linked(machine.store):
                await _append(engine, place, partition, machine.results_writing(RESTORE_ID, os.urandom(16)))
            if has_mirrors(machine.store):
                work.mirrored.append(at.service)
            if _has_moved_table(machine):
                work.stopped_commands.append(at.service)
    for at in head.partitions.values():
        # A new partition without records gets the gate from its parent.
        if at.service in work.stopped_commands and at.reached.position != START:
            await _stop_commands(engine, PartitionId(at.service, at.partition, at.partitions))
    apps = await apps_in(head, engine)
    for at in head.partitions.values():
        if at.service in apps and at.reached.position != START:
            await _rest_key_epoch(engine, PartitionId(at.service, at.partition, at.partitions), head.time_ns)


async def _rest_key_epoch(engine: Engine, place: PartitionId, time_ns: int) -> None:
    partition = await recovered_partition(engine, place)
    if results := cast(AppState, partition.machine).results_resting_key_epoch(max(time_ns, partition.time_ns)):
        await _append(engine, place, partition, results)


def _has_moved_table(machine: AppState) -> bool:
    link, tables = stored_link(machine.store), machine.schema.tables
    return not link.has_ended and any(name in tables and not tables[name].follows for name in link.tables)


async def _stop_commands(engine: Engine, place: PartitionId) -> None:
    partition = await recovered_partition(engine, place)
    machine = cast(AppState, partition.machine)
    await _append(engine, place, partition, machine.results_writing(LINK_GATE, outdated_gate(machine.store)))


async def _hold(engine: Engine, place: PartitionId, time_ns: int) -> None:
    partition = await recovered_partition(engine, place)
    await _append(engine, place, partition, cast(AppState, partition.machine).results_holding_timers(time_ns))


async def _append(engine: Engine, place: PartitionId, partition: Partition, results: bytes) -> None:
    """Append results to a partition's last term. A new term would need the retention that the app's code sets."""
    machine, notes = partition.machine, [Evaluated(results)]
    record = Record(
        Kind.BATCH, machine.version, partition.term, partition.time_ns, partition.head, new_writer(), [], notes
    )
    await append_alone((await engine.open(place.service, place.partition)).log, record)


async def _jobs(owner: str, engine: Engine, time_ns: int, *, pauses: bool) -> list[PendingJobs]:
    """List or pause the active queues of all partitions."""
    service, active, shards = queue_service(owner), list[QueueView](), list[int]()
    for number, machine in enumerate(await recovered_queue(engine, owner)):
        if number and machine.topology.is_splitting:
            continue  # Partition 0 still serves this queue.
        views = decode_value(machine.read(encode_message(ListQueues(time_ns))), list[QueueView])
        queues = [each for each in views if not each.is_paused]
        active += queues
        shards += [number] * machine.is_shard
        if pauses:
            # A queue that was just split off may still be on its way to its partition.
            mail = await _undelivered(service, engine, number) if number else []
            # A shard has no pause of its own. Its mail ends with partition 0's announcement that no queue is local.
            commands = [] if machine.is_shard else [PauseQueue(each.name) for each in queues]
            await _write(service, await engine.open(service.name, number), commands, number=number, mail=mail)
    return [PendingJobs(owner, q.name, q.running, q.waiting, q.delayed) for q in merged_queues(active, shards)]


async def _schedules(owner: str, engine: Engine) -> list[ActiveSchedule]:
    query = encode_message(ListSchedules())
    machines = await recovered_queue(engine, owner)
    views = [view for each in machines for view in decode_value(each.read(query), list[ScheduleView])]
    names = {each.settings.name for each in views if not each.is_paused}
    return [ActiveSchedule(owner, each) for each in sorted(names)]


async def _runs(owner: str, engine: Engine, head: Head) -> list[PendingRuns]:
    """Count the unfinished runs of all partitions."""
    counts: dict[str, Counter[str]] = {}
    if (first := head.partitions.get(journal_log(owner))) is None:
        return []
    is_app = bool(await apps_in(head, engine, owner))
    service = journal_service(owner, {}, partitions=first.partitions, defers_timeouts=is_app)
    for number in [at.partition for at in head.partitions.values() if at.service == service.name]:
        machine = (await _recovered(service, await engine.open(service.name, number), number)).machine
        for state in RunState.RUNNING, RunState.COMPENSATING, RunState.PAUSED, RunState.STUCK:
            after = ""
            while page := decode_value(machine.read(encode_message(ListRuns(state, after))), list[Listed]):
                for run in page:
                    counts.setdefault(run.workflow, Counter())[state.value] += 1
                after = page[-1].id
    return [PendingRuns(owner, name, dict(counts[name])) for name in sorted(counts)]


async def _kafka_sinks(name: str, engine: Engine, head: Head) -> list[ActiveSink]:
    """List an app's sinks, which are readers of its events. The logs of other services need their code."""
    first = head.partitions.get(log_name(name, 0))
    if first is None or first.base == START or not await apps_in(head, engine, name):
        return []
    partition = await recovered_partition(engine, PartitionId(name, 0, first.partitions))
    readers = sorted(each for each in partition.feed.readers.known if each.startswith(LABEL_PREFIX))
    return [ActiveSink(name, each.removeprefix(LABEL_PREFIX)) for each in readers]


async def _undelivered(service: Service, engine: Engine, number: int) -> list[Delivery]:
    sender, receiver = log_name(service.name, 0), log_name(service.name, number)
    outbox = (await _recovered(service, await engine.open(service.name, 0))).mailbox
    first, letters = outbox.letters(receiver, after=0, count_max=2**31, bytes_max=2**62)
    return [Delivery(sender, receiver, at, [letter]) for at, letter in enumerate(letters, first)]


def _webhooks(service: str, state: State, head: Head) -> PendingWebhooks:
    published = {log: at.reached.events for log, at in head.partitions.items() if at.service == service}
    events = sum(max(0, last - state.progress.after.get(log, 0)) for log, last in published.items())
    return PendingWebhooks(service, state.endpoint.endpoint, events, len(state.progress.waiting))


async def _recovered(service: Service, storage: Storage, number: int = 0) -> Partition:
    machine = service.machine(storage.shelf, place := PartitionId(service.name, number, service.partitions))
    await recover(partition := Partition(machine, shape=shape_of(machine)), storage, place)
    return partition


async def _write(
    service: Service, storage: Storage, commands: Sequence[object], *, number: int = 0, mail: Sequence[Delivery] = ()
) -> None:
    """Append commands to a log, after some mail. Its time stands still, and its messages stay in the outbox."""
    if commands or mail:
        identity = Identity(service.name, number, new_writer())
        async with lead(
            service.machine(storage.shelf, identity.place), storage, identity, now_ns=lambda: 0
        ) as leader:
            for delivery in mail:
                await leader.deliver(delivery)
            if commands:
                await leader.submit([Request(NO_ID, encode_message(each)) for each in commands])
