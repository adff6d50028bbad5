"""A key means one request: for a start over HTTP, for a caller's own run, and for another app's `enqueue`."""

import asyncio
from contextlib import asynccontextmanager, nullcontext
from datetime import timedelta
from types import SimpleNamespace

import msgspec
import pytest
from fastapi import FastAPI

from ropewalk import App, Flow, Refuse
from ropewalk.app.database.transactions import inbox, queue
from ropewalk.core.callers import Caller
from ropewalk.core.machine import Batch, Received
from ropewalk.core.mailbox import Retry
from ropewalk.http.application import Edge
from tests.support import patient_httpx as httpx

ADA, BEN = (Caller(name, ("client",)) for name in ("ada", "ben"))
HOUR = timedelta(hours=1)


def billing(reuse="new"):
    app, charged = App("billing"), []

    @app.job(reuse=reuse)
    def charge(customer: str, cents: int = 100) -> None:
        charged.append(customer)

    @app.workflow(reuse=reuse)
    async def bill(flow: Flow, customer: str, cents: int = 100) -> None:
        await flow.do(charge, customer)

    @app.workflow(reuse=reuse)
    async def approve(flow: Flow, customer: str) -> None:
        if await flow.wait("approved", timeout_s=7_200):
            await flow.do(charge, customer)

    @app.command
    def act(how: str, name: str) -> None:
        function = getattr(b, name)
        match how:
            case "cancel" | "forget":
                getattr(function, how)("k")
            case "app by key":
                app.cancel(key="k")
            case "enqueue":
                function.using(key="k").enqueue("shared")
            case "answer":
                function.answer("k", "approved", True)

    b = SimpleNamespace(**locals())
    return b


@asynccontextmanager
async def client_of(b, way):
    async with b.app.open("memory:") as node:
        api = FastAPI()
        api.include_router(b.app.router(b.charge, b.bill))
        transport = httpx.ASGITransport(Edge(node) if way == "node" else api)
        async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as client:
            yield client


@pytest.mark.parametrize("way", ["node", "router"])
@pytest.mark.parametrize("path", ["/job-runs/charge", "/workflow-runs/bill"])
def test_an_http_retry_gets_the_ended_run_and_other_starts_get_a_new_one(way, path):
    b, key = billing(), {"Idempotency-Key": "click"}

    async def main():
        async with client_of(b, way) as client:

            async def start(query="", headers=key, **arguments):
                response = await client.post(path + query, json={"customer": "ada", **arguments}, headers=headers)
                await getattr(b, path.rpartition("/")[2]).run_with_id(response.json()["answer"]).result()
                return len(b.charged), response.headers.get("idempotent-replayed")

            assert [await start(), await start()] == [(1, None), (1, "true")]
            assert [await start(cents=5), await start("?start_id=1"), await start("?start_id=2")] == [
                (count, None) for count in (2, 3, 4)
            ]
            assert [await start(headers={}), await start(headers={})] == [(5, None), (6, None)]
            for _ in range(2):
                await b.charge.using(key="click").call("ada")
            assert len(b.charged) == 8

    asyncio.run(main())


def test_the_retry_of_a_batch_starts_nothing():
    b, starts = billing(), [{"key": each, "arguments": {"customer": each}} for each in ("ada", "ben")]

    async def main():
        async with client_of(b, "node") as client:
            for _ in range(2):
                for id_ in (await client.post("/job-runs/charge/batch", json=starts)).json()["answer"]:
                    await b.charge.run_with_id(id_).result()

    asyncio.run(main())
    assert sorted(b.charged) == ["ada", "ben"]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("name", ["charge", "bill"])
@pytest.mark.parametrize("how", ["cancel", "forget", "app by key"])
def test_a_command_cancels_its_callers_own_run_and_no_other_callers(how, name, partitions):
    b = billing("same")
    with b.app.test(partitions=partitions) as test:
        for caller in ADA, BEN:
            getattr(b, name).using(key="k", after=HOUR, caller=caller).start_sync(caller.name)
        b.act.using(caller=ADA).call_sync(how, name)
        test.advance(hours=2)
    assert b.charged == ["ben"]


def test_a_cancellation_before_a_callers_start_leaves_its_key_free():
    b = billing("same")
    with b.app.test():
        b.act.using(caller=ADA).call_sync("forget", "charge")
        b.charge.using(key="k", caller=ADA).call_sync("ada")
    assert b.charged == ["ada"]


@pytest.mark.parametrize("partitions", [1, 3])
def test_an_answer_reaches_the_callers_own_run_and_else_the_one_that_a_command_has_enqueued(partitions):
    b = billing("same")
    with b.app.test(partitions=partitions) as test:
        for caller in ADA, BEN:
            b.approve.using(key="k", caller=caller).start_sync(caller.name)
        b.act.using(caller=ADA).call_sync("answer", "approve")
        assert b.charged == ["ada"]
        for how in "enqueue", "answer":
            b.act.using(caller=Caller("cy", ("client",))).call_sync(how, "approve")
        test.advance(hours=3)
        assert (b.charged, sum(len(each.aside) for each in test._partitions)) == (["ada", "shared"], 0)


@pytest.mark.parametrize(("second", "replace", "count"), [("tea", None, 0), ("mug", False, 0), ("mug", None, 1)])
def test_another_apps_enqueue_with_other_arguments_under_a_waiting_key_is_a_dead_letter(second, replace, count):
    shop, mail, sent = App("shop"), App("mail"), []

    @mail.command(internal=True)
    def send(item: str) -> None:
        sent.append(item)

    @shop.command
    def sell(item: str, is_first: bool) -> None:
        send.using(key="k", **{"after": HOUR, "replace": False} if is_first else {"replace": replace}).enqueue(item)

    with mail.test(together=[shop]) as test:
        sell.call_sync("tea", True)
        with pytest.raises(Refuse, match="key_reused") if count else nullcontext():
            sell.call_sync(second, False)
        test.advance(hours=2)
        assert (sent, len(test._partitions[0].aside)) == (["tea"], count)
        for number in range(1, count + 1):
            test._write(0, note=Retry([number]))
            test.advance(seconds=1)
        assert sent == ["tea", *["mug"] * count]


@pytest.mark.parametrize(("version", "is_checked"), [(7, False), (8, True)])
def test_a_stored_message_has_its_repeat_checked_from_version_8(version, is_checked):
    stored = b'\xc1I{"command":"send","arguments":{"item":"mug"},"key":"k","stores_key":true,"checks_repeat":true}'
    row = inbox.inbox_row(Batch(1, 0, [], [Received("shop/0", stored)], version), 0)
    entry = inbox.ENTRIES.decode(msgspec.msgpack.decode(row.value, type=queue.Enqueued).call.arguments)
    assert (entry.key, entry.checks_repeat) == ("k", is_checked)
