"""The story: three systems agree though one of them is killed, and a difference would be seen.

With REWRITE=1 this also draws the pictures of the documentation.
"""

import asyncio
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from copy import deepcopy
from io import StringIO
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from rich.console import Console
from rich.text import Text

from ropewalk.cli.demos import demo
from ropewalk.cli.main import main
from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.host.tasks import background_tasks
from ropewalk.systems import story as demo_story
from ropewalk.systems.story_page.journal import Journal, Step
from ropewalk.systems.story_page.server import serving_story
from tests.console.pictures import check_picture
from tests.console.test_browser import arrive, check, go_to, press
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.logistics.map.browser import opened
from tests.systems.payments.cli.test_held_files import heed_signals

ROOT = Path(__file__).parents[2]
PICTURE = ROOT / "docs" / "images" / "story.svg"
LINES = (
    "kill -9",
    "The bank is back",
    "The warehouse is back",
    "refuses this card",
    "sends a report twice",
    "sends a report late",
)


def run_example(*urls: str) -> tuple[int, str]:
    """Run the example as the tutorial does; return its exit status and its errors."""
    command = [sys.executable, "-m", "examples.story", *urls]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return ran.returncode, ran.stderr


@pytest.fixture(scope="module")
def seen(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Any]:
    """Two stories at once. One ends by Ctrl-C. At the end of the other somebody puts a lamp on the shelf."""
    found: dict[str, Any] = {"folder": tmp_path_factory.mktemp("other")}
    story, start = demo_story.telling(), demo_story._System.start
    tell, read_books = story.tell, story.read_books

    async def start_and_interrupt(system: Any) -> None:
        await start(system)
        if other.poll() is None:
            other.send_signal(signal.SIGINT)
            await asyncio.to_thread(other.wait)

    async def tell_and_listen(*urls: str, say: Any, **options: Any) -> Any:
        def heard(what: str, who: str) -> None:
            found[what] = who
            say(what, who)

        if os.environ.get("REWRITE"):
            options["pause_s"] = demo_story._PAUSE_S
        books = await tell(*urls, say=heard, **options)
        found["again"] = await asyncio.to_thread(run_example, *urls[:3])
        return books

    @asynccontextmanager
    async def serve_and_note(journal: Journal, *, port: int) -> AsyncIterator[str]:
        async with serving_story(journal, port=port) as url:
            found["journal"], found["url"] = journal, url
            yield url

    async def tampered(shop: Any, bank: Any, carrier: Any, *, lamps: int) -> Any:
        found["books"] = await read_books(shop, bank, carrier, lamps=lamps)
        for _ in range(100):
            # The page waits for two seconds, and leaves out a system that takes longer.
            answer = await shop.ask("GET", f"/console/traces/{found['bought']}", trace={"accept": "application/json"})
            found["trace"] = answer.json()
            if {"bank", "carrier"} <= {each["node"] for each in found["trace"]}:
                break
        events = f"/console/events?service=commerce&key={found['bought']}"
        found["events"] = (await shop.ask("GET", events, trace={"accept": "application/json"})).json()["events"]
        await until(lambda: all(found["journal"].count(step) == lamps for step in Step))
        async with httpx.AsyncClient(base_url=found["url"]) as front:
            found["forwarded"] = await front.get(events, headers={"accept": "application/json"})
            planted = {"kind": "receive", "quantity": 1, "reason": "planted"}
            (await front.post("/stock/lamp/movements", json=planted)).raise_for_status()
        return await read_books(shop, bank, carrier, lamps=lamps)

    command = [sys.executable, "-m", "ropewalk", "demo", "story", "--port", "0"]
    environment = {**os.environ, "TMPDIR": str(found["folder"]), "PYTHONUNBUFFERED": "1", "CI": ""}
    with (
        subprocess.Popen(
            command, env=environment, stdout=subprocess.PIPE, text=True, preexec_fn=heed_signals
        ) as other,
        pytest.MonkeyPatch.context() as patch,
    ):
        assert other.stdout is not None
        found["other"] = next(line for line in other.stdout if "http://" in line)
        # An empty line follows once its systems are up.
        next(other.stdout)
        patch.setattr(demo_story, "serving_story", serve_and_note)
        patch.setattr(demo_story._System, "start", start_and_interrupt)
        patch.setattr(story, "tell", tell_and_listen)
        patch.setattr(story, "read_books", tampered)
        patch.setattr(demo, "open_console", lambda **_: open_console(markup=True))
        found["ran"] = CliRunner().invoke(main, ["demo", "story", "--json"])
    return found


