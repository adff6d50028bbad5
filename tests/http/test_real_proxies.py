"""A secured node behind nginx with gzip and behind HAProxy, and clients that send or read slowly."""

import asyncio
import csv
import re
import socket
import subprocess
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest
from starlette.responses import Response

from ropewalk.host.ports import claim_ports
from ropewalk.http.protocol.connections import ConnectionBounds
from ropewalk.http.server import serving_application
from tests.access.secured import bearer
from tests.cli.test_archive import run
from tests.http.tenants_app import app, pad, report
from tests.http.test_budgets import SERVE, served
from tests.support import patient_httpx as httpx
from tests.support.waiting import pause_thread, until_sync

GUIDE = (Path(__file__).parents[2] / "docs/operations/deployment.md").read_text()


def from_guide(start, port):
    return re.search(rf"```text\n({start}.*?)```", GUIDE, re.DOTALL)[1].replace("8080", str(port))


def is_up(url):
    with suppress(httpx.TransportError):
        return httpx.get(url).is_success


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    folder = tmp_path_factory.mktemp("proxies")
    with ExitStack() as stack:
        patch = stack.enter_context(pytest.MonkeyPatch.context())
        node = stack.enter_context(served(folder, patch, *SERVE, connections=1_000))
        patch.setenv("ROPEWALK_API_KEY", node.admin)
        patch.setenv("XDG_CACHE_HOME", str(folder))
        nginx, haproxy = claim_ports(2)
        temporary = "".join(
            f"{each}_temp_path {each};" for each in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        )
        (folder / "nginx.conf").write_text(
            f"daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary} gzip on; "
            f"gzip_types *; {from_guide('upstream', node.port)} "
            f"server {{ listen 127.0.0.1:{nginx}; {from_guide('location', node.port)} }} }}"
        )
        (folder / "haproxy.cfg").write_text(
            "global\n maxconn 100\ndefaults\n mode http\n timeout connect 60s\n timeout client 60s\n"
            f"frontend front\n bind 127.0.0.1:{haproxy}\n stats uri /stats\n compression algo gzip\n"
            f" default_backend seats\n{from_guide('backend', node.port)}"
        )
        for command in (
            ["nginx", "-p", folder, "-e", "stderr", "-c", "nginx.conf"],
            ["haproxy", "-f", "haproxy.cfg"],
        ):
            stack.callback(stack.enter_context(subprocess.Popen(command, cwd=folder)).kill)
        ports = {"direct": node.port, "nginx": f"{nginx}/seats", "haproxy": haproxy}
        node.urls = {name: f"http://127.0.0.1:{port}" for name, port in ports.items()}
        until_sync(lambda: all(is_up(f"{url}/health") for url in node.urls.values()))
        yield node


def test_haproxy_counts_the_node_as_up_although_its_check_has_no_host(node):
    until_sync(lambda: "L7OK" in httpx.get(f"{node.urls['haproxy']}/stats;csv").text)
    with socket.create_connection(("127.0.0.1", node.port), 60) as line, line.makefile("rb") as response:
        line.sendall(f"GET /cluster HTTP/1.0\r\nAuthorization: Bearer {node.admin}\r\n\r\n".encode())
        assert b"foreign_host" in response.read()


@pytest.mark.parametrize("proxy", ["nginx", "haproxy"])
def test_commands_and_live_queries_work_behind_gzip(node, proxy, tmp_path):
    async def watched():
        async with asyncio.timeout(60), app.connect(url):
            async for text in report.watch(proxy, 1):
                if text != "x":
                    return text
                await pad.call(proxy, 2)
        return None

    url = node.urls[proxy]
    assert httpx.post(f"{url}/backup", headers=bearer(node.admin)).headers["content-encoding"] == "gzip"
    assert asyncio.run(watched()) == "xxx"
    run("status", "--url", url)
    run("backup", tmp_path / "backup", "--url", url)
    run("restore", tmp_path / "backup", "--engine", f"sqlite:{tmp_path}/restored")
    assert proxy in run("sql", "select * from Padding", "--url", url)
    run("export", "--format=csv", "--url", url, "--output", tmp_path / "exported")
    assert proxy in next(tmp_path.glob("exported/Padding.*")).read_text()


def test_haproxy_counts_no_bad_request_among_the_calls_of_a_lone_client(node):
    def bad_requests():
        rows = csv.DictReader(httpx.get(f"{node.urls['haproxy']}/stats;csv").text.splitlines())
        return next(int(row["ereq"]) for row in rows if row["svname"] == "FRONTEND")

    before = bad_requests()
    with app.connect(node.urls["haproxy"]):
        assert {report.call_sync("lone", 1) for _ in range(200)} == {"x"}
    assert bad_requests() == before


@pytest.mark.parametrize(("way", "connection"), [("direct", "close"), ("nginx", "close"), ("haproxy", "keep-alive")])
def test_a_refusal_reaches_a_client_that_is_still_sending(node, way, connection):
    def pieces():
        for _ in range(9):
            yield bytes(100_000)
            pause_thread()

    url = httpx.URL(f"{node.urls[way]}/commands/pad")
    for _ in range(10):
        with closing(HTTPConnection(url.host, url.port, timeout=60)) as line:
            line.request(
                "POST", url.path, pieces(), bearer("old") | {"Content-Length": 900_000, "Connection": connection}
            )
            assert line.getresponse().status == 401


def test_openapi_has_the_bounds_that_the_node_enforces(node):
    values = {
        "Idempotency-Key": ['"a \\" b"', "a b", '"', '""', '"a"b"'],
        "Ropewalk-Priority": ["bulk", "critical", "interactive", "high"],
        "Ropewalk-Deadline": ["0", "0.001", "300", "300.1"],
        "Ropewalk-Token": ["tenants/0:1", "tenants/0", ":1"],
    }
    for path in ("/commands/echo", "/queries/report"):
        for each in (each for each in node.paths[path]["post"]["parameters"] if each["in"] == "header"):
            for value in values[each["name"]]:
                schema, headers = each["schema"], bearer(node.admin) | {each["name"]: value}
                if schema["type"] == "number":
                    is_valid = schema["minimum"] <= float(value) <= schema["maximum"]
                else:
                    is_valid = bool(re.search(schema["pattern"], value))
                response = httpx.post(node.urls["direct"] + path, json={"tenant": "1", "size": 1}, headers=headers)
                assert (response.status_code != 400) == is_valid, value


def test_a_reader_that_is_slower_than_the_kernel_s_buffer_drains_gets_its_whole_response():
    class Large(Response):
        def close(self):
            pass

    async def body():
        loop, size, reads = asyncio.get_running_loop(), 0, 0
        async with serving_application(Large(bytes(20_000_000)), port=0, bounds=ConnectionBounds(unread_s=1)) as url:
            with socket.socket() as line:
                line.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
                line.connect(("127.0.0.1", httpx.URL(url).port))
                line.sendall(b"GET / HTTP/1.0\r\n\r\n")
                line.setblocking(False)
                while piece := await loop.sock_recv(line, 8_192):
                    size, reads = size + len(piece), reads + 1
                    if reads < 50:
                        await asyncio.sleep(0.05)
        return size

    assert asyncio.run(asyncio.wait_for(body(), 60)) > 20_000_000
