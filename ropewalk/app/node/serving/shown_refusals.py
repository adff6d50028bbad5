"""The details of a `Refuse` subclass that are sent to HTTP callers.

    plain HTTP                                           nothing
    `connect`                                            its name
    `connect` with `work`, or without access control     also its attributes, which a worker can read in any journal

Checked by: tests/app/node/serving/test_refusal_classes.py
"""

import msgspec
from msgspec.structs import replace
from starlette.requests import Request

from ropewalk.app.callables.jobs import RunOutcome
from ropewalk.app.database.messages import RESULT
from ropewalk.app.database.refusal_classes import Subclass, split_subclass, with_subclass
from ropewalk.coordination.jobs.messages import JobState
from ropewalk.http.authorization import verified_caller
from ropewalk.http.problems import REFUSAL_CLASS
from ropewalk.runtime.service.operations import STAMP


def subclass_members(subclass: Subclass, http: Request) -> dict[str, object]:
    """Return the members that a refusal's problem has for the caller of a request."""
    shown = _shown(subclass, http)
    return {} if shown is None else {REFUSAL_CLASS: shown}


def shown_outcome(reply: bytes, http: Request) -> bytes:
    """Return the reply to a `ResultCall` for the caller of a request."""
    if not reply.startswith(RESULT) or b"\t" not in reply:
        return reply
    outcome = msgspec.json.decode(reply[1:], type=RunOutcome)
    if outcome.state is not JobState.REJECTED:
        return reply
    plain, subclass = split_subclass(bytes(outcome.result))
    json = with_subclass(plain, _shown(subclass, http))
    return RESULT + msgspec.json.encode(replace(outcome, result=msgspec.Raw(json)))


def _shown(subclass: Subclass | None, http: Request) -> Subclass | None:
    if subclass is None or STAMP not in http.headers:
        return None
    caller = verified_caller(http)
    may_work = caller is None or (caller.may("work") and not caller.only)
    return subclass if may_work else replace(subclass, attributes={})
