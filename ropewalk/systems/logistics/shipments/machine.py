"""The shipments machine: partners' events, each item's status, and shipments with their destinations.

    Capture ──► each event is new, a duplicate, or an error declaration that withdraws the event with its id
            ──► an event that reuses a different event's id fails the whole document

An item's status comes from the newest event about it or its container, by event time: see `timelines`. So it does not
depend on the order in which events arrive, or on duplicates.

Version 2 follows aggregations and `void_shipping`. Version 3 merges an item's `notations`, and knows returns.
Version 4 stores a shipment's stop, and publishes when it leaves a device. Version 5 knows `exceptions`.
Version 6 ends exceptions, and has the status `ended`.

Pure:       no I/O, clock or randomness.
Promise:    the events of a document are captured together or not at all; a withdrawn event stays withdrawn.
Checked by: tests/systems/logistics/shipments/test_machine.py
"""

from bisect import insort
from collections import deque
from collections.abc import Iterable
from collections.abc import Set as AbstractSet
from functools import cache
from itertools import islice
from typing import Any, Final, cast

import msgspec

from ropewalk import Applied, At, Entry, Publish
from ropewalk.core import Effect, Refused, items_with_prefix
from ropewalk.systems.logistics.shipments import messages
from ropewalk.systems.logistics.shipments.epcis.documents import EVENTS
from ropewalk.systems.logistics.shipments.epcis.timestamps import text_of, time_us
from ropewalk.systems.logistics.shipments.epcis.vocabulary import DISPOSITIONS, STEPS
from ropewalk.systems.logistics.shipments.exceptions import (
    GIVEN_BY,
    RECEIVED_ELSEWHERE,
    circumstances_of,
    stored_circumstances,
)
from ropewalk.systems.logistics.shipments.limits import (
    CONTENTS_MAX,
    EPC_EVENTS_MAX,
    JOB_KEPT_S,
    NOTATIONS_MAX,
    UPKEEP_ROWS,
)
from ropewalk.systems.logistics.shipments.notations import Get, indexed, notations_of
from ropewalk.systems.logistics.shipments.state import (
    ELSEWHERE,
    EXCEPTION,
    LAST,
    RANKS,
    RETURNED,
    UPGRADE,
    VOID,
    Change,
    Ended,
    Event,
    Item,
    Known,
    Last,
    Link,
    Nesting,
    Planned,
    Step,
    Upgrade,
    Value,
    Values,
    key_of_event,
    key_of_id,
    key_of_item,
    key_of_job,
    key_of_nesting,
    key_of_shipment,
    last_of,
)
from ropewalk.systems.logistics.shipments.timelines import Timelines

VERSION: Final = 6

_MERGES_NOTATIONS: Final = 3
_HAS_ROUNDS: Final = 4
_HAS_EXCEPTIONS: Final = 5
_ENDS_EXCEPTIONS: Final = 6
_S: Final = 10**9
_DAY_NS: Final = 86_400 * _S

_DELIVERED: Final = RANKS.index(messages.Status.DELIVERED)


def apply(state: Values, entry: Entry[messages.Command | messages.Message]) -> Applied[Value]:
    """Apply one command."""
    match entry.command:
        case messages.Capture(events):
            return _capture(state, events, entry.time_ns, entry.version)
        case messages.PutShipment(id_, shipment):
            return _put(state, id_, shipment, entry.time_ns, entry.version)
        case messages.DeleteShipment(id_):
            stored = state.get(key_of_shipment(id_))
            if not isinstance(stored, Planned):
                return Applied(Refused("unknown_shipment", f"There is no shipment {id_!r}."))
            effects = (*_unloaded(id_, stored, entry.version), Publish(messages.DELETED, id_))
            return Applied(None, {key_of_shipment(id_): None}, effects)
        case messages.ForgetJob(id_):
            return Applied(None, {key_of_job(id_): None})
        case messages.UpgradeItems():
            return Applied(None, _Capturing(state, last_of(state), entry.time_ns, entry.version).upgraded(state))
        case messages.ExpireShipments(ids, days):
            return _expire(state, ids, entry.time_ns, days, entry.version)


def _put(state: Values, id_: str, shipment: messages.Shipment, now_ns: int, version: int) -> Applied[Value]:
    if version < _HAS_ROUNDS:
        shipment = msgspec.structs.replace(shipment, stop=msgspec.UNSET)
    planned = Planned(shipment, now_ns)
    if version < _MERGES_NOTATIONS:
        planned = Planned(shipment := msgspec.structs.replace(shipment, departs=msgspec.UNSET))
    events = [Publish(messages.PLANNED, id_, shipment)]
    stored = state.get(key_of_shipment(id_))
    if isinstance(stored, Planned):
        if stored.shipment == shipment:
            return Applied(None)
        if stored.shipment.device != shipment.device:
            events = _unloaded(id_, stored, version) + events
    return Applied(None, {key_of_shipment(id_): planned}, events)


