"""Versions of a resource, as stored in a site's state and log.

    "Patient/17"                       the current versions: one, or several that sites wrote concurrently
    "Patient/17/9999999998/4f1c09ab"   an earlier one; in key order, the newest comes first
    "denials/Patient/17/9"             what Consent/9 denies about that patient

The content is the resource as submitted, as JSON that begins with `resourceType`, `id` and `meta`. The server's own
members of `meta` are inserted on each read, so that no content is stored twice.

Promise:    a version id names the same version at all sites, forever. The result of `merged` does not depend on the
            order.
Checked by: tests/systems/clinical/test_versions.py
"""

import re
import zlib
from collections.abc import Iterable
from functools import lru_cache
from typing import Final

import msgspec

from ropewalk.core import checksum, utc

_MARK_DIGITS: Final = 8
_SET_DIGITS: Final = 24
_SET: Final = "c-"
"""The prefix of version ids that stand for several conflicting versions."""

_VERSION_ID: Final = re.compile(f"[0-9]+-[0-9a-f]{{{_MARK_DIGITS}}}|{_SET}[0-9a-f]{{{_SET_DIGITS}}}")
_NUMBER_MAX: Final = 10**10 - 1
_SLOT: Final = b'{"resourceType":"Slot"'


class Denial(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A consent's denial of an actor's access to a patient's records.

    It applies from `from_ms` up to, but excluding, `until_ms`, both in milliseconds since 1970.
    """

    actor: str
    from_ms: int = 0
    until_ms: int | None = None
    patient: str = ""


class ResourceVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One version of a resource. Empty `content` means that the resource was deleted.

    `site` identifies the log in which it was written. The members of `meta` begin at offset `start` in the content.
    `patients` are references to the patients that it is about.
    """

    number: int
    site: str
    time_ms: int
    content: bytes = b""
    start: int = 0
    patients: tuple[str, ...] = ()
    denials: tuple[Denial, ...] = ()

    @property
    def id(self) -> str:
        """The version's FHIR `versionId`."""
        return f"{self.number}-{self.site}"


Versions = tuple[ResourceVersion, ...]
"""A resource's current versions: none if it never existed, several if sites wrote concurrently."""


def merged(one: Versions, other: Versions) -> Versions:
    """Return the union of two sets of versions, newest first and deletions last."""
    return in_order({each.id: each for each in (*one, *other)}.values())


def in_order(versions: Iterable[ResourceVersion]) -> Versions:
    """Sort versions in the same order at every site: newest first, and deletions last."""
    return tuple(sorted(versions, key=lambda each: (each.content != b"", each.time_ms, each.id), reverse=True))


def is_conflict(versions: Versions) -> bool:
    """Return True if a person must decide between concurrent versions. The machine's rules depend on this.

    Equal versions need no decision, except for updates of a Slot: two sites that both made it busy booked it twice.
    """
    if len(versions) < 2:
        return False
    content, *others = {unpacked(each.content) for each in versions}
    return bool(others) or (content.startswith(_SLOT) and any(each.number > 1 for each in versions))


def version_id(versions: Versions) -> str:
    """Return the `versionId` of a single version, or a combined id for several."""
    if len(versions) == 1:
        return versions[0].id
    return f"{_SET}{checksum(' '.join(sorted(each.id for each in versions)).encode()).hex()[:_SET_DIGITS]}"


def is_version_id(text: str) -> bool:
    """Return True if a text has the format of a Ropewalk `versionId`."""
    return _VERSION_ID.fullmatch(text) is not None


def is_of_several(id_: str) -> bool:
    """Return True if a version id is the combined id of several conflicting versions."""
    return id_.startswith(_SET) and is_version_id(id_)


@lru_cache
def mark_of(log: str) -> str:
    """Return the short hash that identifies a site's log in version ids."""
    return checksum(log.encode()).hex()[:_MARK_DIGITS]


def earlier_key(key: str, version: ResourceVersion) -> str:
    """Return the history key under which a superseded version of the resource at `key` is stored."""
    return f"{earlier_behind(key)}{_NUMBER_MAX - version.number:010}/{version.site}"


def earlier_behind(key: str) -> str:
    """Return the key prefix of a resource's earlier versions."""
    return f"{key}/"


def key_of_version(key: str, id_: str) -> str:
    """Return the history key for a version id, or an empty string if the id is malformed."""
    number, _, site = id_.partition("-")
    if not (number.isascii() and number.isdigit() and len(number) <= len(str(_NUMBER_MAX))):
        return ""
    return earlier_key(key, ResourceVersion(int(number), site, 0))


@lru_cache
@lru_cache(maxsize=1_024)
def instant(time_ms: int) -> str:
    """Format a time as a FHIR instant. The changes and audit events of one log record have the same time."""
    return utc(time_ms * 1_000_000, timespec="milliseconds")


def text_of(versions: Versions) -> bytes:
    """Return the first of `versions`, which must have content, as JSON.

    Its `meta` gets the combined id and the latest time of all the versions.
    """
    first = versions[0]
    content, start = unpacked(first.content), first.start
    time_ms = first.time_ms if len(versions) == 1 else max(each.time_ms for each in versions)
    own = f'"versionId":"{version_id(versions)}","lastUpdated":"{instant(time_ms)}"'
    comma = b"" if content[start : start + 1] == b"}" else b","
    return b"".join((content[:start], own.encode(), comma, content[start:]))


# Compression of the resources in large transactions, so that they fit into one record.
#
# Each resource is compressed separately (zlib, RFC 1950), with a preset dictionary of common FHIR text. The
# dictionary must never change: compressed data refers to it by checksum. A second one could be added alongside it.

_LEVEL: Final = 6

_DICTIONARY: Final = (
    b'"extension":[{"url":"http://hl7.org/fhir/StructureDefinition/","valueString":"","valueDecimal":"text":{"status":'
    b'"generated","div":"<div xmlns=\\"http://www.w3.org/1999/xhtml\\"></div>"},"identifier":[{"use":"official","type":'
    b'{"coding":[{"system":"http://terminology.hl7.org/CodeSystem/v2-0203","code":"MR","display":"Medical Record '
    b'Number"}],"text":""},"value":"name":[{"family":"","given":["telecom":[{"system":"phone","value":"","use":"home"}],'
    b'"gender":"female","birthDate":"19"address":[{"line":["city":"","state":"","postalCode":"","country":"US"}],'
    b'"organization":{"reference":"Organization/","performer":[{"reference":"Practitioner/"provider":"location":'
    b'"priority":"category":[{"coding":[{"system":"http://terminology.hl7.org/CodeSystem/condition-category","code":'
    b'"encounter-diagnosis"}]}],"clinicalStatus":{"coding":[{"system":"http://terminology.hl7.org/CodeSystem/'
    b'condition-clinical","code":"active"}]},"verificationStatus":{"coding":[{"system":"http://terminology.hl7.org/'
    b'CodeSystem/condition-ver-status","code":"confirmed"}]},"onsetDateTime":"20"abatementDateTime":"recordedDate":"20'
    b'"class":{"system":"http://terminology.hl7.org/CodeSystem/v3-ActCode","code":"AMB"},"type":[{"coding":[{"system":'
    b'"http://snomed.info/sct","code":"185","display":"Encounter"}],"text":"Encounter"}],"serviceProvider":{"reference":'
    b'"participant":[{"individual":{"reference":"Practitioner/","display":"Dr. "}}],"period":{"start":"20","end":"20'
    b'"medicationCodeableConcept":{"coding":[{"system":"http://www.nlm.nih.gov/research/umls/rxnorm","code":"","display":'
    b'"intent":"order","authoredOn":"20"requester":{"reference":"dosageInstruction":[{"sequence":1,"asNeededBoolean":'
    b'false,"timing":{"repeat":{"frequency":1,"period":1,"periodUnit":"d"}}"doseAndRate":[{"type":{"coding":[{"system":'
    b'"http://terminology.hl7.org/CodeSystem/dose-rate-type","code":"ordered"}]},"doseQuantity":{"value":1}}]}]'
    b'"vaccineCode":{"coding":[{"system":"http://hl7.org/fhir/sid/cvx","code":"140"}]}"status":"completed","'
    b'performedPeriod":{"start":"20"use":"claim","insurance":[{"sequence":1,"focal":true,"coverage":{"display":"Medicare"'
    b'}}],"item":[{"sequence":1,"productOrService":{"coding":[{"net":{"value":129.16,"currency":"USD"},"total":{"value":'
    b'"adjudication":[{"category":{"coding":[{"system":"https://bluebutton.cms.gov/resources/codesystem/adjudication",'
    b'"code":"amount":{"value":0,"currency":"USD"}"diagnosis":[{"sequence":1,"diagnosisReference":{"reference":"Condition/'
    b'"component":[{"code":{"coding":[{"system":"http://loinc.org","code":"8480-6","display":"Systolic Blood '
    b'Pressure"}],"text":"Systolic Blood Pressure"},"valueQuantity":{"value":"unit":"mm[Hg]","system":"http://unitsofmeasure.org",'
    b'"code":"mm[Hg]"}}]"interpretation":"referenceRange":"result":[{"reference":"Observation/","display":"'
    b'{"resourceType":"Observation","id":"","meta":{"profile":["http://hl7.org/fhir/us/core/StructureDefinition/us-core-"]}'
    b',"status":"final","category":[{"coding":[{"system":"http://terminology.hl7.org/CodeSystem/observation-category",'
    b'"code":"vital-signs","display":"vital-signs"}]}],"code":{"coding":[{"system":"http://loinc.org","code":"","display":'
    b'""}],"text":""},"subject":{"reference":"Patient/"},"encounter":{"reference":"Encounter/"},"effectiveDateTime":"20'
    b'","issued":"20","valueQuantity":{"value":,"unit":"","system":"http://unitsofmeasure.org","code":""}}'
)


def packed(content: bytes) -> bytes:
    """Compress a resource's content."""
    state = zlib.compressobj(_LEVEL, zdict=_DICTIONARY)
    return state.compress(content) + state.flush()


def unpacked(content: bytes) -> bytes:
    """Decompress a resource's content. Uncompressed JSON, which begins with a brace, is returned as it is."""
    return content if content[:1] in (b"{", b"") else zlib.decompressobj(zdict=_DICTIONARY).decompress(content)
