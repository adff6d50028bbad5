"""Budgets of open requests and buffered bytes, for a process and for each of its callers.

    the process ─┬─ admins
                 └─ all others ─┬─ a caller without limits
                                ├─ anonymous callers ── one address
                                └─ a tenant ── one of its callers

Each may use a share of what its siblings leave of its parent's budget, like the ports of a switch with dynamic
thresholds. So a budget is large on a quiet node, and several greedy callers still leave room for the next.

The size of a response is known only when it exists. So anything is admitted while a budget is not used up, and the
last item may exceed it.

Promise:    no single caller uses up the budget of another, and no callers together that of admins.
Not given:  a share of processor time: that is a caller's rate.
Checked by: tests/http/test_budgets.py
"""

import asyncio
import os
import threading
from collections.abc import Hashable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from starlette.responses import Response
from starlette.types import Message, Receive, Scope, Send

from ropewalk.core.callers import ADMIN, ANONYMOUS, NODE, Caller
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.host.open_files import open_files_max
from ropewalk.http import limits
from ropewalk.http.authorization import too_many
from ropewalk.http.limits import UNCOUNTED_BYTES
from ropewalk.observability.metrics import http_refused

BUDGETS: Final = "ropewalk.budgets"
"""The ASGI scope key for the `Budgets` of Ropewalk's own server."""

CLAIM: Final = "ropewalk.claim"
"""The ASGI scope key for the `Claim` of an admitted request."""

EXEMPT_PATHS: Final = frozenset({"/health", "/metrics"})

_PIECE_BYTES: Final = 131_072
"""A larger body is sent in pieces, so that its request stays open, and counted, until the client has taken it."""

_OVERDRAFT: Final = 2
"""The reply to a change can't be refused, only lost. So it may exceed a budget by this factor."""

_Path = Sequence[tuple[Hashable, float]]
"""The name and share of each account from the process down to a caller."""

_UNRESERVED: Final = 1 - limits.RESERVED_PERCENT / 100
_UNLIMITED: Final = limits.UNLIMITED_PERCENT / 100
_ADMINS: Final[_Path] = ((0, _UNRESERVED),)
_OTHERS: Final[_Path] = (*_ADMINS, (1, _UNRESERVED))

_OF_OTHER_SERVERS: Final = threading.local()


class _Account(msgspec.Struct, gc=False):
    name: Hashable
    share: float
    requests: int = 0
    size: int = 0


class _SharedResult(msgspec.Struct, gc=False):
    key: Hashable
    account: _Account
    streams: int = 0
    size: int = 0


