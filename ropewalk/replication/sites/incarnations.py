"""The incarnations of sites: a site that loses its log and starts empty keeps its name, but is a new incarnation.

Its replicated data comes back, but what only its log had, such as an audit trail, does not. An incarnation is known
by its name in changes (`own_name`). One that only reads is in no vector clock, so sites pass on the names that they
have heard. Each stores them as empty feeds, with a command that nodes of all releases apply alike.

Promise:    a site learns of its earlier incarnations from any peer that has heard of them, directly or not.
Checked by: tests/systems/clinical/cli/test_lost_trails.py
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from ropewalk.core.codec import decode_value
from ropewalk.replication.sites.changes import ASK_KNOWN, Arrival, Known
from ropewalk.replication.sites.merge import arrive
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS

_HEARD: Final = "heard:"
"""The prefix of a stored name. It keeps the position in that incarnation's real feed untouched."""

_NAME: Final = re.compile(r"([A-Za-z0-9_-]{1,32})~([0-9a-f]{1,11})")
"""A name in the first partition, which stands for the whole site."""

_NAMES_MAX: Final = 1_000
"""Names are never removed, and travel in each message between sites."""


class Incarnation(NamedTuple):
    """One log of a site. `since_ms` is when it first wrote or received something, by its own clock."""

    site: str
    since_ms: int
    is_own: bool


async def read_incarnations(partition: PartitionHandle) -> list[Incarnation]:
    """Return the incarnations that a site's first partition knows of, by site and time."""
    read = await partition.read(ASK_KNOWN, level=ANY_STALENESS)
    known: Known = decode_value(read.answer, Known | None) or Known("")
    matches = filter(None, map(_NAME.fullmatch, names_in(known)))
    return sorted(Incarnation(each[1], int(each[2], 16), each[0] == known.own) for each in matches)


def names_in(known: Known) -> set[str]:
    """Return the names of all incarnations in a replication state."""
    feeds = [name.removeprefix(_HEARD) for name, _ in known.feeds]
    return {known.own, *known.clock(), *feeds} - {""}


async def store_names(partition: PartitionHandle, known: Known, heard: Iterable[str]) -> None:
    """Store the valid names that are not `known` yet."""
    stored = names_in(known)
    new = sorted(filter(_NAME.fullmatch, set(heard) - stored))
    for name in new[: max(0, _NAMES_MAX - len(stored))]:
        await arrive(partition, Arrival(f"{_HEARD}{name}", 0, ()))
