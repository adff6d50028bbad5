"""`serve --routers` and `ropewalk route`: calls reach their leaders, also after a split and after kills."""

import os
import re
import signal
from contextlib import suppress

from tests.cli.running import ropewalk, running
from tests.cli.test_workers import KEYS, _wait_ended, _workers
from tests.support import patient_httpx as httpx
from tests.support.waiting import until_sync

SERVE = "serve", "tests.app.node.router.routed:app", "--workers", "2", "--partitions", "2"


def _forwards_nothing(http) -> bool:
    def forwarded():
        return re.findall(r"(?m)^ropewalk_\w*forwarded_commands.*", http.get("/metrics").text)

    before = forwarded()
    assert before
    is_ok = all(http.post("/commands/add", json={"id": key, "amount": 0}).is_success for key in KEYS)
    return is_ok and forwarded() == before


def _add_once(http, key):
    with suppress(httpx.TransportError):
        return http.post("/commands/add", json={"id": key}, headers={"Idempotency-Key": key}).json().get("reply")


def test_a_node_s_router_follows_a_split_and_survives_kills(tmp_path):
    with (
        running(*SERVE, "--engine", f"sqlite:{tmp_path}", "--routers", "1") as node,
        httpx.Client(base_url=node.url) as http,
    ):
        assert {_add_once(http, key) for key in KEYS} == {1}
        assert ropewalk("split", "--url", node.url, "--partitions", "3").returncode == 0
        until_sync(_forwards_nothing, http)
        worker, _, router = _workers(node)
        for pid in worker, router:
            os.kill(pid, signal.SIGKILL)
            _wait_ended([pid])
            assert {until_sync(_add_once, http, key, every_s=0.1) for key in KEYS} == {1}
            until_sync(_forwards_nothing, http)
        assert http.get("/console", follow_redirects=True).status_code == 200
        assert node.stop() == 0


def test_route_finds_each_worker_behind_a_node_s_port(tmp_path):
    with running(*SERVE, "--engine", f"sqlite:{tmp_path}") as node, running("route", node.url) as router:
        with httpx.Client(base_url=node.url) as direct, httpx.Client(base_url=router.url) as http:
            assert not _forwards_nothing(direct)
            until_sync(_forwards_nothing, http)
        assert router.stop() == 0
