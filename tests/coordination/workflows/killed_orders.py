"""An order that is charged, waits for a day and is refused while it is packed, killed at each record of its workflow.

python -m tests.coordination.workflows.killed_orders FOLDER
"""

import asyncio
import os
import sys
from functools import cache
from pathlib import Path
from typing import Any

from ropewalk import Flow, this_step, with_workflows
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import RemoveJobs
from ropewalk.coordination.workflows.client import answer, start, wait_workflow, workflow
from ropewalk.coordination.workflows.state import What
from ropewalk.errors import Rejected
from ropewalk.host.system import now_ns
from ropewalk.runtime.node.node import Node
from tests.coordination.workflows.moments import DAY_S, SHOP
from tests.support.killed import Story, die_at_each_record
from tests.support.waiting import Wait

SKIPPED_S = [0]


def call(what: str) -> None:
    """Call the provider: a file beside the data, which survives the process too."""
    with (Path(sys.argv[1]) / "copy" / "calls").open("a") as file:
        file.write(f"{what} {this_step().key}\n")


async def charge(cents: int) -> str:
    call("charge")
    return f"paid {cents}"


async def refund(cents: int) -> None:
    call("refund")


async def pack(item: str) -> None:
    if item == "vase":
        raise Rejected("it is broken")
    call("pack")


async def unpack(item: str) -> None:
    call("unpack")


async def order(flow: Flow, items: list[str]) -> None:
    await flow.do(charge, 4900, undo=refund)
    await flow.sleep(DAY_S)
    if not await flow.wait("approve", timeout_s=7 * DAY_S):
        raise Rejected("not approved")
    async with asyncio.TaskGroup() as group:
        for item in items:
            group.create_task(flow.do(pack, item, key=item, undo=unpack))


async def nothing(_: Node) -> None:
    pass


async def work(node: Node) -> None:
    """Bring the order to its end, wherever it is."""
    await start(node, "order", ["cup", "vase", "rug"], id_="o1")
    wait = Wait()
    while What.SLEEPING not in await said(node):
        await wait.pause(0)
    SKIPPED_S[0] += DAY_S
    if What.ANSWERED not in await said(node):
        await answer(node, "o1", "approve", True, who="ada")
    await wait_workflow(node, "o1", deadline_s=60)


async def said(node: Node) -> list[What]:
    return [each.what for each in (await workflow(node, "o1")).journal]


async def first_work(node: Node) -> None:
    (Path(sys.argv[1]) / "copy" / "worked").touch()
    await work(node)


@cache
def downtime_s(_: int) -> int:
    """How much later a process begins: after the killed one's sleep and leases have ended."""
    return DAY_S + 60 if (Path(sys.argv[1]) / "copy" / "worked").exists() else 0


def clock_ns() -> int:
    return now_ns() + (downtime_s(os.getpid()) + SKIPPED_S[0]) * 10**9


async def look(node: Node) -> dict[str, Any]:
    # One record ends the lost lease, and the next the pause after it.
    for _ in range(2):
        SKIPPED_S[0] += 2
        await submit(node, RemoveJobs([]))
    await work(node)
    calls = (Path(sys.argv[1]) / "copy" / "calls").read_text().splitlines()
    return {"state": (await workflow(node, "o1")).summary.state, "calls": calls}


if __name__ == "__main__":
    service = with_workflows(SHOP, order)
    die_at_each_record(Story(service, nothing, first_work, look, clock_ns))
