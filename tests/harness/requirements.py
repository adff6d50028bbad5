"""A pytest plugin for what tests need from the machine: outside programs, privileges, and files beside the clone.

A test that looks up or starts a program of `tests.harness.programs` is skipped if that is missing. Call `require`
only for a program that another process starts. The run ends with the number of skipped tests, and how to get what
they need.

Promise:    with SKIPS=fail a skip is a failure, except by `skip_as_impossible`. In the first tier, a case fails
            if it needs a program that `make test` doesn't install, even on a machine that has the program.
Checked by: tests/harness/test_requirements.py
"""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Generator
from functools import cache, wraps
from pathlib import Path
from typing import Any, NoReturn, TypeVar

import pytest

from benchmarks.harness import commits
from ropewalk.extensions import why_uncompiled
from ropewalk.testing.cluster.hosts import begin_apart
from tests.harness.programs import FIRST_TIER_PROGRAMS, NODE_MODULES, PATH, PROGRAMS, advice, is_installed
from tests.support.preloaded import Forked

Report = TypeVar("Report", pytest.TestReport, pytest.CollectReport)

_NOT_INSTALLED = re.compile(r"not installed: (.+)")
_IMPOSSIBLE = "impossible here: "

_STARTED_BY_PYTHON = ("/sbin/ldconfig", "uname")
"""The standard library runs these to find a C library and to name the processor."""
_START_HELPERS = ("ropewalk.runtime.determinism.determinism_check", "ropewalk.systems.payments.warmup")
"""Modules that start a second Python for whichever test needs it first. It runs no outside program."""

_used: list[str] = []
"""The programs that the running test has started or asked for."""
_used_by_fixture: dict[object, list[str]] = {}
"""The same for each fixture, which may be set up once for many tests."""
_forbidden: set[str] = set()
"""The programs that no case of this run may need."""


def require(*names: str) -> None:
    """Skip the test unless these programs of `tests.harness.programs` are installed."""
    _used.extend(names)
    if forbidden := sorted(_forbidden.intersection(names)):
        pytest.fail(
            f"This case is in the first tier, but needs {', '.join(forbidden)}, which `make test` doesn't install. "
            "Run `make costs TEST=FILE` to move it to the second tier, and commit tests/costs.txt."
        )
    if missing := [name for name in names if not is_installed(name)]:
        pytest.skip(f"not installed: {', '.join(missing)}")


def require_namespaces(*, with_delays: bool = False) -> None:
    """Skip the test unless this user may make hosts with networks of their own, and delay packets between them."""
    require("ip")
    if not _allows_namespaces():
        pytest.skip("network namespaces are not allowed for this user: run the tests as root")
    if with_delays and not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        pytest.skip("this user can't open /dev/net/tun: run the tests as root")


def require_extensions() -> None:
    """Skip the test unless the hot modules run compiled."""
    if reason := why_uncompiled():
        pytest.skip(f"needs `make compile`: {reason}")


def require_release(commit: str) -> commits.Installation:
    """Return an earlier release on its own Python and libraries, or skip the test."""
    require("micromamba")
    try:
        commits.resolve(commit)
    except ValueError:
        skip_as_impossible("this clone lacks the history of the releases")
    return commits.installed(commit)


def skip_as_impossible(reason: str) -> NoReturn:
    """Skip a test for lack of a privilege that no install can give. This is no failure, even with SKIPS=fail."""
    pytest.skip(_IMPOSSIBLE + reason)


def require_folder(folder: Path) -> None:
    """Skip the test, or its whole file, unless a folder of third-party samples is there.

    With SAMPLES=optional that is no failure, even with SKIPS=fail.
    """
    if not folder.is_dir():
        prefix = _IMPOSSIBLE if os.environ.get("SAMPLES") == "optional" else ""
        pytest.skip(
            f"{prefix}third-party sample files, which are not part of the repository", allow_module_level=True
        )


def script(path: str) -> str:
    """Return a script for the browser by its path in `node_modules`, or skip the test."""
    require(path.partition("/")[0])
    return (NODE_MODULES / path).read_text()


