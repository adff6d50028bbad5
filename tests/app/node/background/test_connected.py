"""Apps subscribe to events, and enqueue and call each other's functions, however they are run and split."""

import asyncio
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import IntEnum

import msgspec
import pytest
from click.testing import CliRunner

from ropewalk import App, Applied, Publish, Refuse, Service, open_engine
from ropewalk.app.database.messages import Call
from ropewalk.app.database.transactions.inbox import INBOX
from ropewalk.app.embedding.workers import open_worker
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.background.event_delivery import wait_for_inbox
from ropewalk.cli.main import main as cli
from ropewalk.core.machine import NO_ID, Batch, Received, Request
from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.errors import NotAccepted, Rejected
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore
from ropewalk.runtime.node.node import open_nodes
from ropewalk.runtime.service.extensions import DEFINITIONS, extend
from ropewalk.runtime.service.service import Companion
from ropewalk.testing.virtual_time import run_virtual
from tests.app.connected import (
    Journal,
    append,
    letters,
    mail,
    plan,
    points,
    post,
    receipts,
    reminders,
    sales,
    sell,
    unplan,
)
from tests.app.state_machine.spanning_commands.club import delay_mail
from tests.cli.running import running
from tests.events.webhooks.shop import Pay
from tests.runtime.partition.test_leader import seconds_pass
from tests.storage.nats.conftest import one_server  # noqa: F401 - a fixture
from tests.support.splitting import split
from tests.support.waiting import Wait, until

CUSTOMERS = [f"customer-{number}" for number in range(8)]
FUNCTIONS = ["thank", "post", "offer"]


def after_rounds(count):
    return {each: list(range(count)) for each in CUSTOMERS}


async def sell_round(euros):
    await asyncio.gather(*(sell.using(deadline_s=60).call(each, euros) for each in CUSTOMERS))


async def expect(expected):
    async with asyncio.timeout(120):
        wait = Wait()
        while True:
            found = await letters.using(deadline_s=60).call()
            if sum(map(len, found.values())) >= sum(map(len, expected.values())):
                break
            await wait.pause()
    assert found == expected


@pytest.mark.parametrize("partitions", [1, 3])
def test_each_event_takes_effect_once_through_restarts_and_splits(partitions):
    with sales.test(together=[points, mail], partitions=partitions) as test:
        for euros, app in enumerate([sales, points, mail, None]):
            for customer in CUSTOMERS:
                sell.call_sync(customer, euros)
            if app is not None:
                test.of(app).split(partitions=4)
                test.of(app).restart()
            assert letters.call_sync() == after_rounds(euros + 1)


@pytest.mark.parametrize("function", FUNCTIONS)
@pytest.mark.parametrize("partitions", [1, 3])
def test_another_app_s_function_is_delayed_deduplicated_and_cancelled(function, partitions):
    with sales.test(together=[points, mail], partitions=partitions) as test:
        plan.call_sync("now", function)
        assert plan.call_sync("ada", function, 2, "once") == plan.call_sync("ada", function, 2, "once")
        ids = [plan.call_sync(each, function, 1) for each in CUSTOMERS]
        test.of(mail).split(partitions=4)
        for each in ids:
            unplan.call_sync(each)
        test.advance(minutes=119)
        assert letters.call_sync() == {"now": [0]}
        test.advance(minutes=2)
        assert letters.call_sync() == {"now": [0], "ada": [2]}


def test_two_senders_with_the_same_due_time_do_not_collide():
    with sales.test(together=[points, mail]) as test:
        for remind in reminders:
            remind.call_sync("ada", test.now + timedelta(hours=1))
        test.advance(hours=1)
        assert letters.call_sync() == {"ada": [0, 0]}


def test_an_app_that_no_longer_runs_with_another_can_not_reach_it():
    with sales.test(together=[mail]):
        id_ = plan.call_sync("ada", "thank", 1)
    with sales.test():
        with pytest.raises(AppUsageError, match="doesn't run with sales"):
            plan.call_sync("ada", "thank")
        with pytest.raises(Refuse, match="invalid_id"):
            unplan.call_sync(id_)


