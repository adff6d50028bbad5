"""One round of each fault. `make prove-cluster` runs many, under more load."""

import asyncio

import pytest

from tests.linearizable.histories import record_and_check


@pytest.mark.parametrize(("shape", "routed"), [("workers", False), ("nodes", True)])
def test_calls_stay_linearizable_through_kills_a_freeze_and_a_split(tmp_path, shape, routed):
    assert asyncio.run(record_and_check(tmp_path, shape, routed=routed, seed=1))
