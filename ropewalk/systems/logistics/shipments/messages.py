"""The commands, queries and events of the `shipments` stage.

Checked by: tests/systems/logistics/shipments/test_machine.py
"""

from datetime import datetime
from enum import StrEnum
from typing import Final

import msgspec

from ropewalk.core import Paged, Refused

STATUS: Final = "shipment.status"
"""The kind of event published when an EPC's status changes, with the EPC and its `Standing`."""

PLANNED: Final = "shipment.planned"
"""The kind of event published when a shipment is added or changed, with its id and `Shipment`."""

DELETED: Final = "shipment.deleted"
"""The kind of event published when a shipment is deleted. Its subject is the shipment."""

UNLOADED: Final = "shipment.unloaded"
"""The kind of event published just before a shipment is deleted or gets another device, with its former `device`.

It reaches the partition of `arrivals` that has followed the shipment so far.
"""


class Status(StrEnum):
    """An item's delivery status. An `exception` needs attention, and an `ended` item was never delivered."""

    CREATED = "created"
    PACKED = "packed"
    IN_TRANSIT = "in_transit"
    DELIVERED = "delivered"
    RETURNED = "returned"
    ENDED = "ended"
    EXCEPTION = "exception"


class Standing(msgspec.Struct, frozen=True):
    """The status of an EPC, the time of the event that gave it, and the id of that event.

    All are None if the only such event was withdrawn or voided. An exception has its `disposition`.
    """

    epc: str
    status: Status | None
    since: str | None
    event: str | None
    disposition: str | msgspec.UnsetType = msgspec.UNSET


class Place(msgspec.Struct, frozen=True):
    """A destination: a point, and the radius in metres within which a shipment has arrived."""

    lat: float
    lon: float
    metres: float


class Shipment(msgspec.Struct, frozen=True):
    """Goods that travel together: their EPCs, the device that goes with them, and where they go.

    The device's fixes from before `departs` are ignored. `stop` orders the shipment on its device's delivery round.
    """

    epcs: tuple[str, ...]
    device: str
    to: Place
    departs: datetime | msgspec.UnsetType = msgspec.UNSET
    stop: int | msgspec.UnsetType = msgspec.UNSET


class Written(msgspec.Struct, frozen=True, array_like=True):
    """A received event: its id, the hash of its content, and its JSON."""

    id: str
    hash: str
    event: bytes


class Capture(msgspec.Struct, frozen=True, tag=True):
    """Capture all events of a document, or none."""

    events: tuple[Written, ...]


class PutShipment(msgspec.Struct, frozen=True, tag=True):
    """Add a shipment, or replace it."""

    id: str
    shipment: Shipment


class DeleteShipment(msgspec.Struct, frozen=True, tag=True):
    """Delete a shipment. The events and statuses of its items stay."""

    id: str


class ForgetJob(msgspec.Struct, frozen=True, tag=True):
    """A timer that deletes a capture's result."""

    id: str


class UpgradeItems(msgspec.Struct, frozen=True, tag=True):
    """Bring the next page of the items that earlier versions stored up to date."""


class IsUpgraded(msgspec.Struct, frozen=True, tag=True):
    """Ask whether `UpgradeItems` has nothing left to do."""


class ExpireShipments(msgspec.Struct, frozen=True, tag=True):
    """Delete those of these shipments that have not changed for `days`."""

    ids: tuple[str, ...]
    days: int


class GetJob(msgspec.Struct, frozen=True, tag=True):
    """Get the result of a capture."""

    id: str


class GetStatus(msgspec.Struct, frozen=True, tag=True):
    """Get the status of an EPC."""

    epc: str


class GetShipment(msgspec.Struct, frozen=True, tag=True):
    """Get a shipment by its id."""

    id: str


class ListShipments(Paged, frozen=True, tag=True):
    """List shipments by id."""


class IsFull(msgspec.Struct, frozen=True, tag=True):
    """Ask `arrivals` whether a device has too many other open shipments to take the shipment `id`."""

    device: str
    id: str
    has_stop: bool


class ShipmentRow(msgspec.Struct, frozen=True):
    """A shipment with its id, and the number of its items."""

    id: str
    device: str
    to: Place
    items: int
    stop: int | msgspec.UnsetType = msgspec.UNSET


class FindEvents(msgspec.Struct, frozen=True, tag=True):
    """Find the events after the number `after` that match all filters, in capture order.

    A filter that is empty or None is ignored. Times are microseconds since 1970.
    """

    ids: tuple[str, ...] = ()
    epcs: tuple[str, ...] = ()
    kinds: tuple[str, ...] = ()
    steps: tuple[str, ...] = ()
    from_us: int | None = None
    until_us: int | None = None
    after: int = 0
    limit: int = 1


class Job(msgspec.Struct, frozen=True, tag=True):
    """The result of a capture. Without errors all its events were captured, otherwise none."""

    id: str
    time_ns: int
    errors: tuple[str, ...] = ()


class Row(msgspec.Struct, frozen=True, array_like=True):
    """A matching EPCIS event, with its number and capture time."""

    number: int
    time_ns: int
    event: bytes


class Found(msgspec.Struct, frozen=True):
    """A page of matching events. The search continues after the number `through`, or has ended if that is None."""

    rows: list[Row]
    through: int | None


Command = Capture | PutShipment | DeleteShipment | UpgradeItems | ExpireShipments
Message = ForgetJob
Query = GetJob | GetStatus | GetShipment | ListShipments | FindEvents | IsUpgraded
Answer = Job | Refused | None
