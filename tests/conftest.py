"""Settings for all tests: none fails because the machine is busy, and none waits for what others need."""

import gc
import math
import os
import signal
import sys

import pytest
from hypothesis import settings

from tests.support.local_key import LOCAL_KEY

pytest_plugins = ["tests.harness.requirements", "tests.harness.tiers", "tests.harness.phases"]

# Hundreds of processes read the bytecode that this one leaves, also where Python is told to leave none.
sys.dont_write_bytecode = False

# A shell starts background jobs with Ctrl-C ignored. Commands under test would inherit that, and never stop.
signal.signal(signal.SIGINT, signal.default_int_handler)

# Commands under test would wrap their output at the width of the developer's terminal.
os.environ.pop("COLUMNS", None)

# Nodes and clients of tests share this key, as `patient_httpx` expects. tests/http/test_operators.py runs without it.
os.environ["ROPEWALK_LOCAL_KEY"] = LOCAL_KEY

settings.register_profile("ropewalk", deadline=None)
settings.load_profile("ropewalk")

# What is imported and collected stays. Nobody looks through it for garbage again and again.
gc.disable()


@pytest.fixture
def caplog(caplog, monkeypatch):
    """The log, without the slow-command warnings, which any command gets if the machine pauses it for 0.1 s.

    Garbage of earlier tests is collected first, because asyncio logs abandoned tasks when they are finalized.
    """
    gc.collect()
    monkeypatch.setattr("ropewalk.app.state_machine.execution.evaluation.SLOW_COMMAND_S", math.inf)
    monkeypatch.setattr("ropewalk.host.watchdog.STACK_AFTER_S", math.inf)
    return caplog


@pytest.fixture
def no_event_period(monkeypatch):
    """Keep the events that leave memory only for known readers, as if their seven days were over."""
    from ropewalk.storage.indexes import event_history

    monkeypatch.setattr(event_history, "DEFAULT_KEPT", event_history.UNTIL_READ)


@pytest.fixture
def table_options(monkeypatch):
    """Store schemas as release 0.9.0 did, so that a deploy may begin a table's `renamed`, `dropped` or `upgrade`."""
    from ropewalk.app.database.store.schema import Schema

    def schema_of_09(*args, **fields):
        return Schema(*args, **fields | {"takes_table_options": True})

    monkeypatch.setattr("ropewalk.app.state_machine.deploys.migrations.Schema", schema_of_09)


@pytest.fixture(autouse=True, scope="module")
def frozen_survivors():
    """Exempt what earlier files have left from garbage collection. Each full collection would take half a second."""
    gc.collect()
    gc.freeze()


@pytest.fixture(autouse=True, scope="session")
def records_without_time_budget():
    """Keep a pause of the machine from ending a record early, which changes the commands that commit together."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.app.state_machine.execution.evaluation.RECORD_RUN_S", math.inf)
        yield


@pytest.fixture(autouse=True, scope="session")
def commands_without_progress_lines():
    """Keep a slow machine from adding lines to the output of commands that run in this process."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.cli_toolkit.progress.LINE_EVERY_S", math.inf)
        yield


@pytest.hookimpl(tryfirst=True)
def pytest_runtestloop() -> None:
    """Collect garbage from here on, and only what tests leave. The process that waits for workers does so too."""
    gc.freeze()
    gc.set_threshold(10_000, 10, 10)
    gc.enable()
