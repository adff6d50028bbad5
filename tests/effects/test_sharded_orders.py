"""One history of orders in the journal's shards, and the planted bug that it must find."""

import pytest

from tests.effects.sharded_orders import ShardedOrderHistory

SEED = 1


def test_each_order_has_its_effects_once_although_a_restore_changes_its_shard():
    history = ShardedOrderHistory(SEED)
    assert history.run() == [], f"Repeat it with: python -m tests.effects.sharded_orders --seed {SEED}"
    assert {"orders in another shard", "splits", "repeats"} <= history.totals.keys()


@pytest.mark.third_tier
def test_a_key_with_the_shards_mark_is_found(monkeypatch):
    monkeypatch.setattr("ropewalk.coordination.workflows.activation.unmarked", lambda id_: id_)
    assert any("twice" in each for each in ShardedOrderHistory(SEED).run())
