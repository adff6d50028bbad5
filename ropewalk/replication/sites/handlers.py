"""Transport-independent handlers for requests from other sites.

Checked by: tests/replication/sites/test_exchange.py, ropewalk.testing.simulation.sites
"""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.net.security.certificates import Signer
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.protocol import Asked, AskedState, Calls, Page, StatePart, packed, signed_by, unpacked
from ropewalk.replication.sites.revocation import hear_revoked
from ropewalk.runtime.service.handles import ServiceHandle

ASK: Final = "/changes/ask"
SEND: Final = "/changes/send"
ASK_STATE: Final = "/changes/ask-state"
SEND_STATE: Final = "/changes/send-state"
"""The paths for pulling and pushing changes, and for pulling and pushing a whole state in parts."""

CALL: Final = "/changes/call"


async def answer(
    exchange: Exchange, node: ServiceHandle, path: str, body: bytes, *, by: Signer | None = None
) -> bytes:
    """Handle a request from another site, and return the response. `by` is the request's signer.

    Raises Rejected if the sender runs another service, has this site's name, or has another name than its
    certificate. Raises NotAccepted if the link to it is cut.
    """
    kind, give = _ANSWERS[path]
    message = signed_by(by, unpacked(body, kind))
    if message.service not in ("", exchange.service):
        raise Rejected(
            f"{message.site} is a site of {message.service}, and {exchange.site} of {exchange.service}. Use the URL "
            "of a site of the same service."
        )
    if message.site == exchange.site:
        raise Rejected(f"Both sites are named {exchange.site!r}. Each needs a name of its own.")
    count = len(node.partitions)
    if message.partitions != count or not 0 <= message.partition < count:
        raise Rejected(
            f"{message.site} has {message.partitions} partitions, and {exchange.site} has {count}. All sites need "
            "the same number."
        )
    exchange.check_open(message.site)
    if isinstance(message, Asked | Page):
        exchange.hear(message)
        await hear_revoked(exchange, node, message.revoked)
        await exchange.hear_incarnations(node, message)
    return packed(await give(exchange, node, message, by))


async def _give(exchange: Exchange, node: ServiceHandle, asked: Asked, _: Signer | None) -> Page:
    async with exchange.until_cut(asked.site):
        return await exchange.give(node, asked, listens=not exchange.asks(asked.site))


async def _take(exchange: Exchange, node: ServiceHandle, page: Page, by: Signer | None) -> Page:
    await exchange.take(node, page, by=by)
    return await exchange.state(node, page.partition, knows=page.knows)


async def _give_state(exchange: Exchange, node: ServiceHandle, asked: AskedState, _: Signer | None) -> StatePart:
    return await exchange.give_state(node, asked)


async def _take_state(exchange: Exchange, node: ServiceHandle, part: StatePart, by: Signer | None) -> Page:
    await exchange.take_state(node, part, by=by)
    return await exchange.state(node, part.partition)


async def _call(exchange: Exchange, node: ServiceHandle, message: Calls, _: Signer | None) -> Calls:
    if message.call is not None:
        return Calls(exchange.site, result=await exchange.calls.answer(node, message.site, message.call))
    if message.result is not None:
        exchange.calls.resolve(message.site, message.result)
        return Calls(exchange.site)
    return Calls(exchange.site, call=await exchange.calls.pick_up(message.site, is_poll=True))


_ANSWERS: Final[
    Mapping[str, tuple[Any, Callable[[Exchange, ServiceHandle, Any, Signer | None], Awaitable[msgspec.Struct]]]]
] = {
    CALL: (Calls, _call),
    ASK: (Asked, _give),
    SEND: (Page, _take),
    ASK_STATE: (AskedState, _give_state),
    SEND_STATE: (StatePart, _take_state),
}
