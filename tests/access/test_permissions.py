"""Every request needs a caller and a permission, and a limited caller reaches only its own objects."""

import asyncio
from base64 import b64encode

import msgspec
import pytest
from starlette.responses import Response

from ropewalk import Service, open_engine, open_node, with_sites
from ropewalk.access import IN_HANDLER, AccessFolder, Caller, certify, signed_by
from ropewalk.coordination.admin_routes import Doing
from ropewalk.errors import Rejected
from ropewalk.http import CallOptions, Edge, Router, operations_of, priority_of, serving
from ropewalk.http.application import METRICS
from ropewalk.http.authorization import VERIFIED
from ropewalk.http.requests import with_body
from ropewalk.net import Priority
from ropewalk.replication.sites import at_site
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.service.operations import Operation
from tests.access.secured import access_folder, bearer, problem, secured, trusting
from tests.replication.sites.test_companions import Put, apply
from tests.runtime.served import Add, Break, Top, counters, with_operations
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

ADD = {"counter": "a", "amount": 1}


class Note(msgspec.Struct, frozen=True):
    shop: str
    who: str = ""


async def echo(_: object, note: Note, __: CallOptions) -> Note:
    return note


async def plain(_: object, __: object) -> Response:
    return Response(b"slow")


def test_without_the_switch_a_credential_is_ignored_and_there_is_no_access_path() -> None:
    async def main() -> None:
        async with (
            open_node(counters(), open_engine("memory:"), check=False) as node,
            serving(node, port=0) as url,
            httpx.AsyncClient(base_url=url, headers=bearer("rwk_wrong")) as http,
        ):
            assert (await http.post("/commands/Add", json=ADD)).status_code == 200
            assert (await http.get("/access/me")).status_code == 404

    asyncio.run(main())


