"""`Patient/{id}/$everything`: a patient's records, followed by the resources that they refer to.

The supporting resources, such as practitioners, medications and files, are found by following links from record to
record. The records of other patients are neither included nor followed.

Promise:    no resource is on two pages.
Checked by: tests/systems/clinical/test_everything.py
"""

import asyncio
import re
from bisect import bisect_right
from collections.abc import AsyncIterator, Iterable, Sequence
from functools import partial
from http import HTTPStatus
from typing import Final
from urllib.parse import urlencode

import msgspec
from starlette.responses import Response

from ropewalk.runtime import Operation, Parameter
from ropewalk.storage import IndexHit, InvertedIndex
from ropewalk.systems.clinical.fhir.codec import read_roughly
from ropewalk.systems.clinical.fhir.definitions import RESOURCES
from ropewalk.systems.clinical.fhir.index_entries import index, parameters_of
from ropewalk.systems.clinical.fhir.outcomes import Problem as Issue
from ropewalk.systems.clinical.fhir.search import Search, parse
from ropewalk.systems.clinical.limits import PAGE_MAX
from ropewalk.systems.clinical.machine.identities import patient_names, subject_names
from ropewalk.systems.clinical.machine.messages import Look
from ropewalk.systems.clinical.machine.versions import Versions, text_of, unpacked
from ropewalk.systems.clinical.routes.routes import count_in, preference, since_in
from ropewalk.systems.clinical.routes.search_routes import Pairs, pairs_of
from ropewalk.systems.clinical.search.arrivals import Arrivals, arrivals_since
from ropewalk.systems.clinical.search.bundles import AFTER, searchset
from ropewalk.systems.clinical.search.charts import Charts
from ropewalk.systems.clinical.search.cursors import IndexCursor
from ropewalk.systems.clinical.search.search import Matches, number_in
from ropewalk.systems.clinical.search.search_index import Finder
from ropewalk.systems.clinical.site.disclosure import patients_in
from ropewalk.systems.clinical.site.feed import values_at
from ropewalk.systems.clinical.site.links import references_of, urls_of
from ropewalk.systems.clinical.site.outcomes import fhir_response, refused
from ropewalk.systems.clinical.site.requests import FhirRequest, operation
from ropewalk.systems.clinical.site.resources import first_ms, json_of

_PARAMETERS: Final = (
    Parameter("start", "Only records of care from this date on."),
    Parameter("end", "Only records of care up to this date."),
    Parameter("_since", "Only resources with a change that arrived at this site from this time on."),
    Parameter("_type", "Only resources of these types, with commas between them."),
    Parameter("_count", "Entries in one page, at most.", int),
)
_KNOWN: Final = frozenset((*(each.name for each in _PARAMETERS), AFTER, "_format", "_pretty"))

_CARE_DATES: Final = (
    *("authoredon", "date", "effective", "effective-time", "onset-date", "recorded-date", "occurrence", "authored"),
    *(
        "authored-on",
        "whenhandedover",
        "whenprepared",
        "collected",
        "started",
        "start-date",
        "sent",
        "created",
        "period",
    ),
)
"""The search parameters that give a record's date of care. The first for which it has a value counts."""

_LINK: Final = re.compile(r"(?:https?(://.+)/)?([A-Z][A-Za-z]+/[A-Za-z0-9.-]{1,64})(?:/_history/.*)?")


