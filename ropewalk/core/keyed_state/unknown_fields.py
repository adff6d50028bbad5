"""Preservation of stored fields that this program doesn't know, such as those a newer version wrote.

    stored     {"people": ["ada"], "title": "standup"}
    read as    {"people": ["ada"]}                            decoded with this program's type
    written    {"people": ["ada", "ben"]}
    kept       {"people": ["ada", "ben"], "title": "standup"}

Values here are untyped MessagePack: maps, lists and scalars.

Promise:    known fields are stored as the program wrote them; unknown fields stay unchanged, including nested ones.
Not given:  reliable matching when two list elements both changed: they are matched by order. An element with no
            unchanged field counts as new, so that it never inherits another's fields.
Checked by: tests/core/test_unknown_fields.py
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from ropewalk.core.codec import encode_value

_LOOKED_AT: Final = 16
"""Number of candidates that a changed list element is compared with, so that matching stays linear."""


def has_unknown(stored: object, read: object) -> bool:
    """Return True if `stored` has fields that are missing from `read`, its decoded form."""
    match stored, read:
        case dict(), dict():
            return any(name not in read or has_unknown(value, read[name]) for name, value in stored.items())
        case list(), list():
            return len(stored) > len(read) or any(map(has_unknown, stored, read))
    return False


def keep_unknown(stored: object, read: object, written: object) -> object:
    """Return `written` plus the fields of `stored` that are missing from `read`."""
    match stored, read, written:
        case dict(), dict(), dict():
            kept = {
                name: keep_unknown(stored[name], read[name], value) if name in stored and name in read else value
                for name, value in written.items()
            }
            return {**kept, **{name: stored[name] for name in stored if name not in read and name not in written}}
        case list(), list(), list():
            return _keep_in_list(stored, read, written)
    return written


def _keep_in_list(stored: Sequence[object], read: Sequence[object], written: Sequence[object]) -> list[object]:
    """Apply `keep_unknown` to a list whose elements may have been moved, added or removed."""
    kept = list(written)
    matched = _matched(read, written)
    for index, before in enumerate(matched):
        if before is not None:
            kept[index] = keep_unknown(stored[before], read[before], written[index])
    # A struct that is written as a list has its unknown fields at the end.
    return kept + list(stored[len(read) :])


def _matched(read: Sequence[object], written: Sequence[object]) -> list[int | None]:
    """Return each written element's index in `read`: that of an equal element, else of the next similar one."""
    equal: dict[bytes, deque[int]] = {}
    for index, element in enumerate(read):
        equal.setdefault(encode_value(element), deque()).append(index)
    matched: list[int | None] = []
    for element in written:
        same = equal.get(encode_value(element))
        matched.append(same.popleft() if same else None)
    left = sorted(index for indexes in equal.values() for index in indexes)
    for index, element in enumerate(written):
        if matched[index] is None:
            like = next((each for each in left[:_LOOKED_AT] if _is_alike(read[each], element)), None)
            if like is not None:
                matched[index] = like
                left.remove(like)
    return matched


def _is_alike(before: object, after: object) -> bool:
    """Return True if two elements share a field value, so one may be an edit of the other."""
    match before, after:
        case dict(), dict():
            return any(name in after and after[name] == value for name, value in before.items())
        case list(), list():
            return any(one == other for one, other in zip(before, after, strict=False))
    return False
