"""A restore leaves a record in each log: deadlines wait, and tokens, ids and readers notice the lost time."""

import asyncio
import json
from contextlib import aclosing

import msgspec
import pytest

from ropewalk import App, Applied, At, Service, open_engine, open_node
from ropewalk.coordination.locks import state
from ropewalk.coordination.locks.messages import OpenSession
from ropewalk.coordination.locks.service import coordination
from ropewalk.core import NO_ID, Request, Restore, deadline_time_ns, encode_value
from ropewalk.core.restores import MOMENT, cursor_of, restores_in
from ropewalk.events.subscriptions import following
from ropewalk.events.webhooks import deliveries
from ropewalk.events.webhooks.messages import Replay, Supply
from ropewalk.host.system import now_ns
from ropewalk.http.server import serving
from ropewalk.runtime import Placement
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.storage.local.memory import MemoryEngine
from tests.cli.test_archive import run
from tests.events.test_identities import cursors
from tests.events.test_subscriptions import counting, sales, sell_all, wait_for
from tests.events.webhooks.receiver import receiving
from tests.events.webhooks.shop import Shop
from tests.runtime.cluster.test_placement import cluster, virtual
from tests.support.waiting import until
from tests.systems.clinical.cli.test_remote import run as run_clinical
from tests.systems.clinical.sites import open_site, patient

pytestmark = pytest.mark.anyio

HOUR_NS = 3_600 * 10**9
NUMBERS = msgspec.msgpack.encode(state.NUMBERS)

SAMPLE = {
    "events:restore:20:moment": 10,
    "events:restore:20:events": 1,
    "events:restore:20:resumed": 30,
    "events:restore:100:moment": 50,
    "events:restore:100:events": 8,
    "events:reader:totals": 3,
}
"""The stored cursors of two restores."""

STORED_BRANCH = "events:branch:sales/0@0"
STORED_SEEDED_IDS = 'events:mark:["seeded_ids"]'


async def back_up(node, file):
    async with open_backup(node) as backup, aclosing(backup.pieces()) as pieces:
        file.write_bytes(b"".join([each async for each in pieces]))
    return file


async def restored(file, *, is_resumed=True):
    url = f"sqlite:{file}-restored"
    await asyncio.to_thread(run, "restore", file, "--engine", url)
    if is_resumed:
        await asyncio.to_thread(run, "resume", "--engine", url)
    return url


def test_the_stored_cursors_are_read():
    restores = restores_in(SAMPLE)
    assert restores == (Restore(10, 20, 30, 0), Restore(50, 100, 0, 7))
    assert [deadline_time_ns(each, 200) for each in (restores[:1], restores)] == [200, 50]


class Arm(msgspec.Struct, tag=True):
    pass


class Ring(msgspec.Struct, tag=True):
    pass


def alarm(_, entry):
    if isinstance(entry.command, Arm):
        return Applied(None, {}, [At(entry.time_ns + HOUR_NS, Ring())])
    return Applied(None, {"rung": 1})


@pytest.mark.parametrize(("holds_from", "is_drill"), [(1, False), (None, False), (1, True)])
async def test_timers_that_ask_for_it_wait_for_the_resumption_except_in_a_drill(holds_from, is_drill, tmp_path):
    async def has_rung(node):
        await node.call(Arm())
        return (await node.get("rung")).value == 1

    service = Service.keyed(
        "alarm", commands=Arm, messages=Ring, value=int, apply=alarm, holds_timers_from=holds_from
    )
    async with open_node(service, MemoryEngine(), check=False) as node:
        await node.call(Arm())
        url = await restored(await back_up(node, tmp_path / "backup"), is_resumed=False)
    options = {"clock_ns": lambda: now_ns() + 2 * HOUR_NS, "copy": is_drill}
    if holds_from and not is_drill:
        async with open_node(service, open_engine(url), **options) as node:
            assert (await has_rung(node), node.replicas[0].partition.wakes_at_ns) == (False, None)
    async with open_node(service, open_engine(url), **options) as node:
        if holds_from and not is_drill:
            assert not await has_rung(node)
            await node.cluster.hold.resume()
        await until(lambda: has_rung(node))


@virtual
async def test_the_resumption_reaches_the_partitions_that_have_moved_during_the_hold():
    async with cluster(1, placement=Placement(replicas=1)) as nodes:
        for partition in nodes[0].partitions:
            await partition.deliver(cursor_of(2, MOMENT, 1, partition.log_name))
        await nodes[0].cluster.hold.store_copy()
        await nodes.stop(0)
        await nodes.start(0, 1)
        await nodes.settle(copies=1)
        replicas = [*nodes[0].local_replicas, *nodes[1].local_replicas]
        assert (nodes.loads(), {each.partition.restores[0].resumed_ns for each in replicas}) == ({0: 6, 1: 6}, {0})
        await nodes[0].cluster.hold.resume()
        await until(lambda: all(each.partition.restores[0].resumed_ns for each in replicas))


