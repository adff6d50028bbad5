"""Each system that runs brings its own page, with what its field asks first."""

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from ropewalk.errors import NotAccepted
from ropewalk.replication.sites.service import at_site
from ropewalk.runtime.handles import ServiceHandle
from ropewalk.runtime.panels import Fact, Panel, Rows
from ropewalk.systems.clinical.service import clinical
from ropewalk.systems.commerce.service import commerce_with
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.media.service import media_with
from ropewalk.systems.media.store import Store
from ropewalk.systems.payments.service import payments
from tests import patient_httpx as httpx
from tests.console.consoles import Opened
from tests.console.test_browser import check, show
from tests.console.test_pages import with_console
from tests.runtime.served import counters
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
        assert await headline(console, "logistics", browser) == "1 of 1 devices silent"
        panel = await console.data("/systems/logistics")
        assert panel["tables"][0]["rows"] == [["van", "2026-01-01 09:10:00"]]
        found = await console.http.get("/console/find?q=van")
        assert found.headers["location"] == "/console/events?service=tracks&key=van"


def test_commerce_shows_what_is_sold_out(browser: Page) -> None:
    @with_console(commerce_with(partitions=2))
    async def _(console: Opened) -> None:
        assert await headline(console, "commerce", browser) == "0 units reserved"


def test_payments_says_when_money_settles_next(browser: Page) -> None:
    @with_console(payments)
    async def _(console: Opened) -> None:
        assert (await headline(console, "payments", browser)).startswith("Settles next at ")


def test_clinical_exchange_counts_records_to_decide_about(browser: Page) -> None:
    @with_console(at_site(clinical, "north", secret=""))
    async def _(console: Opened) -> None:
        patient = {"resourceType": "Patient", "id": "1"}
        (await console.http.put("/fhir/Patient/1", json=patient)).raise_for_status()
        assert await headline(console, "clinical.north", browser) == "No conflicts"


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
