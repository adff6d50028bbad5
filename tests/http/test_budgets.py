"""One greedy caller takes neither the connections nor the memory that others need."""

import asyncio
import json
import re
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from select import select
from urllib.parse import urlencode

import pytest
from fastapi import Depends, FastAPI, Request

from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted, OutcomeUnknown, Rejected, RopewalkError
from ropewalk.http.budgets import BUDGETS, Budgets, admit
from ropewalk.http.problems import Problem
from tests.access.secured import access_folder, bearer
from tests.http.tenants_app import app, report
from tests.support.waiting import until, until_sync

CONNECTIONS, BUFFER_MB, GROWTH_MB = 16, 32, 150
SERVE = "serve", "tests.http.tenants_app:app"
LIVE = "Accept: text/event-stream\r\n"


def user(tenant, name="ada"):
    return Caller(f"jwt:{name}", ("client",), {"tenant": tenant})


def take_all(budgets, caller):
    claims = []
    with suppress(RopewalkError):
        for _ in range(10_000):
            claims.append(admit({BUDGETS: budgets}, caller))
    return claims


def test_callers_leave_room_in_their_tenant_tenants_in_the_node_and_all_for_admins():
    budgets = Budgets(400)
    north = [take_all(budgets, user("north", name)) for name in range(20)]
    assert ([*map(len, north[:2])], sum(map(len, north))) == ([95, 47], 189)
    others = [take_all(budgets, each) for each in (user("south"), Caller("key:shop"), Caller("anonymous"), None)]
    assert all(others)
    with pytest.raises(NotAccepted, match="node is full"):
        admit({BUDGETS: budgets}, user("west"))
    admins = take_all(budgets, Caller("admin", ("admin",)))
    assert len(admins) == 11
    for claims in (*north, *others, admins):
        for claim in claims:
            claim.close()
    assert budgets.accounts == {}


def test_a_shared_result_counts_once_and_a_reply_is_never_refused_as_if_nothing_had_happened():
    budgets = Budgets()
    first, *streams = [admit({BUDGETS: budgets}, user("north")) for _ in range(9)]
    for stream in streams:
        stream.hold_result("same", 100 << 20)
    first.hold(100 << 20)
    with pytest.raises(Problem, match="200 MiB"):
        first.hold(1)
    first.hold(100 << 20, has_effect=True)
    with pytest.raises(OutcomeUnknown):
        first.hold(1, has_effect=True)
    for stream in streams:
        stream.close()
    assert ({each.size for each in budgets.accounts.values()}, budgets.results) == ({200 << 20}, {})


def test_a_public_live_result_counts_once_for_all_addresses():
    budgets = Budgets()
    scopes = [{BUDGETS: budgets, "client": (f"127.0.0.{each}", 1)} for each in range(200)]
    streams = [admit(each, Caller("anonymous")) for each in scopes]
    for stream in streams:
        stream.hold_result("scores", 4 << 20)
    for stream in streams:
        assert {each.size for each in budgets.accounts.values()} == {4 << 20}
        stream.close()
    assert (budgets.accounts, budgets.results) == ({}, {})


def test_a_claim_that_is_closed_during_a_write_leaves_no_bytes():
    async def send(_):
        claim.close()

    budgets = Budgets()
    claim, _ = (admit({BUDGETS: budgets}, None) for _ in range(2))
    asyncio.run(claim.send(send, {"body": bytes(100_000)}))
    assert {each.size for each in budgets.accounts.values()} == {0}


def test_a_reserved_body_counts_once_until_it_is_sent():
    async def send(_):
        sizes.update(each.size for each in budgets.accounts.values())

    budgets, sizes = Budgets(), set()
    claim = admit({BUDGETS: budgets}, None)
    claim.reserve(100_000)
    for body in b":", bytes(100_000):
        asyncio.run(claim.send(send, {"body": body}))
    assert (sizes, {each.size for each in budgets.accounts.values()}) == ({100_000}, {0})


@pytest.mark.parametrize("value", ["0", "101", "50%", "-1"])
def test_an_invalid_setting_is_refused(monkeypatch, value):
    monkeypatch.setenv("ROPEWALK_LIMITED_PERCENT", value)
    with pytest.raises(Rejected, match="ROPEWALK_LIMITED_PERCENT"):
        Budgets()


