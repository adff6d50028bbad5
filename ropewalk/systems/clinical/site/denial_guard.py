"""The refusal of writes that would end a consent's denial of an actor, by changing the directory or the consent.

Promise:    no caller changes whether a denial of an actor covers that caller. A change for others needs `operate`.
Checked by: tests/systems/clinical/test_denial_guard.py
"""

import asyncio
from collections.abc import Iterable, Sequence
from http import HTTPStatus
from typing import Final

from ropewalk.core import decode_value, encode_value
from ropewalk.host import now_ns
from ropewalk.runtime import ServiceHandle
from ropewalk.storage import STRONG
from ropewalk.systems.clinical.machine.consent_index import CONSENT
from ropewalk.systems.clinical.machine.consents import named_actors
from ropewalk.systems.clinical.machine.identities import MembershipChange
from ropewalk.systems.clinical.machine.machine import ASK_MEMBERSHIPS
from ropewalk.systems.clinical.machine.messages import Change
from ropewalk.systems.clinical.site.events import is_record
from ropewalk.systems.clinical.site.feed import range_of, scan, values_at
from ropewalk.systems.clinical.site.outcomes import refused

_ORGANIZATION: Final = "Organization/"
_DIRECTORY: Final = (_ORGANIZATION, "Practitioner/", "PractitionerRole/", "Device/")
_MS: Final = 1_000_000


async def check_denials_hold(
    service: ServiceHandle, who: str, changes: Sequence[Change], *, may_operate: bool
) -> None:
    """Raise Refused (403) if `who` may not make these changes, since they would lift a denial."""
    directory = {each.key: each.content for each in changes if each.key.startswith(_DIRECTORY)}
    consents = [each.key for each in changes if each.key.startswith(CONSENT)]
    if not (directory or consents):
        return
    time_ms = now_ns() // _MS
    query = ASK_MEMBERSHIPS + encode_value((who, time_ms, directory))
    answer = await service.partitions[0].read_snapshot(lambda answer, _: answer(query), level=STRONG)
    affiliations, memberships = decode_value(answer, tuple[set[str], list[MembershipChange]])
    own = {who, *affiliations}
    await _check_consents(service, consents, {it for it in own if not it.startswith("Patient/")}, who, time_ms)
    guarded = [each for each in memberships if not may_operate or _is_about(each, who, own)]
    if not guarded:
        return
    denied, exempt = await _named_actors(service, time_ms)
    for change in guarded:
        left, joined = denied.intersection(change.left), exempt.intersection(change.joined)
        if _is_about(change, who, own) and (actors := (left - {who}) | (joined - own)):
            advice = "It is this caller's own, so another caller with the role operator must make this change."
        elif not may_operate and (actors := left | joined):
            advice = "That needs the permission operate, which the role operator has."
        else:
            continue
        text = f"This change of {change.key} decides who acts for {min(actors)}, which a consent names. {advice}"
        raise refused(HTTPStatus.FORBIDDEN, text)


def _is_about(change: MembershipChange, who: str, own: set[str]) -> bool:
    """Return True for a change of the caller's own entries, or of a role that is or becomes the caller's."""
    people = _people_in([*change.left, *change.joined]) if who.startswith("Practitioner") else set()
    return change.key in own or not own.isdisjoint(people)


def _people_in(actors: Iterable[str]) -> set[str]:
    return {each for each in actors if not each.startswith(_ORGANIZATION)}


async def _check_consents(service: ServiceHandle, keys: Sequence[str], own: set[str], who: str, time_ms: int) -> None:
    """Raise Refused if a stored consent denies the caller by name, even for another purpose, action or time."""
    names = _people_in(own) | (own & {who})
    async for page in values_at(service, keys):
        for key, versions in page:
            if any(names & named_actors(each, time_ms)[0] for each in versions):
                raise refused(HTTPStatus.FORBIDDEN, f"{key} has a denial of {who}. Another caller must change it.")


async def _named_actors(service: ServiceHandle, time_ms: int) -> tuple[set[str], set[str]]:
    """Return the actors that any consent denies something, and those that it exempts."""
    denied, exempt = set[str](), set[str]()
    async for page in scan(service, *range_of(CONSENT), wanted=is_record):
        for version in (each for _, versions in page for each in versions):
            own_denied, own_exempt = named_actors(version, time_ms)
            denied |= own_denied
            exempt |= own_exempt
        await asyncio.sleep(0)
    return denied, exempt
