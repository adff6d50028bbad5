"""Access control for the console: who may view it and act in it.

    the link that the start prints    viewing needs no login; acting does
    the local key, and a name         everything: `ropewalk console` and `ropewalk repair`
    anybody else                      must sign in

The link has a hash of the local key, which opens only the console, and moves into a cookie. Where a request comes
from counts for nothing, since a proxy's requests can look like local ones. Cross-origin requests are refused.

Under access control the local key doesn't count. The node's guard identifies the caller and checks the host.
A session is one more credential: it yields `user:NAME`, with the user's role in the console, and a viewer elsewhere.

Promise:    tokens are stored as hashes, and no script or other site can send the cookie.
Checked by: tests/console/test_access.py, tests/access/test_console.py
"""

import secrets
from hashlib import sha256
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote, urlsplit

import msgspec
from starlette.requests import Request
from starlette.types import Scope

from ropewalk.console.limits import NAME_CHARS_MAX, SESSION_AGE_S, SESSION_S
from ropewalk.console.messages import GetVisitor, Role, Visitor
from ropewalk.core.callers import ANONYMOUS, Caller
from ropewalk.errors import RopewalkError
from ropewalk.host.system import now_ns
from ropewalk.http.authorization import (
    access_unknown,
    bad_credential,
    has_local_key,
    needs_local_key,
    verified_caller,
)
from ropewalk.http.companions import ask_as
from ropewalk.http.problems import Problem
from ropewalk.http.public_urls import MOUNTED, public_url_of
from ropewalk.http.requests import header
from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, own_key
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.guard import Guard
from ropewalk.storage.ports.read_levels import ANY_STALENESS, STRONG, Stale

LINK_PARAMETER: Final = "local-key"

_NO_KEY: Final = (
    "Open the link that the node printed at its start. On the node's machine, `ropewalk console link --url {url}` "
    "prints it again. Or ask an admin for an invitation."
)
_USER: Final = "user:"
_READ_S: Final = 1.0


class Entered(msgspec.Struct, frozen=True):
    """The identity of an admitted request.

    `session` is the hash of its session token. `by` names the caller, if it used the node's local key or is
    verified. `caller` is None without access control. `has_key` is True for the key or its link.
    """

    visitor: Visitor | None
    session: str = ""
    by: str = ""
    has_key: bool = False
    caller: Caller | None = None

    @property
    def may_look(self) -> bool:
        """True if the request may see more than the sign-in page."""
        if self.caller is not None:
            return self.caller.may("monitor") and not self.caller.only
        return self.has_key or self.visitor is not None


