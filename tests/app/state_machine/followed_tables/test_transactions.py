"""Functions see a linked transaction whole, and its own commands see it up to their place."""

import asyncio
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from random import Random

import msgspec
import pytest

from ropewalk.app.database.key_placement.routing import BATCH_KEY
from ropewalk.app.database.messages import REROUTE, Call
from ropewalk.app.database.store.open_transaction import OpenTransaction, open_transaction
from ropewalk.app.state_machine.followed_tables.messages import (
    LinkedCall,
    RowDeletion,
    RowUpsert,
    TransactionBounds,
    Truncation,
)
from ropewalk.core.machine import NO_ID, Request
from ropewalk.errors import NotAccepted
from ropewalk.http.builtin_routes.dead_letter_routes import RetryAside, retry_aside
from ropewalk.runtime.service.online_split import SPLITTER, SplitRequest
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.state_machine.followed_tables.ledger import ledger
from tests.app.state_machine.followed_tables.rentals import call, linked, put, raw, rentals
from tests.support.waiting import until

pytestmark = pytest.mark.anyio


def side(source, amount, id_=0):
    return RowUpsert(source, raw(id=id_, amount=amount, memo=""))


async def part(relay, *entries, ends=False, is_bulk=False):
    """Deliver a batch of one transaction."""
    edges = [0] * (relay.state.open_transaction is None) + [len(entries)] * ends
    await relay.deliver(relay.state.batch + 1, "token", entries, TransactionBounds(edges, is_bulk))


async def waits(relay):
    """Return True if a query of the tables would wait."""
    query = msgspec.msgpack.encode(Call("difference", b"{}"))
    [outcome] = {(await each.read(query)).answer == REROUTE for each in relay.node.partitions}
    return outcome


@pytest.mark.parametrize("partitions", [1, 3])
async def test_random_transactions_are_whole_for_callers_and_exact_for_their_own_commands(partitions, monkeypatch):
    async def watch():
        while not delivery.done():
            await code.audit.using(deadline_s=60).call("")
            assert await code.difference.using(deadline_s=60).call() == 0

    monkeypatch.setattr("ropewalk.app.data_tools.link.receiver.LINK_STEP_ENTRIES", 5)
    random, entries, edges, rows = Random(partitions), [], [0], {"debit": {}, "credit": {}}
    for _ in range(30):
        changes = [(random.random(), random.randrange(4), random.randrange(99)) for _ in range(random.randrange(4))]
        for source, own in rows.items():
            for chance, id_, amount in changes:
                own[id_] = amount * (chance > 0.3)
                entries.append(side(source, amount, id_) if own[id_] else RowDeletion(source, raw(id=id_)))
                if chance < 0.1:
                    own.clear()
                    entries.append(Truncation(source))
                if random.random() < 0.3:
                    expected = sum(rows["debit"].values()) - sum(rows["credit"].values())
                    entries.append(call("audit", id=str(len(entries)), expected=expected))
        edges.append(len(entries))
    async with linked(code := ledger(), partitions=partitions) as relay, asyncio.TaskGroup() as tasks:
        delivery = tasks.create_task(relay.deliver(1, "token", entries, TransactionBounds(edges)))
        await watch()
        await relay.send()
        calls = {str(at): 1 for at, each in enumerate(entries) if isinstance(each, LinkedCall)}
        assert (relay.letters, await code.runs.call()) == ([], calls)


async def test_readers_wait_through_a_restart_and_a_split_while_other_calls_go_on():
    async with linked(ledger(), engine := MemoryEngine()) as relay:
        await part(relay, side("debit", 5), LinkedCall("audit", raw(id="timer"), at=datetime.now(UTC)))
    async with (
        linked(code := ledger(), engine) as relay,
        aclosing(code.difference.using(deadline_s=60).watch()) as live,
    ):
        await SPLITTER.of(relay.node.service)(relay.node).begin(SplitRequest(3), None)
        await until(lambda: [each.partition.machine.resharder.is_active for each in relay.node.replicas] == [0] * 3)
        readers = asyncio.gather(code.audit.using(deadline_s=60).call("direct"), anext(live))
        await code.after.call("other")
        assert (await waits(relay), await code.runs.call()) == (True, {"other": 1})
        assert "wait for the rest of a transaction" in relay.findings
        await part(relay, side("credit", 5), ends=True)
        assert await readers == [None, 0]
        await relay.send()
        assert await code.runs.call() == {"other": 1, "direct": 1, "timer": 1}


