"""Creation of JetStream streams, also in accounts that require a `max_bytes`, and the check of their replicas.

Checked by: tests/storage/nats/test_capacity.py, test_streams.py
"""

import asyncio
import logging
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.storage.nats.connection import Connection, Refused
from ropewalk.storage.nats.reports import AccountReport

LOG = logging.getLogger("ropewalk")

_CATCH_UP_S: Final = 3.0
"""How long a replica may take to catch up before it is reported: three heartbeats of the stream's leader."""

_POLL_S: Final = 0.25

NO_STREAM: Final = 10059

NO_PEERS: Final = 10005
"""The error code for too few servers: a new stream needs one per replica."""

_MAX_BYTES_REQUIRED: Final = 10113
_NOT_RESERVED: Final = frozenset({10047, 10122})
"""Error codes for a `max_bytes` that the account or server can't reserve, or that exceeds the per-stream limit."""


class TooFewServers(NotAccepted):
    """A stream can't be created while a server is down or still starting. Existing streams keep working."""


async def create_stream(
    connection: Connection, config: Mapping[str, Any], *, bytes_if_required: int
) -> Mapping[str, Any]:
    """Create a stream and return its info. Raises as `configure_stream` does.

    If the account requires a `max_bytes`, it gets `bytes_if_required`, or the most that the account allows.
    """
    try:
        return await configure_stream(connection, "CREATE", config)
    except Refused as error:
        if error.error.err_code != _MAX_BYTES_REQUIRED:
            raise
    account = msgspec.convert(await connection.api("INFO"), AccountReport)
    allowed = account.tier(config["num_replicas"]).limits.storage_max_stream_bytes
    max_bytes = min(bytes_if_required, allowed) if allowed > 0 else bytes_if_required
    return await configure_stream(connection, "CREATE", {**config, "max_bytes": max_bytes})


async def configure_stream(connection: Connection, verb: str, config: Mapping[str, Any]) -> Mapping[str, Any]:
    """CREATE or UPDATE a stream, and return its info.

    Raises Rejected if its `max_bytes` can't be reserved, and TooFewServers if a new stream can't be placed.
    """
    try:
        return await connection.api(f"STREAM.{verb}.{config['name']}", config)
    except Refused as error:
        if error.error.err_code == NO_PEERS and verb == "CREATE":
            raise TooFewServers(
                f"{config['name']} is new, so {config['num_replicas']} NATS servers must run to create it: "
                f"{error.error.description}"
            ) from error
        if error.error.err_code not in _NOT_RESERVED or config.get("max_bytes", -1) <= 0:
            raise
        raise Rejected(
            f"NATS can't reserve {config['max_bytes']} bytes for the stream {config['name']}: "
            f"{error.error.description}. Put a smaller max_bytes into the URL of the engine, or raise the limits of "
            "the account and the servers' max_file_store."
        ) from error


async def warn_of_absent_replicas(connection: Connection, stream: str, *, catch_up_s: float = _CATCH_UP_S) -> None:
    """Warn about a stream's replicas that are offline, or don't catch up within `catch_up_s`.

    NATS reports a healthy replica as not current while a write is on its way to it, and until it has responded to a
    new leader. So one report is not enough, and on a busy stream a distant replica may never be current.
    """
    try:
        info = await connection.api(f"STREAM.INFO.{stream}")
    except RopewalkError:
        # The stream's partition reports that it is unavailable.
        return
    replicas, end = info["config"]["num_replicas"], info["state"]["last_seq"]
    peers = _peers(info)
    # The replicas of a stream that another node has just created have nothing to catch up on.
    absent = {name for name, peer in peers.items() if peer.get("offline") or (end and not peer.get("current"))}
    now_s = asyncio.get_running_loop().time
    began_s = now_s()
    while any(not peers[name].get("offline") for name in absent) and now_s() - began_s < catch_up_s:
        await asyncio.sleep(_POLL_S)
        waited_s = now_s() - began_s
        with suppress(RopewalkError):
            info = await connection.api(f"STREAM.INFO.{stream}")
            peers, written = _peers(info), info["state"]["last_seq"] - end
            absent = {name for name in absent & peers.keys() if not _has_caught_up(peers[name], written, waited_s)}
    if absent:
        LOG.warning(
            "%s has %s of %s current replicas. These NATS servers are down, or still catching up: %s.",
            stream, replicas - len(absent), replicas, ", ".join(sorted(absent)),
        )  # fmt: skip


def _peers(info: Mapping[str, Any]) -> Mapping[str, Mapping[str, Any]]:
    return {each["name"]: each for each in (info.get("cluster") or {}).get("replicas") or ()}


def _has_caught_up(peer: Mapping[str, Any], written: int, waited_s: float) -> bool:
    """Return True if a replica is current, or responds and lacks only the records `written` within `waited_s`."""
    # `active` is the nanoseconds since its last response, or 0 if the leader has had none.
    responds = 0 < peer.get("active", 0) / 1e9 < waited_s
    return not peer.get("offline") and bool(peer.get("current") or (responds and peer.get("lag", 0) <= written))
