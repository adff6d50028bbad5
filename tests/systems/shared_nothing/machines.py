"""Three machines that share only a network. Each has its own address, and working, home and temporary folder."""

import asyncio
import os
import shutil
import signal
import ssl
from contextlib import ExitStack, contextmanager
from uuid import uuid4

from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked
from tests.support.waiting import Wait, until_sync

HOSTS = ("127.0.0.1", "127.0.0.2", "127.0.0.3")
PAUSE_S = 0.1


class Machine:
    """A disk and the commands that run on it. Their output is kept elsewhere, so that it outlasts the disk."""

    def __init__(self, disk):
        self.disk = disk
        self.work = disk / "work"
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("XDG_")}
        self.wipe()

    def wipe(self):
        if self.disk.exists():
            shutil.rmtree(self.disk)
        for name in "work", "home", "tmp":
            (self.disk / name).mkdir(parents=True)

    def spawn(self, words, output):
        with open(os.devnull) as nothing, output.open("w") as file:
            files = [nothing.fileno(), file.fileno(), file.fileno()]
            return Forked([*map(str, words)], self.work, files, environment=self.environment)

    def attempt(self, *words):
        """Run a command, and return its exit code and output."""
        output = self.disk.with_suffix(".out")
        with self.spawn(words, output) as command:
            try:
                return command.wait(120), output.read_text()
            finally:
                command.kill()

    def run(self, *words):
        code, output = self.attempt(*words)
        assert code == 0, output
        return output


class Server(Machine):
    """A machine with a node."""

    def __init__(self, disk, host, http, scheme="http"):
        super().__init__(disk)
        self.name = disk.name
        self.host = host
        [self.port] = claim_ports(1)
        self.url = f"{scheme}://{host}:{self.port}"
        self.http = http
        self.process = None

    def start(self, *words):
        words = ("up", *words, "--host", self.host, "--port", self.port)
        self.process = self.spawn(words, self.disk.with_suffix(".log"))

    def wait_healthy(self):
        def is_healthy():
            assert self.process.poll() is None, self.disk.with_suffix(".log").read_text()
            return answers(self.http, f"{self.url}/health")

        until_sync(is_healthy, every_s=PAUSE_S)

    def kill(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def ask(self, method, path, json=None, *, headers=(), **options):
        """Return a successful response. Like any client, retry with the same key during a failover."""
        headers = {"Ropewalk-Deadline": "30", **dict(headers)}
        if method != "GET":
            headers.setdefault("Idempotency-Key", uuid4().hex)
        wait = Wait(f"{method} {self.url}{path}")
        while True:
            response = self.http.request(method, f"{self.url}{path}", json=json, headers=headers, **options)
            if response.status_code not in (503, 504):
                assert response.is_success, f"{method} {response.url}: {response.text}"
                return response
            wait.pause_sync(PAUSE_S)

    def get(self, path, **options):
        return self.ask("GET", path, **options).json()

    def post(self, path, json=None, **options):
        return self.ask("POST", path, json, **options).json()

    def wait_for(self, path, text):
        """Wait for a result of background work."""
        url = f"{self.url}{path}"
        try:
            until_sync(lambda: text in self.http.get(url).text, every_s=PAUSE_S, what=f"{text} at {url}")
        except AssertionError as error:
            error.add_note(self.http.get(url).text)
            raise

    def attention(self):
        return {each["kind"] for each in self.get("/health")["attention"]}


def answers(http, url):
    try:
        return http.get(url).is_success
    except httpx.TransportError:
        return False


class Cluster:
    """A secured cluster, as in the guide to clusters. Machines get only the `copied` files of the operator's."""

    def __init__(self, folder, stack):
        self.operator = Machine(folder / "operator")
        self.operator.run("access", "init", "acc", *(f"--host={each}" for each in HOSTS))
        self.copied = []
        self._stack = stack
        self.ca = self.operator.work / "acc/ca.pem"
        key = (self.operator.work / "acc/admin.key").read_text().strip()
        self.operator.environment |= {"ROPEWALK_CA": str(self.ca), "ROPEWALK_API_KEY": key}
        trust = ssl.create_default_context(cafile=self.ca)
        self.http = stack.enter_context(httpx.Client(verify=trust, headers={"Authorization": f"Bearer {key}"}))
        self.anonymous = stack.enter_context(httpx.Client(verify=trust))
        self.servers = LocalServers(folder, [Ports(*claim_ports(3)) for _ in HOSTS])
        stack.callback(self.servers.stop_all)
        self.nodes = [Server(folder / f"node-{at}", host, self.http, "https") for at, host in enumerate(HOSTS)]
        for node in self.nodes:
            stack.callback(node.kill)

    def start(self, *words, **environment):
        self._words = words
        asyncio.run(self.servers.start_all())
        for node in self.nodes:
            node.environment |= environment
            self.start_node(node)
        for node in self.nodes:
            node.wait_healthy()

    def start_node(self, node):
        shutil.copytree(self.operator.work / "acc/node", node.work / "acc", dirs_exist_ok=True)
        for name in self.copied:
            shutil.copy(self.operator.work / name, node.work)
        servers = ",".join(each.removeprefix("nats://") for each in self.servers.urls_from(self.nodes.index(node)))
        engine = f"nats://{servers}?monitor=off&name={node.name}&folder=data"
        node.start(*self._words, "--engine", engine, "--access", "acc", "--machine", node.name)

    def start_edge(self, *words):
        edge = Server(self.operator.disk.with_name("edge"), HOSTS[0], self.http, "https")
        shutil.copytree(self.operator.work / "acc/edge", edge.work / "acc")
        self._stack.callback(edge.kill)
        edge.start(*words, "--access", "acc")
        edge.wait_healthy()
        return edge

    def replace(self, node):
        """Lose a machine with its NATS server and its disk, and follow the runbook."""
        number = self.nodes.index(node)
        node.kill()
        self.servers.signal(number, signal.SIGKILL)
        node.wipe()
        shutil.rmtree(self.servers.folder_of(number))
        self.servers.start(number)
        self.start_node(node)
        node.wait_healthy()
        # A server is healthy once it has copied all streams. The runbook's `verify` takes ten seconds longer.
        for monitor in self.servers.monitors:
            until_sync(answers, self.anonymous, f"http://{monitor}/healthz", every_s=PAUSE_S)

    def is_verified(self):
        code, output = self.operator.attempt("verify", "--url", self.nodes[0].url)
        assert code in (0, 75), output
        return code == 0


@contextmanager
def cluster_in(folder):
    with ExitStack() as stack:
        yield Cluster(folder, stack)


def through_replacements(nodes, replace, write, read):
    """Write and read at each node, first on the original machines and then after the replacement of each.

    `write(node, number)` gets a new number each time, and `read(node, count)` checks all writes so far.
    """
    count = 0
    for lost in None, *nodes:
        if lost is not None:
            replace(lost)
        for node in nodes:
            write(node, count)
            count += 1
        for node in nodes:
            read(node, count)
