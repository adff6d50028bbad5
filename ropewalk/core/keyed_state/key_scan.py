"""Paged, ordered listing of a state's keys, in steps so that a large state does not block the event loop.

    for keys in page_of(state, after="b", limit=100):    each step looks at some thousand keys
        ...                                              the last step gives the page

A dict has no order of its own, so a page looks at all keys and keeps the smallest. A table on disk is in key order,
and gives a page directly (`Ordered`).

Promise:    a page holds the keys that the state had when it was begun, whatever changes between two steps.
Checked by: tests/core/test_key_scan.py
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Protocol, runtime_checkable

_STEP: Final = 8_192
"""The number of keys scanned in one step, which takes about two milliseconds."""


@runtime_checkable
class Ordered(Protocol):
    """A mapping that can list its keys in order."""

    def keys_after(self, after: str | None, *, limit: int) -> list[str]:
        """Return the first `limit` keys after `after`, or from the start if it is None."""
        ...


def page_of(state: Mapping[str, object], *, after: str | None, limit: int) -> Iterator[Sequence[str]]:
    """Scan in steps, yielding the first `limit` keys after `after` found so far.

    The last yield is the page.
    """
    if isinstance(state, Ordered):
        yield state.keys_after(after, limit=limit)
        return
    # One call, in which nothing changes: 13 ms for a million keys.
    keys = list(state)
    found: list[str] = []
    for start in range(0, max(len(keys), 1), _STEP):
        some = keys[start : start + _STEP]
        if after is not None:
            some = [key for key in some if key > after]
        if len(found) == limit:
            last = found[-1]
            some = [key for key in some if key < last]
        if some:
            found = sorted(found + some)[:limit]
        yield found
