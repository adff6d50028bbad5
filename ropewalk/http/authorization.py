"""Authorization: whether a verified caller may use an operation, and the problems that say no.

    401 not_signed_in, bad_credential     403 may_not, foreign_host     429 too_many     503 access_unknown

Every request passes `authorize`. A handler whose operation has the owner rule `IN_HANDLER` checks for itself:

    check_owner(terms.caller, "bank", message.sender)      403: the request names another owner
    if not is_owner(terms.caller, "bank", payment.bank):   a stored object is another's: answer as if it were absent

Without access control there is no caller. An operator is then whoever has the node's local key: `has_local_key`.

Promise:    a limited caller reaches only operations that have an owner rule for each of its limits, and `public` and
            unowned `browse` ones; one of Ropewalk's own operations that states no permission lets nobody in.
Checked by: tests/access/test_permissions.py, test_route_table.py
"""

import math
import secrets
from collections.abc import Container, Iterable, Mapping
from http import HTTPStatus
from typing import Final

from starlette.requests import Request
from starlette.types import Scope

from ropewalk.core.callers import ADMIN, ANONYMOUS, ROLES_WITH, Caller, Permission
from ropewalk.errors import OutcomeUnknown, RopewalkError
from ropewalk.http.problems import Problem
from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, LOCAL_KEY_VARIABLE, own_key
from ropewalk.runtime.service.operations import IN_HANDLER, Operation

RECEIVED: Final = "ropewalk.received"
"""The ASGI scope key that marks a request whose body has arrived whole."""

RESPONDING: Final = "ropewalk.responding"
"""The ASGI scope key that marks a guarded request whose response has begun."""

WITHHELD: Final = "ropewalk.withheld"
"""The ASGI scope key for an event that the response must wait for, while its caller can't be confirmed."""

VERIFIED: Final = "ropewalk.caller"
"""The ASGI scope key for the verified `Caller`. It is absent without access control."""

CERTIFICATE: Final = "ropewalk.certificate"
"""The ASGI scope key for the common name of the connection's verified client certificate."""

KEY_IN_QUERY: Final = "ropewalk.key_in_query"
"""The ASGI scope key that is set if the operation accepts `?api_key=`."""

OWN_CREDENTIAL: Final = "ropewalk.own_credential"
"""The ASGI scope key for the `CredentialSource` of an operation that has a `credential`."""

COUNT_MORE: Final = "ropewalk.count_more"
"""The ASGI scope key for a function that counts further requests against the caller's rate, if it has one."""

UNCOUNTED: Final = "ropewalk.uncounted"
"""The ASGI scope key that marks a repeated check of a request, which doesn't count against the caller's rate."""

PREPARED: Final = "ropewalk.prepared"
"""The ASGI scope key for the response to a call that the direct path has checked and run."""

ALLOWED: Final = "ropewalk.allowed"
"""The ASGI scope key that marks a request which a mount's `allow` function has admitted as an operator's."""

WHO: Final = "Ropewalk-Who"

_CHALLENGE: Final = {"www-authenticate": "Bearer"}
_LOCAL_KEY: Final = LOCAL_KEY_HEADER.lower().encode()


def verified_caller(request: Request) -> Caller | None:
    """Return the caller of a request, or None without access control."""
    caller: Caller | None = request.scope.get(VERIFIED)
    return caller


def has_local_key(request: Request) -> bool:
    """Return True if a request carries this node's local key. Under access control the key counts for nothing."""
    if VERIFIED in request.scope:
        return False
    given = next((value for name, value in request.scope["headers"] if name == _LOCAL_KEY), None)
    return given is not None and secrets.compare_digest(given, own_key().encode())


def check_local_key(request: Request) -> None:
    """Raise Problem (403) if the node has no access control, and the request lacks its local key."""
    if VERIFIED not in request.scope and not has_local_key(request):
        raise needs_local_key()


def needs_local_key() -> Problem:
    """Return the 403 problem for a request that only an operator may send."""
    detail = (
        "This is for operators, and needs the node's local key. The `ropewalk` commands send it if they run on the "
        "node's machine, as its user, with its own address. Other programs send what `ropewalk console key` prints, "
        f"in the header {LOCAL_KEY_HEADER}. From elsewhere, give the node and the caller the same "
        f"{LOCAL_KEY_VARIABLE}, or turn on access control."
    )
    return Problem(HTTPStatus.FORBIDDEN, "needs_local_key", detail, headers={"www-authenticate": LOCAL_KEY_HEADER})


def count_batch(request: Request, entries: int) -> None:
    """Count each entry of a batch as a request. Raises Problem (429) if earlier batches have used up the rate."""
    if entries > 1 and (count_more := request.scope.get(COUNT_MORE)) is not None:
        count_more(entries - 1)


def permission_of(operation: Operation) -> Permission | None:
    """Return the permission that an operation needs, or None if it is one of Ropewalk's own and states none."""
    if operation.needs is not None or is_built_in(operation.handler):
        return operation.needs
    return "write" if operation.changes and operation.method != "GET" else "read"


def is_built_in(definition: object) -> bool:
    """Return True if Ropewalk itself defines a function or a class."""
    definition = getattr(definition, "func", definition)
    return str(getattr(definition, "__module__", "")).startswith("ropewalk.")


