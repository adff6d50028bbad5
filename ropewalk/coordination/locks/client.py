"""The Python client of the coordination service, for a node in the same process or at a URL.

    async with lock("orders/42", at="http://127.0.0.1:8080") as token:
        ...                                          # exclusive, and kept alive; send the token with your writes

    async with connected(node) as coordination:
        async with coordination.lead("cluster/primary", value="10.0.0.1") as token: ...
        async with coordination.semaphore("pool/gpu", permits=4) as token: ...
        await coordination.set_limit("pool/gpu", 6, who="ada", why="two more machines")
        lease = await coordination.lease("jobs/nightly", ttl_s=60)
        await coordination.config.set("app/limit", "10", version=3)
        await coordination.counters.add("hits/today")
        async for change in coordination.watch("app/"): ...

Checked by: tests/coordination/locks/test_client.py, test_watch.py
"""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from secrets import token_hex

from ropewalk.coordination.locks import messages, routes
from ropewalk.coordination.locks.client_session import TTL_S, Lease, Session, SessionLost, Wanted
from ropewalk.coordination.locks.requests import Change
from ropewalk.coordination.locks.state import space_of
from ropewalk.coordination.locks.watches import paged, watch
from ropewalk.errors import Rejected
from ropewalk.http.clients.client import EndpointCaller, Reachable, connect

__all__ = ["Coordination", "Lease", "Session", "SessionLost", "connected", "lock"]

_Holding = AbstractAsyncContextManager[int]


@asynccontextmanager
async def connected(at: Reachable) -> AsyncIterator[Coordination]:
    """Yield a client of the coordination service in this process, or at one or more URLs."""
    async with connect(at, start_with="ropewalk up coordination") as door:
        yield Coordination(door)


@asynccontextmanager
async def lock(name: str, at: Reachable, *, ttl_s: float = TTL_S, wait_s: float | None = None) -> AsyncIterator[int]:
    """Hold a lock while the block runs, and yield its fencing token. See `Coordination.lock`."""
    async with connected(at) as coordination, coordination.lock(name, ttl_s=ttl_s, wait_s=wait_s) as token:
        yield token


class Coordination:
    """A client of the coordination service. Create one with `connected`."""

    def __init__(self, door: EndpointCaller) -> None:
        self.counters = Counters(door)
        self.config = Config(door)
        self._door = door

    def lock(self, name: str, *, ttl_s: float = TTL_S, wait_s: float | None = None) -> _Holding:
        """Hold a lock while the block runs, and yield its fencing token.

        Waits up to `wait_s` (None: forever; 0: not at all), and raises NotAccepted if the lock is still taken. If the
        session is lost, the block is cancelled and raises SessionLost.
        """
        return self.holding(Wanted(name), ttl_s=ttl_s, wait_s=wait_s)

    def semaphore(
        self, name: str, *, permits: int, takes: int = 1, ttl_s: float = TTL_S, wait_s: float | None = None
    ) -> _Holding:
        """Hold `takes` of a semaphore's `permits` while the block runs, and yield the fencing token.

        If others are using the semaphore with a different `permits`, this waits until none is. With `wait_s=0` it
        raises Problem (`permits_differ`) instead, which gives their count. `set_limit` changes the count for
        everyone.
        """
        return self.holding(Wanted(name, "semaphore", takes, permits), ttl_s=ttl_s, wait_s=wait_s)

    def lead(self, name: str, *, value: str = "", ttl_s: float = TTL_S, wait_s: float | None = None) -> _Holding:
        """Be the leader while the block runs. `value`, such as the leader's address, is visible to others."""
        return self.holding(Wanted(name, "election", value=value), ttl_s=ttl_s, wait_s=wait_s)

    @asynccontextmanager
    async def holding(self, wanted: Wanted, *, ttl_s: float, wait_s: float | None) -> AsyncIterator[int]:
        """Hold a lock, permits or leadership while the block runs, and yield the fencing token."""
        session = Session(self._door, space_of(wanted.name), ttl_s=ttl_s)
        async with session.holding(wanted, wait_s=wait_s) as token, session.kept_alive():
            yield token

    async def lease(self, name: str, *, ttl_s: float = TTL_S, wait_s: float | None = None) -> Lease:
        """Take a lock that expires after `ttl_s` unless it is renewed. Waits for it as `lock` does."""
        session = Session(self._door, space_of(name), ttl_s=ttl_s)
        lease = Lease(session, name, await session.claim(Wanted(name), wait_s=wait_s))
        if wait_s != 0:
            # Who waits is let in between two questions, and some of the time is over then.
            await lease.renew()
        return lease

    async def renew(self, name: str, session: str) -> Lease:
        """Renew and return a session's lease on a lock, from a program other than the one that took it.

        Raises Problem (`session_expired`) if the session has expired, and Rejected if it has no such lease.
        """
        mine = Session(self._door, space_of(name), ttl_s=TTL_S, session=session)
        await mine.keep_alive()
        for claimant in (await self.claims(name)).held:
            if claimant.session == session:
                return Lease(mine, name, claimant.token)
        raise Rejected(f"Session {session} has no lease on {name!r}.")

    @asynccontextmanager
    async def session(self, space: str, *, ttl_s: float = TTL_S) -> AsyncIterator[Session]:
        """Open one session for several claims in a namespace. They are kept alive, and lost, together."""
        session = Session(self._door, space, ttl_s=ttl_s)
        await session.open()
        try:
            async with session.kept_alive():
                yield session
        finally:
            await session.end()

    async def claims(self, name: str, kind: messages.Kind = "lock") -> messages.Claims:
        """Return the holders and waiters of a lock, semaphore or election."""
        return await self._door.ask(routes.GET_CLAIMS, messages.GetClaims(name, kind))

    async def set_limit(self, name: str, permits: int | None, *, who: str, why: str) -> None:
        """Set a semaphore's permit count, even while it is in use, overriding the count that clients give.

        If more permits than that are held, none is granted until enough are released. With None, the clients' count
        applies again once no permit is held. `claims` shows who set the limit, and why.
        """
        await self._door.ask(routes.SET_LIMIT, messages.SetLimit(name, permits, who, why), key=token_hex(8))

    async def leader(self, name: str) -> messages.Claimant | None:
        """Return an election's leader, with its token and value, or None if there is none."""
        claims = await self.claims(name, "election")
        return claims.held[0] if claims.held else None

    def list_claims(self, prefix: str, kind: messages.Kind = "lock") -> AsyncIterator[messages.NamedClaims]:
        """Yield the holders and waiters of each claimed name under a prefix, in name order."""
        return paged(self._door, routes.LIST_CLAIMS, messages.ListClaims(prefix, kind))

    def watch(self, name: str, kind: messages.Watched = "config") -> AsyncGenerator[Change]:
        """Yield the current state, and then each change, of one name or of all under a prefix that ends in `/`.

        Once started, it waits out an outage of a remote service. If the reader falls so far behind that the service
        no longer retains the next change, it gets the current state and misses the changes in between.
        """
        return watch(self._door, name, kind)


