"""A command step that is under way during a deploy takes effect once, and is not refused for its old arguments."""

import asyncio
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from types import SimpleNamespace
from typing import Annotated

import pytest
from msgspec import Meta, msgpack

from ropewalk import App, Flow, Refuse
from ropewalk.app import Migration
from ropewalk.app.callables.calls.contracts import OutdatedCaller, as_text
from ropewalk.app.callables.calls.functions import Options
from ropewalk.app.callables.jobs import step_result
from ropewalk.app.data_tools.exports.copies import AppCopy
from ropewalk.app.data_tools.exports.rehearsal import rehearse
from ropewalk.app.database.messages import StampedCall
from ropewalk.app.node.background import steps
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.jobs.messages import Declined
from ropewalk.coordination.workflows import client
from ropewalk.coordination.workflows.flow import STEP, Step
from ropewalk.errors import Failed
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.app.database.evolution.test_callers import connected
from tests.app.database.evolution.test_matrix import data
from tests.support.waiting import until

IDS = range(8)


@dataclass
class Account:
    id: int
    cents: int = 0


def to_cents(euros: Decimal) -> dict:
    return {"cents": int(euros * 100)}


def billing(*migrations, internal):
    app = App("billing", migrations=migrations)
    accounts, targets = app.table(Account), {each.target for each in migrations}
    bill_type = data("Bill", cents=int) if "Bill" in targets else data("Bill", euros=Decimal)

    def book(id, cents):
        if id == 0:
            raise Refuse("closed")
        account = accounts.get(id) or accounts.add(Account(id))
        account.cents += cents
        return account.cents

    def in_euros(id: int, euros: Decimal) -> int:
        return book(id, int(euros * 100))

    def in_cents(account: int, cents: int) -> int:
        return book(account, cents)

    settle = app.command(name="settle", internal=internal)(in_cents if migrations else in_euros)

    @app.workflow(on_failure="stuck")
    async def collect(flow: Flow, id: int, bill: bill_type) -> int:
        if "Bill" in targets:
            return await flow.do(settle, id + 100, bill.cents)
        if migrations:
            return await flow.do(settle, id + 100, int(bill.euros * 100))
        return await flow.do(settle, id, bill.euros)

    @app.query
    def balances() -> dict[int, int]:
        return {each.id: each.cents for each in accounts.all()}

    return SimpleNamespace(app=app, settle=settle, collect=collect, balances=balances, bill=bill_type)


def renumber(id: int, euros: Decimal) -> dict:
    """Also change the argument that selects the command's partition."""
    return {"account": id + 100, **to_cents(euros)}


OF_COMMAND = Migration(1, "settle", convert=renumber, dropped=["id", "euros"])
OF_INPUT = Migration(1, "Bill", convert=to_cents, dropped=["euros"])


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize(("migration", "internal"), [(OF_COMMAND, True), (OF_COMMAND, False), (OF_INPUT, False)])
@pytest.mark.parametrize("has_committed", [True, False])
def test_a_retry_with_migrated_arguments_gets_the_first_outcome(migration, internal, partitions, has_committed):
    old, new = billing(internal=internal), billing(migration, internal=internal)
    engine, interrupted, send = MemoryEngine(), [], EmbeddedBackend.call

    async def lose_reply(backend, function, call, options):
        if function.name != "settle":
            return await send(backend, function, call, options)
        interrupted.append(has_committed and await send(backend, function, call, options))
        return await asyncio.Future()

    async def outcome(run):
        try:
            return await new.collect.run_with_id(run.id).result(timeout_s=600)
        except Refuse as refusal:
            return refusal.code

    async def main():
        options = {"partitions": partitions, "clock_ns": virtual_loop().now_ns}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(EmbeddedBackend, "call", lose_reply)
            async with old.app.open(engine, **options):
                runs = [await old.collect.start(id, old.bill(Decimal("49.99"))) for id in IDS]
                await until(lambda: len(interrupted) == len(IDS))
        async with new.app.open(engine, **options):
            return [await outcome(each) for each in runs], await new.balances.call()

    outcomes, balances = run_virtual(main())
    if has_committed:
        assert (outcomes, balances) == (["closed", *[4_999] * 7], dict.fromkeys(IDS[1:], 4_999))
    else:
        assert (outcomes, balances) == ([4_999] * 8, {id + 100: 4_999 for id in IDS})


@pytest.mark.parametrize("partitions", [1, 4])
@pytest.mark.parametrize("internal", [True, False])
def test_so_does_an_operators_retry_of_a_stuck_run(internal, partitions):
    old, new = billing(internal=internal), billing(OF_COMMAND, internal=internal)
    engine, send = MemoryEngine(), EmbeddedBackend.call

    async def lose_reply(backend, function, call, options):
        reply = await send(backend, function, call, options)
        if function.name == "settle":
            raise ConnectionError
        return reply

    async def main():
        options = {"partitions": partitions, "clock_ns": virtual_loop().now_ns}
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(EmbeddedBackend, "call", lose_reply)
            async with old.app.open(engine, **options):
                run = await old.collect.start(1, old.bill(Decimal("49.99")))
                with pytest.raises(Failed, match="stuck"):
                    await run.result()
        async with new.app.open(engine, **options) as node:
            await client.retry(node, run.id, who="ada")
            return await new.collect.run_with_id(run.id).result(), await new.balances.call()

    assert run_virtual(main()) == (4_999, {1: 4_999})


