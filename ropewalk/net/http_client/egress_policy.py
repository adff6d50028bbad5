"""Egress rules: which IP addresses are public.

Checked by: tests/net/http_client/test_egress_policy.py
"""

from collections.abc import Iterable
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Final

_HIDDEN_V4: Final = (ip_network("64:ff9b::/96"), ip_network("::/96"))
"""IPv6 ranges whose last 32 bits are an embedded IPv4 address (RFC 6052; RFC 4291, 2.5.5.1)."""

_METADATA: Final = (ip_network("168.63.129.16/32"), ip_network("192.0.0.0/24"))
"""Cloud metadata addresses outside the private ranges: Azure's, and Oracle's in the IETF protocol range."""

PUBLIC_ONLY: Final = "ROPEWALK_WEBHOOKS_PUBLIC_ONLY"
"""The environment variable that blocks or allows webhooks to private addresses."""

_UNICAST_V6: Final = ip_network("2000::/3")
"""The IPv6 global unicast range, which holds all public addresses allocated so far."""


def is_public(address: str) -> bool:
    """Return whether an IP address is public: not loopback, private, multicast or cloud metadata."""
    found = ip_address(address)
    inner = _inner(found) if isinstance(found, IPv6Address) else None
    if inner is not None:
        return is_public(str(inner))
    if found.is_multicast or any(found in network for network in _METADATA):
        return False
    return found.is_global and (isinstance(found, IPv4Address) or found in _UNICAST_V6)


def is_listed(address: str, networks: Iterable[str]) -> bool:
    """Return whether an IP address is in one of the networks."""
    return any(ip_address(address) in ip_network(each) for each in networks)


def _inner(address: IPv6Address) -> IPv4Address | None:
    """Return the IPv4 address embedded in an IPv6 address, if any."""
    if any(address in network for network in _HIDDEN_V4):
        return IPv4Address(int(address) & 0xFFFFFFFF)
    return address.ipv4_mapped or address.sixtofour or (address.teredo[1] if address.teredo else None)
