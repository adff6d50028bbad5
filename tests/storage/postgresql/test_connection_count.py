"""Two overlapping instances fit into the connections of a small hosted database."""

import asyncio
import itertools
from contextlib import AsyncExitStack

import pytest

from tests.app.bank import bank
from tests.support.waiting import until


def test_two_instances_with_many_partitions_and_web_workers_need_at_most_16_connections(database, tmp_path):
    options = "&ephemeral=on&listen=off&namespace=counted&application_name=counted"
    counts = []

    async def count():
        query = "SELECT pid FROM pg_stat_activity WHERE application_name = 'counted'"
        counts.append(len(await asyncio.to_thread(database.run, query)))

    async def main():
        async with AsyncExitStack() as stack:
            workers = []
            for instance in "old", "old", "old", "new", "new", "new":
                workers.append(bank())
                url = database.url(tmp_path / instance, more=options)
                await stack.enter_async_context(workers[-1].app.open(url, partitions=12))
                await count()
            calls = [each.register.call(f"account-{number}") for number, each in enumerate(20 * workers)]
            await asyncio.gather(*calls, count())
            await count()
            assert len(database.run("SELECT member FROM ropewalk_counted.instances")) == 2

    asyncio.run(main())
    # An instance has at least its session and one connection for statements.
    assert 4 <= max(counts) <= 16


@pytest.mark.third_tier
@pytest.mark.anyio
async def test_a_quiet_instance_keeps_at_most_four_connections(database, tmp_path):
    url = database.url(tmp_path, more="&ephemeral=on&namespace=quiet&application_name=quiet")
    query = "SELECT pid FROM pg_stat_activity WHERE application_name = 'quiet'"
    code = bank()
    async with code.app.open(url, partitions=4):

        async def fills_pool():
            await asyncio.gather(*(code.register.call(f"account-{next(numbers)}") for _ in range(40)))
            return len(database.run(query)) > 4

        numbers = itertools.count()
        await until(fills_pool)
        await until(lambda: len(database.run(query)) <= 4, every_s=0.5)
