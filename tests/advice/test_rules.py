"""The table of rules: each decides something, and says at which value it would decide otherwise."""

from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ropewalk.advice import rules
from ropewalk.advice.advisor import LEVELS, Advice, advise, engine_text, placement_of, turning
from ropewalk.advice.cli.html_report import page
from ropewalk.advice.failure_modes import DESIGNS, FAILURES, NOT_MANAGED
from ropewalk.advice.profile import TYPICAL, Machine
from ropewalk.advice.rules import Case
from ropewalk.advice.sensitivity import changed
from ropewalk.advice.workload import NUMBERS
from ropewalk.advice.workload_file import workload_of
from ropewalk.storage.ports import read_levels
from tests.advice.workloads import answers, workload

STRONG = {"name": "pay", "checks": True}
MERGED = {"name": "count", "merges": True}

DECIDES: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "C1": ({"name": "a", "checks": True, "own": True}, {}),
    "C2": ({"name": "a", "harm": "law", "own": True}, {}),
    "C3": ({"name": "a", "harm": "money", "merges": True, "follows": True, "own": True}, {}),
    "C4": ({"name": "a", "own": True}, {}),
    "C5": ({"name": "a"}, {}),
    "P1": (MERGED, {"write_regions": 2}),
    "P7": (STRONG, {"reads_per_s": 50_000}),
    "S1": (MERGED, {"writes_per_s": 40, "server_used": 0.9, "growth": 3}),
    "X5": (MERGED, {"writes_per_s": 1e8}),
    "P2": (MERGED, {"write_pause_s": 0}),
    "P3": (STRONG, {"writes_per_s": 10_001}),
    "P4": (MERGED, {"server_used": 0.6, "growth": 2}),
    "P5": (MERGED, {"data_gb": 60_001}),
    "P6": (MERGED, {"writes_per_s": 5_000, "data_gb": 60_000, "server_used": 0.9, "write_pause_s": 1}),
    "F1": (MERGED, {"write_pause_s": 3_600, "loss_s": 3_600}),
    "F2": (STRONG, {"write_pause_s": 3_600}),
    "F3": (MERGED, {"write_pause_s": 119}),
    "F4": (MERGED, {"write_pause_s": 4}),
    "F5": (MERGED, {"write_pause_s": 0}),
    "E2": (STRONG, {}),
    "E3": (MERGED, {}),
    "E4": (MERGED, {"write_pause_s": 120}),
    "E5": (MERGED, {"writes_per_s": 200_000}),
    "E7": (MERGED, {"writes_per_s": 10, "reads_per_s": 20_000}),
    "H1": (MERGED, {"needs": ["place"]}),
    "H2": (MERGED, {"database_people": 0, "peak_over_mean": 1}),
    "H3": (MERGED, {"database_people": 9, "peak_over_mean": 5}),
    "H4": (MERGED, {"database_people": 2, "peak_over_mean": 4.9}),
    "H5": (MERGED, {"database_people": 1}),
    "X1": (STRONG, {"write_pause_s": 0}),
    "X2": (MERGED, {"writes_per_s": 1e6, "hottest_key": 0.5}),
    "X3": (STRONG, {"write_regions": 2, "survive_region_loss": False}),
    "X6": (STRONG, {"write_regions": 2}),
    "X7": (MERGED, {"write_regions": 2, "survive_region_loss": True, "loss_s": 0}),
    "X8": (STRONG, {"latency_ms": 1}),
    "X9": (STRONG, {"writes_per_s": 50_000, "job_share": 1}),
    "X10": (STRONG, {"survive_region_loss": True, "write_pause_s": 5}),
    "P9": (STRONG, {"survive_region_loss": True}),
    "F6": (STRONG, {"survive_region_loss": True}),
    "P8": (STRONG, {"writes_per_s": 9_000}),
    "E1": (STRONG, {"reads_per_s": 50_000}),
    "X4": (STRONG, {"write_pause_s": 3_600, "loss_s": 0}),
}
"""For each rule an operation and answers for which it holds; those above it in its table do not."""


def named(advice: Advice) -> set[str]:
    said = (advice.operations, advice.reasons, advice.contradictions, advice.others)
    return {each.rule for group in said for each in group}


