"""Authentication: turns the credential of a request into a `Caller`.

    Authorization, ?api_key=    admin key, node credential, API key or token
    the operation's own         a shopping agent's signature
    a further source            the console's cookie, a signed link
    TLS                         a client certificate
    none of them                anonymous

The first that is present decides. A verified credential is cached until it expires, or the keys or settings change.

Promise:    a bad credential never counts as anonymous; a revoked one is refused within five seconds, and its requests
            in progress are aborted.
Not given:  that a request has no effect if it arrived whole before that. During an election it goes on, and only its
            response waits for the keys.
Checked by: tests/access/test_keys.py, test_revocation.py, test_rates.py
"""

import asyncio
import hmac
import logging
import math
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from hashlib import sha256
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import parse_qsl, unquote, urlsplit

from msgspec.structs import replace
from starlette.requests import Request
from starlette.types import Scope

from ropewalk.access.credentials import ADMIN_NAME, API_KEY_PREFIX, Verified, hash_of, token_in
from ropewalk.access.data_marks import AWAITS_IMPORT, RESTORED, confirmed_marks, missing_settings
from ropewalk.access.introspection import introspection_operation
from ropewalk.access.key_directory import UNCONFIRMED, KeyDirectory
from ropewalk.access.key_store import KEY, FindKey, GetGrant, Grant
from ropewalk.access.limits import CACHED_MAX, CONFIRM_EVERY_S, FAILURES_PER_S, NAME_CHARS_MAX
from ropewalk.access.rate_limiter import RateLimiter
from ropewalk.access.routes import access_operations
from ropewalk.access.token_claims import with_smart_limit
from ropewalk.access.tokens import TokenVerifier
from ropewalk.core.callers import ADMIN, ANONYMOUS, NODE, PROXY, Caller
from ropewalk.errors import RopewalkError
from ropewalk.http.authorization import (
    CERTIFICATE,
    COUNT_MORE,
    KEY_IN_QUERY,
    OWN_CREDENTIAL,
    RECEIVED,
    RESPONDING,
    UNCOUNTED,
    VERIFIED,
    WHO,
    WITHHELD,
    access_unknown,
    bad_credential,
    is_status,
    too_many,
)
from ropewalk.http.builtin_routes.purge_routes import PURGE_OPERATIONS
from ropewalk.http.problems import Problem
from ropewalk.http.requests import deadline_s_of
from ropewalk.net.security.access_folder import AccessFolder
from ropewalk.net.urls import is_address
from ropewalk.runtime.service.guard import CachedCaller, CredentialSource
from ropewalk.runtime.service.operations import Operation

LOG = logging.getLogger("ropewalk")

Headers = Sequence[tuple[bytes, bytes]]

_ADMIN: Final = Verified(Caller(ADMIN_NAME, (ADMIN,)), rate=0)
_NODE: Final = Verified(Caller("node:group", (NODE,)), rate=0)
_NOBODY: Final = Caller(ANONYMOUS)

_WHO: Final = WHO.lower().encode()
_REVIEWED: Final = "ropewalk.reviewed"
_HOSTS_CACHED_MAX: Final = 256
_S: Final = 10**9

_LOG_AGAIN_S: Final = 60
_LOG_LINES_PER_S: Final = 10
"""Each cause of refused tokens is logged once a minute, and all together at this rate, so nobody can fill the log."""


