"""Changes: the writes of one command at one site, in the form that is replicated to the other sites.

Each change has the checksum of its site's previous change, and the clock of what that site had applied. So a site
that gets changes through a third site can check that they are complete and unaltered, and applies none before its
causes.

Pure:       no I/O, clock or randomness.
Checked by: tests/replication/sites/test_machine.py
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, cast

import msgspec

from ropewalk.core.chain import NO_CHECKSUM, Position
from ropewalk.core.codec import checksum
from ropewalk.core.site_messages import ENVELOPE
from ropewalk.core.vector_clock import VectorClock
from ropewalk.replication.sites.versions import Version

CHANGED: Final = "site.changed"
"""The event kind under which every site publishes each change that it applies."""

SEALED: Final = "site.sealed"
"""The event kind for the seals of changes, which follow those changes in a feed."""

ASK_KNOWN: Final = ENVELOPE + b"known"
ASK_VERSIONS: Final = ENVELOPE + b"versions:"
ASK_CONFLICTS: Final = ENVELOPE + b"conflicts:"
"""Queries for a site's replication state, a key's versions, and the conflicts after a key."""

ASK_STATE: Final = ENVELOPE + b"state:"
"""Query prefix for a state transfer. The requesting site's vector clock follows it."""

REVOKED_MAX: Final = 100
"""Maximum number of stored revocation lists, one per authority. No site trusts that many."""

CONFLICTS_MAX: Final = 1_000
"""Maximum number of keys in one response to the conflicts query."""

ASK_MERGED: Final = ENVELOPE + b"merged:"
"""Query for the merged values that the appended `Arrival` or `Adoption` needs."""

ASK_UNMERGED: Final = ENVELOPE + b"unmerged:"
"""Query prefix to list missing or outdated merged values. The key to start after follows it."""

ASK_PIECES: Final = ENVELOPE + b"pieces"
"""Query for the checksums of all transfers that have stored chunks."""

ASK_REVOKED: Final = ENVELOPE + b"revoked"
"""Query for the stored certificate revocation lists."""


_BETWEEN: Final = "~"
_OF: Final = "."


