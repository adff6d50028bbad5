"""Sends the plain jobs of a process's commands to the shard that it leads: see `coordination.jobs.shards`.

Checked by: tests/app/callables/jobs/test_job_shards.py
"""

from collections.abc import Collection, Sequence
from functools import partial
from typing import Final, cast

import msgspec

from ropewalk.app.database.transactions.relays import PlainJob
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.coordination.jobs.client import queue_log
from ropewalk.core.machine import Message
from ropewalk.runtime.node.node import Node


class _Header(msgspec.Struct, frozen=True, gc=False):
    """The queue of a start. A cancellation has none."""

    queue: str = ""


_HEADERS: Final = msgspec.msgpack.Decoder(_Header)


def send_jobs_to(node: Node, shard_log: str, queues: Collection[str]) -> None:
    """Have a node's commands send the plain jobs of these queues to a shard, and all others to partition 0."""
    route = partial(_routed, queue_log(node.name), shard_log, queues) if queues else None
    for replica in node.local_replicas:
        cast(AppMachine, replica.partition.machine).route_jobs = route


def _routed(first_log: str, shard_log: str, queues: Collection[str], sent: Sequence[Message]) -> Sequence[Message]:
    routed = []
    for message in sent:
        queue = _HEADERS.decode(message.command).queue if message.to == first_log else None
        if queue == "":
            # A job that its own command cancels must not start before the cancellation arrives.
            return sent
        is_local = type(message) is PlainJob and queue in queues
        routed.append(Message(shard_log, message.command) if is_local else message)
    return routed
