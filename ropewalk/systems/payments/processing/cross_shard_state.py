"""The state of cross-shard files, from their submission until all shards have accepted them.

Checked by: tests/systems/payments/processing/test_cross_shard_files.py
"""

from collections.abc import Mapping

import msgspec

from ropewalk.core import encode_value
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.processing.files import FileKey
from ropewalk.systems.payments.processing.limits import REFUSALS_KEPT
from ropewalk.systems.payments.processing.messages import FileError, FileRefused
from ropewalk.systems.payments.processing.uploads import Uploads


class Asked(msgspec.Struct):
    """A cross-shard file's state on its home shard.

    It has `parts` parts of at most `part_bytes`, and batches for the shards `others`. `waiting` lists those that
    still owe a reply: first their vote and, once the file has a number here (`file`), its number there. `repeats` are
    the duplicate batches that other shards found; with `holds_repeats` they cause the file to be held. `who` and
    `why` describe its release, if it was held.
    """

    key: FileKey
    parts: int
    others: list[int]
    waiting: list[int]
    errors: list[FileError] = []
    errors_total: int = 0
    file: int = -1
    part_bytes: int = 0
    repeats: list[FileError] = []
    holds_repeats: bool = False
    who: str = ""
    why: str = ""

    @property
    def bytes_on_their_way(self) -> int:
        """An upper bound on the bytes in flight: one part per waiting shard, until the file is decided."""
        return self.part_bytes * len(self.waiting) if self.file < 0 else 0


class _Saved(msgspec.Struct, frozen=True):
    asked: list[tuple[bytes, Asked]]
    held: list[tuple[bytes, FileKey]]
    refused: list[tuple[bytes, FileRefused]]
    warnings: list[tuple[bytes, list[FileError]]] = []


class DividedFiles:
    """Cross-shard files by checksum. `contents` has their bytes.

    `asked` are files submitted here that wait for other shards. `held` are files submitted to another shard, for
    which this one has voted yes. `refused` and `warnings` are the recent outcomes of files submitted here.
    """

    def __init__(self, shelf: SegmentStore) -> None:
        self.contents = Uploads(shelf, "divided", files_max=None)
        self.asked: dict[bytes, Asked] = {}
        self.held: dict[bytes, FileKey] = {}
        self.refused: dict[bytes, FileRefused] = {}
        self.warnings: dict[bytes, list[FileError]] = {}

    def __contains__(self, name: bytes) -> bool:
        """Return True if an ACH file with this checksum is waiting for other shards."""
        return name in self.asked or name in self.held

    def has_named(self, key: FileKey) -> bool:
        """Return whether an undecided cross-shard file has this key."""
        return key in self.held.values() or any(each.key == key for each in self.asked.values())

    def refuse(self, name: bytes, answer: FileRefused) -> None:
        """Store an ACH file's refusal among the recent outcomes."""
        _keep(self.refused, name, answer)

    def warn(self, name: bytes, warnings: list[FileError]) -> None:
        """Store an accepted file's warnings among the recent outcomes."""
        if warnings:
            _keep(self.warnings, name, warnings)

    def forget(self, name: bytes) -> None:
        """Drop a decided file's contents and pending state."""
        self.contents.forget(name)
        self.asked.pop(name, None)
        self.held.pop(name, None)

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, without the blobs."""
        saved = _Saved(
            list(self.asked.items()),
            list(self.held.items()),
            list(self.refused.items()),
            list(self.warnings.items()),
        )
        return {**self.contents.save(), "asked": encode_value(saved)}

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot."""
        self.contents.load(parts)
        saved = msgspec.msgpack.decode(parts["asked"], type=_Saved)
        self.asked, self.held = dict(saved.asked), dict(saved.held)
        self.refused, self.warnings = dict(saved.refused), dict(saved.warnings)


def _keep[T](answers: dict[bytes, T], name: bytes, answer: T) -> None:
    """Store an ACH file's outcome, and evict the oldest beyond `REFUSALS_KEPT`."""
    answers[name] = answer
    if len(answers) > REFUSALS_KEPT:
        del answers[next(iter(answers))]