def test_the_books_agree_though_the_bank_and_the_warehouse_were_killed(seen: dict[str, Any]) -> None:
    books, output, lamps = seen["books"], seen["ran"].output, demo_story.LAMPS
    assert books.agree, output
    assert (books.sold, books.orders, books.payments, books.parcels) == (lamps, lamps, lamps, lamps)
    assert books.debits == books.credits == lamps * 49_00
    assert [line for line in LINES if line not in output] == []
    assert [line for line in output.splitlines() if "http://" in line and not line.startswith("{")] == []


def test_a_lamp_too_many_is_told_and_the_status_is_1(seen: dict[str, Any]) -> None:
    output = seen["ran"].output
    assert (seen["ran"].exit_code, "The books don't agree." in output) == (1, True), output
    figures = json.loads(next(line for line in output.splitlines() if line.startswith("{")))
    assert (figures["agree"], figures["sold"], figures["orders"]) == (False, demo_story.LAMPS - 1, demo_story.LAMPS)


def test_the_page_shows_orders_kills_and_books_and_follows_one_order(seen: dict[str, Any]) -> None:
    journal = deepcopy(seen["journal"])

    def browse(url: str) -> None:
        with opened("data:text/html,") as page:

            def texts(selector: str) -> Any:
                return page.run(f"[...document.querySelectorAll('{selector}')].map((each) => each.textContent)")

            page.ask("Log.enable")
            check(page, url)
            assert (texts("#books .state"), texts("#books b")) == (["don't agree"], ["29", "30", "30"])
            journal.books, journal.books_agree = seen["books"]._asdict(), True
            page.wait("document.querySelector('#books .good')")
            assert texts("h1") == ["30 orders delivered despite 2 crashes, and all books agree"]
            assert texts(".timeline a title") == [f"Order {number}: delivered" for number in range(1, 31)]
            assert texts(".timeline .kill") == ["kill -9"] * 2
            check_picture(page, "story", height=800)
            go_to(page, "Order 2:", tag="a")
            press(page, "Enter")
            arrive(page, "document.querySelector('h1').textContent.startsWith('Order 2 is delivered')")
            assert " ".join(texts("#journey b")) == "buyer bank bank shop warehouse shop carrier shop"
            check(page, page.run("location.href"))

    async def serve() -> None:
        async with serving_story(journal, port=0) as url:
            await asyncio.to_thread(browse, url)

    asyncio.run(serve())


def test_the_page_is_up_before_the_systems() -> None:
    async def fetch() -> list[Any]:
        async with serving_story(Journal(lamps=3, buyers=9), port=0) as url, httpx.AsyncClient(base_url=url) as http:
            return [await http.get(path) for path in ("/", "/demo/order-1", "/stock/lamp")]

    first, order, stock = asyncio.run(fetch())
    assert "Starting: 0 of 4 processes up" in first.text
    assert (order.status_code, stock.status_code) == (404, 503)
    assert "<h1>Not here</h1>" in order.text


def test_the_port_of_the_page_serves_the_shop_too(seen: dict[str, Any]) -> None:
    assert seen["forwarded"].json()["events"] == seen["events"]


def test_what_does_not_fit_the_others_is_red() -> None:
    numbers = {"sold": 30, "orders": 30, "payments": 29, "parcels": 30}
    amounts = {"due": 10, "received": 9, "debits": 7, "credits": 7}
    shown = [each for each in demo_story.table_of({**numbers, **amounts}).columns[2].cells if isinstance(each, Text)]
    assert [str(each) for each in shown if "red" in str(each.style)] == ["29", "0.09"]