def _unloaded(id_: str, stored: Planned, version: int) -> list[Publish]:
    if version < _HAS_ROUNDS:
        return []
    return [Publish(messages.UNLOADED, id_, {"device": stored.shipment.device})]


def _expire(state: Values, ids: Iterable[str], now_ns: int, days: int, version: int) -> Applied[Value]:
    """Delete expired shipments. One that an earlier version stored has no time, and begins its period now."""
    writes: dict[str, Value | None] = {}
    events = []
    for id_ in ids:
        if not isinstance(planned := state.get(key := key_of_shipment(id_)), Planned):
            continue
        if planned.changed_ns is msgspec.UNSET:
            writes[key] = Planned(planned.shipment, now_ns)
        elif planned.changed_ns < now_ns - days * _DAY_NS:
            writes[key] = None
            events += [*_unloaded(id_, planned, version), Publish(messages.DELETED, id_)]
    return Applied(None, writes, events)


def standing_of(epc: str, item: Item, get: Get) -> messages.Standing:
    """Return the status of an item, as `Timelines.effective` returns it."""
    if not item.steps:
        return messages.Standing(epc, None, None, None)
    newest = item.steps[-1]
    return messages.Standing(epc, newest.status, text_of(newest.time_us), newest.event, _disposition(newest, get))


def _disposition(step: Step, get: Get) -> str | msgspec.UnsetType:
    if step.rank != EXCEPTION:
        return RECEIVED_ELSEWHERE if step.rank == ELSEWHERE else msgspec.UNSET
    return stored_circumstances(get, step.event).condition


class Said(msgspec.Struct, frozen=True, rename="camel"):
    """The fields of an EPCIS event that identify its type, time, business step and items."""

    type: str
    event_time: str
    biz_step: str = ""
    disposition: Any = None
    action: Any = None
    child_quantity_list: Any = None
    error_declaration: dict[str, Any] | None = None
    parent: str = msgspec.field(default="", name="parentID")
    epcs: tuple[str, ...] = msgspec.field(default=(), name="epcList")
    children: tuple[str, ...] = msgspec.field(default=(), name="childEPCs")
    outputs: tuple[str, ...] = msgspec.field(default=(), name="outputEPCList")

    @property
    def step(self) -> str:
        """The business step as a bare CBV term, or else its URI."""
        return STEPS.word_of(self.biz_step)

    @property
    def listed(self) -> AbstractSet[str]:
        """The EPCs that an EPCIS `MATCH_epc` query matches in this event."""
        return {*self.epcs, *self.children}

    @property
    def change(self) -> Change | None:
        """What the event does to the contents of its parent, if anything (EPCIS 2.0, 7.4.3)."""
        if self.type != "AggregationEvent" or not self.parent:
            return None
        if self.children:
            return Change.REMOVED if self.action == "DELETE" else Change.ADDED
        return Change.EMPTIED if self.action == "DELETE" and not self.child_quantity_list else None

    def items(self) -> Iterable[str]:
        """Return each EPC that the event is about, except the inputs that a transformation consumes."""
        return dict.fromkeys([epc for epc in (self.parent, *self.epcs, *self.children, *self.outputs) if epc])


class _Extension(msgspec.Struct, frozen=True, rename="camel"):
    """The standard fields that a custom event type has too."""

    type: str
    event_time: str
    error_declaration: dict[str, Any] | None = None


def said_by(event: bytes) -> Said:
    """Parse a valid event's JSON. A custom event type yields no EPCs, since those fields may hold anything."""
    extension = msgspec.json.decode(event, type=_Extension)
    if extension.type in EVENTS:
        return msgspec.json.decode(event, type=Said)
    return Said(extension.type, extension.event_time, error_declaration=extension.error_declaration)


def _capture(state: Values, events: Iterable[messages.Written], now_ns: int, version: int) -> Applied[Value]:
    last = last_of(state)
    capturing = _Capturing(state, last, now_ns, version)
    errors = [error for event in events if (error := capturing.add(event))]
    news = [] if errors else capturing.news()
    if news is None:
        errors = [f"The containers in this document hold more than {CONTENTS_MAX} items. Capture fewer at a time."]
    number = capturing.last.job + 1
    job = messages.Job(str(number), now_ns, tuple(errors))
    forget = At(now_ns + JOB_KEPT_S * _S, messages.ForgetJob(job.id))
    if errors or news is None:
        return Applied(job, {LAST: Last(last.event, number), key_of_job(job.id): Ended(job)}, (forget,))
    writes = {**capturing.writes, LAST: Last(capturing.last.event, number), key_of_job(job.id): Ended(job)}
    if version >= _MERGES_NOTATIONS and not last.event:
        writes[UPGRADE] = Upgrade(None)
    return Applied(job, writes, (forget, *news))


