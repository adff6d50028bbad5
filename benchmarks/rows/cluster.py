"""Payments on three nodes of this machine, each with a NATS server that syncs every write.

All requests go to the node that leads, but for those that show what another node costs. Clients whose node is killed
ask the next one, with the same ids.
"""

import asyncio
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from itertools import count, cycle
from random import Random
from statistics import median
from urllib.parse import urlsplit

import httpx
import numpy as np

from benchmarks.measures import Measure, Result, Setting
from benchmarks.payments.batch_client import ACCOUNTS
from benchmarks.rows.cluster_others import ETCD, POSTGRESQL_BATCH, POSTGRESQL_SINGLE
from benchmarks.rows.http import latencies_of, open_accounts, send_together, send_transfers
from benchmarks.rows.http_batches import measures, send_batches
from ropewalk.cli.launch.local_cluster import LocalCluster, local_cluster_of

CONNECTIONS = 256
_CALLERS = 2

_LEDGER = "payments/0"
_KILLS = 20
_DRAINS = 5
_CLIENTS = 8
_ANSWERS_BETWEEN = 200
_ASKED_IN_TURN = 1_000
_JSON = {"Content-Type": "application/json"}


def run(setting: Setting) -> Result:
    """Measure the cluster at rest, and then drain and kill the node that leads again and again."""
    return asyncio.run(_run(setting))


async def _run(setting: Setting) -> Result:
    async with local_cluster_of(["up", "payments"], setting.folder) as cluster:
        leader = await _settled(cluster)
        others = [url for name, url in zip(cluster.names, cluster.urls, strict=True) if name != leader]
        [url] = {*cluster.urls} - {*others}
        await asyncio.to_thread(open_accounts, url)
        setting.tell("batches")
        batches = await asyncio.to_thread(send_batches, [url], setting, callers=_CALLERS)
        setting.tell("single transfers of the Python client")
        together = await asyncio.to_thread(send_together, url, setting, callers=CONNECTIONS)
        setting.tell("single transfers")
        _, single = await asyncio.to_thread(send_transfers, url, setting, connections=CONNECTIONS)
        for each in others:
            # It answers when it has caught up with the load.
            (await asyncio.to_thread(httpx.get, f"{each}/ledger/accounts/1", timeout=60)).raise_for_status()
        more_ms = await asyncio.to_thread(_more_ms, url, others[0], setting.scale.count(_ASKED_IN_TURN))
        kills, drains = setting.scale.count(_KILLS), setting.scale.count(_DRAINS)
        drained_s = [await _pause_s(cluster, kills + each, setting, drains=True) for each in range(drains)]
        pauses_s = [await _pause_s(cluster, number, setting) for number in range(kills)]
    name = f"three replicas: batches of 8,190 as rows over HTTP, {_CALLERS} callers"
    transfers = f"three replicas: single transfers of {CONNECTIONS} callers, sent together by the Python client"
    rate = median(each.per_second for each in together)
    return Result(
        [
            *measures(name, batches, rate=(150_000, 400_000), p50_ms=(60, 25), yardstick=POSTGRESQL_BATCH),
            Measure(
                transfers,
                "transfers/s",
                rate,
                must=6_000,
                aim=20_000,
                against={POSTGRESQL_SINGLE: rate, ETCD: rate},
                details=latencies_of(together),
            ),
            Measure(
                f"{transfers}, p99",
                "ms",
                median(each.p99_us for each in together) / 1e3,
                more_is_better=False,
                must=80,
            ),
            Measure(
                f"three replicas: single transfers, each in a request of its own, {CONNECTIONS} connections",
                "transfers/s",
                median(each.per_second for each in single),
                details=latencies_of(single),
            ),
            Measure(
                "three replicas: more time through a node that does not lead, p50",
                "ms",
                more_ms,
                more_is_better=False,
                must=1,
                aim=0.3,
            ),
            Measure(
                f"three replicas: longest wait of a client when its leader is drained, median of {len(drained_s)}",
                "s",
                median(drained_s),
                more_is_better=False,
                must=0.1,
                details={"least_s": min(drained_s), "most_s": max(drained_s)},
            ),
            Measure(
                f"three replicas: longest wait of a client when its leader is killed, median of {len(pauses_s)}",
                "s",
                median(pauses_s),
                more_is_better=False,
                must=0.5,
                aim=0.25,
                details={"least_s": min(pauses_s), "most_s": max(pauses_s)},
            ),
        ]
    )