class CachingGuard(ABC):
    """The part of a `Guard` that nodes and edge nodes share: hosts, rates, cached credentials and open requests."""

    def __init__(self, access: AccessFolder) -> None:
        self.access = access
        self.sources: list[CredentialSource] = []
        self.open_requests: dict[int, tuple[Scope, Callable[[RopewalkError], None]]] = {}
        self.before_review: set[Callable[[], None]] = set()
        self._now_s = asyncio.get_running_loop().time
        self._rates, self._failures = RateLimiter(), RateLimiter()
        self._forget()
        access.listeners.append(self._forget)

    async def identify(self, scope: Scope, *, is_public: bool = False) -> Caller:
        """Return the caller of a request, as `Guard.identify` does."""
        host, authorization, who = _credential_headers(scope["headers"])
        if host not in self._hosts:
            self._check_host(host, scope)
        try:
            verify = self._verified if is_public else self._verified_after_election
            verified = self._cached(authorization, who) or await verify(scope, authorization, who)
        except Problem as problem:
            # A token that can't be verified yet is not anonymous while everybody else is served.
            is_token = authorization is not None and self.access.settings.oidc and self._is_confirmed()
            if is_public and not is_token and is_status(problem, HTTPStatus.SERVICE_UNAVAILABLE):
                return _NOBODY
            raise
        caller, rate = verified.caller, self._rate_of(verified)
        # Health probes and sign-in pages must answer while other anonymous requests are throttled.
        if rate and not (is_public and caller.name == ANONYMOUS) and UNCOUNTED not in scope:
            name = _address_of(scope) if caller.name == ANONYMOUS else caller.key_space
            self._count(caller, name, rate)
            scope[COUNT_MORE] = partial(self._count_more, caller, name, rate)
        return caller

    def identify_cached(self, headers: Mapping[bytes, bytes]) -> CachedCaller | None:
        """Return the caller of a cached credential, as `Guard.identify_cached` does."""
        verified = self._cached(headers.get(b"authorization"), headers.get(_WHO, b""))
        if verified is None or headers.get(b"host") not in self._hosts:
            return None
        caller, rate = verified.caller, self._rate_of(verified)
        return caller, partial(self._count, caller, caller.key_space, rate) if rate else None

    def identify_at_once(self, headers: Headers) -> Caller | None:
        """Return a caller that is cached or anonymous, and has no rate limit. Otherwise return None."""
        host, authorization, who = _credential_headers(headers)
        if host not in self._hosts:
            return None
        if authorization is None:
            verified = self._anonymous if self._is_confirmed() else None
        else:
            verified = self._cached(authorization, who)
        return None if verified is None or self._rate_of(verified) else verified.caller

    async def certificate_holder(self, common_name: str) -> Caller:
        """Return the caller of a verified client certificate."""
        return (await self._certified(common_name)).caller

    async def renewed(self, caller: Caller) -> Caller:
        """Raise Problem (503). A guard that has the key store does as `Guard.renewed` says."""
        raise access_unknown(f"Only a node can look up the rights of {caller.name}.")

    async def review_for_ever(self) -> None:
        """Put changed files into force, and abort the requests whose credential has ended, until cancelled."""
        while True:
            await asyncio.sleep(CONFIRM_EVERY_S)
            self.access.refresh()
            for register in self.before_review:
                register()
            for key, (scope, abort) in list(self.open_requests.items()):
                # A request that ends before the next review keeps its answer.
                if _REVIEWED in scope:
                    problem = await self._why_ended(scope)
                    if problem is None:
                        if WITHHELD in scope:
                            scope.pop(WITHHELD).set()
                    elif RECEIVED in scope and RESPONDING not in scope and self._is_election(problem):
                        # Its caller can add nothing to it, and learns nothing before it is confirmed again.
                        scope.setdefault(WITHHELD, asyncio.Event())
                    elif key in self.open_requests:
                        abort(problem)
                scope[_REVIEWED] = True

    def _is_election(self, problem: Problem) -> bool:
        """Return True if a verification has failed only because the key store may be electing a leader."""
        del problem
        return False

    async def _why_ended(self, scope: Scope) -> Problem | None:
        _, authorization, who = _credential_headers(scope["headers"])
        try:
            verified = self._cached(authorization, who) or await self._verified(scope, authorization, who)
        except Problem as problem:
            return problem
        if verified.caller != scope[VERIFIED]:
            return access_unknown(f"The rights of {verified.caller.name} have changed. Send the request again.")
        return None

    def _forget(self) -> None:
        # New objects, so that a verification in progress can't add an outdated result.
        self._cache: dict[bytes | str, Verified] = {}
        self._hosts: set[bytes] = set()
        self._anonymous = Verified(Caller(ANONYMOUS, self.access.settings.anonymous))

    def _count(self, caller: Caller, name: str, rate: float) -> None:
        if wait_s := self._rates.take(name, rate, self._now_s()):
            raise _beyond_rate(caller, rate, wait_s)

    def _count_more(self, caller: Caller, name: str, rate: float, requests: int) -> None:
        if wait_s := self._rates.borrow(name, requests, rate, self._now_s()):
            raise _beyond_rate(caller, rate, wait_s)

    def _rate_of(self, verified: Verified) -> float:
        return self.access.settings.rate if verified.rate is None else verified.rate

    def _check_host(self, host: bytes, scope: Scope) -> None:
        """Raise Problem (403) unless the Host header is listed or an address. That prevents DNS rebinding."""
        if not host and scope.get("path", "").endswith("/health"):
            return  # HAProxy's health check has no Host header. A browser always sends one.
        try:
            name = urlsplit(f"//{host.decode('latin-1')}").hostname or ""
        except ValueError:
            name = ""
        if not is_address(name) and name not in (each.lower() for each in self.access.settings.hosts):
            detail = f"This node is not {name[:100]!r}. Use its address, or add the name to `hosts` in access.toml."
            raise Problem(HTTPStatus.FORBIDDEN, "foreign_host", detail)
        if len(self._hosts) < _HOSTS_CACHED_MAX:
            self._hosts.add(host)

    def _cached(self, authorization: bytes | None, who: bytes) -> Verified | None:
        if authorization is None:
            return None
        verified = self._cache.get(_cache_key(authorization, who))
        if verified is None or (verified.until_s != math.inf and verified.until_s <= time.time()):
            return None
        return verified if verified is _ADMIN or self._is_confirmed() else None

    async def _verified(self, scope: Scope, authorization: bytes | None, who: bytes) -> Verified:
        if authorization is None and KEY_IN_QUERY in scope and (key := _key_in(scope["query_string"])) is not None:
            authorization = b"Bearer " + key.encode()
        if authorization is not None:
            return await self._authorized(authorization, who, _address_of(scope))
        return await self._without_authorization(scope)

    async def _verified_after_election(self, scope: Scope, authorization: bytes | None, who: bytes) -> Verified:
        """Verify a new request, which may wait for the keys to be confirmed as it would wait for a leader."""
        return await self._verified(scope, authorization, who)

    async def _authorized(self, authorization: bytes, who: bytes, address: str) -> Verified:
        """Verify an Authorization header, unless it is cached."""
        if cached := self._cached(authorization, who):
            return cached
        cache, token = self._cache, token_in(authorization)
        if hmac.compare_digest(hash_of(token), self.access.settings.admin_key_sha256):
            verified = _ADMIN
        else:
            self._check_confirmed()
            is_node = any(hmac.compare_digest(token, each) for each in self.access.node_credentials())
            verified = _NODE if is_node else await self._holder(token, who, address)
        return _remembered(cache, _cache_key(authorization, who), verified)

    def _check_confirmed(self) -> None:
        if not self._is_confirmed():
            raise access_unknown(UNCONFIRMED)

    @abstractmethod
    def _is_confirmed(self) -> bool:
        """Return True if cached credentials can be trusted until they expire."""

    @abstractmethod
    async def _holder(self, token: str, who: bytes, address: str) -> Verified:
        """Verify an API key or a token. Raises Problem if it is invalid, or can't be verified now."""

    @abstractmethod
    async def _without_authorization(self, scope: Scope) -> Verified:
        """Return the caller of a request that has no API key or token."""

    @abstractmethod
    async def _certified(self, common_name: str) -> Verified:
        """Return the holder of a verified client certificate."""


