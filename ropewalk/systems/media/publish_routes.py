"""Publishing over HTTP: files are sent with PUT, segments first and then the playlists that name them.

Any program can do this: `ropewalk media publish`, or a live encoder such as ffmpeg. A playlist that names a missing
file is refused, so viewers never request one. Encoders send a playlist without waiting for the response to its last
segment, so a playlist waits for files that are still uploading. A multivariant playlist waits for its media playlists
in the same way.

Checked by: tests/systems/media/test_publish_routes.py
"""

import asyncio
import logging
import re
from collections.abc import AsyncGenerator, Collection, Iterator, Sequence
from contextlib import aclosing
from http import HTTPStatus
from typing import NamedTuple, cast
from weakref import WeakValueDictionary

import msgspec
from msgspec.structs import replace
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.access import verified_caller
from ropewalk.core import Finding, Refused, checksum
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.http import (
    IgnoredElement,
    Problem,
    body_of,
    deadline_s_of,
    header,
    json_response,
    refusal,
    report_ignored,
    stream_of,
)
from ropewalk.runtime import BYTES, JSON, Operation, Parameter, Reply, ServiceHandle
from ropewalk.systems.media.cleanup import remove
from ropewalk.systems.media.limits import (
    FILE_LATE_S,
    PLAYLIST_BYTES_MAX,
    PREFIXES_KNOWN,
    REFUSAL_LOGGED_S,
    REFUSALS_KNOWN,
    SEGMENT_BYTES_MAX,
)
from ropewalk.systems.media.machine import INCOMPLETE, MISSING
from ropewalk.systems.media.messages import (
    TOO_LONG,
    UPLOADED,
    MediaList,
    Put,
    PutFile,
    PutList,
    PutVariants,
    Removed,
    RemoveTitle,
    Variants,
    files_in,
)
from ropewalk.systems.media.names import PLAYLIST, check_path, check_title, is_playlist, media_type_of
from ropewalk.systems.media.pending_uploads import Arriving
from ropewalk.systems.media.playlists.cross_playlist_rules import check_together
from ropewalk.systems.media.playlists.lines import Fault
from ropewalk.systems.media.playlists.parser import left_out_of, read
from ropewalk.systems.media.playlists.prefixes import KnownPrefix, prefix_of
from ropewalk.systems.media.playlists.validation import Checked, check
from ropewalk.systems.media.recordings import LONG_SEGMENTS
from ropewalk.systems.media.store import Store

LOG = logging.getLogger("ropewalk")

_LEFT_OUT = IgnoredElement("HLS", "A tag of a media playlist", "Players don't get it.")
"""A playlist keeps all its tags, except those of low-latency HLS in a media playlist. The response names them in
`left_out`, with each key of a further format.

Without a warning, the service sets `#EXT-X-VERSION` itself. It drops `#EXT-X-ALLOW-CACHE`, comments, unknown
attributes of keys and initialization sections, and the query of a relative URI.
"""

PATH = "/{title}/{path:path}"

_OWNER = {"title": "title"}

_API_KEY = re.compile(r"(?<=api_key=)[^&\s'\"]+")
"""An encoder that sends its key in the query may also write it into a playlist, which errors quote."""

_TOO_LARGE = "Make shorter segments. For one file of byte ranges, use `ropewalk media publish`, which splits it."

_ALLOWED = "DELETE, GET, OPTIONS, PUT"

STATUSES = {
    "ended": HTTPStatus.CONFLICT,
    "other_kind": HTTPStatus.CONFLICT,
    "not_a_file": HTTPStatus.CONFLICT,
    "other_encoder": HTTPStatus.CONFLICT,
    "replaced": HTTPStatus.CONFLICT,
    "bad_range": HTTPStatus.CONFLICT,
    "recording_full": HTTPStatus.CONFLICT,
    "being_removed": HTTPStatus.CONFLICT,
    MISSING: HTTPStatus.CONFLICT,
}


class Published(msgspec.Struct, frozen=True, tag="Put", omit_defaults=True):
    """The result of publishing a file or playlist. `is_new` is false if it was already there.

    `left_out` lists the playlist's tags that players don't get. `too_long` lists the segments that they don't get,
    because they exceed a live playlist's target duration. `full` lists the nodes with a full disk, if the file has
    fewer copies because of them. `new_target_s` is a live playlist's target duration, if it has just been raised.
    """

    path: str
    is_new: bool
    left_out: Sequence[str] = ()
    full: Sequence[str] = ()
    too_long: Sequence[str] = ()
    new_target_s: int = 0


