"""Playback over HTTP: playlists, segments, and a player page for each title.

A playlist names each segment with its version, `seg1.ts?v=…`. Such a URL's content never changes, so it may be cached
forever. A URL without a version means the newest. Under access control, shared caches may keep only the responses
to anonymous callers.

Checked by: tests/systems/media/test_playback_routes.py, tests/systems/media/test_fast_path.py
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import quote, unquote_to_bytes

import msgspec
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from ropewalk.access import ANONYMOUS, check_owner, verified_caller
from ropewalk.core import checksum
from ropewalk.errors import NotAccepted, RopewalkError
from ropewalk.http import (
    BlobResponse,
    FileResponsePlan,
    blob_header_lines,
    blob_headers,
    has_etag,
    no_such_path,
    not_found,
    problem_response,
    requested_range,
    unless_disconnected,
)
from ropewalk.runtime import BYTES, Operation, Parameter
from ropewalk.storage import BlobReader, BlobRef, BlobSource, LocalBlob
from ropewalk.systems.media.limits import SEGMENTS_KNOWN
from ropewalk.systems.media.machine import version_of
from ropewalk.systems.media.messages import File, MediaList, Value, Variants
from ropewalk.systems.media.names import PLAYLIST, media_type_of
from ropewalk.systems.media.origin_client import escaped_query
from ropewalk.systems.media.origin_pull import Outside
from ropewalk.systems.media.page.page import LIBRARY, library, page_of
from ropewalk.systems.media.playlists.writer import VERSION
from ropewalk.systems.media.publish_routes import PATH
from ropewalk.systems.media.published_files import FileCache
from ropewalk.systems.media.recording_cache import RecordingCache
from ropewalk.systems.media.store import Store
from ropewalk.systems.media.titles import Titles, title_of
from ropewalk.systems.media.viewers import Viewers

LINKED: Final = "ropewalk.media.linked"
"""The ASGI scope key that marks a request with a signed link."""

_CHECKED: Final = "public, no-cache"

# The fast path for segments: a node that knows the title and has the file sends it without a task per request.
#
#     GET /holiday/1.ts?v=5f3a…       the versioned URL in a playlist, whose content never changes
#
# Everything else is left to `ropewalk.systems.media.playback_routes`: range requests, files on other nodes, and
# viewers who must wait.

EVERYBODY: Final = {
    "access-control-allow-origin": "*",
    "access-control-expose-headers": "cache-status, content-length, content-range, etag, repr-digest",
    "cross-origin-resource-policy": "cross-origin",
    "x-content-type-options": "nosniff",
}
"""Headers that allow playback from any site, and keep published files from running as local pages."""

FOR_EVER: Final = "public, max-age=31536000, immutable"
FROM_DISK: Final = "ropewalk; hit; detail=disk"

_MORE_IS_ASKED: Final = frozenset({b"range", b"if-none-match"})
_QUERY: Final = f"?{VERSION}=".encode()


class _Segment(NamedTuple):
    """A resolved segment URL and its response headers, valid as long as the video titles have the same `file`."""

    key: str
    file: File
    blob: BlobRef
    head: bytes


class _Answer:
    """A fast-path response with one segment: see `FileResponsePlan`."""

    def __init__(self, segment: _Segment, blob: LocalBlob, viewers: Viewers, *, is_private: bool) -> None:
        self.head = (
            segment.head.replace(b"cache-control: public", b"cache-control: private") if is_private else segment.head
        )
        self.size = segment.blob.size
        self.fileno = blob.fileno
        self.check = blob.check
        self.leave = viewers.leave
        self._title = segment.key.partition("/")[0]
        self._viewers = viewers

    def enter(self, client: object) -> int | None:
        return self._viewers.enter(self._title, client)


class SegmentsAtHand:
    """One node's fast path for segments. `titles` has the values that it keeps in memory, by key.

    `is_guarded` is true under access control.
    """

    def __init__(self, store: Store, viewers: Viewers) -> None:
        self.titles: Mapping[str, Value] = {}
        self.is_guarded = False
        self._store = store
        self._viewers = viewers
        self._known: dict[bytes, _Segment] = {}

    def answer(
        self, target: bytes, headers: Sequence[tuple[bytes, bytes]], *, is_linked: Callable[[str], bool] | None = None
    ) -> FileResponsePlan | None:
        """Return a fast-path response to a GET, or None: see `ropewalk.http.protocol.connections.FastPath`.

        For a request with a signed link, `is_linked` tells whether the link is valid for a title.
        """
        segment = self._known.get(target)
        if segment is None or self.titles.get(segment.key) is not segment.file:
            segment = self._look(target)
        if segment is None or not _MORE_IS_ASKED.isdisjoint([name for name, _ in headers]):
            return None
        if is_linked is not None and not is_linked(segment.key.partition("/")[0]):
            return None
        is_private = is_linked is not None or (
            self.is_guarded and any(name == b"authorization" for name, _ in headers)
        )
        blob = self._store.blobs.at_hand(segment.blob)
        return None if blob is None else _Answer(segment, blob, self._viewers, is_private=is_private)

    def _look(self, target: bytes) -> _Segment | None:
        """Resolve a URL to a segment, and cache the result."""
        self._known.pop(target, None)
        path, _, version = target.partition(_QUERY)
        key = unquote_to_bytes(path[1:]).decode("utf-8", "replace")
        file = self.titles.get(key)
        if not isinstance(file, File):
            return None
        blob = next((each.blob for each in file.versions if version_of(each.blob).encode() == version), None)
        if blob is None or not blob.size:
            return None
        headers = {**EVERYBODY, **blob_headers(blob), "cache-control": FOR_EVER, "cache-status": FROM_DISK}
        head = blob_header_lines(headers, size=blob.size, media_type=media_type_of(key))
        while len(self._known) >= SEGMENTS_KNOWN:
            del self._known[next(iter(self._known))]
        segment = self._known[target] = _Segment(key, file, blob, head)
        return segment


# Playback over HTTP: playlists, segments, and a player page for each title.

_FROM: Final = {
    BlobSource.DISK: FROM_DISK,
    BlobSource.PEER: "ropewalk; fwd=uri-miss; detail=peer",
    BlobSource.ORIGIN: "ropewalk; fwd=uri-miss; detail=origin",
}
_ALLOWED_S: Final = "86400"
"""How long a browser may cache the CORS preflight, which it sends before a range request."""

_VARIANTS_S: Final = 1
"""How long a multivariant playlist may be cached. It is small, and each viewer requests it once."""


class Playing:
    """The HTTP playback handlers, for published titles or titles on an origin server (`outside`).

    Segments on the fast path (`at_hand`) bypass them.
    """

    def __init__(self, store: Store, viewers: Viewers, outside: Outside | None = None) -> None:
        self.at_hand = SegmentsAtHand(store, viewers)
        self._store = store
        self._viewers = viewers
        self._outside = outside
        self._recordings = RecordingCache()
        self.cache = FileCache()

    def operations(self) -> list[Operation]:
        """Return the HTTP operations for players."""
        version = Parameter(VERSION, "The version of a file, as playlists name it. Left out, the newest.")
        return [
            Operation(
                method="GET",
                path="/{title}",
                summary="Lead to the page of a title",
                handler=self._lead,
                group="playing",
                errors=readable_problem,
                needs="browse",
            ),
            Operation(
                method="GET",
                path=PATH,
                summary="Play: a playlist, a segment or, at `/TITLE/`, a page with a player",
                handler=self.play,
                answer={PLAYLIST: str, BYTES: bytes},
                parameters=[version],
                group="playing",
                errors=readable_problem,
                at_hand=self.at_hand.answer,
                needs="browse",
            ),
            Operation(
                method="OPTIONS",
                path=PATH,
                summary="Let browsers know that pages of other sites may ask for parts of files",
                handler=allow_other_sites,
                needs="public",
                status=HTTPStatus.NO_CONTENT,
                group="playing",
            ),
        ]

    async def _lead(self, titles: Titles, http: Request) -> Response:
        title, query = http.path_params["title"], _query_of(http)
        check_owner(verified_caller(http), "title", title)
        if self._outside is not None:
            await self._outside.begin(title, query)
        if await title_of(titles, title) is None:
            raise no_such_path(http.scope["path"], f"There is no title {title}.")
        return RedirectResponse(f"{quote(title)}/?{query}".removesuffix("?"))

    async def play(self, titles: Titles, http: Request) -> Response:
        """Respond with the file or page that the path parameters `title` and `path` name."""
        caller = verified_caller(http)
        if LINKED not in http.scope:
            check_owner(caller, "title", http.path_params["title"])
        response = await self._get(titles, http)
        if caller is not None and (caller.name != ANONYMOUS or LINKED in http.scope):
            lifetime = response.headers.get("cache-control", _CHECKED)
            response.headers["cache-control"] = lifetime.replace("public", "private")
        return response

    async def _get(self, titles: Titles, http: Request) -> Response:
        title, path = http.path_params["title"], http.path_params["path"]
        if not path:
            if self._outside is not None:
                await self._outside.begin(title, _query_of(http))
            return await _page(titles, title)
        if path == LIBRARY:
            return Response(library(), headers={"cache-control": FOR_EVER}, media_type="text/javascript")
        found = await self.cache.get(titles, f"{title}/{path}")
        match found:
            case MediaList():
                content = await self._recordings.render(titles, title, path, found)
                return _list(http, content, max_age_s=_max_age_s(found))
            case Variants():
                return _list(http, found.text.encode(), max_age_s=_VARIANTS_S)
            case File():
                return await self._file(titles, http, found)
        if self._outside is None:
            raise not_found(f"There is no {title}/{path}.")
        return await self._from_outside(self._outside, titles, http)

    async def _file(self, titles: Titles, http: Request, file: File) -> Response:
        wanted = http.query_params.get(VERSION)
        ref = _version(file, wanted)
        if ref is None:
            raise not_found(f"{http.path_params['path']} has no version {wanted}.")
        headers = {**blob_headers(ref), "cache-control": FOR_EVER if wanted else _CHECKED}
        return await self._send(titles, http, partial(self._store.blobs.open, ref), size=ref.size, headers=headers)

    async def _from_outside(self, outside: Outside, titles: Titles, http: Request) -> Response:
        title, path, query = http.path_params["title"], http.path_params["path"], _query_of(http)
        file = None if media_type_of(path) == PLAYLIST else await outside.file(title, path, query)
        if file is None or file.media_type == PLAYLIST:
            playlist = await outside.playlist(title, path, query)
            # Half a segment at most, as for a live list of this node.
            is_quick = 0 < playlist.segment_s < 2 * _VARIANTS_S
            return _list(http, playlist.content, max_age_s=0 if is_quick else _VARIANTS_S)
        headers = {"etag": file.etag, "cache-control": _CHECKED}
        open_ = partial(outside.open, title, path, file, query)
        return await self._send(titles, http, open_, size=file.size, headers=headers, unnamed_type=file.media_type)

    async def _send(
        self,
        titles: Titles,
        http: Request,
        open_: Callable[[], Awaitable[BlobReader]],
        *,
        size: int,
        headers: dict[str, str],
        unnamed_type: str = "",
    ) -> Response:
        """Respond with the requested range of some content, once there is a slot for another viewer.

        `unnamed_type` is its media type if its name does not tell.
        """
        part = requested_range(http, size=size, etag=headers["etag"])
        async with AsyncExitStack() as stack:
            rate = await stack.enter_async_context(self._viewers.place(titles, http.path_params["title"], http))
            reader = stack.enter_context(await open_())
            waits = part.start < part.stop and not reader.is_whole
            # Who leaves before the first byte has come needs no place any more.
            if waits and await unless_disconnected(reader.ready(part.start), http.receive) is None:
                raise NotAccepted("The viewer has left.")
            given = {**EVERYBODY, **headers, "cache-status": _FROM[reader.source]}
            media_type = media_type_of(http.path_params["path"])
            if unnamed_type and media_type == BYTES:
                media_type = unnamed_type
            return BlobResponse(
                reader, part, size=size, media_type=media_type, headers=given, rate=rate, held=stack.pop_all()
            )


def for_all_pages(operation: Operation) -> Operation:
    """Add CORS headers to an operation's responses, so that a player can fail over to other nodes."""

    async def answer(handle: object, http: Request) -> Response:
        response = await operation.handler(handle, http)
        response.headers.update(EVERYBODY)
        return response

    return msgspec.structs.replace(operation, handler=answer, errors=readable_problem)


