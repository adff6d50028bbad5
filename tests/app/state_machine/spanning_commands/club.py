"""An app without `partition_by` for tests of splits and copies. Its balances always add up to `TOTAL`."""

import asyncio
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from random import Random

import pytest

from ropewalk import App, Flow
from ropewalk.app.database.store.schema import Schema
from ropewalk.app.state_machine.deploys.migrations import reconciled
from ropewalk.app.state_machine.spanning_commands.agreement import needed_schema
from ropewalk.runtime.partition import outbox_sender
from tests.support.waiting import pause_up_to, until

NAMES = [f"user-{number}" for number in range(8)]
TOTAL = 100 * len(NAMES)
app = App("club")


@dataclass
class Member:
    id: str
    email: str
    balance: int = 100
    points: int = 0


@dataclass
class Fee:
    id: str
    amount: int


members, fees = app.table(Member, history=timedelta(days=9)), app.table(Fee, replicated=True)
by_email, by_balance = members.unique("email"), members.index("balance")


@app.command
def join(id: str) -> int:
    members.add(Member(id, f"{id}@"))
    return len(members)


@app.command
def leave(by: str, id: str) -> None:
    del members[id]


@app.command
def pay(id: str, other: str, amount: int) -> int:
    members[id].balance -= amount
    members[other].balance += amount
    return members[other].balance


@app.command
def give_point(by: str, id: str, other: str) -> None:
    """Change no indexed field, so that a run needs the same locks whatever it reads."""
    members[id].points -= 1
    members[other].points += 1


@app.command
def swap_emails(id: str, other: str, _: int) -> None:
    mine, theirs = members[id].email, members[other].email
    for name, email in (id, ""), (other, mine), (id, theirs):
        members.put(Member(name, email, members[name].balance))


@app.command
def set_fee(id: str, other: str, amount: int) -> None:
    fees.put(Fee(other, amount))


@app.command
def pay_later(by: str, id: str, other: str, hours: int) -> str:
    return pay.using(after=timedelta(hours=hours), key=f"{id} {other}", replace=False).enqueue(id, other, hours + 1)


@app.command
def cancel(run: str) -> None:
    app.cancel(run)


@app.command
def tick(hours: int = 0) -> None:
    fees.put(Fee("ticks", fees["ticks"].amount + 1 if "ticks" in fees else 1))
    tick.using(after=timedelta(hours=hours), key="tick", replace=False).enqueue(hours)


@app.job(reuse="same")
async def greet(id: str) -> str:
    return f"Hello, {id}"


@app.workflow(reuse="same")
async def welcome(flow: Flow, id: str) -> str:
    return await flow.do(greet, id)


@app.command
def invite(id: str) -> list[str]:
    return [greet.using(key=id).enqueue(id), welcome.using(key=id).enqueue(id)]


@app.query
def report(id: str) -> tuple[list[tuple[str, int]], str, int, list[Fee], int, int]:
    ranking = [(each.id, each.balance) for each in by_balance.find()]
    return ranking, by_email.get(f"{id}@").id, len(list(members.history(id))), list(fees), len(fees), len(members)


@asynccontextmanager
async def with_different_prefixes(url, **options):
    """Open the app on two partitions that number their tables differently, as after a deploy that one has missed."""

    def numbered(stored, code, store, place):
        if stored.tables:
            return needed_schema(stored, code, store, place)
        return reconciled(Schema(last_number=place.partition), code, store)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ropewalk.app.state_machine.schema_fit.needed_schema", numbered)
        async with app.open(url, partitions=2, **options) as node:
            yield node
            assert len({each.partition.machine.schema.tables["Member"].number for each in node.replicas}) == 2


def delay_mail(monkeypatch, delay_s=0.004, unreachable=()):
    """Deliver messages late and one by one, so that most cuts have commits in transit."""
    deliver = outbox_sender.OutboxSender._has_gone_on

    async def late(sender, receiver):
        await pause_up_to(2 * delay_s)
        await until(lambda: receiver not in unreachable)
        return await deliver(sender, receiver)

    monkeypatch.setattr(outbox_sender, "DELIVERY_LETTERS_MAX", 1)
    monkeypatch.setattr(outbox_sender.OutboxSender, "_has_gone_on", late)


@asynccontextmanager
async def under_load():
    draw, is_over = Random(1), asyncio.Event()

    async def caller():
        while not is_over.is_set():
            function = draw.choice([pay, pay, pay, swap_emails, set_fee])
            await function.using(deadline_s=60).call(*draw.sample(NAMES, 2), draw.randrange(1, 99))

    for name in NAMES:
        await join.using(deadline_s=60).call(name)
    callers = asyncio.gather(*[caller() for _ in range(8)])
    try:
        yield
    finally:
        is_over.set()
        await callers
