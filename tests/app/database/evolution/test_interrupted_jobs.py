"""A job or step that repeats its keyed command after a migration gets the first outcome, and no one else does."""

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from decimal import Decimal
from types import SimpleNamespace

import pytest

from ropewalk import App, Flow, Refuse, this_step
from ropewalk.app import Migration
from ropewalk.app.callables.calls.contracts import is_migrated_step
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.calls.migrated_attempts import KeyClaim, checked_retry, with_lease
from ropewalk.app.database.messages import LEASE_PARAMETER, value_in
from ropewalk.app.node.background.job_service import kinds_of
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs import client, running_jobs
from ropewalk.coordination.jobs.messages import Enqueue, Poll, QueueSettings
from ropewalk.core.callers import Caller
from ropewalk.errors import NotAccepted
from ropewalk.http.application import Edge
from ropewalk.http.server import serving_application
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_matrix import data
from tests.support import patient_httpx as httpx
from tests.support.waiting import until

IDS = range(4)
WORKER = Caller("key:worker", ("worker", "client"))


@dataclass
class Account:
    id: int
    cents: int = 0


def to_cents(id: int, euros: Decimal) -> dict:
    """Also change the value that selects the command's partition."""
    return {"id": id + 100, "cents": int(euros * 100)}


def billing(form, *, is_new, calls_twice=False, key="{}"):
    """Return an app. The old code hangs after its command, and the new one has migrated what `form` says."""
    target = "settle" if form == "job with a migrated command" else "Bill"
    app = App("billing", migrations=[Migration(1, target, convert=to_cents, dropped=["euros"])] * is_new)
    accounts, called = app.table(Account), []
    has_cents = is_new and target == "Bill"
    bill_type = data("Bill", id=int, cents=int) if has_cents else data("Bill", id=int, euros=Decimal)

    def in_cents(id: int, cents: int) -> int:
        account = accounts.get(id) or accounts.add(Account(id))
        account.cents += cents
        return account.cents

    def in_euros(id: int, euros: Decimal) -> int:
        return in_cents(id, int(euros * 100))

    settle = app.command(name="settle")(in_cents if is_new else in_euros)

    def arguments(bill):
        return to_cents(**vars(bill)) if is_new and not has_cents else vars(bill)

    async def pay(bill: bill_type) -> int:
        keyed = settle.using(key=key.format(this_step().key))
        cents = await keyed.call(**arguments(bill))
        if not is_new:
            called.append(bill)
            await asyncio.Future()
        if calls_twice:
            with pytest.raises(Refuse, match="key_reused"):
                await keyed.call(bill.id - 100, 1)
        return cents

    @app.workflow
    async def collect(flow: Flow, bill: bill_type) -> int:
        return await (flow.do(settle, **arguments(bill)) if form == "command step" else flow.do(pay, bill))

    @app.query
    def balances() -> dict[int, int]:
        return {each.id: each.cents for each in accounts.all()}

    job = app.job(pay, name="payment")
    function = collect if "step" in form else job
    return SimpleNamespace(
        app=app, function=function, settle=settle, balances=balances, bill=bill_type, called=called
    )


async def interrupted(old, engine, **options):
    async with old.app.open(engine, **options):
        runs = [await old.function.start(old.bill(id, Decimal("49.99"))) for id in IDS]
        await until(lambda: len(old.called) == len(IDS))
    return [each.id for each in runs]


async def outcomes(new, ids):
    return [await new.function.run_with_id(each).result() for each in ids], await new.balances.call()


ONCE = [4_999] * len(IDS), dict.fromkeys(IDS, 4_999)


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("form", ["job", "job with a migrated command", "plain step"])
def test_a_retry_on_a_node_gets_the_first_outcome(form, partitions):
    old, new, engine = billing(form, is_new=False), billing(form, is_new=True), MemoryEngine()

    async def main():
        ids = await interrupted(old, engine, partitions=partitions, clock_ns=virtual_loop().now_ns)
        async with new.app.open(engine, clock_ns=virtual_loop().now_ns):
            return await outcomes(new, ids)

    assert run_virtual(main()) == ONCE


@pytest.mark.parametrize("key", ["{}/1", "fee-{}"])
@pytest.mark.parametrize("form", ["job", "plain step"])
def test_a_retry_under_a_key_that_contains_its_own_gets_the_first_outcome(form, key):
    old, new = billing(form, is_new=False, key=key), billing(form, is_new=True, calls_twice=True, key=key)
    engine = MemoryEngine()

    async def main():
        ids = await interrupted(old, engine, partitions=4, clock_ns=virtual_loop().now_ns)
        async with new.app.open(engine, clock_ns=virtual_loop().now_ns):
            return await outcomes(new, ids)

    assert run_virtual(main()) == ONCE


