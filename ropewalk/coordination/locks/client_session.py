"""Client-side sessions, which are kept alive while a block runs, and leases, which are not.

The client counts a session's time to live from when it sent its last confirmed request, so it gives up before the
service does. The exception is a paused program, which finds out late. That is why its writes must carry the fencing
token.

If the service is unreachable for longer than the time to live, a holder loses its claims. A session that is only
waiting has nothing to lose, and queues again. A release is tried only briefly; if it fails, the claim expires with
its session.

Promise:    the block that holds a claim is cancelled, and raises SessionLost, once the session is known to be lost or
            has gone unconfirmed for its time to live. A block that ended before then counts as done.
Not given:  that no code of the block runs after that: see docs/services/coordination.md.
Checked by: tests/coordination/locks/test_client.py, test_outages.py
"""

import asyncio
import logging
import math
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from secrets import token_hex
from typing import Final, TypeVar

import msgspec

from ropewalk.coordination.locks import messages
from ropewalk.coordination.locks.limits import WAIT_MAX_S
from ropewalk.coordination.locks.requests import Claiming
from ropewalk.coordination.locks.routes import ACQUIRE, END_SESSION, KEEP_ALIVE, OPEN_SESSION, RELEASE, SET_KEY
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.host.retry_loops import retry
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.client import EndpointCaller
from ropewalk.http.endpoints import Endpoint
from ropewalk.http.problems import Problem

B = TypeVar("B", bound=msgspec.Struct)
A = TypeVar("A")

TTL_S: Final = 10.0
"""A session's default time to live, which allows for three lost keep-alives."""

LOG = logging.getLogger("ropewalk")

_PAUSE_S: Final = 0.1
_LOOK_S: Final = 0.001
_GIVE_UP_S: Final = 1.0

_LEAVE_S: Final = 2.0
"""How long a release is retried if the service doesn't respond. A silent connection uses up one second."""

_AGAIN_S: Final = 1.0
"""The retry interval of waiting clients when the service is down for longer than their time to live."""

_ATTEMPTS: Final = 6
"""How many attempts to confirm a session fit into its time to live, even if each times out."""

_ATTEMPT_LEAST_S: Final = 0.1

_WAITS: Final = 4
"""Long polls per time to live while queued. There are several, since a full-length poll may be lost."""
_EXPIRED: Final = ("session_expired", "session_unknown")
_GONE: Final = (*_EXPIRED, "not_claimed")


class SessionLost(Rejected):
    """The session ended while its block was running, so others may hold its claims. Stop, and start over."""


class Wanted(msgspec.Struct, frozen=True):
    """A description of what to claim: a lock, semaphore permits, or leadership."""

    name: str
    kind: messages.Kind = "lock"
    takes: int = 1
    permits: int = 1
    value: str = ""


