"""Whether a file continues an earlier run, and which of its rows that has imported.

    the same file within a day; refused rows mended or removed; rows appended       it continues
    no row of the last file with this name, and no copy of a file with another      it is new
    anything else                                                                   the user decides

A row's key is made of the import's name, its values, and how many equal rows precede it. The app remembers keys as
long as request ids. After that, the checksums and the sample in a run's record recognize its rows.

Promise:    no file is applied twice, and no row is skipped for being in another file, unless the user asks for that.
Checked by: tests/app/data_tools/test_import_runs.py
"""

import secrets
from array import array
from collections.abc import Callable, Iterable, Sequence
from enum import Enum, auto
from heapq import nsmallest
from itertools import compress, islice
from math import inf
from typing import Final

from ropewalk.app.data_tools.imports.spool import RowKeys
from ropewalk.app.state_machine.execution.import_messages import (
    KEYS_MAX,
    REFUSED_MAX,
    SAMPLE_ROWS,
    EarlierRun,
    ImportRecord,
    ImportReply,
)
from ropewalk.core.codec import checksum
from ropewalk.errors import Rejected

_MODULUS: Final = 2**127 - 1
_SAMPLE_SHIFT: Final = 80
"""A sample has the first 48 bits of each checksum, which JSON keeps exactly."""

_RECENT_S: Final = 3_600
"""If the app remembers no row of a run this recent, it has imported none."""

_COPY_SHARE: Final = 0.9
"""A file with this share of another's imported rows counts as an edited copy."""

_UNKNOWN, _NO, _YES = range(3)
_CHOICE: Final = "Use --again to import all rows, or --resume to skip those. Nothing was sent."


class Intent(Enum):
    """The user's flag for earlier runs: nothing, `--name`, `--resume` or `--again`."""

    UNKNOWN = auto()
    NAMED = auto()
    RESUME = auto()
    AGAIN = auto()


def run_after(
    last: ImportReply,
    keys_within: Callable[[bytes], RowKeys],
    scope: bytes,
    find: Callable[[list[str]], set[str]],
    intent: Intent,
) -> ImportRun:
    """Return the run that follows the app's records of a file. Raises Rejected if the user must decide."""
    named = last.record or ImportRecord()
    run = ImportRun(keys_within(bytes.fromhex(named.scope) or scope), find)
    for other in () if intent is Intent.AGAIN else last.others:
        # A file that continues its own name's run has nothing to do with others that begin or end alike.
        if (other.record.time_ns, other.record.order) == (named.time_ns, named.order) or (
            other.place and run.has_most_of(named)
        ):
            continue
        copy = ImportRun(keys_within(bytes.fromhex(other.record.scope)), find)
        if other.record.rows > len(other.record.refused) and (not other.place or copy.has_most_of(other.record)):
            copy.follow_copy(other, intent)
            return copy
    run.follow(named, last.age_s, intent)
    return run


