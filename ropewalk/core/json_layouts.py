"""Comparing JSON by what it means for a declared type: sets and dicts have no order, and defaults may be left out.

A layout is plain data, so that a state machine can compare values without the code of their type.

Pure:       no I/O, clock or randomness.
Promise:    documents with the same canonical form differ only in order, aliases and defaults.
Checked by: tests/app/callables/test_equal_calls.py
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import chain, combinations, islice, permutations, product
from typing import Any, Final

import msgspec

from ropewalk.core.codec import checksum
from ropewalk.core.sealed_values import SEALED_START

SPELLINGS_MAX: Final = 6_000
SPELLINGS_BYTES_MAX: Final = 1_048_576
"""Bounds of a search for the spelling that has a stored checksum: all orders of a set of seven."""

PRIVATE: Final = "$"
"""The prefix of a top-level member that is not an argument, and doesn't count in a comparison."""

decode_exactly: Final = msgspec.json.Decoder(float_hook=msgspec.Raw).decode
"""Decode JSON, and keep all digits of its numbers."""

_SORTED: Final = msgspec.json.Encoder(order="sorted").encode


class LayoutNode(msgspec.Struct, frozen=True, omit_defaults=True):
    """One position in a document. Its numbers are indexes of other nodes, and 0 stands for any value.

    An object has `fields`, some with `defaults` as JSON, and other `values` unless it `is_closed`. An array has
    `items`. In one that `is_patch`, a null differs from a missing field.
    """

    fields: dict[str, int] = {}
    defaults: dict[str, bytes] = {}
    aliases: dict[str, str] = {}
    values: int = 0
    items: int = 0
    is_set: bool = False
    is_closed: bool = False
    is_decimal: bool = False
    is_patch: bool = False


Layout = Sequence[LayoutNode]
"""The nodes of a type. The first stands for any value, and the second is the root."""

ROOT: Final = 1


def canonical(json: bytes, layout: Layout) -> bytes:
    """Return an object of arguments with sorted members and sets, and without the defaults in its values."""

    def visit(data: Any, node: LayoutNode) -> Any:
        if type(data) is list:
            items = [visit(each, layout[node.items]) for each in data]
            return sorted(items, key=_SORTED) if node.is_set else items
        if type(data) is not dict:
            return data
        members = {}
        for given, value in data.items():
            alias = node.aliases.get(given)
            name = given if alias is None or alias in data else alias
            if node.is_patch or name not in node.defaults or node.defaults[name] != _SORTED(value):
                members[name] = visit(value, layout[node.fields.get(name, node.values)])
        return members

    data = _arguments(json)
    if any(node.is_set or node.defaults or node.aliases for node in layout):
        data = visit(data, layout[ROOT])
    # The space keeps it apart from all `spellings`, which fill in a patch's nulls as earlier releases did.
    return _SORTED(data) + b" " * any(node.is_patch for node in layout)


def are_equal(first: bytes, second: bytes, layout: Layout) -> bool:
    """Return True if two objects of arguments mean the same. Invalid ones are equal only byte for byte."""
    if first.startswith(SEALED_START) or second.startswith(SEALED_START):
        return digest_of(first, layout) == digest_of(second, layout)
    try:
        return first == second or canonical(first, layout) == canonical(second, layout)
    except ValueError, LookupError, AttributeError, RecursionError, msgspec.MsgspecError:
        return False


def digest_of(json: bytes, layout: Layout) -> str:
    """Return a checksum that equal objects of arguments share. A sealed one has that of its plain form."""
    with suppress(ValueError, LookupError, AttributeError, RecursionError, msgspec.MsgspecError):
        if json.startswith(SEALED_START):
            return str(msgspec.json.decode(json)["digest"])
        json = canonical(json, layout)
    return checksum(json).hex()


def spellings(json: bytes, layout: Layout) -> Iterator[bytes]:
    """Yield equal spellings of an object of arguments, the likeliest first, for a comparison with a checksum.

    They have or lack defaults, as earlier versions of the types would, and have sets and dicts in other orders.
    """
    data, limit = _arguments(json), max(3, min(SPELLINGS_MAX, SPELLINGS_BYTES_MAX // len(json)))
    optional: dict[tuple[int, str], None] = {}
    sizes: list[int] = []

    def spell(data: Any, at: int, omitted: Sequence[tuple[int, str]], orders: Iterator[Sequence[int]] | None) -> Any:
        node = layout[at]
        parts: list[Any]
        if type(data) is list:
            parts = [spell(each, node.items, omitted, orders) for each in data]
        elif type(data) is dict:
            parts = []
            for name in dict.fromkeys([*node.fields, *data]):
                default = node.defaults.get(name)
                if default is not None and (name not in data or _SORTED(data[name]) == default):
                    optional[at, name] = None
                    if (at, name) not in omitted:
                        parts.append((name, data.get(name, msgspec.Raw(default))))
                elif name in data:
                    parts.append((name, spell(data[name], node.fields.get(name, node.values), omitted, orders)))
        else:
            return data
        if len(parts) > 1 and (node.is_set if type(data) is list else not node.fields):
            if orders is None:
                sizes.append(len(parts))
            else:
                parts = [parts[each] for each in next(orders)]
        return type(data)(parts)

    spell(data, ROOT, (), None)
    # Parameters that a caller leaves out were never filled in.
    absent = [each for each in optional if each[0] == ROOT and each[1] not in data]
    fields = [each for each in optional if each not in absent]
    omissions = list(islice(chain(([*absent, *each] for each in _subsets(fields)), _subsets(absent)), limit))
    orders = list(islice(product(*(islice(permutations(range(size)), limit) for size in sizes)), limit))
    reordered = islice(product(omissions, orders[1:]), limit)
    for omitted, order in chain(product(omissions, orders[:1]), reordered):
        yield msgspec.json.encode(spell(data, ROOT, omitted, iter(order)))


def _subsets(fields: Sequence[tuple[int, str]]) -> Iterator[Sequence[tuple[int, str]]]:
    """Yield all subsets. New fields are usually the last ones of a class, or few."""
    yield ()
    yield from (fields[start:] for start in range(len(fields)))
    for size in range(1, len(fields)):
        yield from combinations(fields[::-1], size)


def _arguments(json: bytes) -> dict[str, Any]:
    return {name: value for name, value in decode_exactly(json).items() if not name.startswith(PRIVATE)}
