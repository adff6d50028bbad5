"""Strict decoding of JSON request bodies, which refuses misspelt fields.

By default msgspec drops an unknown field, and uses the default of the intended one. That suits log records, which an
older or newer program may have written, but not a caller's request.

A body is UTF-8, as JSON requires. Trailing padding, and UTF-8 or UTF-16 with a byte-order mark, are accepted too.

A struct of an extensible format opts out with `allows_other_fields: ClassVar[bool] = True`.

Not given:  strictness for nested structs: give them `forbid_unknown_fields=True`, which also applies to old records.
Checked by: tests/http/test_json_bodies.py
"""

import json
from collections.abc import Callable, Sequence
from http import HTTPStatus
from types import GenericAlias, UnionType
from typing import Union, cast, get_args, get_origin

import msgspec

from ropewalk.http.problems import Problem, bad_request
from ropewalk.text.decoding import UnreadableText, decode


def body_decoder[T](kind: type[T]) -> Callable[[bytes], T]:
    """Return a body decoder for a type. It is strict for a struct, a union of structs, or a list of them.

    The decoder raises Problem: 400 if the body is not JSON, 422 if it does not match the type.
    """
    checked = strict(kind)
    decoder = msgspec.json.Decoder(kind)
    if checked is kind:
        return lambda body: _decoded(decoder, body)
    checker: msgspec.json.Decoder[object] = msgspec.json.Decoder(cast(type, checked))

    def read(body: bytes) -> T:
        # Only checked by the strict type, which is none that the service's own functions know.
        _decoded(checker, body)
        return _decoded(decoder, body)

    return read


def strict(kind: object) -> object:
    """Return a variant of a type that forbids unknown fields. Use it for validation only."""
    within = tuple(strict(each) for each in get_args(kind))
    if get_origin(kind) in (list, Sequence):
        return kind if within == get_args(kind) else GenericAlias(list, within)
    if get_origin(kind) in (Union, UnionType):
        return Union[within]  # noqa: UP007
    if not (isinstance(kind, type) and issubclass(kind, msgspec.Struct)):
        return kind
    config = kind.__struct_config__
    if config.forbid_unknown_fields or getattr(kind, "allows_other_fields", False):
        return kind
    return msgspec.defstruct(kind.__name__, (), bases=(kind,), tag=config.tag, forbid_unknown_fields=True)


def _decoded[T](decoder: msgspec.json.Decoder[T], body: bytes) -> T:
    try:
        return _decoded_as_saved(decoder, body)
    except msgspec.ValidationError as error:
        raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "invalid_body", f"Invalid body: {error}") from error
    except (ValueError, RecursionError) as error:
        # Besides its own errors: text that is not UTF-8, and what is nested too deep.
        raise bad_request(f"The body is not JSON: {_fault_of(body) or error}") from error


def _decoded_as_saved[T](decoder: msgspec.json.Decoder[T], body: bytes) -> T:
    try:
        return decoder.decode(body)
    except msgspec.ValidationError:
        raise
    except ValueError:
        # Most bodies are plain, so only one that can't be read is looked at again.
        return decoder.decode(decode(body))


def _fault_of(body: bytes) -> str:
    """Describe where a body stops being valid JSON, or return an empty string if `json` finds no fault."""
    if not body.strip():
        return "it is empty"
    try:
        json.loads(decode(body))
    except UnreadableText as error:
        return str(error)
    except json.JSONDecodeError as error:
        found = repr(error.doc[error.pos]) if error.pos < len(error.doc) else "the end"
        return f"{error.msg} on line {error.lineno}, column {error.colno}, and found {found}"
    except ValueError, RecursionError:
        return ""
    return ""
