"""Reads of an index's totals, in pages of groups, from any kind of readable store.

Only a partition's own store has totals. An overlay corrects them by its pending entries, and any other store passes
the read on. The read depends on the range of the entries, so it is locked, validated and watched as a scan of those.

Pure:       no I/O, clock or randomness.
Checked by: tests/app/database/totals/test_model.py, tests/app/database/totals/test_partitions.py
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Final, Protocol, cast

from ropewalk.app.database.store.overlay import Overlay, Readable, pages
from ropewalk.app.database.store.schema import TOTALS
from ropewalk.app.database.store.totals import (
    STAYING,
    Changes,
    Total,
    add_entry,
    add_total,
    decode_total,
    encode_total,
)
from ropewalk.core.lsm.ordered_store import OrderedStore

Groups = list[tuple[bytes, bytes]]
"""Groups in order, each with its index's prefix, and with its encoded total. No group is empty."""

_AFTER_ENTRIES: Final = b"\xfe\xff"
"""Sorts after all that follows a group in its entries. It is below `END`, so the rest of a range is never empty."""


class _Forwarding(Protocol):
    def totals(self, start: bytes, stop: bytes, limit: int) -> Groups: ...


def read_totals(store: Readable, start: bytes, stop: bytes, limit: int) -> Groups:
    """Return the first `limit` groups with entries from `start` to before `stop`. Neither may be inside a group."""
    if isinstance(store, Overlay):
        return _corrected(store, start, stop, limit)
    if isinstance(store, OrderedStore):
        rows = chain.from_iterable(pages(store, TOTALS + start, TOTALS + stop, first=limit + 1))
        return list(islice(added_up((key[len(TOTALS) : -len(STAYING)], value) for key, value in rows), limit))
    return cast(_Forwarding, store).totals(start, stop, limit)


def after_group(group: bytes) -> bytes:
    """Return where a range goes on after a group's entries."""
    return group + _AFTER_ENTRIES


def end_of_page(page: Groups, stop: bytes, limit: int) -> bytes:
    """Return the end of the entries on which a page depends."""
    return after_group(page[-1][0]) if len(page) >= limit else stop


def added_up(parts: Iterable[tuple[bytes, bytes]]) -> Iterator[tuple[bytes, bytes]]:
    """Yield each group's total, given its parts in the order of the groups."""
    for group, same in groupby(parts, itemgetter(0)):
        (_, encoded), *others = same
        if others:
            total: Total = decode_total(encoded)
            for _, other in others:
                add_total(total, decode_total(other))
            encoded = encode_total(total)
        if encoded:
            yield group, encoded


def _corrected(overlay: Overlay, start: bytes, stop: bytes, limit: int) -> Groups:
    groups: Groups = []
    # The overlay may empty whole groups.
    while start < stop and len(groups) < limit:
        page = read_totals(overlay.below, start, stop, limit)
        end = end_of_page(page, stop, limit)
        changes: Changes = defaultdict(dict)
        for entry, value in overlay.writes_between(start, end):
            if (overlay.below.get(entry) is None) == bool(value):
                add_entry(changes, entry, 1 if value else -1)
        pending = [(group, encode_total(change)) for group, change in changes.items()]
        groups += added_up(sorted(page + pending)) if pending else page
        start = end
    return groups[:limit]
