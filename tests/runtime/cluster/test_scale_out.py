"""Measured costs reach the estimates, the advice and the manual."""

import json

import msgspec
import pytest

from benchmarks.capacity.loads import JOB, ONE_ROW, QUERY, TWO_ROWS, WORKFLOW
from benchmarks.capacity.rounds import Capacity
from benchmarks.harness.environment import look_around
from benchmarks.harness.report import Report, to_json
from benchmarks.measures import Result
from benchmarks.rows.scale_out import bound, query_cost
from benchmarks.scale_out import players
from ropewalk import open_engine, open_node
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.runtime.cluster.scale_out import CommandScaling, ScaleOutCosts, measured_costs
from ropewalk.runtime.service.online_split import SPLITTER, SplitRequest
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tools.reference.measured import RESULTS
from tools.reference.scale_out import capacity_tables, costs_in

COSTS = ScaleOutCosts(
    {
        "one_row": CommandScaling(1, {2: 1.5, 8: 4.5}),
        "two_rows": CommandScaling(1, {2: 0.5, 8: 1.4}),
        "job": CommandScaling(2, {8: 3}),
        "workflow": CommandScaling(8, {8: 4}),
        "query": CommandScaling(0.25, {2: 1, 8: 4}),
    },
    spanning_cost=3,
)
"""Fixed ratios, so that tests don't change with each measurement."""

CLUSTER_COSTS = ScaleOutCosts(
    {
        **COSTS.kinds,
        "one_row": CommandScaling(1, {2: 1.5, 8: 4.5}, {3: 0.8, 6: 1.05}),
        "two_rows": CommandScaling(1, {2: 0.5, 8: 1.4}, {3: 0.4, 6: 0.5}),
    },
    spanning_cost=3,
)

ROUTER_COSTS = ScaleOutCosts(
    {**COSTS.kinds, "one_row": CommandScaling(1, {2: 1.2, 8: 3}, routed_bounds={2: 1.8, 8: 7.2}, router_cost=0.2)},
    spanning_cost=3,
)


@pytest.mark.parametrize(
    ("partitions", "processes", "share", "capacity"),
    [(1, 8, 1, 1), (4, 4, 0, 2.5), (16, 16, 0, 8.5), (2, 8, 0.5, 0.75), (4, 1, 0, 1), (4, 1, 1, 0.4)],
)
def test_capacity_follows_the_leaders_and_the_commands_that_span_partitions(partitions, processes, share, capacity):
    assert COSTS.capacity(partitions=partitions, processes=processes, spanning_share=share) == pytest.approx(capacity)


@pytest.mark.parametrize(
    ("nodes", "leaders", "share", "capacity"),
    [(1, 6, 0, 3.5), (6, 6, 0, 1.05), (6, 6, 1, 0.5), (6, 1, 0, 8 / 3), (3, 6, 0, 1.4), (8, 8, 0, 1.35)],
)
def test_a_cluster_has_the_capacity_that_was_measured_on_nodes(nodes, leaders, share, capacity):
    estimate = CLUSTER_COSTS.capacity(partitions=leaders, processes=8, spanning_share=share, nodes=nodes)
    assert estimate == pytest.approx(capacity)


@pytest.mark.parametrize(
    ("workers", "options", "capacity"),
    [
        (2, {}, 1.2),
        (2, {"routers": 1}, 1.8),
        (8, {"routers": 1}, 5),
        (8, {"routers": 2}, 7.2),
        (8, {"query_share": 0.8}, 24 / 7),
    ],
)
def test_capacity_follows_the_reads_and_ends_at_the_router(workers, options, capacity):
    estimate = ROUTER_COSTS.capacity(partitions=workers, processes=workers, spanning_share=0, **options)
    assert estimate == pytest.approx(capacity)


def test_the_ratios_and_their_tables_are_fresh():
    assert costs_in(RESULTS) == measured_costs(), "run `make reference`"
    for table in capacity_tables(RESULTS):
        assert table in (RESULTS.parents[1] / "docs/operations/scaling.md").read_text()


def test_saved_results_become_the_ratios(tmp_path):
    measures = [query_cost("POST", Capacity(1, 50, 50), Capacity(1, 200, 200))]
    for load, known in zip((ONE_ROW, TWO_ROWS, JOB, WORKFLOW, QUERY), COSTS.kinds.values(), strict=True):
        measures.append(bound("8 workers", load, Capacity(8, 100 * known.cost, worker_us=50)))
        routed = Capacity(8, 100 * known.cost, worker_us=20, router_us=25)
        measures.append(bound("8 workers with a router", load, routed))
    report = Report(look_around(tmp_path)).with_row("scale-out", Result(measures))
    results = json.loads(RESULTS.read_bytes())
    results["measures"] += json.loads(to_json(report))["measures"]
    (saved := tmp_path / "results.json").write_text(json.dumps(results))
    for kind, known in COSTS.kinds.items():
        each = costs_in(saved).kinds[kind]
        figures = each.cost, each.bound(8), each.routed().bound(8), each.router_cost
        assert figures == pytest.approx((known.cost, 2 * known.cost, 5 * known.cost, 0.25))


def test_a_split_warns_if_it_would_lower_capacity():
    async def main():
        service = players.app.service()
        async with open_node(service, open_engine("memory:"), check=False, clock_ns=virtual_loop().now_ns) as node:

            async def warnings_after(command, **arguments):
                call = command.call_from(msgspec.json.encode(arguments))
                for _ in range(110):
                    await EmbeddedBackend(node).call(command, call, Options())
                return (await SPLITTER.of(service)(node).begin(SplitRequest(4, dry_run=True), None)).warnings

            for name in "ab":
                assert await warnings_after(players.register, name=name) == []
            [warning] = await warnings_after(players.two_rows, name="a", rival="b")
            assert "lower capacity" in warning

    run_virtual(main())
