"""The soak run's repairs. Each is killed once it has begun, and resumes during a round's faults."""

import os
import re
import subprocess
import sys

from ropewalk.cli_toolkit.client import NO_SERVICE, TRY_AGAIN
from tests.cli.running import ROOT
from tests.soak import untidy
from tests.support.waiting import pause_thread

COUPONS = 1_200
RAISE = "Coupon", "--select", "select id, cents + 1 as cents from Coupon"
DELETE = "Campaign", "--select", "select id from Campaign", "--delete"


class Repairs:
    """In turn: adds a cent to each coupon; and deletes them all through a cascade, and undoes that."""

    def __init__(self, deployment, folder, wait):
        self.deployment, self.folder, self.wait = deployment, folder, wait
        self.log, self.rounds, self.process = folder / "repairs.log", 0, None
        wait(untidy.issue_coupons.using(key="coupons").call_sync, COUPONS)

    def begin(self):
        self.rounds += 1
        nodes = self.deployment.nodes
        self.node, self.reason = nodes[self.rounds % len(nodes)], f"round {self.rounds}"
        self.words = [*(RAISE if self.rounds % 2 else DELETE), "--reason", self.reason, "--yes"]
        self._start()
        self.id = self.wait(self._begun)["id"]
        self.end()
        # Its plan is gone only if it was faster than the kill.
        if any((self.folder / "cache/ropewalk/repairs").glob("*.db")):
            self._start()

    def finish(self):
        self.wait(self._has_ended)
        if self.rounds % 2 == 0:
            assert self.wait(untidy.coupon_values.call_sync) == (0, {})
            self.words = ["--undo", self.id]
            self._start()
            self.wait(self._has_ended)
        values = self.wait(untidy.coupon_values.call_sync)
        assert values == (1, {(self.rounds + 1) // 2: COUPONS}), values

    def end(self):
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def _has_ended(self):
        code = self.process.poll() if self.process else 0
        assert code in (None, 0, NO_SERVICE, TRY_AGAIN), self.log.read_text()[-3_000:]
        if code:
            self._start()
        elif code is None and re.search("Charge|Tariff", self.log.read_text().rstrip().rpartition("\n")[2]):
            self.deployment.finish_deploy()
        return code == 0

    def _begun(self):
        self._has_ended()
        for _ in range(100):
            if response := self.deployment.get(self.node, "/../console/repair"):
                for each in response.json():
                    if each["reason"] == self.reason:
                        return each
            pause_thread()
        return None

    def _start(self):
        credentials = {"ROPEWALK_API_KEY": self.deployment.key, "ROPEWALK_CA": str(self.deployment.ca)}
        environment = os.environ | credentials | {"XDG_CACHE_HOME": str(self.folder / "cache")}
        command = [sys.executable, "-m", "ropewalk", "repair", *self.words, "--url", self.node.url]
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=ROOT, env=environment, stdout=log, stderr=log)
