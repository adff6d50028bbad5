"""Access control of edge nodes and proxies, which have no key store.

    async with open_edge_guard(access, upstream) as guard:
        Application(handle, operations, guard=guard)                the edge node's own routes
        ReverseProxy(upstream, check=guard.check_forwarded)         all others: the node decides

The admin key and the node credential are verified here. A node verifies every other credential, and its answer is
trusted for a second. Anonymous callers have the roles that both this `access.toml` and the node's give them.

Promise:    a revoked credential is refused within five seconds, and its requests in progress are aborted; nothing is
            forwarded to a node without access control.
Not given:  client certificates and console sessions on an edge node's own routes.
Checked by: tests/access/test_edge_nodes.py, tests/systems/media/test_access.py
"""

import asyncio
import ssl
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from http import HTTPStatus
from typing import Final
from urllib.parse import unquote_to_bytes
from weakref import WeakValueDictionary

import msgspec
from starlette.types import Scope

from ropewalk.access.authenticator import CachingGuard, Headers
from ropewalk.access.credentials import Verified
from ropewalk.access.introspection import INTROSPECT_PATH, Introspect, Introspection
from ropewalk.access.limits import EDGE_TRUSTS_S
from ropewalk.core.callers import ANONYMOUS, Caller, Permission
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.host.tasks import background_tasks
from ropewalk.http.authorization import (
    KEY_IN_QUERY,
    access_unknown,
    bad_credential,
    check_owner,
    check_permission,
    offer_basic,
)
from ropewalk.http.problems import Problem
from ropewalk.http.reverse_proxy import ForwardedRequest, Forwarder
from ropewalk.net.security.access_folder import GROUP_KEY_FILE, AccessFolder
from ropewalk.net.urls import without_password
from ropewalk.observability.metrics import access_refused
from ropewalk.runtime.service.operations import Operation

_UNVERIFIED: Final = "This edge node can't reach a node that verifies credentials. Retry, or use another one."

_ASK_S: Final = 1.0
_AGAIN_S: Final = 0.2
# The route ignores the key. It lets the forwarder repeat the request at another node.
_HEADERS: Final = ((b"content-type", b"application/json"), (b"idempotency-key", b'"introspect"'))
_CREDENTIALS: Final = frozenset({b"authorization", b"signature"})
_OWN_COOKIES: Final = b"ropewalk"


