"""An app inside FastAPI: its routes, its lifespan and the operators' paths."""

import gc
import warnings
from decimal import Decimal

import pytest
from fastapi import Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.exceptions import RequestValidationError
from fastapi.routing import APIRoute
from pydantic import BaseModel, Field, computed_field, field_serializer

from ropewalk.app import App, AppUsageError, Page
from ropewalk.app.node.serving.schemas import FIELD_NAMES
from ropewalk.storage.ports.read_levels import AtLeast
from tests.app.bank import KINDS, bank
from tests.support.local_key import AS_OPERATOR

with warnings.catch_warnings():
    warnings.filterwarnings("ignore", "Using `httpx`")
    from fastapi.testclient import TestClient

ADA = {"id": "ada", "email": "ada@example.org", "balance": "10"}


def program(b, engine="memory:", allow=None, **options):
    api = FastAPI(lifespan=b.app.lifespan(engine), exception_handlers=b.app.exception_handlers())
    api.include_router(b.app.router(b.register, b.pay, b.crash, b.account, b.ranking, **options))
    api.mount("/my/ops", b.app.asgi(allow=allow))

    @api.get("/balance/{id}")
    async def balance(id: str) -> Decimal:
        return (await b.account.call(id)).balance

    @api.get("/email/{id}")
    def email(id: str) -> str:
        return b.account.call_sync(id).email

    return api


def local(api, address="127.0.0.1"):
    return TestClient(api, base_url="http://localhost", client=(address, 1))


def problem(response):
    assert response.headers["content-type"] == "application/problem+json"
    return response.status_code, response.json()["type"].rpartition(":")[2]


class OwnRoute(APIRoute):
    pass


def with_login(**options):
    app = App("login")

    @app.query
    def ping() -> int:
        return 1

    @app.job
    async def export() -> int:
        return 1

    def login(badge: int = Header()): ...

    api = FastAPI(lifespan=app.lifespan("memory:"))
    api.include_router(app.router(ping, export, dependencies=[Depends(login)], **options))
    return api


def test_a_login_with_a_header_leaves_all_errors_described_as_problems():
    document = with_login().openapi()

    responses = [operation["responses"] for path in document["paths"].values() for operation in path.values()]
    assert [(list(each), list(each["default"]["content"])) for each in responses] == [
        (["200", "default"], ["application/problem+json"])
    ] * 4
    assert "RopewalkProblem" in document["components"]["schemas"]


@pytest.mark.parametrize("route_class", [APIRoute, OwnRoute])
def test_the_invalid_header_of_a_login_gets_a_problem(route_class):
    with local(with_login(route_class=route_class)) as client:
        for path in [path for path, methods in client.app.openapi()["paths"].items() if "post" in methods] * 2:
            response = client.post(path, json={}, headers={"badge": "secret"})
            assert problem(response) == (422, "invalid_argument")
            assert response.json()["detail"].startswith("header badge: Input should be a valid integer")
            assert "secret" not in response.text
            assert client.get("/queries/ping", headers={"badge": "7"}).json()["answer"] == 1


def test_a_programs_own_handler_gets_the_invalid_header_of_a_login():
    api = with_login()
    api.add_exception_handler(RequestValidationError, lambda *_: Response(status_code=401))

    with local(api) as client:
        assert client.get("/queries/ping").status_code == 401


def test_routes_answer_as_those_of_the_server():
    with local(program(bank())) as client:
        key = {"Idempotency-Key": '"first"'}
        first, again = [client.post("/commands/register", json={"id": "ada"}, headers=key) for _ in range(2)]
        assert first.json()["reply"] == again.json()["reply"] == ADA
        seen = {"Ropewalk-Token": first.json()["token"]}
        assert client.post("/queries/account", json={"id": "ada"}, headers=seen).json()["answer"] == ADA
        for path, body, headers, expected in [
            ("register", {"id": "ben"}, key, (422, "key_reused")),
            ("register", {"id": "ada"}, {}, (409, "exists")),
            ("register", {"id": 7}, {}, (422, "invalid_argument")),
            ("register", {"id": "ben"}, {"Idempotency-Key": '"'}, (400, "bad_key")),
            ("register", {"id": "b" * 2**23}, {}, (413, "too_large")),
            ("pay", {"source": "ada", "target": "ada", "amount": 11}, {}, (402, "too_little")),
            ("crash", {"id": "ada"}, {}, (500, "internal_error")),
        ]:
            response = client.post(f"/commands/{path}", json=body, headers=headers)
            assert problem(response) == expected
            assert "secret" not in response.text


def test_the_programs_own_routes_call_the_app_and_pass_on_its_refusals():
    with local(program(bank())) as client:
        client.post("/commands/register", json={"id": "ada"})
        assert [client.get("/balance/ada").json(), client.get("/email/ada").json()] == ["10", ADA["email"]]
        assert problem(client.get("/balance/ben")) == problem(client.get("/email/ben")) == (404, "not_found")


