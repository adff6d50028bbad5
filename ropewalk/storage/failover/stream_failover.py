"""One log made of two streams: when the active one stops responding, the writer continues in the other.

The log is a sequence of segments, alternately in stream 0 and stream 1. Segment 0 is everything in stream 0 before
its first fence, so a log written without stream failover can continue with it.

    stream 0   record 1 ─ record 2 ─ fence 0              opening 2: record 6 ─ entry: record 7
    stream 1                              opening 1: record 3 ─ entry: 4 ─ entry: 5

    item      meaning
    opening   segment n begins here, after position `before`, with this record; it names where n - 1 was opened
    entry     the next record of segment n; it names where n was opened, and the previous position
    fence     no later item counts in segment n
    probe     nothing: its acknowledgement shows that a stream is writable

A *position* numbers the records of the log. A *place* numbers the items of one stream.

**Reading.** The first opening of segment n + 1 that names the opening of n counts. An entry counts if it names its
segment and the next position. Everything else is skipped, so an item may safely land late or twice.

**Writing.** The process that opened a segment owns it. If an acknowledgement is missing, the owner opens the next
segment with the same record, once the other stream has acknowledged a probe. Any other process first writes a fence
to the segment, and reads everything before it. The order in the other stream decides whose opening counts.

**Several records in flight.** The owner may send entries ahead. One that overtakes its predecessor is skipped. A
reader may have seen any of them, so the owner's next opening carries them all.

This module has the rules and no I/O: `look` reads, and the functions on a `Claim` say what to append next.
`ropewalk.storage.failover.failover_log` executes them.

Promise:    an acknowledged record stays at its position for every reader; all readers see a prefix of one order; a
            record that was appended once has one position.
Not given:  progress while one stream is unresponsive, if the last segment has no owner or the outage begins during a
            failover.
Checked by: tests/storage/test_stream_failover.py tries every order of events in small cases, and finds planted bugs
"""

import struct
from collections.abc import Iterable, Sequence
from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from ropewalk.core.codec import confirmed_in
from ropewalk.errors import Damaged

_MAGIC: Final = b"RWRELAY"
_HEAD: Final = struct.Struct("<7sBQQQ")
_SUM: Final = struct.Struct("<I")
_HEAD_BYTES: Final = _HEAD.size + _SUM.size
ID_BYTES: Final = 16

_LONG_OPENING: Final = 5
"""The stored kind of an opening with several records. Older releases stop at it, and so can't miss one."""

_ENDED: Final = b"ended"
"""The `Course.id` of a segment whose records all lie before the cursor."""


class Kind(IntEnum):
    """The kind of a stream item. A PLAIN item is a bare record, written without stream failover."""

    PLAIN = 0
    ENTRY = 1
    OPENING = 2
    FENCE = 3
    PROBE = 4


class Item(NamedTuple):
    """One message in a stream."""

    kind: Kind
    segment: int = 0
    opened: int = 0
    """The stream offset where the item's segment was opened; for an opening, the previous segment's."""
    before: int = 0
    """The log position just before the item's record."""
    id: bytes = b""
    """An opening's unique id, since one writer may send several different openings."""
    record: bytes = b""
    more: tuple[bytes, ...] = ()
    """An opening's further records."""


PROBE: Final = Item(Kind.PROBE)


def encode(item: Item) -> bytes:
    """Return the bytes of an item."""
    head = _HEAD.pack(_MAGIC, _LONG_OPENING if item.more else item.kind, item.segment, item.opened, item.before)
    body = msgspec.msgpack.encode((item.record, item.more)) if item.more else item.record
    return b"".join((head, _SUM.pack(crc32(head)), item.id, body))


def is_item(payload: bytes) -> bool:
    """Return True if a payload is an encoded `Item`, and False for a plain record."""
    return payload.startswith(_MAGIC)


