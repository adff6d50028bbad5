"""The change that a submitted resource becomes: its conditional references resolved, and an import's origin added.

Promise:    an import replaces no record by an older version of its source, even if two imports run at once.
            One from a named source replaces no local edit unasked. A copy of an undecided record keeps its tag.
Checked by: tests/systems/clinical/test_links.py, tests/systems/clinical/cli/test_import_sources.py
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from typing import Final

import msgspec

from ropewalk.core import NO_ID, checksum
from ropewalk.errors import NotAccepted
from ropewalk.host import random_bytes
from ropewalk.http import Problem, with_body
from ropewalk.systems.clinical.fhir.codec import Resource, read, read_roughly, write
from ropewalk.systems.clinical.machine.messages import ABSENT, REPLACE, Change
from ropewalk.systems.clinical.machine.versions import (
    ResourceVersion,
    Versions,
    is_conflict,
    is_of_several,
    unpacked,
    version_id,
)
from ropewalk.systems.clinical.site.feed import earlier_versions
from ropewalk.systems.clinical.site.links import is_conditional, references_of, relinked
from ropewalk.systems.clinical.site.origins import (
    Origin,
    content_checksum,
    has_same_content,
    is_older,
    last_imported,
    origins_of,
    with_origins,
)
from ropewalk.systems.clinical.site.outcomes import refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import change_of, has_conflict_tag
from ropewalk.systems.clinical.subscriptions.admission import admitted, imported_copy
from ropewalk.systems.clinical.subscriptions.elements import SUBSCRIPTION, sender_of

LOOK_UP: Final = "ropewalk.look_up"
"""The key, in the scope of a request, of the handler that responds with the only match of a search."""

_WRITE_URL: Final = "urn:ropewalk:write"
_NOT_FOR_LOOK_UPS: Final = (b"content-", b"accept", b"idempotency-key")


async def change_for(
    caller: FhirRequest, resource: Resource, id_: str, *, seen: str = "", renamed: Mapping[str, str] | None = None
) -> Change | None:
    """Return the change that stores a valid resource, or None if it is an import's outdated version."""
    if caller.rights is not None and id_ not in caller.generated and not caller.rights.sees(resource["resourceType"]):
        resource = _made_unique(resource, caller.request_id)
    if not caller.imports:
        # As between sites, only a caller who names the version that it has read resolves a conflict.
        resolves = seen not in ("", ABSENT)
        return await edit_of(caller, resource, id_, seen=seen, renamed=renamed, resolves=resolves)
    if resource["resourceType"] == SUBSCRIPTION:
        copy = await imported_copy(caller, resource, id_)
        if copy is None:
            return None
        resource = copy
    resource = read(relinked(write(resource), renamed)) if renamed and "meta" in resource else resource
    if "meta" not in resource:
        return change_of(resource, id_, seen=seen, renamed=renamed, base=caller.base)
    return await _imported(caller, resource | {"id": id_}, seen)


async def edit_of(
    caller: FhirRequest,
    resource: Resource,
    id_: str,
    *,
    seen: str = "",
    renamed: Mapping[str, str] | None = None,
    resolves: bool = True,
    is_trial: bool = False,
) -> Change:
    """Return the change for a caller's own version of a resource. `is_trial` means that it will not be written."""
    renamed = await _resolved_links(caller, resource, id_, renamed or {})
    is_registered = False
    if resource["resourceType"] == SUBSCRIPTION:
        resource = await admitted(caller, resource, id_, is_trial=is_trial)
        is_registered = sender_of(resource) is not None
    return change_of(
        resource, id_, seen=seen, renamed=renamed, base=caller.base, resolves=resolves, is_registered=is_registered
    )


def _made_unique(resource: Resource, request_id: bytes) -> Resource:
    """Return a resource that equals no stored version, so that its write confirms no guess. A retry gets the same."""
    mark = random_bytes(len(NO_ID)) if request_id == NO_ID else checksum(request_id)
    meta = resource.get("meta", {})
    extensions = [each for each in meta.get("extension", ()) if each.get("url") != _WRITE_URL]
    return resource | {"meta": meta | {"extension": [*extensions, {"url": _WRITE_URL, "valueString": mark.hex()}]}}


async def _resolved_links(
    caller: FhirRequest, resource: Resource, id_: str, renamed: Mapping[str, str]
) -> Mapping[str, str]:
    """Add a resource's conditional references that have one match to `renamed`.

    Raises Refused if it has a new one without one match: no search would follow that link.
    """
    content, key = write(resource), f"{resource['resourceType']}/{id_}"
    if b"?" not in content or key.startswith("Bundle/"):
        return renamed
    searches = [each for each in references_of(content) if is_conditional(each) and each not in renamed]
    targets = {each: await _only_match(caller, each) for each in searches}
    unresolved = [each for each in searches if not targets[each]]
    if unresolved and await _may_read(caller, key):
        stored = {each for one in await caller.versions_of(key) for each in references_of(unpacked(one.content))}
        unresolved = [each for each in unresolved if each not in stored]
    if unresolved:
        text = (
            f"The reference {unresolved[0][:200]} is a search without exactly one match that this caller may find. "
            "Create its target first, or use a type and an id, or an `identifier`."
        )
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, text)
    return {**renamed, **targets} if targets else renamed


