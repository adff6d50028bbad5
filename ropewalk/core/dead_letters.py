"""Dead letters: messages, events and timers whose command raised, stored with their error until retried.

Their sender has already acted, so only an operator may discard one, or an app that cancels its own timer. Later
messages must not wait for a fix either. So an outage can leave any number of them, and they are in an ordered store:

    a  number                   the dead letter
    e  number                   its `_Entry`, which is small
    f  position, serial         its number, in the order of the failures
    k  key's checksum, number   the note of one of its `Labels`

While they fit into a snapshot, that lists them as earlier releases did, and those can read it.

Pure:       no I/O, clock or randomness.
Promise:    memory does not grow with the number or the size of dead letters, and none is dropped for a limit.
Checked by: tests/core/test_dead_letters.py, tests/app/state_machine/execution/test_many_dead_letters.py
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple, Protocol, cast, runtime_checkable

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.chunked_encoder import array_head
from ropewalk.core.codec import checksum
from ropewalk.core.lsm.ordered_store import OrderedStore
from ropewalk.core.lsm.sstable import Rows
from ropewalk.core.machine import Failure, Received, Saved, Step

SETTLE_BY_HAND: Final = "Settle it by hand, then remove this dead letter with a retry by its number."
"""The sentence in the error of a dead letter that can never apply. A retry of all leaves those."""

SEND_AGAIN: Final = "No retry can help: send it again, and discard this dead letter."
"""The sentence in the error of a dead letter whose message has not been received in a usable form."""

_LETTERS: Final = b"a"
_ENTRIES: Final = b"e"
_FAILURES: Final = b"f"
_KEYS: Final = b"k"
_END: Final = b"\xff"
_NUMBER_BYTES: Final = 8

_FEW_LETTERS: Final = 256
_FEW_BYTES: Final = 1_048_576
"""So few dead letters fit into a snapshot, and the store gives up its files. Deletions alone would not free those."""


class DeadLetter(msgspec.Struct, frozen=True, omit_defaults=True):
    """A failed message, with its error, its attempts, and the position and time of its last failure.

    `number` identifies it within its partition. If its app has since cancelled its key, it `is_cancelled`, and only
    a retry by its number runs it.
    """

    number: int
    position: Position
    time_ns: int
    attempts: int
    error: str
    message: Received
    is_cancelled: bool = False


def error_text(failure: Failure) -> str:
    """Format a failure as a dead letter's `error`: the error, followed by its source line."""
    return f"{failure.error} ({failure.line})"


class Labels(NamedTuple):
    """The terms by which a machine finds a dead letter without reading the others.

    Dead letters are counted by `category`, of which there must be few. Each of the `keys` has a note.
    """

    category: str = ""
    keys: Mapping[bytes, int] = {}


class _Entry(msgspec.Struct, frozen=True, array_like=True):
    """The facts that remove or mark a dead letter without reading it. `size` is that of its command."""

    position: Position
    serial: int
    time_ns: int
    size: int
    category: str
    key_checksums: list[bytes]
    is_cancelled: bool


class _Summary(msgspec.Struct):
    """All that is in memory. It is an object, so a release that expects the list of dead letters refuses it."""

    last_number: int = 0
    last_serial: int = 0
    """Counts every failure, including those of a retry."""
    count: int = 0
    size: int = 0
    """The bytes of all commands."""
    counts: dict[str, int] = {}
    """By `Labels.category`."""
    span_ns: tuple[int, int] | None = None


_encode: Final = msgspec.msgpack.encode
_decode_letter: Final = msgspec.msgpack.Decoder(DeadLetter).decode
_decode_entry: Final = msgspec.msgpack.Decoder(_Entry).decode


