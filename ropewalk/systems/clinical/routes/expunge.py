"""The operation `$expunge`, which erases versions for good. Its first three parameters are those of HAPI FHIR.

    expungeDeletedResources    deleted resources, with all their versions
    expungePreviousVersions    the earlier versions of resources
    expungeEverything          a resource, even if it is not deleted; for a Patient, all their own records too
    expungeFailedUploads       the chunks of large files that no Binary uses

An erasure is a change like any other, so it reaches the other sites. `ropewalk purge` then removes the erased values
from a site's files.

Promise:    a version that is written during the request is not erased. A repeat completes an interrupted request.
            A record that a patient's erasure keeps stays under their consents.
Not given:  erasure of keys, which stay as tombstones and in the audit trail.
Checked by: tests/systems/clinical/test_expunge.py
"""

from collections.abc import AsyncIterator, Sequence
from http import HTTPStatus
from itertools import chain
from typing import Final, NamedTuple

from starlette.responses import Response

from ropewalk.http import parse_uint
from ropewalk.runtime import Parameter
from ropewalk.systems.clinical.machine.attribution import KEPT, Person, Subjects, kept_key, may_name_others
from ropewalk.systems.clinical.machine.audit_trail import TRAIL_KEY
from ropewalk.systems.clinical.machine.chunks import CHUNK_KEY, file_in, upload_key
from ropewalk.systems.clinical.machine.consent_index import CONSENT, FILE, denials_prefix
from ropewalk.systems.clinical.machine.consents import denied_actors
from ropewalk.systems.clinical.machine.messages import Erase
from ropewalk.systems.clinical.machine.ownership import record_key
from ropewalk.systems.clinical.machine.versions import version_id
from ropewalk.systems.clinical.routes.search_routes import Pairs, pairs_of
from ropewalk.systems.clinical.site.disclosure import patients_in
from ropewalk.systems.clinical.site.failed_uploads import unused_chunks
from ropewalk.systems.clinical.site.feed import Stored, range_of, scan
from ropewalk.systems.clinical.site.large_files import chunk_digests
from ropewalk.systems.clinical.site.outcomes import fhir_response, refused
from ropewalk.systems.clinical.site.requests import IN_BUNDLE, FhirRequest, operation
from ropewalk.systems.clinical.site.rights import ANY_TYPE

_KEYS_AT_ONCE: Final = 500
_SWITCHES: Final = {
    "expungeDeletedResources": "Erase deleted resources, with all their versions.",
    "expungePreviousVersions": "Erase earlier versions.",
    "expungeEverything": "Erase this resource even if it is not deleted. For a Patient, erase their records too.",
    "expungeFailedUploads": "Erase the chunks of uploads that failed over a day ago. Only for Binary or all types.",
}
_PARAMETERS: Final = (
    *(Parameter(name, summary, bool) for name, summary in _SWITCHES.items()),
    Parameter("limit", "Erase at most so many versions. Without it, there is no limit.", int),
)


class _Options(NamedTuple):
    deleted: bool
    previous: bool
    everything: bool
    uploads: bool
    limit: int | None


class _Erasure(NamedTuple):
    """A stored value to erase: its key, its version id, its large files' manifests, and its consent index entries."""

    key: str
    version: str
    manifests: tuple[str, ...]
    entries: tuple[str, ...]

    def pairs(self) -> list[tuple[str, str]]:
        return [*((entry, "") for entry in self.entries), (self.key, self.version)]


class _Plan(NamedTuple):
    """The values to erase. The `last` ones find and protect the others, so they go together at the end.

    `ties` are the entries to add for the records that are `kept`, and `stale_ties` those to remove.
    """

    first: Sequence[_Erasure]
    last: Sequence[_Erasure] = ()
    kept: Sequence[str] = ()
    ties: Sequence[str] = ()
    stale_ties: Sequence[str] = ()


