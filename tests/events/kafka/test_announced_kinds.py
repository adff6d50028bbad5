"""An old leader keeps the messages for the handlers of a node that has started with a later release."""

import asyncio

import msgspec
import pytest

from ropewalk import App
from ropewalk.app.callables.calls.topic_handlers import AnnouncedKind, form_of
from ropewalk.events.kafka import KafkaTopic
from ropewalk.storage.local.shared_memory import SharedMemory
from tests.support.waiting import until


def release(name, topic, seen, **handlers):
    """Return an app that only consumes. `handlers` has the kinds of each."""
    app = App("shop")

    def handle(order: int, amount: int, *, kind: str) -> None:
        seen.append((name, kind, order))

    def nothing() -> None: ...

    app.command(name=name)(nothing)
    for handler, kinds in handlers.items():
        app.subscribe(topic, *kinds, name=handler)(handle)
    return app


def send(kafka, topic, **orders):
    for kind, order in orders.items():
        kafka.produce(topic, [(str(order), "5")], headers={"ce_type": kind})


@pytest.mark.parametrize(
    "handlers",
    [{"sell": ["sold"], "refund": ["returned"]}, {"sell": ["sold", "returned"]}, {"sell": ["sold"], "other": []}],
)
def test_the_messages_of_a_new_node_s_handler_wait_until_it_leads(kafka, handlers):
    async def main():
        topic, seen, shared = kafka.topic(), [], SharedMemory()
        send(kafka, topic, returned=1, sold=1)
        async with release("old", topic, seen, sell=["sold"]).open(shared.engine()):
            await until(lambda: seen)
            async with release("new", topic, seen, **handlers).open(shared.engine()) as node:
                send(kafka, topic, returned=2, sold=3)
                await until(lambda: len(seen) > 1)
                assert seen == [("old", "sold", 1), ("old", "sold", 3)]
                await node.cluster.move("shop/0", "member-2")
                send(kafka, topic, sold=4)
                await until(lambda: ("new", "sold", 4) in seen)
                assert seen[2:] == [("new", "returned", 2), ("new", "sold", 4)]

    asyncio.run(main())


def test_a_withdrawn_release_s_kinds_do_not_bind_a_later_one(kafka):
    async def main():
        topic, seen, shared = kafka.topic(), [], SharedMemory()
        async with release("old", topic, seen, sell=["sold"]).open(shared.engine()):
            send(kafka, topic, sold=0)
            await until(lambda: seen)
            async with release("new", topic, seen, sell=["sold", "returned"]).open(shared.engine()):
                pass
            send(kafka, topic, returned=1, sold=2)
            await until(lambda: len(seen) > 1)
        async with release("later", topic, seen, sell=["sold"]).open(shared.engine()) as node:
            send(kafka, topic, returned=3, sold=4)
            await until(lambda: len(seen) > 2)
            assert seen[1:] == [("old", "sold", 2), ("later", "sold", 4)]
            await until(lambda: not node.replicas[0].partition.machine.store.page(b"q", b"r", limit=1))
            assert node.cluster.attention.entries() == []

    asyncio.run(main())


def test_a_stored_announcement_keeps_its_meaning():
    stored = (
        '{"alias":"orders","kind":"returned","form":{"command":"refund","key":"order","value":"amount",'
        '"attributes":["kind"],"rule":["order","int",[],"%s"],"has_binary_key":false,"has_int_key":true,'
        '"has_binary_value":false,"takes_tombstones":false,"has_binary_headers":false},"after":"AQ=="}'
    )
    app = release("new", KafkaTopic("orders", servers="127.0.0.1:9400"), [], refund=["returned"])
    form = form_of(app.code.commands["refund"])
    announced = msgspec.json.decode(stored % form.rule.default, type=AnnouncedKind)
    assert announced == AnnouncedKind("orders", "returned", form, b"\1")
