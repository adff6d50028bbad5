"""Links to several sites: what is wrong with one stops no other."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk.core.codec import checksum
from ropewalk.core.vector_clock import VectorClock
from ropewalk.replication.sites.authentication import SiteAuthenticator
from ropewalk.replication.sites.exchange import Exchange
from ropewalk.replication.sites.handlers import ASK, ASK_STATE
from ropewalk.replication.sites.links import SiteTransport
from ropewalk.replication.sites.protocol import Page, StatePart, packed
from ropewalk.replication.sites.service import exchanging, open_line
from ropewalk.runtime.node.node import open_node
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.ports.read_levels import AtLeast
from tests.replication.sites.notes import KEYED, open_site
from tests.support.waiting import until

PAGE = Page("west", "west~1", {"west~1": 1}, 1)


class Faulty:
    """The way to a site whose answers are wrong, until it is asked for changes again.

    A path without an answer breaks the program that asks.
    """

    url = "faulty"

    def __init__(self, answers: Mapping[str, msgspec.Struct]) -> None:
        self._answers = dict(answers)
        self.asked_again = asyncio.Event()
        self.waits_s: list[float] = []

    async def ask(self, path: str, _: bytes, *, wait_s: float) -> bytes:
        self.waits_s.append(wait_s)
        if path == ASK and ASK not in self._answers:
            self.asked_again.set()
            await asyncio.Event().wait()
        return packed(self._answers.pop(path))


class Lines:
    """Opens the way to a faulty site and to others, and notes which were opened."""

    def __init__(self, answers: Mapping[str, msgspec.Struct]) -> None:
        self.faulty = Faulty(answers)
        self.opened: list[str] = []

    @asynccontextmanager
    async def open(self, url: str) -> AsyncIterator[SiteTransport]:
        self.opened.append(url)
        if url == Faulty.url:
            yield self.faulty
            return
        async with open_line(url, secret="") as line:
            yield line


@pytest.mark.parametrize(
    ("answers", "problem"),
    [
        ({ASK: replace(PAGE, changes=(b"\xc1",))}, "can't be read"),
        (
            {
                ASK: replace(PAGE, lacks_state=True),
                ASK_STATE: StatePart("west", "west~1", 1, 0, 9, checksum(b""), b""),
            },
            "begins at byte 0",
        ),
        ({ASK: replace(PAGE, lacks_state=True)}, "Internal error (KeyError)"),
    ],
    ids=["a change", "a state", "a fault here"],
)
def test_a_faulty_peer_stops_no_other_link(answers: Mapping[str, msgspec.Struct], problem: str) -> None:
    async def main() -> None:
        exchange, lines = Exchange("notes", "north"), Lines(answers)
        async with open_site("south") as south:
            urls = [Faulty.url, south.url]
            service = exchanging(KEYED, exchange, merge=None, urls=urls, open_line=lines.open)
            async with open_node(service, MemoryEngine()) as north, asyncio.timeout(60.0):
                await lines.faulty.asked_again.wait()
                assert problem in exchange.peers["west"].error
                token = VectorClock.parse((await south.put("drink", "tea")).json()["token"])
                assert (await north.get("drink", level=AtLeast(token), deadline_s=60.0)).value == "tea"
                assert lines.opened == urls

    asyncio.run(main())


def test_a_peer_that_failed_is_first_asked_for_an_answer_at_once() -> None:
    """Until it answers, the error is shown, and it counts as out of reach."""

    async def main() -> None:
        lines = Lines({ASK: replace(PAGE, changes=(b"\xc1",))})
        exchange = Exchange("notes", "north")
        service = exchanging(KEYED, exchange, merge=None, urls=[Faulty.url], open_line=lines.open)
        async with open_node(service, MemoryEngine()), asyncio.timeout(60.0):
            await lines.faulty.asked_again.wait()
            assert lines.faulty.waits_s == [0.0, 0.0]

    asyncio.run(main())


def test_an_invalid_url_that_a_peer_tells_is_shown_and_stops_no_other_link() -> None:
    async def main() -> None:
        exchange = Exchange("notes", "north")
        lines = Lines({ASK: replace(PAGE, urls={"east": "nonsense"}, changes=(b"\xc1",))})
        service = exchanging(KEYED, exchange, merge=None, urls=[Faulty.url], open_line=lines.open)
        async with open_node(service, MemoryEngine()), asyncio.timeout(60.0):
            await lines.faulty.asked_again.wait()
            await until(lambda: exchange.unnamed["nonsense"].error, every_s=0)
            assert "Invalid URL 'nonsense'" in exchange.unnamed["nonsense"].error
            assert lines.opened == [Faulty.url, "nonsense"]

    asyncio.run(main())


@pytest.mark.parametrize(("secret", "is_said"), [("", True), ("ours", False)])
def test_a_site_says_that_anybody_may_write_to_it(
    secret: str, is_said: bool, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Faulty, "url", "https://west.example")

    async def main() -> None:
        lines, exchange = Lines({ASK: PAGE}), Exchange("notes", "north", SiteAuthenticator(secret))
        service = exchanging(KEYED, exchange, merge=None, urls=[Faulty.url], open_line=lines.open)
        async with open_node(service, MemoryEngine()), asyncio.timeout(60.0):
            await lines.faulty.asked_again.wait()

    asyncio.run(main())
    assert ("anybody who reaches it" in caplog.text) is is_said