class Served:
    """A node with a greedy limited caller, and a modest one."""

    def __init__(self, process, admin, kind):
        self.process, self.admin = process, admin
        self.port = int(json.loads(process.stdout.readline())["url"].rpartition(":")[2])
        rights = [{"name": f"k{each}", "roles": ["client", "worker"], "only": {kind: each}} for each in "12"]
        self.greedy, self.modest = (self.ask("/access/keys", admin, each)[1]["key"] for each in rights)
        self.paths = self.ask("/openapi.json", admin)[1]["paths"]

    def ask(self, path, key, body=None):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request("POST" if body else "GET", path, body and json.dumps(body), bearer(key) if key else {})
            response = connection.getresponse()
            return response.status, (bytes.decode if path == "/metrics" else json.loads)(response.read())

    def check_others(self, route):
        asked = ("/access/me", self.modest), ("/health", ""), ("/cluster", self.admin)
        assert [self.ask(*each)[0] for each in asked] == [200] * 3, route

    def watchers(self):
        return float(re.search(r"live_query_watchers{.*} (.*)", self.ask("/metrics", self.admin)[1])[1])

    def megabytes(self, name):
        return int(re.search(rf"{name}:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) >> 10

    def request(self, method, target, headers="", body=b""):
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        own = f"Host: 127.0.0.1\r\nAuthorization: Bearer {self.greedy}\r\nContent-Type: application/json\r\n"
        return f"{method.upper()} {target} HTTP/1.1\r\n{own}{length}{headers}\r\n".encode() + body

    @contextmanager
    def flooded(self, requests, *, at_once=False):
        """Send each request on its own connection, and read nothing. Afterwards the budget must be free again."""
        with ExitStack() as stack:
            lines = []
            for request in requests:
                lines.append(line := stack.enter_context(socket.socket()))
                line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
                line.settimeout(60)
                with suppress(ConnectionError):
                    line.connect(("127.0.0.1", self.port))
                    line.sendall(request[:-1] if at_once else request)
            if at_once:
                self.ask("/health", "")
                self.process.send_signal(signal.SIGSTOP)
                for line, request in zip(lines, requests, strict=True):
                    line.sendall(request[-1:])
                self.process.send_signal(signal.SIGCONT)
            # A request is counted one turn of the node's event loop after it has arrived.
            self.ask("/health", "")
            yield lines
        until_sync(lambda: self.ask("/access/me", self.greedy)[0] == 200)


@contextmanager
def served(folder, monkeypatch, *words, kind="tenant", connections=CONNECTIONS):
    monkeypatch.setenv("ROPEWALK_CONNECTIONS", str(connections))
    monkeypatch.setenv("ROPEWALK_BUFFER_MB", str(BUFFER_MB))
    access = access_folder(folder / "access", tls="false")
    options = f"--access={access}/node", f"--engine=sqlite:{folder}/data", "--port=0", "--json"
    with subprocess.Popen([sys.executable, "-m", "ropewalk", *words, *options], stdout=subprocess.PIPE) as process:
        try:
            yield Served(process, (access / "admin.key").read_text().strip(), kind)
        finally:
            process.kill()


@pytest.mark.parametrize(
    ("words", "kind"),
    [
        (SERVE, "tenant"),
        (("up", "clinical"), "patient"),
        (("up", "commerce"), "agent"),
        (("up", "coordination"), "space"),
        (("up", "logistics"), "device"),
        (("up", "media"), "title"),
        (("up", "payments", "--cards-port=0"), "bank"),
    ],
    ids=lambda each: each if isinstance(each, str) else each[0],
)
def test_others_get_answers_while_a_limited_caller_holds_connections_on_each_route(
    tmp_path, monkeypatch, words, kind
):
    with served(tmp_path, monkeypatch, *words, kind=kind) as node:
        assert len(node.paths) > 10
        for path, methods in node.paths.items():
            for method, operation in methods.items():
                names = {each["name"] for each in operation.get("parameters", ()) if each["in"] == "query"}
                query = urlencode(dict.fromkeys(names & {kind, "size", "wait_s"}, 1))
                target = re.sub(r"{\w+}", "1", path.replace("{type}", "Patient")) + f"?{query}"
                # A stream or long poll if the route has one, and otherwise a body that never ends.
                request = node.request(method, target, LIVE + ("" if query else "Content-Length: 999\r\n"))
                with node.flooded([request] * (CONNECTIONS + 8)):
                    node.check_others((method, target))
        with node.flooded([b"GET /health HT"] * (CONNECTIONS + 8)):
            node.check_others("half a head")


@pytest.mark.third_tier
def test_a_greedy_caller_stays_within_a_cap_on_memory(tmp_path, monkeypatch, capfd):
    def post(path, body):
        return node.request("POST", path, body=json.dumps(body).encode())

    def watch(size):
        return node.request("GET", f"/queries/report?tenant=1&size={size}", LIVE)

    def answered(lines):
        until_sync(lambda: len(select(lines, [], [], 0)[0]) == len(lines))

    with served(tmp_path, monkeypatch, *SERVE, connections=2_000) as node:
        # Thread stacks count as data, so the hard cap is wider than the growth that is asserted.
        before, cap = node.megabytes("VmRSS"), (node.megabytes("VmData") + 2 * GROWTH_MB) << 20
        subprocess.run(["prlimit", f"--pid={node.process.pid}", f"--data={cap}"], check=True)
        large = {"tenant": "1", "size": 6_000_000}
        floods = {
            "answers": [post("/queries/report", large)] * 100,
            "batches": [post("/queries/-/batch", [{"name": "report", "arguments": large}] * 128)] * 20,
            "live results": [watch(4_000_000 + each) for each in range(100)],
            "one live result": [watch(6_000_000)] * 100,
            "growing results": [*map(watch, range(100))],
            "bodies": [node.request("POST", "/commands/echo", body=b" " * 1_000_000)[:-1]] * 300,
            "replies": [post("/commands/-/batch", [{"name": "echo", "arguments": large}] * 128)] * 3,
        }
        for name in "answers", "live results", "one live result":
            floods[f"{name} at once"] = floods[name]
        for name, requests in floods.items():
            with node.flooded(requests, at_once=name.endswith("at once")) as lines:
                answered(lines[-1:] if name == "bodies" else lines)
                if name == "growing results":
                    assert node.ask("/commands/pad", node.admin, large | {"size": 4_000_000})[0] == 200
                    until_sync(lambda: node.watchers() < 5)
                node.check_others(name)
                assert node.ask("/queries/report", node.modest, large | {"tenant": "2"})[0] == 200, name
                assert node.megabytes("VmHWM") - before < GROWTH_MB, name
    assert "MemoryError" not in capfd.readouterr().err


def test_a_connected_app_gets_all_of_more_answers_than_its_budget_holds(tmp_path, monkeypatch):
    async def ask_all(node):
        async with app.connect(f"http://127.0.0.1:{node.port}"):
            return await asyncio.gather(*(report.call("1", 1_000_000 + each) for each in range(64)))

    with served(tmp_path, monkeypatch, *SERVE, connections=2_000) as node:
        monkeypatch.setenv("ROPEWALK_API_KEY", node.greedy)
        assert [len(each) - 1_000_000 for each in asyncio.run(ask_all(node))] == [*range(64)]


def test_streams_through_a_router_count_for_the_caller_that_a_dependency_names():
    async def sign_in(request: Request, tenant: str):
        request.state.caller = user(tenant)

    api, budgets, tasks = FastAPI(), Budgets(8), []
    api.include_router(app.router(report, dependencies=[Depends(sign_in)]))

    async def status_of(group, tenant):
        inbox, outbox = asyncio.Queue(), asyncio.Queue()
        inbox.put_nowait({"type": "http.request"})
        scope = {"type": "http", "method": "GET", "path": "/queries/report", BUDGETS: budgets}
        scope |= {"query_string": f"tenant={tenant}&size=1".encode(), "headers": [(b"accept", b"text/event-stream")]}
        tasks.append(group.create_task(api(scope, inbox.get, outbox.put)))
        return (await outbox.get())["status"]

    async def body():
        async with asyncio.timeout(60), app.open("memory:"), asyncio.TaskGroup() as group:
            assert [await status_of(group, each) for each in "aaab"] == [200, 200, 429, 200]
            for task in tasks:
                task.cancel()
            await until(lambda: not budgets.accounts)

    asyncio.run(body())
