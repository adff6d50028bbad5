"""Messages are acknowledged when they are kept, and come again until then."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest
import uvloop

from benchmarks.servers.mosquitto import Mosquitto, mosquitto
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.host.tasks import background_tasks
from ropewalk.net.mqtt.packets import Publish
from ropewalk.net.mqtt.subscriber import PACKET_BYTES_MAX, UNACKNOWLEDGED_MAX, MqttServer
from tests.net.mqtt.mqtt_server import Device
from tests.support.waiting import until


class Kept:
    """What a subscriber has kept. It refuses as often as it is told to."""

    def __init__(self, refusals: int = 0) -> None:
        self.payloads: list[bytes] = []
        self._refusals = refusals
        self._more = asyncio.Event()

    async def __call__(self, messages: Sequence[Publish]) -> None:
        if self._refusals:
            self._refusals -= 1
            raise NotAccepted("the disk is full")
        self.payloads += [each.payload for each in messages]
        self._more.set()

    async def wait_for(self, payload: bytes) -> None:
        while payload not in self.payloads:
            self._more.clear()
            await self._more.wait()


def test_messages_wait_for_a_subscriber_that_is_away_or_refuses(tmp_path: Path) -> None:
    async def main(url: str, device: Device) -> None:
        first, second = Kept(), Kept(refusals=1)
        async with background_tasks(MqttServer.at(url).follow("a/#", first)):
            # Until it has subscribed, nobody keeps messages for it.
            while not first.payloads:
                await asyncio.to_thread(device.publish, "a/b", b"1")
        for number in range(300):
            await asyncio.to_thread(device.publish, "a/b", b"later %d" % number)
        async with background_tasks(MqttServer.at(url).follow("a/#", second)):
            await second.wait_for(b"later 299")
        later = [each for each in second.payloads if each != b"1"]
        assert later == [b"later %d" % number for number in range(300)]

    with mosquitto(tmp_path) as server:
        device = Device(server.port)
        asyncio.run(main(server.url, device))
        device.close()


def test_a_subscriber_goes_on_when_the_server_has_started_again_and_warns_of_the_lost_session(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(server: Mosquitto) -> None:
        kept = Kept()
        async with background_tasks(MqttServer.at(server.url).follow("a/#", kept)):
            for message in (b"before", b"after"):
                device = Device(server.port)
                while message not in kept.payloads:
                    # Until it has subscribed, nobody keeps messages for it.
                    await asyncio.to_thread(device.publish, "a/b", message)
                device.close()
                server.kill()
                server.start()

    with mosquitto(tmp_path) as server, asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main(server))
    assert caplog.text.count("has lost the subscriber's session") == 1


def test_a_backlog_before_the_suback_is_kept_and_a_retained_message_comes_once(tmp_path: Path) -> None:
    backlog = 3 * UNACKNOWLEDGED_MAX

    async def main(url: str, device: Device) -> None:
        first, second = Kept(), Kept()
        device.publish("a/b", b"retained", retain=True)
        async with background_tasks(MqttServer.at(url).follow("a/#", first)):
            await first.wait_for(b"retained")
        # Until the server has noticed that the subscriber is gone, it loses messages of QoS 0.
        for _ in range(3):
            await asyncio.to_thread(device.publish_unacknowledged, "a/b", b"probe", count=1)
        device.publish_unacknowledged("a/b", bytes(100), count=backlog)
        async with background_tasks(MqttServer.at(url).follow("a/#", second)):
            await second.wait_for(bytes(100))
            await asyncio.to_thread(device.publish_unacknowledged, "a/b", b"last", count=1)
            await second.wait_for(b"last")
        assert [each for each in second.payloads if each != b"probe"] == [bytes(100)] * backlog + [b"last"]

    with mosquitto(tmp_path, "queue_qos0_messages true") as server:
        device = Device(server.port)
        asyncio.run(asyncio.wait_for(main(server.url, device), 60))
        device.close()


@pytest.mark.parametrize(
    ("setting", "warning"), [("max_qos 0", "grants QoS 0"), ("allow_anonymous false", "0x87): not authorized")]
)
def test_a_server_s_limit_or_refusal_is_logged(
    setting: str, warning: str, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main(url: str) -> None:
        async with background_tasks(MqttServer.at(url).follow("a/#", Kept())), asyncio.timeout(30):
            await until(lambda: caplog.records, every_s=0)

    with mosquitto(tmp_path, setting) as server:
        asyncio.run(main(server.url))
    assert warning in caplog.text


def test_a_message_that_is_too_large_does_not_hold_up_those_behind_it(tmp_path: Path) -> None:
    async def main(url: str, device: Device) -> None:
        kept = Kept()
        async with background_tasks(MqttServer.at(url).follow("a/#", kept)):
            while not kept.payloads:
                await asyncio.to_thread(device.publish, "a/b", b"1")
            await asyncio.to_thread(device.publish, "a/b", bytes(PACKET_BYTES_MAX))
            await asyncio.to_thread(device.publish, "a/b", b"2")
            async with asyncio.timeout(20):
                await kept.wait_for(b"2")

    with mosquitto(tmp_path) as server:
        device = Device(server.port)
        asyncio.run(main(server.url, device))
        device.close()


@pytest.mark.parametrize("url", ["mqtt://", "http://a", "mqtt://a:b", "a:1883"])
def test_an_invalid_url_is_refused(url: str) -> None:
    with pytest.raises(Rejected, match="Invalid MQTT server"):
        MqttServer.at(url)


def test_a_url_says_who_subscribes() -> None:
    assert MqttServer.at("mqtts://ada:p%40ss@host/me") == MqttServer(
        "host", 8883, "me", "ada", "p@ss", is_secure=True
    )