STORED_MESSAGE = b'\xc1I{"command":"thank","arguments":{"customer":"ada","euros":3},"partition_key":"01","key":"k"}'


def test_a_stored_message_waits_in_the_inbox_and_a_deploy_checks_it():
    without_thank = App("mail", dropped=["Journal", "post", "offer"])
    with mail.test(partitions=2) as test:
        test._note(0, Delivery("sales/0", "mail/0", 1, [Envelope(STORED_MESSAGE)]))
        with pytest.raises(Rejected, match="Enqueued runs of thank wait"):
            test.restart(without_thank)
        test.restart()
        assert letters.call_sync() == {"ada": [3]}


def test_a_handler_gets_typed_arguments_and_a_misfit_stops_no_later_event():
    app = App("audit")

    @app.subscribe("shop", "paid", "refunded", at="http://127.0.0.1:1")
    def record(order: int, cents: int, *, kind: str, time: datetime) -> None:
        app.publish(kind, "", [order, cents, time == app.now()])

    with app.test(partitions=2) as test:
        with pytest.raises(Refuse, match="cents"):
            test.receive("shop", "paid", "7", "many")
        test.receive("shop", "refunded", "7", 5)
        assert [(each.kind, each.data) for each in test.events] == [("refunded", [7, 5, True])]
        with pytest.raises(AppUsageError, match="No app in this test subscribes"):
            test.receive("shop", "payed", "7", 5)


@pytest.mark.parametrize(
    ("arguments", "options", "message"),
    [
        ((sales,), {}, "Name the source and the kinds"),
        ((sales, "sold"), {}, "give already handles"),
        ((sales, "viewed"), {"accept_missed": True}, "the same `at`"),
        (("shop", "paid"), {"at": "shop:8080"}, "is a URL"),
        (("shop", "paid"), {"after": {"shop": 1}}, "maps logs"),
        (("shop", "paid"), {}, "takes the event's subject"),
    ],
)
def test_a_wrong_subscription_is_refused_at_its_definition(arguments, options, message):
    def handle() -> None: ...

    with pytest.raises(AppUsageError, match=message):
        points.subscribe(*arguments, **options)(handle)


def test_a_subscriber_does_not_open_without_its_source():
    with pytest.raises(Rejected, match="subscribes to sales, which doesn't run here"), points.open("memory:"):
        pass


def test_served_apps_reach_each_other():
    async def main():
        services = [each.service(partitions=2) for each in (sales, points, mail)]
        async with open_nodes(services, open_engine("memory:"), check=False) as nodes:
            await post.run_with_id(await plan.using(deadline_s=60).call("first", "post")).result(timeout_s=120)
            for function in FUNCTIONS:
                await plan.using(deadline_s=60).call(function, function)
            await expect({each: [0] for each in ("first", *FUNCTIONS)})
            with pytest.raises(Rejected, match="that callers may send"):
                await nodes["mail"].submit([Request(NO_ID, msgspec.msgpack.encode(Call(INBOX, b"{}")))])

    asyncio.run(main())


def test_events_and_commands_keep_their_order_while_all_apps_are_split_and_reopened(tmp_path):
    async def main():
        engine, rounds = f"sqlite:{tmp_path}", 0
        async with mail.open(engine, partitions=2):
            pass
        async with sales.open(engine, together=[points, mail]) as node, asyncio.TaskGroup() as tasks:
            for each in node.companions["points"], node.companions["mail"], node:
                splitting = tasks.create_task(split(each, partitions=3))
                while not splitting.done():
                    await sell_round(rounds)
                    rounds += 1
        # The node that opens a folder first leads, and the apps forward their calls to it.
        companions = [Companion(each.service()) for each in (points, mail)]
        leader = extend(sales.service(), DEFINITIONS.to([]), companions=companions)
        async with (
            open_worker(leader, [each.code for each in (sales, points, mail)], engine, {}, is_mounted=False),
            sales.open(engine, together=[points, mail]) as node,
        ):
            assert not node.leads
            assert len(node.companions["mail"].partitions) == 3
            await sell_round(rounds)
            await expect(after_rounds(rounds + 1))

    asyncio.run(main())


