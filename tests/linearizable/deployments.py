"""Workers on SQLite and nodes on NATS, and the faults of each. Their output goes to one log."""

import asyncio
import os
import signal
import subprocess
from math import inf

from benchmarks.harness import commits
from ropewalk.cli.launch.launcher import node_engine
from ropewalk.host.ports import claim_ports
from ropewalk.http.clients.transport import HttpRequest, service_at
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from ropewalk.testing.cluster import clock_skew
from tests.cli.running import ROOT
from tests.linearizable.callers import IDS, MANY_IDS, patiently, respond, send
from tests.soak.nodes import kill, valid_attempts, workers_of
from tests.support.preloaded import Forked
from tests.support.waiting import Wait, until

PARTITIONS = 3
SERVE = "serve", "tests.linearizable.counters:app", "--partitions", str(PARTITIONS)


class Server:
    """A command that listens on the same port after each restart."""

    def __init__(self, folder, stack, *words):
        [port] = claim_ports(1)
        self.url, self.words, self.log = f"http://127.0.0.1:{port}", [*words, "--port", str(port)], folder / "log"
        self.start()
        stack.callback(self.kill)

    def start(self):
        with self.log.open("ab") as log:
            self.process = Forked(self.words, ROOT, [0, log.fileno(), log.fileno()])

    async def wait_healthy(self):
        async with service_at(self.url) as target:
            await patiently(send, target, HttpRequest("GET", "/health"))

    def kill(self):
        # Or it would restart its workers.
        self.process.send_signal(signal.SIGSTOP)
        for worker in workers_of(self.process):
            kill(worker)
        self.process.kill()
        assert self.process.wait() == -signal.SIGKILL, self.log.read_text()[-3_000:]


class SkewedServer(Server):
    """A server whose `clock` can be set. It starts with the Ropewalk and the Python of its `installation`."""

    installation = commits.CHECKOUT

    def __init__(self, folder, stack, *words):
        self.clock = clock_skew.ClockFile(folder / f"clock-{len([*folder.glob('clock-*')])}")
        super().__init__(folder, stack, *words)

    def start(self):
        tree, python = self.installation
        command = [python, "-m", clock_skew.__name__, str(self.clock.path), *self.words]
        with self.log.open("ab") as log:
            environment = os.environ | {"PYTHONPATH": str(ROOT)}
            self.process = subprocess.Popen(command, cwd=tree, env=environment, stdout=log, stderr=log)


class OldServer(SkewedServer):
    """A server of an earlier release, by default the previous one."""

    def __init__(self, *arguments, commit=commits.LAST_RELEASE):
        self.installation = commits.installed(commit)
        super().__init__(*arguments)


async def attempts_at(target):
    return valid_attempts((await patiently(respond, target, HttpRequest("GET", "/metrics"))).content.decode()).total()


class Workers:
    """Each worker leads a partition, and no other can take it over."""

    serve, can_split, ids, leaders = SERVE, True, IDS, 3

    async def start(self, folder, stack, routed):
        options = ["--engine", f"sqlite:{folder / 'data'}", "--workers", "3", *["--routers", "1"] * routed]
        self.server = Server(folder, stack, *self.serve, *options)
        await self.server.wait_healthy()
        # In the order of their forks: the workers, and then the router.
        self.pids = workers_of(self.server.process)
        assert len(self.pids) == 3 + routed
        return [self.server.url]

    async def kill_leader(self, callers):
        await self._kill(callers.random.randrange(3))

    async def kill_router(self, _):
        await self._kill(3)

    async def freeze_leader(self, callers):
        number, failures, answered = callers.random.randrange(3), callers.failures, callers.answered.total()
        # A worker that leads nothing may have no connection either, and then no call fails.
        enough = inf if number < self.leaders else answered + 2_000
        os.kill(self.pids[number], signal.SIGSTOP)
        await until(lambda: callers.failures >= failures + 5 or callers.answered.total() >= enough)
        os.kill(self.pids[number], signal.SIGCONT)

    async def _kill(self, number):
        kill(self.pids[number])
        [self.pids[number]] = await until(lambda: {*workers_of(self.server.process)} - {*self.pids})


class Optimistic(Workers):
    """One worker leads the only partition, and the others run its commands."""

    serve, can_split, leaders = (*SERVE[:2], "--optimistic"), False, 1

    async def kill_leader(self, callers):
        await self._kill(callers.random.choice([0, 0, 1, 2]))

    async def wait_for_attempts(self, target):
        wait = Wait("valid attempts")
        while not await attempts_at(target):
            await wait.pause(0.3)


