"""A command under a job's or step's key takes effect once, also if its reply has left no receipt.

stored/step-replies.zlib has the logs of `wallets` on 2027-01-01, after the job "ada" had lost its reply and failed.
"""

import asyncio
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.calls.kept_replies import KeptReply
from ropewalk.app.database.messages import CALLS, STAMPED_CALLS, Call
from ropewalk.app.database.store.schema import STEP_REPLIES, STEP_REPLIES_END
from ropewalk.app.database.transactions import step_replies
from ropewalk.app.database.transactions.step_replies import Run
from ropewalk.app.node.background.reply_sweep import FIRST_SWEEP_S
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs import client
from ropewalk.coordination.jobs.messages import CancelJobs, RetryJobs
from ropewalk.coordination.workflows import client as workflows
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.transactions.test_cancelled_timers import load_sample
from tests.app.node.effects.journals import settle
from tests.runtime.replicas.test_replicas import passed
from tests.support.waiting import until

DAY_NS = 86_400 * 10**9


@dataclass
class Wallet:
    id: str
    euros: int = 0


def wallets():
    app = App("wallets")
    rows = app.table(Wallet)

    @app.command
    def credit(id: str, euros: int) -> str:
        (rows.get(id) or rows.add(Wallet(id))).euros += euros
        return f"{id} has {rows[id].euros}"

    @app.command(internal=True)
    def credit_quietly(id: str) -> str:
        return credit(id, 50)

    @app.query
    def euros(id: str) -> int:
        return rows[id].euros

    async def pay(id: str) -> str:
        reply = await credit.using(key=this_step().key).call(id, 50)
        if id in w.failing:
            raise OSError("no mail")
        return reply

    job = app.job(name="job", tries=1, reuse="same")(pay)

    @app.workflow
    async def award(flow: Flow, kind: str, id: str) -> str:
        return await flow.do(getattr(w, kind), id, *[50] * (kind == "credit"))

    w = SimpleNamespace(**locals(), failing={"ada"})
    return w


@pytest.fixture
def no_receipts(monkeypatch):
    monkeypatch.setattr(KeptReply, "keep", lambda _, reply, token="": (reply, token))


def stored(machines):
    return [value for each in machines for _, value in each.store.items(STEP_REPLIES, STEP_REPLIES_END)]


def stored_in(node):
    return stored(each.partition.machine for each in node.local_replicas)


def opened(app, engine, *, days=0, **options):
    return app.open(engine, clock_ns=lambda: virtual_loop().now_ns() + days * DAY_NS, **options)


@pytest.mark.parametrize("kind", ["own job", "job", "pay", "credit", "credit_quietly"])
def test_work_that_an_outage_has_interrupted_repeats_no_command(kind, monkeypatch):
    w, engine, call, hung = wallets(), MemoryEngine(), EmbeddedBackend.call, []

    async def hang_once(backend, function, *arguments):
        reply = await call(backend, function, *arguments)
        if function.name.startswith("credit") and not hung:
            hung.append(reply)
            await asyncio.Future()
        return reply

    async def main():
        async with opened(w.app, engine):
            run = await (w.job.start("ben") if kind == "own job" else w.award.start(kind, "ben"))
            await until(lambda: hung)
            await w.credit.using(key="other").call("cy", 1)
        async with opened(w.app, engine, days=2):
            assert (await run.result(), await w.euros.call("ben")) == ("ben has 50", 50)
            await w.credit.call("di", 1)
            assert await w.credit.using(key="other").call("cy", 1) == "cy has 2"

    monkeypatch.setattr(EmbeddedBackend, "call", hang_once)
    run_virtual(main())


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_dead_letters_reply_outlasts_a_split(no_receipts, partitions):
    w = wallets()
    w.failing = {"ada", "ben", "cy", "di"}
    with w.app.test(partitions=partitions) as test:
        ids = [w.job.using(after=timedelta(seconds=1)).start_sync(each).id for each in sorted(w.failing)]
        settle(test)
        test.split(partitions=4)
        settle(test, days=3)
        for each in sorted(w.failing):
            w.credit.call_sync(each, 0)
        w.failing = ()
        test._worker.submit(RetryJobs(ids))
        settle(test)
        assert {each.euros for each in test.rows(w.rows)} == {50}
        assert w.job.run_with_id(ids[0]).result_sync() == "ada has 50"


def test_a_later_run_with_the_same_key_runs_its_command():
    w = wallets()
    with w.app.test() as test:
        assert w.job.using(key="ben").call_sync("ben") == "ben has 50"
        test.advance(days=3)
        w.credit.call_sync("cy", 0)
        assert w.job.using(key="ben").call_sync("ben") == "ben has 100"