def decode(payload: bytes) -> Item:
    """Decode an item. Raises Damaged if its header is corrupt."""
    if not is_item(payload):
        return Item(Kind.PLAIN, record=payload)
    if len(payload) < _HEAD_BYTES or _SUM.unpack_from(payload, _HEAD.size)[0] != crc32(payload[: _HEAD.size]):
        raise _damaged()
    _, kind, segment, opened, before = _HEAD.unpack_from(payload)
    begins = _HEAD_BYTES + (ID_BYTES if kind in (Kind.OPENING, _LONG_OPENING) else 0)
    if kind != _LONG_OPENING:
        return Item(Kind(kind), segment, opened, before, payload[_HEAD_BYTES:begins], payload[begins:])
    try:
        record, more = msgspec.msgpack.decode(payload[begins:], type=tuple[bytes, tuple[bytes, ...]])
    except msgspec.DecodeError as error:
        raise _damaged() from error
    return Item(Kind.OPENING, segment, opened, before, payload[_HEAD_BYTES:begins], record, more)


def _damaged() -> Damaged:
    return Damaged("An item of a log in two streams is damaged. Restore this log from a replica or a backup.")


# Reading.


class Course(NamedTuple):
    """A read cursor: how far the log has been read in both streams."""

    segment: int = 0
    opened: int = 0
    """The stream offset of the current segment's opening."""
    id: bytes = b""
    position: int = 0
    """The log position of the last valid record read."""
    places: tuple[int, int] = (0, 0)
    """The last offset examined in each stream."""
    counted: tuple[int, int] = (0, 0)
    """The offset of the last valid record in each stream. Earlier items are not needed to continue."""
    began: int = 0
    """The position before this segment's first record."""

    @property
    def here(self) -> int:
        """The index of the stream that holds the current segment."""
        return self.segment % 2

    @property
    def there(self) -> int:
        """The index of the stream that will hold the next segment."""
        return 1 - self.segment % 2


def look(course: Course, side: int, place: int, item: Item) -> Course | None:
    """Advance the cursor over a stream's next item. Return None if the other stream must be read first.

    If the cursor's position has advanced, that is the position of the item's last record.
    """
    segment, opened, id_, position, places, counted, began = course
    passed = (place, places[1]) if side == 0 else (places[0], place)
    kind = item.kind
    if side == segment % 2:
        if kind is Kind.PLAIN:
            counts = segment == 0
        elif kind is Kind.OPENING:
            if item.segment > segment:
                return None
            counts = False
        elif kind is Kind.PROBE or item.segment != segment or item.opened != opened:
            counts = False
        elif kind is Kind.FENCE:
            return None
        else:
            counts = id_ != _ENDED and is_next(item, position)
        if not counts:
            return Course(segment, opened, id_, position, passed, counted, began)
        counted = (place, counted[1]) if side == 0 else (counted[0], place)
        return Course(segment, opened, id_, position + 1, passed, counted, began)
    if kind is not Kind.OPENING or item.segment != segment + 1 or item.opened != opened:
        return Course(segment, opened, id_, position, passed, counted, began)
    if item.before > position:
        return None
    # A reader may have seen the record in the segment before, where its answer was missing.
    counted = (place, counted[1]) if side == 0 else (counted[0], place)
    return Course(item.segment, place, item.id, item.before + 1 + len(item.more), passed, counted, item.before)


def is_next(entry: Item, position: int) -> bool:
    """Return True if an entry of the current segment has the next position, and False if it is late or early."""
    if entry.before > position and not 0 < confirmed_in(entry.record) <= position:
        raise Damaged(
            f"The record behind position {position} is missing: the next one in its stream follows position "
            f"{entry.before}. Restore this log from a replica or a backup."
        )
    return entry.before == position


def look_through(course: Course, side: int, items: Iterable[tuple[int, Item]]) -> Course:
    """Advance the cursor over a stream's next (place, item) pairs, until the other stream must be read first."""
    for place, item in items:
        further = look(course, side, place, item)
        if further is None:
            break
        course = further
    return course


class Head(NamedTuple):
    """A stream's first offset, and the item there, if any."""

    place: int
    item: Item | None