class Change[V](msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The writes of one command, replicated as change `number` of `site`.

    `seen` is the site's vector clock before the change.
    """

    site: str
    number: int
    time_ns: int
    follows: bytes
    seen: dict[str, int]
    writes: dict[str, V | None]


class Numbered(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The leading fields of an encoded `Change`, which identify it."""

    site: str
    number: int


class Head(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The number and checksum of a site's last locally applied change."""

    site: str
    number: int = 0
    checksum: bytes = NO_CHECKSUM


NO_HEAD: Final = Head("")
"""The head of a site with no applied changes."""


class Known(msgspec.Struct, frozen=True, gc=False):
    """A site's replication state. `own` is the name that it uses in its changes.

    `feeds` says how far each site's feed has been read. Changes included in `base` arrived by state transfer, so they
    are not in this site's own feed.
    """

    own: str
    heads: tuple[Head, ...] = ()
    feeds: tuple[tuple[str, int], ...] = ()
    base: tuple[tuple[str, int], ...] = ()

    def head(self, site: str) -> Head:
        """Return the head (the last locally applied change) of `site`."""
        for each in self.heads:
            if each.site == site:
                return each
        return Head(site)

    def clock(self) -> dict[str, int]:
        """Return the vector clock: the number of locally applied changes of each site."""
        return {each.site: each.number for each in self.heads}

    def with_own(self, head: Head) -> Known:
        """Return a copy with `head` as this site's latest change.

        Twice as fast as `with_heads`, since every command needs it.
        """
        heads, own = self.heads, self.own
        for place, each in enumerate(heads):
            if each.site == own:
                return Known(own, (*heads[:place], head, *heads[place + 1 :]), self.feeds, self.base)
        return Known(own, (*heads, head), self.feeds, self.base)

    def with_heads(self, heads: Iterable[Head]) -> Known:
        """Return a copy with newer heads."""
        newest = {each.site: each for each in self.heads}
        for each in heads:
            newest[each.site] = each
        return Known(self.own, tuple(newest.values()), self.feeds, self.base)

    def with_feed(self, feed: str, through: int) -> Known:
        """Return a copy that records `feed` as read up to event `through`."""
        return msgspec.structs.replace(self, feeds=tuple({**dict(self.feeds), feed: through}.items()))


class Seal(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A site's signature of its change `number`.

    Changes are hash-chained, so it covers all earlier ones too. `site` is the name that the site uses in its changes,
    and `certificate` identifies the signer.
    """

    site: str
    number: int
    certificate: bytes
    signature: bytes


Merged = tuple[str, bytes]
"""A key and its encoded merged value (`versions.as_merged`), which is empty if `merge` failed.

It is stored in the log, so that commands that read it replay identically with another function, or without one.
"""


class InPieces(msgspec.Struct, frozen=True, array_like=True):
    """A reference to merged values that exceed one log record, and were stored in `count` chunks.

    `whole` is their checksum.
    """

    whole: bytes
    count: int


class Arrival(msgspec.Struct, frozen=True, array_like=True, tag="arrival"):
    """Changes received from a peer, in the order of its feed, up to event `through`.

    With `seals`, all of them are applied or none, because a subset could not be proven to further sites. Likewise
    none is applied if a key needs a `merged` value that is missing. If `merged` is None, the values are in chunks
    (`merged_in`) or, in earlier releases, in a later `Merging` or nowhere.
    """

    feed: str
    through: int
    changes: tuple[bytes, ...]
    seals: tuple[Seal, ...] = ()
    merged: tuple[Merged, ...] | None = None
    merged_in: InPieces | None = None


class Piece(msgspec.Struct, frozen=True, array_like=True, tag="piece"):
    """A chunk of a peer's state or of merged values, stored until all chunks have arrived.

    `state` is the checksum of the whole.
    """

    state: bytes
    number: int
    content: bytes


class Cleanup(msgspec.Struct, frozen=True, array_like=True, tag="cleanup"):
    """A command to delete the chunks of incomplete transfers. `wholes` are their checksums."""

    wholes: tuple[bytes, ...]


class Adoption(msgspec.Struct, frozen=True, array_like=True, tag="adoption"):
    """A command to adopt a peer's state from its stored chunks.

    The state is as of its feed's event `through`.
    """

    state: bytes
    pieces: int
    feed: str
    through: int
    merged: tuple[Merged, ...] | None = None
    merged_in: InPieces | None = None


class Merging(msgspec.Struct, frozen=True, array_like=True, tag="merging"):
    """A command to store the results of the service's `merge` for versions that this site already has."""

    merged: tuple[Merged, ...] = ()
    merged_in: InPieces | None = None


class Revoked(msgspec.Struct, frozen=True, array_like=True, tag="revoked"):
    """A command to store an authority's newest certificate revocation list."""

    authority: bytes
    listed: bytes


class State[V](msgspec.Struct, frozen=True, array_like=True):
    """A state transfer's content: the sender's heads, and the key versions that the receiver lacks."""

    heads: tuple[Head, ...]
    values: list[tuple[str, tuple[Version[V], ...]]]


class Arrived(msgspec.Struct, frozen=True, array_like=True):
    """The reply to an `Arrival`: how many changes were new, and why the next one could not be applied.

    For an `Adoption`, `applied` counts keys. The reply is null, and nothing is applied, if merged values are missing.
    """

    applied: int
    problem: str = ""


def own_name(site: str, time_ns: int, partition: int = 0) -> str:
    """Return the name that a site uses in one partition's changes.

    Each partition numbers its own changes. The name includes the time of the log's first change, so a site that lost
    its log restarts its numbering under a new name.
    """
    name = f"{site}{_BETWEEN}{time_ns // 1_000_000:x}"
    return f"{name}{_OF}{partition}" if partition else name


def site_of(name: str) -> str:
    """Extract the site name from a name made by `own_name`."""
    return name.partition(_BETWEEN)[0]


def token_of(service: str, clock: Mapping[str, int]) -> VectorClock:
    """Convert a site's vector clock to a consistency token."""
    # To call `Position` for each would take half of the time, and every record has a token.
    return VectorClock(cast("dict[str, Position]", {f"{service}.{site}": number for site, number in clock.items()}))


def clock_in(service: str, token: Mapping[str, Any], *, partition: int = 0) -> dict[str, int]:
    """Extract one partition's vector clock from a consistency token, ignoring site-local log positions."""
    beginning, ending = f"{service}.", str(partition or "")
    return {
        name.removeprefix(beginning): number
        for name, number in token.items()
        if name.startswith(beginning) and "/" not in name and name.partition(_BETWEEN)[2].partition(_OF)[2] == ending
    }


def problem_with(change: Change[Any], encoded: bytes, heads: Mapping[str, Head]) -> str:
    """Return why a change can't be applied after `heads`, or an empty string if it can be or already was."""
    site, head = site_of(change.site), heads.get(change.site, NO_HEAD)
    if change.number < head.number:
        return ""
    if change.number == head.number:
        return "" if checksum(encoded) == head.checksum else forked(site, change.number)
    if change.number > head.number + 1:
        return f"Change {change.number} of {site} came before its change {head.number + 1}."
    if change.follows != head.checksum:
        return forked(site, head.number)
    for cause, number in change.seen.items():
        if number > heads.get(cause, NO_HEAD).number:
            return f"Change {change.number} of {site} came before change {number} of {site_of(cause)}, its cause."
    return ""


def forked(site: str, number: int) -> str:
    """Return the error message for a site whose history has forked."""
    return (
        f"There are two different changes {number} of {site}. Its data was copied, or restored from a backup. Start "
        f"{site} with an empty engine: it gets everything back from the other sites."
    )
