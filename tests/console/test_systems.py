"""Each system that runs brings its own page, with what its field asks first."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from ropewalk.core import Finding
from ropewalk.errors import NotAccepted
from ropewalk.replication.sites.service import at_site
from ropewalk.runtime.service.handles import ServiceHandle
from ropewalk.runtime.service.panels import Fact, Panel, Rows
from ropewalk.systems.clinical.service import clinical
from ropewalk.systems.commerce.service import commerce_with
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from ropewalk.systems.payments.ach import write
from ropewalk.systems.payments.ach.samples import MEADOW, bulk
from ropewalk.systems.payments.demo import scenario
from ropewalk.systems.payments.service import payments_with
from tests.console.consoles import Opened, consoled
from tests.console.test_browser import check, show
from tests.console.test_pages import with_console
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.logistics.map.browser import Page, opened


@pytest.fixture(scope="module")
def browser() -> Iterator[Page]:
    with opened("data:text/html,") as page:
        page.ask("Log.enable")
        yield page


async def headline(console: Opened, name: str, browser: Page) -> str:
    """Return the headline of a system, which is on the first page and on its own, which everybody can read."""
    await asyncio.to_thread(check, browser, f"{console.url}/console/systems/{name}")
    # An open page would go on asking a console that has stopped, and its errors would be those of the next page.
    await asyncio.to_thread(show, browser, "data:text/html,")
    panel = await console.data(f"/systems/{name}")
    page = (await console.http.get(f"/console/systems/{name}")).text
    assert all(each["name"] in page for each in panel["facts"])
    assert f'href="/console/systems/{name}"' in (await console.http.get("/console")).text
    return str(panel["headline"])


def test_logistics_counts_silent_devices(browser: Page) -> None:
    @with_console(logistics)
    async def _(console: Opened) -> None:
        fix = {"id": "van", "lat": 52.5, "lon": 13.4, "timestamp": 1_767_258_600}
        (await console.http.get("/", params=fix)).raise_for_status()
        assert await headline(console, "logistics", browser) == "1 of 1 device silent"
        panel = await console.data("/systems/logistics")
        assert panel["tables"][0]["rows"] == [["van", "2026-01-01 09:10:00"]]
        found = await console.http.get("/console/find?q=van")
        assert found.headers["location"] == "/console/events?service=tracks&key=van"


def test_commerce_shows_what_is_sold_out(browser: Page) -> None:
    @with_console(commerce_with(partitions=2))
    async def _(console: Opened) -> None:
        lamp = "Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,49.00,0\n"
        (await console.http.post("/catalogue", content=lamp)).raise_for_status()
        await console.until("/systems/commerce", lambda panel: "sold out" in panel["headline"])
        assert await headline(console, "commerce", browser) == "1 SKU sold out"


async def page_with(console: Opened, name: str, text: str) -> str:
    async def page() -> str:
        html = (await console.http.get(f"/console/systems/{name}")).text
        return html if text in html else ""

    return await until(page)


def tables_of(panel: Any) -> dict[str, Any]:
    return {each["title"]: each["rows"] for each in panel["tables"]}


def test_payments_shows_banks_caps_windows_and_positions_in_dollars(
    browser: Page, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scenario, "BULK_ACCOUNTS", 4)

    @with_console(payments_with(shards=2))
    async def _(console: Opened) -> None:
        bank = scenario.DemoBank(console.nodes["payments"], console.http)
        await bank.open()
        # Harbor pays $1.00 to a customer of its own, and $80.19 to one of Cordage.
        await bank.submit(write(bulk(2, accounts=4)), on_part=lambda _: None)
        await bank.settle()
        tables = tables_of(await console.until("/systems/payments", lambda panel: len(panel["tables"]) == 3))
        assert await headline(console, "payments", browser) == "4 banks, $81.19 settled in the last window"
        assert [
            "HEMP MEADOW CREDIT UNION",
            MEADOW.routing_number,
            "$525,000.00",
            "$1,000,000.00",
            "$1,525,000.00",
        ] in tables["Banks"]
        assert tables["Settlement windows"][0][2:] == [2, 0, 0, "closed", "$81.19"]
        assert sorted(tables["Positions in the last window"]) == [
            ["CORDAGE SAVINGS BANK", "$0.00", "$80.19", "$80.19"],
            ["HARBOR NATIONAL BANK", "$81.19", "$1.00", "-$80.19"],
        ]


def test_clinical_shows_a_cut_link_with_its_lag_and_then_the_conflict(browser: Page) -> None:
    @with_console(at_site(clinical, "south", secret=""))
    async def _(south: Opened) -> None:
        async with consoled(at_site(clinical, "north", peers=[south.url], secret="")) as north:

            async def tables_at(headline: str) -> dict[str, Any]:
                return tables_of(
                    await north.until("/systems/clinical.north", lambda panel: panel["headline"] == headline)
                )

            await tables_at("No conflicts, in sync with 1 other site")
            (await north.http.put("/exchange/south", json={"open": False})).raise_for_status()
            for site, gender in ((north, "male"), (south, "female")):
                patient = {"resourceType": "Patient", "id": "1", "gender": gender}
                (await site.http.put("/fhir/Patient/1", json=patient)).raise_for_status()
            [row] = (await tables_at("No known conflicts, out of sync with 1 other site"))["Other sites"]
            assert (row[:3], row[4]) == (["south", "cut", 0], 1)
            (await north.http.put("/exchange/south", json={"open": True})).raise_for_status()
            [row] = (await tables_at("1 open conflict, in sync with 1 other site"))["Open conflicts"]
            assert row[:2] == ["Patient/1", "north, south"]
            assert (await headline(north, "clinical.north", browser)).startswith("1 open conflict")
            await page_with(north, "clinical.north", "Records with conflicting versions at clinical.north: 1")


def test_a_clinical_site_without_peers_mentions_none() -> None:
    @with_console(at_site(clinical, "north", secret=""))
    async def _(console: Opened) -> None:
        patient = {"resourceType": "Patient", "id": "1"}
        (await console.http.put("/fhir/Patient/1", json=patient)).raise_for_status()
        assert (await console.data("/systems/clinical.north"))["headline"] == "No conflicts"


def test_media_counts_the_copies_of_its_segments(browser: Page, tmp_path: Path) -> None:
    @with_console(media_with(Store(tmp_path)))
    async def _(console: Opened) -> None:
        assert await headline(console, "media", browser) == "1 copy of each segment"


def test_a_service_of_your_own_has_a_page_and_one_that_fails_says_so(browser: Page) -> None:
    async def show(service: ServiceHandle) -> Panel:
        rows = [("<b>4111111111111111", 1)]
        return Panel(
            f"{service.name} count", facts=[Fact("Counters", "3")], tables=[Rows("All", ("Name", "Value"), rows)]
        )

    async def fail(_: ServiceHandle) -> Panel:
        raise NotAccepted("The panel is busy.")

    @with_console(replace(counters(), panel=show), replace(counters(), name="broken", panel=fail))
    async def _(console: Opened) -> None:
        assert await headline(console, "counters", browser) == "counters count"
        page: httpx.Response = await console.http.get("/console/systems/counters")
        assert "&lt;b&gt;" in page.text
        assert "4111111111111111" not in page.text
        assert (await console.data("/systems/broken"))["told"] == "The panel is busy."


def test_a_system_s_page_lists_the_first_attention_entries() -> None:
    async def show(_: ServiceHandle) -> Panel:
        return Panel("Counters")

    @with_console(replace(counters(), panel=show))
    async def _(console: Opened) -> None:
        findings = [Finding(kind, "counters", f"<{kind}> refuses 4111111111111111.") for kind in "abcdefg"]
        console.nodes["counters"].cluster.attention.watch(lambda: findings)
        page = await page_with(console, "counters", "&lt;a&gt; refuses")
        assert ("See the overview" in page, "&lt;g&gt;" in page, "4111111111111111" in page) == (True, False, False)
