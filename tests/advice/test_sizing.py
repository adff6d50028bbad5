"""The advice is the simplest design that carries the load, and one that Ropewalk can run."""

import shlex
from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from ropewalk.advice.advisor import STAGES, advise, design_of, stage_of
from ropewalk.advice.cli.summary import summary
from ropewalk.advice.profile import TYPICAL
from ropewalk.advice.rules import Case
from ropewalk.advice.sensitivity import HARDER, changed
from ropewalk.advice.sizing import LARGE_CORES, NODES_MAX, Load, Size, fits, one_partition_nodes
from ropewalk.advice.workload_file import workload_of
from ropewalk.cli.launch.serve import serve
from ropewalk.core.limits import PARTITIONS_MAX
from tests.advice.workloads import answers, workload
from tests.runtime.cluster.test_scale_out import CLUSTER_COSTS, COSTS, ROUTER_COSTS

PAY = {"name": "pay", "checks": True}
COUNT = {"name": "count", "merges": True}
POST = {"name": "post", "own": True}

SLOW = msgspec.structs.replace(TYPICAL, command_ms={1: 0.05, 3: 0.12}, writes_per_s_max=3_000)

cases = st.builds(
    lambda stated, profile: Case(workload_of(stated, name="a"), profile), answers(), st.sampled_from([TYPICAL, SLOW])
)

LADDER: list[tuple[dict[str, Any], dict[str, Any]]] = [
    (COUNT, {"writes_per_s": 40, "server_used": 0.9, "growth": 5}),
    (COUNT, {"writes_per_s": 6_000}),
    (COUNT, {"writes_per_s": 20_000}),
    (PAY, {"writes_per_s": 1_000, "write_pause_s": 0}),
    (PAY, {"writes_per_s": 20_000}),
    (PAY, {"writes_per_s": 200_000}),
    (PAY, {"write_regions": 2, "write_pause_s": 0, "survive_region_loss": False}),
    (PAY, {"survive_region_loss": True}),
    (COUNT, {"write_pause_s": 0, "writes_per_s": 20_000}),
]


@pytest.mark.parametrize(("stage", "stated"), list(zip(STAGES, LADDER, strict=True)))
def test_each_design_is_advised_with_options_that_serve_has(
    stage: str, stated: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: COSTS)
    design = design_of(Case(workload(stated[0], **stated[1]), TYPICAL))
    assert design.stage == stage
    options = {word for word in shlex.split(design.command) if word.startswith("--")}
    assert options <= {name for option in serve.params for name in option.opts}


