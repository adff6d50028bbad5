"""A query of `App.router` ends when its client disconnects, and only then."""

import asyncio

import pytest

from ropewalk.app.node.serving.abandoned_queries import while_client_stays
from ropewalk.errors import NotAccepted
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import passed


async def disconnects():
    return {"type": "http.disconnect"}


async def stays():
    await asyncio.Event().wait()


async def repeats_the_body():
    return {"type": "http.request", "body": b"{}"}


async def fails():
    raise RuntimeError("Stream consumed")


async def answer_after(seconds):
    await passed(seconds)
    return "answer"


def test_a_disconnect_ends_a_long_query_and_leaves_its_task_usable():
    async def main():
        for _ in range(2):
            with pytest.raises(NotAccepted, match="closed the connection"):
                await while_client_stays(passed(60), disconnects)
            assert not asyncio.current_task().cancelling()
            await passed(5)

    run_virtual(main())


@pytest.mark.parametrize(("seconds", "receive"), [(0.4, disconnects), (9, stays), (9, repeats_the_body), (9, fails)])
def test_other_queries_are_answered_and_leave_no_task(seconds, receive):
    async def main():
        before = asyncio.all_tasks()
        assert await while_client_stays(answer_after(seconds), receive) == "answer"
        await passed(5)
        assert asyncio.all_tasks() == before

    run_virtual(main())


def test_another_cancellation_passes():
    async def main():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5):
                await while_client_stays(passed(60), stays)

    run_virtual(main())
