"""`prove --nodes 3 --regions`: losing a region stops only its own callers, and reads nearby stay right."""

import json
import subprocess
import sys

import pytest

from tests.cli.running import ROOT
from tests.harness.requirements import require_namespaces

APART_MS = [30, 60, 80]


def prove(*options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "ropewalk", "prove", "payments", "--nodes", "3", *options]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)


@pytest.mark.third_tier
@pytest.mark.parametrize("home", [[], ["--fast-failover"]], ids=["no home", "fast failover"])
def test_payments_go_on_in_two_regions_while_the_third_is_lost(home: list[str]) -> None:
    require_namespaces(with_delays=True)
    distances = ",".join(map(str, APART_MS))
    ran = prove("--regions", distances, "--faults", "region", "--for", "6", "--json", *home)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    proved = json.loads(ran.stdout)
    assert {*proved["promises"].values()} == {"held"}
    assert {each["kind"] for each in proved["faults"]} == {"region"}
    regions = proved["regions"]
    assert [each["name"] for each in regions] == ["region-0", "region-1", "region-2"]
    assert all(each["answered"] and each["read_ms"] is not None for each in regions)
    # A write needs a second copy, so it takes as long as the way to the nearest other region.
    assert all(each["usual_ms"] is None or each["usual_ms"] >= min(APART_MS) for each in regions)


def test_regions_that_can_not_lie_so_are_refused() -> None:
    ran = prove("--regions", "30,60,100")
    assert ran.returncode == 2
    assert "Three regions can't be 30,60,100 ms apart." in ran.stderr
    assert "'near' is not a list of numbers" in prove("--regions", "near").stderr
    assert "region needs --regions" in prove("--faults", "region").stderr
