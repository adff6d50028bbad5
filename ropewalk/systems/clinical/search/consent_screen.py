"""The removal of denied records from a search, before its matches are paged and counted.

Promise:    a record that a consent hides affects no page, cursor or total.
Checked by: tests/systems/clinical/test_consent_screen.py
"""

import asyncio
from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Final

from ropewalk.storage import IndexHit, IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.index_entries import SEPARATOR
from ropewalk.systems.clinical.limits import SEARCH_REVIEWS_MAX
from ropewalk.systems.clinical.machine.audit_trail import TRAIL_KEY
from ropewalk.systems.clinical.machine.consents import EMERGENCY
from ropewalk.systems.clinical.machine.messages import Note, Status
from ropewalk.systems.clinical.search.search import ABOUT, ALL, EVENT, INDIRECT, patients_of
from ropewalk.systems.clinical.site.binaries import BINARY, BINARY_KEY
from ropewalk.systems.clinical.site.disclosure import audit_denial
from ropewalk.systems.clinical.site.requests import FhirRequest

_CONSENTS: Final = (IndexRange("Consent"),)
_AT_ONCE: Final = 256
_PATIENT_ENDING: Final = f"{SEPARATOR}Patient"


class ConsentScreen:
    """The decisions of patients' consents about one search."""

    def __init__(self, caller: FhirRequest, store: InvertedIndex) -> None:
        self._caller = caller
        self._store = store
        self._denies: dict[str, bool] = {}
        self._withheld: dict[str, None] = {}

    @classmethod
    def of(cls, caller: FhirRequest, store: InvertedIndex) -> ConsentScreen | None:
        """Return the screen for a caller's search, or None if no consent can hide a record."""
        applies = caller.asked.who and caller.asked.why != EMERGENCY and store.count(_CONSENTS, limit=1)
        return cls(caller, store) if applies else None

    async def permitted(self, hits: Sequence[IndexHit]) -> list[IndexHit]:
        """Return the hits that the caller may see, in order."""
        about = [_patients(each) for each in hits]
        denying = await self.withhold(patient for patients in about for patient in patients)
        hidden = await self.hidden([each.key for each in hits if _is_indirect(each)])
        return [
            hit
            for hit, patients in zip(hits, about, strict=True)
            if denying.isdisjoint(patients) and hit.key not in hidden
        ]

    async def hidden(self, keys: Sequence[str]) -> set[str]:
        """Return the keys of the stored records that the caller may not see."""
        denied = await self._caller.denied(keys)
        self._withheld.update(dict.fromkeys(denied.values()))
        return {*denied}

    async def withhold(self, patients: Iterable[str]) -> set[str]:
        """Return the patients who deny the caller access, and remember them for `audit`."""
        denying = await self._denying(patients)
        self._withheld.update(dict.fromkeys(sorted(denying)))
        return denying

    async def count_hidden(self, type_: str, *, limit: int) -> int | None:
        """Count the hidden resources of a type. Return None from `limit` consents or indirect records to check."""
        store, hidden, after = self._store, set[int](), 0
        if type_ in (BINARY, EVENT) or store.count(_CONSENTS, limit=limit) == limit:
            return None
        while numbers := store.numbers(_CONSENTS, after=after, limit=_AT_ONCE):
            people = await self._caller.people([each for hit in store.read(numbers) for each in patients_of(hit)])
            for patient in await self._denying(each for person in people.values() for each in person.linked):
                records = store.numbers([IndexRange(ABOUT, patient, f"{patient}\0")], after=0, limit=ALL)
                hidden.update(store.having(records, (type_, "")))
                await asyncio.sleep(0)
            after = numbers[-1]
        if not any(self._denies.values()):
            return 0
        indirect, after = [IndexRange(INDIRECT, type_, f"{type_}\0")], 0
        if store.count(indirect, limit=limit) == limit:
            return None
        while numbers := store.numbers(indirect, after=after, limit=_AT_ONCE):
            by_key = {hit.key: hit.number for hit in store.read(numbers)}
            hidden.update(by_key[key] for key in await self._caller.denied([*by_key]))
            after = numbers[-1]
            await asyncio.sleep(0)
        return len(hidden)

    async def audit(self) -> None:
        """List the patients whose records were withheld for review."""
        patients = islice(self._withheld, SEARCH_REVIEWS_MAX)
        await asyncio.gather(*(audit_denial(self._caller, each) for each in patients))
        if (rest := len(self._withheld) - SEARCH_REVIEWS_MAX) > 0:
            await self._caller.tell(Note(self._caller.asked, Status.FORBIDDEN, withheld=rest))

    async def _denying(self, patients: Iterable[str]) -> set[str]:
        wanted = {*patients}
        if unknown := [each for each in wanted if each not in self._denies]:
            denying = await self._caller.denying(unknown)
            self._denies.update({each: each in denying for each in unknown})
        return {each for each in wanted if self._denies[each]}


def _is_indirect(hit: IndexHit) -> bool:
    """Return True if only the machine knows all patients of a record."""
    return hit.key.startswith(BINARY_KEY) or any(name == INDIRECT for name, _ in hit.entries)


def _patients(hit: IndexHit) -> list[str]:
    if not hit.key.startswith(TRAIL_KEY):
        return patients_of(hit)
    return [f"Patient/{key.partition(SEPARATOR)[0]}" for _, key in hit.entries if key.endswith(_PATIENT_ENDING)]
