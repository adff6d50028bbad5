"""A starting node's announcement of its new handlers, so that an older leader keeps their events for it.

An announcement is a mark in partition 0, which a follower can store. It binds the releases that were deployed before
it. Their leaders enqueue its events, which stay parked until code with that handler leads.

Promise:    the keys of these marks are stored.
Not given:  that for a leader of release 0.9.0, or if no leader answers at the start.
Checked by: tests/app/test_announced_handlers.py
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final, cast

import msgspec

from ropewalk.app.callables.calls.contracts import listed_in
from ropewalk.app.callables.calls.event_handlers import AnnouncedHandler, handler_contracts, is_deployed_by
from ropewalk.app.callables.registry import Registry
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.mailbox import MARKS
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.events.positions import Marks, Positions, store_marks
from ropewalk.runtime.calls.inspections import Inspection
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.partition.local import LocalPartition
from ropewalk.runtime.service.handles import PartitionHandle

LOG: Final = logging.getLogger("ropewalk")

_HANDLER: Final = "handler"
"""The mark of an `AnnouncedHandler`, with its JSON. Its number is the time of the record before it."""
_SENDERS: Final = f'{MARKS}["{_HANDLER}",'

_PATIENCE_S: Final = 5.0
_PAUSE_S: Final = 0.1


class _Deployed(msgspec.Struct, frozen=True):
    """Partition 0's releases in order, the sources and kinds of each stored handler, and its time."""

    releases: list[bytes]
    events: dict[str, list[tuple[str, str]]]
    time_ns: int


async def announce_handlers(code: Registry, node: Node) -> None:
    """Announce the handlers for new kinds, unless this release has led. It gives up if no leader answers."""
    try:
        async with asyncio.timeout(_PATIENCE_S):
            while not await _try_to_announce(code, node.partitions[0]):
                await asyncio.sleep(_PAUSE_S)
    except TimeoutError:
        LOG.warning(
            "%s found no leader to announce its new handlers to. An older one may skip their events.", node.name
        )


async def _try_to_announce(code: Registry, inbox: PartitionHandle) -> bool:
    try:
        deployed = await _DEPLOYED.of(inbox, None)
        if not deployed.releases or code.release in deployed.releases:
            return True
        new = [
            AnnouncedHandler(name, contract, deployed.releases[-1])
            for name, contract in handler_contracts(code).items()
            if not {*contract.events} <= {*deployed.events.get(name, ())}
        ]
        marks: Marks = {(_HANDLER, msgspec.json.encode(each).decode()): max(deployed.time_ns, 1) for each in new}
        await store_marks(inbox, Positions({}), marks)
    except (NotAccepted, OutcomeUnknown):
        return False
    return True


async def announced_handlers(code: Registry, inbox: PartitionHandle, source: str) -> Mapping[str, AnnouncedHandler]:
    """Return the latest announced handler that binds this code, for each kind of a source. Raises NotAccepted."""
    marks = Positions(await _ANNOUNCEMENTS.of(inbox, None)).marks
    handlers = [msgspec.json.decode(key[1], type=AnnouncedHandler) for key in sorted(marks, key=marks.__getitem__)]
    return {
        kind: each
        for each in handlers
        if is_deployed_by(code, each.after)
        for name, kind in each.contract.events
        if name == source
    }


async def _deployed(replica: LocalPartition, _: None) -> _Deployed:
    schema = cast(AppMachine, replica.partition.machine).schema
    handlers = {name: each[-1].handler for name, each in listed_in(schema.contracts).items()}
    events = {name: each.events for name, each in handlers.items() if each}
    return _Deployed(schema.releases, events, replica.partition.time_ns)


async def _announcements(replica: LocalPartition, _: None) -> dict[str, int]:
    accepted = replica.partition.mailbox.counts().accepted
    return {sender: number for sender, number in accepted.items() if sender.startswith(_SENDERS)}


_DEPLOYED: Final = Inspection("app.deployed_handlers", _deployed, question=None, result=_Deployed)
_ANNOUNCEMENTS: Final = Inspection("app.announced_handlers", _announcements, question=None, result=dict[str, int])
