"""A busy app's enqueued runs live in one shard of the journal for each partition, and run where that is led."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

import pytest

from ropewalk import App, Flow, Refuse, open_engine, open_node, this_step
from ropewalk.app.data_tools.link import commit_pruning
from ropewalk.app.database.transactions.run_shards import run_shard_of
from ropewalk.app.database.transactions.step_replies import Run
from ropewalk.app.database.transactions.transaction import CURRENT
from ropewalk.app.node.background import run_shards
from ropewalk.app.node.background.reply_sweep import _finished_among
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.app.node.once_in.identities import row_id
from ropewalk.app.node.preflight.cluster import AppDeployRules
from ropewalk.coordination.jobs import client as queues
from ropewalk.coordination.jobs import messages as jobs
from ropewalk.coordination.jobs.own_worker import DirectAttempt
from ropewalk.coordination.jobs.releases import can_read
from ropewalk.coordination.jobs.shard_marks import marked, shard_of, unmarked
from ropewalk.coordination.workflows import client as runs
from ropewalk.coordination.workflows import shard_leaders
from ropewalk.coordination.workflows.state import TIMEOUT_HOLD, State
from ropewalk.core.codec import encode_value
from ropewalk.core.mailbox import Retention
from ropewalk.core.pausable import run_to_end
from ropewalk.errors import Rejected
from ropewalk.http import serving
from ropewalk.runtime.cluster import Placement
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.callables.jobs import test_job_shards
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.state_machine.spanning_commands.test_rerouting import network  # noqa: F401
from tests.coordination.jobs.test_operating import command
from tests.support import patient_httpx as httpx
from tests.support.spans import collected
from tests.support.splitting import split
from tests.support.waiting import until

JOURNAL = "shop-workflows"
HOLD = encode_value(TIMEOUT_HOLD)


@dataclass
class Order:
    id: int
    steps: int = 0


def shop(log, partitions=3):
    app = App("shop", partitions=partitions)
    orders, app.code.shards_from = app.table(Order), 25

    async def note(name: str) -> None:
        log.steps[name, this_step().key] += 1
        log.places[name] = this_step().node.cluster.name

    @app.job
    async def ship(id: int) -> str:
        return "shipped"

    async def linger() -> None:
        await asyncio.sleep(2)

    async def words() -> AsyncIterator[str]:
        yield "packed"

    @app.command(internal=True)
    def count(id: int) -> None:
        orders[id].steps += 1

    @app.workflow
    async def deliver(flow: Flow, id: int) -> str:
        return await flow.do(ship, id)

    @app.workflow(reuse="same")
    async def review(flow: Flow) -> str:
        return await flow.wait("go", timeout_s=60, type=str)

    @app.workflow(reuse="same")
    async def fulfil(flow: Flow, id: int, kind: str) -> str:
        if kind == "streams":
            await flow.do(words, tries=1)
        await flow.do(note, f"order {id}")
        await flow.do(count, id)
        if kind == "slow":
            await flow.do(linger)
        if kind == "waits":
            return await flow.wait("go", timeout_s=60, type=str) or "timed out"
        return await flow.do(deliver, id) if kind == "delegates" else "done"

    @app.command
    def place(id: int, kind: str = "plain", key: str | None = None, answer: str = "") -> str:
        orders.put(Order(id))
        run = fulfil.using(key=key).enqueue(id, kind)
        if answer:
            fulfil.answer(run, "go", answer)
        return run

    @app.command
    def act(id: int, run: str, action: str) -> None:
        orders.get(id)
        match action:
            case "cancel":
                app.cancel(run)
            case "forget":
                fulfil.forget(run)
            case "review":
                review.using(key=run).enqueue()
            case "repeat":
                fulfil.using(key=run).enqueue(id, "waits")
            case "approve the review":
                review.answer(run, "go", "reviewed")
            case _:
                fulfil.answer(run, "go", action)

    @app.query
    def steps_of(id: int) -> int:
        return orders[id].steps

    async def result(run):
        return await fulfil.run_with_id(run).result()

    return SimpleNamespace(**locals())


def new_log():
    return SimpleNamespace(steps=Counter(), places={})


APP = shop(new_log()).app


class Nodes:
    """Nodes on one shared memory, which a test can stop and start."""

    def __init__(self):
        self.log, self.shared, self.all = new_log(), SharedMemory(), []

    async def start(self, partitions=3):
        s, stack = shop(self.log, partitions), AsyncExitStack()
        opening = open_node(
            s.app.service(), self.shared.engine(), clock_ns=virtual_loop().now_ns, check=False, placement=Placement()
        )
        s.node, s.stop = await stack.enter_async_context(opening), stack.aclose
        stack.enter_context(s.app.using_backend(EmbeddedBackend(s.node)))
        self.all.append(s)
        return s

    async def kill(self, s):
        await test_job_shards.Cluster.kill(SimpleNamespace(nodes=self.all), s)

    def leader_of(self, log):
        clusters = [each.node.cluster for each in self.all]
        [name] = [each.name for each in clusters if log in each.partitions and each.partitions[log].leads]
        return name

    async def burst(self):
        """Enqueue enough runs at once for the shards, and return the journal's number of partitions after it."""
        s = self.all[-1]
        await asyncio.gather(*(s.place.call(number) for number in range(1_000, 1_012)))
        await asyncio.sleep(30)
        return len(s.node.companions[JOURNAL].partitions)


