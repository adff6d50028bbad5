"""The demonstration of a cluster: it kills a node, and here it is checked that this changed nothing in the books."""

import json
import re

import pytest

from ropewalk.cli.demos.demo import demo
from ropewalk.systems.payments.ach.entries import dollars
from tests.systems.demo_visits import last_page


@pytest.mark.third_tier
def test_a_node_is_killed_in_a_burst_and_no_transfer_is_lost_or_doubled(monkeypatch, capsys) -> None:
    lines = last_page(monkeypatch)
    demo.main(["cluster", "--json", "--seconds", "2"], standalone_mode=False)
    survived = json.loads(capsys.readouterr().out)
    assert "payments/0" in survived["killed_led"]
    assert survived["transfers"] > 0
    assert survived["wrong_accounts"] == 0
    assert survived["debits"] == survived["credits"] > 0
    assert survived["replicas_equal"] is True
    assert lines[0] == f"{survived['transfers']:,} transfers, none lost or doubled"
    assert lines.count(dollars(survived["debits"])) == 3
    assert any(re.match(rf"kill -9 \d+: {survived['killed']}", line) for line in lines)
