"""An old leader keeps the events for the handlers of a node that has started with a later release."""

from types import SimpleNamespace

import msgspec
import pytest

from ropewalk import App
from ropewalk.app.callables.calls.event_handlers import AnnouncedHandler, handler_contracts
from ropewalk.storage.local.shared_memory import SharedMemory
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.runtime.partition.test_leader import seconds_pass
from tests.support.waiting import until


def release(name, seen, **handlers):
    """Return an app that subscribes to its own events. `handlers` has the kinds of each."""
    app = App("shop")

    def handle(subject: int, *, kind: str) -> None:
        seen.append((name, kind, subject))

    def nothing() -> None: ...

    app.command(name=name)(nothing)
    for handler, kinds in handlers.items():
        app.subscribe(app, *kinds, name=handler)(handle)

    @app.command
    def publish(kind: str, subject: int) -> None:
        app.publish(kind, str(subject))

    return SimpleNamespace(app=app, publish=publish)


@pytest.mark.parametrize("handlers", [{"sell": ["sold"], "refund": ["returned"]}, {"sell": ["sold", "returned"]}])
def test_the_events_of_a_new_node_s_handler_wait_until_it_leads(handlers):
    async def main():
        seen, shared = [], SharedMemory()
        old, new = release("old", seen, sell=["sold"]), release("new", seen, **handlers)
        options = {"clock_ns": virtual_loop().now_ns, "lead_on_traffic": False}
        async with old.app.open(shared.engine(), **options):
            await old.publish.call("returned", 1)
            await old.publish.call("sold", 1)
            await until(lambda: seen)
            async with new.app.open(shared.engine(), **options) as node:
                for number, kind in enumerate(["returned", "viewed", "sold", "sold"], 2):
                    await old.publish.call(kind, number)
                    await seconds_pass(2)
                assert seen == [("old", "sold", each) for each in (1, 4, 5)]
                await node.cluster.move("shop/0", "member-2")
                await seconds_pass(5)
                assert seen[3:] == [("new", "returned", 2)]

    run_virtual(main())


def test_a_withdrawn_release_s_announcement_does_not_bind_a_later_one():
    async def main():
        seen, shared = [], SharedMemory()
        old, later = release("old", seen, sell=["sold"]), release("later", seen, sell=["sold"])
        options = {"clock_ns": virtual_loop().now_ns, "lead_on_traffic": False}
        async with old.app.open(shared.engine(), **options):
            await old.publish.call("viewed", 0)
            async with release("new", seen, sell=["sold", "returned"]).app.open(shared.engine(), **options):
                pass
            await old.publish.call("returned", 1)
            await seconds_pass(2)
        async with later.app.open(shared.engine(), **options) as node:
            await later.publish.call("returned", 2)
            await later.publish.call("sold", 3)
            await seconds_pass(5)
            assert seen == [("later", "sold", 3)]
            assert node.replicas[0].partition.machine.store.page(b"q", b"r", limit=1) == []
            assert node.cluster.attention.entries() == []

    run_virtual(main())


def test_a_stored_announcement_keeps_its_meaning():
    stored = (
        '{"name":"refund","contract":{"events":[["shop","returned"]],"positional":["subject"],"attributes":["kind"],'
        '"rule":["subject","int",[],"%s"],"release":""},"after":"AQ=="}'
    )
    contract = handler_contracts(release("new", [], refund=["returned"]).app.code)["refund"]
    announced = msgspec.json.decode(stored % contract.rule.default, type=AnnouncedHandler)
    assert announced == AnnouncedHandler("refund", msgspec.structs.replace(contract, release=b""), b"\1")
