"""Tracking of JetStream's storage usage, and a node's reaction when it nears a limit.

    75 % of a limit          a warning; replicas write snapshots early, and absent nodes no longer hold the logs back
    90 % of max_file_store   records over 4 KiB are refused
    97 %                     all records are refused
    a record is refused      replicas keep only their newest snapshot, and trim the logs through it

A server of a cluster that exceeds its `max_file_store` takes no part in the Raft groups of its streams. They lose
their leaders, so they can't be purged either (nats-server, raft.go, `outOfResources`). So nodes stop short of this
limit. The limits of an account and of a stream have no such effect, and are left to the servers.

Not given:  that `max_file_store` is known without a monitoring port: an ordinary account can't ask for it.
Checked by: tests/storage/nats/test_capacity.py
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from time import monotonic
from typing import Final, NamedTuple

from ropewalk.storage.nats.connection import ApiError
from ropewalk.storage.nats.reports import AccountReport, ServerReport
from ropewalk.storage.ports.log import LogFull

NEARLY_FULL: Final = 0.75

_RESERVE_SHARE: Final = 0.1
_RESERVE_BYTES_MAX: Final = 2**30
"""The maximum reserve: the part of `max_file_store` that large records must leave free."""

_SMALL_RESERVE_SHARE: Final = 0.3
_SMALL_BYTES: Final = 4_096
"""The size up to which a record may use most of the reserve.

A new leader, a strong read and the next snapshot each need such a record.
"""

_OVERHEAD_BYTES: Final = 256
"""An upper bound on what a server stores with each record: subject, headers and checksum."""

_WRITERS: Final = 8
"""The assumed number of writers. A node measures again after writing its share of the free space."""

_FRESH_S: Final = 0.05
"""The minimum time between measurements, however much was written."""

_REFUSAL_S: Final = 30.0
"""How long a refusal by a server counts as a sign of full storage. A leader tries again at least every 15 s."""

_STORE_FAILED: Final = 10077
_REFUSALS: Final = {
    10023: "A NATS server has reached its max_file_store. Raise it in its configuration, and restart it.",
    10002: "The NATS account has reached its storage limit. Raise the account's max_file.",
}
_STREAM_FULL: Final = "A NATS stream has reached its max_bytes. Raise max_bytes in the URL of the engine."


class Usage(NamedTuple):
    """The bytes used under one limit. `owner` names what has the limit, and `setting` the option that sets it."""

    owner: str
    setting: str
    used: int
    limit: int


class Capacity:
    """One node's view of the remaining JetStream storage.

    `measure` returns the reports of the monitored servers. `nearly_full` is set while any limit is near, and `full`
    while writes of this node or another are refused. `limited_streams` collects the streams that have a `max_bytes`.
    """

    def __init__(self, measure: Callable[[], Awaitable[Sequence[ServerReport]]]) -> None:
        self.nearly_full = asyncio.Event()
        self.full = asyncio.Event()
        self.limited_streams: set[str] = set()
        self._measure = measure
        self._measuring = asyncio.Lock()
        self._measured_s = -math.inf
        self._servers: Sequence[Usage] = ()
        self._others: Sequence[Usage] = ()
        self._written_bytes = 0
        """The bytes that this node has appended since the last measurement."""
        self._unchecked_bytes = math.inf
        """The bytes that this node may append before it measures again."""
        self._refusal, self._refused_s = "", -math.inf
        self._unadmitted_s = self._refused_elsewhere_s = -math.inf

    @property
    def is_refusing(self) -> bool:
        """True if a write of this node was recently refused for lack of space, and space is still short."""
        return bool(self.refusal or (monotonic() - self._unadmitted_s < _REFUSAL_S and self.warnings))

    @property
    def refusal(self) -> str:
        """A message, with advice, about the limit that recently made a server refuse a write; else empty."""
        return self._refusal if monotonic() - self._refused_s < _REFUSAL_S else ""

    @property
    def warnings(self) -> list[str]:
        """A warning for each limit that is near or reached."""
        warnings = [_server_warning(each) for each in self._estimates() if _is_nearly_full(each)]
        warnings += [
            f"{_described(each)}. Writes stop when it is full. Raise {each.setting}."
            for each in self._others
            if _is_nearly_full(each)
        ]
        return warnings + ([self.refusal] if self.refusal else [])

    @property
    def free_bytes(self) -> int | None:
        """The room for large records on the fullest monitored server, or None if no server's limit is known."""
        return min(
            (max(0, int(_usable(each, is_small=False)) - each.used) for each in self._estimates()), default=None
        )

    async def admit(self, size: int) -> None:
        """Account for a record before its append. Raises LogFull if a server has no room for it."""
        if shortage := await self.reserve(size):
            self._unadmitted_s = monotonic()
            self._update()
            self.nearly_full.set()
            raise LogFull(
                f"{shortage}, so a record of {size} bytes is refused. Retry when the logs are trimmed, or raise "
                "max_file_store.",
                retry_after_s=1.0,
            )

    async def reserve(self, size: int) -> str:
        """Reserve storage for a message of `size` bytes. Return a description of the full server, or ""."""
        needed = size + _OVERHEAD_BYTES
        if self._written_bytes + needed > self._unchecked_bytes:
            async with self._measuring:
                if monotonic() - self._measured_s > _FRESH_S:
                    self.note_servers(await self._measure())
            for each in self._estimates():
                if each.used + needed > _usable(each, is_small=size <= _SMALL_BYTES):
                    return _described(each)
        self._written_bytes += needed
        return ""

    def note_servers(self, reports: Sequence[ServerReport]) -> None:
        """Record the servers' latest reports."""
        self._servers = [
            Usage(f"The NATS server {each.name}", "max_file_store", each.storage, each.config.max_storage)
            for each in reports
            if each.config.max_storage > 0
        ]
        free = min((_usable(each, is_small=False) - each.used for each in self._servers), default=math.inf)
        self._unchecked_bytes, self._written_bytes, self._measured_s = free / _WRITERS, 0, monotonic()
        self._update()

    def note_others(self, usages: Sequence[Usage]) -> None:
        """Record the latest usage of the account and of the streams that have a limit."""
        self._others = usages
        self._update()

    def note_error(self, error: ApiError) -> bool:
        """Record a server's error response to a write. Return True if it means that a storage limit is reached."""
        if not is_storage_limit(error):
            return False
        self._refusal, self._refused_s = _REFUSALS.get(error.err_code, _STREAM_FULL), monotonic()
        self._update()
        return True

    def note_refusal_elsewhere(self) -> None:
        """Record that another node's writes are refused. A follower has no other sign of full storage."""
        self._refused_elsewhere_s = monotonic()
        self._update()

    def _estimates(self) -> list[Usage]:
        return [each._replace(used=each.used + self._written_bytes) for each in self._servers]

    def _update(self) -> None:
        is_full = self.is_refusing or monotonic() - self._refused_elsewhere_s < _REFUSAL_S
        for event, is_set in ((self.full, is_full), (self.nearly_full, is_full or self.warnings)):
            if is_set:
                event.set()
            else:
                event.clear()


