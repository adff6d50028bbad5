"""One app behaves alike under `serve`, `lifespan` and `open(…).start()`, in one process and in two."""

import json
import os
import secrets
import signal
import socket
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread
from typing import NamedTuple

import pytest

from ropewalk.access.setup import create_access_folders
from ropewalk.net.security.access_folder import AccessFolder
from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

LIVENESS_S = 8

WEB_SERVER = f"""
import os, select, socket, sys, uvicorn
import ropewalk.app.embedding.workers, ropewalk.console.application
from tests.startup.shop import SHOP, app

entry_point, engine, first, second = sys.argv[1:]
listener = socket.socket(fileno=int(first if os.fork() else second))
# Each worker starts at its first request.
select.select([listener], [], [])
options = dict(access=os.environ["ROPEWALK_ACCESS"], telemetry=True, liveness_timeout_s={LIVENESS_S})
api = SHOP.api(app.lifespan(engine, **options) if entry_point == "lifespan" else None)
if entry_point == "start":
    app.open(engine, **options).start()
uvicorn.Server(uvicorn.Config(api, log_level="warning")).run([listener])
"""


class Collector(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.received[self.path].append(self.rfile.read(int(self.headers["content-length"])))
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        """Print nothing."""


class Program(NamedTuple):
    name: str
    process: subprocess.Popen
    urls: list[str]
    prefix: str
    log: Path


class Site:
    """The programs of a test, with their access secret and their telemetry collector."""

    def __init__(self, stack, folder):
        self._stack = stack
        self._folder = folder
        paths = create_access_folders(folder / "acc", ["shop.example.org"], tls=False)
        self._secret = AccessFolder(paths.node).pack()
        self.admin = {"Authorization": f"Bearer {Path(paths.admin_key).read_text().strip()}"}
        self.collector = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Collector))
        self.collector.received = defaultdict(list)
        thread = Thread(target=self.collector.serve_forever)
        thread.start()
        stack.callback(thread.join)
        stack.callback(self.collector.shutdown)

    def serve(self, workers):
        name = f"serve-{workers}"
        words = f"-m ropewalk serve tests.startup.shop:app --json --port 0 --workers {workers} --engine".split()
        process, log = self._start(name, [*words, f"sqlite:{self._folder / name}"])
        started = process.stdout.readline()
        assert started, log.read_text()
        return Program(name, process, [json.loads(started)["url"]], "", log)

    def embed(self, name):
        with socket.create_server(("127.0.0.1", 0)) as first, socket.create_server(("127.0.0.1", 0)) as second:
            files = [first.fileno(), second.fileno()]
            words = ["-c", WEB_SERVER, name, f"sqlite:{self._folder / name}", *map(str, files)]
            process, log = self._start(name, words, files)
            urls = [f"http://127.0.0.1:{each.getsockname()[1]}" for each in (first, second)]
        return Program(name, process, urls, "/ops", log)

    def _start(self, name, words, files=()):
        environment = os.environ | {
            "ROPEWALK_ACCESS": self._secret,
            "ROPEWALK_LIVENESS_TIMEOUT": str(LIVENESS_S),
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://127.0.0.1:{self.collector.server_port}/{name}",
            "OTEL_BSP_SCHEDULE_DELAY": "100",
            "OTEL_METRIC_EXPORT_INTERVAL": "2000",
        }
        log = self._folder / f"{name}.log"
        with log.open("w") as errors:
            process = subprocess.Popen(
                [sys.executable, *words],
                cwd=ROOT,
                env=environment,
                pass_fds=files,
                stdout=subprocess.PIPE,
                stderr=errors,
                start_new_session=True,
            )
        self._stack.enter_context(process)
        self._stack.callback(kill_group, process)
        return process, log

    def has_exported(self, program, kind, content):
        return any(content in body for body in [*self.collector.received[f"/{program.name}/v1/{kind}"]])


def kill_group(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture
def site(tmp_path):
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def check_access_and_traces(site, program):
    for url in program.urls:
        check_worker(site, program, url)
    return program


def check_worker(site, program, url):
    trace = secrets.token_bytes(16)
    traced = site.admin | {"traceparent": f"00-{trace.hex()}-{1:016x}-01"}
    with httpx.Client(base_url=url, headers={"Accept": "application/json"}) as client:
        assert client.post("/commands/sell", json={"id": "a"}).status_code == 401
        assert client.post("/commands/sell", json={"id": "a"}, headers=traced).status_code == 200
        page = f"{program.prefix}/console/traces/{trace.hex()}"
        until_sync(lambda: "append" in client.get(page, headers=site.admin).text, every_s=0.1, what=program.name)
    until_sync(site.has_exported, program, "traces", trace)


def test_each_entry_point_checks_access_exports_telemetry_and_ends_a_hang(site):
    alone, supervised = (check_access_and_traces(site, site.serve(workers)) for workers in (1, 2))
    embedded = [check_access_and_traces(site, site.embed(name)) for name in ("lifespan", "start")]
    # All hang at once, so that the test waits only once.
    for program in alone, supervised, *embedded:
        until_sync(site.has_exported, program, "metrics", b"ropewalk_store_cache_bytes")
        with suppress(httpx.TransportError):
            httpx.post(f"{program.urls[0]}/commands/hang", json={}, headers=site.admin)
    for program in alone, supervised, *embedded:
        until_sync(lambda log: "in block_the_loop" in log.read_text(), program.log, every_s=0.1, what=program.name)
        assert "ignores it" not in program.log.read_text()
    assert [each.process.wait(60) for each in (alone, *embedded)] == [1, 1, 1]
