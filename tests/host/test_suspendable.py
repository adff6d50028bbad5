"""A synchronous function that waits for its event loop."""

import asyncio
import threading
from contextlib import suppress
from time import monotonic

import pytest

from ropewalk.host.suspendable import run_suspendable, wait_on_loop
from ropewalk.host.watchdog import Interrupted, Watch


def test_a_function_gets_the_loops_results_and_errors():
    async def inverse(number):
        await asyncio.sleep(0)
        return 1 / number

    assert asyncio.run(run_suspendable(lambda: 1 + wait_on_loop(lambda: inverse(2)))) == 1.5
    with pytest.raises(ZeroDivisionError):
        asyncio.run(run_suspendable(lambda: wait_on_loop(lambda: inverse(0))))


def test_a_cancelled_function_ends_with_its_thread_even_if_it_catches_everything():
    threads = []

    def work():
        threads.append(threading.current_thread())
        for _ in range(3):
            with suppress(BaseException):
                wait_on_loop(asyncio.Future)

    async def main():
        async with asyncio.timeout(0):
            await run_suspendable(work)

    with pytest.raises(TimeoutError):
        asyncio.run(main())
    assert not threads[0].is_alive()


def test_a_time_limit_still_ends_a_function_that_has_waited():
    def work():
        wait_on_loop(lambda: asyncio.sleep(0))
        while True:
            sum(range(10))

    with pytest.raises(Interrupted):
        asyncio.run(run_suspendable(lambda: Watch("work", 0.05).run(work)))


def test_a_time_limit_ends_a_function_that_the_watchdog_only_finds_waiting(monkeypatch):
    def work():
        while monotonic() < ends_s:
            wait_on_loop(lambda: asyncio.sleep(0))
        raise SystemExit("The limit was missed.")

    ends_s = monotonic() + 60
    monkeypatch.setattr(Watch, "_inspect", lambda *_: None)
    with pytest.raises(Interrupted):
        asyncio.run(run_suspendable(lambda: Watch("work", 0.001).run(work)))
