"""A subscriber notices a wrong feed name, URL or kind."""

from contextlib import asynccontextmanager

import pytest

from ropewalk import App
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import Rejected
from ropewalk.http.server import serving
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.systems.logistics.service import logistics
from ropewalk.systems.payments.service import payments
from tests.access.secured import secured
from tests.runtime.served import client_of, counters
from tests.support.waiting import until
from tests.systems.logistics.shipments.events import document, event

pytestmark = pytest.mark.anyio


@asynccontextmanager
async def subscribed(name, *kinds, at):
    app, subjects = App("depot"), []

    @app.subscribe(name, *kinds, at=str(at))
    def on_event(subject: str) -> None:
        remember.enqueue(subject)

    @app.job
    async def remember(subject: str) -> None:
        subjects.append(subject)

    async with app.open("memory:") as node:
        yield node, subjects


@pytest.mark.parametrize(
    ("name", "kind", "warning"),
    [
        ("logistics", "geofence.entered", ""),
        ("logistic", "geofence.entered", "subscribes to 'logistic', but the feed at its URL is named 'logistics'"),
    ],
)
async def test_a_typo_is_logged_once_fires_no_alert_and_stops_nothing(name, kind, warning, caplog):
    async with (
        client_of(logistics) as (client, _),
        subscribed(name, kind, "shipment.status", at=client.base_url) as (node, subjects),
    ):
        await client.post("/epcis/capture", json=document(event("packing")))
        await until(lambda: subjects)
        report = node.cluster.attention.report()
    assert [warning in each for each in caplog.messages if "subscribes to" in each] == [True] * bool(warning)
    notices = ["subscriber_feed"] * (name == "logistic")
    assert [each.kind for each in report.notices] == notices
    assert report.attention == []


async def test_a_misspelt_kind_waits_at_its_position_and_a_dropped_one_stops_nothing(tmp_path):
    async def run(declared, handled, until_done):
        shop, shipping, shipped = App("shop"), App("shipping"), []
        event = shop.event(declared)

        @shop.command
        def publish() -> None:
            event.publish(declared)

        async with shop.open(f"sqlite:{tmp_path}/shop") as source, serving(source, port=0) as url:

            @shipping.subscribe("shop", *handled, at=url)
            def ship(subject: str) -> None:
                shipped.append(subject)

            async with shipping.open(f"sqlite:{tmp_path}/shipping") as node:
                await publish.call()
                await until(lambda: until_done(shipped, str(node.cluster.attention.report())))
        return shipped

    assert await run("paid", ["payed"], lambda _, health: "'payed', but shop publishes no such" in health) == []
    assert await run("paid", ["paid"], lambda shipped, _: len(shipped) == 2) == ["paid", "paid"]
    assert await run("sold", ["paid", "sold"], lambda shipped, health: shipped and "no longer" in health) == ["sold"]


async def test_a_stored_mark_of_a_former_kind_lets_its_handler_stay():
    shop, shipping, shipped = App("shop"), App("shipping"), []
    sold = shop.event("sold")

    @shop.command
    def sell() -> None:
        sold.publish("ada")

    async with shop.open("memory:") as source, serving(source, port=0) as url:

        @shipping.subscribe("shop", "paid", "sold", at=url)
        def ship(subject: str) -> None:
            shipped.append(subject)

        async with App("shipping").open(engine := MemoryEngine()) as node:
            await node.partitions[0].deliver(
                Delivery('events:mark:["kind","shop","paid"]', "shipping/0", 1, (), through=1)
            )
        async with shipping.open(engine):
            await sell.call()
            assert await until(lambda: shipped) == ["ada"]


async def test_a_kind_that_a_source_on_the_same_nodes_does_not_declare_refuses_the_start():
    shop, shipping = App("shop"), App("shipping")
    shop.event("paid")

    @shipping.subscribe(shop, "payed")
    def ship(subject: str) -> None: ...

    with pytest.raises(Rejected, match="subscribes to 'payed', but shop declares no such events"):
        async with shipping.open("memory:", together=[shop]):
            pass


async def test_the_url_of_another_feed_is_logged(caplog):
    async with (
        client_of(logistics) as (client, _),
        subscribed("logistics", "geofence.entered", at=client.base_url.join("/tracks")),
    ):
        await until(lambda: "the feed at its URL is named 'tracks'" in caplog.text)


async def test_each_feed_of_payments_describes_only_its_own_kinds():
    async with client_of(payments) as (client, _):
        own, activity = [(await client.get(f"{path}/events?describe=true")).json() for path in ("", "/activity")]
    assert (own["name"], activity["name"]) == ("payments", "activity")
    assert own["kinds"]
    assert activity["kinds"]
    assert not set(own["kinds"]) & set(activity["kinds"])


async def test_a_subscriber_without_a_key_names_the_option_for_it(tmp_path, monkeypatch, caplog):
    async with secured(counters(), tmp_path) as source:
        monkeypatch.setenv("ROPEWALK_CA", str(tmp_path / "ca.pem"))
        async with subscribed("counters", "added", at=source.url):
            await until(lambda: "An app gives one with `subscribe(api_key=" in caplog.text)