async def _only_match(caller: FhirRequest, reference: str) -> str:
    """Return the key of a conditional reference's only match, or else "". The index may be on another node."""
    scope, (type_, _, query) = caller.http.scope, reference.partition("?")
    headers = [each for each in scope["headers"] if not each[0].startswith(_NOT_FOR_LOOK_UPS)]
    search = {"method": "POST", "path_params": {"type": type_}, "query_string": b"", "headers": headers}
    with suppress(Problem):
        response = await scope[LOOK_UP](caller.service, with_body({**scope, **search}, query.encode()))
        if response.status_code >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise NotAccepted(f"The reference {reference[:200]} can't be looked up now. Nothing was changed. Retry.")
        return bytes(response.body).decode() if response.status_code == HTTPStatus.OK else ""
    return ""


async def _may_read(caller: FhirRequest, key: str) -> bool:
    """Return False if a comparison with a record would confirm a guess about what the caller may not read."""
    return not await caller.hidden([key]) and not await caller.denied([key])


async def _imported(caller: FhirRequest, resource: Resource, seen: str) -> Change | None:
    key, meta, origins = f"{resource['resourceType']}/{resource['id']}", resource["meta"], origins_of(resource)
    record = origins.pop().record if origins and not origins[-1].checksum else key
    origin = Origin(record, meta.get("versionId", ""), meta.get("lastUpdated", ""))
    present = () if seen == ABSENT else await caller.versions_of(key)
    history = (
        [*present, *await earlier_versions(caller.service, key)] if present and await _may_read(caller, key) else []
    )
    stored = [(each, read_roughly(unpacked(each.content))) for each in history if each.content]
    if key.startswith("Patient/") and origin.key != key and stored:
        resource = _with_local_links(resource, stored[0][1])
    origins += [origin._replace(checksum=content_checksum(resource))] if origin != Origin(key) else []
    own = _own_version(origins, stored)
    if own is not None:
        origins = origins_of(dict(stored)[own])
    change = change_of(with_origins(resource, origins), resource["id"], seen=seen, base=caller.base, resolves=False)
    if caller.imports == REPLACE or not history:
        return change
    equal = [each for each in history if unpacked(each.content) == change.content]
    # A version that was imported before, and has been edited here since, is outdated too.
    known = equal if own is None and any(origin.age) else [own] if own else []
    is_edited = bool(known and present[0].content) and not any(each in present for each in known)
    is_outdated = is_edited or any(is_older(origins, origins_of(each)) for _, each in stored if own is None)
    if is_outdated and not any(each in present for each in equal):
        return None
    if origin.key != key and present[0].content and (imported := last_imported([each for _, each in stored])):
        new, current = read_roughly(change.content), [each for version, each in stored if version in present]
        if not all(has_same_content(each, imported) or has_same_content(each, new) for each in current):
            if has_same_content(new, imported):
                return _follow_conflict(caller, present, imported, new)
            text = f"{key} was edited both here and at its source. Make them equal, or use --replace to take theirs."
            raise refused(HTTPStatus.CONFLICT, text)
    return change if seen or is_conflict(present) else msgspec.structs.replace(change, seen=version_id(present))


def _follow_conflict(caller: FhirRequest, present: Versions, imported: Resource, new: Resource) -> Change | None:
    """Return the change of an edited copy whose source has the content that was `imported` before.

    The copy loses its tag if the source has resolved a conflict. Raises Refused if the source has a new one.
    """
    if has_conflict_tag(new) and not has_conflict_tag(imported):
        text = (
            f"{new['resourceType']}/{new['id']} was edited here, and now has conflicting versions at its source. "
            "Have them resolved there, or use --replace to take the newest, tagged as a conflict."
        )
        raise refused(HTTPStatus.CONFLICT, text)
    edited = read(unpacked(present[0].content))
    if has_conflict_tag(new) or is_conflict(present) or not has_conflict_tag(edited):
        return None
    return change_of(edited, edited["id"], seen=version_id(present), base=caller.base, resolves=True)


def _own_version(
    origins: Sequence[Origin], stored: Sequence[tuple[ResourceVersion, Resource]]
) -> ResourceVersion | None:
    """Return the version that a resource was exported from, directly or unedited through other servers."""
    for origin in reversed(origins):
        if origin.checksum != origins[-1].checksum:
            continue
        for version, resource in stored:
            if origin.age.time_ms != version.time_ms:
                continue
            # A conflict is exported as its newest version, under an id that stands for all.
            is_newest = is_of_several(origin.versionId) and origin.checksum == content_checksum(resource)
            if is_newest or origin.versionId == version.id:
                return version
    return None


def _with_local_links(patient: Resource, stored: Resource) -> Resource:
    """Keep an imported patient's links to the patients of other sources, of which its own source knows nothing."""
    own, links = f"Patient/{patient['id'].partition('.')[0]}.", patient.get("link", [])
    targets = [(each, each["other"].get("reference", "")) for each in stored.get("link", ()) if each not in links]
    local = [each for each, target in targets if target.startswith("Patient/") and not target.startswith(own)]
    return patient | {"link": [*links, *local]} if local else patient
