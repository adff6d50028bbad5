"""The headers of the CloudEvents binding for Kafka, in binary mode: the value is only the event's data.

Pure:       no I/O, clock or randomness.
Checked by: tests/events/kafka/test_sink.py
"""

from collections.abc import Mapping
from typing import Final

from msgspec import UNSET
from msgspec.structs import asdict

from ropewalk.events.cloudevents import UNTRACED, CloudEvent

CONTENT_TYPE: Final = "content-type"
ID: Final = "ce_id"
SOURCE: Final = "ce_source"
TIME: Final = "ce_time"
TYPE: Final = "ce_type"

_TRACE: Final = ("traceparent", "tracestate")
"""The headers that OpenTelemetry's Kafka instrumentations read and write."""

_RENAMED: Final = {"datacontenttype": CONTENT_TYPE}
_DATA: Final = ("data", "data_base64")


def headers_of(event: CloudEvent) -> dict[str, str]:
    """Return an event's attributes as headers."""
    attributes = {name: value for name, value in asdict(event).items() if value is not UNSET and name not in _DATA}
    headers = {_RENAMED.get(name) or f"ce_{name}": value for name, value in attributes.items()}
    return headers | {name: attributes[name] for name in _TRACE if name in attributes}


def trace_in(headers: Mapping[str, bytes]) -> Mapping[str, str]:
    """Return the trace headers of a message."""
    if _TRACE[0] not in headers:
        return UNTRACED
    return {name: headers[name].decode(errors="replace") for name in _TRACE if name in headers}