class _Read(NamedTuple):
    """A parsed playlist upload: its publish command, validation result, dropped tags and, if long, its prefix."""

    command: PutList | PutVariants
    checked: Checked
    left_out: Sequence[str]
    prefix: KnownPrefix | None = None


class Publishing:
    """The upload handlers for files and playlists. Titles can't have the `reserved` names."""

    def __init__(self, store: Store, reserved: Collection[str]) -> None:
        self._store = store
        self._reserved = reserved
        self._arriving = Arriving()
        self._arriving_lists = Arriving()
        self._arrived = asyncio.Event()
        self._lists: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._prefixes: dict[str, KnownPrefix] = {}
        self._logged_s: dict[str, float] = {}

    def operations(self) -> list[Operation]:
        """Return the HTTP operations for publishers."""
        uploaded = Parameter(
            UPLOADED,
            "From `ropewalk media publish`: a digest of a playlist's files. If they have changed, it is refused.",
        )
        return [
            Operation(
                method="PUT",
                path=PATH,
                summary="Publish a file of a title: segments first, then the playlists that name them",
                handler=self._put,
                needs="write",
                owner=_OWNER,
                key_in_query=True,
                parameters=[uploaded],
                body={BYTES: bytes},
                answer={JSON: Published},
                status=HTTPStatus.CREATED,
                group="publishing",
            ),
            Operation(
                method="POST",
                path=PATH,
                summary="Publish a playlist, as with PUT: ffmpeg sends those of subtitles this way",
                handler=self._post,
                needs="write",
                owner=_OWNER,
                key_in_query=True,
                body={BYTES: bytes},
                answer={JSON: Published},
                status=HTTPStatus.CREATED,
                group="publishing",
            ),
            Operation(
                method="DELETE",
                path=PATH,
                summary="Remove a whole title. A file alone is kept for as long as a playlist names it",
                handler=self._delete,
                needs="write",
                owner=_OWNER,
                key_in_query=True,
                answer={JSON: Removed},
                group="publishing",
            ),
        ]

    async def _put(self, node: ServiceHandle, http: Request) -> Response:
        title, path = http.path_params["title"], http.path_params["path"]
        if is_playlist(path, (header(http, b"content-type") or "").partition(";")[0].strip()):
            arriving, put = self._arriving_lists, self._put_list
        else:
            arriving, put = self._arriving, self._put_file
        try:
            check_title(title, self._reserved if verified_caller(http) is None else {*self._reserved, "access"})
            check_path(path)
            self._store.check_room()
            with arriving.file(title, path):
                return await put(node, title, path, http)
        except RopewalkError as error:
            self._log_refusal(title, path, error)
            raise
        finally:
            self._tell_waiting()

    def findings(self) -> Iterator[Finding]:
        """Yield a finding while uploads fail. It outlasts the pause between two lines of the log."""
        since_s = asyncio.get_running_loop().time() - 2 * REFUSAL_LOGGED_S
        if count := sum(each > since_s for each in self._logged_s.values()):
            problem, reason = f"Titles with failed uploads: {count:,}.", "Most encoders don't show such errors."
            yield Finding("uploads", "media", problem, reason, "The node's log has the titles and reasons.")

    def _log_refusal(self, title: str, path: str, error: RopewalkError) -> None:
        """Log a failed upload, at most once a minute for each title, since most encoders don't show responses."""
        now_s = asyncio.get_running_loop().time()
        if title in self._logged_s and now_s - self._logged_s[title] < REFUSAL_LOGGED_S:
            return
        if len(self._logged_s) >= REFUSALS_KNOWN:
            del self._logged_s[next(iter(self._logged_s))]
        self._logged_s[title] = now_s
        LOG.warning("The upload of %r failed: %s", f"{title}/{path}", _API_KEY.sub("…", str(error)))

    async def _post(self, node: ServiceHandle, http: Request) -> Response:
        # Any other POST may be meant for another service, and must not become a file of a title.
        if media_type_of(http.path_params["path"]) != PLAYLIST:
            detail = f"{http.url.path} is no playlist. Publish files with PUT."
            raise Problem(HTTPStatus.METHOD_NOT_ALLOWED, "method_not_allowed", detail, allow=_ALLOWED)
        return await self._put(node, http)

    async def _put_list(self, node: ServiceHandle, title: str, path: str, http: Request) -> Response:
        # Counted from now: lists that name a lost segment must not add up their waits.
        until_s = asyncio.get_running_loop().time() + FILE_LATE_S
        # In the order in which they were sent: an encoder does not wait for the answer to the list before.
        async with self._lists.setdefault(f"{title}/{path}", asyncio.Lock()):
            async with aclosing(self._readings(node, title, path, http)) as readings:
                async for playlist in readings:
                    reply = await self._published(node, playlist, http, until_s=until_s)
                    if not (isinstance(reply.value, Refused) and reply.value.reason == INCOMPLETE):
                        break
            if playlist.prefix is not None and isinstance(reply.value, Put):
                self._prefixes[f"{title}/{path}"] = playlist.prefix
                if len(self._prefixes) > PREFIXES_KNOWN:
                    del self._prefixes[next(iter(self._prefixes))]
            _warn(playlist.command, reply.value)
            response = _told(reply, left_out=playlist.left_out)
            if playlist.left_out:
                # Most encoders don't show the response.
                report_ignored(node, [_LEFT_OUT], source=f"{', '.join(playlist.left_out)} of {title}/{path}")
            return response

    async def _put_file(self, node: ServiceHandle, title: str, path: str, http: Request) -> Response:
        stream = stream_of(http, bytes_max=SEGMENT_BYTES_MAX, advice=_TOO_LARGE)
        kept = await self._store.put(stream, bytes_max=SEGMENT_BYTES_MAX)
        reply = await node.call(PutFile(title, path, kept.ref, _encoder_of(http)), deadline_s=deadline_s_of(http))
        return _told(reply, full=kept.full)

    def _tell_waiting(self) -> None:
        """Wake the waiting playlists, so that they check again for their files."""
        self._arrived.set()
        self._arrived = asyncio.Event()

    async def _published(self, node: ServiceHandle, playlist: _Read, http: Request, *, until_s: float) -> Reply:
        """Publish a playlist once all files that it names exist, or refuse it at `until_s`.

        If the missing file may still be uploading, wait until the request's deadline instead.
        """
        command = playlist.command
        now_s = asyncio.get_running_loop().time
        last_s = max(until_s, now_s() + deadline_s_of(http))
        if isinstance(command, PutList):
            command = replace(command, encoder=_encoder_of(http))
            named = {each.path for each in files_in(command.list.segments)}
            await self._arriving.wait(command.title, named.__contains__, within_s=deadline_s_of(http))
        while True:
            arrived = self._arrived
            if isinstance(command, PutVariants):
                await _check_lists(node, command, playlist.checked, deadline_s=deadline_s_of(http))
            reply = await node.call(command, deadline_s=deadline_s_of(http))
            if not (isinstance(reply.value, Refused) and reply.value.reason == MISSING):
                return reply
            try:
                async with asyncio.timeout_at(last_s if self._may_arrive(command) else until_s):
                    await arrived.wait()
            except TimeoutError:
                return reply

    def _may_arrive(self, command: PutList | PutVariants) -> bool:
        """Return True if a file or media playlist that this playlist may need is still uploading."""
        lists = {*command.variants.lists} - {command.path} if isinstance(command, PutVariants) else set()
        return self._arriving.has(command.title) or self._arriving_lists.has(command.title, lists.__contains__)

    async def _readings(self, node: ServiceHandle, title: str, path: str, http: Request) -> AsyncGenerator[_Read]:
        """Yield an uploaded playlist, cheapest form first: the end of a long recording is usually enough."""
        content = await body_of(http, bytes_max=PLAYLIST_BYTES_MAX, advice="Make longer segments.")
        uploaded, prefix = http.query_params.get(UPLOADED, ""), self._prefixes.get(f"{title}/{path}")
        # A long list takes a second, in which others are served.
        end = await asyncio.to_thread(_read_end, title, path, content, prefix) if prefix and not uploaded else None
        if end is not None and (news := await _news(node, end, deadline_s=deadline_s_of(http))):
            yield news
        whole = await asyncio.to_thread(_read, title, path, content, uploaded)
        if whole.prefix is not None and (news := await _news(node, whole, deadline_s=deadline_s_of(http))):
            yield news
        yield whole

    async def _delete(self, node: ServiceHandle, http: Request) -> Response:
        title, path = http.path_params["title"], http.path_params["path"]
        if path:
            # Encoders delete segments when their list no longer names them, and viewers may still want them.
            return Response(status_code=HTTPStatus.NO_CONTENT)
        reply = await remove(node, RemoveTitle(title, in_steps=True), deadline_s=deadline_s_of(http))
        return json_response(reply.value, token=reply.token)


