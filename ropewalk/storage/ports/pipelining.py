"""The port of a log that takes a record before the earlier ones are acknowledged.

Promise:    that of `ropewalk.storage.ports.log`, for each record.
Not given:  that records keep their order, or that one is stored only if the earlier ones are: see `core.chain`.
Checked by: tests/runtime/partition/test_pipeline.py, tests/storage/test_pipelining.py
"""

import asyncio
from typing import Protocol, runtime_checkable

from ropewalk.core.chain import Position


@runtime_checkable
class PipelinedLog(Protocol):
    """A log whose appends can overlap, so that each takes only one round trip."""

    def can_append_ahead(self, after: Position) -> bool:
        """Return True if a record can be sent now, behind the append in flight that should get position `after`."""
        ...

    async def append_ahead(self, payload: bytes, *, after: Position, turn: asyncio.Event) -> Position:
        """Append a record as `Log.append` does. `turn` is set once the record before has position `after`."""
        ...
