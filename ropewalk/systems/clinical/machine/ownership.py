"""The resources that a caller who is limited to one patient may read and change.

A record is the patient's own if it refers to that patient and to no other. The Patient resource itself may link to
others. Resources of `SHARED` types that refer to no patient can be read, but not changed.

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Checked by: tests/systems/clinical/test_access.py
"""

import re
from collections.abc import Iterable
from typing import Any, Final

import msgspec

from ropewalk.systems.clinical.machine.consents import key_in
from ropewalk.systems.clinical.machine.versions import ResourceVersion, Versions, unpacked

SHARED: Final = frozenset((
    "ActivityDefinition", "CodeSystem", "ConceptMap", "Endpoint", "HealthcareService", "Location", "Medication",
    "MedicationKnowledge", "Organization", "OrganizationAffiliation", "PlanDefinition", "Practitioner",
    "PractitionerRole", "Questionnaire", "StructureDefinition", "Substance", "ValueSet",
))  # fmt: skip
"""Directories and definitions. A resource of another type may be about a patient whom it names only by identifier."""


_SOMEBODY_ELSE: Final = "somebody else"
_PATIENT_URL: Final = re.compile(rb'"reference":"[^"]+/(Patient/[A-Za-z0-9.-]{1,64})["/]')


class _Subjects(msgspec.Struct):
    """The elements in which FHIR R4's resources say whom they are about."""

    subject: Any = None
    patient: Any = None
    beneficiary: Any = None
    individual: Any = None
    for_: Any = msgspec.field(name="for", default=None)


_SUBJECTS: Final = msgspec.json.Decoder(_Subjects, float_hook=str)


def other_people(key: str, versions: Versions) -> tuple[str, ...]:
    """Return a placeholder for `about` if a record also concerns somebody whom no local reference names.

    That is a patient at another URL, or a subject that is a group, contained, or known only by name or identifier.
    """
    is_shared = not key.startswith(("Patient/", "Binary/")) and any(map(_names_others, versions))
    return (_SOMEBODY_ELSE,) if is_shared else ()


def _names_others(version: ResourceVersion) -> bool:
    if not (version.content and version.patients):
        return False
    content = unpacked(version.content)
    people = [each.decode() for each in _PATIENT_URL.findall(content)]
    for element in msgspec.structs.astuple(_SUBJECTS.decode(content)):
        references = element if isinstance(element, list) else [element]
        people += [key_in(str(each.get("reference"))) for each in references if isinstance(each, dict)]
    return any(each.partition("/")[0] in ("", "Patient", "Group") and each not in version.patients for each in people)


def record_key(key: str) -> str:
    """Return the Type/id in the key of a resource, or of one of its earlier versions."""
    return "/".join(key.split("/")[:2])


def is_own(key: str, about: Iterable[str], patient: str) -> bool:
    """Return True if the resource at `key`, which refers to the patients `about`, is the record of `patient`."""
    return record_key(key) == patient if key.startswith("Patient/") else {*about} == {patient}


def is_visible(key: str, about: Iterable[str], patient: str) -> bool:
    """Return True if a resource is the patient's own, or shared."""
    patients = {*about}
    return is_own(key, patients, patient) or (not patients and key.partition("/")[0] in SHARED)
