"""Encoding of payments commands and queries: a prefix byte for the component, then a MessagePack struct.

    CONTROLS │ {"command": "Freeze", "routing": …}        one `Coding` for each union of structs

Logs store these bytes. Replies have no prefix byte, since the caller knows the part.

Checked by: tests/systems/payments/test_codec.py
"""

from typing import cast

import msgspec

from ropewalk.core import encode_message, refusals
from ropewalk.errors import Rejected


class Refused(refusals.Refused, frozen=True, tag="Refused", tag_field="reply"):
    """The reply to a refused payments command, tagged by the field `reply`."""


class Coding[T]:
    """A codec for a union of structs. Errors refer to it by `name`, such as `a query about cards`."""

    def __init__(self, part: bytes, union: object, *, name: str) -> None:
        self._part = part
        self._name = name
        # A union of types is not a `type` to a type checker, and is one to msgspec.
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(cast("type[T]", union))

    def encode(self, said: T) -> bytes:
        """Encode a struct with its prefix byte. Raises Rejected if a number needs more than 64 bits."""
        return self._part + encode_message(said)

    def decode(self, encoded: bytes) -> T:
        """Decode a prefixed struct. Raises Rejected if it is not a member of the union."""
        try:
            return self._decoder.decode(memoryview(encoded)[1:])
        except msgspec.DecodeError as error:
            raise Rejected(f"not {self._name}: {error}") from error
