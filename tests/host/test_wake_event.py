"""An event interrupts another wait, and hides neither its errors nor a cancellation."""

import asyncio

import pytest

from ropewalk.host.wake_event import WakeEvent
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import passed


@pytest.mark.parametrize(("set_at_s", "ends_s"), [(0, 0), (1, 1), (2, 2), (3, 2)])
def test_the_wait_ends_with_the_event_or_the_other_wait_whichever_is_first(set_at_s, ends_s):
    async def wait():
        event, loop = WakeEvent(), asyncio.get_running_loop()
        began_s = loop.time()
        for _ in range(2):
            loop.call_later(set_at_s, event.set)
        await event.wait_or(lambda: passed(2))
        waited_s = loop.time() - began_s
        # A later `set` must not interrupt anything else.
        await passed(5)
        return waited_s

    assert run_virtual(wait()) == pytest.approx(ends_s, abs=0.01)


def test_a_timeout_of_the_other_wait_is_raised():
    async def time_out():
        raise TimeoutError

    with pytest.raises(TimeoutError):
        run_virtual(WakeEvent().wait_or(time_out))


def test_a_cancellation_that_coincides_with_the_event_is_not_lost():
    async def wait():
        event = WakeEvent()
        async with asyncio.TaskGroup() as tasks:
            waiting = tasks.create_task(event.wait_or(asyncio.Event().wait))
            await passed(1)
            event.set()
            waiting.cancel()
        return waiting.cancelled()

    assert run_virtual(wait())
