"""A job or run that its own command cancels never begins, on any number of partitions and in any shard."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse
from ropewalk.app.node.background.run_shards import open_shards
from ropewalk.coordination.jobs import client as queues
from ropewalk.coordination.jobs.messages import AddShards
from ropewalk.testing.virtual_time import run_virtual, virtual_loop


@dataclass
class Order:
    id: int


def shop():
    app, begun = App("shop", partitions=3), []
    orders = app.table(Order)

    async def charge(id: int) -> None:
        begun.append(id)

    @app.job(reuse="same")
    async def mail(id: int) -> None:
        begun.append(id)

    @app.workflow(reuse="same")
    async def fulfil(flow: Flow, id: int) -> None:
        await flow.do(charge, id)

    functions = {"job": mail, "workflow": fulfil}

    @app.command
    def withdraw(id: int, kind: str, forgets: bool) -> list[str]:
        orders.put(Order(id))
        ids = [functions[kind].enqueue(each) for each in (-1, id, -2)]
        for each in ids[::2]:
            (functions[kind].forget if forgets else app.cancel)(each)
        return ids

    @app.command
    def renew(id: int, kind: str) -> None:
        orders.put(Order(id))
        keyed = functions[kind].using(key=str(id), after=timedelta(seconds=1))
        app.cancel(keyed.enqueue(-1))
        keyed.enqueue(id)

    return SimpleNamespace(**locals())


def run_on_shop(test, *, has_shards):
    async def main():
        async with (s := shop()).app.open("memory:", clock_ns=virtual_loop().now_ns) as node:
            if has_shards:
                await open_shards(node)
                await queues.submit(node, AddShards(2))
            for number in range(12):
                await asyncio.sleep(2)
                await test(s, number)
            await asyncio.sleep(5)
            assert s.begun == [*range(12)]

    run_virtual(main())


@pytest.mark.parametrize("has_shards", [False, True])
@pytest.mark.parametrize("kind", ["job", "workflow"])
def test_work_that_its_own_command_cancels_or_forgets_never_begins(kind, has_shards):
    async def test(s, number):
        first, *_ = await s.withdraw.call(number, kind, forgets := bool(number % 2))
        await asyncio.sleep(1)
        with pytest.raises(Refuse) as refusal:
            await s.functions[kind].run_with_id(first).result()
        assert refusal.value.code == ("not_found" if forgets else "cancelled")

    run_on_shop(test, has_shards=has_shards)


@pytest.mark.parametrize("kind", ["job", "workflow"])
def test_a_key_that_is_enqueued_again_after_its_cancellation_runs(kind):
    run_on_shop(lambda s, number: s.renew.call(number, kind), has_shards=True)
