"""A thread that blocks on another thread's loop gets the work's outcome."""

import asyncio
from concurrent.futures import CancelledError
from contextvars import ContextVar

import pytest

from ropewalk.host.handoff import run_blocking

NAME = ContextVar("NAME")


def from_a_thread(work):
    def call(loop):
        NAME.set("caller")
        try:
            return run_blocking(work(), loop)
        except (KeyError, CancelledError) as error:
            return type(error)

    async def main():
        return await asyncio.to_thread(call, asyncio.get_running_loop())

    return asyncio.run(main())


async def returns():
    await asyncio.sleep(0)
    return NAME.get()


async def raises():
    raise KeyError


async def is_cancelled():
    asyncio.current_task().cancel()
    await asyncio.sleep(0)


@pytest.mark.parametrize(
    ("work", "outcome"), [(returns, "caller"), (raises, KeyError), (is_cancelled, CancelledError)]
)
def test_work_runs_in_its_callers_context_and_ends_the_wait_however_it_ends(work, outcome):
    assert from_a_thread(work) == outcome
