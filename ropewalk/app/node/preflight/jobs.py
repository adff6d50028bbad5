"""The check that a deploy can run the jobs and workflows that wait, before the app writes anything.

The app's stored schema has their parameters. Their logs are read only if a function is gone, or if its parameters
have changed so that stored arguments may not fit. So an ordinary start costs nothing.

Promise:    all waiting arguments are judged: once for a stamp whose plan can't fail, and otherwise one by one.
Not given:  noticing a changed validator, or jobs that older nodes add later. Those are judged when they run.
Checked by: tests/app/node/preflight/test_job_deploys.py
"""

import json
import logging
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice, product
from typing import Any, Final, cast

import msgspec

from ropewalk.app.callables.jobs import QueuedFunction
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.evolution import old_stamps
from ropewalk.app.database.evolution.chain import Unconvertible
from ropewalk.app.database.evolution.conversion import STEP, convert
from ropewalk.app.database.evolution.missed_changes import Deploy, forgotten_names
from ropewalk.app.database.evolution.stamps import decoded, undeclared
from ropewalk.app.database.rows.arguments.codecs import INVALID, reason_of, to_json
from ropewalk.app.database.rows.serialization.data_keys import opened_json
from ropewalk.app.database.rows.serialization.encodings import EncodingError
from ropewalk.app.database.store.schema import TableSchema
from ropewalk.app.database.transactions.relays import relayed
from ropewalk.app.state_machine.deploys.progress import with_progress
from ropewalk.app.state_machine.deploys.schema_history import has_run
from ropewalk.app.state_machine.deploys.waiting_values import call_problem, fits_by_plan, is_affected
from ropewalk.app.state_machine.state import AppState
from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.client import SUFFIX
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.coordination.jobs.messages import Stamped
from ropewalk.coordination.jobs.shards import start_in
from ropewalk.coordination.workflows.client import SUFFIX as JOURNAL_SUFFIX
from ropewalk.coordination.workflows.limits import RUNS_PAGE_MAX
from ropewalk.coordination.workflows.messages import (
    Answer,
    GetJournal,
    GetRun,
    JournalPage,
    Listed,
    ListRuns,
    OpenShards,
    Operate,
    Start,
    StartWithOptions,
    View,
)
from ropewalk.coordination.workflows.service import journal_service
from ropewalk.coordination.workflows.state import (
    HAS_UNDO,
    LATER_ATTEMPT,
    WITH_UNDO,
    Entry,
    State,
    What,
    as_json,
    plain,
)
from ropewalk.core.codec import encode_message
from ropewalk.core.machine import Batch, Machine, Message, Received, Resharding
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import RopewalkError
from ropewalk.runtime.partition.recovery import recover
from ropewalk.storage.ports.engine import Engine
from ropewalk.storage.ports.segment_store import open_store

LOG = logging.getLogger("ropewalk")

_JOURNALS_CHECKED_MAX: Final = 5_000
"""Runs whose stamped steps and answers a start converts. A later one that doesn't fit gets stuck."""


async def affected_logs(
    code: Registry, partitions: Sequence[Partition], engine: Engine
) -> tuple[list[JobMachine] | None, list[Machine] | None]:
    """Return private copies of an app's queue and journal, each only if `job_problems` may find something in it."""
    name = partitions[0].machine.name
    try:
        queue = await recovered_queue(engine, name) if _suspects(code, partitions, "job") else None
        journal = await recovered_journal(engine, name) if _may_affect_runs(code, partitions) else None
    except RopewalkError as error:
        # If this lasts, the log's own recovery reports it.
        LOG.warning("%s can't check its waiting jobs against this code: %s", name, error)
        return None, None
    return queue, journal


def _may_affect_runs(code: Registry, partitions: Sequence[Partition]) -> bool:
    return bool(
        _suspects(code, partitions, "workflow")
        or _affects_journals(code, partitions)
        or _has_dropped_versions(code, partitions)
        or _newly_dropped(code, partitions)
    )


