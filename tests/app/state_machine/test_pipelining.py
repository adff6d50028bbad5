"""Commands that run while the record before theirs is being appended."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from types import SimpleNamespace

from ropewalk import App, Refuse
from ropewalk.app.state_machine import machine
from ropewalk.errors import NotAccepted
from ropewalk.testing.virtual_time import run_virtual
from tests.runtime.replicas.test_replicas import passed


@dataclass
class Total:
    id: str
    amount: int


async def outcome_of(call):
    try:
        return await call
    except (NotAccepted, Refuse) as error:
        return error


@asynccontextmanager
async def held_append():
    """Open an app whose next append waits for `disk`, and raises that future's exception."""
    app, runs, disk = App("totals"), [], asyncio.get_running_loop().create_future()
    totals = app.table(Total)

    @app.command
    def add(amount: int, then: int = 0) -> int:
        total = totals.get("a") or totals.add(Total("a", 0))
        total.amount += amount
        runs.append(total.amount)
        if then:
            add.enqueue(then)
        return total.amount

    async def send(amount, then=0, **options):
        task = tasks.create_task(outcome_of(add.using(**options).call(amount, then)))
        await passed(0.05)
        return task

    async with app.open("memory:") as node, asyncio.TaskGroup() as tasks:
        await add.call(0)
        log = node.replicas[0].replica.storage.log

        async def append(payload):
            del log.append
            await disk
            return await log.append(payload)

        log.append = append
        runs.clear()
        yield SimpleNamespace(send=send, runs=runs, disk=disk, machine=node.replicas[0].partition.machine)


def test_commands_run_on_the_unsynced_record_and_are_answered_after_it():
    async def main():
        async with held_append() as held:
            calls = [
                await held.send(1, key="k"),
                await held.send(10),
                await held.send(1, key="k"),
                await held.send(5),
            ]
            assert held.runs == [1, 11, 16]
            assert not any(each.done() for each in calls)
            held.disk.set_result(None)
            assert await asyncio.gather(*calls) == [1, 11, 1, 16]
            assert held.runs == [1, 11, 16]

    run_virtual(main())


def test_commands_run_again_if_the_record_before_is_refused():
    async def main():
        async with held_append() as held:
            calls = [await held.send(1, deadline_s=1), await held.send(10)]
            held.disk.set_exception(NotAccepted("The disk is full.", retry_after_s=2))
            refused, total = await asyncio.gather(*calls)
            assert (type(refused), total, held.runs) == (NotAccepted, 10, [1, 11, 10])

    run_virtual(main())


def test_no_command_overtakes_one_that_the_unsynced_record_has_enqueued():
    async def main():
        async with held_append() as held:
            calls = [await held.send(1, then=100), await held.send(10)]
            assert held.runs == [1]
            held.disk.set_result(None)
            assert await asyncio.gather(*calls) == [1, 111]

    run_virtual(main())


def test_commands_that_run_ahead_get_the_default_time_limit_once_a_second_node_has_joined(monkeypatch):
    monkeypatch.setattr(machine, "COMMAND_TIMEOUT_S", 0.0)

    async def main():
        async with held_append() as held:
            alone = await held.send(1)
            held.machine.count_nodes = lambda: 2
            joined = await held.send(10)
            held.disk.set_result(None)
            assert await alone == 1
            assert "exceeded its time limit" in str(await joined)

    run_virtual(main())
