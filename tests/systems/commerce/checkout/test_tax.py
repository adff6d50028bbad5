"""Which tax a checkout has, how the protocol shows it, and how refunds return it. The rates are made up."""

import asyncio
import csv
import json
from random import Random

import msgspec
import pytest

from ropewalk.core import encode_value
from ropewalk.systems.commerce.checkout.documents import Address, Item, Order, OrderLine, Progress, Units
from ropewalk.systems.commerce.checkout.messages import GetLocalTax, Look, PutShop
from ropewalk.systems.commerce.checkout.state import OrderKept
from ropewalk.systems.commerce.checkout.tax_checks import ambiguities_in
from ropewalk.systems.commerce.checkout.tax_index import UnclearAddress, index_of, tax_at
from ropewalk.systems.commerce.checkout.tax_rates import TaxSettings, rates_for
from ropewalk.systems.commerce.checkout.tax_records import OrderTax, TaxAmount, TaxLine
from ropewalk.systems.commerce.checkout.tax_refunds import with_refunded_tax
from ropewalk.systems.commerce.service import commerce
from tests.cli.running import ropewalk
from tests.runtime.served import client_of
from tests.support.waiting import until
from tests.systems.commerce.checkout.shops import SHOP, lines, paying, shipping, shop_client
from tests.systems.commerce.checkout.test_protocol import change, create

pytestmark = pytest.mark.anyio

VAT = {"title": "VAT", "percent": 19, "country": "DE", "on_shipping": True}
RATES = [
    {"title": "State", "percent": 4, "country": "US", "regions": ["NY"], "on_shipping": True},
    {"title": "City", "percent": 4.875, "country": "US", "regions": ["New York"], "postcodes": ["100", "112"]},
    {"title": "City", "percent": "1.50", "country": "US", "regions": ["NY"], "postcodes": ["11299"]},
    VAT,
    {"title": "VAT", "percent": 7, "country": "Germany", "tax_code": "books"},
    {"title": "IVA", "percent": 0, "country": "ES", "regions": ["CN", "Canarias"]},
    {"title": "IVA", "percent": 21, "country": "ES"},
    {"title": "IVA", "percent": 4, "country": "ES", "tax_code": "books", "overrides_local_rates": False},
    {"title": "QST", "percent": 9.975, "country": "CA", "regions": ["QC"]},
    {"title": "VAT", "percent": 20, "country": "GB", "postcodes": ["BT"]},
]
REGIONS = {"Spain": {"ES-CN": ["Canarias", "Canary Islands"], "MD": ["Madrid"]}, "CA": {"QC": ["PQ"]}}
GOODS = """Handle,Title,SKU,Price,Inventory quantity,Variant Taxable,Tax code,Requires shipping
bread,Bread,bread,10.00,9,false,,TRUE
book,Book,book,10.70,9,TRUE,Books,TRUE
song,Song,song,1.50,9,,,FALSE
voucher,Voucher,voucher,20.00,9,FALSE,,FALSE
"""


@pytest.fixture
async def client(monkeypatch):
    monkeypatch.setenv("SIMULATION_SECRET", "s3cret")
    async with shop_client() as client:
        assert (await client.post("/catalogue", content=GOODS)).json()["errors"] == []
        await set_tax(client, rates=RATES, shipping_follows_goods=False)
        yield client


async def set_tax(client, **tax):
    response = await client.put("/shop", json={**SHOP, "tax": {"regions": REGIONS, **tax}})
    assert response.is_success, response.text


def to(country, region="", postcode=""):
    fulfillment = shipping(country)
    fulfillment["methods"][0]["destinations"][0] |= {"address_region": region, "postal_code": postcode}
    return fulfillment


def totals(document):
    """Return the entries by label, after the checks that the protocol lets an agent make."""
    *parts, total = entries = document["totals"]
    assert [each["type"] for each in entries if "total" in each["type"]] == ["subtotal", "total"]
    assert sum(each["amount"] for each in parts) == total["amount"]
    assert sum(each["amount"] for each in total.get("lines", [total])) == total["amount"]
    assert all((each["amount"] < 0) == (each["type"] == "discount") for each in entries)
    return {each.get("display_text") or each["type"]: each["amount"] for each in [*entries, *total.get("lines", ())]}