@asynccontextmanager
async def cluster(count, partitions=3):
    nodes = Nodes()
    try:
        for _ in range(count):
            await nodes.start(partitions)
        await asyncio.sleep(15)
        async with asyncio.timeout(3_000):
            yield nodes
    finally:
        for each in reversed(nodes.all):
            await each.stop()


@asynccontextmanager
async def sharded_node(log):
    s = shop(log)
    s.engine = open_engine("memory:")
    async with open_node(s.app.service(), s.engine, clock_ns=virtual_loop().now_ns, check=False) as node:
        with s.app.using_backend(EmbeddedBackend(node)):
            s.node = node
            await run_shards.open_shards(node)
            await asyncio.sleep(1)
            yield s


def records_of(node, log):
    return node.cluster.partitions[log].partition.applied.position


def test_a_shard_follows_its_partition_and_its_leader_runs_its_runs():
    async def main():
        async with cluster(5, partitions=4) as nodes:
            assert await nodes.burst() == 5
            await asyncio.sleep(30)
            s = nodes.all[0]
            for number in range(4):
                app, shard = f"shop/{number}", f"{JOURNAL}/{number + 1}"
                assert s.node.cluster.placement[shard] == s.node.cluster.placement[app]
                assert nodes.leader_of(shard) == nodes.leader_of(app)
            ids = [await s.place.call(number) for number in range(12)]
            assert [await s.result(each) for each in ids] == ["done"] * 12
            for number, id_ in enumerate(ids):
                assert nodes.log.places[f"order {number}"] == nodes.leader_of(f"{JOURNAL}/{shard_of(id_)}")
            assert len(await runs.workflows(s.node, state=State.COMPLETED)) == 24

    run_virtual(main())


@pytest.mark.parametrize(("count", "partitions"), [(1, 3), (2, 1)])
def test_no_shard_opens_for_one_process_or_one_partition(count, partitions):
    async def main():
        async with cluster(count, partitions) as nodes:
            assert await nodes.burst() == 1

    run_virtual(main())


def test_a_running_nodes_deploy_check_sees_the_runs_in_shards_of_which_it_has_no_replica():
    async def main():
        async with sharded_node(new_log()) as s:
            without_workflows = App("shop", partitions=3)
            without_workflows.table(Order)
            rules = AppDeployRules(without_workflows.code)
            replicas = {each.log_name: each.partition for each in s.node.local_replicas}

            async def refusal():
                await asyncio.sleep(2)
                return run_to_end(rules.refusal(replicas | await rules.absent_partitions(replicas, s.engine)))

            assert await refusal() == ""
            await s.place.call(1, "waits")
            assert "Runs of the workflow fulfil wait" in await refusal()

    run_virtual(main())


def test_short_runs_bypass_the_queue_unless_it_is_paused():
    async def main():
        async with sharded_node(log := new_log()) as s:
            before = records_of(s.node, "shop-jobs/0")
            ids = await asyncio.gather(*(s.place.call(number) for number in range(30)))
            assert [await s.result(each) for each in ids] == ["done"] * 30
            assert ({*map(shard_of, ids)}, records_of(s.node, "shop-jobs/0")) == ({1, 2, 3}, before)
            await queues.submit(s.node, jobs.PauseQueue("workflow/fulfil"))
            id_ = await s.place.call(30)
            await asyncio.sleep(60)
            assert len(log.steps) == 30
            await queues.submit(s.node, jobs.PauseQueue("workflow/fulfil", is_paused=False))
            assert await s.result(id_) == "done"

    run_virtual(main())


