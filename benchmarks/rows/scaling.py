"""A keyed service with 36 partitions on 3 and on 9 nodes, with the same data, load and three NATS servers.

A node's memory for state is its resident size above what it had before the data was loaded. Its disk is its folder
after a clean stop, which writes a snapshot of each replica. Writes are single commands with ids, at a fixed rate,
spread evenly over the nodes. Their processor time includes everything else that the nodes do meanwhile.
"""

import asyncio
import signal
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from statistics import fmean
from typing import NamedTuple

import httpx
import msgspec

from benchmarks.measures import Measure, Result, Setting
from benchmarks.servers.processes import processor_s
from benchmarks.servers.serving import ROOT, Served, served
from benchmarks.services.customers import partitioned
from benchmarks.services.paced_callers import PacedCallers, customer
from ropewalk.cli.launch.launcher import node_engine, node_name
from ropewalk.core.partitioning import partition_of
from ropewalk.host.system import free_ports
from ropewalk.host.tasks import background_tasks
from ropewalk.runtime.cluster import Member
from ropewalk.runtime.cluster.balancer import BALANCE_S
from ropewalk.storage.nats.local_servers import LocalServers, Ports

_CUSTOMERS = 360_000
_LOADED_AT_ONCE = 2_000
_WRITES_PER_SECOND = 200
_REPLICAS = 3


class _Costs(NamedTuple):
    """The largest node's megabytes, and the processor time of all nodes and of all NATS servers."""

    memory_mb: float
    disk_mb: float
    write_us: float
    nats_write_us: float
    idle_cores: float
    nats_idle_cores: float
    writes_per_second: float


def run(setting: Setting) -> Result:
    """Compare memory, disk and processor time on 9 nodes with those on 3."""
    three, nine = (asyncio.run(_costs(setting, nodes)) for nodes in (3, 9))

    def against_three(what: str, field: str, *, must: float, aim: float, unit: str) -> Measure:
        few, many = getattr(three, field), getattr(nine, field)
        value, details = many / few * (100 if unit == "%" else 1), {f"3_nodes_{field}": few, f"9_nodes_{field}": many}
        return Measure(f"36 partitions, 9 nodes against 3: {what}", unit, value, False, must, aim, details=details)

    def per_write(nodes: int, costs: _Costs) -> Measure:
        name = f"36 partitions on {nodes} nodes: their processor time for one write, at {_WRITES_PER_SECOND} a second"
        details = {each: getattr(costs, each) for each in _Costs._fields[3:]}
        return Measure(name, "µs", costs.write_us, more_is_better=False, details=details)

    return Result(
        [
            against_three("memory for state on the largest node", "memory_mb", must=45, aim=36, unit="%"),
            against_three("disk for state on the largest node", "disk_mb", must=45, aim=36, unit="%"),
            against_three("processor time of all nodes for one write", "write_us", must=1.4, aim=1.1, unit="times"),
            per_write(3, three),
            per_write(9, nine),
        ]
    )


def run_resizing(setting: Setting) -> Result:
    """Count the calls that fail while 3 nodes become 6 and then 3, and measure the memory that nodes give back."""
    return asyncio.run(_resize(setting))


def run_idle(setting: Setting) -> Result:
    """Measure the processor time of 3 nodes and their NATS servers while no request arrives."""

    async def measure() -> list[tuple[float, float]]:
        async with running_cluster(setting, 3) as cluster:
            setting.tell("idle")
            return [await cluster.processor_s_in(setting.scale.seconds) for _ in range(setting.scale.rounds)]

    nodes, nats = (fmean(used_s) / setting.scale.seconds for used_s in zip(*asyncio.run(measure()), strict=True))
    name = "36 partitions on 3 idle nodes: processor time, with NATS"
    return Result([Measure(name, "cores", nodes + nats, False, details={"node_cores": nodes, "nats_cores": nats})])


async def _costs(setting: Setting, count: int) -> _Costs:
    async with running_cluster(setting, count) as cluster:
        callers = await cluster.load()
        seconds = setting.scale.rounds * setting.scale.seconds
        setting.tell(f"{count} nodes: idle")
        idle_s, nats_idle_s = await cluster.processor_s_in(seconds)
        setting.tell(f"{count} nodes: writes")
        async with background_tasks(callers.run()):
            await asyncio.sleep(setting.scale.seconds)
            before = callers.answered
            busy_s, nats_busy_s = await cluster.processor_s_in(2 * seconds)
            writes = callers.answered - before
        if callers.failures:
            raise AssertionError(f"{len(callers.failures)} calls failed: {callers.failures[0]}")
        memory_mb = cluster.largest_state_mb()
        await cluster.stop(range(count))
        disk_mb = max(_folder_mb(cluster.folder / node_name(number)) for number in range(count))
    return _Costs(
        memory_mb,
        disk_mb,
        busy_s / writes * 1e6,
        nats_busy_s / writes * 1e6,
        idle_s / seconds,
        nats_idle_s / seconds,
        writes / (2 * seconds),
    )


