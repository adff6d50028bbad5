"""Indexes with `words=`, as an app declares them and passes them to `Rows.matching`.

    by_word = messages.index("tenant", words="body")
    by_due.find(tenant, "open").matching(by_word.find(tenant), "refund not rec").page(limit=20)

Checked by: tests/app/database/test_search.py
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import NoReturn

from ropewalk.app.database.limits import SEARCH_WORDS_MAX
from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.rows.ranges import declared_classes, declared_field, is_list_field
from ropewalk.app.database.transactions.search import Source, Term
from ropewalk.app.errors import AppUsageError, Refuse


class WordIndex:
    """The words of a table's texts, for `Rows.matching`. Made by `Table.index` with `words=`."""

    def __init__(
        self, table: TableDefinition, definition: IndexDefinition, encode: Callable[[Sequence[object]], bytes]
    ) -> None:
        self._table, self.definition, self._encode = table, definition, encode

    def __repr__(self) -> str:
        return f"<WordIndex {self.definition.name} of {self._table.name}>"

    def find(self, *values: object) -> "WordRange":
        """Return the words of the rows that have these values in all fields of the index."""
        fields = [name for name, _ in self.definition.fields]
        if len(values) != len(fields):
            argument = f"index.find({', '.join(fields)})" if fields else "index"
            raise AppUsageError(f"Search the index {self.definition.name} with `rows.matching({argument}, text)`.")
        return WordRange(Source(self._table, self.definition, self._encode(values)))


@dataclass(frozen=True)
class WordRange:
    """A part of a `WordIndex`. It has no order, so it is only an argument of `Rows.matching`."""

    source: Source

    def __iter__(self) -> NoReturn:
        raise AppUsageError(
            "An index with `words=` lists no rows. Filter the range of a table or of another index with it, as in "
            "`notes.find(tenant).matching(by_word.find(tenant), text)`."
        )


def check_texts(row_type: type, names: Sequence[str]) -> None:
    """Raise AppUsageError unless these fields are texts, or lists of texts."""
    if not names:
        raise AppUsageError('`words=` names the fields to search, as in `words=["title", "body"]`.')
    for name in names:
        classes = declared_classes(row_type, name, of_elements=is_list_field(row_type, name))
        if not all(isinstance(each, type) and issubclass(each, str) for each in classes):
            raise AppUsageError(
                f"`words=` takes texts and lists of texts, and {row_type.__name__}.{name} is neither."
            )


def terms_of(
    table: TableDefinition, words: WordIndex | WordRange | Sequence[WordIndex | WordRange], text: str
) -> list[Term]:
    """Return the terms of a search among a table's rows. Raises Refuse if it has too many."""
    given = words if isinstance(words, list | tuple) else [words]
    ranges = [each.find() if isinstance(each, WordIndex) else each for each in given]
    sources = tuple(each.source for each in ranges if isinstance(each, WordRange))
    if not sources or len(sources) < len(ranges) or not isinstance(text, str):
        raise AppUsageError("`matching` takes an index with `words=`, and then the text to search for.")
    for source in sources:
        _check_keys(table, source.table)
    wanted = sources[0].definition.words_in([text])
    if len(wanted) > SEARCH_WORDS_MAX:
        raise Refuse("too_large", f"A search has at most {SEARCH_WORDS_MAX} words, and this has {len(wanted)}.", 413)
    return [Term(word, sources) for word in sorted(wanted) or [""]]


@lru_cache(maxsize=256)
def _check_keys(table: TableDefinition, texts: TableDefinition) -> None:
    """Raise AppUsageError unless the key of a row with texts begins with the key of the row that it belongs to."""
    if texts is table:
        return
    first = texts.key[: len(table.key)]
    references = [[name for name, _ in index.fields] for index in texts.indexes if index.target is table]
    if references:
        belongs = [*first] in references
    else:
        own, theirs = (
            [declared_field(each.row_type, name, False).kinds for name in each.key] for each in (table, texts)
        )
        belongs = len(theirs) > len(own) and theirs[: len(own)] == own
    if not belongs:
        fields = references[0] if references else [table.name.lower()]
        key = (*fields, *(name for name in texts.key if name not in fields))
        raise AppUsageError(
            f"The words of {texts.name} can't find rows of {table.name}: its key must begin with theirs, as in "
            f"`key={key}`. If both keys are equal, declare that with `references=`."
        )
