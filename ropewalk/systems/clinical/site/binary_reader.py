"""Incremental parsing of a FHIR Binary resource in JSON, whose `data` may be larger than memory.

    {"resourceType": "Binary", "data": "JVBERi0x…", "contentType": "application/pdf"}
    └──────────────── head ────────────┘└ decoded ┘└─────────────── tail ────────────┘

Checked by: tests/systems/clinical/test_large_files.py
"""

import binascii
import re
from collections.abc import AsyncIterator
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.http import check_size
from ropewalk.systems.clinical.limits import RESOURCE_BYTES_MAX
from ropewalk.systems.clinical.site.outcomes import Refused, refused

_OBJECT: Final = re.compile(rb"(?:\xef\xbb\xbf)?\s*\{")
_TOKEN: Final = re.compile(rb'"(?:[^"\\]++|\\.)*+"?|[][{}]', re.DOTALL)
_TO_STRING: Final = re.compile(rb'\s*:\s*"')
_SPACE: Final = b" \t\r\n"
_ESCAPE_BYTES: Final = 6
"""The length of the longest escape sequence in a JSON string."""


def string_start(head: bytes, name: bytes) -> int | None:
    """Return the offset of the text of a top-level string member, in the beginning of a JSON object, or None."""
    if not _OBJECT.match(head):
        return None
    depth, wanted = 0, b'"%b"' % name
    for token in _TOKEN.finditer(head):
        text = token[0]
        depth += (text in (b"{", b"[")) - (text in (b"}", b"]"))
        if depth == 1 and text == wanted and (colon := _TO_STRING.match(head, token.end())):
            return colon.end()
    return None


async def decoded(pieces: AsyncIterator[bytes], tail: bytearray) -> AsyncIterator[bytes]:
    """Decode base64 up to the end of its JSON string, and append the rest of the body to `tail`.

    `tail` begins with the closing quote. Raises Refused if the string is not base64, or does not end.
    """
    escape, letters, is_padded = b"", b"", False
    async for piece in pieces:
        if tail:
            tail += piece
            check_size(len(tail), bytes_max=RESOURCE_BYTES_MAX, advice="Only the data of a Binary may be larger.")
            continue
        # Base64 has no quote and no backslash, so the first quote ends it, and each backslash begins an escape.
        text, quote, rest = (escape + piece).partition(b'"')
        tail += quote + rest
        cut = -1 if quote else text.rfind(b"\\", -_ESCAPE_BYTES)
        text, escape = (text, b"") if cut < 0 else (text[:cut], text[cut:])
        letters += _unescaped(text).translate(None, _SPACE)
        if is_padded and letters:
            raise _not_base64()
        whole = len(letters) - len(letters) % 4
        if whole:
            is_padded = letters[whole - 1] == ord("=")
            yield _bytes_of(letters[:whole])
            letters = letters[whole:]
    if not tail:
        raise refused(HTTPStatus.BAD_REQUEST, "This body is not whole: it ends within the data of the Binary.")
    if letters:
        raise _not_base64()


def _unescaped(text: bytes) -> bytes:
    try:
        return msgspec.json.decode(b'"%b"' % text, type=str).encode() if b"\\" in text else text
    except ValueError as error:
        raise _not_base64() from error


def _bytes_of(letters: bytes) -> bytes:
    try:
        return binascii.a2b_base64(letters, strict_mode=True)
    except binascii.Error as error:
        raise _not_base64() from error


def _not_base64() -> Refused:
    text = "This is not base64. Use A-Z, a-z, 0-9, + and / in groups of four, with = only at the end."
    return refused(HTTPStatus.UNPROCESSABLE_ENTITY, text, expression="Binary.data")
