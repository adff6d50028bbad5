"""The ACH router, and request parsing for the payments routes that are not typed endpoints.

Checked by: tests/systems/payments/routes/test_ledger.py, test_ach.py
"""

from collections.abc import Awaitable, Callable
from http import HTTPStatus
from typing import Any, Final, TypeVar

import msgspec
from starlette.requests import Request as HttpRequest

from ropewalk.access import check_owner, signed_by, verified_caller
from ropewalk.core import FIRST_PAGE, ROWS_DEFAULT, Paged, VectorClock, limit_description
from ropewalk.errors import Rejected
from ropewalk.http import (
    CallOptions,
    EncodedRouter,
    Problem,
    bad_request,
    body_decoder,
    body_of,
    deadline_s_of,
    level_of,
    not_found,
    parse_uint,
    priority_of,
    request_id_of,
)
from ropewalk.net import DEFAULT_PRIORITY, Priority
from ropewalk.runtime import LEVEL_PARAMETERS, Parameter, Reply, ServiceHandle
from ropewalk.systems.payments.banks.limits import PAGE_MAX
from ropewalk.systems.payments.processing.messages import (
    AnyReply,
    FileRefused,
    OpenAccounts,
    OpenInstitution,
    encode_command,
)
from ropewalk.systems.payments.routes.ownership import BANK
from ropewalk.systems.payments.routes.shard_routing import answer_of, shard_of_command

A = TypeVar("A")

_DIGITS_MAX: Final = 39
"""The number of digits in 2^128. Checked first, since `int` raises its own error on very long input."""

ROUTING: Final = Parameter("routing", "Routing number of an institution: nine digits.", place="path")
ACCOUNT: Final = Parameter("number", "Account number at the institution.", place="path")
WINDOW: Final = Parameter("window", "Number of a settlement window.", int, place="path")
PART: Final = Parameter("part", "0, 1, …", int, place="path")

PAGE_PARAMETERS: Final = (
    Parameter("after", FIRST_PAGE),
    Parameter("limit", limit_description(PAGE_MAX), int),
    *LEVEL_PARAMETERS,
)


_STATUSES: Final = {
    **dict.fromkeys(("other_bytes", "held", "decided", "expired", "nothing_due"), HTTPStatus.CONFLICT),
    "undecided": HTTPStatus.SERVICE_UNAVAILABLE,
}
"""The HTTP status for each refusal reason."""


_NAMED_BY_NUMBER: Final = ("file", "held", "window")
"""Fields of commands and queries that hold the number of a file or window."""


class AchInterface(EncodedRouter):
    """A router that sends ACH requests to the right shards, and reports a refused file's errors."""

    async def submit(
        self, service: ServiceHandle, command: Any, terms: CallOptions, *, partition: int | None = None
    ) -> Reply:
        """Send a command to its shard and return the reply.

        Raises Problem if it is refused, or its request id was used for another command.
        """
        _check_numbers(command)
        if isinstance(command, OpenInstitution) and command.own_books and command.debit_cap_cents is msgspec.UNSET:
            detail = (
                "A bank with its own books can pay without funds here, so it needs a net debit cap. Send "
                "debit_cap_cents, or null to let it owe any amount."
            )
            raise Problem(HTTPStatus.UNPROCESSABLE_ENTITY, "debit_cap", detail)
        if terms.caller is not None and isinstance(command, OpenAccounts):
            for account in command.accounts:
                check_owner(terms.caller, BANK, account.routing)
        shard = shard_of_command(service, command) if partition is None else partition
        return await super().submit(service, command, terms, partition=shard)

    async def ask(
        self, service: ServiceHandle, query: Any, terms: CallOptions, *, answer: type[A], partition: int | None = None
    ) -> tuple[A, VectorClock]:
        """Query the relevant shards and merge their results. Raises Problem (404) if nothing is found."""
        del partition
        _check_numbers(query)
        try:
            return await answer_of(service, query, terms, kind=answer)
        except Problem:
            raise
        except Rejected as error:
            raise not_found(str(error)) from error

    def accepted(self, reply: object) -> object:
        """Return a machine's reply unchanged, or raise Problem if it is a refusal."""
        if isinstance(reply, FileRefused):
            raise _refused(reply)
        return super().accepted(reply)


ACH: Final = AchInterface(
    encode_command,
    reply=AnyReply,
    key="",
    statuses=_STATUSES,
    meanings={
        "after": FIRST_PAGE,
        "limit": limit_description(PAGE_MAX),
        "routing": ROUTING.summary,
        "number": ACCOUNT.summary,
        "file": "Number of an accepted file.",
        "held": "Number of a held file or entry.",
        "window": "Number of a settlement window.",
        "state": "Only entries in this state: accepted, pending, posted, returned or rejected.",
    },
    group="ACH",
    usual_statuses=True,
    read_needs="read",
    write_needs="write",
)