class Nodes:
    """Three nodes that take over from each other. Callers use each of them, and the router too."""

    serve, server, can_split, ids = SERVE, Server, True, IDS

    async def start(self, folder, stack, routed):
        nats = LocalServers(folder / "nats", [Ports(*claim_ports(3))])
        stack.callback(nats.stop_all)
        await nats.start_all()
        engines = [node_engine(nats, number, folder / f"node-{number}") for number in range(3)]
        self.servers = [self.server(folder, stack, *self.serve, "--engine", engine) for engine in engines]
        for server in self.servers:
            await server.wait_healthy()
        if routed:
            self.servers.append(Server(folder, stack, "route", *(each.url for each in self.servers)))
        return [each.url for each in self.servers]

    async def kill_leader(self, callers):
        server = self.servers[await self._leader(callers)]
        server.kill()
        await callers.wait_for_writes()
        server.start()

    async def kill_router(self, _):
        self.servers[3].kill()
        self.servers[3].start()

    async def freeze_leader(self, callers):
        """Wake a deposed leader with queries in its sockets that began after its successor's first writes."""
        number = await self._leader(callers)
        target, process = callers.targets[number], self.servers[number].process
        async with service_at(target.name) as own, asyncio.TaskGroup() as tasks:
            # It reads open connections at once, before it can learn of its successor.
            await callers.read_all(own)
            process.send_signal(signal.SIGSTOP)
            await callers.wait_for_writes()
            tasks.create_task(callers.read_all(own))
            await callers.wait_for_writes()
            process.send_signal(signal.SIGCONT)

    async def _leader(self, callers, among=(0, 1, 2)):
        wait = Wait("a node that leads")
        while True:
            number = callers.random.choice(among)
            health = await patiently(send, callers.targets[number], HttpRequest("GET", "/health"))
            if any(each["leads"] for each in health["partitions"]):
                return number
            await wait.pause()


class Followers(Nodes):
    """One partition, most of whose commands arrive at its followers, and run there. The nodes' clocks differ."""

    serve = "serve", "tests.linearizable.eager_counters:app"
    server, can_split, ids = SkewedServer, False, MANY_IDS
    running, _killed_attempts = (0, 1, 2), 0

    async def kill_leader(self, callers):
        await self._kill(await self._leader(callers), callers)

    async def kill_follower(self, callers):
        await self._kill((await self._leader(callers) + callers.random.choice([1, 2])) % 3, callers)

    async def skew_clocks(self, callers):
        for server in self.servers[:3]:
            server.clock.set(callers.random.uniform(-3, 3))

    async def quiet_leader(self, callers, among=None):
        """Slow down the callers that would reach the leader."""
        callers.quiet = None, callers.targets[await self._leader(callers, among or self.running)]

    async def valid_attempts(self, callers):
        """Return the number of commands that followers have run, at least."""
        return self._killed_attempts + sum([await attempts_at(callers.targets[each]) for each in self.running])

    async def _kill(self, number, callers):
        self._killed_attempts += await attempts_at(callers.targets[number])
        self.servers[number].kill()
        await callers.wait_for_writes()
        await self.quiet_leader(callers, [*{0, 1, 2} - {number}])
        self.servers[number].start()


class Upgrade(Followers):
    """The followers' cluster, which begins on the previous release and is upgraded node by node.

    A follower runs commands only for a leader of its own release. After the first leader, either release may lead.
    """

    server = OldServer

    def steps(self):
        """Return the steps while the first leader lives, and those after which followers must run most commands."""
        before = [self.skew_clocks, self.upgrade_follower]
        return before, [self.stop_last_old_node, self.start_last_node]

    async def attempts_of_upgraded_nodes(self, callers):
        upgraded = [each for each in self.running if each not in self._old_nodes()]
        return sum([await attempts_at(callers.targets[each]) for each in upgraded])

    async def upgrade_follower(self, callers):
        await self._stop((await self._leader(callers) + 1) % 3, signal.SIGTERM, callers)
        await self.start_last_node(callers)

    async def upgrade_leader(self, callers):
        await self._stop(await self._leader(callers, self._old_nodes()), signal.SIGKILL, callers)
        await self.start_last_node(callers)

    async def stop_last_old_node(self, callers):
        [number] = self._old_nodes()
        await self._stop(number, signal.SIGTERM, callers)

    async def start_last_node(self, callers):
        """Start the node that was stopped last, with this release."""
        [number] = {0, 1, 2} - {*self.running}
        server = self.servers[number]
        server.installation = commits.CHECKOUT
        server.start()
        await server.wait_healthy()
        self.running, callers.absent = (0, 1, 2), None

    def _old_nodes(self):
        return [number for number in range(3) if self.servers[number].installation != commits.CHECKOUT]

    async def _stop(self, number, stop_signal, callers):
        self.running, callers.absent = [*{0, 1, 2} - {number}], callers.targets[number]
        self.servers[number].process.send_signal(stop_signal)
        await asyncio.to_thread(self.servers[number].process.wait)
