"""CI runs the expensive cases in order of importance. Its deadline loses no case for good, and hides no failure."""

import os
import re
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.harness.changes import PAGE_TEST, affected_tests, changed_files
from tests.harness.costs import Cost, read_costs, write_costs
from tests.harness.phases import cited_tests, deal, plan

ROOT = Path(__file__).parents[2]


class Case(NamedTuple):
    """The part of pytest's item that a plan uses."""

    nodeid: str
    marker: str = ""

    def get_closest_marker(self, name):
        return name == self.marker


CASES = [
    Case("a.py::cheap"),
    *(Case(f"a.py::seeds[{number}]") for number in range(6)),
    *(Case(f"b.py::promise[{number}]", "third_tier") for number in range(3)),
    Case("c.py::campaign", "third_tier"),
    *(Case(f"d.py::sizes[{number}]", "third_tier" if number else "") for number in range(4)),
]
COSTS = {
    "a.py::seeds": Cost(5.0),
    "b.py::promise": Cost(60.0),
    "c.py::campaign": Cost(99.0),
    "d.py::sizes": Cost(9.0),
}


def planned(seed, cited=(), changed=()):
    return plan(CASES, COSTS, str(seed), cited, changed)


@pytest.mark.parametrize("seed", range(5))
def test_each_case_outside_the_first_tier_is_planned_once(seed):
    batches = planned(seed, {"b.py::promise"}, ("d.py::",))
    assert sorted(case for cases in batches.values() for case in cases) == sorted(CASES[1:])


def test_some_seed_puts_each_case_into_the_first_batch():
    first_batches = [next(iter(planned(seed).values())) for seed in range(300)]
    assert {case for cases in first_batches for case in cases} == {*CASES[1:]}


def test_a_guarantee_comes_first_then_the_changes_then_a_sample_of_each_other_test():
    batches = planned(1, {"b.py::promise"}, ("d.py::",))
    order = [(batch.phase, batch.is_second_pass, len(cases)) for batch, cases in batches.items()]
    assert order[:3] == [("guarantees", False, 1), ("changed", False, 2), ("changed", True, 2)]
    assert order[3:5] == [("rotation", False, 1)] * 2
    assert sorted(order[5:]) == [("rotation", True, 2), ("rotation", True, 5)]


