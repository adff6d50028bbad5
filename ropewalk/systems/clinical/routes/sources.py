"""`$check-import`: whether the entries of a bundle would replace records of another source. It changes nothing.

Each entry of the response has a status:

    201    there is no such record
    200    there is one. If the entry has a resource, it may replace the record
    304    it has or had the version that `ifMatch` and `ifModifiedSince` describe, so a copy of that came from here
    409    nothing shows that both are one record, or the caller may not read it, and so may confirm no guess

An entry with a `fullUrl` asks about a link to that URL instead. It gets 409 if the record was imported only from
other URLs and the caller may read it, and otherwise 200.

Checked by: tests/systems/clinical/cli/test_import_sources.py
"""

from http import HTTPStatus
from typing import Final

import msgspec
from starlette.responses import Response

from ropewalk.runtime import Parameter
from ropewalk.systems.clinical.fhir.codec import Resource, read_roughly, write
from ropewalk.systems.clinical.fhir.outcomes import Problem, outcome
from ropewalk.systems.clinical.limits import BUNDLE_BYTES_MAX, PAGE_MAX
from ropewalk.systems.clinical.machine.consents import EMERGENCY
from ropewalk.systems.clinical.machine.versions import Versions, key_of_version, unpacked
from ropewalk.systems.clinical.site.bodies import body_in, parsed
from ropewalk.systems.clinical.site.disclosure import audit_denial
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import earlier_versions, values_at
from ropewalk.systems.clinical.site.origins import origins_of
from ropewalk.systems.clinical.site.outcomes import fhir_response, refused
from ropewalk.systems.clinical.site.requests import FhirRequest, note, operation
from ropewalk.systems.clinical.site.resources import first_ms
from ropewalk.systems.clinical.site.same_record import contradicts, has_same_origin, is_equal, shows_one_record
from ropewalk.systems.clinical.site.strong import creators_of

_DENIED: Final = "exists, and can't be compared because a consent denies this caller access"
_UNREADABLE: Final = "exists, and can't be compared because this caller may not read it"


class _Request(msgspec.Struct):
    url: str
    ifMatch: str = ""
    ifModifiedSince: str = ""


class _Candidate(msgspec.Struct):
    request: _Request
    resource: Resource | None = None
    fullUrl: str = ""


class _Candidates(msgspec.Struct):
    entry: list[_Candidate]


async def _check_import(caller: FhirRequest) -> Response:
    entries = _entries_in(await body_in(caller.http, bytes_max=BUNDLE_BYTES_MAX))
    keys = [each.request.url for each in entries]
    caller.ask_for("$check-import")
    if caller.rights is not None:
        for key in (each.request.url for each in entries if not each.fullUrl):
            caller.rights.check(key.partition("/")[0], "u")
    await caller.reach_token()
    creators = dict(zip(keys, await creators_of(caller.service, keys), strict=True))
    hidden = await caller.hidden(keys) if caller.only_patient else set()
    is_named = caller.http.query_params.get("anySite") == "true"
    site = "" if caller.homes is None or is_named else caller.homes.site
    denied = await caller.denied(keys)
    responses, compared = list[Resource](), list[str]()
    async for page in values_at(caller.service, keys):
        for key, versions in page:
            resource = entries[len(responses)].resource
            exists = bool(versions) and key not in hidden
            response: Resource = {"status": "200 OK" if exists else "201 Created"}
            if url := entries[len(responses)].fullUrl:
                response = {"status": "200 OK"}
                is_readable = exists and key not in denied and (caller.rights is None or caller.rights.sees(key))
                if is_readable and (other := await _other_origin(caller, key, versions, url)):
                    compared.append(key)
                    response = _conflict(f"It links to {url}, but the stored {key} came from {other}.")
            elif exists and await _has_version(caller, entries[len(responses)].request, versions):
                response = {"status": "304 Not Modified"}
            elif exists and resource is not None:
                compared.append(key)
                other_site = creators[key] if site not in ("", creators[key]) else ""
                if key in denied or not (caller.rights is None or caller.rights.sees(key)):
                    reason = _DENIED if key in denied else _UNREADABLE
                else:
                    reason = await _other_source(caller, key, versions, resource, other_site, is_named=is_named)
                if reason:
                    response = _conflict(f"{key} {reason}.")
            responses.append({"response": response})
    for patient in sorted({denied[key] for key in compared if key in denied}):
        await audit_denial(caller, patient)
    if caller.asked.why == EMERGENCY:
        await caller.check_consents(compared)
    await note(caller.service, caller.asked, compared)
    return fhir_response(caller.tagged({"resourceType": "Bundle", "type": "batch-response", "entry": responses}))


def _conflict(text: str) -> Resource:
    return {"status": "409 Conflict", "outcome": outcome([Problem("", "conflict", text)])}


async def _other_origin(caller: FhirRequest, key: str, versions: Versions, url: str) -> str:
    """Return a URL that a record was imported from, or "" if it has none, or any of its versions came from `url`."""
    urls = _origin_urls(key, versions)
    if url not in urls:
        urls += _origin_urls(key, await earlier_versions(caller.service, key))
    return "" if url in urls or not urls else urls[0]


def _origin_urls(key: str, versions: Versions) -> list[str]:
    origins = [origin for each in _resources(versions) for origin in origins_of(each)]
    return [each.record for each in origins if each.record.endswith(f"/{key}")]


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


async def _other_source(
    caller: FhirRequest, key: str, versions: Versions, resource: Resource, other_site: str, *, is_named: bool
) -> str:
    """Return why a stored record may be of another source than `resource`, which may be invalid, or else "".

    `is_named` means that the key has the name of its source.
    """
    new, stored = read_roughly(write(resource)), _resources(versions)
    is_renamed = any(each.key != key for each in origins_of(new)[-1:])
    if any(is_equal(new, old) or (is_renamed and has_same_origin(new, old)) for old in stored):
        return ""
    if other_site:
        return f"was created at the site {other_site}"
    if any(contradicts(new, old) for old in stored):
        return "is stored with other identifiers, about another person, or with another meta.source"
    # A patch or a deletion has no id, and says itself which record it means.
    if is_named or "id" not in new or not stored or any(shows_one_record(new, old) for old in stored):
        return ""
    meta = new["meta"] if isinstance(new.get("meta"), dict) else {}
    exported = _Request(key, str(meta.get("versionId", "")), str(meta.get("lastUpdated", "")))
    if await _has_version(caller, exported, versions):
        return ""
    if any(shows_one_record(new, old) for old in _resources(await earlier_versions(caller.service, key))):
        return ""
    return "is stored with other content, and nothing but the id shows that both are one record"


def _resources(versions: Versions) -> list[Resource]:
    return [read_roughly(unpacked(each.content)) for each in versions if each.content]


CHECK_IMPORT: Final = operation(
    "POST",
    "/fhir/$check-import",
    "Find the entries of a bundle that would replace records of another source",
    "operation",
    _check_import,
    more=(Parameter("anySite", "The ids have their source's name, so ignore which site created a record.", bool),),
)
