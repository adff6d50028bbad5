"""Whole files over HTTP: what is imported is exported again, and what was sold does not come back."""

import asyncio
import csv
import io
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import pytest

from ropewalk.systems.commerce.catalogue import importer
from ropewalk.systems.commerce.catalogue.importer import import_once
from ropewalk.systems.commerce.catalogue.limits import BATCH_ROWS, VARIANTS_MAX
from ropewalk.systems.commerce.service import commerce
from tests.runtime.served import client_of, problem
from tests.support import patient_httpx as httpx
from tests.support.attention import ignored_notices

FILE = """\
Handle,Title,Vendor,Tags,Status,Option1 Name,Option1 Value,Variant SKU,Variant Price,Variant Inventory Qty,Image Src,\
Variant Grams,Metafield: care [text]
tee,=Shirt,"Acme, Inc.","cotton, summer",active,Size,1.5,00123,12.50,5,https://example.com/1.jpg,180.5,-30 degrees
tee,,,,,,MAR1,tee-l,13.00,7,https://example.com/2.jpg,200,
mug,'tis a mug,,,draft,,,mug,1234.00,0,,,
"""


def with_shop(check: Callable[[httpx.AsyncClient], Awaitable[None]]) -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, _):
            await check(client)

    asyncio.run(main())


def test_a_file_is_imported_and_says_what_was_not() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        imported = await client.post(
            "/catalogue", content=f"{FILE}hat,,,,,,,hat,1.00,1,,,\ncap,Cap,,,,,,cap,-1,1,,,\n"
        )
        assert imported.status_code == HTTPStatus.OK
        assert imported.json()["variants"] == 3
        found = [(each["line"], each["column"]) for each in imported.json()["errors"]]
        assert found == [(5, "Title"), (6, "Variant Price")]
        assert (await client.get("/variants/00123")).json()["title"] == "=Shirt - 1.5"
        assert (await client.get("/stock/tee-l")).json() == {"on_hand": 7, "reserved": 0, "available": 7}
        assert (await client.get("/variants/mug")).status_code == HTTPStatus.NOT_FOUND

    with_shop(check)


def test_a_file_without_products_is_imported_too() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        imported = await client.post("/catalogue", content=FILE[: FILE.index("tee")] + "\n" * BATCH_ROWS)
        assert (imported.status_code, imported.json()) == (HTTPStatus.OK, {"variants": 0, "errors": []})

    with_shop(check)


def test_an_export_reads_back_to_the_same() -> None:
    exports: list[str] = []

    async def check(client: httpx.AsyncClient) -> None:
        imported = await client.post("/catalogue", content=exports[-1] if exports else FILE)
        assert imported.json() == {"variants": 3, "errors": [], "added": 3}
        exported = await client.get("/catalogue")
        assert exported.headers["content-type"].startswith("text/csv")
        exports.append(exported.text)

    with_shop(check)
    with_shop(check)
    assert exports[0] == exports[1]
    mug, tee, large = csv.DictReader(io.StringIO(exports[0]))
    assert (mug["Title"], mug["Status"], mug["Price"]) == ("'tis a mug", "draft", "1234.00")
    assert (tee["Title"], tee["SKU"], tee["Option1 value"]) == ("'=Shirt", "'00123", "'1.5")
    assert (tee["Inventory quantity"], tee["Weight value (grams)"]) == ("5", "180.5")
    assert (tee["Metafield: care [text]"], large["Option1 value"], large["Image position"]) == (
        "'-30 degrees", "'MAR1", "2",
    )  # fmt: skip


def test_what_was_sold_does_not_come_back() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        await client.post("/catalogue", content=FILE)
        yesterday = (await client.get("/catalogue")).content
        reserved = await client.post("/reservations", json={"lines": [{"sku": "tee-l", "quantity": 4}]})
        await client.post(f"/reservations/{reserved.json()['id']}/claim")
        for file in (yesterday, FILE):
            assert (await client.post("/catalogue", content=file)).json()["variants"] == 3
            assert (await client.get("/stock/tee-l")).json()["on_hand"] == 3

    with_shop(check)


def test_a_repeat_of_an_import_undoes_nothing() -> None:
    async def check(client: httpx.AsyncClient) -> None:
        headers = {"Idempotency-Key": '"import-1"'}
        first = await client.post("/catalogue", content=FILE, headers=headers)
        await client.patch("/variants/tee-l", json={"price": 1})
        assert (await client.post("/catalogue", content=FILE, headers=headers)).json() == first.json()
        assert (await client.get("/variants/tee-l")).json()["price"] == 1
        other = await client.post("/catalogue", content=FILE.replace("13.00", "14.00"), headers=headers)
        assert problem(other)["type"] == "urn:ropewalk:problem:key_reused"

    with_shop(check)


