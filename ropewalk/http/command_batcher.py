"""Batches the commands that arrive in one turn of the event loop, and submits them to a partition together.

    batcher = CommandBatcher(service, 0, read=decode_reply, tasks=tasks, deadline_s=2.0, call_max=256)
    batcher.ask(command, answered)              from hundreds of connections, thousands of times a second

So hundreds of connections cost a partition as little as one, and a command needs no task of its own.

Checked by: tests/systems/payments/cards/test_server.py
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from ropewalk.core.callers import Caller
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected
from ropewalk.net.request_batcher import Batcher
from ropewalk.runtime.service.handles import Answers, ServiceHandle
lazy from ropewalk.runtime.calls.pipeline import request_for

CommandFailure = NotAccepted | OutcomeUnknown | Rejected


class CommandBatcher[R]:
    """A batcher for one partition. `tasks` must outlive it, and `call_max` commands must fit one record.

    If the machine deduplicates all its commands, set `retries_max`. A batch whose outcome is unknown, as after a
    failover, is then submitted again so many times within the deadline.
    """

    def __init__(
        self,
        service: ServiceHandle,
        partition: int,
        *,
        read: Callable[[bytes], R | CommandFailure],
        tasks: asyncio.TaskGroup,
        deadline_s: float,
        call_max: int,
        retries_max: int = 0,
    ) -> None:
        self._service = service
        self._partition = partition
        self._read = read
        self._deadline_s = deadline_s
        self._retries_max = retries_max
        self._loop = asyncio.get_running_loop()
        self._batcher = Batcher(self._submit, start=tasks.create_task, size_max=call_max)

    def ask(
        self, command: bytes, answered: Callable[[R | CommandFailure], None], caller: Caller | None = None
    ) -> None:
        """Queue a command. `answered` is called once, with the reply as decoded by `read`, or with an error."""
        self._batcher.add((request_for(NO_ID, command, caller), answered))

    async def _submit(self, asked: list[tuple[Request, Callable[[R | CommandFailure], None]]]) -> None:
        requests = [request for request, _ in asked]
        try:
            answers = await self._submit_with_retries(requests)
        except (NotAccepted, OutcomeUnknown, Rejected) as error:
            for _, answered in asked:
                answered(error)
            return
        for (_, answered), reply in zip(asked, answers.replies, strict=True):
            answered(self._read(reply or b""))

    async def _submit_with_retries(self, requests: list[Request]) -> Answers:
        ends_s = self._loop.time() + self._deadline_s
        try:
            return await self._service.submit(requests, partition=self._partition, deadline_s=self._deadline_s)
        except OutcomeUnknown:
            for _ in range(self._retries_max):
                left_s = ends_s - self._loop.time()
                if left_s > 0:
                    # A refusal of the retry says nothing about the first attempt.
                    with suppress(NotAccepted, OutcomeUnknown, Rejected):
                        return await self._service.submit(requests, partition=self._partition, deadline_s=left_s)
            raise
