"""The commands and queries of `tracks`, and its events for other stages.

    match event.kind:
        case "fixes":
            for fix in fixes_in(event.data): ...

One event has all fixes of a record, with each device's in time order. Its subject is one of the devices. All of them
belong to the same partition, so a stage with as many partitions as `tracks` can use the subject as its key.

Checked by: tests/systems/logistics/tracks/test_machine.py
"""

from collections.abc import Iterable, Sequence
from itertools import compress
from typing import Any, Final, NamedTuple

import msgspec
import numpy as np
from numpy.typing import NDArray

from ropewalk.errors import invariant
from ropewalk.systems.logistics.tracks.limits import FIX_BYTES

FIXES: Final = "fixes"
"""The kind of the event with new fixes."""

LATE_FIXES: Final = "fixes.late"
"""The kind of the event with new fixes that are older than their device's position. It omits suspect ones."""

DEVICE_DELETED: Final = "device.deleted"
"""The kind of the event published when a device is deleted. Its subject is the device."""

ALARM: Final = "device.alarm"
"""The kind of the event published when a device raises an alarm. Its subject is the device."""

NO_POSITION: Final = (0.0, 0.0)

REPORTED: Final = np.dtype(
    [
        ("device", "<u8"),
        ("time_ms", "<i8"),
        ("lat", "<f8"),
        ("lon", "<f8"),
        ("speed", "<f8"),
        ("heading", "<f8"),
        ("altitude", "<f8"),
        ("accuracy", "<f8"),
    ]
)
"""A fix in a command. `device` is an index into the command's list of names, and unknown values are NaN."""

invariant(REPORTED.itemsize == FIX_BYTES, "the limits know the size of a fix")


