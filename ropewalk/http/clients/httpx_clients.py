"""The httpx clients of Ropewalk services, and their credentials.

`connect`, the command line, demonstrations and load generators all get their connections here. Clients of other
servers, such as NATS or an agent's profile, do not. This module imports little, since every command loads it.

Promise:    an API key is sent only to the origin that the client was created for, and is in no message. Nor is
            the password of a URL.
Checked by: tests/access/test_clients.py, tests/cli/test_client.py, tests/http/test_transport.py
"""

import os
import socket
import ssl
from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

import httpx

from ropewalk.errors import Rejected
from ropewalk.net.httpx_factory import ProxyFailure, new_httpx_client, uses_proxy
from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, configured_key, key_at
from ropewalk.net.security.trust_store import tls_context_for, tls_error_in
from ropewalk.net.urls import without_password

API_KEY_VARIABLE: Final = "ROPEWALK_API_KEY"
CA_VARIABLE: Final = "ROPEWALK_CA"
CLIENT_CERT_VARIABLE: Final = "ROPEWALK_CLIENT_CERT"

ACCESS_PROBLEMS: Final = frozenset({"not_signed_in", "bad_credential", "may_not", "foreign_host", "needs_local_key"})
"""The problems with which access control answers 401 and 403."""

_PROBE_S: Final = 1.0

ApiKey = str | Callable[[], str]
"""An API key or a token, or a function that returns the current one for each request."""


@dataclass(frozen=True)
class ClientCredentials:
    """A client's API key, the file of the authorities that it trusts, and the file of its key and certificate.

    None stands for the environment variable, and an empty string for nothing.
    """

    api_key: ApiKey | None = field(default=None, repr=False)
    ca: str | Path | None = None
    client_cert: str | Path | None = None

    def tls_context(self, url: str) -> ssl.SSLContext:
        """Return the TLS context for a URL. Raises Rejected if a file can't be used."""
        if not url.lower().startswith("https:"):
            return tls_context_for(url)
        ca, name = _given(self.ca, "ca", CA_VARIABLE)
        try:
            context = ssl.create_default_context(cafile=ca) if ca else tls_context_for(url)
        except OSError as error:
            raise _bad_file(name, error, "certificates of authorities, as ca.pem has") from error
        certificate, name = _given(self.client_cert, "client_cert", CLIENT_CERT_VARIABLE)
        try:
            if certificate:
                # Without a password, OpenSSL would ask for one on the terminal.
                context.load_cert_chain(certificate, password="")
        except OSError as error:
            raise _bad_file(name, error, "a private key without a password, and its certificate") from error
        return context

    def auth(self, url: str) -> Callable[[httpx.Request], httpx.Request] | None:
        """Return httpx's `auth` for a service's URL. Raises Rejected if the key can't be one.

        A login in the URL, or a request's own Authorization header, takes the key's place.
        """
        header = self.authorization(url)
        return None if header is None else partial(_authorized, _origin(httpx.URL(url)), header)

    def authorization(self, url: str) -> Callable[[], str] | None:
        """Return a function that gives the Authorization header of `auth`, or None if there is no key to send."""
        key = os.environ.get(API_KEY_VARIABLE, "") if self.api_key is None else self.api_key
        if not key or not url or httpx.URL(url).userinfo:
            return None
        if callable(key):
            return lambda: _bearer(key(), "api_key")
        header = _bearer(key, API_KEY_VARIABLE if self.api_key is None else "api_key")
        return lambda: header


FROM_ENVIRONMENT: Final = ClientCredentials()

WITHOUT_KEY: Final = ClientCredentials(api_key="")
"""For a URL that the user has not named, such as another site's. A server could reuse a key, but no certificate."""


class OperatorAuth(httpx.Auth):
    """httpx's `auth` that adds the local key of the node at `url` to its other credentials.

    A server that forwards requests must not use it: its callers would become operators.
    """

    def __init__(self, url: str, credentials: ClientCredentials = FROM_ENVIRONMENT) -> None:
        self._url = httpx.URL(url)
        self._login, self._authorize = login_of(url), credentials.auth(url)
        # Like an API key, it is only for a service that the user has named.
        self._configured = None if credentials is WITHOUT_KEY else configured_key()

    def auth_flow(self, request: httpx.Request) -> Generator[httpx.Request, httpx.Response]:
        """Send a request with the key. A mounted app stores its key at its first request, so that is repeated."""
        if self._login is not None:
            request = next(self._login.auth_flow(request))
        elif self._authorize is not None:
            request = self._authorize(request)
        if _origin(request.url) != _origin(self._url):
            yield request
            return
        sent = self._add_key(request)
        response = yield request
        is_repeatable = isinstance(request.stream, httpx.ByteStream)
        if wants_local_key(response) and is_repeatable and self._add_key(request) != sent:
            yield request

    def _add_key(self, request: httpx.Request) -> str | None:
        key = self._configured
        with suppress(Rejected):
            own = key_at(str(self._url))
            address = httpx.URL(own.url).host
            # A proxy would read the key.
            is_direct = not uses_proxy(httpx.URL(own.url))
            if is_direct and self._url.scheme == "http" and self._url.host in (address, "localhost", "0.0.0.0"):
                # `localhost` may also lead to a program of another user.
                request.url, key = request.url.copy_with(host=address), own.key
        if key is not None:
            request.headers[LOCAL_KEY_HEADER] = key
        return key


def wants_local_key(response: httpx.Response) -> bool:
    """Return True if a node has refused a request, or a part of its health, for want of its local key."""
    return LOCAL_KEY_HEADER in response.headers.get_list("www-authenticate")