def largest_size(load: Load) -> tuple[int, int]:
    """Return the most nodes and workers. With a home region, the nodes are a multiple of three."""
    step = 3 if load.has_home else 1
    return (3, 1) if load.is_site else (NODES_MAX // step * step, LARGE_CORES)


NEEDS_49_NODES = workload(
    POST,
    PAY,
    writes_per_s=0,
    reads_per_s=415_820,
    data_gb=7_143,
    peak_over_mean=1,
    growth=1,
    write_pause_s=1e6,
    loss_s=3_600,
    survive_region_loss=True,
)


@example(Case(NEEDS_49_NODES, SLOW), "data_gb", 7)
@given(cases, st.sampled_from(["writes_per_s", "reads_per_s", "data_gb"]), st.floats(1, 30))
def test_more_load_never_gives_a_simpler_design(case: Case, key: str, factor: float) -> None:
    more = changed(case, {key: getattr(case.workload, key) * factor})
    assert stage_of(more) >= stage_of(case)
    assert more.size[:2] >= min(case.size[:2], largest_size(more.load()))


@given(cases, st.sampled_from(["write_pause_s", "loss_s"]), st.floats(0, 1))
def test_less_tolerance_never_gives_a_simpler_design(case: Case, key: str, factor: float) -> None:
    assert stage_of(changed(case, {key: getattr(case.workload, key) * factor})) >= stage_of(case)


@given(cases)
def test_a_design_carries_its_load_and_would_not_with_one_node_or_worker_less(case: Case) -> None:
    design = design_of(case)
    size, load = Size(design.nodes, design.workers, design.partitions), case.load(is_cached=design.has_cache)
    assert size.partitions <= PARTITIONS_MAX
    step = 3 if load.has_home else 1
    assert fits(load, size, case.profile) or size[:2] == largest_size(load)
    if size.nodes > 3:
        assert not fits(load, size._replace(nodes=size.nodes - step), case.profile)
    elif size.workers > 1:
        assert not fits(load, size._replace(workers=size.workers - 1), case.profile)


@given(cases)
def test_sites_are_advised_only_if_every_operation_can_merge(case: Case) -> None:
    if design_of(case).kind == "sites":
        assert all(each.merges and not each.checks for each in case.workload.operations)


@settings(max_examples=20, deadline=None)
@given(cases)
def test_the_values_of_a_flip_lead_to_the_design_that_it_names(case: Case) -> None:
    advice = advise(case.workload, case.profile)
    assert (advice.simpler is None) == (stage_of(case) == 0)
    for flip, direction in ((advice.simpler, -1), (advice.larger, 1)):
        if flip is not None:
            assert set(flip.at) <= set(HARDER)
            flipped = stage_of(changed(case, flip.at))
            assert (STAGES[flipped], (flipped - stage_of(case)) * direction > 0) == (flip.stage, True)


def test_a_region_is_sized_for_its_own_share() -> None:
    world = Case(
        workload(PAY, writes_per_s=120_000, data_gb=200_000, write_regions=4, survive_region_loss=False), TYPICAL
    )
    assert world.size == Case(workload(PAY, writes_per_s=30_000, data_gb=50_000), TYPICAL).size


def test_a_site_also_applies_the_writes_of_the_others() -> None:
    load = Case(workload(COUNT, writes_per_s=400, write_regions=4, write_pause_s=0), TYPICAL).load()
    assert (load.writes_per_s, load.merged_per_s, load.data_gb) == (100, 300, 10)


@pytest.mark.parametrize(("reads_per_s", "has_cache"), [(5, False), (4_000, False), (30_000, True)])
def test_a_blog_gets_a_cache_when_it_needs_one_and_no_replicas(
    reads_per_s: int, monkeypatch, *, has_cache: bool
) -> None:
    monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: COSTS)
    design = design_of(Case(workload(POST, writes_per_s=0.01, reads_per_s=reads_per_s), TYPICAL))
    assert (design.stage, design.has_cache) == ("one process", has_cache)


def test_a_site_gets_no_workers_and_says_when_that_is_too_little() -> None:
    advice = advise(workload(COUNT, writes_per_s=20_000, write_pause_s=0), TYPICAL)
    assert (advice.design.workers, [each.rule for each in advice.contradictions]) == (1, ["X5"])


def test_a_bank_gets_no_cache() -> None:
    assert not design_of(Case(workload(PAY, POST, reads_per_s=100_000), TYPICAL)).has_cache


def test_no_speed_in_the_table_exceeds_the_limit_in_the_reason() -> None:
    advice = advise(workload(PAY, writes_per_s=30_000), TYPICAL)
    assert max(each.writes_per_s for each in advice.predicted) <= (advice.reasons[0].limit or 0)


def test_a_single_process_gets_a_single_partition() -> None:
    assert Case(workload(COUNT, writes_per_s=115, code_ms=5), TYPICAL).size == Size(1, 1, 1)


def test_slow_code_needs_more_partitions_and_limits_one_key() -> None:
    advice = advise(workload(PAY, writes_per_s=900, reads_per_s=0, hottest_key=0.5, code_ms="5 ms"), TYPICAL)
    assert (advice.design.partitions, [each.rule for each in advice.contradictions]) == (10, ["X2"])
    assert max(each.writes_per_s for each in advice.predicted) < 200


def test_spanning_writes_need_more_cores_and_one_queue_limits_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: COSTS)
    plain, spanning, few_jobs, jobs = (
        advise(workload(PAY, writes_per_s=6_000, **stated), TYPICAL)
        for stated in ({}, {"spanning_share": "100%"}, {"job_share": 0.5}, {"job_share": 1})
    )
    assert plain.design.workers < jobs.design.workers < spanning.design.workers
    assert any("fewer than 6 partitions would lower capacity" in each for each in spanning.not_yet)
    assert (few_jobs.contradictions, [each.rule for each in jobs.contradictions]) == ([], ["X9"])


def test_transfers_that_one_core_can_run_stay_on_one_partition_of_three_nodes() -> None:
    advice = advise(workload(PAY, writes_per_s=500, reads_per_s=0, spanning_share=1), TYPICAL)
    assert (advice.design.nodes, advice.design.partitions) == (3, 1)
    assert any(each.startswith("Keep one partition") for each in advice.not_yet)