def programs_used_by(item: pytest.Function) -> tuple[str, ...]:
    """Return the outside programs of the running test and its fixtures, with `python` for any other process."""
    fixtures = [each[-1] for each in item._fixtureinfo.name2fixturedefs.values()]
    used = [*_used, *(name for each in fixtures for name in _used_by_fixture.get(each, ()))]
    return tuple({name if name in PROGRAMS else "python" for name in used})


@cache
def _allows_namespaces() -> bool:
    try:
        bridge = ["ip", "link", "add", "probe", "type", "bridge"]
        return subprocess.run(bridge, preexec_fn=begin_apart(), capture_output=True, check=False).returncode == 0
    except OSError, subprocess.SubprocessError:
        return False


def pytest_configure(config: pytest.Config) -> None:
    """Observe which programs this process looks up and starts."""
    if config.getoption("tier", None) == "first":
        _forbidden.update(PROGRAMS.keys() - FIRST_TIER_PROGRAMS)
    which, start, fork = shutil.which, subprocess.Popen.__init__, Forked.__init__

    @wraps(which)
    def observed_which(cmd: Any, *args: Any, **options: Any) -> Any:
        found = which(cmd, *args, **options)
        # Some programs are looked for in several folders. Only the table knows if one is nowhere.
        if cmd in PROGRAMS and "PYTEST_CURRENT_TEST" in os.environ:
            require(cmd)
        return found

    @wraps(start)
    def observed_start(self: Any, args: Any, *others: Any, **options: Any) -> None:
        command = os.fsdecode(args if isinstance(args, str | bytes | os.PathLike) else args[0])
        if command not in _STARTED_BY_PYTHON and sys._getframe(1).f_globals["__name__"] not in _START_HELPERS:
            _used.append(Path(command).name)
        if command in PROGRAMS:
            require(command)
        start(self, args, *others, **options)

    @wraps(fork)
    def observed_fork(*args: Any, **options: Any) -> None:
        _used.append("ropewalk")
        fork(*args, **options)

    patch = pytest.MonkeyPatch()
    patch.setenv("PATH", PATH)
    patch.setattr(shutil, "which", observed_which)
    patch.setattr(subprocess.Popen, "__init__", observed_start)
    patch.setattr(Forked, "__init__", observed_fork)
    config.add_cleanup(patch.undo)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_logstart() -> None:
    _used.clear()


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(fixturedef: pytest.FixtureDef[Any]) -> Generator[None, object, object]:
    before = len(_used)
    try:
        return (yield)
    finally:
        _used_by_fixture[fixturedef] = _used[before:]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    return _failed_if_skips_fail((yield))


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    if report.skipped:
        # xdist counts reports with the same text once, so each names its own file.
        report.longrepr = (report.nodeid, 1, _reason(report))
    return _failed_if_skips_fail(report)


def _failed_if_skips_fail[Report: (pytest.TestReport, pytest.CollectReport)](report: Report) -> Report:
    if report.skipped and os.environ.get("SKIPS") == "fail" and not _reason(report).startswith(_IMPOSSIBLE):
        report.longrepr = f"With SKIPS=fail a skip is a failure. {report.nodeid} was skipped: {_reason(report)}"
        report.outcome = "failed"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_sessionfinish(session: pytest.Session) -> Generator[None]:
    """End the output, after pytest's own summary, with what was skipped and how to run it."""
    yield
    terminal = session.config.pluginmanager.get_plugin("terminalreporter")
    skipped = terminal.stats.get("skipped", []) if terminal else []
    if not skipped:
        return
    files = sum(isinstance(report, pytest.CollectReport) for report in skipped)
    terminal.write_line(f"Skipped {len(skipped) - files} tests{f' and {files} whole files' if files else ''}:")
    reasons = Counter(map(_reason, skipped))
    for reason, count in reasons.most_common():
        terminal.write_line(f"{count:6}  {reason}")
    missing = {name for each in map(_NOT_INSTALLED.fullmatch, reasons) if each for name in each[1].split(", ")}
    for line in advice(missing):
        terminal.write_line(line)


def _reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple | list) else report.longrepr
    return str(reason).removeprefix("Skipped: ")