async def recovered_queue(engine: Engine, app_name: str) -> list[JobMachine]:
    """Return private copies of the partitions of an app's job queues, with the jobs that were on their way there."""
    first, *others = await _queue_partitions(engine, app_name, {})
    machines = [cast(JobMachine, each.machine) for each in (first, *others)]

    def deliver(sender: Partition, receiver: Partition, later: Sequence[Message] = ()) -> Sequence[Message]:
        source, log = (_log_of(each) for each in (sender, receiver))
        after = receiver.mailbox.taken_in(source)
        _, letters = sender.mailbox.letters(log, after=after, count_max=2**31, bytes_max=2**63)
        commands = [*(each.command for each in letters), *(each.command for each in later if each.to == log)]
        mail = [Received(source, each) for each in commands]
        batch = Batch(receiver.applied.position, receiver.time_ns, (), mail, JobMachine.version)
        return receiver.machine.apply(batch).sent

    # Partition 0 passes a returned job on if its queue is split off.
    shards = [others[number - 1] for number in machines[0].shards]
    passed_on = [message for shard in shards for message in deliver(shard, first)]
    for other in others:
        # A shard must not return further jobs, which nothing would deliver.
        if not cast(JobMachine, other.machine).is_shard:
            deliver(first, other, passed_on)
    return machines


async def absent_queue_partitions(
    code: Registry, partitions: Sequence[Partition], replicas: Mapping[str, Partition], engine: Engine
) -> dict[str, Partition]:
    """Return private copies of the queue's partitions that are not among the replicas, if a job may not fit."""
    if not _suspects(code, partitions, "job"):
        return {}
    queue = {_log_of(each): each for each in await _queue_partitions(engine, code.name, replicas)}
    return {log: each for log, each in queue.items() if log not in replicas}


async def _queue_partitions(engine: Engine, app_name: str, replicas: Mapping[str, Partition]) -> list[Partition]:
    """Return each partition's replica, or else a copy. They are read in the order in which jobs move between them."""

    async def recovered(number: int) -> Partition:
        place = PartitionId(f"{app_name}{SUFFIX}", number)
        if place.log_name in replicas:
            return replicas[place.log_name]
        storage = await engine.open(place.service, number)
        partition = Partition(JobMachine(place.service, open_store(storage.shelf, "jobs"), number))
        await recover(partition, storage, place)
        return partition

    first = await recovered(0)
    if shards := {number: await recovered(number) for number in cast(JobMachine, first.machine).shards}:
        first = await recovered(0)
    logs = cast(JobMachine, first.machine).topology.logs
    return [first, *[shards.get(number) or await recovered(number) for number in range(1, logs)]]


def _log_of(queue: Partition) -> str:
    return cast(JobMachine, queue.machine).place.log_name


async def recovered_journal(engine: Engine, app_name: str) -> list[Machine]:
    """Return private copies of the partitions of an app's journal."""
    return [each.machine for each in (await _journal_partitions(engine, app_name, {})).values()]


async def absent_journal_partitions(
    code: Registry, partitions: Sequence[Partition], replicas: Mapping[str, Partition], engine: Engine
) -> dict[str, Partition]:
    """Return private copies of the journal's partitions that are not among the replicas, if a run may not fit."""
    if not _may_affect_runs(code, partitions):
        return {}
    journal = await _journal_partitions(engine, code.name, replicas)
    return {log: each for log, each in journal.items() if log not in replicas}


async def _journal_partitions(
    engine: Engine, app_name: str, replicas: Mapping[str, Partition]
) -> dict[str, Partition]:
    """Return each partition's replica, or else a copy, by the name of its log."""
    service, journal, logs = journal_service(app_name, {}, defers_timeouts=True), dict[str, Partition](), 1
    while len(journal) < logs:
        place = PartitionId(service.name, len(journal))
        if (partition := replicas.get(place.log_name)) is None:
            storage = await engine.open(service.name, place.partition)
            await recover(partition := Partition(service.machine(storage.shelf, place)), storage, place)
        journal[place.log_name], logs = partition, max(logs, cast(Resharding, partition.machine).topology.logs)
    return journal


