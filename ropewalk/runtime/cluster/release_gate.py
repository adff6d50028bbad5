"""The gate that keeps the nodes of a cluster within one release of each other: see `ropewalk.core.release_skew`.

A node refuses to start beside one that is too old or too new. Releases up to 0.9 have no gate, and may still join
later. The others then drain such a node, and list it as needing attention.

Those releases don't report themselves either. But only 0.9 answers the topic `risks`, so a node is older if it keeps
describing itself while it leaves that topic unanswered.

Promise:    a node that is slow, dead or restarting is not taken for an old one.
Not given:  a refusal for a node that doesn't answer during the start. It is found once it answers.
Checked by: tests/runtime/test_release_gate.py, tests/storage/nats/test_updating.py
"""

import asyncio
import logging
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.release_skew import EARLY_RELEASE, UNREPORTED_RELEASE, is_too_old, skew_problem
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.runtime.cluster.balancer import BALANCE_S
from ropewalk.runtime.cluster.membership import Member, Membership
from ropewalk.runtime.cluster.rpc import GATHER_S, ClusterRpc, NodeRequest

LOG = logging.getLogger("ropewalk")

RISKS_TOPIC: Final = "risks"

_WAITS_S: Final = (0.5, 1.0, 2.0)
"""The wait for the topic in each round. A description must arrive in half of that time, and in every round."""


class _Answer(msgspec.Struct, frozen=True):
    nodes: Sequence[str]


class ReleaseGate:
    """One process's check of the other processes' releases."""

    def __init__(self, membership: Membership, rpc: ClusterRpc) -> None:
        self._membership = membership
        self._rpc = rpc

    async def check_start(self) -> None:
        """Raise Rejected if a running node's release is too far from this one's."""
        try:
            members = await self._describe_all(GATHER_S)
            early = await self._early_among(members)
        except NotAccepted:
            # The start itself waits for the engine, or fails.
            return
        for member in members:
            release = EARLY_RELEASE if member.name in early else member.release
            if problem := self._problem(member, release):
                raise Rejected(f"This node can't join its cluster. {problem}")

    async def run(self) -> None:
        """Find and drain the nodes that are too old, until cancelled."""
        while True:
            await asyncio.sleep(BALANCE_S)
            with suppress(RopewalkError):
                self._membership.early = await self._early_among(self._membership.responsive)
                await self._drain_too_old()

    def findings(self) -> Iterator[Finding]:
        """Yield each node whose release is too far from this one's."""
        for member in self._membership.responsive:
            if problem := self._problem(member, member.release):
                yield Finding.from_text("release", member.node or member.name, problem)

    def _problem(self, member: Member, release: str) -> str:
        return skew_problem(release, member.node or member.name, self._rpc.node_name)

    async def _drain_too_old(self) -> None:
        active = [each for each in self._membership.responsive if not each.drained]
        old = [each for each in active if each.name in self._membership.early or is_too_old(each.release)]
        # Among a majority of old nodes this one is the stray. If it led, they could never read the logs again.
        for member in old if 2 * len(old) <= len(active) else ():
            LOG.error("%s is drained, because its release of Ropewalk is too old. Upgrade it.", member.name)
            await self._rpc.request(member.name, NodeRequest(drain=True))

    async def _early_among(self, members: Iterable[Member]) -> set[str]:
        """Return the names of the processes that prove to be older than 0.9."""
        suspects = _without_release(members)
        for wait_s in _WAITS_S:
            if not suspects:
                break
            answers, described = await asyncio.gather(
                self._rpc.notes(RISKS_TOPIC, b"", wait_s=wait_s), self._describe_all(wait_s / 2)
            )
            answered = {node for each in answers for node in msgspec.msgpack.decode(each, type=_Answer).nodes}
            suspects &= _without_release(each for each in described if (each.node or each.name) not in answered)
        return suspects

    async def _describe_all(self, wait_s: float) -> list[Member]:
        return [msgspec.json.decode(each, type=Member) for each in await self._rpc.descriptions(wait_s=wait_s)]


def _without_release(members: Iterable[Member]) -> set[str]:
    return {each.name for each in members if each.release in (UNREPORTED_RELEASE, EARLY_RELEASE)}