def test_apps_that_have_exchanged_messages_are_not_split_offline(tmp_path):
    with sales.open(f"sqlite:{tmp_path}/data", together=[mail]):
        plan.using(deadline_s=60).call_sync("ada", "thank")
        asyncio.run(expect({"ada": [0]}))
    for name in "sales", "mail":
        ran = CliRunner().invoke(
            cli, ["split", f"tests.app.connected:{name}", "--folder", f"{tmp_path}/data", "--partitions", "2"]
        )
        assert "can't be split offline" in ran.output


def test_each_event_takes_effect_once_when_a_cluster_s_leader_is_killed(one_server, tmp_path):  # noqa: F811
    def node(name):
        engine = f"nats://{one_server.addresses[0]}?monitor=off&folder={tmp_path / name}&replicas=1&name={name}"
        apps = [f"tests.app.connected:{each.name}" for each in (sales, points, mail)]
        return stack.enter_context(running("serve", *apps, "--partitions", "2", "--engine", engine))

    async def main():
        url = second.url.removesuffix("/sales")
        async with sales.connect(f"{url}/sales"), mail.connect(f"{url}/mail"):
            for euros in range(10):
                await sell_round(euros)
                if euros == 5:
                    first.process.kill()
            await expect(after_rounds(10))

    with ExitStack() as stack:
        first, second = node("first"), node("second")
        asyncio.run(main())


def test_a_service_s_event_counts_as_waiting_until_its_handler_has_run():
    shop = Service.keyed(
        "shop",
        commands=Pay,
        value=int,
        apply=lambda _, entry: Applied("", {}, [Publish("paid", entry.command.order, None)]),
    )
    app = App("audit")

    @app.subscribe(shop, "paid")
    def record(order: str) -> None:
        app.publish("recorded", order)

    async def main():
        now_s = asyncio.get_running_loop().time
        async with app.open("memory:", together=[shop], clock_ns=lambda: 10**18 + int(now_s() * 1e9)) as node:
            partition = node.replicas[0].partition
            partition.machine.is_draining = True
            for _ in range(2):
                await node.companions["shop"].call(Pay("a"))
                await seconds_pass(1)
                with pytest.raises(NotAccepted, match="has not yet run"):
                    await wait_for_inbox(node)
            assert partition.mailbox.taken_in("events:shop/0@0") == 1
            partition.machine.is_draining = False
            async with asyncio.timeout(120):
                await until(lambda: partition.feed.last >= 2, every_s=1)
            await wait_for_inbox(node)

    run_virtual(main())


@dataclass
class Seat:
    id: int
    number: int


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("count", [4, 300])
def test_events_keep_their_order_while_a_handler_waits_for_an_index(partitions, count):
    shop = App("shop")

    @shop.command
    def publish(subject: str, numbers: list[int]) -> None:
        for number in numbers:
            shop.publish("sold", subject, number)

    def version(is_indexed):
        app = App("audit")
        seats, journals = app.table(Seat), app.table(Journal)
        index = seats.unique("number") if is_indexed else None

        @app.command
        def put(id: int, number: int) -> None:
            seats.put(Seat(id, number))

        @app.subscribe(shop, "sold")
        def record(subject: str, number: int) -> None:
            if subject != "local":
                list(seats)
            if number == 1:
                index.get(0)
            append(journals, subject, number)

        return app, journals, put

    (old, _, put_old), (new, journals, put) = version(False), version(True)
    with old.test(together=[shop], partitions=partitions) as test:
        put_old.call_sync(1, 0), put_old.call_sync(2, 0)
        test.restart(new)
        for subject in "local", "remote":
            publish.call_sync(subject, list(range(count)))
        publish.call_sync("unhindered", [7])
        test.restart()
        for subject in "local", "remote":
            publish.call_sync(subject, [count])
        test.advance(seconds=2)
        assert [each.entries for each in test.rows(journals)] == [[0], [0], [7]]
        put.call_sync(2, 2)
        test.advance(seconds=12)
        assert [each.entries for each in test.rows(journals)] == [*[list(range(count + 1))] * 2, [7]]


