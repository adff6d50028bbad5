"""Generated routes answer past FastAPI's router as through it, and skip nothing that a program puts before them."""

import asyncio
import functools
import inspect
from random import Random
from urllib.parse import parse_qs

import pytest
from fastapi import APIRouter, Depends, FastAPI, HTTPException, Request, routing
from fastapi.dependencies.utils import get_parameterless_sub_dependant
from fastapi.middleware.cors import CORSMiddleware
from msgspec import Struct
from starlette.responses import Response
from starlette.routing import Match, Route

from ropewalk import App, Refuse
from ropewalk.access import Caller
from ropewalk.app.node.serving import fastapi_shortcuts
from ropewalk.app.node.serving.url_arguments import parameters_in
from tests.harness.requirements import skip_as_impossible
from tests.support import patient_httpx as httpx

app = App("till")


class Account(Struct):
    id: str
    cents: int = 0


accounts = app.table(Account, key="id")


@app.command
def deposit(id: str, cents: int) -> int:
    if cents < 0:
        raise Refuse("negative", "Deposit a positive amount.")
    account = Account(id, (accounts[id].cents if id in accounts else 0) + cents)
    accounts.put(account)
    return account.cents


@app.query
def balance(id: str) -> int:
    return accounts[id].cents


@app.query(owner={"member": "id"})
def statement(id: str) -> str:
    return f"of {id}"


READ = "/queries/balance?id=ada"
JSON = {"content-type": "application/json"}
DEPOSIT = b'{"id": "ada", "cents": 5}'
REQUESTS = [
    ("POST", "/commands/deposit", DEPOSIT, JSON | {"idempotency-key": "a"}),
    ("POST", "/commands/deposit", DEPOSIT, JSON | {"idempotency-key": "a"}),
    ("POST", "/commands/deposit", b'{"id": "ada", "cents": 6}', JSON | {"idempotency-key": "a"}),
    ("POST", "/commands/deposit", b'{"id": "ada", "cents": -1}', JSON),
    ("POST", "/commands/deposit", b'{"id": "ada"', JSON),
    ("POST", "/commands/deposit", b" " * 20_000_000, JSON),
    ("POST", "/commands/deposit?cents=1", b'{"id": "ada"}', JSON),
    ("POST", "/commands/deposit", DEPOSIT, {"content-type": "text/plain", "sec-fetch-site": "cross-site"}),
    ("POST", "/commands/deposit", DEPOSIT, JSON | {"ropewalk-priority": "soon"}),
    ("POST", "/commands/deposit/", DEPOSIT, JSON),
    ("PUT", "/commands/deposit", DEPOSIT, JSON),
    ("POST", "/queries/balance", b'{"id": "ada"}', JSON),
    ("GET", READ, b"", {"origin": "https://shop.example"}),
    ("GET", READ, b"{}", {}),
    ("GET", READ, b"", {"ropewalk-deadline": "never"}),
    ("GET", READ, b"", {"ropewalk-token": "?"}),
    ("GET", f"{READ}&level=stale&utm=1", b"", {}),
    ("GET", f"{READ}&%6cevel=weak", b"", {}),
    ("GET", f"{READ}&levl=stale", b"", {}),
    ("GET", f"{READ}&id=ben", b"", {}),
    ("GET", "/queries/balance?id=%ff", b"", {}),
    ("GET", "/queries/balance?id=ben", b"", {"accept": "text/event-stream"}),
    ("GET", '/queries/balance?$json={"id":"ada"}', b"", {}),
    ("GET", "/queries/balance", b"", {}),
    ("GET", "/queries/statement?id=ada", b"", {}),
    ("GET", "/queries/statement?id=ada", b"", {"member": "ada"}),
    ("GET", "/queries/statement?id=ada", b"", {"member": "ben"}),
    ("HEAD", READ, b"", {}),
    ("OPTIONS", READ, b"", {"origin": "https://shop.example", "access-control-request-method": "GET"}),
]


@pytest.fixture(autouse=True)
def without_global_telemetry(monkeypatch):
    """Hide the providers that earlier tests have set for the process. With one, FastAPI routes every request."""
    monkeypatch.setattr("opentelemetry.trace._TRACER_PROVIDER", None)
    monkeypatch.setattr("opentelemetry.metrics._internal._METER_PROVIDER", None)


def refuse() -> None:
    raise HTTPException(401)


LOGIN = [Depends(refuse)]


def program(router=None, *, first=lambda _: None, include=(), **options):
    api = FastAPI(**options)
    first(api)
    api.include_router(router or app.router(deposit, balance, statement), **dict(include))
    # A route that is always open has the shortcuts installed.
    api.include_router(app.router(deposit, prefix="/open"))
    return api


