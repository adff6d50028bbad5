"""Decompression, parsing and validation of request bodies.

Checked by: tests/systems/clinical/test_routes.py
"""

import zlib
from collections.abc import AsyncIterator, Callable
from http import HTTPStatus
from typing import Any, Final

from starlette.requests import Request

from ropewalk.core import COMMAND_BYTES_MAX
from ropewalk.http import body_of, check_size, header, stream_of
from ropewalk.systems.clinical.fhir.codec import Resource, Unreadable, read, read_value
from ropewalk.systems.clinical.fhir.outcomes import Problem, problem
from ropewalk.systems.clinical.fhir.subsets import is_part
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.limits import RESOURCE_BYTES_MAX
from ropewalk.systems.clinical.machine.versions import is_version_id
from ropewalk.systems.clinical.site.outcomes import Refused, refused

_GZIP: Final = 16 + zlib.MAX_WBITS
"""The `wbits` value that makes zlib expect a gzip header."""


async def body_in(http: Request, *, bytes_max: int = COMMAND_BYTES_MAX) -> bytes:
    """Return the body of a request, unpacked if it is compressed with gzip. Raises Refused if it is too large."""
    body = await body_of(http, bytes_max=bytes_max)
    return _unpacked(body, bytes_max) if _is_gzip(http) else body


async def body_stream(http: Request, *, bytes_max: int, advice: str) -> AsyncIterator[bytes]:
    """Yield the body of a request as `body_in` returns it, in pieces of bounded size as they arrive."""
    reading, size = zlib.decompressobj(_GZIP) if _is_gzip(http) else None, 0
    async for piece in stream_of(http, bytes_max=bytes_max, advice=advice):
        if reading is None:
            yield piece
            continue
        left, found = piece, b""
        while left or (found and not reading.eof):
            if reading.eof:
                # A gzip file may have several members (RFC 1952), as parallel compressors write them.
                reading = zlib.decompressobj(_GZIP)
            found = _inflated(reading, left, COMMAND_BYTES_MAX)
            left, size = reading.unused_data if reading.eof else reading.unconsumed_tail, size + len(found)
            check_size(size, bytes_max=bytes_max, advice=advice)
            yield found
    if reading is not None:
        _check_ended(reading)


def _is_gzip(http: Request) -> bool:
    match (header(http, b"content-encoding") or "identity").strip().lower():
        case "identity":
            return False
        case "gzip" | "x-gzip":
            return True
        case other:
            raise refused(
                HTTPStatus.UNSUPPORTED_MEDIA_TYPE, f"Content-Encoding {other!r} is not supported. Use gzip."
            )


def _unpacked(body: bytes, bytes_max: int) -> bytes:
    reading = zlib.decompressobj(_GZIP)
    found = _inflated(reading, body, bytes_max + 1)
    if len(found) > bytes_max:
        told = f"Unpacked, this body has more than {bytes_max:,} bytes. Send it in several requests."
        raise refused(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, told)
    _check_ended(reading)
    return found


def _inflated(reading: zlib._Decompress, compressed: bytes, bytes_max: int) -> bytes:
    try:
        return reading.decompress(compressed, bytes_max)
    except zlib.error as error:
        raise refused(HTTPStatus.BAD_REQUEST, f"This body is not gzip: {error}.") from error


def _check_ended(reading: zlib._Decompress) -> None:
    if not reading.eof:
        raise refused(HTTPStatus.BAD_REQUEST, "This body is not whole: its gzip data ends too early.")


async def resource_in_body(http: Request) -> Resource:
    """Return the validated resource in a body. Raises Refused with each invalid element."""
    resource = parsed(await body_in(http, bytes_max=RESOURCE_BYTES_MAX))
    raise_if_wrong(check(resource, http.path_params["type"]))
    return resource


def parsed(body: bytes) -> Resource:
    """Parse the resource in a body without validating it. Raises Refused with the line and column of invalid JSON."""
    return _read(body, read)


def value_in(body: bytes) -> Any:
    """Parse any JSON value in a body. Raises Refused with the line and column of invalid JSON."""
    return _read(body, read_value)


def _read[T](body: bytes, reading: Callable[[bytes], T]) -> T:
    if not body.strip():
        raise refused(HTTPStatus.BAD_REQUEST, "This request needs a body in JSON, and has none.")
    try:
        return reading(body)
    except Unreadable as error:
        raise Refused(HTTPStatus.BAD_REQUEST, [problem(error)]) from error


def raise_if_wrong(issues: list[Problem]) -> None:
    """Raise Refused if there are any validation issues."""
    if issues:
        raise Refused(HTTPStatus.UNPROCESSABLE_ENTITY, issues)


def check_whole(resource: Resource, *, expression: str = "") -> None:
    """Raise Refused if a partial resource from this server (tagged SUBSETTED) would replace the whole."""
    if is_part(resource) and is_version_id(resource["meta"].get("versionId", "")):
        told = (
            "This resource has the tag SUBSETTED: it is a part that was read with _elements or _summary, and would "
            "replace the whole. Read it without these, or send a patch."
        )
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, told, expression=expression)
