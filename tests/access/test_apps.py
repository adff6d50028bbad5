"""An app's functions check `needs` and `owner`, and see their caller: served, embedded, in FastAPI and in tests."""

import asyncio
from enum import Enum
from types import SimpleNamespace

import msgspec
import pytest
from fastapi import Depends, FastAPI, Request

from ropewalk import App, Flow, Refuse
from ropewalk.access import IN_HANDLER, Caller
from ropewalk.app import AppUsageError
from ropewalk.errors import Rejected
from ropewalk.http.cors import ORIGINS
from ropewalk.runtime import extend
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.access.secured import access_folder, bearer, problem, secured
from tests.support import patient_httpx as httpx

ADA = Caller("key:ada", ("client",), {"customer": "ada"})


class Line(msgspec.Struct):
    id: int
    by: str


class Plan(Enum):
    GOLD = "gold"


def credits() -> SimpleNamespace:
    app = App("credits")
    lines = app.table(Line)

    @app.command(internal=True)
    def note() -> None:
        lines.add(Line(len(lines), str(app.caller())))

    @app.command(owner={"customer": "source", "plan": "plan"})
    def move(source: str = "bank", plan: Plan = Plan.GOLD) -> int:
        lines.add(Line(len(lines), app.caller().name))
        return len(lines)

    @app.command(needs="operate")
    def close() -> None:
        note.enqueue()

    @app.query(owner={"customer": IN_HANDLER})
    def me() -> Caller | None:
        return app.caller()

    @app.query
    def authors() -> list[str]:
        return [line.by for line in lines.all()]

    return SimpleNamespace(app=app, move=move, close=close, me=me, authors=authors)


def test_a_served_follower_checks_each_function_and_passes_its_caller(tmp_path) -> None:
    async def main() -> None:
        shared = SharedMemory()
        async with (
            asyncio.timeout(60),
            secured(credits().app.service(), tmp_path, shared.engine()),
            secured(credits().app.service(), tmp_path, shared.engine()) as site,
        ):
            post, ada = site.http.post, await site.key("ada", "client", only={"customer": "ada"})
            bob, viewer = await site.key("bob", "client"), await site.key("eve", "viewer")
            assert problem(await post("/commands/move", json={})) == (401, "not_signed_in")
            for path, body, caller in [
                ("/commands/move", {"source": "bob"}, ada),
                ("/commands/move", {}, ada),
                ("/commands/move", {}, viewer),
                ("/commands/close", {}, bob),
                ("/queries/authors", {}, ada),
                ("/commands", [{"name": "move", "arguments": {"source": "ada"}}], ada),
                ("/commands", [{"name": "move"}, {"name": "close"}], bob),
            ]:
                assert problem(await post(path, json=body, headers=caller)) == (403, "may_not"), (path, body)
            for caller in ada, bob, ada:
                await post("/commands/move", json={"source": "ada"}, headers={**caller, "idempotency-key": '"1"'})
            for caller in bob, site.admin, bob:
                await post("/commands", json=[{"name": "move", "key": "row"}], headers=caller)
            names = (await post("/queries/authors", headers=viewer)).json()["answer"]
            assert names == ["key:ada", "key:bob", "key:bob", "key:admin"]
            me = (await post("/queries/me", headers=ada)).json()["answer"]
            assert me == {"name": "key:ada", "roles": ["client"], "only": {"customer": "ada"}}
            remote = credits()
            async with remote.app.connect(site.url, headers=bob, ca=tmp_path / "ca.pem"):
                with pytest.raises(Refuse, match="operate"):
                    await remote.close.call()
            paths = (await site.http.get("/openapi.json")).json()["paths"]
            assert all(each.get("x-ropewalk-needs") for methods in paths.values() for each in methods.values())
            assert paths["/commands/close"]["post"]["x-ropewalk-needs"] == "operate"

    asyncio.run(main())


def test_a_test_acts_as_a_caller_and_an_enqueued_command_has_none() -> None:
    c = credits()
    with c.app.test() as test:
        assert (c.me.call_sync(), c.me.using(caller=ADA).call_sync()) == (None, ADA)
        c.move.using(caller=ADA).call_sync("ada")
        c.move.using(caller=Caller("gold", ("client",), {"plan": "gold"})).call_sync()
        for refused in c.move, c.close, c.authors:
            with pytest.raises(Refuse) as refusal:
                refused.using(caller=ADA).call_sync()
            assert (refusal.value.code, refusal.value.status) == ("may_not", 403)
        c.close.using(caller=Caller("olga", ("operator",))).call_sync()
        test.restart()
        assert c.authors.call_sync() == ["key:ada", "gold", "None"]
        with pytest.raises(AppUsageError, match="`caller` is a Caller"):
            c.me.using(caller="ada")


