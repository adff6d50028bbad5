"""The status that an EPCIS event gives its items, and the events that begin and end an `exception`.

A disposition holds until a later event has another, and a persistent one until an event unsets it.

Logs are replayed, so a change of these rules needs a new version of the machine.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/shipments/test_capture.py
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, cast

import msgspec

from ropewalk.systems.logistics.shipments.epcis.keys import canonical
from ropewalk.systems.logistics.shipments.epcis.vocabulary import DISPOSITIONS, PARTIES, STEPS
from ropewalk.systems.logistics.shipments.messages import Status
from ropewalk.systems.logistics.shipments.notations import Get
from ropewalk.systems.logistics.shipments.state import (
    CLEARING,
    ELSEWHERE,
    ENDED,
    EXCEPTION,
    RANKS,
    RETURNED,
    Event,
    Known,
    Step,
    key_of_event,
    key_of_id,
)

GIVEN_BY: Final[Mapping[str, Status]] = {
    "commissioning": Status.CREATED,
    **dict.fromkeys(("packing", "picking", "staging_outbound"), Status.PACKED),
    **dict.fromkeys(("shipping", "loading", "departing", "transporting", "arriving", "unloading"), Status.IN_TRANSIT),
    **dict.fromkeys(("receiving", "accepting"), Status.DELIVERED),
}
"""The status that each business step gives. Other steps leave the status unchanged."""

RECEIVED_ELSEWHERE: Final = "received_elsewhere"
"""The disposition that is shown for goods that were received at another place. The CBV has none for that."""

_EXCEPTIONAL: Final = frozenset(
    {
        "damaged", "destroyed", "disposed", "expired", "mismatch_class", "mismatch_instance", "mismatch_quantity",
        "needs_replacement", "no_pedigree_match", "non_conformant", "non_sellable_other", "recalled", "stolen",
        "unavailable",
    }
)  # fmt: skip
"""The dispositions of the CBV that say that something is wrong with the goods."""

_NOT_FOR_SALE: Final = "non_sellable_other"
"""The disposition of goods on hold, but also of those that are sold and await their buyer."""

_HOLDS: Final = ("holding", "inspecting")
_NEVER_US: Final = -(2**63)


class _Persistent(msgspec.Struct, frozen=True):
    set: tuple[str, ...] = ()
    unset: tuple[str, ...] = ()


class _Destination(msgspec.Struct, frozen=True):
    type: str
    destination: str


class _Location(msgspec.Struct, frozen=True):
    id: str


class Circumstances(msgspec.Struct, frozen=True, rename="camel"):
    """The fields of a valid EPCIS event that say in which condition its goods are, and where."""

    type: str = ""
    action: Any = None
    biz_step: str = ""
    disposition: str = ""
    persistent_disposition: _Persistent = _Persistent()
    destination_list: tuple[_Destination, ...] = ()
    biz_location: _Location | None = None
    read_point: _Location | None = None

    @property
    def condition(self) -> str:
        """The disposition that says what is wrong with the goods, or an empty string."""
        words = map(DISPOSITIONS.word_of, (self.disposition, *self.persistent_disposition.set))
        implied = "destroyed" if STEPS.word_of(self.biz_step) == "destroying" else ""
        return next((each for each in words if each in _EXCEPTIONAL), implied)

    @property
    def rank(self) -> int | None:
        """The rank of the step that the event is for its items, or None if it has no effect on them."""
        if self.passing_fault or self.lasting_faults:
            return EXCEPTION
        if (rank := self.plain_rank) is not None:
            return rank
        return CLEARING if self.is_sound or self.unset_faults else None

    @property
    def plain_rank(self) -> int | None:
        """The rank that the event has apart from the goods' condition."""
        step = STEPS.word_of(self.biz_step)
        status = GIVEN_BY.get(step)
        if status is Status.DELIVERED:
            if DISPOSITIONS.word_of(self.disposition) == "returned":
                return RETURNED
            return ELSEWHERE if self.is_elsewhere else RANKS.index(status)
        if step == "decommissioning" or (self.type, self.action) == ("ObjectEvent", "DELETE"):
            return ENDED
        return None if status is None else RANKS.index(status)

    @property
    def passing_fault(self) -> str:
        """What the event's own disposition or step says is wrong, or an empty string."""
        word, step = DISPOSITIONS.word_of(self.disposition), STEPS.word_of(self.biz_step)
        if word in _EXCEPTIONAL and (word != _NOT_FOR_SALE or step in _HOLDS):
            return word
        return "destroyed" if step == "destroying" else ""

    @property
    def lasting_faults(self) -> frozenset[str]:
        """The persistent dispositions that the event sets, and that say that something is wrong."""
        return _EXCEPTIONAL.intersection(map(DISPOSITIONS.word_of, self.persistent_disposition.set))

    @property
    def unset_faults(self) -> frozenset[str]:
        """The persistent dispositions that the event unsets, and that said that something is wrong."""
        return _EXCEPTIONAL.intersection(map(DISPOSITIONS.word_of, self.persistent_disposition.unset))

    @property
    def is_sound(self) -> bool:
        """True if the event has a disposition, and that contradicts every fault."""
        word = DISPOSITIONS.word_of(self.disposition)
        return word not in ("", "unknown") and word not in _EXCEPTIONAL

    @property
    def is_elsewhere(self) -> bool:
        """True if the event names a destination, and happened at another site."""
        listed = [each.destination for each in self.destination_list if PARTIES.word_of(each.type) == "location"]
        places = [_site(each.id) for each in (self.biz_location, self.read_point) if each is not None]
        # Coordinates say nothing about the identifier of a site.
        sites = {each for each in places if not each.startswith("geo:")}
        return bool(listed and sites) and sites.isdisjoint(map(_site, listed))


def circumstances_of(event: bytes) -> Circumstances:
    """Parse the JSON of a valid event of a standard type."""
    return msgspec.json.decode(event, type=Circumstances)


def stored_circumstances(get: Get, id_: str) -> Circumstances:
    """Parse the stored event that a step names."""
    return circumstances_of(cast(Event, get(key_of_event(cast(Known, get(key_of_id(id_))).event))).json)


def without_cleared(steps: Sequence[Step], get: Get) -> list[Step]:
    """Return sorted steps without those that only clear, and with each cleared exception as the plain step it was."""
    if all(each.rank != EXCEPTION for each in steps):
        return [each for each in steps if each.rank != CLEARING]
    kept = []
    # The latest time of an event with a sound disposition, and of the unsetting of each fault.
    sound_us, unset_us = _NEVER_US, dict[str, int]()
    for step in reversed(steps):
        if step.rank == CLEARING:
            event = stored_circumstances(get, step.event)
            sound_us = max(sound_us, step.time_us) if event.is_sound else sound_us
            unset_us = dict.fromkeys(event.unset_faults, step.time_us) | unset_us
        elif step.rank == EXCEPTION and (unset_us or sound_us > step.time_us):
            event = stored_circumstances(get, step.event)
            faults = {*event.lasting_faults}
            if sound_us <= step.time_us:
                faults.add(event.passing_fault or event.condition)
            if any(unset_us.get(each, _NEVER_US) <= step.time_us for each in sorted(faults)):
                kept.append(step)
            elif (rank := event.plain_rank) is not None:
                kept.append(Step(step.time_us, rank, step.event))
        else:
            kept.append(step)
    return sorted(kept)


def _site(location: str) -> str:
    """Return a location in its canonical notation, without the GLN extension that names a door or a shelf."""
    return canonical(location).partition("/254/")[0]
