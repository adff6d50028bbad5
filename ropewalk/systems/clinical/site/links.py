"""The links in a resource's JSON, and their replacement when the entries of a bundle get their ids.

A link is a reference, an element of type url or uri such as an attachment's, or an `href` or `src` in the narrative.
The JSON is searched as text, which is several times faster than walking the parsed resource.

Checked by: tests/systems/clinical/test_links.py
"""

import re
from collections import ChainMap
from collections.abc import Mapping
from functools import cache
from typing import Final

import msgspec

from ropewalk.systems.clinical.fhir.definitions import elements_of

_STRING: Final = rb'((?:[^"\\]|\\.)*)'
_REFERENCE: Final = re.compile(rb'("reference"\s*:\s*")' + _STRING)
_URL: Final = re.compile(rb'("(?:ur[il]|[A-Za-z]+Ur[il]|valueUuid)"\s*:\s*")' + _STRING)
_IN_NARRATIVE: Final = re.compile(rb"""((?:href|src)=(?:\\"|'))((?:[^"'\\]|\\/)*)""")
_ABSOLUTE: Final = re.compile(r"(https?://.+/)([A-Z][A-Za-z]+/[A-Za-z0-9.-]{1,64})")


class BundleLinks:
    """The keys that the entries of a bundle get, by their `fullUrl`.

    Relative links are resolved against the entry's own server: in http://there/fhir/Observation/4, Patient/17 is
    http://there/fhir/Patient/17.
    """

    def __init__(self) -> None:
        self._keys: dict[str, str] = {}
        self._relative: dict[str, dict[str, str]] = {}

    def add(self, url: str, key: str) -> None:
        """Record that links to `url` lead to the resource at `key`."""
        self._keys[url] = key
        if found := _ABSOLUTE.fullmatch(url):
            self._relative.setdefault(found[1], {})[found[2]] = key

    def seen_from(self, full_url: str) -> Mapping[str, str]:
        """Return the mapping from the links of the entry with this `fullUrl` to their new targets."""
        found = _ABSOLUTE.fullmatch(full_url) if self._relative else None
        return ChainMap(self._relative[found[1]], self._keys) if found and found[1] in self._relative else self._keys


def references_of(content: bytes) -> list[str]:
    """Return the references in JSON, each once."""
    return [*dict.fromkeys([_text(link) for _, link in _REFERENCE.findall(content)])]


def urls_of(content: bytes) -> list[str]:
    """Return the links in JSON that are not references, each once and without its fragment."""
    links = [link for pattern in _url_patterns(content) for _, link in pattern.findall(content)]
    return [*dict.fromkeys([_text(link).partition("#")[0] for link in links])]


def is_conditional(reference: str) -> bool:
    """Return True if a reference is a search, as in Practitioner?identifier=17."""
    type_, mark, _ = reference.partition("?")
    return mark != "" and ":" not in type_


def relinked(content: bytes, renamed: Mapping[str, str]) -> bytes:
    """Return JSON with its links replaced according to `renamed`."""

    def replace(found: re.Match[bytes], *, is_reference: bool) -> bytes:
        link = _text(found[2])
        key, fragment = renamed.get(link), ""
        if key is None and ("#" in link or "/_history/" in link):
            url, mark, rest = link.partition("#")
            plain = url.partition("/_history/")[0]
            # The new resource has no such version.
            key, fragment = renamed.get(plain) if renamed.get(plain) != plain else None, mark + rest
        if not key or (not is_reference and _is_canonical(found[1], link, key)):
            return found[0]
        return found[1] + msgspec.json.encode(key + fragment)[1:-1]

    content = _REFERENCE.sub(lambda found: replace(found, is_reference=True), content)
    for pattern in _url_patterns(content):
        content = pattern.sub(lambda found: replace(found, is_reference=False), content)
    return content


def _url_patterns(content: bytes) -> list[re.Pattern[bytes]]:
    """Return the patterns that may match. Most resources need none, and finding that out is cheap."""
    patterns = [_URL] if b'rl"' in content or b'ri"' in content or b'Uuid"' in content else []
    return [*patterns, _IN_NARRATIVE] if b"href=" in content or b"src=" in content else patterns


def _is_canonical(member: bytes, link: str, key: str) -> bool:
    """Return True if a link is the canonical URL of a definition, such as a ValueSet, which never changes."""
    return _has_canonical_url(key.partition("/")[0]) and (member.startswith(b'"url"') or link.startswith("http"))


@cache
def _has_canonical_url(type_: str) -> bool:
    return {"url", "publisher"} <= {each.name for each in elements_of(type_)}


def _text(encoded: bytes) -> str:
    """Decode the content of a JSON string literal. An invalid one is left for validation to report."""
    if b"\\" in encoded:
        try:
            return str(msgspec.json.decode(b'"%b"' % encoded))
        except ValueError:
            pass
    return encoded.decode(errors="replace")