@pytest.mark.parametrize("rule", DECIDES)
def test_each_rule_decides_an_example(rule: str) -> None:
    operation, stated = DECIDES[rule]
    assert rule in named(advise(workload(operation, **stated), TYPICAL))


def test_every_rule_has_an_example() -> None:
    tables = (rules.CONSISTENCY, rules.PLACEMENT, rules.COPIES, rules.HOSTING, rules.CONTRADICTIONS, rules.OTHERS)
    written = {rule.name for table in (*tables, rules.PARTITIONS) for rule in table} | {
        rules.NOT_DISTRIBUTED.name,
        rules.REPLICAS.name,
        rules.LARGER_SERVER.name,
    }
    assert written == set(DECIDES)


@settings(max_examples=8)
@given(stated=answers(), random=st.randoms(use_true_random=False))
def test_the_order_of_operations_changes_nothing(stated: dict[str, Any], random: Any) -> None:
    shuffled = random.sample(stated["operations"], len(stated["operations"]))
    first = advise(workload_of(stated, name="a"), TYPICAL)
    second = advise(workload_of({**stated, "operations": shuffled}, name="a"), TYPICAL)
    assert msgspec.structs.replace(first, operations=()) == msgspec.structs.replace(second, operations=())
    assert sorted(map(msgspec.json.encode, first.operations)) == sorted(map(msgspec.json.encode, second.operations))


@settings(max_examples=20)
@given(answers())
@example({"operations": [MERGED], "server_used": 5e-324})
@example({"operations": [MERGED], "server_used": 0.5, "growth": 0.1})
def test_a_turn_turns_the_placement(stated: dict[str, Any]) -> None:
    before = workload_of(stated, name="a")
    advice = advise(before, TYPICAL)
    for turn in advice.turns:
        exceeds = (
            1 if turn.key in ("writes_per_s", "reads_per_s", "data_gb") and turn.placement == "distributed" else 0
        )
        at: Any = turn.at + exceeds
        turned = placement_of(changed(Case(before, TYPICAL), {turn.key: at}))
        assert turned == turn.placement != advice.placement
        assert NUMBERS[turn.key].least <= turn.at <= NUMBERS[turn.key].most


def test_the_usual_boundary_turns_the_advice() -> None:
    near = advise(workload(STRONG, writes_per_s=8_000, reads_per_s=0), TYPICAL).turns[0]
    assert (near.key, near.at, near.placement, near.is_near) == ("writes_per_s", 10_000, "distributed", True)
    far = advise(workload(STRONG, writes_per_s=1_200), TYPICAL).turns
    assert [turn.is_near for turn in far if turn.key == "writes_per_s"] == [False]


@pytest.mark.parametrize(
    ("answers", "says"),
    [
        ({"server_used": 0.5, "growth": 1.2}, "growth from 1.2 to 2.001. Then several servers should take writes."),
        ({"writes_per_s": 6_000}, "writes_per_s from 6,000 to more than 10,000. Then several"),
        (
            {"writes_per_s": 11_000},
            "writes_per_s from 11,000 to 10,000 or less. Then one server that takes all writes",
        ),
        ({"writes_per_s": 9_000}, "less than 30 % away"),
        ({"write_regions": 2, "data_gb": 1e6}, "No change of a single answer"),
    ],
)
def test_the_smallest_change_is_told_as_an_answer_that_turns(answers: dict[str, Any], says: str) -> None:
    stated = workload(STRONG, reads_per_s=0, **answers)
    advice = advise(stated, TYPICAL)
    assert says in turning(stated, advice.turns)
    assert turning(stated, advice.turns) in page(stated, advice, TYPICAL)


@pytest.mark.parametrize(
    ("growth", "told"), [(1, "reaches 1 times"), (0.5, "reaches 1 times"), (2, "reaches 4 times")]
)
def test_a_full_server_is_told_by_its_highest_load(growth: float, told: str) -> None:
    reasons = advise(workload(MERGED, server_used=1, growth=growth), TYPICAL).reasons
    assert [told in each.text for each in reasons if each.rule in ("P4", "S1")] == [True]


