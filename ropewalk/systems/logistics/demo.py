"""`ropewalk demo logistics`: a day of 300 vehicles between eight cities, played in a minute and shown on a map.

    the vehicles ──► tracks, places, shipments, arrivals ──► notices ──► a webhook receiver
                     one process                             another, killed at noon

Most are lorries with one shipment. Every twentieth is a van on a delivery round in a city.

One vehicle loses its signal, and sends those fixes late. Another sends its whole day twice. The demo computes
the expected result from the trips: each fix is in the tracks once, and each visit and arrival is reported once.

Fixes have the current time, so the map is live, and the vehicles are far faster than real ones.

Checked by: tests/systems/logistics/test_demo.py
"""

import asyncio
import json
import random
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from datetime import UTC, datetime, timedelta
from itertools import cycle, islice
from pathlib import Path
from time import perf_counter
from typing import Final

import httpx
import msgspec
import numpy as np
from rich.console import Console
from starlette.types import Receive, Scope, Send

from ropewalk.cli import DemoRun, demo_folder, print_figures, print_json, progress, start_process, stop_signal
from ropewalk.errors import NotAccepted, invariant
from ropewalk.http import async_http_client, serving_application
from ropewalk.systems.logistics.demo_vans import Van, between
from ropewalk.systems.logistics.distance import metres_between
from ropewalk.systems.logistics.places.limits import BORDER_M

VEHICLES: Final = 300
DAY: Final = 480
"""The number of fixes that each vehicle sends in a day: one for every three minutes of real driving."""

_CITIES: Final = {
    "Madrid": (40.42, -3.70), "Paris": (48.86, 2.35), "Milan": (45.46, 9.19), "Rome": (41.89, 12.51),
    "Hamburg": (53.55, 9.99), "Prague": (50.09, 14.42), "Warsaw": (52.23, 21.01), "Budapest": (47.50, 19.04),
}  # fmt: skip
_ROADS: Final = {
    "Madrid": ("Paris",),
    "Paris": ("Madrid", "Milan", "Hamburg", "Prague"),
    "Milan": ("Paris", "Rome", "Prague", "Budapest"),
    "Rome": ("Milan",),
    "Hamburg": ("Paris", "Prague", "Warsaw"),
    "Prague": ("Paris", "Hamburg", "Milan", "Warsaw", "Budapest"),
    "Warsaw": ("Hamburg", "Prague", "Budapest"),
    "Budapest": ("Warsaw", "Prague", "Milan"),
}
_CLOCK_AHEAD: Final = timedelta(seconds=30)
"""The offset of the vehicles' clocks. Trips take seconds, so without it estimates would pass before being shown."""

_VEHICLES_PER_VAN: Final = 20
_TICK: Final = timedelta(milliseconds=1)
_STEP_M: Final = 4_500
DEMO_SPEED_KMH_MAX: Final = 10**9
_CITY_M: Final = 25_000
_ARRIVED_M: Final = 1_000
"""The arrival radius. It is less than a step, so only a trip's last fix is within it."""

_STEP_S: Final = 0.1
_AFTERWARDS_S: Final = 1.0
_SILENT, _TWICE = 0, 1
_SILENCE: Final = range(20, 40)
"""The steps during which the silent vehicle has no signal, within its first trip."""

_ANSWER_S: Final = 20.0
_TOLD_S: Final = 120.0
_PAGE: Final = 10_000
_KILLED: Final = 240
_BACK: Final = 330


class Day(msgspec.Struct, frozen=True):
    """The demo's results for a day. `notices` counts visits and arrivals, and `told` those received.

    `told_again` counts webhooks that came a second time, with the same id.
    """

    vehicles: int
    seconds: float
    sent: int
    late: int
    repeated: int
    in_tracks: int
    notices: int
    told: int
    told_again: int


class _Trip(msgspec.Struct):
    """A vehicle's trip, with `done` of its `steps` completed."""

    start: str
    end: str
    steps: int
    done: int = 0


