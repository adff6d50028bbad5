"""Replication of titles to edge nodes, so that each keeps serving when the publisher is down.

    GET /following?behind=              the state, page by page; each page says how recent it is
    GET /following?after=41&wait_s=10   the changes since then: a long poll that waits for the first

A page may be newer than the one before. The changes since the first page are applied on top of all of them, in order.

Promise:    an edge node that can reach the publisher receives each change within moments.
Checked by: tests/systems/media/test_edges.py
"""

import asyncio
from collections import Counter
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final, Protocol
from urllib.parse import quote

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.core import InMemory, VectorClock, encode_message
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host import RetryLoop
from ropewalk.http import ForwardedRequest, Forwarder, parse_uint, tls_needed
from ropewalk.runtime import BYTES, Operation, Parameter, Reply, ServiceHandle
from ropewalk.storage import ANY_STALENESS, BlobRef, ReadLevel
from ropewalk.systems.media.limits import FOLLOW_AGAIN_S, FOLLOW_S, KEYS_READ
from ropewalk.systems.media.machine import answer
from ropewalk.systems.media.messages import File, GetBlobs, GetTitle, GetValues, Value
from ropewalk.systems.media.recordings import is_internal

_PATH: Final = "/following"
_SECURED: Final = "The publisher has access control. Start this node with --access and its group key."
_ANSWER_S: Final = 5.0
"""The time allowed for a response, on top of its long-poll wait."""


class News(msgspec.Struct, frozen=True, array_like=True):
    """A page of the state or a batch of changes: values by key, in order, with None for a deleted key.

    `last` is the number of the last change included. `behind` is the next page's cursor, if there is one. `leader`
    identifies the responding process, since another may number the changes differently.
    """

    leader: bytes
    last: int
    values: Sequence[tuple[str, Value | None]]
    behind: str | None = None


class _Written(msgspec.Struct, frozen=True, array_like=True):
    """`News` with its values already encoded."""

    leader: bytes
    last: int
    values: Sequence[tuple[str, msgspec.Raw]]
    behind: str | None = None


class _ShutOut(NotAccepted):
    """The publisher refuses this node, which must therefore not serve the titles any longer."""


_NEWS: Final = msgspec.msgpack.Decoder(News)
_VALUES: Final = msgspec.msgpack.Decoder(list[tuple[str, msgspec.Raw]])
_NOTHING: Final = msgspec.Raw(msgspec.msgpack.encode(None))


async def _give(node: ServiceHandle, http: Request) -> Response:
    behind = http.query_params.get("behind")
    if behind is not None:
        news = await _page(node, behind)
    else:
        after = parse_uint(http.query_params.get("after", "")) or 0
        wait_s = float(parse_uint(http.query_params.get("wait_s", "")) or 0)
        news = await _changes(node, after, min(FOLLOW_S, wait_s))
    if http.query_params.get("chunks") != "true":
        # An edge node of release 0.3.0 or earlier can't decode them.
        news = msgspec.structs.replace(news, values=[each for each in news.values if not is_internal(each[0])])
    return Response(msgspec.msgpack.encode(news), media_type=BYTES)


async def _page(node: ServiceHandle, behind: str) -> _Written:
    partition = node.partitions[0]
    feed = await partition.read_events(None)
    query = encode_message(GetValues(behind))
    encoded, last = await partition.read_snapshot(lambda read, last: (read(query), last), level=ANY_STALENESS)
    values = _VALUES.decode(encoded)
    following = values[-1][0] if len(values) == KEYS_READ else None
    return _Written(feed.leader, last, values, following)


async def _changes(node: ServiceHandle, after: int, wait_s: float) -> _Written:
    feed = await node.partitions[0].read_events(after, wait_s=wait_s)
    changed = [(each.event.subject, msgspec.Raw(each.event.data or _NOTHING)) for each in feed.events]
    return _Written(feed.leader, feed.events[-1].number if feed.events else after, changed)


FOLLOWING: Final = Operation(
    method="GET",
    path=_PATH,
    summary="List titles and what has changed in them, for edge nodes",
    handler=_give,
    answer={BYTES: bytes},
    parameters=[
        Parameter("behind", "For the state: the last path of the page before, or nothing."),
        Parameter("after", "For changes: the number of the last one that the caller has.", int),
        Parameter("wait_s", "How many seconds to wait if nothing has changed.", int),
        Parameter("chunks", "With `true`, also the older segments of long recordings."),
    ],
    group="edges",
    waits=True,
    needs="peer",
)