class ImportRun:
    """One run over a file whose rows have these `keys`.

    `find` returns the keys that the app remembers. `is_done` is 1 at the places of rows that need not be sent.
    """

    def __init__(self, keys: RowKeys, find: Callable[[list[str]], set[str]]) -> None:
        self._keys, self._find, self._places = keys, find, range(len(keys))
        self._record = ImportRecord(rows=len(keys), scope=keys.scope.hex())
        self._content, self._order = self._sums(self._places)
        self._lists_all_refused = True
        self._is_accepted = bytearray(b"\1") * len(keys)
        self._was_imported = bytearray(len(keys))
        self.is_done = bytearray(len(keys))
        self.needs_last_record = False
        """True if only the last record tells which rows are done, so that it must stay until this run ends."""

    def key_at(self, place: int) -> str:
        """Return the key to send with a row."""
        return self._keys[place] + self._record.salt

    def was_imported(self, place: int) -> bool:
        """Return True if `imported_among` has found a row."""
        return self._was_imported[place] == _YES

    def imported_among(self, places: Iterable[int]) -> Sequence[int]:
        """Return the places of the rows that the app remembered when this run first asked."""
        imported, places = array("I"), iter(places)
        while page := [*islice(places, KEYS_MAX)]:
            keys = {
                self.key_at(each): each for each in page if self._was_imported[each] == _UNKNOWN and self._keys[each]
            }
            remembered = self._find([*keys])
            for key, place in keys.items():
                self._was_imported[place] = _YES if key in remembered else _NO
            imported.extend(filter(self.was_imported, page))
        return imported

    def has_most_of(self, record: ImportRecord) -> bool:
        """Return True if this file has nearly all rows that a run has imported."""
        return len(self._sampled(record.sample)) >= max(1, _COPY_SHARE * len(record.sample))

    def follow(self, last: ImportRecord, age_s: float, intent: Intent) -> None:
        """Relate this run to the last. Raises Rejected if the user must decide."""
        count, refused = len(self._keys), {*last.refused}
        expected = array("I", (each for each in range(min(last.rows, count)) if each not in refused))
        is_same = f"{self._sums(expected)[1]:x}" == last.order
        # An interrupted run with --again goes on when its command is repeated.
        if intent is Intent.AGAIN and not (is_same and last.salt and not last.has_ended and count == last.rows):
            self._record.salt = f".{secrets.token_hex(8)}"
            self._was_imported = bytearray([_NO]) * count
            return
        self._record.salt, self._record.last_key = last.salt, last.last_key
        if is_same:
            self._continue(last, expected, age_s, intent)
            if intent is Intent.UNKNOWN and not self.needs_last_record:
                self._ask(self.imported_among([each for each in refused if each < count]))
                self._ask(self.imported_among(range(last.rows, count)))
            return
        repeated = self.imported_among(self._places) if intent is Intent.UNKNOWN else ()
        if not (last.refused and f"{self._sums(repeated)[0]:x}" == last.content):
            self._ask(repeated)
        self._follow_forgotten(last, age_s, intent)

    def follow_copy(self, other: EarlierRun, intent: Intent) -> None:
        """Continue another run that had this file's rows. Raises Rejected without --resume."""
        if intent is not Intent.RESUME:
            rows = "nearly all of whose rows are in this one" if other.place else "with the same rows"
            raise Rejected(f"A file {rows} was imported {_ago(other.age_s)}. {_CHOICE}")
        # Another caller's keys are never found, so finding none proves nothing.
        self.follow(other.record, inf, intent)

    def _continue(self, last: ImportRecord, expected: Sequence[int], age_s: float, intent: Intent) -> None:
        if not expected:
            return
        is_remembered = bool(self.imported_among(expected[:1]))
        if not last.has_ended:
            if age_s > _RECENT_S and intent is not Intent.AGAIN and not is_remembered:
                raise _forgotten()
        elif last.refused or intent is Intent.RESUME or self._find([last.last_key]):
            for place in expected:
                self.is_done[place] = bool(self._keys[place])
            self.needs_last_record = not is_remembered
        else:
            raise Rejected(f"A run has imported {len(expected):,} of these rows {_ago(age_s)}. {_CHOICE}")

    def _follow_forgotten(self, last: ImportRecord, age_s: float, intent: Intent) -> None:
        """Look for rows of another file with this name whose request ids have expired."""
        if not last.has_ended and age_s <= _RECENT_S:
            return
        sampled = self._sampled(last.sample or [_number_of(last.last_key.removesuffix(last.salt)) >> _SAMPLE_SHIFT])
        if len(self.imported_among(sampled)) == len(sampled):
            return
        if not (last.has_ended and 0 < len(last.sample) < SAMPLE_ROWS):
            raise _forgotten()
        # The sample has all rows of a small file.
        if intent is not Intent.RESUME:
            self._ask(sampled)
        for place in sampled:
            self.is_done[place] = True
        self.needs_last_record = True

    def _sampled(self, sample: Iterable[int]) -> list[int]:
        places = compress(self._places, map({*sample}.__contains__, map(self._sample_at, self._places)))
        return [each for each in places if self._keys[each]]

    def _sample_at(self, place: int) -> int:
        return _number_of(self._keys[place]) >> _SAMPLE_SHIFT

    def _ask(self, repeated: Sequence[int]) -> None:
        if repeated:
            raise Rejected(
                f"Another file with this name had {len(repeated):,} of these {len(self._keys):,} rows. {_CHOICE} "
                "Both apply a row again if you have edited it since its import, so remove such rows first."
            )

    def note_imported(self, key: str, *, is_repeat: bool) -> None:
        """Note a key that has taken effect."""
        if not (is_repeat and self._record.last_key):
            self._record.last_key = key

    def note_refused(self, place: int) -> None:
        """Note a refused row."""
        content, order = self._sums([place])
        self._content, self._is_accepted[place] = (self._content - content) % _MODULUS, False
        self._lists_all_refused = len(self._record.refused) < REFUSED_MAX
        if self._lists_all_refused:
            self._order = (self._order - order) % _MODULUS
            self._record.refused.append(place)

    def record(self, *, has_ended: bool) -> ImportRecord:
        """Return the record to save. Until the run has ended, its sample is the first row that is sent."""
        record, accepted = self._record, map(self._sample_at, compress(self._places, self._is_accepted))
        record.content, record.order = f"{self._content:x}", f"{self._order:x}"
        record.has_ended = has_ended and self._lists_all_refused
        record.sample = nsmallest(SAMPLE_ROWS, accepted) if has_ended else [*islice(accepted, 1)]
        return record

    def _sums(self, places: Iterable[int]) -> tuple[int, int]:
        """Return the checksums of some rows. They are sums, so that a refused row can be taken out."""
        content = order = 0
        for place in places:
            content += (number := _number_of(self._keys[place]))
            order += number * (place + 1)
        return content % _MODULUS, order % _MODULUS


def _number_of(key: str) -> int:
    return int.from_bytes(checksum(key.encode()))


def _ago(age_s: float) -> str:
    count, unit = (age_s / 86_400, "days") if age_s >= 2 * 86_400 else (age_s / 3_600, "hours")
    return f"{count:.0f} {unit} ago" if count >= 2 else "within the last two hours"


def _forgotten() -> Rejected:
    return Rejected(
        "An earlier run has imported some of these rows, or may have, and the app no longer remembers which. Remove "
        "them, or correct refused rows without moving lines, or use --again to import all. Nothing was sent."
    )