async def _expunge(caller: FhirRequest) -> Response:
    if IN_BUNDLE in caller.http.scope:
        raise refused(HTTPStatus.BAD_REQUEST, "$expunge can't be part of a bundle. Send the request by itself.")
    if caller.rights is not None:
        caller.rights.check(ANY_TYPE, "d")
    if caller.key.startswith(TRAIL_KEY):
        raise refused(HTTPStatus.FORBIDDEN, f"{caller.key} belongs to the audit trail, which can't be erased.")
    options = _options(await pairs_of(caller), is_one="/" in caller.key)
    if options.uploads and caller.key not in ("", "Binary"):
        raise refused(HTTPStatus.BAD_REQUEST, "A failed upload belongs to no record. Use Binary/$expunge.")
    caller.ask_for(f"{caller.key}/$expunge".lstrip("/"))
    await caller.reach_token()
    is_patient = options.everything and caller.key.startswith("Patient/")
    plan = await _patient_plan(caller) if is_patient else await _plan(caller, options)
    # A file is found through its document.
    planned = sorted(plan.first, key=lambda each: (not each.key.startswith(FILE), each.key.startswith(CONSENT)))
    is_whole = options.limit is None or not planned or len(planned) + len(plan.last) <= options.limit
    planned = planned[: options.limit]
    unused = (await unused_chunks(caller))[: options.limit] if options.uploads else []
    steps = unused + [[(key, ""), (upload_key(key), "")] for key in await _unshared_chunks(caller, planned)]
    steps += [each.pairs() for each in planned]
    if is_whole and plan.last:
        steps.append([pair for each in plan.last for pair in each.pairs()])
        planned += plan.last
    steps += [[(key, "")] for key in plan.stale_ties if is_whole]
    batches = [
        tuple([pair for step in steps[start : start + _KEYS_AT_ONCE] for pair in step])
        for start in range(0, len(steps) or 1, _KEYS_AT_ONCE)
    ]
    for batch in batches if caller.rights is None else ():
        # Without access control, a caller whom a consent denies could otherwise erase it.
        await caller.check_consents([key for key, version in batch if version])
    for start in range(0, len(plan.ties), _KEYS_AT_ONCE):
        await caller.tell(Erase(caller.asked, (), tuple(plan.ties[start : start + _KEYS_AT_ONCE])))
    for batch in batches:
        _, token = await caller.tell(Erase(caller.asked, batch))
    parameters = [
        {"name": "count", "valueInteger": len(planned)},
        *([{"name": "chunks", "valueInteger": len(unused)}] if options.uploads else []),
        *({"name": "kept", "valueReference": {"reference": key}} for key in plan.kept),
    ]
    return fhir_response({"resourceType": "Parameters", "parameter": parameters}, token=token)


def _options(pairs: Pairs, *, is_one: bool) -> _Options:
    """Parse the parameters. Raises Refused if one is invalid, or none says what to erase."""
    given = {name: value for name, value in pairs if name not in ("_format", "_pretty")}
    for name, value in given.items():
        if not (parse_uint(value) if name == "limit" else name in _SWITCHES and value in ("true", "false")):
            text = f"Invalid {name}={value}. Use true or false for {', '.join(_SWITCHES)}, and a limit from 1."
            raise refused(HTTPStatus.BAD_REQUEST, text)
    deleted, previous, everything, uploads = (given.get(name) == "true" for name in _SWITCHES)
    if not (deleted or previous or everything or uploads):
        raise refused(HTTPStatus.BAD_REQUEST, f"Nothing was erased. Set one of {', '.join(_SWITCHES)} to true.")
    if everything and not is_one:
        text = "expungeEverything is for one resource or patient. Use a path such as Patient/17/$expunge."
        raise refused(HTTPStatus.BAD_REQUEST, text)
    return _Options(deleted, previous, everything, uploads, parse_uint(given.get("limit", "")))


async def _plan(caller: FhirRequest, options: _Options) -> _Plan:
    planned = list[_Erasure]()
    async for current, earlier in _resources(caller, caller.key):
        if options.everything or (options.deleted and not any(each.content for each in current[1])):
            planned += _whole(current, earlier)
        elif options.previous:
            planned += map(_erasure, earlier)
    return _Plan(planned)


async def _patient_plan(caller: FhirRequest) -> _Plan:
    """Plan to erase the records that are certainly and only about a patient, or about those merged into it."""
    person = (await caller.people([caller.key]))[caller.key]
    first, last, denials = list[_Erasure](), list[_Erasure](), list[_Erasure]()
    kept, ties, others = list[str](), set[str](), {*person.linked} - {*person.merged}
    async for current, earlier in _resources(caller, ""):
        key, about = current[0], await _subjects(caller, [current, *earlier])
        # A deleted file has no security context, but its earlier versions have.
        formerly = () if about[key].possible else [patient for each in about.values() for patient in each.certain]
        if not _is_only_of(person, key, about[key].certain or formerly):
            chosen = [each for each in earlier if _is_only_of(person, each[0], about[each[0]].certain)]
            first += map(_erasure, chosen)
            if left := [
                about[it[0]] for it in (current, *earlier) if it not in chosen and person.may_have(about[it[0]])
            ]:
                kept.append(key)
                # A record that is certainly a linked patient's is protected through the link.
                doubtful = [each for each in left if others.isdisjoint(each.certain)]
                ties.update(kept_key(key, it) for each in doubtful for it in chain(*each) if it in person.merged)
        elif key.startswith("Patient/"):
            last += _whole(current, earlier)
        else:
            *history, newest = _whole(current, earlier)
            first += history
            (denials if key.startswith(CONSENT) and any(map(denied_actors, current[1])) else first).append(newest)
    if kept:
        kept += [each.key for each in denials]
        ties.update(kept_key(other, each) for each in person.merged for other in person.linked if other != each)
    stored = {key async for key, _ in _stored(caller, KEPT) if "/".join(key.split("/")[-2:]) in person.merged}
    return _Plan(first, last if kept else last + denials, kept, sorted(ties - stored), sorted(stored - ties))


