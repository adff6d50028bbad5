"""Two source trees are measured in turn, each with its own code."""

import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from benchmarks.harness.children import Failure
from benchmarks.harness.command import main
from benchmarks.harness.commits import ROOT
from benchmarks.harness.comparison import Ratio, compare, ratios
from benchmarks.measures import QUICK, Measure, Result
from benchmarks.rows import Row

_ROW = """
import ropewalk
from benchmarks.measures import Measure, Result

def run(setting):
    for number in range(2):
        setting.tell(f"{ropewalk.RATE}.{number}")
    return Result([Measure("rate", "1/s", ropewalk.RATE)])
"""


def tree(folder: Path, source: str) -> Path:
    (folder / "benchmarks" / "rows").mkdir(parents=True)
    for name in ("__init__.py", "measures.py", "row_process.py"):
        shutil.copy(ROOT / "benchmarks" / name, folder / "benchmarks")
    (folder / "benchmarks" / "rows" / "rate.py").write_text(_ROW)
    (folder / "ropewalk.py").write_text(source)
    return folder


@pytest.mark.parametrize(("can_pause", "order"), [(True, "2.0 6.0 2.1 6.1"), (False, "2.0 2.1 6.0 6.1")])
def test_each_side_runs_its_own_source_in_turn(can_pause: bool, order: str, tmp_path: Path) -> None:
    old, new, steps = tree(tmp_path / "old", "RATE = 2"), tree(tmp_path / "new", "RATE = 6"), list[str]()
    figures = compare(
        Row("rate", 120, can_pause=can_pause), QUICK, old, new, runs=1, folder=tmp_path, tell=steps.append
    )
    assert figures == [Ratio("rate", "", "1/s", 2, 6, 3)]
    assert [step.split()[-1] for step in steps] == order.split()


def test_a_side_that_fails_is_named_and_the_paused_side_is_ended(tmp_path: Path) -> None:
    old, new = tree(tmp_path / "old", "RATE = 2"), tree(tmp_path / "new", "")
    failure = compare(Row("rate", 120, can_pause=True), QUICK, old, new, runs=1, folder=tmp_path, tell=print)
    assert isinstance(failure, Failure)
    assert str(new) in failure.reason
    assert sorted(tmp_path.iterdir()) == [new, old]


def test_ratios_are_of_medians_and_need_a_figure_on_both_sides() -> None:
    before = [Result([Measure("rate", "1/s", value, details={"lost": 0})]) for value in (10, 900, 20)]
    after = [Result([Measure("rate", "1/s", value, details={"lost": 1, "new": 2})]) for value in (1, 50, 40)]
    assert [(each.detail, each.ratio) for each in ratios(before, after)] == [("", 2), ("lost", None), ("new", None)]


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ("--against no-such-commit", "not a commit"),
        ("--against HEAD --resume", "can't be resumed"),
        ("--only keyed,nothing", "'nothing'"),
        ("--only keyed --runs 2", "needs --against"),
    ],
)
def test_options_that_cannot_work_are_refused(arguments: str, message: str) -> None:
    result = CliRunner().invoke(main, arguments.split())
    assert (result.exit_code, message in result.output) == (2, True), result.output