def test_another_call_under_the_same_key_is_still_refused():
    old, new, engine = billing("job", is_new=False), billing("job", is_new=True, calls_twice=True), MemoryEngine()

    async def main():
        ids = await interrupted(old, engine, clock_ns=virtual_loop().now_ns)
        async with new.app.open(engine, clock_ns=virtual_loop().now_ns):
            return await outcomes(new, ids)

    assert run_virtual(main()) == ONCE


@asynccontextmanager
async def serving(code, engine, **options):
    async with (
        code.app.open(engine, work=False, **options) as node,
        serving_application(edge := Edge(node), port=0, direct_routes=edge.direct_routes) as url,
    ):
        yield url


@pytest.mark.parametrize("form", ["job", "plain step", "command step"])
def test_a_retry_in_a_separate_worker_gets_the_first_outcome(form, monkeypatch):
    old, server, worker = (billing(form, is_new=each) for each in (False, True, True))
    engine, send = MemoryEngine(), EmbeddedBackend.call

    async def lose_reply(backend, function, call, options):
        reply = await send(backend, function, call, options)
        if function.name == "settle":
            old.called.append(reply)
            await asyncio.Future()
        return reply

    async def main():
        with monkeypatch.context() as patch:
            patch.setattr(EmbeddedBackend, "call", lose_reply)
            patch.setitem(running_jobs.__wrapped__.__kwdefaults__, "grace_s", 0)
            ids = await interrupted(old, engine, partitions=2)
        async with (
            serving(server, engine) as url,
            worker.app.connect(url),
            running_jobs([url], kinds_of(worker.app.code), lease_s=600),
        ):
            return await outcomes(worker, ids)

    assert asyncio.run(main()) == ONCE


async def lease(node, id_):
    await client.submit(node, Enqueue(id_, "other", b"{}", settings=QueueSettings("other")))
    await client.submit(node, Poll(id_, ["other"], 1, 600_000))


@pytest.mark.parametrize(
    ("caller", "claim", "key", "is_marked"),
    [
        (WORKER, ("pay:1", "pay:1", 1), "pay:1", True),
        (WORKER, ("pay:1#2", "pay:1", 1), "pay:1#2", True),
        (WORKER, ("run:1/pay", "workflow/run:1/7/1", 1), "run:1/pay", True),
        (WORKER, ("fee-pay:1/2", "pay:1", 1), "fee-pay:1/2", True),
        (WORKER, ("fee-run:1/pay", "workflow/run:1/7/1", 1), "fee-run:1/pay", True),
        (WORKER, ("repay:1", "pay:1", 1), "repay:1", False),
        (Caller("key:shop", ("client",)), ("pay:1", "pay:1", 1), "pay:1", False),
        (Caller("key:worker", WORKER.roles, {"tenant": "ada"}), ("pay:1", "pay:1", 1), "pay:1", False),
        (WORKER, ("pay:1", "pay:1", 1), "order-7", False),
        (WORKER, ("pay:12", "pay:1", 1), "pay:12", False),
        (None, ("order-7", "pay:1", 1), "order-7", False),
        (None, ("run:12/pay", "workflow/run:1/7/1", 1), "run:12/pay", False),
        (None, ("pay:1", "pay:1", 2), "pay:1", None),
        (None, ("order-7", "order-7", 1), "order-7", None),
    ],
)
def test_only_a_worker_gets_the_mark_and_only_for_the_key_of_a_running_attempt(caller, claim, key, is_marked):
    code = billing("job", is_new=True)

    async def main():
        async with code.app.open(MemoryEngine(), work=False, clock_ns=virtual_loop().now_ns) as node:
            await lease(node, "pay:1")
            await lease(node, "workflow/run:1/7/1")
            await code.settle.using(key=key, caller=caller and Caller(caller.name, ("client",))).call(1, 5)
            call = code.settle.call_from(b'{"id":1,"cents":6}')
            with suppress(NotAccepted):
                call = await checked_retry(
                    node, code.settle, call, with_lease(call, KeyClaim(*claim)).lease, key, caller
                )
                if is_migrated_step(call.stamp):
                    reply = await code.settle._backend().call(code.settle, call, Options(key, caller=caller))
                    assert int(value_in(reply)) == 5
                return is_migrated_step(call.stamp)
            return None

    assert run_virtual(main()) is is_marked


def test_a_request_with_an_invalid_lease_reads_no_reply():
    code = billing("job", is_new=True)

    async def main():
        async with serving(code, MemoryEngine()) as url, httpx.AsyncClient(base_url=url) as http:
            await code.settle.using(key="order-7").call(1, 5)
            for text in "1", "kwECAw==", "é":
                response = await http.post(
                    "/commands/settle",
                    params={LEASE_PARAMETER: text},
                    json={"id": 1, "cents": 6},
                    headers={"Idempotency-Key": "order-7"},
                )
                assert response.json()["code"] == "key_reused"

    asyncio.run(main())
