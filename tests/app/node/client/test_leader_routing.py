"""A busy `app.connect` sends each call to the worker that leads its partition, over a bounded set of connections."""

import asyncio
import os
import re
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, cycle

import msgspec
import pytest
from starlette.requests import Request
from starlette.responses import JSONResponse

from ropewalk.host.ports import claim_ports
from ropewalk.http.clients.connection_pool import ConnectionPool
from ropewalk.http.clients.transport import HttpRequest, service_at
from ropewalk.http.clients.worker_identity import WORKER, WorkerId
from ropewalk.http.server import serving_application
from ropewalk.net.resilience.deadlines import deadline_in
from tests.access.secured import access_folder, bearer, trusting
from tests.app.state_machine.spanning_commands.test_count import visits
from tests.cli.running import ropewalk, running
from tests.cli.test_workers import _wait_ended, _workers
from tests.http.test_real_proxies import is_up
from tests.support import patient_httpx as httpx
from tests.support.waiting import until, until_sync

SERVE = "serve", "tests.app.state_machine.spanning_commands.test_count:app", "--workers=3", "--partitions=3"
KEYS = [f"k{number}" for number in range(48)]


def wait_until_none_is_forwarded(http, load):
    def forwarded():
        counts = re.findall(r"(?m)^ropewalk_forwarded_commands\S* (\S+)", http.get("/metrics").text)
        return sum(map(float, counts)) if len(counts) >= 3 else None

    def is_direct():
        before = forwarded()
        load()
        return before is not None and forwarded() == before

    until_sync(is_direct, every_s=0.05)


@pytest.fixture
def discoveries(monkeypatch):
    """For each request, whether it might have opened a connection to find a worker."""
    seen, take = [], ConnectionPool.take
    monkeypatch.setattr(ConnectionPool, "take", lambda pool, **x: seen.append(x["discovers"]) or take(pool, **x))
    return seen


def test_threads_reach_the_leaders_over_tls_also_after_a_kill_and_a_split(tmp_path, monkeypatch):
    (app, visit), access, rounds = visits(), access_folder(tmp_path / "access"), count(1)
    key = (access / "admin.key").read_text().strip()
    monkeypatch.setenv("ROPEWALK_API_KEY", key)
    monkeypatch.setenv("ROPEWALK_CA", str(access / "ca.pem"))
    monkeypatch.setattr("ropewalk.http.clients.connection_pool._DISCOVERY_S", 0.5)

    def load():
        assert {*threads.map(visit.using(deadline_s=120).call_sync, KEYS)} == {next(rounds)}

    with (
        running(*SERVE, f"--engine=sqlite:{tmp_path}/data", f"--access={access}/node") as service,
        httpx.Client(
            base_url=service.url, verify=trusting(access), headers={**bearer(key), "connection": "close"}
        ) as http,
        app.connect(service.url),
        ThreadPoolExecutor(8) as threads,
    ):
        assert service.url.startswith("https:")
        wait_until_none_is_forwarded(http, load)
        os.kill(killed := _workers(service)[0], signal.SIGKILL)
        _wait_ended([killed])
        load()
        wait_until_none_is_forwarded(http, load)
        assert ropewalk("split", "--url", service.url, "--partitions", "5").returncode == 0
        wait_until_none_is_forwarded(http, load)


def test_a_lone_caller_looks_for_workers_once_it_is_busy_and_never_behind_nginx(tmp_path, discoveries):
    (app, visit), rounds, [port] = visits(), count(1), claim_ports(1)

    def load():
        assert {*map(visit.using(deadline_s=120).call_sync, KEYS)} == {next(rounds)}

    async def crowd():
        assert {*await asyncio.gather(*map(visit.using(deadline_s=120).call, KEYS))} == {next(rounds)}

    with running(*SERVE, f"--engine=sqlite:{tmp_path}/data") as service, httpx.Client(base_url=service.url) as http:
        folders = "".join(f"{x}_temp_path {x};" for x in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        (tmp_path / "nginx.conf").write_text(
            f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {folders} "
            f"upstream node {{ server {service.url.removeprefix('http://')}; keepalive 8; }} "
            f"server {{ listen 127.0.0.1:{port}; location / {{ proxy_pass http://node; proxy_http_version 1.1; "
            "proxy_set_header Connection ''; proxy_set_header Host $host; } } }"
        )
        with subprocess.Popen(["nginx", "-p", tmp_path, "-e", "stderr", "-c", "nginx.conf"]) as nginx:
            try:
                until_sync(is_up, f"http://127.0.0.1:{port}/health")
                with app.connect(f"http://127.0.0.1:{port}"):
                    for _ in range(10):
                        asyncio.run(crowd())
            finally:
                nginx.kill()
        with app.connect(service.url):
            for _ in range(4):
                asyncio.run(crowd())
            assert not any(discoveries)
            wait_until_none_is_forwarded(http, load)
            assert any(discoveries)


@asynccontextmanager
async def answered_by(worker_of):
    """Yield the URL of a server at which `worker_of` a client's address answers, and claims that partition of two."""

    async def application(scope, receive, send):
        calls, number = msgspec.json.decode(await Request(scope, receive).body() or b"[]"), worker_of(scope["client"])
        body = {"reply": 1, "outcomes": [{"result": 1}] * len(calls), "leads": [number == 0, number == 1]}
        await JSONResponse(body, headers={WORKER: f"node {number}/2"})(scope, receive, send)

    application.close = lambda: None
    async with serving_application(application, port=0) as url:
        yield url


def test_the_search_ends_at_a_proxy_that_passes_the_names_of_changing_workers_on(discoveries):
    (app, visit), turns = visits(), {}

    async def main():
        async with answered_by(lambda client: next(turns.setdefault(client, cycle([0, 1])))) as url, app.connect(url):
            for _ in range(20):
                discoveries.clear()
                await asyncio.gather(*map(visit.call, KEYS))
            assert {*discoveries} == {False}

    asyncio.run(main())


def test_the_search_for_an_absent_worker_is_bounded_and_closed_connections_name_no_worker(monkeypatch):
    monkeypatch.setattr("ropewalk.http.clients.connection_pool._DISCOVERY_S", 3_600)
    clients, request = set(), HttpRequest("GET", "/", wait_s=600, worker=WorkerId("node", 1, 2), discovers=True)

    async def main():
        deadline = deadline_in(600, now_s=asyncio.get_running_loop().time())
        async with AsyncExitStack() as server:
            url = await server.enter_async_context(answered_by(lambda client: clients.add(client) or 0))
            async with service_at(url) as target:
                pool = target.connections
                for _ in range(30):
                    pool.note_worker(await target.send(request, deadline=deadline))
                assert len(clients) == 1 + 5 * 2
                await asyncio.gather(*(target.send(request, deadline=deadline) for _ in range(50)))
                assert (len(pool._idle), pool.idle_workers()) == (32, {WorkerId("node", 0, 2)})
                await server.aclose()
                await until(lambda: not pool.idle_workers())

    asyncio.run(main())
