"""Chained search and `_has`: each chain is searched first, and its matches become a condition of the search.

    Observation?patient.identifier=17              Patient?identifier=17, then Observation?patient=…
    Patient?_has:Condition:patient:code=4405       Condition?code=4405, then Patient?_id=…

Promise:    a record that a consent hides from the caller affects no result: a chain treats it as absent. But a chain
            that names only such records, by `_id` or `identifier`, gets a warning. A bare empty result would
            tell a clinician that the patient has no such records.
Checked by: tests/systems/clinical/test_chains.py
"""

import asyncio
from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec.structs import replace

from ropewalk.storage import IndexHit, InvertedIndex
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.fhir.search import Chain, Condition, Search, with_ids
from ropewalk.systems.clinical.limits import CHAIN_MATCHES_MAX
from ropewalk.systems.clinical.machine.consents import EMERGENCY
from ropewalk.systems.clinical.search.charts import Charts
from ropewalk.systems.clinical.search.search import all_matches, estimate, own_entries, patients_of
from ropewalk.systems.clinical.site.outcomes import Refused
from ropewalk.systems.clinical.site.requests import FhirRequest

_CHECKED_AT_ONCE: Final = 256
"""How many records' consents are checked in one turn of the event loop."""


class Links(NamedTuple):
    """The records that a chained search parameter has matched.

    They are keyed by their own key or, for `_has`, by the key that they refer to. `denying` are the patients who
    hide all the records that the parameter names.
    """

    chain: Chain
    records: Mapping[str, Sequence[IndexHit]]
    denying: frozenset[str] = frozenset()

    def condition(self, type_: str) -> Condition:
        """Return the condition that a resource of the searched type is linked to one of the records."""
        if self.chain.is_reverse:
            return with_ids(type_, [key.partition("/")[2] for key in self.records])
        return self.chain.link.condition(self.records)

    def patients(self, matches: Sequence[IndexHit]) -> list[str]:
        """Return the patients of the records that these matches are linked to."""
        if self.chain.is_reverse:
            keys = [each.key for each in matches]
        else:
            keys = [key for each in matches for key in self.chain.link.references(own_entries(each.entries))]
        return [
            patient
            for key in dict.fromkeys(keys)
            for each in self.records.get(key, ())
            for patient in patients_of(each)
        ]


async def resolve_chains(
    caller: FhirRequest, store: InvertedIndex, charts: Charts, search: Search
) -> tuple[Search, list[Links]]:
    """Return the search with a condition in place of each chain, and the records that each chain has found.

    Raises Refused if a chain has too many matches.
    """
    resolved, found = replace(search, chains=()), list[Links]()
    # A chain that identifies a record has few matches, which narrow the other chains.
    for chain in sorted(search.chains, key=lambda each: not each.identifies):
        records: dict[str, list[IndexHit]] = {}
        hits, denying = await _visible(caller, chain, await _matches(store, charts, resolved, chain))
        targets = await _targets(charts, chain, hits) if chain.is_reverse else {}
        for hit in hits:
            for key in targets.get(hit.key, (hit.key,)):
                records.setdefault(key, []).append(hit)
        found.append(Links(chain, records, denying))
        condition = await charts.condition(search.type, found[-1].condition(search.type))
        resolved = replace(resolved, conditions=(*resolved.conditions, condition))
    return resolved, found


async def _matches(store: InvertedIndex, charts: Charts, outer: Search, chain: Chain) -> list[IndexHit]:
    """Return the matches of a chain's searches. Raises Refused if there are too many."""
    hits: list[IndexHit] = []
    for inner in await _narrowed(store, charts, outer, chain):
        hits += await all_matches(store, await charts.widened(inner), limit=CHAIN_MATCHES_MAX + 1 - len(hits))
        if len(hits) > CHAIN_MATCHES_MAX:
            text = (
                f"{chain.parameter} matches more than {CHAIN_MATCHES_MAX:,} resources. "
                "Use a more specific value, or add a parameter that narrows the search."
            )
            raise Refused(HTTPStatus.BAD_REQUEST, [Problem(chain.parameter, "too-costly", text)])
    return hits


async def _narrowed(store: InvertedIndex, charts: Charts, outer: Search, chain: Chain) -> Sequence[Search]:
    """Limit a chain's searches to the records linked to the matches of `outer`, if those are fewer.

    So `Observation?patient=17&encounter.class=AMB` examines one patient's encounters. A chain that identifies a
    record is not limited, since its warning must not depend on what else matches.
    """
    if chain.identifies or not outer.conditions:
        return chain.searches
    inner_count = min(
        sum(estimate(store, each, limit=CHAIN_MATCHES_MAX) for each in chain.searches), CHAIN_MATCHES_MAX
    )
    if estimate(store, outer, limit=inner_count) >= inner_count:
        return chain.searches
    candidates = await all_matches(store, outer, limit=CHAIN_MATCHES_MAX)
    if chain.is_reverse:
        linked = {each.type: chain.link.condition([hit.key for hit in candidates]) for each in chain.searches}
    else:
        ids: dict[str, list[str]] = {}
        for targets in (await _targets(charts, chain, candidates)).values():
            for type_, _, id_ in (key.partition("/") for key in targets):
                ids.setdefault(type_, []).append(id_)
        linked = {type_: with_ids(type_, some) for type_, some in ids.items()}
    return [
        replace(each, conditions=(linked[each.type], *each.conditions))
        for each in chain.searches
        if each.type in linked
    ]


async def _targets(charts: Charts, chain: Chain, hits: Sequence[IndexHit]) -> Mapping[str, list[str]]:
    """Return the resources that each record refers to by the link of a chain."""
    link = chain.link
    references = {hit.key: link.references(own_entries(hit.entries)) for hit in hits}
    if link.type == "Patient" or link.target not in ("", "Patient"):
        return references
    return await charts.targets(references, [place.name for place in link.parameter.places])


async def _visible(
    caller: FhirRequest, chain: Chain, hits: Sequence[IndexHit]
) -> tuple[list[IndexHit], frozenset[str]]:
    """Return the matches of a chained search that consents let the caller see, and `Links.denying`."""
    denied: dict[str, str] = {}
    for start in range(0, len(hits), _CHECKED_AT_ONCE):
        keys = [each.key for each in hits[start : start + _CHECKED_AT_ONCE]]
        denied |= await caller.denied(keys)
        await asyncio.sleep(0)
    if chain.identifies and hits and caller.asked.why == EMERGENCY:
        await caller.check_consents([each.key for each in hits])
    visible = [each for each in hits if each.key not in denied]
    return visible, frozenset(denied.values() if chain.identifies and not visible else ())
