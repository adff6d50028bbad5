"""The entries of a range whose rows have some words, behind `Rows.matching`.

An index with `words=` lists the keys of each word's rows: its postings. No one plan suits all words, and no
statistics are stored. So a search shares its work among three plans, and follows the one that proves cheap:

    a rare word     its postings end soon. Their rows are looked up, and sorted in the order of the range
    a common word   the range is walked, and each row's text is read. A page fills before the postings end
    in between      the postings end during the walk, and replace the texts for the rest of it

Promise:    each plan gives the same entries, and the choice depends only on what is stored.
Checked by: tests/app/database/test_search.py
"""

from bisect import bisect_left, insort
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, compress
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast

from ropewalk.app.database.key_placement.view import Pairs
from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.store.keys import END, InvalidKey, encode_key, field_names, first_values
from ropewalk.app.database.store.overlay import pages
from ropewalk.app.database.store.schema import PREFIX_BYTES
from ropewalk.app.database.transactions.deletions import may_hide
from ropewalk.app.database.transactions.field_scans import decoder_for
from ropewalk.app.database.transactions.row_reader import Keys, RowReader, open_rows
from ropewalk.app.database.transactions.transaction import ready_index

if TYPE_CHECKING:
    from ropewalk.app.database.rows.indexes.words import Words

_FIRST_POSTINGS: Final = 256
"""Postings of each word that are read before any row."""

_POSTINGS_PER_TEXT: Final = 1
"""Postings that are read for each text of a row that lacks a term, times the misses for each hit."""

_MISSES_PER_HIT_MAX: Final = 128
"""Bounds that factor. A text takes as long as 12 postings, so these then get ten times the time."""

_ENTRIES_PER_CANDIDATE: Final = 4
"""Entries that take as long to read as it takes to find a posting's row in its key."""

_ENTRIES_PER_LOOKUP: Final = 16
"""Entries of the range that take as long to walk as one row takes to look up."""

_FIRST_LOOKUPS: Final = 64
"""Rows of a rare word that are looked up without trying a walk."""

_PAGE_ROWS: Final = 256
"""The longest page that the store reads in compiled code."""

_FEW_TEXTS: Final = 16
"""A row with fewer texts has them decoded together. More are read one by one, until they have all terms."""

_TEXT_END: Final = len(b"\0\0")


