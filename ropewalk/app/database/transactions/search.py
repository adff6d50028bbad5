"""The entries of a range whose rows have some words, behind `Rows.matching`.

An index with `words=` lists the keys of each word's rows: its postings. No one plan suits all words, and no
statistics are stored. So a search gives equal work to three plans, and follows the one that proves cheap:

    a rare word     its postings end soon. Their rows are looked up, and sorted in the order of the range
    a common word   the range is walked, and each row's text is read. A page fills before the postings end
    in between      the postings end during the walk, and replace the texts for the rest of it

Promise:    each plan gives the same entries, and the choice depends only on what is stored.
Checked by: tests/app/database/test_search.py
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import itemgetter
from typing import Final, NamedTuple

from ropewalk.app.database.key_placement.view import Pairs
from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.store.keys import END, encode_key, first_value
from ropewalk.app.database.store.overlay import pages
from ropewalk.app.database.transactions.field_scans import bulk_page_rows
from ropewalk.app.database.transactions.row_reader import Keys, RowReader, open_rows
from ropewalk.app.database.transactions.transaction import ready_index

_FIRST_POSTINGS: Final = 256
"""Postings of each word that are read before any row."""

_POSTINGS_PER_TEXT: Final = 128
"""Postings that take as long to read as one row's text takes to look up and split."""

_ENTRIES_PER_LOOKUP: Final = 16
"""Entries of the range that take as long to walk as one row takes to look up."""

_FIRST_LOOKUPS: Final = 64
"""Rows of a rare word that are looked up without trying a walk."""

_TEXT_END: Final = len(b"\0\0")


class Source(NamedTuple):
    """The part of an index with `words=` whose entries begin with these encoded values."""

    table: TableDefinition
    definition: IndexDefinition
    values: bytes


class Term(NamedTuple):
    """The beginning of a word, which a row must have in one of the `sources`."""

    word: str
    sources: tuple[Source, ...]