class Fix(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Where a device was, at a time in milliseconds since 1970 (UTC).

    Latitude, longitude and heading are in degrees, `speed` in metres a second, altitude and accuracy in metres.
    """

    device: str
    time_ms: int
    lat: float
    lon: float
    speed: float | None = None
    heading: float | None = None
    altitude: float | None = None
    accuracy: float | None = None


class DoubtedFix(Fix, frozen=True, array_like=True, gc=False):
    """A GPS fix that is suspect because its device says why it is no real, current position."""

    doubt: str = ""


class Sample(NamedTuple):
    """The time and position of a GPS fix."""

    time_ms: int
    lat: float
    lon: float


class Table(NamedTuple):
    """A batch of GPS fixes: each fix's device name, and `REPORTED` rows whose `device` is not yet set."""

    devices: Sequence[str]
    rows: NDArray[np.void]

    def fixes(self) -> list[Fix]:
        """Return the rows as `Fix` objects."""
        rows = zip(self.devices, self.rows.tolist(), strict=True)
        return [
            Fix(device, time_ms, lat, lon, *map(_known, others)) for device, (_, time_ms, lat, lon, *others) in rows
        ]


class Told(msgspec.Struct, frozen=True, omit_defaults=True):
    """The data of a fixes event, by column. `device` has indexes into `devices`, and unknown values are NaN.

    `suspect` has the indexes of the fixes that must cause no event: see `tracks.plausibility`. `buffered` has those
    of the old fixes that a device has sent itself, and so are no part of a recorded trip.
    """

    devices: Sequence[str]
    device: Sequence[int]
    time_ms: Sequence[int]
    lat: Sequence[float]
    lon: Sequence[float]
    speed: Sequence[float | None]
    heading: Sequence[float | None]
    altitude: Sequence[float | None]
    accuracy: Sequence[float | None]
    suspect: Sequence[int] = ()
    buffered: Sequence[int] = ()


def fixes_in(data: object, device: str | None = None) -> list[Fix]:
    """Return the GPS fixes in a fixes event's data: all, or those of one device."""
    told = msgspec.convert(data, Told)
    if device is not None and device not in told.devices:
        return []
    columns = (told.time_ms, told.lat, told.lon, told.speed, told.heading, told.altitude, told.accuracy)
    rows: Iterable[tuple[Any, ...]] = zip(told.device, *columns, strict=True)
    if device is not None:
        wanted = told.devices.index(device)
        rows = compress(rows, [place == wanted for place in told.device])
    return [
        Fix(told.devices[place], time_ms, lat, lon, *map(_known, others))
        for place, time_ms, lat, lon, *others in rows
    ]


class AddFixes(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Add GPS fixes, encoded as `REPORTED` rows that refer to `devices` by index. With a `doubt`, all are suspect.

    `is_from_device` means that they came by a device's protocol, and not from a file or a program.
    """

    devices: tuple[str, ...]
    rows: bytes
    doubt: str = ""
    is_from_device: bool = False


class RaiseAlarm(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Publish a device's alarm, with its position if that is known. The reply says whether the alarm is new."""

    device: str
    time_ms: int
    alarm: str
    lat: float | None = None
    lon: float | None = None


class DiscardFix(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """List a GPS fix as rejected, because its device has marked it as not valid. The reply is `Added`."""

    fix: Fix


class SetAsideMessage(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """List an unreadable message among the rejected fixes. The reply is `Added`."""

    device: str
    time_ms: int
    reason: str
    message: str


class DeleteDevice(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """Delete a device with its track. The reply says whether it existed."""

    device: str


Command = AddFixes | DiscardFix | SetAsideMessage | DeleteDevice | RaiseAlarm


class Added(msgspec.Struct, frozen=True):
    """The result of an upload: how many GPS fixes were new, duplicates (`repeated`), or rejected (`set_aside`).

    `suspect` counts the new fixes that cause no event. It is omitted if there are none.
    """

    new: int = 0
    repeated: int = 0
    set_aside: int = 0
    suspect: int | msgspec.UnsetType = msgspec.UNSET


class GetPosition(msgspec.Struct, frozen=True, tag=True):
    """Get a device's newest GPS fix."""

    device: str


class ListPositions(msgspec.Struct, frozen=True, tag=True):
    """List the newest GPS fix of each of the most recently active devices, newest first."""

    limit: int


class ListDevices(msgspec.Struct, frozen=True, tag=True):
    """List the newest GPS fix of each device whose name sorts after `after`, by name."""

    after: str
    limit: int


class GetTrack(msgspec.Struct, frozen=True, tag=True):
    """Get a device's GPS fixes from `first_ms` to `last_ms` inclusive, in time order."""

    device: str
    first_ms: int
    last_ms: int
    limit: int


class GetNearby(msgspec.Struct, frozen=True, tag=True):
    """List the devices whose newest GPS fix is within `metres` of a point, nearest first."""

    lat: float
    lon: float
    metres: float
    limit: int


class Near(msgspec.Struct, frozen=True):
    """A device and its distance."""

    device: str
    metres: float


class ListSetAside(msgspec.Struct, frozen=True, tag=True):
    """List rejected GPS fixes, newest first."""

    limit: int


class ListSuspect(msgspec.Struct, frozen=True, tag=True):
    """List suspect GPS fixes, newest first."""

    limit: int


class SetAside(msgspec.Struct, frozen=True):
    """A rejected or suspect GPS fix, with the reason and when it was first received."""

    device: str
    time_ms: int
    lat: float
    lon: float
    reason: str
    received_ms: int
    message: str | msgspec.UnsetType = msgspec.UNSET


class GetSilent(msgspec.Struct, frozen=True, tag=True):
    """Count the devices with no GPS fix since `before_ms`, and list the `limit` most recently active of them."""

    before_ms: int
    limit: int


class Silent(msgspec.Struct, frozen=True):
    """The counts of all devices and of silent ones, and the most recently silent with their last GPS fix times."""

    devices: int
    silent: int
    latest: Sequence[tuple[str, int]]


Query = GetPosition | ListPositions | ListDevices | GetTrack | GetNearby | ListSetAside | ListSuspect | GetSilent


def _known(value: float | None) -> float | None:
    """Convert NaN, which marks an unknown value, to None."""
    return None if value is None or value != value else value
