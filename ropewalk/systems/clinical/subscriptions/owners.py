"""Requests on behalf of a subscription's owner, so that a notification is checked and audited like its search.

Checked by: tests/systems/clinical/subscriptions/test_rights.py
"""

from http import HTTPStatus

from starlette.requests import Request as HttpRequest

from ropewalk.access import Guard, access_of, may_not
from ropewalk.errors import NotAccepted
from ropewalk.http import Problem
from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.machine.consents import EMERGENCY
from ropewalk.systems.clinical.machine.messages import Asked
from ropewalk.systems.clinical.site.requests import FhirRequest
from ropewalk.systems.clinical.site.rights import SCOPE_PREFIXES, Rights
from ropewalk.systems.clinical.subscriptions.registry import SubscriptionOwner


class _OwnerSearch(FhirRequest):
    def __init__(self, node: ServiceHandle, owner: SubscriptionOwner, type_: str, rights: Rights | None) -> None:
        http = HttpRequest({"type": "http", "headers": [], "path_params": {"type": type_}})
        super().__init__(node, http, "search-type")
        self.rights = rights
        self.asked = Asked(owner.who if rights is None else rights.who, owner.why, self.asked.does)
        self._base = owner.base

    @property
    def base(self) -> str:
        return self._base


async def search_by(node: ServiceHandle, owner: SubscriptionOwner, type_: str) -> FhirRequest:
    """Return a new request by an owner to search a type, with the rights that it has now.

    Raises Problem (403) if it may not, and NotAccepted if its rights can't be looked up.
    """
    if owner.why == EMERGENCY:
        raise may_not(f"A subscription can't override consents. Use another purpose than {EMERGENCY}.")
    request = _OwnerSearch(node, owner, type_, await _current_rights(node, owner))
    request.check_rights()
    await request.treat_unnamed_as_anybody()
    return request


async def _current_rights(node: ServiceHandle, owner: SubscriptionOwner) -> Rights | None:
    access = access_of(node)
    if (access is None) != (owner.caller is None):
        raise may_not("Access control was turned on or off since this subscription was written. Update it.")
    if owner.caller is None:
        return None
    guard: Guard | None = getattr(node, "guard", None)
    if guard is None:
        raise NotAccepted("This node is starting, and can't look up rights yet.")
    try:
        caller = await guard.renewed(owner.caller)
    except Problem as problem:
        if problem.status == HTTPStatus.SERVICE_UNAVAILABLE:
            raise NotAccepted(str(problem)) from problem
        raise may_not(f"A subscription needs an owner with current rights. {problem}") from problem
    if not caller.may("read") and not any(each.startswith(SCOPE_PREFIXES) for each in caller.scopes):
        raise may_not(f"{caller.name} may not read records. That needs the role viewer, client or operator.")
    rights = Rights(caller, access)
    if rights.patient or caller.only.keys() - {"purpose"}:
        raise may_not(f"{caller.name} is limited to its own records, and can't subscribe. Poll with _since.")
    return rights
