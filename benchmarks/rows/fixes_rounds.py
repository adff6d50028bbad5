"""Delivery rounds: the processor time of a fix, the vans that one core follows, and the error of estimates."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from pathlib import Path
from random import Random
from typing import Final

import uvloop

from benchmarks.logistics.city_rounds import (
    MORNING_MS,
    REPORT_S,
    accuracy,
    city_round,
    degrees,
    event_of,
    fixes_event,
)
from benchmarks.measures import Measure, Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.events import ReceivedEvent
from ropewalk.events.subscriptions import heard_all
from ropewalk.http.clients.client import connect
from ropewalk.runtime.node.node import Node
from ropewalk.systems.logistics.arrivals.messages import GetArrival, ListOpen
from ropewalk.systems.logistics.arrivals.service import ARRIVALS
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.logistics.shipments.messages import PLANNED, Place, PutShipment, Shipment
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.messages import Fix

_PARCELS: Final = 100
_FLEET: Final = 300_000
_UPLOAD: Final = 100
"""The fixes in one event: those that the whole fleet sends in 10 ms."""

_SUBSCRIPTIONS: Final = (("arrivals", "tracks"), ("places", "tracks"), ("notices", "arrivals"))


def run(setting: Setting) -> Result:
    """Measure a fix between stops for several rounds and fleets, a whole day of all stages, and the estimates."""
    count, folder = setting.scale.count, setting.folder
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        one, full = runner.run(_fix_us(folder, [(count(200), 1), (count(200), _PARCELS)], count(24_000)))
        setting.tell(f"a fix: {one:.0f} µs with one parcel, {full:.0f} µs with {_PARCELS}")
        few, many = runner.run(_fix_us(folder, [(count(3_000), 2), (count(30_000), 2)], count(300_000)))
        setting.tell(f"a fix: {few:.0f} µs in a small fleet, {many:.0f} µs in a large one")
        day_us = runner.run(_day_us(folder / "day", count(100)))
    vans = REPORT_S * 1e6 / day_us
    estimates = accuracy(rounds=1 + count(40), stops=60, seed=1)
    return Result(
        [
            Measure(
                "a fix between stops, with 100 parcels on the round against one",
                "times",
                full / one,
                more_is_better=False,
                must=1.5,
                details={"µs with one": one, "µs with 100": full},
            ),
            Measure(
                "a fix between stops, with 30,000 vans against 3,000",
                "times",
                many / few,
                more_is_better=False,
                must=1.3,
                details={"µs with 3,000": few, "µs with 30,000": many},
            ),
            Measure(
                "vans with 100 stops that one core follows, at a fix every 30 s",
                "vans",
                vans,
                details={"µs a fix": day_us},
                note="All stages over a day of 100 vans, with planning, arrivals and notices. No HTTP or geofences.",
            ),
            Measure(
                "cores for 300,000 such vans",
                "cores",
                _FLEET / vans,
                more_is_better=False,
                note="Extrapolated, for each replica.",
            ),
            Measure(
                "median error of estimates on generated rounds, as a share of the time ahead",
                "%",
                100 * estimates.error,
                more_is_better=False,
                must=20,
                details={
                    "% for distance times earlier pace": 100 * estimates.simple_error,
                    "% of arrivals within the range": 100 * estimates.share_in_range,
                    "announcements a parcel": estimates.announcements_per_parcel,
                },
            ),
        ]
    )


async def _fix_us(folder: Path, fleets: Sequence[tuple[int, int]], fixes: int) -> list[float]:
    """Return the arrivals stage's time for a fix, for each number of vans and parcels. The fleets take turns."""
    async with AsyncExitStack() as stack:
        drives = []
        for vans, parcels in fleets:
            engine = open_engine(f"sqlite:{folder}/{vans}-{parcels}")
            drives.append(_Drive(await stack.enter_async_context(open_node(ARRIVALS.service, engine)), vans))
            await drives[-1].load(parcels)
        seconds = [0.0] * len(drives)
        for _ in range(uploads := max(1, fixes // _UPLOAD)):
            for index, drive in enumerate(drives):
                event = drive.next_upload()
                began_s = time.process_time()
                await drive.node.call(event)
                seconds[index] += time.process_time() - began_s
        for drive in drives:
            arrival = (await drive.node.ask(GetArrival("0-0"))).value
            assert isinstance(arrival, dict)
            assert arrival["estimate"], "the vans are still under way"
    return [1e6 * each / uploads / _UPLOAD for each in seconds]


class _Drive:
    """Vans in stop-and-go traffic, on the 40 km to their first stop."""

    def __init__(self, node: Node, vans: int) -> None:
        self.node = node
        self._north_m = [0.0] * vans
        self._sent = 0
        self._random = Random(1)

    async def load(self, parcels: int) -> None:
        """Plan the rounds, and send each van's first fixes, which announce the first estimates."""
        places = [Place(*degrees(40_000, 300 * stop), 50.0) for stop in range(parcels)]
        plans = [
            event_of(PLANNED, f"{van}-{stop}", Shipment((), f"van-{van}", place, stop=stop))
            for van in range(len(self._north_m))
            for stop, place in enumerate(places)
        ]
        for start in range(0, len(plans), _UPLOAD):
            await asyncio.gather(*map(self.node.call, plans[start : start + _UPLOAD]))
        while self._sent < len(self._north_m):
            await self.node.call(self.next_upload())

    def next_upload(self) -> ReceivedEvent:
        """Return the event with the next vans' fixes."""
        fixes = []
        for number in range(self._sent, self._sent + _UPLOAD):
            turn, van = divmod(number, len(self._north_m))
            self._north_m[van] += self._random.choice((0, 100, 200, 250, 300))
            fixes.append(Fix(f"van-{van}", MORNING_MS + turn * REPORT_S * 1_000, *degrees(self._north_m[van], 0)))
        self._sent += _UPLOAD
        return fixes_event(fixes)


async def _day_us(folder: Path, vans: int) -> float:
    """Return the processor time of all stages for whole rounds, divided by their fixes."""
    rounds = [city_round(f"van-{number}", _PARCELS, Random(number)) for number in range(vans)]
    fixes = sorted([fix for each in rounds for fix in each.fixes], key=lambda fix: fix.time_ms)
    async with open_node(logistics, open_engine(f"sqlite:{folder}")) as node:
        stages = node.companions
        began_s = time.process_time()
        for each in rounds:
            await asyncio.gather(*[stages["shipments"].call(PutShipment(*plan)) for plan in each.shipments.items()])
        for start in range(0, len(fixes), _UPLOAD):
            await add_fixes(stages["tracks"], fixes[start : start + _UPLOAD])
        for subscriber, source in _SUBSCRIPTIONS:
            async with connect(stages[source]) as client:
                await heard_all(stages[subscriber], source, client)
        seconds = time.process_time() - began_s
        assert (await stages["arrivals"].ask(ListOpen(("", ""), 1))).value == [], "each parcel arrives"
    return 1e6 * seconds / len(fixes)
