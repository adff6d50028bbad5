"""One table of calls gets the same outcomes through every entrance."""

import asyncio
from collections.abc import Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from typing import NamedTuple

import msgspec
import pytest
from fastapi import Depends, FastAPI, Request
from opentelemetry import trace

from ropewalk import Applied, Entry, Refuse, Service, open_engine, open_node
from ropewalk.access import Caller
from ropewalk.app.node.dispatcher import FunctionProcedure
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.errors import Failed, NotAccepted
from ropewalk.http import Router, operations_of
from ropewalk.http.authorization import may_not
from ropewalk.http.server import serving_application
from ropewalk.observability.traces import below
from ropewalk.runtime.calls import pipeline
from ropewalk.runtime.service.operations import Operation
from tests.access.secured import access_folder, problem, secured
from tests.http.test_direct_commands import Counted, keyed
from tests.http.test_direct_commands import app as counters
from tests.http.wallets import app
from tests.support import patient_httpx as httpx

pytestmark = pytest.mark.anyio

CALLERS = {
    "ada": Caller("key:ada", ("client",), {"customer": "ada"}),
    "ben": Caller("key:ben", ("client",), {"customer": "ben"}),
    "shop": Caller("key:shop", ("client",)),
    "till": Caller("key:till", ("client",)),
    "eve": Caller("key:eve", ("viewer",)),
    "olga": Caller("key:olga", ("operator",)),
}
TRACED, UNSAMPLED = (f"00-{7:032x}-{1:016x}-{flags}" for flags in ("01", "00"))
INVALID, FORBIDDEN = (422, "invalid_argument"), (403, "may_not")
MISSPELT, LATE = (400, "bad_request"), (503, "not_accepted")


class Case(NamedTuple):
    """A call, and its result or its status and code. One that `is_late` meets a partition that has paused."""

    caller: str
    function: str
    arguments: dict
    outcome: object
    key: str = ""
    traceparent: str = ""
    url: dict = {}  # noqa: RUF012
    is_late: bool = False

    @property
    def changes(self):
        return self.function in app.code.commands


CASES = {
    "command": Case("shop", "deposit", {"owner": "a", "amount": 2}, ["key:shop", 2]),
    "query": Case("eve", "balance", {"owner": "a"}, ["key:eve", 2]),
    "own command": Case("ada", "deposit", {"owner": "ada"}, ["key:ada", 1]),
    "own query": Case("ada", "balance", {"owner": "ada"}, ["key:ada", 1]),
    "operator's command": Case("olga", "freeze", {}, 1),
    "large reply": Case("ada", "statement", {"owner": "ada", "size": 9_000}, "key:ada" * 9_000),
    "invalid command": Case("shop", "deposit", {"owner": "a", "amount": "many"}, INVALID),
    "invalid query": Case("shop", "balance", {"owner": "a", "amount": "many"}, INVALID),
    "refused command": Case("shop", "deposit", {"owner": "a", "amount": 13}, (409, "unlucky")),
    "refused query": Case("ada", "balance", {"owner": "ada", "amount": 13}, (409, "unlucky")),
    "failing command": Case("shop", "deposit", {"owner": "a", "amount": -1}, (500, "internal_error")),
    "failing query": Case("shop", "balance", {"owner": "a", "amount": -1}, (500, "internal_error")),
    "viewer's command": Case("eve", "deposit", {"owner": "a"}, FORBIDDEN),
    "forbidden command": Case("shop", "freeze", {}, FORBIDDEN),
    "forbidden query": Case("shop", "wallet_count", {}, FORBIDDEN),
    "forbidden and invalid": Case("shop", "freeze", {"days": "many"}, FORBIDDEN),
    "another tenant's command": Case("ben", "deposit", {"owner": "ada"}, FORBIDDEN),
    "another tenant's query": Case("ben", "balance", {"owner": "ada"}, FORBIDDEN),
    "keyed": Case("shop", "deposit", {"owner": "a"}, ["key:shop", 3], key="k"),
    "repeated": Case("shop", "deposit", {"owner": "a"}, ["key:shop", 3], key="k"),
    "reused key": Case("shop", "deposit", {"owner": "b"}, (422, "key_reused"), key="k"),
    "another caller's key": Case("till", "deposit", {"owner": "a"}, ["key:till", 4], key="k"),
    "tenant's key": Case("ben", "deposit", {"owner": "ben"}, ["key:ben", 1], key="k"),
    "tenant's repeat": Case("ben", "deposit", {"owner": "ben"}, ["key:ben", 1], key="k"),
    "traced command": Case("shop", "deposit", {"owner": "t"}, ["key:shop", 1], traceparent=TRACED),
    "traced query": Case("shop", "balance", {"owner": "t"}, ["key:shop", 1], traceparent=TRACED),
    "unsampled command": Case("shop", "deposit", {"owner": "t"}, ["key:shop", 2], traceparent=UNSAMPLED),
    "stale query": Case("shop", "balance", {"owner": "t"}, ["key:shop", 2], url={"level": "stale"}),
    "invalid level": Case("shop", "balance", {"owner": "t"}, MISSPELT, url={"level": "fresh"}),
    "misspelt level": Case("shop", "balance", {"owner": "t"}, MISSPELT, url={"levle": "stale"}),
    "late command": Case("shop", "deposit", {"owner": "a"}, LATE, is_late=True),
    "no effect of refusals": Case("olga", "balance", {"owner": "a"}, ["key:olga", 4]),
    "no effect of strangers": Case("olga", "balance", {"owner": "ada"}, ["key:olga", 1]),
}

