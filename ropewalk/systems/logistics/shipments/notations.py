"""One item in several notations, such as its EPC URI and the Digital Links of two partners.

Steps and links are stored under the notation that their event gave. An index by the canonical Digital Link finds an
item's other notations, and reading merges them.

Pure:       no I/O, clock or randomness.
Checked by: tests/systems/logistics/shipments/test_notations.py
"""

from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Final

from ropewalk.systems.logistics.shipments.epcis.keys import canonical
from ropewalk.systems.logistics.shipments.state import (
    Item,
    Link,
    Nesting,
    Notations,
    Step,
    Value,
    key_of_item,
    key_of_nesting,
)

Get = Callable[[str], Value | None]

_canonical: Final = lru_cache(maxsize=4_096)(canonical)


def notations_of(get: Get, epc: str) -> tuple[str, ...]:
    """Return the notations under which an item may be stored, beginning with `epc`."""
    stored = get(_key(epc))
    return tuple(dict.fromkeys([epc, _canonical(epc), *(stored.epcs if isinstance(stored, Notations) else ())]))


def indexed(get: Get, epc: str) -> dict[str, Value]:
    """Return the write that adds a notation to the index, if it is new."""
    known = notations_of(get, _canonical(epc))
    return {} if epc in known else {_key(epc): Notations((*known[1:], epc))}


def merged_item(get: Get, epcs: Iterable[str]) -> Item:
    """Return an item's history in all these notations."""
    items = [item for epc in epcs if isinstance(item := get(key_of_item(epc)), Item)]
    if len(items) == 1:
        return items[0]
    return Item(_merged(each.events for each in items), _merged(each.steps for each in items))


def merged_nesting(get: Get, epcs: Iterable[str]) -> Nesting:
    """Return an item's aggregation events in all these notations."""
    nestings = [nesting for epc in epcs if isinstance(nesting := get(key_of_nesting(epc)), Nesting)]
    if len(nestings) < 2:
        return nestings[0] if nestings else Nesting()
    return Nesting(_merged(each.parents for each in nestings), _merged(each.contents for each in nestings))


def _merged[T: (int, Step, Link)](lists: Iterable[tuple[T, ...]]) -> tuple[T, ...]:
    return tuple(sorted({item for each in lists for item in each}))


def _key(epc: str) -> str:
    return f"a/{_canonical(epc)}"
