"""The origin of an imported record. Each import appends an extension to its `meta`, with these parts:

    record                    its URL at the source, or else its type and id there
    versionId, lastUpdated    those that it had there, if any
    checksum                  of the imported content, which shows whether this copy was edited since

Checked by: tests/systems/clinical/cli/test_import_sources.py, test_remote.py
"""

import re
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

import msgspec

from ropewalk.core import checksum
from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly, write
from ropewalk.systems.clinical.site.resources import first_ms

ORIGIN_URL: Final = "urn:ropewalk:origin"

_VERSION: Final = re.compile("([0-9]{1,18})(-[0-9a-f]{8})?")
"""The version ids that can be ordered: plain numbers, as most servers use, and Ropewalk's own."""


class Age(NamedTuple):
    """A resource version's time and number, where known, to tell which of two versions is newer."""

    time_ms: int | None = None
    number: int | None = None

    def is_before(self, other: Age) -> bool:
        """Return True if the other version is certain to be newer."""
        for own, others in zip(self, other, strict=True):
            if own is not None and others is not None and own != others:
                return own < others
        return False


class Origin(NamedTuple):
    """One source of a record. The import command sends only `record`, and the server adds the rest."""

    record: str
    versionId: str = ""
    lastUpdated: str = ""
    checksum: str = ""

    @property
    def key(self) -> str:
        """The record's Type/id at the source."""
        return "/".join(self.record.split("/")[-2:])

    @property
    def age(self) -> Age:
        """The record's age at the source."""
        version = _VERSION.fullmatch(self.versionId)
        return Age(first_ms(self.lastUpdated), int(version[1]) if version else None)


def origins_of(resource: Resource) -> list[Origin]:
    """Return the origins of a resource, which may be invalid, from its first source to its last."""
    parts = [
        {str(part.get("url")): str(part.get("valueString", "")) for part in _extensions(each)}
        for each in _extensions(resource.get("meta"))
        if each.get("url") == ORIGIN_URL
    ]
    return [Origin(*[each.get(name, "") for name in Origin._fields]) for each in parts]


def with_origins(resource: Resource, origins: Sequence[Origin]) -> Resource:
    """Return a resource with exactly these origins. An invalid `meta` is left for validation to report."""
    meta = resource.get("meta", {})
    if not isinstance(meta, dict) or _extensions(meta) != meta.get("extension", []):
        return resource
    extensions = [each for each in _extensions(meta) if each.get("url") != ORIGIN_URL]
    for origin in origins:
        parts = [{"url": name, "valueString": value} for name, value in origin._asdict().items() if value]
        extensions.append({"url": ORIGIN_URL, "extension": parts})
    return resource | {
        "meta": {name: each for name, each in (meta | {"extension": extensions}).items() if each != []}
    }


def is_older(origins: Sequence[Origin], others: Sequence[Origin]) -> bool:
    """Return True if a copy is older than another, at the first of their sources where they differ."""
    for own, other in zip(origins, others, strict=False):
        if own.age.is_before(other.age) or other.age.is_before(own.age):
            return own.age.is_before(other.age)
    return False


def last_imported(history: Sequence[Resource]) -> Resource | None:
    """Return the version that the last import stored, given the newest first. An edit may drop its origins."""
    origins = next(filter(None, map(origins_of, history)), None)
    return next((each for each in reversed(history) if origins_of(each) == origins), None)


def has_same_content(one: Resource, other: Resource) -> bool:
    """Compare two versions without their `meta`, and without a patient's links, which an import merges."""
    ignored = dict.fromkeys(("meta", "link") if one["resourceType"] == "Patient" else ("meta",))
    return one | ignored == other | ignored


def content_checksum(resource: Resource) -> str:
    """Return a checksum of a resource without its `meta`. A file's data is left out, since it may be in chunks."""
    content = {name: each for name, each in resource.items() if name not in ("meta", "data", "_data")}
    return checksum(msgspec.json.encode(read_roughly(write(content)), order="sorted", enc_hook=str)).hex()[:16]


def _extensions(element: Any) -> list[Resource]:
    listed = element.get("extension") if isinstance(element, dict) else None
    return [each for each in listed if isinstance(each, dict)] if isinstance(listed, list) else []
