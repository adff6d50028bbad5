"""The documents of a patient that were entered in error or replaced, and the undoing of their records.

A document that is `entered-in-error` withdraws itself and its earlier versions. Any other withdraws those that it
`replaces`. The stored originals decide this, so the order in which documents arrive doesn't matter.

Promise:    an unedited record of a withdrawn document returns to its last version from a valid one, or is retired.
Checked by: tests/systems/clinical/test_unpack_withdrawn.py
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

import msgspec

from ropewalk.storage import IndexRange
from ropewalk.systems.clinical.documents.documents import (
    UNPACKED_KEY,
    DocumentBundle,
    identifiers_in,
    original_of,
    unpacked_origin,
)
from ropewalk.systems.clinical.documents.retirement import is_retired, retired
from ropewalk.systems.clinical.documents.summaries import IN_ERROR
from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly
from ropewalk.systems.clinical.limits import MISSING_MAX
from ropewalk.systems.clinical.machine.messages import Change
from ropewalk.systems.clinical.machine.versions import is_conflict, unpacked, version_id
from ropewalk.systems.clinical.search.search import ABOUT, ALL
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.feed import earlier_versions
from ropewalk.systems.clinical.site.origins import Age, Origin
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import change_of, resource_in


class DocumentHeader(NamedTuple):
    """The `names` of a document, which are its identifiers and URLs, and the names of those that it `replaces`."""

    key: str
    time: str
    names: frozenset[str]
    replaces: frozenset[str]
    is_error: bool

    @classmethod
    def of(cls, document: DocumentBundle) -> DocumentHeader:
        """Read the header of a document. Only its first entry counts."""
        composition = document.resources[0]
        relations = [each for each in composition.get("relatesTo", ()) if each.get("code") == "replaces"]
        targets = [it.get("targetReference") or {"identifier": it.get("targetIdentifier", [])} for it in relations]
        links = [each["reference"].partition("/_history/")[0] for each in targets if "reference" in each]
        names = {document.key, document.url, *_names_in(document.bundle), *_names_in(composition)}
        replaces = {*links, *(document.base + each for each in links)}.union(*map(_names_in, targets))
        is_error = composition.get("status") == IN_ERROR
        return cls(document.key, document.time, frozenset(names - {""}), frozenset(replaces), is_error)

    @property
    def age(self) -> Age:
        """The document's age at its source."""
        return Origin("", lastUpdated=self.time).age

    def withdraws(self, other: DocumentHeader, name: str) -> bool:
        """Return True if this document means another by a `name`. Its own names mean no later version."""
        if name not in self.names or other.age.is_before(self.age):
            return True
        return not self.age.is_before(other.age) and (self.is_error or not other.replaces)


class Undoing(NamedTuple):
    """The records of withdrawn documents: those `retired`, those `restored`, and the `edited` ones, which stay."""

    retired: list[Change]
    restored: list[Change]
    edited: list[str]


async def withdrawn_documents(
    caller: FhirRequest, finder: Finder, document: DocumentBundle, patient: str
) -> dict[str, DocumentHeader]:
    """Return the keys of a patient's withdrawn documents, each with the one that withdraws it.

    The `document` that is being unpacked counts as stored.
    """
    headers = {document.key: DocumentHeader.of(document)}
    for key in await _keys_about(caller, finder, patient, "Bundle"):
        if UNPACKED_KEY.fullmatch(key) and key not in headers and (header := await _stored_header(caller, key)):
            headers[key] = header
    named: dict[str, list[DocumentHeader]] = {}
    for header in headers.values():
        for name in header.names:
            named.setdefault(name, []).append(header)
    in_error = dict(_targets([each for each in headers.values() if each.is_error], named))
    return dict(_targets([each for each in headers.values() if each.key not in in_error], named)) | in_error


