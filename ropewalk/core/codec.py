"""Canonical encoding of records and values: the same bytes on every machine and with any hash seed.

A log record is a fixed header and a body, all little-endian:

    magic 4 | format 1 | kind 1 | machine version 2 | body bytes 4 | of them notes 4 | term 8 | time ns 8
    follows: position 8, checksum 16 | writer 16 | checksum 16 (of all the rest) | body

The body is MessagePack: an array of [request id, command], followed by an array of notes if there are any
(`ropewalk.core.mailbox`). Values are MessagePack too, with maps in key order, so equal values have equal bytes.

Requests' trace contexts and `Record.confirmed` are stored in a note that older releases read as an empty delivery,
which does nothing. A delivery's own trace contexts are a trailing element that they ignore, as is the version of a
sender that is newer than its receiver.

Commands that end with rows are packed if they are long or numerous (`ropewalk.core.columns`). The format is then 2,
and the array has [request id, commands, number packed]. Nodes that read only format 1 stay leaders until all are
updated (`KERNEL_RULES`).

Promise:    `decode_record(encode_record(r)) == r`; a changed bit is found (`Damaged`); an unknown format, kind or
            version is refused (`Damaged`), never guessed.
Checked by: tests/core/test_codec.py
"""

import hashlib
import struct
from collections.abc import Hashable, Iterable, Iterator, Sequence
from enum import IntEnum
from functools import lru_cache
from itertools import groupby
from typing import Any, Final, cast

import msgspec

from ropewalk.core.chain import START, EarlyLink, Head, Link, Position
from ropewalk.core.legacy_ids import stored_id
from ropewalk.core.machine import NO_ID, Request, Shape
from ropewalk.core.mailbox import Delivery, Note, Opening, Result
from ropewalk.core.trace_context import Traced
from ropewalk.errors import Damaged, Rejected, not_text, sentence

MAGIC: Final = b"RPWK"
FORMAT: Final = 1
PACKED: Final = 2
"""The format of a record that has packed commands."""

_PACKED_FROM_BYTES: Final = 8_192
"""Smaller commands are written unpacked: packing would take more time than it saves."""

VERSION_MAX: Final = 0xFFFF
"""The largest machine version that a record can have."""
_FIELDS: Final = struct.Struct("<4sBBHIIQQQ16s16s")
_CHECKSUM_BYTES: Final = 16
HEADER_BYTES: Final = _FIELDS.size + _CHECKSUM_BYTES

_VALUE_ENCODER: Final = msgspec.msgpack.Encoder(order="deterministic")
encode_value: Final = _VALUE_ENCODER.encode
"""Encode a value canonically: equal values give equal bytes.

Not wrapped, because every write calls it.
"""

_DECODERS_MAX: Final = 1_024
"""The size of `decode_value`'s decoder cache, larger than any program's number of reply types."""

_SPARSE: Final = "sparse"


class Kind(IntEnum):
    """The kind of a record: the opening of a leader's term, or a batch of requests."""

    TERM = 1
    BATCH = 2


class Record(msgspec.Struct, frozen=True, gc=False):
    """A log record before it has a position. `writer` is a 16-byte id of the writing process.

    `traces` are the trace contexts of requests, by request number, starting at 1. `confirmed` is set only in a record
    that was sent ahead: see `EarlyLink`.
    """

    kind: Kind
    machine_version: int
    term: int
    time_ns: int
    follows: Head
    writer: bytes
    requests: Sequence[Request] = ()
    notes: Sequence[Note] = ()
    traces: Sequence[Traced] = ()
    confirmed: Position = START


class _Sparse(Delivery, frozen=True, tag=_SPARSE):
    """A delivery with explicit message numbers.

    Its own tag makes releases that assume consecutive numbers refuse it.
    """


class Stored(msgspec.Struct, frozen=True, gc=False):
    """A record read from the log, with its link in the hash chain."""

    link: Link
    record: Record


