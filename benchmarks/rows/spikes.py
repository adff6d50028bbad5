"""Carts, devices and viewers on unfriendly input, for the page on sizing.

All figures are bytes or the server's processor time, so these rows need no idle machine.
"""

import asyncio
import itertools
import json
import os
import time
import urllib.request
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import uuid4

import msgspec
import uvloop

from benchmarks.harness.environment import peak_mb, resident_mb
from benchmarks.loads.http_callers import Connection
from benchmarks.measures import Measure, Result, Setting
from benchmarks.rows.fixes import UPLOAD, add_geofences
from benchmarks.rows.http import Server, server
from benchmarks.servers.processes import processor_s
from ropewalk import open_engine, open_node
from ropewalk.core import encode_value
from ropewalk.host.open_files import raise_open_files
from ropewalk.systems.commerce.checkout.messages import Asking, Look, Outcome, Put, Seen
from ropewalk.systems.commerce.service import commerce

_CALLERS: Final = 32
_CARTS: Final = 50_000
_CARTS_TIMED: Final = 500
_VERSIONS: Final = 3
"""A cart is created and changed twice. Each request has an idempotency key, so its response is stored too."""

_SKUS: Final = 2_000
_DEVICES: Final = 300_000
_FEW_DEVICES: Final = 2_000
_TRACKERS: Final = 256
"""The devices that are connected at a time. So many wait when a core is full."""

_FIXES_TIMED: Final = 10_000
_TIME_MS: Final = 1_600_000_000_000
_VIEWERS: Final = 1_000
_SEGMENTS: Final = 3
_SEGMENT_BYTES: Final = 1_250_000
"""Two seconds at 5 Mbit/s."""


def run_carts(setting: Setting) -> Result:
    """Time taxed carts of five lines over HTTP. Then fill the shop with copies of one, without HTTP."""
    random, ids, measures = Random(0), [], []

    async def create(connection: Connection, number: int) -> None:
        _, body = await connection.post("/checkout-sessions", _cart(random, number), key=f"{uuid4()}")
        checkout = json.loads(body)
        assert checkout["totals"][-2]["type"] == "tax", body
        ids.append(checkout["id"])

    with server(setting.folder, "commerce") as shop:
        rows = [f"p{each},Linen shirt number {each},sku-{each},49.00,100\n" for each in range(_SKUS)]
        _send(
            "POST", f"{shop.url}/catalogue", "".join(["Handle,Title,SKU,Price,Inventory quantity\n", *rows]).encode()
        )
        for rates in 10, 1_000:
            _send("PUT", f"{shop.url}/shop", _settings(rates))
            cost_ms = _cost_ms(shop, setting.scale.count(_CARTS_TIMED), create)
            measures.append(_cost(f"a cart of five lines, with {rates:,} tax rates: processor time", "ms", cost_ms))
    return Result([*measures, *asyncio.run(_fill_shop(setting, ids[0]))])


def _settings(rates: int) -> bytes:
    post = {"id": "post", "country": "default", "service_level": "standard", "price": 500, "title": "Post"}
    rate = {"title": "Sales tax", "percent": 8.875, "country": "US", "regions": ["NY"]}
    taxes = [{**rate, "postcodes": [f"{10_000 + each}"]} for each in range(rates)]
    return json.dumps({"shipping_rates": [post], "tax": {"rates": taxes}}).encode()


def _cart(random: Random, number: int) -> bytes:
    home = {"id": "home", "street_address": f"{number} Mill Lane", "postal_code": "10001"}
    home |= {"address_region": "New York", "address_country": "US"}
    method = {"type": "shipping", "destinations": [home], "selected_destination_id": "home"}
    cart = {
        "line_items": [{"item": {"id": f"sku-{each}"}, "quantity": 1} for each in random.sample(range(_SKUS), 5)],
        "buyer": {"email": f"buyer-{number}@example.org"},
        "fulfillment": {"methods": [{**method, "groups": [{"selected_option_id": "post"}]}]},
    }
    return json.dumps(cart).encode()