def test_a_node_without_the_queue_learns_of_a_pause_and_seldom_asks():
    async def main():
        async with cluster(4, partitions=2) as nodes:
            node = next(each.node for each in nodes.all if "shop-jobs/0" not in each.node.cluster.partitions)
            with patch.object(queues, "read", wraps=queues.read) as read:
                assert [await queues.may_be_paused(node, "workflow-commands") for _ in range(9)] == [False] * 9
            assert read.call_count == 1
            await queues.submit(node, jobs.PauseQueue("workflow-commands"))
            await asyncio.sleep(0.1)
            assert await queues.may_be_paused(node, "workflow-commands")

    run_virtual(main())


def test_a_run_in_a_shard_continues_the_trace_of_its_command():
    async def main():
        s = shop(new_log())
        async with open_node(s.app.service(), open_engine("memory:"), check=False) as node, serving(node) as url:
            await run_shards.open_shards(node)
            # The leader has taken the first offers, which have no traces, once this run has ended.
            with s.app.using_backend(EmbeddedBackend(node)):
                await s.result(await s.place.call(1))
                async with httpx.AsyncClient(headers={"traceparent": f"00-{trace:032x}-{1:016x}-01"}) as http:
                    await s.result((await http.post(f"{url}/commands/place", json={"id": 1})).json()["reply"])
            await until(lambda: "step fulfil.note" in names())

    def names():
        return {each.name for each in spans.get_finished_spans() if each.context.trace_id == trace}

    spans, trace = collected(), 0xAF7651916CD43DD8448EB211C80319C
    asyncio.run(main())


def test_runs_beyond_a_workers_room_go_to_the_queue(monkeypatch):
    async def main():
        async with sharded_node(log := new_log()) as s:
            before = records_of(s.node, "shop-jobs/0")
            ids = await asyncio.gather(*(s.place.call(number) for number in range(30)))
            assert [await s.result(each) for each in ids] == ["done"] * 30
            assert ({*log.steps.values()}, records_of(s.node, "shop-jobs/0") > before) == ({1}, True)

    monkeypatch.setattr("ropewalk.coordination.jobs.worker._UNCLAIMED_MAX", 6)
    run_virtual(main())


def test_signals_timeouts_cancellations_and_operators_reach_a_run_in_a_shard():
    async def main():
        async with sharded_node(new_log()) as s:
            assert await s.result(await s.place.call(0, "waits", answer="early")) == "early"
            ids = [await s.place.call(number, "waits") for number in range(1, 7)]
            await s.act.call(7, ids[0], "by a command")
            await s.fulfil.run_with_id(ids[1]).answer("go", "from outside")
            await s.act.call(8, ids[2], "review")
            await asyncio.sleep(1)
            await s.act.call(8, ids[2], "approve the review")
            await s.act.call(9, ids[3], "cancel")
            await runs.cancel(s.node, ids[4], who="ada")
            await s.act.call(10, ids[5], "forget")
            assert [await s.result(each) for each in ids[:3]] == ["by a command", "from outside", "timed out"]
            assert await s.review.run_with_key(ids[2]).result() == "reviewed"
            for id_, code in zip(ids[3:], ("cancelled", "cancelled", "not_found"), strict=True):
                with pytest.raises(Refuse) as refusal:
                    await s.result(id_)
                assert refusal.value.code == code
            await s.act.call(7, ids[0], "too late")
            await asyncio.sleep(1)
            assert [each.id for each in await runs.list_incidents(s.node)] == [ids[0]]
            assert await runs.discard_incidents(s.node, ids[0]) == 1

    run_virtual(main())


@pytest.mark.parametrize(
    ("name", "start", "signal"), [("review", "review", "approve the review"), ("fulfil", "repeat", "reviewed")]
)
@pytest.mark.parametrize("is_early", [True, False])
def test_a_signal_reaches_the_run_whose_key_is_the_id_of_a_deleted_run(name, start, signal, is_early):
    async def main():
        async with sharded_node(new_log()) as s:
            await s.result(id_ := await s.place.call(1))
            for action in "forget", *((signal, start) if is_early else (start, signal)):
                await s.act.call(1, id_, action)
                await asyncio.sleep(1)
            assert await getattr(s, name).run_with_key(id_).result() == "reviewed"

    run_virtual(main())