def exchange(api, requests, *, prefix="", between=lambda: None):
    """Return the responses to requests, each with its scope. FastAPI has routed one request before `between`."""
    scopes = []

    async def recording(scope, receive, send):
        scopes.append(scope)
        await api(scope, receive, send)

    async def run():
        transport = httpx.ASGITransport(recording)
        async with httpx.AsyncClient(transport=transport, base_url="http://till") as client:
            await client.post("/open/commands/deposit", json={"id": "ada", "cents": 1})
            between()
            return [
                (await client.request(method, prefix + path, content=body, headers=headers), scopes[-1])
                for method, path, body, headers in requests
            ]

    with app.test():
        return asyncio.run(run())


def reads(api, **options):
    """Return the statuses of three reads, and whether each took a shortcut."""
    responses = exchange(api, [("GET", READ, b"", {})] * 3, **options)
    return [(response.status_code, "through_fastapi" not in scope) for response, scope in responses]


@pytest.fixture(autouse=True)
def marks_fastapis_path(monkeypatch):
    solve = routing.solve_dependencies

    def marking(*, request, **options):
        request.scope["through_fastapi"] = True
        return solve(request=request, **options)

    monkeypatch.setattr(routing, "solve_dependencies", marking)


def with_middleware():
    api = program()
    api.add_middleware(CORSMiddleware, allow_origins=["https://shop.example"])

    @api.middleware("http")
    async def sign_in(request: Request, call_next):
        member = request.headers.get("member")
        request.state.caller = member and Caller(member, roles=("client",), only={"member": member})
        return await call_next(request)

    return api


def nested():
    outer = APIRouter(prefix="/shop")
    outer.include_router(app.router(deposit, balance, statement, prefix="/till"))
    return program(outer, include={"prefix": "/v1"})


def behind_proxy():
    api = program()
    api.root_path = "/proxy"
    return api


def mounted():
    api = FastAPI()
    api.mount("/v1", program())
    api.include_router(app.router(deposit, prefix="/open"))
    return api


@pytest.mark.parametrize(
    ("build", "prefix"),
    [
        (program, ""),
        (with_middleware, ""),
        (nested, "/v1/shop/till"),
        (mounted, "/v1"),
        (behind_proxy, "/proxy"),
    ],
    ids=["plain", "middleware", "nested", "mounted", "root_path"],
)
def test_a_shortcut_answers_as_fastapis_router_does(build, prefix, monkeypatch):
    def seen(response, scope):
        headers = {name: value for name, value in response.headers.items() if name != "ropewalk-token"}
        route = getattr(scope.get("route"), "path", None), "endpoint" in scope, scope.get("path_params")
        return response.status_code, headers, response.text.partition(',"token"')[0], route

    short = exchange(build(), REQUESTS, prefix=prefix)
    monkeypatch.setattr(fastapi_shortcuts, "_shortcuts_in", lambda *_: ())
    routed = exchange(build(), REQUESTS, prefix=prefix)

    assert [seen(*each) for each in short] == [seen(*each) for each in routed]
    assert [response.status_code for response, _ in short[:4]] == [200, 200, 422, 409]
    assert not any("through_fastapi" in scope for _, scope in short[1:-2])
    assert sum("through_fastapi" in scope for _, scope in routed) >= len(REQUESTS) - 4


class GuardedRoute(routing.APIRoute):
    def get_route_handler(self):
        return refusing


class GuardedRouter(APIRouter):
    def add_api_route(self, *arguments, **options):
        super().add_api_route(*arguments, **options | {"dependencies": LOGIN})

    async def handle(self, *_):
        refuse()


class Anywhere(Route):
    def matches(self, scope):
        return Match.FULL if "balance" in scope["path"] else Match.NONE, {}


async def refusing(request: Request) -> Response:
    return Response(status_code=401)


def inside(outer):
    outer.include_router(app.router(balance))
    return outer


def decorated():
    [generated] = [each for each in app.router(balance).routes if "GET" in each.methods]

    @functools.wraps(generated.endpoint)
    async def guarded(request, response):
        refuse()

    router = APIRouter()
    router.add_api_route(generated.path, guarded)
    return program(router)


GUARDED = {
    "the program's dependency": lambda: program(dependencies=LOGIN),
    "the router's dependency": lambda: program(app.router(balance, dependencies=LOGIN)),
    "the inclusion's dependency": lambda: program(include={"dependencies": LOGIN}),
    "an outer router's dependency": lambda: program(inside(APIRouter(dependencies=LOGIN))),
    "an outer inclusion's dependency": lambda: program(inside(APIRouter()), include={"dependencies": LOGIN}),
    "an earlier, guarded copy": lambda: program(
        first=lambda api: api.include_router(app.router(balance), dependencies=LOGIN)
    ),
    "a route class": lambda: program(app.router(balance, route_class=GuardedRoute)),
    "a router class": lambda: program(inside(GuardedRouter())),
    "a decorated endpoint": decorated,
    "an earlier route": lambda: program(first=lambda api: api.get("/queries/{name}")(refusing)),
    "an earlier mount": lambda: program(first=lambda api: api.mount("/queries", Response(status_code=401))),
    "an earlier matcher": lambda: program(first=lambda api: api.routes.append(Anywhere("/other", refusing))),
}