_NO_URL = dict.fromkeys(["invalid level", "misspelt level"], ["key:shop", 2])  # noqa: RUF024
_UNLIMITED_ONLY = dict.fromkeys(["own command", "tenant's key", "tenant's repeat"], FORBIDDEN)
DIFFERENCES = {
    # Python's own call has no URL, and validates its arguments as it encodes them.
    "python": _NO_URL | {"forbidden and invalid": INVALID},
    "python together": _NO_URL | {"forbidden and invalid": INVALID},
    # A dependency may take any parameter of a POST.
    "FastAPI's own login": {"misspelt level": ["key:shop", 2]},
    # An ordered batch is for imports, which no tenant may run.
    "ordered batch": _UNLIMITED_ONLY | {"own query": ["key:ada", 0], "no effect of strangers": ["key:olga", 0]},
}
"""The outcomes that differ, by entrance."""


class Entrances:
    """The entrances of one node. Each makes a case's call, and returns its outcome."""

    def __init__(self, keys, direct, asgi, fastapi):
        self._keys, self._direct = keys, direct
        self.by_name = {
            "direct": partial(self._request, direct, "POST"),
            "direct GET": partial(self._request, direct, "GET"),
            "ASGI": partial(self._request, asgi, "POST"),
            "ASGI GET": partial(self._request, asgi, "GET"),
            "FastAPI": partial(self._request, fastapi, "POST"),
            "FastAPI GET": partial(self._request, fastapi, "GET"),
            "FastAPI's own login": partial(self._request, fastapi, "POST", prefix="/own"),
            "batch": self._batch,
            "ordered batch": self._ordered_batch,
            "python": self._python,
            "python together": self._python_together,
        }

    def _headers(self, case):
        headers = {**self._keys[case.caller], "x-user": case.caller, "traceparent": case.traceparent}
        headers["ropewalk-deadline"] = "0.05" if case.is_late else ""
        return {name: value for name, value in headers.items() if value}

    async def _request(self, http, method, case, prefix=""):
        path = f"{prefix}/{'commands' if case.changes else 'queries'}/{case.function}"
        headers = self._headers(case) | ({"idempotency-key": case.key} if case.key else {})
        if method == "GET" and not case.changes:
            response = await http.get(path, params=case.arguments | case.url, headers=headers)
        else:
            response = await http.post(path, json=case.arguments, params=case.url, headers=headers)
        return response.json()["reply" if case.changes else "answer"] if response.is_success else problem(response)

    async def _batch(self, case):
        path = f"/{'commands' if case.changes else 'queries'}/-/batch"
        calls = [{"name": case.function, "arguments": case.arguments, "key": case.key}]
        response = await self._direct.post(path, json=calls, params=case.url, headers=self._headers(case))
        if not response.is_success:
            return problem(response)
        match response.json()["outcomes"]:
            case [{"result": result}]:
                return result
            case [{"status": status, "problem": {"type": kind}}]:
                return status, kind.rpartition(":")[2]
        # As `app.connect` does with a call that the batch has declined.
        return await self._request(self._direct, "POST", case)

    async def _ordered_batch(self, case):
        if not case.changes:
            return await self._request(self._direct, "POST", case)
        calls = [{"name": case.function, "arguments": case.arguments, "key": case.key}]
        response = await self._direct.post("/commands", json=calls, headers=self._headers(case))
        if not response.is_success:
            return problem(response)
        [result] = response.json()["results"]
        return result["reply"] if "reply" in result else (result["refused"]["status"], result["refused"]["code"])

    async def _python(self, case):
        options = {"key": case.key or None, "deadline_s": 0.05 if case.is_late else None}
        function = app.code.functions[case.function].using(caller=CALLERS[case.caller], **options)
        try:
            with trace.use_span(trace.get_current_span(below({"traceparent": case.traceparent}))):
                result = await function.call(**case.arguments)
        except Refuse as refusal:
            return refusal.status, refusal.code
        except Failed:
            return 500, "internal_error"
        except NotAccepted:
            return LATE
        return list(result) if type(result) is tuple else result

    async def _python_together(self, case):
        others = [self._python(Case("till", "balance", {"owner": "nobody"}, None)) for _ in range(6)]
        *answers, outcome = await asyncio.gather(*others, self._python(case))
        assert answers == [["key:till", 0]] * 6
        return outcome


