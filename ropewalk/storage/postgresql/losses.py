"""Notices that PostgreSQL has lost records which this process knew of, as in a failover to a standby that lagged.

A log notices when it is used. An idle one might not for long, so all are checked whenever the session reconnects.

Checked by: tests/storage/postgresql/test_lost_writes.py
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from ropewalk.errors import Damaged, RopewalkError


class LossWatch:
    """The losses of one engine's logs."""

    def __init__(self) -> None:
        self.checks: dict[str, Callable[[], Awaitable[None]]] = {}
        """For each log that was opened, by name, a function that calls `note` if the log ends too early."""
        self.is_check_due = asyncio.Event()
        self._evidence: dict[str, str] = {}

    def note(self, log: str, evidence: str) -> None:
        """Take note of a log's loss. `evidence` is a sentence with the positions, and the first one counts."""
        self._evidence.setdefault(log, evidence)
        self.is_check_due.set()

    async def are_logs_whole(self) -> bool:
        """Return True if this process has opened logs, and none has lost a record. Raises Damaged at a new loss."""
        for check in list(self.checks.values()):
            await check()
        return bool(self.checks) and not self._evidence

    async def wait(self) -> list[str]:
        """Wait until a log has lost records, and return the evidence for each that has."""
        while not self._evidence:
            await self.is_check_due.wait()
            self.is_check_due.clear()
            # After a further outage, the next session starts another check.
            with suppress(RopewalkError):
                for check in list(self.checks.values()):
                    with suppress(Damaged):
                        await check()
        return list(self._evidence.values())
