"""A local three-node cluster that demonstrations and `prove --nodes` watch and query.

`local_cluster_of` runs the same command as users do (`--nodes 3 --json`), whose output reports each start of a node.

Checked by: tests/systems/payments/demo/test_cluster.py, tests/cli/chaos/test_nodes.py
"""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Final

import httpx

from ropewalk.cli.launch.supervisor import run_once
from ropewalk.core.placement import REPLICAS
from ropewalk.errors import NotAccepted
from ropewalk.host.tasks import background_tasks
from ropewalk.http.clients.httpx_clients import async_http_client

_ANSWER_S: Final = 10.0
_LOOK_S: Final = 0.3
_BACK_S: Final = 120.0


class LocalCluster:
    """A handle on local nodes and their NATS servers. `pids` maps names to process ids, 0 if down."""

    def __init__(self, started: dict[str, Any], http: httpx.AsyncClient) -> None:
        self.servers: Sequence[str] = started["servers"]
        self.names = [node["name"] for node in started["nodes"]]
        self.urls = [node["url"] for node in started["nodes"]]
        self.pids = {node["name"]: node["pid"] for node in started["nodes"]}
        self._http = http

    def kill(self, name: str) -> int:
        """Kill a node with `kill -9`, and return its process id. The node is restarted automatically."""
        process, self.pids[name] = self.pids[name], 0
        if process:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        return int(process)

    async def view(self) -> Any:
        """Return the cluster's members and placement, as one node reports them."""
        return await self._ask("/cluster")

    async def drain(self, name: str, *, empty: bool) -> None:
        """Make a node begin to give up its replicas, or to take its share again."""
        await self._ask("/cluster/drain", {"node": name, "drained": empty, "empty": empty})

    async def set_fast_failover(self, region: str) -> None:
        """Make a region the home of all services, with fast failover."""
        await self._ask("/cluster/home", {"region": region, "fast_failover": True})

    async def wait_fast_failover(self) -> None:
        """Wait until the home leads its partitions, and two other regions lead their streams."""

        async def is_ready() -> bool | None:
            return {*(await self.view())["fast_failover"].values()} == {True} or None

        await soon(is_ready)

    async def led_by(self) -> dict[str, list[str]]:
        """Map each node's name to the partitions that it leads."""
        members = (await self.view())["members"]
        return {member["name"]: [each["log"] for each in member["partitions"] if each["leads"]] for member in members}

    async def leader_of(self, log: str, *, but: str = "") -> str:
        """Wait until a node other than `but` leads a partition, and return its name."""

        async def leading() -> str | None:
            led = await self.led_by()
            return next((name for name, logs in led.items() if log in logs and name != but), None)

        return await soon(leading)

    async def are_equal(self, *, reads_logs: bool = True) -> bool:
        """Wait until every node is back, and return whether all replicas are equal.

        Nodes also scan their logs for damage, which takes minutes for long logs. With `reads_logs`, this waits for
        the scan too.
        """

        async def compared() -> bool | None:
            # The digests of large states take long, and each abandoned request would go on computing its own.
            partitions = (await self._ask("/cluster/replicas", timeout_s=_BACK_S))["partitions"]
            replicas = min(REPLICAS, len(self.names))
            if any(len(each["digests"]) < replicas or (reads_logs and each["unread"]) for each in partitions):
                return None
            return all(len({*each["digests"].values()}) == 1 and not each["damaged"] for each in partitions)

        return await soon(compared)

    async def wait_back(self) -> None:
        """Wait until every node is running and has rejoined the cluster."""

        async def are_back() -> bool | None:
            return (all(self.pids.values()) and len(await self.led_by()) == len(self.names)) or None

        await soon(are_back)

    async def _ask(self, path: str, body: object = None, *, timeout_s: float = _ANSWER_S) -> Any:
        """GET a path from each node in turn, or POST `body`, and return the first successful JSON response."""
        method = "GET" if body is None else "POST"

        async def answer() -> Any:
            for url in self.urls:
                with suppress(httpx.TransportError):
                    answer = await self._http.request(method, f"{url}{path}", json=body, timeout=timeout_s)
                    if answer.is_success:
                        return answer.json()
            return None

        return await soon(answer)

    async def listen(self, lines: asyncio.StreamReader) -> None:
        """Read the cluster command's output, and record the process id of each restarted node."""
        while line := await lines.readline():
            told = json.loads(line)
            if told["event"] == "node":
                self.pids[told["name"]] = told["pid"]


async def soon[T](find: Callable[[], Awaitable[T | None]]) -> T:
    """Poll `find` and return its first result other than None. Raises NotAccepted after two minutes."""
    try:
        async with asyncio.timeout(_BACK_S):
            while (found := await find()) is None:
                await asyncio.sleep(_LOOK_S)
            return found
    except TimeoutError:
        raise NotAccepted(f"The cluster did not recover within {_BACK_S:.0f} s of a kill.") from None


@asynccontextmanager
async def local_cluster_of(words: Sequence[str], folder: Path, *, port: int = 0) -> AsyncIterator[LocalCluster]:
    """Run `ropewalk WORDS --nodes 3` until the block ends."""
    words = [*words, "--nodes", "3", "--folder", str(folder / "cluster"), "--port", str(port)]
    async with (
        run_once("the cluster", words, folder / "cluster.log") as (started, process),
        async_http_client(timeout=_ANSWER_S) as http,
    ):
        cluster = LocalCluster(started, http)
        async with background_tasks(cluster.listen(process.stdout or asyncio.StreamReader())):
            yield cluster
