"""The current medications, allergies and problems from earlier summaries that their source's latest one lacks.

A summary that arrives late is itself an earlier one. A retired record gets a tag, and a status that claims no more
than that its source has stopped listing it.

Promise:    a record is retired only if it is unedited, and came from nobody but the latest summary's source. A record
            that the caller may not read is neither named nor retired.
Checked by: tests/systems/clinical/test_unpack_missing.py
"""

import asyncio
import logging
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from ropewalk.systems.clinical.documents.concepts import concept_of, label_of
from ropewalk.systems.clinical.documents.documents import DocumentBundle, identifiers_in, original_of, unpacked_origin
from ropewalk.systems.clinical.documents.retirement import is_current, retired
from ropewalk.systems.clinical.documents.stored_documents import stored_document, unpacked_keys
from ropewalk.systems.clinical.documents.summaries import LISTS, Relation, Summary
from ropewalk.systems.clinical.fhir.codec import Resource, read
from ropewalk.systems.clinical.limits import MISSING_MAX
from ropewalk.systems.clinical.machine.messages import Change
from ropewalk.systems.clinical.machine.versions import is_conflict, version_id
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.origins import origins_of
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import change_of, resource_in

LOG = logging.getLogger("ropewalk")

_COMPOSITION: Final = "Composition"


class Comparison(NamedTuple):
    """The result for one document: the records that are `missing` and stay, those `retired`, and a text for each.

    `hidden` counts the missing records that the caller may not read.
    """

    missing: list[str]
    retired: list[Change]
    warnings: list[str]
    hidden: int = 0

    def log(self) -> None:
        """Tell the operator the counts. The log must not say who takes which drug."""
        staying = len(self.missing) + self.hidden
        if staying or self.retired:
            text = "A source's latest summary lacks records of its earlier ones. Still current: %d. Retired: %d."
            LOG.warning(text, staying, len(self.retired))


class _Record(NamedTuple):
    """A record as it will be once the document is written. `seen` is the stored version."""

    key: str
    resource: Resource
    seen: str
    is_in_conflict: bool = False


class _Lack(NamedTuple):
    """A record that the latest summary lacks, and why it can't be retired, if so.

    `is_repeated` means that the summary has an equal entry, which has become a record of its own.
    """

    record: _Record
    obstacle: str
    is_repeated: bool