class Source(NamedTuple):
    """The part of an index of words or vectors whose entries begin with these encoded values."""

    table: TableDefinition
    definition: IndexDefinition
    values: bytes

    @property
    def words(self) -> Words:
        """The entries of an index with `words=`."""
        return cast("Words", self.definition.search)

    def pages(self, start: bytes) -> Iterator[Pairs]:
        """Yield its entries that have these bytes after the values, with a checkpoint before each page."""
        transaction, _, prefix = open_rows(self.table, self.definition)
        if transaction.pacer is not None:
            transaction.pacer.is_considerate = True
        start = prefix + self.values + start
        for page in pages(transaction.store, start, start + END, first=_PAGE_ROWS // 4, rows_max=_PAGE_ROWS):
            transaction.checkpoint()
            yield page

    def has_row(self, row: object) -> bool:
        """Return True if a row of its table belongs to it, even one without words."""
        values = self.definition.values_of(row)
        return values is not None and self.definition.encoded(values) == self.values


class Term(NamedTuple):
    """The beginning of a word, which a row must have in one of the `sources`.

    A search without words has the empty word, for which a row must only belong to one of them.
    """

    word: str
    sources: tuple[Source, ...]


def matching_pages(
    definition: TableDefinition, index: IndexDefinition | None, keys: Keys, terms: Sequence[Term], *, reverse: bool
) -> Iterator[Pairs]:
    """Yield the pages of a range of a table or index as the store has them, with only the matching rows."""
    transaction, _, prefix = open_rows(definition, index)
    start, stop = prefix + keys[0], prefix + keys[1]
    search = _Search(terms, definition)
    walk = pages(transaction.store, start, stop, first=64, reverse=reverse, rows_max=_PAGE_ROWS)
    while (few := search.few_candidates()) is None:
        if (page := next(walk, None)) is None:
            return
        transaction.checkpoint()
        row_keys = [key[len(prefix) :] for key, _ in page] if index is None else [*map(itemgetter(1), page)]
        for at in search.possible(row_keys):
            if search.matches(row_keys[at]):
                yield [page[at]]
        start, stop = (start, page[-1][0]) if reverse else (page[-1][0] + b"\0", stop)
    remaining = {entry: key for entry, key in _entries_of(definition, index, few) if start <= entry[0] < stop}
    for entry in sorted(remaining, reverse=reverse):
        if search.matches(remaining[entry]):
            yield [entry]


def is_within(definition: TableDefinition, index: IndexDefinition | None, keys: Keys, source: Source) -> bool:
    """Return True if the bounds of a range show that all its rows belong to a source."""
    names = _listed_fields(definition, source.table, source.definition)
    if names is None or (source.table is definition and source.definition.where is not None):
        return False
    if index is None:
        ordered = [(name, False) for name in definition.key]
    else:
        ordered = [] if index.key or index.each in names else list(index.fields)
    has_values = keys[0].startswith(source.values) and keys[1].startswith(source.values)
    return has_values and ordered[: len(names)] == [(name, False) for name in names]


class _Postings:
    """The keys of the rows that have a term. They are sorted once it `is_complete`."""

    def __init__(self, term: Term) -> None:
        self.term, self.is_complete = term, False
        self.start = f" {term.word}"
        self.keys: list[bytes] = []
        start = encode_key(term.word)[:-_TEXT_END]
        self._pages = chain.from_iterable(each.pages(start) for each in term.sources)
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


class _Texts:
    """The texts of a source's rows. If it `may_hide`, some postings are of rows that are deleted only later."""

    def __init__(self, source: Source) -> None:
        self._source, index = source, source.definition
        self._transaction, self._table, _ = open_rows(source.table, None)
        self.may_hide = may_hide(self._transaction, source.table)
        self._spaced, self._fields = source.words.spaced, source.words.fields
        names = (*self._fields, *(name for name, _ in index.fields))
        self._decode = decoder_for(self._transaction, self._table, names)

    def remove_found(self, key: bytes, starts: set[str]) -> int:
        """Remove the `starts` of words that the rows below a key have, and return how many rows were read."""
        start, index, count = self._table.prefix + key, self._source.definition, len(self._fields)
        self._transaction.checkpoint()
        stored = [] if self._decode is None else self._transaction.store.page(start, start + END, limit=_FEW_TEXTS)
        if (decoded := self._decoded(stored)) is None:
            return self._remove_by_rows(key, starts)
        for (stored_key, row), values in zip(stored, decoded, strict=True):
            words = self._spaced(values[:count])
            if found := [each for each in starts if each in words]:
                if index.where is None:
                    is_in_source = index.encoded(values[count:]) == self._source.values
                else:
                    tracked = self._transaction.track(self._table, stored_key[PREFIX_BYTES:], row)
                    is_in_source = self._source.has_row(tracked.row)
                if is_in_source:
                    starts.difference_update(found)
        return len(stored)

    def _decoded(self, stored: Pairs) -> Iterator[tuple[Any, ...]] | None:
        """Return the searched and the indexed fields of a few usual rows, which is much faster than whole rows."""
        view = self._transaction.view
        if self._decode is None or len(stored) == _FEW_TEXTS or (view is not None and view.meets_migration):
            return None
        try:
            return self._decode([value for _, value in stored]) if stored else iter(())
        except ValueError:
            return None

    def _remove_by_rows(self, key: bytes, starts: set[str]) -> int:
        rows = 0
        for row in _rows_below(self._source, key):
            rows += 1
            words = self._spaced([getattr(row, name) for name in self._fields])
            starts.difference_update([each for each in starts if each in words])
            if not starts:
                break
        return rows


class _Search:
    """The postings of all terms as far as they have been read, in a search for the rows of one table."""

    def __init__(self, terms: Sequence[Term], definition: TableDefinition) -> None:
        self._definition = definition
        self._postings = [_Postings(each) for each in terms if each.word]
        self._without_words = [each for each in terms if not each.word]
        sources = dict.fromkeys(source for each in self._postings for source in each.term.sources)
        self._texts = {source: _Texts(source) for source in sources}
        self._unproven = [
            each for each in self._postings if any(self._texts[at].may_hide for at in each.term.sources)
        ]
        """The terms that only a text can prove, since a posting's row may be hidden."""
        self._complete: list[_Postings] = []
        """The rarest first."""
        self._candidates: set[bytes] | None = None
        """The rows that have all complete terms, once listing them is cheap."""
        self._walked = self._misses = self._hits = 0
        self._note_complete()

    def few_candidates(self) -> list[bytes] | None:
        """Return the keys of all rows that may match, if looking them up is cheaper than walking on."""
        if not self._complete:
            return None
        if self._candidates is None:
            work = self._walked + sum(len(each.keys) for each in self._postings)
            if len(rarest := self._complete[0].keys) > _FIRST_LOOKUPS + work // _ENTRIES_PER_CANDIDATE:
                return None
            keys = {first_values(key, len(self._definition.key)) for key in rarest}
            for postings in self._complete[1:]:
                keys = set(filter(postings.has, keys))
            self._candidates = keys
        is_few = len(self._candidates) <= _FIRST_LOOKUPS + self._walked // _ENTRIES_PER_LOOKUP
        return sorted(self._candidates) if is_few else None

    def possible(self, keys: list[bytes]) -> Sequence[int]:
        """Return the places of the keys that lack no complete term."""
        self._walked += len(keys)
        places: Sequence[int] = range(len(keys))
        if self._candidates is not None:
            return [*compress(places, map(self._candidates.__contains__, keys))]
        for postings in self._complete:
            places = [at for at in places if postings.has(keys[at])]
        return places

    def matches(self, key: bytes) -> bool:
        """Return True if a row has all terms. That reads its texts, unless the postings suffice."""
        for postings in self._complete:
            if not postings.has(key):
                return False
        for term in self._without_words:
            if not any(_belongs(self._definition, key, source) for source in term.sources):
                return False
        missing = [each for each in self._postings if not each.is_complete or each in self._unproven]
        texts = 1
        for source, reader in self._texts.items():
            if starts := {each.start for each in missing if source in each.term.sources}:
                texts += reader.remove_found(key, starts)
                missing = [each for each in missing if each.start in starts or source not in each.term.sources]
        if not missing:
            self._hits += 1
            return True
        self._misses += 1
        # The more texts a hit takes, the less likely they fill a page first.
        share = min(self._misses // (self._hits + 1) + 1, _MISSES_PER_HIT_MAX)
        # One complete term spares more texts than several that are half read.
        max(missing, key=lambda each: len(each.keys)).read(texts * share * _POSTINGS_PER_TEXT)
        self._note_complete()
        return False

    def _note_complete(self) -> None:
        for postings in self._postings:
            if postings.is_complete and postings not in self._complete:
                insort(self._complete, postings, key=lambda each: len(each.keys))
                if self._candidates is not None:
                    self._candidates = set(filter(postings.has, self._candidates))
                self._misses = self._hits = 0


def _rows_below(source: Source, key: bytes) -> Iterator[Any]:
    rows = RowReader(source.table, None, None).rows((key, key + END, ()), 4, False, False, lambda: None)
    return filter(source.has_row, rows)


def _belongs(definition: TableDefinition, key: bytes, source: Source) -> bool:
    """Return True if a row belongs to a source, which may be of another table.

    A ticket belongs to a tenant's messages if it has one of them, or names that tenant itself.
    """
    transaction, table, _ = open_rows(definition, None)
    if (row := transaction.track(table, key).row) is None:
        return False
    if source.table is definition:
        return source.has_row(row)
    if (names := _listed_fields(definition, source.table, source.definition)) is not None:
        # A field of the same name may be of a type that no index can hold.
        with suppress(InvalidKey):
            if source.definition.prefix([getattr(row, name) for name in names]) == source.values:
                return True
    return next(_rows_below(source, key), None) is not None


@lru_cache(maxsize=256)
def _listed_fields(listed: TableDefinition, texts: TableDefinition, index: IndexDefinition) -> list[str] | None:
    """Return the listed table's field for each field of an index on the texts, or None if it lacks one.

    The first fields of both keys correspond by their places, and others by their names.
    """
    own = {name: name for name in field_names(listed.row_type) or ()} | dict(zip(texts.key, listed.key, strict=False))
    names = [name for name, _ in index.fields]
    return [own[name] for name in names] if own.keys() >= {*names} else None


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