@pytest.mark.parametrize("cause", ["no leader takes it", "its worker is draining"])
def test_an_offered_run_that_never_began_is_enqueued_as_its_first_attempt(cause, monkeypatch):
    async def main():
        async with sharded_node(log := new_log()) as s:
            await s.place.call(1, "slow")
            await until(lambda: log.steps, every_s=0.5)
            [listed] = (await queues.read(s.node, jobs.ListJobs("workflow/fulfil"), jobs.JobPage)).items
            job = await queues.read(s.node, jobs.GetJob(listed.id), jobs.JobView)
            assert [each.number for each in job.attempts] == [1]

    if cause == "no leader takes it":
        monkeypatch.setattr(shard_leaders, "_serve", AsyncMock())
    else:
        monkeypatch.setattr(DirectAttempt, "begin", lambda *_: False)
    run_virtual(main())


def test_a_generated_id_that_comes_again_after_the_shards_have_opened_has_one_run():
    app, placed, sent = App("post", partitions=2), set(), []

    async def send() -> None:
        sent.append(this_step().key)

    @app.workflow
    async def notify(flow: Flow) -> None:
        await flow.do(send)

    @app.command(unique_key=True)
    def place() -> str:
        placed.add(app.now())
        return notify.enqueue()

    async def main():
        engine, now_ns, request_ids = open_engine("memory:"), virtual_loop().now_ns, Retention(period_ns=60 * 10**9)
        async with open_node(app.service(), engine, clock_ns=now_ns, check=False, request_ids=request_ids) as node:
            with app.using_backend(EmbeddedBackend(node)):
                first = await place.using(key="order 7").call()
                await run_shards.open_shards(node)
                await asyncio.sleep(120)
                # A partition forgets old replies when it stores a new one.
                await place.using(key="order 8").call()
                await asyncio.sleep(1)
                again = await place.using(key="order 7").call()
                await asyncio.sleep(1)
                assert (len(placed), again, len(sent)) == (3, first, 2)

    run_virtual(main())


def shard_probe():
    app = App("shop", partitions=2)
    app.table(Order)

    @app.workflow
    async def fulfil(flow: Flow) -> None:
        pass

    @app.command
    def shard(id: int) -> tuple[int, int]:
        transaction = CURRENT.get()
        return transaction.place.partition, run_shard_of(transaction)

    return app, shard


def test_a_stored_note_gives_only_its_partition_a_shard():
    """stored/run-shard.zlib has the logs of `shard_probe` after `USE_RUN_SHARD` in partition 1."""
    app, shard = shard_probe()
    with app.test(now=datetime(2027, 1, 9, tzinfo=UTC), partitions=2) as test:
        load_sample(test, "run-shard.zlib")
        assert {shard.call_sync(number) for number in range(8)} == {(0, 0), (1, 2)}


def test_a_key_has_one_run_whether_a_command_or_a_caller_starts_it():
    async def main():
        async with sharded_node(log := new_log()) as s:
            assert await s.result(await s.place.call(1, key="k")) == "done"
            assert await s.fulfil.using(key="k").call(1, "plain") == "done"
            assert log.steps == {("order 1", "fulfil:k/note"): 1}

    run_virtual(main())


def test_an_id_of_a_shard_that_does_not_exist_is_unknown():
    async def main():
        async with sharded_node(new_log()) as s:
            with pytest.raises(Refuse, match="No run"):
                await s.result(id_ := f"fulfil~=9:{'a' * 32}")
            await s.act.call(1, id_, "lost")
            await asyncio.sleep(1)
            first = s.node.cluster.partitions[f"{JOURNAL}/0"].partition.mailbox
            assert not first.sent(f"{JOURNAL}/9")

    run_virtual(main())


def test_an_operator_can_start_a_run_only_in_a_shard_that_exists():
    async def main():
        async with sharded_node(new_log()) as s:
            with pytest.raises(Rejected, match="names a shard that doesn't exist"):
                await runs.start(s.node, "deliver", {"id": 1}, id_=f"deliver~=9:{'a' * 32}")
            await runs.start(s.node, "deliver", {"id": 1}, id_=(id_ := f"deliver~=2:{'a' * 32}"))
            assert await s.deliver.run_with_id(id_).result() == "shipped"

    run_virtual(main())


