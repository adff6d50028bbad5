"""Edge nodes and the proxy as real processes: joined by a URL, killed under load, and stopped in order."""

import itertools
import os
import signal
import threading
from pathlib import Path

from tests.cli.running import Running, ropewalk, running
from tests.cli.test_nodes import three_nodes
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, until_sync

BOOKS = "tests.replication.caches.served:service"


def edges(at: Running) -> list[str]:
    return [edge["url"] for edge in httpx.get(f"{at.url}/edges").json()["edges"]]


def wait_for_edges(at: Running, *expected: Running) -> None:
    until_sync(lambda: edges(at) == sorted(each.url for each in expected))


def test_no_request_with_a_key_is_lost_or_done_twice_when_an_edge_is_killed_and_another_stopped() -> None:
    with (
        running("serve", BOOKS) as service,
        running("edge", service.url) as killed,
        running("edge", killed.url) as stopped,
        running("edge", service.url) as stays,
        running("proxy", stopped.url) as proxy,
    ):
        wait_for_edges(service, killed, stopped, stays)
        answers: list[int] = []
        harmed = threading.Event()

        def buy(caller: int) -> None:
            with httpx.Client(base_url=proxy.url, timeout=60.0) as http:
                for number in itertools.count():
                    headers = {"Idempotency-Key": f'"{caller}-{number}"'}
                    answers.append(http.post("/books/emma", json={"price": 1}, headers=headers).status_code)
                    answers.append(http.get("/books/emma").status_code)
                    if harmed.is_set():
                        return

        callers = [threading.Thread(target=buy, args=(number,)) for number in range(8)]
        for caller in callers:
            caller.start()
        while len(answers) < 100:
            callers[0].join(0.01)
        killed.process.kill()
        assert stopped.stop() == 0
        wait_for_edges(service, stays)
        harmed.set()
        for caller in callers:
            caller.join()
        assert set(answers) == {200}
        sold = httpx.get(f"{service.url}/events/0", params={"after": 0, "limit": 0}).json()["last"]
        assert sold == len(answers) // 2
        assert stays.stop() == proxy.stop() == 0


def test_edges_of_a_cluster_go_on_when_the_node_that_they_joined_is_killed(tmp_path: Path) -> None:
    with three_nodes(tmp_path / "cluster", BOOKS) as started:
        urls = [node["url"] for node in started["nodes"]]
        with running("edge", urls[0]) as one, running("edge", urls[2]) as other, httpx.Client(timeout=60.0) as http:
            wait_for_edges(one, one, other)
            wait_for_edges(other, one, other)
            for price in range(1, 6):
                key = {"Idempotency-Key": f'"{price}"'}
                wait = Wait()
                while http.post(f"{one.url}/books/emma", json={"price": price}, headers=key).status_code != 200:
                    wait.pause_sync()
                for edge in (one, other):
                    wait = Wait()
                    while http.get(f"{edge.url}/books/emma").json().get("price") != price:
                        wait.pause_sync()
                if price == 3:
                    os.kill(started["nodes"][0]["pid"], signal.SIGKILL)


def test_a_shop_has_edge_nodes_with_the_same_command() -> None:
    with (
        running("up", "commerce", "--engine", "memory:") as shop,
        running("up", "commerce", "--join", shop.url) as edge,
    ):
        wait_for_edges(shop, edge)
        assert httpx.get(f"{edge.url}/shop").json() == httpx.get(f"{shop.url}/shop").json()
        assert edge.stop() == 0
        wait_for_edges(shop)


def test_a_cache_that_can_not_be_is_refused_with_what_to_use() -> None:
    refused = ropewalk("edge", "http://127.0.0.1:1", "--cache", "x:", "--port", "0")
    assert (refused.returncode, "Use redis://HOST:PORT" in refused.stderr) == (1, True), refused.stderr
