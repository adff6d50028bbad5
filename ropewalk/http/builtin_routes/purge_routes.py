"""The route that purges deleted data: see `ropewalk.runtime.cluster.purge`.

    POST /access/purge    {"before": "2027-03-01T12:00:00Z"}    {"partitions": [{"partition": "bank/0", …}]}

Checked by: tests/access/test_purge.py
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

import msgspec

from ropewalk.core.timestamps import EPOCH
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import bad_request
from ropewalk.http.router import Router
from ropewalk.runtime.cluster.purge import PurgedLog
from ropewalk.runtime.node.node import Node


class PurgeRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Remove deleted data, and forget events and replies from `before` an RFC 3339 time, or before `now`."""

    before: str


class Purged(msgspec.Struct, frozen=True):
    """The purged partitions."""

    partitions: Sequence[PurgedLog]


async def _purge(node: Node, body: PurgeRequest, _: CallOptions) -> Purged:
    return Purged(await node.cluster.purge(before_ns=None if body.before == "now" else _time_ns(body.before)))


def _time_ns(text: str) -> int:
    try:
        return max(0, (datetime.fromisoformat(text) - EPOCH) // timedelta(microseconds=1) * 1_000)
    except ValueError, TypeError:
        raise bad_request(
            f"Invalid time {text[:100]!r}. Use `now`, or one with a zone: 2027-03-01T12:00:00Z."
        ) from None


_ROUTER: Final = Router(group="access", write_terms=(), write_needs="admin")
_ROUTER.endpoint("/access/purge", "Remove deleted data from the files of all replicas", handler=_purge, method="POST")

PURGE_OPERATIONS: Final = operations_of(_ROUTER.endpoints)
