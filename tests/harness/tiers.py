"""A pytest plugin that selects and orders tests by their measured cost (`tests.harness.costs`), and measures it.

    --tier first      the cases of each test that fit into its budget, and all that are marked `first_tier` or `quick`
    --tier second     of the others, those that fit into a second budget: at least one of each test
    --tier third      the remaining seeds, sizes and variants, and all that are marked `third_tier`
    --tier quick      one case of each cheap test that starts no process, and all that are marked `quick`
    --tier unit       all cases of the tests that start no process and are in the first tier
    --seed TEXT       decides which of a test's cases are in the second tier, and which in the third
    --measure         record the costs of the tests that run

Promise:    each case is in exactly one of the three numbered tiers. A test is in the first until it is measured.
Checked by: tests/harness/test_tiers.py
"""

import hashlib
import os
import time
from collections import defaultdict
from collections.abc import Generator, Mapping, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

from tests.harness.costs import COSTS, Cost, read_costs, write_costs
from tests.harness.requirements import programs_used_by

QUICK_EXAMPLES = 10
"""The examples of a property that doesn't set their number."""

LONG_CASE_S = 15.0
"""A file with such a case runs early. At the end it would leave the other workers idle."""


def pytest_addoption(parser: pytest.Parser) -> None:
    tiers = ["quick", "unit", "first", "second", "third"]
    parser.addoption("--tier", choices=tiers, help="run one tier: see tests/harness/tiers.py")
    parser.addoption("--seed", default="0", help="choose among the expensive cases: see tests/harness/tiers.py")
    parser.addoption("--measure", action="store_true", help=f"record the costs of the tests that run in {COSTS}")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "first_tier: part of `make test`, whatever it costs")
    config.addinivalue_line("markers", "second_tier: never left to the third tier, whatever it costs")
    config.addinivalue_line("markers", "third_tier: a long run, of which CI's rotation takes one case at a time")
    config.addinivalue_line("markers", "quick: part of `make quick` and `make test`, whatever it costs")
    if config.option.measure:
        if config.option.tier:
            raise pytest.UsageError("--measure needs all cases of a test. Leave out --tier.")
        config.pluginmanager.register(_Stopwatch())
    if config.option.tier == "quick":
        settings.register_profile("quick", settings.default, max_examples=QUICK_EXAMPLES)
        settings.load_profile("quick")


@pytest.hookimpl(wrapper=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
    """Select the tier before `-k` applies, so that a case's tier doesn't depend on it."""
    costs = read_costs(config.rootpath)
    if tier := config.option.tier:
        kept: set[pytest.Item] = set()
        for test, cases in cases_by_test(items).items():
            kept |= select(tier, cases, costs.get(test, Cost()), config.option.seed)
        config.hook.pytest_deselected(items=[item for item in items if item not in kept])
        items[:] = [item for item in items if item in kept]
    yield
    if worker_count() > 1 and not config.getoption("phases", None):
        items[:] = _long_files_first(items, costs, worker_count())


def cases_by_test(items: Sequence[pytest.Item]) -> dict[str, list[pytest.Item]]:
    """Group cases by `FILE::TEST`."""
    tests = defaultdict(list)
    for item in items:
        tests[name_of_test(item.nodeid)].append(item)
    return tests


def worker_count() -> int:
    return int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))


def select(tier: str, cases: Sequence[pytest.Item], cost: Cost, seed: str) -> set[pytest.Item]:
    """Return a tier's cases of one test."""
    long_runs = _marked(cases, "third_tier")
    others = [item for item in cases if item not in long_runs]
    quick = _marked(others, "quick")
    if tier == "quick":
        return {*quick, *others[-1:]} if cost.is_quick else quick
    count = cost.first_tier_cases(len(others))
    if tier == "unit":
        return {*others} if count and not cost.programs else quick
    first = _sample(others, count) | quick | _marked(others, "first_tier")
    if tier == "first":
        return first
    others = [item for item in others if item not in first]
    second = {*shuffled(others, seed)[: cost.second_tier_cases(len(others))]} | _marked(others, "second_tier")
    return second if tier == "second" else {*cases} - first - second


def shuffled(cases: Sequence[pytest.Item], seed: str) -> list[pytest.Item]:
    return sorted(cases, key=lambda item: rank(item.nodeid, seed))


def rank(name: str, seed: str) -> bytes:
    """Return a sort key that shuffles names by a seed, in the same way in every process."""
    return hashlib.blake2b(f"{seed} {name}".encode(), digest_size=8).digest()


def _marked(cases: Sequence[pytest.Item], marker: str) -> set[pytest.Item]:
    return {item for item in cases if item.get_closest_marker(marker)}


def _sample(cases: Sequence[pytest.Item], count: int) -> set[pytest.Item]:
    """Return so many cases, evenly spaced from the last, which is usually the largest."""
    return {cases[-1 - number * len(cases) // count] for number in range(count)}


def _long_files_first(items: Sequence[pytest.Item], costs: Mapping[str, Cost], workers: int) -> list[pytest.Item]:
    """Give each worker an equal part of the cases, which begins with its share of the files with long ones."""
    long: dict[Path, list[pytest.Item]] = {
        item.path: [] for item in items if costs.get(name_of_test(item.nodeid), Cost()).case_s >= LONG_CASE_S
    }
    others: list[pytest.Item] = []
    for item in items:
        long.get(item.path, others).append(item)
    files, rest = [*long.values()], iter(others)
    parts = [[item for file in files[number::workers] for item in file] for number in range(workers)]
    share = -(-len(items) // workers)
    return [item for part in parts for item in (*part, *islice(rest, max(0, share - len(part))))] + [*rest]


class _Stopwatch:
    """The plugin of `--measure`. Workers attach a case's cost to its report, and the main process writes the file."""

    def __init__(self) -> None:
        self._fixtures_s: dict[object, float] = {}
        self._began_s = 0.0
        self._cases: dict[str, list[Cost]] = defaultdict(list)

    def pytest_runtest_logstart(self) -> None:
        self._began_s = time.monotonic()

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[Any]) -> Generator[None, object, object]:
        """Time a shared fixture separately. Otherwise only the first of its tests would look expensive."""
        began_s = time.monotonic()
        value = yield
        if fixturedef.scope != "function":
            self._fixtures_s[fixturedef] = time.monotonic() - began_s
            self._began_s += self._fixtures_s[fixturedef]
        return value

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Function) -> Generator[None, Any, Any]:
        report = yield
        if report.when == "call" and report.passed:
            shared_s = sum(self._fixtures_s.get(each[-1], 0) for each in item._fixtureinfo.name2fixturedefs.values())
            report.cost = (time.monotonic() - self._began_s, shared_s, programs_used_by(item))
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if cost := getattr(report, "cost", None):
            self._cases[name_of_test(report.nodeid)].append(Cost(*cost))

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if not hasattr(session.config, "workerinput"):
            record(session.config.rootpath, self._cases)


def record(root: Path, measured: Mapping[str, Sequence[Cost]]) -> None:
    """Replace the stored costs of these tests by the means of their cases."""
    costs = read_costs(root)
    for test, cases in measured.items():
        times_s, fixtures_s, programs = zip(*cases, strict=True)
        cost = costs[test] = Cost(sum(times_s) / len(cases), max(fixtures_s), tuple(sorted(set().union(*programs))))
        if cost.is_quick and cost.first_tier_cases(len(cases)) == len(cases):
            del costs[test]
    write_costs(root, costs)


def name_of_test(case: str) -> str:
    return case.partition("[")[0]
