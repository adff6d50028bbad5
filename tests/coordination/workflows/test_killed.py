"""`kill -9` at each record of a workflow, in a real process on SQLite: no charge without its refund."""

from pathlib import Path

from tests.support.killed import check_each_record_was_met, runs_of


def test_whenever_the_process_is_killed_the_order_is_undone_whole(tmp_path: Path) -> None:
    runs = runs_of("tests.coordination.workflows.killed_orders", tmp_path)
    check_each_record_was_met(runs, records_least=10)
    for run in runs:
        assert run["state"] == "compensated", run
        for do, undo in (
            ("charge o1/charge", "refund o1/undo:charge"),
            ("pack o1/pack/cup", "unpack o1/undo:pack/cup"),
        ):
            assert do not in run["calls"] or undo in run["calls"], run
            assert run["calls"].count(do) <= 2, "only what was under way is called again"
