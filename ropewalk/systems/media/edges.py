"""A media edge node: it serves all video titles, from its own disk, from other edge nodes and from the publisher.

    GET a title               served here, even if the publisher is down
    PUT, DELETE and others    forwarded to the publisher

The origin may also be any other web server, except under access control: there a publisher must verify credentials.

Checked by: tests/systems/media/test_edges.py, test_access.py
"""

import asyncio
import ssl
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, ExitStack, asynccontextmanager, closing
from functools import partial
from http import HTTPStatus
from pathlib import Path
from posixpath import basename
from typing import Final, NamedTuple
from urllib.parse import unquote
from weakref import WeakValueDictionary

import httpx
import msgspec
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from ropewalk.access import AccessFolder, EdgeGuard, open_edge_guard
from ropewalk.core import DEADLINE_DEFAULT_S
from ropewalk.errors import NotAccepted
from ropewalk.host import background_tasks, is_set_within
from ropewalk.http import (
    DEFAULT_HOST,
    METRICS,
    Application,
    Closing,
    ConnectionBounds,
    FastPath,
    ForwardedRequest,
    Forwarder,
    Problem,
    ReverseProxy,
    json_response,
    operation_of,
    problem_response,
    serving_application,
)
from ropewalk.net import connection, new_httpx_client, tls_context_for
from ropewalk.replication.blobs import blob_operations
from ropewalk.replication.caches import Group, Role, edges_endpoint, follow_group
from ropewalk.runtime import JSON, Operation
from ropewalk.systems.media.limits import FOLLOW_AGAIN_S, PLAYLIST_BYTES_MAX, VIEWERS_MAX
from ropewalk.systems.media.link_routes import PLAY, Links
from ropewalk.systems.media.log_follower import Elsewhere, Followed
from ropewalk.systems.media.names import PLAYLIST, media_type_of
from ropewalk.systems.media.origin_client import Network
from ropewalk.systems.media.origin_pull import Outside, OutsideTitles, is_other_server
from ropewalk.systems.media.pending_uploads import Arriving
from ropewalk.systems.media.playback_routes import Playing, for_all_pages
from ropewalk.systems.media.publish_routes import sender_address
from ropewalk.systems.media.replica_routes import Copies
from ropewalk.systems.media.service import media_with, reserved_by
from ropewalk.systems.media.store import Store
from ropewalk.systems.media.titles import NoTitles
from ropewalk.systems.media.viewers import Viewers

_FIRST_S: Final = 5.0
"""How long a new edge node waits for the titles before it starts serving."""

_ANSWER_S: Final = 5.0
"""The timeout for another web server to start a response, or to send more of it."""


class EdgeHealth(msgspec.Struct, frozen=True):
    """An edge node's health. `serves` is true once it has loaded the video titles. Until then it has `reasons`."""

    serves: bool
    reasons: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET


class MediaEdge:
    """An edge node's ASGI application. Create it with `open_media_edge`.

    If the origin turns out not to be a publisher, the application in `instead` handles all requests.
    """

    def __init__(
        self,
        group: Group,
        publisher: Forwarder,
        titles: Followed,
        store: Store,
        viewers: Viewers,
        guard: EdgeGuard | None = None,
    ) -> None:
        self._guard = guard
        copies = Copies(store, group)
        shared = [*blob_operations(lambda: store.copied), *copies.operations()]
        own = [for_all_pages(operation_of(edges_endpoint(group))), *shared, _HEALTH, METRICS]
        self._own_paths = {operation.path.split("/")[1] for operation in own}
        self._passed_on = reserved_by(media_with(store)) - self._own_paths
        playing = Playing(store, viewers)
        playing.at_hand.titles = titles.state
        if guard is not None:
            playing.at_hand.is_guarded = True
            own += Links(guard.access, playing, copies).play_operations()
            self._passed_on |= {"access"}
        self._application = Application(titles, [*own, *playing.operations()], guard=guard)
        self.at_hand = self._application.at_hand
        self._passing_on = ReverseProxy(publisher, check=guard.check_forwarded if guard else None)
        self._lists: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._arriving = Arriving()
        self._arriving_lists = Arriving()
        self.instead: Application | None = None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one request."""
        if self.instead is not None:
            await self.instead(scope, receive, send)
            return
        first = scope["path"].split("/")[1]
        is_played = scope["method"] in ("GET", "HEAD", "OPTIONS") and first not in self._passed_on
        is_own = is_played or first in self._own_paths or (self._guard is not None and scope["path"].startswith(PLAY))
        if not is_own and scope["method"] in ("PUT", "POST") and first not in self._passed_on:
            await self._publish(scope, receive, send)
            return
        await (self._application if is_own else self._passing_on)(scope, receive, send)

    async def _publish(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward an upload to the publisher, in order: encoders don't wait for responses."""
        title, _, path = scope["path"].removeprefix("/").partition("/")
        if self._guard is not None:
            # The publisher checks too. But a stranger's upload must not hold up the playlists of a title here.
            try:
                await self._guard.check(scope, "write", {"title": title}, key_in_query=True)
            except Problem as problem:
                await problem_response(problem)(scope, receive, send)
                return
        if all(name != b"x-forwarded-for" for name, _ in scope["headers"]):
            scope["headers"] = [*scope["headers"], (b"x-forwarded-for", sender_address(Request(scope)).encode())]
        if media_type_of(path) != PLAYLIST:
            with self._arriving.file(title, path):
                await self._passing_on(scope, _staying(receive), send)
            return
        text, held = bytearray(), ExitStack()

        async def behind_its_files() -> Message:
            message = await receive()
            text.extend(message.get("body", b"")[: PLAYLIST_BYTES_MAX - len(text)])
            if not message.get("more_body"):
                # The publisher reads the list. Here it is harmless to wait for a file whose name is only alike.
                names = unquote(text.decode(errors="replace"))
                has_segments = "#EXTINF" in names
                if has_segments:
                    held.enter_context(self._arriving_lists.file(title, path))
                # A multivariant playlist stays behind its lists, as those stay behind their segments.
                before = self._arriving if has_segments else self._arriving_lists
                await before.wait(title, lambda each: basename(each) in names, within_s=DEADLINE_DEFAULT_S)
            return message

        async with self._lists.setdefault(scope["path"], asyncio.Lock()):
            with held:
                await self._passing_on(scope, _staying(behind_its_files), send)

    def close(self) -> None:
        """Abort pending requests."""
        self._application.close()
        self._passing_on.close()
        if self.instead is not None:
            self.instead.close()


class _Publisher(Forwarder):
    """An edge node's client for the publisher, which is one node or a cluster."""

    async def answer(self, request: ForwardedRequest, *, deadline_s: float) -> connection.Response:
        """Forward a request to the publisher. Raises NotAccepted, naming its URLs, if it is not accepted."""
        try:
            return await super().answer(request, deadline_s=deadline_s)
        except NotAccepted as error:
            urls = ", ".join(map(_without_password, self.urls))
            detail = f"The publisher at {urls} is down or busy. Nothing was changed. Retry later."
            raise NotAccepted(detail, retry_after_s=error.retry_after_s) from error


def _without_password(url: str) -> str:
    """Remove the credentials from a URL, so that viewers may see it."""
    return str(httpx.URL(url).copy_with(userinfo=b""))


def _staying(receive: Receive) -> Receive:
    """Wrap `receive` to hide a client's disconnect once its whole body has arrived."""
    is_whole = False

    async def received() -> Message:
        nonlocal is_whole
        if is_whole:
            await asyncio.Event().wait()
        message = await receive()
        is_whole = message["type"] == "http.request" and not message.get("more_body")
        return message

    return received


async def _health(titles: Followed | NoTitles, _: Request) -> Response:
    if titles.known.is_set():
        return json_response(EdgeHealth(serves=True))
    health = EdgeHealth(serves=False, reasons=("This edge node has not yet loaded the titles from its publisher.",))
    return json_response(health, status=HTTPStatus.SERVICE_UNAVAILABLE)


_HEALTH: Final = Operation(
    method="GET",
    path="/health",
    summary="Whether this node knows the titles",
    handler=_health,
    answer={JSON: EdgeHealth},
    needs="public",
)


class _Place(NamedTuple):
    """An edge node's listening options, the most viewers that it serves at once, and where redirects may lead."""

    host: str
    port: int
    bounds: ConnectionBounds | None
    zone: str
    viewers: int
    public_url: str
    redirect_networks: Sequence[Network]

    def serving(
        self, application: Closing, at_hand: FastPath | None = None, tls: ssl.SSLContext | None = None
    ) -> AbstractAsyncContextManager[str]:
        """Serve an application over HTTP with these options, and yield its URL."""
        return serving_application(
            application,
            host=self.host,
            port=self.port,
            bounds=self.bounds,
            at_hand=at_hand,
            public_url=self.public_url,
            tls=tls,
        )


