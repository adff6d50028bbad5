"""Imports into a shop that has products: what identifies a variant, what is refused, and what is reported."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from ropewalk.core import PartitionId, decode_value, encode_value
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.commerce.catalogue.bulk_requests import BulkWriter
from ropewalk.systems.commerce.catalogue.limits import BATCH_ROWS
from ropewalk.systems.commerce.catalogue.messages import GetProduct, Product
from ropewalk.systems.commerce.service import commerce_with
from tests.support.stored import replay
from tests.support.waiting import Wait
from tests.systems.commerce.catalogue.imports import Merchant, errors, run

POLICY = ",Variant Inventory Tracker,Variant Inventory Policy"


def test_a_variant_without_a_sku_keeps_its_id_until_it_gets_a_sku() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load("bowl,Bowl,Size,S,,14.00,3", "bowl,,,L,,19.00,2")
        small, large = await shop.skus("bowl")
        assert await shop.upload("/catalogue", await shop.export()) == {"variants": 2, "errors": []}
        assert small not in await shop.export()
        await shop.load("bowl,Bowl,Size,l,,20.00,2", "bowl,,,S,'00ab12,14.00,3")
        await shop.load("bowl,Bowl,Size,S,,15.00,3")
        assert await shop.skus("bowl") == ["00ab12", large]
        assert ((await shop.get("/variants/00ab12"))["price"], await shop.available("00ab12")) == (1500, 3)

    run(check)


def test_a_corrected_sku_takes_its_units_along_and_can_be_changed_back() -> None:
    async def check(shop: Merchant) -> None:
        async def reaches(sku: str, units: int) -> None:
            async with asyncio.timeout(20):
                wait = Wait()
                while await shop.available(sku) != units:
                    await wait.pause(0)

        await shop.load("hat,Hat,Size,M,hat-0,10.00,5")
        held = await shop.reserve("hat-0", 2)
        for sku in ("hat-1", "hat-1", "hat-2", "hat-3"):
            assert errors(await shop.load(f"hat,Hat,Size,M,{sku},10.00,5")) == []
            await reaches(sku, 3)
        assert await shop.reserve("hat-0", 1) is None
        await shop.client.post(f"{held}/release")
        await reaches("hat-3", 5)
        await shop.load("hat,Hat,Size,M,hat-0,10.00,5")
        await reaches("hat-0", 5)
        assert [await shop.available(f"hat-{number}") for number in (1, 2, 3)] == [0, 0, 0]

    run(check, partitions=2)


def test_a_conflict_is_an_error_and_changes_nothing() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load("hat,Hat,Size,M,old,10.00,5", "hat,,,L,hat-l,10.00,5")
        await shop.load("hat,Hat,Size,M,hat-m,10.00,5")
        before = await shop.export()
        for row in ("cap,Cap,,,hat-m", "cap,Cap,,,old", "hat,Hat,Size,L,hat-m", "hat,Hat,Size,XL,old"):
            assert errors(await shop.load(f"{row},1.00,9")) == [(2, "Variant SKU")]
        assert len(errors(await shop.upload("/catalogue", "Handle,SKU,Price", "hat,other,1.00"))) == 1
        twice = await shop.load("hat,Hat,Size,M,hat-m,10.00,5", "hat,,,m,other,10.00,5")
        assert errors(twice) == [(3, "Option1 Value")]
        assert await shop.export() == before

    run(check)


def test_a_product_with_a_bad_row_goes_on_sale_when_it_is_corrected() -> None:
    async def check(shop: Merchant) -> None:
        others = [f"p{number},P,,,p{number},1.00,1" for number in range(BATCH_ROWS)]
        for handle, bad, between in (("a", "ten,1", []), ("b", '"1"0,1', []), ("c", "1,1,1", others)):
            good = f"{handle},Coat,Size,S,{handle}-s,9.00,1"
            result = await shop.load(good, *between, f"{handle},,,M,{handle}-m,{bad}")
            assert f"off sale because of a bad row: 1 ('{handle}')" in result["warnings"][0]
            assert await shop.get(f"/products/{handle}") is None
            await shop.load(good, f"{handle},,,M,{handle}-m,9.00,1")
            await shop.load(good, *between, f"{handle},,,M,{handle}-m,{bad}")
            assert await shop.skus(handle) == [f"{handle}-s", f"{handle}-m"]

    run(check)


def test_a_bad_row_still_takes_its_product_off_sale() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load("mug,Mug,,,mug,9.00,1")
        await shop.load("mug,Mug,,,mug,9.00,1,FALSE,inactive", more=",Published,Status")
        assert await shop.get("/products/mug") is None

    run(check)


def test_a_dry_run_says_what_the_import_does_and_changes_nothing() -> None:
    async def check(shop: Merchant) -> None:
        await shop.load("hat,Hat,Size,M,hat-1,10.00,5,Acme", more=",Vendor")
        before = await shop.export()
        pins = [f"pin,{'' if number else 'Pin'},No,{number},pin-{number},1.00,1," for number in range(BATCH_ROWS)]
        rows = (*pins[:-1], "hat,Hat,Size,M,hat-m,12.00,9,", pins[-1])
        preview = await shop.load(*rows, more=",Vendor", query="?dry_run=true")
        assert (await shop.export(), await shop.get("/stock/hat-m")) == (before, None)
        result = await shop.load(*rows, more=",Vendor")
        assert {**preview, "changes": []} == {**result, "changes": []}
        assert (result["added"], result["changed"], result["removed"]) == (BATCH_ROWS, 1, 1)
        assert [(each["action"], each["detail"]) for each in result["changes"]] == [
            ("change", "sku: hat-1 to hat-m, price: 10.00 to 12.00"),
            ("remove", "vendor"),
        ]
        assert {"action": "add", "handle": "pin", "sku": "pin-0", "detail": "variant"} in preview["changes"]
        assert "Quantities not applied" in result["warnings"][0]

    run(check)


def test_only_the_shops_policy_lets_stock_go_below_zero() -> None:
    async def check(shop: Merchant) -> None:
        rows = ("a,A,,,a,1.00,-2,shopify,deny", "b,B,,,b,1.00,-2,shopify,continue", "c,C,,,c,1.00,0,,deny")
        assert "below 0" in (await shop.load(*rows, more=POLICY))["warnings"][0]
        for _ in range(2):
            assert [bool(await shop.reserve(sku, 1)) for sku in "abc"] == [False, True, True]
            assert "warnings" not in await shop.upload("/catalogue", await shop.export())
        assert [await shop.available(sku) for sku in "abc"] == [0, -4, 0]
        await shop.upload("/catalogue", "Handle,SKU,Variant Inventory Policy", "b,b,deny", "c,c,deny")
        assert [bool(await shop.reserve(sku, 1)) for sku in "bc"] == [False, True]
        assert errors(await shop.load("a,A,,,a,1.00,0,shopify,maybe", more=POLICY)) == [
            (2, "Variant Inventory Policy")
        ]

    run(check)


def test_an_export_of_an_earlier_release_leaves_stock_counted() -> None:
    async def check(shop: Merchant) -> None:
        result = await shop.load("mug,Mug,,,mug,9.00,1,,", more=",Inventory tracker,Variant title")
        assert "counted although" in result["warnings"][0]
        assert await shop.reserve("mug", 2) is None

    run(check)


@pytest.mark.parametrize("bad", ["coat,,,M,coat-m,ten,1", 'coat,,,M,coat-m,"1"0,1', "coat,,,M,mug,9.00,1"])
def test_a_product_is_never_on_sale_before_its_distant_bad_row(bad: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def check(shop: Merchant) -> None:
        send, seen = BulkWriter.send, []

        async def send_and_look(*arguments: Any, **options: Any) -> Any:
            reply = await send(*arguments, **options)
            seen.append(await shop.get("/variants/coat-s"))
            return reply

        await shop.load("mug,Mug,,,mug,9.00,1")
        monkeypatch.setattr(BulkWriter, "send", send_and_look)
        others = [f"p{number},P,,,p{number},1.00,1" for number in range(BATCH_ROWS)]
        result = await shop.load("coat,Coat,Size,S,coat-s,9.00,1", *others, bad)
        assert (len(result["errors"]), len(seen) > 2, any(seen)) == (1, True, False)

    run(check)


def test_variants_that_share_a_sku_are_found_by_handle_and_options() -> None:
    async def check(shop: Merchant) -> None:
        async def variants() -> dict[str, tuple[int, int]]:
            listed = [
                each for handle in ("tee", "cap") for each in (await shop.get(f"/products/{handle}"))["variants"]
            ]
            return {each["title"]: (each["price"], await shop.available(each["sku"])) for each in listed}

        await shop.load("tee,Tee,Size,S,TEE,1.00,1")
        result = await shop.load("tee,Tee,Size,L,TEE,2.00,2", "tee,,,S,TEE,1.00,9", "cap,Cap,,,TEE,3.00,3")
        assert (errors(result), "share: 1 ('TEE')" in result["warnings"][0]) == ([], True)
        assert await variants() == {"Tee - S": (100, 1), "Tee - L": (200, 2), "Cap": (300, 3)}
        for row in ("cap,Cap,,,TEE,4.00,3", "tee,Tee,Size,L,TEE,5.00,2"):
            loaded = await shop.load(row)
            assert (len(loaded.pop("changes")), loaded) == (1, {"variants": 1, "errors": [], "changed": 1})
        counts = await shop.upload("/stocktake", "Handle,Option1 Value,SKU,On hand", "tee,L,TEE,7", "cap,,TEE,8")
        assert errors(counts) == []
        assert await variants() == {"Tee - S": (100, 1), "Tee - L": (500, 7), "Cap": (400, 8)}
        export = await shop.export()
        assert (export.count(",TEE,"), "changes" in await shop.upload("/catalogue", export)) == (3, False)
        await shop.load("tee,Tee,Size,S,TEE,1.00,1", "tee,,,L,TEE-L,5.00,7")
        assert (await shop.skus("tee"), (await shop.export()).count(",TEE,")) == (["TEE", "TEE-L"], 2)
        assert errors(await shop.load("mug,Mug,,,MUG,1.00,1", "mug,,,,MUG,1.00,1")) == [(3, "Variant SKU")]

    run(check)


def test_the_log_of_a_shared_sku_in_rules_4_replays() -> None:
    [service] = [each for each in commerce_with().together() if each.name == "catalogue"]
    machine = service.machine(MemorySegmentStore(), PartitionId("catalogue"))
    replay(Path(__file__).parent / "stored" / "catalogue-4.txt", machine)
    product = decode_value(machine.read(encode_value(GetProduct("cap"))), Product)
    assert [each.price for each in product.variants] == [400]
