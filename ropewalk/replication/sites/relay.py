"""Calls to other sites from any node of a site. The node that runs the links sends them for the others.

Checked by: tests/systems/clinical/test_strong.py
"""

from contextlib import AbstractAsyncContextManager, nullcontext

import msgspec

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.resilience.outcomes import Unreachable
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.limits import ANSWER_S
from ropewalk.replication.sites.link_switches import links_beside
from ropewalk.replication.sites.protocol import Call
from ropewalk.runtime.service.handles import ServiceHandle


class _RelayReply(msgspec.Struct, frozen=True):
    """The response to a call, or to a request without one: the other `sites`."""

    body: bytes = b""
    sites: set[str] = set()
    not_accepted: str | None = None
    outcome_unknown: str | None = None


async def send_over_link(exchange: Exchange, peer: str, call: Call) -> bytes:
    """Send a call from the node that runs the links. Raises NotAccepted if it was not sent."""
    exchange.check_open(peer)
    if peer not in exchange.peers:
        raise NotAccepted(f"{exchange.site} has had no contact with it since it started.")
    return await exchange.calls.send(peer, call)


async def send_call(exchange: Exchange, node: ServiceHandle | None, call: Call) -> bytes:
    """Return a site's response. Raises NotAccepted if the call was not sent, and else OutcomeUnknown."""
    if node is None:
        return await send_over_link(exchange, exchange.route(call.to), call)
    return (await _request(exchange, node, call, call.deadline_s)).body


async def other_sites(exchange: Exchange, node: ServiceHandle) -> set[str]:
    """Return all other sites. Raises NotAccepted if the node that runs the links doesn't answer."""
    try:
        return (await _request(exchange, node, None, ANSWER_S)).sites
    except OutcomeUnknown as error:
        raise NotAccepted(f"The node that runs the links of {exchange.site} did not answer.") from error


def relaying(exchange: Exchange, node: ServiceHandle) -> AbstractAsyncContextManager[None]:
    """Serve the site's other nodes until the block ends."""

    async def answer(request: bytes) -> bytes:
        try:
            reply = await _handle(exchange, node, msgspec.msgpack.decode(request, type=Call | None))
        except NotAccepted as error:
            reply = _RelayReply(not_accepted=str(error))
        except OutcomeUnknown as error:
            reply = _RelayReply(outcome_unknown=str(error))
        return msgspec.msgpack.encode(reply)

    transport = node.cluster.switchboard
    return nullcontext() if transport is None else transport.answering(_address(node), answer)


async def _request(exchange: Exchange, node: ServiceHandle, call: Call | None, deadline_s: float) -> _RelayReply:
    if node.cluster.hold.is_held:
        return await _handle_held(exchange, node, call)
    transport = node.cluster.switchboard
    if exchange.acts or transport is None:
        return await _handle(exchange, node, call)
    try:
        response = await transport.ask(_address(node), msgspec.msgpack.encode(call), deadline_s=deadline_s)
    except Unreachable as error:
        text = f"The node that runs the links of {exchange.site} is starting or unreachable."
        raise NotAccepted(text, retry_after_s=1.0) from error
    reply = msgspec.msgpack.decode(response, type=_RelayReply)
    if reply.not_accepted is not None:
        raise NotAccepted(reply.not_accepted, retry_after_s=1.0)
    if reply.outcome_unknown is not None:
        raise OutcomeUnknown(reply.outcome_unknown)
    return reply


async def _handle(exchange: Exchange, node: ServiceHandle, call: Call | None) -> _RelayReply:
    if call is not None:
        return _RelayReply(await send_over_link(exchange, exchange.route(call.to), call))
    exchange.check_open(exchange.site)
    await exchange.clock(node)
    return _RelayReply(sites=exchange.other_sites())


async def _handle_held(exchange: Exchange, node: ServiceHandle, call: Call | None) -> _RelayReply:
    """Answer without links. The other sites are those that the site would know right after a start."""
    if call is not None:
        raise NotAccepted(f"The data of {exchange.site} is held, so it calls no site before `ropewalk resume`.")
    await exchange.clock(node)
    return _RelayReply(sites={*exchange.other_sites(), *(await links_beside(node).keys()).keys})


def _address(node: ServiceHandle) -> str:
    return f"{node.partitions[0].log_name}/site-calls"
