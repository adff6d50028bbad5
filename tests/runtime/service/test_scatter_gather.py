"""Questions about a whole service, asked in the program, over HTTP and by a client: of all partitions, or refused."""

import asyncio
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec
import pytest

from ropewalk import Applied, AtLeast, Entry, Service, Stale
from ropewalk.core.vector_clock import VectorClock
from ropewalk.errors import Failed, Rejected
from ropewalk.http.clients.transport import ask, keys, open_client
from ropewalk.runtime.node.node import Node
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx

PRODUCTS = {"tea": 7, "coffee": 5}


class Sell(msgspec.Struct, frozen=True, tag=True):
    receipt: str
    product: str


class Sold(msgspec.Struct, frozen=True, tag=True):
    """How much of each product was sold."""


class Receipt(msgspec.Struct, frozen=True, tag=True):
    """The product of one receipt."""

    receipt: str


class Wrong(msgspec.Struct, frozen=True, tag=True):
    """A question whose answer has a bug."""

    receipt: str = ""


def apply(_: Mapping[str, str], entry: Entry[Sell]) -> Applied[str]:
    return Applied("sold", {entry.command.receipt: entry.command.product})


def answer(receipts: Mapping[str, str], query: Sold | Receipt | Wrong) -> object:
    match query:
        case Receipt(receipt):
            return receipts.get(receipt)
        case Wrong():
            raise LookupError("a bug in the service")
        case Sold():
            sold = list(receipts.values())
            return {product: sold.count(product) for product in sorted(set(sold))}


def join(_: Sold | Receipt | Wrong, answers: Sequence[Mapping[str, int]]) -> Mapping[str, int]:
    return {product: sum(each.get(product, 0) for each in answers) for product in PRODUCTS}


def sales(*, partitions: int = 4, joins: bool = True, on_disk: bool = False) -> Service:
    return Service.keyed(
        "sales",
        commands=Sell,
        value=str,
        apply=apply,
        queries=Sold | Receipt | Wrong,
        answer=answer,
        join=join if joins else None,
        key=lambda about: about.receipt,
        partitions=partitions,
        on_disk=on_disk,
    )


async def sell(node: Node) -> VectorClock:
    token = VectorClock()
    for product, count in PRODUCTS.items():
        for number in range(count):
            token = token.merged((await node.call(Sell(f"{product}-{number}", product))).token)
    return token


def test_a_query_about_no_key_is_answered_by_all_partitions_together() -> None:
    async def main() -> None:
        async with client_of(sales()) as (http, node), open_client("sales", [str(http.base_url)]) as client:
            token = await sell(node)
            in_program = await node.ask(Sold())
            assert in_program.value == PRODUCTS
            assert in_program.token == token
            over_http = await http.post("/queries/Sold", json={})
            assert over_http.json() == {"answer": PRODUCTS, "token": str(token)}
            for level in (AtLeast(token), Stale(5.0)):
                assert (await ask(client, Sold(), answer=dict[str, int], level=level)).answer == PRODUCTS
            assert (await ask(client, Receipt("tea-3"), answer=str)).answer == "tea"

    asyncio.run(main())


def test_without_a_join_the_field_that_is_missing_is_named() -> None:
    async def main() -> None:
        async with client_of(sales(joins=False)) as (http, node):
            with pytest.raises(Rejected, match="Sold has no field 'receipt'"):
                await node.ask(Sold())
            refused = await http.post("/queries/Sold", json={})
            assert refused.status_code == 422
            assert "Sold has no field 'receipt'" in problem(refused)["detail"]
        async with client_of(sales(joins=False, partitions=1)) as (_, node):
            await sell(node)
            assert (await node.ask(Sold())).value == PRODUCTS, "one partition knows all"

    asyncio.run(main())


def test_a_query_that_fails_is_an_internal_error_that_changed_nothing() -> None:
    async def main() -> httpx.Response:
        async with client_of(sales()) as (http, _), open_client("sales", [str(http.base_url)]) as client:
            with pytest.raises(Failed, match="LookupError"):
                await ask(client, Wrong("a"), answer=str)
            return await http.post("/queries/Wrong", json={"receipt": "a"})

    failed = asyncio.run(main())
    assert failed.status_code == 500
    assert problem(failed)["detail"] == "Internal error (LookupError). Nothing was changed."


@pytest.mark.parametrize("on_disk", [False, True])
def test_the_keys_of_all_partitions_are_listed_in_pages(on_disk: bool, tmp_path: Path) -> None:
    async def main() -> None:
        async with (
            client_of(sales(on_disk=on_disk), engine=f"sqlite:{tmp_path}") as (http, node),
            open_client("sales", [str(http.base_url)]) as client,
        ):
            token = await sell(node)
            expected = sorted(f"{product}-{number}" for product, count in PRODUCTS.items() for number in range(count))
            whole = await node.keys()
            assert (whole.keys, whole.next, whole.token) == (expected, None, token)
            found: list[str] = []
            page = await keys(client, limit=5)
            while page.next is not None:
                found += page.keys
                page = await keys(client, after=page.next, limit=5)
            assert [*found, *page.keys] == expected
            assert len(page.keys) == 2
            exact = (await http.get("/state", params={"limit": len(expected)})).json()
            assert exact == {"keys": expected, "next": None, "token": str(token)}
            for limit in ("0", "-1", "10001", "x"):
                assert (await http.get("/state", params={"limit": limit})).status_code in (400, 422)

    asyncio.run(main())
