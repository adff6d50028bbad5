"""An app with one command for each kind of load that `--optimistic` treats differently."""

from datetime import UTC, datetime

from pydantic import BaseModel, Field

from ropewalk import App

OPENING_CENTS = 10**9

app = App("transfers")


class Account(BaseModel):
    """A small row. `changes` counts its transfers."""

    id: int
    owner: str
    cents: int = Field(ge=0)
    changes: int = 0


class Payment(BaseModel):
    """A row of an account's list. Their numbers have no gaps, unless an insert was lost."""

    source: int
    number: int
    cents: int
    at: datetime


accounts = app.table(Account)
payments = app.table(Payment, key=("source", "number"))


@app.command
def open_accounts(first: int, count: int) -> None:
    """Add accounts."""
    for number in range(first, first + count):
        accounts.add(Account(id=number, owner=f"owner {number}", cents=OPENING_CENTS))


@app.command
def transfer(source: int, target: int, cents: int) -> int:
    """Change two rows."""
    payer, payee = accounts[source], accounts[target]
    payer.cents, payer.changes = payer.cents - cents, payer.changes + 1
    payee.cents, payee.changes = payee.cents + cents, payee.changes + 1
    return payer.cents


@app.command
def screen(source: int, target: int, cents: int) -> int:
    """Change two rows, after about 1.2 ms of computing."""
    score = source
    for step in range(14_000):
        score = (score * 31 + step) % 1_000_003
    return transfer(source, target, cents)


@app.command
def note(source: int, target: int, cents: int) -> int:
    """Read a range, and insert a row."""
    del target
    return _add_payment(source, cents, datetime(2027, 1, 1, tzinfo=UTC))


@app.command
def pay(source: int, target: int, cents: int) -> int:
    """Change two rows, read a range, and insert a row with the time."""
    transfer(source, target, cents)
    return _add_payment(source, cents, app.now())


def _add_payment(source: int, cents: int, at: datetime) -> int:
    number = len(list(payments.find(source)))
    payments.add(Payment(source=source, number=number, cents=cents, at=at))
    return number


@app.query
def warm(first: int, count: int) -> int:
    """Look up accounts, which puts them into the leader's cache."""
    return sum(accounts[number].changes for number in range(first, first + count))


@app.query
def audit() -> tuple[int, int, int]:
    """Return the sum of all balances, the number of transfers, and the number of payments."""
    cents = changes = 0
    for account in accounts:
        cents, changes = cents + account.cents, changes + account.changes
    return cents, changes // 2, len(payments)