def test_a_restart_with_the_same_file_brings_back_no_price() -> None:
    async def main() -> None:
        async with client_of(commerce) as (client, node):
            first = await import_once(node, io.BytesIO(FILE.encode()))
            assert first is not None
            assert first.variants == 3
            await client.patch("/variants/tee-l", json={"price": 1})
            assert await import_once(node, io.BytesIO(FILE.encode())) is None
            assert (await client.get("/variants/tee-l")).json()["price"] == 1
            assert await import_once(node, io.BytesIO(FILE.replace("13.00", "14.00").encode())) is not None
            assert (await client.get("/variants/tee-l")).json()["price"] == 1400

    asyncio.run(main())


def test_a_large_file_is_imported_in_order() -> None:
    count = 3 * BATCH_ROWS

    async def check(client: httpx.AsyncClient) -> None:
        rows = "".join(f"p{number // 1_000},{'P' * (number % 1_000 == 0)},s{number},1,2\n" for number in range(count))
        imported = await client.post("/catalogue", content=f"Handle,Title,SKU,Price,Inventory quantity\n{rows}")
        assert imported.json() == {"variants": count, "errors": [], "added": count}
        exported = csv.DictReader(io.StringIO((await client.get("/catalogue")).text))
        assert [(row["SKU"], row["Inventory quantity"]) for row in exported] == [
            (f"s{number}", "2") for number in range(count)
        ]

    with_shop(check)


@pytest.mark.parametrize("content", [b"", b"{}", b"name,age\nada,36\n", b"[" * 100_000])
def test_what_is_no_product_csv_changes_nothing(content: bytes) -> None:
    async def check(client: httpx.AsyncClient) -> None:
        await client.post("/catalogue", content=FILE)
        before = (await client.get("/catalogue")).content
        refused = await client.post("/catalogue", content=content)
        assert (refused.status_code, "no product CSV" in problem(refused)["detail"]) == (HTTPStatus.BAD_REQUEST, True)
        assert (await client.get("/catalogue")).content == before

    with_shop(check)


@pytest.mark.anyio
async def test_cells_that_would_change_a_sale_are_imported_with_a_warning() -> None:
    head = "Title,Price,Inventory quantity,Gift Card,Variant Taxable,Variant Fulfillment Service"
    usual = (
        f"{head},Included / Canada,Price / Canada,Google Shopping / Gender\nMug,9,1,FALSE,false,manual,TRUE,,any\n"
    )
    async with client_of(commerce) as (client, _):
        assert "warnings" not in (await client.post("/catalogue", content=usual)).json()
        imported = (
            await client.post("/catalogue", content=f"{usual}Card,9,1,FALSE,exempt,amazon,FALSE,12,\n")
        ).json()
        assert (imported["variants"], imported["errors"]) == (2, [])
        headings = [
            "Variant Taxable",
            "Variant Fulfillment Service",
            "Included / Canada",
            "Price / Canada",
        ]
        expected = [f"{each!r} is ignored, first in line 3" for each in headings]
        assert [each.partition(". ")[0] for each in imported["warnings"]] == expected
        assert len(ignored_notices((await client.get("/health")).json())) == len(headings)


@pytest.mark.anyio
async def test_each_row_of_a_gift_card_that_would_go_on_sale_is_refused() -> None:
    file = (
        "Handle,Title,Status,Gift Card,Option1 Value,SKU,Price,Inventory quantity\n"
        "card,Card,active,TRUE,50,card-50,50,9\ncard,,,,100,card-100,100,9\n"
        "old,Old card,archived,TRUE,,old,5,9\nmug,Mug,active,FALSE,,mug,9,9\n"
    )
    async with client_of(commerce) as (client, _):
        imported = (await client.post("/catalogue", content=file)).json()
        assert [(each["line"], each["column"]) for each in imported["errors"]] == [(2, "Gift Card"), (3, "Gift Card")]
        assert [each["handle"] for each in (await client.get("/products")).json()["items"]] == ["mug"]


@pytest.mark.anyio
@pytest.mark.parametrize("cause", ["conflict", "limit"])
async def test_a_product_whose_last_row_is_refused_is_never_on_sale(cause, monkeypatch) -> None:
    monkeypatch.setattr(
        "ropewalk.systems.commerce.catalogue.csv_reader.BATCH_ROWS", 1 if cause == "conflict" else VARIANTS_MAX // 4
    )
    last = "tee,,,S,tee-l,9" if cause == "conflict" else "\n".join(f"tee,,,{n},{n},9" for n in range(VARIANTS_MAX))
    head = "Handle,Title,Status,Option1 Value,SKU,Price\n"
    stored = f"{head}tee,Tee,draft,S,tee-s,9\ntee,,,L,tee-l,9\n"
    first = "tee,Tee,active,M,tee-m,9\n"
    async with client_of(commerce) as (client, _):
        assert (await client.post("/catalogue", content=stored)).json()["errors"] == []
        put, statuses = importer._Writing._put, []

        async def observed(*given):
            updated = await put(*given)
            statuses.append((await client.get("/products/tee")).status_code)
            return updated

        monkeypatch.setattr(importer._Writing, "_put", observed)
        imported = (await client.post("/catalogue", content=f"{head}{first}mug,Mug,active,,mug,9\n{last}\n")).json()
        assert imported["errors"]
        assert set(statuses) == {404}
