"""A client of another organisation's FHIR server, and the `--from` options that configure it.

Promise:    its token goes only to URLs below its base URL, and it gets no credential of the local server.
Checked by: tests/systems/clinical/cli/test_remote.py
"""

import os
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

import click
import httpx
import msgspec

from ropewalk.cli import INPUT_FILE, UPLOAD_S, Denied, NotDone, stacked
from ropewalk.errors import Rejected, reason_of
from ropewalk.http import ClientCredentials
from ropewalk.net import is_local_host, new_httpx_client, parse_retry_after
from ropewalk.systems.clinical.cli.options import FHIR, Bundle, terms, text_in
from ropewalk.systems.clinical.limits import FETCHED_BYTES_MAX, FETCHED_PAGES_MAX

TOKEN_VARIABLE: Final = "ROPEWALK_FROM_TOKEN"

_BASE: Final = re.compile(r"https?://[^/?#@\s]+(/[^?#\s]*)?")
_RETRIED: Final = (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE)
_ATTEMPTS_MAX: Final = 5
_PAUSE_MAX_S: Final = 60
_CONNECT_S: Final = 10.0

remote_options: Final = stacked(
    click.option(
        "--from-who", default="", metavar="REFERENCE", help="Who asks there, if no token says so.  [default: --who]"
    ),
    click.option("--from-ca", type=INPUT_FILE, help="The authorities to trust there, in place of the system's."),
    click.option("--from-token-file", type=INPUT_FILE, help=f"The token for that server, or set {TOKEN_VARIABLE}."),
)
"""Add the options that make a `RemoteLogin`."""


class RemoteLogin(NamedTuple):
    """The values of `remote_options`."""

    from_token_file: Path | None = None
    from_ca: Path | None = None
    from_who: str = ""


