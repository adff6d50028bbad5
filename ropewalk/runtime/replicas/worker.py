"""A worker: one of the processes of a node that was started with `--workers`.

    node        bank/0  bank/1  bank/2  bank/3  bank-sagas/0
    worker 0      ●               ●
    worker 1              ●               ●         ●

Each partition of the node belongs to one worker, and the others forward their calls. No stored data names a worker,
so their number can change between starts. `ropewalk.cli.launch.workers` starts them.

Checked by: tests/runtime/replicas/test_workers.py, tests/cli/test_workers.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from enum import Enum, auto
from typing import Final

from ropewalk.errors import NotAccepted, OutcomeUnknown
from ropewalk.net.rpc import Handler, RpcTransport
from ropewalk.runtime.service.extensions import SHARDED_WITH
from ropewalk.runtime.service.service import Service

_REPORT_S: Final = 2.0
"""How long another worker may take to report, before it counts as down."""


class Stage(Enum):
    """A point of the start or the shutdown, at which the workers wait for each other."""

    RECOVERED = auto()
    """The partitions accept calls."""
    GUARDED = auto()
    """So does the key store, under access control."""
    PREPARED = auto()
    """Everything runs but the HTTP server."""
    ANSWERED = auto()
    """The HTTP server has answered its last request."""
    IDLE = auto()
    """The jobs have ended."""


class Worker:
    """This process's place among the `count` workers of its node, numbered from 0.

    `rpc` reaches the other workers, and `barrier` returns when all have reached a stage. `homes` has each service's
    `Node.homes`.
    """

    def __init__(
        self,
        number: int,
        count: int,
        services: Sequence[Service],
        *,
        rpc: RpcTransport,
        barrier: Callable[[Stage], Awaitable[None]],
        homes: Mapping[str, int],
        logs: Mapping[str, int] = {},
        is_secured: bool = False,
    ) -> None:
        self.number, self.count = number, count
        self.rpc, self.barrier, self.homes = rpc, barrier, homes
        self.is_secured = is_secured
        """Whether the node's data is marked as secured, which the supervisor has read."""
        self.logs = logs
        """Each service's number of logs when the node started, with those of online splits."""
        self._offsets: dict[str, int] = {}
        self._companion_sizes: dict[str, int] = {}
        self._sharded_with = {each.name: SHARDED_WITH.of(each) for own in services for each in own.together()}
        total = self._lowest = 0
        for service in services:
            self._offsets[service.name], total = total, total + service.partitions
        for each in (each for service in services for each in service.together()):
            if each.name not in self._offsets:
                self._offsets[each.name] = self._lowest = self._lowest - each.partitions
                self._companion_sizes[each.name] = each.partitions

    def owns(self, service: str, partition: int) -> bool:
        """Return True if a partition belongs to this worker. System services get the last.

        Services' partitions are dealt from the first worker up, and companions' from the last down. So a split of
        an app or of its job queues reaches the idle workers first. A journal's shard is with its app's partition.
        """
        if partition and (app := self._sharded_with.get(service)):
            return self.owns(app, partition - 1)
        added = partition - self._companion_sizes.get(service, partition + 1)
        place = self._offsets.get(service, -1) + partition if added < 0 else self._lowest - 1 - added
        return place % self.count == self.number

    def member_name(self, node: str) -> str:
        """Return this worker's name as a cluster member. The first has the node's, which has no underscore."""
        return f"{node}_{self.number}" if self.number else node

    def reporting(self, topic: str, report: Handler) -> AbstractAsyncContextManager[None]:
        """Answer the requests of `reports` until the block ends."""
        return self.rpc.answering(f"worker/{self.number}/{topic}", report)

    async def reports(self, topic: str) -> Sequence[bytes | None]:
        """Return every worker's report on a topic, by number, with None for a worker that doesn't answer."""
        return await asyncio.gather(*[self.report(number, topic) for number in range(self.count)])

    async def report(self, number: int, topic: str) -> bytes | None:
        """Return one worker's report on a topic, or None if it doesn't answer."""
        with suppress(NotAccepted, OutcomeUnknown):
            return await self.rpc.ask(f"worker/{number}/{topic}", b"", deadline_s=_REPORT_S)
        return None
