"""Worlds of hospitals hold, and a planted bug is found in them."""

import pytest

from ropewalk.systems.clinical.machine import machine
from ropewalk.systems.clinical.workloads.simulation import run_clinical
from ropewalk.testing.verdict import Passed, Violation

SEEDS = 4


def test_hospitals_lose_nothing_and_agree_in_the_end() -> None:
    verdicts = [run_clinical(seed) for seed in range(SEEDS)]
    assert [verdict for verdict in verdicts if isinstance(verdict, Violation)] == []
    held = [verdict for verdict in verdicts if isinstance(verdict, Passed)]
    assert all(verdict.acknowledged > 20 for verdict in held)
    assert sum(verdict.crashes for verdict in held) > 0


def test_a_site_that_replaces_what_its_caller_has_not_seen_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "_refusal", lambda *_: None)
    verdicts = (run_clinical(seed) for seed in range(3 * SEEDS))
    assert "broken invariant" in next(verdict.claim for verdict in verdicts if isinstance(verdict, Violation))
