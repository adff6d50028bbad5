"""A pytest plugin that runs the expensive cases in order of importance, and stops by the clock. `.ci/run` uses it.

    --phase guarantees    one case of each test that docs/guarantees.md cites, and one shape of the soak test
    --phase changed       all cases that check a file which differs from `--changed-since COMMIT`
    --phase rotation      all other cases, with the files shuffled by `--seed`
    --deadline PHASE=T    start no case of that phase after the Unix time T
    --part K/N            run only the K-th of N parts, whatever the seed is

A phase goes over its files twice. The first pass has a sample of each test's cases, and the second has the others.

Promise:    each case outside the first tier is in exactly one phase, and some seed puts it into the first pass.
            A deadline leaves out no guarantee, interrupts no case, and hides no failure.
Checked by: tests/harness/test_phases.py
"""

import re
import time
import zlib
from collections import Counter, defaultdict
from collections.abc import Collection, Generator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.harness.changes import affected_tests, changed_files
from tests.harness.costs import Cost, read_costs
from tests.harness.tiers import cases_by_test, name_of_test, rank, select, shuffled, worker_count

PHASES = ("guarantees", "changed", "rotation")
GUARANTEES = Path("docs/guarantees.md")
SOAK_TEST = "tests/soak/test_soak.py::test_an_untidy_app_stores_what_the_model_says_while_nodes_are_killed"

_CITATION = re.compile(r'\]\(\.\./(tests/\S+\.py) "(test_\w+)"\)')
_PHASE = pytest.StashKey[str]()


class Batch(NamedTuple):
    """The cases of one file in one pass of a phase. One worker gets them together, since they share fixtures."""

    phase: str
    is_second_pass: bool
    file: str


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--phase", dest="phases", action="append", choices=PHASES, help="see tests/harness/phases.py")
    parser.addoption("--changed-since", metavar="COMMIT", help="the base of the phase `changed`")
    parser.addoption("--deadline", action="append", default=[], metavar="PHASE=T", help="end a phase at a Unix time")
    parser.addoption("--part", default="1/1", metavar="K/N", help="run one part of the phases")


def pytest_configure(config: pytest.Config) -> None:
    if config.option.phases:
        if config.option.tier:
            raise pytest.UsageError("--phase chooses the cases itself. Leave out --tier.")
        config.pluginmanager.register(_Schedule(config))


def cited_tests(root: Path) -> set[str]:
    """Return the tests of the guarantees, as `FILE::TEST`."""
    return {SOAK_TEST, *map("::".join, _CITATION.findall((root / GUARANTEES).read_text()))}


def plan(
    items: Sequence[pytest.Item],
    costs: Mapping[str, Cost],
    seed: str,
    cited: Collection[str],
    changed: tuple[str, ...],
) -> dict[Batch, list[pytest.Item]]:
    """Return the cases outside the first tier, most important first. `changed` has prefixes of their ids."""
    batch_of = {}
    for test, cases in cases_by_test(items).items():
        cost = costs.get(test, Cost())
        first = select("first", cases, cost, seed)
        expensive = shuffled([item for item in cases if item not in first], seed)
        long_runs = [item for item in expensive if item.get_closest_marker("third_tier")]
        sample = select("second", cases, cost, seed) | {*long_runs[:1]}
        for item in expensive:
            phase = "changed" if item.nodeid.startswith(changed) else "rotation"
            batch_of[item] = Batch(phase, item not in sample, _file_of(test))
        if expensive and test in cited:
            batch_of[expensive[0]] = Batch("guarantees", False, _file_of(test))
    batches = defaultdict(list)
    # Pytest's order within a file sets up each fixture once.
    for item in items:
        if item in batch_of:
            batches[batch_of[item]].append(item)
    order = sorted(batches, key=lambda each: (PHASES.index(each.phase), each.is_second_pass, rank(each.file, seed)))
    return {batch: batches[batch] for batch in order}


