"""Permanent removal of sites: an authority revokes their certificates, and every other site refuses them.

    ropewalk sites revoke south    ──► one site    ──► with its next messages, all that exchange changes

The authority signs the list, so it may come from any sender. Each site stores the newest one in its log. Changes
accepted from a site before its revocation was known are retained, since later changes may depend on them.

Checked by: tests/replication/sites/test_revocation.py
"""

from collections.abc import Sequence
from contextlib import suppress

from ropewalk.core.codec import decode_value, encode_value
from ropewalk.errors import Rejected
from ropewalk.replication.sites.changes import ASK_REVOKED, Revoked
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.merge import submit
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.storage.ports.read_levels import ANY_STALENESS


async def revoke(exchange: Exchange, node: ServiceHandle, listed: bytes) -> None:
    """Store an authority's revocation list, and refuse its certificates from now on.

    Raises Rejected unless a trusted authority has signed the list.
    """
    own = exchange.proofs.own
    if own is None:
        raise Rejected("This site has no certificate, so it knows no authority that could revoke others.")
    # One after the other: an older list must not replace a newer one that comes at the same time.
    async with exchange.taking_revoked:
        newer = own.newer(listed)
        if newer is not None:
            await submit(node.partitions[0], encode_value(Revoked(newer.authority, newer.encoded)))
            exchange.revoke(newer)


async def hear_revoked(exchange: Exchange, node: ServiceHandle, lists: Sequence[bytes]) -> None:
    """Apply a peer's revocation lists, ignoring those of authorities that this site does not trust."""
    for listed in lists if exchange.proofs.own is not None else ():
        with suppress(Rejected):
            await revoke(exchange, node, listed)


async def read_revoked(exchange: Exchange, node: ServiceHandle) -> None:
    """Load the revocation lists from this site's log, which another process may have written."""
    own = exchange.proofs.own
    if own is None:
        return
    read = await node.partitions[0].read(ASK_REVOKED, level=ANY_STALENESS)
    for listed in decode_value(read.answer, list[bytes]):
        with suppress(Rejected):
            newer = own.newer(listed)
            if newer is not None:
                exchange.revoke(newer)
