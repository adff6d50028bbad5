"""Simulated clusters of whole nodes: nothing is lost though any node dies or is deposed at any step."""

from ropewalk.testing.cluster.simulated_nodes import run_nodes
from ropewalk.testing.verdict import Passed, Violation
from ropewalk.testing.workloads.cluster_scenarios import run_cluster
from ropewalk.testing.workloads.transactions import TransfersOnNodes

STEPS = 4_000
"""A small cluster has about as many seeds with another step each."""


def held(verdict: Passed | Violation) -> Passed:
    assert isinstance(verdict, Passed), f"{verdict.claim}\n" + "\n".join(verdict.trace)
    return verdict


def test_a_seed_gives_the_same_cluster_again() -> None:
    def run() -> Passed:
        transfers = TransfersOnNodes(1, coordinators=1)
        return held(run_nodes(transfers.service, transfers, 5, nodes=3, seconds=1.0))

    assert run() == run()


def test_five_nodes_with_16_partitions_keep_their_promises() -> None:
    transfers = TransfersOnNodes(14, coordinators=2)
    found = held(run_nodes(transfers.service, transfers, 2, nodes=5, seconds=1.0))
    assert found.acknowledged > 0
    assert found.messages > 0


def test_a_node_is_emptied_and_refilled_under_load() -> None:
    transfers = TransfersOnNodes(2, coordinators=1)
    found = held(run_nodes(transfers.service, transfers, 1, nodes=4, seconds=1.0, kinds=["empty"]))
    assert "empty node-" in found.trace[0]


def test_a_node_that_dies_or_is_deposed_at_any_step_breaks_nothing() -> None:
    struck = [held(run_cluster(seed)) for seed in range(901, STEPS, 502)]
    assert all("node-" in found.trace[0] for found in struck), "each has its fault"
