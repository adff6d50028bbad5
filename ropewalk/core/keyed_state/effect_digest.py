"""The digest of a record's messages and timers, by which a replay notices other ones: see `core.result_digests`.

    8 bytes    their kinds, recipients and times       always compared
    8 bytes    the types of their commands
    8 bytes    the commands                            compared if the types are equal

A new field with a default changes a command's bytes, and needs no new version.

Pure:       no I/O, clock or randomness.
Checked by: tests/runtime/determinism/test_replayed_effects.py
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, cast

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.core.effects import At, Effect, Respond, Send
from ropewalk.core.keyed_state.effect_encoder import EncodedEffect
from ropewalk.core.machine import Message
from ropewalk.core.round_trip import UNREADABLE
from ropewalk.core.schema_fingerprint import fingerprint, is_immutable

_PART_BYTES: Final = 8
_NO_EFFECTS: Final = b"\0"
"""Empty bytes mean that the writer of a record has not noted its effects, as up to release 0.10.0."""


class EffectDigest:
    """The messages and timers of the record that is being applied."""

    def __init__(self) -> None:
        self._addresses: list[object] = []
        self._types: list[bytes] = []
        self._commands: list[bytes] = []

    def add(self, effects: Iterable[Effect], encoded: Sequence[EncodedEffect]) -> None:
        """Add a command's effects, given their encoded forms."""
        for effect, stored in zip(effects, encoded, strict=False):
            if type(stored) is Message and isinstance(effect, Send | Respond):
                # With one partition, nothing has checked that the key is a text.
                to = effect.to if isinstance(effect.to, str) else ""
                address, command = f"{to}\0{effect.tag}".encode(errors="surrogatepass"), stored.command
            elif type(stored) is tuple and isinstance(effect, At):
                address, command = b"%d" % stored[0], stored[2]
            else:
                continue
            kind = type(effect.reply if isinstance(effect, Respond) else effect.command)
            tag, types = _described(cast(type, kind))
            self._addresses += address, tag
            self._types.append(types or _outline_of(command))
            self._commands.append(command)

    def take(self) -> bytes:
        """Return the digest, and begin the next record's."""
        if not self._commands:
            return _NO_EFFECTS
        parts = self._addresses, self._types, self._commands
        self._addresses, self._types, self._commands = [], [], []
        return b"".join([checksum(msgspec.msgpack.encode(each))[:_PART_BYTES] for each in parts])


def are_same_effects(own: bytes, noted: bytes) -> bool:
    """Return False if two digests show that a record has had other messages or timers."""
    if not (own and noted):
        return True
    has_other_types = own[_PART_BYTES : 2 * _PART_BYTES] != noted[_PART_BYTES : 2 * _PART_BYTES]
    return own[:_PART_BYTES] == noted[:_PART_BYTES] if has_other_types else own == noted


@lru_cache(1_024)
def _described(kind: type) -> tuple[object, bytes]:
    """Return a struct's tag, and its fingerprint if its annotations say all about its encoding."""
    if not issubclass(kind, msgspec.Struct):
        return None, b""
    with suppress(TypeError, NameError):
        if is_immutable(kind):
            return kind.__struct_config__.tag, fingerprint(kind)
    return kind.__struct_config__.tag, b""


def _outline_of(encoded: bytes) -> bytes:
    """Return the names and the nesting of an encoded value, and the kinds of its scalars."""

    def outline(data: object) -> object:
        if isinstance(data, dict):
            return [(repr(name), outline(each)) for name, each in data.items()]
        return [*map(outline, data)] if isinstance(data, list) else type(data).__name__

    try:
        return msgspec.msgpack.encode(outline(msgspec.msgpack.decode(encoded)))
    except (*UNREADABLE, TypeError):
        # A command in a machine's own format is its own type, and so is never compared.
        return encoded
