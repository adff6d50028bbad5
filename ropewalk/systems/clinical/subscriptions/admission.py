"""The write of a Subscription: its checks, its registration, and the resource that is stored.

Promise:    a secret header is sent only to the endpoint that its writer named, and is in no stored resource.
Checked by: tests/systems/clinical/subscriptions/test_notifications.py, test_rights.py
"""

from typing import Final

from ropewalk.access import may_not, seal
from ropewalk.core import NO_ID, checksum, encode_value
from ropewalk.errors import NotAccepted
from ropewalk.host import now_ns
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.fhir.codec import Resource
from ropewalk.systems.clinical.limits import REGISTRATIONS_MAX, SUBSCRIPTIONS_MAX
from ropewalk.systems.clinical.machine.consents import UNNAMED_CALLER
from ropewalk.systems.clinical.machine.versions import version_id
from ropewalk.systems.clinical.site.feed import feed_end
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.subscriptions.elements import (
    MASK,
    SUBSCRIPTION,
    SenderMark,
    checked_content,
    checked_search,
    has_ended,
    headers_of,
    invalid,
    is_on,
    masked,
    registered_in,
    sender_of,
    terms_of,
    with_sender,
    with_status,
)
from ropewalk.systems.clinical.subscriptions.owners import search_by
from ropewalk.systems.clinical.subscriptions.registry import (
    HEADER_SECRET,
    NotifiedCursor,
    Register,
    Registration,
    SubscriptionOwner,
    SubscriptionTerms,
    registration_at,
    registry_of,
)

_MS: Final = 1_000_000


async def admitted(caller: FhirRequest, resource: Resource, id_: str, *, is_trial: bool = False) -> Resource:
    """Register a Subscription, unless this `is_trial`, and return it as it is stored. Raises Refused if invalid.

    The result has no sender if it is a mere record, since no site has turned subscriptions on for it.
    """
    site = "" if caller.homes is None else caller.homes.site
    registry = registry_of(caller.service)
    present = await caller.versions_of(f"{SUBSCRIPTION}/{id_}")
    _, sender = registered_in(present, site)
    if registry is None and sender is None:
        return with_sender(masked(resource), None)
    if caller.only_patient:
        raise may_not(f"This caller is limited to {caller.only_patient}, and can't subscribe. Poll with _since.")

    was_on = sender is not None and is_on(present)
    # A client that edits a failing subscription sends its status back.
    turns_on = resource.get("status") in ("requested", "active") or (was_on and resource.get("status") == "error")
    headers = headers_of(resource)
    stored = with_status(masked(resource), "active" if turns_on else "off")
    if registry is None or (sender is not None and sender.site != site):
        if turns_on and sender is not None:
            text = f"Only the site {sender.site} can send this subscription, with --subscriptions. Update it there."
            raise invalid("status", f"{text} Here you can turn it off, or delete it.")
        return with_sender(stored, sender)
    if not turns_on and all(value == MASK for value in headers.values()):
        return with_sender(stored, sender)

    terms = terms_of(resource)
    who = "" if caller.asked.who == UNNAMED_CALLER else caller.asked.who
    owner = SubscriptionOwner(who, caller.asked.why, caller.base, caller.rights.caller if caller.rights else None)
    if turns_on:
        checked_content(resource)
        await search_by(caller.service, owner, checked_search(terms, owner.base).type)
        if has_ended(terms):
            raise invalid("end", f"The end {terms.end} has passed. Use a later time, or leave it out.")
    before = await registration_at(registry, f"{id_}/{sender.token}") if sender else None
    if sender and before is None and present != await caller.versions_of(f"{SUBSCRIPTION}/{id_}"):
        # Its cursor has moved to another registration. A new one would skip the waiting notifications.
        raise NotAccepted(f"{SUBSCRIPTION}/{id_} has just been changed by another request. Retry.")
    secrets = _sealed_headers(caller.service, headers, _kept_headers(before, terms, owner))
    last, known = await feed_end(caller.service)
    cursor = before.cursor if before and was_on else NotifiedCursor(last, known.clock())
    # A retry with an idempotency key must store the same resource. Readers see the token, so no secret goes into it.
    occasion = (caller.asked, version_id(present)) if caller.request_id == NO_ID else caller.request_id
    token = checksum(encode_value((occasion, owner.name, owner.who, owner.why, terms))).hex()
    if not is_trial:
        await _register(registry, f"{id_}/{token}", Registration(terms, owner, secrets, cursor, now_ns() // _MS))
    return with_sender(stored, SenderMark(site, token))


async def imported_copy(caller: FhirRequest, resource: Resource, id_: str) -> Resource | None:
    """Return an imported Subscription as a mere record, or None if it would replace one that a site sends."""
    _, sender = registered_in(await caller.versions_of(f"{SUBSCRIPTION}/{id_}"), "")
    if sender is not None:
        return None
    resource = masked(resource)
    return with_status(with_sender(resource, None), "off") if sender_of(resource) else resource


def _kept_headers(before: Registration | None, terms: SubscriptionTerms, owner: SubscriptionOwner) -> dict[str, str]:
    """Return the stored headers that a write may keep without knowing them."""
    if before is None or (before.owner.name, before.terms.endpoint) != (owner.name, terms.endpoint):
        return {}
    return before.secret_headers


def _sealed_headers(node: ServiceHandle, headers: dict[str, str], kept: dict[str, str]) -> dict[str, str]:
    sealed = {}
    for number, (name, value) in enumerate(headers.items()):
        if value != MASK:
            sealed[name] = seal(node, value, purpose=HEADER_SECRET)
        elif name in kept:
            sealed[name] = kept[name]
        else:
            text = f"Send the value of this header. {MASK} keeps a stored one only for the same caller and endpoint."
            raise invalid(f"channel.header[{number}]", text)
    return sealed


async def _register(registry: ServiceHandle, key: str, registration: Registration) -> None:
    if not (await registry.call(Register(key, registration, SUBSCRIPTIONS_MAX, REGISTRATIONS_MAX))).value:
        text = (
            f"This site has reached its limit of {SUBSCRIPTIONS_MAX} subscriptions, or of {REGISTRATIONS_MAX:,} "
            "recent writes of them. Delete one, or retry in ten minutes."
        )
        raise invalid("status", text)