class _Packed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One or more requests in a packed record. If `count` is 0, it is a single request, unpacked.

    Requests packed together have the same id and prefix, and one row each. The prefix is stored once.
    """

    id: bytes
    command: bytes
    count: int


_REQUESTS_DECODER: Final = msgspec.msgpack.Decoder(list[Request])
_PACKED_DECODER: Final = msgspec.msgpack.Decoder(list[_Packed])
_NOTES_DECODER: Final = msgspec.msgpack.Decoder(list[Note | _Sparse])


class Checksum:
    """An incremental checksum: the first 16 bytes of SHA-256 (FIPS 180-4).

    With hardware support, SHA-256 is twice as fast as BLAKE2b.
    """

    def __init__(self) -> None:
        self._state = hashlib.sha256()

    def update(self, piece: bytes | memoryview) -> None:
        """Add a chunk of data."""
        self._state.update(piece)

    def digest(self) -> bytes:
        """Return the 16-byte checksum of all data so far."""
        return self._state.digest()[:_CHECKSUM_BYTES]


def checksum(first: bytes | memoryview = b"", *others: bytes | memoryview) -> bytes:
    """Return the 16-byte checksum of the concatenated parts."""
    # Every request has one, of one part: begun with that, it takes two thirds of the time.
    state = hashlib.sha256(first)
    for part in others:
        state.update(part)
    return state.digest()[:_CHECKSUM_BYTES]


def checksum_in_steps(chunks: Iterable[bytes | memoryview]) -> Iterator[bytes]:
    """Yield empty bytes for each chunk, so that the caller can pause, and finally the checksum of them all."""
    state = Checksum()
    for chunk in chunks:
        state.update(chunk)
        yield b""
    yield state.digest()


def encode_message(message: object) -> bytes:
    """Encode a command or query. Raises Rejected if it can't be encoded."""
    try:
        return encode_value(message)
    except OverflowError as error:
        at = next(_large_numbers(msgspec.to_builtins(message), "$"), "$")
        raise Rejected(f"The number at `{at}` does not fit into 64 bits. Use a smaller one.") from error
    except RecursionError as error:
        raise Rejected(f"The message is nested too deeply: {error}") from error
    except UnicodeEncodeError as error:
        raise not_text(error) from error
    except (TypeError, ValueError) as error:
        raise Rejected(f"The message can't be encoded: {sentence(error)} Use plain data.") from error


def _large_numbers(value: object, at: str) -> Iterator[str]:
    """Yield the paths of integers that are too large for MessagePack."""
    if isinstance(value, dict):
        for name, each in value.items():
            yield from _large_numbers(each, f"{at}.{name}")
    elif isinstance(value, list | tuple):
        for index, each in enumerate(value):
            yield from _large_numbers(each, f"{at}[{index}]")
    elif isinstance(value, int) and not -(2**63) <= value < 2**64:
        yield at


def decode_value(encoded: bytes, kind: object) -> Any:
    """Decode a value of any type that msgspec supports, with a cached decoder.

    Building a decoder for a union takes 15 times as long as decoding a reply.
    """
    try:
        return _decoder_of(kind).decode(encoded)
    except TypeError:
        # The type can't be a key of the cache, or is none that msgspec knows: this says so.
        return msgspec.msgpack.decode(encoded, type=cast(type, kind))


def read_back(value: object) -> Any:
    """Round-trip a value through its canonical bytes, giving plain data with maps in key order."""
    return msgspec.msgpack.decode(encode_value(value))


@lru_cache(_DECODERS_MAX)
def _decoder_of(kind: Hashable) -> msgspec.msgpack.Decoder[Any]:
    return msgspec.msgpack.Decoder(cast(type, kind))


def encode_record(record: Record, *, row_bytes: int = 0) -> tuple[bytes, bytes]:
    """Return the record's bytes and checksum.

    A nonzero `row_bytes` packs commands that end with such rows.
    """
    notes = _VALUE_ENCODER.encode(_written(record)) if record.notes or record.traces or record.confirmed else b""
    packed = _packed(record.requests, row_bytes) if row_bytes else None
    body = _VALUE_ENCODER.encode(record.requests if packed is None else packed) + notes
    head = _FIELDS.pack(
        MAGIC,
        FORMAT if packed is None else PACKED,
        record.kind,
        record.machine_version,
        len(body),
        len(notes),
        record.term,
        record.time_ns,
        record.follows.position,
        record.follows.checksum,
        record.writer,
    )
    digest = checksum(head, body)
    return b"".join((head, digest, body)), digest