class SummarySeries:
    """The summaries of one patient, among them the `document` that is being unpacked.

    None of the `withdrawn` ones counts as the latest.
    """

    def __init__(
        self, caller: FhirRequest, finder: Finder, document: DocumentBundle, patient: str, withdrawn: Collection[str]
    ) -> None:
        self._withdrawn = withdrawn
        self._caller = caller
        self._finder = finder
        self._patient = patient
        self._own = Summary(document)
        self._summaries: dict[str, Summary | None] = {document.key: self._own}
        """The summaries read so far, by the key of their original. None means that it was deleted."""

    async def compare(self, changes: Mapping[str, Change], *, retires: bool | None) -> Comparison:
        """Find the missing records, given the `changes` that the document makes.

        Retire them if it `retires`, by default if it is a full summary.
        """
        retires = self._own.is_full if retires is None else retires
        records = await self._records(changes)
        latest = await self._latest(records)
        if latest.key in self._withdrawn:
            return Comparison([], [], [])
        current = [each for each in records if each.resource["resourceType"] in LISTS and is_current(each.resource)]
        lacks = [lack for each in current if (lack := await self._lack(each, latest))]
        lacks = [each for each in lacks if not each.is_repeated or (retires and not each.obstacle)]
        unreadable = await self._unreadable([each.record.key for each in lacks if each.record.key not in changes])
        lacks = sorted((it for it in lacks if it.record.key not in unreadable), key=lambda it: it.is_repeated)
        comparison = Comparison([], [], [], len(unreadable))
        summary = "this one" if latest is self._own else f"the newer {latest.key}"
        for record, obstacle, is_repeated in lacks[:MISSING_MAX]:
            if retires and not obstacle:
                comparison.retired.append(self._retirement(record, latest))
                consequence = "It was retired."
            else:
                comparison.missing.append(record.key)
                consequence = f"It stays current, since {obstacle}." if retires else "It stays current: check it."
            if not is_repeated:
                name = f"{record.key} ({(await self._label(record.resource, changes))[:100] or 'unnamed'})"
                comparison.warnings.append(f"{name} is in an earlier summary, but not in {summary}. {consequence}")
        if len(lacks) > MISSING_MAX:
            text = f"{len(lacks) - MISSING_MAX:,} further records are missing from {summary}, and stay current."
            comparison.warnings.append(f"{text} Each request retires up to {MISSING_MAX}.")
        return comparison

    async def _records(self, changes: Mapping[str, Change]) -> list[_Record]:
        """Return the patient's unpacked Compositions and listed records."""
        caller, records = self._caller, dict[str, _Record]()
        survivor = (await caller.people([self._patient]))[self._patient].survivors[-1]
        patients = (await caller.people([survivor]))[survivor].merged
        for type_ in (_COMPOSITION, *LISTS):
            for key in await unpacked_keys(caller, self._finder, type_, patients):
                await asyncio.sleep(0)
                if versions := await caller.current_versions(key):
                    records[key] = _Record(key, resource_in(versions), version_id(versions), is_conflict(versions))
        for key, change in changes.items():
            if key.partition("/")[0] in (_COMPOSITION, *LISTS) and self._patient in change.patients:
                records[key] = _Record(key, read(change.content), change.seen)
        return [*records.values()]

    async def _latest(self, records: list[_Record]) -> Summary:
        """Return the newest summary that may be of the document's series."""
        compositions = [each.resource for each in records if each.resource["resourceType"] == _COMPOSITION]
        origins = [it for each in compositions for it in origins_of(each)[-1:] if it.record not in self._withdrawn]
        latest = None if self._own.key in self._withdrawn else self._own
        for origin in sorted(origins, key=lambda each: each.age.time_ms or 0, reverse=True):
            # An origin has the time when its document was made, and no document covers later care.
            if latest and origin.age.is_before(latest.age):
                break
            summary = await self._summary(origin.record)
            is_of_series = summary and summary.relation(self._own) != Relation.OTHER
            if summary and is_of_series and (latest is None or latest.age.is_before(summary.age)):
                latest = summary
        return latest or self._own

    async def _lack(self, record: _Record, latest: Summary) -> _Lack | None:
        """Return None unless a record is from an earlier summary of the series, and the latest has not renewed it."""
        resource, first = record.resource, original_of(record.key)
        type_, unedited = resource["resourceType"], None if record.is_in_conflict else unpacked_origin(resource)
        last = unedited.record if unedited else first
        if latest.key in (first, last):
            return None
        source, creator = await self._summary(last), await self._summary(first)
        relations = [each.relation(latest) if each else Relation.UNKNOWN for each in (source, creator)]
        age = source.age if source else unedited.age if unedited else latest.age
        if relations[0] == Relation.OTHER or latest.age.is_before(age):
            return None
        # An entry with its identifier has not replaced such a record, and has its own warning.
        is_kept = not unedited or not age.is_before(latest.age)
        if is_kept and any((type_, each) in latest.identifiers for each in identifiers_in(resource)):
            return None
        obstacles = {
            "it was edited here": not unedited,
            "the two may have different sources": relations[0] != Relation.SAME,
            "it may also come from another source": relations[1] != Relation.SAME,
            "the two have the same time": not age.is_before(latest.age),
            "the later one is not final": latest.status == "preliminary",
            "the later one has no information on such records": type_ in latest.unstated,
        }
        checksum = source.checksums.get(record.key) if source else None
        obstacle = next((text for text, holds in obstacles.items() if holds), "")
        return _Lack(record, obstacle, is_repeated=checksum in latest.checksums.values())

    async def _summary(self, key: str) -> Summary | None:
        if key not in self._summaries:
            document = await stored_document(self._caller, key)
            self._summaries[key] = Summary(document) if document else None
        return self._summaries[key]

    async def _unreadable(self, keys: list[str]) -> set[str]:
        rights = self._caller.rights
        forbidden = {key for key in keys if rights is not None and not rights.may(key.partition("/")[0], "r")}
        return forbidden.union(await self._caller.denied(keys))

    async def _label(self, resource: Resource, changes: Mapping[str, Change]) -> str:
        """Return the name of a record's drug, substance or problem."""
        reference = resource.get("medicationReference", {})
        link = reference.get("reference", "")
        drug: Resource = next((it for it in resource.get("contained", ()) if f"#{it.get('id')}" == link), {})
        if link in changes:
            drug = read(changes[link].content)
        elif link.startswith("Medication/") and not await self._unreadable([link]):
            versions = await self._caller.current_versions(link)
            drug = resource_in(versions) if versions else {}
        return label_of(concept_of(resource)) or label_of(concept_of(drug)) or str(reference.get("display", ""))

    def _retirement(self, record: _Record, latest: Summary) -> Change:
        resource = retired(record.resource, latest.key, latest.time)
        return change_of(resource, resource["id"], seen=record.seen, base=self._caller.base, resolves=False)