@pytest.mark.parametrize(
    ("rules", "mistake"),
    [
        ({"needs": "operator"}, "not a permission"),
        ({"owner": "source"}, "invalid `owner`"),
        ({"owner": {"customer": "target"}}, "no parameter 'target'"),
        ({"needs": "public", "owner": {"customer": "source"}}, "is public"),
        ({"needs": "operate", "internal": True}, "have no effect"),
    ],
)
def test_a_wrong_rule_is_refused_at_the_definition(rules: dict, mistake: str) -> None:
    def move(source: str) -> None: ...

    with pytest.raises(AppUsageError, match=rf"test_apps\.py.*{mistake}"):
        App("credits").command(**rules)(move)


def routed_statuses(c: SimpleNamespace, router, *requests: str) -> list[int]:
    api = FastAPI()
    api.include_router(router)

    async def main() -> list[int]:
        async with httpx.AsyncClient(transport=httpx.ASGITransport(api), base_url="http://bank.example") as http:
            return [(await http.request(*each.split())).status_code for each in requests]

    with c.app.test():
        return asyncio.run(main())


@pytest.mark.parametrize(("caller", "status"), [("ada", 403), ({"name": "ada"}, 403), (None, 401)])
def test_a_caller_of_another_type_disables_no_rule(caller, status: int) -> None:
    def sign_in(request: Request) -> None:
        request.state.caller = caller

    c = credits()
    router = c.app.router(c.move, c.close, c.me, c.authors, dependencies=[Depends(sign_in)])
    requests = "POST /commands/move", "POST /commands/close", "GET /queries/me", "GET /queries/authors"
    assert routed_statuses(c, router, *requests) == [status, status, status, 200]


def test_a_router_without_get_answers_queries_only_by_post() -> None:
    c = credits()
    router = c.app.router(c.authors, get=False)
    assert routed_statuses(c, router, "GET /queries/authors", "POST /queries/authors") == [405, 200]


def test_every_worker_guards_the_mount_and_the_router(tmp_path) -> None:
    folder = access_folder(tmp_path / "acc")
    admin = bearer((folder / "admin.key").read_text().strip())

    def sign_in(request: Request) -> None:
        request.state.caller = ADA

    async def check(c: SimpleNamespace, key_name: str) -> None:
        api = FastAPI()
        api.include_router(c.app.router(c.me, c.move), prefix="/open")
        api.include_router(c.app.router(c.me, c.move, c.close, dependencies=[Depends(sign_in)]))
        api.mount("/ops", c.app.asgi())
        transport = httpx.ASGITransport(api, client=("192.0.2.1", 1))
        async with httpx.AsyncClient(transport=transport, base_url="http://bank.example") as http:
            assert problem(await http.get("/ops/metrics")) == (401, "not_signed_in")
            created = await http.post(
                "/ops/access/keys", json={"name": key_name, "roles": ["monitor"]}, headers=admin
            )
            monitor = bearer(created.json()["key"])
            assert (await http.get("/ops/metrics", headers=monitor)).status_code == 200
            assert problem(await http.post("/ops/backup", headers=monitor)) == (403, "may_not")
            anonymous = await http.post("/open/queries/me")
            assert (anonymous.status_code, anonymous.headers["www-authenticate"]) == (401, "Bearer")
            rights = {"name": f"{key_name}-ada", "roles": ["client"], "only": ADA.only}
            ada = bearer((await http.post("/ops/access/keys", json=rights, headers=admin)).json()["key"])
            assert (await http.post("/open/queries/me", headers=ada)).json()["answer"]["only"] == ADA.only
            for headers, status in ((bearer("rwk_wrong"), 401), (monitor, 403), (ada, 403)):
                assert (await http.post("/open/commands/move", json={}, headers=headers)).status_code == status
            assert (await http.post("/queries/me")).json()["answer"]["name"] == "key:ada"
            assert problem(await http.post("/commands/close", json={})) == (403, "may_not")
            assert problem(await http.post("/commands/move", json={"source": "bob"})) == (403, "may_not")
            assert (await http.post("/commands/move", json={"source": "ada"})).status_code == 200

    async def main() -> None:
        one, other, engine = credits(), credits(), f"sqlite:{tmp_path}/data"
        async with (
            asyncio.timeout(60),
            one.app.open(engine, access=folder / "node"),
            other.app.open(engine, access=folder / "node") as follower,
        ):
            assert not follower.leads
            await check(one, "one")
            await check(other, "other")
            assert await other.authors.call() == ["key:ada"] * 2
        with pytest.raises(Rejected, match="no_access=True"):
            await one.app.open(engine).__aenter__()
        async with one.app.open(engine, no_access=True):
            assert len(await one.authors.call()) == 2

    asyncio.run(main())


