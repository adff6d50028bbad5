"""Connections to a server that has several addresses, of which some may be dead (RFC 8305, "Happy Eyeballs").

    addresses    IPv6 ──────────────────────────── no answer
                  0.25 s   IPv4 ───► connected             the first that answers is used, and the others are let go

Checked by: tests/net/test_happy_eyeballs.py
"""

import asyncio
import socket
import ssl
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from typing import Any, Final, NamedTuple

from aiohappyeyeballs import start_connection

ATTEMPT_DELAY_S: Final = 0.25
"""How long an address is tried alone before the next is tried concurrently, as RFC 8305 recommends."""


class Address(NamedTuple):
    """One address of a server, in the form that socket calls take."""

    family: int
    place: Any

    @property
    def ip(self) -> str:
        """The IP address as text."""
        return str(self.place[0])


Resolve = Callable[[str, int], Awaitable[Sequence[Address]]]


async def resolve(host: str, port: int) -> Sequence[Address]:
    """Return the addresses of a name, the preferred one first. Raises OSError if there is none."""
    with suppress(ValueError):
        # An address needs no look-up, which takes a thread.
        is_v4 = isinstance(ip_address(host), IPv4Address)
        return [Address(socket.AF_INET, (host, port)) if is_v4 else Address(socket.AF_INET6, (host, port, 0, 0))]
    found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return [Address(family, place) for family, _, _, _, place in found]


async def connect(addresses: Sequence[Address], *, delay_s: float = ATTEMPT_DELAY_S) -> socket.socket:
    """Return a connection to the first address that answers. Raises OSError if none does."""
    if not addresses:
        raise OSError("the host name has no address")
    candidates = [(each.family, socket.SOCK_STREAM, 0, "", each.place) for each in addresses]
    try:
        return await start_connection(candidates, happy_eyeballs_delay=delay_s)
    except OverflowError as error:
        raise OSError(f"invalid port {addresses[0].place[1]}: {error}") from error


async def open_connection[P: asyncio.Protocol](
    protocol: Callable[[], P], host: str, port: int, *, tls: ssl.SSLContext | None = None, tls_name: str = ""
) -> P:
    """Connect a new protocol to a server, and return it. Raises OSError on failure.

    Its certificate must be valid for `tls_name`, by default `host`.
    """
    connected = await connect(await resolve(host, port))
    _, connection = await open_transport(protocol, connected, tls=tls, tls_name=tls_name or host)
    return connection


async def open_transport[P: asyncio.Protocol](
    protocol: Callable[[], P], connected: socket.socket, *, tls: ssl.SSLContext | None = None, tls_name: str = ""
) -> tuple[asyncio.Transport, P]:
    """Hand a connected socket to the event loop, which closes it. Use this instead of `create_connection(sock=…)`."""
    loop = asyncio.get_running_loop()
    try:
        return await loop.create_connection(
            protocol, sock=connected, ssl=tls, server_hostname=tls_name if tls else None
        )
    finally:
        if not isinstance(loop, asyncio.BaseEventLoop):
            # uvloop closes the descriptor itself. If the connection ends before this call returns, it doesn't tell
            # the socket object, which would later close the same number again: by then another connection or file.
            connected.detach()
