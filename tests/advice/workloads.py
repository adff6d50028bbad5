"""Workloads for tests: with answers of one's own, and drawn at random."""

from typing import Any

from hypothesis import strategies as st

from ropewalk.advice.workload import HARMS, NEEDS, Workload
from ropewalk.advice.workload_file import workload_of

WORK = {"name": "work"}


def workload(*operations: dict[str, Any], **answers: Any) -> Workload:
    return workload_of({"operations": (operations and list(operations)) or [WORK], **answers}, name="a workload")


def operations() -> st.SearchStrategy[dict[str, Any]]:
    flags = {flag: st.booleans() for flag in ("checks", "merges", "follows", "own")}
    return st.fixed_dictionaries({"name": st.text("abc", min_size=1), "harm": st.sampled_from(HARMS), **flags})


def answers() -> st.SearchStrategy[dict[str, Any]]:
    numbers = {
        "writes_per_s": st.floats(0, 1e6),
        "reads_per_s": st.floats(0, 1e6),
        "data_gb": st.floats(0, 1e5),
        "write_pause_s": st.sampled_from([0, 0.5, 1, 5, 60, 120, 3_600, 1e6]),
        "loss_s": st.sampled_from([0, 1, 3_600]),
        "write_regions": st.integers(1, 5),
        "survive_region_loss": st.booleans(),
        "server_used": st.floats(0, 1),
        "growth": st.floats(0.1, 5),
        "hottest_key": st.floats(0, 1),
        **dict.fromkeys(("spanning_share", "job_share", "workflow_share"), st.floats(0, 1)),
        "database_people": st.integers(0, 5),
        "peak_over_mean": st.floats(1, 20),
        "needs": st.lists(st.sampled_from(NEEDS), unique=True),
    }
    stated = st.lists(operations(), min_size=1, max_size=4)
    return st.fixed_dictionaries({"operations": stated}, optional=numbers)
