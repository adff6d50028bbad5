"""The rows that have some whole words, in any part of an index with `words=`, for the console.

An operator may not know the tenant, so a scan jumps from each part of the index to the next. Within one, the keys of
a whole word are sorted, and each word skips to the key that another has reached. A cursor is a part's values, and
then a key.

Checked by: tests/console/test_tables.py
"""

from collections.abc import Iterator, Sequence
from itertools import chain, cycle
from typing import Final

from ropewalk.app.database.rows.definitions import StoredIndex
from ropewalk.app.database.store.keys import END, encode_key, first_values
from ropewalk.app.database.store.overlay import Readable

_LOOKUPS_MAX: Final = 500
"""Lookups of one scan, while other calls wait. A search has fewer words than this, so each scan gets further."""


def keys_with_words(
    store: Readable, index: StoredIndex, prefixes: Sequence[bytes], words: Sequence[str], cursor: bytes, limit: int
) -> list[tuple[bytes, bytes]]:
    """Return the first rows from a cursor on whose values begin with one of the prefixes, each as its cursor and key.

    If the scan has ended early, the last pair has the cursor at which to go on, and no key.
    """
    found: list[tuple[bytes, bytes]] = []
    steps = chain.from_iterable(_steps(store, index, each, words, cursor) for each in sorted(prefixes))
    for number, (position, key) in enumerate(steps):
        if key or number >= _LOOKUPS_MAX:
            found.append((position, key))
            if len(found) == limit or not key:
                break
    return found


def _steps(
    store: Readable, index: StoredIndex, prefix: bytes, words: Sequence[str], cursor: bytes
) -> Iterator[tuple[bytes, bytes]]:
    """Yield each matching row's cursor and key, and before each lookup its cursor without a key."""
    fields, starts = len(index.definition.fields), [*map(encode_key, words)]
    try:
        resumed = first_values(cursor, fields) if cursor else b""
    except ValueError:
        # It is not a cursor of this index.
        return
    lowest, stop = max(prefix, resumed), prefix + END
    while lowest < stop and (page := store.page(index.prefix + lowest, index.prefix + stop, limit=1)):
        values = first_values(page[0][0].removeprefix(index.prefix), fields)
        key, agreeing = cursor[len(values) :] if values == resumed else b"", 0
        for start in cycle([index.prefix + values + each for each in starts]):
            yield values + key, b""
            if not (page := store.page(start + key, start + END, limit=1)):
                break
            agreeing = agreeing + 1 if page[0][1] == key else 1
            key = page[0][1]
            if agreeing == len(starts):
                yield values + key, key
                key, agreeing = key + END, 0
        lowest = values + END