async def pay(client, checkout):
    done = (await client.post(f"/checkout-sessions/{checkout['id']}/complete", json=paying())).raise_for_status()
    return (await client.get(f"/order-records/{done.json()['order']['id']}")).json()


async def refund(client, record, **body):
    (await client.post(f"/payments/{record['payment_id']}/refund", json=body)).raise_for_status()
    return (await client.get(f"/order-records/{record['id']}")).json()


def noted(id_, amount, **more):
    when = {"occurred_at": "2026-01-01T00:00:00", "status": "completed"}
    return {"id": id_, "type": "refund", **when, "totals": [{"type": "total", "amount": -amount}], **more}


@pytest.mark.parametrize(
    ("place", "code", "expected"),
    [
        ("US,NY,10001", "", ["4", "4.875"]),
        ("usa, new york ,10001-1234", "books", ["4", "4.875"]),
        ("US,us-ny,11299", "", ["4", "1.5"]),
        ("US,N.Y.,14201", "", ["4"]),
        ("US,Oregon,", "", []),
        ("US,,10001", "", "address_region"),
        ("US,New Yrok,10001", "", "address_region"),
        ("US,NY,", "", "postal_code"),
        ("US,NY,10", "", "postal_code"),
        ("US,NY,501", "", "postal_code"),
        ("US,NY,6390-1234", "", "postal_code"),
        ("US,MA,2134", "", []),
        ("US,OR,12207", "", "postal_code"),
        ("US,OR,12207-1234", "", "postal_code"),
        ("US,OR,97301", "", []),
        ("US,TN,42223", "", []),
        ("US,AE,09210", "", []),
        ("US,NY,NY 10001", "", "postal_code"),
        ("Canada,Québec,", "", ["9.975"]),
        ("DE,,", "unknown", ["19"]),
        ("DE,,", "BOOKS", ["7"]),
        ("ES,Madrid,", "books", ["4"]),
        ("ES,canarias,", "books", ["0"]),
        ("ES,Canary Islands,", "", ["0"]),
        ("ES,Kanaren,", "", "address_region"),
        ("CA,PQ,", "", ["9.975"]),
        ("CA,Ontario,", "", []),
        ("DE,,D-10115", "", ["19"]),
        ("UK,,bt1 1aa", "", ["20"]),
        ("FR,,", "", []),
        ("Atlantis,,", "", "address_country"),
    ],
)
def test_the_most_specific_rate_of_each_title_applies_if_the_address_decides_it(place, code, expected):
    country, region, postcode = place.split(",")
    address = Address(address_country=country, address_region=region, postal_code=postcode)
    index = index_of(msgspec.convert({"rates": RATES, "regions": REGIONS}, TaxSettings))
    local = tax_at(index, address, included=False)
    if isinstance(local, UnclearAddress):
        assert local.field == expected
    else:
        assert [each.percent_text for each in rates_for(local.rates, code)] == expected


def test_a_zip_code_of_a_distant_state_counts_only_if_a_rate_of_its_state_names_it():
    index = index_of(settings(STATE, CITY | {"postcodes": ["90210"]}))
    addresses = [Address(address_country="US", address_region="PA", postal_code=each) for each in ("90210", "90211")]
    assert [isinstance(tax_at(index, each, included=False), UnclearAddress) for each in addresses] == [False, True]


