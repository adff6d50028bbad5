"""The HTTP client that commands use to call a running service, with its retries and error messages.

    Refusal     exit code 1     refused for good      change the request
    Denied      exit code 77    401 or 403            use another credential
    NotDone     exit code 75    not accepted          try again
                exit code 75    outcome unknown       check, or repeat what is safe to repeat
    NoService   exit code 69    nothing happened      no Ropewalk service answers there

Checked by: tests/systems/payments/cli/test_payments.py, tests/cli/test_client.py, test_strangers.py
"""

import re
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import wraps
from itertools import count
from types import GenericAlias
from typing import Annotated, Any, Final, Literal, NamedTuple, NotRequired, TypedDict, TypeVar, cast

import click
import httpx
import msgspec

from ropewalk.cli_toolkit.groups import system_of
from ropewalk.cli_toolkit.options import stacked
from ropewalk.cli_toolkit.terminal import NO_PERMISSION, say, spinner
from ropewalk.core.limits import DEADLINE_MAX_S
from ropewalk.errors import Rejected, reason_of
from ropewalk.http.clients.httpx_clients import (
    ACCESS_PROBLEMS,
    API_KEY_VARIABLE,
    FROM_ENVIRONMENT,
    WITHOUT_KEY,
    http_client,
    may_need_tls,
    tls_mismatch,
    tls_needed,
)
from ropewalk.net.httpx_factory import ProxyFailure
from ropewalk.net.retry_after import parse_retry_after
from ropewalk.net.urls import without_password

F = TypeVar("F", bound=Callable[..., object])
T = TypeVar("T")
Json = Mapping[str, Any]

URL: Final = "http://127.0.0.1:8080"
ANSWER_S: Final = 30.0
"""How long to wait for a response."""
UPLOAD_S: Final = 300.0
"""Timeout for file transfers: a service may read a million entries before it responds."""
_LATE_S: Final = 2.0
"""Extra wait after the deadline, so that the service's own timeout error, with its reason, can arrive."""

_CONNECT_S: Final = 5.0

_READ: Final = "Try again."
_HARMLESS: Final = "The request may have taken effect. It is safe to repeat it."
_LOOK: Final = "The request may have taken effect. Check that before you repeat it."

# Those of sysexits.h.
NO_SERVICE: Final = 69
TRY_AGAIN: Final = 75

LISTED: Final = 20
"""The default number of rows that a command lists."""

_CONVERTING: Final = threading.Lock()
"""msgspec analyses a type on first use, and crashes the process if another thread uses the type meanwhile."""

_ATTEMPTS_MAX: Final = 5
_PAUSE_S: Final = 0.1
_PAGE: Final = 1_000
_PROBLEMS: Final = "application/problem+json"
"""The media type requested for errors. Without it, some routes send errors in another format."""

_OURS: Final = "urn:ropewalk:problem:"
_TOO_MANY: Final = f"{_OURS}too_many"
_RETRIED: Final = frozenset({httpx.codes.SERVICE_UNAVAILABLE, httpx.codes.GATEWAY_TIMEOUT})


def as_url(_: click.Context, option: click.Parameter, url: str) -> str:
    """Validate and return a service URL. Raises BadParameter if it is invalid."""
    if not re.match(r"https?://[^/?#]", url):
        raise click.BadParameter(f"{without_password(url)!r} is not the URL of a service. Use one like {URL}.")
    if re.match(r"https?://([^/?#]*@)?[^/?#@]*,[^/?#@]*([/?#]|$)|.*,\s*https?://", url):
        advice = "Repeat the option for several." if option.multiple else "Any node of a cluster will do."
        raise click.BadParameter(f"Give one URL, not a comma-separated list. {advice}")
    return url


def limit_option(told: str) -> Callable[[F], F]:
    """Return a decorator that adds `--limit` to a listing command, with `told` as its help text."""
    return click.option("--limit", type=click.IntRange(1), default=LISTED, show_default=True, help=told)


