"""The endpoints of the coordination service, as constants that its clients use.

    POST /claims/acquire   {"name": "orders/42", "session": "ada", "ttl_ms": 10000, "wait_s": 5}
                           {"type": "Held", "token": 7}
    GET  /changes?name=app/&after=12&wait_s=30        changes under app/ after number 12, waiting if there are none

Promise:    a refusal is a problem named after its reason, with the `current` version or value if that was not the
            expected one.
Checked by: tests/coordination/locks/test_routes.py
"""

from typing import Final, cast

from msgspec.structs import replace

from ropewalk.coordination.locks.handlers import BODY_BYTES_MAX, MEANINGS, SPACE, LockRouter, acquire, changes
from ropewalk.coordination.locks.messages import (
    Add,
    Alive,
    Claims,
    Counted,
    DeleteKey,
    Done,
    EndSession,
    GetClaims,
    GetCounter,
    GetKey,
    GetSession,
    KeepAlive,
    Kept,
    Key,
    Limit,
    ListClaims,
    ListCounters,
    ListKeys,
    NamedClaims,
    NamedCounter,
    OpenSession,
    Release,
    SessionState,
    SetCounter,
    SetKey,
    SetLimit,
)
from ropewalk.http.endpoints import operations_of
from ropewalk.runtime.service.operations import DEADLINE_PARAMETER, IN_HANDLER, WRITE_PARAMETERS

ROUTER: Final = LockRouter(
    meanings=MEANINGS,
    write_terms=WRITE_PARAMETERS,
    body_bytes_max=BODY_BYTES_MAX,
    read_needs="read",
    write_needs="write",
)

OPEN_SESSION: Final = ROUTER.command(
    "/sessions/open",
    "Open a session in a space, or keep it alive. It lasts until it is ended or silent for too long",
    OpenSession,
    answer=Alive,
)
KEEP_ALIVE: Final = ROUTER.command(
    "/sessions/keep-alive", "Keep a session alive; 410 if it has expired", KeepAlive, answer=Alive
)
END_SESSION: Final = ROUTER.command(
    "/sessions/end", "End a session, and release all that it holds", EndSession, answer=Done
)
GET_SESSION: Final = ROUTER.query("/sessions", "Show a session", GetSession, answer=SessionState)
ACQUIRE: Final = ROUTER.endpoint(
    "/claims/acquire",
    "Claim a lock, permits of a semaphore or the lead, and wait if necessary. The same session may ask again",
    handler=acquire,
    method="POST",
    terms=(DEADLINE_PARAMETER,),
    waits=True,
)
RELEASE: Final = ROUTER.command("/claims/release", "Release a claim, or leave the queue for it", Release, answer=Done)
SET_LIMIT: Final = ROUTER.command(
    "/claims/limit",
    "Set how many permits a semaphore has, whatever its users say; null lets them decide again",
    SetLimit,
    answer=cast("type[Limit | Done]", Limit | Done),
    needs="operate",
)
GET_CLAIMS: Final = ROUTER.query(
    "/claims", "Show who has a claim, with which token, and who waits", GetClaims, answer=Claims
)
LIST_CLAIMS: Final = ROUTER.query(
    "/claims/list", "List the claims below a prefix, by name, page by page", ListClaims, answer=list[NamedClaims]
)
ADD: Final = ROUTER.command("/counters/add", "Add to a counter", Add, answer=Counted)
SET_COUNTER: Final = ROUTER.command(
    "/counters/set", "Set a counter, if it has the expected value", SetCounter, answer=Counted
)
GET_COUNTER: Final = ROUTER.query("/counters", "Read a counter", GetCounter, answer=Counted)
LIST_COUNTERS: Final = ROUTER.query(
    "/counters/list",
    "List the counters below a prefix that are not 0, by name, page by page",
    ListCounters,
    answer=list[NamedCounter],
)
SET_KEY: Final = ROUTER.command(
    "/config/set",
    "Set a key, if it has the expected version. With a session, the key is deleted when that ends",
    SetKey,
    answer=Kept,
)
DELETE_KEY: Final = ROUTER.command(
    "/config/delete", "Delete a key, if it has the expected version", DeleteKey, answer=Kept
)
GET_KEY: Final = ROUTER.query("/config", "Read a key's value and version", GetKey, answer=Key)
LIST_KEYS: Final = ROUTER.query(
    "/config/list", "List the keys below a prefix, by name, page by page", ListKeys, answer=list[Key]
)
CHANGES: Final = ROUTER.endpoint(
    "/changes",
    "List the changes after a number, for one name or all below a prefix. Waits for the first one",
    handler=changes,
    terms=(),
    waits=True,
)

OFFERS: Final = tuple(ROUTER.endpoints)
OPERATIONS: Final = tuple(replace(each, owner={SPACE: IN_HANDLER}) for each in operations_of(OFFERS))
"""The endpoints as HTTP operations. Their handlers keep a limited caller within its space."""
