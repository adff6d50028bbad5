"""Three nodes on NATS, each of which runs the old or the new release, and a client that retries among them."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress

from benchmarks.harness import commits
from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.support import patient_httpx as httpx
from tests.support.waiting import Wait, pause_up_to

NODES = range(3)
TIMEOUT_S = 240
STOP_S = 90
PAUSED_S = 1.4
RETRYABLE = (429, 503, 504)


class Cluster:
    def __init__(self, folder, old, arguments, partitions, stack):
        self.folder, self.arguments, self.partitions, self.stack = folder, arguments, partitions, stack
        self.installations = {"old": old, "new": commits.CHECKOUT}
        ports = iter(claim_ports(12))
        self.servers = LocalServers(folder, [Ports(next(ports), next(ports), next(ports)) for _ in NODES])
        stack.callback(self.servers.stop_all)
        self.ports = list(ports)
        self.urls = [f"http://127.0.0.1:{port}" for port in self.ports]
        self.processes, self.releases = {}, {}
        self.http = httpx.AsyncClient(trust_env=False)
        self.variables = {"TALLY_PARTITIONS": str(partitions)}
        self.first_releases = {}
        self.retries = Counter()  # By the releases that answered a key first, and again.
        self.lost_replies = 0

    def engine(self, node):
        servers = f"nats://{','.join(self.servers.addresses)}?monitor={self.servers.monitors[0]}"
        return f"{servers}&folder={self.folder}/node-{node}&name=node-{node}"

    def start(self, node, release, *, engine=None):
        arguments = [*self.arguments, "--engine", engine or self.engine(node), "--port", str(self.ports[node])]
        self.processes[node] = self.spawn(f"node-{node}", release, "-m", "ropewalk", *arguments)
        self.releases[node] = release

    def spawn(self, name, release, *arguments):
        """Start a release of Ropewalk on its own Python."""
        tree, python = self.installations[release]
        variables = self.variables | {"PYTHONPATH": str(tree), "PROCESS_NAME": name}
        with (self.folder / f"{name}.log").open("a") as log:
            print(f"Starting the {release} release.", file=log, flush=True)
            process = subprocess.Popen(
                [python, *arguments],
                cwd=self.folder,
                env=os.environ | variables,
                stdout=log,
                stderr=log,
                preexec_fn=end_with_parent(),
            )
        self.stack.callback(process.wait)
        self.stack.callback(process.kill)
        return process

    async def restart(self, node, release, stop_signal=signal.SIGTERM):
        (process := self.processes[node]).send_signal(stop_signal)
        await asyncio.to_thread(process.wait, STOP_S)
        self.start(node, release)

    async def starve(self, node):
        """Pause a node again and again, until cancelled."""
        process = self.processes[node]
        try:
            while True:
                process.send_signal(signal.SIGSTOP)
                await asyncio.sleep(PAUSED_S)
                process.send_signal(signal.SIGCONT)
                await asyncio.sleep(PAUSED_S / 3)
        finally:
            process.send_signal(signal.SIGCONT)

    async def drain(self, node, *options):
        process = self.spawn(
            "drain", "new", "-m", "ropewalk", "drain", f"node-{node}", "--url", self.urls[0], *options
        )
        assert await asyncio.to_thread(process.wait, TIMEOUT_S) == 0

    async def becomes_healthy(self, node, timeout_s=TIMEOUT_S):
        deadline = time.monotonic() + timeout_s
        while self.processes[node].poll() is None and time.monotonic() < deadline:
            with suppress(httpx.TransportError):
                if (await self.http.get(f"{self.urls[node]}/health")).is_success:
                    return True
            await pause_up_to(0.4)
        return False

    async def send(self, node, path, body=None, key=None):
        """Return the JSON of the `response` to a request."""
        return (await self.response(node, path, body, key)).json()

    async def response(self, node, path, body=None, key=None, *, method=None, may_refuse=False):
        """Return the response to a request, which is retried on the next node as a load balancer would."""
        headers = {"Idempotency-Key": key} if key else {}
        method = method or ("GET" if body is None else "POST")
        content = {"content": body} if isinstance(body, bytes) else {"json": body}
        wait = Wait(f"an answer to {path} {body}", limit_s=TIMEOUT_S)
        while True:
            node %= len(NODES)
            release = self.releases[node]
            try:
                response = await self.http.request(method, self.urls[node] + path, headers=headers, **content)
            except httpx.ConnectError:
                pass
            except httpx.TransportError:
                self.lost_replies += 1
            else:
                if response.is_success:
                    break
                if may_refuse and response.status_code not in RETRYABLE:
                    return response
                assert response.status_code in RETRYABLE, f"{release} node {node}: {response.text}"
                self.lost_replies += response.status_code == 504
            node += 1
            await wait.pause(0.05)
        if key in self.first_releases:
            self.retries[self.first_releases[key], release] += 1
        elif key:
            self.first_releases[key] = release
        return response

    async def read(self, node, path, body=None):
        """Return this node's answer to a query. A refusal raises HTTPStatusError."""
        response = await self.http.request("GET" if body is None else "POST", self.urls[node] + path, json=body)
        return response.raise_for_status().json()

    async def read_all(self, node, path):
        """Return the items of all pages of a list."""
        page = await self.read(node, path)
        items = page["items"]
        while page["next"] is not None:
            page = await self.read(node, f"{path}?after={page['next']}")
            items += page["items"]
        return items

    async def verify(self, *, awaits_logs=True):
        """Check that the replicas of all services agree. Under load, reading their logs would take minutes."""
        command = [sys.executable, "-m", "ropewalk", "verify", "--url", self.urls[0]]
        wait = Wait("replicas that can be compared", limit_s=TIMEOUT_S)
        while status := await asyncio.to_thread(subprocess.call, command, timeout=TIMEOUT_S):
            assert status == os.EX_TEMPFAIL
            if not awaits_logs:
                return
            await wait.pause(2)