def test_dependencies_read_the_body_refuse_and_set_headers():
    async def only_own(request: Request, response: Response):
        if (await request.json())["id"] != request.headers["user"]:
            raise HTTPException(403)
        response.headers["checked"] = "yes"

    b = bank()
    with b.app.test(), TestClient(program(b, prefix="/v1", dependencies=[Depends(only_own)])) as client:
        assert client.post("/v1/commands/register", json={"id": "ada"}, headers={"user": "eve"}).status_code == 403
        allowed = client.post("/v1/commands/register", json={"id": "ada"}, headers={"user": "ada"})
        assert (allowed.json()["reply"], allowed.headers["checked"]) == (ADA, "yes")


def test_a_dependency_reads_the_body_after_the_command():
    bodies = []

    async def audit(request: Request):
        yield
        bodies.append(await request.json())

    b = bank()
    with b.app.test(), TestClient(program(b, dependencies=[Depends(audit)])) as client:
        assert client.post("/commands/register", json={"id": "ada"}).is_success
    assert bodies == [{"id": "ada"}]


@pytest.mark.parametrize(("threshold", "meanwhile"), [(2_000, 50_000), (1_234, 1_234)])
def test_the_lifespan_raises_only_the_default_threshold_of_the_garbage_collector(threshold, meanwhile):
    before, b = gc.get_threshold(), bank()
    gc.set_threshold(threshold)
    try:
        with b.app.test(), TestClient(program(b)):
            assert gc.get_threshold()[0] == meanwhile
        assert gc.get_threshold()[0] == threshold
    finally:
        gc.set_threshold(*before)


def test_a_form_of_another_site_sends_no_command():
    b = bank()
    with b.app.test(), TestClient(program(b)) as client:
        site = {"Sec-Fetch-Site": "cross-site"}
        form = client.post("/commands/register", content='{"id": "ada"}', headers=site)
        assert problem(form) == (403, "foreign_page")
        assert client.post("/commands/register", json={"id": "ada"}, headers=site).is_success


def test_inside_a_test_the_lifespan_opens_nothing(tmp_path):
    b = bank()
    with b.app.test() as test, TestClient(program(b, f"sqlite:{tmp_path}/data")) as client:
        client.post("/commands/register", json={"id": "ada"})
        client.post("/commands/pay", json={"source": "ada", "target": "ada", "amount": 4, "after_s": 60})
        assert client.get("/balance/ada").json() == "6"
        test.advance(minutes=1)
        assert b.account.call_sync("ada").balance == 10
        assert "app.test()" in client.get("/my/ops/health").json()["detail"]
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("kind", KINDS)
def test_fastapis_document_has_the_schemas(kind):
    document = program(bank(kind)).openapi()
    paths, schemas = document["paths"], document["components"]["schemas"]
    register = paths["/commands/register"]["post"]
    request = register["requestBody"]["content"]["application/json"]["schema"]
    assert (list(request["properties"]), request["required"]) == (["id", "email", "balance"], ["id"])
    assert "Idempotency-Key" in [each["name"] for each in register["parameters"]]
    page = paths["/queries/ranking"]["post"]["responses"]["200"]["content"]["application/json"]["schema"]
    row = schemas[page["properties"]["answer"]["$ref"].rpartition("/")[2]]["properties"]["items"]["items"]
    assert list(schemas[row["$ref"].rpartition("/")[2]]["properties"]) == list(ADA)


def test_a_router_takes_only_the_apps_public_functions():
    b = bank()
    for functions in [[], [b.credit], [bank().register], [b.register.using(key="a")], [print]]:
        with pytest.raises(AppUsageError):
            b.app.router(*functions)


def test_the_operators_paths_work_under_a_prefix(tmp_path, caplog):
    with local(program(bank(webhooks=True), f"sqlite:{tmp_path}")) as client:
        client.headers.update(AS_OPERATOR)
        for path in [
            "health",
            "metrics",
            "webhooks",
            "console/page.css",
            "console/services/bank",
        ]:
            assert client.get(f"/my/ops/{path}").status_code == 200, path
        assert client.post("/my/ops/backup").status_code == 200
        page = client.get("/my/ops")
        assert page.url.path == "/my/ops/console"
        assert 'href="/my/ops/console/' in page.text
        assert '="/console' not in page.text
        for path in ["commands/register", "queries/account", "%63ommands/register", "/commands/register"]:
            assert client.post(f"/my/ops/{path}", json={"id": "ada"}).status_code == 404, path
        assert client.get("/balance/ada").status_code == 404
    assert "has no data" not in caplog.text


def test_a_mounted_console_ends_its_streams_so_that_the_server_can_stop():
    with local(program(bank())) as client:
        assert "event: time" in client.get("/my/ops/console/live?of=/console", headers=AS_OPERATOR).text


