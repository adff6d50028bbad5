"""The state of the `shipments` stage, by key.

    #12                 the 12th captured event
    e/urn:uuid:…        the numbers of the event with that id, and of the declaration that withdraws it
    i/urn:epc:id:…      an item's history
    n/urn:epc:id:…      the aggregation events of an item
    a/https://id.gs1…   the other notations of the item with this canonical Digital Link
    upgrade             how far the items of earlier versions are brought up to date
    s/order-7           a shipment
    j/3                 the result of the third capture
    last                the newest numbers

Checked by: tests/systems/logistics/shipments/test_machine.py
"""

from collections.abc import Mapping
from enum import IntEnum
from typing import Final

import msgspec

from ropewalk.systems.logistics.shipments.messages import Job, Shipment, Status

LAST: Final = "last"
UPGRADE: Final = "upgrade"


class Last(msgspec.Struct, frozen=True, tag=True):
    """The numbers of the newest event and of the newest capture."""

    event: int = 0
    job: int = 0


class Event(msgspec.Struct, frozen=True, tag=True):
    """A stored event or error declaration: its searchable fields, and its JSON."""

    id: str
    kind: str
    step: str
    time_us: int
    captured_ns: int
    json: bytes


class Known(msgspec.Struct, frozen=True, tag=True):
    """The index entry of an EPCIS event id: its content hash, and its event and error declaration numbers (or 0)."""

    hash: str
    event: int = 0
    declaration: int = 0


class Step(msgspec.Struct, frozen=True, array_like=True, order=True):
    """An event that gives an item a status. The greatest step wins: the newest, or in a tie the most advanced.

    `rank` is an index into `RANKS`, or one of the ranks from `VOID` on.
    """

    time_us: int
    rank: int
    event: str

    @property
    def status(self) -> Status:
        """Return the status that the event gives."""
        if self.rank in (ELSEWHERE, EXCEPTION):
            return Status.EXCEPTION
        if self.rank == ENDED:
            return Status.ENDED
        return Status.RETURNED if self.rank == RETURNED else RANKS[self.rank]


class Item(msgspec.Struct, frozen=True, tag=True):
    """An EPC's history: the numbers of the events that list it, and the sorted steps that give it a status."""

    events: tuple[int, ...] = ()
    steps: tuple[Step, ...] = ()


class Change(IntEnum):
    """What an aggregation event does. Simultaneous changes take effect in this order, so goods can be repacked."""

    EMPTIED = 0
    REMOVED = 1
    ADDED = 2


class Link(msgspec.Struct, frozen=True, array_like=True, order=True):
    """An aggregation event, which puts items into the container `parent` or takes them out."""

    time_us: int
    change: Change
    event: str
    parent: str


class Nesting(msgspec.Struct, frozen=True, tag=True):
    """The sorted aggregation events that have an EPC as a child (`parents`), and as the parent (`contents`)."""

    parents: tuple[Link, ...] = ()
    contents: tuple[Link, ...] = ()


class Planned(msgspec.Struct, frozen=True, tag=True):
    """A stored shipment, and when it was last changed."""

    shipment: Shipment
    changed_ns: int | msgspec.UnsetType = msgspec.UNSET


class Notations(msgspec.Struct, frozen=True, tag=True):
    """The notations in which events have named one item, except the canonical one."""

    epcs: tuple[str, ...] = ()


class Upgrade(msgspec.Struct, frozen=True, tag=True):
    """The key of the last item that is up to date, or None if all are."""

    after: str | None


class Ended(msgspec.Struct, frozen=True, tag=True):
    """The stored result of a finished capture."""

    job: Job


Value = Last | Event | Known | Item | Nesting | Planned | Ended | Notations | Upgrade
Values = Mapping[str, Value]

RANKS: Final = (Status.CREATED, Status.PACKED, Status.IN_TRANSIT, Status.DELIVERED)

VOID: Final = len(RANKS)
"""The rank of a `void_shipping`, which gives no status. It sorts after the simultaneous steps that it cancels."""

RETURNED: Final = VOID + 1

ELSEWHERE: Final = RETURNED + 1
"""The rank of a receipt at another place than the event's destination."""

EXCEPTION: Final = ELSEWHERE + 1
"""The rank of an event which says that something is wrong with the goods."""

CLEARING: Final = EXCEPTION + 1
"""The rank of an event that gives no status, but may end an exception."""

ENDED: Final = CLEARING + 1
"""The rank of an event after which an item's identifier is no longer in use."""


def last_of(state: Values) -> Last:
    """Return the numbers of the newest event and the newest capture."""
    last = state.get(LAST)
    return last if isinstance(last, Last) else Last()


def key_of_event(number: int) -> str:
    """Return the key of an event by its number."""
    return f"#{number}"


def key_of_id(id_: str) -> str:
    """Return the key of an event id's index entry."""
    return f"e/{id_}"


def key_of_item(epc: str) -> str:
    """Return the key of an item."""
    return f"i/{epc}"


def key_of_nesting(epc: str) -> str:
    """Return the key of an item's aggregation events."""
    return f"n/{epc}"


def key_of_shipment(id_: str) -> str:
    """Return the key of a shipment."""
    return f"s/{id_}"


def key_of_job(id_: str) -> str:
    """Return the key of a capture."""
    return f"j/{id_}"