async def _resize(setting: Setting) -> Result:
    now_s = asyncio.get_running_loop().time
    async with running_cluster(setting, 3) as cluster:
        callers = await cluster.load()
        async with background_tasks(callers.run()):
            await asyncio.sleep(setting.scale.seconds)
            before_mb, began_s = cluster.largest_state_mb(), now_s()
            setting.tell("3 nodes become 6")
            await cluster.start(range(3, 6))
            callers.ports = cluster.ports
            await cluster.settled()
            grown_s = now_s()
            # A node frees dropped replicas within about 22 seconds.
            await asyncio.sleep(8 * setting.scale.seconds)
            after_mb, shrinking_s = cluster.largest_state_mb(), now_s()
            setting.tell("6 nodes become 3")
            # The first nodes leave, so every replica that is left has moved.
            for number in range(3):
                await cluster.post("/cluster/drain", {"node": node_name(number), "empty": True})
            await cluster.settled()
            shrunk_s = now_s()
            # As a load balancer does, the callers leave a node before it stops.
            callers.ports = cluster.ports[3:]
            await asyncio.sleep(1)
            await cluster.stop(range(3))
            await asyncio.sleep(setting.scale.seconds)
    details = {
        "calls": callers.answered + len(callers.failures),
        "longest_call_s": callers.longest_s,
        "growing_s": grown_s - began_s,
        "shrinking_s": shrunk_s - shrinking_s,
    }
    return Result(
        [
            Measure(
                "36 partitions: calls that fail while 3 nodes become 6 and then 3",
                "calls",
                len(callers.failures),
                more_is_better=False,
                must=0,
                details=details,
                note=" ".join(callers.failures[:1]),
            ),
            Measure(
                "36 partitions: memory for state that a node keeps after 3 nodes become 6",
                "%",
                100 * after_mb / before_mb,
                more_is_better=False,
                details={"before_mb": before_mb, "after_mb": after_mb},
            ),
        ]
    )


