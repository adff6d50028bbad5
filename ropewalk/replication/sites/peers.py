"""A service's view of its other sites: which of them it is behind, and calls to them.

A site is reached over a link, or through one site that is linked to both.

Checked by: tests/systems/clinical/test_strong.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Final

import msgspec

from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.host.system import random_bytes
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.limits import LATE_S
from ropewalk.replication.sites.protocol import Call
from ropewalk.replication.sites.relay import other_sites, send_call, send_over_link
from ropewalk.replication.sites.routes import ExchangeState, exchange_state, exchange_view
from ropewalk.runtime.service.extensions import ExtensionKey
from ropewalk.runtime.service.handles import ServiceHandle

_ID_BYTES: Final = 16


class SitePeers:
    """The other sites of the site named `site`. A configured peer that has never answered is named `?`."""

    def __init__(self, exchange: Exchange) -> None:
        self.site = exchange.site
        self._exchange = exchange
        self._reported: Sequence[str] = ()
        self._reported_until_s = 0.0

    def serve(self, handler: Callable[[ServiceHandle, str, bytes, float], Awaitable[bytes]]) -> None:
        """Answer calls with `handler(node, peer, body, deadline_s)`. It may get a call twice."""

        async def answer(node: ServiceHandle, peer: str, call: Call) -> bytes:
            self._exchange.check_open(peer)
            deadline_s = min(call.deadline_s, DEADLINE_MAX_S)
            if call.to == self.site:
                return await handler(node, peer, call.body, deadline_s)
            return await send_over_link(
                self._exchange,
                call.to,
                msgspec.structs.replace(call, id=random_bytes(_ID_BYTES), deadline_s=deadline_s),
            )

        self._exchange.calls.handler = answer

    def retire(self, sites: Iterable[str]) -> None:
        """Name the sites that are gone for good. Any other that has ever written needs attention while it is away."""
        self._exchange.retired = frozenset(sites)

    async def names(self, node: ServiceHandle) -> set[str]:
        """Return all other sites. Raises NotAccepted if no node runs the site's links now."""
        return await other_sites(self._exchange, node)

    async def behind(self, node: ServiceHandle) -> Sequence[str]:
        """Return the sites whose changes may be missing here, since a link is down, silent or catching up."""
        if self._exchange.acts:
            return self._exchange.behind()
        if (now_s := asyncio.get_running_loop().time()) >= self._reported_until_s:
            self._reported, self._reported_until_s = (
                (await exchange_view(self._exchange, node)).behind,
                now_s + LATE_S,
            )
        return self._reported

    async def state(self, node: ServiceHandle) -> ExchangeState:
        """Return the link and the lag of each other site, as `GET /exchange` does."""
        return await exchange_state(self._exchange, node)

    async def call(self, site: str, body: bytes, *, deadline_s: float, node: ServiceHandle | None = None) -> bytes:
        """Return a site's response. Raises NotAccepted if the call was not sent, and else OutcomeUnknown.

        Without `node`, it works only on the node that runs the site's links.
        """
        return await send_call(self._exchange, node, Call(random_bytes(_ID_BYTES), site, body, deadline_s))


PEERS: Final = ExtensionKey[SitePeers | None]("ropewalk.site_peers", default=None)
"""The other sites of a service that `at_site` has configured."""
