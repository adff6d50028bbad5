"""Simulated simulations: a bounded number of seeds here, thousands in `make prove`."""

from functools import cache

import pytest

from ropewalk.cli.proving.prove_workloads import SIMULATIONS, run_seed
from ropewalk.testing.simulation.multi_partition import run_simulation
from ropewalk.testing.simulation.single_partition import run_single_partition
from ropewalk.testing.verdict import Passed, Violation

SEEDS = {"coordination": 5, "logistics": 5, "payments": 5, "subscribers": 5, "branches": 5}
FAULTS = [
    "unknown", "crashes", "deposed", "misled", "skipped",
    "refused", "lost", "untold", "repeated", "late", "overtaken", "again", "cut_off",
]  # fmt: skip


@cache
def simulation(seed: int, name: str = "branches") -> Passed:
    verdict = run_simulation(SIMULATIONS[name].partitioned(seed), seed)
    if isinstance(verdict, Violation):
        shown = "\n".join(verdict.trace)
        pytest.fail(f"{shown}\n{verdict.claim}\nrepeat it with: ropewalk prove {name} --seed {seed}")
    return verdict


@pytest.mark.parametrize(
    ("name", "first"), [(name, first) for name, count in SEEDS.items() for first in range(1, 2 * count, 10)]
)
def test_every_promise_holds_over_all_partitions(name: str, first: int) -> None:
    for seed in range(first, first + 10, 2):
        simulation(seed, name)


@pytest.mark.parametrize("name", SEEDS)
def test_a_seed_gives_the_same_simulation_every_time(name: str) -> None:
    assert simulation(7, name) == run_simulation(SIMULATIONS[name].partitioned(7), 7)


def test_a_name_that_has_both_is_proved_with_one_partition_and_with_several() -> None:
    assert run_seed("coordination", 4) == run_single_partition(SIMULATIONS["coordination"].single(4), 4)
    assert run_seed("coordination", 5) == simulation(5, "coordination")
    assert run_seed("branches", 4) == simulation(4)


def test_a_leader_on_a_full_disk_waits_for_its_next_attempt_and_does_not_turn_round_and_round() -> None:
    assert isinstance(run_seed("payments", 1743), Passed)


def test_who_asks_for_the_lead_is_told_when_the_partition_stops_instead() -> None:
    assert isinstance(run_seed("subscribers", 9), Passed)


@pytest.mark.parametrize("fault", FAULTS)
def test_every_fault_occurs(fault: str, simulations: list[Passed]) -> None:
    assert sum(getattr(each, fault) for each in simulations) >= 20


def test_simulations_are_busy_enough_to_prove_something(simulations: list[Passed]) -> None:
    for each in simulations:
        assert each.acknowledged > 60, each.seed
        assert each.messages > 60, each.seed


@pytest.fixture(scope="module")
def simulations() -> list[Passed]:
    return [simulation(seed) for seed in range(100, 112)]


@pytest.mark.parametrize(("name", "seed"), [("coordination", 1097), ("commerce", 1251)])
def test_seconds_without_a_leader_during_the_setup_break_no_promise(name: str, seed: int) -> None:
    assert simulation(seed, name).acknowledged > 0


def test_a_partition_that_never_answers_breaks_a_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.testing.simulation.partition.SimulatedPartition.any_leader", lambda _: None)

    verdict = run_seed("coordination", 1097)

    assert isinstance(verdict, Violation)
    assert "gave no answer in 60 s" in verdict.claim
