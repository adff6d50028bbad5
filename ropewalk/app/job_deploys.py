"""The check that a deploy can run the jobs that wait, before the app writes anything.

The app's stored schema has each job's parameters. The queue is read only if a job is gone, or if its parameters have
changed so that stored arguments may not fit. So an ordinary start costs nothing.

Promise:    the check validates a bounded number of jobs. If more wait whose arguments may not fit, it refuses.
Not given:  noticing a changed validator, or jobs that older nodes add during a rolling deploy.
Checked by: tests/app/test_job_deploys.py
"""

import json
import logging
from collections.abc import Iterator, Sequence
from itertools import chain, islice
from typing import Any, Final, cast

import msgspec

from ropewalk.app.errors import Refuse
from ropewalk.app.jobs import Job
from ropewalk.app.machine import AppMachine
from ropewalk.app.registry import JOB_SIGNATURE, Registry
from ropewalk.coordination.jobs import messages
from ropewalk.coordination.jobs.client import SUFFIX, queue_log
from ropewalk.coordination.jobs.machine import JobMachine
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.runtime.partition.recovery import recover
from ropewalk.storage.engine import Engine
from ropewalk.storage.segment_store import open_store

LOG = logging.getLogger("ropewalk")

JOBS_CHECKED_MAX: Final = 50_000
"""Waiting jobs of one function whose arguments a start validates: about a second."""

_ROWS_PER_JOB: Final = 20
"""How many rows of other queues, and timers of ended jobs, take as long to pass over as one job takes to validate."""

_COMMANDS: Final[msgspec.msgpack.Decoder[messages.Command]] = msgspec.msgpack.Decoder(messages.Command)


async def check_start(code: Registry, partitions: Sequence[Partition], engine: Engine) -> None:
    """Raise Rejected if the code can't run a waiting job of an app with these recovered partitions."""
    if not any(_may_not_fit(code, name, stored) for name, stored in _stored_jobs(code, partitions).items()):
        return
    name = partitions[0].machine.name
    try:
        queue = await recovered_queue(engine, name)
    except RopewalkError as error:
        # If this lasts, the queue's own recovery reports it.
        LOG.warning("%s can't check its waiting jobs against this code: %s", name, error)
    else:
        check_jobs(code, partitions, queue)


async def recovered_queue(engine: Engine, app_name: str) -> JobMachine:
    """Return a private copy of an app's job queue."""
    place = PartitionId(f"{app_name}{SUFFIX}", 0, 1)
    storage = await engine.open(place.service, 0)
    machine = JobMachine(place.service, open_store(storage.shelf, "jobs"))
    await recover(Partition(machine), storage, place)
    return machine


def check_jobs(code: Registry, partitions: Sequence[Partition], queue: JobMachine) -> None:
    """Raise Rejected with the `job_problems`, if there are any."""
    if found := job_problems(code, partitions, queue):
        name = partitions[0].machine.name
        raise Rejected(f"{name} can't start on its stored data. Nothing was changed. {' '.join(found)}")


def job_problems(
    code: Registry, partitions: Sequence[Partition], queue: JobMachine, *, checked_max: int = JOBS_CHECKED_MAX
) -> list[str]:
    """Return why the code can't run jobs that wait, run, or are on their way to the queue, once for each name."""
    stored, counts, in_transit = _stored_jobs(code, partitions), queue.unended_counts(), _in_transit(partitions)
    if not any(stored.values()):
        # Earlier releases stored no parameters.
        stored |= dict.fromkeys(filter(str.isidentifier, [*counts, *in_transit]))
    found = []
    for name, signature in stored.items():
        sent = in_transit.get(name, [])
        count = counts.get(name, 0) + len(sent)
        if not count or not _may_not_fit(code, name, signature):
            continue
        waiting = f"Jobs of {name} wait ({count:,})"
        discard = f"To discard them, use App(…, dropped=[{name!r}])"
        if (job := code.jobs.get(name)) is None:
            found.append(f"{waiting}, but the app has no such job. Keep it until they have run. {discard}.")
            continue
        rows = islice(chain(sent, queue.unended_arguments(name)), checked_max * _ROWS_PER_JOB)
        checked, misfit = _first_misfit(job, islice(filter(None, rows), min(count, checked_max)))
        if not misfit and checked < count and signature is not None:
            misfit = "Its parameters have changed, and the jobs are too many to check at a start."
        if misfit:
            found.append(
                f"{job.line}: {waiting}, and may no longer fit. {misfit} Keep the old function until they have run, "
                f"and give the new one another name. {discard} in place of the old function."
            )
    return found


def _stored_jobs(code: Registry, partitions: Sequence[Partition]) -> dict[str, str | None]:
    """Return the stored signature of each job, or None for one of the code that has none."""
    schemas = [cast(AppMachine, each.machine).schema for each in partitions]
    has_run = any(each.applied.position > 1 for each in partitions)
    stored: dict[str, str | None] = dict.fromkeys(code.jobs if has_run else ())
    for key, signature in (each for schema in schemas for each in schema.commands.items()):
        # Partitions differ during a deploy, and then the other code's signature counts.
        if (name := key.removeprefix(JOB_SIGNATURE)) != key and stored.get(name) in (None, code.signatures.get(key)):
            stored[name] = signature
    return stored


def _may_not_fit(code: Registry, name: str, signature: str | None) -> bool:
    if name not in code.jobs:
        # A command with a schedule has a queue too.
        return name not in code.dropped and (signature is not None or name not in code.commands)
    if signature is None:
        return True
    before, now = json.loads(signature), json.loads(code.signatures[JOB_SIGNATURE + name])
    return not before.keys() <= now.keys() or any(
        before.get(path, "required" not in text.split() and text) != text for path, text in now.items()
    )


def _in_transit(partitions: Sequence[Partition]) -> dict[str, list[bytes]]:
    """Return the arguments of the jobs in the partitions' outboxes, by queue."""
    jobs: dict[str, list[bytes]] = {}
    for each in partitions:
        _, letters = each.mailbox.letters(queue_log(each.machine.name), after=0, count_max=2**31, bytes_max=2**63)
        for command in (_COMMANDS.decode(letter.command) for letter in letters):
            if isinstance(command, messages.Enqueue):
                jobs.setdefault(command.queue, []).append(command.arguments)
    return jobs


def _first_misfit(job: Job[Any, Any], all_arguments: Iterator[bytes]) -> tuple[int, str]:
    """Return how many jobs fit, and why the next doesn't, if one doesn't."""
    checked = 0
    for arguments in all_arguments:
        try:
            job.arguments_in(arguments)
        except Refuse as refusal:
            return checked, refusal.detail
        checked += 1
    return checked, ""
