"""Simulations of blobs hold, and find planted bugs."""

import pytest

from ropewalk.cli.proving.prove_workloads import run_seed
from ropewalk.replication.blobs.replicated_store import ReplicatedBlobStore
from ropewalk.storage.blobs import files
from ropewalk.testing.simulation.blobs import run_blobs
from ropewalk.testing.verdict import Passed, Violation

SEEDS = 6


def test_no_wrong_byte_is_served_and_every_copy_comes_back() -> None:
    verdicts = [run_blobs(seed) for seed in range(SEEDS)]
    assert [verdict for verdict in verdicts if isinstance(verdict, Violation)] == []
    held = [verdict for verdict in verdicts if isinstance(verdict, Passed)]
    assert all(verdict.acknowledged for verdict in held)
    assert sum(verdict.reads for verdict in held) > 10 * sum(verdict.lost for verdict in held)
    assert sum(verdict.crashes for verdict in held) > SEEDS


def test_the_same_seed_gives_the_same_simulation() -> None:
    assert run_seed("media", 3) == run_blobs(3)


def claim_found() -> str:
    verdicts = (run_blobs(seed) for seed in range(2 * SEEDS))
    return next((verdict.claim for verdict in verdicts if isinstance(verdict, Violation)), "nothing was found")


def test_a_store_that_takes_changed_files_for_sound_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files._Stamp, "of", classmethod(lambda cls, stat: cls(stat.st_ino, stat.st_size, 0)))
    assert "broken invariant" in claim_found()


def test_nodes_that_restore_nothing_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ReplicatedBlobStore, "_belonging", lambda *_: lambda _: False)
    assert "a copy is where it belongs" in claim_found()
