"""The soak run's splits, each of which meets a fault."""

import os
import subprocess
import sys

from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN
from tests.cli.running import ROOT
from tests.support.waiting import pause_thread

PHASES = "copying", "switching", "cleaning", "done"


class Splits:
    """Grows the app to `target` partitions: by a larger number and by an account's own partition in turn."""

    def __init__(self, deployment, folder, partitions, target):
        self.deployment, self.log = deployment, folder / "splits.log"
        self.partitions, self.target = partitions, target
        self.accounts, self.count, self.process = iter(range(10)), 0, None

    def begin(self, wait, random):
        """Start the next split, if any, and return its phase once it has reached a random one."""
        if self.partitions >= self.target:
            return None
        self.count += 1
        if self.count % 2 == 0 and (account := next(self.accounts, None)) is not None:
            self.partitions += 1
            self.words = ["--key", str(account), "--table", "Account"]
        else:
            self.partitions = min(self.partitions + 2, self.target)
            self.words = ["--partitions", str(self.partitions)]
        self.node = random.choice(self.deployment.nodes)
        self._start()
        return wait(self._reaches, PHASES[random.randrange(2) :])

    def has_ended(self):
        if self.process is None:
            return True
        code = self.process.poll()
        assert code in (None, 0, NO_SERVICE, TRY_AGAIN), self.log.read_text()[-3_000:]
        if code:
            self._start()
        elif code is None:
            self._finish_deploy()
        return code == 0

    def end(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def _finish_deploy(self):
        """Do what a split asks for if restarts have left the nodes with different releases."""
        nodes = [each for each in self.deployment.nodes if not each.is_lost]
        status = self.deployment.get(nodes[0], "/cluster/split?service=untidy")
        if status and "Finish the deploy" in status.text:
            self.deployment.finish_deploy()

    def _start(self):
        credentials = {"ROPEWALK_API_KEY": self.deployment.key, "ROPEWALK_CA": str(self.deployment.ca)}
        command = [sys.executable, "-m", "ropewalk", "split", "untidy", "--url", self.node.url, *self.words]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=ROOT, env=os.environ | credentials, stdout=log, stderr=log)

    def _reaches(self, phases):
        self.has_ended()
        for _ in range(200):
            if response := self.deployment.get(self.node, "/cluster/split?service=untidy"):
                status = response.json()
                if status["partitions"] == self.partitions and status["phase"] in phases:
                    return status["phase"]
            pause_thread()
        return None
