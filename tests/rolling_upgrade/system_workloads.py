"""The loads in the protocols of banks and of shopping agents."""

from collections import Counter

import click
from msgspec.structs import replace

from ropewalk.systems.payments.iso20022 import samples
from ropewalk.systems.payments.iso20022.model import NO_AGENT, Agent, Envelope, Original, Party
from ropewalk.systems.payments.iso20022.money import Amount
from ropewalk.systems.payments.iso20022.reader import read
from ropewalk.systems.payments.iso20022.writer import write
from tests.rolling_upgrade.cluster import NODES, TIMEOUT_S
from tests.rolling_upgrade.workloads import Workload, routings_on
from tests.support.waiting import Wait, until

PAYMENT = read(samples.credit_transfer()).message
RECALL = read(samples.recall()).message
AGREEMENT = read(samples.recall_acceptance()).message
MESSAGES = "/instant/messages"


class InstantPayments(Workload):
    """Payments within a shard and between two, of twice their number in cents. Some are recalled, whole or half."""

    command = "up payments --partitions {partitions}"
    weight = 2

    async def prepare(self):
        cluster = self.cluster
        self.banks = routings_on([0, 0, cluster.partitions - 1], cluster.partitions)
        self.recalls = Counter()  # Accepted ones, by creator.
        self.halves = set()  # The calls whose agreement has returned half.
        for routing in self.banks:
            await cluster.send(0, "/institutions", {"routing": routing, "name": "BANK"}, routing)
            await cluster.send(
                0, "/accounts", [{"routing": routing, "number": "1", "overdraft": True}], routing + "1"
            )

    def creditor_of(self, number):
        return self.banks[1 + number % 2]

    async def call(self, node, number):
        """Return the cents that were paid, and those that were returned."""
        payer, payee = (Agent(routing=each) for each in (self.banks[0], self.creditor_of(number)))
        payment = replace(
            PAYMENT, uetr=f"{samples.UETR[:-8]}{number:08}", message_id=str(number), amount=Amount("USD", 2 * number),
            debtor=Party("ADA", "1"), debtor_agent=payer, instructing=payer,
            creditor=Party("BEN", "1"), creditor_agent=payee, instructed=payee,
        )  # fmt: skip
        wait = Wait(f"the outcome of payment {number}", limit_s=TIMEOUT_S)
        while True:
            response = await self.cluster.response(node, MESSAGES, write(Envelope(payment)), f"call-{number}")
            if (report := read(response.content).message).status != "PDNG":
                break
            await wait.pause(0.1)
        if report.status == "RJCT":
            assert report.reasons[0].code == "AB05", report  # The other shard was away for too long.
            return 0, 0
        return 2 * number, await self.recall(node, number, payment) if number % 3 == 0 else 0

    async def recall(self, node, number, payment):
        """Recall a payment, agree to that, and return the cents that have come back."""
        payer, payee = payment.debtor_agent, payment.creditor_agent
        case = {"original": Original(payment.uetr), "case_id": str(number), "case_creator": payer}
        by_bank = replace(RECALL, assigner=payer, assignee=payee, amount=payment.amount, **case)
        by_customer = replace(by_bank, case_creator=NO_AGENT, case_customer="ADA")
        if number % 4 < 2:
            await self.cluster.response(node, MESSAGES, write(Envelope(by_customer)), f"customer-{number}")
            self.recalls["customer"] += 1
        else:
            await self.cluster.response(node, MESSAGES, write(Envelope(by_bank)), f"bank-{number}")
            self.recalls["bank"] += 1

        agreement = replace(AGREEMENT, assigner=payee, assignee=payer, **case)
        is_half = number % 9 == 0
        if is_half:
            agreement = replace(agreement, amount=Amount("USD", number))
        wait = Wait(f"the end of recall {number}", limit_s=TIMEOUT_S)
        while True:
            view = await self.cluster.send(node, f"/instant/payments/{payment.uetr}")
            if view["recall"]["outcome"] != "pending":
                break
            await self.agree(node, agreement)
            await wait.pause(0.05)
            node += 1
        returned = view["returned_cents"]
        if view["recall"]["outcome"] == "rejected":
            assert returned == 0, view
        elif is_half:
            assert returned == number, view
            self.halves.add(number)
        else:
            assert returned == 2 * number, view
        return returned

    async def agree(self, node, agreement):
        """Send an agreement, which may come before its recall has arrived, or after another has ended it."""
        response = await self.cluster.response(node, MESSAGES, write(Envelope(agreement)), may_refuse=True)
        if response.is_error:
            assert response.json()["type"].rpartition(":")[2] in ("nothing_asked", "decided"), response.text

    async def check_coverage(self):
        click.echo(f"Recalls: {dict(self.recalls)}. {len(self.halves)} agreements returned half.")
        assert self.halves
        assert self.recalls["customer"]

    def expected(self, replies):
        assert sum(paid > 0 for paid, _ in replies.values()) > 0.9 * len(replies), "Too many payments timed out."
        balances = dict.fromkeys(self.banks, 0)
        for number, (paid, returned) in replies.items():
            balances[self.banks[0]] -= paid - returned
            balances[self.creditor_of(number)] += paid - returned
        return balances

    async def observed(self, node):
        accounts = {bank: await self.cluster.read(node, f"/institutions/{bank}/accounts/1") for bank in self.banks}
        return {bank: account["available_cents"] for bank, account in accounts.items()}