def test_children_and_jobs_end_in_their_runs_shard():
    async def main():
        async with sharded_node(new_log()) as s:
            assert await s.result(id_ := await s.place.call(1, "delegates")) == "shipped"
            assert [shard_of(each.id) for each in await runs.workflows(s.node)] == [shard_of(id_)] * 2

    run_virtual(main())


def test_a_resent_request_gives_all_steps_the_same_keys_in_any_shard():
    async def keys(has_shards):
        app, seen = App("keys", partitions=2), {}

        def note(name):
            step = this_step()
            seen[name] = step.key, step.undoes, name != "announce" and row_id(step._identity, "")

        async def charge() -> None:
            note("charge")

        @app.job
        async def ship() -> None:
            note("ship")

        @app.job
        async def recall() -> None:
            note("recall")

        @app.job
        async def announce() -> None:
            note("announce")

        @app.command(internal=True)
        def close() -> None:
            announce.enqueue()

        @app.workflow
        async def pay(flow: Flow) -> None:
            await flow.do(charge)

        @app.workflow
        async def fulfil(flow: Flow) -> None:
            await flow.do(pay)
            await flow.do(ship, undo=recall)
            await flow.do(close)
            raise Refuse("sold_out")

        @app.command
        def place() -> str:
            return fulfil.enqueue()

        async with app.open("memory:", clock_ns=virtual_loop().now_ns) as node:
            if has_shards:
                await run_shards.open_shards(node)
            assert bool(shard_of(await place.using(key="order 7").call())) == has_shards
            await until(lambda: len(seen) == 4)
        return seen

    assert run_virtual(keys(has_shards=True)) == run_virtual(keys(has_shards=False))


def test_a_run_that_began_without_a_lease_writes_its_stream_at_the_first_try():
    async def main():
        async with sharded_node(new_log()) as s:
            run = s.fulfil.run_with_id(await s.place.call(1, "streams"))
            assert [each.value async for each in run.watch()] == ["packed"]
            started = await s.fulfil.start(1, "streams")
            assert [each.value async for each in started.watch()] == ["packed"]
            await s.act.call(2, run.id, "forget")
            await asyncio.sleep(1)
            assert not (await queues.read(s.node, jobs.GetItems("workflow/fulfil", run.id), jobs.ItemPage)).items

    run_virtual(main())


def test_the_replies_to_the_steps_of_an_unfinished_run_in_a_shard_are_kept():
    async def main():
        async with sharded_node(new_log()) as s:
            ids = [await s.place.call(1, "waits"), await s.place.call(2)]
            await asyncio.sleep(1)
            waiting, done = (Run("shop", unmarked(each), is_workflow=True) for each in ids)
            assert await _finished_among(s.node, [waiting, done]) == {done}

    run_virtual(main())


def test_once_in_keeps_the_rows_of_a_lost_run_while_its_repeat_is_unfinished_in_another_shard():
    async def main():
        async with sharded_node(new_log()) as s:
            waiting, done = await s.place.call(1, "waits"), await s.place.call(2)
            await asyncio.sleep(1)
            rows = [
                (b"no shard", unmarked(waiting), 0, True),
                (b"another shard", marked(unmarked(waiting), shard_of(waiting) % 3 + 1), 0, True),
                (b"another run", unmarked(waiting), 7, True),
                (b"ended", unmarked(done), 0, True),
            ]
            database = SimpleNamespace(run=AsyncMock(return_value=rows))
            await commit_pruning._check_page(database, "commits", s.node)
            assert {*database.run.call_args.kwargs["ended"]} == {b"another run", b"ended"}

    run_virtual(main())


def test_once_in_keeps_the_rows_of_a_shards_run_after_a_restore_from_before_the_shards():
    async def main():
        async with (s := shop(new_log())).app.open("memory:", clock_ns=virtual_loop().now_ns) as node:
            waiting, done = await s.place.call(1, "waits"), await s.place.call(2)
            await asyncio.sleep(1)
            rows = [(b"repeated", marked(waiting, 2), 0, True), (b"ended", marked(done, 2), 0, True)]
            database = SimpleNamespace(run=AsyncMock(return_value=rows))
            await commit_pruning._check_page(database, "commits", node)
            assert database.run.call_args.kwargs["ended"] == [b"ended"]

    run_virtual(main())


