"""`timeout_s` interrupts commands and queries."""

import _thread
import asyncio
import gc
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import chain, repeat
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.errors import AppUsageError
from ropewalk.app.state_machine import machine
from ropewalk.app.state_machine.execution import evaluation
from ropewalk.host import watchdog
from ropewalk.host.watchdog import Interrupted, Watch


@pytest.fixture(autouse=True)
def without_collections():
    """Collecting the garbage of earlier tests can take longer than the limits here."""
    gc.disable()
    yield
    gc.enable()


@dataclass
class Row:
    id: int


def loop(_):
    while True:
        pass


def catch_exceptions(rows):
    while True:
        with suppress(Exception):
            rows[7]


def catch_once(rows):
    with suppress(BaseException):
        loop(rows)


def scan(rows):
    while True:
        list(rows.all())


def look_up_without_bytecode(rows):
    any(map(rows.get, repeat(7)))


def block(_):
    threading.Event().wait()


def backtrack(_):
    re.fullmatch("(a+)+b", "a" * 100)


def shop(work, **options):
    app, runs = App("shop"), []
    rows = app.table(Row)

    @app.command(**options)
    def write() -> None:
        runs.append(rows.put(Row(1)))
        work(rows)

    @app.query(**options)
    def read() -> None:
        work(rows)

    @app.command
    def later(times: int = 1) -> None:
        for _ in range(times):
            write.enqueue()

    return SimpleNamespace(**locals())


def check_interrupted(work):
    s = shop(work, timeout_s=0.05)
    with s.app.test() as test:
        for function in s.write.using(key="k"), s.write.using(key="k"), s.read, s.later:
            with pytest.raises(Refuse, match=r"timeout: .* 0.05 s \(test_timeouts.py, line \d+"):
                function.call_sync()
        assert test.rows(s.rows) == []
    assert len(s.runs) <= 2, "the retry gets the stored refusal"


@pytest.mark.parametrize(
    "work", [loop, catch_exceptions, catch_once, scan, look_up_without_bytecode, block, backtrack]
)
def test_a_timeout_changes_nothing_names_the_line_and_is_not_retried(work):
    check_interrupted(work)


@pytest.mark.parametrize("work", [loop, catch_exceptions, catch_once, scan, look_up_without_bytecode])
def test_a_function_is_interrupted_in_another_thread_too(work):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(check_interrupted, work).result()


def test_one_long_scan_without_bytecode_runs_signal_handlers():
    app, seen, seen_at_signal = App("shop"), [], []
    rows = app.table(msgspec.defstruct("Plain", [("id", int)]))

    @app.command
    def fill() -> None:
        for number in range(300):
            rows.add(rows.definition.row_type(number))

    @app.query
    def read() -> None:
        next(rest := iter(rows))
        seen.extend(chain(map(_thread.interrupt_main, [signal.SIGUSR2]), rest))

    before = signal.signal(signal.SIGUSR2, lambda *_: seen_at_signal.append(len(seen)))
    try:
        with app.test():
            fill.call_sync()
            read.call_sync()
    finally:
        signal.signal(signal.SIGUSR2, before)
    assert seen_at_signal[0] < 100 < len(seen)


@pytest.mark.parametrize("is_in_thread", [False, True])
def test_a_protected_module_runs_to_its_end(is_in_thread):
    ticks, ended = [], []

    def work():
        while len(ticks) < 4:
            pass
        ended.append(True)

    watch = Watch("work", 0.001, (__name__,), lambda: ticks.append(1))
    with pytest.raises(Interrupted), ThreadPoolExecutor(1) as thread:
        thread.submit(watch.run, work).result() if is_in_thread else watch.run(work)
    assert ended


class Lingering:
    """A callable that exceeds its watch's limit, and runs until the watchdog has seen that four times."""

    def __init__(self):
        self.ticks, self.has_ended = [], False
        self.watch = Watch("work", 3600, on_overdue=lambda: self.ticks.append(1))

    def __call__(self, *_):
        self.watch.limit_s = 0
        while len(self.ticks) < 4:
            pass
        self.has_ended = True

    def interrupt_loop_after(self, work, is_in_thread):
        run = partial(self.watch.run, lambda: loop(work()))
        with pytest.raises(Interrupted), ThreadPoolExecutor(1) as thread:
            thread.submit(run).result() if is_in_thread else run()


