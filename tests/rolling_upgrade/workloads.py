"""The loads of a rolling upgrade, each with a model of the state that its replies imply.

A call's number determines its request and its key, so a second call with that number is a retry.
"""

import re
from abc import ABC, abstractmethod
from collections import Counter
from itertools import count
from random import Random

import click

from ropewalk.core.partitioning import partition_of
from ropewalk.systems.payments.ach.columns import check_digit
from tests.rolling_upgrade import tallies
from tests.rolling_upgrade.cluster import NODES, TIMEOUT_S
from tests.soak.nodes import valid_attempts
from tests.support.waiting import Wait, until


class Workload(ABC):
    command = ""
    weight = 1
    """The cost of a call. It divides their number and rate."""

    def __init__(self, cluster):
        self.cluster = cluster

    async def prepare(self):  # noqa: B027
        """Create the data that calls need."""

    async def before_upgrade(self):  # noqa: B027
        """Wait for what the old nodes are to do under load."""

    async def after_upgrade(self, node):  # noqa: B027
        """Act as the operator, under load."""

    async def finish(self):  # noqa: B027
        """End the work that calls have left waiting."""

    async def check_coverage(self):  # noqa: B027
        """Fail if the upgrade has left out something that this load is meant to try."""

    @abstractmethod
    async def call(self, node, number):
        """Return a reply, which every retry must repeat."""

    @abstractmethod
    def expected(self, replies):
        """Return the state that these replies, by call number, imply."""

    @abstractmethod
    async def observed(self, node):
        """Return the state as a node reports it."""


class Tallies(Workload):
    """Commands with a timer, a job and a workflow each."""

    command = "serve tallies:app"

    async def call(self, node, number):
        body = {"owner": "call", "number": number}
        return (await self.cluster.send(node, "/commands/begin", body, f"call-{number}"))["reply"]

    def expected(self, replies):
        return dict.fromkeys(tallies.KINDS, len(replies))

    async def observed(self, node):
        return {
            kind: (await self.cluster.read(node, "/queries/counted_once", {"owner": kind}))["answer"]
            for kind in tallies.KINDS
        }


class Wallets(Workload):
    """Payments among a few wallets on all partitions, and a subscriber. Each amount is its call's number."""

    command = "serve wallets:app wallets:audit --partitions {partitions}"
    names = tuple(f"wallet-{number}" for number in range(32))

    async def call(self, node, number):
        source, target = Random(number).sample(self.names, 2)
        body = {"source": source, "target": target, "amount": number}
        response = await self.cluster.send(node, "/wallets/commands/pay", body, f"call-{number}")
        if number % 20 == 0:
            balances = (await self.cluster.send(node, "/wallets/queries/balances", {}))["answer"]
            assert sum(balances.values()) == 0, f"A query saw half of a payment: {balances}"
        return response["reply"]

    def expected(self, replies):
        changes = sorted(
            (wallet["id"], wallet["version"], wallet["balance"], change)
            for amount, (source, target) in replies.items()
            for wallet, change in ((source, -amount), (target, amount))
        )
        versions, balances = Counter(), Counter()
        for name, version, balance, change in changes:
            versions[name] += 1
            balances[name] += change
            assert (version, balance) == (versions[name], balances[name]), f"{name} forks at version {version}"
        return {**balances, **{str(number): 1 for number in replies}}

    async def observed(self, node):
        balances = await self.cluster.read(node, "/wallets/queries/balances", {})
        deliveries = await self.cluster.read(node, "/audit/queries/deliveries", {})
        return balances["answer"] | deliveries["answer"]


