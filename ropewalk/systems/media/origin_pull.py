"""Origin pull: titles on any other web server, fetched on demand.

    GET /holiday/index.m3u8    from URL/holiday/index.m3u8, at most a second old
    GET /holiday/1.ts          from this node's disk, if the server says that it is unchanged

The query is part of a file's name, and is passed on.

The server is queried about a file at most once a second, however many viewers there are, and sends its content once.
While it is unreachable or returns 5xx, its last response is used.

Checked by: tests/systems/media/test_origin_pull.py
"""

import asyncio
import re
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import quote
from weakref import WeakValueDictionary

import httpx
import msgspec

from ropewalk.core import VectorClock, checksum
from ropewalk.errors import NotAccepted, reason_of
from ropewalk.http import Problem, not_found, parse_uint
from ropewalk.runtime import Reply
from ropewalk.storage import BlobReader, ReadLevel
from ropewalk.systems.media.limits import OUTSIDE_FILES_MAX, OUTSIDE_S, PLAYLIST_BYTES_MAX, SEGMENT_BYTES_MAX
from ropewalk.systems.media.messages import GetTitle, Holders, Title
from ropewalk.systems.media.names import PLAYLIST, known_media_type
from ropewalk.systems.media.origin_client import Network, OriginClient
from ropewalk.systems.media.page.page import MAIN
from ropewalk.systems.media.store import Store
from ropewalk.systems.media.titles import NoTitles

_AS_IT_IS: Final = {"accept-encoding": "identity"}
_LASTS: Final = re.compile(rb"^\s*#EXTINF:\s*([0-9]{1,9}(?:\.[0-9]{1,9})?)", re.MULTILINE)
_REFUSALS: Final = (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, HTTPStatus.TOO_MANY_REQUESTS)
_OUR_PROBLEM: Final = b"urn:ropewalk:problem:"
_LISTS_MAX: Final = 16
"""How many of a title's playlists are remembered. The first is the one that players start with."""


class OutsideFile(NamedTuple):
    """A file's metadata from the origin server. The ETag changes when the file does.

    For a playlist, `content` is its text and `segment_s` its average segment duration. If the server supports range
    requests, `unless_changed` is the validator for If-Range (RFC 9110). `media_type` is the server's, if HLS uses it.
    """

    etag: str
    size: int
    content: bytes = b""
    unless_changed: str = ""
    segment_s: float = 0.0
    media_type: str = ""


class _Title(NamedTuple):
    """What players' requests have revealed about a video title.

    `bytes_per_s` is estimated from the known segments, or 0. `segment_s` is from the playlist with the shortest
    segments, since subtitles may be a single long one.
    """

    lists: tuple[str, ...] = ()
    segment_s: float = 0.0
    bytes_per_s: int = 0


class _Said(NamedTuple):
    """A cached file's metadata, and when the server was queried."""

    file: OutsideFile
    asked_s: float


class _ServerFailed(NotAccepted):
    """A 5xx response, as a proxy sends while its upstream server is down."""


async def is_other_server(http: httpx.AsyncClient) -> bool:
    """Return True if the client's URL is a non-Ropewalk web server, or an edge node in front of one.

    Return False for a node that has or follows a media log, also under access control, and for a server that is
    unreachable or returns 5xx.
    """
    try:
        answer = await http.get("copies")
        if answer.is_server_error or (answer.status_code in _REFUSALS and _OUR_PROBLEM in answer.content):
            return False
        msgspec.json.decode(answer.content, type=Holders)
    except httpx.TransportError:
        # It may be a node that starts later.
        return False
    except msgspec.DecodeError, UnicodeDecodeError:
        return True
    return False


