"""The archive's format: its objects, their names, and their encoding.

    ropewalk-archive.json                      `Identity`, in the clear
    ropewalk-replaced.json                     the mark of `ropewalk resume`, in the clear: see `replacement`
    ropewalk-question                          random bytes, while `ropewalk resume` asks: see `other_writers`
    ropewalk-probe-RANDOM                      a test of the bucket, deleted at once
    timelines/T/steps/SHARD/N                  `Step`: the records since step N - 1, and the cuts among them
    timelines/T/bases/TIME-N                   `Base`: a checkpoint of all partitions, continued by step N
    timelines/T/files/N-NAME-CHUNK             checkpoint files, blobs and long runs of records, written at step N

A timeline is one unbroken history. Steps are created only if their name is free, so of two writers one wins. The
other continues after it if both have the same history, and otherwise begins a new timeline.

An object is MessagePack or file content, compressed with zlib. It follows a checksum, or a salt if it is encrypted
with AES-256-GCM. Both cover the archive's id and the object's name, so a misplaced object counts as damaged.

Checked by: tests/runtime/archive/test_archive.py, with a stored sample
"""

import hmac
import zlib
from collections.abc import Iterator, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from typing import Final, NamedTuple

import msgspec
from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from ropewalk.core.codec import checksum
from ropewalk.core.consistent_cut import Reached
from ropewalk.host.system import random_bytes
from ropewalk.storage.transfer.backup_format import Head

FORMAT: Final = 1
IDENTITY: Final = "ropewalk-archive.json"
REPLACED: Final = "ropewalk-replaced.json"
QUESTION: Final = "ropewalk-question"
PROBE: Final = "ropewalk-probe-"
CHUNK_BYTES: Final = 4 * 1_048_576
SHARD_STEPS: Final = 1_000
"""The steps in one folder, which S3 lists in one page."""

EPOCH: Final = datetime.fromtimestamp(0, UTC)

_PREFIX_BYTES: Final = 16
_NONCE: Final = bytes(12)
"""Constant, because each object has a key of its own."""


class Identity(msgspec.Struct, frozen=True):
    """The owner of an archive. `key` is a fingerprint of the data key, or empty without encryption.

    `origins` has each service's name, and the checksum of its very first record unless that was already trimmed.
    `owners` has the id of each service's `DataIdentity`. 0.9.0 neither writes nor reads it.
    """

    format: int
    id: str
    key: str
    origins: Mapping[str, str]
    owners: Mapping[str, str] = {}


class File(msgspec.Struct, frozen=True, array_like=True):
    """A reference to content that is stored in chunks."""

    step: int
    checksum: bytes
    size: int


class Run(msgspec.Struct, frozen=True):
    """Consecutive raw records of one log after a position. They are in `payloads`, or in `file`."""

    log: str
    after: int
    payloads: Sequence[bytes] = ()
    file: File | None = None


class Moment(msgspec.Struct, frozen=True):
    """A causally closed cut, which has no write from after `time_ns`.

    It may lack those of the last `uncertain_ns` before that, during which the leaders were asked.
    """

    time_ns: int
    cut: Mapping[str, Reached]
    uncertain_ns: int = 0

    @property
    def complete_ns(self) -> int:
        """The time before which the cut has all acknowledged writes."""
        return self.time_ns - self.uncertain_ns

    def includes(self, other: Moment) -> bool:
        """Return True if no log is behind its position in `other`."""
        return all(log in self.cut and self.cut[log].position >= at.position for log, at in other.cut.items())


class Step(msgspec.Struct, frozen=True):
    """The records up to the cut in `head`, the `earlier` cuts among them, and new blobs by address.

    `cause` says why the timeline began: a key of `timeline_writer.CAUSES`. `uncertain_ns` is that of the
    head's `Moment`. 0.7.0 neither writes nor reads it. 0.10.0 wrote no `stamp`: see `outdated_data`.
    """

    head: Head
    cause: str
    keep_ns: int
    earlier: Sequence[Moment] = ()
    runs: Sequence[Run] = ()
    blobs: Mapping[str, File] = {}
    has_blob_store: bool = False
    uncertain_ns: int = 0
    stamp: int = 0


class Base(msgspec.Struct, frozen=True):
    """A backup. `checkpoints` has each log's snapshot, under the empty name, and then its files."""

    head: Head
    checkpoints: Mapping[str, Sequence[tuple[str, File]]]
    runs: Sequence[Run]
    blobs: Mapping[str, File]
    uncertain_ns: int = 0
    """As in a `Step`."""


class BaseId(NamedTuple):
    """The time of a base, and the first step that may have records after it."""

    time_ns: int
    step: int


def moment_of(head: Head, uncertain_ns: int = 0) -> Moment:
    """Return the moment at which a base or step ends."""
    return Moment(head.time_ns, {log: at.reached for log, at in head.partitions.items()}, uncertain_ns)


def files_of(entry: Base | Step) -> Iterator[File]:
    """Yield all files that a base or step references."""
    yield from (run.file for run in entry.runs if run.file)
    yield from entry.blobs.values()
    if isinstance(entry, Base):
        yield from (file for files in entry.checkpoints.values() for _, file in files)


def format_time(time_ns: int) -> str:
    """Format a time as `restore --at` accepts it."""
    return (EPOCH + timedelta(microseconds=time_ns // 1_000)).isoformat().replace("+00:00", "Z")


class ObjectCodec:
    """Compresses the objects of one archive, and encrypts them if there is a data key."""

    def __init__(self, archive_id: str, data_key: bytes | None) -> None:
        self._id = archive_id.encode()
        self._key = data_key and hmac.digest(data_key, b"ropewalk archive " + self._id, "sha256")
        self.fingerprint = self.file_name(b"") if data_key else ""

    def file_name(self, digest: bytes) -> str:
        """Return the name for content with a checksum. Under encryption it reveals nothing of the content."""
        return (hmac.digest(self._key, b"name " + digest, "sha256")[:_PREFIX_BYTES] if self._key else digest).hex()

    def encode(self, name: str, content: bytes) -> bytes:
        """Return an object's stored form."""
        packed = zlib.compress(content, 1)
        if not self._key:
            return checksum(self._id, name.encode(), packed) + packed
        salt = random_bytes(_PREFIX_BYTES)
        return salt + _cipher(self._key, salt).encrypt(_NONCE, packed, name.encode())

    def decode(self, name: str, stored: bytes) -> bytes | None:
        """Return an object's content, or None if it is damaged."""
        prefix, body = stored[:_PREFIX_BYTES], memoryview(stored)[_PREFIX_BYTES:]
        try:
            if self._key:
                return zlib.decompress(_cipher(self._key, prefix).decrypt(_NONCE, body, name.encode()))
            return zlib.decompress(body) if checksum(self._id, name.encode(), body) == prefix else None
        except InvalidTag, zlib.error:
            return None


def _cipher(key: bytes, salt: bytes) -> AESGCM:
    return AESGCM(hmac.digest(key, b"object " + salt, "sha256"))