def test_a_measured_boundary_has_the_profile_as_its_source() -> None:
    measured = msgspec.structs.replace(TYPICAL, name="here", machine=Machine("h", "x", 2), measured_at="2026-12-24")
    stated = workload(STRONG, writes_per_s=20_000, reads_per_s=0)
    reason = advise(stated, measured).reasons[1]
    assert (reason.rule, reason.source) == ("P8", "measured: here, 2026-12-24")
    assert advise(stated, TYPICAL).reasons[1].source.startswith("assumed")


def test_a_slow_profile_changes_the_design_but_not_whether_to_distribute() -> None:
    stated = workload(STRONG, writes_per_s=9_000, reads_per_s=0)
    advice = advise(stated, msgspec.structs.replace(TYPICAL, writes_per_s_max=843.26))
    assert (advice.placement, advice.design.partitions) == ("centralised", 11)
    assert "more than 10,000" in turning(stated, advice.turns)


def test_several_reasons_to_distribute_are_turned_by_no_single_answer() -> None:
    assert advise(workload(STRONG, writes_per_s=20_000, write_regions=2), TYPICAL).turns == []


def test_every_design_says_what_fails() -> None:
    assert set(FAILURES) == set(DESIGNS)
    events = {tuple(each.event for each in failures) for failures in FAILURES.values()}
    assert len(events) == 1


@pytest.mark.parametrize(
    ("answers", "lacks"),
    [
        ({"write_pause_s": 0, "loss_s": 0}, "asynchronously"),
        ({"data_gb": "2 TB"}, "not with 2 TB"),
        ({"writes_per_s": 500_000}, "only been simulated"),
        ({"write_regions": 2, "operations": [{"name": "edit"}]}, "separate clusters"),
        ({"write_pause_s": 0}, ""),
        ({"write_pause_s": 60}, ""),
        ({"write_pause_s": 3_600, "loss_s": 3_600}, ""),
        ({"writes_per_s": 20_000}, ""),
    ],
)
def test_advice_says_what_ropewalk_does_not_do_yet(answers: dict[str, Any], lacks: str) -> None:
    own = advise(workload(MERGED, database_people=2, **answers), TYPICAL)
    assert [lacks in text for text in own.not_yet] == [True] * bool(lacks)
    managed = advise(workload(MERGED, database_people=0, **answers), TYPICAL)
    assert managed.not_yet == [*own.not_yet, NOT_MANAGED]


@pytest.mark.parametrize(
    ("answers", "says"),
    [
        ({"write_pause_s": 3_600}, "sqlite:, which"),
        ({"write_pause_s": 60}, "nats://, with 3 copies on NATS servers."),
        (
            {"writes_per_s": 7_000, "reads_per_s": 0, "write_pause_s": 60},
            "nats://, with 3 copies and 5 partitions on",
        ),
        ({"write_regions": 3, "write_pause_s": 60}, "nats://, with 3 copies on NATS servers at each of 3 sites."),
    ],
)
def test_the_engine_is_named_for_people_too(answers: dict[str, Any], says: str) -> None:
    stated = workload(MERGED, **answers)
    advice = advise(stated, TYPICAL)
    assert says in engine_text(advice.design)
    assert says in page(stated, advice, TYPICAL)


def test_what_was_only_assumed_contradicts_nothing() -> None:
    assert advise(workload(STRONG, write_pause_s=7_200), TYPICAL).contradictions == []
    assert [
        each.rule for each in advise(workload(MERGED, write_pause_s=7_200, loss_s=0), TYPICAL).contradictions
    ] == ["X4"]


def test_each_level_is_read_with_a_class_that_there_is() -> None:
    for level in LEVELS.values():
        assert level.read in level.code
        assert hasattr(read_levels, level.read)


def test_a_cluster_across_regions_is_called_distributed() -> None:
    advice = advise(workload(STRONG, survive_region_loss=True), TYPICAL)
    assert (advice.placement, advice.design.kind) == ("distributed", "stretched")
    assert advice.decision.startswith("Distribute: writes must survive")


def test_a_simpler_design_keeps_the_ratio_of_reads_to_writes() -> None:
    at = advise(workload(STRONG, writes_per_s=300_000, reads_per_s=2_000_000), TYPICAL).simpler.at
    assert at["reads_per_s"] / at["writes_per_s"] == pytest.approx(20 / 3, rel=0.01)