@pytest.mark.parametrize(("writes_per_s", "nodes"), [(2_000, 3), (4_500, 5), (50_000, None)])
def test_followers_carry_a_load_up_to_the_limit_of_their_leader(writes_per_s: int, nodes: int | None) -> None:
    assert one_partition_nodes(Load(writes_per_s), TYPICAL) == nodes


def test_one_partition_is_tried_before_a_split_for_slow_code() -> None:
    advice = advise(workload(PAY, writes_per_s=500, reads_per_s=0, code_ms=2), TYPICAL)
    assert advice.design.partitions > 1
    assert "first try one partition on" in advice.design.setup


def test_an_outgrown_server_is_sized_with_the_writes_that_span_its_partitions() -> None:
    for reads_per_s in range(0, 10_000, 250):
        case = Case(workload(PAY, server_used=1, growth=5, spanning_share=1, reads_per_s=reads_per_s), TYPICAL)
        assert fits(case.load(), case.size, TYPICAL)


def test_the_measured_costs_of_nodes_enlarge_only_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    def workers(costs: object, operation: Any) -> int:
        monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: costs)
        return Case(workload(operation, writes_per_s=6_000), TYPICAL).size.workers

    assert workers(CLUSTER_COSTS, COUNT) == workers(COSTS, COUNT)
    assert workers(CLUSTER_COSTS, PAY) > workers(COSTS, PAY)


@pytest.mark.parametrize(
    ("operation", "writes_per_s", "advised"),
    [
        (COUNT, 100, ""),
        (COUNT, 8_000, "--workers 5 --partitions 5 --routers 1."),
        (COUNT, 20_000, "--workers 11 --partitions 11 --routers 2."),
        (PAY, 20_000, "behind 3 processes of `ropewalk route`"),
    ],
)
def test_routers_are_advised_where_they_save_cores(operation, writes_per_s, advised, monkeypatch) -> None:
    monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: ROUTER_COSTS)
    stated = workload(operation, writes_per_s=writes_per_s, reads_per_s=0)
    advice = advise(stated, TYPICAL)
    assert advised in advice.design.routing
    assert any(line.startswith("Router ") for line in summary(stated, advice)) == bool(advised)


def test_a_read_has_its_measured_share_of_the_cost_of_a_write(monkeypatch) -> None:
    monkeypatch.setattr("ropewalk.advice.sizing.measured_costs", lambda: COSTS)
    mixes = [workload(COUNT, writes_per_s=writes, reads_per_s=reads) for writes, reads in ((200, 0), (100, 400))]
    assert [design_of(Case(each, TYPICAL)).utilisation for each in mixes] == [0.064, 0.064]


def test_a_slower_machine_needs_more_workers() -> None:
    stated = workload(COUNT, writes_per_s=10_000)
    assert Case(stated, SLOW).size[:2] > Case(stated, TYPICAL).size[:2]


@pytest.mark.parametrize(("stated", "nodes"), [({}, 1), ({"loss_s": 0}, 3), ({"write_pause_s": 10}, 3)])
def test_ships_that_merge_get_one_machine_each_unless_they_state_a_need_for_more(stated: Any, nodes: int) -> None:
    ships = workload(
        COUNT | {"harm": "law"}, writes_per_s=5, write_regions=60, **{"write_pause_s": "1 hour", **stated}
    )
    design = design_of(Case(ships, TYPICAL))
    assert (design.kind, design.sites, design.nodes) == ("sites", 60, nodes)


def test_an_issuer_that_may_lose_nothing_gets_one_cluster_that_survives_a_region() -> None:
    issuer = Case(workload(PAY, writes_per_s="3,000 TPS", write_regions=2, loss_s=0), TYPICAL)
    design = design_of(issuer)
    assert (design.kind, design.sites, design.nodes, issuer.load().writes_per_s) == ("stretched", 1, 3, 3_000)
    apart = design_of(changed(issuer, {"survive_region_loss": False}))
    assert (apart.kind, "its keys are unavailable" in apart.region_loss) == ("regions", True)


@pytest.mark.parametrize(("region_ms", "conflicts"), [("80 ms", ["X8"]), (10, [])])
def test_a_bound_on_latency_allows_only_near_regions(region_ms: object, conflicts: list[str]) -> None:
    advice = advise(workload(PAY, survive_region_loss="yes", latency_ms="0.05 s", region_ms=region_ms), TYPICAL)
    assert (advice.placement, [each.rule for each in advice.contradictions]) == ("distributed", conflicts)
