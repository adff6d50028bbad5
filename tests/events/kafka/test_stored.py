"""What a subscriber of a topic has stored keeps its meaning."""

import msgspec
import pytest
from msgspec.structs import replace

from ropewalk import App
from ropewalk.app.database.transactions.inbox import ENTRIES, claim_key, claim_key_for
from ropewalk.app.database.transactions.seeds import without_time
from ropewalk.app.database.transactions.transaction import current
from ropewalk.core.codec import checksum
from ropewalk.core.mailbox import Delivery, Envelope
from ropewalk.events.kafka.position_store import PositionStore
from ropewalk.events.kafka.positions import Position
from ropewalk.events.kafka.topic import KafkaMessage, KafkaTopic
from ropewalk.events.positions import Positions
from tests.events.kafka.test_handlers import TOPIC, subscriber

MESSAGE = KafkaMessage(3, 41, 1_800_000_000_000, b"ada", b"1", {"ce_source": b"/a", "ce_id": b"1"})
STORED_ENTRY = (
    b'\xc1I{"command":"take","arguments":{"key":"ada","value":1},'
    b'"partition_key":"206b61666b613a7061796d656e74732f330000",'
    b'"seed":"/3RpbWX/GPridpO0AABjbG91ZGV2ZW50Oiaf1MjJrpGf/IEoKVOLs9s="}'
)
STORED_NUMBERS = {
    "events:kafka:payments/3@": 43,
    "events:anchor:kafka:payments/3@": 44_853_582,
    "events:id:kafka:payments/3@": 7,
    "events:epoch:kafka:payments/3@": 44_040_197,
}


def test_a_stored_position_continues_after_its_message():
    position = Position("kafka:payments/3", "billing/0", after=None)
    position.load(*[STORED_NUMBERS[each] for each in position.senders])
    assert (position.offset, position.anchor_offset, position.topic_id, position.anchor_epoch) == (42, 41, 7, 5)
    assert [position.contradicts(replace(MESSAGE, leader_epoch=each)) for each in (None, 5, 6)] == [
        False,
        False,
        True,
    ]


def test_an_epoch_is_ignored_once_release_0_9_0_has_read_further():
    position = Position("kafka:payments/3", "billing/0", after=None)
    position.load(43, STORED_NUMBERS["events:anchor:kafka:payments/3@"], 7, 41 << 20 | 5)
    assert position.anchor_epoch == -1
    assert not position.contradicts(replace(MESSAGE, leader_epoch=6))


@pytest.mark.anyio
@pytest.mark.parametrize(("was_missing", "offsets"), [(False, [9, 9, 0]), (True, [4, 4, 0])])
async def test_the_stored_first_sight_of_a_topic_decides_where_its_partitions_begin(was_missing, offsets):
    numbers = {"events:partitions:kafka:payments": 2, "events:missing:kafka:payments@709473118": int(was_missing)}
    async with App("billing").open("memory:") as node:
        for sender, number in numbers.items():
            await node.partitions[0].deliver(Delivery(sender, "billing/0", 1, (), through=number))
        store = PositionStore(node.partitions[0], KafkaTopic("payments", "127.0.0.1:1", start="latest"), {})
        await store.begin(3)
    assert [store.first_offset(each, 4, 9) for each in range(3)] == offsets


def test_a_stored_message_runs_and_its_repeat_is_dropped():
    app, taken = subscriber(str, int)
    with app.test() as test:
        test._note(0, Delivery("events:kafka:payments/3@", "billing/0", 1, [Envelope(STORED_ENTRY)]))
        test.restart()
        assert taken == [("ada", 1)]
        test.receive_message(TOPIC, "ada", 1, headers=MESSAGE.headers)
    assert taken == [("ada", 1)]


def test_an_id_that_release_0_9_0_has_stored_without_a_checksum_drops_its_repeat():
    app, taken = subscriber(str, int)

    @app.command
    def store_id() -> None:
        claim_key(current("a test"), without_time(ENTRIES.decode(STORED_ENTRY[2:]).seed).hex(), kept_s=60)

    with app.test() as test:
        store_id.call_sync()
        test.receive_message(TOPIC, "ada", 1, headers=MESSAGE.headers)
    assert taken == []


@pytest.mark.parametrize("stored", [b'{"b": 1, "a": 2}', b'{"a":2,"b":1}'], ids=["as_in_0_10_0", "normalized"])
def test_a_stored_checksum_of_a_message_drops_its_repeat(stored):
    app, taken = subscriber(str, dict[str, int])
    [name] = app.code.topic_handlers
    content = checksum(msgspec.msgpack.encode((name, [b'"ada"', stored])))[:8]

    @app.command
    def store_id() -> None:
        key = without_time(ENTRIES.decode(STORED_ENTRY[2:]).seed).hex()
        claim_key_for(current("a test"), key, [content], kept_s=60)

    with app.test() as test:
        store_id.call_sync()
        test.receive_message(TOPIC, "ada", b'{"b": 1, "a": 2}', headers=MESSAGE.headers)
    assert taken == []


def test_the_last_stored_number_of_after_names_the_position():
    marks = {'events:mark:["after","kafka:payments/3","41"]': 1, 'events:mark:["after","kafka:payments/3","7"]': 2}
    starts = [Positions(marks).start_in("kafka:payments/3", each) for each in (None, 41, 8)]
    assert starts == [7, 7, 8]
