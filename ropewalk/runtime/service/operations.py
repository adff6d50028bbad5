"""HTTP operations: each has a method, a path, a handler and the types that document it.

Every route ends as one of these. Build typed routes with a `Router` (`ropewalk.http.router`), and write an operation
by hand only for streams, files and foreign formats. Those in `Service.operations` are served with those that every
service has, in the same document and with the same errors, deadlines and tokens.

Checked by: tests/http/test_edge.py
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec

from ropewalk.core.callers import ROLES_WITH, Caller, Permission
from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.errors import RopewalkError, invalid
from ropewalk.net.resilience.deadlines import HEADER

if TYPE_CHECKING:
    from starlette.requests import Request
    from starlette.responses import Response
    from starlette.types import Scope


JSON: Final = "application/json"
BYTES: Final = "application/octet-stream"

IDEMPOTENCY_KEY: Final = "Idempotency-Key"
DEADLINE: Final = HEADER
PRIORITY: Final = "Ropewalk-Priority"
TOKEN: Final = "Ropewalk-Token"
WORKER_RELEASE: Final = "Ropewalk-Release"
"""The header in which a worker reports its release of Ropewalk."""
STAMP: Final = "Ropewalk-Stamp"


IN_HANDLER: Final = "(handler)"
"""The owner rule of an operation whose handler checks a limited caller itself."""


class Parameter(msgspec.Struct, frozen=True):
    """A parameter of an HTTP operation. `place` is "path", "query" or "header"."""

    name: str
    summary: str
    type: object = str
    place: str = "query"


class Operation(msgspec.Struct, frozen=True, kw_only=True):
    """One HTTP method on one path. A name in braces is a path parameter.

    - `handler` gets the service's handle (`ropewalk.runtime.service.handles.ServiceHandle`) and the request.
    - `body` and `answer` are the request and response types, by media type. `status` is the status of a success.
    - `problem` is the type of its errors in OpenAPI, if they have further members.
    - `group` is its heading in the documentation.
    - `waits` marks a long poll, which is aborted when the server shuts down.
    - `changes` is true for every method but GET, unless it is turned off.
    - `errors` builds error responses. Without it, and for clients that accept them, errors are RFC 9457 problems.
    - `at_hand` is a fast path that answers some requests without the handler: see `http/protocol/connections.py`.
    - `refused` is called, with the reason, for each request to its path that is refused before the handler runs.
    - `checks_origin` means that the handler itself decides which `Origin` headers are foreign.
    - `origins` are those whose web pages may call it (CORS), as `ropewalk.http.parse_origin` returns them.

    Under access control (`ropewalk.http.authorization`):

    - `needs` is its permission: by default `read` if it changes nothing, else `write`.
    - `roles` are further roles that may use it, although they lack that permission.
    - `owner` opens it to limited callers. It maps a kind of owner to the path or query parameter that must match the
      caller's limit, or to `IN_HANDLER`.
    - `key_in_query` accepts an API key as `?api_key=`, for devices that can't send headers.
    - `scope_prefixes` also admits a token without a role that reads, if one of its OAuth scopes begins with one of
      them. The handler must then check the scopes.
    - `credential` identifies a request without an API key or token by a credential that only this operation accepts,
      or returns None. It gets the handle and the ASGI scope, and raises Problem for an invalid credential.
    - `refusal_page` may return a page for a browser that is refused, in place of the problem.
    """

    method: str
    path: str
    summary: str
    handler: "Callable[[Any, Request], Awaitable[Response]]"
    body: Mapping[str, object] = {}
    answer: Mapping[str, object] = {}
    parameters: Sequence[Parameter] = ()
    group: str = ""
    waits: bool = False
    changes: bool = True
    errors: "Callable[[RopewalkError], Response] | None" = None
    status: HTTPStatus = HTTPStatus.OK
    at_hand: Callable[[bytes, Sequence[tuple[bytes, bytes]]], Any] | None = None
    refused: "Callable[[Any, Request, RopewalkError], Awaitable[None]] | None" = None
    checks_origin: bool = False
    origins: frozenset[str] = frozenset()
    needs: Permission | None = None
    owner: Mapping[str, str] = {}
    key_in_query: bool = False
    scope_prefixes: tuple[str, ...] = ()
    credential: "Callable[[Any, Scope], Awaitable[Caller | None]] | None" = None
    refusal_page: "Callable[[Request, RopewalkError], Response | None] | None" = None
    problem: object = None
    roles: frozenset[str] = frozenset()

    def __post_init__(self) -> None:
        if self.needs is not None:
            check_needs(self.needs)


def check_needs(needs: object) -> None:
    """Raise Rejected unless `needs` names a permission."""
    if not isinstance(needs, str) or needs not in ROLES_WITH:
        raise invalid("needs", needs, f"one of {', '.join(ROLES_WITH)}")


KEY_PARAMETER: Final = Parameter(
    IDEMPOTENCY_KEY,
    "A string in double quotes, new for each request. A repeat with the same key and body gets "
    "the first answer; with another body it is refused with 422.",
    Annotated[str, msgspec.Meta(pattern=r'^("([ !#-\[\]-~]|\\["\\])+"|[!#-~]([ -~]*[!-~])?)$')],
    place="header",
)
DEADLINE_PARAMETER: Final = Parameter(
    DEADLINE,
    "How many seconds the caller waits at most.",
    Annotated[float, msgspec.Meta(ge=0.001, le=DEADLINE_MAX_S)],
    place="header",
)
PRIORITY_PARAMETER: Final = Parameter(
    PRIORITY,
    "critical, interactive (the default) or bulk. Under overload, bulk is refused first.",
    # Not an enum, which would change the argument's type in generated clients.
    Annotated[str, msgspec.Meta(pattern="^(critical|interactive|bulk)$")],
    place="header",
)
TOKEN_PARAMETER: Final = Parameter(
    TOKEN,
    "The token of an earlier answer. The answer includes at least what that one did.",
    Annotated[str, msgspec.Meta(pattern="^([^,]+:[0-9]+(,[^,]+:[0-9]+)*)?$")],
    place="header",
)
LEVEL_PARAMETERS: Final = (
    Parameter(
        "level",
        "strong (the default) includes all acknowledged changes; stale may be older.",
        Annotated[str, msgspec.Meta(pattern="^(strong|stale)$")],
    ),
    Parameter(
        "max_age_s", "With level=stale: how old the answer may be, in seconds.", Annotated[float, msgspec.Meta(ge=0)]
    ),
    TOKEN_PARAMETER,
    DEADLINE_PARAMETER,
)
SEEN_PARAMETER: Final = Parameter(
    "If-Match",
    "The `seen` of the versions that the caller has read. They are replaced; if there are others by now, the answer "
    "is 409.",
    place="header",
)
WRITE_PARAMETERS: Final = (KEY_PARAMETER, DEADLINE_PARAMETER)
COMMAND_PARAMETERS: Final = (*WRITE_PARAMETERS, PRIORITY_PARAMETER)
