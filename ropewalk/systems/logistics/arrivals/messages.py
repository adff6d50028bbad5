"""The commands, queries and events of the `arrivals` stage.

Checked by: tests/systems/logistics/arrivals/test_service.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.core import utc
from ropewalk.systems.logistics.arrivals.estimates import Estimate
from ropewalk.systems.logistics.shipments.messages import IsFull

ARRIVAL: Final = "shipment.arrival"
"""The kind of event published when a shipment arrives. Its subject is the shipment."""

WITHDRAWN: Final = "shipment.arrival_withdrawn"
"""The kind of event published when an arrival is taken back, with the data of that arrival."""

AWAITED: Final = "shipment.awaited"
"""The kind of internal event published once a shipment's arrival can be queried. Webhooks omit it."""

ETA: Final = "shipment.eta"
"""The kind of event published with the first estimate of a shipment on a round, and with each large change."""


class WithdrawArrival(msgspec.Struct, frozen=True, tag=True):
    """Take back a wrong arrival. The shipment waits for its device's next GPS fix."""

    id: str


class GetArrival(msgspec.Struct, frozen=True, tag=True):
    """Get a shipment's estimated or actual arrival."""

    id: str


class GetRecords(msgspec.Struct, frozen=True, tag=True):
    """Get the accuracy of earlier estimates."""


class ListOpen(msgspec.Struct, frozen=True, tag=True):
    """List the shipments that have not arrived, by device and id, after such a pair."""

    after: tuple[str, str]
    limit: int


class GetRound(msgspec.Struct, frozen=True, tag=True):
    """List a device's open shipments that have a stop, in the order in which they are expected."""

    device: str


Query = GetArrival | GetRecords | ListOpen | GetRound | IsFull


class Arrival(msgspec.Struct, frozen=True):
    """A shipment's progress. `is_waiting` is True until its device has sent a GPS fix."""

    is_waiting: bool
    estimate: Estimate | None
    arrived_ms: int | None
    fix_ms: int | None = None
    """The time of the GPS fix that the estimate is from."""
    stop: int | msgspec.UnsetType = msgspec.UNSET
    stops_before: int | msgspec.UnsetType = msgspec.UNSET
    is_skipped: bool | msgspec.UnsetType = msgspec.UNSET


def arrival_data(id_: str, device: str, arrived_ms: int) -> Mapping[str, object]:
    """Return the data of an arrival's event, or of its withdrawal."""
    return {"shipment": id_, "device": device, "arrived": _text(arrived_ms)}


def eta_data(id_: str, device: str, stop: int, estimate: Estimate, fix_ms: int) -> Mapping[str, object]:
    """Return the data of an estimate's event."""
    return {
        "shipment": id_,
        "device": device,
        "stop": stop,
        "early": _text(estimate.early_ms),
        "eta": _text(estimate.at_ms),
        "late": _text(estimate.late_ms),
        "estimated_at": _text(fix_ms),
    }


def _text(time_ms: int | None) -> str | None:
    return None if time_ms is None else utc(time_ms * 1_000_000, timespec="auto")
