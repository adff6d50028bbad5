"""A node checks a router's clients as its own, and accepts only routers that have its keys."""

import asyncio

import pytest

from ropewalk.access import AccessFolder, certify
from ropewalk.app.node.router.server import open_router
from ropewalk.errors import Rejected
from tests.access.secured import access_folder, bearer, trusting
from tests.app.node.router.routed import HERE, request, routed
from tests.core.test_release_skew import TOO_OLD
from tests.http.test_connections import Client
from tests.support import patient_httpx as httpx

pytestmark = pytest.mark.anyio


async def test_keys_and_certificates_count_as_without_a_router_and_an_edge_node_gets_no_link(tmp_path):
    admin = bearer((access_folder(tmp_path) / "admin.key").read_text().strip())

    async def add(client, headers=None):
        return (await client.post("/commands/add", json={"id": "a"}, headers=headers)).status_code

    async with (
        routed(tmp_path / "node") as site,
        httpx.AsyncClient(base_url=site.url, verify=trusting(tmp_path)) as http,
        httpx.AsyncClient(base_url=site.url, verify=trusting(tmp_path, certify(tmp_path, "till"))) as till,
    ):
        assert [await add(http, each) for each in (admin, admin, None, bearer("wrong"))] == [200, 200, 401, 401]
        assert await add(till) == 403
        await http.put("/access/callers/cert:till", json={"roles": ["client"]}, headers=admin)
        assert [await add(till), await add(http)] == [200, 401]
        with pytest.raises(Rejected, match="It has access control"):
            await open_router([site.node_url], **HERE, access=AccessFolder(tmp_path / "edge")).__aenter__()


async def test_a_secured_router_does_not_stand_before_an_open_node_or_another_server(tmp_path):
    access = AccessFolder(access_folder(tmp_path, tls="false") / "node")
    async with routed() as site:
        for url, reason in (site.node_url, "It has no access control"), (site.url, "It accepts no routers"):
            with pytest.raises(Rejected, match=reason):
                await open_router([url], **HERE, access=access).__aenter__()


@pytest.mark.parametrize(("is_local", "seen"), [(True, b"127.0.0.2"), (False, b"127.0.0.1")])
async def test_an_open_node_believes_a_client_s_address_only_from_a_local_router(monkeypatch, is_local, seen):
    monkeypatch.setattr("ropewalk.app.node.router.node_server.is_local_host", lambda _: is_local)
    async with routed() as site:
        port = int(site.url.rpartition(":")[2])
        client = Client(*await asyncio.open_connection("127.0.0.1", port, local_addr=("127.0.0.2", 0)))
        assert seen in (await client.ask(request("POST /echo"))).body
        client.writer.close()


async def test_a_router_and_a_node_of_distant_releases_refuse_each_other(monkeypatch):
    async with routed() as site, httpx.AsyncClient(base_url=site.url) as http:
        monkeypatch.setattr("ropewalk.app.node.router.frames.RELEASE", TOO_OLD)
        refused = await http.post("/commands/add", json={"id": "a"})
        assert (refused.status_code, "Upgrade the router to" in refused.text) == (503, True)
        monkeypatch.setattr("ropewalk.app.node.router.node_server.RELEASE", TOO_OLD)
        with pytest.raises(Rejected, match="Upgrade the node to"):
            await open_router([site.node_url], **HERE).__aenter__()
