"""Selection of the events for an endpoint: those that match its kinds and subject, and have not failed.

A failed event is waiting or dead-lettered, and is retried from there.

Checked by: tests/events/webhooks/test_routes.py, test_deliveries.py
"""

import asyncio
from collections.abc import Mapping, Set

from ropewalk.core.event_feed import NumberedEvent
from ropewalk.events.cloudevents import Origin, seeded_id
from ropewalk.events.webhooks.messages import State
from ropewalk.runtime.service.handles import ServiceHandle


class EventFilter:
    """The event filter of one endpoint.

    Events of `internal` kinds go only to endpoints that name their kind.
    """

    def __init__(self, state: State, internal: Set[str]) -> None:
        self._endpoint = state.endpoint
        self._unasked = internal - {*state.endpoint.kinds}
        self._failed = {each.event_id for each in (*state.progress.waiting, *state.progress.dead)}

    def takes(self, log_name: str, numbered: NumberedEvent) -> bool:
        """Return True if an event of a log is for the endpoint."""
        event = numbered.event
        if not self._endpoint.takes(event.kind, event.subject) or event.kind in self._unasked:
            return False
        if not self._failed:
            return True
        return self._failed.isdisjoint(
            origin_of(log_name, numbered, is_seeded=each).event_id for each in (False, True)
        )


def origin_of(log_name: str, numbered: NumberedEvent, *, is_seeded: bool) -> Origin:
    """Return an event's origin. With `is_seeded`, it has the id that a restore repeats, if there is one."""
    id_ = seeded_id(log_name.rpartition("/")[0], numbered.event) if is_seeded else ""
    return Origin(log_name, numbered.number, numbered.time_ns, id_)


async def count_behind(followed: ServiceHandle, state: State, after: Mapping[str, int], internal: Set[str]) -> int:
    """Count the events that an endpoint would get after the numbers in `after`, which are given by log.

    Raises Rejected if some of them are no longer retained.
    """
    choice, count = EventFilter(state, internal), 0
    for partition in followed.partitions:
        log_name = partition.log_name
        last = (await partition.read_events(None)).last
        number = after.get(log_name, last)
        while number < last and (events := (await partition.read_events(number)).events):
            count += sum(choice.takes(log_name, each) for each in events)
            number = events[-1].number
            # There may be a whole feed of them, and others are to be served meanwhile.
            await asyncio.sleep(0)
    return count
