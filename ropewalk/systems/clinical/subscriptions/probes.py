"""Probes: later records that are sent ahead of a refused one, to learn whether the endpoint accepts any.

A 403 may mean that one patient's consent forbids an update, or that the subscription's credential has expired. In the
first case later notifications must go ahead. In the second they must wait, so that no version is lost. Only another
record can tell the two apart.

Promise:    a probe is the earliest waiting version of its record, so each record's versions stay in order.
Checked by: tests/systems/clinical/subscriptions/test_refusals.py
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from enum import Enum, auto
from typing import Final, NamedTuple

from ropewalk.runtime import ServiceHandle
from ropewalk.systems.clinical.machine.versions import ResourceVersion
from ropewalk.systems.clinical.subscriptions.backlog import WAIT_S, FeedPosition, KeyedVersions, next_steps

_PROBED_MAX: Final = 10_000
"""The most records that are remembered while the endpoint refuses all of them. Later ones are not tried."""


class Delivery(Enum):
    """The outcome of one attempt at a notification."""

    ACCEPTED = auto()
    WITHHELD = auto()
    """Nothing was sent, because the version was erased, or the owner may not see it."""
    REFUSED = auto()
    """The endpoint has answered with a status that may concern only this record."""
    FAILED = auto()


class Probe(NamedTuple):
    """A version to send ahead. `after` is the number of its event, or None in a gap of the feed."""

    key: str
    stamp: ResourceVersion
    after: int | None


class Prober:
    """The search for a record that the endpoint accepts, while it refuses the one at `refused_key`.

    `matching` yields the versions that the subscription wants. `send` attempts one of them.
    """

    def __init__(
        self,
        node: ServiceHandle,
        type_: str,
        position: FeedPosition,
        refused_key: str,
        *,
        matching: Callable[[KeyedVersions], AsyncIterator[tuple[str, ResourceVersion]]],
        send: Callable[[str, ResourceVersion], Awaitable[Delivery]],
    ) -> None:
        self._node = node
        self._type = type_
        self._position = position
        self._matching = matching
        self._send = send
        self._keys = {refused_key}
        """The records whose earliest waiting version has been tried."""
        self._refused: deque[Probe] = deque()
        """The probes that weren't accepted. They take turns, since the endpoint may have recovered."""

    async def run(self, for_s: float) -> Probe | None:
        """Repeat one earlier probe, and then try each new record as it arrives. Return the first that is accepted."""
        now_s = asyncio.get_running_loop().time
        until_s = now_s() + for_s
        async with aclosing(self._probes(until_s)) as probes:
            async for probe in probes:
                delivery = await self._send(probe.key, probe.stamp)
                if delivery is Delivery.ACCEPTED:
                    return probe
                if delivery is Delivery.FAILED:
                    break
        await asyncio.sleep(until_s - now_s())
        return None

    async def _probes(self, until_s: float) -> AsyncGenerator[Probe]:
        now_s = asyncio.get_running_loop().time
        if self._refused:
            self._refused.rotate(-1)
            yield self._refused[-1]
        while now_s() < until_s:
            wait_s = min(WAIT_S, max(0.0, until_s - now_s()))
            async for step in next_steps(self._node, self._type, self._position, wait_s=wait_s):
                untried = [(key, stamp) for key, stamp in step.versions if key not in self._keys]
                async for key, stamp in self._matching(untried):
                    if len(self._refused) >= _PROBED_MAX:
                        return
                    if key not in self._keys:
                        is_in_gap = step.position is self._position
                        self._keys.add(key)
                        self._refused.append(Probe(key, stamp, None if is_in_gap else step.position.after))
                        yield self._refused[-1]
                self._position = step.position
