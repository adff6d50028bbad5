"""Support for request ids that releases up to 0.2.0 stored as strings, UUIDs, numbers or None.

Those releases treated the string "order-1" and the Idempotency-Key order-1 as different ids, and a replay must too.
So a legacy id is read as a prefix plus its MessagePack. When the first term under newer rules opens, it is converted
to the current id for its text (`DeduplicationWindow.convert_legacy_ids`).

Checked by: tests/runtime/service/test_request_ids.py
"""

from typing import Final

import msgspec

from ropewalk.core.chunked_encoder import array_head

_PREFIX: Final = b"\xc1legacy id:"
_BINARY: Final = (0xC4, 0xC5, 0xC6)
"""The first bytes of binary values in MessagePack."""

_MAP_HEAD_BYTES: Final = {0xDE: 3, 0xDF: 5}
_SMALL_MAPS: Final = range(0x80, 0x90)


def stored_id(raw: msgspec.Raw) -> bytes:
    """Return a stored request id of any type as bytes."""
    encoded = bytes(raw)
    return msgspec.msgpack.decode(encoded, type=bytes) if encoded[0] in _BINARY else _PREFIX + encoded


def legacy_text(request_id: bytes) -> str | None:
    """Return the text of a legacy id that was a text, a UUID or an integer; None for any other id."""
    if not request_id.startswith(_PREFIX):
        return None
    try:
        return str(msgspec.msgpack.decode(request_id.removeprefix(_PREFIX), type=str | int))
    except ValueError:
        return None


def stored_items(encoded: bytes) -> list[tuple[bytes, msgspec.Raw]]:
    """Return the items of a MessagePack map whose keys are request ids of any type."""
    if encoded[0] in _SMALL_MAPS:
        head_bytes, count = 1, encoded[0] - _SMALL_MAPS.start
    else:
        head_bytes = _MAP_HEAD_BYTES[encoded[0]]
        count = int.from_bytes(encoded[1:head_bytes])
    # As an array, because msgspec does not leave the keys of a map undecoded.
    flat = msgspec.msgpack.decode(array_head(2 * count) + encoded[head_bytes:], type=list[msgspec.Raw])
    return [(stored_id(key), value) for key, value in zip(flat[::2], flat[1::2], strict=True)]
