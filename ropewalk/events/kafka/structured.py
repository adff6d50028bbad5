"""CloudEvents in the structured mode of the binding for Kafka, where the value is an envelope around the data.

Pure:       no I/O, clock or randomness.
Checked by: tests/events/kafka/test_handlers.py
"""

import re
from codecs import BOM_UTF8
from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.events.cloudevents import JSON, MEDIA_TYPE
from ropewalk.events.kafka.headers import CONTENT_TYPE
from ropewalk.events.kafka.topic import KafkaMessage

_STRUCTURED: Final = b"application/cloudevents"
_JSON_MEDIA_TYPE: Final = re.compile(rb"[^/]+/(.+\+)?json")
_REQUIRED: Final = ("specversion", "id", "source", "type")
_ENVELOPES: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_ATTRIBUTES: Final = msgspec.json.Decoder(str | int | bool | None)


def is_structured(message: KafkaMessage) -> bool:
    """Return True if a message's value is an envelope. A tombstone has none."""
    return message.headers.get(CONTENT_TYPE, b"").lower().startswith(_STRUCTURED) and message.value is not None


def has_json_envelope(message: KafkaMessage) -> bool:
    """Return True for a structured message in the JSON event format."""
    return _media_type(message.headers) == MEDIA_TYPE.encode()


def in_binary_mode(message: KafkaMessage) -> KafkaMessage:
    """Return a JSON envelope's event with its attributes as headers. Raises ValueError if it is invalid."""
    try:
        members = _ENVELOPES.decode((message.value or b"").removeprefix(BOM_UTF8))
        data, base64 = members.pop("data", None), members.pop("data_base64", b"null")
        attributes = {name: _text_of(each) for name, each in members.items() if bytes(each) != b"null"}
        if missing := [name for name in _REQUIRED if not attributes.get(name)]:
            raise ValueError(f"it lacks `{missing[0]}`")
        headers = {**message.headers, CONTENT_TYPE: attributes.pop("datacontenttype", JSON.encode())}
        headers |= {f"ce_{name}": text for name, text in attributes.items()}
        if (value := msgspec.json.decode(base64, type=bytes | None)) is None:
            value = _value_of(b"null" if data is None else bytes(data), _media_type(headers))
    except (ValueError, RecursionError) as error:
        raise ValueError(f"Its content-type names a CloudEvent, but its value is invalid: {error}.") from None
    return msgspec.structs.replace(message, value=value, headers=headers)


def _text_of(attribute: msgspec.Raw) -> bytes:
    """Return an attribute's canonical string. That of a number or a Boolean is its JSON."""
    value = _ATTRIBUTES.decode(attribute)
    return value.encode() if isinstance(value, str) else bytes(attribute)


def _value_of(data: bytes, media_type: bytes) -> bytes:
    """Return the member `data` as a message's value. Data of other media types than JSON is stored as a string."""
    if data.startswith(b'"') and not _JSON_MEDIA_TYPE.fullmatch(media_type):
        return msgspec.json.decode(data, type=str).encode()
    return data


def _media_type(headers: Mapping[str, bytes]) -> bytes:
    return headers[CONTENT_TYPE].partition(b";")[0].strip().lower()