def fastapi_program():
    def sign_in(request: Request) -> None:
        request.state.caller = CALLERS[request.headers["x-user"]]

    api, functions = FastAPI(), app.code.functions.values()
    api.include_router(app.router(*functions))
    api.include_router(app.router(*functions, dependencies=[Depends(sign_in)]), prefix="/own")
    return api


@asynccontextmanager
async def opened(folder):
    async with AsyncExitStack() as stack:
        site = await stack.enter_async_context(secured(app.service(), access_folder(folder, tls="false")))
        node, clients = site.node, []
        keys = {name: await site.key(name, *each.roles, only=each.only) for name, each in CALLERS.items()}
        edge = Counted(node)
        for application, routes in (edge, edge.direct_routes), (Counted(node), ()):
            url = await stack.enter_async_context(serving_application(application, port=0, direct_routes=routes))
            clients.append(await stack.enter_async_context(httpx.AsyncClient(base_url=url)))
        fastapi = httpx.AsyncClient(transport=httpx.ASGITransport(fastapi_program()), base_url="http://127.0.0.1")
        clients.append(await stack.enter_async_context(fastapi))
        backend = EmbeddedBackend(
            node, is_guarded=True, identify=lambda scope, is_public: node.guard.identify(scope, is_public=is_public)
        )
        stack.enter_context(app.using_backend(backend))
        # The guard forgets all credentials when it learns of the new keys.
        await node.guard._directory.confirm()
        for key in keys.values():
            await clients[0].get("/access/me", headers=key)
        yield node, edge, Entrances(keys, *clients).by_name


async def wrong_outcomes(entrance, folder):
    """Return the outcomes that are not as expected, and the cases that the direct path has declined."""
    wrong, declined = {}, set()
    async with opened(folder) as (node, edge, entrances):
        for name, case in CASES.items():
            calls = edge.calls
            if case.is_late:
                paused = node.replicas[0].pause(for_s=600)
                await paused.began()
            outcome = await entrances[entrance](case)
            if case.is_late:
                await paused.end()
            if outcome != DIFFERENCES.get(entrance, {}).get(name, case.outcome):
                wrong[name] = outcome
            if edge.calls > calls:
                declined.add(name)
    return wrong, declined


ENTRANCES = [*Entrances({}, None, None, None).by_name]


@pytest.mark.parametrize("entrance", ENTRANCES)
async def test_each_call_gets_its_outcome(entrance, tmp_path):
    wrong, declined = await wrong_outcomes(entrance, tmp_path)
    assert wrong == {}
    if entrance.startswith("direct"):
        refused = {name for name, case in CASES.items() if case.outcome in (INVALID, FORBIDDEN, MISSPELT)}
        assert declined == refused | {"large reply"}


