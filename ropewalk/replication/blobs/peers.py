"""The HTTP protocol with which the nodes of a group exchange blobs.

    GET /blobs/ADDRESS?start=0           the next chunks; with `may_fetch=1` the node fetches them first if needed
    PUT /blobs/ADDRESS                   the body is a `BlobRef`; returns when a copy is durable, or with
                                         status 507 if the disk is full

A node stores only content that it fetches from its peers and that matches the address. So these routes can't be used
to upload content. Under access control they need the node credential.

Checked by: tests/replication/blobs/test_peers.py
"""

import asyncio
from collections.abc import Callable, Sequence
from http import HTTPStatus
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.errors import NotAccepted, Rejected
from ropewalk.http.problems import Problem
from ropewalk.http.requests import body_of, parse_bounded_int
from ropewalk.http.reverse_proxy import ForwardedRequest, Upstream
from ropewalk.net.rendezvous import Node
from ropewalk.net.resilience.deadlines import deadline_in
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.replication.blobs.limits import ANSWER_S, KEEP_S
from ropewalk.replication.blobs.replicated_store import ReplicatedBlobStore
from ropewalk.replication.caches.group import Group, Role
from ropewalk.runtime.service.operations import BYTES, JSON, Operation, Parameter
from ropewalk.storage.blobs.port import BLOB_BYTES_MAX, BlobRef, DiskFull

_COMPLETE: Final = "blobs"
"""The gossip flag of an edge node that has all blobs assigned to it."""


class GroupPeers:
    """The `Peers` of a group, over HTTP. Call `close` when done."""

    def __init__(self, group: Group, own: Node, access: AccessFolder | None = None) -> None:
        self._access = access
        self.own = own
        self._group = group
        self._nodes: dict[str, Upstream] = {}

    def edges(self) -> Sequence[Node]:
        return self._group.places(Role.EDGE)

    def publishers(self) -> Sequence[Node]:
        return self._group.places(Role.NODE)

    def complete(self) -> Sequence[Node]:
        return self._group.places(Role.EDGE, saying=_COMPLETE)

    def say_complete(self, is_true: bool) -> None:
        self._group.say(_COMPLETE, is_true=is_true)

    async def give(self, name: str, address: str, start: int, *, may_fetch: bool) -> bytes:
        target = f"/blobs/{address}?start={start}{'&may_fetch=1' if may_fetch else ''}"
        return await self._ask(name, ForwardedRequest("GET", target.encode(), is_peer=True), deadline_s=ANSWER_S)

    async def keep(self, name: str, ref: BlobRef) -> None:
        headers = [(b"content-type", JSON.encode())]
        request = ForwardedRequest(
            "PUT", f"/blobs/{ref.address}".encode(), headers, msgspec.json.encode(ref), is_peer=True
        )
        await self._ask(name, request, deadline_s=KEEP_S)

    def close(self) -> None:
        """Close all connections."""
        for node in self._nodes.values():
            node.close()

    async def _ask(self, name: str, request: ForwardedRequest, *, deadline_s: float) -> bytes:
        node = self._nodes.get(name)
        if node is None:
            node = self._nodes[name] = Upstream(name, self._access)
        now_s = asyncio.get_running_loop().time()
        try:
            async with asyncio.timeout(deadline_s):
                response = await node.send(request, deadline=deadline_in(deadline_s, now_s=now_s))
        except TimeoutError:
            raise NotAccepted(f"{name} did not answer within {deadline_s:g} s.") from None
        if response.status == HTTPStatus.INSUFFICIENT_STORAGE:
            raise DiskFull(f"The disk of {name} is full.", retry_after_s=10.0)
        if response.status not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT):
            raise NotAccepted(f"{name} answered with status {response.status}.")
        return response.body


def blob_operations(blobs: Callable[[], ReplicatedBlobStore | None]) -> list[Operation]:
    """Return the HTTP operations that peers call on this node's store.

    `blobs` returns None until it is open.
    """

    def opened() -> ReplicatedBlobStore:
        found = blobs()
        if found is None:
            raise NotAccepted("This node is starting or shutting down. Use another one.", retry_after_s=1.0)
        return found

    async def give(_: object, request: Request) -> Response:
        start = parse_bounded_int("start", request.query_params.get("start", "0"), most=BLOB_BYTES_MAX)
        may_fetch = request.query_params.get("may_fetch") == "1"
        content = await opened().give(request.path_params["address"], start, may_fetch=may_fetch)
        return Response(content, media_type=BYTES)

    async def keep(_: object, request: Request) -> Response:
        try:
            ref = msgspec.json.decode(await body_of(request), type=BlobRef)
        except msgspec.DecodeError as error:
            raise Rejected(f"The body is not a reference to a blob: {error}") from error
        if ref.address != request.path_params["address"]:
            raise Rejected("The reference in the body has another address than the path.")
        try:
            await opened().keep(ref)
        except DiskFull as error:
            raise Problem(HTTPStatus.INSUFFICIENT_STORAGE, "no_room", str(error)) from error
        return Response(status_code=HTTPStatus.NO_CONTENT)

    address = Parameter("address", "The SHA-256 of the content, in hexadecimal.", place="path")
    return [
        Operation(
            method="GET",
            path="/blobs/{address}",
            summary="Get the next pieces of a blob, for another node",
            handler=give,
            answer={BYTES: bytes},
            parameters=[
                address,
                Parameter("start", "The byte to begin at: a multiple of 262,144.", int),
                Parameter("may_fetch", "1 if this node may fetch the blob from others first.", int),
            ],
            group="blobs",
            needs="peer",
        ),
        Operation(
            method="PUT",
            path="/blobs/{address}",
            summary="Keep a copy of a blob that other nodes have",
            handler=keep,
            body={JSON: BlobRef},
            parameters=[address],
            group="blobs",
            status=HTTPStatus.NO_CONTENT,
            needs="peer",
        ),
    ]