def test_a_request_without_a_credential_gets_401_whatever_its_path(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            for method, path in [
                ("POST", "/commands/Add"),
                ("GET", "/nowhere"),
                ("PUT", "/health"),
                ("GET", "/access/me"),
            ]:
                response = await site.http.request(method, path, json=ADD)
                assert problem(response) == (401, "not_signed_in")
                assert response.headers["www-authenticate"] == "Bearer"
            assert (await site.http.get("/health")).json() == {"serves": True}
            assert "partitions" in (await site.http.get("/health", headers=site.admin)).json()
            assert (await site.http.get("/nowhere", headers=site.admin)).status_code == 404
            assert (await site.node.get("a")).value is None
            metrics = await site.http.get("/metrics", headers=site.admin)
            assert 'ropewalk_access_refused_total{reason="not_signed_in"}' in metrics.text

    asyncio.run(main())


@pytest.mark.parametrize(
    "header", ["Bearer rwk_0", "Bearer", "Bearer a.b.c", "Basic !", "Digest x", b"Bearer \xff", ""]
)
def test_a_bad_credential_never_counts_as_anonymous(tmp_path, header) -> None:
    async def main() -> None:
        async with secured(counters(), access_folder(tmp_path, anonymous='["viewer"]')) as site:
            assert (await site.http.get("/state/a")).status_code == 200
            assert problem(await site.http.post("/commands/Add", json=ADD)) == (401, "not_signed_in")
            for path in ("/state/a", "/health"):
                assert problem(await site.http.get(path, headers={"authorization": header})) == (
                    401,
                    "bad_credential",
                )

    asyncio.run(main())


def test_a_key_works_as_basic_s_password_and_in_the_query_only_where_a_route_says_so(tmp_path) -> None:
    async def main() -> None:
        device = Operation(method="GET", path="/fix", summary="", handler=plain, key_in_query=True)
        async with secured(with_operations(counters(), device), tmp_path) as site:
            key = (await site.key("van", "client"))["authorization"].split()[1]
            basic = {"authorization": f"Basic {b64encode(f'van:{key}'.encode()).decode()}"}
            assert (await site.http.get("/access/me", headers=basic)).json()["name"] == "key:van"
            assert (await site.http.get("/fix", params={"api_key": key})).status_code == 200
            assert problem(await site.http.get("/fix", params={"api_key": "x"})) == (401, "bad_credential")
            assert problem(await site.http.get("/state/a", params={"api_key": key})) == (401, "not_signed_in")

    asyncio.run(main())


def test_each_command_of_a_batch_needs_its_own_permission(tmp_path) -> None:
    async def main() -> None:
        service = msgspec.structs.replace(counters(), needs={Break: "operate", Top: "audit"})
        async with secured(service, tmp_path) as site:
            client = await site.key("shop", "client")
            batch = [{"type": "Add", **ADD}, {"type": "Break", "counter": "a"}]
            assert problem(await site.http.post("/commands", json=batch, headers=client)) == (403, "may_not")
            assert (await site.http.post("/queries/Top", json={"count": 1}, headers=client)).status_code == 403
            assert (await site.http.post("/commands", json=batch[:1], headers=client)).json()["replies"] == [1]

    asyncio.run(main())


def test_a_misspelt_permission_or_owner_field_is_refused_at_definition() -> None:
    with pytest.raises(Rejected, match="operate"):
        msgspec.structs.replace(counters(), needs={Add: "operator"})
    with pytest.raises(Rejected, match="has no such field"):
        operations_of([Router().endpoint("/notes", "", handler=echo, method="POST", owner={"shop": "store"})])


def test_a_limited_caller_reaches_only_operations_with_a_rule_of_its_kind(tmp_path) -> None:
    router = Router()
    router.endpoint("/notes", "", handler=echo, method="POST", owner={"shop": "shop"})
    router.endpoint("/notes/{shop}", "", handler=echo, owner={"shop": "shop"})
    router.endpoint("/others", "", handler=echo, method="POST", owner={"bank": IN_HANDLER})
    raw = Operation(method="GET", path="/raw", summary="", handler=plain, owner={"shop": "shop"})

    async def main() -> None:
        async with secured(with_operations(counters(), *operations_of(router.endpoints), raw), tmp_path) as site:
            site.http.headers.update(await site.key("a", "operator", only={"shop": "a"}))
            for path in ("/notes/a", "/raw?shop=a", "/docs"):
                assert (await site.http.get(path)).status_code == 200
            for path in ("/notes/b", "/raw?shop=b", "/raw", "/raw?shop=a&shop=b", "/state/a", "/events", "/metrics"):
                assert problem(await site.http.get(path)) == (403, "may_not")
            assert (await site.http.post("/notes", json={"shop": "a", "who": "x"})).json()["who"] == "x"
            assert (await site.http.post("/notes", json={"shop": "b"})).status_code == 403
            assert (await site.http.post("/others", json={"shop": "a"})).status_code == 403

    asyncio.run(main())


def test_a_built_in_operation_without_a_permission_lets_nobody_in(tmp_path) -> None:
    async def main() -> None:
        forgotten = msgspec.structs.replace(METRICS, path="/forgotten", needs=None)
        async with secured(with_operations(counters(), forgotten), tmp_path) as site:
            assert problem(await site.http.get("/forgotten", headers=site.admin)) == (403, "may_not")

    asyncio.run(main())


def test_a_fast_path_answers_only_callers_that_may_use_its_route(tmp_path) -> None:
    def fast(target: bytes, _: object) -> bytes | None:
        return b"content-length: 4\r\n\r\nfast" if target.startswith(b"/files/") else None

    async def main() -> None:
        files = Operation(method="GET", path="/files/{name}", summary="", handler=plain, at_hand=fast)
        async with secured(with_operations(counters(), files), tmp_path) as site:
            viewer, guest = await site.key("v", "viewer"), await site.key("g", "guest")
            limited = await site.key("l", "viewer", only={"title": "a"})

            async def is_fast() -> bool:
                return (await site.http.get("/files/a", headers=viewer)).text == "fast"

            assert (await site.http.get("/files/a", headers=viewer)).text == "slow"
            await until(is_fast)
            for headers, status in 2 * [
                ({}, 401),
                (guest, 403),
                (limited, 403),
                ({**viewer, "host": "evil.example"}, 403),
            ]:
                assert (await site.http.get("/files/a", headers=headers)).status_code == status

    asyncio.run(main())


def test_plain_http_fails_and_a_foreign_host_is_refused(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            with pytest.raises(httpx.TransportError):
                await site.http.get(f"{site.url.replace('https', 'http')}/health")
            assert problem(await site.http.get("/health", headers={"host": "evil.example"})) == (403, "foreign_host")
            assert (await site.http.get("/health", headers={"host": "Bank.Example:8080"})).status_code == 200

    asyncio.run(main())


def test_a_client_certificate_has_the_roles_that_were_granted_to_its_name(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            context = trusting(tmp_path, certify(tmp_path, "till"))
            async with httpx.AsyncClient(base_url=site.url, verify=context) as till:
                assert problem(await till.get("/state/a")) == (403, "may_not")
                await site.http.put("/access/callers/cert:till", json={"roles": ["viewer"]}, headers=site.admin)
                assert (await till.get("/access/me")).json() == {"name": "cert:till", "roles": ["viewer"], "only": {}}
                await site.http.post("/access/callers/cert:till/revoke", headers=site.admin)
                assert problem(await till.get("/state/a")) == (401, "bad_credential")

    asyncio.run(main())


def test_only_a_proxy_s_key_can_name_another_user(tmp_path) -> None:
    async def main() -> None:
        async with secured(counters(), tmp_path) as site:
            proxy, client = await site.key("sso", "proxy", "viewer"), await site.key("shop", "client")

            async def me(headers: dict, who: str) -> httpx.Response:
                return await site.http.get("/access/me", headers={**headers, "ropewalk-who": who})

            assert (await me(proxy, "ada")).json() == {"name": "proxy:ada", "roles": ["viewer"], "only": {}}
            assert (await me(client, "ada")).json()["name"] == "key:shop"
            await site.http.post("/access/callers/proxy:ada/revoke", headers=site.admin)
            assert [(await me(proxy, who)).status_code for who in ("ada", "ben")] == [401, 200]

    asyncio.run(main())


def test_the_verified_name_replaces_who_in_ropewalk_s_own_messages_only() -> None:
    assert signed_by(Doing("t1", "x"), Caller("key:ops")).who == "key:ops"
    assert signed_by(Note("a", "x"), Caller("key:ops")).who == "x"


@pytest.mark.parametrize(("role", "priority"), [("operator", Priority.CRITICAL), ("client", Priority.INTERACTIVE)])
def test_only_operators_get_critical_priority(role, priority) -> None:
    scope = {"type": "http", "headers": [(b"ropewalk-priority", b"critical")], VERIFIED: Caller("key:a", (role,))}
    assert priority_of(with_body(scope, b"")) is priority


def test_a_node_with_an_access_folder_is_never_served_without_its_guard(tmp_path) -> None:
    async def main() -> None:
        access = AccessFolder(access_folder(tmp_path) / "node")
        async with open_nodes([counters()], open_engine("memory:"), access=access, check=False) as nodes:
            with pytest.raises(Rejected, match="without its guard"):
                Edge(nodes["counters"])

    asyncio.run(main())


def test_a_service_with_paths_below_access_does_not_start(tmp_path) -> None:
    async def main() -> None:
        clash = Operation(method="GET", path="/access/doors", summary="", handler=plain)
        with pytest.raises(Rejected, match="below /access"):
            await secured(with_operations(counters(), clash), tmp_path).__aenter__()

    asyncio.run(main())


@pytest.mark.parametrize(("needs", "status"), [(None, 200), ("operate", 403)])
def test_a_sites_versions_and_conflicts_need_the_permission_of_its_state(tmp_path, needs, status) -> None:
    notes = Service.keyed("notes", commands=Put, value=str, reply=str, apply=apply, needs=needs)

    async def main() -> None:
        async with secured(at_site(with_sites(notes), "north"), tmp_path) as node:
            viewer, operator = await node.key("viewer", "viewer"), await node.key("operator", "operator")
            for path in ("/state/a", "/versions/a", "/conflicts"):
                statuses = [(await node.http.get(path, headers=each)).status_code for each in (viewer, operator)]
                assert statuses == [status, 200], path

    asyncio.run(main())