def job_problems(
    code: Registry,
    partitions: Sequence[Partition],
    queue: Sequence[JobMachine] | None,
    journal: Sequence[Machine] | None = None,
    *,
    senders: Sequence[Partition] = (),
    undelivered: Sequence[Partition] = (),
    deploy: Deploy | None = None,
) -> list[str]:
    """Return why the code can't run jobs or runs that have not ended, once for each name.

    `senders` are the partitions of other apps, whose outboxes count too. So do those of the queue's partitions that
    have `undelivered` mail.
    """
    found, app_name = [], partitions[0].machine.name
    deploy = deploy or Deploy(cast(AppState, partitions[0].machine).schema)
    if queue is not None:
        sent = [
            each
            for each in _in_transit([*partitions, *senders], app_name + SUFFIX, messages.Command)
            if isinstance(each, messages.Enqueue)
        ]
        for partition in undelivered:
            for to in partition.mailbox.receivers():
                letters = partition.mailbox.letters(to, after=0, count_max=2**31, bytes_max=2**63)[1]
                sent += filter(None, (start_in(each.command) for each in letters))
        shards = [each for each in queue if each.is_shard]
        owners = {name: each for each in queue if not each.is_shard for name in each.unended_counts()}
        counts = Counter({name: each.unended_counts()[name] for name, each in owners.items()})
        counts = sum((Counter(each.unended_counts()) for each in shards), counts)
        counts += Counter(each.queue for each in sent)
        for name in _suspects(code, partitions, "job", counts):
            rows = chain(
                (Stamped(each.arguments, each.stamp) for each in sent if each.queue == name),
                owners[name].unended_arguments(name) if name in owners else (),
                *(each.unended_arguments(name) for each in shards),
            )
            passed = with_progress(rows, f"Checking the runs of {name}", counts[name])
            arguments = islice(filter(None, passed), counts[name])
            found += _problems(name, code.jobs.get(name), "job", arguments, counts[name], deploy)
    if journal is not None and (suspects := _suspects(code, partitions, "workflow")):
        starts = _starts_in_transit([*partitions, *senders], app_name)
        ids = defaultdict[str, list[str]](list)
        for run in with_progress(
            _blocking_runs(journal, _changed_tables(code, partitions), code), "Listing the runs"
        ):
            ids[run.workflow].append(run.id)
        for name in suspects:
            own = [each for each in starts if each.workflow == name]
            stored = (_ask(journal, GetRun(each), View) for each in ids[name])
            count = len(own) + len(ids[name])
            runs = with_progress(chain(own, stored), f"Checking the runs of {name}", count)
            inputs = (Stamped(to_json(each.input), each.stamp or b"") for each in runs)
            found += _problems(name, code.workflows.get(name), "workflow", inputs, count, deploy)
    if journal is not None and _affects_journals(code, partitions):
        found += islice(_journal_problems(code, _changed_tables(code, partitions), journal, deploy), 1)
    if journal is not None and _has_dropped_versions(code, partitions):
        found += _version_problems(code, journal, _starts_in_transit([*partitions, *senders], app_name))
    if journal is not None and (dropped := _newly_dropped(code, partitions)):
        found += _undo_problems(dropped, journal)
    return found


def _newly_dropped(code: Registry, partitions: Sequence[Partition]) -> set[str]:
    """Return the workflows that this deploy drops."""
    schema = cast(AppState, partitions[0].machine).schema
    return (
        set() if has_run(schema, code) else {name for name in code.dropped if f"workflow:{name}" in schema.commands}
    )


def _undo_problems(dropped: Collection[str], journal: Sequence[Machine]) -> Iterator[str]:
    """Yield a problem for each dropped workflow with a run whose steps nobody could undo afterwards."""
    runs = (run for run in unended_runs(journal, with_stuck=True) if run.workflow in dropped and not run.is_dropped)
    counts = Counter(run.workflow for run in runs if _has_open_undo(entries_of(journal, run.id)))
    for name, count in sorted(counts.items()):
        yield (
            f"The workflow {name} is dropped, but it has unfinished runs with a step to undo ({count:,}). Let them "
            f"end, or cancel or abandon them first: see `ropewalk workflow list --workflow {name}`."
        )


def _has_open_undo(journal: Iterable[Entry]) -> bool:
    steps: set[str] = set()
    for each in journal:
        is_delegated = each.what in (What.ENQUEUED, What.CHILD_STARTED)
        if each.what is What.BEGUN or (is_delegated and (each.value == HAS_UNDO or each.why == WITH_UNDO)):
            steps.add(each.step)
        elif each.what is What.UNDONE or (each.what is What.REFUSED and each.who != LATER_ATTEMPT):
            steps.discard(each.step)
    return bool(steps)


def _starts_in_transit(senders: Sequence[Partition], app_name: str) -> list[Start]:
    sent = _in_transit(senders, app_name + JOURNAL_SUFFIX, Start | StartWithOptions | Answer | Operate | OpenShards)
    return [each for each in sent if isinstance(each, Start)]


def _has_dropped_versions(code: Registry, partitions: Sequence[Partition]) -> bool:
    stored = cast(AppState, partitions[0].machine).schema.commands
    return any(each.oldest > 1 and f"workflow:{name}" in stored for name, each in code.workflows.items())


def _version_problems(code: Registry, journal: Sequence[Machine], starts: Iterable[Start]) -> Iterator[str]:
    """Yield a problem for each version below a workflow's `oldest` that has unfinished runs."""
    counts = Counter((run.workflow, run.version) for run in unended_runs(journal, with_stuck=True))
    counts += Counter((each.workflow, each.terms.version if each.terms else 1) for each in starts)
    for (name, version), count in sorted(counts.items()):
        if (workflow := code.workflows.get(name)) and version < workflow.oldest:
            yield (
                f"{workflow.line}: {name} has oldest={workflow.oldest}, but version {version} has unfinished runs "
                f"({count:,}). Keep their code until they end: see `ropewalk workflow list --version {version}`."
            )


