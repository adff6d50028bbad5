"""`ropewalk demo logistics --nodes 3`: each stage is a process, and killed ones catch up from replicated logs.

    vehicles ──► tracks ──► places ────► notices ──► a webhook receiver
        │           └─────► arrivals ──►    ▲
        └──────► shipments ────┴────────────┘

A stage's lag is the number of events that its sources have published, and that it has not processed.

Checked by: tests/systems/logistics/test_demo_stages.py
"""

import asyncio
from functools import partial
from itertools import cycle
from typing import Final
from uuid import uuid4

import httpx
import msgspec

from ropewalk.cli import DemoLogs, DemoRun, DemoView, LiveDemo, open_live_demo, print_figures, print_json
from ropewalk.console import Arrow, Box, Chart, Meter, Tier, el
from ropewalk.errors import invariant
from ropewalk.host import open_tasks
from ropewalk.http import async_http_client, serving_application
from ropewalk.runtime import IDEMPOTENCY_KEY, Fact
from ropewalk.systems.logistics.demo import DEMO_SPEED_KMH_MAX, DemoFleet, FleetClient, NoticeCounter
from ropewalk.systems.logistics.demo_map import map_routes

_SOURCES: Final = {
    "tracks": (),
    "shipments": (),
    "places": ("tracks",),
    "arrivals": ("tracks", "shipments"),
    "notices": ("places", "arrivals", "shipments"),
}
"""The stages whose events each stage subscribes to."""

_KILLED: Final = ("places", "arrivals")
_VEHICLES: Final = 60
_OUTAGE_STEPS: Final = 40
_LOST_STEPS: Final = 100
"""A notice counts as lost if it is still missing after so many steps in which no stage was down or behind."""

_STEP_S: Final = 0.2
_POLL_S: Final = 0.5
_LOG_TIER: Final = "The logs of all stages: a write counts once two servers have it on disk"


class CatchUp(msgspec.Struct, frozen=True):
    """The result of the demonstration. `notices` counts visits and arrivals, and `told` those received."""

    fixes: int
    in_tracks: int
    notices: int
    told: int
    killed: tuple[str, ...]
    lag_max: dict[str, int]


