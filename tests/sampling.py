"""A pytest plugin for `make quick`: `--sample` runs one case of each test that is neither slow nor heavy.

The heavy tests are listed in `heavy.txt`, which `pytest --sample --find-heavy` measures and writes again.

Checked by: tests/test_sampling.py
"""

import re
import time
from collections.abc import Generator
from pathlib import Path

import pytest
from hypothesis import settings

EXAMPLES = 10
"""The examples of a property that doesn't set their number."""

HEAVY_S = 0.1
"""Processor time. One test in five takes longer, and together they take longer than all others."""

_HEAVY = Path("tests/heavy.txt")
_SLOW_FILE = re.compile(r"^pytestmark = .*\bpytest\.mark\.slow\b", re.MULTILINE)

_measured_heavy: set[str] = set()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--sample", action="store_true", help="omit slow and heavy tests, and run one case of the others"
    )
    parser.addoption("--find-heavy", action="store_true", help=f"with --sample: run heavy tests, and write {_HEAVY}")


def pytest_configure(config: pytest.Config) -> None:
    option = config.option
    if option.find_heavy and (not option.sample or option.file_or_dir or config.getoption("numprocesses", None)):
        raise pytest.UsageError("--find-heavy measures all tests in one process: pytest --sample --find-heavy")
    if option.sample:
        settings.register_profile("sample", settings.default, max_examples=EXAMPLES)
        settings.load_profile("sample")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Don't import files that are slow as a whole: each worker would pay for that."""
    if config.option.sample and collection_path.match("test_*.py") and _SLOW_FILE.search(collection_path.read_text()):
        return True
    return None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep all cases marked `quick`, and each test's last case, which usually has the most partitions."""
    if not config.option.sample:
        return
    heavy = set() if config.option.find_heavy else set((config.rootpath / _HEAVY).read_text().split())
    last = {_name(item): item for item in items if not item.get_closest_marker("slow")}
    kept = {item for name, item in last.items() if name not in heavy}
    kept.update(item for item in items if item.get_closest_marker("quick"))
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    began_s = time.process_time()
    result = yield
    if time.process_time() - began_s > HEAVY_S:
        _measured_heavy.add(_name(item))
    return result


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    if session.config.option.find_heavy and exitstatus == pytest.ExitCode.OK:
        (session.config.rootpath / _HEAVY).write_text("".join(f"{name}\n" for name in sorted(_measured_heavy)))


def _name(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]
