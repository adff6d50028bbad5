"""The demonstration of a cluster: it kills a node, and here it is checked that this changed nothing in the books."""

import json
import subprocess
import sys
from pathlib import Path


def test_a_node_is_killed_in_a_burst_and_no_transfer_is_lost_or_doubled(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "ropewalk", "demo", "cluster", "--json", "--seconds", "2"]
    ran = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    survived = json.loads(ran.stdout)
    assert "payments/0" in survived["killed_led"]
    assert survived["transfers"] > 0
    assert survived["wrong_accounts"] == 0
    assert survived["debits"] == survived["credits"] > 0
    assert survived["replicas_equal"] is True
