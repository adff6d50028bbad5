"""Search execution on an index: matching, sorting, paging and included resources.

The most selective condition supplies the candidates, and each candidate is checked against the whole search. If there
are many and they must be sorted, the index is read in sort order until the page is full.

Checked by: tests/systems/clinical/test_searching.py
"""

import asyncio
import heapq
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from http import HTTPStatus
from operator import itemgetter
from typing import Final, NamedTuple, Protocol

import msgspec

from ropewalk.errors import Rejected
from ropewalk.storage import IndexHit, IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.index_entries import LONG, QUALIFIED
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.search import Condition, Search
from ropewalk.systems.clinical.limits import INCLUDED_MAX
from ropewalk.systems.clinical.machine.ownership import is_visible
from ropewalk.systems.clinical.site.outcomes import Refused

EVENT: Final = "AuditEvent"
EVENTS_FOUND_BY: Final = frozenset(
    (
        EVENT,
        *(f"{EVENT}.{name}" for name in ("id", "recorded", f"recorded{LONG}")),
        *(f"{EVENT}.{name}{suffix}" for name in ("entity.what", "agent.who") for suffix in ("", QUALIFIED)),
    )
)
"""The index entry names that are searchable for audit events. They are few, since events are many."""

ABOUT: Final = "about"
"""The name of the index entries for the patients whom a resource is about."""

INDIRECT: Final = "indirect"
"""The name of the index entry of a resource that may name a patient by URL or identifier. Its key is the type."""

NAMED: Final = "named"
"""The name of the index entries for the identifiers of a record's subject. Their keys are the values."""

HAS_LINK: Final = "has-link"
"""The name of the index entry of a Patient that links to another one, or did when it was deleted."""

BLOCK: Final = "block"
"""The name of the index entries for the blocking keys by which `$match` finds a Patient."""

AT_SOURCE: Final = "at-source"
"""The name of the index entry with the key that a record has at its source, if an import has renamed it."""

IN_CONFLICT: Final = "conflict"
"""The name of the index entry that marks records with conflicting versions."""

ALL: Final = 2**62
"""A limit larger than any index."""

_NUMBERS: Final = 20_000
_READ: Final = 256
_COUNTED_MAX: Final = 5_000
"""The most candidates to examine for `total`, unless the caller requires a count."""

_LISTED_MAX: Final = 5_000
"""The most matches that are found from the index alone, without reading the resources."""

_KEYS_MAX: Final = 16
"""The most distinct keys that a condition may have in an index-only search. Most codes and references have one."""

_SPANS_MAX: Final = 64
"""The most ranges that a condition may have in an index-only search, which never yields to other requests."""

_RANGES_AT_ONCE: Final = 250
"""The most ranges in one query of the index. SQLite allows 500."""

_FEW: Final = 2_000
_SORTED_MAX: Final = 50_000
"""The limit on candidates for the fallback to an in-memory sort, which then takes half a second.

Up to `_FEW` candidates are always sorted in memory. More are read in index order, with this fallback if that examines
more entries than there are candidates.
"""

_DIGITS: Final = 19
_WITH_VALUE: Final = "0"
"""The first character of the sort key of a resource that has a value to sort by."""

_Widen = Callable[[Search], Awaitable[Search]]
_Entries = list[tuple[str, str]]
_Page = tuple[list[IndexHit], int | None, str | None]
"""A page of matches, the total match count, and the cursor of the next page."""


class Matches(NamedTuple):
    """One page of a search: its matches, and the keys of included resources.

    `total` is None if the matches were not counted. `next` is None on the last page.
    """

    found: Sequence[IndexHit]
    included: Sequence[str]
    total: int | None
    next: str | None


class Screen(Protocol):
    """A filter of the matches that a caller may not see. It applies before paging and counting."""

    async def permitted(self, hits: Sequence[IndexHit]) -> list[IndexHit]:
        """Return the hits that the caller may see, in order."""
        ...

    async def count_hidden(self, type_: str, *, limit: int) -> int | None:
        """Count the hidden resources of a type, or return None if that takes more than `limit` look-ups."""
        ...


