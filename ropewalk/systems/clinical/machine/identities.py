"""The patients whom a record names without a local reference, and the organizations for which a caller acts.

    "named/7f3a/Patient/17"             the patient has an identifier whose value has this hash
    "named/09c1/Organization/2"         the same for every organization and practitioner
    "named/b25e/PractitionerRole/5"     the role names its practitioner by a reference or identifier with this hash
    "linked/Binary/4/Observation/2"     the record links to the file, and `consent_index` has no entry for that

An entry is a hint that is checked against its resource, so an outdated one has no effect. `attribution` decides
what a name says about a record.

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Checked by: tests/systems/clinical/test_identities.py
"""

import re
from collections.abc import Iterable, Iterator
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly
from ropewalk.systems.clinical.machine import consent_index
from ropewalk.systems.clinical.machine.consent_index import ATTACHED, CONSENT, FILE, State, denials_prefix, keys_with
from ropewalk.systems.clinical.machine.consents import is_current, key_in
from ropewalk.systems.clinical.machine.ownership import record_key
from ropewalk.systems.clinical.machine.versions import ResourceVersion, Versions, earlier_key, unpacked

LINKED: Final = "linked/"

SUBJECT_ELEMENTS: Final = frozenset(("subject", "patient", "beneficiary", "individual", "for", "securityContext"))
"""The elements that say whom a record is about. An identifier elsewhere may name a patient as a clinician."""

_HASH_BYTES: Final = 2
"""Keys outlive an erasure, so a hash must be too short to reveal its identifier."""

_INDIRECT: Final = re.compile(
    rb'"(?:identifier":\{|resourceType":"Patient"|reference":"(?:urn:|[^"]*/Patient/|Patient\?))'
)
"""Text that a record with an indirect name has. Other records are not parsed."""

_ESCAPES: Final = re.compile("(?:%[0-9A-Fa-f]{2})+")
_PATIENT, _ROLE = "Patient", "PractitionerRole"
_ACTS_FOR: Final = {
    _ROLE: (("organization", "Organization"), ("practitioner", "Practitioner")),
    "Organization": (("partOf", "Organization"),),
    "Device": (("owner", "Organization"),),
}
"""For each type of caller, the elements that say whom it acts for, and the types of their targets."""


class Name(NamedTuple):
    """An identifier or, if `system` is None, a resource's key. An identifier without a system matches any."""

    value: str
    system: str | None = None

    def is_among(self, names: Iterable[Name]) -> bool:
        """Return True if one of `names` may mean the same resource."""
        return any(
            each.value == self.value and (each.system == self.system or "" in (each.system, self.system))
            for each in names
        )


class MembershipChange(NamedTuple):
    """The write of the directory entry `key`: the actors that somebody may have `left` by it, or `joined`."""

    key: str
    left: list[str]
    joined: list[str]


def patient_names(version: ResourceVersion) -> list[Name]:
    """Return the URLs and identifiers in a record that may name other patients than `version.patients`."""
    content = unpacked(version.content)
    if not _INDIRECT.search(content, version.start):
        return []
    names: list[Name] = []
    waiting: list[Any] = [*read_roughly(content).values()]
    while waiting:
        element = waiting.pop()
        if isinstance(element, list):
            waiting += element
        elif isinstance(element, dict):
            waiting += element.values()
            if element.get("resourceType") == _PATIENT:
                names += _identifiers(element.get("identifier", ()))
            elif "resourceType" not in element and element.get("reference") not in version.patients:
                names += _names_in(element, _PATIENT)
    return [each for each in dict.fromkeys(names) if each.system is not None or each.value not in version.patients]


def subject_names(version: ResourceVersion) -> list[Name]:
    """Return the identifiers of a record's subject, unless a local reference names it."""
    content = unpacked(version.content)
    if not _INDIRECT.search(content, version.start):
        return []
    resource, names = read_roughly(content), list[Name]()
    contained = {f"#{it.get('id')}": it for it in resource.get("contained", ()) if it["resourceType"] == _PATIENT}
    for element in [value for member, value in resource.items() if member in SUBJECT_ELEMENTS]:
        for each in element if isinstance(element, list) else [element]:
            if isinstance(each, dict) and key_in(url := str(each.get("reference", ""))) not in version.patients:
                names += _identifiers(contained.get(url, {}).get("identifier", ()))
                # A search with further conditions may exclude the patient who has the identifier.
                names += [
                    name._replace(system=name.system and "") if "&" in url else name
                    for name in _names_in(each, _PATIENT)
                ]
    return [each for each in names if each.system is not None]


