"""Encrypted OwnTracks messages become fixes if the node has their key."""

import asyncio
import json
from base64 import b64encode

import pytest

from ropewalk.errors import Rejected
from ropewalk.http import Problem
from ropewalk.net.mqtt.packets import Publish
from ropewalk.systems.logistics.devices.mqtt import keep_in
from ropewalk.systems.logistics.devices.owntracks_keys import VARIABLE, decrypt
from ropewalk.systems.logistics.service import logistics_with
from tests.runtime.served import client_of


def test_messages_are_decrypted_over_mqtt_and_http(monkeypatch: pytest.MonkeyPatch) -> None:
    from nacl.secret import SecretBox

    monkeypatch.setenv(VARIABLE, '{"owntracks/ada": "hers", "*": "shared"}')

    def encrypted(key: bytes) -> bytes:
        data = SecretBox(key.ljust(32, b"\0")).encrypt(b'{"_type": "location", "lat": 52.5, "lon": 13.4}')
        return json.dumps({"_type": "encrypted", "data": b64encode(data).decode()}).encode()

    async def main() -> None:
        async with client_of(logistics_with()) as (client, node):
            await keep_in(node.companions["tracks"])([Publish("owntracks/ada/phone", encrypted(b"hers"), 1)])
            assert (await client.post("/pub?u=adam&d=phone", content=encrypted(b"shared"))).is_success
            for user in ("ada", "adam"):
                assert (await client.get(f"/position?device=owntracks/{user}/phone")).json()["lat"] == 52.5
            for bad in (encrypted(b"shared"), b'{"_type": "encrypted", "data": "A"}', b'{"_type": "encrypted"}'):
                refused = await client.post("/pub?u=ada&d=phone", content=bad)
                assert (refused.status_code, "another key" in refused.text) == (400, True)

    asyncio.run(main())


@pytest.mark.anyio
async def test_an_unencrypted_location_of_a_topic_with_a_key_is_set_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, '{"owntracks/ada": "hers"}')
    plain = b'{"_type": "location", "lat": 52.5, "lon": 13.4}'
    async with client_of(logistics_with()) as (client, node):
        messages = [Publish("owntracks/ada/watch", each, 1) for each in (plain, b'{"_type": "lwt"}')]
        await keep_in(node.companions["tracks"])(messages)
        for user in ("ada", "adam"):
            assert (await client.post(f"/pub?u={user}&d=phone", content=plain)).json() == []
        aside = (await client.get("/set-aside")).json()["items"]
        assert sorted(each["device"] for each in aside) == ["owntracks/ada/phone", "owntracks/ada/watch"]
        assert [each["device"] for each in (await client.get("/positions")).json()["items"]] == [
            "owntracks/adam/phone"
        ]


def test_only_the_start_of_a_huge_topic_is_searched_and_quoted() -> None:
    with pytest.raises(Problem, match=r"no key for '/{512}'"):
        decrypt("", "/" * 200_000)


@pytest.mark.parametrize(
    "keys", ["s3cret", '{"*": ""}', json.dumps({"*": "s3cret" * 6}), json.dumps({"a" * 513: "s3cret"})]
)
def test_invalid_keys_stop_the_start_and_are_not_shown(keys: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, keys)
    with pytest.raises(Rejected, match=VARIABLE) as raised:
        logistics_with(mqtt="mqtt://127.0.0.1:31700")
    assert "s3cret" not in str(raised.value)
