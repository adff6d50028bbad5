"""A companion service that stores which of a site's links were cut, so cuts survive restarts.

Checked by: tests/replication/sites/test_routes.py
"""

import asyncio
from collections.abc import Mapping
from typing import Final

import msgspec

from ropewalk.core.keyed import Applied, Entry
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.revocation import read_revoked
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.service import Service

_SUFFIX: Final = "-links"
_LOOK_S: Final = 0.5


class Switch(msgspec.Struct, frozen=True, tag=True):
    """Cut the link to a site, or restore it."""

    site: str
    open: bool


def links_of(name: str) -> Service:
    """Return the companion service that stores the cut links of the site service `name`."""
    return Service.keyed(f"{name}{_SUFFIX}", commands=Switch, value=bool, reply=None, apply=_switched)


def links_beside(node: ServiceHandle) -> ServiceHandle:
    """Return the handle of the companion service that stores this site's cut links."""
    return node.companions[f"{node.name}{_SUFFIX}"]


async def heed_others(exchange: Exchange, node: ServiceHandle, own: ServiceHandle) -> None:
    """Poll for link changes and revocations made through other nodes of this site, until cancelled."""
    if own.cluster.switchboard is None:
        return
    while True:
        await asyncio.sleep(_LOOK_S)
        cut = {*(await own.keys()).keys}
        for site in cut ^ exchange.closed:
            exchange.switch(site, is_open=site not in cut)
        await read_revoked(exchange, node)


def _switched(_: Mapping[str, bool], entry: Entry[Switch]) -> Applied[bool]:
    """Store a key for each site whose link is cut."""
    site, is_open = entry.command.site, entry.command.open
    return Applied(None, {site: None if is_open else False})
