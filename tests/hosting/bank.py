"""The releases of the deployed app. Its rows count each effect, so that a repeated one shows."""

from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from typing import NamedTuple

from ropewalk import App, Flow
from ropewalk.app import Migration

CONFIRMED_EVERY = 5
AUDITED_EVERY = 10
"""Every fifth payment enqueues a job, and every tenth starts a workflow."""


class Release(NamedTuple):
    """A version of the code, with `additions` new fields. A `mistake` is one of `MISTAKES`."""

    additions: int = 0
    is_migrated: bool = False
    mistake: str = ""


MISTAKES = ("a forgotten migration", "a migration that fails on a row")


def to_cents(euros: int) -> dict:
    return {"cents": 100 * euros}


def fail_on_one_row(id: int) -> dict:
    return {"times": 1 // (id - 7)}


def build(release):
    """Return a release's app, its command `pay`, and its query `books`."""
    migrations = []
    if release.is_migrated:
        migrations.append(Migration(1, "Money", convert=to_cents, dropped=["euros"], changes=["cents"]))
    if release.mistake == "a migration that fails on a row":
        migrations.append(Migration(len(migrations) + 1, "Payment", convert=fail_on_one_row, changes=["times"]))
    app = App("bank", migrations=migrations)

    @dataclass
    class Money:
        if release.is_migrated:
            cents: int
        else:
            euros: int

    def money(cents):
        return Money(cents if release.is_migrated else cents // 100)

    def cents_of(amount):
        return amount.cents if release.is_migrated else 100 * amount.euros

    @dataclass
    class Account:
        id: int
        balance: Money
        if release.mistake == "a forgotten migration":
            counter: int = 0
        else:
            sequence: int = 0

    notes = [f"note_{number}" for number in range(release.additions)]
    counters = [(name, int, 0) for name in ("times", "sequence", "confirmed_cents", "audits", *notes)]
    payment_type = make_dataclass("Payment", [("id", int), *counters], namespace={"__module__": __name__})
    accounts = app.table(Account)
    payments = app.table(payment_type)

    def add_to_balance(id, cents):
        account = accounts.get(id) or accounts.add(Account(id, money(0)))
        account.balance = money(cents_of(account.balance) + cents)
        return account

    @app.command
    def pay(payer: int, payee: int, cents: int, id: int) -> tuple[int, int, bool]:
        """Change up to three partitions. Return the number of the payer's payments, and the release that has run."""
        add_to_balance(payee, cents)
        account = add_to_balance(payer, -cents)
        account.sequence += 1
        payment = payments.get(id) or payments.add(payment_type(id))
        payment.times += 1
        payment.sequence = account.sequence
        for name in notes:
            setattr(payment, name, id)
        if id % CONFIRMED_EVERY == 0:
            confirm.enqueue(id, money(cents))
        if id % AUDITED_EVERY == 0:
            audit.enqueue(id)
        return account.sequence, release.additions, release.is_migrated

    @app.job
    async def confirm(id: int, amount: Money) -> None:
        await note_confirmation.using(key=f"confirm {id}").call(id, cents_of(amount))

    @app.command
    def note_confirmation(id: int, cents: int) -> None:
        payments[id].confirmed_cents += cents

    @app.workflow
    async def audit(flow: Flow, id: int) -> None:
        await flow.do(note_audit, id)
        await flow.sleep(timedelta(seconds=2))
        await flow.do(note_audit, id)

    @app.command(internal=True)
    def note_audit(id: int) -> None:
        payments[id].audits += 1

    @app.query
    def books() -> dict[str, dict[str, int]]:
        rows = {f"account {each.id}": {"cents": cents_of(each.balance)} for each in accounts.all()}
        for each in payments.all():
            rows[f"payment {each.id}"] = {name: getattr(each, name) for name, _, _ in counters}
        return rows

    return app, pay, books