async def interrupted_run(app, engine, start):
    """Start a run, and stop the app while the step `settle` is enqueued. Return the run's id."""
    interrupted, send = [], EmbeddedBackend.call

    async def hang(backend, function, call, options):
        if function.name == "settle":
            interrupted.append(call)
            await asyncio.Future()
        return await send(backend, function, call, options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(EmbeddedBackend, "call", hang)
        async with app.open(engine, clock_ns=virtual_loop().now_ns):
            run = await start()
            await until(lambda: interrupted)
    return run.id


def settling(function, *migrations):
    """Return an app with the default `on_failure`, whose step has an undo."""
    app, refunds = App("billing", migrations=migrations), []
    settle = app.command(name="settle", internal=True)(function)

    async def refund(amount: int) -> None:
        refunds.append(amount)

    @app.workflow
    async def collect(flow: Flow) -> int:
        return await flow.do(settle, 200, undo=refund)

    return SimpleNamespace(app=app, settle=settle, collect=collect, refunds=refunds)


def by_amount(amount: int) -> int:
    return amount


def by_cents(cents: int) -> int:
    return cents


def by_duration(amount: timedelta) -> int:
    return amount.days


def bounded(amount: Annotated[int, Meta(le=100)]) -> int:
    return amount


@pytest.mark.parametrize("unfit", [by_cents, bounded, by_duration])
def test_an_enqueued_step_waits_for_a_release_that_fits_and_is_not_undone(unfit):
    old, bad = settling(by_amount), settling(unfit)
    good, engine = settling(by_cents, Migration(1, "settle", renamed={"amount": "cents"})), MemoryEngine()

    async def main():
        id = await interrupted_run(old.app, engine, old.collect.start)
        async with bad.app.open(engine, clock_ns=virtual_loop().now_ns):
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(bad.collect.run_with_id(id).result(), 900)
        async with good.app.open(engine, clock_ns=virtual_loop().now_ns):
            return await good.collect.run_with_id(id).result()

    assert run_virtual(main()) == 200
    assert bad.refunds == good.refunds == []


@pytest.mark.parametrize("client_has_table", [False, True])
@pytest.mark.parametrize("server_has_table", [False, True])
def test_a_bound_refuses_the_step_of_a_program_whose_stub_lacks_it(client_has_table, server_has_table):
    def stub(amount: int) -> float: ...

    def with_note(amount: Annotated[int, Meta(le=100)], note: str = "") -> int:
        return amount

    other, first, second = settling(stub), settling(bounded), settling(with_note)
    if client_has_table:
        other.app.table(Account)
    if server_has_table:
        second.app.table(Account)
    stamp = other.settle.contracts.for_server(is_exact=True)
    with first.app.test() as test:
        with pytest.raises(Refuse, match="invalid_argument"):
            first.settle.call_from(b'{"amount":200}', stamp)
        test.restart(second.app)
        with pytest.raises(Refuse, match="invalid_argument"):
            second.settle.call_from(b'{"amount":200}', stamp)


def test_an_old_nodes_or_workers_step_that_lacks_its_migration_is_left_to_new_code():
    old, new = billing(internal=False), billing(OF_INPUT, internal=False)
    arguments, contracts = b'{"id":1,"euros":"49.99"}', old.settle.contracts
    with old.app.test() as test:
        call = StampedCall("settle", arguments, stamp=contracts.for_leader(is_exact=True))
        test.restart(new.app)
        with pytest.raises(Declined):
            step_result(old.settle, new.settle._backend().call_sync(new.settle, call, Options("step")))
        assert new.settle.using(key="step").call_sync(1, 4_999) == 4_999
        with pytest.raises(OutdatedCaller):
            new.settle.call_from(arguments, contracts.for_server(is_exact=True))
        with pytest.raises(Refuse, match="invalid_argument"):
            new.settle.call_from(arguments, contracts.for_server())


def test_a_migrated_step_has_only_the_fields_that_release_0_6_leaves_out_of_a_checksum():
    code = billing(OF_COMMAND, internal=False)
    with code.app.test():
        call = code.settle.call_from(b'{"account":1,"cents":5}')
        name, arguments, key, seed, stamp = msgpack.decode(
            msgpack.encode(code.settle.as_step(call, is_migrated=True))
        )
        assert (name, arguments, key, seed) == (call.name, call.arguments, call.partition_key, b"")
        with pytest.raises(OutdatedCaller, match="Its stamp is invalid"):
            code.settle.call_from(call.arguments, as_text(stamp))


def test_a_separate_worker_can_send_a_migrated_step(tmp_path):
    worker, server = (billing(OF_COMMAND, internal=False) for _ in range(2))

    async def send_step():
        STEP.set(Step("step:1", None, "step:1"))
        await steps._call(
            worker.app.name,
            None,
            worker.settle,
            worker.settle.call_from(b'{"account":1,"cents":5}'),
            is_migrated=True,
        )

    with connected(worker, server, tmp_path):
        asyncio.run(send_step())
        assert worker.balances.call_sync() == {1: 5}


@pytest.mark.parametrize(("migration", "warns"), [(OF_INPUT, True), (OF_COMMAND, False)])
def test_the_check_warns_of_changed_parameters_although_no_step_waits(migration, warns):
    with billing(internal=True).app.test() as test:
        copy = AppCopy("shop", 0, test._machines)
        changes = rehearse(copy, billing(migration, internal=True).app.code, partitions=1).changes
    assert any("Add Migration(2, 'settle', …)" in each for each in changes) == warns