class DeadLetterQueue:
    """The dead letters of one partition, by number."""

    def __init__(self, store: OrderedStore | None = None) -> None:
        self.store = store or OrderedStore()
        self.labels_of: Callable[[bytes], Labels] = lambda _: Labels()
        """A function of a dead letter's command. Its results are stored, so they must never change."""
        self._summary = _Summary()

    def __len__(self) -> int:
        return self._summary.count

    def __contains__(self, number: int) -> bool:
        return self._entry(number) is not None

    @property
    def span_ns(self) -> tuple[int, int] | None:
        """When the first and the last dead letter failed, if there are any."""
        return self._summary.span_ns

    @property
    def counts(self) -> Mapping[str, int]:
        """The number of dead letters in each `Labels.category`."""
        return self._summary.counts

    def get(self, number: int) -> DeadLetter | None:
        """Return a dead letter, or None."""
        stored = self.store.get(_LETTERS + _encoded(number))
        return None if stored is None else _decode_letter(stored)

    def numbers(self, *, after: int = 0) -> Iterator[int]:
        """Yield the numbers after `after`, in order."""
        return (number for number, _ in self._rows(_ENTRIES, after))

    def listed(self, *, after: int = 0, limit: int, bytes_max: int | None = None) -> list[DeadLetter]:
        """Return up to `limit` dead letters after number `after`, in order. The last may exceed `bytes_max`."""
        letters, size = [], 0
        for number in islice(self.numbers(after=after), limit):
            stored = cast(bytes, self.store.get(_LETTERS + _encoded(number)))
            letters.append(_decode_letter(stored))
            size += len(stored)
            if bytes_max is not None and size >= bytes_max:
                break
        return letters

    def with_key(self, key: bytes, *, after: int = 0) -> Iterator[tuple[int, int]]:
        """Yield the number and the note of each dead letter with this key in its `Labels`, in order."""
        return ((number, int(note)) for number, note in self._rows(_KEYS + checksum(key), after))

    def take(self, numbers: Sequence[int]) -> list[DeadLetter]:
        """Remove and return dead letters. Unknown numbers are skipped."""
        letters = list(filter(None, map(self.get, dict.fromkeys(numbers))))
        self.remove(numbers)
        return letters

    def remove(self, numbers: Iterable[int]) -> None:
        """Remove dead letters without reading them. Unknown numbers are skipped."""
        for number in numbers:
            if (entry := self._entry(number)) is not None:
                for key in _keys_of(number, entry):
                    self.store.delete(key)
                self._count(entry, -1)
        if len(self) <= _FEW_LETTERS and self._summary.size <= _FEW_BYTES and not self.store.is_small():
            rest = [cast(DeadLetter, self.get(number)) for number in self._by_failure()]
            self._replace_all(self._summary.last_number, rest)
        self._find_span()

    def mark_cancelled(self, numbers: Sequence[int]) -> None:
        """Set `is_cancelled` of some dead letters. Unknown numbers are skipped."""
        for number in numbers:
            if (entry := self._entry(number)) is not None and not entry.is_cancelled:
                marked = msgspec.structs.replace(entry, is_cancelled=True)
                self.store.put(_ENTRIES + _encoded(number), _encode(marked))
                self._write(msgspec.structs.replace(cast(DeadLetter, self.get(number)), is_cancelled=True))

    def keep(
        self, message: Received, error: str, *, position: Position, time_ns: int, before: DeadLetter | None = None
    ) -> int:
        """Dead-letter a message and return its number. `before` was taken for a retry, if it failed again."""
        summary = self._summary
        if before is None:
            summary.last_number += 1
        number, attempts = (summary.last_number, 1) if before is None else (before.number, before.attempts + 1)
        self._add(DeadLetter(number, position, time_ns, attempts, error, message))
        summary.span_ns = (time_ns if summary.span_ns is None else summary.span_ns[0]), time_ns
        return number

    def adopt_lines(self, position: Position, failures: Sequence[Failure]) -> None:
        """Replace the source lines in a record's dead letters with those that the leader logged.

        Line numbers differ between program versions. A replay uses the leader's note, so a follower that applied the
        record before the note arrived must too, or their digests would differ.
        """
        failures = [each for each in failures if each.step is not Step.REQUEST and not each.is_answered]
        if not failures:
            return
        errors = {number: cast(DeadLetter, self.get(number)).error for number in self._by_failure(_encoded(position))}
        for failure in failures:
            number = next((each for each, error in errors.items() if error.startswith(f"{failure.error} (")), None)
            if number is not None and errors.pop(number) != error_text(failure):
                self._write(msgspec.structs.replace(cast(DeadLetter, self.get(number)), error=error_text(failure)))

    def save(self) -> Saved:
        """Return a snapshot."""
        if self.store.is_small():
            return Saved({"aside": b"".join(self.canonical())})
        return Saved({"aside": _encode(self._summary)}).joined(self.store.save("aside_rows"))

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. That of an old release has no part for dead letters."""
        if "aside_rows" in parts:
            self._summary = msgspec.msgpack.decode(parts["aside"], type=_Summary)
            self.store.load(parts["aside_rows"])
        elif "aside" in parts:
            last_number, listed = msgspec.msgpack.decode(parts["aside"], type=tuple[int, list[msgspec.Raw]])
            self._replace_all(last_number, map(_decode_letter, listed))
        else:
            self._replace_all(0, ())
        self._find_span()

    def canonical(self) -> Iterator[bytes]:
        """Return the last number and the list of all present dead letters, as MessagePack in chunks.

        It is the same on all replicas, including those of earlier releases.
        """
        head = array_head(2) + _encode(self._summary.last_number) + array_head(len(self))
        return chain([head], _letters_in(self.store.frozen_rows()))

    def _entry(self, number: int) -> _Entry | None:
        stored = self.store.get(_ENTRIES + _encoded(number))
        return None if stored is None else _decode_entry(stored)

    def _rows(self, prefix: bytes, after: int) -> Iterator[tuple[int, bytes]]:
        """Yield the number and the value of each row with a prefix, after a number."""
        rows = self.store.items(prefix + _encoded(after) + b"\0", prefix + _END)
        return ((int.from_bytes(key[-_NUMBER_BYTES:]), value) for key, value in rows)

    def _by_failure(self, position: bytes = b"") -> list[int]:
        """Return the numbers of all dead letters, or of one record's, in the order in which they failed."""
        prefix = _FAILURES + position
        return [int.from_bytes(number) for _, number in self.store.items(prefix, prefix + _END)]

    def _add(self, letter: DeadLetter) -> None:
        self._summary.last_serial += 1
        labels = self.labels_of(letter.message.command)
        entry = _Entry(
            letter.position,
            self._summary.last_serial,
            letter.time_ns,
            len(letter.message.command),
            labels.category,
            list(map(checksum, labels.keys)),
            letter.is_cancelled,
        )
        notes = [b"%d" % each for each in labels.keys.values()]
        values = [_encode(letter), _encode(entry), _encoded(letter.number), *notes]
        self.store.put_all(list(chain.from_iterable(zip(_keys_of(letter.number, entry), values, strict=True))))
        self._count(entry, 1)

    def _write(self, letter: DeadLetter) -> None:
        self.store.put(_LETTERS + _encoded(letter.number), _encode(letter))

    def _count(self, entry: _Entry, sign: int) -> None:
        summary = self._summary
        summary.count += sign
        summary.size += sign * entry.size
        summary.counts[entry.category] = summary.counts.get(entry.category, 0) + sign
        if not summary.counts[entry.category]:
            del summary.counts[entry.category]

    def _replace_all(self, last_number: int, letters: Iterable[DeadLetter]) -> None:
        self.store.clear()
        self._summary = _Summary(last_number)
        for letter in letters:
            self._add(letter)

    def _find_span(self) -> None:
        def time_at_end(*, reverse: bool) -> int:
            [(_, number)] = self.store.page(_FAILURES, _FAILURES + _END, limit=1, reverse=reverse)
            return cast(_Entry, self._entry(int.from_bytes(number))).time_ns

        self._summary.span_ns = (time_at_end(reverse=False), time_at_end(reverse=True)) if self else None


