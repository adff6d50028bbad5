"""The restriction of a search to a caller's rights, before it runs.

Promise:    a record that the caller may not see affects no match, total, page or chain.
Checked by: tests/systems/clinical/test_access.py
"""

import asyncio
from typing import Final

from msgspec.structs import replace

from ropewalk.storage import IndexRange, InvertedIndex
from ropewalk.systems.clinical.fhir.search import Chain, Condition, Search, with_ids
from ropewalk.systems.clinical.machine.ownership import SHARED, is_own
from ropewalk.systems.clinical.search.search import ABOUT, patients_of
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.requests import FhirRequest

_READ_AT_ONCE: Final = 256


async def restricted(caller: FhirRequest, finder: Finder, search: Search) -> Search:
    """Return the search with the caller's limit as a condition. Raises Problem (403) if it may not search."""
    rights = caller.rights
    if rights is None:
        return search
    rights.check(search.type, "s")
    hidden = [each for each in search.revincludes if not rights.sees(each.type)]
    search = replace(
        search,
        chains=tuple([await _restricted_chain(caller, finder, each) for each in search.chains]),
        revincludes=tuple([each for each in search.revincludes if each not in hidden]),
        ignored=(*search.ignored, *(f"_revinclude={each.type}:{each.parameter.name}" for each in hidden)),
    )
    if not rights.patient:
        return search
    condition = await _visible(caller, await finder.caught_up(caller.service), search.type, rights.patient)
    return replace(search, conditions=(*search.conditions, condition))


async def _restricted_chain(caller: FhirRequest, finder: Finder, chain: Chain) -> Chain:
    """Restrict a chain to the types that the caller may search. If there is none, the first one is refused."""
    searches = [each for each in chain.searches if caller.rights is None or caller.rights.may(each.type, "s")]
    return chain._replace(
        searches=tuple([await restricted(caller, finder, each) for each in searches or chain.searches])
    )


async def _visible(caller: FhirRequest, store: InvertedIndex, type_: str, patient: str) -> Condition:
    """Return the condition that a resource of this type is the patient's own, or shared."""
    if type_ in SHARED:
        # Without the type's prefix, the entries for a resource's patients have no name.
        return Condition(ABOUT, (), True, lambda entries: all(name or key in ("", patient) for name, key in entries))
    about, ids, after = IndexRange(ABOUT, patient, f"{patient}\0"), list[str](), 0
    while numbers := store.numbers([about], after=after, limit=_READ_AT_ONCE):
        hits = store.read(store.having(numbers, (type_, "")))
        keys = [each.key for each in hits if is_own(each.key, patients_of(each), patient)]
        # The index knows only local references.
        hidden = await caller.hidden(keys)
        ids += [key.partition("/")[2] for key in keys if key not in hidden]
        after = numbers[-1]
        await asyncio.sleep(0)
    return with_ids(type_, ids)