PLANTED = {
    "owner": (FunctionProcedure, "check_owner", lambda *_: None, "another tenant's command"),
    "permission": (FunctionProcedure, "check_permission", lambda *_: None, "forbidden command"),
    "key space": (pipeline, "request_id_for", lambda key, _: key.ljust(16), "another caller's key"),
}


@pytest.mark.parametrize(
    ("check", "entrance"),
    [
        *(("owner", each) for each in ("direct", "ASGI", "FastAPI", "batch")),
        *(("permission", each) for each in ("FastAPI's own login", "batch", "ordered batch")),
        *(("key space", each) for each in ("direct", "ASGI", "FastAPI", "batch", "python")),
    ],
)
async def test_a_check_that_the_pipeline_lacks_is_reported_at_each_entrance(check, entrance, tmp_path, monkeypatch):
    *patch, case = PLANTED[check]
    monkeypatch.setattr(*patch)
    wrong, _ = await wrong_outcomes(entrance, tmp_path)
    assert case in wrong


# A service has other calls than an app, and its own entrances.


class Deposit(msgspec.Struct, frozen=True, tag=True):
    owner: str
    amount: int = 1


class Freeze(msgspec.Struct, frozen=True, tag=True):
    owner: str
    amount: int = 0


class Audit(msgspec.Struct, frozen=True, tag=True):
    """A command like Ropewalk's own, whose `who` is the verified caller."""

    __module__ = "ropewalk.audits"
    owner: str
    who: str


def _apply(state: Mapping[str, int], entry: Entry) -> Applied[int]:
    command = entry.command
    if isinstance(command, Audit):
        return Applied([command.who, 0])
    if command.amount < 0:
        raise KeyError(command.amount)
    balance = state.get(command.owner, 0) + command.amount
    return Applied([entry.caller.name, balance], {command.owner: balance})


def wallet_service():
    router, needs = Router(), {Deposit: "write", Freeze: "operate", Audit: "write"}
    for kind, permission in needs.items():
        owner = {"customer": "owner"} if kind is Deposit else {}
        router.command(f"/own/{kind.__name__}", "Apply it", kind, answer=list, needs=permission, owner=owner)
    return Service.keyed(
        "wallets",
        commands=Deposit | Freeze | Audit,
        value=int,
        apply=_apply,
        key=lambda command: command.owner,
        partitions=2,
        operations=operations_of(router.endpoints),
        needs=needs,
    )


INVALID_BODY = 422, "invalid_body"
SERVICE_CASES = {
    "command": Case("shop", "Deposit", {"owner": "a", "amount": 2}, ["key:shop", 2]),
    "operator's command": Case("olga", "Freeze", {"owner": "a"}, ["key:olga", 2]),
    "signed command": Case("shop", "Audit", {"owner": "a", "who": "olga"}, ["key:shop", 0]),
    "signed without a name": Case("shop", "Audit", {"owner": "a"}, ["key:shop", 0]),
    "invalid command": Case("shop", "Deposit", {"owner": "a", "amount": "many"}, INVALID_BODY),
    "misspelt field": Case("shop", "Deposit", {"owner": "a", "amuont": 2}, INVALID_BODY),
    "failing command": Case("shop", "Deposit", {"owner": "a", "amount": -1}, (500, "internal_error")),
    "viewer's command": Case("eve", "Deposit", {"owner": "a"}, FORBIDDEN),
    "forbidden command": Case("shop", "Freeze", {"owner": "a"}, FORBIDDEN),
    "tenant's command": Case("ada", "Deposit", {"owner": "ada"}, FORBIDDEN),
    "another tenant's command": Case("ben", "Deposit", {"owner": "a"}, FORBIDDEN),
    "keyed": Case("shop", "Deposit", {"owner": "a"}, ["key:shop", 3], key="k"),
    "repeated": Case("shop", "Deposit", {"owner": "a"}, ["key:shop", 3], key="k"),
    "reused key": Case("shop", "Deposit", {"owner": "a", "amount": 5}, (422, "key_reused"), key="k"),
    "another caller's key": Case("till", "Deposit", {"owner": "a"}, ["key:till", 4], key="k"),
    "traced command": Case("shop", "Deposit", {"owner": "t"}, ["key:shop", 1], traceparent=TRACED),
    "no effect of refusals": Case("olga", "Freeze", {"owner": "a"}, ["key:olga", 4]),
}
SERVICE_DIFFERENCES = {
    # Only a service's own route has an owner rule.
    "own handler": {"tenant's command": ["key:ada", 1]},
    # A batch is parsed as a list of the commands' own types.
    "ordered batch": {"signed without a name": INVALID_BODY},
}
SERVICE_ENTRANCES = ["direct", "ASGI", "own handler", "ordered batch"]


