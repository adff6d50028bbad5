"""Holds: the later events of a subject wait outside the queue while an earlier one is a dead letter.

    k  held, s, subject     its `_Hold`
    k  held, l, row key     the `_Link` of an event, which names the next one
    k  held, e, row key     the event's row of the queue, while it is not there

A hold is a linked list that begins with the failed event. Only the first event runs. When that succeeds or is
discarded, it leaves the list, and the next ones return to the queue under their old keys. If one of those fails, it
is the new dead letter, and the others leave the queue again. A Kafka message's subject is its key.

The entries have the form of `retry_permits`, so a split of any release moves a hold with its dead letter.

Promise:    an event is in exactly one of the queue, its hold and the dead letters; a subject's events take effect in
            order; a run uses a bounded number of entries, and none in a partition without holds.
Not given:  a hold for events without a subject.
Checked by: tests/app/node/background/test_held_events.py
"""

from base64 import b64decode, b64encode
from enum import Enum, auto
from typing import Any, Final, NamedTuple, TypeVar

import msgspec
from msgspec.structs import replace

from ropewalk.app.callables.calls.event_handlers import is_event
from ropewalk.app.callables.registry import Registry
from ropewalk.app.database.messages import Call
from ropewalk.app.database.store.keys import END
from ropewalk.app.database.store.overlay import Readable
from ropewalk.app.database.store.schema import QUEUE_KEYS
from ropewalk.app.database.transactions import queue
from ropewalk.app.database.transactions.inbox import ORDERED
from ropewalk.app.database.transactions.retry_permits import SUFFIX, permit_of
from ropewalk.app.database.transactions.transaction import Transaction
from ropewalk.app.state_machine.execution.scheduler import QueueTask
from ropewalk.core.codec import checksum
from ropewalk.core.partitioning import hash_of

T = TypeVar("T")

_PREFIX: Final = QUEUE_KEYS + b"\0held events\0"
_HOLDS: Final = _PREFIX + b"s"
_LINKS: Final = _PREFIX + b"l"
_EVENTS: Final = _PREFIX + b"e"

_RELEASED_MAX: Final = 128
_RELEASED_BYTES: Final = 262_144
"""The events that return to the queue at once. One for each record would not keep up with a busy subject."""

_COUNTED_MAX: Final = 1_000
"""The holds that one summary reads."""

_MEMBERS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])


class _Hold(msgspec.Struct, frozen=True, array_like=True):
    """The row keys at both ends of a list, its number of events behind the first, and their partition key."""

    first: bytes
    last: bytes
    waiting: int
    partition_key: str


class _Link(msgspec.Struct, frozen=True, array_like=True):
    subject: bytes
    next: bytes = b""


class Turn(Enum):
    """The place of an enqueued command in the hold of its subject."""

    FREE = auto()
    FIRST = auto()
    HELD = auto()


class HeldEvents(NamedTuple):
    """The events that wait behind dead letters, the first since `since_ns`. The counts may be partial."""

    events: int
    subjects: int
    since_ns: int
    is_complete: bool


