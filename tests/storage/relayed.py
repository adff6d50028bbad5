"""An engine whose logs are each made of two logs of another engine."""

from contextlib import suppress
from typing import Any

from ropewalk.core.chain import Position
from ropewalk.errors import NotAccepted
from ropewalk.storage.failover.failover_log import FailoverLog
from ropewalk.storage.ports.engine import Engine, Storage
from tests.support.waiting import Wait


class RelayedEngine:
    """The engine of one process. The second log is that of a service of its own."""

    def __init__(self, engine: Engine, **options: Any) -> None:
        self._engine = engine
        self._options = options

    async def open(self, service: str, partition: int) -> Storage:
        storage = await self._engine.open(service, partition)
        other = await self._engine.open(f"{service}-other", partition)
        return insisting(storage._replace(log=FailoverLog((storage.log, other.log), **self._options)))

    async def close(self) -> None:
        await self._engine.close()


def insisting(storage: Storage) -> Storage:
    """Have a log append again if nothing was appended: another process was faster, or a server too slow."""
    log: Any = storage.log
    append = log.append

    async def again(payload: bytes) -> Position:
        wait = Wait()
        while True:
            with suppress(NotAccepted):
                position: Position = await append(payload)
                return position
            await wait.pause()

    log.append = again
    return storage
