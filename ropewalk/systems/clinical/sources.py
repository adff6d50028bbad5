"""`$check-import`: whether the entries of a bundle would replace records of another source. It changes nothing.

Each entry of the response has a status:

    201    there is no such record
    200    there is one. If the entry has a resource, it may replace the record
    304    it has or had the version that `ifMatch` and `ifModifiedSince` describe, so a copy of that came from here
    409    the record is of another source, or a consent hides it: a comparison would confirm a guess

Checked by: tests/systems/clinical/cli/test_import_sources.py
"""

from http import HTTPStatus
from typing import Final

import msgspec
from starlette.responses import Response

from ropewalk.runtime import Parameter
from ropewalk.systems.clinical.bodies import body_in, parsed
from ropewalk.systems.clinical.consents import EMERGENCY
from ropewalk.systems.clinical.disclosure import audit_denial
from ropewalk.systems.clinical.events import is_record
from ropewalk.systems.clinical.feed import values_at
from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly, write
from ropewalk.systems.clinical.fhir.outcomes import Problem, outcome
from ropewalk.systems.clinical.limits import BUNDLE_BYTES_MAX, PAGE_MAX
from ropewalk.systems.clinical.origins import origins_of, with_origins
from ropewalk.systems.clinical.outcomes import fhir_response, refused
from ropewalk.systems.clinical.requests import FhirRequest, note, operation
from ropewalk.systems.clinical.resources import PATIENT, first_ms
from ropewalk.systems.clinical.strong import creators_of
from ropewalk.systems.clinical.versions import Versions, key_of_version, unpacked

_DENIED: Final = "exists, and can't be compared because a consent denies this caller access"


class _Request(msgspec.Struct):
    url: str
    ifMatch: str = ""
    ifModifiedSince: str = ""


class _Candidate(msgspec.Struct):
    request: _Request
    resource: Resource | None = None


class _Candidates(msgspec.Struct):
    entry: list[_Candidate]


async def _check_import(caller: FhirRequest) -> Response:
    entries = _entries_in(await body_in(caller.http, bytes_max=BUNDLE_BYTES_MAX))
    keys = [each.request.url for each in entries]
    caller.ask_for("$check-import")
    if caller.rights is not None:
        for key in keys:
            caller.rights.check(key.partition("/")[0], "u")
    await caller.reach_token()
    creators = dict(zip(keys, await creators_of(caller.service, keys), strict=True))
    hidden = await caller.hidden(keys) if caller.only_patient else set()
    site = "" if caller.homes is None or caller.http.query_params.get("anySite") == "true" else caller.homes.site
    denied = await caller.denied(keys)
    responses, compared = list[Resource](), list[str]()
    async for page in values_at(caller.service, keys):
        for key, versions in page:
            resource = entries[len(responses)].resource
            exists = bool(versions) and key not in hidden
            response: Resource = {"status": "200 OK" if exists else "201 Created"}
            if exists and await _has_version(caller, entries[len(responses)].request, versions):
                response = {"status": "304 Not Modified"}
            elif exists and resource is not None:
                compared.append(key)
                other_site = creators[key] if site not in ("", creators[key]) else ""
                if reason := _DENIED if key in denied else _other_source(key, versions, resource, other_site):
                    response = {
                        "status": "409 Conflict",
                        "outcome": outcome([Problem("", "conflict", f"{key} {reason}.")]),
                    }
            responses.append({"response": response})
    for patient in sorted({denied[key] for key in compared if key in denied}):
        await audit_denial(caller, patient)
    if caller.asked.why == EMERGENCY:
        await caller.check_consents(compared)
    await note(caller.service, caller.asked, compared)
    return fhir_response(caller.tagged({"resourceType": "Bundle", "type": "batch-response", "entry": responses}))


async def _has_version(caller: FhirRequest, request: _Request, present: Versions) -> bool:
    if not request.ifMatch:
        return False
    earlier = await caller.versions_of(at) if (at := key_of_version(request.url, request.ifMatch)) else ()
    wanted = request.ifMatch, first_ms(request.ifModifiedSince)
    return any((each.id, each.time_ms) == wanted for each in (*present, *earlier))


def _entries_in(body: bytes) -> list[_Candidate]:
    try:
        entries = msgspec.convert(parsed(body), _Candidates).entry
    except msgspec.ValidationError as error:
        raise refused(HTTPStatus.BAD_REQUEST, f"Invalid bundle: {error}.") from error
    if not 0 < len(entries) <= PAGE_MAX or not all(is_record(each.request.url) for each in entries):
        raise refused(HTTPStatus.BAD_REQUEST, f"Send 1 to {PAGE_MAX:,} entries, each with a URL such as Patient/17.")
    return entries


def _other_source(key: str, versions: Versions, resource: Resource, other_site: str) -> str:
    """Return why a stored record is of another source than `resource`, which may be invalid, or else ""."""
    new = _without_version(read_roughly(write(resource)))
    contents = [read_roughly(unpacked(each.content)) for each in versions if each.content]
    stored = [*map(_without_version, contents)]
    urls = {each.record for each in origins_of(resource)[-1:] if "://" in each.record and each.key != key}
    if new in stored or any(each.record in urls for old in contents for each in origins_of(old)[-1:]):
        return ""
    if other_site:
        return f"was created at the site {other_site}"
    for old in stored:
        marks = zip(_marks(old), _marks(new), strict=True)
        is_other_person = all(
            old.get(each) and new.get(each) and old[each] != new[each] for each in ("name", "birthDate")
        )
        if is_other_person or any(before and after and before.isdisjoint(after) for before, after in marks):
            return "is stored with other identifiers, about another person, or with another meta.source"
    return ""


def _without_version(resource: Resource) -> Resource:
    resource = with_origins(resource, ())
    meta = resource["meta"] if isinstance(resource.get("meta"), dict) else {}
    return resource | {
        "meta": {name: each for name, each in meta.items() if name not in ("versionId", "lastUpdated")}
    }


def _marks(resource: Resource) -> tuple[set[str], ...]:
    """Return a resource's identifiers, patients and source. Versions of one record overlap in each."""
    given = resource.get("identifier")
    identifiers = [each for each in (given if isinstance(given, list) else [given]) if isinstance(each, dict)]
    patients = PATIENT.findall(write([resource.get(each) for each in ("subject", "patient", "beneficiary")]))
    # HAPI FHIR appends the id of each request as a fragment.
    source = str(resource["meta"].get("source", "")).partition("#")[0]
    return (
        {f"{each.get('system')}|{each.get('value')}" for each in identifiers},
        {each.decode() for each in patients},
        {source} - {""},
    )


CHECK_IMPORT: Final = operation(
    "POST",
    "/fhir/$check-import",
    "Find the entries of a bundle that would replace records of another source",
    "operation",
    _check_import,
    more=(Parameter("anySite", "Ignore which site created a record.", bool),),
)
