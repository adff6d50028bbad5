"""The router, which builds every typed route: from a command, a query, or a handler of your own.

    LIBRARY = Router(usual_statuses=True, statuses={"lent": HTTPStatus.CONFLICT})
    LEND = LIBRARY.command("/books/{isbn}/lend", "Lend a book", Lend, answer=Loan)
    GET_BOOK = LIBRARY.query("/books/{isbn}", "Show a book", GetBook, answer=Book, missing="There is no {isbn}.")
    LIST_BOOKS = LIBRARY.pages("/books", "List the books", ListBooks, row=Book, cursor="isbn")
    ADD_BOOKS = LIBRARY.endpoint("/books", "Add books", handler=add_books, method="POST")

    Service.keyed(…, operations=operations_of(LIBRARY.endpoints))

Streams, files and foreign formats need the request itself: they are raw `Operation`s (`runtime.service.operations`).

By default an endpoint's body is the command or query itself. If it differs, `to_command` converts it: a function, or
a command or query type with fields of the same names. `to_response` converts the machine's reply to the response.

A machine refuses a command by replying `Refused`, whose reason becomes the problem's name. The status comes from
`statuses`, or else is 422. With `usual_statuses`, reasons that begin with `unknown_` default to 404 and `exists` to
409. A query that returns None gives 404.

Promise:    a command that is refused has changed nothing.
Checked by: tests/http/test_router.py, tests/systems/payments/routes/test_cards.py
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from http import HTTPStatus
from inspect import signature
from types import GenericAlias
from typing import Any, Final, TypedDict, TypeVar, Unpack, cast, get_args, get_type_hints

import msgspec
from starlette.requests import Request as HttpRequest
from starlette.responses import Response

from ropewalk.core.callers import Permission
from ropewalk.core.codec import decode_value
from ropewalk.core.limits import COMMAND_BYTES_MAX
from ropewalk.core.machine import Request
from ropewalk.core.pagination import FIRST_PAGE, ROWS_MAX, Page, Paged, limit_description, page_of, page_type
from ropewalk.core.refusals import Refused
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Rejected, RopewalkError
from ropewalk.http.endpoints import CallOptions, Endpoint, Method
from ropewalk.http.problems import Problem, bad_request, not_found, refusal
from ropewalk.http.request_coalescing import CoalescingRule
from ropewalk.http.requests import parse_uint
from ropewalk.http.submission import submit_requests
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.service.handles import Reply, ServiceHandle, Types
from ropewalk.runtime.service.operations import COMMAND_PARAMETERS, LEVEL_PARAMETERS, Parameter
from ropewalk.runtime.service.scatter_gather import ask_all

A = TypeVar("A")
B = TypeVar("B", bound=msgspec.Struct)
P = TypeVar("P", bound=Paged)

_PAGE_MEANINGS: Final = {"after": FIRST_PAGE, "limit": limit_description()}

Makes = Callable[[B], Any] | type[msgspec.Struct]
"""Converts an endpoint's body to a command or query: a function, or a struct type with the same field names."""

Errors = Callable[[RopewalkError], Response] | None
"""A function that makes the HTTP response of an error. Without one, errors are problem details (RFC 9457)."""


class RouteOptions(TypedDict, total=False):
    """The options that every route may set. `Endpoint` describes them."""

    terms: Sequence[Parameter]
    meanings: Mapping[str, str]
    group: str
    waits: bool
    changes: bool
    body_bytes_max: int
    content: str
    errors: Errors
    status: HTTPStatus
    reads: Callable[[HttpRequest], Awaitable[Any]]
    joins: CoalescingRule[Any, Any]
    empty_body: bytes | None
    priority: Priority
    needs: Permission
    owner: Mapping[str, str]
    key_in_query: bool
    is_batch: bool


class NoFields(msgspec.Struct, frozen=True):
    """The body of a route that takes no input."""


def _itself(asked: Any) -> Any:
    return asked