class Transfers(Wallets):
    """Batches of payments among many wallets of one partition, which upgraded followers run themselves."""

    command = "serve wallets:app wallets:audit"
    names = tuple(f"wallet-{number}" for number in range(4_096))
    weight, batch = 2, 8

    async def call(self, node, number):
        calls = []
        for amount in range(number * self.batch, (number + 1) * self.batch):
            source, target = Random(amount).sample(self.names, 2)
            arguments = {"source": source, "target": target, "amount": amount}
            calls.append({"name": "pay", "arguments": arguments, "key": f"pay-{amount}"})
        wait = Wait(f"the replies to batch {number}", limit_s=TIMEOUT_S)
        while True:
            response = await self.cluster.send(node, "/wallets/commands/-/batch", calls, f"call-{number}")
            if all("result" in each for each in response["outcomes"]):
                return [each["result"] for each in response["outcomes"]]
            await wait.pause(0.1)

    def expected(self, replies):
        return super().expected(
            {amount: each for number, own in replies.items() for amount, each in enumerate(own, number * self.batch)}
        )

    async def check_coverage(self):
        pages = [await self.cluster.response(node, "/metrics") for node in NODES]
        attempts = sum(valid_attempts(each.text).total() for each in pages)
        click.echo(f"Followers have run {attempts:.0f} commands.")
        assert attempts


class DeadLetters(Workload):
    """More dead letters than a snapshot lists in one piece."""

    command = "serve letters:app"
    weight = 5
    earlier = range(-2_000, 0)

    async def prepare(self):
        for first in self.earlier[::100]:
            await self.cluster.send(0, "/commands/post", {"numbers": [*range(first, first + 100)]}, str(first))

    async def call(self, node, number):
        return (await self.cluster.send(node, "/commands/post", {"numbers": [number]}, f"call-{number}"))["reply"]

    def expected(self, replies):
        return dict.fromkeys([*self.earlier, *replies], 1)

    async def observed(self, node):
        letters = await self.cluster.read_all(node, "/aside")
        return Counter(int(re.search(r"letter (-?\d+)", each["error"])[1]) for each in letters)


def routings_on(shards, partitions):
    """Return another routing number for each of these shards."""
    routings = (f"{first}{check_digit(str(first))}" for first in count(99100000))
    return [next(each for each in routings if partition_of(each, partitions) == shard) for shard in shards]


class Payments(Workload):
    """Transfers among two accounts of each shard. Each id and amount is its call's number."""

    command = "up payments --partitions {partitions}"
    totals = ("debits_posted", "credits_posted", "debits_pending", "credits_pending")

    async def prepare(self):
        cluster, self.accounts = self.cluster, []
        for shard, routing in enumerate(routings_on(range(cluster.partitions), cluster.partitions)):
            await cluster.send(0, "/institutions", {"routing": routing, "name": f"BANK {shard}"}, routing)
            for name in ("ada", "ben"):
                account = {"routing": routing, "number": name, "overdraft": True}
                await cluster.send(0, "/accounts", [account], routing + name)
                self.accounts.append((await cluster.read(0, f"/institutions/{routing}/accounts/{name}"))["ledger_id"])

    async def call(self, node, number):
        """Return whether the money moved. It doesn't if the other shard is away for too long."""
        debit, credit = Random(number).sample(self.accounts, 2)
        transfer = {"id": str(number), "amount": str(number), "ledger": 840, "code": 1}
        transfer |= {"debit_account_id": debit, "credit_account_id": credit}
        key = f"call-{number}" if number % 2 else None  # The id alone must make a retry safe too.

        async def decision():
            (result,) = (await self.cluster.send(node, "/ledger/transfers", [transfer], key))["results"]
            return None if result["status"] in ("prepared", "exists_undecided") else result["status"]

        status = await until(decision, every_s=0.1)
        assert status in ("created", "exists", "not_decided_in_time", "id_already_failed"), status
        return status in ("created", "exists")

    def expected(self, replies):
        amounts = [number for number, has_moved in replies.items() if has_moved]
        assert len(amounts) > 0.9 * len(replies), f"Only {len(amounts)} of {len(replies)} transfers were made."
        state = {(account, total): 0 for account in self.accounts for total in self.totals}
        for amount in amounts:
            debit, credit = Random(amount).sample(self.accounts, 2)
            state[debit, "debits_posted"] += amount
            state[credit, "credits_posted"] += amount
        return state | {"imbalance": 0}

    async def observed(self, node):
        accounts = await self.cluster.read(node, "/ledger/accounts/lookup", self.accounts)
        books = await self.cluster.read(node, "/reports/trial-balance")
        state = {(account["id"], total): int(account[total]) for account in accounts for total in self.totals}
        return state | {"imbalance": books["debit_cents"] - books["credit_cents"]}