async def test_added_tax_follows_discounts_and_is_refunded_at_the_orders_own_rates(client, tmp_path, monkeypatch):
    cart = {"line_items": lines(rose=2, bread=1), "discounts": {"codes": ["TENTH"]}}
    checkout = await create(client, **cart, fulfillment=to("US", "NY", "10001"))
    # 4 % of 63.00 and of 5.00, and 4.875 % of 63.00.
    taxes = {"State 4%": 252 + 20, "City 4.875%": 307}
    assert totals(checkout) == {"subtotal": 8000, "A tenth off": -800, "Shipping": 500, **taxes, "total": 8279}
    record = await pay(client, checkout)
    assert (record["total"], record["order"]["totals"]) == (8279, checkout["totals"])

    await set_tax(client, rates=[VAT], included=True)
    await refund(client, record, amount=900, lines={"bread": 1})
    await refund(client, record, amount=3430 + 520, lines={"rose": 1})
    (await client.put(f"/orders/{record['id']}", json={"adjustments": [noted("cash", 1000)]})).raise_for_status()
    record = await refund(client, record)
    assert [each["tax"] for each in record["tax"]["refunds"]] == [0, 280 + 20, 81, 198]
    assert [each["amount"] for each in record["order"]["adjustments"][1]["totals"][0]["lines"]] == [-3650, -300]
    erased = (await client.delete(f"/order-records/{record['id']}/buyer")).json()
    assert erased["tax"] == record["tax"]

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    url, file = ("--url", str(client.base_url)), tmp_path / "orders.csv"
    query = "SELECT title, sum(greatest(tax, 0)) a, sum(tax) b, sum(net) c FROM order_taxes GROUP BY 1 ORDER BY 1"
    done = await asyncio.to_thread(ropewalk, "sql", query, "--json", *url)
    rows = [[*json.loads(line).values()] for line in done.stdout.splitlines()]
    assert rows == [["City", 307, 0, 0], ["State", 272, 0, 0]], done.stderr
    await asyncio.to_thread(ropewalk, "commerce", "export-orders", str(file), *url)
    exported = [(row["tax"], row["tax_refunded"]) for row in csv.DictReader(file.read_text().splitlines())]
    assert exported == [("5.79", "5.79"), ("", "")]


async def test_included_tax_itemizes_the_total_and_a_revoked_order_returns_it(client):
    await set_tax(client, rates=RATES, included=True, shipping_follows_goods=False)
    checkout = await create(client, line_items=lines(rose=1, book=1), fulfillment=to("DE"))
    itemized = {"Total, including 7.09 USD tax": 5070, "Net": 4361, "VAT 19%": 559 + 80, "VAT 7%": 70}
    assert totals(checkout) == {"subtotal": 4570, "Shipping": 500, **itemized}
    record = await pay(client, checkout)
    compensate = f"/sagas/{record['payment_id']}/compensate"
    (await client.post(compensate, json={"who": "ada", "why": "fraud"})).raise_for_status()

    async def refunds():
        return (await client.get(f"/order-records/{record['id']}")).json()["tax"]["refunds"]

    assert [each["tax"] for each in await until(refunds)] == [709]


STATE = {"title": "Sales tax", "percent": 6, "country": "US", "regions": ["PA"]}
CITY = STATE | {"percent": 8, "postcodes": ["191"]}
CLOTHING = STATE | {"percent": 0, "tax_code": "clothing"}
OVERRIDING = CLOTHING | {"overrides_local_rates": True}


def settings(*rates, **options):
    return msgspec.convert({"rates": rates, **options}, TaxSettings)


@pytest.mark.parametrize(
    ("rates", "percent", "is_hidden"),
    [
        ([CITY, CLOTHING], "8", True),
        ([CITY | {"regions": []}, CLOTHING], "8", True),
        ([CLOTHING | {"regions": []}], "6", True),
        ([CITY, CLOTHING | {"overrides_local_rates": False}], "8", False),
        ([CITY, OVERRIDING], "0", False),
        ([CITY, OVERRIDING | {"regions": []}], "0", False),
        ([CITY, OVERRIDING, CLOTHING | {"percent": 2, "postcodes": ["191"]}], "2", False),
        ([CITY, CLOTHING, CLOTHING | {"percent": 2, "postcodes": ["191"]}], "2", False),
        ([CITY | {"regions": ["NY"], "postcodes": ["100"]}, CLOTHING], "0", False),
        ([CITY | {"percent": 0}, CLOTHING], "0", False),
        ([CITY | {"postcodes": ["15"]}, CLOTHING | {"postcodes": ["19"]}], "0", False),
    ],
)
def test_a_tax_code_outranks_a_place_if_declared_and_is_otherwise_refused_as_hidden(rates, percent, is_hidden):
    tax = settings(STATE, *rates)
    address = Address(address_country="US", address_region="PA", postal_code="19103")
    local = tax_at(index_of(tax), address, included=False)
    assert [each.percent_text for each in rates_for(local.rates, "Clothing", overriding=local.overriding)] == [
        percent
    ]
    assert ["overrides_local_rates" in each for each in ambiguities_in(tax)] == [True] * is_hidden