def readable_problem(error: RopewalkError) -> Response:
    """Return an error response with CORS headers, so that players on other sites can read it."""
    response = problem_response(error)
    response.headers.update(EVERYBODY)
    return response


def _query_of(http: Request) -> str:
    return escaped_query(http.scope["query_string"])


def _version(file: File, wanted: str | None) -> BlobRef | None:
    blobs = [version.blob for version in reversed(file.versions)]
    return next((blob for blob in blobs if wanted in (None, version_of(blob))), None)


def _list(http: Request, content: bytes, *, max_age_s: int) -> Response:
    etag = f'"{checksum(content).hex()}"'
    headers = {"cache-control": f"public, max-age={max_age_s}", "etag": etag, **EVERYBODY}
    if has_etag(http, etag):
        return Response(status_code=HTTPStatus.NOT_MODIFIED, headers=headers)
    return Response(content, headers=headers, media_type=PLAYLIST)


def _max_age_s(playlist: MediaList) -> int:
    """Return a playlist's cache lifetime: at most half a target duration, and half a segment while it is live."""
    if playlist.is_ended or not playlist.segments:
        return playlist.target_s // 2
    return min(playlist.target_s, playlist.segments[-1].duration_us // 1_000_000) // 2


async def allow_other_sites(_: Titles, http: Request) -> Response:
    """Answer a browser's preflight request."""
    # The wildcard doesn't cover Authorization (Fetch standard, "CORS non-wildcard request-header name").
    allowed = "*" if verified_caller(http) is None else "*, authorization"
    headers = {"access-control-allow-methods": "GET, HEAD", "access-control-allow-headers": allowed, **EVERYBODY}
    return Response(status_code=HTTPStatus.NO_CONTENT, headers={**headers, "access-control-max-age": _ALLOWED_S})


async def _page(titles: Titles, name: str) -> Response:
    title = await title_of(titles, name)
    if title is None:
        raise not_found(f"There is no title {name}.")
    return page_of(title)