@pytest.mark.parametrize("partitions", [1, 3])
def test_a_sweep_leaves_only_the_replies_of_unfinished_work(no_receipts, monkeypatch, partitions):
    w = wallets()
    w.failing = {"ada", "eve"}

    async def main():
        async with opened(w.app, MemoryEngine(), partitions=partitions) as node:
            dead = await w.job.start("ada")
            await w.award.start("pay", "eve")
            for name in "ben", "cy", "di":
                await w.job.call(name)
                await w.award.call("credit", name)
            assert len(stored_in(node)) == 8
            await passed(FIRST_SWEEP_S + 1)
            assert sorted(each[-11:] for each in stored_in(node)) == [b'ada has 50"', b'eve has 50"']
            w.failing.remove("ada")
            await client.submit(node, RetryJobs([dead.id]))
            await passed(61)
            assert [each[-11:] for each in stored_in(node)] == [b'eve has 50"']

    monkeypatch.setattr(step_replies, "_PAGE_ROWS", 3)
    monkeypatch.setattr("ropewalk.app.node.background.reply_sweep.SWEEP_EVERY_S", 60)
    run_virtual(main())


@pytest.mark.parametrize("end", [RetryJobs, CancelJobs])
def test_a_purge_keeps_and_lists_a_reply_only_until_its_job_has_ended(no_receipts, tmp_path, end):
    w = wallets()

    async def purge(node):
        logs = await node.cluster.purger.purge(before_ns=None)
        listed = [each.count for log in logs for each in log.kept or () if each.kind.startswith("replies")]
        files = [each for each in (tmp_path / "wallets").rglob("*") if each.is_file()]
        return listed, [name for name in (b"ada", b"ben") if any(name + b" has 50" in f.read_bytes() for f in files)]

    async def main():
        async with w.app.open(f"sqlite:{tmp_path}") as node:
            await w.job.call("ben")
            dead = await w.job.start("ada")
            await client.await_end(node, dead.id, wait_s=60)
            assert await purge(node) == ([1], [b"ada"])
            w.failing = ()
            await client.submit(node, end([dead.id]))
            ended = await client.await_end(node, dead.id, wait_s=60)
            assert (ended.state, await w.euros.call("ada")) == ("done" if end is RetryJobs else "cancelled", 50)
            assert await purge(node) == ([], [])
            # A cancelled job can be retried, so its key stays.
            assert len(stored_in(node)) == (end is CancelJobs)

    asyncio.run(main())


def test_a_purge_removes_the_replies_of_a_cancelled_run():
    w = wallets()

    @w.app.workflow
    async def wait(flow: Flow, id: str) -> None:
        await flow.do(w.credit, id, 50)
        await flow.sleep(timedelta(days=1))

    async def main():
        async with opened(w.app, MemoryEngine()) as node:
            cancelled, _ = [await wait.start(each) for each in ("ada", "ben")]
            await passed(1)
            await workflows.cancel(node, cancelled.id, who="ada")
            await passed(1)
            await node.cluster.purge()
            return sorted(each[-11:] for each in stored_in(node) if step_replies.has_text(each))

    assert run_virtual(main()) == [b'ben has 50"']


def test_a_refused_job_can_be_retried_after_a_purge_once_its_key_has_expired():
    w, engine, closed = wallets(), MemoryEngine(), {"ben"}

    @w.app.command
    def book(id: str) -> str:
        if id in closed:
            raise Refuse("closed", id)
        return w.credit(id, 50)

    @w.app.job(keep=timedelta(days=7))
    async def booking(id: str) -> str:
        try:
            return await book.using(key=this_step().key).call(id)
        except Refuse as refusal:
            raise OSError(refusal.code) from None

    async def main():
        async with opened(w.app, engine) as node:
            run = await booking.start("ben")
            await until(lambda: stored_in(node))
            await client.submit(node, CancelJobs([run.id]))
            await client.await_end(node, run.id, wait_s=60)
            await node.cluster.purge()
        closed.clear()
        async with opened(w.app, engine, days=2) as node:
            await w.credit.using(key="other").call("cy", 1)
            await client.submit(node, RetryJobs([run.id]))
            assert (await client.await_end(node, run.id, wait_s=5)).state == "done"

    run_virtual(main())


