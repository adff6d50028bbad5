"""The worlds of logistics find a repeat that counts twice, and a device that never leaves."""

from collections.abc import Mapping
from typing import Any

import numpy as np
import pytest

from ropewalk.systems.logistics.places import machine as places
from ropewalk.systems.logistics.tracks.store import Store
from ropewalk.systems.logistics.workloads.vehicles import Vehicles
from ropewalk.testing.simulation.multi_partition import run_simulation
from ropewalk.testing.verdict import Violation


def claim_found() -> str:
    """The first claim that doesn't hold in some worlds."""
    verdicts = (run_simulation(Vehicles(), seed) for seed in range(8))
    return next((each.claim for each in verdicts if isinstance(each, Violation)), "")


def test_a_repeat_that_counts_as_new_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Store, "known", lambda _, keys: np.zeros(keys.size, bool))
    assert claim_found()


def test_a_device_that_never_leaves_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    moved = places._moved

    def stays(device: str, before: Mapping[str, int], now: set[str], *others: Any) -> Mapping[str, int]:
        return moved(device, before, now | before.keys(), *others)

    monkeypatch.setattr(places, "_moved", stays)
    claim = claim_found()
    assert "newest fix" in claim or "only the newest visit is open" in claim