def _encoder_of(http: Request) -> str:
    """Return a short id of an upload's sender."""
    caller = verified_caller(http)
    traits = (caller.name if caller else "", header(http, b"user-agent") or "", sender_address(http))
    return checksum(msgspec.json.encode(traits))[:3].hex()


def sender_address(http: Request) -> str:
    """Return an encoder's address, or an empty string if a proxy hides it: it may use several proxies in turn."""
    is_proxied = any(name.startswith((b"x-forwarded-", b"forwarded", b"via")) for name, _ in http.scope["headers"])
    if not is_proxied and http.client is not None:
        return http.client.host
    address = (header(http, b"x-forwarded-for") or "").partition(",")[0]
    has_port = address.count(":") == 1 or "]:" in address
    return address.rpartition(":")[0] if has_port else address


def _told(reply: Reply, *, left_out: Sequence[str] = (), full: Sequence[str] = ()) -> Response:
    """Return the response to a publisher. Raises Problem if the machine refused the upload."""
    if isinstance(reply.value, Refused):
        raise refusal(reply.value, STATUSES)
    put = cast(Put, reply.value)
    status = HTTPStatus.CREATED if put.is_new else HTTPStatus.OK
    # Empty tuples are left out of the answer, and empty lists are not.
    published = Published(put.path, put.is_new, tuple(left_out), tuple(full), put.too_long, put.new_target_s)
    return json_response(published, status=status, token=reply.token)