@pytest.mark.parametrize(
    ("tax", "paths"),
    [
        (settings(STATE, CITY | {"title": "Sales\N{NO-BREAK SPACE}Tax "}), ["tax.rates[1].title"]),
        (settings(VAT, VAT | {"title": "Vat", "country": "AT"}), []),
        (settings(VAT, VAT | {"title": "VAT\N{ZERO WIDTH SPACE}"}), ["tax.rates[1].title"]),
        (settings(CITY | {"regions": []}, STATE | {"title": "Sales Tax"}), ["tax.rates[0].title"]),
        (settings(CITY, CITY | {"title": "SALES TAX", "postcodes": ["152"]}), []),
        (settings(STATE | {"postcodes": ["191", "1910", "2134", "21341234"]}), ["tax.rates[0].postcodes"] * 2),
        (settings(STATE | {"regions": ["PR"], "postcodes": ["009", "901"]}), ["tax.rates[0].postcodes"]),
        (settings(STATE | {"regions": ["MA", "MD"], "postcodes": ["213", "2134"]}), ["tax.rates[0].postcodes"]),
        (settings(STATE | {"regions": ["TN"], "postcodes": ["42223"]}), []),
        (settings(VAT | {"postcodes": ["010", "0106", "1067"]}), ["tax.rates[0].postcodes"]),
        (settings(VAT | {"country": "AT", "postcodes": ["1010"]}, STATE | {"postcodes": ["02134"]}), []),
        (settings(STATE, shipping_follows_goods=True), []),
    ],
)
def test_ambiguous_settings_are_found_with_their_field(tax, paths):
    assert [each.partition(": ")[0] for each in ambiguities_in(tax)] == paths


@pytest.mark.parametrize(
    ("differences", "suffices"),
    [({}, True), ({"percent": 9}, False), ({"on_shipping": True}, False), ({"tax_code": "a", "percent": 0}, False)],
)
def test_a_zip_code_suffices_if_its_longer_codes_pay_the_same(differences, suffices):
    index = index_of(settings(CITY, CITY | {"postcodes": ["191031234"]} | differences))
    local = tax_at(index, Address(address_country="US", address_region="PA", postal_code="19103"), included=False)
    assert isinstance(local, UnclearAddress) != suffices


@pytest.mark.parametrize(
    ("postcode", "titles"),
    [
        ("E1 4AB", ["E", "E1"]),
        ("E1W 1AA", ["E", "E1"]),
        ("e145ab", ["E", "E14", "E145"]),
        ("E14 9AB", ["E", "E14"]),
        ("EH1 1AA", []),
        ("E14", None),
    ],
)
async def test_a_british_postcode_ends_at_its_area_or_district(client, postcode, titles):
    rates = [
        {"title": each, "percent": 1, "country": "GB", "postcodes": [each]} for each in ("E", "E1", "E14", "E145")
    ]
    await set_tax(client, rates=rates)
    checkout = await create(client, fulfillment=to("GB", "", postcode))
    assert checkout["status"] == ("incomplete" if titles is None else "ready_for_complete")
    assert [each["display_text"][:-3] for each in checkout["totals"] if each["type"] == "tax"] == (titles or [])


async def test_shipping_follows_the_goods_by_default_and_saved_settings_can_be_saved_again(client):
    for rates, follows in ([STATE], None), ([VAT], True):
        await set_tax(client, rates=rates)
        saved = (await client.get("/shop")).json()
        assert saved["tax"].get("shipping_follows_goods") is follows
        assert (await client.put("/shop", json=saved)).json() == saved
    assert totals(await create(client, line_items=lines(bread=1), fulfillment=to("DE")))["total"] == 1500


async def test_ambiguous_rates_are_refused_and_a_short_zip_code_leaves_a_checkout_incomplete(client):
    before = (await client.get("/shop")).json()
    hidden = [CLOTHING | {"tax_code": f"code {number}"} for number in range(7)]
    response = await client.put("/shop", json={**SHOP, "tax": {"rates": [CITY, *hidden]}})
    assert (response.status_code, response.json()["detail"].count("overrides_local_rates")) == (422, 5)
    assert response.json()["detail"].endswith("The rates have 7 such mistakes in all.")
    assert (await client.get("/shop")).json() == before
    checkout = await create(client, fulfillment=to("US", "NY", "6390"))
    assert checkout["status"] == "incomplete"
    assert "leading zero" in checkout["messages"][0]["content"]
    refused = await client.put("/shop", json={"tax": {"rates": [STATE | {"overrides_local_rates": True}]}})
    assert "tax.rates[0].overrides_local_rates" in refused.json()["detail"]


