"""Indexes whose searches return the best rows first, as an app declares and calls them.

    by_word = articles.index("tenant", words={"title": 3, "body": 1})       by_word.find(tenant).ranked(text)
    by_meaning = articles.index("tenant", vector="embedding", size=384)     by_meaning.find(tenant).nearest(vector)

Checked by: tests/app/database/test_ranking.py
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NoReturn, cast

from numpy.typing import NDArray

from ropewalk.app.database.limits import HITS_MAX, VECTOR_SIZE_MAX, WORD_WEIGHT_MAX
from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.rows.indexes.ranges import declared_classes, is_list_field
from ropewalk.app.database.rows.indexes.ranked_entries import Vectors
from ropewalk.app.database.store.keys import InvalidVector
from ropewalk.app.database.transactions.hits import Hit
from ropewalk.app.database.transactions.ranking import best_for_vector, best_for_words
from ropewalk.app.database.transactions.search import Source
from ropewalk.app.database.transactions.word_indexes import (
    Encoder,
    WordIndex,
    WordRange,
    check_search_length,
    check_search_words,
)
from ropewalk.app.errors import AppUsageError, Refuse


class RankedIndex[R](WordIndex):
    """The words of a table's texts with their counts. Made by `Table.index` with weights in `words=`."""

    def __init__(
        self, table: TableDefinition, definition: IndexDefinition, encode: Encoder, lengths: IndexDefinition
    ) -> None:
        super().__init__(table, definition, encode)
        self._lengths = lengths

    def find(self, *values: object) -> RankedRange[R]:
        """Return the part of the index whose rows have these values in all its fields."""
        source = _part_of(self._table, self.definition, self._encode, values)
        return RankedRange(source, source._replace(definition=self._lengths))


@dataclass(frozen=True)
class RankedRange[R](WordRange):
    """A part of a `RankedIndex`. It is also an argument of `Rows.matching`."""

    lengths: Source

    def ranked(
        self, text: str, *, limit: int = 10, prefix: bool = False, where: Callable[[R], object] | None = None
    ) -> list[Hit[R]]:
        """Return the best rows that have any whole word of a text, by BM25 among the rows of this part.

        With `prefix`, the last word stands for all words that begin with it. Rows that fail `where` are skipped,
        which changes no score. So are rows that lack a quoted phrase, if the index has a `language`. Ties are in the
        order of the keys.
        """
        search = self.source.words
        if prefix and search.stem is not str:
            raise AppUsageError("An index with `language=` has only stems. For `prefix=True`, add one without it.")
        if not isinstance(text, str):
            raise AppUsageError("`ranked` takes the text to search for.")
        _check_options(limit, where)
        check_search_length(text)
        words = search.searched(text, ends_in_prefix=prefix)
        check_search_words(words)
        return best_for_words(self.source, self.lengths, words, search.phrases(text), limit, where)


class VectorIndex[R]:
    """The vectors of a table's rows. Made by `Table.index` with `vector=`."""

    def __init__(self, table: TableDefinition, definition: IndexDefinition, encode: Encoder) -> None:
        self._table, self.definition, self._encode = table, definition, encode

    def __repr__(self) -> str:
        return f"<VectorIndex {self.definition.name} of {self._table.name}>"

    def find(self, *values: object) -> VectorRange[R]:
        """Return the part of the index whose rows have these values in all its fields."""
        return VectorRange(_part_of(self._table, self.definition, self._encode, values))


@dataclass(frozen=True)
class VectorRange[R]:
    """A part of a `VectorIndex`."""

    source: Source

    def __iter__(self) -> NoReturn:
        raise AppUsageError("An index with `vector=` lists no rows. Use `index.find(…).nearest(vector)`.")

    def nearest(
        self, vector: Sequence[float] | NDArray[Any], *, limit: int = 10, where: Callable[[R], object] | None = None
    ) -> list[Hit[R]]:
        """Return the rows whose vectors have the highest cosine with this one. The search is exact.

        Rows that fail `where` are skipped. Ties are in the order of the keys.
        """
        _check_options(limit, where)
        vectors = cast(Vectors, self.source.definition.search)
        try:
            unit = vectors.unit(vector)
        except InvalidVector as error:
            raise Refuse("invalid_vector", f"The search has {error}.", 422) from None
        return best_for_vector(self.source, vectors, unit, limit, where)


def check_weights(weights: Mapping[str, object]) -> None:
    """Raise AppUsageError unless each field has a valid weight."""
    for name, weight in weights.items():
        if type(weight) is not int or not 1 <= weight <= WORD_WEIGHT_MAX:
            raise AppUsageError(f"The weight of {name} is {weight!r}. Use an integer from 1 to {WORD_WEIGHT_MAX}.")


def check_vectors(row_type: type, name: str, size: object) -> None:
    """Raise AppUsageError unless a field is a list of numbers, and `size` is valid."""
    if not is_list_field(row_type, name) or not {*declared_classes(row_type, name, of_elements=True)} <= {float, int}:
        raise AppUsageError(
            f"`vector=` takes a field such as `list[float] | None`, and {row_type.__name__}.{name} is not."
        )
    if type(size) is not int or not 1 <= size <= VECTOR_SIZE_MAX:
        raise AppUsageError(
            f"`vector=` needs the length of its vectors, from 1 to {VECTOR_SIZE_MAX}, as in `size=384`."
        )


def _part_of(table: TableDefinition, index: IndexDefinition, encode: Encoder, values: Sequence[object]) -> Source:
    fields = [name for name, _ in index.fields]
    if len(values) != len(fields):
        raise AppUsageError(f"Search the index {index.name} with `index.find({', '.join(fields)})`.")
    return Source(table, index, encode(values))


def _check_options(limit: object, where: object) -> None:
    if not isinstance(limit, int) or isinstance(limit, bool) or not 1 <= limit <= HITS_MAX:
        raise Refuse("invalid_limit", f"The limit of a search is a number from 1 to {HITS_MAX}.", 422)
    if where is not None and not callable(where):
        raise AppUsageError("`where=` is a function of a row, such as `lambda row: row.is_public`.")
