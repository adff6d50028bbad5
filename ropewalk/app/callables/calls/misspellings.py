"""Unknown fields in a caller's arguments whose names resemble those of omitted fields.

A call with a sure slip is refused, unless the class says that it ignores unknown fields. A merely similar
name gives a suggestion, if the call is invalid anyway.

Checked by: tests/app/node/serving/test_routes.py
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from difflib import get_close_matches
from typing import Any, Final

from ropewalk.core.json_layouts import ROOT, Layout

_ALIKE: Final = 0.8
_NAME_CHARS_MAX: Final = 64
_COMPARISONS_MAX: Final = 256
"""Comparing names is slow, so a call pays for no more than these."""


def misspelt_fields(
    data: Any, layout: Layout, match: Callable[[str, Sequence[str]], list[str]], ignoring: Collection[int] = ()
) -> Iterator[tuple[dict[str, Any], str, str]]:
    """Yield the object and the name of each suspect, and the omitted field that `match` finds for it.

    The nodes whose numbers are in `ignoring` have no suspects of their own.
    """
    pending, compared = [(data, ROOT)], set[tuple[str, tuple[str, ...]]]()
    while pending:
        data, number = pending.pop()
        node = layout[number]
        if type(data) is list and node.items:
            pending += [(each, node.items) for each in data]
        elif type(data) is dict:
            names: dict[str, str] = {node.aliases.get(given) or given: given for given in data}
            for name, given in names.items():
                if inner := node.fields.get(name, node.values):
                    pending.append((data[given], inner))
                elif name not in node.fields and number not in ignoring and len(name) <= _NAME_CHARS_MAX:
                    omitted = tuple([each for each in node.defaults if each not in names])
                    if len(compared) == _COMPARISONS_MAX:
                        return
                    if omitted and (name, omitted) not in compared:
                        compared.add((name, omitted))
                        yield from ((data, given, each) for each in match(name, omitted))


def ignores_extras(cls: object) -> bool:
    """Return True for a class that says `extra="ignore"`, and doesn't merely have that as its library's default."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", None) or {}
    return config.get("extra") == "ignore"


def slip_for(name: str, fields: Sequence[str]) -> list[str]:
    """Return a field that differs from a name only in case, or by one inserted, dropped or swapped letter."""
    return [each for each in fields if _is_slip(name.lower(), each.lower())][:1]


def _is_slip(one: str, other: str) -> bool:
    short, long = sorted((one, other), key=len)
    at = next((at for at, each in enumerate(short) if each != long[at]), len(short))
    if len(short) == len(long):
        pair = long[at : at + 2]
        return not pair or (pair.isalpha() and short[at:] == pair[::-1] + long[at + 2 :])
    # `phone2` and `tags` may well be other fields than `phone` and `tag`.
    return short[at:] == long[at + 1 :] and not long[at].isdigit() and long[at:] != "s"


def resembling(name: str, fields: Sequence[str]) -> list[str]:
    """Return the nearest field, if any. A short name needs no similarity if only its case or order differs."""
    letters = sorted(name.lower())
    same = [each for each in fields if sorted(each.lower()) == letters]
    return same[:1] or get_close_matches(name, fields, 1, _ALIKE)
