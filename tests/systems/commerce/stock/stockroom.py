"""A machine of stock by itself, with a clock that stands still until somebody turns it."""

from typing import Any

import msgspec

from ropewalk.core.chain import Position
from ropewalk.core.codec import encode_value
from ropewalk.core.keyed import KeyedMachine
from ropewalk.core.machine import NO_ID, Batch, Request, Restore
from ropewalk.core.partitioning import PartitionId
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.commerce.stock.messages import RULES, Answer, Query
from ropewalk.systems.commerce.stock.service import stock_of

S = 10**9


class Stockroom:
    """Tells the machine commands, and checks its books after each record."""

    def __init__(self) -> None:
        self.machine: Any = stock_of().machine(MemorySegmentStore(), PartitionId("stock"))
        assert isinstance(self.machine, KeyedMachine)
        self.version = RULES
        self.restores: list[Restore] = []
        self.now_s = 0
        self.position = 0

    def tell(self, *commands: msgspec.Struct) -> Any:
        """Apply commands in one record; return the reply to the last one."""
        self.position += 1
        requests = [Request(NO_ID, encode_value(command)) for command in commands]
        batch = Batch(Position(self.position), self.now_s * S, requests, version=self.version, restores=self.restores)
        outcome = self.machine.apply(batch)
        assert outcome.failures == []
        self.machine.check()
        return msgspec.msgpack.decode(outcome.replies[-1], type=Answer) if commands else None

    def ask(self, query: Query) -> Any:
        """Return the answer to a query; None if nothing is found."""
        return msgspec.msgpack.decode(self.machine.read(encode_value(query)), type=Answer | None)

    def wait(self, seconds: int) -> None:
        """Let time pass, and fire what is due."""
        self.now_s += seconds
        self.tell()