class Counters:
    """The client API for shared counters. A counter that was never set is 0."""

    def __init__(self, door: EndpointCaller) -> None:
        self._door = door

    async def get(self, name: str) -> int:
        """Return a counter's value."""
        return (await self._door.ask(routes.GET_COUNTER, messages.GetCounter(name))).value

    async def add(self, name: str, amount: int = 1) -> int:
        """Add `amount` to a counter, and return its new value."""
        return (await self._door.ask(routes.ADD, messages.Add(name, amount), key=token_hex(8))).value

    async def set(self, name: str, value: int, *, expected: int | None = None) -> int:
        """Set a counter, and return its value. Raises Problem (`value_differs`) if it isn't `expected`."""
        return (
            await self._door.ask(routes.SET_COUNTER, messages.SetCounter(name, value, expected), key=token_hex(8))
        ).value

    def list(self, prefix: str) -> AsyncIterator[messages.NamedCounter]:
        """Yield the non-zero counters under a prefix, in name order."""
        return paged(self._door, routes.LIST_COUNTERS, messages.ListCounters(prefix))


class Config:
    """The client API for configuration keys, each with a value and a version."""

    def __init__(self, door: EndpointCaller) -> None:
        self._door = door

    async def get(self, name: str) -> messages.Key:
        """Return a key's value and version. The version is 0 if the key doesn't exist."""
        return await self._door.ask(routes.GET_KEY, messages.GetKey(name))

    async def set(self, name: str, value: str, *, version: int | None = None) -> int:
        """Set a key, and return its new version.

        Raises Problem (`version_differs`) if `version` is given and is not the key's current version.
        """
        return (await self._door.ask(routes.SET_KEY, messages.SetKey(name, value, version), key=token_hex(8))).version

    async def delete(self, name: str, *, version: int | None = None) -> int:
        """Delete a key, and return the version of the deletion."""
        return (await self._door.ask(routes.DELETE_KEY, messages.DeleteKey(name, version), key=token_hex(8))).version

    def list(self, prefix: str) -> AsyncIterator[messages.Key]:
        """Yield the keys under a prefix, in name order."""
        return paged(self._door, routes.LIST_KEYS, messages.ListKeys(prefix))
