"""The undo log of a keyed command: the mutable values that it has looked up, encoded before it could change them.

A replay skips a command that has raised, so that command's in-place changes must not stay in memory either.

A large value, or one from `items()` or `values()`, gets no image: encoding those at each read would slow down correct
programs. After an exception they are compared with their last written forms instead. A difference may also be from an
earlier command that has left its change out of `writes`, and a replay keeps that. So the failed command runs again on
the written forms, and a value is restored if that explains its difference.

Pure:       no I/O, clock or randomness.
Not given:  an undo for such a value if an earlier command has also changed it without writing it.
Checked by: tests/runtime/service/test_keyed_mistakes.py
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.core.round_trip import UNWRITABLE

_VALUE_BYTES_MAX: Final = 4_096
"""The encoded size up to which a value can be restored. Encoding it takes a few microseconds."""

_SCANNED: Final = "\ud800"
"""In `images` once the command has got all values. No stored key has a surrogate."""


class UndoLog:
    """The before images of one command's values, or None where it has none. Clear `images` before each command."""

    def __init__(self, decoder: msgspec.msgpack.Decoder[Any]) -> None:
        self.images: dict[str, bytes | None] = {}
        self.large: set[str] = set()
        """The keys whose values are known to be too large."""
        self._decoder = decoder

    def note_read(self, key: str, value: object) -> None:
        """Keep the image of a value that is about to be handed out."""
        if key in self.images:
            return
        image = None if key in self.large or _SCANNED in self.images else _image_of(value)
        if image is not None and len(image) > _VALUE_BYTES_MAX:
            self.large.add(key)
            image = None
        self.images[key] = image

    def note_scan(self) -> None:
        """Note that all values are about to be handed out."""
        self.images[_SCANNED] = None

    def note_write(self, key: str, encoded: bytes) -> None:
        """Forget that a value was large, if it no longer is."""
        if len(encoded) <= _VALUE_BYTES_MAX:
            self.large.discard(key)

    def undo(self, state: dict[str, Any]) -> None:
        """Restore the values that differ from their images. An index of groups never saw those changes."""
        for key, image in self.images.items():
            if image is not None and _image_of(dict.get(state, key)) != image:
                try:
                    dict.__setitem__(state, key, self._decoder.decode(image))
                except UNWRITABLE:
                    # An earlier command has spoiled it, which the next snapshot reports.
                    continue

    def undo_without_images(
        self, state: dict[str, Any], written: Callable[[str], bytes | None], again: Callable[[], object]
    ) -> None:
        """Restore the other values that the command has changed. `again` repeats the command."""
        if not (changed := self._changed(state, written)):
            return
        kept = {key: dict.__getitem__(state, key) for key in changed}
        # Only these are known to have had their written forms before the second run.
        watched = {*(dict.keys(state) if _SCANNED in self.images else self.images)}
        watched -= {key for key, image in self.images.items() if image is not None}
        self._restore(state, changed, written)
        self.images.clear()
        # It has raised before, and the first error counts.
        with suppress(Exception, SystemExit):
            again()
        repeated = {key: _image_of(dict.__getitem__(state, key)) for key in changed}
        self.undo(state)
        self._restore(state, changed.keys() | (self._changed(state, written).keys() & watched), written)
        for key, image in changed.items():
            if repeated[key] != image:
                dict.__setitem__(state, key, kept[key])

    def _changed(self, state: dict[str, Any], written: Callable[[str], bytes | None]) -> dict[str, bytes]:
        """Return the encoded values that were handed out without an image, and differ from their written forms."""
        changed = {}
        for key in dict.keys(state) if _SCANNED in self.images else self.images:
            if self.images.get(key) is None and (stored := written(key)):
                image = _image_of(dict.__getitem__(state, key))
                # The stored form may have fields that this program doesn't know.
                with suppress(*UNWRITABLE):
                    if image != stored and image != _image_of(self._decoder.decode(stored)):
                        changed[key] = image
        return changed

    def _restore(self, state: dict[str, Any], keys: Iterable[str], written: Callable[[str], bytes | None]) -> None:
        for key in keys:
            dict.__setitem__(state, key, self._decoder.decode(written(key) or b""))


def _image_of(value: object) -> bytes:
    try:
        return encode_value(value)
    except UNWRITABLE:
        return b""