def deal(batches: Sequence[Sequence[pytest.Item]], costs: Mapping[str, Cost], workers: int) -> list[pytest.Item]:
    """Give each batch in turn to the worker with the least work, and return the workers' queues one after another."""
    queues: list[list[pytest.Item]] = [[] for _ in range(workers)]
    work_s = [0.0] * workers
    for batch in batches:
        worker = work_s.index(min(work_s))
        batch_costs = [costs.get(name_of_test(item.nodeid), Cost()) for item in batch]
        queues[worker] += batch
        work_s[worker] += sum(cost.case_s for cost in batch_costs) + max(cost.fixtures_s for cost in batch_costs)
    # xdist cuts the list into equal parts. So the least important cases of a long queue move to a short one.
    total = sum(map(len, queues))
    sizes = [(total + worker) // workers for worker in range(workers)]
    surplus = [item for queue, size in zip(queues, sizes, strict=True) for item in queue[size:]]
    dealt = []
    for queue, size in zip(queues, sizes, strict=True):
        lacking = max(0, size - len(queue))
        dealt += queue[:size] + surplus[:lacking]
        del surplus[:lacking]
    return dealt


class _Schedule:
    """The plugin of `--phase`. Workers mark their reports, and the main process prints the summary."""

    def __init__(self, config: pytest.Config) -> None:
        self._deadlines_s = dict(map(_parse_deadline, config.option.deadline))
        self._part, self._parts = _parse_part(config.option.part)
        # The number of cases that have run, by phase.
        self._ran: Counter[str] = Counter()
        # The number of cases that a deadline has left out, by phase and file.
        self._left_out: dict[str, Counter[str]] = defaultdict(Counter)

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        """Plan before `-k` applies, so that a case's phase doesn't depend on it."""
        root, base = config.rootpath, config.option.changed_since
        costs = read_costs(root)
        changed = affected_tests(root, changed_files(root, base)) if base else ()
        batches = plan(items, costs, config.option.seed, cited_tests(root), changed)
        yield
        wanted, selected = {*items}, []
        for batch, cases in batches.items():
            is_in_part = zlib.crc32(batch.file.encode()) % self._parts == self._part - 1
            if is_in_part and batch.phase in config.option.phases and wanted.intersection(cases):
                selected.append([item for item in cases if item in wanted])
            for item in cases:
                item.stash[_PHASE] = batch.phase
        items[:] = deal(selected, costs, worker_count())
        config.hook.pytest_deselected(items=[*wanted.difference(items)])

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
        """Leave out a case after its deadline. A skip would be a failure with SKIPS=fail."""
        deadline_s = self._deadlines_s.get(item.stash[_PHASE])
        if deadline_s is None or time.time() < deadline_s:
            return None
        # The previous case has kept shared fixtures for this one. An error of their teardown still counts.
        call = pytest.CallInfo.from_call(lambda: item.session._setupstate.teardown_exact(nextitem), "teardown")
        report = pytest.TestReport.from_item_and_call(item, call)
        report.phase, report.is_left_out = item.stash[_PHASE], True
        item.ihook.pytest_runtest_logreport(report=report)
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        report.phase, report.is_left_out = item.stash[_PHASE], False
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when != "teardown":
            return
        if report.is_left_out:
            self._left_out[report.phase][_file_of(report.nodeid)] += 1
        else:
            self._ran[report.phase] += 1

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        terminalreporter.section(f"phases with the seed {config.option.seed}")
        for phase in config.option.phases:
            for file, cases in sorted(self._left_out[phase].items()):
                terminalreporter.line(f"Left out of {phase}: {file} ({cases})")
        for phase in config.option.phases:
            files = self._left_out[phase]
            terminalreporter.line(f"{phase}: ran {self._ran[phase]}, left out {files.total()} in {len(files)} files")


def _parse_deadline(text: str) -> tuple[str, float]:
    parsed = re.fullmatch(r"(changed|rotation)=(\d+(?:\.\d+)?)", text)
    if not parsed:
        raise pytest.UsageError(f"Invalid --deadline {text!r}. Use changed=T or rotation=T, with a Unix time.")
    return parsed[1], float(parsed[2])


def _parse_part(text: str) -> tuple[int, int]:
    parsed = re.fullmatch(r"(\d+)/(\d+)", text)
    if not parsed or not 1 <= int(parsed[1]) <= int(parsed[2]):
        raise pytest.UsageError(f"Invalid --part {text!r}. Use K/N, where K is from 1 to N.")
    return int(parsed[1]), int(parsed[2])


def _file_of(case: str) -> str:
    return case.partition("::")[0]
