"""Fixes and visits expire, and a deleted device leaves nothing on disk."""

import asyncio
import json
import random
import struct
import zlib
from pathlib import Path

import msgspec
import pytest

from ropewalk import open_engine, open_node
from ropewalk.core import NO_ID, Batch, Position, Request, encode_message
from ropewalk.errors import NotAccepted
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemorySegmentStore
from ropewalk.systems.logistics.service import logistics_with
from ropewalk.systems.logistics.tracks.ingest import add_fixes
from ropewalk.systems.logistics.tracks.limits import FIXES_IN_MEMORY
from ropewalk.systems.logistics.tracks.machine import TracksMachine
from ropewalk.systems.logistics.tracks.messages import DeleteDevice, Fix
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait
from tests.systems.logistics.tracks.test_machine import NOW_MS, requests_of, track_of

DAY_MS = 86_400_000
SECRET_LAT = 52.500123456
HALF_SWEPT = bytes.fromhex(
    "78dacd924f4ec24014c667b0ba312eb9848944f402ac597983a6d0279d48a7cdcc20c48d8946366e281c404ca4284258b902a3c1ba311a"
    "aee0c63bb840b0d0a9c63f44138df1dbfcbef7cd649279ef958b358d131d3c5c6a328b0b6031aa99c0bdd94af550abb6c20cf2c085778c"
    "a470370aed882c14f4a2d5899209f44e77b7632d7ec8033d6eff767ec285c5206658c2438dc0b31ce59eb677646a3a60370b9b90e58eb3"
    "ebd29c9902865d9b401af88c9b36727483972b913e429136443b83b90af6bd32f643c5358165803b97cd2ce182abc1f5ab1acf03d8658c"
    "eb1303cc4b15eb798d084233a53a30bfc934e3444e0957a16013e657bd866131b26551d5e4fefb78ffe662a1d49a9c82ae6a228cfb0f86"
    "dea45010aa3f0afb3525bd9db3755200beb41c281e98b8773fecf8e3f1c7329244dd8058b2777e30af249289690cc7358d6fdbfdf7fcf4"
    "df2bd7786dd009f6f2497228399244726fc3fd0df7f5bbfcaa31ffad513fe53306f734ec"
)
"""A snapshot of version 3 with its blobs, in the middle of erasing a device."""


class Tracks:
    """A machine with tiny blobs, and a clock."""

    def __init__(self, days: int | None) -> None:
        self.shelf, self.days, self.now_ms = MemorySegmentStore(), days, NOW_MS
        self.machine = self.new_machine()

    def new_machine(self) -> TracksMachine:
        return TracksMachine(self.shelf, in_memory=10, piece_fixes=8, retention_days=self.days)

    def apply(self, requests: list[Request], after_ms: int = 100, version: int = 3) -> int | None:
        self.now_ms += after_ms
        batch = Batch(Position(1), self.now_ms * 10**6, requests, version=version, settings=self.machine.settings)
        return self.machine.apply(batch).wakes_at_ns

    def restart(self) -> None:
        saved, self.machine = self.machine.save(), self.new_machine()
        self.machine.load(saved.parts)

    def stored(self, lat: float) -> int:
        saved = self.machine.save()
        return b"".join([*saved.parts.values(), *map(self.shelf.get, saved.blobs)]).count(struct.pack("d", lat))


def test_a_stored_sweep_goes_on() -> None:
    tracks, (parts, blobs) = Tracks(1), msgspec.msgpack.decode(zlib.decompress(HALF_SWEPT))
    for name, content in blobs.items():
        tracks.shelf.put(name, content)
    tracks.machine.load(parts)
    assert tracks.stored(SECRET_LAT) == 4
    tracks.apply([], 1_000)
    assert (tracks.stored(SECRET_LAT), len(track_of(tracks.machine, "a"))) == (0, 6)


