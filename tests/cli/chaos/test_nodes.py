"""`prove --nodes 3` harms real nodes under load, and compares what clients were told with the logs."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from random import Random
from typing import Any

import pytest

from ropewalk.cli.launch.supervisor import Running
from ropewalk.cli.launch.up import up
from ropewalk.cli.main import INTERRUPTED
from ropewalk.cli.proving.chaos.hosts import TrialHosts
from ropewalk.cli.proving.chaos.sites import PROVED
from ropewalk.cli.proving.chaos.systems import on_nodes
from ropewalk.errors import NotAccepted
from ropewalk.testing.virtual_time import run_virtual
from tests.cli.running import ROOT
from tests.harness.requirements import require_namespaces
from tests.runtime.service.test_handles import Add
from tests.support import patient_httpx as httpx


def prove(service: str, *options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "ropewalk", "prove", service, "--nodes", "3", "--json", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.third_tier
def test_what_clients_were_told_follows_from_the_logs_whatever_happens_to_nodes(tmp_path: Path) -> None:
    require_namespaces()
    page, faults = tmp_path / "page.html", "kill,stop,cut,clock,disk"
    ran = prove(
        "tests.testing.canaries.mistaken:sound",
        "--for",
        "60",
        "--rate",
        "100",
        "--faults",
        faults,
        "--html",
        str(page),
    )
    assert ran.returncode == 0, ran.stdout + ran.stderr
    proved = json.loads(ran.stdout)
    assert 0 < proved["acknowledged"] < 2 * 60 * 100
    assert proved["reads"] > 0
    assert proved["breaches"] == []
    assert {*proved["promises"].values()} == {"held"}
    assert {each["kind"] for each in proved["faults"]} <= {*faults.split(",")}
    assert not proved["left_out"]
    assert proved["faults"][0]["what"] in page.read_text()


def test_an_app_with_jobs_is_proved_under_access_control() -> None:
    options = "--access", "--for", "4", "--rate", "40", "--faults", "stop"
    ran = prove("tests.testing.cluster.test_app_workload:SHOP", *options)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    promises = json.loads(ran.stdout)["promises"]
    assert (promises["jobs"], promises["access"], promises["once"]) == ("held", "held", "held")
    assert "reads" not in promises


def too_much(_: Random) -> Add:
    """The second of these is more than a counter can hold."""
    return Add("visits", 2**63)


def test_a_service_that_raises_is_told() -> None:
    ran = prove("tests.runtime.service.test_handles:COUNTERS", "--commands", f"{__name__}:too_much")
    assert ran.returncode == 1, ran.stdout + ran.stderr
    [breach] = json.loads(ran.stdout)["breaches"]
    assert "no command raises" in breach["claim"]


def test_what_runs_in_simulation_only_says_so() -> None:
    ran = prove("bank")
    assert ran.returncode == 2
    assert "bank runs in simulation only" in ran.stderr


def test_every_system_can_be_proved_on_nodes() -> None:
    assert [name for name in up.commands if name not in PROVED and on_nodes(name).words[:2] != ["up", name]] == []


class NeverWell:
    """A NATS server that can be started, and never answers."""

    monitors = ("127.0.0.1:1",)

    def is_running(self, _: int) -> bool:
        return True

    def signal(self, _: int, __: signal.Signals) -> None:
        pass

    async def get(self, _: str) -> httpx.Response:
        raise httpx.ConnectError("refused")


def test_a_server_that_never_recovers_ends_the_run() -> None:
    never: Any = NeverWell()
    hosts = TrialHosts(never, never, [Running("node-0", "")], [], None, [], never)
    with pytest.raises(NotAccepted, match="did not recover"):
        run_virtual(hosts.recover())


def test_a_fault_that_does_not_exist_is_refused() -> None:
    ran = prove("payments", "--faults", "kill,flood")
    assert ran.returncode == 2
    assert "'flood' is not a fault. Use one or more of kill,stop,cut,clock,disk,region." in ran.stderr


def test_ctrl_c_ends_it_and_what_was_seen_is_judged(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "prove", "tests.testing.canaries.mistaken:sound", "--nodes", "3"]
    environment = {**os.environ, "TMPDIR": str(tmp_path)}
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, env=environment) as process:
        # The prover has this file once it is about to ask.
        while not [*tmp_path.glob("ropewalk-prove-*/prover/lock")]:
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(timeout=0.1)
        process.send_signal(signal.SIGINT)
        said, _ = process.communicate()
    assert process.returncode == INTERRUPTED
    assert "nothing acknowledged is lost" in said
    assert "BROKEN" not in said
