"""An embedded app runs on its program's event loop, whose tasks may begin inside `create_task`."""

import asyncio
from contextlib import AsyncExitStack

from tests.startup.shop import shop

KEYS = [*"abcdefgh"]


def test_concurrent_calls_and_workflows_end_in_both_workers(tmp_path):
    leader, follower = shop(), shop()

    async def main():
        asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
        async with AsyncExitStack() as stack:
            for each in leader, follower:
                await stack.enter_async_context(each.app.open(f"sqlite:{tmp_path}"))
            for number, each in enumerate([leader, follower, follower], 1):
                assert await asyncio.gather(*map(each.sell.using(deadline_s=60).call, KEYS)) == [number] * 8
                assert await asyncio.gather(*(each.total.call() for _ in KEYS)) == [number * 8] * 8
                assert await each.quadruple.using(deadline_s=60).call(number) == 4 * number

    asyncio.run(main())