async def _fill_shop(setting: Setting, model_id: str) -> list[Measure]:
    count, folder = setting.scale.count(_CARTS), setting.folder / "data"
    async with open_node(commerce, open_engine(f"sqlite:{folder}")) as node:
        model = msgspec.convert((await node.ask(Look(id=model_id))).value, Seen).session
        assert model is not None

        async def store(numbers: Iterable[int]) -> None:
            for _ in numbers:
                checkout = msgspec.structs.replace(model.checkout, id=f"checkout_{uuid4().hex}")
                for version in range(_VERSIONS):
                    put = Put(checkout, version, model.url, asking=Asking(uuid4().bytes, bytes(16)), tax=model.tax)
                    reply = await node.call(put, deadline_s=60)
                    assert isinstance(reply.value, Outcome), reply

        halves = []
        for _ in range(2):
            began_s, numbers = time.process_time(), iter(range(count // 2))
            await asyncio.gather(*[store(numbers) for _ in range(_CALLERS)])
            cost_ms = (time.process_time() - began_s) * 1e3 / (count / 2 * _VERSIONS)
            halves.append((resident_mb()["anonymous_mb"], _disk_mb(folder), cost_ms))
            setting.tell(f"half {len(halves)} of 2")
    stored = len(encode_value(model)) + _VERSIONS * len(encode_value(Outcome(bytes(16), model.checkout)))
    names = ("memory", "MB"), ("disk", "MB"), ("processor time to store a change", "ms")
    return [
        _cost("a cart with its three responses: data", "kB", stored / 1e3),
        *(
            _cost(f"{count:,} open carts: {name}", unit, whole, details={"at half": half})
            for (name, unit), half, whole in zip(names, *halves, strict=True)
        ),
    ]


def _disk_mb(folder: Path) -> float:
    # Snapshots share files by hard links, and a compaction may delete one meanwhile.
    sizes = {}
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError):
            status = path.stat()
            sizes[status.st_ino] = status.st_size
    return sum(sizes.values()) / 1e6


def run_devices(setting: Setting) -> Result:
    """Let random devices of a whole fleet send one fix a connection."""
    devices = setting.scale.count(_DEVICES)
    with server(setting.folder, "logistics") as service:
        report = _fleet(service, devices)
        # The later stages catch up with the uploads during this round.
        _cost_ms(service, setting.scale.count(_FIXES_TIMED // 2), report, callers=_TRACKERS)
        cost_ms = _cost_ms(service, setting.scale.count(_FIXES_TIMED), report, callers=_TRACKERS)
        memory_mb = peak_mb(service.pid)
    name = f"{devices:,} devices, a connection for each fix"
    return Result(
        [_cost(f"{name}: processor time", "ms", cost_ms), _cost(f"{name}: memory at most", "MB", memory_mb)]
    )


def run_connections(setting: Setting) -> Result:
    """Let a small fleet send fixes on new connections and on kept ones, in turn."""
    with server(setting.folder, "logistics") as service:
        report = _fleet(service, setting.scale.count(_FEW_DEVICES))
        cost_ms = partial(_cost_ms, service, setting.scale.count(_FIXES_TIMED // 2), report, callers=_TRACKERS)
        pairs = [(cost_ms(), cost_ms(keeps_connections=True)) for _ in range(setting.scale.rounds + 1)][1:]
    name = f"a fix's processor time on a new connection, against a kept one, {_TRACKERS} callers"
    details = {"new_ms": median(new for new, _ in pairs), "kept_ms": median(kept for _, kept in pairs)}
    ratio = median(new / kept for new, kept in pairs)
    return Result([_cost(name, "times", ratio, must=2.3, aim=1.5, details=details)])


def _fleet(service: Server, devices: int) -> Callable[[Connection, int], Awaitable[None]]:
    """Upload a fix of each device, and return a call that reports a random one. Every tenth is an hour late."""
    random, sent = Random(0), itertools.count()

    def fix(device: int, time_ms: int) -> dict[str, object]:
        lat, lon = 45 + device % 100 / 10 + random.random() / 100, 5 + device / 30_000
        return {"device": f"van-{device}", "time": time_ms, "lat": lat, "lon": lon}

    async def report(connection: Connection, _: int) -> None:
        number = next(sent)
        time_ms = _TIME_MS + number + (30_000 if number % 10 else -3_600_000)
        query = "/?id={device}&timestamp={time}&lat={lat}&lon={lon}"
        _, body = await connection.get(query.format_map(fix(random.randrange(devices), time_ms)))
        assert json.loads(body)["new"] == 1, body

    add_geofences(service.url)
    for first in range(0, devices, UPLOAD):
        lines = [json.dumps(fix(each, _TIME_MS)) for each in range(first, first + UPLOAD)]
        _send("POST", f"{service.url}/fixes", "\n".join(lines).encode())
    return report


def run_viewers(setting: Setting) -> Result:
    """Let a crowd join an edge node that has just started. Each viewer reloads the playlist before each segment."""
    raise_open_files()
    viewers = setting.scale.count(_VIEWERS)

    async def watch(connection: Connection, _: int) -> None:
        for number in range(_SEGMENTS):
            status, playlist = await connection.get("/match/index.m3u8")
            assert status == HTTPStatus.OK, playlist
            segments = [line for line in playlist.decode().splitlines() if not line.startswith("#")]
            assert await connection.download(f"/match/{segments[number]}") == _SEGMENT_BYTES

    with server(setting.folder / "publisher", "media") as publisher:
        playlist = "#EXTM3U\n#EXT-X-TARGETDURATION:2\n"
        for number in range(_SEGMENTS):
            _send("PUT", f"{publisher.url}/match/{number}.ts", os.urandom(_SEGMENT_BYTES))
            playlist += f"#EXTINF:2,\n{number}.ts\n"
        _send("PUT", f"{publisher.url}/match/index.m3u8", playlist.encode())
        with server(setting.folder / "edge", "media", "--origin", publisher.url) as edge:
            cost_ms = _cost_ms(edge, viewers, watch, callers=viewers) / _SEGMENTS
            memory_mb = peak_mb(edge.pid)
    name = f"{viewers:,} viewers join a new edge node"
    return Result(
        [
            _cost(f"{name}: processor time for a playlist and 1.25 MB", "ms", cost_ms),
            _cost(f"{name}: memory at most", "MB", memory_mb),
        ]
    )


def _cost_ms(
    service: Server,
    count: int,
    call: Callable[[Connection, int], Awaitable[None]],
    *,
    callers: int = _CALLERS,
    keeps_connections: bool = False,
) -> float:
    """Make calls, by default each on a new connection, and return the server's processor time for one."""
    address, numbers = urlsplit(service.url), iter(range(count))

    async def caller() -> None:
        for first in numbers:
            reader, writer = await asyncio.open_connection(address.hostname, address.port)
            for number in itertools.chain([first], numbers if keeps_connections else ()):
                await call(Connection(reader, writer), number)
            writer.close()

    async def call_all() -> None:
        await asyncio.gather(*[caller() for _ in range(callers)])

    began_s = processor_s(service.pid)
    uvloop.run(call_all())
    return (processor_s(service.pid) - began_s) * 1e3 / count


def _cost(name: str, unit: str, value: float, **more: Any) -> Measure:
    return Measure(name, unit, value, more_is_better=False, **more)


def _send(method: str, url: str, body: bytes) -> None:
    with urllib.request.urlopen(urllib.request.Request(url, body, method=method)) as response:
        response.read()