class Router:
    """Builds the endpoints of a service with typed messages (`Service.keyed`).

    `statuses` maps refusal reasons to HTTP statuses; the default is 422. With `usual_statuses`, reasons that begin
    with `unknown_` default to 404 and `exists` to 409. `meanings` describe path and query fields, and `group` is the
    heading in the documentation. `companion` names the companion that handles the calls, if the endpoints are served
    under its parent service's paths.

    `read_terms` and `write_terms` are the call options that callers of a GET, and of other methods, may set. They,
    `body_bytes_max` and `empty_body` are defaults for the router's `endpoints`: all that it has built, in order.
    So are the permissions `read_needs`, of endpoints that change nothing, and `write_needs`.
    """

    sends_tokens = True
    """Whether `command` and `query` respond with a consistency token."""

    def __init__(
        self,
        *,
        statuses: Mapping[str, HTTPStatus] | None = None,
        meanings: Mapping[str, str] | None = None,
        group: str = "",
        companion: str = "",
        usual_statuses: bool = False,
        read_terms: Sequence[Parameter] = LEVEL_PARAMETERS,
        write_terms: Sequence[Parameter] = COMMAND_PARAMETERS,
        body_bytes_max: int = COMMAND_BYTES_MAX,
        empty_body: bytes | None = None,
        read_needs: Permission | None = None,
        write_needs: Permission | None = None,
    ) -> None:
        self._read_needs = read_needs
        self._write_needs = write_needs
        self.endpoints: list[Endpoint[Any, Any]] = []
        self._companion = companion
        self._has_usual_statuses = usual_statuses
        self._statuses = statuses or {}
        self._meanings = {**_PAGE_MEANINGS, **(meanings or {})}
        self._read_terms = read_terms
        self._write_terms = write_terms
        self._defaults = RouteOptions(group=group, body_bytes_max=body_bytes_max, empty_body=empty_body)

    def command(
        self,
        path: str,
        summary: str,
        body: type[B],
        *,
        answer: type[A],
        method: Method = "POST",
        to_command: Makes[B] = _itself,
        to_response: Callable[[Any], A] = _itself,
        **options: Unpack[RouteOptions],
    ) -> Endpoint[B, A]:
        """Return an endpoint that submits a command."""
        make = _maker(body, to_command)

        async def handler(service: ServiceHandle, asked: B, terms: CallOptions) -> A | Reply:
            reply = await self.submit(service, make(asked), terms, partition=self.partition_of(service, asked))
            response = to_response(reply.value)
            return Reply(response, reply.token) if self.sends_tokens else response

        return self.endpoint(path, summary, body, answer=answer, handler=handler, method=method, **options)

    def query(
        self,
        path: str,
        summary: str,
        body: type[B],
        *,
        answer: type[A],
        to_command: Makes[B] = _itself,
        found: Any = None,
        to_response: Callable[[Any], A] = _itself,
        missing: str = "",
        **options: Unpack[RouteOptions],
    ) -> Endpoint[B, A]:
        """Return an endpoint that runs a query.

        `found` is the type of the machine's reply if `to_response` converts it; a refusal then becomes a problem.
        `missing` is the 404 message, with body fields in braces.
        """
        make = _maker(body, to_command)

        async def handler(service: ServiceHandle, asked: B, terms: CallOptions) -> A | Reply:
            partition = self.partition_of(service, asked)
            try:
                told, token = await self.ask(service, make(asked), terms, answer=found or answer, partition=partition)
            except Problem as problem:
                if problem.status != HTTPStatus.NOT_FOUND or not missing:
                    raise
                raise not_found(missing.format(**msgspec.structs.asdict(asked))) from None
            # Where `answer` itself may be a refusal, callers get it as an answer.
            response = to_response(told if found is None else self.accepted(told))
            return Reply(response, token) if self.sends_tokens else response

        return self.endpoint(path, summary, body, answer=answer, handler=handler, **options)

    def pages(
        self,
        path: str,
        summary: str,
        body: type[P],
        *,
        row: type[A],
        cursor: str,
        to_command: Makes[P] = _itself,
        found: Any = None,
        to_response: Callable[[Any], Sequence[A]] = _itself,
        **options: Unpack[RouteOptions],
    ) -> Endpoint[P, Page[A]]:
        """Return an endpoint for a paginated list. The query must return rows sorted by `cursor`.

        `found` is the list type of the machine's rows, if `to_response` converts them.
        """
        make = _maker(body, to_command)
        rows: Any = found or GenericAlias(list, (row,))

        async def handler(service: ServiceHandle, asked: P, terms: CallOptions) -> Reply:
            check_page(asked)
            partition = self.partition_of(service, asked)
            told, token = await self.ask(service, make(asked), terms, answer=rows, partition=partition)
            return Reply(page_of(to_response(told), asked, cursor=cursor), token)

        return self.endpoint(path, summary, body, answer=page_type(row), handler=handler, **options)

    def endpoint(
        self,
        path: str,
        summary: str,
        body: type[B] | None = None,
        *,
        handler: Callable[[Any, B, CallOptions], Awaitable[A | Reply]],
        answer: type[A] | None = None,
        method: Method = "GET",
        **options: Unpack[RouteOptions],
    ) -> Endpoint[B, A]:
        """Return an endpoint whose `handler` gets the service, the body and the call options.

        `body` and `answer` default to the handler's annotations. A handler that returns a `Reply` needs `answer`.
        Raises Rejected if a type is missing.
        """
        if body is None or answer is None:
            body, answer = _types_of(handler, path, body, answer)

        async def at_companion(service: ServiceHandle, asked: B, terms: CallOptions) -> A | Reply:
            return await handler(service.companions.get(self._companion, service), asked, terms)

        options = self._defaults | options
        options["meanings"] = {**self._meanings, **(options.get("meanings") or {})}
        options.setdefault("terms", self._read_terms if method == "GET" else self._write_terms)
        if needs := self._write_needs if method != "GET" and options.get("changes", True) else self._read_needs:
            options.setdefault("needs", needs)
        give = at_companion if self._companion else handler
        endpoint: Endpoint[B, A] = Endpoint(method, path, summary, body, answer, give, **options)
        self.endpoints.append(endpoint)
        return endpoint

    def partition_of(self, service: ServiceHandle, asked: object) -> int | None:
        """Return the partition for an endpoint's body, or None if the command or query determines it."""
        del service, asked
        return None

    async def submit(
        self, service: ServiceHandle, command: Any, terms: CallOptions, *, partition: int | None = None
    ) -> Reply:
        """Submit a command and return its reply. Raises Problem if it is refused or reuses a request id."""
        place = service.partition_about(command) if partition is None else partition
        requests = service.requests_of(command, request_id=terms.request_id)
        return await self._applied(service, requests, terms, place, cast(Types, service.types).reply)

    async def ask(
        self, service: ServiceHandle, query: Any, terms: CallOptions, *, answer: type[A], partition: int | None = None
    ) -> tuple[A, VectorClock]:
        """Run a query, and return its result and token. Raises Problem (404) if the result is None."""
        del partition
        told = await service.ask(query, level=terms.level, deadline_s=terms.left_s)
        if told.value is None:
            raise not_found(_nothing_for(query))
        return msgspec.convert(told.value, answer), told.token

    async def _applied(
        self, service: ServiceHandle, requests: Sequence[Request], terms: CallOptions, partition: int, kind: object
    ) -> Reply:
        answer, token = await submit_requests(
            service, partition, requests, deadline_s=terms.left_s, priority=terms.priority, caller=terms.caller
        )
        return Reply(self.accepted(decode_value(answer, kind)), token)

    def accepted(self, reply: object) -> object:
        """Return a machine's reply unchanged, or raise Problem if it is a refusal."""
        if isinstance(reply, Refused):
            usual = _usual_statuses(reply.reason) if self._has_usual_statuses else {}
            raise refusal(reply, {**usual, **self._statuses})
        return reply


