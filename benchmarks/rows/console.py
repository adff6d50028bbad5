"""The console: how long a page takes with much to show, what it costs the node, and how soon a change is seen.

Pages are timed in Chromium. Open pages cost the same whatever the load, so their cost is a share of a core.
"""

import asyncio
import os
import re
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import httpx
import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.processes import processor_s
from ropewalk.net.security.local_key import LOCAL_KEY_HEADER, key_at, own_key, share_key
from tests.systems.logistics.map.browser import Page, opened

_ROOT = Path(__file__).parents[2]
_ITEMS = 10_000
_CALLERS = 64
_PAGES = ("", "/services", "/services/flights", "/sagas", "/sagas?state=stuck", "/locks", "/nodes", "/events")
_LIVE_ON_LOCKS = ("", "/services/coordination", "/locks", "/events", "/events?key=lock:bench/1")
"""Pages that change all the time while locks are acquired and released."""
_CHANGE_EVERY_S = 0.1
_READY = "(() => { const [page] = performance.getEntriesByType('navigation'); return page.loadEventEnd })()"


class _Server(NamedTuple):
    url: str
    pid: int


def run(setting: Setting) -> Result:
    """Measure pages with much to show, and the memory of open pages."""
    share_key()
    with _serving(
        "benchmarks.services.console_services:TRIPS", "benchmarks.services.console_services:LOCKS"
    ) as server:
        count = setting.scale.count(_ITEMS)
        asyncio.run(_fill(server.url, count))
        setting.tell(f"{count:,} sagas and locks")
        with opened(f"{server.url}/console") as page:
            ready_s = {path: _ready_s(page, f"{server.url}/console{path}", setting) for path in _PAGES}
            shows_s = median(_shows_s(page, server.url, number) for number in range(setting.scale.rounds + 2))
        size = _first_page_bytes(server.url)
        memory = asyncio.run(_memory_of_streams(server))
    slowest = max(ready_s, key=lambda path: ready_s[path])
    return Result(
        [
            Measure(
                f"console: the slowest page in a browser, {_ITEMS:,} sagas and locks, 64 partitions",
                "s",
                ready_s[slowest],
                more_is_better=False,
                must=1.0,
                details={f"{path or 'overview'}_s": took for path, took in ready_s.items()},
            ),
            Measure("console: files of the first page", "kB", size / 1e3, more_is_better=False, must=100.0),
            Measure("console: until a change shows on an open page", "s", shows_s, more_is_better=False, must=1.0),
            Measure("console: memory for 50 open pages", "MB", memory / 1e6, more_is_better=False, must=20.0),
        ]
    )


@contextmanager
def _serving(*services: str) -> Iterator[_Server]:
    command = [sys.executable, "-m", "ropewalk", "serve", *services, "--engine", "memory:", "--port", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=_ROOT) as process:
        try:
            said = process.stdout.readline() if process.stdout else b""
            url = msgspec.json.decode(said)["url"]
            yield _Server(url.removesuffix("/flights"), process.pid)
        finally:
            process.terminate()


async def _fill(url: str, count: int) -> None:
    """Start so many sagas, and have so many locks held."""
    async with httpx.AsyncClient(base_url=url, timeout=60.0) as http:
        numbers = iter(range(count))

        async def caller() -> None:
            for number in numbers:
                trip = {"id": f"trip-{number:05}", "flight": "none", "hotel": ""}
                saga = {"id": trip["id"], "saga": "trip", "input": trip}
                (await http.post("/flights/sagas", json=saga)).raise_for_status()
                lock = {"name": f"orders/{number:05}", "session": f"s{number}", "ttl_ms": 3_600_000}
                (await http.post("/coordination/claims/acquire", json=lock)).raise_for_status()

        async with asyncio.TaskGroup() as tasks:
            for _ in range(_CALLERS):
                tasks.create_task(caller())


def _ready_s(page: Page, url: str, setting: Setting) -> float:
    """Return how long a page takes until all of it is there."""
    took = []
    for _ in range(setting.scale.rounds):
        _show(page, url)
        page.wait("performance.getEntriesByType('navigation')[0].loadEventEnd > 0")
        took.append(page.run(_READY) / 1e3)
    return median(took)


