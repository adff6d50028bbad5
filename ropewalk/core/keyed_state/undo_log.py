"""The undo log of a keyed command: the mutable values that it has looked up, encoded before it could change them.

A replay skips a command that has raised, so that command's in-place changes must not stay in memory either.

Pure:       no I/O, clock or randomness.
Not given:  an undo for large values, or for values from `items()` or `values()`. Encoding those at each read would
            slow down correct programs.
Checked by: tests/runtime/test_keyed_mistakes.py
"""

from typing import Any, Final

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.round_trip import UNWRITABLE

_VALUE_BYTES_MAX: Final = 4_096
"""The encoded size up to which a value can be restored. Encoding it takes a few microseconds."""


class UndoLog:
    """The before images of one command's values. Clear `images` before each command."""

    def __init__(self, decoder: "msgspec.msgpack.Decoder[Any]") -> None:
        self.images: dict[str, bytes] = {}
        self.large: set[str] = set()
        """The keys whose values are known to be too large."""
        self._decoder = decoder

    def note_read(self, key: str, value: object) -> None:
        """Keep the image of a value that is about to be handed out."""
        if key not in self.images and key not in self.large:
            image = _image_of(value)
            if len(image) > _VALUE_BYTES_MAX:
                self.large.add(key)
            else:
                self.images[key] = image

    def note_write(self, key: str, encoded: bytes) -> None:
        """Forget that a value was large, if it no longer is."""
        if len(encoded) <= _VALUE_BYTES_MAX:
            self.large.discard(key)

    def undo(self, state: dict[str, Any]) -> None:
        """Restore the values that differ from their images. An index of groups never saw those changes."""
        for key, image in self.images.items():
            if _image_of(dict.get(state, key)) != image:
                try:
                    dict.__setitem__(state, key, self._decoder.decode(image))
                except UNWRITABLE:
                    # An earlier command has spoiled it, which the next snapshot reports.
                    continue


def _image_of(value: object) -> bytes:
    try:
        return encode_value(value)
    except UNWRITABLE:
        return b""
