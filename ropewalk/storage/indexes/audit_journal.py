"""A permanent, tamper-evident audit journal of who did what and why.

The newest entries are in memory, the others in the segment store. Each seal is the SHA-256 of the previous seal and
the entry as JSON with sorted keys. An auditor who recorded a seal can later prove that no entry up to it was changed:

    seal_of(entries[:noted.entries]) == noted.seal

Fields added to an entry's type later must have defaults, which the JSON omits (`omit_defaults`).

Promise:    no entry is ever changed or removed. Memory holds the newest entries, and an index number for each older
            one that has a subject.
Checked by: tests/storage/test_audit_journal.py, tests/systems/payments/controls/test_journal.py
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from hashlib import sha256
from itertools import islice
from types import GenericAlias
from typing import cast

import msgspec

from ropewalk.core.codec import encode_value
from ropewalk.storage.ports.segment_store import SegmentStore

Subject = tuple[str, ...]
"""The subject of an entry. A tuple of only empty strings means no subject."""


class Seal(msgspec.Struct, frozen=True):
    """A journal's entry count, and the seal (chained SHA-256) of its last entry in hexadecimal."""

    entries: int
    seal: str


class _Saved(msgspec.Struct, array_like=True):
    newest: msgspec.Raw
    pieces: int
    subjects: list[tuple[Subject, list[int]]]
    seal: bytes = b""


def seal_of(entries: Iterable[msgspec.Struct], *, behind: str = "") -> str:
    """Return the seal of `entries`, which start a journal or follow the entry whose seal is `behind`."""
    return reduce(_sealed, entries, bytes.fromhex(behind)).hex()


class Journal[E: msgspec.Struct]:
    """The audit journal of one partition. Entries are numbered from 0.

    `subject` returns an entry's subject, and `moment` its time and number, which must ascend. Entries are stored in
    the segment store in chunks of `piece`, under names that begin with `name`.
    """

    def __init__(
        self,
        shelf: SegmentStore,
        kind: type[E],
        *,
        name: str,
        piece: int,
        subject: Callable[[E], Subject],
        moment: Callable[[E], tuple[int, int]],
    ) -> None:
        self._shelf = shelf
        self._entries: msgspec.msgpack.Decoder[list[E]] = msgspec.msgpack.Decoder(
            cast("type[list[E]]", GenericAlias(list, (kind,)))
        )
        self._name = name
        self._piece = piece
        self._subject = subject
        self._moment = moment
        self._newest: list[E] = []
        self._pieces = 0
        self._places: dict[Subject, list[int]] = {}
        self._seal = b""

    def __len__(self) -> int:
        return self._pieces * self._piece + len(self._newest)

    @property
    def seal(self) -> Seal:
        """The current seal and entry count, for an auditor to record."""
        return Seal(len(self), self._seal.hex())

    def add(self, entry: E) -> None:
        """Append an entry."""
        about = self._subject(entry)
        if any(about):
            self._places.setdefault(about, []).append(len(self))
        self._seal = _sealed(self._seal, entry)
        self._newest.append(entry)
        if len(self._newest) == self._piece:
            self._shelf.put(self._blob(self._pieces), encode_value(self._newest))
            self._pieces, self._newest = self._pieces + 1, []

    def listed(self, start: int, limit: int, *, about: Subject = ()) -> list[E]:
        """Return up to `limit` entries from index `start`, optionally only those for the subject `about`."""
        places: Sequence[int] = range(max(start, 0), len(self))
        if any(about):
            found = self._places.get(about, [])
            places = found[bisect_left(found, start) :][:limit]
        return list(islice(self._at(places), limit))

    def newest(self, limit: int, *, about: Subject) -> list[E]:
        """Return the last entries about a subject, in order."""
        places = self._places.get(about, [])
        return list(self._at(places[max(len(places) - limit, 0) :]))

    def behind(self, time_ns: int, number: int) -> int:
        """Return the index of the first entry whose moment is after (`time_ns`, `number`)."""
        return bisect_right(range(len(self)), (time_ns, number), key=lambda place: self._moment(*self._at([place])))

    def blobs(self) -> list[str]:
        """Return the names of the journal's blobs in the segment store."""
        return [self._blob(piece) for piece in range(self._pieces)]

    def save(self) -> bytes:
        """Encode the journal for a snapshot, excluding its blobs."""
        return encode_value((self._newest, self._pieces, sorted(self._places.items()), self._seal))

    def load(self, saved: bytes | memoryview) -> None:
        """Restore from a snapshot. Its blobs must already be stored."""
        read = msgspec.msgpack.decode(saved, type=_Saved)
        self._newest, self._pieces, self._places = self._entries.decode(read.newest), read.pieces, dict(read.subjects)
        # Journals of earlier releases have no seal yet.
        self._seal = read.seal or reduce(_sealed, self._at(range(len(self))), b"")

    def _at(self, places: Sequence[int]) -> Iterator[E]:
        """Yield the entries at ascending indexes, reading each chunk once."""
        read: Mapping[int, list[E]] = {self._pieces: self._newest}
        for place in places:
            piece, row = divmod(place, self._piece)
            if piece not in read:
                read = {self._pieces: self._newest, piece: self._entries.decode(self._shelf.get(self._blob(piece)))}
            yield read[piece][row]

    def _blob(self, piece: int) -> str:
        return f"{self._name}-{piece:08}.journal"


def _sealed(before: bytes, entry: msgspec.Struct) -> bytes:
    return sha256(before + msgspec.json.encode(entry, order="sorted")).digest()
