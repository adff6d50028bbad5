"""The form of a value with encoded fields, for the layers below an app: see `sealed_values`.

Pure:       no I/O, clock or randomness.
"""

from typing import Final

import msgspec

from ropewalk.core.codec import checksum

SEALED_MEMBER: Final = "$sealed"
SEALED_START: Final = b'{"%b":' % SEALED_MEMBER.encode()
"""The beginning of a sealed value's JSON."""

_MEMBER: Final = msgspec.msgpack.encode(SEALED_MEMBER)


def is_sealed_value(value: bytes) -> bool:
    """Return True if the MessagePack of a value has the sealed form."""
    return value.startswith(_MEMBER, 1)


def lacks_digest(value: bytes) -> bool:
    """Return True for the MessagePack of a sealed value that only code with its key can compare with another."""
    return is_sealed_value(value) and "digest" not in msgspec.msgpack.decode(value)


def are_same_values(one: bytes, other: bytes) -> bool:
    """Return True if values in MessagePack are equal, or have the same digest while at least one is sealed."""
    if one == other or not (is_sealed_value(one) or is_sealed_value(other)):
        return one == other
    if not is_sealed_value(one):
        one, other = other, one
    first, second = (msgspec.msgpack.decode(each) for each in (one, other))
    if type(first) is not dict or "digest" not in first:
        return False
    if is_sealed_value(other):
        return type(second) is dict and first["digest"] == second.get("digest")
    # Only a value with the id of a key is sealed in one call and plain in another. No earlier release has any.
    return "id" in first and first["digest"] == checksum(msgspec.json.encode(second, order="sorted")).hex()


def input_checksum(value: bytes) -> bytes:
    """Return a checksum of a run's input in MessagePack that doesn't depend on its ciphertext."""
    sealed = msgspec.msgpack.decode(value) if is_sealed_value(value) else None
    return checksum(str(sealed.get("digest")).encode() if type(sealed) is dict else value)
