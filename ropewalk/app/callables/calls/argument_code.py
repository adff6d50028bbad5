"""The parser of one function's usual arguments, as generated code.

Promise:    its result is that of `Arguments.accept`. It returns None for anything invalid or unusual.
Checked by: tests/app/database/rows/test_prepared.py
"""

import re
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import msgspec
from msgspec import Raw

from ropewalk.app.database.limits import NESTING_MAX
from ropewalk.app.database.rows.arguments.codecs import INVALID, Codec
from ropewalk.app.database.rows.functions.generated_code import define
from ropewalk.app.database.rows.models.forms import check_limits

ArgumentParser = Callable[..., tuple[bytes, dict[str, Any]] | None]
"""A function of the JSON, and optionally of whether it is canonical already, as that of a forwarded call is."""

_SHORT_DECIMAL: Final = re.compile(rb'"?-?[\d.]{1,16}"?')
"""A Decimal that a float keeps exactly, and that is within the limits."""

_LONG_NUMBER: Final = re.compile(rb"[\d.]{17}")

_READ_IN_PLACE: Final = (str, int, bool, float)
"""Types whose decoder takes a part of the JSON without a copy."""

_PARSER: Final = """
def parse(json, is_canonical=False):
    if len(json) > 2 * NESTING_MAX and json.count(b"[") + json.count(b"{{") > NESTING_MAX:
        return None
    try:
        given, values = decode(json), {{}}
        {}
    except INVALID:
        return None
    return json if is_canonical else compact(encode(given), indent=-1), values
"""


def parser_of(codecs: Mapping[str, Codec], required: Collection[str]) -> ArgumentParser:
    """Return the parser for parameters without validators. It returns the canonical JSON, and the values."""
    names: dict[str, object] = {"is_short": _SHORT_DECIMAL.fullmatch, "has_long": _LONG_NUMBER.search}
    fields, lines = {}, []
    for number, (name, codec) in enumerate(codecs.items()):
        default: Any = msgspec.NODEFAULT if name in required else Raw()
        fields[name] = f"a{number}", Raw, msgspec.field(name=name, default=default)
        names[f"load_{number}"], raw = codec.load, f"given.a{number}"
        lines += [
            "if True:" if name in required else f"if {raw}:",
            f" values[{name!r}] = load_{number}({raw if codec.type in _READ_IN_PLACE else f'bytes({raw})'})",
        ]
        if codec.has_decimals:
            lines += [f" if not is_short({raw}):", f"  if has_long({raw}): return None", f"  check(values[{name!r}])"]
    by_name = [fields[name] for name in sorted(fields)]
    given = msgspec.defstruct("Given", by_name, kw_only=True, forbid_unknown_fields=True, omit_defaults=True)
    names |= {"decode": msgspec.json.Decoder(given).decode, "encode": msgspec.json.Encoder().encode}
    names |= {"compact": msgspec.json.format, "check": check_limits, "INVALID": INVALID, "NESTING_MAX": NESTING_MAX}
    return define(_PARSER.format("\n        ".join(lines)), names)
