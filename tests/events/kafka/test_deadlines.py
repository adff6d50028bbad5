"""After an outage, a wait times out only once the messages that came in time are handled."""

import asyncio
import time

from ropewalk import App, Flow
from ropewalk.events.kafka.consumer import TopicConsumer
from ropewalk.events.kafka.source import TopicSubscription
from ropewalk.storage.local.memory import MemoryEngine
from tests.app.callables.workflows.test_deadlines import overdue, started
from tests.support.waiting import until


def test_a_message_that_came_in_time_answers_its_wait_after_an_outage(kafka, monkeypatch):
    app, topic, engine = App("deadlines"), kafka.topic(2), MemoryEngine()
    read, read_ends, has_asked = TopicConsumer.read, TopicSubscription._read_ends, asyncio.Event()

    @app.workflow
    async def fulfil(flow: Flow) -> str | None:
        return await flow.wait("paid", timeout_s=3_600)

    @app.subscribe(topic)
    def on_capture(run: str) -> None:
        fulfil.answer(run, "paid", "yes")

    async def read_late(consumer, limit):
        """Fetch nothing until a timeout has learnt the partitions' ends."""
        await has_asked.wait()
        return await read(consumer, limit)

    async def note_question(subscription, admin):
        ends = await read_ends(subscription, admin)
        has_asked.set()
        return ends

    async def main():
        async with app.open(engine) as node:
            paid, unpaid = [await started(node, fulfil, "waiting") for _ in range(2)]
            await until(lambda: node.partitions[0].last_accepted(f"events:{topic.label}/1@"))
        kafka.produce(topic, [(paid.id, "null")])
        monkeypatch.setattr("ropewalk.app.node.background.event_progress._SILENCE_MAX_S", 120)
        monkeypatch.setattr(TopicConsumer, "read", read_late)
        monkeypatch.setattr(TopicSubscription, "_read_ends", note_question)
        async with app.open(engine, clock_ns=lambda: time.time_ns() + 7_200 * 10**9) as node:
            assert [await each.result(timeout_s=120) for each in (paid, unpaid)] == ["yes", None]
            assert await overdue(node) == []

    asyncio.run(main())