def identifiers_of(patient: Versions) -> list[Name]:
    """Return the identifiers in these versions of a Patient."""
    return [name for each in _resources(patient) for name in _indexed_names(each)]


def patients_with(state: State, name: Name) -> dict[str, list[Name]]:
    """Return the patients that have an entry for an identifier's hash, with their identifiers then and now."""
    return {key: identifiers_of(then_and_now(state, key, entry)) for key, entry in _candidates(state, name, _PATIENT)}


def indirect_patients(state: State, key: str, versions: Versions) -> list[str]:
    """Return the further patients whose consents protect a record or a file: the rule of machine version 5."""
    patients: list[str] = []
    if key.startswith(FILE):
        file = record_key(key)
        records = [(file, state.get(file, ())), *consent_index.file_records(state, key, versions)]
        versions += tuple([each for _, some in records for each in some])
        for prefix in [f"{LINKED}{each}/" for each, _ in records if each.startswith(FILE)]:
            for at in keys_with(state, prefix):
                patients += [patient for each in state[at] for patient in each.patients]
                versions += then_and_now(state, at.removeprefix(prefix), state[at])
    names = dict.fromkeys(name for each in versions for name in patient_names(each))
    return [*patients, *(patient for name in names for patient in _resolved(state, name, _PATIENT))]


def affiliations(state: State, who: str, time_ms: int) -> frozenset[str]:
    """Return a caller's current roles, their practitioner and organizations, and those organizations' parents."""
    found, waiting = {who}, [who]
    while waiting:
        key = waiting.pop()
        new = sorted({*_acts_for(state, key, state.get(key, ()), time_ms)} - found)
        found.update(new)
        waiting += new
    return frozenset(found - {who})


def membership_change(state: State, key: str, content: bytes, time_ms: int) -> MembershipChange | None:
    """Return the effect of writing a directory entry, or deleting it, or None if no affiliation changes."""
    after = (ResourceVersion(0, "", 0, content),)
    old, new = _ties(state.get(key, ())), _ties(after)
    left = {key, *affiliations(state, key, time_ms)} if old - new else set()
    targets = {*_acts_for(state, key, after, time_ms)} if new - old else set()
    joined = targets.union(*(affiliations(state, each, time_ms) for each in targets))
    # Roles may name an organization or a practitioner by a new identifier.
    if new - old and (targets or old or key.startswith("Organization/")):
        joined.add(key)
    return MembershipChange(key, sorted(left), sorted(joined)) if left or joined else None


def _ties(versions: Versions) -> set[tuple[object, ...]]:
    """Return the facts of a directory entry on which affiliations depend."""
    ties: set[tuple[object, ...]] = set()
    for resource in _resources(versions):
        type_ = resource["resourceType"]
        for element, target in _ACTS_FOR.get(type_, ()):
            ties.update((element, name) for name in _names_in(resource.get(element, {}), target))
        if type_ == _ROLE:
            period = resource.get("period", {})
            ties.add((resource.get("active", True), period.get("start"), period.get("end")))
        elif type_ != "Device":
            ties.update(_indexed_names(resource))
    return ties


def _acts_for(state: State, key: str, versions: Versions, time_ms: int) -> Iterator[str]:
    type_, resources = key.partition("/")[0], _resources(versions)
    for resource in resources:
        for element, target in _ACTS_FOR.get(type_, ()):
            for name in _names_in(resource.get(element, {}), target):
                yield from _resolved(state, name, target)
    if type_ == "Practitioner":
        for name in (Name(key), *(name for each in resources for name in _indexed_names(each))):
            for role, _ in _candidates(state, name, _ROLE):
                for each in _resources(state.get(role, ())):
                    if name.is_among(_indexed_names(each)) and each.get("active", True) and is_current(each, time_ms):
                        yield role


