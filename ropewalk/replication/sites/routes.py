"""The HTTP routes of a site: replication status, cutting links, and conflicts.

    GET /exchange                            position, lag and waiting changes of each peer
    PUT /exchange/south {"open": false}      cut the link to a site, in both directions; true restores it
    GET /conflicts                           the keys with unresolved conflicts
    GET /versions/milk                       all current versions of a key, and the `seen` value for them
    POST /changes/…                          the protocol between sites
    POST /changes/revoked                    an authority's list of revoked certificates

Checked by: tests/replication/sites/test_routes.py
"""

from collections.abc import Sequence
from functools import partial
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core.callers import Permission
from ropewalk.core.codec import decode_value
from ropewalk.core.limits import BATCH_BYTES_MAX
from ropewalk.core.vector_clock import VectorClock
from ropewalk.http.authorization import verified_caller
from ropewalk.http.endpoints import CallOptions, operations_of
from ropewalk.http.problems import Problem, not_found
from ropewalk.http.requests import body_of, header
from ropewalk.http.responses import whole_response
from ropewalk.http.router import Router
from ropewalk.net.urls import without_password
from ropewalk.replication.sites.authentication import CERTIFICATE, PROOF, unsigned_refusal
from ropewalk.replication.sites.changes import ASK_CONFLICTS, CONFLICTS_MAX
from ropewalk.replication.sites.conflicts import VersionsView, read_versions
from ropewalk.replication.sites.exchange import Exchange, Peer, Told, count_behind, count_of, sites_in
from ropewalk.replication.sites.handlers import ASK, ASK_STATE, CALL, SEND, SEND_STATE, answer
from ropewalk.replication.sites.limits import REVOKED_BYTES_MAX
from ropewalk.replication.sites.link_switches import Switch, links_beside
from ropewalk.replication.sites.revocation import revoke
from ropewalk.runtime.service.handles import Reply, ServiceHandle
from ropewalk.runtime.service.operations import BYTES, Operation

_GROUP: Final = "sites"
_BETWEEN: Final = {
    ASK: "Give another site the next changes",
    SEND: "Apply changes of another site",
    ASK_STATE: "Give another site a part of the state",
    SEND_STATE: "Take over a part of the state of another site",
    CALL: "Answer a call of another site, or give it one",
}


class GetExchange(msgspec.Struct, frozen=True):
    """Get the state of replication with other sites."""


class PeerState(msgspec.Struct, frozen=True):
    """The replication state of another site.

    `position` is how many of its changes are applied here. `lag` counts the changes it has, its own or others', that
    are missing here; `waiting` counts those here that it lacks. Both are as of `heard_s` seconds ago, and null if
    there has been no contact since this process started. `error` says why replication currently fails.
    """

    site: str
    url: str
    open: bool
    position: int
    lag: int | None
    waiting: int | None
    heard_s: float | None
    error: str


class ExchangeState(msgspec.Struct, frozen=True):
    """A site's replication status: its name, its own change count (`position`), and its peers."""

    site: str
    position: int
    peers: Sequence[PeerState]


class SetLink(msgspec.Struct, frozen=True):
    """Cut the link to a site, or restore it."""

    site: str
    open: bool


class GetVersions(msgspec.Struct, frozen=True):
    """Get the current versions of a key."""

    key: str


class GetConflicts(msgspec.Struct, frozen=True):
    """List the keys with unresolved conflicts, starting after `after`."""

    after: str = ""


class Conflicts(msgspec.Struct, frozen=True):
    """One page of keys with conflicts, in order.

    Pass `next` as `after` to get the next page. It is null on the last page.
    """

    keys: Sequence[str]
    next: str | None


