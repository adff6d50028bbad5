"""Stocktakes from the layouts of Shopify's inventory file."""

import asyncio
from datetime import UTC, datetime
from typing import Any

import pytest

from ropewalk.systems.commerce.catalogue import unsent
from tests.support.waiting import pause_up_to
from tests.systems.commerce.catalogue.imports import Merchant, errors, run
from tests.systems.commerce.checkout.shops import begin, open_shop, paying

NAMES = "Handle,Option1 Value,SKU"
STATES = f"{NAMES},Location,Unavailable (not editable),Committed (not editable),On hand (current),On hand (new)"
GOODS = ("jar,Jar,,,,4.00,1", "hat,Hat,Size,M,hat-m,9.00,10", "hat,,,L,hat-l,9.00,10")


def test_counts_replace_the_units_on_hand() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load(*GOODS)
        (jar,) = await shop.skus("jar")
        file = (
            STATES,
            "jar,Default Title,,Store,1,2,30,",
            "jar,Default Title,,Van,0,0,3,",
            "hat,M,,Van,,,not stocked,",
        )
        assert "stocktake" in (await shop.upload("/catalogue", *file))["detail"]
        preview = await shop.upload("/stocktake?dry_run=true", *file)
        assert await shop.available(jar) == 1
        assert await shop.upload("/stocktake", *file) == preview
        assert [await shop.available(sku) for sku in (jar, "hat-m", "hat-l")] == [30, 0, 10]
        await shop.upload("/stocktake?location=van", *file)
        assert await shop.available(jar) == 3
        await shop.upload("/stocktake", STATES, "hat,M,hat-m,Store,0,0,99,", "hat,L,hat-l,Store,0,0,10,7")
        assert [await shop.available(sku) for sku in ("hat-m", "hat-l")] == [0, 7]
        columns = (f"{NAMES},HS Code,Store,Van", 'hat,L,hat-l,,"2,000",4')
        assert "Choose one" in (await shop.upload("/stocktake", *columns))["detail"]
        await shop.upload("/stocktake?location=Store", *columns)
        assert await shop.available("hat-l") == 2_000

    run(check, partitions=2)


def test_a_reservation_keeps_its_units() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load(*GOODS)
        held = await shop.reserve("hat-m", 3)
        await shop.upload("/stocktake", "SKU,On hand", "hat-m,5")
        assert await shop.get("/stock/hat-m") == {"on_hand": 5, "reserved": 3, "available": 2}
        assert errors(await shop.upload("/stocktake", "SKU,On hand", "hat-m,1")) == [(2, "")]
        assert await shop.get("/stock/hat-m") == {"on_hand": 3, "reserved": 3, "available": 0}
        assert (await shop.client.post(f"{held}/claim")).is_success

    run(check)


def test_a_variant_with_a_bad_row_is_not_counted() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load(*GOODS)
        rows = ("hat,M,,A,1", "hat,M,,B,few", "hat,L,,A,1", "hat,L,hat-l,A,2", "hat,M,hat-l,A,1", "cap,,,A,1")
        result = await shop.upload("/stocktake", f"{NAMES},Location,On hand", *rows)
        assert (result["counted"], errors(result)) == (0, [(3, "On hand"), (5, ""), (6, ""), (7, "")])
        assert [await shop.available(sku) for sku in ("hat-m", "hat-l")] == [10, 10]
        assert (
            "no counts" in (await shop.upload("/stocktake?location=C", f"{NAMES},Location,On hand", *rows))["detail"]
        )

    run(check)


def test_sold_and_unsent_units_are_not_put_on_sale_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def check(shop: Merchant) -> None:
        async def available_after(file: str, sku: str = "rose", key: str = "") -> int:
            headers = {"idempotency-key": key} if key else {}
            assert (await shop.client.post("/stocktake", content=file, headers=headers)).is_success
            return await shop.available(sku)

        await open_shop(shop.client)
        first, _ = [
            await shop.client.post(f"{await begin(shop.client, rose=2)}/complete", json=paying()) for _ in range(2)
        ]
        preview = await shop.upload("/stocktake?dry_run=true", "SKU,On hand", "rose,8")
        assert preview["changes"] == [{"sku": "rose", "before": 5, "after": 4, "unsent": 4}]
        assert await available_after("SKU,On hand,Committed\nrose,9,3") == 5
        assert await available_after("SKU,On hand,Committed\nrose,9,6") == 3
        assert await available_after("SKU,Available\nrose,7") == 7
        assert await available_after("SKU,On hand\nrose,1") == -3
        assert await available_after("SKU,On hand\nrose,9", key="once") == 5
        await shop.client.post(
            f"/testing/simulate-shipping/{first.json()['order']['id']}", headers={"simulation-secret": "s3cret"}
        )
        assert await available_after("SKU,On hand\nrose,9", key="once") == 5
        await shop.upload("/catalogue", "Handle,Title,Variant SKU,Variant Price", "rose,Rose,red,35.00")
        assert await available_after("SKU,On hand\nred,7", "red") == 5

    run(check)