class Authenticator(CachingGuard):
    """The `Guard` of a node (`ropewalk.runtime.service.guard`)."""

    def __init__(self, access: AccessFolder, directory: KeyDirectory) -> None:
        self._directory = directory
        self._logged = RateLimiter(names_max=_LOG_AGAIN_S * _LOG_LINES_PER_S)
        self.tokens = TokenVerifier(access, self._forget)
        super().__init__(access)
        directory.on_change = self._forget

    def operations(self) -> Sequence[Operation]:
        """Return the routes below `/access`."""
        introspection = introspection_operation(self.access, self._directory, self._authorized)
        return [*access_operations(self._directory), *PURGE_OPERATIONS, introspection]

    async def renewed(self, caller: Caller) -> Caller:
        """Return an earlier caller with its current rights, as `Guard.renewed` does."""
        self._check_confirmed()
        grant = await self._directory.find(GetGrant(caller.name), is_newest=True)
        if grant is None:
            raise bad_credential(f"{caller.name} has no stored rights. Give it some with `ropewalk access grant`.")
        # A token or a proxy has claimed limits and scopes, which stay. Keys and certificates claim nothing.
        claimed = Caller(caller.name) if caller.name.startswith((KEY, "cert:")) else caller
        return _granted(Verified(claimed), grant).caller

    async def provider_metadata(self) -> Mapping[str, Any] | None:
        """Return the discovery document of the OpenID Connect provider, as `Guard.provider_metadata` does."""
        return await self.tokens.metadata()

    def _is_confirmed(self) -> bool:
        return self._directory.is_confirmed

    def _is_election(self, problem: Problem) -> bool:
        return self._directory.may_be_electing and is_status(problem, HTTPStatus.SERVICE_UNAVAILABLE)

    async def _verified_after_election(self, scope: Scope, authorization: bytes | None, who: bytes) -> Verified:
        try:
            return await self._verified(scope, authorization, who)
        except Problem as problem:
            if not self._is_election(problem) or not await self._directory.wait_confirmed(
                deadline_s_of(Request(scope))
            ):
                raise
        return await self._verified(scope, authorization, who)

    async def _holder(self, token: str, who: bytes, address: str) -> Verified:
        verified = await self._bearer(token, address)
        if who and PROXY in verified.caller.roles:
            return await self._proxied(verified, who)
        return verified

    async def _without_authorization(self, scope: Scope) -> Verified:
        self._check_confirmed()
        if OWN_CREDENTIAL in scope and (caller := await scope[OWN_CREDENTIAL](scope)) is not None:
            return await self._with_grant(Verified(caller))
        for source in self.sources:
            if (caller := await source(scope)) is not None:
                return Verified(caller)
        return await self._certified(scope[CERTIFICATE]) if CERTIFICATE in scope else self._anonymous

    async def _bearer(self, token: str, address: str) -> Verified:
        if token.startswith(API_KEY_PREFIX):
            return await self._key_holder(hash_of(token), address)
        if self.access.settings.oidc is not None:
            return await self._token_holder(token, address)
        raise bad_credential(f"The credential is not an API key, which begins with {API_KEY_PREFIX}.")

    async def _token_holder(self, token: str, address: str) -> Verified:
        # Failures are not limited by address, since all callers share one behind a proxy.
        try:
            verified = await self._with_grant(await self.tokens.verify(token))
            if missing := missing_settings(self.access, await confirmed_marks(self._directory)):
                raise bad_credential(" ".join(missing))
            return verified._replace(caller=with_smart_limit(verified.caller))
        except Problem as problem:
            if is_status(problem, HTTPStatus.UNAUTHORIZED):
                self._log_refusal(str(problem), address)
            raise

    def _log_refusal(self, cause: str, address: str) -> None:
        logged, now_s = self._logged, self._now_s()
        if not (logged.wait_s(cause, 1 / _LOG_AGAIN_S, now_s) or logged.take("", _LOG_LINES_PER_S, now_s)):
            logged.take(cause, 1 / _LOG_AGAIN_S, now_s)
            LOG.warning("Refused a token from %s: %s", address, cause if cause.isprintable() else repr(cause))

    async def _key_holder(self, digest: str, address: str) -> Verified:
        grant = await self._directory.find(FindKey(digest))
        if grant is None and not self._failures.wait_s(address, FAILURES_PER_S, self._now_s()):
            # Another node may have created it a moment ago.
            self._failures.take(address, FAILURES_PER_S, self._now_s())
            grant = await self._directory.find(FindKey(digest), is_newest=True)
        if grant is None:
            raise bad_credential("The API key is unknown. It may have been rotated, or belong to another cluster.")
        replaced_ns = next(each.until_ns for each in grant.keys if each.sha256 == digest)
        return _granted(Verified(Caller(grant.name), _seconds(replaced_ns)), grant)

    async def _certified(self, common_name: str) -> Verified:
        self._check_confirmed()
        name, cache = f"cert:{common_name}", self._cache
        verified = cache.get(name)
        if verified is not None and verified.until_s > time.time():
            return verified
        return _remembered(cache, name, await self._with_grant(Verified(Caller(name))))

    async def _proxied(self, proxy: Verified, who: bytes) -> Verified:
        user = unquote(who.decode("utf-8", "replace")).strip()
        if not user.isprintable() or not 0 < len(user) <= NAME_CHARS_MAX:
            raise bad_credential(f"Invalid {WHO}. Use 1 to {NAME_CHARS_MAX} printable characters.")
        roles = tuple(role for role in proxy.caller.roles if role != PROXY)
        return await self._with_grant(proxy._replace(caller=Caller(f"proxy:{user}", roles, proxy.caller.only, user)))

    async def _with_grant(self, verified: Verified) -> Verified:
        """Apply the stored grant or revocation of a caller whose credential is not an API key."""
        grant = await self._directory.find(GetGrant(verified.caller.name))
        if grant is None and RESTORED in await confirmed_marks(self._directory):
            raise bad_credential(AWAITS_IMPORT)
        return verified if grant is None else _granted(verified, grant)


