"""The parts of incomplete uploads and undecided cross-shard files, in the segment store.

An upload is identified by the whole file's checksum, so resending a part or starting again is harmless. Every blob
gets a new name, because a snapshot may still need an earlier blob, or may be about to have it removed.

Checked by: tests/systems/payments/processing/test_submission.py, test_large_files.py
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.core import checksum, encode_value
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.processing.incoming_files import IncomingFile, ReadAhead
from ropewalk.systems.payments.processing.limits import FILE_BYTES_MAX, PART_BYTES_MAX
from ropewalk.systems.payments.rule_versions import FILES_ARE_READ_IN_PARTS

_PARTS_READ: Final = 2
"""The most parts read when one arrives. With more than one, a replica that has restarted catches up."""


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
        self._ahead: dict[bytes, tuple[int, ReadAhead]] = {}
        """How many parts of an upload have been read, and the results. This cache ends with the upload."""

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
            self.forget(own[0])
        self._drop_outdated(upload + bank.encode(), part, content)
        self._shelf.put(self._blob(self._came), content)
        parts[part] = self._came
        self._came += 1
        return ""

    def add_file(self, upload: bytes, file: IncomingFile, *, part_bytes: int) -> int:
        """Store a whole file with the results of reading it, and return its number of parts."""
        for part, piece in enumerate(file.pieces(part_bytes)):
            self.add(upload, part, piece)
        parts = -(-len(file) // part_bytes)
        if file.ahead is not None:
            self._ahead[upload] = parts, file.ahead
        return parts

    def read_ahead(self, upload: bytes, *, rules: int, hashes_records: bool = False) -> None:
        """Read an upload's next parts, if they have arrived. This changes no state."""
        if rules < FILES_ARE_READ_IN_PARTS or len(self._parts[upload]) == 1:
            return
        count, ahead = self._ahead.pop(upload) if upload in self._ahead else (0, ReadAhead(self._shelf, rules))
        for _ in range(_PARTS_READ):
            if count in self._parts[upload]:
                ahead.feed(self._view(upload, count), hashes_records=hashes_records)
                count += 1
        self._ahead[upload] = count, ahead

    def name_of(self, upload: bytes, bank: str) -> bytes:
        """Return the name under which a bank's upload is stored. Earlier releases sent parts without their bank."""
        return name if (name := upload + bank.encode()) in self._parts else upload

    def file(self, upload: bytes, parts: int) -> IncomingFile:
        """Return the received parts numbered below `parts`. The caller verifies completeness by checksum."""
        views = [self._view(upload, part) for part in sorted(self._parts.get(upload, {})) if part < parts]
        if upload not in self._ahead:
            return IncomingFile(views)
        count, ahead = self._ahead[upload]
        if not count == len(views) == len(self._parts[upload]):
            # The caller may read on or finish, and then the results no longer fit these parts.
            del self._ahead[upload]
        return IncomingFile(views, ahead if count <= len(views) else None)

    def part(self, upload: bytes, part: int) -> bytes:
        """Return one received part."""
        return bytes(self._view(upload, part))

    def forget(self, upload: bytes) -> None:
        """Drop an upload's parts."""
        self._parts.pop(upload, None)
        self._ahead.pop(upload, None)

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
        self._ahead = {}

    def _drop_outdated(self, upload: bytes, part: int, content: bytes) -> None:
        """Drop the results of reading if a new part changes bytes that were read, or follows the file's end."""
        if upload not in self._ahead:
            return
        count, ahead = self._ahead[upload]
        is_changed = part < count and self.part(upload, part) != content
        if is_changed or (part >= count and ahead.reading is not None):
            del self._ahead[upload]

    def _view(self, upload: bytes, part: int) -> memoryview:
        return self._shelf.get(self._blob(self._parts[upload][part]))

    def _blob(self, number: int) -> str:
        return f"ach-{self._name}-{number:012}"