def reports() -> SimpleNamespace:
    app, owner = App("reports"), {"customer": "customer"}

    @app.job(owner=owner)
    async def render(customer: str) -> str:
        return f"of {customer}"

    @app.workflow(owner=owner)
    async def audit(flow: Flow, customer: str) -> str:
        return await flow.do(render, customer)

    @app.command(owner={"customer": IN_HANDLER})
    def order() -> list[str]:
        return [each.enqueue(app.caller().only["customer"]) for each in (render, audit)]

    @app.query(needs="browse", owner=owner)
    def preview(customer: str) -> str:
        return customer

    return SimpleNamespace(app=app, render=render, audit=audit, order=order, preview=preview)


@pytest.mark.anyio
async def test_a_proxys_user_who_is_limited_by_a_grant_has_keys_of_its_own(tmp_path) -> None:
    async with secured(reports().app.service(), tmp_path) as site:
        ada = await site.key("gate", "proxy", "client") | {"ropewalk-who": "ada", "idempotency-key": '"1"'}
        grant = {"roles": ["client"], "only": {"customer": "ada"}}
        (await site.http.put("/access/callers/proxy:ada", json=grant, headers=site.admin)).raise_for_status()
        response = await site.http.post("/job-runs/render", json={"customer": "ada"}, headers=ada)
        assert "render~proxy%3Aada%0Acustomer%3Dada:1" in response.text


@pytest.mark.anyio
async def test_users_of_two_tenants_with_one_name_get_only_their_own_replies_and_results(tmp_path) -> None:
    async with asyncio.timeout(120), secured(reports().app.service(), tmp_path) as site:
        post, same = site.http.post, {"ropewalk-who": "admin", "idempotency-key": '"1"'}
        ada, bob = [
            await site.key(each, "proxy", "client", only={"customer": each}) | same for each in ("ada", "bob")
        ]
        first, other, again = [
            (await post("/commands/order", headers=each)).json()["reply"] for each in (ada, bob, ada)
        ]
        assert first == again != other
        for path, id_ in zip(("/job-runs/render", "/workflow-runs/audit"), first, strict=True):
            asked, outcome = {"id": id_, "wait_s": 5}, {}
            while outcome.get("state") != "done":
                outcome = (await post(f"{path}/result", json=asked, headers=ada)).json()["answer"]
            assert outcome["result"] == "of ada"
            assert (await post(f"{path}/result", json=asked, headers=bob)).status_code == 404
            for customer, caller, status in (("ada", ada, 200), ("bob", bob, 200), ("ada", bob, 403)):
                assert (await post(path, json={"customer": customer}, headers=caller)).status_code == status
        batch = [{"key": each, "arguments": {"customer": each}} for each in ("ada", "bob", "eve")]
        assert (await post("/job-runs/render/batch", json=batch, headers=ada)).status_code == 403
        for name, path, body in (("a", "/job-runs/render/batch", batch), ("b", "/commands", [{"name": "none"}] * 3)):
            slow = await site.key(name, "client", rate=0.001)
            assert (await post(path, json=body, headers=slow)).status_code == 200
            assert int((await post(path, json=body, headers=slow)).headers["retry-after"]) > 2_000


def test_owner_rules_hold_for_results_and_for_browsing() -> None:
    r = reports()
    with r.app.test():
        for function in r.render, r.audit:
            assert function.using(caller=ADA).call_sync("ada") == "of ada"
            with pytest.raises(Refuse, match="No run"):
                function.using(caller=ADA).run_with_id(function.start_sync("bob").id).result_sync()
        with pytest.raises(Refuse, match="custommer"):
            r.preview.using(caller=Caller("key:ada", ("guest",), {"custommer": "ada"})).call_sync("bob")


@pytest.mark.anyio
async def test_an_unguarded_mount_starts_no_workflow() -> None:
    app = reports().app
    transport = httpx.ASGITransport(app.asgi())
    async with app.open("memory:"), httpx.AsyncClient(transport=transport, base_url="http://localhost") as http:
        for path in ("/workflow-runs/audit", "/workflows"):
            assert (await http.post(path, json={"customer": "ada"})).status_code == 404
        assert (await http.get("/workflows")).status_code == 200


@pytest.mark.anyio
async def test_only_pages_of_an_allowed_origin_can_call(tmp_path) -> None:
    origin = "https://app.example"
    async with secured(extend(credits().app.service(), ORIGINS.to(frozenset([origin]))), tmp_path) as site:
        page = {"origin": origin, "sec-fetch-site": "cross-site"}
        for method, path, headers, expected in (
            ("OPTIONS", "/commands/move", {"access-control-request-method": "POST"}, (204, origin)),
            ("POST", "/commands/move", {}, (401, origin)),
            ("POST", "/commands/move", site.admin, (200, origin)),
            ("POST", "/commands/move", site.admin | {"origin": "https://other.example"}, (403, None)),
            ("POST", "/backup", site.admin, (403, None)),
        ):
            response = await site.http.request(method, path, headers=page | headers)
            assert (response.status_code, response.headers.get("access-control-allow-origin")) == expected
