"""The dispatcher and router of saga tasks, as adapters to the job queue that has replaced them.

Checked by: tests/compat/test_old_functions.py
"""

import asyncio
from collections.abc import Sequence

from ropewalk.coordination.sagas import client
from ropewalk.coordination.sagas.messages import TaskName, TaskView
from ropewalk.coordination.sagas.task_leases import IsGone, extend_leases, extend_soon, has_queue, wait_extended
from ropewalk.errors import Rejected
from ropewalk.net.rpc import RpcTransport
from ropewalk.runtime.node import Node


class Dispatcher:
    """The pending tasks of the sagas `own`, and the leases on them. All dispatchers of a cluster share those."""

    def __init__(self, own: Node) -> None:
        if own.parent is None:
            raise Rejected(f"{own.name} has no job queue for its tasks. Run it as the companion of a service.")
        self._node = own.parent

    async def take(
        self, kinds: Sequence[str], *, limit: int, lease_s: float, wait_s: float, is_gone: IsGone
    ) -> list[TaskView]:
        """Lease up to `limit` tasks of the given kinds for `lease_s`, waiting up to `wait_s` for the first."""
        return [*await client.take(self._node, kinds, limit=limit, lease_s=lease_s, wait_s=wait_s, is_gone=is_gone)]

    def extend(self, names: Sequence[TaskName], *, lease_s: float) -> None:
        """Extend the leases on tasks to `lease_s` from now, without waiting until that is stored."""
        if has_queue(self._node):
            extend_soon(self._node, names, lease_s=lease_s)


class TaskRouter(Dispatcher):
    """The dispatcher of a node in a cluster. The queue does its own forwarding, so `switchboard` is unused."""

    def __init__(self, own: Node, switchboard: RpcTransport) -> None:
        del switchboard
        super().__init__(own)

    async def keep(self, names: Sequence[TaskName], *, lease_s: float) -> None:
        """Extend the leases on tasks to `lease_s` from now."""
        if has_queue(self._node):
            await extend_leases(self._node, names, lease_s=lease_s)

    async def tell(self) -> None:
        """Wait until the changes made by `extend` have been sent."""
        await wait_extended(self._node)


def dispatcher_of(own: Node) -> Dispatcher:
    """Return a dispatcher for a saga service."""
    return Dispatcher(own)


def shared_tasks(own: Node) -> TaskRouter | None:
    """Return a task router for a saga service, or None if the node is not in a cluster."""
    return None if own.cluster.switchboard is None else TaskRouter(own, own.cluster.switchboard)


async def give_tasks(own: Node) -> None:
    """Wait until cancelled, or on a single node return at once. The queue's leader dispatches the tasks."""
    if own.cluster.switchboard is not None:
        await asyncio.Event().wait()