def site_operations(exchange: Exchange, *, state_needs: Permission = "read") -> list[Operation]:
    """Return the HTTP operations that a site has in addition to those of every service.

    `state_needs` is the permission of the service's `/state`, since versions and conflicts show the same data.
    """

    async def state(node: ServiceHandle, _: GetExchange, __: CallOptions) -> ExchangeState:
        return await exchange_state(exchange, node)

    async def set_link(node: ServiceHandle, asked: SetLink, terms: CallOptions) -> PeerState:
        there = await exchange_state(exchange, node)
        peer = next((each for each in there.peers if each.site == asked.site), None)
        if peer is None:
            known = [each.site for each in there.peers if each.site]
            told = f"{exchange.site} knows no site {asked.site!r}. It knows: {', '.join(known) or 'none'}."
            if unheard := len(there.peers) - len(known):
                told += f" It has not reached {unheard} of its peers since it was started. Retry later."
            raise not_found(told)
        await links_beside(node).call(Switch(asked.site, asked.open), deadline_s=terms.left_s)
        exchange.switch(asked.site, is_open=asked.open)
        return msgspec.structs.replace(peer, open=asked.open, error="")

    async def versions(node: ServiceHandle, asked: GetVersions, terms: CallOptions) -> Reply:
        return Reply(*await read_versions(node, asked.key, level=terms.level, deadline_s=terms.left_s))

    async def conflicts(node: ServiceHandle, asked: GetConflicts, terms: CallOptions) -> Reply:
        query, keys, token = ASK_CONFLICTS + asked.after.encode(), list[str](), VectorClock()
        for partition in node.partitions:
            read = await partition.read(query, level=terms.level, deadline_s=terms.left_s)
            keys += decode_value(read.answer, list[str])
            token = token.merged(partition.token(read.position))
        keys = sorted(keys)[:CONFLICTS_MAX]
        return Reply(Conflicts(keys, keys[-1] if len(keys) == CONFLICTS_MAX else None), token)

    async def between(path: str, node: ServiceHandle, http: HttpRequest) -> Response:
        if verified_caller(http) is not None and not exchange.proofs.wants_any:
            raise Problem(HTTPStatus.FORBIDDEN, "no_proof", unsigned_refusal(exchange.site))
        body = await body_of(http, bytes_max=BATCH_BYTES_MAX)
        asked = {name: header(http, name.lower().encode()) or "" for name in (PROOF, CERTIFICATE)}
        told = await answer(exchange, node, path, body, by=exchange.proofs.sender(path, asked, body))
        # It may have waited for a change, and been taken out meanwhile.
        exchange.proofs.check_revoked(asked)
        proof = exchange.proofs.of_answer(asked, told)
        return whole_response(
            told, BYTES, headers=[(name.lower().encode(), each.encode()) for name, each in proof.items()]
        )

    async def take_revoked(node: ServiceHandle, http: HttpRequest) -> Response:
        await revoke(exchange, node, await body_of(http, bytes_max=REVOKED_BYTES_MAX))
        return Response(status_code=HTTPStatus.NO_CONTENT)

    router = Router(group=_GROUP, meanings={"site": "The name of the other site.", "key": "The key."}, write_terms=())
    router.endpoint(
        "/exchange", "Show how the exchange with other sites goes", handler=state, terms=(), needs="monitor"
    )
    router.endpoint(
        "/exchange/{site}", "Cut the link to a site, or restore it", handler=set_link, method="PUT", needs="operate"
    )
    summary = "List the current versions of a key"
    router.endpoint("/versions/{key:path}", summary, answer=VersionsView, handler=versions, needs=state_needs)
    summary = "List the keys whose versions somebody has to decide between"
    router.endpoint("/conflicts", summary, answer=Conflicts, handler=conflicts, needs=state_needs)
    return [
        *operations_of(router.endpoints),
        Operation(
            method="POST",
            path="/changes/revoked",
            summary="Refuse certificates that their authority has revoked, here and at all other sites",
            handler=take_revoked,
            body={BYTES: bytes},
            group=_GROUP,
            status=HTTPStatus.NO_CONTENT,
            needs="operate",
        ),
        *(
            Operation(
                method="POST",
                path=path,
                summary=summary,
                handler=partial(between, path),
                body={BYTES: bytes},
                answer={BYTES: bytes},
                group=_GROUP,
                waits=path in (ASK, CALL),
                changes=False,
                # Other sites have no API key. The handler verifies their signature, which covers the body.
                needs="public",
            )
            for path, summary in _BETWEEN.items()
        ),
    ]


def about_exchange(node: ServiceHandle) -> str:
    """Return the cluster query topic on which a site's replicating node reports its state."""
    return f"exchange/{node.name}"


async def exchange_view(exchange: Exchange, node: ServiceHandle) -> Told:
    """Return the state of the peers, from the node of this site that replicates."""
    if exchange.acts:
        return exchange.told()
    await exchange.clock(node)
    notes = [each for each in await node.cluster.notes(about_exchange(node), b"") if each]
    view: Told = decode_value(notes[0], Told) if notes else Told(behind=sorted(exchange.other_sites()))
    return view


async def exchange_state(exchange: Exchange, node: ServiceHandle) -> ExchangeState:
    """Return a site's replication status."""
    clock, known = await exchange.clock(node), await exchange_view(exchange, node)
    peers = {peer.site: peer for peer in known.peers if peer.site}
    names = sorted({*peers, *known.closed, *sites_in(clock)} - {exchange.site})
    unnamed = [peer for peer in known.peers if not peer.site]

    def view(peer: Peer) -> PeerState:
        has = peer.clock
        return PeerState(
            peer.site,
            without_password(peer.url),
            peer.site not in known.closed,
            count_of(peer.site, clock),
            None if has is None else count_behind(clock, has),
            None if has is None else count_behind(has, clock),
            None if has is None else round(peer.heard_s, 3),
            peer.error,
        )

    position = count_of(exchange.site, clock)
    return ExchangeState(
        exchange.site, position, [*map(view, (peers.get(name) or Peer(name) for name in names)), *map(view, unnamed)]
    )