def test_one_trace_leads_from_the_click_through_all_systems_to_the_doorstep(seen: dict[str, Any]) -> None:
    steps = [(each["node"] if each["at"] else "shop", each["span"]["name"]) for each in seen["trace"]]
    assert steps[0] == ("shop", "POST /checkout-sessions")
    assert ("bank", "POST /ledger/transfers") in steps
    assert ("carrier", "PUT /shipments/{id}") in steps
    # The carrier's spans run concurrently, and may come between the shop's.
    after_shipping = steps[steps.index(("carrier", "PUT /shipments/{id}")) :]
    assert "PUT /orders/{id}" in [name for node, name in after_shipping if node == "shop"][-3:]
    assert [each["kind"] for each in seen["events"]] == ["order_placed", "order_shipped", "order_updated"]


def test_ctrl_c_ends_a_story_with_its_processes_and_its_data_and_leaves_others_alone(seen: dict[str, Any]) -> None:
    assert list(seen["folder"].glob("ropewalk-demo-*")) == []
    port = int(seen["other"].rpartition(":")[2].partition("/")[0])
    with socket.socket() as client:
        assert client.connect_ex(("127.0.0.1", port)) != 0


def test_the_example_refuses_a_shop_that_it_has_sold_out(seen: dict[str, Any]) -> None:
    status, errors = seen["again"]
    assert (status, errors.partition(".")[0]) == (1, "This shop has had lamps before")


def test_the_example_says_which_urls_it_needs() -> None:
    assert run_example() == (1, "Usage: python -m examples.story SHOP_URL BANK_URL CARRIER_URL\n")


def test_the_example_does_not_wait_for_a_system_that_was_never_started() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{unused.getsockname()[1]}"
        status, errors = run_example(url, url, url)
    assert (status, errors.partition(". ")[0]) == (1, f"No system is up at {url}")


def test_a_system_comes_back_at_its_address_each_time_that_it_is_killed(tmp_path: Path) -> None:
    async def kill_twice() -> list[tuple[int, str]]:
        told, killed = asyncio.Queue[str](), []
        async with AsyncExitStack() as stack:
            system = demo_story._System(tmp_path, stack, "keeper", "up", "coordination")
            await system.start()
            async with background_tasks(system.keep_running(told.put_nowait, [])):
                for _ in range(2):
                    killed.append((system.kill(), system.url))
                    assert (await told.get()).startswith("The keeper is back")
        return killed

    (first, first_url), (second, second_url) = asyncio.run(kill_twice())
    assert first != second
    assert first_url == second_url


@pytest.mark.parametrize("what", ["payments", "story", "clinical", "cluster", "commerce", "logistics", "media"])
def test_a_port_in_use_is_told_before_anything_starts(what: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        ran = CliRunner().invoke(main, ["demo", what, "--port", str(taken.getsockname()[1])])
    assert ran.exit_code == 1
    assert ran.output.startswith("Error: Can't listen on 127.0.0.1, port"), ran.output


def test_the_picture_shows_how_the_story_goes() -> None:
    if os.environ.get("REWRITE"):
        console = Console(record=True, width=92, highlight=False, file=StringIO())
        console.print("$ ropewalk demo story")
        assert asyncio.run(demo_story.show_story(console))
        PICTURE.write_text(console.export_svg(title="ropewalk demo story", unique_id="story"))
    drawn = re.sub("<[^>]+>", "", PICTURE.read_text()).replace("&#160;", " ")
    assert [line for line in (*LINES, "All books agree") if line not in drawn] == []


def test_the_manual_shows_the_example_as_it_is() -> None:
    shown = re.findall(r"^```py\n(.*?)^```", (ROOT / "docs" / "systems" / "systems.md").read_text(), re.M | re.S)
    sources = "".join(path.read_text() for path in (ROOT / "examples" / "story").glob("*.py"))
    assert len(shown) == 2
    assert all(each in sources for each in shown)
