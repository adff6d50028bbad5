"""A document as its source's list of a patient's medications, allergies and problems at one time.

The source is the Composition's custodian and the organizations of its authors. Without those, it is the authors.

Checked by: tests/systems/clinical/test_unpack_missing.py
"""

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from itertools import product
from typing import Any, Final, NamedTuple

from ropewalk.systems.clinical.documents.concepts import codes_in, concept_of, is_same_concept
from ropewalk.systems.clinical.documents.documents import DocumentBundle, identifiers_in
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.index_entries import caseless
from ropewalk.systems.clinical.site.origins import content_checksum

LISTS: Final = {
    "MedicationStatement": ("10160-0", "no-medication-info"),
    "MedicationRequest": ("10160-0", "no-medication-info"),
    "AllergyIntolerance": ("48765-2", "no-allergy-info"),
    "Condition": ("11450-4", "no-problem-info"),
}
"""The types that a summary lists, with the LOINC code of their section and the IPS code for "no information"."""

IN_ERROR: Final = "entered-in-error"

_FULL_SUMMARIES: Final = frozenset(("60591-5", "34133-9"))
"""The LOINC codes of the documents that list everything: a patient summary (IPS), and a care summary (CCD)."""

_NO_INFORMATION: Final = "1287211007"
"""SNOMED CT's code for "no information available", which later versions of the IPS use in any list."""

_ORGANIZATION: Final = "Organization"
_ACTS_FOR: Final = {"PractitionerRole": "organization", "Device": "owner"}


class Relation(Enum):
    """Whether two documents are of one series: of the same type, and from the same source."""

    SAME = auto()
    UNKNOWN = auto()
    OTHER = auto()


class _Party(NamedTuple):
    """A custodian or an author. `names` are its URL and, for an organization, its name."""

    identifiers: frozenset[tuple[str, str]]
    names: frozenset[str]

    def is_same(self, other: _Party) -> bool:
        # Some sources make up a UUID for each document.
        own, others = ({system for system, it in each.identifiers if "urn:uuid:" not in it} for each in (self, other))
        return bool(self.identifiers & other.identifiers or (not own & others and self.names & other.names))


class Summary:
    """The facts of a document that decide whether another one has outdated it. It doesn't keep the document."""

    def __init__(self, document: DocumentBundle) -> None:
        composition = document.resources[0]
        self.key = document.key
        self.time = document.time
        self.age = document.age
        self.status: str = composition.get("status", "")
        self._type: Resource = composition.get("type", {})
        self.is_full = not _FULL_SUMMARIES.isdisjoint(codes_in(self._type))
        authors = [each for author in composition.get("author", ()) for each in _parties(document, 0, author)]
        self._custodians = [party for _, party in _parties(document, 0, composition.get("custodian", {}))]
        self._organizations = [party for type_, party in authors if type_ == _ORGANIZATION]
        self._authors = [party for _, party in authors]
        entries = {number: each for number, each in document.resources.items() if each["resourceType"] in LISTS}
        self.identifiers = {(it["resourceType"], each) for it in entries.values() for each in identifiers_in(it)}
        """The identifiers of the listed entries, each after its type."""
        linked: dict[int, str] = {}
        self.checksums = {document.new_key(at): _checksum(document, at, linked, follows=True) for at in entries}
        """A checksum of each listed entry without the document's ids, by the key that it gets as a new record."""
        self.unstated = {each for each in LISTS if _is_unstated(each, composition, [*entries.values()])}
        """The types about which the document says that it has no information."""

    def relation(self, other: Summary) -> Relation:
        """Return whether the other document is of this one's series."""
        if not is_same_concept(self._type, other._type):
            return Relation.OTHER
        pairs = [(self._custodians, other._custodians), (self._organizations, other._organizations)]
        compared = [(own, others) for own, others in pairs if own and others]
        own, others = (each._custodians + each._organizations for each in (self, other))
        if own and others:
            is_same = all(_have_one_in_common(*each) for each in compared or [(own, others)])
            return Relation.SAME if is_same else Relation.OTHER
        # Two doctors may work at one clinic.
        return Relation.SAME if _have_one_in_common(self._authors, other._authors) else Relation.UNKNOWN


def _have_one_in_common(own: Sequence[_Party], others: Sequence[_Party]) -> bool:
    return any(one.is_same(other) for one, other in product(own, others))


def _parties(document: DocumentBundle, holder: int, reference: Resource) -> Iterator[tuple[str, _Party]]:
    """Yield the type and party that a Reference in the entry `holder` names, and the organization it acts for."""
    number = document.linked(holder, reference)
    target = {} if number is None else document.resources.get(number, {})
    link = reference.get("reference", "")
    # A reference with nothing but a display is taken for an organization's name.
    type_ = target.get("resourceType") or reference.get("type") or link.rpartition("/")[0].rpartition("/")[2]
    type_ = type_ or _ORGANIZATION
    names = {link} if link.startswith("http") else set()
    if type_ == _ORGANIZATION and (name := target.get("name") or reference.get("display")):
        names.add(caseless(name))
    identifiers = frozenset((*identifiers_in(target), *identifiers_in(reference)))
    if identifiers or names:
        yield type_, _Party(identifiers, frozenset(names))
    if number is not None and holder == 0 and type_ in _ACTS_FOR:
        yield from _parties(document, number, target.get(_ACTS_FOR[type_], {}))


def _checksum(document: DocumentBundle, number: int, linked: dict[int, str], *, follows: bool) -> str:
    """Return an entry's checksum. If it `follows` links, their targets' content counts. `linked` caches those."""

    def without_ids(element: Any) -> Any:
        if isinstance(element, list):
            return [*map(without_ids, element)]
        if not isinstance(element, dict):
            return element
        content = {name: without_ids(each) for name, each in element.items()}
        target = document.linked(number, element)
        if target is None or target not in document.resources:
            return content
        type_ = document.resources[target]["resourceType"]
        if not follows or type_ == "Patient":
            return content | {"reference": type_}
        if target not in linked:
            linked[target] = _checksum(document, target, linked, follows=False)
        return content | {"reference": linked[target]}

    return content_checksum(without_ids(document.resources[number] | {"id": ""}))


def _is_unstated(type_: str, composition: Resource, entries: Sequence[Resource]) -> bool:
    """Return True if a list is marked as unknown, or is empty or left out without the reason "nil known"."""
    section_code, no_information = LISTS[type_]
    listed = [each for each in entries if LISTS[each["resourceType"]][0] == section_code]
    if any({no_information, _NO_INFORMATION} & codes_in(concept_of(each)) for each in listed):
        return True
    all_sections = [*_sections_in(composition)]
    sections = [each for each in all_sections if section_code in codes_in(each.get("code", {}))]
    if not sections and any(codes_in(each.get("code", {})) for each in all_sections):
        # A visit's diagnosis or an order in the plan of care is no list of all problems or drugs.
        return True
    empty = [each for each in sections if "entry" not in each and "section" not in each]
    if empty:
        return any("nilknown" not in codes_in(each.get("emptyReason", {})) for each in empty)
    return bool(all_sections) and not listed


def _sections_in(element: Resource) -> Iterator[Resource]:
    for section in element.get("section", ()):
        yield section
        yield from _sections_in(section)