def decode_record(position: Position, payload: bytes, *, machine_version_max: int) -> Stored:
    """Decode and verify the record at `position`.

    Raises Damaged, with advice, if the bytes are corrupt, or this program doesn't know their format, kind or version.
    """
    where = f"The record at position {position}"
    if len(payload) < HEADER_BYTES or payload[:4] != MAGIC:
        raise Damaged(f"{where} is not a Ropewalk record ({len(payload)} bytes). {_RESTORE}")
    (_, format_, kind, machine_version, body_bytes, notes_bytes, term, time_ns, follows, followed, writer) = (
        _FIELDS.unpack_from(payload)
    )
    if format_ not in (FORMAT, PACKED):
        raise Damaged(f"{where} has format {format_}, but this program reads formats up to {PACKED}. {_UPGRADE}")
    body = memoryview(payload)[HEADER_BYTES:]
    stored_checksum = payload[_FIELDS.size : HEADER_BYTES]
    computed = checksum(memoryview(payload)[: _FIELDS.size], body)
    if len(body) != body_bytes or computed != stored_checksum:
        raise Damaged(
            f"{where} is damaged: it has {len(body)} of {body_bytes} body bytes, and checksum "
            f"{computed.hex()} instead of {stored_checksum.hex()}. {_RESTORE}"
        )
    if kind not in _KINDS or machine_version > machine_version_max:
        raise Damaged(
            f"{where} has kind {kind} and machine version {machine_version}, but this program reads kinds "
            f"{sorted(_KINDS)} and versions up to {machine_version_max}. {_UPGRADE}"
        )
    requests, notes = _body(where, body, notes_bytes, is_packed=format_ == PACKED)
    traces: Sequence[Traced] = ()
    confirmed = START
    if notes and isinstance(last := notes[-1], Delivery) and last.sender == _NOBODY:
        notes, traces, confirmed = notes[:-1] or (), last.traces, Position(last.first)
    record = Record(
        kind=_KINDS[kind],
        machine_version=machine_version,
        term=term,
        time_ns=time_ns,
        follows=Head(Position(follows), followed),
        writer=writer,
        requests=requests,
        notes=notes,
        traces=traces,
        confirmed=confirmed,
    )
    return stored_at(position, record, computed)


def stored_at(position: Position, record: Record, digest: bytes) -> Stored:
    """Return a record with its link, given its position and checksum."""
    if not record.confirmed:
        return Stored(Link(position, digest, record.follows), record)
    link = EarlyLink(position, digest, record.follows)
    link.confirmed = record.confirmed
    return Stored(link, record)


def confirmed_in(payload: bytes) -> Position:
    """Return `Record.confirmed` of an encoded record, or START if it can't be read."""
    try:
        return decode_record(START, payload, machine_version_max=VERSION_MAX).record.confirmed
    except Damaged:
        return START


def bytes_of(stored: Stored, payload: bytes) -> int:
    """Return a log record's size in bytes with its commands unpacked. `payload` is its stored form."""
    if payload[len(MAGIC)] != PACKED:
        return len(payload)
    return HEADER_BYTES + sum([len(request.command) for request in stored.record.requests])


