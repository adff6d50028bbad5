"""A login in a URL is sent to its server, and its password is in no log, error, health report or metric."""

import asyncio
import logging
from base64 import b64encode

import pytest
from click.testing import CliRunner

from ropewalk import App, open_engine, open_node
from ropewalk.cli.main import main
from ropewalk.errors import RopewalkError
from ropewalk.events.webhooks import with_webhooks
from ropewalk.http import FEEDS, GetFeeds, connect, serving
from ropewalk.http.reverse_proxy import ForwardedRequest, forwarding
from ropewalk.replication.sites.exchange import Exchange
from tests.events.webhooks.receiver import CLOSED, answer, receiving
from tests.runtime.service.test_handles import COUNTERS
from tests.support import patient_httpx as httpx
from tests.support.waiting import until
from tests.systems.clinical.sites import open_site
from tests.systems.clinical.test_strong import caught_up

pytestmark = pytest.mark.anyio

PASSWORD = "s3cr%40t"
LOGIN = "Basic " + b64encode(b"ada:s3cr@t").decode()
ANSWERS = {
    "foreign": answer(200, body=b"<html>"),
    "missing": answer(404),
    "busy": answer(503, "Retry-After: 0"),
    "cut": CLOSED,
}


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture(autouse=True)
def clean_log(caplog):
    """Check everything that any library has logged. httpx logs each request's URL."""
    caplog.set_level(logging.INFO)
    yield
    assert "s3cr" not in "".join(record.getMessage() for record in caplog.get_records("call"))


def with_login(url):
    return url.replace("//", f"//ada:{PASSWORD}@")


@pytest.mark.parametrize("is_list", [False, True])
@pytest.mark.parametrize("kind", ANSWERS)
async def test_a_client_sends_the_login_and_keeps_it_from_errors_and_metrics(kind, is_list):
    async with (
        receiving() as server,
        open_node(COUNTERS, open_engine("memory:")) as node,
        serving(node, port=0) as own,
    ):
        server.answers = lambda _: ANSWERS[kind]
        url = with_login(server.url)
        async with connect([url] if is_list else url) as client, httpx.AsyncClient() as http:
            with pytest.raises(RopewalkError) as raised:
                await client.ask(FEEDS, GetFeeds(), deadline_s=0.5 if kind in ("busy", "cut") else 60)
            metrics = (await http.get(f"{own}/metrics")).text
    assert "s3cr" not in str(raised.value) + metrics
    assert ("ada:***@" in metrics) or not is_list
    assert {got.headers["authorization"] for got in server.got} <= {LOGIN}


async def test_an_apps_client_sends_the_login_and_keeps_it_from_errors():
    app = App("shop")

    @app.query
    def count() -> int:
        return 0

    async with receiving() as server:
        server.answers = lambda _: ANSWERS["missing"]
        with app.connect(with_login(server.url)), pytest.raises(RopewalkError) as raised:
            await count.call()
    assert "s3cr" not in str(raised.value)
    assert server.got[0].headers["authorization"] == LOGIN


async def test_a_subscriber_whose_source_fails_keeps_the_password_from_its_health(monkeypatch):
    monkeypatch.setattr("ropewalk.events.subscriptions.STALLED_S", 0)
    app = App("orders")
    async with receiving() as source:
        source.answers = lambda _: ANSWERS["missing"]

        @app.subscribe("billing", "captured", at=with_login(source.url))
        def on_capture(id: str) -> None: ...

        async with open_node(app.service(), open_engine("memory:")) as node, serving(node, port=0) as url:

            async def report():
                async with httpx.AsyncClient() as http:
                    text = (await http.get(f"{url}/health")).text
                return "gets no events of billing" in text and text

            assert "s3cr" not in await until(report, every_s=0.05)


async def test_a_site_keeps_a_peers_password_from_its_status():
    async with receiving() as peer:
        peer.answers = lambda _: CLOSED
        async with open_site(peers=[with_login(peer.url)]) as site:

            async def status():
                response = await site.http.get(f"{site.url}/exchange")
                return any(each["error"] for each in response.json()["peers"]) and response.text

            assert "s3cr" not in await until(status, every_s=0.05)
        assert peer.got[0].headers["authorization"] == LOGIN


async def test_a_site_tells_other_sites_no_login(monkeypatch):
    told = []
    monkeypatch.setattr(Exchange, "learn", lambda _, urls, **__: told.extend(urls.values()))
    async with (
        open_site("south") as south,
        open_site("north", peers=[with_login(south.url)]) as north,
    ):
        await caught_up(north)
        async with open_site("east", peers=[north.url]):
            await until(lambda: told)
    assert {*told} == {south.url}


def test_a_site_uses_no_login_that_an_earlier_release_tells_it():
    exchange = Exchange("clinical", "east")
    exchange.learn({"south": with_login("https://south.example/a")}, by="https://north.example")
    assert exchange.to_dial.get_nowait() == "https://south.example/a"


async def test_a_proxy_keeps_its_upstreams_password_from_errors():
    async with receiving() as server:
        server.answers = lambda _: CLOSED
        async with forwarding("proxy", [with_login(server.url)]) as forwarder:
            with pytest.raises(RopewalkError) as raised:
                await forwarder.answer(ForwardedRequest("POST", b"/", [], b""), deadline_s=5)
    assert "s3cr" not in str(raised.value)


async def test_a_refused_webhook_is_not_quoted_with_its_password():
    async with (
        open_node(with_webhooks(COUNTERS), open_engine("memory:")) as node,
        serving(node, port=0) as url,
        httpx.AsyncClient() as http,
    ):
        response = await http.post(f"{url}/webhooks", json={"url": with_login("https://example.com/hook")})
    assert (response.json()["type"].endswith("invalid_url"), "s3cr" in response.text) == (True, False)


@pytest.mark.parametrize("kind", ["foreign", "missing", "cut", "unescaped"])
@pytest.mark.parametrize("command", ["status", "backup copy", "dead-letters list", "sites", "check"])
async def test_a_command_keeps_the_password_from_its_output(command, kind, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with receiving() as server:
        server.answers = lambda _: ANSWERS[kind]
        url = server.url.replace("//", "//ada:s3cr/t@") if kind == "unescaped" else with_login(server.url)
        result = await asyncio.to_thread(CliRunner().invoke, main, [*command.split(), "--url", url])
    assert result.exit_code not in (0, 2), result.output
    assert "s3cr" not in result.output
    assert [got.headers["authorization"] for got in server.got[:1]] == ([] if kind == "unescaped" else [LOGIN])
