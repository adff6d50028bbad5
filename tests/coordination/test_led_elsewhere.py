"""What is built on handles works when other processes lead the partitions: it has none of their state at hand."""

import asyncio
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import aclosing
from typing import Any, ClassVar

import msgspec
import pytest

from ropewalk import Service, open_node
from ropewalk.coordination.locks.client import connected
from ropewalk.coordination.locks.service import coordination_of
from ropewalk.coordination.sagas.client import start, wait_saga
from ropewalk.coordination.sagas.messages import TaskView
from ropewalk.coordination.sagas.state import State
from ropewalk.coordination.sagas.worker import working
from ropewalk.coordination.transactions.client import read_settled, transact
from ropewalk.coordination.two_phase_commit import Decision
from ropewalk.errors import NotAccepted
from ropewalk.events.subscriptions import with_subscriber
from ropewalk.events.views import open_view
from ropewalk.events.webhooks.messages import AddEndpoint, Begin, Endpoint
from ropewalk.events.webhooks.service import with_webhooks
from ropewalk.events.webhooks.signatures import secret_text
from ropewalk.net.http_client.sender import Answer
from ropewalk.runtime.node.node import Node
from ropewalk.runtime.service.service import Companion
from ropewalk.storage.local.memory import MemoryEngine
from ropewalk.storage.views.port import Present, View, ViewEvent
from ropewalk.testing.virtual_time import run_virtual
from ropewalk.testing.workloads.transactions import Deposit, Move, bank
from ropewalk.testing.workloads.travel_services import Stock, Trip, travel
from tests.coordination.sagas.test_tasks import passed
from tests.events.test_subscriptions import sales, sell_all, spread, wait_until_counted
from tests.events.test_views_rebuilt import Everything, Sell
from tests.events.test_views_rebuilt import sales as sold
from tests.runtime.elsewhere import as_elsewhere
from tests.runtime.replicas.test_replicas import two_nodes
from tests.runtime.service.test_handles import Add
from tests.support.waiting import until


def followed_from_afar(service: Service) -> Service:
    """The same service, whose companions follow it and keep their own state over handles to other processes."""

    def far(follower: Companion) -> Companion:
        def follow(node: Any, own: Any) -> Coroutine[Any, Any, None]:
            return follower.follow(as_elsewhere(node), as_elsewhere(own))

        return Companion(follower.service, follow)

    return msgspec.structs.replace(service, followers=[far(each) for each in service.followers])


def test_a_subscriber_hears_everything_once() -> None:
    async def main() -> None:
        async with open_node(followed_from_afar(with_subscriber(sales(), spread(4))), MemoryEngine()) as node:
            await sell_all(node, range(1, 31))
            await wait_until_counted(as_elsewhere(node.companions["totals"]), 465)

    asyncio.run(main())


class Sent:
    """A receiver that takes everything, and remembers what."""

    ids: ClassVar[list[str]] = []

    async def post(self, url: str, *, headers: Mapping[str, str], body: bytes) -> Answer:
        del url, body
        self.ids.append(headers["webhook-id"])
        return Answer(200)

    async def close(self) -> None:
        pass


ENDPOINT = Endpoint("all", "http://127.0.0.1:9", (secret_text(bytes(32)),))


def test_webhooks_send_every_event() -> None:
    async def main() -> None:
        service = followed_from_afar(with_webhooks(sales(), sender=Sent))
        async with open_node(service, MemoryEngine()) as node, asyncio.timeout(60):
            await node.companions["sales-webhooks"].call(AddEndpoint(ENDPOINT, begin=Begin.OLDEST))
            await sell_all(node, range(30))
            await until(lambda: len(Sent.ids) >= 30, every_s=0)
            assert len({*Sent.ids}) == 30

    Sent.ids.clear()
    asyncio.run(main())


