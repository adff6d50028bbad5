"""The stored patient whom a document's Patient entry means.

Promise:    an entry joins a patient with other traits only if the sender names that patient.
Checked by: tests/systems/clinical/test_unpack_patients.py
"""

from collections.abc import Sequence
from http import HTTPStatus
from itertools import takewhile
from typing import Final

from ropewalk.systems.clinical.documents.documents import DocumentBundle, original_of, unpacked_origin
from ropewalk.systems.clinical.documents.stored_documents import stored_document, unpacked_keys
from ropewalk.systems.clinical.documents.traits import Traits
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.limits import COMPARED_DOCUMENTS_MAX
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.feed import earlier_versions
from ropewalk.systems.clinical.site.outcomes import Refused, refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import resource_in

_SHOWN: Final = 5
_ADVICE: Final = "Check who it is. Then send `patient` or `newPatient`, or import with --patient ID or --new-patient."


async def same_patient(
    caller: FhirRequest, finder: Finder, document: DocumentBundle, number: int, holders: Sequence[str]
) -> str:
    """Return the patient among the `holders` of an entry's identifiers. Raises Refused if that is in doubt."""
    await caller.check_consents(holders)
    people = await caller.people(holders)
    common = [key for key in people[holders[0]].survivors if all(key in it.survivors for it in people.values())]
    candidates = common[-1:] or dict.fromkeys(each.survivors[-1] for each in people.values())
    sent, where = Traits.of(document.resources[number]), f"Bundle.entry[{number}].resource"
    differences = {key: sent.differences(await _traits(caller, finder, key)) for key in candidates}
    fitting = [key for key, each in differences.items() if not each]
    if len(fitting) == 1:
        return fitting[0]
    if fitting:
        text = f"Several patients have these identifiers: {', '.join(holders[:_SHOWN])}. Merge or correct them first."
        raise refused(HTTPStatus.CONFLICT, f"{text} {_ADVICE}", expression=f"{where}.identifier")
    issues = []
    for key, fields in [*differences.items()][:_SHOWN]:
        text = f"{key} shares an identifier with this patient, but differs in {', '.join(fields)}. {_ADVICE}"
        issues.append(Problem(f"{where}.{fields[0]}", "conflict", text))
    raise Refused(HTTPStatus.CONFLICT, issues)


async def named_patient(caller: FhirRequest, finder: Finder, document: DocumentBundle, number: int, key: str) -> str:
    """Return the patient whom the sender has named, or the one it was merged into. Raises Refused if it is absent."""
    if caller.rights is not None:
        caller.rights.check("Patient", "r")
    await caller.check_consents([key])
    survivor = (await caller.people([key]))[key].survivors[-1]
    if not await caller.current_versions(survivor):
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, f"There is no {key} at this site.", expression="patient")
    sent, stored = Traits.of(document.resources[number]), await _traits(caller, finder, survivor)
    if differences := ", ".join(sent.differences(stored)):
        text = f"Bundle.entry[{number}] was taken for {survivor}, but differs in {differences}."
        document.doubts.append(f"{text} Check that they are one person.")
    return survivor


async def _traits(caller: FhirRequest, finder: Finder, key: str) -> Traits:
    """Return a patient's traits, with those of the registrations that were merged into it."""
    traits = await _own_traits(caller, finder, key)
    for each in (await caller.people([key]))[key].merged:
        if each != key:
            traits = traits.merged(await _own_traits(caller, finder, each))
    return traits


async def _own_traits(caller: FhirRequest, finder: Finder, key: str) -> Traits:
    """Return a registration's traits, also those that a summary has only left out. An edit may remove one."""
    traits, current = Traits.of({}), await caller.current_versions(key)
    if not current:
        return traits
    versions = takewhile(lambda each: each.content, (current[0], *await earlier_versions(caller.service, key)))
    history = [resource_in((each,)) for each in versions]
    origins = [*map(unpacked_origin, history)]
    for resource, origin in zip(history, origins, strict=True):
        traits = traits.completed(Traits.of(resource))
        if not origin:
            break
    # A summary doesn't replace a local or a newer Patient. Only its original then says whose records it has added.
    applied = {each.record for each in origins if each}
    originals = map(original_of, await unpacked_keys(caller, finder, "Composition", [key]))
    for original in [each for each in originals if each not in applied][::-1][:COMPARED_DOCUMENTS_MAX]:
        document = await stored_document(caller, original)
        if document and document.subject is not None:
            traits = traits.completed(Traits.of(document.resources[document.subject]))
    return traits