async def test_shipping_follows_the_shipped_goods_and_is_refunded_with_them(client, tmp_path, monkeypatch):
    levy = {"title": "Levy", "percent": 10, "country": "DE", "tax_code": "books"}
    await set_tax(client, rates=[*RATES, levy], shipping_follows_goods=True)
    assert totals(await create(client, line_items=lines(bread=1), fulfillment=to("DE")))["total"] == 1500

    cart = {"line_items": lines(rose=1, book=1, bread=1, song=1), "discounts": {"codes": ["TENTH"]}}
    checkout = await create(client, **cart, fulfillment=to("DE"))
    # The shares of shipping are 3.14, 0.96 and 0.90. The song has none, and the levy is not on shipping.
    assert totals(checkout).items() >= {"VAT 19%": 599 + 26 + 60, "VAT 7%": 67 + 7, "Levy 10%": 96}.items()
    record = await pay(client, checkout)
    amounts = [(each["discount"], each["tax"], each["paid"]) for each in record["lines"]]
    assert amounts == [(-350, 599, 3749), (-107, 163, 1126), (-100, 0, 900), (-15, 26, 161)]
    assert sum(paid for *_, paid in amounts) + 500 + 60 + 7 == record["total"]

    await refund(client, record, amount=900 + 90, lines={"bread": 1})
    await refund(client, record, amount=1126 + 96 + 7, lines={"book": 1})
    record = await refund(client, record)
    assert [each["tax"] for each in record["tax"]["refunds"]] == [0, 163 + 7, 599 + 26 + 60]

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    query = "SELECT line, tax FROM order_taxes WHERE refund = 0 AND line <= 0 ORDER BY 1"
    done = await asyncio.to_thread(ropewalk, "sql", query, "--json", "--url", str(client.base_url))
    assert [[*json.loads(line).values()] for line in done.stdout.splitlines()] == [[-2, 7], [-1, 60]], done.stderr


async def test_each_parcel_is_taxed_by_its_own_goods_also_if_they_are_free(client):
    await set_tax(client, rates=RATES, shipping_follows_goods=True, included=True)
    fulfillment = to("DE")
    fulfillment["methods"][0]["groups"] = [{"selected_option_id": "post"}, {"selected_option_id": "plane"}]
    split = {"platform": {"supports_multi_group": True}, "fulfillment": fulfillment}
    record = await pay(client, await create(client, line_items=lines(song=1, bread=1, book=1), **split))
    shares = [(each["shipping_of"], each["net"]) for each in record["tax"]["lines"][3:]]
    assert shares == [("li_2", 500), ("li_3", 2336)]
    assert record["lines"][2] == {"id": "li_3", "discount": 0, "tax": 70, "paid": 1070}

    (await client.patch("/variants/book", json={"price": 0})).raise_for_status()
    assert totals(await create(client, line_items=lines(book=1), fulfillment=to("DE")))["VAT 7%"] == 33


async def test_a_checkout_cannot_be_paid_until_an_address_decides_its_tax(client):
    shipped = await create(client, fulfillment=to("US"))
    download = await create(client, line_items=lines(song=1))
    for checkout, path in (shipped, "destinations[0].address_region"), (download, "billing_address.address_country"):
        assert [(each["code"], each["path"].endswith(path)) for each in checkout["messages"]] == [("missing", True)]
        refused = await client.post(f"/checkout-sessions/{checkout['id']}/complete", json=paying())
        assert (refused.status_code, "Tax depends on" in refused.text) == (400, True)
    await change(client, download, payment={"instruments": [{"billing_address": {"address_country": "DE"}}]})
    assert totals(await change(client, download)) == {"subtotal": 150, "VAT 19%": 29, "total": 179}
    assert totals(await change(client, download, fulfillment=to("FR")))["total"] == 150
    assert "tax" not in await pay(client, await change(client, download, line_items=lines(voucher=1)))


