"""Commands that span partitions, against the same commands on one."""

import asyncio
import random
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count
from types import SimpleNamespace
from uuid import uuid4

import msgspec
import pytest

from ropewalk import App, Refuse
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.app.state_machine.spanning_locks.lock_table import stored_locks
from ropewalk.core.machine import Request
from ropewalk.testing.virtual_time import run_virtual
from tests.support.waiting import until

NAMES = [f"customer-{number}" for number in range(12)]


@dataclass
class Customer:
    id: str
    email: str
    balance: int = 100
    note: str = ""


@dataclass
class Payment:
    id: str
    payer: str
    amount: int


@dataclass
class Fee:
    id: str
    amount: int


def bank(partitions=1):
    app = App("bank", partitions=partitions)
    customers, payments = app.table(Customer, history=timedelta(days=1)), app.table(Payment)
    fees = app.table(Fee, replicated=True)
    by_email, by_balance, by_payer = customers.unique("email"), customers.index("balance"), payments.index("payer")
    command = app.command(partition_by="id")

    @command
    def register(id: str, email: str, note: str = "") -> int:
        customers.add(Customer(id, email, note=note))
        return len(customers)

    @command
    def rename(id: str, other: str, email: str) -> str | None:
        holder = by_email.get(email)
        with suppress(BaseException):
            customers.put(Customer(other, email, customers[other].balance))
        return holder and holder.id

    @command
    def leave(id: str, other: str) -> None:
        del customers[other]

    @command
    def pay(id: str, other: str, amount: int) -> int:
        if customers[id].balance < amount:
            raise Refuse("poor", "Not enough.")
        customers[id].balance -= amount
        customers[other].balance += amount
        payments.add(Payment(str(uuid4()), id, amount))
        return customers[other].balance

    @command
    def pay_later(id: str, other: str, minutes: int) -> str:
        return tip.using(after=timedelta(minutes=minutes), key=f"{other}{minutes}", replace=False).enqueue(other, id)

    @command
    def tip(id: str, other: str) -> None:
        if id in customers and other in customers:
            customers[id].balance += 1
            customers[other].balance -= 1

    @command
    def cancel(id: str, run: str) -> None:
        app.cancel(run)

    @command
    def set_fee(id: str, amount: int) -> int:
        fees.put(Fee(id, amount))
        return sum(fee.amount for fee in fees) + len(fees)

    @command
    def audit(id: str) -> tuple[int, list[str], int, int]:
        richest = [each.id for each in by_balance.find().reversed().page(limit=3).items]
        return sum(each.balance for each in customers), richest, by_payer.find(id).count(), len(payments)

    @command
    def emails(id: str, other: str) -> list[str | None]:
        return [each.row and each.row.email for each in customers.history(other)]

    return SimpleNamespace(**locals())


@pytest.fixture(autouse=True, params=["with replicas", "blind"])
def guesses(request, monkeypatch):
    if request.param == "blind":
        monkeypatch.setattr(AppMachine, "_replica", lambda *_: None)


def answers(partitions, seed):
    b, draw, runs, results = bank(), random.Random(seed), [], []
    with b.app.test(partitions=partitions, now=datetime(2027, 1, 1, tzinfo=UTC)) as test:
        for step in range(150):
            one, other, number = draw.choice(NAMES), draw.choice(NAMES), draw.randrange(20)
            function, *arguments = draw.choice(
                [
                    *[(b.register, f"{number}@")] * 3,
                    *[(b.pay, other, 5 * number)] * 3,
                    (b.rename, other, f"{number}@"),
                    (b.leave, other),
                    (b.pay_later, other, number % 3),
                    (b.cancel, runs[-1] if runs else ""),
                    (b.set_fee, number),
                    (b.audit,),
                    (b.emails, other),
                ]
            )
            try:
                result = function.call_sync(one, *arguments)
                (runs if function is b.pay_later else results).append(result)
            except Refuse as refusal:
                results.append(refusal.code)
            if step % 40 == 39:
                test.restart()
                test.advance(minutes=1)
    return results, [runs.index(each) for each in runs]


@pytest.mark.parametrize("partitions", [2, 8])
def test_the_answers_are_those_of_one_partition(partitions):
    assert answers(partitions, seed=partitions) == answers(1, seed=partitions)


def test_a_scan_of_large_rows_is_granted_in_parts():
    b = bank()
    with b.app.test(partitions=2):
        for name in NAMES:
            b.register.call_sync(name, name, "x" * 200_000)
        assert b.audit.call_sync(NAMES[0])[0] == 1_200


async def until_unlocked(node):
    async with asyncio.timeout(60):
        await until(
            lambda: not any(list(stored_locks(each.partition.machine.store)) for each in node.replicas),
            every_s=0.01,
        )


@pytest.mark.parametrize("payees", [1, len(NAMES)])
def test_concurrent_commands_all_end_and_see_whole_transfers(payees):
    b, draw, paid = bank(4), random.Random(1), count()

    async def caller():
        for _ in range(5):
            payer, payee = draw.choice(NAMES), draw.choice(NAMES[:payees])
            if draw.random() < 0.1:
                assert (await b.audit.using(deadline_s=60).call(payer))[0] == 1_200
            await b.pay.using(deadline_s=60).call(payer, payee, 1)
            next(paid)

    async def main():
        async with b.app.open("memory:") as node:
            numbers = await asyncio.gather(*[b.register.call(name, name) for name in NAMES])
            assert sorted(numbers) == list(range(1, 13))
            await asyncio.gather(*[caller() for _ in range(64)])
            assert (await b.audit.call(NAMES[0]))[::3] == (1_200, next(paid))
            await until_unlocked(node)

    run_virtual(main())


def test_the_requests_of_one_call_commit_in_order_and_a_retry_joins_them():
    b = bank(4)

    async def main():
        async with b.app.open("memory:") as node:
            calls = [b.register.call_from(msgspec.json.encode({"id": name, "email": name})) for name in NAMES]
            requests = [Request(uuid4().bytes, msgspec.msgpack.encode(call)) for call in calls]
            for answered in await asyncio.gather(*[node.partitions[0].submit(requests) for _ in range(2)]):
                assert answered.replies == [b"=%d" % number for number in range(1, 13)]
            await until_unlocked(node)

    run_virtual(main())
