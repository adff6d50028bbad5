"""Calls of the commands in `execution.repairs`, from any node.

Checked by: tests/console/test_rows.py, tests/app/database/transactions/test_history.py
"""

import asyncio
import os
from typing import Final, cast

import msgspec

from ropewalk.app.database.messages import KEY_REUSED, REROUTE, Call, value_in
from ropewalk.app.database.store.keys import first_value
from ropewalk.app.node.local_backend import retrying
from ropewalk.app.node.rerouting import Rerouter
from ropewalk.app.state_machine.execution.mirror_reports import REPORT_MIRROR, MirrorReceipt, MirrorReport
from ropewalk.app.state_machine.execution.repairs import ERASE_DELETED, REPAIR, Repair
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.repairs.journal import read_records
from ropewalk.core.callers import Caller
from ropewalk.core.chain import Position
from ropewalk.core.machine import NO_ID
from ropewalk.runtime.calls.pipeline import request_for
from ropewalk.runtime.calls.placed_partition import replica_of
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.handles import PartitionHandle
from ropewalk.storage.ports.read_levels import STRONG, AtLeast

_DEADLINE_S: Final = 30.0


async def send_repair(node: Node, repair: Repair, *, request_id: bytes, caller: Caller | None) -> None:
    """Repair a row. Raises as the call of a command does."""
    call = Call(REPAIR, msgspec.json.encode(repair), first_value(repair.key).hex())
    await send_built_in(node, call, request_id, caller)


async def send_step(node: Node, step: bytes, *, who: str, reason: str, caller: Caller | None) -> bytes:
    """Run an encoded step of `repairs`, and return its reply. Raises as the call of a command does."""
    call = Call(REPAIR, msgspec.json.encode(Repair("", b"", "", who, reason, step=msgspec.Raw(step))))
    # Steps may be repeated, and a stored reply would keep values from a purge.
    return (await send_built_in(node, call, NO_ID, caller, node.partitions[0]))[0]


async def send_mirror_report(node: Node, report: MirrorReport) -> MirrorReceipt:
    """Store a SQL mirror's report."""
    reply, _ = await send_built_in(
        node, Call(REPORT_MIRROR, msgspec.json.encode(report)), NO_ID, None, node.partitions[0]
    )
    return msgspec.json.decode(reply, type=MirrorReceipt)


async def erase_deleted(node: Node) -> None:
    """Remove the versions of deleted rows and the undo of repairs, and wait for this node's replicas."""
    for partition in node.partitions:
        if (replica := replica_of(partition)) is None:
            continue
        await replica.read_snapshot(lambda _, __: None, level=STRONG)
        machine = cast(AppMachine, replica.partition.machine)
        if not (machine.histories or machine.schema.garbage or read_records(machine.store)):
            continue
        until = b"0"
        while True:
            until, position = await send_built_in(node, Call(ERASE_DELETED, until), os.urandom(16), None, partition)
            if until == b"0":
                break
        await replica.read_snapshot(lambda _, __: None, level=AtLeast(replica.token(position)))


async def send_built_in(
    node: Node, call: Call, request_id: bytes, caller: Caller | None, partition: PartitionHandle | None = None
) -> tuple[bytes, Position]:
    """Send a call to a partition, by default its key's."""
    request = request_for(request_id, msgspec.msgpack.encode(call), caller)

    async def attempt(left_s: float) -> tuple[bytes, Position]:
        rerouter = Rerouter(node, asyncio.get_running_loop().time() + left_s)
        while True:
            answers = await (partition or node.at(call.partition_key)).submit([request], deadline_s=left_s)
            if answers.replies[0] != REROUTE:
                return answers.replies[0] or KEY_REUSED, answers.position
            left_s = await rerouter.pause()

    reply, position = await retrying(attempt, deadline_s=_DEADLINE_S)
    return value_in(reply), position
