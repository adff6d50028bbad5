"""Whose a record is: the one rule for consents, searches, exports, erasure and the audit trail.

    certainly    a local reference; a subject's identifier with a system, if one person has it; a merge of patients
    possibly     any other identifier, the same id under another base URL, any other link between patients

A certain record is found, exported and erased with its patient. A possible one is only protected by their consents.
A merge has a direction: the replaced patient's records are certainly the survivor's, and the reverse only possibly.

    "link/Patient/17/Patient/4"       one of the two has linked to the other
    "kept/Observation/2/Patient/17"   the patient's erasure kept the record, and removed the evidence that ties them

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Not given:  rights. A caller who is limited to a patient gets only those of `ownership`.
Checked by: tests/systems/clinical/test_attribution.py
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from ropewalk.systems.clinical.fhir.codec import read_roughly
from ropewalk.systems.clinical.machine import consent_index, identities
from ropewalk.systems.clinical.machine.consent_index import FILE, State, keys_with
from ropewalk.systems.clinical.machine.consents import key_in
from ropewalk.systems.clinical.machine.identities import Name, identifiers_of
from ropewalk.systems.clinical.machine.ownership import record_key
from ropewalk.systems.clinical.machine.versions import Versions, earlier_behind, unpacked

KEPT: Final = "kept/"

_LINK: Final = "link/"
_PATIENT: Final = "Patient/"
_REPLACES, _REPLACED_BY, _SEE_ALSO = "replaces", "replaced-by", "seealso"
_REVERSED: Final = {_REPLACES: _REPLACED_BY, _REPLACED_BY: _REPLACES}


class Subjects(NamedTuple):
    """The patients whom a record names, with and without doubt."""

    certain: tuple[str, ...] = ()
    possible: tuple[str, ...] = ()


class Person(NamedTuple):
    """A patient's registrations: those `merged` into it, its `survivors`, and all `linked` ones. Each includes it."""

    merged: tuple[str, ...]
    survivors: tuple[str, ...]
    linked: tuple[str, ...]

    def may_have(self, record: Subjects) -> bool:
        """Return True if a record is certainly or possibly about this person."""
        return any(each in self.linked for each in (*record.certain, *record.possible))


