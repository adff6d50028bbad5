"""An app's commands while 1,000 clients watch other rows, beside the same app without watchers.

Each watcher has a connection, and watches a page of its own customer's bookings. The load writes other customers'
bookings into the same index. Both servers run at once, and are loaded in turn.
"""

import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import islice
from statistics import median
from typing import Any

import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.serving import served
from ropewalk.host.open_files import raise_open_files

_CUSTOMERS, _WATCHERS = 10_000, 1_000


def run(setting: Setting) -> Result:
    """Measure commands a second, and check afterwards that every watcher still gets its changes."""
    raise_open_files()
    customers = [f"c{_CUSTOMERS + number}" for number in range(_WATCHERS)]
    with ExitStack() as stack:
        serve = ["ropewalk", "serve", "benchmarks.app_calls.credits:app", "--engine"]
        servers = [stack.enter_context(served([*serve, f"sqlite:{setting.folder / name}"])) for name in "ab"]
        for server in servers:
            for first in range(0, _CUSTOMERS + _WATCHERS, 500):
                server.post("/commands/register", {"first": first, "count": 500})

        def watch(customer: str) -> Any:
            url = f"{servers[1].url}/queries/bookings_of?customer={customer}&limit=20"
            return urllib.request.urlopen(urllib.request.Request(url, None, {"Accept": "text/event-stream"}))

        with ThreadPoolExecutor(50) as threads:
            streams = [stack.enter_context(each) for each in threads.map(watch, customers)]
        rates: list[list[float]] = [[], []]
        for number in range(setting.scale.rounds + 1):
            setting.tell(f"round {number}")
            for server, rate in zip(servers, rates, strict=True):
                rate.append(
                    server.load("app_calls/credits.lua", setting.scale.seconds, {"customers": _CUSTOMERS}).per_second
                )
        for each in customers:
            servers[1].post("/commands/hold", {"customer": each, "day": "2027-04-02", "slot": each, "price": "1"})
        for stream in streams:
            pages = (msgspec.json.decode(line[6:])["answer"] for line in stream if line.startswith(b"data: "))
            if [len(page["items"]) for page in islice(pages, 2)] != [0, 1]:
                raise AssertionError("a watcher has missed its booking")
    plain, watched = (median(each[1:]) for each in rates)
    name = "app: commands a second with 1,000 watchers of other rows, against none"
    details = {"commands/s": watched, "commands/s without watchers": plain}
    return Result([Measure(name, "%", 100 * watched / plain, must=90, aim=98, details=details)])
