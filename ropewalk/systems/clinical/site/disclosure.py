"""Consents and auditing for responses that span many patients, such as exports and the server's history.

They leave out what is denied, so that one patient's consent does not stop the exchange of all other records.

Promise:    each patient whose record is withheld, or shown only in an emergency, is listed for review.
Checked by: tests/systems/clinical/test_history.py, test_bulk_export.py
"""

from collections.abc import Sequence
from http import HTTPStatus

import msgspec

from ropewalk.systems.clinical.machine.machine import EMERGENCY
from ropewalk.systems.clinical.machine.messages import Look
from ropewalk.systems.clinical.machine.versions import earlier_key
from ropewalk.systems.clinical.site.feed import Stored
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.requests import TREATMENT, FhirRequest, denied_keys


class Disclosure:
    """A filter of the records that one caller is about to receive. `denying` are the patients who denied so far."""

    def __init__(self, caller: FhirRequest, denying: set[str] | None = None) -> None:
        self._caller = caller
        self.denying = set[str]() if denying is None else denying

    async def permitted(self, records: Sequence[Stored]) -> list[Stored]:
        """Return the records that the caller may see, and audit each new denial. Their versions may be earlier ones.

        The caller must still audit the records that it sends.
        """
        asked = self._caller.asked
        if not asked.who:
            return [*records]
        is_emergency = asked.why == EMERGENCY
        # An earlier version may be about another patient than the current one.
        places = [(key, *(earlier_key(key, each) for each in versions)) for key, versions in records]
        if hidden := await self._caller.hidden([key for keys in places for key in keys]):
            records = [each for each, keys in zip(records, places, strict=True) if hidden.isdisjoint(keys)]
            places = [keys for keys in places if hidden.isdisjoint(keys)]
        every = [key for keys in places for key in keys]
        if is_emergency:
            denied = await denied_keys(self._caller.service, msgspec.structs.replace(asked, why=TREATMENT), every)
        else:
            denied = await self._caller.denied(every)
        for patient in sorted({*denied.values()} - self.denying):
            await audit_denial(self._caller, patient)
            self.denying.add(patient)
        return [
            each for each, keys in zip(records, places, strict=True) if is_emergency or denied.keys().isdisjoint(keys)
        ]


async def audit_denial(caller: FhirRequest, patient: str) -> None:
    """List a request for review because this patient's consent denies it."""
    try:
        await caller.tell(Look(caller.asked, (), patients=(patient,), only_tells=True))
    except Refused as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise


def patients_in(records: Sequence[Stored]) -> tuple[str, ...]:
    """Return the patients that these records are about, each once."""
    return tuple(dict.fromkeys(patient for _, versions in records for each in versions for patient in each.patients))
