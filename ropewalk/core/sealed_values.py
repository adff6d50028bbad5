"""What the layers below an app know of a value with encoded fields: see `ropewalk.app.database.rows.sealed_values`.

Pure:       no I/O, clock or randomness.
"""

from typing import Final

import msgspec

SEALED_MEMBER: Final = "$sealed"

_MEMBER: Final = msgspec.msgpack.encode(SEALED_MEMBER)


def is_sealed_value(value: bytes) -> bool:
    """Return True if the MessagePack of a value has the sealed form."""
    return value.startswith(_MEMBER, 1)


def are_same_values(one: bytes, other: bytes) -> bool:
    """Return True if values in MessagePack are equal, or are sealed with the same digest."""
    if one == other or not (is_sealed_value(one) and is_sealed_value(other)):
        return one == other
    first, second = (msgspec.msgpack.decode(each) for each in (one, other))
    return type(first) is type(second) is dict and "digest" in first and first["digest"] == second.get("digest")