class Source(Protocol):
    """A source from which titles are replicated."""

    async def page(self, behind: str) -> bytes:
        """Return the next page of the state, as encoded `News`."""
        ...

    async def changes(self, after: int) -> bytes:
        """Return the changes after `after` as encoded `News`, waiting a while if there are none."""
        ...


class Elsewhere:
    """A replication source that reads titles from a remote publisher."""

    def __init__(self, publisher: Forwarder) -> None:
        self._publisher = publisher

    async def page(self, behind: str) -> bytes:
        return await self._ask(f"behind={quote(behind, safe='')}", wait_s=0.0)

    async def changes(self, after: int) -> bytes:
        return await self._ask(f"after={after}&wait_s={int(FOLLOW_S)}", wait_s=FOLLOW_S)

    async def _ask(self, query: str, *, wait_s: float) -> bytes:
        request = ForwardedRequest("GET", f"{_PATH}?{query}&chunks=true".encode(), wait_s=wait_s, is_peer=True)
        try:
            response = await self._publisher.answer(request, deadline_s=wait_s + _ANSWER_S)
        except NotAccepted, OutcomeUnknown:
            # A publisher that has been secured can't even answer 401 without TLS.
            for url in [each for each in self._publisher.urls if each.startswith("http:")]:
                if await asyncio.to_thread(tls_needed, url):
                    raise _ShutOut(_SECURED) from None
            raise
        if response.status == HTTPStatus.UNAUTHORIZED:
            raise _ShutOut(_SECURED)
        if response.status != HTTPStatus.OK:
            raise NotAccepted(f"The publisher answered with status {response.status}.")
        return response.body


class Followed:
    """A replica of all video titles of a publisher. It is empty until `known` is set."""

    def __init__(self, source: Source) -> None:
        self.known = asyncio.Event()
        self._source = source
        self._state: InMemory[Value] = InMemory()
        self._blobs: dict[str, BlobRef] = {}
        self._named: Counter[str] = Counter()

    @property
    def state(self) -> Mapping[str, Value]:
        """The replicated state of the media machine, by key."""
        return self._state

    async def get(self, key: str, *, level: ReadLevel = ANY_STALENESS) -> Reply:
        """Return the value of a key, or None, as a service does."""
        del level
        return Reply(self._state.get(key), VectorClock())

    async def ask(self, query: GetTitle | GetBlobs, *, level: ReadLevel = ANY_STALENESS) -> Reply:
        """Run a query on the replica, as a service does."""
        del level
        return Reply(answer(self._state, query), VectorClock())

    def blobs(self) -> Mapping[str, BlobRef] | None:
        """Return all video titles' blobs by address, or None until the titles are loaded."""
        return self._blobs if self.known.is_set() else None

    async def run(self) -> None:
        """Follow the source until cancelled. Failures are retried.

        Meanwhile the video titles stay unchanged, unless the publisher refuses this node.
        """
        retries = RetryLoop("New titles are not heard of: ", pause_s=FOLLOW_AGAIN_S, warns_once=True)

        async def follow() -> None:
            try:
                while True:
                    news = await self._read_all()
                    retries.failure = None
                    while (changed := _read(await self._source.changes(news.last))).leader == news.leader:
                        self._apply(changed)
                        news = changed
            except _ShutOut:
                self.known.clear()
                self._apply(News(b"", 0, [(key, None) for key in self._state]))
                raise

        await retries.run(follow)

    async def _read_all(self) -> News:
        """Read the whole state, and return its first page."""
        first = page = _read(await self._source.page(""))
        pages = [first]
        while page.behind is not None:
            page = _read(await self._source.page(page.behind))
            pages.append(page)
        if page.leader != first.leader:
            raise NotAccepted("The publisher has started again.")
        there = {key for page in pages for key, _ in page.values}
        self._apply(News(first.leader, first.last, [(key, None) for key in self._state if key not in there]))
        for page in pages:
            self._apply(page)
        self.known.set()
        return first

    def _apply(self, news: News) -> None:
        for key, value in news.values:
            self._count(value, 1)
            self._count(self._state.get(key), -1)
            if value is None:
                self._state.drop(key)
            else:
                self._state.put(key, value)

    def _count(self, value: Value | None, change: int) -> None:
        """Adjust the reference counts of a file's blobs."""
        for version in value.versions if isinstance(value, File) else ():
            address = version.blob.address
            self._named[address] += change
            if self._named[address]:
                self._blobs[address] = version.blob
            else:
                del self._named[address], self._blobs[address]


def _read(content: bytes) -> News:
    try:
        return _NEWS.decode(content)
    except msgspec.DecodeError as error:
        raise NotAccepted(f"The publisher has an unexpected answer ({error}).") from error