def entries_of(state: State, keys: Iterable[str], writes: State) -> dict[str, Versions]:
    """Return the entries for the resources at `keys`, once `writes` are applied."""
    entries: dict[str, Versions] = {}
    for key in keys:
        for version in writes.get(key) or state.get(key, ()):
            entries.update(file_entries(key, version))
            if key.startswith(CONSENT):
                for patient in version.patients:
                    for each in writes.get(patient) or state.get(patient, ()):
                        entries.update(name_entries(patient, each))
            elif key.startswith(("Organization/", "Practitioner")) or (
                key.startswith("Patient/") and any(keys_with(state, denials_prefix(key)))
            ):
                entries.update(name_entries(key, version))
    return entries


def may_have_entries(key: str, versions: Versions) -> bool:
    """Return False if `entries_of` has nothing for a resource, whatever else the state holds."""
    is_named = key.startswith((CONSENT, "Patient/", "Organization/", "Practitioner"))
    return is_named or any(consent_index.files_in(each) for each in versions)


def file_entries(key: str, version: ResourceVersion) -> list[tuple[str, Versions]]:
    """Return the entries for the files that a patient's record links to."""
    files = consent_index.files_in(version)
    if not files or not (version.patients or patient_names(version)):
        return []
    attached = dict(consent_index.entries_of(key, version))
    return [(f"{LINKED}{file}/{key}", stamp(version)) for file in files if f"{ATTACHED}{file}/{key}" not in attached]


def name_entries(key: str, version: ResourceVersion) -> list[tuple[str, Versions]]:
    """Return the entries by which a resource is found from its names."""
    return [(_prefix(name) + key, stamp(version)) for each in _resources((version,)) for name in _indexed_names(each)]


def stamp(version: ResourceVersion) -> Versions:
    """Return the value of an entry that this version makes."""
    return (ResourceVersion(version.number, version.site, version.time_ms, patients=version.patients),)


def _resolved(state: State, name: Name, type_: str) -> list[str]:
    if name.system is None:
        return [name.value]
    return [
        key
        for key, entry in _candidates(state, name, type_)
        if any(name.is_among(_indexed_names(each)) for each in _resources(then_and_now(state, key, entry)))
    ]


def _candidates(state: State, name: Name, type_: str) -> list[tuple[str, Versions]]:
    prefix = _prefix(name)
    return [(at.removeprefix(prefix), state[at]) for at in keys_with(state, f"{prefix}{type_}/")]


def then_and_now(state: State, key: str, entry: Versions) -> Versions:
    """Return a resource's current versions and the one that made an entry, so that an update ends no protection."""
    return tuple([each for at in (key, *(earlier_key(key, one) for one in entry)) for each in state.get(at, ())])


def _prefix(name: Name) -> str:
    return f"named/{blake2b(name.value.encode(), digest_size=_HASH_BYTES).hexdigest()}/"


def _resources(versions: Versions) -> list[Resource]:
    return [read_roughly(unpacked(each.content)) for each in versions if each.content]


def _indexed_names(resource: Resource) -> list[Name]:
    if resource["resourceType"] == _ROLE:
        return _names_in(resource.get("practitioner", {}), "Practitioner")
    return _identifiers(resource.get("identifier", ()))


def _names_in(reference: Resource, type_: str) -> list[Name]:
    """Return the names in a Reference, unless it says that its target has another type."""
    url, identifier = str(reference.get("reference", "")), reference.get("identifier")
    key, (searched, mark, query) = key_in(url), url.partition("?")
    stated = key.partition("/")[0] or (searched if mark else str(reference.get("type", type_)))
    if stated.rpartition("/")[2] != type_:
        return []
    names = _identifiers([identifier] if isinstance(identifier, dict) else ())
    if key or url.startswith("urn:uuid:"):
        names.append(Name(key or f"{type_}/{url.removeprefix('urn:uuid:')}"))
    for parameter, _, escaped in (each.partition("=") for each in query.split("&")):
        token = _ESCAPES.sub(lambda found: bytes.fromhex(found[0].replace("%", "")).decode(errors="replace"), escaped)
        system, _, value = token.rpartition("|")
        if parameter in ("identifier", "_id"):
            names.append(Name(value, system) if parameter == "identifier" else Name(f"{type_}/{value}"))
    return names


def _identifiers(elements: Iterable[Resource]) -> list[Name]:
    return [Name(each["value"], each.get("system", "")) for each in elements if "value" in each]
