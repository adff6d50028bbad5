"""`ropewalk serve --optimistic` on real workers: each acknowledged command takes effect once, whatever happens."""

import asyncio
import os
import re
import signal
import ssl
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from random import Random
from threading import Event

import httpx
import pytest

from ropewalk.access import create_access_folders
from tests.app.node.optimistic import bank
from tests.cli.running import ropewalk, running
from tests.soak import nodes
from tests.support.local_key import AS_OPERATOR
from tests.support.waiting import Wait

ACCOUNTS = 600
APP = "tests.app.node.optimistic.bank:app"
KEYS = count()


def serving(folder, *words, **settings):
    options = "--engine", f"sqlite:{folder / 'data'}", "--optimistic", "--with", f"{bank.__name__}:with_small_store"
    return running("serve", APP, *options, *words, **settings)


def new_client(service, **settings):
    """Each request has a connection of its own, and so reaches any worker."""
    limits = httpx.Limits(max_keepalive_connections=0)
    return httpx.Client(base_url=service.url, limits=limits, timeout=120, **settings)


def settled(client, method, path, **request):
    wait, headers = Wait(path), {"Idempotency-Key": f"{next(KEYS)}"} if path.startswith("/commands") else AS_OPERATOR
    while True:
        try:
            if (response := client.request(method, path, headers=headers, **request)).status_code not in (503, 504):
                return response
        except httpx.TransportError:
            pass
        wait.pause_sync()


def valid_attempts(client):
    return nodes.valid_attempts(settled(client, "GET", "/metrics").text)


def wait_for_attempts(client, number=20):
    wait, before = Wait("valid attempts"), valid_attempts(client)
    while (valid_attempts(client) - before).total() < number:
        wait.pause_sync()


@contextmanager
def transfers(client, cents):
    """Send transfers until the block ends, and book them in `cents`. Then compare that with the app's accounts."""
    has_ended = Event()

    def send(random):
        changes = Counter()
        while not has_ended.is_set():
            account, other = random.sample(range(ACCOUNTS), 2)
            body = {"account": account, "other": other, "cents": random.randint(1, 80)}
            response = settled(client, "POST", "/commands/transfer", json=body)
            assert response.status_code in (200, 409), response.text
            if response.status_code == 200:
                changes.update({account: -body["cents"], other: body["cents"]})
        return changes

    with ThreadPoolExecutor() as pool:
        senders = [pool.submit(send, Random(next(KEYS))) for _ in range(4)]
        try:
            yield
        finally:
            has_ended.set()
    for sender in senders:
        cents.update(sender.result())
    stored = settled(client, "POST", "/queries/books", json={}).json()["answer"][0]
    assert stored == {str(number): 100 + cents[number] for number in range(ACCOUNTS)}
    assert min(stored.values()) >= 0


def open_accounts(client):
    settled(client, "POST", "/commands/open_accounts", json={"first": 0, "count": ACCOUNTS}).raise_for_status()


def test_attempts_go_on_through_compactions_kills_and_a_migration_and_end_with_a_split(tmp_path: Path):
    cents = Counter()
    with serving(tmp_path, "--workers", "4") as service, new_client(service) as client:
        open_accounts(client)
        with transfers(client, cents):
            wait_for_attempts(client, 150)
            assert len([*tmp_path.rglob("app*.blob")]) > 3
            for number in 1, 0:
                os.kill(nodes.workers_of(service.process)[number], signal.SIGKILL)
                wait_for_attempts(client, 50)
        assert service.stop() == 0
    with (
        serving(tmp_path, "--workers", "2", environment={"BANK_RELEASE": "2"}) as service,
        new_client(service) as client,
    ):
        with transfers(client, cents):
            wait_for_attempts(client)
            assert ropewalk("split", "--url", service.url, "--partitions", "2").returncode == 0
        before = valid_attempts(client)
        for account in range(10):
            body = {"account": account, "other": 0, "cents": 1}
            assert settled(client, "POST", "/commands/note", json=body).json()["reply"] == 0
        assert valid_attempts(client) == before
        assert service.stop() == 0


def test_an_attempt_has_its_verified_caller(tmp_path: Path):
    paths = create_access_folders(tmp_path / "access", ["127.0.0.1"])
    headers = {"Authorization": f"Bearer {Path(paths.admin_key).read_text().strip()}"}
    tls = ssl.create_default_context(cafile=tmp_path / "access" / "ca.pem")
    with (
        serving(tmp_path, "--workers", "2", "--access", str(paths.node)) as service,
        new_client(service, headers=headers, verify=tls) as admin,
        new_client(service, verify=tls) as stranger,
    ):
        wait = Wait("valid attempts")
        while not valid_attempts(admin).total():
            # A call that is sampled for a trace runs on the leader, so these follow each other closely.
            with httpx.Client(base_url=service.url, timeout=120, headers=headers, verify=tls) as client:
                replies = {settled(client, "POST", "/commands/whoami", json={}).json()["reply"] for _ in range(50)}
            assert replies == {"key:admin"}
            wait.pause_sync()
        assert settled(stranger, "POST", "/commands/whoami", json={}).status_code == 401
        assert service.stop() == 0


def test_a_router_spreads_one_connections_calls_over_the_workers(tmp_path: Path):
    with (
        serving(tmp_path, "--workers", "3", "--routers", "1") as service,
        httpx.Client(base_url=service.url, timeout=120) as client,
    ):
        open_accounts(client)
        with transfers(client, Counter()):
            wait = Wait("attempts in both other workers")
            while len(+valid_attempts(client)) < 2:
                wait.pause_sync()
        assert service.stop() == 0


def test_a_connected_client_spreads_its_calls_over_the_workers_that_do_not_lead(tmp_path: Path):
    async def send_some():
        await asyncio.gather(*[bank.total.call(account, 0, 0) for account in range(200)])

    with serving(tmp_path, "--workers", "4") as service, new_client(service) as client, bank.app.connect(service.url):
        wait = Wait("an even share of attempts in each worker")
        while True:
            before = valid_attempts(client)
            asyncio.run(send_some())
            counts = valid_attempts(client) - before
            if min(counts[worker] for worker in "123") >= 30:
                break
            wait.pause_sync()
        assert not counts["0"]
        # The share includes the calls that came before the workers had their copies.
        wait = Wait("the console's share of valid attempts to pass a half")
        while True:
            page = settled(client, "GET", "/console/services/bank").text
            attempts = page.partition("Commands outside the leader")[2]
            [valid_share] = re.findall(r"total</t[dh]>.*?(\d+)%", attempts, re.DOTALL)
            if int(valid_share) > 50:
                break
            asyncio.run(send_some())
            wait.pause_sync()
        assert "came while their worker had no copy" in page


@pytest.mark.parametrize(
    ("words", "cause"),
    [(["--workers", "4", "--partitions", "2"], "it has several partitions"), ([], "the node has one worker")],
)
def test_without_an_effect_the_option_warns_and_the_node_serves_as_usual(words, cause, tmp_path: Path, capfd):
    with serving(tmp_path, *words) as service, new_client(service) as client:
        open_accounts(client)
        assert not valid_attempts(client)
        assert service.stop() == 0
    assert f"--optimistic has no effect on bank, because {cause}." in capfd.readouterr().err
