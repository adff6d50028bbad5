"""A cluster in a real browser: the first page tells the truth when a node hangs, dies and comes back.

With REWRITE=1 it also draws the picture of the documentation, if that is out of date.
"""

import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.cli.running import ropewalk
from tests.cli.test_nodes import three_nodes
from tests.console.pictures import check_picture
from tests.console.test_browser import arrive, show, wait_for
from tests.support import patient_httpx as httpx
from tests.systems.logistics.map.browser import Page, opened

WELL = "document.getElementById('now').textContent.includes('Each has all of its 3 copies up to date')"


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[dict[str, Any]]]:
    """Three nodes with a stuck saga."""
    with three_nodes(tmp_path_factory.mktemp("console") / "cluster", "tests.cli.travelling:SERVICE") as started:
        with httpx.Client(base_url=started["nodes"][0]["url"], timeout=60.0) as http:
            for house in ("Oslo", "Bergen"):
                http.post("/commands/Stock", json={"house": house, "free": 9}).raise_for_status()
            for id_, house in (("trip-8840", "Bergen"), ("t1", "Oslo")):
                trip = {"id": id_, "flight": house, "hotel": ""}
                http.post("/sagas", json={"id": id_, "saga": "trip", "input": trip}).raise_for_status()
            wait_for(http, "completed")
            http.post("/commands/Close", json={"house": "Oslo"}).raise_for_status()
            http.post("/sagas/t1/compensate", json={"who": "eve", "why": "the customer called"}).raise_for_status()
            wait_for(http, "stuck")
        yield started["nodes"]


@pytest.fixture(scope="module")
def page(nodes: list[dict[str, Any]]) -> Iterator[Page]:
    """A browser at the second node, in which an operator is signed in."""
    invited = ropewalk("console", "invite", "Ada", "--role", "operator", "--url", nodes[1]["url"])
    with opened(invited.stdout.strip()) as shown:
        shown.run("document.querySelector('main button').click()")
        arrive(shown, f"location.pathname === '/console' && {WELL}")
        yield shown


def parent_of(pid: int) -> int:
    """Return the process that starts a node again."""
    return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])


def test_the_picture_in_the_documentation_shows_the_first_page_as_it_is(page: Page) -> None:
    check_picture(page, "console")


def test_a_node_that_hangs_and_one_that_dies_are_shown_and_so_is_their_return(
    nodes: list[dict[str, Any]], page: Page
) -> None:
    hanging, dying = nodes[0], nodes[2]
    os.kill(hanging["pid"], signal.SIGSTOP)
    try:
        arrive(page, f"document.getElementById('now').textContent.includes('{hanging['name']} gives no answer')")
        assert "Saga t1 is stuck" in page.run("document.getElementById('now').textContent")
        show(page, f"{nodes[1]['url']}/console/nodes")
        assert "no answer for" in page.run("document.querySelector('main').textContent")
    finally:
        os.kill(hanging["pid"], signal.SIGCONT)
    show(page, f"{nodes[1]['url']}/console")
    arrive(page, WELL)
    # Until the page has told, nobody starts the node again.
    starter = parent_of(dying["pid"])
    os.kill(starter, signal.SIGSTOP)
    try:
        os.kill(dying["pid"], signal.SIGKILL)
        arrive(page, f"document.getElementById('now').textContent.includes('{dying['name']} gives no answer')")
    finally:
        os.kill(starter, signal.SIGCONT)
    arrive(page, WELL)
    arrive(page, f"document.getElementById('happened').textContent.includes('{dying['name']} is back')")


def test_a_page_whose_node_stops_answering_says_how_old_it_is_and_catches_up(
    nodes: list[dict[str, Any]], page: Page
) -> None:
    show(page, f"{nodes[1]['url']}/console")
    arrive(page, "document.getElementById('live').textContent === 'Live'")
    os.kill(nodes[1]["pid"], signal.SIGSTOP)
    try:
        arrive(page, "document.getElementById('live').textContent.startsWith('Not live: as of ')")
    finally:
        os.kill(nodes[1]["pid"], signal.SIGCONT)
    arrive(page, "document.getElementById('live').textContent === 'Live'")
