"""A subscriber and its source know each other's data, whatever names and options they are started with."""

import pytest

from ropewalk import open_engine, open_node
from ropewalk.core.mailbox import Delivery
from ropewalk.errors import Rejected
from ropewalk.events.anchors import with_identity
from ropewalk.events.subscriptions import following
from ropewalk.http.server import serving
from ropewalk.runtime.calls.event_readers import name_of_deployment, readers_in
from ropewalk.storage.local.memory import MemoryEngine
from tests.events.test_subscriptions import counted, counting, sales, sell_all, wait_for
from tests.support.waiting import until

pytestmark = pytest.mark.anyio


def cursors(source):
    return {each.reader: each.through for each in readers_in(source.replicas[0])}


async def test_each_deployment_of_a_subscriber_has_its_own_cursor(tmp_path):
    async with open_node(sales(1), MemoryEngine()) as source, serving(source, port=0) as url:

        async def read_one_more(engine):
            await sell_all(source, range(1, 2))
            last = source.replicas[0].partition.feed.last
            async with open_node(counting(), open_engine(engine)) as own, following(own, "sales", at=url):
                await until(lambda: last in cursors(source).values())
                return own.cluster.identities["totals"].id[:8]

        await read_one_more(f"sqlite:{tmp_path}/first")
        second = await read_one_more(f"sqlite:{tmp_path}/second")
        assert cursors(source) == {"totals": 1, f"totals~{second}": 2}
        for engine in f"sqlite:{tmp_path}/first", "memory:", "memory:":
            await read_one_more(engine)
        assert cursors(source) == {"totals": 3, f"totals~{second}": 2, "totals~00000000": 5}


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_other_data_is_noticed_although_its_events_begin_right_after_the_position(is_replaced, caplog):
    own_engine, source_engine = MemoryEngine(), MemoryEngine()
    async with open_node(sales(1), source_engine) as source, serving(source, port=0) as url:
        await sell_all(source, range(1, 4))
        async with open_node(counting(), own_engine) as own, following(own, "sales", at=url):
            await until(lambda: cursors(source) == {"totals": 3})
    async with open_node(sales(1), MemoryEngine() if is_replaced else source_engine) as source:
        await sell_all(source, range(3 * is_replaced))
        await source.cluster.purge()
        await sell_all(source, range(10, 11))
        async with (
            serving(source, port=0) as url,
            open_node(counting(), own_engine) as own,
            following(own, "sales", at=url),
        ):
            if is_replaced:
                await until(lambda: "the source's data has another identity now" in caplog.text)
            await wait_for(own, 6 if is_replaced else 16)


async def test_stored_identities_keep_their_meaning():
    stored = with_identity(0, "0123456789abcdef")
    assert stored == 1_134_595_898_441
    assert with_identity(stored, "0123456789abcdef") == stored < with_identity(stored, "f" * 16)
    async with open_node(sales(1), MemoryEngine()) as source:
        partition = source.partitions[0]
        await partition.deliver(Delivery("events:owner:totals@key:a", "sales/0", 1, (), through=0x0123456789ABCE0))
        names = [await name_of_deployment(partition, "totals@key:a", each) for each in ("f" * 16, "0123456789abcdef")]
    assert names == ["totals~ffffffff@key:a", "totals@key:a"]


async def test_a_service_repeats_no_event_when_after_is_removed_or_its_source_is_renamed(caplog):
    async with (
        open_node(sales(1), MemoryEngine()) as source,
        serving(source, port=0) as url,
        open_node(counting(), MemoryEngine()) as own,
    ):

        async def total_after_a_sale(name, **options):
            await sell_all(source, range(1, 2))
            async with following(own, name, at=url, **options) as subscription:
                await until(lambda: subscription.committers)
                await subscription.caught_up()
            return await counted(own)

        await sell_all(source, range(100, 101))
        assert await total_after_a_sale("sale", after={"sale/0": 1}) == 1
        assert await total_after_a_sale("sale") == 2
        async with following(own, "sales", at=url):
            await until(lambda: "has already read the feed of 'sales' as 'sale'" in caplog.text)
        assert await total_after_a_sale("sales", renamed_from="sale") == 3
        assert await total_after_a_sale("sales") == 4
        with pytest.raises(Rejected, match="for a source that has a URL"):
            async with following(own, "sales", at=source, api_key="key"):
                pass