class Attribution:
    """The attribution of records in one state. It caches its look-ups, so the state must not change meanwhile."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._links: dict[str, dict[str, set[str]]] = {}
        self._holders: dict[Name, dict[str, list[Name]]] = {}

    def subjects(self, key: str, versions: Versions) -> Subjects:
        """Return the patients of these versions of a record or a file."""
        state, record = self._state, record_key(key)
        owning = self._last_known(record, versions)
        mentioning: Versions = ()
        certain, possible = [patient for each in versions for patient in each.patients], list[str]()
        if key.startswith(FILE):
            owning, mentioning = self._file_records(record, (*owning, *state.get(record, ())))
            certain += consent_index.file_patients(state, key, (*versions, *state.get(record, ())))
            certain += [patient for each in state.get(record, ()) for patient in each.patients]
            possible += [patient for each in mentioning for patient in each.patients]
            possible += [at.removeprefix(kept_key(record, "")) for at in keys_with(state, kept_key(record, ""))]
        for version in (*owning, *mentioning):
            names = identities.patient_names(version)
            subject = identities.subject_names(version) if names and version in owning else ()
            for name in names:
                named = self._named(name, record)
                certain += named.certain if name in subject else ()
                possible += named.possible
        unique = dict.fromkeys(certain)
        return Subjects(tuple(unique), tuple([each for each in dict.fromkeys(possible) if each not in unique]))

    def person(self, patient: str) -> Person:
        """Return the registrations that `Patient.link` connects with a patient, also through others."""
        return Person(
            self._reached(patient, lambda types: _REPLACES in types),
            self._reached(patient, lambda types: _REPLACED_BY in types),
            self.linked(patient),
        )

    def linked(self, patient: str) -> tuple[str, ...]:
        """Return the patients whose consents protect a patient's records."""
        return self._reached(patient, bool)

    def _named(self, name: Name, record: str) -> Subjects:
        """Return the patients whom a name in a record means, and all whom it may mean."""
        if name.system is None:
            return Subjects((), (name.value,))
        if name not in self._holders:
            self._holders[name] = identities.patients_with(self._state, name)
        holders = self._holders[name]
        erased = [each for each in holders if kept_key(record, each) in self._state]
        possible = [each for each, names in holders.items() if name.is_among(names)]
        stored = {each: self._state.get(each, ()) for each in possible}
        current = [each for each in possible if name in identifiers_of(stored[each])]
        current = current or [it for it in possible if name in identifiers_of(self._last_known(it, stored[it]))]
        if not name.system or not current:
            return Subjects((), (*possible, *erased))
        if len(rivals := {*current, *erased}) > 1:
            survivors = [self.person(each).survivors for each in sorted(rivals)]
            current = [each for each in survivors[0] if all(each in others for others in survivors)][:1]
        return Subjects(tuple(current), (*possible, *erased))

    def _file_records(self, file: str, versions: Versions) -> tuple[Versions, Versions]:
        """Return the versions whose subject owns a file, and those that only link to it."""
        state, mentioning = self._state, []
        records = [(file, versions), *consent_index.file_records(state, file, versions)]
        owning = [each for _, some in records for each in some]
        for target in [each for each, _ in records if each.startswith(FILE)]:
            for at in keys_with(state, prefix := f"{identities.LINKED}{target}/"):
                record = at.removeprefix(prefix)
                mentioning += [*state[at]]
                for version in identities.then_and_now(state, record, state[at]):
                    (owning if consent_index.attaches(record, version, target) else mentioning).append(version)
        return tuple(owning), tuple(mentioning)

    def _reached(self, patient: str, follows: Callable[[set[str]], bool]) -> tuple[str, ...]:
        reached, waiting = {patient: None}, [patient]
        while waiting:
            for other, types in self._links_of(waiting.pop()).items():
                if other not in reached and follows(types):
                    reached[other] = None
                    waiting.append(other)
        return tuple(reached)

    def _links_of(self, patient: str) -> dict[str, set[str]]:
        if patient not in self._links:
            prefix = f"{_LINK}{patient}/"
            others = [at.removeprefix(prefix) for at in keys_with(self._state, prefix)]
            self._links[patient] = {
                other: {
                    *self._stated(patient, other),
                    *(_REVERSED.get(it, it) for it in self._stated(other, patient)),
                }
                for other in others
            }
        return self._links[patient]

    def _stated(self, patient: str, other: str) -> list[str]:
        """Return the types of a patient's links to another. Only an update ends a link, not a deletion."""
        state = self._state
        if not (versions := state.get(patient, ())):
            # Two erased patients count as merged, so that a later erasure finds the kept consents of both.
            return [_SEE_ALSO if other in state else _REPLACES] if kept_key(other, patient) in state else []
        known = self._last_known(patient, versions)
        if not any(each.content for each in known):
            return [_SEE_ALSO for each in versions if other in each.patients]
        return [type_ for target, type_ in links_in(patient, known) if target == other]

    def _last_known(self, record: str, versions: Versions) -> Versions:
        """Return the versions or, for a deletion, the last one before it that was not erased."""
        if not versions or versions[0].content:
            return versions
        earlier = (each for at in keys_with(self._state, earlier_behind(record)) for each in self._state[at])
        return tuple(islice((each for each in earlier if each.content and each.number < versions[0].number), 1))


def may_name_others(key: str, versions: Versions) -> bool:
    """Return False if a record's `Subjects` are just the patients of its local references. This is cheap."""
    for each in versions:
        if not each.content or identities.patient_names(each):
            return True
    return key.startswith(FILE)


def links_in(key: str, versions: Versions) -> list[tuple[str, str]]:
    """Return the target and type of each link from a Patient to another local one."""
    return [
        (other, link["type"])
        for version in versions
        if key.startswith(_PATIENT) and version.content and len(version.patients) > 1
        for link in read_roughly(unpacked(version.content)).get("link", ())
        if (other := key_in(link["other"].get("reference", ""))) in version.patients[1:] and "type" in link
    ]


def entries_of(records: Iterable[tuple[str, Versions]]) -> Iterator[tuple[str, Versions]]:
    """Yield the entries for the identifiers and links of the patients among these records."""
    for key, versions in records:
        for version in versions if key.startswith(_PATIENT) else ():
            yield from identities.name_entries(key, version)
            for other in version.patients[1:]:
                yield f"{_LINK}{key}/{other}", identities.stamp(version)
                yield f"{_LINK}{other}/{key}", identities.stamp(version)


def kept_key(record: str, patient: str) -> str:
    """Return the key of the entry that ties a record to an erased patient."""
    return f"{KEPT}{record}/{patient}"