class EdgeGuard(CachingGuard):
    """The `Guard` of an edge node or a proxy. Create it with `open_edge_guard`.

    `cache_prefix` begins the keys of cached responses. It changes with the settings, here or at the node, and is None
    unless the node is known to have access control.
    """

    cache_prefix: str | None

    def __init__(self, access: AccessFolder, upstream: Forwarder) -> None:
        self._upstream = upstream
        self._anonymous_at_node: tuple[str, ...] | None = None
        self._is_reachable = False
        self._verifying: WeakValueDictionary[tuple[str, bytes], _Verification] = WeakValueDictionary()
        super().__init__(access)
        self.server_context = access.new_server_context(ssl.CERT_NONE) if access.settings.tls else None

    def operations(self) -> Sequence[Operation]:
        """Return no routes: those below `/access` are forwarded."""
        return ()

    async def provider_metadata(self) -> None:
        """Return None: only nodes talk to an OpenID Connect provider."""

    def is_anonymous(self, headers: Headers, query: bytes) -> bool:
        """Return True if a request has nothing that a node could take for a credential."""
        for name, value in headers:
            if name in _CREDENTIALS or (name == b"cookie" and _OWN_COOKIES in value):
                return False
        return not query or b"api_key" not in unquote_to_bytes(query)

    def check_forwarded(self, scope: Scope) -> None:
        """Raise Problem for a foreign host (403), or unless the node is known to have access control (503)."""
        host = next((value for name, value in scope["headers"] if name == b"host"), b"")
        if host not in self._hosts:
            self._check_host(host, scope)
        if self._anonymous_at_node is None:
            raise access_unknown(_UNVERIFIED)

    async def check(
        self, scope: Scope, needs: Permission, owner: Mapping[str, str], *, key_in_query: bool = False
    ) -> None:
        """Raise Problem unless the caller has a permission for the objects of `owner`, a value for each kind."""
        try:
            caller = await self.identify({**scope, KEY_IN_QUERY: True} if key_in_query else scope)
            check_permission(caller, needs, owner)
            for kind, value in owner.items():
                check_owner(caller, kind, value)
        except Problem as problem:
            access_refused.labels(problem.name).inc()
            offer_basic(problem, scope)
            raise

    async def confirm(self) -> None:
        """Ask a node for its settings.

        Raises Rejected if it has no access control or another group key, and NotAccepted if it doesn't answer.
        """
        try:
            await self._introspect(Introspect())
        except RopewalkError:
            self._is_reachable = False
            raise

    async def confirm_for_ever(self) -> None:
        """Follow the node's settings, until cancelled."""
        retries = RetryLoop("Credentials can't be verified: ", pause_s=_AGAIN_S, warns_once=True)
        while True:
            await retries.run(self.confirm)
            await asyncio.sleep(EDGE_TRUSTS_S)

    def _forget(self) -> None:
        super()._forget()
        settings, at_node = self.access.settings, self._anonymous_at_node
        roles = tuple(role for role in settings.anonymous if role in (at_node or ()))
        self._anonymous = Verified(Caller(ANONYMOUS, roles))
        digest = sha256(msgspec.json.encode([settings, at_node])).hexdigest()
        self.cache_prefix = None if at_node is None else digest[:16]

    def _is_confirmed(self) -> bool:
        # Each verification expires by itself.
        return True

    async def _without_authorization(self, scope: Scope) -> Verified:
        del scope
        return self._anonymous

    async def _certified(self, common_name: str) -> Verified:
        del common_name
        raise bad_credential("Client certificates work only at nodes. Send an API key or a token.")

    async def _holder(self, token: str, who: bytes, address: str) -> Verified:
        # Concurrent requests share one answer, and go on in the order in which they came.
        verification = self._verifying.setdefault((token, who), _Verification())
        async with verification.lock:
            if verification.verified is None or verification.verified.until_s <= time.time():
                verification.verified = await self._verify(Introspect(b"Bearer " + token.encode(), who, address))
            return verification.verified

    async def _verify(self, asked: Introspect) -> Verified:
        # While no node answers, the reviews of open requests must not wait for one timeout after another.
        if not self._is_reachable:
            raise access_unknown(_UNVERIFIED)
        asked_s = time.time()
        try:
            answer = await self._introspect(asked)
        except RopewalkError as error:
            raise access_unknown(_UNVERIFIED) from error
        if denial := answer.denial:
            raise Problem(HTTPStatus(denial.status), denial.name, denial.detail, headers=denial.headers)
        if answer.caller is None:
            raise access_unknown(_UNVERIFIED)
        return Verified(answer.caller, asked_s + answer.valid_s, answer.rate)

    async def _introspect(self, asked: Introspect) -> Introspection:
        request = ForwardedRequest(
            "POST", INTROSPECT_PATH.encode(), _HEADERS, msgspec.json.encode(asked), is_peer=True
        )
        response = await self._upstream.answer(request, deadline_s=_ASK_S)
        urls = " or ".join(map(without_password, self._upstream.urls))
        if response.status >= HTTPStatus.INTERNAL_SERVER_ERROR or response.status == HTTPStatus.TOO_MANY_REQUESTS:
            raise NotAccepted(f"{urls} answered with status {response.status}.")
        answer = None
        if response.status == HTTPStatus.OK:
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                answer = msgspec.json.decode(response.body, type=Introspection)
        self._is_reachable = answer is not None
        anonymous = None if answer is None else answer.anonymous
        if anonymous != self._anonymous_at_node:
            self._anonymous_at_node = anonymous
            self._forget()
        if answer is not None:
            return answer
        if response.status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise Rejected(
                f"{urls} refuses this edge node with status {response.status}. Give both the same "
                f"{GROUP_KEY_FILE} and `hosts`."
            )
        raise Rejected(
            f"{urls} is not a Ropewalk node with access control, so --access can't be enforced in front of it. "
            "Start the node with --access too."
        )


class _Verification:
    """The verification of one credential, shared by the requests that wait for it."""

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.verified: Verified | None = None


@asynccontextmanager
async def open_edge_guard(access: AccessFolder | None, upstream: Forwarder) -> AsyncIterator[EdgeGuard | None]:
    """Run the guard of an edge node whose nodes are `upstream`, or yield None without an `access` folder.

    It starts even if no node answers. Raises Rejected if one answers that can't verify credentials for it.
    """
    if access is None:
        yield None
        return
    for url in upstream.urls:
        if access.settings.tls and not url.lower().startswith("https:"):
            raise Rejected(
                f"Credentials would reach {without_password(url)} unencrypted. Use https://, and start that node "
                "with --access too."
            )
    guard = EdgeGuard(access, upstream)
    try:
        await guard.confirm()
    except Rejected:
        raise
    except RopewalkError:
        pass
    async with background_tasks(guard.confirm_for_ever(), guard.review_for_ever()):
        yield guard
