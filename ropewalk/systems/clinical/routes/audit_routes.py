"""HTTP routes for the audit trail: a full export, its newest chained hash, and the requests to review.

Checked by: tests/systems/clinical/test_audit_routes.py
"""

from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from ropewalk.core import decode_value
from ropewalk.http import (
    CallOptions,
    Router,
    deadline_s_of,
    json_response,
    level_of,
    operation_of,
    query_of,
)
from ropewalk.runtime import JSON, LEVEL_PARAMETERS, Operation, Parameter, ServiceHandle
from ropewalk.storage import Seal
from ropewalk.systems.clinical.limits import PAGE_DEFAULT, PAGE_MAX
from ropewalk.systems.clinical.machine.audit_trail import NDJSON, event_id, sealed
from ropewalk.systems.clinical.machine.consents import site_actor
from ropewalk.systems.clinical.machine.messages import Asked
from ropewalk.systems.clinical.machine.reviews import Review, asking_reviews
from ropewalk.systems.clinical.machine.versions import instant
from ropewalk.systems.clinical.site.audit_coverage import KnownTrail
from ropewalk.systems.clinical.site.events import known_trails, lines_of, records_in
from ropewalk.systems.clinical.site.requests import TREATMENT, FhirRequest, note, operation

_LINES: Final = 1_024
_GROUP: Final = "audit"
_PAGING: Final = (
    Parameter("after", "The `number` of the last one of the page before.", int),
    Parameter("limit", "At most so many.", int),
    *LEVEL_PARAMETERS[:2],
)


class ListReviews(msgspec.Struct, frozen=True):
    """List refused or emergency requests for review, after the audit event number `after`."""

    after: int = 0
    limit: int = PAGE_DEFAULT


class ReviewView(msgspec.Struct, frozen=True, omit_defaults=True):
    """A request for a patient's record by a caller whom the patient's consent denies access.

    `exception` is the exception in 45 CFR Part 171 that a refusal relied on. `event` is the id of the request's
    AuditEvent. If a search withheld more patients than it lists, the last `patient` counts them, as in `57 more`.
    """

    number: int
    event: str
    time: str
    who: str
    why: str
    interaction: str
    patient: str
    answered_ms: int
    exception: str = ""


class GetSeal(msgspec.Struct, frozen=True):
    """A request for the newest hash of the audit trail's hash chain."""


class ListTrails(msgspec.Struct, frozen=True):
    """A request for the audit trails of all sites, present and lost."""


def audit_operations(site: str) -> Sequence[Operation]:
    """Return the HTTP operations for a site's audit trail."""

    async def listed(caller: FhirRequest, *, is_refused: bool) -> Response:
        asked = query_of(caller.http, ListReviews)
        after, limit = max(0, asked.after), max(0, min(asked.limit, PAGE_MAX))
        query = asking_reviews(refused=is_refused, after=after, limit=limit)
        level, deadline_s = level_of(caller.http), deadline_s_of(caller.http)
        read = await caller.service.partitions[0].read(query, level=level, deadline_s=deadline_s)
        reviews = decode_value(read.answer, list[Review])
        caller.ask_for(caller.http.scope["path"].removeprefix("/"))
        await note(
            caller.service, caller.asked, dict.fromkeys(each.patient for each in reviews if "/" in each.patient)
        )
        return json_response([_view(site, each) for each in reviews])

    async def seal(service: ServiceHandle, _: GetSeal, __: CallOptions) -> Seal:
        trail = await lines_of(service, 0, 0)
        return Seal(trail.count, trail.seal)

    async def trails(service: ServiceHandle, _: ListTrails, __: CallOptions) -> list[KnownTrail]:
        return await known_trails(service)

    export = operation("GET", "/audit/export", "Get the whole audit trail", "operation", _export, needs="audit")
    lists = (
        operation(
            "GET", path, summary, "operation", partial(listed, is_refused=is_refused), more=_PAGING, needs="audit"
        )
        for path, summary, is_refused in (
            ("/audit/refusals", "List requests that a consent refused", True),
            ("/audit/emergencies", "List emergencies in which a denial did not count", False),
        )
    )
    summary = "Show how many events the trail has, and the seal of the last"
    router = Router(group=_GROUP)
    router.endpoint("/audit/seal", summary, handler=seal, terms=(), needs="audit")
    summary = "List the audit trails of all sites, including lost ones"
    router.endpoint("/audit/trails", summary, handler=trails, terms=(), needs="audit")
    return [
        msgspec.structs.replace(export, group=_GROUP, answer={NDJSON: str}),
        *(
            msgspec.structs.replace(each, group=_GROUP, answer={JSON: list[ReviewView]}, errors=None)
            for each in lists
        ),
        *map(operation_of, router.endpoints),
    ]


async def _export(caller: FhirRequest) -> Response:
    """Stream every audit event with its chained hash, one per line. The last event records this export."""
    caller.ask_for("audit/export")
    await note(caller.service, caller.asked)
    trail = await lines_of(caller.service, 0, 0)
    return StreamingResponse(_lines(caller.service, trail.count), media_type=NDJSON)


async def note_backup(service: ServiceHandle, http: Request) -> None:
    """Record in the audit trail who downloads a backup of this site, and possibly of others on its node."""
    caller = FhirRequest(service, http, "operation")
    caller.read_terms()
    caller.ask_for("backup")
    await note(service, caller.asked)


async def note_given(service: ServiceHandle, site: str, changes: Sequence[bytes]) -> None:
    """Record in the audit trail which records are replicated to another site.

    A full state transfer lists no records.
    """
    asked = Asked(site_actor(site), TREATMENT, "history-system", "changes")
    await note(service, asked, dict.fromkeys(key for change in changes for key in records_in(change)))


async def _lines(service: ServiceHandle, count: int) -> AsyncIterator[bytes]:
    before = ""
    for start in range(0, count, _LINES):
        page = await lines_of(service, start, min(_LINES, count - start))
        lines, before = sealed(page.lines, before)
        yield b"".join(each + b"\n" for each in lines)


def _view(site: str, review: Review) -> ReviewView:
    event = event_id(site, review.event)
    return ReviewView(
        review.event, event, instant(review.time_ms), review.who, review.why, review.does, review.patient,
        review.answered_ms, review.exception,
    )  # fmt: skip
