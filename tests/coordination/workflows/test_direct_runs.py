"""A lone run begins in the process that starts it, and needs the queue only if it waits, is slow, or loses that."""

import asyncio
from contextlib import asynccontextmanager
from contextvars import ContextVar
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, open_engine, open_node
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.jobs import AwaitResult, ResultCall, outcome_in
from ropewalk.app.database.messages import value_in
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs import client as queues
from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.limits import JOB_LEASE_S
from ropewalk.coordination.jobs.own_worker import direct_attempt
from ropewalk.coordination.jobs.worker import Worker
from ropewalk.coordination.workflows import direct_starts
from ropewalk.coordination.workflows import messages as m
from ropewalk.coordination.workflows.client import SUFFIX
from ropewalk.coordination.workflows.dispatch import WorkflowSettings
from ropewalk.coordination.workflows.state import Holder, What
from ropewalk.core.codec import decode_value, encode_value
from ropewalk.errors import OutcomeUnknown
from ropewalk.http.companions import ask_as, call_companion, companion_of
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.callables.jobs.test_queue_splits import split
from tests.coordination.jobs.test_machine import Queue
from tests.coordination.workflows.test_dispatch import Runs, S
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

ADA = Holder("/0", "ada", 1)
CALLER = ContextVar("caller", default="")


def counter():
    app, begun, watchers = App("counter"), [], []

    async def count(number: int, seconds: float) -> int:
        begun.append(number)
        for watcher in watchers:
            await watcher(number)
        await passed(seconds)
        return number

    @app.workflow(reuse="same")
    async def add(flow: Flow, seconds: float = 0, waits: bool = False) -> int:
        total = sum([await flow.do(count, number, seconds, key=str(number)) for number in (1, 2, 3)])
        if waits:
            await flow.sleep(60)
        return total

    return SimpleNamespace(**locals())


@asynccontextmanager
async def opened(c, engine=None):
    """Yield a node whose worker is idle, with functions that start the run and wait for its result."""

    async def start(**arguments) -> str:
        reply = await backend.call(c.add, c.add.call_from(msgspec.json.encode(arguments)), Options(key="k"))
        return msgspec.json.decode(value_in(reply))

    async def result() -> int:
        call = ResultCall("add", msgspec.json.encode(AwaitResult("add:k", 5)))
        while not (outcome := outcome_in(await backend.call(c.add, call, Options(deadline_s=10)))).state.has_ended:
            pass
        return msgspec.json.decode(outcome.result)

    def records() -> int:
        services = node, *node.companions.values()
        return sum(each.partition.applied.position for service in services for each in service.local_replicas)

    engine = engine or open_engine("memory:")
    async with open_node(c.app.service(), engine, check=False, clock_ns=virtual_loop().now_ns) as node:
        backend, journal = EmbeddedBackend(node), companion_of(node, SUFFIX, made_by="")
        await passed(1)
        yield SimpleNamespace(node=node, journal=journal, start=start, result=result, records=records)


async def running(node) -> int:
    return sum(each.running for each in await queues.read(node, jobs.ListQueues(), list[jobs.QueueView]))


def test_a_lone_run_of_three_steps_writes_four_records_and_each_step_follows_a_stored_result():
    async def main():
        c, stored = counter(), []
        async with opened(c) as n:

            async def note_journal(_):
                view = await ask_as(n.journal, m.GetRun("add:k"), m.View)
                stored.append(([each.value for each in view.journal if each.what is What.DONE], CALLER.get()))

            c.watchers.append(note_journal)
            before = n.records()
            CALLER.set("ada")
            await n.start()
            assert await n.result() == 6
            await passed(JOB_LEASE_S + 1)
            assert n.records() - before == 4
        assert stored == [([], ""), ([1], ""), ([1, 2], "")]

    run_virtual(main())


def test_an_app_that_is_opened_on_a_folder_runs_directly_too(tmp_path):
    async def main():
        c = counter()
        async with c.app.open(f"sqlite:{tmp_path}"):
            node = c.add._backend().node
            await until(lambda: direct_attempt(node, "workflow/add"))
            assert await c.add.call() == 6

    begun, start = [], Worker.start_unclaimed
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Worker, "start_unclaimed", lambda *a, **k: begun.append(a) or start(*a, **k))
        asyncio.run(main())
    assert len(begun) == 1


@pytest.mark.parametrize("is_split", [False, True])
@pytest.mark.parametrize("arguments", [{"seconds": 3 * JOB_LEASE_S}, {"waits": True}])
def test_a_run_that_is_slow_or_waits_becomes_a_job_and_repeats_no_step(arguments, is_split):
    async def main():
        c = counter()
        async with opened(c) as n:
            if is_split:
                await split(n.node, "workflow/add")
                await passed(1)
            await n.start(**arguments)
            assert await direct_starts.list_direct(n.journal.partitions[0], direct_starts.STRONG)
            await n.start(**arguments)
            await passed(JOB_LEASE_S / 2)
            assert await running(n.node) == ("seconds" in arguments)
            assert await n.result() == 6
            await passed(1)
            assert (c.begun, await running(n.node)) == ([1, 2, 3], 0)

    run_virtual(main())