async def _settled(cluster: LocalCluster) -> str:
    """Return who leads the ledger once every node leads its part, after which no lead moves by itself."""
    while not all((await cluster.led_by()).values()):
        await asyncio.sleep(0.5)
    return await _leader(cluster)


async def _leader(cluster: LocalCluster) -> str:
    """Return the name of the node that leads the ledger."""
    while True:
        for name, logs in (await cluster.led_by()).items():
            if _LEDGER in logs:
                return name
        await asyncio.sleep(0.1)


def _transfers(seed: int) -> Iterator[bytes]:
    """Single transfers, with ids of their own."""
    random = Random(seed)
    for number in count((seed + 1) << 40):
        payer = random.randrange(ACCOUNTS)
        payee = (payer + random.randrange(1, ACCOUNTS)) % ACCOUNTS
        yield (
            f'[{{"id":"9{number}","debit_account_id":"{payer + 1}","credit_account_id":"{payee + 1}",'
            f'"amount":"1","ledger":1,"code":1}}]'
        ).encode()


def _more_ms(leading: str, other: str, calls: int) -> float:
    """Ask both nodes in turn; return how much longer the one that does not lead takes."""
    took: dict[str, list[float]] = {leading: [], other: []}
    connections = {url: HTTPConnection(urlsplit(url).netloc) for url in took}
    transfers = _transfers(0)
    for _ in range(calls):
        for url, connection in connections.items():
            body = next(transfers)
            began = time.perf_counter()
            connection.request("POST", "/ledger/transfers", body, _JSON)
            answer = connection.getresponse().read()
            took[url].append(time.perf_counter() - began)
            if b'"created"' not in answer:
                raise AssertionError(answer)
    return float(np.median(took[other]) - np.median(took[leading])) * 1e3


async def _failure_of_transfer(http: httpx.AsyncClient, url: str, body: bytes) -> str | None:
    """Send a transfer; return why it failed, if it did."""
    try:
        answer = await http.post(f"{url}/ledger/transfers", content=body, headers=_JSON)
    except httpx.TransportError as error:
        return repr(error)
    return None if answer.is_success else f"{answer.status_code} {answer.text}"


async def _pause_s(cluster: LocalCluster, number: int, setting: Setting, *, drains: bool = False) -> float:
    """Kill or drain the node that leads while clients ask all nodes; return how long one waited at most."""
    took: list[float] = []
    is_over = False

    async def client(http: httpx.AsyncClient, seed: int) -> None:
        urls = cycle(cluster.urls[seed % 3 :] + cluster.urls[: seed % 3])
        url = next(urls)
        for body in _transfers(seed):
            began = time.perf_counter()
            while failure := await _failure_of_transfer(http, url, body):
                if drains:
                    raise AssertionError(f"A request to {url} failed while a node was drained: {failure}")
                url = next(urls)
                await asyncio.sleep(0.005)
            took.append(time.perf_counter() - began)
            if is_over:
                return

    async def more(answers: int) -> None:
        until = len(took) + answers
        while len(took) < until:
            await asyncio.sleep(0.01)

    async with httpx.AsyncClient(timeout=5.0) as http, asyncio.TaskGroup() as tasks:
        for caller in range(_CLIENTS):
            tasks.create_task(client(http, 1 + number * _CLIENTS + caller))
        await more(_ANSWERS_BETWEEN)
        leader = await _leader(cluster)
        took.clear()
        drain = f"{cluster.urls[0]}/cluster/drain"
        if drains:
            (await http.post(drain, json={"node": leader})).raise_for_status()
            (await http.post(drain, json={"node": leader, "drained": False})).raise_for_status()
        else:
            cluster.kill(leader)
        await more(_ANSWERS_BETWEEN)
        is_over = True
    longest_s = max(took)
    setting.tell(f"{'drain' if drains else 'kill'} {number + 1}: {longest_s:.3f} s")
    await cluster.wait_back()
    await _settled(cluster)
    return longest_s
