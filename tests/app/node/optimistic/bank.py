"""An app with a command for each kind of read and effect. With BANK_RELEASE=2, it has a migration."""

import os
import time
from dataclasses import dataclass
from datetime import timedelta

from msgspec.structs import replace

from ropewalk import App, Refuse
from ropewalk.app import Migration
from ropewalk.app.state_machine.machine import AppMachine
from ropewalk.core.lsm.ordered_store import StoreSizes
from ropewalk.storage.ports.segment_store import open_store

IS_MIGRATED = os.environ.get("BANK_RELEASE") == "2"
SHIPPED: list[int] = []
"""The arguments of the jobs that have run in this process."""


def with_branch(id: int) -> dict:
    return {"branch": f"branch {id % 3}"}


migrations = [Migration(1, "Account", convert=with_branch, changes=["branch"])] if IS_MIGRATED else []
app = App("bank", migrations=migrations)

if IS_MIGRATED:

    @dataclass
    class Account:
        id: int
        cents: int
        branch: str

else:

    @dataclass
    class Account:
        id: int
        cents: int


@dataclass
class Note:
    account: int
    number: int
    cents: int


@dataclass
class Handle:
    account: int
    name: str


@dataclass
class Contract:
    account: int
    cents: int


accounts = app.table(Account)
notes = app.table(Note, key=("account", "number"))
noted = notes.index("account", totals=["cents"])
handles = app.table(Handle, key="account")
handles.unique("name")
contracts = app.table(Contract, key="account", history=timedelta(days=1))


def with_small_store(service):
    """Make the store flush and compact after a few commands."""
    sizes = StoreSizes(memtable_bytes=8_000, file_bytes=4_000, step_bytes=500, runs_merged=3, caches_rows=True)

    def machine(shelf, place):
        return AppMachine(app.code, open_store(shelf, "app", sizes), place, now_ns=time.time_ns)

    return replace(service, machine=machine)


@app.command
def open_accounts(first: int, count: int) -> None:
    for number in range(first, first + count):
        accounts.add(Account(number, 100, *["main"] * IS_MIGRATED))


@app.command
def transfer(account: int, other: int, cents: int) -> int:
    if accounts[account].cents < cents:
        raise Refuse("funds", "Not enough money.")
    accounts[account].cents -= cents
    accounts[other].cents += cents
    app.publish("moved", str(account), cents)
    return accounts[account].cents


@app.command
def note(account: int, other: int, cents: int) -> int:
    """Depends on a range, and on no row that a concurrent call writes."""
    earlier = len(list(notes.find(account)))
    notes.add(Note(account, other * 1_000 + cents, cents))
    return earlier


@app.command
def total(account: int, other: int, cents: int) -> int:
    return noted.find(account).sum("cents")


@app.command
def count(account: int, other: int, cents: int) -> int:
    notes.put(Note(account, other * 1_000 + cents, cents))
    return len(notes)


@app.command
def claim(account: int, other: int, cents: int) -> int:
    handles.put(Handle(account, f"name {other}"))
    return other


@app.command
def stamp(account: int, other: int, cents: int) -> int:
    return round(app.now().timestamp() * 1e6)


@app.command
def sign(account: int, other: int, cents: int) -> int:
    contracts.put(Contract(account, cents))
    return cents


@app.command
def remind(account: int, other: int, cents: int) -> int:
    reminder.using(after=timedelta(milliseconds=cents)).enqueue(account)
    return cents


@app.command
def remind_at_once(account: int, other: int, cents: int) -> None:
    """The timers of one second have the same due time."""
    reminder.using(at=app.now().replace(microsecond=0) + timedelta(seconds=1)).enqueue(account)


@app.command
def reminder(account: int) -> None:
    app.publish("reminded", str(account), None)


@app.command
def order(account: int, other: int, cents: int) -> int:
    ship.enqueue(account)
    return cents


@app.job
async def ship(account: int) -> None:
    SHIPPED.append(account)


@app.command
def fail(account: int, other: int, cents: int) -> int:
    accounts[account].cents = 0
    raise KeyError(account)


@app.command
def bulk(account: int, other: int, cents: int) -> str:
    return "x" * 400_000


@app.command
def whoami() -> str:
    return app.caller().name


@app.query
def books() -> tuple[dict[int, int], int, int]:
    return {each.id: each.cents for each in accounts}, len(notes), len(list(notes))


@app.query
def versions(account: int) -> list[int]:
    return [each.row.cents for each in contracts.history(account)]