class Outside:
    """A caching client for an origin web server, whose titles are under the HTTP client's base URL.

    Redirects may lead into the private `networks`.
    """

    def __init__(self, http: httpx.AsyncClient, store: Store, networks: Sequence[Network] = ()) -> None:
        self._origin = OriginClient(http, networks)
        self._store = store
        self._goes_on = True
        """False once the server has ignored a range request: downloads then can't be paused and resumed."""
        self._said: dict[str, _Said] = {}
        self._titles: dict[str, _Title] = {}
        self._asking: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def playlist(self, title: str, path: str, query: str = "") -> OutsideFile:
        """Return a playlist with its content. Raises Problem (404) if there is none."""
        url = self._origin.url_of(title, path, query)
        found = await self._look(f"GET {title}/{path} {url}", url, partial(self._get, title, path))
        known = self._titles.get(title, _Title())
        lists = known.lists if path in known.lists else (*known.lists[:_LISTS_MAX], path)
        segment_s = min([each for each in (found.segment_s, known.segment_s) if each], default=0.0)
        self._note(title, _Title(lists, segment_s, known.bytes_per_s))
        return found

    async def begin(self, title: str, query: str = "") -> None:
        """Find a video title's main playlist. Raises Problem (404) if it has none with a conventional name."""
        known = self._titles.get(title, _Title()).lists
        # A known one is there also while the server is not.
        for path in sorted(MAIN, key=lambda each: each not in known):
            with suppress(Problem):
                await self.playlist(title, path, query)
                return
        raise not_found(f"{self._origin.base}{quote(title)}/ has none of {', '.join(MAIN)}.")

    async def file(self, title: str, path: str, query: str = "") -> OutsideFile:
        """Return a file's metadata. Raises Problem (404) if there is no such file."""
        url = self._origin.url_of(title, path, query)
        found = await self._look(url, url, self._head)
        known = self._titles.get(title)
        if known is not None and known.segment_s:
            rate = max(known.bytes_per_s, int(found.size / known.segment_s))
            self._note(title, known._replace(bytes_per_s=rate))
        return found

    def title(self, name: str) -> Title | None:
        """Return what is known about a video title, or None until a player has requested one of its playlists."""
        known = self._titles.get(name)
        if known is None:
            return None
        return Title(name, known.lists, is_live=False, files=0, bytes=0, duration_ms=0, bytes_per_s=known.bytes_per_s)

    def _note(self, name: str, title: _Title) -> None:
        self._titles.pop(name, None)
        while len(self._titles) >= OUTSIDE_FILES_MAX:
            del self._titles[next(iter(self._titles))]
        self._titles[name] = title

    async def open(self, title: str, path: str, file: OutsideFile, query: str = "") -> BlobReader:
        """Return a reader for an origin file's content, usable while the download is still running."""
        copied = self._store.copied
        if copied is None:
            raise NotAccepted("This node is starting or shutting down. Use another one.", retry_after_s=1.0)
        url = self._origin.url_of(title, path, query)

        async def read(start: int) -> AsyncGenerator[bytes]:
            headers = dict(_AS_IT_IS)
            if start:
                headers["range"] = f"bytes={start}-"
            if start and file.unless_changed:
                headers["if-range"] = file.unless_changed
            try:
                async with self._origin.stream("GET", url, headers) as (answer, _):
                    if start and answer.status_code == HTTPStatus.OK:
                        # It may do so with any file (RFC 9110, section 14.2), and then nobody gets the rest.
                        self._goes_on = False
                    if answer.status_code != (HTTPStatus.PARTIAL_CONTENT if start else HTTPStatus.OK):
                        raise NotAccepted(f"{url} was answered with status {answer.status_code}.")
                    end = start
                    async for content in answer.aiter_raw():
                        end += len(content)
                        yield content
                    if end != file.size:
                        # Without a Content-Length nothing else tells a whole answer from one that was cut off.
                        raise NotAccepted(f"{url} ended after {end} of {file.size} bytes.")
            except httpx.TransportError as error:
                raise NotAccepted(f"{url} was cut off ({reason_of(error)}).") from error

        size = file.size if file.unless_changed and self._goes_on else None
        return await copied.open_outside(f"{url} {file.etag}", read, size=size)

    async def _look(self, key: str, url: str, ask: Callable[[str], Awaitable[OutsideFile]]) -> OutsideFile:
        """Query a file's metadata, once for concurrent callers. If the server fails, return the last known value."""
        now_s = asyncio.get_running_loop().time
        async with self._asking.setdefault(key, asyncio.Lock()):
            said = self._said.get(key)
            if said is not None and now_s() - said.asked_s < OUTSIDE_S:
                return said.file
            try:
                file = await ask(url)
            except httpx.TransportError as error:
                if said is None:
                    raise NotAccepted(f"{url} can't be read ({reason_of(error)}).") from error
                file = said.file
            except _ServerFailed:
                if said is None:
                    raise
                file = said.file
            while len(self._said) >= OUTSIDE_FILES_MAX:
                del self._said[next(iter(self._said))]
            self._said[key] = _Said(file, now_s())
            return file

    async def _head(self, url: str) -> OutsideFile:
        """Ask for a file's metadata: with HEAD, or with GET if that does not give it."""
        async with self._origin.stream("HEAD", url, _AS_IT_IS) as (answer, _):
            await answer.aread()
            if answer.status_code == HTTPStatus.OK and (file := _described(url, answer)):
                return file
            if answer.is_server_error and answer.status_code != HTTPStatus.NOT_IMPLEMENTED:
                _check(url, answer)
        # Servers refuse HEAD with 405 or 501, routers with 404, and URLs that were signed for GET with 403.
        async with self._origin.stream("GET", url, {**_AS_IT_IS, "range": "bytes=0-0"}) as (answer, _):
            if answer.status_code != HTTPStatus.PARTIAL_CONTENT:
                _check(url, answer)
            if file := _described(url, answer):
                return file
        async with self._origin.stream("GET", url, _AS_IT_IS) as (answer, _):
            _check(url, answer)
            size, hashed = 0, sha256()
            async for piece in answer.aiter_raw():
                size += len(piece)
                hashed.update(piece)
                _check_size(url, size)
            return OutsideFile(_etag_of(hashed.digest()), size, media_type=_media_type_of(answer))

    async def _get(self, title: str, path: str, url: str) -> OutsideFile:
        async with self._origin.stream("GET", url) as (answer, location):
            _check(url, answer)
            content = b""
            async for piece in answer.aiter_bytes():
                content += piece
                if len(content) > PLAYLIST_BYTES_MAX:
                    raise NotAccepted(f"{url} is larger than {PLAYLIST_BYTES_MAX:,} bytes.")
        # A long playlist takes a second, in which others are served.
        content = await asyncio.to_thread(self._origin.rewritten, content, location, title, path)
        lasting = [float(each) for each in _LASTS.findall(content)]
        segment_s = sum(lasting) / len(lasting) if lasting else 0.0
        return OutsideFile(_etag_of(content), len(content), content, segment_s=segment_s, media_type=PLAYLIST)


