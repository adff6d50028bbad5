"""CloudEvents 1.0 encoding (JSON, structured mode) of events for external consumers.

    {"specversion": "1.0", "id": "orders-0-17-1886caf21c963206", "source": "/orders/0", "type": "order.paid",
     "time": "2026-01-02T03:04:05.000000006Z", "subject": "A-1001", "sequence": "00000000000000000017",
     "datacontenttype": "application/json", "data": {...}}

`source` names the log and `sequence` (the standard extension) the event's number in it: of one source, sequences
compare as strings do, and have no gaps. The id holds the event's time too, so that a log that was begun anew does not
repeat the ids of the old one. An app's event may have a `seeded_id` instead.

`traceparent` and `tracestate` (the standard extension for tracing) name the span that
caused the event, if that was traced.

Pure:       no I/O, clock or randomness.
Promise:    the same event gives the same bytes, however often it is sent.
Checked by: tests/events/test_cloudevents.py
"""

from collections.abc import Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.core.machine import Event

MEDIA_TYPE: Final = "application/cloudevents+json"
SPECVERSION: Final = "1.0"

JSON: Final = "application/json"
EVENT_TYPE: Final = "x-event-type"
"""The header that carries an event's kind when only its data is sent."""

_BINARY: Final = "application/octet-stream"
_NANOSECONDS: Final = 1_000_000_000
_SEQUENCE_DIGITS: Final = 20
"""The zero-padded width of `sequence`: enough for 64 bits, so that sequences sort as strings."""
_SECONDS_REMEMBERED: Final = 64
_ENCODER: Final = msgspec.json.Encoder()

_DASHED: Final = str.maketrans("/.", "--")

UNTRACED: Final[Mapping[str, str]] = {}
"""The trace attributes of an untraced event."""


class CloudEvent(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """An event's attributes, in the order in which they are written, and its data."""

    specversion: str
    id: str
    source: str
    type: str
    time: str
    sequence: str
    datacontenttype: str
    subject: str | msgspec.UnsetType = msgspec.UNSET
    traceparent: str | msgspec.UnsetType = msgspec.UNSET
    tracestate: str | msgspec.UnsetType = msgspec.UNSET
    data: msgspec.Raw | msgspec.UnsetType = msgspec.UNSET
    data_base64: bytes | msgspec.UnsetType = msgspec.UNSET


class Origin(msgspec.Struct, frozen=True, gc=False):
    """An event's origin: its log, its number in that log, and its time in nanoseconds since 1970 (UTC)."""

    log_name: str
    number: int
    time_ns: int
    seeded_id: str = ""

    @property
    def event_id(self) -> str:
        """The event's unique id. It has no dots, because webhook signatures use them as separators."""
        if self.seeded_id:
            return self.seeded_id.translate(_DASHED)
        return f"{self.log_name.translate(_DASHED)}-{self.number}-{self.time_ns:x}"


def seeded_id(service: str, event: Event) -> str:
    """Return the id that an app's event has again if a restore repeats it, or an empty text without a seed."""
    # A consumer takes two messages with one id for equal, so other data gets another id.
    return f"{service}-{checksum(event.seed, event.data).hex()}" if event.seed else ""


class _Trace(msgspec.Struct, omit_defaults=True):
    """The W3C trace context attributes of a CloudEvent."""

    traceparent: str = ""
    tracestate: str = ""


def cloud_event(
    origin: Origin, *, kind: str, subject: str, data: bytes, trace: Mapping[str, str] = UNTRACED
) -> bytes:
    """Encode an event as CloudEvents JSON.

    `data` is MessagePack, as services publish it; anything else is passed on as base64. `trace` holds the tracing
    attributes.
    """
    return _ENCODER.encode(attributes_of(origin, kind=kind, subject=subject, data=data, trace=trace))


def attributes_of(origin: Origin, *, kind: str, subject: str, data: bytes, trace: Mapping[str, str]) -> CloudEvent:
    """Return an event as `cloud_event` encodes it."""
    content = _json(data)
    return CloudEvent(
        specversion=SPECVERSION,
        id=origin.event_id,
        source=f"/{origin.log_name}",
        type=kind,
        time=_rfc3339(origin.time_ns),
        sequence=str(origin.number).zfill(_SEQUENCE_DIGITS),
        datacontenttype=_BINARY if content is None else JSON,
        # An attribute that is there must not be empty.
        subject=subject or msgspec.UNSET,
        traceparent=trace.get("traceparent", msgspec.UNSET),
        tracestate=trace.get("tracestate", msgspec.UNSET),
        data=msgspec.UNSET if content is None else msgspec.Raw(content),
        data_base64=data if content is None else msgspec.UNSET,
    )


def plain(data: bytes) -> bytes:
    """Return only an event's data as JSON, for receivers without CloudEvents; null if it is not convertible."""
    return _json(data) or b"null"


def trace_in(event: bytes) -> Mapping[str, str]:
    """Return the trace attributes of an encoded CloudEvent."""
    trace: dict[str, str] = msgspec.to_builtins(msgspec.json.decode(event, type=_Trace))
    return trace


def _json(data: bytes) -> bytes | None:
    try:
        return _ENCODER.encode(msgspec.msgpack.decode(data))
    except msgspec.DecodeError, TypeError, ValueError:
        return None


def _rfc3339(time_ns: int) -> str:
    seconds, nanoseconds = divmod(time_ns, _NANOSECONDS)
    return f"{_to_the_second(seconds)}.{nanoseconds:09}Z"


@lru_cache(maxsize=_SECONDS_REMEMBERED)
def _to_the_second(seconds: int) -> str:
    """Format a date and time to the second. Cached, because thousands of events share one."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%S}"
