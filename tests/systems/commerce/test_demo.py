"""The demonstration of commerce, with fewer buyers."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.commerce import demo
from ropewalk.systems.commerce.demo import show_commerce
from tests.systems.demo_visits import last_page


@pytest.mark.first_tier
def test_no_more_is_sold_than_there_is_though_an_edge_node_is_killed() -> None:
    sold = asyncio.run(show_commerce(open_console(markup=True), buyers=300, units=30))
    assert (sold.orders, sold.units_gone, sold.captured, sold.refused, sold.oversold) == (30, 30, 30, 270, 0)
    assert sold.killed in sold.requests


def test_the_page_shows_the_sale_and_the_killed_edge_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(demo, "_EDGES", 2)
    lines = last_page(demo, monkeypatch)
    sold = asyncio.run(show_commerce(open_console(markup=True), buyers=20, units=4))
    assert lines[0] == "4 of 4 lamps sold, none oversold"
    assert f"edge node 1\tkilled\t{sold.requests[sold.killed]}" in lines
