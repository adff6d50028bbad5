"""A starting node's announcement of its new handlers, so that an older leader keeps their events for it.

An announcement is a mark in partition 0, which a follower can store. It binds the releases that were deployed before
it. Their leaders enqueue its events, which stay parked until code with that handler leads. So do the messages of a
Kafka topic's new kinds.

Promise:    the keys of these marks are stored.
Not given:  that if no leader answers at the start.
Checked by: tests/app/node/background/test_announced_handlers.py, tests/events/kafka/test_announced_kinds.py
"""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final, cast

import msgspec

from ropewalk.app.callables.calls.contracts import listed_in
from ropewalk.app.callables.calls.event_handlers import AnnouncedHandler, handler_contracts, is_deployed_by
from ropewalk.app.callables.calls.topic_handlers import ANY_KIND, AnnouncedKind, form_of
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
_KIND: Final = "topic kind"
"""The same for an `AnnouncedKind`."""
_SENDERS: Final = (f'{MARKS}["{_HANDLER}",', f'{MARKS}["{_KIND}",')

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
        if code.topic_handlers:
            await _announce_kinds(code, inbox, deployed)
    except NotAccepted, OutcomeUnknown:
        return False
    return True


async def _announce_kinds(code: Registry, inbox: PartitionHandle, deployed: _Deployed) -> None:
    """Announce the kinds that the leader skips in its topics. No stored contract lists a topic's kinds."""
    taken = await _TOPIC_KINDS.of(inbox, None, on_leader=True)
    new = [
        AnnouncedKind(alias, kind, form_of(handler), deployed.releases[-1])
        for alias, source in code.topics.items()
        for kind, handler in source.handlers.items()
        if alias in taken and {kind, ANY_KIND}.isdisjoint(taken[alias])
    ]
    marks: Marks = {(_KIND, msgspec.json.encode(each).decode()): max(deployed.time_ns, 1) for each in new}
    await store_marks(inbox, Positions({}), marks)


async def announced_handlers(code: Registry, inbox: PartitionHandle, source: str) -> Mapping[str, AnnouncedHandler]:
    """Return the latest announced handler that binds this code, for each kind of a source. Raises NotAccepted."""
    handlers = [msgspec.json.decode(each, type=AnnouncedHandler) for each in await _announced(inbox, _HANDLER)]
    return {
        kind: each
        for each in handlers
        if is_deployed_by(code, each.after)
        for name, kind in each.contract.events
        if name == source
    }


async def announced_kinds(code: Registry, inbox: PartitionHandle) -> list[AnnouncedKind]:
    """Return the announced kinds of topics that bind this code, the latest last. Raises NotAccepted."""
    kinds = [msgspec.json.decode(each, type=AnnouncedKind) for each in await _announced(inbox, _KIND)]
    return [each for each in kinds if is_deployed_by(code, each.after)]


async def _announced(inbox: PartitionHandle, name: str) -> list[str]:
    """Return the JSON of the marks with a name, the latest last."""
    marks = Positions(await _ANNOUNCEMENTS.of(inbox, None)).marks
    return [key[1] for key in sorted(marks, key=marks.__getitem__) if key[0] == name]


async def _topic_kinds(replica: LocalPartition, _: None) -> dict[str, list[str]]:
    return {
        alias: [*each.handlers] for alias, each in cast(AppMachine, replica.partition.machine).code.topics.items()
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
_TOPIC_KINDS: Final = Inspection("app.topic_kinds", _topic_kinds, question=None, result=dict[str, list[str]])
