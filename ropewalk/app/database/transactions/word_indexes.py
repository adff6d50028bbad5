"""Indexes with `words=`, as an app declares them and passes them to `Rows.matching`.

    by_word = messages.index("tenant", words="body")
    by_due.find(tenant, "open").matching(by_word.find(tenant), "refund not rec").page(limit=20)

Checked by: tests/app/database/test_search.py
"""

from collections.abc import Callable, Sequence, Sized
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, NoReturn

from ropewalk.app.database.limits import SEARCH_CHARS_MAX, SEARCH_WORDS_MAX
from ropewalk.app.database.rows.definitions import IndexDefinition, TableDefinition
from ropewalk.app.database.rows.indexes.ranges import declared_field, is_text_field
from ropewalk.app.database.transactions.search import Source, Term
from ropewalk.app.errors import AppUsageError, Refuse

Encoder = Callable[[Sequence[object]], bytes]
"""A function from the arguments of an index's `find` to the beginning of their entries."""


class WordIndex:
    """The words of a table's texts, for `Rows.matching`. Made by `Table.index` with `words=`."""

    def __init__(self, table: TableDefinition, definition: IndexDefinition, encode: Encoder) -> None:
        self._table, self.definition, self._encode = table, definition, encode

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.definition.name} of {self._table.name}>"

    def find(self, *values: object) -> WordRange:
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

    def ranked(self, *_: Any, **__: Any) -> Any:
        """Raise AppUsageError, since only the entries of an index with weights count words."""
        raise AppUsageError('`ranked` needs an index with a weight for each field, as in `words={"body": 1}`.')


def check_texts(row_type: type, names: Sequence[str]) -> None:
    """Raise AppUsageError unless these fields are texts, or lists of texts."""
    if not names:
        raise AppUsageError('`words=` names the fields to search, as in `words=["title", "body"]`.')
    for name in names:
        if not is_text_field(row_type, name):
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
    if len({each.words.stem for each in sources}) > 1:
        raise AppUsageError("The indexes of one `matching` need the same `language=`, or none.")
    check_search_length(text)
    wanted = set(sources[0].words.listed(sources[0].words.without_clitics(text)))
    check_search_words(wanted)
    return [Term(word, sources) for word in sorted(wanted) or [""]]


def check_search_length(text: str) -> None:
    """Raise Refuse if the text of a search is too long."""
    if len(text) > SEARCH_CHARS_MAX:
        raise Refuse(
            "too_large", f"A search has at most {SEARCH_CHARS_MAX} characters, and this has {len(text)}.", 413
        )


def check_search_words(words: Sized) -> None:
    """Raise Refuse if a search has too many distinct words."""
    if len(words) > SEARCH_WORDS_MAX:
        raise Refuse("too_large", f"A search has at most {SEARCH_WORDS_MAX} words, and this has {len(words)}.", 413)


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
