"""All accepted ACH files of a shard, and their indexes.

    accepted ──► unsettled: in memory ──► settled: in the archive ──► deleted, after the retention period
                                           │  ▲
                                      edit ▼  │ commit        a return or reversal changes a few entries

Promise:    memory, and the work for one more file, depend on the unsettled files, not on the settled ones.
Checked by: tests/systems/payments/processing/test_archive.py, test_properties.py
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final, cast

import msgspec
import numpy as np

from ropewalk.core import OrderedStore, checksum, encode_value
from ropewalk.errors import invariant
from ropewalk.storage import SegmentStore
from ropewalk.systems.payments.ach import model
from ropewalk.systems.payments.ach.incremental_reader import Drafts
from ropewalk.systems.payments.ledger.layout import Rows
from ropewalk.systems.payments.processing import trace_index
from ropewalk.systems.payments.processing.archive import (
    PRESENT,
    Expiring,
    Table,
    delete_under,
    end_of,
    last_numbers,
    packed,
    packed_rows,
    page_under,
)
from ropewalk.systems.payments.processing.calendar import DAY_NS
from ropewalk.systems.payments.processing.duplicates import Repeats
from ropewalk.systems.payments.processing.file_contents import FileContents
from ropewalk.systems.payments.processing.files import NO_MINUTE, File, FileKey, FileRecord, FileSummary
from ropewalk.systems.payments.processing.incoming_files import ReadAhead
from ropewalk.systems.payments.processing.layouts import STATE, EntryState
from ropewalk.systems.payments.processing.limits import ENTRIES_STEP, FILES_STEP
from ropewalk.systems.payments.processing.write_buffer import WriteBuffer

_FIRST_BATCH_LINE: Final = 2
"""The line after the file header."""

_decode_summary: Final = msgspec.msgpack.Decoder(FileSummary).decode


class _SavedFiles(msgspec.Struct, frozen=True):
    count: int = 0
    at_home: int = 0
    deleted: int = 0
    # Not to be found in the states alone: while a window is open, files are due that it has done already.
    next_due_minute: int = NO_MINUTE
    large: list[int] = []
    unsettled: list[FileSummary] = []


class Files:
    """The accepted files by number. Its length, and `at_home`, also count the deleted ones."""

    def __init__(self, shelf: SegmentStore, archive: OrderedStore, buffer: WriteBuffer | None = None) -> None:
        self._shelf = shelf
        self._archive = archive
        self._buffer = WriteBuffer(archive) if buffer is None else buffer
        self.repeats = Repeats(archive)
        self._restore(_SavedFiles(), np.zeros(0, STATE))

    def _restore(self, saved: _SavedFiles, states: Rows) -> None:
        self._count, self.at_home, self._deleted = saved.count, saved.at_home, saved.deleted
        self.next_due_minute = saved.next_due_minute
        self._contents = FileContents(self._shelf, self._archive, saved.large)
        self.unsettled: dict[int, File] = {}
        for summary in saved.unsettled:
            state, states = states[: summary.record.entries].copy(), states[summary.record.entries :]
            self.unsettled[summary.record.number] = File(summary, self._contents, self._buffer, state)
        self._order = list(self.unsettled)
        self._edited: dict[int, File] = {}
        self._unchecked: list[int] = []
        self._reserved = 0
        self.to_archive: list[int] = []
        """The files that a closed window has settled, and that are still among the `unsettled` ones."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[File]:
        return filter(None, map(self.find, range(self._count)))

    def __getitem__(self, number: int) -> File:
        file = self.find(number)
        invariant(file is not None, "a file that is referred to is kept", file=number)
        return cast(File, file)

    def contents_of(self, number: int) -> model.File:
        """Return the records of a file that is kept."""
        return self[number].contents

    def find(self, number: int) -> File | None:
        """Return a file, or None if it never existed or was deleted. To change a settled one, use `edit`."""
        file = self.unsettled.get(number) or self._edited.get(number)
        if file is None and 0 <= number < self._count and (summary := self._archive.get(Table.FILES.key(number))):
            return File(_decode_summary(summary), self._contents, self._buffer)
        return file

    def edit(self, number: int) -> File:
        """Return a file whose changes the next `commit` stores."""
        file = self[number]
        if number not in self.unsettled:
            self._edited[number] = file
        return file

    def commit(self) -> None:
        """Write the files that were edited or have just settled to the archive."""
        if not self._edited:
            return
        for number, file in self._edited.items():
            self._archive.delete(Table.EXPIRY.key(file.last_day, Expiring.FILE, number))
            file.store_states()
            self._archive.put(Table.EXPIRY.key(file.last_day, Expiring.FILE, number), PRESENT)
            self._archive.put(Table.FILES.key(number), encode_value(file.summary()))
        self._unchecked, self._edited = list(self._edited), {}

    def named(self, key: FileKey) -> File | None:
        """Return the accepted file with this key, or None."""
        return self._indexed(_header_key(key))

    def with_checksum(self, name: bytes) -> File | None:
        """Return the file with this checksum, or None."""
        return self._indexed(Table.BY_CHECKSUM.key(name))

    @property
    def has_deleted(self) -> bool:
        """True if the retention period has deleted a file."""
        return self._deleted > 0

    def deleted_as(self, contents: model.File, ahead: ReadAhead | None = None) -> int | None:
        """Return the number of a deleted file that had the same records, or None. `ahead` may have read them."""
        if not self._deleted:
            return None
        key = _tombstone_key(contents) if ahead is None else Table.DELETED.key(ahead.records_checksum(contents))
        number = self._archive.get(key)
        return None if number is None else int.from_bytes(number)

    def page(self, first: int, limit: int, *, sender: int | None = None) -> list[File]:
        """Return files from number `first` on; with `sender`, only those that this institution sent whole."""
        prefix = Table.FILES.key() if sender is None else Table.BY_SENDER.key(sender)
        numbers = [number for number, _ in page_under(self._archive, prefix, first=first, limit=limit)]
        if sender is None:
            numbers += self._order[bisect_left(self._order, first) :][:limit]
        return [self[number] for number in sorted(numbers)[:limit]]

    def settled_since(self, day: int, originators: list[int]) -> Iterator[File]:
        """Yield the files in which entries of these originators may have settled since a day, oldest first."""
        numbers = {number for number, file in self.unsettled.items() if file.last_settled_day >= day}
        for originator in originators:
            prefix = Table.BY_ORIGINATOR.key(originator)
            for key, _ in self._archive.items(packed(prefix, day), end_of(prefix)):
                numbers.update(last_numbers(key, 1))
        return (self[number] for number in sorted(numbers))

    def add(self, record: FileRecord, contents: model.File, batches: Rows, *, drafts: Drafts | None = None) -> File:
        """Store a new file. Its entries start as accepted, without a due minute.

        The caller indexes its batches in `repeats`, and its entries with `index_traces`.
        """
        self._contents.put(record.number, contents, batches, drafts)
        tally = [[0, 0, 0] for _ in EntryState]
        tally[EntryState.ACCEPTED] = [record.entries, record.debit_cents, record.credit_cents]
        return self._index(record, np.zeros(record.entries, STATE), tally)

    def index_traces(self, file: File, first_row: int, end_row: int) -> None:
        """Index a range of a file's entries, so that returns find them."""
        self._archive.put_all([*chain.from_iterable(trace_index.index_rows(file, first_row, end_row).items())])

    def delete(self, number: int) -> None:
        """Delete a settled file and its index rows. A checksum stays, so that it can't be paid again."""
        file = self[number]
        for key in chain(
            self._index_rows(file), trace_index.index_rows(file), _originator_keys(file), [Table.FILES.key(number)]
        ):
            self._archive.delete(key)
        for table in (Table.STATES, Table.RETURN_TRACES):
            delete_under(self._archive, table.key(number))
        self.repeats.remove(number, file.contents)
        self._archive.put(_tombstone_key(file.contents), packed(number))
        self._contents.delete(number)
        self._deleted += 1

    def next_unsettled(self, first: int) -> File | None:
        """Return the first unsettled file from number `first` on, or None."""
        place = bisect_left(self._order, first)
        return self.unsettled[self._order[place]] if place < len(self._order) else None

    def unreserved(self) -> File | None:
        """Return the first file with entries whose funds are not reserved yet, or None."""
        while (file := self.next_unsettled(self._reserved)) is not None:
            if file.reserved < file.record.entries:
                return file
            self._reserved = file.record.number + 1
        return None

    def note_due(self, file: File) -> None:
        """Lower `next_due_minute` to when a file's next entries are due, or archive the file if it has settled."""
        self.next_due_minute = min(self.next_due_minute, file.next_due_minute)
        if file.has_settled:
            number = file.record.number
            self._edited[number] = self.unsettled.pop(number)
            del self._order[bisect_left(self._order, number)]
            for key in _originator_keys(file):
                self._archive.put(key, PRESENT)

    def find_due(self, *, through_minute: int, in_steps: bool = False) -> None:
        """Recompute `next_due_minute` after settling the entries due by `through_minute`, and archive settled files.

        With `in_steps`, most of them are left to `archive_step`.
        """
        self.next_due_minute, self.to_archive = NO_MINUTE, []
        for number, file in list(self.unsettled.items()):
            if file.next_due_minute <= through_minute:
                file.find_due()
            if in_steps and file.has_settled:
                self.to_archive.append(number)
            else:
                self.note_due(file)
        self.archive_step()

    def archive_step(self) -> None:
        """Move the next few files of `to_archive` to the archive."""
        entries = 0
        for _ in range(FILES_STEP):
            if not self.to_archive or entries >= ENTRIES_STEP:
                return
            file = self.unsettled[self.to_archive.pop(0)]
            entries += file.record.entries
            self.note_due(file)

    def earliest_due(self, *, first: int = 0) -> int:
        """Return the earliest due minute of the files from number `first` on, or NO_MINUTE.

        Entries that are not reserved yet are included.
        """
        minutes = (file.earliest_due for number, file in self.unsettled.items() if number >= first)
        return min(minutes, default=NO_MINUTE)

    def check(self) -> None:
        """Raise Bug if the tally of an unsettled file, or of one that was just archived, is wrong."""
        for file in chain(self.unsettled.values(), filter(None, map(self.find, self._unchecked))):
            file.check()
        self._unchecked = []

    def blobs(self) -> list[str]:
        """Return the names of the blobs in the segment store."""
        return self._contents.blobs()

    def save(self) -> dict[str, bytes]:
        """Return a snapshot, without the blobs and the archive."""
        summaries, large = [file.summary() for file in self.unsettled.values()], sorted(self._contents.large)
        saved = _SavedFiles(self._count, self.at_home, self._deleted, self.next_due_minute, large, summaries)
        return {
            # It is left out if empty, so that replicas of earlier releases have the same digest.
            **({"to_archive": encode_value(self.to_archive)} if self.to_archive else {}),
            "unsettled": encode_value(saved),
            "states": b"".join(file.state.tobytes() for file in self.unsettled.values()),
        }

    def load(self, parts: Mapping[str, bytes | memoryview]) -> None:
        """Restore from a snapshot. Its blobs must already be stored, and the archive loaded."""
        states = np.frombuffer(parts["states"], STATE)
        if "unsettled" in parts:
            self._restore(msgspec.msgpack.decode(parts["unsettled"], type=_SavedFiles), states)
            if "to_archive" in parts:
                self.to_archive = msgspec.msgpack.decode(parts["to_archive"], type=list[int])
            return
        # Up to release 0.3.0, a snapshot had all files.
        next_due_minute, due = msgspec.msgpack.decode(parts["due"], type=tuple[int, list[int]])
        self._restore(_SavedFiles(), states)
        for record, minute in zip(msgspec.msgpack.decode(parts["files"], type=list[FileRecord]), due, strict=True):
            self._contents.migrate(record.number)
            file = self._index(record, states[: record.entries].copy(), [])
            self.repeats.add(record.number, file.contents)
            self.index_traces(file, 0, record.entries)
            file.next_due_minute, states = minute, states[record.entries :]
            self.note_due(file)
            self.commit()
        self.next_due_minute = next_due_minute

    def _index(self, record: FileRecord, state: Rows, tally: list[list[int]]) -> File:
        """Add a file whose contents are stored to the indexes, and to the unsettled files."""
        contents, batches = self._contents.get(record.number, record.control_line)
        senders = batches["odfi"]
        has_one_sender = record.batches == record.whole.batches and (senders == senders[0]).all()
        summary = FileSummary(
            record,
            is_at_home=int(contents.batch_columns["header_line"][0]) == _FIRST_BATCH_LINE,
            sender=int(senders[0]) if has_one_sender else None,
            last_day=record.time_ns // DAY_NS,
            last_settled_day=int(state["settled_day"].max()),
            tally=tally,
        )
        file = self.unsettled[record.number] = File(summary, self._contents, self._buffer, state)
        self._order.append(record.number)
        self._count += 1
        self.at_home += file.is_at_home
        self._archive.put_all([*chain.from_iterable(self._index_rows(file).items())])
        return file

    def _index_rows(self, file: File) -> dict[bytes, bytes]:
        record = file.record
        rows = dict.fromkeys((_header_key(record.key), Table.BY_CHECKSUM.key(record.checksum)), packed(record.number))
        if file.sender is not None:
            rows[Table.BY_SENDER.key(file.sender, record.number)] = PRESENT
        return rows

    def _indexed(self, key: bytes) -> File | None:
        number = self._archive.get(key)
        return None if number is None else self[int.from_bytes(number)]


def _header_key(key: FileKey) -> bytes:
    return Table.BY_HEADER.key(checksum(encode_value(key)))


def _tombstone_key(contents: model.File) -> bytes:
    records = np.ascontiguousarray(contents.rows[: contents.control_line])
    return Table.DELETED.key(checksum(records.reshape(-1).data))


def _originator_keys(file: File) -> list[bytes]:
    originators = np.array(sorted(set(file.batches["originator"].tolist()) - {-1}), "i8")
    suffix = packed(file.last_settled_day, file.record.number)
    return [key + suffix for key in packed_rows(Table.BY_ORIGINATOR.key(), originators)]