class EncodedRouter(Router):
    """A `Router` for machines that decode their own bytes.

    `encode` serializes commands and queries, and `reply` is the type of all replies. The body field named by `key`
    selects the partition. Without that field, a command goes to the first partition, and a query goes to all
    partitions and returns all their rows.
    """

    def __init__(
        self,
        encode: Callable[[Any], bytes],
        *,
        reply: object,
        key: str,
        statuses: Mapping[str, HTTPStatus] | None = None,
        meanings: Mapping[str, str] | None = None,
        group: str = "",
        usual_statuses: bool = False,
        read_needs: Permission | None = None,
        write_needs: Permission | None = None,
    ) -> None:
        super().__init__(
            statuses=statuses,
            meanings=meanings,
            group=group,
            usual_statuses=usual_statuses,
            read_needs=read_needs,
            write_needs=write_needs,
        )
        self._encode = encode
        self._reply = reply
        self._key = key

    def partition_of(self, service: ServiceHandle, asked: object) -> int | None:
        """Return the partition of the key in an endpoint's body, or None if it has no key."""
        key = getattr(asked, self._key, None)
        return None if key is None else service.partition_of(key)

    async def submit(
        self, service: ServiceHandle, command: Any, terms: CallOptions, *, partition: int | None = None
    ) -> Reply:
        """Submit a command and return its reply. Raises Problem if it is refused or reuses a request id."""
        request = Request(terms.request_id, self._encode(command))
        return await self._applied(service, [request], terms, partition or 0, self._reply)

    async def ask(
        self, service: ServiceHandle, query: Any, terms: CallOptions, *, answer: type[A], partition: int | None = None
    ) -> tuple[A, VectorClock]:
        """Query one partition, or all if `partition` is None, and return the result and its consistency token.

        Raises Problem (404) if the one partition rejects the query.
        """
        if partition is None:
            answers, token = await self.ask_all(service, query, terms, answer=answer)
            return cast(A, [row for rows in cast("list[list[object]]", answers) for row in rows]), token
        try:
            return await self._read(service, partition, self._encode(query), terms, answer)
        except Problem:
            raise
        except Rejected as error:
            raise not_found(str(error)) from error

    async def ask_all(
        self, service: ServiceHandle, query: Any, terms: CallOptions, *, answer: type[A]
    ) -> tuple[list[A], VectorClock]:
        """Query all partitions concurrently, and return their responses in partition order."""
        encoded = self._encode(query)
        return await ask_all(service.partitions, lambda each: self._read(service, each, encoded, terms, answer))

    async def _read(
        self, service: ServiceHandle, partition: int, query: bytes, terms: CallOptions, answer: type[A]
    ) -> tuple[A, VectorClock]:
        handle = service.partitions[partition]
        read = await handle.read(query, level=terms.level, deadline_s=terms.left_s)
        return decode_value(read.answer, answer), handle.token(read.position)


