"""Refuses a start on data that is not from one moment: a partition that was restored alone, or a lost service.

The evidence is the numbers of the messages between partitions, and the stamps of `storage.local.start_stamps`. A
cluster's roster and its nodes' folders show which services have run, and its engine stores each log's position at
the last start.

Not given:  noticing a partition from after the last start, unless it has forgotten a message or a checkpoint.
Checked by: tests/runtime/replicas/test_older_partitions.py, test_older_shared_logs.py
"""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from ropewalk.core.chain import START
from ropewalk.core.mailbox import MailCounts
from ropewalk.core.partitioning import log_name
from ropewalk.core.placement import Roster
from ropewalk.errors import Damaged, NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.extensions import MAY_BEGIN_EMPTY
from ropewalk.runtime.service.service import Service
from ropewalk.storage.local.identity import DataRecord, IdentityRegister, update_record
from ropewalk.storage.local.roster import replica_folder
from ropewalk.storage.local.sqlite import SqliteEngine, partitions_in
from ropewalk.storage.local.start_stamps import lost_services, missed_starts, older_among
from ropewalk.storage.ports.engine import Engine, InspectableEngine
from ropewalk.storage.ports.log import Log
from ropewalk.storage.ports.read_levels import STRONG

LOG = logging.getLogger("ropewalk")

_ACCEPT: Final = "ROPEWALK_ACCEPT_LOSS"

_WRITTEN: Final = "written"
"""An empty file in a replica's folder, which says that its shared log has had records."""

_BEHIND_S: Final = 10.0
"""How long a log must seem empty to count as lost. Its server may be behind."""

_POLL_S: Final = 0.2

_CONFIRM_S: Final = 5.0
"""How long a start waits for the current state of the replicas that seem older."""


def check_folder(folder: Path, services: Sequence[Service]) -> list[str]:
    """Raise Damaged if a service's data has vanished, or if only a part of it is from an older copy.

    Return those of the `services` that start empty, because the operator has accepted that.
    """
    lost, missed = lost_services(folder), missed_starts(folder)
    for service in services:
        names = {each.name for each in service.together()}
        older = ", ".join(log_name(*place) for place in older_among(missed, names))
        if missing := next((name for name in _irreplaceable(service) if name in lost), None):
            _refuse(f"{missing} has run in {folder}, but its log is missing.", "start without its data")
        elif older:
            problem = f"The data of {older} is older than the other partitions: it is from before the last start."
            _refuse(problem, "go on without the later writes")
        elif any(count for (name, _), count in missed.items() if name in names):
            LOG.warning("The data of %s is a copy from before its last start in %s.", service.name, folder)
    return [each.name for each in services if each.name in lost]


def _irreplaceable(service: Service) -> list[str]:
    """Return the names of a service and of the companions that other logs can't rebuild."""
    return [each.name for each in service.together() if each is service or not MAY_BEGIN_EMPTY.of(each)]


async def check_names(engine: Engine, services: Sequence[Service]) -> None:
    """Raise Rejected if a node's folder has data, but none of these services: one of them may have been renamed."""
    served = {each.name for service in services for each in service.together()}
    folder: Path | None = getattr(engine, "folder", None)
    if isinstance(engine, SqliteEngine):
        stored = {name for name, _ in partitions_in(engine.folder)}
        if not lost_services(engine.folder).isdisjoint(served):
            return
    elif isinstance(engine, InspectableEngine) and folder is not None:
        stored = {each.parts[-3] for each in folder.glob(f"*/[0-9]*/{_WRITTEN}")}
        # Other nodes may have all replicas of these services.
        if stored.isdisjoint(served) and stored and any([await engine.has_records(name, 0) for name in served]):
            return
    else:
        return
    if stored and stored.isdisjoint(served):
        raise Rejected(
            f"{folder} has the data of {', '.join(sorted(stored))}, and {services[0].name} would start empty beside "
            "it. If you have renamed it, restore its name, since the data is stored under that. For a new app or "
            "service, use another folder, or serve both together once."
        )


async def check_shared_logs(engine: InspectableEngine, services: Sequence[Service], roster: Roster) -> list[str]:
    """Raise Damaged if a service has run in this cluster or on this node, but its first log is empty.

    Return those of the `services` that start empty, because the operator has accepted that.
    """
    folder, lost = getattr(engine, "folder", None), set()
    for name in dict.fromkeys(name for service in services for name in _irreplaceable(service)):
        has_run_here = folder is not None and any(folder.glob(f"{name}/[0-9]*/{_WRITTEN}"))
        # An emptied node lists a new service without opening its logs.
        has_run = has_run_here or any(name in each.services and not each.is_emptied for each in roster.values())
        if has_run and not await _becomes_true(partial(engine.has_records, name, 0)):
            problem = f"{name} has run in this cluster, but its log is missing."
            _refuse(f"{problem} Check the engine's URL.", "start without its data")
            lost.add(name)
    return [each.name for each in services if each.name in lost]


