"""The console in a real browser: the whole errand by keyboard, and every page for everybody."""

import json
import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

import pytest

from tests.cli.running import Running, ropewalk, running
from tests.console.consoles import JSON
from tests.harness.requirements import script
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync
from tests.systems.logistics.map.browser import Page, opened

PATHS = (
    "", "/services", "/services/flights", "/sagas", "/sagas/t1", "/locks", "/events?service=flights-sagas", "/traces",
    "/nodes", "/actions", "/users", "/sign-in", "/find?q=none", "/act/retry?service=flights&saga=t1",
)  # fmt: skip
CODES = {"Tab": 9, "Enter": 13}

READABLE = (Path(__file__).parent / "readable.js").read_text()
AXE = """axe.run({resultTypes: ["violations"]}).then((found) => found.violations
    .filter((each) => ["serious", "critical"].includes(each.impact))
    .map((each) => [each.id, each.help, ...each.nodes.map((node) => node.html)]))"""
"""What axe-core, an accessibility checker, finds serious on a page."""


@pytest.fixture(scope="module")
def node() -> Iterator[Running]:
    """A node with a stuck saga."""
    with running("serve", "tests.cli.travelling:SERVICE") as started, httpx.Client(base_url=started.url) as http:
        http.post("/commands/Stock", json={"house": "F1", "free": 1}).raise_for_status()
        trip = {"id": "t1", "flight": "F1", "hotel": ""}
        http.post("/sagas", json={"id": "t1", "saga": "trip", "input": trip}).raise_for_status()
        wait_for(http, "completed")
        http.post("/commands/Close", json={"house": "F1"}).raise_for_status()
        http.post("/sagas/t1/compensate", json={"who": "eve", "why": "the customer called"}).raise_for_status()
        wait_for(http, "stuck")
        yield started


@pytest.fixture(scope="module")
def page(node: Running) -> Iterator[Page]:
    """A browser in which an admin is signed in, who pressed the button of the link by keyboard."""
    invited = ropewalk("console", "invite", "ada", "--role", "admin", "--url", node.url)
    with opened(invited.stdout.strip()) as shown:
        shown.ask("Log.enable")
        go_to(shown, "Sign in", tag="BUTTON")
        press(shown, "Enter")
        arrive(shown, "document.title.endsWith(' you · Ropewalk')")
        yield shown


def wait_for(http: httpx.Client, state: str) -> None:
    until_sync(lambda: http.get("/sagas/t1").json()["summary"]["state"] == state)


def press(page: Page, key: str) -> None:
    """Press a key, as a person does."""
    text = {"text": "\r"} if key == "Enter" else {}
    for kind in ("keyDown", "keyUp"):
        page.ask("Input.dispatchKeyEvent", type=kind, key=key, code=key, windowsVirtualKeyCode=CODES[key], **text)


def go_to(page: Page, text: str, *, tag: str = "A") -> None:
    """Press Tab until something with this text has the focus, and can be seen to have it."""
    for _ in range(200):
        press(page, "Tab")
        focused = page.run("[document.activeElement.tagName, document.activeElement.textContent.trim()]")
        if focused[0] == tag and focused[1].startswith(text):
            assert page.run("getComputedStyle(document.activeElement).outlineStyle") != "none"
            return
    raise AssertionError(f"no {tag} {text!r} can be reached")


def arrive(page: Page, condition: str) -> None:
    """Return when a condition holds, on whichever page the browser is by then."""
    is_so = f"Boolean(document.readyState === 'complete' && {condition})"
    holds = f"() => {{ try {{ return {is_so} }} catch {{ return false }} }}"
    look = f"(async (holds) => holds() || (await new Promise((on) => setTimeout(on, 50)), holds()))({holds})"
    until_s = time.monotonic() + 120.0
    while True:
        # While it goes from one page to the next there is nothing to ask.
        with suppress(AssertionError):
            if page.run(look):
                return
        assert time.monotonic() < until_s, f"{condition} never held"


def show(page: Page, url: str) -> None:
    """Open another page, and return when it is there."""
    page.run("document.documentElement.dataset.old = 'yes'")
    page.ask("Page.navigate", url=url)
    arrive(page, "!document.documentElement.dataset.old")


