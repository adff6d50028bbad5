"""Reservations with lines at several partitions: all lines or none, and an answer when that is decided."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from itertools import combinations

import msgspec
import pytest

from ropewalk import Applied, Entry, Service, open_engine, open_node
from ropewalk.core.chain import Position
from ropewalk.core.effects import Publish, Replied, Send
from ropewalk.core.partitioning import PartitionId
from ropewalk.core.refusals import Refused
from ropewalk.http.companions import with_companions
from ropewalk.runtime.node.node import Node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.systems.commerce.service import commerce_with
from ropewalk.systems.commerce.stock import machine as stock_machine
from ropewalk.systems.commerce.stock.limits import ENDED_KEPT_S
from ropewalk.systems.commerce.stock.messages import (
    HELD,
    Claim,
    Command,
    Forget,
    GetReservation,
    GetStock,
    Line,
    Message,
    Release,
    Reserve,
    Supply,
)
from ropewalk.systems.commerce.stock.service import stock_of
from ropewalk.systems.commerce.stock.state import Value
from tests.runtime.replicas.test_repartition import divided, run
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

PARTITIONS = 4
STOCK = stock_of(PARTITIONS)
ROSES, VASE = next(
    (one, other)
    for one, other in combinations([f"SKU-{number}" for number in range(9)], 2)
    if STOCK.partition_of(one) != STOCK.partition_of(other)
)


def with_stock(check: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with client_of(commerce_with(partitions=PARTITIONS)) as (client, node):
            for sku in (ROSES, VASE):
                await node.companions["stock"].call(Supply(sku, 2))
            await check(client)

    asyncio.run(main())


async def reserve(client: httpx.AsyncClient, *units: int, key: str = "") -> httpx.Response:
    lines = [{"sku": sku, "quantity": count} for sku, count in zip((ROSES, VASE), units, strict=True) if count]
    headers = {"Idempotency-Key": key} if key else {}
    return await client.post("/reservations", json={"lines": lines}, headers=headers)


async def reserved(client: httpx.AsyncClient) -> list[int]:
    return [(await client.get(f"/stock/{sku}")).json()["reserved"] for sku in (ROSES, VASE)]


def test_lines_of_several_partitions_are_held_together_and_sold_together() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        held = await reserve(client, 1, 2, key='"a"')
        assert (held.status_code, held.json()["state"]) == (201, "reserved")
        assert (await reserve(client, 1, 2, key='"a"')).json() == held.json()
        assert await reserved(client) == [1, 2]
        claimed = await client.post(f"/reservations/{held.json()['id']}/claim")
        assert claimed.json()["state"] == "claimed"

    with_stock(check)


def test_if_one_line_is_refused_nothing_is_held() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        refused = await reserve(client, 1, 3)
        assert (refused.status_code, problem(refused)["type"]) == (409, "urn:ropewalk:problem:out_of_stock")
        held = await reserve(client, 2, 2)
        assert (held.status_code, await reserved(client)) == (201, [2, 2])

    with_stock(check)


def test_a_repeat_of_a_request_gets_its_first_answer() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        held = await reserve(client, 1, 2, key='"held"')
        for units, key in (((1, 1), '"together"'), ((0, 1), '"alone"')):
            refused = await reserve(client, *units, key=key)
            assert (refused.status_code, problem(refused)["type"]) == (409, "urn:ropewalk:problem:out_of_stock")
        await client.post(f"/reservations/{held.json()['id']}/release")
        for units, key in (((1, 1), '"together"'), ((0, 1), '"alone"')):
            again = await reserve(client, *units, key=key)
            assert (again.status_code, problem(again)["type"]) == (409, "urn:ropewalk:problem:out_of_stock")
        assert (await reserve(client, 1, 2, key='"held"')).json() == held.json()
        assert await reserved(client) == [0, 0]

    with_stock(check)


def test_a_key_makes_one_reservation_whatever_its_lines_are() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        for number in range(PARTITIONS):
            key = f'"{number}"'
            held = await reserve(client, 1, 0, key=key)
            other = await reserve(client, 0, 1, key=key)
            assert (held.status_code, other.status_code) == (201, 422)
            assert problem(other)["type"] == "urn:ropewalk:problem:key_reused"
            assert await reserved(client) == [1, 0]
            await client.post(f"/reservations/{held.json()['id']}/release")

    with_stock(check)


def test_why_a_reservation_was_refused_is_known_for_an_hour_after_its_time() -> None:
    refused = Refused("out_of_stock", "none are left")
    place = PartitionId("stock", STOCK.partition_of("a"), PARTITIONS)
    state: dict[str, Value] = {}

    def tell(command: Command | Message, time_s: int = 0) -> None:
        writes = stock_machine.apply(state, Entry(command, time_s * 10**9, Position(1)), place=place).writes
        state.update({key: value for key, value in writes.items() if value is not None})
        for key in [key for key, value in writes.items() if value is None]:
            state.pop(key, None)

    tell(Reserve("a", (Line(ROSES, 1), Line(VASE, 1)), ttl_s=60))
    tell(Replied("0/a", HELD))
    assert getattr(stock_machine.answer(state, GetReservation("a")), "state", None) == "pending"
    tell(Replied("1/a", msgspec.to_builtins(refused)))
    tell(Forget("a"), 60 + ENDED_KEPT_S - 1)
    assert stock_machine.answer(state, GetReservation("a")) == refused
    tell(Forget("a"), 60 + ENDED_KEPT_S)
    assert state == {}


class Buy(msgspec.Struct, frozen=True, tag=True):
    """An order that asks for its lines with a message."""

    id: str
    quantity: int


def apply(orders: Mapping[str, str], entry: Entry[Buy | Replied]) -> Applied[str]:
    match entry.command:
        case Buy(id_, quantity):
            lines = (Line(ROSES, 1), Line(VASE, quantity))
            return Applied(
                "asked", effects=[Send(id_, Reserve(id_, lines), id_, at=PartitionId("stock", 0, PARTITIONS))]
            )
        case Replied(tag, reply):
            assert isinstance(reply, dict)
            told = reply.get("state") or reply["reason"]
            return Applied(None, {tag: told}, [Publish("told", tag, told)])


ORDERS = Service.keyed(
    "orders", commands=Buy, messages=Replied, value=str, reply=str, apply=apply, key=lambda b: b.id
)


@pytest.mark.parametrize(("quantity", "told"), [(2, "reserved"), (3, "out_of_stock")])
def test_another_service_is_answered_when_it_is_decided(quantity: int, told: str) -> None:
    async def main() -> None:
        async with open_node(with_companions(ORDERS, STOCK), open_engine("memory:")) as node:
            stock: Node = node.companions["stock"]
            for sku in (ROSES, VASE):
                await stock.call(Supply(sku, 2))
            async with node.at("order").subscribe("order") as heard:
                await node.call(Buy("order", quantity))
                await heard.event(deadline_s=10)
            assert (await node.get("order")).value == told

    asyncio.run(main())


def test_a_reservation_can_be_claimed_after_its_stock_was_divided_among_more_partitions() -> None:
    async def begin(node: Node) -> None:
        for sku in (ROSES, VASE):
            await node.call(Supply(sku, 5))
        for id_ in "ab":
            await node.call(Reserve(id_, (Line(ROSES, 1), Line(VASE, 2))))

    async def end(node: Node) -> list[object]:
        assert (await node.call(Claim("a"))).value.state == "claimed"
        assert (await node.call(Release("b"))).value.state == "released"
        await until(lambda: not any(leader.partition.mailbox.waiting for leader in node.replicas), every_s=0)
        return [(await node.ask(GetStock(sku))).value["on_hand"] for sku in (ROSES, VASE)]

    source = MemoryEngine()
    run(stock_of(), source, begin)
    target, _ = divided(stock_of(), source, PARTITIONS)
    assert run(STOCK, target, end) == [4, 3]
