"""The gate that keeps the nodes of a cluster within one release of each other: see `ropewalk.core.release_skew`.

A node refuses to start beside one that is too old or too new. Releases up to 0.9 have no gate, and may still join
later. The others then drain such a node, and list it as needing attention.

Not given:  a refusal for a node that doesn't answer during the start. It is found once it answers.
Checked by: tests/runtime/cluster/test_release_gate.py, tests/storage/nats/test_updating.py
"""

import asyncio
import logging
from collections.abc import Iterator
from contextlib import suppress

import msgspec

from ropewalk.core.attention import Finding
from ropewalk.core.release_skew import is_too_old, skew_problem
from ropewalk.errors import NotAccepted, Rejected, RopewalkError
from ropewalk.runtime.cluster.balancer import BALANCE_S
from ropewalk.runtime.cluster.membership import Member, Membership
from ropewalk.runtime.cluster.rpc import GATHER_S, ClusterRpc, NodeRequest

LOG = logging.getLogger("ropewalk")


class ReleaseGate:
    """One process's check of the other processes' releases."""

    def __init__(self, membership: Membership, rpc: ClusterRpc) -> None:
        self._membership = membership
        self._rpc = rpc

    async def check_start(self) -> None:
        """Raise Rejected if a running node's release is too far from this one's."""
        try:
            descriptions = await self._rpc.descriptions(wait_s=GATHER_S)
        except NotAccepted:
            # The start itself waits for the engine, or fails.
            return
        for description in descriptions:
            if problem := self._problem(msgspec.json.decode(description, type=Member)):
                raise Rejected(f"This node can't join its cluster. {problem}")

    async def run(self) -> None:
        """Find and drain the nodes that are too old, until cancelled."""
        while True:
            await asyncio.sleep(BALANCE_S)
            with suppress(RopewalkError):
                await self._drain_too_old()

    def findings(self) -> Iterator[Finding]:
        """Yield each node whose release is too far from this one's."""
        for member in self._membership.responsive:
            if problem := self._problem(member):
                yield Finding.from_text("release", member.node or member.name, problem)

    def _problem(self, member: Member) -> str:
        return skew_problem(member.release, member.node or member.name, self._rpc.node_name)

    async def _drain_too_old(self) -> None:
        active = [each for each in self._membership.responsive if not each.drained]
        old = [each for each in active if is_too_old(each.release)]
        # Among a majority of old nodes this one is the stray. If it led, they could never read the logs again.
        for member in old if 2 * len(old) <= len(active) else ():
            LOG.error("%s is drained, because its release of Ropewalk is too old. Upgrade it.", member.name)
            await self._rpc.request(member.name, NodeRequest(drain=True))