def begin(heads: Sequence[Head]) -> Course:
    """Return the initial cursor for two streams that may have been trimmed.

    A trimmed stream begins with a record that counts: see `Course.counted`. Reading starts in the later of the two
    segments.
    """
    places = heads[0].place - 1, heads[1].place - 1
    trimmed = [head.item for head in heads if head.item and head.place > 1]
    known = [item for item in trimmed if item.kind in (Kind.ENTRY, Kind.OPENING)]
    if not known:
        return Course(position=places[0], places=places)
    first = max(known, key=lambda item: item.segment)
    segment = first.segment - 1 if first.kind is Kind.OPENING else first.segment
    # The opening of segment 1 names the last record of segment 0, which may still be there to be read.
    position = first.before if segment else places[0]
    # An entry that was skipped because it came early would fit now.
    return Course(segment, first.opened, _ENDED if first.kind is Kind.OPENING else b"", position, places)


# Writing.


class Phase(Enum):
    """A writer's state in the protocol that appends its record."""

    STRANGER = auto()
    """The writer owns no segment, and has nothing in flight."""
    ASKING = auto()
    """The writer owns no segment, and is probing the next segment's stream."""
    FENCING = auto()
    """The writer is fencing the last segment, which another process may own."""
    OWNER = auto()
    """The writer owns the last segment, and has nothing in flight but entries that it sent ahead."""
    WRITING = auto()
    """The writer owns the last segment, and is appending a record."""
    OPENING = auto()
    """The writer is opening the next segment with its record."""


class Append(NamedTuple):
    """An effect: append each item to its stream, then call `answered` for the first response, or `unanswered`."""

    items: tuple[tuple[int, Item], ...]


class Read(NamedTuple):
    """An effect: read each stream through the given item, then call `read`, or `unread` on failure."""

    through: tuple[tuple[int, int, Item], ...]


class Acknowledge(NamedTuple):
    """An effect: return the record's position to the caller. The records sent ahead in `more` have the next ones."""

    position: int
    more: tuple[bytes, ...] = ()


class Refuse(Enum):
    """An effect: report to the caller why its record has no position."""

    NOT_ACCEPTED = auto()
    """The record is certainly not in the log."""
    OVERTAKEN = auto()
    """The record is not in the log: another process opened a segment, which `Claim.course` has reached."""
    UNKNOWN = auto()
    """The record may be in the log."""


Effect = Append | Read | Acknowledge | Refuse


class Claim(NamedTuple):
    """A process's state as a writer. Discarding it is always safe: the process is then a `Phase.STRANGER`."""

    phase: Phase = Phase.STRANGER
    course: Course = Course()
    record: bytes = b""
    id: bytes = b""
    asked: int = 0
    """The stream offset of the acknowledged probe."""
    is_entered: bool = False
    """Whether the record was sent as an entry of the cursor's current segment."""
    ahead: tuple[bytes, ...] = ()
    """The later records that were sent as entries. Each keeps its position while this writer owns the log."""


Step = tuple[Claim, Effect]


def write(claim: Claim, record: bytes, id_: bytes, known: Course) -> Step:
    """Return the first step of appending a record.

    `id_` is random, and `known` is how far this process has read the log.
    """
    if claim.record == record and claim.phase in (Phase.WRITING, Phase.OPENING):
        # The caller asks again for what is under way.
        return claim, _again(claim)
    if claim.phase is Phase.OWNER and (not claim.ahead or claim.ahead[0] == record):
        claim = claim._replace(phase=Phase.WRITING, record=record, id=id_, is_entered=True, ahead=claim.ahead[1:])
        return claim, Append(((claim.course.here, _entry(claim)),))
    # A fence would stop all writers while the next segment's stream is silent, so that one is asked first.
    claim = Claim(Phase.ASKING, known, record, id_)
    return claim, Append(((known.there, PROBE),))


def switch(claim: Claim) -> Step:
    """Return the step with which a writing owner moves to the other stream by choice, as if its entry were lost."""
    return claim, Append(((claim.course.there, PROBE),))


def sent_through(claim: Claim) -> int | None:
    """Return the position of an owner's last entry, or None if the writer can't send one ahead now."""
    if claim.phase not in (Phase.OWNER, Phase.WRITING):
        return None
    return claim.course.position + (claim.phase is Phase.WRITING) + len(claim.ahead)