default_limit_option: Final = limit_option("Show at most this many.")


client_options: Final = stacked(
    click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line."),
    click.option(
        "--url",
        default=URL,
        envvar="ROPEWALK_URL",
        show_default=True,
        callback=as_url,
        help="URL of the service, or set ROPEWALK_URL.",
    ),
)
"""Add `--url` and `--json`, the options of every command that calls a running service."""


def with_client(command: Callable[..., None]) -> Callable[..., None]:
    """Add `client_options`, and pass the command an open client as its first argument instead of `url`."""

    @wraps(command)
    def run(*, url: str, **given: object) -> None:
        with open_command_client(url) as client:
            command(client, **given)

    return client_options(run)


def json_of(message: type[msgspec.Struct]) -> type[dict[str, Any]]:
    """Return the `shape` that validates a response as this struct type, but leaves it a dict with all fields."""
    return cast("type[dict[str, Any]]", message)


def json_with(**members: Any) -> type[dict[str, Any]]:
    """Return the shape of an object with at least these members. `[shape]` is a list, `{str: shape}` a map.

    It is for responses whose message can't be imported without the server, which takes longer than the command.
    """
    types = {name: _type_of(shape) for name, shape in members.items()}
    return TypedDict("Response", types)  # type: ignore[operator, no-any-return]


def _type_of(shape: Any) -> Any:
    if isinstance(shape, dict):
        return GenericAlias(dict, (str, shape[str]))
    return GenericAlias(list, shape[0]) if isinstance(shape, list) else shape


class Refusal(click.ClickException):
    """A service's refusal: its problem detail verbatim, followed by any client-side advice."""

    def __init__(self, problem: Json, *, url: httpx.URL) -> None:
        super().__init__(f"{problem['detail']}{_advice(problem, url)}")
        self.problem = problem
        self.name = str(problem.get("type")).removeprefix(_OURS)


class Denied(Refusal):
    """A refusal for want of a valid credential or of a permission."""

    exit_code = NO_PERMISSION


class NotDone(click.ClickException):
    """A request that was not accepted this time, or whose outcome is unknown. `verdict` says which."""

    exit_code = TRY_AGAIN

    def __init__(self, message: str, verdict: Literal["not_accepted", "unknown", "no_service"]) -> None:
        super().__init__(message)
        self.verdict = verdict


class NoService(NotDone):
    """An error that means that no Ropewalk service responds at the URL."""

    exit_code = NO_SERVICE

    def __init__(self, message: str) -> None:
        super().__init__(message, "no_service")


class WrongService(NoService):
    """The URL belongs to a different Ropewalk service, which lacks the requested path."""


class _Asked(NamedTuple):
    """A request's method, path and timeout, and the advice to show if it gets no response (`again`).

    A request that is not `is_repeatable` is sent again only if it certainly had no effect.
    """

    method: str
    path: str
    again: str
    within_s: float
    is_repeatable: bool = True
    accepts_unready: bool = False


_PROBLEM: Final = json_with(type=str, detail=str, retry_after_s=NotRequired[Annotated[float, msgspec.Meta(ge=0)]])
"""An RFC 9457 problem details object."""


