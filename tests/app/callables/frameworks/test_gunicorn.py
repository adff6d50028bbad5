"""Calls from gunicorn's workers, to a node and to an embedded app."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor

import pytest

from ropewalk.host.ports import claim_ports
from tests.app.callables.frameworks.conftest import EXAMPLE
from tests.cli.running import ropewalk, running
from tests.support.waiting import until_sync

WSGI = "tests.app.callables.frameworks.counter:wsgi()"


def visits(client):
    with ThreadPoolExecutor(8) as threads:
        return sorted(threads.map(lambda _: client.get("/").json()["visit"], range(16)))


def test_each_kind_of_worker_calls_a_node_and_then_uses_django(project):
    environment = project.environment | {"DJANGO_SETTINGS_MODULE": "shop.settings"}
    words = "serve", "tests.app.callables.frameworks.counter:app", "--engine", "memory:"
    with running(*words, environment=environment, folder=EXAMPLE) as node:
        # The example's test has sync workers, and gevent without --preload.
        for at, options in enumerate(["-w2 --threads=4 --preload", "-w2 -kgevent --preload"]):
            with project.gunicorn(WSGI, *options.split(), NODE=node.url.replace("127.0.0.1", "localhost")) as client:
                assert visits(client) == [*range(16 * at, 16 * at + 16)]


@pytest.mark.parametrize("kind", ["-ksync", "-kgevent"])
def test_embedded_workers_share_an_app_and_its_port_follows_the_leader(project, tmp_path, kind):
    [port] = claim_ports(1)
    with project.gunicorn(WSGI, "-w2", kind, ENGINE=f"sqlite:{tmp_path}/data", OPERATOR_PORT=str(port)) as client:
        assert visits(client) == [*range(16)]
        os.kill(client.get("/").json()["leader"], signal.SIGKILL)
        assert client.get("/").json()["visit"] == 17
        words = "sql", "--csv", "select count(*) n from Visit", "--url", f"http://127.0.0.1:{port}"
        assert until_sync(lambda: ropewalk(*words).stdout).split() == ["n", "18"]
        assert "event: time" in client.get("/ops/console/live?of=/console").text
        assert ropewalk(*words[:-1], f"{client.base_url}/ops").stdout.split() == ["n", "18"]
        project.master.terminate()
        assert project.master.wait(60) == 0


def test_an_app_opens_if_gevent_patches_after_the_import_as_with_preload(project, tmp_path):
    script = f"""
import ropewalk.app.embedding.workers, gevent.monkey
from tests.app.callables.frameworks.counter import app, visit
gevent.monkey.patch_all()
with app.open("sqlite:{tmp_path}/data", partitions=2):
    print([visit.call_sync() for _ in range(3)])
"""
    assert "[0, 1, 2]" in project.python("-c", script)


def test_an_app_that_was_opened_before_the_fork_says_what_to_do(project):
    with project.gunicorn(WSGI, "--preload", ENGINE="memory:", OPERATOR_PORT=str(*claim_ports(1))) as client:
        assert "without --preload" in client.get("/").json()["error"]


def test_two_loops_under_gevent_may_switch_inside_their_tasks(project):
    script = """
import gevent.monkey
gevent.monkey.patch_all()
import asyncio, contextlib, threading
from ropewalk.host.background_loop import BackgroundLoop
barrier = threading.Barrier(2)
async def meet(_):
    task = asyncio.current_task()
    barrier.wait()
    return asyncio.current_task() is task
loops = [BackgroundLoop(contextlib.nullcontext, name=each) for each in "ab"]
print([each.result() for each in [loop.submit(meet) for loop in loops]], asyncio._get_running_loop())
"""
    assert project.python("-c", script) == "[True, True] None\n"