def _changed_tables(code: Registry, partitions: Sequence[Partition]) -> dict[str, TableSchema]:
    """Return the tables whose rows in a workflow's journal this code may misread."""
    schema = cast(AppState, partitions[0].machine).schema
    is_deployed = bool(schema.history) and schema.history[-1].id == code.schema_version.id
    if is_deployed or not any(each.startswith("workflow:") for each in schema.commands):
        return {}
    return {
        name: table
        for name, table in schema.tables.items()
        if (own := code.tables.get(name))
        and (own.upgrade_name or any(map(str.isidentifier, table.upgrades)) or forgotten_names(code, own, table))
    }


def _affects_journals(code: Registry, partitions: Sequence[Partition]) -> bool:
    """Return True if a deploy has changed the tables, migrations or results that steps and answers may have."""
    schema = cast(AppState, partitions[0].machine).schema
    if not any(each.startswith("workflow:") for each in schema.commands):
        return False
    if code.chain.number > schema.migration or _changed_tables(code, partitions):
        return True
    return any(is_affected(each, code, schema, results=True) for each in code.functions.values())


def _journal_problems(
    code: Registry, changed: Mapping[str, TableSchema], journal: Sequence[Machine], deploy: Deploy
) -> Iterator[str]:
    # Only a value without a stamp can be misread later, and only after a table's own migration.
    runs_max = None if changed else _JOURNALS_CHECKED_MAX
    for run in with_progress(islice(_blocking_runs(journal, changed, code), runs_max), "Checking the journals"):
        for entry in entries_of(journal, run.id, with_backlog=True) if run.workflow in code.workflows else ():
            has_value = entry.what in (What.DONE, What.ANSWERED, What.SIGNALLED)
            if has_value and (problem := _entry_problem(code, entry, changed, deploy)):
                yield f"{code.workflows[run.workflow].line}: The run {run.id} has recorded {problem}"


def _entry_problem(code: Registry, entry: Entry, changed: Mapping[str, TableSchema], deploy: Deploy) -> str:
    """Return why this code can't read a step's result or an answer, as the end of a sentence, or an empty text."""
    stamp = decoded(entry.value_stamp) if entry.value_stamp else None
    try:
        if stamp and entry.what is What.DONE and stamp.source in code.functions:
            code.functions[stamp.source].results.read_recorded(as_json(entry.value), entry.value_stamp, deploy)
        elif entry.value_stamp:
            # Only a replay knows the type that reads it.
            json = as_json(entry.value)
            with suppress(EncodingError):
                convert(opened_json(json, code.encodings), entry.value_stamp, undeclared(code), STEP, deploy=deploy)
        elif entry.what is What.ANSWERED:
            old_stamps.check_answer(entry.digest, code, deploy.schema)
    except INVALID as error:
        if not (isinstance(error, Unconvertible) and error.is_newer):
            advice = "If a class has changed, add its migration. Otherwise let such runs end first."
            return f"a value for {entry.step} that no longer fits. {reason_of(error).rstrip('.')}. {advice}"
    for name, table in changed.items() if entry.what is What.DONE and not (stamp and stamp.shapes) else ():
        forgotten = forgotten_names(code, code.tables[name], table)
        if problem := old_stamps.untyped_row_problem(plain(entry.value), name, code, deploy.schema, forgotten):
            return f"a row of {name}{problem}"
    return ""


def _problems(
    name: str,
    function: QueuedFunction[Any, Any] | None,
    noun: str,
    arguments: Iterator[Stamped],
    count: int,
    deploy: Deploy,
) -> list[str]:
    """Return the problem with a function's unended runs, of which there are `count`, if there is one."""
    if not count:
        return []
    waiting, discard = f"Runs of the {noun} {name} wait", f"To give them up, use App(…, dropped=[{name!r}])"
    if noun == "workflow":
        discard = f"To leave them stuck, if none has a step to undo, use App(…, dropped=[{name!r}])"
    if function is None:
        return [
            f"{waiting}, but the app has no such {noun}. Keep it until they have ended. "
            f"If it is renamed, use @app.{noun}(name={name!r}). {discard}."
        ]
    if not (misfit := _first_misfit(function, arguments, deploy)):
        return []
    advice = (
        f"Keep the old function until they have ended, and give the new one another name. {discard} in its place."
    )
    target = " or ".join(function.arguments.declared.tables) or "a class"
    advice = (
        f"If {target} has changed, add its migration, which converts these runs too. "
        f"For a parameter, add Migration({function.code.chain.number + 1}, {name!r}, …). Otherwise: {advice}"
    )
    return [f"{function.line}: {waiting}, and may no longer fit. {misfit} {advice}"]


