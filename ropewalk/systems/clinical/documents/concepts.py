"""What a record is about, such as its test or its drug, and whether two such concepts are the same.

Checked by: tests/systems/clinical/test_unpack_missing.py
"""

from typing import Final

from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.index_entries import caseless

_SUBJECT_MATTER: Final = ("code", "medicationCodeableConcept", "vaccineCode")


def concept_of(resource: Resource) -> Resource:
    """Return the CodeableConcept that says what a record is about, or an empty one."""
    return next((resource[name] for name in _SUBJECT_MATTER if isinstance(resource.get(name), dict)), {})


def is_same_concept(one: Resource, other: Resource) -> bool:
    """Return True if two CodeableConcepts agree in each system that both use, or else in their text."""
    own, others = _codes(one), _codes(other)
    if systems := own.keys() & others.keys():
        return all(own[each] <= others[each] or others[each] <= own[each] for each in systems)
    return one == other or "" != caseless(label_of(one)) == caseless(label_of(other))


def label_of(concept: Resource) -> str:
    """Return a CodeableConcept's text, or else a display or a code."""
    labels = (each[name] for name in ("display", "code") for each in concept.get("coding", ()) if name in each)
    return str(concept.get("text") or next(labels, ""))


def codes_in(concept: Resource) -> set[str]:
    """Return a CodeableConcept's codes, of any system."""
    return set[str]().union(*_codes(concept).values())


def _codes(concept: Resource) -> dict[str, set[str]]:
    codes: dict[str, set[str]] = {}
    for each in concept.get("coding", ()):
        if "code" in each:
            codes.setdefault(each.get("system", ""), set()).add(each["code"])
    return codes