class _Capturing:
    """The pending changes of one capture."""

    def __init__(self, state: Values, last: Last, now_ns: int, version: int) -> None:
        self.last = last
        self.writes: dict[str, Value] = {}
        self._stored = cache(state.get)
        self._now_ns = now_ns
        self._version = version
        self._named: dict[str, None] = {}
        self._emptied_us: dict[str, int] = {}

    def add(self, written: messages.Written) -> str:
        """Add an event. Return an error message, or an empty string on success."""
        found = self._get(key_of_id(written.id))
        known = found if isinstance(found, Known) else Known(written.hash)
        if known.hash != written.hash:
            return f"The id {written.id} belongs to an event with other content."
        said = said_by(written.event)
        is_declaration = said.error_declaration is not None
        if known.declaration if is_declaration else known.event:
            return ""
        number = self.last.event + 1
        self.last = Last(number, self.last.job)
        us = time_us(said.event_time)
        self.writes[key_of_event(number)] = Event(written.id, said.type, said.step, us, self._now_ns, written.event)
        field = "declaration" if is_declaration else "event"
        self.writes[key_of_id(written.id)] = msgspec.structs.replace(known, **{field: number})
        counts = not is_declaration and not known.declaration
        withdrawn = written.id if is_declaration else None
        rank = self._rank_with_exceptions(said, written.event) if counts else None
        step = None if rank is None else Step(us, rank, written.id)
        error = self._tell_items(said, number, step, withdrawn=withdrawn)
        if is_declaration and self._version >= _MERGES_NOTATIONS and (original := self._said(written.id)):
            # The event's steps and links are stored under its own notations.
            said = original
            for epc in said.items():
                item = self._item(epc)
                self.writes[key_of_item(epc)] = Item(item.events, _updated(item.steps, None, withdrawn))
                self._named[epc] = None
        if error or self._version < 2 or (change := said.change) is None:
            return error
        if change is Change.EMPTIED:
            self._emptied_us[said.parent] = min(us, self._emptied_us.get(said.parent, us))
        return self._link(said, Link(us, change, written.id, said.parent) if counts else None, withdrawn)

    def news(self) -> list[Effect] | None:
        """Return an event for each item whose status has changed, or None if containers hold too many items."""
        merges = self._version >= _MERGES_NOTATIONS
        before, after = (Timelines(get, merges_notations=merges) for get in (self._stored, self._get))
        announced: set[str] = set()
        news: list[Effect] = []
        pending, seen = deque(self._named), set(self._named)
        while pending:
            epc = pending.popleft()
            standing = standing_of(epc, after.effective(epc), self._get)
            earlier = standing_of(epc, before.effective(epc), self._stored)
            if (standing.status, standing.disposition) != (earlier.status, earlier.disposition):
                # Each partner waits for the notation that it has used.
                for each in after.notations(epc):
                    if each not in announced and self._get(key_of_item(each)):
                        announced.add(each)
                        news.append(Publish(messages.STATUS, each, msgspec.structs.replace(standing, epc=each)))
            if not (links := after.nesting(epc).contents):
                continue
            changed_us = [step.time_us for step, _ in {*before.timeline(epc)} ^ {*after.timeline(epc)}]
            if epc in self._emptied_us:
                changed_us.append(self._emptied_us[epc])
            if changed_us:
                children = [each for each in self._contents_since(links, min(changed_us)) if each not in seen]
                pending.extend(children)
                seen.update(children)
            if len(seen) - len(self._named) > CONTENTS_MAX:
                return None
        return news

    def upgraded(self, state: Values) -> dict[str, Value]:
        """Return the writes that index a page of stored items by notation, and mark their returns as such."""
        after = cast(Upgrade, state.get(UPGRADE, Upgrade(""))).after
        page = [] if after is None else [*islice(items_with_prefix(state, key_of_item(""), after=after), UPKEEP_ROWS)]
        rank_of = cache(lambda id_: (said := self._said(id_)) and self._rank_of(said))
        for key, item in cast("list[tuple[str, Item]]", page):
            self.writes |= indexed(self._get, key.removeprefix(key_of_item("")))
            steps = [
                Step(each.time_us, RETURNED, each.event)
                if each.rank == _DELIVERED and rank_of(each.event) == RETURNED
                else each
                for each in item.steps
            ]
            if tuple(steps) != item.steps:
                self.writes[key] = Item(item.events, tuple(sorted(steps)))
        return {**self.writes, UPGRADE: Upgrade(page[-1][0] if len(page) == UPKEEP_ROWS else None)}

    def _contents_since(self, links: tuple[Link, ...], since_us: int) -> Iterable[str]:
        """Return the items that may have been in a container at `since_us` or later."""
        emptied = [n for n, link in enumerate(links) if link.change is Change.EMPTIED and link.time_us < since_us]
        inside: dict[str, None] = {}
        for link in links[max(emptied, default=0) :]:
            if link.change is Change.ADDED:
                inside.update(dict.fromkeys(self._children_of(link)))
            elif link.time_us < since_us:
                for child in self._children_of(link):
                    inside.pop(child, None)
        return inside

    def _children_of(self, link: Link) -> tuple[str, ...]:
        return said.children if (said := self._said(link.event)) else ()

    def _said(self, id_: str) -> Said | None:
        known = self._get(key_of_id(id_))
        event = self._get(key_of_event(known.event)) if isinstance(known, Known) else None
        return said_by(event.json) if isinstance(event, Event) else None

    def _rank_with_exceptions(self, said: Said, event: bytes) -> int | None:
        rank = self._rank_of(said)
        if self._version < _HAS_EXCEPTIONS or said.type not in EVENTS or rank == VOID:
            return rank
        circumstances = circumstances_of(event)
        if self._version >= _ENDS_EXCEPTIONS:
            return circumstances.rank
        if circumstances.condition:
            return EXCEPTION
        return ELSEWHERE if rank == _DELIVERED and circumstances.is_elsewhere else rank

    def _rank_of(self, said: Said) -> int | None:
        step, is_return = said.step, DISPOSITIONS.word_of(said.disposition or "") == "returned"
        if is_return and GIVEN_BY.get(step) is messages.Status.DELIVERED and self._version >= _MERGES_NOTATIONS:
            return RETURNED
        if step == "void_shipping" and self._version >= 2:
            return VOID
        return RANKS.index(GIVEN_BY[step]) if step in GIVEN_BY else None

    def _link(self, said: Said, link: Link | None, withdrawn: str | None) -> str:
        """Record an aggregation event in its parent and children, or remove the `withdrawn` one.

        Return an error message, or an empty string on success.
        """
        parent = self._nesting(said.parent)
        if link is not None and len(parent.contents) >= EPC_EVENTS_MAX:
            return f"There are already {EPC_EVENTS_MAX} events about {said.parent}."
        self.writes[key_of_nesting(said.parent)] = Nesting(parent.parents, _updated(parent.contents, link, withdrawn))
        for epc in dict.fromkeys(said.children):
            child = self._nesting(epc)
            self.writes[key_of_nesting(epc)] = Nesting(_updated(child.parents, link, withdrawn), child.contents)
        return ""

    def _tell_items(self, said: Said, number: int, step: Step | None, *, withdrawn: str | None) -> str:
        """Record an event in each item that it is about, adding `step` or removing the step of the `withdrawn` event.

        Return an error message, or an empty string on success.
        """
        listed = said.listed
        for epc in said.items():
            item = self._item(epc)
            if max(len(item.events), len(item.steps)) >= EPC_EVENTS_MAX:
                return f"There are already {EPC_EVENTS_MAX} events about {epc}."
            if self._version >= _MERGES_NOTATIONS and (write := indexed(self._get, epc)):
                if len(notations_of(self._get, epc)) > NOTATIONS_MAX:
                    return f"{epc} has {NOTATIONS_MAX} notations already. Use one of them."
                self.writes |= write
            self._named[epc] = None
            events = (*item.events, number) if epc in listed else item.events
            self.writes[key_of_item(epc)] = Item(events, _updated(item.steps, step, withdrawn))
        return ""

    def _item(self, epc: str) -> Item:
        item = self._get(key_of_item(epc))
        return item if isinstance(item, Item) else Item()

    def _nesting(self, epc: str) -> Nesting:
        nesting = self._get(key_of_nesting(epc))
        return nesting if isinstance(nesting, Nesting) else Nesting()

    def _get(self, key: str) -> Value | None:
        return self.writes.get(key) or self._stored(key)


def _updated[T: (Step, Link)](before: tuple[T, ...], new: T | None, withdrawn: str | None) -> tuple[T, ...]:
    """Return sorted steps or links with `new` inserted, or without those of the `withdrawn` event."""
    if withdrawn is not None:
        return tuple([each for each in before if each.event != withdrawn])
    if new is None:
        return before
    updated = list(before)
    insort(updated, new)
    return tuple(updated)