class SubjectHolds:
    """One leader's access to its partition's holds. Until one may `exist`, events need not look for theirs."""

    def __init__(self, code: Registry, applied: Readable, *, is_enabled: bool) -> None:
        self._code, self._is_enabled = code, is_enabled
        self.exist = bool(applied.page(_HOLDS, _HOLDS + END, limit=1))

    def concern(self, task: QueueTask) -> bool:
        """Return True if a command needs `enter`."""
        return self.exist and _row_key_of(task).endswith(ORDERED)

    def enter(self, transaction: Transaction, task: QueueTask) -> Turn:
        """Store a command that has left the queue in its hold, unless it may run. Call `leave` after the first."""
        entries, row_key = _Entries(transaction), _row_key_of(task)
        if (link := entries.get(_LINKS, row_key, _Link)) is not None:
            hold = entries.hold(link.subject)
            if hold.first == row_key:
                return Turn.FIRST
            if task.key != row_key:
                return Turn.FREE
            entries.put_event(hold, task)
            return Turn.HELD
        # A dead letter that has no link is earlier than the hold.
        for subject in subjects_of(self._code, task.call) if task.failed is None else ():
            if (found := entries.get(_HOLDS, subject, _Hold)) is not None:
                entries.append(subject, found, task)
                return Turn.HELD
        return Turn.FREE

    def leave(self, transaction: Transaction, task: QueueTask) -> int:
        """Remove the first event of a hold, and release the next ones. Return their size."""
        entries = _Entries(transaction)
        subject = entries.link(_row_key_of(task)).subject
        return entries.advance(subject, entries.hold(subject))

    def begin(self, transaction: Transaction, task: QueueTask) -> None:
        """Begin a hold if a command that has failed is an event, and is in none."""
        if not (self._is_enabled and task.key.endswith(ORDERED) and (subjects := subjects_of(self._code, task.call))):
            return
        entries, self.exist = _Entries(transaction), True
        if entries.get(_LINKS, task.key, _Link) or any(entries.get(_HOLDS, each, _Hold) for each in subjects):
            return
        hold = _Hold(task.key, task.key, 0, task.call.partition_key)
        entries.put(_HOLDS, subjects[0], hold, hold)
        entries.put(_LINKS, task.key, _Link(subjects[0]), hold)


class _Entries:
    """The entries of all holds in a transaction."""

    def __init__(self, transaction: Transaction) -> None:
        self._transaction = transaction

    def append(self, subject: bytes, hold: _Hold, task: QueueTask) -> None:
        self.put(_LINKS, hold.last, _Link(subject, task.key), hold)
        self.put(_LINKS, task.key, _Link(subject), hold)
        self.put_event(hold, task)
        hold = replace(hold, last=task.key, waiting=hold.waiting + 1)
        self.put(_HOLDS, subject, hold, hold)
        if self._has_ended(hold.first):
            self.advance(subject, hold)

    def advance(self, subject: bytes, hold: _Hold) -> int:
        while True:
            following = self.link(hold.first).next
            self._write(_LINKS + hold.first + SUFFIX, b"")
            if not following:
                self._write(_HOLDS + subject + SUFFIX, b"")
                return 0
            hold = replace(hold, first=following, waiting=hold.waiting - 1)
            if not self._has_ended(following):
                break
        self.put(_HOLDS, subject, hold, hold)
        row_key, size = hold.first, 0
        for _ in range(_RELEASED_MAX):
            if size >= _RELEASED_BYTES or not row_key or (row := self.get(_EVENTS, row_key, bytes)) is None:
                break
            self._write(_EVENTS + row_key + SUFFIX, b"")
            queue.write_derived(self._transaction, hold.partition_key, row_key, row)
            row_key, size = self.link(row_key).next, size + len(row)
        return size

    def _has_ended(self, row_key: bytes) -> bool:
        """Return True if a leader of release 0.9.0, which knows no holds, has run or discarded an event."""
        return not any(self._read(each) for each in (permit_of(row_key), row_key, _EVENTS + row_key + SUFFIX))

    def hold(self, subject: bytes) -> _Hold:
        return _decoded(self._read(_HOLDS + subject + SUFFIX), _Hold)

    def link(self, row_key: bytes) -> _Link:
        return _decoded(self._read(_LINKS + row_key + SUFFIX), _Link)

    def get(self, prefix: bytes, name: bytes, type_: type[T]) -> T | None:
        stored = self._read(prefix + name + SUFFIX)
        return _decoded(stored, type_) if stored else None

    def put_event(self, hold: _Hold, task: QueueTask) -> None:
        call = replace(task.call, partition_key=hold.partition_key)
        self.put(_EVENTS, task.key, msgspec.msgpack.encode(queue.Enqueued(call)), hold)

    def put(self, prefix: bytes, name: bytes, value: Any, hold: _Hold) -> None:
        text = b64encode(msgspec.msgpack.encode(value))
        self._write(prefix + name + SUFFIX, b"%s-%016x" % (text, hash_of(hold.partition_key)))

    def _read(self, key: bytes) -> bytes:
        return self._transaction.store.get(self._local(key)) or b""

    def _write(self, key: bytes, value: bytes) -> None:
        self._transaction.store.put(self._local(key), value)

    def _local(self, key: bytes) -> bytes:
        if (view := self._transaction.view) is not None:
            view.assign(key, self._transaction.place.partition)
        return key


