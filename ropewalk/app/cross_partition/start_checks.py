"""The check of code against the rows and enqueued commands that are in transit between partitions and apps.

Checked by: tests/app/partitions/test_deploys.py, tests/app/test_connected.py
"""

import logging
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import cast

import msgspec

from ropewalk.app.deploys import deploy_checks
from ropewalk.app.machine import AppMachine
from ropewalk.app.partitions.participant import write_commit
from ropewalk.app.partitions.query_view import commits_after
from ropewalk.app.store.overlay import Overlay
from ropewalk.app.transactions import queue
from ropewalk.app.transactions.inbox import INBOX_TAG, inbox_row
from ropewalk.app.transactions.relays import relayed
from ropewalk.core.chain import START
from ropewalk.core.machine import Batch, Message, Received
from ropewalk.core.partition import Partition
from ropewalk.core.partitioning import PartitionId
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.runtime.partition.recovery import recover
from ropewalk.runtime.partition_count import has_records
from ropewalk.runtime.service import Service
from ropewalk.storage.engine import Engine
from ropewalk.storage.roster import PlacingEngine

LOG = logging.getLogger("ropewalk")


async def partitions_of_senders(
    machines: Sequence[AppMachine], others: Sequence[Service], running: Sequence[Partition], engine: Engine
) -> list[Partition]:
    """Return the partitions of the other apps on a node, if their outboxes may have calls that no longer fit."""
    if not others or not any(deploy_checks.changed_functions(each.schema, each.code) for each in machines):
        return []
    return await partitions_of_apps(machines[0].name, others, running, engine)


async def partitions_of_apps(
    name: str, others: Sequence[Service], running: Sequence[Partition], engine: Engine
) -> list[Partition]:
    """Return the partitions of other apps for the start check of the app `name`."""
    senders: list[Partition] = []
    for service in others:
        senders += (started := [each for each in running if each.machine.name == service.name])
        # In a cluster, opening a partition would give this node a replica of it.
        if not started and not isinstance(engine, PlacingEngine):
            try:
                senders += await _private_copies(service, engine)
            except RopewalkError as error:
                # If this lasts, the app's own recovery reports it.
                LOG.warning("%s can't check the calls that wait in %s: %s", name, service.name, error)
    return senders


async def _private_copies(service: Service, engine: Engine) -> list[Partition]:
    copies: list[Partition] = []
    while await has_records(engine, service.name, len(copies)):
        place = PartitionId(service.name, len(copies), service.partitions)
        storage = await engine.open(service.name, place.partition)
        copies.append(Partition(service.machine(storage.shelf, place)))
        await recover(copies[-1], storage, place)
    return copies


def check_in_transit(machines: Sequence[AppMachine], senders: Sequence[Partition] = ()) -> None:
    """Raise Rejected if a partition would refuse its code after all messages from the others had arrived."""
    for owner in machines:
        store, name = Overlay(owner.store), owner.place.log_name
        for home in machines:
            accepted = owner.mailbox.taken_in(home.place.log_name)
            for commit in commits_after(home.mailbox, name, accepted) or ():
                write_commit(store, commit, {})
            for letter in home.mailbox.letters(name, after=accepted, count_max=2**31, bytes_max=2**62)[1]:
                with suppress(msgspec.DecodeError):
                    transfer = queue.TRANSFERS.decode(letter.command)
                    store.writes[transfer.key] = transfer.value
        arriving = Batch(START, 0, (), [each for sender in senders for each in _entries_for(owner, sender)])
        for index in range(len(arriving.messages)):
            row = inbox_row(arriving, index)
            store.writes[row.key] = row.value
        if store.writes and (found := deploy_checks.problems(owner.schema, owner.code, store, owner.place)):
            raise Rejected(f"{owner.name} can't start on its stored data. Nothing was changed. {' '.join(found)}")


def _entries_for(owner: AppMachine, sender: Partition) -> Iterator[Received]:
    name, source = owner.place.log_name, cast(AppMachine, sender.machine).place.log_name
    for to in sender.mailbox.receivers():
        accepted = owner.mailbox.taken_in(source) if to == name else 0
        for letter in sender.mailbox.letters(to, after=accepted, count_max=2**31, bytes_max=2**62)[1]:
            message = relayed(letter.command) or Message(to, letter.command)
            if message.to == name and message.command.startswith(INBOX_TAG):
                yield Received(source, message.command)