def write_ahead(claim: Claim, record: bytes, after: int) -> tuple[Claim, Item]:
    """Return the entry for a record `after` the position `sent_through`. `write` will ask for the same entry."""
    entry = _entry(claim)._replace(before=after, record=record)
    return claim._replace(ahead=(*claim.ahead, record)), entry


def answered(claim: Claim, side: int, place: int) -> Step:
    """Return the writer's next step after stream `side` acknowledged an item at offset `place`."""
    course = claim.course
    match claim.phase:
        case Phase.ASKING:
            return claim._replace(phase=Phase.FENCING, asked=place), Append(((course.here, _fence(course)),))
        case Phase.FENCING:
            return claim, Read(((course.here, place, _fence(course)), (course.there, claim.asked, PROBE)))
        case Phase.WRITING if side == course.there:
            return _open(claim._replace(asked=place), course)
        case Phase.WRITING:
            return claim, Read(((side, place, _entry(claim)),))
    return claim, Read(((side, claim.asked, PROBE), (side, place, _opening(claim))))


def unanswered(claim: Claim) -> Step:
    """Return the writer's next step after no append was acknowledged. The items may still be stored."""
    if claim.phase in (Phase.WRITING, Phase.OPENING):
        return claim, _again(claim)
    # Only probes and fences were sent: the record certainly is not there.
    return Claim(), Refuse.NOT_ACCEPTED


def read(claim: Claim, course: Course) -> Step:
    """Return the writer's next step after the log was read through the acknowledged items."""
    position = claim.course.position
    match claim.phase:
        case Phase.FENCING if course.segment == claim.course.segment:
            return _open(claim, course)
        case Phase.WRITING if course.position > position:
            more = course.position - position - 1
            return Claim(Phase.OWNER, course, ahead=claim.ahead[more:]), Acknowledge(position + 1, claim.ahead[:more])
        case Phase.WRITING:
            return claim, Append(((claim.course.there, PROBE),))
        case Phase.OPENING if is_mine(claim, course):
            return Claim(Phase.OWNER, course), Acknowledge(course.began + 1, claim.ahead)
        case Phase.OPENING if claim.is_entered and course.began > position:
            # Who has opened the next segment has found the record in this one.
            return Claim(), Acknowledge(position + 1, claim.ahead[: course.began - position - 1])
    # What was sent of the record will never count.
    return Claim(course=course), Refuse.OVERTAKEN


def unread(claim: Claim) -> Step:
    """Return the writer's next step after reading the log failed, perhaps because it was trimmed."""
    match claim.phase:
        case Phase.WRITING:
            return claim, Append(((claim.course.there, PROBE),))
        case Phase.FENCING:
            return Claim(), Refuse.NOT_ACCEPTED
    return Claim(), Refuse.UNKNOWN


def is_mine(claim: Claim, course: Course) -> bool:
    """Return True if this writer (`claim`) opened the log segment that the cursor is in."""
    return course.id == claim.id


def _open(claim: Claim, course: Course) -> Step:
    """Return the step that writes the record to the other stream, opening the next log segment.

    A reader that already saw the record in the current segment finds the same bytes there.
    """
    claim = claim._replace(phase=Phase.OPENING, course=course)
    return claim, _again(claim)


def _again(claim: Claim) -> Append:
    """Return the items to resend until one is acknowledged.

    A segment's owner stays in its stream until the other stream responds.
    """
    course = claim.course
    if claim.phase is Phase.WRITING:
        return Append(((course.here, _entry(claim)), (course.there, PROBE)))
    return Append(((course.there, _opening(claim)),))


def _fence(course: Course) -> Item:
    return Item(Kind.FENCE, course.segment, course.opened)


def _entry(claim: Claim) -> Item:
    course = claim.course
    return Item(Kind.ENTRY, course.segment, course.opened, course.position, record=claim.record)


def _opening(claim: Claim) -> Item:
    course = claim.course
    return Item(Kind.OPENING, course.segment + 1, course.opened, course.position, claim.id, claim.record, claim.ahead)