def _warn(command: PutList | PutVariants, answer: object) -> None:
    """Log a dropped newest segment or a raised target duration, since most encoders don't show responses."""
    if isinstance(answer, Put) and answer.new_target_s:
        LOG.warning(
            "The segments of %s have become longer, so its target duration is now %d s, and players get them. "
            "Strict players may have to reload. To avoid that, choose the target duration before the encoder starts.",
            command.title,
            answer.new_target_s,
        )
    if isinstance(command, PutList) and isinstance(answer, Put) and answer.too_long:
        newest = command.list.segments[-1].file
        if answer.too_long[-1] == (newest.path or newest.url):
            LOG.warning("Players don't get %s of %s: %s", answer.too_long[-1], command.title, TOO_LONG)


def _read(title: str, path: str, content: bytes, uploaded: str) -> _Read:
    """Read a playlist. Raises Problem (422) if it is invalid."""
    checked = check(content)
    _refuse(title, path, checked.faults)
    found = read(title, path, checked)
    if isinstance(found, MediaList):
        is_long = found.length >= LONG_SEGMENTS and not uploaded
        prefix = prefix_of(content, content, checked.lines, found, segments=found.length) if is_long else None
        return _Read(PutList(title, path, found, uploaded), checked, left_out_of(checked), prefix)
    return _Read(PutVariants(title, path, found), checked, ())


def _read_end(title: str, path: str, content: bytes, prefix: KnownPrefix) -> _Read | None:
    """Read a playlist after its known prefix. Return None if it must be read whole, as for an error's line number."""
    shortened = prefix.shorten(content)
    if shortened is None or (checked := check(shortened)).faults or checked.segments < 2:
        return None
    try:
        playlist = cast(MediaList, read(title, path, checked))
    except Rejected:
        return None
    rest = replace(playlist, segments=playlist.segments[1:], number=playlist.number + prefix.segments)
    longer = prefix_of(content, shortened, checked.lines, playlist, segments=prefix.segments + rest.length)
    return _Read(PutList(title, path, rest, skipped=prefix.segments), checked, left_out_of(checked), longer)


async def _news(node: ServiceHandle, playlist: _Read, *, deadline_s: float) -> _Read | None:
    """Return a playlist from a long recording's last stored segment on, or None if it does not have that."""
    command = cast(PutList, playlist.command)
    stored = (await node.get(f"{command.title}/{command.path}", deadline_s=deadline_s)).value
    if not isinstance(stored, MediaList) or stored.earlier is None:
        return None
    place = stored.segments[-1].source - command.list.number
    if not 0 <= place < command.list.length:
        return None
    rest = replace(command.list, segments=command.list.segments[place:], number=command.list.number + place)
    return playlist._replace(command=replace(command, list=rest, skipped=command.skipped + place))


async def _check_lists(node: ServiceHandle, command: PutVariants, checked: Checked, *, deadline_s: float) -> None:
    """Raise Problem (422) if a multivariant playlist conflicts with its published media playlists."""
    lists: dict[str, MediaList | Variants] = {}
    for path in command.variants.lists:
        found = (await node.get(f"{command.title}/{path}", deadline_s=deadline_s)).value
        if isinstance(found, MediaList | Variants):
            lists[path] = found
    _refuse(command.title, command.path, check_together(command.title, command.path, checked, lists))


def _refuse(title: str, path: str, faults: Sequence[Fault]) -> None:
    """Raise Problem (422) if there are faults."""
    if faults:
        detail = f"{title}/{path}, line {faults[0].line}: {faults[0].message}"
        errors = [{"line": each.line, "message": each.message} for each in faults]
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_playlist", detail, more={"errors": errors})