class CommandClient:
    """An HTTP client of one service. Writes carry an idempotency key, so they can be retried.

    Callers pass the `shape` that they expect of a response. It is validated here, so that an unrelated server's
    response goes no further. Extra fields are preserved, since newer services may send more.
    """

    def __init__(self, http: httpx.Client) -> None:
        self._http = http
        self._has_posted = False
        self.unknown_outcomes = 0
        """The number of attempts that failed, but may have taken effect."""

    def get(self, path: str, shape: type[T], **query: object) -> T:
        """GET a path, and return its JSON body, validated against `shape`."""
        return _shaped(self._read(path, query), shape)

    def health(self, shape: type[T]) -> T:
        """GET `/health`, and return the report even if the node is not ready."""
        asked = _Asked("GET", "/health", _READ, ANSWER_S, accepts_unready=True)
        return _shaped(self._tried(asked, dict), shape)

    def get_slow(self, path: str, shape: type[T]) -> T:
        """GET a path like `get`, but wait as long as for an upload."""
        return _shaped(self._tried(_Asked("GET", path, _READ, UPLOAD_S), dict), shape)

    def rows(self, path: str, shape: type[T], *, member: str = "", **query: object) -> list[T]:
        """GET a list that has no pages. `member` is the field that holds it, if the response is an object."""
        if member:
            return cast(list[T], self.get(path, json_with(**{member: [shape]}), **query)[member])
        return self.get(path, cast("type[list[T]]", _type_of([shape])), **query)

    def content(self, path: str, *, media: str, **query: object) -> bytes:
        """GET a path as the given media type, and return the body."""
        return self.tagged(path, media=media, **query)[0]

    def tagged(self, path: str, *, media: str, **query: object) -> tuple[bytes, str]:
        """GET a path as the given media type. Return the body and its ETag, which is empty if there is none."""
        response = self.response(path, media=media, **query)
        return response.content, response.headers.get("ETag", "")

    def response(self, path: str, *, media: str, **query: object) -> httpx.Response:
        """GET a path as the given media type, and return the response with its headers."""
        response = self._read(path, query, media=media)
        if not response.headers.get("Content-Type", "").startswith(media):
            raise foreign_response_error(response)
        return response

    @contextmanager
    def download(
        self, path: str, *, media: str, method: str = "POST", body: object = None
    ) -> Iterator[Iterator[bytes]]:
        """Request a document that may be large, and yield an iterator over its chunks as they arrive."""
        asked = _Asked(method, path, _READ, UPLOAD_S)
        how = {"content": msgspec.json.encode(body), "headers": {"Content-Type": "application/json"}}
        response = self._tried(asked, dict if body is None else how.copy, is_streamed=True)
        try:
            if not response.headers.get("Content-Type", "").startswith(media):
                raise foreign_response_error(response)
            yield response.iter_bytes()
        except httpx.DecodingError as error:
            raise NotDone(
                f"A proxy has damaged the compressed response ({error}). Try again.", "not_accepted"
            ) from error
        except httpx.TransportError as error:
            raise _unanswered(error, asked, url=self._http.base_url) from error
        finally:
            response.close()

    def exchange(self, path: str, content: bytes, *, media: str) -> httpx.Response:
        """POST bytes that contain their own idempotency id, and return the response for the caller to check."""
        headers = {"Content-Type": media}
        return self._answer("POST", path, again=_HARMLESS, content=content, headers=headers)

    def items(
        self, path: str, shape: type[T], *, count_max: int | None = None, member: str = "items", **query: object
    ) -> Iterator[T]:
        """Yield up to `count_max` rows of a paginated list. `member` is the field that holds a page's rows."""
        after = query.pop("after", None)
        while count_max is None or count_max > 0:
            limit = _PAGE if count_max is None else min(_PAGE, count_max)
            response = self._read(path, {**query, "after": after, "limit": limit})
            page = _shaped(response, dict[str, Any])
            rows, after = page.get(member), page.get("next", 0)
            if not isinstance(rows, list) or not isinstance(after, str | None):
                raise foreign_response_error(response)
            for row in rows:
                yield _checked(row, shape, response)
            if after is None:
                return
            count_max = None if count_max is None else count_max - len(rows)

    def post(
        self, path: str, body: object, shape: type[T], *, key: str | None = None, within_s: float | None = None
    ) -> T:
        """POST a JSON body, which takes effect once per `key`. Without a key, the body must have its own id."""
        headers = {"Content-Type": "application/json", **({"Idempotency-Key": key} if key else {})}
        content = msgspec.json.encode(body)
        return _shaped(
            self._answer("POST", path, again=_LOOK, within_s=within_s, content=content, headers=headers), shape
        )

    def post_once(self, path: str, body: object, shape: type[T], *, if_unknown: str) -> T:
        """POST a JSON body that must not take effect twice. `if_unknown` is the advice if the outcome is unknown."""
        how = {"content": msgspec.json.encode(body), "headers": {"Content-Type": "application/json"}}
        try:
            return _shaped(self._tried(_Asked("POST", path, "", ANSWER_S, is_repeatable=False), how.copy), shape)
        except NotDone as error:
            if error.verdict == "unknown":
                raise NotDone(f"{error.message.rstrip()} {if_unknown}", "unknown") from error
            raise

    def put(self, path: str, body: object, shape: type[T], *, within_s: float | None = None) -> T:
        """PUT a JSON body, and return the validated response. It is safe to retry."""
        headers = {"Content-Type": "application/json"}
        content = msgspec.json.encode(body)
        return _shaped(
            self._answer("PUT", path, again=_HARMLESS, within_s=within_s, content=content, headers=headers), shape
        )

    def patch(self, path: str, body: object, shape: type[T], *, key: str) -> T:
        """PATCH with a JSON body, which takes effect once per `key`."""
        headers = {"Content-Type": "application/json", "Idempotency-Key": key}
        content = msgspec.json.encode(body)
        return _shaped(self._answer("PATCH", path, again=_LOOK, content=content, headers=headers), shape)

    def delete(self, path: str, shape: type[T]) -> T:
        """DELETE a resource, and return the validated response. It is safe to retry."""
        return _shaped(self._answer("DELETE", path, again=_HARMLESS), shape)

    def remove(self, path: str) -> None:
        """DELETE a resource, and ignore the response body. It is safe to retry."""
        self._answer("DELETE", path, again=_HARMLESS)

    def upload(
        self, path: str, pieces: Callable[[], Iterator[bytes]], shape: type[T], *, key: str, method: str = "POST"
    ) -> T:
        """Stream a request body in chunks. `pieces` is called again for each retry."""
        headers = {"Idempotency-Key": key, "Content-Type": "application/octet-stream"}

        def how() -> dict[str, Any]:
            return {"content": pieces(), "headers": headers}

        return _shaped(self._tried(_Asked(method, path, _HARMLESS, UPLOAD_S), how), shape)

    def _read(self, path: str, query: Json, *, media: str = "*/*") -> httpx.Response:
        given = {name: str(value) for name, value in query.items() if value is not None}
        headers = {"Accept": f"{media}, {_PROBLEMS}"}
        # An empty mapping would take the query out of the path.
        return self._answer("GET", path, again=_READ, params=given or None, headers=headers)

    def _answer(
        self, method: str, path: str, *, again: str, within_s: float | None = None, **how: Any
    ) -> httpx.Response:
        with spinner(f"waiting for {self._http.base_url}"):
            return self._tried(_Asked(method, path, again, within_s or ANSWER_S), lambda: how)

    def _tried(
        self, asked: _Asked, how: Callable[[], dict[str, Any]], *, is_streamed: bool = False
    ) -> httpx.Response:
        """Send a request, retrying on status 503 and 504 and waiting out a rate limit, and return the response.

        `how` returns the content and headers for each attempt. With `is_streamed`, the body is left unread. Raises
        Refusal or NotDone.
        """
        timeout = httpx.Timeout(asked.within_s + _LATE_S, connect=_CONNECT_S)
        retried = _RETRIED if asked.is_repeatable else {httpx.codes.SERVICE_UNAVAILABLE}
        failures, ends_s = count(1), time.monotonic() + asked.within_s
        while True:
            given = how()
            own = {"Ropewalk-Deadline": str(min(asked.within_s, DEADLINE_MAX_S)), "Accept": f"*/*, {_PROBLEMS}"}
            given["headers"] = own | given.get("headers", {})
            try:
                request = self._http.build_request(asked.method, asked.path, timeout=timeout, **given)
                response = self._http.send(request, stream=is_streamed)
                is_unready = response.status_code == httpx.codes.SERVICE_UNAVAILABLE
                is_report = response.headers.get("Content-Type", "").startswith("application/json")
                if response.is_success or (asked.accepts_unready and is_unready and is_report):
                    self._has_posted |= asked.method == "POST"
                    return response
                response.read()
            except httpx.TransportError as error:
                self.unknown_outcomes += 1
                raise _unanswered(error, asked, url=self._http.base_url) from error
            if response.is_server_error and response.status_code != httpx.codes.SERVICE_UNAVAILABLE:
                self.unknown_outcomes += 1
            problem = _problem(response)
            wait_s = float(problem.get("retry_after_s", _proxy_pause_s(response, ends_s)))
            if problem.get("type") == _TOO_MANY:
                if time.monotonic() + wait_s > ends_s:
                    # An import's own batches use up its rate, so it waits instead of stopping halfway.
                    if not self._has_posted:
                        raise NotDone(problem["detail"], "not_accepted")
                    say(f"Waiting {wait_s:.0f} s for the rate limit.", err=True)
            elif response.status_code not in retried or next(failures) == _ATTEMPTS_MAX:
                break
            time.sleep(wait_s)
        raise _failure(response, problem, url=self._http.base_url)