@pytest.mark.parametrize("partitions", [1, 3])
async def test_no_command_of_an_ordered_batch_overtakes_one_that_waits(partitions):
    calls = [("after", raw(id=each)) for each in "abc"] + [("audit", raw(id="d")), ("after", raw(id="e"))]
    requests = [Request(NO_ID, msgspec.msgpack.encode(Call(name, bytes(json), BATCH_KEY))) for name, json in calls]
    async with linked(ledger(), partitions=partitions) as relay:
        await part(relay, side("debit", 5))
        answers = await relay.node.at(BATCH_KEY).submit(requests, deadline_s=60)
        assert [each == REROUTE for each in answers.replies] == [False] * 3 + [True] * 2


async def test_a_retried_dead_letter_does_not_hold_up_the_transaction_that_it_waits_for():
    async with linked(code := ledger()) as relay, asyncio.TaskGroup() as tasks:
        await relay.send(call("audit", id="retried", customer=1))
        await part(relay, put(1), side("debit", 5))
        retry = tasks.create_task(retry_aside(relay.node, RetryAside()))
        await until(lambda: relay.machine.leader.scheduler.blocked())
        await part(relay, call("audit", id="own", expected=5), side("credit", 5), ends=True)
        await retry
        await relay.send()
        assert await code.runs.call() == {"own": 1, "retried": 1}


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("truncates", [False, True])
async def test_a_bulk_update_closes_only_atomic_tables(atomic, truncates, monkeypatch):
    monkeypatch.setattr("ropewalk.app.state_machine.execution.link_steps.LINK_WHOLE_CHANGES", 1)
    async with linked(ledger(atomic=atomic)) as relay:
        await relay.send(side("debit", 0, 1), side("debit", 0, 2))
        await part(relay, *[Truncation("debit")] * truncates, side("debit", 5), is_bulk=not truncates)
        assert (await waits(relay), relay.exposed_tables) == (atomic, set() if atomic else {"debit"})


async def test_no_caller_waits_for_a_copy_or_after_a_reset():
    async with linked(ledger()) as relay:
        for ending in relay.copy_of, lambda: relay.reset(9, "other"):
            await part(relay, side("debit", 5))
            assert await waits(relay)
            await ending()
            assert not await waits(relay)


async def test_an_interrupted_truncation_is_repeated_without_a_copy(monkeypatch):
    async def fail(_):
        raise NotAccepted("The leader is gone.")

    async with linked(ledger()) as relay:
        await relay.send(side("debit", 5))
        with monkeypatch.context() as patch, suppress(NotAccepted):
            patch.setattr(relay, "_sweep", fail)
            await part(relay, Truncation("debit"))
        assert (await waits(relay), "debit" in relay.state.uncopied) == (True, False)


@pytest.mark.parametrize("partitions", [1, 3])
async def test_repeated_copies_in_any_order_leave_exactly_their_rows(partitions, monkeypatch):
    monkeypatch.setattr("ropewalk.app.state_machine.followed_tables.rows._SHORT_RANGES", 3)
    monkeypatch.setattr("ropewalk.app.state_machine.followed_tables.rows._FIRST_PAGE_ROWS", 2)
    monkeypatch.setattr("ropewalk.app.data_tools.link.receiver.LINK_STEP_ENTRIES", 6)
    random = Random(partitions)
    async with linked(code := rentals(), partitions=partitions) as relay:
        for swaps in 0, 0, 0, 1, 2, 30:
            rows = [[each, str(each)] for each in range(40) if random.random() < 0.9]
            for _ in range(swaps + 1):
                one, other = random.sample(rows, 2)
                one[1], other[1] = other[1], one[1]
                rows.insert(random.randrange(len(rows)) if swaps else len(rows), rows.pop())
            await relay.copy_of(*(put(*each) for each in rows))
            assert (await code.emails.call(), relay.findings) == (dict(rows), "")


async def test_a_stored_open_transaction_is_read():
    stored = b"\x85\xa6closed\x91\xa1a\xa7exposed\x91\xa1b\xa7is_bulk\xc3\xa5seeds\xc4\x01s\xa9truncates\xa1t"
    assert open_transaction({b"g": stored}) == OpenTransaction(["a"], ["b"], True, b"s", "t")
