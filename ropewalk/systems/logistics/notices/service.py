"""The notices stage: the public events of the other stages, for subscribers of logistics and for `/webhooks`.

It republishes those events in its own log, so neither a slow receiver nor this stage delays another stage. Internal
events between stages are not sent.

Checked by: tests/systems/logistics/notices/test_service.py
"""

from collections.abc import Mapping
from operator import attrgetter
from typing import Final

from ropewalk import Applied, Entry, Publish, Service
from ropewalk.events import ReceivedEvent
from ropewalk.events.webhooks import with_webhooks
from ropewalk.systems.logistics.arrivals.messages import ARRIVAL, ETA, WITHDRAWN
from ropewalk.systems.logistics.arrivals.service import NAME as ARRIVALS
from ropewalk.systems.logistics.places.machine import ENTERED, LEFT
from ropewalk.systems.logistics.places.service import NAME as PLACES
from ropewalk.systems.logistics.shipments.messages import STATUS
from ropewalk.systems.logistics.shipments.service import NAME as SHIPMENTS
from ropewalk.systems.logistics.stages import Stage, with_fixed_partitions
from ropewalk.systems.logistics.tracks.messages import ALARM

NAME: Final = "notices"

_PUBLIC_FROM: Final = {ENTERED: 1, LEFT: 1, STATUS: 1, ARRIVAL: 1, WITHDRAWN: 2, ETA: 3, ALARM: 4}
"""The version of the rules from which each kind of event is passed on."""

TOLD: Final = frozenset(_PUBLIC_FROM)
"""The kinds of public events. A webhook gets `ETA` only if it names that kind."""

_VERSION: Final = 4


def _apply(_: Mapping[str, None], entry: Entry[ReceivedEvent]) -> Applied[None]:
    heard = entry.command
    is_public = heard.kind in TOLD and entry.version >= _PUBLIC_FROM[heard.kind]
    return Applied(None, effects=[Publish(heard.kind, heard.subject, heard.data)] if is_public else ())


def notices_with(partitions: int) -> Stage:
    """Return the notices stage. The events of one subject stay in one partition."""
    feed = Service.keyed(
        NAME,
        commands=ReceivedEvent,
        messages=ReceivedEvent,
        value=None,
        apply=_apply,
        key=attrgetter("subject"),
        partitions=partitions,
        version=_VERSION,
    )
    service = with_webhooks(with_fixed_partitions(feed), kinds=TOLD, internal={ETA})
    return Stage(service, service.operations, hears=(PLACES, SHIPMENTS, ARRIVALS))


NOTICES: Final = notices_with(1)
