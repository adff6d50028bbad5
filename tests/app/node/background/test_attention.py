"""Each kind of background task is stopped, appears on the list of what needs attention, and leaves it again.

The archive and its pruning are in tests/runtime/archive/test_archive.py, and mirrors in sql/test_reports.py.
"""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from types import SimpleNamespace

from ropewalk import App, Flow, open_node
from ropewalk.coordination.jobs.client import submit
from ropewalk.coordination.jobs.messages import PauseQueue, PauseSchedule, QueueSettings, RetryJobs
from ropewalk.coordination.jobs.worker import JobKind, running_jobs
from ropewalk.coordination.sagas import client as sagas
from ropewalk.coordination.workflows import client as runs
from ropewalk.errors import NotAccepted
from ropewalk.http.builtin_routes.health import health_of
from ropewalk.runtime.service.extensions import LEADER_TASK, extend
from ropewalk.storage.local.memory import MemoryEngine, MemoryLog
from ropewalk.testing.virtual_time import virtual_loop
from ropewalk.testing.workloads.travel_services import Close, Stock, Trip, travel
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.replicas.test_replicas import passed
from tests.runtime.served import counters
from tests.support.splitting import begin_split


@dataclass
class Row:
    id: int
    code: int


class FullDisk(MemoryLog):
    is_full = False

    async def append(self, payload):
        if self.is_full:
            raise NotAccepted("the disk is full", retry_after_s=2)
        return await super().append(payload)


class Disks(MemoryEngine):
    """An engine whose logs can each be full."""

    def __init__(self):
        super().__init__()
        self.disks = {}

    def disk(self, log):
        return self.disks.setdefault(log, FullDisk())

    async def open(self, service, partition):
        return (await super().open(service, partition))._replace(log=self.disk(f"{service}/{partition}"))


def shop(*, is_unique=False):
    app, faults = App("shop"), set()
    rows = app.table(Row)
    by_code = rows.unique("code") if is_unique else None

    @app.command
    def put(id: int, code: int) -> None:
        rows.put(Row(id, code))

    @app.command(partition_by="home")
    def count(home: int) -> int:
        assert "count" not in faults
        return len(list(by_code.between(0, 9) if is_unique else rows))

    @app.command
    def count_later() -> None:
        for home in range(4):
            count.using(after=timedelta(seconds=2)).enqueue(home)

    @app.schedule("0 0 29 2 *")
    @app.job
    async def mail() -> None: ...

    @app.command
    def sell() -> None:
        mail.enqueue()

    @app.workflow
    async def ship(flow: Flow) -> None:
        assert "ship" not in faults
        await flow.wait("go", timeout_s=3_600)

    def open_(engine=None, **options):
        return app.open(engine or MemoryEngine(), clock_ns=virtual_loop().now_ns, check=False, **options)

    return SimpleNamespace(open=open_, faults=faults, put=put, count_later=count_later, sell=sell, ship=ship)


async def listed(node, after_s=40):
    """Let time pass while a probe asks for /health, and return the texts of each kind."""
    for _ in range(8):
        await passed(after_s / 8)
        entries = health_of(node).attention
    assert all(each.subject and each.problem and each.action for each in entries), entries
    return {each.kind: " ".join(one.text for one in entries if one.kind == each.kind) for each in entries}


@virtual
async def test_a_paused_queue_and_a_paused_schedule():
    async with (s := shop()).open() as node:
        await s.sell.call()
        assert not await listed(node)
        for pause, command in (PauseQueue, "job"), (PauseSchedule, "schedule"):
            await submit(node, pause("mail"))
            assert f"ropewalk {command} resume mail" in (await listed(node, 1))["paused"]
            await submit(node, pause("mail", is_paused=False))
            assert not await listed(node, 1)


@virtual
async def test_jobs_without_a_worker():
    async with (s := shop()).open(engine := MemoryEngine(), work=False) as node:
        assert not await listed(node)
        await s.sell.call()
        assert not await listed(node, 20)
        assert "mail of shop-jobs don't start. It has no worker." in (await listed(node, 20))["jobs"]
    async with s.open(engine) as node:
        assert not await listed(node)


@virtual
async def test_jobs_whose_only_worker_has_stricter_limits_than_the_queue():
    async def send(_): ...

    async with (s := shop()).open(work=False) as node:
        await s.sell.call()
        kind = JobKind(QueueSettings("mail", at_once=1), send)
        async with running_jobs(node, [kind], awaits_limits=True):
            assert "don't start. Its workers' code has stricter limits" in (await listed(node))["jobs"]
        assert "It has no worker." in (await listed(node))["jobs"]


