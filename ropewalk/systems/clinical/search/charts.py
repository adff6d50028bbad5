"""A patient's chart in the search index: also the records of merged patients, and those that name an identifier.

The index supplies candidates, and `attribution` decides. A caller who is limited to a patient gets no more records.

Promise:    a search by patient finds the certain records, and warns if it leaves out a possible one.
Not given:  a warning for another server's patient, an identifier that was removed, or a mere `display`.
Checked by: tests/systems/clinical/test_attribution.py
"""

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from ropewalk.storage import IndexHit, IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.index_entries import LAST, server_of
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.search import Condition, Search, either, patients_in, referring, with_ids
from ropewalk.systems.clinical.machine.identities import SUBJECT_ELEMENTS, identifiers_of
from ropewalk.systems.clinical.search.search import ABOUT, ALL, EVENT, HAS_LINK, NAMED, all_matches, own_entries
from ropewalk.systems.clinical.site.feed import earlier_versions, values_at
from ropewalk.systems.clinical.site.requests import FhirRequest

_AT_ONCE: Final = 256
_EXAMINED_MAX: Final = 1_000
"""The most possible records that a search examines for its warning."""

_SHOWN: Final = 5


class Chart(NamedTuple):
    """Some patients, and the further records that name one of them by an identifier."""

    patients: Sequence[str]
    records: Sequence[IndexHit]


class Charts:
    """The charts that one request reads."""

    def __init__(self, caller: FhirRequest, store: InvertedIndex) -> None:
        self._caller = caller
        self._store = store
        self._has_named = bool(store.count([IndexRange(NAMED, "", LAST)], limit=1))
        self._applies = not caller.only_patient and bool(
            self._has_named or store.count([IndexRange(HAS_LINK)], limit=1)
        )
        self._doubtful: list[tuple[Condition, Condition]] = []
        """Each widened condition, and the one that finds the possible records that it leaves out."""

    async def of(self, patients: Sequence[str], type_: str = "") -> tuple[Chart, Chart]:
        """Return the certain and the possible part of these patients' charts, with the records of one type or all."""
        if not self._applies:
            return Chart(patients, ()), Chart((), ())
        people = (await self._caller.people(patients)).values()
        merged = {each for person in people for each in person.merged}
        linked = {each for person in people for each in person.linked}
        hits = await self._naming(sorted(linked), type_)
        subjects = await self._caller.subjects([each.key for each in hits])
        certain, possible = list[IndexHit](), list[IndexHit]()
        for hit in hits:
            if not merged.isdisjoint((named := subjects[hit.key]).certain):
                certain.append(hit)
            elif not linked.isdisjoint((*named.certain, *named.possible)):
                possible.append(hit)
        return Chart(sorted(merged), certain), Chart(sorted(linked - merged), possible)

    def numbers(self, chart: Chart) -> list[int]:
        """Return the sorted index numbers of all records in a chart."""
        return sorted({*self._with(ABOUT, chart.patients), *(each.number for each in chart.records)})

    async def widened(self, search: Search) -> Search:
        """Return a search whose references to patients match their whole charts."""
        if not self._applies:
            return search
        return replace(search, conditions=tuple([await self.condition(search.type, it) for it in search.conditions]))

    async def condition(self, type_: str, condition: Condition) -> Condition:
        """Widen one condition of a search."""
        if not self._applies or type_ == "Patient":
            return condition
        certain, possible, server = [condition], list[Condition](), server_of(self._caller.base)
        for element, patients in patients_in(condition).items():
            for conditions, chart in zip((certain, possible), await self.of(patients, type_), strict=True):
                if others := sorted({*chart.patients}.difference(patients)):
                    conditions.append(referring(type_, element, others, server))
                if chart.records and element in SUBJECT_ELEMENTS:
                    conditions.append(with_ids(type_, [each.key.partition("/")[2] for each in chart.records]))
        widened = either(certain)
        if possible and type_ != EVENT:
            self._doubtful.append((widened, either(possible)))
        return widened

    async def targets(self, references: Mapping[str, list[str]], elements: Iterable[str]) -> Mapping[str, list[str]]:
        """Add the further certain patients to the references that each record has in these elements."""
        if not self._applies:
            return references
        if self._has_named and not SUBJECT_ELEMENTS.isdisjoint(elements):
            subjects = await self._caller.subjects([key for key, targets in references.items() if not targets])
            references = {key: targets or [*subjects[key].certain] for key, targets in references.items()}
        patients = {each for targets in references.values() for each in targets if each.startswith("Patient/")}
        people = await self._caller.people(sorted(patients))
        return {
            key: [one for each in targets for one in (people[each].survivors if each in people else (each,))]
            for key, targets in references.items()
        }

    async def search_warnings(self, search: Search) -> list[Problem]:
        """Return the `warnings` for the possible records that match the rest of a widened search."""
        keys: list[str] = []
        for widened, possible in self._doubtful:
            if len(others := [each for each in search.conditions if each is not widened]) < len(search.conditions):
                hits = await all_matches(self._store, Search(search.type, (possible, *others)), limit=_EXAMINED_MAX)
                keys += [each.key for each in hits if not widened.holds(own_entries(each.entries))]
        return await self.warnings(keys)

    async def chart_warnings(self, certain: Chart, possible: Chart) -> list[Problem]:
        """Return the `warnings` for the possible part of a chart."""
        if numbers := self.numbers(possible):
            numbers = sorted({*numbers}.difference(self.numbers(certain)))[:_EXAMINED_MAX]
        return await self.warnings([it.key for it in self._store.read(numbers) if not it.key.startswith("Patient/")])

    async def warnings(self, keys: Sequence[str]) -> list[Problem]:
        """Return a warning that these possible records were left out, if the caller may see any."""
        hidden = {*await self._caller.hidden(keys), *await self._caller.denied(keys)}
        if not (shown := [key for key in dict.fromkeys(keys) if key not in hidden][:_SHOWN]):
            return []
        text = (
            f"Records that may be about this patient are left out, such as {', '.join(shown)}. They belong to a "
            "linked patient who is not merged into this one, or name an ambiguous identifier."
        )
        return [Problem("", "incomplete", text, "warning")]

    async def _naming(self, patients: Sequence[str], type_: str) -> list[IndexHit]:
        """Return the records whose subject has the value of one of these patients' identifiers."""
        hits: dict[int, IndexHit] = {}
        async for page in values_at(self._caller.service, patients if self._has_named else ()):
            deleted = [key for key, versions in page if versions and not versions[0].content]
            known = [*dict(page).values(), *[await earlier_versions(self._caller.service, key) for key in deleted]]
            numbers = self._with(NAMED, {name.value for versions in known for name in identifiers_of(versions)})
            numbers = self._store.having(numbers, (type_, "")) if type_ else numbers
            for start in range(0, len(numbers) or 1, _AT_ONCE):
                hits |= {
                    it.number: it._replace(entries=()) for it in self._store.read(numbers[start : start + _AT_ONCE])
                }
                await asyncio.sleep(0)
        return [hits[each] for each in sorted(hits)]

    def _with(self, name: str, keys: Iterable[str]) -> list[int]:
        ranges = [IndexRange(name, key, f"{key}\0") for key in keys]
        return [number for each in ranges for number in self._store.numbers([each], after=0, limit=ALL)]