async def test_numbers_of_the_lock_service_rise_past_those_that_a_restore_has_lost(tmp_path):
    async def number(node, name):
        await node.submit([Request(NO_ID, encode_value(OpenSession("reports", name, 10_000)))])
        return msgspec.msgpack.decode(node.replicas[0].partition.machine.read(NUMBERS))["last"]

    async with open_node(coordination, MemoryEngine(), check=False) as node:
        await number(node, "a")
        file = await back_up(node, tmp_path / "backup")
        lost = [await number(node, each) for each in "bc"]
    async with open_node(coordination, open_engine(await restored(file))) as node:
        assert lost[-1] < await number(node, "d") < await number(node, "e") < 2**53


@pytest.mark.parametrize("lost", [0, 2])
async def test_a_subscriber_beyond_a_restore_stops_although_its_last_event_is_gone(lost, tmp_path, caplog):
    own_engine = MemoryEngine()
    async with open_node(sales(1), MemoryEngine()) as source, serving(source, port=0) as url:
        await sell_all(source, range(1, 4))
        file = await back_up(source, tmp_path / "backup")
        await sell_all(source, range(1, 1 + lost))
        async with open_node(counting(), own_engine) as own, following(own, "sales", at=url):
            await until(lambda: cursors(source) == {"totals": 3 + lost})
    async with open_node(sales(1), open_engine(await restored(file))) as source, serving(source, port=0) as url:
        await sell_all(source, range(lost))
        for total in 16, 26:
            await source.cluster.purge()
            await sell_all(source, range(10, 11))
            async with open_node(counting(), own_engine) as own, following(own, "sales", at=url):
                if lost:
                    await until(lambda: "the source was restored to its event 3" in caplog.text)
                    return
                await wait_for(own, total)
                [restore] = source.replicas[0].partition.restores
                assert await own.partitions[0].last_accepted(STORED_BRANCH) == restore.restored_ns
                await until(lambda: cursors(source) == {"totals": source.replicas[0].partition.feed.last})


async def test_the_audit_trail_names_its_lost_period_and_stays_sealed(tmp_path):
    async with open_site() as site:
        await site.put(patient())
        url = await restored(await back_up(site.node, tmp_path / "backup"))
    for _ in range(2):
        async with open_site(engine=open_engine(url)) as site:
            await until(lambda: site.node.replicas[0].partition.restores[0].resumed_ns)
            for words, code, warnings in ("who 1", 1, 1), ("verify", 0, 1), ("who 1 --since 2100-01-01T00:00Z", 0, 0):
                result = await run_clinical(site, "audit", *words.split())
                assert (result.exit_code, result.stderr.count("it was restored")) == (code, warnings)
            assert "it was restored" in str(await site.get("AuditEvent?patient=1"))
            lines = (await site.ask("GET", "/audit/export")).text.splitlines()
            assert sum("period" in json.loads(each) for each in lines) == 1


@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_a_repeated_event_has_its_webhook_id_again_and_one_from_before_the_upgrade_keeps_its(
    is_upgraded, tmp_path, monkeypatch
):
    async def ids_after_shipping():
        count = len(receiver.got)
        await ship.using(key="first").call()
        await receiver.wait_until(lambda: len(receiver.got) == count + 2)
        return {each.event_id for each in receiver.got[count:] if each.event_id == each.event["id"]}

    app = App("shop", webhooks=True)

    @app.command
    def ship() -> None:
        for _ in range(2):
            app.publish("shipped", "a", {"cents": 500})

    if is_upgraded:
        # Release 0.10.0 stores no mark, and sends no seeded ids.
        monkeypatch.setattr(deliveries, "_seeded_after_ns", lambda *_: asyncio.sleep(0, 2**63))
    async with receiving() as receiver:
        async with app.open(url := f"sqlite:{tmp_path}/data") as node:
            await Shop(node).add(receiver)
            file = await back_up(node, tmp_path / "backup")
            assert len(first := await ids_after_shipping()) == 2
            await Shop(node).wait_behind()
        monkeypatch.undo()
        async with app.open(url if is_upgraded else await restored(file)) as node:
            if is_upgraded:
                replay = Supply(oldest={"shop/0": 1}, last={"shop/0": 2}), Replay("a", {"shop/0": 0})
                await Shop(node).webhooks.submit([Request(NO_ID, encode_value(each)) for each in replay])
                await receiver.wait_until(lambda: len(receiver.got) == 4)
                assert {each.event_id for each in receiver.got} == first
            else:
                assert await ids_after_shipping() == first
                assert await Shop(node).webhooks.partitions[0].last_accepted(STORED_SEEDED_IDS) > 0
