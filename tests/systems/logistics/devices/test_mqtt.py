"""OwnTracks over MQTT: each message is one fix of its topic."""

import asyncio
from itertools import count
from pathlib import Path
from typing import Any

import pytest

from benchmarks.servers.mosquitto import mosquitto
from ropewalk.net.mqtt.packets import Publish
from ropewalk.systems.logistics.devices import mqtt
from ropewalk.systems.logistics.service import logistics_with
from tests.net.mqtt.mqtt_server import Device
from tests.runtime.served import client_of
from tests.support.attention import findings, ignored_notices
from tests.support.waiting import until

MESSAGE = b'{"_type": "location", "tid": "JJ", "lat": 52.5, "lon": 13.4, "tst": %d}'


def test_messages_are_fixes_and_what_cannot_be_read_holds_up_nothing(tmp_path: Path) -> None:
    async def main(url: str, device: Device) -> None:
        async with client_of(logistics_with(mqtt=url)) as (client, node):
            tracks = node.companions["tracks"].partitions[0]
            # Until it has subscribed, nobody keeps messages for it.
            while not (await tracks.read_events(0)).events:
                await asyncio.to_thread(device.publish, "owntracks/ada/phone", MESSAGE % 1_700_000_000)
            await asyncio.to_thread(device.publish, "owntracks/ada/phone", b"nonsense")
            await asyncio.to_thread(device.publish, "owntracks/ada/car", MESSAGE % 1_700_000_001)
            await tracks.read_events(1, wait_s=20)
            assert (await client.get("/position?device=owntracks/ada/car")).json()["time"] == "2023-11-14T22:13:21Z"
            assert len((await client.get("/track?device=owntracks/ada/phone")).json()["items"]) == 1
            assert [each["message"] for each in (await client.get("/set-aside")).json()["items"]] == ["nonsense"]
            assert "are set aside" in str(findings(node, "mqtt"))

    with mosquitto(tmp_path) as server:
        device = Device(server.port)
        asyncio.run(main(server.url, device))
        device.close()


def test_a_message_without_a_time_keeps_the_one_of_its_arrival(monkeypatch: pytest.MonkeyPatch) -> None:
    times: list[int] = []

    async def add(_: object, fixes: list[Any], *, is_from_device: bool) -> None:
        assert is_from_device
        times.extend(each.time_ms for each in fixes)

    monkeypatch.setattr(mqtt, "add_fixes", add)
    monkeypatch.setattr(mqtt, "now_ns", count(0, 1_000_000).__next__)

    async def main() -> None:
        keep = mqtt.keep_in(None)  # type: ignore[arg-type]
        messages = [Publish("owntracks/ada/phone", b'{"_type": "location", "lat": 52.5, "lon": 13.4}', 1)]
        await keep(messages)
        await keep(messages)
        await keep(list(messages))

    asyncio.run(main())
    assert times == [0, 0, 1]


@pytest.mark.anyio
async def test_a_broker_that_hangs_up_needs_attention():
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as broker:
        url = f"mqtt://ada:secret@127.0.0.1:{broker.sockets[0].getsockname()[1]}"
        async with client_of(logistics_with(mqtt=url)) as (_, node):
            [text] = await until(lambda: findings(node, "mqtt"))
            assert ("No positions arrive" in text, "secret" in text) == (True, False)


@pytest.mark.anyio
async def test_the_operator_learns_of_a_region_that_is_ignored(caplog):
    async with client_of(logistics_with()) as (client, node):
        message = Publish("owntracks/ada/phone/waypoint", b'{"_type": "waypoint", "lat": 52.5, "lon": 13.4}', 1)
        await mqtt.keep_in(node.companions["tracks"])([message])
        assert ignored_notices((await client.get("/health")).json()) == ["OwnTracks waypoint"]
    assert "owntracks/ada/phone" in caplog.text


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_session_that_is_lost_while_logistics_is_down_is_reported(is_lost: bool, tmp_path: Path, caplog) -> None:
    async def receive(device: Device, name: str) -> None:
        async with client_of(logistics_with(mqtt=server.url), engine=f"sqlite:{tmp_path}/data") as (client, _):
            while not (await client.get(f"/position?device={name}")).is_success:
                await asyncio.to_thread(device.publish, name, MESSAGE % 1_700_000_000)
        device.close()

    with mosquitto(tmp_path) as server:
        asyncio.run(receive(Device(server.port), "owntracks/ada/phone"))
        if is_lost:
            server.kill()
            server.start()
        asyncio.run(receive(Device(server.port), "owntracks/ada/car"))
    assert caplog.text.count("has no session") == is_lost
