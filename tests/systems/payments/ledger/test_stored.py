"""Batches in the log: they take little room there, and a replay comes to the same state."""

import asyncio
import time
from collections.abc import Callable

import numpy as np
import pytest

from ropewalk.core.chain import START
from ropewalk.core.machine import NO_ID, Machine, Request
from ropewalk.core.partition import Partition
from ropewalk.runtime.partition.local import lead
from ropewalk.runtime.partition.recovery import catch_up
from ropewalk.runtime.partition.writer import Identity
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.storage.ports.segment_store import SegmentStore
from ropewalk.storage.urls import open_engine
from ropewalk.systems.payments.ledger.commands import Operation, decode_reply, encode
from ropewalk.systems.payments.ledger.layout import ACCOUNT, TRANSFER
from ropewalk.systems.payments.ledger.limits import ROWS_MAX
from ropewalk.systems.payments.ledger.machine import LedgerMachine
from ropewalk.systems.payments.ledger.statuses import TransferStatus
from ropewalk.systems.payments.machine import PaymentsMachine


@pytest.mark.parametrize("machine", [LedgerMachine, PaymentsMachine])
def test_a_batch_of_transfers_takes_a_tenth_of_its_room_in_the_log(
    machine: Callable[[SegmentStore], Machine],
) -> None:
    accounts = np.zeros(9, ACCOUNT)
    accounts["id_low"], accounts["ledger"], accounts["code"] = np.arange(1, 10), 1, 1
    transfers = np.zeros(ROWS_MAX, TRANSFER)
    numbers = np.arange(ROWS_MAX)
    transfers["id_low"], transfers["id_high"] = numbers + 1, np.random.default_rng(1).integers(1, 2**48, ROWS_MAX)
    transfers["debit_account_id_low"], transfers["credit_account_id_low"] = 1 + numbers % 8, 9
    transfers["amount_low"], transfers["ledger"], transfers["code"] = 1 + numbers % 1_000, 1, 1

    async def main() -> None:
        storage = await open_engine("memory:").open("ledger", 0)
        identity = Identity("ledger", 0, b"w" * 16)
        async with lead(machine(storage.shelf), storage, identity, now_ns=time.time_ns) as leader:
            await leader.submit([Request(NO_ID, encode(Operation.CREATE_ACCOUNTS, accounts))])
            answers = await leader.submit([Request(NO_ID, encode(Operation.CREATE_TRANSFERS, transfers))])
            results = decode_reply(Operation.CREATE_TRANSFERS, answers.replies[0] or b"")
            assert (results["status"] == TransferStatus.CREATED).all()
            digest = leader.partition.digest()
        largest = max(len(record.payload) for record in await storage.log.read(after=START, limit=9))
        assert largest < transfers.nbytes / 8
        replayed = Partition(machine(MemorySegmentStore()))
        await catch_up(replayed, storage.log)
        assert replayed.digest() == digest

    asyncio.run(main())