@pytest.mark.parametrize("days", [None, 1])
@pytest.mark.parametrize("seed", range(3))
def test_sweeps_amid_merges_and_restarts_delete_exactly_what_they_should(seed: int, days: int | None) -> None:
    draw, steady, restarted = random.Random(seed), Tracks(days), Tracks(days)
    expected: dict[str, list[Fix]] = {name: [] for name in "abcd"}
    for step in range(400):
        names = draw.sample("abcd", 3)
        fixes = [Fix(name, steady.now_ms, SECRET_LAT if name == "b" else 52.4, 13.4) for name in names]
        requests = requests_of(fixes)
        for fix in fixes:
            expected[fix.device].append(fix)
        if draw.random() < 0.02 or step == 399:
            requests.append(Request(NO_ID, encode_message(DeleteDevice("b"))))
        for tracks in (steady, restarted):
            tracks.apply(requests, DAY_MS // 100, version=2 if step < 100 else 3)
        restarted.restart()
    assert steady.machine.digest() == restarted.machine.digest()
    with pytest.raises(NotAccepted):
        steady.machine.rewrite()
    while (wakes_ns := steady.apply([])) and wakes_ns < (steady.now_ms + 1_000) * 10**6:
        steady.machine.check()
    assert (steady.stored(SECRET_LAT), list(steady.machine.rewrite())) == (0, [])
    for name in "acd":
        kept = [each for each in expected[name] if not days or each.time_ms >= steady.now_ms - DAY_MS]
        assert track_of(steady.machine, name) == kept
    if days:
        for _ in range(200):
            steady.apply([], DAY_MS)
        # Each device's newest fix is in the device table, in a run, and perhaps in a merge's output.
        assert 6 <= steady.stored(52.4) <= 9


def test_visits_expire_and_a_purged_device_is_in_no_file(tmp_path: Path) -> None:
    now_ms = [NOW_MS]
    service = logistics_with(keep_tracks_days=30, keep_visits_days=2)

    def files_with_secret() -> list[Path]:
        marks = (b"secret-van", struct.pack("<d", SECRET_LAT), struct.pack(">d", SECRET_LAT))
        return [
            each for each in tmp_path.rglob("*") if each.is_file() and any(map(each.read_bytes().__contains__, marks))
        ]

    async def main() -> None:
        async with (
            asyncio.timeout(120),
            open_node(service, open_engine(f"sqlite:{tmp_path}"), clock_ns=lambda: now_ms[0] * 10**6) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url) as client,
        ):

            async def wait_for_visitors(*devices: str) -> None:
                wait = Wait()
                while sorted(each["device"] for each in (await client.get("/visits")).json()["items"]) != [*devices]:
                    await wait.pause()

            await client.put("/geofences/depot", json={"type": "Point", "coordinates": [13.4, 52.5], "metres": 500})
            fixes = [Fix("secret-van", NOW_MS - each, SECRET_LAT, 13.4) for each in range(FIXES_IN_MEMORY + 9)]
            fixes += [Fix("lorry", NOW_MS - 600_000, 52.5, 13.4), Fix("lorry", NOW_MS - 300_000, 52.6, 13.4)]
            await add_fixes(node.companions["tracks"], fixes, deadline_s=60)
            await wait_for_visitors("lorry", "secret-van")
            now_ms[0] += 3 * DAY_MS
            fix = {"device": "lorry", "lat": 52.6, "lon": 13.4, "time": now_ms[0]}
            lines = [fix, {**fix, "time": NOW_MS - 28 * DAY_MS}, {**fix, "time": NOW_MS + 1, "valid": False}]
            added = await client.post("/fixes", content="\n".join(map(json.dumps, lines)))
            assert added.json() == {"new": 1, "repeated": 0, "set_aside": 2}
            await wait_for_visitors("secret-van")
            await client.delete("/devices/secret-van")
            await wait_for_visitors()
            assert any(each.name.startswith("fixes-") for each in files_with_secret())
            now_ms[0] += 1
            await node.cluster.purge()
            assert files_with_secret() == []
            assert len((await client.get("/track?device=lorry")).json()["items"]) == 3

    asyncio.run(main())