async def check_position(record: DataRecord, service: str, number: int, log: Log) -> None:
    """Raise Damaged if a shared log ends before the position that it had at an earlier start."""
    stamp = record.services[service].positions.get(number, START) if service in record.services else START

    async def reaches_stamp() -> bool:
        return stamp == START or await log.last() >= stamp

    if not await _becomes_true(reaches_stamp):
        problem = f"The data of {log_name(service, number)} is from before the last start, at position {stamp}."
        _refuse(problem, "go on without the later writes")


async def stamp_positions(register: IdentityRegister, replicas: Collection[LocalPartition]) -> None:
    """Store the replicas' positions in the engine, unless that is full."""

    def stamped(record: DataRecord) -> DataRecord:
        positions = {name: dict(each.positions) for name, each in record.services.items()}
        for replica in replicas:
            service, number = replica.identity.service, replica.identity.partition
            positions.setdefault(service, {})[number] = replica.partition.applied.position
        services = {name: replace(each, positions=positions[name]) for name, each in record.services.items()}
        return replace(record, services=services)

    with suppress(NotAccepted, OutcomeUnknown):
        await update_record(register, stamped)


async def _becomes_true(check: Callable[[], Awaitable[bool]]) -> bool:
    now_s = asyncio.get_running_loop().time
    ends_s = now_s() + _BEHIND_S
    while not await check():
        if now_s() >= ends_s:
            return False
        await asyncio.sleep(_POLL_S)
    return True


def stamp_shared_logs(engine: InspectableEngine, replicas: Iterable[LocalPartition]) -> None:
    """Note in the node's folder which logs have records, unless the disk is full."""
    if (folder := getattr(engine, "folder", None)) is not None:
        for each in replicas:
            if each.partition.applied.position > START:
                with suppress(OSError):
                    (replica_folder(folder, each.identity.service, each.identity.partition) / _WRITTEN).touch()


async def check_shared_messages(replicas: Mapping[str, LocalPartition]) -> None:
    """Raise Damaged if a running replica of a shared log has forgotten messages that another remembers.

    A replica may only be behind. So its counts after a Strong read are compared with the others' from before that
    read. If its leader doesn't answer, nothing is proved.
    """
    before = {log: each.partition.mailbox.counts() for log, each in replicas.items() if not each.partition.only_shows}
    ends_s = asyncio.get_running_loop().time() + _CONFIRM_S
    for log in dict(forgotten_messages(before)):
        suspect = replicas[log]
        partition = suspect.partition
        try:
            async with asyncio.timeout_at(ends_s):
                await suspect.read_snapshot(lambda *_: None, level=STRONG)
        except RopewalkError, TimeoutError:
            continue
        if suspect.partition is partition:
            counts = {**before, log: partition.mailbox.counts()}
            if evidence := dict(forgotten_messages(counts)).get(log):
                _refuse_older(log, evidence)


def check_messages(counts: Mapping[str, MailCounts]) -> None:
    """Raise Damaged if a partition has forgotten messages that another remembers."""
    if (first := next(forgotten_messages(counts), None)) is not None:
        _refuse_older(*first)


def forgotten_messages(counts: Mapping[str, MailCounts]) -> Iterator[tuple[str, str]]:
    """Yield each log that is older than another, with the evidence."""
    for log, mail in counts.items():
        for sender, accepted in mail.accepted.items():
            if sender in counts and (sent := counts[sender].sent.get(log, 0)) < accepted:
                yield sender, f"it has sent {sent} messages to {log}, which has received {accepted}"
        for receiver, settled in mail.settled.items():
            if receiver in counts and (accepted := counts[receiver].accepted.get(log, 0)) < settled:
                yield receiver, f"it has received {accepted} messages from {log}, which has delivered {settled}"


def _refuse_older(log: str, evidence: str) -> None:
    problem = f"The data of {log} is older than the other partitions: {evidence}."
    _refuse(problem, "start anyway, although new messages between them will be lost or stuck")


def accepts_loss() -> bool:
    """Return True if the operator lets this process start on data that has lost writes."""
    return os.environ.get(_ACCEPT) == "1"


def _refuse(problem: str, alternative: str) -> None:
    if not accepts_loss():
        raise Damaged(f"{problem} Restore all data from one backup. To {alternative}, set {_ACCEPT}=1.")
    LOG.warning("%s Starting, since %s is set.", problem, _ACCEPT)
