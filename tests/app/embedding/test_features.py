"""Subscribers, views, webhooks, backups and splits work for an app as for any service."""

import asyncio
import time
from decimal import Decimal

import pytest

from ropewalk import App, Applied, Service, open_engine, open_node
from ropewalk.app.errors import AppUsageError
from ropewalk.app.node.local_backend import EmbeddedBackend
from ropewalk.coordination.sagas import with_sagas
from ropewalk.coordination.transactions import with_transactions
from ropewalk.coordination.uniqueness.service import with_unique
from ropewalk.coordination.workflows import with_workflows
from ropewalk.errors import Rejected
from ropewalk.events import ReceivedEvent, open_view, with_subscriber
from ropewalk.events.webhooks import with_webhooks
from ropewalk.replication.caches import with_edges
from ropewalk.replication.sites import with_sites
from ropewalk.runtime.backups.backup import open_backup
from ropewalk.runtime.backups.restore import restore, restore_divided
from ropewalk.storage import SqliteTables, View
from ropewalk.testing.virtual_time import run_virtual
from tests.app.bank import bank
from tests.events.webhooks.receiver import receiving
from tests.events.webhooks.shop import Pay, Shop
from tests.runtime.partition.test_leader import seconds_pass

NAMES = ["ada", "ben", "cy", "di", "ed", "flo"]


async def register_twice(b):
    """Register everybody, with a retry, and with an attempt that publishes and is then refused."""
    for name in NAMES:
        calls = [b.register.using(key=key).call(name) for key in (name, name, f"again-{name}")]
        *_, refused = await asyncio.gather(*calls, return_exceptions=True)
        assert refused.code == "exists"


def test_a_subscriber_gets_each_event_of_a_command_that_counts_once():
    def count(seen, entry):
        event = entry.command
        return Applied("", {event.subject: seen.get(event.subject, 0) + int(event.data["balance"])})

    async def main():
        b = bank(partitions=2)
        totals = Service.keyed(
            "totals", commands=Pay, messages=ReceivedEvent, value=int, apply=count, key=lambda each: each.subject
        )
        async with open_node(with_subscriber(b.app.service(), totals), open_engine("memory:")) as node:
            with b.app.using_backend(EmbeddedBackend(node)):
                await register_twice(b)
            await seconds_pass(5)
            assert [(await node.companions["totals"].get(name)).value for name in NAMES] == [10] * 6

    run_virtual(main())


def test_a_view_joins_the_events_of_all_partitions(tmp_path):
    view = View("kinds", value=int, fold=lambda counts, event: {event.kind: counts.get(event.kind, 0) + 1})

    async def main():
        b = bank(partitions=2)
        async with b.app.open("memory:") as node, open_view(view, node, SqliteTables(tmp_path / "view.db")) as model:
            await register_twice(b)
            assert (await model.get("registered", max_age_s=0)).value == 6
            await model.rebuild()
            assert (await model.get("registered", max_age_s=0)).value == 6

    asyncio.run(main())


@pytest.mark.parametrize(
    ("feature", "alternative"),
    [
        (with_sagas, "undo="),
        (with_workflows, "@app.workflow"),
        (with_sites, "one cluster"),
        (with_unique, "unique index"),
        (lambda app: with_edges(app, None), "nearby replica"),
        (lambda app: with_transactions(app.service(), commands=Pay, parts=list), "plain command"),
        (lambda app: with_subscriber(App("other"), app), "@app.subscribe"),
    ],
)
def test_a_feature_for_services_names_its_alternative(feature, alternative):
    with pytest.raises(Rejected, match=alternative):
        feature(App("shop"))


def test_a_feature_is_attached_once():
    with pytest.raises(AppUsageError, match="already has"):
        with_webhooks(App("shop", webhooks=True))


@pytest.mark.parametrize("is_attached", [False, True])
def test_a_webhook_gets_each_event_of_a_command_that_counts(is_attached):
    async def main():
        b = bank(webhooks=not is_attached)
        if is_attached:
            assert with_webhooks(b.app) is b.app
        async with receiving() as receiver, b.app.open("memory:") as node:
            shop = Shop(node)
            await shop.add(receiver)
            await register_twice(b)
            await shop.wait_behind()
            assert receiver.subjects == dict.fromkeys(NAMES, 1)
            assert receiver.got[0].event["data"] == {"balance": "10"}

    asyncio.run(main())


@pytest.mark.parametrize("partitions", [2, 4], ids=["restore", "split"])
def test_a_backup_keeps_rows_indexes_idempotency_keys_and_timers(tmp_path, partitions):
    async def main():
        old, new, target = bank(partitions=2), bank(partitions=partitions), f"sqlite:{tmp_path}/new"
        async with old.app.open(f"sqlite:{tmp_path}/old") as node:
            await register_twice(old)
            ids = [await old.pay.using(key=f"pay-{name}").call(name, "ada", Decimal(1), 3_600) for name in NAMES]
            async with open_backup(node) as backup:
                frames = [each async for each in backup.frames()]

        async def read():
            for frame in frames:
                yield frame

        engine = open_engine(target)
        if partitions == 2:
            await restore(read(), engine, on_part=len)
        else:
            await restore_divided(read(), engine, old.app.service(), partitions=partitions, on_part=len)
        await engine.close()
        async with new.app.open(target):
            again = [await new.pay.using(key=f"pay-{name}").call(name, "ada", Decimal(1), 3_600) for name in NAMES]
            assert again == ids
            await new.cancel.call("ada", ids[1])
        async with new.app.open(target, clock_ns=lambda: time.time_ns() + 7_200 * 10**9) as node:
            await new.rename.call("ada")
            assert [(await new.account.call(name)).balance for name in NAMES] == [14, 9, 9, 9, 9, 9]
            assert {row.id for name in NAMES for row in (await new.ranking.call(name)).items} == set(NAMES)
            for replica in node.replicas:
                replica.partition.machine.check()

    asyncio.run(main())
