"""Errors as FHIR OperationOutcome responses.

Checked by: tests/systems/clinical/test_routes.py
"""

from collections.abc import Sequence
from http import HTTPStatus
from typing import Final
from urllib.parse import quote

import msgspec
from starlette.responses import Response

from ropewalk.core import VectorClock
from ropewalk.errors import RopewalkError
from ropewalk.http import Problem, problem_response, whole_response
from ropewalk.runtime import TOKEN
from ropewalk.systems.clinical.fhir.codec import Resource, write
from ropewalk.systems.clinical.fhir.outcomes import Problem as Issue
from ropewalk.systems.clinical.fhir.outcomes import outcome

FHIR: Final = "application/fhir+json"

_CODES: Final = {
    HTTPStatus.BAD_REQUEST: "invalid",
    HTTPStatus.UNAUTHORIZED: "login",
    HTTPStatus.FORBIDDEN: "forbidden",
    HTTPStatus.NOT_FOUND: "not-found",
    HTTPStatus.METHOD_NOT_ALLOWED: "not-supported",
    HTTPStatus.NOT_ACCEPTABLE: "not-supported",
    HTTPStatus.CONFLICT: "conflict",
    HTTPStatus.GONE: "deleted",
    HTTPStatus.PRECONDITION_FAILED: "conflict",
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE: "too-long",
    HTTPStatus.UNSUPPORTED_MEDIA_TYPE: "not-supported",
    HTTPStatus.TOO_MANY_REQUESTS: "throttled",
    HTTPStatus.SERVICE_UNAVAILABLE: "transient",
    HTTPStatus.GATEWAY_TIMEOUT: "timeout",
    HTTPStatus.INTERNAL_SERVER_ERROR: "exception",
}
_TOKEN: Final = TOKEN.lower().encode()
_NOT_KEPT: Final = (b"cache-control", b"no-store")
"""The header that forbids caches to store a patient's record."""

_KEPT: Final = (b"allow", b"retry-after")


class Refused(Problem):
    """An error that is returned as an OperationOutcome with these issues.

    `is_noted` is True if the request is already in the audit trail. `token` is set if the error depends on the
    records, for example on a deletion.
    """

    token: VectorClock | None = None
    behind: Sequence[str] = ()

    def __init__(self, status: HTTPStatus, issues: Sequence[Issue], *, is_noted: bool = False) -> None:
        told = [f"{issue.expression}: {issue.text}" if issue.expression else issue.text for issue in issues]
        super().__init__(status, "refused", " ".join(told))
        self.issues = issues
        self.is_noted = is_noted


def refused(status: int, text: str, *, expression: str = "", is_noted: bool = False) -> Refused:
    """Build a `Refused` error with a single issue."""
    known = HTTPStatus(status)
    return Refused(known, [Issue(expression, _CODES.get(known, "processing"), text)], is_noted=is_noted)


def issues_of(error: RopewalkError) -> tuple[HTTPStatus, Sequence[Issue]]:
    """Convert an error to an HTTP status and OperationOutcome issues."""
    if isinstance(error, Refused):
        return error.status, error.issues
    told = problem_response(error)
    status = HTTPStatus(told.status_code)
    detail = msgspec.json.decode(bytes(told.body))["detail"]
    return status, [Issue("", _CODES.get(status, "processing"), detail)]


def outcome_response(error: RopewalkError) -> Response:
    """Return the OperationOutcome response for an error."""
    status, issues = issues_of(error)
    headers = [each for each in problem_response(error).raw_headers if each[0] in _KEPT]
    token = error.token if isinstance(error, Refused) else None
    if isinstance(error, Refused) and error.behind:
        issues, headers = [*issues, behind_warning(error.behind)], [*headers, behind_header(error.behind)]
    return fhir_response(outcome(issues), status=status, headers=headers, token=token)


def behind_warning(sites: Sequence[str]) -> Issue:
    """Return the warning that changes of these sites may be missing."""
    named = ", ".join("a peer that has not answered" if each == "?" else each for each in sites)
    return Issue("", "incomplete", f"This site is behind. Recent changes may be missing from: {named}.", "warning")


def behind_header(sites: Sequence[str]) -> tuple[bytes, bytes]:
    """Return the response header that names the sites whose changes may be missing."""
    return b"ropewalk-behind", ", ".join(quote(each, safe="?") for each in sites).encode()


def fhir_response(
    resource: Resource | bytes,
    *,
    status: int = HTTPStatus.OK,
    headers: Sequence[tuple[bytes, bytes]] = (),
    token: VectorClock | None = None,
    media_type: str = FHIR,
) -> Response:
    """Return a FHIR response with a resource or its bytes, and the consistency token as a header."""
    body = resource if isinstance(resource, bytes) else write(resource)
    given = [*headers, _NOT_KEPT] if token is None else [*headers, _NOT_KEPT, (_TOKEN, str(token).encode())]
    return whole_response(body, media_type, status=status, headers=given)
