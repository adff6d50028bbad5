"""No design contradicts the warnings and figures of its own advice."""

import re

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ropewalk.advice.advisor import advise
from ropewalk.advice.profile import TYPICAL
from ropewalk.advice.workload_file import workload_of
from ropewalk.runtime.cluster.scale_out import measured_costs
from tests.advice.workloads import answers

SETTLE = {"name": "settle", "checks": True}
BANKS = {"operations": [SETTLE], "writes_per_s": 2_000, "survive_region_loss": True, "spanning_share": 1}
OUTGROWN = {"operations": [SETTLE], "server_used": 1, "growth": 5, "spanning_share": 1}
NEAR_A_SPLIT = st.fixed_dictionaries(
    {"spanning_share": st.sampled_from([0, 0.005, 0.2, 0.5, 1]), "survive_region_loss": st.booleans()},
    optional={
        "writes_per_s": st.integers(500, 4_000),
        "reads_per_s": st.integers(0, 20_000),
        "latency_ms": st.integers(1, 400),
        "region_ms": st.integers(5, 200),
        "code_ms": st.sampled_from([0.01, 2, 50]),
    },
)


def test_only_one_machine_with_several_workers_is_advised_to_try_optimistic_ones():
    designs = [
        advise(workload_of(BANKS | stated, name="a"), TYPICAL).design
        for stated in ({}, {"survive_region_loss": False, "write_pause_s": 3_600, "loss_s": 3_600, "code_ms": 1})
    ]
    assert [(each.nodes == 1, "--optimistic" in each.setup) for each in designs] == [(False, False), (True, True)]


def contradictions(stated):
    """Yield the contradictions that a reader could find in the advice."""
    workload = workload_of(stated, name="a")
    advice = advise(workload, TYPICAL)
    design, conflicts = advice.design, {each.rule for each in advice.contradictions}
    has_home = "move --region" in design.setup
    leaders = min(design.partitions, design.workers * (design.nodes // 3 if has_home else design.nodes))
    share = 0 if design.kind == "sites" or design.partitions == 1 else workload.spanning_share
    for least in re.findall(r"fewer than (\d+) partitions would lower", " ".join(advice.not_yet)):
        if share and leaders < int(least):
            yield "it is smaller than its own limit"
    if share and any(each.rule in ("P4", "P8") and each.value > each.limit for each in advice.reasons):
        costs = measured_costs()
        if costs.capacity(partitions=leaders, processes=leaders, spanning_share=share, nodes=design.nodes) < 1:
            yield "it splits for more writes, and takes fewer"
    if design.utilisation > 0.7 and "X5" not in conflicts:
        yield "it is overloaded without a conflict"
    if 0 < workload.latency_ms < design.write_ms - 0.05 and "X8" not in conflicts:
        yield "it is too slow without a conflict"
    if any(each.write_ms > design.write_ms for each in advice.operations):
        yield "an operation is slower than the slowest write"
    if design.kind == "stretched":
        trips = (3 if share >= 0.02 else 1) + (workload.write_regions > 1)
        if not has_home or design.write_ms < trips * (workload.region_ms or TYPICAL.region_ms):
            yield "it is faster than the network"
        second_trips_ms = design.commits * (workload.region_ms or TYPICAL.region_ms)
        if design.fast_failover_write_ms != pytest.approx(design.write_ms + second_trips_ms, abs=0.2):
            yield "fast failover doesn't cost a round trip for each commit"
        if design.nodes % 3:
            yield "its machines can't be spread evenly"
        [pause_s] = re.findall(r"up to (\d+) s", design.region_loss)
        if workload.write_pause_s < int(pause_s) and not conflicts & {"X1", "X10"}:
            yield "it pauses too long without a conflict"


@settings(max_examples=30, deadline=None)
@given(answers(), NEAR_A_SPLIT)
@example(BANKS, {})
@example(BANKS, {"writes_per_s": 10, "reads_per_s": 20_000, "write_pause_s": 5})
@example(BANKS, {"write_regions": 2, "survive_region_loss": False})
@example(OUTGROWN, {})
def test_a_design_agrees_with_its_advice(stated, more):
    assert [*contradictions(stated | more)] == []


@pytest.mark.parametrize(
    ("name", "planted", "stated", "finding"),
    [
        ("sizing._leaders_min", lambda *_: 1, OUTGROWN, "it splits for more writes, and takes fewer"),
        ("rules.SPANNING_COMMITS", 1, BANKS, "it is faster than the network"),
    ],
)
def test_a_planted_contradiction_is_found(name, planted, stated, finding, monkeypatch):
    monkeypatch.setattr(f"ropewalk.advice.{name}", planted)
    assert [*contradictions(stated)] == [finding]