@virtual
async def test_a_job_that_has_used_up_its_retries():
    app, faults = App("shop"), ["down"]

    @app.job(tries=1)
    async def mail() -> None:
        assert not faults

    async with app.open(MemoryEngine(), clock_ns=virtual_loop().now_ns, check=False) as node:
        run = await mail.start()
        assert "mail of shop-jobs has failed jobs" in (await listed(node, 2))["failed_jobs"]
        faults.clear()
        await submit(node, RetryJobs([run.id], "ada"))
        assert not await listed(node, 2)


@virtual
async def test_a_stuck_saga_also_after_a_restart():
    async with open_node(travel(), engine := MemoryEngine(), clock_ns=virtual_loop().now_ns) as node:
        await node.call(Stock("F1", 1))
        await sagas.run(node, "trip", Trip("t1", "F1", ""), id_="t1")
        await node.call(Close("F1"))
        assert not await listed(node, 1)
        await sagas.compensate(node, "t1", who="ada", why="cancelled")
        assert "Sagas of trip are stuck" in (await listed(node))["saga"]
    async with open_node(travel(), engine, clock_ns=virtual_loop().now_ns) as node:
        assert [*await listed(node, 1)] == ["saga"]
        await node.call(Close("F1", False))
        await sagas.retry(node, "t1", who="ada")
        assert not await listed(node, 2)


@virtual
async def test_a_stuck_and_a_paused_workflow():
    async with (s := shop()).open() as node:
        s.faults.add("ship")
        run = await s.ship.start()
        assert "Runs of ship are stuck" in (await listed(node, 2))["workflow"]
        s.faults.clear()
        await runs.retry(node, run.id, who="ada")
        await runs.pause(node, run.id, who="ada")
        assert [*await listed(node, 2)] == ["paused"]
        await runs.resume(node, run.id, who="ada")
        assert not await listed(node)


@virtual
async def test_an_outbox_whose_receiver_can_t_write():
    async with (s := shop()).open(engine := Disks()) as node:
        await passed(1)
        engine.disk("shop-jobs/0").is_full = True
        await s.sell.call()
        entries = await listed(node)
        assert "shop/0 can't deliver its messages to shop-jobs/0" in entries["outbox"]
        assert "the disk is full" in entries["writes"]
        engine.disk("shop-jobs/0").is_full = False
        assert not await listed(node)


@virtual
async def test_timers_on_a_partition_that_can_t_write_and_those_that_need_its_locks():
    async with (s := shop()).open(engine := Disks(), partitions=2) as node:
        await s.count_later.call()
        await passed(1)
        engine.disk("shop/1").is_full = True
        text = (await listed(node))["timers"]
        assert "count is overdue in shop/0" in text
        assert "The timers of shop/1 are overdue" in text
        engine.disk("shop/1").is_full = False
        assert not await listed(node)


@virtual
async def test_a_failed_timer():
    async with (s := shop()).open() as node:
        s.faults.add("count")
        await s.count_later.call()
        assert "shop/0 has 4 dead letters" in (await listed(node, 4))["dead_letters"]
        node.partitions[0].clock_ns = lambda: virtual_loop().now_ns() + 86_400 * 10**9
        assert not health_of(node).attention


@virtual
async def test_a_migration_that_rows_prevent_and_the_timers_that_wait_for_it():
    async with (s := shop()).open(engine := MemoryEngine()):
        for id_ in 1, 2:
            await s.put.call(id_, 7)
    async with (s := shop(is_unique=True)).open(engine) as node:
        await s.count_later.call()
        entries = await listed(node)
        assert "can't finish the index" in entries["migration"]
        assert "is still being built" in entries["timers"]
        await s.put.call(2, 8)
        assert not await listed(node, 120)


@virtual
async def test_a_split_of_which_a_partition_can_t_write():
    async with shop().open(engine := Disks(), partitions=2) as node:
        await begin_split(node, partitions=3)
        engine.disk("shop/1").is_full = True
        assert "is held up" in (await listed(node, 80))["split"]
        engine.disk("shop/1").is_full = False
        assert not await listed(node, 80)
        assert len(node.partitions) == 3


@virtual
async def test_a_supervised_task_that_keeps_failing():
    errors = [NotAccepted("Its source is down.")]

    async def task(_):
        for error in errors:
            raise error
        await asyncio.Event().wait()

    service = extend(counters(), LEADER_TASK.to(task))
    async with open_node(service, MemoryEngine(), clock_ns=virtual_loop().now_ns, check=False) as node:
        assert not await listed(node, 20)
        assert "keeps failing. Its source is down." in (await listed(node, 20))["task"]
        errors.clear()
        assert not await listed(node)
