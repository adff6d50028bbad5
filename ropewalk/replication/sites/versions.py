"""Concurrent versions of a value, written by sites that had not seen each other's writes.

    north writes "tea"        north 1
    south writes "coffee"     south 1     both are current: neither site had seen the other's
    north has seen both, and writes "tea, coffee"         north 2 replaces them, at every site

A site numbers its changes, and a clock says for each site which of them are included. So a change says what it
replaces: the versions that its clock includes. R. Baquero, N. Preguiça and others describe such clocks as dotted
version vectors (2010).

Pure:       no I/O, clock or randomness.
Promise:    the versions of a key depend only on which changes were applied, and not on their order; the newest comes
            first, by the clocks of the sites.
Checked by: tests/replication/sites/test_versions.py
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, reduce
from typing import Any, Final, TypeVar, cast

import msgspec

from ropewalk.core.codec import checksum, encode_value
from ropewalk.core.keyed_state.state import keys_after
from ropewalk.errors import Damaged

V = TypeVar("V")

OWN: Final = "\x00"
"""Prefix of the machine's internal keys, which no service can use."""

KNOWN: Final = f"{OWN}sites"
"""The key of a site's replication state."""

CONFLICT: Final = f"{OWN}conflict:"
"""Key prefix of the markers for keys with conflicting versions."""

PIECE: Final = f"{OWN}piece:"
"""Key prefix of the chunks of another site's state, stored until all have arrived."""

MERGED: Final = f"{OWN}merged:"
"""Key prefix of the stored results of the `merge` function."""

REVOKED: Final = f"{OWN}revoked:"
"""Key prefix of the revocation lists, one per authority."""

LAST_OWN: Final = f"{OWN}\U0010ffff"
"""A key that sorts after all internal keys."""

_AND: Final = "+"
_MARK_DIGITS: Final = 16
_RULES_REMEMBERED: Final = 64

Merge = Callable[[Any, Any], Any]
"""A function that merges two values. It must be commutative, associative and idempotent."""


