"""Client-side watches, which yield the current state and then each change to it.

The service numbers its changes and retains a limited number of them. A watch that falls further behind starts again
from the current state. That never ends the watch or makes it report anything false, but it misses the changes in
between.

Promise:    once changes stop, the last state reported is the current state.
Checked by: tests/coordination/locks/test_watch.py
"""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from ropewalk.coordination.locks import messages
from ropewalk.coordination.locks.limits import PAGE_MAX
from ropewalk.coordination.locks.requests import Change, Following
from ropewalk.coordination.locks.routes import (
    CHANGES,
    GET_CLAIMS,
    GET_COUNTER,
    GET_KEY,
    LIST_CLAIMS,
    LIST_COUNTERS,
    LIST_KEYS,
)
from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.host.retry_loops import RetryLoop
from ropewalk.http.clients.client import WAIT_S, EndpointCaller
from ropewalk.http.endpoints import Endpoint
from ropewalk.http.problems import Problem

A = TypeVar("A")
B = TypeVar("B", bound=msgspec.Struct)


_AGAIN_S: Final = 1.0

_ENDINGS: Final[dict[messages.Watched, str]] = {
    "config": "deleted",
    "counter": "counted",
    "lock": "released",
    "semaphore": "released",
    "election": "vacant",
}
"""Maps each watched kind to the change that reports a removal. A removed counter is reported as 0."""


async def watch(door: EndpointCaller, name: str, kind: messages.Watched) -> AsyncGenerator[Change]:
    """Yield the current state, and then each change, of one name or of all under a prefix that ends in `/`."""
    known, begun = Known(kind), _Patient(door, name)
    asked: EndpointCaller = door
    while True:
        # The number comes first: what changes while the rest is read is then behind it.
        after = (await asked.ask(CHANGES, Following(name, kind))).next
        for change in known.all_of([each async for each in _present(asked, name, kind)]):
            yield change
        asked = begun
        async for change in _changes(asked, Following(name, kind, after, WAIT_S)):
            if known.takes(change):
                yield change


async def paged[L: messages.List, N: (messages.Key, messages.NamedClaims, messages.NamedCounter)](
    door: EndpointCaller, offer: Endpoint[L, list[N]], listing: L
) -> AsyncIterator[N]:
    """Yield every item of a paginated list."""
    listing = replace(listing, limit=PAGE_MAX)
    while page := await door.ask(offer, listing):
        for each in page:
            yield each
        listing = replace(listing, after=page[-1].name)


class Known:
    """The last change reported for each name, or each holder of a name, used to suppress duplicates."""

    def __init__(self, kind: messages.Watched) -> None:
        self._by_session = kind in ("lock", "semaphore")
        self._ending = _ENDINGS[kind]
        self._told: dict[tuple[str, str], Change] = {}

    def all_of(self, present: Sequence[Change]) -> Iterator[Change]:
        """Yield the changes from the watcher's last reported state to the current one, `present`.

        `present` wins even if the service has since lost changes that were already reported.
        """
        before, self._told = self._told, {self._key(change): change for change in present}
        for key, told in before.items():
            if key not in self._told:
                yield replace(told, number=0, what=self._ending, value="0" if told.what == "counted" else None)
        yield from (change for key, change in self._told.items() if _is_new(change, before.get(key)))

    def takes(self, change: Change) -> bool:
        """Record a change, and return True if it should be reported because it is neither stale nor a duplicate."""
        key = self._key(change)
        told = self._told.get(key)
        if told is not None and change.version < told.version:
            return False
        if change.value is None or (change.what, change.value) == ("counted", "0"):
            self._told.pop(key, None)
            return told is not None and told.value != change.value
        self._told[key] = change
        return _is_new(change, told)

    def _key(self, change: Change) -> tuple[str, str]:
        return change.name, change.session if self._by_session else ""


def _is_new(change: Change, told: Change | None) -> bool:
    return told is None or (told.version, told.value) != (change.version, change.value)


async def _present(door: EndpointCaller, name: str, kind: messages.Watched) -> AsyncIterator[Change]:
    """Yield the current state as a series of changes."""
    match kind:
        case "config" if name.endswith("/"):
            async for key in paged(door, LIST_KEYS, messages.ListKeys(name)):
                yield _set(key)
        case "config":
            key = await door.ask(GET_KEY, messages.GetKey(name))
            if key.version:
                yield _set(key)
        case "counter" if name.endswith("/"):
            async for counter in paged(door, LIST_COUNTERS, messages.ListCounters(name)):
                yield _counted(counter.name, counter.value)
        case "counter":
            yield _counted(name, (await door.ask(GET_COUNTER, messages.GetCounter(name))).value)
        case _ if name.endswith("/"):
            async for named in paged(door, LIST_CLAIMS, messages.ListClaims(name, kind)):
                for change in _held(named.name, kind, named.claims):
                    yield change
        case _:
            for change in _held(name, kind, await door.ask(GET_CLAIMS, messages.GetClaims(name, kind))):
                yield change


def _set(key: messages.Key) -> Change:
    return Change(0, "set", key.name, key.value, key.version, key.session)


def _counted(name: str, value: int) -> Change:
    return Change(0, "counted", name, str(value), 0, "")


def _held(name: str, kind: messages.Watched, claims: messages.Claims) -> Iterator[Change]:
    what = "elected" if kind == "election" else "held"
    return (Change(0, what, name, each.value, each.token, each.session) for each in claims.held)


async def _changes(door: EndpointCaller, following: Following) -> AsyncIterator[Change]:
    """Yield changes until the service no longer retains the next one."""
    while True:
        try:
            found = await door.ask(CHANGES, following)
        except Problem as problem:
            if problem.name == "changes_forgotten":
                return
            raise
        for change in found.changes:
            yield change
        following = replace(following, after=found.next)


class _Patient:
    """An endpoint caller that retries through an outage, if the service may come back."""

    def __init__(self, door: EndpointCaller, name: str) -> None:
        self.may_come_back = door.may_come_back
        self._door = door
        outages = (NotAccepted, OutcomeUnknown) if door.may_come_back else ()
        self._retries = RetryLoop(f"Watching {name}: ", pause_s=_AGAIN_S, on=outages)

    async def ask(self, offer: Endpoint[B, A], body: B, *, key: str = "") -> A:
        return await self._retries.run(lambda: self._door.ask(offer, body, key=key))