def test_each_workers_equal_part_begins_with_the_most_important_batches():
    batches = [*planned(1, {"b.py::promise"}, ("d.py::",)).values()]
    dealt = deal(batches, COSTS, 2)
    assert sorted(dealt) == sorted(CASES[1:])
    assert (dealt[0], dealt[len(dealt) // 2]) == (batches[0][0], batches[1][0])


def test_the_guarantees_cite_the_cluster_test_and_every_cited_test_exists():
    cited = cited_tests(ROOT)
    assert any(test.startswith("tests/storage/nats/test_killed.py::") for test in cited)
    for file, _, name in (test.partition("::") for test in (*cited, PAGE_TEST)):
        assert f"def {name}(" in (ROOT / file).read_text()


def test_some_seed_begins_the_rotation_with_each_measured_file():
    costs = {test: cost for test, cost in read_costs(ROOT).items() if not cost.first_tier_cases(1)}
    by_file = {test.partition("::")[0]: Case(test) for test in costs}
    waiting = {*by_file}
    # Four workers get through far more than the first sixty files.
    for seed in range(400):
        waiting -= {batch.file for batch in [*plan([*by_file.values()], costs, str(seed), (), ())][:60]}
        if not waiting:
            break
    assert not waiting


def write_files(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


@pytest.mark.parametrize(
    ("changed", "prefixes"),
    [
        ("ropewalk/core/log.py", ["tests/core/test_log.py::", "tests/core/test_long.py::"]),
        ("ropewalk/core/log.pxd", ["tests/core/test_log.py::", "tests/core/test_long.py::"]),
        ("ropewalk/core/engine.py", ["tests/storage/"]),
        ("ropewalk/core/inner/unchecked.py", ["tests/core/"]),
        ("ropewalk/core/deleted.py", ["tests/core/"]),
        ("tests/core/test_long.py", ["tests/core/test_long.py::"]),
        ("tests/core/stored/sample.txt", ["tests/core/test_log.py::", "tests/core/test_long.py::"]),
        ("tests/conftest.py", []),
        ("docs/book/jobs.md", [f"{PAGE_TEST}[docs/book/jobs.md]"]),
        ("Makefile", []),
    ],
)
def test_a_changed_file_selects_the_tests_that_check_it(tmp_path, changed, prefixes):
    files = {
        "ropewalk/core/log.py": '"""A log.\n\nChecked by: tests/core/test_log.py, test_long.py\n"""',
        "ropewalk/core/engine.py": '"""An engine.\n\nChecked by: ropewalk.conformance\n"""',
        "ropewalk/conformance.py": '"""A suite.\n\nChecked by: tests/storage/, ropewalk.core.engine\n"""',
        "ropewalk/core/inner/unchecked.py": '"""A helper."""',
    }
    tests = ["tests/test_top.py", "tests/core/test_log.py", "tests/core/test_long.py", "tests/storage/test_all.py"]
    write_files(tmp_path, files | dict.fromkeys(tests, ""))
    assert [*affected_tests(tmp_path, [Path(changed)])] == prefixes


def git(folder, *arguments):
    identity = ["-c", "user.name=Test", "-c", "user.email=test@example.com", "-c", "commit.gpgsign=false"]
    subprocess.run(["git", *identity, *arguments], cwd=folder, check=True, capture_output=True)


@pytest.fixture
def project(tmp_path):
    """A repository with an expensive test for a guarantee, for a module, and for nothing in particular."""
    shared = "import pytest\n@pytest.fixture(scope='module')\ndef server(): yield\n"
    files = {
        "pytest.ini": "",
        ".gitignore": "__pycache__\n",
        "docs/guarantees.md": '[a](../tests/test_promise.py "test_promise")',
        "ropewalk/tax.py": '"""Tax.\n\nChecked by: tests/test_tax.py\n"""\nRATE = 20\n',
        "tests/test_promise.py": "def test_promise(): pass",
        "tests/test_tax.py": "import runpy\ndef test_tax(): assert runpy.run_path('ropewalk/tax.py')['RATE'] == 20",
        "tests/test_other.py": shared + "def test_one(server): pass\ndef test_two(server): pass",
    }
    write_files(tmp_path, files)
    tests = ["promise.py::test_promise", "tax.py::test_tax", "other.py::test_one", "other.py::test_two"]
    write_costs(tmp_path, {f"tests/test_{test}": Cost(9.0) for test in tests})
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "--message", "first")
    return tmp_path


def run_phases(project, *options):
    """Return the exit code, the outcomes, and the whole output."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST")}
    environment |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "SKIPS": "fail"}
    plugins = [
        "-p",
        "xdist",
        "-p",
        "tests.harness.requirements",
        "-p",
        "tests.harness.tiers",
        "-p",
        "tests.harness.phases",
    ]
    phases = ["--phase=guarantees", "--phase=changed", "--phase=rotation", "--changed-since=HEAD"]
    command = [sys.executable, "-P", "-m", "pytest", "-rpfE", *plugins, *phases, *options]
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    outcomes = re.findall(r"^(PASSED|FAILED|ERROR) \S+::test_(\w+)", done.stdout, re.MULTILINE)
    return done.returncode, sorted(map(" ".join, outcomes)), done.stdout + done.stderr


def test_changes_count_whether_they_are_committed_or_not(project):
    write_files(project, {"committed.py": ""})
    git(project, "add", ".")
    git(project, "commit", "--message", "second")
    write_files(project, {"pytest.ini": "[pytest]", "Zoë's new file.py": ""})
    assert sorted(map(str, changed_files(project, "HEAD~"))) == ["Zoë's new file.py", "committed.py", "pytest.ini"]


def test_after_all_deadlines_the_guarantees_still_run_and_the_omissions_are_listed(project):
    write_files(project, {"ropewalk/tax.py": (project / "ropewalk/tax.py").read_text() + "# A change."})
    code, outcomes, output = run_phases(project, "--deadline=changed=1", "--deadline=rotation=1", "--seed=abc")
    assert (code, outcomes) == (0, ["PASSED promise"]), output
    assert "phases with the seed abc" in output
    assert "Left out of changed: tests/test_tax.py (1)\nLeft out of rotation: tests/test_other.py (2)\n" in output


def test_a_bug_that_only_an_expensive_test_finds_fails_a_run_without_time_for_the_rotation(project):
    write_files(project, {"ropewalk/tax.py": (project / "ropewalk/tax.py").read_text().replace("20", "19")})
    code, outcomes, output = run_phases(project, "--deadline=rotation=1", "-n2", "--dist=worksteal")
    assert (code, outcomes) == (1, ["FAILED tax", "PASSED promise"]), output
    assert "rotation: ran 0, left out 2 in 1 files" in output


def test_a_deadline_between_two_cases_does_not_hide_the_failed_teardown_of_their_fixture(project):
    source = """
import time, pytest
@pytest.fixture(scope="module")
def server():
    yield
    raise RuntimeError("The server has crashed.")
def test_one(server): time.time = lambda: 9e12
def test_two(server): pass
"""
    write_files(project, {"tests/test_other.py": source})
    code, outcomes, output = run_phases(project, "--deadline=changed=8000000000000")
    assert (code, outcomes) == (1, ["ERROR two", "PASSED one", "PASSED promise", "PASSED tax"]), output


def test_the_parts_together_run_each_case_once_whatever_their_seeds(project):
    parts = [run_phases(project, f"--part={part}/2", f"--seed={part}")[1] for part in (1, 2)]
    assert all(parts)
    assert sorted(parts[0] + parts[1]) == ["PASSED one", "PASSED promise", "PASSED tax", "PASSED two"]
