"""Lossless conversion between FHIR JSON and plain dicts.

Promise:    `write(read(body))` has the same members in the same order, and every number keeps its original digits.
            Input that can't be preserved, or is ambiguous, is refused with its line and column: a duplicate member,
            an unpaired surrogate, or a number that no decimal can hold.
Checked by: tests/systems/clinical/fhir/test_codec.py
"""

import json
import re
from decimal import Decimal, InvalidOperation
from typing import Any, Final, Never

import msgspec

from ropewalk.systems.clinical.fhir.limits import BYTES_MAX, DEPTH_MAX

Resource = dict[str, Any]
"""A FHIR resource or other JSON object as a dict. Decimal numbers are `Decimal`."""


class Unreadable(ValueError):
    """A body that is not valid FHIR JSON.

    `line` and `column` count from 1, and columns count characters. Both are 0 if the whole body is at fault.
    """

    def __init__(self, text: str, line: int = 0, column: int = 0) -> None:
        super().__init__(f"{text} at line {line}, column {column}" if line else text)
        self.line = line
        self.column = column


def read(body: bytes, *, bytes_max: int = BYTES_MAX) -> Resource:
    """Parse the FHIR resource in a body. Raises Unreadable if it is not a valid JSON object."""
    found = read_value(body, bytes_max=bytes_max)
    if type(found) is not dict:
        raise Unreadable("A resource is a JSON object, but something else begins", 1, 1)
    return found


def read_value(body: bytes, *, bytes_max: int = BYTES_MAX) -> Any:
    """Parse any JSON value in a body. Raises Unreadable."""
    if len(body) > bytes_max:
        raise Unreadable(f"The body has {len(body):,} bytes; the limit is {bytes_max:,}")
    found = _quickly(body)
    if found is None:
        found = _exactly(body)
    if body.count(b"{") + body.count(b"[") > DEPTH_MAX and depth_of(found) > DEPTH_MAX:
        raise _first_fault(body.decode())
    return found


def read_roughly(content: bytes) -> Resource:
    """Parse a stored, already validated resource faster than `read`. Decimals may lose digits."""
    try:
        found: Resource = msgspec.json.decode(content)
    except msgspec.ValidationError:
        # It has a number that no float can hold, such as 1e400.
        return read(content)
    return found


def _quickly(body: bytes) -> Any:
    """Parse a body on the fast path. Return None if it may be malformed or have a duplicate member.

    A duplicate member is parsed only once, so the re-encoded body has fewer colons.
    """
    try:
        found = _QUICK_DECODER.decode(body)
        is_whole = body.count(b":") == _ENCODER.encode(found).count(b":") and b"\\u003" not in body
    except msgspec.MsgspecError, ValueError, InvalidOperation, RecursionError:
        return None
    return found if is_whole else None


def _exactly(body: bytes) -> Any:
    """Parse a body with all checks. Raises Unreadable with the location of the fault."""
    try:
        text = body.decode().removeprefix("\ufeff")
    except UnicodeDecodeError as error:
        before = body[: error.start].decode()
        raise Unreadable("This body is not UTF-8", *_place(before, len(before))) from error
    try:
        found = _DECODER.decode(text)
    except json.JSONDecodeError as error:
        raise Unreadable(f"Invalid JSON: {error.msg.removesuffix(' at')}", error.lineno, error.colno) from error
    except (ValueError, InvalidOperation, RecursionError) as error:
        raise _first_fault(text) from error
    if not _is_unicode(found):
        raise _first_fault(text)
    return found


def write(value: Any) -> bytes:
    """Return a resource, or a part of one, as compact JSON."""
    return _ENCODER.encode(value)


class _Written(Decimal):
    """A decimal that keeps its original spelling where Python would change it, as for 0.00000010 or 1.0e3."""

    __slots__ = ("text",)
    text: str


def _decimal(text: str) -> Decimal:
    number = Decimal(text)
    if str(number) == text:
        return number
    written = _Written(text)
    written.text = text
    return written


def _as_written(number: object) -> msgspec.Raw:
    if isinstance(number, _Written):
        return msgspec.Raw(number.text.encode())
    raise NotImplementedError(f"{type(number).__name__} is no type of JSON")


def _object(members: list[tuple[str, Any]]) -> Resource:
    found = dict(members)
    if len(found) != len(members):
        raise ValueError("a member appears twice")
    return found


def _no_number(name: str) -> Never:
    raise ValueError(f"{name} is no number in JSON")


_QUICK_DECODER: Final = msgspec.json.Decoder(float_hook=_decimal)
_DECODER: Final = json.JSONDecoder(object_pairs_hook=_object, parse_float=_decimal, parse_constant=_no_number)
_ENCODER: Final = msgspec.json.Encoder(decimal_format="number", enc_hook=_as_written)


def depth_of(value: Any) -> int:
    """Return the nesting depth of objects and arrays, without recursion."""
    level: list[Any] = [value] if type(value) is dict or type(value) is list else []
    depth = 0
    while level:
        depth += 1
        level = [
            inner
            for outer in level
            for inner in (outer.values() if type(outer) is dict else outer)
            if type(inner) is dict or type(inner) is list
        ]
    return depth


_TOKEN: Final = re.compile(
    r'(?P<text>"(?:[^"\\]|\\.)*")(?P<member>\s*:)?|(?P<open>[{\[])|(?P<close>[}\]])|(?P<word>[^\s{}\[\]",:]+)',
    re.DOTALL,
)


def _is_unicode(value: Any) -> bool:
    """Return whether all text in a value can be encoded, that is, has no unpaired surrogate."""
    try:
        _ENCODER.encode(value)
    except UnicodeEncodeError:
        return False
    return True


def _first_fault(text: str) -> Unreadable:
    """Find the first reason to refuse well-formed JSON, with its location. Slow, so only for refused bodies."""
    members: list[set[str]] = []
    for token in _TOKEN.finditer(text):
        fault = ""
        match token.lastgroup:
            case "open":
                members.append(set())
                if len(members) > DEPTH_MAX:
                    fault = f"Objects and arrays are nested more than {DEPTH_MAX} deep"
            case "close":
                members.pop()
            case "word":
                fault = _fault_of_word(token["word"])
            case _:
                string = json.loads(token["text"], strict=False)
                if not _is_unicode(string):
                    fault = "Half of a surrogate pair"
                elif token["member"]:
                    if string in members[-1]:
                        fault = f"The member {string!r} appears twice"
                    members[-1].add(string)
        if fault:
            return Unreadable(fault, *_place(text, token.start()))
    return Unreadable("Invalid JSON")


def _fault_of_word(word: str) -> str:
    if word in ("NaN", "Infinity", "-Infinity"):
        return f"{word} is no number in JSON"
    if word in ("true", "false", "null"):
        return ""
    try:
        Decimal(word) if set(word) & set(".eE") else int(word)
    except ValueError, InvalidOperation:
        return "This number is too large"
    return ""


def _place(text: str, at: int) -> tuple[int, int]:
    """Convert a character offset to a line and column."""
    return text.count("\n", 0, at) + 1, at - text.rfind("\n", 0, at)
