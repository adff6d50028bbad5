"""The patients who are members of a Group.

Checked by: tests/systems/clinical/test_bulk_export.py
"""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from http import HTTPStatus
from typing import Final

from ropewalk.host import now_ns
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.fhir.outcomes import Problem
from ropewalk.systems.clinical.machine.consents import is_current
from ropewalk.systems.clinical.site.outcomes import refused
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.resources import resource_in

_MS: Final = 1_000_000


async def members_of(caller: FhirRequest, key: str) -> tuple[frozenset[str], list[Problem]]:
    """Return the current patients of the Group at `key` and of the groups in it, and a warning if it has others.

    Raises Refused if a group is missing, or does not list its members.
    """
    return await members_at(caller, key, now_ns() // _MS, partial(_group, caller))


async def members_at(
    caller: FhirRequest, key: str, time_ms: int, read_group: Callable[[str], Awaitable[Resource]]
) -> tuple[frozenset[str], list[Problem]]:
    """Return the result of `members_of` at a time, given a function that reads a Group as it was then."""
    host = re.escape(caller.base.partition("://")[2])
    local = re.compile(rf"(?:https?://{host}/)?((?:Patient|Group)/[A-Za-z0-9.-]{{1,64}})(?:/_history/.+)?")
    found, waiting, others = {key}, [key], 0
    while waiting:
        for member in (await read_group(waiting.pop())).get("member", ()):
            if member.get("inactive") or not is_current(member, time_ms):
                continue
            match = local.fullmatch(member.get("entity", {}).get("reference", ""))
            if match is None:
                others += 1
            elif match[1] not in found:
                found.add(match[1])
                waiting += [match[1]] if match[1].startswith("Group/") else []
    text = f"Members of {key} were left out, because they are not references to patients of this server: {others}."
    patients = frozenset(each for each in found if each.startswith("Patient/"))
    if not caller.only_patient:
        patients = frozenset(each for one in (await caller.people(sorted(patients))).values() for each in one.merged)
    return patients, [Problem("", "not-supported", text, "warning")] if others else []


async def _group(caller: FhirRequest, key: str) -> Resource:
    versions = await caller.versions_of(key)
    if not any(each.content for each in versions):
        raise refused(HTTPStatus.NOT_FOUND, f"There is no {key} at this site.")
    group = resource_in(versions)
    if not group.get("actual"):
        text = f"{key} describes its members instead of listing them. Use a Group whose `actual` is true."
        raise refused(HTTPStatus.UNPROCESSABLE_ENTITY, text)
    return group