def _proxy_pause_s(response: httpx.Response, ends_s: float) -> float:
    """Return the pause that `Retry-After` asks for, if it ends in time. Otherwise another backend may answer soon."""
    asked_s = parse_retry_after(response.headers.get("Retry-After", ""), now_s=time.time())
    return asked_s if asked_s and time.monotonic() + asked_s < ends_s else _PAUSE_S


@contextmanager
def open_command_client(
    url: str, *, headers: Mapping[str, str] | None = None, sends_key: bool = True
) -> Iterator[CommandClient]:
    """Yield a client of the service at `url` that adds `headers` to every request.

    Without `sends_key`, ROPEWALK_API_KEY is left out: the user has not named this service.
    Raises NotDone if the URL is invalid, and ClickException if a credential is.
    """
    try:
        http = http_client(url, headers=headers, credentials=FROM_ENVIRONMENT if sends_key else WITHOUT_KEY)
    except Rejected as error:
        raise click.ClickException(str(error)) from error
    except httpx.InvalidURL as error:
        # The error may quote a part of the password, which it took for a port.
        why = str(error) if without_password(url) == url else "escape / ? # in its password"
        raise _nobody(url, why) from None
    with http:
        yield CommandClient(http)


def print_json(row: object) -> None:
    """Print an object as one line of JSON."""
    say(msgspec.json.encode(row))