class _Filter:
    """The parameters of a request that select resources. Raises Refused if one is invalid."""

    def __init__(self, pairs: Pairs, arrivals: Arrivals, *, lenient: bool) -> None:
        given = dict(pairs)
        if unknown := next((name for name in given if name not in _KNOWN and not lenient), ""):
            text = f"$everything has no parameter {unknown!r}. It has start, end, _since, _type and _count."
            raise refused(HTTPStatus.BAD_REQUEST, text)
        self._types = {each.strip() for name, value in pairs if name == "_type" for each in value.split(",")} - {""}
        if invalid := sorted(self._types - RESOURCES):
            raise refused(HTTPStatus.BAD_REQUEST, f"Invalid _type: FHIR R4 has no resource type {invalid[0]!r}.")
        self._arrivals = arrivals
        self._bounds: list[str] = []
        for name, prefix in (("start", "ge"), ("end", "le")):
            if name in given:
                if first_ms(given[name]) is None or "," in given[name]:
                    text = f"Invalid {name} {given[name]!r}. Use a date, as in 2020-01-31."
                    raise refused(HTTPStatus.BAD_REQUEST, text)
                self._bounds.append(prefix + given[name])
        self._searches: dict[str, list[tuple[Search, Search]]] = {}

    def admits(self, key: str, versions: Versions) -> bool:
        """Return True if a resource has a wanted type, and was changed recently enough."""
        is_recent = any(each.content for each in versions) and any(map(self._arrivals.includes, versions))
        return is_recent and (not self._types or key.partition("/")[0] in self._types)

    def is_in_period(self, key: str, versions: Versions) -> bool:
        """Return True if a record's date of care overlaps the period from `start` to `end`, or if it has none."""
        if not self._bounds:
            return True
        searches = self._searches_for(key.partition("/")[0])
        return any(
            next((within.holds(entries) for has_date, within in searches if has_date.holds(entries)), True)
            for entries in (index(read_roughly(text_of((each,)))) for each in versions if each.content)
        )

    def _searches_for(self, type_: str) -> list[tuple[Search, Search]]:
        if type_ not in self._searches:
            known = parameters_of(type_)
            self._searches[type_] = [
                (parse(type_, [(f"{name}:missing", "false")]), parse(type_, [(name, each) for each in self._bounds]))
                for name in _CARE_DATES
                if name in known and known[name].kind == "date"
            ]
        return self._searches[type_]


def everything_operations(finder: Finder) -> list[Operation]:
    """Return the `$everything` operations."""
    path, summary = "/fhir/Patient/{id}/$everything", "Get everything about a patient"
    give = partial(_everything, finder)
    return [operation(method, path, summary, "operation", give, more=_PARAMETERS) for method in ("GET", "POST")]


async def _everything(finder: Finder, caller: FhirRequest) -> Response:
    pairs = await pairs_of(caller)
    patient, given = f"Patient/{caller.http.path_params['id']}", dict(pairs)
    await caller.reach_token()
    arrivals = await arrivals_since(caller.service, since_in(given))
    wanted = _Filter(pairs, arrivals, lenient=preference(caller.http, "handling") == "lenient")
    caller.ask_for(f"{patient}/$everything")
    if caller.rights is not None:
        caller.rights.check("Patient", "r")
    if caller.only_patient not in ("", patient):
        raise refused(HTTPStatus.NOT_FOUND, f"There is no {patient} at this site.")
    await caller.check_consents([patient], patients=[patient])
    store = await finder.caught_up(caller.service)
    charts = Charts(caller, store)
    certain, possible = await charts.of([patient])
    if not (numbers := charts.numbers(certain)):
        await caller.tell(Look(msgspec.structs.replace(caller.asked, does="read"), (patient,)))
    count = count_in(given, default=PAGE_MAX)
    cursor = IndexCursor(store, given.get(AFTER, ""))
    matches = await _page(store, caller, numbers, wanted, after=cursor.after, count=count)
    keys = tuple([each.key for each in matches.found])
    reply, token = await caller.tell(Look(caller.asked, keys, patients=(patient,)))
    found = {
        key: msgspec.Raw(json_of(versions))
        for key, versions in zip(keys, reply.found, strict=True)
        if wanted.admits(key, versions)
    }
    url, used = f"{caller.base}/{patient}/$everything", [each for each in pairs if each[0] in _KNOWN - {AFTER}]
    links = {"self": f"{url}?{urlencode(used)}".rstrip("?")}
    if matches.next is not None:
        links["next"] = f"{url}?{urlencode([*used, (AFTER, cursor.next(matches.next))])}"
    warnings = [] if given.get(AFTER) else await charts.chart_warnings(certain, possible)
    warnings += arrivals.remarks
    warnings += [
        Issue("", "not-supported", f"{name} was ignored.", "warning") for name in given if name not in _KNOWN
    ]
    return fhir_response(
        caller.tagged(searchset(matches, found, base=caller.base, links=links, more=warnings)), token=token
    )