def test_visitors_reach_no_operators_path_unless_they_are_allowed(tmp_path):
    async def allow(request):
        return request.headers.get("operator") == "yes"

    with local(program(bank()), "192.0.2.1") as client:
        paths = ["", "health", "metrics", "backup", "console"]
        assert [client.get(f"/my/ops/{path}").status_code for path in paths] == [401, 200, 403, 403, 401]
    with local(program(bank())) as client:
        paths = ["health", "metrics", "events", "cluster", "console"]
        assert [client.get(f"/my/ops/{path}").status_code for path in paths] == [200, 403, 403, 403, 401]
        assert client.post("/my/ops/backup").status_code == 403
    with local(program(bank(), f"sqlite:{tmp_path}", allow), "192.0.2.1") as client:
        assert client.post("/my/ops/backup").status_code == 403
        assert client.post("/my/ops/backup", headers={"operator": "yes"}).status_code == 200


def test_a_local_caller_without_the_key_learns_only_whether_the_app_serves():
    # Such a request is all that a proxy on this machine need send.
    with local(program(bank())) as client:
        assert client.get("/my/ops/health").json() == {"serves": True}
        assert client.get("/my/ops/metrics").status_code == 403
        assert client.get("/my/ops/health", headers=AS_OPERATOR).json()["partitions"]
    with local(program(bank(), allow=lambda request: request.url.path.endswith("/metrics"))) as client:
        assert client.get("/my/ops/metrics").status_code == 200


def test_a_client_in_the_same_process_reads_health_and_metrics():
    with TestClient(program(bank())) as client:
        assert client.get("/my/ops/health").json()["partitions"]
        assert client.get("/my/ops/metrics").status_code == 200
        assert client.get("/my/ops/metrics", headers={"X-Forwarded-For": "testclient:50000"}).status_code == 403


def test_the_operators_paths_reach_an_app_in_another_thread():
    b = bank()
    with b.app.open("memory:"):
        client = local(program(b))
        assert client.post("/commands/register", json={"id": "ada"}).json()["reply"] == ADA
        assert client.get("/my/ops/console", headers=AS_OPERATOR).status_code == 200


def test_results_can_have_aliases_without_being_serialized_twice():
    class Price(BaseModel):
        net_cents: int = Field(0, serialization_alias="netCents")
        doubled = field_serializer("net_cents")(lambda cents: cents * 2)

    class Offer(BaseModel):
        by_shop: dict[str, Price] = Field(alias="byShop")

        @computed_field(alias="shopCount")
        def shop_count(self) -> int:
            return len(self.by_shop)

    @(app := App("offers")).query
    def listed(offer: Offer) -> Page[Offer]:
        return Page([offer], None)

    (api := FastAPI()).include_router(app.router(listed, by_alias=True))
    given = {"byShop": {"by_shop": {"net_cents": 4}}}
    with app.test():
        for headers in {}, {FIELD_NAMES: "python"}:
            answer = local(api).post("/queries/listed", json={"offer": given}, headers=headers).json()["answer"]
            assert answer["items"] == [Offer(**given).model_dump(by_alias=not headers)]
    assert [*api.openapi()["components"]["schemas"]["Offer"]["properties"]] == ["byShop", "shopCount"]


def test_a_python_caller_reads_with_the_token_of_its_write():
    b = bank("pydantic")
    with local(program(b)) as client:
        _, written = b.register.call_with_token_sync(**ADA)
        account, read = client.portal.call(b.account.using(level=AtLeast(written)).call_with_token, "ada")
    assert (account.balance, bool(written), read.merged(written)) == (10, True, read)


@pytest.mark.parametrize("has_dependency", [False, True])
def test_an_argument_in_the_url_of_a_post_is_refused_unless_a_dependency_may_take_it(has_dependency):
    def limit_of(balance: int) -> None: ...

    with local(program(bank(), dependencies=[Depends(limit_of)] * has_dependency)) as client:
        response = client.post("/commands/register?balance=5", json={"id": "ada"})
    assert response.status_code == (200 if has_dependency else 422)


def test_a_split_of_an_app_in_together_is_refused_with_the_reason():
    first = bank().app
    api = FastAPI(lifespan=first.lifespan("memory:", together=[App("second")]))
    api.mount("/ops", first.asgi())
    with local(api) as client:
        client.headers.update(AS_OPERATOR)
        assert "together=" in client.post("/ops/cluster/split", json={"service": "second", "partitions": 2}).text


@pytest.mark.parametrize("restriction", [{"needs": "admin"}, {"owner": {"member": "id"}}])
def test_the_router_refuses_a_restricted_function_if_nothing_identifies_callers(restriction):
    app = App("club")

    @app.command(**restriction)
    def expel(id: str) -> None: ...

    api = FastAPI(lifespan=app.lifespan("memory:"))
    api.include_router(app.router(expel))
    with local(api) as client:
        refused = client.post("/commands/expel", json={"id": "ada"})
    assert (refused.status_code, "request.state.caller" in refused.text) == (403, True)
