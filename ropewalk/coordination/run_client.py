"""The client code that sagas and workflows share: sending commands to a run, and waiting for its end.

Checked by: tests/coordination/sagas/test_service.py, tests/coordination/workflows/test_client.py
"""

import asyncio
from collections.abc import Collection
from contextlib import AbstractAsyncContextManager
from typing import Any, cast

import msgspec

from ropewalk.errors import NotAccepted
from ropewalk.http.companions import call_companion, companion_of, not_refused
from ropewalk.http.endpoints import CallOptions
from ropewalk.runtime.service.handles import EventWatch, ServiceHandle


class RunClient[S](msgspec.Struct, frozen=True, kw_only=True):
    """A client for saga runs or workflow runs.

    The runs are stored in the companion service with `suffix`, which the function `made_by` adds. A wait ends in the
    states `ended`, each announced by an event of the same name that carries a `summary`. Refusals with a reason in
    `conflicts` map to HTTP 409.
    """

    noun: str
    suffix: str
    made_by: str
    summary: type[S]
    ended: Collection[str]
    conflicts: Collection[str]

    def companion(self, node: ServiceHandle) -> ServiceHandle:
        """Return the companion that has the runs. Raises Rejected if the service has none."""
        return companion_of(node, self.suffix, made_by=self.made_by)

    async def call(self, node: ServiceHandle, command: msgspec.Struct, caller: CallOptions) -> S:
        """Apply a command, and return its run's summary. Raises as `not_refused` does."""
        reply = await call_companion(self.companion(node), command, caller)
        return cast(S, not_refused(reply, caller.request_id, conflicts=self.conflicts))

    def watch(self, node: ServiceHandle, id_: str) -> AbstractAsyncContextManager[EventWatch]:
        """Subscribe to a run's events. Do this before reading its summary, so that its end can't be missed."""
        return self.companion(node).at(id_).subscribe(id_)

    async def wait(self, watch: EventWatch, id_: str, summary: Any = None, *, deadline_s: float) -> S:
        """Return `summary` if its run has ended, else wait for that event. Raises NotAccepted on a timeout."""
        if summary is not None and summary.state in self.ended:
            return cast(S, summary)
        try:
            async with asyncio.timeout(deadline_s):
                while True:
                    event = (await watch.event(deadline_s=deadline_s)).event
                    if event.kind in self.ended:
                        return msgspec.msgpack.decode(event.data, type=self.summary)
        except TimeoutError:
            raise NotAccepted(f"{self.noun} {id_} has not ended within {deadline_s} s. Wait again.") from None
