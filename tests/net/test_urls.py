"""No message shows the password of a URL."""

import asyncio
from collections.abc import Callable

import pytest

from ropewalk.errors import Rejected
from ropewalk.http.clients.transport import check_url
from ropewalk.net.mqtt.subscriber import MqttServer
from ropewalk.net.urls import split_servers_url, without_password
from ropewalk.storage.caches.urls import open_cache
from ropewalk.storage.urls import open_engine


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("rediss://:secret@h", "rediss://:***@h"),
        ("rediss+cluster://secret@h,i", "rediss+cluster://***@h,i"),
        ("redis://secret@h", "redis://***@h"),
        ("mqtt://ada@example.org:se/c?r#e@t@h:1", "mqtt://ada@example.org:***@h:1"),
        ("ada:secret@h:1883", "***@h:1883"),
        ("postgresql://h/d?sslpassword=secret&folder=a@b", "postgresql://h/d?sslpassword=***&folder=a@b"),
        ("nats://secret@a,secret@b:1,secret@c?name=n", "nats://***@c?name=n"),
        ("nats://se/cret@a", "nats://***@a"),
        ("redis://:se?cr=et@h", "redis://:***@h"),
        ("nats://a:1,[::1]:2?folder=a@b", "nats://a:1,[::1]:2?folder=a@b"),
        ("sqlite:data@2", "sqlite:data@2"),
    ],
)
def test_a_password_is_hidden_also_in_an_invalid_url(url: str, shown: str) -> None:
    assert without_password(url) == shown


async def _open_cache(url: str) -> None:
    async with open_cache(url):
        pass


@pytest.mark.parametrize("use", [MqttServer.at, check_url, open_engine, lambda url: asyncio.run(_open_cache(url))])
@pytest.mark.parametrize("url", ["other://ada:secret@h", "ada:secret@h", "other://ada:secret/1@h"])
def test_the_refusal_of_a_url_has_no_password(use: Callable[[str], object], url: str) -> None:
    with pytest.raises(Rejected) as refusal:
        use(url)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize("start", ["4711", "x4711"])
@pytest.mark.parametrize("rest", ["/secret", "x,secret", "?secret", "?secret=1", "#secret", "[secret]"])
def test_the_refusal_of_an_unescaped_nats_password_shows_no_part_of_it(start: str, rest: str) -> None:
    with pytest.raises(Rejected, match="encode special characters") as refusal:
        open_engine(f"nats://ada:{start}{rest}@127.0.0.1")
    assert "secret" not in str(refusal.value)
    assert start not in str(refusal.value)


@pytest.mark.parametrize("servers", ["a:1,[::1]:2", "[::1],[::2]", "u:p@[::1]:1,u:p@b", "a"])
def test_a_list_of_servers_may_mix_names_and_ipv6_addresses(servers: str) -> None:
    assert split_servers_url(f"nats://{servers}/0?monitor=a,b") == ("nats", servers, "/0", "monitor=a,b", "")
