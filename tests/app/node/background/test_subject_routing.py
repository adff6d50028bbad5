"""The events of one subject keep their order on several partitions, in whatever type their handlers take it."""

from dataclasses import dataclass, field
from types import SimpleNamespace

import pytest

from ropewalk import App, Refuse
from ropewalk.app.callables.calls import event_handlers
from ropewalk.app.callables.calls.member_check import MarkLog
from ropewalk.app.callables.calls.topic_handlers import MessageRouter
from ropewalk.app.database.store.keys import encode_key
from ropewalk.app.database.transactions.inbox import ENTRIES
from ropewalk.app.database.transactions.transaction import Deferred
from ropewalk.app.state_machine.execution import subject_holds
from ropewalk.events.kafka import KafkaTopic
from ropewalk.events.kafka.topic import KafkaMessage
from ropewalk.events.messages import ReceivedEvent
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass

IDS = [*range(40)]


@dataclass
class Ticket:
    id: int
    kinds: list[str] = field(default_factory=list)


def desk(opened_type=int, closed_type=str):
    """Return an app that handles its own events. That of an opened ticket raises the first of the `errors`."""
    app, errors = App("desk"), []
    tickets = app.table(Ticket)

    def note(id_, kind):
        (tickets.get(id_) or tickets.add(Ticket(id_))).kinds.append(kind)

    @app.subscribe(app, "opened")
    def opened(id: opened_type) -> None:
        if errors:
            raise errors[0]
        note(int(id), "opened")

    @app.subscribe(app, "closed")
    def closed(id: closed_type) -> None:
        note(int(id), "closed")

    @app.command
    def publish(kinds: list[str]) -> None:
        for id_ in IDS:
            for kind in kinds:
                app.publish(kind, str(id_))

    @app.query
    def histories() -> list[list[str]]:
        return [each.kinds for each in tickets]

    return SimpleNamespace(**locals())


def opening(release, shared):
    return release.app.open(shared.engine(), partitions=4, clock_ns=virtual_loop().now_ns)


@pytest.mark.parametrize("types", [(int, str), (str, int)])
def test_a_number_and_its_text_are_one_subject(types):
    async def main():
        async with opening(d := desk(*types), SharedMemory()):
            await d.publish.call(["opened", "closed"])
            await seconds_pass(3)
            assert await d.histories.call() == [["opened", "closed"]] * len(IDS)

    run_virtual(main())


@pytest.mark.parametrize(("types", "key"), [((int, int), 7), ((str, str), "7"), ((int, str), "7")])
def test_handlers_that_agree_run_where_the_rows_of_their_subject_are(types, key):
    event = ReceivedEvent("desk/0", 1, 1, "opened", "7", None)
    message = event_handlers.message_for(desk(*types).app.code, "desk", event, {}, b"")
    assert ENTRIES.decode(message[2:]).partition_key == encode_key(key).hex()


@pytest.mark.parametrize("error", [Deferred("It is not ready."), Refuse("broken")], ids=["queued", "held"])
@pytest.mark.parametrize("is_upgrade", [True, False], ids=["upgrade", "annotation"])
def test_no_event_overtakes_one_that_waits_under_an_earlier_routing(error, is_upgrade, monkeypatch):
    async def main():
        shared, old, new = SharedMemory(), desk(int, str if is_upgrade else int), desk()
        old.errors.append(error)
        new.errors.append(error)
        with monkeypatch.context() as patch:
            # As in release 0.10.0.
            patch.setattr(event_handlers, "sources_routed_by_text", lambda _: set())
            async with opening(old, shared):
                await old.publish.call(["opened"])
                await seconds_pass(2)
        async with opening(new, shared) as node:
            await new.publish.call(["closed"])
            await seconds_pass(3)
            assert await new.histories.call() == []
            new.errors.clear()
            for replica in node.replicas:
                if numbers := [each.number for each in replica.partition.aside.listed(limit=100)]:
                    await replica.retry_dead_letters(numbers)
            await seconds_pass(3)
            assert await new.histories.call() == [["opened", "closed"]] * len(IDS)

    monkeypatch.setattr(subject_holds, "_COUNTED_MAX", 2)
    run_virtual(main())


@pytest.mark.parametrize(("other", "key"), [(int, 7), (str, "7"), (bytes, "7")])
def test_the_messages_of_one_key_have_one_partition_key(other, key):
    app, topic = App("desk"), KafkaTopic("tickets", "127.0.0.1:1", ordered_by="key")

    @app.subscribe(topic, "opened")
    def opened(id: int) -> None: ...

    @app.subscribe(topic, "closed")
    def closed(id: other) -> None: ...

    router = MessageRouter(app.code.topics[topic.alias], app.code.accepted_drops, MarkLog({}))
    for kind in b"opened", b"closed":
        message = router.entry_for(KafkaMessage(0, 1, 1, b"7", b"1", {"ce_type": kind}))
        assert ENTRIES.decode(message[2:]).partition_key == encode_key(key).hex()
