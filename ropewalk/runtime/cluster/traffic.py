"""The gate that an app's forwarded calls pass while its releases overlap.

It stamps the calls of processes without a replica, so that the leader converts them. With `lead_on_traffic`:

    this node's release       a command                           a query
    may take the lead         waits until it leads                goes to the old leader, else as a command
    stays behind              goes to the old leader, else waits  the same
    has lost the lead         is counted, and goes to the leader  goes to the leader

Every entrance reaches a leader in another process through a `RemotePartition`, which has this gate only then.

Promise:    a call is sent twice only if the old code has declined it, and so has changed nothing.
Checked by: tests/app/state_machine/deploys/test_lead_on_traffic.py
"""

import asyncio
from collections.abc import Sequence

from msgspec.structs import replace

from ropewalk.core.machine import Request
from ropewalk.net.resilience.admission import Priority
from ropewalk.runtime.calls.placed_partition import PlacedPartition
from ropewalk.runtime.cluster.deploy_rules import IS_BACKGROUND, ForwardedCall, Forwarding
from ropewalk.runtime.cluster.promotion import Promotion
from ropewalk.runtime.service.handles import Answers, ReadAnswer
from ropewalk.storage.ports.read_levels import STRONG, ReadLevel


class TrafficGate:
    """The `ForwardingGate` of one partition."""

    def __init__(self, partition: PlacedPartition, forwarding: Forwarding, promotion: Promotion | None) -> None:
        self._partition = partition
        self._forwarding = forwarding
        self._promotion = promotion
        self._now_s = asyncio.get_running_loop().time

    async def submit(self, requests: Sequence[Request], *, deadline_s: float, priority: Priority) -> Answers:
        """Have the right release write requests into one record."""
        ends_s = self._now_s() + deadline_s
        forwarding = self._forwarding
        if self._promotion is not None:
            self._promotion.note_requests(requests)
        calls = {at: call for at, each in enumerate(requests) if (call := forwarding.command(each.command))}
        if calls and (promotion := await self._waiting_promotion(ends_s)):
            if forwarding.stays_behind:
                answers = await self._submit_to_old_code(requests, calls, ends_s, priority)
                if answers is not None:
                    return answers
            await promotion.claim(ends_s)
        return await self._forward(requests, {at: each.stamped for at, each in calls.items()}, ends_s, priority)

    async def read(self, query: bytes, *, level: ReadLevel, deadline_s: float) -> ReadAnswer:
        """Have the leader answer a query, and take the lead if its code can't."""
        ends_s = self._now_s() + deadline_s
        remote = self._partition.remote
        call = self._forwarding.query(query)
        if call is not None and (promotion := await self._waiting_promotion(ends_s)):
            if (adapted := call.for_old_code()) is not None:
                read = await remote.read(adapted, level=level, deadline_s=self._left_s(ends_s), is_gated=False)
                if (answer := call.from_old_code(read.answer)) is not None:
                    return ReadAnswer(answer, read.position)
            await promotion.claim(ends_s)
            # A deposed leader that doesn't know it yet would answer a stale read.
            level = STRONG
        query = query if call is None else call.stamped
        if self._partition.leads:
            return await self._partition.read(query, level=level, deadline_s=self._left_s(ends_s))
        return await remote.read(query, level=level, deadline_s=self._left_s(ends_s), is_gated=False)

    async def _waiting_promotion(self, ends_s: float) -> Promotion | None:
        """Return the promotion, if the present call may start it."""
        if self._promotion is None or IS_BACKGROUND.get() or not await self._promotion.may_claim(ends_s):
            return None
        return self._promotion

    async def _submit_to_old_code(
        self, requests: Sequence[Request], calls: dict[int, ForwardedCall], ends_s: float, priority: Priority
    ) -> Answers | None:
        """Return the old release's answers, or None if it can't run the requests."""
        # If it declined only some commands of a batch, the others would overtake those.
        is_batch = len(requests) > 1
        adapted = {at: command for at, each in calls.items() if (command := each.for_old_code(must_fit=is_batch))}
        if len(adapted) < len(calls):
            return None
        answers = await self._forward(requests, adapted, ends_s, priority)
        replies = [*answers.replies]
        declined = 0
        for at, call in calls.items():
            if reply := replies[at]:
                converted = call.from_old_code(reply)
                declined += converted is None
                replies[at] = converted or reply
        return None if declined == len(requests) else Answers(replies, answers.position)

    async def _forward(
        self, requests: Sequence[Request], commands: dict[int, bytes], ends_s: float, priority: Priority
    ) -> Answers:
        requests = [replace(each, command=commands.get(at, each.command)) for at, each in enumerate(requests)]
        left_s = self._left_s(ends_s)
        if self._partition.leads:
            return await self._partition.submit(requests, deadline_s=left_s, priority=priority)
        return await self._partition.remote.submit(requests, deadline_s=left_s, priority=priority, is_gated=False)

    def _left_s(self, ends_s: float) -> float:
        return max(0.0, ends_s - self._now_s())