async def test_invalid_settings_name_their_field_and_change_nothing(client):
    before = (await client.get("/shop")).json()
    mistakes = [("percent", each) for each in (-1, 101, "NaN", "19%", 0.00001, "1e-999999999", "1e999999999", None)]
    mistakes += [("country", "EU"), ("regions", ["Narnia"]), ("regions", "NY"), ("postcodes", ["10*"])]
    mistakes += [("postcodes", [100]), ("tax_code", "books"), ("title", ""), ("rate", 1), ("country", "Germany")]
    for field, value in mistakes:
        rates = [VAT, VAT | {"country": "US", field: value}]
        response = await client.put("/shop", json={"tax": {"rates": rates}})
        assert response.is_client_error, response.text
        assert "tax.rates[1]" in response.text
        assert ("same title and place" if value == "Germany" else field) in response.text
    assert (await client.get("/shop")).json() == before == (await client.put("/shop", json=before)).json()


async def test_an_unknown_region_is_an_error_for_the_shop_and_for_the_buyer(client):
    mistakes = {
        "List all regions of ES in tax.regions": {},
        "ES has no region 'CN'": {"ES": {"MD": []}},
        "Unknown country 'EU'": {"EU": {}},
        "Invalid name '-'": {"ES": {"CN": ["-"]}},
        "'cn' already names the region CN": {"ES": {"CN": [], "MD": ["cn"]}},
    }
    for message, regions in mistakes.items():
        response = await client.put("/shop", json={"tax": {"rates": RATES, "regions": regions}})
        assert (response.status_code, message in response.text) == (422, True), response.text
    checkout = await create(client, fulfillment=to("ES", "Kanaren"))
    assert checkout["status"] == "incomplete"
    assert checkout["messages"][0]["content"].endswith("address_region, which is invalid. Use one of CN, MD.")


async def test_a_checkout_reads_only_its_own_rates_and_none_that_were_removed():
    async with client_of(commerce) as (client, node):

        async def read_with(postcodes):
            await set_tax(client, rates=[VAT | {"postcodes": [str(each)]} for each in postcodes])
            queries = Look(), GetLocalTax(Address(address_country="DE", postal_code="10115"))
            return b"".join([encode_value((await node.ask(each)).value) for each in queries])

        read = await read_with([10115])
        assert b"VAT" in read
        assert await read_with(range(10115, 12000)) == read
        assert b"VAT" not in await read_with([10116])
        unchecked = msgspec.convert({"shop": {"tax": {"rates": RATES}}}, PutShop)
        assert b"invalid_settings" in encode_value((await node.call(unchecked)).value)


def test_any_refunds_add_up_to_each_tax_and_never_change_an_earlier_one():
    for seed in range(150):
        random = Random(seed)
        taxed = []
        for id_ in "a", "b", None:
            taxes = [TaxAmount("", "", "", "", random.randrange(9)) for _ in range(random.randrange(4))]
            taxed.append(TaxLine(id_, random.choice([0, 1, 7, 99]), tuple(taxes)))
        ordered = tuple(OrderLine(id_, Item(id_), Units(3, 3), ()) for id_ in "ab")
        kept = OrderKept(Order("o", "c", "", ordered, Progress(()), "USD", ()), "", tax=OrderTax(False, tuple(taxed)))
        left = sum(sum(each.amounts) for each in taxed)
        while left:
            amount = random.choice([1, random.randint(1, left)])
            units = random.choice([7, [{"id": []}], [{"id": random.choice("abc"), "quantity": -random.randrange(5)}]])
            adjustments = [*kept.order.adjustments, noted(str(left), amount, line_items=units)]
            random.shuffle(adjustments)
            earlier, left = {*kept.tax.refunds}, left - amount
            kept = with_refunded_tax(kept, msgspec.structs.replace(kept.order, adjustments=tuple(adjustments)))
            [new] = {*kept.tax.refunds} - earlier
            assert sum(map(sum, new.lines)) == amount, seed
            assert min(map(min, new.lines)) >= 0, seed
        for index, line in enumerate(taxed):
            for column, charged in enumerate(line.amounts):
                assert sum(each.lines[index][column] for each in kept.tax.refunds) == charged, seed
