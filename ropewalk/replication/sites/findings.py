"""Findings about sites whose changes don't arrive.

Checked by: tests/systems/clinical/test_attention.py
"""

import asyncio
from collections.abc import Iterator

from ropewalk.core.attention import STALLED_S, Finding
from ropewalk.replication.sites.exchange import Exchange


def site_findings(exchange: Exchange, name: str) -> Iterator[Finding]:
    """Yield a finding for each site that the service `name` is behind."""
    for site in exchange.behind():
        if _is_expected(exchange, site):
            yield Finding(
                "sites",
                f"{name} {site}",
                f"{name} may lack changes of {'a peer' if site == '?' else f'the site {site}'}.",
                _reason(exchange, site),
                "`ropewalk sites` shows each link and its error.",
                patience_s=STALLED_S,
            )


def _is_expected(exchange: Exchange, site: str) -> bool:
    if exchange.retired is None:
        # Nobody can say that a site is gone for good, so a restart must end its entry.
        return site == "?" or site in exchange.peers
    return site not in exchange.retired


def _reason(exchange: Exchange, site: str) -> str:
    if site in exchange.closed:
        return "An operator has cut the link."
    if (peer := exchange.peers.get(site)) is None:
        return "It has not answered since this node started."
    if not peer.error and asyncio.get_running_loop().time() < peer.due_s:
        return "This site is catching up."
    return "It does not answer, or its link fails."
