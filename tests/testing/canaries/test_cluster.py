"""Planted bugs of clusters: a simulated one of three nodes finds each within some seeds.

The first seed is one that found it when this was written, so that it seldom takes more than one.
"""

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from ropewalk.core import partition
from ropewalk.core.chain import Head, Link, Position
from ropewalk.runtime.partition.leader import Leader
from ropewalk.storage.local.shared_memory import SharedMemoryLog
from ropewalk.testing.cluster import simulated_nodes
from ropewalk.testing.cluster.simulated_nodes import run_nodes
from ropewalk.testing.verdict import Violation
from ropewalk.testing.workloads.transactions import TransfersOnNodes
from tests.runtime.replicas import test_replicas
from tests.support.known_seeds import known_first

SEEDS = 20
FAULTS = ("kill", "stop", "cut", "clock", "lead")


def claim_found(*, first: int = 0, seeds: int = SEEDS, faults: Sequence[str] = FAULTS, seconds: float = 2.0) -> str:
    """The first broken promise in so many clusters."""
    for seed in known_first(range(first, first + seeds)):
        transfers = TransfersOnNodes(1, coordinators=1)
        verdict = run_nodes(transfers.service, transfers, seed, nodes=3, seconds=seconds, kinds=faults)
        if isinstance(verdict, Violation):
            return verdict.claim
    return "nothing was found"


def test_without_a_bug_nothing_is_found() -> None:
    assert claim_found(seeds=3) == "nothing was found"


def test_a_log_that_answers_before_its_quorum_has_the_record(monkeypatch: pytest.MonkeyPatch) -> None:
    append: Callable[..., Any] = simulated_nodes._Log.append

    async def append_hastily(log: Any, payload: bytes) -> Position:
        if log._random.random() < 0.02:
            # The server that had it dies.
            return Position(await log._log.last() + 1)
        return Position(await append(log, payload))

    monkeypatch.setattr(simulated_nodes._Log, "append", append_hastily)
    assert claim_found() != "nothing was found"


def test_a_leader_that_trusts_its_own_end_of_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Two nodes show it without chance: one is deposed, and has not noticed."""

    async def newest(leader: Any, queries: int = 0) -> Position:
        return Position(leader._partition.applied.position)

    monkeypatch.setattr(Leader, "newest", newest)
    with pytest.raises(AssertionError, match="assert 1 == 11"):
        test_replicas.test_a_leader_that_was_deposed_unnoticed_gives_no_old_answer_to_a_strong_read()


def test_a_log_that_is_trimmed_behind_one_node_s_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    async def trim(log: Any, *, through: Position) -> None:
        await log._common.trim(through=through)

    monkeypatch.setattr(SharedMemoryLog, "trim", trim)
    assert "every record can be read again" in claim_found()


def test_a_deposed_leader_whose_records_still_count(monkeypatch: pytest.MonkeyPatch) -> None:
    def follow(head: Head, link: Link) -> Head | None:
        return Head(link.position, link.checksum) if link.follows.position <= head.position else None

    monkeypatch.setattr(partition, "follow", follow)
    assert claim_found() != "nothing was found"