async def undo(
    caller: FhirRequest,
    finder: Finder,
    document: DocumentBundle,
    patient: str,
    withdrawn: Mapping[str, DocumentHeader],
    renewed: Collection[str],
) -> Undoing:
    """Return the changes that undo the `withdrawn` documents, if this `document` withdraws any.

    `renewed` are the records that it writes itself. Raises Problem (403) if the caller may not read another one.
    """
    own, undoing = DocumentHeader.of(document), Undoing([], [], [])
    if not (own.is_error or own.replaces):
        return undoing
    if withdrawn.keys() <= {own.key}:
        element = "status" if own.is_error else "relatesTo"
        text = "withdraws no other document, since none that it names is unpacked for this patient."
        document.warnings.add(f"Bundle.entry[0].resource.{element} {text}")
    for key in await _keys_about(caller, finder, patient) if withdrawn else ():
        await asyncio.sleep(0)
        if key in renewed or not original_of(key) or not (versions := await caller.current_versions(key)):
            continue
        resource = resource_in(versions)
        origin = None if is_conflict(versions) else unpacked_origin(resource)
        by = withdrawn.get(origin.record if origin else original_of(key))
        earlier = await _last_valid_version(caller, key, withdrawn) if by and origin else None
        if by is None or (earlier is None and (key.startswith("Patient/") or is_retired(resource))):
            continue
        if len(undoing.retired) + len(undoing.restored) == MISSING_MAX:
            document.warnings.add(f"Each request withdraws up to {MISSING_MAX} records. Send the document again.")
            break
        if caller.rights is not None:
            caller.rights.check(resource["resourceType"], "r")
        if origin is None:
            undoing.edited.append(key)
            document.warnings.add(f"{key} is from a withdrawn document. It stays, since it was edited here.")
            continue
        new = earlier or retired(resource, by.key, by.time, is_error=by.is_error)
        change = change_of(new, new["id"], seen=version_id(versions), base=caller.base, resolves=False)
        (undoing.restored if earlier else undoing.retired).append(change)
    return undoing


def _names_in(element: Resource) -> set[str]:
    """Return an element's identifiers. One that is a URI may also be the target of a link."""
    return {
        value if system == "urn:ietf:rfc:3986" else f"{system}|{value}" for system, value in identifiers_in(element)
    }


def _targets(
    headers: Sequence[DocumentHeader], named: Mapping[str, Sequence[DocumentHeader]]
) -> Iterator[tuple[str, DocumentHeader]]:
    for header in headers:
        for name in header.names if header.is_error else header.replaces:
            yield from ((each.key, header) for each in named.get(name, ()) if header.withdraws(each, name))


async def _keys_about(caller: FhirRequest, finder: Finder, patient: str, type_: str = "") -> list[str]:
    """Return the keys of the records of a patient and of those merged with them, of one type or of all."""
    survivor = (await caller.people([patient]))[patient].survivors[-1]
    patients = (await caller.people([survivor]))[survivor].merged
    store = await finder.caught_up(caller.service)
    numbers = store.numbers([IndexRange(ABOUT, each, f"{each}\0") for each in patients], after=0, limit=ALL)
    return [each.key for each in store.read([*store.having(numbers, (type_, ""))] if type_ else numbers)]


async def _stored_header(caller: FhirRequest, key: str) -> DocumentHeader | None:
    """Return the header of an original, without decoding its other entries. None means that it is no document."""
    await asyncio.sleep(0)
    if not (versions := await caller.current_versions(key)):
        return None
    members = msgspec.json.decode(unpacked(versions[0].content), type=dict[str, msgspec.Raw])
    members["entry"] = msgspec.Raw(
        msgspec.json.encode(msgspec.json.decode(members.get("entry", b"[]"), type=list[msgspec.Raw])[:1])
    )
    try:
        return DocumentHeader.of(DocumentBundle(read_roughly(msgspec.json.encode(members)), key.partition("/")[2]))
    except Refused:
        return None


async def _last_valid_version(caller: FhirRequest, key: str, withdrawn: Collection[str]) -> Resource | None:
    for version in takewhile(lambda each: each.content, await earlier_versions(caller.service, key)):
        resource = resource_in((version,))
        if (origin := unpacked_origin(resource)) is None or origin.record not in withdrawn:
            return resource
    return None
