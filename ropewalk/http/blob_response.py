"""HTTP responses for blobs: whole, by byte range, or headers only.

    async with AsyncExitStack() as stack:
        reader = stack.enter_context(await blobs.open(ref))
        part = requested_range(http, size=ref.size, etag=etag_of(ref))
        headers = blob_headers(ref)
        return BlobResponse(reader, part, size=ref.size, media_type=…, headers=headers, held=stack.pop_all())

A blob that is still being fetched is streamed as it arrives.

Promise:    every byte sent belongs to the blob; if the rest is unavailable, the connection is aborted.
Checked by: tests/http/test_blob_response.py
"""

import logging
from base64 import b64encode
from collections.abc import Mapping
from contextlib import AsyncExitStack
from http import HTTPStatus
from typing import Final

from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ropewalk.errors import Damaged, RopewalkError
from ropewalk.http.disconnect import unless_disconnected
from ropewalk.http.protocol.zero_copy import TURN_BYTES, ZERO_COPY
from ropewalk.http.ranges import ByteRange
from ropewalk.storage.blobs.port import BlobReader, BlobRef

LOG = logging.getLogger("ropewalk")

PART_BYTES: Final = 1_048_576
"""Bytes sent before a blob is checked again, in case its file was changed."""

_RANGES: Final = {"accept-ranges": "bytes"}


def etag_of(ref: BlobRef) -> str:
    """Return the strong ETag of a blob: the same on all nodes."""
    return f'"{ref.address}"'


def blob_headers(ref: BlobRef) -> dict[str, str]:
    """Return a blob's ETag and Repr-Digest headers."""
    digest = b64encode(bytes.fromhex(ref.address)).decode()
    return {"etag": etag_of(ref), "repr-digest": f"sha-256=:{digest}:"}


def blob_header_lines(headers: Mapping[str, str], *, size: int, media_type: str) -> bytes:
    """Return the raw header lines that `BlobResponse` would send for a whole blob."""
    given = {**_RANGES, **headers, "content-length": str(size)}
    lines = [b"%b: %b\r\n" % header for header in Response(headers=given, media_type=media_type).raw_headers]
    return b"".join([*lines, b"\r\n"])


class BlobResponse(Response):
    """A response with a byte range of a blob.

    `held` resources, such as the reader, are released once it is sent. With zero-copy sending, the connection is
    limited to `rate` bytes per second from then on.
    """

    def __init__(
        self,
        reader: BlobReader,
        part: ByteRange,
        *,
        size: int,
        media_type: str,
        headers: Mapping[str, str],
        held: AsyncExitStack,
        rate: int | None = None,
    ) -> None:
        self._held = held
        self._rate = {} if rate is None else {"rate": rate}
        self._reader = reader
        self._part = part
        given = {**_RANGES, **headers}
        if part.status is HTTPStatus.PARTIAL_CONTENT:
            given["content-range"] = f"bytes {part.start}-{part.stop - 1}/{size}"
        elif part.status is HTTPStatus.REQUESTED_RANGE_NOT_SATISFIABLE:
            given["content-range"] = f"bytes */{size}"
        if part.status is not HTTPStatus.NOT_MODIFIED:
            given["content-length"] = str(part.stop - part.start)
        super().__init__(None, part.status, headers=given, media_type=media_type)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response: the headers and, unless the method is HEAD, the blob's bytes."""
        async with self._held:
            await send({"type": "http.response.start", "status": self.status_code, "headers": self.raw_headers})
            if scope["method"] != "HEAD":
                sending = self._send_bytes(send, is_zero_copy=ZERO_COPY in scope.get("extensions", {}))
                try:
                    # Only a blob that is still being fetched makes a viewer wait who may have gone.
                    await (sending if self._reader.is_whole else unless_disconnected(sending, receive))
                except RopewalkError as error:
                    # The headers are sent, so only the end of the connection can say it.
                    LOG.warning("%s was cut off: %s", scope["path"], error)
                    return
            await send({"type": "http.response.body", "body": b""})

    async def _send_bytes(self, send: Send, *, is_zero_copy: bool) -> None:
        reader, start, stop = self._reader, self._part.start, self._part.stop
        while start < stop:
            part_bytes = PART_BYTES if is_zero_copy else TURN_BYTES
            end = min(stop, start + part_bytes, await reader.ready(start))
            if end <= start:
                raise Damaged(f"The blob ended after {start} bytes.")
            if is_zero_copy:
                part = {"type": ZERO_COPY, "file": reader, "offset": start, "count": end - start, **self._rate}
            else:
                part = {"type": "http.response.body", "body": await reader.read(start, end)}
            await send({**part, "more_body": True})
            start = end