def _suspects(code: Registry, partitions: Sequence[Partition], noun: str, queues: Iterable[str] = ()) -> list[str]:
    """Return the jobs or workflows that are gone or may not fit."""
    stored = [
        (key, signature)
        for each in partitions
        for key, signature in cast(AppState, each.machine).schema.commands.items()
        if key.startswith(f"{noun}:")
    ]
    suspects = {
        key.partition(":")[2] for key, before in stored if not _is_compatible(before, code.signatures.get(key))
    }
    schema = cast(AppState, partitions[0].machine).schema
    for name in {key.partition(":")[2] for key, _ in stored if key in code.signatures}:
        if is_affected(code.queued[name], code, schema):
            suspects.add(name)
    if noun == "job" and not stored and any(each.applied.position > 1 for each in partitions):
        # Earlier releases stored no parameters. A command with a schedule has a queue too.
        names = [*code.jobs, *(name for name in queues if name.isidentifier() and name not in code.commands)]
        suspects = {*names}
    if all(has_run(cast(AppState, each.machine).schema, code) for each in partitions):
        suspects &= code.queued.keys()
    return sorted(suspects - code.dropped)


def _is_compatible(stored: str, signature: str | None) -> bool:
    """Return True if the parameters are as stored, apart from new ones, or new fields, with defaults."""
    if signature is None:
        return False
    before, now = json.loads(stored), json.loads(signature)
    return before.keys() <= now.keys() and all(
        before.get(path, "required" not in text.split() and text) == text for path, text in now.items()
    )


def _in_transit(partitions: Sequence[Partition], service: str, kinds: Any) -> Iterator[object]:
    for each in partitions:
        for to in each.mailbox.receivers():
            for letter in each.mailbox.letters(to, after=0, count_max=2**31, bytes_max=2**63)[1]:
                if (message := relayed(letter.command) or Message(to, letter.command)).to.startswith(f"{service}/"):
                    yield msgspec.msgpack.decode(message.command, type=kinds)


def _blocking_runs(journal: Sequence[Machine], changed_tables: Iterable[str], code: Registry) -> Iterator[Listed]:
    # A stuck run blocks no deploy, unless its rows could miss an upgrade and be misread when it is retried.
    return unended_runs(journal, with_stuck=any(code.tables[name].upgrade_name for name in changed_tables))


def unended_runs(journal: Sequence[Machine], *, with_stuck: bool) -> Iterator[Listed]:
    """Yield the runs of a journal that have not ended."""
    states = State.RUNNING, State.PAUSED, State.COMPENSATING, *[State.STUCK] * with_stuck
    for state, partition in product(states, journal):
        after = ""
        while page := _ask([partition], ListRuns(state, after, RUNS_PAGE_MAX), list[Listed]):
            yield from page
            after = page[-1].id


def entries_of(journal: Sequence[Machine], id_: str, *, with_backlog: bool = False) -> list[Entry]:
    """Return the entries of a run, oldest first. The signals of its backlog precede them."""
    pages = [_ask(journal, GetJournal(id_, with_backlog=with_backlog), JournalPage)]
    while pages[-1].next:
        pages.append(_ask(journal, GetJournal(id_, before=pages[-1].next, with_backlog=with_backlog), JournalPage))
    return [each for page in pages for each in page.entries][::-1]


def _ask(journal: Sequence[Machine], query: msgspec.Struct, kind: Any) -> Any:
    """Return the answer of the first partition that has one."""
    answers = (msgspec.msgpack.decode(each.read(encode_message(query)), type=kind | None) for each in journal)
    return next(each for each in answers if each is not None)


def _first_misfit(function: QueuedFunction[Any, Any], runs: Iterator[Stamped], deploy: Deploy) -> str:
    """Return why one of a function's runs doesn't fit, or an empty text."""
    code = cast(Registry, function.code)
    fits: dict[bytes, bool] = {}
    for each in runs:
        if fits.get(each.stamp):
            continue
        if problem := call_problem(function, each.value, each.stamp, code, deploy):
            return problem
        if each.stamp not in fits:
            fits[each.stamp] = fits_by_plan(function, each.stamp, code, deploy)
    return ""