def print_result(row: object, words: str, *, as_json: bool) -> None:
    """Print a command's result: `row` as JSON if `as_json`, else the text `words`."""
    say(msgspec.json.encode(row) if as_json else words)


def _unanswered(error: httpx.TransportError, asked: _Asked, *, url: httpx.URL) -> NotDone:
    """Convert a transport error, where no response arrived, to the error shown to the user."""
    shown = without_password(str(url))
    if message := tls_needed(str(url)) if may_need_tls(error, str(url)) else tls_mismatch(error, str(url)):
        return NoService(message)
    match error:
        case ProxyFailure():
            return NoService(str(error))
        case httpx.ConnectError() | httpx.ConnectTimeout() | httpx.UnsupportedProtocol():
            return _nobody(url, reason_of(error))
        case httpx.TimeoutException():
            told = f"{shown} did not answer within {asked.within_s:g} s."
        case _:
            told = f"The connection to {shown} broke before the answer came ({reason_of(error)})."
    return NotDone(f"{told} {asked.again}", "not_accepted" if asked.again is _READ else "unknown")


def _nobody(url: object, why: str) -> NoService:
    return NoService(
        f"No service answers at {without_password(str(url))} ({why}). Start one with {_starters()}, or set --url."
    )


def _failure(response: httpx.Response, problem: Json, *, url: httpx.URL) -> click.ClickException:
    """Convert an error response to the matching exception."""
    refusal = Refusal(problem, url=url)
    match response.status_code:
        case httpx.codes.SERVICE_UNAVAILABLE:
            return NotDone(refusal.message, "not_accepted")
        case httpx.codes.INTERNAL_SERVER_ERROR | httpx.codes.BAD_GATEWAY | httpx.codes.GATEWAY_TIMEOUT:
            return NotDone(refusal.message, "unknown")
        case httpx.codes.UNAUTHORIZED | httpx.codes.FORBIDDEN if (
            refusal.name in ACCESS_PROBLEMS or "authorization" in response.request.headers
        ):
            return Denied(problem, url=url)
        case _ if _is_of_another(problem):
            return WrongService(refusal.message)
        case _ if not str(problem.get("type")).startswith(_OURS):
            return NoService(refusal.message)
        case _:
            return refusal


