"""The worked examples come to the advice that their comments promise."""

from pathlib import Path

import pytest

from ropewalk.advice.advisor import advise
from ropewalk.advice.profile import TYPICAL
from ropewalk.advice.workload_file import read_workload

EXAMPLES = Path(__file__).parents[2] / "examples" / "advice"

KINDS = {
    "payments": "partitions",
    "clinical": "sites",
    "commerce": "partitions",
    "logistics": "partitions",
    "media": "majority",
    "club": "backups",
}


@pytest.mark.parametrize("name", KINDS)
def test_an_example_comes_to_its_design(name: str) -> None:
    advice = advise(read_workload((EXAMPLES / f"{name}.toml").read_bytes(), name=name), TYPICAL)
    assert advice.design.kind == KINDS[name]
    assert advice.contradictions == []
    assert (advice.placement == "distributed") is (name in ("payments", "clinical", "logistics"))


def test_every_example_is_here() -> None:
    assert {path.stem for path in EXAMPLES.glob("*.toml")} == set(KINDS)
