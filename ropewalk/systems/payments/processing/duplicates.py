"""Detection of batches resubmitted under another file header, such as a payroll exported twice.

Two batches are duplicates if their company, class, date, trace numbers, accounts and amounts all match. No subset is
enough: companies restart their trace numbers daily, and pay the same people the same amounts every month.

A company that sends several files a day may also restart its trace numbers in each, and pay two equal invoices. So
one entry must also have the same *reference*: its identification or cheque number, and its remittance text.

Checked by: tests/systems/payments/processing/test_duplicates.py
"""

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from ropewalk.core import OrderedStore, checksum
from ropewalk.systems.payments.ach.model import Category, File, Rows, forward_batches
from ropewalk.systems.payments.processing.archive import Table, last_numbers, packed, packed_rows

REPEAT_DAYS: Final = 10
"""How many days back duplicate ACH batches are detected: a week and a long weekend."""

_MULTIPLIER: Final = np.uint64(0x9E3779B97F4A7C15)
_HALF: Final = np.uint64(32)
_COMPARED: Final = ("transaction_code", "rdfi", "account", "amount_cents", "trace")
_SHARED: Final = ("odfi", "company_id", "entry_class", "effective_date")
_REMITTANCE: Final = b"705"
"""The record type and the addenda type that begin a remittance record."""
_REMITTANCE_TEXT: Final = slice(3, 83)


class Repeated(NamedTuple):
    """A candidate duplicate: batch `place` of a new file, and batch `earlier` of the earlier `file`."""

    place: int
    file: int
    earlier: int


class Repeats:
    """An index of the latest batch with each fingerprint, and of the earlier ones by their references too."""

    def __init__(self, archive: OrderedStore) -> None:
        self._archive = archive

    def add(
        self,
        number: int,
        contents: File,
        fingerprints: NDArray[np.uint64] | None = None,
        *,
        only_forward: bool = False,
        contents_of: Callable[[int], File] | None = None,
    ) -> None:
        """Index the batches of an ACH file. Pass their `fingerprints` if they are known.

        With `contents_of`, which loads an earlier file, a batch that loses its fingerprint can still be found.
        """
        keys = _keys(contents, fingerprints, only_forward=only_forward)
        if contents_of is not None:
            for key in keys.values():
                if replaced := self._archive.get(key):
                    file, place = last_numbers(replaced, 2)
                    self._archive.put(_key_by_references(key, contents_of(file), place), replaced)
        values = packed_rows(packed(number), np.array([*keys], "i8"))
        self._archive.put_all([*chain.from_iterable(zip(keys.values(), values, strict=True))])

    def remove(self, number: int, contents: File) -> None:
        """Remove the batches of an ACH file, unless a later one has replaced them."""
        for place, key in _keys(contents, None, only_forward=False).items():
            own = packed(number, place)
            if self._archive.get(key) == own:
                self._archive.delete(key)
            elif self._archive.get(by_references := _key_by_references(key, contents, place)) == own:
                self._archive.delete(by_references)

    def find(self, contents: File, fingerprints: NDArray[np.uint64] | None = None) -> Iterator[list[Repeated]]:
        """Yield the candidates of each batch whose fingerprint is known, latest first. `is_same` confirms one."""
        for place, key in _keys(contents, fingerprints, only_forward=True).items():
            if latest := self._archive.get(key):
                values = latest, self._archive.get(_key_by_references(key, contents, place))
                yield [Repeated(place, *last_numbers(each, 2)) for each in values if each]


def is_same(contents: File, earlier: File, repeated: Repeated, *, by_references: bool) -> bool:
    """Return whether two batches would move the same money between the same accounts on the same day."""
    one, other = contents.batches[repeated.place], earlier.batches[repeated.earlier]
    return (
        all(one.columns[name] == other.columns[name] for name in _SHARED)
        and bool(one.entries["amount_cents"].any())
        and bool((one.entries["category"] == Category.FORWARD).all())
        and all(np.array_equal(one.entries[name], other.entries[name]) for name in _COMPARED)
        and (not by_references or _share_a_reference(contents, earlier, repeated))
    )


def _share_a_reference(contents: File, earlier: File, repeated: Repeated) -> bool:
    """Return True if any entry has kept its reference. So an export with a few corrected ones is still a repeat."""
    pairs = zip(_references(contents, repeated.place), _references(earlier, repeated.earlier), strict=True)
    return any(one == other for one, other in pairs)


def _references(contents: File, place: int) -> Iterator[bytes]:
    """Yield the identification or cheque number of each entry in a batch, with its remittance text."""
    entries = contents.batches[place].entries
    columns = (entries[name].tolist() for name in ("individual_id", "addenda_first", "addenda_count"))
    for identification, first, count in zip(*columns, strict=True):
        addenda = map(contents.data, range(first, first + count))
        texts = [each[_REMITTANCE_TEXT] for each in addenda if each.startswith(_REMITTANCE)]
        yield b"\0".join([identification, *texts])


def _key_by_references(fingerprint_key: bytes, contents: File, place: int) -> bytes:
    return Table.BY_REFERENCES.key(checksum(b"\n".join([fingerprint_key, *_references(contents, place)])))


def _keys(contents: File, fingerprints: NDArray[np.uint64] | None, *, only_forward: bool) -> dict[int, bytes]:
    """Return the batches' keys by their places. Only forward batches can be duplicates."""
    if fingerprints is None:
        fingerprints = fingerprints_of(contents.entries, contents.batch_columns)
    places = np.flatnonzero(forward_batches(contents)) if only_forward else np.arange(fingerprints.size)
    return dict(zip(places.tolist(), packed_rows(Table.BY_FINGERPRINT.key(), fingerprints[places]), strict=True))


def fingerprints_of(entries: Rows, batches: Rows) -> NDArray[np.uint64]:
    """Return a 64-bit hash of each of some consecutive batches, given their file's entries."""
    firsts = batches["entry_first"].astype("i8")
    entries = entries[firsts[0] : firsts[-1] + batches["entry_count"][-1]]
    mixed = entries["trace"] * _MULTIPLIER
    for column in ("amount_cents", "rdfi"):
        mixed = (mixed ^ (mixed >> _HALF) ^ entries[column].astype("u8")) * _MULTIPLIER
    sums = np.add.reduceat(mixed, firsts - firsts[0])
    return np.asarray((sums ^ batches["effective_date"].astype("S8").view("u8")) * _MULTIPLIER)