class RemoteRefusal(click.ClickException):
    """A lasting error of the other server, with its HTTP status."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class RemoteDenial(RemoteRefusal):
    """A refusal for want of a valid token, a permission or a consent."""

    exit_code = Denied.exit_code


class _Details(msgspec.Struct, frozen=True):
    text: str = ""


class _Issue(msgspec.Struct):
    severity: str = ""
    code: str = ""
    diagnostics: str = ""
    details: _Details = _Details()


class _Outcome(msgspec.Struct):
    issue: list[_Issue] = []


class RemoteServer:
    """The FHIR server at `base`."""

    def __init__(self, base: str, http: httpx.Client) -> None:
        self.base = base
        self._http = http

    def request(self, path: str, shape: Any, body: bytes | None = None) -> Any:
        """GET a path or URL, or POST a body, and decode the response. Raises RemoteRefusal or NotDone."""
        url = self._below_base(path)
        shown = printable(str(url.copy_with(query=None)))
        for attempt in range(1, _ATTEMPTS_MAX + 1):
            response, content = self._send(url, body)
            if response.status_code not in _RETRIED or attempt == _ATTEMPTS_MAX:
                break
            pause_s = parse_retry_after(response.headers.get("retry-after", ""), now_s=time.time())
            time.sleep(min(attempt if pause_s is None else pause_s, _PAUSE_MAX_S))
        if not response.is_success:
            raise _failure(response, " ".join((f"{shown} answered {response.status_code}.", *issues_in(content))))
        try:
            return msgspec.json.decode(content.removeprefix(b"\xef\xbb\xbf"), type=shape)
        except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
            raise click.ClickException(
                f"{shown} did not answer with FHIR in JSON ({error}). Check --from."
            ) from error

    def pages(self, path: str, body: bytes | None = None) -> Iterator[Bundle]:
        """Yield the pages of a search or an operation."""
        url, visited = self._below_base(path), set[httpx.URL]()
        while url not in visited and len(visited) < FETCHED_PAGES_MAX:
            page: Bundle = self.request(str(url), Bundle, None if visited else body)
            if page.type not in ("searchset", "collection"):
                raise click.ClickException(f"{self.base} did not answer with a bundle of records. Check --from.")
            visited.add(url)
            yield page
            if not (link := next((each.url for each in page.link if each.relation == "next"), "")):
                return
            url = self._below_base(link, url if link.startswith("?") else None)
        raise click.ClickException(f"The pages of {self.base} repeat, or are more than {FETCHED_PAGES_MAX:,}.")

    def _below_base(self, link: str, page: httpx.URL | None = None) -> httpx.URL:
        base = self._http.base_url
        try:
            url = (page or base).join(link)
        except httpx.InvalidURL, ValueError:
            url = httpx.URL()
        if not f"{url.copy_with(query=None)}/".startswith(str(base)) or "/../" in f"{unquote(url.path)}/":
            raise click.ClickException(
                f"{self.base} links to {printable(link.partition('?')[0])}, which is not below it and gets no token. "
                "If that is the same server, use its URL in --from."
            )
        return url

    def _send(self, url: httpx.URL, body: bytes | None) -> tuple[httpx.Response, bytes]:
        method, headers = ("GET", {}) if body is None else ("POST", {"Content-Type": FHIR})
        content = bytearray()
        try:
            with self._http.stream(method, url, content=body, headers=headers) as response:
                for piece in response.iter_bytes():
                    content += piece
                    if len(content) > FETCHED_BYTES_MAX:
                        text = f"{printable(url.path)} has more than {FETCHED_BYTES_MAX:,} bytes. Copy it by itself."
                        raise RemoteRefusal(text, HTTPStatus.REQUEST_ENTITY_TOO_LARGE)
        except httpx.RequestError as error:
            text = f"{self.base} did not answer ({reason_of(error)}). Check --from and --from-ca, or try again."
            raise NotDone(text, "not_accepted") from error
        return response, bytes(content)


@contextmanager
def open_remote(base: str, login: RemoteLogin, *, who: str, why: str) -> Iterator[RemoteServer]:
    """Yield a client of the server at this base URL. Raises UsageError if the URL or the login is invalid."""
    if not _BASE.fullmatch(base := base.rstrip("/")):
        raise click.UsageError(
            "Invalid --from. Use a URL without a login or query, as in https://south.example/fhir."
        )
    file = login.from_token_file
    token = (text_in(file).decode(errors="replace") if file else os.environ.get(TOKEN_VARIABLE, "")).strip()
    if (file or token) and not re.fullmatch("[!-~]+", token):
        raise click.UsageError(f"Invalid token in {file or TOKEN_VARIABLE}. Use one word, without `Bearer`.")
    # Without a caller, a server that has no access control would check no consent.
    headers = {"Accept": FHIR, **terms(login.from_who or who or "Organization/unknown", why)}
    try:
        if token and base.startswith("http:") and not is_local_host(httpx.URL(base).host):
            raise click.UsageError("The token would be sent unencrypted. Use https:// in --from.")
        credentials = ClientCredentials(api_key=token, ca=login.from_ca or "", client_cert="")
        http = new_httpx_client(
            httpx.Client,
            base_url=base,
            timeout=httpx.Timeout(UPLOAD_S, connect=_CONNECT_S),
            headers=headers,
            auth=credentials.auth(base),
            tls=credentials.tls_context(base),
        )
    except (Rejected, httpx.InvalidURL) as error:
        raise click.UsageError(f"Can't use --from: {error}") from error
    with http:
        yield RemoteServer(base, http)


def issues_in(outcome: bytes, severities: tuple[str, ...] = ("fatal", "error", "warning")) -> list[str]:
    """Return the texts of an OperationOutcome's issues, or none if it is something else."""
    try:
        issues = msgspec.json.decode(outcome, type=_Outcome).issue
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return []
    return [printable(it.diagnostics or it.details.text or it.code) for it in issues if it.severity in severities]


def printable(text: str) -> str:
    """Return the start of another server's text, without the characters that control a terminal."""
    return "".join([each if each.isprintable() else " " for each in text[:500]])


def _failure(response: httpx.Response, text: str) -> click.ClickException:
    status = response.status_code
    if status == HTTPStatus.UNAUTHORIZED:
        return RemoteDenial(f"{text} Give its token in --from-token-file or {TOKEN_VARIABLE}.", status)
    if status == HTTPStatus.FORBIDDEN:
        return RemoteDenial(text, status)
    if status in _RETRIED or (response.is_server_error and status != HTTPStatus.NOT_IMPLEMENTED):
        return NotDone(f"{text} Try again.", "not_accepted")
    return RemoteRefusal(f"{text} Redirects are not followed." if response.is_redirect else text, status)