def _encoded(number: int) -> bytes:
    """Encode a number or position. An operator may name any number, and no dead letter has 0 or the highest."""
    return min(max(number, 0), 2**63).to_bytes(_NUMBER_BYTES)


def _keys_of(number: int, entry: _Entry) -> list[bytes]:
    """Return the keys of all rows of a dead letter, in the order of the table above."""
    suffix = _encoded(number)
    return [
        _LETTERS + suffix,
        _ENTRIES + suffix,
        _FAILURES + _encoded(entry.position) + _encoded(entry.serial),
        *(_KEYS + each + suffix for each in entry.key_checksums),
    ]


def _letters_in(groups: Iterable[Rows]) -> Iterator[bytes]:
    """Yield the encoded dead letters, which are a store's first rows, in chunks."""
    for keys, values in groups:
        yield b"".join(value for key, value in zip(keys, values, strict=True) if key.startswith(_LETTERS))
        if keys and not keys[-1].startswith(_LETTERS):
            return


@runtime_checkable
class LetterReader(Protocol):
    """A machine that reads its partition's dead letters, in order to name some in `Outcome.revoked`."""

    def read_letters_from(self, letters: DeadLetterQueue) -> None:
        """Take the partition's dead letters, and set their `labels_of`, before a snapshot or a record."""
        ...