class Version[V](msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A value written by change `number` of `site`. A value of None is a deletion."""

    site: str
    number: int
    time_ns: int
    value: V | None

    @property
    def name(self) -> str:
        """The version's id, with which a caller acknowledges having seen it."""
        return f"{self.site}:{self.number}"


Versions = tuple[Version[Any], ...]


def with_version(present: Versions, new: Version[Any], *, seen: Mapping[str, int]) -> Versions:
    """Add a new version to a key's versions, dropping those that its vector clock `seen` includes."""
    unseen = [each for each in present if each.number > seen.get(each.site, 0)]
    if not unseen:
        return (new,)
    return _in_order([*unseen, new])


def joined(mine: Versions, theirs: Versions, my_clock: Mapping[str, int], their_clock: Mapping[str, int]) -> Versions:
    """Join two sites' versions of a key, given each site's clock.

    A version that only one site has is current unless the other has seen it, which means that it was replaced there.
    """
    left = {each.name: each for each in mine if each in theirs or each.number > their_clock.get(each.site, 0)}
    left.update((each.name, each) for each in theirs if each.number > my_clock.get(each.site, 0))
    return _in_order(left.values())


def _in_order(versions: Iterable[Version[Any]]) -> Versions:
    """Sort versions newest first, in the same order at every site."""
    return tuple(sorted(versions, key=lambda each: (each.time_ns, each.site, each.number), reverse=True))


def value_of(versions: Versions, merge: Merge | None) -> Any:
    """Return the value that readers get: the newest, or all of them merged. None if the key is deleted."""
    if not versions:
        return None
    if merge is None or merge is newest or len(versions) == 1:
        return versions[0].value
    # From the oldest to the newest, so that `newest` is one too.
    left = [each.value for each in reversed(versions) if each.value is not None]
    return reduce(merge, left) if left else None


def needs_merge(versions: Versions) -> bool:
    """Return True if the versions have different values, ignoring deletions."""
    left = [each.value for each in versions if each.value is not None]
    return any(each != left[0] for each in left)


def as_merged[V](versions: Versions, value: V | None) -> tuple[Version[V]]:
    """Return a merged value in its stored form, labelled with the names of its source versions."""
    return (Version(names_of(versions), 0, 0, value),)


def names_of(versions: Versions) -> str:
    """Join the names of versions into one string."""
    return _AND.join(each.name for each in versions)


def newest(_: Any, other: Any) -> Any:
    """Merge two values by last-write-wins, according to the sites' clocks.

    The older versions are retained until the next write.
    """
    return other


class Rule(msgspec.Struct, frozen=True, array_like=True):
    """The settings that a site's log records: how the program merges versions, and the service's own settings.

    `merges` is empty for manual resolution, or else `_NEWEST` or `_BY_FUNCTION`. With `keeps_timers`, a dead-lettered
    timer that fails again is dead-lettered again. Earlier releases dropped it.
    """

    merges: str = ""
    settings: bytes = b""
    keeps_timers: bool = False

    @property
    def has_function(self) -> bool:
        """True if a function of the service merges versions."""
        return self.merges == _BY_FUNCTION


_NEWEST: Final = "newest"
_BY_FUNCTION: Final = "function"


def rule_with(merge: Merge | None, settings: bytes) -> bytes:
    """Encode the `Rule` of a program with this `merge` and these settings."""
    merges = "" if merge is None else _NEWEST if merge is newest else _BY_FUNCTION
    return encode_value(Rule(merges, settings, keeps_timers=True))


@lru_cache(maxsize=_RULES_REMEMBERED)
def rule_in(noted: bytes) -> Rule:
    """Decode the `Rule` of the program that wrote a record."""
    return msgspec.msgpack.decode(noted, type=Rule) if noted else Rule()


def merge_by(rule: Rule, merge: Merge | None) -> Merge | None:
    """Return the merge function for replaying a record written under `rule`. `merge` is this program's."""
    if rule.merges == _BY_FUNCTION:
        return _lost if merge is None or merge is newest else merge
    return newest if rule.merges == _NEWEST else None


def _lost(one: Any, other: Any) -> Any:
    """Stand in for a missing `merge` function of an older program. Raises Damaged if values differ."""
    if one != other:
        raise Damaged(
            "This log has commands that read values made by a `merge` function, which this program lacks. Start the "
            "program that has it, stop it normally, and then start this one."
        )
    return one


def is_conflict(versions: Versions, merge: Merge | None) -> bool:
    """Return True if the versions differ and there is no merge function to resolve them."""
    return merge is None and len(versions) > 1 and any(each.value != versions[0].value for each in versions)


class Values(Mapping[str, V]):
    """The state as a service's own functions see it: one value for each key."""

    __slots__ = ("_merge", "_state")

    def __init__(self, state: Mapping[str, Any], merge: Merge | None) -> None:
        self._state = state
        self._merge = merge

    def __getitem__(self, key: str) -> V:
        found = self.get(key)
        if found is None:
            raise KeyError(key)
        return cast(V, found)

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value of a key, or `default`."""
        versions: Versions = self._state.get(key, ()) if key[:1] != OWN else ()
        merged: Versions = ()
        if len(versions) > 1 and self._merge is not None and self._merge is not newest:
            merged = self._state.get(MERGED + key, ())
        is_merged = bool(merged) and merged[0].site == names_of(versions)
        found = merged[0].value if is_merged else value_of(versions, self._merge)
        return default if found is None else found

    def __contains__(self, key: object) -> bool:
        return isinstance(key, str) and self.get(key) is not None

    def __iter__(self) -> Iterator[str]:
        return (key for key in self._state if key in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def keys_behind(self, after: str, *, limit: int) -> Sequence[str]:
        """Return the first `limit` keys after `after`, in order."""
        found: list[str] = []
        after = max(after, LAST_OWN)
        while len(found) < limit:
            page = keys_after(self._state, after, limit=limit)
            found += [key for key in page if key in self]
            if len(page) < limit:
                break
            after = page[-1]
        return found[:limit]


def seen_of(key: str, versions: Versions) -> str:
    """Return the `seen` value with which a caller acknowledges a key's versions, or that it has none."""
    return f"{_mark_of(key)}{names_of(versions)}"


def unseen_of(key: str, versions: Versions, seen: Sequence[str] | None, merge: Merge | None) -> Iterable[str]:
    """Return the names of a key's versions that block a write because the caller has not seen them.

    If `seen` does not mention the key, a single version may be replaced, since `apply` has seen it. So may several
    that are merged or equal.
    """
    mark = _mark_of(key) if seen else ""
    for each in seen or ():
        if each.startswith(mark):
            names = each.removeprefix(mark).split(_AND)
            return [version.name for version in versions if version.name not in names]
    return [each.name for each in versions] if is_conflict(versions, merge) else ()


def _mark_of(key: str) -> str:
    """Return a key's hash for use in headers, which can't hold all the characters that keys can."""
    return f"{checksum(key.encode()).hex()[:_MARK_DIGITS]}="