def test_a_command_that_a_leader_of_an_old_release_has_logged_is_a_dead_letter_on_new_nodes_too():
    with mail.test() as test:
        machine, messages = test._partitions[0].machine, [Received("sales/0", STORED_MESSAGE)]
        [failure] = machine.apply(Batch(9, 10**18, (), messages, version=1)).failures
        assert failure.error == "TypeError: mail is an app, and takes no messages from services."
        assert not machine.queue_head


@pytest.mark.parametrize("kind", ["command", "job"])
@pytest.mark.parametrize("order", [1, -1], ids=["sender first", "receiver first"])
def test_a_deploy_checks_the_calls_in_another_app_s_outbox(tmp_path, monkeypatch, kind, order):
    received, unreachable = [], ["depot/0", "depot-jobs/0"]

    def version(names):
        shop, depot, speeds = App("shop", partitions=2), App("depot"), IntEnum("Speed", names)

        @getattr(depot, kind)
        def ship(speed: speeds) -> None:
            received.append(speed.name)

        @shop.command
        def buy() -> None:
            ship.enqueue(speeds.SLOW)

        first, second = [shop, depot][::order]
        return first.open(f"sqlite:{tmp_path}", together=[second]), buy

    async def main():
        delay_mail(monkeypatch, unreachable=unreachable)
        opening, buy = version("FAST SLOW")
        async with opening:
            await buy.using(deadline_s=60).call()
        unreachable.clear()
        with pytest.raises(Rejected, match="depot can't start"):
            async with version("FAST")[0]:
                pass
        async with version("SLOW FAST AIR")[0], asyncio.timeout(120):
            await until(lambda: received)
        assert received == ["SLOW"]

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [1, 2])
def test_a_purge_waits_for_events_and_commands_between_apps_and_erases_them(tmp_path, monkeypatch, partitions):
    shop, audit, received = App("shop", partitions=partitions), App("audit", partitions=partitions), set()
    unreachable = ["audit/0"]

    @shop.command
    def leave(name: str) -> None:
        shop.publish("left", name)
        note.enqueue(name)

    @audit.command
    def note(name: str) -> None:
        received.add(f"command {name}")

    @audit.subscribe(shop, "left")
    def record(name: str) -> None:
        received.add(f"event {name}")

    def files():
        return [each for each in tmp_path.rglob("*") if each.is_file() and b"forget-me" in each.read_bytes()]

    async def main():
        delay_mail(monkeypatch, unreachable=unreachable)
        async with shop.open(f"sqlite:{tmp_path}", together=[audit]) as node, asyncio.timeout(120):
            await leave.using(deadline_s=60).call("forget-me")
            assert files()
            with monkeypatch.context() as patch:
                patch.setattr("ropewalk.app.node.spanning_queries.purge.PATIENCE_S", 0)
                with pytest.raises(NotAccepted, match="has not received the messages"):
                    await node.cluster.purger.purge(before_ns=None)
            unreachable.clear()
            await node.cluster.purger.purge(before_ns=None)
            assert (received, files()) == ({"command forget-me", "event forget-me"}, [])
            await leave.using(deadline_s=60).call("ada")
            await until(lambda: len(received) >= 4)

    asyncio.run(main())


def test_a_backup_under_load_restores_each_event_and_command_once(tmp_path):
    async def copy(node, url):
        async with open_backup(node) as backup:
            await restore(backup.frames(), engine := open_engine(url), on_part=len)
        await engine.close()

    async def main():
        async with (
            sales.open(f"sqlite:{tmp_path}/old", together=[points, mail], partitions=2) as node,
            asyncio.TaskGroup() as tasks,
        ):
            await sell_round(0)
            copying, euros = tasks.create_task(copy(node, f"sqlite:{tmp_path}/new")), 0
            while not copying.done():
                await sell_round(euros := euros + 1)
        async with sales.open(f"sqlite:{tmp_path}/new", together=[points, mail]):
            await sell_round(-1)
            expected = await receipts.using(deadline_s=60).call()
            assert all(entries[0] == 0 for entries in expected.values())
            await expect(expected)

    asyncio.run(main())