@pytest.mark.parametrize("guard", GUARDED)
def test_no_login_is_skipped(guard):
    assert [status for status, _ in reads(GUARDED[guard]())] == [401] * 3


@pytest.mark.parametrize("options", [{}, {"form_limits": {"max_fields": 1}}], ids=["plain", "form limits"])
def test_a_route_with_dependencies_runs_them_and_skips_only_the_matching(options):
    def sign_in(request: Request, response: Response):
        response.set_cookie("seen", "yes")
        request.state.caller = Caller("ada", roles=("client",), only={"member": "ada"})

    if not options.keys() <= inspect.signature(FastAPI.include_router).parameters.keys():
        skip_as_impossible("this FastAPI has no limits on forms")
    api, matched = program(include={"dependencies": [Depends(sign_in)], **options}), []
    requests = [("GET", f"/queries/statement?id={each}", b"", {}) for each in ("ada", "ben")]

    def count_routed():
        shortcuts = api.router.middleware_stack
        routed = shortcuts._routed
        shortcuts._routed = lambda *arguments: matched.append(1) or routed(*arguments)

    responses = [each for each, _ in exchange(api, requests, between=count_routed)]

    assert [(each.status_code, each.cookies["seen"]) for each in responses] == [(200, "yes"), (403, "yes")]
    assert len(matched) == 2 * len(options)
    api.dependency_overrides[sign_in] = refuse
    assert [status for status, _ in reads(api)] == [401] * 3


def test_an_earlier_host_keeps_its_requests():
    api = program(first=lambda api: api.host("staff.till", Response(status_code=401)))

    responses = exchange(api, [("GET", READ, b"", {"host": host}) for host in ("till", "staff.till")])

    assert [response.status_code for response, _ in responses] == [200, 401]


def guard_handler(api, route):
    route.app = routing.request_response(refusing)


def guard_app(api, route):
    @functools.wraps(route.app)
    async def guarded(scope, receive, send):
        refuse()

    route.app = guarded


def guard_call(api, route):
    async def guarded(request, response):
        refuse()

    route.dependant.call = guarded


def add_dependency(api, route):
    route.dependant.dependencies.append(get_parameterless_sub_dependant(depends=LOGIN[0], path=route.path))


def replace_route(api, route):
    guarded = routing.APIRoute(route.path, route.endpoint, methods=["GET"], dependencies=LOGIN)
    assert guarded == route
    api.routes[api.routes.index(route)] = guarded


def insert_route(api, route):
    api.router.routes = [Route("/queries/{name}", refusing), *api.routes]


@pytest.mark.parametrize("is_late", [False, True])
@pytest.mark.parametrize("guard", [guard_handler, guard_app, guard_call, add_dependency, replace_route, insert_route])
def test_a_login_that_is_added_to_an_existing_route_is_not_skipped(guard, is_late):
    api = program(routes=app.router(balance).routes)
    add = functools.partial(guard, api, api.routes[1])
    if not is_late:
        add()

    assert [status for status, _ in reads(api, between=add if is_late else lambda: None)] == [401] * 3


def test_a_route_that_an_earlier_router_gains_counts_as_fastapi_counts_it(monkeypatch):
    def statuses():
        earlier = APIRouter()
        api = program(first=lambda api: api.include_router(earlier))
        return [status for status, _ in reads(api, between=lambda: earlier.get("/queries/{name}")(refusing))]

    short = statuses()
    monkeypatch.setattr(fastapi_shortcuts, "_shortcuts_in", lambda *_: ())

    assert short == statuses()


def test_routes_that_are_added_later_get_shortcuts():
    api = program(APIRouter())

    taken = reads(api, between=lambda: api.include_router(app.router(balance)))

    assert taken == [(200, False), (200, True), (200, True)]


def test_patched_routing_gets_every_request(monkeypatch):
    handle, paths = routing.APIRoute.handle, []

    @functools.wraps(handle)
    def counting(route, scope, receive, send):
        paths.append(scope["path"])
        return handle(route, scope, receive, send)

    monkeypatch.setattr(routing.APIRoute, "handle", counting)

    assert reads(program()) == [(200, False)] * 3
    assert paths.count("/queries/balance") == 3


def test_routes_that_cannot_be_read_keep_fastapis_path(monkeypatch):
    monkeypatch.setattr(fastapi_shortcuts, "_routes_in", lambda child: child.of_another_version)

    assert reads(program()) == [(200, False)] * 3


def test_a_limit_on_bodies_holds():
    api = program(include={"max_body_size": 8})

    responses = exchange(api, REQUESTS[:2])

    assert [response.status_code for response, _ in responses] == [413, 413]


def test_a_query_string_is_parsed_as_the_standard_library_parses_it():
    random = Random(1)
    for _ in range(2_000):
        query = "".join(random.choices(["a", "é", "=", "&", "+", "%z", "%26", "%3d", "%2B", "%C3%A9", ";"], k=8))

        assert parameters_in(balance, query.encode()) == parse_qs(query, keep_blank_values=True), query