def _starters() -> str:
    """Return the command to suggest for starting the service, such as `ropewalk up NAME`."""
    # A worker thread has no context.
    system = (context := click.get_current_context(silent=True)) and system_of(context)
    return f"`ropewalk up {system}`" if system else "`ropewalk up` or `ropewalk serve`"


def another_at(url: object) -> str:
    """Return the advice to show when the service at `url` lacks the requested path."""
    return f"Another service answers at {without_password(str(url))}: check --url."


def _advice(problem: Json, url: httpx.URL) -> str:
    if _is_of_another(problem):
        if "/access/" in str(problem["unknown_path"]):
            return " The node runs without --access, or --url is not its root."
        if "webhooks" in str(problem["unknown_path"]).split("/"):
            return (
                " This service has no webhooks. Give an App `webhooks=True`, serve a Service `with_webhooks(…)`, or "
                "check --url and --app."
            )
        return f" {another_at(url)}"
    if problem.get("type") == f"{_OURS}not_signed_in":
        return f" Commands send the one in {API_KEY_VARIABLE}."
    return (
        " `ropewalk webhooks list` shows all endpoints." if problem.get("type") == f"{_OURS}unknown_endpoint" else ""
    )


def _is_of_another(problem: Json) -> bool:
    """Return True if a not-found error means an unknown route, not a missing resource."""
    return problem.get("type") == f"{_OURS}not_found" and "unknown_path" in problem


def _problem(response: httpx.Response) -> Json:
    try:
        return _shaped(response, _PROBLEM)
    except NoService as error:
        return {"detail": error.message}


def _shaped[T](response: httpx.Response, shape: type[T]) -> T:
    try:
        answer = msgspec.json.decode(response.content)
    except (ValueError, RecursionError) as error:
        # Beside its own errors: text that is no UTF-8, and what is nested too deep.
        raise foreign_response_error(response) from error
    return _checked(answer, shape, response)


def _checked[T](answer: object, shape: type[T], response: httpx.Response) -> T:
    """Validate a decoded value against `shape`, and return it unchanged. Raises NoService on a mismatch."""
    try:
        with _CONVERTING:
            msgspec.convert(answer, shape)
    except msgspec.ValidationError as error:
        raise foreign_response_error(response) from error
    return cast(T, answer)


def foreign_response_error(response: httpx.Response) -> NoService:
    """Return the error for a response that can't have come from a Ropewalk service."""
    message = f"{response.url} answered {response.status_code}, but not as Ropewalk does. Check --url."
    if response.status_code == 404:
        message += " For an app inside a web framework, add the path at which `app.asgi()` is mounted, such as /ops."
    return NoService(message)