async def matches_of(
    store: InvertedIndex,
    search: Search,
    *,
    after: str,
    count: int,
    patient: str = "",
    screen: Screen | None = None,
    widen: _Widen | None = None,
) -> Matches:
    """Return a page of matches. Raises Rejected if `after` is not the `next` of a previous page.

    With `patient`, `_revinclude` leaves out the records of others. `widen` changes its searches.
    """
    with store.unchanged():
        # A resource that changes from one wanted value to another has one of them in each look.
        numbers = _listed(store, search)
        found = None if numbers is None or screen else _of_listed(store, search, numbers, after=after, count=count)
    if numbers is not None and screen:
        permitted: list[int] = []
        for start in range(0, len(numbers), _READ):
            permitted += [each.number for each in await screen.permitted(store.read(numbers[start : start + _READ]))]
            await asyncio.sleep(0)
        page, total, next_ = _of_listed(store, search, permitted, after=after, count=count)
        # The index may have changed meanwhile.
        found = [each for each in page if search.holds(own_entries(each.entries))], total, next_
    page, total, next_ = found or await _looked_for(store, search, screen, after=after, count=count)
    return Matches(page, [] if search.summary else await _included(store, search, page, patient, widen), total, next_)


async def _looked_for(
    store: InvertedIndex, search: Search, screen: Screen | None, *, after: str, count: int
) -> _Page:
    """Return a page of matches by reading the candidates and checking each against the search."""
    driving = _driving(store, search)
    if not search.sort:
        return await _in_order(store, search, driving, screen, after=number_in(after), count=count)
    found = None
    if count and _follows_index(search) and (many := store.count(driving, limit=_SORTED_MAX)) > _FEW:
        looks_max = many if many < _SORTED_MAX else ALL
        found = await _along(store, search, driving, screen, after=after, count=count, looks_max=looks_max)
    return found or await _sorted(store, search, driving, screen, after=after, count=count)


def estimate(store: InvertedIndex, search: Search, *, limit: int) -> int:
    """Return an upper bound for the number of matches from the index alone, or `limit` if that is less."""
    return store.count(_driving(store, search), limit=limit)


async def all_matches(store: InvertedIndex, search: Search, *, limit: int) -> list[IndexHit]:
    """Return the first `limit` matches of a search, unsorted."""
    hits: list[IndexHit] = []
    async for hit, _ in _matching(store, search, _driving(store, search)):
        hits.append(hit)
        if len(hits) == limit:
            break
    return hits


def patients_of(hit: IndexHit) -> list[str]:
    """Return the patients whom an indexed resource is about."""
    return [*{key: None for name, key in hit.entries if name == ABOUT}]