class Cluster:
    """Node processes on running NATS servers, by number."""

    def __init__(
        self,
        setting: Setting,
        folder: Path,
        servers: LocalServers,
        http: httpx.AsyncClient,
        stack: AsyncExitStack,
        *,
        arguments: Sequence[object],
        service: str,
        tree: Path,
        env: Mapping[str, str],
        engine_url: str | None,
        access: Path | None,
    ) -> None:
        self._env, self._engine_url, self._access = env, engine_url, access
        self.folder, self._arguments, self._service, self._tree = folder, arguments, service, tree
        self._setting, self._servers, self._http, self._stack = setting, servers, http, stack
        self._nodes: dict[int, Served] = {}
        self._empty_mb: dict[int, float] = {}

    @property
    def nodes(self) -> list[Served]:
        return [*self._nodes.values()]

    @property
    def pids(self) -> list[int]:
        """The processes of the nodes and of the NATS servers."""
        return [*(each.process.pid for each in self.nodes), *self._servers.pids]

    @property
    def ports(self) -> list[int]:
        return [int(each.url.rpartition(":")[2]) for each in self._nodes.values()]

    async def start(self, numbers: Sequence[int]) -> None:
        """Start nodes, all at once. One that was killed gets its port again."""
        ports = dict(zip(self._nodes, self.ports, strict=True))

        def start(number: int) -> Served:
            folder = self.folder / node_name(number)
            if self._engine_url is None:
                engine = node_engine(self._servers, number, folder)
            else:
                engine = f"{self._engine_url}&folder={folder}&name={node_name(number)}"
            command = ["ropewalk", "serve", *self._arguments, "--engine", engine]
            port = ports.get(number, 0)
            return self._stack.enter_context(
                served(command, cwd=self._tree, env=self._env, poll_s=0.5, port=port, access=self._access)
            )

        started = await asyncio.gather(*(asyncio.to_thread(start, number) for number in numbers))
        self._nodes.update(zip(numbers, started, strict=True))

    async def stop(self, numbers: Sequence[int]) -> None:
        stopping = [self._nodes.pop(number).process for number in numbers]
        for process in stopping:
            process.send_signal(signal.SIGTERM)
        for process in stopping:
            await asyncio.to_thread(process.wait)

    def kill(self) -> None:
        for node in self._nodes.values():
            node.process.kill()

    async def post(self, path: str, body: object) -> None:
        (await self._http.post(self._url + path, json=body)).raise_for_status()

    async def settled(self) -> Sequence[Member]:
        """Wait until no replica has to move, and return the nodes."""
        while True:
            view = await asyncio.to_thread(self._nodes[max(self._nodes)].get, "/cluster")
            members = msgspec.convert(view["members"], list[Member])
            replicas = Counter(log for member in members for log in _logs_of(member, self._service))
            is_moving = any(
                member.adding or member.emptied == bool(_logs_of(member, self._service)) or member.dropping
                for member in members
            )
            if len(members) == len(self._nodes) and min(replicas.values(), default=0) >= _REPLICAS and not is_moving:
                return members
            await asyncio.sleep(1)

    async def balanced(self) -> None:
        """Wait until no replica has to move, and a round of balancing has moved no leader."""
        before = None
        while (leading := [member.leading for member in await self.settled()]) != before:
            before = leading
            await asyncio.sleep(BALANCE_S + 1)

    async def load(self) -> PacedCallers:
        """Note each node's memory, create the customers through all nodes, and return callers for them."""
        self._setting.tell(f"{len(self._nodes)} nodes: loading")
        self._empty_mb = {number: _resident_mb(node) for number, node in self._nodes.items()}
        count, nodes = self._setting.scale.count(_CUSTOMERS), [*self._nodes.values()]
        # Sorted by partition, so that a request is one record and not 36.
        keys = sorted(map(customer, range(count)), key=lambda key: partition_of(key, partitioned.partitions))
        for turn, start in enumerate(range(0, count, _LOADED_AT_ONCE)):
            commands = [{"type": "Add", "customer": key} for key in keys[start : start + _LOADED_AT_ONCE]]
            (await self._http.post(f"{nodes[turn % len(nodes)].url}/commands", json=commands)).raise_for_status()
        return PacedCallers(self.ports, customers=count, per_second=_WRITES_PER_SECOND)

    def largest_state_mb(self) -> float:
        """Return the most that a node has grown since before the data was loaded."""
        return max(_resident_mb(self._nodes[number]) - empty_mb for number, empty_mb in self._empty_mb.items())

    async def processor_s_in(self, seconds: float) -> tuple[float, float]:
        """Wait, and return the processor time that the nodes and the NATS servers have used meanwhile."""
        groups = [each.process.pid for each in self._nodes.values()], self._servers.pids
        before = [sum(map(processor_s, pids)) for pids in groups]
        await asyncio.sleep(seconds)
        return sum(map(processor_s, groups[0])) - before[0], sum(map(processor_s, groups[1])) - before[1]

    @property
    def _url(self) -> str:
        return self._nodes[max(self._nodes)].url


@asynccontextmanager
async def running_cluster(
    setting: Setting,
    count: int,
    target: str = "benchmarks.services.customers:partitioned",
    service: str = partitioned.name,
    options: Sequence[object] = (),
    *,
    tree: Path = ROOT,
    env: Mapping[str, str] = {},
    engine_url: str | None = None,
    has_access: bool = False,
) -> AsyncIterator[Cluster]:
    """Run empty nodes, each with its share of the replicas and of the leaders, on NATS or at `engine_url`."""
    folder, free = setting.folder / f"{count}-nodes", iter(free_ports(3 * _REPLICAS))
    async with AsyncExitStack() as stack:
        servers = LocalServers(folder, [Ports(next(free), next(free), next(free)) for _ in range(_REPLICAS)])
        stack.callback(servers.stop_all)
        if engine_url is None:
            await servers.start_all()
        http = await stack.enter_async_context(httpx.AsyncClient(timeout=60))
        cluster = Cluster(
            setting,
            folder,
            servers,
            http,
            stack,
            arguments=[target, *options],
            service=service,
            tree=tree,
            env=env,
            engine_url=engine_url,
            access=setting.folder / "access" if has_access else None,
        )
        setting.tell(f"{count} nodes: starting")
        try:
            for numbers in range(1), range(1, _REPLICAS), range(_REPLICAS, count):
                await cluster.start(numbers)
            await cluster.balanced()
            yield cluster
        finally:
            cluster.kill()


def _logs_of(member: Member, service: str) -> list[str]:
    return [each.log for each in member.partitions if each.log.startswith(f"{service}/")]


def _resident_mb(node: Served) -> float:
    return int(Path(f"/proc/{node.process.pid}/status").read_text().partition("VmRSS:")[2].split()[0]) / 1_000


def _folder_mb(folder: Path) -> float:
    return sum(each.stat().st_size for each in folder.rglob("*") if each.is_file()) / 1e6