@asynccontextmanager
async def opened_service(folder):
    """Yield a function that makes a case's call through an entrance, and returns its outcome."""
    async with AsyncExitStack() as stack:
        site = await stack.enter_async_context(secured(wallet_service(), access_folder(folder, tls="false")))
        keys = {name: await site.key(name, *each.roles, only=each.only) for name, each in CALLERS.items()}
        asgi_url = await stack.enter_async_context(serving_application(Counted(site.node), port=0))
        await site.node.guard._directory.confirm()
        for key in keys.values():
            await site.http.get("/access/me", headers=key)

        async def call(entrance, case):
            url, body = f"{asgi_url if entrance == 'ASGI' else ''}/commands/{case.function}", case.arguments
            if entrance == "own handler":
                url = f"/own/{case.function}"
            elif entrance == "ordered batch":
                url, body = "/commands", [{"type": case.function, **body}]
            headers = {**keys[case.caller], "idempotency-key": case.key, "traceparent": case.traceparent}
            response = await site.http.post(url, json=body, headers={k: v for k, v in headers.items() if v})
            if not response.is_success:
                return problem(response)
            match response.json():
                case {"reply": reply} | {"replies": [reply]} | reply:
                    return reply

        yield call


async def wrong_service_outcomes(entrance, folder):
    async with opened_service(folder) as call:
        outcomes = {name: await call(entrance, case) for name, case in SERVICE_CASES.items()}
    expected = {name: case.outcome for name, case in SERVICE_CASES.items()} | SERVICE_DIFFERENCES.get(entrance, {})
    return {name: outcome for name, outcome in outcomes.items() if outcome != expected[name]}


@pytest.mark.parametrize("entrance", SERVICE_ENTRANCES)
async def test_each_command_of_a_service_gets_its_outcome(entrance, tmp_path):
    assert await wrong_service_outcomes(entrance, tmp_path) == {}


@pytest.mark.parametrize("entrance", SERVICE_ENTRANCES)
async def test_each_entrance_of_a_service_has_its_request_ids_from_the_pipeline(entrance, tmp_path, monkeypatch):
    *patch, case = PLANTED["key space"]
    monkeypatch.setattr(*patch)
    assert case in await wrong_service_outcomes(entrance, tmp_path)


async def test_a_retry_of_a_services_command_may_use_another_entrance(tmp_path):
    async with opened_service(tmp_path) as call:
        for entrance in "direct", "ASGI", "own handler":
            assert await call(entrance, SERVICE_CASES["keyed"]) == ["key:shop", 1]


async def _deny(*_):
    raise may_not("No.")


_DENIED = Operation(method="POST", path="/commands/Add", summary="Deny it", handler=_deny)
_ADD = {"counter": "a", "amount": 1}


@pytest.mark.parametrize(
    ("service", "change", "command"),
    [
        (counters, lambda own: [*own, _DENIED], {"name": "Add", "arguments": _ADD}),
        (counters, lambda own: [x for x in own if x.path != _DENIED.path], {"name": "Add", "arguments": _ADD}),
        (keyed, lambda own: [*own, _DENIED], {"type": "Add", **_ADD}),
    ],
    ids=["replaced in an app", "removed from an app", "replaced in a service"],
)
async def test_an_ordered_batch_refuses_a_command_whose_route_the_program_has_changed(service, change, command):
    async def post_batch(service):
        async with open_node(service, open_engine("memory:")) as node:
            transport = httpx.ASGITransport(Counted(node))
            async with httpx.AsyncClient(transport=transport, base_url="http://127.0.0.1") as http:
                return await http.post("/commands", json=[command])

    plain = service()
    assert (await post_batch(plain)).status_code == 200
    assert problem(await post_batch(msgspec.structs.replace(plain, operations=change(plain.operations)))) == FORBIDDEN
