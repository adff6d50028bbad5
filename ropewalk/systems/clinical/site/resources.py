"""Conversion of submitted resources into their stored form, and of stored versions back into resources.

Checked by: tests/systems/clinical/test_versions.py
"""

import re
from collections.abc import Callable, Iterator, Mapping
from datetime import date
from functools import lru_cache
from http import HTTPStatus
from typing import Final

from ropewalk.systems.clinical.fhir.codec import Resource, read, read_roughly, write
from ropewalk.systems.clinical.fhir.index_entries import DAY_MS, time_span
from ropewalk.systems.clinical.machine.messages import Change
from ropewalk.systems.clinical.machine.versions import Denial, Versions, instant, is_conflict, text_of, unpacked
from ropewalk.systems.clinical.site.links import relinked
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.unsupported import INSTRUCTIONS, unsupported_in

CONFLICT_SYSTEM: Final = "urn:ropewalk:conflict"
CONFLICT: Final = {
    "system": CONFLICT_SYSTEM,
    "code": "conflict",
    "display": "Sites have changed this independently",
}
"""The tag of a resource that several sites have changed concurrently. Only a copy of such a resource stores it."""

UNPACKED_FOR: Final = "urn:ropewalk:unpacked-for"
"""The extension in the `meta` of an unpacked document that names a local patient. The ids inside are foreign."""

_OWN: Final = frozenset(("resourceType", "id", "meta"))
_SERVERS: Final = frozenset(("versionId", "lastUpdated"))
PATIENT: Final = re.compile(rb'"reference":"(Patient/[A-Za-z0-9.-]{1,64})["/]')
"""The pattern of a reference to a local patient, in compact JSON."""

_EPOCH_MS: Final = (date(1970, 1, 1) - date(1, 1, 1)).days * DAY_MS


def change_of(
    resource: Resource,
    id_: str,
    *,
    seen: str = "",
    renamed: Mapping[str, str] | None = None,
    base: str = "",
    resolves: bool = True,
    is_registered: bool = False,
) -> Change:
    """Build the change that stores a valid resource under this id, rewriting links according to `renamed`.

    `base`, this server's URL, identifies the absolute references that are to its own patients. The tag
    `conflict` is stored, unless the change `resolves` it. Raises Refused for a consent that can't be enforced, and
    for an active subscription unless it `is_registered`.
    """
    type_ = resource["resourceType"]
    key = f"{type_}/{id_}"
    meta = {name: value for name, value in resource.get("meta", {}).items() if name not in _SERVERS}
    if resolves and "tag" in meta:
        meta["tag"] = [each for each in meta["tag"] if each.get("system") != CONFLICT_SYSTEM]
        if not meta["tag"]:
            del meta["tag"]
    others = write({name: value for name, value in resource.items() if name not in _OWN})
    if renamed:
        others = relinked(others, renamed)
    beginning = f'{{"resourceType":"{type_}","id":"{id_}","meta":{{'.encode()
    content = b"".join((beginning, write(meta)[1:], b"," if others != b"{}" else b"", others[1:]))
    told = _at(base).sub(b'"reference":"', content) if base and b'"reference":"http' in content else content
    patients = [each.decode() for each in dict.fromkeys(PATIENT.findall(told))]
    if type_ == "Bundle":
        # A document has the patient's own record in it.
        inside = [entry.get("resource", {}) for entry in resource.get("entry", [])]
        own = [f"Patient/{each['id']}" for each in inside if each.get("resourceType") == "Patient" and "id" in each]
        patients = [*dict.fromkeys((*own, *patients))]
        if stated := [each for each in meta.get("extension", ()) if each.get("url") == UNPACKED_FOR]:
            patients = [each.decode() for each in PATIENT.findall(write(stated))]
    if type_ == "Patient":
        patients = [key, *(each for each in patients if each != key)]
    if type_ in INSTRUCTIONS and not is_registered and (problems := unsupported_in(read_roughly(told))):
        raise Refused(HTTPStatus.UNPROCESSABLE_ENTITY, problems)
    denials = tuple(_denials_of(read_roughly(told))) if type_ == "Consent" else ()
    return Change(key, content, len(beginning), tuple(patients), denials, seen)