def authorize(caller: Caller, operation: Operation, scope: Scope) -> None:
    """Raise Problem (401 or 403) unless the caller may use the operation on the objects that the URL names."""
    permission = permission_of(operation)
    if permission is None:
        raise refused(caller, f"{operation.method} {operation.path} states no permission, so nobody may use it.")
    if not operation.roles.isdisjoint(caller.roles) or (
        operation.scope_prefixes
        and not caller.may("read")
        and any(s.startswith(operation.scope_prefixes) for s in caller.scopes)
    ):
        _check_limits(caller, operation.owner)
    else:
        check_permission(caller, permission, operation.owner, operation.roles)
    for kind in caller.only:
        rule = operation.owner.get(kind, IN_HANDLER)
        if rule != IN_HANDLER:
            in_path = scope.get("path_params", {})
            named = [in_path[rule]] if rule in in_path else Request(scope).query_params.getlist(rule)
            for value in named or [None]:
                check_owner(caller, kind, value)


def check_permission(
    caller: Caller | None,
    permission: Permission,
    owner: Mapping[str, str] | None = None,
    other_roles: frozenset[str] = frozenset(),
) -> None:
    """Raise Problem (401 or 403) unless the caller has a permission, and each of its limits a rule in `owner`.

    The refusal also suggests the `other_roles`, which the operation admits without the permission.
    """
    if caller is None:
        return
    if not caller.may(permission):
        roles = " or ".join(sorted(ROLES_WITH[permission] - {ADMIN}) or [ADMIN])
        others = f", or the role {' or '.join(sorted(other_roles))}" if other_roles else ""
        has = f"has {', '.join(caller.roles)}" if caller.roles else "has no role"
        needs = f"This needs the permission `{permission}`, of the role {roles}{others}."
        raise refused(caller, f"{needs} {caller.name} {has}.")
    if caller.only and permission != "public" and (owner or permission != "browse"):
        _check_limits(caller, owner or {})


def _check_limits(caller: Caller, owner: Mapping[str, str]) -> None:
    for kind, value in caller.only.items():
        if kind not in owner:
            raise may_not(f"{caller.name} is limited to the {kind} {value!r}, and this operation is not.")


def unchanged_paths(generated: Iterable[Operation], served: Iterable[Operation]) -> set[str]:
    """Return the paths at which the last `served` POST operation is a `generated` one."""
    last = {each.path: each for each in served if each.method == "POST"}
    return {each.path for each in generated if last.get(each.path) is each}


def check_unchanged(path: str, unchanged: Container[str]) -> None:
    """Raise Problem (403) if the program has removed a call's route or given it a check, which a batch would skip."""
    if path not in unchanged:
        raise may_not(f"The program has replaced or removed POST {path}, so a batch may not run that command.")


def is_owner(caller: Caller | None, kind: str, value: str) -> bool:
    """Return True unless there is a caller who is limited to another owner of this kind."""
    return caller is None or caller.owns(kind, value)


def check_owner(caller: Caller | None, kind: str, value: object) -> None:
    """Raise Problem (403) if the caller is limited to another owner of this kind than the request names."""
    if caller is not None and kind in caller.only and (value is None or str(value) != caller.only[kind]):
        named = "names none" if value is None else f"names {str(value)[:100]!r}"
        raise may_not(f"{caller.name} is limited to the {kind} {caller.only[kind]!r}, but the request {named}.")


def refused(caller: Caller, detail: str) -> Problem:
    """Return the 403 problem for a caller who lacks a permission, or 401 if the caller is anonymous."""
    return not_signed_in() if caller.name == ANONYMOUS else may_not(detail)


def may_not(detail: str) -> Problem:
    """Return the 403 problem for a missing permission or another's object."""
    return Problem(HTTPStatus.FORBIDDEN, "may_not", detail)


def not_signed_in() -> Problem:
    """Return the 401 problem for a request without a credential."""
    detail = "This needs a credential. Send an API key or a token as `Authorization: Bearer …`."
    return Problem(HTTPStatus.UNAUTHORIZED, "not_signed_in", detail, headers=_CHALLENGE)


def bad_credential(detail: str) -> Problem:
    """Return the 401 problem for an invalid credential. `detail` must not quote it."""
    return Problem(HTTPStatus.UNAUTHORIZED, "bad_credential", detail, headers=_CHALLENGE)


def offer_basic(problem: Problem, scope: Scope) -> None:
    """Add the Basic challenge to a 401 problem, if the client waits for the server's consent to send its body.

    ffmpeg uploads that way, and sends the password of its URL only after this challenge. Browsers never wait, so
    they show no password dialog.
    """
    if problem.status == HTTPStatus.UNAUTHORIZED and any(name == b"expect" for name, _ in scope["headers"]):
        problem.headers["www-authenticate"] = 'Basic realm="ropewalk", Bearer'


def too_many(detail: str, *, retry_after_s: float) -> Problem:
    """Return the 429 problem for a caller beyond its rate."""
    return _temporary(HTTPStatus.TOO_MANY_REQUESTS, "too_many", detail, retry_after_s)


def access_unknown(detail: str) -> Problem:
    """Return the 503 problem of a node that can't tell now whether a credential is valid."""
    return _temporary(HTTPStatus.SERVICE_UNAVAILABLE, "access_unknown", detail, 1.0)


def aborted(operation: Operation, reason: RopewalkError) -> RopewalkError:
    """Return the error of a request whose credential has ended while it waited."""
    changes = operation.changes and operation.method != "GET"
    return OutcomeUnknown(f"{reason} The request may have taken effect.") if changes else reason


def is_status(error: RopewalkError, status: HTTPStatus) -> bool:
    """Return True for a problem with this status."""
    return isinstance(error, Problem) and error.status == status


def _temporary(status: HTTPStatus, name: str, detail: str, retry_after_s: float) -> Problem:
    headers = {"retry-after": str(math.ceil(retry_after_s))}
    return Problem(status, name, detail, more={"retry_after_s": round(retry_after_s, 3)}, headers=headers)
