"""A request from another region takes one round trip more than in its home region."""

import asyncio
import time
from itertools import count

import pytest
from msgspec.structs import replace

from ropewalk.advice.profile import TYPICAL
from ropewalk.advice.rules import Case
from ropewalk.core.machine import NO_ID, Request
from ropewalk.host.tasks import open_tasks
from ropewalk.http.application import Edge
from ropewalk.systems.payments.ach.samples import CORDAGE, HARBOR
from ropewalk.systems.payments.cards import commands as cards
from ropewalk.systems.payments.cards.issuers import Issuers
from ropewalk.systems.payments.cards.reasons import Reason
from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.service import payments_with
from ropewalk.testing.virtual_time import run_virtual, virtual_loop
from tests.advice.workloads import workload
from tests.app.state_machine.spanning_commands.test_rerouting import bank, client_of
from tests.runtime.cluster.test_placement import virtual
from tests.runtime.distant_regions import TRIP_S, three_regions
from tests.runtime.replicas.test_replicas import passed
from tests.systems.payments.routes.test_instant_shards import balances

PAYMENTS = replace(payments_with(shards=2), followers=())
NUMBERS = count()


async def round_trips(nodes, request):
    """Return the round trips of a request at each node. The fastest counts, since one may wait for a receipt."""

    async def timed(node):
        await passed(0.7)
        began_s = virtual_loop().time()
        await request(node)
        return round((virtual_loop().time() - began_s) / TRIP_S, 1)

    return [min([await timed(node) for _ in range(3)]) for node in nodes.running.values()]


async def post(node, path, **options):
    async with client_of(Edge(node)) as client:
        response = await client.post(path, **options)
    assert response.is_success, response.text
    return response


async def open_banks(node):
    for each, number in (HARBOR, "20000000"), (CORDAGE, "20000001"):
        await post(node, "/institutions", json={"routing": each.routing_number, "name": each.name})
        await post(node, "/accounts", json=[{"routing": each.routing_number, "number": number, "overdraft": True}])


async def pay(node, **headers):
    message = samples.credit_transfer().replace(samples.UETR[-12:].encode(), b"%012d" % next(NUMBERS))
    headers["content-type"] = "application/xml"
    response = await post(node, "/instant/messages", content=message, headers=headers)
    assert read(response.content).message.status == "ACCC"
    return response


@pytest.mark.parametrize("replicas", [3, 1])
def test_an_instant_payment_across_shards(replicas):
    async def pay_both_halves(node):
        assert (await pay(node)).headers["Ropewalk-Token"].count("payments/") == 2

    async def main():
        async with three_regions(PAYMENTS, replicas=replicas) as nodes:
            await open_banks(nodes[0])
            assert await round_trips(nodes, pay_both_halves) == [4, 5, 5]

    run_virtual(main())


@virtual
async def test_an_instant_payment_between_two_homes_adds_only_the_way_of_its_messages():
    async with three_regions(PAYMENTS) as nodes:
        await open_banks(nodes[0])
        await nodes[0].cluster.set_home("payments/1", "us")
        await passed(6)
        assert await round_trips(nodes, pay) == [6, 7, 7]


@virtual
async def test_forwarded_payments_settle_once_while_the_home_moves_and_stops():
    async with three_regions(PAYMENTS) as nodes:
        await open_banks(nodes[0])
        async with open_tasks() as tasks:
            for number in range(60):
                tasks.create_task(pay(nodes[2], **({"Idempotency-Key": f'"{number}"'} if number % 2 else {})))
                await passed(0.15)
                if number == 5:
                    tasks.create_task(nodes[0].cluster.set_home(None, "us"))
                if number == 40:
                    assert nodes[1].partitions[0].leads
                    tasks.create_task(nodes.stop(1))
        async with client_of(Edge(nodes[2])) as client:
            assert await balances(client) == [-60 * 51_74, 60 * 51_74]


@virtual
async def test_a_card_authorisation():
    card = cards.NewCard(bytes(16), "999001******0001", HARBOR.routing_number, "20000000", "4912")
    async with three_regions(PAYMENTS) as nodes, open_tasks() as tasks:
        await open_banks(nodes[0])
        setup = cards.OpenProgramme("999001", card.routing), cards.IssueCards([card], b"check")
        await nodes[0].submit([Request(NO_ID, cards.encode_command(each)) for each in setup])
        issuers = {node: Issuers(node, tasks=tasks) for node in nodes.running.values()}

        async def authorise(node):
            sent = time.strftime("%m%d%H%M%S", time.gmtime(virtual_loop().now_ns() // 10**9))
            origin, answer = cards.Origin("1", sent, f"{next(NUMBERS):06}"), asyncio.Future()
            issuers[node].ask(cards.Authorise(origin, card.token, card.masked, 100, "840"), answer.set_result)
            assert (await answer).reason == Reason.APPROVED

        assert await round_trips(nodes, authorise) == [1, 2, 2]


@virtual
async def test_an_apps_commands_take_the_round_trips_that_the_advisor_counts():
    def advised(spanning_share):
        stated = {"writes_per_s": 5_000, "survive_region_loss": True, "loss_s": 0, "spanning_share": spanning_share}
        return [Case(workload(write_regions=regions, **stated), TYPICAL).region_trips for regions in (1, 3, 3)]

    async with three_regions(bank(4).app.service()) as nodes:
        await post(nodes[0], "/commands/register", json={})
        local = await round_trips(nodes, lambda node: post(node, "/commands/visit", json={"id": 0}))
        spanning = await round_trips(nodes, lambda node: post(node, "/commands/pay", json={"id": 0, "other": 1}))
    assert (local, spanning) == (advised(0), advised(1)) == ([1, 2, 2], [3, 4, 4])
