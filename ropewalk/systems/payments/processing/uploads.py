"""The parts of incomplete uploads and undecided cross-shard files, in the segment store.

An upload is identified by the whole file's checksum, so resending a part or starting again is harmless. Every blob
gets a new name, because a snapshot may still need an earlier blob, or may be about to have it removed.

Checked by: tests/systems/payments/processing/test_submission.py
"""

from collections.abc import Mapping

import msgspec

from ropewalk.core import checksum, encode_value
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.processing.limits import FILE_BYTES_MAX, PART_BYTES_MAX


class _Saved(msgspec.Struct, frozen=True):
    came: int
    parts: list[tuple[bytes, list[tuple[int, int]]]]


class Uploads:
    """The parts of each upload, oldest upload first. Beyond `files_max` of one bank, its oldest is evicted."""

    def __init__(self, shelf: SegmentStore, name: str, *, files_max: int | None) -> None:
        self._shelf = shelf
        self._name = name
        self._files_max = files_max
        self._parts: dict[bytes, dict[int, int]] = {}
        self._came = 0

    def add(self, upload: bytes, part: int, content: bytes, *, bank: str = "") -> str:
        """Store a part. Return an error message, or an empty string."""
        if len(upload) != len(checksum()):
            return f"An upload is named by the 16-byte checksum of the whole file, not by {len(upload)} bytes."
        if not content or len(content) > PART_BYTES_MAX:
            return f"A part has 1 to {PART_BYTES_MAX} bytes, not {len(content)}."
        if not 0 <= part < FILE_BYTES_MAX // PART_BYTES_MAX:
            return f"Parts are numbered 0 to {FILE_BYTES_MAX // PART_BYTES_MAX - 1}, not {part}."
        parts = self._parts.setdefault(upload + bank.encode(), {})
        own = [name for name in self._parts if name[len(upload) :] == bank.encode()]
        if self._files_max is not None and len(own) > self._files_max:
            del self._parts[own[0]]
        self._shelf.put(self._blob(self._came), content)
        parts[part] = self._came
        self._came += 1
        return ""

    def name_of(self, upload: bytes, bank: str) -> bytes:
        """Return the name under which a bank's upload is stored. Earlier releases sent parts without their bank."""
        return name if (name := upload + bank.encode()) in self._parts else upload

    def content(self, upload: bytes, parts: int) -> bytes:
        """Join the received parts numbered below `parts`. The caller verifies completeness by checksum."""
        known = sorted(self._parts.get(upload, {}))
        return b"".join(self.part(upload, part) for part in known if part < parts)

    def part(self, upload: bytes, part: int) -> bytes:
        """Return one received part."""
        return bytes(self._shelf.get(self._blob(self._parts[upload][part])))

    def forget(self, upload: bytes) -> None:
        """Drop an upload's parts."""
        self._parts.pop(upload, None)

    def blobs(self) -> list[str]:
        """Return the names of the blobs in the segment store."""
        return [self._blob(number) for parts in self._parts.values() for number in parts.values()]

    def save(self) -> dict[str, bytes]:
        """Return a snapshot without the blobs. It preserves the order, which decides eviction."""
        saved = _Saved(self._came, [(upload, list(parts.items())) for upload, parts in self._parts.items()])
        return {self._name: encode_value(saved)}

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        saved = msgspec.msgpack.decode(parts[self._name], type=_Saved)
        self._came, self._parts = saved.came, {upload: dict(numbers) for upload, numbers in saved.parts}

    def _blob(self, number: int) -> str:
        return f"ach-{self._name}-{number:012}"
