"""The advice on one screen."""

from typing import Any

from hypothesis import example, given, settings

from ropewalk.advice.advisor import advise
from ropewalk.advice.cli.summary import summary
from ropewalk.advice.profile import TYPICAL
from ropewalk.advice.workload_file import workload_of
from tests.advice.workloads import answers
from tests.cli.running import ROOT

MANY = [{"name": "a long name\n" * 20, "checks": True}] * 40
FIVE_CONFLICTS = {
    "operations": [{"name": "a", "checks": True}] * 3,
    **{"writes_per_s": 77_000, "reads_per_s": 770_000, "peak_over_mean": 1, "job_share": 1, "hottest_key": 1},
    **{"write_pause_s": 0, "write_regions": 3, "database_people": 0},
}


@settings(max_examples=20, deadline=None)
@given(answers())
@example({"operations": MANY, "write_pause_s": 0, "write_regions": 9, "writes_per_s": 1e15, "hottest_key": 1})
@example(FIVE_CONFLICTS)
def test_the_summary_fits_one_screen_and_keeps_what_matters_most(stated: dict[str, Any]) -> None:
    workload = workload_of(stated, name="x" * 300)
    advice = advise(workload, TYPICAL)
    lines = "\n".join(summary(workload, advice)).splitlines()
    assert len(lines) <= 24
    assert max(map(len, lines)) <= 100
    text = " ".join(" ".join(lines).replace("\\", "").split())
    for needed in (advice.decision, advice.design.command, "Decided by"):
        assert needed in text
    assert text.count("Conflict") == len(advice.contradictions)


def test_advice_for_a_managed_database_names_the_chapter_on_hosting_platforms() -> None:
    chapter = "docs/operations/deployment.md"
    assert (ROOT / chapter).exists()
    for people, is_named in (0, True), (10, False):
        stated = {"operations": [{"name": "book"}], "database_people": people, "peak_over_mean": 1}
        workload = workload_of(stated, name="club")
        advice = advise(workload, TYPICAL)
        assert (chapter in " ".join(summary(workload, advice))) is is_named
        assert (chapter in " ".join(advice.not_yet)) is is_named
