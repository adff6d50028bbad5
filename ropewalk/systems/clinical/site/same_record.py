"""Whether two resources with one id are versions of one record, and not the records of two sources.

Either may be invalid, since an import compares them before it sends them.

Checked by: tests/systems/clinical/cli/test_import_sources.py
"""

import re
from typing import Final

from ropewalk.systems.clinical.fhir.codec import Resource, write
from ropewalk.systems.clinical.site.links import is_conditional
from ropewalk.systems.clinical.site.origins import origins_of
from ropewalk.systems.clinical.site.resources import PATIENT

_UUID: Final = re.compile(r"[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}", re.IGNORECASE)
"""A part of an id that no two sources share."""

_LASTING: Final = (
    "url", "name", "birthDate", "code", "medicationCodeableConcept", "medicationReference", "vaccineCode",
    "effectiveDateTime", "effectiveInstant", "occurrenceDateTime", "performedDateTime", "recordedDate", "authoredOn",
    "dateTime", "created", "start", "period.start", "effectivePeriod.start", "performedPeriod.start",
)  # fmt: skip
"""The elements that say what a record is about, and when. An update rarely changes them."""


def has_same_origin(one: Resource, other: Resource) -> bool:
    """Return True if both were imported from one URL."""
    urls = [{it.record for it in origins_of(each)[-1:] if "://" in it.record} for each in (one, other)]
    return not urls[0].isdisjoint(urls[1])


def has_uuid(id_: str) -> bool:
    """Return True if no two sources can share an id."""
    return _UUID.search(id_) is not None


def is_equal(one: Resource, other: Resource) -> bool:
    """Return True if two resources differ at most in what servers and imports add to `meta`."""
    return one | {"meta": _source(one)} == other | {"meta": _source(other)}


def contradicts(one: Resource, other: Resource) -> bool:
    """Return True if two resources have other identifiers, patients or sources, or are two people."""
    if all(one.get(each) and other.get(each) and one[each] != other[each] for each in ("name", "birthDate")):
        return True
    pairs = [(marks(one), marks(other)) for marks in (_identifiers, _patients, _source)]
    return any(own and others and own.isdisjoint(others) for own, others in pairs)


def shows_one_record(one: Resource, other: Resource) -> bool:
    """Return True if more than an id that two sources may use says that `one` is a version of the `other`."""
    if has_uuid(str(one.get("id"))) or has_same_origin(one, other):
        return True
    if _is_equal_once_linked(one | {"meta": None}, other | {"meta": None}):
        return True
    if _identifiers(one) & _identifiers(other) or _source(one) & _source(other):
        return True
    own, others = _lasting(one), _lasting(other)
    shared = own.keys() & others.keys()
    return bool(shared) and all(own[each] == others[each] for each in shared)


def common_patient(one: Resource, other: Resource) -> str:
    """Return the key of the only patient whom both resources are about, or an empty string."""
    patients = _patients(one)
    return patients.pop() if len(patients) == 1 and patients == _patients(other) else ""


def _is_equal_once_linked(sent: object, stored: object, name: str = "") -> bool:
    """Return True if two elements differ only in the URNs and searches that an import has replaced by links."""
    if isinstance(sent, dict) and isinstance(stored, dict):
        return sent.keys() == stored.keys() and all(_is_equal_once_linked(sent[it], stored[it], it) for it in sent)
    if isinstance(sent, list) and isinstance(stored, list):
        return len(sent) == len(stored) and all(map(_is_equal_once_linked, sent, stored))
    is_link = name == "reference" and isinstance(sent, str) and (sent.startswith("urn:") or is_conditional(sent))
    return is_link or sent == stored


def _identifiers(resource: Resource) -> set[str]:
    given = resource.get("identifier")
    identifiers = [each for each in (given if isinstance(given, list) else [given]) if isinstance(each, dict)]
    return {f"{each.get('system')}|{each.get('value')}" for each in identifiers}


def _patients(resource: Resource) -> set[str]:
    subjects = write([resource.get(each) for each in ("subject", "patient", "beneficiary")])
    return {each.decode() for each in PATIENT.findall(subjects)}


def _source(resource: Resource) -> set[str]:
    meta = resource.get("meta")
    # HAPI FHIR appends the id of each request as a fragment.
    return {str(meta.get("source", "")).partition("#")[0]} - {""} if isinstance(meta, dict) else set()


def _lasting(resource: Resource) -> dict[str, object]:
    values = {}
    for path in _LASTING:
        name, _, part = path.partition(".")
        value = resource.get(name)
        if value := value.get(part) if part and isinstance(value, dict) else value:
            values[path] = value
    return values