@asynccontextmanager
async def open_media_edge(
    origin: str,
    folder: Path,
    *,
    zone: str = "",
    viewers: int = VIEWERS_MAX,
    host: str = DEFAULT_HOST,
    port: int = 0,
    bounds: ConnectionBounds | None = None,
    public_url: str = "",
    redirect_networks: Sequence[Network] = (),
    access: AccessFolder | None = None,
) -> AsyncIterator[str]:
    """Run an edge node, and yield its URL. `origin` is the URL of a publisher or of one of its edge nodes.

    If `origin` is another web server, the node serves that server's files. Copies are stored in `folder`. `zone`
    names the node's failure domain, for example its site. `viewers` is the most segment responses that it sends at
    once. Another web server may redirect to itself, to public addresses, and into `redirect_networks`.

    With an `access` folder, it raises Rejected if the origin turns out to be no publisher with access control.
    """
    place = _Place(host, port, bounds, zone, viewers, public_url, redirect_networks)
    # Errors name the URLs of this client, and viewers read them.
    given = httpx.URL(origin)
    async with new_httpx_client(
        httpx.AsyncClient,
        base_url=_without_password(origin),
        auth=(given.username, given.password) if given.userinfo else None,
        timeout=_ANSWER_S,
        # Any origin may redirect to https.
        tls=tls_context_for("https:"),
    ) as http:
        group, store = Group(access), Store(folder)
        opened = (
            _of_other_server if access is None and await is_other_server(http) else partial(_of_publisher, origin)
        )
        async with opened(http, group, store, place) as url:
            yield url


@asynccontextmanager
async def _of_other_server(http: httpx.AsyncClient, group: Group, store: Store, place: _Place) -> AsyncIterator[str]:
    async with (
        place.serving(_playing_outside(http, group, store, place)) as url,
        group.joined(url, Role.EDGE, zone=place.zone),
        store.shared(group, dict, zone=place.zone),
    ):
        yield url


def _playing_outside(http: httpx.AsyncClient, group: Group, store: Store, place: _Place) -> Application:
    """Return the application that serves the video titles of an origin that is not a Ropewalk publisher."""
    outside = Outside(http, store, place.redirect_networks)
    playing = Playing(store, Viewers(place.viewers), outside)
    own = [for_all_pages(operation_of(edges_endpoint(group))), _HEALTH, METRICS, *playing.operations()]
    return Application(OutsideTitles(outside), own)


@asynccontextmanager
async def _of_publisher(
    origin: str, http: httpx.AsyncClient, group: Group, store: Store, place: _Place
) -> AsyncIterator[str]:
    """Run an edge node for a publisher, or for an origin that is not up yet and may be another web server."""
    async with AsyncExitStack() as stack:
        publisher = stack.enter_context(closing(_Publisher("publisher", [origin.rstrip("/")], group.access)))
        # With connections of its own: it is not to wait behind requests.
        log = stack.enter_context(closing(_Publisher("log", [origin.rstrip("/")], group.access)))
        guard = await stack.enter_async_context(open_edge_guard(group.access, log))
        titles = Followed(Elsewhere(log))
        edge = MediaEdge(group, publisher, titles, store, Viewers(place.viewers), guard)

        async def follow() -> None:
            async with background_tasks(titles.run()):
                await _until_other_server(http, titles)
            edge.instead = _playing_outside(http, group, store, place)
            titles.known.set()

        await stack.enter_async_context(background_tasks(titles.run() if guard else follow()))
        await is_set_within(titles.known, _FIRST_S)
        url = await stack.enter_async_context(
            place.serving(edge, edge.at_hand, guard.server_context if guard else None)
        )
        await stack.enter_async_context(group.joined(url, Role.EDGE, join=[origin], zone=place.zone))
        await stack.enter_async_context(background_tasks(follow_group(group, (Role.NODE,), publisher, log)))
        await stack.enter_async_context(store.shared(group, titles.blobs, zone=place.zone))
        yield url


async def _until_other_server(http: httpx.AsyncClient, titles: Followed) -> None:
    """Wait until the origin turns out not to be a publisher. If it is one, never return."""
    while not titles.known.is_set():
        await asyncio.sleep(FOLLOW_AGAIN_S)
        if await is_other_server(http) and not titles.known.is_set():
            return
    await asyncio.Event().wait()
