"""A simulated hosting platform: uvicorn processes with empty folders, and the list of those that get requests."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from itertools import count

from ropewalk.host.ports import claim_ports
from ropewalk.host.system import end_with_parent
from tests.cli.running import ROOT
from tests.support import patient_httpx as httpx
from tests.support.preloaded import Forked
from tests.support.waiting import Wait, until

GRACE_S = 10
"""The time from SIGTERM to SIGKILL, as on Cloud Run."""

POLL_S = 0.2

LEASE_S = 5
"""How long a frozen instance stays a member."""


class Instance:
    """One container. Signals go to all of its processes."""

    def __init__(self, folder, release, environment, workers):
        [port] = claim_ports(1)
        self.folder = folder
        self.release = release
        self.url = f"http://127.0.0.1:{port}"
        self.log = folder.with_suffix(".log")
        folder.mkdir()
        command = [sys.executable, "-m", "uvicorn", "tests.hosting.web:api", "--app-dir", str(ROOT)]
        command += ["--port", str(port), "--no-access-log", "--timeout-graceful-shutdown", "3"]
        command += ["--workers", str(workers), "--timeout-worker-healthcheck", "600"]
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                command,
                cwd=folder,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
                preexec_fn=end_with_parent(),
            )

    def has_exited(self):
        return self.process.poll() is not None

    def send_signal(self, number):
        if not self.has_exited():
            os.killpg(self.process.pid, number)

    def destroy(self):
        self.send_signal(signal.SIGKILL)
        self.process.wait()
        shutil.rmtree(self.folder, ignore_errors=True)


class Platform:
    """The instances of one app. `routed` are those behind the load balancer."""

    def __init__(self, folder, database_url, http, stack, *, archive=None, leads_on_traffic=False):
        self.folder = folder
        self.database_url = database_url
        self.archive = archive
        self.leads_on_traffic = leads_on_traffic
        self.http = http
        self.routed = []
        self.late_exits = 0
        self._stack = stack
        self._numbers = count(1)

    def launch(self, release, *, workers=1, is_reachable=False):
        name = f"web-{next(self._numbers)}"
        options = f"ephemeral=on&lease={LEASE_S}&name={name}&application_name={name}"
        if not is_reachable:
            options += "&listen=off"
        environment = self._environment(release) | {"DATABASE_URL": f"{self.database_url}?{options}"}
        if self.archive:
            environment["ARCHIVE"] = str(self.archive)
        if self.leads_on_traffic:
            environment["LEAD_ON_TRAFFIC"] = "1"
        instance = Instance(self.folder / name, release, environment, workers)
        self._stack.callback(instance.destroy)
        return instance

    async def becomes_healthy(self, instance):
        """Probe an instance until it is healthy or has exited."""
        wait = Wait(f"the health check of {instance.folder.name}")
        while not instance.has_exited():
            with suppress(httpx.TransportError):
                if (await self.http.get(f"{instance.url}/ops/health")).status_code == 200:
                    return True
            await wait.pause(POLL_S)
        return False

    async def route_to(self, instances):
        for instance in instances:
            assert await self.becomes_healthy(instance), instance.log.read_text()[-3_000:]
            self.routed.append(instance)

    def send_signal(self, instances, number):
        """Send no more requests to some instances, and signal them at once."""
        for instance in list(instances):
            assert not instance.has_exited(), instance.log.read_text()[-3_000:]
            instance.send_signal(number)
            if instance in self.routed:
                self.routed.remove(instance)

    async def stop(self, instances, number=signal.SIGTERM):
        instances = list(instances)
        self.send_signal(instances, number)
        try:
            async with asyncio.timeout(GRACE_S):
                await until(lambda: all(each.has_exited() for each in instances), every_s=0.05)
        except TimeoutError:
            self.late_exits += 1
        for instance in instances:
            instance.destroy()

    async def run(self, release, *words):
        """Run a `ropewalk` command with a release's code, and return its exit code. Its output goes to a log."""
        with (self.folder / "commands.log").open("ab") as log:
            command = Forked(words, ROOT, [0, log.fileno(), log.fileno()], environment=self._environment(release))
        self._stack.callback(command.kill)
        await until(lambda: command.poll() is not None, every_s=0.05)
        return command.returncode

    def _environment(self, release):
        return {**os.environ, "RELEASE": json.dumps(release), "DATABASE_URL": self.database_url}