def test_stocktakes_during_checkouts_and_refunds_free_no_sold_unit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def check(shop: Merchant) -> None:
        async def count(after_ms: int) -> None:
            await pause_up_to(after_ms / 500)
            assert (await shop.upload("/stocktake", "SKU,On hand", "rose,20"))["counted"] == 1

        await open_shop(shop.client)
        for number in range(8):
            await asyncio.gather(
                shop.client.post(f"{await begin(shop.client, rose=1)}/complete", json=paying()), count(number)
            )
            assert await shop.available("rose") == 19
            payment = (await shop.get("/payments"))["items"][-1]["id"]
            await asyncio.gather(shop.client.post(f"/payments/{payment}/refund", json={}), count(number))
            assert await shop.available("rose") == 20

    run(check)


@pytest.mark.parametrize(("partitions", "busy_reads"), [(1, 1), (3, 2), (1, 20)])
def test_sales_around_the_read_of_the_totals_are_subtracted_once_or_reported(
    partitions: int, busy_reads: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def check(shop: Merchant) -> None:
        read, sales = unsent.sales_and_claims, []

        async def buy() -> None:
            if len(sales) < 2 * busy_reads:
                sales.append(await shop.client.post(f"{await begin(shop.client, rose=1)}/complete", json=paying()))

        async def read_between_sales(*arguments: Any) -> Any:
            await buy()
            totals = await read(*arguments)
            await buy()
            return totals

        await open_shop(shop.client)
        await shop.upload("/stocktake", "SKU,On hand", "rose,50")
        monkeypatch.setattr(unsent, "sales_and_claims", read_between_sales)
        result = await shop.client.post(
            "/stocktake", content="SKU,On hand\nrose,99", headers={"Ropewalk-Deadline": "60"}
        )
        missing = 99 - 2 * busy_reads - await shop.available("rose")
        assert (missing, errors(result.json())) == ((1, [(2, "")]) if busy_reads == 20 else (0, []))

    run(check, partitions=partitions)


def test_a_new_count_is_refused_if_the_stock_is_not_what_the_file_expects() -> None:
    async def check(shop: Merchant) -> None:
        async def upload() -> Any:
            rows = (STATES, "hat,M,,Store,0,0,10,8", "hat,L,,Store,1,0,7,5", "hat,L,,Van,0,0,4,")
            headers = {"idempotency-key": "once"}
            return (await shop.client.post("/stocktake", content="\n".join(rows), headers=headers)).json()

        await shop.load(*GOODS)
        await shop.client.post("/stock/hat-m/movements", json={"kind": "receive", "quantity": 5})
        result = await upload()
        assert (result["counted"], errors(result)) == (1, [(2, "On hand (current)")])
        assert "5 more" in result["errors"][0]["message"]
        assert await upload() == result
        await shop.client.post("/stock/hat-l/movements", json={"kind": "receive", "quantity": 1})
        assert (await upload())["counted"] == 0
        assert [await shop.available(sku) for sku in ("hat-m", "hat-l")] == [15, 9]
        await shop.upload("/stocktake", STATES, "hat,M,,Store,0,0,,8")
        assert await shop.available("hat-m") == 8

    run(check)


@pytest.mark.parametrize("partitions", [1, 3])
def test_what_happened_after_the_count_is_applied_to_it(partitions: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")

    async def check(shop: Merchant) -> None:
        async def buy(units: int) -> str:
            done = await shop.client.post(f"{await begin(shop.client, rose=units)}/complete", json=paying())
            return f"/testing/simulate-shipping/{done.json()['order']['id']}"

        await open_shop(shop.client)
        shop.client.headers["simulation-secret"] = "s3cret"
        await shop.client.post(await buy(1))
        parcels = [await buy(2), await buy(1)]
        path = f"/stocktake?counted_at={datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}"
        for parcel in (*parcels, await buy(3)):
            await shop.client.post(parcel)
        await buy(1)
        await shop.client.post("/stock/rose/movements", json={"kind": "receive", "quantity": 20})
        returned = (await shop.get("/payments"))["items"][1]["id"]
        assert (await shop.client.post(f"/payments/{returned}/refund", json={"restock": True})).is_success
        booked = await shop.available("rose")
        for _ in range(2):
            # The books had 8 on the shelf at the count.
            assert errors(await shop.upload(path, "SKU,On hand", "rose,7")) == []
            assert await shop.available("rose") == booked - 1
        assert "On hand" in (await shop.upload(path, "SKU,Available", "rose,7"))["detail"]
        for _ in range(100):
            await shop.client.post("/stock/rose/movements", json={"kind": "receive", "quantity": 1})
        assert (await shop.upload(path, "SKU,On hand", "rose,7"))["counted"] == 0

    run(check, partitions=partitions)