class Budgets:
    """The accounts of one server, which exist while they have requests. Raises Rejected for an invalid variable."""

    def __init__(self, connections_max: int = limits.CONNECTIONS_MAX) -> None:
        files = open_files_max()
        connections_max = _setting("ROPEWALK_CONNECTIONS", connections_max, most=1_000_000)
        # The stores keep more files open under a higher limit: up to half of this.
        kept = max(limits.FILES_KEPT, files // 8)
        self.connections_max = min(connections_max, max(files - kept, files // 4))
        self.bytes_max = _setting("ROPEWALK_BUFFER_MB", limits.BUFFERED_BYTES_MAX >> 20, most=1_000_000) << 20
        self._limited = _setting("ROPEWALK_LIMITED_PERCENT", limits.LIMITED_PERCENT, most=100) / 100
        self.accounts: dict[Hashable, _Account] = {}
        self.results: dict[Hashable, _SharedResult] = {}

    def path_of(self, caller: Caller | None, scope: Scope) -> _Path:
        """Return the accounts that a caller's requests count in."""
        if caller is None:
            return _OTHERS
        if caller.only:
            tenant = frozenset(caller.only.items())
            return (*_OTHERS, (tenant, self._limited), ((tenant, caller.name), self._limited))
        if ADMIN in caller.roles or NODE in caller.roles:
            return _ADMINS
        if caller.name == ANONYMOUS:
            address = (scope.get("client") or ("",))[0]
            return (*_OTHERS, (ANONYMOUS, _UNLIMITED), ((ANONYMOUS, address), _UNLIMITED))
        return (*_OTHERS, (caller.name, _UNLIMITED))


def admit(scope: Scope, caller: Caller | None) -> Claim:
    """Count a request until its claim is closed. Raises Problem (429), or NotAccepted if the process is full."""
    budgets = scope.get(BUDGETS) or _budgets_of_thread()
    claim = Claim(budgets, budgets.path_of(caller, scope))
    try:
        claim.check(is_new=True)
    except RopewalkError:
        claim.close()
        raise
    scope[CLAIM] = claim
    return claim


def admit_together(scope: Scope, caller: Caller | None, requests: int) -> Claim | None:
    """Count several requests in one claim, or return None if not all of them fit."""
    budgets = scope.get(BUDGETS) or _budgets_of_thread()
    claim = Claim(budgets, budgets.path_of(caller, scope), requests)
    if claim.shortage(is_new=True) is None:
        return claim
    claim.close()
    return None


def has_room(scope: Scope, caller: Caller | None) -> bool:
    """Return True if one more request of a caller would be admitted now."""
    if not (scope.get(BUDGETS) or _budgets_of_thread()).accounts:
        return True
    if (claim := admit_together(scope, caller, 1)) is not None:
        claim.close()
    return claim is not None


def _budgets_of_thread() -> Budgets:
    budgets: Budgets | None = getattr(_OF_OTHER_SERVERS, "budgets", None)
    if budgets is None:
        budgets = _OF_OTHER_SERVERS.budgets = Budgets()
    return budgets


def hold_bytes(scope: Scope, size: int, *, has_effect: bool = False) -> None:
    """Count bytes that a handler keeps until its response exists. Raises as `Claim.hold` does."""
    if (claim := scope.get(CLAIM)) is not None:
        claim.hold(size, has_effect=has_effect)


class Claim:
    """The part of a caller's budget that an open request has, or a batch of them."""

    __slots__ = ("_accounts", "_budgets", "_requests", "_reserved", "_results", "_size")

    def __init__(self, budgets: Budgets, path: _Path, requests: int = 1) -> None:
        self._budgets, self._size, known = budgets, 0, budgets.accounts
        self._requests, self._reserved = requests, 0
        self._results: Sequence[_SharedResult] = ()
        self._accounts: list[_Account] = []
        for name, share in path:
            if (account := known.get(name)) is None:
                account = known[name] = _Account(name, share, requests)
            else:
                account.requests += requests
            self._accounts.append(account)

    def check(self, *, is_new: bool = False, has_effect: bool = False) -> None:
        """Raise as `hold` does if a budget's bytes are used up, or its requests and this one `is_new`."""
        if shortage := self.shortage(is_new=is_new, has_effect=has_effect):
            raise self._used_up(*shortage, has_effect=has_effect)

    def shortage(self, *, is_new: bool, has_effect: bool = False) -> tuple[_Account, str] | None:
        """Return the account that fails the `check`, and its usage in words."""
        if not self._accounts:
            return None
        parent = self._accounts[0]
        requests_max: float = self._budgets.connections_max
        bytes_max: float = self._budgets.bytes_max * (_OVERDRAFT if has_effect else 1)
        for account in self._accounts:
            if is_new and account.requests == 1:
                # This request has opened the account, and those below it. Each has a share of the room that is left.
                break
            requests_max = account.share * (requests_max - parent.requests + account.requests)
            bytes_max = account.share * (bytes_max - parent.size + account.size)
            if account.size >= bytes_max:
                return account, f"{account.size >> 20} MiB in bodies, responses and live results"
            if is_new and account.requests - 1 >= requests_max:
                return account, f"{account.requests - 1} open requests and streams"
            parent = account
        return None

    def release(self) -> None:
        """Stop counting one of the claim's requests. With the last, close it."""
        if self._requests == 1:
            self.close()
            return
        self._requests -= 1
        for account in self._accounts:
            account.requests -= 1

    def split(self) -> Claim:
        """Move one of the claim's requests to a claim of its own."""
        own = Claim(self._budgets, [(each.name, each.share) for each in self._accounts])
        self.release()
        return own

    def hold(self, size: int, *, has_effect: bool = False) -> None:
        """Count more bytes. Raises as `admit` does, or OutcomeUnknown if the request already `has_effect`."""
        if self._size + size > UNCOUNTED_BYTES:
            self.check(has_effect=has_effect)
        self._size += size
        self._charge(size)

    def hold_response(self, size: int, *, has_effect: bool) -> None:
        """Count a complete response in place of what its handler held, if it is larger. Raises as `hold` does."""
        if size > self._size and size > UNCOUNTED_BYTES:
            self._charge(-self._size)
            self._size = 0
            self.hold(size, has_effect=has_effect)

    def hold_result(self, query: Hashable, size: int) -> None:
        """Count a live query's latest result, once for all of the caller's streams. Raises as `admit` does."""
        if not self._results:
            if size <= UNCOUNTED_BYTES:
                return
            # All anonymous streams share one result, so the accounts above their addresses count it once.
            names = [each.name for each in self._accounts]
            keys = [(name, ANONYMOUS if ANONYMOUS in names else names[-1], query) for name in names]
            self._results = [
                self._budgets.results.setdefault(key, _SharedResult(key, account))
                for key, account in zip(keys, self._accounts, strict=True)
            ]
            for result in self._results:
                result.streams += 1
        for result in self._results:
            result.account.size -= result.size
        try:
            self.check()
            for result in self._results:
                result.size = size
        finally:
            for result in self._results:
                result.account.size += result.size

    def reserve(self, size: int) -> None:
        """Count a body from now until `send` has sent it, so that the next request's check sees it."""
        if size > UNCOUNTED_BYTES:
            self._reserved += size
            self._size += size
            self._charge(size)

    async def send(self, send: Send, message: Message) -> None:
        """Send an ASGI message, and count its body until the connection has taken it."""
        if len(body := message.get("body", b"")) <= UNCOUNTED_BYTES:
            await send(message)
            return
        self._charge(uncounted := max(0, len(body) - self._size))
        self._size += uncounted
        released, self._reserved = uncounted + self._reserved, 0
        try:
            for start in range(0, len(body), _PIECE_BYTES):
                await send({**message, "body": body[start : start + _PIECE_BYTES], "more_body": True})
            # A server waits for room before a write, not after it.
            await send({**message, "body": b""})
        finally:
            self._size -= released
            self._charge(-released)

    def close(self) -> None:
        """Release everything. Later calls do nothing."""
        for result in self._results:
            result.streams -= 1
            if not result.streams:
                result.account.size -= self._budgets.results.pop(result.key).size
        self._results = ()
        for account in self._accounts:
            account.size -= self._size
            account.requests -= self._requests
            if not account.requests:
                del self._budgets.accounts[account.name]
        self._accounts.clear()

    def _charge(self, size: int) -> None:
        for account in self._accounts:
            account.size += size

    def _used_up(self, account: _Account, usage: str, *, has_effect: bool = False) -> RopewalkError:
        http_refused.labels("budget").inc()
        if has_effect:
            return OutcomeUnknown(f"The request has run, but its reply was dropped: the node already holds {usage}.")
        if account in self._accounts[: len(_OTHERS)]:
            return NotAccepted(f"This node is full: it has {usage}. Retry, or use another node.", retry_after_s=1.0)
        who = "This caller has" if account is self._accounts[-1] else "This caller's group has"
        return too_many(f"{who} used up its budget with {usage}. Read or close some, and retry.", retry_after_s=1.0)


class ClaimedResponse(Response):
    """A response that a framework sends after its handler has returned, and that then closes the claim."""

    def __init__(self, response: Response, claim: Claim) -> None:
        self._response, self._claim, self._loop = response, claim, asyncio.get_running_loop()
        self.status_code, self.raw_headers, self.background = response.status_code, response.raw_headers, None
        if hasattr(response, "body"):
            self.body = response.body

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the response."""
        self._response.status_code = self.status_code
        if hasattr(self, "body"):
            self._response.body = self.body
        try:
            await self._response(scope, receive, partial(self._claim.send, send))
        finally:
            self._claim.close()
        if self.background is not None:
            await self.background()

    def __del__(self) -> None:
        # The framework drops the response if a dependency fails after the handler.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(self._claim.close)


def _setting(name: str, default: int, *, most: int) -> int:
    if not (text := os.environ.get(name, "").strip()):
        return default
    if not (text.isdecimal() and len(text) <= len(str(most)) and 1 <= int(text) <= most):
        raise Rejected(f"Invalid {name} {text[:40]!r}. Use a whole number from 1 to {most}.")
    return int(text)
