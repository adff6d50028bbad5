"""Server-side masking of card numbers, secrets, and fields that a system marks as private.

Checked by: tests/console/test_masking.py
"""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Final

import msgspec

from ropewalk.coordination.private_fields import HIDDEN

_SECRET: Final = re.compile(
    r"(?:^|_)(?:pass(?:word|wd|phrase|code)?|secret|token|api_?key|private_?key|signing_?key|authorization|cookie"
    r"|credentials?|cvv2?|cvc2?|pin|pan|track_?[12]|card|card_?(?:no|number)|ssn)s?$"
)
_WORDS: Final = re.compile(r"(?<=[a-z0-9])(?=[A-Z])|[-.\s]+")
_CARD: Final = re.compile(r"(?<![0-9A-Za-z])(?:2[2-7]|[3-6][0-9])(?:[ -]?[0-9]){11,17}(?![0-9A-Za-z])")
"""Matches a card number: 13 to 19 digits (ISO/IEC 7812), beginning with 22 to 27 or 3 to 6, unlike a date."""

_COMPARED_CHARS: Final = 32
"""How much of a secret is looked for in a key, which may have been cut off."""

_LEVELS_MAX: Final = 32
TEXT_CHARS_MAX: Final = 4_000


def masked_data(value: object, private: Collection[str] = ()) -> object:
    """Convert a value to JSON types, and mask its secrets. Bytes are replaced by their length."""
    # As base64 they would pass for a harmless text.
    return masked(msgspec.to_builtins(value, builtin_types=(bytes,)), private)


def masked(value: object, private: Collection[str] = (), *, levels: int = _LEVELS_MAX) -> object:
    """Mask the secrets in a JSON value. `private` names additional fields to hide."""
    match value:
        case str():
            return masked_text(value[:TEXT_CHARS_MAX] + ("…" if len(value) > TEXT_CHARS_MAX else ""))
        case int() if (text := masked_text(str(value))) != str(value):
            return text
        case bytes():
            return f"{len(value)} bytes"
        case Mapping() | list() | tuple() if not levels:
            return "…"
        case Mapping():
            named = {_text_of(key): each for key, each in value.items()}
            return {name: _masked_field(name, each, private, levels - 1) for name, each in named.items()}
        case list() | tuple():
            return [masked(each, private, levels=levels - 1) for each in value]
        case _:
            return value


def masked_text(text: str) -> str:
    """Mask all but the last four digits of each card number in a text."""
    return _CARD.sub(_without_card, text)


def masked_key(key: str, arguments: object, private: Collection[str]) -> str:
    """Hide a call's key if it contains the value of a private or secret argument."""
    if key and any(each and each in key for each in _hidden_texts(arguments, private)):
        return HIDDEN
    return masked_text(key)


def without_cards(value: object) -> object:
    """Mask the card numbers in every string of a JSON value."""
    match value:
        case str():
            return masked_text(value)
        case Mapping():
            return {name: without_cards(each) for name, each in value.items()}
        case list() | tuple():
            return [without_cards(each) for each in value]
        case _:
            return value


def is_secret(name: str) -> bool:
    """Return True if a field of this name is never shown: `password`, `apiKey`, `card-number`."""
    return _SECRET.search(_WORDS.sub("_", name).lower()) is not None


def is_hidden(private: Collection[str], name: str) -> bool:
    """Return True if a field or argument of this name is private, or never shown."""
    return name in private or is_secret(name)


def _masked_field(name: str, value: object, private: Collection[str], levels: int) -> object:
    if value not in (None, "") and is_hidden(private, name):
        return HIDDEN
    if isinstance(value, int) and _is_id(name):
        return value
    return masked(value, private, levels=levels)


def _is_id(name: str) -> bool:
    """Return True for a field such as `id` or `orderId`. One random number in ten has a card's check digit."""
    return _WORDS.sub("_", name).lower().rpartition("_")[2] == "id"


def _hidden_texts(json: object, private: Collection[str]) -> Iterator[str]:
    """Yield the beginning of each text and number below a hidden field."""
    pending: list[tuple[object, bool]] = [(json, False)]
    while pending:
        value, is_hidden = pending.pop()
        if isinstance(value, dict):
            pending += [(each, is_hidden or name in private or is_secret(name)) for name, each in value.items()]
        elif isinstance(value, list):
            pending += [(each, is_hidden) for each in value]
        elif is_hidden and value is not None:
            yield str(value)[:_COMPARED_CHARS]


def _text_of(key: object) -> str:
    """Convert a map key to a string, as JSON requires. MessagePack allows keys of any type."""
    return key.decode(errors="backslashreplace") if isinstance(key, bytes) else str(key)


def _without_card(found: re.Match[str]) -> str:
    digits = [int(each) for each in found[0] if each.isdigit()]
    doubled = [sum(divmod(2 * each, 10)) for each in digits[-2::-2]]
    # The check digit of ISO/IEC 7812: other numbers of this length are shown.
    return found[0] if (sum(digits[-1::-2]) + sum(doubled)) % 10 else f"{HIDDEN} {found[0][-4:]}"