class Checkouts(Workload):
    """Taxed checkouts of one to three lamps. Each begins at one node, and is completed at the next."""

    command = "up commerce --partitions {partitions}"
    weight = 5
    units = 100_000

    def __init__(self, cluster):
        super().__init__(cluster)
        cluster.variables["SIMULATION_SECRET"] = "test"

    async def prepare(self):
        post = {"id": "post", "country": "default", "service_level": "standard", "price": 500, "title": "Post"}
        rate = {"title": "Tax", "percent": 10, "country": "US", "regions": ["NY"], "on_shipping": True}
        await self.cluster.response(0, "/shop", {"shipping_rates": [post], "tax": {"rates": [rate]}}, method="PUT")
        goods = f"Handle,Title,Variant SKU,Variant Price,Variant Inventory Qty\nlamp,Lamp,lamp,10.00,{self.units}\n"
        await self.cluster.response(0, "/catalogue", goods.encode(), "goods")
        for node in NODES:
            await until(lambda node=node: self.has_lamp(node), every_s=0.2)

    async def has_lamp(self, node):
        return (await self.cluster.response(node, "/variants/lamp", may_refuse=True)).is_success

    async def call(self, node, number):
        """Return the order's id."""
        home = {"id": "home", "address_country": "US", "address_region": "NY", "postal_code": "10001"}
        method = {"type": "shipping", "destinations": [home], "selected_destination_id": "home"}
        basket = {
            "line_items": [{"item": {"id": "lamp"}, "quantity": 1 + number % 3, "parent_id": "ignored"}],
            "fulfillment": {"methods": [method | {"groups": [{"selected_option_id": "post"}]}]},
        }
        begun = await self.cluster.send(node, "/checkout-sessions", basket, f"call-{number}")
        card = {"handler_id": "mock_payment_handler", "credential": {"type": "token", "token": "success_token"}}
        path, payment = f"/checkout-sessions/{begun['id']}/complete", {"payment": {"instruments": [card]}}
        return (await self.cluster.send(node + 1, path, payment, f"pay-{number}"))["order"]["id"]

    def expected(self, replies):
        payments = {order: [(1 + number % 3) * 1_100 + 550] for number, order in replies.items()}
        return payments | {"on hand": self.units - sum(1 + number % 3 for number in replies)}

    async def observed(self, node):
        state = {"on hand": (await self.cluster.read(node, "/stock/lamp"))["on_hand"]}
        for payment in await self.cluster.read_all(node, "/payments"):
            if payment["state"] == "captured":
                state.setdefault(payment["order_id"], []).append(payment["amount"])
        return state
