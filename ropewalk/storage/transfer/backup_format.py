"""A backup as a file or a stream: frames, each with a checksum that includes the one before.

    "ropewalk backup\\n"  frame frame …          frame: length of the body 4 | checksum 16 | body

    Head        which services, and how far each partition was when the backup was taken
    Content     each file of the service's blob store, if it has one, named by its address
    Part        a partition begins                      then, for each:
      Records     what its log holds behind the snapshot
      Content     the snapshot, then each of its blobs: the length, then as many `Piece`s as that takes
    End         nothing is missing

A step continues a backup or another step. Its parts have only `Records`.

A backup that breaks off has no `End`, but perhaps a `Broken` that says why.

Promise:    a frame is what was written, and none before it is missing; else `Damaged` with the place.
Checked by: tests/storage/test_backup_format.py
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Final

import msgspec

from ropewalk.core import chain
from ropewalk.core.chain import NO_CHECKSUM, Position
from ropewalk.core.codec import checksum
from ropewalk.core.consistent_cut import Reached
from ropewalk.errors import Damaged, Rejected
from ropewalk.storage.local.identity import DataIdentity

_COMPRESSED: Final = (b"\x1f\x8b", b"BZh", b"\xfd7zXZ\0", b"\x28\xb5\x2f\xfd", b"PK\3\4")
"""The magic numbers of gzip, bzip2, xz, Zstandard and ZIP."""

MAGIC: Final = b"ropewalk backup\n"
FORMAT: Final = 1
FORMAT_WITH_BLOBS: Final = 2
"""The format of a backup with files of a blob store, which release 0.3.0 would not restore."""

PIECE_BYTES: Final = 1_048_576

_FRAME_BYTES_MAX: Final = 256 * 1_048_576
"""Larger than any valid frame. It limits the memory that a damaged length field can request."""

_LENGTH_BYTES: Final = 4


class Frame(msgspec.Struct, frozen=True, array_like=True, tag=True):
    """The base class of the frames that make up a backup."""


class PartitionAt(msgspec.Struct, frozen=True):
    """One partition in a backup: a snapshot at position `base`, and the log from there to `reached`."""

    service: str
    partition: int
    partitions: int
    base: Position
    reached: Reached


class Head(Frame, frozen=True):
    """A backup's header. It was requested from `service`; the other services run on the same nodes.

    `partitions` are keyed by log name. `time_ns` is when it was taken, and `release` is Ropewalk's version.
    `access` is "open", "guarded" under access control, or "secured" if the data is marked so. 0.3.0 didn't write it.
    `blobs` counts the files of a blob store. `omitted` names what the service needs that is not in the backup.
    `is_step` marks a step, in which `base` is the reader's position. `restart` is "trimmed" or "diverged" in a full
    backup that was sent in place of a step. `console` has the console's users and actions, in a full backup.
    `apps` names the services that are an `App`. 0.6.0 didn't write it. `keys` has the grants of access control, in a
    full backup and in an archive's step that changes them. `identities` are those of the services' data, and
    `is_held` is true if that is a copy which was never resumed. 0.9.0 wrote none of these three.
    """

    format: int
    release: str
    time_ns: int
    service: str
    partitions: Mapping[str, PartitionAt]
    access: str | None = None
    blobs: int = 0
    omitted: tuple[str, ...] = ()
    is_step: bool = False
    restart: str = ""
    console: bytes = b""
    apps: tuple[str, ...] | None = None
    keys: bytes = b""
    identities: Mapping[str, DataIdentity] = {}
    is_held: bool = False


_Since = Mapping[str, tuple[Annotated[int, msgspec.Meta(ge=0, le=2**62)], bytes]]


class StepRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the records after `since`, of all logs or of `logs`. It waits up to `wait_s` for the first."""

    since: _Since
    logs: Sequence[str] | None = None
    wait_s: Annotated[float, msgspec.Meta(ge=0, le=30)] = 0.0


class SnapshotsRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the parts of some `services`, without the blobs whose checksum is in `omit`.

    The response can't be restored. It is an empty step if the logs still end at `since`.
    """

    services: Sequence[str]
    since: _Since = {}
    omit: frozenset[bytes] = frozenset()


def positions_of(head: Head) -> dict[str, chain.Head]:
    """Return the position and checksum at which each log of a backup or step ends."""
    return {log: chain.Head(at.reached.position, at.reached.checksum) for log, at in head.partitions.items()}


class Part(Frame, frozen=True):
    """A frame that starts one partition, identified by its log name."""

    log: str


class Records(Frame, frozen=True):
    """A frame with the next raw records of a log."""

    payloads: Sequence[bytes]


class Content(Frame, frozen=True):
    """A frame that starts a blob, or a snapshot if `name` is empty."""

    name: str
    size: int


class Piece(Frame, frozen=True):
    """A frame with the next chunk of a snapshot or blob."""

    content: bytes


class End(Frame, frozen=True):
    """The last frame of a complete backup."""


class Broken(Frame, frozen=True):
    """The end of a backup that could not be finished."""

    because: str


_FRAMES: Final = Head | Part | Records | Content | Piece | End | Broken
_DECODER: Final = msgspec.msgpack.Decoder(_FRAMES)


class FrameWriter:
    """Encodes one backup, frame by frame."""

    def __init__(self) -> None:
        self._before = b""

    def encode(self, frame: Frame) -> bytes:
        """Return the bytes of the next frame."""
        body = msgspec.msgpack.encode(frame)
        digest = checksum(self._before or NO_CHECKSUM, body)
        begin = b"" if self._before else MAGIC
        self._before = digest
        return b"".join((begin, len(body).to_bytes(_LENGTH_BYTES, "little"), digest, body))


def read_frames(pieces: Iterator[bytes], *, where: str) -> Iterator[Frame]:
    """Yield the frames of a backup, from `Head` to `End`, reading chunks of any size.

    Raises Damaged, with the offset, if it is truncated or corrupt. Raises Rejected if it is not a backup, or is from
    a newer release. Error messages begin with `where`.
    """
    stream = _Stream(pieces)
    if (start := stream.take(len(MAGIC))) != MAGIC:
        hint = " It is compressed: decompress it first." if start.startswith(_COMPRESSED) else ""
        raise Rejected(f"{where} is not a Ropewalk backup.{hint}")
    before = NO_CHECKSUM
    while True:
        begin = stream.at
        frame, before = _read_frame(stream, before, where)
        if begin == len(MAGIC) and not isinstance(frame, Head):
            raise Damaged(f"{where} has no header.")
        if isinstance(frame, Broken):
            raise Damaged(f"{where} is incomplete: {frame.because}")
        yield frame
        if isinstance(frame, End):
            if stream.take(1):
                raise Damaged(f"{where} has extra data after its end, at byte {stream.at - 1:,}.")
            return


def _read_frame(stream: _Stream, before: bytes, where: str) -> tuple[Frame, bytes]:
    begin = stream.at
    length = int.from_bytes(stream.take(_LENGTH_BYTES), "little")
    digest = stream.take(len(NO_CHECKSUM))
    body = stream.take(length) if length <= _FRAME_BYTES_MAX else b""
    if stream.has_ended:
        raise Damaged(
            f"{where} is cut off: it ends at byte {stream.at:,}, inside a part that begins at byte {begin:,}."
        )
    if checksum(before, body) != digest:
        raise Damaged(f"{where} is damaged between bytes {begin:,} and {begin + length:,}.")
    if before == NO_CHECKSUM:
        _check_format(body, where)
    try:
        return _DECODER.decode(body), digest
    except msgspec.DecodeError as error:
        raise Rejected(f"{where} can't be read at byte {begin:,} ({error}). A newer release wrote it.") from error


def _check_format(body: bytes, where: str) -> None:
    """Raise Rejected if the backup's header has an unsupported format version."""
    try:
        format_ = msgspec.msgpack.decode(body)[1]
    except msgspec.DecodeError, LookupError, TypeError:
        format_ = None
    if format_ not in (FORMAT, FORMAT_WITH_BLOBS):
        raise Rejected(
            f"{where} has format {format_}, but this release reads up to {FORMAT_WITH_BLOBS}. Use a newer release."
        )


class _Stream:
    """A reader over chunks of any size. `at` is the offset, and `has_ended` is set after a short read."""

    def __init__(self, pieces: Iterator[bytes]) -> None:
        self._pieces = pieces
        self._rest = memoryview(b"")
        self.at = 0
        self.has_ended = False

    def take(self, size: int) -> bytes:
        """Read the next `size` bytes, or fewer at the end of the stream."""
        parts: list[memoryview] = []
        missing = size
        while missing > 0:
            if not self._rest:
                piece = next(self._pieces, None)
                if piece is None:
                    self.has_ended = True
                    break
                self._rest = memoryview(piece)
                continue
            parts.append(self._rest[:missing])
            self._rest = self._rest[missing:]
            missing -= len(parts[-1])
        taken = b"".join(parts)
        self.at += len(taken)
        return taken