def _show(page: Page, url: str) -> None:
    page.run("document.documentElement.dataset.old = 'yes'")
    page.ask("Page.navigate", url=url)
    page.wait("document.readyState === 'complete' && !document.documentElement.dataset.old")


def _shows_s(page: Page, url: str, number: int) -> float:
    """Return how long it takes until an open page shows a new saga."""
    id_ = f"a-{number}"
    _show(page, f"{url}/console/sagas")
    page.wait("document.getElementById('live').className === 'on'")
    trip = {"id": id_, "flight": "none", "hotel": ""}
    began = time.perf_counter()
    httpx.post(
        f"{url}/flights/sagas", json={"id": id_, "saga": "trip", "input": trip}, timeout=60.0
    ).raise_for_status()
    page.wait(f"document.querySelector('main').textContent.includes('{id_}')")
    return time.perf_counter() - began


def _first_page_bytes(url: str) -> int:
    with httpx.Client(base_url=url, timeout=60.0, headers={LOCAL_KEY_HEADER: own_key()}) as http:
        html = http.get("/console")
        files = re.findall(r'(?:href|src)="(/console/[a-z]+\.\w+)"', html.text)
        return len(html.content) + sum(len(http.get(each).content) for each in files)


@asynccontextmanager
async def _streams(url: str, count: int, pages: Sequence[str] = _PAGES) -> AsyncIterator[None]:
    """Have so many pages open, which a plain client reads."""
    async with AsyncExitStack() as stack:
        key = {LOCAL_KEY_HEADER: key_at(url).key}
        http = await stack.enter_async_context(httpx.AsyncClient(timeout=None, limits=httpx.Limits(), headers=key))
        tasks = await stack.enter_async_context(asyncio.TaskGroup())

        async def read(stream: httpx.Response) -> None:
            async for _ in stream.aiter_raw():
                pass

        reading = []
        for number in range(count):
            of = f"/console{pages[number % len(pages)]}"
            stream = await stack.enter_async_context(http.stream("GET", f"{url}/console/live", params={"of": of}))
            reading.append(tasks.create_task(read(stream)))
        yield
        for each in reading:
            each.cancel()


async def _memory_of_streams(server: _Server) -> int:
    """Return by how much the node grows while 50 pages are open."""
    async with _streams(server.url, 1):
        await asyncio.sleep(2.0)
    before = _resident(server.pid)
    async with _streams(server.url, 50):
        await asyncio.sleep(5.0)
        return max(0, _resident(server.pid) - before)


def _resident(pid: int) -> int:
    pages = int(Path(f"/proc/{pid}/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE")


def run_share(setting: Setting) -> Result:
    """Measure a node's share of a core with five changing pages open, less its share with none."""
    with _serving("benchmarks.services.console_services:LOCKS") as server:
        share = partial(_core_share, server, setting.scale.seconds)
        shares = [
            asyncio.run(share(pages=len(_LIVE_ON_LOCKS))) - asyncio.run(share(pages=0))
            for _ in range(setting.scale.rounds + 1)
        ]
    name = f"console: share of a core for {len(_LIVE_ON_LOCKS)} open pages that keep changing"
    return Result([Measure(name, "%", 100 * median(shares[1:]), more_is_better=False, must=5.0)])


async def _core_share(server: _Server, seconds: float, *, pages: int) -> float:
    """Return a node's share of a core under a light load, which changes every page more often than it is sent."""
    async with (
        _streams(server.url, pages, _LIVE_ON_LOCKS),
        httpx.AsyncClient(base_url=server.url, timeout=60.0) as http,
    ):
        used_s, began_s = processor_s(server.pid), time.perf_counter()
        for number in range(round(seconds / _CHANGE_EVERY_S)):
            lock = {"name": f"bench/{number % _CALLERS}", "session": "bench"}
            (await http.post("/claims/acquire", json={**lock, "ttl_ms": 3_600_000})).raise_for_status()
            (await http.post("/claims/release", json=lock)).raise_for_status()
            await asyncio.sleep(began_s + (number + 1) * _CHANGE_EVERY_S - time.perf_counter())
        return (processor_s(server.pid) - used_s) / (time.perf_counter() - began_s)
