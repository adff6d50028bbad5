"""Settings for all tests: none fails because the machine is busy, and none waits for what others need."""

import gc
import math
import os
import signal
import sys
from itertools import islice
from pathlib import Path

import pytest
from hypothesis import settings

pytest_plugins = ["tests.requirements", "tests.sampling"]

# Hundreds of processes read the bytecode that this one leaves, also where Python is told to leave none.
sys.dont_write_bytecode = False

# A shell starts background jobs with Ctrl-C ignored. Commands under test would inherit that, and never stop.
signal.signal(signal.SIGINT, signal.default_int_handler)

settings.register_profile("ropewalk", deadline=None)
settings.load_profile("ropewalk")

# What is imported and collected stays. Nobody looks through it for garbage again and again.
gc.disable()


@pytest.fixture
def caplog(caplog, monkeypatch):
    """The log, without the slow-command warning, which any command gets if the machine pauses it for 0.1 s.

    Garbage of earlier tests is collected first, because asyncio logs abandoned tasks when they are finalized.
    """
    gc.collect()
    monkeypatch.setattr("ropewalk.app.execution.evaluation.SLOW_COMMAND_S", math.inf)
    return caplog


@pytest.fixture(autouse=True, scope="session")
def records_without_time_budget():
    """Keep a pause of the machine from ending a record early, which changes the commands that commit together."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.app.execution.evaluation.RECORD_RUN_S", math.inf)
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Collect garbage from here on, and only what tests leave. The process that waits for workers does so too."""
    gc.freeze()
    gc.set_threshold(10_000, 10, 10)
    gc.enable()


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Give each worker an equal part of the tests, which begins with its share of the files marked `slowest`.

    At the end of a run one worker would have those files, and the others nothing.
    """
    workers = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    if workers == 1:
        return
    slowest: dict[Path, list[pytest.Item]] = {}
    for item in items:
        if item.get_closest_marker("slowest"):
            slowest.setdefault(item.path, []).append(item)
    files = [*slowest.values()]
    rest = iter([item for item in items if not item.get_closest_marker("slowest")])
    parts = [[item for file in files[number::workers] for item in file] for number in range(workers)]
    share = -(-len(items) // workers)
    items[:] = [item for part in parts for item in (*part, *islice(rest, max(0, share - len(part))))] + [*rest]
