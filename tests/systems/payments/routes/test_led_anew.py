"""Who waits for other shards gets the answer, though another leader gives it: a shard's disk fails, and is mended."""

from collections.abc import Sequence

import pytest

from ropewalk import open_node
from ropewalk.core.chain import Position
from ropewalk.core.machine import NO_ID
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.storage.ports.engine import Storage
from ropewalk.storage.ports.log import LogRecord
from ropewalk.systems.payments.ledger.commands import Operation, encode
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER, rows_of
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.routes.cross_shard import create, waits
from ropewalk.systems.payments.service import payments_with
from ropewalk.testing.virtual_time import run_virtual
from tests.systems.payments.shards.town import Row, account, transfer

SHARDS = 2
A, B = account(1, 0, shards=SHARDS), account(1, 1, shards=SHARDS)


class FailingLog(MemoryLog):
    """Fails once when the record `fails_at` was written: then it can't be read, and whoever leads stops."""

    def __init__(self) -> None:
        super().__init__()
        self.fails_at = 0
        self._can_be_read = True

    async def append(self, payload: bytes) -> Position:
        position = await super().append(payload)
        if position != self.fails_at:
            return position
        self._can_be_read = False
        # The same again, as after an outcome that was unknown: a leader reads what came before its last attempt.
        return await super().append(payload)

    async def read(self, *, after: Position, limit: int) -> Sequence[LogRecord]:
        if not self._can_be_read:
            self._can_be_read = True
            raise OSError("the disk is away")
        return await super().read(after=after, limit=limit)


class FailingEngine(MemoryEngine):
    def __init__(self) -> None:
        super().__init__()
        self.logs = [FailingLog() for _ in range(SHARDS)]

    async def open(self, service: str, partition: int) -> Storage:
        storage = await super().open(service, partition)
        return storage._replace(log=self.logs[partition]) if service == "payments" else storage


async def made(service: ServiceHandle, asked: Operation, *rows: Row) -> list[int]:
    kind = ACCOUNT if asked is Operation.CREATE_ACCOUNTS else TRANSFER
    results, _ = await create(service, encode(asked, rows_of(kind, rows)), waits(NO_ID, deadline_s=10))
    return results["status"].tolist()


def test_a_transfer_is_answered_though_the_payers_shard_is_led_anew_before_it_is_decided(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        engine = FailingEngine()
        async with open_node(payments_with(shards=SHARDS), engine, check=False) as node:
            await made(node, Operation.CREATE_ACCOUNTS, *({"id": each, "ledger": 1, "code": 1} for each in (A, B)))
            log, _ = engine.logs
            # The next record holds the money, and the one behind it has the vote.
            log.fails_at = await log.last() + 2
            assert await made(node, Operation.CREATE_TRANSFERS, transfer(1, A, B, 10)) == [TransferStatus.EXISTS]
            assert "payments/0 has started again" in caplog.messages

    run_virtual(main())
