"""`--liveness-timeout` ends a node that hangs, and no node whose command is within its time limit."""

import pytest

from tests.cli.running import running
from tests.support import patient_httpx as httpx

SOURCE = """
import itertools, threading
from ropewalk import App

app = App("shop")

@app.command(timeout_s=600)
def close_month() -> str:
    threading.Event().wait(7)
    return "closed"

@app.command(timeout_s=3)
def hold_the_gil() -> int:
    return sum(itertools.repeat(0))
"""


def test_a_slow_command_commits_and_one_that_cannot_be_interrupted_ends_the_node_by_name(tmp_path, capfd):
    (tmp_path / "hanging_shop.py").write_text(SOURCE)
    environment = {"ROPEWALK_LIVENESS_TIMEOUT": "6"}
    with running("serve", "hanging_shop:app", environment=environment, folder=tmp_path) as node:
        assert httpx.post(f"{node.url}/commands/close_month", json={}).json()["reply"] == "closed"
        with pytest.raises(httpx.TransportError):
            httpx.post(f"{node.url}/commands/hold_the_gil", json={})
        assert node.process.wait(timeout=60) == 1
    assert 'hanging_shop.py", line 14 in hold_the_gil' in capfd.readouterr().err
