"""The demonstration of commerce, with fewer buyers."""

import asyncio

import pytest

from ropewalk.cli_toolkit.terminal import open_console
from ropewalk.systems.commerce.demo import show_commerce


@pytest.mark.first_tier
def test_no_more_is_sold_than_there_is_though_an_edge_node_is_killed() -> None:
    sold = asyncio.run(show_commerce(open_console(markup=True), buyers=300, units=30))
    assert (sold.orders, sold.units_gone, sold.captured, sold.refused, sold.oversold) == (30, 30, 30, 270, 0)
    assert sold.killed in sold.requests