def is_storage_limit(error: ApiError) -> bool:
    """Return True if a write was refused because a server, the account or the stream is full."""
    # This code stands for any failure of a store, so only the description tells.
    is_stream_full = error.err_code == _STORE_FAILED and error.description == "maximum bytes exceeded"
    return is_stream_full or error.err_code in _REFUSALS


def account_usage(account: AccountReport, *, replicas: int) -> list[Usage]:
    """Return the usage of the account, if it has a storage limit."""
    tier = account.tier(replicas)
    # The usage counts every replica. The limit of a tier counts one.
    limit = tier.limits.max_storage * (1 if tier is account else replicas)
    return [Usage("The NATS account", "max_file", tier.storage, limit)] if limit > 0 else []


def _is_nearly_full(usage: Usage) -> bool:
    return usage.used >= usage.limit * NEARLY_FULL


def _usable(server: Usage, *, is_small: bool) -> float:
    reserve = min(server.limit * _RESERVE_SHARE, _RESERVE_BYTES_MAX)
    return server.limit - reserve * (_SMALL_RESERVE_SHARE if is_small else 1)


def _described(usage: Usage) -> str:
    percent = 100 * usage.used // usage.limit
    return f"{usage.owner} uses {percent} % of its {usage.setting} of {usage.limit / 2**20:,.0f} MiB"


def _server_warning(server: Usage) -> str:
    if server.used > server.limit:
        effect = "It accepts no writes, and in a cluster its logs can't be trimmed."
    elif server.used + _SMALL_BYTES + _OVERHEAD_BYTES > _usable(server, is_small=True):
        effect = "Writes are refused until logs are trimmed."
    elif server.used + _SMALL_BYTES + _OVERHEAD_BYTES > _usable(server, is_small=False):
        effect = "Large writes are refused until logs are trimmed."
    else:
        effect = "Logs are trimmed early, and writes stop if that frees too little."
    return f"{_described(server)}. {effect} Raise max_file_store, and restart the server."
