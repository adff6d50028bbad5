"""Queries about events, items and shipments.

A search scans events in capture order: those of the requested ids or items, or else all, as for a pattern. Each step
examines a bounded number of them, and the next step continues from there.

Checked by: tests/systems/logistics/shipments/test_queries.py
"""

from collections.abc import Collection, Iterable

from ropewalk.core import keys_after
from ropewalk.systems.logistics.shipments.epcis.patterns import EpcFilter
from ropewalk.systems.logistics.shipments.limits import LOOKED_AT_MAX, PAGE_BYTES_MAX
from ropewalk.systems.logistics.shipments.machine import said_by, standing_of
from ropewalk.systems.logistics.shipments.messages import (
    FindEvents,
    Found,
    GetJob,
    GetShipment,
    GetStatus,
    IsUpgraded,
    ListShipments,
    Query,
    Row,
    ShipmentRow,
)
from ropewalk.systems.logistics.shipments.notations import merged_item, notations_of
from ropewalk.systems.logistics.shipments.state import (
    UPGRADE,
    Ended,
    Event,
    Known,
    Planned,
    Upgrade,
    Values,
    key_of_event,
    key_of_id,
    key_of_job,
    key_of_shipment,
    last_of,
)
from ropewalk.systems.logistics.shipments.timelines import Timelines


def answer(state: Values, query: Query) -> object:
    """Run one query. Return None if its subject does not exist."""
    match query:
        case GetJob(id_):
            ended = state.get(key_of_job(id_))
            return ended.job if isinstance(ended, Ended) else None
        case GetShipment(id_):
            planned = state.get(key_of_shipment(id_))
            return planned.shipment if isinstance(planned, Planned) else None
        case ListShipments():
            return _shipments(state, query)
        case GetStatus(epc):
            item = Timelines(state.get).effective(epc)
            return standing_of(epc, item, state.get) if item.steps else None
        case IsUpgraded():
            return not last_of(state).event or state.get(UPGRADE) == Upgrade(None)
        case FindEvents():
            return _find(state, query)


def _shipments(state: Values, asked: ListShipments) -> list[ShipmentRow]:
    prefix = key_of_shipment("")
    keys = [
        key for key in keys_after(state, prefix + (asked.after or ""), limit=asked.limit) if key.startswith(prefix)
    ]
    shipments = {key.removeprefix(prefix): each.shipment for key in keys if isinstance(each := state[key], Planned)}
    return [ShipmentRow(id_, each.device, each.to, len(each.epcs), each.stop) for id_, each in shipments.items()]


def _find(state: Values, asked: FindEvents) -> Found:
    rows: list[Row] = []
    size = 0
    epcs = EpcFilter(asked.epcs)
    for looked_at, number in enumerate(_numbers(state, asked, () if epcs.prefixes else epcs.uris)):
        if len(rows) >= asked.limit or size >= PAGE_BYTES_MAX or looked_at >= LOOKED_AT_MAX:
            return Found(rows, number - 1)
        event = state[key_of_event(number)]
        if isinstance(event, Event) and _fits(event, asked):
            size += len(event.json)
            if not epcs.prefixes or _lists_any(state, event, epcs):
                rows.append(Row(number, event.captured_ns, event.json))
    return Found(rows, None)


def _lists_any(state: Values, event: Event, epcs: EpcFilter) -> bool:
    return any(epcs.matches(each) for epc in said_by(event.json).listed for each in notations_of(state.get, epc))


def _numbers(state: Values, asked: FindEvents, epcs: Collection[str]) -> Iterable[int]:
    """Return the numbers of the candidate events, in order. If there are `epcs`, each event lists one of them."""
    if not asked.ids and not epcs:
        return range(asked.after + 1, last_of(state).event + 1)
    named: set[int] = set()
    for id_ in asked.ids:
        known = state.get(key_of_id(id_))
        if isinstance(known, Known):
            named |= {known.event, known.declaration}
    about: set[int] = set()
    for epc in epcs:
        about.update(merged_item(state.get, notations_of(state.get, epc)).events)
    both = named & about if asked.ids and epcs else named | about
    return sorted([number for number in both if number > asked.after])


def _fits(event: Event, asked: FindEvents) -> bool:
    return (
        (not asked.kinds or event.kind in asked.kinds)
        and (not asked.steps or event.step in asked.steps)
        and (asked.from_us is None or event.time_us >= asked.from_us)
        and (asked.until_us is None or event.time_us < asked.until_us)
    )
