"""A run's stream as server-sent events: GET /job-runs/NAME/watch?id=…, and the same below /workflow-runs.

    id: 7@1799…                             the cursor, which a browser sends back as `Last-Event-ID`
    data: {"number": 7, "value": "rope", "is_reset": false}

    event: end                              the run is done
    event: problem                          it has failed, or was refused or cancelled (RFC 9457)

A browser connects again after any stream. So the last event has the id `end`, which is answered with status 204.

Checked by: tests/app/callables/jobs/test_streams.py, tests/app/callables/jobs/test_stream_page.py
"""

import re
from collections.abc import AsyncGenerator
from contextlib import aclosing
from http import HTTPStatus
from typing import Any, Final

import msgspec
from starlette.requests import Request
from starlette.responses import Response

from ropewalk.app.callables.calls.functions import Backend, Options
from ropewalk.app.callables.jobs import JobRun, QueuedFunction
from ropewalk.app.errors import Refuse
from ropewalk.app.node.live.event_stream import Ending, event_data, stream_response
from ropewalk.app.node.serving.routes import error_response, problem_of
from ropewalk.errors import Failed, NotAccepted, OutcomeUnknown, Rejected
from ropewalk.http.problems import bad_request
from ropewalk.runtime.service.operations import Parameter

WATCH_PARAMETERS: Final = (
    Parameter("id", "The run's id."),
    Parameter("after", "The number of the last item that the caller has. `Last-Event-ID` takes precedence.", int),
)

_END: Final = "end"
_CURSOR: Final = re.compile(r"([0-9]{1,18})(?:@([0-8]?[0-9]{1,18}))?")


async def watch_response(
    function: QueuedFunction[Any, Any], backend: Backend, request: Request, options: Options, *endings: Ending
) -> Response:
    """Return the response that streams a run's items. Raises Problem if the caller has no such run."""
    given = request.headers.get("last-event-id") or request.query_params.get("after") or "0"
    if given == _END:
        return Response(status_code=HTTPStatus.NO_CONTENT, headers={"cache-control": "no-store"})
    if (cursor := _CURSOR.fullmatch(given)) is None:
        raise bad_request("`after` is the number of an item, and `Last-Event-ID` the id of an event.")
    try:
        run = function.run_with_id(request.query_params.get("id", ""))
        events = _events(run, backend, options, int(cursor[1]), int(cursor[2] or 0))
        return await stream_response(request, events, *endings, are_events=True)
    except Refuse as refusal:
        raise problem_of(refusal) from None


async def _events(
    run: JobRun[Any], backend: Backend, options: Options, after: int, origin: int
) -> AsyncGenerator[bytes]:
    """Yield the events of each poll. The first poll doesn't wait, so that the response begins at once."""
    has_begun = False
    try:
        async with aclosing(run._outcomes(backend, options, after, origin)) as outcomes:
            async for outcome, page in outcomes:
                events = [_event(page.after, page.origin, b"null", b"true")] if page.is_reset else []
                events += [
                    _event(at, page.origin, each, b"false") for at, each in enumerate(page.items, page.after + 1)
                ]
                if events or not has_begun:
                    has_begun = True
                    yield b"".join(events)
                run._raise_at_end(outcome, page)
        yield _last_event(b"end", b"null")
    except OutcomeUnknown as error:
        raise NotAccepted(str(error), retry_after_s=1.0) from error
    except (Rejected, Failed) as error:
        if not has_begun:
            raise
        yield _last_event(b"problem", bytes(error_response(error).body))


def _event(number: int, origin: int, value: bytes | msgspec.Raw, is_reset: bytes) -> bytes:
    json = b'{"number":%d,"value":%b,"is_reset":%b}' % (number, bytes(value), is_reset)
    return b"id: %d@%d\n%b" % (number, origin, event_data(json))


def _last_event(kind: bytes, json: bytes) -> bytes:
    return b"event: %b\nid: %b\n%b" % (kind, _END.encode(), event_data(json))
