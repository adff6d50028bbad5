"""A subscriber's position belongs to its feed, through a corrected name or URL."""

import pytest

from ropewalk.app import AppUsageError
from ropewalk.events.positions import Positions
from tests.app.teams import billing_app, orders_app, placed_with, served
from tests.support.waiting import until

pytestmark = pytest.mark.anyio

ORDER = placed_with()(10)


@pytest.fixture
async def orders(tmp_path):
    """A source with the order "a", which billing has charged under the name "order"."""
    async with served(orders_app(ORDER), tmp_path, partitions=2) as source:
        await source.place("a")
        async with served(billing_app(source.url, source="order"), tmp_path) as billing:
            await billing.charged("a")
            assert "subscribe to 'orders' with renamed_from='order'" in billing.listed("subscriber_feed")[0]
        yield source


async def test_renamed_from_keeps_the_position_also_after_a_rollback_and_once_it_is_removed(orders, tmp_path):
    releases = {"b": {"renamed_from": "order"}, "c": {"source": "order"}, "d": {}}
    for id_, options in releases.items():
        await orders.place(id_)
        async with served(billing_app(orders.url, strict=True, **options), tmp_path) as billing:
            assert set((await billing.charged(id_)).values()) == {10}
            assert (await billing.schema_check(billing_app(orders.url, renamed_from="order"))).events == []


@pytest.mark.parametrize(("former", "name"), [("order", "orders"), ("orders", "sales")])
async def test_a_rename_before_the_first_event_repeats_nothing_after_a_rollback(tmp_path, former, name):
    async with served(orders_app(ORDER), tmp_path) as orders:
        async with served(billing_app(orders.url, source=former), tmp_path) as billing:
            await until(lambda: former == "orders" or billing.listed("subscriber_feed"))
        for id_, options in {"a": {"source": name, "renamed_from": former}, "b": {"source": former}}.items():
            await orders.place(id_)
            async with served(billing_app(orders.url, **options), tmp_path) as billing:
                assert set((await billing.charged(id_)).values()) == {10}


async def test_a_new_name_waits_until_its_replay_is_declared_and_a_late_option_adds_no_more(orders, tmp_path):
    async with served(billing_app(orders.url, source="order"), tmp_path) as billing:
        [warning] = (await billing.schema_check(billing_app(orders.url))).events
    assert "renamed_from='order'" in warning
    await orders.place("b")
    async with served(billing_app(orders.url), tmp_path) as billing:
        [entry] = await until(lambda: billing.listed("subscriber"))
        assert "has already read the feed of 'orders' as 'order'" in entry
        assert await billing.charged() == {"a": 10}
    async with served(billing_app(orders.url, after={"orders/0": 0}), tmp_path) as billing:
        assert await billing.charged("b") == {"a": 20, "b": 10}
    await orders.place("c")
    async with served(billing_app(orders.url, renamed_from="order"), tmp_path) as billing:
        assert await billing.charged("c") == {"a": 20, "b": 10, "c": 10}


async def test_after_moves_the_position_once_and_can_then_be_removed(tmp_path):
    async with served(orders_app(ORDER), tmp_path) as orders:
        await orders.place("skipped")
        for id_, options in {"a": {"after": {"orders/0": 1}}, "b": {}}.items():
            await orders.place(id_)
            async with served(billing_app(orders.url, **options), tmp_path) as billing:
                charged = await billing.charged(id_)
    assert charged == {"a": 10, "b": 10}


@pytest.mark.usefixtures("orders")
async def test_a_new_source_with_another_feed_is_no_replay(tmp_path):
    async with (
        served(orders_app(ORDER, name="shop"), tmp_path, partitions=2) as shop,
        served(billing_app(shop.url, source="shop", strict=True), tmp_path) as billing,
    ):
        await shop.place("a", "b")
        await billing.charged("b")
        assert billing.listed("subscriber_feed") == []


@pytest.mark.parametrize("kind", ["assigned", "placed"])
async def test_another_app_s_feed_blocks_the_corrected_url_only_if_a_handler_has_run(tmp_path, kind, monkeypatch):
    monkeypatch.setattr("ropewalk.events.subscriptions._UNTOLD_EVENTS_MAX", 0)
    async with served(orders_app(ORDER, name="dispatch", kind=kind, is_declared=False), tmp_path) as dispatch:
        await dispatch.place("x")
        async with served(billing_app(dispatch.url), tmp_path) as billing:
            mailbox = billing.node.replicas[0].partition.mailbox
            await until(lambda: mailbox.taken_in("events:anchor:orders/0@0"))
            assert "is named 'dispatch'" in billing.listed("subscriber_feed")[0]
    async with served(orders_app(ORDER), tmp_path) as source:
        for id_ in "ab":
            await source.place(id_)
            async with served(billing_app(source.url, strict=True), tmp_path) as billing:
                if kind == "placed":
                    assert "was already processed" in (await until(lambda: billing.listed("subscriber")))[0]
                else:
                    assert list((await billing.charged(id_)).values()) == [10] * ("ab".index(id_) + 1)
                    assert billing.listed("subscriber_feed") == []


def test_two_sources_can_not_share_a_position():
    app = billing_app("http://127.0.0.1:1")

    def on_paid(id: str) -> None: ...

    with pytest.raises(AppUsageError, match="orders and shop would share a position"):
        app.subscribe("shop", "paid", at="http://127.0.0.1:1", renamed_from="orders")(on_paid)
    with pytest.raises(AppUsageError, match="has a URL"):
        app.subscribe("shop", "paid", renamed_from="store")


def test_stored_senders_keep_their_meaning():
    positions = Positions(
        {
            "events:order/0@0": 3,
            "events:order/1@40": 2,
            "events:anchor:order/0@0": 3_145_733,
            "events:stock/0@0": 1,
            "events:reader:search": 1 << 43,
            'events:mark:["renamed","orders","order"]': 1,
            'events:mark:["foreign","order","orders"]': 1,
            'events:mark:["handled","order"]': 1,
            'events:mark:["foreign","stock","dispatch"]': 1,
        }
    )
    assert (positions.stored_name("orders"), positions.events_read("order")) == ("order", 5)
    assert positions.abandoned([]) == {"orders": {0: 3_145_733}}
    assert positions.stored_name_in("stock", "stock", "stock") == "stock~stock"
    assert positions.stored_name_in("shop", "orders", "order") == "order"