async def _page(
    store: InvertedIndex, caller: FhirRequest, numbers: Sequence[int], wanted: _Filter, *, after: str, count: int
) -> Matches:
    """Return a page. Its cursor is the index number of a record, or the key of a supporting resource.

    The total and the supporting resources depend on all records, so only the first and the last pages read them all.
    """
    is_past_records = "/" in after
    if after and not is_past_records:
        page: list[IndexHit] = []
        async for hit, versions in _records(store, caller, numbers, wanted, after=after):
            page += [hit] if wanted.admits(hit.key, versions) else []
            if len(page) > count:
                return Matches(page[:count], (), None, str(page[count - 1].number))
    number = 0 if is_past_records else number_in(after)
    page, total, linked, own = [], 0, set[str](), set[str]()
    async for hit, versions in _records(store, caller, numbers, wanted, after=""):
        linked.update(_links(versions, caller.base))
        own.add(hit.key)
        if wanted.admits(hit.key, versions):
            total += 1
            page += [hit] if not is_past_records and hit.number > number and len(page) <= count else []
    supporting = await _supporting(caller, linked, own, wanted)
    page += [IndexHit(0, key, "", ()) for key in supporting if not is_past_records or key > after]
    last = page[count - 1] if len(page) > count else None
    return Matches(page[:count], (), total + len(supporting), last and str(last.number or last.key))


async def _records(
    store: InvertedIndex, caller: FhirRequest, numbers: Sequence[int], wanted: _Filter, *, after: str
) -> AsyncIterator[tuple[IndexHit, Versions]]:
    """Yield the patient's records in the period of care, in index order."""
    for start in range(bisect_right(numbers, number_in(after)), len(numbers), PAGE_MAX):
        hits = {each.key: each for each in store.read(numbers[start : start + PAGE_MAX])}
        async for key, versions in _stored(caller, [*hits]):
            if wanted.is_in_period(key, versions):
                yield hits[key], versions


async def _supporting(caller: FhirRequest, linked: set[str], own: set[str], wanted: _Filter) -> list[str]:
    """Return the sorted keys of the non-patient resources, such as practitioners, reachable from `linked`."""
    keys, seen = list[str](), {*own}
    while new := sorted(linked - seen):
        seen.update(new)
        async for key, versions in _stored(caller, new):
            is_named = any(map(subject_names, versions)) and (await caller.subjects([key]))[key].certain
            if not is_named and not any(each.patients for each in versions):
                linked.update(_links(versions, caller.base))
                keys += [key] if wanted.admits(key, versions) else []
    return sorted(keys)


async def _stored(caller: FhirRequest, keys: Sequence[str]) -> AsyncIterator[tuple[str, Versions]]:
    """Yield the versions of those resources that exist and that the caller may see, without an audit event."""
    async for page in values_at(caller.service, keys):
        hidden = await caller.hidden([key for key, _ in page])
        # A file, or a record such as a Group, may also be about another patient.
        shared = [
            key
            for key, versions in page
            if key.startswith("Binary/")
            or len(patients_in([(key, versions)])) > 1
            or any(map(patient_names, versions))
        ]
        hidden.update(await caller.denied(shared))
        for key, versions in page:
            if key not in hidden and any(each.content for each in versions):
                yield key, versions
        await asyncio.sleep(0)


def _links(versions: Versions, base: str) -> Iterable[str]:
    """Yield the keys of this server's resources that these versions link to."""
    server = base[base.index("://") :]
    for version in versions:
        content = unpacked(version.content)
        for link in (*references_of(content), *urls_of(content)):
            found = _LINK.fullmatch(link)
            if found and found[1] in (None, server) and found[2].partition("/")[0] in RESOURCES:
                yield found[2]
