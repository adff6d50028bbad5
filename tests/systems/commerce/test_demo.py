"""The demonstration of commerce, with fewer buyers."""

import asyncio
import json

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.commerce import demo, demo_quorum
from ropewalk.systems.commerce.demo import show_commerce
from tests.harness.requirements import require
from tests.systems.demo_visits import last_page, run_as_in_readme, shrink


@pytest.mark.first_tier
def test_no_more_is_sold_than_there_is_though_an_edge_node_is_killed() -> None:
    sold = asyncio.run(show_commerce(open_console(markup=True), buyers=300, units=30))
    assert (sold.orders, sold.units_gone, sold.captured, sold.refused, sold.oversold) == (30, 30, 30, 270, 0)
    assert sold.killed in sold.requests


def test_the_page_shows_the_sale_and_the_killed_edge_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo, "_EDGES", 2)
    lines = last_page(monkeypatch)
    sold = asyncio.run(show_commerce(open_console(markup=True), buyers=20, units=4))
    assert lines[0] == "4 of 4 lamps sold, none oversold"
    assert lines[lines.index("edge node 1") + 1] == "down"
    assert f"{sold.requests[sold.killed]} requests" in lines


@pytest.mark.parametrize("cache", ["redis", "memory"])
def test_nothing_is_oversold_though_the_leader_and_the_cache_are_killed(cache, monkeypatch, capsys, tmp_path) -> None:
    if cache == "redis":
        require("redis-server")
    else:
        monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(demo_quorum, "_EDGES", 2)
    shrink(monkeypatch, demo, "show_on_nodes", buyers=100, units=60)
    run_as_in_readme("commerce", "--json")
    sold = json.loads(capsys.readouterr().out)
    assert [sold[name] for name in ("orders", "units_gone", "captured", "refused")] == [60, 60, 60, 40]
    assert (sold["cache"], sold["replicas_equal"]) == (cache, True)
    assert sum(sold["requests"].values()) > 0
