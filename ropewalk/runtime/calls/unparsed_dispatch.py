"""Dispatches of calls that another process leads, and that this one has not parsed.

    the calls' texts ──► one RPC for each partition ──► its leader parses and runs them ──► outcomes
                                                        ├─ one is invalid or misrouted: all are `Returned`
                                                        └─ lost, rerouted or unfinished: the call is parsed here after
                                                           all, and continues as in any dispatch

Promise:    those of `runtime.calls.dispatch` and `runtime.calls.read_dispatch`. A returned call has had no effect.
Checked by: tests/http/test_unparsed_requests.py
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import copy_context
from functools import partial
from typing import Any, TypeVar

import msgspec

from ropewalk.core.callers import Caller
from ropewalk.errors import OutcomeUnknown
from ropewalk.net.request_batcher import BATCH_BYTES_MAX, BATCH_REQUESTS_MAX
from ropewalk.runtime.calls.dispatch import Dispatch
from ropewalk.runtime.calls.leader_protocol import UnparsedCall
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.calls.read_dispatch import ReadDispatch
from ropewalk.runtime.calls.remote_partition import RemotePartition
from ropewalk.runtime.service.handles import PartitionHandle, ReadAnswer, ReadOutcome

T = TypeVar("T")


class ParsedOnDemand(Sequence[T]):
    """The requests or queries of a dispatch. `parse` gets a call's number, and must give the leader's result."""

    def __init__(self, parse: Callable[[int], T], length: int) -> None:
        self._parse, self._length = parse, length

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, number: Any) -> Any:
        try:
            return self._parse(number)
        except Exception as error:
            # A leader that answers returns such a call.
            raise OutcomeUnknown("The leader has not answered, and the request is invalid.") from error


class UnparsedDispatch(Dispatch, msgspec.Struct, kw_only=True):
    """Commands of one `caller`, for partitions whose `leaders` take them unparsed."""

    calls: Sequence[UnparsedCall]
    caller: Caller | None
    leaders: dict[PartitionHandle, RemotePartition]

    def _submit_together(self, partition: PartitionHandle, numbers: Sequence[int]) -> bool:
        # A connection's own context is that of the task that opened it.
        run_here: Callable[..., None] = copy_context().run
        on_outcomes = partial(run_here, self._receive, partition)
        self._forwarded.update(dict.fromkeys(numbers, partition))
        self.remote_leaders += 1
        for part in _parts_of(numbers, self.calls):
            self.leaders[partition].send_unparsed(
                self.calls,
                self.requests,
                part,
                self.caller,
                self.deadline_s,
                self.priority,
                on_outcomes,
                self._start_rpc,
            )
        return True


class UnparsedReadDispatch(ReadDispatch, msgspec.Struct, kw_only=True):
    """Strong queries of one `caller`, for partitions whose `leaders` take them unparsed.

    A query that its leader can't answer at once runs on this process's replica, if there is one: it may be a long
    report. `on_unfinished` then gets its number.
    """

    calls: Sequence[UnparsedCall]
    caller: Caller | None
    callers: int
    leaders: dict[PartitionHandle, RemotePartition]
    on_unfinished: Callable[[int], None]

    def _submit_together(self, partition: PartitionHandle, numbers: Sequence[int]) -> None:
        run_here: Callable[..., None] = copy_context().run
        for part in _parts_of(numbers, self.calls):
            # It stands for a task, so that `cancel` finds the queries.
            pending = self._tasks[part[0]] = asyncio.get_running_loop().create_future()
            pending.add_done_callback(partial(self._report_if_cancelled, partition, part))
            on_outcomes = partial(run_here, self._receive, partition, part, pending)
            self.leaders[partition].read_unparsed(
                self.calls,
                self.queries,
                part,
                self.caller,
                self.callers,
                self.deadline_s,
                on_outcomes,
                self.start_task,
            )

    def _receive(
        self,
        partition: PartitionHandle,
        numbers: Sequence[int],
        pending: "asyncio.Future[None]",
        outcomes: list[ReadOutcome],
    ) -> None:
        if pending.cancelled():
            return
        if any(map(callable, outcomes)) and replica_of(partition) is not None:
            for index, number in enumerate(numbers):
                if callable(outcomes[index]):
                    outcomes[index] = partial(self._read_here, partition, number)
                    self.on_unfinished(number)
        self._report(partition, numbers, outcomes)

    def _read_here(self, partition: PartitionHandle, number: int, left_s: float) -> Awaitable[ReadAnswer]:
        return partition.read(self.queries[number], level=self.level, deadline_s=left_s)


def _parts_of(numbers: Sequence[int], calls: Sequence[UnparsedCall]) -> list[Sequence[int]]:
    """Divide the numbers of calls among as many RPCs as their count and size need."""
    size = sum([len(calls[number][1]) for number in numbers])
    if len(numbers) == 1 or (len(numbers) <= BATCH_REQUESTS_MAX and size <= BATCH_BYTES_MAX):
        return [numbers]
    half = len(numbers) // 2
    return _parts_of(numbers[:half], calls) + _parts_of(numbers[half:], calls)
