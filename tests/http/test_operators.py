"""Without access control, an operator is whoever has the node's local key. Coming from loopback is not enough."""

import asyncio

import pytest

from ropewalk.errors import Rejected
from ropewalk.http.clients.httpx_clients import WITHOUT_KEY, async_http_client
from ropewalk.http.clients.transport import HttpRequest, service_at
from ropewalk.http.problems import Problem
from ropewalk.net.resilience.deadlines import deadline_in
from ropewalk.net.security.local_key import LOCAL_KEY_VARIABLE, key_at, own_key
from ropewalk.replication.caches.edge_node import open_proxy
from tests.console.consoles import Opened
from tests.console.test_pages import with_console
from tests.runtime.served import counters
from tests.support import patient_httpx as httpx


@pytest.fixture(autouse=True)
def random_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(LOCAL_KEY_VARIABLE)


def test_backups_and_administration_need_the_key_and_the_refusal_names_it() -> None:
    @with_console(counters())
    async def _(node: Opened) -> None:
        key = {"ropewalk-local-key": key_at(node.url).key}
        async with httpx.AsyncClient(base_url=node.url, auth=None) as http:
            for method, path in (("POST", "/backup"), ("GET", "/cluster/risks"), ("POST", "/cluster/split/cancel")):
                refused = await http.request(method, path)
                assert (refused.status_code, "ropewalk console key" in refused.text) == (403, True)
                assert (await http.request(method, path, headers=key)).status_code != 403
            assert (await http.get("/cluster")).status_code == 200


def test_operators_clients_find_the_key_but_send_it_to_no_other_port() -> None:
    @with_console(counters())
    async def _(node: Opened) -> None:
        async with open_proxy(node.url) as proxy:
            for url, status in ((node.url, 200), (node.url.replace("127.0.0.1", "localhost"), 200), (proxy, 403)):
                async with async_http_client(url, timeout=60, is_operator=True) as http:
                    assert (await http.get("/cluster/risks")).status_code == status


def test_the_transport_sends_the_key_when_asked_unless_the_user_has_not_named_the_url() -> None:
    @with_console(counters())
    async def _(node: Opened) -> None:
        risks, deadline = (
            HttpRequest("GET", "/cluster/risks"),
            deadline_in(60, now_s=asyncio.get_running_loop().time()),
        )
        async with service_at(node.url) as named, service_at(node.url, credentials=WITHOUT_KEY) as unnamed:
            responses = await asyncio.gather(*[named.send(risks, deadline=deadline) for _ in range(3)])
            assert [each.status_code for each in responses] == [200] * 3
            with pytest.raises(Problem, match="local key"):
                await unnamed.send(risks, deadline=deadline)


def test_a_key_in_the_environment_works_through_a_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(LOCAL_KEY_VARIABLE, "0123456789abcdef")

    @with_console(counters())
    async def _(node: Opened) -> None:
        async with open_proxy(node.url) as proxy, async_http_client(proxy, timeout=60, is_operator=True) as http:
            assert (await http.get("/cluster/risks")).status_code == 200


@pytest.mark.parametrize("key", ["", " ", "short"])
def test_an_empty_or_short_key_is_refused(monkeypatch: pytest.MonkeyPatch, key: str) -> None:
    monkeypatch.setenv(LOCAL_KEY_VARIABLE, key)
    with pytest.raises(Rejected, match=LOCAL_KEY_VARIABLE):
        own_key()
