"""Simulated clusters move replicas safely under joins, losses and cuts, and the simulation finds planted bugs."""

from ropewalk.cli.proving.prove_workloads import run_seed
from ropewalk.core.partitioning import log_name
from ropewalk.core.placement import nodes_of
from ropewalk.core.replica_moves import MovePlanner, ReplicaReport
from ropewalk.testing.simulation import placement
from ropewalk.testing.verdict import Passed, Violation


def claim_found(seeds=range(20)):
    verdicts = map(placement.run_placement, seeds)
    return next((each.claim for each in verdicts if isinstance(each, Violation)), "nothing was found")


def misread_reports(monkeypatch, misread):
    is_succeeded = MovePlanner._is_succeeded

    def planted(planner, log, position, others):
        reports = {name: {log: misread(each[log])} for name, each in others.items() if log in each}
        return is_succeeded(planner, log, position, reports)

    monkeypatch.setattr(MovePlanner, "_is_succeeded", planted)


def test_small_clusters_keep_every_promise():
    assert claim_found(range(5)) == "nothing was found"


def test_a_seed_gives_the_same_run_again():
    verdict = run_seed("placement", 7)
    assert isinstance(verdict, Passed)
    assert verdict.moved > 0
    assert verdict == run_seed("placement", 7)


def test_a_drop_behind_a_successor_that_lags_is_found(monkeypatch):
    misread_reports(monkeypatch, lambda report: ReplicaReport(10**9, report.is_surplus))
    assert "successors have caught up" in claim_found()


def test_nodes_that_each_leave_a_partition_to_the_other_are_found(monkeypatch):
    misread_reports(monkeypatch, lambda report: ReplicaReport(report.position))
    assert "last replica" in claim_found(range(29, 300))


def test_a_lost_node_that_is_never_replaced_is_found(monkeypatch):
    monkeypatch.setattr(MovePlanner, "_gone", lambda *_: [])
    assert "reach their placement" in claim_found()


def test_a_placement_by_remainders_is_found_to_move_too_much(monkeypatch):
    def place(roster, service, partitions):
        names = sorted(nodes_of(roster, service, partitions))
        replicas = range(min(len(names), *(entry.replicas for entry in roster.values())))
        return {log_name(service, n): [names[(n + k) % len(names)] for k in replicas] for n in range(partitions)}

    monkeypatch.setattr(placement, "place", place)
    assert "moves about one node's share" in claim_found()