class OutsideTitles(NoTitles):
    """The titles on an origin web server that players have requested so far."""

    def __init__(self, outside: Outside) -> None:
        self._outside = outside

    async def ask(self, query: object, *, level: ReadLevel) -> Reply:
        """Answer `GetTitle` from the cached title metadata. Any other query returns None."""
        del level
        return Reply(self._outside.title(query.title) if isinstance(query, GetTitle) else None, VectorClock())


def _described(url: str, answer: httpx.Response) -> OutsideFile | None:
    """Return a file's metadata from a response's headers, or None if they lack its size."""
    media_type = _media_type_of(answer)
    if media_type == PLAYLIST:
        return OutsideFile("", 0, media_type=PLAYLIST)
    is_part = answer.status_code == HTTPStatus.PARTIAL_CONTENT
    size = parse_uint(answer.headers.get("content-range" if is_part else "content-length", "").rpartition("/")[2])
    if size is None:
        return None
    _check_size(url, size)
    version = answer.headers.get("etag") or answer.headers.get("last-modified", "")
    # A weak ETag does not say that all bytes are the same.
    is_exact = (is_part or answer.headers.get("accept-ranges") == "bytes") and not version.startswith("W/")
    etag = _etag_of(f"{url} {version} {size}".encode())
    return OutsideFile(etag, size, unless_changed=version if is_exact else "", media_type=media_type)


def _media_type_of(answer: httpx.Response) -> str:
    return known_media_type(answer.headers.get("content-type", ""))


def _check_size(url: str, size: int) -> None:
    if size > SEGMENT_BYTES_MAX:
        raise NotAccepted(f"{url} has more than {SEGMENT_BYTES_MAX:,} bytes. Give each segment a file of its own.")


def _etag_of(content: bytes) -> str:
    return f'"{checksum(content).hex()}"'


def _check(url: str, answer: httpx.Response) -> None:
    """Raise unless the status is 200. Viewers read the error, so it does not name the target of a redirect."""
    if answer.status_code in (HTTPStatus.NOT_FOUND, HTTPStatus.GONE, HTTPStatus.FORBIDDEN):
        raise not_found(f"There is nothing at {url}: it was answered with status {answer.status_code}.")
    if answer.status_code != HTTPStatus.OK:
        kind = _ServerFailed if answer.is_server_error else NotAccepted
        raise kind(f"{url} was answered with status {answer.status_code}.")