@pytest.mark.parametrize(("mark", "reads", "is_readable"), [("", 14, True), ("~=2", 14, False), ("~=2", 15, True)])
def test_a_worker_of_the_previous_release_gets_no_job_of_a_shards_run(mark, reads, is_readable):
    job = jobs.LeasedJob(f"workflow/fulfil{mark}:{'a' * 32}/7/step/ship#1", "ship", b"{}", 1, 1)
    assert can_read(jobs.Poll("w", ["ship"], 1, 1_000, release=b"r", reads=reads), job) == is_readable


@pytest.mark.usefixtures("network")
@pytest.mark.parametrize("seed", range(2))
def test_each_run_takes_effect_once_through_a_split_failovers_and_a_replacement_of_all_nodes(seed):
    async def main():
        async with cluster(3) as nodes:
            assert await nodes.burst() == 4
            draw, ids, expected = Random(seed), [], []

            async def change():
                await split(nodes.all[-1].node, partitions=4)
                for old, is_killed in zip(nodes.all[:3], draw.sample([True, True, False], 3), strict=True):
                    await nodes.start()
                    await asyncio.sleep(draw.uniform(3, 7))
                    await (nodes.kill(old) if is_killed else old.stop())

            async with asyncio.TaskGroup() as tasks:
                changing = tasks.create_task(change())
                while not changing.done():
                    s, kind = nodes.all[-1], draw.choice(["plain", "slow", "waits"])
                    ids.append(await s.place.using(deadline_s=60).call(len(ids), kind))
                    expected.append("yes" if kind == "waits" else "done")
                    if kind == "waits":
                        await s.act.using(deadline_s=60).call(draw.randrange(99), ids[-1], "yes")
                    await asyncio.sleep(0.5)
            s = nodes.all[-1]
            assert [await s.result(each) for each in ids] == expected
            assert {await s.steps_of.call(number) for number in range(len(ids))} == {1}
            assert {shard_of(await s.place.call(number)) for number in range(2_000, 2_020)} == {1, 2, 3, 4}

    run_virtual(main())


def test_a_restore_holds_the_runs_of_shards_and_deploys_are_checked_against_them(tmp_path):
    log, restored = new_log(), f"sqlite:{tmp_path}/restored"

    async def main():
        s, without_workflows = shop(log), App("shop", partitions=3)
        without_workflows.table(Order)
        async with open_node(s.app.service(), open_engine(f"sqlite:{tmp_path}/data")) as node, serving(node) as url:
            with s.app.using_backend(EmbeddedBackend(node)):
                await run_shards.open_shards(node)
                id_ = await s.place.call(7, "waits")
                await until(lambda: log.steps)
                await command("backup", tmp_path / "backup", "--url", url)
                assert id_ in await command("workflow", "show", id_, "--url", url)
                await node.cluster.purge()
        assert "runs of fulfil: 1 running" in await command("restore", tmp_path / "backup", "--engine", restored)
        with pytest.raises(Rejected, match="Runs of the workflow fulfil wait"):
            async with without_workflows.open(restored):
                pass
        await command(
            "restore", tmp_path / "backup", f"{__name__}:APP", "--engine", f"{restored}-6", "--partitions", 6
        )
        await command("resume", "--engine", f"{restored}-6")
        async with (larger := shop(log, 6)).app.open(f"{restored}-6"):
            await larger.act.call(1, id_, "yes")
            assert await larger.result(id_) == "yes"
            assert {await larger.result(await larger.place.call(number)) for number in range(12)} == {"done"}
        async with s.app.open(restored) as node:
            assert (await node.cluster.partitions[f"{JOURNAL}/{shard_of(id_)}"].read(HOLD)).answer != b"\xc0"
        await command("resume", "--engine", restored)
        async with s.app.open(restored) as node:
            await until(lambda: node.cluster.hold.released.is_set())
            await s.act.call(1, id_, "yes")
            assert await s.result(id_) == "yes"
            assert (await node.cluster.partitions[f"{JOURNAL}/{shard_of(id_)}"].read(HOLD)).answer == b"\xc0"

    asyncio.run(main())