def _check_numbers(asked: object) -> None:
    """Raise Problem (400) if a file or window number is out of range."""
    for name in _NAMED_BY_NUMBER:
        if not 0 <= (value := getattr(asked, name, 0)) < 2**63:
            raise _invalid(str(value), name)


def _refused(file: FileRefused) -> Problem:
    """Build the HTTP error for a refused ACH file, listing its errors."""
    errors, total = file.errors, file.errors_total
    first = f"line {errors[0].line}: {errors[0].message}" if errors else file.reason
    counted = "1 error" if total == 1 else f"{total} errors"
    detail = f"The file has {counted} and was not accepted. The first is on {first}"
    more: dict[str, object] = {"errors": errors, "errors_total": total}
    if file.held is not msgspec.UNSET:
        more["held"] = file.held
        detail = f"The file is held as number {file.held} until somebody releases it, because of {first}"
    elif file.reason == "held":
        detail = f"The file was not accepted, and no more files can be held. The reason is on {first}"
    status = _STATUSES.get(file.reason, HTTPStatus.UNPROCESSABLE_ENTITY)
    return Problem(status, f"file_{file.reason}", detail, more=more)


class Page(msgspec.Struct, frozen=True):
    """A requested page: up to `limit` rows after the cursor `after`."""

    after: int | None
    limit: int


def read_terms(http: HttpRequest) -> CallOptions:
    """Return the call options of a read request."""
    return CallOptions.within(level=level_of(http), deadline_s=deadline_s_of(http), caller=verified_caller(http))


def write_terms(http: HttpRequest, *, usual: Priority = DEFAULT_PRIORITY) -> CallOptions:
    """Return the call options of a write request."""
    return CallOptions.within(
        request_id=request_id_of(http),
        deadline_s=deadline_s_of(http),
        priority=priority_of(http, usual=usual),
        caller=verified_caller(http),
    )


def reads[B: msgspec.Struct](
    body: type[B], *, content: type[msgspec.Struct] | None
) -> Callable[[HttpRequest], Awaitable[B]]:
    """Return a function that builds an endpoint's body from an HTTP request.

    It reads the path, and either JSON of type `content` or the query string. Routes that predate their endpoints keep
    their error behaviour: an invalid number is 400, even in a path, and an empty body is an empty object.
    """
    kinds = {field.name: field.type for field in msgspec.structs.fields(body)}
    read_content = signed_reader(content) if content else None

    async def read(http: HttpRequest) -> B:
        given: dict[str, Any] = {}
        if read_content is not None:
            given = msgspec.structs.asdict(read_content(http, await body_of(http) or b"{}"))
        elif issubclass(body, Paged):
            page = page_of(http)
            given = {"after": None if page.after is None else str(page.after), "limit": page.limit}
        named = http.path_params if content else {**http.query_params, **http.path_params}
        for name, text in named.items():
            if name in kinds and name not in given:
                given[name] = number(text, name) if kinds[name] is int else text
        return body(**given)

    return read


def signed_reader[B: msgspec.Struct](kind: type[B]) -> Callable[[HttpRequest, bytes], B]:
    """Return a function that parses a JSON body. For a verified caller, `who` is optional and becomes its name."""
    read: Callable[[bytes], B] = body_decoder(kind)
    if "who" not in kind.__struct_fields__:
        return lambda _, body: read(body)
    read_verified = body_decoder(msgspec.defstruct(kind.__name__, [("who", str, "")], bases=(kind,), kw_only=True))

    def read_signed(http: HttpRequest, body: bytes) -> B:
        caller = verified_caller(http)
        return (
            read(body) if caller is None else signed_by(kind(**msgspec.structs.asdict(read_verified(body))), caller)
        )

    return read_signed


def page_of(http: HttpRequest, *, limit_max: int = PAGE_MAX) -> Page:
    """Parse a request's `after` and `limit`. Raises Problem (400) if they are invalid."""
    after, limit = http.query_params.get("after"), http.query_params.get("limit", str(ROWS_DEFAULT))
    rows = parse_uint(limit) or 0
    if not 1 <= rows <= limit_max:
        raise bad_request(f"Invalid limit {limit!r}. Use 1 to {limit_max}.")
    return Page(number(after, "after") if after else None, rows)


def number(text: str, name: str, *, bits: int = 63) -> int:
    """Parse an unsigned integer of at most `bits` bits. Raises Problem (400) if it is invalid."""
    if not (text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX and int(text) < 2**bits):
        raise _invalid(text, name, bits=bits)
    return int(text)


def _invalid(text: str, name: str, *, bits: int = 63) -> Problem:
    return bad_request(f"Invalid {name} {text!r}. Use a whole number below 2^{bits}.")