def async_http_client(
    url: str = "",
    *,
    timeout: float | httpx.Timeout,
    trusted: ssl.SSLContext | None = None,
    credentials: ClientCredentials = FROM_ENVIRONMENT,
    is_operator: bool = False,
) -> httpx.AsyncClient:
    """Return an async httpx client for the service at `url`. Without a URL it is for any, and has no credential.

    `trusted` replaces the certificates of `credentials`. A client that `is_operator` also sends the local key.
    """
    return new_httpx_client(
        httpx.AsyncClient,
        base_url=without_login(url),
        timeout=timeout,
        tls=trusted or (credentials.tls_context(url) if url else None),
        auth=OperatorAuth(url, credentials) if is_operator else login_of(url) or credentials.auth(url),
    )


def http_client(
    url: str,
    *,
    headers: Mapping[str, str] | None = None,
    credentials: ClientCredentials = FROM_ENVIRONMENT,
) -> httpx.Client:
    """Return an operator's blocking client of the service at `url`. Give each request a timeout: it has none."""
    return new_httpx_client(
        httpx.Client,
        base_url=without_login(url),
        tls=credentials.tls_context(url),
        auth=OperatorAuth(url, credentials),
        timeout=None,
        headers=headers,
    )


def without_login(url: str) -> str:
    """Return a valid URL without its user and password. httpx shows a client's URL in its log and its errors."""
    parsed = httpx.URL(url)
    return str(parsed.copy_with(userinfo=b"")) if parsed.userinfo else url


def login_of(url: str) -> httpx.BasicAuth | None:
    """Return httpx's `auth` for the user and password in a URL, or None if it has neither."""
    parsed = httpx.URL(url)
    return httpx.BasicAuth(parsed.username, parsed.password) if parsed.username or parsed.password else None


def tls_mismatch(error: BaseException, url: str, credentials: ClientCredentials = FROM_ENVIRONMENT) -> str:
    """Return the message for a connection that TLS has refused, or an empty string. No retry can help then."""
    shown = without_password(url)
    # A proxy's own handshake says nothing about the service.
    cause = None if isinstance(error, ProxyFailure) else tls_error_in(error)
    if isinstance(cause, ssl.SSLCertVerificationError):
        problem = f"The certificate of {shown} is not trusted ({cause.verify_message.rstrip('.')})."
        ca, name = _given(credentials.ca, "ca", CA_VARIABLE)
        advice = f"Check the URL, and that {name} is" if ca else f"Set {name} to"
        return f"{problem} {advice} the ca.pem of its cluster, and use a host name that the certificate has."
    reason = getattr(cause, "reason", None) or ""
    if reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE") and isinstance(error, httpx.ConnectError):
        return f"{shown} does not use TLS. Use http://, or start the node with --access."
    if "_ALERT_" in reason and ("CERTIFICATE" in reason or reason.endswith(("UNKNOWN_CA", "DECRYPT_ERROR"))):
        return (
            f"{shown} refused the client certificate ({reason.partition('_ALERT_')[2].replace('_', ' ').lower()}). "
            f"Set {CLIENT_CERT_VARIABLE} to a current one of `ropewalk access certify`."
        )
    return ""


def may_need_tls(error: BaseException, url: str) -> bool:
    """Return True if a plain HTTP connection was closed without a response, as a TLS port does."""
    return url.lower().startswith("http:") and isinstance(
        error, httpx.RemoteProtocolError | httpx.ReadError | httpx.WriteError
    )


def tls_needed(url: str) -> str:
    """Return a message if the port of an http:// URL answers a TLS handshake, else an empty string. It blocks."""
    _, host, port = _origin(httpx.URL(url))
    try:
        with socket.create_connection((host, port or 80), _PROBE_S) as connection:
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_socket(connection, server_hostname=host).close()
    except ssl.SSLCertVerificationError:
        # The context trusts nobody, so this is how a handshake ends.
        return f"{without_password(url)} uses TLS. Use https://, and set {CA_VARIABLE} to the ca.pem of its cluster."
    except OSError:
        pass
    return ""


def _given(value: str | Path | None, argument: str, variable: str) -> tuple[str, str]:
    """Return a file's path, and its description for a message."""
    path = os.environ.get(variable, "") if value is None else str(value)
    # A secret may be in the wrong variable.
    shown = f" ({path})" if path.endswith((".pem", ".crt", ".cer", ".key")) or os.path.exists(path) else ""
    return path, f"{variable if value is None else argument}{shown}"


def _bad_file(name: str, error: OSError, content: str) -> Rejected:
    if isinstance(error, ssl.SSLError):
        return Rejected(f"Invalid file in {name}. It must have {content}, in PEM format.")
    return Rejected(f"Can't read the file in {name}: {error.strerror}.")


def _bearer(key: str, name: str) -> str:
    key = key.strip()
    if key.endswith(".key") or ("/" in key and os.path.isfile(key)):
        raise Rejected(f"{name} names a file. Use the key itself: $(cat FILE).")
    if not (key and key.isascii() and key.isprintable()) or " " in key:
        raise Rejected(f"Invalid {name}. An API key or a token is one word of ASCII characters.")
    return f"Bearer {key}"


def _origin(url: httpx.URL) -> tuple[str, str, int | None]:
    return url.scheme, url.host, url.port


def _authorized(
    origin: tuple[str, str, int | None], header: Callable[[], str], request: httpx.Request
) -> httpx.Request:
    if _origin(request.url) == origin and "authorization" not in request.headers:
        request.headers["authorization"] = header()
    return request