def own_entries(entries: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
    """Strip the resource type from the names of a document's entries."""
    return [(name.partition(".")[2], key) for name, key in entries]


def _ranges(type_: str, condition: Condition) -> list[IndexRange]:
    return [IndexRange(f"{type_}.{span.name}", span.low, span.high) for span in condition.spans]


def _driving(store: InvertedIndex, search: Search) -> list[IndexRange]:
    """Return the index ranges to scan: those of the most selective condition, or the whole type."""
    if any(not each.spans and not each.outside for each in search.conditions):
        return []
    positive = [_ranges(search.type, each) for each in search.conditions if each.spans and not each.outside]
    if search.type == EVENT:
        positive = [ranges for ranges in positive if all(each.name in EVENTS_FOUND_BY for each in ranges)]
    fewest, best = _COUNTED_MAX, None
    for ranges in positive if len(positive) > 1 else ():
        # Beyond the fewest so far nobody needs to count.
        count = store.count(ranges, limit=fewest)
        if count < fewest:
            fewest, best = count, ranges
    return best or (positive[0] if positive else [IndexRange(search.type)])


def _listed(store: InvertedIndex, search: Search) -> list[int] | None:
    """Return the numbers of all matches from the index alone, without reading any resource.

    Return None if there may be many, or if the index does not cover a condition or the sort order.
    """
    if not search.conditions or (search.sort and not _follows_index(search)):
        return None
    wanted = list[_Entries]()
    fewest, first = _LISTED_MAX, None
    for condition in search.conditions:
        entries = _entries_for(store, search.type, condition)
        if entries is None:
            return None
        # Beyond the fewest so far nobody needs to count.
        count = store.count([_only(each) for each in entries], limit=fewest)
        if count < fewest:
            fewest, first = count, len(wanted)
        wanted.append(entries)
    if first is None:
        return None
    ranges = [_only(each) for each in wanted[first]]
    numbers = store.numbers(ranges, after=0, limit=_LISTED_MAX) if ranges else []
    for entries in (*wanted[:first], *wanted[first + 1 :]):
        having = {number for each in entries for number in store.having(numbers, each)}
        numbers = [number for number in numbers if number in having]
    if len(wanted) > 1 and store.count([IndexRange(IN_CONFLICT)], limit=1):
        # One version must meet all conditions.
        conflicts = store.read(store.having(numbers, (IN_CONFLICT, "")))
        mixed = {each.number for each in conflicts if not search.holds(own_entries(each.entries))}
        numbers = [number for number in numbers if number not in mixed]
    return numbers


def _entries_for(store: InvertedIndex, type_: str, condition: Condition) -> list[tuple[str, str]] | None:
    """Return the index entries that satisfy a condition, or None if too many or it can't use the index."""
    if (
        condition.outside
        or len(condition.spans) > _SPANS_MAX
        or (type_ == EVENT and any(f"{type_}.{each.name}" not in EVENTS_FOUND_BY for each in condition.spans))
    ):
        return None
    entries = list[tuple[str, str]]()
    for span, place in zip(condition.spans, _ranges(type_, condition), strict=True):
        keys = store.keys_in(place, limit=_KEYS_MAX + 1)
        if len(keys) > _KEYS_MAX:
            return None
        entries += [(place.name, key) for key in keys if span.admits(key)]
    return [*dict.fromkeys(entries)]


def _only(entry: tuple[str, str]) -> IndexRange:
    name, key = entry
    return IndexRange(name, key, f"{key}\0")


def _of_listed(store: InvertedIndex, search: Search, numbers: list[int], *, after: str, count: int) -> _Page:
    """Return a page of matches from their known numbers, reading only the resources on the page."""
    if search.sort:
        left = _in_index_order(store, search, numbers, behind=_key_in(search, after))
    else:
        behind = number_in(after)
        left = [number for number in numbers if number > behind]
    page = store.read(left[:count])
    next_ = None
    if len(left) > count > 0:
        last = page[-1]
        next_ = _next_of(search, (search.rank(own_entries(last.entries)), last)) if search.sort else str(last.number)
    return page, None if search.total == "none" else len(numbers), next_


def _in_index_order(
    store: InvertedIndex, search: Search, numbers: Sequence[int], *, behind: tuple[str | None, int] | None
) -> list[int]:
    """Sort resource numbers for a search whose order the index covers, starting after the cursor `behind`."""
    falling, names = search.sort[0].descending, _names_in_order(search)
    first = max if falling else min
    found = store.keys_of(numbers, names)
    without = [number for number, keys in found if not keys]
    if behind is not None and behind[0] is None:
        return [number for number in without if number > behind[1]]
    keyed = [(first(keys), number) for number, keys in found if keys]
    if behind is not None:
        last, after = behind[0] or "", behind[1]
        keyed = [
            (key, number) for key, number in keyed if (number > after if key == last else (key < last) == falling)
        ]
    # Those with the same key stay in the order of their numbers.
    keyed.sort(key=itemgetter(0), reverse=falling)
    return [*(number for _, number in keyed), *without]


def _names_in_order(search: Search) -> tuple[str, ...]:
    """Return the names of the index entries that give a search's sort order."""
    parameter = search.sort[0].parameter
    name = f"{search.type}.{parameter.places[0].name}"
    return (name, name + LONG) if parameter.kind in ("date", "quantity") else (name,)


def _key_in(search: Search, after: str) -> tuple[str | None, int] | None:
    """Parse a page cursor into the previous resource's index key (or None) and its document number."""
    place = _place_in(search, after)
    if place is None:
        return None
    [rank], number = place
    if rank[:1] != _WITH_VALUE:
        return None, number
    return _turned(search, [rank])[0][1:].rstrip("\0"), number


async def _matching(
    store: InvertedIndex,
    search: Search,
    driving: Sequence[IndexRange],
    screen: Screen | None = None,
    *,
    after: int = 0,
) -> AsyncIterator[tuple[IndexHit, list[tuple[str, str]]]]:
    """Yield each match with its entries, in order of document number."""
    while numbers := await _numbers(store, driving, after=after):
        for start in range(0, len(numbers), _READ):
            hits = store.read(numbers[start : start + _READ])
            for found in await _screened(search, hits, screen) if screen else hits:
                entries = own_entries(found.entries)
                if screen or search.holds(entries):
                    yield found, entries
            await asyncio.sleep(0)
        if len(numbers) < _NUMBERS:
            return
        after = numbers[-1]


async def _screened(search: Search, hits: Sequence[IndexHit], screen: Screen) -> list[IndexHit]:
    return await screen.permitted([each for each in hits if search.holds(own_entries(each.entries))])


async def _numbers(store: InvertedIndex, ranges: Sequence[IndexRange], *, after: int) -> list[int]:
    """Return the next document numbers in any number of ranges."""
    numbers: list[int] = []
    for start in range(0, len(ranges), _RANGES_AT_ONCE):
        if start:
            await asyncio.sleep(0)
        # Most conditions have a range that is empty, and a single range is read faster than a union.
        used = [
            each
            for each in ranges[start : start + _RANGES_AT_ONCE]
            if len(ranges) == 1 or store.count([each], limit=1)
        ]
        if used:
            more = store.numbers(used, after=after, limit=_NUMBERS)
            numbers = sorted({*numbers, *more})[:_NUMBERS] if numbers else more
    return numbers


async def _in_order(
    store: InvertedIndex,
    search: Search,
    driving: Sequence[IndexRange],
    screen: Screen | None,
    *,
    after: int,
    count: int,
) -> tuple[list[IndexHit], int | None, str | None]:
    """Return a page of matches in the order in which they were first indexed."""
    page: list[IndexHit] = []
    if count:
        async for found, _ in _matching(store, search, driving, screen, after=after):
            page.append(found)
            if len(page) > count:
                break
    next_ = str(page[count - 1].number) if len(page) > count else None
    total: int | None
    if next_ is None and not after and count:
        total = len(page)
    else:
        total = await _total(store, search, driving, screen)
    return page[:count], None if search.total == "none" else total, next_


async def _total(
    store: InvertedIndex, search: Search, driving: Sequence[IndexRange], screen: Screen | None
) -> int | None:
    """Count the matches. Return None if that would take long and the caller does not require it."""
    if search.total == "none":
        return None
    insists = search.total == "accurate" or search.summary != ""
    if not search.conditions:
        hidden = await screen.count_hidden(search.type, limit=ALL if insists else _COUNTED_MAX) if screen else 0
        if hidden is not None:
            return store.count(driving, limit=ALL) - hidden
    if not insists and store.count(driving, limit=_COUNTED_MAX) == _COUNTED_MAX:
        return None
    total = 0
    async for _ in _matching(store, search, driving, screen):
        total += 1
    return total


def _follows_index(search: Search) -> bool:
    """Return True if the index can supply resources in the search's sort order."""
    return len(search.sort) == 1 and [place.narrowed for place in search.sort[0].parameter.places] == [""]


async def _along(
    store: InvertedIndex,
    search: Search,
    driving: Sequence[IndexRange],
    screen: Screen | None,
    *,
    after: str,
    count: int,
    looks_max: int,
) -> _Page | None:
    """Return a page of matches by reading the index in sort order until the page is full.

    Return None if it is not full after `looks_max` entries. Sorting all matches is then faster.
    """
    falling, names, behind = search.sort[0].descending, _names_in_order(search), _key_in(search, after)
    page: list[tuple[tuple[str, ...], IndexHit]] = []
    # Behind all that have a value come those that have none.
    last = None if behind is None or behind[0] is None else (behind[0], behind[1])
    has_more = behind is None or behind[0] is not None
    looks, limit = 0, min(_READ, 2 * count + 16)
    while has_more and len(page) <= count:
        if looks > looks_max:
            return None
        rows = _ordered(store, names, behind=last, falling=falling, limit=limit)
        has_more, looks, limit = len(rows) == limit, looks + limit, _READ
        keys = {number: key for key, number in reversed(rows)}
        hits = store.read([*dict.fromkeys(number for _, number in rows)])
        for found in await _screened(search, hits, screen) if screen else hits:
            entries = own_entries(found.entries)
            rank = search.rank(entries)
            # A resource with several values is where the first one is.
            if _turned(search, rank)[0][1:].rstrip("\0") == keys[found.number] and search.holds(entries):
                page.append((rank, found))
        last = rows[-1] if rows else last
        await asyncio.sleep(0)
    if len(page) <= count:
        number = behind[1] if behind is not None and behind[0] is None else 0
        async for found, entries in _matching(store, search, driving, screen, after=number):
            rank = search.rank(entries)
            if rank[0][:1] != _WITH_VALUE:
                page.append((rank, found))
                if len(page) > count:
                    break
    next_ = _next_of(search, page[count - 1]) if len(page) > count else None
    total = await _total(store, search, driving, screen)
    return [found for _, found in page[:count]], total, next_


def _ordered(
    store: InvertedIndex, names: Sequence[str], *, behind: tuple[str, int] | None, falling: bool, limit: int
) -> list[tuple[str, int]]:
    """Return the next (key, document) pairs of several names, merged in order."""
    rows = [row for each in names for row in store.ordered(each, behind=behind, falling=falling, limit=limit)]
    rows.sort(key=lambda row: row[1])
    rows.sort(key=lambda row: row[0], reverse=falling)
    return rows[:limit]


async def _sorted(
    store: InvertedIndex,
    search: Search,
    driving: Sequence[IndexRange],
    screen: Screen | None,
    *,
    after: str,
    count: int,
) -> _Page:
    """Return a page of matches in the requested order, by examining all of them."""
    behind = _place_in(search, after)
    ranked = [(search.rank(entries), found) async for found, entries in _matching(store, search, driving, screen)]
    left = ranked if behind is None else [each for each in ranked if (each[0], each[1].number) > behind]
    page = heapq.nsmallest(count + 1, left, key=lambda each: (each[0], each[1].number))
    next_ = _next_of(search, page[count - 1]) if len(page) > count > 0 else None
    return [found for _, found in page[:count]], None if search.total == "none" else len(ranked), next_


def _place_in(search: Search, after: str) -> tuple[tuple[str, ...], int] | None:
    """Parse a page cursor into the previous resource's sort key and number. Raises Rejected if it is invalid."""
    if not after:
        return None
    try:
        rank, number = msgspec.json.decode(after, type=tuple[tuple[str, ...], int])
        return _turned(search, rank), number
    except ValueError as error:
        raise _invalid(after) from error


def _next_of(search: Search, last: tuple[tuple[str, ...], IndexHit]) -> str:
    """Encode the cursor for a `next` link from the last resource on a page."""
    rank, found = last
    return msgspec.json.encode((_turned(search, rank), found.number)).decode()


def number_in(after: str) -> int:
    """Parse a page cursor that is a document number, or return 0 if it is empty. Raises Rejected if it is invalid."""
    if after and not (after.isascii() and after.isdigit() and len(after) < _DIGITS):
        raise _invalid(after)
    return int(after or 0)


def _invalid(after: str) -> Rejected:
    return Rejected(f"Invalid _after {after!r}. Follow the link `next` of the page before.")


def _turned(search: Search, rank: Sequence[str]) -> tuple[str, ...]:
    """Convert a sort key to or from its form in paging links, undoing the mirroring of descending keys."""
    return tuple(
        each[:1] + _turned_text(each[1:]) if sort.descending else each
        for sort, each in zip(search.sort, rank, strict=True)
    )


def _turned_text(text: str) -> str:
    return "".join([chr(sys.maxunicode - ord(letter)) for letter in text])


async def _included(
    store: InvertedIndex, search: Search, page: Sequence[IndexHit], patient: str, widen: _Widen | None
) -> list[str]:
    """Return the keys of the resources that `_include` and `_revinclude` add to a page of matches.

    The key of a version is `Type/id/_history/version`. Raises Refused if there are too many.
    """
    keys = [each.key for each in page]
    found: dict[str, None] = {}
    for include in search.includes:
        of_type = [each for each in page if each.key.startswith(f"{include.type}/")]
        found.update(
            (key, None) for each in of_type for key in include.references(own_entries(each.entries), versions=True)
        )
    for include in search.revincludes if keys else ():
        referring = Search(include.type, (include.condition(keys),))
        referring = await widen(referring) if widen else referring
        async for each, _ in _matching(store, referring, _ranges(include.type, referring.conditions[0])):
            if not patient or is_visible(each.key, patients_of(each), patient):
                found[each.key] = None
            if len(found) > INCLUDED_MAX + len(keys):
                break
    matched = set(keys)
    included = [key for key in found if key not in matched]
    if len(included) > INCLUDED_MAX:
        text = (
            f"_include and _revinclude add more than {INCLUDED_MAX:,} resources to this page. "
            "Use a smaller _count, or search for them separately."
        )
        raise Refused(HTTPStatus.BAD_REQUEST, [Problem("", "too-costly", text)])
    return included