class _Pipeline:
    """The stages and their vehicles: the scenario, the check and the page."""

    def __init__(self, demo: LiveDemo, receiver: NoticeCounter, vehicles: int) -> None:
        self._demo = demo
        self._receiver = receiver
        self._logs = DemoLogs(demo)
        self._stages = {name: demo.add(name, partial(self._words, name, at)) for at, name in enumerate(_SOURCES)}
        self._fleet = DemoFleet(vehicles)
        self._devices = cycle(self._fleet.devices)
        tracks, shipments = (demo.client(self._stages[name]) for name in ("tracks", "shipments"))
        self._client = FleetClient(tracks, shipments=shipments)
        self._steps = 0
        self._healthy_steps = 0
        self._lags = dict.fromkeys(_SOURCES, 0)
        self._fixes = Meter()
        self._told = Meter()
        self._cursors = {name: {source: Meter() for source in sources} for name, sources in _SOURCES.items()}
        self._charts = {name: Chart(f"Lag of {name}", "unread", height=40) for name in _SOURCES if _SOURCES[name]}

    def _words(self, name: str, number: int) -> list[str]:
        engine = self._logs.engine(name, number, namespace=name)
        words = ["up", "logistics", "--stages", name, "--engine", engine, "--max-speed", str(DEMO_SPEED_KMH_MAX)]
        return words + [f"--follow={source}={self._stages[source].url}" for source in _SOURCES[name]]

    @property
    def _expected(self) -> int:
        return self._fleet.visits + self._fleet.arrivals

    async def start(self, receiver_url: str) -> None:
        demo = self._demo
        demo.record("Starting three NATS servers, and a process for each of the five stages.")
        await demo.start(*self._logs.servers)
        await demo.start(*self._stages.values())
        await FleetClient(demo.client(self._stages["places"])).open_cities()
        async with async_http_client(self._stages["notices"].url, timeout=10, is_operator=True) as notices:
            key = {IDEMPOTENCY_KEY: str(uuid4())}

            async def add_receiver() -> httpx.Response:
                return (await notices.post("/webhooks", json={"url": receiver_url}, headers=key)).raise_for_status()

            await demo.until("notices to take the receiver", add_receiver)
        demo.links["Map"] = f"{demo.url}/map"
        demo.console.print(f"See the vehicles on the map: [cyan]{demo.links['Map']}[/]")
        for name in _SOURCES:
            demo.every(_POLL_S, partial(self._measure, name))

    async def get(self, stage: str, target: str) -> httpx.Response:
        return await self._demo.http.get(self._stages[stage].url + target)

    async def drive(self, steps: int = 1) -> None:
        for _ in range(steps):
            self._fixes.add(len(await self._client.drive(self._fleet)))
            self._steps += 1
            if all(stage.is_up for stage in self._stages.values()) and not any(self._lags.values()):
                self._healthy_steps += 1
            await asyncio.sleep(_STEP_S)

    async def play(self, outage_steps: int) -> CatchUp:
        """Kill and restart two stages in turn while the vehicles drive, and count what has arrived."""
        self._demo.record(f"{len(self._fleet.devices)} vehicles set out.")
        await self.drive(outage_steps // 2)
        for name in _KILLED:
            await self._demo.kill(self._stages[name], "while the other stages go on")
            await self.drive(outage_steps)
            async with open_tasks() as tasks:
                recovery = tasks.create_task(self._recover(name))
                while not recovery.done():
                    await self.drive()
        await self._demo.until("the last notices", self._has_told_all)
        return CatchUp(
            fixes=self._fixes.total,
            in_tracks=sum([await self._client.in_track(device) for device in self._fleet.devices]),
            notices=self._expected,
            told=len(self._receiver.told),
            killed=_KILLED,
            lag_max={name: round(chart.peak) for name, chart in self._charts.items()},
        )

    async def check(self) -> str:
        """Check one vehicle's track, and wait for the notices of all visits and arrivals so far."""
        steps = self._steps
        last_step = self._healthy_steps + _LOST_STEPS

        async def are_told() -> bool:
            missing = self._expected - len(self._receiver.told)
            invariant(missing >= 0, "no notice has two ids", surplus=-missing)
            invariant(missing == 0 or self._healthy_steps < last_step, "no notice is lost", missing=missing)
            return missing == 0

        stored = await self._client.in_track(next(self._devices))
        invariant(steps <= stored <= self._steps + 1, "each fix is in its track once", sent=steps, stored=stored)
        await self._demo.until("the notices", are_told)
        return "Each fix is stored once, and each visit and arrival is reported once."

    async def _has_told_all(self) -> bool:
        return len(self._receiver.told) >= self._expected

    async def _recover(self, name: str) -> None:
        async def has_caught_up() -> bool:
            return all(cursor.total >= published[source] for source, cursor in self._cursors[name].items())

        await self._demo.start(self._stages[name])
        published = {source: self._stages[source].traffic.total for source in _SOURCES[name]}
        await self._demo.until(f"{name} to catch up", has_caught_up)
        self._demo.record(f"{name} has caught up, from {self._charts[name].peak:,.0f} events behind.", "recovery")

    async def _measure(self, name: str) -> None:
        """Read how many events a stage has published and processed. A killed one keeps its last figures."""
        stage = self._stages[name]
        self._told.follow(len(self._receiver.told))
        if stage.is_up:
            feeds = (await self._demo.http.get(f"{stage.url}/{name}/events")).raise_for_status().json()
            stage.traffic.follow(sum(feed["last"] for feed in feeds["partitions"]))
        if not _SOURCES[name]:
            return
        if stage.is_up:
            behind = await self._demo.metric(stage, "ropewalk_subscriber_events_behind", by="log")
            for source, cursor in self._cursors[name].items():
                if (events := behind.get(f"{source}/0")) is not None:
                    cursor.follow(max(cursor.total, self._stages[source].traffic.total - events))
        lag = sum(self._stages[source].traffic.total - each.total for source, each in self._cursors[name].items())
        self._charts[name].add(lag)
        self._lags[name] = lag

    def _box(self, name: str) -> Box:
        stage = self._stages[name]
        role = f"lag: {self._lags[name]:,}" if _SOURCES[name] else "a source: no lag"
        return stage.box(role, f"{stage.traffic.total:,} events out", badge="leader")

    def view(self) -> DemoView:
        told = self._receiver.told
        down = [name for name, stage in self._stages.items() if stage.state == "down"]
        servers = self._logs.servers
        is_halted = sum(server.state == "down" for server in servers) > len(servers) // 2
        return DemoView(
            f"A pipeline of five stages, without {' and '.join(down)}" if down else "A pipeline of five stages",
            "Each stage is a process with its own log. A killed one falls behind, and then applies each event once.",
            facts=[
                Fact("GPS fixes", f"{self._fixes.total:,}", f"from {len(self._fleet.devices)} vehicles"),
                Fact("Visits and arrivals", f"{self._expected:,}", "as the vehicles count them"),
                Fact("Reported by webhook", f"{len(told):,}", f"{self._expected - len(told):,} outstanding"),
                Fact("Sent again", f"{told.total() - len(told):,}", "with the same id"),
            ],
            tiers=[
                Tier(
                    [
                        self._box("tracks"),
                        Box("vehicles", ["send GPS fixes", "and shipments"]),
                        self._box("shipments"),
                    ]
                ),
                Tier([self._box("places"), self._box("arrivals"), None]),
                Tier(
                    [
                        Box("customers", ["receive a webhook for", "each visit and arrival"]),
                        None,
                        self._box("notices"),
                    ]
                ),
                Tier(
                    [server.box("NATS JetStream", "has every log") for server in servers],
                    _LOG_TIER,
                    "No quorum: all stages wait" if is_halted else "",
                ),
            ],
            arrows=[
                Arrow("vehicles", "tracks", self._fixes.rate, "fixes"),
                Arrow("vehicles", "shipments", self._stages["shipments"].traffic.rate, "plans"),
                *(
                    Arrow(source, name, cursor.rate, "events", "replication")
                    for name, cursors in self._cursors.items()
                    for source, cursor in cursors.items()
                ),
                Arrow("notices", "customers", self._told.rate, "webhooks"),
            ],
            charts=[*self._charts.values()],
            details=[el("h2", el("a", "See the vehicles on the map", href="/map", target="_blank"))],
        )


def run_demo(run: DemoRun) -> None:
    """Run `ropewalk demo logistics --nodes 3`."""
    asyncio.run(show_stages(run))


async def show_stages(run: DemoRun, *, vehicles: int = _VEHICLES, outage_steps: int = _OUTAGE_STEPS) -> None:
    """Run the pipeline through its outages, and check that each fix and each notice counts once."""
    receiver = NoticeCounter()

    async def get(stage: str, target: str) -> httpx.Response:
        return await pipeline.get(stage, target)

    async with (
        serving_application(receiver, port=0) as url,
        open_live_demo("A pipeline of five stages", run, more=map_routes(get)) as demo,
    ):
        pipeline = _Pipeline(demo, receiver, vehicles)
        demo.show(pipeline.view)
        run.console.print(f"Watch killed stages catch up: [bold cyan]{demo.url}[/]")
        await pipeline.start(url)
        result = await pipeline.play(outage_steps)
        _report(run, result)
        invariant(result.in_tracks == result.fixes, "each fix is in the tracks once", result=result)
        invariant(result.told == result.notices, "each visit and each arrival is told once", result=result)
        if run.stays:
            demo.every(_STEP_S, pipeline.drive)
            await demo.stay(pipeline.check)


def _report(run: DemoRun, result: CatchUp) -> None:
    if run.as_json:
        print_json(result)
    figures = (
        ("fixes sent", result.fixes),
        ("fixes in tracks", result.in_tracks),
        ("visits and arrivals", result.notices),
        ("told once, by their ids", result.told),
        *((f"highest lag of {name}", lag) for name, lag in result.lag_max.items()),
    )
    print_figures(run.console, "Two stages were killed", figures)
