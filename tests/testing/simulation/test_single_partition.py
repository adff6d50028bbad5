"""Simulated simulations: a bounded number of seeds here, thousands in `make prove`."""

import gc
import logging
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from ropewalk.cli.proving.prove_workloads import SIMULATIONS
from ropewalk.testing.simulation.single_partition import run_single_partition
from ropewalk.testing.verdict import TRACE_LINES, Violation

ROOT = Path(__file__).parents[3]
SEEDS = {"bank": 20, "coordination": 10, "payments": 10}


@pytest.mark.parametrize(
    ("name", "first"), [(name, first) for name, count in SEEDS.items() for first in range(0, count, 2)]
)
def test_every_promise_holds(name: str, first: int) -> None:
    for seed in range(first, first + 2):
        verdict = run_single_partition(SIMULATIONS[name].single(seed), seed)
        if isinstance(verdict, Violation):
            shown = "\n".join(verdict.trace)
            pytest.fail(f"{shown}\n{verdict.claim}\nrepeat it with: ropewalk prove {name} --seed {seed}")


@pytest.mark.parametrize("name", [name for name, each in SIMULATIONS.items() if each.single])
def test_a_seed_gives_the_same_simulation_every_time(name: str) -> None:
    assert run_single_partition(SIMULATIONS[name].single(7), 7) == run_single_partition(
        SIMULATIONS[name].single(7), 7
    )


def test_a_simulation_is_quiet_and_leaves_the_log_of_its_process_as_it_was() -> None:
    log = logging.getLogger("ropewalk")
    level = log.level
    run_single_partition(SIMULATIONS["bank"].single(3), 3)
    assert log.level == level


def test_a_seed_gives_the_same_simulation_in_any_process() -> None:
    outputs = set()
    for hash_seed in ("1", "2"):
        command = [sys.executable, "-m", "ropewalk", "prove", "bank", "--seed", "7"]
        environment = os.environ | {"PYTHONHASHSEED": hash_seed}
        *trace, verdict = subprocess.check_output(command, env=environment, cwd=ROOT, text=True).splitlines()
        outputs.add((tuple(trace), verdict.partition("(")[2]))
        assert len(trace) == TRACE_LINES
    assert len(outputs) == 1


@pytest.mark.parametrize("name", [name for name, each in SIMULATIONS.items() if each.single])
def test_no_simulation_asks_what_time_it_really_is(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    expected = run_single_partition(SIMULATIONS[name].single(4), 4)

    def refuse() -> float:
        raise AssertionError("a simulation asked for the real time")

    gc.collect()  # Finalizers of what other tests left may log, which reads the clock.
    for clock in ("time", "time_ns", "monotonic", "monotonic_ns", "perf_counter", "perf_counter_ns"):
        monkeypatch.setattr(time, clock, refuse)
    verdict = run_single_partition(SIMULATIONS[name].single(4), 4)
    monkeypatch.undo()
    assert verdict == expected


def test_simulations_are_rough_enough_to_prove_something() -> None:
    verdicts = [run_single_partition(SIMULATIONS["bank"].single(seed), seed) for seed in range(20)]
    assert sum(verdict.unknown for verdict in verdicts if not isinstance(verdict, Violation)) > 20
    assert sum(verdict.crashes for verdict in verdicts if not isinstance(verdict, Violation)) > 50
    assert sum(verdict.skipped for verdict in verdicts if not isinstance(verdict, Violation)) > 100


@pytest.mark.parametrize("seed", [100296, 100684, 100900])
def test_simulations_that_were_broken_once_hold(seed: int) -> None:
    # A snapshot in the middle of a settlement window forgot that its files were still due.
    verdict = run_single_partition(SIMULATIONS["payments"].single(seed), seed)
    assert not isinstance(verdict, Violation), verdict.claim
