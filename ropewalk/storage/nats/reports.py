"""NATS's reports about its servers and the account, and the server warnings derived from them.

Checked by: tests/storage/nats/test_capacity.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Final

import httpx
import msgspec

from ropewalk.net.security.expiry import NOTICE_S, Expiry
from ropewalk.storage.nats.connection import monitor_client
from ropewalk.storage.nats.security import Security

_ANSWER_S: Final = 1.0
"""The timeout for a monitoring port. An append may be waiting for the response."""

_SILENT_NS: Final = 10 * 10**9
"""A peer that is silent for this long counts as lost. A live peer responds to its leader every second."""

_RELOAD: Final = "Renew it, as `ropewalk access renew` does. Then restart the servers, one at a time."
"""A server whose name is only on its command line refuses to reload at a SIGHUP."""


class Peer(msgspec.Struct, frozen=True):
    """A server in a Raft group. Only the leader knows `active`, the nanoseconds since its last response."""

    name: str
    offline: bool = False
    active: int = 0
    peer: str = ""


class RaftGroup(msgspec.Struct, frozen=True):
    """The Raft group of a stream or of the whole cluster. `replicas` omits the reporting server."""

    leader: str = ""
    replicas: Sequence[Peer] = ()
    cluster_size: int = 0

    def absent(self, *, is_from_leader: bool) -> set[str]:
        """Return the names of the group's servers that are offline or silent."""
        return {each.name for each in self.replicas if each.offline or (is_from_leader and each.active > _SILENT_NS)}


class Limits(msgspec.Struct, frozen=True):
    """The limits of file storage in bytes, of a server or an account. Zero or less is no limit."""

    max_storage: int = 0
    storage_max_stream_bytes: int = 0


class ServerReport(msgspec.Struct, frozen=True):
    """A NATS server's JetStream report (`/jsz`), with the server's name."""

    name: str = ""
    disabled: bool = False
    storage: int = 0
    config: Limits = Limits()
    meta_cluster: RaftGroup = RaftGroup()


class AccountReport(msgspec.Struct, frozen=True):
    """The response to `$JS.API.INFO`. An account with `tiers` has limits for each replica count."""

    storage: int = 0
    limits: Limits = Limits()
    tiers: Mapping[str, AccountReport] = {}

    def tier(self, replicas: int) -> AccountReport:
        """Return the account tier that applies to streams with this number of replicas."""
        return self.tiers.get(f"R{replicas}", self)


class _Variables(msgspec.Struct, frozen=True):
    server_name: str
    tls_cert_not_after: datetime | None = None


class Monitors:
    """A client for the servers' monitoring ports, each given as HOST:PORT or https://HOST:PORT."""

    def __init__(self, addresses: Sequence[str], security: Security | None = None) -> None:
        self._security = security
        self._addresses = addresses
        self._names: dict[str, str] = {}
        """The names of the servers that responded last time, by address."""
        self._clients: dict[str, httpx.AsyncClient] = {}
        self._secrets = None if security is None else security.secrets()
        self._certificate_ends: dict[str, datetime | None] = {}

    async def read_all(self) -> list[ServerReport]:
        """Return the reports of all servers that respond."""
        if self._security is not None and (secrets := self._security.secrets()) is not self._secrets:
            self._secrets = secrets
            await self.close()
        return await self._read_each(self._addresses, with_variables=any(self._certificate_ends.values()))

    def certificate_warnings(self) -> list[str]:
        """Return warnings about this node's TLS files, and the servers' certificates as of the last `read_all`."""
        security = self._security
        warnings = [] if security is None else security.warnings()
        for name, ends in self._certificate_ends.items():
            if ends is not None and ends.timestamp() > 0:
                expiry = Expiry(ends.timestamp(), NOTICE_S if security is None else security.notice_s)
                warnings += expiry.report(f"nats-server:{name}", f"of the NATS server {name}", _RELOAD)
        return warnings

    async def read_responsive(self) -> list[ServerReport]:
        """Return the reports of the servers that responded last time, without waiting for the others."""
        return await self._read_each([*self._names])

    async def close(self) -> None:
        """Close the connections."""
        while self._clients:
            await self._clients.popitem()[1].aclose()

    async def _read_each(self, addresses: Sequence[str], *, with_variables: bool = False) -> list[ServerReport]:
        reports = await asyncio.gather(*(self._read(each, with_variables=with_variables) for each in addresses))
        return [each for each in reports if each is not None]

    async def _read(self, address: str, *, with_variables: bool) -> ServerReport | None:
        if address not in self._clients:
            self._clients[address] = monitor_client(address, self._security, timeout_s=_ANSWER_S)
        http = self._clients[address]
        try:
            name = self._names.get(address)
            if name is None or with_variables:
                variables = msgspec.json.decode((await http.get("/varz")).content, type=_Variables)
                name = variables.server_name
                self._certificate_ends[name] = variables.tls_cert_not_after
            report = msgspec.json.decode((await http.get("/jsz")).content, type=ServerReport)
        except httpx.HTTPError, msgspec.DecodeError:
            self._names.pop(address, None)
            return None
        self._names[address] = name
        return msgspec.structs.replace(report, name=name)


def server_warnings(reports: Sequence[ServerReport], stream: RaftGroup) -> list[str]:
    """Return warnings about servers that are cluster members but are not participating.

    `stream` is any stream's Raft group, as its leader reports it. It covers three servers even without a monitoring
    port.
    """
    warnings = [
        f"The NATS server {each.name} has turned JetStream off, as it does when its disk is full. Make room on its "
        "disk, and restart it."
        for each in reports
        if each.disabled
    ]
    if stream.replicas and not stream.leader:
        warnings.append(
            "A NATS stream has no leader. If that lasts, too few servers run, or they have reached their "
            "max_file_store: start them, or raise it and restart them."
        )
    absent = stream.absent(is_from_leader=True) if stream.leader else set()
    for each in reports:
        absent |= each.meta_cluster.absent(is_from_leader=each.meta_cluster.leader == each.name)
    if absent:
        size = max((each.meta_cluster.cluster_size for each in reports), default=0)
        spare = size - len(absent) - (size // 2 + 1)
        effect = ""
        if size and spare <= 0:
            when = "If one more fails, no" if spare == 0 else "No"
            effect = f"{when} node can start: NATS needs {size // 2 + 1} of {size}. "
        warnings.append(
            f"NATS counts servers that are down or have a full disk: {', '.join(sorted(absent))}. {effect}"
            "Start them again, or remove those that are gone for good with `ropewalk remove-server`."
        )
    return warnings
