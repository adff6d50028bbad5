"""PATCH: a partial update of a resource, applied to the version that the caller has read or to the newest.

Checked by: tests/systems/clinical/test_patches.py
"""

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

from starlette.responses import Response

from ropewalk.core import NO_ID
from ropewalk.systems.clinical.fhir.patch import Unpatchable, patched
from ropewalk.systems.clinical.fhir.validation import check
from ropewalk.systems.clinical.machine.messages import Change
from ropewalk.systems.clinical.machine.versions import Versions, is_conflict, key_of_version, version_id
from ropewalk.systems.clinical.routes.changes import edit_of
from ropewalk.systems.clinical.routes.routes import seen_by, written
from ropewalk.systems.clinical.site.bodies import raise_if_wrong
from ropewalk.systems.clinical.site.outcomes import Refused, refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import resource_in

TRIES_MAX: Final = 50
"""Maximum retries of a patch when the resource changes concurrently."""


async def patch_resource(caller: FhirRequest, key: str, patch: Any) -> Response:
    """Apply a patch to the resource at a key. Raises Refused if it can't be applied, or the result is invalid.

    Without `If-Match`, it applies to whichever version is newest at the time of the write.
    """
    seen = seen_by(caller)
    check_repeatable(caller, seen)
    for _ in range(0 if seen else TRIES_MAX):
        try:
            return await _patch(caller, key, patch, "", tries_again=True)
        except Refused as error:
            if error.status != HTTPStatus.PRECONDITION_FAILED:
                raise
    return await _patch(caller, key, patch, seen)


def check_repeatable(caller: FhirRequest, seen: str) -> None:
    """Raise Refused if a retry of this request could apply its patch to another version."""
    if caller.request_id != NO_ID and not seen:
        told = "A patch with an Idempotency-Key needs the ETag of the version that it is for, in If-Match."
        raise refused(HTTPStatus.BAD_REQUEST, told)


async def _patch(caller: FhirRequest, key: str, patch: Any, seen: str, *, tries_again: bool = False) -> Response:
    """Apply a patch to the version that was `seen`, or to the newest one."""
    return await written(caller, await patch_of(caller, key, patch, seen), found=(key,), tries_again=tries_again)


async def patch_of(
    caller: FhirRequest, key: str, patch: Any, seen: str, *, renamed: Mapping[str, str] | None = None
) -> Change:
    """Return the change that results from patching the version `seen`, or the newest one.

    References are rewritten according to `renamed`. Raises Refused if the patch can't be applied, or the result is
    invalid.
    """
    type_, _, id_ = key.partition("/")
    if caller.rights is not None:
        # The response, and each `test` in a patch, reveal the resource.
        caller.rights.check(type_, "r")
    if caller.is_strong(key):
        # The home would accept the patch of an older version under the ETag of its newest.
        await caller.catch_up(key)
    present = await caller.versions_of(key)
    # Why a patch can't be applied would tell what the resource has.
    await caller.check_consents([key, key_of_version(key, seen)])
    before = await _version(caller, key, present, seen)
    if not any(each.content for each in before):
        if present:
            raise refused(HTTPStatus.GONE, f"{key} was deleted. Its versions are at {key}/_history.")
        raise refused(HTTPStatus.NOT_FOUND, f"There is no {key} at this site.")
    try:
        resource = patched(resource_in(before), patch)
    except Unpatchable as error:
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, str(error)) from error
    raise_if_wrong(check(resource, type_))
    if resource.get("id") != id_:
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, "A patch can't change the id.", expression=f"{type_}.id")
    resolves = bool(seen) and not caller.imports
    # Who has not decided about a conflict is refused, as with every change.
    seen = seen or ("" if is_conflict(present) else version_id(present))
    return await edit_of(caller, resource, id_, seen=seen, renamed=renamed, resolves=resolves)


async def _version(caller: FhirRequest, key: str, present: Versions, seen: str) -> Versions:
    """Return the version `seen` of a resource if still stored, else the current ones, so retries patch alike."""
    if not seen or not present or seen == version_id(present):
        return present
    earlier = key_of_version(key, seen)
    return (await caller.versions_of(earlier) if earlier else ()) or present
