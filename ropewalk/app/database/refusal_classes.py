"""A refusal as JSON, with the user's subclass of `Refuse` and its attributes, so that `except OutOfStock` matches.

    ["out_of_stock","No tea is left.",409→·→→·→→·…]

The blanks after the status are the bits of a `Subclass`, as spaces and tabs. Replies, results of jobs and journals
store this array, which decodes as three items. Without blanks, as up to release 0.10.0, it is a plain `Refuse`.
A refusal that may quote a secret shows only its code and status. Its `Subclass` has all of it, sealed.

Promise:    this form is stored. No code of the subclass runs when it is restored, and no module is imported.
Checked by: tests/app/node/serving/test_refusal_classes.py
"""

import sys
import traceback
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Final

import msgspec

from ropewalk.app.errors import Refuse

if TYPE_CHECKING:
    from ropewalk.app.database.rows.codec import RowCodec
    from ropewalk.app.database.rows.serialization.encodings import Encoded

ATTRIBUTES_BYTES_MAX: Final = 8_192
"""The size of the attributes that a refusal keeps. Their stored form is eight times as long."""

MISTAKES: Final = {
    "invalid_argument": 422,
    "invalid_id": 422,
    "invalid_key": 422,
    "invalid_limit": 422,
    "invalid_row": 422,
    "invalid_vector": 422,
    "key_reused": 422,
    "timeout": 422,
    "too_large": 413,
}
"""The codes and statuses with which Ropewalk refuses a mistake in an app's code."""

_BLANKS: Final = b" \t"
_TO_BLANKS: Final = bytes.maketrans(b"01", _BLANKS)
_TO_DIGITS: Final = bytes.maketrans(_BLANKS, b"01")

_UNDEFINED: Final = "_undefined_subclass"
"""The attribute in which a plain `Refuse` passes on a subclass that this process lacks."""

_SEALED: Final = "(sealed)"

_NOT_KEPT: Final = frozenset({"code", "detail", "status", "__notes__"})


class Subclass(msgspec.Struct, frozen=True, array_like=True):
    """The class of a refusal, and its attributes in the form of a row's `Any` fields."""

    module: str
    name: str
    attributes: dict[str, str] = {}


_OWN: Final = Subclass("", "")
"""Marks an app's plain refusal that has the code and the status of one of the `MISTAKES`."""


def refusal_json(error: Refuse, detail_chars_max: int | None = None) -> bytes:
    """Encode a refusal."""
    json = msgspec.json.encode((error.code, error.detail[:detail_chars_max], error.status))
    return with_subclass(json, subclass_of(error))


def refusal_from(json: bytes) -> Refuse:
    """Decode a refusal."""
    plain, subclass = split_subclass(opened_refusal(json))
    error = Refuse(*msgspec.json.decode(plain, type=tuple[str, str, int]))
    return error if subclass is None else _as_subclass(error, subclass)


def sealed_refusal(error: Refuse, sealed: bytes) -> Refuse:
    """Return the refusal to store in place of one whose JSON is `sealed`."""
    shown = Refuse(error.code, "Its text is encrypted.", error.status)
    vars(shown)[_UNDEFINED] = Subclass("", _SEALED, {"json": sealed.decode()})
    return shown


def opened_refusal(json: bytes, known: Sequence[Encoded] = ()) -> bytes:
    """Return a refusal's JSON in the clear, unless this code can't decode it."""
    if (subclass := split_subclass(json)[1]) is not None and subclass.name == _SEALED:
        from ropewalk.app.database.rows.serialization.data_keys import opened_json

        with suppress(ValueError):
            return opened_json(subclass.attributes["json"].encode(), known)
    return json


def with_subclass(plain: bytes, subclass: Subclass | None) -> bytes:
    """Add a subclass to a text that ends in the JSON of a plain refusal."""
    if subclass is None:
        return plain
    bits = f"{int.from_bytes(msgspec.json.encode(subclass)):b}".encode()
    return plain[:-1] + bits.translate(_TO_BLANKS) + b"]"


def split_subclass(json: bytes) -> tuple[bytes, Subclass | None]:
    """Return the arguments of `with_subclass` for its result."""
    items = json.rstrip()[:-1]
    plain = items.rstrip(_BLANKS)
    if not (blanks := items[len(plain) :]):
        return json, None
    encoded = int(blanks.translate(_TO_DIGITS), 2).to_bytes((len(blanks) + 7) // 8)
    return plain + b"]", msgspec.json.decode(encoded, type=Subclass)


def subclass_of(error: Refuse) -> Subclass | None:
    """Return a refusal's class with the attributes that can be stored, or None if it is plain."""
    cls = type(error)
    if cls.__module__.startswith("ropewalk.app."):
        if cls is Refuse and MISTAKES.get(error.code) == error.status and _is_raised_by_app(error):
            return _OWN
        undefined: Subclass | None = vars(error).get(_UNDEFINED)
        return undefined
    attributes, room = {}, ATTRIBUTES_BYTES_MAX
    for name, value in vars(error).items():
        if name not in _NOT_KEPT:
            # An attribute may hold anything, such as a connection. The refusal counts all the same.
            with suppress(Exception):
                if len(json := _codec().dump_stored(value)) + len(name) <= room:
                    attributes[name] = json.decode()
                    room -= len(json) + len(name)
    return Subclass(cls.__module__, cls.__qualname__, attributes)


def _is_raised_by_app(error: Refuse) -> bool:
    modules = [frame.f_globals.get("__name__", "") for frame, _ in traceback.walk_tb(error.__traceback__)]
    return bool(modules) and not modules[-1].startswith("ropewalk.")


def _as_subclass(plain: Refuse, subclass: Subclass) -> Refuse:
    """Return a plain refusal as an instance of its subclass, if this process has defined that."""
    if (cls := _defined_class(subclass)) is None:
        vars(plain)[_UNDEFINED] = subclass
        return plain
    # A class that is also an OSError has that one's layout.
    layout = OSError if issubclass(cls, OSError) else Exception
    error = layout.__new__(cls)
    BaseException.__init__(error, *plain.args)
    for name, json in subclass.attributes.items():
        # A deploy may have changed or removed the value's class.
        with suppress(Exception):
            vars(error)[name] = _codec().load(json.encode())
    vars(error).update(vars(plain))
    return error


def _defined_class(subclass: Subclass) -> type[Refuse] | None:
    """Return the class with a name in its module, or in the only module that has one: a script's may differ."""
    found: object = sys.modules.get(subclass.module)
    for name in subclass.name.split("."):
        found = getattr(found, name, None)
    if isinstance(found, type) and issubclass(found, Refuse):
        return found
    # Of the classes that a function has defined, the newest counts.
    namesakes = {cls.__module__: cls for cls in _subclasses(Refuse) if cls.__qualname__ == subclass.name}
    if len(namesakes) == 1:
        return namesakes.popitem()[1]
    return namesakes.get(subclass.module)


def _subclasses(base: type[Refuse]) -> Iterator[type[Refuse]]:
    for cls in base.__subclasses__():
        yield cls
        yield from _subclasses(cls)


@cache
def _codec() -> RowCodec:
    from ropewalk.app.database.rows.codec import RowCodec

    return RowCodec(Any)
