"""Titles in worlds full of faults, and a planted bug that is found there."""

import pytest

from ropewalk.systems.media import machine
from ropewalk.systems.media.workloads import Encoders
from ropewalk.testing.simulation.single_partition import run_single_partition
from ropewalk.testing.verdict import Violation


def test_no_fault_leaves_a_list_without_its_files() -> None:
    for seed in range(8):
        verdict = run_single_partition(Encoders(), seed)
        assert not isinstance(verdict, Violation), f"{verdict.claim}: ropewalk prove media --seed {2 * seed}"


def test_a_file_that_is_forgotten_while_a_list_names_it_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(machine, "files_in", lambda segments: iter([segment.file for segment in segments[-1:]]))
    monkeypatch.setattr(machine, "_lists_of", lambda *_: iter(()))
    verdicts = [run_single_partition(Encoders(), seed) for seed in range(8)]
    assert any(isinstance(verdict, Violation) for verdict in verdicts)
