"""Composable validators for JSON values. Each raises `Wrong` for an invalid value, with the location and reason.

    POINT = Shape({"id": uri}, required=("id",))
    POINT({"id": 5})        Wrong: id: must be text

Checked by: tests/systems/logistics/shipments/epcis/test_documents.py
"""

import re
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any, Final

import msgspec

from ropewalk.errors import Rejected
from ropewalk.systems.logistics.shipments.epcis.timestamps import text_of, time_us
from ropewalk.systems.logistics.shipments.epcis.vocabulary import Vocabulary

Check = Callable[[Any], None]

_SHOWN_CHARS: Final = 60

_URI: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*:[^\s\x00-\x1f\x7f]+")
_OLD_CBV: Final = re.compile(r"urn:epcglobal:cbv|https?://ns\.gs1\.org/cbv/")
"""Namespaced spellings of CBV terms, which GS1's schema refuses: in JSON they have no namespace."""

_OLD_WEB_VOCABULARY: Final = re.compile(r"https?://(?:www\.)?gs1\.org/voc/")


class Wrong(Rejected):
    """A validation error. `path` locates the value, outermost step first."""

    def __init__(self, reason: str, *path: str | int) -> None:
        self.reason = reason
        self.path = path
        where = "".join([f"[{step}]" if isinstance(step, int) else f".{step}" for step in path]).lstrip(".")
        super().__init__(f"{where}: {reason}" if where else reason)

    def inside(self, step: str | int) -> Wrong:
        """Return this error with `step` prepended to its path."""
        return Wrong(self.reason, step, *self.path)


def shown(value: object) -> str:
    """Return a value's repr for an error message, truncated if it is long."""
    text = repr(value)
    return text if len(text) <= _SHOWN_CHARS else f"{text[:_SHOWN_CHARS]}…"


def text(value: object) -> None:
    """Accept text."""
    if not isinstance(value, str):
        raise Wrong("must be text")


def uri(value: object) -> None:
    """Accept a URI."""
    if not isinstance(value, str) or not _URI.fullmatch(value):
        raise Wrong(f"must be a URI, and is {shown(value)}")


def time(value: object) -> None:
    """Accept a time."""
    try:
        text_of(time_us(value if isinstance(value, str) else ""))
    except ValueError:
        raise Wrong(f"must be a time like 2026-03-02T09:30:00+01:00, and is {shown(value)}") from None


def number(value: object) -> None:
    """Accept a number."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise Wrong(f"must be a number, and is {shown(value)}")


def boolean(value: object) -> None:
    """Accept true and false."""
    if not isinstance(value, bool):
        raise Wrong(f"must be true or false, and is {shown(value)}")


def an_object(value: object) -> None:
    """Accept a JSON object."""
    if not isinstance(value, dict):
        raise Wrong("must be a JSON object")


def matching(pattern: str, example: str) -> Check:
    """Return a check for text that matches a pattern. Error messages show `example`."""
    compiled = re.compile(pattern, re.ASCII)

    def check(value: object) -> None:
        if not isinstance(value, str) or not compiled.fullmatch(value):
            raise Wrong(f"must be like {example}, and is {shown(value)}")

    return check


def one_of(*words: str) -> Check:
    """Return a check that accepts only these words."""

    def check(value: object) -> None:
        if value not in words:
            raise Wrong(f"must be {' or '.join(words)}, and is {shown(value)}")

    return check


def word_of(vocabulary: Vocabulary, *, has_others: bool = False) -> Check:
    """Return a check for a CBV term or a URI. With `has_others`, any bare identifier is valid too."""
    is_old = _OLD_CBV if vocabulary.begins.startswith("https://ref.") else _OLD_WEB_VOCABULARY

    def check(value: object) -> None:
        if not isinstance(value, str):
            raise Wrong("must be text")
        if value in vocabulary.words or (has_others and value.isidentifier()):
            return
        if not _URI.fullmatch(value):
            raise Wrong(f"{shown(value)} is no {vocabulary.name} of the CBV. Use one, or a URI.")
        if is_old.match(value):
            raise Wrong(f"{shown(value)} is a word of GS1, which has no namespace in JSON")

    return check


def either(*checks: Check) -> Check:
    """Return a check that passes if any of `checks` does. Otherwise the last one's error is raised."""

    def check(value: object) -> None:
        for each in checks[:-1]:
            try:
                return each(value)
            except Wrong:
                continue
        return checks[-1](value)

    return check


def list_of(item: Check, *, at_least: int = 0, is_set: bool = False) -> Check:
    """Return a check for a list of valid items. With `is_set`, duplicates are refused."""

    def check(value: object) -> None:
        if not isinstance(value, list):
            raise Wrong("must be a list")
        if len(value) < at_least:
            raise Wrong("must not be empty")
        for number, each in enumerate(value):
            try:
                item(each)
            except Wrong as wrong:
                raise wrong.inside(number) from None
        if is_set and len({msgspec.json.encode(each, order="sorted") for each in value}) < len(value):
            raise Wrong("must not have the same item twice")

    return check


class Others(Enum):
    """Which unknown fields an object may have."""

    NAMESPACED = "those with a namespace"
    NONE = "none"
    ANY = "any"


class Shape(msgspec.Struct, frozen=True):
    """A check for an object with known fields. Each of `rules` returns an error about the whole object, or None."""

    fields: Mapping[str, Check]
    required: Sequence[str] = ()
    others: Others = Others.NAMESPACED
    rules: Sequence[Callable[[Mapping[str, Any]], str | None]] = ()

    def __call__(self, value: object) -> None:
        """Raise Wrong unless `value` is an object that matches this shape."""
        an_object(value)
        given: Mapping[str, Any] = value  # type: ignore[assignment]
        for name in self.required:
            if name not in given:
                raise Wrong(f"lacks the field {name}")
        for name, each in given.items():
            check = self.fields.get(name)
            if check is None:
                self._check_other(name)
                continue
            try:
                check(each)
            except Wrong as wrong:
                raise wrong.inside(name) from None
        for rule in self.rules:
            if reason := rule(given):
                raise Wrong(reason)

    def _check_other(self, name: str) -> None:
        if self.others is Others.NONE:
            raise Wrong(f"can't have a field {shown(name)}")
        if self.others is Others.NAMESPACED and not _URI.fullmatch(name):
            raise Wrong(
                f"has no field {shown(name)}. A field of your own needs a namespace, like example:{name[:20]}."
            )