class Access:
    """The console's authentication and origin checks.

    `own` is the service that stores the users; without it nobody can sign in. If it `is_open`, as in a
    demonstration, viewing needs no key. With a `guard`, neither that nor the local key counts.
    """

    def __init__(self, own: Node | None, *, cookie: str, guard: Guard | None = None, is_open: bool = False) -> None:
        self.guard = guard
        self._own = own
        self._cookie = cookie
        self._is_open = is_open

    async def enter(self, request: Request) -> Entered:
        """Authenticate a request, and return its identity.

        Raises Problem: 403 for a foreign origin, and 401 if the caller must sign in.
        """
        self._check_origin(request)
        if (caller := verified_caller(request)) is not None:
            return self.entered_as(caller, request)
        has_key = has_local_key(request)
        if has_key and (who := header(request, b"ropewalk-who")):
            return Entered(None, by=unquote(who)[:NAME_CHARS_MAX])
        has_key = has_key or self._is_open or _is_link_key(request.cookies.get(_key_cookie(request), ""))
        session = self._session_of(request)
        visitor = await self.visitor(session)
        if visitor is None and not has_key and not _is_open(request):
            if header(request, b"ropewalk-who"):
                raise needs_local_key()
            detail = _NO_KEY.format(url=_own_url(request))
            raise Problem(
                HTTPStatus.UNAUTHORIZED, "not_signed_in", detail, headers={"www-authenticate": LOCAL_KEY_HEADER}
            )
        return Entered(visitor, session if visitor else "", has_key=has_key)

    def cookie_of_link(self, request: Request) -> str:
        """Return the Set-Cookie value for a request whose URL has the link's key, else an empty string."""
        key = request.query_params.get(LINK_PARAMETER, "")
        if self.guard is not None or request.method != "GET" or not _is_link_key(key):
            return ""
        return self._set_cookie(request, _key_cookie(request), key, SESSION_S)

    def entered_as(self, caller: Caller, request: Request) -> Entered:
        """Return the identity of a caller whom access control has verified."""
        if caller.name == ANONYMOUS:
            return Entered(None, caller=caller)
        role = Role.ADMIN if caller.may("admin") else Role.OPERATOR if caller.may("operate") else Role.VIEWER
        session = self._session_of(request) if caller.name.startswith(_USER) else ""
        return Entered(Visitor(caller.name.removeprefix(_USER), role), session, caller.name, caller=caller)

    async def user(self, _: object, scope: Scope) -> Caller | None:
        """Return the caller of a request's session, or None if it has none.

        Raises Problem: 401 if the session has ended, and 503 if it can't be confirmed.
        """
        request = Request(scope)
        if not (session := self._session_of(request)):
            return None
        visitor = await self.visitor(session)
        if visitor is not None:
            return Caller(f"{_USER}{visitor.name}", (visitor.role.value,))
        if _is_open(request):
            return Caller(ANONYMOUS)
        problem = bad_credential("This session has ended. Ask an admin for a new invitation.")
        problem.headers["set-cookie"] = self.cookie_for(request, "")
        raise problem

    async def reader(self, scope: Scope) -> Caller | None:
        """Return the caller of a session outside the console, where it only reads. Raises as `user` does."""
        user = await self.user(None, scope)
        return user if user is None or user.name == ANONYMOUS else Caller(user.name, (Role.VIEWER.value,))

    async def visitor(self, session: str) -> Visitor | None:
        """Return the user of a session, or None. Under access control, raises Problem (503) if that is unknown."""
        if not session or self._own is None:
            return None
        if self.guard is not None:
            return await _confirmed_visitor(self._own, session)
        found: Visitor | None = await ask_as(
            self._own, GetVisitor(session, now_ns()), Visitor | None, level=ANY_STALENESS
        )
        return found

    def _check_origin(self, request: Request) -> None:
        origin = header(request, b"origin")
        listed = self.guard.access.settings.hosts if self.guard else ()
        if origin in [f"https://{each.lower()}" for each in listed]:
            return
        # A proxy may send another host than the browser did. Then the public URL counts, or the browser's word.
        hosts = (header(request, b"host") or "").lower(), public_url_of(request.scope).host.lower()
        is_own = header(request, b"sec-fetch-site") == "same-origin"
        if origin is not None and not is_own and _netloc_in(origin) not in hosts:
            raise Problem(
                HTTPStatus.FORBIDDEN, "foreign_page", "A page of another site sent this. Nothing was changed."
            )

    def _session_of(self, request: Request) -> str:
        token = request.cookies.get(self._cookie, "")
        return token and hash_of(token)

    def cookie_for(self, request: Request, token: str, *, lasts_s: int = SESSION_S) -> str:
        """Return the Set-Cookie value that signs a browser in, or out if the token is empty."""
        return self._set_cookie(request, self._cookie, token, lasts_s)

    def _set_cookie(self, request: Request, name: str, token: str, lasts_s: int) -> str:
        url = public_url_of(request.scope)
        # Any peer's word counts here: it can only make its own cookie stricter.
        schemes = (
            url.scheme,
            header(request, b"x-forwarded-proto"),
            (header(request, b"origin") or "").split(":")[0],
        )
        safe = "; Secure" if "https" in schemes else ""
        lasts_s = lasts_s if token else 0
        path = f"{url.prefix}/console" if self.guard is None else url.prefix or "/"
        return f"{name}={token}; Path={path}; Max-Age={lasts_s}; HttpOnly; SameSite=Strict{safe}"


async def _confirmed_visitor(own: Node, session: str) -> Visitor | None:
    query = GetVisitor(session, now_ns())
    try:
        found: Visitor | None = await ask_as(
            own, query, Visitor | None, level=Stale(SESSION_AGE_S), deadline_s=_READ_S
        )
        if found is None:
            # The browser may have signed in a moment ago.
            found = await ask_as(own, query, Visitor | None, level=STRONG, deadline_s=_READ_S)
    except RopewalkError as error:
        raise access_unknown("This node can't confirm the session now. Retry, or use another node.") from error
    return found


def hash_of(token: str) -> str:
    """Hash a token for storage. A plain hash is enough, since a token has 256 random bits."""
    return sha256(token.encode()).hexdigest()


def new_token() -> str:
    """Return a token that nobody can guess."""
    return secrets.token_urlsafe(32)


def console_link(address: str, key: str) -> str:
    """Return the link that opens the console at `address`, given the node's local key."""
    return f"{address}?{LINK_PARAMETER}={_link_key(key)}"


def _link_key(key: str) -> str:
    return hash_of(f"console {key}")[:32]


def _is_link_key(text: str) -> bool:
    return secrets.compare_digest(text.encode(errors="replace"), _link_key(own_key()).encode())


def _key_cookie(request: Request) -> str:
    """Return the name of the link's cookie. Browsers share cookies among the ports of a host."""
    return f"ropewalk-key-{(request.scope.get('server') or ('', 0))[1]}"


def _own_url(request: Request) -> str:
    """Return the URL by which a command on the node's machine reaches it."""
    port = (request.scope.get("server") or ("", None))[1]
    return f"http://localhost:{port}{request.scope.get(MOUNTED, '')}" if port else "URL"


def _is_open(request: Request) -> bool:
    """Return True for paths that need no login: the sign-in page and the resources that it needs."""
    path: str = request.scope["path"]
    return path.startswith(("/console/sign-in", "/console/page.", "/console/icon.svg")) or path == "/console/to"


def _netloc_in(address: str) -> str:
    """Return a URL's host and port, or "-", which matches no host, if it has none."""
    try:
        return urlsplit(address).netloc.lower() or "-"
    except ValueError:
        return "-"