def resource_in(versions: Versions) -> Resource:
    """Return the first of `versions`, which must have content, as a resource.

    It is tagged as a conflict if the versions differ.
    """
    resource = read(text_of(versions))
    if is_conflict(versions):
        add_conflict_tag(resource)
    return resource


def add_conflict_tag(resource: Resource) -> None:
    """Tag a stored resource as undecided, unless it has the tag."""
    if not has_conflict_tag(resource):
        resource["meta"].setdefault("tag", []).append(CONFLICT)


def has_conflict_tag(resource: Resource) -> bool:
    """Return True if a valid resource is tagged as undecided."""
    return any(each.get("system") == CONFLICT_SYSTEM for each in resource.get("meta", {}).get("tag", ()))


def is_undecided(versions: Versions) -> bool:
    """Return True if a record has conflicting versions, or is a copy of a record that had them."""
    if is_conflict(versions):
        return True
    content = unpacked(versions[0].content)
    return CONFLICT_SYSTEM.encode() in content and has_conflict_tag(read_roughly(content))


def siblings_in(versions: Versions) -> list[Resource]:
    """Return each of a record's undeleted versions as `resource_in` would if it were the newest."""
    return [resource_in(versions[at:] + versions[:at]) for at, each in enumerate(versions) if each.content]


def matching_sibling(versions: Versions, matches: Callable[[Resource], bool]) -> Resource | None:
    """Return the newest of a record's versions that matches, or None.

    An older one has its own `versionId`, so an update that is based on it can't resolve the conflict unseen.
    """
    for version, resource in zip(versions, siblings_in(versions), strict=False):
        if matches(resource):
            if version is not versions[0]:
                resource["meta"] |= {"versionId": version.id, "lastUpdated": instant(version.time_ms)}
            return resource
    return None


def json_of(versions: Versions) -> bytes:
    """Return the result of `resource_in` as JSON."""
    return text_of(versions) if len(versions) == 1 else write(resource_in(versions))


def _denials_of(consent: Resource) -> Iterator[Denial]:
    """Yield the actors whom an active consent denies access, with the periods.

    This is all that machine version 1 knows of a consent, and sites that run 0.2.0 still enforce it.
    """
    patient = _without_version(consent.get("patient", {}).get("reference", ""))
    provisions = [consent.get("provision", {})] if consent.get("status") == "active" and patient else []
    while provisions:
        provision = provisions.pop()
        provisions += provision.get("provision", [])
        if provision.get("type") != "deny":
            continue
        period = provision.get("period", {})
        first, last = time_span(period.get("start", "")), time_span(period.get("end", ""))
        from_ms, until_ms = first[0] - _EPOCH_MS if first else 0, last[1] - _EPOCH_MS if last else None
        for actor in provision.get("actor", []):
            reference = _without_version(actor.get("reference", {}).get("reference", ""))
            yield Denial(reference, from_ms, until_ms, patient)


def first_ms(text: str) -> int | None:
    """Return the start of a date or time in milliseconds since 1970, or None if it is invalid."""
    span = time_span(text.replace(" ", "+"))
    return None if span is None else span[0] - _EPOCH_MS


def last_ms(text: str) -> int | None:
    """Return the last millisecond of a date or time, since 1970, or None if it is invalid."""
    span = time_span(text)
    return None if span is None else span[1] - 1 - _EPOCH_MS


def _without_version(reference: str) -> str:
    return reference.partition("/_history/")[0]


@lru_cache
def _at(base: str) -> re.Pattern[bytes]:
    """Return a pattern for absolute references to this server, with either scheme, since a proxy may change it."""
    return re.compile(rb'"reference":"https?://%b/' % re.escape(base.partition("://")[2]).encode())