class DemoFleet:
    """The simulated vehicles, and the counts of visits and arrivals that they should produce."""

    def __init__(self, vehicles: int) -> None:
        self._random = random.Random(7)
        cities = islice(cycle(_CITIES.values()), vehicles // _VEHICLES_PER_VAN)
        self.vans = [Van(f"van-{number + 1}", city, self._random) for number, city in enumerate(cities)]
        lorries = vehicles - len(self.vans)
        self.devices = [f"lorry-{number + 1}" for number in range(lorries)] + [van.name for van in self.vans]
        self._trips = [self._trip("Madrid" if number == _SILENT else None) for number in range(lorries)]
        for trip in self._trips[_SILENT + 1 :]:
            trip.done = self._random.randrange(trip.steps)
        self._is_inside = np.zeros((vehicles, len(_CITIES)), bool)
        self._time = datetime.now(UTC)
        self.started = list(range(lorries))
        self.orders = [f"order-{number + 1}" for number in range(lorries)]
        self._ordered = lorries
        self.visits = 0
        self._trips_ended = 0

    @property
    def arrivals(self) -> int:
        """The number of shipments that have arrived."""
        return self._trips_ended + sum(van.delivered for van in self.vans)

    def destination(self, number: int) -> tuple[float, float]:
        """Return the coordinates of a vehicle's destination."""
        return _CITIES[self._trips[number].end]

    def step(self, *, silent: int | None = None) -> list[str]:
        """Advance one step, and return each vehicle's GPS fix as a JSON line.

        Sets `started` to the vehicles that begin a new trip.
        """
        self._time = max(self._time + _TICK, datetime.now(UTC) + _CLOCK_AHEAD)
        self.started = []
        places = []
        for number, trip in enumerate(self._trips):
            trip.done += 1
            places.append(between(_CITIES[trip.start], _CITIES[trip.end], trip.done / trip.steps))
            if trip.done == trip.steps:
                self._trips_ended += 1
                self._trips[number] = self._trip(trip.end)
                self._ordered += 1
                self.orders[number] = f"order-{self._ordered}"
                self.started.append(number)
        places += [van.step() for van in self.vans]
        self._count_visits(places, silent)
        time = self._time.isoformat(timespec="milliseconds")
        return [
            json.dumps({"device": device, "time": time, "lat": lat, "lon": lon})
            for device, (lat, lon) in zip(self.devices, places, strict=True)
        ]

    def _trip(self, start: str | None) -> _Trip:
        start = start or self._random.choice(list(_CITIES))
        end = self._random.choice(_ROADS[start])
        return _Trip(start, end, round(metres_between(*_CITIES[start], *_CITIES[end]) / _STEP_M))

    def _count_visits(self, places: list[tuple[float, float]], silent: int | None) -> None:
        """Count the vehicles that enter or leave a city. The silent one is far from cities."""
        (lat, lon), (city_lat, city_lon) = np.array(places).T, np.array(list(_CITIES.values())).T
        metres = metres_between(lat[:, None], lon[:, None], city_lat, city_lon)
        is_inside = metres <= _CITY_M + BORDER_M * self._is_inside
        if silent is not None:
            is_inside[silent] = self._is_inside[silent]
        self.visits += int((is_inside != self._is_inside).sum())
        self._is_inside = is_inside


class NoticeCounter:
    """An application that receives the webhooks and counts how often each one comes."""

    def __init__(self) -> None:
        self.told: Counter[bytes] = Counter()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Receive one notice."""
        while (await receive()).get("more_body"):
            pass
        self.told[dict(scope["headers"])[b"webhook-id"]] += 1
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})

    def close(self) -> None:
        """Do nothing: there are no pending requests to end."""


class FleetClient:
    """The vehicles' client for logistics, with counts of the GPS fixes sent. `shipments` may run elsewhere."""

    def __init__(self, http: httpx.AsyncClient, *, shipments: httpx.AsyncClient | None = None) -> None:
        self._shipments = shipments or http
        self._http = http
        self.sent = 0
        self.repeated = 0

    async def open_cities(self) -> None:
        """Put a geofence around each city."""
        for name, (lat, lon) in _CITIES.items():
            await _put(
                self._http, f"/geofences/{name}", {"type": "Point", "coordinates": [lon, lat], "metres": _CITY_M}
            )

    async def drive(self, fleet: DemoFleet, *, silent: int | None = None) -> list[str]:
        """Advance the fleet one step, upload its GPS fixes, and return them, including the unsent one."""
        for number in fleet.started:
            lat, lon = fleet.destination(number)
            to = {"lat": lat, "lon": lon, "metres": _ARRIVED_M}
            await _put(
                self._shipments, f"/shipments/{fleet.orders[number]}", {"device": f"lorry-{number + 1}", "to": to}
            )
        for van in fleet.vans:
            await asyncio.gather(
                *[_put(self._shipments, f"/shipments/{id_}", parcel) for id_, parcel in van.load().items()]
            )
        lines = fleet.step(silent=silent)
        await self.send([line for number, line in enumerate(lines) if number != silent])
        return lines

    async def send(self, lines: list[str]) -> None:
        """Upload GPS fixes."""
        answer = await self._http.post("/fixes", content="\n".join(lines))
        invariant(answer.is_success, "logistics takes the fixes", answer=answer.text[:500])
        self.sent += len(lines)
        self.repeated += answer.json()["repeated"]

    async def in_track(self, device: str) -> int:
        """Return the number of GPS fixes in a device's track."""
        count = 0
        after: str | None = "0"
        while after is not None:
            answer = await self._http.get("/track", params={"device": device, "limit": _PAGE, "after": after})
            page = answer.raise_for_status().json()
            count, after = count + len(page["items"]), page["next"]
        return count


async def _put(http: httpx.AsyncClient, path: str, content: object) -> None:
    answer = await http.put(path, json=content)
    invariant(answer.is_success, "logistics takes a geofence or a shipment", answer=answer.text[:500])


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo logistics`."""
    asyncio.run(show_logistics(run.console, port=run.port, stays=run.stays))


async def show_logistics(
    console: Console, *, port: int = 0, stays: bool = False, vehicles: int = VEHICLES, step_s: float = _STEP_S
) -> Day:
    """Start logistics in two processes, simulate a day of driving, and check the results.

    With `stays`, the vehicles keep driving until Ctrl-C.
    """
    people, fleet = NoticeCounter(), DemoFleet(vehicles)
    async with demo_folder() as folder:
        stages = ("--stages", "tracks,places,shipments,arrivals", "--engine", f"sqlite:{folder}/stages")
        speed = ("--max-speed", str(DEMO_SPEED_KMH_MAX))
        async with (
            start_process(folder, "stages", "up", "logistics", *stages, *speed, port=port) as (url, _),
            serving_application(people, port=0) as receiver,
            async_http_client(url, timeout=_ANSWER_S) as http,
        ):
            console.print(f"{vehicles} vehicles between {len(_CITIES)} cities do a day's driving in a minute.")
            if stays:
                console.print(f"See them on the map: [bold cyan]{url}/map[/]")
                if fleet.vans:
                    console.print(f"Select {fleet.vans[0].name} there to follow its delivery round.")
            console.print()
            service = FleetClient(http)
            await service.open_cities()
            async with _notices(folder, url, receiver) as notices:
                seconds = await _drive_a_day(console, service, fleet, notices, people, step_s=step_s)
                expected = fleet.visits + fleet.arrivals
                await _until_told(people, expected)
            day = Day(
                vehicles=vehicles,
                seconds=round(seconds, 1),
                sent=service.sent,
                late=len(_SILENCE),
                repeated=service.repeated,
                in_tracks=sum([await service.in_track(device) for device in fleet.devices]),
                notices=expected,
                told=len(people.told),
                told_again=people.told.total() - len(people.told),
            )
            if console.quiet:
                print_json(msgspec.to_builtins(day))
            _tell(console, day)
            invariant(day.in_tracks == day.sent - day.repeated, "each fix is in the tracks once", day=day)
            invariant(day.told == day.notices, "each visit and each arrival is told once", day=day)
            if stays:
                console.print(f"The vehicles drive on. Ctrl-C stops them: [cyan]{url}/map[/]")
                await _drive_on(service, fleet)
                console.print("Stopping, and deleting the data.")
    return day


class _Notices:
    """The notices stage in its own process, which can be killed and restarted."""

    def __init__(self, folder: Path, stages: str, stack: AsyncExitStack) -> None:
        follow = [word for name in ("places", "shipments", "arrivals") for word in ("--follow", f"{name}={stages}")]
        self._words = ("up", "logistics", "--stages", "notices", *follow, "--engine", f"sqlite:{folder}/notices")
        self._folder, self._stack = folder, stack
        self._process: asyncio.subprocess.Process | None = None

    async def start(self) -> str:
        """Start the process, and return its URL."""
        url, self._process = await self._stack.enter_async_context(
            start_process(self._folder, "notices", *self._words)
        )
        return url

    def kill(self) -> int:
        """Kill the process with `kill -9`, and return its process id."""
        process = self._process
        if process is None:
            raise NotAccepted("notices does not run.")
        process.kill()
        return process.pid


@asynccontextmanager
async def _notices(folder: Path, stages: str, receiver: str) -> AsyncIterator[_Notices]:
    """Run the notices stage, with a webhook to `receiver`, until the block ends."""
    async with AsyncExitStack() as stack:
        notices = _Notices(folder, stages, stack)
        async with async_http_client(await notices.start(), timeout=_ANSWER_S, is_operator=True) as http:
            answer = await http.post("/webhooks", json={"url": receiver})
        invariant(answer.is_success, "notices takes the receiver", answer=answer.text[:500])
        yield notices


async def _drive_a_day(
    console: Console,
    service: FleetClient,
    fleet: DemoFleet,
    notices: _Notices,
    people: NoticeCounter,
    *,
    step_s: float,
) -> float:
    """Simulate a day of driving with its injected faults, and return how many seconds it took."""
    began_s = perf_counter()
    unsent, whole_day = list[str](), list[str]()
    with progress(console) as bars:
        bar = bars.add_task("a day", total=DAY, told="")
        for step in range(DAY):
            next_s = perf_counter() + step_s
            is_silent = step in _SILENCE
            lines = await service.drive(fleet, silent=_SILENT if is_silent else None)
            whole_day.append(lines[_TWICE])
            if is_silent:
                unsent.append(lines[_SILENT])
            elif unsent:
                await service.send(unsent)
                bars.print(f"lorry-{_SILENT + 1} lost its signal, and sends {len(unsent)} fixes late")
                unsent = []
            if step == _KILLED:
                bars.print(f"[red]kill -9 {notices.kill()}[/]: notices, which tells people")
            if step == _BACK:
                await notices.start()
                bars.print("notices is back, and catches up")
            told = f"sent {service.sent:,}  told {len(people.told):,} of {fleet.visits + fleet.arrivals:,}"
            bars.update(bar, completed=step + 1, told=told)
            await asyncio.sleep(max(0.0, next_s - perf_counter()))
        await service.send(whole_day)
        bars.print(f"lorry-{_TWICE + 1} sends its whole day again")
    return perf_counter() - began_s


async def _until_told(people: NoticeCounter, expected: int) -> None:
    """Wait until `expected` notices have arrived, or until a generous timeout."""
    ends_s = perf_counter() + _TOLD_S
    while len(people.told) < expected and perf_counter() < ends_s:
        await asyncio.sleep(_STEP_S)


async def _drive_on(service: FleetClient, fleet: DemoFleet) -> None:
    stopped = stop_signal()
    while not stopped.is_set():
        await service.drive(fleet)
        with suppress(TimeoutError):
            await asyncio.wait_for(stopped.wait(), _AFTERWARDS_S)


def _tell(console: Console, day: Day) -> None:
    figures = (
        ("fixes sent", day.sent),
        ("of these late", day.late),
        ("of these repeated", day.repeated),
        ("fixes in tracks", day.in_tracks),
        ("visits and arrivals", day.notices),
        ("told once, by their ids", day.told),
        ("sent again with the same id", day.told_again),
    )
    print_figures(console, "The day", figures)
