"""Stacked overlays read as one sorted dict does."""

from random import Random

from ropewalk.app.database.store.overlay import CommandOverlay, Overlay
from ropewalk.core.lsm.ordered_store import OrderedStore


def test_lookups_and_pages_agree_with_a_dict():
    random, keys = Random(0), [bytes([each]) for each in range(100)]
    for _ in range(60):
        store, model = OrderedStore(), {}
        for number, layer in enumerate([Overlay, Overlay, Overlay, CommandOverlay]):
            store = layer(store)
            for key in random.sample(keys, random.choice([0, 3, 30, 90])):
                store.writes[key] = model[key] = random.choice([b"", b"%d" % number])
        assert list(map(store.get, keys)) == [model.get(key) or None for key in keys]
        for _ in range(20):
            start, stop = sorted(random.sample(keys, 2))
            limit, reverse = random.choice([1, 4, 50]), random.random() < 0.5
            rows = sorted([row for row in model.items() if row[1] and start <= row[0] < stop], reverse=reverse)
            assert store.page(start, stop, limit=limit, reverse=reverse) == rows[:limit]