def _types_of(handler: Callable[..., object], path: str, body: Any, answer: Any) -> tuple[Any, Any]:
    """Return the body and answer types of a route, taking those that are None from its handler's annotations."""
    declared = signature(handler, eval_str=True)
    body = body or list(declared.parameters.values())[1].annotation
    answer = answer or declared.return_annotation
    if body is declared.empty:
        raise Rejected(f"The handler of {path} has no annotation for its body. Add one, or pass `body`.")
    if answer is declared.empty or Reply in (answer, *get_args(answer)):
        raise Rejected(f"The handler of {path} does not declare the type of its response. Pass `answer`.")
    return body, answer


def _nothing_for(query: msgspec.Struct) -> str:
    """Return a not-found message that lists the query's fields."""
    given = [f"{name} {value!r}" for name, value in msgspec.structs.asdict(query).items() if value is not None]
    return f"Nothing was found for {', '.join(given)}." if given else "Nothing was found."


def _usual_statuses(reason: str) -> Mapping[str, HTTPStatus]:
    """Return a mapping from `reason` to its conventional status, or an empty one."""
    if reason.startswith("unknown_"):
        return {reason: HTTPStatus.NOT_FOUND}
    return {reason: HTTPStatus.CONFLICT} if reason == "exists" else {}


def _maker(body: type[msgspec.Struct], to_command: Any) -> Callable[[Any], Any]:
    """Return the function that converts a body to a command or query."""
    if not (isinstance(to_command, type) and issubclass(to_command, msgspec.Struct)):
        return cast("Callable[[Any], Any]", to_command)
    names = {*body.__struct_fields__} & {field.name for field in msgspec.structs.fields(to_command)}
    # The `after` of a page is text, and that of a query may be the number of a row.
    has_number = issubclass(body, Paged) and get_type_hints(to_command).get("after") is int

    def make(asked: Any) -> Any:
        given = {name: getattr(asked, name) for name in names}
        return to_command(**given | {"after": after_number(asked)} if has_number else given)

    return make


def check_page(asked: Paged, *, rows_max: int = ROWS_MAX) -> None:
    """Raise Problem (400) unless the page's limit is from 1 to `rows_max`."""
    check_limit(asked.limit, most=rows_max)


def check_limit(limit: int, *, most: int) -> None:
    """Raise Problem (400) unless a page's `limit` is from 1 to `most`."""
    if not 1 <= limit <= most:
        raise bad_request(f"Invalid limit {limit}. Use 1 to {most}.")


def after_number(asked: Paged, *, first: int = -1) -> int:
    """Parse a numeric `after` cursor, or return `first` if it is empty. Raises Problem (400) if invalid."""
    if not asked.after:
        return first
    number = parse_uint(asked.after)
    if number is None or number >= 2**63:
        raise bad_request(f"Invalid after {asked.after!r}. Use the `next` of the previous page.")
    return number
