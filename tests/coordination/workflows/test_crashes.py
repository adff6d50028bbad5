"""A node dies before and after each record of a workflow: its steps are done and undone as if nothing had been."""

import asyncio

import msgspec

from ropewalk import Flow
from ropewalk.coordination.workflows.client import answer, start, wait_workflow, workflow
from ropewalk.coordination.workflows.state import LATER_ATTEMPT, State, What
from ropewalk.errors import Rejected
from ropewalk.runtime.node.node import Node
from tests.coordination.workflows.moments import DAY_S, Outside, day_over, die_at_each_record, passed

OUTSIDE = Outside()


class Order(msgspec.Struct, frozen=True):
    card: str
    cents: int
    items: list[str]


async def charge(card: str, cents: int) -> str:
    OUTSIDE.call("charge")
    return f"{card} paid {cents}"


async def refund(card: str, cents: int) -> None:
    OUTSIDE.call("refund")


async def pack(item: str) -> str:
    OUTSIDE.call("pack")
    await passed(len(item))
    if item == "broken":
        raise Rejected("it is broken")
    OUTSIDE.call("packed")
    return item.upper()


async def unpack(item: str) -> None:
    OUTSIDE.call("unpack")


async def order(flow: Flow, order: Order) -> list[str]:
    await flow.do(charge, order.card, order.cents, undo=refund)
    await flow.sleep(DAY_S)
    if not await flow.wait("approve", timeout_s=7 * DAY_S):
        raise Rejected("not approved")
    async with asyncio.TaskGroup() as group:
        packed = [group.create_task(flow.do(pack, item, key=item, undo=unpack)) for item in order.items]
    return [each.result() for each in packed]


async def nothing(_: Node) -> None:
    pass


def test_an_order_is_charged_and_packed_whenever_its_node_dies() -> None:
    OUTSIDE.calls.clear()

    async def work(node: Node) -> None:
        await start(node, "order", Order("card", 4900, ["a", "bb", "ccc"]), id_="o1")
        await day_over(node, "o1")
        if not any(each.what is What.ANSWERED for each in (await workflow(node, "o1")).journal):
            await answer(node, "o1", "approve", True, who="ada")
        summary = await wait_workflow(node, "o1", deadline_s=600)
        assert (summary.state, summary.result) == (State.COMPLETED, ["A", "BB", "CCC"])
        assert {*OUTSIDE.calls} >= {"charge o1/charge", "packed o1/pack/a", "packed o1/pack/bb", "packed o1/pack/ccc"}
        assert not [each for each in OUTSIDE.calls if each.startswith(("refund", "unpack"))]
        assert all(count <= 2 for count in OUTSIDE.counts.values()), "only what was under way is called again"

    moments = die_at_each_record(OUTSIDE, order, begin=nothing, end=work)
    assert len(moments) > 20


def test_an_order_that_is_refused_leaves_no_charge_without_its_refund_whenever_its_node_dies() -> None:
    OUTSIDE.calls.clear()

    async def work(node: Node) -> None:
        await start(node, "order", Order("card", 4900, ["a", "broken", "longer than that"]), id_="o1")
        await day_over(node, "o1")
        if not any(each.what is What.ANSWERED for each in (await workflow(node, "o1")).journal):
            await answer(node, "o1", "approve", True, who="ada")
        summary = await wait_workflow(node, "o1", deadline_s=600)
        assert (summary.state, summary.why) == (State.COMPENSATED, "pack/broken: it is broken")
        undone = [each for each in OUTSIDE.calls if each.startswith(("refund", "unpack"))]
        is_in_doubt = any(each.who == LATER_ATTEMPT for each in (await workflow(node, "o1")).journal)
        assert is_in_doubt or OUTSIDE.counts["pack o1/pack/broken"] == 1
        assert [*dict.fromkeys(undone)] == [
            "unpack o1/undo:pack/longer than that",
            *["unpack o1/undo:pack/broken"] * is_in_doubt,
            "unpack o1/undo:pack/a",
            "refund o1/undo:charge",
        ]

    assert len(die_at_each_record(OUTSIDE, order, begin=nothing, end=work)) > 30
