"""The EPCIS 2.0 capture interface over HTTP.

    POST /epcis/capture         202 with the Location of a job, or 400 if the document is invalid
    GET /epcis/capture/{id}     running, success, errors

A job has already ended when its Location is returned: all events of a document are in one record. It fails if an
event reuses the id of a different event.

Checked by: tests/systems/logistics/shipments/test_capture.py
"""

from collections.abc import Mapping, Sequence
from http import HTTPStatus
from typing import Any, Final, cast

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core import encode_value
from ropewalk.http import (
    CallOptions,
    Endpoint,
    Problem,
    Router,
    bad_request,
    body_decoder,
    body_of,
    deadline_s_of,
    header,
    json_response,
    priority_of,
    report_ignored,
    request_id_of,
    service_link,
)
from ropewalk.runtime import COMMAND_PARAMETERS, JSON, Operation, Parameter, Reply, ServiceHandle
from ropewalk.systems.logistics.shipments.epcis.documents import Json, events_of
from ropewalk.systems.logistics.shipments.epcis.hashes import event_id, namespaces_of
from ropewalk.systems.logistics.shipments.epcis.timestamps import text_of
from ropewalk.systems.logistics.shipments.epcis.validators import Wrong
from ropewalk.systems.logistics.shipments.ignored import ignored_in
from ropewalk.systems.logistics.shipments.limits import DOCUMENT_BYTES_MAX, JOB_KEPT_S
from ropewalk.systems.logistics.shipments.messages import Capture, GetJob, Job, Written

CONTEXT: Final = "https://ref.gs1.org/standards/epcis/epcis-context.jsonld"
"""The URL of GS1's JSON-LD context, which defines the EPCIS vocabulary."""

_DEPTH_MAX: Final = 500
"""The maximum nesting depth of a document. Python's parser alone would go as deep as its stack allows."""

_GS1_CONTEXTS: Final = ("https://ref.gs1.org/standards/epcis/", "https://gs1.github.io/EPCIS/")
_ON_ERROR: Final = "GS1-Capture-Error-Behaviour"

_ROUTER: Final = Router(group="EPCIS", usual_statuses=True, read_needs="read")
_read: Final = body_decoder(object)


class CaptureError(msgspec.Struct, frozen=True):
    """Why a document was not captured."""

    type: str
    title: str
    detail: str


class CaptureJob(msgspec.Struct, frozen=True, rename="camel"):
    """The result of a capture. If `success` is false, none of its events was captured, and `errors` says why."""

    id: str = msgspec.field(name="captureID")
    created_at: str
    finished_at: str
    running: bool
    success: bool
    capture_error_behaviour: str
    errors: Sequence[CaptureError]


def written_in(given: object) -> tuple[Written, ...]:
    """Validate an EPCIS document and return its events with ids and namespaces. Raises Wrong if invalid."""
    events = events_of(given)
    document = cast(Mapping[str, Any], given)
    namespaces = namespaces_of(document)
    declared = _others_in(document.get("@context"))
    written = []
    for event in events:
        digest = event_id(event, namespaces)
        own = _others_in(event.get("@context"))
        context = [*[each for each in declared if each not in own], *own]
        kept = {"eventID": digest, **event, "@context": context}
        if not context:
            del kept["@context"]
        written.append(Written(kept["eventID"], digest, msgspec.json.encode(kept)))
    return tuple(written)


def _others_in(context: object) -> list[object]:
    """Return the entries of a JSON-LD context other than GS1's own."""
    declared = context if isinstance(context, list) else [context]
    return [each for each in declared if each and not (isinstance(each, str) and each.startswith(_GS1_CONTEXTS))]


def _depth_of(document: object) -> int:
    """Return how deep objects and arrays are nested."""
    depth, level = 0, [document]
    while containers := [each for each in level if isinstance(each, dict | list)]:
        depth += 1
        level = [member for each in containers for member in (each.values() if isinstance(each, dict) else each)]
    return depth


async def _capture(shipments: ServiceHandle, http: HttpRequest) -> Response:
    behaviour = header(http, _ON_ERROR.lower().encode())
    if behaviour not in (None, "rollback"):
        raise bad_request(f"Invalid {_ON_ERROR} {behaviour!r}. Use rollback: all events are captured, or none.")
    document = _read(await body_of(http, bytes_max=DOCUMENT_BYTES_MAX))
    if _depth_of(document) > _DEPTH_MAX:
        raise bad_request(f"The document is nested too deep: more than {_DEPTH_MAX} levels.")
    try:
        command = Capture(written_in(document))
    except Wrong as wrong:
        raise Problem(HTTPStatus.BAD_REQUEST, "invalid_document", f"Invalid EPCIS document. {wrong}") from wrong
    except RecursionError as error:
        raise bad_request("The document is nested too deep.") from error
    if len(encode_value(command)) > DOCUMENT_BYTES_MAX:
        detail = (
            f"The events of the document need more than {DOCUMENT_BYTES_MAX} bytes. Send them in several documents."
        )
        raise Problem(HTTPStatus.REQUEST_ENTITY_TOO_LARGE, "too_large", detail)
    terms = CallOptions.within(deadline_s_of(http), request_id=request_id_of(http), priority=priority_of(http))
    reply = await _ROUTER.submit(shipments, command, terms)
    job = cast(Job, reply.value)
    response = json_response(_shown(job), status=HTTPStatus.ACCEPTED, token=reply.token)
    response.headers["location"] = service_link(http.scope, f"/epcis/capture/{job.id}")
    if not job.errors:
        report_ignored(shipments, ignored_in(cast(Json, document)), source=f"capture {job.id}", response=response)
    return response


async def _get_job(shipments: ServiceHandle, asked: GetJob, terms: CallOptions) -> Reply:
    job, token = await _ROUTER.ask(shipments, asked, terms, answer=Job)
    return Reply(_shown(job), token)


def _shown(job: Job) -> CaptureJob:
    time = text_of(job.time_ns // 1_000)
    errors = [CaptureError("epcisException:ValidationException", "Event refused", each) for each in job.errors]
    return CaptureJob(job.id, time, time, False, not errors, "rollback", errors)


CAPTURE: Final = Operation(
    method="POST",
    path="/epcis/capture",
    summary="Capture the events of an EPCIS 2.0 document: all or none",
    handler=_capture,
    body={JSON: dict},
    answer={JSON: CaptureJob},
    parameters=(Parameter(_ON_ERROR, "rollback, which is the default.", place="header"), *COMMAND_PARAMETERS),
    group="EPCIS",
    status=HTTPStatus.ACCEPTED,
    needs="write",
)
GET_JOB: Final[Endpoint[GetJob, CaptureJob]] = _ROUTER.endpoint(
    "/epcis/capture/{id}",
    f"Show how a capture went, for {JOB_KEPT_S // 3_600} hours",
    answer=CaptureJob,
    handler=_get_job,
)