class Session:
    """A client's session in one namespace. Create one with `Coordination.session`."""

    def __init__(self, door: EndpointCaller, space: str, *, ttl_s: float, session: str = "") -> None:
        if not math.isfinite(ttl_s):
            raise Rejected(f"Invalid ttl_s {ttl_s}. Use a number of seconds.")
        self.id = session or token_hex(8)
        self.space = space
        self.ttl_s = ttl_s
        self._door = door
        self._loop = asyncio.get_running_loop()
        self._confirmed_until_s: float | None = None
        self._was_confirmed = False
        self._is_lost = False
        self._has_something = False
        self._claimed: dict[tuple[messages.Kind, str], None] = {}

    def lock(self, name: str, *, wait_s: float | None = None) -> AbstractAsyncContextManager[int]:
        """Hold a lock while the block runs, and yield its fencing token."""
        return self.holding(Wanted(name), wait_s=wait_s)

    def semaphore(
        self, name: str, *, permits: int, takes: int = 1, wait_s: float | None = None
    ) -> AbstractAsyncContextManager[int]:
        """Hold permits of a semaphore while the block runs, and yield the fencing token."""
        return self.holding(Wanted(name, "semaphore", takes, permits), wait_s=wait_s)

    def lead(self, name: str, *, value: str = "", wait_s: float | None = None) -> AbstractAsyncContextManager[int]:
        """Be the leader of an election while the block runs, and yield the fencing token."""
        return self.holding(Wanted(name, "election", value=value), wait_s=wait_s)

    async def set(self, name: str, value: str, *, version: int | None = None) -> int:
        """Set an ephemeral key, which is deleted when this session ends, and return its version."""
        self._has_something = True
        body = messages.SetKey(name, value, version, self.id, self._ttl_ms)
        return (await self._ask(SET_KEY, body)).version

    @asynccontextmanager
    async def holding(self, wanted: Wanted, *, wait_s: float | None = None) -> AsyncIterator[int]:
        """Acquire a claim, yield its fencing token, and release it when the block ends.

        Waits up to `wait_s` (None: forever), and raises NotAccepted if the claim is not granted in time.
        """
        claimed = (wanted.kind, wanted.name)
        if claimed in self._claimed:
            raise Rejected(
                f"This session already has a claim on {wanted.name!r}. Use another session for another task."
            )
        self._claimed[claimed] = None
        try:
            token = await self.claim(wanted, wait_s=wait_s)
            try:
                yield token
            finally:
                await self.release(wanted)
        finally:
            del self._claimed[claimed]

    @asynccontextmanager
    async def kept_alive(self) -> AsyncIterator[None]:
        """Keep the session alive while the block runs, and cancel the block if the session is lost."""
        async with background_tasks(self._keep_alive()):
            yield

    async def open(self) -> None:
        """Open the session explicitly, so that it lasts even while it has no claims."""
        self._has_something = True
        await self._ask(OPEN_SESSION, messages.OpenSession(self.space, self.id, self._ttl_ms))

    async def end(self) -> None:
        """End the session. If the service is unreachable, the session expires after its time to live."""
        with suppress(SessionLost):
            await self._leave(END_SESSION, messages.EndSession(self.space, self.id), f"session {self.id}")

    @property
    def left_s(self) -> float:
        """Return the seconds for which the session is certain to live without another keep-alive."""
        return max(0.0, (self._confirmed_until_s or 0.0) - self._loop.time())

    async def keep_alive(self) -> None:
        """Renew the session for its full time to live."""
        await self._ask(KEEP_ALIVE, messages.KeepAlive(self.space, self.id))

    async def claim(self, wanted: Wanted, *, wait_s: float | None) -> int:
        """Acquire a claim, and return its fencing token. Raises NotAccepted if it is not granted in time."""
        until_s = None if wait_s is None else self._loop.time() + wait_s
        may_wait, has_waited = True, False
        try:
            while True:
                try:
                    claiming = self._claiming(wanted, until_s, has_waited=has_waited)
                    answer = await self._ask(ACQUIRE, claiming, until_s=until_s)
                except (NotAccepted, OutcomeUnknown, Problem, SessionLost) as error:
                    why = error.__cause__ if isinstance(error, SessionLost) else error
                    if self._has_something or not has_waited or not self._may_wait_anew(why):
                        raise
                    left_s = math.inf if until_s is None else until_s - self._loop.time()
                    if left_s <= 0:
                        raise NotAccepted(f"{wanted.name!r} was not free within {wait_s} s: {why}") from error
                    await self._wait_anew(wanted, why, left_s=left_s)
                    continue
                match answer:
                    case messages.Held(token):
                        may_wait, self._has_something = False, True
                        return token
                    case messages.Waiting(ahead) if until_s is None or self._loop.time() < until_s:
                        has_waited = True
                    case messages.Waiting(ahead):
                        raise NotAccepted(
                            f"{wanted.name!r} was not free within {wait_s} s. {ahead} others are waiting before you."
                        )
                    case messages.Busy():
                        may_wait = False
                        raise NotAccepted(f"{wanted.name!r} is not free.")
        finally:
            if may_wait:
                await self._give_up(wanted)

    async def release(self, wanted: Wanted) -> None:
        """Release a claim. Raises SessionLost if the service reports that it was already lost.

        If the service is unreachable, the work still counts as done, and a warning is logged with when the claim will
        expire.
        """
        await self._leave(RELEASE, messages.Release(wanted.name, self.id, wanted.kind), repr(wanted.name))

    @property
    def _ttl_ms(self) -> int:
        return round(self.ttl_s * 1_000)

    def _claiming(self, wanted: Wanted, until_s: float | None, *, has_waited: bool) -> Claiming:
        """Build one long-poll request for a claim. Polls are repeated, since each keeps the session alive.

        The first returns immediately, to find out whether the service is reachable.
        """
        part_s = min(self.ttl_s / _WAITS, WAIT_MAX_S) if has_waited else _LOOK_S
        wait_s = part_s if until_s is None else min(part_s, max(0.0, until_s - self._loop.time()))
        return Claiming(
            wanted.name, self.id, wanted.kind, self._ttl_ms, wait_s, wanted.takes, wanted.permits, wanted.value
        )

    def _may_wait_anew(self, why: BaseException | None) -> bool:
        """Return True if a claim that is only waiting can queue again after this error."""
        if isinstance(why, Problem):
            return why.name in _EXPIRED
        return self._door.may_come_back

    async def _wait_anew(self, wanted: Wanted, why: BaseException | None, *, left_s: float) -> None:
        """Reset a session that holds no claim after an error, so that it can rejoin the queue."""
        if self._confirmed_until_s is not None:
            LOG.warning("Still waiting for %r, perhaps at a new place in the queue: %s", wanted.name, why)
        self._confirmed_until_s, self._is_lost = None, False
        if isinstance(why, Problem):
            # Its id can't be used again. If the service only was away, the same one may still have its place.
            self.id = token_hex(8)
        else:
            await asyncio.sleep(min(_AGAIN_S, left_s))

    async def _give_up(self, wanted: Wanted) -> None:
        """Withdraw a waiting claim from its queue. If that fails, the claim expires with the session."""
        with suppress(NotAccepted, OutcomeUnknown, Rejected, TimeoutError):
            async with asyncio.timeout(_GIVE_UP_S):
                await self._door.ask(RELEASE, messages.Release(wanted.name, self.id, wanted.kind))

    async def _leave(self, offer: Endpoint[B, messages.Done], body: B, what: str) -> None:
        """Send a release or end-of-session request. Raises SessionLost if the claim or session is gone.

        If the service doesn't respond, the session is left to expire.
        """
        if self._is_lost:
            return
        key = token_hex(8)
        try:
            async with asyncio.timeout(_LEAVE_S):
                await retry(lambda: self._door.ask(offer, body, key=key), pause_s=_PAUSE_S)
        except Problem as problem:
            if problem.name not in _GONE:
                raise
            raise self._lost(str(problem)) from problem
        except TimeoutError:
            LOG.warning(
                "Can't release %s: the service does not answer. Others can have it in %.0f s at the latest",
                what,
                math.ceil(self.left_s),
            )

    async def _keep_alive(self) -> None:
        while True:
            await asyncio.sleep(min(self.ttl_s / 3, self.left_s / 2))
            await self.keep_alive()

    async def _ask(self, offer: Endpoint[B, A], body: B, *, until_s: float | None = None) -> A:
        """Call an endpoint, retrying while the session may still be alive, but not after `until_s`."""
        key = token_hex(8)
        asked_s = self._loop.time()
        while True:
            if offer is ACQUIRE:
                # Each of these is a sign of life. Another repeat may be told what the first attempt did, and when.
                asked_s = self._loop.time()
            try:
                async with asyncio.timeout_at(self._attempt_until_s(body)):
                    answer = await self._door.ask(offer, body, key=key)
            except Problem as problem:
                if problem.name not in _GONE or self._confirmed_until_s is None:
                    raise
                raise self._lost(str(problem)) from problem
            except (NotAccepted, OutcomeUnknown, TimeoutError) as error:
                late = OutcomeUnknown("the service did not answer in time")
                failure = late if isinstance(error, TimeoutError) else error
                self._check_may_live(failure)
                if until_s is not None and self._loop.time() >= until_s:
                    raise failure from error.__cause__
                await asyncio.sleep(_PAUSE_S)
            else:
                if isinstance(answer, messages.Alive):
                    self.ttl_s = answer.ttl_ms / 1_000
                if not isinstance(answer, messages.Busy | messages.Done):
                    self._confirmed_until_s, self._was_confirmed = asked_s + self.ttl_s, True
                return answer

    def _attempt_until_s(self, body: msgspec.Struct) -> float | None:
        """Return the deadline of one request attempt, or None if the service has never confirmed the session."""
        if not self._was_confirmed:
            return None
        spare_s = max(self.ttl_s / _ATTEMPTS, _ATTEMPT_LEAST_S)
        until_s = self._loop.time() + getattr(body, "wait_s", 0.0) + spare_s
        return until_s if self._confirmed_until_s is None else min(until_s, self._confirmed_until_s)

    def _check_may_live(self, error: NotAccepted | OutcomeUnknown) -> None:
        """Re-raise `error` if the session was never confirmed, or raise SessionLost if it is about to expire."""
        if self._confirmed_until_s is None:
            raise error
        if self._loop.time() + _PAUSE_S >= self._confirmed_until_s:
            raise self._lost(f"the service did not confirm it for {self.ttl_s:g} s") from error

    def _lost(self, why: str) -> SessionLost:
        self._is_lost = True
        return SessionLost(f"Session {self.id} is lost, and others may have its locks: {why}")


class Lease:
    """A lock that expires after its time to live unless it is renewed. Create one with `Coordination.lease`."""

    def __init__(self, session: Session, name: str, token: int) -> None:
        self.name = name
        self.token = token
        self._session = session

    @property
    def session(self) -> str:
        """The holder's session id, as `claims` shows it. Another program can use it to renew the lease."""
        return self._session.id

    @property
    def left_s(self) -> float:
        """Return the seconds for which the lease is certain to be held, by this program's clock."""
        return self._session.left_s

    async def renew(self) -> None:
        """Renew the lease for its full time to live. Raises SessionLost if it has expired."""
        await self._session.keep_alive()

    async def end(self) -> None:
        """Release the lease early. Raises SessionLost if it has already expired."""
        await self._session.release(Wanted(self.name))