def check(page: Page, url: str, *, errors: int = 0) -> None:
    """Open a page, and find nothing that keeps anybody from reading it, and no request to another host."""
    axe = script("axe-core/axe.min.js")
    page.errors.clear()
    page.requests.clear()
    show(page, url)
    assert {httpx.URL(each).netloc for each in page.requests} == {httpx.URL(url).netloc}
    assert len(page.errors) == errors, page.errors
    for width, zoom, scheme in ((1440, 1, "light"), (720, 2, "dark"), (375, 2, "light")):
        page.ask("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=zoom, mobile=False)
        page.ask("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": scheme}])
        found = {kind: what for kind, what in page.run(READABLE).items() if what}
        assert found == {}, (width, scheme)
        page.run(axe)
        assert page.run(AXE) == [], (width, scheme)
    page.ask("Emulation.clearDeviceMetricsOverride")


@pytest.mark.parametrize("path", PATHS)
def test_every_page_can_be_read_by_everybody_and_asks_no_other_host(node: Running, page: Page, path: str) -> None:
    # The browser notes the status of what is not found.
    check(page, f"{node.url}/console{path}", errors=int(path == "/find?q=none"))


def test_the_first_page_is_small(node: Running) -> None:
    with httpx.Client(base_url=node.url) as http:
        html = http.get("/console")
        files = [html, *(http.get(each) for each in re.findall(r'(?:href|src)="(/console/[a-z]+\.\w+)"', html.text))]
        assert len(files) == 4
        assert sum(len(each.content) for each in files) < 100_000


def test_the_whole_errand_by_keyboard_alone(node: Running, page: Page) -> None:
    show(page, f"{node.url}/console")
    go_to(page, "Saga t1 is stuck")
    press(page, "Enter")
    arrive(page, "location.pathname === '/console/sagas/t1'")
    assert "flight is not undone: closed" in page.run("document.body.textContent")
    httpx.post(f"{node.url}/commands/Close", json={"house": "F1", "is_closed": False}).raise_for_status()
    go_to(page, "Retry…")
    press(page, "Enter")
    arrive(page, "document.querySelector('dialog').open && document.activeElement.id === 'why'")
    assert "What was done before is not repeated." in page.run("document.querySelector('dialog').textContent")
    page.ask("Input.insertText", text="the airline is back")
    press(page, "Enter")
    arrive(page, "document.querySelector('.told')")
    arrive(page, "document.querySelector('#head .state').textContent === 'compensated'")
    go_to(page, "Who did what")
    press(page, "Enter")
    arrive(page, "document.querySelector('h1').textContent === 'Who did what'")
    assert "the airline is back" in page.run("document.querySelector('tbody tr').textContent")
    [action, *_] = httpx.get(f"{node.url}/console/actions", headers=JSON).json()["actions"]
    assert (action["who"], action["subject"]) == ("ada", "t1")


def test_a_change_shows_on_an_open_page_and_focus_stays(node: Running, page: Page) -> None:
    show(page, f"{node.url}/console/sagas")
    arrive(page, "document.getElementById('live').textContent === 'Live'")
    go_to(page, "t1")
    trip = {"id": "t2", "flight": "none", "hotel": ""}
    httpx.post(f"{node.url}/sagas", json={"id": "t2", "saga": "trip", "input": trip}).raise_for_status()
    arrive(page, "document.querySelector('main').textContent.includes('t2')")
    assert page.run("document.activeElement.textContent") == "t1"


def test_a_link_on_another_site_keeps_its_reader_signed_in(node: Running, page: Page) -> None:
    target = json.dumps(f"{node.url}/console/actions")
    show(page, "data:text/html,<title>elsewhere</title><a id=go>go</a>")
    page.run(f"document.getElementById('go').href = {target}; document.getElementById('go').click()")
    arrive(page, "location.pathname === '/console/actions' && document.querySelector('header')")
    assert "ada · admin" in page.run("document.querySelector('header').textContent")


@contextmanager
def silent_proxy(to: str) -> Iterator[int]:
    """Pass requests on as a proxy does that says nothing of itself; yield its port."""

    class Passing(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path.startswith("/console/live"):
                self.send_error(503)
                return
            answer = httpx.get(f"{to}{self.path}", auth=None)
            self.send_response(answer.status_code)
            self.send_header("Content-Type", answer.headers["content-type"])
            self.end_headers()
            self.wfile.write(answer.content)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Passing) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_behind_a_silent_proxy_only_the_printed_link_opens_the_console(node: Running) -> None:
    with silent_proxy(node.url) as port, opened("data:,") as page:
        page.is_operator = False
        page.ask("Page.navigate", url=f"http://127.0.0.1:{port}/console/sagas")
        arrive(page, "document.querySelector('main')?.textContent.includes('ropewalk console link')")
        page.ask("Page.navigate", url=node.started["console_link"])
        arrive(page, "location.href.endsWith('/console') && !!document.querySelector('nav a[href$=nodes]')")
