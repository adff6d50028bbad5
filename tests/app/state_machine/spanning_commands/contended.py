"""An app with so few rows that concurrent calls conflict in every way."""

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Literal
from uuid import uuid4

from ropewalk import App, Refuse

app = App("contended")

Name = Literal["ann", "bob", "cy", "di", "ed", "flo"]


@dataclass
class Account:
    id: str
    email: str
    balance: int = 10
    timer: str = ""


@dataclass
class Booking:
    id: str
    room: int
    at: datetime


@dataclass
class Fee:
    id: str
    amount: int


accounts = app.table(Account, history=timedelta(days=1))
bookings, fees = app.table(Booking), app.table(Fee, replicated=True)
by_email, by_room = accounts.unique("email"), bookings.index("room")
command = app.command(partition_by="home")


def account(name):
    return accounts.get(name) or accounts.add(Account(name, name))


@command
def pay(home: Name, payer: Name, payee: Name) -> int:
    amount = 1 + sum(each.amount for each in fees) % 3
    account(payer).balance -= amount
    account(payee).balance += amount
    app.publish("paid", payee)
    return account(payee).balance


@command
def tip(home: Name, payee: Name) -> None:
    pay(home, home, payee)


@command
def tip_later(home: Name, payer: Name, after_ms: Literal[0, 20, 3_600_000], has_key: bool) -> str:
    later = tip.using(after=timedelta(milliseconds=after_ms))
    if has_key:
        later = later.using(key=payer, replace=False)
    account(payer).timer = later.enqueue(payer, home)
    return account(payer).timer


@command
def cancel(home: Name, payer: Name) -> None:
    app.cancel(account(payer).timer)


@command
def rename(home: Name, name: Name, email: Literal["a@", "b@", "c@"]) -> int:
    account(name).email = email
    return len(list(accounts.history(name)))


@command
def book(home: Name, room: Literal[1, 2]) -> int:
    if by_room.find(room).count() >= 2:
        raise Refuse("full")
    bookings.add(Booking(str(uuid4()), room, app.now()))
    notify.using(key=home if room == 1 else None).enqueue(home)
    vacate.using(after=timedelta(milliseconds=50)).enqueue(room)
    return len(bookings)


@app.command
def vacate(room: Literal[1, 2]) -> None:
    if last := by_room.find(room).reversed().first():
        del bookings[last.id]


@command
def set_fee(home: Name, amount: Literal[1, 2, 3]) -> int:
    fees.put(Fee(home, amount))
    return len(fees)


@app.job(reuse="same")
async def notify(name: str) -> None: ...


@app.query
def books() -> tuple[list[int], int, int]:
    return [each.balance for each in accounts], len(bookings), len(fees)


@app.query(partition_by="home")
def holder(home: Name, email: Literal["a@", "b@", "c@"]) -> tuple[Account | None, datetime]:
    return by_email.get(email), app.now()


@app.invariant
def no_money_is_lost() -> bool:
    return sum(each.balance - 10 for each in accounts) == 0
