"""Binary resources as files: uploaded and downloaded in their own media type, and stored as base64.

    PUT /fhir/Binary/scan    Content-Type: application/pdf    ──►    {"resourceType": "Binary", "contentType": …}
    GET /fhir/Binary/scan    Accept: application/pdf          ──►    the file

With FHIR's own media types, the body is the resource itself, as for every other type.

Checked by: tests/systems/clinical/test_binaries.py
"""

import re
from base64 import b64decode, b64encode
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core import VectorClock
from ropewalk.http import header
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.limits import RESOURCE_BYTES_MAX
from ropewalk.systems.clinical.site.outcomes import fhir_response

BINARY: Final = "Binary"
BINARY_KEY: Final = f"{BINARY}/"
FILE_BYTES_MAX: Final = RESOURCE_BYTES_MAX * 74 // 100
"""The maximum size of a file that is stored within its resource, as base64. A larger one is stored in chunks."""

_OF_RESOURCES: Final = re.compile("json|fhir|x-www-form-urlencoded")
"""The media types that mean a FHIR resource rather than a file, including curl's default type."""

_ANY: Final = "*/*"
_CONTEXT: Final = b"x-security-context"
_MEDIA_TYPE: Final = re.compile("[!-~][ -~]*")
_WITH_SCRIPTS: Final = re.compile("html|xml")
_NO_GUESSING: Final = (b"x-content-type-options", b"nosniff")
_NO_SCRIPTS: Final = (b"content-security-policy", b"sandbox")
"""A header that stops a stored page from running scripts as the user who opens it."""


def sends_file(http: HttpRequest) -> bool:
    """Return True if the body of a request is the content of a Binary."""
    given = header(http, b"content-type") or ""
    is_binary = http.method in ("POST", "PUT") and http.path_params.get("type") == BINARY
    return is_binary and given != "" and not _OF_RESOURCES.search(given.lower())


def wants_file(http: HttpRequest) -> bool:
    """Return True if the caller requests a Binary as a raw file, by accepting only non-FHIR types."""
    named = http.path_params
    if named.get("type") != BINARY or "id" not in named or http.method not in ("GET", "HEAD"):
        return False
    given = "" if b"_format" in http.scope["query_string"] else (header(http, b"accept") or "").lower()
    types = {each.partition(";")[0].strip() for each in given.split(",")} - {"", _ANY}
    return types != set() and not any(map(_OF_RESOURCES.search, types))


def binary_of(http: HttpRequest, content: bytes) -> Resource | None:
    """Wrap an uploaded file in a Binary resource. Return None if the body already is one."""
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        if msgspec.json.decode(content, type=_Typed).resourceType == BINARY:
            return None
    found: Resource = {"resourceType": BINARY}
    if "id" in http.path_params:
        found["id"] = http.path_params["id"]
    found["contentType"] = (header(http, b"content-type") or "").strip()
    if context := header(http, _CONTEXT):
        found["securityContext"] = {"reference": context}
    # An empty text is no base64 for FHIR.
    return found | ({"data": b64encode(content).decode()} if content else {})


class _Typed(msgspec.Struct):
    resourceType: str = ""


def file_response(binary: Resource, *, headers: Sequence[tuple[bytes, bytes]], token: VectorClock) -> Response:
    """Return a response with the content of a Binary."""
    # An extension may stand for the type, and say why there is none.
    type_, context = binary.get("contentType", ""), binary.get("securityContext", {}).get("reference", "")
    more = [_NO_GUESSING, *([_NO_SCRIPTS] if _WITH_SCRIPTS.search(type_.lower()) else ())]
    if _MEDIA_TYPE.fullmatch(context):
        more.append((_CONTEXT, context.encode()))
    told = type_ if _MEDIA_TYPE.fullmatch(type_) else "application/octet-stream"
    # It may have any white space in it.
    content = b64decode(binary.get("data", "").encode("ascii", "ignore"))
    return fhir_response(content, media_type=told, headers=[*headers, *more], token=token)