def matching_pages(
    definition: TableDefinition, index: IndexDefinition | None, keys: Keys, terms: Sequence[Term], *, reverse: bool
) -> Iterator[Pairs]:
    """Yield the pages of a range of a table or index as the store has them, with only the matching rows."""
    transaction, _, prefix = open_rows(definition, index)
    start, stop = prefix + keys[0], prefix + keys[1]
    search, walked = _Search(terms), 0
    walk = pages(transaction.store, start, stop, first=64, reverse=reverse, rows_max=bulk_page_rows(transaction))
    while not search.has_rare_word(_FIRST_LOOKUPS + walked // _ENTRIES_PER_LOOKUP):
        if (page := next(walk, None)) is None:
            return
        transaction.checkpoint()
        row_keys = [key[len(prefix) :] for key, _ in page] if index is None else [*map(itemgetter(1), page)]
        entries = dict(zip(page, row_keys, strict=True))
        for entry in search.filtered(entries):
            if search.has_other_words(entries[entry]):
                yield [entry]
        start, stop = (start, page[-1][0]) if reverse else (page[-1][0] + b"\0", stop)
        walked += len(page)
    found = _entries_of(definition, index, search.rare_rows(len(definition.key)))
    remaining = {entry: key for entry, key in found if start <= entry[0] < stop}
    for entry in sorted(remaining, reverse=reverse):
        if search.has_other_words(remaining[entry]):
            yield [entry]


class _Postings:
    """The keys of the rows that have a term. They are sorted once it `is_complete`."""

    def __init__(self, term: Term) -> None:
        self.term, self.is_complete = term, False
        self.keys: list[bytes] = []
        self._pages = chain.from_iterable(map(self._pages_of, term.sources))
        self._wanted = 0
        self.read(_FIRST_POSTINGS)

    def read(self, count: int) -> None:
        """Read this many further keys, on average."""
        self._wanted += count
        while not self.is_complete and len(self.keys) < self._wanted:
            if (page := next(self._pages, None)) is None:
                self.keys.sort()
                self.is_complete = True
            else:
                self.keys += map(itemgetter(1), page)

    def has(self, key: bytes) -> bool:
        """Return True if one of all keys begins with this one."""
        at = bisect_left(self.keys, key)
        return at < len(self.keys) and self.keys[at].startswith(key)

    def _pages_of(self, source: Source) -> Iterator[Pairs]:
        transaction, _, prefix = open_rows(source.table, source.definition)
        start = prefix + source.values + encode_key(self.term.word)[:-_TEXT_END]
        for page in pages(transaction.store, start, start + END, first=64, rows_max=bulk_page_rows(transaction)):
            transaction.checkpoint()
            yield page


class _Search:
    """The postings of all terms, as far as they have been read."""

    def __init__(self, terms: Sequence[Term]) -> None:
        self._postings = [*map(_Postings, terms)]
        self._complete: list[_Postings] = []
        self._note_complete()

    def has_rare_word(self, rows_max: int) -> bool:
        """Return True if a term is known to have at most this many rows."""
        return bool(self._complete) and len(self._complete[0].keys) <= rows_max

    def rare_rows(self, key_fields: int) -> list[bytes]:
        """Return the keys of the rows that have the rarest term, and lack no other one as far as is known."""
        keys = dict.fromkeys(_first_values(key, key_fields) for key in self._complete[0].keys)
        return [key for key in keys if all(each.has(key) for each in self._complete)]

    def filtered(self, entries: dict[tuple[bytes, bytes], bytes]) -> Pairs:
        """Return the entries, given with their rows' keys, that lack no term as far as is known."""
        kept = [*entries]
        for postings in self._complete:
            kept = [entry for entry in kept if postings.has(entries[entry])]
        return kept

    def has_other_words(self, key: bytes) -> bool:
        """Return True if a row has all terms. That reads its texts, unless the postings suffice."""
        if not all(each.has(key) for each in self._complete):
            return False
        missing = [each.term for each in self._postings if not each.is_complete or _may_expire(each.term)]
        for source in dict.fromkeys(source for term in missing for source in term.sources):
            missing = self._missing_after(source, key, missing)
        return not missing

    def _missing_after(self, source: Source, key: bytes, terms: list[Term]) -> list[Term]:
        """Return the terms that are not in the source's rows whose keys begin with `key`."""
        if not any(source in term.sources for term in terms):
            return terms
        self._keep_pace()
        for row in RowReader(source.table, None, None).rows((key, key + END, ()), 4, False, False, self._keep_pace):
            values = source.definition.values_of(row)
            if values is not None and source.definition.encoded(values) == source.values:
                text = " ".join(["", *source.definition.words_of(row)])
                terms = [term for term in terms if source not in term.sources or f" {term.word}" not in text]
                if not terms:
                    break
            self._keep_pace()
        return terms

    def _keep_pace(self) -> None:
        """Read as many postings as match the work on one text."""
        if incomplete := [each for each in self._postings if not each.is_complete]:
            for each in incomplete:
                each.read(_POSTINGS_PER_TEXT // len(incomplete) + 1)
            self._note_complete()

    def _note_complete(self) -> None:
        complete = [each for each in self._postings if each.is_complete]
        if len(complete) > len(self._complete):
            self._complete = sorted(complete, key=lambda each: len(each.keys))


def _entries_of(
    definition: TableDefinition, index: IndexDefinition | None, keys: list[bytes]
) -> Iterator[tuple[tuple[bytes, bytes], bytes]]:
    """Yield what the store has for these rows in a table or index, each with its row's key."""
    transaction, table, prefix = open_rows(definition, index)
    for key in keys:
        if (row := transaction.track(table, key).row) is None:
            continue
        if index is None:
            yield (prefix + key, b""), key
        else:
            yield from (((entry, key), key) for entry in ready_index(table, index).entries_of(row, key))


def _may_expire(term: Term) -> bool:
    """Return True if the postings may have expired rows, which are deleted only later."""
    return any(source.table.expires_by for source in term.sources)


def _first_values(key: bytes, count: int) -> bytes:
    size = 0
    for _ in range(count):
        size += len(first_value(key[size:]))
    return key[:size]