def _granted(verified: Verified, grant: Grant) -> Verified:
    """Give a caller the roles of its grant, and add its limits. Raises Problem (401) if it is revoked or expired."""
    if grant.is_revoked:
        raise bad_credential(f"{grant.name} is revoked.")
    until_s = min(verified.until_s, _seconds(grant.expires_ns))
    if until_s <= time.time():
        raise bad_credential(f"This credential of {grant.name} has expired.")
    caller = verified.caller
    for kind, value in grant.only.items():
        if not caller.owns(kind, value):
            raise bad_credential(f"{grant.name} is limited to the {kind} {value!r}, but its credential to another.")
    caller = replace(
        caller, roles=grant.roles, only={**grant.only, **caller.only}, acts_as=grant.acts_as or caller.acts_as
    )
    return Verified(caller, until_s, verified.rate if grant.rate is None else grant.rate)


def _beyond_rate(caller: Caller, rate: float, wait_s: float) -> Problem:
    detail = f"{caller.name} may send {rate:g} requests a second, and each entry of a batch counts. Retry later."
    return too_many(detail, retry_after_s=wait_s)


def _credential_headers(headers: Headers) -> tuple[bytes, bytes | None, bytes]:
    """Return the Host, Authorization and Ropewalk-Who headers. Repeated ones are joined, so no credential matches."""
    host, authorization, who = b"", None, b""
    for name, value in headers:
        if name == b"host":
            host = value
        elif name == b"authorization":
            authorization = value if authorization is None else b"%b,%b" % (authorization, value)
        elif name == _WHO:
            who = b"%b\n%b" % (who, value) if who else value
    return host, authorization, who


def _cache_key(authorization: bytes, who: bytes) -> bytes:
    # A hash, so that the time of a lookup says nothing about a key.
    return sha256(authorization).digest() + who


def _remembered(cache: dict[bytes | str, Verified], key: bytes | str, verified: Verified) -> Verified:
    if len(cache) >= CACHED_MAX:
        cache.clear()
    if len(key) <= 4 * NAME_CHARS_MAX:
        cache[key] = verified
    return verified


def _key_in(query: bytes) -> str | None:
    return next((value for name, value in parse_qsl(query.decode("latin-1")) if name == "api_key"), None)


def _address_of(scope: Scope) -> str:
    return str((scope.get("client") or ("",))[0])


def _seconds(time_ns: int | None) -> float:
    return math.inf if time_ns is None else time_ns / _S