def subjects_of(code: Registry, call: Call) -> list[bytes]:
    """Identify an event's subject under each name of its source, the present one first."""
    sources = code.derived[_source_names, code].get(call.name)
    if not sources or not (not call.stamp if call.name in code.topic_handlers else is_event(code, call)):
        return []
    parameter = next(iter(code.commands[call.name].signature.parameters))
    # One handler may take a number, and another the same digits as text.
    subject = bytes(_MEMBERS.decode(call.arguments).get(parameter, b"null"))
    return [] if subject in (b"null", b'""') else [checksum(each, b"\0", subject.strip(b'"')) for each in sources]


def held_subjects(store: Readable, after: bytes) -> dict[bytes, str]:
    """Return the partition keys of a page of holds by their subjects, in order, from after a subject on."""
    start = _HOLDS + after + SUFFIX + b"\0" if after else _HOLDS
    page = store.page(start, _HOLDS + END, limit=_COUNTED_MAX)
    return {key[len(_HOLDS) :].removesuffix(SUFFIX): _decoded(value, _Hold).partition_key for key, value in page}


def is_held(store: Readable, row_key: bytes) -> bool:
    """Return True if the event with this key in the queue waits in a hold."""
    return store.get(_EVENTS + row_key + SUFFIX) is not None


def held_behind(store: Readable, row_key: bytes) -> int:
    """Return the number of events that wait behind the dead letter with this key in the queue."""
    if (link := store.get(_LINKS + row_key + SUFFIX)) is None:
        return 0
    hold = _decoded(store.get(_HOLDS + _decoded(link, _Link).subject + SUFFIX) or b"", _Hold)
    return hold.waiting if hold.first == row_key else 0


def held_events(store: Readable) -> HeldEvents | None:
    """Return a summary of a partition's held events, if it has any."""
    if not (first := store.page(_EVENTS, _EVENTS + END, limit=1)):
        return None
    holds = [_decoded(value, _Hold) for _, value in store.page(_HOLDS, _HOLDS + END, limit=_COUNTED_MAX + 1)]
    counts = [each.waiting for each in holds if each.waiting and store.get(each.first) is None]
    is_complete = len(holds) <= _COUNTED_MAX
    if is_complete and not counts:
        # They are being released.
        return None
    return HeldEvents(sum(counts) or 1, len(counts) or 1, queue.due_ns_of(first[0][0][len(_EVENTS) :]), is_complete)


def _row_key_of(task: QueueTask) -> bytes:
    """Return a command's key in the queue, or that of the dead letter whose tombstone it is."""
    return task.key if task.failed is None else task.failed.row_key


def _decoded[T](stored: bytes, type_: type[T]) -> T:
    return msgspec.msgpack.decode(b64decode(stored.partition(b"-")[0]), type=type_)


def _source_names(code: Registry) -> dict[str, list[bytes]]:
    """Return the names of each handler's source. A topic's differ from those of all apps."""
    names = {name: [each.topic.label.encode()] for name, each in code.topic_handlers.items()}
    for (name, _), handler in code.handlers.items():
        names[handler.name] = [each.encode() for each in (name, code.sources[name].renamed_from) if each]
    return names