def test_of_several_nodes_one_sends_webhooks_and_another_goes_on_when_it_leads() -> None:
    async def main() -> None:
        async with two_nodes(with_webhooks(sales(), sender=Sent)) as (first, second):
            await second.companions["sales-webhooks"].call(AddEndpoint(ENDPOINT, begin=Begin.OLDEST))
            for count, taker in ((30, first), (60, second), (90, first)):
                await taker.companions["sales-webhooks"].replicas[0].take_lead()
                # In virtual time: the other has noticed by then, and what is sent is recorded.
                # The balancer moves leaders every 5 s, and a move during a delivery may repeat it.
                await passed(2)
                await sell_all(second, range(30))
                await passed(8)
                assert (len({*Sent.ids}), len(Sent.ids)) == (count, count)

    Sent.ids.clear()
    run_virtual(main())


def test_a_view_begins_with_the_state_and_has_every_event() -> None:
    def begin(totals: Mapping[str, int], present: Present) -> Mapping[str, int]:
        return {"all": totals.get("all", 0) + sum(present.ask(Everything()).values())}

    def fold(totals: Mapping[str, int], event: ViewEvent) -> Mapping[str, int]:
        return {"all": totals.get("all", 0) + event.data[0]}

    async def main() -> None:
        view = View("totals", value=int, fold=fold, begin=begin)
        async with open_node(sold(3), MemoryEngine()) as node:
            await sell_some(as_elsewhere(node), range(1, 11))
            async with open_view(view, as_elsewhere(node)) as model:
                assert (await model.get("all", max_age_s=0)).value == 55
                await sell_some(as_elsewhere(node), range(11, 21))
                await model.rebuild()
                assert (await model.get("all", max_age_s=0)).value == 210

    asyncio.run(main())


def test_a_view_beside_a_replica_has_what_the_leader_acknowledged_if_a_read_asks_for_it() -> None:
    view = View("counted", value=int, fold=lambda _, event: {event.subject: event.data})

    async def main() -> None:
        async with two_nodes() as (leading, following), open_view(view, following) as model:
            for total in range(1, 20):
                await leading.call(Add("visits", 1))
                seen = await model.get("visits", max_age_s=0)
                assert seen.value == total
            assert (await model.get("visits")).age_s > 0

    asyncio.run(main())


async def sell_some(service: Node, amounts: Sequence[int]) -> None:
    for amount in amounts:
        await service.call(Sell("abcdef"[amount % 6], amount))


def test_a_saga_runs_and_its_tasks_are_done() -> None:
    async def charge(_: TaskView) -> str:
        return "charged"

    async def main() -> None:
        async with open_node(followed_from_afar(travel(partitions=3)), MemoryEngine()) as node:
            far = as_elsewhere(node)
            await far.call(Stock("F1", 5))
            async with working(far, {"charge": charge}):
                for number in range(5):
                    await start(far, "paid_trip", Trip(f"t{number}", "F1", ""), id_=f"t{number}")
                for number in range(5):
                    assert (await wait_saga(far, f"t{number}")).state is State.COMPLETED

    asyncio.run(main())


def test_a_transaction_changes_two_keys_or_none() -> None:
    async def main() -> None:
        async with open_node(bank(4), MemoryEngine()) as node:
            far = as_elsewhere(node)
            await far.call(Deposit("ada", 10))
            moves = [await transact(far, Move(f"m{number}", "ada", "bob", 4)) for number in range(3)]
            assert [each.decision for each in moves] == [Decision.COMMITTED, Decision.COMMITTED, Decision.ABORTED]
            assert [getattr(each, "balance", 0) for each in await read_settled(far, ["ada", "bob"])] == [2, 8]

    asyncio.run(main())


def test_a_lock_is_held_by_one_and_a_watch_tells_of_it() -> None:
    async def main() -> None:
        async with open_node(coordination_of(3), MemoryEngine()) as node, connected(as_elsewhere(node)) as far:
            async with far.lock("orders/42") as token:
                assert [each.token for each in (await far.claims("orders/42")).held] == [token]
                with pytest.raises(NotAccepted):
                    async with far.lock("orders/42", wait_s=0.01):
                        pytest.fail("two have it")
            await far.config.set("app/limit", "10")
            async with aclosing(far.watch("app/")) as changes:
                change = await anext(changes)
                assert (change.name, change.value) == ("app/limit", "10")

    asyncio.run(main())