def test_a_paused_queue_starts_no_run():
    async def main():
        c = counter()
        async with opened(c) as n:
            await queues.submit(n.node, jobs.PauseQueue("workflow/add"))
            await n.start()
            await passed(60)
            assert not c.begun
            await queues.submit(n.node, jobs.PauseQueue("workflow/add", is_paused=False))
            assert await n.result() == 6

    run_virtual(main())


@pytest.mark.parametrize("end", ["stopped", "killed", "killed elsewhere"])
def test_a_run_goes_on_after_the_end_of_its_holder(end):
    async def main():
        c, engine, now_s = counter(), open_engine("memory:"), virtual_loop().time
        async with opened(c, engine) as n:
            if end == "stopped":
                await n.start(seconds=0.1)
                await until(lambda: c.begun)
            else:
                start = c.add.command_of(c.add.call_from(b"{}"), Options(key="k"))
                holder = Holder(n.node.cluster.lock_name if end == "killed" else "other/0", "dead", 0)
                await call_companion(n.journal, msgspec.structs.replace(start, holder=holder))
        began_s = now_s()
        async with opened(c, engine) as n:
            assert await n.result() == 6
            assert (now_s() - began_s >= JOB_LEASE_S) == (end == "killed elsewhere")
        assert c.begun == [1] * (end == "stopped") + [1, 2, 3]

    run_virtual(main())


def test_a_run_whose_start_has_lost_its_reply_waits_for_no_lease(monkeypatch):
    async def losing_the_grant(*arguments):
        if isinstance(reply := await call_companion(*arguments), m.Granted):
            raise OutcomeUnknown("The reply is lost.")
        return reply

    async def main():
        c = counter()
        async with opened(c) as n:
            await n.start()
            await passed(1)
            assert c.begun == [1, 2, 3]

    monkeypatch.setattr(direct_starts, "call_companion", losing_the_grant)
    run_virtual(main())


def direct_run(runs: Runs, id_: str = "r") -> jobs.Enqueue:
    return runs.say(m.Start(id_, "order", holder=ADA)).job


def journal(version: int = 15) -> Runs:
    runs = Runs()
    runs.version = version
    return runs


def listed(runs: Runs) -> list[m.Reclaim]:
    return decode_value(runs.machine.read(encode_value(m.ListDirect())), list[m.Reclaim])


@pytest.mark.parametrize("end", [What.COMPLETED, What.CONTINUED, None])
def test_a_run_is_direct_until_its_activation_has_ended(end):
    runs = journal()
    job = direct_run(runs)
    assert isinstance(runs.say(m.Start("r", "order", holder=ADA)), m.Summary)
    assert (runs.jobs, listed(runs)) == ([], [m.Reclaim("r", ADA)])
    if end is None:
        runs.end(job, seen=runs.note(job, What.SLEEPING, "nap", wait_ns=S))
    else:
        runs.note(job, end, value=b"\xc0")
    assert (listed(runs), runs.say(m.Reclaim("r", ADA))) == ([], 0)
    assert len(runs.jobs) == (end is What.CONTINUED)


def test_a_leader_of_an_earlier_version_has_enqueued_the_activation():
    runs = journal(14)
    assert isinstance(runs.say(m.Start("r", "order", holder=ADA)), m.Summary)
    assert (len(runs.jobs), listed(runs)) == (1, [])


@pytest.mark.parametrize("is_claimed_first", [True, False])
def test_of_a_claim_and_a_reclaim_only_the_first_leases_the_job(is_claimed_first):
    runs, queue = journal(), Queue()
    job = direct_run(runs)
    assert [runs.say(m.Reclaim("r", Holder("/0", "ada", serial))) for serial in (2, 1, 1)] == [0, 1, 0]
    [resumed] = runs.jobs
    claim = jobs.Poll("ada", [job.queue], 0, 15_000, [(job.id, 1)], claims=[job])
    replies = {type(each): queue.do(each) for each in (claim, resumed)[:: 1 if is_claimed_first else -1]}
    attempts = [each.attempt for each in queue.poll("ben", queues=[job.queue]).jobs]
    assert (replies[jobs.Poll].stop, attempts) == (([], []) if is_claimed_first else ([(job.id, 1)], [2]))


def sample() -> bytes:
    """Return `stored/version-15.msgpack`."""
    runs = journal()
    settings = decode_value(runs.machine.settings, WorkflowSettings)
    runs.machine.settings = encode_value(msgspec.structs.replace(settings, kept_s_by_workflow={"order": 200_000}))
    ended, parked, _, _ = (direct_run(runs, id_) for id_ in ("ended", "parked", "reclaimed", "direct"))
    middle, parts = len(runs.log), runs.machine.save().parts
    runs.note(ended, What.COMPLETED)
    runs.end(parked, seen=runs.note(parked, What.WAITING, "go", wait_ns=10**6 * S))
    runs.say(m.Reclaim("reclaimed", ADA))
    runs.now_ns += 100_000 * S
    assert runs.say(m.Start("ended", "order")).state == "completed"
    log = [(batch, outcome.replies, outcome.sent, outcome.events) for batch, outcome in runs.log]
    return encode_value((log, middle, parts, runs.machine.digest()))