@pytest.mark.parametrize("is_in_thread", [False, True])
@pytest.mark.parametrize(
    "callback_of",
    [lambda it: it, lambda it: it.__call__, lambda it: lambda *_: it(), partial],
    ids=["object", "method", "function", "partial"],
)
def test_a_callback_of_the_garbage_collector_runs_to_its_end(callback_of, is_in_thread, monkeypatch):
    lingering = Lingering()
    monkeypatch.setattr(watchdog, "_FINALIZE_S", 3600)
    gc.callbacks.append(callback := callback_of(lingering))
    try:
        lingering.interrupt_loop_after(partial(gc.collect, 0), is_in_thread)
    finally:
        gc.callbacks.remove(callback)
    assert lingering.has_ended


@pytest.mark.parametrize("is_in_thread", [False, True])
def test_a_finalizer_may_end_within_a_grace_period(is_in_thread, monkeypatch):
    lingering = Lingering()

    class Resource:
        def __del__(self):
            lingering()

    monkeypatch.setattr(watchdog, "_FINALIZE_S", 3600)
    lingering.interrupt_loop_after(lambda: bool(Resource()), is_in_thread)
    assert lingering.has_ended


def test_an_endless_finalizer_is_interrupted(monkeypatch):
    class Resource:
        def __del__(self):
            catch_once(None)

    monkeypatch.setattr(watchdog, "_FINALIZE_S", 0.05)
    check_interrupted(lambda _: bool(Resource()))


def test_a_function_with_the_decorator_of_a_collectors_callback_is_interrupted(monkeypatch):
    def decorated(function):
        return lambda *arguments: function(*arguments)

    def long_loop(_):
        ends_s = time.monotonic() + 30
        while time.monotonic() < ends_s:
            pass
        ended.append(True)

    ended = []
    monkeypatch.setattr(watchdog, "_FINALIZE_S", 0.05)
    gc.callbacks.append(callback := decorated(lambda *_: None))
    try:
        with pytest.raises(Interrupted):
            Watch("work", 0.05).run(decorated(long_loop), None)
    finally:
        gc.callbacks.remove(callback)
    assert not ended


def test_the_default_limits_apply_only_with_several_nodes(monkeypatch):
    limits = []
    s = shop(lambda _: limits.append(watchdog.allowed_until_s()) or (limits[-1] and loop(None)))
    monkeypatch.setattr(machine, "COMMAND_TIMEOUT_S", 0.05)

    async def main():
        async with s.app.open("memory:") as node:
            await s.write.call()
            await s.read.call()
            assert limits == [0, 0]
            monkeypatch.setattr(type(node.cluster), "size", 3)
            with pytest.raises(Refuse, match=r"limit of 0\.05 s"):
                await s.write.call()
            with pytest.raises(Refuse, match=r"limit of (1|0\.\d+) s"):
                await s.read.using(deadline_s=1).call()

    asyncio.run(main())


def test_a_slow_command_without_a_limit_commits_and_its_stack_is_logged(caplog, monkeypatch):
    def wait_for_the_log(_):
        while "in wait_for_the_log" not in caplog.text and time.monotonic() < ends_s:
            pass

    monkeypatch.setattr(watchdog, "STACK_AFTER_S", 0.02)
    s, ends_s = shop(wait_for_the_log), time.monotonic() + 60
    with s.app.test() as test:
        s.write.call_sync()
        assert test.rows(s.rows) == [Row(1)]
    assert re.search("(?s)write has run for .* in wait_for_the_log", caplog.text)


def test_slow_enqueued_commands_leave_turns_to_callers(monkeypatch):
    monkeypatch.setattr(evaluation, "RECORD_RUN_S", 0)
    s = shop(lambda _: None)

    async def main():
        async with s.app.open("memory:"):
            await s.later.call(100)
            await s.later.call(0)
            assert 0 < len(s.runs) < 10

    asyncio.run(main())


@pytest.mark.parametrize("timeout_s", [0, -1, "1", True, float("nan")])
def test_an_invalid_limit_fails_at_the_definition(timeout_s):
    with pytest.raises(AppUsageError, match="positive number"):
        shop(loop, timeout_s=timeout_s)
