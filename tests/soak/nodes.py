"""The untidy app as users serve it: with tracing, the console and access control, under a supervisor."""

import asyncio
import os
import signal
import ssl
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import islice
from pathlib import Path
from threading import Event, Thread

from prometheus_client.parser import text_string_to_metric_families

from ropewalk.cli.launch.launcher import node_engine
from ropewalk.host.ports import claim_ports
from ropewalk.storage.nats.local_servers import LocalServers, Ports
from tests.access.secured import access_folder, bearer
from tests.cli.running import ROOT
from tests.soak.archives import Archive
from tests.soak.brokers import Brokers
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked, fork_server


class Node:
    def __init__(self, folder, name, engine, port, options, kafka, first_release="first"):
        self.url, self.log = f"https://127.0.0.1:{port}/untidy", folder / f"{name}.log"
        self.audit_url = f"https://127.0.0.1:{port}/audit"
        self.words = ["--engine", engine, "--port", str(port), "--access", str(folder / "access/node")]
        # Each crash is a deploy or a rollback, and the leaders are to have mixed releases.
        self.words += [*options, "--no-lead-on-traffic", "--shards-from", "1"]
        self.kafka, self.first_release = kafka, first_release
        self.exit_codes, self.is_lost, self.rolls_back = [], False, True
        self.start()

    def start(self):
        apps = "tests.soak.untidy:app", "tests.soak.untidy:audit"
        # The first restart deploys a migration. Each later one is a deploy or a rollback.
        self.release = len(self.exit_codes[1:]) % 2 if self.rolls_back else 1
        environment = {**os.environ, "UNTIDY_RELEASE": str(self.release) if self.exit_codes else self.first_release}
        environment["UNTIDY_KAFKA"] = self.kafka.servers
        with self.log.open("ab") as log:
            files, server = [0, log.fileno(), log.fileno()], fork_server(self.log.stem)
            self.process = Forked(["serve", *apps, *self.words], ROOT, files, environment=environment, server=server)

    def end(self):
        process = self.process
        # Or it would restart its workers, and they would outlive it.
        process.send_signal(signal.SIGSTOP)
        for worker in workers_of(process):
            kill(worker)
        process.kill()
        process.wait()

    def crash(self, *, only_a_worker):
        if only_a_worker and (workers := workers_of(self.process)):
            kill(workers[0])
        else:
            self.end()


def workers_of(process):
    with suppress(OSError):
        return [int(each) for each in Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()]
    return []


def valid_attempts(metrics):
    """Return each worker's number of valid attempts, given the text of /metrics."""
    counts = Counter()
    for family in text_string_to_metric_families(metrics):
        for sample in family.samples:
            if sample.name == "ropewalk_optimistic_calls_total" and sample.labels["outcome"] == "valid":
                counts[sample.labels.get("worker")] += sample.value
    return counts


def kill(worker):
    with suppress(ProcessLookupError):
        os.kill(worker, signal.SIGKILL)


class Deployment:
    def __init__(self, folder, count, stack, s3, regions, options):
        self.archive = Archive(folder, stack, is_s3=s3)
        self.kafka = stack.enter_context(closing(Brokers()))
        access = access_folder(folder / "access")
        self.key, self.ca = (access / "admin.key").read_text().strip(), access / "ca.pem"
        self.http = stack.enter_context(
            httpx.Client(verify=ssl.create_default_context(cafile=self.ca), headers=bearer(self.key))
        )
        engines = [f"sqlite:{folder / 'data'}"]
        names = [f"region-{number}" for number in range(count)] if regions else []
        if count > 1:
            ports = iter(claim_ports(3 * count))
            each_server = [Ports(*islice(ports, 3)) for _ in range(len(names) or 1)]
            servers = self.servers = LocalServers(folder / "nats", each_server, regions=names)
            stack.callback(servers.stop_all)
            asyncio.run(servers.start_all())
            engines = [node_engine(servers, number, folder / f"n{number}") for number in range(count)]
        self.nodes = []
        for number, (engine, port) in enumerate(zip(engines, claim_ports(count), strict=True)):
            words = ["--archive", self.archive.where, *options, *(["--region", names[number]] if names else [])]
            self.nodes.append(Node(folder, f"n{number}", engine, port, words, self.kafka))
            stack.callback(self.nodes[-1].end)
        self.ended, supervisor = Event(), Thread(target=self._supervise)
        supervisor.start()
        stack.callback(supervisor.join)
        stack.callback(self.ended.set)

    def _supervise(self):
        while not self.ended.wait(0.1):
            for node in self.nodes:
                if (code := node.process.poll()) is not None and not node.is_lost:
                    node.exit_codes.append(code)
                    node.start()

    def deploy_migration(self, wait):
        """Restart all nodes for the first time. The pass may still be running when this returns."""
        for node in self.nodes:
            node.end()
        wait(lambda: all(node.exit_codes for node in self.nodes))

    def finish_deploy(self):
        """Restart the nodes with the old release, if others have the new one. Its index waits for all of them."""
        nodes = [each for each in self.nodes if not each.is_lost]
        if any(each.release for each in nodes):
            for node in nodes:
                if not node.release:
                    node.end()

    def lose_region(self, node):
        """Kill a node and its NATS server. They stay down until `restore_regions`."""
        node.is_lost = True
        self.servers.signal(self.nodes.index(node), signal.SIGKILL)
        node.end()

    def restore_regions(self):
        for number, node in enumerate(self.nodes):
            if node.is_lost:
                self.servers.start(number)
                asyncio.run(self.servers.wait_ready())
                node.is_lost = False

    def get(self, node, path):
        """Return a node's response, or None while it is down or has no leader."""
        with suppress(httpx.TransportError):
            response = self.http.get(node.url + path, follow_redirects=True)
            if response.status_code not in (503, 504):
                return response.raise_for_status()
        return None

    def is_healthy(self):
        self.check()
        return all(self.get(node, "/health") for node in self.nodes)

    def check(self):
        """Fail if a node has ended by itself, or has logged an error of the platform."""
        for node in self.nodes:
            log = node.log.read_text(errors="replace")
            # A fatal command may kill the child that opens the data before the workers start. That gives 137.
            assert set(node.exit_codes) <= {-9, 137}, (node.exit_codes, log[-3_000:])
            for sign in (
                "Fix the service's code and start",
                "metrics have failed",
                "The console failed",
                "Bug:",
                ") exited with code",
            ):
                assert (at := log.find(sign)) < 0, log[max(0, at - 1_000) : at + 3_000]


@contextmanager
def deployed(folder, count, *, s3=False, regions=False, partitions=1, workers=1, optimistic=False):
    options = ["--partitions", str(partitions), "--workers", str(workers), *["--optimistic"] * optimistic]
    with ExitStack() as stack:
        yield Deployment(folder, count, stack, s3, regions, options)
