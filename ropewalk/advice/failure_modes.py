"""Failure modes of each design: what stops, for how long, and which data survives.

Also lists the parts of each design that Ropewalk doesn't support yet.

Checked by: tests/advice/test_rules.py
"""

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec


class Failure(msgspec.Struct, frozen=True):
    """A failure event: what it stops, for how long, and which data survives."""

    event: str
    stops: str
    lasts: str
    kept: str


_PROCESS = "a process dies"
_MACHINE = "a machine or its disk is lost"
_LINK = "the link between sites is cut"
_REGION = "a region is lost"
_ALL = "all acknowledged writes"
_ARCHIVED = "all but the last seconds of writes"
_IN_REGION = f"{_ALL} if it comes back, else those in a backup elsewhere"

LONE_SITE_FAILURES: Final = (
    Failure(_PROCESS, "its site", "until it has started again, often a second", _ALL),
    Failure(
        _MACHINE, "its site", "until a new machine has fetched the data", "all that the site had sent to another"
    ),
)
"""The first failure modes of "sites" if each site is one machine."""

FAILURES: Final[Mapping[str, Sequence[Failure]]] = {
    "backups": (
        Failure(_PROCESS, "everything", "until it has started again, often a second", _ALL),
        Failure(_MACHINE, "everything", "an hour or more, until the archive is restored", _ARCHIVED),
        Failure(_LINK, "callers on the other side", "until the link is back", _ALL),
        Failure(
            _REGION,
            "everything",
            "hours, until it is restored elsewhere",
            f"{_ARCHIVED}, if the archive is elsewhere",
        ),
    ),
    "majority": (
        Failure(_PROCESS, "writes, if it was the server that took them", "usually under a second, at most 9 s", _ALL),
        Failure(
            _MACHINE,
            "writes, if it was the server that took them",
            "usually under a second, at most 9 s. Replace it soon: the next loss stops all writes",
            _ALL,
        ),
        Failure(
            _LINK,
            "writes on the side with one copy; it still answers reads that may be old",
            "until the link is back",
            _ALL,
        ),
        Failure(_REGION, "everything", "until it is back", _IN_REGION),
    ),
    "partitions": (
        Failure(_PROCESS, "writes to the partitions that it led", "usually under a second, at most 9 s", _ALL),
        Failure(
            _MACHINE,
            "writes to the partitions that it led, and transactions that need them",
            "usually under a second, at most 9 s. Replace it soon",
            _ALL,
        ),
        Failure(_LINK, "writes to a partition, on the side with one of its copies", "until the link is back", _ALL),
        Failure(_REGION, "everything", "until it is back", _IN_REGION),
    ),
    "stretched": (
        Failure(_PROCESS, "writes to the partitions that it led", "usually about a second, at most 9 s", _ALL),
        Failure(_MACHINE, "the same", "4 to 10 s in the home region. Replace it soon", _ALL),
        Failure(_LINK, "writes in the region that is cut off", "until the link is back", _ALL),
        Failure(_REGION, "callers of that region", "until they are sent to another. Others pause up to 10 s", _ALL),
    ),
    "regions": (
        Failure(
            _PROCESS,
            "writes in its region, if it was the server that took them",
            "usually under a second, at most 9 s",
            _ALL,
        ),
        Failure(
            _MACHINE,
            "writes in its region, if it was the server that took them",
            "usually under a second, at most 9 s. Replace it soon",
            _ALL,
        ),
        Failure(_LINK, "writes to keys whose home is on the other side", "until the link is back", _ALL),
        Failure(_REGION, "writes to the keys whose home it is", "until it is back", _IN_REGION),
    ),
    "sites": (
        Failure(
            _PROCESS,
            "writes at its site, if it was the server that took them",
            "usually under a second, at most 9 s",
            _ALL,
        ),
        Failure(_MACHINE, "the same", "the same", _ALL),
        Failure(
            _LINK, "nothing. Changes that contradict each other appear when the link is back", "not at all", _ALL
        ),
        Failure(
            _REGION,
            "only callers of that region",
            "until they are sent to another",
            "all but what the region had not sent to the others",
        ),
    ),
}

SIMPLER: Final[Mapping[str, str]] = {
    "sites": "regions",
    "stretched": "majority",
    "regions": "majority",
    "partitions": "majority",
    "majority": "backups",
}
"""Maps each design to the next simpler one."""

DESIGNS: Final[Mapping[str, str]] = {
    "backups": "one server with an archive, a continuous backup",
    "majority": "one server that takes all writes, with two more copies that can take over",
    "partitions": "partitions on several servers, each with three copies",
    "regions": "a cluster of three copies in each region, for the keys that have their home there",
    "sites": "sites that take writes on their own, and merge them later",
    "stretched": "one cluster with a copy of each partition in each of three regions",
}
"""The description of each design, as shown to users."""

NOT_YET: Final[Mapping[str, str]] = {
    "regions": "Ropewalk doesn't route writes between separate clusters. Run a cluster in each region, and let your "
    "own program choose the cluster by key.",
}
"""Maps each design that Ropewalk doesn't fully support to the missing feature and a workaround."""

NOT_MANAGED: Final = (
    "No provider offers Ropewalk as a service. Run it on a hosting platform with a managed PostgreSQL, as the "
    'section "Hosting platforms" shows (docs/operations/deployment.md).'
)