@pytest.mark.parametrize("euros", [50, -1], ids=["result", "refusal"])
@pytest.mark.parametrize("kind", ["job", "step", "step's call"])
def test_work_that_is_interrupted_after_a_purge_gets_its_first_reply(kind, euros, monkeypatch):
    w, call, hung, runs = wallets(), EmbeddedBackend.call, [], []

    @w.app.command
    def book(id: str) -> str:
        runs.append(id)
        if euros < 0:
            raise Refuse("overdrawn", id)
        return w.credit(id, euros)

    async def try_to_book(id: str) -> str:
        try:
            return await book.using(key=this_step().key).call(id)
        except Refuse as refusal:
            return refusal.code

    job = w.app.job(name="booking")(try_to_book)

    @w.app.workflow
    async def trip(flow: Flow, id: str) -> str:
        try:
            return await flow.do(book if kind == "step" else try_to_book, id)
        except Refuse as refusal:
            return refusal.code

    async def hang_once(backend, function, *arguments):
        reply = await call(backend, function, *arguments)
        if function.name == "book" and not hung:
            hung.append(reply)
            await asyncio.Future()
        return reply

    async def main():
        engine = MemoryEngine()
        async with opened(w.app, engine, partitions=2) as node:
            run = await (job if kind == "job" else trip).start("ben")
            await until(lambda: hung)
            await node.cluster.purge()
        async with opened(w.app, engine, partitions=2):
            return await run.result()

    monkeypatch.setattr(EmbeddedBackend, "call", hang_once)
    assert (run_virtual(main()), runs) == ("overdrawn" if euros < 0 else "ben has 50", ["ben"])


@pytest.mark.parametrize("callers", [1, 8])
def test_a_workers_calls_name_their_run_alone_and_in_a_batch(callers):
    server, worker = wallets(), wallets()

    async def credit(number):
        options = Options(key=f"job:{number}", run=Run("wallets", f"job:{number}", 7))
        await worker.credit._backend().call(worker.credit, worker.credit._call_of(("ben", 1), {}), options)

    async def main():
        async with server.app.open("memory:") as node, serving(node, port=0) as url, worker.app.connect(url):
            await asyncio.gather(*map(credit, range(callers)))
            assert len(stored_in(node)) == callers

    asyncio.run(main())


def test_a_leader_of_0_10_reads_a_call_with_a_run_as_one_with_a_seed_of_its_own():
    call, run = Call("credit", b"{}"), Run("wallets", "job:a", 7)
    sent = [msgspec.msgpack.encode(step_replies.with_run(call, run, bytes([n]) * 16)) for n in (1, 2)]
    # It leaves the seed and the stamp out of a retry's checksum only if the array has five members.
    assert [len(msgspec.msgpack.decode(each)) for each in sent] == [5, 5]
    assert [CALLS.decode(each) for each in sent] == [call, call]
    assert len({STAMPED_CALLS.decode(each).seed for each in sent}) == 2


def test_a_stored_reply_answers_a_retry():
    w = wallets()
    w.failing = ()
    with w.app.test(now=datetime(2027, 1, 9, tzinfo=UTC)) as test:
        load_sample(test, "step-replies.zlib")
        w.credit.call_sync("ben", 0)
        test._worker.submit(RetryJobs(["job:ada"]))
        assert (w.job.run_with_key("ada").result_sync(), w.euros.call_sync("ada")) == ("ada has 50", 50)


def bank_and_shop(*, is_new):
    bank = App("bank", migrations=[Migration(1, "credit", convert=to_account, dropped=["id"])] * is_new)
    rows, shop = bank.table(Wallet), App("shop")

    def by_account(account: str) -> int:
        wallet = rows.get("all") or rows.add(Wallet("all"))
        wallet.euros += 1
        return wallet.euros

    def by_id(id: int) -> int:
        return by_account(str(id))

    credit = bank.command(name="credit")(by_account if is_new else by_id)

    @shop.job(tries=1)
    async def pay(id: int) -> int:
        euros = await credit.using(key=this_step().key).call(f"account {id}" if is_new else id)
        if not is_new:
            raise OSError("no mail")
        return euros

    return SimpleNamespace(**locals())


def to_account(id: int) -> dict:
    return {"account": f"account {id}"}


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("has_receipts", [False, True])
def test_a_retry_gets_its_first_reply_after_another_app_has_migrated_the_arguments(request, partitions, has_receipts):
    old, new, engine = bank_and_shop(is_new=False), bank_and_shop(is_new=True), MemoryEngine()
    if not has_receipts:
        request.getfixturevalue("no_receipts")

    async def main():
        async with opened(old.shop, engine, together=[old.bank], partitions=partitions):
            ids = [(await old.pay.start(each)).id for each in range(4)]
            await passed(10)
        async with opened(new.shop, engine, together=[new.bank], partitions=partitions) as node:
            await client.submit(node, RetryJobs(ids))
            return sorted([await new.pay.run_with_id(each).result() for each in ids])

    assert run_virtual(main()) == [1, 2, 3, 4]
