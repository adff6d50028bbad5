"""A fleet of 200 vehicles over 50 days: a fix every 30 seconds, a visit an hour, and a shipment a day for each.

Tracks and visits are kept for four days, and events for one.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import numpy as np

from benchmarks.loads.aging import Step, Workload, compare_ages
from benchmarks.measures import Result, Setting
from ropewalk import open_engine, open_node
from ropewalk.storage import EventsKept
from ropewalk.systems.logistics.arrivals.messages import GetArrival
from ropewalk.systems.logistics.places.machine import PutGeofence
from ropewalk.systems.logistics.places.shapes import Circle
from ropewalk.systems.logistics.service import logistics_with
from ropewalk.systems.logistics.shipments.messages import Place, PutShipment, Shipment
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.messages import REPORTED, Table

_VEHICLES: Final = [f"van-{number}" for number in range(200)]
_HOUR_FIXES: Final = 120
_DEPOT: Final = Place(52.5, 13.4, 500.0)
_DEADLINE_S: Final = 60.0


def run(setting: Setting) -> Result:
    """Compare the fleet after 50 days with that after 5."""
    workload = Workload(
        system="logistics",
        unit="fixes",
        open=_open,
        steps=5 * 24,
        operations_per_step=len(_VEHICLES) * _HOUR_FIXES,
        step_s=3_600,
        has_retention=True,
    )
    return compare_ages(setting, workload)


@asynccontextmanager
async def _open(folder: Path, clock_ns: Callable[[], int]) -> AsyncIterator[Step]:
    service = logistics_with(keep_tracks_days=4, keep_visits_days=4, events_kept=EventsKept(86_400))
    # Each vehicle drives to the depot in the first half of an hour, and away in the second.
    ticks = np.repeat(np.arange(_HOUR_FIXES), len(_VEHICLES))
    rows = np.zeros(ticks.size, REPORTED)
    rows["lat"], rows["lon"] = _DEPOT.lat + abs(ticks - _HOUR_FIXES // 2) * 0.003, _DEPOT.lon

    async def drive_an_hour(hour: int) -> None:
        stages = node.companions
        if hour == 0:
            await stages["places"].call(PutGeofence("depot", Circle((_DEPOT.lon, _DEPOT.lat), _DEPOT.metres)))
        shipments = [PutShipment(f"{hour}-{each}", Shipment((), each, _DEPOT)) for each in _VEHICLES[hour % 24 :: 24]]
        await asyncio.gather(*[stages["shipments"].call(each, deadline_s=_DEADLINE_S) for each in shipments])
        rows["time_ms"] = clock_ns() // 10**6 - (_HOUR_FIXES - ticks) * 30_000
        added = await add_fixes(stages["tracks"], Table(_VEHICLES * _HOUR_FIXES, rows), deadline_s=_DEADLINE_S)
        if added.new != rows.size:
            raise AssertionError(f"Not all fixes were added: {added}")
        while not ((await stages["arrivals"].ask(GetArrival(shipments[-1].id))).value or {}).get("arrived_ms"):
            await asyncio.sleep(0.005)

    async with open_node(service, open_engine(f"sqlite:{folder}"), clock_ns=clock_ns) as node:
        yield drive_an_hour