def _is_only_of(person: Person, key: str, patients: Sequence[str]) -> bool:
    owners = (record_key(key),) if key.startswith("Patient/") else patients
    return bool(owners) and all(each in person.merged for each in owners)


def _whole(current: Stored, earlier: Sequence[Stored]) -> list[_Erasure]:
    entries = [
        denials_prefix(it) + current[0] for it in patients_in([current, *earlier]) if current[0].startswith(CONSENT)
    ]
    return [*map(_erasure, earlier), _erasure(current, entries)]


async def _resources(caller: FhirRequest, path: str) -> AsyncIterator[tuple[Stored, list[Stored]]]:
    """Yield the current and earlier versions of one resource, of each of a type, or of all if `path` is empty."""
    if "/" in path:
        earlier = [each async for each in _stored(caller, f"{path}/")]
        current = await caller.versions_of(path)
        if not (current or earlier):
            raise refused(HTTPStatus.NOT_FOUND, f"There is no {path} at this site.")
        yield (path, current), earlier
        return
    # Other keys may lie between a resource and its history, as "Patient/1.1" does after "Patient/1".
    open_: dict[str, tuple[Stored, list[Stored]]] = {}
    async for key, versions in _stored(caller, f"{path}/" if path else ""):
        for ended in [each for each in open_ if key >= range_of(f"{each}/")[1]]:
            yield open_.pop(ended)
        record = record_key(key)
        if key == record:
            open_[key] = (key, versions), []
        else:
            open_.setdefault(record, ((record, ()), []))[1].append((key, versions))
    for each in open_.values():
        yield each


async def _stored(caller: FhirRequest, prefix: str) -> AsyncIterator[Stored]:
    async for page in scan(caller.service, *range_of(prefix), wanted=lambda _: True):
        for each in page:
            yield each


async def _subjects(caller: FhirRequest, places: Sequence[Stored]) -> dict[str, Subjects]:
    about = {each[0]: Subjects(patients_in([each])) for each in places}
    about |= await caller.subjects([key for key, versions in places if may_name_others(key, versions)])
    if places[0][0].startswith(FILE):
        # Its documents may also be about somebody who is no patient here.
        for key, others in (await caller.patients_at([*about])).items():
            about[key] = about[key]._replace(certain=(*about[key].certain, *sorted(others)))
    return about


def _erasure(stored: Stored, entries: Sequence[str] = ()) -> _Erasure:
    key, versions = stored
    files = [file_in(each.content) for each in versions if key.startswith(FILE)]
    return _Erasure(key, version_id(versions), tuple([each.manifest for each in files if each]), tuple(entries))


async def _unshared_chunks(caller: FhirRequest, planned: Sequence[_Erasure]) -> list[str]:
    """Return the keys of the chunks that only the planned versions use. A manifest comes after its chunks."""
    manifests = {manifest for each in planned for manifest in each.manifests}
    if not manifests:
        return []
    digests = {digest for each in manifests for digest in await chunk_digests(caller.service, each)}
    erased = {each.key for each in planned}
    async for stored in _stored(caller, FILE):
        for manifest in _erasure(stored).manifests if stored[0] not in erased else ():
            used = {manifest, *await chunk_digests(caller.service, manifest)}
            digests -= used
            manifests -= used
    return [CHUNK_KEY + each for each in (*sorted(digests - manifests), *sorted(manifests))]


EXPUNGE_OPERATIONS: Final = tuple(
    operation("POST", f"/fhir/{path}$expunge", summary, "operation", _expunge, more=_PARAMETERS, needs="admin")
    for path, summary in (
        ("{type}/{id}/", "Erase versions of a resource, or a patient's records, for good"),
        ("{type}/", "Erase deleted resources or earlier versions of a type for good"),
        ("", "Erase deleted resources or earlier versions of all types for good"),
    )
)
