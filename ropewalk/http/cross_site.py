"""Protection against cross-site request forgery (CSRF): other sites' pages can't trigger writes.

The `Sec-Fetch-Site` header decides if it is present. Browsers omit it over plain HTTP, except to localhost. Then the
host in `Origin`, or for a GET in `Referer`, must match a host by which this server was addressed. Ports are not
compared, since proxies drop them. Programs and phone apps send none of these headers.

Not given:  protection of a GET that writes, over plain HTTP, from a page that withholds its `Referer`.
Checked by: tests/http/test_cross_site.py
"""

from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from starlette.types import Scope

from ropewalk.http.cors import is_allowed
from ropewalk.http.problems import Problem
from ropewalk.http.public_urls import claimed_url_of, public_url_of
from ropewalk.runtime.service.operations import Operation

BROWSER_HEADERS: Final = frozenset({b"sec-fetch-site", b"origin", b"referer"})
"""A request without any of these headers is never refused here."""

READING_METHODS: Final = ("GET", "OPTIONS")
"""Methods that change nothing, so that pages of other web sites may use them."""

_OF_PAGES: Final = ("http:", "https:", "null")
"""Prefixes of the `Origin` of web pages. Apps and browser extensions use other schemes."""


def foreign_page_problem(operation: Operation, scope: Scope) -> Problem | None:
    """Return the `cross_site_problem` of a request, unless its operation only reads, or allows the page's origin."""
    if operation.method in READING_METHODS:
        return None
    if operation.origins and is_allowed(scope, operation.origins):
        return None
    return cross_site_problem(scope, compares_origin=not operation.checks_origin)


def cross_site_problem(scope: Scope, *, compares_origin: bool = True) -> Problem | None:
    """Return a 403 problem if a write request came from another site's page, else None."""
    for name, _ in scope["headers"]:
        if name in BROWSER_HEADERS:
            break
    else:
        return None
    if site := dict(scope["headers"]).get(b"sec-fetch-site"):
        return _refusal("") if site.lower() == b"cross-site" else None
    headers = {name: value.decode("latin-1").lower() for name, value in scope["headers"]}
    page = headers.get(b"origin") or (headers.get(b"referer", "") if scope["method"] in ("GET", "HEAD") else "")
    if not compares_origin or not page.startswith(_OF_PAGES):
        return None
    # Any peer's forwarding headers count here: a page of another site can't make a browser send them.
    own = (f"//{headers.get(b'host', '')}", public_url_of(scope), claimed_url_of(scope) or "")
    if (host := _host_in(page)) and any(host == _host_in(str(url)) for url in own):
        return None
    return _refusal(" If the page is this service's, have the proxy pass on the Host header, or set --public-url.")


def _host_in(url: str) -> str | None:
    try:
        return urlsplit(url).hostname
    except ValueError:
        return None


def _refusal(advice: str) -> Problem:
    detail = (
        "Pages of other sites can read, but not change anything. Send the request from a page of "
        f"this service, or from a program.{advice}"
    )
    return Problem(HTTPStatus.FORBIDDEN, "foreign_page", detail)
