"""The entries of a site's state that lead from a record to the consents that protect it.

    "denials/Patient/17/Consent/9"                Consent/9 refers to that patient
    "attached/Binary/4/DocumentReference/2"       that document has the file attached; the value has its patients

A `Write` adds a resource's entries with it. Releases up to 0.2.0 wrote only some, so the search index, which sees
every resource of every site, asks for the others with `IndexConsents`.

Pure:       the machine calls this when it replays its log, so a change of meaning needs a new machine version.
Checked by: tests/systems/clinical/test_consents.py
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from ropewalk.core import keys_after
from ropewalk.systems.clinical.machine.consents import Access, denies, denies_by_name, key_in
from ropewalk.systems.clinical.machine.versions import ResourceVersion, Versions, earlier_key, unpacked

State = Mapping[str, Versions]

FILE: Final = "Binary/"
CONSENT: Final = "Consent/"
ATTACHED: Final = "attached/"

_WITH_ATTACHMENTS: Final = frozenset((
    "BodyStructure", "Claim", "ClaimResponse", "Communication", "CommunicationRequest", "Consent", "Contract",
    "DiagnosticReport", "DocumentManifest", "DocumentReference", "ExplanationOfBenefit", "Media", "Patient", "Person",
    "QuestionnaireResponse", "RelatedPerson", "Task",
))  # fmt: skip
"""The types of a patient's records that can have a file. `identities` has the links of other records."""

_FILE_LINK: Final = re.compile(rb'"(?:url|reference)":"(?:https?://[^"]+/)?(Binary/[A-Za-z0-9.-]{1,64})["/]')
_ANY_FILE_LINK: Final = re.compile(rb"""["'/](Binary/[A-Za-z0-9.-]{1,64})""")
"""A link to a file in any element, such as an extension's `valueUrl` or an image in the narrative."""

_CONTEXTS_MAX: Final = 4
"""How many files may be each other's security context in a row. The limit also ends a cycle."""


class _Reference(msgspec.Struct, frozen=True):
    reference: str = ""


class _Binary(msgspec.Struct):
    securityContext: _Reference = _Reference()


def denials_prefix(patient: str) -> str:
    """Return the key prefix of the entries for a patient's consents."""
    return f"denials/{patient}/"


def entries_of(key: str, version: ResourceVersion) -> list[tuple[str, Versions]]:
    """Return the index entries for a version of the resource at `key`. Most resources have none."""
    if key.partition("/")[0] not in _WITH_ATTACHMENTS or not (version.content and version.patients):
        return []
    entries: list[tuple[str, Versions]] = []
    if key.startswith(CONSENT):
        for patient in version.patients:
            # Sites that run 0.2.0 read the denials here.
            denials = tuple([each for each in version.denials if each.patient == patient])
            entry = msgspec.structs.replace(version, content=b"", start=0, patients=(), denials=denials)
            entries.append((denials_prefix(patient) + key, (entry,)))
    if files := files_in(version, _FILE_LINK):
        entry = msgspec.structs.replace(version, content=b"", start=0, denials=())
        entries += [(f"{ATTACHED}{file}/{key}", (entry,)) for file in files]
    return entries


def files_in(version: ResourceVersion, link: re.Pattern[bytes] = _ANY_FILE_LINK) -> list[str]:
    """Return the keys of the files that a version links to."""
    content = unpacked(version.content)
    return [each.decode() for each in link.findall(content)] if b"Binary/" in content else []


def attaches(key: str, version: ResourceVersion, file: str) -> bool:
    """Return True if a record has a file as an attachment, which makes the file its patient's."""
    return key.partition("/")[0] in _WITH_ATTACHMENTS and file in files_in(version, _FILE_LINK)


def missing_entries(state: State, keys: Iterable[str]) -> dict[str, Versions]:
    """Return the consent index entries that the state lacks for the resources at `keys`."""
    missing: dict[str, Versions] = {}
    for key in keys:
        for version in state.get(key, ()):
            for at, entry in entries_of(key, version):
                if at not in state:
                    missing[at] = (*missing.get(at, ()), *entry)
    return missing


def file_patients(state: State, key: str, versions: Versions, *, hops: int = _CONTEXTS_MAX) -> list[str]:
    """Return the patients of a Binary: those of its security context, and of the records that have it attached."""
    file = "/".join(key.split("/")[:2])
    patients = [
        patient for at in keys_with(state, f"{ATTACHED}{file}/") for each in state[at] for patient in each.patients
    ]
    for version in versions:
        if context := _security_context(version):
            found = state.get(context, ())
            patients += [patient for each in found for patient in each.patients]
            if context.startswith(FILE) and hops:
                patients += file_patients(state, context, found, hops=hops - 1)
    return patients


def file_records(
    state: State, key: str, versions: Versions, *, hops: int = _CONTEXTS_MAX
) -> Iterator[tuple[str, Versions]]:
    """Yield the key and versions of each record from which a Binary gets its patients."""
    file = "/".join(key.split("/")[:2])
    prefix = f"{ATTACHED}{file}/"
    for at in keys_with(state, prefix):
        record = at.removeprefix(prefix)
        # The entry outlives the version that attached the file.
        for stored in (record, *(earlier_key(record, each) for each in state[at])):
            yield record, state.get(stored, ())
    for context in sorted({*map(_security_context, (*versions, *state.get(file, ())))} - {""}):
        yield context, state.get(context, ())
        if context.startswith(FILE) and hops:
            yield from file_records(state, context, (), hops=hops - 1)


def _security_context(version: ResourceVersion) -> str:
    return key_in(msgspec.json.decode(unpacked(version.content) or b"{}", type=_Binary).securityContext.reference)


def is_denied(
    state: State, patient: str, access: Access, affiliations: Callable[[], frozenset[str]] = frozenset
) -> bool:
    """Return True if any consent of a patient denies a request. Each version of a conflict counts."""
    prefix = denials_prefix(patient)
    return any(
        denies(version, patient, access, affiliations)
        for at in keys_with(state, prefix)
        for version in state.get(at.removeprefix(prefix), ())
    )


def is_denied_by_name(state: State, patient: str, access: Access) -> bool:
    """Return True if a patient's consent denies the caller by name: the rule of machine version 1."""
    entries = keys_with(state, denials_prefix(patient))
    return any(denies_by_name(version, access) for at in entries for version in state[at])


def keys_with(state: State, prefix: str) -> Iterator[str]:
    """Yield the keys that have this prefix, in order."""
    after = prefix
    while (after := next(iter(keys_after(state, after, limit=1)), "")).startswith(prefix):
        yield after