def _packed(requests: Sequence[Request], row_bytes: int) -> list[_Packed] | None:
    """Return the requests with their commands packed, or None if packing shortens none."""
    if sum([len(request.command) for request in requests]) < _PACKED_FROM_BYTES:
        return None
    # Imported where there are rows: most services have none, and NumPy takes a tenth of a second.
    from ropewalk.core.columns import pack

    def begin_of(request: Request) -> bytes | None:
        begin_bytes = len(request.command) - row_bytes
        return request.command[:begin_bytes] if 0 <= begin_bytes < row_bytes and request.id == NO_ID else None

    found: list[_Packed] = []
    for begin, group in groupby(requests, key=begin_of):
        alike = list(group)
        # The length of the beginning is what is left when readers divide by the count: it has to be smaller.
        if begin is not None and len(begin) < len(alike):
            whole = begin + b"".join([request.command[len(begin) :] for request in alike])
            packed = pack(whole, row_bytes=row_bytes) if len(whole) >= _PACKED_FROM_BYTES else None
            if packed is not None:
                found.append(_Packed(NO_ID, packed, len(alike)))
                continue
        for request in alike:
            is_long = len(request.command) >= _PACKED_FROM_BYTES
            packed = pack(request.command, row_bytes=row_bytes) if is_long else None
            found.append(_Packed(request.id, request.command if packed is None else packed, int(packed is not None)))
    return found if any(each.count for each in found) else None


def _requests(encoded: memoryview, *, is_packed: bool) -> list[Request]:
    try:
        return _unpacked(_PACKED_DECODER.decode(encoded)) if is_packed else _REQUESTS_DECODER.decode(encoded)
    except msgspec.ValidationError:
        # Earlier releases stored ids of any type.
        if is_packed:
            packed = msgspec.msgpack.decode(encoded, type=list[tuple[msgspec.Raw, bytes, int]])
            return _unpacked([_Packed(stored_id(id_), command, count) for id_, command, count in packed])
        plain = msgspec.msgpack.decode(encoded, type=list[tuple[msgspec.Raw, bytes]])
        return [Request(stored_id(id_), command) for id_, command in plain]


def _unpacked(requests: Sequence[_Packed]) -> list[Request]:
    from ropewalk.core.columns import unpack

    found: list[Request] = []
    for each in requests:
        whole = unpack(each.command) if each.count else each.command
        if each.count <= 1:
            found.append(Request(each.id, whole))
            continue
        row_bytes, begin_bytes = divmod(len(whole), each.count)
        begin, rows = whole[:begin_bytes], range(begin_bytes, len(whole), row_bytes)
        found += [Request(each.id, begin + whole[start : start + row_bytes]) for start in rows]
    return found


def _written(record: Record) -> list[object]:
    """Return a record's metadata (`notes`) in stored form, with its trace contexts appended."""
    notes = [_trimmed(note) for note in record.notes]
    if record.traces or record.confirmed:
        notes.append(_fields(Delivery(_NOBODY, _NOBODY, record.confirmed, (), traces=record.traces)))
    return notes


def _trimmed(note: Note) -> object:
    match note:
        case Delivery():
            return _fields(note)
        case Result(position, digest, failures, events, b""):
            return (
                ("result", position, digest, failures, events) if events else ("result", position, digest, failures)
            )
        case Opening(partitions, Shape(replies, writes, state, b""), rules):
            return "opening", partitions, (replies, writes, state), rules
        case _:
            return note


def _fields(delivery: Delivery) -> Sequence[object]:
    fields = (_SPARSE if delivery.through else "delivery", *msgspec.structs.astuple(delivery))
    if delivery.version:
        return fields
    if delivery.traces:
        return fields[:-1]
    return fields[:-2] if delivery.through else fields[:-4]


_NOBODY: Final = ""
_KINDS: Final = {int(kind): kind for kind in Kind}
_RESTORE: Final = "No record was skipped. Restore this log from a replica or a backup."
_UPGRADE: Final = "No record was skipped. Start the newer program that wrote it."


def _body(where: str, body: memoryview, notes_bytes: int, *, is_packed: bool) -> tuple[list[Request], Sequence[Note]]:
    end = len(body) - notes_bytes
    try:
        requests = _requests(body[:end], is_packed=is_packed)
        notes = _NOTES_DECODER.decode(body[end:]) if notes_bytes else ()
    except (msgspec.DecodeError, ValueError) as error:
        raise Damaged(f"{where} has a correct checksum, but its body can't be read ({error}). {_UPGRADE}") from error
    read = [Delivery(*msgspec.structs.astuple(note)) if isinstance(note, _Sparse) else note for note in notes]
    return requests, read or ()
