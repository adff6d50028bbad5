"""Resolving conflicts between versions that several sites wrote concurrently.

    found, token = await read_versions(notes, "milk")                all versions, and the `seen` value for them
    await decide(notes, Put("milk", "two litres"), seen=found.seen)

Checked by: tests/replication/sites/test_exchange.py
"""

from collections.abc import Sequence
from types import GenericAlias
from typing import Any, cast

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.core.codec import decode_value, encode_message
from ropewalk.core.limits import DEADLINE_DEFAULT_S
from ropewalk.core.machine import NO_ID, Request
from ropewalk.core.site_messages import having_seen
from ropewalk.core.vector_clock import VectorClock
from ropewalk.http.submission import submit_requests
from ropewalk.replication.sites.changes import ASK_VERSIONS, site_of
from ropewalk.replication.sites.versions import Version, seen_of
from ropewalk.runtime.service.arguments import RequestId, as_request_id
from ropewalk.runtime.service.handles import Reply, ServiceHandle, Types
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel


class VersionView(msgspec.Struct, frozen=True):
    """One version of a value, with the site that wrote it and when (nanoseconds since 1970, UTC).

    `value` is null if the site deleted the key.
    """

    site: str
    time_ns: int
    value: object


class VersionsView(msgspec.Struct, frozen=True):
    """The current versions of a key, newest first.

    To replace them, send a command with `seen` in its If-Match header.
    """

    versions: Sequence[VersionView]
    seen: str


async def read_versions(
    service: ServiceHandle, key: str, *, level: ReadLevel = STRONG, deadline_s: float = DEADLINE_DEFAULT_S
) -> tuple[VersionsView, VectorClock]:
    """Return the current versions of a key, and the consistency token of the state that was read."""
    partition = service.at(key)
    read = await partition.read(ASK_VERSIONS + key.encode(), level=level, deadline_s=deadline_s)
    found = decode_value(read.answer, GenericAlias(list, (Version[Any],)))
    views = [VersionView(site_of(each.site), each.time_ns, each.value) for each in found]
    return VersionsView(views, seen_of(key, tuple(found))), partition.token(read.position)


async def decide(
    service: ServiceHandle,
    command: msgspec.Struct,
    *,
    seen: str,
    request_id: RequestId = NO_ID,
    deadline_s: float = DEADLINE_DEFAULT_S,
    caller: Caller | None = None,
) -> Reply:
    """Submit a command that replaces, at every site, the `seen` versions of the keys it writes.

    Raises Unseen if there are other versions by now, and otherwise as `ServiceHandle.call` does.
    """
    request = Request(as_request_id(request_id), having_seen(filter(None, seen.split(",")), encode_message(command)))
    reply, token = await submit_requests(
        service, service.partition_about(command), [request], deadline_s=deadline_s, caller=caller
    )
    return Reply(decode_value(reply, cast(Types, service.types).reply), token)
